//! Read index: which index a linearizable read must see, without a log entry for it (thesis §6.4).
//!
//! The leader notes its commit index, confirms with a round of heartbeats that a quorum still follows it, and the read may
//! be answered once that index is applied. All waiting reads share a round. Rounds are numbered, and a follower echoes the
//! number of the message that it answers, so a reply to an earlier round confirms nothing newer. Until an entry of its own
//! term is committed a leader does not know how far its predecessors had committed, so reads wait for that, in a group of
//! one too. A follower or learner asks its leader, with one request for all reads that arrived together.
//!
//! The number of pending reads is bounded by the size of the group, not by the load: for each node at most one request that
//! has its round and one that has none yet, since the reply to a later request answers the earlier ones too.
//!
//! A reply also is a fact that stays true: when the read was requested, nothing beyond its index was committed anywhere.
//! Reads with bounded staleness use the newest such fact if it is recent enough ([`Core::bounded_staleness_index`]).
//!
//! Tests: `testdata/read_*.txt`; every simulated read is checked against what was committed when it was requested.

use std::collections::VecDeque;

use crate::raft::{Core, Message, Output, Role};

/// Limit on requests to the leader in flight; reads that arrive meanwhile share the next request.
const MAX_FORWARDED: usize = 8;
/// Limit on reads that wait for a round. It is reached only if a peer's request ids do not rise.
const MAX_PENDING: usize = 256;

/// Where the index of a read goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// This node.
    Own,
    /// A follower or learner that asked for its own reads.
    Peer(u64),
    /// A peer that asks how far it must heal.
    HealingPeer(u64),
}

/// A read that waits for its leader's round.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    reader: Reader,
    request_id: u64,
    /// The commit index when the round began, and the round; zeros until it has one.
    index: u64,
    round: u64,
}

#[derive(Debug)]
pub(crate) struct Reads {
    /// The latest round.
    round: u64,
    /// The latest round that a quorum has answered.
    confirmed: u64,
    /// When the latest round began, and the commit index then.
    round_begin: (u64, u64),
    /// As a leader: in the order they arrived.
    pending: VecDeque<PendingRead>,
    /// As a follower: `(request id, when it was sent)` of the requests to the leader.
    forwarded: VecDeque<(u64, u64)>,
    /// The request id of the next request to the leader, when there are too many in flight.
    next_forward: Option<u64>,
    /// `(when, index)`: at that time nothing beyond the index was committed anywhere.
    commit_bound: Option<(u64, u64)>,
}

impl Reads {
    pub(super) fn new() -> Self {
        Self {
            round: 0,
            confirmed: 0,
            round_begin: (0, 0),
            pending: VecDeque::new(),
            forwarded: VecDeque::new(),
            next_forward: None,
            commit_bound: None,
        }
    }

    /// Frees the room for requests that do not wait.
    pub(super) fn release_memory(&mut self) {
        self.pending.shrink_to_fit();
        self.forwarded.shrink_to_fit();
    }

    /// The number of requests that wait.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.pending.len() + self.forwarded.len() + usize::from(self.next_forward.is_some())
    }

    /// Whether no read waits for a round.
    pub(super) fn are_answered(&self) -> bool {
        self.pending.is_empty() && self.confirmed == self.round
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// Notes that nothing beyond `index` was committed at `when_us`.
    fn bound_commit(&mut self, when_us: u64, index: u64) {
        if self.commit_bound.is_none_or(|bound| bound.0 <= when_us) {
            self.commit_bound = Some((when_us, index));
        }
    }

    pub(super) fn forget_commit_bound(&mut self) {
        self.commit_bound = None;
    }
}

/// Reads of this node.
impl Core {
    /// Requests the index that reads up to `request_id` must see. [`Output::ReadReady`] or [`Output::ReadFailed`] will name
    /// this id or a later one. Ids must rise.
    pub(crate) fn read(&mut self, now_us: u64, request_id: u64) {
        self.wake(now_us);
        match self.leader {
            _ if self.role == Role::Leader => self.lead_read(Reader::Own, request_id),
            Some(leader) if self.reads.forwarded.len() < MAX_FORWARDED => {
                self.forward_read(leader, request_id);
            }
            Some(_) => self.reads.next_forward = Some(request_id),
            None => self.outputs.push_back(Output::ReadFailed { request_id }),
        }
    }

    /// The index that a read must see if it may miss what was committed within the last `max_age_us`; `None` if no index
    /// that recent is known. `now_us` must have been read from the clock after the read arrived.
    pub(crate) fn bounded_staleness_index(&self, now_us: u64, max_age_us: u64) -> Option<u64> {
        let (when_us, index) = self.reads.commit_bound?;
        (now_us <= when_us.saturating_add(max_age_us)).then_some(index)
    }

    fn forward_read(&mut self, leader: u64, request_id: u64) {
        self.reads.forwarded.push_back((request_id, self.now_us));
        let term = self.term;
        self.send(leader, Message::ReadIndex { term, request_id });
    }

    pub(super) fn on_read_index_reply(
        &mut self,
        from: u64,
        term: u64,
        request_id: u64,
        index: Option<u64>,
    ) {
        let mut forwarded = self.reads.forwarded.iter();
        let Some(&(_, sent_us)) = forwarded.find(|sent| sent.0 == request_id) else {
            return;
        };
        if index.is_some() && (term != self.term || self.leader != Some(from)) {
            return;
        }
        let is_answered = |sent: &(u64, u64)| sent.0 <= request_id;
        while self.reads.forwarded.front().is_some_and(is_answered) {
            self.reads.forwarded.pop_front();
        }
        self.outputs.push_back(match index {
            Some(index) => {
                // True when it was asked for, not when the reply arrived.
                self.reads.bound_commit(sent_us, index);
                Output::ReadReady { request_id, index }
            }
            None => Output::ReadFailed { request_id },
        });
        if let Some(request_id) = self.reads.next_forward.take() {
            match self.leader {
                Some(leader) => self.forward_read(leader, request_id),
                None => self.outputs.push_back(Output::ReadFailed { request_id }),
            }
        }
    }

    /// Fails the requests to a leader that this node no longer follows.
    pub(super) fn fail_forwarded_reads(&mut self) {
        let last = self.reads.forwarded.back().map(|sent| sent.0);
        self.reads.forwarded.clear();
        if let Some(request_id) = self.reads.next_forward.take().or(last) {
            self.outputs.push_back(Output::ReadFailed { request_id });
        }
    }

    /// Fails requests without a reply for an election timeout: a message may be lost while the connection stays up.
    pub(super) fn expire_forwarded_reads(&mut self) {
        if self.now_us >= self.forwarded_reads_deadline() {
            self.fail_forwarded_reads();
        }
    }

    pub(super) fn forwarded_reads_deadline(&self) -> u64 {
        let oldest = self.reads.forwarded.front();
        oldest.map_or(u64::MAX, |sent| sent.1 + self.config.election_timeout_us)
    }
}

/// The leader's side of reads.
impl Core {
    pub(super) fn on_read_index(&mut self, from: u64, term: u64, request_id: u64) {
        self.lead_peer_read(Reader::Peer(from), term, request_id);
    }

    /// Takes the read of a peer that believes this node to lead `term`; refuses it if that is not so.
    pub(super) fn lead_peer_read(&mut self, reader: Reader, term: u64, request_id: u64) {
        if self.role == Role::Leader && term == self.term {
            self.lead_read(reader, request_id);
        } else {
            self.reply_to_read(reader, request_id, None);
        }
    }

    fn lead_read(&mut self, reader: Reader, request_id: u64) {
        // The reply to a later request answers the earlier ones, but a healing peer waits for the reply to that very one.
        let is_covered = |read: &&mut PendingRead| {
            let is_earlier = match reader {
                Reader::HealingPeer(_) => read.request_id == request_id,
                _ => read.request_id <= request_id,
            };
            read.reader == reader && read.round == 0 && is_earlier
        };
        let is_full = self.reads.pending.len() >= MAX_PENDING;
        match self.reads.pending.iter_mut().find(is_covered) {
            Some(read) => read.request_id = request_id,
            None if is_full => return self.reply_to_read(reader, request_id, None),
            None => self.reads.pending.push_back(PendingRead {
                reader,
                request_id,
                index: 0,
                round: 0,
            }),
        }
        self.begin_read_round();
    }

    /// Begins a round for the reads that have none, unless the latest round is in progress: then they share the one after
    /// it.
    pub(super) fn begin_read_round(&mut self) {
        if !self.has_committed_in_term() || self.reads.confirmed < self.reads.round {
            return;
        }
        let mut begun = false;
        for read in self.reads.pending.iter_mut().filter(|read| read.round == 0) {
            (read.index, read.round) = (self.commit, self.reads.round + 1);
            begun = true;
        }
        if begun {
            self.reads.round += 1;
            self.reads.round_begin = (self.now_us, self.commit);
            self.expedite_commit_upto(self.commit);
            self.broadcast_heartbeat();
            self.confirm_reads();
        }
    }

    /// Answers the reads of the latest round if a quorum has replied to it, and begins the next round.
    pub(super) fn confirm_reads(&mut self) {
        if self.reads.confirmed == self.reads.round {
            return;
        }
        let (own, round) = (self.id(), self.reads.round);
        let confirmed = self.memberships.current().quorum_index(|id| {
            if id == own {
                round
            } else {
                let peer = self.peers.iter().find(|peer| peer.id == id);
                peer.map_or(0, |peer| peer.round)
            }
        });
        if confirmed < round {
            return;
        }
        self.reads.confirmed = round;
        let (begin_us, commit) = self.reads.round_begin;
        self.reads.bound_commit(begin_us, commit);
        while let Some(&read) = self.reads.pending.front()
            && read.round != 0
        {
            self.reads.pending.pop_front();
            self.reply_to_read(read.reader, read.request_id, Some(read.index));
        }
        self.begin_read_round();
    }

    /// Refuses all pending reads: this node no longer leads.
    pub(super) fn fail_pending_reads(&mut self) {
        while let Some(read) = self.reads.pending.pop_front() {
            self.reply_to_read(read.reader, read.request_id, None);
        }
        self.reads.confirmed = self.reads.round;
    }

    /// Hands `index` to the reader; `None` refuses the read.
    fn reply_to_read(&mut self, reader: Reader, request_id: u64, index: Option<u64>) {
        let term = self.term;
        match (reader, index) {
            (Reader::Own, Some(index)) => {
                let ready = Output::ReadReady { request_id, index };
                self.outputs.push_back(ready);
            }
            (Reader::Own, None) => self.outputs.push_back(Output::ReadFailed { request_id }),
            (Reader::Peer(to), index) => self.send(
                to,
                Message::ReadIndexReply {
                    term,
                    request_id,
                    index,
                },
            ),
            (Reader::HealingPeer(to), index) => self.send(
                to,
                Message::HealReply {
                    term,
                    request_id,
                    index,
                },
            ),
        }
    }
}
