//! The background worker: runs the jobs of the apply stage (`jobs.rs`) and the scrubber, verifies
//! snapshots that may be bad, and keeps the file `clock` (`clock_recorder.rs`).

use std::io;
use std::sync::Arc;

use storage::{Dir, SnapshotId, StorageError};

use crate::error::Fault;
use crate::flow::links::context::Context;
use crate::flow::links::handoff::Job;
use crate::flow::links::handoff::interim::InterimHandoff;
use crate::flow::links::handoff::repair_request::RepairRequest;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::failures::Work;
use crate::flow::side::background::clock_recorder::ClockRecorder;
use crate::flow::side::background::jobs;
use crate::flow::side::background::scrubber::{Damage, ScrubEvent, Scrubber, verify};
use crate::flow::side::space::Space;

/// How often the worker checks that the directory still exists under its path, and compares the
/// clocks.
const CHECK_US: u64 = 2_000_000;

pub(crate) struct BackgroundWorker<D: Dir> {
    space: Arc<Space<D>>,
    shared: Arc<Shared>,
    scrubber: Scrubber<D>,
    clocks: ClockRecorder,
    check_due_us: u64,
}

impl<D: Dir> BackgroundWorker<D> {
    pub(crate) fn new(
        context: &Context<'_, D>,
        space: Arc<Space<D>>,
        repair_request: Arc<RepairRequest>,
    ) -> Self {
        let Context { config, log, .. } = context;
        let now_us = space.shared.clock.now_us();
        Self {
            scrubber: Scrubber::new(log.scrub(), log.snapshots(), repair_request, config, now_us),
            shared: space.shared.clone(),
            clocks: ClockRecorder::new(&space.shared),
            space,
            // A directory in memory cannot disappear.
            check_due_us: if D::BACKGROUND { now_us } else { u64::MAX },
        }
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

    /// Whether there is work that may take long: a flush, or a snapshot to write or read.
    pub(crate) fn has_job(&self, now_us: u64) -> bool {
        let handoff = &self.shared.handoff;
        let is_due = handoff.has_jobs() || handoff.has_suspects() || self.clocks.is_due();
        is_due || self.due_last_snapshot().is_some() || self.scrubber.reads_snapshot(now_us)
    }

    /// The handoff, if it has the snapshot of a shutdown and the leadership transfer is over. A
    /// draining group is polled, so neither needs a wake-up.
    fn due_last_snapshot(&self) -> Option<&InterimHandoff> {
        let interim = self.shared.interim.as_deref();
        interim.filter(|it| self.shared.consensus.has_ended() && it.has_last())
    }

    /// Whether the snapshot of a shutdown may still come.
    pub(crate) fn awaits_last_snapshot(&self) -> bool {
        (self.shared.interim.as_ref()).is_some_and(|it| !it.is_closed())
    }

    /// The next job of the apply stage, for the simulator to run on another thread.
    #[cfg(feature = "sim")]
    pub(crate) fn next_job(&self) -> impl FnOnce() + Send + use<D> {
        let (space, job) = (self.space.clone(), self.shared.handoff.next_job());
        move || job.into_iter().for_each(|job| jobs::run(&space, job))
    }

    /// Does one such job.
    pub(crate) fn run_job(&mut self, now_us: u64) -> usize {
        if self.clocks.is_due() {
            self.store_clocks();
        } else if let Some(job) = self.shared.handoff.next_job() {
            jobs::run(&self.space, job);
        } else if let Some(capture) = self.due_last_snapshot().and_then(InterimHandoff::close) {
            jobs::run(&self.space, Job::Take(capture));
        } else if let Some(id) = self.shared.handoff.next_suspect() {
            self.verify(id);
            self.shared.report.failures.end(Work::Send);
        } else {
            return self.scrub(now_us);
        }
        1
    }

    /// Does what is due and takes only moments.
    pub(crate) fn maintain(&mut self, now_us: u64) -> usize {
        if self.check_due_us <= now_us {
            self.check(now_us);
        }
        self.remove_old_feed_records();
        self.scrubber.report_damage(&self.shared);
        if self.scrubber.reads_snapshot(now_us) {
            0
        } else {
            self.scrub(now_us)
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.shared.clock.now_us()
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
            }
            Some(ScrubEvent::Repaired(what)) => {
                tracing::warn!(node, group, "repaired: {what}");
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
                report.repairs().last = Some(what);
                if !self.space.supersede_damage(upto) {
                    self.shared.handoff.want();
                }
            }
        }
        1
    }

    /// Stops the node if its directory was removed or unmounted: entries acknowledged from then on
    /// would be lost. Otherwise compares the clocks.
    fn check(&mut self, now_us: u64) {
        self.check_due_us = now_us + CHECK_US;
        match self.space.snapshots.check_directory() {
            Ok(()) => self.compare_clocks(),
            Err(error) => self.shared.fail(Fault::DirectoryLost(error)),
        }
    }

    /// Only a write with a flush becomes a job. A shutdown compares the clocks too, since it often
    /// follows their correction at once.
    pub(crate) fn compare_clocks(&mut self) {
        if self.clocks.measure(&self.shared) {
            self.store_clocks();
        }
    }

    fn store_clocks(&mut self) {
        let file = self.space.snapshots.clock_file();
        self.clocks.store(&file, &self.shared);
    }

    pub(crate) fn deadline_us(&self) -> u64 {
        self.scrubber.due_us().min(self.check_due_us)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.shared.handoff.has_jobs()
            || self.shared.handoff.has_suspects()
            || self.scrubber.is_answered()
            || self.clocks.is_due()
    }

    /// Removes the feed records of the entries that the log has dropped.
    fn remove_old_feed_records(&self) {
        let first = self.shared.watermarks.first.get();
        if let Err(error) = self.shared.subscribers.feed_records.remove_before(first) {
            let (node, group) = self.shared.ids();
            tracing::warn!(node, group, "old files of the feed not removed: {error}");
        }
    }

    /// Verifies a snapshot that may be bad. A bad one is set aside, and another one taken.
    fn verify(&mut self, id: SnapshotId) {
        let (node, group) = self.shared.ids();
        if !self.space.snapshots.list().contains(&id) {
            return; // Pruned or set aside meanwhile.
        }
        let shared = &self.shared;
        let mut pace = shared.host.budgets.writing.pace(&shared.clock);
        let wait = move |bytes| pace.wait(bytes, || jobs::is_hurried(shared));
        let read = verify(&self.space.snapshots, id, shared, wait);
        if read.as_ref().is_err_and(StorageError::is_exhausted) {
            return; // Out of memory or descriptors: that says nothing about the file.
        }
        let Err(error) = read else {
            tracing::info!(node, group, "snapshot {id} verified: it is intact");
            return;
        };
        let what = match self.space.snapshots.reject(id) {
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
        self.scrubber.report_bad_snapshot(id, &what, &self.shared);
        self.space.note_change();
        self.shared.handoff.want();
    }
}

impl<D: Dir> Drop for BackgroundWorker<D> {
    /// A capture that nothing writes must not live as long as the node's handles.
    fn drop(&mut self) {
        if let Some(interim) = &self.shared.interim {
            drop(interim.close());
        }
    }
}
