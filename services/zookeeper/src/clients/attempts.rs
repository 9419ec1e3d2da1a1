//! Limits the failed attempts to resume a session. Each attempt renews the session, so a client
//! that never gets its answer would otherwise keep its locks for ever.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Attempts may fail for so many timeouts of their session. Java's client gives up after 4/3.
const MAX_TIMEOUTS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct Attempts(HashMap<i64, Series>);

#[derive(Debug)]
struct Series {
    refused_from: Instant,
    /// Without a further attempt until then, the client has gone, or has found another server.
    ends: Instant,
}

impl Attempts {
    /// Counts an attempt with the right password, and returns whether it may go on.
    pub(crate) fn admit(&mut self, session: i64, timeout: Duration, now: Instant) -> bool {
        let ends = now + timeout * MAX_TIMEOUTS;
        let series = self.0.get(&session).filter(|it| now < it.ends);
        let refused_from = series.map_or(ends, |it| it.refused_from);
        self.0.insert(session, Series { refused_from, ends });
        now < refused_from
    }

    /// The client has got its answer.
    pub(crate) fn succeed(&mut self, session: i64) {
        self.0.remove(&session);
    }

    pub(crate) fn sweep(&mut self, now: Instant) {
        self.0.retain(|_, series| now < series.ends);
    }
}
