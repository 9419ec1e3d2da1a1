//! Slow links: tells a message that is late from one that is lost. Not in the paper, which repeats
//! every request that has no answer.
//!
//! A connection loses nothing while it stays up; only a full queue of a node does. So no timer
//! sends entries again: on a full link the copies would delay the next entries, and the timer would
//! fire for those too. When an acknowledgement is overdue, the leader sends a *probe*, an append
//! without entries. It travels behind the entries in flight, so its reply says whether they have
//! arrived. Only a conflict, or a new connection, makes the leader send an entry a second time.
//!
//! Tests: `tests/slow.rs`, `testdata/lost_appends.txt`.

use crate::raft::progress::{LongFrames, Mode, Progress};
use crate::raft::{Core, Id, Message, Role};

/// A small message overtakes the frames that the kernel has not taken, so it waits for this many at
/// most. A peer that sends more of them, for other groups, has nothing to say to this one.
const MAX_LONG_FRAMES: u32 = 2;

/// Probes. Peers are named by their index in `peers`.
impl Core {
    /// Probes a peer that answers heartbeats, if it has left appends unanswered for long.
    pub(super) fn probe_if_overdue(&mut self, at: usize) {
        let peer = &self.peers[at];
        let max_wait_us = match peer.mode {
            // A peer drops the first append of a connection if it has not admitted this node yet.
            Mode::Probe { sent: true } => self.config.heartbeat_us,
            Mode::Replicate if !peer.window.is_empty() => self.config.election_timeout_us,
            _ => return,
        };
        if peer.connected && peer.progress_us + max_wait_us <= self.now_us {
            self.send_probe(at);
        }
    }

    /// Asks for the entries that were sent during a search, if the reply that ended it lacks them.
    pub(super) fn probe_behind_search(&mut self, at: usize) {
        let peer = &self.peers[at];
        if peer.mode == Mode::Replicate && !peer.window.is_empty() {
            self.send_probe(at);
        }
    }

    fn send_probe(&mut self, at: usize) {
        if self.peers[at].next <= self.log.base_index() {
            return self.begin_snapshot(at);
        }
        let peer = &mut self.peers[at];
        peer.progress_us = self.now_us;
        peer.probed = peer.next - 1;
        let (to, prev) = (peer.id, peer.probed);
        self.send(to, Message::Append(self.empty_append(prev)));
    }

    /// Repeats a probe that has met a conflict, unless the hint confirms the last one. Returns
    /// whether it has. Releases up to 0.1.1 answer a probe before the entries that arrive with it.
    pub(super) fn asks_again(&mut self, at: usize, prev: u64, hint_index: u64) -> bool {
        let peer = &mut self.peers[at];
        let may_be_in_flight = peer.mode == Mode::Replicate
            && prev <= peer.probed
            && self.log.term(prev).is_some()
            && peer
                .slow_link
                .get_or_insert_default()
                .unverified_hint
                .replace(hint_index)
                != Some(hint_index);
        if may_be_in_flight {
            self.send(self.peers[at].id, Message::Append(self.empty_append(prev)));
        }
        may_be_in_flight
    }
}

/// Reports of the connections.
impl Core {
    /// A long frame of the peer is arriving, and its heartbeats or replies wait behind it. The
    /// arriving bytes stand for them, but confirm no read and no lease.
    pub(crate) fn peer_sending(&mut self, now_us: u64, id: Id, frame: u64) {
        self.now_us = now_us;
        if self.is_quiescent() || self.excluded || !self.excuses_silence(id, frame) {
            return;
        }
        if self.role == Role::Leader {
            self.accept_reply(id, self.term, 0);
        } else if self.leader == Some(id) && self.accept_leader(id, self.term) {
            self.reply_to_heartbeat(id, 0);
        }
    }

    /// Counts a long frame of the peer, and returns whether a message may still wait behind it.
    fn excuses_silence(&mut self, id: Id, frame: u64) -> bool {
        let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) else {
            return false;
        };
        let contact_us = match self.role {
            Role::Leader => Some(peer.contact_us),
            _ => self.leader_contact_us,
        };
        let frames = &mut peer.slow_link.get_or_insert_default().long_frames;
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

    /// Frames wait for the link to the peer. The caller repeats this while it lasts.
    pub(crate) fn peer_congested(&mut self, now_us: u64, id: Id) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.congested_until_us = now_us + self.config.election_timeout_us;
        }
    }

    /// Whether the connected voters have no quorum without a full link.
    pub(crate) fn is_congested(&self, now_us: u64) -> bool {
        let is_full = |peer: &Progress| now_us < peer.congested_until_us;
        let has_room = |id| {
            let mut peers = self.peers.iter();
            id == self.id() || peers.any(|it| it.id == id && self.is_present(it) && !is_full(it))
        };
        let members = self.memberships.current();
        self.peers.iter().any(is_full) && members.quorum_index(|id| has_room(id).into()) == 0
    }
}
