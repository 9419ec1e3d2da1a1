//! The reference history that all copies of the state must match: per index the entry, its effect
//! and its answer.
//!
//! Every request has a number, including every attempt of a session command. An operation takes
//! effect once; with sessions, under the number of its first attempt. A refused request must never
//! appear in the log.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, MutexGuard};

use storage::lock::Mutex;

use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::machine::timers::TimerHistory;
use crate::sim::machine::true_time::{SessionUse, TrueTimes};
use crate::sim::rng::mix;
use crate::state_machine::Entry;
use crate::types::{Index, NodeId, Term};

/// Stands for the request of an entry without one: the first entry of a term.
pub(crate) const NO_REQUEST: u64 = u64::MAX;
/// Stands for an entry that state machines do not get: a query through the log, or members.
const SKIPPED: u64 = u64::MAX - 1;
/// Stands for a request about a session, which carries no number.
pub(crate) const SESSION_REQUEST: u64 = u64::MAX - 2;
/// Stands for a command that no client can have sent.
pub(crate) const UNREADABLE: u64 = u64::MAX - 3;

/// Stands for a timer that has fired. The digest of its entry is the key.
pub(crate) const TIMER: u64 = u64::MAX - 4;

/// An applied entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Applied {
    pub(crate) term: Term,
    pub(crate) time_us: u64,
    /// The number of its request.
    pub(crate) op: u64,
    /// Hash of the command.
    pub(crate) digest: u64,
    /// The operation that took effect. `None` if a session answered from its table.
    pub(crate) applied_op: Option<u64>,
    /// The register it changed, and the new value.
    pub(crate) wrote: Option<(u8, i64)>,
    /// Hash of the state after it; for a counter, its value.
    pub(crate) value: u64,
    /// Hash of the answer.
    pub(crate) answer: u64,
}

/// The effect of a command on a state machine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effect {
    /// `None`: the whole state was replaced.
    pub(crate) op: Option<u64>,
    pub(crate) value: u64,
    pub(crate) wrote: Option<(u8, i64)>,
}

#[derive(Debug, Default)]
pub(crate) struct ReferenceHistory {
    /// Applied entries, from index 1.
    entries: Vec<Applied>,
    /// By request: its index in the log (0: none), and whether its client was told that it will
    /// never be applied.
    at: Vec<Index>,
    refused: Vec<bool>,
    /// By operation: the index at which it took effect (0: none).
    done_at: Vec<Index>,
    /// By register: its values, each with the index from which it held.
    registers: Vec<Vec<(Index, i64)>>,
    /// The index at which each session has ended.
    session_ends: BTreeMap<u64, Index>,
    /// The ended sessions by index, in the order of the ends.
    ended_at: BTreeMap<Index, Vec<u64>>,
    /// The state machines emit outputs.
    pub(crate) has_outputs: bool,
    /// Requests about sessions, sent and applied.
    session_requests_sent: u64,
    session_requests_applied: u64,
    /// Hash of the first snapshot of each index.
    check_snapshot: BTreeMap<Index, u64>,
    /// Retries answered by a node that knew the first answer only from a snapshot.
    pub(crate) repeated_from_snapshots: u64,
    /// The effect of the current command, for the recorder that passed it on.
    pub(crate) effect: Option<Effect>,
    /// Entries that state machines shall not get (queries sent through the log, and members), and
    /// those that they did not get.
    to_skip: u64,
    skipped: u64,
    /// Timers are in use. State machines do not get the entry of one that was moved or cancelled
    /// meanwhile.
    pub(crate) has_timers: bool,
    pub(crate) timers: TimerHistory,
    pub(crate) timers_fired: u64,
    pub(crate) true_times: TrueTimes,
    /// Entries that were committed by a reset of the members. Clients may have been told that they
    /// never would be.
    rescued: Range<Index>,
    /// The commands of an embedder's clients, as the first node has applied them.
    pub(crate) commands: Vec<KeptCommand>,
    /// The first contradiction.
    pub(crate) violation: Option<Violation>,
}

/// A command of an embedder's clients.
#[derive(Clone, Debug)]
pub(crate) struct KeptCommand {
    pub(crate) index: Index,
    pub(crate) origin: NodeId,
    pub(crate) command: Vec<u8>,
    pub(crate) timer: Option<u64>,
}

impl ReferenceHistory {
    /// A node goes on alone with the first `kept` entries and others of its log, up to the entry
    /// `last`, which begins `term`.
    pub(crate) fn begin_history(&mut self, kept: Index, (last, term): (Index, Term)) {
        let lost = self
            .entries
            .split_off(self.entries.len().min(kept as usize));
        let count = |of| lost.iter().filter(|entry| entry.op == of).count() as u64;
        self.skipped -= count(SKIPPED);
        self.session_requests_applied -= count(SESSION_REQUEST);
        for at in self.at.iter_mut().chain(&mut self.done_at) {
            if *at > kept {
                *at = 0;
            }
        }
        for values in &mut self.registers {
            values.retain(|(at, _)| *at <= kept);
        }
        self.check_snapshot.split_off(&(kept + 1));
        self.session_ends.retain(|_, at| *at <= kept);
        self.ended_at.split_off(&(kept + 1));
        self.timers.truncate(kept);
        self.true_times.begin_history(kept, term);
        self.rescued = kept + 1..last;
    }

    pub(crate) fn entry(&self, index: Index) -> Option<&Applied> {
        self.entries
            .get(usize::try_from(index).ok()?.checked_sub(1)?)
    }

    pub(crate) fn last(&self) -> Index {
        self.entries.len() as u64
    }

    /// Whether a client's command was applied up to `index`.
    pub(crate) fn is_written(&self, index: Index) -> bool {
        let mut entries = self.entries.iter().take(index as usize);
        entries.any(|entry| ![NO_REQUEST, SKIPPED, TIMER].contains(&entry.op))
    }

    /// The state after `index`. The last entries may be queries, which change nothing.
    pub(crate) fn value_at(&self, index: Index) -> u64 {
        let entry = self.entry(index.min(self.last()));
        entry.map_or(0, |entry| entry.value)
    }

    /// The last entry up to `index` that state machines have got.
    pub(crate) fn last_applied(&self, index: Index) -> Index {
        let is_applied =
            |index: &Index| self.entry(*index).is_some_and(|entry| entry.op != SKIPPED);
        (1..=index.min(self.last())).rfind(is_applied).unwrap_or(0)
    }

    /// A timer of the simulator's own state machine fires.
    pub(crate) fn check_timer(&mut self, (term, index): (Term, Index), key: u64, time_us: u64) {
        let timer = self.timers.before(index, key);
        if let Some(timer) = timer.filter(|_| index > self.last()) {
            self.note(self.true_times.check_timer((term, index), timer));
        }
        let due_us = timer.map(|timer| timer.due_us);
        if due_us.is_none_or(|due_us| due_us > time_us) {
            let facts = format!(
                "timer {key} fires in entry {index} at {time_us}, and is due at {due_us:?}"
            );
            self.report_as("timers fire once, and not early", facts);
        }
        self.timers.record(index, key, None);
    }

    /// The table of sessions has got an entry, and lets them expire after this time.
    pub(crate) fn check_expiry(&mut self, entry: (Term, Index), request: (SessionUse, u64)) {
        if entry.1 > self.last() {
            let checked = self
                .true_times
                .check_sessions(entry, request, &self.session_ends);
            self.note(checked);
        }
    }

    fn note(&mut self, checked: CheckResult) {
        self.violation = self.violation.take().or(checked.err());
    }

    /// The value of a register after `index`.
    pub(crate) fn register_at(&self, register: u8, index: Index) -> Option<i64> {
        let values = self.registers.get(usize::from(register))?;
        let later = values.partition_point(|(at, _)| *at <= index);
        later.checked_sub(1).map(|last| values[last].1)
    }

    /// A node has answered a retry from its session table, which came from a snapshot of index
    /// `restored`.
    pub(crate) fn check_repeated_answer(
        &mut self,
        node: NodeId,
        op: u64,
        answer: u64,
        restored: Index,
    ) {
        let first = self.index_of(op);
        let same = first
            .and_then(|at| self.entry(at))
            .map(|entry| entry.answer == answer);
        if same != Some(true) {
            self.report(format!(
                "node {node} answers a retry of operation {op}, which took effect at {first:?}; same answer: {same:?}"
            ));
        }
        if first.is_some_and(|at| at <= restored) {
            self.repeated_from_snapshots += 1;
        }
    }

    /// A node has written a snapshot of `index`. All nodes must write the same bytes.
    pub(crate) fn check_snapshot(&mut self, node: NodeId, index: Index, digest: u64) {
        let first = *self.check_snapshot.entry(index).or_insert(digest);
        if first != digest {
            self.report(format!(
                "node {node} writes a snapshot of index {index} that differs from an earlier one"
            ));
        }
    }

    /// A node's state machine was told that a session has ended.
    pub(crate) fn end_session(&mut self, session: u64, at: Index) {
        let first = *self.session_ends.entry(session).or_insert_with(|| {
            self.ended_at.entry(at).or_default().push(session);
            at
        });
        if first != at {
            self.report(format!("session {session} ends at {first} and at {at}"));
        }
    }

    pub(crate) fn sessions_ended_at(&self, index: Index) -> &[u64] {
        self.ended_at.get(&index).map_or(&[], Vec::as_slice)
    }

    /// The index at which state machines were told that a session has ended.
    pub(crate) fn session_end(&self, session: u64) -> Option<Index> {
        self.session_ends.get(&session).copied()
    }

    /// A command of the session takes effect at `index`.
    pub(crate) fn check_session_open(&mut self, session: u64, index: Index) {
        if let Some(end) = self.session_end(session).filter(|&end| end <= index) {
            self.report(format!(
                "a command of session {session} takes effect at {index}, after its end at {end}"
            ));
        }
    }

    /// Announces a request about a session.
    pub(crate) fn expect_session_request(&mut self) {
        self.session_requests_sent += 1;
    }

    /// Announces an entry that state machines do not get.
    pub(crate) fn expect_skipped(&mut self) {
        self.to_skip += 1;
    }

    /// A node's state machine did not get `index`.
    pub(crate) fn check_skipped(&mut self, node: NodeId, index: Index) {
        if let Some(found) = self.entry(index) {
            if found.op != SKIPPED {
                let found = *found;
                self.report(format!(
                    "node {node} skips {index}, but {found:?} was applied there"
                ));
            }
            return;
        }
        self.skipped += 1;
        if index != self.last() + 1 || self.skipped > self.to_skip && !self.has_timers {
            let (last, to_skip) = (self.last(), self.to_skip);
            self.report(format!(
                "node {node} skips {index}; the last entry applied by any node is {last}, and {to_skip} entries are not for state machines"
            ));
            return;
        }
        let before = self.entries.last();
        self.entries.push(Applied {
            term: before.map_or(0, |entry| entry.term),
            time_us: before.map_or(0, |entry| entry.time_us),
            op: SKIPPED,
            digest: 0,
            applied_op: None,
            wrote: None,
            value: before.map_or(0, |entry| entry.value),
            answer: 0,
        });
    }

    /// The index at which an operation took effect.
    pub(crate) fn index_of(&self, op: u64) -> Option<Index> {
        self.done_at.get(op as usize).copied().filter(|&at| at > 0)
    }

    /// Allocates the number of a new request.
    pub(crate) fn begin(&mut self) -> u64 {
        self.at.push(0);
        self.done_at.push(0);
        self.refused.push(false);
        self.at.len() as u64 - 1
    }

    /// The client was told that the request will never be applied.
    pub(crate) fn refuse(&mut self, op: u64, why: &str) {
        self.refused[op as usize] = true;
        let at = self.at[op as usize];
        if at > 0 {
            self.report(format!(
                "operation {op} was refused ({why}), but is applied at index {at}"
            ));
        }
    }

    pub(crate) fn report(&mut self, what: String) {
        self.report_as("state machines agree", what);
    }

    pub(crate) fn report_as(&mut self, check: &'static str, facts: String) {
        self.violation.get_or_insert(Violation { check, facts });
    }

    /// Keeps a command that a node is about to apply, unless another one has applied it.
    pub(crate) fn keep_command(&mut self, entry: &Entry<'_>) {
        let last = self.commands.last().map_or(0, |kept| kept.index);
        if entry.index > last {
            self.commands.push(KeptCommand {
                index: entry.index,
                origin: entry.origin,
                command: entry.command.to_vec(),
                timer: entry.timer,
            });
        }
    }

    pub(crate) fn apply(&mut self, node: NodeId, index: Index, entry: Applied) {
        if let Some(found) = self.entry(index) {
            if *found != entry {
                let found = *found;
                self.report(format!(
                    "node {node} applies {entry:?} at index {index}, but {found:?} was applied there before"
                ));
            }
            return;
        }
        if index != self.last() + 1 {
            let last = self.last();
            self.report(format!(
                "node {node} applies index {index}, but the last entry applied by any node is {last}"
            ));
            return;
        }
        if let Some(before) = self.entries.last()
            && (entry.term < before.term || entry.time_us < before.time_us)
        {
            let before = *before;
            self.report(format!(
                "term or time goes back at index {index}: {entry:?} after {before:?}"
            ));
        }
        self.note(
            self.true_times
                .check_stamp((entry.term, index), entry.time_us),
        );
        let pace = (self.true_times).check_pace((entry.term, index), entry.time_us);
        self.note(pace);
        self.entries.push(entry);
        if let Some(op) = entry.applied_op {
            self.record_effect(op, index);
        }
        if let Some((register, value)) = entry.wrote {
            let count = self.registers.len().max(usize::from(register) + 1);
            self.registers.resize(count, Vec::new());
            self.registers[usize::from(register)].push((index, value));
        }
        match entry.op {
            NO_REQUEST => {}
            TIMER => self.timers_fired += 1,
            SESSION_REQUEST => {
                self.session_requests_applied += 1;
                if self.session_requests_applied > self.session_requests_sent {
                    let asked = self.session_requests_sent;
                    self.report(format!(
                        "index {index} is a request about a session, but only {asked} were sent"
                    ));
                }
            }
            op => self.record_request(op, index, &entry),
        }
    }

    /// Operation `op` takes effect at `index`.
    fn record_effect(&mut self, op: u64, index: Index) {
        match self.done_at.get_mut(op as usize) {
            Some(at @ 0) => *at = index,
            Some(&mut first) => self.report(format!(
                "operation {op} takes effect twice, at {first} and at {index}"
            )),
            None => self.report(format!(
                "index {index} applies operation {op}, which no client sent"
            )),
        }
    }

    /// Request `op` is in the log at `index`.
    fn record_request(&mut self, op: u64, index: Index, entry: &Applied) {
        let at = op as usize;
        if at >= self.at.len() {
            self.report(format!(
                "index {index} holds an entry that no client sent: {entry:?}"
            ));
        } else if self.at[at] != 0 {
            let first = self.at[at];
            self.report(format!(
                "operation {at} is applied twice, at {first} and at {index}"
            ));
        } else if self.refused[at] && !self.rescued.contains(&index) {
            self.report(format!(
                "operation {at} was refused, but is applied at index {index}"
            ));
        } else {
            self.at[at] = index;
        }
    }

    /// Hash of the whole history.
    pub(crate) fn digest(&self) -> u64 {
        self.entries.iter().fold(0, |sum, entry| {
            mix(sum ^ entry.digest ^ entry.term.rotate_left(17) ^ entry.time_us.rotate_left(40))
        })
    }
}

/// The history, shared by all nodes and the checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedReference(Arc<Mutex<ReferenceHistory>>);

impl SharedReference {
    /// Never contended: the simulation has one thread.
    pub(crate) fn lock(&self) -> MutexGuard<'_, ReferenceHistory> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(op: u64, value: u64) -> Applied {
        Applied {
            term: 1,
            time_us: 0,
            op,
            digest: 0,
            applied_op: Some(op),
            wrote: None,
            value,
            answer: 0,
        }
    }

    /// A history in which operation 0 was applied at index 1, and index 2 was a query.
    fn reference() -> ReferenceHistory {
        let mut reference = ReferenceHistory::default();
        reference.begin();
        reference.begin();
        reference.expect_skipped();
        reference.apply(NodeId(1), 1, entry(0, 1));
        reference.check_skipped(NodeId(1), 2);
        assert_eq!(reference.violation, None);
        assert_eq!((reference.value_at(2), reference.value_at(3)), (1, 1));
        reference
    }

    #[test]
    fn an_entry_applied_by_one_node_and_skipped_by_another_is_found() {
        for wrong in [
            |reference: &mut ReferenceHistory| reference.check_skipped(NodeId(2), 1),
            |reference: &mut ReferenceHistory| reference.apply(NodeId(2), 2, entry(1, 2)),
            // There was only one query.
            |reference: &mut ReferenceHistory| reference.check_skipped(NodeId(1), 3),
        ] {
            let mut reference = reference();
            wrong(&mut reference);
            assert!(reference.violation.is_some());
        }
        let mut reference = reference();
        reference.check_skipped(NodeId(2), 2);
        reference.apply(NodeId(2), 3, entry(1, 2));
        assert_eq!(reference.violation, None);
    }

    #[test]
    fn an_operation_applied_twice_and_a_changed_answer_are_found() {
        let mut reference = reference();
        reference.apply(NodeId(1), 3, entry(1, 2));
        // Request 2 is a retry of operation 1.
        let again = reference.begin();
        let retry = |applied_op, answer| Applied {
            applied_op,
            answer,
            ..entry(again, 2)
        };
        reference.check_repeated_answer(NodeId(1), 1, 0, 0);
        reference.apply(NodeId(1), 4, retry(None, 0));
        assert_eq!(
            (reference.violation.take(), reference.index_of(1)),
            (None, Some(3))
        );
        assert_eq!(reference.repeated_from_snapshots, 0);
        reference.check_repeated_answer(NodeId(2), 1, 0, 3);
        assert_eq!(reference.repeated_from_snapshots, 1, "it took effect at 3");
        let wrongs: [fn(&mut ReferenceHistory, Applied); 5] = [
            |reference, entry| reference.apply(NodeId(2), 4, entry),
            |reference, _| reference.check_repeated_answer(NodeId(2), 1, 7, 0),
            |reference, _| reference.check_repeated_answer(NodeId(2), 2, 0, 0),
            |reference, entry| {
                let third = reference.begin();
                reference.apply(NodeId(1), 5, Applied { op: third, ..entry });
            },
            // A request about a session that no client sent.
            |reference, entry| {
                let about = Applied {
                    op: SESSION_REQUEST,
                    applied_op: None,
                    ..entry
                };
                reference.apply(NodeId(1), 6, about);
            },
        ];
        for (number, wrong) in wrongs.iter().enumerate() {
            wrong(&mut reference, retry(Some(1), 0));
            assert!(reference.violation.take().is_some(), "number {number}");
        }
    }

    #[test]
    fn different_snapshots_of_one_index_are_found() {
        let mut reference = reference();
        for (node, index, bytes) in [(1, 2, 7), (2, 2, 7), (3, 1, 8)] {
            reference.check_snapshot(NodeId(node), index, bytes);
            assert_eq!(reference.violation, None);
        }
        reference.check_snapshot(NodeId(3), 2, 8);
        assert!(reference.violation.is_some());
    }

    #[test]
    fn a_register_holds_the_last_value_written_up_to_an_index() {
        let mut reference = reference();
        let wrote = |value| Applied {
            wrote: Some((1, value)),
            ..entry(1, 2)
        };
        reference.apply(NodeId(1), 3, wrote(7));
        reference.apply(NodeId(1), 4, wrote(8));
        let found = [2, 3, 4, 9].map(|index| reference.register_at(1, index));
        assert_eq!(found, [None, Some(7), Some(8), Some(8)]);
        assert_eq!(reference.register_at(0, 9), None);
    }
}
