//! Serves the clients, as the protocol of the event loop that the servers share
//! (`common::event_loop`).
//!
//! Each connection sees its own requests in order, and an event before the reply to any later
//! request. Replies and events come from the state machine in the order of the log.

mod admin_access;
mod client_addresses;
mod history;
mod logins;
mod maintenance;
mod measurement;
mod members;
mod operators;
mod queries;
mod read_only;
mod reconfig;
mod requests;
mod sessions;
mod snapshots;
mod submit;
mod traffic;
mod transfers;
mod workers;

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use common::clients::due;
use common::event_loop::{Service, Slots, Socket, Turn, Waker};
use common::outbox::Outbox;
use common::signs::Reporter;
use ringraft::error::RequestError;
use ringraft::options::Guard;
use ringraft::queue::CompletionQueue;
use ringraft::status::Role;
use ringraft::watch::Watch;
use ringraft::{Consistency, Index, Node};

use self::measurement::Measurement;
use self::queries::QueryQueue;
use self::snapshots::SnapshotSchedule;
use self::workers::{Outcome, Workers};
use crate::admin::metrics::{Descriptors, Published, directory_bytes};
use crate::auth::Sasl;
use crate::clients::connection::Connection;
use crate::clients::memory::Memory;
use crate::clients::{Clients, MAX_CLIENTS};
use crate::config::{Config, Settings, Setup};
use crate::store::notifications::{News, Shared};

/// Tags of the server's own requests, which no connection has.
const IGNORED: u64 = u64::MAX;
const EXPIRED_NODES: u64 = u64::MAX - 1;
const QUERY_BATCH: u64 = u64::MAX - 2;

/// Timers and faults are looked at so often.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Silent connections, containers that were left, and nodes whose time is over are looked for so
/// often.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The most commands and bytes that gather, or wait for a busy node. Further requests stay in their
/// connections.
const OUTBOX_COMMANDS: usize = 128;
const OUTBOX_BYTES: usize = 64 << 10;
/// Reasons for ending a connection.
const NO_LEADER: &str = "this server knows no leader";
const NO_MEMBER: &str = "this server is no member";

/// The parts of a server that its start creates, beside the node.
pub(crate) struct Parts {
    pub(crate) shared: Shared,
    pub(crate) reporter: Reporter,
    pub(crate) guard: Guard,
    pub(crate) sasl: Option<Sasl>,
    pub(crate) admin_listener: Option<usize>,
    pub(crate) published: Option<Published>,
}

pub(crate) struct Server {
    config: Config,
    settings: Settings,
    /// Protects connections to other servers.
    guard: Guard,
    sasl: Option<Sasl>,
    workers: Workers,
    transfers: transfers::Turns,
    snapshots: SnapshotSchedule,
    /// For the port of the metrics.
    published: Option<Published>,
    data_bytes: Measurement<u64>,
    descriptors: Measurement<Descriptors>,
    /// Handshakes wait until the server has known a leader once.
    has_seen_leader: bool,
    node: Node,
    watch: Watch,
    reporter: Reporter,
    shared: Shared,
    completions: CompletionQueue,
    outbox: Outbox,
    queries: QueryQueue,
    /// The listener for operators and their tools, over HTTP.
    admin_listener: Option<usize>,
    clients: Clients,
    news: Vec<(Index, News)>,
    encoded: Vec<u8>,
    /// The term in which this server leads, and has given all sessions their full time.
    leading: Option<u64>,
    members: members::Leading,
    history: history::History,
    /// When this server has last told the leader which sessions are alive, or has ended others as
    /// the leader.
    kept_sessions: Instant,
    /// When the last periodic check has run.
    checked: Instant,
    /// The version of `/zookeeper/config` whose line for this server was last logged as wrong.
    corrected: Option<i32>,
    /// When this server has last looked at its connections, and for nodes to delete.
    scanned: Instant,
    /// Since when no leader is known.
    alone_since: Option<Instant>,
    received: u64,
    started: Instant,
    /// When this turn of the loop has begun.
    now: Instant,
}

/// The result of an attempt to take a packet.
enum Taken {
    Yes,
    /// The packet waits for earlier requests, or for capacity.
    Later,
}

impl Server {
    pub(crate) fn new(setup: Setup, node: Node, waker: Waker, parts: Parts) -> io::Result<Self> {
        let (shared, for_news, workers) =
            (parts.shared, waker.clone(), Workers::new(waker.clone()));
        shared.on_news(move || for_news.wake());
        let completions = node.completion_queue(move || waker.wake());
        let dir = setup.config.node_dir();
        let memory = Memory::new(
            shared.budget().clone(),
            setup.config.max_request,
            setup.config.longest_request(),
        );
        let random = getrandom::u64().unwrap_or_default();
        Ok(Self {
            snapshots: SnapshotSchedule::new(setup.settings.snap_count, random, Instant::now()),
            config: setup.config,
            settings: setup.settings,
            guard: parts.guard,
            sasl: parts.sasl,
            workers,
            transfers: transfers::Turns::default(),
            published: parts.published,
            data_bytes: Measurement::new(move || directory_bytes(&dir)),
            descriptors: Measurement::new(Descriptors::count),
            has_seen_leader: false,
            history: history::History::new(&node),
            watch: node.watch(),
            reporter: parts.reporter,
            completions: completions
                .ok_or_else(|| io::Error::other("the node has no queue left"))?,
            outbox: Outbox::new(OUTBOX_COMMANDS, OUTBOX_BYTES),
            queries: QueryQueue::new(shared.budget()),
            node,
            shared,
            admin_listener: parts.admin_listener,
            clients: Clients::new(memory),
            news: Vec::new(),
            encoded: Vec::new(),
            leading: None,
            members: members::Leading::default(),
            kept_sessions: Instant::now(),
            checked: Instant::now(),
            corrected: None,
            scanned: Instant::now(),
            alone_since: None,
            received: 0,
            started: Instant::now(),
            now: Instant::now(),
        })
    }

    /// Submits the queries and commands that have gathered. Called between turns only: an error
    /// cannot reach a connection that is being served.
    fn submit(&mut self, now: Instant) {
        let clients = &mut self.clients;
        let zxid = self.shared.figures().zxid.load(Ordering::Relaxed);
        let queue = self.completions.id();
        // The queries come first: they need one slot of the node, and commands may take all.
        if let Some(batch) = self.queries.next_batch(clients, &mut self.encoded, now)
            && let Err(error) = (self.node).read_to(queue, QUERY_BATCH, batch, Consistency::Stale)
        {
            self.queries
                .complete(clients, Err(error.into()), &[], now, zxid);
        }
        self.outbox.submit(&self.node, queue, |id, error| {
            clients.complete_command(id, Err(RequestError::Propose(error)), &[], now, zxid);
        });
        // The loop must not sleep for long while requests wait.
        let waiting = self.outbox.tags().chain(self.queries.first_unsent());
        waiting.for_each(|id| clients.retry_later(id));
    }

    /// Hands what a worker has done to its connection, if that still exists.
    fn take_outcome(&mut self, id: u64, outcome: Outcome) {
        let Some((at, connection)) = self.clients.get(id) else {
            return self.transfers.note(&outcome, &mut self.clients.counters);
        };
        connection.awaits_worker = false;
        match outcome {
            Outcome::Login { xid, login, step } => {
                connection.login = login;
                let has_failed = logins::answer(connection, xid, step, &self.settings.auth);
                self.clients.counters.failed_logins += u64::from(has_failed);
            }
            Outcome::Reconfig(checked) => {
                let decision = checked.map(|silent| connection.silent_voters = silent);
                connection.reconfig_decision = Some(decision);
            }
            Outcome::Bytes | Outcome::Transferred { .. } => {
                self.transfers.note(&outcome, &mut self.clients.counters)
            }
        }
        self.clients.slots.mark_ready(at);
    }

    /// The number of connections from this address, if it may have no more.
    fn at_limit(&self, peer: SocketAddr) -> Option<usize> {
        let (same, most) = (self.clients.from(peer.ip()), self.config.max_connections);
        (most > 0 && same >= most).then_some(same)
    }
}

impl Service for Server {
    type Connection = Connection;
    const CHECK_INTERVAL: Duration = CHECK_INTERVAL;

    fn slots(&mut self) -> &mut Slots<Connection> {
        &mut self.clients.slots
    }

    /// Passes on replies and news. The state machine hands over the news of an entry before it
    /// answers, so before each reply there may be more. Then submits the requests that have
    /// gathered.
    fn deliver(&mut self) -> usize {
        let Self {
            shared,
            news,
            completions,
            clients,
            queries,
            ..
        } = self;
        let now = Instant::now();
        let mut hear = |clients: &mut Clients| {
            shared.take(news);
            let count = news.len();
            news.drain(..)
                .for_each(|(index, news)| clients.hear(index, news, now));
            count
        };
        let (mut count, mut expired) = (hear(clients), Vec::new());
        count += completions.drain(usize::MAX, |completion| {
            hear(clients);
            let zxid = shared.figures().zxid.load(Ordering::Relaxed);
            let (result, reply) = (completion.result, completion.reply);
            match completion.tag {
                IGNORED => {}
                EXPIRED_NODES => expired.extend_from_slice(reply),
                QUERY_BATCH => queries.complete(clients, result, reply, now, zxid),
                id => clients.complete_command(id, result, reply, now, zxid),
            }
        });
        if !expired.is_empty() {
            self.delete_expired(&expired);
        }
        while let Some((id, outcome)) = self.workers.next() {
            self.take_outcome(id, outcome);
            count += 1;
        }
        // The answers have freed capacity.
        self.submit(now);
        count
    }

    fn stays_awake(&mut self) -> bool {
        self.completions.stays_awake()
    }

    fn sleep(&mut self, timeout: Duration, sleep: impl FnOnce(Duration)) {
        self.completions.sleep(|| sleep(timeout));
    }

    fn has_capacity_for(&self, peer: SocketAddr) -> bool {
        self.at_limit(peer).is_none() && self.clients.len() < MAX_CLIENTS
    }

    fn rejected(&mut self, peer: SocketAddr) {
        self.clients.counters.rejected += 1;
        if let Some(suppressed) = due("reject") {
            let why = match self.at_limit(peer) {
                Some(same) => format!("it has {same} connections (maxClientCnxns)"),
                None => {
                    "the server has no room for another connection (the limit of open files)".into()
                }
            };
            let connected = self.clients.len();
            tracing::warn!(client = %peer, connected, suppressed, "client rejected: {why}");
        }
    }

    fn accepted(&mut self, socket: Socket, listener: usize) -> Connection {
        let mut connection = Connection::new(socket, self.clients.memory.open_account());
        connection.share = self.clients.begin(connection.socket.peer.ip());
        connection.is_admin = self.admin_listener == Some(listener);
        connection
    }

    fn serve(
        &mut self,
        connection: &mut Connection,
        at: usize,
        turn: &mut Turn,
    ) -> io::Result<bool> {
        self.now = turn.now;
        self.submit_backlog(connection, at);
        self.exchange(connection, at, &mut turn.buffer)
    }

    fn closed(&mut self, connection: &Connection, at: usize) {
        self.submit_waiting_close(connection);
        self.clients.end(at, connection);
    }

    fn check(&mut self) -> Result<(), String> {
        let state = self.watch.state();
        if let Some(fault) = state.error {
            return Err(fault.to_string());
        }
        let leads = state.role == Role::Leader;
        self.answer_reconfigs();
        self.check_leader(state.leader.is_some());
        self.rewind_refused(state.leader.is_some());
        self.count_refusals();
        self.clients.check_memory();
        self.forget_watches();
        self.keep_history(leads.then_some(state.term));
        self.keep_sessions(leads.then_some(state.term));
        self.check_staleness();
        self.has_seen_leader |= state.leader.is_some();
        if self.scanned.elapsed() >= SCAN_INTERVAL {
            self.scanned = Instant::now();
            self.close_silent();
            self.clients.sweep();
            self.publish();
            self.take_snapshot_if_due();
            if state.leader.is_some() {
                self.report_client_addrs();
            }
            if leads {
                self.scan();
            }
        }
        if leads {
            self.keep_configuration(state.term);
        }
        Ok(())
    }
}

/// The connection is closed after the text.
fn end_with(connection: &mut Connection, text: String) -> Taken {
    connection.socket.out.extend(text.into_bytes());
    connection.is_closing = true;
    Taken::Yes
}
