//! The lease of a session in the node's process. `ringraft-session` has the rule.
//!
//! Invariant: the session has not expired before `valid_until_us`. Only the answer to a request of
//! the session raises that time, and it counts from before the request was sent.
//!
//! A holder *relies* on the lease while its work runs, and from a call of `remaining` until it
//! drops its handle. It says so before it looks at `has_ended`. A close sets `has_ended` before it
//! looks at `holders`, and waits for these. So one of the two sees the other.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use ringraft_session::{LeaseError, lease_time};

use crate::error::ProposeError;
use crate::node::Node;
use crate::session::client::signal::Signal;
use crate::session::client::time::{Deadline, now_us};
use crate::util::clock::micros;

/// Tells the holder of a lock that its session may end, before the group can give the lock away:
/// also while the node is cut off, and after a pause of the process.
///
/// ```no_run
/// # use ringraft::session::{LeaseError, SharedSession};
/// # async fn lead() {}
/// /// `holder` is the session to which the state machine has granted the lock.
/// async fn hold(session: &SharedSession, holder: u64) -> Result<(), LeaseError> {
///     session.lease(holder).while_valid(lead()).await
/// }
/// ```
///
/// The lease lasts for two thirds of [the expiry](crate::session::SessionLimits::with_leases) from the
/// sending of the last keep-alive that the group has confirmed. It lapses without a majority, and
/// while this node is so far behind with applying. It is valid again if the session has survived.
///
/// A process can be paused between any check and the next step. So give other systems a fencing
/// token that rises with each grant, such as the [term](crate::Entry::term) and then the index of
/// its entry; the index alone repeats after a restore. Let the state machine compare
/// [`Entry::session`](crate::Entry::session) with the holder.
///
/// The lease covers expiry, also while a restarted node lowers `expire_after`. The
/// [close](crate::session::SharedSession::close) of a shared session ends it, and waits for the holders. The
/// session can end within its lease if:
///
/// - its only handle, a [`Session`](crate::session::Session), closes it;
/// - a program closes or claims it by its id, with a request of its own;
/// - the limits change so that the group grants no leases any more;
/// - a program lowers `expire_after` with a [`SetLimits`](crate::session::Request::SetLimits) of its own;
/// - all nodes restart with clocks that were set forward, or a backup is restored.
#[derive(Clone, Debug)]
pub struct SessionLease {
    lease_state: Arc<LeaseState>,
    /// They do not keep the nodes running.
    nodes: Arc<[Node]>,
    /// Set by `remaining`.
    holder: OnceLock<Holder>,
}

/// Delays the close of a session, at most until it could expire.
#[derive(Debug)]
struct Holder(Arc<LeaseState>);

impl Holder {
    fn register(lease_state: &Arc<LeaseState>) -> Self {
        lease_state.holders.fetch_add(1, SeqCst);
        Self(lease_state.clone())
    }
}

impl Clone for Holder {
    fn clone(&self) -> Self {
        Self::register(&self.0)
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let holders = self.0.holders.fetch_sub(1, SeqCst);
        assert_ne!(holders, 0, "a holder was not counted");
        if holders == 1 && self.0.has_ended() {
            self.0.changed.notify();
        }
    }
}

/// The client's knowledge of whether one session exists.
#[derive(Debug, Default)]
pub(super) struct LeaseState {
    valid_until_us: AtomicU64,
    /// The session may expire from then on. Until then a holder has time to stop.
    expires_us: AtomicU64,
    has_ended: AtomicBool,
    holders: AtomicUsize,
    changed: Signal,
}

/// The moment before a request is sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendTime {
    at_us: u64,
    expiry: Option<Duration>,
}

/// The shortest expiry that one of the nodes has in force for leases.
fn expiry(nodes: &[Node]) -> Option<Duration> {
    nodes.iter().filter_map(Node::lease_expiry).min()
}

impl SendTime {
    pub(super) fn now(nodes: &[Node]) -> Self {
        Self {
            at_us: now_us(nodes),
            expiry: expiry(nodes),
        }
    }
}

impl LeaseState {
    /// One of `nodes` has applied a request of the session.
    pub(super) fn renew(&self, sent: SendTime, nodes: &[Node]) {
        let Some(now) = expiry(nodes) else {
            return;
        };
        let expiry = sent.expiry.map_or(now, |then| then.min(now));
        let until_us = sent.at_us.saturating_add(micros(lease_time(expiry)));
        let expires_us = sent.at_us.saturating_add(micros(expiry));
        debug_assert!(
            until_us <= expires_us,
            "a lease until {until_us} µs outlasts a session that can expire at {expires_us} µs"
        );
        self.expires_us.fetch_max(expires_us, SeqCst);
        self.valid_until_us.fetch_max(until_us, SeqCst);
        self.changed.notify();
    }

    /// The session has ended, or is about to be closed or abandoned.
    pub(super) fn end(&self) {
        self.has_ended.store(true, SeqCst);
        self.changed.notify();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(SeqCst)
    }

    /// Ends the lease. Returns the time for which a holder may still rely on it.
    pub(super) fn revoke(&self, nodes: &[Node]) -> Duration {
        self.end();
        if self.holders.load(SeqCst) == 0 {
            return Duration::ZERO;
        }
        let until_us = self.expires_us.load(SeqCst);
        Duration::from_micros(until_us.saturating_sub(now_us(nodes)))
    }

    /// Ends the lease, and waits until no holder relies on it. `None`: all nodes have stopped.
    pub(super) async fn until_revoked(&self, nodes: &[Node]) -> Option<()> {
        loop {
            let left = self.revoke(nodes);
            if left.is_zero() {
                return Some(());
            }
            let is_released = || (self.holders.load(SeqCst) == 0).then_some(());
            let released = self.changed.until(is_released);
            let outcome = Deadline::after(nodes, left).timeout(nodes, released).await;
            if outcome == Err(ProposeError::Stopped) {
                return None;
            }
        }
    }

    pub(super) fn on_node_stopped(&self) {
        self.changed.notify();
    }
}

impl SessionLease {
    pub(super) fn new(lease_state: Arc<LeaseState>, nodes: &[Node]) -> Self {
        let nodes = nodes.iter().map(Node::borrowed).collect();
        let holder = OnceLock::new();
        Self {
            lease_state,
            nodes,
            holder,
        }
    }

    /// The lease of a session that has ended, or belongs to another client.
    pub(super) fn ended() -> Self {
        let lease_state = Arc::<LeaseState>::default();
        lease_state.end();
        Self::new(lease_state, &[])
    }

    /// The time for which the session will not end. Zero: it may have ended. Reads the clock, and
    /// waits for no thread.
    ///
    /// A [close](crate::session::SharedSession::close) waits until this handle is dropped, or the session
    /// could expire.
    pub fn remaining(&self) -> Duration {
        self.holder
            .get_or_init(|| Holder::register(&self.lease_state));
        self.left()
    }

    fn left(&self) -> Duration {
        let until_us = self.lease_state.valid_until_us.load(SeqCst);
        if self.has_ended() {
            return Duration::ZERO;
        }
        Duration::from_micros(until_us.saturating_sub(now_us(&self.nodes)))
    }

    /// Waits until the lease is valid, without a time limit, and runs `work` for as long as it
    /// stays so. The lease is checked before each poll of `work`, which is dropped when the lease
    /// lapses. Code that runs long without an `await` checks [`remaining`](Self::remaining) itself.
    ///
    /// # Errors
    /// [`LeaseError`]: `work` was not begun, or not finished.
    pub async fn while_valid<T>(&self, work: impl Future<Output = T>) -> Result<T, LeaseError> {
        let _holder = Holder::register(&self.lease_state);
        self.lease_state.changed.until(|| self.verdict()).await?;
        let (mut work, mut lapse) = (pin!(work), pin!(self.until_lapsed()));
        poll_fn(|context| match lapse.as_mut().poll(context) {
            Poll::Ready(()) if self.has_ended() => Poll::Ready(Err(LeaseError::Ended)),
            Poll::Ready(()) => Poll::Ready(Err(LeaseError::Lapsed)),
            Poll::Pending => work.as_mut().poll(context).map(Ok),
        })
        .await
    }

    /// `None`: a keep-alive has yet to tell.
    fn verdict(&self) -> Option<Result<(), LeaseError>> {
        if self.has_ended() {
            Some(Err(LeaseError::Ended))
        } else if expiry(&self.nodes).is_none() {
            Some(Err(LeaseError::Disabled))
        } else {
            (!self.left().is_zero()).then_some(Ok(()))
        }
    }

    /// Checks the lease in each poll.
    async fn until_lapsed(&self) {
        let has_lapsed = || self.left().is_zero().then_some(());
        let mut lapsed = pin!(self.lease_state.changed.until(has_lapsed));
        loop {
            // On each node, since one of them may hang.
            let left = self.left();
            let mut pauses = Vec::from_iter(self.running().map(|node| node.pause(left)));
            let is_over = poll_fn(|context| {
                if lapsed.as_mut().poll(context).is_ready() {
                    return Poll::Ready(true);
                }
                let mut polls = pauses.iter_mut().map(|it| Pin::new(it).poll(context));
                (polls.find(Poll::is_ready)).map_or(Poll::Pending, |_| Poll::Ready(false))
            });
            if is_over.await {
                return;
            }
        }
    }

    /// Without a node, no timer could end the work in time.
    fn has_ended(&self) -> bool {
        self.lease_state.has_ended() || self.running().next().is_none()
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        (self.nodes.iter()).filter(|node| !node.has_left())
    }
}
