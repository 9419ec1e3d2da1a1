//! [`Session`], the client for a thread. It sends one command at a time to nodes of this process,
//! and blocks until the command's outcome is known or the timeout expires.
//!
//! It shares `requester.rs` with the async client. With [`Block`] as its way to wait, a future of
//! the requester blocks the thread instead of returning `Pending`, so one poll completes it.

use std::time::Duration;

use ringraft_session::{Answer, Request, SequenceTracker};

use crate::node::{Consistency, Node};
use crate::session::client::error::SessionError;
use crate::session::client::keeper::Keeper;
use crate::session::client::lease::{SendTime, SessionLease};
use crate::session::client::requester::{Requester, unexpected};
use crate::session::client::wait::{Block, run_blocking};
use crate::types::Term;

/// A client session that sends one command at a time and blocks. See the [module](crate::session).
#[derive(Debug)]
pub struct Session {
    /// The session's keep-alives, once they were asked for, and the state of its lease.
    keeper: Keeper,
    requester: Requester<Block>,
    /// Hands out the sequence numbers. Between two calls, all numbers are finished.
    tracker: SequenceTracker,
}

impl Session {
    /// Opens a session on any of `nodes`, which must run a [`Sessions`](crate::session::Sessions)
    /// machine.
    ///
    /// This call, and every later request, blocks and tries the nodes in turn. It gives up after
    /// the timeout `limit`, or when all nodes have stopped. `Duration::MAX` sets no timeout.
    ///
    /// # Errors
    /// `Refused` means that no session was opened. After `Unknown` a session may have been opened.
    /// Such a session stays unused until it is evicted.
    pub fn open(nodes: impl Into<Vec<Node>>, limit: Duration) -> Result<Self, SessionError> {
        let mut requester = Requester::new(nodes.into(), limit, 0);
        let (keeper, window) =
            run_blocking(requester.open()).map_err(|it| requester.explain(it))?;
        Ok(Self {
            tracker: SequenceTracker::new(keeper.session, window),
            keeper,
            requester,
        })
    }

    /// The session's id.
    pub fn id(&self) -> u64 {
        self.tracker.session()
    }

    /// The nodes that later requests try. Replace the nodes that have stopped.
    pub fn nodes(&mut self) -> &mut Vec<Node> {
        &mut self.requester.nodes
    }

    /// Changes how long each later request is retried.
    pub fn set_limit(&mut self, limit: Duration) {
        self.requester.timeout = limit;
    }

    /// Returns the tracker of the sequence numbers, for a client that goes on to send many commands
    /// at a time by itself. The [keep-alives](Self::keep_alive_every) end, and the session stays
    /// open.
    pub fn into_tracker(self) -> SequenceTracker {
        self.tracker
    }

    /// Applies `command` exactly once and returns the wrapped machine's answer. Blocks, and retries
    /// on the nodes in turn, until the outcome is known or the timeout expires.
    ///
    /// # Errors
    /// [`SessionError`] says whether the command was applied.
    pub fn propose(&mut self, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        self.send(None, command)
    }

    /// Like [`propose`](Self::propose), for a decision of the leader of `term`: see
    /// [`Node::propose_in_term`].
    ///
    /// # Errors
    /// The errors of [`propose`](Self::propose). It also fails as soon as none of the nodes leads
    /// in `term`.
    pub fn propose_in_term(&mut self, term: Term, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        self.send(Some(term), command)
    }

    /// Returns the wrapped machine's answer to a query. Blocks, and tries the nodes in turn. With
    /// three nodes, each attempt may take a third of the timeout. A read does not keep the session
    /// alive, and also works after the session has ended.
    ///
    /// # Errors
    /// [`SessionError::Read`], or `Stopped` after a fault.
    pub fn read(&self, query: &[u8], consistency: Consistency) -> Result<Vec<u8>, SessionError> {
        Ok(run_blocking(self.requester.read(query, consistency))?.bytes)
    }

    /// Keeps the session alive in the background, until this handle is dropped. Each of the current
    /// nodes proposes a keep-alive now, and then once in each `interval`. Choose at most a third of
    /// [`SessionLimits::expire_after`](crate::session::SessionLimits::expire_after). The session
    /// still expires if these nodes reach no leader for that long, but not because they are
    /// overloaded.
    ///
    /// The keep-alives need no thread and no runtime. Call this method again after a change of
    /// [`nodes`](Self::nodes).
    pub fn keep_alive_every(&mut self, interval: Duration) {
        self.keeper
            .start(&self.requester.nodes, Some(interval), None);
    }

    /// Returns the session's lease, for the holder of a lock. This call starts the keep-alives,
    /// unless [`keep_alive_every`](Self::keep_alive_every) has started them.
    pub fn lease(&mut self) -> SessionLease {
        self.keeper.lease(&self.requester.nodes)
    }

    /// Marks the session as used, so that it does not expire
    /// ([`SessionLimits::expire_after`](crate::session::SessionLimits::expire_after)). Blocks like
    /// [`propose`](Self::propose).
    ///
    /// # Errors
    /// `Expired` means that the session has ended. After any other error, the keep-alive may or may
    /// not have taken effect.
    pub fn keep_alive(&mut self) -> Result<(), SessionError> {
        let session = self.tracker.session();
        let acked_below = self.tracker.acked_below();
        let keep = Request::Keep {
            session,
            acked_below,
        };
        self.requester.acked_below = acked_below;
        let sent = SendTime::now(&self.requester.nodes);
        let reply = run_blocking(self.requester.request(keep));
        let reply = reply.map_err(|error| self.requester.explain(error))?;
        let outcome = match Answer::decode(&reply.bytes) {
            Answer::Done => Ok(()),
            Answer::Expired | Answer::NotOwner => Err(SessionError::Expired { in_doubt: false }),
            other => Err(unexpected(other, &format!("keeping session {session}"))),
        };
        self.update_lease(sent, &outcome);
        outcome
    }

    /// Closes the session and frees its place in the table. Blocks like [`propose`](Self::propose).
    ///
    /// # Errors
    /// The errors of [`propose`](Self::propose). A session that could not be closed stays in the
    /// table until it expires or is evicted.
    pub fn close(mut self) -> Result<(), SessionError> {
        self.keeper.lease_state.end();
        self.requester.acked_below = self.tracker.acked_below();
        run_blocking(self.requester.close()).map_err(|error| self.requester.explain(error))
    }

    fn send(&mut self, term: Option<Term>, command: &[u8]) -> Result<Vec<u8>, SessionError> {
        let Some(sequence) = self.tracker.allocate() else {
            let what = "the session was opened with a window of 0".to_owned();
            return Err(SessionError::UnexpectedAnswer(what));
        };
        debug_assert_eq!(
            sequence,
            self.tracker.acked_below(),
            "another command is in flight"
        );
        self.requester.term = term;
        self.requester
            .set_command(sequence, self.tracker.acked_below(), command);
        let sent = SendTime::now(&self.requester.nodes);
        let answered =
            run_blocking(self.requester.retry()).map_err(|it| self.requester.explain(it));
        // The number is finished even if the outcome is unknown. The next command then carries a
        // higher `acked_below`, so this command can never be applied after the next one.
        self.tracker.ack(sequence);
        let outcome = answered?.into_reply(self.tracker.session(), sequence);
        self.update_lease(sent, &outcome);
        Ok(outcome?.bytes)
    }

    /// Renews the lease if the request that was sent at `sent` has succeeded, and ends the lease if
    /// the session has expired.
    fn update_lease<T>(&self, sent: SendTime, outcome: &Result<T, SessionError>) {
        match outcome {
            Ok(_) => self.keeper.lease_state.renew(sent, &self.requester.nodes),
            Err(SessionError::Expired { .. }) => self.keeper.lease_state.end(),
            Err(_) => {}
        }
    }
}
