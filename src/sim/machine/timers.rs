//! The timers that simulated state machines set, and when each of them may fire.

use crate::sim::machine::true_time::Pending;
use crate::sim::rng::Rng;
use crate::types::Index;

/// Few keys, so that pending timers are often moved and cancelled.
const KEYS: u64 = 12;

/// Draws the change that the command at `index` makes to a timer: its key, and the delay or `None`
/// to cancel it. `long_us`: some delays are up to so long.
pub(crate) fn change_at(index: Index, long_us: u64) -> Option<(u64, Option<u64>)> {
    let mut rng = Rng::new(index);
    let key = rng.below(KEYS);
    let longest_us = rng.pick(&[1, 2_000, 100_000, long_us.max(2_000_000)]);
    let delay_us = rng.below(longest_us);
    rng.chance(200_000)
        .then(|| (key, rng.chance(800_000).then_some(delay_us)))
}

/// All changes of the timers in the reference history: index, key, and the timer that is pending
/// afterwards.
#[derive(Debug, Default)]
pub(crate) struct TimerHistory(Vec<(Index, u64, Option<Pending>)>);

impl TimerHistory {
    /// Records a change, unless another node has applied it.
    pub(crate) fn record(&mut self, index: Index, key: u64, timer: Option<Pending>) {
        if self.0.last().is_none_or(|last| last.0 < index) {
            self.0.push((index, key, timer));
        }
    }

    /// The timer with this key, as of the entry before `index`.
    pub(crate) fn before(&self, index: Index, key: u64) -> Option<Pending> {
        let before = &self.0[..self.0.partition_point(|change| change.0 < index)];
        before.iter().rfind(|change| change.1 == key)?.2
    }

    /// The timers that are pending at the end.
    pub(crate) fn pending(&self) -> impl Iterator<Item = Pending> {
        (0..KEYS).filter_map(|key| self.before(Index::MAX, key))
    }

    pub(crate) fn truncate(&mut self, kept: Index) {
        self.0.retain(|change| change.0 <= kept);
    }
}
