//! The jobs that the apply stage hands to the background worker: snapshots to write and to restore.
//!
//! 1. The apply stage captures the state, which is fast, hands the capture over, and continues.
//! 2. The snapshot is written, flushed, named, and read back from the disk.
//! 3. Only then does the owner of the space (`flow/side/space`) let the snapshot replace older
//!    files.
//!
//! A failure here, such as a full disk or an error of the state machine, shows in the status and
//! costs only this snapshot. To restore a snapshot, the worker gets the state machine itself, since
//! a restore may take long.
//!
//! A state on disk is not copied: the worker waits until its checkpoint is durable, and writes a
//! snapshot that only marks the checkpoint.
//!
//! Invariant: unless the group stops, each captured state is called once, whatever fails before.
//! A captured state may hold resources that only its call releases. `run` asserts that no state is
//! left, and `tests/it/api/user_code.rs` and `trial.rs` count the calls.
//!
//! To test whether a state on disk implements `snapshot`, the capture's first write is failed. So
//! no state is read, and the capture still cleans up.

use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use storage::{Dir, SnapshotFile, SnapshotId, SnapshotMeta, SnapshotPayload};

use crate::error::Fault;
use crate::flow::links::handoff::interim::WriteCost;
use crate::flow::links::handoff::space_signals::Haste;
use crate::flow::links::handoff::{Capture, Job, Purpose, Returned};
use crate::flow::links::shared::failures::Work;
use crate::flow::links::shared::slow_calls::MachineCall;
use crate::flow::links::shared::{Shared, Stop};
use crate::flow::side::background::restore::{open, restore};
use crate::flow::side::background::scrubber::verify;
use crate::flow::side::space::Space;
use crate::request::failure::Failure;
use crate::state_machine::CapturedState;
use crate::state_machine::call::{RefusingWriter, release};
use crate::state_machine::preamble::Preamble;
use crate::types::Index;
use crate::util::panic::text;
use crate::util::rate_limit::Pace;

pub(super) fn run<D: Dir>(space: &Space<D>, job: Job) {
    let shared = &*space.shared;
    match job {
        Job::Take(mut capture) => {
            let (index, caller) = (capture.meta.index, capture.caller);
            let has_state = capture.state.is_some();
            let work = if has_state && space.is_on_disk() {
                Work::Copy
            } else {
                Work::Take
            };
            let purpose = capture.purpose;
            let taken = take_and_measure(space, &mut capture);
            if let Some((_, state)) = capture.state.take() {
                debug_assert!(taken.is_err(), "snapshot {index} lacks its state");
                if let (Err(error), false) = (&taken, shared.is_stopping()) {
                    release(state, error);
                }
            }
            let answer = match taken {
                // The last snapshot takes its place.
                Err(_) if purpose == Purpose::Interim && shared.is_stopping() => {
                    shared.report.snapshots().taking = None;
                    Err(Failure::Stopped)
                }
                taken => report_taken(shared, work, index, taken),
            };
            if let Some(state) = capture.trial.filter(|_| !shared.is_stopping()) {
                end_trial(shared, index, state);
            }
            if has_state {
                shared.end_want_of_state();
            }
            // Before the caller is answered, who may request the next snapshot.
            shared.handoff.taken();
            if let Some(caller) = caller {
                shared.requests.table.complete(caller, answer, &[]);
            }
        }
        Job::Flush(flush) => {
            if let Err(error) = flush.finish(&shared.clock) {
                shared.fail(Fault::StateMachine(error));
            }
            shared.handoff.flushed();
        }
        Job::Restore(mut machine) => {
            let outcome = space.restore(|index| {
                let reader = open(&space.snapshots, index, shared.ids())?;
                let begin_us = shared.clock.now_us();
                let outcome = restore(reader, machine.as_mut(), |from| Interruptible {
                    from,
                    shared,
                });
                shared.call_ended(MachineCall::Restore, index, begin_us);
                outcome
            });
            shared.handoff.return_machine(Returned { machine, outcome });
        }
    }
}

/// Whether the rate limit for writing is lifted.
pub(super) fn is_hurried(shared: &Shared) -> bool {
    shared.is_stopping() || shared.space.has(Haste::LogLate) || shared.space.has(Haste::QuorumWaits)
}

/// Fails once a stop abandons a snapshot of this purpose.
fn check_stop(shared: &Shared, purpose: Purpose) -> io::Result<()> {
    match (shared.stop(), purpose, &shared.interim) {
        (Stop::No, ..) => Ok(()),
        (Stop::Drain, Purpose::Last, Some(interim)) => {
            if shared.clock.now_us() < interim.deadline_us() {
                return Ok(());
            }
            Err(io::Error::other(
                "the shutdown has no time left for it, so the next start replays the log",
            ))
        }
        _ => Err(io::Error::other("the group is stopping")),
    }
}

/// Takes a snapshot, and reports its cost to the schedule of interim snapshots.
fn take_and_measure<D: Dir>(
    space: &Space<D>,
    capture: &mut Capture,
) -> io::Result<Option<SnapshotId>> {
    let Some(interim) = &space.shared.interim else {
        return take(space, capture);
    };
    if capture.purpose != Purpose::Regular {
        check_stop(&space.shared, capture.purpose)?; // The job may have waited for a thread.
    }
    let clock = &space.shared.clock;
    let before_us = clock.thread_cpu_us();
    let id = take(space, capture)?;
    interim.set_written(WriteCost {
        cpu_us: clock.thread_cpu_us().saturating_sub(before_us),
        end_us: clock.now_us(),
    });
    Ok(id)
}

/// Returns `None` for a checkpoint that keeps the log.
fn take<D: Dir>(space: &Space<D>, capture: &mut Capture) -> io::Result<Option<SnapshotId>> {
    let (shared, meta) = (&space.shared, &capture.meta);
    if let Some(Err(error)) = capture
        .flush
        .take()
        .map(|flush| flush.finish(&shared.clock))
    {
        shared.fail(Fault::StateMachine(error.clone()));
        return Err(io::Error::other(error));
    }
    shared
        .flush_feed_records(capture.feed_records.take())
        .map_err(io::Error::other)?;
    if capture.keeps_log {
        return Ok(None);
    }
    let remark = capture
        .state
        .as_ref()
        .map_or(": it only marks a checkpoint", |_| "");
    space.take(meta.index, capture.purpose, |max_bytes| {
        let verified = space.snapshots.list();
        let id = write(space, meta, capture.purpose, &mut capture.state, max_bytes)?;
        // The rate limit has counted these bytes already.
        if let Err(error) = verify(&space.snapshots, id, shared, |_| end_pauses_if_low(space)) {
            // The file of an equal interim snapshot has stayed, and may be the only snapshot. A
            // lack of descriptors or memory says nothing about the file.
            if !(error.is_exhausted() && verified.contains(&id)) {
                space.snapshots.reject(id).map_err(io::Error::other)?;
            }
            return Err(io::Error::other(error));
        }
        let (node, group) = shared.ids();
        tracing::info!(node, group, "snapshot {id} taken{remark}");
        Ok(Some(id))
    })
}

fn write<D: Dir>(
    space: &Space<D>,
    meta: &SnapshotMeta,
    purpose: Purpose,
    state: &mut Option<(Preamble, CapturedState)>,
    max_bytes: u64,
) -> io::Result<SnapshotId> {
    let payload = match &state {
        Some((preamble, _)) => preamble.payload,
        None => SnapshotPayload::Checkpoint,
    };
    let file = space.snapshots.create_with(meta, payload);
    let mut out = Paced {
        file: file.map_err(io::Error::other)?,
        pace: space.shared.host.budgets.writing.pace(&space.shared.clock),
        space,
        purpose,
        written: 0,
        max_bytes,
        review_at: space.review_bytes(),
    };
    if let Some((preamble, _)) = state {
        out.write_all(&preamble.bytes)?;
    }
    if let Some((_, state)) = state.take() {
        call(state, &mut out)?;
    }
    let Paced { file, .. } = { out };
    file.finish().map_err(io::Error::other)
}

/// Calls a captured state. A panic costs only this snapshot: the closure has no access to the
/// machine.
fn call(state: CapturedState, to: &mut dyn Write) -> io::Result<()> {
    catch_unwind(AssertUnwindSafe(|| state(to))).unwrap_or_else(|panic| {
        let text = text(&*panic);
        Err(io::Error::other(format!(
            "the snapshot writer panicked: {text}"
        )))
    })
}

/// Ends the captured state of a trial at its first byte. Only an earlier failure is reported.
fn end_trial(shared: &Shared, index: Index, state: CapturedState) {
    let error = io::Error::other("the node only tries whether snapshots work, and needs no bytes");
    let mut out = RefusingWriter::new(&error);
    if let Err(error) = call(state, &mut out)
        && !out.has_refused
    {
        shared.report_failed_trial(index, &error);
    }
}

fn end_pauses_if_low<D: Dir>(space: &Space<D>) {
    if space.shared.space.has(Haste::SpaceLow) {
        space.snapshots.suspend_all_pauses();
    }
}

fn report_taken(
    shared: &Shared,
    work: Work,
    index: Index,
    taken: io::Result<Option<SnapshotId>>,
) -> Result<Index, Failure> {
    let (node, group) = shared.ids();
    match taken {
        Ok(None) => {}
        Ok(Some(_)) => {
            shared.report.failures.end(Work::Take);
            shared.report.failures.end(work);
            let unix_us = shared.clock.unix_us();
            shared.report.snapshots().finish_taking(unix_us);
        }
        Err(error) => {
            tracing::warn!(node, group, index, "snapshot failed: {error}");
            shared.report.snapshots().taking = None;
            shared.report_failure(work, index, &error);
            return Err(Failure::SnapshotFailed(Arc::new(error)));
        }
    }
    Ok(index)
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
    space: &'a Space<D>,
    purpose: Purpose,
    written: u64,
    max_bytes: u64,
    review_at: u64,
}

impl<D: Dir> Write for Paced<'_, D> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let shared = &self.space.shared;
        check_stop(shared, self.purpose)?;
        if self.max_bytes < self.written + bytes.len() as u64 {
            return Err(io::Error::other(
                "disk nearly full, so the retry was given up: add space",
            ));
        }
        end_pauses_if_low(self.space);
        let taken = self.file.write(bytes)?;
        self.written += taken as u64;
        if self.review_at <= self.written {
            self.review_at = self.written + self.space.review_bytes();
            self.space.note_written();
        }
        shared.report.snapshots().taking = Some(self.written);
        self.pace.wait(taken as u64, || is_hurried(shared));
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
