//! The digests that `world/states.rs` remembers for its comparisons of states.

use std::collections::BTreeMap;

use crate::state_machine::CapturedDigest;
use crate::types::{Index, NodeId, StateDigest};

/// The first digest of each state of a group, and the node that had it. The key is the entry's
/// index, the hash of its stamp, and the digest's version.
pub(crate) type KnownDigests = BTreeMap<(Index, u64, u32), (NodeId, u64)>;

/// The simulator's digests of one process.
#[derive(Default)]
pub(crate) struct StateChecks {
    /// The machine captures no digests.
    pub(crate) is_off: bool,
    /// The entry of the latest digest.
    pub(crate) checked: Index,
    /// That digest, and a second capture of the same state.
    pub(crate) kept: Option<(StateDigest, CapturedDigest)>,
}

impl StateChecks {
    pub(crate) fn has_digests(&self) -> bool {
        self.checked > 0 && !self.is_off
    }
}
