//! Nacos's locks: a key is locked until its time is over. A lock has no owner, so any client may
//! release it.
//!
//! Invariant: `by_end` has exactly the entries of `ends`.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::digest::Sum;

/// Most keys that are locked at a time.
const MAX_LOCKS: usize = 100_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Acquire { key: Arc<str>, duration_ms: u64 },
    Release { key: Arc<str> },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    Done,
    /// The key is locked already, or was not locked.
    Refused,
    TooMany,
}

/// When each lock ends, by the time of the log.
type Ends = OrdMap<Arc<str>, u64>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Ends", into = "Ends")]
pub(crate) struct State {
    ends: Ends,
    by_end: OrdSet<(u64, Arc<str>)>,
    pub(super) sum: Sum,
}

impl From<Ends> for State {
    fn from(ends: Ends) -> Self {
        Self {
            by_end: ends.iter().map(|(key, end)| (*end, key.clone())).collect(),
            sum: Sum::of(ends.iter()),
            ends,
        }
    }
}

impl From<State> for Ends {
    fn from(state: State) -> Self {
        state.ends
    }
}

impl State {
    pub(super) fn apply(&mut self, change: Change, time_ms: u64) -> Answer {
        while let Some((_, key)) = self.by_end.get_min().filter(|(end, _)| *end <= time_ms) {
            self.release(key.clone());
        }
        match change {
            Change::Acquire { key, .. } if self.ends.contains_key(&key) => Answer::Refused,
            Change::Acquire { .. } if self.ends.len() >= MAX_LOCKS => Answer::TooMany,
            Change::Acquire { key, duration_ms } => {
                let end = time_ms.saturating_add(duration_ms);
                self.sum.add(&(&key, end));
                self.by_end.insert((end, key.clone()));
                self.ends.insert(key, end);
                Answer::Done
            }
            Change::Release { key } => self.release(key),
        }
    }

    fn release(&mut self, key: Arc<str>) -> Answer {
        let Some(end) = self.ends.remove(&key) else {
            return Answer::Refused;
        };
        self.sum.remove(&(&key, end));
        self.by_end.remove(&(end, key));
        Answer::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_lasts_until_it_is_released_or_its_time_is_over() {
        let mut state = State::default();
        let (key, duration_ms) = (Arc::<str>::from("a"), 10);
        let release = Change::Release { key: key.clone() };
        let acquire = Change::Acquire { key, duration_ms };
        for (change, time_ms, expected) in [
            (&acquire, 0, Answer::Done),
            (&acquire, 9, Answer::Refused),
            (&acquire, 10, Answer::Done),
            (&release, 11, Answer::Done),
            (&release, 11, Answer::Refused),
            (&acquire, 11, Answer::Done),
            (&release, 21, Answer::Refused),
        ] {
            assert_eq!(state.apply(change.clone(), time_ms), expected, "{time_ms}");
        }
        assert!(state.by_end.is_empty() && state.sum == Sum::default());
    }
}
