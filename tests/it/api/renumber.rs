//! Directories that take another id.

use std::fs;
use std::path::Path;

use ringraft::{Config, Consistency, Member, Node, NodeId, StartError, StartOptions, StoredNode};
use test_support::ports::Ports;

use super::snapshots::Tally;
use super::{commit, read, small};

fn start(dir: &Path, id: u32, list: &[(u32, u16)]) -> Result<Node, StartError> {
    let member = |(id, port): &(u32, u16)| Member::voter(NodeId(*id), format!("127.0.0.1:{port}"));
    let config = Config::new(NodeId(id), dir, list.iter().map(member).collect());
    let options = StartOptions::new().follow_list(true).renumber(true);
    options.start(small(config), Tally::default())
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
        assert!(matches!(refused, StartError::Storage(_)), "{refused}");
    }
}
