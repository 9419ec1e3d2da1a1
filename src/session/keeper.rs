//! Keeps an idle session alive, and closes an abandoned one, without a thread or a runtime. Each of
//! these tasks is a future that its own waker polls, on the reply stage of a node.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use ringraft_session::{Answer, Request};
use storage::lock::Mutex;

use crate::error::ProposeError;
use crate::node::{Node, WeakNode};
use crate::session::requester::{FIRST_PAUSE, LONGEST_PAUSE};
use crate::util::clock::{deadline, micros, time_left};

/// An interval has so many ticks. A failed request is repeated at the next one. All keepers wake at
/// the same ticks, because the node searches all waiting tasks whenever one is due.
const TICKS: u32 = 8;
const SHORTEST_TICK: Duration = Duration::from_millis(1);

/// Sends the keep-alives of a session through one node, until it is dropped.
pub(super) struct Keeper(Arc<Task>);

type Work = Option<Pin<Box<dyn Future<Output = Option<()>> + Send>>>;

struct Task {
    work: Mutex<Work>,
    /// The wake-ups that no poll has followed yet.
    wakes: AtomicU32,
}

impl Keeper {
    pub(super) fn start(node: &Node, session: u64, interval: Duration) -> Self {
        Self(Task::start(keep(node.downgrade(), session, interval)))
    }
}

/// Closes a session in the background: tries the nodes in turn, for `limit` at most, and keeps none
/// of them running. The first attempt is proposed before the call returns.
pub(super) fn close_in_background(nodes: &[Node], first: usize, session: u64, limit: Duration) {
    let mut nodes = Vec::from_iter(nodes.iter().map(Node::downgrade));
    let first = first.min(nodes.len());
    nodes.rotate_left(first);
    run_in_background(close(nodes, session, limit));
}

/// Runs `work` on the threads that wake it.
pub(super) fn run_in_background(work: impl Future<Output = Option<()>> + Send + 'static) {
    Task::start(work);
}

async fn close(mut nodes: Vec<WeakNode>, session: u64, limit: Duration) -> Option<()> {
    let mut request = Vec::new();
    Request::Close { session }.encode(&mut request);
    let (deadline, mut pause) = (deadline(limit), FIRST_PAUSE);
    let share = limit.checked_div(nodes.len() as u32)?;
    while !time_left(deadline).is_zero() {
        let propose = |node: Node| node.with_attempt_timeout(share).propose(&request);
        let proposed = nodes
            .first()?
            .upgrade()
            .map_or(Err(ProposeError::Stopped), propose);
        match async { proposed?.await }.await {
            Ok(_) => break,
            Err(ProposeError::Stopped) => drop(nodes.remove(0)),
            Err(_) => {
                if let Some(wait) = nodes[0].upgrade().map(|node| node.pause(pause)) {
                    wait.await;
                }
                pause = (pause * 2).min(LONGEST_PAUSE);
                nodes.rotate_left(1);
            }
        }
    }
    None
}

/// Ends with the session or the node, and does not keep the node running.
async fn keep(node: WeakNode, session: u64, interval: Duration) -> Option<()> {
    let (mut request, acked_below) = (Vec::new(), 0);
    Request::Keep {
        session,
        acked_below,
    }
    .encode(&mut request);
    let tick = (interval / TICKS).max(SHORTEST_TICK);
    loop {
        let proposed = node.upgrade()?.with_timeout(tick * TICKS).propose(&request);
        let ticks = match async { proposed?.await }.await {
            Ok(reply) if Answer::decode(&reply.bytes) == Answer::Done => TICKS,
            Ok(_) | Err(ProposeError::Stopped) => return None,
            Err(_) => 1,
        };
        let pause = node.upgrade().map(|node| {
            let into_tick = Duration::from_micros(node.shared().clock.now_us() % micros(tick));
            node.pause(tick * ticks - into_tick)
        });
        pause?.await;
    }
}

impl Task {
    /// Polls `work` for the first time. The wakers that it leaves keep the task alive.
    fn start(work: impl Future<Output = Option<()>> + Send + 'static) -> Arc<Self> {
        let task = Arc::new(Self {
            work: Mutex::new(Some(Box::pin(work))),
            wakes: AtomicU32::new(0),
        });
        task.clone().wake();
        task
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock()
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        // A poll may wake its own task. The thread that polls already does so again.
        let mut wakes = u32::from(self.wakes.fetch_add(1, Ordering::AcqRel) == 0);
        let waker = Waker::from(self.clone());
        let mut context = Context::from_waker(&waker);
        while wakes > 0 {
            self.work()
                .take_if(|work| work.as_mut().poll(&mut context).is_ready());
            wakes = self.wakes.fetch_sub(wakes, Ordering::AcqRel) - wakes;
        }
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        *self.0.work() = None;
    }
}

impl fmt::Debug for Keeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Keeper")
    }
}
