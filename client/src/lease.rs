//! The *lease* of a client's session: the time for which the session is certain not to expire. This
//! file has the holder's view, and `keeper.rs` renews the lease.
//!
//! For example, client X holds a lock that ends with its session, and is cut off from the nodes.
//! With an expiry of 30 s, X's lease lapses 20 s after X sent its last confirmed keep-alive, and X
//! stops its work. The group gives the lock to client Y after 30 s at the earliest.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use ringraft_session::LeaseError;

use crate::client::Client;
use crate::pending::{Pending, Promise, block_on};

/// Tells the holder of a lock that its session may end, before the group can give the lock away.
/// This also works while the client is cut off, and after a pause of the process. A `SessionLease`
/// keeps its client open.
///
/// ```no_run
/// # use ringraft_client::{Client, LeaseError};
/// # async fn lead() {}
/// /// `holder` is the session to which the state machine has granted the lock.
/// async fn hold(client: &Client, holder: u64) -> Result<(), LeaseError> {
///     client.lease(holder).while_valid(lead()).await
/// }
/// ```
///
/// The lease lasts for two thirds of the expiry (`SessionLimits::with_leases`), from the sending of
/// the last keep-alive that the group has confirmed. After a lapse, the lease becomes valid again
/// if the session has survived. `ringraft::session::SessionLease` has the limits of this promise.
#[derive(Clone, Debug)]
pub struct SessionLease {
    client: Client,
    session: u64,
    /// Set once this handle has told its caller a remaining time, on which the caller may rely.
    reliance: OnceLock<Reliance>,
    /// Keeps the client from closing an idle session.
    _handle: Option<Arc<()>>,
}

/// Marks a holder that relies on the lease. While one exists, a close does not end the session, and
/// so does not release the holder's locks. The close waits at most until the session could expire.
#[derive(Debug)]
struct Reliance(Client);

impl Reliance {
    fn on(client: &Client) -> Self {
        client.change(|engine| engine.reliances += 1);
        Self(client.clone())
    }
}

impl Clone for Reliance {
    fn clone(&self) -> Self {
        Self::on(&self.0)
    }
}

impl Drop for Reliance {
    fn drop(&mut self) {
        self.0.release(|engine| engine.reliances -= 1);
    }
}

impl Client {
    /// Returns the lease of `session`. Take the id from the state machine's grant of the lock: the
    /// client may have opened another session since. The lease of any session but the present one
    /// has ended.
    ///
    /// From this call on, the client sends at least six keep-alives within the group's expiry. The
    /// first lease is valid after two round trips.
    pub fn lease(&self, session: u64) -> SessionLease {
        let mut handle = None;
        self.change(|engine| handle = Some(engine.want_lease().clone()));
        SessionLease {
            _handle: handle,
            client: self.clone(),
            session,
            reliance: OnceLock::new(),
        }
    }
}

impl SessionLease {
    /// The time for which the session will not end. Zero: it may have ended. A
    /// [close](Client::close) waits until this handle is dropped, or the session could expire.
    pub fn remaining(&self) -> Duration {
        self.reliance.get_or_init(|| Reliance::on(&self.client));
        self.state().unwrap_or_default()
    }

    /// Blocks until the lease is valid, for `limit` at most. Returns
    /// [`remaining`](Self::remaining).
    ///
    /// # Errors
    /// `Lapsed`: the limit has passed. `Ended`, `Disabled`.
    pub fn wait(&self, limit: Duration) -> Result<Duration, LeaseError> {
        self.reliance.get_or_init(|| Reliance::on(&self.client));
        block_on(self.until_valid(), limit).unwrap_or(Err(LeaseError::Lapsed))
    }

    /// Waits until the lease is valid, without a time limit, and runs `work` for as long as it
    /// stays so. The lease is checked before each poll of `work`, which is dropped when the lease
    /// lapses. Code that runs long without an `await` checks [`remaining`](Self::remaining) itself.
    ///
    /// # Errors
    /// [`LeaseError`]: `work` was not begun, or not finished.
    pub async fn while_valid<T>(&self, work: impl Future<Output = T>) -> Result<T, LeaseError> {
        let _reliance = Reliance::on(&self.client);
        self.until_valid().await?;
        let (mut work, mut change) = (pin!(work), None);
        poll_fn(|context| {
            self.poll_state(&mut change, context)?;
            work.as_mut().poll(context).map(Ok)
        })
        .await
    }

    async fn until_valid(&self) -> Result<Duration, LeaseError> {
        let mut change = None;
        poll_fn(|context| match self.poll_state(&mut change, context) {
            Err(LeaseError::Lapsed) => Poll::Pending,
            outcome => Poll::Ready(outcome),
        })
        .await
    }

    /// Returns the lease's state, and arranges for the task to be woken at its next change. The
    /// watch is registered before the state is read, so that no change is missed.
    fn poll_state(
        &self,
        change: &mut Option<Pending>,
        context: &mut Context<'_>,
    ) -> Result<Duration, LeaseError> {
        while (change.as_mut()).is_none_or(|it| Pin::new(it).poll(context).is_ready()) {
            let next = (self.client)
                .request(|engine, promise| engine.watch_lease(promise, Promise::is_awaited));
            *change = Some(next.map_err(|_| LeaseError::Ended)?);
        }
        self.state()
    }

    fn state(&self) -> Result<Duration, LeaseError> {
        self.client.inspect(|engine| engine.lease(self.session))
    }
}
