//! Ends a write that exceeds its bounds. Steps and lengths are the same on every node, whatever the
//! layout of its file, so they may bound a command. Free space may bound only a trial or a read.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use rusqlite::limits::Limit::SQLITE_LIMIT_LENGTH;
use rusqlite::{Connection, ErrorCode};

use super::database::Fallible;
use super::executor::{MAX_STEPS, code_of};

/// Work is counted in *ticks* of so many steps. Each statement takes at least one.
pub(crate) const STEPS_PER_TICK: u64 = 100;
/// A look at the free space is a system call.
const TICKS_PER_SPACE_CHECK: u64 = 10;
/// The refusal of a write that exceeds its bounds.
pub(crate) const OUT_OF_BOUNDS: &str = "the write exceeds the bounds of its command: repeat it";

/// The bounds of one write, for all its statements together.
#[derive(Clone)]
pub(crate) struct Bounds {
    pub(crate) max_ticks: u64,
    /// The longest value or row. `None`: SQLite's own limit.
    pub(crate) max_length: Option<i32>,
    pub(crate) space: Option<Space>,
}

impl Bounds {
    /// Runs a statement, and adds its work to `ticks`. Replaces the connection's progress handler.
    pub(crate) fn enforce(
        &self,
        connection: &Connection,
        ticks: &Arc<AtomicU64>,
        run: impl FnOnce() -> Fallible<()>,
    ) -> Fallible<()> {
        let (bounds, counted) = (self.clone(), ticks.clone());
        let endless_at = ticks.fetch_add(1, Relaxed) + MAX_STEPS as u64 / STEPS_PER_TICK;
        let interrupts = move || {
            let ticks = counted.fetch_add(1, Relaxed) + 1;
            let space = bounds.space.as_ref();
            let is_full = || space.is_some_and(Space::is_used_up);
            if ticks % TICKS_PER_SPACE_CHECK == 0 && is_full() {
                counted.store(bounds.max_ticks + 1, Relaxed);
                return true;
            }
            ticks > bounds.max_ticks.min(endless_at)
        };
        connection.progress_handler(STEPS_PER_TICK as i32, Some(interrupts));
        let usual = connection.limit(SQLITE_LIMIT_LENGTH)?;
        connection.set_limit(SQLITE_LIMIT_LENGTH, self.max_length.unwrap_or(usual))?;
        let outcome = run();
        connection.set_limit(SQLITE_LIMIT_LENGTH, usual)?;
        let code = outcome.as_ref().err().and_then(|error| code_of(&**error));
        let is_too_long = self.max_length.is_some() && code == Some(ErrorCode::TooBig);
        if is_too_long || ticks.load(Relaxed) > self.max_ticks {
            return Err(OUT_OF_BOUNDS.into());
        }
        outcome
    }
}

/// The part of a volume that some work may fill, also with temporary files.
#[derive(Clone)]
pub(crate) struct Space {
    dir: PathBuf,
    min_free_bytes: u64,
}

impl Space {
    /// `max_bytes`, but no more than half of the free space: the node's log needs some too.
    pub(crate) fn new(dir: &Path, max_bytes: u64) -> io::Result<Self> {
        let free = free_bytes(dir)?;
        Ok(Self {
            dir: dir.into(),
            min_free_bytes: free - max_bytes.min(free / 2),
        })
    }

    pub(crate) fn is_used_up(&self) -> bool {
        free_bytes(&self.dir).is_ok_and(|free| free < self.min_free_bytes)
    }
}

pub(crate) fn free_bytes(dir: &Path) -> io::Result<u64> {
    let volume = rustix::fs::statvfs(dir)?;
    Ok(volume.f_bavail.saturating_mul(volume.f_frsize))
}
