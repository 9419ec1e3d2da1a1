//! The requests that only sessions and the port for clients make: claims and keep-alives.

use std::sync::Arc;
use std::time::Duration;

use ringraft_session::wire::Claim;

use crate::error::ProposeError;
use crate::flow::links::rings::EntryKind;
use crate::flow::links::shared::Stop;
use crate::flow::links::shared::keep_alives::KeepAlive;
use crate::node::Node;
use crate::request::completion_queue::QueueId;
use crate::request::failure::Failure;
use crate::request::pending::Pending;
use crate::request::table::Caller;
use crate::request::token::Token;
use crate::state_machine::holders::Holders;

impl Node {
    /// Like [`propose_to`](Node::propose_to). A full link does not refuse a claim.
    pub(crate) fn claim_to(
        &self,
        queue: QueueId,
        tag: u64,
        claim: Claim,
    ) -> Result<(), ProposeError> {
        let mut bytes = Vec::new();
        claim.encode(&mut bytes);
        let caller = self.caller(queue, tag, false)?;
        if claim.is_keep_alive() {
            self.submit_keep_alive(EntryKind::Claim, caller, &bytes)?;
        } else {
            self.submit(EntryKind::Claim.into(), caller, &bytes)?;
        }
        Ok(())
    }

    /// Like [`propose`](Node::propose), for a `Request::Keep` or `Close`. It passes the commands
    /// that wait.
    pub(crate) fn keep_alive(&self, request: &[u8]) -> Result<Pending, ProposeError> {
        let token = self.submit_keep_alive(EntryKind::Command, Caller::default(), request)?;
        Ok(self.pending(token))
    }

    /// Like [`keep_alive`](Node::keep_alive); the answer goes to `queue` with `tag`.
    pub(crate) fn keep_alive_to(
        &self,
        queue: QueueId,
        tag: u64,
        request: &[u8],
    ) -> Result<(), ProposeError> {
        self.submit_keep_alive(EntryKind::Command, self.caller(queue, tag, false)?, request)?;
        Ok(())
    }

    /// Whether it takes no requests, and keeps no time. A simulated node ends without a stop.
    pub(crate) fn has_stopped(&self) -> bool {
        self.inner.shared.is_stopping() || self.inner.shared.is_stopped()
    }

    /// Whether it has stopped or was removed, and so keeps no session alive any more.
    pub(crate) fn has_left(&self) -> bool {
        self.has_stopped() || self.inner.shared.consensus.is_removed()
    }

    /// `SessionLimits::expire_after`, in the state that this node has applied.
    pub(crate) fn session_expiry(&self) -> Option<Duration> {
        self.inner.session_expiry.as_ref()?.after()
    }

    /// The same, if sessions have leases.
    pub(crate) fn lease_expiry(&self) -> Option<Duration> {
        self.inner.session_expiry.as_ref()?.of_leases()
    }

    /// The holders and the tombstones of sessions, if the node runs a typed service.
    pub(crate) fn holders(&self) -> Option<&Arc<Holders>> {
        self.inner.session_expiry.as_ref()?.holders.get()
    }

    /// Whether `session` is known to hold nothing, in the state that this node has applied.
    pub(crate) fn holds_nothing(&self, session: u64) -> bool {
        self.holders().is_some_and(|it| !it.contains(session))
    }

    fn submit_keep_alive(
        &self,
        kind: EntryKind,
        caller: Caller,
        request: &[u8],
    ) -> Result<Token, Failure> {
        self.try_keep_alive(kind, caller, request)
            .inspect_err(|failure| self.count_failure(failure, caller))
    }

    fn try_keep_alive(
        &self,
        kind: EntryKind,
        caller: Caller,
        request: &[u8],
    ) -> Result<Token, Failure> {
        self.check(kind.into(), request)?;
        let shared = &self.inner.shared;
        if shared.stop() != Stop::No {
            return Err(Failure::Stopped);
        }
        let (table, now_us) = (&shared.requests.table, shared.clock.now_us());
        let token = table.take_with_reserve(caller, now_us, self.limits.timeout_us);
        let token = token.ok_or_else(|| self.no_capacity())?;
        let keep_alive = KeepAlive::new(token, kind == EntryKind::Claim, request);
        let keep_alives = &shared.requests.keep_alives;
        if keep_alives.push(keep_alive, self.max_pending()) {
            shared.wake_consensus();
        } else if !self.send(kind.into(), token, request) {
            return self.busy(token);
        }
        self.answer_if_ended(token);
        Ok(token)
    }
}
