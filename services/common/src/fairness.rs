//! Pacing keeps a client with heavy requests from taking the state machine away from the others.
//!
//! A request runs to its end, and others wait meanwhile. After repeated heavy requests a connection therefore pauses while the other
//! clients are busy, so that few of their requests meet a heavy one. Without such clients there is no pause.

use std::time::{Duration, Instant};

/// A pause ends after this many light requests, after this time without one, or after `MAX_PAUSE`.
const PAUSE_REQUESTS: u64 = 512;
const QUIET: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// A connection counts as heavy for this long after a heavy request.
const HEAVY_FOR: Duration = Duration::from_secs(2);

/// The requests of connections that are not heavy.
#[derive(Debug, Default)]
pub struct LightRequests {
    count: u64,
    last: Option<Instant>,
}

/// The pacing of one connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    /// The end of the last heavy request, and the count of light ones at that time.
    last_heavy: Option<(Instant, u64)>,
    is_paused: bool,
    /// When the pause first held a request back. The others may have been quiet before only because they waited.
    held_since: Option<Instant>,
}

impl Pace {
    /// Records that a request of the connection was taken.
    #[inline]
    pub fn note_request(&self, light: &mut LightRequests, now: Instant) {
        if !self.is_heavy(now) {
            (light.count, light.last) = (light.count + 1, Some(now));
        }
    }

    /// Records the end of a heavy request.
    pub fn note_heavy(&mut self, light: &LightRequests, now: Instant) {
        self.is_paused = self.competes(light, now) || self.is_paused(light, now);
        self.held_since = None;
        self.last_heavy = Some((now, light.count));
    }

    /// Begins the pause anew, because the server was still working for the connection. The others were quiet only because they waited.
    #[inline]
    pub fn restart_pause(&mut self, now: Instant) {
        if let Some((since, _)) = self.last_heavy.as_mut().filter(|_| self.is_paused) {
            (*since, self.held_since) = (now, None);
        }
    }

    /// Whether the connection is heavy, and light requests have come since its last heavy one.
    pub fn competes(&self, light: &LightRequests, now: Instant) -> bool {
        self.is_heavy(now)
            && self
                .last_heavy
                .is_some_and(|(_, count)| count < light.count)
    }

    /// Whether the connection's next request has to wait.
    #[inline]
    pub fn is_paused(&mut self, light: &LightRequests, now: Instant) -> bool {
        if self.is_paused
            && let Some((since, count)) = self.last_heavy
        {
            let held = *self.held_since.get_or_insert(now);
            let busy = light.last.map_or(held, |last| last.max(held));
            self.is_paused = light.count - count < PAUSE_REQUESTS
                && now - busy < QUIET
                && now - since < MAX_PAUSE;
        }
        self.is_paused
    }

    /// Whether the connection has had a heavy request recently.
    #[inline]
    pub fn is_heavy(&self, now: Instant) -> bool {
        self.last_heavy.is_some_and(|(at, _)| now - at < HEAVY_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_pauses_only_after_repeated_heavy_requests_and_while_others_are_busy() {
        let (light, now) = (&mut LightRequests::default(), Instant::now());
        let (mut heavy, other) = (Pace::default(), Pace::default());
        for (asks, pauses) in [(false, false), (true, false), (false, true)] {
            (if asks { heavy } else { other }).note_request(light, now);
            heavy.note_heavy(light, now);
            assert_eq!(heavy.is_paused(light, now), pauses);
        }
        assert!(!{ heavy }.is_paused(light, now + QUIET));
        let mut answered = heavy;
        answered.restart_pause(now + MAX_PAUSE);
        assert!(answered.is_paused(light, now + MAX_PAUSE));
        other.note_request(light, now + MAX_PAUSE);
        assert!({ heavy }.is_paused(light, now + MAX_PAUSE / 2));
        assert!(!{ heavy }.is_paused(light, now + MAX_PAUSE));
        (0..PAUSE_REQUESTS).for_each(|_| other.note_request(light, now));
        assert!(!heavy.is_paused(light, now));
    }
}
