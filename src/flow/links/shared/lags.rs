//! The lags of a host and its peers (`raft/lag.rs`), which the host's connections publish to all
//! groups.
//!
//! Each group checks for a change at the start of its turn. Only a change of the slow hosts causes
//! a turn, for the leaders and for the followers of a slow host. Readers and the writer never wait
//! for each other: after a collision, a later turn or the next heartbeat tries again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use storage::lock::RwLock;

use crate::flow::links::shared::pass_time::PassTime;
use crate::raft::Lags;
use crate::types::NodeId;

#[derive(Debug, Default)]
pub(crate) struct PublishedLags {
    /// Rises with each change, so that a turn takes no lock unless the lags have changed.
    version: AtomicU64,
    /// `None` while no host lags.
    lags: RwLock<Option<Arc<Lags>>>,
    /// The longest wait of any group for the disk or its state machine, since the last heartbeat.
    wait_us: AtomicU64,
    /// `Status::host_lag`
    host_lag_us: AtomicU64,
    /// `Status::is_host_slow`
    is_slow: AtomicBool,
    /// The host's own recent mean, which its threads report themselves.
    pub(crate) pass_time: PassTime,
}

impl PublishedLags {
    /// Returns whether other hosts are slow than before.
    pub(crate) fn set(&self, lags: Option<&Arc<Lags>>) -> bool {
        fn slow(lags: Option<&Arc<Lags>>) -> &[NodeId] {
            lags.map_or(&[], |lags| &lags.slow)
        }
        let Some(known) = self.try_get().filter(|it| it.as_ref() != lags) else {
            return false;
        };
        let Ok(mut published) = self.lags.try_write() else {
            return false;
        };
        let has_slowness_changed = slow(known.as_ref()) != slow(lags);
        *published = lags.cloned();
        drop(published);
        self.version.fetch_add(1, Ordering::Release);
        has_slowness_changed
    }

    pub(crate) fn note_wait(&self, wait_us: u64) {
        if wait_us > self.wait_us.load(Ordering::Relaxed) {
            self.wait_us.fetch_max(wait_us, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_wait_us(&self) -> u64 {
        self.wait_us.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn set_own(&self, host_lag_us: u64, is_slow: bool) {
        self.host_lag_us.store(host_lag_us, Ordering::Relaxed);
        self.is_slow.store(is_slow, Ordering::Relaxed);
    }

    pub(crate) fn host_lag_us(&self) -> u64 {
        self.host_lag_us.load(Ordering::Relaxed)
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
    }

    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// `None` while the lags are being replaced.
    pub(crate) fn try_get(&self) -> Option<Option<Arc<Lags>>> {
        self.lags.try_read().ok().map(|lags| lags.clone())
    }
}
