//! Tests with directories of every format version, in `storage/tests/golden`. Each build has to
//! open all of them, and writes the newest byte by byte.
//!
//! `UPDATE=1 cargo test -p ringraft-storage golden` rewrites the newest one. Never do that to a
//! version that was released: CONTRIBUTING.md says how to add one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::backend::File;
use crate::decision::Action;
use crate::files::exclusion::Mismatch;
use crate::identifiers::{HistoryId, Incarnation};
use crate::journal::{Journal, JournalOptions, Journaled};
use crate::simulated::memory::Loss;
use crate::{Disk, Exclusion, HostDirectory, HostIdentity};

/// All versions, the newest last.
const VERSIONS: [&str; 5] = ["v1", "v2", "v3", "v4", "v5"];

/// The members of group 5, which node 2 bootstrapped with two others.
fn initial_members() -> Membership {
    let mut members: Vec<_> = (1..=3)
        .map(|id| Member::voter(NodeId(id), format!("n{id}:7100")))
        .collect();
    members[0].priority = Some(100);
    Membership::new(HistoryId(0xF5), 0, members).expect("valid")
}

fn host() -> HostIdentity {
    HostIdentity {
        cluster_id: CLUSTER,
        cluster_name: "golden".into(),
        node_id: NODE,
    }
}

fn options(initial_membership: Option<Membership>) -> Options {
    Options {
        segment_bytes: 8 << 10,
        max_record_bytes: 2 << 10,
        initial_membership,
        ..small()
    }
}

/// A directory as bytes, by path.
type Files = BTreeMap<PathBuf, Vec<u8>>;

fn add_files(files: &mut Files, at: &str, memory: &Memory) {
    for folder in ["", "log", "snap"] {
        for name in memory.list(folder).expect("listed") {
            let name = Path::new(folder).join(name);
            let file = memory.open(name.to_str().expect("UTF-8")).expect("there");
            let mut bytes = vec![0; file.length().expect("its length") as usize];
            file.read_at(0, &mut bytes).expect("read");
            let is_spare = bytes.starts_with(b"rr segm\n") && bytes[14] == 1;
            if !is_spare {
                files.insert(Path::new(at).join(name), bytes);
            }
        }
    }
}

/// The directory of a process with three groups, as this build writes it.
fn written() -> Files {
    let mut files = Files::new();
    let dir = tempfile::tempdir().expect("a temporary directory");
    HostDirectory::open(Disk::new(dir.path()), &host(), true).expect("created");
    let bytes = fs::read(dir.path().join("host")).expect("read");
    files.insert("host".into(), bytes);

    // Group 5: two segments, a run, a vote, known peers, a snapshot.
    let memory = Memory::new(5);
    let options_5 = options(Some(initial_members()));
    let (mut log, _) =
        Log::open(memory.clone(), options_5, CLUSTER, 5, NODE).expect("a new directory");
    let mut peers = log.known_peers();
    peers
        .record(&[
            (NodeId(1), Incarnation(0x11)),
            (NodeId(3), Incarnation(0x33)),
        ])
        .expect("written");
    log.append_some(6, 1, 500);
    log.append_runs(4, 2, 500);
    log.vote_for(3, 1);
    log.flush();
    take(&log.snapshots(), 5, 1, 700).expect("taken");
    log.close().expect("closed");
    add_files(&mut files, "group-5", &memory);

    // Group 6: joined with a directory that replaces a lost one, and refused by a peer.
    let memory = Memory::new(6);
    let options_6 = Options {
        replaces: true,
        ..options(None)
    };
    let (log, found) =
        Log::open(memory.clone(), options_6, CLUSTER, 6, NODE).expect("a new directory");
    let exclusion = Exclusion {
        by: NodeId(1),
        mismatch: Mismatch::Directory(Incarnation(0x22)),
        incarnation: found.identity.incarnation,
    };
    log.known_peers().exclude(&exclusion).expect("written");
    log.close().expect("closed");
    add_files(&mut files, "group-6", &memory);

    // Group 7, after a power failure: only the journal has the records 2 and 3, and the vote.
    let memory = Memory::new(7);
    let short = JournalOptions {
        file_bytes: 16 << 10,
        from_logs: 1,
    };
    let journal = Journal::start(memory.clone(), short).expect("it needs no thread");
    let dir = Journaled::new(memory.folder("group-7"), Some(journal));
    let (mut log, _) = Log::open(dir, options(Some(initial_members())), CLUSTER, 7, NODE)
        .expect("a new directory");
    log.append_some(1, 1, 100);
    log.flush();
    // This flush sets the flag "needs the journal".
    log.vote_for(1, 3);
    log.flush();
    log.append_some(2, 1, 100);
    log.vote_for(2, 3);
    log.flush();
    let left = memory.power_cut(Loss::All);
    add_files(&mut files, "group-7", &left.folder("group-7"));
    add_files(&mut files, "", &left);
    files
}

fn golden(version: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/golden").join(version)
}

fn read_files(root: &Path) -> Files {
    let (mut files, mut folders) = (Files::new(), vec![root.to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("listed") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let name = path.strip_prefix(root).expect("inside").to_owned();
            files.insert(name, fs::read(path).expect("read"));
        }
    }
    files
}

fn write_files(root: &Path, files: &Files) {
    for (name, bytes) in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("created");
        fs::write(path, bytes).expect("written");
    }
}

#[test]
fn this_build_writes_the_newest_version() {
    let (files, root) = (written(), golden(VERSIONS[VERSIONS.len() - 1]));
    if std::env::var_os("UPDATE").is_some() {
        let _ = fs::remove_dir_all(&root);
        write_files(&root, &files);
    }
    let expected = read_files(&root);
    assert!(files.keys().eq(expected.keys()), "{:?}", files.keys());
    for (name, bytes) in &files {
        let differs = bytes.iter().zip(&expected[name]).position(|(a, b)| a != b);
        assert_eq!(differs, None, "{} differs at this byte", name.display());
        assert_eq!(bytes.len(), expected[name].len(), "{}", name.display());
    }
}

#[test]
fn this_build_opens_every_version() {
    for version in VERSIONS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        write_files(dir.path(), &read_files(&golden(version)));
        let host = HostDirectory::open(Disk::new(dir.path()), &host(), true).expect("it opens");
        assert_eq!(host.groups().expect("listed"), [5, 6, 7], "{version}");

        let open = |group| {
            let disk = Disk::new(host.group_path(group));
            Log::open(disk, options(None), CLUSTER, group, NODE).expect("it opens")
        };
        let (log, found) = open(5);
        assert_eq!(
            found.initial_membership,
            Some(initial_members()),
            "{version}"
        );
        let all = [in_term(1, 6, 1), in_term(7, 10, 2)].concat();
        assert_eq!(log.contents(), all, "{version}");
        assert_eq!(
            (found.vote.term, found.vote.voted_for),
            (3, Some(NodeId(1)))
        );
        assert_eq!(
            log.known_peers().list(),
            [
                (NodeId(1), Incarnation(0x11)),
                (NodeId(3), Incarnation(0x33))
            ]
        );
        let (id, _) = found.snapshot.expect("the snapshot");
        read_snapshot(&log.snapshots(), id).expect("sound");
        assert_eq!((found.data_loss, found.excluded), (None, None));
        let repaired = found.decisions.iter().filter(|d| d.action != Action::Keep);
        assert_eq!(repaired.count(), 0, "{version}: {:?}", found.decisions);

        let (_, found) = open(6);
        assert_eq!(
            (found.initial_membership, found.last_index),
            (None, 0),
            "{version}"
        );
        assert!(found.data_loss.is_some_and(|loss| loss.replaces));
        let mismatch = found.excluded.map(|exclusion| exclusion.mismatch);
        assert_eq!(
            mismatch,
            Some(Mismatch::Directory(Incarnation(0x22))),
            "{version}"
        );

        let (log, found) = open(7);
        assert_eq!(log.contents(), in_term(1, 3, 1), "{version}");
        assert_eq!(
            (found.vote.term, found.vote.voted_for),
            (2, Some(NodeId(3)))
        );
    }
}
