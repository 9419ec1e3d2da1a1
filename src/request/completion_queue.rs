//! The completion queue: collects the answers to many requests, for a server that reads them
//! itself.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use atomic_waker::AtomicWaker;
use ringbuf::{Expect, IdleStrategy, Idler, Notify};

use crate::error::WaitError;
use crate::request::driving::Driving;
use crate::request::group_queue::{Completion, GroupQueue};
use crate::request::host_queue::{HostQueue, QueueInbox};
use crate::request::own_thread::HostNumber;
use crate::request::park::register_thread;
use crate::request::sinks::{SinkId, sink_index};
use crate::request::table::Table;
use crate::util::clock::{deadline, time_left};

/// The answers to many requests, read by one thread.
///
/// For servers: a request made with [`Node::propose_to`](crate::Node::propose_to),
/// [`Node::propose_many_to`](crate::Node::propose_many_to) or
/// [`Node::read_to`](crate::Node::read_to) carries a tag of the caller's choice, and its answer
/// arrives here with that tag, without a lock, an allocation or a wake-up per request. A group's
/// replies to commands arrive in log order; errors may arrive earlier. Opened with
/// [`Node::completion_queue`](crate::Node::completion_queue) for one group, or with
/// [`Host::completion_queue`](crate::Host::completion_queue) for all. Dropping it discards the
/// answers that are still to come.
pub struct CompletionQueue {
    source: Source,
    host: HostNumber,
    driving: Option<Arc<Driving>>,
    /// The thread in [`CompletionQueue::wait`].
    waiter: Arc<AtomicWaker>,
    idler: Idler,
    /// The last answers were quick, and the reader has not polled for the next ones yet. Only
    /// answers renew its time, or it would keep a core from the stages that it waits for.
    may_poll: bool,
}

enum Source {
    Group(GroupQueue),
    Host(Box<HostQueue>),
}

impl Source {
    fn is_empty(&self) -> bool {
        match self {
            Self::Group(queue) => queue.is_empty(),
            Self::Host(queue) => queue.is_empty(),
        }
    }

    /// The queue of the group that has answered last.
    fn last(&mut self) -> Option<&mut GroupQueue> {
        match self {
            Self::Group(queue) => Some(queue),
            Self::Host(queue) => queue.last(),
        }
    }
}

/// Adds the waking of a thread in [`CompletionQueue::wait`] to the user's `notify`.
fn with_waiter(notify: impl Notify + 'static) -> (Arc<AtomicWaker>, impl Notify + 'static) {
    let waiter = Arc::<AtomicWaker>::default();
    (waiter.clone(), move || {
        waiter.wake();
        notify.notify();
    })
}

impl fmt::Debug for CompletionQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            Source::Group(queue) => write!(f, "CompletionQueue {}", sink_index(queue.id)),
            Source::Host(_) => f.write_str("CompletionQueue of a host"),
        }
    }
}

/// The id of a [`CompletionQueue`], for requests. Never reused: a request with the id of a dropped
/// queue, or of a queue of another node or host, is refused with `QueueClosed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueId {
    pub(crate) table: u64,
    pub(crate) sink: SinkId,
}

/// [`QueueId::table`] of a host's queue, whose number is in [`QueueId::sink`].
const ALL_TABLES: u64 = 0;

impl QueueId {
    /// The sink of this queue in a group's table; `None` if it is closed, or does not serve the
    /// group.
    #[inline]
    pub(crate) fn sink_in(self, table: &Table) -> Option<SinkId> {
        match self.table {
            ALL_TABLES => table.sinks().of_host_queue(self.sink),
            id => (id == table.id() && table.sinks().is_open(self.sink)).then_some(self.sink),
        }
    }
}

impl CompletionQueue {
    pub(crate) fn open(
        table: Arc<Table>,
        group: u32,
        notify: impl Notify + 'static,
    ) -> Option<Self> {
        let (host, driving) = (table.host(), table.shared_driving());
        let (waiter, notify) = with_waiter(notify);
        let source = Source::Group(GroupQueue::open(table, group, 0, notify)?);
        Some(Self::new(source, host, driving, waiter))
    }

    /// A queue for all groups of a host, and the inbox that takes the groups.
    pub(crate) fn of_host(
        host: HostNumber,
        driving: Option<Arc<Driving>>,
        max_groups: usize,
        notify: impl Notify + 'static,
    ) -> (Self, Arc<QueueInbox>) {
        let (waiter, notify) = with_waiter(notify);
        let queue = Box::new(HostQueue::new(max_groups, notify));
        let inbox = queue.inbox().clone();
        (Self::new(Source::Host(queue), host, driving, waiter), inbox)
    }

    fn new(
        source: Source,
        host: HostNumber,
        driving: Option<Arc<Driving>>,
        waiter: Arc<AtomicWaker>,
    ) -> Self {
        Self {
            source,
            host,
            driving,
            waiter,
            idler: Idler::new(IdleStrategy::Auto),
            may_poll: false,
        }
    }

    /// The id for requests whose answers should arrive here.
    pub fn id(&self) -> QueueId {
        let (table, sink) = match &self.source {
            Source::Group(queue) => (queue.table.id(), queue.id),
            Source::Host(queue) => (ALL_TABLES, queue.inbox().number),
        };
        QueueId { table, sink }
    }

    /// Passes up to `limit` answers to `each`, without blocking, and returns their number. A panic
    /// in `each` propagates; that answer counts as taken.
    pub fn drain(&mut self, limit: usize, each: impl FnMut(Completion<'_>)) -> usize {
        let count = match &mut self.source {
            Source::Group(queue) => queue.drain(limit, each),
            Source::Host(queue) => queue.drain(limit, each),
        };
        if count > 0 && self.source.last().is_some_and(GroupQueue::has_step) {
            self.idler.expect(Expect::Request);
            self.may_poll = true;
        }
        count
    }

    /// Blocks until [`drain`](Self::drain) may find an answer, for `limit` at most. It polls while
    /// it [expects one soon](crate::options::IdleStrategy::Auto), and sleeps otherwise. A thread
    /// that waits only here opens its queue with `|| ()`.
    ///
    /// # Errors
    /// `TimedOut`, also if the node has stopped and all its answers were taken. `WouldDeadlock`
    /// where [`Pending::wait`](crate::Pending::wait) has it.
    pub fn wait(&mut self, limit: Duration) -> Result<(), WaitError> {
        if !self.source.is_empty() {
            return Ok(());
        }
        let deadline = deadline(limit);
        let would_stall = |driving: &Arc<Driving>| driving.would_stall(limit);
        if !limit.is_zero() && self.host.runs_here() || self.driving.iter().any(would_stall) {
            return Err(WaitError::WouldDeadlock);
        }
        while deadline.is_none_or(|deadline| Instant::now() < deadline) && self.stays_awake() {
            if !self.source.is_empty() {
                return Ok(());
            }
        }
        let waiter = self.waiter.clone();
        loop {
            register_thread(&waiter);
            if !self.sleep(|| std::thread::park_timeout(time_left(deadline))) {
                return Ok(());
            }
            if time_left(deadline).is_zero() && self.source.is_empty() {
                return Err(WaitError::TimedOut);
            }
        }
    }

    /// For a thread that sleeps in an event loop of its own: yields and returns true while an
    /// answer or a further request is [expected soon](crate::options::IdleStrategy::Auto). Then
    /// look at your sockets and [`drain`](Self::drain), in place of [`sleep`](Self::sleep).
    pub fn stays_awake(&mut self) -> bool {
        if self.idler.stays_awake() {
            return true;
        }
        let is_in_flight = |queue: &mut GroupQueue| queue.table.taken() > 0;
        if !self.may_poll || !self.source.last().is_some_and(is_in_flight) {
            return false;
        }
        self.may_poll = false;
        self.idler.expect(Expect::Step);
        self.idler.stays_awake()
    }

    /// Runs `sleep` unless an answer is available, and returns whether it did. An answer that
    /// arrives from then on calls the `notify` that the queue was opened with, which should end the
    /// sleep. `notify` may also be called without an answer: drain, and sleep again.
    pub fn sleep(&mut self, sleep: impl FnOnce()) -> bool {
        match &mut self.source {
            Source::Group(queue) => queue.sleep(sleep),
            Source::Host(queue) => queue.sleep(sleep),
        }
    }
}
