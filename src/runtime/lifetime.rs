//! The lifetime of a host's threads: when they end, and the resources that they hold until then.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use storage::lock::Mutex;
use storage::{Env, HostDirectory};

use crate::error::Fault;
use crate::util::panic;

/// Shared by all threads of a host.
#[derive(Debug)]
pub(crate) struct Lifetime {
    /// Each thread ends when it has no group.
    ends_when_empty: AtomicBool,
    /// Something that all groups need has failed: no group can be added.
    fault: OnceLock<Fault>,
    /// The directory, which stays locked while a thread runs, and the resources that its logs
    /// share.
    directory: Mutex<Option<(Arc<HostDirectory>, Env)>>,
    /// For the thread of a single group: the lifetime of the host, whose directory has to stay
    /// locked as well.
    _host: Option<Arc<Lifetime>>,
}

impl Lifetime {
    pub(super) fn new(directory: HostDirectory, env: Env) -> Self {
        Self {
            ends_when_empty: AtomicBool::new(false),
            fault: OnceLock::new(),
            directory: Mutex::new(Some((Arc::new(directory), env))),
            _host: None,
        }
    }

    /// For a thread of a single group, which keeps the directory of its host locked.
    pub(crate) fn without_directory(host: Option<Arc<Lifetime>>) -> Self {
        Self {
            ends_when_empty: AtomicBool::new(false),
            fault: OnceLock::new(),
            directory: Mutex::new(None),
            _host: host,
        }
    }

    pub(super) fn end_when_empty(&self) {
        self.ends_when_empty.store(true, Ordering::Release);
    }

    pub(super) fn is_ending(&self) -> bool {
        self.ends_when_empty.load(Ordering::Acquire)
    }

    /// The first fault is kept. The threads end with the groups that the fault has ended.
    pub(super) fn fail(&self, fault: Fault) {
        let _ = self.fault.set(fault);
        self.end_when_empty();
    }

    /// Why no group can be added any more.
    pub(super) fn fault(&self) -> Option<&Fault> {
        self.fault.get()
    }

    /// Reads from the directory, which is released only after the last group.
    pub(super) fn directory<T>(&self, read: impl FnOnce(&HostDirectory) -> T) -> T {
        let directory = self.directory.lock();
        read(&directory.as_ref().expect("the host runs").0)
    }

    /// The directory, which stays locked while the result lives. `None` once the host has ended.
    pub(super) fn hold_directory(&self) -> Option<Arc<HostDirectory>> {
        let directory = self.directory.lock();
        directory.as_ref().map(|(directory, _)| directory.clone())
    }

    /// Writes back the data that is only in the journal, and unlocks the directory. All threads
    /// have ended.
    pub(super) fn release_directory(&self) {
        if let Some((locked, env)) = self.directory.lock().take()
            && let Err(error) = env.close()
        {
            let node = locked.identity().node_id.0;
            panic::log(|| {
                tracing::warn!(node, %error, "the journal was not written back; the next start does that");
            });
        }
    }
}

impl Drop for Lifetime {
    fn drop(&mut self) {
        self.release_directory();
    }
}
