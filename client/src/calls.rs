//! The queue of *calls*, which are all requests other than commands: reads, fetches from the feed,
//! holds on the log, and the requests that open, keep and close the session.
//!
//! A call can be repeated without harm, so it is retried until it succeeds, fails for good, or
//! times out. Calls are not ordered with each other or with commands. Each call is in one of three
//! states:
//!
//! - *Waiting*: it is in `waiting`, and is sent once its pause is over.
//! - *Sent*: it has gone to the connected node, and has no answer yet.
//! - *Parked*: its turn came while the node was unhealthy. [`Calls::resume`] makes it wait again.
//!
//! A call for the session is *urgent*: it is sent before all other calls, even beyond the limit of
//! calls in flight. For example, a keep-alive passes 10,000 queued reads, which could otherwise
//! delay it until the session expires.

use std::collections::VecDeque;

use net::channel::Outbox;
use ringraft_session::wire::{self, Call, Consistency, Outcome, Response, Role, Status};

use crate::error::{Done, Error};
use crate::time::{Backoff, NEVER};

/// A call that has no outcome yet.
struct Slot<T> {
    number: u64,
    tag: T,
    /// The encoded call, which every attempt sends unchanged.
    body: Vec<u8>,
    kind: Kind,
    deadline_us: u64,
    is_sent: bool,
    backoff: Backoff,
    /// The last reason that a node gave for not serving the call. If the call times out, this is
    /// its error.
    problem: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read {
        query_bytes: usize,
        /// The read accepts stale data, so a node without a leader can serve it.
        is_stale: bool,
    },
    /// A fetch may wait at the node for new entries, so it does not count as in flight.
    Fetch,
    Hold,
    Session,
}

/// A call that waits to be sent. Calls are sent in the order of these values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Waiting {
    /// The time from which the call may be sent.
    from_us: u64,
    number: u64,
}

pub(crate) struct Calls<T> {
    /// In the order of their numbers. Calls mostly end in that order too, so they leave near the
    /// front. Invariant: a call with a higher number has no earlier deadline.
    slots: VecDeque<Slot<T>>,
    /// The number of the next call.
    pub(crate) next: u64,
    /// Sorted. Invariant: each element has a slot, and that slot is not sent.
    waiting: VecDeque<Waiting>,
    /// The element of `waiting` for the latest call of the session, which is sent first.
    urgent: Option<Waiting>,
    /// The ids of cancelled fetches that still wait at the node, which has to be told.
    cancelled: Vec<u32>,
    /// The total length of all slots' bodies.
    pub(crate) bytes: usize,
    /// The number of sent calls, without fetches.
    pub(crate) in_flight: usize,
    /// The limit of `in_flight`. It falls to 1 when the node discards a reply because the client
    /// has too many unread answers, and each success raises it by 1.
    slow_start: usize,
}

impl<T> Calls<T> {
    pub(crate) fn new() -> Self {
        Self {
            slots: VecDeque::new(),
            next: 1,
            waiting: VecDeque::new(),
            urgent: None,
            cancelled: Vec::new(),
            bytes: 0,
            in_flight: 0,
            slow_start: wire::MAX_CALLS,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    /// The next time at which a call times out, or a pause ends. `sent_us` is the time of the last
    /// chance to send. A call that was due then and still waits is blocked by a limit or by the
    /// link, so it needs an event and no timer.
    pub(crate) fn due_us(&self, sent_us: u64) -> u64 {
        let retry_us = self
            .waiting
            .front()
            .into_iter()
            .chain(&self.urgent)
            .map(|it| it.from_us)
            .filter(|from_us| *from_us > sent_us)
            .min();
        self.slots
            .front()
            .map_or(NEVER, |slot| slot.deadline_us)
            .min(retry_us.unwrap_or(NEVER))
    }

    pub(crate) fn push(&mut self, tag: T, call: Call<'_>, now_us: u64, timeout_us: u64) {
        let kind = match call {
            Call::Read { query, consistency } => Kind::Read {
                is_stale: matches!(
                    consistency,
                    Consistency::Stale | Consistency::BoundedStaleness { .. }
                ),
                query_bytes: query.len(),
            },
            Call::Fetch(_) | Call::Cancel => Kind::Fetch,
            Call::Hold(_) => Kind::Hold,
            Call::Open | Call::Keep { .. } | Call::Close { .. } | Call::Claim(_) => Kind::Session,
        };
        debug_assert!(
            self.slots
                .back()
                .is_none_or(|last| last.deadline_us <= now_us + timeout_us),
            "call {} has an earlier deadline than the call before it",
            self.next
        );
        let mut body = Vec::with_capacity(64);
        call.encode(self.next as u32, &mut body);
        self.bytes += body.len();
        self.slots.push_back(Slot {
            number: self.next,
            tag,
            body,
            kind,
            deadline_us: now_us + timeout_us,
            is_sent: false,
            backoff: Backoff::default(),
            problem: None,
        });
        self.enqueue(now_us, self.next, kind);
        self.next += 1;
    }

    /// Ends a fetch without reporting an outcome. Does nothing if the fetch has ended already.
    pub(crate) fn cancel(&mut self, number: u64) {
        let Some(at) = self.find(number) else {
            return;
        };
        debug_assert!(
            self.slots[at].kind == Kind::Fetch,
            "call {number} is not a fetch"
        );
        if self.remove(number).is_sent {
            self.cancelled.push(number as u32);
        } else {
            self.waiting.retain(|other| other.number != number);
        }
    }

    fn enqueue(&mut self, from_us: u64, number: u64, kind: Kind) {
        let waiting = Waiting { from_us, number };
        if self.waiting.back().is_none_or(|last| *last < waiting) {
            self.waiting.push_back(waiting);
        } else {
            let at = self.waiting.partition_point(|other| *other < waiting);
            self.waiting.insert(at, waiting);
        }
        if kind == Kind::Session {
            self.urgent = Some(waiting);
        }
    }

    /// Sends, fails or parks the next waiting call. Returns false if no call can be sent yet.
    ///
    /// An unhealthy node gets only stale reads and holds. Any other call is parked until
    /// [`resume`](Calls::resume).
    pub(crate) fn send(
        &mut self,
        now_us: u64,
        node: &Status,
        outbox: &mut Outbox,
        done: &mut impl Done<T>,
    ) -> bool {
        if let Some(id) = self.cancelled.pop() {
            Call::Cancel.encode(id, outbox.frame(wire::CALL));
            return true;
        }
        let is_due = |it: &Waiting| it.from_us <= now_us;
        let urgent = self.urgent.take_if(|it| is_due(it));
        let next = match urgent.and_then(|it| self.dequeue(it)) {
            None if self.in_flight < self.slow_start
                && self.waiting.front().is_some_and(is_due) =>
            {
                self.waiting.pop_front()
            }
            urgent => urgent,
        };
        let Some(Waiting { number, .. }) = next else {
            return false;
        };
        let at = self.find(number).expect("a call waits only until it ends");
        let slot = &mut self.slots[at];
        debug_assert!(!slot.is_sent, "call {number} waits and is in flight");
        let max = node.max_request_bytes as usize;
        if matches!(slot.kind, Kind::Read { query_bytes, .. } if query_bytes > max) {
            done(self.remove(number).tag, Err(Error::TooLarge { max }));
        } else if node.role >= Role::Follower
            || matches!(slot.kind, Kind::Read { is_stale: true, .. } | Kind::Hold)
        {
            outbox.frame(wire::CALL).extend_from_slice(&slot.body);
            slot.is_sent = true;
            self.in_flight += usize::from(slot.kind != Kind::Fetch);
        }
        true
    }

    /// Ends the answered call, or schedules its retry after a pause. `Busy` ends a read, as
    /// backpressure for the caller; any other call is retried.
    pub(crate) fn on_response(
        &mut self,
        response: &Response<'_>,
        now_us: u64,
        done: &mut impl Done<T>,
    ) {
        let number = response.number(self.next);
        // Ignore the late answer to a call that has timed out or was cancelled.
        let Some(at) = self.find(number).filter(|at| self.slots[*at].is_sent) else {
            return;
        };
        let slot = &mut self.slots[at];
        match response.outcome {
            Outcome::Done => {
                if slot.kind == Kind::Fetch {
                    self.resume_oldest_fetch(now_us);
                }
                self.slow_start = wire::MAX_CALLS.min(self.slow_start + 1);
                return done(
                    self.remove(number).tag,
                    Ok((response.value, response.bytes)),
                );
            }
            Outcome::Discarded => self.slow_start = 1,
            Outcome::Unavailable if !response.bytes.is_empty() => {
                slot.problem = Some(Error::of(response))
            }
            Outcome::Unavailable | Outcome::NotLeader | Outcome::Unknown => {}
            Outcome::Busy if !matches!(slot.kind, Kind::Read { .. }) => {}
            _ => return done(self.remove(number).tag, Err(Error::of(response))),
        }
        slot.is_sent = false;
        self.in_flight -= usize::from(slot.kind != Kind::Fetch);
        let from_us = now_us + slot.backoff.next_pause_us();
        let kind = slot.kind;
        self.enqueue(from_us, number, kind);
    }

    /// Ends the pause of the oldest fetch, because an answer has freed the node's capacity for one.
    ///
    /// Otherwise a paused fetch could starve. For example, the node serves one fetch at a time, and
    /// feeds X and Y share it. X gets its answer and fetches again at once, so Y would find the
    /// node busy after each of its pauses.
    fn resume_oldest_fetch(&mut self, now_us: u64) {
        let first_paused = self.waiting.partition_point(|it| it.from_us <= now_us);
        let paused = self.waiting.range(first_paused..);
        let fetches = paused.filter(|it| self.slot(it.number).kind == Kind::Fetch);
        if let Some(&oldest) = fetches.min_by_key(|it| it.number) {
            self.dequeue(oldest);
            self.enqueue(0, oldest.number, Kind::Fetch);
        }
    }

    /// Queues all sent calls again, since the lost link will not answer them.
    pub(crate) fn on_link_lost(&mut self) {
        debug_assert_eq!(
            self.in_flight,
            self.slots
                .iter()
                .filter(|it| it.is_sent && it.kind != Kind::Fetch)
                .count()
        );
        self.slots.iter_mut().for_each(|slot| slot.is_sent = false);
        self.in_flight = 0;
        self.cancelled.clear();
        self.resume();
    }

    /// Makes every unsent call due at once, parked calls included. The link or the node's role has
    /// changed, so the reason for the failed attempts may be gone.
    pub(crate) fn resume(&mut self) {
        self.waiting.clear();
        for slot in &mut self.slots {
            slot.backoff = Backoff::default();
            if !slot.is_sent {
                let waiting = Waiting {
                    from_us: 0,
                    number: slot.number,
                };
                self.waiting.push_back(waiting);
                if slot.kind == Kind::Session {
                    self.urgent = Some(waiting);
                }
            }
        }
    }

    pub(crate) fn has_read_in_flight(&self) -> bool {
        let mut slots = self.slots.iter();
        slots.any(|slot| slot.is_sent && matches!(slot.kind, Kind::Read { .. }))
    }

    /// Extends every deadline that is earlier than `until_us` to that time.
    pub(crate) fn postpone(&mut self, until_us: u64) {
        for slot in self.slots.iter_mut() {
            slot.deadline_us = slot.deadline_us.max(until_us);
        }
    }

    /// Fails the waiting reads with `Busy`, if their deadline is `until_us` or earlier.
    pub(crate) fn shed(&mut self, until_us: u64, done: &mut impl Done<T>) {
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|&Waiting { number, .. }| {
            let slot = self.slot(number);
            let is_shed = matches!(slot.kind, Kind::Read { .. }) && slot.deadline_us <= until_us;
            if is_shed {
                done(self.remove(number).tag, Err(Error::Busy));
            }
            !is_shed
        });
        self.waiting = waiting;
    }

    /// Fails the calls whose deadline is `until_us` or earlier, sent or not.
    pub(crate) fn give_up(
        &mut self,
        until_us: u64,
        error: impl Fn() -> Error,
        done: &mut impl Done<T>,
    ) {
        let before = self.slots.len();
        while let Some(slot) = self.slots.front().filter(|it| it.deadline_us <= until_us) {
            let slot = self.remove(slot.number);
            done(slot.tag, Err(slot.problem.unwrap_or_else(&error)));
        }
        if self.slots.len() < before {
            let first = self.slots.front().map_or(u64::MAX, |slot| slot.number);
            self.waiting.retain(|it| first <= it.number);
        }
    }

    fn dequeue(&mut self, waiting: Waiting) -> Option<Waiting> {
        let at = self.waiting.binary_search(&waiting).ok()?;
        self.waiting.remove(at)
    }

    /// The position of a call. It needs no search unless a later call has ended.
    fn find(&self, number: u64) -> Option<usize> {
        let later = self.slots.back()?.number.checked_sub(number)?;
        let guess = (self.slots.len() - 1).checked_sub(later as usize);
        let found = guess.filter(|at| self.slots[*at].number == number);
        found.or_else(|| {
            self.slots
                .binary_search_by_key(&number, |it| it.number)
                .ok()
        })
    }

    fn slot(&self, number: u64) -> &Slot<T> {
        &self.slots[self.find(number).expect("a call waits only until it ends")]
    }

    fn remove(&mut self, number: u64) -> Slot<T> {
        let slot = self.find(number).and_then(|at| self.slots.remove(at));
        let slot = slot.expect("the caller has found it");
        if self.slots.is_empty() {
            self.slots.shrink_to(wire::MAX_CALLS);
            self.waiting.shrink_to(wire::MAX_CALLS);
        }
        self.bytes -= slot.body.len();
        self.in_flight -= usize::from(slot.is_sent && slot.kind != Kind::Fetch);
        slot
    }
}

#[cfg(test)]
mod tests {
    use ringraft_session::Position;
    use ringraft_session::wire::Fetch;

    use super::*;
    use crate::fixtures::LEADER;

    #[test]
    fn a_fetch_that_found_no_capacity_gets_the_next_free_slot() {
        let fetch = Call::Fetch(Fetch {
            position: Position::at(1),
            wait_ms: 1000,
            outputs_only: false,
        });
        let mut done = |(), result: Result<(u64, &[u8]), Error>| assert!(result.is_ok());
        let (mut calls, mut outbox) = (Calls::new(), Outbox::default());
        for _ in 1..=3 {
            calls.push((), fetch, 1, 1 << 30);
            assert!(calls.send(1, &LEADER, &mut outbox, &mut done));
        }
        for (id, outcome) in [(3, Outcome::Busy), (2, Outcome::Busy), (1, Outcome::Done)] {
            let response = Response {
                is_call: true,
                id,
                outcome,
                value: 0,
                bytes: &[],
            };
            calls.on_response(&response, 2, &mut done);
        }
        // The feed that was answered asks again at once.
        calls.push((), fetch, 2, 1 << 30);
        assert!(calls.send(2, &LEADER, &mut outbox, &mut done));
        let mut oldest = Vec::new();
        fetch.encode(2, &mut oldest);
        assert!(outbox.unsent().ends_with(&oldest));
    }
}
