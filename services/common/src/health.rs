//! The health of a server: the one source for its probes, its answers to operators, and its
//! admission of clients.
//!
//! It joins the node's fitness with the server's own measurements (`signs.rs`), which depend on no
//! thread of the node.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringraft::{Node, Unfit};

/// Why a server does not work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unhealthy {
    /// Its node says so.
    Unfit(Unfit),
    /// No leader has confirmed its reports for longer than an election takes.
    Unconfirmed,
    /// Its state was last known to be current longer ago than a request may take.
    Stale,
}

impl fmt::Display for Unhealthy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unfit(unfit) => unfit.fmt(f),
            Self::Unconfirmed => f.write_str("not confirmed: no leader answers this server"),
            Self::Stale => f.write_str("not caught up: this server may lack recent changes"),
        }
    }
}

/// A handle to the health of a server, for any thread. Its methods take no lock.
#[derive(Clone, Debug)]
pub struct Health {
    node: Node,
    measured: Arc<Measured>,
}

#[derive(Debug, Default)]
struct Measured {
    is_unconfirmed: AtomicBool,
    is_stale: AtomicBool,
}

impl Health {
    pub(crate) fn new(node: &Node) -> Self {
        Self {
            node: node.clone(),
            measured: Arc::default(),
        }
    }

    /// Whether the server works.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn check(&self) -> Result<(), Unhealthy> {
        self.node.fitness().map_err(Unhealthy::Unfit)?;
        if self.measured.is_unconfirmed.load(Relaxed) {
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

    pub(crate) fn set_unconfirmed(&self, is_unconfirmed: bool) {
        self.measured.is_unconfirmed.store(is_unconfirmed, Relaxed);
    }

    pub(crate) fn set_stale(&self, is_stale: bool) {
        match (self.measured.is_stale.swap(is_stale, Relaxed), is_stale) {
            (false, true) => tracing::warn!("server stale: its waiting clients have to move"),
            (true, false) => tracing::info!("server current again"),
            _ => {}
        }
    }
}
