//! Tells whether a CPU quota throttles this process: that of its control group, or of its virtual
//! machine. Polling uses up a quota, and the whole process then stands still for the rest of the
//! period. So no thread polls while the process is throttled, and a leader may pause between its
//! batches.
//!
//! A thread reports each long stall, and the kernel's counters tell its cause. A busy neighbour is
//! no quota, and neither is a hypervisor that stops the machine now and then.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::control_group::control_groups;

/// A delay of this length is a stall: it is longer than the time slice of a neighbour.
pub const STALL: Duration = Duration::from_millis(5);
/// The least time between two readings of the counters: a little below the usual period of a quota.
const READING_US: u64 = 90_000;
/// A hypervisor that takes this part of the machine's time, and in long stalls, enforces a quota.
const STOLEN_PART: u64 = 10;
/// Throttled periods that are further apart come from bursts of other work, such as a snapshot.
const REPEAT_US: u64 = 1_000_000;
/// How long the process counts as throttled. Sleeping hides the cause, so only polling again shows
/// whether it remains. That attempt may cost a stall, so the time grows while attempts fail.
const MIN_BACKOFF_US: u64 = 4_000_000;
const MAX_BACKOFF_US: u64 = 64_000_000;

struct Quota {
    /// The files of the control groups, each with the name of its counter.
    of_groups: Vec<(PathBuf, &'static str)>,
    epoch: Instant,
    throttling: Throttling,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Counters {
    /// Grows whenever a control group is throttled.
    throttled: u64,
    stolen_ticks: u64,
    all_ticks: u64,
}

/// Only the thread that has advanced `next_reading_us` writes the other fields.
#[derive(Default)]
struct Throttling {
    next_reading_us: AtomicU64,
    /// The last reading.
    throttled: AtomicU64,
    stolen_ticks: AtomicU64,
    all_ticks: AtomicU64,
    /// A throttled period before this time is a repetition.
    watch_until_us: AtomicU64,
    until_us: AtomicU64,
    backoff_us: AtomicU64,
}

static QUOTA: LazyLock<Quota> = LazyLock::new(|| Quota {
    of_groups: counters_of(control_groups("cpu")),
    epoch: Instant::now(),
    throttling: Throttling::default(),
});

/// Any group may get a limit later. `cpu.stat` counts only the group's own limit; `cpu.stat.local`
/// also counts that of a parent that a container does not see.
fn counters_of(groups: Vec<PathBuf>) -> Vec<(PathBuf, &'static str)> {
    let names = [
        ("cpu.stat", "nr_throttled "),
        ("cpu.stat.local", "throttled_usec "),
    ];
    let files = groups
        .iter()
        .flat_map(|group| names.map(|(file, name)| (group.join(file), name)));
    files.filter(|(file, _)| file.exists()).collect()
}

/// Looks for the control groups, once in each process.
pub(crate) fn prepare() {
    LazyLock::force(&QUOTA);
}

/// Whether a CPU quota has lately throttled this process again and again.
#[inline]
pub(crate) fn is_throttled(now: Instant) -> bool {
    QUOTA.throttling.lasts(QUOTA.micros(now))
}

/// Reports that a stall of this thread has just ended. Returns whether the process is throttled.
#[cold]
pub fn note_stall() -> bool {
    let now_us = QUOTA.micros(Instant::now());
    let read = || Counters::read(&QUOTA.of_groups, Path::new("/proc/stat"));
    QUOTA.throttling.note_stall(now_us, read);
    QUOTA.throttling.lasts(now_us)
}

impl Quota {
    fn micros(&self, time: Instant) -> u64 {
        time.saturating_duration_since(self.epoch).as_micros() as u64
    }
}

impl Counters {
    fn read(of_groups: &[(PathBuf, &str)], of_machine: &Path) -> Option<Self> {
        let counts = of_groups
            .iter()
            .filter_map(|(file, name)| numbers::<1>(file, name));
        let throttled = counts.flatten().sum();
        let ticks: [u64; 8] = numbers(of_machine, "cpu ")?;
        Some(Self {
            throttled,
            stolen_ticks: ticks[7],
            all_ticks: ticks.iter().sum(),
        })
    }
}

/// The first numbers of the line with this name, which is among the first lines of the file.
fn numbers<const N: usize>(file: &Path, name: &str) -> Option<[u64; N]> {
    let mut bytes = [0; 512];
    let len = File::open(file).ok()?.read(&mut bytes).ok()?;
    let mut lines = str::from_utf8(&bytes[..len]).ok()?.lines();
    let mut words = lines
        .find_map(|it| it.strip_prefix(name))?
        .split_whitespace();
    Some([(); N].map(|()| words.next().and_then(|it| it.parse().ok()).unwrap_or(0)))
}

impl Throttling {
    fn lasts(&self, now_us: u64) -> bool {
        now_us < self.until_us.load(Relaxed)
    }

    fn note_stall(&self, now_us: u64, read: impl FnOnce() -> Option<Counters>) {
        let claim = |due_us| (due_us <= now_us).then_some(now_us + READING_US);
        let Ok(due_us) = self.next_reading_us.try_update(Relaxed, Relaxed, claim) else {
            return;
        };
        let growth = |last: &AtomicU64, now: u64| now.saturating_sub(last.swap(now, Relaxed));
        let Some(counters) = read() else { return };
        let stolen = growth(&self.stolen_ticks, counters.stolen_ticks);
        let all = growth(&self.all_ticks, counters.all_ticks);
        // On some hosts sleeping causes steal, so only a time of polling tells about a quota.
        let has_polled = due_us >= self.until_us.load(Relaxed) + READING_US;
        let is_stolen = has_polled && stolen * STOLEN_PART > all;
        if growth(&self.throttled, counters.throttled) > 0 || is_stolen {
            self.note_throttled(now_us);
        }
    }

    fn note_throttled(&self, now_us: u64) {
        let (mut until_us, mut backoff_us) =
            (self.until_us.load(Relaxed), self.backoff_us.load(Relaxed));
        if now_us >= self.watch_until_us.load(Relaxed) {
            (until_us, backoff_us) = (now_us, 0);
        } else {
            if now_us >= until_us {
                backoff_us = (4 * backoff_us).clamp(MIN_BACKOFF_US, MAX_BACKOFF_US);
            }
            until_us = now_us + backoff_us;
        }
        self.backoff_us.store(backoff_us, Relaxed);
        self.until_us.store(until_us, Relaxed);
        self.watch_until_us.store(until_us + REPEAT_US, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD_US: u64 = 100_000;
    /// The ticks of two cores in a period.
    const TICKS: u64 = 20;

    #[derive(Clone, Copy)]
    enum Stall {
        Group,
        /// With the stolen ticks.
        Hypervisor(u64),
        Neighbour,
    }

    /// The periods in which a process polls. `stall` gets each period, and whether the process
    /// polls in it.
    fn polling(periods: u64, stall: impl Fn(u64, bool) -> Option<Stall>) -> Vec<u64> {
        let (throttling, mut counters) = (Throttling::default(), Counters::default());
        let polls = |period: &u64| {
            let polls = !throttling.lasts(period * PERIOD_US);
            counters.all_ticks += TICKS;
            if let Some(stall) = stall(*period, polls) {
                match stall {
                    Stall::Group => counters.throttled += 1,
                    Stall::Hypervisor(ticks) => counters.stolen_ticks += ticks,
                    Stall::Neighbour => {}
                }
                throttling.note_stall((period + 1) * PERIOD_US, || Some(counters));
            }
            polls
        };
        (0..periods).filter(polls).collect()
    }

    #[test]
    fn rare_stalls_and_a_busy_neighbour_do_not_stop_the_polling() {
        for (every, stall) in [
            (20, Stall::Group),
            (7, Stall::Hypervisor(3)),
            (1, Stall::Neighbour),
        ] {
            let polls = polling(1000, |period, _| (period % every == 0).then_some(stall));
            assert_eq!(polls.len(), 1000, "every {every}");
        }
    }

    #[test]
    fn if_polling_exceeds_the_quota_its_attempts_get_rare() {
        let polls = polling(2000, |_, polls| polls.then_some(Stall::Group));
        assert_eq!(polls, [0, 1, 42, 203, 844, 1485]);
    }

    #[test]
    fn the_quota_of_a_virtual_machine_stops_the_polling_too() {
        let polls = polling(2000, |_, polls| polls.then_some(Stall::Hypervisor(3)));
        assert!(polls.len() <= 12, "{polls:?}");
    }

    #[test]
    fn steal_that_comes_from_sleeping_does_not_keep_the_polling_off() {
        let stall = |period, polls: bool| {
            let stolen_ticks = if period < 5 || !polls { 4 } else { 1 };
            Some(Stall::Hypervisor(stolen_ticks))
        };
        assert_eq!(polling(1000, stall).len(), 960);
    }

    #[test]
    fn polling_returns_four_seconds_after_other_work_has_exceeded_the_quota() {
        let polls = polling(1000, |period, _| (period < 600).then_some(Stall::Group));
        assert_eq!((polls[2], polls.len()), (640, 362));
    }

    #[test]
    fn the_counters_of_all_groups_and_of_the_machine_are_read() {
        let parent = std::env::temp_dir().join(format!("ringbuf-quota-{}", std::process::id()));
        std::fs::create_dir_all(parent.join("own")).expect("created");
        for (name, text) in [
            ("own/cpu.stat", "usage_usec 3\n"),
            ("own/cpu.stat.local", "throttled_usec 500\n"),
            (
                "cpu.stat",
                "nr_periods 9\nnr_throttled 7\nthrottled_usec 5\n",
            ),
            (
                "stat",
                "cpu  1 1 1 1 1 1 1 3 9 9\ncpu0 0 0 0 0 0 0 0 0 0 0\n",
            ),
        ] {
            std::fs::write(parent.join(name), text).expect("written");
        }
        let files = counters_of(vec![parent.join("own"), parent.clone()]);
        let read = || Counters::read(&files, &parent.join("stat"));
        let counters = Counters {
            throttled: 507,
            stolen_ticks: 3,
            all_ticks: 10,
        };
        assert_eq!(read(), Some(counters));
        std::fs::remove_dir_all(&parent).expect("removed");
        assert_eq!(read(), None);
    }
}
