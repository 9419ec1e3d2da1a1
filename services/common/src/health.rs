//! The health of a server: the one source for its probes, its answers to operators, and its
//! admission of clients.
//!
//! It joins the node's health with the server's own measurements (`signs.rs`), which depend on no
//! thread of the node.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ringraft::Node;
use ringraft::status::Unfit;

use crate::watchdog::Liveness;

/// Why a server does not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unhealthy {
    /// Its node says so.
    Node(Unfit),
    /// No leader has confirmed its reports for longer than an election takes.
    Unconfirmed,
    /// Its state was last known to be current longer ago than a request may take.
    Stale,
}

impl fmt::Display for Unhealthy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(reason) => reason.fmt(f),
            Self::Unconfirmed => f.write_str("not confirmed: no leader answers this server"),
            Self::Stale => f.write_str("not caught up: this server may lack recent changes"),
        }
    }
}

/// A handle to the health of a server, for any thread. Its methods take no lock.
#[derive(Clone, Debug)]
pub struct Health {
    node: Node,
    pub(crate) liveness: Liveness,
    measured: Arc<Measured>,
}

#[derive(Debug)]
struct Measured {
    start: Instant,
    /// Counts from `start`. A time and no flag, since the thread that sets it may hang.
    confirmed_until_ms: AtomicU64,
    is_stale: AtomicBool,
}

impl Health {
    pub(crate) fn new(node: &Node, liveness: &Liveness, confirmed_for: Duration) -> Self {
        Self {
            node: node.clone(),
            liveness: liveness.clone(),
            measured: Arc::new(Measured {
                start: Instant::now(),
                confirmed_until_ms: AtomicU64::new(confirmed_for.as_millis() as u64),
                is_stale: AtomicBool::new(false),
            }),
        }
    }

    /// Whether the server works.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn check(&self) -> Result<(), Unhealthy> {
        self.node.fitness().map_err(Unhealthy::Node)?;
        let now_ms = self.measured.start.elapsed().as_millis() as u64;
        if self.measured.confirmed_until_ms.load(Relaxed) <= now_ms {
            Err(Unhealthy::Unconfirmed)
        } else if self.is_stale() {
            Err(Unhealthy::Stale)
        } else {
            Ok(())
        }
    }

    /// Whether clients that wait for changes have to move.
    pub fn is_stale(&self) -> bool {
        self.measured.is_stale.load(Relaxed)
    }

    pub(crate) fn set_confirmed_for(&self, time: Duration) {
        let until_ms = (self.measured.start.elapsed() + time).as_millis() as u64;
        self.measured.confirmed_until_ms.store(until_ms, Relaxed);
    }

    pub(crate) fn set_stale(&self, is_stale: bool) {
        match (self.measured.is_stale.swap(is_stale, Relaxed), is_stale) {
            (false, true) => tracing::warn!("server stale: its waiting clients have to move"),
            (true, false) => tracing::info!("server current again"),
            _ => {}
        }
    }
}
