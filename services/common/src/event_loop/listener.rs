//! Accepts clients, and rejects those for which there is no capacity.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, ToSocketAddrs};

use mio::net::{TcpListener, TcpStream};
use mio::{Interest, Registry, Token};
use net::{Stream, TlsServer};
use rustix::io::Errno;

use super::service::Service;
use super::socket::Socket;
use crate::clients;

/// The token of the first listener. That of a connection is its slot.
pub(super) const FIRST_LISTENER: usize = usize::MAX / 2;
/// Clients accepted from a listener before existing ones are served again. Tests need more than
/// this in the listener's queue, which holds 128.
pub(super) const MAX_ACCEPTS_PER_TURN: usize = if cfg!(test) { 16 } else { 256 };

/// A port for clients, with TLS or without.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    addr: SocketAddr,
    tls: Option<TlsServer>,
    /// A client may do without TLS.
    is_unified: bool,
    /// The accept queue may contain clients. Set by its event, which does not repeat for clients
    /// already queued.
    is_ready: bool,
}

impl Listener {
    /// Listens on the first of the addresses that can be used.
    ///
    /// # Errors
    /// The name does not resolve, or none of its addresses can be used.
    pub fn bind(addr: impl ToSocketAddrs, tls: Option<TlsServer>) -> io::Result<Self> {
        let socket = std::net::TcpListener::bind(addr)?;
        socket.set_nonblocking(true)?;
        Ok(Self {
            addr: socket.local_addr()?,
            socket: TcpListener::from_std(socket),
            tls,
            is_unified: false,
            is_ready: true,
        })
    }

    /// Takes clients without TLS too. Their first bytes tell them apart.
    #[must_use]
    pub fn unified(mut self) -> Self {
        self.is_unified = true;
        self
    }

    /// The address on which it listens.
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, mut peer) = self.socket.accept()?;
        // A socket for both families reports a client on IPv4 as `::ffff:10.0.0.1`.
        peer.set_ip(peer.ip().to_canonical());
        Ok((stream, peer))
    }

    fn socket_of(&self, stream: TcpStream, peer: SocketAddr) -> Socket {
        let own = stream.local_addr().ok();
        let stream = match &self.tls {
            None => Stream::plain(stream),
            Some(tls) if self.is_unified => tls.accept(stream).or_plain(),
            Some(tls) => tls.accept(stream),
        };
        Socket::new(stream, peer, own)
    }
}

/// The listeners of a loop.
#[derive(Debug)]
pub(super) struct Acceptor {
    listeners: Vec<Listener>,
    /// Accepting failed at this number of connections. It is tried again when there are fewer, and
    /// periodically.
    failed_at: Option<usize>,
    /// Released when no descriptor is left, to accept a client and reject it.
    spare: Option<File>,
}

impl Acceptor {
    pub(super) fn new(mut listeners: Vec<Listener>, registry: &Registry) -> io::Result<Self> {
        for (at, listener) in listeners.iter_mut().enumerate() {
            let token = Token(FIRST_LISTENER + at);
            registry.register(&mut listener.socket, token, Interest::READABLE)?;
        }
        Ok(Self {
            listeners,
            failed_at: None,
            spare: reserve_descriptor(),
        })
    }

    pub(super) fn mark_ready(&mut self, listener: usize) {
        self.listeners[listener].is_ready = true;
    }

    /// Ends the pause after a failure.
    pub(super) fn resume(&mut self) {
        self.failed_at = None;
    }

    pub(super) fn has_work(&self, connected: usize) -> bool {
        self.listeners.iter().any(|listener| listener.is_ready)
            && self.failed_at.is_none_or(|failed_at| connected < failed_at)
    }

    /// Returns the number of clients that were accepted or rejected. `buffer` is space for reading.
    pub(super) fn accept(
        &mut self,
        service: &mut impl Service,
        registry: &Registry,
        buffer: &mut [u8],
    ) -> usize {
        if !self.has_work(service.slots().len()) {
            return 0;
        }
        self.resume();
        let all = 0..self.listeners.len();
        all.map(|at| self.accept_from(at, service, registry, buffer))
            .sum()
    }

    fn accept_from(
        &mut self,
        at: usize,
        service: &mut impl Service,
        registry: &Registry,
        buffer: &mut [u8],
    ) -> usize {
        let listener = &mut self.listeners[at];
        if !listener.is_ready {
            return 0;
        }
        for count in 0..MAX_ACCEPTS_PER_TURN {
            match listener.accept() {
                Ok((mut stream, peer)) if service.has_capacity_for(peer) => {
                    match register(&mut stream, service.slots().next_slot(), registry) {
                        Ok(()) => {
                            let connection = service.accepted(listener.socket_of(stream, peer), at);
                            service.slots().insert(connection);
                        }
                        Err(error) => clients::failed(peer, &error),
                    }
                }
                Ok(client) => reject(service, client, buffer),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    listener.is_ready = false;
                    return count;
                }
                Err(error) if is_passing(&error) => {}
                Err(error) => {
                    if let Some(suppressed) = clients::due("accept") {
                        tracing::warn!(suppressed, "client not accepted: {error}");
                    }
                    let mut rejected = Err(error);
                    if rejected.as_ref().is_err_and(is_out_of_descriptors) {
                        self.spare = None;
                        rejected =
                            (listener.accept()).map(|client| reject(service, client, buffer));
                        self.spare = reserve_descriptor();
                    }
                    match rejected {
                        Ok(()) => continue,
                        // The system reports the lack of a descriptor before it looks at the queue.
                        Err(error) if error.kind() == ErrorKind::WouldBlock => {
                            listener.is_ready = false
                        }
                        Err(_) => self.failed_at = Some(service.slots().len()),
                    }
                    return count;
                }
            }
        }
        MAX_ACCEPTS_PER_TURN
    }
}

fn register(stream: &mut TcpStream, slot: usize, registry: &Registry) -> io::Result<()> {
    net::set_client_options(stream)?;
    registry.register(stream, Token(slot), Interest::READABLE | Interest::WRITABLE)
}

fn reject<S: Service>(
    service: &mut S,
    (mut stream, peer): (TcpStream, SocketAddr),
    buffer: &mut [u8],
) {
    service.rejected(peer);
    if !S::REJECTION.is_empty() {
        let _ = stream.write(S::REJECTION); // Best effort.
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.read(buffer); // Closing with unread input would discard the reply.
    }
}

fn reserve_descriptor() -> Option<File> {
    File::open("/dev/null").ok()
}

fn is_passing(error: &io::Error) -> bool {
    [ErrorKind::Interrupted, ErrorKind::ConnectionAborted].contains(&error.kind())
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE)
    )
}
