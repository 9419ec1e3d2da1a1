//! Measures the cost of an idle log: memory, descriptors, maps, and the time to create it.
//!
//! `LOGS=3000 cargo test --release -p ringraft-storage --test idle_logs -- --nocapture` measures as
//! many as a large process has.

use std::fs;
use std::time::Instant;

use ringraft_session::NodeId;
use storage::{Env, FlushBackend, Log, Options};
use test_support::allocator::{Counting, live_bytes};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Heap, descriptors and maps of this process.
fn usage() -> [usize; 3] {
    let heap = live_bytes() as usize;
    let descriptors = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let maps = fs::read_to_string("/proc/self/maps").map_or(0, |maps| maps.lines().count());
    [heap, descriptors, maps]
}

#[test]
#[cfg_attr(
    not(target_os = "linux"),
    ignore = "counts descriptors and maps in /proc"
)]
fn an_idle_log_costs_little() {
    let count = std::env::var("LOGS").map_or(100, |n| n.parse().expect("LOGS is a number"));
    let dir = tempfile::tempdir().expect("a temporary directory");
    let env = Env::start(dir.path(), FlushBackend::Auto).expect("a flusher");
    let open = |group: usize| {
        let disk = env.disk(dir.path().join(format!("group-{group}")));
        Log::open(disk, Options::default(), 0xC1, group as u32, NodeId(1)).expect("it opens")
    };
    let first = open(0);
    for what in ["created", "opened"] {
        let (begun, before) = (Instant::now(), usage());
        let open: Vec<_> = (1..=count).map(|group| open(group).0).collect();
        let (took, after) = (begun.elapsed(), usage());
        let each = [0, 1, 2].map(|of| after[of].saturating_sub(before[of]) / count);
        println!(
            "{count} logs {what} in {took:.2?}; each has {} bytes of heap, {} descriptors, {} maps",
            each[0], each[1], each[2]
        );
        assert!(
            each[0] <= 6 << 10 && each[1] <= 2 && each[2] <= 2,
            "{each:?}"
        );
        drop(open);
    }
    drop(first);
}
