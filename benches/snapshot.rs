//! The costs of snapshots: for a commit beside them, for their file, and for the map of the counter
//! server. Set `BENCH_DATA` to put the files on another disk.

use std::cell::LazyCell;
use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use benches::{Shape, WarmCluster};
use counter::bench::Counters;
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group};
use ringraft::{Batch, CapturedState, NodeId, StateMachine};
use storage::{Disk, Log, Options, Reclaim, SnapshotId, SnapshotMeta, Snapshots};

const COUNTERS: usize = 1_000_000;
const STATE_MIB: usize = 128;

/// A state that is generated while it is written.
struct Large;

impl StateMachine for Large {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(write_state))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        io::copy(from, &mut io::sink()).map(drop)
    }
}

fn write_state(out: &mut dyn Write) -> io::Result<()> {
    let block = vec![0x5a; 1 << 20];
    (0..STATE_MIB).try_for_each(|_| out.write_all(&block))
}

/// Three durable nodes in this process: the latency of one commit, undisturbed and while the leader
/// takes one snapshot after the other.
fn commit_beside(c: &mut Criterion) {
    let mut group = c.benchmark_group("commit_latency_beside");
    group.sample_size(10);
    for (name, takes_snapshots) in [("nothing", false), ("snapshot", true)] {
        let start = || WarmCluster::with_any_commands(&Shape::default(), || Large);
        let (mut cluster, mut snapshot) = (None, None);
        group.bench_function(name, |bencher| {
            let leader = cluster.get_or_insert_with(start).cluster.leader();
            bencher.iter(|| {
                if takes_snapshots {
                    let begin = || leader.snapshot().expect("the node runs");
                    let running = snapshot.take().unwrap_or_else(begin);
                    snapshot = running.wait_timeout(Duration::ZERO).err();
                }
                let pending = leader.propose(&[0; 16]).expect("there is room");
                pending.wait().expect("committed")
            });
        });
    }
    group.finish();
}

/// The file of a snapshot: written and flushed, and then read back to verify it.
fn what_a_snapshot_costs(c: &mut Criterion) {
    let parent = std::env::var_os("BENCH_DATA").map_or_else(std::env::temp_dir, PathBuf::from);
    let dir = tempfile::tempdir_in(parent).expect("a temporary directory");
    let opened = Log::open(Disk::new(dir.path()), Options::default(), 1, 0, NodeId(1));
    let (log, _) = opened.expect("a new log");
    let snapshots = log.snapshots();
    let members = vec![storage::Member::voter(NodeId(1), "n1:7100")];
    let mut meta = SnapshotMeta {
        term: 1,
        membership: storage::Membership::new(storage::HistoryId(1), 0, members).expect("valid"),
        ..SnapshotMeta::default()
    };
    let mut group = c.benchmark_group("snapshot_file");
    group.sample_size(10);
    group.throughput(Throughput::Bytes(STATE_MIB as u64 * (1 << 20)));
    group.bench_function("write", |bencher| {
        bencher.iter_custom(|count| {
            let time_one = |_| {
                let begin = Instant::now();
                write_next(&snapshots, &mut meta);
                let took = begin.elapsed();
                snapshots.prune(&mut Reclaim::default()).expect("pruned");
                took
            };
            (0..count).map(time_one).sum()
        });
    });
    let mut written = None;
    group.bench_function("verify", |bencher| {
        let id = *written.get_or_insert_with(|| write_next(&snapshots, &mut meta));
        bencher.iter(|| snapshots.verify(id).expect("sound"));
    });
    group.finish();
}

/// Writes a snapshot at the next index, and records that index in `meta`.
fn write_next(snapshots: &Snapshots<Disk>, meta: &mut SnapshotMeta) -> SnapshotId {
    meta.index += 1;
    let mut file = snapshots.create(meta).expect("begun");
    write_state(&mut file).expect("written");
    file.finish().expect("finished")
}

/// The counter server splits its map into shards, so that a capture need not copy the map. The
/// cases `one_map` show the alternative: a write without shards, and a capture by a copy.
fn a_million_counters(c: &mut Criterion) {
    let key = |n| format!("counter:{n}").into_bytes();
    let keys = LazyCell::new(|| Vec::from_iter((0..COUNTERS).map(key)));
    let pick = |n: u64, of: usize| {
        let scattered = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20;
        keys[scattered as usize % of].as_slice()
    };
    let mut one_map = LazyCell::new(|| {
        let entries = keys.iter().map(|key| (key.as_slice().into(), 0));
        HashMap::<Box<[u8]>, i64, foldhash::fast::RandomState>::from_iter(entries)
    });
    let mut shards = LazyCell::new(|| {
        let mut counters = Counters::default();
        keys.iter().for_each(|key| counters.increment(key));
        counters
    });

    let mut group = c.benchmark_group("a_million_counters");
    group.sample_size(10);
    let mut n = 0;
    for used in [COUNTERS, 1000] {
        group.bench_function(BenchmarkId::new("write/one_map", used), |bencher| {
            let one_map = &mut *one_map;
            bencher.iter(|| {
                n += 1;
                *one_map.get_mut(pick(n, used)).expect("an existing key") += 1;
            });
        });
        group.bench_function(BenchmarkId::new("write/shards", used), |bencher| {
            let shards = &mut *shards;
            bencher.iter(|| {
                n += 1;
                shards.increment(pick(n, used));
            });
        });
    }
    group.bench_function("capture/one_map", |bencher| {
        let one_map = &*one_map;
        bencher.iter_batched(|| (), |()| one_map.clone(), BatchSize::PerIteration);
    });
    group.bench_function("capture/shards", |bencher| {
        let shards = &mut *shards;
        bencher.iter_batched(|| (), |()| shards.capture(), BatchSize::PerIteration);
    });
    // The first write to each shard copies the shard.
    group.bench_function("capture_and_100000_writes", |bencher| {
        let shards = &mut *shards;
        let run = |()| {
            let captured = shards.capture();
            (0..100_000).for_each(|n| shards.increment(pick(n, COUNTERS)));
            captured
        };
        bencher.iter_batched(|| (), run, BatchSize::PerIteration);
    });
    group.bench_function("sort_and_write", |bencher| {
        let shards = &mut *shards;
        bencher.iter(|| written(shards));
    });
    let mut bytes = None;
    group.bench_function("read", |bencher| {
        let bytes = bytes.get_or_insert_with(|| written(&mut shards));
        let read = |()| Counters::read(bytes).expect("a valid snapshot");
        bencher.iter_batched(|| (), read, BatchSize::PerIteration);
    });
    group.finish();
}

fn written(counters: &mut Counters) -> Vec<u8> {
    let mut bytes = Vec::new();
    counters.capture()(&mut bytes).expect("written to memory");
    bytes
}

criterion_group!(
    cases,
    commit_beside,
    what_a_snapshot_costs,
    a_million_counters
);

fn main() {
    benches::announce("snapshot");
    cases();
    Criterion::default().configure_from_args().final_summary();
}
