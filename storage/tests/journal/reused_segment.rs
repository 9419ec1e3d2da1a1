//! Tests that an append reads nothing from the disk, although its segment has old blocks that are
//! not in the page cache.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use rustix::fs::{Advice, fadvise};
use storage::{Dir, Proposer};

use super::*;

const SEGMENT_BYTES: u64 = 16 << 20;
const APPENDS: u64 = 500;

#[test]
fn an_append_to_a_log_of_a_host_reads_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let env = Env::start(dir.path(), FlushBackend::Auto).expect("a flusher");
    assert_appends_read_nothing(env.disk(dir.path().join("group-0")));
}

#[test]
fn an_append_to_a_log_by_itself_reads_nothing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    assert_appends_read_nothing(Disk::new(dir.path()));
}

fn assert_appends_read_nothing<D: Dir>(dir: D) {
    let (folder, mut options) = (dir.path("log"), Options::default());
    options.segment_bytes = SEGMENT_BYTES;
    options.max_record_bytes = 1 << 20;
    let mut log = Log::open(dir, options, 0xC1, 0, NodeId(1))
        .expect("it opens")
        .0;
    // Appends until the next segment of the full length has begun.
    let next_segment = |log: &mut Log<D>| loop {
        let free_space = log.free_space();
        append_bytes(log, 500_000);
        if free_space < log.free_space() && SEGMENT_BYTES / 2 < log.free_space() as u64 {
            log.start_flush().expect("begun");
            log.wait_flush().expect("flushed");
            return;
        }
    };
    (0..3).for_each(|_| next_segment(&mut log));
    log.purge_before(log.last()).expect("purged");
    next_segment(&mut log);
    let files = Vec::from_iter(fs::read_dir(folder).expect("listed").filter_map(|entry| {
        let file = File::open(entry.ok()?.path()).ok()?;
        file.sync_all().expect("flushed");
        Some(file)
    }));
    log.unload();
    for file in &files {
        fadvise(file, 0, None, Advice::DontNeed).expect("dropped from the cache");
    }

    let before = pages_read();
    (0..APPENDS).for_each(|_| append_bytes(&mut log, 5000));
    let pages = pages_read() - before;
    // The page in which the log ended was dropped too.
    assert!(pages <= 1, "{APPENDS} appends have read {pages} pages");

    for file in &files {
        let _ = file.read_at(&mut [0], SEGMENT_BYTES / 2);
    }
    if pages_read() == before + pages {
        skip("the temporary directory has no disk whose reads are counted");
    }
}

fn append_bytes<D: Dir>(log: &mut Log<D>, len: usize) {
    let (index, mut record) = (log.last() + 1, Vec::new());
    let header = Header {
        index,
        term: 1,
        time_us: index,
        proposer: Proposer(1),
        token: 0,
        kind: 1,
    };
    encode_into(&mut record, &header, &vec![7; len]);
    log.append(&record, index, index).expect("appended");
}

/// The number of pages that this thread has read from a disk; 0 if the kernel does not count them.
fn pages_read() -> u64 {
    let counters = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
    let bytes = counters
        .lines()
        .find_map(|line| line.strip_prefix("read_bytes: "));
    bytes.map_or(0, |bytes| bytes.parse::<u64>().expect("a number") / 4096)
}
