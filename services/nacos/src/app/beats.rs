//! The signs of life on their way from this server's clients to the leader's leases
//! (`tasks/signs.rs`).

use std::collections::HashSet;
use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use common::lock::Mutex;
use tokio::sync::watch;

use crate::store::naming::connection_registrations::Incarnation;

/// A server whose last confirmed report is older refuses all beats. It outlasts an election.
const MAX_UNCONFIRMED: Duration = Duration::from_secs(3);
/// The time for a refused beat to reach the leader through another server.
const MOVE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Beats {
    /// The registrations whose beats this server has not reported yet.
    taken: Mutex<HashSet<u64>>,
    /// The beats up to this time count.
    pub(crate) confirmed: watch::Sender<Instant>,
    heard: Mutex<Heard>,
}

/// The signs of life that the leader has confirmed since it last checked the leases.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    pub(crate) registrations: HashSet<u64>,
    pub(crate) incarnations: HashSet<Incarnation>,
}

impl Beats {
    pub(crate) fn new() -> Self {
        Self {
            taken: Mutex::default(),
            confirmed: watch::Sender::new(Instant::now()),
            heard: Mutex::default(),
        }
    }

    /// Takes a beat. `false`: the client has to send it to another server.
    ///
    /// A beat never waits for its own confirmation, because Java's client sends those of all its
    /// instances one by one. So an accepted beat may be lost, and [`max_silence`] allows for that.
    pub(crate) fn take(&self, registration: u64, now: Instant) -> bool {
        self.taken().insert(registration);
        now < *self.confirmed.borrow() + MAX_UNCONFIRMED
    }

    pub(crate) fn taken(&self) -> MutexGuard<'_, HashSet<u64>> {
        self.taken.lock()
    }

    pub(crate) fn heard(&self) -> MutexGuard<'_, Heard> {
        self.heard.lock()
    }
}

/// The silence after which the leader calls an instance unhealthy: its timeout, unless a refusal
/// and a move may take longer.
pub(crate) fn max_silence(interval: Duration, timeout: Duration) -> Duration {
    // With a longer interval than the timeout, the client has one of its own.
    let interval = if interval <= timeout {
        interval
    } else {
        timeout / 3
    };
    let interval = interval.max(Duration::from_millis(1));
    // After the last beat that counts, a stalled server accepts so many, and refuses the next one.
    let lost = MAX_UNCONFIRMED.as_millis().div_ceil(interval.as_millis()) as u32;
    timeout.max(interval * (lost + 1) + MOVE_TIME)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_server_refuses_a_beat_while_there_is_time_to_move() {
        let (beats, counted) = (Beats::new(), Instant::now());
        for interval in [1, 200, 1000, 1400, 2999, 3000, 5000, 60_000].map(Duration::from_millis) {
            for stall_after in [Duration::ZERO, interval / 2, interval] {
                beats.confirmed.send_replace(counted + stall_after);
                let mut times = (1..10_000).map(|beat| interval * beat);
                let refused = times.find(|time| !beats.take(1, counted + *time));
                let moved = refused.expect("a refusal") + MOVE_TIME;
                for timeout in [1, 2, 3, 10].map(|beats| interval * beats) {
                    assert!(
                        moved <= max_silence(interval, timeout),
                        "{interval:?}, {timeout:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn only_a_tight_timeout_grows() {
        for case in [[5, 15, 15], [5, 10, 11], [1, 3, 5], [5, 3, 5], [30, 40, 61]] {
            let [interval, timeout, expected] = case.map(Duration::from_secs);
            assert_eq!(max_silence(interval, timeout), expected);
        }
    }
}
