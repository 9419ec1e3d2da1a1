//! Passes the digests of this node's state and outputs from the apply stage (`apply/digests.rs`) to
//! the network stage (`network/comparison/states.rs`), and keeps the outcome of the comparisons for
//! the status. The lock is taken about once a second.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::flow::links::writers::{ApplyWriter, NetworkWriter};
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
    /// `None` beside a captured digest, which is ready only after later entries.
    pub(crate) outputs: Option<OutputDigest>,
}

#[derive(Debug, Default)]
pub(crate) struct Digests {
    new: Sparse<VecDeque<OwnDigests>>,
    has_new: AtomicBool,
    /// A peer has outputs, so this node compares its outputs, also if there are none.
    has_peer_outputs: AtomicBool,
    /// The last index at which a majority of the voters had this node's digest.
    verified: AtomicU64,
    /// How often a peer had another digest.
    mismatches: AtomicU64,
    /// The last index at which a peer had another state.
    disputed: AtomicU64,
}

impl Digests {
    pub(crate) fn push(&self, _: &ApplyWriter, digests: OwnDigests) {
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

    pub(crate) fn take(&self, _: &NetworkWriter) -> VecDeque<OwnDigests> {
        let mut new = self.new.lock();
        self.has_new.store(false, Ordering::Release);
        std::mem::take(&mut new)
    }

    #[inline]
    pub(crate) fn has_peer_outputs(&self) -> bool {
        self.has_peer_outputs.load(Ordering::Relaxed)
    }

    /// Returns whether that is news.
    pub(crate) fn note_peer_outputs(&self, _: &NetworkWriter) -> bool {
        !self.has_peer_outputs.swap(true, Ordering::Relaxed)
    }

    pub(super) fn verified(&self) -> Index {
        self.verified.load(Ordering::Relaxed)
    }

    pub(crate) fn note_verified(&self, _: &NetworkWriter, index: Index) {
        self.verified.fetch_max(index, Ordering::Relaxed);
    }

    pub(super) fn disputed(&self) -> Option<Index> {
        Some(self.disputed.load(Ordering::Relaxed)).filter(|index| *index > self.verified())
    }

    pub(crate) fn note_disputed(&self, _: &NetworkWriter, index: Index) {
        self.disputed.fetch_max(index, Ordering::Relaxed);
    }

    pub(super) fn mismatches(&self) -> u64 {
        self.mismatches.load(Ordering::Relaxed)
    }

    pub(crate) fn count_mismatch(&self, _: &NetworkWriter) {
        self.mismatches.fetch_add(1, Ordering::Relaxed);
    }
}
