//! Answers reads whose index is applied: by a query of the state machine, or with a guard under
//! which the caller reads by itself (`views.rs`).

use storage::entries;
use storage::log_limiter::LogLimiter;

use crate::flow::apply::held_replies::KEEP_REPLY_BYTES;
use crate::flow::apply::state::State;
use crate::flow::apply::waiting::WaitingReads;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::slow_calls::MachineCall;
use crate::request::failure::Failure;
use crate::request::table::Table;
use crate::request::token::Token;
use crate::types::Index;
use crate::util::panic::{self, text};

/// Maximum reads taken, and answered, in one turn.
pub(super) const READS_A_TURN: usize = 2048;

pub(super) struct Reads {
    waiting: WaitingReads,
    query: Vec<u8>,
    /// `Table::expired` as last seen.
    expired: u64,
    /// For the log lines about queries that panic.
    log_limiter: LogLimiter,
}

impl Reads {
    /// `most`: the number of requests that the node can have.
    pub(super) fn new(most: usize) -> Self {
        Self {
            waiting: WaitingReads::new(most),
            query: Vec::new(),
            expired: 0,
            log_limiter: LogLimiter::default(),
        }
    }

    /// Removes reads that were answered elsewhere, if there is no capacity for a further read.
    pub(super) fn reclaim_capacity(&mut self, table: &Table) {
        if self.waiting.is_full() {
            self.waiting.forget_answered(table);
        }
    }

    pub(super) fn push(&mut self, index: Index, token: u64, is_query: bool) {
        self.waiting.push(index, token, is_query);
    }

    pub(super) fn are_due(&self, state: &State) -> bool {
        self.waiting.is_due(state.applied()) && !state.is_unverified()
    }

    /// Answers the reads whose index is applied. Returns their number.
    pub(super) fn answer_due(&mut self, shared: &Shared, state: &mut State) -> usize {
        if !self.are_due(state) {
            return 0;
        }
        let (mut work, applied, begin_us) = (0, state.applied(), shared.clock.now_us());
        let mut query = std::mem::take(&mut self.query);
        shared.apply.set_querying(state.writer(), true);
        while work < READS_A_TURN
            && let Some(due) = self.waiting.pop_due(applied)
        {
            work += 1;
            let (table, token) = (&shared.requests.table, Token(due.token));
            if !due.is_query {
                table.complete(token, Ok(applied), &[]);
            } else if table.take_joint_queries(token, &mut query) {
                let queries = entries::unpack(&query).take_while(|_| table.is_open(token));
                for (position, query) in queries.enumerate() {
                    self.query(shared, state, state.contained(), token.at(position), query);
                    work += 1;
                }
            } else if table.take_query(token, &mut query) {
                self.answer(shared, state, state.contained(), token, &query);
            }
        }
        shared.apply.set_querying(state.writer(), false);
        self.query = query;
        shared.call_ended(MachineCall::Query, applied, begin_us);
        work
    }

    /// Answers one read as of `index`. The view of the state has to be published.
    pub(super) fn answer(
        &mut self,
        shared: &Shared,
        state: &mut State,
        index: Index,
        token: Token,
        query: &[u8],
    ) {
        let table = &shared.requests.table;
        match table.wants_guard(token) {
            // Not `index`, which may lie beyond the next snapshot to restore.
            Some(true) => table.complete(token, Ok(state.applied()), &[]),
            Some(false) => self.query(shared, state, index, token, query),
            None => {}
        }
    }

    /// A panic ends this request only: a query changes nothing that is replicated, and a state
    /// machine that finds its own caches or locks broken panics in `apply`, which stops the group.
    fn query(
        &mut self,
        shared: &Shared,
        state: &mut State,
        index: Index,
        token: Token,
        query: &[u8],
    ) {
        let table = &shared.requests.table;
        match state.query(query) {
            Ok(reply) => table.complete(token, Ok(index), reply),
            Err(panic) => {
                self.log_panic(shared, index, text(&*panic));
                table.complete(token, Err(Failure::QueryPanicked), &[]);
            }
        }
    }

    #[cold]
    fn log_panic(&mut self, shared: &Shared, applied: Index, message: &str) {
        let (node, group) = shared.ids();
        if let Some(suppressed) = self.log_limiter.allow(shared.clock.now_us(), node.into()) {
            panic::log(|| {
                tracing::error!(
                    node,
                    group,
                    applied,
                    suppressed,
                    "query panicked, and its caller got an error: {message}"
                )
            });
        }
    }

    /// Removes the reads that have timed out since the last call.
    pub(super) fn forget_expired(&mut self, table: &Table) {
        let expired = table.expired();
        if std::mem::replace(&mut self.expired, expired) != expired {
            self.waiting.forget_answered(table);
        }
    }

    /// Refuses the reads that still wait.
    pub(super) fn close(&mut self, table: &Table) {
        for due in self.waiting.drain() {
            table.complete(Token(due.token), Err(Failure::Stopped), &[]);
        }
    }

    pub(super) fn shrink_buffer(&mut self) {
        if self.query.capacity() > KEEP_REPLY_BYTES {
            self.query = Vec::new();
        }
    }

    #[cfg(feature = "sim")]
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}
