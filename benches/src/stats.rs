//! Counts and latencies of requests.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// Results of one kind of request.
#[derive(Clone)]
pub struct RequestStats {
    /// Latencies of the requests that succeeded, in nanoseconds.
    pub latency: Histogram<u64>,
    /// Attempts that were refused for lack of capacity or of a leader.
    pub busy: u64,
    /// Requests that were accepted and then failed, for example because the leader changed.
    pub failed: u64,
}

impl Default for RequestStats {
    fn default() -> Self {
        Self {
            latency: Histogram::new_with_bounds(1, 600_000_000_000, 3).expect("sound bounds"),
            busy: 0,
            failed: 0,
        }
    }
}

impl RequestStats {
    /// The number of requests that succeeded.
    pub fn count(&self) -> u64 {
        self.latency.len()
    }

    pub(crate) fn add(&mut self, other: &Self) {
        self.latency.add(&other.latency).expect("equal bounds");
        self.busy += other.busy;
        self.failed += other.failed;
    }

    /// A quantile of the latency, in microseconds.
    pub fn us(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64 / 1e3
    }
}

/// Polls a load until `count` more requests have ended, and returns the time for that many
/// successes.
pub(crate) fn time_requests<L>(
    load: &mut L,
    count: u64,
    poll: fn(&mut L),
    stats: fn(&L) -> &RequestStats,
) -> Duration {
    let ended = |load: &L| stats(load).count() + stats(load).failed;
    let (begin, before, end) = (Instant::now(), stats(load).count(), ended(load) + count);
    while ended(load) < end {
        poll(load);
    }
    // Replies come in batches, so there may be more than were asked for.
    let succeeded = stats(load).count() - before;
    assert!(succeeded > 0, "all requests of a sample have failed");
    begin.elapsed().mul_f64(count as f64 / succeeded as f64)
}

/// Results of one interval.
pub struct IntervalStats {
    pub seconds: f64,
    /// CPU time of the whole process.
    pub cpu_seconds: f64,
    pub writes: RequestStats,
    pub reads: RequestStats,
}

impl IntervalStats {
    pub fn writes_per_s(&self) -> f64 {
        self.writes.count() as f64 / self.seconds
    }

    pub fn reads_per_s(&self) -> f64 {
        self.reads.count() as f64 / self.seconds
    }

    pub fn cpu_us_per_write(&self) -> f64 {
        self.cpu_seconds * 1e6 / self.writes.count() as f64
    }
}
