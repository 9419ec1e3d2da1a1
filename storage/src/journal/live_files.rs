//! The files of which the journal has entries, and the moment at which entries become *void*: a
//! replay leaves them out.
//!
//! Invariants, each with the function that asserts it:
//! - Only entries that are written back become void (`void`), and a write-back covers no entry that
//!   is added later (`add`). So `void_below <= written_back <=` the number of the next entry.
//! - None of these numbers decreases (`set_written_back`, `is_durable_unconfirmed`).
//! - The filter of names has each file with entries (`add`). Otherwise a flush of that file would
//!   bypass the journal.

use std::io;
use std::path::Path;
use std::sync::Arc;

use foldhash::HashMap;

use crate::backend::File;
use crate::journal::batch::{Batch, Forgotten, Written};
use crate::journal::health::Health;
use crate::journal::names::NameFilter;

/// A file of which the journal has entries.
#[derive(Clone)]
pub(super) struct Live<F> {
    /// Stays open, so that the kernel keeps the error of a failed write.
    pub(super) file: F,
    /// Numbers of the oldest and the newest entry.
    first: u64,
    last: u64,
    /// The bytes of the entries since the file was last listed for a write-back.
    pub(super) new_bytes: u64,
    pub(super) health: Arc<Health>,
}

impl<F: File> Live<F> {
    /// Makes the file durable without its entries below this number.
    pub(super) fn write_back(&self, below: u64) -> io::Result<()> {
        let flushed = self.health.write_back(&self.file, below.min(self.last + 1));
        flushed.map_err(|error| {
            let text = format!("cannot write back {}: {error}", self.file.path().display());
            io::Error::new(error.kind(), text)
        })
    }
}

pub(super) struct LiveFiles<F> {
    files: HashMap<Box<[u8]>, Live<F>>,
    /// Has the keys of `files`.
    names: Arc<NameFilter>,
    /// The files have everything from the entries below this number, durably.
    written_back: u64,
    /// The entries below this number are void: a durable batch says so.
    void_below: u64,
    /// The last reported batch declares the entries below this number void. The declaration counts
    /// once another batch vouches for it.
    declared_void: u64,
    /// Files whose entries are void. Only the journal's thread closes files: a close may free a
    /// removed segment, which takes long.
    to_close: Vec<F>,
}

impl<F: File> LiveFiles<F> {
    pub(super) fn new(names: Arc<NameFilter>) -> Self {
        Self {
            files: HashMap::default(),
            names,
            written_back: 0,
            void_below: 0,
            declared_void: 0,
            to_close: Vec::new(),
        }
    }

    /// Whether a replay would find nothing to do.
    pub(super) fn is_clean(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&Live<F>> {
        self.files.get(name)
    }

    pub(super) fn written_back(&self) -> u64 {
        self.written_back
    }

    pub(super) fn set_written_back(&mut self, below: u64) {
        debug_assert!(
            self.written_back <= below,
            "the write-back below {} is undone to {below}",
            self.written_back
        );
        self.written_back = below;
    }

    pub(super) fn void_below(&self) -> u64 {
        self.void_below
    }

    pub(super) fn declared_void(&self) -> u64 {
        self.declared_void
    }

    pub(super) fn files_to_close(&mut self) -> &mut Vec<F> {
        &mut self.to_close
    }

    /// Notes that the entry with this number has a copy of `written`.
    pub(super) fn add(&mut self, name: &[u8], written: &Written<'_, F>, number: u64) {
        debug_assert!(
            self.written_back <= number,
            "the new entry {number} is among those below {} that are written back",
            self.written_back
        );
        let new_bytes = written.range.end - written.range.start;
        if let Some(live) = self.files.get_mut(name) {
            debug_assert!(live.last < number, "entry {number} after {}", live.last);
            debug_assert!(
                self.names.may_contain(name),
                "the filter lacks {}",
                name.escape_ascii()
            );
            live.last = number;
            live.new_bytes += new_bytes;
        } else {
            let live = Live {
                file: written.file.clone(),
                first: number,
                last: number,
                new_bytes,
                health: Arc::default(),
            };
            self.names.insert(name);
            self.files.insert(name.into(), live);
        }
    }

    /// Whether the batch makes any entries void.
    pub(super) fn is_voided_by(&self, batch: &Batch<F>) -> bool {
        self.void_below < batch.live_from || !batch.forgotten.is_empty()
    }

    /// The batch is durable.
    pub(super) fn is_durable(&mut self, batch: &mut Batch<F>) {
        for Forgotten { name, below, .. } in batch.forgotten.drain(..) {
            if self.files.get(&name).is_some_and(|live| live.last < below) {
                let live = self.files.remove(&name);
                self.to_close.extend(live.map(|live| live.file));
                self.names.remove(&name);
            }
        }
        if batch.count > 0 {
            self.void(batch.live_from);
        }
    }

    /// The direct batch and all earlier batches are durable, but no later batch vouches for it yet.
    pub(super) fn is_durable_unconfirmed(&mut self, batch: &Batch<F>) {
        debug_assert!(
            batch.vouched_void <= self.declared_void && self.declared_void <= batch.live_from,
            "a batch vouches for {} and declares {}, after a declaration of {}",
            batch.vouched_void,
            batch.live_from,
            self.declared_void
        );
        self.declared_void = batch.live_from;
        self.void(batch.vouched_void);
    }

    /// Makes the entries below this number void.
    pub(super) fn void(&mut self, below: u64) {
        assert!(
            below <= self.written_back,
            "entries below {below} are to be void, but only those below {} are written back",
            self.written_back
        );
        if below > self.void_below {
            self.void_below = below;
            self.files.retain(|name, live| {
                if live.last < below {
                    self.names.remove(name);
                    self.to_close.push(live.file.clone());
                }
                live.last >= below
            });
            for live in self.files.values_mut() {
                live.first = live.first.max(below);
            }
        }
    }

    /// Lists the files with entries below this number.
    pub(super) fn list_write_back(&mut self, below: u64, list: &mut Vec<Live<F>>) {
        self.list(|live| live.first < below, list);
        for live in self.files.values_mut().filter(|live| live.first < below) {
            live.new_bytes = 0;
        }
    }

    /// The files below this directory.
    pub(super) fn files_in(&self, dir: &Path) -> Vec<Live<F>> {
        let mut list = Vec::new();
        self.list(|live| live.file.path().starts_with(dir), &mut list);
        list
    }

    /// Lists files in the order of their last entries, so that a simulated run repeats.
    fn list(&self, is_wanted: impl FnMut(&&Live<F>) -> bool, list: &mut Vec<Live<F>>) {
        list.extend(self.files.values().filter(is_wanted).cloned());
        list.sort_unstable_by_key(|live| live.last);
    }
}
