//! How long each session may stay silent. Every server follows the sessions, and the leader ends those whose time is over, by its own
//! clock. A new leader grants every session its full time.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use crate::store::notifications::News;

#[derive(Debug, Default)]
pub(crate) struct Leases(HashMap<i64, Lease>);

#[derive(Clone, Copy, Debug)]
struct Lease {
    timeout: Duration,
    /// Counts the connections of the session.
    connection: u32,
    heard: Instant,
}

impl Leases {
    pub(crate) fn follow(&mut self, news: &News, now: Instant) {
        match *news {
            News::Connected {
                session,
                timeout,
                connection,
            } => {
                let lease = Lease {
                    timeout: Duration::from_millis(timeout.max(0) as u64),
                    connection,
                    heard: now,
                };
                self.0.insert(session, lease);
            }
            News::Ended { session } => drop(self.0.remove(&session)),
            News::Replaced => self.0.clear(),
            News::Event { .. } | News::Configured(_) => {}
        }
    }

    pub(crate) fn has(&self, session: i64) -> bool {
        self.0.contains_key(&session)
    }

    /// The sessions in order, each with its timeout.
    pub(crate) fn timeouts(&self) -> BTreeMap<i64, Duration> {
        let sessions = self.0.iter();
        sessions.map(|(id, lease)| (*id, lease.timeout)).collect()
    }

    pub(crate) fn timeout(&self, session: i64) -> Option<Duration> {
        self.0.get(&session).map(|lease| lease.timeout)
    }

    pub(crate) fn touch(&mut self, session: i64, now: Instant) {
        if let Some(lease) = self.0.get_mut(&session) {
            lease.heard = now;
        }
    }

    pub(crate) fn touch_all(&mut self, now: Instant) {
        self.0.values_mut().for_each(|lease| lease.heard = now);
    }

    /// All sessions, each with the time when it expires.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, Instant)> {
        let sessions = self.0.iter();
        sessions.map(|(id, lease)| (*id, lease.heard + lease.timeout))
    }

    /// The sessions whose time is over for longer than `grace`, each with the number of its connection. They are not named again for
    /// another timeout.
    pub(crate) fn expired(&mut self, now: Instant, grace: Duration) -> Vec<(i64, u32)> {
        let mut expired = Vec::new();
        for (session, lease) in &mut self.0 {
            if now.duration_since(lease.heard) > lease.timeout + grace {
                expired.push((*session, lease.connection));
                lease.heard = now;
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_expires_when_it_is_silent_for_its_timeout() {
        let (mut leases, begin) = (Leases::default(), Instant::now());
        let at = |ms| begin + Duration::from_millis(ms);
        for session in [1, 2] {
            let (timeout, connection) = (100, 7);
            let news = News::Connected {
                session,
                timeout,
                connection,
            };
            leases.follow(&news, begin);
        }
        leases.touch(2, at(60));
        let grace = Duration::from_millis(10);
        assert_eq!(leases.expired(at(110), grace), []);
        assert_eq!(leases.expired(at(120), grace), [(1, 7)]);
        assert_eq!(leases.expired(at(121), grace), []);
        leases.follow(&News::Ended { session: 2 }, at(130));
        assert_eq!(leases.expired(at(200), grace), []);
    }
}
