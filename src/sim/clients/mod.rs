//! The clients: send operations by every path that a node offers, without waiting, and check the
//! answers.
//!
//! Each answer is compared with the reference history when it arrives, and must reflect a minimum
//! index, its `floor`:
//!
//! - Commands and linearizable, lease and log reads must reflect everything committed when they
//!   were sent. That is more than the clients had seen, and Raft guarantees it.
//! - Bounded-staleness reads must reflect what was committed `max_age` earlier by the true time,
//!   minus `max_lag` entries.
//! - Stale reads must reflect what their node had applied.
//!
//! At the end, all but the last two kinds must form one linearizable history.

mod draw;
pub(crate) mod history;
mod hosted;
mod many;
pub(crate) mod operation;
pub(crate) mod sessions;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::error::{ProposeError, RequestError};
use crate::node::Consistency;
use crate::request::token::Reply;
use crate::session::{Answer, Request};
use crate::sim::clients::history::History;
use crate::sim::clients::operation::{
    Operation, ReadPath, check_floor, check_update_answer, is_certain, name, read_name,
    wrong_answer,
};
use crate::sim::clients::sessions::{SessionClients, SessionRequest};
use crate::sim::counts::Counts;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::machine::model::{self, Observed, Update};
use crate::sim::machine::reference::SharedReference;
use crate::sim::node::Process;
use crate::sim::node::clock::TRUE_RATE;
use crate::sim::plan::{RunPlan, Workload};
use crate::sim::rng::{Rng, digest};
use crate::sim::service::AnsweredQuery;
use crate::types::Index;

/// The kind of operation to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationKind {
    Any,
    Read,
    Write,
}

#[derive(Clone, Copy, Debug)]
struct PendingOperation {
    operation: Operation,
    node: u8,
    /// The event number of its call; 0 once it has ended.
    call: u64,
    /// The answer must reflect at least this index.
    floor: Index,
}

pub(crate) struct Clients {
    rng: Rng,
    reference: SharedReference,
    workload: Workload,
    /// All operations, by number.
    ops: Vec<PendingOperation>,
    open: usize,
    history: History,
    /// How the history begins, if it does so after a reset of the members.
    beginning: Option<Beginning>,
    /// The last value seen in each register.
    known: Vec<Option<i64>>,
    session_clients: Option<SessionClients>,
    /// The queries of an embedder's clients that are open, by operation, and those that were
    /// answered.
    queries: BTreeMap<u64, Vec<u8>>,
    answered_queries: Vec<AnsweredQuery>,
    now_us: u64,
    /// `(time, index)`: the commit index over time, both rising.
    commits: Vec<(u64, Index)>,
    slowest_ppm: u64,
    next_us: u64,
    left: u64,
    command: Vec<u8>,
    /// The commands of a burst that are to be proposed together, with their operations.
    gathered: Option<Vec<(u64, Vec<u8>)>>,
    /// The operations that were accepted of each such burst, in their order.
    sent_together: Vec<Vec<u64>>,
    /// Frames may overtake each other within a connection, which no real one allows.
    reorders_frames: bool,
    pub(crate) counts: Counts,
}

/// The starting point of the history after a reset of the members.
#[derive(Debug)]
struct Beginning {
    /// The history begins with the state after this entry.
    entry: Index,
    /// The last event before.
    event: u64,
    /// By operation: whether it was in progress. The others have ended, but may take effect later
    /// if their outcome is unknown.
    was_open: Vec<bool>,
}

/// How an operation ended, for the counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Refused(&'static str),
    Unknown,
}

impl Clients {
    pub(crate) fn new(
        rng: Rng,
        reference: SharedReference,
        plan: &RunPlan,
        workload: &Workload,
    ) -> Self {
        let workload = workload.clone();
        Self {
            rng,
            reference,
            ops: Vec::with_capacity(plan.ops as usize + 64),
            open: 0,
            history: History::new(workload.registers),
            beginning: None,
            known: vec![None; usize::from(workload.registers)],
            session_clients: workload.sessions.clone().map(SessionClients::new),
            queries: BTreeMap::new(),
            answered_queries: Vec::new(),
            now_us: 0,
            commits: vec![(0, 0)],
            slowest_ppm: TRUE_RATE - plan.skew_ppm,
            next_us: 0,
            left: plan.ops,
            command: Vec::new(),
            gathered: None,
            sent_together: Vec::new(),
            reorders_frames: plan.conditions.loss_ppm > 0 && plan.conditions.overtake_ppm > 0,
            counts: Counts::default(),
            workload,
        }
    }

    /// Time of the next operation.
    pub(crate) fn next_us(&self) -> u64 {
        if self.left > 0 {
            self.next_us
        } else {
            u64::MAX
        }
    }

    /// Number of operations so far.
    pub(crate) fn operation_count(&self) -> u64 {
        self.ops.len() as u64
    }

    pub(crate) fn open(&self) -> usize {
        self.open
    }

    /// Returns how many operations start now, and schedules the next ones.
    pub(crate) fn due(&mut self, now_us: u64, plan: &RunPlan) -> u64 {
        self.next_us = now_us + self.rng.around(plan.op_interval_us);
        let count = if self.rng.chance(plan.burst_ppm) {
            self.rng.between(2, plan.burst)
        } else {
            1
        };
        let free_capacity = (plan.max_open + plan.burst as usize).saturating_sub(self.open) as u64;
        let count = count.min(self.left).min(free_capacity);
        self.left -= count;
        count
    }

    /// Starts no more operations by itself.
    pub(crate) fn retire(&mut self) {
        self.left = 0;
    }

    pub(crate) fn pick_node(&mut self, nodes: usize) -> usize {
        self.rng.below(nodes as u64) as usize
    }

    /// Sends an operation to `process`. Returns the outcome if it was refused at once.
    pub(crate) fn start(
        &mut self,
        at: usize,
        process: &Process,
        plan: &RunPlan,
        kind: OperationKind,
    ) -> Option<Outcome> {
        let reads = match kind {
            OperationKind::Any => self.rng.chance(plan.reads_ppm),
            OperationKind::Read => true,
            OperationKind::Write => false,
        };
        let operation = if reads {
            self.draw_read(plan)
        } else {
            self.draw_write(plan)
        };
        self.begin(at, process, operation, plan.command_bytes)
    }

    /// Sets the true time.
    pub(crate) fn set_time(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Whether the last operation was a lease read.
    pub(crate) fn last_was_lease_read(&self) -> bool {
        let operation = self.ops.last().map(|op| op.operation);
        matches!(operation, Some(Operation::Read(ReadPath::Lease, _)))
    }

    /// The highest commit index of any leader, whether or not a client knows it.
    fn committed(&self) -> Index {
        self.commits.last().map_or(0, |commit| commit.1)
    }

    /// The lowest index that the answer must reflect, on a node that has applied `applied`.
    fn floor_of(&self, operation: Operation, applied: Index) -> Index {
        let (age_us, entries) = match operation {
            Operation::Read(ReadPath::Bounded(age_us, entries), _) => (age_us, entries),
            Operation::Read(ReadPath::Stale, _) => return applied,
            Operation::Wait(index) => return index,
            Operation::Update(_) | Operation::Read(..) | Operation::Session(_) => {
                return self.committed();
            }
        };
        // Assumes the slowest clock, and clocks that show whole microseconds.
        let true_us = age_us * TRUE_RATE / self.slowest_ppm + 4;
        let upto = self.now_us.saturating_sub(true_us);
        let before = self.commits.partition_point(|commit| commit.0 < upto);
        let index = before.checked_sub(1).map_or(0, |last| self.commits[last].1);
        index.saturating_sub(entries)
    }

    /// A leader has committed `index`.
    pub(crate) fn commits(&mut self, index: Index) {
        if index > self.committed() {
            self.commits.push((self.now_us, index));
        }
    }

    /// Sends a command without a session, for the liveness check.
    pub(crate) fn send_command(&mut self, at: usize, process: &Process) -> (u64, Option<Outcome>) {
        let update = self.draw_update();
        let outcome = self.begin(at, process, Operation::Update(update), 8);
        (self.ops.len() as u64 - 1, outcome)
    }

    /// Number of session commands without a known outcome.
    pub(crate) fn unresolved(&self) -> usize {
        self.session_clients
            .as_ref()
            .map_or(0, SessionClients::unresolved)
    }

    /// Retries session commands that have no attempt in progress.
    pub(crate) fn try_again(&mut self, at: usize, process: &Process) {
        let waiting = self.session_clients.as_ref().map(SessionClients::waiting);
        for next in waiting.unwrap_or_default() {
            self.begin(at, process, Operation::Session(next), 8);
        }
    }

    fn begin(
        &mut self,
        at: usize,
        process: &Process,
        operation: Operation,
        longest: u64,
    ) -> Option<Outcome> {
        let op = self.reference.lock().begin();
        assert_eq!(
            op as usize,
            self.ops.len(),
            "the reference numbers operations alike"
        );
        let applied = process.shared.watermarks.applied.get();
        self.ops.push(PendingOperation {
            operation,
            node: at as u8,
            call: self.history.event(),
            floor: self.floor_of(operation, applied),
        });
        self.open += 1;
        let pending = match operation {
            Operation::Update(update) => self.send_update(op, process, update, longest),
            Operation::Wait(index) => {
                let pending = process.node.until_applied_to(process.queue.id(), op, index);
                pending.map_err(RequestError::from)
            }
            Operation::Read(path, register) => self.read(op, process, path, register),
            Operation::Session(next) => {
                let session_clients = self.session_clients.as_mut().expect("there are sessions");
                self.command.clear();
                if session_clients.send(next, op, &mut self.command, &mut self.counts) {
                    self.reference.lock().expect_session_request();
                }
                self.propose(op, process)
            }
        };
        pending.err().map(|error| self.refused(op, &error))
    }

    fn send_update(
        &mut self,
        op: u64,
        process: &Process,
        update: Update,
        longest: u64,
    ) -> Result<(), RequestError> {
        if let Some(service) = self.workload.hosted.clone() {
            self.draw_command(&service, op);
            return self.propose(op, process);
        }
        let len = self.draw_length(longest);
        self.command.clear();
        if self.session_clients.is_some() {
            Request::Plain.encode(&mut self.command);
        }
        update.encode(op, len, &mut self.command);
        self.propose(op, process)
    }

    fn propose(&mut self, op: u64, process: &Process) -> Result<(), RequestError> {
        if let Some(gathered) = &mut self.gathered {
            gathered.push((op, self.command.clone()));
            return Ok(());
        }
        match self.rng.below(8) {
            0 => {
                let answers = process.answers.clone();
                let pending = process.node.propose(&self.command)?;
                pending.on_complete(move |outcome| {
                    answers.push((op, outcome.map_err(RequestError::from)));
                });
                Ok(())
            }
            1 => {
                let answers = process.answers.clone();
                let pending = process.node.propose_as_leader(&self.command)?;
                pending.on_complete(move |outcome| {
                    answers.push((op, outcome.map_err(RequestError::from)));
                });
                Ok(())
            }
            _ => Ok(process
                .node
                .propose_to(process.queue.id(), op, &self.command)?),
        }
    }

    fn read(
        &mut self,
        op: u64,
        process: &Process,
        path: ReadPath,
        register: u8,
    ) -> Result<(), RequestError> {
        let how = match path {
            ReadPath::Stale => Consistency::Stale,
            ReadPath::Lease => Consistency::Lease,
            ReadPath::Log => {
                self.reference.lock().expect_skipped();
                Consistency::Log
            }
            ReadPath::Bounded(age_us, entries) => Consistency::BoundedStaleness {
                max_age: Duration::from_micros(age_us),
                max_lag: entries,
            },
            ReadPath::Linearizable => Consistency::Linearizable,
        };
        self.command.clear();
        if self.session_clients.is_some() {
            Request::Plain.encode(&mut self.command);
        }
        if self.workload.registers > 0 {
            self.command.push(register);
        }
        if let Some(service) = self.workload.hosted.clone() {
            self.draw_query(&service, op);
        }
        let query = &self.command;
        if self.rng.chance(100_000) {
            let answers = process.answers.clone();
            let pending = process.node.read(query, how)?;
            pending.on_complete(move |outcome| {
                answers.push((op, outcome.map_err(RequestError::from)));
            });
            Ok(())
        } else {
            Ok(process.node.read_to(process.queue.id(), op, query, how)?)
        }
    }

    fn refused(&mut self, op: u64, error: &RequestError) -> Outcome {
        let pending = &mut self.ops[op as usize];
        let (call, operation) = (std::mem::take(&mut pending.call), pending.operation);
        self.open -= 1;
        let certain = is_certain(error);
        if certain && !matches!(operation, Operation::Read(..) | Operation::Wait(_)) {
            self.reference.lock().refuse(op, name(error));
        }
        match operation {
            Operation::Update(update) if !certain => self.history.update_lost(call, update),
            Operation::Session(next) => {
                let session_clients = self.session_clients.as_mut().expect("there are sessions");
                let never = matches!(error, RequestError::Propose(ProposeError::TooLarge { .. }));
                session_clients.refused(next, certain, never);
            }
            _ => {}
        }
        if certain {
            Outcome::Refused(name(error))
        } else {
            Outcome::Unknown
        }
    }

    /// Handles and checks an answer.
    pub(crate) fn answered(
        &mut self,
        op: u64,
        outcome: Result<Reply, RequestError>,
    ) -> Result<Outcome, Violation> {
        let pending = self.ops[op as usize];
        if pending.call == 0 {
            violation(
                "one answer per request",
                format!("operation {op} is answered a second time: {outcome:?}"),
            )?;
        }
        let reply = match outcome {
            Ok(reply) => reply,
            Err(error) => {
                self.check_hosted_error(op, &error)?;
                return Ok(self.refused(op, &error));
            }
        };
        self.ops[op as usize].call = 0;
        self.open -= 1;
        check_floor(op, pending.operation, pending.floor, reply.index)?;
        if self.workload.hosted.is_some() {
            return self.hosted_answered(op, pending.operation, reply);
        }
        let plain = match self.session_clients {
            Some(_)
                if !matches!(
                    pending.operation,
                    Operation::Wait(_) | Operation::Session(_)
                ) =>
            {
                match Answer::decode(&reply.bytes) {
                    Answer::Applied(answer) => answer,
                    _ => &[],
                }
            }
            _ => &reply.bytes,
        };
        match pending.operation {
            Operation::Wait(_) => return Ok(Outcome::Done),
            Operation::Update(update) => {
                let observed = update.decode_answer(plain);
                let applied_index = check_update_answer(
                    op,
                    (op, update),
                    observed,
                    &reply,
                    &self.reference.lock(),
                )?;
                if applied_index != reply.index {
                    wrong_answer(
                        op,
                        pending.operation,
                        observed,
                        &reply,
                        &self.reference.lock(),
                    )?;
                }
                // Otherwise the history begins with it.
                let begin = self.beginning.as_ref().map_or(0, |begin| begin.entry);
                if reply.index > begin {
                    self.update_known(pending.call, update, observed);
                }
            }
            Operation::Read(path, register) => {
                let observed = self.found(op, pending.operation, plain, register, &reply)?;
                self.counts.add(read_name(path));
                if let ReadPath::Bounded(..) | ReadPath::Stale = path {
                    return Ok(Outcome::Done);
                }
                // A read that was open at a reset may see a state from before the history begins.
                // Its floor and its value were checked.
                let is_earlier = self.beginning.as_ref().is_some_and(|begin| {
                    reply.index < begin.entry && begin.was_open.get(op as usize) == Some(&true)
                });
                if !is_earlier {
                    self.history.read_answered(pending.call, register, observed);
                }
                if let Observed::Value(value) = observed {
                    self.known[usize::from(register)] = value;
                }
            }
            Operation::Session(next) => self.session_answered(op, next, &reply)?,
        }
        Ok(Outcome::Done)
    }

    fn found(
        &self,
        op: u64,
        operation: Operation,
        answer: &[u8],
        register: u8,
        reply: &Reply,
    ) -> Result<Observed, Violation> {
        let reference = self.reference.lock();
        let (observed, right) = match self.workload.registers {
            0 => {
                let right = Observed::Count(reference.value_at(reply.index));
                (Update::Increment.decode_answer(answer), right)
            }
            _ => {
                let right = Observed::Value(reference.register_at(register, reply.index));
                (model::decode_found(answer), right)
            }
        };
        if observed != Some(right) {
            wrong_answer(op, operation, observed, reply, &reference)?;
        }
        Ok(right)
    }

    /// Records an update whose answer is known.
    fn update_known(&mut self, call: u64, update: Update, observed: Option<Observed>) {
        let Some(observed) = observed else { return };
        self.history.update_answered(call, update, observed);
        if let (
            Update::Write { register, new } | Update::CompareAndSet { register, new, .. },
            Observed::Written(true),
        ) = (update, observed)
        {
            self.known[usize::from(register)] = Some(new);
        }
    }

    fn session_answered(&mut self, op: u64, next: SessionRequest, reply: &Reply) -> CheckResult {
        let session_clients = self.session_clients.as_mut().expect("there are sessions");
        let reference = self.reference.lock();
        let known = session_clients.answered(op, next, reply, &reference, &mut self.counts)?;
        let Some((first, call, update, observed)) = known else {
            return Ok(());
        };
        let applied_index = check_update_answer(op, (first, update), observed, reply, &reference)?;
        if reference.entry(applied_index).map(|entry| entry.answer) != Some(digest(&reply.bytes)) {
            wrong_answer(op, Operation::Session(next), observed, reply, &reference)?;
        }
        drop(reference);
        if let Some(call) = call {
            self.update_known(call, update, observed);
        }
        Ok(())
    }

    /// The node's process has ended: its open operations will not be answered.
    pub(crate) fn node_ended(&mut self, node: usize) {
        for op in 0..self.ops.len() {
            if self.ops[op].call > 0 && usize::from(self.ops[op].node) == node {
                self.refused(op as u64, &ProposeError::Unknown.into());
            }
        }
    }

    /// The members were reset: a node goes on with the first `kept` entries, and then with others
    /// up to `entry`. The history so far must be linearizable, and so must be the one that begins
    /// now.
    pub(crate) fn begin_history(
        &mut self,
        (kept, entry): (Index, Index),
        counts: &mut Counts,
    ) -> CheckResult {
        let was_open: Vec<bool> = self.ops.iter().map(|op| op.call > 0).collect();
        for op in self.ops.iter_mut().filter(|op| op.call > 0) {
            op.floor = op.floor.min(kept);
            if let Operation::Update(update) = op.operation {
                self.history.update_lost(op.call, update);
            }
        }
        self.check_values(counts)?;
        let event = self.history.last_event();
        // Two for each operation that the state may consist of, and one for each that takes effect
        // later.
        self.history = self.history.next(3 * self.ops.len() as u64 + 64);
        self.commits.retain(|(_, index)| *index <= kept);
        self.beginning = Some(Beginning {
            entry,
            event,
            was_open,
        });
        Ok(())
    }

    /// Checks the values that the clients have seen since the members were last reset.
    fn check_values(&mut self, counts: &mut Counts) -> CheckResult {
        let reference = self.reference.lock();
        if let Some(beginning) = self.beginning.take() {
            let (entry, mut event) = (beginning.entry, beginning.event);
            for register in 0..self.workload.registers {
                if let Some(value) = reference.register_at(register, entry) {
                    event = self.history.begin_with_value(register, value, event);
                }
            }
            if self.workload.registers == 0 {
                let value = reference.value_at(entry);
                event = self.history.begin_with_count(value, event);
            }
            for (op, was_open) in beginning.was_open.iter().enumerate() {
                let takes_effect = reference.index_of(op as u64) > Some(entry);
                if let Operation::Update(update) = self.ops[op].operation
                    && takes_effect
                    && !was_open
                {
                    event += 1;
                    self.history.update_lost(event, update);
                }
            }
        }
        self.history.check(counts)
    }

    /// An operation that the node has not answered.
    pub(crate) fn open_operation_on(&self, node: usize) -> Option<u64> {
        self.ops
            .iter()
            .position(|op| op.call > 0 && usize::from(op.node) == node)
            .map(|op| op as u64)
    }

    pub(crate) fn is_open(&self, op: u64) -> bool {
        self.ops[op as usize].call > 0
    }

    /// Checks the whole history at the end: it is linearizable, and sessions kept their guarantees.
    pub(crate) fn check_history(&mut self, counts: &mut Counts) -> CheckResult {
        self.check_order()?;
        for op in &self.ops {
            if let (Operation::Update(update), 1..) = (op.operation, op.call) {
                self.history.update_lost(op.call, update);
            }
        }
        if let Some(session_clients) = &self.session_clients {
            for (call, update) in session_clients.check_history(&self.reference.lock(), counts)? {
                self.history.update_lost(call, update);
            }
        }
        if let Some(service) = self.workload.hosted.clone() {
            self.check_hosted_replies(&service)?;
        }
        counts.add_many(
            "path: retry answered from a snapshot's session table",
            self.reference.lock().repeated_from_snapshots,
        );
        self.check_values(counts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bounded_read_must_reflect_what_was_committed_that_long_ago() {
        let mut rng = Rng::new(1);
        let mut plan = RunPlan::draw(&mut rng, None, None);
        plan.skew_ppm = 200_000;
        let reference = SharedReference::default();
        let mut clients = Clients::new(rng.fork(), reference, &plan, &plan.workloads[0]);
        for (now_us, index) in [(1_000, 1), (2_000, 5), (2_500, 4), (3_000, 6)] {
            clients.set_time(now_us);
            clients.commits(index);
        }
        clients.set_time(4_000);
        let floor = |age_us, entries| {
            clients.floor_of(Operation::Read(ReadPath::Bounded(age_us, entries), 0), 3)
        };
        assert_eq!(floor(0, 0), 6);
        assert_eq!(floor(0, 2), 4);
        assert_eq!(
            floor(780, 0),
            6,
            "979 us for a clock that is slow by a fifth"
        );
        assert_eq!(
            floor(800, 0),
            5,
            "1000 us: excludes what was committed at that very moment"
        );
        assert_eq!(floor(2_500, 0), 0);
        assert_eq!(clients.floor_of(Operation::Read(ReadPath::Stale, 0), 3), 3);
        assert_eq!(clients.floor_of(Operation::Read(ReadPath::Lease, 0), 3), 6);
    }
}
