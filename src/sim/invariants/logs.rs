//! Checks the contents of the nodes' logs: they match across nodes and survive crashes.
//!
//! A `LogModel` follows each node's log as it is written, with the term and checksum of every
//! entry. Index and term identify an entry; the first node that writes it determines its content
//! and the term of its predecessor. By induction, two logs with a common entry are equal up to it.

use std::collections::BTreeMap;

use storage::record::{KIND_MEMBERSHIP, Record};
use storage::{Membership, Reader, Vote};

use crate::sim::invariants::{CheckResult, Violation, violation};

/// The values that identify an entry's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryRecord {
    pub(crate) term: u64,
    crc: u32,
    /// The term of the preceding entry.
    prev_term: u64,
}

/// The log of one node, from index 1.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogModel {
    entries: Vec<(u64, u32)>,
}

/// The state that must survive the end of a process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DurableState {
    pub(crate) durable: u64,
    pub(crate) vote: Vote,
}

/// The content of every entry that any node has written.
#[derive(Debug, Default)]
pub(crate) struct EntryRegistry {
    /// By index: the first entry written there.
    first: Vec<EntryRecord>,
    /// All others, by index and term.
    others: BTreeMap<(u64, u64), EntryRecord>,
    /// The members in new entries, each with the term of its entry.
    new_members: Vec<(u64, Membership)>,
}

/// How a log has changed.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Followed {
    /// Index and term of the first entry that was replaced or removed.
    pub(crate) cut: Option<(u64, u64)>,
    /// A snapshot has replaced the log.
    pub(crate) replaced: bool,
}

impl LogModel {
    /// A log whose entries have these terms.
    #[cfg(test)]
    pub(super) fn of_terms(terms: &[u64]) -> Self {
        let entries = terms.iter().map(|term| (*term, 0)).collect();
        Self { entries }
    }

    pub(crate) fn last(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The term of an entry; 0 for index 0.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        match index.checked_sub(1) {
            None => Some(0),
            Some(at) => self.entries.get(at as usize).map(|entry| entry.0),
        }
    }

    /// Reads what was written since the last call, and compares it with what other nodes have
    /// written.
    pub(crate) fn follow(
        &mut self,
        reader: &Reader,
        base: u64,
        committed: &impl Fn(u64) -> Option<u64>,
        registry: &mut EntryRegistry,
    ) -> Result<Followed, Violation> {
        let last = reader.written();
        if self.term(base) != committed(base) {
            *self = Self::of_snapshot(base, committed, registry)?;
            self.append(reader, base + 1, last, |record, entry| {
                registry.record(record, entry)
            })?;
            return Ok(Followed {
                cut: None,
                replaced: true,
            });
        }
        let mut agree = last.min(self.last());
        while agree > base && read(reader, agree) != Some(self.entries[agree as usize - 1]) {
            agree -= 1;
        }
        let cut = self
            .entries
            .get(agree as usize)
            .map(|old| (agree + 1, old.0));
        self.entries.truncate(agree as usize);
        self.append(reader, agree + 1, last, |record, entry| {
            registry.record(record, entry)
        })?;
        let replaced = false;
        Ok(Followed { cut, replaced })
    }

    /// The log that a snapshot up to `base` stands for: the committed entries.
    fn of_snapshot(
        base: u64,
        committed: &impl Fn(u64) -> Option<u64>,
        registry: &EntryRegistry,
    ) -> Result<Self, Violation> {
        let mut model = Self::default();
        for index in 1..=base {
            let entry = committed(index).and_then(|term| registry.get(index, term));
            match entry {
                Some(entry) => model.entries.push((entry.term, entry.crc)),
                None => violation(
                    "snapshots contain committed entries",
                    format!(
                        "a snapshot covers everything up to {base}, but {index} is not committed"
                    ),
                )?,
            }
        }
        Ok(model)
    }

    fn append(
        &mut self,
        reader: &Reader,
        first: u64,
        last: u64,
        mut each: impl FnMut(&Record<'_>, EntryRecord) -> CheckResult,
    ) -> CheckResult {
        let mut next = first;
        while next <= last {
            let Some(slice) = reader.slice(next, last, u64::MAX) else {
                return violation(
                    "log readable",
                    format!("entry {next} of {last} is written but cannot be read"),
                );
            };
            for record in slice.records() {
                let header = record.header;
                if header.index != next {
                    return violation(
                        "log readable",
                        format!("found entry {} in the place of {next}", header.index),
                    );
                }
                let prev_term = self.term(next - 1).expect("entries are read in order");
                let crc = crc(record.bytes);
                let entry = EntryRecord {
                    term: header.term,
                    crc,
                    prev_term,
                };
                each(&record, entry)?;
                self.entries.push((header.term, crc));
                next += 1;
            }
        }
        Ok(())
    }

    /// Checks the log that recovery has found against what was durable before.
    pub(crate) fn recovered(
        reader: &Reader,
        base: u64,
        vote: Vote,
        before: &LogModel,
        kept: DurableState,
        (committed, registry): (&impl Fn(u64) -> Option<u64>, &EntryRegistry),
    ) -> Result<LogModel, Violation> {
        let last = reader.written();
        // The start has replaced the log by a received snapshot.
        let replaced = before.term(base) != committed(base);
        let mut model = Self::of_snapshot(base, committed, registry)?;
        model.append(reader, base + 1, last, |record, entry| {
            let index = record.header.index;
            if registry.knows(index, entry) {
                Ok(())
            } else {
                violation(
                    "recovery",
                    format!("recovery found entry {index} as {entry:?}, which no node has written"),
                )
            }
        })?;
        let durable = if replaced {
            0
        } else {
            kept.durable.min(before.last()) as usize
        };
        let same = model
            .entries
            .iter()
            .zip(&before.entries[..durable])
            .take_while(|(found, kept)| found == kept)
            .count();
        if same < durable {
            violation(
                "durable entries kept",
                format!(
                    "{durable} entries were durable, but only {same} of them are left ({last} entries were found)"
                ),
            )?;
        }
        let lost_vote = vote.term < kept.vote.term
            || (vote.term == kept.vote.term
                && kept.vote.voted_for.is_some()
                && vote.voted_for != kept.vote.voted_for);
        if lost_vote {
            violation(
                "durable vote kept",
                format!("{:?} was durable, but recovery found {vote:?}", kept.vote),
            )?;
        }
        Ok(model)
    }
}

impl EntryRegistry {
    /// The entries up to this index and term are given, and their content is not known.
    pub(super) fn after((index, term): (u64, u64)) -> Self {
        let entry = EntryRecord {
            term,
            crc: 0,
            prev_term: term,
        };
        Self {
            first: vec![entry; index as usize],
            ..Self::default()
        }
    }

    /// The members in entries that were written since the last call.
    pub(crate) fn take_new_members(&mut self) -> Vec<(u64, Membership)> {
        std::mem::take(&mut self.new_members)
    }

    /// The members were reset in `term`: entries of this and later terms were others'.
    pub(crate) fn forget_from(&mut self, term: u64) {
        self.others.retain(|at, _| at.1 < term);
        for entry in self.first.iter_mut().filter(|entry| entry.term >= term) {
            entry.term = 0; // Of no entry.
        }
    }

    fn get(&self, index: u64, term: u64) -> Option<EntryRecord> {
        let first = self.first.get(index as usize - 1).copied();
        first
            .filter(|entry| entry.term == term)
            .or_else(|| self.others.get(&(index, term)).copied())
    }

    fn knows(&self, index: u64, entry: EntryRecord) -> bool {
        self.get(index, entry.term) == Some(entry)
    }

    /// Records a written entry, or compares it with the one that another node has written.
    fn record(&mut self, record: &Record<'_>, entry: EntryRecord) -> CheckResult {
        let is_new = self.record_entry(record.header.index, entry)?;
        if is_new && record.header.kind == KIND_MEMBERSHIP {
            match Membership::of_record(record) {
                Ok(members) => self.new_members.push((entry.term, members)),
                Err(error) => violation("members are readable", error)?,
            }
        }
        Ok(())
    }

    /// Returns whether no node has written the entry before.
    fn record_entry(&mut self, index: u64, entry: EntryRecord) -> Result<bool, Violation> {
        match self.get(index, entry.term) {
            Some(known) if known == entry => return Ok(false),
            Some(known) => violation(
                "log matching",
                format!("entry {index} is written as {entry:?}, but elsewhere it is {known:?}"),
            )?,
            None if index as usize == self.first.len() + 1 => self.first.push(entry),
            None => {
                self.others.insert((index, entry.term), entry);
            }
        }
        Ok(true)
    }
}

fn crc(record: &[u8]) -> u32 {
    record
        .first_chunk::<4>()
        .map_or(0, |bytes| u32::from_le_bytes(*bytes))
}

/// The term of an entry; `None` if it is not in the log.
pub(crate) fn term_in(reader: &Reader, index: u64) -> Option<u64> {
    read(reader, index).map(|(term, _)| term)
}

fn read(reader: &Reader, index: u64) -> Option<(u64, u32)> {
    let slice = reader.slice(index, index, u64::MAX)?;
    let record = slice.records().next()?;
    Some((record.header.term, crc(record.bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_with_the_same_term_but_other_content_or_predecessor_are_found() {
        let entry = |term, crc, prev_term| EntryRecord {
            term,
            crc,
            prev_term,
        };
        let mut registry = EntryRegistry::default();
        let mut record = |index, entry| registry.record_entry(index, entry);
        assert_eq!(record(1, entry(1, 7, 0)), Ok(true), "the first");
        assert_eq!(record(1, entry(1, 7, 0)), Ok(false), "the same again");
        assert_eq!(record(1, entry(2, 8, 0)), Ok(true), "of another term");
        let same_term = record(1, entry(2, 9, 0)).expect_err("other bytes");
        assert_eq!(same_term.check, "log matching");
        assert_eq!(record(2, entry(2, 5, 2)), Ok(true), "after the second");
        record(2, entry(2, 5, 1)).expect_err("another predecessor");
        assert!(registry.knows(2, entry(2, 5, 2)));
        assert!(!registry.knows(3, entry(2, 5, 2)));
    }
}
