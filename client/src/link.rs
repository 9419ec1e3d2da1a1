//! A connection to one node: its status, its answers, and the pings that show whether it is alive.

use net::channel::{Channel, ChannelError, Outbox, Ready};
use ringraft_session::wire::{self, Response, Role, Status};

/// A ping follows so long a silence.
const PING_INTERVAL_US: u64 = 1_000_000;
/// Further requests wait while the socket has not taken so many bytes.
const MAX_UNSENT_BYTES: usize = 256 << 10;

pub(crate) struct Link {
    channel: Channel,
    /// The number of its socket.
    socket: usize,
    /// The index of its address in the client's list. `None`: the list no longer has it.
    pub(crate) address: Option<usize>,
    /// `None` during the handshake.
    pub(crate) status: Option<Status>,
    timeout_us: u64,
    /// The node has to say something by `due_us`. Otherwise that is the time of the next ping.
    is_awaited: bool,
    due_us: u64,
}

impl Link {
    pub(crate) fn new(
        channel: Channel,
        socket: usize,
        address: usize,
        now_us: u64,
        timeout_us: u64,
    ) -> Self {
        Self {
            channel,
            socket,
            address: Some(address),
            status: None,
            timeout_us,
            is_awaited: true,
            due_us: now_us + timeout_us,
        }
    }

    pub(crate) fn role(&self) -> Option<Role> {
        self.status.map(|status| status.role)
    }

    /// When [`receive`](Link::receive) has to be called without an event.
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

    /// Passes the answers that have arrived to `take`. Returns whether long frames are moving: a
    /// part of one has arrived, or the status by which the node says that it receives requests.
    pub(crate) fn receive(
        &mut self,
        now_us: u64,
        mut take: impl FnMut(Response<'_>),
    ) -> Result<bool, ChannelError> {
        let mut is_answer = self.is_awaited;
        let has_heard = self.channel.receive(|kind, mut body, outbox| {
            let malformed = || ChannelError::malformed(kind);
            match kind {
                wire::ANSWERS => {
                    is_answer = true;
                    while !body.is_empty() {
                        take(Response::decode(&mut body).ok_or_else(malformed)?);
                    }
                }
                wire::STATUS => {
                    self.status =
                        Some(Status::decode(outbox.version(), body).ok_or_else(malformed)?)
                }
                wire::GOODBYE => {
                    return Err(ChannelError::Lost(String::from_utf8_lossy(body).into()));
                }
                _ => return Err(malformed()),
            }
            Ok(())
        })?;
        if has_heard && self.status.is_some() {
            (self.is_awaited, self.due_us) =
                (false, now_us + PING_INTERVAL_US.min(self.timeout_us));
        } else if now_us >= self.due_us {
            if self.is_awaited {
                return Err(ChannelError::Lost(
                    "timed out: the node does not answer".into(),
                ));
            }
            self.channel.trim();
            self.channel.outbox.frame(wire::PING);
            (self.is_awaited, self.due_us) = (true, now_us + self.timeout_us);
        }
        Ok(has_heard && !is_answer)
    }

    /// The outbox, unless the socket takes nothing more.
    pub(crate) fn outbox(&mut self) -> Result<Option<&mut Outbox>, ChannelError> {
        if self.channel.outbox.unsent_bytes() >= MAX_UNSENT_BYTES {
            self.flush()?;
        }
        Ok(
            Some(&mut self.channel.outbox)
                .filter(|outbox| outbox.unsent_bytes() < MAX_UNSENT_BYTES),
        )
    }

    pub(crate) fn flush(&mut self) -> Result<(), ChannelError> {
        self.channel.flush().map(drop)
    }
}
