//! What the log contains. A later version must still read what an earlier one has written: new variants go to the end.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{access, config, naming, raftcore, servers};

/// A change of the state.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Config(config::Change),
    Naming(naming::Change),
    Datum(raftcore::Change),
    Access(access::Change),
    Server(servers::Change),
}

/// A change of one part of the state, with an answer of its own type.
pub(crate) trait Proposal: Into<Change> {
    type Answer: Serialize + DeserializeOwned;
}

impl From<config::Change> for Change {
    fn from(change: config::Change) -> Self {
        Self::Config(change)
    }
}

impl Proposal for config::Change {
    type Answer = config::Answer;
}

impl From<naming::Change> for Change {
    fn from(change: naming::Change) -> Self {
        Self::Naming(change)
    }
}

impl Proposal for naming::Change {
    type Answer = naming::Answer;
}

impl From<raftcore::Change> for Change {
    fn from(change: raftcore::Change) -> Self {
        Self::Datum(change)
    }
}

impl Proposal for raftcore::Change {
    type Answer = raftcore::Done;
}

impl From<access::Change> for Change {
    fn from(change: access::Change) -> Self {
        Self::Access(change)
    }
}

impl Proposal for access::Change {
    type Answer = access::Answer;
}

impl From<servers::Change> for Change {
    fn from(change: servers::Change) -> Self {
        Self::Server(change)
    }
}

impl Proposal for servers::Change {
    type Answer = raftcore::Done;
}
