//! Three openraft nodes in this process under load, with a log in memory and function calls as the
//! network.
//!
//! The load resembles openraft's own benchmark: one task per write in flight, and the same batch
//! settings. Nothing is durable and nothing crosses a socket, so only openraft itself is measured.

mod network;
mod rate;
mod store;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use hdrhistogram::Histogram;
use openraft::{Config, Raft};

use network::{Calls, Node};
use store::{Command, Log, Machine};

#[derive(Parser)]
#[command(about = "Puts three openraft nodes in memory under load and prints one JSON object")]
struct Args {
    /// Writes in flight.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    inflight: u32,
    /// Size of a command in bytes.
    #[arg(long, default_value_t = 16)]
    payload: usize,
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Length of the warm-up in seconds.
    #[arg(long, default_value_t = 1)]
    warm: u64,
    /// Writes per second, as an open loop with at most `--inflight` in flight. 0 is a closed loop.
    #[arg(long, default_value_t = 0)]
    rate: u64,
}

const VERSION: &str = "0.10.0-alpha.37";

const WARMING: u8 = 0;
const MEASURING: u8 = 1;
const STOPPING: u8 = 2;

type Error = Box<dyn std::error::Error>;

fn main() -> Result<(), Error> {
    let args = Args::parse();
    tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?
        .block_on(run(args))
}

async fn run(args: Args) -> Result<(), Error> {
    let leader = start().await?;
    let command: Arc<[u8]> = vec![0x5a; args.payload].into();
    if args.rate > 0 {
        return tokio::task::block_in_place(|| rate::run(&args, leader, Command(command)));
    }
    let phase = Arc::new(AtomicU8::new(WARMING));
    let tasks: Vec<_> = (0..args.inflight)
        .map(|_| {
            let (leader, command) = (leader.clone(), Command(Arc::clone(&command)));
            tokio::spawn(write(leader, command, Arc::clone(&phase)))
        })
        .collect();
    tokio::time::sleep(Duration::from_secs(args.warm)).await;
    let cpu = cpu_seconds();
    let start = Instant::now();
    phase.store(MEASURING, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(args.seconds)).await;
    phase.store(STOPPING, Ordering::Relaxed);
    let seconds = start.elapsed().as_secs_f64();
    let cpu = cpu_seconds() - cpu;
    let mut latency = Histogram::<u64>::new_with_bounds(1, 60_000_000, 3)?;
    for task in tasks {
        latency.add(task.await??)?;
    }
    let done = latency.len() as f64;
    println!(
        "{}",
        serde_json::json!({
            "ops_per_s": done / seconds,
            "p50_us": latency.value_at_quantile(0.5),
            "p99_us": latency.value_at_quantile(0.99),
            "p999_us": latency.value_at_quantile(0.999),
            "cpu_s_per_1k_ops": cpu / done * 1e3,
            "version": VERSION,
        })
    );
    Ok(())
}

/// Writes one command after another. Returns the latency of those within the measured time, in
/// microseconds.
async fn write(
    leader: Node,
    command: Command,
    phase: Arc<AtomicU8>,
) -> Result<Histogram<u64>, String> {
    // Two significant digits: thousands of histograms with three would not fit into a cache.
    let mut latency = Histogram::new_with_bounds(1, 60_000_000, 2).expect("sound bounds");
    loop {
        let begun = Instant::now();
        let done = leader.client_write(command.clone()).await;
        done.map_err(|error| format!("writing: {error}"))?;
        match phase.load(Ordering::Relaxed) {
            WARMING => {}
            MEASURING => {
                let _ = latency.record(begun.elapsed().as_micros() as u64);
            }
            _ => return Ok(latency),
        }
    }
}

/// Starts a cluster of three nodes and returns the leader.
async fn start() -> Result<Node, Error> {
    let config = Config {
        election_timeout_min: 200,
        election_timeout_max: 2000,
        purge_batch_size: 1024,
        max_payload_entries: 1024,
        ..Config::default()
    };
    let config = Arc::new(config.validate()?);
    let calls = Calls::default();
    let members: BTreeSet<u64> = (0..3).collect();
    for &id in &members {
        let node = Raft::new(
            id,
            Arc::clone(&config),
            calls.clone(),
            Log::default(),
            Machine::default(),
        )
        .await?;
        calls.0.lock().expect("the lock is not poisoned").insert(id, node);
    }
    let first = calls.0.lock().expect("the lock is not poisoned")[&0].clone();
    first.initialize(members).await?;
    first
        .wait(Some(Duration::from_secs(30)))
        .current_leader(0, "the first node leads")
        .await?;
    Ok(first)
}

/// CPU time of all threads of this process, if /proc provides it.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(") ").next().unwrap_or_default();
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>);
    ticks.sum::<Result<f64, _>>().unwrap_or(f64::NAN) / 100.0
}
