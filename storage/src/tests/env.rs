//! Tests of many logs in one process, with a shared flusher and a shared background thread.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use super::*;
use crate::backend::disk_file::DiskFile;
use crate::backend::worker::Work;
use crate::journal::JournaledFile;
use crate::{Env, FlushBackend, SharedDisk};

const BACKENDS: [FlushBackend; 2] = [FlushBackend::Auto, FlushBackend::Thread];

/// A log of an environment, and the number of its completed flushes.
struct Member {
    log: Log<SharedDisk>,
    calls: Arc<AtomicUsize>,
}

impl Member {
    fn open(env: &Env, path: &Path) -> Member {
        let calls = Arc::new(AtomicUsize::new(0));
        let called = calls.clone();
        let options = Options {
            on_complete: Some(Arc::new(move || {
                called.fetch_add(1, Ordering::Release);
            })),
            ..small()
        };
        let (log, _) = Log::open(env.disk(path), options, CLUSTER, GROUP, NODE).expect("it opens");
        Member { log, calls }
    }

    fn calls(&self) -> usize {
        self.calls.load(Ordering::Acquire)
    }
}

/// Runs the event loop until `is_over`.
fn turn_until(env: &Env, mut is_over: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + test_support::wait::DEADLINE;
    while !is_over() {
        assert!(std::time::Instant::now() < deadline, "the loop never ends");
        env.submit();
        env.reap();
        std::thread::yield_now();
    }
}

#[test]
fn many_logs_are_flushed_at_once_and_each_is_called_once() {
    for backend in BACKENDS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env::start(dir.path(), backend).expect("a flusher");
        let path = |group: usize| dir.path().join(format!("group-{group}"));
        let mut members: Vec<_> = (0..64).map(|i| Member::open(&env, &path(i))).collect();
        for round in 1..=3 {
            for member in &mut members {
                member.log.append_some(2, 1, 100);
                member.log.vote_for(round, 1);
                assert!(member.log.start_flush().expect("begun"));
            }
            turn_until(&env, || {
                members
                    .iter()
                    .all(|member| member.calls() == round as usize)
            });
            for member in &mut members {
                assert_eq!(member.log.completion_fd(), None);
                assert_eq!(member.log.poll_flush().expect("flushed"), FlushState::Done);
                assert_eq!(member.log.durable(), 2 * round);
            }
        }
        env.reap();
        assert!(members.iter().all(|member| member.calls() == 3));
    }
}

#[test]
fn a_log_that_cannot_be_flushed_fails_alone() {
    for backend in BACKENDS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env::start(dir.path(), backend).expect("a flusher");
        let [mut bad, mut good] =
            ["bad", "good"].map(|name| Member::open(&env, &dir.path().join(name)));
        // A pipe cannot be flushed.
        let (_, pipe) = std::io::pipe().expect("a pipe");
        let pipe = std::fs::File::from(std::os::fd::OwnedFd::from(pipe));
        let path = format!("{}/bad/pipe", dir.path().display());
        bad.log
            .to_flush
            .push(JournaledFile::for_test(DiskFile::for_test(pipe, &path)));
        for member in [&mut bad, &mut good] {
            member.log.append_some(1, 1, 10);
            member.log.start_flush().expect("begun");
        }
        turn_until(&env, || bad.calls() == 1 && good.calls() == 1);
        let error = bad.log.poll_flush().expect_err("it fails").to_string();
        assert!(error.contains(&format!("cannot flush {path}")), "{error}");
        assert_eq!(good.log.poll_flush().expect("flushed"), FlushState::Done);
        for _ in 0..3 {
            good.log.append_some(1, 1, 10);
            good.log.flush();
        }
        bad.log.start_flush().expect_err("the error is final");
    }
}

/// Whether this process has a file in `dir` open.
#[cfg(target_os = "linux")]
fn has_open_files(dir: &Path) -> bool {
    let links = std::fs::read_dir("/proc/self/fd").expect("a list of descriptors");
    links
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok())
        .any(|target| target.starts_with(dir))
}

#[cfg(target_os = "linux")]
#[test]
fn a_log_may_be_dropped_during_its_flush() {
    for backend in BACKENDS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let env = Env::start(dir.path(), backend).expect("a flusher");
        for round in 1..=20 {
            let mut member = Member::open(&env, dir.path());
            assert_eq!(member.log.last(), 5 * (round - 1));
            member.log.append_some(5, round, 500);
            member.log.start_flush().expect("begun");
        }
        // The files stay open until the kernel is done with them, and no longer.
        turn_until(&env, || !has_open_files(dir.path()));
    }
}

#[test]
fn a_flush_outlives_the_thread_that_started_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let env = Env::start(dir.path(), FlushBackend::Auto).expect("a flusher");
    let mut members: Vec<_> = (0..32)
        .map(|i| Member::open(&env, &dir.path().join(i.to_string())))
        .collect();
    for round in 1..=10 {
        let started = std::thread::spawn(move || {
            for member in &mut members {
                member.log.append_some(1, 1, 100);
                member.log.start_flush().expect("begun");
            }
            members
        });
        members = started.join().expect("no panic");
        for member in &mut members {
            member.log.wait_flush().expect("flushed");
            assert_eq!(member.log.durable(), round);
        }
    }
}

#[test]
fn a_log_is_opened_once_at_a_time() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let env = Env::start(dir.path(), FlushBackend::Auto).expect("a flusher");
    let log = open(&env.disk(dir.path()));
    match try_open(&env.disk(dir.path())) {
        Err(StorageError::Locked { holder, .. }) => assert_eq!(holder, Some(std::process::id())),
        other => panic!("{other:?}"),
    }
    let snapshots = log.snapshots();
    snapshots.check_directory().expect("in its place");
    drop(log);
    try_open(&env.disk(dir.path())).expect_err("its snapshots are in use");
    drop(snapshots);
    let log = open(&env.disk(dir.path()));
    std::fs::rename(dir.path().join("log"), dir.path().join("moved")).expect("renamed");
    log.snapshots()
        .check_directory()
        .expect_err("the log is gone");
}

#[test]
fn a_blocked_background_thread_does_not_stop_the_logs() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let env = Env::start(dir.path(), FlushBackend::Auto).expect("a flusher");
    let (begun, is_begun) = mpsc::sync_channel(1);
    let (end, ended) = mpsc::sync_channel::<()>(0);
    let ended = std::sync::Mutex::new(ended);
    let blocks: Work = Arc::new(move || {
        begun.send(()).expect("the test waits");
        // Ends when the test drops the other side.
        let _ = ended.lock().expect("no panic").recv();
    });
    env.disk(dir.path()).in_background(&blocks);
    is_begun.recv().expect("it runs");
    let mut log = open(&env.disk(dir.path()));
    while log.segments.len() < 8 {
        log.append_some(10, 1, 500);
        log.flush();
    }
    let (last, half) = (log.last(), log.segments[4].view.base);
    log.snapshot_durable().expect("a snapshot");
    assert_eq!(log.purge_before(half).expect("purged"), half);
    log.close().expect("closed");
    let log = open(&env.disk(dir.path()));
    assert_eq!(log.contents(), in_term(half, last, 1));
    drop(end);
}

/// The lengths of the log's segments, in KiB.
fn lengths<D: Dir>(log: &Log<D>) -> Vec<usize> {
    let segments = log.segments.iter();
    segments.map(|s| s.view.map.len() >> 10).collect()
}

#[test]
fn segments_grow_with_the_log_and_a_new_log_is_small_again() {
    let options = || Options {
        segment_bytes: 1 << 20,
        max_record_bytes: 512 << 10,
        ..small()
    };
    let open = |dir: &Memory| {
        let opened = Log::open(dir.clone(), options(), CLUSTER, GROUP, NODE);
        opened.expect("it opens").0
    };
    let memory = Memory::new(1);
    let files = || memory.list("log").expect("listed").len();
    let mut log = open(&memory);
    log.append_some(20, 1, 1000);
    assert_eq!((lengths(&log), files()), (vec![64], 1));
    log.append_some(20, 1, 1000);
    assert_eq!((lengths(&log), files()), (vec![64], 2), "half full");
    while log.segments.len() < 5 {
        log.append_some(50, 1, 1000);
        log.flush();
    }
    assert_eq!(lengths(&log), [64, 256, 1024, 1024, 1024]);
    // Purged segments are reused, except for those that are too short.
    log.snapshot_durable();
    log.purge_before(log.last()).expect("purged");
    assert_eq!((lengths(&log), files()), (vec![1024], 3));
    let mut log = open(&memory.power_cut(crate::simulated::memory::Loss::All));
    assert_eq!(lengths(&log), [1024]);

    let (index, term) = (log.last() + 100, 2);
    take(&log.snapshots(), index, term, 10).expect("taken");
    log.reset_to(index, term).expect("replaced");
    assert_eq!(lengths(&log), [64]);
    // A record that fits neither this segment nor the next one.
    log.append_some(1, 2, 100);
    log.append_some(1, 2, 400 << 10);
    log.append_some(1, 2, 100);
    log.flush();
    assert_eq!(lengths(&log), [64, 1024]);
    assert_eq!(log.contents(), in_term(index + 1, index + 3, 2));
}

#[test]
fn a_snapshot_yields_to_any_log_of_its_host_until_its_headroom_is_used() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let env = Env::start(dir.path(), FlushBackend::Auto).expect("a flusher");
    let [quiet, mut busy] =
        ["quiet", "busy"].map(|name| Member::open(&env, &dir.path().join(name)).log);
    quiet.snapshots().set_headroom(20_000);
    let throttle = quiet.snapshots().throttle();
    turn_until(&env, || !throttle.yields());
    let mut yields_after = |count| {
        busy.append_some(count, 1, 100);
        busy.start_flush().expect("begun");
        let yields = throttle.yields();
        busy.wait_flush().expect("flushed");
        yields
    };
    // Several attempts, because the log counts as idle if this thread is held up.
    assert!((0..50).any(|_| yields_after(1)));
    assert!(!yields_after(200));
}
