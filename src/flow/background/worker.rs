//! The background worker: writes, verifies and restores snapshots, and runs the scrubber.
//!
//! 1. The apply stage captures the state, which is fast, hands it over here, and continues.
//! 2. The snapshot is written, flushed, named, and read back from the disk.
//! 3. Only then does the consensus stage learn how far the log may be compacted.
//!
//! On a disk that is short of space, only the newest snapshot and the log after it are kept, and a
//! snapshot is taken early.
//!
//! A failure here, such as a full disk or an error of the state machine, shows in the status and
//! costs only this snapshot. To restore a snapshot, the worker gets the state machine itself, since
//! that may take long.
//!
//! A state on disk is not copied: the worker waits until its checkpoint is durable, and writes a
//! snapshot that only marks it.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use ringbuf::Waker;
use storage::record::encoded_len;
use storage::{
    Dir, Extent, Reclaim, SnapshotFile, SnapshotId, SnapshotPayload, Snapshots, StorageError,
};

use crate::config::group::GroupConfig;
use crate::config::start::StartOptions;
use crate::error::{Fault, StateMachineError};
use crate::flow::background::restore::{open, restore};
use crate::flow::background::scrubber::{Damage, ScrubEvent, Scrubber, verify};
use crate::flow::context::Context;
use crate::flow::handoff::repair_request::RepairRequest;
use crate::flow::handoff::{Capture, Job, Returned};
use crate::flow::shared::slow_calls::MachineCall;
use crate::flow::shared::watermarks::BackgroundWatermarks;
use crate::flow::shared::{Shared, Stop};
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::state_machine::StateMachine;
use crate::state_machine::call::attempt;
use crate::types::Index;
use crate::util::panic::text;
use crate::util::rate_limit::Pace;

/// How often the worker checks that the directory still exists under its path.
const CHECK_DIRECTORY_US: u64 = 2_000_000;

pub(crate) struct BackgroundWorker<D: Dir> {
    snapshots: Snapshots<D>,
    shared: Arc<Shared>,
    consensus: Waker,
    watermarks: BackgroundWatermarks,
    /// Entries before the newest snapshot that stay in the log for slow followers, and about how
    /// many bytes they may have.
    trailing_entries: u64,
    trailing_bytes: u64,
    extent: Extent,
    segment_bytes: u64,
    /// See [`headroom`].
    headroom: u64,
    /// The log has found no room for its next segment, and no snapshot was taken since. Also shows
    /// a quota, which free space does not.
    is_disk_full: bool,
    scrubber: Scrubber<D>,
    /// Pruned snapshots whose space is not freed yet.
    pruned: Reclaim<D>,
    reclaim_due_us: u64,
    /// The log is damaged before this index: a snapshot is to supersede it. 0: no damage.
    damaged_upto: Index,
    /// The last snapshot that this worker has restored. The apply stage publishes it only later.
    restored: Index,
    /// Set by the first turn, which looks at the snapshots of earlier processes.
    has_started: bool,
    check_due_us: u64,
}

impl<D: Dir> BackgroundWorker<D> {
    pub(crate) fn new(
        context: &Context<'_, D>,
        shared: Arc<Shared>,
        watermarks: BackgroundWatermarks,
        repair_request: Arc<RepairRequest>,
    ) -> Self {
        let Context { config, log, .. } = context;
        let snapshots = log.snapshots();
        let headroom = headroom(&config.group, context.options);
        snapshots.set_headroom(headroom);
        let now_us = shared.clock.now_us();
        let mut worker = Self {
            scrubber: Scrubber::new(
                log.scrub(),
                snapshots.clone(),
                repair_request,
                config,
                now_us,
            ),
            pruned: Reclaim::default(),
            reclaim_due_us: 0,
            damaged_upto: 0,
            restored: 0,
            snapshots,
            shared,
            consensus: context.wakers.consensus.clone(),
            watermarks,
            trailing_entries: config.group.trailing_entries,
            trailing_bytes: config.group.snapshot_every_bytes.unwrap_or(u64::MAX),
            extent: log.extent(),
            segment_bytes: config.group.segment_bytes,
            headroom,
            is_disk_full: false,
            has_started: false,
            // A directory in memory cannot disappear.
            check_due_us: if D::BACKGROUND { now_us } else { u64::MAX },
        };
        // Before any stage runs: the first entry may need a new segment.
        worker.make_room();
        worker
    }

    /// Does one job, or some maintenance.
    #[cfg(feature = "sim")]
    pub(crate) fn poll(&mut self, now_us: u64) -> usize {
        if self.has_job(now_us) {
            self.run_job(now_us)
        } else {
            self.maintain(now_us)
        }
    }

    /// Whether there is work that may take long: a snapshot to write, restore or verify.
    pub(crate) fn has_job(&self, now_us: u64) -> bool {
        let handoff = &self.shared.handoff;
        let is_due = handoff.has_jobs() || handoff.has_doubts();
        self.has_started && (is_due || self.scrubber.reads_snapshot(now_us))
    }

    /// Does one such job.
    pub(crate) fn run_job(&mut self, now_us: u64) -> usize {
        match self.shared.handoff.next_job() {
            Some(Job::Take(capture)) => {
                let (index, caller) = (capture.meta.index, capture.caller);
                let has_state = capture.state.is_some();
                let taken = self.take(*capture);
                if taken.is_err() {
                    self.make_room(); // For the next attempt.
                }
                self.is_disk_full = false;
                self.snapshots.set_headroom(self.headroom);
                if has_state {
                    self.shared.end_want_of_state();
                }
                // Before the caller is answered: it may request the next one.
                self.shared.handoff.taken();
                self.report_taken(index, taken, caller);
            }
            Some(Job::Restore { machine, index }) => {
                let returned = self.restore(machine, index);
                if let Ok((state, _)) = &returned.outcome {
                    self.restored = state.index;
                }
                self.prune();
                self.shared.handoff.return_machine(returned);
            }
            None => match self.shared.handoff.next_doubt() {
                Some(id) => self.verify(id),
                None => return self.scrub(now_us),
            },
        }
        1
    }

    /// Does what is due and takes only moments.
    pub(crate) fn maintain(&mut self, now_us: u64) -> usize {
        let is_first = !std::mem::replace(&mut self.has_started, true);
        if is_first {
            self.prune();
        }
        if self.shared.handoff.take_full_disk() {
            self.on_full_disk();
            return 1;
        }
        self.check_directory(now_us);
        self.remove_old_notes();
        let work = usize::from(is_first) + self.reclaim(now_us);
        if self.scrubber.reads_snapshot(now_us) {
            work
        } else {
            work + self.scrub(now_us)
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.shared.clock.now_us()
    }

    /// Frees a piece of the pruned snapshots.
    fn reclaim(&mut self, now_us: u64) -> usize {
        if self.pruned.is_empty() || now_us < self.reclaim_due_us {
            return 0;
        }
        self.pruned.reclaim();
        self.reclaim_due_us = self.now_us() + self.pruned.book_pause_us();
        1
    }

    fn scrub(&mut self, now_us: u64) -> usize {
        if now_us < self.scrubber.due_us() && !self.scrubber.is_answered() {
            return 0;
        }
        let (node, group) = self.shared.ids();
        let report = &self.shared.report;
        match self.scrubber.step(now_us, &self.shared) {
            None => {}
            Some(ScrubEvent::Missing(path)) => {
                let why = "it was removed while the node was running";
                let lost = StorageError::Io {
                    op: "find",
                    path,
                    offset: None,
                    source: Arc::new(io::Error::new(io::ErrorKind::NotFound, why)),
                };
                self.shared.fail(Fault::DirectoryLost(lost));
            }
            Some(ScrubEvent::Found(what)) => {
                tracing::error!(
                    node,
                    group,
                    "damage found, fetching the records from the peers: {what}"
                );
                report.snapshots().damage = Some(what);
            }
            Some(ScrubEvent::Repaired(what)) => {
                tracing::warn!(node, group, "repaired: {what}");
                report.snapshots().damage = None;
                let mut repairs = report.repairs();
                repairs.repaired += 1;
                repairs.last = Some(format!("repaired: {what}"));
            }
            Some(ScrubEvent::Damaged(Damage { upto, what })) => {
                tracing::error!(
                    node,
                    group,
                    "damage found, a snapshot will supersede it: {what}. If snapshots are unsupported: {}",
                    report.advice_on_damage()
                );
                report.repairs().last = Some(what.clone());
                report.snapshots().damage = Some(what);
                self.damaged_upto = self.damaged_upto.max(upto);
                if self.newest_if_applied().is_some_and(|id| id.index >= upto) {
                    self.prune();
                } else {
                    self.shared.handoff.want();
                }
            }
        }
        1
    }

    /// Stops the node if its directory was removed or unmounted: entries acknowledged from then on
    /// would be lost.
    fn check_directory(&mut self, now_us: u64) {
        if now_us < self.check_due_us {
            return;
        }
        self.check_due_us = now_us + CHECK_DIRECTORY_US;
        if let Err(error) = self.snapshots.check_directory() {
            self.shared.fail(Fault::DirectoryLost(error));
        }
    }

    pub(crate) fn deadline_us(&self) -> u64 {
        let reclaim_us = if self.pruned.is_empty() {
            u64::MAX
        } else {
            self.reclaim_due_us
        };
        let scrub_us = self.scrubber.due_us();
        scrub_us.min(reclaim_us).min(self.check_due_us)
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.has_started
            || self.shared.handoff.has_jobs()
            || self.shared.handoff.has_doubts()
            || self.shared.handoff.has_full_disk()
            || self.scrubber.is_answered()
    }

    fn take(&mut self, capture: Capture) -> io::Result<SnapshotId> {
        let Capture {
            meta,
            flush,
            notes,
            state,
            ..
        } = capture;
        if let Err(failure) = flush.map_or(Ok(()), attempt) {
            // A second flush may succeed although the system has dropped the data.
            let error = StateMachineError::new("save_checkpoint", meta.index, failure);
            self.shared.fail(Fault::StateMachine(error.clone()));
            return Err(io::Error::other(error));
        }
        self.shared.flush_notes(notes).map_err(io::Error::other)?;
        let payload = match &state {
            Some((preamble, _)) => preamble.payload,
            None => SnapshotPayload::Checkpoint,
        };
        self.pruned.reclaim_all(); // Otherwise snapshots in quick succession would fill the disk.
        let file = self.snapshots.create_with(&meta, payload);
        let mut out = Paced {
            file: file.map_err(io::Error::other)?,
            pace: self.shared.budgets.writing.pace(&self.shared.clock),
            shared: &self.shared,
            written: 0,
        };
        if let Some((preamble, writer)) = state {
            out.write_all(&preamble.bytes)?;
            catch_unwind(AssertUnwindSafe(|| writer(&mut out))).unwrap_or_else(|panic| {
                let text = text(&*panic);
                Err(io::Error::other(format!(
                    "the snapshot writer panicked: {text}"
                )))
            })?;
        }
        let Paced { file, .. } = { out };
        let id = file.finish().map_err(io::Error::other)?;
        if let Err(error) = self.read_back(id) {
            self.snapshots.reject(id).map_err(io::Error::other)?;
            return Err(io::Error::other(error));
        }
        self.prune();
        Ok(id)
    }

    /// Removes the notes of the entries that the log has dropped.
    fn remove_old_notes(&self) {
        let first = self.shared.watermarks.first.get();
        if let Err(error) = self.shared.subscribers.notes.remove_before(first) {
            let (node, group) = self.shared.ids();
            tracing::warn!(node, group, "old files of the feed not removed: {error}");
        }
    }

    /// Verifies a snapshot on the disk, not in the page cache.
    fn read_back(&self, id: SnapshotId) -> Result<(), StorageError> {
        let shared = &self.shared;
        let mut pace = shared.budgets.writing.pace(&shared.clock);
        let wait = |bytes| pace.wait(bytes, || shared.is_stopping());
        verify(&self.snapshots, id, shared, wait)
    }

    /// Verifies a snapshot that may be bad. A bad one is set aside, and another one taken.
    fn verify(&mut self, id: SnapshotId) {
        let (node, group) = self.shared.ids();
        if !self.snapshots.list().contains(&id) {
            return; // Pruned or set aside meanwhile.
        }
        let read = self.read_back(id);
        if read.as_ref().is_err_and(StorageError::is_exhausted) {
            return; // Out of memory or descriptors: that says nothing about the file.
        }
        let Err(error) = read else {
            tracing::info!(node, group, "snapshot {id} verified: it is intact");
            return;
        };
        let what = match self.snapshots.reject(id) {
            Ok(_) => format!("snapshot {id} set aside, another one is taken: {error}"),
            Err(failed) => {
                format!("snapshot {id} is bad ({error}) and could not be set aside: {failed}")
            }
        };
        tracing::error!(node, group, "snapshot damaged: {what}");
        let mut repairs = self.shared.report.repairs();
        repairs.found += 1;
        repairs.last = Some(what.clone());
        drop(repairs);
        self.shared.report.snapshots().damage = Some(what);
        self.prune();
        self.shared.handoff.want();
    }

    fn report_taken(&self, index: Index, taken: io::Result<SnapshotId>, caller: Option<Token>) {
        let (node, group) = self.shared.ids();
        let unix_us = self.shared.clock.unix_us();
        let answer = match taken {
            Ok(id) => {
                tracing::info!(node, group, "snapshot {id} taken");
                self.shared.report.snapshots().finish_taking(unix_us);
                Ok(index)
            }
            Err(error) => {
                tracing::warn!(node, group, index, "snapshot failed: {error}");
                let mut view = self.shared.report.snapshots();
                view.taking = None;
                view.failed(index, &error);
                Err(Failure::SnapshotFailed(Arc::new(error)))
            }
        };
        if let Some(caller) = caller {
            self.shared.table.complete(caller, answer, &[]);
        }
    }

    /// The last entry that the state machine has.
    fn applied(&self) -> Index {
        self.shared.watermarks.applied.get().max(self.restored)
    }

    /// A received snapshot may not be installed yet, and cannot replace the log until then.
    fn newest_if_applied(&self) -> Option<SnapshotId> {
        let newest = self.snapshots.newest();
        newest.filter(|id| id.index <= self.applied())
    }

    /// Keeps the two newest snapshots, and publishes how far the log may be compacted.
    fn prune(&mut self) {
        if self.shared.watermarks.restore.get() > self.applied() {
            self.report_snapshots();
            return; // One of them is about to be restored.
        }
        let pruned = self.snapshots.prune(&mut self.pruned);
        let upto = pruned.unwrap_or_else(|error| {
            let (node, group) = self.shared.ids();
            tracing::warn!(node, group, "old snapshots not removed: {error}");
            0
        });
        let newest = self.report_snapshots();
        let applied = self.applied();
        let upto = if self.damaged_upto > 0 && (self.damaged_upto..=applied).contains(&newest) {
            // A damaged log is of no use to a follower, nor to the older snapshot.
            let (node, group) = self.shared.ids();
            tracing::info!(node, group, newest, "damage superseded by a snapshot");
            self.damaged_upto = 0;
            self.compact_now(newest);
            newest
        } else {
            let tail = newest.saturating_sub(self.trailing_entries);
            let within = self.extent.back_from(newest, self.trailing_bytes);
            upto.min(tail.max(within.saturating_sub(1))).min(applied)
        };
        if upto > self.shared.watermarks.compact.get() {
            self.watermarks.set_compact(upto);
            self.consensus.wake();
        }
        self.make_room();
    }

    /// Frees what can be freed at once, and asks for a snapshot that covers more, if there is room
    /// for one.
    fn on_full_disk(&mut self) {
        let (node, group) = self.shared.ids();
        tracing::warn!(
            node,
            group,
            "disk nearly full: there is no room for the next segment, so the log that a snapshot covers is dropped; add space"
        );
        self.is_disk_full = true;
        self.snapshots.set_headroom(0); // The log has only the rest of its segment.
        self.make_room();
        let needed = self.snapshots.newest().map_or(0, |id| id.bytes);
        if self
            .snapshots
            .free_bytes()
            .is_none_or(|free| free >= needed)
        {
            self.shared.handoff.want();
        }
    }

    /// If the disk lacks room for another segment and another snapshot, gives up what is kept only
    /// for slow followers and for the case that the newest snapshot goes bad: the log before it,
    /// and the older snapshot.
    fn make_room(&mut self) {
        let Some(newest) = self.newest_if_applied() else {
            return;
        };
        let is_short = |free| free < self.segment_bytes + newest.bytes;
        if !(self.is_disk_full || self.snapshots.free_bytes().is_some_and(is_short)) {
            return;
        }
        self.pruned.reclaim_all();
        if let Err(error) = self.snapshots.remove_before(newest) {
            let (node, group) = self.shared.ids();
            tracing::warn!(node, group, "old snapshots not removed: {error}");
        }
        self.report_snapshots();
        self.compact_now(newest.index);
    }

    /// Has the log compacted up to `index`, also if followers or subscribers still need it.
    fn compact_now(&mut self, index: Index) {
        let known = &self.shared.watermarks;
        if index > known.must_compact.get() {
            let earliest = |bytes| self.extent.back_from(index, bytes);
            if let Some(held) = self
                .shared
                .subscribers
                .first_held(earliest)
                .filter(|held| *held < index)
            {
                let (node, group) = self.shared.ids();
                tracing::warn!(
                    node,
                    group,
                    held,
                    index,
                    "hold overridden: the disk is full or damaged, so log that a subscriber may need is dropped"
                );
            }
            self.watermarks.set_compact(index.max(known.compact.get()));
            self.watermarks.set_must_compact(index);
            self.consensus.wake();
        }
    }

    /// Reports the snapshots on disk for the status. Returns the index of the newest; 0 without
    /// one.
    fn report_snapshots(&self) -> Index {
        let newest = self.snapshots.newest();
        let disk_bytes = self.snapshots.disk_bytes().unwrap_or(0);
        self.shared.report.snapshots().keep(newest, disk_bytes);
        newest.map_or(0, |id| id.index)
    }

    fn restore(&self, mut machine: Box<dyn StateMachine>, index: Index) -> Returned {
        let reader = open(&self.snapshots, index, self.shared.ids());
        let begin_us = self.shared.clock.now_us();
        let outcome = reader.and_then(|reader| {
            restore(reader, machine.as_mut(), |from| Interruptible {
                from,
                shared: &self.shared,
            })
        });
        self.shared
            .call_ended(MachineCall::Restore, index, begin_us);
        Returned { machine, outcome }
    }
}

/// The bytes by which the logs may grow while one pass over a snapshot gives way to flushes. Three
/// passes (write, verify, free) have to end before the next snapshot is due, and those of an
/// install before the leader drops the log.
fn headroom(group: &GroupConfig, options: &StartOptions) -> u64 {
    let catch_up_bytes = options
        .catch_up_bytes
        .unwrap_or(StartOptions::CATCH_UP_BYTES);
    let of_entries = |count: u64| count.saturating_mul(encoded_len(0) as u64);
    let intervals = [
        group.snapshot_every_bytes,
        group.snapshot_every_entries.map(of_entries),
    ];
    let limits = intervals.into_iter().flatten().chain([catch_up_bytes]);
    limits.filter(|bytes| *bytes > 0).min().unwrap_or(0) / 4
}

/// A snapshot whose reading fails once the node stops, so that the end does not wait for a restore.
struct Interruptible<'a, R> {
    from: R,
    shared: &'a Shared,
}

impl<R: Read> Read for Interruptible<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.shared.stop() != Stop::No {
            return Err(io::Error::other("the group is stopping"));
        }
        self.from.read(out)
    }
}

/// A snapshot file that is written at a limited pace, and given up when the node stops.
struct Paced<'a, D: Dir> {
    file: SnapshotFile<D>,
    pace: Pace<'a>,
    shared: &'a Shared,
    written: u64,
}

impl<D: Dir> Write for Paced<'_, D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.shared.stop() != Stop::No {
            return Err(io::Error::other("the group is stopping"));
        }
        let taken = self.file.write(bytes)?;
        self.written += taken as u64;
        self.shared.report.snapshots().taking = Some(self.written);
        self.pace.wait(taken as u64, || self.shared.is_stopping());
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
