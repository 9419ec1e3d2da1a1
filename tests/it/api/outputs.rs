//! Outputs outlast a full disk, and their loss or a difference between nodes is reported.

use std::fs;
use std::io::{self, Read};
use std::time::Duration;

use ringraft::feed::{Position, SubscribeError};
use ringraft::machine::StateDigest;
use ringraft::sim::TestCluster;
use ringraft::{Batch, CapturedState, Node, NodeId, StateMachine};

use super::feed::{Words, after, folder, snapshot_and_crash};
use super::on_disk::start_single;
use super::snapshots::Volume;
use super::{Places, answer, commit, placed, until};

fn single(places: &Places) -> Node {
    start_single(places, Words::default()).expect("it starts")
}

/// The findings of `log verify` about the feed records.
fn lost_feed_records(places: &Places) -> String {
    let inspection = storage::inspect::inspect(folder(places).parent().expect("the group"));
    inspection.expect("readable").lost_feed_records.concat()
}

#[test]
fn a_full_disk_costs_no_output_whether_the_node_waits_or_restarts() {
    for restarts in [false, true] {
        let Some(volume) = Volume::of("64m") else {
            return;
        };
        let (places, filler) = (Places::new(), volume.0.path().join("filler"));
        let dir = volume.0.path().join("node");
        let start = || {
            placed(&places.members[0], &dir, &places.members[..1])
                .start(Words::default())
                .expect("it starts")
        };
        let (mut node, mut commands) = (start(), vec!["first".to_owned()]);
        commit(&node, b"first");
        let mut file = fs::File::create(&filler).expect("created");
        // A file that the node fails to allocate meanwhile leaves space again.
        until("the disk refuses an output", || {
            io::copy(&mut io::repeat(1).take(65 << 20), &mut file).expect_err("the disk is full");
            commands.push("x".repeat(5000));
            let index = commit(&node, commands[1].as_bytes()).index;
            node.snapshot().and_then(answer).is_err() && node.status().applied < index
        });
        if restarts {
            node.abort();
        }
        file.set_len(0).expect("emptied");
        if restarts {
            node = start();
        }
        commands.push("last".into());
        commit(&node, b"last");
        snapshot_and_crash(&node);
        let items = commands
            .iter()
            .flat_map(|it| [it.clone(), format!(">{it}")]);
        assert!(items.eq(after(&start(), Position::at(1)).expect("no gap")));
    }
}

#[test]
fn the_scrub_and_the_tool_name_damaged_outputs() {
    let places = Places::new();
    let node = single(&places);
    // More than a step of the scrub reads.
    node.hold_log("all", Position::at(1), u64::MAX)
        .expect("held");
    (0..40).for_each(|_| _ = commit(&node, "a ".repeat(4000).as_bytes()));
    let index = commit(&node, b"damaged").index;
    snapshot_and_crash(&node);
    assert_eq!(lost_feed_records(&places), "");
    for file in fs::read_dir(folder(&places)).expect("listed") {
        let path = file.expect("listed").path();
        let mut bytes = fs::read(&path).expect("read");
        if bytes.ends_with(b"damaged") {
            *bytes.last_mut().expect("not empty") ^= 1;
            fs::write(path, bytes).expect("written");
        }
    }
    let finding = lost_feed_records(&places);
    assert!(
        finding.contains(&format!("entries {index} to {index} ")),
        "{finding}"
    );
    let builder = places
        .sole_initial_member()
        .scrub_every(Duration::from_millis(10))
        .scrub_bytes_per_second(1 << 30);
    let node = builder.start(Words::default()).expect("it starts");
    until("the scrub finds it", || {
        node.status().repairs.last.as_ref() == Some(&finding)
    });
}

#[test]
fn a_missing_folder_is_not_taken_for_a_feed_without_outputs() {
    let places = Places::new();
    let node = single(&places);
    let first = commit(&node, b"paid").index + 1;
    snapshot_and_crash(&node);
    fs::remove_dir_all(folder(&places)).expect("removed");
    assert!(lost_feed_records(&places).contains("the folder is missing"));
    let node = single(&places);
    assert_eq!(node.status().repairs.found, 1);
    assert_eq!(
        after(&node, Position::at(1)),
        Err(SubscribeError::Compacted { first })
    );
}

#[test]
fn no_snapshot_covers_outputs_that_cannot_be_flushed() {
    let places = Places::new();
    let node = single(&places);
    commit(&node, b"paid");
    assert!(after(&node, Position::at(1)).is_ok());
    fs::remove_dir_all(folder(&places)).expect("removed");
    node.snapshot()
        .and_then(answer)
        .expect_err("the outputs are gone");
    let fault = node.shutdown().expect_err("it has stopped").to_string();
    assert!(fault.contains(".notes"), "{fault}");
    assert_eq!(
        after(&single(&places), Position::at(1)).expect("no gap"),
        ["paid", ">paid"]
    );
}

/// Emits `all` on every node, and any other command only on the node that has proposed it.
struct Partial {
    has_digest: bool,
}

impl StateMachine for Partial {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if entry.local || entry.command == b"all" {
                batch.emit(b"paid");
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn digest(&self) -> io::Result<StateDigest> {
        let digest = StateDigest {
            version: 1,
            value: 1,
        };
        self.has_digest
            .then_some(digest)
            .ok_or(io::ErrorKind::Unsupported.into())
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn the_only_node_with_an_output_differs_from_each_peer() {
    let places = Places::new();
    let start = |at| {
        places
            .initial_member(at)
            .start(Partial { has_digest: false })
            .expect("it starts")
    };
    let nodes = [0, 1, 2].map(start);
    commit(&nodes[0], b"own");
    until("both sides report it", || {
        nodes
            .iter()
            .zip([2, 1, 1])
            .all(|(node, peers)| node.status().state_mismatches >= peers)
    });
    commit(&nodes[0], b"it goes on");
}

#[test]
fn nodes_that_began_with_other_snapshots_report_each_difference_once() {
    for has_digest in [false, true] {
        let mut cluster = TestCluster::new(3, 3, move || Partial { has_digest });
        let mismatches_after = |cluster: &mut TestCluster, command: &str| {
            cluster.run_for(Duration::from_secs(10));
            let pending = cluster
                .node(NodeId(1))
                .propose(command.as_bytes())
                .expect("taken");
            cluster.block_on(pending).expect("applied");
            cluster.run_for(Duration::from_secs(10));
            [1, 2, 3].map(|id| cluster.node(NodeId(id)).status().state_mismatches)
        };
        assert_eq!(mismatches_after(&mut cluster, "all"), [0; 3]);
        let snapshot = cluster.node(NodeId(2)).snapshot().expect("requested");
        cluster.block_on(snapshot).expect("taken");
        cluster.kill(NodeId(2));
        cluster.restart(NodeId(2));
        assert_eq!(mismatches_after(&mut cluster, "all"), [0; 3]);
        assert_eq!(mismatches_after(&mut cluster, "own"), [2, 1, 1]);
        assert_eq!(mismatches_after(&mut cluster, "all"), [2, 1, 1]);
    }
}
