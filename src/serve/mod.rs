//! A node's port for clients in other processes, which use the crate `ringraft-client`.
//!
//! ```text
//!   sockets ─▶ event_loop ─▶ requests ─▶ Node::propose_many_to, Node::read_to ─▶ completion queue ─▶ answers ─▶ sockets
//!                                └─────▶ feeder, on a thread of its own ─────────────────────────────────┘
//! ```
//!
//! A connection has no state that a client could lose: sessions are in the group, and their keys
//! and the positions at the client.

mod answers;
mod event_loop;
mod feeder;
mod options;
mod owner;
mod requests;
mod role;

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};

use crate::node::Node;
use event_loop::{Control, EventLoop};
pub use options::ServeOptions;

/// # Clients in other processes
impl Node {
    /// Serves clients of the crate `ringraft-client` at `addr`: their commands, reads and feeds.
    /// Call it on every node of the group.
    ///
    /// With [`Sessions`](crate::Sessions) a client retries each command until it has its reply, and
    /// the command counts once. The server has threads of its own, and takes one of the node's
    /// completion queues.
    ///
    /// Commands reach the state machine unchecked. So `apply` has to answer an invalid one in its
    /// reply: an error would stop every node.
    ///
    /// ```no_run
    /// # fn f(node: ringraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use ringraft::{Guard, ServeOptions};
    /// let options = ServeOptions::new().guard(Guard::shared_key("clients.key")?);
    /// node.serve("10.0.0.1:8100", &options)?.wait();
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `InvalidInput` for an option out of its range, or a certificate that clients would refuse.
    /// Otherwise the address cannot be bound, the node has no free completion queue, or the system
    /// has no further thread or descriptor.
    pub fn serve(&self, addr: impl ToSocketAddrs, options: &ServeOptions) -> io::Result<Server> {
        options.check()?;
        let id = self.shared().id;
        let checked = options.guard.check_for_node(id.0.into());
        checked.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let addrs: Vec<_> = addr.to_socket_addrs()?.collect();
        let listener = net::Listener::bind(&addrs[..]).map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot listen for clients at {addrs:?}: {error}"),
            )
        })?;
        let addr = listener.local_addr()?;
        let (event_loop, control) = EventLoop::new(self.clone(), listener, options.clone())?;
        let thread = thread::Builder::new()
            .name(format!("rr{id}-clients"))
            .spawn(|| event_loop.run())?;
        tracing::info!(node = id.0, group = self.shared().group, %addr, "serving clients");
        Ok(Server {
            addr,
            control,
            thread: Some(thread),
        })
    }
}

/// A port for clients, from [`Node::serve`]. It keeps the node running, as a handle does.
///
/// The port and its connections are closed when the node has stopped, or when this is dropped. The
/// clients go on at another node.
#[derive(Debug)]
#[must_use = "dropping it closes the port"]
pub struct Server {
    addr: SocketAddr,
    control: Arc<Control>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// The address at which it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// The number of clients. One that has left counts until its last request has ended.
    pub fn connections(&self) -> usize {
        self.control.clients.load(Ordering::Relaxed)
    }

    /// Blocks until the node has stopped. [`Node::shutdown`] then returns its fault, if it had one.
    /// On a thread of the node, which cannot wait for it, the call closes the port and returns at
    /// once.
    pub fn wait(mut self) {
        if !self.control.table.refuses_wait(std::time::Duration::MAX) {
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
