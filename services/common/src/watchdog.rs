//! A thread that notices when the event loop of a server hangs. The node runs on other threads, and
//! cannot see that.
//!
//! The probes then fail. If the loop confirms the other servers' reports (`signs.rs`), the watchdog
//! also marks the node as stalled, so that it does not lead.
//!
//! The watchdog counts its own ticks since the loop has last fed it. So a slow link, a slow disk
//! and a pause of the whole process are no hang.
//!
//! # The threads of a leader
//!
//! The other servers depend only on threads of the leader. A test of each server hangs these
//! threads in turn (`tests/support/src/hangs.rs`).
//!
//! | thread of the leader | the other servers need it for | if it hangs |
//! |---|---|---|
//! | `node`, or `consensus` and `network` | heartbeats and entries | the other servers elect a leader |
//! | `append` or `disk`, and the threads that flush and preallocate | the leader's log | the node transfers its leadership once a write waits |
//! | `apply` | the state by which the leader expires clients | the node transfers its leadership once an entry waits |
//! | ZooKeeper's event loop | confirmations; the expiry of sessions, containers and TTL nodes | the watchdog transfers the leadership |
//! | Nacos's event loop | confirmations, leases, health checks, the removal of empty services, the version of the commands | the watchdog transfers the leadership |
//! | Nacos's workers of Tokio | the timers and sockets of that loop | the watchdog transfers the leadership if the loop stops with them |
//! | the counter's event loop | nothing, unless it drives the node | only its own clients wait |
//! | `transfer`, `background` | the catch-up of a follower that is far behind | that follower waits for another leader; a current majority goes on |
//!
//! The event loop is a server's main thread. No event loop touches the file system for a request. A
//! counter that drives its node (`--threads driven`) is the exception: its loop is the thread of
//! consensus, and writes the log and the files of the feed. If that thread hangs, the other servers
//! elect a leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use ringraft::Node;

use crate::timing::Timing;

const TICK: Duration = Duration::from_millis(200);
/// A loop is stalled after so many election timeouts: before the other servers are unconfirmed.
const STALL_TIMEOUTS: u32 = 3;
/// After so many, the server needs a restart. The node has the same limit for its own work.
const RESTART_TIMEOUTS: u32 = 10;
/// A shorter election timeout makes no turn of a loaded loop shorter.
const MIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The loop's end of the watchdog. Drop it when the loop ends: a shutdown may take long.
#[derive(Debug)]
pub struct Watchdog {
    liveness: Liveness,
    _stop: Sender<()>,
}

/// The diagnosis of a [`Watchdog`], for any thread. Its methods take no lock.
#[derive(Clone, Debug)]
pub struct Liveness {
    unfed_ticks: Arc<AtomicU32>,
    timeout: Duration,
}

impl Watchdog {
    /// Starts the thread. `node`: a node that must not lead while the loop is stalled.
    pub fn start(timing: Timing, node: Option<Node>) -> Self {
        let liveness = Liveness {
            unfed_ticks: Arc::default(),
            timeout: timing.election().max(MIN_TIMEOUT),
        };
        let (watched, (_stop, stopped)) = (liveness.clone(), mpsc::channel());
        let run = move || watch(&watched, node.as_ref(), &stopped);
        if let Err(error) = thread::Builder::new().name("watchdog".into()).spawn(run) {
            tracing::warn!("watchdog not started: {error}. A hung event loop goes unnoticed");
        }
        Self { liveness, _stop }
    }

    /// Shows that the loop runs. Call it several times a second.
    pub fn feed(&self) {
        self.liveness.unfed_ticks.store(0, Relaxed);
    }

    /// The diagnosis.
    pub fn liveness(&self) -> &Liveness {
        &self.liveness
    }
}

impl Liveness {
    /// Fails while the loop is stalled.
    pub(crate) fn check_ready(&self) -> Result<(), String> {
        self.check(STALL_TIMEOUTS)
    }

    /// Fails if the server needs a restart.
    pub(crate) fn check_alive(&self) -> Result<(), String> {
        self.check(RESTART_TIMEOUTS)
    }

    fn check(&self, timeouts: u32) -> Result<(), String> {
        let unfed = TICK * self.unfed_ticks.load(Relaxed);
        if unfed < self.timeout * timeouts {
            return Ok(());
        }
        Err(format!("event loop stalled: no turn for {unfed:.0?}"))
    }
}

fn watch(liveness: &Liveness, node: Option<&Node>, stopped: &Receiver<()>) {
    let mut is_stalled = false;
    while stopped.recv_timeout(TICK) == Err(RecvTimeoutError::Timeout) {
        liveness.unfed_ticks.fetch_add(1, Relaxed);
        match (liveness.check_ready(), is_stalled) {
            (Err(why), false) => tracing::warn!("{why}. If that lasts, restart this server"),
            (Ok(()), true) => tracing::info!("event loop runs again"),
            _ => continue,
        }
        is_stalled = !is_stalled;
        let Some(node) = node else { continue };
        node.set_stalled(is_stalled);
        if is_stalled && node.leader_term().is_some() {
            // By itself the node waits for an election timeout, which the others cannot spare.
            drop(node.transfer_leadership(None));
        }
    }
    liveness.unfed_ticks.store(0, Relaxed);
}
