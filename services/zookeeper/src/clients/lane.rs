//! A lane holds the queries of one connection that have no answer yet, encoded as in a batch.

use crate::protocol::jute::{Input, frame};
use crate::store::query::Query;

#[derive(Debug, Default)]
pub(crate) struct Lane {
    pub(super) bytes: Vec<u8>,
    /// The lane waits for its turn in a batch, or is in flight.
    pub(crate) is_scheduled: bool,
    /// The capacity in which the answer to the first query did not fit, or 0.
    pub(crate) lacked_capacity: usize,
}

impl Lane {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    pub(crate) fn push(&mut self, query: &Query<'_>) {
        frame(&mut self.bytes, |out| query.write(out));
    }

    /// The first queries that fit into `max_bytes`, and at least one.
    pub(crate) fn front(&self, max_bytes: usize) -> &[u8] {
        if self.bytes.len() <= max_bytes {
            return &self.bytes;
        }
        let fitting = self.ends().take_while(|end| *end <= max_bytes).last();
        &self.bytes[..fitting.or(self.ends().next()).unwrap_or(0)]
    }

    /// Removes the first queries.
    pub(crate) fn remove(&mut self, count: usize) {
        let len = self.ends().take(count).last().unwrap_or(0);
        self.bytes.drain(..len);
    }

    fn ends(&self) -> impl Iterator<Item = usize> {
        let mut input = Input(&self.bytes);
        std::iter::from_fn(move || {
            input
                .buffer()
                .ok()
                .map(|_| self.bytes.len() - input.0.len())
        })
    }
}
