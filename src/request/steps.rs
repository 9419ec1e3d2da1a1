//! The latest step of a group's requests. The consensus stage publishes it, and all other threads
//! decide by it whether to poll (`ringbuf/src/idle.rs`).
//!
//! It is only a hint, so it orders no memory: a thread that stops polling sleeps, and is woken.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Instant;

use ringbuf::{Expect, Idler};

const IN_FLIGHT: u32 = 1;
const AWAITED: u32 = 2;
const QUICK_COMMANDS: u32 = 4;
const QUICK_READS: u32 = 8;
/// The bits from here on count the steps.
const STEP: u32 = 16;

#[derive(Debug, Default)]
pub(crate) struct Steps {
    latest: AtomicU32,
    /// A thread polls in `Pending::wait`. Further ones sleep, or they would crowd the stages out.
    is_polled: AtomicBool,
}

/// The state of a group's requests, for [`Steps::publish`].
pub(crate) struct Progress {
    /// Quick requests have advanced.
    pub(crate) is_step: bool,
    pub(crate) is_in_flight: bool,
    /// Some of the requests are this node's own.
    pub(crate) is_awaited: bool,
    pub(crate) are_commands_quick: bool,
    pub(crate) are_reads_quick: bool,
}

/// A step of quick requests.
#[derive(Clone, Copy)]
pub(crate) struct Step {
    pub(crate) next: Expect,
    /// [`Progress::is_awaited`]
    pub(crate) is_awaited: bool,
}

/// The number of the last step that a thread has seen.
#[derive(Debug, Default)]
pub(crate) struct SeenStep(u32);

impl Steps {
    /// For the consensus stage only.
    pub(crate) fn publish(&self, progress: &Progress) {
        let before = self.latest.load(Ordering::Relaxed);
        let bit = |is_set, bit| u32::from(is_set) * bit;
        let latest = (before / STEP * STEP).wrapping_add(bit(progress.is_step, STEP))
            | bit(progress.is_in_flight, IN_FLIGHT)
            | bit(progress.is_awaited, AWAITED)
            | bit(progress.are_commands_quick, QUICK_COMMANDS)
            | bit(progress.are_reads_quick, QUICK_READS);
        self.latest.store(latest, Ordering::Relaxed);
    }

    /// The latest step, if it is new to the thread. A thread that `answers` callers has no part in
    /// the requests of other nodes.
    pub(crate) fn since(&self, seen: &mut SeenStep, answers: bool) -> Option<Step> {
        let latest = self.latest.load(Ordering::Relaxed);
        let is_new = std::mem::replace(&mut seen.0, latest / STEP) != latest / STEP;
        let (next, is_awaited) = (
            Expect::after_step(latest & IN_FLIGHT != 0),
            latest & AWAITED != 0,
        );
        (is_new && (!answers || is_awaited)).then_some(Step { next, is_awaited })
    }

    pub(crate) fn are_reads_quick(&self) -> bool {
        self.latest.load(Ordering::Relaxed) & QUICK_READS != 0
    }

    /// Polls for the answer to one request, if such requests are quick.
    pub(crate) fn poll_for_answer<T>(
        &self,
        is_read: bool,
        deadline: Option<Instant>,
        check: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        let quick = if is_read { QUICK_READS } else { QUICK_COMMANDS };
        if self.latest.load(Ordering::Relaxed) & quick == 0
            || self.is_polled.swap(true, Ordering::Relaxed)
        {
            return None;
        }
        let found = Idler::poll_for_answer(deadline, check);
        self.is_polled.store(false, Ordering::Relaxed);
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OF_A_PEER: Progress = Progress {
        is_step: true,
        is_in_flight: true,
        is_awaited: false,
        are_commands_quick: true,
        are_reads_quick: false,
    };

    #[test]
    fn a_step_counts_once_and_only_for_the_threads_that_it_passes() {
        let steps = Steps::default();
        let (mut network, mut apply) = (SeenStep::default(), SeenStep::default());
        let next = |seen: &mut SeenStep, answers| steps.since(seen, answers).map(|it| it.next);
        let mut check = || (next(&mut network, false), next(&mut apply, true));
        assert_eq!(check(), (None, None));
        steps.publish(&OF_A_PEER);
        assert_eq!(check(), (Some(Expect::Step), None));
        assert_eq!(check(), (None, None), "a heartbeat is no step");
        steps.publish(&Progress {
            is_in_flight: false,
            is_awaited: true,
            ..OF_A_PEER
        });
        assert_eq!(check(), (Some(Expect::Request), Some(Expect::Request)));
    }

    #[test]
    fn a_caller_does_not_poll_for_a_slow_kind_of_request_or_beside_another() {
        let steps = Steps::default();
        steps.publish(&OF_A_PEER);
        assert_eq!(steps.poll_for_answer(true, None, || Some(())), None);
        steps.is_polled.store(true, Ordering::Relaxed);
        assert_eq!(steps.poll_for_answer(false, None, || Some(())), None);
    }
}
