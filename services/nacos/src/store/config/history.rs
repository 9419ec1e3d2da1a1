//! The history of configurations: their state before each change.

use std::iter;
use std::sync::Arc;

use imbl::{HashMap, Vector};
use serde::{Deserialize, Serialize};

use super::content::{Content, Kind};
use super::description::Description;
use super::key::Key;
use super::source::{Source, in_order};
use crate::digest::Sum;

/// How long a change is remembered, as in Nacos.
const RETENTION_MS: u64 = 30 * 24 * 3600 * 1000;
/// The contents of all remembered changes together. The oldest are forgotten first.
const MAX_BYTES: u64 = 256 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Operation {
    Insert,
    Update,
    Delete,
}

/// A change of a configuration.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) key: Key,
    /// The configuration's id; 0 for the change that has created it.
    pub(crate) config: u64,
    pub(crate) operation: Operation,
    /// The content that was replaced or removed, or the first one.
    pub(crate) content: Content,
    pub(crate) app_name: Option<Arc<str>>,
    pub(crate) source: Source,
    pub(crate) time_ms: u64,
    /// The number of the change before this one of the same configuration; 0 without one.
    pub(super) before: u64,
    /// Only a removal has them. A snapshot stores them apart ([`History::details`]).
    #[serde(skip)]
    pub(crate) details: Option<Arc<Details>>,
}

/// The fields of a removed configuration that a restore needs beside its content.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Details {
    pub(crate) kind: Kind,
    pub(crate) description: Description,
}

/// Details with the numbers of their changes.
pub(crate) type NumberedDetails = Vec<(u64, Arc<Details>)>;

/// All remembered changes. They are numbered, and the last one is the last of `records`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Stored")]
pub(crate) struct History {
    records: Vector<Arc<Record>>,
    last: u64,
    /// The number of the last change of each name that is not published any more. The others know
    /// theirs. From there, each record names the one before.
    #[serde(serialize_with = "in_order")]
    last_of_removed: HashMap<Key, u64>,
    #[serde(skip)]
    bytes: u64,
    /// False until every member's snapshots store details.
    #[serde(skip)]
    keeps_details: bool,
}

/// The history as a snapshot stores it.
#[derive(Deserialize)]
struct Stored {
    records: Vector<Arc<Record>>,
    last: u64,
    last_of_removed: HashMap<Key, u64>,
}

impl From<Stored> for History {
    fn from(stored: Stored) -> Self {
        let Stored {
            records,
            last,
            last_of_removed,
        } = stored;
        Self {
            bytes: records.iter().map(|record| record.size()).sum(),
            records,
            last,
            last_of_removed,
            keeps_details: false,
        }
    }
}

impl History {
    /// Adds a change, and returns its number.
    pub(super) fn add(&mut self, mut record: Record) -> u64 {
        record.details.take_if(|_| !self.keeps_details);
        let now = record.time_ms;
        self.last += 1;
        self.bytes += record.size();
        self.records.push_back(Arc::new(record));
        while let Some(oldest) = self.records.front() {
            if self.bytes <= MAX_BYTES && oldest.time_ms + RETENTION_MS > now {
                break;
            }
            self.forget_oldest();
        }
        self.last
    }

    /// The details of all changes, for a snapshot.
    pub(crate) fn details(&self) -> NumberedDetails {
        let numbered = (self.first()..).zip(&self.records);
        numbered
            .filter_map(|(number, record)| Some((number, record.details.clone()?)))
            .collect()
    }

    /// Keeps the details of removals from now on, and takes those that a snapshot has stored.
    pub(super) fn keep_details(&mut self, stored: NumberedDetails) {
        self.keeps_details = true;
        for (number, details) in stored {
            let at = number.checked_sub(self.first());
            if let Some(record) = at.and_then(|at| self.records.get_mut(at as usize)) {
                self.bytes += details.size();
                Arc::make_mut(record).details = Some(details);
            }
        }
    }

    /// Forgets the oldest changes until the others fit.
    pub(super) fn limit(&mut self, max_bytes: u64) {
        while max_bytes < self.bytes {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let number = self.first();
        let Some(record) = self.records.pop_front() else {
            return;
        };
        self.bytes -= record.size();
        if self.last_of_removed(&record.key) == number {
            self.last_of_removed.remove(&record.key);
        }
    }

    /// The number of the last change of a name that is not published; 0 without one.
    pub(super) fn last_of_removed(&self, key: &Key) -> u64 {
        self.last_of_removed.get(key).copied().unwrap_or(0)
    }

    /// Removes and returns the number of the last change of a name that is published again; 0
    /// without one.
    pub(super) fn take_last_of_removed(&mut self, key: &Key) -> u64 {
        if self.last_of_removed.is_empty() {
            0
        } else {
            self.last_of_removed.remove(key).unwrap_or(0)
        }
    }

    /// Keeps the number of the last change of a name that is not published any more.
    pub(super) fn keep_last_of_removed(&mut self, key: &Key, number: u64) {
        if self.get(number).is_some() {
            self.last_of_removed.insert(key.clone(), number);
        }
    }

    /// The number of the oldest change.
    fn first(&self) -> u64 {
        self.last + 1 - self.records.len() as u64
    }

    /// The number of the last change.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Arc<Record>> {
        let at = number.checked_sub(self.first())?;
        self.records.get(usize::try_from(at).ok()?)
    }

    /// The change with this number, and the earlier ones of the same configuration.
    pub(super) fn back_from(&self, number: u64) -> impl Iterator<Item = (u64, &Arc<Record>)> {
        let with_number = |number| Some((number, self.get(number)?));
        iter::successors(with_number(number), move |(_, newer)| {
            with_number(newer.before)
        })
    }

    /// `last` has the numbers of the last changes of all names that are published.
    #[cfg(test)]
    pub(super) fn check(&self, last: impl Iterator<Item = u64>) -> Result<(), String> {
        let all = self.records.len();
        let last = last.chain(self.last_of_removed.values().copied());
        let listed: usize = last.map(|last| self.back_from(last).count()).sum();
        let bytes: u64 = self.records.iter().map(|record| record.size()).sum();
        if (listed, bytes) == (all, self.bytes) {
            return Ok(());
        }
        Err(format!(
            "{all} changes with {bytes} bytes; {listed} listed, {} counted",
            self.bytes
        ))
    }
}

impl Record {
    /// In memory, about.
    fn size(&self) -> u64 {
        self.content.text.len() as u64 + 512 + self.details.as_ref().map_or(0, |it| it.size())
    }
}

impl Details {
    /// In memory, about.
    fn size(&self) -> u64 {
        Sum::of(iter::once(self)).bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str, time_ms: u64, content: &Content, before: u64) -> Record {
        Record {
            key: Key::new("", "g", name),
            config: 1,
            operation: Operation::Update,
            content: content.clone(),
            app_name: None,
            source: Source::default(),
            time_ms,
            before,
            details: None,
        }
    }

    #[test]
    fn old_changes_are_forgotten_and_so_are_those_beyond_the_limit_of_memory() {
        let (mut history, a) = (History::default(), Key::new("", "g", "a"));
        let (short, text) = (Content::new("x"), "x".repeat(10 << 20).into());
        let long = Content {
            text,
            ..short.clone()
        };
        let numbers = |history: &History, last| {
            let all = history.back_from(last).map(|(number, _)| number);
            all.collect::<Vec<_>>()
        };
        history.add(record("a", 0, &short, 0));
        history.add(record("b", 1_000, &short, 0));
        history.add(record("a", RETENTION_MS - 1, &short, 1));
        history.keep_last_of_removed(&a, 3);
        assert_eq!(numbers(&history, 3), [3, 1]);
        history.add(record("c", RETENTION_MS, &short, 0));
        assert_eq!(
            (numbers(&history, 3), history.get(1).is_none()),
            (vec![3], true)
        );
        let bytes = postcard::to_stdvec(&history).expect("memory takes it");
        let read: History = postcard::from_bytes(&bytes).expect("it was written");
        assert_eq!((read.last_of_removed(&a), read.bytes), (3, history.bytes));
        let mut last = 0;
        for _ in 0..40 {
            last = history.add(record("d", RETENTION_MS, &long, last));
        }
        assert!(history.bytes <= MAX_BYTES);
        assert_eq!(numbers(&history, last).len(), 25);
        assert!(history.last_of_removed.is_empty());
    }
}
