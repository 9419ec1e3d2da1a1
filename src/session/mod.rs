//! Exactly-once commands: [`Sessions`] wraps a state machine. Tasks write through the
//! [`SharedSession`] of [`Node::session`](crate::Node::session), and a thread through a
//! [`Session`].
//!
//! A client that loses its leader may get [`Unknown`](crate::error::ProposeError::Unknown): the
//! command was applied, will be, or never will be. Sending the command again could apply it twice.
//! In a session the client numbers its commands. The *session table*, which is part of the
//! replicated state, remembers which numbers were applied, and the first answer to each. For
//! example, node A applies command 5 and stops before it answers. The client sends command 5 again
//! to node B, whose table returns the stored answer instead of applying the command again.
//!
//! ```
//! use std::time::Duration;
//! use ringraft::session::{Session, SessionLimits, Sessions};
//! # use ringraft::{Batch, Member, Node, NodeId, StateMachine};
//! # #[derive(Default)]
//! # struct Sum(u64);
//! # impl StateMachine for Sum {
//! #     fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
//! #         while let Some((entry, reply)) = batch.next() {
//! #             self.0 += entry.command.len() as u64;
//! #             reply.extend_from_slice(&self.0.to_le_bytes());
//! #         }
//! #         Ok(())
//! #     }
//! #     fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}
//! # }
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
//! # let members = vec![Member::voter(NodeId(1), listener.local_addr()?.to_string())];
//! # let builder = Node::builder(NodeId(1), dir.path(), members).listener(listener);
//! // On every node:
//! let machine = Sessions::new(Sum::default(), SessionLimits::default());
//! let node = builder.start(machine)?;
//!
//! // A client, on any node or several in turn:
//! let mut session = Session::open([node.clone()], Duration::from_secs(10))?;
//! let answer = session.propose(b"hello")?; // Retried until the outcome is known; applied once.
//! assert_eq!(answer, 5u64.to_le_bytes());
//! session.close()?;
//! # node.shutdown()?;
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! The client may send a command of its session any number of times, to any nodes and in any order.
//! The command is applied once, and every attempt gets the first answer. [`Answer`] lists the other
//! outcomes. A [table](ringraft_session#answers) in `ringraft-session` says what each of them
//! means, and what the client should do.
//!
//! That small crate is all that a client in another process needs, if it reaches the nodes over a
//! protocol of your own: the server proposes the client's bytes unchanged, on a
//! [framed](crate::Node::framed) handle, and returns the reply.
//!
//! # Limits and eviction
//!
//! [`SessionLimits`] bounds the table. When the table is full, a new session evicts the least
//! recently used session. Long answers are evicted oldest first, and `expire_after` evicts idle
//! sessions. Order and age come from the index and the leader's timestamp in the log, and never
//! from a node's clock, so all nodes evict the same sessions. [`SessionMetrics`] counts the
//! evictions, and each is logged at `debug`.
//!
//! The effective limits come from the log ([`StateMachine::settings`]). A group begins with the
//! limits of its first leader. A node that is restarted with other limits than it had changes the
//! limits for the whole group, and so does [`Request::SetLimits`].
//!
//! # Locks that end with a session
//!
//! The wrapped machine can tie a part of its state to a session: a lock, a lease, a job.
//! [`Entry::session`] names the session of a command, and [`StateMachine::end_session`] is called
//! when it has ended. A [restore](crate::Builder::restore) ends all sessions of its backup.
//!
//! Idle sessions expire when the next command of any client is applied. So nothing expires in a
//! group without commands. A client that waits for a lock keeps its own session alive, and those
//! keep-alives are enough to expire the session of a lost holder. The holder of a lock acts only
//! while its [`SessionLease`] is valid, which needs [`SessionLimits::with_leases`].
//!
//! Raft thesis §6.3.

// This file connects the session table to the wrapped machine. `table.rs` has the table and its
// rules, `snapshot.rs` stores the table in snapshots and checkpoints, and `redo.rs` stores it with
// each batch. That code is replicated, and must be deterministic. `client/` has the clients, which
// share only the bytes of `ringraft-session` with it.
pub(crate) mod client;
mod long_answers;
mod redo;
mod snapshot;
mod table;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use storage::feed::FeedRecord;
use storage::lock::Mutex;

use crate::state_machine::call::release;
use crate::state_machine::changes::{Changes, damaged};
use crate::state_machine::forwarding::{self, BuiltIn};
use crate::state_machine::timers::Timers;
use crate::state_machine::{Batch, CapturedState, End, Entry, Service, SessionEnd, StateMachine};
use crate::state_machine::{CapturedDigest, CommandFilter, SessionExpiry};
use crate::state_machine::{Checkpoint, CheckpointFlush, DurableState, Kind, Lend};
use crate::types::{Index, StateDigest, Term};

pub use client::{Session, SessionError, SessionLease, SharedSession};
use redo::{LoggedBatch, RedoLog, redo};
#[doc(inline)]
pub use ringraft_session::{
    Answer, LeaseError, MAX_WINDOW, NUMBERED_BYTES, Request, Sequence, SequenceTracker,
    SessionLimits,
};
use snapshot::Captured;
use table::{Admission, AnswerSlot, Table};

/// Wraps a state machine so that it gets each command of a session exactly once: retries are
/// deduplicated, and so idempotent. See the [module](self).
///
/// Send all commands and queries through a session of this module, or through `ringraft-client`.
/// These clients put a [`Request`] header before each command and query, and decode each
/// [`Answer`]. [`Node::propose`](crate::Node::propose) and [`Node::read`](crate::Node::read) add no
/// header, so the node refuses them, except on a [framed](crate::Node::framed) handle.
///
/// Whether a group uses sessions is fixed at its first start. The data directory records it, and a
/// node refuses to start with the other kind of machine, since that would misread every command;
/// peers refuse each other for the same reason. (Directories written by older versions lack the
/// record.)
///
/// A [`Wrapper`](crate::machine::Wrapper) may be inside `Sessions` or around it. A wrapper around
/// it that implements [`StateMachine`] by hand hides the sessions from the node. The feed then
/// shows the headers of requests, [`Node::serve`](crate::Node::serve) adds no headers, commands
/// without a header are not refused, and sessions have no lease. The directory records such a group
/// as one without sessions, so its wrapper cannot become a `Wrapper` later.
///
/// The wrapped machine must answer session commands on every node, and the answer must depend only
/// on the state and the command, because every node stores it for retries. [`Entry::local`] is
/// therefore true for these commands on all nodes.
///
/// A wrapped machine that stores its state itself implements [`DurableState`], whose checkpoints
/// include the session table. Without that, each start restores the newest snapshot, or applies the
/// whole log again if there is none. The machine then has to recognise the entries that it has, and
/// write their replies again.
#[derive(Debug)]
#[doc(alias("exactly_once", "idempotent", "deduplication"))]
pub struct Sessions<S> {
    /// The wrapped machine.
    machine: S,
    table: Table,
    /// The limits that this node was started with. The effective limits are in the table.
    configured: SessionLimits,
    /// The index of the checkpoint that was loaded at the start, or 0. Only the stored changes
    /// after it are redone.
    loaded: Index,
    /// Records the table's inputs (`redo.rs`). Set only if the wrapped machine saves its changes
    /// with each batch.
    redo_log: Option<Box<RedoLog>>,
}

impl<S: StateMachine> Sessions<S> {
    /// Wraps `machine`.
    ///
    /// # Panics
    /// If a limit is out of the range that [`SessionLimits`] names.
    pub fn new(machine: S, limits: SessionLimits) -> Self {
        if let Err(what) = limits.check() {
            panic!("SessionLimits: {what}");
        }
        let table = Table::new(limits, SessionMetrics::default());
        table.publish_limits();
        Self {
            machine,
            table,
            configured: limits,
            loaded: 0,
            redo_log: None,
        }
    }

    /// Lets clients close the idle sessions that hold nothing, and answers retries after an expiry
    /// (`state_machine/holders.rs`). The wrapped machine has to call `Batch::set_holder`.
    #[cfg(feature = "typed")]
    pub(crate) fn with_holders(
        mut self,
        holders: Arc<crate::state_machine::holders::Holders>,
    ) -> Self {
        let shared = &self.table.metrics.0.expiry.holders;
        self.table.holders = Some(shared.get_or_init(|| holders).clone());
        self
    }

    /// A handle that reads this node's session counters from any thread. Take it before the machine
    /// is passed to the node.
    pub fn metrics(&self) -> SessionMetrics {
        self.table.metrics.clone()
    }

    /// The wrapped machine.
    pub fn machine(&self) -> &S {
        &self.machine
    }

    /// Replaces the table and the wrapped machine's state by the contents of a snapshot. The table
    /// comes first in the snapshot, and `restore` reads the rest. After an error the old table
    /// stays.
    fn read(
        &mut self,
        from: &mut dyn io::Read,
        restore: impl FnOnce(&mut S, &mut dyn io::Read) -> io::Result<()>,
    ) -> io::Result<()> {
        let table = snapshot::read(from, self.table.metrics.clone())?;
        restore(&mut self.machine, from)?;
        self.table = table;
        self.table.restore_holders();
        self.table.publish_limits();
        Ok(())
    }
}

/// Returns the header of `request`, followed by `rest`.
fn command(request: Request, rest: &[u8]) -> Vec<u8> {
    let mut command = Vec::new();
    request.encode(&mut command);
    command.extend_from_slice(rest);
    command
}

impl<S: StateMachine> StateMachine for Sessions<S> {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        BuiltIn::Sessions.admit_batch(self)?;
        let Some(log) = &mut self.redo_log else {
            return apply_filtered(&mut self.machine, &mut self.table, batch);
        };
        let mut logged = LoggedBatch::new(batch, log);
        apply_filtered(
            &mut self.machine,
            &mut self.table,
            &mut Batch::lent(&mut logged),
        )?;
        logged.finish_current();
        Ok(())
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        match Request::decode(query) {
            Some((Request::Plain, query)) => {
                self.machine.query(query, reply);
                Answer::finish_applied(reply);
            }
            _ => Answer::Malformed.encode(reply),
        }
    }

    fn publish_view(&mut self) -> io::Result<()> {
        self.machine.publish_view()
    }

    fn publish_first_view(&mut self) -> io::Result<bool> {
        self.machine.publish_first_view()
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let machine = self.machine.snapshot()?;
        let captured = Captured::of(&self.table);
        Ok(Box::new(move |to| {
            if let Err(error) = captured.write(to) {
                release(machine, &error);
                return Err(error);
            }
            machine(to)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.read(from, S::restore)
    }

    fn migrate(&mut self, version: u16, from: &mut dyn io::Read) -> io::Result<()> {
        self.read(from, |machine, from| machine.migrate(version, from))
    }

    /// Returns the wrapped machine's digest, combined with a digest of the table.
    fn digest(&self) -> io::Result<StateDigest> {
        let inner = self.machine.digest()?;
        let value = self.table.digest(inner.value);
        Ok(StateDigest { value, ..inner })
    }

    /// Leaves the table out. Its stored answers may come from different releases through snapshots,
    /// so their sizes can differ between sound nodes.
    fn capture_digest(&self) -> io::Result<CapturedDigest> {
        self.machine.capture_digest()
    }

    fn settings(&self) -> Vec<Vec<u8>> {
        BuiltIn::Sessions.report(self);
        let mut all = vec![command(Request::SetLimits(self.configured), &[])];
        let inner = self.machine.settings();
        all.extend(inner.iter().map(|inner| command(Request::Plain, inner)));
        all
    }

    fn housekeeping(&self) -> Vec<Vec<u8>> {
        let inner = self.machine.housekeeping();
        inner
            .iter()
            .map(|inner| command(Request::Plain, inner))
            .collect()
    }

    fn service(&self) -> Service {
        BuiltIn::Sessions.report(self);
        self.machine.service()
    }

    fn newest_version(&self) -> u16 {
        BuiltIn::Sessions.report(self);
        self.machine.newest_version()
    }

    fn version_in_force(&self) -> u16 {
        self.machine.version_in_force()
    }

    fn upgrade(&mut self, to: u16, at: Index) -> io::Result<()> {
        self.machine.upgrade(to, at)
    }

    fn open(&mut self) -> io::Result<Index> {
        self.machine.open()
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.machine.durable()?;
        Some(self)
    }

    fn kind(&self) -> Kind {
        Kind::Sessions
    }

    fn session_expiry(&self) -> Option<Arc<SessionExpiry>> {
        Some(self.table.metrics.0.expiry.clone())
    }

    fn command_filter(&self) -> Option<CommandFilter> {
        let filter = self.machine.command_filter()?;
        Some(CommandFilter {
            is_framed: true,
            ..filter
        })
    }

    fn new_term(&mut self, term: Term, at: Index, time_us: u64) {
        self.machine.new_term(term, at, time_us);
    }

    fn leader_start(&mut self, term: Term) {
        self.machine.leader_start(term);
    }

    fn leader_stop(&mut self, term: Term) {
        self.machine.leader_stop(term);
    }
}

/// The table is part of each checkpoint and of each batch's changes, so it is stored atomically
/// with the wrapped machine's state. Otherwise a crash could keep a command's effect and lose the
/// record of its number, and a retry would apply the command again.
impl<S: StateMachine> DurableState for Sessions<S> {
    fn save_checkpoint(
        &mut self,
        mut checkpoint: Checkpoint,
    ) -> io::Result<Option<CheckpointFlush>> {
        Captured::of(&self.table).write(&mut checkpoint.sessions)?;
        // The checkpoint has the whole table, so the inputs so far are no longer needed.
        if let Some(log) = &mut self.redo_log {
            **log = RedoLog::default();
        }
        let state = self.machine.durable().ok_or(io::ErrorKind::Unsupported)?;
        state.save_checkpoint(checkpoint)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let state = self.machine.durable().ok_or(io::ErrorKind::Unsupported)?;
        let checkpoint = state.load_checkpoint()?;
        if let Some(checkpoint) = &checkpoint {
            self.read(&mut &checkpoint.sessions[..], |_, _| Ok(()))?;
            self.loaded = checkpoint.index;
        }
        Ok(checkpoint)
    }

    fn save_changes(&mut self, index: Index, changes: &[u8]) -> io::Result<()> {
        let state = self.machine.durable().ok_or(io::ErrorKind::Unsupported)?;
        let log = self.redo_log.as_mut();
        state.save_changes(index, log.map_or(changes, |log| log.complete(changes)))
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        let state = self.machine.durable().ok_or(io::ErrorKind::Unsupported)?;
        let stored = state.load_changes()?;
        if let Some(stored) = &stored {
            for changes in Changes::after(self.loaded, stored)? {
                redo(&mut self.table, changes.sessions).ok_or_else(damaged)?;
            }
            self.redo_log = Some(Box::new(RedoLog::new(&self.table)));
        }
        Ok(stored)
    }
}

/// Applies a batch to `machine` through a [`SessionFilter`]. This function is not generic, so the
/// filter is compiled in this crate, where the table's code can be inlined into it.
fn apply_filtered(
    machine: &mut dyn StateMachine,
    table: &mut Table,
    batch: &mut Batch<'_>,
) -> io::Result<()> {
    match batch.records() {
        Some(records) => SessionFilter::new(records, table).apply(machine),
        None => SessionFilter::new(batch, table).apply(machine),
    }
}

/// The batch that the wrapped machine sees. For each entry of the outer batch it asks the table,
/// and passes on only the commands that are to be applied, without their headers. It stores the
/// answer to a command when the machine asks for the next one.
///
/// The machine must learn that a session has ended before it applies the next command, but it
/// cannot be called while it is inside `apply`. So the filter ends the batch early. For example,
/// entry 7 is a command of session B that asks for a lock, and its log time expires session A,
/// which holds that lock:
///
/// 1. `advance` admits entry 7, finds that A has ended, and returns false. The machine's `apply`
///    returns.
/// 2. The filter calls `end_session` for A, which frees the lock.
/// 3. The filter calls `apply` again. That batch begins with the *held* command of entry 7, and B
///    gets the lock.
struct SessionFilter<'a, L> {
    /// The node's batch, whose commands still have their headers.
    outer: &'a mut L,
    table: &'a mut Table,
    /// The command that the wrapped machine is applying: the length of its header, and the place
    /// for its answer in the table. A plain command or a timer has no such place.
    current: Option<(usize, Option<AnswerSlot>)>,
    /// The current command is held: the table has admitted it, and the next `advance` passes it on.
    is_held: bool,
}

impl<'a, L: Lend> SessionFilter<'a, L> {
    fn new(outer: &'a mut L, table: &'a mut Table) -> Self {
        Self {
            outer,
            table,
            current: None,
            is_held: false,
        }
    }

    /// Lets `machine` apply the whole outer batch, in one more call for each entry that ends
    /// sessions.
    fn apply(&mut self, machine: &mut dyn StateMachine) -> io::Result<()> {
        loop {
            machine.apply(&mut Batch::lent(self))?;
            if self.is_held {
                return Err(io::Error::other(
                    "apply returned before the batch was empty",
                ));
            }
            if self.table.ended.is_empty() {
                self.finish_current();
                self.table.publish_holders();
                return Ok(());
            }
            self.end_sessions(machine)?;
            self.is_held = self.current.is_some();
        }
    }

    /// Stores the answer that the wrapped machine has written for the current command, and then
    /// marks the reply as `Applied`.
    #[inline(always)]
    fn finish_current(&mut self) {
        if let Some((_, slot)) = &self.current {
            let (_, reply) = self.outer.current();
            if let Some(slot) = slot {
                self.table.store_answer(slot, reply);
            }
            Answer::finish_applied(reply);
        }
    }

    /// Tells the wrapped machine and the feed's subscribers which sessions have ended at the
    /// current entry.
    fn end_sessions(&mut self, machine: &mut dyn StateMachine) -> io::Result<()> {
        let (
            Entry {
                index,
                term,
                time_us,
                timer,
                ..
            },
            _,
        ) = self.outer.current();
        let mut firing = timer;
        for session in self.table.ended.drain(..) {
            self.outer
                .add_feed_record(FeedRecord::SessionEnded(session));
            let mut end = SessionEnd {
                session,
                index,
                term,
                time_us,
                batch: self.outer,
                firing: &mut firing,
                has_reached_app: false,
            };
            forwarding::end_session(machine, &mut end)?;
        }
        // The entry fires a timer, and `end_session` has just cancelled or moved that timer. So the
        // timer must not fire.
        if firing != timer {
            self.outer.add_feed_record(FeedRecord::Skipped);
            self.current = None;
        }
        Ok(())
    }
}

impl<L: Lend> Lend for SessionFilter<'_, L> {
    fn advance(&mut self) -> bool {
        if !self.table.ended.is_empty() {
            // The wrapped machine has to learn of the ended sessions first.
            return false;
        }
        if std::mem::take(&mut self.is_held) {
            debug_assert!(self.current.is_some(), "no command is held");
            return true;
        }
        self.finish_current();
        while self.outer.advance() {
            // The fast path: the entry is the next command of the same session.
            if let Some((_, Some(slot))) = &mut self.current
                && self.table.admit_successor(slot, &self.outer.current().0)
            {
                return true;
            }
            let (entry, reply) = self.outer.current();
            let timer = || entry.timer.map(|_| entry.command);
            // Plain commands and timers belong to no session. Only their log time affects the
            // table.
            let plain = Request::plain_command(entry.command).filter(|_| !entry.is_claim);
            self.current = if let Some(command) = plain.or_else(timer) {
                let offset = entry.command.len() - command.len();
                self.table.expire(entry.time_us);
                Some((offset, None))
            } else {
                match self.table.admit(&entry, reply) {
                    Admission::Answered => None,
                    Admission::Skipped => {
                        self.outer.add_feed_record(FeedRecord::Skipped);
                        None
                    }
                    Admission::Apply(offset, slot) => Some((offset, Some(slot))),
                }
            };
            if !self.table.ended.is_empty() {
                return false;
            }
            if self.current.is_some() {
                return true;
            }
        }
        self.current = None;
        false
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        let (offset, slot) = self.current.expect("advance found a command");
        let (entry, reply) = self.outer.current();
        let inner = Entry {
            // Every node stores the answer to a session's command, because the retry may come to
            // any node. So the machine has to write the answer even where no client waits.
            local: entry.local || slot.is_some(),
            session: slot.map(|slot| slot.session),
            command: &entry.command[offset..],
            ..entry
        };
        (inner, reply)
    }

    fn add_feed_record(&mut self, feed_record: FeedRecord<'_>) {
        self.outer.add_feed_record(feed_record);
    }

    fn end(&mut self, end: End) {
        self.outer.end(end);
    }

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        self.outer.timers()
    }

    fn first_timer_set(&mut self) {
        self.outer.first_timer_set();
    }

    #[cfg(feature = "typed")]
    fn set_holder(&mut self, is_holder: bool) {
        if let Some((_, Some(slot))) = &self.current {
            self.table.set_holder(slot, is_holder);
        }
    }
}

/// Reads this node's session counters from any thread. Clones read the same counters.
#[derive(Clone, Debug, Default)]
pub struct SessionMetrics(Arc<Gauges>);

/// The values behind [`SessionStatus`]. The apply stage writes them.
#[derive(Debug, Default)]
struct Gauges {
    sessions: AtomicU64,
    long_bytes: AtomicU64,
    opened: AtomicU64,
    evicted: AtomicU64,
    repeated: AtomicU64,
    refused: AtomicU64,
    limits: Mutex<SessionLimits>,
    /// The effective expiry, for the keep-alives and leases of this node's clients: see
    /// [`StateMachine::session_expiry`].
    expiry: Arc<SessionExpiry>,
}

/// The values of [`SessionMetrics`] at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SessionStatus {
    /// Open sessions.
    pub sessions: u64,
    /// Bytes of stored answers longer than 22 bytes.
    pub long_bytes: u64,
    /// Sessions opened since the group's bootstrap.
    pub opened: u64,
    /// Sessions evicted since the group's bootstrap, because the table was full or they had
    /// expired.
    pub evicted: u64,
    /// Retries answered with the stored first answer, since this node started.
    pub repeated: u64,
    /// Commands answered `TooOld`, `TooFar`, `NotKept`, `NotOwner` or `Expired`, or out of order,
    /// since this node started.
    pub refused: u64,
    /// The effective limits. They can differ from the limits that this node was started with.
    pub limits: SessionLimits,
}

impl SessionMetrics {
    /// The current values.
    pub fn status(&self) -> SessionStatus {
        let of = |number: &AtomicU64| number.load(Ordering::Relaxed);
        SessionStatus {
            sessions: of(&self.0.sessions),
            long_bytes: of(&self.0.long_bytes),
            opened: of(&self.0.opened),
            evicted: of(&self.0.evicted),
            repeated: of(&self.0.repeated),
            refused: of(&self.0.refused),
            limits: *self.0.limits.lock(),
        }
    }

    fn set(&self, sessions: u64, long_bytes: u64, opened: u64, evicted: u64) {
        self.0.sessions.store(sessions, Ordering::Relaxed);
        self.0.long_bytes.store(long_bytes, Ordering::Relaxed);
        self.0.opened.store(opened, Ordering::Relaxed);
        self.0.evicted.store(evicted, Ordering::Relaxed);
    }

    fn set_limits(&self, limits: SessionLimits) {
        *self.0.limits.lock() = limits;
        self.0.expiry.set(&limits);
    }

    fn add_repeated(&self) {
        self.0.repeated.fetch_add(1, Ordering::Relaxed);
    }

    fn add_refused(&self) {
        self.0.refused.fetch_add(1, Ordering::Relaxed);
    }
}
