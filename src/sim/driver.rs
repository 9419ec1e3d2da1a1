//! The thread of a driven host: the product's [`Worker`], in the event loop of a simulated
//! embedder.
//!
//! The worker decides which groups get a turn, and how long the embedder may sleep. Its groups and
//! its connections belong to the simulator, which checks each poll of a stage. So the simulator
//! lends itself to the worker for the time of one call.

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringbuf::{IdleStrategy, Sleeper, Waker};

use crate::error::Fault;
use crate::flow::links::shared::Shared;
use crate::runtime::group::shutdown::Ending;
use crate::runtime::lifetime::Lifetime;
use crate::runtime::scheduler::{Agent, Common, Groups, Part};
use crate::runtime::worker::{Inbox, Worker};
use crate::sim::invariants::standstill::Spins;
use crate::sim::node::clock::NodeClock;
use crate::sim::node::disk::SimStages;
use crate::sim::node::task::Task;
use crate::util::clock::Clock;

/// The tasks of a turn, in the order of `SharedAgent`.
const TURN: [Task; 6] = [
    Task::FinishFlush,
    Task::Consensus,
    Task::Write,
    Task::Apply,
    Task::Reply,
    Task::Send,
];

/// The worker's interface to its host. Groups count from 0.
pub(crate) trait DrivenHost {
    /// Polls these tasks of a group, and returns how much they did.
    fn poll(&mut self, group: usize, tasks: &[Task]) -> usize;
    /// `None` if the group has ended.
    fn stages(&mut self, group: usize) -> Option<&mut SimStages>;
    /// Returns how much has arrived, and names the groups that have received something.
    fn receive(&mut self, poll_next: &mut dyn FnMut(usize)) -> usize;
    /// Takes the scheduler's lag at a time, if a heartbeat is due. Only turns that cost CPU time
    /// cause one.
    fn note_lag(&mut self, _take_lag_us: &mut dyn FnMut(u64) -> u64) {}
    /// When the connections have something to do without any input.
    fn deadline_us(&mut self) -> u64;
    fn reap(&mut self);
    fn submit(&mut self);
}

thread_local! {
    /// The host whose worker runs on this thread, while nothing else uses it.
    static LENT: Cell<Option<NonNull<dyn DrivenHost>>> = const { Cell::new(None) };
}

/// Lets [`with_host`] reach `host` while `run` runs.
pub(crate) fn lend<'a, T>(host: &mut (dyn DrivenHost + 'a), run: impl FnOnce() -> T) -> T {
    struct EndLoan;
    impl Drop for EndLoan {
        fn drop(&mut self) {
            LENT.set(None);
        }
    }
    // SAFETY: only the lifetime changes. `EndLoan` removes the pointer before the borrow of `host`
    // ends, also in a panic.
    let host = unsafe {
        std::mem::transmute::<NonNull<dyn DrivenHost + 'a>, NonNull<dyn DrivenHost>>(host.into())
    };
    let _end_loan = EndLoan;
    LENT.set(Some(host));
    run()
}

fn with_host<T>(run: impl FnOnce(&mut dyn DrivenHost) -> T) -> T {
    let mut host = LENT.take().expect("the worker runs within `lend`");
    // SAFETY: `lend` holds the exclusive borrow and does not use it. The pointer is out of its cell
    // meanwhile, so this is the only reference, and `run` cannot keep it.
    let done = run(unsafe { host.as_mut() });
    LENT.set(Some(host));
    done
}

/// Stands for the stages of a group, by its index on the host.
pub(crate) struct DrivenGroup(usize);

impl Agent for DrivenGroup {
    const DELAYS_COMMITS: bool = true;
    type Common = Descriptor;

    fn turn(&mut self, _: &mut Descriptor, _: u64) -> Result<usize, Fault> {
        Ok(with_host(|host| host.poll(self.0, &TURN)))
    }

    fn flush(&mut self, _: u64) -> Result<usize, Fault> {
        Ok(with_host(|host| host.poll(self.0, &[Task::Flush])))
    }

    fn has_work(&mut self) -> bool {
        with_host(|host| host.stages(self.0).is_some_and(SimStages::has_work))
    }

    fn deadline_us(&self) -> u64 {
        with_host(|host| host.stages(self.0).map_or(u64::MAX, |it| it.deadline_us()))
    }

    fn drained(&mut self) -> bool {
        false // The simulator ends the group.
    }

    fn release_memory(&mut self) {
        with_host(|host| host.stages(self.0).map(SimStages::release_memory));
    }

    fn close(&mut self) {}

    fn stage(&self) -> &'static str {
        "driver"
    }
}

/// Stands for the poll of the connections. It is readable from a notification of the thread until
/// the next wait.
#[derive(Clone, Default)]
pub(crate) struct Descriptor(Arc<AtomicBool>);

impl Descriptor {
    /// A worker whose notifications make the descriptor readable.
    pub(crate) fn worker<A: Agent>(
        &self,
        common: A::Common,
        clock: NodeClock,
    ) -> (Worker<A>, Inbox<A>) {
        let is_readable = self.0.clone();
        Worker::new(
            common,
            Sleeper::new(move || is_readable.store(true, Ordering::Relaxed)),
            IdleStrategy::Park, // Polling would hide a lost wake-up.
            Clock::Simulated(clock),
            Arc::new(Lifetime::without_directory(None)),
        )
    }

    pub(crate) fn is_readable(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns whether the descriptor was readable, and resets it.
    pub(crate) fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// A part for which the end of its group does not wait: the simulator ends the groups.
pub(crate) fn new_part<A>(agent: A, shared: Arc<Shared>) -> Part<A> {
    Part {
        agent,
        ending: Arc::new(Ending::new(shared.clone(), Duration::MAX)),
        label: &("driver", true),
        host: shared.requests.table.host(),
        shared,
    }
}

impl Common<DrivenGroup> for Descriptor {
    fn reap(&mut self) {
        with_host(|host| host.reap());
    }

    fn submit(&mut self) {
        with_host(|host| host.submit());
    }

    fn deadline_us(&self) -> u64 {
        with_host(|host| host.deadline_us())
    }

    fn wait(&mut self, timeout: Duration) -> Result<bool, Fault> {
        assert!(timeout.is_zero(), "a poll blocks for {timeout:?}");
        Ok(self.take())
    }

    fn receive(&mut self, groups: &mut Groups<DrivenGroup>) -> usize {
        with_host(|host| host.note_lag(&mut |now_us| groups.take_lag_us(now_us)));
        with_host(|host| host.receive(&mut |group| groups.poll_next(group + 1)))
    }
}

/// Where the embedder is in its loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Embedder {
    Polls,
    PreparesSleep,
    /// The driver has work, and the embedder does something else until this time on the host's
    /// clock.
    Busy {
        until_us: u64,
    },
    /// The embedder sleeps until this time, or until the descriptor is readable.
    Sleeps {
        until_us: u64,
    },
}

pub(crate) struct SimDriver {
    /// `None` while it runs.
    pub(crate) worker: Option<Box<Worker<DrivenGroup>>>,
    inbox: Inbox<DrivenGroup>,
    descriptor: Descriptor,
    pub(crate) embedder: Embedder,
    pub(crate) spins: Spins,
    /// Bits of the groups whose own flush has ended, until the worker reaps.
    pub(crate) flushed: u32,
}

impl SimDriver {
    pub(crate) fn new(clock: NodeClock) -> Self {
        let descriptor = Descriptor::default();
        let (worker, inbox) = descriptor.worker(descriptor.clone(), clock);
        Self {
            worker: Some(Box::new(worker)),
            inbox,
            descriptor,
            embedder: Embedder::Polls,
            spins: Spins::default(),
            flushed: 0,
        }
    }

    /// The waker of all stages of a group that the driver runs.
    pub(crate) fn waker(&self, group: usize) -> Waker {
        self.inbox.waker(group + 1)
    }

    /// A group begins to run.
    pub(crate) fn add(&self, group: usize, shared: &Arc<Shared>) {
        let part = new_part(DrivenGroup(group), shared.clone());
        self.inbox.add(group + 1, part);
    }

    /// A group has ended. While the worker runs, this has to be called again later.
    pub(crate) fn remove(&mut self, group: usize) {
        if let Some(worker) = &mut self.worker {
            worker.end(group + 1);
            self.inbox.thread().wake(); // A real group ends in a turn, and another one follows.
        }
    }

    pub(crate) fn is_notified(&self) -> bool {
        self.descriptor.is_readable()
    }

    /// When the embedder polls again at the latest, on the host's clock.
    pub(crate) fn wake_us(&self) -> u64 {
        match self.embedder {
            Embedder::Busy { until_us } | Embedder::Sleeps { until_us } => until_us,
            Embedder::Polls | Embedder::PreparesSleep => 0,
        }
    }
}
