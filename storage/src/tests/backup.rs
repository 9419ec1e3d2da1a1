//! Tests of backups of directories, and of the directories that are restored from them.

use std::path::PathBuf;

use super::*;
use crate::identifiers::HistoryId;
use crate::record::KIND_MEMBERSHIP;
use crate::{
    Backup, ClockFile, ClockReading, Disk, HostDirectory, HostIdentity, NewGroup, back_up,
};

/// A directory with the records 1 to 60 of terms 1 and 2, record 30 of which changes the members,
/// and snapshots of 20 and 40.
struct Fixture {
    dir: tempfile::TempDir,
}

const CHANGE: u64 = 30;

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut log = open(&Disk::new(dir.path().join("old")));
        for index in 1..=60 {
            let term = 1 + index / 25;
            let mut bytes = Vec::new();
            if index == CHANGE {
                let members = (1..=3).map(|id| Member::voter(NodeId(id), format!("old{id}:7100")));
                let members =
                    Membership::new(HistoryId(0xF0), index, members.collect()).expect("valid");
                let header = Header {
                    kind: KIND_MEMBERSHIP,
                    ..header(index, term)
                };
                encode_into(&mut bytes, &header, &members.encode());
            } else {
                bytes = batch(index, index, term, 800);
            }
            log.append(&bytes, index, index).expect("appended");
            log.flush();
            if index == 20 || index == 40 {
                take(&log.snapshots(), index, term, 3000).expect("taken");
            }
        }
        log.close().expect("closed");
        Self { dir }
    }

    fn old(&self) -> PathBuf {
        self.dir.path().join("old")
    }

    fn back_up(&self, upto: Option<u64>) -> Result<Backup, StorageError> {
        let mut bytes = Vec::new();
        let upto = back_up(&self.old(), upto, &mut bytes)?;
        let file = self.dir.path().join("backup");
        std::fs::write(&file, &bytes).expect("written");
        let backup = Backup::open(&file)?;
        assert_eq!(
            (backup.last.index, backup.bytes),
            (upto, bytes.len() as u64)
        );
        Ok(backup)
    }

    fn host(&self, name: &str) -> HostDirectory {
        let identity = HostIdentity {
            cluster_id: 0xC2,
            cluster_name: "new".into(),
            node_id: NodeId(7),
        };
        let disk = Disk::new(self.dir.path().join(name));
        HostDirectory::open(disk, &identity, true).expect("a new directory")
    }
}

fn group(backup: &Backup) -> NewGroup {
    let members = vec![
        Member::voter(NodeId(7), "n7:7100"),
        Member::voter(NodeId(8), "n8:7100"),
    ];
    NewGroup {
        term_step: 0,
        ends_sessions: false,
        group_id: 9,
        initial_membership: Membership::new(HistoryId(backup.digest), 0, members).expect("valid"),
        options: small(),
    }
}

#[test]
fn a_group_begins_with_any_entry_that_a_directory_reaches() {
    let fixture = Fixture::new();
    let mut digests = Vec::new();
    for upto in [1, 19, 20, 21, CHANGE, 39, 40, 41, 60] {
        let backup = fixture.back_up(Some(upto)).expect("it is there");
        // Each snapshot names members of its own.
        let members_of = match upto {
            ..20 => 0,
            20..CHANGE => 10,
            40 => 20,
            _ => CHANGE,
        };
        assert_eq!(backup.last.membership.index, members_of, "as of {upto}");
        let snapshot = [0, 20, 40][(upto / 20).min(2) as usize];
        assert_eq!(backup.snapshot_index, snapshot);
        assert!(!digests.contains(&backup.digest));
        digests.push(backup.digest);

        let (host, group) = (fixture.host(&upto.to_string()), group(&backup));
        backup.found(&host, &group).expect("created");
        let path = host.group_path(9);
        let opened = Log::open(Disk::new(&path), small(), 0xC2, 9, NodeId(7));
        let (log, recovered) = opened.expect("it opens");
        assert_eq!(recovered.first_index, snapshot + 1);
        assert_eq!((recovered.last_index, log.last()), (upto, upto));
        assert_eq!(recovered.vote.term, 1 + upto / 25);
        // Those in the old log count no more.
        let members: Vec<&Membership> = recovered.memberships().collect();
        assert_eq!(members, [&group.initial_membership]);
        assert!(recovered.data_loss.is_none() && !recovered.is_new);
        let state = recovered.snapshot.map(|(id, meta)| {
            let mut state = Vec::new();
            let mut reader = log.snapshots().open(id).expect("it opens");
            reader.read_to_end(&mut state).expect("intact");
            assert_eq!(state, payload(meta.index, meta.term, 3000));
            meta.index
        });
        assert_eq!(state.unwrap_or(0), snapshot);
        for index in snapshot + 1..=upto {
            let slice = log.reader().slice(index, index, 1).expect("it is there");
            let record = slice.records().next().expect("one record");
            let expected = payload(index, record.header.term, 800);
            assert_eq!(record.payload == expected, index != CHANGE);
        }
    }
    let whole = fixture.back_up(None).expect("sound");
    assert_eq!(whole.digest, digests[8], "the same content");
}

#[test]
fn an_index_outside_of_the_log_and_damage_before_it_are_refused() {
    let fixture = Fixture::new();
    for index in [0, 61, u64::MAX] {
        let error = fixture
            .back_up(Some(index))
            .expect_err("outside")
            .to_string();
        let says = format!("as of the entries 1 to 60, and not as of {index}");
        assert!(error.contains(&says), "{error}");
    }
    // Its log begins after the older snapshot.
    let mut log = open(&Disk::new(fixture.old()));
    log.purge_before(21).expect("purged");
    let first = log.first();
    log.close().expect("closed");
    assert!((2..=21).contains(&first), "{first}");
    let error = fixture
        .back_up(Some(19))
        .expect_err("it is gone")
        .to_string();
    assert!(error.contains("the entries 20 to 60"), "{error}");
    fixture.back_up(Some(20)).expect("the snapshot is there");

    // What is before a damaged record can be backed up.
    let names = std::fs::read_dir(fixture.old().join("log")).expect("listed");
    let needle = payload(55, 3, 800);
    for path in names.map(|entry| entry.expect("an entry").path()) {
        let mut bytes = std::fs::read(&path).expect("read");
        if let Some(at) = bytes.windows(800).position(|window| window == needle) {
            bytes[at] ^= 1;
            std::fs::write(&path, bytes).expect("written");
        }
    }
    let error = fixture.back_up(None).expect_err("damaged").to_string();
    assert!(error.contains("entries after 54 are damaged"), "{error}");
    fixture.back_up(Some(54)).expect("intact");
    let error = fixture.back_up(Some(55)).expect_err("damaged").to_string();
    assert!(error.contains("entries after 54 are damaged"), "{error}");
}

#[test]
fn a_backup_that_lacks_its_end_is_refused() {
    let fixture = Fixture::new();
    let whole = fixture.back_up(Some(50)).expect("sound");
    let bytes = std::fs::read(&whole.path).expect("read");
    let snapshot = fixture.back_up(Some(40)).expect("sound");
    for len in [600, snapshot.bytes, snapshot.bytes + 1, whole.bytes - 1] {
        std::fs::write(&whole.path, &bytes[..len as usize]).expect("written");
        let error = Backup::open(&whole.path)
            .expect_err("truncated")
            .to_string();
        assert!(error.contains("truncated"), "{len}: {error}");
    }
}

#[test]
fn the_lag_of_log_time_reaches_the_restored_directory() {
    let fixture = Fixture::new();
    let clock_of = |path: PathBuf| ClockFile {
        dir: Disk::new(path),
        sync: true,
    };
    let plain = fixture.back_up(None).expect("sound");
    let reading = ClockReading {
        boot: [4, 5],
        ..ClockReading::of_lag(7)
    };
    clock_of(fixture.old()).write(&reading).expect("written");
    let backup = fixture.back_up(None).expect("sound");
    assert_eq!(backup.digest, plain.digest, "nodes may differ in their lag");
    let host = fixture.host("new");
    backup.found(&host, &group(&backup)).expect("restored");
    let restored = clock_of(host.group_path(9)).read().expect("intact");
    assert_eq!(restored, ClockReading::of_lag(7));

    let mut bytes = std::fs::read(&backup.path).expect("read");
    for len in [8, 55, 56, 57] {
        std::fs::write(&backup.path, &bytes[..len]).expect("written");
        Backup::open(&backup.path).expect_err("truncated");
    }
    bytes[16] ^= 1;
    std::fs::write(&backup.path, &bytes).expect("written");
    let error = Backup::open(&backup.path).expect_err("damaged").to_string();
    assert!(error.contains("wrong checksum"), "{error}");
}

#[test]
fn records_of_another_group_are_refused() {
    let fixture = Fixture::new();
    let whole = fixture.back_up(Some(50)).expect("sound");
    let mut bytes = std::fs::read(&whole.path).expect("read");
    let records = fixture.back_up(Some(40)).expect("sound").bytes as usize;
    // The group in the header of the records, and the checksums that depend on it.
    bytes[records + 24] ^= 1;
    let end = records + 512;
    let crc = crc32c::crc32c(&bytes[records + 12..end]);
    bytes[records + 8..records + 12].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&whole.path, &bytes).expect("written");
    let error = Backup::open(&whole.path)
        .expect_err("of two groups")
        .to_string();
    assert!(error.contains("the records are of group"), "{error}");
}

#[test]
fn an_attempt_that_was_interrupted_leaves_nothing_to_open() {
    let fixture = Fixture::new();
    let backup = fixture.back_up(None).expect("sound");
    let (host, group) = (fixture.host("new"), group(&backup));
    let left = host.group_path(9).with_extension("new");
    std::fs::create_dir_all(left.join("log")).expect("created");
    std::fs::write(left.join("identity"), "half").expect("written");
    assert_eq!(host.groups().expect("listed"), [0_u32; 0]);

    // The backup is exchanged after it was verified.
    fixture.back_up(Some(41)).expect("sound");
    let error = backup
        .found(&host, &group)
        .expect_err("another one")
        .to_string();
    assert!(error.contains("changed"), "{error}");
    assert!(!left.exists() && host.groups().expect("listed").is_empty());
    fixture.back_up(None).expect("sound");
    backup.found(&host, &group).expect("created");
    assert_eq!(host.groups().expect("listed"), [9]);
    let error = backup.found(&host, &group).expect_err("twice").to_string();
    assert!(error.contains("has a directory already"), "{error}");
}
