//! The submitter: a thread that submits direct writes where a freeze could deadlock their caller.
//!
//! A write holds the freeze protection of its file system. From commit b000145e9907 (Linux 6.1, and
//! backports) to 796aa0547557 (7.3), only the thread that has submitted a direct write releases the
//! protection, in task work. Task work does not run during an uninterruptible sleep:
//!
//! 1. A thread submits a direct write.
//! 2. `fsfreeze`, or a snapshot of the volume, begins and waits for the write.
//! 3. The thread writes any file there, and sleeps uninterruptibly behind the freeze, for good.
//!
//! The submitter writes no file itself, and sleeps interruptibly. Before commit 1d60d74e8526,
//! `io_uring_enter` can be step 3 too. So a worker of the kernel issues a write that overlaps
//! another write (`uring.rs`).
//!
//! A host has this thread, `ringraft-submit`, unless `uname -r` names a version with the fix. A
//! name such as `6.8.0-90-generic` hides the stable version, and so names none. Asleep, the
//! thread would cost two more wake-ups for a flush: one to submit the write, and one to post its
//! end. So it polls while the appending thread does (`polling.rs`).

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle, Thread};
use std::time::Instant;

use crate::backend::polling::Polling;
use crate::lock::Mutex;

/// The first version of Linux with the fix, and the first fixed version of each older stable
/// series.
const FIXED_FROM: [u32; 3] = [7, 3, 0];
const BACKPORTS: [[u32; 3]; 7] = [
    [5, 10, 273],
    [5, 15, 224],
    [6, 1, 193],
    [6, 6, 160],
    [6, 12, 112],
    [6, 18, 53],
    [7, 2, 7],
];

/// Whether a kernel, named as by `uname -r`, is known to have the fix. A version from before the
/// bug proves nothing, because distributions backport io_uring.
pub(super) fn survives_freeze(release: &str) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    let [Some(Ok(major)), Some(Ok(minor)), Some(Ok(patch))] = [(); 3].map(|()| numbers.next())
    else {
        return false;
    };
    let version = [major, minor, patch];
    let is_candidate = release.contains("-rc") || release.contains(".rc");
    let has_fix = |first: [u32; 3]| first < version || first == version && !is_candidate;
    let is_of_series = |first: &[u32; 3]| first[..2] == version[..2];
    has_fix(FIXED_FROM) || BACKPORTS.into_iter().filter(is_of_series).any(has_fix)
}

/// The thread runs from [`Submitter::start`] to [`Submitter::stop`].
#[derive(Default)]
pub(super) struct Submitter {
    handle: Mutex<Option<JoinHandle<()>>>,
    to_wake: OnceLock<Thread>,
    signals: Arc<Signals>,
    /// The number of direct writes that have a slot.
    pub(super) writes_in_ring: AtomicUsize,
}

#[derive(Default)]
struct Signals {
    is_stopping: AtomicBool,
    /// Ends the polling. Only the thread's `unpark` ends a sleep.
    is_woken: AtomicBool,
    polling: Polling,
}

impl Submitter {
    /// Starts the thread, unless it is already running. The thread calls `submit` after each
    /// wake-up.
    pub(super) fn start(&self, submit: impl Fn() + Send + 'static) -> io::Result<()> {
        let mut handle = self.handle.lock();
        if handle.is_none() {
            let signals = self.signals.clone();
            let builder = thread::Builder::new().name("ringraft-submit".into());
            let started = builder.spawn(move || {
                while !signals.is_stopping.load(Ordering::Acquire) {
                    submit();
                    signals
                        .polling
                        .wait(|| signals.is_woken.load(Ordering::Relaxed));
                    if !signals.is_woken.swap(false, Ordering::AcqRel) {
                        thread::park();
                    }
                }
            })?;
            self.to_wake.get_or_init(|| started.thread().clone());
            *handle = Some(started);
        }
        Ok(())
    }

    pub(super) fn wake(&self) {
        self.signals.is_woken.store(true, Ordering::Release);
        self.to_wake.get().expect("it was started").unpark();
    }

    pub(super) fn poll_until(&self, until: Option<Instant>) {
        self.signals.polling.set(until);
    }

    /// Ends the thread. The kernel cancels the thread's requests.
    pub(super) fn stop(&self) {
        let mut handle = self.handle.lock();
        let Some(handle) = handle.take() else { return };
        self.signals.is_stopping.store(true, Ordering::Release);
        self.wake();
        // After a failure of the ring the submitter runs callbacks, and a callback may drop the
        // last user.
        if handle.thread().id() != thread::current().id() {
            let _ = handle.join(); // A panic was reported where it happened.
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_submitter_that_polls_or_sleeps_follows_each_wake_up() {
        let (submitter, (call, calls)) = (Submitter::default(), std::sync::mpsc::channel());
        submitter.start(move || _ = call.send(())).expect("started");
        let limit = std::time::Duration::from_secs(600);
        for round in 0..50 {
            calls.recv_timeout(limit / 10).expect("it submits");
            submitter.poll_until((round % 5 > 0).then(|| Instant::now() + limit));
            submitter.wake();
        }
        submitter.poll_until(None);
        submitter.stop();
    }

    #[test]
    fn only_a_release_with_the_fix_survives_a_freeze() {
        for release in [
            "7.3.0",
            "7.3.0-12-generic",
            "7.3.1-arch1-1",
            "7.4.0-rc1",
            "7.10.2",
            "8.0.0",
            "7.2.7",
            "6.12.122+deb12-cloud-amd64",
            "6.6.160-1-lts",
        ] {
            assert!(survives_freeze(release), "{release}");
        }
        for release in [
            "7.3.0-rc2",
            "7.3.0-0.rc1.14.fc46.x86_64",
            "7.2.6",
            "7.2.7-rc1",
            "6.8.0-200-generic",
            "6.7.200",
            "6.6.159",
            "6.1.0-47-cloud-amd64",
            "5.14.0-570.12.1.el9_6.x86_64",
            "5.4.0",
            "7.3",
            "99999999999.0.0",
            "",
        ] {
            assert!(!survives_freeze(release), "{release}");
        }
    }
}
