//! The append stage: writes batches to the log and flushes them. Reads ring 3.
//!
//! A turn writes everything that waits in the ring, and then starts one flush for all those writes.
//! Entries that arrive while a flush runs are written at once, so that the network stage can send
//! them from the mapped log, and join the next flush: group commit. Where the log allows, the next
//! flush begins beside the running flushes. A failed write or flush is final: the node stops.
//!
//! Each caller of [`Append::write`] says what its thread may [wait](Wait) for.
//!
//! The stage also stores the commit index, by a write without a flush: at intervals, and before an
//! idle sync ([`Log::sync_idle`]) or the close of the log.
//!
//! Invariant: `durable_write` reaches `n` only after finished flushes have covered every write up
//! to `n`. [`Append::publish`] asserts that for the last write, and the simulator's check "promises
//! are durable" compares each vote and acknowledgement with the disk.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use ringbuf::{Receiver, RingSet, Take, Waker};
use storage::{Dir, FlushState, FlushTime, Log, StorageError, Vote};

use crate::error::Fault;
use crate::flow::links::context::Context;
use crate::flow::links::handoff::space_signals::SpaceNews;
use crate::flow::links::rings::{LogOperation, LogWrite, bit};
use crate::flow::links::shared::watermarks::AppendWatermarks;
use crate::flow::links::shared::{Shared, Stop};
use crate::lazy_deque::LazyDeque;
use crate::request::latency::Stamp;
use crate::util::clock::micros;

/// How long after the last write the idle sync begins: the tail marker then says that all entries
/// are durable.
const IDLE_SYNC_AFTER_US: u64 = 50_000;

/// The interval at which the commit index is stored while the log is too busy for an idle sync. A
/// killed process forgets the commits of this time. No commit wakes the stage, so the stage is
/// polled at this interval while the log ends with entries that are not known as committed.
const SAVE_COMMIT_US: u64 = 250_000;

/// After so many bytes the stage checks whether the next segment has found free space.
const CHECK_SPACE_BYTES: usize = 64 << 10;
/// The owner of the space hears of the log's growth so many times in each segment, or in each
/// interval between snapshots if the interval is shorter.
const REPORTS_PER_UNIT: u64 = 4;

/// A quick flush takes less than this fraction of an election timeout.
const QUICK_FRACTION: u64 = 50;
/// How long the disk counts as quick after a quick flush. Later the log's pages may have left the
/// cache.
const QUICK_FOR_US: u64 = 5_000_000;

/// What a thread may wait for, or what a write may have to wait for. Each variant includes the
/// earlier variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wait {
    /// Nothing: the write is a copy into the page cache of a quick disk.
    Never,
    /// A single request of the disk.
    Disk,
    /// Whole flushes, as for a new segment or a truncation.
    Flushes,
}

pub(crate) struct Append<D: Dir> {
    log: Log<D>,
    writes: Receiver<LogWrite>,
    watermarks: AppendWatermarks,
    shared: Arc<Shared>,
    wakers: AppendWakers,
    /// Number of the last write that the log has taken.
    written: u64,
    /// Oldest first.
    running: LazyDeque<RunningFlush>,
    flush_time: FlushTime,
    /// See [`Append::is_disk_quick`].
    quick_flush_us: u64,
    quick_until_us: u64,
    last_work_us: u64,
    /// When the commit index is stored next.
    save_commit_at_us: u64,
    is_idle_synced: bool,
    /// The only running flush is an idle sync.
    is_idle_syncing: bool,
    /// Bytes appended since the last check of the next segment, and whether the disk was full then.
    unchecked_bytes: usize,
    shortage: Option<SpaceNews>,
    has_long_segments: bool,
    /// The growth of the log since the last report, in units of [`CHECK_SPACE_BYTES`].
    unreported_checks: u32,
    checks_per_report: u32,
}

#[derive(Clone, Copy)]
struct RunningFlush {
    /// Number of the last write that the flush covers.
    covers: u64,
    began_us: u64,
}

/// The stages that wait for writes or flushes.
struct AppendWakers {
    consensus: Waker,
    network: Waker,
    apply: Waker,
}

impl<D: Dir> Append<D> {
    pub(crate) fn new(
        context: Context<'_, D>,
        shared: Arc<Shared>,
        writes: Receiver<LogWrite>,
        mut watermarks: AppendWatermarks,
    ) -> Self {
        let Context {
            mut log,
            wakers,
            config,
            ..
        } = context;
        log.allow_deferred_flushes();
        watermarks.set_durable(log.durable());
        watermarks.set_first(log.first());
        let every_bytes = config.group.snapshot_every_bytes.unwrap_or(u64::MAX);
        let unit_bytes = config.group.segment_bytes.min(every_bytes);
        Self {
            log,
            writes,
            watermarks,
            shared,
            wakers: AppendWakers {
                consensus: wakers.consensus,
                network: RingSet::of(&wakers.network).waker(bit::SEND_BULK),
                apply: wakers.apply,
            },
            written: 0,
            running: LazyDeque::default(),
            quick_flush_us: micros(config.group.election_timeout) / QUICK_FRACTION,
            flush_time: FlushTime::default(),
            quick_until_us: 0,
            last_work_us: 0,
            save_commit_at_us: 0,
            is_idle_synced: true,
            is_idle_syncing: false,
            unchecked_bytes: 0,
            shortage: None,
            has_long_segments: config.group.has_long_segments(),
            unreported_checks: 0,
            checks_per_report: (unit_bytes / REPORTS_PER_UNIT / CHECK_SPACE_BYTES as u64) as u32,
        }
    }

    /// Completes the flushes that have ended. An error, here and below, stops the node.
    pub(crate) fn finish(&mut self, now_us: u64) -> Result<usize, Fault> {
        let is_idle_syncing = self.is_idle_syncing;
        let work = self.finish_flushes(Log::poll_flush).map_err(fault)?;
        if !is_idle_syncing {
            self.note(work, now_us);
        }
        Ok(work)
    }

    /// Writes the batches that wait in the ring, and stops before a write that may wait for more
    /// than is `allowed`. Returns the number of writes, and the wait that the caller has to allow
    /// for the next step, or [`Wait::Never`].
    pub(crate) fn write(&mut self, now_us: u64, allowed: Wait) -> Result<(usize, Wait), Fault> {
        let is_quick = self.is_disk_quick(now_us);
        if !is_quick && allowed == Wait::Never {
            let is_due = self.is_flush_due(now_us) || !self.writes.is_empty();
            return Ok((0, if is_due { Wait::Disk } else { Wait::Never }));
        }
        self.log.set_prefault(!is_quick);
        let last = self.log.last();
        let mut needed = Wait::Never;
        let written = self.write_entries(|log, write| match wait_for(log, write) {
            Wait::Never => true,
            // The entries that were just written get their flush before any wait.
            _ if log.last() != last => false,
            wait if wait > allowed => {
                needed = wait;
                false
            }
            _ => true,
        });
        let work = written.map_err(fault)?;
        self.note(work, now_us);
        Ok((work, needed))
    }

    fn is_flush_due(&self, now_us: u64) -> bool {
        !self.flushing() && self.log.is_dirty() || now_us >= self.deadline_us()
    }

    /// Whether the disk is known to be quick. Even a write to the page cache can wait for a
    /// request of the disk: for the rest of a page, or for the file system's journal.
    pub(crate) fn is_disk_quick(&self, now_us: u64) -> bool {
        let is_young = |flush: &RunningFlush| now_us < flush.began_us + self.quick_flush_us;
        now_us < self.quick_until_us && self.running.front().is_none_or(is_young)
    }

    /// Starts a flush of everything written, unless the running flushes have to end first.
    pub(crate) fn flush(&mut self, now_us: u64) -> Result<usize, Fault> {
        let work = self.begin_flush(now_us).map_err(fault)?;
        self.note(work, now_us);
        Ok(work)
    }

    fn note(&mut self, work: usize, now_us: u64) {
        if work > 0 {
            self.last_work_us = now_us;
            self.is_idle_synced = false;
        }
    }

    fn begin_flush(&mut self, now_us: u64) -> Result<usize, StorageError> {
        if now_us >= self.save_commit_at_us && (!self.flushing() || self.log.flushes_overlap()) {
            self.save_commit_at_us = now_us + SAVE_COMMIT_US;
            self.save_commit()?;
        }
        if self.log.start_overlapping_flush()? {
            self.add_flush(now_us);
            self.is_idle_syncing = false;
            // A flush backend that does not wait for a device has finished by now.
            return Ok(1 + self.finish_flushes(Log::poll_flush)?);
        }
        if !self.flushing() && !self.is_idle_synced && now_us >= self.idle_sync_at() {
            self.save_commit()?;
            self.is_idle_synced = true;
            if self.log.start_idle_sync()? {
                self.add_flush(now_us);
                self.is_idle_syncing = true;
            }
        }
        Ok(0)
    }

    fn add_flush(&mut self, began_us: u64) {
        let covers = self.written;
        self.running.push_back(RunningFlush { covers, began_us });
        self.watermarks.set_overlap(self.log.flushes_overlap());
    }

    /// Stores a commit index that has risen. The log then needs another idle sync.
    #[cold]
    fn save_commit(&mut self) -> Result<(), StorageError> {
        // Read in this order: a snapshot is announced before its index is published as committed.
        let committed = self.shared.watermarks.committed.get();
        let restore = self.shared.watermarks.restore.get();
        // Until a snapshot has replaced the log, the log may hold another leader's entries.
        if restore < self.log.first() && self.log.save_commit(committed)? {
            self.is_idle_synced = false;
        }
        Ok(())
    }

    fn write_entries(
        &mut self,
        mut admits: impl FnMut(&Log<D>, &LogWrite) -> bool,
    ) -> Result<usize, StorageError> {
        let log = &mut self.log;
        let before = log.last();
        let written = &mut self.written;
        let unchecked_bytes = &mut self.unchecked_bytes;
        let mut failed = None;
        let taken = self.writes.drain_while(64, |write| {
            if !admits(log, write) {
                return Take::Stop;
            }
            let done = match write.operation {
                LogOperation::Append { first, last } => {
                    *unchecked_bytes += write.bytes.len();
                    log.append(&write.bytes, first, last)
                }
                LogOperation::Truncate { after } => log.truncate_after(after),
                LogOperation::Vote { term, vote } => log.save_vote(Vote {
                    term,
                    voted_for: vote,
                }),
                LogOperation::Install { index, term } => log.reset_to(index, term),
                // The refetched entries precede this write in the ring, and so are durable first.
                LogOperation::LossRecovered => log.end_loss_recovery(),
                LogOperation::Lost { upto, term } => log.lost_records(upto, term),
                LogOperation::Purge { before } => log.purge_before(before).map(drop),
                LogOperation::Nothing => Ok(()),
            };
            match done {
                Ok(()) if !write.operation.has_number() => Take::Taken,
                Ok(()) => {
                    assert!(*written < write.seq, "write {} after {written}", write.seq);
                    *written = write.seq;
                    Take::Taken
                }
                Err(error) => {
                    failed = Some(error);
                    Take::Stop
                }
            }
        });
        if taken > 0 {
            let last = self.log.last();
            self.shared.requests.hops.pass(Stamp::Written, last);
            self.watermarks.set_first(self.log.first());
            // An append to a peer may wait for these entries, and so may a follower's commit.
            // Either this thread sees the slot or the commit, or the other stage sees the entries:
            // both fence in between.
            fence(Ordering::SeqCst);
            if self.shared.has_bulk_to_send() {
                self.wakers.network.wake();
            }
            if self.shared.watermarks.committed.get() > before {
                self.wakers.apply.wake();
            }
        }
        if self.unchecked_bytes >= CHECK_SPACE_BYTES {
            self.check_space();
        }
        failed.map_or(Ok(taken), Err)
    }

    /// Reports the growth of the log. Reports a full disk once for each attempt, while the segment
    /// in use still has space.
    #[cold]
    fn check_space(&mut self) {
        self.unreported_checks += (self.unchecked_bytes / CHECK_SPACE_BYTES) as u32;
        self.unchecked_bytes %= CHECK_SPACE_BYTES;
        let error = self.log.preallocation_error();
        let is_full = error.is_some_and(StorageError::is_disk_full);
        let news = if self.has_long_segments && self.log.retries_preallocation() {
            SpaceNews::SegmentRefused
        } else {
            SpaceNews::LogFull
        };
        if is_full && self.shortage != Some(news) {
            self.shared.space.announce(news);
        }
        if self.unreported_checks >= self.checks_per_report {
            self.unreported_checks = 0;
            self.shared.space.announce(SpaceNews::LogGrown);
        }
        self.shortage = is_full.then_some(news);
    }

    /// Publishes the flushes that have ended, and returns their number.
    fn finish_flushes(
        &mut self,
        poll: fn(&mut Log<D>) -> Result<FlushState, StorageError>,
    ) -> Result<usize, StorageError> {
        let before = self.running.len();
        while let Some(&flush) = self.running.front()
            && poll(&mut self.log)? != FlushState::Running
        {
            self.running.pop_front();
            self.publish(flush);
        }
        Ok(before - self.running.len())
    }

    fn publish(&mut self, RunningFlush { covers, began_us }: RunningFlush) {
        self.is_idle_syncing = false;
        let took_us = self.log.take_flush_time().map(micros);
        let is_quick = took_us.is_some_and(|took_us| took_us < self.quick_flush_us);
        self.quick_until_us = if is_quick { began_us + QUICK_FOR_US } else { 0 };
        let watermarks = &mut self.watermarks;
        let known = &self.shared.watermarks;
        let (before, written) = (known.durable.get(), known.durable_write.get());
        let durable = self.log.durable();
        debug_assert!(
            covers < self.written || durable == self.log.last(),
            "the last write, {covers}, is flushed, but the log is durable only up to {durable}"
        );
        watermarks.set_durable(durable);
        self.shared.requests.hops.pass(Stamp::Flushed, durable);
        let entries = durable.saturating_sub(before);
        watermarks.count_flush(entries, took_us);
        if entries > 0 {
            // By the node's clock, since the log reads the real clock in most simulated runs.
            let now_us = self.shared.clock.now_us();
            self.flush_time.count(now_us.saturating_sub(began_us));
            watermarks.set_flush_time(self.flush_time);
        }
        watermarks.set_direct_flushes(self.log.direct_flushes());
        if covers > written {
            watermarks.set_durable_write(covers);
            self.wakers.consensus.wake();
        }
    }

    /// When to begin the idle sync if no other write arrives.
    fn idle_sync_at(&self) -> u64 {
        self.last_work_us + IDLE_SYNC_AFTER_US
    }

    /// When this stage next has work without any input.
    pub(crate) fn deadline_us(&self) -> u64 {
        if self.flushing() {
            u64::MAX
        } else if !self.is_idle_synced {
            self.idle_sync_at()
        } else if self.log.committed() < self.log.last() {
            self.save_commit_at_us
        } else {
            u64::MAX
        }
    }

    /// Releases the memory of log pages that were read.
    pub(crate) fn release_memory(&mut self) {
        self.running.release_memory();
        self.log.unload();
    }

    /// The log, for the simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn log(&self) -> &Log<D> {
        &self.log
    }

    /// Whether entries wait to be written.
    #[cfg(feature = "sim")]
    pub(crate) fn has_entries(&mut self) -> bool {
        !self.writes.is_empty()
    }

    pub(crate) fn consensus_waker(&self) -> Waker {
        self.wakers.consensus.clone()
    }

    pub(crate) fn consensus_has_ended(&self) -> bool {
        self.shared.consensus.has_ended()
    }

    pub(crate) fn flushing(&self) -> bool {
        !self.running.is_empty()
    }

    pub(crate) fn has_work(&mut self) -> bool {
        // A flush may have ended since the last poll, when its wake-up found this thread awake. The
        // log keeps an error and returns the error again at the next turn.
        !self.writes.is_empty() || !matches!(self.finish_flushes(Log::poll_flush), Ok(0))
    }

    /// Writes and flushes everything that is left, and ends with an idle sync.
    pub(crate) fn close(&mut self) -> Result<(), Fault> {
        self.drain_all().map_err(fault)
    }

    /// Closes the stage if the node is draining. An error fails the group.
    pub(crate) fn close_or_fail(&mut self) {
        if self.shared.stop() == Stop::Drain
            && let Err(fault) = self.close()
        {
            self.shared.fail(fault);
        }
    }

    fn drain_all(&mut self) -> Result<(), StorageError> {
        loop {
            self.finish_flushes(Log::wait_flush)?;
            let taken = self.write_entries(|_, _| true)?;
            if self.log.start_flush()? {
                self.add_flush(self.last_work_us);
            } else if taken == 0 {
                self.save_commit()?;
                return self.log.sync_idle();
            }
        }
    }
}

/// What a write may have to wait for, even on a quick disk.
fn wait_for<D: Dir>(log: &Log<D>, write: &LogWrite) -> Wait {
    match write.operation {
        LogOperation::Append { .. } if log.appends_in_place(write.bytes.len()) => Wait::Never,
        LogOperation::Nothing => Wait::Never,
        // A vote joins the next flush, and a purge is queued.
        LogOperation::Vote { .. } | LogOperation::Purge { .. } => Wait::Disk,
        _ => Wait::Flushes,
    }
}

fn fault(error: StorageError) -> Fault {
    Fault::Storage(error)
}
