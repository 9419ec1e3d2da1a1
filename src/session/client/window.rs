//! The *window* of a shared session hands out its sequence numbers.
//!
//! ```text
//!   … finished │ in flight, or finished out of order │ free │ beyond the window …
//!         acked_below                               next    acked_below + len
//! ```
//!
//! A command takes the number `next`, and holds it as a [`Permit`]. The number is *finished* when
//! the permit is dropped, or earlier if the reaper or the command's retries release it. Finishing a
//! number twice has no effect.
//!
//! The window advances only when its oldest number is finished. For example, `len` is 3, and
//! numbers 5, 6 and 7 are in flight. Finishing 6 and 7 frees nothing. Once 5 is finished too,
//! `acked_below` becomes 8, and 8, 9 and 10 are free. The reason is that the session table keeps
//! the answers to only `len` numbers from `acked_below` on, and command 5 may still need its
//! answer.
//!
//! Taking and finishing a number needs no lock. A future that finds the window full becomes a
//! *waiter*, and queues under a lock. Waiters get their numbers in the order of their arrival, and
//! a new command does not overtake them.
//!
//! Invariants: `acked_below <= next <= acked_below + len`. Both numbers only rise, and no number is
//! handed out twice.
//!
//! All atomics are sequentially consistent, because in two cases each of two threads stores a value
//! and then loads the other's, and at least one must see the other's store:
//!
//! - Thread A finishes number 5 while thread B finishes number 6. If neither saw the other's mark,
//!   `acked_below` would stop at 6.
//! - Thread A queues while thread B frees a number. If A missed the free number, and B missed
//!   `has_waiters`, A would wait although a number is free.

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

/// Stands for no number. Sequence numbers begin at 1.
const NONE: Sequence = 0;
/// Stands in place of the number of a waiter that has left the queue: its future was dropped, or
/// has taken its permit.
const CANCELLED: Sequence = Sequence::MAX;

pub(super) struct Window {
    /// The number that the next command gets.
    next: CachePadded<AtomicU64>,
    /// The oldest number that is not finished.
    acked_below: CachePadded<AtomicU64>,
    /// At `sequence % len`: the highest finished number with that remainder, or `NONE`.
    finished: Box<[AtomicU64]>,
    /// False only if `waiters` is empty. It is written under the lock of `waiters`, and read
    /// without it.
    has_waiters: AtomicBool,
    /// The futures that wait for a number, oldest first.
    waiters: Mutex<VecDeque<Arc<Waiter>>>,
}

#[derive(Default)]
struct Waiter {
    /// `NONE` while the waiter waits, then the number that it was given, and finally `CANCELLED`.
    sequence: AtomicU64,
    task: AtomicWaker,
}

/// A command's hold on its sequence number. Dropping the permit finishes the number.
pub(super) struct Permit<'a> {
    window: &'a Window,
    pub(super) sequence: Sequence,
}

/// A place in the queue of waiters, and the future of its permit. Dropping it leaves the queue, and
/// finishes a number that it was given meanwhile.
pub(super) struct Queued<'a> {
    window: &'a Window,
    waiter: Arc<Waiter>,
}

impl Window {
    /// Returns a window of `len` numbers, which begins with the number `first`.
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

    /// Finishes a number, whether or not its permit still exists, and gives the numbers that become
    /// free to waiters.
    #[inline]
    pub(super) fn release(&self, sequence: Sequence) {
        if self.finish(sequence) && self.has_waiters() {
            self.admit_waiters();
        }
    }

    /// Takes the next number, unless the window is full or other futures wait for a number.
    pub(super) fn try_take(&self) -> Option<Permit<'_>> {
        if self.has_waiters.load(SeqCst) {
            return None;
        }
        let (window, sequence) = (self, self.allocate()?);
        Some(Permit { window, sequence })
    }

    /// Joins the queue of waiters. The caller must also arm the reaper: see `Timer::queue`.
    pub(super) fn queue(&self) -> Queued<'_> {
        let (window, waiter) = (self, Arc::<Waiter>::default());
        let mut waiters = self.waiters();
        // While the oldest command hangs, no waiter leaves at the front. So remove the cancelled
        // waiters before the queue would grow.
        if waiters.len() == waiters.capacity() {
            waiters.retain(|it| it.sequence.load(SeqCst) != CANCELLED);
        }
        waiters.push_back(waiter.clone());
        self.has_waiters.store(true, SeqCst);
        drop(waiters);
        self.admit_waiters();
        Queued { window, waiter }
    }

    /// Takes the number `next`, unless it is beyond the window.
    fn allocate(&self) -> Option<Sequence> {
        let len = self.finished.len() as u64;
        let advance = |next| (next < self.acked_below() + len).then_some(next + 1);
        self.next.try_update(SeqCst, SeqCst, advance).ok()
    }

    fn slot(&self, sequence: Sequence) -> &AtomicU64 {
        &self.finished[(sequence % self.finished.len() as u64) as usize]
    }

    /// Marks a number as finished, and moves `acked_below` past all finished numbers. Returns
    /// whether `acked_below` has moved, so that numbers have become free.
    fn finish(&self, sequence: Sequence) -> bool {
        debug_assert!(
            sequence != NONE && sequence < self.next(),
            "number {sequence} was never taken: the next one is {}",
            self.next()
        );
        // Never lower the mark. For example, `len` is 2, the reaper has released number 1, and
        // number 3 has since finished in the same slot. A late drop of permit 1 must not erase
        // that.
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

    /// Gives the free numbers to the oldest waiters, and wakes them.
    fn admit_waiters(&self) {
        while let Some(waiter) = self.admit_next() {
            // A waker is user code. So it runs without the lock, and its panic must not end the
            // timer's task, which releases numbers too.
            panic::contain("the waker of a task that waits for a session", || {
                waiter.task.wake()
            });
        }
    }

    /// Gives a number to the oldest waiter, and returns that waiter. Returns `None` if no number is
    /// free or no waiter is left.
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
                // The waiter was cancelled just now, so the number stays unused.
                self.finish(sequence);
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
    /// Leaves the queue. Returns the permit if the waiter was given a number.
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
