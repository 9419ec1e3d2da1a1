//! Read index: which index a linearizable read must see, without a log entry for it (thesis §6.4).
//!
//! The leader notes its commit index, confirms with a round of heartbeats that a quorum still
//! follows it, and the read may be answered once that index is applied. All waiting reads share a
//! round. Rounds are numbered, and a follower echoes the number of the message that it answers, so
//! a reply to an earlier round confirms nothing newer. Until an entry of its own term is committed
//! a leader does not know how far its predecessors had committed, so reads wait for that, in a
//! group of one too. A follower or learner asks its leader, with one request for all reads that
//! arrived together.
//!
//! Rounds overlap, and so do the requests of a follower: a read does not wait for the round trip of
//! an earlier one. They keep a distance ([`next_due_us`]), so their number does not grow with the
//! load. For each node and round the leader keeps one request, since the reply to a later request
//! answers the earlier ones too.
//!
//! A follower's request shows that the follower was still in the leader's term after its reads had
//! arrived. If the two are a quorum, no later leader was elected before those reads, and the leader
//! replies without a round.
//!
//! A reply also is a fact that stays true: when the read was requested, nothing beyond its index
//! was committed anywhere. Reads with bounded staleness use the newest such fact if it is recent
//! enough ([`Core::bounded_staleness_index`]).
//!
//! Tests: `testdata/read_*.txt`; every simulated read is checked against what was committed when it
//! was requested.

use crate::lazy_deque::LazyDeque;
use crate::raft::progress::Progress;
use crate::raft::{Core, Id, Message, Output};

/// A follower sends this many requests without keeping a distance.
const FORWARD_BURST: usize = 8;
/// Limit on the rounds, or the requests to the leader, in flight; reads that arrive meanwhile share
/// the next one.
const MAX_IN_FLIGHT: usize = 64;
/// Limit on reads that wait for a round. With 32 members it is reached only if a peer's request ids
/// do not rise.
const MAX_PENDING: usize = 32 * (MAX_IN_FLIGHT + 1);
/// The least distance between overlapping rounds. On a faster network, further rounds would cost
/// more time than they save.
const MIN_DISTANCE_US: u64 = 500;
/// The rounds in a round trip, under load. A read waits for this part of a round trip at most.
const ROUNDS_PER_TRIP: u64 = 8;

/// When the next round or request may follow the `count` in flight, which began from `oldest_us` to
/// `newest_us`.
fn next_due_us(count: usize, oldest_us: u64, newest_us: u64) -> u64 {
    if MAX_IN_FLIGHT <= count {
        return u64::MAX;
    }
    newest_us + MIN_DISTANCE_US.max(newest_us.saturating_sub(oldest_us) / ROUNDS_PER_TRIP)
}

/// Where the index of a read goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// This node.
    Own,
    /// A follower or learner that asked for its own reads.
    Peer(Id),
    /// A peer that asks how far it must heal.
    HealingPeer(Id),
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

/// A round that no quorum has answered yet.
#[derive(Clone, Copy, Debug)]
struct OpenRound {
    number: u64,
    begin_us: u64,
    /// The commit index at that time.
    commit: u64,
}

/// A leader's rounds, and the reads that wait for them.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// The rounds in flight, the oldest first.
    open: LazyDeque<OpenRound>,
    /// The reads, in the order they arrived.
    pending: LazyDeque<PendingRead>,
}

impl Confirmations {
    pub(super) fn release_memory(&mut self) {
        self.open.release_memory();
        self.pending.release_memory();
    }

    /// Whether no read waits for a round.
    pub(super) fn are_answered(&self) -> bool {
        self.pending.is_empty() && self.open.is_empty()
    }

    /// When the reads without a round get one; `u64::MAX` if there are none.
    fn round_due_us(&self) -> u64 {
        if self.pending.back().is_none_or(|read| read.round != 0) {
            return u64::MAX;
        }
        let ends = self.open.front().zip(self.open.back());
        ends.map_or(0, |(oldest, newest)| {
            next_due_us(self.open.len(), oldest.begin_us, newest.begin_us)
        })
    }

    /// The reads that have no round yet.
    fn without_round(&mut self) -> impl Iterator<Item = &mut PendingRead> {
        self.pending
            .iter_mut()
            .rev()
            .take_while(|read| read.round == 0)
    }
}

/// The state of reads that a node has in every role.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The number of the latest round. Numbers rise over the whole life of the process.
    round: u64,
    /// As a follower: `(request id, when it was sent)` of the requests to the leader.
    forwarded: LazyDeque<(u64, u64)>,
    /// When the latest of these requests was sent or repeated.
    asked_us: u64,
    /// The request id of the next request to the leader, until that is due.
    next_forward: Option<u64>,
    /// `(when, index)`: at that time nothing beyond the index was committed anywhere.
    commit_bound: Option<(u64, u64)>,
}

impl Reads {
    /// Frees the room for requests that do not wait.
    pub(super) fn release_memory(&mut self) {
        self.forwarded.release_memory();
    }

    /// The number of requests that wait for the leader.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.forwarded.len() + usize::from(self.next_forward.is_some())
    }

    /// Whether a request to the leader is unanswered.
    pub(super) fn await_leader(&self) -> bool {
        !self.forwarded.is_empty()
    }

    pub(super) fn round(&self) -> u64 {
        self.round
    }

    /// When the next request goes to the leader; `u64::MAX` if no read waits for one.
    fn forward_due_us(&self) -> u64 {
        match (self.forwarded.len(), self.forwarded.front()) {
            _ if self.next_forward.is_none() => u64::MAX,
            (count @ FORWARD_BURST.., Some(oldest)) => next_due_us(count, oldest.1, self.asked_us),
            _ => 0,
        }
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
    /// Requests the index that reads up to `request_id` must see. [`Output::ReadReady`] or
    /// [`Output::ReadFailed`] will name this id or a later one. Ids must rise.
    pub(crate) fn read(&mut self, now_us: u64, request_id: u64) {
        self.wake(now_us);
        if self.is_leader() {
            self.lead_read(Reader::Own, request_id);
        } else {
            self.reads.next_forward = Some(request_id);
            self.forward_reads();
        }
    }

    /// The index that a read must see if it may miss what was committed within the last
    /// `max_age_us`; `None` if no index that recent is known. `now_us` must have been read from the
    /// clock after the read arrived.
    pub(crate) fn bounded_staleness_index(&self, now_us: u64, max_age_us: u64) -> Option<u64> {
        let (when_us, index) = self.reads.commit_bound?;
        (now_us <= when_us.saturating_add(max_age_us)).then_some(index)
    }

    /// `(when, index)`: at that time nothing beyond the index was committed anywhere.
    pub(crate) fn commit_bound(&self) -> Option<(u64, u64)> {
        self.reads.commit_bound
    }

    /// Sends the request for the reads that have none, if it is due.
    fn forward_reads(&mut self) {
        let Some(leader) = self.leader() else {
            return self.fail_forwarded_reads();
        };
        if self.reads.forward_due_us() <= self.now_us
            && let Some(request_id) = self.reads.next_forward.take()
        {
            self.reads.forwarded.push_back((request_id, self.now_us));
            self.ask_for_read_index(leader, request_id);
        }
    }

    fn ask_for_read_index(&mut self, leader: Id, request_id: u64) {
        self.reads.asked_us = self.now_us;
        let term = self.term();
        self.send(leader, Message::ReadIndex { term, request_id });
    }

    pub(super) fn on_read_index_reply(
        &mut self,
        from: Id,
        term: u64,
        request_id: u64,
        index: Option<u64>,
    ) {
        let forwarded = &self.reads.forwarded;
        let Some(&(_, sent_us)) = forwarded.iter().find(|sent| sent.0 == request_id) else {
            return;
        };
        if index.is_some() && (term != self.term() || self.leader() != Some(from)) {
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
                self.fitness.on_read_index(from, index);
                Output::ReadReady { request_id, index }
            }
            None => Output::ReadFailed { request_id },
        });
        self.forward_reads();
    }

    /// Fails the requests to a leader that this node no longer follows.
    pub(super) fn fail_forwarded_reads(&mut self) {
        let last = self.reads.forwarded.back().map(|sent| sent.0);
        self.reads.forwarded.clear();
        if let Some(request_id) = self.reads.next_forward.take().or(last) {
            self.outputs.push_back(Output::ReadFailed { request_id });
        }
    }

    /// Sends the request that is due. After an election timeout without one, it repeats the latest:
    /// a full queue may have dropped that or its reply. The reads go on waiting, since the reply
    /// may only be late.
    pub(super) fn tick_forwarded_reads(&mut self) {
        self.forward_reads();
        if self.forwarded_reads_deadline() <= self.now_us
            && let Some((leader, latest)) = self.leader().zip(self.reads.forwarded.back())
        {
            self.ask_for_read_index(leader, latest.0);
        }
    }

    pub(super) fn forwarded_reads_deadline(&self) -> u64 {
        if self.reads.forwarded.is_empty() {
            return u64::MAX;
        }
        let repeat_us = self.reads.asked_us + self.config.election_timeout_us;
        repeat_us.min(self.reads.forward_due_us())
    }
}

/// The leader's side of reads.
impl Core {
    pub(super) fn on_read_index(&mut self, from: Id, term: u64, request_id: u64) {
        let knows_commit = self.is_leader() && term == self.term() && self.has_committed_in_term();
        let peer = self.peer_index(from);
        match peer.filter(|at| knows_commit && self.is_quorum_with(*at)) {
            Some(at) => {
                self.stay_awake(self.now_us);
                self.send_commit(at);
                self.reply_to_read(Reader::Peer(from), request_id, Some(self.commit()));
            }
            None => self.lead_peer_read(Reader::Peer(from), term, request_id),
        }
    }

    /// Takes the request of a peer whose promises do not count, even if they did earlier on its
    /// connection.
    pub(crate) fn read_by_round(&mut self, now_us: u64, from: Id, term: u64, request_id: u64) {
        self.wake(now_us);
        self.lead_peer_read(Reader::Peer(from), term, request_id);
    }

    /// Whether this node and `peers[at]` are a quorum. A directory that does not count may request
    /// reads too, but the caller passes on none of its acknowledgements, so the peer has to have
    /// acknowledged an entry on its present connection.
    fn is_quorum_with(&self, at: usize) -> bool {
        let peer = &self.peers[at];
        let counts = peer.is_connected() && peer.is_replicating();
        counts && self.has_quorum_with(|other| other.id == peer.id)
    }

    /// Takes the read of a peer that believes this node to lead `term`; refuses it if that is not
    /// so.
    pub(super) fn lead_peer_read(&mut self, reader: Reader, term: u64, request_id: u64) {
        if self.is_leader() && term == self.term() {
            self.lead_read(reader, request_id);
        } else {
            self.reply_to_read(reader, request_id, None);
        }
    }

    fn lead_read(&mut self, reader: Reader, request_id: u64) {
        // The reply to a later request answers the earlier ones, but a healing peer waits for the
        // reply to that very one.
        let is_covered = |read: &&mut PendingRead| {
            let is_earlier = match reader {
                Reader::HealingPeer(_) => read.request_id == request_id,
                _ => read.request_id <= request_id,
            };
            read.reader == reader && is_earlier
        };
        let reads = &mut self.role.leading_mut().reads;
        let is_full = reads.pending.len() >= MAX_PENDING;
        let covered = reads.without_round().find(is_covered);
        match covered {
            Some(read) => read.request_id = request_id,
            None if is_full => return self.reply_to_read(reader, request_id, None),
            None => reads.pending.push_back(PendingRead {
                reader,
                request_id,
                index: 0,
                round: 0,
            }),
        }
        self.begin_read_round();
    }

    /// When the next round begins, unless replies make it due earlier.
    pub(super) fn read_round_deadline(&self) -> u64 {
        if !self.has_committed_in_term() {
            return u64::MAX;
        }
        self.role.leading().reads.round_due_us()
    }

    /// Begins a round for the reads that have none, if it is due.
    pub(super) fn begin_read_round(&mut self) {
        if self.now_us < self.read_round_deadline() {
            return;
        }
        self.reads.round += 1;
        let round = OpenRound {
            number: self.reads.round,
            begin_us: self.now_us,
            commit: self.commit(),
        };
        let reads = &mut self.role.leading_mut().reads;
        for read in reads.without_round() {
            read.index = round.commit;
            read.round = round.number;
        }
        reads.open.push_back(round);
        self.broadcast_heartbeat();
        self.confirm_reads();
    }

    /// Answers the reads of the rounds to which a quorum has replied, and begins the next round.
    pub(super) fn confirm_reads(&mut self) {
        let leader = self.role.as_leader();
        if leader.is_none_or(|leader| leader.reads.open.is_empty()) {
            return;
        }
        let confirmed = self.quorum_reached(self.reads.round, Progress::round);
        let open = &mut self.role.leading_mut().reads.open;
        while let Some(&round) = open.front()
            && round.number <= confirmed
        {
            open.pop_front();
            self.reads.bound_commit(round.begin_us, round.commit);
        }
        while let Some(&read) = self.role.leading().reads.pending.front()
            && (1..=confirmed).contains(&read.round)
        {
            self.role.leading_mut().reads.pending.pop_front();
            self.reply_to_read(read.reader, read.request_id, Some(read.index));
        }
        self.begin_read_round();
    }

    /// Refuses the reads of a leadership that has ended.
    pub(super) fn fail_pending_reads(&mut self, mut reads: Confirmations) {
        while let Some(read) = reads.pending.pop_front() {
            self.reply_to_read(read.reader, read.request_id, None);
        }
    }

    /// Hands `index` to the reader; `None` refuses the read.
    fn reply_to_read(&mut self, reader: Reader, request_id: u64, index: Option<u64>) {
        let term = self.term();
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
