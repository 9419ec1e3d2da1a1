//! A query batch is one read of the node that carries the queries of many clients.
//!
//! A read passes two other threads. On few cores they sleep between reads, and waking them costs more than a query. So queries gather
//! in a queue for a turn of the event loop, and while the previous batch is in flight.
//!
//! The body of a batch is a sequence of buffers, one for each query. The reply has a buffer for each of the first queries, at least for
//! one; a null buffer stands for a panic. The other queries were not run, and begin the next batch.
//!
//! Invariant: at most one batch is in flight, so each query runs once, in the order of the queue.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use ringraft::{Index, ReadError, RequestError};

use crate::protocol::jute::{Input, Output, frame};
use crate::store::query::{BATCH, Query};
use crate::store::watches::ConnectionId;

/// The queue is full with so many bytes, about 15,000 short queries. Further requests stay in their connections.
const FULL_QUEUE_BYTES: usize = 1 << 20;
/// A batch ends with the query that reaches this size. No command is applied while it is answered.
const FULL_BATCH_BYTES: usize = 128 << 10;
/// The reply to a batch ends with the answer that reaches this size.
const FULL_REPLY_BYTES: usize = 1 << 20;

/// The queries that have no answer yet.
#[derive(Debug, Default)]
pub(crate) struct QueryQueue {
    /// The queries, encoded as in a batch.
    bytes: Vec<u8>,
    /// The connection and the encoded length of each query.
    queries: VecDeque<(ConnectionId, usize)>,
    /// The number of queries at the front that are in flight.
    in_flight: usize,
}

impl QueryQueue {
    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= FULL_QUEUE_BYTES
    }

    pub(crate) fn push(&mut self, query: &Query<'_>) {
        let before = self.bytes.len();
        frame(&mut self.bytes, |out| query.write(out));
        let len = self.bytes.len() - before;
        self.queries.push_back((query.connection, len));
    }

    /// The connection of the oldest query, unless a batch is in flight.
    pub(crate) fn first_unsent(&self) -> Option<ConnectionId> {
        let (connection, _) = self.queries.front()?;
        (self.in_flight == 0).then_some(*connection)
    }

    /// Encodes the next batch in `buffer`, if one is due. It is in flight until [`complete`](Self::complete).
    pub(crate) fn next_batch<'a>(&mut self, buffer: &'a mut Vec<u8>) -> Option<&'a [u8]> {
        self.first_unsent()?;
        let mut len = 0;
        while len < FULL_BATCH_BYTES && self.in_flight < self.queries.len() {
            len += self.queries[self.in_flight].1;
            self.in_flight += 1;
        }
        buffer.clear();
        Query::of_server(BATCH, 0, &self.bytes[..len]).write(buffer);
        Some(buffer)
    }

    /// Takes the outcome of the batch in flight, and passes that of each query to `each`. A busy node gets the queries again.
    pub(crate) fn complete(
        &mut self,
        result: Result<Index, RequestError>,
        reply: &[u8],
        mut each: impl FnMut(ConnectionId, Result<Index, RequestError>, &[u8]),
    ) {
        let in_flight = std::mem::take(&mut self.in_flight);
        let (mut answers, mut count) = (Input(reply), 0);
        for &(connection, _) in self.queries.range(..in_flight) {
            match (&result, answers.buffer()) {
                (Ok(applied), Ok(Some(answer))) => each(connection, Ok(*applied), answer),
                (Ok(_), Ok(None)) => each(connection, Err(ReadError::QueryPanicked.into()), &[]),
                (Ok(_), Err(_)) | (Err(RequestError::Read(ReadError::Busy)), _) => break,
                (Err(error), _) => each(connection, Err(error.clone()), &[]),
            }
            count += 1;
        }
        let len: usize = self.queries.drain(..count).map(|(_, len)| len).sum();
        self.bytes.drain(..len);
    }
}

/// Answers the queries in the body of a batch until the reply is full. A panic fails only its own query.
pub(super) fn answer(body: &[u8], reply: &mut Vec<u8>, answer_one: impl Fn(&[u8], &mut Vec<u8>)) {
    let mut queries = Input(body);
    while reply.len() < FULL_REPLY_BYTES
        && let Ok(Some(query)) = queries.buffer()
    {
        let before = reply.len();
        let run = AssertUnwindSafe(|| frame(reply, |out| answer_one(query, out)));
        if catch_unwind(run).is_err() {
            reply.truncate(before);
            reply.buffer(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Outcomes = Vec<(ConnectionId, Result<usize, RequestError>)>;

    /// Queues a query whose answer has this length. A negative length makes it panic.
    fn ask(queue: &mut QueryQueue, connection: ConnectionId, answer_len: i32) {
        queue.push(&Query::of_server(answer_len, connection, &[]));
    }

    fn run_batch(queue: &mut QueryQueue) -> Outcomes {
        let (mut buffer, mut reply) = (Vec::new(), Vec::new());
        let batch = queue.next_batch(&mut buffer).expect("queries wait");
        let body = Query::read(batch).expect("a batch").body;
        answer(body, &mut reply, |query, out| {
            let len = Query::read(query).expect("a query").operation;
            out.extend(vec![0; len.unsigned_abs() as usize]);
            assert!(len >= 0, "the query asks for a panic");
        });
        complete(queue, Ok(1), &reply)
    }

    fn complete(
        queue: &mut QueryQueue,
        result: Result<Index, ReadError>,
        reply: &[u8],
    ) -> Outcomes {
        let mut outcomes = Vec::new();
        queue.complete(result.map_err(Into::into), reply, |id, result, answer| {
            outcomes.push((id, result.map(|_| answer.len())));
        });
        outcomes
    }

    #[test]
    fn a_full_reply_leaves_the_other_queries_for_the_next_batch() {
        let queue = &mut QueryQueue::default();
        ask(queue, 1, 0);
        ask(queue, 2, FULL_REPLY_BYTES as i32);
        ask(queue, 3, 7);
        assert_eq!(run_batch(queue), [(1, Ok(0)), (2, Ok(FULL_REPLY_BYTES))]);
        ask(queue, 4, 8);
        assert_eq!(run_batch(queue), [(3, Ok(7)), (4, Ok(8))]);
        assert_eq!(queue.next_batch(&mut Vec::new()), None);
    }

    #[test]
    fn a_query_that_fills_the_queue_is_a_batch_of_its_own() {
        let queue = &mut QueryQueue::default();
        queue.push(&Query::of_server(5, 1, &vec![0; FULL_QUEUE_BYTES]));
        assert!(queue.is_full());
        ask(queue, 2, 6);
        assert_eq!(run_batch(queue), [(1, Ok(5))]);
        assert!(!queue.is_full());
        assert_eq!(run_batch(queue), [(2, Ok(6))]);
    }

    #[test]
    fn a_panic_fails_only_its_query() {
        let queue = &mut QueryQueue::default();
        ask(queue, 1, 5);
        ask(queue, 2, -6);
        ask(queue, 3, 7);
        let panicked = Err(ReadError::QueryPanicked.into());
        assert_eq!(run_batch(queue), [(1, Ok(5)), (2, panicked), (3, Ok(7))]);
    }

    #[test]
    fn a_refused_batch_is_repeated_and_a_failed_one_spares_later_queries() {
        let (queue, buffer) = (&mut QueryQueue::default(), &mut Vec::new());
        ask(queue, 1, 5);
        assert!(queue.next_batch(buffer).is_some());
        assert_eq!(complete(queue, Err(ReadError::Busy), &[]), []);
        assert!(queue.next_batch(buffer).is_some());
        ask(queue, 2, 6);
        assert_eq!(queue.next_batch(buffer), None, "one is in flight");
        let failed = complete(queue, Err(ReadError::TimedOut), &[]);
        assert_eq!(failed, [(1, Err(ReadError::TimedOut.into()))]);
        assert_eq!(run_batch(queue), [(2, Ok(6))]);
    }
}
