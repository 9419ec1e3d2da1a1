//! The connections of a port, and the list of those that the event loop has to visit.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::net::SocketAddr;
use std::time::Instant;

use net::channel::{Channel, Outbox};

use crate::serve::streams::Stream;

#[derive(Default)]
pub(super) struct Connection {
    /// `None` once it is closed.
    pub(super) link: Option<Box<Link>>,
    /// Its streams that are open, or have requests in flight. They keep its number in use.
    pub(super) stream_count: usize,
    /// The connection has finished its handshake, and counts against the limit.
    pub(super) is_client: bool,
    pub(super) is_due: bool,
    /// The client has received a part of a long answer since the last visit.
    pub(super) has_delivered: bool,
}

pub(super) struct Link {
    pub(super) channel: Channel,
    pub(super) addr: SocketAddr,
    pub(super) accepted_at: Instant,
    pub(super) streams: OpenStreams,
    /// When the connection is closed, unless a client makes progress before.
    pub(super) deadline_us: u64,
    /// When the first bytes arrived after the last ones that the client was sent.
    pub(super) unanswered_since_us: Option<u64>,
    /// From when the streams are searched for late keep-alives again.
    pub(super) keep_alives_due_us: u64,
    /// The client had too many unread answers at the last visit.
    pub(super) is_behind: bool,
}

/// The slots of a connection's open streams, by their numbers.
pub(super) type OpenStreams = BTreeMap<u32, usize>;

#[derive(Default)]
pub(super) struct Connections {
    /// By their numbers.
    pub(super) all: Vec<Connection>,
    pub(super) free: Vec<usize>,
    /// The connections to visit in this turn.
    pub(super) due: VecDeque<usize>,
    /// The connections in their handshake, the oldest first.
    pub(super) handshakes: VecDeque<usize>,
}

impl Connections {
    /// Makes a connection due, and returns it.
    #[inline]
    pub(super) fn touch(&mut self, number: usize) -> &mut Connection {
        let connection = &mut self.all[number];
        if !mem::replace(&mut connection.is_due, true) {
            self.due.push_back(number);
        }
        connection
    }

    pub(super) fn touch_handshakes(&mut self) {
        for at in 0..self.handshakes.len() {
            self.touch(self.handshakes[at]);
        }
    }

    /// The outbox for the frames of a stream, unless it is closed. Its connection is due then.
    #[inline]
    pub(super) fn outbox_of(&mut self, stream: &Stream) -> Option<&mut Outbox> {
        let link = self.touch(stream.connection).link.as_mut()?;
        Some(link.channel.outbox.on(stream.number?))
    }
}
