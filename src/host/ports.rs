//! The host's ports for clients, which learn of each group that opens.

use std::io;
use std::net::ToSocketAddrs;
use std::sync::{Arc, MutexGuard};

use storage::lock::Mutex;

use crate::host::Host;
use crate::node::Node;
use crate::serve::control::Entrance;
use crate::serve::{ServeOptions, Served, Server};

#[derive(Default)]
pub(super) struct Ports(Mutex<State>);

#[derive(Default)]
struct State {
    open: Vec<Arc<Port>>,
    /// The host opens no further group.
    is_ending: bool,
}

struct Port {
    entrance: Entrance,
    exposes: Box<dyn Fn(u32) -> bool + Send + Sync>,
}

/// # Clients in other processes
impl Host {
    /// Serves clients of the crate `ringraft-client` at `addr`, for all groups whose number
    /// `exposes` accepts, also those that open later. Call it on every host. A client reaches the
    /// groups through a `Cluster`; one that names no group gets group 0.
    ///
    /// Each group is served as by [`Node::serve`], but all share two threads, one completion queue
    /// and one connection to each client. The port keeps neither the host nor a group running.
    ///
    /// Open the stored groups first: a new client takes a group for unknown if no host has it open.
    /// `exposes` is called by this thread, and by each one that opens a group.
    ///
    /// ```no_run
    /// # fn f(host: ringraft::Host) -> Result<(), Box<dyn std::error::Error>> {
    /// const CATALOG: u32 = 1000; // Not for clients.
    /// let options = ringraft::ServeOptions::new();
    /// host.serve("10.0.0.1:8100", &options, |group| group != CATALOG)?.wait();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`Node::serve`], or the host has been shut down.
    pub fn serve(
        &self,
        addr: impl ToSocketAddrs,
        options: &ServeOptions,
        exposes: impl Fn(u32) -> bool + Send + Sync + 'static,
    ) -> io::Result<Server> {
        let inner = &*self.inner;
        let host = Served {
            node: inner.config.id,
            only_group: None,
            number: inner.threads.number(),
            driving: inner.threads.driving().cloned(),
            allowlist: inner.threads.allowlist().clone(),
            uid: inner.roster.uid().clone(),
            peers_have_secret: inner.config.guard.has_secret(),
        };
        let open_queue = |waker: net::Waker| self.completion_queue(move || waker.wake());
        let (server, entrance) = Server::start(host, addr, options, open_queue)?;
        let exposes = Box::new(exposes);
        let port = Arc::new(Port { entrance, exposes });
        inner.ports.add(&port)?;
        // A group that opens meanwhile may be offered twice, and is never missed.
        for group in inner.nodes.groups() {
            inner.nodes.get(group).inspect(|node| port.offer(node));
        }
        port.entrance.open();
        Ok(server)
    }
}

impl Ports {
    /// Lets the ports serve a group that was just opened.
    pub(super) fn offer(&self, node: &Node) {
        let ports = self.state().open.clone();
        ports.iter().for_each(|port| port.offer(node));
    }

    pub(super) fn end_with_last_group(&self) {
        let mut state = self.state();
        state.is_ending = true;
        let ports = std::mem::take(&mut state.open);
        drop(state);
        drop(ports); // It may run user code, so the lock is released first.
    }

    fn add(&self, port: &Arc<Port>) -> io::Result<()> {
        let mut state = self.state();
        if state.is_ending {
            let why = "cannot serve clients: the host has been shut down";
            return Err(io::Error::other(why));
        }
        let closed = Vec::from_iter(state.open.extract_if(.., |it| it.entrance.is_closed()));
        state.open.push(port.clone());
        drop(state);
        drop(closed);
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl Port {
    fn offer(&self, node: &Node) {
        if !self.entrance.is_closed() && (self.exposes)(node.shared().identity.group) {
            self.entrance.add(node.borrowed());
        }
    }
}
