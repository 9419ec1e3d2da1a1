//! The open loop: writes start at a fixed rate, and each is measured from its planned start.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::network::Node;
use crate::store::Command;
use crate::{Args, Error, VERSION, cpu_seconds};

/// How long after the end of the window an overdue write may still start.
const GRACE: Duration = Duration::from_secs(1);

/// The outcomes of the writes of one period.
struct Tally {
    latency_us: Histogram<u64>,
    failed: u64,
}

struct Load {
    leader: Node,
    command: Command,
    rate: u64,
    /// A permit for each write that may be in flight.
    free: Arc<Semaphore>,
}

/// Measures and prints the report. Blocks its thread, because Tokio's timers round up to a
/// millisecond.
pub fn run(args: &Args, leader: Node, command: Command) -> Result<(), Error> {
    let load = Load {
        leader,
        command,
        rate: args.rate,
        free: Arc::new(Semaphore::new(args.inflight as usize)),
    };
    // The window has its own schedule, so it inherits no overdue writes from the warm-up.
    load.offer(args.warm, Duration::ZERO)?;
    let (cpu, start) = (cpu_seconds(), Instant::now());
    let (tally, unsent) = load.offer(args.seconds, GRACE)?;
    let _all = Handle::current().block_on(load.free.acquire_many(args.inflight))?;
    let seconds = start.elapsed().as_secs_f64().max(args.seconds as f64);
    let cpu = cpu_seconds() - cpu;
    let tally = tally.lock().expect("the lock is not poisoned");
    if tally.latency_us.is_empty() {
        return Err(format!("no write succeeded; {} failed", tally.failed).into());
    }
    let done = tally.latency_us.len() as f64;
    println!(
        "{}",
        serde_json::json!({
            "rate": args.rate,
            "ops_per_s": done / seconds,
            "p50_us": tally.latency_us.value_at_quantile(0.5),
            "p99_us": tally.latency_us.value_at_quantile(0.99),
            "p999_us": tally.latency_us.value_at_quantile(0.999),
            "cpu_s_per_1k_ops": cpu / done * 1e3,
            "failed": tally.failed,
            "unsent": unsent,
            "version": VERSION,
        })
    );
    Ok(())
}

impl Load {
    /// Starts each write of a period when it is due. Returns their tally, and the number of writes
    /// that never started.
    fn offer(&self, seconds: u64, grace: Duration) -> Result<(Arc<Mutex<Tally>>, u64), Error> {
        let tally = Arc::new(Mutex::new(Tally {
            latency_us: Histogram::new_with_bounds(1, 600_000_000, 3)?,
            failed: 0,
        }));
        let runtime = Handle::current();
        let start = Instant::now();
        let limit = start + Duration::from_secs(seconds) + grace;
        let count = seconds * self.rate;
        for i in 0..count {
            let planned = start + Duration::from_secs_f64(i as f64 / self.rate as f64);
            let now = Instant::now();
            if now > limit {
                return Ok((tally, count - i));
            }
            std::thread::sleep(planned.saturating_duration_since(now));
            let permit = runtime.block_on(Arc::clone(&self.free).acquire_owned())?;
            let (leader, command) = (self.leader.clone(), self.command.clone());
            let tally = Arc::clone(&tally);
            runtime.spawn(async move {
                let result = leader.client_write(command).await;
                let latency_us = planned.elapsed().as_micros() as u64;
                let mut tally = tally.lock().expect("the lock is not poisoned");
                match result {
                    Ok(_) => tally.latency_us.saturating_record(latency_us),
                    Err(_) => tally.failed += 1,
                }
                drop(permit);
            });
        }
        Ok((tally, 0))
    }
}
