//! The port of a node or a host for clients in other processes, which use the crate
//! `ringraft-client`.
//!
//! ```text
//!   sockets ─▶ event_loop ─▶ requests ─▶ Node::propose_many_to, Node::read_to ─▶ completion queue ─▶ answers ─▶ sockets
//!                                └─────▶ feeder, on a thread of its own ─────────────────────────────────┘
//! ```
//!
//! A connection carries `streams`, each of which leads to one of the port's `groups`. Neither has
//! state that a client could lose: sessions are in the group, and their keys and the positions at
//! the client.

mod access;
mod answers;
mod connections;
pub(crate) mod control;
mod event_loop;
mod feeder;
mod groups;
mod options;
mod owner;
mod requests;
mod role;
mod router;
mod streams;

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use crate::node::Node;
use crate::request::completion_queue::CompletionQueue;
use crate::request::driving::Driving;
use crate::request::own_thread::HostNumber;
use crate::types::NodeId;
use access::Access;
use control::{Control, Entrance};
use event_loop::EventLoop;
pub use options::ServeOptions;

/// # Clients in other processes
impl Node {
    /// Serves clients of the crate `ringraft-client` at `addr`: their commands, reads and feeds.
    /// Call it on every node of the group. [`Host::serve`](crate::Host::serve) opens one port for
    /// many groups.
    ///
    /// With [`Sessions`](crate::session::Sessions) a client retries each command until it has its
    /// reply, and the command is applied exactly once. The server has threads of its own, and takes
    /// one of the node's completion queues.
    ///
    /// Commands reach the state machine unchecked. So `apply` has to answer an invalid one in its
    /// reply: an error would stop every node.
    ///
    /// ```no_run
    /// # fn f(node: ringraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use ringraft::options::Guard;
    /// use ringraft::ServeOptions;
    /// let options = ServeOptions::new().guard(Guard::shared_key("clients.key")?);
    /// node.serve("10.0.0.1:8100", &options)?.wait();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` for an option out of its range, a certificate that clients would refuse, or a
    /// port without a [guard](ServeOptions::guard) on a node with one. Otherwise the address cannot
    /// be bound, the node has no free completion queue, or the system has no further thread or
    /// descriptor.
    pub fn serve(&self, addr: impl ToSocketAddrs, options: &ServeOptions) -> io::Result<Server> {
        let shared = self.shared();
        let host = Served {
            node: shared.identity.id,
            only_group: Some(shared.identity.group),
            number: shared.requests.table.host(),
            driving: shared.requests.table.shared_driving(),
            allowlist: shared.host.allowlist.clone(),
            uid: net::OwnUid::default(),
            peers_have_secret: shared.host.guard.has_secret(),
        };
        let open_queue = |waker: net::Waker| self.completion_queue(move || waker.wake());
        let (server, entrance) = Server::start(host, addr, options, open_queue)?;
        entrance.add(self.clone());
        Ok(server)
    }
}

/// The host or the node whose groups a port serves.
pub(crate) struct Served {
    pub(crate) node: NodeId,
    /// `None` for the port of a host.
    pub(crate) only_group: Option<u32>,
    pub(crate) number: HostNumber,
    pub(crate) driving: Option<Arc<Driving>>,
    pub(crate) allowlist: net::Allowlist,
    pub(crate) uid: net::OwnUid,
    pub(crate) peers_have_secret: bool,
}

/// A port for clients, from [`Node::serve`] or [`Host::serve`](crate::Host::serve). That of a node
/// keeps the node running, as a handle does.
///
/// The port and its connections are closed when the node or the host has stopped, or when this is
/// dropped. The clients fail over to another node.
#[must_use = "dropping it closes the port"]
pub struct Server {
    addr: SocketAddr,
    host: Served,
    control: Arc<Control>,
    thread: Option<JoinHandle<()>>,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Server {{ node {} at {} }}", self.host.node, self.addr)
    }
}

impl Server {
    /// Opens a port. It serves the groups that the entrance gets, and ends after the last one once
    /// the entrance is dropped. Clients wait until `Entrance::open`, or that drop.
    pub(crate) fn start(
        host: Served,
        addr: impl ToSocketAddrs,
        options: &ServeOptions,
        open_queue: impl FnOnce(net::Waker) -> Option<CompletionQueue>,
    ) -> io::Result<(Self, Entrance)> {
        options.check()?;
        let checked = options.guard.check_for_node(host.node.to_u64());
        checked.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let access = Access::new(&options.guard, &host.allowlist, host.peers_have_secret)?;
        let addrs: Vec<_> = addr.to_socket_addrs()?.collect();
        let listener = net::Listener::bind(&addrs[..]).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot listen for clients at {addrs:?}: {error}"),
            )
        })?;
        let addr = listener.local_addr()?;
        let (node, group) = (host.node, host.only_group);
        let (event_loop, control) = EventLoop::new(
            node,
            group,
            host.uid.clone(),
            listener,
            options,
            access,
            open_queue,
        )?;
        let thread = thread::Builder::new()
            .name(format!("rr{node}-clients"))
            .spawn(|| event_loop.run())?;
        tracing::info!(node = node.0, group, %addr, "serving clients");
        let entrance = Entrance::to(&control);
        let server = Self {
            addr,
            host,
            control,
            thread: Some(thread),
        };
        Ok((server, entrance))
    }

    /// The address at which it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// The number of clients. At the port of a node, one that has left counts until its last
    /// request has ended.
    pub fn connections(&self) -> usize {
        self.control.clients.load(Ordering::Relaxed)
    }

    /// Blocks until the node or the host has stopped. [`Node::shutdown`] then returns a node's
    /// fault, if it had one. On a thread of the node, which cannot wait for it, the call closes the
    /// port and returns at once.
    pub fn wait(mut self) {
        let would_stall = |driving: &Arc<Driving>| driving.would_stall(Duration::MAX);
        if !self.host.number.runs_here() && !self.host.driving.as_ref().is_some_and(would_stall) {
            self.join();
        }
    }

    fn join(&mut self) {
        if let Some(thread) = self.thread.take() {
            let _ = thread.join(); // The panic hook has reported a panic.
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.control.close();
        self.join();
    }
}
