//! Tests of an empty directory that gives up bootstrapping or bootstraps anew, of the last start's
//! member list, and of a loss found at run time.

use std::assert_matches;

use super::*;
use crate::files::data_loss::{self, LOSS_FILE_NAME};
use crate::files::exclusion::Mismatch;
use crate::files::small_file::replace_file;
use crate::identifiers::Incarnation;
use crate::inspect::{ReadOnly, SmallFile, inspect_in};
use crate::simulated::memory::{Fault, Loss};
use crate::{
    Disk, Exclusion, ExclusionCause, HostDirectory, HostIdentity, IdentityFile, StartList,
};

const OTHER_CLUSTER: u64 = 0xAD;

fn initial_member<D: Dir>(dir: &D) -> Log<D> {
    let options = Options {
        created_us: 77,
        ..small()
    };
    let opened = Log::open(dir.clone(), options, CLUSTER, GROUP, NODE);
    opened.expect("an empty directory").0
}

fn replacement(dir: &Memory) -> Log<Memory> {
    let options = Options {
        replaces: true,
        ..small()
    };
    let opened = Log::open(dir.clone(), options, CLUSTER, GROUP, NODE);
    opened.expect("an empty directory").0
}

/// Opens it for the cluster that it records.
fn reopen<D: Dir>(dir: &D) -> (Log<D>, Recovered) {
    let cluster = IdentityFile::read(dir)
        .expect("sound")
        .0
        .identity
        .cluster_id;
    Log::open(dir.clone(), small(), cluster, GROUP, NODE).expect("sound")
}

/// Runs `change` with the power cut before each of its steps, and gives `check` what is left and
/// whether the change had returned.
fn with_power_cuts(
    prepare: impl Fn(&Memory) -> Log<Memory>,
    change: impl Fn(&mut Log<Memory>) -> Result<(), StorageError>,
    check: impl Fn(&Memory, bool),
) {
    for steps in 0..100 {
        let memory = Memory::new(1);
        let mut log = prepare(&memory);
        memory.fail_at(memory.steps() + steps, Fault::PowerOff);
        let is_done = change(&mut log).is_ok();
        drop(log);
        (0..16).for_each(|seed| check(&memory.power_cut(Loss::Random(seed)), is_done));
        if is_done {
            return assert!(steps >= 4, "{steps} steps");
        }
    }
    panic!("the change does not end");
}

#[test]
fn a_directory_has_given_up_bootstrapping_as_a_whole_or_not_at_all() {
    let incarnation = initial_member(&Memory::new(1)).identity().incarnation;
    let give_up = |log: &mut Log<Memory>| {
        log.life_cycle_files()
            .give_up_bootstrapping(OTHER_CLUSTER, 5)
    };
    with_power_cuts(initial_member, give_up, |left, is_done| {
        let (log, found) = reopen(left);
        let creation = log.life_cycle_files().creation().expect("sound");
        let has_given_up = found.initial_membership.is_none();
        assert!(has_given_up || !is_done);
        assert_eq!(found.identity.cluster_id == OTHER_CLUSTER, has_given_up);
        assert_eq!(creation.gave_up_with, has_given_up.then_some(5));
        assert_eq!(
            (creation.created_us, found.identity.incarnation),
            (77, incarnation)
        );
    });
}

/// A node that waits to join knows no voter, so it could never resolve a lost vote.
#[test]
fn a_loss_ends_exactly_when_the_directory_has_given_up_bootstrapping() {
    let with_lost_records = |dir: &Memory| {
        let mut log = initial_member(dir);
        log.lost_records(9, 2).expect("written");
        log
    };
    let with_damaged_file = |dir: &Memory| {
        let log = initial_member(dir);
        replace_file(dir, LOSS_FILE_NAME, 64, &[7; 64], &[0], true).expect("written");
        log
    };
    let give_up = |log: &mut Log<Memory>| log.life_cycle_files().give_up_bootstrapping(CLUSTER, 5);
    for (prepare, replaces) in [
        (replacement as fn(&Memory) -> Log<Memory>, true),
        (with_lost_records, false),
        (with_damaged_file, false),
    ] {
        let memory = Memory::new(1);
        drop(prepare(&memory));
        let before = reopen(&memory).1.data_loss.expect("it is recorded");
        with_power_cuts(prepare, give_up, |left, _| {
            let inspection = inspect_in(&ReadOnly::of(left.clone())).expect("readable");
            let (log, found) = reopen(left);
            let is_missing = matches!(inspection.data_loss, SmallFile::Missing);
            assert_eq!(is_missing, found.data_loss.is_none());
            let creation = log.life_cycle_files().creation().expect("sound");
            assert_eq!(
                creation.replaces,
                replaces && found.initial_membership.is_none()
            );
            assert_eq!(
                found.data_loss,
                found.initial_membership.map(|_| before.clone())
            );
        });
    }
}

/// Earlier releases leave the file as it was created.
#[test]
fn a_start_ends_the_loss_of_a_replacement_that_has_given_up_and_keeps_a_later_one() {
    let memory = Memory::new(1);
    let log = replacement(&memory);
    let given_up = log.life_cycle_files().give_up_bootstrapping(CLUSTER, 5);
    given_up.expect("written");
    data_loss::create_for_replacement(&memory, log.identity().incarnation, true).expect("written");
    drop(log);
    let (mut log, found) = reopen(&memory);
    assert_eq!(found.data_loss, None);
    log.lost_records(9, 2).expect("written");
    drop(log);
    assert_eq!(reopen(&memory).1.data_loss.map(|it| it.upto), Some(9));
}

#[test]
fn a_log_that_has_changed_its_cluster_keeps_its_records_and_snapshots() {
    let memory = Memory::new(1);
    let mut log = initial_member(&memory);
    let files = log.life_cycle_files();
    files
        .give_up_bootstrapping(OTHER_CLUSTER, 5)
        .expect("written");
    log.append_some(5, 1, 100);
    log.flush();
    let snapshot = log.snapshots().create(&snapshot_meta(3, 1));
    snapshot.and_then(|file| file.finish()).expect("written");
    drop((files, log));
    let (log, found) = reopen(&memory);
    assert_eq!(found.last_index, 5);
    assert_eq!(found.snapshot.map(|(id, _)| id.index), Some(3));
    drop(log);
    let error = try_open(&memory).expect_err("it has left that cluster");
    assert_matches!(error, StorageError::Foreign { .. }, "{error}");
}

#[test]
fn the_host_follows_its_only_group_to_another_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let host = HostIdentity {
        cluster_id: CLUSTER,
        cluster_name: String::new(),
        node_id: NODE,
    };
    let open = || HostDirectory::open(Disk::new(dir.path()), &host, true).expect("sound");
    let path = open().group_path(GROUP);
    for cluster in [OTHER_CLUSTER, CLUSTER] {
        let cluster_id = open().identity().cluster_id;
        let opened = Log::open(Disk::new(&path), small(), cluster_id, GROUP, NODE);
        let files = opened.expect("sound").0.life_cycle_files();
        files.bootstrap_anew(cluster, alone()).expect("written");
        drop(files);
        assert_eq!(open().identity().cluster_id, cluster);
    }
}

#[test]
fn the_start_list_is_the_old_one_or_the_new_one() {
    let list = |is_pending| StartList {
        list: alone(),
        is_pending,
        members: alone_at(4),
    };
    let prepare = |memory: &Memory| {
        let log = initial_member(memory);
        assert_eq!(log.life_cycle_files().start_list().expect("sound"), None);
        log.life_cycle_files()
            .save_start_list(&list(false))
            .expect("written");
        log
    };
    let save = |log: &mut Log<Memory>| log.life_cycle_files().save_start_list(&list(true));
    with_power_cuts(prepare, save, |left, is_done| {
        let found = reopen(left)
            .0
            .life_cycle_files()
            .start_list()
            .expect("sound");
        assert!(found == Some(list(true)) || !is_done && found == Some(list(false)));
    });
}

#[test]
fn a_loss_that_the_running_node_has_recorded_is_reported_by_the_next_start() {
    with_power_cuts(
        initial_member,
        |log| log.lost_records(9, 2),
        |left, is_done| {
            let loss = reopen(left).1.data_loss;
            let loss = loss.map(|loss| (loss.upto, loss.term, loss.vote_lost));
            assert!(
                loss == Some((9, 2, false)) || !is_done && loss.is_none(),
                "{loss:?}"
            );
        },
    );
}

#[test]
fn an_exclusion_keeps_its_cause() {
    let memory = Memory::new(1);
    let exclusion = Exclusion {
        by: NodeId(1),
        mismatch: Mismatch::Entry(9),
        incarnation: Incarnation(3),
    };
    let files = initial_member(&memory).life_cycle_files();
    files
        .exclude(&exclusion, ExclusionCause::Diverged)
        .expect("written");
    drop(files);
    let (log, found) = reopen(&memory);
    assert_eq!(found.excluded, Some(exclusion));
    let damage = inspect_in(&ReadOnly::of(memory.clone()))
        .expect("readable")
        .damage();
    assert!(damage.concat().contains("entries contradict"), "{damage:?}");
    assert_eq!(
        log.life_cycle_files().exclusion_cause(),
        ExclusionCause::Diverged
    );
}
