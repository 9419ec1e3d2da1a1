//! Tests of a thread that appends while another thread owns the journal's state. The test locks the
//! state itself, so a call that waited for it would never return.

use std::sync::atomic::AtomicUsize;

use super::*;
use crate::FlushState;

struct Host {
    memory: Memory,
    journal: SteppedJournal<Memory>,
    group: Group,
    /// The calls of the log's `on_complete`.
    wakes: Arc<AtomicUsize>,
}

impl Host {
    fn new() -> Self {
        let memory = Memory::new(1);
        let journal = SteppedJournal::start(memory.clone(), SMALL).expect("it has no thread");
        let (wakes, mut options) = (Arc::<AtomicUsize>::default(), small());
        let of_log = wakes.clone();
        options.on_complete = Some(Arc::new(move || _ = of_log.fetch_add(1, Ordering::Relaxed)));
        let dir = Journaled::new(memory.folder("group-1"), Some(journal.journal().clone()));
        let opened = Log::open(dir, options, CLUSTER, GROUP, NODE);
        let mut log = opened.expect("a new directory").0;
        log.allow_deferred_flushes();
        let group = Group {
            log,
            acknowledged: Vec::new(),
            written: Vec::new(),
        };
        Self {
            memory,
            journal,
            group,
            wakes,
        }
    }

    /// A log that uses the journal, with nothing in flight.
    fn journaled() -> Self {
        let mut host = Self::new();
        while host.group.log.direct_flushes() == 0 {
            host.group.commit(1, 8).expect("durable");
            host.inner().run_until_asleep();
        }
        host.take_wakes();
        host
    }

    fn inner(&self) -> Arc<Inner<Memory>> {
        self.journal.journal().0.clone()
    }

    fn take_wakes(&self) -> usize {
        self.wakes.swap(0, Ordering::Relaxed)
    }

    /// Appends a record, and returns whether the log has taken its flush.
    fn begin(&mut self) -> bool {
        self.group.append(1, 1, 600).expect("written");
        self.group.log.start_overlapping_flush().expect("sound")
    }

    fn poll(&mut self) -> FlushState {
        let state = self.group.log.poll_flush().expect("sound");
        self.group.acknowledged = in_term(1, self.group.log.durable(), 1);
        for loss in [Loss::All, Loss::Random(1), Loss::Random(2)] {
            let left = self.memory.power_cut(loss);
            judge(std::slice::from_ref(&self.group), &left, "after a poll");
        }
        state
    }
}

#[test]
fn an_owner_that_may_block_next_leaves_a_submitted_batch_to_the_thread() {
    let mut host = Host::journaled();
    assert!(host.begin());
    let inner = host.inner();
    let guard = inner.lock_state();
    host.journal.submit();
    drop(guard);
    assert_eq!(host.journal.direct_writes(), 0);
    assert!(inner.is_writing_directly(), "a caller has to go on reaping");
    inner.run_until_asleep();
    assert_eq!(host.journal.direct_writes(), 1);
}

#[test]
fn a_batch_that_such_an_owner_has_left_begins_when_the_running_write_ends() {
    let mut host = Host::journaled();
    assert!(host.begin());
    host.journal.submit();
    assert!(host.begin());
    let inner = host.inner();
    let guard = inner.lock_state();
    host.journal.submit();
    drop(guard);
    assert_eq!(host.journal.direct_writes(), 1);
    host.journal.end_direct_write(0);
    assert_eq!(host.poll(), FlushState::Done);
    assert_eq!(host.journal.direct_writes().count_ones(), 1);
}

#[test]
fn a_thread_that_waits_without_reaping_begins_no_direct_write() {
    let mut host = Host::journaled();
    assert!(host.begin());
    host.inner().wait(|| true, false);
    assert_eq!(host.journal.direct_writes(), 0);
    host.inner().run_until_asleep();
    assert_eq!(host.journal.direct_writes(), 1);
}

#[test]
fn an_owner_that_appends_begins_a_batch_that_was_submitted_meanwhile() {
    let mut host = Host::journaled();
    assert!(host.begin());
    let inner = host.inner();
    let guard = inner.try_lock_state().expect("it is free");
    host.journal.submit();
    assert!(inner.is_writing_directly(), "a caller has to go on reaping");
    assert_eq!(guard.writing(), Writing::Nothing);
    drop(guard);
    assert_eq!(host.journal.direct_writes(), 1);
}

#[test]
fn the_owner_reports_writes_that_have_ended_meanwhile() {
    let mut host = Host::journaled();
    for _ in 0..2 {
        assert!(host.begin());
        host.journal.submit();
    }
    let inner = host.inner();
    let guard = inner.lock_state();
    host.journal.end_direct_write(1);
    host.journal.end_direct_write(0);
    assert_eq!((host.take_wakes(), host.poll()), (0, FlushState::Running));
    drop(guard);
    assert_eq!(host.take_wakes(), 2);
    assert_eq!([host.poll(), host.poll()], [FlushState::Done; 2]);
    assert_eq!(host.group.log.durable(), host.group.log.last());
}

#[test]
fn a_deferred_flush_begins_with_the_poll_after_its_wake_up() {
    let mut host = Host::journaled();
    assert!(host.begin());
    host.journal.submit();
    let inner = host.inner();
    let guard = inner.lock_state();
    assert!(host.begin());
    let deferred = host.group.log.last();
    assert!(!host.begin(), "no flush overtakes it");
    assert_eq!([host.poll(), host.poll()], [FlushState::Running; 2]);
    assert_eq!(host.take_wakes(), 0);
    drop(guard);
    assert_eq!(host.take_wakes(), 1);
    assert_eq!(host.poll(), FlushState::Running);
    assert_eq!(host.journal.direct_writes(), 0b11, "without a submission");
    for slot in [0, 1] {
        host.journal.end_direct_write(slot);
        assert_eq!(host.poll(), FlushState::Done);
    }
    assert_eq!(host.group.log.durable(), deferred);
    // The deferred flush has copied the last record too, so the next one has nothing to copy.
    host.group.log.start_flush().expect("begun");
    host.group.wait().expect("durable");
    assert_eq!(host.poll(), FlushState::Idle);
    assert_eq!(host.group.log.durable(), deferred + 1);
}

#[test]
fn a_log_that_waits_begins_its_deferred_flush() {
    for mut host in [Host::new(), Host::journaled()] {
        let inner = host.inner();
        let guard = inner.lock_state();
        assert!(host.begin());
        drop(guard);
        host.group.wait().expect("durable");
        assert_eq!(host.poll(), FlushState::Idle);
        assert_eq!(host.group.log.durable(), host.group.log.last());
        assert_eq!(inner.flushers.running(), 0);
    }
}

#[test]
fn a_deferred_flush_leaves_the_flag_to_the_next_one() {
    let mut host = Host::new();
    let inner = host.inner();
    while !inner.lock_state().status.is_in_use() {
        host.group.commit(1, 8).expect("durable");
        inner.run_until_asleep();
    }
    let meta = |host: &Host| {
        let file = host.memory.open("group-1/meta").expect("it exists");
        let mut bytes = vec![0; file.length().expect("it is open") as usize];
        file.read_at(0, &mut bytes).expect("read");
        bytes
    };
    let guard = inner.lock_state();
    assert!(host.begin());
    drop(guard);
    let before = meta(&host);
    while host.poll() != FlushState::Done {}
    assert!(meta(&host) == before, "a poll has written the meta file");
    host.group.commit(1, 8).expect("durable");
    assert!(meta(&host) != before, "the next flush sets the flag");
    host.group.commit(1, 8).expect("durable");
    assert_eq!(host.group.log.direct_flushes(), 1);
}
