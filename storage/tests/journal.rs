//! The journal (`src/journal/`) on real file systems: power cuts on ext4, and the way that the short flushes of a single log take.
//!
//! The file system is in an image. What it has not written there is lost when a copy of the image is mounted instead.
#![cfg(target_os = "linux")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use storage::journal::{JournalOptions, replay};
use storage::record::{Header, encode_into};
use storage::{Disk, Env, FlushBackend, FlushState, Log, Options, SharedDisk};

const LOGS: u32 = 12;
const ROUNDS: u64 = 30;

/// Its files take turns several times.
const JOURNAL: JournalOptions = JournalOptions {
    file_bytes: 512 << 10,
    from_logs: 4,
};

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

struct Counting;

// SAFETY: every call is passed on unchanged to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

fn run(program: &str, args: &[&Path]) -> bool {
    let output = Command::new(program).args(args).output();
    output.is_ok_and(|output| output.status.success())
}

/// A mounted image.
struct Mounted(PathBuf);

impl Mounted {
    /// `None` if this user or this machine cannot do that.
    fn new(image: &Path, at: PathBuf) -> Option<Self> {
        std::fs::create_dir(&at).expect("a directory");
        run("mount", &["-oloop".as_ref(), image, &at]).then_some(Self(at))
    }

    /// A new ext4 in the file `image` of this directory.
    fn ext4(dir: &Path, bytes: u64) -> Option<Self> {
        let image = dir.join("image");
        let file = std::fs::File::create(&image).expect("created");
        file.set_len(bytes).expect("longer");
        let formatted = run("mkfs.ext4", &["-q".as_ref(), &image]);
        let mounted = Mounted::new(&image, dir.join("before")).filter(|_| formatted);
        if mounted.is_none() {
            eprintln!("skipped: it needs root, mkfs.ext4 and loop devices");
        }
        mounted
    }

    /// How often its device was told to flush its cache.
    fn cache_flushes(&self) -> u64 {
        let device = rustix::fs::stat(&self.0).expect("mounted").st_dev;
        let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
        let counts = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"));
        let count = counts
            .expect("a device")
            .split_whitespace()
            .nth(15)
            .map(str::parse);
        count.expect("a count of flushes").expect("a number")
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        run("umount", &["--lazy".as_ref(), &self.0]);
    }
}

fn open(env: &Env, dir: &Path, group: u32) -> Log<SharedDisk> {
    let mut options = Options::default();
    options.segment_bytes = 128 << 10;
    options.max_record_bytes = 16 << 10;
    let disk = env.disk(dir.join(format!("group-{group}")));
    Log::open(disk, options, 0xC1, group, 1)
        .expect("it opens")
        .0
}

fn append(log: &mut Log<SharedDisk>, round: u64) {
    let (mut records, first) = (Vec::new(), log.last() + 1);
    for index in first..first + 1 + round % 5 {
        let header = Header {
            index,
            term: 1,
            time_us: index,
            origin: 1,
            token: 0,
            kind: 1,
        };
        encode_into(&mut records, &header, &[index as u8; 700]);
    }
    log.append(&records, first, first + round % 5)
        .expect("written");
}

/// Flushes all logs in one round.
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
fn a_power_cut_takes_nothing_that_logs_have_flushed_together() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let image = dir.path().join("image");
    let Some(mounted) = Mounted::ext4(dir.path(), 32 << 20) else {
        return;
    };
    for backend in [FlushBackend::Auto, FlushBackend::Thread] {
        let env = Env::start_with(&mounted.0, backend, JOURNAL).expect("a flusher");
        let mut logs: Vec<_> = (0..LOGS).map(|id| open(&env, &mounted.0, id)).collect();
        // The first flush creates the journal in the background. Its header is written last.
        let has_header = |bytes: Vec<u8>| bytes.starts_with(b"rr jrnl");
        while !std::fs::read(mounted.0.join("journal-0")).is_ok_and(has_header) {
            logs.iter_mut().for_each(|log| append(log, 1));
            flush(&env, &mut logs);
        }
        for round in 1..=ROUNDS {
            logs.iter_mut().for_each(|log| append(log, round));
            flush(&env, &mut logs);
            if !round.is_multiple_of(10) {
                continue;
            }
            // Written, but not flushed: some of it may survive.
            logs.iter_mut().for_each(|log| append(log, round));
            let copy = dir.path().join(format!("copy-{backend:?}-{round}"));
            std::fs::copy(&image, &copy).expect("copied");
            let after = Mounted::new(&copy, copy.with_extension("mounted")).expect("mounted");
            replay(&Disk::new(&after.0)).expect("replayed");
            let env = Env::start(&after.0, FlushBackend::Auto).expect("a flusher");
            for (id, log) in (0..).zip(&logs) {
                let found = open(&env, &after.0, id).last();
                let (durable, last) = (log.durable(), log.last());
                assert!(
                    (durable..=last).contains(&found),
                    "log {id} has {found} entries after a power cut, {durable} were durable"
                );
            }
        }
        drop(logs);
        env.close().expect("written back");
        assert!(!mounted.0.join("journal-0").exists());
    }
}

#[test]
fn a_short_flush_allocates_nothing_flushes_the_cache_of_the_disk_and_survives_a_power_cut() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(mounted) = Mounted::ext4(dir.path(), 32 << 20) else {
        return;
    };
    let env = Env::start_with(&mounted.0, FlushBackend::Auto, JOURNAL).expect("a flusher");
    if env.flush_backend() != "io_uring" {
        return;
    }
    let mut logs = [open(&env, &mounted.0, 1)];
    let deadline = Instant::now() + Duration::from_secs(60);
    let (mut direct, mut allocating) = (0, 0);
    // Both files of the journal are used again.
    while direct < 300 {
        assert!(Instant::now() < deadline, "only {direct} direct writes");
        append(&mut logs[0], 0);
        let (cache_flushes, allocations) = (mounted.cache_flushes(), ALLOCATIONS.get());
        flush(&env, &mut logs);
        if logs[0].direct_flushes() > direct {
            direct += 1;
            allocating += u64::from(ALLOCATIONS.get() > allocations);
            assert!(mounted.cache_flushes() > cache_flushes, "write {direct}");
        }
    }
    // Buffers grow at first, and each new segment has a name.
    assert!(allocating < 20, "{allocating} flushes have allocated");
    let copy = dir.path().join("copy");
    let last = logs[0].last();
    std::fs::copy(dir.path().join("image"), &copy).expect("copied");
    let after = Mounted::new(&copy, copy.with_extension("mounted")).expect("mounted");
    replay(&Disk::new(&after.0)).expect("replayed");
    let env = Env::start(&after.0, FlushBackend::Auto).expect("a flusher");
    assert_eq!(open(&env, &after.0, 1).last(), last);
}

#[test]
fn a_single_log_gets_no_journal_where_that_is_no_gain_or_space_is_short() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (in_memory, small) = (
        tempfile::tempdir_in("/dev/shm").ok(),
        Mounted::ext4(dir.path(), 8 << 20),
    );
    let places = [
        (Some(dir.path()), FlushBackend::Thread),
        (in_memory.as_ref().map(|dir| dir.path()), FlushBackend::Auto),
        (
            small.as_ref().map(|mounted| &*mounted.0),
            FlushBackend::Auto,
        ),
    ];
    for (place, backend) in places {
        let Some(place) = place else { continue };
        let env = Env::start_with(place, backend, JOURNAL).expect("a flusher");
        let mut logs = [open(&env, place, 1)];
        for _ in 0..200 {
            append(&mut logs[0], 0);
            flush(&env, &mut logs);
        }
        assert_eq!(logs[0].direct_flushes(), 0, "in {place:?}");
        env.close().expect("closed");
        assert!(!place.join("journal-run").exists(), "in {place:?}");
    }
}
