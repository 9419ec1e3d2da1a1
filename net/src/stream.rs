//! The byte stream of a connection: plain TCP, or TLS.
//!
//! Servers with an event loop of their own can use it too ([`Stream`], and `TlsServer` with the
//! feature `tls`).

use std::io::{self, IoSlice, Read};

use mio::net::TcpStream;
use ringraft_session::NodeId;

use crate::body::RawSlice;
use crate::event::TlsProblem;
use crate::frame::HEADER_BYTES;
use crate::gather;
use crate::guard::Loaded;
use crate::hello::MAGIC;
use crate::tls::Session;
use crate::unacknowledged::Unacknowledged;

/// A socket in non-blocking mode, which may be protected by TLS. It is used like a [`TcpStream`],
/// with two differences: a short read does not mean that nothing is left
/// ([`reads_all`](Stream::reads_all)), and bytes that were accepted may still have to be written
/// ([`flush`](Stream::flush)).
#[derive(Debug)]
pub struct Stream {
    /// The socket, to register it with a poll.
    pub socket: TcpStream,
    tls: Option<Box<Session>>,
    first: First,
    pub(crate) unacknowledged: Unacknowledged,
}

/// The handling of the first bytes of a connection with TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum First {
    Read,
    /// The bytes may be the hello of a node that does not know that it has to use TLS.
    Checked,
    /// The bytes decide whether the connection has TLS.
    Decide,
}

/// The first bytes that a TLS client sends.
pub(crate) const TLS_HANDSHAKE: [u8; 2] = [0x16, 0x03];

/// Bytes of a frame with a hello up to its guard. See `hello.rs`.
const HELLO_TO_GUARD: usize = HEADER_BYTES + 50;

impl Stream {
    /// A connection without TLS.
    pub fn plain(socket: TcpStream) -> Self {
        Self {
            socket,
            tls: None,
            first: First::Read,
            unacknowledged: Unacknowledged::default(),
        }
    }

    /// Begins to protect a connection that this side has dialed.
    pub(crate) fn dialed(&mut self, guard: &Loaded) {
        if let Loaded::Tls(tls) = guard {
            self.tls = Some(Box::new(tls.dial()));
        }
    }

    /// Begins to protect a connection that this side has accepted.
    pub(crate) fn accepted(&mut self, guard: &Loaded, accepts_plain: bool) {
        if let Loaded::Tls(tls) = guard {
            self.tls = Some(Box::new(tls.accept()));
            self.first = if accepts_plain {
                First::Decide
            } else {
                First::Checked
            };
        }
    }

    #[cfg(feature = "tls")]
    pub(crate) fn protected(socket: TcpStream, session: Session) -> Self {
        Self {
            socket,
            tls: Some(Box::new(session)),
            first: First::Read,
            unacknowledged: Unacknowledged::default(),
        }
    }

    /// Drops the protection if the other side does not begin with a handshake of TLS. Call it
    /// before the first read.
    #[must_use]
    pub fn or_plain(mut self) -> Self {
        self.first = First::Decide;
        self
    }

    /// Whether a short read means that nothing is left to read.
    pub fn reads_all(&self) -> bool {
        self.tls.is_none()
    }

    /// Reads some bytes; 0 at the end.
    ///
    /// # Errors
    /// `WouldBlock` if there are none now; otherwise an error of the system or of TLS.
    pub fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.first != First::Read {
            self.look_at_first_bytes()?;
        }
        match &mut self.tls {
            None => (&self.socket).read(to),
            Some(tls) => tls.read(&self.socket, to),
        }
    }

    fn look_at_first_bytes(&mut self) -> io::Result<()> {
        let mut first = [0; HELLO_TO_GUARD];
        let count = self.socket.peek(&mut first)?;
        let hello = &first[HEADER_BYTES..];
        match std::mem::replace(&mut self.first, First::Read) {
            First::Decide if !TLS_HANDSHAKE.starts_with(&first[..count.min(2)]) => self.tls = None,
            First::Checked if hello.starts_with(MAGIC) => {
                let guard = u16::from_le_bytes([hello[48], hello[49]]);
                return Err(io::Error::other(TlsProblem::Plain { guard }));
            }
            _ => {}
        }
        Ok(())
    }

    /// Writes as much as the connection accepts.
    ///
    /// # Errors
    /// `WouldBlock` if it accepts nothing now; otherwise an error of the system or of TLS.
    pub fn write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => gather::write(&self.socket, slices),
            Some(tls) => tls.write(&self.socket, slices),
        }
    }

    /// Like [`Stream::write`], for bytes that may change meanwhile.
    pub(crate) fn write_raw(&mut self, slices: &[RawSlice<'_>]) -> io::Result<usize> {
        match &mut self.tls {
            None => gather::write_raw(&self.socket, slices),
            Some(tls) => tls.write_raw(&self.socket, slices),
        }
    }

    /// Whether the other side has taken bytes from the socket since the last call. Call it at
    /// intervals before a timeout: on a slow link, writes succeed too rarely to show progress.
    pub fn has_delivered(&mut self) -> bool {
        let refilled_bytes = self.tls.as_ref().map_or(0, |tls| tls.sent_bytes());
        self.unacknowledged.have_left(&self.socket, refilled_bytes)
    }

    /// The bytes that have arrived since a read last returned any: TLS returns only whole records.
    pub(crate) fn partial_bytes(&self) -> usize {
        self.tls.as_ref().map_or(0, |tls| tls.partial_bytes())
    }

    /// Whether bytes that were accepted still have to be written.
    pub(crate) fn has_unsent(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.has_unsent())
    }

    /// Writes what was accepted. Call it when the socket is writable, until it succeeds.
    ///
    /// # Errors
    /// `WouldBlock` if the socket does not take all of it now; otherwise an error of the system.
    pub fn flush(&mut self) -> io::Result<()> {
        match &mut self.tls {
            None => Ok(()),
            Some(tls) => tls.flush(&self.socket),
        }
    }

    /// The certificate that the other side has presented, in DER. It is known, and was checked,
    /// when the first bytes were read.
    #[cfg(feature = "tls")]
    pub fn certificate(&self) -> Option<&[u8]> {
        self.tls.as_ref()?.certificate()
    }

    /// Whether the certificate of the other side may be this node's. `NodeId::NONE` stands for a
    /// client.
    pub(crate) fn is_named(&self, node: NodeId) -> bool {
        self.tls.as_ref().is_none_or(|tls| tls.is_named(node))
    }

    /// Whether the certificate of the other side passes a check. Without TLS nothing is checked.
    pub(crate) fn certificate_passes(&self, check: impl FnOnce(&[u8]) -> bool) -> bool {
        let tls = self.tls.as_ref();
        tls.is_none_or(|tls| tls.certificate().is_some_and(check))
    }

    /// Ends the protection, which the other side does not understand.
    pub(crate) fn end_tls(&mut self) {
        self.tls = None;
    }

    /// The socket, and its protection.
    pub(crate) fn into_parts(self) -> (TcpStream, Option<Box<Session>>) {
        (self.socket, self.tls)
    }
}
