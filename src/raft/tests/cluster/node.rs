//! A node of the model: a core, its log, and a disk with unfinished writes.
//!
//! After a crash the disk has every write that was reported as durable, and any prefix of the
//! others. Vote and log are separate files with prefixes of their own. The last write of the log's
//! prefix may keep any prefix of its entries.

use std::collections::VecDeque;

use crate::raft::message::Spans;
use crate::raft::rng::Rng;
use crate::raft::tests::node_id;
use crate::raft::{Core, DataLoss, EntrySizes, InitialState, Membership};

/// An entry, whose `chain` identifies all entries before it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub term: u64,
    /// Unique among all entries ever created.
    pub id: u64,
    pub bytes: u64,
    /// A hash of the entry and the chain before it, never 0. Two logs with the same chain at an
    /// index are the same up to it.
    pub chain: u64,
}

/// Entries from index 1 on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log(pub Vec<Entry>);

impl Log {
    pub(crate) fn last(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn get(&self, index: u64) -> Option<&Entry> {
        self.0.get(index.checked_sub(1)? as usize)
    }

    /// The chain at `index`; 0 if there is no such entry.
    pub(crate) fn chain(&self, index: u64) -> u64 {
        self.get(index).map_or(0, |entry| entry.chain)
    }

    pub(crate) fn term(&self, index: u64) -> u64 {
        self.get(index).map_or(0, |entry| entry.term)
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        self.0.push(entry);
    }

    /// Creates the entry that would follow this log.
    pub(crate) fn next(&self, term: u64, id: u64, bytes: u64) -> Entry {
        let before = self.chain(self.last());
        let chain = Rng::new(before ^ Rng::new(id ^ term << 40).next()).next() | 1;
        Entry {
            term,
            id,
            bytes,
            chain,
        }
    }

    pub(crate) fn truncate(&mut self, after: u64) {
        self.0.truncate(after as usize);
    }

    /// The entries up to and including `last`.
    pub(crate) fn upto(&self, last: u64) -> Self {
        Self(self.0[..last as usize].to_vec())
    }

    /// The entries after `prev`, up to and including `last`.
    pub(crate) fn between(&self, prev: u64, last: u64) -> &[Entry] {
        &self.0[prev as usize..last as usize]
    }

    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.0
            .iter()
            .skip(index as usize)
            .map(|entry| entry.bytes)
            .sum()
    }

    fn term_spans(&self, base: u64) -> Vec<(u64, u64)> {
        let mut spans: Vec<(u64, u64)> = Vec::new();
        for (entry, index) in self.0.iter().zip(1..).skip(base as usize) {
            if spans.last().is_none_or(|span| span.0 != entry.term) {
                spans.push((entry.term, index));
            }
        }
        spans
    }
}

impl EntrySizes for Log {
    fn fit(&self, first: u64, last: u64, max_bytes: u64) -> (u64, u64) {
        assert!(1 <= first && first <= last, "sizes of {first} ..= {last}");
        // The first entry of a term may be missing yet. It has one byte.
        let bytes_of = |index| self.get(index).map_or(1, |entry| entry.bytes);
        let (mut fits, mut bytes) = (first, bytes_of(first));
        while fits < last && bytes + bytes_of(fits + 1) <= max_bytes {
            fits += 1;
            bytes += bytes_of(fits);
        }
        (fits, bytes)
    }
}

/// The terms of the entries after `prev`, as a receiver reads them from the records.
pub(crate) fn spans_of(prev: u64, entries: &[Entry]) -> Option<Spans> {
    let mut spans = Spans::default();
    for (entry, index) in entries.iter().zip(prev + 1..) {
        let same = spans
            .as_slice()
            .last()
            .is_some_and(|span| span.0 == entry.term);
        if !same && !spans.push(entry.term, index) {
            return None;
        }
    }
    Some(spans)
}

#[derive(Clone, Debug)]
pub(crate) enum Write {
    Vote {
        term: u64,
        vote: Option<u64>,
    },
    Truncate {
        after: u64,
    },
    Entries(Vec<Entry>),
    /// Replaces the log by a snapshot.
    Install(Log),
    LossRecovered,
}

#[derive(Debug, Default)]
pub(crate) struct Disk {
    // Durable state.
    pub term: u64,
    pub vote: Option<u64>,
    pub log: Log,
    /// The entries that the last received snapshot covers.
    pub snapshot: Log,
    /// The data loss that the next start reports, and the log before it.
    pub lost: Option<(DataLoss, Log)>,
    pub has_lost: bool,
    /// Writes that are not durable; the first has the number `done + 1`.
    pub pending: VecDeque<Write>,
    done: u64,
}

impl Disk {
    pub(crate) fn push(&mut self, number: u64, write: Write) {
        self.pending.push_back(write);
        let next = self.done + self.pending.len() as u64;
        assert_eq!(number, next, "writes are numbered without a gap");
    }

    /// Makes up to `count` writes durable. Returns the number of the last one.
    pub(crate) fn finish(&mut self, count: usize) -> u64 {
        for _ in 0..count.min(self.pending.len()) {
            let write = self.pending.pop_front().expect("counted");
            self.done += 1;
            self.apply(write, usize::MAX);
        }
        self.done
    }

    fn apply(&mut self, write: Write, at_most: usize) {
        match write {
            Write::Vote { term, vote } => (self.term, self.vote) = (term, vote),
            Write::Truncate { after } => self.log.truncate(after),
            Write::Install(log) => self.log = log,
            Write::LossRecovered => self.lost = None,
            Write::Entries(entries) => {
                for entry in entries.into_iter().take(at_most) {
                    self.log.push(entry);
                }
            }
        }
    }

    /// A power failure. Of the pending writes, the votes among the first `votes` survive, the other
    /// writes among the first `writes`, and `torn` entries of the next one. The next start numbers
    /// its writes from 1 again.
    pub(crate) fn crash(&mut self, votes: usize, writes: usize, torn: usize) {
        for (at, write) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            match write {
                Write::Vote { .. } if at < votes => self.apply(write, 0),
                Write::Vote { .. } => {}
                Write::Entries(_) if at == writes => self.apply(write, torn),
                _ if at < writes => self.apply(write, usize::MAX),
                _ => {}
            }
        }
        self.done = 0;
        // The next start completes the installation of a received snapshot.
        let index = self.snapshot.last();
        if self.log.chain(index) != self.snapshot.chain(index) {
            self.log = self.snapshot.clone();
        }
    }

    /// Loses durable entries, and possibly term and vote.
    pub(crate) fn lose(&mut self, after: u64, vote_lost: bool) {
        let loss = DataLoss {
            upto: self.log.last(),
            term: if vote_lost {
                self.log.term(self.log.last())
            } else {
                self.term.max(self.log.term(self.log.last()))
            },
            vote_lost,
            has_new_directory: false,
        };
        if vote_lost {
            (self.term, self.vote) = (self.log.term(after), None);
        }
        self.has_lost = true;
        self.lost = Some((loss, self.log.clone()));
        self.log.truncate(after);
    }

    /// Loses everything, snapshots too. The new directory records the loss.
    pub(crate) fn lose_all(&mut self) {
        let had = std::mem::take(&mut self.log);
        let loss = DataLoss {
            upto: u64::MAX,
            term: 0,
            vote_lost: true,
            has_new_directory: true,
        };
        (self.term, self.vote, self.snapshot) = (0, None, Log::default());
        (self.has_lost, self.lost) = (true, Some((loss, had)));
    }

    /// The durable log, as it was before a loss.
    pub(crate) fn had(&self) -> &Log {
        self.lost.as_ref().map_or(&self.log, |(_, log)| log)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Node {
    /// `None` while the node is down.
    pub core: Option<Core>,
    /// The log as the core knows it, durable or not.
    pub log: Log,
    pub disk: Disk,
    /// The commit index since the last start.
    pub commit: u64,
    /// Waiting reads: the request id, and the lowest index that is not stale.
    pub reads: Vec<(u64, u64)>,
    /// The difference between the node's clock and the time of the model.
    pub clock_offset_us: u64,
    /// Memberships in entries with a lower id mean an earlier node with this id, whose directory is
    /// gone.
    pub since: u64,
    /// False for a node that joins, until a snapshot tells it the members.
    pub knows_initial_members: bool,
}

impl Node {
    /// The state for a start with a log that is compacted up to `base_index`.
    pub(crate) fn initial(
        &self,
        base_index: u64,
        memberships: Vec<(u64, Membership)>,
    ) -> InitialState {
        InitialState {
            term: self.disk.term,
            vote: self.disk.vote.map(node_id),
            base_index,
            base_term: self.log.term(base_index),
            term_spans: self.log.term_spans(base_index),
            last_index: self.log.last(),
            committed: self.disk.snapshot.last(),
            stored_commit: 0,
            data_loss: self.disk.lost.as_ref().map(|(loss, _)| *loss),
            excluded: false,
            is_as_restored: false,
            memberships,
        }
    }

    pub(crate) fn core(&self) -> &Core {
        self.core.as_ref().expect("the node is up")
    }

    pub(crate) fn leads(&self) -> bool {
        self.core.as_ref().is_some_and(Core::is_leader)
    }

    /// Whether the disk has `log` up to `index`, or had it before a loss.
    pub(crate) fn has_durable(&self, log: &Log, index: u64) -> bool {
        [self.disk.had().chain(index), self.disk.log.chain(index)].contains(&log.chain(index))
    }
}
