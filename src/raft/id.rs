//! The id of a node, as the core compares and stores it.

use std::fmt;

use crate::types::NodeId;

/// The id of a node.
///
/// It is as wide as the ids in hellos and in the log, and so wider than a [`NodeId`]: a peer that
/// announces a larger number must not pass for the member with the same lower half.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Id(pub(crate) u64);

impl Id {
    /// The id for statuses, events and errors.
    pub(crate) fn node_id(self) -> NodeId {
        NodeId::from_wide(self.0)
    }
}

impl From<NodeId> for Id {
    fn from(id: NodeId) -> Self {
        Self(id.0.into())
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
