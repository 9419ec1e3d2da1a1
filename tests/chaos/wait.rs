//! Waits that a signal can interrupt.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use test_support::error::{Error, Fallible};

static STOP: OnceLock<Arc<AtomicBool>> = OnceLock::new();

/// Makes SIGINT and SIGTERM end the run in order: every wait returns [`Error::Interrupted`] from
/// then on.
pub(crate) fn stop_on_signals() {
    let stop = STOP.get_or_init(Arc::default);
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        // Fails only for signals that cannot be handled; these can.
        let _ = signal_hook::flag::register(signal, stop.clone());
    }
}

fn check_interrupted() -> Fallible<()> {
    match STOP.get() {
        Some(stop) if stop.load(Ordering::Relaxed) => Err(Error::Interrupted),
        _ => Ok(()),
    }
}

pub(crate) fn sleep(span: Duration) -> Fallible<()> {
    let end = Instant::now() + span;
    loop {
        check_interrupted()?;
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        std::thread::sleep(left.min(Duration::from_millis(20)));
    }
}

/// Calls `find` until it returns a value. `None` after `limit`.
pub(crate) fn poll<T>(
    limit: Duration,
    mut find: impl FnMut() -> Fallible<Option<T>>,
) -> Fallible<Option<T>> {
    let end = Instant::now() + limit;
    loop {
        check_interrupted()?;
        if let Some(found) = find()? {
            return Ok(Some(found));
        }
        if Instant::now() > end {
            return Ok(None);
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
