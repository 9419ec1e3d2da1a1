//! Tests of the journal's limit (`journal/limit.rs`) on a disk with a clock: which flushes are
//! direct writes, and what a power cut leaves of the longest batches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::*;
use crate::backend::worker::Work;
use crate::backend::{OnComplete, SimulatedQueue, SimulatedTime};
use crate::journal::{JournalOptions, Journaled, SteppedJournal, ThreadWaits, replay};
use crate::simulated::memory::Loss;

const QUICK_US: u64 = 100;
const SLOW_US: u64 = 2000;

/// A quarter of the default journal, whose limit is from 8 KiB, or 32 KiB for a new segment, to
/// 125 KiB.
const QUARTER: JournalOptions = JournalOptions {
    file_bytes: 8 << 20,
    from_logs: 4,
};

/// A disk that serves any number of requests at once, each at 1 GB/s.
#[derive(Debug)]
struct Speed {
    epoch: Instant,
    now_us: AtomicU64,
    latency_us: AtomicU64,
}

impl SimulatedTime for Speed {
    fn now_us(&self) -> u64 {
        self.now_us.load(Relaxed)
    }

    fn sleep(&self, time_us: u64) {
        self.now_us.fetch_add(time_us, Relaxed);
    }

    fn wait_for_disk(&self, bytes: u64) {
        self.block_until(self.submit(bytes));
    }
}

impl SimulatedQueue for Speed {
    fn now(&self) -> Instant {
        self.epoch + Duration::from_micros(self.now_us())
    }

    fn submit(&self, bytes: u64) -> u64 {
        self.now_us() + self.latency_us.load(Relaxed) + bytes / 1000
    }

    fn block_until(&self, time_us: u64) {
        self.now_us.fetch_max(time_us, Relaxed);
    }

    fn switch_thread(&self, _: u64) {}

    fn complete_at(&self, _: u64, _: Option<OnComplete>) {}

    fn in_background(&self, work: Work) {
        work();
    }
}

fn options() -> Options {
    Options {
        segment_bytes: 16 << 20,
        max_record_bytes: 1 << 20,
        ..small()
    }
}

struct Host {
    memory: Memory,
    speed: Arc<Speed>,
    journal: SteppedJournal<Memory>,
    log: Log<Journaled<Memory>>,
    /// Each full segment is purged at once.
    purges: bool,
}

impl Host {
    /// One log, which has just made its first direct write.
    fn new(journal: JournalOptions, latency_us: u64) -> Self {
        let mut host = Self::open(journal, latency_us, options());
        // The first segments are short, and a log that fills them quickly leaves the journal.
        while host.log.free_space() < 3 << 20 {
            host.commit(600 << 10);
        }
        assert!((0..2000).any(|_| host.commit(8)), "no direct write");
        host
    }

    /// Like [`Host::new`] on a quick disk, but the log reuses its segments.
    fn with_reused_segments() -> Self {
        let options = Options {
            segment_bytes: 1 << 20,
            max_record_bytes: 256 << 10,
            ..options()
        };
        let mut host = Self::open(QUARTER, QUICK_US, options);
        host.purges = true;
        host.direct_of(30, 200 << 10);
        assert!((0..2000).any(|_| host.commit(8)), "no direct write");
        host
    }

    fn open(journal: JournalOptions, latency_us: u64, options: Options) -> Self {
        let speed = Arc::new(Speed {
            epoch: Instant::now(),
            now_us: AtomicU64::new(0),
            latency_us: AtomicU64::new(latency_us),
        });
        let memory = Memory::new(1).with_queue(speed.clone());
        let journal = SteppedJournal::start(memory.clone(), journal).expect("it has no thread");
        let dir = Journaled::new(memory.folder("group-1"), Some(journal.journal().clone()));
        let opened = Log::open(dir, options, CLUSTER, GROUP, NODE);
        Self {
            memory,
            speed,
            journal,
            log: opened.expect("it opens").0,
            purges: false,
        }
    }

    fn set_latency(&self, latency_us: u64) {
        self.speed.latency_us.store(latency_us, Relaxed);
    }

    /// Flushes one record, and returns whether that was a direct write.
    fn commit(&mut self, len: usize) -> bool {
        let (before, free_space) = (self.log.direct_flushes(), self.log.free_space());
        self.log.append_some(1, 1, len);
        self.log.flush();
        if self.purges && free_space < self.log.free_space() {
            self.log.snapshot_durable();
            self.log.purge_before(self.log.durable()).expect("purged");
        }
        self.run_background();
        self.log.direct_flushes() > before
    }

    /// The number of direct writes among so many flushes.
    fn direct_of(&mut self, count: usize, len: usize) -> usize {
        (0..count).filter(|_| self.commit(len)).count()
    }

    fn run_background(&self) {
        self.journal.submit();
        while self.journal.thread_waits() == ThreadWaits::Processor {
            self.journal.step_thread();
        }
        while self.journal.is_writing_back() {
            self.journal.step_write_back();
        }
    }

    /// Checks the records that a power cut leaves, and returns the last index.
    fn cut_power(&self, loss: Loss) -> u64 {
        let left = self.memory.power_cut(loss);
        replay(&left).unwrap_or_else(|error| panic!("{loss:?}: {error}"));
        let opened = Log::open(left.folder("group-1"), options(), CLUSTER, GROUP, NODE);
        let (log, found) = opened.unwrap_or_else(|error| panic!("{loss:?}: {error}"));
        assert_eq!(found.data_loss, None, "{loss:?}");
        assert_eq!(log.contents(), in_term(1, log.last(), 1), "{loss:?}");
        let promised = self.log.durable()..=self.log.last();
        assert!(promised.contains(&log.last()), "{loss:?}: {promised:?}");
        log.last()
    }
}

#[test]
fn a_log_leaves_the_journal_on_a_quick_disk_and_returns_when_the_disk_slows_down() {
    let mut host = Host::with_reused_segments();
    assert_eq!(host.direct_of(20, 6 << 10), 20);
    assert!(host.direct_of(20, 16 << 10) < 20);
    assert_eq!(host.direct_of(150, 16 << 10), 0);
    host.set_latency(SLOW_US);
    host.direct_of(150, 16 << 10);
    assert_eq!(host.direct_of(20, 16 << 10), 20);
}

#[test]
fn a_log_with_new_segments_stays_in_the_journal_on_a_quick_disk() {
    let mut host = Host::new(QUARTER, QUICK_US);
    assert_eq!(host.direct_of(50, 30 << 10), 50);
}

#[test]
fn a_log_in_the_journal_follows_the_time_of_its_batches() {
    let mut host = Host::new(QUARTER, QUICK_US);
    host.set_latency(SLOW_US);
    assert_eq!(host.direct_of(30, 8), 30);
    assert_eq!(host.direct_of(30, 100 << 10), 30);
    host.set_latency(QUICK_US);
    host.direct_of(40, 40 << 10);
    assert_eq!(host.direct_of(10, 40 << 10), 0);
}

#[test]
fn a_log_that_a_burst_has_pushed_out_returns_on_a_slow_disk() {
    let mut host = Host::new(QUARTER, SLOW_US);
    assert_eq!(host.direct_of(4, 500 << 10), 0);
    host.direct_of(130, 70 << 10);
    assert_eq!(host.direct_of(10, 70 << 10), 10);
}

#[test]
fn a_slow_disk_gives_no_log_a_greater_share_of_a_shared_batch() {
    let shared = JournalOptions {
        from_logs: 1,
        ..QUARTER
    };
    let mut host = Host::new(shared, SLOW_US);
    assert_eq!(host.direct_of(30, 8), 30);
    assert_eq!(host.direct_of(3, 40 << 10), 3);
    assert_eq!(host.direct_of(3, 70 << 10), 0);
}

#[test]
fn power_cuts_lose_nothing_while_the_longest_batches_are_in_flight() {
    // With its header, its marker and two partial sectors, the record nearly reaches the limit.
    const LONGEST: usize = 498 << 10;
    let mut host = Host::new(JournalOptions::default(), SLOW_US);
    assert_eq!(host.direct_of(30, 8), 30);
    // The second time, the batches are in the other file of the journal.
    for (seed, lone_batches) in [(1, 1), (2, 70)] {
        assert_eq!(host.direct_of(lone_batches, 400 << 10), lone_batches);
        // A further segment would end the overlap.
        while host.log.free_space() < 8 * (500 << 10) {
            assert!(host.commit(400 << 10));
        }
        let durable = host.log.durable();
        for _ in 0..8 {
            host.log.append_some(1, 1, LONGEST);
            assert!(host.log.start_overlapping_flush().expect("sound"));
            host.journal.submit();
            host.speed.sleep(SLOW_US / 4);
        }
        assert_eq!(host.journal.direct_writes(), u8::MAX);
        let end = |host: &mut Host, slots: &[usize]| {
            slots
                .iter()
                .for_each(|it| host.journal.end_direct_write(*it));
            while host.log.poll_flush().expect("sound") == FlushState::Done {}
        };
        end(&mut host, &[6, 1, 0, 4, 2]);
        assert_eq!(host.log.durable(), durable + 3);
        assert_eq!(host.cut_power(Loss::All), durable + 3);
        host.cut_power(Loss::Random(seed));
        host.cut_power(Loss::Random(!seed));
        end(&mut host, &[7, 5, 3]);
        assert_eq!(host.log.durable(), durable + 8);
    }
    assert!(!host.commit(501 << 10), "longer batches are possible");
}
