//! The timer of a shared session: one background task that watches all commands in flight, so that
//! no command needs a timer of its own. The task has two jobs.
//!
//! **It wakes late commands.** Each node of the session has a *node timer*, which the first attempt
//! of a command on that node arms. The node timer then fires at a fixed interval until no command
//! is in flight. A command is *late* if it took its sequence number before the interval that has
//! just ended. The future of a late command stops waiting, and hands the command to a requester.
//!
//! For example, the interval is 500 ms, and a node timer fires at 500 ms and at 1,000 ms. A command
//! that was proposed at 100 ms is not late at 500 ms, since it began within that interval. Without
//! an answer it is late at 1,000 ms. So a command waits for one to two intervals.
//!
//! **It calls the reaper** (`reaper.rs`) every 5 ms, while futures wait for a sequence number.
//!
//! The task has no thread and no clock: a node times each of its pauses, and that node's reply
//! stage then polls the task. A node timer uses its own node. So if the reply stage of node A
//! hangs, the commands on node B still become late in time. The reaper uses the first node that has
//! not stopped. While neither job is armed, the task has no pause, and costs nothing.
//!
//! A command that is answered in time pays only for loads of `armed` and `late_below`.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use ringraft_session::Sequence;

use crate::node::Node;
use crate::request::pending::Pending;
use crate::request::waiting_tasks;
use crate::session::client::background::start_on_wake;
use crate::session::client::in_flight::InFlight;
use crate::session::client::reaper::{CHECK_INTERVAL, Reaper};
use crate::session::client::wait::Outcome;
use crate::session::client::window::Queued;

pub(super) struct Timer {
    in_flight: Arc<InFlight>,
    /// One for each of the session's nodes, in the same order.
    nodes: Box<[NodeTimer]>,
    /// Set while futures may wait for a sequence number.
    reaper_armed: Armed,
    /// Polls the timer's task. The task holds the timer only weakly, so it ends with the session,
    /// or with the last pause that is running then.
    task: Waker,
}

/// Times the first attempts on one node.
pub(super) struct NodeTimer {
    /// The handle for first attempts, which has their timeout. It does not keep the node running.
    pub(super) node: Node,
    /// The time between two probes of a command on this node.
    probe_interval: Duration,
    /// The commands with lower sequence numbers are late. It never falls.
    late_below: AtomicU64,
    /// Set while commands may wait for a first attempt on this node.
    armed: Armed,
}

/// Tells the task that one of its jobs is needed.
///
/// A future first creates the need (it takes a number, or queues for one), and then reads the flag.
/// The task first clears the flag, and then checks the need again. All these accesses are
/// sequentially consistent. So either the future finds the flag clear and wakes the task, or the
/// task sees the need and goes on.
#[derive(Default)]
struct Armed(AtomicBool);

/// A running interval of a node timer.
struct Interval {
    /// The window's next number when the interval began. The commands below this number are late
    /// when the interval ends.
    begun_below: Sequence,
    pause: waiting_tasks::Wait,
}

/// The reaper, and the pause before its next check.
struct Reaping {
    reaper: Reaper,
    pause: Option<waiting_tasks::Wait>,
}

impl NodeTimer {
    /// `timeout` is the session's timeout for a request.
    pub(super) fn new(node: &Node, timeout: Duration, probe_interval: Duration) -> Self {
        Self {
            node: node.borrowed().with_attempt_timeout(timeout),
            probe_interval,
            late_below: AtomicU64::new(0),
            armed: Armed::default(),
        }
    }

    /// Starts an interval. The timer fires twice per probe interval, so a late command is probed
    /// within one probe interval.
    fn start_interval(&self, in_flight: &InFlight) -> Interval {
        Interval {
            begun_below: in_flight.window.next(),
            pause: self.node.pause(self.probe_interval / 2),
        }
    }

    /// Declares the commands below `late_below` late, and wakes those that wait on this node.
    fn fire(&self, in_flight: &InFlight, late_below: Sequence) {
        let before = self.late_below.load(SeqCst);
        assert!(
            before <= late_below,
            "late_below falls from {before} to {late_below}"
        );
        self.late_below.store(late_below, SeqCst);
        // A command whose token is not recorded yet is missed here. Its future reads `late_below`
        // after it has recorded the token, or else the next firing wakes it.
        for late in in_flight.window.acked_below()..late_below {
            let token = in_flight.last_token(late);
            self.node.shared().requests.table.wake_early(token);
        }
    }

    /// Fires if `interval` has ended, and keeps an interval running while the timer is armed.
    fn poll(
        &self,
        in_flight: &InFlight,
        interval: &mut Option<Interval>,
        context: &mut Context<'_>,
    ) {
        while self.armed.is_set() {
            let running = interval.get_or_insert_with(|| self.start_interval(in_flight));
            if Pin::new(&mut running.pause).poll(context).is_pending() {
                return;
            }
            let begun_below = running.begun_below;
            *interval = None;
            if self.node.has_stopped() {
                // A stopped node times no further interval, so all commands are late at once.
                self.armed.clear();
                self.fire(in_flight, in_flight.window.next());
            } else {
                self.fire(in_flight, begun_below);
                self.armed.clear_unless(|| !in_flight.window.is_empty());
            }
        }
    }
}

impl Timer {
    pub(super) fn new(in_flight: Arc<InFlight>, nodes: Box<[NodeTimer]>) -> Arc<Self> {
        Arc::new_cyclic(|timer| Self {
            in_flight,
            task: start_on_wake(run(timer.clone(), nodes.len())),
            nodes,
            reaper_armed: Armed::default(),
        })
    }

    /// Returns the timer of the node at position `at`.
    #[inline]
    pub(super) fn of_node(&self, at: usize) -> Option<&NodeTimer> {
        self.nodes.get(at)
    }

    /// Waits for the outcome of `attempt`, the first attempt of command `sequence` on the node of
    /// `node_timer`. Returns `None` if the command is late. The attempt then stays in flight.
    pub(super) async fn outcome(
        &self,
        node_timer: &NodeTimer,
        sequence: Sequence,
        attempt: &mut Pending,
    ) -> Option<Outcome> {
        node_timer.armed.set(&self.task);
        poll_fn(|context| match Pin::new(&mut *attempt).poll(context) {
            Poll::Pending if sequence < node_timer.late_below.load(SeqCst) => Poll::Ready(None),
            poll => poll.map(Some),
        })
        .await
    }

    /// Queues for a sequence number, and arms the reaper.
    pub(super) fn queue(&self) -> Queued<'_> {
        let queued = self.in_flight.window.queue();
        self.reaper_armed.set(&self.task);
        queued
    }

    /// Calls the reaper if its pause has ended, and keeps a pause running while futures wait.
    fn poll_reaper(&self, state: &mut Option<Reaping>, context: &mut Context<'_>) {
        let in_flight = &*self.in_flight;
        while self.reaper_armed.is_set() {
            let reaping = state.get_or_insert_with(|| self.start_reaping());
            if let Some(pause) = &mut reaping.pause
                && Pin::new(pause).poll(context).is_pending()
            {
                return;
            }
            let has_waiters = || in_flight.window.has_waiters();
            if !self.reaper_armed.clear_unless(has_waiters) {
                *state = None;
                continue;
            }
            // Once all nodes have stopped, the waiting futures fail with `Stopped` by themselves.
            let Some(running) = self.nodes.iter().find(|it| !it.node.has_stopped()) else {
                return;
            };
            reaping.reaper.check(in_flight, |at, token| {
                let table = self.of_node(at).map(|it| &it.node.shared().requests.table);
                table.is_some_and(|table| table.has_certain_answer(token))
            });
            reaping.pause = Some(running.node.pause(CHECK_INTERVAL));
        }
    }

    fn start_reaping(&self) -> Reaping {
        let longest = self.nodes.iter().map(|it| it.probe_interval).max();
        Reaping {
            reaper: Reaper::new(longest.unwrap_or_default()),
            pause: None,
        }
    }
}

/// The timer's task. Between two polls it holds only its pauses, so it keeps neither the session
/// nor a node alive.
async fn run(timer: Weak<Timer>, node_count: usize) -> Option<()> {
    let mut intervals = Vec::from_iter((0..node_count).map(|_| None));
    let mut reaping = None;
    poll_fn(|context| {
        let Some(timer) = timer.upgrade() else {
            return Poll::Ready(None);
        };
        for (node_timer, interval) in timer.nodes.iter().zip(&mut intervals) {
            node_timer.poll(&timer.in_flight, interval, context);
        }
        timer.poll_reaper(&mut reaping, context);
        Poll::Pending
    })
    .await
}

impl Armed {
    /// Sets the flag, and wakes `task` if the flag was clear. Writes nothing while the flag is set.
    #[inline]
    fn set(&self, task: &Waker) {
        if !self.0.load(SeqCst) && !self.0.swap(true, SeqCst) {
            task.wake_by_ref();
        }
    }

    fn is_set(&self) -> bool {
        self.0.load(SeqCst)
    }

    fn clear(&self) {
        self.0.store(false, SeqCst);
    }

    /// Clears the flag unless the job `is_needed`. Returns whether it is needed.
    fn clear_unless(&self, is_needed: impl Fn() -> bool) -> bool {
        if is_needed() {
            return true;
        }
        self.clear();
        // A future that has come since the first check may have found the flag still set.
        let is_needed = is_needed();
        if is_needed {
            self.0.store(true, SeqCst);
        }
        is_needed
    }
}

#[cfg(feature = "sim")]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::table::Caller;
    use crate::session::client::window::{Permit, Window};
    use crate::sim::TestCluster;
    use crate::state_machine::{Batch, StateMachine};
    use crate::types::NodeId;

    const PROBE_INTERVAL: Duration = Duration::from_millis(400);
    /// A pause can end late by the time between two checks of its node.
    const SLACK: Duration = Duration::from_millis(10);

    struct Stateless;

    impl StateMachine for Stateless {
        fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
            while batch.next().is_some() {}
            Ok(())
        }

        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }

    /// Returns a cluster, and a timer for its nodes 1 and 2 with a window of two numbers.
    fn start() -> (TestCluster, Arc<Timer>) {
        let mut cluster = TestCluster::new(1, 3, || Stateless);
        cluster.leader();
        let node_timer =
            |id| NodeTimer::new(&cluster.node(NodeId(id)), Duration::MAX, PROBE_INTERVAL);
        let in_flight = Arc::new(InFlight::new(Window::new(1, 2)));
        let timer = Timer::new(in_flight, [1, 2].map(node_timer).into());
        (cluster, timer)
    }

    /// Begins a command on the node at position `at`, with an attempt that is never answered.
    fn begin(timer: &Timer, at: usize) -> (Permit<'_>, Pending) {
        let permit = timer.in_flight.window.try_take().expect("a free number");
        let table = &timer.nodes[at].node.shared().requests.table;
        let token = table.take(Caller::default(), 0, u64::MAX, &[]);
        timer.in_flight.begin(permit.sequence, at, token);
        timer.nodes[at].armed.set(&timer.task);
        let attempt = Pending::new(table.clone(), token.expect("a free slot"));
        (permit, attempt)
    }

    /// Returns the time after which a new command on the node at position `at` is late.
    fn time_until_late(cluster: &mut TestCluster, timer: &Timer, at: usize) -> Duration {
        let began = cluster.elapsed();
        let (permit, mut attempt) = begin(timer, at);
        let outcome = timer.outcome(&timer.nodes[at], permit.sequence, &mut attempt);
        assert_eq!(cluster.block_on(outcome), None);
        cluster.elapsed() - began
    }

    #[test]
    fn a_command_is_late_within_a_probe_interval_and_an_idle_timer_is_disarmed() {
        let (mut cluster, timer) = start();
        for _ in 0..2 {
            // The first command arms the timer, and the second begins within a running interval.
            for expected in [PROBE_INTERVAL / 2, PROBE_INTERVAL] {
                let waited = time_until_late(&mut cluster, &timer, 0);
                assert!(waited.abs_diff(expected) < SLACK, "{waited:?}");
            }
            cluster.run_for(PROBE_INTERVAL);
            assert!(!timer.nodes[0].armed.is_set());
        }
    }

    #[test]
    fn a_node_that_hangs_delays_no_command_on_another_node() {
        let (mut cluster, timer) = start();
        let _on_hanging_node = begin(&timer, 0);
        cluster.pause(NodeId(1), 100 * PROBE_INTERVAL);
        let waited = time_until_late(&mut cluster, &timer, 1);
        assert!(waited < PROBE_INTERVAL, "{waited:?}");
    }

    #[test]
    fn the_reaper_does_not_wait_for_the_interval_of_a_node_timer() {
        let (mut cluster, timer) = start();
        for _ in 0..2 {
            let _unsent = timer.in_flight.window.try_take().expect("a free number");
            let _unanswered = begin(&timer, 0);
            let began = cluster.elapsed();
            drop(cluster.block_on(timer.queue()));
            let waited = cluster.elapsed() - began;
            assert!(waited < CHECK_INTERVAL + SLACK, "{waited:?}");
            cluster.run_for(CHECK_INTERVAL + SLACK);
            assert!(!timer.reaper_armed.is_set());
        }
    }
}
