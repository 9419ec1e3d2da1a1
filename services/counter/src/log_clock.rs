//! The node's log time for the state machine's queries, and the thread that reports its difference
//! from the wall clock: this server's part of the [`Skew`].
//!
//! The state machine is created before its node, so the thread copies the node's estimate. While
//! log time and the wall clock agree, the thread proposes nothing.

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use common::lock::Mutex;
use ringraft::Node;
use ringraft::error::WaitError;
use ringraft::session::Request;

use crate::encoding::{Command, SELF_CHECKS};
use crate::keyspace::wall_clock_ms;
use crate::skew::{Report, Skew};

/// A smaller difference counts as none, and a smaller change is not reported, so that `EXPIRETIME`
/// stays steady.
const PRECISION_MS: u64 = 100;
/// Clocks that were read further apart than this are read again at the next check.
const MAX_READING_US: i64 = 2_000;
/// How soon the thread notices that the wall clock was set.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Clones share the estimate.
#[derive(Clone, Debug)]
pub struct LogClock(Arc<Estimate>);

#[derive(Debug)]
struct Estimate {
    start: Instant,
    /// The log time at `start`, in microseconds.
    start_us: AtomicI64,
    /// A copy of the state machine's.
    skew: Mutex<Skew>,
}

impl Default for LogClock {
    fn default() -> Self {
        Self(Arc::new(Estimate {
            start: Instant::now(),
            start_us: (wall_clock_ms() * 1000).into(),
            skew: Mutex::default(),
        }))
    }
}

impl LogClock {
    /// The present log time.
    pub fn now_ms(&self) -> i64 {
        self.now_us() / 1000
    }

    pub fn now_us(&self) -> i64 {
        self.0.start_us.load(Relaxed) + self.elapsed_us()
    }

    /// The time since the Unix epoch by which absolute times are converted.
    pub fn unix_us(&self) -> i64 {
        self.now_us() - self.0.skew.lock().ms() * 1000
    }

    pub fn publish(&self, skew: &Skew) {
        self.0.skew.lock().clone_from(skew);
    }

    fn elapsed_us(&self) -> i64 {
        self.0.start.elapsed().as_micros() as i64
    }

    /// Keeps the estimate right, and reports its difference from the wall clock. Blocks until the
    /// node stops.
    pub fn maintain(&self, node: &Node) {
        let (id, mut watch) = (node.status().id.0, node.watch());
        let mut reported_voters = Vec::new();
        loop {
            if let Some(difference_ms) = self.measure(node)
                && node.leader().is_some()
                && node.version_in_force() >= SELF_CHECKS
            {
                self.report(node, id, difference_ms, &mut reported_voters);
            }
            if !matches!(watch.wait(CHECK_INTERVAL), Ok(_) | Err(WaitError::TimedOut)) {
                return;
            }
        }
    }

    /// Copies the node's estimate, and returns how far that is ahead of the wall clock. `None` if
    /// this thread has lost its core between the readings.
    pub fn measure(&self, node: &Node) -> Option<i64> {
        let before_us = self.elapsed_us();
        let (log_us, wall_ms) = (node.log_time_us() as i64, wall_clock_ms());
        let after_us = self.elapsed_us();
        if after_us - before_us > MAX_READING_US {
            return None;
        }
        self.0.start_us.store(log_us - after_us, Relaxed);
        let ms = log_us / 1000 - wall_ms;
        Some(if ms.unsigned_abs() > PRECISION_MS {
            ms
        } else {
            0
        })
    }

    /// Proposes a report if the difference has changed, or the voters have while the skew matters.
    fn report(&self, node: &Node, id: u32, own_ms: i64, reported_voters: &mut Vec<[u8; 4]>) {
        let skew = self.0.skew.lock().clone();
        let has_changed = own_ms.abs_diff(skew.difference_ms(id)) > PRECISION_MS;
        if !has_changed && skew == Skew::default() {
            return;
        }
        let voters = node.members().list.into_iter().filter(|it| it.votes);
        let voters = Vec::from_iter(voters.map(|voter| voter.id.0.to_le_bytes()));
        if !voters.contains(&id.to_le_bytes()) || !has_changed && voters == *reported_voters {
            return;
        }
        let report = Report {
            node: id,
            difference_ms: has_changed.then_some(own_ms),
            voters: &voters,
        };
        let mut entry = Vec::new();
        Request::Plain.encode(&mut entry);
        Command::Clock(report).encode(&mut entry);
        if node.propose(&entry).and_then(|it| it.wait()).is_ok() {
            *reported_voters = voters;
        }
    }
}
