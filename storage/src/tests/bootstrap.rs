//! Tests of a directory's record of its group's bootstrap, and of the effects of its stored
//! membership.

use super::rot::{flip, offset_of};
use super::*;
use crate::identifiers::HistoryId;
use crate::inspect::{Outcome, ReadOnly, inspect_in};
use crate::log::segment::segment_name;
use crate::record::KIND_MEMBERSHIP;
use crate::simulated::memory::Loss;

fn three() -> Membership {
    let members = (1..=3).map(|id| Member::voter(NodeId(id), format!("n{id}:7100")));
    Membership::new(HistoryId(0xF3), 0, members.collect()).expect("valid")
}

fn open_bootstrapped(
    dir: &Memory,
    initial_membership: Option<Membership>,
) -> (Log<Memory>, Recovered) {
    let options = Options {
        initial_membership,
        ..small()
    };
    Log::open(dir.clone(), options, CLUSTER, GROUP, NODE).expect("it opens")
}

#[test]
fn only_an_empty_directory_takes_the_initial_members() {
    for initial_membership in [None, Some(alone()), Some(three())] {
        let memory = Memory::new(1);
        let (log, found) = open_bootstrapped(&memory, initial_membership.clone());
        assert_eq!(
            (&found.initial_membership, found.is_new),
            (&initial_membership, true)
        );
        drop(log);
        for later in [None, Some(alone()), Some(three())] {
            let (_, found) = open_bootstrapped(&memory.power_cut(Loss::All), later);
            assert_eq!(
                (&found.initial_membership, found.is_new),
                (&initial_membership, false)
            );
            assert_eq!(found.membership(), initial_membership.as_ref());
        }
    }
}

/// Damages record 8 of 10 in a group with these initial members, and opens it with `alone` as the
/// configured ones. A snapshot at index 5 may have another membership.
fn open_damaged(
    initial_membership: Option<Membership>,
    snapshot: Option<Membership>,
) -> Result<Recovered, StorageError> {
    let memory = Memory::new(1);
    let (mut log, _) = open_bootstrapped(&memory, initial_membership);
    log.append_some(10, 1, 100);
    log.flush();
    log.sync_idle().expect("settled");
    if let Some(membership) = snapshot {
        let meta = SnapshotMeta {
            membership,
            ..snapshot_meta(5, 1)
        };
        let file = log.snapshots().create(&meta).expect("begun");
        file.finish().expect("finished");
    }
    let at = offset_of(&log, 8);
    let left = memory.power_cut(Loss::All);
    flip(&left, &segment_name(1), at + 60);
    let seen = inspect_in(&ReadOnly::of(left.clone())).expect("read");
    let opened = try_open(&left).map(|(_, found)| found);
    let predicted = matches!(seen.next_start(), Outcome::Opens { lost: Some(10), .. });
    assert_eq!(predicted, opened.is_ok(), "{:?}", seen.next_start());
    opened
}

#[test]
fn a_node_accepts_data_loss_if_its_stored_membership_has_other_voters() {
    let accepts_loss =
        |initial_membership, snapshot| match open_damaged(initial_membership, snapshot) {
            Ok(found) => {
                assert_eq!(found.data_loss.map(|loss| loss.upto), Some(10));
                true
            }
            Err(StorageError::Corrupt { index, .. }) => {
                assert_eq!(index, Some(8));
                false
            }
            Err(error) => panic!("{error}"),
        };
    assert!(!accepts_loss(Some(alone()), None));
    assert!(accepts_loss(Some(three()), None));
    assert!(accepts_loss(None, None), "whoever joined has peers");
    // The members have changed since the group was bootstrapped.
    assert!(accepts_loss(Some(alone()), Some(three())));
    assert!(!accepts_loss(Some(three()), Some(alone())));
}

/// Appends a record with the members of `index`.
fn append_members(log: &mut Log<Memory>, index: u64) {
    let at = log.last() + 1;
    let header = Header {
        kind: KIND_MEMBERSHIP,
        ..header(at, 1)
    };
    let mut record = Vec::new();
    encode_into(&mut record, &header, &alone_at(index).encode());
    log.append(&record, at, at).expect("appended");
}

#[test]
fn a_start_finds_the_members_in_the_log() {
    let memory = Memory::new(1);
    let mut log = open(&memory);
    log.append_some(3, 1, 100);
    append_members(&mut log, 4);
    log.append_some(2, 1, 100);
    append_members(&mut log, 7);
    log.flush();
    let indexes = |found: &Recovered| found.memberships().map(|one| one.index).collect::<Vec<_>>();
    let (_, found) = try_open(&memory.power_cut(Loss::All)).expect("it opens");
    assert_eq!(indexes(&found), [0, 4, 7]);
    // A snapshot has the latest members that it covers.
    let membership = alone_at(4);
    let meta = SnapshotMeta {
        membership,
        ..snapshot_meta(5, 1)
    };
    let file = log.snapshots().create(&meta).expect("begun");
    file.finish().expect("finished");
    log.truncate_after(6).expect("truncated");
    log.flush();
    let (_, found) = try_open(&memory.power_cut(Loss::All)).expect("it opens");
    assert_eq!(indexes(&found), [4]);
    // Nobody knows who votes if such a record cannot be read.
    append_members(&mut log, 9);
    log.flush();
    match try_open(&memory.power_cut(Loss::All)) {
        Err(StorageError::Membership { .. }) => {}
        other => panic!("{:?}", other.map(|(_, found)| found)),
    }
}
