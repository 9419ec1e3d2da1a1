//! The append stage: writes batches to the log and flushes them. Reads ring 3.
//!
//! A turn writes everything that waits in the ring and then starts one flush for all of it. Entries
//! that arrive while a flush runs are written at once, so that the network stage can send them from
//! the mapped log, and join the next flush: group commit. A failed write or flush is final: the
//! node stops.
//!
//! The stage also stores the commit index, by a write without a flush: at intervals, and before the
//! log settles or closes.
//!
//! Invariant: `durable_write` reaches `n` only after finished flushes have covered every write up
//! to `n`.

use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use ringbuf::{Receiver, Take, Waker};
use storage::{Dir, FlushState, Log, StorageError, Vote};

use crate::error::Fault;
use crate::flow::context::Context;
use crate::flow::rings::{LogOperation, LogWrite};
use crate::flow::shared::watermarks::AppendWatermarks;
use crate::flow::shared::{Shared, Stop};
use crate::request::latency::Stamp;
use crate::util::clock::micros;

/// How long after the last write the log is settled: its tail marker then says that all of it is
/// durable.
const SETTLE_AFTER_US: u64 = 50_000;

/// The interval at which the commit index is stored while the log does not settle. A killed process
/// forgets the commits of this time. No commit wakes the stage, so it also polls at this interval
/// while the log ends with entries that are not known as committed.
const SAVE_COMMIT_US: u64 = 250_000;

/// After so many bytes the stage looks whether the next segment has found room.
const CHECK_SPACE_BYTES: usize = 64 << 10;

pub(crate) struct Append<D: Dir> {
    log: Log<D>,
    writes: Receiver<LogWrite>,
    watermarks: AppendWatermarks,
    shared: Arc<Shared>,
    wakers: AppendWakers,
    /// Number of the last write that the log has taken.
    written: u64,
    /// Number of the last write that the running flush covers; `None` while no flush runs.
    covered: Option<u64>,
    last_work_us: u64,
    /// When the commit index is stored next.
    save_commit_at_us: u64,
    settled: bool,
    /// The running flush settles the log.
    settling: bool,
    /// Bytes appended since the last look at the next segment, and whether the disk was full then.
    unchecked_bytes: usize,
    is_disk_full: bool,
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
        let Context { log, wakers, .. } = context;
        watermarks.set_durable(log.durable());
        watermarks.set_first(log.first());
        Self {
            log,
            writes,
            watermarks,
            shared,
            wakers: AppendWakers {
                consensus: wakers.consensus,
                network: wakers.network,
                apply: wakers.apply,
            },
            written: 0,
            covered: None,
            last_work_us: 0,
            save_commit_at_us: 0,
            settled: true,
            settling: false,
            unchecked_bytes: 0,
            is_disk_full: false,
        }
    }

    /// Completes the running flush if it has ended. An error, here and below, stops the node.
    pub(crate) fn finish(&mut self, now_us: u64) -> Result<usize, Fault> {
        let settling = self.settling;
        let work = self.finish_flush().map_err(fault)?;
        if !settling {
            self.note(work, now_us);
        }
        Ok(work)
    }

    /// Writes the batches that wait in the ring.
    pub(crate) fn write(&mut self, now_us: u64) -> Result<usize, Fault> {
        let work = self.write_entries().map_err(fault)?;
        self.note(work, now_us);
        Ok(work)
    }

    /// Starts a flush of everything written, unless one runs.
    pub(crate) fn flush(&mut self, now_us: u64) -> Result<usize, Fault> {
        let work = self.begin_flush(now_us).map_err(fault)?;
        self.note(work, now_us);
        Ok(work)
    }

    fn note(&mut self, work: usize, now_us: u64) {
        if work > 0 {
            self.last_work_us = now_us;
            self.settled = false;
        }
    }

    fn begin_flush(&mut self, now_us: u64) -> Result<usize, StorageError> {
        if self.covered.is_some() {
            return Ok(0);
        }
        if now_us >= self.save_commit_at_us {
            self.save_commit_at_us = now_us + SAVE_COMMIT_US;
            self.save_commit()?;
        }
        if self.log.start_flush()? {
            self.covered = Some(self.written);
            // A backend that does not wait for a device has finished by now.
            return Ok(1 + self.finish_flush()?);
        }
        if !self.settled && now_us >= self.settle_at() {
            self.save_commit()?;
            self.settled = true;
            if self.log.start_settle()? {
                self.covered = Some(self.written);
                self.settling = true;
            }
        }
        Ok(0)
    }

    /// Stores the commit index if it has risen. The log then has to settle again.
    #[cold]
    fn save_commit(&mut self) -> Result<(), StorageError> {
        // Read in this order: a snapshot is announced before its index is published as committed.
        let committed = self.shared.watermarks.committed.get();
        let restore = self.shared.watermarks.restore.get();
        // Until a snapshot has replaced the log, that may hold another leader's entries.
        if restore < self.log.first() && self.log.save_commit(committed)? {
            self.settled = false;
        }
        Ok(())
    }

    fn write_entries(&mut self) -> Result<usize, StorageError> {
        let log = &mut self.log;
        let before = log.last();
        let written = &mut self.written;
        let unchecked_bytes = &mut self.unchecked_bytes;
        let mut failed = None;
        let taken = self.writes.drain_while(64, |write| {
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
                // The refetched entries precede this in the ring, so they are durable first.
                LogOperation::Healed => log.healed(),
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
            self.shared.hops.pass(Stamp::Written, last);
            self.watermarks.set_first(self.log.first());
            self.wakers.network.wake(); // It may hold appends that waited for these entries.
            // A follower may learn of a commit before it has written the entries. Either this
            // thread sees the commit, or the apply stage, woken after the commit, sees the entries:
            // both sides fence in between.
            fence(Ordering::SeqCst);
            if self.shared.watermarks.committed.get() > before {
                self.wakers.apply.wake();
            }
        }
        if self.unchecked_bytes >= CHECK_SPACE_BYTES {
            self.check_space();
        }
        failed.map_or(Ok(taken), Err)
    }

    /// Reports a full disk once for each segment, while the one in use still has room.
    #[cold]
    fn check_space(&mut self) {
        self.unchecked_bytes = 0;
        let error = self.log.preallocation_error();
        let is_full = error.is_some_and(StorageError::is_disk_full);
        if is_full && !self.is_disk_full {
            self.shared.handoff.report_full_disk();
        }
        self.is_disk_full = is_full;
    }

    fn finish_flush(&mut self) -> Result<usize, StorageError> {
        let Some(covered) = self.covered else {
            return Ok(0);
        };
        if self.log.poll_flush()? == FlushState::Running {
            return Ok(0);
        }
        self.covered = None;
        self.settling = false;
        let watermarks = &mut self.watermarks;
        let known = &self.shared.watermarks;
        let (before, written) = (known.durable.get(), known.durable_write.get());
        let durable = self.log.durable();
        watermarks.set_durable(durable);
        self.shared.hops.pass(Stamp::Flushed, durable);
        let entries = durable.saturating_sub(before);
        watermarks.count_flush(entries, self.log.take_flush_time().map(micros));
        watermarks.set_direct_flushes(self.log.direct_flushes());
        if covered > written {
            watermarks.set_durable_write(covered);
            self.wakers.consensus.wake();
        }
        Ok(1)
    }

    /// When to settle the log if no other write arrives.
    fn settle_at(&self) -> u64 {
        self.last_work_us + SETTLE_AFTER_US
    }

    /// When this stage next has work without any input.
    pub(crate) fn deadline_us(&self) -> u64 {
        if self.covered.is_some() {
            u64::MAX
        } else if !self.settled {
            self.settle_at()
        } else if self.log.committed() < self.log.last() {
            self.save_commit_at_us
        } else {
            u64::MAX
        }
    }

    /// Gives back the memory of log pages that were read.
    pub(crate) fn release_memory(&mut self) {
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

    pub(crate) fn consensus_has_ended(&self) -> bool {
        self.shared.consensus_has_ended()
    }

    pub(crate) fn flushing(&self) -> bool {
        self.covered.is_some()
    }

    pub(crate) fn has_work(&mut self) -> bool {
        // A flush may have ended since the last poll, when its wake-up found this thread awake. The
        // log keeps an error and returns it again at the next turn.
        !self.writes.is_empty() || !matches!(self.finish_flush(), Ok(0))
    }

    /// Writes and flushes everything that is left, and settles the log.
    pub(crate) fn close(&mut self) -> Result<(), Fault> {
        self.drain_all().map_err(fault)
    }

    /// Closes the stage on its own thread, if the node is draining.
    pub(crate) fn close_or_fail(&mut self) {
        if self.shared.stop() == Stop::Drain
            && let Err(fault) = self.close()
        {
            self.shared.fail(fault);
        }
    }

    fn drain_all(&mut self) -> Result<(), StorageError> {
        loop {
            if self.covered.is_some() {
                self.log.wait_flush()?;
                self.finish_flush()?;
            }
            let taken = self.write_entries()?;
            if self.log.start_flush()? {
                self.covered = Some(self.written);
            } else if taken == 0 {
                self.save_commit()?;
                return self.log.settle();
            }
        }
    }
}

fn fault(error: StorageError) -> Fault {
    Fault::Storage(error)
}
