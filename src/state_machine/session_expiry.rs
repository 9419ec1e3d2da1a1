//! The expiry of sessions that is effective. The session table writes it, and any thread reads it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ringraft_session::SessionLimits;

use crate::state_machine::holders::Holders;
use crate::util::clock::micros;

/// Two values of `SessionLimits::expire_after`, in µs. 0: none.
#[derive(Debug, Default)]
pub struct SessionExpiry {
    after_us: AtomicU64,
    /// Set only if sessions have leases.
    of_leases_us: AtomicU64,
    /// Set before the node starts, if the wrapped machine tells which sessions hold something.
    pub(crate) holders: OnceLock<Arc<Holders>>,
}

impl SessionExpiry {
    pub(crate) fn set(&self, limits: &SessionLimits) {
        let after_us = limits.expire_after.map_or(0, micros);
        let of_leases_us = if limits.has_leases() { after_us } else { 0 };
        self.after_us.store(after_us, Ordering::Release);
        self.of_leases_us.store(of_leases_us, Ordering::Release);
    }

    pub(crate) fn after(&self) -> Option<Duration> {
        read(&self.after_us)
    }

    /// The expiry, if no session can be evicted before it.
    pub(crate) fn of_leases(&self) -> Option<Duration> {
        read(&self.of_leases_us)
    }
}

fn read(cell_us: &AtomicU64) -> Option<Duration> {
    let time_us = cell_us.load(Ordering::Acquire);
    (time_us > 0).then(|| Duration::from_micros(time_us))
}
