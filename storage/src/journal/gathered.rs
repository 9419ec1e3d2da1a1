//! The journal's shared state: the logs' requests since the last round began, and the files for
//! which the journal has entries.

use std::collections::HashMap;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::buffer;
use crate::journal::format::{self, Kind, NAMES, ROUND_LEN};
use crate::journal::health::Health;
use crate::journal::names::NameFilter;
use crate::journal::pace::Demand;
use crate::medium::ticket::Ticket;
use crate::medium::{Dir, File, FlushError, Map};
use crate::warnings::{OrWarn, Survived};

/// Flushes without a journal after its files could not be created, until that is tried again.
const PAUSE: u32 = 100_000;

/// The journal counts as shared for so many flushes after many logs have flushed at the same time.
const SHARED_FOR: u32 = 1024;

/// The state of the write of the current round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writing {
    Nothing,
    Thread,
    /// A direct write runs.
    Direct,
    /// The direct write was incomplete, and the thread has to repeat it.
    ToRepeat,
}

/// Whether logs can use the journal.
#[derive(Debug, Default)]
pub(super) enum Phase {
    /// The journal has no files.
    #[default]
    Missing,
    /// The journal's files are being created.
    Creating,
    InUse,
    /// A file could not be written back, so its entries have to stay, or the host is ending. Logs
    /// with entries in it leave it with their next flush.
    Leaving,
    /// The journal could not be written. Logs with entries in it cannot flush any more.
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
            // SAFETY: the owner of the log has written the range, and is here to flush it, with the
            // directory locked. So it neither appends nor truncates meanwhile.
            out.extend_from_slice(unsafe { map.in_place(range) });
            return Ok(());
        }
        let at = out.len();
        buffer::resize(out, at + range.len());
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
    /// Has the keys of `live`.
    pub(super) names: Arc<NameFilter>,
    /// The files with entries below this number have yet to be listed for a write-back.
    pub(super) write_back_due: u64,
    /// Files have everything from entries below this number, durably. Updated whenever this is
    /// locked.
    pub(super) written_back: u64,
    /// A durable round says so for this number: a replay leaves out entries below it.
    pub(super) void_below: u64,
    /// The last durable round says so for this number. That counts when another one follows.
    declared_void: u64,
    /// Bytes that were gathered since the last write-back for short flushes.
    pub(super) unwritten_bytes: u64,
    /// Files whose entries are void. The thread closes them: that may free a removed segment, which
    /// takes long.
    pub(super) to_close: Vec<F>,
    /// A round was submitted.
    pub(super) is_due: bool,
    pub(super) writing: Writing,
    /// Direct writes are possible, as far as is known.
    pub(super) takes_direct: bool,
    /// The owner of the logs submits rounds. One with few logs need not, and they do without the
    /// journal then.
    pub(super) has_submitter: bool,
    /// The thread sleeps without a time limit.
    pub(super) is_asleep: bool,
    /// Other threads that sleep until a round ends.
    pub(super) waiting: usize,
    pub(super) demand: Demand,
    /// Flushes until the journal no longer counts as shared.
    shared_for: u32,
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
            names: Arc::default(),
            write_back_due: 0,
            written_back: 0,
            void_below: 0,
            is_due: false,
            declared_void: 0,
            unwritten_bytes: 0,
            to_close: Vec::new(),
            writing: Writing::Nothing,
            takes_direct: false,
            has_submitter: false,
            is_asleep: false,
            waiting: 0,
            demand: Demand::default(),
            shared_for: 0,
            stop: false,
            pause: 0,
        }
    }
}

impl<F: File> Gathered<F> {
    pub(super) fn is_in_use(&self) -> bool {
        matches!(self.phase, Phase::InUse)
    }

    /// Counts a flush, which is one of many at the same time or not.
    pub(super) fn count_flush(&mut self, is_many: bool) {
        self.shared_for = if is_many {
            SHARED_FOR
        } else {
            self.shared_for.saturating_sub(1)
        };
    }

    /// Whether many logs have flushed at the same time lately.
    pub(super) fn is_shared(&self) -> bool {
        self.shared_for > 0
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

    /// The attempt to create the files has ended. A journal that was stopped meanwhile stays
    /// unused.
    pub(super) fn created(&mut self, has_files: bool) {
        if matches!(self.phase, Phase::Creating) {
            self.phase = if has_files {
                Phase::InUse
            } else {
                Phase::Missing
            };
        }
    }

    /// No attempt was made, so the next one need not wait.
    pub(super) fn not_created(&mut self) {
        self.pause = 0;
        self.created(false);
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

    /// Adds what was written to a file. If that is too much, or if few logs flush now, the file is
    /// flushed beside the round.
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
                self.names.insert(name);
                self.live.insert(name.into(), live);
            }
            return Ok(());
        }
        let forgotten = self.health(name)?.cloned().map(|health| {
            self.forget(name, self.next);
            (self.round.forgotten.len() - 1, health)
        });
        self.round.separate_flushes.push(SeparateFlush {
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
                self.names.remove(&name);
            }
        }
        if round.count > 0 {
            self.void(round.live_from);
        }
    }

    /// The round is durable, and no empty one follows it. It confirms the one before.
    pub(super) fn is_durable_unconfirmed(&mut self, round: &Round<F>) {
        let below = std::mem::replace(&mut self.declared_void, round.live_from);
        if below > self.void_below {
            let voided = self.live.values().filter(|live| live.last < below);
            self.to_close.extend(voided.map(|live| live.file.clone()));
            self.void(below);
        }
    }

    /// Entries below this number are void.
    pub(super) fn void(&mut self, below: u64) {
        if below > self.void_below {
            self.void_below = below;
            self.live.retain(|name, live| {
                if live.last < below {
                    self.names.remove(name);
                }
                live.last >= below
            });
            for live in self.live.values_mut() {
                live.first = live.first.max(below);
            }
        }
    }

    /// Lists the files with entries below this number.
    pub(super) fn to_write_back(&self, below: u64, list: &mut Vec<Live<F>>) {
        self.list(|live| live.first < below, list);
    }

    /// The files below this directory.
    pub(super) fn files_in(&self, dir: &Path) -> Vec<Live<F>> {
        let mut list = Vec::new();
        self.list(|live| live.file.path().starts_with(dir), &mut list);
        list
    }

    /// In the order of their last entries, so that a simulated run repeats.
    fn list(&self, is_wanted: impl FnMut(&&Live<F>) -> bool, list: &mut Vec<Live<F>>) {
        list.extend(self.live.values().filter(is_wanted).cloned());
        list.sort_unstable_by_key(|live| live.last);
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
struct SeparateFlush<F> {
    file: F,
    /// The log that asked for it, as an index.
    ticket: usize,
    /// The entry which says that the journal is not needed for it any more, as an index, and the
    /// health of the file.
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
    separate_flushes: Vec<SeparateFlush<F>>,
    forgotten: Vec<Forgotten>,
}

impl<F> Default for Round<F> {
    fn default() -> Self {
        let mut round = Self::placeholder();
        round.clear();
        round
    }
}

impl<F> Round<F> {
    /// A round without memory, which has to be cleared before its use.
    pub(super) fn placeholder() -> Self {
        Self {
            bytes: Vec::new(),
            first: 0,
            count: 0,
            live_from: 0,
            file: 0,
            tickets: Vec::new(),
            separate_flushes: Vec::new(),
            forgotten: Vec::new(),
        }
    }

    /// Whether it has entries, and needs nothing but its own write.
    pub(super) fn has_only_writes(&self) -> bool {
        self.count > 0 && self.separate_flushes.is_empty() && self.forgotten.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    fn clear(&mut self) {
        self.bytes.resize(ROUND_LEN, 0);
        self.count = 0;
        self.tickets.clear();
        self.separate_flushes.clear();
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
        let read = written.append_to(&mut self.bytes);
        let is_read = read
            .or_warn(Survived::JournalCopy, written.file.path())
            .is_some();
        if !is_read {
            self.bytes.truncate(before);
            self.count -= 1;
        }
        is_read
    }

    /// Flushes the files that are not part of the round.
    pub(super) fn flush_separately(&mut self) {
        for flush in self.separate_flushes.drain(..) {
            let flushed = match &flush.forgotten {
                Some((at, health)) => health.sync(&flush.file, self.forgotten[*at].below),
                None => flush.file.sync(),
            };
            let Err(source) = flushed else {
                continue;
            };
            if let Some((at, _)) = flush.forgotten {
                self.forgotten[at].below = 0;
                format::cancel(&mut self.bytes, self.forgotten[at].at);
            }
            let path = flush.file.path().to_owned();
            self.tickets[flush.ticket].1 = Some(FlushError { path, source });
        }
    }

    /// Tells the logs how the round ended. `root` is the directory of the journal, for an error.
    pub(super) fn report(
        &mut self,
        root: &impl Dir,
        error: Option<&Arc<io::Error>>,
        is_direct: bool,
    ) {
        for (ticket, failed) in self.tickets.drain(..) {
            let of_round = || {
                error.map(|error| FlushError {
                    path: root.path(NAMES[self.file]),
                    source: io::Error::new(error.kind(), error.clone()),
                })
            };
            ticket
                .direct_flushes
                .fetch_add(is_direct.into(), Ordering::Relaxed);
            ticket.finish(failed.or_else(of_round));
        }
    }
}
