//! A replicated counter for each name, on one node.

use std::collections::BTreeMap;

use ringraft::typed::{App, Context, Replica};
use ringraft::{Consistency, Member, Node, NodeId};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counters(BTreeMap<String, i64>);

impl App for Counters {
    type Command = (String, i64);
    type Reply = i64;
    type Query = String;
    type QueryReply = Option<i64>;
    type Event = ();

    fn apply(&mut self, (name, by): (String, i64), _: &mut Context<'_, Self>) -> i64 {
        let count = self.0.entry(name).or_default();
        *count = count.saturating_add(by);
        *count
    }
    fn query(&self, name: String) -> Option<i64> {
        self.0.get(&name).copied()
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (dir, name) = (tempfile::tempdir()?, String::from("visits"));
    let members = vec![Member::voter(NodeId(1), "127.0.0.1:7100")];
    let builder = Node::builder(NodeId(1), dir.path(), members);
    let replica = Replica::start(builder, Counters::default()).await?;
    // On any node. The reply comes once the command is durable on a majority, and applied once.
    replica.propose(&(name.clone(), 5)).await?;
    let count = replica.read(&name, Consistency::Linearizable).await?;
    println!("{name}: {:?}", count.value);
    Ok(replica.shutdown().await?)
}
