//! Simulated time advances.
//!
//! Time stands still while any task has work. So a task that always finds work, or two that give
//! each other work, would keep a run from ending. On a real node they would occupy a core.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use crate::sim::invariants::{CheckResult, Violation, violation};

/// The most polls at one instant; far more than the replay of a long log on 100 groups takes.
const MAX_POLLS: u32 = 1_000_000;
/// A failure tells who has made so many of the last polls.
const SAMPLED_POLLS: u32 = 1_000;
/// It names so many of these pollers.
const SHOWN_POLLERS: usize = 4;

/// Turns without progress after which a node that cannot sleep counts as spinning.
const MAX_SPINS: u32 = 1_000;

/// Counts the consecutive turns without progress after which a node or a driver could not sleep.
#[derive(Debug, Default)]
pub(crate) struct Spins(u32);

impl Spins {
    /// Counts such a turn, and returns their number. `why` says what keeps whom awake.
    pub(crate) fn count(&mut self, why: fmt::Arguments<'_>) -> Result<u32, Violation> {
        self.0 += 1;
        if self.0 > MAX_SPINS {
            violation("no spinning", format!("{why}, but makes no progress"))?;
        }
        Ok(self.0)
    }

    pub(crate) fn reset(&mut self) {
        self.0 = 0;
    }
}

/// Counts the polls since simulated time has last advanced.
#[derive(Debug, Default)]
pub(crate) struct Standstill {
    since_us: u64,
    polls: u32,
    sample: BTreeMap<String, Polls>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Polls {
    all: u32,
    with_work: u32,
}

impl Standstill {
    /// Counts a poll that has done this much work. `poller` names its task and its node.
    pub(crate) fn check(
        &mut self,
        now_us: u64,
        work: usize,
        poller: impl FnOnce() -> String,
    ) -> CheckResult {
        if self.since_us != now_us {
            self.since_us = now_us;
            self.restart();
        }
        self.polls += 1;
        if self.polls <= MAX_POLLS - SAMPLED_POLLS {
            return Ok(());
        }
        self.add_to_sample(poller(), work)
    }

    /// Begins to count anew. Work that a test adds at one instant has no bound.
    pub(crate) fn restart(&mut self) {
        self.polls = 0;
        if !self.sample.is_empty() {
            self.sample.clear();
        }
    }

    fn add_to_sample(&mut self, poller: String, work: usize) -> CheckResult {
        let polls = self.sample.entry(poller).or_default();
        polls.all += 1;
        polls.with_work += u32::from(work > 0);
        if self.polls < MAX_POLLS {
            return Ok(());
        }
        let mut pollers = Vec::from_iter(&self.sample);
        pollers.sort_by_key(|(_, polls)| Reverse((polls.with_work, polls.all)));
        let shown = pollers.iter().take(SHOWN_POLLERS).map(|(name, polls)| {
            format!(
                "{name} ({} polls, {} with work)",
                polls.all, polls.with_work
            )
        });
        violation(
            "time advances",
            format!(
                "it has stood at {} us for {MAX_POLLS} polls; the busiest of the last {SAMPLED_POLLS}: {}",
                self.since_us,
                Vec::from_iter(shown).join(", ")
            ),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standstill_names_the_poller_with_work_first() {
        let mut standstill = Standstill::default();
        let mut poll = |now_us, count: u32| {
            (0..count).try_for_each(|at| match at % 10 {
                0 => standstill.check(now_us, 1, || "Send of n2".into()),
                _ => standstill.check(now_us, 0, || "Apply of n1".into()),
            })
        };
        assert_eq!(poll(7, MAX_POLLS - 1), Ok(()));
        let facts = poll(8, MAX_POLLS).unwrap_err().facts;
        let pollers = "Send of n2 (100 polls, 100 with work), Apply of n1 (900 polls, 0 with work)";
        assert!(
            facts.contains("at 8 us") && facts.ends_with(pollers),
            "{facts}"
        );
    }
}
