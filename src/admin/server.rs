//! The administration server of a host. Each client gets a thread, which executes one request at a
//! time through the groups' `Node` handles, like any other user of the library.
//!
//! The server holds only weak handles, and drops a strong handle before it waits for an answer. So
//! a waiting client never keeps a group open that the program has closed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::time::{Duration, Instant};

use net::{Allowlist, ClusterUid, OwnUid};
use ringraft_session::Position;
use storage::lock::Mutex;
use storage::log_limiter::LogLimiter;

use crate::admin::access;
use crate::admin::message::{Answer, Command, PART_OF_FILE, Request};
use crate::admin::report::{GroupReport, HoldReport, HostReport};
use crate::feed::holds::HoldError;
use crate::node::{Node, WeakNode};
use crate::request::pending::Pending;
use crate::types::{Member, NodeId};
use crate::util::sweep::Sweep;

/// The most clients that are served at a time. A further connection is closed at once.
const MAX_CLIENTS: usize = 32;
/// A client that sends no request for this long is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a client's first request, which the tool sends at once.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest interval between two log lines about refused clients.
const REFUSAL_LOG_SECONDS: u64 = 60;
/// A client that reads nothing of its answer for this long is disconnected.
const ANSWER_WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that reads nothing of a backup for this long is disconnected.
const BACKUP_WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest timeout of a request.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);

/// The groups of a host that clients can reach.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    by_group: Mutex<BTreeMap<u32, WeakNode>>,
    /// Decides when the handles of closed groups are removed from `by_group`.
    sweep: Mutex<Sweep>,
    /// The groups that the host is opening, restoring or deleting.
    opening: Mutex<BTreeSet<u32>>,
    /// Executes the commands for the whole host. A program with a single group has none.
    host: OnceLock<Weak<dyn HostCommands>>,
    /// The ids of the members before each change that a client has requested. A group itself
    /// remembers only the nodes that have connected, so it would forget a removed member that never
    /// ran.
    earlier_members: Mutex<BTreeSet<u32>>,
    /// The uid of a `Host`'s cluster.
    pub(crate) uid: OwnUid,
}

/// Executes the commands that concern the whole host instead of one open group.
pub(crate) trait HostCommands: Send + Sync {
    /// Adds the host's own facts to a report. The roster goes only into a report of all groups.
    fn describe(&self, report: &mut HostReport, is_of_all_groups: bool);
    fn execute(self: Arc<Self>, request: &Request) -> Answer;
}

impl Nodes {
    pub(crate) fn set_host(&self, host: Weak<dyn HostCommands>) {
        self.host.get_or_init(|| host);
    }

    pub(crate) fn add(&self, group: u32, node: &Node) {
        let mut nodes = self.lock();
        let mut sweep = self.sweep.lock();
        sweep.retain(&mut nodes, WeakNode::is_alive);
        nodes.insert(group, node.downgrade());
    }

    /// Forgets a deleted group, whose handles the program may still have.
    pub(crate) fn remove(&self, group: u32) {
        self.lock().remove(&group);
    }

    pub(crate) fn get(&self, group: u32) -> Option<Node> {
        self.lock().get(&group)?.upgrade()
    }

    pub(crate) fn groups(&self) -> Vec<u32> {
        self.lock().keys().copied().collect()
    }

    /// See [`HostReport::known_nodes`].
    fn known(&self, own: NodeId) -> Vec<u32> {
        let mut known = self.earlier_members.lock().clone();
        known.insert(own.0);
        for node in self.groups().into_iter().filter_map(|it| self.get(it)) {
            let peers = node.shared().network.levels.peers();
            known.extend(peers.into_iter().map(|it| it.0));
        }
        known.into_iter().collect()
    }

    /// See [`HostReport::opening`].
    pub(crate) fn opening(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.opening.lock()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, WeakNode>> {
        self.by_group.lock()
    }
}

/// The administration server. Dropping it disconnects all clients.
#[derive(Debug)]
pub(crate) struct Server {
    node: NodeId,
    nodes: Arc<Nodes>,
    open: Arc<OpenClients>,
    exports: Arc<Mutex<()>>,
    refusals: Arc<Refusals>,
}

#[derive(Debug, Default)]
struct Refusals(Mutex<LogLimiter<REFUSAL_LOG_SECONDS, Instant, ()>>);

impl Refusals {
    fn log(&self, node: NodeId, error: &dyn fmt::Display) {
        if let Some(suppressed) = self.0.lock().allow(Instant::now(), ()) {
            tracing::warn!(node = node.0, %error, suppressed, "administration client refused");
        }
    }
}

/// The sockets of the connected clients, kept so that the server can disconnect them.
#[derive(Debug, Default)]
struct OpenClients(Mutex<Vec<Arc<TcpStream>>>);

impl OpenClients {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<TcpStream>>> {
        self.0.lock()
    }
}

/// The state of one client's thread. It is unrelated to the sessions that deduplicate commands.
struct Session {
    node: NodeId,
    nodes: Arc<Nodes>,
    open: Arc<OpenClients>,
    /// Held while a backup is sent. A host sends one backup at a time, because each keeps the disk
    /// and the network busy.
    exports: Arc<Mutex<()>>,
    socket: Arc<TcpStream>,
    allowlist: Allowlist,
    refusals: Arc<Refusals>,
}

impl Server {
    pub(crate) fn new(node: NodeId, nodes: Arc<Nodes>) -> Self {
        Self {
            node,
            nodes,
            open: Arc::default(),
            exports: Arc::default(),
            refusals: Arc::default(),
        }
    }

    /// Serves a client on a thread of its own. Never blocks.
    pub(crate) fn accept(&self, client: net::Client, allowlist: Allowlist) {
        if let Err(error) = self.start(client, allowlist) {
            self.refusals.log(self.node, &error);
        }
    }

    fn start(&self, client: net::Client, allowlist: Allowlist) -> io::Result<()> {
        let socket = Arc::new(client.socket().try_clone()?);
        let mut open = self.open.lock();
        assert!(open.len() <= MAX_CLIENTS, "{} clients", open.len());
        if open.len() == MAX_CLIENTS {
            let text = format!("{MAX_CLIENTS} clients are connected, the maximum");
            return Err(io::Error::other(text));
        }
        let session = Session {
            node: self.node,
            nodes: self.nodes.clone(),
            open: self.open.clone(),
            exports: self.exports.clone(),
            socket: socket.clone(),
            allowlist,
            refusals: self.refusals.clone(),
        };
        let thread = std::thread::Builder::new().name(format!("rr{}-admin", self.node));
        thread.spawn(move || session.run(client))?;
        open.push(socket);
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for socket in self.open.lock().drain(..) {
            let _ = socket.shutdown(Shutdown::Both); // The client may have left.
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut open = self.open.lock();
        open.retain(|socket| !Arc::ptr_eq(socket, &self.socket));
    }
}

impl Session {
    fn run(self, client: net::Client) {
        if let Err(error) = self.serve(client) {
            tracing::debug!(node = self.node.0, %error, "administration client lost");
        }
    }

    fn serve(&self, mut client: net::Client) -> io::Result<()> {
        let mut limit = FIRST_REQUEST_TIMEOUT;
        while let Some(message) = client.receive(Instant::now() + limit)? {
            let open = |group| self.nodes.get(group);
            // Check each request, not only the first. An empty host admits anybody, and a
            // connection from that time may stay open after the host has joined a cluster.
            if let Some(why) = access::refusal(self.node, &client, &self.allowlist, open)? {
                self.refusals.log(self.node, &why);
                let answer = serde_json::to_vec(&Answer::refused(why))?;
                return client.send_unless_stalled(&answer, ANSWER_WRITE_TIMEOUT);
            }
            limit = IDLE_TIMEOUT;
            let answer = match serde_json::from_slice::<Request>(&message) {
                Ok(request) if self.is_misdirected(&request) => Answer::refused(format!(
                    "it belongs to another cluster of this name, with the uid {}",
                    self.nodes.uid.get()
                )),
                Ok(request) => match request.command {
                    Command::ExportSnapshot { stale } => self.export(&request, stale, &mut client),
                    _ => self.answer(&request),
                },
                Err(error) => Answer::refused(format!(
                    "the request cannot be read, the tool may be of another version: {error}"
                )),
            };
            client.send_unless_stalled(&serde_json::to_vec(&answer)?, ANSWER_WRITE_TIMEOUT)?;
        }
        Ok(())
    }

    /// Whether a request carries the uid of another cluster, and has to be refused.
    ///
    /// Two commands are exempt. A status changes nothing, and shows the host's uid to the client. A
    /// roster is how a free host joins a cluster, so the host checks that request itself.
    fn is_misdirected(&self, request: &Request) -> bool {
        let meant = ClusterUid(request.uid.unwrap_or(0));
        let is_exempt = matches!(
            request.command,
            Command::Status { .. } | Command::MergeRoster { .. }
        );
        !is_exempt && self.nodes.uid.get().conflicts(meant)
    }

    fn answer(&self, request: &Request) -> Answer {
        match (&request.command, request.group) {
            (Command::Status { detail }, group) => self.status(group, *detail),
            (
                Command::ListGroups
                | Command::DeleteGroup { .. }
                | Command::RestoreGroup { .. }
                | Command::OpenReplica { .. }
                | Command::RemoveReplica { .. }
                | Command::MergeRoster { .. }
                | Command::SpreadLeaders { .. },
                _,
            ) => match self.nodes.host.get().and_then(Weak::upgrade) {
                Some(host) => host.execute(request),
                None => Answer::refused(
                    "its program runs a single group, or has dropped its handle of the Host",
                ),
            },
            (_, None) => Answer::refused("the command needs a group"),
            (command, Some(group)) => match self.nodes.get(group) {
                Some(node) => {
                    if let Command::ChangeMembers { .. } = command {
                        let ids = node.members().list.into_iter().map(|it| it.id.0);
                        self.nodes.earlier_members.lock().extend(ids);
                    }
                    let limit = request.limit().min(MAX_REQUEST_TIMEOUT);
                    execute(node.with_timeout(limit), command)
                }
                None => self.not_open(group),
            },
        }
    }

    /// Sends a backup of a group. Unless `stale` is set, the node first catches up with the leader,
    /// so that the backup has every command that was acknowledged before the request.
    fn export(&self, request: &Request, stale: bool, client: &mut net::Client) -> Answer {
        let Some(group) = request.group else {
            return Answer::refused("the command needs a group");
        };
        let Ok(_turn) = self.exports.try_lock() else {
            let why = "another backup of this node is being made".into();
            return Answer::TryAgain { why };
        };
        let Some(node) = self.nodes.get(group) else {
            return self.not_open(group);
        };
        let node = node.with_timeout(request.limit().min(MAX_REQUEST_TIMEOUT));
        let caught_up = if stale {
            None
        } else {
            Some(node.until_caught_up())
        };
        let weak = node.downgrade();
        drop(node);
        if let Some(Err(error)) = caught_up.map(|pending| pending.and_then(Pending::wait)) {
            let why = format!("the node may lack something: {error}");
            return Answer::TryAgain { why };
        }
        match weak.export_snapshot(&mut FileParts { client }) {
            Ok(index) => Answer::Done {
                leader: None,
                index: Some(index),
            },
            Err(error) => error.into(),
        }
    }

    fn not_open(&self, group: u32) -> Answer {
        Answer::refused(format!("group {group} is not open on node {}", self.node))
    }

    fn status(&self, group: Option<u32>, detail: bool) -> Answer {
        let opening = self.nodes.opening().iter().copied().collect();
        let groups = group.map_or_else(|| self.nodes.groups(), |group| vec![group]);
        let open = groups.into_iter().filter_map(|group| {
            let node = self.nodes.get(group)?;
            let status = node.status();
            let holds = node.holds();
            let members = node.shared().report.members.get();
            let returning = members
                .members()
                .iter()
                .filter(|it| it.is_returning_voter());
            let report = GroupReport {
                holds: holds.iter().map(ToString::to_string).collect(),
                named_holds: holds.iter().map(HoldReport::from).collect(),
                returning: returning.map(|it| it.id.0).collect(),
                ..GroupReport::new(group, &status)
            };
            Some(if detail {
                let last_term = term_of(&node, status.last);
                GroupReport {
                    last_term,
                    ..report
                }
                .with_details(&status, latest_events(&node))
            } else {
                report
            })
        });
        let mut report = HostReport {
            node: self.node.0,
            version: env!("CARGO_PKG_VERSION").into(),
            groups: open.collect(),
            opening,
            uid: self.nodes.uid.get().0,
            ..HostReport::default()
        };
        if group.is_none() {
            report.known_nodes = self.nodes.known(self.node);
        }
        if let Some(host) = self.nodes.host.get().and_then(Weak::upgrade) {
            host.describe(&mut report, group.is_none());
        }
        match group {
            Some(group) if report.groups.is_empty() => self.not_open(group),
            _ => Answer::Status(report),
        }
    }
}

/// Sends the bytes of a file to the client, one message for each write.
struct FileParts<'a> {
    client: &'a mut net::Client,
}

impl Write for FileParts<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let message = [&[PART_OF_FILE], bytes].concat();
        self.client
            .send_unless_stalled(&message, BACKUP_WRITE_TIMEOUT)?;
        Ok(bytes.len())
    }

    /// Sends an empty part, which restarts the client's timeout while the snapshot is being taken.
    fn flush(&mut self) -> io::Result<()> {
        self.write(&[]).map(drop)
    }
}

/// Says which new address does not resolve on this host; the other members would not find it
/// either.
fn unresolved(members: &[Member], node: &Node) -> Option<String> {
    let known = node.members().list;
    let is_known = |addr: &str| known.iter().any(|member| member.addr == addr);
    let new = members.iter().filter(|member| !is_known(&member.addr));
    new.map(|member| &member.addr).find_map(|addr| {
        let found = addr.to_socket_addrs().map(|mut found| found.next());
        match found {
            Ok(Some(_)) => None,
            // The address is malformed. `Node::change_members` gives the better message.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => None,
            Ok(None) => Some(format!(
                "{addr} resolves to no address. Nothing was changed"
            )),
            Err(error) => Some(format!(
                "{addr} cannot be resolved: {error}. Nothing was changed"
            )),
        }
    })
}

/// The term of the entry at `index`, from the log or from a snapshot that ends there.
fn term_of(node: &Node, index: u64) -> Option<u64> {
    let shared = node.shared();
    let slice = shared.reader().slice(index, index, 1);
    let logged = slice.and_then(|it| Some(it.records().last()?.header.term));
    logged.or_else(|| Some(shared.exports.stamp(index)?.term))
}

fn latest_events(node: &Node) -> Vec<String> {
    let mut events = node.events();
    let next = || events.wait(Duration::ZERO).ok();
    std::iter::from_fn(next)
        .map(|event| event.kind.to_string())
        .collect()
}

/// Executes a command for one group. The handle is dropped before the wait, so that the program can
/// close the group meanwhile.
fn execute(node: Node, command: &Command) -> Answer {
    let done = |index| Answer::Done {
        leader: None,
        index,
    };
    match command {
        Command::ChangeMembers { members, expected } => {
            let members: Vec<Member> = members.iter().map(Member::from).collect();
            if let Some(problem) = unresolved(&members, &node) {
                return Answer::refused(problem);
            }
            let pending = node.change_members(&members, *expected);
            drop(node);
            let changed = pending.and_then(|pending| pending.wait());
            changed.map_or_else(Answer::from, |reply| done(Some(reply.index)))
        }
        Command::TakeBackChange => {
            let pending = node.take_back_change();
            drop(node);
            let taken_back = pending.and_then(|pending| pending.wait());
            taken_back.map_or_else(Answer::from, |reply| done(Some(reply.index)))
        }
        Command::TransferLeadership { to } => {
            let pending = node.transfer_leadership(to.map(NodeId));
            drop(node);
            let transferred = pending.and_then(|pending| pending.wait());
            transferred.map_or_else(Answer::from, |leader| Answer::Done {
                leader: Some(leader.id.0),
                index: None,
            })
        }
        Command::Snapshot => {
            let pending = node.snapshot();
            drop(node);
            let taken = pending.and_then(|pending| pending.wait());
            taken.map_or_else(Answer::from, |reply| done(Some(reply.index)))
        }
        Command::UnsafeResetMembers => {
            let pending = node.unsafe_reset_members();
            drop(node);
            let reset = pending.and_then(|pending| pending.wait());
            reset.map_or_else(Answer::from, |reply| done(Some(reply.index)))
        }
        Command::HoldLog {
            name,
            from,
            max_bytes,
        } => match node.hold_log(name, Position::at(*from.max(&1)), *max_bytes) {
            Ok(()) => done(None),
            Err(error @ HoldError::Stopped) => Answer::TryAgain {
                why: error.to_string(),
            },
            Err(error) => Answer::refused(error),
        },
        _ => unreachable!("it was answered before"),
    }
}
