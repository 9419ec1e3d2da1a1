//! The leader's role: replication, heartbeats, and stepping down (thesis §3.5, §6.2).
//!
//! Appends are sent before the leader's own flush (§10.2.1). When the commit index advances,
//! followers get the index at once, each only up to the entry that it has acknowledged. A leader
//! steps down when it hears from no quorum for an election timeout
//! (`testdata/check_quorum_step_down.txt`). A stalled leader transfers its leadership
//! (`transfer_policy.rs`).
//!
//! The commit rule is in `commit.rs`, the state of each follower in `progress.rs`, and the search
//! for lost appends in `slow_links.rs`.

use crate::raft::commit::OwnEntries;
use crate::raft::leader_transfer::Transfer;
use crate::raft::lease::Lease;
use crate::raft::message::{Append, Outcome};
use crate::raft::peer::Peer;
use crate::raft::progress::Mode;
use crate::raft::quiesce::Offers;
use crate::raft::read::Confirmations;
use crate::raft::successor::{Reports, Standing};
use crate::raft::trace::Step;
use crate::raft::transfer_policy::Tenure;
use crate::raft::{Core, EntrySizes, Membership, Message, Output};
use crate::types::NodeId;

/// Limit on the appends to one peer per input. The next reply allows as many again, so the window
/// still fills up, and the ring to the network needs capacity for only this many.
const BURST: usize = 8;

/// The state that exists only while the node leads.
#[derive(Debug)]
pub(super) struct Leader {
    heartbeat_due_us: u64,
    /// When to check that the leader still hears from a quorum.
    quorum_check_due_us: u64,
    pub(super) entries: OwnEntries,
    pub(super) reads: Confirmations,
    /// `None` until a lease is requested, and again when the lease is ended.
    pub(super) lease: Option<Box<Lease>>,
    /// `None` unless another node is to lead.
    pub(super) transfer: Option<Box<Transfer>>,
    pub(super) tenure: Tenure,
    pub(super) offers: Offers,
    pub(super) standing: Standing,
}

impl Leader {
    pub(super) fn heartbeat_due_us(&self) -> u64 {
        self.heartbeat_due_us
    }

    pub(super) fn set_heartbeat_timer(&mut self, due_us: u64) {
        self.heartbeat_due_us = due_us;
    }

    pub(super) fn set_quorum_timer(&mut self, due_us: u64) {
        self.quorum_check_due_us = due_us;
    }
}

/// Leadership.
impl Core {
    /// Begins to lead the current term, with an empty entry of that term. `is_transfer`: the
    /// previous leader has asked for the election.
    pub(super) fn begin_leading(&mut self, is_transfer: bool, sizes: &impl EntrySizes) {
        let next = self.log.last() + 1;
        for peer in &mut self.peers {
            peer.begin_progress(next, self.now_us);
            peer.set_contact(self.now_us);
        }
        self.become_leader(Leader {
            heartbeat_due_us: self.now_us + self.config.heartbeat_us,
            quorum_check_due_us: self.now_us + self.config.election_timeout_us,
            entries: OwnEntries::new(next),
            reads: Confirmations::default(),
            lease: None,
            transfer: None,
            tenure: Tenure::new(self.now_us, is_transfer),
            offers: Offers::default(),
            standing: Standing::new(self.now_us),
        });
        self.stay_awake(self.now_us);
        self.timer.forget_expiry();
        self.reports = Reports::default();
        self.record(Step::Replicate);
        let write = self.append_own(1, 0);
        self.outputs.push_back(Output::AppendTermStart {
            write,
            index: next,
            term: self.term(),
        });
        self.replicate_to_all(sizes);
        self.request_lease();
    }

    /// Winds up a leadership that has ended: forgets the former members, fails the reads, and wakes
    /// the followers.
    pub(super) fn step_down(&mut self, ended: Leader) {
        self.peers.retain(Peer::is_member);
        self.peers.iter_mut().for_each(Peer::end_progress);
        self.fail_pending_reads(ended.reads);
        self.wake_quiescent_followers(&ended.offers);
        if !self.memberships.current().has(self.id()) {
            self.transfers.end_pause(); // A former member would not hear of the next leader.
        }
    }

    /// Appends `count` entries of `bytes` in total to the log; returns the write.
    pub(super) fn append_own(&mut self, count: u64, bytes: u64) -> u64 {
        let write = self.writes.issue(self.now_us);
        self.log.append(self.term(), count);
        let last = self.log.last();
        self.writes.note_own_entries(write, self.term(), last);
        self.record(Step::SaveOwnEntries { last });
        let own = &mut self.role.leading_mut().entries;
        own.on_appended(last, bytes, self.now_us);
        write
    }

    /// When [`Core::tick_leader`] is due.
    pub(super) fn leader_deadline(&self, leader: &Leader) -> u64 {
        let due_us = leader.heartbeat_due_us.min(leader.quorum_check_due_us);
        due_us
            .min(self.transfer_deadline())
            .min(self.confirmation_deadline())
    }

    pub(super) fn tick_leader(&mut self, sizes: &impl EntrySizes) {
        self.end_due_quiescence();
        self.transfer_if_disk_stalled();
        let Some(leader) = self.role.as_leader_mut() else {
            return;
        };
        if self.now_us >= leader.quorum_check_due_us {
            leader.quorum_check_due_us = self.now_us + self.config.election_timeout_us;
            // Without the new voters the leader can take the change back.
            let hears_quorum = match self.before_change() {
                Some(before) => self.hears_quorum_of(&before),
                None => self.hears_quorum_of(self.memberships.current()),
            };
            if !hears_quorum {
                self.become_follower(self.term(), None);
                return;
            }
        }
        self.begin_confirmation();
        self.tick_transfer();
        if self.is_leader() && self.now_us >= self.role.leading().heartbeat_due_us {
            self.dismiss_former_members();
            self.age_commit();
            self.transfer_if_outranked();
            if self.offer_quiescence() {
                return;
            }
            self.role.leading_mut().heartbeat_due_us = self.now_us + self.config.heartbeat_us;
            for at in 0..self.peers.len() {
                if self.take_due_heartbeat(at) {
                    self.send_heartbeat(at);
                }
                self.replicate(at, sizes);
            }
            self.repeat_transfer();
            self.request_lease();
        }
    }

    /// Whether a quorum of `membership` has replied within the last election timeout.
    pub(super) fn hears_quorum_of(&self, membership: &Membership) -> bool {
        let is_heard = |id| {
            let since = self.now_us.saturating_sub(self.timeout_of(id));
            id == self.id() || self.peer(id).is_some_and(|peer| peer.contact_us() >= since)
        };
        membership.quorum_index(|id| u64::from(is_heard(id))) > 0
    }
}

/// Sending. Peers are named by their index in `peers`.
impl Core {
    pub(super) fn send_heartbeat(&mut self, at: usize) {
        let (term, round) = (self.term(), self.reads.last_confirmation());
        let peer = &self.peers[at];
        if !self.is_connected(peer.id) {
            return;
        }
        let (to, commit) = (peer.id, self.commit().min(peer.matched()));
        self.progress_mut(at).on_commit_sent(commit);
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

    /// Sends a peer the entries it lacks, and the commit index if no append carried the index.
    fn replicate_and_commit(&mut self, at: usize, sizes: &impl EntrySizes) {
        self.replicate(at, sizes);
        self.send_commit(at);
    }

    /// Sends a peer the commit index that the peer lacks, without waiting for the next append:
    /// readers, watches and feeds on the peer would wait as long.
    pub(super) fn send_commit(&mut self, at: usize) {
        let peer = self.progress(at);
        if !peer.knows_commit_of(self.commit().min(peer.matched())) {
            self.send_heartbeat(at);
        }
    }

    /// Sends a peer the entries it lacks, as far as its window allows.
    pub(super) fn replicate(&mut self, at: usize, sizes: &impl EntrySizes) {
        for _ in 0..BURST {
            let peer = self.progress(at);
            let is_idle = peer.next() > self.log.last();
            let may_send = self.is_connected(self.peers[at].id)
                && match peer.mode() {
                    Mode::Probe { sent } => !sent,
                    Mode::Replicate => !is_idle && peer.window().free_bytes(&self.config) > 0,
                    Mode::Snapshot { .. } => false,
                };
            if !may_send {
                return;
            }
            if peer.next() <= self.log.base_index() {
                self.begin_snapshot(at);
                return;
            }
            let Some(append) = self.next_append(at, sizes) else {
                return;
            };
            let now_us = self.now_us;
            let peer = self.progress_mut(at);
            peer.on_sent(append.last, append.bytes, now_us);
            peer.on_commit_sent(append.commit.min(append.last));
            self.send(self.peers[at].id, Message::Append(append));
        }
    }

    /// Continues to send to a peer whose entries were not [in memory](EntrySizes::in_memory).
    pub(crate) fn entries_loaded(&mut self, now_us: u64, id: NodeId, sizes: &impl EntrySizes) {
        self.now_us = now_us;
        if self.is_leader()
            && let Some(at) = self.peer_index(id)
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
            term: self.term(),
            prev_index,
            prev_term,
            last: prev_index,
            commit: self.commit(),
            round: self.reads.last_confirmation(),
            bytes: 0,
            spans: Default::default(),
        }
    }

    /// The next append for a peer, without entries if the peer lacks none. `None` if a long entry
    /// must wait for an empty window, or the entries are not in memory.
    fn next_append(&self, at: usize, sizes: &impl EntrySizes) -> Option<Append> {
        let (peer, last) = (self.progress(at), self.log.last());
        let mut append = self.empty_append(peer.next() - 1);
        if peer.next() <= last {
            let free_bytes = peer.window().free_bytes(&self.config);
            let (_, cut) = self.log.spans_from(peer.next(), last);
            let cut = sizes.in_memory(self.peers[at].id, peer.next(), cut)?;
            let (fits, bytes) = sizes.fit(
                peer.next(),
                cut,
                free_bytes.min(self.config.max_append_bytes),
            );
            if bytes > free_bytes && !peer.window().is_empty() {
                return None;
            }
            (append.spans, append.last) = self.log.spans_from(peer.next(), fits);
            append.bytes = bytes;
        }
        Some(append)
    }
}

/// Replies.
impl Core {
    /// Notes that a follower replied in this term, and returns its index in `peers`. `None` if the
    /// reply is not for the current leadership; a later term ends the leadership.
    pub(super) fn accept_reply(
        &mut self,
        from: NodeId,
        term: u64,
        confirmation: u64,
    ) -> Option<usize> {
        if term > self.term() {
            self.become_follower(term, None);
            return None;
        }
        if term < self.term() || !self.is_leader() {
            return None;
        }
        let at = self.peer_index(from)?;
        self.peers[at].set_contact(self.now_us);
        let confirmation = confirmation.min(self.reads.last_confirmation());
        self.progress_mut(at).on_confirmed(confirmation);
        Some(at)
    }

    pub(super) fn on_heartbeat_reply(
        &mut self,
        from: NodeId,
        term: u64,
        confirmation: u64,
        sizes: &impl EntrySizes,
    ) {
        let Some(at) = self.accept_reply(from, term, confirmation) else {
            return;
        };
        self.probe_if_overdue(at);
        self.confirm_reads();
        self.replicate(at, sizes);
    }

    pub(super) fn on_append_reply(
        &mut self,
        from: NodeId,
        term: u64,
        confirmation: u64,
        outcome: Outcome,
        sizes: &impl EntrySizes,
    ) {
        let Some(at) = self.accept_reply(from, term, confirmation) else {
            return;
        };
        match outcome {
            // No correct peer has more entries than the leader.
            Outcome::Matched { index } if index > self.log.last() => return,
            Outcome::Matched { index } => {
                let was_searching = !self.progress(at).is_replicating();
                let now_us = self.now_us;
                self.progress_mut(at).on_matched(index, now_us);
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
                if self.progress(at).is_new_conflict(prev) {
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
            // The entries that the peer needs are compacted, so no probe can match: the peer gets a
            // snapshot.
            upto
        } else {
            self.log.last_with_term_at_most(upto, hint.1)
        };
        if agree < self.progress(at).matched() {
            self.note_follower_loss(at);
        }
        self.progress_mut(at).probe(agree + 1);
    }
}
