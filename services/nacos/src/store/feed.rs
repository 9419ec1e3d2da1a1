//! The names of the configurations and services that have changed, on their way from the state
//! machine to the connections of gRPC (`tasks/dispatch.rs`). A name is added after its change is
//! visible in the state.

use std::sync::atomic::{AtomicBool, Ordering};

use common::lock::Mutex;
use tokio::sync::Notify;

use super::config::key::Key;
use super::naming::service::ServiceKey;

/// Beyond so many names, everything counts as changed.
const MAX_NAMES: usize = 100_000;

#[derive(Debug, Default)]
pub(crate) struct Feed {
    /// Set by the first connection. Until then changes cost nothing here.
    is_open: AtomicBool,
    changed: Mutex<Changed>,
    wake: Notify,
}

#[derive(Debug, Default)]
pub(crate) struct Changed {
    pub(crate) configs: Vec<Key>,
    pub(crate) services: Vec<ServiceKey>,
    /// The lists are incomplete, for example after a snapshot was installed.
    pub(crate) is_everything: bool,
}

impl Feed {
    pub(crate) fn open(&self) {
        self.is_open.store(true, Ordering::SeqCst);
    }

    pub(super) fn add(&self, add: impl FnOnce(&mut Changed)) {
        if !self.is_open.load(Ordering::SeqCst) {
            return;
        }
        let mut changed = self.changed.lock();
        add(&mut changed);
        if changed.configs.len() + changed.services.len() > MAX_NAMES {
            *changed = Changed {
                is_everything: true,
                ..Changed::default()
            };
        }
        drop(changed);
        self.wake.notify_one();
    }

    /// Waits for changes, and takes them. Each name comes once.
    pub(crate) async fn take(&self) -> Changed {
        self.wake.notified().await;
        let mut changed = std::mem::take(&mut *self.changed.lock());
        changed.configs.sort_unstable();
        changed.configs.dedup();
        changed.services.sort_unstable();
        changed.services.dedup();
        changed
    }
}
