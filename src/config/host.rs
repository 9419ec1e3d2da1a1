//! The options of a host: what a process has once for all its groups.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use net::Guard;
use storage::HostIdentity;

use crate::config::check::{address_problem, hash, refuse};
use crate::error::StartError;
use crate::types::NodeId;
use crate::util::rate_limit::Budgets;

/// Bytes of a cluster's name, at most.
const MAX_NAME: usize = 64;
const CONNECTION_TIMEOUTS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(60)..=Duration::from_secs(3600);

/// Which threads run the stages of all groups. Time limits, snapshots and transfers have three more threads, which sleep most of
/// the time.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Threads {
    /// [`PerStage`](Threads::PerStage) from 8 cores on, [`SeparateApply`](Threads::SeparateApply) below.
    #[default]
    Auto,
    /// One thread for consensus, append and network, one for the state machine (apply), and one for wakers and callbacks
    /// (reply). User code runs on the latter two only: however long it takes, heartbeats, votes and acknowledgements continue.
    SeparateApply,
    /// One thread for all stages. **Only for user code that is always short**: the node sends no heartbeat while `apply`,
    /// `query`, `snapshot` (capturing, not writing), `leader_start`, a callback, a waker or a `notify` runs, and a leader loses
    /// its leadership if one of them takes an election timeout. Saves the handover to the apply thread (docs/performance.md has
    /// the figures). A driven node ([`Node::start_driven`](crate::Node::start_driven)) always runs like this, on the embedder's
    /// thread.
    Shared,
    /// A thread each for consensus, append, network, apply and reply.
    PerStage {
        /// Cores to pin the threads to, in that order, starting over when there are fewer cores than threads. Empty: not
        /// pinned.
        cores: Vec<usize>,
    },
}

/// How a thread idles when none of its stages has work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum IdleStrategy {
    /// Polls without pause: only for threads with a core of their own.
    Spin,
    /// Polls, and yields to other threads in between.
    Yield,
    /// Yields for the `grace` period after the last work, then sleeps until woken. A longer grace saves wake-ups (tens of
    /// microseconds each on a sleeping core) and costs that much CPU time after every burst. A thread with only occasional work
    /// (not all of its last four sleeps were shorter than 1 ms) sleeps at once. So does one whose core other threads have recently kept
    /// busy, and on fewer than four cores the thread of the connections.
    Park {
        /// How long to yield before sleeping.
        grace: Duration,
    },
}

/// How log entries are made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Flush {
    /// io_uring where the kernel and the container allow it, otherwise [`Thread`](Flush::Thread).
    #[default]
    Auto,
    /// io_uring; the node does not start without it.
    IoUring,
    /// A thread that calls `fdatasync`.
    Thread,
    /// **Never: a power failure may lose acknowledged entries.** For tests and measurements only.
    Never,
}

/// The options of a [`Host`](crate::Host), which a process has once for all its groups. Start from [`HostConfig::new`].
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// The id of this node.
    pub id: NodeId,
    /// The data directory, created if missing; used by one process at a time. A relative path is resolved when the node starts.
    /// The number of open files has a limit that does not depend on the log's length
    /// ([`Config::max_descriptors`](crate::Config::max_descriptors)). Each segment is one memory mapping, so the system's limit
    /// on those (`vm.max_map_count`, 65,530 on Linux) limits the log, to 4 TiB by default.
    pub data_dir: PathBuf,
    /// The address (`host:port`) at which the other nodes reach this one.
    pub addr: String,
    /// The address to listen on for peers, if it differs from the one at which they reach this node: `0.0.0.0:7101` or
    /// `[::]:7101` for every interface, the address inside a container, or one behind a forwarded port. The nodes need not agree
    /// on it. Default: `None`, the addresses to which this member's own `addr` resolves on this machine. On Debian the host's own
    /// name resolves to `127.0.1.1`, which other machines cannot reach; the node logs a warning.
    pub listen: Option<String>,
    /// The name of the cluster, of at most 64 bytes, the same on every node. Nodes of different clusters refuse each other, and a
    /// directory belongs to one cluster. Default: empty. [`Node::start`](crate::Node::start) then derives an id from the members
    /// that found the cluster, and the directory keeps it; the log shows it as `cluster=0x…`, which is accepted here like a name.
    /// [`Host::start`](crate::Host::start) needs a name.
    pub cluster: String,
    /// A connection on which a peer has sent nothing for this long, or taken nothing, is closed, and dialed again. Pings keep an
    /// idle one open. A lost peer is dialed again within a sixth of this. Default: 3 s. Minimum: 60 ms. Maximum: 1 hour.
    pub connection_timeout: Duration,
    /// The longest message between two nodes, in bytes. At least twice as long as the longest entry, batch and append of any
    /// group; [`Node::start`](crate::Node::start) raises it to what its group needs. A message with a single entry always passes,
    /// since a leader with higher limits may have made it. Default: 4 MiB. Maximum: 1 GiB.
    pub max_message_bytes: usize,
    /// How the connections to the other nodes, and those of administration clients, are protected: by a shared key
    /// ([`Guard::shared_key`]), or by TLS ([`Guard::tls`], with the feature `tls`). Must be the same on every node. Default: not at all;
    /// keep the port inside a trusted network then.
    pub guard: Guard,
    /// Whether programs of operators may connect to the address of this host ([`admin`](crate::admin)): to ask for its status, and to
    /// change members and leaders. They are protected like the peers ([`guard`](HostConfig::guard)). Default: true.
    pub admin: bool,
    /// Which threads run the stages. Default: by the number of cores, with user code on threads of its own.
    pub threads: Threads,
    /// How the threads of the stages idle. Default: park after a grace period of 50 µs.
    pub idle: IdleStrategy,
    /// How log entries are made durable. Default: io_uring if available.
    pub flush: Flush,
    /// The highest rate, in bytes per second, at which snapshots are written and verified, and the highest at which they are sent to
    /// followers and into backups. Each bounds the sum over all groups, which take turns. Default: `None`, as fast as possible.
    pub snapshot_bytes_per_second: Option<u64>,
    /// The highest rate at which the scrubs of all groups together read, in bytes per second. Default: 2 MiB. Minimum: 1.
    pub scrub_bytes_per_second: u64,
}

impl HostConfig {
    /// A node that runs has dialed this one by then: it does so within half of the connection timeout.
    pub(crate) fn redial_time(&self) -> Duration {
        self.connection_timeout * 2 / 3
    }

    /// The defaults for node `id`, which the others reach at `addr` (`host:port`).
    pub fn new(id: NodeId, data_dir: impl Into<PathBuf>, addr: impl Into<String>) -> Self {
        Self {
            id,
            data_dir: data_dir.into(),
            addr: addr.into(),
            listen: None,
            cluster: String::new(),
            connection_timeout: Duration::from_secs(3),
            max_message_bytes: 4 << 20,
            guard: Guard::default(),
            admin: true,
            threads: Threads::Auto,
            idle: IdleStrategy::Park {
                grace: Duration::from_micros(50),
            },
            flush: Flush::Auto,
            snapshot_bytes_per_second: None,
            scrub_bytes_per_second: 2 << 20,
        }
    }

    /// Checks each option. The directory becomes an absolute path.
    pub(crate) fn checked(mut self) -> Result<Self, StartError> {
        if self.id.0 == 0 {
            refuse("id", "0 is not a node id; ids start at 1")?;
        }
        if let Some(problem) = address_problem(&self.addr) {
            refuse("addr", format!("{:?}: {problem}", self.addr))?;
        }
        self.check_listen()?;
        self.data_dir = self.absolute_dir()?;
        self.check_connections()?;
        self.check_rates()?;
        Ok(self)
    }

    pub(crate) fn budgets(&self) -> Arc<Budgets> {
        let (snapshots, scrubs) = (self.snapshot_bytes_per_second, self.scrub_bytes_per_second);
        Arc::new(Budgets::new(snapshots, scrubs))
    }

    /// The id by which nodes and directories know the cluster; `None` without a name.
    pub(crate) fn cluster_id(&self) -> Option<u64> {
        let id = self.cluster.strip_prefix("0x");
        let id = id.and_then(|id| u64::from_str_radix(id, 16).ok());
        (!self.cluster.is_empty()).then(|| id.unwrap_or_else(|| hash(&self.cluster)))
    }

    /// What the directory records. `unnamed`: the id of a new cluster without a name.
    pub(crate) fn identity(&self, unnamed: u64) -> HostIdentity {
        HostIdentity {
            cluster_id: self.cluster_id().unwrap_or(unnamed),
            cluster_name: self.cluster.clone(),
            node_id: self.id.0.into(),
        }
    }

    fn check_connections(&self) -> Result<(), StartError> {
        if self.cluster.len() > MAX_NAME {
            let problem = format!(
                "it has {} bytes, the maximum is {MAX_NAME}",
                self.cluster.len()
            );
            return refuse("cluster", problem);
        }
        if !CONNECTION_TIMEOUTS.contains(&self.connection_timeout) {
            let problem = format!(
                "{:?} is not within 60 ms and 1 hour",
                self.connection_timeout
            );
            return refuse("connection_timeout", problem);
        }
        if !(1 << 20..=1 << 30).contains(&self.max_message_bytes) {
            let problem = format!("{} is not within 1 MiB and 1 GiB", self.max_message_bytes);
            return refuse("max_message_bytes", problem);
        }
        Ok(())
    }

    fn check_listen(&self) -> Result<(), StartError> {
        let Some(listen) = &self.listen else {
            return Ok(());
        };
        let is_every_interface = matches!(listen.parse::<SocketAddr>(), Ok(addr) if addr.ip().is_unspecified() && addr.port() > 0);
        match address_problem(listen) {
            Some(problem) if !is_every_interface => {
                refuse("listen", format!("{listen:?}: {problem}"))
            }
            _ => Ok(()),
        }
    }

    fn absolute_dir(&self) -> Result<PathBuf, StartError> {
        if self.data_dir.as_os_str().is_empty() {
            refuse("data_dir", "it is empty; \".\" is the working directory")?;
        }
        std::path::absolute(&self.data_dir).map_err(|source| StartError::Io {
            what: format!(
                "finding the working directory, to which data_dir {} is relative",
                self.data_dir.display()
            ),
            source,
        })
    }

    fn check_rates(&self) -> Result<(), StartError> {
        if self.snapshot_bytes_per_second == Some(0) {
            return refuse(
                "snapshot_bytes_per_second",
                "0 is not a limit; None turns it off",
            );
        }
        if self.scrub_bytes_per_second == 0 {
            return refuse(
                "scrub_bytes_per_second",
                "a scrub at 0 would never end; scrub_every: None turns it off",
            );
        }
        Ok(())
    }
}
