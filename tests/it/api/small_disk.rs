//! Snapshots and backups on a disk of 32 MiB.

use std::io::{self, Read, Write};
use std::net::TcpListener;

use ringraft::{Batch, CapturedState, Member, Node, NodeId, StateMachine};
use test_support::processes::Processes;
use test_support::small_disk::SmallDisk;
use test_support::wait::DEADLINE;

/// The first byte of a command is the new size of the state.
#[derive(Default)]
pub(super) struct Zeros {
    mib: u64,
}

impl StateMachine for Zeros {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.mib = entry.command[0].into();
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let mut state = io::repeat(0).take(self.mib << 20);
        Ok(Box::new(move |to| io::copy(&mut state, to).map(drop)))
    }
}

/// A destination of a backup that calls a function during its first write.
struct Slow<F>(Option<F>);

impl<F: FnOnce()> Write for Slow<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(meanwhile) = self.0.take() {
            meanwhile();
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) fn start(segment_bytes: u64) -> Option<(SmallDisk, Node)> {
    let disk = SmallDisk::mount(32)?;
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let addr = listener.local_addr().expect("bound").to_string();
    let node = Node::builder(NodeId(1), disk.path(), vec![Member::voter(NodeId(1), addr)])
        .segment_bytes(segment_bytes)
        .max_entry_bytes(64 << 10)
        .listener(listener)
        .start(Zeros { mib: 0 })
        .expect("it starts");
    node.wait_for_leader(DEADLINE).expect("a leader");
    Some((disk, node))
}

fn resize(node: &Node, mib: u8) {
    let pending = node.propose(&[mib]).expect("room");
    pending.wait().expect("applied");
}

pub(super) fn takes_snapshot(node: &Node, mib: u8) -> bool {
    resize(node, mib);
    node.snapshot().expect("room").wait().is_ok()
}

#[test]
fn the_backup_of_a_removed_snapshot_ends_only_if_its_space_is_needed() {
    let Some((_disk, node)) = start(1 << 20) else {
        return;
    };
    let back_up = |mib, later_snapshots| {
        resize(&node, mib);
        let meanwhile = || assert!((0..later_snapshots).all(|_| takes_snapshot(&node, mib)));
        node.export_snapshot(&mut Slow(Some(meanwhile)))
    };
    back_up(1, 3).expect("the disk has room");
    let error = back_up(11, 1).expect_err("no third snapshot fits");
    assert!(format!("{error:?}").contains("disk nearly full"), "{error}");
    back_up(11, 0).expect("the space is free again");
}

#[test]
fn a_snapshot_that_found_no_space_is_repeated_after_the_state_has_shrunk() {
    let Some((_disk, node)) = start(1 << 20) else {
        return;
    };
    assert!(takes_snapshot(&node, 20));
    assert!(!takes_snapshot(&node, 20));
    resize(&node, 1);
    // The retry comes after 30 s, for which `DEADLINE` is too short.
    Processes::new().until("the alarm ends", || {
        node.status().snapshot.error.is_none().then_some(())
    });
}

#[test]
fn a_hopeless_retry_does_not_fill_the_disk() {
    let Some((_disk, node)) = start(1 << 20) else {
        return;
    };
    assert!(!takes_snapshot(&node, 40));
    Processes::new().until("the retry is given up", || {
        node.status()
            .snapshot
            .error
            .filter(|it| it.contains("given up"))
    });
}
