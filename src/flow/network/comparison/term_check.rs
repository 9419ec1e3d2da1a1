//! Finds a term that was led twice. Raft takes entries with one index and one term to be the same
//! (thesis §3.5). That fails when a leader returns from an earlier copy of its directory, and a
//! majority that has not seen its term elects it for that term again.
//!
//! ```text
//!  follower                                        leader
//!    │  the first append that fits the log           │
//!    │◀──────────────────────────────────────────────┤
//!    │  from there on, the first mark of each term   │
//!    ├──────────────────────────────────────────────▶│  looks for its own first entry of that term, from that index on
//!    │  the mark of that entry, if it is another one │
//!    │◀──────────────────────────────────────────────┤
//!    │  is excluded if it has another entry there    │
//! ```
//!
//! The check runs once for each term and connection. It covers the entry that the append follows,
//! and the later ones, which the follower keeps if they have the leader's terms. Equal entries have
//! equal predecessors.
//!
//! A leader also answers if its log ends before an entry of its own term, which it must have
//! written itself.
//!
//! Appends do not wait for the check, and a lost message is not repeated. A difference in compacted
//! entries shows only in the digests.
//!
//! The exception is entry 1 of a tentative history. Two bootstraps with the same list both begin in
//! term 1, so their logs seem to match. A tentative node therefore takes no append until its leader
//! has answered for that entry, which it always does.

use storage::{Proposer, Reader, record};

use crate::flow::network::link::Link;
use crate::raft::Append;
use crate::types::{Index, NodeId};
use crate::wire::entry_mark::{self, ENTRY_MARK, EntryMark, MarkMessage};

#[derive(Debug)]
pub(super) struct TermCheck {
    /// The highest term of an append that has fitted.
    term: u64,
    /// The sender of that append; 0 if it has reconnected since.
    leader: NodeId,
    first_entry: FirstEntry,
    /// The messages to send, each with its peer.
    outgoing: Vec<(NodeId, MarkMessage)>,
}

impl Default for TermCheck {
    fn default() -> Self {
        Self {
            term: 0,
            leader: NodeId::NONE,
            first_entry: FirstEntry::default(),
            outgoing: Vec::new(),
        }
    }
}

/// The comparison of entry 1, on a tentative node.
#[derive(Clone, Copy, Debug)]
struct FirstEntry {
    /// The leader that was asked last. A node id has 32 bits, and a host keeps one for each group.
    leader: NodeId,
    /// That leader's answer, on its present connection, had no contradiction.
    is_shared: bool,
}

impl Default for FirstEntry {
    fn default() -> Self {
        Self {
            leader: NodeId::NONE,
            is_shared: false,
        }
    }
}

impl FirstEntry {
    fn was_asked_of(self, peer: NodeId) -> bool {
        self.leader == peer
    }
}

impl TermCheck {
    pub(super) fn peer_up(&mut self, peer: NodeId) {
        if self.leader == peer {
            self.leader = NodeId::NONE;
        }
        if self.first_entry.was_asked_of(peer) {
            self.first_entry.is_shared = false;
        }
    }

    /// Returns whether entry 1 is known not to contradict the leader's, and asks otherwise.
    pub(super) fn compare_first_entry(
        &mut self,
        leader: NodeId,
        is_empty: bool,
        log: &Reader,
    ) -> bool {
        let is_known =
            is_empty || self.first_entry.was_asked_of(leader) && self.first_entry.is_shared;
        self.first_entry = FirstEntry {
            leader,
            is_shared: is_known,
        };
        if !is_known && let Some(mark) = mark_at(log, 1) {
            self.outgoing
                .push((leader, MarkMessage { mark, asks: true }));
        }
        is_known
    }

    /// Starts a check at the first append of a term or a connection.
    #[inline]
    pub(super) fn on_append(&mut self, peer: NodeId, append: &Append, log: &Reader) {
        if (append.term, peer) != (self.term, self.leader) && self.term <= append.term {
            self.ask(peer, append, log);
        }
    }

    #[cold]
    fn ask(&mut self, leader: NodeId, append: &Append, log: &Reader) {
        let from = append.prev_index;
        let differs = |mark: EntryMark| mark.term != append.prev_term;
        if log.written() < from || mark_at(log, from).is_some_and(differs) {
            return;
        }
        debug_assert!(self.term <= append.term, "{} > {}", self.term, append.term);
        self.term = append.term;
        self.leader = leader;
        let next = |mark: &EntryMark| first_from(log, mark.term + 1, mark.index);
        let marks = std::iter::successors(first_from(log, 0, from), next);
        let questions = marks.map(|mark| (leader, MarkMessage { mark, asks: true }));
        self.outgoing.extend(questions);
    }

    /// Takes a question or an answer. Returns the index at which this log contradicts that of the
    /// leader of `own_term`. `leads`: whether this node leads a term.
    pub(super) fn receive(
        &mut self,
        peer: NodeId,
        MarkMessage { mark: theirs, asks }: MarkMessage,
        own_term: u64,
        leads: impl FnOnce(u64) -> bool,
        log: &Reader,
    ) -> Option<Index> {
        if asks {
            let own = first_from(log, theirs.term, theirs.index);
            let own = own.filter(|own| own.term == theirs.term && *own != theirs);
            // In this order: a deposed leader publishes its role before its log is truncated.
            let is_missing = log.written() < theirs.index && leads(theirs.term);
            let own = own.or(is_missing.then_some(EntryMark {
                time_us: 0,
                proposer: Proposer::NONE,
                ..theirs
            }));
            let has_answer = own.is_some_and(|own| own.index == 1);
            let echo = (theirs.index == 1 && !has_answer).then_some(theirs);
            let answers = own.into_iter().chain(echo);
            self.outgoing
                .extend(answers.map(|mark| (peer, MarkMessage { mark, asks: false })));
            return None;
        }
        let own = mark_at(log, theirs.index)?;
        let contradicts = own.term == theirs.term && own != theirs;
        if theirs.index == 1 && self.first_entry.was_asked_of(peer) && !self.first_entry.is_shared {
            self.first_entry.is_shared = !contradicts;
            return contradicts.then_some(1);
        }
        // A deposed leader may be the one with the wrong entries.
        let is_leader = peer == self.leader && own_term <= self.term;
        (is_leader && contradicts).then_some(own.index)
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.outgoing.is_empty()
    }

    #[cold]
    pub(super) fn send(&mut self, group: u32, link: &mut impl Link) -> usize {
        for (to, message) in std::mem::take(&mut self.outgoing) {
            // If the connection is down, the next one brings a new check.
            let head = entry_mark::encode(message);
            link.offer(group, to, ENTRY_MARK, head.as_ref());
        }
        1
    }
}

/// `None` if the log does not have this entry. The checksum is verified because the log may be
/// truncated meanwhile.
fn mark_at(log: &Reader, index: Index) -> Option<EntryMark> {
    let slice = log.slice(index.max(1), index, 0)?;
    let header = record::decode(slice.as_ref()).ok()?.0.header;
    (header.index == index).then_some(EntryMark {
        index,
        term: header.term,
        time_us: header.time_us,
        proposer: header.proposer,
    })
}

/// The first entry of `term` or a later one that the log has at or after index `from`.
fn first_from(log: &Reader, term: u64, from: Index) -> Option<EntryMark> {
    let (mut low, mut high) = (from, log.written());
    while low < high {
        let middle = low + (high - low) / 2;
        // Terms never fall along a log, and compacted entries come first.
        if mark_at(log, middle).is_some_and(|mark| term <= mark.term) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    mark_at(log, low).filter(|mark| term <= mark.term)
}

#[cfg(test)]
mod tests {
    use storage::{Log, Memory, Options};

    use super::*;

    /// A log such as `1a 2a 2b`: each entry has its term, and a letter for the process that has
    /// created it.
    fn log_of(entries: &str) -> Log<Memory> {
        let opened = Log::open(Memory::new(1), Options::default(), 1, 1, NodeId(1));
        let mut log = opened.expect("an empty directory").0;
        for (index, entry) in (1..).zip(entries.split_whitespace()) {
            let header = record::Header {
                index,
                term: entry[..1].parse().expect("a term"),
                time_us: 0,
                proposer: Proposer(entry.as_bytes()[1].into()),
                token: 0,
                kind: record::KIND_COMMAND,
            };
            let mut bytes = Vec::new();
            record::encode_into(&mut bytes, &header, b"");
            log.append(&bytes, index, index).expect("in memory");
        }
        log
    }

    fn append(term: u64, prev_index: Index, prev_term: u64) -> Append {
        Append {
            term,
            prev_index,
            prev_term,
            last: prev_index,
            commit: 0,
            round: 0,
            bytes: 0,
            spans: Default::default(),
        }
    }

    /// Node 2 gets the appends of node 1 in term 5, which go back from its last entry to `prev`. It
    /// gets the answers when it is in `term`.
    fn conflict(follower: &str, leader: &str, prev: Index, term: u64) -> Option<Index> {
        let (own, theirs) = (log_of(follower), log_of(leader));
        let (own, theirs) = (own.reader(), theirs.reader());
        let (mut follower, mut leader) = (TermCheck::default(), TermCheck::default());
        for index in [theirs.written(), prev] {
            let prev_term = mark_at(&theirs, index).map_or(0, |mark| mark.term);
            follower.on_append(NodeId(1), &append(5, index, prev_term), &own);
        }
        for (_, question) in std::mem::take(&mut follower.outgoing) {
            assert_eq!(
                leader.receive(NodeId(2), question, 5, |term| term == 5, &theirs),
                None
            );
        }
        let mut answers = leader.outgoing.into_iter();
        answers.find_map(|(_, answer)| follower.receive(NodeId(1), answer, term, |_| false, &own))
    }

    #[test]
    fn only_other_entries_with_the_same_index_and_term_are_a_conflict() {
        for (follower, leader, prev, expected) in [
            ("", "1a 5c", 0, None),
            ("1a 2a 2a", "1a 2a 5c", 2, None),
            ("1a 2a", "1a 2a 2a 5c", 2, None),
            ("1a 2a 2a", "1a 3b 5c", 1, None),
            ("1a 2a 2a", "1a 2b 2b 5c", 3, Some(3)),
            ("1a 2a 2a", "1a 2b 2b 5c", 0, Some(2)),
            ("1a 5a", "1a 5b", 2, Some(2)),
            // The leader has not reached the follower's entries of its term, or of an earlier one.
            ("1a 2a 2a 5a", "1a 5b", 1, Some(4)),
            ("1a 2a 2a 4a", "1a 5b", 1, None),
            // The two spans of term 2 begin at different indexes.
            ("1a 2a 2a 2a", "1a 1a 2b 5c", 1, Some(3)),
            ("1a 1a 2a 2a", "1a 2b 2b 5c", 1, Some(3)),
            // They do not overlap, so the leader's entries replace the follower's.
            ("1a 2a", "1a 1a 2b 5c", 1, None),
            // The follower has later terms, which the leader lacks.
            ("1a 2a 3a 4a", "1a 2b 5c", 2, Some(2)),
            ("1a 2a 3a 4a", "1a 2b 5c", 1, Some(2)),
        ] {
            assert_eq!(conflict(follower, leader, prev, 5), expected, "{follower}");
        }
    }

    #[test]
    fn the_answer_of_a_deposed_leader_is_no_conflict() {
        assert_eq!(conflict("1a 2a", "1a 2b 5c", 2, 6), None);
    }

    #[test]
    fn a_follower_asks_once_for_each_term_and_connection() {
        let (log, mut check) = (log_of("1a"), TermCheck::default());
        let asks = |check: &mut TermCheck, peer, term| {
            check.on_append(peer, &append(term, 1, 1), &log.reader());
            check.outgoing.pop().is_some()
        };
        assert!(asks(&mut check, NodeId(1), 2) && !asks(&mut check, NodeId(1), 2));
        check.peer_up(NodeId(1));
        assert!(asks(&mut check, NodeId(1), 2) && asks(&mut check, NodeId(3), 3));
        assert!(!asks(&mut check, NodeId(1), 2), "a deposed leader");
    }
}
