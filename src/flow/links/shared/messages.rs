//! The embedder's messages between members, which are neither replicated nor stored. Received
//! messages wait here for the embedder, and outgoing messages for the network stage.

use std::sync::atomic::{AtomicBool, Ordering};

use storage::lock::Mutex;

use crate::lazy_deque::LazyDeque;
use crate::types::NodeId;

/// Most messages that wait.
const MAX_MESSAGES: usize = 1024;
/// Maximum total bytes of the waiting messages, unless only one message waits.
const MAX_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct Messages {
    /// Made on first use: most groups have no messages.
    queues: Mutex<Option<Box<Queues>>>,
    has_outgoing: AtomicBool,
}

#[derive(Debug, Default)]
struct Queues {
    received: Waiting,
    outgoing: Waiting,
}

#[derive(Debug, Default)]
struct Waiting {
    messages: LazyDeque<(NodeId, Box<[u8]>)>,
    bytes: usize,
}

impl Messages {
    fn with<T>(&self, run: impl FnOnce(&mut Queues) -> T) -> T {
        let mut queues = self.queues.lock();
        run(queues.get_or_insert_default())
    }

    /// Adds a message of node `from`.
    pub(crate) fn push(&self, from: NodeId, message: &[u8]) {
        let message = message.into();
        self.with(|queues| queues.received.add(from, message));
    }

    pub(crate) fn next(&self) -> Option<(NodeId, Box<[u8]>)> {
        self.with(|queues| queues.received.take())
    }

    /// Adds a message for node `to`. The caller wakes the network stage.
    pub(crate) fn send(&self, to: NodeId, message: &[u8]) {
        let message = message.into();
        self.with(|queues| {
            queues.outgoing.add(to, message);
            self.has_outgoing.store(true, Ordering::Release);
        });
    }

    #[inline]
    pub(crate) fn has_outgoing(&self) -> bool {
        self.has_outgoing.load(Ordering::Acquire)
    }

    pub(crate) fn next_outgoing(&self) -> Option<(NodeId, Box<[u8]>)> {
        self.with(|queues| {
            let next = queues.outgoing.take();
            self.has_outgoing.store(next.is_some(), Ordering::Release);
            next
        })
    }
}

impl Waiting {
    /// The oldest messages are lost if there are too many.
    fn add(&mut self, peer: NodeId, message: Box<[u8]>) {
        self.bytes += message.len();
        self.messages.push_back((peer, message));
        while self.messages.len() > 1
            && (self.messages.len() > MAX_MESSAGES || self.bytes > MAX_BYTES)
        {
            self.take();
        }
    }

    fn take(&mut self) -> Option<(NodeId, Box<[u8]>)> {
        let (from, message) = self.messages.pop_front()?;
        self.bytes -= message.len();
        Some((from, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_are_lost_when_nobody_takes_them() {
        let messages = Messages::default();
        for count in 0..MAX_MESSAGES as u32 + 2 {
            messages.push(NodeId(count), b"");
        }
        assert_eq!(messages.next(), Some((NodeId(2), [].into())));
        messages.push(NodeId(6), b"!");
        messages.push(NodeId(7), &vec![0; MAX_BYTES]);
        assert_eq!(messages.next().map(|(from, _)| from), Some(NodeId(7)));
        assert_eq!(messages.next(), None);
    }
}
