//! Keeps an idle session alive, and closes an abandoned one, in the background.
//!
//! Keep-alives leave at their interval, whether or not the earlier ones have their answers: a
//! keep-alive counts from its place in the log, but its answer waits for the state machine.

use std::future::poll_fn;
use std::pin::Pin;
use std::slice;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use ringraft_session::{Answer, Request, keep_alive_interval};

use crate::error::ProposeError;
use crate::node::Node;
use crate::request::pending::Pending;
use crate::session::client::background::{Background, run_in_background};
use crate::session::client::lease::{LeaseState, SendTime, SessionLease};
use crate::session::client::time::{Backoff, Deadline};
use crate::util::clock::micros;

/// An interval has so many ticks. A failed request is repeated at the next one. All keepers wake at
/// the same ticks, because the node searches all waiting tasks whenever one is due.
const TICKS: u32 = 8;
const SHORTEST_TICK: Duration = Duration::from_millis(1);
/// A keep-alive waits for its answer for so many intervals. A later one would grant no lease.
const TIMEOUT_INTERVALS: u32 = 4;
/// Without an expiry, keep-alives only put the session behind those of lost clients for eviction.
const INTERVAL_WITHOUT_EXPIRY: Duration = Duration::from_secs(60);

/// The keep-alives and the lease of one session. Dropping it ends both.
#[derive(Debug)]
pub(super) struct Keeper {
    pub(super) session: u64,
    pub(super) lease_state: Arc<LeaseState>,
    /// One for each node.
    tasks: Vec<Background>,
}

impl Keeper {
    /// Sends no keep-alives yet.
    pub(super) fn new(session: u64) -> Self {
        Self {
            session,
            lease_state: Arc::default(),
            tasks: Vec::new(),
        }
    }

    /// Sends keep-alives through each node. Without an `interval`, they follow the expiry in force.
    pub(super) fn start(&mut self, nodes: &[Node], interval: Option<Duration>) {
        let start = |node: &Node| {
            let lease_state = self.lease_state.clone();
            Background::start(keep(node.borrowed(), self.session, lease_state, interval))
        };
        self.tasks = nodes.iter().map(start).collect();
    }

    pub(super) fn closing(&self) -> Closing {
        let (session, lease_state) = (self.session, self.lease_state.clone());
        Closing {
            session,
            lease_state,
        }
    }

    /// Begins the keep-alives if there are none.
    pub(super) fn lease(&mut self, nodes: &[Node]) -> SessionLease {
        if self.tasks.is_empty() {
            self.start(nodes, None);
        }
        SessionLease::new(self.lease_state.clone(), nodes)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.lease_state.end();
    }
}

/// Ends with the session, or when the node stops or is removed.
async fn keep(
    node: Node,
    session: u64,
    lease_state: Arc<LeaseState>,
    interval: Option<Duration>,
) -> Option<()> {
    let (mut request, acked_below) = (Vec::new(), 0);
    Request::Keep {
        session,
        acked_below,
    }
    .encode(&mut request);
    let nodes = slice::from_ref(&node);
    let mut in_flight: Vec<(SendTime, Pending)> = Vec::new();
    while !lease_state.has_ended() && !node.has_left() {
        let by_expiry = || node.session_expiry().map(keep_alive_interval);
        let interval = (interval.or_else(by_expiry)).unwrap_or(INTERVAL_WITHOUT_EXPIRY);
        let tick = (interval / TICKS).max(SHORTEST_TICK);
        let after = |ticks: u32| {
            let into_tick = Duration::from_micros(node.shared().clock.now_us() % micros(tick));
            node.pause(tick * ticks - into_tick)
        };
        let timeout = interval
            .saturating_mul(TIMEOUT_INTERVALS)
            .max(node.timeout());
        let sent = SendTime::now(nodes);
        let mut pause = match node.framed().with_timeout(timeout).keep_alive(&request) {
            Ok(pending) => {
                in_flight.push((sent, pending));
                after(TICKS)
            }
            Err(ProposeError::Stopped) => break,
            Err(_) => after(1),
        };
        poll_fn(|context| {
            let mut at = 0;
            while let Some((sent, pending)) = in_flight.get_mut(at) {
                let (sent, Poll::Ready(outcome)) = (*sent, Pin::new(pending).poll(context)) else {
                    at += 1;
                    continue;
                };
                drop(in_flight.remove(at));
                match outcome {
                    Ok(reply) if Answer::decode(&reply.bytes) == Answer::Done => {
                        lease_state.renew(sent, nodes);
                    }
                    Ok(_) => lease_state.end(),
                    // No later one is in flight. A timeout is no reason for more load.
                    Err(error) if at == in_flight.len() && error != ProposeError::Unknown => {
                        pause = after(1);
                    }
                    Err(_) => {}
                }
            }
            Pin::new(&mut pause).poll(context)
        })
        .await;
    }
    lease_state.on_node_stopped();
    None
}

/// A session that is to be closed.
#[derive(Clone)]
pub(super) struct Closing {
    pub(super) session: u64,
    pub(super) lease_state: Arc<LeaseState>,
}

/// Closes a session in the background: tries the nodes in turn, for `limit` at most, and keeps none
/// of them running. The first attempt is proposed before the call returns, unless a holder relies
/// on the lease.
pub(super) fn close_in_background(
    nodes: &[Node],
    first: usize,
    closing: Closing,
    timeout: Duration,
) {
    let mut nodes = Vec::from_iter(nodes.iter().map(Node::borrowed));
    let first = first.min(nodes.len());
    nodes.rotate_left(first);
    run_in_background(close(nodes, closing, timeout));
}

async fn close(mut nodes: Vec<Node>, closing: Closing, timeout: Duration) -> Option<()> {
    let Closing {
        session,
        lease_state,
    } = closing;
    lease_state.until_revoked(&nodes).await?;
    let mut request = Vec::new();
    Request::Close { session }.encode(&mut request);
    let deadline = Deadline::after(&nodes, timeout);
    let mut backoff = Backoff::new();
    let share = timeout.checked_div(nodes.len() as u32)?;
    while !deadline.left(&nodes).is_zero() {
        let proposed = nodes
            .first()?
            .with_attempt_timeout(share)
            .keep_alive(&request);
        match async { proposed?.await }.await {
            Ok(_) => break,
            Err(ProposeError::Stopped | ProposeError::Removed) => drop(nodes.remove(0)),
            Err(_) => {
                nodes[0].pause(backoff.next_pause()).await;
                nodes.rotate_left(1);
            }
        }
    }
    None
}
