//! Nodes to which a test has given another release of its state machine. Such a node may refuse the
//! release, so its failure is a result for the test, and no violation.

use std::fmt;

use crate::error::Fault;
use crate::sim::service::MachineSource;

/// Why a node does not run the release that
/// [`TestCluster::restart_with`](crate::sim::TestCluster::restart_with) gave it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum NodeFailure {
    /// The node did not start. This is the text of its [`StartError`](crate::error::StartError).
    Start(String),
    /// The node started, and then stopped itself.
    Fault(Fault),
}

impl fmt::Display for NodeFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(why) => write!(f, "the node did not start: {why}"),
            Self::Fault(fault) => write!(f, "the node stopped: {fault}"),
        }
    }
}

impl std::error::Error for NodeFailure {}

/// The release of one group on one node.
pub(crate) struct Release {
    pub(crate) machine: MachineSource,
    /// Set until the test has taken it.
    pub(crate) failure: Option<NodeFailure>,
}
