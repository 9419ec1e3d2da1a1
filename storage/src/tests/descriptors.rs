//! Tests of how many descriptors a log needs, and what it does when the process has run out of
//! them.

use std::collections::HashSet;
use std::fs::{self, File as SystemFile};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier, mpsc};
use std::thread;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::*;
use crate::backend::parallel;
use crate::backend::pool::{MAX_THREADS, Pool};
use crate::backend::reserve::{Share, is_exhausted};
use crate::log::MAX_OPEN;
use crate::log::handle::Handle;
use crate::simulated::memory::Loss;
use crate::{Disk, Env, FlushBackend, max_descriptors, min_descriptors};

/// Names of the segments of the log in `dir` that this process has open.
fn open_segments(dir: &Path) -> Vec<String> {
    open_files(&dir.join("log"))
}

/// Names of the files below `dir` that this process has open.
fn open_files(dir: &Path) -> Vec<String> {
    let links = fs::read_dir("/proc/self/fd").expect("a list of descriptors");
    links
        // Another test may have closed its descriptor meanwhile.
        .filter_map(|entry| fs::read_link(entry.ok()?.path()).ok())
        .filter(|target| target.starts_with(dir) && target != dir)
        .map(|target| target.display().to_string())
        .collect()
}

/// The spare segment, the same file under its earlier name, and a purged one.
const MOST_BESIDE: usize = 3;

#[test]
fn a_long_log_keeps_few_files_open() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::new(temp.path());
    let mut log = open(&disk);
    while log.segments.len() < 60 {
        log.append_some(10, 1, 500);
        log.flush();
    }
    let found = open_segments(temp.path());
    assert!(found.len() <= MAX_OPEN + MOST_BESIDE, "{found:#?}");
    let last = log.last();
    assert_eq!(log.contents(), in_term(1, last, 1));
    log.close().expect("closed");

    let mut log = open(&disk);
    let found = open_segments(temp.path());
    assert!(found.len() <= MAX_OPEN + MOST_BESIDE, "{found:#?}");
    assert_eq!(log.contents(), in_term(1, last, 1));
    // The log continues in a segment that had been closed.
    log.truncate_after(last / 2).expect("truncated");
    log.append_some(100, 2, 500);
    log.flush();
    assert_eq!(log.contents()[..last as usize / 2], in_term(1, last / 2, 1));
    log.snapshot_durable().expect("a snapshot");
    let first = log.purge_before(last / 3).expect("purged");
    assert!(first > 1);
    while log.segments.back().expect("in use").view.seq < 90 {
        log.append_some(10, 2, 500);
        log.flush();
    }
    let found = open_segments(temp.path());
    assert!(found.len() <= MAX_OPEN + MOST_BESIDE, "{found:#?}");
    log.close().expect("closed");
    assert_eq!(open(&disk).first(), first);
}

#[test]
fn unflushed_segments_keep_a_bounded_number_of_files_open() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let mut log = open(&Disk::new(temp.path()));
    while log.segments.len() < 40 {
        log.append_some(10, 1, 500);
    }
    let found = open_segments(temp.path());
    assert!(found.len() <= MAX_OPEN + MOST_BESIDE, "{found:#?}");
    assert_eq!(log.durable(), 0, "nothing was reported");
    log.flush();
    assert_eq!(log.contents(), in_term(1, log.last(), 1));

    // The same, with a power failure after the flush.
    let memory = Memory::new(3);
    let mut log = open(&memory);
    while log.segments.len() < 40 {
        log.append_some(10, 1, 500);
    }
    log.flush();
    let last = log.last();
    let left = memory.power_cut(Loss::All);
    assert_eq!(open(&left).contents(), in_term(1, last, 1));
}

#[test]
fn a_closed_segment_file_that_was_replaced_is_detected() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::new(temp.path());
    let mut handle = Handle::Open(disk.create("f", 4096).expect("created"));
    handle.close(&disk, "f".into());
    assert!(!handle.is_open());
    handle.get().expect("the same file");
    fs::rename(temp.path().join("f"), temp.path().join("g")).expect("renamed");
    disk.create("f", 4096).expect("created");
    let error = handle.open().expect_err("another file").to_string();
    assert!(error.contains("replaced by another one"), "{error}");
}

/// Runs this test again, alone in a process that may have `limit` descriptors. Returns `false` in
/// that process.
fn in_a_process_with(limit: u64, test: &str) -> bool {
    const CHILD: &str = "RINGRAFT_TEST_IS_CHILD";
    if std::env::var_os(CHILD).is_some() {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        let current = Some(limit);
        setrlimit(Resource::Nofile, Rlimit { current, maximum }).expect("a limit");
        return false;
    }
    let output = std::process::Command::new(std::env::current_exe().expect("this program"))
        .args([
            "--exact",
            &format!("tests::descriptors::{test}"),
            "--nocapture",
        ])
        .env(CHILD, "1")
        .output()
        .expect("it starts");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    let out = String::from_utf8_lossy(&output.stdout);
    assert!(out.contains("1 passed"), "{out}");
    true
}

/// Takes all free descriptors.
fn take_all(taken: &mut Vec<SystemFile>) {
    loop {
        match SystemFile::open("/dev/null") {
            Ok(file) => taken.push(file),
            Err(error) => return assert!(is_exhausted(&error), "{error}"),
        }
    }
}

#[test]
fn a_log_works_when_the_process_has_no_descriptors_left() {
    if in_a_process_with(128, "a_log_works_when_the_process_has_no_descriptors_left") {
        return;
    }
    let temp = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::new(temp.path());
    let mut log = open(&disk);
    let mut scrub = log.scrub();
    let mut taken = Vec::new();
    let mut purged = 1;
    while log.segments.back().expect("in use").view.seq < 80 {
        // Take every descriptor that the log frees.
        take_all(&mut taken);
        log.append_some(10, 1, 500);
        take_all(&mut taken);
        log.flush();
        let (durable, first) = (log.durable(), log.first());
        if durable > first + 200 {
            log.snapshot_durable().expect("a snapshot");
            take_all(&mut taken);
            purged = log.purge_before(durable - 100).expect("purged");
        }
        let progress = scrub.step(64 << 10);
        assert_eq!(progress.damage, None);
    }
    assert!(purged > 1 && log.preallocation_error().is_none());
    assert_eq!(log.contents(), in_term(log.first(), log.last(), 1));
    log.vote_for(2, 3);
    log.close().expect("closed");
    let own = 128 - taken.len();
    assert!(own < max_descriptors(1) + 10, "{own} were not to be had");
}

#[test]
fn a_lack_of_descriptors_is_not_damage() {
    let test = "a_lack_of_descriptors_is_not_damage";
    if in_a_process_with(128, test) {
        return;
    }
    let temp = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::new(temp.path());
    let mut log = open(&disk);
    while log.segments.len() < 10 {
        log.append_some(10, 1, 500);
        log.flush();
    }
    let id = log.snapshot_durable().expect("a snapshot");
    let mut taken = Vec::new();
    // Opens through the log's own interface use the reserve too.
    let mut held = Vec::new();
    let mut empty_reserve = || held.extend(std::iter::from_fn(|| disk.open("meta").ok()));
    take_all(&mut taken);
    empty_reserve();

    let progress = log.scrub().step(1 << 20);
    assert_eq!((progress.damage, progress.finished), (None, false));
    let error = log.snapshots().verify(id).expect_err("no descriptor");
    assert!(error.is_exhausted(), "{error}");

    // The spare segment is still used. After that the error is final, and says why.
    let error = loop {
        empty_reserve();
        let (first, last) = (log.last() + 1, log.last() + 10);
        if let Err(error) = log.append(&batch(first, last, 1, 500), first, last) {
            break error.to_string();
        }
        log.start_flush().expect("begun");
        log.wait_flush().expect("flushed");
    };
    assert!(error.contains("limit of open files, 128"), "{error}");
    assert!(error.contains("ulimit -Hn"), "{error}");
    drop((log, taken));
    drop(held);
    open(&disk).append_some(10, 1, 500);
}

#[test]
fn many_logs_need_few_descriptors() {
    const LOGS: usize = 200;
    // Standard input and output, and a few of the test itself.
    let limit = min_descriptors(LOGS) as u64 + 8;
    if in_a_process_with(limit, "many_logs_need_few_descriptors") {
        return;
    }
    let temp = tempfile::tempdir().expect("a temporary directory");
    let env = Env::start(temp.path(), FlushBackend::Auto).expect("a flusher");
    let path = |group: usize| temp.path().join(format!("group-{group}"));
    let open = |group| {
        let options = Options {
            sync: false,
            ..small()
        };
        let opened = Log::open(env.disk(path(group)), options, CLUSTER, GROUP, NODE);
        opened.expect("it opens").0
    };
    let mut logs: Vec<_> = (0..LOGS).map(open).collect();
    // The logs may hold every descriptor, so the count opens no directory.
    let most_open_files = || {
        let links = (0..limit).filter_map(|fd| fs::read_link(format!("/proc/self/fd/{fd}")).ok());
        let files = Vec::from_iter(links);
        let count_in = |dir: PathBuf| {
            let is_inside = |file: &&PathBuf| file.starts_with(&dir) && **file != dir;
            files.iter().filter(is_inside).count()
        };
        (0..LOGS).map(path).map(count_in).max().expect("a log")
    };
    let most = most_open_files();
    assert!((1..=2).contains(&most), "{most}");
    // All of them write beyond their first segment, which takes more for the moment.
    for log in &mut logs {
        log.append_some(30, 1, 500);
        log.flush();
    }
    assert!(logs.iter().all(|log| log.segments.len() == 2));
    let most = most_open_files();
    assert!(most <= 3, "{most}");
}

#[test]
fn the_reserve_has_a_descriptor_for_each_thread_of_a_pool() {
    if in_a_process_with(
        128,
        "the_reserve_has_a_descriptor_for_each_thread_of_a_pool",
    ) {
        return;
    }
    let temp = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::new(temp.path());
    let _log = open(&disk);
    // All threads have a job before the descriptors run out, and then a file at the same time.
    let steps = Arc::new(Barrier::new(MAX_THREADS + 1));
    let (of_jobs, (report, reports)) = (steps.clone(), mpsc::channel());
    let pool = Pool::new("jobs".into(), move |()| {
        of_jobs.wait();
        of_jobs.wait();
        let file = disk.open("meta");
        of_jobs.wait();
        report.send(file.map(drop)).expect("the test waits");
    });
    (0..MAX_THREADS).for_each(|_| pool.add(()));
    let mut taken = Vec::new();
    steps.wait();
    take_all(&mut taken);
    steps.wait();
    steps.wait();
    for outcome in reports.iter().take(MAX_THREADS) {
        outcome.expect("the thread has brought its descriptor");
    }
}

#[test]
fn no_thread_takes_the_last_free_descriptors() {
    if in_a_process_with(128, "no_thread_takes_the_last_free_descriptors") {
        return;
    }
    let mut taken = Vec::new();
    take_all(&mut taken);
    taken.truncate(taken.len() - 20);
    let shares = Vec::from_iter(std::iter::from_fn(Share::of_thread).take(20));
    let free = Vec::from_iter(std::iter::from_fn(|| SystemFile::open("/").ok()));
    // One more descriptor is the reserve's own.
    assert_eq!((shares.len(), free.len()), (7, 12));

    crate::revoke_descriptors_of_threads();
    assert!(shares.iter().all(Share::is_lost));
    let freed = Vec::from_iter(std::iter::from_fn(|| SystemFile::open("/").ok()));
    assert_eq!(freed.len(), 8);
}

#[test]
fn without_a_descriptor_no_further_thread_starts() {
    if in_a_process_with(128, "without_a_descriptor_no_further_thread_starts") {
        return;
    }
    let temp = tempfile::tempdir().expect("a temporary directory");
    let disk = Disk::new(temp.path());
    let _log = open(&disk);
    let mut taken = Vec::new();
    take_all(&mut taken);
    assert!(Share::of_thread().is_none());
    let flush = move |()| {
        disk.sync_dir("").expect("the reserve has a descriptor");
        thread::current().id()
    };
    let own = thread::current().id();
    parallel::for_each(MAX_THREADS, [(); 200].into_iter(), |()| {
        assert_eq!(flush(()), own);
    });

    // Each job waits for a message, so a pool that may grow gets all its threads.
    let (report, reports) = mpsc::channel();
    let pool = Pool::new("jobs".into(), move |end: mpsc::Receiver<()>| {
        report.send(flush(())).expect("the test waits");
        let _ = end.recv();
    });
    let add = || {
        let (end, ended) = mpsc::channel();
        pool.add(ended);
        end
    };
    let ends = Vec::from_iter((0..200).map(|_| add()));
    let mut threads: HashSet<_> = reports.iter().take(2).collect();
    drop(ends);
    threads.extend(reports.iter().take(198));
    assert_eq!(threads.len(), 2);

    // Jobs that hang hold up no other job once there are descriptors again.
    let _hung = [add(), add()];
    assert_eq!(reports.iter().take(2).count(), 2);
    drop(taken);
    let _next = add();
    reports.recv().expect("it runs");
}
