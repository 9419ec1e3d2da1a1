//! The failures behind `SnapshotStatus::error`: the last one of each kind of work. A failure ends
//! when its own kind succeeds, or is not needed any more.

use std::fmt::Display;

use crate::types::Index;
use crate::util::sparse::Sparse;

/// Failed work is repeated at this interval, so that its alarm ends soon after its cause.
const RETRY_US: u64 = 30_000_000;
/// A failed snapshot may cost as much as a whole one, so each in a row doubles the interval.
const MAX_DOUBLINGS: u32 = 3;
/// Under load, the next snapshot may be due as soon as one has failed. It waits this long after the
/// second failure in a row, and twice as long after each further one, but not beyond the retry. So
/// a short fault costs a short pause, and a lasting one does not keep a core busy.
const FIRST_PAUSE_US: u64 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Take,
    /// The snapshot of a state on disk, for which no checkpoint makes up. It is needless once no
    /// follower or backup asks again.
    Copy,
    /// Its leader repeats it. It is needless once the node has caught up.
    Receive,
    /// The file cannot be read. The verification that follows ends the failure.
    Send,
    /// The removal of old snapshots.
    Remove,
}

#[derive(Debug, PartialEq, Eq)]
struct Failed {
    work: Work,
    index: Index,
    text: String,
    retry_us: u64,
    /// The end of the pause of the snapshots that become due.
    pause_end_us: u64,
    /// The failures in a row before this one.
    repeats: u32,
}

#[derive(Debug, Default)]
pub(crate) struct Failures(Sparse<Vec<Failed>>);

impl Failures {
    /// Records a failure for the snapshot of `index`, which is repeated some time after `now_us`.
    pub(crate) fn add(&self, work: Work, index: Index, why: &dyn Display, now_us: u64) {
        let text = match work {
            Work::Remove => format!("old snapshots not removed: {why}"),
            _ => format!("snapshot of everything up to {index}: {why}"),
        };
        let mut all = self.0.lock();
        let before = all.iter().find(|failed| failed.work == work);
        let repeats = before.map_or(0, |failed| failed.repeats.saturating_add(1));
        let retry_us = match work {
            Work::Take => now_us.saturating_add(RETRY_US << repeats.min(MAX_DOUBLINGS)),
            Work::Copy | Work::Remove => now_us + RETRY_US,
            Work::Receive | Work::Send => u64::MAX,
        };
        let pause_end_us = match repeats.checked_sub(1) {
            // A state on disk without snapshots still needs its checkpoints.
            Some(doublings) if retry_us < u64::MAX => {
                let pause_us = FIRST_PAUSE_US.saturating_mul(2u64.saturating_pow(doublings));
                now_us.saturating_add(pause_us).min(retry_us)
            }
            _ => 0,
        };
        all.retain(|failed| failed.work != work);
        all.push(Failed {
            work,
            index,
            text,
            retry_us,
            pause_end_us,
            repeats,
        });
    }

    /// Records that the state machine takes no snapshots. That is not tried again.
    pub(crate) fn add_unsupported(&self, index: Index, why: &dyn Display) {
        self.add(Work::Take, index, why, u64::MAX);
    }

    pub(crate) fn end(&self, work: Work) {
        self.0.lock().retain(|failed| failed.work != work);
    }

    pub(crate) fn has(&self, work: Work) -> bool {
        self.0.lock().iter().any(|failed| failed.work == work)
    }

    pub(crate) fn retry_us(&self) -> u64 {
        let times = self.0.lock().iter().map(|failed| failed.retry_us).min();
        times.unwrap_or(u64::MAX)
    }

    /// The time until which a snapshot that is due has to wait, since the last ones have failed.
    pub(crate) fn pause_end_us(&self) -> u64 {
        let all = self.0.lock();
        let failed = all.iter().find(|failed| failed.work == Work::Take);
        failed.map_or(0, |failed| failed.pause_end_us)
    }

    /// Whether this work is to be repeated now.
    pub(crate) fn take_retry(&self, work: Work, now_us: u64) -> bool {
        let mut all = self.0.lock();
        let due = all
            .iter_mut()
            .find(|it| it.work == work && it.retry_us <= now_us);
        due.map(|it| it.retry_us = now_us + RETRY_US).is_some()
    }

    /// The text for the status of a node with this commit index.
    pub(crate) fn text(&self, committed: Index) -> Option<String> {
        let all = self.0.lock();
        let lasting = all
            .iter()
            .filter(|it| it.work != Work::Receive || committed < it.index);
        let texts = Vec::from_iter(lasting.map(|it| it.text.as_str()));
        (!texts.is_empty()).then(|| texts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_the_retry_and_ends_with_a_success() {
        let failures = Failures::default();
        let pauses = Vec::from_iter((0..100).map(|_| {
            failures.add(Work::Take, 7, &"it does not decode", 0);
            failures.pause_end_us() / 1_000_000
        }));
        assert_eq!(pauses[..10], [0, 1, 2, 4, 8, 16, 32, 64, 128, 240]);
        assert_eq!(pauses[99], 240);
        failures.end(Work::Take);
        for _ in 0..3 {
            assert_eq!(failures.pause_end_us(), 0);
            failures.add_unsupported(7, &"it has no snapshots");
        }
    }

    #[test]
    fn a_failure_ends_only_by_its_own_kind_of_work() {
        let kinds = [
            Work::Take,
            Work::Copy,
            Work::Receive,
            Work::Send,
            Work::Remove,
        ];
        for failed in kinds {
            let failures = Failures::default();
            failures.add(failed, 7, &"no room", 0);
            for other in kinds.into_iter().filter(|work| *work != failed) {
                failures.end(other);
            }
            assert!(failures.text(6).unwrap().ends_with(": no room"));
            assert_eq!(failures.text(7).is_none(), failed == Work::Receive);
            failures.end(failed);
            assert_eq!(failures.text(6), None);
        }
    }
}
