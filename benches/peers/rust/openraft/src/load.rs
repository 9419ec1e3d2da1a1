//! Tasks that each await one command at a time, like those of `benches/src/tasks.rs`.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

use crate::machine::Command;
use crate::{Failure, Raft};

/// A task records this many latencies at once, so that the workers rarely meet at the lock.
const LATENCIES_PER_LOCK: usize = 64;

pub struct Stats {
    pub seconds: f64,
    /// CPU time of the whole process.
    pub cpu_seconds: f64,
    /// In nanoseconds.
    pub latency: Histogram<u64>,
}

impl Stats {
    pub fn us(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64 / 1e3
    }
}

/// Lets the tasks begin commands for this long, and waits for the last ones.
pub async fn run(
    raft: &Raft,
    command: &Command,
    tasks: u32,
    time: Duration,
) -> Result<Stats, Failure> {
    let latency = Histogram::new_with_bounds(1, 600_000_000_000, 3)?;
    let latency = Arc::new(Mutex::new(latency));
    let (begin, cpu) = (Instant::now(), cpu_seconds());
    let start = |_| task(raft.clone(), command.clone(), begin + time, latency.clone());
    let results = JoinSet::from_iter((0..tasks).map(start)).join_all().await;
    results.into_iter().collect::<Result<(), _>>()?;
    Ok(Stats {
        seconds: begin.elapsed().as_secs_f64(),
        cpu_seconds: cpu_seconds() - cpu,
        latency: latency.lock().expect("no panic").clone(),
    })
}

/// A command begins when the one before it ends, so it costs one reading of the clock.
async fn task(
    raft: Raft,
    command: Command,
    deadline: Instant,
    latency: Arc<Mutex<Histogram<u64>>>,
) -> Result<(), Failure> {
    let (mut begin, mut unrecorded) = (Instant::now(), Vec::with_capacity(LATENCIES_PER_LOCK));
    while begin < deadline {
        raft.client_write(command.clone()).await?;
        let end = Instant::now();
        unrecorded.push((end - begin).as_nanos() as u64);
        begin = end;
        if unrecorded.len() == LATENCIES_PER_LOCK || end >= deadline {
            let mut latency = latency.lock().expect("no panic");
            for ns in unrecorded.drain(..) {
                latency.saturating_record(ns);
            }
        }
    }
    Ok(())
}

fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
