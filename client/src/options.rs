//! The protection, the timeouts and the limits of a client.

use std::io;
use std::time::Duration;

use net::Guard;
use ringbuf::IdleStrategy;

/// The options of a [`Client`](crate::Client) or a [`Pipeline`](crate::Pipeline). In a
/// [`Cluster`](crate::Cluster), each group has these limits.
///
/// # Unhealthy nodes
///
/// The client leaves a node that is unhealthy, or that is recovering from data loss. A stalled node
/// counts as unhealthy after its `proposal_timeout`. Requests wait for a healthy node. Only reads
/// with `Stale` or `BoundedStaleness` go to an unhealthy node; on a new connection, they do so only
/// after all other addresses were tried.
///
/// # Slow links and slow groups
///
/// A connection stays open while bytes move on it. A node lets the client repeat a slow command of
/// a session only after its `proposal_timeout`, and a leader only after at least 60 s. After
/// refusals, the client's pause doubles from 20 ms to 1 s, and the client begins again with one
/// command in flight.
///
/// Once a request has timed out, the unsent requests with less than half of their time left end
/// with `Busy`, so that later requests succeed. To get `Busy` without any timeout, lower
/// `max_pending_bytes`.
#[derive(Clone, Debug)]
#[must_use = "the options do nothing until a client is made with them"]
pub struct Options {
    pub(crate) guard: Guard,
    pub(crate) timeout: Duration,
    pub(crate) connection_timeout: Duration,
    pub(crate) keep_alive: Duration,
    pub(crate) max_pending: usize,
    pub(crate) max_pending_bytes: usize,
    pub(crate) prefer_leader: bool,
    pub(crate) idle: IdleStrategy,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            guard: Guard::default(),
            timeout: Duration::from_secs(30),
            connection_timeout: Duration::from_secs(3),
            keep_alive: Duration::from_secs(10),
            max_pending: 16 << 10,
            max_pending_bytes: 64 << 20,
            prefer_leader: true,
            idle: IdleStrategy::Auto,
        }
    }
}

impl Options {
    /// The defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// The shared key or TLS, which has to match the guard of the nodes' ports for clients.
    /// Default: none, with which a node serves only clients on the machines of the members.
    pub fn guard(self, guard: Guard) -> Self {
        Self { guard, ..self }
    }

    /// The time for a request, with all its retries. `Duration::MAX`: no limit. Default: 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// The time within which a node has to accept a connection, or to send anything after a ping.
    /// After that time the client tries the next node. A long request or reply may take longer.
    /// Default: 3 s.
    pub fn connection_timeout(self, connection_timeout: Duration) -> Self {
        Self {
            connection_timeout,
            ..self
        }
    }

    /// The interval at which a session without commands is marked as used, by an entry in the log.
    /// The client lowers it to a sixth of the nodes' `SessionLimits::expire_after`. In a typed
    /// service, it closes a session that holds nothing after three such entries.
    /// `Duration::MAX`: never. Default: 10 s.
    pub fn keep_alive(self, keep_alive: Duration) -> Self {
        Self { keep_alive, ..self }
    }

    /// The most pending commands, counted from the oldest unanswered one, and separately the most
    /// pending reads. A further request is `Busy`. The client sends as many requests as the node
    /// and the session's window allow, and queues the others. Default: 16,384.
    pub fn max_pending(self, max_pending: usize) -> Self {
        Self {
            max_pending,
            ..self
        }
    }

    /// The most bytes of pending commands, and separately of pending reads. Once that many are
    /// pending, a further request is `Busy`. Default: 64 MiB.
    pub fn max_pending_bytes(self, max_pending_bytes: usize) -> Self {
        Self {
            max_pending_bytes,
            ..self
        }
    }

    /// Whether the client moves to the leader. With false, it stays at the first healthy node in
    /// its list. That spreads reads (follower reads) and feeds over the followers, which forward
    /// commands to the leader. Default: true.
    pub fn prefer_leader(self, prefer_leader: bool) -> Self {
        Self {
            prefer_leader,
            ..self
        }
    }

    /// How the client's thread, or the thread in [`Pipeline::poll`](crate::Pipeline::poll), waits
    /// for answers. [`Park`](IdleStrategy::Park) turns all polling off, also in
    /// [`Pending::wait`](crate::Pending::wait). Default: these threads poll while answers are
    /// quick.
    pub fn idle(self, idle: IdleStrategy) -> Self {
        Self { idle, ..self }
    }

    /// Returns the options with `RINGRAFT_IDLE` applied. Refuses a timeout or a limit of zero.
    pub(crate) fn checked(&self) -> io::Result<Self> {
        let refuse = |problem| Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
        let all = [
            ("timeout", self.timeout.is_zero()),
            ("connection_timeout", self.connection_timeout.is_zero()),
            ("keep_alive", self.keep_alive.is_zero()),
            ("max_pending", self.max_pending == 0),
            ("max_pending_bytes", self.max_pending_bytes == 0),
        ];
        if let Some((name, _)) = all.into_iter().find(|(_, is_zero)| *is_zero) {
            return refuse(format!("Options::{name} must be more than 0"));
        }
        match self.idle.or_from_env() {
            Ok(idle) => Ok(self.clone().idle(idle)),
            Err(problem) => refuse(format!("RINGRAFT_IDLE: {problem}")),
        }
    }
}
