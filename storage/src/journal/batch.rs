//! A batch in memory: its entries, the files that are flushed beside it, and the logs that wait.

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Sender};

use crate::backend::pool::Pool;
use crate::backend::ticket::Ticket;
use crate::backend::{Dir, File, FlushError, Map, parallel};
use crate::buffer;
use crate::identifiers::Incarnation;
use crate::journal::dir::SECTOR;
use crate::journal::format::{self, BATCH_HEADER_LEN, Kind, NAMES};
use crate::journal::health::Health;
use crate::warnings::{OrWarn, Survived, warn};

/// The sectors of a file that were written since its last flush.
pub(super) struct Written<'a, F> {
    pub(super) incarnation: Incarnation,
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

/// A file that is flushed beside the batch.
struct SeparateFlush<F> {
    file: F,
    incarnation: Incarnation,
    outcome: io::Result<()>,
    /// The log that asked for it, as an index.
    ticket: usize,
    /// `None` if the journal has no entries of the file.
    leaving: Option<Leaving>,
}

/// A file that leaves the journal with its flush.
struct Leaving {
    /// The index in [`Batch::forgotten`] of the entry that says so, and that entry's number.
    at: usize,
    below: u64,
    health: Arc<Health>,
}

impl<F: File> SeparateFlush<F> {
    /// The flushes of one log keep their order: the first of two flushes of a file has to learn of
    /// a failed write.
    fn run_in_order(flushes: &mut [Self]) {
        for flush in flushes {
            let sync = || match &flush.leaving {
                Some(Leaving { below, health, .. }) => health.sync(&flush.file, *below),
                None => flush.file.sync(),
            };
            let panicked = |_| Err(io::Error::other("the flush panicked"));
            flush.outcome = catch_unwind(AssertUnwindSafe(sync)).unwrap_or_else(panicked);
        }
    }
}

/// The threads that flush files beside a batch. The threads outlast the batch, so that under a
/// steady load no batch waits for the start of a thread.
pub(super) struct FlushPool<F>(Pool<(OfLog<F>, Sender<OfLog<F>>)>);

/// The separate flushes of one log.
type OfLog<F> = Vec<SeparateFlush<F>>;

impl<F: File> FlushPool<F> {
    pub(super) fn new() -> Self {
        let run = |(mut flushes, done): (OfLog<F>, Sender<OfLog<F>>)| {
            SeparateFlush::run_in_order(&mut flushes);
            let _ = done.send(flushes); // The batch waits for all senders.
        };
        Self(Pool::new("ringraft-io".into(), run))
    }

    /// Makes the flushes, which are sorted by their logs. This thread takes the flushes of the
    /// first log.
    fn run(&self, flushes: &mut Vec<SeparateFlush<F>>) {
        let (done, ended) = mpsc::channel();
        while let Some(last) = flushes.last()
            && let at @ 1.. = flushes.partition_point(|it| it.incarnation < last.incarnation)
        {
            self.0.add((flushes.split_off(at), done.clone()));
        }
        drop(done);
        SeparateFlush::run_in_order(flushes);
        flushes.extend(ended.into_iter().flatten());
    }
}

/// The entries that a file has below this number are void.
pub(super) struct Forgotten {
    pub(super) name: Box<[u8]>,
    pub(super) below: u64,
    /// Offset in the batch.
    at: usize,
}

/// Entries that are written and flushed together, and the logs that wait for that.
pub(super) struct Batch<F> {
    /// Space for the header, then the entries.
    pub(super) bytes: Vec<u8>,
    pub(super) first: u64,
    pub(super) count: u32,
    pub(super) live_from: u64,
    /// The entries before `first` that were in flight when the batch began.
    pub(super) unreported: u32,
    /// The `live_from` of the newest direct batch that this batch vouches for.
    pub(super) vouched_void: u64,
    /// The file that the batch was written to, as an index, and its offset there.
    pub(super) file: usize,
    pub(super) offset: u64,
    tickets: Vec<(Arc<Ticket>, Option<FlushError>)>,
    separate_flushes: Vec<SeparateFlush<F>>,
    pub(super) forgotten: Vec<Forgotten>,
}

impl<F> Default for Batch<F> {
    fn default() -> Self {
        let mut batch = Self::placeholder();
        batch.clear();
        batch
    }
}

impl<F> Batch<F> {
    /// A batch without memory, which has to be cleared before its use.
    pub(super) fn placeholder() -> Self {
        Self {
            bytes: Vec::new(),
            first: 0,
            count: 0,
            live_from: 0,
            unreported: 0,
            vouched_void: 0,
            file: 0,
            offset: 0,
            tickets: Vec::new(),
            separate_flushes: Vec::new(),
            forgotten: Vec::new(),
        }
    }

    /// The number after the batch's last entry.
    pub(super) fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Whether the batch has entries, and needs nothing but its own write.
    pub(super) fn has_only_writes(&self) -> bool {
        self.count > 0 && self.separate_flushes.is_empty() && self.forgotten.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.bytes.resize(BATCH_HEADER_LEN, 0);
        self.count = 0;
        self.tickets.clear();
        self.separate_flushes.clear();
        self.forgotten.clear();
    }

    pub(super) fn put(
        &mut self,
        kind: Kind,
        file: (Incarnation, &[u8]),
        value: u64,
        len: usize,
    ) -> usize {
        let at = self.bytes.len();
        debug_assert!(BATCH_HEADER_LEN <= at, "an entry at {at}, in the header");
        self.count += 1;
        format::put_entry(&mut self.bytes, kind, file, value, len)
    }

    /// Adds the entry that makes a replay leave out the entries of this file below this number.
    pub(super) fn forget(&mut self, name: &[u8], below: u64) {
        // A flush covers only the entries that existed when it began.
        let next = self.end();
        debug_assert!(below <= next, "entry {next} forgets those below {below}");
        let at = self.put(Kind::Forget, (Incarnation::NONE, name), below, 0);
        let name = name.into();
        self.forgotten.push(Forgotten { name, below, at });
    }

    /// Has a file flushed beside the batch, for the next ticket. With its `health`, the journal has
    /// entries of it, which the last [`Batch::forget`] is for.
    pub(super) fn add_separate_flush(
        &mut self,
        written: &Written<'_, F>,
        health: Option<Arc<Health>>,
    ) where
        F: Clone,
    {
        let leaving = health.map(|health| {
            let at = self.forgotten.len() - 1;
            let below = self.forgotten[at].below;
            Leaving { at, below, health }
        });
        self.separate_flushes.push(SeparateFlush {
            file: written.file.clone(),
            incarnation: written.incarnation,
            outcome: Ok(()),
            ticket: self.tickets.len(),
            leaving,
        });
    }

    /// This ticket is complete when the batch is. What failed already does not wait for it.
    pub(super) fn ends_with(&mut self, ticket: Arc<Ticket>, failed: Option<FlushError>) {
        self.tickets.push((ticket, failed));
    }
}

impl<F: File> Batch<F> {
    /// Copies a range of a file. `false`: there is no space, or it cannot be read.
    pub(super) fn copy(
        &mut self,
        name: &[u8],
        written: &Written<'_, F>,
        most_bytes: usize,
    ) -> bool {
        let range = &written.range;
        let is_whole = range.start.is_multiple_of(SECTOR) && range.end.is_multiple_of(SECTOR);
        assert!(is_whole, "{range:?} are no whole sectors");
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

    /// Flushes the files that are not part of the batch. With more than one thread, the flushes of
    /// different logs overlap.
    pub(super) fn flush_separately(
        &mut self,
        root: &impl Dir,
        pool: &FlushPool<F>,
        threads: usize,
    ) {
        let flushes = &mut self.separate_flushes;
        if threads.min(flushes.len()) <= 1 {
            SeparateFlush::run_in_order(flushes);
        } else if root.simulated_queue().is_none() {
            flushes.sort_by_key(|flush| flush.incarnation);
            pool.run(flushes);
        } else {
            flushes.sort_by_key(|flush| flush.incarnation);
            let logs = Vec::from_iter(flushes.chunk_by_mut(|a, b| a.incarnation == b.incarnation));
            let Ok(()) = parallel::try_for_each_on(root, threads, logs.into_iter(), |flushes| {
                SeparateFlush::run_in_order(flushes);
                Ok::<_, std::convert::Infallible>(())
            });
        }
        for flush in self.separate_flushes.drain(..) {
            let Err(source) = flush.outcome else {
                continue;
            };
            if let Some(Leaving { at, .. }) = flush.leaving {
                self.forgotten[at].below = 0;
                format::cancel(&mut self.bytes, self.forgotten[at].at);
            }
            let path = flush.file.path().to_owned();
            self.tickets[flush.ticket].1 = Some(FlushError { path, source });
        }
    }

    /// Completes the flushes of the logs. `root` is the directory of the journal, for an error. The
    /// caller has locked the journal's state, which keeps the batches in order.
    pub(super) fn complete(
        &mut self,
        root: &impl Dir,
        error: Option<&Arc<io::Error>>,
        is_direct: bool,
    ) {
        debug_assert!(
            error.is_some() || self.separate_flushes.is_empty(),
            "a batch succeeds before {} flushes beside it",
            self.separate_flushes.len()
        );
        if let Some(error) = error.filter(|_| self.is_empty()) {
            warn(Survived::JournalMark, &root.path(NAMES[self.file]), error);
        }
        for (ticket, failed) in &mut self.tickets {
            let of_batch = || {
                error.map(|error| FlushError {
                    path: root.path(NAMES[self.file]),
                    source: io::Error::new(error.kind(), error.clone()),
                })
            };
            ticket
                .direct_flushes
                .fetch_add(is_direct.into(), Ordering::Relaxed);
            ticket.count_down(failed.take().or_else(of_batch));
        }
    }

    /// Wakes the logs of a completed batch.
    pub(super) fn wake_logs(&mut self) {
        self.tickets.drain(..).for_each(|(ticket, _)| ticket.wake());
    }
}
