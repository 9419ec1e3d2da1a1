//! Tests the migration of a directory that c85b340 wrote: node 1 of the case `three` in
//! `tests/released`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use super::*;
use crate::backend::File;
use crate::files::small_file;
use crate::identifiers::{HistoryId, Incarnation};
use crate::migration::{migrate, old_cluster_id};
use crate::simulated::memory::{Fault, Loss};

type Files = BTreeMap<String, Vec<u8>>;

const FOLDERS: [&str; 3] = ["", "log/", "snap/"];

fn golden() -> Files {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let archive = "../tests/released/c85b340/library.tar.gz";
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(archive);
    let mut tar = Command::new("tar");
    let status = tar.arg("-xzf").arg(archive).current_dir(&dir).status();
    assert!(status.expect("tar runs").success());
    let mut files = Files::new();
    for folder in FOLDERS {
        let entries = std::fs::read_dir(dir.path().join("three/1/group-7").join(folder));
        for entry in entries.expect("listed").flatten() {
            let name = format!("{folder}{}", entry.file_name().display());
            if entry.path().is_file() && name != "LOCK" {
                files.insert(name, std::fs::read(entry.path()).expect("read"));
            }
        }
    }
    files
}

fn on_disk(files: &Files) -> Memory {
    let memory = Memory::new(1);
    for (name, bytes) in files {
        let file = memory.create(name, bytes.len() as u64).expect("created");
        file.write_at(0, bytes).expect("written");
    }
    memory.power_cut(Loss::Nothing)
}

fn files_of(memory: &Memory) -> Files {
    let mut files = Files::new();
    for folder in FOLDERS {
        for name in memory.list(folder).expect("listed") {
            let name = format!("{folder}{name}");
            let file = memory.open(&name).expect("there");
            let mut bytes = vec![0; file.length().expect("its length") as usize];
            file.read_at(0, &mut bytes).expect("read");
            files.insert(name, bytes);
        }
    }
    files
}

fn initial_members() -> Membership {
    let members = (1..=3).map(|id| Member::voter(NodeId(id), format!("n{id}:7100")));
    Membership::new(HistoryId(0xF7), 0, members.collect()).expect("valid")
}

fn try_migrate(memory: &Memory) -> Result<(), StorageError> {
    migrate(
        memory,
        CLUSTER,
        &initial_members(),
        MachineFormat::default(),
    )
}

fn open_group(memory: &Memory) -> Result<(Log<Memory>, Recovered), StorageError> {
    Log::open(memory.clone(), small(), CLUSTER, 7, NodeId(1))
}

fn migrated(files: &Files) -> (Log<Memory>, Recovered) {
    let memory = on_disk(files);
    try_migrate(&memory).expect("migrated");
    open_group(&memory).expect("it opens")
}

/// The last file whose name has this ending.
fn last<'a>(files: &'a mut Files, ending: &str) -> &'a mut Vec<u8> {
    let mut files = files.iter_mut().filter(|(name, _)| name.ends_with(ending));
    files.next_back().expect("there is one").1
}

#[test]
fn log_snapshots_vote_and_peers_are_kept() {
    let old = golden();
    let refused = open_group(&on_disk(&old)).map(drop);
    assert_matches!(refused, Err(StorageError::NeedsMigration { .. }));
    let (log, found) = migrated(&old);
    assert_eq!((found.last_index, found.data_loss), (304, None));
    assert_eq!(found.initial_membership, Some(initial_members()));
    assert_eq!(found.vote.term, 1);
    let u64_at = |name: &str, at| crate::record::u64_at(&old[name], at);
    assert_eq!(
        found.identity.incarnation,
        Incarnation(u64_at("identity", 40))
    );
    let mut peers = [16, 32].map(|at| {
        (
            NodeId(u64_at("peers", at) as u32),
            Incarnation(u64_at("peers", at + 8)),
        )
    });
    peers.sort_unstable();
    assert_eq!(log.known_peers().list(), peers);
    let snapshots = log.snapshots();
    let indexes = snapshots.list().into_iter().map(|id| {
        snapshots.verify(id).expect("sound");
        id.index
    });
    assert_eq!(indexes.sum::<u64>(), 102 + 203);
}

#[test]
fn a_migration_survives_a_power_cut_or_an_error_before_each_step() {
    let old = golden();
    let whole = on_disk(&old);
    let begin = whole.steps();
    try_migrate(&whole).expect("migrated");
    let (steps, expected) = (whole.steps() - begin, files_of(&whole));
    assert!(steps >= 40, "only {steps} steps");
    assert!(files_of(&whole.power_cut(Loss::All)) == expected, "durable");
    for step in 0..steps {
        for fault in [Fault::PowerOff, Fault::Io, Fault::Full] {
            let memory = on_disk(&old);
            memory.fail_at(memory.steps() + step, fault);
            try_migrate(&memory).expect_err("the step fails");
            let mut losses = vec![Loss::All, Loss::Nothing];
            if fault == Fault::PowerOff {
                losses.extend((0..6).map(|seed| Loss::Random(step * 6 + seed)));
            }
            for loss in losses {
                let (left, case) = (memory.power_cut(loss), (step, fault, loss));
                let files = files_of(&left);
                if files["identity"] == old["identity"] {
                    // c85b340 would still open it.
                    assert!(old.keys().all(|name| files[name] == old[name]), "{case:?}");
                }
                try_migrate(&left).expect("it goes on");
                assert_eq!(old_cluster_id(&left), None, "{case:?}");
                assert!(files_of(&left) == expected, "{case:?}");
            }
        }
    }
}

#[test]
fn what_c85b340_writes_after_an_interrupted_attempt_is_kept() {
    let mut files = golden();
    files.insert("meta.new".into(), vec![0; 8192]);
    files.insert("log/0000000000000009.seg.new".into(), vec![1; 8192]);
    let (_, found) = migrated(&files);
    assert_eq!((found.last_index, found.data_loss), (304, None));
}

#[test]
fn a_damaged_snapshot_is_set_aside() {
    let len = last(&mut golden(), ".snap").len();
    for at in [0, 57, 70, 513, 600, len - 40, len - 1] {
        let mut files = golden();
        last(&mut files, ".snap")[at] ^= 1;
        let (_, found) = migrated(&files);
        let newest = found.snapshot.map(|(id, _)| id.index);
        assert_eq!((newest, found.last_index), (Some(102), 304), "byte {at}");
    }
}

#[test]
fn a_damaged_record_is_still_found() {
    let mut files = golden();
    last(&mut files, "4.seg")[4096 + 33] ^= 1; // In the half of the proposer that is cleared.
    let (_, found) = migrated(&files);
    assert!(found.last_index < 304 && found.data_loss.is_some());
}

#[test]
fn one_good_copy_of_a_small_file_is_enough() {
    let mut files = golden();
    files.get_mut("identity").expect("there")[20] ^= 1;
    files.get_mut("peers").expect("there")[20] ^= 1;
    let (log, found) = migrated(&files);
    assert_eq!((log.known_peers().list().len(), found.last_index), (2, 304));
}

#[test]
fn an_unfinished_replacement_of_the_log_is_completed() {
    let mut files = golden();
    for at in [0, 4096] {
        let slot = &mut files.get_mut("meta").expect("there")[at..at + 64];
        slot[14] |= 4;
        slot[40..48].copy_from_slice(&203u64.to_le_bytes());
        slot[56..64].copy_from_slice(&1u64.to_le_bytes());
        small_file::write_header(slot, u64::from_le_bytes(*b"rr meta\n"), 2);
    }
    let (_, found) = migrated(&files);
    assert_eq!((found.first_index, found.last_index), (204, 203));
}
