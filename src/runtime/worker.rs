//! The loop of one thread: polls the groups that have work, and sleeps while none has.
//!
//! It announces its sleep and checks for news once more before it sleeps (`ringbuf::Sleeper`). Groups arrive while it runs. It ends
//! once its host is ending and no group is left on it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringbuf::{Backoff, IdleAction, ReadySet, Sleeper, Waker};

use crate::error::Fault;
use crate::runtime::lifetime::Lifetime;
use crate::runtime::scheduler::{Agent, Common, Groups, Part};
use crate::util::clock::Clock;
use crate::util::panic;

/// The most groups of a host.
pub(crate) const MAX_GROUPS: usize = (16 << 10) - 1;

/// The mark that stands for the thread itself: groups have arrived, or the host is ending. Groups are numbered from 1.
const THREAD: usize = 0;

/// Groups on their way to a thread; `None` once it has ended.
type Arriving<A> = Option<Vec<(usize, Part<A>)>>;

/// The way to a thread from outside: hands it groups, and makes their wakers.
pub(crate) struct Inbox<A> {
    groups: Arc<Mutex<Arriving<A>>>,
    thread: Waker,
}

impl<A: Agent> Inbox<A> {
    /// Hands the thread its part of a group. If the thread has ended, the part ends at once.
    pub(super) fn add(&self, number: usize, part: Part<A>) {
        let mut groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *groups {
            Some(groups) => groups.push((number, part)),
            None => {
                drop(groups);
                return part.refuse();
            }
        }
        drop(groups);
        self.thread.wake();
    }

    /// The waker of this thread for a group.
    pub(super) fn waker(&self, number: usize) -> Waker {
        self.thread.of_reader(number)
    }

    /// The waker of the thread itself.
    pub(super) fn thread(&self) -> Waker {
        self.thread.clone()
    }
}

pub(crate) struct Worker<A: Agent> {
    common: A::Common,
    groups: Groups<A>,
    arriving: Arc<Mutex<Arriving<A>>>,
    ready: ReadySet,
    sleeper: Sleeper,
    backoff: Backoff,
    clock: Clock,
    lifetime: Arc<Lifetime>,
    /// Groups have arrived, or the host is ending.
    has_arrivals: bool,
}

impl<A: Agent> Worker<A> {
    /// A thread without groups, and the way to it.
    pub(super) fn new(
        common: A::Common,
        sleeper: Sleeper,
        backoff: Backoff,
        clock: Clock,
        lifetime: Arc<Lifetime>,
    ) -> (Self, Inbox<A>) {
        let ready = ReadySet::new(MAX_GROUPS + 1);
        let arriving = Arc::new(Mutex::new(Some(Vec::new())));
        let inbox = Inbox {
            groups: arriving.clone(),
            thread: ready.waker(THREAD, &sleeper),
        };
        let worker = Self {
            common,
            groups: Groups::new(),
            arriving,
            ready,
            sleeper,
            backoff,
            clock,
            lifetime,
            has_arrivals: false,
        };
        (worker, inbox)
    }

    pub(super) fn run(mut self) {
        self.guarded(|worker| {
            while !worker.has_ended() {
                if worker.poll() > 0 {
                    worker.backoff.reset();
                } else if worker.backoff.idle() == IdleAction::Sleep {
                    worker.sleep(A::LONGEST_SLEEP);
                }
            }
        });
    }

    /// Runs a part of the loop. `None` after a panic outside of any group: all of them have failed, and are gone.
    pub(super) fn guarded<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> Option<T> {
        match catch_unwind(AssertUnwindSafe(|| run(self))) {
            Ok(done) => Some(done),
            Err(panic) => {
                self.fail(&panic::fault("network", &*panic));
                self.groups.remove_all();
                None
            }
        }
    }

    /// What all groups of the thread need has failed, and they with it.
    fn fail(&mut self, fault: &Fault) {
        self.lifetime.fail(fault.clone());
        self.groups.fail_all(fault);
    }

    /// Whether the thread is to end: the host is ending, and no group is left here. Then none can arrive any more.
    pub(super) fn has_ended(&self) -> bool {
        if !self.groups.is_empty() || !self.lifetime.is_ending() {
            return false;
        }
        let mut arriving = self.arriving();
        if arriving.as_ref().is_some_and(Vec::is_empty) {
            *arriving = None;
        }
        arriving.is_none()
    }

    fn arriving(&self) -> MutexGuard<'_, Arriving<A>> {
        self.arriving.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One turn of all groups with work. Returns how much was done.
    pub(super) fn poll(&mut self) -> usize {
        self.common.reap();
        self.take_marks();
        if std::mem::take(&mut self.has_arrivals) {
            self.take_arriving();
        }
        let now_us = self.clock.now_us();
        self.groups.poll_due(now_us);
        let received = self.receive(Duration::ZERO) + self.common.tick(&mut self.groups, now_us);
        let unmark = |number| self.ready.unmark(number);
        let work = self.groups.turn(&mut self.common, now_us, unmark);
        if work > 0 {
            self.common.send();
        }
        let flushed = self.groups.flush(now_us);
        self.common.submit();
        if A::KNOWS_ITS_WORK {
            self.take_marks();
        }
        self.groups.end_turn(now_us);
        received + work + flushed + self.note_ended()
    }

    /// Adds the groups that were woken to the next turn. Those of the present one are in [`Groups::end_turn`]'s hands.
    fn take_marks(&mut self) {
        let Self {
            ready,
            groups,
            has_arrivals,
            ..
        } = self;
        ready.take(|number| match number {
            THREAD => *has_arrivals = true,
            number => groups.poll_next(number),
        });
    }

    /// Counts as work: after its last group, the thread may have to end instead of sleeping.
    fn note_ended(&mut self) -> usize {
        let mut count = 0;
        while let Some(group) = self.groups.take_ended() {
            self.common.closed(group);
            count += 1;
        }
        count
    }

    fn take_arriving(&mut self) {
        let arriving = self.arriving().as_mut().map(std::mem::take);
        for (number, part) in arriving.into_iter().flatten() {
            self.groups.add(number, part);
            let common = &mut self.common;
            self.groups.with(number, |agent| common.opened(agent));
        }
    }

    fn receive(&mut self, timeout: Duration) -> usize {
        match self.common.receive(&mut self.groups, timeout) {
            Ok(received) => received,
            Err(fault) => {
                self.fail(&fault);
                0
            }
        }
    }

    /// Sleeps until there is work, for `longest` at most.
    pub(super) fn sleep(&mut self, longest: Duration) {
        if self.groups.has_next() || self.has_arrivals {
            return;
        }
        let now_us = self.clock.now_us();
        let due_us = self.groups.deadline_us().min(self.common.deadline_us());
        let until_due = Duration::from_micros(due_us.saturating_sub(now_us));
        let timeout = until_due.min(longest);
        if timeout.is_zero() {
            return;
        }
        let (common, groups, ready) = (&mut self.common, &mut self.groups, &self.ready);
        let mut slept = Ok(0);
        self.sleeper.sleep(
            || !ready.is_empty(),
            || slept = common.receive(groups, timeout),
        );
        if let Err(fault) = slept {
            self.fail(&fault);
        }
    }

    /// Ends all groups in order, without waiting for their requests.
    pub(super) fn end_all(&mut self) {
        self.take_arriving();
        let numbers: Vec<usize> = self.groups.numbers().collect();
        numbers
            .into_iter()
            .for_each(|number| self.groups.end(number));
    }
}

impl<A: Agent> Drop for Worker<A> {
    /// After a panic, groups may still be on their way.
    fn drop(&mut self) {
        let arriving = self.arriving().take();
        let parts = arriving.into_iter().flatten();
        parts.for_each(|(_, part)| part.refuse());
    }
}
