//! The queue of a host's disk, for the requests of all its groups and of its journal.
//!
//! A step of a thread takes effect when it begins. The waits for its requests add up, and keep the
//! thread busy afterwards. All times are true times.

use std::sync::mpsc::Sender;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use storage::backend::{OnComplete, SimulatedQueue, SimulatedTime};
use storage::lock::Mutex;

use crate::sim::capacity::bulk_time::Waits;
use crate::sim::node::clock::NodeClock;
use crate::sim::node::job;

/// The rate at which a request transfers its bytes: 250 MB/s.
const BYTES_PER_US: u64 = 250;

/// The jobs of a log for a background thread.
pub(super) type Work = Arc<dyn Fn() + Send + Sync>;

/// A message from the storage to the host's threads.
pub(super) enum Notice {
    Completion {
        time_us: u64,
        on_complete: Option<OnComplete>,
    },
    Background(Work),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct QueueSpeed {
    pub(super) request_us: u64,
    /// The number of requests that the disk serves at a time.
    pub(super) depth: usize,
}

impl QueueSpeed {
    pub(super) const FAST: Self = Self {
        request_us: 200,
        depth: 64,
    };
}

#[derive(Debug)]
pub(super) struct DiskQueue {
    clock: NodeClock,
    /// Stands for the true time 0.
    epoch: Instant,
    notices: Sender<Notice>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    request_us: u64,
    /// For each request that the disk can serve at a time, when its slot is free.
    free_us: Vec<u64>,
    /// The time that the running step has waited.
    waited_us: u64,
}

impl DiskQueue {
    /// Requests take no time until the queue has a speed.
    pub(super) fn new(clock: NodeClock, notices: Sender<Notice>) -> Self {
        Self {
            clock,
            epoch: Instant::now(),
            notices,
            state: Mutex::default(),
        }
    }

    pub(super) fn set_speed(&self, speed: QueueSpeed) {
        let mut state = self.state();
        state.request_us = speed.request_us;
        state.free_us.resize(speed.depth, 0);
    }

    /// The end of the last request so far. A change of the speed does not move that end.
    pub(super) fn busy_until_us(&self) -> u64 {
        self.state().free_us.iter().copied().fold(0, u64::max)
    }

    /// Runs a step of a thread, and returns when that thread is free again.
    pub(super) fn step(&self, run: impl FnOnce()) -> u64 {
        run();
        self.clock.true_us() + self.take_waited_us()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn notify(&self, notice: Notice) {
        let _ = self.notices.send(notice); // The process may have ended.
    }
}

impl Waits for DiskQueue {
    fn take_waited_us(&self) -> u64 {
        std::mem::take(&mut self.state().waited_us)
    }
}

impl SimulatedTime for DiskQueue {
    fn now_us(&self) -> u64 {
        self.clock.true_us() + self.state().waited_us
    }

    fn sleep(&self, time_us: u64) {
        let waited_us = self.take_waited_us() + time_us;
        if !job::sleep(waited_us) {
            self.state().waited_us = waited_us;
        }
    }

    fn wait_for_disk(&self, bytes: u64) {
        self.sleep(self.submit(bytes) - self.now_us());
    }
}

impl SimulatedQueue for DiskQueue {
    fn now(&self) -> Instant {
        self.epoch + Duration::from_micros(self.now_us())
    }

    fn submit(&self, bytes: u64) -> u64 {
        let (now_us, state) = (self.now_us(), &mut *self.state());
        // Of the free slots it takes the one that was used last. So a step that is ahead of the
        // clock stays in its slot, and leaves the others free.
        let slots = state.free_us.iter_mut();
        let slot = slots.min_by_key(|free_us| (now_us < **free_us, now_us.abs_diff(**free_us)));
        slot.map_or(now_us, |free_us| {
            *free_us = now_us.max(*free_us) + state.request_us + bytes / BYTES_PER_US;
            *free_us
        })
    }

    fn block_until(&self, time_us: u64) {
        let wait_us = time_us.saturating_sub(self.now_us());
        self.state().waited_us += wait_us;
    }

    fn switch_thread(&self, free_us: u64) {
        self.state().waited_us = free_us.saturating_sub(self.clock.true_us());
    }

    fn complete_at(&self, time_us: u64, on_complete: Option<OnComplete>) {
        self.notify(Notice::Completion {
            time_us,
            on_complete,
        });
    }

    fn in_background(&self, work: Work) {
        self.notify(Notice::Background(work));
    }
}
