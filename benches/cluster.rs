//! Three durable nodes in this process over loopback: the cost of a command, by payload and number
//! in flight, by threads, by the call that proposes, and in many groups.
//!
//! Each sample keeps `inflight` commands of `payload` bytes in flight on the leader, with flushes.
//! Set `BENCH_DATA` to put the data directories on another disk.

use std::path::PathBuf;
use std::time::Instant;

use benches::{Clients, Cluster, Load, Shape, temp_dir};
use criterion::{Bencher, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use tempfile::TempDir;

/// A cluster under load. It starts when its benchmark runs, so one that is filtered out costs nothing.
struct Running {
    load: Load,
    cluster: Cluster,
    _dir: TempDir,
}

impl Running {
    fn start(shape: &Shape, payload: usize, inflight: usize) -> Self {
        let parent = std::env::var_os("BENCH_DATA").map(PathBuf::from);
        let dir = temp_dir(parent.as_deref()).expect("BENCH_DATA names a directory");
        let mut cluster = shape.start(dir.path());
        let load = cluster.load(Clients::writers(inflight, payload));
        Self {
            load,
            cluster,
            _dir: dir,
        }
    }

    /// One iteration is one commit.
    fn measure(&mut self, bencher: &mut Bencher<'_>) {
        bencher.iter_custom(|iterations| {
            let (start, before) = (Instant::now(), self.load.writes.count());
            while self.load.writes.count() < before + iterations {
                self.load.poll();
            }
            // Replies come in batches, so there may be more than were asked for.
            let share = iterations as f64 / (self.load.writes.count() - before) as f64;
            start.elapsed().mul_f64(share)
        });
    }

    fn end(mut self) {
        self.load.finish();
        drop(self.load);
        self.cluster.shutdown().expect("the nodes stop in order");
    }
}

fn bench(c: &mut Criterion, group: &str, id: BenchmarkId, start: impl Fn() -> Running) {
    let mut group = c.benchmark_group(group);
    group.sample_size(10).throughput(Throughput::Elements(1));
    let mut running = None;
    group.bench_function(id, |b| running.get_or_insert_with(&start).measure(b));
    if let Some(running) = running {
        running.end();
    }
    group.finish();
}

fn commit(c: &mut Criterion) {
    for payload in [16, 256, 4096] {
        for inflight in [1, 64, 1024] {
            let id = BenchmarkId::new(format!("{payload}B"), inflight);
            let start = || Running::start(&Shape::default(), payload, inflight);
            bench(c, "cluster_3_durable", id, start);
        }
    }
}

fn one_in_flight(c: &mut Criterion) {
    for (name, driven) in [("threads", false), ("driven", true)] {
        let shape = Shape {
            driven,
            ..Shape::default()
        };
        let id = BenchmarkId::from_parameter(name);
        bench(c, "one_in_flight", id, || Running::start(&shape, 16, 1));
    }
}

fn batches(c: &mut Criterion) {
    const IN_FLIGHT: usize = 16_384;
    for (name, single_calls) in [("propose_many_to", false), ("propose_to", true)] {
        bench(c, "batches", BenchmarkId::new(name, IN_FLIGHT), || {
            let mut running = Running::start(&Shape::default(), 16, IN_FLIGHT);
            running.load.single_calls = single_calls;
            running
        });
    }
}

fn many_groups(c: &mut Criterion) {
    let shape = Shape {
        groups: 64,
        max_pending: 256,
        ..Shape::default()
    };
    let id = BenchmarkId::from_parameter("64x64");
    bench(c, "many_groups", id, || Running::start(&shape, 16, 64));
}

criterion_group!(benches, commit, one_in_flight, batches, many_groups);
criterion_main!(benches);
