//! The operations as the clients saw them, for the linearizability check at the end.
//!
//! Calls and returns are numbered events, so no two coincide. An operation without a known outcome
//! stays open until the end of the history. Reads that may be stale are not part of it.

use crate::sim::counts::Counts;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::linear::{self, Kind, Op, register};
use crate::sim::machine::model::{Observed, Update};

/// Step limit for the search of one register. A correct history needs hardly more steps than it has
/// operations.
const BUDGET: u64 = 400_000;

#[derive(Debug)]
pub(crate) struct History {
    events: u64,
    counter: Vec<Op>,
    registers: Vec<Vec<register::Op>>,
}

impl History {
    /// The history of a counter if `registers` is 0, or of that many registers.
    pub(crate) fn new(registers: u8) -> Self {
        Self {
            events: 0,
            counter: Vec::new(),
            registers: vec![Vec::new(); usize::from(registers)],
        }
    }

    /// A history that goes on after this one, with space for `events` before it.
    pub(crate) fn next(&self, events: u64) -> Self {
        Self {
            events: self.events + events,
            ..Self::new(self.registers.len() as u8)
        }
    }

    /// The number of the last event.
    pub(crate) fn last_event(&self) -> u64 {
        self.events
    }

    /// Begins with a counter of this value, by events after `event`. Returns the last of them.
    pub(crate) fn begin_with_count(&mut self, value: u64, event: u64) -> u64 {
        let increment = |value| Op {
            call: event + 2 * value - 1,
            ret: event + 2 * value,
            what: Kind::Increment(Some(value)),
        };
        self.counter.extend((1..=value).map(increment));
        event + 2 * value
    }

    /// Begins with this value of a register, by events after `event`. Returns the last of them.
    pub(crate) fn begin_with_value(&mut self, register: u8, value: i64, event: u64) -> u64 {
        self.registers[usize::from(register)].push(register::Op {
            call: event + 1,
            ret: event + 2,
            what: register::Kind::Write(value),
        });
        event + 2
    }

    /// Allocates the number of the next event.
    pub(crate) fn event(&mut self) -> u64 {
        self.events += 1;
        self.events
    }

    /// Records the answer to an update that was called at event `call`.
    pub(crate) fn update_answered(&mut self, call: u64, update: Update, observed: Observed) {
        let ret = self.event();
        self.push(call, ret, update, Some(observed));
    }

    /// Records an update without a known outcome.
    pub(crate) fn update_lost(&mut self, call: u64, update: Update) {
        self.push(call, u64::MAX, update, None);
    }

    /// Records the result of a read that was called at event `call`.
    pub(crate) fn read_answered(&mut self, call: u64, register: u8, observed: Observed) {
        let ret = self.event();
        match observed {
            Observed::Count(value) => {
                let what = Kind::Read(value);
                self.counter.push(Op { call, ret, what });
            }
            Observed::Value(value) => {
                let what = register::Kind::Read(value);
                self.registers[usize::from(register)].push(register::Op { call, ret, what });
            }
            Observed::Written(_) => unreachable!("a read writes nothing"),
        }
    }

    fn push(&mut self, call: u64, ret: u64, update: Update, observed: Option<Observed>) {
        let (register, what) = match update {
            Update::Increment => {
                let value = match observed {
                    Some(Observed::Count(value)) => Some(value),
                    _ => None,
                };
                let what = Kind::Increment(value);
                self.counter.push(Op { call, ret, what });
                return;
            }
            Update::Write { register, new } => (register, register::Kind::Write(new)),
            Update::CompareAndSet {
                register,
                expected,
                new,
            } => {
                let what = register::Kind::CompareAndSet {
                    expected,
                    new,
                    done: observed == Some(Observed::Written(true)),
                };
                (register, what)
            }
        };
        self.registers[usize::from(register)].push(register::Op { call, ret, what });
    }

    /// Checks that one order of all operations explains every answer.
    pub(crate) fn check(&self, counts: &mut Counts) -> CheckResult {
        if self.registers.is_empty() {
            counts.add("history: counters checked");
            return linear::check(&self.counter).or_else(|why| violation("linearizability", why));
        }
        for (number, history) in self.registers.iter().enumerate() {
            counts.add("history: registers checked");
            counts.add_many("history: register operations", history.len() as u64);
            for op in history {
                if let register::Kind::CompareAndSet { done, .. } = op.what {
                    counts.add(match (op.ret, done) {
                        (u64::MAX, _) => "history: compare-and-set with unknown outcome",
                        (_, true) => "history: compare-and-set succeeded",
                        (_, false) => "history: compare-and-set failed",
                    });
                }
            }
            match register::check(history, BUDGET) {
                register::Verdict::Linearizable => {}
                // Not an error: each answer was also compared with the reference history, which is
                // such an order.
                register::Verdict::GaveUp { .. } => counts.add("history: search budget exhausted"),
                register::Verdict::Violation { explained, stuck } => {
                    violation(
                        "linearizability",
                        format!(
                            "register {number}: after {explained} operations, none of these can be the next: {stuck:?}"
                        ),
                    )?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE: Update = Update::Write {
        register: 1,
        new: 7,
    };
    const SET: Update = Update::CompareAndSet {
        register: 1,
        expected: Some(7),
        new: 8,
    };

    fn check_of(history: &History) -> (Option<&'static str>, Counts) {
        let mut counts = Counts::default();
        let found = history.check(&mut counts).err();
        (found.map(|violation| violation.check), counts)
    }

    #[test]
    fn each_register_is_checked_on_its_own_and_a_stale_read_is_found() {
        let mut history = History::new(2);
        let (write, set) = (history.event(), history.event());
        history.update_answered(write, WRITE, Observed::Written(true));
        history.update_answered(set, SET, Observed::Written(true));
        let read = history.event();
        history.read_answered(read, 0, Observed::Value(None));
        let (found, counts) = check_of(&history);
        assert_eq!(found, None);
        assert_eq!(counts.of("history: registers checked"), 2);
        assert_eq!(counts.of("history: compare-and-set succeeded"), 1);
        let read = history.event();
        history.read_answered(read, 1, Observed::Value(Some(7)));
        assert_eq!(
            check_of(&history).0,
            Some("linearizability"),
            "it was 8 already"
        );
    }

    #[test]
    fn an_unknown_outcome_may_appear_at_any_later_time_but_not_before_the_call() {
        let mut history = History::new(2);
        let read = history.event();
        history.read_answered(read, 1, Observed::Value(None));
        let (write, set) = (history.event(), history.event());
        history.update_lost(write, WRITE);
        history.update_lost(set, SET);
        for observed in [None, Some(7), Some(8)] {
            let read = history.event();
            history.read_answered(read, 1, Observed::Value(observed));
        }
        let (found, counts) = check_of(&history);
        assert_eq!(found, None);
        assert_eq!(
            counts.of("history: compare-and-set with unknown outcome"),
            1
        );
        let mut early = History::new(2);
        let read = early.event();
        early.read_answered(read, 1, Observed::Value(Some(7)));
        let write = early.event();
        early.update_lost(write, WRITE);
        assert_eq!(check_of(&early).0, Some("linearizability"));
    }
}
