//! An engine's end of a *stream*, which carries the frames of one group on a connection that many
//! groups share. A `Stream` only has buffers. The hub moves the frames between these buffers and
//! the socket.

use std::mem;

use net::channel::{ChannelError, Outbox};

use crate::connection::Frame;
use crate::time::NEVER;

/// A stream takes no further frame while this many bytes wait in it. So this is also about the
/// stream's share of the connection in one turn, unless a single request is longer.
const MAX_UNSENT_BYTES: usize = 32 << 10;
/// A buffer that a long frame has enlarged shrinks back to this size after its use.
const MAX_KEPT_BYTES: usize = 256 << 10;

/// Identifies a stream among all streams of a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamId {
    /// The socket number of the stream's connection.
    pub(crate) socket: usize,
    pub(crate) number: u32,
}

pub(crate) struct Stream {
    /// The address of the stream's host, until the hub has tried to open the stream.
    pub(crate) address: Option<String>,
    /// Set once the hub has opened the stream.
    pub(crate) id: Option<StreamId>,
    outbox: Outbox,
    /// The stream is in its connection's queue of senders.
    pub(crate) is_queued: bool,
    /// The bodies of the frames that have arrived.
    inbox: Vec<u8>,
    /// The kind and the length of each frame in `inbox`.
    frames: Vec<(u8, usize)>,
    /// Why the stream has ended. The engine gets this error after the frames in `inbox`.
    end: Option<ChannelError>,
    /// The last time at which a long frame made progress on the connection. Any group's long frame
    /// counts, since it delays this stream's frames too.
    moved_us: u64,
    /// `moved_us` has advanced since the engine's last call of `receive`.
    is_moving: bool,
}

impl Stream {
    pub(crate) fn new(address: String) -> Self {
        Self {
            address: Some(address),
            id: None,
            outbox: Outbox::default(),
            is_queued: false,
            inbox: Vec::new(),
            frames: Vec::new(),
            end: None,
            moved_us: 0,
            is_moving: false,
        }
    }

    pub(crate) fn due_us(&self) -> u64 {
        if self.frames.is_empty() && self.end.is_none() {
            NEVER
        } else {
            0
        }
    }

    /// Like [`Connection::receive`](crate::connection::Connection::receive). Each frame is passed
    /// on with stream number 0, so that the link treats both transports alike.
    pub(crate) fn receive(
        &mut self,
        mut take: impl FnMut(Frame<'_>) -> Result<(), ChannelError>,
    ) -> Result<bool, ChannelError> {
        let mut rest = &self.inbox[..];
        for (kind, len) in self.frames.drain(..) {
            let body = rest.split_off(..len).expect("it was stored whole");
            take(Frame {
                stream: 0,
                kind,
                body,
            })?;
        }
        self.inbox.clear();
        self.inbox.shrink_to(MAX_KEPT_BYTES);
        let end = self.end.take();
        end.map_or(Ok(mem::take(&mut self.is_moving)), Err)
    }

    /// The outbox, or `None` while it is full.
    pub(crate) fn writable_outbox(&mut self) -> Option<&mut Outbox> {
        Some(&mut self.outbox).filter(|outbox| outbox.unsent_bytes() < MAX_UNSENT_BYTES)
    }
}

/// The methods that the hub calls.
impl Stream {
    pub(crate) fn on_opened(&mut self, id: StreamId) {
        debug_assert_eq!(self.id, None, "the stream is opened again as {id:?}");
        self.id = Some(id);
        self.outbox = Outbox::of_stream(id.number);
    }

    pub(crate) fn on_frame(&mut self, kind: u8, body: &[u8]) {
        self.inbox.extend_from_slice(body);
        self.frames.push((kind, body.len()));
    }

    pub(crate) fn on_moved(&mut self, moved_us: u64) {
        self.is_moving |= mem::replace(&mut self.moved_us, moved_us) < moved_us;
    }

    pub(crate) fn on_lost(&mut self, why: ChannelError) {
        self.end = Some(why);
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.outbox.unsent_bytes() > 0
    }

    /// Moves the stream's frames to the connection's outbox. Returns whether the stream was full,
    /// in which case its engine may have more to send.
    pub(crate) fn send(&mut self, to: &mut Outbox) -> bool {
        let was_full = self.writable_outbox().is_none();
        to.take_from(&mut self.outbox);
        self.outbox.shrink_to(MAX_KEPT_BYTES);
        self.is_queued = false;
        was_full
    }
}
