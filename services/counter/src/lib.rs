//! Replicated 64-bit counters: a server for any Redis client.
//!
//! [`run`] is the whole program. `ringraft-counter serve` runs one node of a cluster, and
//! `ringraft-counter cluster` three of them on this machine; see `--help`. Without arguments the
//! program runs a demo: three nodes in this process under load, whose leader is killed halfway.
//!
//! Read `machine` first (the replicated state, with `keyspace` for its lifetimes), then `server`
//! (the path of a request), `connection` and `commands`. `members` and `administration` change the
//! members of the cluster, and `script` runs Lua.

mod access;
mod administration;
mod answer;
#[cfg(feature = "bench")]
#[doc(hidden)]
pub mod bench;
mod client;
mod cluster;
mod commands;
mod connection;
mod demo;
mod encoding;
mod errors;
mod guard;
mod help;
mod info;
mod join;
mod keyspace;
mod limits;
mod listing;
mod local;
mod log_clock;
mod machine;
#[cfg(any(test, feature = "fuzzing"))]
mod machine_check;
mod members;
mod operations;
mod own_node;
mod pattern;
mod reply;
mod reservations;
mod resp;
mod saves;
mod script;
mod server;
mod servers;
mod shard;
mod skew;
mod store;
mod syntax;
mod table;
mod transaction;
mod trim;
mod unsupported;

/// The parser of requests, and checks of the state machine and of scripts, for the fuzz targets.
/// Not part of the interface.
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing {
    pub use crate::machine_check::check_entries;
    pub use crate::resp::{MAX_ARGS, Parser, ProtocolError, number};

    /// Runs scripts, each with its arguments, and checks their replies and entries.
    pub fn check_scripts(scripts: &[Vec<&[u8]>], resp3: bool) {
        let mut machine = crate::machine::Counters::default();
        crate::script::check::check_scripts(&mut machine, scripts, resp3);
    }
}

use std::io::{self, Write};
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{ArgGroup, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use common::event_loop::Exit;
use common::log::{Log, LogOptions};
use common::monitor::{Endpoint, Monitor, MonitorOptions};
use common::pod::{Pod, PodOptions};
use common::process;
use common::quota::{self, Limit};
use common::secrets::Secrets;
use common::start::{open_endpoint, wait_for_names};
use common::timing::{Timing, parse_catch_up_bytes};
use common::watchdog::Watchdog;
use ringraft::error::StartError;
use ringraft::options::{Flush, Guard, IdleStrategy, Lease, Threads};
use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Builder, Member, Node, NodeId};
use tracing::Level;

use crate::server::{Server, Started};

#[derive(Parser)]
#[command(
    about = "Replicated 64-bit counters for any Redis client. Without a command, runs a demo: \
    three nodes in one process under load, whose leader is killed halfway"
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Action>,
    #[command(flatten, next_help_heading = "Demo")]
    demo: DemoArgs,
    #[command(flatten, next_help_heading = "Logging")]
    log: LogOptions,
}

#[derive(Args)]
struct DemoArgs {
    /// Duration of the load, in seconds.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(2..=3600))]
    seconds: u64,
    /// Where to create the data directories, which are removed at the end.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Action {
    /// Run three servers on this machine until Ctrl-C, and print commands to try.
    Cluster(cluster::ClusterArgs),
    /// Run one node of a cluster.
    Serve(Box<ServeArgs>),
}

// The headings of `serve --help`.
const MEMBERSHIP: &str = "Membership";
const NETWORK: &str = "Network";
const RAFT: &str = "Raft and threads";
const STORAGE: &str = "Log and snapshots";
const CLIENTS: &str = "Client limits";

#[derive(Args)]
#[command(group = ArgGroup::new("found or join").args(["members", "join", "pod"]).required(true))]
struct ServeArgs {
    /// The id of this node: 1 or higher, and unique in the cluster.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..), required = false,
        required_unless_present = "pod", conflicts_with = "pod",
        default_value_if("pod", ArgPredicate::IsPresent, "1"))]
    id: u32,
    /// Data directory; created on the first start. Only one process may use it.
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// For the servers that `cluster` starts.
    #[arg(long, hide = true)]
    stop_at_end_of_input: bool,

    /// The initial members, which bootstrap the cluster; identical on each of them:
    /// `ID=RAFT_HOST:PORT/CLIENT_HOST:PORT`, separated by commas. With --follow-list, the desired
    /// members.
    #[arg(long, help_heading = MEMBERSHIP, value_name = "LIST", value_delimiter = ',',
        value_parser = parse_member)]
    members: Vec<MemberArg>,
    /// Change the membership by editing --members: once a majority has been restarted with a new
    /// list, the leader adds, removes and moves members. A node that has lost its directory rejoins
    /// automatically. Set it on every node.
    #[arg(long, help_heading = MEMBERSHIP)]
    follow_list: bool,
    /// The ids of the members that receive the log without voting; identical on each node.
    #[arg(long, help_heading = MEMBERSHIP, value_name = "ID", value_delimiter = ',',
        requires = "members")]
    learners: Vec<u32>,
    /// Join a running cluster, instead of --members: `RAFT_HOST:PORT` of some of its nodes,
    /// separated by commas. This node waits until `RAFT ADD` or `RAFT REPLACE` names it.
    #[arg(long, help_heading = MEMBERSHIP, value_name = "PEERS", value_delimiter = ',',
        requires = "addr", conflicts_with_all = ["members", "learners", "rejoin"],
        value_parser = parse_addr)]
    join: Vec<String>,
    /// With --join: the addresses of this node for peers and for clients.
    #[arg(long, help_heading = MEMBERSHIP, value_name = "RAFT_HOST:PORT/CLIENT_HOST:PORT",
        requires = "join", value_parser = parse_addrs)]
    addr: Option<Addrs>,
    /// Rejoin under the same id with an empty data directory, after the old one was lost
    /// permanently. A majority of the voters must run without this node, and no process may use a
    /// copy of the old directory. Has no effect if the directory is not empty. Needs all other
    /// members in a group that has its initial members and no seats yet (docs/upgrading.md).
    #[arg(long, help_heading = MEMBERSHIP)]
    rejoin: bool,
    #[command(flatten, next_help_heading = "Kubernetes")]
    pod_options: PodOptions,
    #[arg(skip)]
    own_pod: Option<Pod>,

    /// Where to listen for peers, if not on RAFT_HOST:PORT. `0.0.0.0:PORT` listens on all
    /// interfaces.
    #[arg(long, help_heading = NETWORK, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Where to listen for clients, if not on CLIENT_HOST:PORT.
    #[arg(long, help_heading = NETWORK, value_name = "HOST:PORT")]
    listen_clients: Option<String>,
    #[command(flatten, next_help_heading = NETWORK)]
    metrics: MonitorOptions,
    #[command(
        flatten,
        next_help_heading = "Peer security (changed files are reloaded)"
    )]
    guard: guard::GuardArgs,
    #[command(
        flatten,
        next_help_heading = "Client security (changed files are reloaded)"
    )]
    access: access::AccessArgs,

    /// A follower campaigns after hearing nothing from a leader for one to two times this long.
    #[arg(long, help_heading = RAFT, value_name = "TIME", default_value = "1000ms",
        value_parser = humantime::parse_duration)]
    election_timeout: Duration,
    /// Enable leader leases, used by `READMODE lease`. The value is the maximum clock drift of any
    /// node, in parts per million; it must be the same on every node.
    #[arg(long, help_heading = RAFT, value_name = "PPM", num_args = 0..=1,
        default_missing_value = "10000")]
    lease: Option<u32>,
    /// How the stages of the node are distributed over threads.
    #[arg(long, help_heading = RAFT, value_name = "LAYOUT", value_enum,
        default_value_t = ThreadsArg::Auto,
        default_value_if("cores", ArgPredicate::IsPresent, "per-stage"))]
    threads: ThreadsArg,
    /// Pin the threads of consensus, append, network, apply and reply to these cores, in this
    /// order; a shorter list starts over. Implies `--threads per-stage`.
    #[arg(long, help_heading = RAFT, value_name = "CORE,...", value_delimiter = ',')]
    cores: Vec<usize>,
    /// What the threads of the stages and the thread of the clients do without work.
    #[arg(long, help_heading = RAFT, value_name = "STRATEGY", value_enum,
        default_value_t = IdleArg::Auto)]
    idle: IdleArg,
    /// Never pause between batches, which a leader otherwise does while a CPU quota keeps stalling
    /// it.
    #[arg(long, help_heading = RAFT)]
    no_batch_pause: bool,
    /// Keep the cluster from switching to a later version of the commands, so that a downgrade
    /// stays possible. Version 1 adds lifetimes and the listing of keys. Version 2 adds scripts,
    /// MSET, GETDEL, GETEX, RENAME and the quota, and keeps absolute times right after a wrong
    /// clock.
    #[arg(long, help_heading = RAFT, value_name = "VERSION")]
    max_command_version: Option<u16>,

    /// How log writes are flushed to disk.
    #[arg(long, help_heading = STORAGE, value_name = "BACKEND", value_enum,
        default_value_t = FlushArg::Auto)]
    flush: FlushArg,
    /// Never flush: a power cut may lose acknowledged writes. For tests only.
    #[arg(long, help_heading = STORAGE, conflicts_with = "flush")]
    no_sync: bool,
    /// Size of a log segment in MiB, from 4 to 4096. Segments are preallocated [default: 64, or
    /// less under `ulimit -v`]
    #[arg(long, help_heading = STORAGE, value_name = "MIB",
        value_parser = clap::value_parser!(u64).range(4..=4096))]
    segment_mib: Option<u64>,
    /// Take a snapshot after applying this many bytes of the log. 0 turns off snapshots by size,
    /// and those for a quick restart [default: 268435456, or less under `ulimit -v`]
    #[arg(long, help_heading = STORAGE, value_name = "BYTES")]
    snapshot_every_bytes: Option<u64>,
    /// Take a snapshot after this time, if anything was applied: seconds, or with a unit as in
    /// `10m`. 0 turns off snapshots by time.
    #[arg(long, help_heading = STORAGE, value_name = "TIME", default_value = "0",
        value_parser = parse_time)]
    snapshot_every: Duration,
    /// Rate limit for writing and sending snapshots, in bytes per second. 0: unlimited.
    #[arg(long, help_heading = STORAGE, value_name = "BYTES", default_value_t = 0)]
    snapshot_bytes_per_second: u64,
    /// Entries that log compaction keeps before the newest snapshot, for followers that lag a
    /// little. Their size is also bounded by --snapshot-every-bytes.
    #[arg(long, help_heading = STORAGE, value_name = "COUNT", default_value_t = 64 << 10)]
    trailing_entries: u64,
    /// Maximum extra log that a leader keeps for a follower that is receiving a snapshot [default:
    /// 4 GiB]
    #[arg(long, help_heading = STORAGE, value_name = "BYTES", value_parser = parse_catch_up_bytes)]
    catch_up_bytes: Option<u64>,
    /// Interval between scrubs, which read log and snapshots to detect corruption. 0: never.
    #[arg(long, help_heading = STORAGE, value_name = "TIME", default_value = "1h",
        value_parser = parse_time)]
    scrub_every: Duration,

    /// Maximum number of clients; further ones are rejected. The limit of open files may lower it:
    /// the node reserves 80 descriptors and 4 for each member beyond five, but at most half of all.
    #[arg(long, help_heading = CLIENTS, value_name = "COUNT",
        default_value_t = limits::MAX_CLIENTS as u64,
        value_parser = clap::value_parser!(u64).range(1..=limits::MAX_CLIENTS as u64))]
    max_clients: u64,
    /// Maximum memory for the buffers of all clients. Above it, the client with the largest buffers
    /// is disconnected [default: a sixth of the memory, and at most 512 MiB]
    #[arg(long, help_heading = CLIENTS, value_name = "BYTES",
        value_parser = clap::value_parser!(u64).range(limits::MIN_CLIENT_MEMORY..))]
    client_memory: Option<u64>,
    /// Maximum size of the keys, as in `512mb`; 0 for no limit. At the lowest limit of all members,
    /// writes that create a key are refused [default: RINGRAFT_MAX_MEMORY, or a third of the memory
    /// beyond 64 MiB]
    #[arg(long, help_heading = CLIENTS, value_name = "SIZE", value_parser = quota::parse_bytes)]
    maxmemory: Option<u64>,
}

impl ServeArgs {
    /// Takes the id and the members from --pod, if that was given. All pods have the ports on which
    /// this one listens.
    fn take_pod(&mut self) -> Result<(), String> {
        let Some(pod) = self.pod_options.load(&self.data)? else {
            return Ok(());
        };
        let (raft, client) = self.pod_ports()?;
        let member = |(id, host)| parse_member(&format!("{id}={host}:{raft}/{host}:{client}"));
        self.members = pod.hosts().map(member).collect::<Result<_, _>>()?;
        (self.id, self.own_pod) = (pod.id(), Some(pod));
        Ok(())
    }

    /// Returns the pod's ports: for peers, and for clients.
    fn pod_ports(&self) -> Result<(u16, u16), &'static str> {
        let port = |addr: &Option<String>| addr.as_ref()?.rsplit_once(':')?.1.parse().ok();
        let ports = port(&self.listen).zip(port(&self.listen_clients));
        ports.ok_or(
            "--pod needs --listen and --listen-clients, such as 0.0.0.0:7100 and 0.0.0.0:6379",
        )
    }

    fn check_cores(&self) -> Result<(), String> {
        if self.cores.len() > 5 {
            return Err("--cores takes at most five cores, one for each stage".into());
        }
        if self.cores.is_empty() || matches!(self.threads, ThreadsArg::PerStage) {
            return Ok(());
        }
        Err("--cores needs --threads per-stage; pin another layout with taskset".into())
    }

    /// The addresses of this node.
    fn own_addrs(&self) -> Result<&Addrs, String> {
        let id = self.id;
        let ids: Vec<u32> = self.members.iter().map(|member| member.id).collect();
        if let Some(unknown) = self.learners.iter().find(|learner| !ids.contains(learner)) {
            return Err(format!("--learners {unknown} is not in --members"));
        }
        let listed = self.members.iter().find(|member| member.id == id);
        let own = listed.map(|member| &member.addrs).or(self.addr.as_ref());
        own.ok_or_else(|| {
            format!("--id {id} is not in --members; a node that joins a cluster has --join and --addr instead")
        })
    }

    fn timing(&self) -> Timing {
        Timing {
            election_timeout: Some(self.election_timeout),
            snapshot_bytes_per_second: Some(self.snapshot_bytes_per_second)
                .filter(|rate| *rate > 0),
            catch_up_bytes: self.catch_up_bytes,
        }
    }

    fn builder(&self, own: &Addrs) -> Builder {
        let id = NodeId(self.id);
        let members = self.members.iter().map(|member| {
            let (id, raft) = (NodeId(member.id), &member.addrs.raft);
            if self.learners.contains(&member.id) {
                Member::learner(id, raft)
            } else {
                Member::voter(id, raft)
            }
        });
        let mut node = if self.join.is_empty() {
            Node::builder(id, &self.data, members.collect())
        } else {
            Node::builder(id, &self.data, Vec::new()).addr(&own.raft)
        };
        node = match &self.own_pod {
            Some(pod) => pod.apply(node).cluster(pod.cluster_name()),
            None => node.follow_list(self.follow_list),
        };
        if let Some(listen) = &self.listen {
            node = node.listen(listen);
        }
        let threads = match self.threads {
            ThreadsArg::Auto => Threads::Auto,
            ThreadsArg::SeparateApply => Threads::SeparateApply,
            ThreadsArg::Shared | ThreadsArg::Driven => Threads::Shared,
            ThreadsArg::PerStage => Threads::PerStage {
                cores: self.cores.clone(),
            },
        };
        node = node.idle(self.idle.strategy());
        if self.no_batch_pause {
            node = node.batch_pause(false);
        }
        if let Some(version) = self.max_command_version {
            node = node.max_version(version);
        }
        let flush = match (self.no_sync, self.flush) {
            (true, _) => Flush::Never,
            (_, FlushArg::Auto) => Flush::Auto,
            (_, FlushArg::IoUring) => Flush::IoUring,
            (_, FlushArg::Thread) => Flush::Thread,
        };
        let mut node = common::capacity::fit_log(node, limits::MAX_ENTRY_BYTES);
        if let Some(mib) = self.segment_mib {
            node = node.segment_bytes(mib << 20);
        }
        if let Some(bytes) = self.snapshot_every_bytes {
            node = node.snapshot_every_bytes((bytes > 0).then_some(bytes));
        }
        self.timing()
            .apply(node)
            .threads(threads)
            .flush(flush)
            .lease(self.lease.map(Lease::with_max_clock_drift_ppm))
            .rejoin_with_empty_dir(self.rejoin)
            .max_entry_bytes(limits::MAX_ENTRY_BYTES)
            .snapshot_every((!self.snapshot_every.is_zero()).then_some(self.snapshot_every))
            .quick_restart(self.snapshot_every_bytes != Some(0))
            .trailing_entries(self.trailing_entries)
            .scrub_every((!self.scrub_every.is_zero()).then_some(self.scrub_every))
    }
}

/// Parses seconds, or a duration with units.
fn parse_time(text: &str) -> Result<Duration, humantime::DurationError> {
    match text.parse() {
        Ok(seconds) => Ok(Duration::from_secs(seconds)),
        Err(_) => humantime::parse_duration(text),
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum ThreadsArg {
    /// `driven` on fewer than 8 cores, otherwise `per-stage`, or `separate-apply` if threads park;
    /// unless RINGRAFT_THREADS is set.
    Auto,
    /// The thread that serves the clients also runs all stages.
    Driven,
    /// One thread for consensus, log and network, and one for the state machine.
    SeparateApply,
    /// One thread for all stages.
    Shared,
    /// A thread for each stage.
    PerStage,
}

impl ThreadsArg {
    fn is_driven(self) -> bool {
        match self {
            Self::Auto => {
                matches!(Threads::from_env(), Ok(None))
                    && Threads::for_this_machine() == Threads::SeparateApply
            }
            Self::Driven => true,
            Self::SeparateApply | Self::Shared | Self::PerStage => false,
        }
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum IdleArg {
    /// Poll while a step of a command is expected, and sleep otherwise.
    Auto,
    /// Sleep until woken.
    Park,
    /// Keep polling, and let other threads run in between.
    Yield,
    /// Keep polling. Only for threads that have a core each.
    Spin,
}

impl IdleArg {
    fn strategy(self) -> IdleStrategy {
        match self {
            Self::Auto => IdleStrategy::Auto,
            Self::Park => IdleStrategy::Park,
            Self::Yield => IdleStrategy::Yield,
            Self::Spin => IdleStrategy::Spin,
        }
    }
}

#[derive(Clone, Copy, ValueEnum)]
enum FlushArg {
    /// io_uring where the kernel allows it, otherwise a thread.
    Auto,
    /// io_uring only.
    IoUring,
    /// A thread calls fdatasync.
    Thread,
}

/// Where the other nodes reach a node, and where the clients do.
#[derive(Clone, Debug)]
struct Addrs {
    raft: String,
    client: String,
}

/// A member as given on the command line.
#[derive(Clone, Debug)]
struct MemberArg {
    id: u32,
    addrs: Addrs,
}

fn parse_member(text: &str) -> Result<MemberArg, String> {
    let Some((id, addrs)) = text.split_once('=') else {
        return Err(format!(
            "{text:?} does not have the form ID=RAFT_HOST:PORT/CLIENT_HOST:PORT"
        ));
    };
    let id = id.parse().map_err(|_| format!("{id:?} is not a node id"))?;
    let addrs = parse_addrs(addrs)?;
    Ok(MemberArg { id, addrs })
}

fn parse_addrs(text: &str) -> Result<Addrs, String> {
    let Some((raft, client)) = text.split_once('/') else {
        return Err(format!(
            "{text:?} does not have the form RAFT_HOST:PORT/CLIENT_HOST:PORT"
        ));
    };
    let (raft, client) = (parse_addr(raft)?, parse_addr(client)?);
    Ok(Addrs { raft, client })
}

fn parse_addr(text: &str) -> Result<String, String> {
    let port = text
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok());
    match port {
        Some(_) => Ok(text.into()),
        None => Err(format!("{text:?} does not have the form HOST:PORT")),
    }
}

/// Runs the program with the arguments of this process, and returns its exit code. `program` is its
/// name in `--version` and in error messages.
///
/// Call it once, from `main`: it installs signal handlers and the global `tracing` subscriber, and
/// it exits the process after `--help` or an invalid argument.
pub fn run(program: &'static str) -> ExitCode {
    run_with_version(program, env!("CARGO_PKG_VERSION"))
}

/// Like [`run`], with the text that `--version` prints after the name.
pub fn run_with_version(program: &'static str, version: &'static str) -> ExitCode {
    let mut command = Cli::command()
        .name(program)
        .version(version)
        .mut_arg("log", |arg| arg.global(true))
        .mut_arg("log_format", |arg| arg.global(true));
    let mut cli = Cli::from_arg_matches(&command.get_matches_mut())
        .unwrap_or_else(|error| error.format(&mut command).exit());
    if cli.command.is_some() {
        common::memory::map_large_buffers();
        common::memory::limit_arenas();
    }
    // The demonstration kills a leader on purpose, and tells its own story.
    let level = cli.command.as_ref().map_or(Level::ERROR, |_| Level::INFO);
    cli.log.run(program, level, |log| {
        let done = match &mut cli.command {
            None => demo::run(cli.demo.seconds, cli.demo.data.as_deref()),
            Some(Action::Cluster(args)) => cluster::run(args, cli.demo.data.as_deref()),
            Some(Action::Serve(args)) => serve(args, log),
        };
        done.map_err(|error| error.to_string())
    })
}

fn serve(args: &mut ServeArgs, log: &Log) -> Result<(), Box<dyn std::error::Error>> {
    let stop = process::handle_signals()?;
    if args.stop_at_end_of_input {
        cluster::stop_at_end_of_input(stop.clone())?;
    }
    args.take_pod()?;
    if args.no_sync {
        log.line("WARNING: --no-sync disables flushing; a power cut may lose acknowledged writes");
    }
    let own = args.check_cores().and_then(|()| args.own_addrs());
    let own = own.unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "{error}");
        std::process::exit(2);
    });
    let monitoring = args
        .metrics
        .addr()
        .map_or(0, |_| Endpoint::MAX_DESCRIPTORS as u64);
    let open_files = process::max_open_files().map(|limit| limit.saturating_sub(monitoring));
    let max_clients = limits::max_clients(
        open_files,
        args.members.len().max(limits::MIN_MEMBERS) - 1,
        args.max_clients as usize,
    )?;
    args.timing().log();
    let own_limit = Limit::load(args.maxmemory, limits::STATE_COPIES)?;
    let guard = args.guard.load()?;
    let access = args.access.load()?;
    tracing::info!("protection: {}", access.describe(&guard));
    let mut secrets = Secrets::new(&guard);
    access.add_to(&mut secrets);
    let _watcher = secrets.watch()?;
    let clients_at = args.listen_clients.as_ref().unwrap_or(&own.client);
    let peers_at = args.listen.as_ref().unwrap_or(&own.raft);
    let metrics = open_endpoint(args.metrics.addr(), &stop)?;
    if !wait_for_names([peers_at, clients_at], &stop) {
        return Ok(());
    }
    let client_addr = clients_at
        .to_socket_addrs()
        .map_err(|error| format!("resolving the client address {clients_at}: {error}"))?
        .next()
        .ok_or_else(|| format!("the client address {clients_at} resolves to nothing"))?;
    let client_memory = (args.client_memory)
        .unwrap_or_else(|| limits::default_client_memory(common::capacity::memory_bytes()));
    let limits = limits::Limits {
        max_clients,
        client_memory: usize::try_from(client_memory).unwrap_or(usize::MAX),
        max_entry_bytes: limits::MAX_ENTRY_BYTES,
    };
    let bootstraps_with_all = common::start::bootstraps_with_all()?;
    let Some(started) = start(args, own, &guard, bootstraps_with_all, &stop, log)? else {
        return Ok(());
    };
    let (node, clock) = (started.node.clone(), started.clock.clone());
    let usage = started.usage.clone();
    // No other server depends on this loop, so the node may lead while it hangs.
    let watchdog = Watchdog::start(args.timing(), None);
    if let Some(endpoint) = &metrics {
        Monitor::new(&node, &args.data, &guard, access.tls())
            .with_usage(&usage)
            .with_liveness(watchdog.liveness())
            .report(endpoint);
    }
    let _scaler = match &args.own_pod {
        Some(pod) => pod.follow(&node, args.pod_ports()?.0)?,
        None => None,
    };
    // Most elections complete within two or three election timeouts.
    let retry_timeout = args.election_timeout * 5;
    let (mut server, mut event_loop) =
        Server::bind(started, client_addr, retry_timeout, limits, access)
            .map_err(|error| format!("listening for clients on {client_addr}: {error}"))?;
    tracing::info!(node = args.id, "clients accepted on {client_addr}");
    if let (Some(contact), []) = (args.join.first(), &node.members().list[..]) {
        let (id, raft) = (args.id, &own.raft);
        tracing::info!(
            node = id,
            "waiting to be added: ringraft admin --peers {contact} add {id} {raft}"
        );
    }
    let addr = own.client.clone();
    spawn("register", &node, move |node| {
        administration::register(node, &addr)
    })?;
    clock.measure(&node); // Before the first stale read.
    spawn("log clock", &node, move |node| clock.maintain(node))?;
    spawn("quota", &node, move |node| {
        administration::maintain_quota(node, own_limit, &usage)
    })?;
    process::notify_ready();
    event_loop.set_watchdog(watchdog);
    event_loop.set_idle(args.idle.strategy());
    let end = event_loop.run(&mut server, &stop)?;
    let left = server.finish(event_loop);
    match end {
        Exit::Requested => {
            tracing::info!(node = args.id, "node shut down");
            Ok(left?)
        }
        Exit::Fault(fault) => Err(format!("node {} stopped: {fault}", args.id).into()),
    }
}

/// Starts a thread whose work ends when the node stops.
fn spawn(name: &str, node: &Node, work: impl FnOnce(&Node) + Send + 'static) -> io::Result<()> {
    let (thread, node) = (std::thread::Builder::new().name(name.into()), node.clone());
    thread.spawn(move || work(&node)).map(drop)
}

/// Starts the node. A directory knows its cluster, and a new one asks the servers of --join; `None`
/// if `stop` was set meanwhile.
fn start(
    args: &ServeArgs,
    own: &Addrs,
    guard: &Guard,
    bootstraps_with_all: bool,
    stop: &AtomicBool,
    log: &Log,
) -> Result<Option<Started>, StartError> {
    let builder = || {
        args.builder(own)
            .guard(guard.clone())
            .found_with_all(bootstraps_with_all)
    };
    let start = |builder: Builder| {
        let counters = machine::Counters::default();
        let (key_counts, clock) = (counters.counts(), counters.clock());
        let (usage, advisory_locks) = (counters.usage(), counters.advisory_locks());
        let machine = Sessions::new(counters, SessionLimits::default());
        let sessions = machine.metrics();
        let (node, driver) = if args.threads.is_driven() {
            let (node, driver) = builder.driven().start(machine)?;
            (node, Some(driver))
        } else {
            (builder.start(machine)?, None)
        };
        Ok(Started {
            node: node.framed(),
            driver,
            sessions,
            key_counts,
            clock,
            usage,
            advisory_locks,
        })
    };
    match start(builder()) {
        Err(StartError::Config {
            option: "cluster", ..
        }) => {}
        started => return started.map(Some),
    }
    let Some(cluster) = join::cluster_of(&args.join, guard, stop, log) else {
        return Ok(None);
    };
    start(builder().cluster(cluster)).map(Some)
}
