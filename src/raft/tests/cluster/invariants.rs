//! The invariants that scripts and random runs check at every step: the properties of figure 3 of
//! the Raft paper, and these.
//!
//! - A leader commits an entry first, and at that moment the entry is on the disks of a quorum of
//!   the leader's membership.
//! - No vote, candidacy, acknowledgement or new term is sent before it is durable.
//! - A read sees everything that was committed anywhere when it was requested. So does a read by a
//!   lease, at any moment.
//! - The limits of messages and windows are kept.

use std::collections::{BTreeMap, BTreeSet};

use super::Cluster;
use super::node::{Entry, Log, Node, spans_of};
use crate::raft::tests::node_id;
use crate::raft::{Append, Message, Outcome};
use crate::types::NodeId;

/// The past events that the invariants refer to.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The leader of each term, and its log.
    leaders: BTreeMap<u64, (u64, Log)>,
    /// The vote that a node sent in a term: `(node, term)` → candidate.
    votes: BTreeMap<(u64, u64), u64>,
    /// The candidates, each with the term, whose leader has asked for the election.
    transfers: BTreeSet<(u64, u64)>,
    /// The entry at an index and a term, on any node.
    entries: BTreeMap<(u64, u64), Entry>,
    max_entry_bytes: u64,
    max_batch_bytes: u64,
}

impl Cluster {
    /// Election safety and leader completeness.
    pub(crate) fn on_new_leader(&mut self, id: u64, term: u64) {
        let (node, last) = (&self.nodes[&id], self.committed.last());
        assert!(node.disk.lost.is_none(), "{id} leads despite a data loss");
        let leader = self.history.leaders.entry(term);
        let (leader, _) = leader.or_insert_with(|| (id, node.log.clone()));
        assert_eq!(*leader, id, "two leaders of term {term}");
        let is_complete = node.log.chain(last) == self.committed.chain(last);
        assert!(is_complete, "leader {id} lacks entries up to {last}");
        assert_eq!(node.disk.term, term, "the durable term of leader {id}");
        let is_asked = self.history.transfers.contains(&(id, term));
        self.count("transfers", is_asked);
        self.count("elections", true);
    }

    /// Records a batch that a node has created in `term`.
    pub(crate) fn on_batch(&mut self, term: u64, batch: &[Entry]) {
        let bytes = batch.iter().map(|entry| entry.bytes).sum();
        self.history.max_batch_bytes = self.history.max_batch_bytes.max(bytes);
        // Only the entry of a reset has no leader.
        if let Some((_, log)) = self.history.leaders.get_mut(&term) {
            log.0.extend(batch);
        }
    }

    /// Log matching: entries with the same index and term are the same, and so are all entries
    /// before them.
    pub(crate) fn on_append(&mut self, id: u64, entry: Entry) {
        let log = &self.nodes[&id].log;
        let (index, term) = (log.last() + 1, entry.term);
        let next = log.next(term, entry.id, entry.bytes);
        assert_eq!(next, entry, "{id} appends {index} to another predecessor");
        assert!(log.term(index - 1) <= term, "terms fall at {index} of {id}");
        let first = *self.history.entries.entry((index, term)).or_insert(entry);
        assert_eq!(first, entry, "two entries at {index} of term {term}");
        self.history.max_entry_bytes = self.history.max_entry_bytes.max(entry.bytes);
    }

    pub(crate) fn on_truncate(&mut self, id: u64, first: u64) {
        let Node { log, commit, .. } = self.node(id);
        assert!(*commit < first, "{id} truncates {first}, commit {commit}");
        assert!(first <= log.last(), "{id} truncates beyond its log");
        let is_committed = log.chain(first) == self.committed.chain(first);
        assert!(!is_committed, "{id} truncates {first}, which is committed");
        self.count("truncations", true);
    }

    pub(crate) fn on_commit(&mut self, id: u64, index: u64) {
        let node @ Node { log, commit, .. } = &self.nodes[&id];
        let (term, known) = (node.core().term(), self.committed.last());
        assert!(*commit < index, "{id} commits {index} after {commit}");
        assert!(index <= log.last(), "{id} commits {index}, beyond its log");
        if self.has_led(id, term) {
            assert_eq!(log.term(index), term, "{id} commits an earlier term");
            let holds = |peer: NodeId| u64::from(self.node(peer.to_u64()).has_durable(log, index));
            let on_quorum = self.membership_of(id).1.quorum_index(holds) == 1;
            assert!(on_quorum, "{id} commits {index} without a durable quorum");
        } else {
            assert!(index <= known, "{id} commits {index} before any leader");
        }
        let new = log.between(known.min(index), index);
        self.committed.0.extend(new);
        let shared = known.min(index);
        let is_same = log.chain(shared) == self.committed.chain(shared);
        assert!(is_same, "{id} commits other entries up to {index}");
        let is_ahead = known < index && !node.has_durable(log, index);
        self.count("commits ahead of the own disk", is_ahead);
    }

    /// Committed entries are durable on a majority of the voters, also after any crash. During a
    /// change one of the two majorities is enough: that of the new voters if the final membership
    /// is effective on the leader, that of the others if it has taken the change back. No leader of
    /// a joint membership is elected without both.
    pub(crate) fn check_committed_is_durable(&self) {
        let last = self.committed.last();
        let (_, members) = self.membership_after(&self.committed);
        let has = |id: &&NodeId| self.node(id.to_u64()).has_durable(&self.committed, last);
        let has_majority = |voters: &[NodeId]| 2 * voters.iter().filter(has).count() > voters.len();
        let is_durable = has_majority(&members.voters) || has_majority(&members.outgoing);
        assert!(is_durable, "{last} is on no majority of {members:?}");
    }

    /// From now on only the entries that the node has may count, not those it once had.
    pub(crate) fn on_loss_recovered(&mut self, id: u64) {
        let node = self.node_mut(id);
        let (loss, had) = node.disk.lost.take().expect("a data loss");
        node.disk.lost = Some((loss, node.log.clone()));
        self.check_committed_is_durable();
        self.node_mut(id).disk.lost = Some((loss, had));
        self.count("healed losses", true);
    }

    pub(crate) fn on_read_ready(&mut self, id: u64, request_id: u64, index: u64) {
        assert!(index <= self.committed.last(), "{index} is not committed");
        let reads = &mut self.node_mut(id).reads;
        let due: Vec<_> = reads.extract_if(.., |read| read.0 <= request_id).collect();
        assert!(!due.is_empty(), "read {request_id} does not wait on {id}");
        for (_, committed) in due {
            assert!(committed <= index, "{id} reads {index} of {committed}");
            self.count("reads", true);
        }
    }

    pub(crate) fn on_send(&mut self, from: u64, to: u64, message: &Message) {
        let (node, term) = (self.node(from), message.term());
        let disk = &node.disk;
        // Pre-votes, reads and loss recovery requests promise nothing.
        let is_promise = match *message {
            Message::Vote { pre, .. } => !pre,
            Message::VoteReply { pre, granted, .. } => !(pre && granted),
            Message::ReadIndex { .. } | Message::ReadIndexReply { .. } => false,
            Message::LossRecoveryRequest { .. } | Message::LossRecoveryReply { .. } => false,
            Message::Removed { .. } | Message::Paused { .. } => false,
            _ => true,
        };
        let durable = disk.term.max(disk.log.term(disk.log.last()));
        let is_early = is_promise && durable < term;
        assert!(!is_early, "{from} sends {message}, durable term {durable}");
        let leads = self.has_led(from, term) && term == node.core().term();
        match *message {
            Message::Vote { pre, transfer, .. } => {
                self.history
                    .transfers
                    .extend(transfer.map(|_| (from, term)));
                let possible = self.memberships_since(from, self.node(from).commit);
                let votes = possible.iter().any(|(_, one)| one.is_voter(node_id(from)));
                assert!(votes, "{from} does not vote, but campaigns");
                if !pre {
                    self.on_vote(from, term, from);
                }
            }
            Message::VoteReply { pre, granted, .. } if granted && !pre => {
                self.on_vote(from, term, to)
            }
            Message::Append(ref append) => {
                assert!(leads, "{from} does not lead, but sends {message}");
                self.check_append(&node.log, append);
            }
            Message::AppendReply {
                outcome: Outcome::Matched { index },
                ..
            } => {
                let (leader, log) = &self.history.leaders[&term];
                assert_eq!(*leader, to, "{from} acknowledges to a follower");
                let has = index <= disk.log.last() && disk.log.chain(index) == log.chain(index);
                assert!(has, "{from} acknowledges {index}, which its disk lacks");
            }
            Message::Heartbeat { commit, .. } => {
                assert!(leads, "{from} does not lead, but sends {message}");
                let has = self.has_acknowledged(to, &self.committed, commit);
                assert!(has, "{from} sends commit index {commit}, which {to} lacks");
            }
            _ => {}
        }
        self.count("messages", true);
    }

    /// Whether the node leads this term, or did until the commit of its removal.
    fn has_led(&self, id: u64, term: u64) -> bool {
        self.history.leaders.get(&term).is_some_and(|it| it.0 == id)
    }

    /// A node that lost entries had acknowledged them. The leader learns of the loss with the new
    /// connection.
    fn has_acknowledged(&self, id: u64, log: &Log, index: u64) -> bool {
        let disk = &self.node(id).disk;
        disk.has_lost || disk.log.chain(index) == log.chain(index)
    }

    fn on_vote(&mut self, id: u64, term: u64, candidate: u64) {
        let vote = *self.history.votes.entry((id, term)).or_insert(candidate);
        assert_eq!(vote, candidate, "{id} votes a second time in term {term}");
        let saved = (self.node(id).disk.term, self.node(id).disk.vote);
        assert_eq!(saved, (term, Some(candidate)), "the durable vote of {id}");
    }

    fn check_append(&self, log: &Log, append: &Append) {
        let (prev, config) = (append.prev_index, &self.config);
        assert!((prev..=log.last()).contains(&append.last), "{append:?}");
        let entries = log.between(prev, append.last);
        let bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
        assert_eq!(log.term(prev), append.prev_term, "{append:?}");
        assert_eq!(spans_of(prev, entries), Some(append.spans), "{append:?}");
        assert_eq!(bytes, append.bytes, "{append:?}");
        let limit = config.max_append_bytes.min(config.max_inflight_bytes);
        assert!(bytes <= limit || entries.len() == 1, "too long: {append:?}");
    }

    pub(crate) fn check_leases(&mut self) {
        let (committed, mut is_any_valid) = (self.committed.last(), false);
        for (id, node) in &self.nodes {
            let now_us = self.now_us + node.clock_offset_us;
            if let Some(index) = node.core.as_ref().and_then(|it| it.lease_index(now_us)) {
                assert!(committed <= index, "the lease of {id} misses {committed}");
                is_any_valid = true;
            }
        }
        self.count("valid leases", is_any_valid);
    }

    /// The status of a core agrees with its outputs.
    pub(crate) fn check_status(&self, id: u64) {
        let node @ Node { log, .. } = self.node(id);
        let (core, history, config) = (node.core(), &self.history, &self.config);
        assert_eq!(core.last_index(), log.last(), "the last index of {id}");
        let (index, members) = self.membership_of(id);
        assert_eq!(core.membership(), (index, &members), "the members at {id}");
        let counted = core.uncommitted_bytes();
        if !core.is_leader() || node.commit == log.last() {
            assert_eq!(counted, 0, "the uncommitted bytes of {id}");
        }
        if !core.is_leader() {
            return; // Its view of the peers is from an earlier leadership.
        }
        // A batch counts as a whole until its last entry is committed.
        let open = log.bytes_after(node.commit.max(core.term_start()));
        let is_close = (open..=open + history.max_batch_bytes).contains(&counted);
        assert!(is_close, "{id} counts {counted} open bytes, not {open}");
        let is_latest = history.leaders.keys().next_back() == Some(&core.term());
        for (at, to) in core.peers.iter().map(|peer| peer.id).enumerate() {
            let peer = core.progress(at);
            let (sent, bytes) = (peer.window().messages(), peer.window().bytes());
            let is_one_entry = sent <= 1 && bytes <= history.max_entry_bytes;
            let fits = bytes <= config.max_inflight_bytes || is_one_entry;
            assert!(fits && sent <= config.max_inflight_messages, "{peer:?}");
            assert!(peer.matched() < peer.next(), "{peer:?}");
            assert!(peer.next() <= log.last() + 1, "{peer:?}");
            // Entries that the latest leader counts as matched are not truncated.
            let has =
                peer.matched() == 0 || self.has_acknowledged(to.to_u64(), log, peer.matched());
            assert!(has || !is_latest, "{id} counts too much of {peer:?}");
        }
    }
}
