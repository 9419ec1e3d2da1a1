//! The timers that simulated state machines set, and when each of them may fire.

use crate::sim::rng::Rng;
use crate::types::Index;

/// Few keys, so that pending timers are often moved and cancelled.
const KEYS: u64 = 12;

/// What the command at `index` does to a timer: its key, and the delay or `None` to cancel it.
pub(crate) fn change_at(index: Index) -> Option<(u64, Option<u64>)> {
    let mut rng = Rng::new(index);
    let key = rng.below(KEYS);
    let longest_us = rng.pick(&[1, 2_000, 100_000, 2_000_000]);
    let delay_us = rng.below(longest_us);
    rng.chance(200_000)
        .then(|| (key, rng.chance(800_000).then_some(delay_us)))
}

/// All changes of the timers in the reference history: index, key, and the time at which it is due afterwards.
#[derive(Debug, Default)]
pub(crate) struct TimerHistory(Vec<(Index, u64, Option<u64>)>);

impl TimerHistory {
    /// Records a change, unless another node has applied it.
    pub(crate) fn record(&mut self, index: Index, key: u64, due_us: Option<u64>) {
        if self.0.last().is_none_or(|last| last.0 < index) {
            self.0.push((index, key, due_us));
        }
    }

    /// When a timer is due, as of the entry before `index`.
    pub(crate) fn due_before(&self, index: Index, key: u64) -> Option<u64> {
        let before = &self.0[..self.0.partition_point(|change| change.0 < index)];
        before.iter().rfind(|change| change.1 == key)?.2
    }

    /// The key of a timer that is pending at the end.
    pub(crate) fn pending(&self) -> Option<u64> {
        (0..KEYS).find(|key| self.due_before(Index::MAX, *key).is_some())
    }

    pub(crate) fn truncate(&mut self, kept: Index) {
        self.0.retain(|change| change.0 <= kept);
    }
}
