//! Three durable nodes in this process over loopback: the cost of a command, by payload and number
//! in flight, by threads, by the call that proposes, from tasks, through a client, and in many
//! groups; the cost of a linearizable read; and that of each call of a typed service.
//!
//! The name of a case says whether its figure is a latency or a rate. Set `BENCH_DATA` to put the
//! data directories on another disk.

use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use benches::{
    Clients, Count, RemoteLoad, Shape, Tally, TaskLoad, TypedCall, WarmCluster, temp_dir,
};
use criterion::{BenchmarkId, Criterion, SamplingMode, Throughput, criterion_group};
use ringraft::options::{Flush, Threads};
use ringraft::queue::CompletionQueue;
use ringraft::typed::machine;
use ringraft::{Consistency, Driver, Member, Node, NodeId, ServeOptions};
use tempfile::TempDir;

/// Runs a case in which one iteration is one request. Its time is a latency only with a single
/// request in flight. `start` runs when the case does, so one that is filtered out costs nothing.
fn bench<T>(
    c: &mut Criterion,
    [subject, variant]: [&str; 2],
    in_flight: usize,
    start: impl Fn() -> T,
    time: impl Fn(&mut T, u64) -> Duration,
) {
    let figure = if in_flight == 1 { "latency" } else { "rate" };
    let mut group = c.benchmark_group(format!("{subject}_{figure}"));
    group.sample_size(10);
    if in_flight > 1 {
        group.throughput(Throughput::Elements(1));
    }
    let mut running = None;
    group.bench_function(BenchmarkId::new(variant, in_flight), |b| {
        let running = running.get_or_insert_with(&start);
        b.iter_custom(|count| time(running, count));
    });
}

fn time_load(cluster: &mut WarmCluster, count: u64) -> Duration {
    cluster.load.time(count)
}

fn commit(c: &mut Criterion) {
    for payload in [16, 256, 4096] {
        for in_flight in [1, 64, 1024] {
            let clients = Clients::writers(in_flight, payload);
            let start = || WarmCluster::new(&Shape::default(), clients);
            bench(
                c,
                ["commit", &format!("{payload}B")],
                in_flight,
                start,
                time_load,
            );
        }
    }
}

fn one_in_flight(c: &mut Criterion) {
    for (name, threads, driven) in [
        ("threads", Threads::Auto, false),
        ("per_stage", Threads::PerStage { cores: Vec::new() }, false),
        ("driven", Threads::Auto, true),
    ] {
        let shape = Shape {
            threads,
            driven,
            ..Shape::default()
        };
        let start = || WarmCluster::new(&shape, Clients::writers(1, 16));
        bench(c, ["one_in_flight", name], 1, start, time_load);
    }
}

fn batches(c: &mut Criterion) {
    const IN_FLIGHT: usize = 16_384;
    for (name, single_calls) in [("propose_many_to", false), ("propose_to", true)] {
        let start = || {
            let mut cluster = WarmCluster::new(&Shape::default(), Clients::writers(IN_FLIGHT, 16));
            cluster.load.single_calls = single_calls;
            cluster
        };
        bench(c, ["batches", name], IN_FLIGHT, start, time_load);
    }
}

/// Reads on the leader, which has no lease: a quorum confirms each batch of them.
fn reads(c: &mut Criterion) {
    for in_flight in [1, 1024] {
        let clients = Clients::readers(in_flight, Consistency::Linearizable);
        let start = || WarmCluster::new(&Shape::default(), clients);
        bench(c, ["read", "linearizable"], in_flight, start, time_load);
    }
}

fn start_without_clients(sessions: bool) -> WarmCluster {
    let shape = Shape {
        sessions,
        ..Shape::default()
    };
    WarmCluster::new(&shape, Clients::writers(0, 0))
}

/// Commands in a session of `ringraft-client`, through the leader's port.
fn client(c: &mut Criterion) {
    for in_flight in [1, 1024] {
        let start = || {
            let warm = start_without_clients(true);
            let options = ServeOptions::new().max_in_flight(in_flight);
            let serve = |node: &Node| node.serve("127.0.0.1:0", &options).expect("a free port");
            let ports = Vec::from_iter(warm.cluster.all().into_iter().map(serve));
            let addresses = Vec::from_iter(ports.iter().map(|it| it.local_addr().to_string()));
            let mut load = RemoteLoad::new(&addresses, 16, in_flight, false);
            load.time(1); // It connects, and opens its session.
            (load, ports, warm)
        };
        bench(
            c,
            ["client", "pipeline"],
            in_flight,
            start,
            |(load, ..), count| load.time(count),
        );
    }
}

/// Tokio tasks that each await one command.
fn tasks(c: &mut Criterion) {
    for (name, sessions) in [("propose", false), ("shared_session", true)] {
        for tasks in [1, 4096] {
            let start = || {
                let warm = start_without_clients(sessions);
                let load = if sessions {
                    TaskLoad::in_session(warm.cluster.leader(), tasks, 16)
                } else {
                    TaskLoad::new(warm.cluster.leader(), tasks, 16)
                };
                (load, warm)
            };
            bench(c, ["tasks", name], tasks, start, |(load, _), count| {
                time_tasks(load, count)
            });
        }
    }
}

/// Each call of a typed service, on the leader's replica or through its port.
fn typed(c: &mut Criterion) {
    let read = TypedCall::Read(Consistency::Linearizable);
    let stale_read = TypedCall::Read(Consistency::Stale);
    let calls = [
        ("propose", TypedCall::Propose, 0),
        ("read", read, 0),
        ("stale_read", stale_read, 0),
        ("view", TypedCall::View, 0),
        ("propose_beside_100_watches", TypedCall::Propose, 100),
        ("emit_to_100_watches", TypedCall::Emit, 100),
        ("client_propose", TypedCall::Propose, 0),
        ("client_read", read, 0),
    ];
    for (name, call, watches) in calls {
        // A view has no request, and a hundred copies of long events would only time the copying.
        let has_long = watches == 0 && name != "view";
        let sizes = [(16, 1), (16, 4096), (64 << 10, 1), (64 << 10, 64)];
        for (payload, tasks) in sizes.into_iter().filter(|it| it.0 == 16 || has_long) {
            let start = || {
                let dir = temp_dir(None).expect("a temporary directory");
                let cluster = Shape::default().start_with(dir.path(), || machine(Tally::default()));
                let leader = cluster.leader();
                let port = leader.serve("127.0.0.1:0", &ServeOptions::new());
                let port = port.expect("a free port");
                let mut load = if name.starts_with("client") {
                    TaskLoad::typed_client(leader, &port.local_addr().to_string(), tasks, payload)
                } else {
                    TaskLoad::typed(leader, tasks, payload)
                };
                load.watches = watches;
                (load.calling(call), port, cluster, dir)
            };
            let variant = format!("{name}_{payload}B");
            bench(c, ["typed", &variant], tasks, start, |(load, ..), count| {
                time_tasks(load, count)
            });
        }
    }
}

fn time_tasks(load: &TaskLoad, count: u64) -> Duration {
    Duration::from_secs_f64(count as f64 / load.run_commands(count).writes_per_s())
}

/// The calls of one round of `calls_alone`. They fit into the rings, so no stage runs meanwhile.
const ROUND_CALLS: usize = 16_000;

/// A driven node without peers and flushes, to measure the calls alone.
struct Proposers {
    node: Node,
    driver: Driver,
    queue: CompletionQueue,
    _dir: TempDir,
}

impl Proposers {
    fn start() -> Self {
        let dir = temp_dir(None).expect("a temporary directory");
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("it is bound").to_string();
        let builder = Node::builder(NodeId(1), dir.path(), vec![Member::voter(NodeId(1), addr)]);
        let builder = builder.listener(listener).flush(Flush::Never).driven();
        let (node, mut driver) = builder.start(Count::default()).expect("the node starts");
        while node.fitness().is_err() {
            driver.poll();
        }
        let queue = node.completion_queue(|| ()).expect("a queue is free");
        Self {
            node,
            driver,
            queue,
            _dir: dir,
        }
    }

    /// Returns the time from the first call of any thread to the last.
    fn round(&mut self, threads: usize) -> Duration {
        let (node, queue, ready) = (&self.node, self.queue.id(), AtomicUsize::new(0));
        let call = || {
            ready.fetch_add(1, Ordering::Relaxed);
            while ready.load(Ordering::Relaxed) < threads {
                std::hint::spin_loop();
            }
            let begin = Instant::now();
            for _ in 0..ROUND_CALLS / threads {
                node.propose_to(queue, 0, &[1; 16]).expect("there is room");
            }
            begin..Instant::now()
        };
        let span = std::thread::scope(|scope| {
            let others = Vec::from_iter((1..threads).map(|_| scope.spawn(call)));
            let spans = others.into_iter().map(|it| it.join().expect("no panic"));
            spans.fold(call(), |a, b| a.start.min(b.start)..a.end.max(b.end))
        });
        let mut open = ROUND_CALLS;
        while open > 0 {
            self.driver.poll();
            open -= self
                .queue
                .drain(open, |answer| assert!(answer.result.is_ok()));
        }
        span.end - span.start
    }
}

fn calls_alone(c: &mut Criterion) {
    let mut group = c.benchmark_group("calls_without_peers_or_flush_rate");
    group
        .sample_size(10)
        .throughput(Throughput::Elements(ROUND_CALLS as u64));
    let mut node = None;
    for threads in [1, 2, 4] {
        group.bench_function(BenchmarkId::from_parameter(threads), |b| {
            let node = node.get_or_insert_with(Proposers::start);
            b.iter_custom(|rounds| (0..rounds).map(|_| node.round(threads)).sum());
        });
    }
    group.finish();
}

fn start_64_groups(inflight: usize) -> WarmCluster {
    let shape = Shape {
        groups: 64,
        max_pending: 256,
        ..Shape::default()
    };
    WarmCluster::new(&shape, Clients::writers(inflight, 16))
}

fn many_groups(c: &mut Criterion) {
    let start = || start_64_groups(64);
    bench(c, ["many_groups", "64_groups"], 64 * 64, start, time_load);
}

/// The time of an iteration is the median latency in an open loop.
fn many_groups_at_a_rate(c: &mut Criterion) {
    const RATE: u64 = 100_000;
    let mut group = c.benchmark_group("many_groups_p50_latency");
    group.sample_size(10).sampling_mode(SamplingMode::Flat);
    let mut running = None;
    group.bench_function(BenchmarkId::new("64_groups", RATE), |b| {
        let load = &mut running.get_or_insert_with(|| start_64_groups(256)).load;
        b.iter_custom(|iterations| {
            // Each iteration lengthens the sample, which has a schedule of its own.
            load.set_rate(RATE);
            load.run(Duration::from_millis(5).mul_f64(iterations as f64));
            load.finish();
            Duration::from_secs_f64(load.writes.us(0.5) / 1e6 * iterations as f64)
        });
    });
    group.finish();
}

criterion_group!(
    cases,
    commit,
    one_in_flight,
    batches,
    reads,
    client,
    tasks,
    typed,
    calls_alone,
    many_groups,
    many_groups_at_a_rate
);

fn main() {
    benches::announce("cluster");
    cases();
    Criterion::default().configure_from_args().final_summary();
}
