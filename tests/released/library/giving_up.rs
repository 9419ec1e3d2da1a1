//! `giving-up.tar.gz`: two directories of a group that had lost records, and crashed while it gave
//! up bootstrapping. Both have a marked file `heal`. `before` has the old `identity`, and `after`
//! the new one.

use std::fs;

use ringraft::NodeId;
use storage::{Disk, HistoryId, Log, Member, Membership, Options};

use super::open_log;
use crate::release::Release;

const CLUSTER: u64 = 0xC1;
const LOST_INDEX: u64 = 9;

#[test]
fn a_stored_loss_ends_only_if_the_directory_has_given_up_bootstrapping() {
    for release in Release::since("3b790237") {
        let golden = release.unpack("giving-up");
        for (name, expected) in [("before", Some(LOST_INDEX)), ("after", None)] {
            let group = golden.path().join(name);
            let loss_file = fs::read(group.join("heal")).expect("read");
            assert_eq!(loss_file[14], 8, "the flags of {name}");
            let (_log, found) = open_log(Disk::new(&group), &group);
            assert_eq!(found.data_loss.map(|loss| loss.upto), expected, "{name}");
        }
    }
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let release = Release::last();
    let dir = tempfile::tempdir().expect("a temporary directory");
    for name in ["before", "after"] {
        let (group, mut options) = (dir.path().join(name), Options::default());
        let founders = [1, 2, 3].map(|id| Member::voter(NodeId(id), format!("127.0.0.1:{id}")));
        options.initial_membership =
            Some(Membership::new(HistoryId(1), 0, founders.into()).expect("valid"));
        let opened = Log::open(Disk::new(&group), options, CLUSTER, 0, NodeId(1));
        let mut log = opened.expect("it opens").0;
        log.lost_records(LOST_INDEX, 2).expect("written");
        let give_up = || log.life_cycle_files().give_up_bootstrapping(CLUSTER, 5);

        let obstacle = group.join("identity.tmp");
        fs::create_dir(&obstacle).expect("created");
        give_up().expect_err("it ends after the mark");
        fs::remove_dir(obstacle).expect("removed");
        if name == "after" {
            let marked = fs::read(group.join("heal")).expect("read");
            give_up().expect("written");
            fs::write(group.join("heal"), marked).expect("written");
        }
    }
    release.pack("giving-up", dir.path());
}
