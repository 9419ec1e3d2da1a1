//! Where clients connect, with TLS or without.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;

use mio::net::TcpListener;
use net::{Stream, TlsServer};

#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) socket: TcpListener,
    tls: Option<TlsServer>,
    /// For operators and their tools, over HTTP.
    pub(crate) is_admin: bool,
    /// There may be connections that were not accepted yet.
    pub(crate) has_more: bool,
}

impl Listener {
    pub(crate) fn bind(addr: &str, tls: Option<TlsServer>) -> Result<Self, String> {
        let bind = || {
            let socket = std::net::TcpListener::bind(addr)?;
            socket.set_nonblocking(true)?;
            Ok(TcpListener::from_std(socket))
        };
        let socket = bind();
        let socket = socket
            .map_err(|error: io::Error| format!("listening for clients on {addr}: {error}"))?;
        tracing::info!(addr, tls = tls.is_some(), "ready for clients");
        Ok(Self {
            socket,
            tls,
            is_admin: false,
            has_more: true,
        })
    }

    /// The next connection, if there is one.
    pub(crate) fn accept(&mut self) -> io::Result<Option<(Stream, SocketAddr)>> {
        match self.socket.accept() {
            Ok((socket, peer)) => {
                let stream = match &self.tls {
                    None => Stream::plain(socket),
                    Some(tls) => tls.accept(socket),
                };
                // A socket for both families reports a client on IPv4 as `::ffff:10.0.0.1`.
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                Ok(Some((stream, peer)))
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.has_more = false;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}
