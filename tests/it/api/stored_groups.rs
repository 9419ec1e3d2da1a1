//! The life of a group on running hosts: listed, deleted, restored, and its leader moved.

use std::assert_matches;
use std::process::Command;
use std::time::Duration;

use ringraft::error::{DeleteError, StartError};
use ringraft::machine::Election;
use ringraft::options::Group;
use ringraft::status::Role;
use ringraft::{Builder, Consistency, Node, NodeId};
use test_support::programs::ringraft;

use super::Rig;
use super::hosts::commit;
use super::on_disk::Tally;
use super::{answer, lead, read, until};

fn open(group: Builder<Group>) -> Result<Node, StartError> {
    group.start(Tally::default())
}

fn open_all(hosts: &Rig, id: u32) -> [Node; 3] {
    [0, 1, 2].map(|at| open(hosts.group(at, id)).expect("it opens"))
}

/// A group with one command, and its backup.
fn backed_up(hosts: &Rig, id: u32) -> ([Node; 3], tempfile::NamedTempFile) {
    let (nodes, mut backup) = (
        open_all(hosts, id),
        tempfile::NamedTempFile::new().expect("a file"),
    );
    commit(&nodes[0], b"x");
    nodes[0].export_snapshot(&mut backup).expect("exported");
    (nodes, backup)
}

#[test]
fn an_old_replica_cannot_harm_a_group_with_its_number() {
    let hosts = Rig::three_hosts();
    let (steady, old) = (open_all(&hosts, 1), open_all(&hosts, 2));
    (1..=20).for_each(|n| assert_eq!(commit(&old[2], b"x"), n));
    let host = &hosts.hosts[0];
    assert_matches!(host.delete_group(2), Err(DeleteError::Open { group: 2 }));
    assert_matches!(host.delete_group(3), Err(DeleteError::Unknown { group: 3 }));
    assert_eq!(host.stored_groups().expect("listed"), [1, 2]);
    let new = [0, 1].map(|at| {
        old[at].shutdown().expect("it ends");
        hosts.hosts[at].delete_group(2).expect("deleted");
        assert_eq!(hosts.hosts[at].stored_groups().expect("listed"), [1]);
        let same = open(hosts.group(at, 2));
        assert_matches!(same, Err(StartError::GroupDeleted { .. }));
        open(hosts.group(at, 2).generation(1).found_with_all(false)).expect("it opens")
    });
    assert_eq!(commit(&new[0], b"x"), 1);
    assert_eq!([&old[2], &new[0]].map(|it| it.status().generation), [0, 1]);
    until("the old replica is refused", || {
        !old[2].status().refusals.is_empty() && old[2].leader().is_none()
    });
    let are_alarmed = || new.each_ref().map(|it| !it.status().refusals.is_empty());
    until("the others show it too", || are_alarmed() == [true; 2]);
    old[2].abort();
    until("their alarms have ended", || are_alarmed() == [false; 2]);
    let mixed = open(hosts.group(2, 2).generation(1)).expect_err("it has the old one");
    assert!(mixed.to_string().contains("delete it"), "{mixed}");
    hosts.hosts[2].delete_group(2).expect("deleted");
    let late = open(hosts.group(2, 2).generation(1)).expect("it opens");
    assert_eq!(read(&late, Consistency::Linearizable), 1);
    assert_eq!(commit(&steady[0], b"x"), 1);
}

#[test]
fn a_lost_directory_of_a_later_generation_recovers_its_data_by_itself() {
    let hosts = Rig::three_hosts();
    let follows = |at| hosts.group(at, 1).follow_list(true);
    let nodes = [0, 1, 2].map(|at| open(follows(at).generation(1)).expect("it opens"));
    commit(&nodes[0], b"x");
    assert_eq!(read(&nodes[2], Consistency::Linearizable), 1);
    until("each seat is held", || {
        nodes[0].status().open_seats.is_empty()
    });
    nodes[2].shutdown().expect("it ends");
    std::fs::remove_dir_all(hosts.group_dir(2, 1)).expect("removed");

    let empty = open(follows(2)).expect("it opens");
    until("it has its seat", || empty.is_member());
    assert_eq!(empty.status().generation, 1);
    assert_eq!(read(&empty, Consistency::Linearizable), 1);
}

#[test]
fn a_group_is_restored_while_the_others_run() {
    let hosts = Rig::three_hosts();
    let (source, backup) = backed_up(&hosts, 1);
    let from_backup = |id| hosts.group(0, id).backup(&backup);
    let host = &hosts.hosts[0];
    let other = from_backup(2).start(Election::new(|_| (), |_| ()));
    assert_matches!(other, Err(StartError::StateMachineKind { .. }));
    from_backup(1)
        .start(Tally::default())
        .expect_err("it is open");
    assert_eq!(host.stored_groups().expect("listed"), [1]);
    let mistaken = from_backup(2).start(Tally::default());
    let text = mistaken.expect_err("nobody asked for a copy").to_string();
    assert!(text.contains("backup of group 1, not of group 2"), "{text}");
    let copy = |at: usize, source| {
        let group = hosts.hosts[at]
            .group(2, hosts.places.members.clone())
            .one_of_many();
        group
            .backup(&backup)
            .backup_of_group(source)
            .start(Tally::default())
    };
    copy(0, 3).expect_err("the file is not of that group");
    assert_eq!(host.stored_groups().expect("listed"), [1]);
    let restored = [0, 1, 2].map(|at| copy(at, 1).expect("restored"));
    assert_eq!(
        (commit(&restored[1], b"x"), commit(&source[1], b"x")),
        (2, 2)
    );
}

#[test]
fn a_stopped_node_takes_the_backup_of_another_group_only_on_request() {
    let hosts = Rig::three_hosts();
    let (_source, backup) = backed_up(&hosts, 1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let builder = Node::builder(NodeId(1), dir.path(), hosts.places.members.clone()).group_id(2);
    let refused = builder.restore(&backup).expect_err("it is of group 1");
    assert!(refused.to_string().contains("not of group 2"), "{refused}");
    let restore = |more: &[&str]| {
        let mut command = Command::new(ringraft());
        command.arg("restore").args([backup.path(), dir.path()]);
        command.args("--id 1 --members 1=127.0.0.1:7100 --cluster tests --group 2".split(' '));
        command.args(more).output().expect("it runs")
    };
    let refused = restore(&[]);
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("not of group 2"),
        "{refused:?}"
    );
    assert_eq!(std::fs::read_dir(&dir).expect("listed").count(), 0);
    assert!(restore(&["--backup-of-group", "1"]).status.success());
    assert!(dir.path().join("group-2").exists());
}

#[test]
fn leaders_spread_except_one_that_was_transferred() {
    let hosts = Rig::three_hosts();
    // Only the first host can win the first elections.
    let group = |id, at: usize| {
        let timeout = Duration::from_secs(if at == 0 { 1 } else { 3 });
        open(hosts.group(at, id).election_timeout(timeout)).expect("it opens")
    };
    let groups: Vec<[Node; 3]> = (0..9).map(|id| [0, 1, 2].map(|at| group(id, at))).collect();
    groups.iter().for_each(|nodes| _ = commit(&nodes[0], b"x"));
    for pinned in &groups[..5] {
        lead(pinned, 2);
        pinned[1]
            .transfer_leadership(Some(NodeId(2)))
            .and_then(answer)
            .expect("it leads already");
    }
    hosts
        .hosts
        .iter()
        .for_each(|host| host.spread_leaders(true).expect("a thread"));
    let leads = |at: usize| {
        groups
            .iter()
            .filter(|nodes| nodes[at].status().role == Role::Leader)
            .count()
    };
    until("the other leaders are spread", || {
        [0, 1, 2].map(leads) == [2, 5, 2]
    });
}

#[test]
fn the_admin_tool_lists_deletes_and_restores_groups() {
    let hosts = Rig::three_hosts();
    let (_steady, (_old, backup)) = (open_all(&hosts, 1), backed_up(&hosts, 2));
    let admin = |line: &str, code: i32, says: &str| {
        let mut command = Command::new(ringraft());
        command
            .args(["admin", "--peers", &hosts.places.members[0].addr])
            .args(line.split(' '));
        let output = command.output().expect("it runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(
            output.status.code() == Some(code) && text.contains(says),
            "{line}: {}: {text}",
            output.status
        );
    };
    admin("groups", 0, "node 3: stored [1, 2], open [1, 2]");
    admin("delete-group", 2, "--group");
    admin("delete-group --group 2", 1, "--close");
    admin("delete-group --group 7", 1, "has a directory of group 7");
    admin("delete-group --group 2 --close --yes", 0, "node 3: deleted");
    admin("status --group 2", 2, "group 2");
    admin("delete-group --group 1 --node 9", 2, "node 9 is unknown");
    let members = hosts
        .places
        .members
        .iter()
        .map(|member| format!("{}={}", member.id, member.addr));
    let restore = format!(
        "restore-group --group 2 {} {}",
        backup.path().display(),
        members.collect::<Vec<_>>().join(" ")
    );
    admin(&restore, 1, "generation");
    admin(&format!("{restore} --generation 1"), 0, "node 3: restored");
    admin(&restore, 1, "nothing was restored");
    let copy = restore.replace("--group 2", "--group 3");
    admin(&copy, 1, "backup of group 2, not of group 3");
    admin(
        &format!("{copy} --backup-of-group 2"),
        0,
        "node 3: restored",
    );
    admin("--json groups", 0, "\"stored\"");
    admin("spread on", 0, "node 2: spreads leaders");
    let restored = open_all(&hosts, 2);
    assert_eq!(commit(&restored[0], b"x"), 2);
    until("each seat is held", || {
        restored
            .iter()
            .all(|it| it.is_member() && it.status().open_seats.is_empty())
    });
    admin("status --group 2", 0, "GENERATION");
    admin("--json status --group 2", 0, "\"generation\": 1");

    admin(
        "delete-group --group 2 --close --yes --node 3",
        0,
        "node 3: deleted",
    );
    admin("status --group 2", 1, "has not opened the group");
    admin("remove 3 --group 2", 0, "members of entry");
    until("the alarm has ended", || {
        let mut command = Command::new(ringraft());
        command.args(["admin", "--peers", &hosts.places.members[0].addr, "status"]);
        command.output().expect("it runs").status.success()
    });
}
