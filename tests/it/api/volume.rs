//! Holds on a volume of 32 MiB, which a group shares with its neighbours and other programs.

use std::fs;
use std::io;
use std::time::Duration;

use ringraft::feed::Position;
use ringraft::{Host, Member, Node};
use test_support::small_disk::SmallDisk;

use super::hosts::{group_on, host_builder};
use super::small_disk::{Zeros, start, takes_snapshot};
use super::{DEADLINE, Places, answer, until};

/// A quiet leader that keeps 12 MiB of log for a learner, in more segments than one purge removes.
struct Holder {
    leader: Node,
    host: Host,
    places: Places,
    disk: SmallDisk,
}

impl Holder {
    fn start() -> Option<Self> {
        let (disk, places) = (SmallDisk::mount(32)?, Places::new());
        let learner = Member::learner(places.members[1].id, &places.members[1].addr);
        let members = [places.members[0].clone(), learner];
        let open = |at: usize, path, initial_members: &[Member]| {
            let host = host_builder(&members[at], path);
            let host = host.start().expect("the host starts");
            // The hold outlasts the test without any sign of the learner.
            let node = group_on(&host, 1, initial_members)
                .election_timeout(Duration::from_secs(60))
                .proposal_timeout(Duration::from_secs(60))
                .heartbeat(Duration::from_millis(100))
                .segment_bytes(64 << 10)
                .max_entry_bytes(16 << 10)
                .trailing_entries(0)
                .start(Zeros::default());
            (host, node.expect("the group opens"))
        };
        let (host, leader) = open(0, disk.path().into(), &members[..1]);
        leader.wait_for_leader(DEADLINE).expect("a leader");
        write(&leader, 256);
        assert!(takes_snapshot(&leader, 0) && takes_snapshot(&leader, 1));
        until("the log is compacted", || leader.status().first > 1);

        // The snapshot does not fit the learner's disk, so it never catches up.
        let other_disk = SmallDisk::mount(1)?;
        let (other, learner) = open(1, other_disk.path().into(), &[]);
        let added = leader.change_members(&members, leader.members().index);
        added.expect("taken").wait().expect("added");
        until("it is offered", || {
            learner.status().snapshot.error.is_some()
        });
        other.shutdown().expect("it ends");
        write(&leader, 11 << 10);
        assert!((0..3).all(|_| takes_snapshot(&leader, 0)));
        assert!(leader.status().log_bytes > 11 << 20, "the log is held");
        Some(Self {
            leader,
            host,
            places,
            disk,
        })
    }

    fn until_released(&self) {
        until("the held log is gone", || {
            self.leader.status().log_bytes < 256 << 10
        });
    }
}

fn write(node: &Node, kib: usize) {
    for _ in 0..kib / 8 {
        node.propose(&[0; 8000]).and_then(answer).expect("applied");
    }
}

#[test]
fn a_quiet_group_releases_its_hold_for_the_next_snapshot_of_a_neighbour() {
    let Some(holder) = Holder::start() else {
        return;
    };
    let neighbour = group_on(&holder.host, 2, &holder.places.members[..1]);
    let neighbour = neighbour.start(Zeros::default()).expect("it opens");
    neighbour.wait_for_leader(DEADLINE).expect("a leader");
    assert!(takes_snapshot(&neighbour, 4));
    holder.until_released();
}

#[test]
fn a_quiet_group_releases_its_hold_when_a_database_grows() {
    let Some(holder) = Holder::start() else {
        return;
    };
    fs::write(holder.disk.path().join("database"), vec![1; 10 << 20]).expect("it fits");
    holder.until_released();
}

#[test]
fn a_named_hold_ends_only_when_its_own_log_cannot_go_on() {
    let Some((disk, node)) = start(4 << 20) else {
        return;
    };
    node.hold_log("export", Position::at(1), u64::MAX)
        .expect("held");
    // The first three segments have 1,344 KiB. A later one requests the next when it is half full.
    write(&node, 1344 + 1024);
    assert!(takes_snapshot(&node, 0));
    assert!(!takes_snapshot(&node, 40));
    assert!(takes_snapshot(&node, 0));

    let path = disk.path().join("other");
    let leave_one_mib = || {
        let mut file = fs::File::create(&path).expect("created");
        io::copy(&mut io::repeat(1), &mut file).expect_err("the disk is full");
        let len = file.metadata().expect("it exists").len();
        file.set_len(len - (1 << 20)).expect("shorter");
    };
    leave_one_mib();
    let before = node.status().snapshot.index;
    write(&node, 1536);
    until("the refused segment causes a snapshot", || {
        node.status().snapshot.index > before
    });
    fs::remove_file(&path).expect("removed");
    write(&node, 2560);
    assert_eq!(node.status().first, 1);

    leave_one_mib();
    write(&node, 2816);
    until("the hold is overridden", || node.status().first > 1);
}
