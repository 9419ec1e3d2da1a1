//! Read index: finds the index that a linearizable read must see, without a log entry for the read
//! (thesis §6.4).
//!
//! A *confirmation* is an exchange of heartbeats which shows that a quorum still follows the
//! leader. The leader notes its commit index and begins a confirmation. A read may be answered once
//! a quorum has replied and that index is applied. All waiting reads share a confirmation.
//! Confirmations are numbered, and a follower echoes the number in the message that it answers, so
//! a late reply confirms nothing newer. Until an entry of its own term is committed a leader does
//! not know how far its predecessors had committed, so reads wait for that commit, also in a group
//! of one node. A follower or learner asks its leader, with one request for all reads that arrived
//! together.
//!
//! Confirmations overlap, and so do the requests of a follower: a read does not wait for the round
//! trip of an earlier read. Successive confirmations, like successive requests, keep a distance
//! ([`next_due_us`]), so the number of messages does not grow with the load. For each node and
//! confirmation the leader keeps one request, since the reply to a later request answers the
//! earlier requests too.
//!
//! A follower's request shows that the follower was still in the leader's term after its reads had
//! arrived. If follower and leader are a quorum, no later leader was elected before the reads, and
//! the leader replies without a confirmation.
//!
//! A reply also is a fact that stays true: when the read was requested, nothing beyond the reply's
//! index was committed anywhere. Reads with bounded staleness use the newest such fact if the fact
//! is recent enough ([`Core::bounded_staleness_index`]).
//!
//! Tests: `testdata/read_*.txt`; every simulated read is checked against what was committed at the
//! time of the request.

use crate::lazy_deque::LazyDeque;
use crate::raft::peer::Peer;
use crate::raft::progress::Progress;
use crate::raft::{Core, Message, Output};
use crate::types::NodeId;

/// A follower sends this many requests without keeping a distance.
const FORWARD_BURST: usize = 8;
/// Limit on the confirmations, or the requests to the leader, in flight; reads that arrive
/// meanwhile share the next exchange.
const MAX_IN_FLIGHT: usize = 64;
/// Limit on reads that wait for a confirmation. With 32 members the limit is reached only if a
/// peer's request ids do not rise.
const MAX_PENDING: usize = 32 * (MAX_IN_FLIGHT + 1);
/// The least distance between overlapping confirmations. On a faster network, further confirmations
/// would cost more time than they save.
const MIN_DISTANCE_US: u64 = 500;
/// The confirmations in a round trip, under load. A read waits for this part of a round trip at
/// most.
const CONFIRMATIONS_PER_TRIP: u64 = 8;

/// When the next confirmation or request may follow the `count` in flight, which began from
/// `oldest_us` to `newest_us`.
fn next_due_us(count: usize, oldest_us: u64, newest_us: u64) -> u64 {
    if MAX_IN_FLIGHT <= count {
        return u64::MAX;
    }
    newest_us + MIN_DISTANCE_US.max(newest_us.saturating_sub(oldest_us) / CONFIRMATIONS_PER_TRIP)
}

/// The recipient of a read's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reader {
    /// This node.
    Own,
    /// A follower or learner that asked for its own reads.
    Peer(NodeId),
    /// A peer that asks how far it must catch up.
    PeerAfterLoss(NodeId),
}

/// A read that waits for its leader's confirmation.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    reader: Reader,
    request_id: u64,
    /// The commit index when the read's confirmation began, and the number of that confirmation;
    /// zeros until the read has a confirmation.
    index: u64,
    confirmation: u64,
}

/// A confirmation that no quorum has answered yet.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    number: u64,
    begin_us: u64,
    /// The commit index at that time.
    commit: u64,
}

/// A leader's confirmations, and the reads that wait for them.
#[derive(Debug, Default)]
pub(super) struct Confirmations {
    /// The confirmations in flight, the oldest first.
    open: LazyDeque<Confirmation>,
    /// The reads, in the order they arrived.
    pending: LazyDeque<PendingRead>,
}

impl Confirmations {
    pub(super) fn release_memory(&mut self) {
        self.open.release_memory();
        self.pending.release_memory();
    }

    /// Whether no read waits for a confirmation.
    pub(super) fn are_answered(&self) -> bool {
        self.pending.is_empty() && self.open.is_empty()
    }

    /// When the reads without a confirmation get a confirmation; `u64::MAX` without such reads.
    fn due_us(&self) -> u64 {
        if self
            .pending
            .back()
            .is_none_or(|read| read.confirmation != 0)
        {
            return u64::MAX;
        }
        let ends = self.open.front().zip(self.open.back());
        ends.map_or(0, |(oldest, newest)| {
            next_due_us(self.open.len(), oldest.begin_us, newest.begin_us)
        })
    }

    /// The reads that have no confirmation yet.
    fn without_confirmation(&mut self) -> impl Iterator<Item = &mut PendingRead> {
        self.pending
            .iter_mut()
            .rev()
            .take_while(|read| read.confirmation == 0)
    }
}

/// The state of reads that a node has in every role.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The number of the latest confirmation. Numbers rise over the whole life of the process.
    last_confirmation: u64,
    /// As a follower: `(request id, when it was sent)` of the requests to the leader.
    forwarded: LazyDeque<(u64, u64)>,
    /// When the latest of these requests was sent or repeated.
    asked_us: u64,
    /// The request id of the next request to the leader, until the request is due.
    next_forward: Option<u64>,
    /// `(when, index)`: at that time nothing beyond the index was committed anywhere.
    commit_bound: Option<(u64, u64)>,
    /// See [`Core::reads_of_peers`].
    of_peers: u32,
}

impl Reads {
    /// Frees the spare memory for requests that do not wait.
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

    pub(super) fn last_confirmation(&self) -> u64 {
        self.last_confirmation
    }

    /// When the next request goes to the leader; `u64::MAX` if no read waits for a request.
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

    pub(super) fn count_read_of_peer(&mut self) {
        self.of_peers = self.of_peers.wrapping_add(1);
    }

    pub(super) fn forget_commit_bound(&mut self) {
        self.commit_bound = None;
    }
}

/// Reads of this node.
impl Core {
    /// Requests the index that reads up to `request_id` must see. [`Output::ReadReady`] or
    /// [`Output::ReadFailed`] will name this id or a later id. Ids must rise.
    pub(crate) fn read(&mut self, now_us: u64, request_id: u64) {
        self.wake(now_us);
        if self.is_leader() {
            self.lead_read(Reader::Own, request_id);
        } else {
            self.reads.next_forward = Some(request_id);
            self.forward_reads();
        }
    }

    /// The index that a read must see if the read may miss the commits of the last `max_age_us`;
    /// `None` if no such recent index is known. `now_us` must have been read from the clock after
    /// the read arrived.
    pub(crate) fn bounded_staleness_index(&self, now_us: u64, max_age_us: u64) -> Option<u64> {
        let (when_us, index) = self.reads.commit_bound?;
        (now_us <= when_us.saturating_add(max_age_us)).then_some(index)
    }

    /// `(when, index)`: at that time nothing beyond the index was committed anywhere.
    pub(crate) fn commit_bound(&self) -> Option<(u64, u64)> {
        self.reads.commit_bound
    }

    /// Changes whenever this node takes part in a read of another node.
    pub(crate) fn reads_of_peers(&self) -> u32 {
        self.reads.of_peers
    }

    /// Sends the request for the waiting reads, if the request is due.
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

    fn ask_for_read_index(&mut self, leader: NodeId, request_id: u64) {
        self.reads.asked_us = self.now_us;
        let term = self.term();
        self.send(leader, Message::ReadIndex { term, request_id });
    }

    pub(super) fn on_read_index_reply(
        &mut self,
        from: NodeId,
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
                // The index was valid at the time of the request, not when the reply arrived.
                self.reads.bound_commit(sent_us, index);
                self.health.on_read_index(from, index);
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

    /// Sends the request that is due. After an election timeout without a request, repeats the
    /// latest request: a full queue may have dropped the request or its reply. The reads go on
    /// waiting, since the reply may only be late.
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
    pub(super) fn on_read_index(&mut self, from: NodeId, term: u64, request_id: u64) {
        self.reads.count_read_of_peer();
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

    /// Takes the request of a peer whose promises do not count, even if the promises counted
    /// earlier on the same connection.
    pub(crate) fn read_with_confirmation(
        &mut self,
        now_us: u64,
        from: NodeId,
        term: u64,
        request_id: u64,
    ) {
        self.wake(now_us);
        self.lead_peer_read(Reader::Peer(from), term, request_id);
    }

    /// Whether this node and `peers[at]` are a quorum. A directory that does not count may request
    /// reads too, but the caller passes on none of its acknowledgements, so the peer has to have
    /// acknowledged an entry on its present connection.
    fn is_quorum_with(&self, at: usize) -> bool {
        let peer = &self.peers[at];
        let counts =
            self.is_connected(peer.id) && peer.progress().is_some_and(Progress::is_replicating);
        counts && self.has_quorum_with(|other| other.id == peer.id)
    }

    /// Takes the read of a peer that believes this node to lead `term`; refuses the read if the
    /// peer is wrong.
    pub(super) fn lead_peer_read(&mut self, reader: Reader, term: u64, request_id: u64) {
        if self.is_leader() && term == self.term() {
            self.lead_read(reader, request_id);
        } else {
            self.reply_to_read(reader, request_id, None);
        }
    }

    fn lead_read(&mut self, reader: Reader, request_id: u64) {
        // The reply to a later request answers the earlier requests, but a peer in loss recovery
        // waits for the reply with its own request id.
        let is_covered = |read: &&mut PendingRead| {
            let is_earlier = match reader {
                Reader::PeerAfterLoss(_) => read.request_id == request_id,
                _ => read.request_id <= request_id,
            };
            read.reader == reader && is_earlier
        };
        let reads = &mut self.role.leading_mut().reads;
        let is_full = reads.pending.len() >= MAX_PENDING;
        let covered = reads.without_confirmation().find(is_covered);
        match covered {
            Some(read) => read.request_id = request_id,
            None if is_full => return self.reply_to_read(reader, request_id, None),
            None => reads.pending.push_back(PendingRead {
                reader,
                request_id,
                index: 0,
                confirmation: 0,
            }),
        }
        self.begin_confirmation();
    }

    /// When the next confirmation begins, unless replies bring that time forward.
    pub(super) fn confirmation_deadline(&self) -> u64 {
        match self.role.as_leader() {
            Some(leader) if self.has_committed_in_term() => leader.reads.due_us(),
            _ => u64::MAX,
        }
    }

    /// Begins a confirmation for the waiting reads, if a confirmation is due.
    pub(super) fn begin_confirmation(&mut self) {
        if self.now_us < self.confirmation_deadline() {
            return;
        }
        self.reads.last_confirmation += 1;
        let confirmation = Confirmation {
            number: self.reads.last_confirmation,
            begin_us: self.now_us,
            commit: self.commit(),
        };
        let reads = &mut self.role.leading_mut().reads;
        for read in reads.without_confirmation() {
            read.index = confirmation.commit;
            read.confirmation = confirmation.number;
        }
        reads.open.push_back(confirmation);
        self.broadcast_heartbeat();
        self.confirm_reads();
    }

    /// Answers the reads of the confirmations to which a quorum has replied, and begins the next
    /// confirmation.
    pub(super) fn confirm_reads(&mut self) {
        let leader = self.role.as_leader();
        if leader.is_none_or(|leader| leader.reads.open.is_empty()) {
            return;
        }
        let of_peer = |peer: &Peer| peer.progress().map_or(0, Progress::confirmed);
        let confirmed = self.quorum_reached(self.reads.last_confirmation, of_peer);
        let open = &mut self.role.leading_mut().reads.open;
        while let Some(&confirmation) = open.front()
            && confirmation.number <= confirmed
        {
            open.pop_front();
            self.reads
                .bound_commit(confirmation.begin_us, confirmation.commit);
        }
        while let Some(&read) = self.role.leading().reads.pending.front()
            && (1..=confirmed).contains(&read.confirmation)
        {
            self.role.leading_mut().reads.pending.pop_front();
            self.reply_to_read(read.reader, read.request_id, Some(read.index));
        }
        self.begin_confirmation();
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
            (Reader::PeerAfterLoss(to), index) => self.send(
                to,
                Message::LossRecoveryReply {
                    term,
                    request_id,
                    index,
                },
            ),
        }
    }
}
