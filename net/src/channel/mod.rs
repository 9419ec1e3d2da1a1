//! Channels: the connections between `ringraft-client` and a node's port for clients, on either
//! side.
//!
//! A channel has the frames and the guards of a connection between nodes, and a hello with versions
//! of its own. No call blocks. A frame belongs to a *stream*, whose number is in the header's field
//! for the group.
//!
//! Invariant: until the handshake has succeeded, the owner gets no frame, and the other side gets
//! no more buffer than for a hello.

mod handshake;
mod outbox;
mod poller;

use std::io::{self, IoSlice};
use std::net::IpAddr;

use handshake::Handshake;
pub use handshake::{ChannelError, Terms};
pub use outbox::Outbox;
pub use poller::{Poller, Ready, Registry, Socket};

use crate::event::{Reason, TlsProblem};
use crate::frame::HEADER_BYTES;
pub use crate::guard::draw_key;
use crate::hello::MAX_HANDSHAKE_BYTES;
use crate::receive_buffer::ReceiveBuffer;
use crate::stream::{Stream, TLS_HANDSHAKE};

/// The buffers of an idle channel.
const IDLE_BYTES: usize = HEADER_BYTES + MAX_HANDSHAKE_BYTES;
/// The receive buffer of a busy one, unless a frame is longer.
const BUSY_BYTES: usize = 128 << 10;

/// One side of a connection between a client and a node's port for clients.
#[derive(Debug)]
pub struct Channel {
    stream: Stream,
    /// `None` once it has succeeded.
    handshake: Option<Box<Handshake>>,
    buffer: ReceiveBuffer,
    max_frame_bytes: usize,
    /// The frames to send. The owner adds some only while the channel [is open](Channel::is_open).
    pub outbox: Outbox,
    is_guarded: bool,
    is_readable: bool,
    is_writable: bool,
    /// The end of the stream has arrived, so a short read does not mean that nothing is left.
    is_ending: bool,
    /// Bytes read and written since the last [`trim`](Channel::trim).
    moved_bytes: usize,
}

impl Channel {
    /// The client's side.
    pub fn dialed(socket: Socket, terms: &Terms) -> Self {
        let (mut stream, guard) = (Stream::plain(socket.0), terms.guard.for_dialing());
        stream.dialed(&guard);
        let mut outbox = Outbox::default();
        let handshake = Handshake::dialing(guard, terms, &mut outbox);
        Self {
            outbox,
            ..Self::new(stream, handshake, terms)
        }
    }

    /// The node's side.
    pub fn accepted(socket: Socket, terms: &Terms) -> Self {
        let (mut stream, guard) = (Stream::plain(socket.0), terms.guard.loaded());
        stream.accepted(&guard, terms.guard.accepts_plain());
        Self::new(stream, Handshake::accepting(guard, terms), terms)
    }

    fn new(stream: Stream, handshake: Handshake, terms: &Terms) -> Self {
        Self {
            stream,
            handshake: Some(Box::new(handshake)),
            buffer: ReceiveBuffer::new(IDLE_BYTES, IDLE_BYTES),
            max_frame_bytes: HEADER_BYTES + terms.max_body_bytes,
            outbox: Outbox::default(),
            is_guarded: false,
            is_readable: false,
            is_writable: false,
            is_ending: false,
            moved_bytes: 0,
        }
    }

    /// Whether the handshake has succeeded.
    pub fn is_open(&self) -> bool {
        self.handshake.is_none()
    }

    /// Whether the other side has shown a shared key or a certificate.
    pub fn is_guarded(&self) -> bool {
        self.is_guarded
    }

    /// The IP addresses of the other side and of this one.
    pub fn ends(&self) -> io::Result<(IpAddr, IpAddr)> {
        let socket = &self.stream.socket;
        Ok((socket.peer_addr()?.ip(), socket.local_addr()?.ip()))
    }

    /// Whether the socket may have bytes for which no further event will come.
    pub fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Takes an event of its socket.
    pub fn on_ready(&mut self, ready: Ready) {
        self.is_readable |= ready.is_readable || ready.is_ending;
        self.is_writable |= ready.is_writable;
        self.is_ending |= ready.is_ending;
    }

    /// Reads once, and passes stream, kind and body of each complete frame to `take`. Returns
    /// whether any bytes have arrived.
    pub fn receive(
        &mut self,
        mut take: impl FnMut(u32, u8, &[u8], &mut Outbox) -> Result<(), ChannelError>,
    ) -> Result<bool, ChannelError> {
        if !self.read().map_err(|reason| self.explain(reason))? {
            return Ok(false);
        }
        loop {
            let (frame, bytes) = match self.buffer.peek() {
                Ok(Some(found)) => found,
                Ok(None) => return Ok(true),
                Err(error) => return Err(self.explain(Reason::Frame(error))),
            };
            let opens = match &mut self.handshake {
                Some(handshake) => handshake.take(&frame, &self.stream, &mut self.outbox)?,
                None if frame.head.is_empty() => {
                    take(
                        frame.label.group,
                        frame.label.kind,
                        frame.body,
                        &mut self.outbox,
                    )?;
                    false
                }
                None => return Err(ChannelError::malformed(frame.label.kind)),
            };
            self.buffer.consume(bytes);
            if let Some(handshake) = self.handshake.take_if(|_| opens) {
                (self.outbox.version, self.is_guarded) =
                    (handshake.version, handshake.is_guarded());
                self.buffer.resize(IDLE_BYTES, self.max_frame_bytes);
            }
        }
    }

    fn read(&mut self) -> Result<bool, Reason> {
        let partial_bytes = self.stream.partial_bytes();
        while self.is_readable {
            let spare = self.buffer.spare();
            match self.stream.read(spare) {
                Ok(0) => return Err(Reason::Closed),
                Ok(count) => {
                    let is_full = count == spare.len();
                    self.is_readable = is_full || self.is_ending || !self.stream.reads_all();
                    self.buffer.received(count);
                    self.moved_bytes = self.moved_bytes.saturating_add(count);
                    if is_full && self.is_open() && self.buffer.capacity() < BUSY_BYTES {
                        let bytes = BUSY_BYTES.min(4 * self.buffer.capacity());
                        self.buffer.resize(bytes, self.max_frame_bytes);
                    }
                    return Ok(true);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(Reason::io("read", &error)),
            }
        }
        Ok(self.is_open() && partial_bytes < self.stream.partial_bytes())
    }

    /// The error for an end of the connection. A client with another guard is told so, outside of
    /// TLS.
    fn explain(&mut self, reason: Reason) -> ChannelError {
        let Some(handshake) = &self.handshake else {
            return reason.into();
        };
        let theirs = match reason {
            Reason::Tls(TlsProblem::Plain { guard }) => guard,
            Reason::Frame(_) if self.buffer.starts_with(&TLS_HANDSHAKE) => 2,
            _ => return handshake.explain(reason),
        };
        self.stream.end_tls();
        handshake.refuse_guard(theirs, &mut self.outbox)
    }

    /// Writes as much of the outbox as the socket takes. Returns whether it took anything.
    pub fn flush(&mut self) -> Result<bool, ChannelError> {
        let before = self.outbox.unsent_bytes();
        while self.is_writable && (self.outbox.unsent_bytes() > 0 || self.stream.has_unsent()) {
            let written = match self.outbox.unsent() {
                [] => self.stream.flush().map(|()| 0),
                unsent => self.stream.write(&[IoSlice::new(unsent)]),
            };
            match written {
                Ok(count) => self.outbox.sent(count),
                // TLS may have had a full buffer and emptied it. No event would follow then.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_writable =
                        self.is_open() && !self.stream.reads_all() && !self.stream.has_unsent();
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.explain(Reason::io("write", &error))),
            }
        }
        let count = before - self.outbox.unsent_bytes();
        self.moved_bytes = self.moved_bytes.saturating_add(count);
        Ok(count > 0)
    }

    /// Whether a part of a long write has reached the other side since the last call. Call it
    /// before each [`trim`](Channel::trim). An idle channel makes no system call for this.
    pub fn has_delivered(&mut self) -> bool {
        let is_busy = self.moved_bytes > IDLE_BYTES || self.stream.unacknowledged.remain();
        is_busy && self.stream.has_delivered()
    }

    /// Releases the memory of the buffers if the channel has been idle since the last call.
    pub fn trim(&mut self) {
        if std::mem::take(&mut self.moved_bytes) <= IDLE_BYTES && self.is_open() {
            self.outbox.shrink_to(IDLE_BYTES);
            if self.buffer.capacity() > IDLE_BYTES && self.buffer.kept() == 0 {
                self.buffer.resize(IDLE_BYTES, self.max_frame_bytes);
            }
        }
    }

    /// Writes what the socket takes at once, and closes it.
    pub fn close(mut self) {
        // Unread bytes would reset the connection, and could destroy the last frames in transit.
        let _ = self.stream.read(&mut [0; 4096]);
        let _ = self.flush();
    }
}
