//! The signs of life of one connection, and how long it may stay while the leader does not confirm
//! them (`common::signs`).
//!
//! ```text
//!   counted         unconfirmed                     deadline       earliest expiry
//!      |-----------------|------------------------------|---------------|
//!                         two thirds: for an election    the rest: to move
//! ```

use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Signs {
    /// The leader has heard of the session at this time or later.
    counted: Instant,
    unconfirmed: Option<Unconfirmed>,
}

#[derive(Clone, Copy, Debug)]
struct Unconfirmed {
    since: Instant,
    /// The report that has to be confirmed next.
    awaited: Instant,
    newest: Instant,
}

impl Signs {
    pub(crate) fn new(counted: Instant) -> Self {
        Self {
            counted,
            unconfirmed: None,
        }
    }

    /// The session is in the report of this time.
    pub(crate) fn report(&mut self, now: Instant) {
        let first = Unconfirmed {
            since: now,
            awaited: now,
            newest: now,
        };
        self.unconfirmed.get_or_insert(first).newest = now;
    }

    /// The leader has refused the session, so only a report from `now` on counts.
    pub(crate) fn refuse(&mut self, now: Instant) {
        if let Some(unconfirmed) = &mut self.unconfirmed {
            unconfirmed.awaited = now;
        }
    }

    /// The reports up to this time are confirmed. Returns whether that has renewed the session.
    pub(crate) fn confirm(&mut self, confirmed: Instant) -> bool {
        let Some(done) = self.unconfirmed.take_if(|it| it.awaited <= confirmed) else {
            return false;
        };
        if done.newest <= confirmed {
            self.counted = done.newest;
        } else {
            self.counted = done.awaited;
            self.report(done.newest);
        }
        true
    }

    /// When the client has to move, if its session ends after a silence of `lifetime`. `None`: all
    /// its signs of life count.
    pub(crate) fn deadline(&self, lifetime: Duration) -> Option<Instant> {
        let since = self.unconfirmed?.since;
        let left = (self.counted + lifetime).saturating_duration_since(since);
        // A very late sign of life needs time for its confirmation too. Its client has been silent
        // for longer than it may trust its session.
        Some(since + (left * 2 / 3).max(lifetime / 6))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_time_to_move_before_its_session_can_expire() {
        let (begin, lifetime) = (Instant::now(), Duration::from_secs(9));
        let at = |second| begin + Duration::from_secs(second);
        let mut signs = Signs::new(begin);
        assert_eq!(signs.deadline(lifetime), None);
        signs.report(at(3));
        signs.report(at(6));
        assert!(!signs.confirm(at(2)));
        assert_eq!(signs.deadline(lifetime), Some(at(7)));
        assert!(signs.confirm(at(5)));
        assert_eq!(signs.deadline(lifetime), Some(at(10)));
        signs.refuse(at(7));
        assert!(!signs.confirm(at(6)));
        assert_eq!(signs.deadline(lifetime), Some(at(10)));
        signs.report(at(8));
        assert!(signs.confirm(at(8)));
        assert_eq!(signs.deadline(lifetime), None);
    }
}
