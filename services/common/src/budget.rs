//! The memory budget: the bytes that requests and replies may take, for each connection and for the
//! server.
//!
//! A server takes a [`Charge`] before it allocates for a client, and holds it as long as the
//! memory. The last quarter of the server's budget is reserved for small charges, so that clients
//! with large requests cannot stop the pings and beats of others.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The largest charge that may use the reserve.
pub const SMALL_BYTES: usize = 128 << 10;

/// The budget of a server or of one connection. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget(Arc<Account>);

#[derive(Debug)]
struct Account {
    limit: usize,
    used: AtomicUsize,
    /// The server's budget, if this is a connection's.
    server: Option<Budget>,
}

/// Bytes taken from a [`Budget`]. Dropping the charge returns them.
#[derive(Debug)]
#[must_use = "dropping a charge returns its bytes"]
pub struct Charge {
    budget: Budget,
    bytes: usize,
}

/// The budget that refused a charge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exhausted {
    /// Whether the budget is the server's, and not the connection's.
    pub is_server: bool,
    /// The size of the budget, in bytes.
    pub limit: usize,
}

impl Budget {
    /// Creates the budget of a server, with `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self::within(None, limit)
    }

    /// Creates the budget of a connection, with `limit` bytes. Its charges also count against
    /// `self`.
    #[must_use]
    pub fn connection(&self, limit: usize) -> Self {
        Self::within(Some(self.clone()), limit)
    }

    fn within(server: Option<Self>, limit: usize) -> Self {
        Self(Arc::new(Account {
            limit,
            used: AtomicUsize::new(0),
            server,
        }))
    }

    /// The size of the budget, in bytes.
    pub fn limit(&self) -> usize {
        self.0.limit
    }

    /// The sum of all charges, in bytes.
    pub fn used(&self) -> usize {
        self.0.used.load(Relaxed)
    }

    /// Takes `bytes`.
    ///
    /// # Errors
    /// The connection or the server has too little budget left.
    pub fn charge(&self, bytes: usize) -> Result<Charge, Exhausted> {
        let mut charge = self.empty_charge();
        charge.resize(bytes).map(|()| charge)
    }

    /// Returns a charge of no bytes, for a buffer that will grow.
    pub fn empty_charge(&self) -> Charge {
        Charge {
            budget: self.clone(),
            bytes: 0,
        }
    }

    fn take(&self, bytes: usize, is_small: bool) -> Result<(), Exhausted> {
        let (account, limit) = (&*self.0, self.0.limit);
        let is_server = account.server.is_none();
        let reserve = if is_server && !is_small { limit / 4 } else { 0 };
        let add = |used: usize| {
            used.checked_add(bytes)
                .filter(|&sum| sum <= limit - reserve)
        };
        if account.used.try_update(Relaxed, Relaxed, add).is_err() {
            return Err(Exhausted { is_server, limit });
        }
        let Some(server) = &account.server else {
            return Ok(());
        };
        server.take(bytes, is_small).inspect_err(|_| {
            account.used.fetch_sub(bytes, Relaxed);
        })
    }
}

impl Charge {
    /// The size of the charge.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the charge to `bytes`. Shrinking always succeeds.
    ///
    /// # Errors
    /// The connection or the server has too little budget left. The charge is unchanged.
    pub fn resize(&mut self, bytes: usize) -> Result<(), Exhausted> {
        if bytes > self.bytes {
            self.budget.take(bytes - self.bytes, bytes <= SMALL_BYTES)?;
            self.bytes = bytes;
        } else {
            self.force_resize(bytes);
        }
        Ok(())
    }

    /// Changes the charge to `bytes`, even beyond the limits. This is for memory that cannot be
    /// refused, such as the reply to a committed write. Further charges fail until the excess is
    /// returned.
    pub fn force_resize(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if change != 0 {
            for budget in std::iter::successors(Some(&self.budget), |it| it.0.server.as_ref()) {
                budget.0.used.fetch_add(change, Relaxed); // Wraps around for a decrease.
            }
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.force_resize(0);
    }
}

impl fmt::Display for Exhausted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let owner = if self.is_server {
            "all clients"
        } else {
            "one connection"
        };
        write!(
            f,
            "the memory budget of {} bytes for {owner} has too little left",
            self.limit
        )
    }
}

impl std::error::Error for Exhausted {}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_refused_charge_names_its_budget_and_takes_nothing() {
        let server = Budget::new(4 * MIB);
        let [first, second] = [(); 2].map(|()| server.connection(2 * MIB));
        let mut held = first.charge(2 * MIB).expect("within both limits");
        assert!(held.resize(2 * MIB + 1).is_err_and(|it| !it.is_server));
        assert!(second.charge(2 * MIB).is_err_and(|it| it.is_server));
        assert!(server.charge(usize::MAX).is_err());
        assert_eq!(
            [server.used(), first.used(), second.used()],
            [2 * MIB, 2 * MIB, 0]
        );
        drop(held);
        assert_eq!([server.used(), first.used()], [0, 0]);
    }

    #[test]
    fn large_charges_leave_the_reserve_to_small_ones() {
        let server = Budget::new(4 * MIB);
        let _large = server.charge(3 * MIB).expect("three quarters");
        assert!(server.charge(SMALL_BYTES + 1).is_err());
        let small: Vec<_> = (0..100)
            .map_while(|_| server.charge(SMALL_BYTES).ok())
            .collect();
        assert_eq!(small.len() * SMALL_BYTES, MIB);
    }

    #[test]
    fn an_excess_blocks_charges_until_it_is_returned() {
        let server = Budget::new(MIB);
        let mut reply = server.connection(MIB).empty_charge();
        reply.force_resize(3 * MIB);
        assert_eq!(reply.resize(2 * MIB), Ok(()));
        assert!(server.charge(1).is_err());
        reply.force_resize(10);
        assert_eq!(server.charge(1).map(|_charge| server.used()), Ok(11));
    }
}
