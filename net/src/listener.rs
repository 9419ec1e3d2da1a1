//! A listening socket whose address is free once it is dropped.
//!
//! Closing the socket is not enough. A child that another thread has forked has a copy of the
//! descriptor until it calls exec, and the socket listens while any copy is open. So a socket that
//! was bound here is also shut down.

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, ToSocketAddrs};

use socket2::SockRef;

/// A socket that accepts connections without blocking.
#[derive(Debug)]
pub struct Listener {
    pub(crate) socket: mio::net::TcpListener,
    /// The socket was bound here, so nobody means to use a copy of it.
    is_exclusive: bool,
}

impl Listener {
    /// Listens on the first of the addresses that can be used.
    pub fn bind(addrs: impl ToSocketAddrs) -> io::Result<Self> {
        let mut listener = Self::adopt(TcpListener::bind(addrs)?)?;
        listener.is_exclusive = true;
        Ok(listener)
    }

    /// Takes a socket of the caller, who may have kept a copy. That copy still listens after the
    /// drop.
    pub fn adopt(socket: TcpListener) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        Ok(Self {
            socket: mio::net::TcpListener::from_std(socket),
            is_exclusive: false,
        })
    }

    /// The address on which the socket listens.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if self.is_exclusive {
            // macOS refuses this for a listening socket.
            let _ = SockRef::from(&self.socket).shutdown(Shutdown::Read);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn the_address_is_free_although_a_child_has_a_copy_of_the_descriptor() {
        // No other test takes a port of this address meanwhile.
        let listener = Listener::bind("127.0.0.86:0").expect("a free port");
        let addr = listener.local_addr().expect("it is bound");
        let _childs_copy = SockRef::from(&listener.socket).try_clone().expect("a copy");
        drop(listener);
        Listener::bind(addr).expect("the address is free");
    }

    #[test]
    fn a_copy_of_an_adopted_socket_still_listens() {
        let kept = TcpListener::bind("127.0.0.1:0").expect("a free port");
        drop(Listener::adopt(kept.try_clone().expect("a copy")).expect("it is adopted"));
        TcpStream::connect(kept.local_addr().expect("it is bound")).expect("it listens");
    }
}
