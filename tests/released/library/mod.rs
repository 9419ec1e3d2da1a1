//! The golden directories and backups of the library. `library.tar.gz` has a folder for each case,
//! with the data directories, the backups, and `case.json`. Each group has a snapshot and log after
//! it, and the process was ended by SIGKILL.
//!
//! | case | what it adds |
//! |---|---|
//! | `plain` | a log whose beginning is purged |
//! | `sessions` | sessions in the snapshot and in the log, with their replies |
//! | `groups` | a host whose groups have entries that are only in the journal, as after a power failure |
//! | `members` | a named cluster with changes of the members before and after the snapshot |
//! | `three` | of c85b340: three nodes with a cluster id, and a group other than 0 |
//!
//! From f7023cfe on, `groups` has a deleted group and one of a later generation, and there are
//! these cases:
//!
//! | case | what it adds |
//! |---|---|
//! | `timers` | timers that have fired, are cancelled, are due soon or are due in years; sessions, with a retry that subscribers leave out |
//! | `checkpoints` | the same with a state on disk |
//! | `repaired` | no snapshot, but settings in entry 1, a change of them, and a command that an operator has skipped |
//! | `direct` | a single group with an entry that only a direct write to the journal has |
//! | `list` | members that follow their list |
//!
//! From 7fd74fe4 on, the logs have voter records and runs, `repaired` has skipped a command inside
//! a run and a timer, and there are these cases:
//!
//! | case | what it adds |
//! |---|---|
//! | `feed` | like `timers`, on three nodes: outputs, ends of sessions, positions and named holds |
//! | `seats` | the open voter record of an initial member that has never run, and therefore no runs |
//!
//! From 20d35f97 on, the directories have commit indexes and confirmed addresses, and there are
//! these cases:
//!
//! | case | what it adds |
//! |---|---|
//! | `versions` | three nodes with a version of the commands and claimed sessions, both in the snapshot and after it; a file of `write_backup` |
//! | `versions-on-disk` | the same on one node with a state on disk |
//!
//! From 3b790237 on, the journals have version 3, and there are these cases:
//!
//! | case | what it adds |
//! |---|---|
//! | `overlap` | a journal with overlapping rounds, and a hole among those that were in flight |
//! | `changes` | a state on disk with saved changes: timers, outputs, sessions, claims and a version |
//!
//! From d4346154 on, `groups` has a folder of `backup --all`, and there is this case:
//!
//! | case | what it adds |
//! |---|---|
//! | `peers-on-disk` | three nodes with a state on disk. In d4346154, each node has the empty file `snapshots` |

mod changes;
mod claims;
mod client;
mod conversation;
mod feed;
mod giving_up;
mod memos;
mod overlap;
mod port;
mod writer;

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use ringraft::error::StartError;
use ringraft::feed::{FeedEvent, Position, SubscribeError};
use ringraft::options::{self, HasGroup};
use ringraft::session::{Answer, Request, SessionLimits, Sessions};
use ringraft::{Builder, Consistency, Host, Member, Node, NodeId, ServeOptions, Server};
use serde::{Deserialize, Serialize};
use storage::inspect::{Dumped, ReadOnly, dump, inspect};
use storage::record::{KIND_COMMAND, KIND_SKIPPED, KIND_SKIPPED_TIMER};
use storage::{Dir, Disk, Log, Recovered};
use test_support::processes::{DEADLINE, Processes};

use self::memos::{FIRED, Memos};
use crate::release::{Build, Release, claim_ports, files, run};

/// The longest time for which a test waits for a timer.
const SOON_US: u64 = 15_000_000;
/// The folder of `backup --all` in the case `groups`.
const BACKUP_OF_ALL: &str = "backup-of-all";

/// How the nodes of a case are started, and what they have acknowledged.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Case {
    cluster: String,
    /// Node `id` has the port `ports + id`.
    ports: u16,
    founders: Vec<u32>,
    /// The nodes that run. Those that are not initial members have joined.
    nodes: Vec<u32>,
    sessions: bool,
    is_on_disk: bool,
    saves_changes: bool,
    follows_list: bool,
    emits: bool,
    /// The whole feed of a state machine that emits.
    feed: Vec<feed::Item>,
    /// The named holds of each node, with their bounds in bytes.
    holds: Vec<(String, u64)>,
    settings: Vec<String>,
    /// The groups that were deleted in generation 0.
    deleted: Vec<u32>,
    /// The index of an entry that precedes the newest snapshot and a retry, and the position of its
    /// memo.
    subscribe_from: Option<(u64, usize)>,
    groups: Vec<Group>,
    /// The backups of the first group: each file and its contents.
    backups: Vec<(String, Group)>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
struct Group {
    id: u32,
    generation: u16,
    /// The number of its history.
    founding: u64,
    /// Without those of timers.
    #[serde(rename = "notes")]
    memos: Vec<String>,
    /// When each timer is due, by its key; `None`: it was cancelled.
    timers: Vec<Option<u64>>,
    members: Vec<String>,
    /// Commands in sessions, with their replies.
    retries: Vec<(Vec<u8>, Vec<u8>)>,
    claimed: Vec<claims::ClaimedSession>,
    /// The effective version of the commands.
    version: u16,
}

/// The running nodes of a case, by group.
struct Running {
    groups: Vec<Vec<Node>>,
    hosts: Vec<Host>,
}

/// The two kinds of ports for clients.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PortOf {
    Node,
    Host,
}

fn short_log<T: HasGroup>(group: Builder<T>) -> Builder<T> {
    group
        .segment_bytes(64 << 10)
        .max_entry_bytes(4 << 10)
        .trailing_entries(0)
}

impl Case {
    fn member(&self, id: u32) -> Member {
        let port = u32::from(self.ports) + id;
        Member::voter(NodeId(id), format!("127.0.0.1:{port}"))
    }

    fn first_members(&self, id: u32) -> Vec<Member> {
        if self.founders.contains(&id) {
            self.founders.iter().map(|id| self.member(*id)).collect()
        } else {
            Vec::new()
        }
    }

    fn node(&self, dir: &Path, id: u32, group: u32) -> Builder {
        self.node_in(&dir.join(id.to_string()), id, self.first_members(id))
            .group_id(group)
    }

    fn node_in(&self, data: &Path, id: u32, members: Vec<Member>) -> Builder {
        short_log(Node::builder(NodeId(id), data, members))
            .addr(self.member(id).addr)
            .cluster(&self.cluster)
            .follow_list(self.follows_list)
            .found_with_all(self.founders.iter().all(|id| self.nodes.contains(id)))
    }

    fn start_host(&self, dir: &Path, id: u32) -> Host {
        let (own, data) = (self.member(id), dir.join(id.to_string()));
        let host = when_free(|| Host::builder(own.id, &data, &own.addr, &self.cluster).start());
        host.expect("the host starts")
    }

    /// A group on the host of node `id`.
    fn group(&self, host: &Host, id: u32, group: u32) -> Builder<options::Group> {
        short_log(host.group(group, self.first_members(id)))
    }

    fn start(&self, dir: &Path) -> Running {
        let (mut groups, mut hosts) = (vec![Vec::new(); self.groups.len()], Vec::new());
        for &id in &self.nodes {
            if let [group] = &self.groups[..] {
                let memos = Memos {
                    settings: self.settings.clone(),
                    file: self.is_on_disk.then(|| dir.join(format!("{id}.state"))),
                    saves_changes: self.saves_changes,
                    emits: self.emits,
                    newest_version: group.version,
                    ..Memos::default()
                };
                let sessions = || Sessions::new(memos.clone(), SessionLimits::default());
                let node = when_free(|| {
                    let builder = self.node(dir, id, group.id);
                    if self.saves_changes {
                        // An interim checkpoint would replace the changes.
                        builder.max_replay_time(Duration::MAX).start(sessions())
                    } else if self.sessions {
                        builder.start(sessions())
                    } else {
                        builder.start(memos.clone())
                    }
                });
                groups[0].push(node.expect("the node starts"));
                continue;
            }
            let host = self.start_host(dir, id);
            for (group, nodes) in self.groups.iter().zip(&mut groups) {
                let node = when_free(|| self.group(&host, id, group.id).start(Memos::default()));
                nodes.push(node.expect("the group opens"));
            }
            hosts.push(host);
        }
        for nodes in &groups {
            nodes[0].wait_for_leader(DEADLINE).expect("a leader");
        }
        Running { groups, hosts }
    }

    /// Starts the only group, which has sessions, and opens a port for clients on each node.
    fn serve(&self, dir: &Path, of: PortOf, options: &ServeOptions) -> (Running, Vec<Server>) {
        if of == PortOf::Node {
            let running = self.start(dir);
            let serve = |node: &Node| node.serve("127.0.0.1:0", options).expect("a free port");
            let servers = running.groups[0].iter().map(serve).collect();
            return (running, servers);
        }
        let (mut nodes, mut hosts, mut servers) = (Vec::new(), Vec::new(), Vec::new());
        for &id in &self.nodes {
            let host = self.start_host(dir, id);
            let memos = Memos {
                emits: self.emits,
                ..Memos::default()
            };
            let sessions = || Sessions::new(memos.clone(), SessionLimits::default());
            let node = when_free(|| self.group(&host, id, 0).start(sessions()));
            nodes.push(node.expect("the group opens"));
            servers.push(
                host.serve("127.0.0.1:0", options, |_| true)
                    .expect("a free port"),
            );
            hosts.push(host);
        }
        nodes[0].wait_for_leader(DEADLINE).expect("a leader");
        let groups = vec![nodes];
        (Running { groups, hosts }, servers)
    }

    /// A command or a query outside of sessions.
    fn plain(&self, text: &str) -> Vec<u8> {
        let mut request = Vec::new();
        if self.sessions {
            Request::Plain.encode(&mut request);
        }
        [&request, text.as_bytes()].concat()
    }

    /// The reply of the state machine itself.
    fn unwrap<'a>(&self, reply: &'a [u8]) -> &'a [u8] {
        match Answer::decode(reply) {
            Answer::Applied(inner) if self.sessions => inner,
            _ => reply,
        }
    }

    fn ask(&self, node: &Node, command: &str) -> u64 {
        let reply = propose(node, &self.plain(command));
        u64::from_le_bytes(self.unwrap(&reply).try_into().expect("a number"))
    }

    /// The memos of timers, and the others.
    fn memos(&self, node: &Node) -> (Vec<String>, Vec<String>) {
        let reply = Processes::new().until("the node answers a read", || {
            let fault = node.status().error;
            assert!(fault.is_none(), "{fault:?}");
            let pending = node
                .framed()
                .read(&self.plain(""), Consistency::Linearizable);
            pending.ok()?.wait().ok()
        });
        let state = String::from_utf8_lossy(self.unwrap(&reply.bytes));
        let memos = state.lines().map(String::from);
        memos.partition(|memo| memo.starts_with(FIRED))
    }

    /// Each timer that is due fires once. The others do not, and are pending unless they were
    /// cancelled. Cancels them.
    fn check_timers(&self, node: &Node, timers: &mut [Option<u64>]) {
        let mut fired = Vec::new();
        for (key, timer) in timers.iter_mut().enumerate() {
            if timer.is_some_and(|due_us| due_us <= self.ask(node, "time") + SOON_US) {
                fired.push(format!("{FIRED}{key}"));
            } else {
                let was_pending = self.ask(node, &format!("cancel {key}")) == 1;
                assert_eq!(was_pending, timer.take().is_some(), "timer {key}");
            }
        }
        let mut found = Processes::new().until("the due timers fire", || {
            Some(self.memos(node).0).filter(|found| found.len() >= fired.len())
        });
        found.sort();
        fired.sort();
        assert_eq!(found, fired);
    }

    /// Starts the nodes, reads everything back, and adds a memo to each group.
    fn read_back(&mut self, dir: &Path) {
        self.read_back_with(dir, false);
    }

    /// Like [`Case::read_back`], after a restore has ended the sessions.
    fn read_restored(&mut self, dir: &Path) {
        self.read_back_with(dir, true);
    }

    fn read_back_with(&mut self, dir: &Path, have_sessions_ended: bool) {
        let running = self.start(dir);
        for (at, nodes) in running.groups.iter().enumerate() {
            let group = &self.groups[at];
            for (request, reply) in &group.retries {
                let found = propose(&nodes[0], request);
                if have_sessions_ended {
                    assert_eq!(Answer::decode(&found), Answer::Expired);
                } else {
                    assert_eq!(&found, reply, "the reply to a retry");
                }
            }
            for session in &group.claimed {
                if have_sessions_ended {
                    session.check_ended(&nodes[0]);
                } else {
                    session.check(&nodes[0]);
                }
            }
            for node in nodes {
                let (_, memos) = self.memos(node);
                assert_eq!(memos.len(), group.memos.len(), "group {}", group.id);
                assert!(memos == group.memos, "the notes of group {}", group.id);
                assert_eq!(members(node), group.members);
                assert_eq!(node.version_in_force(), group.version);
            }
            let mut timers = group.timers.clone();
            self.check_timers(&nodes[0], &mut timers);
            self.groups[at].timers = timers;
            propose(&nodes[0], &self.plain("later"));
            self.groups[at].memos.push("later".into());
        }
        running.shut_down();
    }
}

impl Running {
    fn shut_down(self) {
        for node in self.groups.iter().flatten() {
            node.shutdown().expect("no fault");
        }
        for host in &self.hosts {
            host.shutdown().expect("no fault");
        }
    }
}

/// Repeats a start while its port or directory is in use. Other tests start processes, and each has
/// a copy of all descriptors until it executes its program, also of those that a node has closed
/// meanwhile.
fn when_free<T>(mut start: impl FnMut() -> Result<T, StartError>) -> Result<T, StartError> {
    Processes::new().until("the port and the directory are free", || {
        let is_in_use = |error: &StartError| error.to_string().contains("already in use");
        Some(start()).filter(|started| !started.as_ref().is_err_and(is_in_use))
    })
}

fn propose(node: &Node, command: &[u8]) -> Vec<u8> {
    let pending = node.framed().propose(command).expect("accepted");
    pending.wait().expect("applied").bytes
}

/// Asks again after a failure, since the node refuses while an earlier snapshot is in progress.
fn take_snapshot(node: &Node) {
    Processes::new().until("the node takes a snapshot", || {
        let taken = node.snapshot().and_then(|pending| pending.wait());
        taken.inspect_err(|error| println!("{error}")).ok()
    });
}

/// Proposes a request to `Sessions`, and returns the answer.
fn request(node: &Node, header: Request, command: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    header.encode(&mut bytes);
    propose(node, &[&bytes, command.as_bytes()].concat())
}

fn open_session(node: &Node) -> u64 {
    match Answer::decode(&request(node, Request::Open, "")) {
        Answer::Opened { session, .. } => session,
        other => panic!("{other:?}"),
    }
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
    let refusal = |id, members: &[Member], cluster: &str| {
        let node = || {
            case.node_in(&data, id, members.to_vec())
                .cluster(cluster)
                .group_id(7)
        };
        let machine = || Sessions::new(Memos::default(), SessionLimits::default());
        let refused = when_free(|| node().start(machine())).expect_err("refused");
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
    let (members, cluster) = (case.first_members(1), case.cluster.as_str());
    let mut with_learner = members.clone();
    with_learner[2].votes = false;
    for (members, cluster) in [
        (&members[..1], cluster),
        (&with_learner, cluster),
        (&members, "other"),
        (&members, ""),
    ] {
        let said = refusal(1, members, cluster);
        assert!(said.contains("c85b340 with another list"), "{said}");
    }
    let said = refusal(2, &members, cluster);
    assert!(said.contains("group-7/identity"), "{said}");
    tools_say_what_to_do();
    case.read_back(&dir);
}

/// Passes a copy of the case `name` of each release from `since` on to `check`. This build has not
/// opened it before.
fn with_case(since: &str, name: &str, check: impl Fn(Case, &Path)) {
    for release in Release::since(since) {
        with_case_of(release, name, &check);
    }
}

fn with_case_of(release: Release, name: &str, check: impl Fn(Case, &Path)) {
    println!("{name} of {}", release.commit);
    let golden = release.unpack("library");
    let dir = golden.path().join(name);
    let case = read_case(&dir);
    let _ports = claim_ports(case.ports);
    check(case, &dir);
}

#[test]
fn a_directory_with_the_file_snapshots_opens_and_takes_checkpoints() {
    let release = Release { commit: "d4346154" };
    with_case_of(release, "peers-on-disk", |mut case, dir| {
        assert_eq!(case.nodes, [1, 2, 3]);
        for id in &case.nodes {
            let marker = dir.join(format!("{id}/group-0/snapshots"));
            assert!(marker.is_file(), "the record lacks {}", marker.display());
        }
        let running = case.start(dir);
        for node in &running.groups[0] {
            assert!(case.memos(node).1 == case.groups[0].memos);
            take_snapshot(node);
        }
        running.shut_down();
        case.read_back(dir);
    });
}

#[test]
fn the_tool_restores_a_stored_backup_of_all_groups() {
    // From 0.2.0 on, a backup that was made from the directory of one host says that it is partial.
    let partial = Release::since("fca85111");
    for release in Release::since("d4346154") {
        let is_partial = partial.iter().any(|it| it.commit == release.commit);
        with_case_of(release, "groups", |mut case, dir| {
            let restored = tempfile::tempdir().expect("a temporary directory");
            run(Build::current()
                .command("ringraft")
                .args(["restore", "--all", "--id", "1", "--cluster", &case.cluster])
                .args(is_partial.then_some("--partial"))
                .arg(format!("--members=1={}", case.member(1).addr))
                .args([dir.join(BACKUP_OF_ALL), restored.path().join("1")]));
            case.read_restored(restored.path());
        });
    }
}

#[test]
fn only_a_setting_that_differs_from_the_stored_ones_is_proposed() {
    with_case("f7023cfe", "repaired", |mut case, dir| {
        let changed = "setting that an upgrade has changed".to_owned();
        *case.settings.last_mut().expect("a setting") = changed.clone();
        case.groups[0].memos.push(changed.clone());
        let running = case.start(dir);
        let memos = Processes::new().until("the setting is applied", || {
            Some(case.memos(&running.groups[0][0]).1).filter(|memos| memos.contains(&changed))
        });
        assert!(memos == case.groups[0].memos, "{memos:#?}");
        running.shut_down();
    });
}

#[test]
fn a_list_that_differs_from_the_stored_one_changes_the_members() {
    with_case("f7023cfe", "list", |mut case, dir| {
        (case.founders, case.nodes) = (vec![1, 2], vec![1, 2]);
        let running = case.start(dir);
        Processes::new().until("node 3 is removed", || {
            (members(&running.groups[0][0]) == ["1 voter", "2 voter"]).then_some(())
        });
        running.shut_down();
    });
}

#[test]
fn a_host_keeps_the_stored_deletions_and_generations() {
    with_case("f7023cfe", "groups", |case, dir| {
        let running = case.start(dir);
        let host = &running.hosts[0];
        let ids: Vec<u32> = case.groups.iter().map(|group| group.id).collect();
        assert_eq!(host.stored_groups().expect("listed"), ids);
        let deleted_in = |id| match case.group(host, 1, id).start(Memos::default()) {
            Err(StartError::GroupDeleted { generation, .. }) => generation,
            other => panic!("group {id}: {other:?}"),
        };
        assert_eq!(deleted_in(case.deleted[0]), 0);
        for (group, nodes) in case.groups.iter().zip(&running.groups) {
            nodes[0].shutdown().expect("no fault");
            host.delete_group(group.id).expect("deleted");
            assert_eq!(deleted_in(group.id), group.generation);
        }
        host.shutdown().expect("no fault");
    });
}

#[test]
fn a_subscriber_gets_no_retry_from_before_the_stored_snapshot() {
    for name in ["timers", "checkpoints"] {
        with_case("7fd74fe4", name, |case, dir| {
            let (index, position) = case.subscribe_from.expect("an index");
            let running = case.start(dir);
            assert_memos_from(
                index,
                &running.groups[0][0],
                &case.groups[0].memos[position..],
            );
            running.shut_down();
        });
    }
}

/// That release has no folder `feed`, and lists the retries in the file `skipped`.
#[test]
fn the_feed_of_f7023cfe_begins_after_the_stored_snapshot_and_its_log_has_the_rest() {
    for name in ["timers", "checkpoints"] {
        with_case_of(Release { commit: "f7023cfe" }, name, |case, dir| {
            let (index, position) = case.subscribe_from.expect("an index");
            let group = dir.join("1/group-0");
            let mut logged = Vec::new();
            let dumped = dump(&ReadOnly::new(&group), index..=u64::MAX, &mut |dumped| {
                if let Dumped::Record { record, .. } = dumped
                    && record.header.kind == KIND_COMMAND
                    && let Some((_, command)) = Request::decode(record.payload)
                {
                    logged.extend(memo_in(command).map(|memo| (record.header.index, memo)));
                }
                ControlFlow::Continue(())
            });
            dumped.expect("read");
            let skipped = fs::read(group.join("skipped")).expect("read");
            let (retries, _) = skipped[32..].as_chunks();
            let retries = Vec::from_iter(retries.iter().copied().map(u64::from_le_bytes));

            let running = case.start(dir);
            let node = &running.groups[0][0];
            let first = match node.subscribe_at(Position::at(index)) {
                Err(SubscribeError::Compacted { first }) => first,
                other => panic!("{other:?}"),
            };
            logged.retain(|(index, _)| *index < first && !retries.contains(index));
            let (before, after) = case.groups[0].memos[position..].split_at(logged.len());
            assert!(!after.is_empty(), "the feed has nothing from {first} on");
            assert!(logged.iter().map(|(_, memo)| memo).eq(before));
            assert_memos_from(first, node, after);
            running.shut_down();
        });
    }
}

fn memo_in(command: &[u8]) -> Option<String> {
    let is_memo = command.starts_with(b"group ");
    is_memo.then(|| String::from_utf8_lossy(command).into_owned())
}

/// Checks the memos in the feed from entry `index` on.
fn assert_memos_from(index: u64, node: &Node, expected: &[String]) {
    let mut feed = node.subscribe_at(Position::at(index)).expect("in the log");
    let mut memos = Vec::new();
    while memos.len() < expected.len() {
        let batch = feed.wait(DEADLINE).expect("read").expect("in time");
        memos.extend(batch.items().filter_map(|item| match item.event {
            FeedEvent::Command { command, .. } => memo_in(command),
            _ => None,
        }));
    }
    assert!(memos == expected, "the notes from entry {index} on");
}

#[test]
fn the_stored_voter_records_name_the_directories_and_the_absent_initial_member_takes_its_own() {
    with_case("7fd74fe4", "seats", |mut case, dir| {
        let stored = inspect(&dir.join("1/group-0")).expect("read");
        let voter_records = stored.effective_membership().expect("members");
        assert!(voter_records.author().is_some(), "{voter_records:?}");
        let are_taken = voter_records
            .members()
            .iter()
            .map(|voter_record| voter_record.incarnation.is_some());
        assert!(are_taken.eq([true, true, false]), "{voter_records:?}");
        for (nodes, open_voter_records) in [(vec![1, 2], vec![NodeId(3)]), (vec![1, 2, 3], vec![])]
        {
            case.nodes = nodes;
            let running = case.start(dir);
            for node in &running.groups[0] {
                assert!(case.memos(node).1 == case.groups[0].memos);
                Processes::new().until("only an absent founder has an open seat", || {
                    (node.status().open_seats == open_voter_records).then_some(())
                });
                assert_eq!(node.status().founding, case.groups[0].founding);
            }
            running.shut_down();
        }
    });
}

/// A start reads only the entries after the newest snapshot, so the runs have to be there.
#[test]
fn the_logs_that_are_read_back_have_runs() {
    for name in ["plain", "sessions", "checkpoints", "feed", "repaired"] {
        with_case("7fd74fe4", name, |_, dir| {
            let group = dir.join("1/group-0");
            let snapshots = storage::inspect::snapshots(&group).expect("read");
            let newest = snapshots.iter().map(|snapshot| snapshot.id.index).max();
            let replayed = newest.unwrap_or(0) + 1..=u64::MAX;
            // The kind of each entry, and whether it shares the record of the entry before it.
            let (mut kinds, mut last_offset) = (Vec::new(), None);
            let dumped = dump(&ReadOnly::new(group), replayed, &mut |dumped| {
                if let Dumped::Record { offset, record, .. } = dumped {
                    let is_in_run = last_offset.replace(offset) == Some(offset);
                    kinds.push((record.header.kind, is_in_run));
                }
                ControlFlow::Continue(())
            });
            dumped.expect("read");
            assert!(kinds.contains(&(KIND_COMMAND, true)), "{kinds:?}");
            if name == "repaired" {
                assert!(kinds.contains(&(KIND_SKIPPED, true)), "{kinds:?}");
                assert!(kinds.contains(&(KIND_SKIPPED_TIMER, false)), "{kinds:?}");
            }
        });
    }
}

#[test]
fn the_stored_commit_indexes_and_confirmed_addresses_are_read() {
    with_case("20d35f97", "versions", |case, dir| {
        for &id in &case.nodes {
            let group = dir.join(format!("{id}/group-0"));
            assert!(has_confirmed_addresses(&group), "node {id}");
            let committed = stored_commit_index(&group);
            assert!(300 < committed, "node {id}: {committed}");

            // The host replays its journal, without which the log does not open.
            case.start_host(dir, id).shutdown().expect("no fault");
            let (log, _) = open_log(Disk::new(&group), &group);
            assert_eq!(log.committed(), committed);
        }
    });
}

/// Opens the log of group 0 without its node. `disk` stands for the folder `group`.
fn open_log<D: Dir>(disk: D, group: &Path) -> (Log<D>, Recovered) {
    let stored = inspect(group).expect("read");
    let owner = &stored.identity.value().expect("intact").identity;
    let mut options = storage::Options::default();
    options.machine.clone_from(&owner.machine);
    Log::open(disk, options, owner.cluster_id, 0, owner.node_id).expect("it opens")
}

fn find(bytes: &[u8], memo: &str) -> Option<usize> {
    let mut places = bytes.windows(memo.len());
    places.position(|place| place == memo.as_bytes())
}

/// Zeroes a segment below `dir` from this memo on. Returns whether a segment had the memo.
fn erase_from(dir: &Path, memo: &str) -> bool {
    for segment in files(dir, ".seg") {
        let mut bytes = fs::read(&segment).expect("read");
        if let Some(at) = find(&bytes, memo) {
            bytes[at..].fill(0);
            fs::write(segment, bytes).expect("written");
            return true;
        }
    }
    false
}

/// Reads it by `docs/file_format.md`, without the code under test.
fn stored_commit_index(group: &Path) -> u64 {
    let meta = fs::read(group.join("meta")).expect("read");
    u64::from_le_bytes(meta[528..536].try_into().expect("eight bytes"))
}

fn has_confirmed_addresses(group: &Path) -> bool {
    let stored = inspect(group).expect("read");
    let voter_records = stored.effective_membership().expect("members");
    voter_records
        .members()
        .iter()
        .all(|it| it.has_confirmed_address())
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
        let node = new.node(restored.path(), 1, new.groups[0].id);
        node.restore(dir.join(file)).expect("restored");
        new.read_restored(restored.path());
    }
}
