//! The handoff between the apply stage and the background worker: snapshots to write, and the state
//! machine while a snapshot is restored into it.
//!
//! Both are rare, and there is one of each at a time, so these are small queues instead of a ring.

pub(crate) mod flush;
pub(crate) mod interim;
pub(crate) mod peer_files;
pub(crate) mod repair_request;
pub(crate) mod restore_error;
pub(crate) mod slot;
pub(crate) mod space_signals;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ringbuf::Waker;
use storage::feed::FeedFlush;
use storage::{SnapshotId, SnapshotMeta};

use crate::flow::links::handoff::flush::SharedFlush;
use crate::flow::links::handoff::restore_error::RestoreError;
use crate::request::token::Token;
use crate::state_machine::preamble::Preamble;
use crate::state_machine::timers::Timers;
use crate::state_machine::{CapturedState, StateMachine};
use crate::util::lazy_queue::Queue;

/// Callers that may wait for a snapshot to begin.
const MAX_CALLS: usize = 64;

/// Snapshots that may wait to be verified.
const MAX_SUSPECTS: usize = 4;

/// Work for the background worker.
pub(crate) enum Job {
    /// Write a snapshot.
    Take(Box<Capture>),
    /// Make an interim checkpoint durable.
    Flush(Arc<SharedFlush>),
    /// Replace the machine's state by the snapshot that was installed last.
    Restore(Box<dyn StateMachine>),
}

/// Why a snapshot is taken.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// It is due by bytes, entries or time, or was requested.
    Regular,
    /// It only shortens the next start (`apply/interim.rs`).
    Interim,
    /// The interim snapshot of a shutdown.
    Last,
}

/// The data that the apply stage has captured for a snapshot.
pub(crate) struct Capture {
    pub(crate) meta: SnapshotMeta,
    pub(crate) purpose: Purpose,
    /// Has to end before the snapshot counts.
    pub(crate) flush: Option<Arc<SharedFlush>>,
    /// Makes the feed records of the entries durable, which a start will not apply again.
    pub(crate) feed_records: Option<FeedFlush>,
    /// `None`: the snapshot only marks a checkpoint.
    pub(crate) state: Option<(Preamble, CapturedState)>,
    /// The checkpoint gets no mark, so the log stays: no snapshot could replace it for a peer.
    pub(crate) keeps_log: bool,
    /// A state that was captured only for the trial (`apply/snapshots.rs`).
    pub(crate) trial: Option<CapturedState>,
    /// The request to answer, if there is one.
    pub(crate) caller: Option<Token>,
}

/// A request for a snapshot.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub(crate) caller: Token,
    /// A checkpoint does not suffice.
    pub(crate) needs_state: bool,
}

/// The machine after a restore, and what its state contains now, or why it could not be restored.
pub(crate) struct Returned {
    pub(crate) machine: Box<dyn StateMachine>,
    pub(crate) outcome: Result<(SnapshotMeta, Timers), RestoreError>,
}

pub(crate) struct Handoff {
    jobs: Queue<Job>,
    returned: Queue<Returned>,
    calls: Queue<Call>,
    /// Snapshots that may be bad. One that finds no free capacity is reported again at the next
    /// offer.
    suspects: Queue<SnapshotId>,
    /// A snapshot is wanted, but no caller waits for it.
    wanted: AtomicBool,
    /// A follower needs a snapshot with the state. Stays set until one was taken, or has failed.
    wants_state: AtomicBool,
    /// A snapshot is being taken.
    taking: AtomicBool,
    /// An interim checkpoint is being flushed. Requests for snapshots wait meanwhile.
    flushing: AtomicBool,
    background: Waker,
    apply: Waker,
}

impl fmt::Debug for Handoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Handoff {{ {} jobs }}", self.jobs.len())
    }
}

/// For any thread.
impl Handoff {
    pub(crate) fn new(background: Waker, apply: Waker) -> Self {
        Self {
            jobs: Queue::new(3),
            returned: Queue::new(1),
            calls: Queue::new(MAX_CALLS),
            suspects: Queue::new(MAX_SUSPECTS),
            wanted: AtomicBool::new(false),
            wants_state: AtomicBool::new(false),
            taking: AtomicBool::new(false),
            flushing: AtomicBool::new(false),
            background,
            apply,
        }
    }

    /// Requests a snapshot for a caller. False when too many callers wait already.
    pub(crate) fn call(&self, call: Call) -> bool {
        let called = self.calls.push(call).is_ok();
        self.apply.wake();
        called
    }

    /// Requests a snapshot that no caller waits for, as soon as none is being taken.
    pub(crate) fn want(&self) {
        self.wanted.store(true, Ordering::Release);
        self.apply.wake();
    }

    /// Requests a snapshot like `want`, but with the state: a checkpoint does not suffice.
    pub(crate) fn want_state(&self) {
        self.wants_state.store(true, Ordering::Release);
        self.apply.wake();
    }

    pub(crate) fn wants_state(&self) -> bool {
        self.wants_state.load(Ordering::Acquire)
    }

    /// Ends that request. Returns whether there was one.
    pub(crate) fn unwant_state(&self) -> bool {
        self.wants_state.swap(false, Ordering::AcqRel)
    }

    /// Asks the background worker to verify a snapshot.
    pub(crate) fn suspect(&self, id: SnapshotId) {
        let _ = self.suspects.push(id);
        self.background.wake();
    }

    /// Drops what no stage will take.
    pub(crate) fn clear(&self) {
        while self.jobs.pop().is_some() {}
        drop(self.returned.pop());
    }
}

/// For the apply stage.
impl Handoff {
    /// Whether a snapshot is wanted and can begin.
    pub(crate) fn is_wanted(&self) -> bool {
        !self.is_busy() && (self.wanted.load(Ordering::Acquire) || self.wants_state())
    }

    /// Cancels that request: the state machine could not capture its state.
    pub(crate) fn unwant(&self) {
        self.wanted.store(false, Ordering::Release);
    }

    pub(crate) fn has_calls(&self) -> bool {
        !self.calls.is_empty() && !self.is_flushing()
    }

    pub(crate) fn next_call(&self) -> Option<Call> {
        self.has_calls().then(|| self.calls.pop())?
    }

    pub(crate) fn is_taking(&self) -> bool {
        self.taking.load(Ordering::Acquire)
    }

    fn is_flushing(&self) -> bool {
        self.flushing.load(Ordering::Acquire)
    }

    /// Whether the last snapshot or checkpoint is unfinished.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_taking() || self.is_flushing()
    }

    /// Hands a job to the background worker: at most one of each kind at a time.
    pub(crate) fn send(&self, job: Job) {
        if let Job::Flush(_) = job {
            self.flushing.store(true, Ordering::Release);
        } else if let Job::Take(_) = job {
            let before = self.taking.swap(true, Ordering::AcqRel);
            assert!(!before, "a snapshot begins while another is being taken");
            self.wanted.store(false, Ordering::Release);
        }
        assert!(
            self.jobs.push(job).is_ok(),
            "one job of each kind at a time"
        );
        self.background.wake();
    }

    /// Whether the machine is back.
    pub(crate) fn has_machine(&self) -> bool {
        !self.returned.is_empty()
    }

    pub(crate) fn take_machine(&self) -> Option<Returned> {
        self.returned.pop()
    }
}

/// For the background worker.
impl Handoff {
    pub(crate) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty()
    }

    pub(crate) fn next_job(&self) -> Option<Job> {
        self.jobs.pop()
    }

    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    pub(crate) fn next_suspect(&self) -> Option<SnapshotId> {
        self.suspects.pop()
    }

    /// The snapshot was taken, or has failed.
    pub(crate) fn taken(&self) {
        self.taking.store(false, Ordering::Release);
        self.apply.wake();
    }

    pub(crate) fn flushed(&self) {
        self.flushing.store(false, Ordering::Release);
        self.apply.wake();
    }

    pub(crate) fn return_machine(&self, returned: Returned) {
        assert!(self.returned.push(returned).is_ok(), "there is one machine");
        self.apply.wake();
    }
}
