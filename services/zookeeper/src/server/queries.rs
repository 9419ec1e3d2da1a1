//! Gathers the queries of all connections into batches (`store/query_batch.rs`).
//!
//! A read passes two other threads. On few cores they sleep between reads, and waking them costs
//! more than a query. So queries gather for a turn of the event loop, and while the previous batch
//! is in flight. Connections take turns, and one whose client does not read gets none: its answers
//! are produced as the client takes them.
//!
//! Invariant: at most one batch is in flight, so each query takes effect once, in the order of its
//! connection.

use std::collections::VecDeque;
use std::time::Instant;

use common::budget::{Budget, Charge};
use ringraft::Index;
use ringraft::error::{ReadError, RequestError};

use crate::clients::Clients;
use crate::clients::lane::Lane;
use crate::protocol::jute::{Input, Output};
use crate::store::answer::AnswerCapacity;
use crate::store::query::Query;
use crate::store::query_batch::{self, End, Outcome};
use crate::store::watches::ConnectionId;

/// The queries of a batch take no more, unless it has only one.
const MAX_BATCH_BYTES: usize = 128 << 10;
/// The capacity for an answer while the budget is exhausted.
const MIN_CAPACITY_BYTES: usize = 4 << 10;
/// Stands for the server's own lane. No connection has this id.
const OWN: ConnectionId = ConnectionId::MAX;

#[derive(Debug)]
pub(super) struct QueryQueue {
    /// The scheduled lanes.
    turns: VecDeque<ConnectionId>,
    in_flight: Vec<ConnectionId>,
    /// When the batch in flight was made.
    sent: Instant,
    own: Lane,
    /// The capacity for an answer in the batch in flight, and the charge for all its answers.
    capacity: usize,
    charge: Charge,
}

impl QueryQueue {
    pub(super) fn new(budget: &Budget) -> Self {
        Self {
            turns: VecDeque::new(),
            in_flight: Vec::new(),
            sent: Instant::now(),
            own: Lane::default(),
            capacity: 0,
            charge: budget.empty_charge(),
        }
    }

    /// Adds a query of the server that needs no answer. It runs after the batch in flight.
    pub(super) fn push(&mut self, query: &Query<'_>) {
        self.own.push(query);
    }

    /// Gives a lane a turn.
    pub(super) fn schedule(&mut self, id: ConnectionId, lane: &mut Lane) {
        lane.is_scheduled = true;
        self.turns.push_back(id);
    }

    /// The connection whose turn is next, unless a batch is in flight.
    pub(super) fn first_unsent(&self) -> Option<ConnectionId> {
        self.turns
            .front()
            .copied()
            .filter(|_| self.in_flight.is_empty())
    }

    /// Encodes the next batch in `buffer`, if one is due. It is in flight until
    /// [`complete`](Self::complete).
    pub(super) fn next_batch<'a>(
        &mut self,
        clients: &mut Clients,
        buffer: &'a mut Vec<u8>,
        now: Instant,
    ) -> Option<&'a [u8]> {
        if !self.in_flight.is_empty() || self.turns.is_empty() && self.own.is_empty() {
            return None;
        }
        buffer.clear();
        query_batch::begin(buffer, self.charge_capacity(clients.memory.max_reply_bytes));
        if !self.own.is_empty() {
            buffer.buffer(Some(self.own.front(MAX_BATCH_BYTES)));
            self.in_flight.push(OWN);
        }
        while let Some(id) = self.turns.pop_front() {
            let Some((_, connection)) = clients.get(id) else {
                continue;
            };
            if connection.lane.lacked_capacity >= self.capacity {
                connection.lane.is_scheduled = false;
                connection.account.is_starved = true;
                clients.has_starved = true;
                continue;
            }
            let left = MAX_BATCH_BYTES.saturating_sub(buffer.len());
            let queries = connection.lane.front(left);
            if queries.len() > left && !self.in_flight.is_empty() {
                self.turns.push_front(id);
                break;
            }
            buffer.buffer(Some(queries));
            self.in_flight.push(id);
        }
        if self.in_flight.is_empty() {
            self.charge.force_resize(0);
            return None;
        }
        self.sent = now;
        Some(buffer)
    }

    /// Takes the outcome of the batch in flight, and passes the answers to their connections. A
    /// busy node gets the queries again.
    pub(super) fn complete(
        &mut self,
        clients: &mut Clients,
        result: Result<Index, RequestError>,
        reply: &[u8],
        now: Instant,
        zxid: i64,
    ) {
        let (mut outcomes, mut served) = (Input(reply), 0);
        for &id in &self.in_flight {
            match result {
                Ok(_) if outcomes.0.is_empty() => break,
                Err(RequestError::Read(ReadError::Busy)) => break,
                Ok(_) => {}
                Err(_) => clients.complete(id, result.clone(), &[], now, zxid),
            }
            served += 1;
            let mut count = 0;
            let end = loop {
                let (result, answer) = match Outcome::read(&mut outcomes) {
                    Some(Outcome::Answered(answer)) => (result.clone(), answer),
                    Some(Outcome::Panicked) => (Err(ReadError::QueryPanicked.into()), &[][..]),
                    Some(Outcome::End(end)) => break end,
                    None => break End::Done,
                };
                clients.complete(id, result, answer, now, zxid);
                count += 1;
            };
            if id == OWN {
                // A node that fails every read must not get the same batch forever.
                self.own.remove(count.max(1));
            } else if clients.end_turn(id, count, end, self.capacity, self.sent..now) {
                self.turns.push_back(id);
            }
        }
        let unserved = self.in_flight.drain(..).skip(served).rev();
        unserved
            .filter(|id| *id != OWN)
            .for_each(|id| self.turns.push_front(id));
        self.charge.force_resize(0);
    }

    /// Charges the longest answer, or what the budget has left.
    fn charge_capacity(&mut self, limit: usize) -> AnswerCapacity {
        self.capacity = limit;
        while self
            .charge
            .resize(query_batch::max_reply_bytes(self.capacity))
            .is_err()
            && self.capacity / 2 >= MIN_CAPACITY_BYTES
        {
            self.capacity /= 2;
        }
        AnswerCapacity {
            bytes: self.capacity,
            is_limit: self.capacity == limit,
        }
    }
}
