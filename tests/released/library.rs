//! The golden directories and backups of the library. `library.tar.gz` has a folder for each case, with the data directories, the
//! backups, and `case.json`. Each group has a snapshot and log after it, and the process was ended by SIGKILL.
//!
//! | case | what it adds |
//! |---|---|
//! | `plain` | a log whose beginning is purged |
//! | `sessions` | sessions in the snapshot and in the log, with their replies |
//! | `groups` | a host whose groups have entries that are only in the journal, as after a power failure |
//! | `members` | a named cluster with changes of the members before and after the snapshot |
//! | `three` | of c85b340: three nodes with a cluster id, and a group other than 0 |

use std::io::{self, Read};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use ringraft::session::{Answer, Request, SessionLimits};
use ringraft::{
    Batch, CapturedState, Config, Consistency, GroupConfig, Host, Member, Node, NodeId, Sessions,
    StartError, StateMachine,
};
use rustix::process::{Signal, getpid, kill_process};
use serde::{Deserialize, Serialize};
use test_support::processes::{DEADLINE, Processes};

use crate::release::{Build, Release, claim_ports, files, from_script, run};

/// Appends each command as a line, and replies with the length of all lines.
#[derive(Default)]
struct Notes(Vec<u8>);

impl StateMachine for Notes {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.0.extend_from_slice(entry.command);
            self.0.push(b'\n');
            reply.extend_from_slice(&self.0.len().to_le_bytes());
        }
        Ok(())
    }

    fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.0);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let state = self.0.clone();
        Ok(Box::new(move |to| to.write_all(&state)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.clear();
        from.read_to_end(&mut self.0).map(drop)
    }
}

/// How the nodes of a case are started, and what they have acknowledged.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct Case {
    cluster: String,
    /// Node `id` has the port `ports + id`.
    ports: u16,
    founders: Vec<u32>,
    /// The nodes that run. Those that are no founders have joined.
    nodes: Vec<u32>,
    sessions: bool,
    groups: Vec<Group>,
    /// Of the first group: each file, with what it holds.
    backups: Vec<(String, Group)>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
struct Group {
    id: u32,
    notes: Vec<String>,
    members: Vec<String>,
    /// Commands in sessions, with their replies.
    retries: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The running nodes of a case, by group.
struct Running {
    groups: Vec<Vec<Node>>,
    hosts: Vec<Host>,
}

impl Case {
    fn member(&self, id: u32) -> Member {
        let port = u32::from(self.ports) + id;
        Member::voter(NodeId(id), format!("127.0.0.1:{port}"))
    }

    fn config(&self, dir: &Path, id: u32, group: u32) -> Config {
        let (own, data) = (self.member(id), dir.join(id.to_string()));
        let founders = self.founders.iter().map(|id| self.member(*id)).collect();
        let mut config = match self.founders.contains(&id) {
            true => Config::new(own.id, data, founders),
            false => Config::joining(own.id, data, own.addr, ""),
        };
        config.host.cluster.clone_from(&self.cluster);
        config.group = GroupConfig::new(group, config.group.members);
        config.group.segment_bytes = 64 << 10;
        config.group.max_entry_bytes = 4 << 10;
        config.group.trailing_entries = 0;
        config
    }

    fn start(&self, dir: &Path) -> Running {
        let sessions = || Sessions::new(Notes::default(), SessionLimits::default());
        let (mut groups, mut hosts) = (vec![Vec::new(); self.groups.len()], Vec::new());
        for &id in &self.nodes {
            if let [group] = &self.groups[..] {
                let config = self.config(dir, id, group.id);
                let node = when_free(|| match self.sessions {
                    true => Node::start(config.clone(), sessions()),
                    false => Node::start(config.clone(), Notes::default()),
                });
                groups[0].push(node.expect("the node starts"));
                continue;
            }
            let host = when_free(|| Host::start(self.config(dir, id, 0).host));
            let host = host.expect("the host starts");
            for (group, nodes) in self.groups.iter().zip(&mut groups) {
                let config = self.config(dir, id, group.id).group;
                let node = when_free(|| host.open(config.clone(), Notes::default()));
                nodes.push(node.expect("the group opens"));
            }
            hosts.push(host);
        }
        for nodes in &groups {
            nodes[0].wait_for_leader(DEADLINE).expect("a leader");
        }
        Running { groups, hosts }
    }

    /// A command or a query outside of sessions.
    fn plain(&self, text: &str) -> Vec<u8> {
        let mut request = Vec::new();
        if self.sessions {
            Request::Plain.encode(&mut request);
        }
        [&request, text.as_bytes()].concat()
    }

    fn notes(&self, node: &Node) -> Vec<String> {
        let reply = Processes::new().until("the node answers a read", || {
            let pending = node.read(&self.plain(""), Consistency::Linearizable);
            pending.ok()?.wait().ok()
        });
        let state = match Answer::decode(&reply.bytes) {
            Answer::Applied(state) if self.sessions => state,
            _ => &reply.bytes,
        };
        let state = String::from_utf8_lossy(state);
        state.lines().map(String::from).collect()
    }

    /// Starts the nodes, reads everything back, and adds a note to each group.
    fn read_back(&mut self, dir: &Path) {
        let running = self.start(dir);
        for (at, nodes) in running.groups.iter().enumerate() {
            let group = &self.groups[at];
            for (request, reply) in &group.retries {
                assert_eq!(&propose(&nodes[0], request), reply, "the reply to a retry");
            }
            for node in nodes {
                let notes = self.notes(node);
                assert_eq!(notes.len(), group.notes.len(), "group {}", group.id);
                assert!(notes == group.notes, "the notes of group {}", group.id);
                assert_eq!(members(node), group.members);
            }
            propose(&nodes[0], &self.plain("later"));
            self.groups[at].notes.push("later".into());
        }
        for node in running.groups.iter().flatten() {
            node.shutdown().expect("no fault");
        }
        for host in &running.hosts {
            host.shutdown().expect("no fault");
        }
    }
}

/// Repeats a start while its port or directory is in use. Other tests start processes, and each has a copy of all descriptors until it
/// executes its program, also of those that a node has closed meanwhile.
fn when_free<T>(mut start: impl FnMut() -> Result<T, StartError>) -> Result<T, StartError> {
    Processes::new().until("the port and the directory are free", || {
        let is_in_use = |error: &StartError| error.to_string().contains("already in use");
        Some(start()).filter(|started| !started.as_ref().is_err_and(is_in_use))
    })
}

fn propose(node: &Node, command: &[u8]) -> Vec<u8> {
    let pending = node.propose(command).expect("accepted");
    pending.wait().expect("applied").bytes
}

fn members(node: &Node) -> Vec<String> {
    let describe = |member: &Member| match (member.votes, member.priority) {
        (false, _) => format!("{} learner", member.id),
        (true, None) => format!("{} voter", member.id),
        (true, Some(priority)) => format!("{} voter, priority {priority}", member.id),
    };
    node.members().list.iter().map(describe).collect()
}

#[test]
fn the_library_reads_what_each_release_stored() {
    for release in Release::all() {
        let golden = release.unpack("library");
        let cases = files(golden.path(), "case.json");
        assert!(cases.len() >= 3, "{cases:?}");
        for file in cases {
            println!("{} of {}", file.display(), release.commit);
            check(file.parent().expect("a folder"));
        }
    }
}

#[test]
fn a_directory_of_c85b340_is_migrated_only_by_its_own_node_with_its_own_list() {
    let golden = Release::all()[0].unpack("library");
    let dir = golden.path().join("three");
    let mut case = read_case(&dir);
    let _ports = claim_ports(case.ports);
    let data = dir.join("1");
    let contents = || {
        let files = files(&data.join("group-7"), "").into_iter();
        let files = files.filter(|path| !path.ends_with("LOCK"));
        let files = files.map(|path| (fs::read(&path).expect("read"), path));
        files.collect::<Vec<_>>()
    };
    let before = contents();
    let refusal = |change: fn(&mut Config)| {
        let mut config = case.config(&dir, 1, 7);
        change(&mut config);
        let machine = || Sessions::new(Notes::default(), SessionLimits::default());
        let refused = when_free(|| Node::start(config.clone(), machine())).expect_err("refused");
        assert!(contents() == before, "{refused}");
        refused.to_string()
    };
    let tools_say_what_to_do = || {
        let backup = dir.join("backup").display().to_string();
        for args in [&["log", "verify"][..], &["backup", &backup, "--data"]] {
            let mut tool = Build::current().command("ringraft");
            let output = tool.args(args).arg(&data).output().expect("it runs");
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(said.contains("has to be migrated: start"), "{output:?}");
        }
    };
    tools_say_what_to_do();
    for change in [
        (|config| config.group.members.truncate(1)) as fn(&mut Config),
        |config| config.group.members[2].votes = false,
        |config| config.host.cluster = "other".into(),
        |config| config.host.cluster.clear(),
    ] {
        let said = refusal(change);
        assert!(said.contains("c85b340 with another list"), "{said}");
    }
    let said = refusal(|config| config.host.id = NodeId(2));
    assert!(said.contains("group-7/identity"), "{said}");
    tools_say_what_to_do();
    case.read_back(&dir);
}

fn read_case(dir: &Path) -> Case {
    serde_json::from_slice(&fs::read(dir.join("case.json")).expect("read")).expect("a case")
}

fn check(dir: &Path) {
    let mut case = read_case(dir);
    let _ports = claim_ports(case.ports);
    case.read_back(dir);
    case.read_back(dir); // With what this build has added to the directories.
    for (file, mut group) in case.backups.clone() {
        println!("{file}");
        group.members = vec!["1 voter".into()];
        let restored = tempfile::tempdir().expect("a temporary directory");
        let mut new = Case {
            founders: vec![1],
            nodes: vec![1],
            groups: vec![group],
            ..case.clone()
        };
        let config = new.config(restored.path(), 1, new.groups[0].id);
        ringraft::restore(dir.join(file), &config).expect("restored");
        new.read_back(restored.path());
    }
}

/// Writes the cases with the library of this tree, which the script `run` has compared with the release.
#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let (release, build) = (Release::chosen(), Build::released());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let write = |writer: &mut Command| {
        let output = writer.output().expect("it runs");
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        assert_eq!(output.status.signal(), Some(9), "{said}");
    };
    if !release.is_whole {
        write(build.command("write").arg(dir.path()));
        return release.pack("library", dir.path());
    }
    for name in ["plain", "sessions", "groups", "members"] {
        let dir = dir.path().join(name);
        write(
            Command::new(env::current_exe().expect("the path of this executable"))
                .args(["--ignored", "--exact", "--nocapture", "library::write"])
                .env("RELEASED_CASE", &dir),
        );
        let mut case = read_case(&dir);
        if name == "groups" {
            keep_only_in_journal(&case, &dir);
        }
        // From a copy: the tool replays the journal.
        let copy = tempfile::tempdir().expect("a temporary directory");
        run(Command::new("cp")
            .arg("-a")
            .arg(dir.join("1/."))
            .arg(copy.path()));
        let group = case.groups[0].clone();
        run(build
            .command("ringraft")
            .args(["backup", "--group", &group.id.to_string(), "--data"])
            .args([copy.path(), &dir.join("stopped.backup")]));
        case.backups.push(("stopped.backup".into(), group));
        write_case(&case, &dir);
    }
    release.pack("library", dir.path());
}

fn write_case(case: &Case, dir: &Path) {
    let text = serde_json::to_vec(case).expect("JSON");
    fs::write(dir.join("case.json"), text).expect("written");
}

/// Does what a power failure may do: a segment that was not flushed loses its last note, which the journal has.
fn keep_only_in_journal(case: &Case, dir: &Path) {
    let find = |bytes: &[u8], note: &str| {
        let mut places = bytes.windows(note.len());
        places.position(|place| place == note.as_bytes())
    };
    let journal = fs::read(dir.join("1/journal-0")).expect("a journal");
    let mut lost = 0;
    for group in &case.groups {
        let note = group.notes.last().expect("a note");
        if find(&journal, note).is_none() {
            continue;
        }
        for segment in files(&dir.join(format!("1/group-{}", group.id)), ".seg") {
            let mut bytes = fs::read(&segment).expect("read");
            if let Some(at) = find(&bytes, note) {
                bytes[at..].fill(0);
                fs::write(segment, bytes).expect("written");
                lost += 1;
            }
        }
    }
    assert!(lost >= 2, "too few groups have used the journal; try again");
}

/// The process that writes one case.
#[test]
#[ignore = "`record` starts it"]
fn write() {
    let dir = from_script("RELEASED_CASE");
    let dir = Path::new(&dir);
    let mut case = Case {
        founders: vec![1],
        nodes: vec![1],
        groups: vec![Group::default()],
        ..Case::default()
    };
    let group = |id| Group {
        id,
        ..Group::default()
    };
    match dir.file_name().and_then(|name| name.to_str()) {
        Some("plain") => case.ports = 11_000,
        Some("sessions") => (case.ports, case.sessions) = (11_010, true),
        Some("groups") => (case.ports, case.groups) = (11_020, (1..=12).map(group).collect()),
        _ => (case.ports, case.founders, case.nodes) = (11_030, vec![1, 2, 3], (1..=5).collect()),
    }
    if case.nodes.len() > 1 || case.groups.len() > 1 {
        case.cluster = "golden".into();
    }
    let running = case.start(dir);
    let first = &running.groups[0][0];
    for round in 0..3 {
        if case.nodes.len() > 1 {
            change_members(&case, first, round);
        }
        write_round(&mut case, &running, round);
        for node in running.groups.iter().flatten().filter(|_| round < 2) {
            let id = node.status().id;
            if first.members().list.iter().any(|member| member.id == id) {
                case.notes(node);
                node.snapshot().expect("accepted").wait().expect("taken");
            }
        }
        if round == 1 {
            let mut file = fs::File::create(dir.join("running.backup")).expect("created");
            first.export_snapshot(&mut file).expect("exported");
            let group = case.groups[0].clone();
            case.backups.push(("running.backup".into(), group));
        }
    }
    if case.nodes.len() > 1 {
        case.nodes.retain(|id| *id != 3);
    }
    for (group, nodes) in case.groups.iter_mut().zip(&running.groups) {
        group.members = members(&nodes[0]);
    }
    write_case(&case, dir);
    kill_process(getpid(), Signal::KILL).expect("killed");
}

/// Node 4 joins and votes, node 3 leaves, and after the last snapshot node 5 joins and node 2 gets a priority.
fn change_members(case: &Case, node: &Node, round: u32) {
    let learner = |id| Member::learner(NodeId(id), case.member(id).addr);
    let voters = |ids: &[u32]| ids.iter().map(|id| case.member(*id)).collect::<Vec<_>>();
    let list = match round {
        0 => [voters(&[1, 2, 3]), vec![learner(4)]].concat(),
        1 => voters(&[1, 2, 4]),
        _ => {
            let preferred = case.member(2).with_priority(0);
            [voters(&[1, 4]), vec![preferred, learner(5)]].concat()
        }
    };
    Processes::new().until("node 1 leads, and has changed the members", || {
        if let Ok(pending) = node.transfer_leadership(Some(NodeId(1))) {
            let _ = pending.wait(); // The change fails unless it leads.
        }
        let pending = node.change_members(&list, node.members().index);
        let changed = pending.and_then(|pending| pending.wait());
        changed.inspect_err(|error| println!("{error}")).ok()
    });
}

/// Adds notes to all groups at the same time, so that their logs share flushes.
fn write_round(case: &mut Case, running: &Running, round: u32) {
    let session = case.sessions.then(|| {
        let mut request = Vec::new();
        Request::Open.encode(&mut request);
        match Answer::decode(&propose(&running.groups[0][0], &request)) {
            Answer::Opened { session, .. } => session,
            other => panic!("{other:?}"),
        }
    });
    let count = 100 / case.groups.len() as u64;
    for sequence in 0..count {
        let mut pending = Vec::new();
        for (group, nodes) in case.groups.iter_mut().zip(&running.groups) {
            let padding = ".".repeat(700);
            let note = format!("group {} round {round} note {sequence} {padding}", group.id);
            let mut request = Vec::new();
            if let Some(session) = session {
                let numbered = Request::Numbered {
                    session,
                    sequence,
                    acked_below: None,
                };
                numbered.encode(&mut request);
            }
            request.extend_from_slice(note.as_bytes());
            group.notes.push(note);
            pending.push((nodes[0].propose(&request).expect("accepted"), request));
        }
        for (pending, request) in pending {
            let reply = pending.wait().expect("applied").bytes;
            if case.sessions && sequence == count - 1 {
                case.groups[0].retries.push((request, reply));
            }
        }
    }
}
