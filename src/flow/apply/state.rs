//! The state machine and its position in the log. Only this file calls the machine with entries,
//! and moves the position.
//!
//! A state on disk may be ahead of the log at the start (`runtime/group/restore.rs`). The entries
//! in this *gap* are passed over. Once the log has reached the state:
//!
//! - The last entry of the state is compared with the group's entry. No read is answered before.
//! - The consensus stage supplies the members, which may have changed in the gap. That stage also
//!   knows the members of a snapshot that has replaced a part of the gap.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use storage::entries::EntryReader;
use storage::record::{Header, skipped_session};
use storage::{Dir, Membership, Reader, SnapshotMeta, StorageError};

use crate::entry::{
    KIND_CLAIM, KIND_COMMAND, KIND_MEMBERSHIP, KIND_QUERY, KIND_RESTORED, KIND_SKIPPED,
    KIND_SKIPPED_TIMER, KIND_TERM_START, KIND_TIMER, KIND_VERSION,
};
use crate::error::{ChangeError, Fault, StateMachineError, StateMachineFailure};
use crate::flow::apply::held_replies::{HeldReplies, KEEP_REPLY_BYTES};
use crate::flow::apply::settings::{CommandList, ONE_EMPTY_COMMAND, OwnSettings};
use crate::flow::links::context::{Context, StartState};
use crate::flow::links::gap::Gap;
use crate::flow::links::shared::Shared;
use crate::flow::links::shared::watermarks::Watermarks;
use crate::flow::links::writers::ApplyWriter;
use crate::life_cycle::members::is_taken_back;
use crate::request::failure::Failure;
use crate::request::token::Token;
use crate::state_machine::call::{EndSessionPanic, attempt};
use crate::state_machine::command_list::encode;
use crate::state_machine::forwarding::{self, Reached};
use crate::state_machine::timers::Timers;
use crate::state_machine::version::upgrade;
use crate::state_machine::{Batch, Effects, End, EntryStamp, Kind, StateMachine};
use crate::types::Index;

/// Capacity of the reply buffer after a long reply.
const FIRST_REPLY_BYTES: usize = 4 << 10;

pub(super) struct State {
    /// `None` while the background worker restores a snapshot into the machine.
    machine: Option<Box<dyn StateMachine>>,
    /// Keeps the directory locked: the state machine may still read entries when the append stage
    /// has closed the log.
    _lock: Arc<dyn Send + Sync>,
    reader: Reader,
    /// The state contains everything up to this index.
    applied: Index,
    /// The stamp of that entry. Its term is 0 if the log does not hold the entry.
    stamp: EntryStamp,
    /// The members as of that entry.
    membership: Arc<Membership>,
    /// Set until the log has reached a state that started ahead of the log.
    gap: Option<Arc<Gap>>,
    /// The machine's own files have the entries up to here, which are applied again. No snapshot or
    /// digest is taken before.
    replays_to: Index,
    effects: Effects,
    reply: Vec<u8>,
    writer: ApplyWriter,
    /// For the check of wrappers at the first batch.
    reached: Option<Reached>,
}

impl State {
    pub(super) fn new<D: Dir>(
        context: &Context<'_, D>,
        machine: Box<dyn StateMachine>,
        start: StartState,
        writer: ApplyWriter,
    ) -> Self {
        let (meta, mut known) = (start.meta, context.member.memberships.iter());
        let known = known.find(|known| ***known == meta.membership).cloned();
        let (term, time_us) = (meta.term, meta.time_us);
        Self {
            machine: Some(machine),
            _lock: context.log.hold_lock(),
            reader: context.log.reader(),
            applied: meta.index,
            stamp: EntryStamp { term, time_us },
            membership: known.unwrap_or_else(|| Arc::new(meta.membership)),
            gap: start.gap,
            replays_to: start.replays_to,
            effects: Effects {
                timers: start.timers,
                feed: start.feed,
                timer_entries: 0,
            },
            reply: Vec::new(),
            writer,
            reached: Some(start.reached),
        }
    }

    pub(super) fn has_machine(&self) -> bool {
        self.machine.is_some()
    }

    pub(super) fn writer(&self) -> &ApplyWriter {
        &self.writer
    }

    pub(super) fn reader(&self) -> &Reader {
        &self.reader
    }

    pub(super) fn applied(&self) -> Index {
        self.applied
    }

    pub(super) fn stamp(&self) -> EntryStamp {
        self.stamp
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The last entry in the machine's own files, or else the last applied entry.
    pub(super) fn contained(&self) -> Index {
        self.applied.max(self.replays_to)
    }

    /// Whether other nodes have this state after the same entry. Before the first entry each node
    /// has its own settings.
    pub(super) fn is_comparable(&self) -> bool {
        self.applied >= self.contained().max(1)
    }

    pub(super) fn machine(&self) -> &dyn StateMachine {
        self.machine.as_deref().expect("it is not being restored")
    }

    pub(super) fn effects(&self) -> &Effects {
        &self.effects
    }

    pub(super) fn effects_mut(&mut self) -> &mut Effects {
        &mut self.effects
    }

    /// Calls the machine's method `name`. An error or a panic is a fault.
    pub(super) fn call<T>(
        &mut self,
        name: &'static str,
        run: impl FnOnce(&mut dyn StateMachine) -> io::Result<T>,
    ) -> Result<T, Fault> {
        let machine = here(&mut self.machine);
        attempt(|| run(machine)).map_err(|failure| machine_fault(name, self.applied, failure))
    }

    /// Like [`call`](Self::call), for a method whose result is no reason for a fault.
    pub(super) fn guard<T>(
        &mut self,
        name: &'static str,
        run: impl FnOnce(&mut dyn StateMachine) -> T,
    ) -> Result<T, Fault> {
        self.call(name, |machine| Ok(run(machine)))
    }

    /// Returns the machine's answer, or its panic.
    pub(super) fn query(&mut self, query: &[u8]) -> std::thread::Result<&[u8]> {
        let (machine, reply) = (here(&mut self.machine), &mut self.reply);
        reply.clear();
        catch_unwind(AssertUnwindSafe(|| machine.query(query, reply)))?;
        Ok(reply)
    }

    /// Gives the next commands of `entries` to the machine, as one batch. Returns the reason if the
    /// machine has ended the batch.
    pub(super) fn apply_commands(
        &mut self,
        shared: &Shared,
        entries: &mut EntryReader<'_>,
        mut held: Option<&mut HeldReplies>,
    ) -> Result<Option<End>, Fault> {
        let on_first_timer = || shared.exports.record_use_of_timers(shared.ids());
        let mut batch = Batch::new(
            entries.clone(),
            &mut self.reply,
            &shared.requests.table,
            shared.identity.proposer,
            &mut self.effects,
            &on_first_timer,
        );
        let machine = here(&mut self.machine);
        let mut apply = |batch: &mut Batch<'_>| apply_batch(machine, batch, &mut self.reached);
        let outcome = match &mut held {
            Some(held) => apply(&mut Batch::lent(&mut held.around(&mut batch))),
            None => apply(&mut batch),
        };
        let taken = batch.taken();
        let at = if taken == 0 { self.applied + 1 } else { taken };
        outcome.map_err(|failure| machine_fault("apply", at, failure))?;
        let end = match held {
            Some(held) => held.finish(batch),
            None => batch.finish(),
        };
        entries.skip_to(taken);
        if entries.next_kind().is_some_and(is_command) && end.is_none() {
            let failure = StateMachineFailure::CommandsLeft;
            return Err(machine_fault("apply", entries.header().index, failure));
        }
        self.advance(entries.header());
        Ok(end)
    }

    /// Applies an entry that the machine does not get as a command.
    pub(super) fn apply_other(
        &mut self,
        shared: &Shared,
        header: &Header,
        payload: &[u8],
        settings: &OwnSettings,
    ) -> Result<(), Fault> {
        let (index, term, time_us) = (header.index, header.term, header.time_us);
        match header.kind {
            KIND_TERM_START => {
                if index == 1 {
                    self.apply_list(shared, header, settings.initial(payload))?;
                }
                self.advance(header); // So a fault names this entry.
                self.guard("new_term", |machine| machine.new_term(term, index, time_us))?;
                // Every entry of an earlier term that is in the log is applied by now.
                shared.requests.table.fail_dropped_before(term);
            }
            KIND_RESTORED if shared.identity.machine.kind == Kind::Sessions as u16 => {
                let claim = Header {
                    kind: KIND_CLAIM,
                    ..*header
                };
                self.apply_list(shared, &claim, ONE_EMPTY_COMMAND)?;
            }
            KIND_SKIPPED
                if shared.identity.machine.kind == Kind::Sessions as u16
                    && let Some(session) = skipped_session(header) =>
            {
                let claim = Header {
                    kind: KIND_CLAIM,
                    ..*header
                };
                let list = encode([&session.to_le_bytes()[..]].into_iter());
                self.apply_list(shared, &claim, &list)?;
            }
            KIND_QUERY | KIND_SKIPPED | KIND_RESTORED => {}
            KIND_SKIPPED_TIMER => _ = self.effects.timers.fire(header.token, time_us),
            KIND_MEMBERSHIP => self.apply_membership(shared, header, payload)?,
            KIND_VERSION => self.apply_version(shared, index, payload)?,
            kind => return Err(Fault::UnknownEntry { index, kind }),
        }
        self.advance(header);
        Ok(())
    }

    fn advance(&mut self, last: &Header) {
        debug_assert!(self.applied <= last.index, "entry {} again", last.index);
        self.applied = last.index;
        self.stamp = EntryStamp::of(last);
    }

    /// Gives a list of commands to the machine, all as this entry.
    fn apply_list(&mut self, shared: &Shared, header: &Header, list: &[u8]) -> Result<(), Fault> {
        let mut commands = CommandList::new(*header, list, &mut self.effects, shared);
        let failed = |failure| machine_fault("apply", header.index, failure);
        while !commands.is_empty() {
            let machine = here(&mut self.machine);
            apply_batch(machine, &mut Batch::lent(&mut commands), &mut self.reached)
                .map_err(failed)?;
            if !commands.resume() && !commands.is_empty() {
                return Err(failed(StateMachineFailure::CommandsLeft));
            }
        }
        Ok(())
    }

    /// Notes the members for the next snapshot, and answers the request for a change that ends
    /// here, if the request was made on this node.
    fn apply_membership(
        &mut self,
        shared: &Shared,
        header: &Header,
        payload: &[u8],
    ) -> Result<(), Fault> {
        let Header { index, kind, .. } = *header;
        let membership = Membership::of_entry(index, payload)
            .map_err(|_| Fault::UnknownEntry { index, kind })?;
        // Mostly these are the effective members, and one copy serves both stages.
        let effective = Some(shared.report.members.get()).filter(|it| **it == membership);
        let membership = effective.unwrap_or_else(|| Arc::new(membership));
        let before = std::mem::replace(&mut self.membership, membership);
        if header.proposer == shared.identity.proposer && header.token != 0 {
            let outcome = if is_taken_back(&before, &self.membership) {
                Err(Failure::NotChanged(ChangeError::TakenBack))
            } else {
                Ok(index)
            };
            shared
                .requests
                .table
                .complete(Token(header.token), outcome, &[]);
        }
        Ok(())
    }

    /// Upgrades the state machine, or stops a node whose code lacks the version
    /// (`consensus/version.rs`).
    #[cold]
    fn apply_version(
        &mut self,
        shared: &Shared,
        index: Index,
        payload: &[u8],
    ) -> Result<(), Fault> {
        let Ok(version) = payload.try_into().map(u16::from_le_bytes) else {
            let kind = KIND_VERSION;
            return Err(Fault::UnknownEntry { index, kind });
        };
        let versions = &shared.apply.versions;
        if version <= versions.effective() {
            return Ok(());
        }
        if version > versions.newest {
            return Err(Fault::TooOld { index, version });
        }
        attempt(|| upgrade(here(&mut self.machine), version, index))
            .map_err(|failure| machine_fault("upgrade", index, failure))?;
        versions.set_effective(&self.writer, version);
        let (node, group) = shared.ids();
        tracing::info!(
            node,
            group,
            index,
            version,
            "version of the commands raised"
        );
        Ok(())
    }

    /// Covers the applied entries with blocks of feed records.
    pub(super) fn write_feed_records(&mut self) -> Result<(), StorageError> {
        let stamp_of = |index| {
            // A state that is ahead of the log has entries without a known stamp.
            if index == self.applied && self.stamp.term > 0 {
                self.stamp.hash()
            } else {
                stamp_in(&self.reader, index).map_or(0, EntryStamp::hash)
            }
        };
        self.effects.feed.check()?;
        self.effects.feed.write(self.applied, stamp_of)
    }

    /// Ends the gap if the log, which is committed and written up to `target`, has reached the
    /// state. Returns whether the gap has ended now.
    pub(super) fn close_gap(&mut self, target: Index) -> Result<bool, Fault> {
        let Some(gap) = self.gap.take_if(|gap| gap.last <= target) else {
            return Ok(false);
        };
        // Without members no snapshot is captured.
        self.membership = gap.members.get().cloned().unwrap_or_default();
        // A snapshot that ends with this very entry leaves nothing to compare.
        match stamp_in(&self.reader, gap.last).zip(gap.stamp) {
            Some((committed, own)) if committed != own => {
                Err(Fault::ForeignState { applied: gap.last })
            }
            _ => Ok(true),
        }
    }

    /// Whether the last entry of the state has still to be compared with the log.
    pub(super) fn is_unverified(&self) -> bool {
        self.gap.as_ref().is_some_and(|gap| gap.stamp.is_some())
    }

    /// The index of the snapshot that replaces the state, if the state is behind that snapshot.
    pub(super) fn next_restore(&self, watermarks: &Watermarks) -> Option<Index> {
        let restore = watermarks.restore.get();
        (restore > self.applied).then_some(restore)
    }

    /// Gives up the machine, for a restore.
    pub(super) fn lend_machine(&mut self) -> Box<dyn StateMachine> {
        self.machine.take().expect("there is one restore at a time")
    }

    pub(super) fn return_machine(&mut self, machine: Box<dyn StateMachine>) {
        self.machine = Some(machine);
    }

    /// The machine has restored a snapshot.
    pub(super) fn restored(&mut self, meta: SnapshotMeta, timers: Timers) {
        let (index, term, time_us) = (meta.index, meta.term, meta.time_us);
        debug_assert!(self.applied < index, "snapshot {index} is behind the state");
        self.applied = index;
        self.stamp = EntryStamp { term, time_us };
        self.membership = Arc::new(meta.membership);
        self.gap = None;
        self.replays_to = 0;
        self.effects.timers = timers;
        self.effects.feed.skip_through(index);
    }

    pub(super) fn shrink_buffer(&mut self) {
        if self.reply.capacity() > KEEP_REPLY_BYTES {
            self.reply = Vec::with_capacity(FIRST_REPLY_BYTES);
        }
    }
}

/// Whether the machine gets entries of this kind in a batch.
pub(super) fn is_command(kind: u8) -> bool {
    matches!(kind, KIND_COMMAND | KIND_TIMER | KIND_CLAIM)
}

/// The stamp of an entry; `None` if the log does not hold the entry.
pub(crate) fn stamp_in(reader: &Reader, index: Index) -> Option<EntryStamp> {
    let slice = reader.slice(index, index, u64::MAX)?;
    let header = slice.records().next()?.header;
    Some(EntryStamp::of(&header))
}

/// The machine, in the parts of a turn that run only while this stage has the machine.
fn here(machine: &mut Option<Box<dyn StateMachine>>) -> &mut dyn StateMachine {
    machine
        .as_deref_mut()
        .expect("nothing is applied or read while the background worker has the machine")
}

#[inline]
fn apply_batch(
    machine: &mut dyn StateMachine,
    batch: &mut Batch<'_>,
    reached: &mut Option<Reached>,
) -> Result<(), StateMachineFailure> {
    attempt(|| forwarding::apply(machine, batch, reached))
}

pub(super) fn machine_fault(
    call: &'static str,
    index: Index,
    failure: StateMachineFailure,
) -> Fault {
    if let StateMachineFailure::Error(error) = &failure
        && let Some(panic) = error
            .get_ref()
            .and_then(|it| it.downcast_ref::<EndSessionPanic>())
    {
        let failure = StateMachineFailure::Panic(panic.message.clone());
        return Fault::StateMachine(StateMachineError {
            session: Some(panic.session),
            ..StateMachineError::new("end_session", index, failure)
        });
    }
    Fault::StateMachine(StateMachineError::new(call, index, failure))
}
