//! Tests of directories as servers, crashes and operators leave them.

use std::cell::RefCell;
use std::io::Write;

use super::*;
use crate::store::znode::{Node, Rules};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/zookeeper-3.8");

fn golden(name: &str) -> Vec<u8> {
    fs::read(Path::new(GOLDEN).join("version-2").join(name)).expect("a file")
}

/// The last zxid in a directory with these files.
fn last_zxid(files: &[(&str, &[u8])], needs_snapshot: bool) -> Result<i64, String> {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path().join("version-2");
    fs::create_dir(&dir).expect("a new directory");
    for (name, bytes) in files {
        fs::write(dir.join(name), bytes).expect("written");
    }
    Ok(Files::find(root.path(), root.path(), needs_snapshot)?
        .read()?
        .zxid)
}

fn assert_says<T>(result: Result<T, String>, parts: &[&str]) {
    let why = result.err().expect("an error");
    assert!(parts.iter().all(|part| why.contains(part)), "{why}");
}

fn imported(data: &Data) -> State {
    let state = RefCell::new(State::new());
    in_steps(data, |step| state.borrow_mut().import(step)).expect("imported");
    state.into_inner()
}

#[test]
fn nodes_keep_their_properties_and_time_limits_on_the_way_in_and_out() {
    let dir = Path::new(GOLDEN);
    let files = Files::find(dir, dir, true).expect("the files");
    let first = imported(&files.read().expect("valid"));
    let mut exported = Vec::new();
    snapshot::write(&first, &mut exported).expect("memory takes all");
    let second = imported(&snapshot::read_alone(&exported).expect("valid"));

    let lines = fs::read_to_string(dir.join("nodes.txt")).expect("a text");
    let hex = |bytes: Vec<u8>| -> String { bytes.iter().map(|it| format!("{it:02x}")).collect() };
    for tree in [first.tree, second.tree] {
        for line in lines.lines() {
            let (path, replies) = line.split_once('\t').expect("a path");
            let node = tree.get(path).expect(path);
            let (mut data, mut list) = (Vec::new(), Vec::new());
            data.buffer(node.data.as_deref());
            node.stat().write(&mut data);
            list.list(node.acl().iter(), |out, entry| entry.write(out));
            node.stat().write(&mut list);
            assert_eq!(format!("{}\t{}", hex(data), hex(list)), replies, "{path}");
        }
        let end_ms = tree.get("/limited").expect("a node").mtime + 1_000_000_000;
        assert!(tree.expired(end_ms, None).is_empty());
        assert_eq!(tree.expired(end_ms + 1, None), ["/limited"]);
    }
}

#[test]
fn compressed_snapshots_are_read_and_leftovers_are_passed_over() {
    let (plain, log) = (golden("snapshot.2d"), golden("log.2f"));
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).expect("memory takes all");
    let gzip = gzip.finish().expect("memory takes all");
    let mut snappy = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
    for block in plain.chunks(1000) {
        snappy.buffer(
            snap::raw::Encoder::new()
                .compress_vec(block)
                .ok()
                .as_deref(),
        );
    }
    for (name, bytes) in [
        ("snapshot.2d", &plain),
        ("snapshot.2d.gz", &gzip),
        ("snapshot.2d.snappy", &snappy),
    ] {
        let earlier = golden("log.13");
        let mut files = vec![(name, &bytes[..]), ("log.13", &earlier), ("log.2f", &log)];
        let leftovers = [
            "snapshot.0.gz",
            "snapshot.30",
            "snapshot.tmp",
            "log.2f.bak",
            "log.33",
            "currentEpoch",
        ];
        files.extend(leftovers.map(|name| (name, &b"ZK"[..])));
        assert_eq!(last_zxid(&files, true), Ok(0x32), "{name}");
        files[0].1 = &bytes[..bytes.len() / 2];
        assert_says(last_zxid(&files[..3], true), &[name, "--from"]);
    }
}

#[test]
fn an_import_leaves_out_no_change_that_a_file_has() {
    let [first, second, mut third] = ["log.1", "log.13", "log.2f"].map(golden);
    let with = |last: (&str, &[u8]), needs_snapshot| {
        last_zxid(
            &[("log.1", &first), ("log.13", &second), last],
            needs_snapshot,
        )
    };
    assert_says(with(("log.2f", &third), true), &["snapshot.trust.empty"]);
    assert_eq!(with(("log.2f", &third), false), Ok(0x32));
    assert_says(with(("log.2f.old", &third), false), &["log.2f.old"]);
    assert_says(
        last_zxid(&[("log.1", &first), ("log.2f", &third)], false),
        &["between 0x12 and 0x2f"],
    );
    third[24] = 1; // The length of its first transaction.
    assert_says(with(("log.2f", &third), false), &["log.2f", "byte 16"]);
}

/// Reads a snapshot with the node `/a`.
fn with_node(change: impl FnOnce(&mut Node)) -> Result<Data, String> {
    let mut node = Node::new(None, Rules::new([acl::world(acl::ALL)]), 1, 1);
    change(&mut node);
    let (mut state, mut record, mut bytes) = (State::new(), Vec::new(), Vec::new());
    record.string(&path::key("/a"));
    node.write(&mut record);
    state.tree.decode(&record).expect("a node");
    snapshot::write(&state, &mut bytes).expect("memory takes all");
    snapshot::read_alone(&bytes)
}

#[test]
fn a_state_without_capacity_for_further_zxids_is_refused() {
    assert_says(
        with_node(|node| node.mzxid = i64::MAX - 5),
        &["/a", "no room"],
    );
    let last = [("snapshot.7fffffffffffffff", &golden("snapshot.2d")[..])];
    assert_says(last_zxid(&last, true), &["no room"]);
}

#[test]
fn an_ephemeral_node_without_a_session_is_left_out() {
    // The last two owners are time limits.
    for (owner, stays) in [
        (0, true),
        (7, false),
        (i64::MIN | 7, true),
        (0xff << 56 | 7, true),
    ] {
        let data = with_node(|node| node.owner = owner).expect("valid");
        assert_eq!(data.nodes.contains_key(&path::key("/a")), stays);
    }
}

#[test]
fn a_node_that_is_too_long_is_named_with_the_option() {
    let data = with_node(|node| node.data = Some(vec![0; 5 << 20][..].into())).expect("valid");
    let mut config = Config::alone("", "");
    assert_says(check_sizes(&data, &config), &["/a ", "Set jute.maxbuffer="]);
    config.max_request = 5 << 20;
    assert_eq!(check_sizes(&data, &config), Ok(()));
}
