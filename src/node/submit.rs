//! Submission: how a request gets its slot in the table, and reaches the stages. Nothing here
//! blocks.

use std::borrow::Cow;

use ringraft_session::Request;

use crate::flow::links::rings::{EntryKind, Proposal, ProposalKind, ReadLevel, ReadRequest};
use crate::flow::links::shared::Stop;
use crate::flow::links::shared::intake;
use crate::node::{Consistency, Node};
use crate::request::completion_queue::QueueId;
use crate::request::failure::Failure;
use crate::request::table::Caller;
use crate::request::token::Token;
use crate::util::clock::micros;

impl Consistency {
    /// `None` for a read through the log.
    pub(crate) fn level(self) -> Option<ReadLevel> {
        Some(match self {
            Self::Linearizable => ReadLevel::Linearizable,
            Self::Lease => ReadLevel::Lease,
            Self::BoundedStaleness { max_age, max_lag } => ReadLevel::BoundedStaleness {
                max_age_us: micros(max_age),
                max_lag,
            },
            Self::Stale => ReadLevel::Stale,
            Self::Log => return None,
        })
    }
}

impl Node {
    /// The caller of a request whose answer goes to a completion queue of this node; refuses a
    /// closed queue.
    pub(super) fn caller(
        &self,
        queue: QueueId,
        tag: u64,
        is_read: bool,
    ) -> Result<Caller, Failure> {
        let sink = queue.sink_in(&self.inner.shared.requests.table);
        Ok(Caller {
            sink: sink.ok_or(Failure::QueueClosed)?,
            tag,
            is_read,
        })
    }

    pub(super) fn submit(
        &self,
        kind: ProposalKind,
        caller: Caller,
        command: &[u8],
    ) -> Result<Token, Failure> {
        let filtered;
        let command = match kind {
            ProposalKind::Entry(
                EntryKind::Command | EntryKind::LeaderCommand | EntryKind::TermCommand(_),
            ) if self.limits.is_filtered => {
                filtered = self.filtered(command);
                &*filtered
            }
            _ => command,
        };
        self.try_submit(kind, caller, command)
            .inspect_err(|failure| self.count_failure(failure, caller))
    }

    #[cfg(feature = "typed")]
    pub(crate) fn command_filter(&self) -> Option<&crate::state_machine::CommandFilter> {
        self.inner.command_filter.as_ref()
    }

    /// A handle whose caller has done the work of the state machine's filter itself.
    #[cfg(feature = "typed")]
    pub(crate) fn unfiltered(&self) -> Self {
        let mut node = self.clone();
        node.limits.is_filtered = false;
        node
    }

    /// Passes the command in a request through the state machine's filter.
    #[inline(never)]
    pub(super) fn filtered<'a>(&self, request: &'a [u8]) -> Cow<'a, [u8]> {
        let command = match Request::decode(request) {
            _ if request.len() > self.inner.max_entry_bytes => None,
            _ if !self.inner.has_sessions => Some(request),
            Some((Request::Plain | Request::Numbered { .. }, command)) => Some(command),
            _ => None,
        };
        let Some((filter, command)) = self.inner.command_filter.as_ref().zip(command) else {
            return request.into();
        };
        let mut filtered = request[..request.len() - command.len()].to_vec();
        filter.machine.put(command, &mut filtered);
        filtered.into()
    }

    /// Counts a request that is refused at once; the table counts the others.
    #[cold]
    pub(super) fn count_failure(&self, failure: &Failure, caller: Caller) {
        let failures = self.inner.shared.requests.table.failures();
        failures.count(failure, caller.is_read);
    }

    pub(super) fn try_submit(
        &self,
        kind: ProposalKind,
        caller: Caller,
        command: &[u8],
    ) -> Result<Token, Failure> {
        self.check(kind, command)?;
        let token = self.take(caller, &[])?;
        if !self.send(kind, token, command) {
            return self.busy(token);
        }
        self.answer_if_ended(token);
        Ok(token)
    }

    /// Refuses a proposal that this group never takes.
    pub(super) fn check(&self, kind: ProposalKind, command: &[u8]) -> Result<(), Failure> {
        let is_for_machine = matches!(kind, ProposalKind::Entry(kind) if kind.is_for_machine());
        if is_for_machine && !self.inner.takes_commands {
            return Err(Failure::ElectionOnly);
        }
        // A query may be that of a guard, which asks the state machine nothing.
        if is_for_machine && kind != EntryKind::Query.into() {
            self.check_framing()?;
        }
        if command.len() > self.inner.max_entry_bytes {
            return Err(Failure::TooLarge {
                max: self.inner.max_entry_bytes,
            });
        }
        Ok(())
    }

    #[inline]
    fn check_framing(&self) -> Result<(), Failure> {
        if self.inner.has_sessions && !self.limits.is_framed {
            return Err(Failure::Unframed);
        }
        Ok(())
    }

    /// Writes a proposal into the ring. `false`: there is no capacity.
    pub(super) fn send(&self, kind: ProposalKind, token: Token, command: &[u8]) -> bool {
        let shared = &*self.inner.shared;
        if shared.requests.intake.beyond_slots() > 0 && shared.slots_to_propose() == 0 {
            return false;
        }
        let is_large = command.len() > self.inner.inline_bytes;
        let mut large = None;
        if is_large {
            large = self.inner.shared.requests.large_commands.take(command);
            if large.is_none() {
                return false;
            }
        }
        let fill = |slot: &mut Proposal| {
            slot.kind = kind;
            slot.token = token.0;
            slot.is_large = is_large;
            slot.inline.clear();
            if is_large {
                *slot.large.get_mut() = large.take();
            } else {
                slot.inline.extend_from_slice(command);
            }
        };
        let wakes = || {
            shared
                .requests
                .intake
                .arrive(intake::weight(command), || shared.clock.now_us())
        };
        let sent = self.inner.ingress.propose.try_send_waking_if(fill, wakes);
        if sent.is_err() {
            if let Some(buffer) = large {
                self.inner.shared.requests.large_commands.reclaim(buffer);
            }
            return false;
        }
        true
    }

    /// Submits a read that the state machine answers.
    pub(super) fn submit_query(
        &self,
        caller: Caller,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Token, Failure> {
        self.check_framing()
            .inspect_err(|failure| self.count_failure(failure, caller))?;
        self.submit_read(caller, query, consistency)
    }

    pub(super) fn submit_read(
        &self,
        caller: Caller,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Token, Failure> {
        match consistency.level() {
            Some(level) => self.request_read(caller, query, level),
            None => self.submit(EntryKind::Query.into(), caller, query),
        }
    }

    pub(super) fn request_read(
        &self,
        caller: Caller,
        query: &[u8],
        level: ReadLevel,
    ) -> Result<Token, Failure> {
        self.try_read(caller, query, level)
            .inspect_err(|failure| self.count_failure(failure, caller))
    }

    fn try_read(&self, caller: Caller, query: &[u8], level: ReadLevel) -> Result<Token, Failure> {
        let token = self.take(caller, query)?;
        if !self.send_read(token, level, false) {
            return self.busy(token);
        }
        self.answer_if_ended(token);
        Ok(token)
    }

    /// Writes a read into the ring. `false`: there is no capacity.
    pub(super) fn send_read(&self, token: Token, level: ReadLevel, is_joint: bool) -> bool {
        let fill = |slot: &mut ReadRequest| {
            slot.level = level;
            slot.max_wait = self.limits.max_lag();
            slot.token = token.0;
            slot.is_joint = is_joint;
        };
        self.inner.ingress.read.try_send(fill).is_ok()
    }

    /// Refuses a request for which there is no capacity, unless it has its answer already.
    pub(super) fn busy(&self, token: Token) -> Result<Token, Failure> {
        if self.inner.shared.requests.table.cancel(token) {
            Err(self.no_capacity())
        } else {
            Ok(token)
        }
    }

    /// Answers a request that arrived after the last stage had ended: no stage will.
    pub(super) fn answer_if_ended(&self, token: Token) {
        let table = &self.inner.shared.requests.table;
        if table.ended() {
            table.fail(token, Failure::Stopped);
        }
    }

    pub(super) fn take(&self, caller: Caller, query: &[u8]) -> Result<Token, Failure> {
        if self.inner.shared.stop() != Stop::No {
            return Err(Failure::Stopped);
        }
        let now_us = self.inner.shared.clock.now_us();
        self.inner
            .shared
            .requests
            .table
            .take(caller, now_us, self.limits.timeout_us, query)
            .ok_or_else(|| self.no_capacity())
    }

    /// The failure of a request that finds no free capacity. A node that has ended never frees any.
    #[cold]
    pub(super) fn no_capacity(&self) -> Failure {
        if self.inner.shared.is_stopped() {
            Failure::Stopped
        } else {
            Failure::Busy
        }
    }
}
