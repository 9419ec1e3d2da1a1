//! The flushes of this process, which a test can hold. They make nothing durable.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// More than the threads that flush for a single log.
pub const GROUPS: u32 = 6;
pub const DEADLINE: Duration = Duration::from_secs(60);

static HOLD: Mutex<Option<Hold>> = Mutex::new(None);
static RELEASED: Condvar = Condvar::new();

struct Hold {
    host: PathBuf,
    /// Gets the path of the file, and the name of the thread.
    selects: fn(&str, &str) -> bool,
    /// The folders of the groups whose flushes are held.
    waiting: BTreeSet<PathBuf>,
}

fn hold() -> MutexGuard<'static, Option<Hold>> {
    HOLD.lock().expect("no panic")
}

/// Lets the tests take turns: they share the flushes and the threads of the process.
pub fn exclusive() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `step`, and fails unless all groups of `host` then wait for a selected flush at one time.
#[track_caller]
pub fn overlapping<T>(host: &Path, selects: fn(&str, &str) -> bool, step: impl FnOnce() -> T) -> T {
    *hold() = Some(Hold {
        host: host.canonicalize().expect("it exists"),
        selects,
        waiting: BTreeSet::new(),
    });
    let watch = std::thread::spawn(|| {
        let waited = RELEASED.wait_timeout_while(hold(), DEADLINE, |it| it.is_some());
        let unreleased = waited.expect("no panic").0.take();
        RELEASED.notify_all();
        unreleased.map(|it| it.waiting)
    });
    let outcome = step();
    let waiting = watch.join().expect("no panic");
    assert_eq!(waiting, None, "only these groups flush at the same time");
    outcome
}

// SAFETY: it has the signature of the function in the C library.
#[unsafe(no_mangle)]
extern "C" fn fsync(descriptor: i32) -> i32 {
    let path = std::fs::read_link(format!("/proc/self/fd/{descriptor}")).unwrap_or_default();
    let (mut locked, thread) = (hold(), std::thread::current());
    if let Some(hold) = &mut *locked
        && let Some(group) = (path.ancestors().skip(1)).find(|it| it.parent() == Some(&hold.host))
        && (hold.selects)(&path.to_string_lossy(), thread.name().unwrap_or(""))
    {
        hold.waiting.insert(group.into());
        if hold.waiting.len() == GROUPS as usize {
            *locked = None;
            RELEASED.notify_all();
        }
        let is_held =
            |it: &mut Option<Hold>| it.as_ref().is_some_and(|it| it.waiting.contains(group));
        drop(RELEASED.wait_while(locked, is_held));
    }
    0
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn fdatasync(descriptor: i32) -> i32 {
    fsync(descriptor)
}

/// Whether the file `meta` of each group has the flag "needs the journal".
pub fn all_use_the_journal(host: &Path) -> bool {
    (0..GROUPS).all(|id| {
        let meta = std::fs::read(host.join(format!("group-{id}/meta")));
        meta.expect("it is readable")[4608..].starts_with(b"rr need")
    })
}
