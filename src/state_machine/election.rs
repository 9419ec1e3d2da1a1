//! The state machine of a group that only elects a leader.

use std::fmt;
use std::io;

use crate::state_machine::{Batch, CapturedState, Kind, StateMachine};
use crate::types::Term;

type Callback = Box<dyn FnMut(Term) + Send>;

/// Elects one leader among the members of a group, for work that only one process may do. For a
/// group with [`Builder::election_only`](crate::Builder::election_only).
///
/// The group has no commands: [`propose`](crate::Node::propose) is refused with
/// [`ElectionOnly`](crate::error::ProposeError::ElectionOnly). Its log holds an entry for each
/// election and for each change of the members, and stays below 1 MiB.
///
/// **The term is the fencing token.** A leader that is cut off or suspended learns late that
/// another one was elected, so for a while two nodes may both do the work. Send the term with each
/// request to what the work changes (a database, a device), and refuse there what has a lower term
/// than an earlier request. Terms rise with each leader, and no two leaders have the same.
/// They also rise across a [restore](crate::Builder::restore).
///
/// ```
/// # use ringraft::machine::Election;
/// # use ringraft::{Member, Node, NodeId};
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
/// # let members = vec![Member::voter(NodeId(1), listener.local_addr()?.to_string())];
/// let election = Election::new(
///     |term| println!("this node leads, with token {term}: start the work"),
///     |term| println!("this node no longer leads in term {term}: stop it"),
/// );
/// let node = Node::builder(NodeId(1), dir.path(), members).listener(listener).election_only().start(election)?;
/// # node.wait_for_leader(std::time::Duration::from_secs(10))?;
/// # node.shutdown()?;
/// # Ok(()) }
/// ```
#[doc(alias("leader_election", "fencing_token"))]
pub struct Election {
    on_start: Callback,
    on_stop: Callback,
}

impl fmt::Debug for Election {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Election")
    }
}

impl Election {
    /// Calls `on_start` with the term when this node has been elected and a majority has confirmed
    /// it: the first entry of the term is committed. Calls `on_stop` with the same term when its
    /// leadership has ended, after every `on_start`, also when the node is shut down.
    ///
    /// Both should return quickly, and leave the work to another thread: `on_stop` is not called
    /// before `on_start` has returned. A panic in either stops this node, and another one is
    /// elected.
    pub fn new(
        on_start: impl FnMut(Term) + Send + 'static,
        on_stop: impl FnMut(Term) + Send + 'static,
    ) -> Self {
        Self {
            on_start: Box::new(on_start),
            on_stop: Box::new(on_stop),
        }
    }
}

impl StateMachine for Election {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {} // No node accepts a command.
        Ok(())
    }

    fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}

    /// Nothing, so that the log can be compacted.
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _from: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }

    fn kind(&self) -> Kind {
        Kind::Election
    }

    fn leader_start(&mut self, term: Term) {
        (self.on_start)(term);
    }

    fn leader_stop(&mut self, term: Term) {
        (self.on_stop)(term);
    }
}
