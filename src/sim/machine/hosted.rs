//! An embedder's state machine on a simulated node.
//!
//! ```text
//! command    operation: u64 │ the embedder's command
//! snapshot   hash: u64 │ the embedder's snapshot
//! ```
//!
//! The hash covers all commands and replies so far, so that nodes whose replies differ are found at
//! once. Every node writes every reply for that: to the embedder, each command is `local`.

use std::fmt;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use storage::feed::FeedRecord;

use crate::sim::file::File;
use crate::sim::machine::model::op_of;
use crate::sim::machine::reference::{Effect, SharedReference};
use crate::sim::rng::{digest, mix};
use crate::state_machine::changes::Changes;
use crate::state_machine::forwarding::{self, Reached};
use crate::state_machine::timers::Timers;
use crate::state_machine::version::upgrade;
use crate::state_machine::{
    Batch, CapturedDigest, CapturedState, Checkpoint, CheckpointFlush, DurableState, End, Entry,
    Lend, StateMachine,
};
use crate::types::{Index, NodeId, StateDigest, Term};

/// The number of the operation in front of each command.
const OP_BYTES: usize = 8;

/// Tells what is wrong with a state, if anything is.
pub(crate) type Invariant<M> = Arc<dyn Fn(&M) -> Result<(), String> + Send + Sync>;

/// The environment that a simulated node gives to its state machine.
pub(crate) struct Surroundings {
    /// The id of the node.
    pub(crate) node: NodeId,
    /// Makes the next command panic.
    pub(crate) panics: Arc<AtomicBool>,
    pub(crate) reference: SharedReference,
    pub(crate) file: File,
}

pub(crate) struct HostedMachine<M> {
    machine: M,
    invariants: Vec<Invariant<M>>,
    surroundings: Surroundings,
    /// Hash of all commands and replies.
    value: u64,
    applied: Index,
    /// The snapshot that was restored last, until it is compared with the next one.
    restored: Option<Vec<u8>>,
    /// This machine hides the embedder's from the node, so it checks the wrappers itself.
    reached: Option<Reached>,
}

impl<M: StateMachine> HostedMachine<M> {
    pub(crate) fn new(
        machine: M,
        invariants: Vec<Invariant<M>>,
        surroundings: Surroundings,
    ) -> Self {
        let reached = forwarding::check(&machine).unwrap_or_else(|error| panic!("{error}"));
        Self {
            reached: Some(reached),
            machine,
            invariants,
            surroundings,
            value: 0,
            applied: 0,
            restored: None,
        }
    }

    /// `after`: what has just happened to the state.
    fn check(&self, after: impl fmt::Display) {
        for invariant in &self.invariants {
            if let Err(what) = invariant(&self.machine) {
                let node = self.surroundings.node;
                self.surroundings.reference.lock().report_as(
                    "invariant of the state machine",
                    format!("node {node}, after {after}: {what}"),
                );
            }
        }
    }

    /// The state on disk is that after this entry.
    fn resume(&mut self, index: Index) {
        self.value = self.surroundings.reference.lock().value_at(index);
        if index > 0 {
            self.check(format_args!("it has opened its state at index {index}"));
        }
    }

    /// Takes the restored snapshot again: what is missing in one of the two methods would show much
    /// later.
    fn check_restored(&mut self) -> io::Result<()> {
        let Some(restored) = self.restored.take() else {
            return Ok(());
        };
        if compares_captures(&self.machine) {
            return Ok(());
        }
        let mut bytes = Vec::new();
        self.machine.snapshot()?(&mut bytes)?;
        if bytes != restored {
            let node = self.surroundings.node;
            self.surroundings.reference.lock().report_as(
                "a restored snapshot is the whole state",
                format!("node {node} restores a snapshot, and the next one has other bytes"),
            );
        }
        Ok(())
    }
}

/// Whether the states of a machine are compared by captured digests (`world/states.rs`). The bytes
/// of its snapshots may then depend on the order of a hash map.
pub(crate) fn compares_captures(machine: &dyn StateMachine) -> bool {
    machine.capture_digest().is_ok()
}

/// The last entry of a state on disk, by the index of its checkpoint and its stored changes.
pub(crate) fn last_in(checkpoint: Index, stored: Option<&[Vec<u8>]>) -> io::Result<Index> {
    let changes = Changes::after(checkpoint, stored.unwrap_or_default())?;
    Ok(changes.last().map_or(checkpoint, |it| it.span.last))
}

/// Applies the first entry of a term. All nodes run the same code, so its newest version of the
/// commands is effective before the first command, as in a new group.
pub(crate) fn begin_term(machine: &mut dyn StateMachine, term: Term, at: Index, time_us: u64) {
    machine.new_term(term, at, time_us);
    if at == 1 {
        let newest = machine.newest_version();
        upgrade(machine, newest, at).expect("the state machine upgrades");
    }
}

/// The batch that the embedder's machine sees.
struct HostedBatch<'a, 'b> {
    batch: &'a mut Batch<'b>,
    surroundings: &'a Surroundings,
    value: &'a mut u64,
    applied: &'a mut Index,
    /// A command was taken, and its effect is not reported yet.
    is_open: bool,
}

impl HostedBatch<'_, '_> {
    /// Reports the effect of the current command to the recorder around this machine.
    fn finish_current(&mut self) {
        if !std::mem::take(&mut self.is_open) {
            return;
        }
        let (entry, reply) = self.batch.current();
        *self.value = mix(*self.value ^ digest(entry.command) ^ digest(reply).rotate_left(1));
        *self.applied = entry.index;
        self.surroundings.reference.lock().effect = Some(Effect {
            op: op_of(entry.command),
            value: *self.value,
            wrote: None,
        });
    }
}

impl Lend for HostedBatch<'_, '_> {
    fn advance(&mut self) -> bool {
        self.finish_current();
        if !self.batch.advance() {
            return false;
        }
        if self.surroundings.panics.swap(false, Ordering::Relaxed) {
            // Unwinds like a panic, but prints nothing.
            resume_unwind(Box::new("injected panic of the simulated state machine"));
        }
        self.is_open = true;
        let surroundings = self.surroundings;
        let (entry, _) = self.current();
        surroundings.reference.lock().keep_command(&entry);
        true
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        let (entry, reply) = self.batch.current();
        let command = entry.command.get(OP_BYTES..).unwrap_or_default();
        let entry = Entry {
            command,
            local: true,
            // The id of a session is the index at which it was opened, so that drawn commands can
            // name it.
            opening: 0,
            is_claim: false,
            ..entry
        };
        (entry, reply)
    }

    fn end(&mut self, end: End) {
        self.batch.end(end);
    }

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        self.batch.timers()
    }

    fn add_feed_record(&mut self, feed_record: FeedRecord<'_>) {
        self.batch.add_feed_record(feed_record);
    }

    fn first_timer_set(&mut self) {
        self.batch.first_timer_set();
    }
}

impl<M: StateMachine> DurableState for HostedMachine<M> {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let state = self.machine.durable().ok_or(io::ErrorKind::Unsupported)?;
        let flush = state.save_checkpoint(checkpoint)?;
        self.check_restored().map(|()| flush)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let checkpoint = self
            .machine
            .durable()
            .ok_or(io::ErrorKind::Unsupported)?
            .load_checkpoint()?;
        self.applied = checkpoint.as_ref().map_or(0, Checkpoint::index);
        Ok(checkpoint)
    }

    fn save_changes(&mut self, index: Index, changes: &[u8]) -> io::Result<()> {
        let state = self.machine.durable().ok_or(io::ErrorKind::Unsupported)?;
        state.save_changes(index, changes)
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        let Some(state) = self.machine.durable() else {
            return Ok(None);
        };
        let stored = state.load_changes()?;
        self.resume(last_in(self.applied, stored.as_deref())?);
        Ok(stored)
    }
}

impl<M: StateMachine> StateMachine for HostedMachine<M> {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.restored = None;
        let mut hosted = HostedBatch {
            batch,
            surroundings: &self.surroundings,
            value: &mut self.value,
            applied: &mut self.applied,
            is_open: false,
        };
        forwarding::apply(
            &mut self.machine,
            &mut Batch::lent(&mut hosted),
            &mut self.reached,
        )?;
        hosted.finish_current();
        self.check(format_args!("index {}", self.applied));
        Ok(())
    }

    fn open(&mut self) -> io::Result<Index> {
        self.machine.open().inspect(|index| self.resume(*index))
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.machine.durable()?;
        Some(self)
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.machine.query(query, reply);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (value, state) = (self.value, self.machine.snapshot()?);
        Ok(Box::new(move |out| {
            out.write_all(&value.to_le_bytes())?;
            state(out)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut value = [0; 8];
        from.read_exact(&mut value)?;
        self.value = u64::from_le_bytes(value);
        let mut state = Vec::new();
        from.read_to_end(&mut state)?;
        self.machine.restore(&mut state.as_slice())?;
        self.check("a snapshot was restored");
        self.restored = Some(state);
        if self.machine.durable().is_none() {
            self.check_restored()?; // Otherwise a checkpoint comes first.
        }
        self.surroundings.reference.lock().effect = Some(Effect {
            op: None,
            value: self.value,
            wrote: None,
        });
        Ok(())
    }

    fn digest(&self) -> io::Result<StateDigest> {
        self.machine.digest()
    }

    fn capture_digest(&self) -> io::Result<CapturedDigest> {
        self.machine.capture_digest()
    }

    fn new_term(&mut self, term: Term, at: Index, time_us: u64) {
        begin_term(&mut self.machine, term, at, time_us);
        self.check(format_args!("index {at}"));
    }

    fn leader_start(&mut self, term: Term) {
        self.machine.leader_start(term);
    }

    fn leader_stop(&mut self, term: Term) {
        self.machine.leader_stop(term);
    }
}
