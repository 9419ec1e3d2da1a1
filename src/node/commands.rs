//! The calls of a node that propose a command or make a read.

use std::time::Duration;

use crate::error::{ProposeError, ReadError};
use crate::flow::links::rings::{EntryKind, ShortTerm};
use crate::node::{A_READ, Consistency, Node};
use crate::request::completion_queue::QueueId;
use crate::request::pending::Pending;
use crate::request::read_guard::ReadGuard;
use crate::request::table::Caller;
use crate::types::Term;
use crate::util::clock::micros;

/// # Commands and reads
impl Node {
    /// Returns a handle to the same node whose requests have the timeout `limit` instead of
    /// [`Builder::proposal_timeout`](crate::Builder::proposal_timeout). Requests without an answer
    /// by then end with `Unknown` (commands) or `TimedOut` (reads, and snapshots that have not
    /// begun), within another 10 ms. `Duration::MAX`: no limit.
    ///
    /// ```no_run
    /// # fn f(node: ringraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use ringraft::Consistency;
    /// let fast = node.with_timeout(Duration::from_millis(200));
    /// let reply = fast.read(b"", Consistency::Linearizable)?.wait()?;
    /// # Ok(()) }
    /// ```
    #[must_use = "it returns another handle, and does not change this one"]
    pub fn with_timeout(&self, limit: Duration) -> Self {
        let mut node = self.clone();
        node.limits.timeout_us = micros(limit);
        node
    }

    /// Returns a handle to the same node whose reads fail at once instead of waiting long, so that
    /// the caller can ask another node. A read ends with [`Behind`](ReadError::Behind) if more than
    /// `entries` committed entries are not applied yet, and with
    /// [`InstallingSnapshot`](ReadError::InstallingSnapshot) while the node receives or installs a
    /// snapshot. A read through the log is not affected.
    #[must_use = "it returns another handle, and does not change this one"]
    pub fn with_max_lag(&self, entries: u64) -> Self {
        let mut node = self.clone();
        node.limits.max_lag = entries.min(u64::from(u32::MAX - 1)) as u32;
        node
    }

    /// Returns a handle for a program that writes the headers of [`Sessions`] itself, or passes on
    /// those of its clients. Each command and query has to begin with a [`Request`], and each reply
    /// is an [`Answer`]. Other handles refuse the commands and queries of such a state machine with
    /// `Unframed`. Without `Sessions`, this changes nothing.
    ///
    /// [`Sessions`]: crate::session::Sessions
    /// [`Request`]: crate::session::Request
    /// [`Answer`]: crate::session::Answer
    #[must_use = "it returns another handle, and does not change this one"]
    pub fn framed(&self) -> Self {
        self.with_framing(true)
    }

    pub(crate) fn with_framing(&self, is_framed: bool) -> Self {
        let mut node = self.clone();
        node.limits.is_framed = is_framed;
        node
    }

    /// Proposes a command: the leader appends it, a follower forwards it to the leader
    /// ([`Builder::forward`](crate::Builder::forward)). Never blocks. Validate the command first:
    /// every node passes it to [`StateMachine::apply`](crate::StateMachine::apply), and an error
    /// there stops the node.
    ///
    /// Commands that one thread proposes on one node are appended in that order.
    ///
    /// If the state machine is wrapped in [`Sessions`](crate::session::Sessions), propose through
    /// [`session`](Node::session) instead.
    ///
    /// # Errors
    /// `TooLarge` and `Unframed` are returned at once, `Busy` (backpressure) and `Stopped` at once
    /// or by the [`Pending`], and the other errors by the [`Pending`].
    pub fn propose(&self, command: &[u8]) -> Result<Pending, ProposeError> {
        let token = self.submit(EntryKind::Command.into(), Caller::default(), command)?;
        Ok(self.pending(token))
    }

    /// Proposes a command like [`propose`](Node::propose), but does not forward it: a node that
    /// does not lead answers `NotLeader`.
    ///
    /// # Errors
    /// As [`propose`](Node::propose).
    pub fn propose_as_leader(&self, command: &[u8]) -> Result<Pending, ProposeError> {
        let token = self.submit(EntryKind::LeaderCommand.into(), Caller::default(), command)?;
        Ok(self.pending(token))
    }

    /// The term in which this node leads, once
    /// [`StateMachine::leader_start`](crate::StateMachine::leader_start) has returned. So the state
    /// has all entries of earlier leaders, and knowledge that begins anew in `leader_start` is of
    /// this term. [`watch`](Node::watch) reports each change. Takes no lock.
    pub fn leader_term(&self) -> Option<Term> {
        self.inner.shared.leader_term()
    }

    /// Proposes a command that is fenced by `term`: it is appended only if this node leads in
    /// exactly that term. Use it for a decision that rests on knowledge outside the log, such as
    /// the expiry of a silent client: another leader may have heard of that client in between. Take
    /// the term before deciding, from [`leader_term`](Node::leader_term). The `term` of the status
    /// or of a watch does not do: it rises while the knowledge is still that of an earlier
    /// leadership.
    ///
    /// # Errors
    /// As [`propose`](Node::propose). `NotLeader` names this very node if it leads in another term:
    /// decide anew, and do not repeat the call.
    #[doc(alias = "fencing")]
    pub fn propose_in_term(&self, term: Term, command: &[u8]) -> Result<Pending, ProposeError> {
        let kind =
            EntryKind::TermCommand(ShortTerm::new(term, self.inner.shared.consensus.term())).into();
        let token = self.submit(kind, Caller::default(), command)?;
        Ok(self.pending(token))
    }

    /// Proposes a command like [`propose`](Node::propose); the answer goes to `queue` with `tag`.
    ///
    /// # Errors
    /// `Busy`, `TooLarge`, `Unframed`, `QueueClosed`, `Stopped`: nothing was appended, and no
    /// answer will arrive in the queue. Later errors arrive there.
    pub fn propose_to(&self, queue: QueueId, tag: u64, command: &[u8]) -> Result<(), ProposeError> {
        let caller = self.caller(queue, tag, false)?;
        self.submit(EntryKind::Command.into(), caller, command)
            .map(drop)
            .map_err(ProposeError::from)
    }

    /// Queries the state machine ([`StateMachine::query`](crate::StateMachine::query)) on this
    /// node, whatever its role. Never blocks.
    ///
    /// # Errors
    /// `Unframed`, and `TooLarge` with [`Consistency::Log`], are returned at once, `Busy` and
    /// `Stopped` at once or by the [`Pending`], and the other errors by the [`Pending`].
    pub fn read(
        &self,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<Pending<ReadError>, ReadError> {
        let token = self.submit_query(A_READ, query, consistency)?;
        Ok(self.pending(token))
    }

    /// Begins a read that the caller runs itself, on any thread, while commands are applied. Use it
    /// for scans and other long reads: a [`read`](Node::read) holds up all commands of its node.
    /// Never blocks.
    ///
    /// The guard arrives when the state has what `consistency` requires, after
    /// [`StateMachine::publish_view`](crate::StateMachine::publish_view). Only then take your view
    /// of the state, such as a read transaction, and keep the guard until the read ends.
    ///
    /// ```no_run
    /// # use std::sync::{Arc, Mutex};
    /// # use ringraft::{Consistency, Node, error::ReadError};
    /// /// The state machine replaces `published` in `publish_view`.
    /// fn total(node: &Node, published: &Mutex<Arc<Vec<u64>>>) -> Result<u64, ReadError> {
    ///     let _guard = node.read_guard(Consistency::Linearizable)?.wait()?;
    ///     let view = published.lock().unwrap().clone();
    ///     Ok(view.iter().sum())
    /// }
    /// ```
    ///
    /// A node that needs a snapshot applies nothing until its guards are dropped
    /// ([`ReadGuard::blocks_restore`]). After five seconds its log and
    /// [`Status::snapshot`](crate::status::Status::snapshot) say so.
    ///
    /// # Errors
    /// As [`read`](Node::read). Also `InstallingSnapshot` if a snapshot is about to replace the
    /// state that would do for this read: read again, or on another node. A read that needs the
    /// snapshot waits for it, so do not ask for a guard while you hold one.
    #[doc(alias("read_with", "view", "scan"))]
    pub fn read_guard(
        &self,
        consistency: Consistency,
    ) -> Result<Pending<ReadError, ReadGuard>, ReadError> {
        let token = self.submit_read(Caller::OF_GUARD, &[], consistency)?;
        Ok(self.pending(token))
    }

    /// Returns a [guard](Node::read_guard) of the view that was published last, at once. It waits
    /// for no thread of the node and needs no capacity for a request, so stale reads go on while a
    /// command takes long. Takes no lock.
    ///
    /// The view has every command that this node has answered. For that, replies wait for the end
    /// of their batch: always if the state machine implements
    /// [`publish_view`](crate::StateMachine::publish_view) or
    /// [saves changes](crate::machine::DurableState::save_changes), and otherwise from the first
    /// call on. After a restart, the view is older until the node has replayed its log.
    ///
    /// `None` while a batch from before that first call has answered some commands and still runs,
    /// while the state is replaced by a snapshot or is ahead of the log, and on a node that stops
    /// or is no member. An ordinary guard then waits, or gives the reason:
    ///
    /// ```no_run
    /// # use ringraft::{Consistency, Node, error::ReadError, machine::ReadGuard};
    /// fn stale_guard(node: &Node) -> Result<ReadGuard, ReadError> {
    ///     match node.try_read_guard() {
    ///         Some(guard) => Ok(guard),
    ///         None => node.read_guard(Consistency::Stale)?.wait(),
    ///     }
    /// }
    /// ```
    ///
    /// On a handle [with a maximum lag](Node::with_max_lag), also `None` if the view lacks more
    /// committed entries than that, or the node receives a snapshot.
    pub fn try_read_guard(&self) -> Option<ReadGuard> {
        let shared = &self.inner.shared;
        let index = shared.requests.table.restore_lock.view()?;
        let lags = self.limits.max_lag() < u64::MAX
            && (shared.awaits_snapshot()
                || shared.watermarks.committed.get().saturating_sub(index) > self.limits.max_lag());
        if lags || shared.is_stopping() || !self.is_member() {
            return None;
        }
        ReadGuard::acquire(&shared.requests.table, index)
    }

    /// Queries the state machine like [`read`](Node::read); the answer goes to `queue` with `tag`.
    ///
    /// # Errors
    /// `Busy`, `TooLarge`, `Unframed`, `QueueClosed`, `Stopped`: no answer will arrive in the
    /// queue. Later errors arrive there.
    pub fn read_to(
        &self,
        queue: QueueId,
        tag: u64,
        query: &[u8],
        consistency: Consistency,
    ) -> Result<(), ReadError> {
        let caller = self.caller(queue, tag, true)?;
        self.submit_query(caller, query, consistency)
            .map(drop)
            .map_err(ReadError::from)
    }
}
