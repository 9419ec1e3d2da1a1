//! Slow links: tells a message that is late from a lost message. Not in the paper, which repeats
//! every request that has no answer.
//!
//! A connection loses nothing while it stays up; only a full queue of a node does. So no timer
//! sends entries again: on a full link the copies would delay the next entries, and the timer would
//! fire for the delayed entries too. When an acknowledgement is overdue, the leader sends a
//! *probe*, an append without entries. The probe travels behind the entries in flight, so the reply
//! says whether the entries have arrived. Only a conflict, or a new connection, makes the leader
//! send an entry a second time.
//!
//! Tests: `tests/slow.rs`, `testdata/lost_appends.txt`.
//!
//! Probes are repeated, because a group that takes no input drops them. Only the latest probe stays
//! queued for the link.

use crate::raft::{Core, Message, Role};
use crate::types::NodeId;

/// A small message overtakes the frames that the kernel has not taken, so the message waits for
/// this many frames at most. A peer that sends more frames, for other groups, has nothing to say to
/// this group.
const MAX_LONG_FRAMES: u32 = 2;

/// What is known of the link to a peer.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// Until this time the link counts as full ([`Core::peer_congested`]).
    congested_until_us: u64,
    /// `None` until the link has been slow.
    long_frames: Option<Box<LongFrames>>,
}

/// The long frames of a peer that have stood for its heartbeats since its last message.
#[derive(Debug, Default)]
struct LongFrames {
    count: u32,
    /// The number of the last frame, and when that frame last counted as a contact.
    last: u64,
    contact_us: u64,
}

/// Probes. Peers are named by their index in `peers`.
impl Core {
    /// Probes a peer that answers heartbeats, if the peer has left appends unanswered for long.
    pub(super) fn probe_if_overdue(&mut self, at: usize) {
        if self.is_connected(self.peers[at].id)
            && self.progress(at).is_overdue(self.now_us, &self.config)
        {
            self.send_probe(at);
        }
    }

    /// Asks for the entries that were sent during a search, if the reply that ended the search does
    /// not acknowledge the entries.
    pub(super) fn probe_behind_search(&mut self, at: usize) {
        let peer = self.progress(at);
        if peer.is_replicating() && !peer.window().is_empty() {
            self.send_probe(at);
        }
    }

    fn send_probe(&mut self, at: usize) {
        if self.progress(at).next() <= self.log.base_index() {
            return self.begin_snapshot(at);
        }
        let (now_us, prev) = (self.now_us, self.progress(at).next() - 1);
        self.progress_mut(at).await_reply(now_us);
        self.send(self.peers[at].id, Message::Append(self.empty_append(prev)));
    }
}

/// Reports of the connections.
impl Core {
    /// A long frame of the peer is arriving, and its heartbeats or replies wait behind the frame.
    /// The arriving bytes count as a contact, but confirm no read and no lease.
    pub(crate) fn peer_sending(&mut self, now_us: u64, id: NodeId, frame: u64) {
        self.now_us = now_us;
        if self.is_quiescent() || self.is_excluded() || !self.excuses_silence(id, frame) {
            return;
        }
        if self.is_leader() {
            self.accept_reply(id, self.term(), 0);
        } else if self.leader() == Some(id) && self.accept_leader(id, self.term()) {
            self.reply_to_heartbeat(id, 0);
        }
    }

    /// Counts a long frame of the peer, and returns whether a message may still wait behind the
    /// frame.
    fn excuses_silence(&mut self, id: NodeId, frame: u64) -> bool {
        let Some(at) = self.peer_index(id) else {
            return false;
        };
        let contact_us = match self.role() {
            Role::Leader => Some(self.peers[at].contact_us()),
            _ => self.contact.heard_us(),
        };
        let frames = &mut **self.peers[at].link.long_frames.get_or_insert_default();
        let count = if contact_us > Some(frames.contact_us) {
            1 // A message has come since.
        } else {
            frames.count + u32::from(frames.last != frame)
        };
        if count <= MAX_LONG_FRAMES {
            *frames = LongFrames {
                count,
                last: frame,
                contact_us: self.now_us,
            };
        }
        count <= MAX_LONG_FRAMES
    }

    /// Frames wait for the link to the peer. The caller repeats this call while frames wait.
    pub(crate) fn peer_congested(&mut self, now_us: u64, id: NodeId) {
        if let Some(at) = self.peer_index(id) {
            self.peers[at].link.congested_until_us = now_us + self.config.election_timeout_us;
        }
    }

    /// Whether the connected voters have no quorum without a full link.
    pub(crate) fn is_congested(&self, now_us: u64) -> bool {
        let is_full = |link: &Link| now_us < link.congested_until_us;
        self.peers.iter().any(|peer| is_full(&peer.link))
            && !self.has_quorum_with(|peer| self.is_connected(peer.id) && !is_full(&peer.link))
    }
}
