//! Keeps an idle session alive, and closes a session in the background.
//!
//! A *keep-alive* is a `Request::Keep`. It marks the session as used, so that the session table
//! does not expire it. The *keeper* of a session runs one task for each node, which proposes a
//! keep-alive on that node at a fixed interval. Each confirmed keep-alive renews the lease
//! (`lease.rs`). Keep-alives and closes bypass overload control, so a busy group does not lose its
//! sessions.
//!
//! A task sends each keep-alive on schedule, even if earlier ones have no answer yet. A keep-alive
//! takes effect with the log time of its entry, but its answer has to wait for the state machine.
//! For example, sessions expire after 6 s, and the state machine of node A is 10 s behind the log.
//! A task that waited for each answer would leave gaps of 10 s in the log, and the session would
//! expire. With a keep-alive every second, the session survives.
//!
//! **In a typed service, an idle session that holds nothing is closed**
//! (`state_machine/holders.rs`). A keep-alive without commands in flight acknowledges all earlier
//! commands, so none of them can be applied after it. Once a node has applied that keep-alive, the
//! node therefore knows for good whether those commands have made the session a holder.

use std::future::poll_fn;
use std::pin::Pin;
use std::slice;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use ringraft_session::{Answer, IDLE_KEEP_ALIVES, Request, Sequence, keep_alive_interval};

use crate::error::ProposeError;
use crate::node::Node;
use crate::request::pending::Pending;
use crate::session::client::background::{Background, run_in_background};
use crate::session::client::lease::{LeaseState, SendTime, SessionLease};
use crate::session::client::time::{Backoff, Deadline};
use crate::util::clock::micros;

/// The interval of keep-alives is divided into so many *ticks*. A refused keep-alive is repeated at
/// the next tick. Pauses end on multiples of the tick, so the keepers of many sessions wake
/// together. That saves work, because the node scans all waiting tasks whenever one of them is due.
const TICKS: u32 = 8;
/// The shortest pause that a node can time.
const SHORTEST_TICK: Duration = Duration::from_millis(1);
/// The timeout of a keep-alive, in intervals, unless the node's handle has a longer one. At the
/// default interval a lease lasts for four intervals from the sending, so a later answer would
/// grant no lease.
const TIMEOUT_INTERVALS: u32 = 4;
/// The interval if sessions never expire. A full table still evicts the least recently used
/// session, and rare keep-alives make it evict the sessions of lost clients first.
const INTERVAL_WITHOUT_EXPIRY: Duration = Duration::from_secs(60);

/// A client that opens another session whenever it needs one.
pub(super) trait Reopens: Send + Sync {
    /// The number of the client's next command, if no command is in flight.
    fn idle_at(&self) -> Option<Sequence>;

    /// Closes `session`, unless the program relies on it, or has begun command `next`.
    fn close_idle(&self, session: u64, next: Sequence);

    /// The group has reported that `session` has ended.
    fn forget(&self, session: u64);
}

/// The keep-alives and the lease of one session. Dropping the keeper ends both, but does not close
/// the session.
#[derive(Debug)]
pub(super) struct Keeper {
    pub(super) session: u64,
    pub(super) lease_state: Arc<LeaseState>,
    /// One task for each node. Empty until the keep-alives are started.
    tasks: Vec<Background>,
}

impl Keeper {
    /// Returns a keeper that sends no keep-alives yet.
    pub(super) fn new(session: u64) -> Self {
        Self {
            session,
            lease_state: Arc::default(),
            tasks: Vec::new(),
        }
    }

    /// Starts keep-alives through each of `nodes`, in place of any earlier ones. Without an
    /// `interval`, a task uses a sixth of the effective expiry. With a `client`, the session is
    /// closed when it is idle and holds nothing.
    pub(super) fn start(
        &mut self,
        nodes: &[Node],
        interval: Option<Duration>,
        client: Option<Weak<dyn Reopens>>,
    ) {
        let start = |node: &Node| {
            let (lease_state, client) = (self.lease_state.clone(), client.clone());
            Background::start(keep(
                node.borrowed(),
                self.session,
                lease_state,
                interval,
                client,
            ))
        };
        self.tasks = nodes.iter().map(start).collect();
    }

    /// Returns what a close of this session needs after the keeper is dropped.
    pub(super) fn closing(&self) -> Closing {
        let (session, lease_state) = (self.session, self.lease_state.clone());
        Closing {
            session,
            lease_state,
        }
    }

    /// Returns the session's lease, and starts the keep-alives if none run.
    pub(super) fn lease(&mut self, nodes: &[Node]) -> SessionLease {
        if self.tasks.is_empty() {
            self.start(nodes, None, None);
        }
        SessionLease::new(self.lease_state.clone(), nodes)
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.lease_state.end();
    }
}

/// The task that sends keep-alives through one node. It ends with the session, or when the node
/// stops or is removed from the group.
async fn keep(
    node: Node,
    session: u64,
    lease_state: Arc<LeaseState>,
    interval: Option<Duration>,
    client: Option<Weak<dyn Reopens>>,
) -> Option<()> {
    let client = || client.as_ref()?.upgrade();
    let mut request = Vec::new();
    // The client's next number at the last keep-alive, if the client was idle then, and the number
    // of keep-alives that were sent since it became idle.
    let mut idle_at = None;
    let mut idle_count = 0;
    let nodes = slice::from_ref(&node);
    let mut in_flight: Vec<(SendTime, Option<Sequence>, Pending)> = Vec::new();
    while !lease_state.has_ended() && !node.has_left() {
        let by_expiry = || node.session_expiry().map(keep_alive_interval);
        let interval = (interval.or_else(by_expiry)).unwrap_or(INTERVAL_WITHOUT_EXPIRY);
        let tick = (interval / TICKS).max(SHORTEST_TICK);
        // A pause until so many further ticks have begun.
        let after = |ticks: u32| {
            let into_tick = Duration::from_micros(node.shared().clock.now_us() % micros(tick));
            node.pause(tick * ticks - into_tick)
        };
        let timeout = interval
            .saturating_mul(TIMEOUT_INTERVALS)
            .max(node.timeout());
        let next = client().and_then(|client| client.idle_at());
        if std::mem::replace(&mut idle_at, next) != next {
            idle_count = 0;
        }
        request.clear();
        Request::Keep {
            session,
            acked_below: next.unwrap_or(0),
        }
        .encode(&mut request);
        let sent = SendTime::now(nodes);
        let mut pause = match node.framed().with_timeout(timeout).keep_alive(&request) {
            Ok(pending) => {
                idle_count = IDLE_KEEP_ALIVES.min(idle_count + 1);
                let closes_at = next.filter(|_| idle_count == IDLE_KEEP_ALIVES);
                in_flight.push((sent, closes_at, pending));
                after(TICKS)
            }
            Err(ProposeError::Stopped) => break,
            Err(_) => after(1),
        };
        // Handle the answers to all keep-alives in flight, until the next one is due.
        poll_fn(|context| {
            let mut at = 0;
            while let Some((_, _, pending)) = in_flight.get_mut(at) {
                let Poll::Ready(outcome) = Pin::new(pending).poll(context) else {
                    at += 1;
                    continue;
                };
                let (sent, closes_at, _) = in_flight.remove(at);
                match outcome {
                    Ok(reply) if Answer::decode(&reply.bytes) == Answer::Done => {
                        lease_state.renew(sent, nodes);
                        if let Some(next) = closes_at
                            && node.holds_nothing(session)
                            && let Some(client) = client()
                        {
                            client.close_idle(session, next);
                        }
                    }
                    // Any other answer says that the session is gone, or belongs to another client.
                    Ok(_) => {
                        lease_state.end();
                        if let Some(client) = client() {
                            client.forget(session);
                        }
                    }
                    // The newest keep-alive has failed, so repeat it at the next tick. Do not
                    // repeat it early after a timeout (`Unknown`): the node is slow, and more load
                    // would not help.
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

/// A session that is to be closed, with the lease whose holders the close has to wait for.
#[derive(Clone)]
pub(super) struct Closing {
    pub(super) session: u64,
    pub(super) lease_state: Arc<LeaseState>,
}

/// Closes a session in a background task, which keeps none of the nodes running. The task first
/// waits until the lease has no holder, or the session could expire. Then it tries the nodes in
/// turn from position `first` on, for `timeout` at most.
///
/// If the lease has no holder, the first attempt is proposed before this call returns. So a
/// shutdown that follows the call still finishes the close.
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
    // Each attempt gets an equal share of the timeout, so a node that hangs cannot use it all up.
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
