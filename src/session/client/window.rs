//! The sequence numbers of a session that tasks share.
//!
//! ```text
//!   … finished │ in flight, or finished out of order │ free │ beyond the window …
//!         acked_below                               next    acked_below + len
//! ```
//!
//! Taking and finishing a number needs no lock. Only tasks that find the window full queue under
//! one, and get their numbers in order.
//!
//! Invariants: `acked_below <= next <= acked_below + len`, and each number is finished by its
//! permit, or earlier by the reaper (`in_flight.rs`).
//!
//! All atomics are sequentially consistent, because two pairs of threads each store and then load:
//! those that finish neighbouring numbers, and one that queues with one that makes room. So one of
//! each pair sees the other.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll};

use atomic_waker::AtomicWaker;
use crossbeam_utils::CachePadded;
use ringraft_session::Sequence;
use storage::lock::Mutex;

use crate::util::panic;

/// No command has this number.
const NONE: Sequence = 0;
/// The number of a waiter whose task has given up.
const CANCELLED: Sequence = Sequence::MAX;

pub(super) struct Window {
    next: CachePadded<AtomicU64>,
    acked_below: CachePadded<AtomicU64>,
    /// The last finished number with each remainder.
    finished: Box<[AtomicU64]>,
    /// `waiters` may have an element. Written under its lock.
    has_waiters: AtomicBool,
    waiters: Mutex<VecDeque<Arc<Waiter>>>,
}

#[derive(Default)]
struct Waiter {
    /// `NONE`, and then its number or `CANCELLED`.
    sequence: AtomicU64,
    task: AtomicWaker,
}

/// A number in flight. Dropping it finishes the number.
pub(super) struct Permit<'a> {
    window: &'a Window,
    pub(super) sequence: Sequence,
}

/// A place in the queue, and the future of its permit.
pub(super) struct Queued<'a> {
    window: &'a Window,
    waiter: Arc<Waiter>,
}

impl Window {
    /// A window of `len` numbers, which begin with `first`.
    pub(super) fn new(first: Sequence, len: usize) -> Self {
        assert!(first != NONE && len > 0, "{len} numbers from {first}");
        Self {
            next: AtomicU64::new(first).into(),
            acked_below: AtomicU64::new(first).into(),
            finished: (0..len).map(|_| AtomicU64::new(NONE)).collect(),
            has_waiters: AtomicBool::new(false),
            waiters: Mutex::default(),
        }
    }

    /// All numbers below this one are finished.
    pub(super) fn acked_below(&self) -> Sequence {
        self.acked_below.load(SeqCst)
    }

    /// The number that the next command gets.
    pub(super) fn next(&self) -> Sequence {
        self.next.load(SeqCst)
    }

    pub(super) fn len(&self) -> usize {
        self.finished.len()
    }

    /// Whether no command is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.acked_below() == self.next()
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.has_waiters.load(SeqCst)
    }

    pub(super) fn is_finished(&self, sequence: Sequence) -> bool {
        self.slot(sequence).load(SeqCst) >= sequence
    }

    /// Finishes a number, whether or not its permit is still held.
    #[inline]
    pub(super) fn release(&self, sequence: Sequence) {
        if self.finish(sequence) && self.has_waiters() {
            self.admit_waiters();
        }
    }

    /// Takes the next number, unless the window is full or others wait.
    pub(super) fn try_take(&self) -> Option<Permit<'_>> {
        if self.has_waiters.load(SeqCst) {
            return None;
        }
        let (window, sequence) = (self, self.allocate()?);
        Some(Permit { window, sequence })
    }

    /// Queues for a number.
    pub(super) fn queue(&self) -> Queued<'_> {
        let (window, waiter) = (self, Arc::<Waiter>::default());
        let mut waiters = self.waiters();
        // Tasks that give up must not pile up behind a command that hangs.
        if waiters.len() == waiters.capacity() {
            waiters.retain(|it| it.sequence.load(SeqCst) != CANCELLED);
        }
        waiters.push_back(waiter.clone());
        self.has_waiters.store(true, SeqCst);
        drop(waiters);
        self.admit_waiters();
        Queued { window, waiter }
    }

    fn allocate(&self) -> Option<Sequence> {
        let len = self.finished.len() as u64;
        let advance = |next| (next < self.acked_below() + len).then_some(next + 1);
        self.next.try_update(SeqCst, SeqCst, advance).ok()
    }

    fn slot(&self, sequence: Sequence) -> &AtomicU64 {
        &self.finished[(sequence % self.finished.len() as u64) as usize]
    }

    /// Marks a number as finished. Returns whether that has made room.
    fn finish(&self, sequence: Sequence) -> bool {
        debug_assert!(
            sequence != NONE && sequence < self.next(),
            "number {sequence} was never taken: the next one is {}",
            self.next()
        );
        // A number that was taken back has a successor in its slot.
        self.slot(sequence).fetch_max(sequence, SeqCst);
        let advance = |low| (self.slot(low).load(SeqCst) == low).then_some(low + 1);
        let mut has_advanced = false;
        while self.acked_below.try_update(SeqCst, SeqCst, advance).is_ok() {
            has_advanced = true;
        }
        if cfg!(debug_assertions) {
            self.assert_bounds();
        }
        has_advanced
    }

    /// Checks `acked_below <= next <= acked_below + len`. Other threads may raise both numbers
    /// meanwhile, so each comparison reads its smaller side first.
    fn assert_bounds(&self) {
        let acked_below = self.acked_below();
        let next = self.next();
        let end = self.acked_below() + self.len() as u64;
        assert!(
            (acked_below..=end).contains(&next),
            "the next number {next} is outside of the window {acked_below}..={end}"
        );
    }

    /// Gives the free numbers to the tasks that wait.
    fn admit_waiters(&self) {
        while let Some(waiter) = self.admit_next() {
            // A waker is user code. So it runs without the lock, and its panic must not end the
            // timer's task, which releases numbers too.
            panic::contain("the waker of a task that waits for a session", || {
                waiter.task.wake()
            });
        }
    }

    fn admit_next(&self) -> Option<Arc<Waiter>> {
        let mut waiters = self.waiters();
        while let Some(first) = waiters.front() {
            if first.sequence.load(SeqCst) != CANCELLED {
                let sequence = self.allocate()?;
                if (first
                    .sequence
                    .compare_exchange(NONE, sequence, SeqCst, SeqCst))
                .is_ok()
                {
                    return waiters.pop_front();
                }
                self.finish(sequence); // It has left at this moment.
            }
            waiters.pop_front();
        }
        self.has_waiters.store(false, SeqCst);
        None
    }

    fn waiters(&self) -> MutexGuard<'_, VecDeque<Arc<Waiter>>> {
        self.waiters.lock()
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.window.release(self.sequence);
    }
}

impl<'a> Queued<'a> {
    /// Leaves the queue, with the permit if it has come.
    fn leave(&self) -> Option<Permit<'a>> {
        let (window, sequence) = (self.window, self.waiter.sequence.swap(CANCELLED, SeqCst));
        (!matches!(sequence, NONE | CANCELLED)).then(|| Permit { window, sequence })
    }
}

impl<'a> Future for Queued<'a> {
    type Output = Permit<'a>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Permit<'a>> {
        self.waiter.task.register(context.waker());
        if self.waiter.sequence.load(SeqCst) == NONE {
            return Poll::Pending;
        }
        Poll::Ready(self.leave().expect("it is not polled after its end"))
    }
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        drop(self.leave());
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use test_support::wait::DEADLINE;

    use super::*;

    fn poll<'a>(queued: &mut Queued<'a>) -> Option<Permit<'a>> {
        match Pin::new(queued).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    #[test]
    fn the_oldest_number_holds_the_window_and_waiters_follow_in_order() {
        let window = Window::new(5, 2);
        let [oldest, newer] = [(); 2].map(|()| window.try_take().expect("free"));
        assert_eq!([oldest.sequence, newer.sequence], [5, 6]);
        let [leaves, unpolled, mut first, mut second] = [(); 4].map(|()| window.queue());
        drop((newer, leaves));
        assert!(window.try_take().is_none() && poll(&mut first).is_none());
        drop(oldest);
        let first = poll(&mut first).expect("there is room for two");
        assert_eq!((window.acked_below(), first.sequence), (7, 8));
        assert!(poll(&mut second).is_none());
        drop(unpolled);
        assert_eq!(poll(&mut second).map(|it| it.sequence), Some(9));
        drop(first);
        assert_eq!(window.try_take().map(|it| it.sequence), Some(10));
    }

    #[test]
    fn a_permit_that_was_released_does_not_touch_its_successor() {
        let window = Window::new(1, 2);
        let late = window.try_take().expect("free");
        window.release(late.sequence);
        let [second, third] = [(); 2].map(|()| window.try_take().expect("free"));
        drop((third, late));
        assert_eq!(window.acked_below(), 2);
        drop(second);
        assert_eq!(window.acked_below(), 4);
    }

    #[test]
    fn tasks_that_give_up_do_not_pile_up() {
        let window = Window::new(1, 1);
        let (_hanging, _patient) = (window.try_take(), window.queue());
        (0..1000).for_each(|_| drop(window.queue()));
        assert!(window.waiters().len() < 16);
    }

    #[test]
    fn threads_get_distinct_numbers_within_the_window_and_lose_no_wake_up() {
        let window = Window::new(1, 3);
        let take = |round: usize| {
            if round.is_multiple_of(3) {
                drop(window.queue());
            }
            let permit = window.try_take().unwrap_or_else(|| {
                let mut queued = window.queue();
                let deadline = crate::util::clock::deadline(DEADLINE);
                let permit = crate::request::park::park_until(deadline, |waker| {
                    match Pin::new(&mut queued).poll(&mut Context::from_waker(waker)) {
                        Poll::Ready(permit) => Some(permit),
                        Poll::Pending => None,
                    }
                });
                assert!(!crate::util::clock::time_left(deadline).is_zero());
                permit.expect("it is woken")
            });
            let low = window.acked_below();
            assert!((low..low + 3).contains(&permit.sequence));
            permit.sequence
        };
        let mut all: Vec<_> = std::thread::scope(|scope| {
            let threads = [(); 6].map(|()| scope.spawn(|| Vec::from_iter((0..2000).map(take))));
            (threads
                .into_iter()
                .flat_map(|it| it.join().expect("no panic")))
            .collect()
        });
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 6 * 2000);
        assert_eq!(window.acked_below(), window.next.load(SeqCst));
    }
}
