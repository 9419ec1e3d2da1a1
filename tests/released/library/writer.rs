//! Writes the cases of a new release, each in a process of its own.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use ringraft::feed::Position;
use ringraft::offline::{BackupOrigin, write_backup};
use ringraft::session::{Request, SessionLimits, Sessions};
use ringraft::{Member, Node, NodeId};
use rustix::process::{Signal, getpid, kill_process};
use test_support::processes::{DEADLINE, Processes};
use test_support::wait::until;

use super::claims::ClaimedSession;
use super::memos::{FIRED, Memos, POISON, POISON_TIMER, VERSION};
use super::{
    BACKUP_OF_ALL, Case, Group, Running, SOON_US, erase_from, feed, find, members, open_session,
    overlap, propose, read_case, request, stored_commit_index, take_snapshot,
};
use crate::release::{Build, Release, from_script, run};

/// Each has ten ports.
const CASES: [&str; 16] = [
    "plain",
    "sessions",
    "groups",
    "members",
    "timers",
    "checkpoints",
    "repaired",
    "direct",
    "list",
    "feed",
    "seats",
    "versions",
    "versions-on-disk",
    "overlap",
    "changes",
    "peers-on-disk",
];
const FOUR_YEARS_US: u64 = 4 * 365 * 86_400_000_000;

/// Writes the cases with the library of this tree, which the script `run` has compared with the
/// release.
#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let (release, build) = (Release::last(), Build::released());
    let dir = tempfile::tempdir().expect("a temporary directory");
    let write = |writer: &mut Command| {
        let output = writer.output().expect("it runs");
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        assert_eq!(output.status.signal(), Some(9), "{said}");
    };
    for name in CASES {
        let dir = dir.path().join(name);
        write(
            Command::new(env::current_exe().expect("the path of this executable"))
                .args(["--ignored", "--exact", "--nocapture"])
                .arg("library::writer::write")
                .env("RELEASED_CASE", &dir),
        );
        let mut case = read_case(&dir);
        if ["groups", "direct"].contains(&name) {
            keep_only_in_journal(&case, &dir);
        } else if name == "overlap" {
            overlap::cut_power(&dir);
        }
        if case.is_on_disk {
            continue; // Only a running node can back up such a state.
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
        if name == "groups" {
            run(build
                .command("ringraft")
                .args(["backup", "--all", "--data"])
                .args([copy.path(), &dir.join(BACKUP_OF_ALL)]));
        }
    }
    release.pack("library", dir.path());
}

fn write_case(case: &Case, dir: &Path) {
    let text = serde_json::to_vec(case).expect("JSON");
    fs::write(dir.join("case.json"), text).expect("written");
}

/// Does what a power failure may do: a segment that was not flushed loses its last memo, which the
/// journal has.
fn keep_only_in_journal(case: &Case, dir: &Path) {
    let journal = fs::read(dir.join("1/journal-0")).expect("a journal");
    let mut lost = 0;
    for group in &case.groups {
        let memo = group.memos.last().expect("a note");
        let folder = dir.join(format!("1/group-{}", group.id));
        if find(&journal, memo).is_some() && erase_from(&folder, memo) {
            lost += 1;
        }
    }
    let is_enough = lost >= case.groups.len().min(2);
    assert!(is_enough, "too few groups have used the journal; try again");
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
    let position = CASES.iter().position(|name| dir.ends_with(name));
    let position = position.expect("a case");
    let name = CASES[position];
    case.ports = 11_000 + 10 * position as u16;
    match name {
        "sessions" | "timers" => case.sessions = true,
        "checkpoints" | "versions-on-disk" => (case.sessions, case.is_on_disk) = (true, true),
        "groups" => case.groups = (1..=13).map(group).collect(),
        "members" => (case.founders, case.nodes) = (vec![1, 2, 3], (1..=5).collect()),
        "list" => (case.founders, case.nodes) = (vec![1, 2, 3], vec![1, 2, 3]),
        "seats" => (case.founders, case.nodes) = (vec![1, 2, 3], vec![1, 2]),
        "versions" => {
            case.founders = vec![1, 2, 3];
            case.nodes = vec![1, 2, 3];
            case.sessions = true;
        }
        "peers-on-disk" => {
            case.founders = vec![1, 2, 3];
            case.nodes = vec![1, 2, 3];
            case.is_on_disk = true;
        }
        "feed" => {
            case.founders = vec![1, 2, 3];
            case.nodes = vec![1, 2, 3];
            case.sessions = true;
            case.emits = true;
            case.holds = vec![("export".into(), 1 << 30), ("index".into(), 1 << 20)];
        }
        "changes" => {
            case.sessions = true;
            case.is_on_disk = true;
            case.saves_changes = true;
            case.emits = true;
            case.holds = vec![("export".into(), 1 << 30)];
            raise_version(&mut case.groups[0]);
        }
        _ => {}
    }
    case.follows_list = name == "list";
    if case.nodes.len() > 1 || case.groups.len() > 1 {
        case.cluster = "golden".into();
    }
    let running = match name {
        "repaired" => write_and_repair(&mut case, dir),
        "versions" | "versions-on-disk" => write_two_versions(&mut case, name, dir),
        _ => write_with_snapshots(&mut case, name, dir),
    };
    for (group, nodes) in case.groups.iter_mut().zip(&running.groups) {
        group.members = members(&nodes[0]);
        group.founding = nodes[0].status().founding;
    }
    if name == "overlap" {
        running.shut_down();
        overlap::write_rounds(&mut case, dir);
    }
    write_case(&case, dir);
    kill_process(getpid(), Signal::KILL).expect("killed");
}

/// Three rounds of memos, with a snapshot after each of the first two.
fn write_with_snapshots(case: &mut Case, name: &str, dir: &Path) -> Running {
    let mut running = case.start(dir);
    if name == "groups" {
        delete_groups(case, &mut running);
    }
    let has_timers = ["timers", "checkpoints", "feed", "changes"].contains(&name);
    let first = &running.groups[0][0];
    for node in &running.groups[0] {
        for (name, max_bytes) in &case.holds {
            case.memos(node); // Waits until the node has joined the history.
            node.hold_log(name, Position::at(1), *max_bytes)
                .expect("held");
        }
    }
    for round in 0..3 {
        if name == "members" {
            change_members(case, &running.groups[0], round);
        }
        if has_timers && round == 1 {
            let next = first.status().applied + 1;
            case.subscribe_from = Some((next, case.groups[0].memos.len()));
        }
        write_round(case, &running, round);
        if name.starts_with("versions") || name == "changes" {
            let session = ClaimedSession::open(first, 0x4b00 + u64::from(round));
            case.groups[0].memos.push(session.memo());
            case.groups[0].claimed.push(session);
        }
        if has_timers {
            let (request, reply) = case.groups[0].retries.last().expect("a command");
            assert_eq!(&propose(first, request), reply);
            set_timers(case, first);
        }
        if case.emits {
            let session = open_session(first);
            request(first, Request::Close { session }, "");
        }
        for node in running.groups.iter().flatten().filter(|_| round < 2) {
            let id = node.status().id;
            if first.members().list.iter().any(|member| member.id == id) {
                case.memos(node);
                take_snapshot(node);
            }
        }
        // A backup takes a whole snapshot, and the newest one of a state on disk is to mark a
        // checkpoint.
        if round == u32::from(!case.is_on_disk) {
            let mut file = fs::File::create(dir.join("running.backup")).expect("created");
            first.export_snapshot(&mut file).expect("exported");
            let group = case.groups[0].clone();
            case.backups.push(("running.backup".into(), group));
        }
    }
    if has_timers {
        let (fired, _) = case.memos(first);
        assert_eq!(fired.len(), 3, "too slow for the timers; try again");
    }
    if case.emits {
        case.feed = feed::read(case, first, Position::at(1));
    }
    if name == "members" {
        case.nodes.retain(|id| *id != 3);
    }
    while name == "direct" && first.status().direct_flushes < 20 {
        let memos = &mut case.groups[0].memos;
        assert!(memos.len() < 10_000, "this machine makes no direct writes");
        let memo = format!("short note {}.", memos.len());
        propose(first, memo.as_bytes());
        memos.push(memo);
    }
    running
}

/// The snapshots have version 1 of the commands, and the log after them switches to version 2.
fn write_two_versions(case: &mut Case, name: &str, dir: &Path) -> Running {
    raise_version(&mut case.groups[0]);
    let unwritten = case.groups[0].clone();
    write_with_snapshots(case, name, dir).shut_down();
    write_offline_backup(case, unwritten, dir);

    raise_version(&mut case.groups[0]);
    let running = case.start(dir);
    let first = &running.groups[0][0];
    until("version 2 is in force", || first.version_in_force() == 2);
    write_round(case, &running, 3);
    let applied = first.status().applied;
    for id in &case.nodes {
        until("the commit index is stored", || {
            applied <= stored_commit_index(&dir.join(format!("{id}/group-0")))
        });
    }
    running
}

fn raise_version(group: &mut Group) {
    group.version += 1;
    group.memos.push(format!("{VERSION}{}", group.version));
}

/// Adds a backup of a state that no node has run.
fn write_offline_backup(case: &mut Case, mut group: Group, dir: &Path) {
    group.memos.push("imported".into());
    let memos = Memos {
        text: (group.memos.join("\n") + "\n").into(),
        newest_version: group.version,
        ..Memos::default()
    };
    let mut machine = Sessions::new(memos, SessionLimits::default());
    let mut file = fs::File::create(dir.join("offline.backup")).expect("created");
    let origin = BackupOrigin::new(group.id).index(5_000).term(70);
    write_backup(&mut machine, origin, &mut file).expect("written");
    case.backups.push(("offline.backup".into(), group));
}

/// Deletes the last two groups, and bootstraps the first of them again.
fn delete_groups(case: &mut Case, running: &mut Running) {
    let host = &running.hosts[0];
    for _ in 0..2 {
        let nodes = running.groups.pop().expect("a group");
        propose(&nodes[0], b"deleted with its group");
        nodes[0].shutdown().expect("no fault");
        let id = case.groups.pop().expect("a group").id;
        host.delete_group(id).expect("deleted");
        case.deleted.push(id);
    }
    let (id, generation) = (case.deleted.pop().expect("a group"), 1);
    let group = case.group(host, 1, id).generation(generation);
    let node = group.start(Memos::default()).expect("the group opens");
    node.wait_for_leader(DEADLINE).expect("a leader");
    running.groups.push(vec![node]);
    case.groups.push(Group {
        id,
        generation,
        ..Group::default()
    });
}

/// Adds a timer that has fired, one that is due soon, one that is due in years, and a cancelled
/// one.
fn set_timers(case: &mut Case, node: &Node) {
    let first = case.groups[0].timers.len();
    for (key, delay_us) in (first..).zip([1_000, SOON_US, FOUR_YEARS_US]) {
        let due_us = case.ask(node, &format!("timer {key} {delay_us}"));
        case.groups[0].timers.push(Some(due_us));
    }
    let key = first + 3;
    case.ask(node, &format!("timer {key} {SOON_US}"));
    assert_eq!(case.ask(node, &format!("cancel {key}")), 1);
    case.groups[0].timers.push(None);
    let memo = format!("{FIRED}{first}");
    Processes::new().until("the timer fires", || {
        case.memos(node).0.contains(&memo).then_some(())
    });
}

/// A command in a run and a timer stop the node, and are skipped. Then the node starts with a
/// changed setting.
fn write_and_repair(case: &mut Case, dir: &Path) -> Running {
    case.settings = vec!["setting that stays".into(), "setting at first".into()];
    case.groups[0].memos.clone_from(&case.settings);
    let running = case.start(dir);
    write_round(case, &running, 0);
    let node = &running.groups[0][0];
    let index_of = |node: &Node, command: &str| {
        let pending = node.propose(command.as_bytes()).expect("accepted");
        pending.wait().expect("applied").index
    };
    let index = index_of(node, "time") + 2;
    let [before, after] = ["before the poison", "after the poison"];
    propose_run(node, [before, POISON, after].map(Vec::from));
    case.groups[0]
        .memos
        .extend([before, after].map(String::from));
    skip(running, index, dir);

    let running = case.start(dir);
    let timer = format!("timer {POISON_TIMER} 1000");
    let index = index_of(&running.groups[0][0], &timer) + 1;
    skip(running, index, dir);

    let changed = "setting after a restart".to_owned();
    case.settings[1].clone_from(&changed);
    let running = case.start(dir);
    let file = dir.join("1/group-0/settings");
    Processes::new().until("the setting is applied and recorded", || {
        let recorded = fs::read(&file).ok()?;
        recorded.ends_with(changed.as_bytes()).then_some(())
    });
    case.groups[0].memos.push(changed);
    write_round(case, &running, 1);
    running
}

/// Waits until the only node has stopped at this entry, and skips the entry.
fn skip(running: Running, index: u64, dir: &Path) {
    let node = &running.groups[0][0];
    Processes::new().until("the node stops", || node.status().error);
    let _ = node.shutdown(); // It returns the fault.
    drop(running);
    run(Build::released()
        .command("ringraft")
        .args(["repair", "--yes", "--unsafe-skip-command"])
        .arg(index.to_string())
        .arg(dir.join("1")));
}

/// Proposes the commands together, and waits for their answers. Returns whether all were applied.
fn propose_run(node: &Node, commands: [Vec<u8>; 3]) -> bool {
    let mut queue = node.completion_queue(|| ()).expect("a free queue");
    let commands = commands.map(|command| (0, command));
    let count = node
        .framed()
        .propose_many_to(queue.id(), &commands)
        .expect("accepted");
    assert_eq!(count, commands.len());
    let mut applied = Vec::new();
    Processes::new().until("the run is answered", || {
        queue.drain(count, |answer| applied.push(answer.result.is_ok()));
        (applied.len() == count).then(|| !applied.contains(&false))
    })
}

/// Node 4 joins and votes, node 3 leaves, and after the last snapshot node 5 joins and node 2 gets
/// a priority.
fn change_members(case: &Case, nodes: &[Node], round: u32) {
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
        let transfer = |node: &Node| node.transfer_leadership(Some(NodeId(1))).ok();
        for pending in nodes.iter().filter_map(transfer) {
            // Only the leader takes it, and the change fails unless node 1 leads.
            let _ = pending.wait();
        }
        let node = &nodes[0];
        let pending = node.change_members(&list, node.members().index);
        let changed = pending.and_then(|pending| pending.wait());
        changed.inspect_err(|error| println!("{error}")).ok()
    });
}

/// Adds a run to each group, and then memos to all at the same time, so that their logs share
/// flushes.
fn write_round(case: &mut Case, running: &Running, round: u32) {
    for (at, nodes) in running.groups.iter().enumerate() {
        let id = case.groups[at].id;
        let memos = [1, 2, 3].map(|part| format!("group {id} round {round} run {part}"));
        assert!(propose_run(
            &nodes[0],
            memos.each_ref().map(|memo| case.plain(memo))
        ));
        case.groups[at].memos.extend(memos);
    }
    let session = case.sessions.then(|| open_session(&running.groups[0][0]));
    let count = 100 / case.groups.len() as u64;
    for sequence in 0..count {
        let mut pending = Vec::new();
        for (group, nodes) in case.groups.iter_mut().zip(&running.groups) {
            let padding = ".".repeat(700);
            let memo = format!("group {} round {round} note {sequence} {padding}", group.id);
            let mut request = Vec::new();
            if let Some(session) = session {
                let numbered = Request::Numbered {
                    session,
                    sequence,
                    acked_below: None,
                };
                numbered.encode(&mut request);
            }
            request.extend_from_slice(memo.as_bytes());
            group.memos.push(memo);
            pending.push((
                nodes[0].framed().propose(&request).expect("accepted"),
                request,
            ));
        }
        for (pending, request) in pending {
            let reply = pending.wait().expect("applied").bytes;
            if case.sessions && sequence == count - 1 {
                case.groups[0].retries.push((request, reply));
            }
        }
    }
}
