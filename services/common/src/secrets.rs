//! Reads certificates, keys and passwords again: after SIGHUP, and when their files change.
//!
//! Files are polled by their paths. That also notices a replaced symbolic link anywhere on the
//! path, which is how Kubernetes updates a secret. Each secret is reloaded by itself: an expired
//! certificate must not keep a removed user in.

use std::fmt;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::lock::Mutex;

use net::TlsServer;
use ringraft::options::Guard;

/// Files are polled this often. A change counts when two polls agree, so that a certificate and its
/// key are read as a pair.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A failed reload is repeated after this many polls: a certificate may not have been valid yet.
const RETRY_POLLS: u32 = 120;

/// Counts the SIGHUPs.
static REQUESTS: AtomicU64 = AtomicU64::new(0);
/// The threads that they wake.
static WATCHERS: Mutex<Vec<Thread>> = Mutex::new(Vec::new());

/// The secrets of a server. Add each right after it was loaded.
#[derive(Debug)]
pub struct Secrets(Vec<Secret>);

/// Reloads secrets until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Watcher {
    thread: Thread,
    is_dropped: Arc<AtomicBool>,
}

struct Secret {
    files: Vec<PathBuf>,
    reload: Box<dyn Fn() -> Result<(), String> + Send>,
    /// The files before the last attempt to read them.
    read: Vec<Option<Stamp>>,
    /// The files at the last poll.
    polled: Vec<Option<Stamp>>,
    /// Polls since the last attempt, if that has failed.
    failed_polls: Option<u32>,
}

/// Changes with a file: device, inode, size, and the time of the last change.
type Stamp = (u64, u64, u64, i64, i64);

impl Secrets {
    /// Begins with the key or the certificate for the other nodes.
    pub fn new(guard: &Guard) -> Self {
        let (mut secrets, guard) = (Self(Vec::new()), guard.clone());
        secrets.add(guard.files(), move || {
            guard.reload().map_err(|error| error.to_string())
        });
        secrets
    }

    /// Adds the certificate for clients.
    pub fn add_tls(&mut self, tls: &TlsServer) {
        let tls = tls.clone();
        self.add(tls.files(), move || {
            tls.reload().map_err(|error| error.to_string())
        });
    }

    /// Adds a secret that `reload` reads from `files`. After an error, the secret has to be as it
    /// was.
    pub fn add(
        &mut self,
        files: Vec<PathBuf>,
        reload: impl Fn() -> Result<(), String> + Send + 'static,
    ) {
        let read = stamps(&files);
        self.0.push(Secret {
            files,
            reload: Box::new(reload),
            polled: read.clone(),
            read,
            failed_polls: None,
        });
    }

    /// Starts the thread that reloads them.
    ///
    /// # Errors
    /// The process has no thread left.
    pub fn watch(mut self) -> Result<Watcher, String> {
        let is_dropped = Arc::new(AtomicBool::new(false));
        let has_ended = is_dropped.clone();
        let watch = move || {
            let mut handled = 0;
            while !has_ended.load(Ordering::Acquire) {
                let requests = REQUESTS.load(Ordering::Acquire);
                if std::mem::replace(&mut handled, requests) == requests {
                    self.reload_changed();
                } else {
                    self.reload_all();
                }
                thread::park_timeout(POLL_INTERVAL);
            }
        };
        let spawned = thread::Builder::new().name("reload".into()).spawn(watch);
        let spawned = spawned.map_err(|error| format!("watching the secrets: {error}"))?;
        let thread = spawned.thread().clone();
        watchers().push(thread.clone());
        Ok(Watcher { thread, is_dropped })
    }

    /// Reads all of them again, as after SIGHUP, and logs the result. Returns whether all were
    /// replaced.
    pub fn reload_all(&mut self) -> bool {
        let mut is_complete = true;
        for secret in &mut self.0 {
            is_complete &= secret.read_again();
        }
        if is_complete {
            tracing::info!("secrets read again: new connections use them");
        }
        is_complete
    }

    fn reload_changed(&mut self) {
        for secret in &mut self.0 {
            if secret.poll() && secret.read_again() {
                tracing::info!(files = ?secret.files, "secrets changed on disk: new connections use them");
            }
        }
    }
}

impl Secret {
    /// Returns whether the files are to be read.
    fn poll(&mut self) -> bool {
        let before = std::mem::replace(&mut self.polled, stamps(&self.files));
        self.failed_polls = self.failed_polls.map(|polls| polls.saturating_add(1));
        let is_due = self.polled != self.read || self.failed_polls >= Some(RETRY_POLLS);
        is_due && self.polled == before
    }

    /// Returns whether the secret was replaced.
    fn read_again(&mut self) -> bool {
        self.read = stamps(&self.files);
        let result = (self.reload)();
        if let Err(error) = &result {
            tracing::error!("secrets not replaced: {error}");
        }
        self.failed_polls = result.is_err().then_some(0);
        result.is_ok()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        watchers().retain(|thread| thread.id() != self.thread.id());
        self.is_dropped.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

/// Makes every watcher read all its secrets.
pub(crate) fn request_reload() {
    REQUESTS.fetch_add(1, Ordering::Release);
    watchers().iter().for_each(Thread::unpark);
}

fn watchers() -> std::sync::MutexGuard<'static, Vec<Thread>> {
    WATCHERS.lock()
}

fn stamps(files: &[PathBuf]) -> Vec<Option<Stamp>> {
    files.iter().map(|file| stamp(file)).collect()
}

/// `None` for a missing file, and for a pipe, which can be read only once.
fn stamp(file: &Path) -> Option<Stamp> {
    let of = fs::metadata(file).ok().filter(fs::Metadata::is_file)?;
    Some((of.dev(), of.ino(), of.len(), of.ctime(), of.ctime_nsec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_when_it_is_stable_and_again_after_a_failure() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("secret");
        let write = |text| fs::write(&file, text).expect("written");
        write("a");
        let mut secrets = Secrets(Vec::new());
        secrets.add(vec![file.clone()], || Err("not valid yet".into()));
        let secret = &mut secrets.0[0];
        assert!(!secret.poll());
        for part in ["ab", "abc"] {
            write(part);
            assert!(!secret.poll());
        }
        assert!(secret.poll());
        assert!(!secret.read_again());
        assert_eq!((1..=RETRY_POLLS).find(|_| secret.poll()), Some(RETRY_POLLS));
    }

    #[test]
    fn a_bad_secret_does_not_hold_back_the_others() {
        let (mut secrets, is_read) = (Secrets(Vec::new()), Arc::new(AtomicBool::new(false)));
        let read = is_read.clone();
        secrets.add(Vec::new(), || Err("expired".into()));
        secrets.add(Vec::new(), move || {
            read.store(true, Ordering::Relaxed);
            Ok(())
        });
        assert!(!secrets.reload_all());
        assert!(is_read.load(Ordering::Relaxed));
    }
}
