//! One node of a typed service, which `run` builds with the last release, and `typed_upgrade.rs`
//! with this tree. It reads orders from its input, and answers each with a line that begins with
//! `=`.

use std::collections::HashMap;
use std::time::Duration;
use std::{env, io};

use ringraft::feed::Position;
use ringraft::typed::{App, Context, Replica};
use ringraft::{Consistency, Member, Node, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs {
    jobs: HashMap<u64, Job>,
    holder: Option<u64>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "state")]
enum Job {
    Queued { name: String },
}

#[derive(Serialize, Deserialize)]
enum Command {
    Submit(Job),
    Lock,
}

impl App for Jobs {
    type Command = Command;
    type Reply = usize;
    type Query = ();
    /// The number of jobs, and whether the lock is held.
    type QueryReply = (usize, bool);
    type Event = usize;

    fn apply(&mut self, command: Command, cx: &mut Context<'_, Self>) -> usize {
        match command {
            Command::Submit(job) => {
                self.jobs.insert(cx.index(), job);
                cx.emit(&self.jobs.len());
            }
            Command::Lock => self.holder = cx.session(),
        }
        self.jobs.len()
    }

    fn query(&self, (): ()) -> (usize, bool) {
        (self.jobs.len(), self.holder.is_some())
    }

    fn end_session(&mut self, session: u64, _: &mut Context<'_, Self>) {
        self.holder.take_if(|holder| *holder == session);
    }
}

/// `TYPED_NODE` has the id, `TYPED_DATA` the directory, and `TYPED_MEMBERS` the addresses.
pub(crate) fn main() {
    let variable = |name| env::var(name).expect("the test sets it");
    let addresses = variable("TYPED_MEMBERS");
    let members = (1..).zip(addresses.split(','));
    let members = members.map(|(id, address)| Member::voter(NodeId(id), address));
    let id = NodeId(variable("TYPED_NODE").parse().expect("a number"));
    // The log is so short that a node which was down needs a snapshot.
    let builder = Node::builder(id, variable("TYPED_DATA"), members.collect())
        .snapshot_every_entries(100)
        .trailing_entries(0)
        .segment_bytes(64 << 10)
        .max_entry_bytes(4 << 10)
        .proposal_timeout(Duration::from_secs(60));
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.expect("a runtime").block_on(async {
        let replica = Replica::start(builder, Jobs::default()).await;
        let replica = replica.expect("it starts");
        for order in io::stdin().lines() {
            println!("\n= {}", carry_out(&replica, &order.expect("a line")).await);
        }
        replica.shutdown().await.expect("no fault");
    });
}

async fn carry_out(replica: &Replica<Jobs>, order: &str) -> String {
    let read = async || {
        let reply = replica.read(&(), Consistency::Linearizable).await;
        reply.expect("answered")
    };
    match order {
        "read" => format!("{:?}", read().await.value),
        "restored" => replica.node().status().snapshot.restored.to_string(),
        "lock" => {
            let reply = replica.propose(&Command::Lock).await;
            reply.expect("applied").value.to_string()
        }
        "snapshot" => {
            let taken = replica.node().snapshot().is_ok_and(|it| it.wait().is_ok());
            taken.to_string()
        }
        // Submits so many jobs, and returns the last event.
        count => {
            let position: Position = read().await.position();
            let mut watch = replica.watch(position).await.expect("in the log");
            let mut event = 0;
            for _ in 0..count.parse().expect("an order") {
                let name = "job ".repeat(200);
                let command = Command::Submit(Job::Queued { name });
                let reply = replica.propose(&command).await.expect("applied");
                event = watch.next().await.expect("an event").value;
                assert_eq!(event, reply.value);
            }
            event.to_string()
        }
    }
}
