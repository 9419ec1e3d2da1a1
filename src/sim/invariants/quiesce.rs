//! The state that the checks keep about a quiescent node (`world/quiesce.rs`).

use crate::types::NodeId;

/// The quiescence of a node, as last seen.
#[derive(Debug, Default)]
pub(crate) struct SeenQuiescence {
    pub(crate) is_quiescent: bool,
    /// The leader with which the node is quiescent, the term, and since when that leader does not
    /// lead the term any more.
    pub(crate) orphaned: Option<(NodeId, u64, u64)>,
}
