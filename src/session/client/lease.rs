//! The *lease* of a session is the time for which its client knows that the session has not
//! expired. A program that holds a lock through the session works only while the lease is valid.
//!
//! **Renewal.** A request that the group has applied in the session has a log time no earlier than
//! the moment at which the client sent it. So the session cannot expire before that moment plus the
//! expiry. The lease takes two thirds of the expiry. The last third is a margin for the drift of
//! clocks, and for the program to stop. For example, the expiry is 6 s. A keep-alive is sent at 10
//! s, and its answer arrives at 13 s. The lease then lasts until 14 s, and the session until 16 s
//! at least. Counting from the answer would be wrong: that lease would last until 17 s.
//!
//! Invariant: the session does not expire before `valid_until_us`. Only a successful request of the
//! session raises that time.
//!
//! **Holders and the close.** A *holder* is code that relies on the lease: a running `while_valid`,
//! or a `SessionLease` on which `remaining` was called, until it is dropped. A close frees the
//! session's locks at once. So the close of a shared session waits until no holder is left, or
//! until the session could have expired anyway. For example, task A has learned from `remaining`
//! that it has 4 s, and task B closes the session. Without the wait, another client could get the
//! lock while A still works.
//!
//! A holder first counts itself in `holders`, and then reads `has_ended`. A close first sets
//! `has_ended`, and then reads `holders`. All these accesses are sequentially consistent. So either
//! the holder sees that the lease has ended and does not begin, or the close sees the holder and
//! waits.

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

/// Tells the holder of a lock that its session may end, before the group can give the lock away.
/// The lease works also while the node is cut off, and after the process was suspended.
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
/// The lease lasts for two thirds of [the expiry](crate::session::SessionLimits::with_leases),
/// counted from the sending of the last keep-alive that the group has confirmed. It lapses if this
/// node reaches no majority for that long, or if its state machine is that far behind the log. A
/// lease that has lapsed becomes valid again if the session has survived.
///
/// A process can be suspended between any check and its next step. So give other systems a fencing
/// token that rises with each grant of the lock, such as the [term](crate::Entry::term) and then
/// the index of the grant's entry. The index alone repeats after a restore. Within the group, let
/// the state machine compare each command's [`Entry::session`](crate::Entry::session) with the
/// session that holds the lock.
///
/// The lease protects against expiry, also while a restarted node lowers `expire_after`. The
/// [close](crate::session::SharedSession::close) of a shared session ends the lease, and waits for
/// its holders. But a session can end within its lease if:
///
/// - its only handle, a [`Session`](crate::session::Session), closes it;
/// - a program closes or claims it by its id, with a request of its own;
/// - the limits change so that the group grants no leases any more;
/// - a program lowers `expire_after` with a [`SetLimits`](crate::session::Request::SetLimits) of
///   its own;
/// - all nodes restart with clocks that were set forward, or a backup is restored.
#[derive(Clone, Debug)]
pub struct SessionLease {
    /// Shared with the session's keeper, which renews the lease.
    lease_state: Arc<LeaseState>,
    /// The session's nodes, for their clocks and timers. These handles do not keep the nodes
    /// running.
    nodes: Arc<[Node]>,
    /// Set by the first call of `remaining`, whose caller relies on the lease from then on.
    holder: OnceLock<Holder>,
    /// A clone of `LeaseState::handles`.
    _handle: Arc<()>,
}

/// Counts as one holder of the lease while it exists. It delays the close of the session, at most
/// until the session could expire.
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

/// What the client knows about whether one session still exists. The times are those of [`now_us`].
#[derive(Debug, Default)]
pub(super) struct LeaseState {
    /// The end of the lease, or 0 if there has been none. It never falls, and never passes
    /// `expires_us`.
    valid_until_us: AtomicU64,
    /// The earliest time at which the session can expire. A holder has until then to stop.
    expires_us: AtomicU64,
    /// Set once the session has ended, or is about to be closed or given up. It is never cleared.
    has_ended: AtomicBool,
    /// The number of [`Holder`]s.
    holders: AtomicUsize,
    /// Each [`SessionLease`] has a clone.
    handles: Arc<()>,
    /// Notified when the lease is renewed or ends, when the last holder of an ended lease is
    /// dropped, and when a node stops.
    changed: Signal,
}

/// The moment just before a request is sent. A lease that the request grants counts from here.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendTime {
    at_us: u64,
    /// The effective expiry at that moment, if the group granted leases.
    expiry: Option<Duration>,
}

/// Returns the shortest effective expiry on any of the nodes, which may have applied different
/// parts of the log. Returns `None` if none of them grants leases.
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
    /// Extends the lease, because one of `nodes` has applied a request of the session that was sent
    /// at `sent`. Does nothing if the group grants no leases.
    pub(super) fn renew(&self, sent: SendTime, nodes: &[Node]) {
        let Some(now) = expiry(nodes) else {
            return;
        };
        // The expiry may have changed while the request was in flight. The shorter one is safe.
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

    /// Ends the lease permanently: the session has ended, or is about to be closed or given up.
    pub(super) fn end(&self) {
        self.has_ended.store(true, SeqCst);
        self.changed.notify();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended.load(SeqCst)
    }

    /// Whether the program has a [`SessionLease`] of this session.
    pub(super) fn has_handles(&self) -> bool {
        Arc::strong_count(&self.handles) > 1
    }

    /// Ends the lease. Returns how long a close still has to wait at most: zero without holders,
    /// and otherwise the time until the session could expire.
    pub(super) fn revoke(&self, nodes: &[Node]) -> Duration {
        self.end();
        if self.holders.load(SeqCst) == 0 {
            return Duration::ZERO;
        }
        let until_us = self.expires_us.load(SeqCst);
        Duration::from_micros(until_us.saturating_sub(now_us(nodes)))
    }

    /// Ends the lease, and waits until no holder is left or the session could expire. Returns
    /// `None` if all nodes stop before that.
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

    /// Wakes the holders, so that they check whether any of the session's nodes still runs.
    pub(super) fn on_node_stopped(&self) {
        self.changed.notify();
    }
}

impl SessionLease {
    pub(super) fn new(lease_state: Arc<LeaseState>, nodes: &[Node]) -> Self {
        let nodes = nodes.iter().map(Node::borrowed).collect();
        let holder = OnceLock::new();
        Self {
            _handle: lease_state.handles.clone(),
            lease_state,
            nodes,
            holder,
        }
    }

    /// Returns a lease that is never valid, for a session that has ended or belongs to another
    /// client.
    pub(super) fn ended() -> Self {
        let lease_state = Arc::<LeaseState>::default();
        lease_state.end();
        Self::new(lease_state, &[])
    }

    /// Returns the time for which the session will not end. Zero means that it may have ended. This
    /// call reads the clock, and waits for no thread.
    ///
    /// After this call, a [close](crate::session::SharedSession::close) waits until this handle is
    /// dropped, or until the session could expire.
    pub fn remaining(&self) -> Duration {
        self.holder
            .get_or_init(|| Holder::register(&self.lease_state));
        self.left()
    }

    /// Like `remaining`, but does not make this handle a holder.
    fn left(&self) -> Duration {
        let until_us = self.lease_state.valid_until_us.load(SeqCst);
        if self.has_ended() {
            return Duration::ZERO;
        }
        Duration::from_micros(until_us.saturating_sub(now_us(&self.nodes)))
    }

    /// Waits until the lease is valid, without a timeout, and then runs `work` for as long as the
    /// lease stays valid. The lease is checked before each poll of `work`, and `work` is dropped
    /// when the lease lapses. Code that runs long without an `await` has to check
    /// [`remaining`](Self::remaining) itself.
    ///
    /// # Errors
    /// [`LeaseError`]: `work` was not begun, or not finished.
    pub async fn while_valid<T>(&self, work: impl Future<Output = T>) -> Result<T, LeaseError> {
        let _holder = Holder::register(&self.lease_state);
        self.lease_state.changed.until(|| self.outcome()).await?;
        let (mut work, mut lapse) = (pin!(work), pin!(self.until_lapsed()));
        poll_fn(|context| match lapse.as_mut().poll(context) {
            Poll::Ready(()) if self.has_ended() => Poll::Ready(Err(LeaseError::Ended)),
            Poll::Ready(()) => Poll::Ready(Err(LeaseError::Lapsed)),
            Poll::Pending => work.as_mut().poll(context).map(Ok),
        })
        .await
    }

    /// Decides whether work under the lease may begin. Returns `None` while the lease is not valid,
    /// but a keep-alive may still renew it.
    fn outcome(&self) -> Option<Result<(), LeaseError>> {
        if self.has_ended() {
            Some(Err(LeaseError::Ended))
        } else if expiry(&self.nodes).is_none() {
            Some(Err(LeaseError::Disabled))
        } else {
            (!self.left().is_zero()).then_some(Ok(()))
        }
    }

    /// Completes when the lease is no longer valid. Each poll compares the lease with the clock, so
    /// a process that was suspended notices the lapse before it polls its work again.
    async fn until_lapsed(&self) {
        let has_lapsed = || self.left().is_zero().then_some(());
        let mut lapsed = pin!(self.lease_state.changed.until(has_lapsed));
        loop {
            // Every node times the rest of the lease, since one of them may hang. If the lease was
            // renewed when a pause ends, the loop starts new pauses.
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

    /// Whether the lease has ended permanently. That includes the case that no node runs, because
    /// no timer could then stop the holder's work in time.
    fn has_ended(&self) -> bool {
        self.lease_state.has_ended() || self.running().next().is_none()
    }

    /// The nodes that have neither stopped nor been removed from the group.
    fn running(&self) -> impl Iterator<Item = &Node> {
        (self.nodes.iter()).filter(|node| !node.has_left())
    }
}
