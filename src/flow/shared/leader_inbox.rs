//! The leader's inbox: messages that the members of a group send to their leader, and that are
//! neither replicated nor stored. They wait here until the embedder takes them.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::lazy_deque::LazyDeque;

/// Most messages that wait.
const MAX_MESSAGES: usize = 1024;
/// Most bytes of those together, unless there is only one.
const MAX_BYTES: usize = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct Messages(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    messages: LazyDeque<(u32, Box<[u8]>)>,
    bytes: usize,
}

impl Messages {
    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a message of node `from`. The oldest ones are lost if there are too many.
    pub(crate) fn push(&self, from: u32, message: &[u8]) {
        let message = message.into();
        let mut waiting = self.waiting();
        waiting.add(from, message);
        while waiting.messages.len() > 1
            && (waiting.messages.len() > MAX_MESSAGES || waiting.bytes > MAX_BYTES)
        {
            waiting.take();
        }
    }

    pub(crate) fn next(&self) -> Option<(u32, Box<[u8]>)> {
        self.waiting().take()
    }
}

impl Waiting {
    fn add(&mut self, from: u32, message: Box<[u8]>) {
        self.bytes += message.len();
        self.messages.push_back((from, message));
    }

    fn take(&mut self) -> Option<(u32, Box<[u8]>)> {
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
            messages.push(count, b"");
        }
        assert_eq!(messages.next(), Some((2, [].into())));
        messages.push(6, b"!");
        messages.push(7, &vec![0; MAX_BYTES]);
        assert_eq!(messages.next().map(|(from, _)| from), Some(7));
        assert_eq!(messages.next(), None);
    }
}
