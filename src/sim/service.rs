//! The embedder's part of a run: the state machine, what its clients send, and the check of all
//! replies at the end.

use std::fmt;
use std::sync::Arc;

use crate::sim::invariants::CheckResult;
use crate::sim::machine::hosted::Surroundings;
use crate::sim::machine::reference::ReferenceHistory;
use crate::sim::rng::Rng;
use crate::state_machine::StateMachine;
use crate::types::Index;

/// A query that was answered with the state after `index`.
#[derive(Clone, Debug)]
pub(crate) struct AnsweredQuery {
    pub(crate) index: Index,
    pub(crate) query: Vec<u8>,
    pub(crate) reply: Vec<u8>,
}

pub(crate) trait Service: Send + Sync {
    /// The state machine of a process that starts.
    fn machine(&self, surroundings: Surroundings) -> Box<dyn StateMachine>;

    /// The next command of a client.
    fn command(&self, rng: &mut Rng) -> Vec<u8>;

    /// The next query of a client; `None` if the clients only send commands.
    fn query(&self, rng: &mut Rng) -> Option<Vec<u8>>;

    /// Lets a new state machine apply the whole history, one command at a time: it must give the
    /// same replies as the nodes, to commands and queries. `queries` are ordered by index.
    fn check_replies(&self, reference: &ReferenceHistory, queries: &[AnsweredQuery])
    -> CheckResult;
}

/// Makes the state machine of each process that starts.
#[derive(Clone)]
pub(crate) struct MachineSource(pub(crate) Arc<dyn Fn() -> Box<dyn StateMachine> + Send + Sync>);

impl fmt::Debug for MachineSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the embedder's")
    }
}

/// A service, shared by the nodes and clients of a run.
#[derive(Clone)]
pub(crate) struct SharedService(pub(crate) Arc<dyn Service>);

impl fmt::Debug for SharedService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the embedder's")
    }
}
