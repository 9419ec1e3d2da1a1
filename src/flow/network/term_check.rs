//! Finds a term that was led twice. Raft takes entries with one index and one term to be the same (thesis §3.5). That fails when a
//! leader returns from an earlier copy of its directory, and a majority that has not seen its term elects it for that term again.
//!
//! ```text
//!  follower                                        leader
//!    │  the first append of a term or a connection   │
//!    │◀──────────────────────────────────────────────┤
//!    │  the mark of the first entry of its last term │
//!    ├──────────────────────────────────────────────▶│  looks for its own first entry of that term, from that index on
//!    │  the mark of that entry, if it is another one │
//!    │◀──────────────────────────────────────────────┤
//!    │  is excluded if it has another entry there    │
//! ```
//!
//! Appends do not wait for the check, and a lost message is not repeated. Only the follower's last term is compared, and only if the leader
//! has not compacted it. Any other difference shows only in the digests.

use net::Lane;
use storage::{Reader, record};

use crate::flow::network::link::{Link, Outgoing};
use crate::flow::shared::Shared;
use crate::types::Index;
use crate::wire::entry_mark::{self, ENTRY_MARK, EntryMark, MarkMessage};
use crate::wire::level::Level;

#[derive(Debug, Default)]
pub(super) struct TermCheck {
    /// The highest term of an append.
    term: u64,
    /// Its sender; 0 if that one has connected anew since.
    leader: u64,
    /// What is to be sent, and to which peer.
    outgoing: Vec<(u64, MarkMessage)>,
}

impl TermCheck {
    pub(super) fn peer_up(&mut self, peer: u64) {
        if self.leader == peer {
            self.leader = 0;
        }
    }

    /// An append has arrived. Call this before the consensus stage gets it, which gives the log another last term.
    #[inline]
    pub(super) fn on_append(&mut self, peer: u64, term: u64, log: &Reader) {
        if (term, peer) != (self.term, self.leader) && self.term <= term {
            self.ask(peer, term, log);
        }
    }

    #[cold]
    fn ask(&mut self, leader: u64, term: u64, log: &Reader) {
        (self.term, self.leader) = (term, leader);
        let last = mark_at(log, log.written());
        let first = last.and_then(|last| first_of_term(log, last.term, 1));
        let question = first.map(|mark| (leader, MarkMessage { mark, asks: true }));
        self.outgoing.extend(question);
    }

    /// Takes a question or an answer. Returns the index at which this log contradicts that of the leader of `own_term`.
    pub(super) fn receive(
        &mut self,
        peer: u64,
        MarkMessage { mark: theirs, asks }: MarkMessage,
        own_term: u64,
        log: &Reader,
    ) -> Option<Index> {
        if asks {
            let own = first_of_term(log, theirs.term, theirs.index).filter(|own| *own != theirs);
            let answer = own.map(|mark| (peer, MarkMessage { mark, asks: false }));
            self.outgoing.extend(answer);
            return None;
        }
        // A deposed leader may be the one with the wrong entries.
        let is_leader = peer == self.leader && own_term <= self.term;
        let own = mark_at(log, theirs.index)?;
        (is_leader && own.term == theirs.term && own != theirs).then_some(own.index)
    }

    #[inline]
    pub(super) fn has_work(&self) -> bool {
        !self.outgoing.is_empty()
    }

    #[cold]
    pub(super) fn send(&mut self, shared: &Shared, link: &mut impl Link) -> usize {
        for (to, message) in std::mem::take(&mut self.outgoing) {
            if shared.levels.of(to) >= Level::LIFE_CYCLE {
                // If the connection is down, the next one brings a new check.
                let _ = link.send(Outgoing {
                    to,
                    group: shared.group,
                    lane: Lane::Small,
                    kind: ENTRY_MARK,
                    head: entry_mark::encode(message).as_ref(),
                    body: None,
                });
            }
        }
        1
    }
}

/// `None` if the log does not have this entry. The checksum is verified because the log may be truncated meanwhile.
fn mark_at(log: &Reader, index: Index) -> Option<EntryMark> {
    let slice = log.slice(index.max(1), index, 0)?;
    let header = record::decode(slice.as_ref()).ok()?.0.header;
    (header.index == index).then_some(EntryMark {
        index,
        term: header.term,
        time_us: header.time_us,
        origin: header.origin,
    })
}

/// The first entry of `term` that the log has at or after index `from`.
fn first_of_term(log: &Reader, term: u64, from: Index) -> Option<EntryMark> {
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
    mark_at(log, low).filter(|mark| mark.term == term)
}

#[cfg(test)]
mod tests {
    use storage::{Log, Memory, Options};

    use super::*;

    /// A log such as `1a 2a 2b`: each entry has its term, and a letter for the process that has created it.
    fn log_of(entries: &str) -> Log<Memory> {
        let opened = Log::open(Memory::new(1), Options::default(), 1, 1, 1);
        let mut log = opened.expect("an empty directory").0;
        for (index, entry) in (1..).zip(entries.split_whitespace()) {
            let header = record::Header {
                index,
                term: entry[..1].parse().expect("a term"),
                time_us: 0,
                origin: entry.as_bytes()[1].into(),
                token: 0,
                kind: record::KIND_COMMAND,
            };
            let mut bytes = Vec::new();
            record::encode_into(&mut bytes, &header, b"");
            log.append(&bytes, index, index).expect("in memory");
        }
        log
    }

    /// Node 2 gets an append of node 1 in term 5, and the answer when it is in `term`.
    fn conflict(follower: &str, leader: &str, term: u64) -> Option<Index> {
        let (own, theirs) = (log_of(follower), log_of(leader));
        let (mut follower, mut leader) = (TermCheck::default(), TermCheck::default());
        follower.on_append(1, 5, &own.reader());
        let (_, question) = follower.outgoing.pop()?;
        assert_eq!(leader.receive(2, question, 5, &theirs.reader()), None);
        let (_, answer) = leader.outgoing.pop()?;
        follower.receive(1, answer, term, &own.reader())
    }

    #[test]
    fn only_other_entries_with_the_same_index_and_term_are_a_conflict() {
        for (follower, leader, expected) in [
            ("", "1a 5c", None),
            ("1a 2a 2a", "1a 2a 5c", None),
            ("1a 2a", "1a 2a 2a 5c", None),
            ("1a 2a 2a", "1a 3b 5c", None),
            ("1a 2a 2a", "1a 2b 2b 5c", Some(2)),
            ("1a 5a", "1a 5b", Some(2)),
            // The two runs of term 2 begin at different indexes.
            ("1a 2a 2a 2a", "1a 1a 2b 5c", Some(3)),
            ("1a 1a 2a 2a", "1a 2b 2b 5c", Some(3)),
            // They do not overlap, so the leader's entries replace the follower's.
            ("1a 2a", "1a 1a 2b 5c", None),
        ] {
            assert_eq!(conflict(follower, leader, 5), expected, "{follower}");
        }
    }

    #[test]
    fn the_answer_of_a_deposed_leader_is_no_conflict() {
        assert_eq!(conflict("1a 2a", "1a 2b 5c", 6), None);
    }

    #[test]
    fn a_follower_asks_once_for_each_term_and_connection() {
        let (log, mut check) = (log_of("1a"), TermCheck::default());
        let asks = |check: &mut TermCheck, peer, term| {
            check.on_append(peer, term, &log.reader());
            check.outgoing.pop().is_some()
        };
        assert!(asks(&mut check, 1, 2) && !asks(&mut check, 1, 2));
        check.peer_up(1);
        assert!(asks(&mut check, 1, 2) && asks(&mut check, 3, 3));
        assert!(!asks(&mut check, 1, 2), "a deposed leader");
    }
}
