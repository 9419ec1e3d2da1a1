//! What the logs have asked for since the last round began, and of which files the journal has entries.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use crate::journal::format::{self, Kind, ROUND_LEN};
use crate::journal::health::Health;
use crate::medium::ticket::Ticket;
use crate::medium::{File, FlushError, Map};

/// Flushes without a journal after its files could not be created, until that is tried again.
const PAUSE: u32 = 100_000;

/// Whether logs can use the journal.
#[derive(Debug, Default)]
pub(super) enum Phase {
    /// It has no files.
    #[default]
    Missing,
    /// They are being created.
    Creating,
    InUse,
    /// A file could not be written back, so its entries have to stay, or the host is ending. Logs with entries in it leave it
    /// with their next flush.
    Leaving,
    /// It could not be written. Logs with entries in it cannot flush any more.
    Failed(Arc<io::Error>),
}

/// The sectors of a file that were written since its last flush.
pub(super) struct Written<'a, F> {
    pub(super) incarnation: u64,
    pub(super) file: &'a F,
    pub(super) map: Option<&'a Map>,
    pub(super) range: Range<u64>,
}

impl<F: File> Written<'_, F> {
    fn append_to(&self, out: &mut Vec<u8>) -> io::Result<()> {
        let range = self.range.start as usize..self.range.end as usize;
        if let Some(map) = self.map.filter(|map| range.end <= map.len()) {
            out.extend_from_slice(map.slice(range));
            return Ok(());
        }
        let at = out.len();
        out.resize(at + range.len(), 0);
        self.file.read_at(self.range.start, &mut out[at..])
    }
}

/// A file of which the journal has entries.
#[derive(Clone)]
pub(super) struct Live<F> {
    /// Stays open, so that the kernel keeps the error of a failed write.
    pub(super) file: F,
    /// Numbers of the oldest and the newest entry.
    first: u64,
    last: u64,
    health: Arc<Health>,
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

pub(super) struct Gathered<F> {
    pub(super) phase: Phase,
    pub(super) round: Round<F>,
    /// Number of the next entry.
    pub(super) next: u64,
    live: HashMap<Box<[u8]>, Live<F>>,
    /// Files have everything from entries below this number, durably.
    pub(super) written_back: u64,
    /// A durable round says so for this number: a replay leaves out entries below it.
    pub(super) void_below: u64,
    /// A round was submitted.
    pub(super) is_due: bool,
    /// The thread is writing one.
    pub(super) is_busy: bool,
    pub(super) stop: bool,
    /// Flushes until the files may be created.
    pause: u32,
}

impl<F> Default for Gathered<F> {
    fn default() -> Self {
        Self {
            phase: Phase::Missing,
            round: Round::default(),
            next: 0,
            live: HashMap::new(),
            written_back: 0,
            void_below: 0,
            is_due: false,
            is_busy: false,
            stop: false,
            pause: 0,
        }
    }
}

impl<F: File> Gathered<F> {
    pub(super) fn is_in_use(&self) -> bool {
        matches!(self.phase, Phase::InUse)
    }

    /// Whether the caller has to create the files.
    pub(super) fn should_create(&mut self) -> bool {
        let is_missing = matches!(self.phase, Phase::Missing);
        if !is_missing || self.pause > 0 {
            self.pause = self.pause.saturating_sub(1);
            return false;
        }
        (self.phase, self.pause) = (Phase::Creating, PAUSE);
        true
    }

    /// The attempt to create the files has ended. A journal that was stopped meanwhile stays unused.
    pub(super) fn created(&mut self, has_files: bool) {
        if matches!(self.phase, Phase::Creating) {
            self.phase = if has_files {
                Phase::InUse
            } else {
                Phase::Missing
            };
        }
    }

    /// Whether the journal has entries of this file.
    pub(super) fn has(&self, name: &[u8]) -> bool {
        self.live.contains_key(name)
    }

    pub(super) fn file(&self, name: &[u8]) -> Option<F> {
        self.live.get(name).map(|live| live.file.clone())
    }

    /// The health of a file that has entries. Fails if the file cannot become durable any more.
    pub(super) fn health(&self, name: &[u8]) -> io::Result<Option<&Arc<Health>>> {
        let Some(live) = self.live.get(name) else {
            return Ok(None);
        };
        match &self.phase {
            Phase::Failed(error) => Err(io::Error::new(error.kind(), error.clone())),
            _ => live.health.check().map(|()| Some(&live.health)),
        }
    }

    /// Adds what was written to a file. If that is too much, or if few logs flush now, the file is flushed beside the round.
    pub(super) fn add(
        &mut self,
        name: &[u8],
        written: Written<'_, F>,
        is_wanted: bool,
        most_bytes: usize,
    ) -> io::Result<()> {
        let is_known = self.health(name)?.is_some();
        let file = written.file;
        if written.range.is_empty() {
            return Ok(());
        }
        let may_copy = is_wanted || is_known && self.is_in_use();
        if may_copy && self.round.copy(name, &written, most_bytes) {
            let number = self.next;
            self.next += 1;
            if let Some(live) = self.live.get_mut(name) {
                live.last = number;
            } else {
                let live = Live {
                    file: file.clone(),
                    first: number,
                    last: number,
                    health: Arc::default(),
                };
                self.live.insert(name.into(), live);
            }
            return Ok(());
        }
        let forgotten = self.health(name)?.cloned().map(|health| {
            self.forget(name, self.next);
            (self.round.forgotten.len() - 1, health)
        });
        self.round.apart.push(Apart {
            file: file.clone(),
            ticket: self.round.tickets.len(),
            forgotten,
        });
        Ok(())
    }

    /// Adds the entry that makes a replay leave out those that this file has below this number.
    pub(super) fn forget(&mut self, name: &[u8], below: u64) {
        self.next += 1;
        let at = self.round.put(Kind::Forget, (0, name), below, 0);
        let name = name.into();
        self.round.forgotten.push(Forgotten { name, below, at });
    }

    /// Takes the round, and begins to gather the next one in the memory of `last`.
    pub(super) fn take(&mut self, last: &mut Round<F>) {
        last.clear();
        last.first = self.next;
        std::mem::swap(&mut self.round, last);
        self.is_due = false;
    }

    /// Whether the round makes any entries void.
    pub(super) fn is_voided_by(&self, round: &Round<F>) -> bool {
        self.void_below < round.live_from || !round.forgotten.is_empty()
    }

    /// The round is durable.
    pub(super) fn is_durable(&mut self, round: &mut Round<F>) {
        for Forgotten { name, below, .. } in round.forgotten.drain(..) {
            if self.live.get(&name).is_some_and(|live| live.last < below) {
                self.live.remove(&name);
            }
        }
        if round.count > 0 {
            self.void(round.live_from);
        }
    }

    /// Entries below this number are void.
    pub(super) fn void(&mut self, below: u64) {
        if below > self.void_below {
            self.void_below = below;
            self.live.retain(|_, live| live.last >= below);
            for live in self.live.values_mut() {
                live.first = live.first.max(below);
            }
        }
    }

    /// The files with entries below this number.
    pub(super) fn to_write_back(&self, below: u64) -> Vec<Live<F>> {
        self.files(|live| live.first < below)
    }

    /// The files below this directory.
    pub(super) fn files_in(&self, dir: &Path) -> Vec<Live<F>> {
        self.files(|live| live.file.path().starts_with(dir))
    }

    /// In the order of their last entries, so that a simulated run repeats.
    fn files(&self, is_wanted: impl FnMut(&&Live<F>) -> bool) -> Vec<Live<F>> {
        let mut wanted: Vec<_> = self.live.values().filter(is_wanted).cloned().collect();
        wanted.sort_unstable_by_key(|live| live.last);
        wanted
    }

    /// Takes no more entries: a file could not be written back.
    pub(super) fn leave(&mut self) {
        if self.is_in_use() {
            self.phase = Phase::Leaving;
        }
    }

    /// Whether a replay would find nothing to do.
    pub(super) fn is_settled(&self) -> bool {
        self.live.is_empty()
    }
}

/// A file that is flushed beside the round.
struct Apart<F> {
    file: F,
    /// The log that asked for it, as an index.
    ticket: usize,
    /// The entry which says that the journal is not needed for it any more, as an index, and the health of the file.
    forgotten: Option<(usize, Arc<Health>)>,
}

/// The entries that a file has below this number are void.
struct Forgotten {
    name: Box<[u8]>,
    below: u64,
    /// Offset in the round.
    at: usize,
}

/// Entries that are written and flushed together, and the logs that wait for that.
pub(super) struct Round<F> {
    /// Room for the header, then the entries.
    pub(super) bytes: Vec<u8>,
    pub(super) first: u64,
    pub(super) count: u32,
    pub(super) live_from: u64,
    /// The file that it was written to, as an index.
    pub(super) file: usize,
    tickets: Vec<(Arc<Ticket>, Option<FlushError>)>,
    apart: Vec<Apart<F>>,
    forgotten: Vec<Forgotten>,
}

impl<F> Default for Round<F> {
    fn default() -> Self {
        Self {
            bytes: vec![0; ROUND_LEN],
            first: 0,
            count: 0,
            live_from: 0,
            file: 0,
            tickets: Vec::new(),
            apart: Vec::new(),
            forgotten: Vec::new(),
        }
    }
}

impl<F> Round<F> {
    pub(super) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    fn clear(&mut self) {
        self.bytes.truncate(ROUND_LEN);
        self.count = 0;
        self.tickets.clear();
        self.apart.clear();
        self.forgotten.clear();
    }

    fn put(&mut self, kind: Kind, file: (u64, &[u8]), value: u64, len: usize) -> usize {
        self.count += 1;
        format::put_entry(&mut self.bytes, kind, file, value, len)
    }

    /// This ticket is complete when the round is. What failed already does not wait for it.
    pub(super) fn ends_with(&mut self, ticket: Arc<Ticket>, failed: Option<FlushError>) {
        self.tickets.push((ticket, failed));
    }
}

impl<F: File> Round<F> {
    /// Copies a range of a file. `false`: there is no room, or it cannot be read.
    fn copy(&mut self, name: &[u8], written: &Written<'_, F>, most_bytes: usize) -> bool {
        let range = &written.range;
        let (before, len) = (self.bytes.len(), (range.end - range.start) as usize);
        if before + len > most_bytes {
            return false;
        }
        self.put(Kind::Write, (written.incarnation, name), range.start, len);
        let is_read = written.append_to(&mut self.bytes).is_ok();
        if !is_read {
            self.bytes.truncate(before);
            self.count -= 1;
        }
        is_read
    }

    /// Flushes the files that are not part of the round.
    pub(super) fn flush_apart(&mut self) {
        for apart in self.apart.drain(..) {
            let flushed = match &apart.forgotten {
                Some((at, health)) => health.sync(&apart.file, self.forgotten[*at].below),
                None => apart.file.sync(),
            };
            let Err(source) = flushed else {
                continue;
            };
            if let Some((at, _)) = apart.forgotten {
                self.forgotten[at].below = 0;
                format::cancel(&mut self.bytes, self.forgotten[at].at);
            }
            let path = apart.file.path().to_owned();
            self.tickets[apart.ticket].1 = Some(FlushError { path, source });
        }
    }

    /// Tells the logs how the round ended. `journal` is its path, for an error.
    pub(super) fn report(&mut self, journal: &Path, error: Option<&Arc<io::Error>>) {
        for (ticket, failed) in self.tickets.drain(..) {
            let of_round = || {
                error.map(|error| FlushError {
                    path: journal.to_owned(),
                    source: io::Error::new(error.kind(), error.clone()),
                })
            };
            ticket.finish(failed.or_else(of_round));
        }
    }
}
