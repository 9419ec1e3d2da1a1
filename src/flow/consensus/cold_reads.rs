//! Tracks which cold entries the transfer stage has read into memory for each peer
//! (`transfer/read_ahead.rs`), and which entries are to be read next.
//!
//! Invariant: a peer has at most one request in flight, and each request gets an answer.
//! `on_requested` and `on_loaded` assert the first half, and the simulator's check "liveness"
//! covers the second.

use crate::types::{Index, NodeId};

#[derive(Default)]
pub(super) struct ColdReads(Vec<(NodeId, State)>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Wanted { first: Index },
    Requested,
    Loaded { first: Index, last: Index },
}

impl ColdReads {
    /// The last entry in memory from `next` on. `None`: the entries have to be read first.
    pub(super) fn loaded_from(&mut self, peer: NodeId, next: Index) -> Option<Index> {
        match self.0.iter().find(|it| it.0 == peer).map(|it| it.1) {
            Some(State::Loaded { first, last }) if (first..=last).contains(&next) => {
                return Some(last);
            }
            Some(State::Requested) => {}
            _ => self.set(peer, State::Wanted { first: next }),
        }
        None
    }

    /// A peer and its first entry, if a request has to be sent.
    pub(super) fn wanted(&self) -> Option<(NodeId, Index)> {
        self.0.iter().find_map(|(peer, state)| match state {
            State::Wanted { first } => Some((*peer, *first)),
            _ => None,
        })
    }

    pub(super) fn on_requested(&mut self, peer: NodeId) {
        debug_assert!(!self.is_requested(peer), "a second request for peer {peer}");
        self.set(peer, State::Requested);
    }

    pub(super) fn on_loaded(&mut self, peer: NodeId, first: Index, last: Index) {
        debug_assert!(self.is_requested(peer), "no request for peer {peer}");
        self.set(peer, State::Loaded { first, last });
    }

    /// Forgets the other peers, unless their request is in flight.
    pub(super) fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.0.retain(|it| keeps(it.0) || it.1 == State::Requested);
    }

    pub(super) fn release_memory(&mut self) {
        self.0.retain(|it| !matches!(it.1, State::Loaded { .. }));
        self.0.shrink_to_fit();
    }

    fn is_requested(&self, peer: NodeId) -> bool {
        self.0.contains(&(peer, State::Requested))
    }

    fn set(&mut self, peer: NodeId, state: State) {
        self.0.retain(|it| it.0 != peer);
        self.0.push((peer, state));
    }
}
