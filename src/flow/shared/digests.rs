//! Passes the digests of this node's state and outputs from the apply stage (`apply/digests.rs`) to
//! the network stage (`network/comparison/states.rs`), and keeps the outcome of the comparisons for
//! the status. The lock is taken about once a second.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::types::{Index, StateDigest};
use crate::util::sparse::Sparse;
use crate::wire::digest::OutputDigest;

/// Maximum digests that wait here, and that are kept for peers that reach their index later.
pub(crate) const KEPT: usize = 32;

/// The digests of this node after one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnDigests {
    pub(crate) index: Index,
    pub(crate) state: Option<StateDigest>,
    pub(crate) outputs: OutputDigest,
}

#[derive(Debug, Default)]
pub(crate) struct Digests {
    new: Sparse<VecDeque<OwnDigests>>,
    has_new: AtomicBool,
    /// A peer has outputs, so this node compares its own, also if it has none.
    pub(crate) has_peer_outputs: AtomicBool,
    /// The last index at which a majority of the voters had this node's digest.
    pub(crate) verified: AtomicU64,
    /// How often a peer had another digest.
    pub(crate) mismatches: AtomicU64,
}

impl Digests {
    pub(crate) fn push(&self, digests: OwnDigests) {
        let mut new = self.new.lock();
        if new.len() == KEPT {
            new.pop_front();
        }
        new.push_back(digests);
        self.has_new.store(true, Ordering::Release);
    }

    #[inline]
    pub(crate) fn has_new(&self) -> bool {
        self.has_new.load(Ordering::Acquire)
    }

    pub(crate) fn take(&self) -> VecDeque<OwnDigests> {
        let mut new = self.new.lock();
        self.has_new.store(false, Ordering::Release);
        std::mem::take(&mut new)
    }
}
