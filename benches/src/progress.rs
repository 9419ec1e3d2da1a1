//! How far a node is with its warm-up.

use ringraft::Node;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The first index of the log, which each compaction raises.
    pub(crate) first: u64,
    /// Whether the node has io_uring, and has not made a direct flush yet.
    pub(crate) awaits_direct_flush: bool,
}

impl Progress {
    pub(crate) fn of(node: &Node) -> Self {
        let status = node.status();
        Self {
            first: status.first,
            awaits_direct_flush: status.flush_backend == "io_uring" && status.direct_flushes == 0,
        }
    }

    pub(crate) fn of_all(nodes: &[&Node]) -> Vec<Self> {
        nodes.iter().copied().map(Self::of).collect()
    }
}
