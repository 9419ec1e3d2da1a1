//! Waits for conditions, so that no test sleeps for a fixed time.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// Limit for every wait; far longer than any of them takes.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// Waits until `condition` holds. `what` completes the sentence "timed out waiting until ...".
pub fn until(what: impl Display, mut condition: impl FnMut() -> bool) {
    until_some(what, || condition().then_some(()));
}

/// Waits until `find` returns a value.
pub fn until_some<T>(what: impl Display, mut find: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let begin = Instant::now();
        if let Some(found) = find() {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {DEADLINE:?} waiting until {what}"
        );
        // A poll that asks servers costs CPU time, so it is repeated less often than one that reads
        // a variable.
        let pause = 5 * begin.elapsed();
        std::thread::sleep(pause.clamp(Duration::from_millis(2), Duration::from_millis(20)));
    }
}
