//! Answers reads whose index is applied: by a query of the state machine, or with a guard under
//! which the caller reads by itself. A restore waits for those guards.

use std::panic::{AssertUnwindSafe, catch_unwind};

use storage::record::Header;

use crate::error::Fault;
use crate::flow::apply::{Apply, READS_A_TURN, here, machine_fault};
use crate::flow::shared::slow_calls::MachineCall;
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::state_machine::call::attempt;
use crate::types::Index;
use crate::util::panic::{self, text};

/// How often a restore looks whether the guards are dropped.
const RETRY_US: u64 = 10_000;
/// A restore that has waited so long raises the alarm.
const OVERDUE_US: u64 = 5_000_000;
const WARN_EVERY_US: u64 = 60_000_000;

/// A restore's wait for the read guards.
pub(super) struct GuardsWait {
    pub(super) retry_us: u64,
    warn_us: u64,
}

impl Apply {
    pub(super) fn has_due_reads(&self) -> bool {
        self.waiting.is_due(self.applied) && !self.is_unverified()
    }

    /// Answers the reads whose index is applied.
    pub(super) fn reads(&mut self) -> Result<usize, Fault> {
        if !self.has_due_reads() {
            return Ok(0);
        }
        let (mut work, begin_us) = (0, self.shared.clock.now_us());
        for _ in 0..READS_A_TURN {
            let Some(due) = self.waiting.pop_due(self.applied) else {
                break;
            };
            work += 1;
            let (table, applied) = (&self.shared.table, self.applied);
            let token = Token(due.token);
            if !due.is_query {
                table.complete(token, Ok(applied), &[]);
                continue;
            }
            if !table.take_query(token, &mut self.query) {
                continue;
            }
            let query = std::mem::take(&mut self.query);
            // A state on disk already contains the entries that are being applied again.
            self.answer(applied.max(self.replays_to), token, &query)?;
            self.query = query;
        }
        self.shared
            .call_ended(MachineCall::Query, self.applied, begin_us);
        Ok(work)
    }

    /// Answers a query that went through the log, if it was made on this node.
    pub(super) fn answer_query(&mut self, header: &Header, query: &[u8]) -> Result<(), Fault> {
        if header.origin == self.shared.origin {
            self.answer(header.index, Token(header.token), query)?;
        }
        Ok(())
    }

    fn answer(&mut self, index: Index, token: Token, query: &[u8]) -> Result<(), Fault> {
        match self.shared.table.wants_guard(token) {
            Some(true) => {
                self.publish_view()?;
                // Not `index`, which may lie beyond the next snapshot to restore.
                self.shared.table.complete(token, Ok(self.applied), &[]);
            }
            Some(false) => self.ask(index, token, query),
            None => {}
        }
        Ok(())
    }

    /// Lets the state machine answer a query, with the state as of `index`. A panic ends this
    /// request only: a query changes nothing that is replicated, and a state machine that finds its
    /// own caches or locks broken panics in `apply`, which stops the group.
    fn ask(&mut self, index: Index, token: Token, query: &[u8]) {
        let (machine, reply) = (here(&mut self.machine), &mut self.reply);
        reply.clear();
        let answered = catch_unwind(AssertUnwindSafe(|| machine.query(query, reply)));
        let outcome = match &answered {
            Ok(()) => Ok(index),
            Err(panic) => {
                let shared = &self.shared;
                let (node, group) = shared.ids();
                let line = self.log_limiter.allow(shared.clock.now_us(), node.into());
                if let Some(suppressed) = line {
                    let message = text(&**panic);
                    panic::log(|| {
                        tracing::error!(
                            node,
                            group,
                            applied = index,
                            suppressed,
                            "query panicked, and its caller got an error: {message}"
                        )
                    });
                }
                reply.clear();
                Err(Failure::QueryPanicked)
            }
        };
        self.shared.table.complete(token, outcome, reply);
        reply.clear();
    }

    /// Shows the applied state to the holders of guards.
    #[inline]
    pub(super) fn publish_view(&mut self) -> Result<(), Fault> {
        if self.has_views && !std::mem::replace(&mut self.is_published, true) {
            let begin_us = self.shared.clock.now_us();
            attempt(|| here(&mut self.machine).publish_view())
                .map_err(|failure| machine_fault("publish_view", self.applied, failure))?;
            self.count_commit(begin_us);
        }
        self.shared.table.restore_lock.set_view(self.applied);
        Ok(())
    }

    /// Ends the granting of guards, for a restore of `snapshot`. Returns whether none is left.
    pub(super) fn exclude_readers(&mut self, snapshot: Index, now_us: u64) -> bool {
        let lock = &self.shared.table.restore_lock;
        if lock.close_before(snapshot) == 0 {
            lock.set_overdue(false);
            self.guards_wait = None;
            return true;
        }
        let (retry_us, warn_us) = (now_us + RETRY_US, now_us + OVERDUE_US);
        let wait = self
            .guards_wait
            .get_or_insert_with(|| Box::new(GuardsWait { retry_us, warn_us }));
        wait.retry_us = retry_us;
        if wait.warn_us <= now_us {
            wait.warn_us = now_us + WARN_EVERY_US;
            lock.set_overdue(true);
            let ((node, group), why) = (self.shared.ids(), lock.alarm().unwrap_or_default());
            tracing::warn!(node, group, "restore waits for readers: {why}");
        }
        false
    }
}
