//! Tracks the timeouts of sessions. Every server follows the sessions, and the leader ends those
//! whose time is over, by its own clock. A new leader grants every session its full time, and the
//! time in which a leader did not run does not count.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use subtle::ConstantTimeEq;

use crate::store::command::Password;
use crate::store::notifications::News;

#[derive(Debug, Default)]
pub(crate) struct Leases(HashMap<i64, Lease>);

#[derive(Clone, Copy, Debug)]
struct Lease {
    timeout: Duration,
    /// Counts the connections of the session.
    connection: u32,
    password: Password,
    heard: Instant,
    /// This server has proposed the end of the session.
    is_ending: bool,
}

impl Leases {
    pub(crate) fn follow(&mut self, news: &News, now: Instant) {
        match *news {
            News::Connected {
                session,
                timeout,
                connection,
                password,
            } => {
                let lease = Lease {
                    timeout: Duration::from_millis(timeout.max(0) as u64),
                    connection,
                    password,
                    heard: now,
                    is_ending: false,
                };
                self.0.insert(session, lease);
            }
            News::Ended { session } => drop(self.0.remove(&session)),
            News::Replaced => self.0.clear(),
            News::Event { .. } | News::EventLost { .. } | News::Configured(_) => {}
        }
    }

    pub(crate) fn has(&self, session: i64) -> bool {
        self.0.contains_key(&session)
    }

    pub(crate) fn has_password(&self, session: i64, password: &[u8]) -> bool {
        self.0
            .get(&session)
            .is_some_and(|lease| lease.password.ct_eq(password).into())
    }

    /// The sessions in order, each with its timeout.
    pub(crate) fn timeouts(&self) -> BTreeMap<i64, Duration> {
        let sessions = self.0.iter();
        sessions.map(|(id, lease)| (*id, lease.timeout)).collect()
    }

    pub(crate) fn timeout(&self, session: i64) -> Option<Duration> {
        self.0.get(&session).map(|lease| lease.timeout)
    }

    /// Renews a session. Returns false if it has ended, or is about to.
    pub(crate) fn touch(&mut self, session: i64, now: Instant) -> bool {
        let lease = self.0.get_mut(&session).filter(|lease| !lease.is_ending);
        lease.map(|lease| lease.heard = now).is_some()
    }

    /// The end of a session was proposed. If that fails, the session expires once more.
    pub(crate) fn end(&mut self, session: i64, now: Instant) {
        if let Some(lease) = self.0.get_mut(&session) {
            lease.heard = now;
            lease.is_ending = true;
        }
    }

    /// The ends that this server has proposed in an earlier term are committed, or never will be.
    pub(crate) fn begin_term(&mut self, now: Instant) {
        self.touch_all(now);
        self.0
            .values_mut()
            .for_each(|lease| lease.is_ending = false);
    }

    pub(crate) fn touch_all(&mut self, now: Instant) {
        self.0.values_mut().for_each(|lease| lease.heard = now);
    }

    /// Takes a pause of this server, which has ended `now`, out of the silence of all sessions.
    pub(crate) fn excuse(&mut self, pause: Duration, now: Instant) {
        for lease in self.0.values_mut() {
            lease.heard = now.min(lease.heard + pause);
        }
    }

    /// All sessions, each with the time when it expires.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, Instant)> {
        let sessions = self.0.iter();
        sessions.map(|(id, lease)| (*id, lease.heard + lease.timeout))
    }

    /// The sessions whose time is over for longer than `grace`, each with the number of its
    /// connection.
    pub(crate) fn expired(&self, now: Instant, grace: Duration) -> Vec<(i64, u32)> {
        let all = self.0.iter();
        let expired =
            all.filter(|(_, lease)| now.duration_since(lease.heard) > lease.timeout + grace);
        expired
            .map(|(session, lease)| (*session, lease.connection))
            .collect()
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
                password: [0; 16],
            };
            leases.follow(&news, begin);
        }
        leases.touch(2, at(60));
        let grace = Duration::from_millis(10);
        assert_eq!(leases.expired(at(110), grace), []);
        assert_eq!(leases.expired(at(120), grace), [(1, 7)]);
        leases.excuse(Duration::from_millis(90), at(121));
        assert_eq!(leases.expired(at(121), grace), []);
        leases.follow(&News::Ended { session: 2 }, at(130));
        assert_eq!(leases.expired(at(200), grace), []);
        assert_eq!(leases.expired(at(201), grace), [(1, 7)]);
        leases.end(1, at(201));
        assert!(!leases.touch(1, at(202)) && !leases.touch(2, at(202)));
    }
}
