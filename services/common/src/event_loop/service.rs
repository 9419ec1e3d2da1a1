//! The interface between the event loop and a server's protocol.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::slots::Slots;
use super::socket::Socket;

/// The part of a server that knows its protocol. [`EventLoop::run`](super::EventLoop::run) calls
/// it.
pub trait Service {
    /// The state of one client.
    type Connection: AsMut<Socket>;
    /// Interval between calls of [`check`](Self::check). The loop sleeps this long at most.
    const CHECK_INTERVAL: Duration;
    /// Sent without TLS to a client that is rejected.
    const REJECTION: &'static [u8] = b"";
    /// Whether [retries](Slots::retry_later) are due in every turn. Otherwise they are due after an
    /// answer, and every millisecond.
    const RETRIES_IN_EVERY_TURN: bool = false;

    /// The connections.
    fn slots(&mut self) -> &mut Slots<Self::Connection>;

    /// Passes the node's answers to their connections and [marks those](Slots::mark_ready). Returns
    /// the number of answers.
    fn deliver(&mut self) -> usize;

    /// Yields and returns true while an answer is expected, as `CompletionQueue::stays_awake` does.
    fn stays_awake(&mut self) -> bool {
        false
    }

    /// Calls `sleep` with `timeout` or a shorter time, unless an answer is available. An answer
    /// that arrives later has to call the [`Waker`](super::Waker).
    fn sleep(&mut self, timeout: Duration, sleep: impl FnOnce(Duration));

    /// Whether the limits allow a further client from this address.
    fn has_capacity_for(&self, peer: SocketAddr) -> bool;

    /// Records that a client was rejected, because of the limits or for lack of a descriptor.
    fn rejected(&mut self, peer: SocketAddr);

    /// Makes the connection of a new client. `listener` is an index into the list that
    /// [`EventLoop::new`](super::EventLoop::new) got.
    fn accepted(&mut self, socket: Socket, listener: usize) -> Self::Connection;

    /// Reads, submits and writes for the connection of `slot`, which is empty meanwhile. Returns
    /// whether the connection stays open.
    ///
    /// # Errors
    /// The connection has failed. The loop logs the error and closes the connection.
    fn serve(
        &mut self,
        connection: &mut Self::Connection,
        slot: usize,
        turn: &mut Turn,
    ) -> io::Result<bool>;

    /// Forgets a connection that [`serve`](Self::serve) has ended. The slot still has its
    /// generation.
    fn closed(&mut self, connection: &Self::Connection, slot: usize);

    /// Runs after each [`serve`](Self::serve), when all connections are in their slots.
    fn served(&mut self) {}

    /// Runs after the last [`served`](Self::served) of a turn.
    fn end_turn(&mut self) {}

    /// Does the periodic work.
    ///
    /// # Errors
    /// The node has failed, which ends the loop.
    fn check(&mut self) -> Result<(), String>;
}

/// The state that the connections of a turn share.
#[derive(Debug)]
#[non_exhaustive]
pub struct Turn {
    /// When the poll of this turn returned.
    pub now: Instant,
    /// Space for [`Socket::read`].
    pub buffer: Box<[u8]>,
}
