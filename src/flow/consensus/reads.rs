//! Reads: finds the index that each read must see, and sends both to the apply stage. A
//! *confirmation* is the ReadIndex exchange with a quorum (`raft/read.rs`).
//!
//! Invariant: a read's index is determined, and the clock is read, after the read has left its
//! ring, and after a joint request is sealed. The simulator's check "linearizability" covers this
//! invariant.

use ringbuf::{Receiver, Take};

use crate::error::Fault;
use crate::flow::consensus::{Engine, TURN};
use crate::flow::links::rings::{ApplyEvent, ReadLevel, ReadRequest};
use crate::flow::links::shared::commit_bound::Bound;
use crate::lazy_deque::LazyDeque;
use crate::request::failure::Failure;
use crate::request::token::Token;

pub(super) struct Reads {
    /// In the order of their request ids.
    unconfirmed: LazyDeque<Unconfirmed>,
    /// The leader of the unconfirmed reads has transferred its leadership, so the reads wait for
    /// the next leader.
    awaits_leader: bool,
    /// The reads whose answer depends on the time; empty between two turns.
    timed: Vec<ReadRequest>,
    /// The request id of the next confirmation.
    next_request: u64,
    state_ahead: Option<Box<StateAhead>>,
}

/// A read that waits for its confirmation.
#[derive(Clone, Copy)]
struct Unconfirmed {
    /// The request id of the confirmation, which the reads of one turn share.
    request: u64,
    token: u64,
    /// How many of the last entries the read may miss.
    max_lag: u64,
    /// The read has a query for the state machine.
    has_query: bool,
    /// See [`ReadRequest::max_wait`].
    max_wait: u64,
}

/// The state machine's own files end with an entry that the log lacks. If the files come from this
/// group, the entry was committed before the start.
struct StateAhead {
    applied: u64,
    /// The term whose leader was asked for its commit index.
    asked_in: u64,
}

impl Reads {
    /// `nonce` is random, so that an answer to an earlier process confirms no read. `state_ahead`
    /// is the last applied entry, if the log lacks that entry.
    pub(super) fn new(nonce: u64, state_ahead: Option<u64>) -> Self {
        let asked_in = 0;
        Self {
            unconfirmed: LazyDeque::default(),
            awaits_leader: false,
            timed: Vec::new(),
            next_request: nonce >> 2,
            state_ahead: state_ahead.map(|applied| Box::new(StateAhead { applied, asked_in })),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.unconfirmed.len()
    }

    /// Takes the token of the oldest unconfirmed read.
    pub(super) fn pop_token(&mut self) -> Option<u64> {
        self.unconfirmed.pop_front().map(|read| read.token)
    }

    /// Takes the next read that waits for the confirmation `request` or an earlier one.
    fn next_of(&mut self, request: u64) -> Option<Unconfirmed> {
        let next = self.unconfirmed.front()?;
        (next.request <= request).then(|| self.unconfirmed.pop_front())?
    }

    pub(super) fn release_memory(&mut self) {
        self.unconfirmed.release_memory();
        self.timed.shrink_to_fit();
    }
}

impl Engine {
    pub(super) fn needs_commit_index(&self) -> bool {
        let is_due =
            |state: &StateAhead| state.asked_in < self.core.term() && self.core.leader().is_some();
        self.sampler.needs_read_index() || self.reads.state_ahead.as_deref().is_some_and(is_due)
    }

    pub(super) fn can_ask_for_commit_index(&mut self) -> bool {
        self.needs_commit_index() && self.senders.has_capacity()
    }

    /// Requests a confirmation without a read. Even if nobody reads or writes, a node then notices
    /// that it has caught up, or that its state is ahead of the whole group.
    pub(super) fn ask_for_commit_index(&mut self, now_us: u64) -> usize {
        if !self.can_ask_for_commit_index() {
            return 0;
        }
        self.sampler.note_read_index_request();
        if let Some(state) = &mut self.reads.state_ahead {
            state.asked_in = self.core.term();
        }
        self.request_confirmation(now_us);
        1
    }

    fn request_confirmation(&mut self, now_us: u64) {
        let request = self.reads.next_request;
        self.reads.next_request += 1;
        self.step(now_us, |core, _| core.read(now_us, request));
    }

    /// Takes reads. The reads that need a confirmation share a single confirmation, and the other
    /// reads go on at once.
    pub(super) fn on_reads(&mut self, now_us: u64, ring: &mut Receiver<ReadRequest>) -> usize {
        if !self.senders.has_capacity() || ring.is_empty() && !self.can_repeat_reads() {
            return 0;
        }
        let waited = self.reads.unconfirmed.len();
        let mut wants_confirmation = false;
        let taken = ring.drain_while(8 * TURN, |slot| {
            let table = &self.shared.requests.table;
            if slot.is_joint && table.seal_joint_reads(Token(slot.token)).is_err() {
                // The task that is adding its query may wait for this core.
                std::thread::yield_now();
                return Take::Stop;
            }
            let committed = self.publisher.committed();
            match slot.level {
                _ if self.refuses_to_wait(slot.token, committed, slot.max_wait) => {}
                ReadLevel::Linearizable => self.confirm(slot, 0, true),
                ReadLevel::CaughtUp => self.confirm(slot, 0, false),
                ReadLevel::Confirmation => wants_confirmation = !self.is_removed(),
                ReadLevel::Stale => self.on_stale_read(slot),
                ReadLevel::Applied { index } => self.send_to_apply(
                    ApplyEvent::Applied {
                        index,
                        token: slot.token,
                    },
                    slot.token,
                ),
                ReadLevel::Lease | ReadLevel::BoundedStaleness { .. } => {
                    self.reads.timed.push(*slot);
                }
            }
            Take::Taken
        });
        if !self.reads.timed.is_empty() {
            // The turn's time is too old: this thread may have been paused since, and the reads may
            // have arrived later. See `raft/lease.rs`.
            let now_us = self.shared.clock.now_us();
            let mut timed = std::mem::take(&mut self.reads.timed);
            for read in timed.drain(..) {
                let (known, max_lag) = match read.level {
                    ReadLevel::BoundedStaleness {
                        max_age_us,
                        max_lag,
                    } => (
                        self.core.bounded_staleness_index(now_us, max_age_us),
                        max_lag,
                    ),
                    _ => {
                        // The next reads need the lease.
                        self.core.update(|core| core.stay_awake(now_us));
                        (self.core.lease_index(now_us), 0)
                    }
                };
                match known.map(|index| self.stale_reads.index_to_read(index, max_lag)) {
                    Some(index) if self.refuses_to_wait(read.token, index, read.max_wait) => {}
                    Some(index) => self.answer_at(index, read.token),
                    None => self.confirm(&read, max_lag, true),
                }
            }
            self.reads.timed = timed;
        }
        if wants_confirmation || self.reads.unconfirmed.len() > waited || self.can_repeat_reads() {
            self.reads.awaits_leader = false;
            self.request_confirmation(now_us);
        }
        taken
    }

    /// Fails a read if this node is more than `max_wait` entries behind `index`, or waits for a
    /// snapshot. Returns whether the read was failed.
    pub(super) fn refuses_to_wait(&self, token: u64, index: u64, max_wait: u64) -> bool {
        if max_wait == u64::MAX {
            return false;
        }
        let failure = match index.saturating_sub(self.shared.watermarks.applied.get()) {
            _ if self.shared.awaits_snapshot() => Failure::Installing,
            entries if entries > max_wait => Failure::Behind { entries },
            _ => return false,
        };
        self.shared
            .requests
            .table
            .complete(Token(token), Err(failure), &[]);
        true
    }

    /// Lets the read wait for the next confirmation.
    fn confirm(&mut self, read: &ReadRequest, max_lag: u64, has_query: bool) {
        let token = read.token;
        if self.is_removed() {
            self.refuse(Token(token));
            return;
        }
        if self.reads.unconfirmed.len() == self.limits.max_reads {
            let table = &self.shared.requests.table;
            table.complete(Token(token), Err(Failure::Busy), &[]);
            return;
        }
        self.reads.unconfirmed.push_back(Unconfirmed {
            request: self.reads.next_request,
            token,
            max_lag,
            has_query,
            max_wait: read.max_wait,
        });
    }

    /// The confirmation `request`, and every earlier one, has succeeded with `index`.
    pub(super) fn reads_ready(&mut self, request: u64, index: u64) {
        if let Some(applied) = self.reads.state_ahead.as_ref().map(|state| state.applied) {
            if applied > index {
                return self.shared.fail(Fault::ForeignState { applied });
            }
            self.reads.state_ahead = None;
        }
        if let Some((at_us, index)) = self.core.commit_bound() {
            let bound = Bound { at_us, index };
            self.shared.consensus.set_commit_bound(&self.writer, bound);
        }
        while let Some(read) = self.reads.next_of(request) {
            let index = self.stale_reads.index_to_read(index, read.max_lag);
            let token = read.token;
            if self.refuses_to_wait(token, index, read.max_wait) {
                continue;
            }
            let event = if read.has_query {
                ApplyEvent::Read { index, token }
            } else {
                ApplyEvent::Applied { index, token }
            };
            self.send_to_apply(event, token);
        }
    }

    /// Whether reads that were asked of an earlier leader can be asked of the next leader. A later
    /// confirmation also covers earlier reads.
    pub(super) fn can_repeat_reads(&self) -> bool {
        self.reads.awaits_leader && !self.core.is_paused()
    }

    /// The confirmation `request`, and every earlier one, has failed.
    pub(super) fn reads_failed(&mut self, request: u64) {
        if self.core.is_changing_leader() {
            self.reads.awaits_leader = true;
            return;
        }
        while let Some(read) = self.reads.next_of(request) {
            let (table, token) = (&self.shared.requests.table, Token(read.token));
            match self.core.leader() {
                None => self.refuse(token),
                Some(_) => table.complete(token, Err(Failure::Unconfirmed), &[]),
            }
        }
    }

    fn answer_at(&mut self, index: u64, token: u64) {
        self.send_to_apply(ApplyEvent::Read { index, token }, token);
    }

    pub(super) fn send_to_apply(&mut self, event: ApplyEvent, token: u64) {
        if !self.senders.try_send_read(event) {
            let table = &self.shared.requests.table;
            table.complete(Token(token), Err(Failure::Busy), &[]);
        }
    }
}
