//! A queue for the log writes that timeouts have caused while ring 3 was full. Queued writes leave
//! in order, and before all later writes.

use crate::flow::links::rings::LogOperation;
use crate::lazy_deque::LazyDeque;

#[derive(Debug, Default)]
pub(super) struct QueuedWrites(LazyDeque<(u64, LogOperation)>);

impl QueuedWrites {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, seq: u64, operation: LogOperation) {
        self.0.push_back((seq, operation));
    }

    /// Sends the writes until `try_send` returns false for lack of capacity.
    pub(super) fn send(&mut self, mut try_send: impl FnMut(u64, LogOperation) -> bool) {
        while let Some(&(seq, operation)) = self.0.front() {
            if !try_send(seq, operation) {
                return;
            }
            self.0.pop_front();
        }
    }

    pub(super) fn release_memory(&mut self) {
        self.0.release_memory();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_leave_in_their_order_as_capacity_appears() {
        let mut queued = QueuedWrites::default();
        for seq in 1..=4 {
            queued.push(seq, LogOperation::Truncate { after: seq });
        }
        let mut sent = Vec::new();
        for capacity in [0, 1, 2, 5] {
            let mut left = capacity;
            queued.send(|seq, _| {
                let has_capacity = left > 0;
                if has_capacity {
                    left -= 1;
                    sent.push(seq);
                }
                has_capacity
            });
            assert_eq!(queued.len(), 4 - sent.len());
        }
        assert_eq!(sent, [1, 2, 3, 4]);
        assert!(queued.is_empty());
    }
}
