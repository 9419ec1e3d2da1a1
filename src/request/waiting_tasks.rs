//! Tasks that wait until there is capacity for another request, or only for a pause.
//!
//! A thread that frees capacity notifies no task: that would cost every request something. Instead
//! the thread `limits` checks once in a while, as long as tasks wait, and lets as many of them
//! continue as there is capacity for, in the order in which they came. The reply stage wakes them,
//! because wakers are user code.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};

use atomic_waker::AtomicWaker;
use ringbuf::Waker;
use storage::lock::Mutex;

use crate::util::panic;

/// The time between two checks, and the shortest pause.
const CHECK_INTERVAL_US: u64 = 1_000;
/// The most tasks that continue after one check: other callers take capacity, too.
const MOST_AT_ONCE: usize = 256;

/// The tasks that wait for one node.
pub(crate) struct WaitingTasks {
    /// In the order in which they came. As long as the list of tasks that the embedder lets wait.
    waiting: Mutex<Vec<Arc<Waiter>>>,
    /// When the thread `limits` checks again; `u64::MAX` while no task waits. Written under the
    /// lock of `waiting`.
    next_check_us: AtomicU64,
    /// The tasks that the reply stage has to wake.
    released: Mutex<Vec<Arc<Waiter>>>,
    has_released: AtomicBool,
    has_ended: AtomicBool,
    limits: Waker,
    reply: Waker,
}

struct Waiter {
    /// The earliest time at which the task continues.
    from_us: u64,
    needs_capacity: bool,
    is_due: AtomicBool,
    task: AtomicWaker,
}

impl WaitingTasks {
    pub(super) fn new(limits: Waker, reply: Waker) -> Self {
        Self {
            waiting: Mutex::default(),
            next_check_us: AtomicU64::new(u64::MAX),
            released: Mutex::default(),
            has_released: AtomicBool::new(false),
            has_ended: AtomicBool::new(false),
            limits,
            reply,
        }
    }

    /// Completes at `from_us`, or when there is capacity after that. Also when the node ends.
    pub(crate) fn wait(self: Arc<Self>, from_us: u64, needs_capacity: bool) -> Wait {
        let waiter = Arc::new(Waiter {
            from_us,
            needs_capacity,
            is_due: AtomicBool::new(false),
            task: AtomicWaker::new(),
        });
        let mut waiting = self.waiting.lock();
        waiting.push(waiter.clone());
        let is_sooner = self.next_check_us.fetch_min(from_us, Ordering::AcqRel) > from_us;
        drop(waiting);
        if is_sooner {
            self.limits.wake();
        }
        Wait {
            tasks: self,
            waiter,
        }
    }

    pub(super) fn next_check_us(&self) -> u64 {
        self.next_check_us.load(Ordering::Acquire)
    }

    /// Lets tasks continue whose time has come, as many as there is `free_slots` for. Runs no user
    /// code, unless the node has ended. Returns how many there were.
    pub(super) fn check(&self, now_us: u64, free_slots: usize) -> usize {
        self.release(self.take_due(now_us, free_slots))
    }

    fn take_due(&self, now_us: u64, free_slots: usize) -> Vec<Arc<Waiter>> {
        let (mut free_slots, mut next_us) = (free_slots.min(MOST_AT_ONCE), u64::MAX);
        let mut due = Vec::new();
        let mut waiting = self.waiting.lock();
        waiting.retain(|waiter| {
            if Arc::strong_count(waiter) == 1 {
                return false; // Its task gave up.
            }
            let is_due = waiter.from_us <= now_us && (!waiter.needs_capacity || free_slots > 0);
            if is_due {
                free_slots -= usize::from(waiter.needs_capacity);
                due.push(waiter.clone());
            } else {
                next_us = next_us.min(waiter.from_us.max(now_us + CHECK_INTERVAL_US));
            }
            !is_due
        });
        self.next_check_us.store(next_us, Ordering::Release);
        due
    }

    fn release(&self, mut due: Vec<Arc<Waiter>>) -> usize {
        let count = due.len();
        if count == 0 {
            return 0;
        }
        for waiter in &due {
            waiter.is_due.store(true, Ordering::Release);
        }
        self.released.lock().append(&mut due);
        // Either this thread sees that the node has ended, or `end` sees these tasks.
        self.has_released.store(true, Ordering::SeqCst);
        if self.has_ended.load(Ordering::SeqCst) {
            self.wake_released();
        } else {
            self.reply.wake();
        }
        count
    }

    pub(crate) fn has_released(&self) -> bool {
        self.has_released.load(Ordering::Acquire)
    }

    /// Wakes the tasks that may continue. Returns how many there were.
    pub(crate) fn wake_released(&self) -> usize {
        if !self.has_released.swap(false, Ordering::SeqCst) {
            return 0;
        }
        let released = std::mem::take(&mut *self.released.lock());
        wake(&released);
        released.len()
    }

    /// Wakes all tasks at the end of the node, on this thread: the stages may have ended before.
    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
        self.wake_released();
        let waiting = std::mem::take(&mut *self.waiting.lock());
        wake(&waiting);
    }
}

fn wake(waiters: &[Arc<Waiter>]) {
    for waiter in waiters {
        panic::contain("the waker of a task that waits for room", || {
            waiter.task.wake()
        });
    }
}

/// The future of a task that waits.
pub(crate) struct Wait {
    tasks: Arc<WaitingTasks>,
    waiter: Arc<Waiter>,
}

impl Wait {
    fn is_over(&self) -> bool {
        self.waiter.is_due.load(Ordering::Acquire) || self.tasks.has_ended.load(Ordering::SeqCst)
    }
}

impl Future for Wait {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !self.is_over() {
            self.waiter.task.register(context.waker());
            if !self.is_over() {
                return Poll::Pending;
            }
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks() -> Arc<WaitingTasks> {
        let waker = || ringbuf::Sleeper::new(|| ()).waker();
        Arc::new(WaitingTasks::new(waker(), waker()))
    }

    fn is_ready(wait: &mut Wait) -> bool {
        let mut context = Context::from_waker(std::task::Waker::noop());
        Pin::new(wait).poll(&mut context).is_ready()
    }

    #[test]
    fn tasks_continue_in_order_as_far_as_there_is_capacity() {
        let tasks = tasks();
        assert_eq!(tasks.next_check_us(), u64::MAX);
        let mut waits = [(10, true), (10, true), (10, false), (5_000, true)]
            .map(|(from_us, needs_capacity)| tasks.clone().wait(from_us, needs_capacity));
        assert_eq!(tasks.next_check_us(), 10);
        assert_eq!(tasks.check(9, 8), 0, "it is too early");
        assert_eq!(tasks.check(10, 1), 2, "one with room, and the pause");
        assert_eq!(waits.each_mut().map(is_ready), [true, false, true, false]);
        assert_eq!((tasks.wake_released(), tasks.wake_released()), (2, 0));
        assert_eq!(tasks.next_check_us(), 1_010);
        assert_eq!(tasks.check(1_010, 0), 0, "there is no room");
        assert_eq!(tasks.check(2_010, 8), 1);
        assert_eq!(tasks.next_check_us(), 5_000);
        assert!(is_ready(&mut waits[1]) && !is_ready(&mut waits[3]));
        tasks.end();
        assert!(is_ready(&mut waits[3]));
        assert!(
            is_ready(&mut tasks.clone().wait(9_000, true)),
            "no thread checks"
        );
    }

    #[test]
    fn a_task_is_woken_if_its_turn_comes_while_the_node_ends() {
        struct Woken(AtomicBool);
        impl std::task::Wake for Woken {
            fn wake(self: Arc<Self>) {
                self.0.store(true, Ordering::SeqCst);
            }
        }
        let tasks = tasks();
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let mut wait = tasks.clone().wait(0, true);
        let waker = woken.clone().into();
        let polled = Pin::new(&mut wait).poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        let due = tasks.take_due(0, 1);
        tasks.end();
        tasks.release(due);
        assert!(woken.0.load(Ordering::SeqCst), "nobody else wakes it");
    }

    #[test]
    fn a_task_that_gave_up_takes_no_capacity() {
        let tasks = tasks();
        drop(tasks.clone().wait(0, true));
        let mut wait = tasks.clone().wait(0, true);
        assert_eq!(tasks.check(0, 1), 1);
        assert!(is_ready(&mut wait));
        assert_eq!(tasks.next_check_us(), u64::MAX);
    }
}
