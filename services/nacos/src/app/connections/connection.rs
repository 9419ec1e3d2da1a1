//! A TCP connection of a gRPC client: who the client is, what it is interested in, and which
//! instances it wants registered.

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use common::lock::Mutex;
use tokio::sync::Notify;

use super::interests::Interests;
use crate::app::cost::Budgets;
use crate::store::config::listeners::Client;
use crate::store::naming::claims::Claims;
use crate::store::naming::clock::now_ms;
use crate::store::naming::service::ServiceKey;

#[derive(Debug)]
pub(crate) struct Connection {
    /// Unique within the incarnation of this server.
    pub(crate) number: u64,
    pub(crate) peer: SocketAddr,
    pub(crate) budgets: Budgets,
    pub(crate) opened: Instant,
    pub(crate) opened_ms: u64,
    /// When the last message came, in milliseconds since `opened`.
    heard_ms: AtomicU64,
    setup: OnceLock<Setup>,
    was_set_up: Notify,
    interests: Mutex<Interests>,
    /// A push may be due earlier than its stream assumes.
    pub(crate) wake: Notify,
    wanted: Mutex<Wanted>,
    ending: OnceLock<Ending>,
    has_ended: Notify,
}

/// A client's description of itself, from its first message.
#[derive(Debug, Default)]
pub(crate) struct Setup {
    pub(crate) client: Client,
    pub(crate) version: String,
    pub(crate) labels: BTreeMap<String, String>,
}

impl Setup {
    pub(crate) fn app_name(&self) -> &str {
        self.labels.get("AppName").map_or("", String::as_str)
    }
}

/// The instances that the client has registered. The state follows
/// (`app/connection_registrations.rs`).
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    /// No list is empty.
    pub(crate) services: HashMap<ServiceKey, Claims>,
    /// The sequence number of the last proposal.
    pub(crate) sequence: u64,
    /// Proposals that have no answer yet.
    pub(crate) in_flight: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The client has left, or is at fault: its instances go at once.
    Gone,
    /// The server wants the client to connect again: its instances stay until it can have done so.
    SentAway,
}

impl Connection {
    pub(super) fn new(number: u64, peer: SocketAddr, budgets: Budgets) -> Self {
        Self {
            number,
            budgets,
            peer: SocketAddr::new(peer.ip().to_canonical(), peer.port()),
            opened: Instant::now(),
            opened_ms: now_ms(),
            heard_ms: AtomicU64::new(0),
            setup: OnceLock::new(),
            was_set_up: Notify::new(),
            interests: Mutex::default(),
            wake: Notify::new(),
            wanted: Mutex::default(),
            ending: OnceLock::new(),
            has_ended: Notify::new(),
        }
    }

    /// Returns the connection's name for clients and operators, in Nacos's form.
    pub(crate) fn id(&self) -> String {
        format!("{}_{}_{}", self.opened_ms, self.peer.ip(), self.peer.port())
    }

    pub(crate) fn hear(&self) {
        let elapsed = self.opened.elapsed().as_millis() as u64;
        self.heard_ms.store(elapsed, Ordering::Relaxed);
    }

    pub(crate) fn heard(&self) -> Instant {
        self.opened + Duration::from_millis(self.heard_ms.load(Ordering::Relaxed))
    }

    /// Takes the first set-up, and ignores later ones.
    pub(crate) fn set_up(&self, setup: Setup) -> &Setup {
        let setup = self.setup.get_or_init(|| setup);
        self.was_set_up.notify_waiters();
        setup
    }

    pub(crate) fn setup(&self) -> Option<&Setup> {
        self.setup.get()
    }

    pub(crate) async fn until_set_up(&self) -> &Setup {
        loop {
            let was_set_up = self.was_set_up.notified();
            match self.setup() {
                Some(setup) => return setup,
                None => was_set_up.await,
            }
        }
    }

    pub(crate) fn interests(&self) -> MutexGuard<'_, Interests> {
        self.interests.lock()
    }

    pub(crate) fn wanted(&self) -> MutexGuard<'_, Wanted> {
        self.wanted.lock()
    }

    /// Has the TCP connection closed. The first reason counts, and is returned.
    pub(crate) fn end(&self, ending: Ending) -> Ending {
        let ending = *self.ending.get_or_init(|| ending);
        self.has_ended.notify_one();
        ending
    }

    /// For the one task that owns the socket.
    pub(crate) async fn until_ended(&self) {
        self.has_ended.notified().await;
    }
}
