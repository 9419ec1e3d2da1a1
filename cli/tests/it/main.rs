//! Runs the tool on real directories, sound and damaged, and checks that inspecting changes
//! nothing.

mod all;
mod backup;
mod failing_snapshots;
mod faults;
mod fleet;
mod identity;
mod journal;
mod losses;
mod old_host;
mod ownership;
mod placement;
mod probe;
mod replicas;
mod running;
mod typed;

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::SystemTime;

use ringraft::NodeId;
use serde_json::Value;
use storage::record::{self, Header};
use storage::{
    Disk, HistoryId, HostDirectory, HostIdentity, Incarnation, Log, MachineFormat, Member,
    Membership, Mismatch, Options, Proposer, Recovered, SnapshotMeta, StorageError, Vote,
};

const RECORDS: u64 = 60;

/// The data directory of a node with one group: three segments with 60 records of terms 1 and 2.
/// The node bootstrapped it alone, so it cannot recover from data loss.
struct Node {
    data: tempfile::TempDir,
}

fn options() -> Options {
    let mut options = Options::default();
    options.segment_bytes = 16 << 10;
    options.max_record_bytes = 4 << 10;
    options.initial_membership = Some(alone());
    options.machine = MachineFormat {
        kind: 1,
        version: 4,
        ..MachineFormat::default()
    };
    options
}

fn alone() -> Membership {
    Membership::new(
        HistoryId(0xF0),
        0,
        vec![Member::voter(NodeId(2), "n2:7100")],
    )
    .expect("valid")
}

fn three() -> Membership {
    let members = (1..=3).map(|id| Member::voter(NodeId(id), format!("n{id}:7100")));
    Membership::new(HistoryId(0xF3), 0, members.collect()).expect("valid")
}

impl Node {
    fn new() -> Node {
        Node::bootstrapped_by(Some(alone()))
    }

    fn bootstrapped_by(initial_membership: Option<Membership>) -> Node {
        let node = Node {
            data: tempfile::tempdir().expect("a temporary directory"),
        };
        let host = HostIdentity {
            cluster_id: 0xC1,
            cluster_name: "counters".into(),
            node_id: NodeId(2),
        };
        HostDirectory::open(Disk::new(node.data.path()), &host, true).expect("a new directory");
        let mut options = options();
        options.initial_membership = initial_membership;
        let (mut log, _) = node.open(options).expect("a new log");
        let mut peers = log.known_peers();
        peers
            .record(&[
                (NodeId(1), Incarnation(0x11)),
                (NodeId(3), Incarnation(0x33)),
            ])
            .expect("written");
        for index in 1..=RECORDS {
            let term = if index <= 10 { 1 } else { 2 };
            let header = Header {
                index,
                term,
                time_us: 7,
                proposer: Proposer(2),
                token: index,
                kind: 1,
            };
            let mut batch = Vec::new();
            record::encode_into(
                &mut batch,
                &header,
                format!("entry {index}\n{}", "x".repeat(500)).as_bytes(),
            );
            log.append(&batch, index, index).expect("appended");
            log.start_flush().expect("begun");
            log.wait_flush().expect("flushed");
        }
        log.save_vote(Vote {
            term: 2,
            voted_for: Some(NodeId(3)),
        })
        .expect("saved");
        log.close().expect("closed");
        node
    }

    fn group(&self) -> PathBuf {
        self.data.path().join("group-0")
    }

    fn open(&self, options: Options) -> Result<(Log<Disk>, Recovered), StorageError> {
        Log::open(Disk::new(self.group()), options, 0xC1, 0, NodeId(2))
    }

    fn flip(&self, file: &str, at: usize) {
        let path = self.group().join(file);
        let mut bytes = fs::read(&path).expect("read");
        bytes[at] ^= 0x10;
        fs::write(&path, bytes).expect("written");
    }

    /// File and offset of record `index`, as reported by the tool.
    fn place(&self, index: u64) -> (String, usize) {
        let at = index.to_string();
        let done = self.run(&["log", "dump", "--json", "--from", &at, "--to", &at]);
        let line: Value = serde_json::from_slice(&done.stdout).expect("an object");
        let (file, offset) = (line["file"].as_str(), line["offset"].as_u64());
        (
            file.expect("a file").to_owned(),
            offset.expect("an offset") as usize,
        )
    }

    fn run(&self, args: &[&str]) -> Output {
        run(self.data.path(), args)
    }

    fn json(&self, args: &[&str], code: i32) -> Value {
        let done = self.run(&[args, &["--json"]].concat());
        assert_eq!(done.status.code(), Some(code), "{}", text(&done));
        serde_json::from_slice(&done.stdout).expect("JSON")
    }

    fn text(&self, args: &[&str], code: i32) -> String {
        let done = self.run(args);
        assert_eq!(done.status.code(), Some(code), "{}", text(&done));
        text(&done)
    }

    /// All files with their contents and modification times.
    fn files(&self) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
        files_in(self.data.path())
    }
}

fn files_in(dir: &Path) -> BTreeMap<PathBuf, (Vec<u8>, SystemTime)> {
    let mut found = BTreeMap::new();
    let mut open = vec![dir.to_owned()];
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(folder).expect("listed") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                open.push(path);
                continue;
            }
            let time = path
                .metadata()
                .and_then(|of| of.modified())
                .expect("a time");
            found.insert(path.clone(), (fs::read(&path).expect("read"), time));
        }
    }
    found
}

fn run(dir: &Path, args: &[&str]) -> Output {
    let (command, rest) = args.split_at(args.len().min(if args[0] == "repair" { 1 } else { 2 }));
    Command::new(env!("CARGO_BIN_EXE_ringraft"))
        .args(command)
        .arg(dir)
        .args(rest)
        .output()
        .expect("it runs")
}

fn text(done: &Output) -> String {
    let [out, err] = [&done.stdout, &done.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    format!("{out}{err}")
}

#[test]
fn a_sound_directory_is_reported_as_sound() {
    let node = Node::new();
    let before = node.files();
    let output = node.text(&["log", "info"], 0);
    for line in [
        "cluster 0xc1 (counters), node 2, groups: 1",
        "cluster 0xc1, group 0, node 2",
        "state machine of kind 1, version 4",
        "founded by 2 (n2:7100)",
    ] {
        assert!(output.contains(line), "{output}");
    }
    assert!(
        output.contains("term 2, vote for node 3") && output.contains("1 (0x11), 3 (0x33)"),
        "{output}"
    );
    assert!(output.contains("SOUND: records 1..=60"), "{output}");
    let segments: Vec<_> = output
        .lines()
        .filter(|line| line.contains("in use"))
        .collect();
    assert_eq!(segments.len(), 3, "{output}");
    assert!(
        segments[0].contains("1..=") && segments[0].contains("terms 1..=2"),
        "{output}"
    );
    assert!(
        segments[0].contains("sealed") && segments[0].ends_with("start: kept"),
        "{output}"
    );
    assert!(segments[2].contains("the end; flushed to 60"), "{output}");
    assert!(node.text(&["log", "verify"], 0).contains("SOUND"));

    let info = &node.json(&["log", "info"], 0);
    assert_eq!(info["host"]["cluster_name"], "counters");
    assert_eq!(info["host"]["last_opened_by"], std::process::id());
    let info = &info["directories"][0];
    assert_eq!(info["identity"]["founding"]["members"][0]["voter"], true);
    assert_eq!(info["peers"][1]["incarnation"], "0x33");
    assert_eq!(
        (&info["sound"], &info["term"], &info["voted_for"]),
        (&true.into(), &2.into(), &3.into())
    );
    assert_eq!(
        (&info["alone"]["first"], &info["alone"]["last"]),
        (&1.into(), &60.into())
    );
    assert_eq!(info["segments"][0]["state"], "in use");
    assert_eq!(info["segments"][0]["marker"]["kind"], "seal");
    assert_eq!(
        node.json(&["log", "verify"], 0)["directories"][0]["sound"],
        true
    );
    assert!(node.files() == before, "a file was changed");
}

#[test]
fn records_are_dumped() {
    let node = Node::new();
    let lines = node.text(
        &["log", "dump", "--from", "9", "--to", "12", "--limit", "9"],
        0,
    );
    let indexes: Vec<_> = lines
        .lines()
        .map(|line| line.split_whitespace().next().expect("an index"))
        .collect();
    assert_eq!(indexes, ["9", "10", "11", "12"]);
    assert!(
        lines.contains(r"entry 10\n…") && lines.contains("term 2"),
        "{lines}"
    );
    let lines = node.text(
        &[
            "log",
            "dump",
            "--to",
            "1",
            "--limit",
            "5",
            "--payload",
            "hex",
        ],
        0,
    );
    assert!(lines.contains("656e747279…"), "{lines}");
    let done = node.run(&["log", "dump", "--json", "--payload", "none"]);
    let lines: Vec<Value> = done
        .stdout
        .split(|&b| b == b'\n')
        .filter(|line| !line.is_empty())
        .map(|line| serde_json::from_slice(line).expect("an object"))
        .collect();
    assert_eq!(lines.len() as u64, RECORDS);
    assert_eq!(
        (&lines[59]["index"], &lines[59]["token"]),
        (&60.into(), &"0x3c".into())
    );
    let output = node.text(&["log", "dump", "--from", "9", "--to", "8"], 2);
    assert!(output.contains("--from 9"), "{output}");
}

#[test]
fn each_kind_of_damage_is_reported_with_its_place() {
    let bad_record = |node: &Node| {
        let (file, at) = node.place(5);
        node.flip(&file, at + 60);
        format!("{file} is damaged at offset {at}, index 5").replace("log/", "")
    };
    type Damage<'a> = (&'a str, &'a dyn Fn(&Node) -> String);
    let kinds: [Damage<'_>; 7] = [
        ("a record", &bad_record),
        ("a header", &|node| {
            node.flip("log/0000000000000002.seg", 20);
            "0000000000000002.seg is damaged at offset 8".into()
        }),
        ("a missing segment", &|node| {
            fs::remove_file(node.group().join("log/0000000000000002.seg")).expect("removed");
            "the next segment begins with".into()
        }),
        ("a shorter file", &|node| {
            let path = node.group().join("log/0000000000000001.seg");
            let file = fs::OpenOptions::new()
                .write(true)
                .open(path)
                .expect("opened");
            file.set_len(5000).expect("cut");
            "the file has 5000 bytes".into()
        }),
        ("both copies of the vote", &|node| {
            node.flip("meta", 30);
            node.flip("meta", 4096 + 30);
            "meta: both copies".into()
        }),
        ("one copy of the identity", &|node| {
            node.flip("identity", 4096 + 20);
            "identity: one of its two copies is damaged".into()
        }),
        ("both copies of the peers", &|node| {
            node.flip("peers", 20);
            node.flip("peers", 4096 + 20);
            "peers: damaged".into()
        }),
    ];
    for (what, damage) in kinds {
        let node = Node::new();
        let expected = damage(&node);
        let before = node.files();
        for command in ["info", "verify"] {
            let output = node.text(&["log", command], 1);
            assert!(
                output.contains("DAMAGED") && output.contains(&expected),
                "{what}: {output}"
            );
            let starts = !output.contains("the node does not start");
            assert_eq!(starts, what == "one copy of the identity", "{output}");
            let output = node.json(&["log", command], 1);
            let damage = output["directories"][0]["damage"].to_string();
            assert!(damage.contains(&expected), "{what}: {damage}");
        }
        node.run(&["log", "dump"]);
        assert!(node.files() == before, "{what}: a file was changed");
    }
}

#[test]
fn damage_outside_of_the_groups_is_reported() {
    let node = Node::new();
    let host = node.data.path().join("host");
    let saved = fs::read(&host).expect("read");
    let says = |expected: &str| {
        for command in ["info", "verify"] {
            let output = node.text(&["log", command], 1);
            assert!(
                output.contains("DAMAGED") && output.contains(expected),
                "{output}"
            );
            let output = node.json(&["log", command], 1);
            let damage = output["host"]["damage"].to_string();
            assert!(damage.contains(expected), "{damage}");
        }
        // The group itself is sound.
        let group = run(&node.group(), &["log", "verify"]);
        assert_eq!(group.status.code(), Some(0), "{}", text(&group));
    };
    let mut bytes = saved.clone();
    bytes[20] ^= 4;
    fs::write(&host, &bytes).expect("written");
    says("host: one of its two copies is damaged");
    fs::remove_file(&host).expect("removed");
    says("host: the file is missing, but there is a folder group-0");
    // Another node's file.
    let other = HostIdentity {
        cluster_id: 0xC1,
        cluster_name: String::new(),
        node_id: NodeId(3),
    };
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    HostDirectory::open(Disk::new(elsewhere.path()), &other, true).expect("a new directory");
    fs::copy(elsewhere.path().join("host"), &host).expect("copied");
    says("group-0/identity belongs to node 2");
}

#[test]
fn a_read_only_directory_can_be_inspected() {
    let node = Node::new();
    let (file, at) = node.place(30);
    node.flip(&file, at);
    let before = node.files();
    let modes = |file: u32, folder: u32| {
        let mut paths: Vec<_> = before.keys().map(|path| (path.clone(), file)).collect();
        paths.push((node.group().join("log"), folder));
        paths.push((node.group(), folder));
        paths.push((node.data.path().to_owned(), folder));
        for (path, mode) in paths {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("set");
        }
    };
    modes(0o444, 0o555);
    let output = node.text(&["log", "info"], 1);
    assert!(output.contains("index 30"), "{output}");
    let lines = node.text(&["log", "dump", "--payload", "none"], 1);
    assert_eq!(
        lines.lines().count() as u64,
        RECORDS,
        "one line is the damaged place"
    );
    modes(0o644, 0o755);
    assert!(node.files() == before, "a file was changed");
}

#[test]
fn repair_can_accept_a_shorter_log() {
    let node = Node::new();
    assert!(
        node.text(&["repair", "--unsafe-accept-shorter-log"], 0)
            .contains("starts as it is")
    );
    let (file, at) = node.place(40);
    node.flip(&file, at);
    assert!(node.open(options()).is_err());
    let before = node.files();
    let output = node.text(&["repair", "--unsafe-accept-shorter-log"], 2);
    assert!(
        output.contains("records 40..=60 are LOST") && output.contains("with --yes"),
        "{output}"
    );
    let after = node.files();
    let changed = before
        .iter()
        .filter(|(path, was)| !path.ends_with("LOCK") && after.get(*path) != Some(was));
    assert_eq!(changed.count(), 0, "only the lock file may change");

    // Refused while the node is running.
    let running = Disk::new(node.group());
    let held = storage::Dir::lock(&running, "LOCK").expect("free");
    let output = node.text(&["repair", "--unsafe-accept-shorter-log", "--yes"], 2);
    assert!(output.contains("the node is running (pid"), "{output}");
    drop(held);
    let held = storage::Dir::lock(&Disk::new(node.data.path()), "LOCK").expect("free");
    let output = run(
        &node.group(),
        &["repair", "--unsafe-accept-shorter-log", "--yes"],
    );
    assert!(
        text(&output).contains("the node is running (pid"),
        "{}",
        text(&output)
    );
    drop(held);

    let output = node.json(&["repair", "--unsafe-accept-shorter-log", "--yes"], 0);
    assert_eq!(output["done"], true);
    assert!(
        output["files"].to_string().contains("record 40"),
        "{output}"
    );
    assert!(
        node.text(&["log", "info"], 0)
            .contains("SOUND: records 1..=39")
    );
    let (log, found) = node.open(options()).expect("it opens");
    assert_eq!((log.last(), found.data_loss), (39, None));
}

#[test]
fn repair_can_forget_a_data_loss() {
    let node = Node::new();
    let (file, at) = node.place(40);
    node.flip(&file, at);
    let mut accepting = options();
    accepting.accept_data_loss = true;
    let (log, found) = node.open(accepting).expect("it heals");
    assert_eq!(found.data_loss.expect("it heals").upto, 60);
    log.close().expect("closed");
    let output = node.text(&["log", "verify"], 1);
    assert!(output.contains("may lack records up to 60"), "{output}");
    assert_eq!(
        node.json(&["log", "info"], 1)["directories"][0]["heal"]["upto"],
        60
    );
    // An interrupted cut leaves the same files.
    let output = node.text(&["repair", "--unsafe-accept-shorter-log"], 0);
    assert!(output.contains("--unsafe-forget-heal"), "{output}");
    let output = node.text(&["repair", "--unsafe-forget-heal"], 2);
    assert!(
        output.contains("may LACK acknowledged records up to 60"),
        "{output}"
    );
    node.text(&["repair", "--unsafe-forget-heal", "--yes"], 0);
    assert_eq!(node.open(options()).expect("it opens").1.data_loss, None);
    assert!(
        node.text(&["repair", "--unsafe-forget-heal"], 0)
            .contains("counts as complete already")
    );
}

#[test]
fn repair_ends_an_exclusion_unless_the_node_has_diverged() {
    use storage::ExclusionCause::{Diverged, VoterRecordTaken};
    for (cause, mismatch, stays) in [
        (VoterRecordTaken, Mismatch::Directory(Incarnation(5)), false),
        (Diverged, Mismatch::Entry(5), true),
    ] {
        let node = Node::new();
        let (log, recovered) = node.open(options()).expect("it opens");
        let exclusion = storage::Exclusion {
            by: NodeId(2),
            mismatch,
            incarnation: recovered.identity.incarnation,
        };
        log.life_cycle_files()
            .exclude(&exclusion, cause)
            .expect("written");
        log.close().expect("closed");
        node.text(&["repair", "--resume"], 0);
        let (_, after) = node.open(options()).expect("it opens");
        assert_eq!(after.excluded.is_some(), stays, "{cause:?}");
        assert_eq!(after.last_index, recovered.last_index);
    }
}

#[test]
fn repair_can_forget_the_peers() {
    let node = Node::new();
    node.flip("peers", 20);
    node.flip("peers", 4096 + 20);
    assert!(node.open(options()).is_err());
    let output = node.text(&["log", "verify"], 1);
    assert!(output.contains("the node does not start"), "{output}");
    let info = node.json(&["log", "info"], 1);
    assert_eq!(info["directories"][0]["alone"]["starts"], false);
    node.text(&["repair", "--unsafe-forget-peers"], 2);
    node.text(&["repair", "--unsafe-forget-peers", "--yes"], 0);
    let (log, _) = node.open(options()).expect("it opens");
    assert_eq!(log.known_peers().list(), []);
}

#[test]
fn repair_can_make_a_node_the_only_member() {
    let reset = &["repair", "--unsafe-reset-members"][..];
    let confirmed = &[reset, &["--yes"]].concat()[..];
    assert!(
        Node::new()
            .text(confirmed, 0)
            .contains("the only voter already")
    );

    let node = Node::bootstrapped_by(Some(three()));
    let before = node.files();
    let output = node.text(reset, 2);
    for says in [
        "planned: node 2 becomes the only member; before: 1 (n1:7100), 2 (n2:7100), 3",
        "ends with index 60: later commands are LOST",
        "never acknowledged may take effect",
        "The nodes 1, 3 are refused from now on",
        "the group exists TWICE",
        "run the command again with --yes",
    ] {
        assert!(output.contains(says), "{says}: {output}");
    }
    let after = node.files();
    let changed = before
        .iter()
        .filter(|(path, was)| !path.ends_with("LOCK") && after.get(*path) != Some(was));
    assert_eq!(changed.count(), 0, "only the lock file may change");

    let held = storage::Dir::lock(&Disk::new(node.group()), "LOCK").expect("free");
    let output = node.text(confirmed, 2);
    assert!(output.contains("the node is running (pid"), "{output}");
    drop(held);

    assert_eq!(node.json(confirmed, 0)["done"], true);
    let (log, found) = node.open(options()).expect("it opens");
    let effective = found.memberships().last().expect("it has members");
    assert!(effective.forced && effective.is_only_voter(NodeId(2)));
    let info = node.text(&["log", "info"], 0);
    let says = "members since index 61, by a reset: 2 (n2:7100";
    assert!(info.contains(says), "{info}");
    assert_eq!((effective.index, log.last(), found.vote.term), (61, 61, 3));
    assert_eq!(log.known_peers().history(), effective.history);
    drop(log);
    assert!(node.text(confirmed, 0).contains("the only voter already"));
}

#[test]
fn a_node_that_is_no_measure_for_its_group_is_not_made_the_only_member() {
    let refused = |node: &Node, says: &str| {
        let before = node.files();
        let output = node.text(&["repair", "--unsafe-reset-members", "--yes"], 2);
        assert!(output.contains("the members were not reset"), "{output}");
        assert!(output.contains(says), "{output}");
        assert!(node.files() == before, "a file was changed");
    };
    refused(&Node::bootstrapped_by(None), "has not joined a group yet");

    let damaged = Node::bootstrapped_by(Some(three()));
    let (file, at) = damaged.place(40);
    damaged.flip(&file, at);
    refused(&damaged, "lacks data or is damaged");

    let removed = Node::bootstrapped_by(Some(three()));
    let (mut log, _) = removed.open(options()).expect("it opens");
    let header = Header {
        index: RECORDS + 1,
        term: 2,
        time_us: 7,
        proposer: Proposer(1),
        token: 0,
        kind: record::KIND_MEMBERSHIP,
    };
    let others = vec![
        Member::voter(NodeId(1), "n1:7100"),
        Member::voter(NodeId(3), "n3:7100"),
    ];
    let others = Membership::new(HistoryId(0xF3), header.index, others).expect("valid");
    let mut batch = Vec::new();
    record::encode_into(&mut batch, &header, &others.encode());
    log.append(&batch, header.index, header.index)
        .expect("appended");
    log.close().expect("closed");
    refused(
        &removed,
        "is no member of its group, which has the members 1, 3",
    );
}

#[test]
fn repair_can_skip_a_command() {
    let node = Node::bootstrapped_by(Some(three()));
    let skip = |args: &[&str], code| {
        node.text(
            &[&["repair", "--unsafe-skip-command"][..], args].concat(),
            code,
        )
    };
    let output = skip(&["9"], 2);
    for says in [
        "planned: command 9 of term 1, 508 bytes, is skipped: entry 9\\nxxx",
        "the effect of command 9 is LOST",
        "Run this on ALL nodes",
        "run the command again with --yes",
    ] {
        assert!(output.contains(says), "{says}: {output}");
    }
    skip(&["9", "--yes"], 0);
    let output = node.text(&["log", "dump", "--from", "9", "--to", "9"], 0);
    assert!(
        output.contains("kind 5") && output.contains("entry 9"),
        "{output}"
    );
    assert!(skip(&["9", "--yes"], 0).contains("skipped already"));
    let output = skip(&["61", "--yes"], 0);
    assert!(output.contains("the log ends with index 60"), "{output}");
    assert!(skip(&["61"], 0).contains("skipped already"));
    node.text(&["log", "verify"], 0);
}

#[test]
fn the_command_line_is_checked() {
    let empty = tempfile::tempdir().expect("a temporary directory");
    let output = run(empty.path(), &["log", "info"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        text(&output).contains("not the data directory of a node"),
        "{}",
        text(&output)
    );
    let output = run(&empty.path().join("nowhere"), &["log", "verify"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output).contains("nowhere"), "{}", text(&output));
    let node = Node::new();
    for args in [
        &["repair"][..],
        &["repair", "--unsafe-forget-heal", "--unsafe-forget-peers"],
    ] {
        assert_eq!(node.run(args).status.code(), Some(2));
    }
    // The directory of a group is accepted too. With two groups, a repair must name one.
    assert_eq!(
        run(&node.group(), &["log", "verify"]).status.code(),
        Some(0)
    );
    let second = node.data.path().join("group-1");
    Log::open(Disk::new(&second), options(), 0xC1, 1, NodeId(2))
        .expect("a new log")
        .0
        .close()
        .expect("closed");
    let output = node.text(&["repair", "--unsafe-forget-heal"], 2);
    assert!(output.contains("works on one group at a time"), "{output}");
    let output = node.json(&["log", "verify"], 0);
    assert_eq!(output["directories"].as_array().map(Vec::len), Some(2));
}

#[test]
fn snapshots_are_read_to_the_end() {
    let node = Node::new();
    assert!(
        node.text(&["snapshot", "verify"], 0)
            .contains("no snapshot")
    );
    let (log, _) = node.open(options()).expect("it opens");
    let snapshots = log.snapshots();
    let mut names = Vec::new();
    for index in [20, 40] {
        let meta = SnapshotMeta {
            index,
            term: 2,
            time_us: 7,
            membership: alone(),
            machine: options().machine,
        };
        let mut file = snapshots.create(&meta).expect("begun");
        file.write_all(&[7; 5000]).expect("written");
        let id = file.finish().expect("finished");
        names.push(format!(
            "snap/{index:016}-2-{}-{:08x}.snap",
            id.bytes, id.digest
        ));
    }
    drop(snapshots);
    log.close().expect("closed");
    let before = node.files();
    let output = node.text(&["snapshot", "info"], 0);
    assert!(names.iter().all(|name| output.contains(name)), "{output}");
    assert!(
        output.contains("index 40, term 2")
            && output.contains("SOUND: 2 of 2 (the checksums match"),
        "{output}"
    );
    assert!(output.contains("members 2 (n2:7100), sound"), "{output}");
    assert!(node.files() == before, "a file was changed");

    node.flip(&names[1], 700);
    let output = node.text(&["snapshot", "verify"], 1);
    assert!(
        output.contains(&names[1]) && output.contains("DAMAGED: 1 of 2"),
        "{output}"
    );
    let output = node.json(&["snapshot", "info"], 1);
    assert_eq!(output["directories"][0]["snapshots"][0]["sound"], true);
    assert_eq!(output["directories"][0]["snapshots"][1]["sound"], false);
    // A single file can be checked too, and `log verify` reports the damage.
    let one = |name: &String| {
        run(&node.group().join(name), &["snapshot", "verify"])
            .status
            .code()
    };
    assert_eq!((one(&names[0]), one(&names[1])), (Some(0), Some(1)));
    assert!(
        node.text(&["log", "verify"], 1)
            .contains("snapshot, damaged")
    );
}
