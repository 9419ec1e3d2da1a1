//! The options of a host, which apply to the whole process and all its groups.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use net::Guard;
pub use ringbuf::IdleStrategy;
use storage::HostIdentity;

use crate::config::check::{address_problem, hash, refuse};
use crate::error::StartError;
use crate::types::NodeId;
use crate::util::rate_limit::Budgets;

/// Bytes of a cluster's name, at most.
const MAX_NAME: usize = 64;
const CONNECTION_TIMEOUTS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(60)..=Duration::from_secs(3600);

/// The threads that run the stages of all groups. Timeouts, snapshots, transfers and the log's
/// waits for the disk have up to four more threads, which sleep most of the time. With several
/// groups, bounded pools add threads while these wait for flushes.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Threads {
    /// [`PerStage`](Threads::PerStage) from 8 cores on, [`SeparateApply`](Threads::SeparateApply)
    /// below that or with [`IdleStrategy::Park`]. [The environment variable
    /// `RINGRAFT_THREADS`](Threads::from_env) may name another layout.
    #[default]
    Auto,
    /// One thread for consensus, append and network, one for the state machine (apply), and one for
    /// wakers and callbacks (reply). User code runs on the latter two only: however long it takes,
    /// heartbeats, votes and acknowledgements continue.
    SeparateApply,
    /// One thread for all stages. **Only for user code that is always short**: the node sends no
    /// heartbeat while `apply`, `query`, `snapshot` (capturing, not writing), `leader_start`, a
    /// callback, a waker or a `notify` runs, and a leader loses its leadership if one of them takes
    /// an election timeout. Saves the handover to the apply thread. A driven node
    /// ([`Builder::driven`](crate::Builder::driven)) always runs like this, on the embedder's
    /// thread.
    Shared,
    /// A thread each for consensus, append, network, apply and reply, with optional CPU affinity.
    ///
    /// A core that the system refuses does not stop the start: the thread runs unpinned, and the
    /// log warns `thread not pinned`. The library's other threads keep the cores of the thread that
    /// starts the host. So do the workers of io_uring, except for the core of the append stage; a
    /// process with only two cores flushes through one more thread instead.
    #[doc(alias("affinity", "cpu_affinity", "pin"))]
    PerStage {
        /// Cores to pin the threads to, in that order, starting over when there are fewer cores
        /// than threads. Empty: not pinned. Only Linux pins threads.
        cores: Vec<usize>,
    },
}

/// How log entries are flushed to disk (`fsync`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Flush {
    /// io_uring where the kernel and the container allow it, otherwise [`Thread`](Flush::Thread).
    /// The environment variable `RINGRAFT_FLUSH`, `uring` or `thread`, overrides that choice.
    #[default]
    Auto,
    /// io_uring; the node does not start without it.
    IoUring,
    /// A thread that calls `fdatasync`. The host makes no call of io_uring.
    Thread,
    /// **No `fsync`: a power failure may lose acknowledged entries.** For tests and measurements
    /// only.
    Never,
}

/// The options of a host. The methods of the same names in `builder/options.rs` describe them.
#[derive(Clone, Debug)]
pub(crate) struct HostConfig {
    pub(crate) id: NodeId,
    /// An absolute path, once the options are checked.
    pub(crate) data_dir: PathBuf,
    pub(crate) addr: String,
    pub(crate) listen: Option<String>,
    pub(crate) cluster: String,
    pub(crate) connection_timeout: Duration,
    pub(crate) max_message_bytes: usize,
    pub(crate) guard: Guard,
    pub(crate) admin: bool,
    pub(crate) threads: Threads,
    pub(crate) idle: IdleStrategy,
    pub(crate) flush: Flush,
    pub(crate) snapshot_bytes_per_second: Option<u64>,
    pub(crate) scrub_bytes_per_second: u64,
}

impl HostConfig {
    /// A node that runs has dialed this one by then: it does so within half of the connection
    /// timeout.
    pub(crate) fn redial_time(&self) -> Duration {
        self.connection_timeout * 2 / 3
    }

    /// The defaults for node `id`, which the others reach at `addr` (`host:port`).
    pub(crate) fn new(id: NodeId, data_dir: impl Into<PathBuf>, addr: impl Into<String>) -> Self {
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
            idle: IdleStrategy::Auto,
            flush: Flush::Auto,
            snapshot_bytes_per_second: None,
            scrub_bytes_per_second: 2 << 20,
        }
    }

    /// Checks each option. The directory becomes an absolute path.
    pub(crate) fn checked(mut self) -> Result<Self, StartError> {
        if self.id == NodeId::NONE {
            refuse("id", "0 is not a node id; ids start at 1")?;
        }
        if let Some(problem) = address_problem(&self.addr) {
            refuse("addr", format!("{:?}: {problem}", self.addr))?;
        }
        self.check_listen()?;
        self.data_dir = self.absolute_dir()?;
        self.check_connections()?;
        self.check_rates()?;
        match self.idle.or_from_env() {
            Ok(idle) => self.idle = idle,
            Err(problem) => refuse("RINGRAFT_IDLE", problem)?,
        }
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

    /// The identity that the host's directory records. `unnamed`: the id of a new cluster without a
    /// name.
    pub(crate) fn identity(&self, unnamed: u64) -> HostIdentity {
        HostIdentity {
            cluster_id: self.cluster_id().unwrap_or(unnamed),
            cluster_name: self.cluster.clone(),
            node_id: self.id,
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
