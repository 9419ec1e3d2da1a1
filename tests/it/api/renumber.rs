//! Directories that take another id or generation.

use std::assert_matches;
use std::fs;
use std::path::Path;

use ringraft::error::StartError;
use ringraft::feed::{Position, SubscribeError};
use ringraft::offline::StoredNode;
use ringraft::{Consistency, Member, Node, NodeId};
use test_support::ports::Ports;

use super::feed::{after, commit_and_position};
use super::snapshots::Tally;
use super::{Places, commit, read, small};

fn start(dir: &Path, id: u32, list: &[(u32, u16)]) -> Result<Node, StartError> {
    let member = |(id, port): &(u32, u16)| Member::voter(NodeId(*id), format!("127.0.0.1:{port}"));
    let builder = Node::builder(NodeId(id), dir, list.iter().map(member).collect());
    small(builder)
        .follow_list(true)
        .renumber(true)
        .start(Tally::default())
}

#[test]
fn an_only_member_takes_another_id_wherever_an_earlier_attempt_has_ended() {
    let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::claim());
    let dir = dir.path();
    let (port, group) = (ports.next(), dir.join("group-0"));
    let former = group.with_extension("former");
    let set_aside = || fs::rename(&group, &former).expect("renamed");
    let without_host = || {
        set_aside();
        fs::remove_file(dir.join("host")).expect("removed");
    };
    let half_removed = || fs::create_dir(&former).expect("created");
    let attempts: [(u32, &dyn Fn()); 6] = [
        (1, &|| ()),
        (2, &|| ()),
        (3, &set_aside),
        (4, &without_host),
        (4, &half_removed),
        (5, &half_removed),
    ];
    let mut cluster = None;
    for (commands, (id, has_ended)) in (1..).zip(attempts) {
        has_ended();
        let node = start(dir, id, &[(id, port)]).expect("it starts");
        commit(&node, b"one");
        assert_eq!(read(&node, Consistency::Linearizable), commands);
        let own = node.status().cluster;
        assert_eq!(*cluster.get_or_insert(own), own);
        if id == 2 {
            node.snapshot().expect("taken").wait().expect("written");
        }
        node.shutdown().expect("it ends in order");
        let stored = StoredNode::read(dir, 0).expect("it has a directory");
        assert!(stored.id.0 == id && stored.has_entries && !former.exists());
    }
}

#[test]
fn a_directory_with_entries_and_peers_keeps_its_id() {
    let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::claim());
    let list = [(1, ports.next()), (2, ports.next())];
    let [one, two] = ["one", "two"].map(|name| dir.path().join(name));
    // Without entries, it takes any.
    let wrong = start(&one, 2, &list).expect("it starts");
    wrong.shutdown().expect("it ends in order");
    let nodes = [(&one, 1), (&two, 2)].map(|(dir, id)| start(dir, id, &list).expect("it starts"));
    commit(&nodes[0], b"one");
    for node in nodes {
        node.shutdown().expect("it ends in order");
    }
    for list in [&list[..], &list[1..]] {
        let refused = start(&one, 2, list).expect_err("it is node 1");
        assert_matches!(refused, StartError::Storage(_), "{refused}");
    }
}

#[test]
fn another_id_loses_no_hold_and_no_position_in_silence() {
    let (dir, mut ports) = (tempfile::tempdir().expect("a directory"), Ports::claim());
    let port = ports.next();
    let start = |id| start(dir.path(), id, &[(id, port)]);
    let node = start(1).expect("it starts");
    let position = commit_and_position(&node, b"one");
    node.hold_log("export", Position::at(1), 1 << 20)
        .expect("held");
    node.shutdown().expect("it ends in order");
    let refused = start(2).expect_err("it has a hold").to_string();
    assert!(
        refused.contains("renumber") && refused.contains("export"),
        "{refused}"
    );
    let node = start(1).expect("nothing was changed");
    assert_eq!(after(&node, position), Ok(vec![]));
    assert!(node.release_hold("export").expect("released"));
    node.shutdown().expect("it ends in order");
    assert_eq!(
        after(&start(2).expect("it starts"), position),
        Err(SubscribeError::OtherHistory)
    );
}

#[test]
fn a_restore_and_another_id_keep_the_generation() {
    let places = Places::new();
    let path = |name| places.dir.path().join(name);
    let builder = |dir, id, generation| {
        let members = vec![Member::voter(NodeId(id), &places.members[0].addr)];
        small(Node::builder(NodeId(id), path(dir), members))
            .generation(generation)
            .renumber(true)
    };
    let is_refused = |error| {
        matches!(
            error,
            StartError::Config {
                option: "generation",
                ..
            }
        )
    };
    let node = builder("lost", 1, 2)
        .start(Tally::default())
        .expect("it starts");
    commit(&node, b"one");
    let mut file = fs::File::create(path("backup")).expect("created");
    node.export_snapshot(&mut file).expect("exported");
    node.shutdown().expect("it ends in order");
    assert!(
        builder("new", 1, 4096)
            .restore(path("backup"))
            .is_err_and(is_refused)
    );
    builder("new", 1, 2)
        .restore(path("backup"))
        .expect("restored");
    assert!(
        builder("new", 2, 3)
            .start(Tally::default())
            .is_err_and(is_refused)
    );
    assert_eq!(
        StoredNode::read(path("new"), 0).map(|it| it.id),
        Some(NodeId(1))
    );
    for id in [1, 2] {
        let node = builder("new", id, 2)
            .start(Tally::default())
            .expect("it starts");
        commit(&node, b"one");
        assert_eq!(node.status().generation, 2);
        assert_eq!(read(&node, Consistency::Linearizable), u64::from(id) + 1);
        node.shutdown().expect("it ends in order");
    }
}
