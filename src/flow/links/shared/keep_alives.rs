//! The keep-alives of sessions, on their way to the consensus stage.
//!
//! A keep-alive has to outlast the load, so it must not queue behind it. It passes the propose ring
//! in this queue, may use the reserve of the request table (`request/slots.rs`), and is appended or
//! forwarded although the leader is overloaded (`consensus/proposals.rs`).
//! The request that closes a session of this process takes the same way, to free its locks at once.

use crossbeam_queue::ArrayQueue;
use once_cell::race::OnceBox;

use crate::request::token::Token;

/// No request of a keep-alive is longer.
pub(crate) const MAX_KEEP_ALIVE_BYTES: usize = 30;

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeepAlive {
    pub(crate) token: Token,
    /// Otherwise it is a command.
    pub(crate) is_claim: bool,
    len: u8,
    bytes: [u8; MAX_KEEP_ALIVE_BYTES],
}

/// Has only a pointer until the first keep-alive.
#[derive(Debug, Default)]
pub(crate) struct KeepAlives(OnceBox<ArrayQueue<KeepAlive>>);

impl KeepAlive {
    pub(crate) fn new(token: Token, is_claim: bool, request: &[u8]) -> Self {
        let mut bytes = [0; MAX_KEEP_ALIVE_BYTES];
        bytes[..request.len()].copy_from_slice(request);
        Self {
            token,
            is_claim,
            len: request.len() as u8,
            bytes,
        }
    }

    pub(crate) fn request(&self) -> &[u8] {
        &self.bytes[..self.len.into()]
    }
}

impl KeepAlives {
    /// `false`: there is no capacity. The capacity grows with the group's `max_pending`.
    pub(crate) fn push(&self, keep_alive: KeepAlive, max_pending: usize) -> bool {
        let new = || Box::new(ArrayQueue::new((max_pending / 16).clamp(64, 1024)));
        self.0.get_or_init(new).push(keep_alive).is_ok()
    }

    pub(crate) fn pop(&self) -> Option<KeepAlive> {
        self.0.get()?.pop()
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.0.get().map_or(0, |queue| queue.len())
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.get().is_none_or(|queue| queue.is_empty())
    }
}
