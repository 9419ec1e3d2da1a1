//! Measures where commands spend their time.
//!
//! One command at a time is measured, on the leader. Each hop stamps it, and when its caller has
//! the answer, the times between the stamps go into histograms. For all other commands a hop costs
//! one comparison per poll. The leader's own flush and the first acknowledgement happen in
//! parallel, so both are measured from the write.
//!
//! A forwarded command has its caller on another node. It is measured from its index until it is
//! applied, and has no `queue` and no `answer`.
//!
//! ```text
//!  proposed ─ queue ─▶ sequenced ─ write ─▶ written ┬─ flush ─▶ own disk     ┬─▶ committed ─ apply ─▶ applied ─ answer ─▶
//!                          │                        └─ peers ─▶ first answer ┘       │
//!                          └────────────────────────────── commit ───────────────────┘
//! ```

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use storage::lock::Mutex;

use crate::status::HopStatus;
use crate::status::histogram::Histogram;
use crate::util::clock::Clock;

/// A point on the path of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stamp {
    Proposed,
    Sequenced,
    Written,
    Flushed,
    Acknowledged,
    Committed,
    Applied,
}

const STAMPS: usize = 7;

/// The reported hops: a name, and the stamps at both ends (`None`: the answer).
const HOPS: [(&str, Stamp, Option<Stamp>); 8] = [
    ("queue", Stamp::Proposed, Some(Stamp::Sequenced)),
    ("write", Stamp::Sequenced, Some(Stamp::Written)),
    ("flush", Stamp::Written, Some(Stamp::Flushed)),
    ("peers", Stamp::Written, Some(Stamp::Acknowledged)),
    ("commit", Stamp::Sequenced, Some(Stamp::Committed)),
    ("apply", Stamp::Committed, Some(Stamp::Applied)),
    ("answer", Stamp::Applied, None),
    ("total", Stamp::Proposed, None),
];

/// Stands for the token of a forwarded command: the last generation of the last slot.
const FORWARDED: u64 = u64::MAX;

/// Measurements are reported for at least this long, and at most twice as long.
const WINDOW_US: u64 = 10_000_000;
/// After this time a measurement is abandoned: the command was refused, or its answer is not taken.
const GIVE_UP_US: u64 = 2_000_000;
/// Longer times are recorded as this one.
const LONGEST_US: u64 = 60_000_000;

#[derive(Debug)]
pub(crate) struct Hops {
    clock: Clock,
    /// The index of the command that is measured; 0 for none.
    index: AtomicU64,
    token: AtomicU64,
    stamps: [AtomicU64; STAMPS],
    times: Mutex<Times>,
}

#[derive(Debug)]
struct Times {
    since_us: u64,
    /// `None` until a command was measured: a group without load needs no histograms.
    now: Option<Histograms>,
    before: Option<Histograms>,
    /// All measurements since the group was opened.
    ever: Option<Box<[Histogram; HOPS.len()]>>,
}

/// A precise histogram for each hop.
type Histograms = Box<[hdrhistogram::Histogram<u32>; HOPS.len()]>;

/// Creates an empty histogram, which grows to the longest time that it has recorded.
fn empty() -> hdrhistogram::Histogram<u32> {
    hdrhistogram::Histogram::new(2).expect("a sound precision")
}

impl Hops {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            index: AtomicU64::new(0),
            token: AtomicU64::new(0),
            stamps: std::array::from_fn(|_| AtomicU64::new(0)),
            times: Mutex::new(Times {
                since_us: 0,
                now: None,
                before: None,
                ever: None,
            }),
        }
    }

    fn stamp(&self, stamp: Stamp) -> &AtomicU64 {
        &self.stamps[stamp as usize]
    }

    /// Whether the next command can be measured.
    pub(crate) fn is_free(&self, now_us: u64) -> bool {
        self.index.load(Ordering::Acquire) == 0
            || now_us >= self.stamp(Stamp::Sequenced).load(Ordering::Relaxed) + GIVE_UP_US
    }

    /// Starts a measurement. Only the consensus stage calls this.
    pub(crate) fn begin(&self, token: u64, index: u64, proposed_us: u64, now_us: u64) {
        self.index.store(0, Ordering::Relaxed);
        for stamp in &self.stamps {
            stamp.store(0, Ordering::Relaxed);
        }
        self.stamp(Stamp::Proposed)
            .store(proposed_us.max(1), Ordering::Relaxed);
        self.stamp(Stamp::Sequenced)
            .store(now_us.max(1), Ordering::Relaxed);
        self.token.store(token, Ordering::Relaxed);
        self.index.store(index, Ordering::Release);
    }

    /// Starts the measurement of a forwarded command. Only the consensus stage calls this.
    pub(crate) fn begin_forwarded(&self, index: u64, now_us: u64) {
        self.begin(FORWARDED, index, now_us, now_us);
    }

    /// All entries up to `upto` have passed `stamp`.
    #[inline]
    pub(crate) fn pass(&self, stamp: Stamp, upto: u64) {
        self.pass_at(stamp, upto, || self.clock.now_us());
    }

    #[inline]
    fn pass_at(&self, stamp: Stamp, upto: u64, now_us: impl FnOnce() -> u64) {
        let index = self.index.load(Ordering::Acquire);
        if index != 0 && index <= upto && self.stamp(stamp).load(Ordering::Relaxed) == 0 {
            let now_us = now_us().max(1);
            self.stamp(stamp).store(now_us, Ordering::Relaxed);
            if stamp == Stamp::Applied && self.is_forwarded() {
                self.end(now_us);
            }
        }
    }

    /// The caller has the answer to the request with this token.
    #[inline]
    pub(crate) fn answered(&self, token: u64) {
        if self.token.load(Ordering::Relaxed) == token && self.index.load(Ordering::Acquire) != 0 {
            self.end(self.clock.now_us());
        }
    }

    fn is_forwarded(&self) -> bool {
        self.token.load(Ordering::Relaxed) == FORWARDED
    }

    #[cold]
    fn end(&self, now_us: u64) {
        let at = |stamp: Stamp| self.stamp(stamp).load(Ordering::Relaxed);
        // An answer does not wait for `status`, which holds the lock.
        if let Ok(mut times) = self.times.try_lock() {
            times.turn(now_us);
            let Times { now, ever, .. } = &mut *times;
            let now = now.get_or_insert_with(|| Box::new(std::array::from_fn(|_| empty())));
            let ever = ever.get_or_insert_default();
            for (hop, (name, from, to)) in HOPS.iter().enumerate() {
                if self.is_forwarded() && matches!(*name, "queue" | "answer") {
                    continue;
                }
                let (from, to) = (at(*from), to.map_or(now_us, at));
                // A stamp may be missing: of a flush that is slower than the quorum, or of an
                // answer that was taken before the apply stage had stamped it.
                if from != 0 && to != 0 {
                    let time_us = to.saturating_sub(from).clamp(1, LONGEST_US);
                    now[hop].record(time_us).expect("it grows");
                    ever[hop].record(time_us);
                }
            }
        }
        self.index.store(0, Ordering::Release);
    }

    /// Frees the histograms whose measurements are outdated. Returns when the others will be, or
    /// `u64::MAX` if none are left.
    pub(crate) fn release_memory(&self, now_us: u64) -> u64 {
        let Ok(mut times) = self.times.try_lock() else {
            return now_us + WINDOW_US;
        };
        times.turn(now_us);
        times.release_memory();
        if times.now.is_none() && times.before.is_none() {
            return u64::MAX;
        }
        times.since_us + 2 * WINDOW_US
    }

    /// The measurements of the last seconds.
    pub(crate) fn status(&self) -> Vec<HopStatus> {
        self.status_at(self.clock.now_us())
    }

    fn status_at(&self, now_us: u64) -> Vec<HopStatus> {
        let mut times = self.times.lock();
        times.turn(now_us);
        times.release_memory();
        let Times {
            now, before, ever, ..
        } = &*times;
        let hops = HOPS.iter().enumerate();
        hops.map(|(hop, &(name, ..))| {
            let mut all = empty();
            let windows = [now, before].into_iter().flatten();
            // An idle group has none: a scrape of thousands of groups spends no time on them.
            for window in windows.filter(|histograms| !histograms[hop].is_empty()) {
                let added = all.add(&window[hop]);
                assert!(added.is_ok(), "a histogram grows");
            }
            let at = |quantile| Duration::from_micros(all.value_at_quantile(quantile));
            HopStatus {
                name,
                count: all.len(),
                p50: at(0.5),
                p99: at(0.99),
                max: Duration::from_micros(all.max()),
                times: ever
                    .as_ref()
                    .map_or_else(Histogram::default, |ever| ever[hop].clone()),
            }
        })
        .collect()
    }
}

impl Times {
    /// Drops measurements that are too old.
    fn turn(&mut self, now_us: u64) {
        let age_us = now_us.saturating_sub(self.since_us);
        if age_us < WINDOW_US {
            return;
        }
        std::mem::swap(&mut self.now, &mut self.before);
        let outdated = [
            Some(&mut self.now),
            (age_us >= 2 * WINDOW_US).then_some(&mut self.before),
        ];
        for histogram in outdated
            .into_iter()
            .flatten()
            .flatten()
            .flat_map(|all| all.iter_mut())
        {
            histogram.reset();
        }
        self.since_us = now_us;
    }

    /// Drops histograms without measurements: a group that has become idle needs none.
    fn release_memory(&mut self) {
        for histograms in [&mut self.now, &mut self.before] {
            let is_empty = |all: &mut Histograms| all.iter().all(|one| one.is_empty());
            histograms.take_if(is_empty);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn p50_us(hops: &Hops, now_us: u64) -> Vec<(&'static str, u64, u128)> {
        let status = hops.status_at(now_us);
        let told = status.iter().filter(|hop| hop.count > 0);
        told.map(|hop| (hop.name, hop.count, hop.p50.as_micros()))
            .collect()
    }

    #[test]
    fn a_command_is_followed_from_the_call_to_the_answer() {
        let hops = Hops::new(Clock::system());
        assert!(hops.is_free(0));
        hops.begin(7, 40, 100, 110);
        assert!(!hops.is_free(200));
        for (stamp, upto, at) in [
            (Stamp::Written, 39, 111), // Not yet.
            (Stamp::Written, 41, 115),
            (Stamp::Written, 50, 119), // It had been.
            (Stamp::Acknowledged, 41, 145),
            (Stamp::Committed, 41, 146),
            (Stamp::Applied, 41, 150),
        ] {
            hops.pass_at(stamp, upto, || at);
        }
        hops.answered(8);
        assert!(!hops.is_free(200), "that was another one");
        hops.end(160);
        assert!(hops.is_free(160));
        // Its own flush was not waited for.
        let expected = [
            ("queue", 1, 10),
            ("write", 1, 5),
            ("peers", 1, 30),
            ("commit", 1, 36),
            ("apply", 1, 4),
            ("answer", 1, 10),
            ("total", 1, 60),
        ];
        assert_eq!(p50_us(&hops, 161), expected);
        hops.answered(7);
        assert_eq!(p50_us(&hops, 171), expected, "it counts once");
    }

    #[test]
    fn a_forwarded_command_is_followed_from_its_index_until_it_is_applied() {
        let hops = Hops::new(Clock::system());
        hops.begin_forwarded(40, 110);
        for (stamp, at) in [
            (Stamp::Written, 115),
            (Stamp::Flushed, 135),
            (Stamp::Committed, 146),
            (Stamp::Applied, 150),
        ] {
            assert!(!hops.is_free(at));
            hops.pass_at(stamp, 40, || at);
        }
        assert!(hops.is_free(150));
        let expected = [
            ("write", 1, 5),
            ("flush", 1, 20),
            ("commit", 1, 36),
            ("apply", 1, 4),
            ("total", 1, 40),
        ];
        assert_eq!(p50_us(&hops, 151), expected);
    }

    #[test]
    fn the_histograms_are_freed_once_they_are_outdated() {
        let hops = Hops::new(Clock::system());
        assert_eq!(hops.release_memory(0), u64::MAX);
        hops.begin(1, 1, 1000, 1000);
        hops.end(1050);
        let due_us = hops.release_memory(2000);
        assert_eq!(due_us, 2 * WINDOW_US);
        assert_eq!(p50_us(&hops, 3000).last(), Some(&("total", 1, 50)));
        assert_eq!(hops.release_memory(due_us), u64::MAX);
    }

    #[test]
    fn old_times_are_forgotten_and_lost_commands_given_up() {
        let hops = Hops::new(Clock::system());
        let follow = |at: u64| {
            hops.begin(at, 1, at, at);
            hops.end(at + 50);
        };
        follow(1000);
        let total = |now_us| hops.status_at(now_us).pop().map_or(0, |hop| hop.count);
        assert_eq!(total(2000), 1);
        follow(WINDOW_US + 2000);
        assert_eq!(total(WINDOW_US + 3000), 2);
        assert_eq!(total(2 * WINDOW_US + 4000), 1);
        assert_eq!(total(5 * WINDOW_US), 0);

        hops.begin(1, 9, 0, 1);
        assert!(!hops.is_free(GIVE_UP_US));
        assert!(hops.is_free(GIVE_UP_US + 1));
    }
}
