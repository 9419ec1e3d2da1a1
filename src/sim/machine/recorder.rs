//! The state machine of a simulated node: wraps a [`ModelMachine`] and compares everything it does
//! with the reference.
//!
//! The first node that applies an index adds it to the [reference history](super::reference). All
//! others, and the same node after a restart, must match it: the entry, its effect on the state,
//! and the answer. [`Sessions`] may sit between recorder and model. It answers some entries itself,
//! and those answers must match as well.

use std::io::{self, Read as _};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, MutexGuard};

use storage::feed::FeedRecord;
use storage::lock::Mutex;

use crate::session::{Answer, Request, Sessions};
use crate::sim::file::File;
use crate::sim::machine::hosted::compares_captures;
use crate::sim::machine::hosted::{Surroundings, last_in};
use crate::sim::machine::model::{ModelMachine, op_of};
use crate::sim::machine::reference::{
    Applied, NO_REQUEST, SESSION_REQUEST, SharedReference, TIMER, UNREADABLE,
};
use crate::sim::machine::timers::change_at;
use crate::sim::machine::transactional::{Database, Transactional};
use crate::sim::machine::true_time::{Pending, SessionUse};
use crate::sim::plan::{SessionWorkload, Workload};
use crate::sim::rng::{digest, mix};
use crate::state_machine::timers::Timers;
use crate::state_machine::{
    Batch, CapturedDigest, CapturedState, Checkpoint, CheckpointFlush, DurableState, End, Entry,
    Kind, Lend, StateMachine,
};
use crate::types::{Index, NodeId, StateDigest, Term};
use crate::util::clock::micros;

/// One node's state machine, for one process.
pub(crate) struct RecordingMachine {
    recorder: Recorder,
    /// The index of the checkpoint that the wrapped machine has loaded.
    loaded: Index,
    machine: Box<dyn StateMachine>,
    /// The state machine's own disk, if it has one.
    disk: Option<MachineDisk>,
    /// The state machine saves its state on that disk only with checkpoints.
    has_checkpoints: bool,
}

/// The disk of a state machine. What is saved there is durable at once and survives every crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct MachineDisk {
    saved: Arc<Mutex<Option<Saved>>>,
    /// The file that an embedder's state machine uses in place of `saved`.
    pub(crate) file: File,
    /// The same for a model that saves changes.
    pub(crate) database: Database,
}

#[derive(Clone, Debug)]
struct Saved {
    applied: Index,
    state: Vec<u8>,
    checkpoint: Option<Checkpoint>,
}

impl MachineDisk {
    fn lock(&self) -> MutexGuard<'_, Option<Saved>> {
        self.saved.lock()
    }

    /// The last entry in the saved state.
    pub(crate) fn applied(&self) -> Index {
        self.lock()
            .as_ref()
            .map_or(self.database.applied(), |saved| saved.applied)
    }
}

/// Compares applied entries with the reference history.
struct Recorder {
    node: NodeId,
    leads: Option<Term>,
    reference: SharedReference,
    has_sessions: bool,
    /// The recorder sets timers, of which the wrapped machine learns nothing.
    has_timers: bool,
    long_timer_us: u64,
    /// Sessions expire when they are idle for so long.
    expire_after_us: Option<u64>,
    value: u64,
    applied: Index,
    /// The last entry of the snapshot that was restored.
    restored: Index,
}

impl RecordingMachine {
    /// `starts`: how often the node has run before.
    pub(crate) fn new(
        (node, starts): (NodeId, u64),
        workload: &Workload,
        panics: Arc<AtomicBool>,
        reference: SharedReference,
        disk: &MachineDisk,
    ) -> Self {
        let has_sessions = workload.sessions.is_some();
        let model =
            |panics| ModelMachine::new(workload.registers, has_sessions, panics, reference.clone());
        let transactional = |panics| Transactional {
            model: model(panics),
            database: disk.database.clone(),
        };
        let machine: Box<dyn StateMachine> = match (&workload.hosted, &workload.sessions) {
            (Some(service), _) => service.0.machine(Surroundings {
                node,
                panics,
                reference: reference.clone(),
                file: disk.file.clone(),
            }),
            (None, None) if workload.saves_changes => Box::new(transactional(panics)),
            (None, Some(sessions)) if workload.saves_changes => Box::new(Sessions::new(
                transactional(panics),
                sessions.limits_of(node, starts),
            )),
            (None, None) => Box::new(model(panics)),
            (None, Some(sessions)) => Box::new(Sessions::new(
                model(panics),
                sessions.limits_of(node, starts),
            )),
        };
        Self {
            recorder: Recorder {
                node,
                leads: None,
                reference,
                has_sessions,
                has_timers: workload.has_timers,
                long_timer_us: workload.long_timer_us,
                expire_after_us: (workload.sessions.as_ref())
                    .and_then(|it| it.limits.expire_after)
                    .map(micros),
                value: 0,
                applied: 0,
                restored: 0,
            },
            loaded: 0,
            machine,
            disk: (workload.own_disk || workload.has_checkpoints && !workload.saves_changes)
                .then(|| disk.clone()),
            has_checkpoints: workload.has_checkpoints,
        }
    }

    /// Saves the state after most batches, not all: a saved state may be behind the applied one.
    fn save(&mut self) -> io::Result<()> {
        let applied = self.recorder.applied;
        let Some(disk) = &self.disk else {
            return Ok(());
        };
        if !self.has_checkpoints && !mix(applied).is_multiple_of(4) {
            let mut state = Vec::new();
            self.machine.snapshot()?(&mut state)?;
            *disk.lock() = Some(Saved {
                applied,
                state,
                checkpoint: None,
            });
        }
        Ok(())
    }
}

impl Recorder {
    /// The wrapped state machine continues after this entry.
    fn resume(&mut self, index: Index) {
        let reference = self.reference.lock();
        (self.applied, self.value) = (reference.last_applied(index), reference.value_at(index));
    }

    /// The request that a command belongs to, and the operation that the session table may have an
    /// answer for.
    fn identify(&self, command: &[u8]) -> (Option<u64>, Option<u64>) {
        if !self.has_sessions {
            return (op_of(command), None);
        }
        match Request::decode(command) {
            Some((Request::Plain, command)) => (op_of(command), None),
            // The attempt's own number is at the end.
            Some((Request::Numbered { .. }, command)) => {
                let last = command.len().saturating_sub(8);
                (op_of(&command[last..]), op_of(command))
            }
            Some(_) => (Some(SESSION_REQUEST), None),
            None => (None, None),
        }
    }

    /// Announces limits that no client has sent: a node was restarted with them.
    fn expect_own_limits(&self, entry: &Entry<'_>) {
        let mut reference = self.reference.lock();
        if self.has_sessions
            && entry.index > reference.last()
            && let Some((Request::SetLimits(limits), _)) = Request::decode(entry.command)
            && limits.kept_bytes == SessionWorkload::OWN_KEPT_BYTES
        {
            reference.expect_session_request();
        }
    }

    fn advance(&mut self, index: Index, entry: Applied) {
        let mut reference = self.reference.lock();
        if index <= self.applied {
            let (node, applied) = (self.node, self.applied);
            reference.report(format!("node {node} applies {index} after {applied}"));
        }
        for skipped in self.applied + 1..index {
            reference.check_skipped(self.node, skipped);
        }
        self.applied = index;
        reference.apply(self.node, index, entry);
    }

    /// Checks which sessions have expired with an entry.
    fn check_expiry(&self, current: &CurrentEntry, reply: &[u8]) {
        let Some((request, after_us)) = current.request.zip(self.expire_after_us) else {
            return;
        };
        let request = match (request, Answer::decode(reply)) {
            (Request::Open, Answer::Opened { session, .. }) => SessionUse::MayEvict(Some(session)),
            (Request::SetLimits(_), _) => SessionUse::MayEvict(None),
            (Request::Close { session }, _) => SessionUse::Close(session),
            (Request::Numbered { session, .. } | Request::Keep { session, .. }, _) => {
                SessionUse::Use(session)
            }
            _ => SessionUse::Nothing,
        };
        let mut reference = self.reference.lock();
        reference.check_expiry((current.term, current.index), (request, after_us));
    }

    fn finish_current(&mut self, current: CurrentEntry, reply: &[u8]) {
        self.check_expiry(&current, reply);
        let effect = self.reference.lock().effect.take();
        if let Some(effect) = &effect {
            self.value = effect.value;
        }
        let applied_op = effect.as_ref().and_then(|effect| effect.op);
        // With sessions, only the node that took a command without a session needs to answer it.
        let is_everywhere = !self.has_sessions || current.repeats.is_some() || applied_op.is_none();
        let answer = if is_everywhere { digest(reply) } else { 0 };
        match (applied_op, current.repeats) {
            (Some(op), repeats) if op == repeats.unwrap_or(current.op) => {}
            (None, None) if current.op == SESSION_REQUEST || current.op == TIMER => {}
            (None, Some(op)) => {
                if let Answer::Applied(_) = Answer::decode(reply) {
                    let mut reference = self.reference.lock();
                    reference.check_repeated_answer(self.node, op, answer, self.restored);
                }
            }
            _ => {
                let (node, index, op) = (self.node, current.index, current.op);
                self.reference.lock().report(format!(
                    "node {node} gets request {op} at index {index}, but applies {applied_op:?}"
                ));
            }
        }
        self.advance(
            current.index,
            Applied {
                term: current.term,
                time_us: current.time_us,
                op: current.op,
                digest: current.digest,
                applied_op,
                wrote: effect.and_then(|effect| effect.wrote),
                value: self.value,
                answer,
            },
        );
    }
}

/// The entry that the wrapped machine is applying.
#[derive(Clone, Copy)]
struct CurrentEntry {
    index: Index,
    term: Term,
    time_us: u64,
    /// The number of its request.
    op: u64,
    /// The operation whose stored answer is repeated if nothing is applied.
    repeats: Option<u64>,
    digest: u64,
    /// The entry's session header, if the workload has sessions.
    request: Option<Request>,
}

/// The batch that the wrapped machine sees.
struct RecordingBatch<'a, 'b> {
    batch: &'a mut Batch<'b>,
    recorder: &'a mut Recorder,
    current: Option<CurrentEntry>,
}

impl RecordingBatch<'_, '_> {
    fn finish_current(&mut self) {
        if let Some(current) = self.current.take() {
            let (_, reply) = self.batch.current();
            self.recorder.finish_current(current, reply);
        }
    }

    fn change_timer(&mut self, (term, index): (Term, Index), time_us: u64) {
        let Some((key, delay_us)) = change_at(index, self.recorder.long_timer_us) else {
            return;
        };
        let timer = delay_us.map(|delay_us| Pending {
            index,
            term,
            delay_us,
            due_us: time_us + delay_us,
        });
        match timer {
            Some(timer) => self
                .batch
                .set_timer(key, timer.due_us)
                .expect("it is due soon"),
            None => _ = self.batch.cancel_timer(key),
        }
        let mut reference = self.recorder.reference.lock();
        reference.has_timers = true;
        reference.timers.record(index, key, timer);
    }

    /// Takes the next entry, also one of the recorder's own timers.
    fn advance_to_any(&mut self) -> bool {
        self.finish_current();
        if !self.batch.advance() {
            return false;
        }
        let (entry, _) = self.batch.current();
        if entry.index == 1 {
            // The settings of the first leader. The entry is recorded as the first of its term.
            return true;
        }
        self.recorder.expect_own_limits(&entry);
        let (op, repeats) = self.recorder.identify(entry.command);
        self.current = Some(CurrentEntry {
            index: entry.index,
            term: entry.term,
            time_us: entry.time_us,
            op: entry.timer.map(|_| TIMER).or(op).unwrap_or(UNREADABLE),
            repeats,
            request: Request::decode(entry.command)
                .filter(|_| self.recorder.has_sessions)
                .map(|it| it.0),
            digest: entry.timer.unwrap_or_else(|| digest(entry.command)),
        });
        // Drops the effect of a command that panicked.
        self.recorder.reference.lock().effect = None;
        true
    }
}

impl Lend for RecordingBatch<'_, '_> {
    fn advance(&mut self) -> bool {
        while self.advance_to_any() {
            let Some(CurrentEntry {
                index,
                term,
                time_us,
                op,
                digest,
                ..
            }) = self.current.filter(|_| self.recorder.has_timers)
            else {
                return true;
            };
            if op != TIMER {
                self.change_timer((term, index), time_us);
                return true;
            }
            self.recorder
                .reference
                .lock()
                .check_timer((term, index), digest, time_us);
        }
        false
    }

    fn current(&mut self) -> (Entry<'_>, &mut Vec<u8>) {
        self.batch.current()
    }

    fn end(&mut self, end: End) {
        self.batch.end(end);
    }

    fn timers(&mut self) -> Option<(&mut Timers, u64)> {
        self.recorder.reference.lock().has_timers = true;
        self.batch.timers()
    }

    fn first_timer_set(&mut self) {
        self.batch.first_timer_set();
    }

    fn add_feed_record(&mut self, feed_record: FeedRecord<'_>) {
        self.batch.add_feed_record(feed_record);
    }
}

/// Padding in front of a snapshot, so that some snapshots need many chunks.
fn filler(applied: Index) -> (u64, [u8; 8]) {
    let longest = if applied.is_multiple_of(7) {
        200_000
    } else {
        2_000
    };
    let count = mix(applied) % longest / 8;
    (count, mix(!applied).to_le_bytes())
}

impl DurableState for RecordingMachine {
    /// Half of the checkpoints become durable later.
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let Some(disk) = self.disk.clone() else {
            return self
                .machine
                .durable()
                .expect("it has files of its own")
                .save_checkpoint(checkpoint);
        };
        let (applied, mut state) = (self.recorder.applied, Vec::new());
        self.machine.snapshot()?(&mut state)?;
        let checkpoint = Some(Checkpoint::from_bytes(&checkpoint.to_bytes())?);
        let flush = move || {
            *disk.lock() = Some(Saved {
                applied,
                state,
                checkpoint,
            });
            Ok(())
        };
        match mix(applied) % 2 {
            0 => flush().map(|()| None),
            _ => Ok(Some(Box::new(flush))),
        }
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        if let Some(disk) = &self.disk {
            return Ok(disk
                .lock()
                .as_ref()
                .and_then(|saved| saved.checkpoint.clone()));
        }
        let checkpoint = self
            .machine
            .durable()
            .expect("it has files of its own")
            .load_checkpoint()?;
        self.loaded = checkpoint.as_ref().map_or(0, Checkpoint::index);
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
        self.recorder
            .resume(last_in(self.loaded, stored.as_deref())?);
        Ok(stored)
    }
}

impl StateMachine for RecordingMachine {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut recording = RecordingBatch {
            batch,
            recorder: &mut self.recorder,
            current: None,
        };
        self.machine.apply(&mut Batch::lent(&mut recording))?;
        recording.finish_current();
        self.save()
    }

    fn open(&mut self) -> io::Result<Index> {
        let Some(saved) = self.disk.as_ref().and_then(|disk| disk.lock().clone()) else {
            let own = self.machine.open()?;
            self.recorder.resume(own);
            return Ok(own);
        };
        self.machine.restore(&mut saved.state.as_slice())?;
        let value = self.recorder.reference.lock().effect.take();
        self.recorder.value = value.map_or(0, |effect| effect.value);
        self.recorder.applied = saved.applied;
        Ok(saved.applied)
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        (self.has_checkpoints || self.machine.durable().is_some()).then_some(self)
    }

    fn kind(&self) -> Kind {
        self.machine.kind()
    }

    fn settings(&self) -> Vec<Vec<u8>> {
        self.machine.settings()
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.machine.query(query, reply);
    }

    fn digest(&self) -> io::Result<StateDigest> {
        self.machine.digest()
    }

    fn capture_digest(&self) -> io::Result<CapturedDigest> {
        self.machine.capture_digest()
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let machine = self.machine.snapshot()?;
        let compares_bytes = !compares_captures(&*self.machine);
        let (node, applied, reference) = (
            self.recorder.node,
            self.recorder.applied,
            self.recorder.reference.clone(),
        );
        Ok(Box::new(move |out| {
            let mut state = Vec::new();
            machine(&mut state)?;
            if compares_bytes {
                reference
                    .lock()
                    .check_snapshot(node, applied, digest(&state));
            }
            out.write_all(&applied.to_le_bytes())?;
            let (count, piece) = filler(applied);
            for _ in 0..count {
                out.write_all(&piece)?;
            }
            out.write_all(&state)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        if let Some(term) = self.recorder.leads {
            let node = self.recorder.node;
            self.recorder.reference.lock().report(format!(
                "node {node} restores a snapshot before it has stopped leading term {term}"
            ));
        }
        let mut number = [0; 8];
        from.read_exact(&mut number)?;
        let applied = u64::from_le_bytes(number);
        let (count, piece) = filler(applied);
        let mut filler = Vec::new();
        from.take(8 * count).read_to_end(&mut filler)?;
        let whole = filler.len() as u64 == 8 * count && filler.chunks(8).all(|at| at == piece);
        self.machine.restore(from)?;
        let mut reference = self.recorder.reference.lock();
        let value = reference.effect.take().map(|effect| effect.value);
        let was = reference.value_at(applied);
        if value != Some(was) || !whole {
            let node = self.recorder.node;
            reference.report(format!(
                "node {node} restores state {value:?} at {applied}, but the reference has {was}"
            ));
        }
        drop(reference);
        (self.recorder.value, self.recorder.applied) = (value.unwrap_or(0), applied);
        self.recorder.restored = applied;
        self.save()
    }

    fn new_term(&mut self, term: Term, at: Index, time_us: u64) {
        let value = self.recorder.value;
        self.recorder.advance(
            at,
            Applied {
                term,
                time_us,
                op: NO_REQUEST,
                digest: 0,
                applied_op: None,
                wrote: None,
                value,
                answer: 0,
            },
        );
        self.machine.new_term(term, at, time_us);
    }

    fn leader_start(&mut self, term: Term) {
        if let Some(before) = self.recorder.leads.replace(term) {
            let node = self.recorder.node;
            self.recorder.reference.lock().report(format!(
                "node {node} starts leading term {term} without having stopped leading {before}"
            ));
        }
        self.machine.leader_start(term);
    }

    fn leader_stop(&mut self, term: Term) {
        if self.recorder.leads.take() != Some(term) {
            let node = self.recorder.node;
            self.recorder.reference.lock().report(format!(
                "node {node} stops leading term {term} without having started"
            ));
        }
        self.machine.leader_stop(term);
    }
}
