//! Elects a leader among three nodes, for work that only one of them may do, and stops each leader
//! in turn.
//!
//! ```text
//! cargo run --release --example election
//! ```
//!
//! The nodes run in this process, with real sockets and files in a temporary directory. The work is
//! to write to a store, which accepts no term below one that it has seen.

use std::error::Error;
use std::net::TcpListener;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use ringraft::machine::Election;
use ringraft::{Member, Node, NodeId, Term};

/// The store that the leader writes to. Every request names the term of its sender.
struct Store {
    highest: AtomicU64,
}

static STORE: Store = Store {
    highest: AtomicU64::new(0),
};

impl Store {
    /// Returns whether it accepts the request.
    fn write(&self, term: Term) -> bool {
        self.highest.fetch_max(term, SeqCst) <= term
    }
}

fn start(
    id: NodeId,
    dir: &Path,
    listener: TcpListener,
    members: &[Member],
) -> Result<Node, Box<dyn Error>> {
    let builder = Node::builder(id, dir.join(format!("node-{id}")), members.to_vec());
    let election = Election::new(
        move |term| {
            println!("node {id} leads in term {term}");
            if !STORE.write(term) {
                println!("the store refuses term {term}: a later leader has written");
            }
        },
        move |term| println!("node {id} no longer leads in term {term}"),
    );
    Ok(builder.listener(listener).election_only().start(election)?)
}

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let listeners = (0..3).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
    let mut members = Vec::new();
    for (id, listener) in (1..).map(NodeId).zip(&listeners) {
        members.push(Member::voter(id, listener.local_addr()?.to_string()));
    }
    let mut nodes = Vec::new();
    for (member, listener) in members.iter().zip(listeners) {
        nodes.push(start(member.id, dir.path(), listener, &members)?);
    }
    for _ in 0..3 {
        thread::sleep(Duration::from_secs(2));
        let leader = nodes[0].wait_for_leader(Duration::from_secs(10))?;
        let at = leader.0 as usize - 1;
        println!("node {leader} is stopped, and started again");
        nodes[at].shutdown()?;
        let listener = TcpListener::bind(&members[at].addr)?;
        nodes[at] = start(leader, dir.path(), listener, &members)?;
    }
    thread::sleep(Duration::from_secs(2));
    nodes.iter().try_for_each(|node| Ok(node.shutdown()?))
}
