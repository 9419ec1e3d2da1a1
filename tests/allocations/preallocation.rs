//! A group with the default limits has its rings and its request table from the start.

use std::sync::PoisonError;
use std::time::Duration;

use benches::{Count, leader_of};
use ringraft::Consistency;
use test_support::allocator;

use crate::{ALONE, start_hosts, wait_for_quiescence};

#[test]
fn a_burst_allocates_no_slots_after_the_start_or_after_quiescence() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = start_hosts(dir.path());
    let idle_time = Duration::from_millis(200);
    let groups = cluster.open(0..1, |group| group.rest_after(idle_time), Count::default);
    let nodes = groups.expect("the group opens").concat();
    for _ in 0..2 {
        wait_for_quiescence(&nodes);
        let (node, reader) = (leader_of(&nodes), std::thread::current());
        let queue = node.completion_queue(move || reader.unpark());
        let mut queue = queue.expect("a queue is free");
        let mut open = 16_000;
        let before = allocator::allocations();
        for tag in 0..open as u64 / 2 {
            node.propose_to(queue.id(), tag, &[0x5a; 16])
                .expect("there is room");
            node.read_to(queue.id(), tag, b"", Consistency::Stale)
                .expect("there is room");
        }
        while open > 0 {
            queue.sleep(|| std::thread::park_timeout(Duration::from_secs(1)));
            open -= queue.drain(open, |_| ());
        }
        // A slot has a buffer, so making slots takes one allocation for each request.
        let count = allocator::allocations() - before;
        println!("{count} allocations on three nodes");
        assert!(count < 2_000, "{count} allocations");
    }
    cluster.shutdown().expect("the nodes stop in order");
}

#[test]
fn a_host_preallocates_only_its_first_groups() {
    let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = benches::Cluster::new(dir.path(), 1).start_hosts();
    let mut cluster = cluster.expect("the host starts");
    let [first, later] = [0..8, 8..16].map(|ids| {
        let before = allocator::live_bytes();
        let groups = cluster.open(ids, |group| group.segment_bytes(4 << 20), Count::default);
        groups.expect("the groups open");
        allocator::live_bytes().saturating_sub(before) / 8
    });
    println!("bytes of a group: {first} among the first, {later} later");
    cluster.shutdown().expect("the nodes stop in order");
    assert!(
        first < 24 << 20 && later < 1 << 20,
        "{first} and {later} bytes"
    );
}
