//! Takes the digests of a machine that implements `StateMachine::capture_digest`. The apply stage
//! captures the state, the host's thread `digest` hashes the capture, and the apply stage passes
//! the result to the network stage.
//!
//! The state is captured after the last entry of an interval (`digest_schedule.rs`). That entry is
//! known when the next one is committed, or when the interval has ended without another entry. So
//! an idle group takes one more digest, and then has no timer.
//!
//! Invariant: a group has at most one capture at a time.

use std::io;
use std::sync::Arc;

use ringbuf::Waker;

use crate::error::{StateMachineError, StateMachineFailure};
use crate::flow::apply::digest_schedule::{Cost, DigestSchedule, MIN_INTERVAL_US};
use crate::flow::apply::state::State;
use crate::flow::links::handoff::slot::Slot;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::digests::OwnDigests;
use crate::state_machine::call::attempt;
use crate::state_machine::{CapturedDigest, EntryStamp};
use crate::types::{Index, StateDigest};
use crate::util::clock::Clock;
use crate::util::panic::contain;

/// The most captures that wait for the thread of a host. Each may be as large as its state.
const MAX_WAITING: usize = 16;
/// A node that is more intervals behind captures nothing: it replays, or catches up.
const MAX_INTERVALS_BEHIND: u64 = 4;
/// The simulated cost of a digest, for each entry of the log. It stands for the size of the state,
/// since a simulation may not depend on real time.
#[cfg(feature = "sim")]
const SIMULATED_US_PER_ENTRY: u64 = 100;
const NEVER: u64 = u64::MAX;

/// The entry after which a state was captured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CapturedEntry {
    pub(crate) index: Index,
    #[cfg_attr(not(feature = "sim"), expect(dead_code))]
    pub(crate) stamp: EntryStamp,
}

/// The result of the thread `digest`.
struct Computed {
    digest: Result<StateDigest, StateMachineFailure>,
    cost: Cost,
}

pub(super) struct CapturedDigests {
    schedule: DigestSchedule,
    /// The entry of the latest capture.
    captured: Option<CapturedEntry>,
    /// That capture still exists, or its result has not been taken.
    is_computing: bool,
    computed: Arc<Slot<Computed>>,
    /// The applied index at the last poll, and the time at which it was first seen.
    seen: Index,
    seen_us: u64,
    /// When the interval of entry `seen` is over.
    due_us: u64,
    /// How long the last entries of an interval may take to arrive.
    grace_us: u64,
    /// Failed digests since the start.
    failures: u64,
    apply: Waker,
    /// The latest digest, until the simulator has taken it.
    #[cfg(feature = "sim")]
    pub(super) latest: Option<(CapturedEntry, StateDigest)>,
}

impl CapturedDigests {
    /// Makes the first capture. `None`: the machine has no such digests.
    pub(super) fn start(
        shared: &Shared,
        state: &State,
        grace_us: u64,
        apply: &Waker,
    ) -> Option<Box<Self>> {
        let (capture, capture_us) = timed(&shared.clock, || capture(state));
        if is_unsupported(&capture) {
            return None;
        }
        let mut digests = Box::new(Self {
            schedule: DigestSchedule::new(shared.identity.group),
            captured: None,
            is_computing: false,
            computed: Arc::default(),
            seen: 0,
            seen_us: 0,
            due_us: NEVER,
            grace_us,
            failures: 0,
            apply: apply.clone(),
            #[cfg(feature = "sim")]
            latest: None,
        });
        if digests.is_new(state) && digests.has_capacity(shared) {
            digests.compute(shared, state, capture, capture_us);
        } else {
            contain("the drop of a captured state", || drop(capture));
        }
        Some(digests)
    }

    pub(super) fn has_result(&self) -> bool {
        self.computed.is_full()
    }

    pub(super) fn deadline_us(&self) -> u64 {
        if self.is_computing {
            NEVER
        } else {
            self.due_us
        }
    }

    /// Captures the state if the next entry begins another interval. Returns the entry with which
    /// the next batch has to end: the last one of its interval, or `last`.
    pub(super) fn before_batch(&mut self, shared: &Shared, state: &State, last: Index) -> Index {
        let (applied, applied_us) = (state.applied(), state.stamp().time_us);
        let last_us = time_of(state, last);
        if last_us < self.schedule.interval_end_us(applied_us, 0) {
            return last;
        }
        let max_age_us = MAX_INTERVALS_BEHIND * self.schedule.interval_us();
        let oldest_us = shared.log_time_us().saturating_sub(max_age_us);
        if last_us < oldest_us {
            return last;
        }
        let next_us = time_of(state, applied + 1);
        if self.interval_end_us(shared, state).max(oldest_us) <= next_us
            && self.is_new(state)
            && self.has_capacity(shared)
        {
            self.capture(shared, state);
        }
        let end_us = self.schedule.interval_end_us(next_us.max(oldest_us), 0);
        // A binary search. Entry `inside` is in that interval, and entry `beyond` is not.
        let (mut inside, mut beyond) = (applied + 1, last + 1);
        while inside + 1 < beyond {
            let middle = inside.midpoint(beyond);
            if time_of(state, middle) < end_us {
                inside = middle;
            } else {
                beyond = middle;
            }
        }
        inside
    }

    /// Captures the state if its interval has ended without another entry. Returns whether the
    /// network stage has a new digest.
    pub(super) fn poll(&mut self, shared: &Shared, state: &State, now_us: u64) -> bool {
        let has_digest = self.take_result(shared, state);
        if self.seen != state.applied() {
            self.seen = state.applied();
            self.seen_us = now_us;
            let end_us = self.schedule.interval_end_us(state.stamp().time_us, 0);
            self.due_us = self.own_time_us(state, end_us);
        }
        if now_us < self.deadline_us() {
            return has_digest;
        }
        // The interval may have grown since the timer was set.
        let due_us = self.own_time_us(state, self.interval_end_us(shared, state));
        if !self.is_new(state) || shared.is_stopping() {
            self.due_us = NEVER;
        } else if now_us < due_us {
            self.due_us = due_us;
        } else if self.has_capacity(shared) {
            self.due_us = NEVER;
            self.capture(shared, state);
        } else {
            self.due_us = now_us + MIN_INTERVAL_US;
        }
        has_digest
    }

    /// The end of the last applied entry's interval, with the host's debt.
    fn interval_end_us(&self, shared: &Shared, state: &State) -> u64 {
        let budget = &shared.host.budgets.digesting;
        let debt_us = budget.spend(shared.clock.now_us(), 0);
        self.schedule
            .interval_end_us(state.stamp().time_us, debt_us)
    }

    /// The time on the node's clock by which all entries before log time `end_us` should be here.
    fn own_time_us(&self, state: &State, end_us: u64) -> u64 {
        self.seen_us + (end_us - state.stamp().time_us) + self.grace_us
    }

    /// Whether the state can be compared, and has not been captured.
    fn is_new(&self, state: &State) -> bool {
        state.is_comparable() && self.captured.is_none_or(|it| it.index != state.applied())
    }

    fn has_capacity(&self, shared: &Shared) -> bool {
        !self.is_computing && shared.host.budgets.digest_thread.waiting() < MAX_WAITING
    }

    #[cold]
    fn capture(&mut self, shared: &Shared, state: &State) {
        let (capture, capture_us) = timed(&shared.clock, || capture(state));
        self.compute(shared, state, capture, capture_us);
    }

    /// Has the digest of a capture computed.
    fn compute(&mut self, shared: &Shared, state: &State, capture: Capture, capture_us: u64) {
        let (index, stamp) = (state.applied(), state.stamp());
        self.captured = Some(CapturedEntry { index, stamp });
        self.is_computing = true;
        let (slot, apply) = (Arc::downgrade(&self.computed), self.apply.clone());
        let clock = shared.clock.clone();
        let job = move || {
            let Some(slot) = slot.upgrade() else {
                // The group has ended.
                return contain("the drop of a captured state", || drop(capture));
            };
            let (digest, compute_us) = timed(&clock, || capture.and_then(attempt));
            #[cfg(feature = "sim")]
            let compute_us = match clock {
                Clock::System { .. } => compute_us,
                Clock::Simulated(_) => index * SIMULATED_US_PER_ENTRY,
            };
            let cost = Cost {
                capture_us,
                compute_us,
            };
            slot.put(Computed { digest, cost });
            apply.wake();
        };
        #[cfg(feature = "sim")]
        if matches!(shared.clock, Clock::Simulated(_)) {
            return job();
        }
        let name = || format!("rr{}-digest", shared.identity.id);
        if let Err(error) = shared.host.budgets.digest_thread.add(name, Box::new(job)) {
            self.is_computing = false;
            let error = io::Error::other(format!("the thread {} did not start: {error}", name()));
            self.log_failure(shared, index, StateMachineFailure::Error(error.into()));
        }
    }

    /// Returns whether there was a digest.
    fn take_result(&mut self, shared: &Shared, state: &State) -> bool {
        let Some(Computed { digest, cost }) = self.computed.take() else {
            return false;
        };
        self.is_computing = false;
        self.schedule.adapt(cost);
        let budget = &shared.host.budgets.digesting;
        budget.spend(shared.clock.now_us(), cost.charged_us());
        let entry = self.captured.expect("a result has a capture");
        let digest = match digest {
            Ok(digest) => digest,
            Err(failure) => {
                self.log_failure(shared, entry.index, failure);
                return false;
            }
        };
        #[cfg(feature = "sim")]
        self.latest.replace((entry, digest));
        let own = OwnDigests {
            index: entry.index,
            state: Some(digest),
            outputs: None,
        };
        shared.digests.push(state.writer(), own);
        true
    }

    /// A failure may repeat every second, so ever fewer of them are logged.
    fn log_failure(&mut self, shared: &Shared, index: Index, failure: StateMachineFailure) {
        self.failures += 1;
        let ((node, group), count) = (shared.ids(), self.failures);
        if count.is_power_of_two() {
            let error = StateMachineError::new("capture_digest", index, failure);
            tracing::warn!(node, group, index, count, "state not compared: {error}");
        }
    }
}

pub(crate) type Capture = Result<CapturedDigest, StateMachineFailure>;

/// Captures the state, together with its timers.
pub(super) fn capture(state: &State) -> Capture {
    let of_machine = attempt(|| state.machine().capture_digest())?;
    let of_timers = state.effects().timers.digest();
    Ok(Box::new(move || {
        let mut digest = of_machine()?;
        digest.value ^= of_timers;
        Ok(digest)
    }))
}

pub(crate) fn is_unsupported(capture: &Capture) -> bool {
    matches!(capture, Err(StateMachineFailure::Error(error)) if error.kind() == io::ErrorKind::Unsupported)
}

/// Returns the result of `run`, and its CPU time.
fn timed<T>(clock: &Clock, run: impl FnOnce() -> T) -> (T, u64) {
    let begin_us = clock.thread_cpu_us();
    (run(), clock.thread_cpu_us().saturating_sub(begin_us))
}

/// The log time of a committed entry that is not applied yet; 0 if a snapshot replaces the log.
fn time_of(state: &State, index: Index) -> u64 {
    // SAFETY: as in `apply_committed`; the entry is committed, and not applied yet.
    let slice = unsafe { state.reader().slice_in_place(index, index, u64::MAX) };
    let time_us = slice.and_then(|slice| Some(slice.records().next()?.header.time_us));
    time_us.unwrap_or(0)
}
