//! A connection to one port: its frames, and the pings that show whether it is alive.

use net::channel::{Channel, ChannelError, Outbox, Ready, Socket, Terms};
use ringraft_session::wire;

use crate::options::Options;

/// A ping follows so long a silence.
const PING_INTERVAL_US: u64 = 1_000_000;
/// Further requests wait while the socket has not taken so many bytes.
const MAX_UNSENT_BYTES: usize = 256 << 10;

pub(crate) struct Connection {
    channel: Channel,
    /// The number of its socket.
    socket: usize,
    /// The port has sent its first frame after the handshake.
    pub(crate) is_greeted: bool,
    timeout_us: u64,
    /// The port has to say something by `due_us`. Otherwise that is the time of the next ping.
    is_awaited: bool,
    due_us: u64,
}

/// A frame of the port.
pub(crate) struct Frame<'a> {
    pub(crate) stream: u32,
    pub(crate) kind: u8,
    pub(crate) body: &'a [u8],
}

pub(crate) fn terms(options: &Options) -> Terms {
    Terms {
        guard: options.guard.clone(),
        versions: wire::HELLO_VERSIONS,
        node: 0,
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

    /// When [`receive`](Connection::receive) has to be called without an event.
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

    /// Passes the frames that have arrived to `take`. Returns whether long frames are moving: a
    /// part of one has arrived, or the frame by which the port says that it receives requests.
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

    /// The outbox for a short frame that does not wait for room.
    pub(crate) fn outbox(&mut self) -> &mut Outbox {
        &mut self.channel.outbox
    }

    /// The outbox, unless the socket takes nothing more.
    pub(crate) fn room(&mut self) -> Result<Option<&mut Outbox>, ChannelError> {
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
