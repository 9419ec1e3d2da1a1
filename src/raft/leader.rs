//! The leader's role: it replicates, sends heartbeats, and steps down when it cannot lead (thesis
//! §3.5, §6.2).
//!
//! Appends are sent before the leader's own flush (§10.2.1). When the commit index advances,
//! followers get it at once, each only up to the entry that it has acknowledged. A leader steps
//! down when it hears from no quorum for an election timeout
//! (`testdata/check_quorum_step_down.txt`). It hands over when it is stalled (`successor.rs`).
//!
//! The commit rule is in `commit.rs`, the state of each follower in `progress.rs`, and the search
//! for lost appends in `slow_links.rs`.

use crate::raft::commit::Uncommitted;
use crate::raft::message::{Append, Outcome};
use crate::raft::progress::Mode;
use crate::raft::trace::Step;
use crate::raft::{Core, EntrySizes, Id, Membership, Message, Output, Role};

/// Limit on the appends to one peer per input. The next reply allows as many again, so the window
/// still fills up, and the ring to the network needs room for only this many.
const BURST: usize = 8;

/// Leadership.
impl Core {
    /// Begins to lead the current term, with an empty entry of that term.
    pub(super) fn become_leader(&mut self, sizes: &impl EntrySizes) {
        self.role = Role::Leader;
        self.leader = Some(self.id());
        self.own_matched = 0;
        let next = self.log.last() + 1;
        for peer in &mut self.peers {
            peer.reset(next, self.now_us);
        }
        self.uncommitted.clear();
        self.uncommitted_bytes = 0;
        self.term_start = next;
        self.stay_awake(self.now_us);
        self.reset_preference();
        self.reset_comparison();
        self.record(Step::BecomeLeader);
        self.announce_role();
        self.record(Step::Replicate);
        let write = self.append_own(1, 0);
        self.outputs.push_back(Output::AppendTermStart {
            write,
            index: next,
            term: self.term,
        });
        self.election_due_us = self.now_us + self.config.election_timeout_us;
        self.heartbeat_due_us = self.now_us + self.config.heartbeat_us;
        self.replicate_to_all(sizes);
        self.request_lease();
    }

    /// Discards what only a leader has: uncommitted bytes, reads, the lease, former members.
    pub(super) fn step_down(&mut self) {
        self.peers.retain(|peer| peer.leaves_us == u64::MAX);
        self.heartbeat_due_us = u64::MAX;
        self.uncommitted.clear();
        self.uncommitted_bytes = 0;
        self.fail_pending_reads();
        self.end_lease();
        self.wake_quiescent_followers();
        self.transfer = None;
        if !self.memberships.current().has(self.id()) {
            self.pause = None; // It would not hear of the next leader.
        }
    }

    /// Appends `count` entries of `bytes` in total to the log; returns their write.
    pub(super) fn append_own(&mut self, count: u64, bytes: u64) -> u64 {
        let write = self.writes.issue(self.now_us);
        self.log.append(self.term, count);
        let last = self.log.last();
        self.writes.note_own_entries(write, self.term, last);
        self.record(Step::SaveOwnEntries { last });
        self.uncommitted.push_back(Uncommitted {
            last,
            bytes,
            appended_us: self.now_us,
        });
        self.uncommitted_bytes += bytes;
        write
    }

    pub(super) fn tick_leader(&mut self, sizes: &impl EntrySizes) {
        self.end_due_quiescence();
        self.hand_over_if_stalled();
        if self.role != Role::Leader {
            return;
        }
        if self.now_us >= self.election_due_us {
            self.election_due_us = self.now_us + self.config.election_timeout_us;
            // Without the new voters it can take the change back.
            let hears_quorum = match self.before_change() {
                Some(before) => self.hears_quorum_of(&before),
                None => self.hears_quorum_of(self.memberships.current()),
            };
            if !hears_quorum {
                self.become_follower(self.term, None);
                return;
            }
        }
        self.begin_read_round();
        self.tick_transfer();
        if self.role == Role::Leader && self.now_us >= self.heartbeat_due_us {
            self.dismiss_former_members();
            self.age_commit();
            if self.offer_quiescence() {
                return;
            }
            self.heartbeat_due_us = self.now_us + self.config.heartbeat_us;
            for at in 0..self.peers.len() {
                if self.pace_heartbeat(at) {
                    self.send_heartbeat(at);
                }
                self.replicate(at, sizes);
            }
            self.yield_to_preferred();
            self.repeat_transfer();
            self.request_lease();
        }
    }

    /// Whether a quorum of `membership` has replied within the last election timeout.
    pub(super) fn hears_quorum_of(&self, membership: &Membership) -> bool {
        let is_heard = |id| {
            let since = self.now_us.saturating_sub(self.timeout_of(id));
            let mut peers = self.peers.iter();
            id == self.id() || peers.any(|peer| peer.id == id && peer.contact_us >= since)
        };
        membership.quorum_index(|id| u64::from(is_heard(id))) > 0
    }
}

/// Sending. Peers are named by their index in `peers`.
impl Core {
    pub(super) fn send_heartbeat(&mut self, at: usize) {
        let (term, round) = (self.term, self.reads.round());
        let peer = &mut self.peers[at];
        if !peer.connected {
            return;
        }
        let (to, commit) = (peer.id, self.commit.min(peer.matched));
        peer.sent_commit = peer.sent_commit.max(commit);
        self.send(
            to,
            Message::Heartbeat {
                term,
                commit,
                round,
            },
        );
    }

    pub(super) fn broadcast_heartbeat(&mut self) {
        for at in 0..self.peers.len() {
            self.send_heartbeat(at);
        }
    }

    pub(super) fn replicate_to_all(&mut self, sizes: &impl EntrySizes) {
        for at in 0..self.peers.len() {
            self.replicate_and_commit(at, sizes);
        }
    }

    /// Sends a peer the entries it lacks, and the commit index if no append carried it.
    fn replicate_and_commit(&mut self, at: usize, sizes: &impl EntrySizes) {
        self.replicate(at, sizes);
        self.send_commit(at);
    }

    /// Sends a peer the commit index if it lacks it. It does not wait for an append that would
    /// carry it: readers, watches and feeds on the peer would wait as long.
    pub(super) fn send_commit(&mut self, at: usize) {
        let peer = &self.peers[at];
        if peer.sent_commit < self.commit.min(peer.matched) {
            self.send_heartbeat(at);
        }
    }

    /// Sends a peer the entries it lacks, as far as its window allows.
    pub(super) fn replicate(&mut self, at: usize, sizes: &impl EntrySizes) {
        for _ in 0..BURST {
            let peer = &self.peers[at];
            let is_idle = peer.next > self.log.last();
            let may_send = peer.connected
                && match peer.mode {
                    Mode::Probe { sent } => !sent,
                    Mode::Replicate => !is_idle && self.config.room_in(&peer.window) > 0,
                    Mode::Snapshot { .. } => false,
                };
            if !may_send {
                return;
            }
            if peer.next <= self.log.base_index() {
                self.begin_snapshot(at);
                return;
            }
            let Some(append) = self.next_append(at, sizes) else {
                return;
            };
            let peer = &mut self.peers[at];
            peer.on_sent(append.last, append.bytes, self.now_us);
            peer.sent_commit = peer.sent_commit.max(append.commit.min(append.last));
            let to = peer.id;
            self.send(to, Message::Append(append));
        }
    }

    /// Continues to send to a peer whose entries were not [in memory](EntrySizes::in_memory).
    pub(crate) fn entries_loaded(&mut self, now_us: u64, id: Id, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        if self.role == Role::Leader
            && let Some(at) = self.peers.iter().position(|peer| peer.id == id)
        {
            self.replicate(at, sizes);
        }
    }

    /// [`Core::entries_loaded`] for all peers.
    pub(crate) fn resume_replication(&mut self, now_us: u64, sizes: &impl EntrySizes) {
        for at in 0..self.peers.len() {
            self.entries_loaded(now_us, self.peers[at].id, sizes);
        }
    }

    /// An append without entries, which follows an entry of the log.
    pub(super) fn empty_append(&self, prev_index: u64) -> Append {
        let prev_term = self
            .log
            .term(prev_index)
            .expect("the entry before the next is in the log");
        Append {
            term: self.term,
            prev_index,
            prev_term,
            last: prev_index,
            commit: self.commit,
            round: self.reads.round(),
            bytes: 0,
            spans: Default::default(),
        }
    }

    /// The next append for a peer, without entries if it lacks none. `None` if a long entry must
    /// wait for an empty window, or the entries are not in memory.
    fn next_append(&self, at: usize, sizes: &impl EntrySizes) -> Option<Append> {
        let (peer, last) = (&self.peers[at], self.log.last());
        let mut append = self.empty_append(peer.next - 1);
        if peer.next <= last {
            let room = self
                .config
                .room_in(&peer.window)
                .min(self.config.max_append_bytes);
            let (_, cut) = self.log.spans_from(peer.next, last);
            let cut = sizes.in_memory(peer.id, peer.next, cut)?;
            let (fits, bytes) = sizes.fit(peer.next, cut, room);
            if bytes > self.config.room_in(&peer.window) && !peer.window.is_empty() {
                return None;
            }
            (append.spans, append.last) = self.log.spans_from(peer.next, fits);
            append.bytes = bytes;
        }
        Some(append)
    }
}

/// Replies.
impl Core {
    /// Notes that a follower replied in this term, and returns its index in `peers`. `None` if the
    /// reply is not for the current leadership; a later term ends it.
    pub(super) fn accept_reply(&mut self, from: Id, term: u64, round: u64) -> Option<usize> {
        if term > self.term {
            self.become_follower(term, None);
            return None;
        }
        if term < self.term || self.role != Role::Leader {
            return None;
        }
        let at = self.peers.iter().position(|peer| peer.id == from)?;
        let (now_us, sent_round) = (self.now_us, self.reads.round());
        let peer = &mut self.peers[at];
        peer.contact_us = now_us;
        peer.round = peer.round.max(round.min(sent_round));
        Some(at)
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        from: Id,
        term: u64,
        round: u64,
        sizes: &impl EntrySizes,
    ) {
        let Some(at) = self.accept_reply(from, term, round) else {
            return;
        };
        self.probe_if_overdue(at);
        self.confirm_reads();
        self.replicate(at, sizes);
    }

    pub(super) fn on_append_reply(
        &mut self,
        from: Id,
        term: u64,
        round: u64,
        outcome: Outcome,
        sizes: &impl EntrySizes,
    ) {
        let Some(at) = self.accept_reply(from, term, round) else {
            return;
        };
        match outcome {
            // No correct peer has more entries than the leader.
            Outcome::Matched { index } if index > self.log.last() => return,
            Outcome::Matched { index } => {
                let was_searching = self.peers[at].mode != Mode::Replicate;
                self.peers[at].on_matched(index, self.now_us);
                if was_searching {
                    self.probe_behind_search(at);
                }
                self.continue_transfer();
                if self.advance_commit() {
                    self.replicate_to_all(sizes);
                    self.step_down_if_removed();
                } else {
                    self.replicate_and_commit(at, sizes);
                }
            }
            Outcome::Conflict {
                prev,
                hint_index,
                hint_term,
            } => {
                if self.peers[at].is_new_conflict(prev) && !self.asks_again(at, prev, hint_index) {
                    self.probe_below(at, prev, (hint_index, hint_term));
                    self.replicate(at, sizes);
                }
            }
        }
        self.confirm_reads();
    }

    /// Moves the probe of a peer, whose log differs at `prev`, back to where the logs may agree.
    fn probe_below(&mut self, at: usize, prev: u64, hint: (u64, u64)) {
        let upto = hint.0.min(prev.saturating_sub(1));
        let agree = if upto < self.log.base_index() {
            // The entries that the peer needs are compacted, so no probe can match: it gets a
            // snapshot.
            upto
        } else {
            self.log.last_with_term_at_most(upto, hint.1)
        };
        if agree < self.peers[at].matched {
            self.note_follower_loss(at);
        }
        self.peers[at].probe(agree + 1);
    }
}
