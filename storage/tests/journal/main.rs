//! Tests of the journal (`src/journal/`) on real file systems: power cuts, and the write path of a
//! single log's short flushes.
#![cfg(target_os = "linux")]

mod free_space;
mod overlap;
mod power_cut;
mod reused_segment;
mod volume;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringraft_session::NodeId;
use storage::journal::{JournalOptions, replay};
use storage::record::{Header, encode_into};
use storage::{
    Disk, Env, FlushBackend, FlushState, HostDirectory, HostIdentity, Log, Options, Proposer,
    Recovered, SharedDisk,
};
use test_support::allocator::{Counting, allocations_of_thread};
use test_support::skip::skip;

use crate::volume::{EXT4, Kind, Volume, WRITE_BACK};

/// A journal so small that its files take turns several times.
const JOURNAL: JournalOptions = JournalOptions {
    file_bytes: 512 << 10,
    from_logs: 4,
};

/// Kernels on which the caller submits a direct write, and on which a thread does that.
const RELEASES: [&str; 2] = ["7.3.0", "6.1.0"];

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Skips the test if this machine forbids io_uring.
fn has_io_uring() -> bool {
    let started = Env::start(std::env::temp_dir(), FlushBackend::Uring);
    let skip = |error| skip(format_args!("there is no io_uring: {error}"));
    started.map_err(skip).is_ok()
}

fn open(env: &Env, dir: &Path, group: u32) -> (Log<SharedDisk>, Recovered) {
    let mut options = Options::default();
    options.segment_bytes = 128 << 10;
    options.max_record_bytes = 16 << 10;
    let disk = env.disk(dir.join(format!("group-{group}")));
    Log::open(disk, options, 0xC1, group, NodeId(1)).expect("it opens")
}

fn append(log: &mut Log<SharedDisk>, round: u64) {
    let (mut records, first) = (Vec::new(), log.last() + 1);
    for index in first..first + 1 + round % 5 {
        let header = Header {
            index,
            term: 1,
            time_us: index,
            proposer: Proposer(1),
            token: 0,
            kind: 1,
        };
        encode_into(&mut records, &header, &[index as u8; 700]);
    }
    log.append(&records, first, first + round % 5)
        .expect("written");
}

/// Flushes all logs in one batch.
fn flush(env: &Env, logs: &mut [Log<SharedDisk>]) {
    for log in logs.iter_mut() {
        assert!(log.start_flush().expect("begun"));
    }
    env.submit();
    let deadline = Instant::now() + Duration::from_secs(60);
    for log in logs {
        while log.poll_flush().expect("flushed") != FlushState::Done {
            assert!(Instant::now() < deadline, "a flush does not end");
            env.reap();
            std::thread::yield_now();
        }
    }
}

#[test]
#[cfg_attr(not(feature = "io-uring"), ignore = "needs io_uring")]
fn a_short_flush_allocates_nothing_flushes_the_cache_of_the_disk_and_survives_a_power_cut() {
    RELEASES.into_iter().for_each(check_short_flushes);
}

fn check_short_flushes(release: &str) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let new = || Volume::new(&dir.path().join("image"), EXT4, WRITE_BACK);
    let Some(mounted) = has_io_uring().then(new).flatten() else {
        return;
    };
    let env = Env::start_on(mounted.path(), FlushBackend::Uring, JOURNAL, Some(release));
    let env = env.expect("a flusher");
    let mut logs = [open(&env, mounted.path(), 1).0];
    let (mut direct, mut allocating) = (0, 0);
    // Both files of the journal are used again.
    while direct < 300 {
        assert!(logs[0].flushes() < 20_000, "only {direct} direct writes");
        append(&mut logs[0], 0);
        let (cache_flushes, allocations) = (mounted.cache_flushes(), allocations_of_thread());
        flush(&env, &mut logs);
        if logs[0].direct_flushes() > direct {
            direct += 1;
            allocating += u64::from(allocations_of_thread() > allocations);
            assert!(mounted.cache_flushes() > cache_flushes, "write {direct}");
        }
    }
    // Buffers grow at first, and each new segment has a name.
    assert!(allocating < 20, "{allocating} flushes have allocated");
    let copy = dir.path().join("copy");
    let last = logs[0].last();
    mounted.cut_power(&copy);
    let after = Volume::after_power_cut(&copy, EXT4);
    replay(&Disk::new(after.path())).expect("replayed");
    let env = Env::start(after.path(), FlushBackend::Auto).expect("a flusher");
    assert_eq!(open(&env, after.path(), 1).0.last(), last);
}

#[test]
fn a_single_log_gets_no_journal_where_that_is_no_gain_or_space_is_short() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let in_memory = tempfile::tempdir_in("/dev/shm");
    let in_memory = in_memory.map_err(skip).ok();
    let bytes = 16 << 20;
    let small = Volume::new(
        &dir.path().join("image"),
        Kind { bytes, ..EXT4 },
        WRITE_BACK,
    );
    let places = [
        (Some(dir.path()), FlushBackend::Thread),
        (in_memory.as_ref().map(|dir| dir.path()), FlushBackend::Auto),
        (small.as_ref().map(Volume::path), FlushBackend::Auto),
    ];
    for (place, backend) in places {
        let Some(place) = place else { continue };
        let env = Env::start_with(place, backend, JOURNAL).expect("a flusher");
        let mut logs = [open(&env, place, 1).0];
        for _ in 0..200 {
            append(&mut logs[0], 0);
            flush(&env, &mut logs);
        }
        assert_eq!(logs[0].direct_flushes(), 0, "in {place:?}");
        env.close().expect("closed");
        assert!(!place.join("journal-run").exists(), "in {place:?}");
    }
}
