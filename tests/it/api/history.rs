//! A state on a disk of its own, and a snapshot, have to come from the history of the node's log.

use std::assert_matches;
use std::fs::File;

use ringraft::error::Fault;
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState};
use ringraft::status::Status;
use ringraft::{CapturedState, NodeId};

use super::on_disk::{Tally, fill_and_snapshot, short_log};
use super::*;

#[derive(Clone, Debug, Default)]
struct Saved {
    index: Index,
    checkpoint: Option<Checkpoint>,
    count: u64,
}

/// Counts commands. Clones have the same disk.
#[derive(Clone, Debug, Default)]
struct OnDisk {
    disk: Arc<Mutex<Saved>>,
    has_checkpoints: bool,
}

impl OnDisk {
    fn saved(&self) -> std::sync::MutexGuard<'_, Saved> {
        self.disk.lock().expect("no panic with the lock")
    }

    /// Changes the log time of the checkpoint's entry, or changes it back.
    fn switch_history(&self) {
        let mut saved = self.saved();
        let mut bytes = saved.checkpoint.as_ref().expect("saved").to_bytes();
        bytes[24] ^= 1;
        let crc = crc32c::crc32c(&bytes[4..]);
        bytes[..4].copy_from_slice(&crc.to_le_bytes());
        saved.checkpoint = Some(Checkpoint::from_bytes(&bytes).expect("intact"));
    }
}

impl DurableState for OnDisk {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        self.saved().checkpoint = Some(checkpoint);
        Ok(None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        Ok(self.saved().checkpoint.clone())
    }
}

impl StateMachine for OnDisk {
    fn open(&mut self) -> io::Result<Index> {
        Ok(self.saved().index)
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.has_checkpoints.then_some(self)
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            let mut saved = self.saved();
            saved.index = entry.index;
            saved.count += 1;
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.saved().count.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.saved().count;
        Ok(Box::new(move |to| to.write_all(&count.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        *self.saved() = Saved {
            count: u64::from_le_bytes(count),
            ..Saved::default()
        };
        Ok(())
    }
}

/// Three nodes that have applied two commands.
fn running(places: &Places, has_checkpoints: bool) -> ([OnDisk; 3], [Node; 3]) {
    let machines = [(); 3].map(|()| OnDisk {
        has_checkpoints,
        ..OnDisk::default()
    });
    let nodes = [0, 1, 2].map(|at| places.start(at, machines[at].clone()));
    for _ in 0..2 {
        commit(&nodes[0], b"+");
    }
    for node in &nodes {
        assert_eq!(read(node, Consistency::Linearizable), 2);
    }
    (machines, nodes)
}

/// The start is refused, and so is the next one.
fn assert_refused(builder: impl Fn() -> Builder, machine: &OnDisk, says: &str) {
    for _ in 0..2 {
        let error = builder()
            .start(machine.clone())
            .expect_err("another history");
        assert_matches!(error, StartError::ForeignState { .. }, "{error}");
        assert!(error.to_string().contains(says), "{error}");
    }
}

#[test]
fn a_directory_that_has_not_run_refuses_an_old_state() {
    let places = Places::new();
    let (machines, nodes) = running(&places, false);
    let backup = places.dir.path().join("backup");
    let mut file = File::create(&backup).expect("a new file");
    nodes[0].export_snapshot(&mut file).expect("a backup");
    commit(&nodes[0], b"+");
    for (at, node) in nodes.iter().enumerate() {
        assert_eq!(read(node, Consistency::Linearizable), 3, "node {at}");
    }
    for (at, node) in nodes.iter().enumerate() {
        node.shutdown().expect("an orderly end");
        places.wipe(at);
    }

    let says = "nothing has been applied from it";
    assert_refused(|| places.initial_member(0), &machines[0], says);
    places.wipe(0);
    let joiner = || placed(&places.members[0], &places.data_dir(0), &[]);
    assert_refused(joiner, &machines[0], says);
    places.wipe(0);
    for (at, machine) in machines.iter().enumerate() {
        places
            .initial_member(at)
            .restore(&backup)
            .expect("it is restored");
        assert_refused(|| places.initial_member(at), machine, says);
    }

    let nodes = [0, 1, 2].map(|at| places.start(at, OnDisk::default()));
    for node in &nodes {
        assert_eq!(read(node, Consistency::Linearizable), 2);
    }

    // The operator vouches for a state from before the restore.
    lead(&nodes, 1);
    nodes[2].shutdown().expect("an orderly end");
    places.wipe(2);
    let builder = || places.initial_member(2).rejoin_with_empty_dir(true);
    for _ in 0..2 {
        let node = builder()
            .start(machines[2].clone())
            .expect("it cannot know yet");
        let fault = until_some("it stops", || node.status().error);
        assert_matches!(fault, Fault::ForeignState { .. }, "{fault}");
        assert!(node.shutdown().is_err());
    }
}

#[test]
fn a_state_whose_last_entry_is_not_that_of_the_log_is_refused() {
    let places = Places::new();
    let (machines, nodes) = running(&places, true);
    nodes[2].snapshot().and_then(answer).expect("a checkpoint");
    nodes[2].shutdown().expect("an orderly end");
    machines[2].switch_history();
    assert_refused(
        || places.initial_member(2),
        &machines[2],
        "the log has another entry",
    );
    machines[2].switch_history();
    let node = places.start(2, machines[2].clone());
    assert_eq!(read(&node, Consistency::Linearizable), 2);
}

#[test]
fn a_state_that_is_ahead_of_the_whole_group_stops_its_node() {
    let places = Places::new();
    let (machines, nodes) = running(&places, false);
    lead(&nodes, 1);
    nodes[2].shutdown().expect("an orderly end");
    machines[2].saved().index = 1000;
    let node = places.start(2, machines[2].clone());
    let fault = until_some("it stops, although nobody reads", || node.status().error);
    assert_matches!(fault, Fault::ForeignState { applied: 1000 }, "{fault}");
    assert_eq!(read(&nodes[0], Consistency::Linearizable), 2);
}

#[test]
fn a_state_ahead_of_the_log_answers_only_after_its_last_entry_was_compared() {
    let places = Places::new();
    let (machines, nodes) = running(&places, true);
    nodes[2].snapshot().and_then(answer).expect("a checkpoint");
    lead(&nodes, 1);
    let rejoin = || {
        places.wipe(2);
        let builder = places.initial_member(2).rejoin_with_empty_dir(true);
        builder
            .start(machines[2].clone())
            .expect("the operator vouches for it")
    };
    nodes[2].shutdown().expect("an orderly end");
    let node = rejoin();
    assert_eq!(read(&node, Consistency::Linearizable), 2);
    until("it has healed", || !node.status().healing);
    node.shutdown().expect("an orderly end");

    machines[2].switch_history();
    let node = rejoin();
    let fault = until_some("it stops", || {
        let hasty = node.with_timeout(Duration::from_millis(100));
        let read = hasty.read(b"", Consistency::Stale).and_then(answer);
        assert!(read.is_err(), "{read:?}");
        node.status().error
    });
    assert_matches!(fault, Fault::ForeignState { .. }, "{fault}");
}

#[test]
fn a_node_that_rejoins_with_its_state_restarts_while_it_waits_to_join() {
    let places = Places::new();
    let (machines, nodes) = running(&places, false);
    until("all have their seats", || {
        nodes.iter().all(|node| node.status().open_seats.is_empty())
    });
    stop_all(&nodes);
    places.wipe(2);
    // Far more entries than a log can lack by a power failure.
    let index = std::mem::replace(&mut machines[2].saved().index, 1 << 40);
    let builder = places.initial_member(2).rejoin_with_empty_dir(true);
    let node = builder.start(machines[2].clone()).expect("it starts");
    node.shutdown().expect("an orderly end");
    let [_first, node] = [0, 2].map(|at| places.start(at, machines[at].clone()));
    until("it waits to join", || node.members().list.is_empty());
    node.shutdown().expect("an orderly end");

    // As after a crash before it has met a peer again.
    let disk = storage::Disk::new(places.data_dir(2).join("group-0"));
    let (options, cluster) = (storage::Options::default(), node.status().cluster);
    let (log, _) = storage::Log::open(disk, options, cluster, 0, NodeId(3)).expect("an intact log");
    log.known_peers()
        .reset(storage::HistoryId::NONE)
        .expect("written");
    log.close().expect("it is closed");
    let node = places.start(2, machines[2].clone());
    node.shutdown().expect("an orderly end");

    machines[2].saved().index = index;
    let [_other, node] = [1, 2].map(|at| places.start(at, machines[at].clone()));
    assert_eq!(read(&node, Consistency::Linearizable), 2);
}

#[test]
fn a_reset_of_the_members_refuses_a_state_with_an_entry_that_the_log_had_lost() {
    let places = Places::new();
    let (machines, nodes) = running(&places, false);
    stop_all(&nodes);
    let cluster = nodes[0].status().cluster;
    let disk = storage::Disk::new(places.data_dir(0).join("group-0"));
    let opened = storage::Log::open(disk, storage::Options::default(), cluster, 0, NodeId(1));
    let (mut log, recovered) = opened.expect("an intact log");
    log.reset_members(&recovered).expect("it is a member");
    log.close().expect("it is closed");
    machines[0].saved().index = recovered.last_index + 1;
    assert_refused(
        || places.initial_member(0),
        &machines[0],
        "the members were reset",
    );
}

/// Lets the leader add a learner that never runs.
pub(super) fn add_learner(leader: &Node, places: &mut Places) {
    let addr = format!("127.0.0.1:{}", places.ports.next());
    until("the learner is added", || {
        let mut members = leader.members();
        members.list.retain(|member| member.votes);
        members.list.push(Member::learner(NodeId(4), addr.clone()));
        let change = leader.change_members(&members.list, members.index);
        change.and_then(answer).is_ok()
    });
}

/// Compacts the log of a follower by snapshots of its own, and stops it.
pub(super) fn compact_and_stop(leader: &Node, follower: &Node, command: &[u8]) {
    let last = leader.status().last;
    until("the follower's log is compacted", || {
        let index = commit(leader, command).index;
        if follower.until_applied(index).and_then(answer).is_ok() {
            drop(follower.snapshot().and_then(answer));
        }
        follower.status().first > last
    });
    follower.shutdown().expect("an orderly end");
}

#[test]
fn a_state_ahead_of_its_log_keeps_the_members_of_the_gap() {
    for is_gap_compacted in [false, true] {
        let mut places = Places::new();
        let machines = [(); 3].map(|()| OnDisk::default());
        let start = |places: &Places, at: usize| {
            let builder = short_log(places.initial_member(at));
            builder.start(machines[at].clone()).expect("it starts")
        };
        let mut nodes = [0, 1, 2].map(|at| start(&places, at));
        lead(&nodes, 1);
        commit(&nodes[2], b"+");
        nodes[2].shutdown().expect("an orderly end");
        places.copy(2);
        nodes[2] = start(&places, 2);
        add_learner(&nodes[0], &mut places);
        let added = commit(&nodes[0], b"+").index;
        if is_gap_compacted {
            fill_and_snapshot(&nodes[0]);
            until("the log is compacted", || nodes[0].status().first > added);
        }
        let count = read(&nodes[2], Consistency::Linearizable);
        nodes[2].shutdown().expect("an orderly end");

        places.roll_back(2);
        nodes[2] = start(&places, 2);
        assert_eq!(read(&nodes[2], Consistency::Linearizable), count);
        until("its log has the gap", || nodes[2].status().applied >= added);
        compact_and_stop(&nodes[0], &nodes[2], &[0; 8000]);
        assert_eq!(nodes[2].status().snapshot.restored, 0);
        assert_eq!(start(&places, 2).members(), nodes[0].members());
    }
}

#[test]
fn a_snapshot_of_another_history_does_not_replace_the_log_at_the_next_start() {
    let mut places = Places::new();
    places.members.truncate(2);
    places.members[1].votes = false;
    let start = |at: usize| {
        let builder = short_log(places.initial_member(at));
        builder.start(Tally::default()).expect("it starts")
    };
    let commit_in_a_new_term = || {
        let voter = start(0);
        let index = commit(&voter, b"+").index;
        (voter, index)
    };
    let learner = start(1);
    let (voter, index) = commit_in_a_new_term();
    answer(learner.until_applied(index).expect("there is room")).expect("it follows");
    voter.shutdown().expect("an orderly end");
    places.copy(0);
    commit_in_a_new_term().0.shutdown().expect("an orderly end");
    let (voter, last) = commit_in_a_new_term();
    answer(learner.until_applied(last).expect("there is room")).expect("it follows");
    learner.snapshot().and_then(answer).expect("taken");
    stop_all(&[learner, voter]);

    // The voter's earlier copy writes more entries than the learner has, in a lower term.
    places.roll_back(0);
    let voter = start(0);
    fill_and_snapshot(&voter);
    until("the log is compacted", || voter.status().first > last + 1);
    let learner = start(1);
    until("it is excluded", || learner.status().excluded.is_some());
    learner.shutdown().expect("an orderly end");
    let status = start(1).status();
    assert_eq!((status.last, status.applied), (last, last), "{status}");
}

const START_THE_VOTERS: &str = "start the voters that are down";
const START_EMPTY: &str = "start that node empty";

/// A stopped group of three voters, of which the last has lost its directory.
fn group_with_a_wiped_voter(follows_list: bool) -> Places {
    let places = Places::new();
    let nodes = start_all([0, 1, 2].map(|at| places.initial_member(at).follow_list(follows_list)));
    commit(&nodes[0], b"+");
    until("all have their seats and the command", || {
        let is_ready = |it: Status| it.open_seats.is_empty() && it.applied > 2;
        nodes.iter().map(Node::status).all(is_ready)
    });
    stop_all(&nodes);
    places.wipe(2);
    places
}

fn start_all<const N: usize>(builders: [Builder; N]) -> [Node; N] {
    builders.map(|it| it.start(OnDisk::default()).expect("it starts"))
}

fn stop_all(nodes: &[Node]) {
    for node in nodes {
        node.shutdown().expect("an orderly end");
    }
}

/// Waits until each node gives this advice, and fails if one gives the `wrong` advice meanwhile.
/// Without a leader, the refusal lasts.
fn until_advised(nodes: &[Node], advice: &str, wrong: &str) {
    for node in nodes {
        until(advice, || {
            let refusals = node.status().refusals;
            let says = |words| refusals.iter().any(|it| it.reason.contains(words));
            assert!(!says(wrong), "{refusals:?}");
            says(advice)
        });
    }
}

#[test]
fn a_node_that_already_rejoins_is_not_told_to_rejoin() {
    for follows_list in [false, true] {
        let places = group_with_a_wiped_voter(follows_list);
        let initial_member = |at| places.initial_member(at).follow_list(follows_list);
        let start = || {
            start_all([
                initial_member(0),
                initial_member(2).rejoin_with_empty_dir(!follows_list),
            ])
        };
        let nodes = start();
        until_advised(&nodes, START_THE_VOTERS, "--rejoin");
        until("the empty voter has given up founding", || {
            nodes[1].status().members.list.is_empty()
        });
        until_advised(&nodes, START_THE_VOTERS, "--rejoin");
        // A status may have shown the refusal from before that step.
        stop_all(&nodes);
        until_advised(&start(), START_THE_VOTERS, "--rejoin");
    }
}

#[test]
fn an_excluded_node_is_told_to_start_empty_although_it_wants_to_rejoin() {
    let places = group_with_a_wiped_voter(false);
    let nodes = start_all([places.initial_member(0), places.initial_member(2)]);
    until("it is excluded", || nodes[1].status().excluded.is_some());
    stop_all(&nodes);
    let excluded = places.initial_member(2).rejoin_with_empty_dir(true);
    let nodes = start_all([places.initial_member(0), excluded]);
    until_advised(&nodes, START_EMPTY, START_THE_VOTERS);
}
