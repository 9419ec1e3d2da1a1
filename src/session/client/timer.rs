//! The timer of a shared session: one background task that watches all runs, so that no command
//! needs a timer of its own. The task has two jobs.
//!
//! **It finds late runs.** Each node of the session has a *node timer*, which the first run on that
//! node arms. The node timer then fires at a fixed interval until no run is in flight. A run is
//! *late* if it was already in flight when the interval began. A late run is probed.
//!
//! For example, the interval is 500 ms, and a node timer fires at 500 ms and at 1,000 ms. A command
//! that was proposed at 100 ms is not late at 500 ms, since it began within that interval. Without
//! an answer it is late at 1,000 ms. So a command waits for one to two intervals.
//!
//! **It serves the queue** (`queue.rs`): it sends the runs for which numbers have become free, and
//! refuses the commands whose deadline has passed.
//!
//! The task has no thread and no clock: a node times each of its pauses, and that node's reply
//! stage then polls the task. A node timer uses its own node. So if the reply stage of node A
//! hangs, the commands on node B still become late in time. The queue uses the first node that has
//! not stopped. While neither job is needed, the task has no pause, and costs nothing.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::error::ProposeError;
use crate::request::waiting_tasks::Wait;
use crate::session::client::background::{run_in_background, start_on_wake};
use crate::session::client::context::{SessionContext, Target};
use crate::session::client::dispatcher::Dispatcher;
use crate::session::client::requester::Requester;
use crate::session::client::run::Run;
use crate::session::client::time::Deadline;
use crate::session::client::wait::Await;

/// A command in the queue may be refused this much after its deadline.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the waker that polls the timer's task. Between two polls the task holds only its pauses,
/// so it keeps neither the session nor a node alive.
pub(super) fn start(dispatcher: Weak<Dispatcher>, node_count: usize) -> Waker {
    let mut intervals = Vec::from_iter((0..node_count).map(|_| None));
    let mut queue_check = None;
    start_on_wake(poll_fn(move |task| {
        let Some(dispatcher) = dispatcher.upgrade() else {
            return Poll::Ready(None);
        };
        poll_queue(&dispatcher, &mut queue_check, task);
        for (at, interval) in intervals.iter_mut().enumerate() {
            poll_node(&dispatcher, at, interval, task);
        }
        Poll::Pending
    }))
}

/// Fires if `interval` has ended, and keeps an interval running while runs are in flight. The timer
/// fires twice per probe interval, so a late run is probed within one probe interval.
fn poll_node(
    dispatcher: &Dispatcher,
    at: usize,
    interval: &mut Option<Wait>,
    task: &mut Context<'_>,
) {
    let context = &dispatcher.context;
    let Target { node, is_armed } = context.target(at);
    while is_armed.load(SeqCst) && !is_running(interval, task) {
        is_armed.store(false, SeqCst);
        // A stopped node times no further interval, so all runs are late at once.
        let has_stopped = node.has_stopped();
        let (runs, is_new) = (dispatcher.runs_on(at), interval.take().is_none());
        for run in runs.iter().filter(|run| run.becomes_late(has_stopped)) {
            probe(context, run.clone(), at);
        }
        // A new timer runs also if its run has ended already. Otherwise each command of a lone task
        // could arm it again.
        if !has_stopped && (is_new || !runs.is_empty()) {
            is_armed.store(true, SeqCst);
            *interval = Some(node.pause(context.probe_interval(at) / 2));
        }
    }
}

/// Probes a late run on the node at position `at`, until the run has ended or is overtaken.
/// `requester.rs` explains probes.
fn probe(context: &SessionContext, run: Arc<Run>, at: usize) {
    let longest = context.probe_interval(at);
    let mut requester = Requester::<Await>::new(context.nodes().into(), longest, run.session());
    requester.acked_below = context.window().acked_below();
    run_in_background(async move {
        let (node, mut probes) = (&requester.nodes[at], Vec::new());
        // A command that has waited for its number may have little time left.
        let quarter = run.first_deadline()?.left(&requester.nodes) / 4;
        let interval = longest.min(quarter.max(QUEUE_CHECK_INTERVAL));
        loop {
            // The node itself fails the run at its deadline, and when the node ends.
            let left = run.first_deadline()?.left(&requester.nodes);
            if left.is_zero() || node.shared().requests.table.ended() {
                return None;
            }
            if let Some(faster) = requester.probe(&mut probes, left) {
                run.repeat_overtaken(faster);
                return None;
            }
            node.pause(interval).await;
        }
    });
}

/// Sends the runs that can go, and keeps a pause running while others wait.
fn poll_queue(dispatcher: &Dispatcher, check: &mut Option<Wait>, task: &mut Context<'_>) {
    let Dispatcher { queue, context, .. } = dispatcher;
    let nodes = context.nodes();
    while context.has_queue.load(SeqCst) {
        if let Some(run) = queue.pop_numbered(context) {
            let at = context.requester.at();
            dispatcher.send_queued(&run, at);
            // The intervals are sized for a whole timeout.
            let is_urgent = |it: Deadline| it.left(nodes) < context.requester.timeout / 2;
            if run.first_deadline().is_some_and(is_urgent) && run.becomes_late(true) {
                probe(context, run, at);
            }
            continue;
        }
        if is_running(check, task) {
            return;
        }
        let running = nodes.iter().find(|node| !node.has_stopped());
        let (now, error) = match running {
            Some(_) => (Deadline::after(nodes, Duration::ZERO), ProposeError::Busy),
            None => (Deadline::NEVER, ProposeError::Stopped),
        };
        for run in queue.due_at(now) {
            run.refuse_queued(now, &error);
        }
        *check = running.map(|node| node.pause(QUEUE_CHECK_INTERVAL));
    }
}

/// Whether `pause` exists and has not ended. The task is then woken at its end.
fn is_running(pause: &mut Option<Wait>, task: &mut Context<'_>) -> bool {
    pause
        .as_mut()
        .is_some_and(|pause| Pin::new(pause).poll(task).is_pending())
}
