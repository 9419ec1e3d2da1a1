//! A TCP connection to one node's port for clients: its frames, and the pings that show whether the
//! node is alive.
//!
//! After a second of silence, the client sends a ping. If no byte at all arrives within the
//! connection timeout after that, the connection is lost. Any byte counts, so a reply that takes a
//! minute on a slow link does not end the connection.

use net::channel::{Channel, ChannelError, Outbox, Ready, Socket, Terms};
use ringraft_session::{NodeId, wire};

use crate::options::Options;

/// The silence after which the client sends a ping.
const PING_INTERVAL_US: u64 = 1_000_000;
/// No further request is written while this many bytes wait for the socket.
const MAX_UNSENT_BYTES: usize = 256 << 10;

pub(crate) struct Connection {
    channel: Channel,
    /// The number by which the poller's events name the socket.
    socket: usize,
    /// The node has sent its first frame after the handshake.
    pub(crate) is_greeted: bool,
    timeout_us: u64,
    /// The client waits for the greeting, or for the answer to a ping.
    is_awaited: bool,
    /// If `is_awaited`, the time at which the connection is lost. Otherwise the time of the next
    /// ping.
    due_us: u64,
}

/// A frame from the node.
pub(crate) struct Frame<'a> {
    pub(crate) stream: u32,
    pub(crate) kind: u8,
    pub(crate) body: &'a [u8],
}

/// The client's side of the handshake.
pub(crate) fn terms(options: &Options) -> Terms {
    Terms {
        guard: options.guard.clone(),
        versions: wire::HELLO_VERSIONS,
        node: NodeId::NONE,
        max_body_bytes: wire::MAX_ANSWERS_BYTES,
    }
}

impl Connection {
    pub(crate) fn new(
        socket: Socket,
        number: usize,
        terms: &Terms,
        now_us: u64,
        timeout_us: u64,
    ) -> Self {
        Self {
            channel: Channel::dialed(socket, terms),
            socket: number,
            is_greeted: false,
            timeout_us,
            is_awaited: true,
            due_us: now_us + timeout_us,
        }
    }

    /// The time at which [`receive`](Connection::receive) has to be called, even without an event.
    pub(crate) fn due_us(&self) -> u64 {
        if self.channel.is_readable() {
            0
        } else {
            self.due_us
        }
    }

    pub(crate) fn on_ready(&mut self, ready: Ready) {
        if ready.socket == self.socket {
            self.channel.on_ready(ready);
        }
    }

    /// Passes the frames that have arrived to `take`, and sends a ping if one is due.
    ///
    /// Returns whether a long frame is making progress. That is so if bytes have arrived that are
    /// neither a complete answer nor the response to a ping. They are a part of a long reply, or
    /// the status that a node sends unasked while it receives a long request.
    pub(crate) fn receive(
        &mut self,
        now_us: u64,
        mut take: impl FnMut(Frame<'_>) -> Result<(), ChannelError>,
    ) -> Result<bool, ChannelError> {
        let mut is_answer = self.is_awaited;
        let has_heard = self.channel.receive(|stream, kind, body, outbox| {
            if outbox.version() < wire::VERSION {
                return Err(too_old(outbox.version()));
            }
            is_answer |= kind == wire::ANSWERS || stream != 0;
            self.is_greeted = true;
            match (stream, kind) {
                (0, wire::GOODBYE) => Err(ChannelError::Lost(String::from_utf8_lossy(body).into())),
                (0, wire::PONG) if body.is_empty() => Ok(()),
                _ => take(Frame { stream, kind, body }),
            }
        })?;
        if has_heard && self.is_greeted {
            self.is_awaited = false;
            self.due_us = now_us + PING_INTERVAL_US.min(self.timeout_us);
        } else if now_us >= self.due_us {
            if self.is_awaited {
                return Err(ChannelError::Lost(
                    "timed out: the node does not answer".into(),
                ));
            }
            self.channel.trim();
            self.channel.outbox.on(0).frame(wire::PING);
            self.is_awaited = true;
            self.due_us = now_us + self.timeout_us;
        }
        Ok(has_heard && !is_answer)
    }

    /// The outbox, whether or not it is full. Use it only for short control frames.
    pub(crate) fn outbox(&mut self) -> &mut Outbox {
        &mut self.channel.outbox
    }

    /// The outbox, or `None` if it is still full after an attempt to write it to the socket.
    pub(crate) fn writable_outbox(&mut self) -> Result<Option<&mut Outbox>, ChannelError> {
        if self.channel.outbox.unsent_bytes() >= MAX_UNSENT_BYTES {
            self.flush()?;
        }
        Ok(Some(self.outbox()).filter(|outbox| outbox.unsent_bytes() < MAX_UNSENT_BYTES))
    }

    pub(crate) fn flush(&mut self) -> Result<(), ChannelError> {
        self.channel.flush().map(drop)
    }
}

fn too_old(version: u16) -> ChannelError {
    ChannelError::Refused(format!(
        "the node is too old (client protocol {version}): upgrade it through release 0.2.0"
    ))
}
