//! The sockets of channels, and the wait for their events. The owner gives each socket a number.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use socket2::SockRef;

use crate::keepalive::set_client_options;
use crate::listener::Listener;
use crate::waker::Waker;

const WAKER: Token = Token(usize::MAX);
/// Connections that wait to be accepted. After a change of the leader, all clients arrive at once.
const BACKLOG: i32 = 4096;

/// Waits for the events of many sockets.
#[derive(Debug)]
pub struct Poller {
    poll: Poll,
    events: Events,
}

/// Adds sockets to a [`Poller`], also while another thread waits in it.
#[derive(Debug)]
pub struct Registry {
    registry: mio::Registry,
    /// Ends the wait.
    pub waker: Waker,
}

/// An event of a socket. It is reported once, when the state changes.
#[derive(Clone, Copy, Debug)]
pub struct Ready {
    /// The number that the owner has given the socket.
    pub socket: usize,
    pub(super) is_readable: bool,
    pub(super) is_writable: bool,
    pub(super) is_ending: bool,
}

/// A connected socket that is registered with a [`Poller`].
#[derive(Debug)]
pub struct Socket(pub(super) TcpStream);

impl Poller {
    /// Creates a poller without sockets, and the registry that adds them.
    pub fn new() -> io::Result<(Self, Registry)> {
        let (poll, events) = (Poll::new()?, Events::with_capacity(256));
        let registry = poll.registry().try_clone()?;
        let waker = Waker(Arc::new(mio::Waker::new(&registry, WAKER)?));
        Ok((Self { poll, events }, Registry { registry, waker }))
    }

    /// Waits for events or a wake-up. It may return earlier. Returns whether there was either.
    pub fn wait(&mut self, limit: Option<Duration>) -> bool {
        // With a descriptor of our own, the only error is an interrupt.
        if self.poll.poll(&mut self.events, limit).is_err() {
            self.events.clear();
        }
        !self.events.is_empty()
    }

    /// The events of the last wait.
    pub fn events(&self) -> impl Iterator<Item = Ready> {
        self.events
            .iter()
            .filter(|event| event.token() != WAKER)
            .map(|event| Ready {
                socket: event.token().0,
                is_readable: event.is_readable(),
                is_writable: event.is_writable(),
                is_ending: event.is_read_closed() || event.is_error(),
            })
    }
}

impl Registry {
    /// Starts to connect.
    pub fn dial(&self, addr: SocketAddr, number: usize) -> io::Result<Socket> {
        self.add(TcpStream::connect(addr)?, number)
    }

    /// Registers a listener under this number, and lengthens its backlog.
    pub fn listen(&self, listener: &mut Listener, number: usize) -> io::Result<()> {
        SockRef::from(&listener.socket).listen(BACKLOG)?;
        self.registry
            .register(&mut listener.socket, Token(number), Interest::READABLE)
    }

    /// Fails with `WouldBlock` if no connection waits.
    pub fn accept(&self, listener: &Listener, number: usize) -> io::Result<(Socket, SocketAddr)> {
        let (socket, addr) = listener.socket.accept()?;
        Ok((self.add(socket, number)?, addr))
    }

    fn add(&self, mut socket: TcpStream, number: usize) -> io::Result<Socket> {
        // It fails only for a connection that has ended, which the first read reports.
        let _ = set_client_options(&socket);
        self.registry.register(
            &mut socket,
            Token(number),
            Interest::READABLE | Interest::WRITABLE,
        )?;
        Ok(Socket(socket))
    }
}

#[cfg(test)]
mod tests {
    use test_support::wait::until_some;

    use super::*;
    use crate::keepalive::assert_probed;

    #[test]
    fn both_ends_of_a_channel_notice_that_the_other_has_vanished() {
        let (_poller, registry) = Poller::new().expect("a poll");
        let listener = Listener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener.local_addr().expect("it is bound");
        let dialed = registry.dial(addr, 0).expect("it listens");
        let (accepted, _) = until_some("it connects", || registry.accept(&listener, 1).ok());
        assert_probed(&dialed.0);
        assert_probed(&accepted.0);
    }
}
