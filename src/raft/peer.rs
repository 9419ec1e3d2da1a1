//! Another member, as a node in any role knows it.
//!
//! Invariant ([`Peer::check`]): a peer has a [`Progress`] exactly while this node leads.

use crate::raft::progress::Progress;
use crate::raft::slow_links::Link;
use crate::raft::{Core, CoreConfig};
use crate::types::NodeId;

/// Each public field but the id belongs to the one file that its comment names.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) id: NodeId,
    /// When the peer last replied to this node as its leader.
    contact_us: u64,
    /// Boxed, so that followers stay small.
    progress: Option<Box<Progress>>,

    /// `slow_links.rs`: what is known of the link to the peer.
    pub(super) link: Link,
    /// `election.rs`: see [`Core::set_empty_voter`].
    pub(super) is_empty_voter: bool,
    /// `exclusion.rs`: see [`Core::set_has_history`].
    pub(super) has_history: bool,
}

impl Peer {
    pub(super) fn new(id: NodeId) -> Self {
        Self {
            id,
            contact_us: 0,
            progress: None,
            link: Link::default(),
            is_empty_voter: false,
            has_history: false,
        }
    }

    pub(super) fn contact_us(&self) -> u64 {
        self.contact_us
    }

    /// `None` unless this node leads.
    pub(super) fn progress(&self) -> Option<&Progress> {
        self.progress.as_deref()
    }

    pub(super) fn progress_mut(&mut self) -> Option<&mut Progress> {
        self.progress.as_deref_mut()
    }

    /// The last entry that the peer has acknowledged to this leader; 0 in another role.
    pub(super) fn matched(&self) -> u64 {
        self.progress().map_or(0, Progress::matched)
    }

    pub(super) fn is_member(&self) -> bool {
        self.progress().is_none_or(|it| it.leaves_us == u64::MAX)
    }

    /// The peer was last heard at this time.
    pub(super) fn set_contact(&mut self, at_us: u64) {
        self.contact_us = at_us;
    }

    /// This node begins to lead the peer, and tries entry `next` first.
    pub(super) fn begin_progress(&mut self, next: u64, now_us: u64) {
        self.progress = Some(Box::new(Progress::new(next, now_us)));
    }

    pub(super) fn end_progress(&mut self) {
        self.progress = None;
    }

    pub(super) fn check(&self, is_leader: bool, config: &CoreConfig) {
        debug_assert_eq!(self.progress.is_some(), is_leader, "{self:?}");
        self.progress.iter().for_each(|it| it.check(config));
    }
}

/// Lookups. Code that sends to a peer names the peer by its index in `peers`.
impl Core {
    pub(super) fn peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|peer| peer.id == id)
    }

    pub(super) fn peer_mut(&mut self, id: NodeId) -> Option<&mut Peer> {
        self.peers.iter_mut().find(|peer| peer.id == id)
    }

    pub(super) fn peer_index(&self, id: NodeId) -> Option<usize> {
        self.peers.iter().position(|peer| peer.id == id)
    }

    /// The progress of `peers[at]`, for code that runs only on a leader.
    #[track_caller]
    pub(super) fn progress(&self, at: usize) -> &Progress {
        self.peers[at].progress().expect("the node leads")
    }

    #[track_caller]
    pub(super) fn progress_mut(&mut self, at: usize) -> &mut Progress {
        self.peers[at].progress_mut().expect("the node leads")
    }
}
