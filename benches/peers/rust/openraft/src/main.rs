//! Runs three durable nodes of openraft in this process, over TCP on loopback, under a load of
//! tasks that each await one command.

mod load;
mod log;
mod machine;
mod network;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use openraft::impls::BasicNode;
use openraft::{Config, SnapshotPolicy};
use tokio::runtime::{Builder, Handle};

use crate::log::Log;
use crate::machine::{Command, Count};

openraft::declare_raft_types!(Types: D = Command, R = u64);

type Raft = openraft::Raft<Types, Count>;
type Failure = Box<dyn Error + Send + Sync>;

const ELECTION_LIMIT: Duration = Duration::from_secs(30);
/// The entries between snapshots, and in a file of the log. The log has an index of all its entries
/// in memory, and is slower with millions of them.
const SNAPSHOT_ENTRIES: usize = 40_000;
/// The most entries of one message: as many as openraft puts into one append.
const MAX_PAYLOAD_ENTRIES: u64 = 4096;

#[derive(Parser)]
#[command(about = "Puts three nodes of openraft under load and prints one JSON object")]
struct Args {
    /// An empty directory for the nodes.
    #[arg(long)]
    data: PathBuf,
    /// The number of tasks.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=65536))]
    inflight: u32,
    /// Size of a command in bytes.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(0..=4096))]
    payload: u32,
    /// Length of the measurement in seconds.
    #[arg(long, default_value = "5", value_parser = seconds)]
    seconds: Duration,
    /// Length of the warm-up in seconds.
    #[arg(long, default_value = "2", value_parser = seconds)]
    warm: Duration,
    /// The threads of Tokio that run the nodes.
    #[arg(long, value_enum, default_value_t = Threads::PerNode)]
    threads: Threads,
    /// Gives the tasks a thread of their own. Otherwise they run on the leader's runtime.
    #[arg(long)]
    apart: bool,
    /// How long the log gathers appends for one flush, in microseconds. With 0, each append has a
    /// flush of its own.
    #[arg(long, default_value_t = 0)]
    flush_wait_us: u64,
    /// Sets `broadcast_submitted_on_append`, which sends entries sooner and in shorter batches.
    #[arg(long)]
    eager: bool,
    /// Keeps the cluster, and measures once for each line of the input.
    #[arg(long)]
    on_request: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Threads {
    /// All nodes share one thread.
    Single,
    /// All nodes share a worker for each core, as under `#[tokio::main]`.
    Shared,
    /// Each node has a thread.
    PerNode,
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse().ok().filter(|it| (0.0..=86_400.0).contains(it));
    let time = seconds.map(Duration::from_secs_f64);
    time.ok_or_else(|| "not a number from 0 to 86400".into())
}

struct Node {
    raft: Raft,
    log: Log,
    member: BasicNode,
}

fn main() -> Result<(), Failure> {
    let args = Args::parse();
    let runtimes = match args.threads {
        Threads::Single => vec![start_runtime(1)?],
        Threads::Shared => vec![start_runtime(std::thread::available_parallelism()?.get())?],
        Threads::PerNode => (0..3).map(|_| start_runtime(1)).collect::<Result<_, _>>()?,
    };
    let nodes = (1..=3).zip(runtimes.iter().cycle());
    let nodes = nodes.map(|(id, runtime)| runtime.block_on(start_node(id, &args)));
    let nodes: Vec<Node> = nodes.collect::<Result<_, _>>()?;
    let of_tasks = if args.apart {
        start_runtime(1)?
    } else {
        runtimes[0].clone()
    };
    of_tasks.block_on(elect(&nodes))?;
    let mut answered = 0;
    let mut report = || of_tasks.block_on(measure(&nodes[0], &args, &mut answered));
    if args.on_request {
        for _ in std::io::stdin().lines() {
            println!("{}", report()?);
        }
    } else {
        println!("{}", report()?);
    }
    for node in &nodes {
        of_tasks.block_on(node.raft.shutdown())?;
    }
    Ok(())
}

/// The runtime lasts as long as the process.
fn start_runtime(workers: usize) -> std::io::Result<Handle> {
    // The scheduler for several workers runs a woken task next, so openraft would take each command
    // by itself. The one for a single thread runs tasks in turn, and batches form.
    let runtime = if workers == 1 {
        Builder::new_current_thread().enable_all().build()?
    } else {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(workers).enable_all().build()?
    };
    let handle = runtime.handle().clone();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(handle)
}

async fn start_node(id: u64, args: &Args) -> Result<Node, Failure> {
    let config = Config {
        // No stall of the machine is to cause an election, and appends replace the heartbeats.
        election_timeout_min: 2000,
        election_timeout_max: 4000,
        heartbeat_interval: 500,
        heartbeat_min_interval: Some(500),
        install_snapshot_timeout: 10_000,
        max_payload_entries: MAX_PAYLOAD_ENTRIES,
        broadcast_submitted_on_append: Some(args.eager),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES as u64),
        // The slower follower needs no snapshot.
        max_in_snapshot_log_to_keep: 4 * u64::from(args.inflight).max(1000),
        ..Config::default()
    };
    let dir = args.data.join(format!("node-{id}"));
    let flush_wait = Duration::from_micros(args.flush_wait_us);
    let log = Log::open(&dir.join("log"), flush_wait, SNAPSHOT_ENTRIES)?;
    let (config, count) = (Arc::new(config.validate()?), Count::new(dir));
    let raft = Raft::new(id, config, network::Dialer, log.clone(), count).await?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let member = BasicNode::new(listener.local_addr()?);
    listener.set_nonblocking(true)?;
    tokio::spawn(network::serve(listener.try_into()?, raft.clone()));
    Ok(Node { raft, log, member })
}

/// The first node leads.
async fn elect(nodes: &[Node]) -> Result<(), Failure> {
    let raft = &nodes[0].raft;
    let members = BTreeMap::from_iter((1..).zip(nodes.iter().map(|it| it.member.clone())));
    raft.initialize(members).await?;
    let wait = raft.wait(Some(ELECTION_LIMIT));
    wait.applied_index_at_least(Some(1), "election").await?;
    Ok(())
}

/// `answered` counts the commands of all measurements.
async fn measure(
    Node { raft, log, .. }: &Node,
    args: &Args,
    answered: &mut u64,
) -> Result<serde_json::Value, Failure> {
    let command = Command::of_length(args.payload as usize);
    let warm = load::run(raft, &command, args.inflight, args.warm).await?;
    let flushes = log.flushes();
    let stats = load::run(raft, &command, args.inflight, args.seconds).await?;
    let flushes = log.flushes() - flushes;

    let (done, us) = (stats.latency.len(), |it| stats.us(it));
    *answered += warm.latency.len() + done + 1;
    let applied = raft.client_write(command).await?.data;
    if applied != *answered {
        return Err(format!("{answered} commands were answered, and {applied} applied").into());
    }
    Ok(serde_json::json!({
        "ops_per_s": done as f64 / stats.seconds,
        "p50_us": us(0.5),
        "p99_us": us(0.99),
        "p999_us": us(0.999),
        "cpu_s_per_1k_ops": stats.cpu_seconds / done as f64 * 1e3,
        "entries_per_flush": done as f64 / flushes as f64,
        // A failed command ends the program.
        "failed": 0,
        "version": "0.10.2 with raft-log 0.4.6",
    }))
}
