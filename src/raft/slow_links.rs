//! Slow links: tells a message that is late from one that is lost. Not in the paper, which repeats
//! every request that has no answer.
//!
//! A connection loses nothing while it stays up; only a full queue of a node does. So no timer sends
//! entries again: on a full link the copies would delay the next entries, and the timer would fire
//! for those too. When an acknowledgement is overdue, the leader sends a *probe*, an append without
//! entries. It travels behind the entries in flight, so its reply says whether they have arrived.
//! Only a conflict, or a new connection, makes the leader send an entry a second time.
//!
//! Tests: `tests/slow.rs`, `testdata/lost_appends.txt`.

use crate::raft::progress::{Mode, Progress};
use crate::raft::{Core, Message, Role};

/// Probes. Peers are named by their place in `peers`.
impl Core {
    /// Probes a peer that answers heartbeats, if it has left appends unanswered for long.
    pub(super) fn probe_if_overdue(&mut self, at: usize) {
        let peer = &self.peers[at];
        let patience_us = match peer.mode {
            // A peer drops the first append of a connection if it has not admitted this node yet.
            Mode::Probe { sent: true } => self.config.heartbeat_us,
            Mode::Replicate if !peer.window.is_empty() => self.config.election_timeout_us,
            _ => return,
        };
        if peer.connected && peer.progress_us + patience_us <= self.now_us {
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
        self.peers[at].progress_us = self.now_us;
        self.send(self.peers[at].id, Message::Append(self.empty_append(at)));
    }
}

/// Reports of the connections.
impl Core {
    /// A long frame of the peer is arriving, and its heartbeats or replies wait behind it. The
    /// arriving bytes stand for them, but confirm no read and no lease.
    pub(crate) fn peer_sending(&mut self, now_us: u64, id: u64) {
        self.now_us = now_us;
        if self.is_resting() || self.excluded {
            return;
        }
        if self.role == Role::Leader {
            self.accept_reply(id, self.term, 0);
        } else if self.leader == Some(id) && self.accept_leader(id, self.term) {
            self.reply_to_heartbeat(id, 0);
        }
    }

    /// Frames wait for the link to the peer. The caller repeats this while it lasts.
    pub(crate) fn peer_congested(&mut self, now_us: u64, id: u64) {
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
