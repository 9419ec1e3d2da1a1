//! The handle of a node: propose, read, watch, status, shutdown. `builder` starts it.

// The documentation lists the methods in the order of these modules.
mod commands;
pub(crate) mod joint;
mod many;

pub(crate) mod backup;
pub(crate) mod events;
pub(crate) mod import;
mod sessions;
pub(crate) mod stopped;
mod submit;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod watch;

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use ringbuf::Notify;
use ringraft_session::wire;
use storage::HistoryId;

use crate::config::Config;
use crate::config::group::{problem_of_members, stored};
use crate::error::{
    AckMetadataTooLong, ChangeError, ProposeError, ReadError, ResetError, ShutdownError,
    SnapshotError, TransferError, WaitError,
};
use crate::event::members_of;
use crate::flow::links::handoff::Call;
use crate::flow::links::rings::{Control, Ingress, ReadLevel};
use crate::flow::links::shared::{Shared, Stop};
use crate::node::events::Events;
use crate::node::stopped::Stopped;
use crate::node::watch::Watch;
use crate::request::completion_queue::{CompletionQueue, QueueId};
use crate::request::failure::Failure;
use crate::request::pending::{FromReply, Pending};
use crate::request::table::{Caller, WAITING_CALLER};
use crate::request::token::Token;
use crate::request::waiting_tasks::Wait;
use crate::runtime::group::Handles;
use crate::runtime::group::shutdown::Ending;
use crate::runtime::threads::HostThreads;
use crate::state_machine::Kind;
use crate::state_machine::{CommandFilter, SessionExpiry};
use crate::status::Status;
use crate::types::{Index, Member, Members, NewLeader, NodeId};
use crate::unhealthy::Unfit;
use crate::util::clock::{deadline, micros, time_left};
use crate::wire::MAX_ATTACHED;

/// The writes that a read must see. Only [`Log`](Consistency::Log) appends an entry to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// A ReadIndex read: sees every write that any node acknowledged before the read began. The
    /// leader confirms its leadership by one exchange with a quorum (a *confirmation*), shared by
    /// all reads that wait; other nodes ask the leader, and answer from their own state (follower
    /// reads).
    #[doc(alias("read_index", "follower_read"))]
    Linearizable,
    /// A lease read: like [`Linearizable`](Consistency::Linearizable), but without the confirmation
    /// while this node leads and has a lease ([`Builder::lease`](crate::Builder::lease)). The
    /// guarantee then assumes that no clock drifts more than configured there. Without a lease, the
    /// read takes the confirmation.
    Lease,
    /// Every write that any node acknowledged more than `max_age` before the read began, except
    /// those in the last `max_lag` entries before that time. The read takes no confirmation if this
    /// node learned the commit index from a confirmation within `max_age`; later reads share the
    /// result of a confirmation. So one confirmation per `max_age` serves any number of reads, on
    /// any node.
    BoundedStaleness {
        /// The longest time by which the state may be out of date, by this node's clock.
        max_age: Duration,
        /// Number of entries that the state may lack in addition, so that a node that lags behind
        /// answers sooner.
        max_lag: u64,
    },
    /// The state that this node has applied, of unknown age.
    ///
    /// After a restart, the read waits until the node has replayed its log. That needs a leader. If
    /// none has committed the log within four election timeouts of the start (at most half the
    /// proposal timeout), the read sees the older state with which the node has started.
    Stale,
    /// Like [`Linearizable`](Consistency::Linearizable), but the query becomes an entry in the log:
    /// the read costs a write instead of a confirmation, and is ordered after the commands that
    /// this thread proposed on this node before.
    /// [`Builder::max_entry_bytes`](crate::Builder::max_entry_bytes) limits the length of the
    /// query.
    Log,
}

/// Converts the `Consistency` of `ringraft-client`.
impl From<wire::Consistency> for Consistency {
    fn from(consistency: wire::Consistency) -> Self {
        match consistency {
            wire::Consistency::Lease => Self::Lease,
            wire::Consistency::BoundedStaleness { max_age, max_lag } => {
                Self::BoundedStaleness { max_age, max_lag }
            }
            wire::Consistency::Stale => Self::Stale,
            wire::Consistency::Log => Self::Log,
            _ => Self::Linearizable,
        }
    }
}

/// The caller of a read that holds a `Pending`.
const A_READ: Caller = Caller {
    sink: WAITING_CALLER,
    tag: 0,
    is_read: true,
};

/// A handle to a node of the cluster: cheap to clone, `Send` and `Sync`.
///
/// Dropping the last handle shuts the node down like [`shutdown`](Node::shutdown), but waits for a
/// second at most, and not at all on a thread of the node itself. Call `shutdown` to reuse the
/// directory or the address, or to learn how the node ended.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
    limits: Limits,
}

/// The limits of the requests that are made with a handle.
#[derive(Clone, Copy, Debug)]
struct Limits {
    timeout_us: u64,
    /// [`Limits::max_lag`], in half the bytes: an idle group has several handles.
    max_lag: u32,
    /// The caller writes the headers of sessions.
    is_framed: bool,
    /// The commands of the caller pass `StateMachine::command_filter`.
    is_filtered: bool,
}

impl Limits {
    /// The most entries that a read waits for. `u64::MAX`: it also waits for a snapshot.
    fn max_lag(self) -> u64 {
        match u32::MAX - self.max_lag {
            below_max @ (0 | 1) => u64::MAX - u64::from(below_max),
            _ => self.max_lag.into(),
        }
    }
}

struct Inner {
    shared: Arc<Shared>,
    ingress: Ingress,
    ending: Arc<Ending>,
    /// Whether the state machine has commands.
    takes_commands: bool,
    /// Whether its commands and queries begin with the header of a session.
    has_sessions: bool,
    session_expiry: Option<Arc<SessionExpiry>>,
    command_filter: Option<CommandFilter>,
    max_entry_bytes: usize,
    inline_bytes: usize,
    max_batch_bytes: usize,
    max_pending: u32,
    /// The threads and connections that end with this node; `None` in a simulator.
    host: Option<Box<HostThreads>>,
    /// Dropping the last handle shuts the node down.
    keeps_running: bool,
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node {{ {} }}", self.status())
    }
}

impl Node {
    pub(crate) fn new(handles: Handles, config: &Config, host: Option<HostThreads>) -> Self {
        let Handles {
            shared,
            ingress,
            ending,
            takes_commands,
            session_expiry,
            command_filter,
        } = handles;
        let is_filtered = command_filter.is_some();
        let inner = Inner {
            has_sessions: shared.identity.machine.kind == Kind::Sessions as u16,
            shared,
            ingress,
            ending,
            takes_commands,
            session_expiry,
            command_filter,
            max_entry_bytes: config.group.max_entry_bytes,
            inline_bytes: config.group.inline_bytes,
            max_batch_bytes: config.group.max_batch_bytes,
            max_pending: config.group.max_pending as u32,
            host: host.map(Box::new),
            keeps_running: true,
        };
        Self {
            inner: Arc::new(inner),
            limits: Limits {
                timeout_us: micros(config.group.proposal_timeout),
                max_lag: u32::MAX,
                is_framed: false,
                is_filtered,
            },
        }
    }

    /// A handle that does not keep the node running, and whose drop waits for nothing.
    pub(crate) fn borrowed(&self) -> Self {
        let inner = Inner {
            shared: self.inner.shared.clone(),
            ingress: self.inner.ingress.clone(),
            ending: self.inner.ending.clone(),
            session_expiry: self.inner.session_expiry.clone(),
            command_filter: self.inner.command_filter.clone(),
            host: None,
            keeps_running: false,
            ..*self.inner
        };
        Self {
            inner: Arc::new(inner),
            limits: self.limits,
        }
    }

    /// The most requests that the node takes at a time.
    pub(crate) fn max_pending(&self) -> usize {
        self.inner.max_pending as usize
    }

    pub(crate) fn downgrade(&self) -> WeakNode {
        WeakNode {
            inner: Arc::downgrade(&self.inner),
            limits: self.limits,
        }
    }

    /// `needs_state`: a checkpoint does not suffice.
    fn call_for_snapshot(
        &self,
        needs_state: bool,
    ) -> Result<Pending<SnapshotError>, SnapshotError> {
        let token = self.take(Caller::default(), &[])?;
        if !self.inner.shared.handoff.call(Call {
            caller: token,
            needs_state,
        }) {
            return Ok(self.pending(self.busy(token)?));
        }
        self.answer_if_ended(token);
        Ok(self.pending(token))
    }
}

/// # Membership changes and leadership transfer
impl Node {
    /// The members of the group, as this node knows them: by its log, whether they are committed or
    /// not.
    #[doc(alias = "membership")]
    pub fn members(&self) -> Members {
        members_of(&self.inner.shared.report.members.get())
    }

    /// Changes the membership to `members`, on the leader: adds, removes, promotes and demotes all
    /// that differ. Voters change by joint consensus. `expected` is the
    /// [`index`](crate::Members::index) of the members that the caller has read, so that no change
    /// of another caller is undone. The answer arrives when the new members are committed and
    /// applied here.
    ///
    /// A node that is added starts with an empty list ([`Node::builder`]). It has to be a learner
    /// first, and may vote once it has caught up. Requests go on meanwhile. A leader that removes
    /// itself steps down at the end. A removed node keeps its directory, and may be added again
    /// with that one or an empty one. A member that has lost its directory is no member any more:
    /// remove it, start it with an empty one in order to join, and add it again.
    ///
    /// If the new voters do not answer, the change is rolled back. If the leader is lost before,
    /// the group may need them to elect the next one.
    ///
    /// ```no_run
    /// # fn f(node: ringraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// use ringraft::{Member, NodeId};
    /// let mut members = node.members();
    /// members.list.push(Member::learner(NodeId(4), "10.0.0.4:7100"));
    /// node.change_members(&members.list, members.index)?.wait()?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Invalid`, `Busy` and `Stopped` at once, the other errors by the [`Pending`].
    #[doc(alias("membership", "reconfigure", "add_learner", "add_voter"))]
    #[doc(alias = "joint_consensus")]
    pub fn change_members(
        &self,
        members: &[Member],
        expected: Index,
    ) -> Result<Pending<ChangeError>, ChangeError> {
        if let Some(problem) = problem_of_members(members) {
            return Err(ChangeError::Invalid(problem));
        }
        let target = stored(members, HistoryId::NONE, expected);
        let target = target.map_err(|error| ChangeError::Invalid(error.to_string()))?;
        let caller = Caller::default();
        let token = self.submit(Control::Members.into(), caller, &target.encode())?;
        Ok(self.pending(token))
    }

    /// Replaces this node's member list, as a restart with another one would. The members follow
    /// when a majority of the voters has it
    /// ([`Builder::follow_list`](crate::Builder::follow_list)). The answer arrives when the node
    /// has taken the list. Give the next start the same one.
    ///
    /// # Errors
    /// `Invalid`, `Busy` and `Stopped`, at once or by the [`Pending`]. `Invalid` also if the node
    /// was started without `follow_list`.
    pub fn set_list(&self, list: &[Member]) -> Result<Pending<ChangeError>, ChangeError> {
        let own = self.inner.shared.identity.id;
        let lacks_own = || {
            list.iter()
                .all(|line| line.id != own)
                .then(|| format!("this node, {own}, is not listed"))
        };
        if let Some(problem) = problem_of_members(list).or_else(lacks_own) {
            return Err(ChangeError::Invalid(problem));
        }
        let list = stored(list, HistoryId::NONE, 0)
            .map_err(|error| ChangeError::Invalid(error.to_string()))?;
        let token = self.submit(Control::List.into(), Caller::default(), &list.encode())?;
        Ok(self.pending(token))
    }

    /// Abandons (rolls back) the change of the voters that this leader has begun, without waiting
    /// to see whether the new ones answer. The answer arrives when the members from before are
    /// committed and applied here; the call of [`change_members`](Node::change_members) ends with
    /// `TakenBack`. Nodes that were to be added are learners then.
    ///
    /// # Errors
    /// `Busy` and `Stopped` at once or by the [`Pending`]; by the [`Pending`] `NotLeader`,
    /// `Unknown`, and `NothingToTakeBack` once the change is committed.
    #[doc(alias("abandon", "abort_change"))]
    pub fn take_back_change(&self) -> Result<Pending<ChangeError>, ChangeError> {
        let token = self.submit(Control::TakeBack.into(), Caller::default(), &[])?;
        Ok(self.pending(token))
    }

    /// Recovers from quorum loss: makes this node the only member of its group, after **most voters
    /// are permanently lost**. Without a majority nothing else helps: no leader can be elected, so
    /// no member can be added or removed. The answer arrives when this node leads and its log is
    /// applied.
    ///
    /// **What may be lost:** commands that the others acknowledged and this node does not have.
    /// **What may happen:** commands in its log that were never acknowledged are committed now. So
    /// do this on **one** node, the one with the most recent log: that whose last entry has the
    /// highest term, and among those the highest index (`ringraft log info`).
    ///
    /// The other members are refused from then on, should they return: they can neither vote nor
    /// lead in this group. They stop when they reach this node. Until then a majority of them goes
    /// on as a group of its own (split brain), so make sure that they are stopped. To grow again,
    /// start nodes with empty directories and empty lists, and add them with
    /// [`change_members`](Node::change_members).
    ///
    /// A node with no entries of the group bootstraps a new one. Until a client writes, that group
    /// excludes itself when it meets a former member with commands.
    ///
    /// `ringraft repair --unsafe-reset-members` does the same to the directory of a node that is
    /// stopped.
    ///
    /// # Errors
    /// `Busy` and `Stopped` at once, the other errors by the [`Pending`].
    #[doc(alias("force_new_cluster", "quorum_loss"))]
    pub fn unsafe_reset_members(&self) -> Result<Pending<ResetError>, ResetError> {
        let token = self.submit(Control::Reset.into(), Caller::default(), &[])?;
        Ok(self.pending(token))
    }

    /// Transfers the leadership, without an election timeout in between: to node `to`, or with
    /// `None` to the voter that can serve soonest. The answer names the new leader.
    ///
    /// Requests go on, on every node: those that arrive meanwhile wait for the new leader, for an
    /// election timeout, or longer on slow disks and under a backlog. If no other node is elected
    /// by then, this one leads on. A leader that shuts down transfers its leadership by itself.
    ///
    /// ```no_run
    /// # fn f(node: ringraft::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let leader = node.transfer_leadership(None)?.wait()?;
    /// println!("node {} leads in term {}", leader.id, leader.term);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// `Busy` and `Stopped` at once, the other errors by the [`Pending`].
    #[doc(alias("leadership_transfer", "step_down"))]
    pub fn transfer_leadership(
        &self,
        to: Option<NodeId>,
    ) -> Result<Pending<TransferError, NewLeader>, TransferError> {
        self.move_leadership(to, true)
    }

    /// `by_request`: the new leader's host does not move the leadership by itself.
    pub(crate) fn move_leadership(
        &self,
        to: Option<NodeId>,
        by_request: bool,
    ) -> Result<Pending<TransferError, NewLeader>, TransferError> {
        let to = to.map_or(0, NodeId::to_u64);
        let caller = Caller::default();
        let token = self.submit(
            Control::Leadership { by_request }.into(),
            caller,
            &to.to_le_bytes(),
        )?;
        Ok(self.pending(token))
    }
}

/// # Waits and completion queues
impl Node {
    /// Completes when this node has applied `index`. With the index of a [`Reply`](crate::Reply)
    /// from another node, a client reads its own writes here with [`Consistency::Stale`]. Never
    /// blocks. The reply is empty; its index is that of the last applied entry.
    ///
    /// # Errors
    /// `Busy` and `Stopped`, at once or by the [`Pending`]. `TimedOut` by the [`Pending`] if the
    /// index is not applied within the timeout.
    #[doc(alias = "read_your_writes")]
    pub fn until_applied(&self, index: Index) -> Result<Pending<ReadError>, ReadError> {
        let level = ReadLevel::Applied { index };
        let token = self.request_read(A_READ, &[], level)?;
        Ok(self.pending(token))
    }

    /// A read barrier: completes when this node has applied everything that any node had
    /// acknowledged before the call: it has caught up, and reads with [`Consistency::Stale`] see at
    /// least that. Costs a confirmation like a linearizable read, and asks the state machine
    /// nothing. The reply is like that of [`until_applied`](Node::until_applied).
    ///
    /// # Errors
    /// As a read with [`Consistency::Linearizable`].
    #[doc(alias("read_index", "barrier"))]
    pub fn until_caught_up(&self) -> Result<Pending<ReadError>, ReadError> {
        let token = self.request_read(A_READ, &[], ReadLevel::CaughtUp)?;
        Ok(self.pending(token))
    }

    /// Completes like [`until_caught_up`](Node::until_caught_up); the answer goes to `queue` with
    /// `tag`.
    pub(crate) fn until_caught_up_to(&self, queue: QueueId, tag: u64) -> Result<(), ReadError> {
        self.request_read(self.caller(queue, tag, true)?, &[], ReadLevel::CaughtUp)?;
        Ok(())
    }

    /// Completes like [`until_applied`](Node::until_applied); the answer goes to `queue` with
    /// `tag`.
    ///
    /// # Errors
    /// `Busy`, `QueueClosed`, `Stopped`: no answer will arrive in the queue. Later errors arrive
    /// there.
    pub fn until_applied_to(
        &self,
        queue: QueueId,
        tag: u64,
        index: Index,
    ) -> Result<(), ReadError> {
        let caller = self.caller(queue, tag, true)?;
        self.request_read(caller, &[], ReadLevel::Applied { index })
            .map(drop)
            .map_err(ReadError::from)
    }

    /// Waits out backpressure: completes when the node has capacity (*room*) for a request, after
    /// one got `Busy`. So a task can wait without trying again and again; those that wait continue
    /// in turn. Never completes within the same millisecond: a node that is `Busy` needs a pause.
    /// Other callers may take that capacity first, so call it in a loop. Also completes when the
    /// node stops.
    ///
    /// Take the answers of earlier requests: a [`Pending`] that nobody polls keeps its place.
    ///
    /// ```no_run
    /// use ringraft::error::ProposeError;
    /// # async fn f(node: ringraft::Node, command: &[u8]) -> Result<(), ProposeError> {
    /// let reply = loop {
    ///     let result = match node.propose(command) {
    ///         Ok(pending) => pending.await,
    ///         Err(refused) => Err(refused),
    ///     };
    ///     match result {
    ///         Err(ProposeError::Busy) => node.until_room().await,
    ///         other => break other?,
    ///     }
    /// };
    /// # Ok(()) }
    /// ```
    pub fn until_room(&self) -> impl Future<Output = ()> + Send + use<> {
        self.wait(Duration::from_millis(1), true)
    }

    /// Completes after `pause`, or when the node stops.
    pub(crate) fn pause(&self, pause: Duration) -> Wait {
        self.wait(pause, false)
    }

    fn wait(&self, pause: Duration, needs_capacity: bool) -> Wait {
        let shared = &self.inner.shared;
        let from_us = shared.clock.now_us().saturating_add(micros(pause));
        shared
            .requests
            .table
            .waiting()
            .clone()
            .wait(from_us, needs_capacity)
    }

    /// The timeout of this handle's requests.
    pub(crate) fn timeout(&self) -> Duration {
        Duration::from_micros(self.limits.timeout_us)
    }

    /// A [framed](Node::framed) handle for the attempts of a session, which end after `limit` at
    /// the latest. A session repeats a command that has timed out, so the usual timeout would add
    /// load to a slow group.
    pub(crate) fn with_attempt_timeout(&self, limit: Duration) -> Self {
        /// Twice the default timeout of a client. It frees the slot of an attempt that was lost.
        const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
        let mut node = self.with_timeout(self.timeout().max(ATTEMPT_TIMEOUT).min(limit));
        node.limits.is_framed = true;
        node
    }

    fn pending<E: From<Failure>, T: FromReply>(&self, token: Token) -> Pending<E, T> {
        Pending::new(self.inner.shared.requests.table.clone(), token)
    }

    /// Opens a queue for the answers to many requests, for one thread that handles them. `notify`
    /// is called when an answer arrives while the reader sleeps (see [`CompletionQueue::sleep`]),
    /// on the apply or the reply stage; a panic in it is caught and logged.
    ///
    /// `None` while the node has 15 open queues; dropping one frees capacity.
    pub fn completion_queue(&self, notify: impl Notify + 'static) -> Option<CompletionQueue> {
        let shared = &self.inner.shared;
        CompletionQueue::open(shared.requests.table.clone(), shared.identity.group, notify)
    }
}

/// # Messages outside the log
impl Node {
    /// Sends a message to the leader of the group, which may be this node: it takes it with
    /// [`next_message`](Node::next_message). The message is not replicated and does not wait for a
    /// disk, and it is lost if the leader changes or has no capacity. For what is soon repeated,
    /// such as which clients are alive.
    ///
    /// # Errors
    /// `TooLarge`, `Busy` and `Stopped`: the message was not sent.
    pub fn message_leader(&self, message: &[u8]) -> Result<(), ProposeError> {
        let max = self.inner.max_entry_bytes;
        if message.len() > max {
            return Err(ProposeError::TooLarge { max });
        }
        if self.inner.shared.stop() != Stop::No {
            return Err(ProposeError::Stopped);
        }
        if self.send(Control::Message.into(), Token(0), message) {
            Ok(())
        } else {
            Err(ProposeError::Busy)
        }
    }

    /// Sends a message of up to 32 KiB to a member, which may be this node: it takes it with
    /// [`next_message`](Node::next_message). The message travels with the heartbeats, so it waits
    /// for no command and no disk. It is lost without a connection, or if 256 KiB wait for that
    /// member.
    ///
    /// Returns `false`, and sends nothing, if the member has never connected to this process, or
    /// is refused because its release is too old.
    ///
    /// # Errors
    /// `TooLarge` and `Stopped`: the message was not sent.
    pub fn message_member(&self, to: NodeId, message: &[u8]) -> Result<bool, ProposeError> {
        /// An eighth of the small lane, so that heartbeats find free capacity.
        const MAX_BYTES: usize = 32 << 10;
        let shared = &self.inner.shared;
        if message.len() > MAX_BYTES {
            return Err(ProposeError::TooLarge { max: MAX_BYTES });
        }
        if shared.is_stopping() {
            return Err(ProposeError::Stopped);
        }
        if to == shared.identity.id {
            shared.messages.push(to, message);
        } else if !shared.network.levels.has_connected(to) {
            return Ok(false);
        } else {
            shared.messages.send(to, message);
            shared.wake_all();
        }
        Ok(true)
    }

    /// Takes the next message of [`message_leader`](Node::message_leader) or
    /// [`message_member`](Node::message_member), and the node that has sent it; `None` if there is
    /// none. Up to 1,024 wait, and then the oldest are lost.
    pub fn next_message(&self) -> Option<(NodeId, Box<[u8]>)> {
        let (from, message) = self.inner.shared.messages.next()?;
        Some((from, message))
    }

    /// Attaches `bytes`, at most 64, to every acknowledgement that this node sends to its leader
    /// from now on. On the leader they appear in
    /// [`PeerStatus::ack_metadata`](crate::status::PeerStatus::ack_metadata). They are not
    /// replicated, and a message that carries them may be lost.
    ///
    /// # Errors
    /// More than 64 bytes: the metadata stays as it was.
    pub fn set_ack_metadata(&self, bytes: &[u8]) -> Result<(), AckMetadataTooLong> {
        let (len, max) = (bytes.len(), MAX_ATTACHED);
        if len > max {
            return Err(AckMetadataTooLong { len, max });
        }
        self.inner.shared.set_ack_metadata(bytes);
        Ok(())
    }
}

/// # Status and events
impl Node {
    /// Returns the node's status: role, indexes, peers, snapshots, faults. Takes a few locks; use
    /// [`watch`](Node::watch) to follow the role and the leader, and [`leader`](Node::leader) on a
    /// fast path.
    pub fn status(&self) -> Status {
        self.inner.shared.status()
    }

    /// Checks the node's health (*fitness*). This node can serve if it is a member, has a leader,
    /// has caught up, and no work has waited for its disk, its state machine or a commit for ten
    /// election timeouts.
    ///
    /// Takes no lock, sends nothing and does not wake a quiescent group, so it can be asked for
    /// each request. The answer is about a heartbeat old. A hung disk shows only once it has a
    /// write.
    ///
    /// # Errors
    /// The reason why the node cannot serve.
    #[doc(alias = "health")]
    pub fn fitness(&self) -> Result<(), Unfit> {
        self.inner.shared.health()
    }

    /// Reports that a thread of your program is stalled, or runs again. Call it from a watchdog,
    /// for a thread on which the other nodes depend while this one leads. Takes no lock.
    ///
    /// Meanwhile the node counts as one with a [stalled state machine](Unfit::StateMachine): it
    /// transfers its leadership after an election timeout, and no transfer gives it back. It still
    /// votes, replicates and applies.
    pub fn set_stalled(&self, is_stalled: bool) {
        let shared = &self.inner.shared;
        shared.consensus.health.set_program_stalled(is_stalled);
        shared.wake_all();
    }

    /// Returns the age and the index of the last confirmation (ReadIndex) that a majority has
    /// answered. That long ago, nothing beyond the index was committed, and no later leader was
    /// elected. So a node that has [`applied`](Node::applied) the index is behind by that age at
    /// most.
    ///
    /// Takes no lock. The age grows also while the node's threads hang.
    pub fn commit_bound(&self) -> Option<(Duration, Index)> {
        let shared = &self.inner.shared;
        let bound = shared.consensus.commit_bound()?;
        let age_us = shared.clock.now_us().saturating_sub(bound.at_us);
        Some((Duration::from_micros(age_us), bound.index))
    }

    /// Begins a confirmation that renews [`commit_bound`](Node::commit_bound), and wakes a
    /// quiescent group. Unlike a read, it works while commands take all capacity for requests. The
    /// confirmation may fail without notice, so repeat the call while the bound is too old.
    pub fn renew_commit_bound(&self) {
        let _ = self.inner.ingress.read.try_send(|slot| {
            slot.level = ReadLevel::Confirmation;
            slot.max_wait = u64::MAX;
            slot.token = 0;
            slot.is_joint = false;
        });
    }

    /// Returns the index of the last entry that this node has applied. Takes no lock.
    pub fn applied(&self) -> Index {
        self.inner.shared.watermarks.applied.get()
    }

    /// Returns the leader, as far as this node knows. Takes no lock.
    pub fn leader(&self) -> Option<NodeId> {
        self.inner.shared.leader()
    }

    /// Whether this node, with its directory, is a member of the group as far as it knows. False
    /// while it waits to join, and once it is removed or excluded: its state says nothing about the
    /// group's then, and a server should answer no client. Costs one load.
    pub fn is_member(&self) -> bool {
        self.inner.shared.life_cycle.flags().is_member
    }

    /// The version of the commands in the state that this node has applied
    /// ([`StateMachine::version_in_force`](crate::StateMachine::version_in_force)). A command that
    /// is proposed after the call is applied under this version or a later one. Takes no lock.
    pub fn version_in_force(&self) -> u16 {
        self.inner.shared.apply.versions.effective()
    }

    /// The present [log time](crate::Entry::time_us) by this node's estimate, in microseconds since
    /// the Unix epoch. Compare a deadline of the state with this time, not with the wall clock. It
    /// differs from the leader's by up to a round trip and the drift of the clocks. Until a peer
    /// has answered, it rests on this node's clocks and what it has stored. Takes no lock.
    pub fn log_time_us(&self) -> u64 {
        self.inner.shared.log_time_us()
    }

    /// Subscribes to changes of role, term, leader, health and shutdown.
    ///
    /// ```no_run
    /// # async fn f(node: ringraft::Node) {
    /// let mut watch = node.watch();
    /// while let Some(state) = watch.changed().await {
    ///     println!("{} in term {}, leader {:?}", state.role, state.term, state.leader);
    /// }
    /// # }
    /// ```
    pub fn watch(&self) -> Watch {
        Watch::new(self.inner.shared.clone(), self.inner.ending.clone())
    }

    /// Subscribes to what happens to the group on this node: leadership, members, peers, a fault.
    /// Use it to react to each event in order, or to record them; [`watch`](Node::watch) has the
    /// current state, and skips what lies in between.
    ///
    /// Each group has events of its own, so that one whose leader changes all the time pushes none
    /// of another out. [`Events::merge`] lets one thread or task follow the groups of a
    /// [`Host`](crate::Host).
    ///
    /// ```no_run
    /// # async fn f(node: ringraft::Node) {
    /// use ringraft::watch::EventKind;
    /// let mut events = node.events();
    /// while let Some(event) = events.next_event().await {
    ///     match event.kind {
    ///         EventKind::Leads { term } => println!("group {} is led here in term {term}", event.group),
    ///         EventKind::Missed { .. } => println!("now: {}", node.status()),
    ///         other => println!("{other}"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn events(&self) -> Events {
        Events::new(self.inner.shared.clone(), self.inner.ending.clone())
    }

    /// Blocks until this node knows the leader, itself included, for `limit` at most.
    ///
    /// # Errors
    /// [`WaitError`]: the limit has passed, the node has stopped, or the calling thread belongs to
    /// the node and would wait for itself.
    pub fn wait_for_leader(&self, limit: Duration) -> Result<NodeId, WaitError> {
        let deadline = deadline(limit);
        let mut watch = self.watch();
        loop {
            let state = watch.wait(time_left(deadline))?;
            if let Some(leader) = state.leader {
                return Ok(leader);
            }
            if state.stopping {
                return Err(WaitError::Stopped);
            }
        }
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.inner.shared
    }

    /// Whether this thread runs user code of the node: its state machine, a callback, a waker or a
    /// `notify`; or polls its driver.
    pub(crate) fn refuses_wait(&self) -> bool {
        self.inner.shared.requests.table.refuses_wait(Duration::MAX)
    }
}

/// # Shutdown
impl Node {
    /// Shuts the node down gracefully, and blocks until it has ended: accepts no new requests,
    /// transfers the leadership if it leads ([`transfer_leadership`](Node::transfer_leadership)),
    /// finishes the requests in flight, flushes the log, and waits for the node's threads. What is
    /// not finished within [`Builder::proposal_timeout`](crate::Builder::proposal_timeout) ends
    /// with an error. A node that is connected neither to a leader nor to a quorum does not wait:
    /// it applies the committed entries, and fails the other requests at once.
    ///
    /// A snapshot that is being written or restored is abandoned. A
    /// [state on disk](crate::machine::DurableState) saves a checkpoint, if the limit below leaves
    /// the time. With [`quick_restart`](crate::Builder::quick_restart), a state in memory takes a
    /// snapshot.
    ///
    /// After `Ok` or [`ShutdownError::Fault`] the node is gone: its directory and address are free,
    /// and a new node can start on them at once. May be called more than once, also concurrently;
    /// each call waits. A call waits for at most twice the proposal timeout, or for the proposal
    /// timeout plus two seconds if that is longer.
    ///
    /// A driven node ([`Builder::driven`](crate::Builder::driven)) shuts down while its driver is
    /// polled.
    ///
    /// # Errors
    /// [`ShutdownError`]: a fault stopped the node, earlier or during the shutdown; user code or
    /// the disk does not return; or the calling thread belongs to the node and cannot wait for it.
    pub fn shutdown(&self) -> Result<(), ShutdownError> {
        self.inner.stop(Stop::Drain)
    }

    /// Stops the node like a crash of its process: requests in flight are not finished, entries are
    /// not flushed. Blocks until the threads have ended, like [`shutdown`](Node::shutdown). For
    /// tests and demonstrations of failures.
    pub fn abort(&self) {
        let _ = self.inner.stop(Stop::Now);
    }

    /// Completes when the node has stopped, for any reason, and has answered all its requests. The
    /// result is the fault, if one has stopped the node. Cancel safe, and any number of tasks may
    /// wait. A thread blocks with [`Stopped::wait`].
    ///
    /// Call [`shutdown`](Node::shutdown) afterwards to reuse the directory or the address. While a
    /// call of the state machine hangs, the node cannot stop; [`watch`](Node::watch) shows a fault
    /// even then.
    ///
    /// ```no_run
    /// # async fn f(node: ringraft::Node) -> Result<(), ringraft::error::Fault> {
    /// if let Some(fault) = node.stopped().await {
    ///     return Err(fault); // Exit, so that the supervisor restarts the process.
    /// }
    /// # Ok(()) }
    /// ```
    pub fn stopped(&self) -> Stopped {
        Stopped::new(self.inner.shared.clone())
    }
}

/// A handle that does not keep a node running.
#[derive(Debug)]
pub(crate) struct WeakNode {
    inner: Weak<Inner>,
    limits: Limits,
}

impl WeakNode {
    /// Whether there is still a handle that keeps the node running.
    pub(crate) fn is_alive(&self) -> bool {
        self.inner.strong_count() > 0
    }

    /// `None` once the last handle was dropped.
    pub(crate) fn upgrade(&self) -> Option<Node> {
        let inner = self.inner.upgrade()?;
        let limits = self.limits;
        Some(Node { inner, limits })
    }
}

impl Inner {
    fn stop(&self, how: Stop) -> Result<(), ShutdownError> {
        let begin = Instant::now();
        self.shared.request_stop(how);
        if self.ending.is_own_thread() {
            return Err(ShutdownError::WouldDeadlock);
        }
        let left = self.ending.wait_for_end(begin);
        if !matches!(left, Err(ShutdownError::StillRunning { .. })) {
            self.join();
        }
        left
    }

    /// Waits for the threads, which have left the node and are about to end.
    fn join(&self) {
        if let Some(host) = &self.host {
            host.end();
        }
    }
}

/// How long dropping the last handle waits for the node's threads.
const DROP_TIMEOUT: Duration = Duration::from_secs(1);

impl Drop for Inner {
    fn drop(&mut self) {
        if !self.keeps_running {
            return;
        }
        self.shared.request_stop(Stop::Drain);
        if self.ending.is_own_thread() || self.ending.may_be_driver() {
            return;
        }
        let (node, group) = self.shared.ids();
        match self.ending.wait(DROP_TIMEOUT) {
            Ok(()) => {
                self.join();
                if let Some(fault) = self.shared.fault() {
                    tracing::warn!(node, group, "group had been stopped by a fault: {fault}");
                }
            }
            Err(stages) => tracing::warn!(
                node,
                group,
                "group still shutting down after its last handle was dropped: {}",
                stages.join(", ")
            ),
        }
    }
}
