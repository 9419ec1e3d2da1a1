//! The owner of a group's disk space. A *review* gathers the facts, lets `decision.rs` decide, and
//! carries out the decision. Nothing else removes a snapshot or lets the log be compacted.
//!
//! The background worker reviews before, during and after its jobs. The transfer stage, which waits
//! for no user code, reviews for received snapshots and as the log grows. Both share the owner
//! under a lock, which no stage on the path of an entry takes.
//!
//! A review runs at the start, around each snapshot that is written, received or restored, and four
//! times in each segment.
//!
//! # Free space
//!
//! Free space is the space that any process may use (`f_bavail`). That figure leaves out the blocks
//! that ext4 reserves for root, and ignores the quota of a user or group. A snapshot counts with
//! its full length, also on a file system that compresses.
//!
//! A trial allocation shows whether a needed snapshot fits into the reserved blocks. A snapshot is
//! needed if a leader offers it, if low space triggers it early, or if it retries a failed
//! snapshot. If the free space is too small for such a snapshot, the group allocates a file of that
//! size, and removes it at once. For an offered snapshot, the file is one segment longer, so the
//! log can go on. The receiver refuses the snapshot if the allocation fails. A failed allocation
//! briefly takes all remaining space, so a group repeats the attempt only after 30 s, and never
//! asks for more than all free blocks. A node that does not run as root makes no attempt, since it
//! would almost always fail.

mod decision;

use std::io;
use std::sync::{Arc, MutexGuard};

use ringbuf::Waker;
use storage::lock::Mutex;
use storage::record::encoded_len;
use storage::snapshot::{FileKind, StoredFile};
use storage::{Dir, Extent, Reclaim, SnapshotId, Snapshots, StorageError};

use self::decision::{
    Activity, Decision, Facts, InterimReserve, Limits, LogExtent, Pressure, decide,
};
use crate::config::group::{GroupConfig, SNAPSHOT_EVERY_BYTES};
use crate::flow::links::context::Context;
use crate::flow::links::handoff::Purpose;
use crate::flow::links::handoff::space_signals::{Haste, SpaceNews};
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::failures::Work;
use crate::flow::links::shared::watermarks::SpaceWatermarks;
use crate::types::Index;
use crate::util::volume::{Holder, Usage};

/// A short log has short segments. The next segment is at most this many times as long as the log's
/// entries.
const NEXT_SEGMENT_FACTOR: u64 = 8;

/// Delay before the next allocation after a failure, because a failed allocation briefly takes the
/// last free space.
const ALLOCATION_RETRY_US: u64 = 30_000_000;

pub(crate) struct Space<D: Dir> {
    pub(crate) snapshots: Snapshots<D>,
    pub(crate) shared: Arc<Shared>,
    extent: Extent,
    limits: Limits,
    consensus: Waker,
    state: Mutex<State<D>>,
}

struct State<D: Dir> {
    watermarks: SpaceWatermarks,
    pressure: Pressure,
    /// The group's entry in the ledger of its host (`util/volume.rs`).
    usage: Usage,
    /// Set if the group takes interim snapshots.
    reserve: Option<Box<InterimReserve>>,
    /// The next snapshot retries a failed snapshot.
    is_retry: bool,
    next_allocation_us: u64,
    /// With so much free space, the growth of the log cannot change the last decision.
    stable_from_bytes: Option<u64>,
    /// `None` while the group is idle, to keep an idle group small.
    busy: Option<Box<Busy<D>>>,
}

struct Busy<D: Dir> {
    activity: Activity,
    /// Removed files whose space is not freed yet.
    removed: Reclaim<D>,
}

/// The event that a review follows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Occasion {
    /// The set of snapshots, or their use, has changed.
    Change,
    /// An offered snapshot has found no free space, or the group opens without space for a segment.
    NoSpace,
    /// A snapshot taken by this node has ended, possibly for lack of space.
    Taken { is_full: bool },
    /// The log has grown. Only growth makes an early snapshot due, so a failed snapshot causes no
    /// loop.
    Growth,
    /// It is time to repeat a failed snapshot.
    Retry,
}

impl<D: Dir> Space<D> {
    pub(crate) fn new(
        context: &Context<'_, D>,
        shared: Arc<Shared>,
        watermarks: SpaceWatermarks,
        is_on_disk: bool,
    ) -> Arc<Self> {
        let group = &context.config.group;
        let limits = Limits {
            segment_bytes: group.segment_bytes,
            every_bytes: group.snapshot_every_bytes.unwrap_or(u64::MAX),
            trailing_entries: group.trailing_entries,
            catch_up_bytes: group.catch_up_bytes,
            is_on_disk,
        };
        let reserve = (group.quick_restart && !is_on_disk).then(|| {
            let every_bytes = group.snapshot_every_bytes.unwrap_or(SNAPSHOT_EVERY_BYTES);
            let newest = context.recovered.snapshot.as_ref();
            Box::new(InterimReserve {
                older: 0,
                newest: newest.map_or(0, |(id, _)| id.index),
                // The log is measured in whole segments, rounded down.
                max_bytes: every_bytes.saturating_add(group.segment_bytes - 1),
            })
        });
        let space = Self {
            snapshots: context.log.snapshots(),
            shared,
            extent: context.log.extent(),
            limits,
            consensus: context.wakers.consensus.clone(),
            state: Mutex::new(State {
                watermarks,
                pressure: Pressure::None,
                usage: Usage::default(),
                reserve,
                is_retry: false,
                next_allocation_us: 0,
                stable_from_bytes: None,
                busy: None,
            }),
        };
        (space.snapshots).set_headroom(headroom(group, limits.catch_up_bytes));
        // Before any stage runs: the first entry may need a new segment.
        let occasion = if space.free_bytes() < limits.segment_bytes {
            Occasion::NoSpace
        } else {
            Occasion::Change
        };
        let has_time =
            group.has_long_segments() && limits.segment_bytes / 4 < context.log.free_space() as u64;
        if occasion == Occasion::NoSpace && !has_time {
            space.review(occasion, |it| it.is_log_full = true);
        }
        space.review(occasion, |it| it.is_log_full = false);
        Arc::new(space)
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.limits.is_on_disk
    }

    /// Runs `write`, which writes the snapshot of `index` and reads it back. `write` gets the most
    /// bytes that it may write.
    pub(crate) fn take<T>(
        &self,
        index: Index,
        purpose: Purpose,
        write: impl FnOnce(u64) -> io::Result<T>,
    ) -> io::Result<T> {
        self.review(Occasion::Change, |it| it.taking = Some(index));
        // Otherwise snapshots in quick succession would outgrow the bound. Not under the lock.
        let mut removed = std::mem::take(&mut self.state().busy().removed);
        removed.reclaim_all();
        // Retries must not fill the disk again and again: a full disk would end the subscribers'
        // holds, and take the last space of other groups.
        let is_retry = std::mem::take(&mut self.state().is_retry);
        let needed = (self.state().usage.needed_bytes).max(self.limits.segment_bytes);
        let mut free = u64::MAX;
        if is_retry && !self.fits_in_reserve(&mut self.state(), needed) {
            free = self.free_bytes();
        }
        let outcome = write(free - self.limits.segment_bytes.min(free / 2));
        if purpose == Purpose::Regular
            && outcome.is_ok()
            && let Some(reserve) = &mut self.state().reserve
        {
            reserve.note_regular(index);
        }
        let is_full = outcome.as_ref().is_err_and(is_disk_full);
        let occasion = Occasion::Taken { is_full };
        let written = self.shared.report.snapshots().taking;
        self.review(occasion, |activity| {
            activity.taking = None;
            activity.least_bytes = written
                .filter(|_| is_full || is_retry && outcome.is_err())
                .unwrap_or(0);
        });
        outcome
    }

    /// The bytes of a snapshot between two calls of [`Space::note_written`]: at least a block.
    pub(crate) fn review_bytes(&self) -> u64 {
        (self.limits.segment_bytes / 2).max(1 << 20)
    }

    /// The snapshot that is being written has grown, and may become larger than expected.
    pub(crate) fn note_written(&self) {
        self.review(Occasion::Change, |_| ());
    }

    /// Runs `restore` with the index of the snapshot that was installed last.
    pub(crate) fn restore<T>(&self, restore: impl FnOnce(Index) -> T) -> T {
        let mut index = 0;
        self.review(Occasion::Change, |activity| {
            // Read under the lock: a review removes the snapshot once a later snapshot is
            // installed.
            index = self.shared.watermarks.restore.get();
            activity.restoring = Some(index);
        });
        let outcome = restore(index);
        self.review(Occasion::Change, |it| it.restoring = None);
        outcome
    }

    /// Frees space for a snapshot that a leader offers. Fails if the snapshot does not fit.
    pub(crate) fn admit(&self, id: SnapshotId) -> Result<(), StorageError> {
        self.review(Occasion::Change, |it| it.offered = Some(id));
        let missing = self.snapshots.missing_bytes(id)?;
        let with_segment = missing.saturating_add(self.limits.segment_bytes);
        match self.snapshots.check_space(id) {
            Err(_) if self.fits_in_reserve(&mut self.state(), with_segment) => Ok(()),
            checked => checked,
        }
    }

    /// Whether the disk allocates `bytes`, although fewer are free. Free space excludes the file
    /// system's reserve, and only an attempt shows whether this process may use the reserve.
    fn fits_in_reserve(&self, state: &mut State<D>, bytes: u64) -> bool {
        let now_us = self.shared.clock.now_us();
        if bytes <= self.free_bytes() || now_us < state.next_allocation_us {
            return false;
        }
        let fits = self.snapshots.try_allocate(bytes);
        if !fits {
            state.next_allocation_us = now_us + ALLOCATION_RETRY_US;
        }
        fits
    }

    /// The offered snapshot was stored.
    pub(crate) fn note_received(&self) {
        self.review(Occasion::Change, |it| it.offered = None);
    }

    /// The offered snapshot has found no free space. The partial file is removed, so that the logs
    /// keep their space. Under a quota the file stays: `admit` cannot refuse the snapshot there,
    /// and all bytes would be sent again and again.
    pub(crate) fn note_no_space(&self, id: SnapshotId) {
        let seems_to_fit = self.snapshots.check_space(id).is_ok();
        self.review(Occasion::NoSpace, |it| {
            it.offered = seems_to_fit.then_some(id)
        });
    }

    /// A snapshot was set aside, or is not sent or received further.
    pub(crate) fn note_change(&self) {
        self.review(Occasion::Change, |_| ());
    }

    /// Drops the log up to `upto` as soon as a snapshot covers that index. Returns whether a
    /// snapshot already does.
    pub(crate) fn supersede_damage(&self, upto: Index) -> bool {
        self.review(Occasion::Change, |it| {
            it.damaged_upto = it.damaged_upto.max(Some(upto))
        });
        let state = self.state();
        state
            .busy
            .as_ref()
            .is_none_or(|it| it.activity.damaged_upto.is_none())
    }

    /// Handles the news of the other stages, repeats failed work, and frees a piece of the removed
    /// files. Returns the time of the next poll if no news arrives.
    pub(crate) fn poll(&self, now_us: u64) -> u64 {
        let shared = &self.shared;
        match shared.space.take_news() {
            Some(news @ (SpaceNews::SegmentRefused | SpaceNews::LogFull)) => {
                shared.host.budgets.volume.end_holds();
                self.review(Occasion::Growth, |activity| {
                    activity.is_segment_refused = true;
                    activity.is_log_full |= news == SpaceNews::LogFull;
                });
            }
            // A review allocates, which a steady load must not cause.
            Some(SpaceNews::LogGrown | SpaceNews::Hold) if self.confirm_decision() => {}
            Some(SpaceNews::Hold) => self.note_change(),
            Some(SpaceNews::LogGrown) => self.review(Occasion::Growth, |_| ()),
            Some(SpaceNews::Deadline) | None => {}
        }
        if shared.report.failures.take_retry(Work::Take, now_us) {
            self.state().is_retry = true;
            self.review(Occasion::Retry, |_| ());
        }
        if shared.report.failures.take_retry(Work::Copy, now_us) && !shared.handoff.wants_state() {
            shared.report.failures.end(Work::Copy);
        }
        if shared.report.failures.take_retry(Work::Remove, now_us) {
            self.note_change();
        }
        let mut state = self.state();
        let pause_us = (state.busy.as_mut()).and_then(|busy| busy.removed.reclaim_in_turn());
        state.release_memory();
        let reclaim_us = pause_us.map_or(u64::MAX, |pause_us| shared.clock.now_us() + pause_us);
        reclaim_us.min(shared.report.failures.retry_us())
    }

    /// Returns whether the last decision stands, and if so reports the log's growth to the host.
    fn confirm_decision(&self) -> bool {
        let (state, free_bytes) = (&mut *self.state(), self.free_bytes());
        let (last, from_bytes) = (state.usage, state.stable_from_bytes.unwrap_or(u64::MAX));
        if free_bytes <= from_bytes || last.held_bytes != self.shared.space.held_bytes() {
            return false;
        }
        let to_write = from_bytes - 2 * self.limits.segment_bytes;
        let reserved = self.report(state, last, to_write, free_bytes);
        reserved.saturating_add(last.held_bytes) < free_bytes - from_bytes
    }

    /// Reports `usage` to the host, with the needs of a group whose next snapshots take `to_write`
    /// bytes. Returns `Facts::reserved_bytes`.
    fn report(&self, state: &mut State<D>, mut usage: Usage, to_write: u64, free: u64) -> u64 {
        // The index of a short closed segment does not show its entries.
        let closed_bytes = self.extent.file_bytes_before(Index::MAX);
        let log_bytes = self.extent.bytes_from(0).max(closed_bytes);
        let for_log = (NEXT_SEGMENT_FACTOR * log_bytes).min(2 * self.limits.segment_bytes);
        // A database may rewrite all its files before removing the old files.
        let for_state = if self.limits.is_on_disk {
            usage.snapshot_bytes
        } else {
            0
        };
        usage.needed_bytes = to_write.saturating_add(for_log + for_state);
        let reserved = self.replace_usage(state, usage, free);
        if usage.held_bytes > 0 {
            reserved.saturating_add(for_state)
        } else {
            0
        }
    }

    fn replace_usage(&self, state: &mut State<D>, usage: Usage, free_bytes: u64) -> u64 {
        let old = std::mem::replace(&mut state.usage, usage);
        let (group, holder) = (self.shared.ids().1, Arc::downgrade(&self.shared));
        (self.shared.host.budgets.volume).report(group, holder, old, usage, free_bytes)
    }

    fn review(&self, occasion: Occasion, change: impl FnOnce(&mut Activity)) {
        let state = &mut *self.state();
        change(&mut state.busy().activity);
        let failures = &self.shared.report.failures;
        match self.decide_and_act(state, occasion) {
            Ok(()) => failures.end(Work::Remove),
            Err(error) => {
                let (node, group) = self.shared.ids();
                if !failures.has(Work::Remove) {
                    tracing::warn!(node, group, "old snapshots not removed: {error}");
                }
                self.shared.report_failure(Work::Remove, 0, &error);
            }
        }
        if !state.busy().removed.is_empty() {
            self.shared.space.announce(SpaceNews::Deadline);
        }
        state.release_memory();
    }

    fn decide_and_act(&self, state: &mut State<D>, occasion: Occasion) -> Result<(), StorageError> {
        let (files, known) = (self.snapshots.files()?, &self.shared.watermarks);
        let (activity, free_bytes) = (state.busy().activity, self.free_bytes());
        // In this order: a snapshot is announced before its index is published as committed.
        let (applied, committed) = (known.applied.get(), known.committed.get());
        let found_no_space = matches!(
            occasion,
            Occasion::NoSpace | Occasion::Taken { is_full: true }
        );
        let mut facts = Facts {
            files: &files,
            log: &self.extent,
            limits: self.limits,
            activity,
            reserve: state.reserve.as_deref().copied(),
            committed,
            applied,
            installed: known.restore.get(),
            free_bytes: free_bytes.saturating_add(state.busy().removed.bytes()),
            is_full: activity.is_segment_refused || found_no_space,
            held_bytes: self.shared.space.held_bytes(),
            reserved_bytes: 0,
        };
        if found_no_space {
            self.shared.host.budgets.volume.end_holds();
        }
        let newest = files.iter().rev().find_map(|file| match file.kind {
            FileKind::Whole(id) => Some(id),
            _ => None,
        });
        let mut usage = state.usage;
        usage.held_bytes = facts.held_bytes;
        let newest_bytes = newest.map_or(0, |id| id.bytes);
        // Only a rare copy shows the size of a state on disk.
        if !self.limits.is_on_disk || usage.snapshot_bytes < newest_bytes {
            usage.snapshot_bytes = newest_bytes;
        }
        facts.reserved_bytes = self.report(state, usage, facts.bytes_to_write(), facts.free_bytes);
        let decision = decide(&facts);
        self.log(&decision, state.pressure);
        state.pressure = decision.pressure;
        self.publish(&decision, &mut state.watermarks);

        let Busy { activity, removed } = state.busy();
        activity
            .damaged_upto
            .take_if(|_| decision.supersedes_damage);
        activity.offered.take_if(|id| id.index <= committed);
        if matches!(occasion, Occasion::Taken { .. }) {
            activity.is_segment_refused = false;
            activity.is_log_full = false;
        }
        let outcome = self.snapshots.remove(&decision.removals, removed);
        if decision.pressure > Pressure::None || free_bytes < decision.wanted_bytes {
            *removed = Reclaim::default(); // Frees the removed files at once.
        }
        let is_left = |file: &&StoredFile| outcome.is_err() || !decision.removals.contains(file);
        let disk_bytes = files.iter().filter(is_left).map(|file| file.bytes).sum();
        let is_partial = |file: &StoredFile| matches!(file.kind, FileKind::Partial(_));
        let is_stable = *activity == Activity::default()
            && decision.pressure == Pressure::None
            && !files.iter().any(is_partial);
        state.stable_from_bytes = is_stable.then_some(decision.wanted_bytes);
        if facts.activity.taking.is_none() {
            self.shared.report.snapshots().keep(newest, disk_bytes);
            let is_early = occasion == Occasion::Growth && decision.needs_snapshot;
            let mut fits_in_reserve = || self.fits_in_reserve(state, facts.bytes_to_write());
            // Only an attempt shows whether the state has shrunk.
            if is_early && (decision.has_space || fits_in_reserve()) || occasion == Occasion::Retry
            {
                self.shared.handoff.want();
            }
        }
        outcome
    }

    fn publish(&self, decision: &Decision<'_>, watermarks: &mut SpaceWatermarks) {
        let signals = &self.shared.space;
        signals.set(Haste::LogLate, decision.hurries_writing);
        signals.set(Haste::HoldAtRisk, decision.hurries_sending);
        signals.set(Haste::SpaceLow, decision.pressure > Pressure::None);
        signals.set_backups_from(decision.backups_from);
        let Decision {
            compact,
            compact_past_followers,
            must_compact,
            ..
        } = *decision;
        if watermarks.raise(compact, compact_past_followers, must_compact) {
            self.consensus.wake();
            if compact_past_followers > 0 {
                signals.announce(SpaceNews::Deadline); // A transfer may have to end.
            }
        }
    }

    fn log(&self, decision: &Decision<'_>, before: Pressure) {
        let ((node, group), index) = (self.shared.ids(), decision.must_compact);
        if before < Pressure::Short && Pressure::Short <= decision.pressure {
            tracing::warn!(
                node,
                group,
                "disk nearly full: there is no room for the next segment and snapshot, so the log that a snapshot covers is dropped; add space"
            );
        }
        if decision.supersedes_damage {
            tracing::info!(
                node,
                group,
                newest = index,
                "damage superseded by a snapshot"
            );
        }
        let earliest = |bytes| self.extent.back_from(index, bytes);
        if self.shared.watermarks.must_compact.get() < index
            && let Some(held) = self.shared.subscribers.first_held(earliest)
            && held < index
        {
            tracing::warn!(
                node,
                group,
                held,
                index,
                "hold overridden: the disk is full or damaged, so log that a subscriber may need is dropped"
            );
        }
    }

    fn free_bytes(&self) -> u64 {
        self.snapshots.free_bytes().unwrap_or(u64::MAX)
    }

    /// A panic under the lock stops the group.
    fn state(&self) -> MutexGuard<'_, State<D>> {
        self.state.lock()
    }
}

impl<D: Dir> Drop for Space<D> {
    fn drop(&mut self) {
        self.replace_usage(&mut self.state(), Usage::default(), u64::MAX);
    }
}

impl Holder for Shared {
    fn request_review(&self) {
        self.space.announce(SpaceNews::Hold);
    }
}

impl<D: Dir> State<D> {
    fn busy(&mut self) -> &mut Busy<D> {
        let new = || Busy {
            activity: Activity::default(),
            removed: Reclaim::default(),
        };
        self.busy.get_or_insert_with(|| Box::new(new()))
    }

    fn release_memory(&mut self) {
        (self.busy).take_if(|it| it.activity == Activity::default() && it.removed.is_empty());
    }
}

impl LogExtent for Extent {
    fn back_from(&self, index: Index, bytes: u64) -> Index {
        Extent::back_from(self, index, bytes)
    }

    fn bytes_after(&self, index: Index) -> u64 {
        self.bytes_from(index + 1)
    }
}

/// Whether the group's own disk has refused a write. A state machine's writer may use other disks.
fn is_disk_full(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    cause.is_some_and(StorageError::is_disk_full)
}

/// The bytes by which the logs may grow while one pass over a snapshot yields to flushes. Three
/// passes (write, verify, free) have to end before the next snapshot is due, and the passes of an
/// install have to end before the leader drops the log.
fn headroom(group: &GroupConfig, catch_up_bytes: u64) -> u64 {
    let of_entries = |count: u64| count.saturating_mul(encoded_len(0) as u64);
    let intervals = [
        group.snapshot_every_bytes,
        group.snapshot_every_entries.map(of_entries),
    ];
    let limits = intervals.into_iter().flatten().chain([catch_up_bytes]);
    limits.filter(|bytes| *bytes > 0).min().unwrap_or(0) / 4
}
