//! Compares logs on disk: one thread appends batches of entries, each durable before the next one
//! starts.
//!
//! The latency of a batch includes encoding, writing and flushing. Nothing is purged, because the
//! runs are short.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use hdrhistogram::Histogram;
use protobuf::well_known_types::BytesValue;
use raft_engine::{Config, Engine, LogBatch, MessageExt};
use storage::record::{self, Header};
use storage::{Env, FlushBackend, FlushState, Log, NodeId, Options, Proposer, SharedDisk};

/// The longest wait for direct flushes, which only some file systems get.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Parser)]
#[command(about = "Appends durable batches and prints entries per second as one JSON object")]
struct Args {
    #[arg(long, value_enum)]
    log: Kind,
    /// An empty directory for the log.
    #[arg(long)]
    data: PathBuf,
    /// Entries per batch.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=65536))]
    batch: u64,
    /// Size of an entry in bytes.
    #[arg(long, default_value_t = 16)]
    payload: usize,
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    Storage,
    RaftEngine,
}

/// An open log.
trait Appender {
    /// Appends entries starting at index `first`. They are durable on return.
    fn append(&mut self, first: u64, count: u64, payload: &[u8]);
}

fn main() {
    let args = Args::parse();
    match args.log {
        Kind::Storage => {
            let mut ours = Ours::open(&args.data);
            ours.append_until_flushes_are_direct();
            let (flushes, direct) = (ours.log.flushes(), ours.log.direct_flushes());
            let next = ours.log.last() + 1;
            let mut report = run(&mut ours, &args, next);
            let direct = (ours.log.direct_flushes() - direct) as f64;
            report["direct_share"] = (direct / (ours.log.flushes() - flushes) as f64).into();
            report["flush_backend"] = ours.log.flush_backend().into();
            println!("{report}");
        }
        Kind::RaftEngine => {
            let mut report = run(&mut RaftEngine::open(&args.data), &args, 1);
            report["version"] = "0.4.2".into();
            println!("{report}");
        }
    }
}

/// Warms up and measures, with entries from index `next` on.
fn run(log: &mut impl Appender, args: &Args, mut next: u64) -> serde_json::Value {
    let payload = vec![0x5a; args.payload];
    let mut phase = |time: Duration| {
        let mut latency = Histogram::<u64>::new_with_bounds(1, 60_000_000_000, 3).expect("sound");
        let start = Instant::now();
        while start.elapsed() < time {
            let begun = Instant::now();
            log.append(next, args.batch, &payload);
            let _ = latency.record(begun.elapsed().as_nanos() as u64);
            next += args.batch;
        }
        (latency, start.elapsed().as_secs_f64())
    };
    phase(Duration::from_secs(1));
    let cpu = cpu_seconds();
    let (latency, seconds) = phase(Duration::from_secs(args.seconds));
    let cpu = cpu_seconds() - cpu;
    let entries = (latency.len() * args.batch) as f64;
    let mut report = serde_json::json!({ "ops_per_s": entries / seconds });
    report["cpu_s_per_1k_ops"] = (cpu / entries * 1e3).into();
    for (name, quantile) in [("p50_us", 0.5), ("p99_us", 0.99), ("p999_us", 0.999)] {
        report[name] = (latency.value_at_quantile(quantile) as f64 / 1e3).into();
    }
    report
}

/// A log with the journal of its host, as a node opens it.
struct Ours {
    log: Log<SharedDisk>,
    env: Env,
    batch: Vec<u8>,
}

impl Ours {
    fn open(dir: &Path) -> Self {
        let env = Env::start(dir, FlushBackend::Auto).expect("a flusher");
        let disk = env.disk(dir.join("group-0"));
        let (log, _) = Log::open(disk, Options::default(), 1, 0, NodeId(1)).expect("a new log");
        Self {
            log,
            env,
            batch: Vec::new(),
        }
    }

    fn append_until_flushes_are_direct(&mut self) {
        let begin = Instant::now();
        while self.log.flush_backend() == "io_uring"
            && self.log.direct_flushes() == 0
            && begin.elapsed() < DIRECT_TIMEOUT
        {
            self.append(self.log.last() + 1, 1, &[]);
        }
    }
}

impl Appender for Ours {
    fn append(&mut self, first: u64, count: u64, payload: &[u8]) {
        self.batch.clear();
        for index in first..first + count {
            let header = Header {
                index,
                term: 1,
                time_us: 0,
                proposer: Proposer(1),
                token: index,
                kind: 1,
            };
            record::encode_into(&mut self.batch, &header, payload);
        }
        self.log
            .append(&self.batch, first, first + count - 1)
            .expect("appended");
        self.log.start_flush().expect("begun");
        self.env.submit();
        while self.log.wait_flush().expect("flushed") != FlushState::Done {}
    }
}

/// An entry in the form that raft-engine requires, a protobuf message. Index and payload share one
/// field of bytes, which makes it about as long as the entry of TiKV's Raft, which has term and
/// index beside the data.
struct Entry;

impl MessageExt for Entry {
    type Entry = BytesValue;

    fn index(entry: &BytesValue) -> u64 {
        let (index, _) = entry.value.split_first_chunk().expect("an index in front");
        u64::from_le_bytes(*index)
    }
}

struct RaftEngine {
    engine: Engine,
    entries: Vec<BytesValue>,
    batch: LogBatch,
}

impl RaftEngine {
    fn open(dir: &Path) -> Self {
        let config = Config {
            dir: dir.display().to_string(),
            ..Config::default()
        };
        Self {
            engine: Engine::open(config).expect("a new log"),
            entries: Vec::new(),
            batch: LogBatch::default(),
        }
    }
}

impl Appender for RaftEngine {
    fn append(&mut self, first: u64, count: u64, payload: &[u8]) {
        self.entries.resize_with(count as usize, BytesValue::new);
        for (entry, index) in self.entries.iter_mut().zip(first..) {
            entry.value.clear();
            entry.value.extend_from_slice(&index.to_le_bytes());
            entry.value.extend_from_slice(payload);
        }
        self.batch
            .add_entries::<Entry>(1, &self.entries)
            .expect("encoded");
        let durable = true;
        self.engine
            .write(&mut self.batch, durable)
            .expect("appended");
    }
}

/// CPU time of all threads of this process, if /proc provides it.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit(") ").next().unwrap_or_default();
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>);
    ticks.sum::<Result<f64, _>>().unwrap_or(f64::NAN) / 100.0
}
