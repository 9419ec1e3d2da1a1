//! One TCP connection: its state, its readiness, and its reads and writes.
//!
//! ```text
//!  dialing ──connected──▶ hello sent ──hello──▶ up    the dialing side
//!  unidentified ───────────────────────hello──▶ up    the accepting side
//!     ├── a stranger's hello ──▶ applying ──────────▶ up, or refused
//!     ├── a client's hello ──▶ client ──▶ handed over
//!     └── refused ──▶ draining ──▶ closed             either side
//! ```
//!
//! Readiness is edge-triggered: `readable` and `writable` stay set until the socket returns
//! `WouldBlock`.

use std::io::{self, IoSlice};
use std::net::{Shutdown, SocketAddr};
use std::time::Instant;

use mio::net::TcpStream;
use ringraft_session::NodeId;

use crate::body::{FrameBody, RawSlice};
use crate::event::Reason;
use crate::frame::{HEADER_BYTES, Label, header};
use crate::guard::{Guard, KeyExchange, Loaded, Password};
use crate::hello::{Hello, MAX_HANDSHAKE_BYTES, REFUSE, Refusal};
use crate::receive_buffer::ReceiveBuffer;
use crate::send_queue::{MAX_SLICES, SendQueue};
use crate::stream::Stream;

/// Receive buffer of a connection whose other side has not identified itself yet.
const HANDSHAKE_BUFFER_BYTES: usize = HEADER_BYTES + MAX_HANDSHAKE_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// The connect is in progress.
    Dialing { peer: NodeId },
    /// This node's hello is queued or sent; the peer's hello is pending.
    HelloSent { peer: NodeId },
    /// Accepted; the hello is pending.
    Unidentified,
    /// The hellos are exchanged, and the other side is not admitted yet (`access.rs`).
    Applying,
    /// Both hellos were accepted.
    Up { peer: NodeId },
    /// The other side is a client: the connection leaves the poll.
    Client,
    /// Refused. Reads continue until the other side closes the connection: closing it with unread
    /// bytes would reset it and could destroy the refusal in transit.
    Draining,
}

/// The hello of an applicant, and the frames that are delivered if it is admitted.
#[derive(Debug)]
pub(crate) struct Application {
    pub(crate) hello: Hello,
    pub(crate) frames: Vec<(Label, Vec<u8>)>,
    /// So many of the frames have not convinced the owner.
    pub(crate) judged: usize,
    pub(crate) bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) stream: Stream,
    /// The protection of this connection.
    pub(crate) guard: Loaded,
    /// The handshake with a shared key.
    pub(crate) exchange: Option<Box<KeyExchange>>,
    /// Set in the state `Applying`.
    pub(crate) application: Option<Box<Application>>,
    /// See [`Client::password`](crate::Client::password).
    pub(crate) password: Option<Password>,
    /// The other side may do without the guard.
    accepts_plain: bool,
    pub(crate) remote: SocketAddr,
    /// Increases with each connection; orders connections that were accepted at the same time.
    pub(crate) serial: u64,
    pub(crate) state: State,
    pub(crate) buffer: ReceiveBuffer,
    pub(crate) readable: bool,
    /// The poll reports its events. An accepted connection is read once before: most non-peers are
    /// recognised by their first bytes.
    pub(crate) is_polled: bool,
    pub(crate) writable: bool,
    /// The other side has closed its sending half: end-of-file follows the last byte.
    pub(crate) peer_closed: bool,
    /// A write outside of the poll failed. Frames received before it are still delivered.
    pub(crate) write_error: Option<Reason>,
    /// When the connection entered its current state.
    pub(crate) state_since: Instant,
    /// When bytes were last received.
    pub(crate) last_received: Instant,
    /// When bytes were last written.
    pub(crate) last_sent: Instant,
    /// When bytes were last written or acknowledged or, if later, when the empty queue received its
    /// first frame.
    pub(crate) last_progress: Instant,
    /// When a frame last needed a grown buffer.
    pub(crate) last_large_frame: Instant,
}

impl Conn {
    pub(crate) fn new(stream: TcpStream, remote: SocketAddr, state: State, now: Instant) -> Self {
        Self {
            stream: Stream::plain(stream),
            guard: Loaded::None,
            exchange: None,
            application: None,
            password: None,
            accepts_plain: false,
            remote,
            serial: 0,
            state,
            buffer: ReceiveBuffer::new(HANDSHAKE_BUFFER_BYTES, HANDSHAKE_BUFFER_BYTES),
            readable: state == State::Unidentified,
            is_polled: state != State::Unidentified,
            writable: state == State::Unidentified,
            peer_closed: false,
            write_error: None,
            state_since: now,
            last_received: now,
            last_sent: now,
            last_progress: now,
            last_large_frame: now,
        }
    }

    /// Protects an accepted connection.
    pub(crate) fn expect(&mut self, guard: &Guard) {
        let (accepts_plain, guard) = (guard.accepts_plain(), guard.loaded());
        self.stream.accepted(&guard, accepts_plain);
        if let Loaded::Keys(keys) = &guard {
            self.exchange = Some(Box::new(KeyExchange::accepting(keys.clone())));
        }
        (self.guard, self.accepts_plain) = (guard, accepts_plain);
    }

    /// Drops the shared key for the sender of this first hello, if it has none and needs none.
    pub(crate) fn follow_guard_of(&mut self, hello: &Hello) {
        let may_choose = std::mem::take(&mut self.accepts_plain) && self.exchange.is_some();
        if may_choose && hello.guard == 0 {
            (self.guard, self.exchange) = (Loaded::None, None);
        }
    }

    /// The peer at the other end, if known.
    pub(crate) fn peer(&self) -> Option<NodeId> {
        match self.state {
            State::Dialing { peer } | State::HelloSent { peer } | State::Up { peer } => Some(peer),
            State::Unidentified | State::Applying | State::Client | State::Draining => None,
        }
    }

    /// Whether a poll can make progress on this connection without waiting.
    pub(crate) fn has_work(&self) -> bool {
        let may_read = self.readable && !matches!(self.state, State::Dialing { .. });
        may_read || self.write_error.is_some()
    }

    /// Whether the connect has completed.
    pub(crate) fn is_connected(&self) -> Result<bool, Reason> {
        let failed = |error: &io::Error| Reason::io("connect", error);
        if let Some(error) = self
            .stream
            .socket
            .take_error()
            .map_err(|error| failed(&error))?
        {
            return Err(failed(&error));
        }
        match self.stream.socket.peer_addr() {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            Err(error) => Err(failed(&error)),
        }
    }

    /// Reads once into the receive buffer, if data is available.
    pub(crate) fn read(&mut self, now: Instant) -> Result<(), Reason> {
        let spare = self.buffer.spare();
        let free_bytes = spare.len();
        let partial_bytes = self.stream.partial_bytes();
        match self.stream.read(spare) {
            Ok(0) => Err(self.closed()),
            Ok(count) => {
                if matches!(self.guard, Loaded::Tls(_)) && self.stream.reads_all() {
                    self.guard = Loaded::None; // The other side had the choice.
                }
                self.buffer.received(count);
                self.last_received = now;
                // A short read means that the socket is empty and the next bytes raise a new edge.
                // An end-of-file that was already signaled raises none, so keep reading until it is
                // seen.
                if count < free_bytes && !self.peer_closed && self.stream.reads_all() {
                    self.readable = false;
                }
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if partial_bytes < self.stream.partial_bytes() {
                    self.last_received = now;
                }
                self.readable = false;
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            Err(error) => Err(Reason::io("read", &error)),
        }
    }

    /// Why the other side has closed the connection.
    fn closed(&self) -> Reason {
        let exchange = self.exchange.as_ref();
        if exchange.is_some_and(|exchange| exchange.awaits_acceptance()) {
            Reason::KeyRefused
        } else {
            Reason::Closed
        }
    }

    /// Reads once and discards the bytes. End-of-file is an error like any other.
    pub(crate) fn drain(&mut self) -> Result<(), Reason> {
        match self.stream.read(&mut [0; 4096]) {
            Ok(0) => return Err(Reason::Closed),
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.readable = false,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(Reason::io("read", &error)),
        }
        Ok(())
    }

    /// Writes queued frames until the queue is empty or the socket would block. Returns the number
    /// of bytes written.
    pub(crate) fn write<B: FrameBody>(
        &mut self,
        out: &mut SendQueue<B>,
        now: Instant,
    ) -> Result<usize, Reason> {
        let mut written = 0;
        while self.writable && (!out.is_empty() || self.stream.has_unsent()) {
            if out.is_empty() {
                self.flush()?;
                continue;
            }
            let mut slices = [RawSlice::of(&[]); MAX_SLICES];
            let (count, bytes) = out.gather(&mut slices);
            match self.stream.write_raw(&slices[..count]) {
                Ok(count) => {
                    assert!(count <= bytes, "{count} bytes written of {bytes}");
                    out.written(count);
                    written += count;
                    (self.last_sent, self.last_progress) = (now, now);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Reason::io("write", &error)),
            }
        }
        Ok(written)
    }

    /// Writes what TLS has to send, as far as the socket has free space.
    pub(crate) fn flush(&mut self) -> Result<(), Reason> {
        match self.stream.flush() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.writable = false,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            flushed => flushed.map_err(|error| Reason::io("write", &error))?,
        }
        Ok(())
    }

    /// Sends a frame of the handshake, for which the socket of a new connection has space.
    pub(crate) fn send_at_once(&mut self, label: Label, head: &[u8]) -> Result<(), Reason> {
        let header = header(label, head, 0, None);
        let sent = self
            .stream
            .write(&[IoSlice::new(&header), IoSlice::new(head)]);
        let queued_bytes = HEADER_BYTES + head.len();
        match sent.map_err(|error| Reason::io("write", &error))? {
            count if count == queued_bytes => Ok(()),
            _ => Err(Reason::Stalled { queued_bytes }),
        }
    }

    /// Sends the refusal and closes the sending half.
    pub(crate) fn refuse(&mut self, refusal: &Refusal, now: Instant) {
        // If it cannot be sent, the other side only misses the reason.
        let _ = self.send_at_once(REFUSE, &refusal.encode());
        let _ = self.stream.socket.shutdown(Shutdown::Write);
        (self.state, self.state_since) = (State::Draining, now);
    }
}
