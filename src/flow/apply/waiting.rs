//! Reads that wait until their index is applied.
//!
//! They are ordered by index, not by arrival: a read whose index is not reached for long, for
//! instance without a leader, delays no other one. `request/time_limits.rs` answers those that
//! exceed their timeout. They are removed here afterwards, and whenever there would otherwise be
//! more than `GroupConfig::max_pending`.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::lazy_deque::LazyDeque;
use crate::request::table::Table;
use crate::request::token::Token;
use crate::types::Index;

/// A request to answer once `index` is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Due {
    pub(crate) index: Index,
    /// Orders the requests of one index by arrival.
    number: u64,
    pub(crate) token: u64,
    /// The read has a query for the state machine; otherwise it only waits for the index.
    pub(crate) is_query: bool,
}

#[derive(Debug, Default)]
pub(crate) struct WaitingReads {
    /// The requests that arrived in the order of their indexes, as most do.
    sorted: LazyDeque<Due>,
    /// The others.
    heap: BinaryHeap<Reverse<Due>>,
    /// Requests that there can be in the node.
    most: usize,
    number: u64,
}

impl WaitingReads {
    pub(crate) fn new(most: usize) -> Self {
        Self {
            most,
            ..Self::default()
        }
    }

    pub(crate) fn push(&mut self, index: Index, token: u64, is_query: bool) {
        self.number += 1;
        let due = Due {
            index,
            number: self.number,
            token,
            is_query,
        };
        if self.sorted.back().is_none_or(|last| last.index <= index) {
            self.sorted.push_back(due);
        } else {
            self.heap.push(Reverse(due));
        }
    }

    /// Whether it holds as many requests as the node can have, so that some of them must be
    /// answered already.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= self.most
    }

    /// Whether a request is due.
    pub(crate) fn is_due(&self, applied: Index) -> bool {
        self.sorted
            .front()
            .is_some_and(|next| next.index <= applied)
            || self.heap.peek().is_some_and(|next| next.0.index <= applied)
    }

    /// Takes the next request that is due.
    pub(crate) fn pop_due(&mut self, applied: Index) -> Option<Due> {
        if !self.is_due(applied) {
            return None;
        }
        let is_first =
            |next: &Reverse<Due>| self.sorted.front().is_none_or(|front| next.0 < *front);
        if self.heap.peek().is_some_and(is_first) {
            self.heap.pop().map(|next| next.0)
        } else {
            self.sorted.pop_front()
        }
    }

    /// Removes the requests that were answered elsewhere.
    pub(crate) fn forget_answered(&mut self, table: &Table) {
        self.sorted.retain(|due| table.is_open(Token(due.token)));
        self.heap.retain(|due| table.is_open(Token(due.0.token)));
    }

    /// Takes all requests that are left.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = Due> {
        std::iter::from_fn(|| self.sorted.pop_front()).chain(self.heap.drain().map(|due| due.0))
    }

    pub(crate) fn len(&self) -> usize {
        self.sorted.len() + self.heap.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_waits_long_delays_no_other() {
        let mut waiting = WaitingReads::default();
        for (index, token) in [(9, 1), (3, 2), (0, 3), (3, 4)] {
            waiting.push(index, token, true);
        }
        let mut due = |applied| -> Vec<u64> {
            std::iter::from_fn(|| waiting.pop_due(applied))
                .map(|due| due.token)
                .collect()
        };
        assert_eq!(due(0), [3]);
        assert_eq!(due(2), [0; 0]);
        assert_eq!(due(8), [2, 4], "in order of arrival");
        assert_eq!(due(9), [1]);
        assert_eq!(waiting.len(), 0);
    }

    #[test]
    fn only_reads_out_of_order_are_sorted() {
        let mut waiting = WaitingReads::default();
        for (token, index) in (0..).zip([3, 3, 5, 3, 5, 1, 6]) {
            waiting.push(index, token, true);
        }
        assert_eq!((waiting.heap.len(), waiting.len()), (2, 7));
        let due = std::iter::from_fn(|| waiting.pop_due(5));
        assert!(due.map(|due| due.token).eq([5, 0, 1, 3, 2, 4]));
    }
}
