//! Puts a durable cluster in this process under load, and prints the results as one JSON object.
//!
//! `cargo run --release --example load -- --nodes 3 --payload 16 --inflight 1024 --seconds 10
//! --json`
//!
//! With `--peers` and `--id`, each node has a process of its own, on any server.

use std::collections::HashSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use benches::process::{cpu_seconds, own_kib};
use benches::{
    ApplyLag, Clients, Cluster, Count, IntervalStats, Load, Peers, Placement, RemoteLoad,
    RequestStats, Shape, Tally, TaskLoad, TypedCall, floor, temp_dir,
};
use clap::builder::RangedU64ValueParser;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, ValueEnum};
use ringraft::options::{Flush, IdleStrategy, Threads};
use ringraft::session::MAX_WINDOW;
use ringraft::status::Status;
use ringraft::{Consistency, ServeOptions, typed};

/// The longest warm-up or measurement: a day.
const MAX_SECONDS: f64 = 86_400.0;
/// The most commands in flight.
const MAX_PENDING: u64 = 1 << 24;

fn within(range: std::ops::RangeInclusive<u64>) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(range)
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text
        .parse()
        .ok()
        .filter(|it| (0.0..=MAX_SECONDS).contains(it));
    seconds
        .map(Duration::from_secs_f64)
        .ok_or_else(|| format!("not a number from 0 to {MAX_SECONDS}"))
}

#[derive(Parser)]
#[command(about = "Puts a durable cluster under load and prints the results")]
struct Args {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    nodes: u32,
    /// Run only one node in this process, of a cluster with these addresses, separated by commas.
    /// Start the same command for each --id, within five minutes. Node 1 leads, runs the load and
    /// prints the results; then all end. The ports admit only these machines, without encryption.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', requires = "id",
        conflicts_with_all = ["nodes", "groups", "driven", "apply_lag", "disks", "follower",
        "client"])]
    peers: Vec<String>,
    /// With --peers: the position of this node in that list, from 1.
    #[arg(long, requires = "peers", value_parser = within(1..=9))]
    id: Option<usize>,
    /// With --peers: the address to bind, if this server does not have its address in that list.
    #[arg(long, value_name = "HOST:PORT", requires = "peers")]
    listen: Option<String>,
    /// Size of a command in bytes: up to 1 MiB, or 64 KiB with several groups.
    #[arg(long, default_value_t = 16, value_parser = within(0..=1 << 20))]
    payload: usize,
    /// Commands in flight, in all groups together: a multiple of --groups. 0 measures an idle
    /// cluster.
    #[arg(long, default_value_t = 1024, value_parser = within(0..=MAX_PENDING))]
    inflight: usize,
    /// Send this many commands per second, and measure each from its planned start. --inflight is
    /// then the most in flight; further commands are sent late.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    rate: Option<u64>,
    /// Number of groups. Several have the limits of `Builder::one_of_many`. Each needs four open
    /// files for each node (`ulimit -Hn`).
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1024),
        conflicts_with_all = ["follower", "sessions", "snapshot_every_bytes"])]
    groups: u32,
    /// One thread for each node polls its `Driver`, and the leader's also runs the load.
    #[arg(long, conflicts_with_all = ["threads", "follower", "sessions"])]
    driven: bool,
    /// Propose each command with a call of its own, and not many with `propose_many_to`.
    #[arg(long)]
    single_calls: bool,
    /// Run a Tokio task for each of --inflight, which awaits `propose` for one command at a time.
    /// With --sessions, the tasks share one session.
    #[arg(long, conflicts_with_all = ["rate", "groups", "driven", "single_calls", "apply_lag",
        "client"])]
    tasks: bool,
    /// With --tasks: the tasks share the `Replica` of a typed service. A command is a variant with
    /// a text of --payload bytes and a number.
    #[arg(long, requires = "tasks", conflicts_with_all = ["sessions", "until_reused"])]
    typed: bool,
    /// With --typed: the call that the tasks make.
    #[arg(long, value_enum, default_value_t = CallArg::Propose, requires = "typed")]
    call: CallArg,
    /// With --typed: the tasks share a typed `Client` of the node's port instead, in this process.
    #[arg(long, requires = "typed")]
    through_port: bool,
    /// With --typed: so many further tasks each follow a watch.
    #[arg(
        long,
        default_value_t = 0,
        requires = "typed",
        conflicts_with = "through_port"
    )]
    watches: usize,
    /// With --tasks: the worker threads of Tokio.
    #[arg(long, default_value_t = 1, value_parser = within(1..=1024), requires = "tasks")]
    workers: usize,
    /// Length of the measurement in seconds.
    #[arg(long, default_value = "10", value_parser = seconds)]
    seconds: Duration,
    /// Length of the warm-up in seconds. The log creates new segment files until it is first
    /// compacted, and reuses them from then on.
    #[arg(long, default_value = "1", value_parser = seconds)]
    warm_up: Duration,
    /// Before the warm-up, write one command at a time until all nodes make direct flushes, for at
    /// most 30 s. Their journals are then filled. Does nothing without io_uring.
    #[arg(long)]
    until_direct: bool,
    /// Before the warm-up, write long commands until all nodes reuse their segment files.
    #[arg(long, conflicts_with = "groups")]
    until_reused: bool,
    /// Warm up and measure once for each line of the standard input, all on the same cluster.
    #[arg(long, conflicts_with = "driven")]
    on_request: bool,
    /// Measure the time from the leader's answer until a follower has applied the command. Each of
    /// the --inflight writers sends this many commands in a row, and then all pause for 5 ms.
    #[arg(long, value_name = "BURST", value_parser = clap::value_parser!(u32).range(1..=10_000),
        conflicts_with_all = ["rate", "groups", "driven", "follower", "client"])]
    apply_lag: Option<u32>,
    /// Log bytes between snapshots.
    #[arg(long, default_value_t = 256 << 20)]
    snapshot_every_bytes: u64,
    /// Parent of the data directories, which are removed at the end. Default: the system's
    /// temporary directory.
    #[arg(long)]
    data: Option<PathBuf>,
    /// In place of --data: one parent for each node, separated by commas.
    #[arg(long, value_delimiter = ',')]
    disks: Vec<PathBuf>,
    /// The threads that run the stages.
    #[arg(long, value_enum, default_value_t = ThreadsArg::Auto)]
    threads: ThreadsArg,
    /// How writes are made durable.
    #[arg(long, value_enum, default_value_t = FlushArg::Auto)]
    flush: FlushArg,
    /// Maximum pending requests of a node, for which it allocates memory at its start. Default:
    /// 16384 (256 for each of several groups), or more if more are to be in flight.
    #[arg(long, value_parser = within(64..=MAX_PENDING))]
    max_pending: Option<usize>,
    /// How a thread without work waits. `yield` and `spin` need a core for each thread.
    #[arg(long, value_enum, default_value_t = IdleArg::Auto)]
    idle: IdleArg,
    /// Propose on a follower instead of the leader.
    #[arg(long)]
    follower: bool,
    /// Use a session: each command gets a sequence number, so that a retry would not be applied
    /// twice.
    #[arg(long)]
    sessions: bool,
    /// Send the commands from another process, through a `Pipeline` of `ringraft-client` and in a
    /// session. With --single-calls, through a `Client`. With --groups, through one port of each
    /// host, and a `ClusterPipeline` or a `Cluster`.
    #[arg(long, conflicts_with_all = ["rate", "driven", "follower", "sessions"])]
    client: bool,
    /// Makes this process that client, of the nodes at these addresses.
    #[arg(long, hide = true, value_delimiter = ',')]
    connect: Vec<String>,
    /// Print one JSON object and nothing else.
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum CallArg {
    Propose,
    /// A command that emits an event.
    Emit,
    /// A linearizable read.
    Read,
    StaleRead,
    View,
}

#[derive(Clone, Copy, ValueEnum)]
enum ThreadsArg {
    Auto,
    SeparateApply,
    Shared,
    PerStage,
}

#[derive(Clone, Copy, ValueEnum)]
enum IdleArg {
    Auto,
    Park,
    Yield,
    Spin,
}

#[derive(Clone, Copy, ValueEnum)]
enum FlushArg {
    Auto,
    IoUring,
    Thread,
    /// Not durable.
    Never,
}

impl Args {
    /// Describes a conflict between the options, if there is one.
    fn problem(&self) -> Option<String> {
        let has_port = |addr: &String| {
            let port = addr.rsplit_once(':').and_then(|it| it.1.parse().ok());
            port.is_some_and(|port: u16| port > 0)
        };
        let problems = [
            (
                self.peers.len() > 9 || !self.peers.iter().all(has_port),
                "--peers needs up to 9 addresses, each as HOST:PORT",
            ),
            (
                HashSet::<_>::from_iter(&self.peers).len() < self.peers.len(),
                "--peers has an address twice",
            ),
            (
                self.id.is_some_and(|id| id > self.peers.len()),
                "--id must be a position in --peers",
            ),
            (
                ![0, self.nodes as usize].contains(&self.disks.len()),
                "--disks needs one directory for each node",
            ),
            (
                !self.inflight.is_multiple_of(self.groups as usize),
                "--inflight must be a multiple of --groups",
            ),
            (
                self.inflight == 0 && self.rate.is_some(),
                "--rate needs an --inflight above 0",
            ),
            (
                self.inflight == 0 && self.tasks,
                "--tasks needs an --inflight above 0",
            ),
            (
                self.client && !(1..=MAX_WINDOW as usize).contains(&self.inflight),
                "--client needs an --inflight between 1 and 32768",
            ),
            (
                self.through_port && self.call == CallArg::View,
                "a client has no --call view",
            ),
            (
                self.follower && self.nodes == 1,
                "--follower needs more than one node",
            ),
            (
                self.apply_lag.is_some() && (self.nodes == 1 || self.inflight == 0),
                "--apply-lag needs more than one node, and an --inflight above 0",
            ),
            (
                self.groups > 1 && self.payload > 64 << 10,
                "several groups take a --payload of at most 65536",
            ),
            (
                self.max_pending.is_some_and(|it| !it.is_power_of_two()),
                "--max-pending must be a power of two",
            ),
        ];
        if self.sessions && self.inflight >= MAX_WINDOW as usize {
            return Some(format!("--sessions needs an --inflight below {MAX_WINDOW}"));
        }
        let found = problems.into_iter().find(|(is_there, _)| *is_there);
        found.map(|(_, problem)| problem.to_owned())
    }

    fn shape(&self) -> Shape {
        let least_pending = if self.groups == 1 { 16 << 10 } else { 256 };
        let inflight = self.inflight / self.groups as usize;
        Shape {
            nodes: self.nodes,
            groups: self.groups,
            driven: self.driven,
            threads: match self.threads {
                ThreadsArg::Auto => Threads::Auto,
                ThreadsArg::SeparateApply => Threads::SeparateApply,
                ThreadsArg::Shared => Threads::Shared,
                ThreadsArg::PerStage => Threads::PerStage { cores: Vec::new() },
            },
            idle: match self.idle {
                IdleArg::Auto => IdleStrategy::Auto,
                IdleArg::Park => IdleStrategy::Park,
                IdleArg::Yield => IdleStrategy::Yield,
                IdleArg::Spin => IdleStrategy::Spin,
            },
            flush: match self.flush {
                FlushArg::Auto => Flush::Auto,
                FlushArg::IoUring => Flush::IoUring,
                FlushArg::Thread => Flush::Thread,
                FlushArg::Never => Flush::Never,
            },
            max_pending: self
                .max_pending
                .unwrap_or_else(|| inflight.next_power_of_two().max(least_pending)),
            snapshot_every_bytes: self.snapshot_every_bytes,
            sessions: self.sessions || self.client,
            placement: self.id.map(|id| Placement {
                at: id - 1,
                addresses: self.peers.clone(),
                listen: self.listen.clone(),
            }),
            ..Shape::default()
        }
    }

    fn load(&self, cluster: &mut Cluster) -> Load {
        let clients = Clients::writers(self.inflight / self.groups as usize, self.payload);
        let mut load = match (self.sessions, self.follower) {
            (true, true) => Load::in_session(cluster.follower(), clients),
            (true, false) => Load::in_session(cluster.leader(), clients),
            (false, true) => Load::new(cluster.follower(), clients),
            (false, false) => cluster.load(clients),
        };
        load.single_calls = self.single_calls;
        self.prepare_with(&mut load, cluster);
        load
    }

    /// Prepares the cluster for tasks or for a client.
    fn prepare(&self, cluster: &Cluster) {
        if !self.until_direct && !self.until_reused {
            return;
        }
        let (leader, none) = (cluster.leader(), Clients::writers(0, 0));
        let mut load = if self.shape().sessions || self.typed {
            Load::in_session(leader, none)
        } else {
            Load::new(leader, none)
        };
        self.prepare_with(&mut load, cluster);
    }

    fn prepare_with(&self, load: &mut Load, cluster: &Cluster) {
        if self.until_direct {
            cluster.run_until_flushes_are_direct(load);
        }
        if self.until_reused {
            cluster
                .run_until_segments_are_reused(load)
                .expect("the logs reach --snapshot-every-bytes twice");
        }
    }
}

/// The disk's own p50 for a flush.
struct FlushFloor {
    alone: Duration,
    /// With as many flushes at the same time as this process has nodes.
    of_all: Duration,
}

/// The counters at the start or the end of a measurement.
struct Counters {
    /// Of each node that gets commands.
    status: Vec<Status>,
    device_requests: Option<u64>,
    resident_mib: Option<u64>,
}

impl Counters {
    fn read(status: Vec<Status>, dir: &Path) -> Self {
        Self {
            status,
            device_requests: device_requests(dir),
            resident_mib: resident_mib(),
        }
    }
}

fn main() -> ExitCode {
    let mut args = Args::parse();
    let own_nodes = if args.id.is_some() { 1 } else { args.nodes };
    if args.id.is_some() {
        args.nodes = args.peers.len() as u32;
    }
    if let Some(problem) = args.problem() {
        refuse(problem);
    }
    if !args.connect.is_empty() {
        run_client(&args);
        return ExitCode::SUCCESS;
    }
    let dir = temp_dir(args.data.as_deref())
        .unwrap_or_else(|error| refuse(format!("{error}. Name another one with --data")));
    let on_disk = |disk: &PathBuf| {
        temp_dir(Some(disk))
            .unwrap_or_else(|error| refuse(format!("{error}. Name another one with --disks")))
    };
    let disks: Vec<_> = args.disks.iter().map(on_disk).collect();
    let dir = disks.first().unwrap_or(&dir);
    let shape = Shape {
        disks: disks.iter().map(|it| it.path().to_owned()).collect(),
        ..args.shape()
    };
    let floor = FlushFloor {
        alone: storage::flush_floor(dir.path(), 500).expect("the disk's own flush can be measured"),
        of_all: floor::of_concurrent_flushes(dir.path(), own_nodes)
            .expect("the disk's own flush can be measured"),
    };
    let lag = ApplyLag::default();
    let started = match args.apply_lag {
        Some(_) => shape.try_start(dir.path(), || lag.machine()),
        None if args.typed => shape.try_start(dir.path(), || typed::machine(Tally::default())),
        None => shape.try_start(dir.path(), Count::default),
    };
    let mut cluster = match started {
        Ok(cluster) => cluster,
        Err(error) => {
            eprintln!("load: {error}");
            return ExitCode::FAILURE;
        }
    };
    if let Some(peers) = cluster.peers.as_ref().filter(|_| args.id != Some(1)) {
        let followed = peers.follow();
        print(
            &args,
            &report_of_follower(&cluster.all()[0].status(), &floor),
        );
        return stop(cluster, followed);
    }
    if args.client {
        serve_clients(&args, &cluster);
    } else if args.tasks {
        run_tasks(&args, &cluster, dir.path(), &floor);
    } else {
        let mut load = args.load(&mut cluster);
        print_reports(&args, || match args.apply_lag {
            Some(burst) => measure_apply_lag(&args, &mut load, &lag, burst),
            None => measure(&args, &mut load, dir.path(), &floor),
        });
    }
    let ended = cluster.peers.as_ref().map_or(Ok(()), Peers::end);
    stop(cluster, ended)
}

fn stop(cluster: Cluster, outcome: Result<(), String>) -> ExitCode {
    match outcome.and(cluster.shutdown()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("load: {error}");
            ExitCode::FAILURE
        }
    }
}

/// The results of a process that only takes part: those of its disk.
fn report_of_follower(status: &Status, floor: &FlushFloor) -> serde_json::Value {
    serde_json::json!({
        "id": status.id.0,
        "applied": status.applied,
        "flush_backend": status.flush_backend,
        "flush_floor_us": round(floor.alone.as_nanos() as f64 / 1e3),
    })
}

/// Measures once, or once for each line of the input.
fn print_reports(args: &Args, mut measure: impl FnMut() -> serde_json::Value) {
    if !args.on_request {
        return print(args, &measure());
    }
    for _ in std::io::stdin().lines().map_while(Result::ok) {
        print(args, &measure());
    }
}

fn measure(args: &Args, load: &mut Load, dir: &Path, floor: &FlushFloor) -> serde_json::Value {
    // Each interval has a schedule of its own, so that it inherits no overdue commands.
    let begin_schedule = |load: &mut Load| {
        if let Some(rate) = args.rate {
            load.set_rate(rate);
        }
    };
    begin_schedule(load);
    load.run(args.warm_up);
    begin_schedule(load);
    let start = Counters::read(load.status(), dir);
    let span = load.run(args.seconds);
    let unsent = load.unsent();
    let end = Counters::read(load.status(), dir);
    load.finish();
    let mut report = report(args, &span, &load.writes, [start, end], floor);
    report["unsent"] = unsent.into();
    report["applied"] = load
        .status()
        .iter()
        .map(|it| it.applied)
        .sum::<u64>()
        .into();
    report
}

fn run_tasks(args: &Args, cluster: &Cluster, dir: &Path, floor: &FlushFloor) {
    args.prepare(cluster);
    let node = if args.follower {
        cluster.follower()
    } else {
        cluster.leader()
    };
    let call = match args.call {
        CallArg::Propose => TypedCall::Propose,
        CallArg::Emit => TypedCall::Emit,
        CallArg::Read => TypedCall::Read(Consistency::Linearizable),
        CallArg::StaleRead => TypedCall::Read(Consistency::Stale),
        CallArg::View => TypedCall::View,
    };
    let serve = || node.serve("127.0.0.1:0", &ServeOptions::new());
    let port = args.through_port.then(|| serve().expect("a free port"));
    let mut load = if let Some(port) = &port {
        let address = port.local_addr().to_string();
        TaskLoad::typed_client(node, &address, args.inflight, args.payload).calling(call)
    } else if args.typed {
        TaskLoad::typed(node, args.inflight, args.payload).calling(call)
    } else if args.sessions {
        TaskLoad::in_session(node, args.inflight, args.payload)
    } else {
        TaskLoad::new(node, args.inflight, args.payload)
    };
    load.workers = args.workers;
    load.watches = args.watches;
    print_reports(args, || {
        load.run(args.warm_up);
        let start = Counters::read(vec![node.status()], dir);
        let span = load.run(args.seconds);
        let end = Counters::read(vec![node.status()], dir);
        let mut report = report(args, &span, &span.writes, [start, end], floor);
        report["workers"] = args.workers.into();
        report["unsent"] = 0.into();
        report["applied"] = node.status().applied.into();
        report
    });
}

/// `writes` also has the commands that were in flight at the end of `span`.
fn report(
    args: &Args,
    span: &IntervalStats,
    writes: &RequestStats,
    [start, end]: [Counters; 2],
    floor: &FlushFloor,
) -> serde_json::Value {
    let (seconds, cpu_s, done) = (span.seconds, span.cpu_seconds, span.writes.count());
    let requests = start.device_requests.zip(end.device_requests);
    let growth = |of: fn(&Status) -> u64| {
        let sum = |all: &[Status]| all.iter().map(of).sum::<u64>();
        sum(&end.status) - sum(&start.status)
    };
    let (after, flushes) = (&end.status[0], growth(|it| it.flush_times.count()) as f64);
    let us = |quantile| writes.us(quantile);
    let mut report = serde_json::json!({
        "nodes": args.nodes,
        "payload": args.payload,
        "inflight": args.inflight,
        "rate": args.rate,
        "groups": args.groups,
        "driven": args.driven,
        "single_calls": args.single_calls || args.sessions || args.tasks,
        "tasks": args.tasks,
        "sessions": args.sessions || args.typed,
        "typed": args.typed,
        "failed": writes.failed,
        "leader_changes": growth(|it| it.term),
        "seconds": round(seconds),
        "flush_backend": after.flush_backend,
        "ops_per_s": round(done as f64 / seconds),
        "p50_us": round(us(0.5)),
        "p90_us": round(us(0.9)),
        "p99_us": round(us(0.99)),
        "p999_us": round(us(0.999)),
        "flushes_per_s": round(flushes / seconds),
        "direct_share": round(growth(|it| it.direct_flushes) as f64 / flushes.max(1.0)),
        "entries_per_flush": round(growth(|it| it.flush_sizes.sum) as f64 / flushes.max(1.0)),
        "cpu_s_per_1k_ops": if done == 0 { None } else { Some((cpu_s / (done as f64 / 1e3) * 1e5).round() / 1e5) },
        "device_requests_per_1k_ops": requests.map(|(before, after)| round((after - before) as f64 / (done as f64 / 1e3))),
        "cpu_cores": round(cpu_s / seconds),
        "flush_floor_us": round(floor.alone.as_nanos() as f64 / 1e3),
        "flush_floor_all_us": round(floor.of_all.as_nanos() as f64 / 1e3),
        "p50_over_floor": round(us(0.5) / (floor.alone.as_nanos() as f64 / 1e3)),
        "rss_mib_start": start.resident_mib,
        "rss_mib_end": end.resident_mib,
    });
    for hop in &after.hops {
        let us = |time: Duration| time.as_micros() as u64;
        report[format!("hop_{}_us", hop.name)] = serde_json::json!([us(hop.p50), us(hop.p99)]);
    }
    if let Some((p50, p99)) = after.why_slow() {
        report["slow"] = serde_json::json!([p50.name, p99.name]);
    }
    report
}

/// The percentiles of the report are those of the lag.
fn measure_apply_lag(
    args: &Args,
    load: &mut Load,
    lag: &ApplyLag,
    burst: u32,
) -> serde_json::Value {
    lag.measure(load, burst, args.warm_up);
    let (before, begin) = (load.status().remove(0), Instant::now());
    let lags = lag.measure(load, burst, args.seconds);
    let (after, seconds) = (load.status().remove(0), begin.elapsed().as_secs_f64());
    serde_json::json!({
        "nodes": args.nodes,
        "payload": args.payload,
        "inflight": args.inflight,
        "burst": burst,
        "failed": load.writes.failed,
        "leader_changes": after.term - before.term,
        "seconds": round(seconds),
        "flush_backend": after.flush_backend,
        "ops_per_s": round(load.writes.count() as f64 / seconds),
        "write_p50_us": round(load.writes.us(0.5)),
        "samples": lags.count(),
        "p50_us": round(lags.us(0.5)),
        "p90_us": round(lags.us(0.9)),
        "p99_us": round(lags.us(0.99)),
    })
}

/// Opens the ports for clients. Each measurement has a new client.
fn serve_clients(args: &Args, cluster: &Cluster) {
    args.prepare(cluster);
    let options = ServeOptions::new().max_in_flight(args.inflight);
    let serve = |at| match args.groups {
        1 => cluster.node(at).serve("127.0.0.1:0", &options),
        _ => cluster.host(at).serve("127.0.0.1:0", &options, |_| true),
    };
    let servers = (0..args.nodes as usize).map(|at| serve(at).expect("a free port"));
    let servers = Vec::from_iter(servers);
    let mut client = Command::new(std::env::current_exe().expect("this program"));
    client.args(std::env::args_os().skip(1)).args(
        servers
            .iter()
            .map(|it| format!("--connect={}", it.local_addr())),
    );
    print_reports(args, || measure_client(&mut client, cluster));
}

/// Starts the client's process, and completes its report. The CPU time is that of both processes.
fn measure_client(client: &mut Command, cluster: &Cluster) -> serde_json::Value {
    let mut client = client
        .stdout(Stdio::piped())
        .spawn()
        .expect("the client starts");
    let mut lines = BufReader::new(client.stdout.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok);
    lines.next().expect("the client ends its warm-up");
    let (cpu, before) = (cpu_seconds(), cluster.leader().status());
    let mut report: serde_json::Value = lines
        .next()
        .and_then(|line| line.parse().ok())
        .expect("the client reports");
    let number = |name: &str| report[name].as_f64().unwrap_or(f64::NAN);
    let cpu_cores = (cpu_seconds() - cpu) / number("seconds") + number("client_cpu_cores");
    let after = cluster.leader().status();
    report["cpu_s_per_1k_ops"] = ((cpu_cores / number("ops_per_s") * 1e8).round() / 1e5).into();
    report["cpu_cores"] = round(cpu_cores).into();
    report["leader_changes"] = (after.term - before.term).into();
    report["flush_backend"] = after.flush_backend.into();
    report["applied"] = after.applied.into();
    client.wait().expect("the client ends");
    report
}

/// Prints a line after the warm-up, and the report after the measurement.
fn run_client(args: &Args) {
    let (addresses, inflight) = (&args.connect, args.inflight / args.groups as usize);
    let mut load = match args.groups {
        1 => RemoteLoad::new(addresses, args.payload, inflight, args.single_calls),
        groups => {
            RemoteLoad::on_groups(addresses, groups, args.payload, inflight, args.single_calls)
        }
    };
    let mut run = |time| {
        load.writes = Default::default();
        let (cpu, start) = (cpu_seconds(), Instant::now());
        while start.elapsed() < time {
            load.poll();
        }
        (cpu_seconds() - cpu, start.elapsed().as_secs_f64())
    };
    run(args.warm_up);
    println!("warm");
    let (cpu_s, seconds) = run(args.seconds);
    let us = |quantile| round(load.writes.us(quantile));
    let report = serde_json::json!({
        "nodes": args.nodes,
        "payload": args.payload,
        "inflight": args.inflight,
        "groups": args.groups,
        "single_calls": args.single_calls,
        "sessions": true,
        "busy": load.writes.busy,
        "failed": load.writes.failed,
        "seconds": round(seconds),
        "ops_per_s": round(load.writes.count() as f64 / seconds),
        "p50_us": us(0.5),
        "p99_us": us(0.99),
        "p999_us": us(0.999),
        "client_cpu_cores": round(cpu_s / seconds),
    });
    println!("{report}");
}

fn print(args: &Args, report: &serde_json::Value) {
    if args.json {
        println!("{report}");
    } else {
        for (name, value) in report.as_object().expect("an object") {
            println!("{name:20} {value}");
        }
    }
}

fn refuse(problem: String) -> ! {
    Args::command()
        .error(ErrorKind::ValueValidation, problem)
        .exit()
}

fn round(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

/// The reads, writes and flushes that the device of `dir` has completed for any process, if /sys
/// provides them.
fn device_requests(dir: &Path) -> Option<u64> {
    let device = rustix::fs::stat(dir).ok()?.st_dev;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat")).ok()?;
    let field = |at| stat.split_whitespace().nth(at)?.parse::<u64>().ok();
    [0, 4, 15].into_iter().map(field).sum()
}

/// Anonymous memory of this process. Mapped files, which are page cache, are not included.
fn resident_mib() -> Option<u64> {
    Some(own_kib()).filter(|kib| *kib > 0).map(|kib| kib / 1024)
}
