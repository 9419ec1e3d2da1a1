//! Versions of the commands: upgrades of an application, their way back, and programs that are too
//! old.

use std::assert_matches;
use std::sync::atomic::AtomicU64;

use ringraft::error::{ChangeError, Fault};
use ringraft::feed::Position;
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState, StateDigest};
use ringraft::offline::{BackupOrigin, write_backup};
use ringraft::session::{Request, Session, SessionLimits, Sessions};
use ringraft::{Builder, CapturedState};

use super::history::{add_learner, compact_and_stop};
use super::*;

/// A state and its checkpoint.
type Disk = Arc<Mutex<Option<[Vec<u8>; 2]>>>;

/// A release of an application. A command begins with the version that it needs. The reply is the
/// version under which it was applied, or empty for a refusal.
#[derive(Clone, Default)]
struct App {
    release: u16,
    count: u64,
    /// Each version adds another amount for a command.
    sum: u64,
    /// The entry at which each version took effect.
    switches: Vec<Index>,
    disk: Option<Disk>,
    ignores_upgrade: bool,
    forgets_version: bool,
}

fn release(release: u16) -> App {
    App {
        release,
        ..App::default()
    }
}

fn numbers(bytes: &[u8]) -> Vec<u64> {
    bytes
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_le_bytes)
        .collect()
}

impl App {
    fn bytes(&self) -> Vec<u8> {
        let all = [&self.count, &self.sum].into_iter().chain(&self.switches);
        all.flat_map(|number| number.to_le_bytes()).collect()
    }
}

impl StateMachine for App {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let version = self.version_in_force() as u8;
        while let Some((entry, reply)) = batch.next() {
            if entry.command[0] <= version {
                self.count += 1;
                self.sum += 1 + u64::from(version);
                reply.push(version);
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let bytes = self.bytes();
        Ok(Box::new(move |to| to.write_all(&bytes)))
    }

    /// Release 0 knows nothing of versions, and takes any snapshot.
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let numbers = numbers(&bytes);
        self.count = numbers[0];
        self.sum = numbers[1];
        if self.release > 0 && !self.forgets_version {
            self.switches = numbers[2..].into();
        }
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.disk.is_some().then_some(self)
    }

    fn digest(&self) -> io::Result<StateDigest> {
        Ok(StateDigest {
            version: 0,
            value: self.sum,
        })
    }

    fn newest_version(&self) -> u16 {
        self.release
    }

    fn version_in_force(&self) -> u16 {
        self.switches.len() as u16
    }

    fn upgrade(&mut self, to: u16, at: Index) -> io::Result<()> {
        assert!(to == self.version_in_force() + 1 && to <= self.release);
        if !self.ignores_upgrade {
            self.switches.push(at);
        }
        Ok(())
    }
}

impl DurableState for App {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let disk = self.disk.as_ref().expect("durable");
        *disk.lock().expect("no panic") = Some([self.bytes(), checkpoint.to_bytes()]);
        Ok(None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let disk = self.disk.clone().expect("durable");
        let Some([state, checkpoint]) = disk.lock().expect("no panic").clone() else {
            return Ok(None);
        };
        self.restore(&mut &state[..])?;
        Checkpoint::from_bytes(&checkpoint).map(Some)
    }
}

fn single() -> Places {
    let mut places = Places::new();
    places.members.truncate(1);
    places
}

/// Count, sum and switches, with everything that was acknowledged.
fn state(node: &Node) -> Vec<u64> {
    let mut query = Vec::new();
    Request::Plain.encode(&mut query);
    let read = || {
        node.framed()
            .read(&query, Consistency::Linearizable)
            .and_then(answer)
            .ok()
    };
    numbers(&until_some("a read is answered", read).bytes)
}

fn until_version(nodes: &[Node], version: u16) {
    until(format_args!("version {version} is in force"), || {
        nodes.iter().all(|node| node.version_in_force() == version)
    });
}

fn until_held_back(nodes: &[Node], by: u32) {
    until(format_args!("node {by} holds the version back"), || {
        nodes
            .iter()
            .any(|node| node.status().version_held_back_by == Some(NodeId(by)))
    });
}

fn until_voters_are_recorded(nodes: &[Node]) {
    let is_recorded =
        |status: ringraft::status::Status| status.applied > 0 && status.open_seats.is_empty();
    until("all founders have joined", || {
        nodes.iter().map(Node::status).all(is_recorded)
    });
}

fn restart(node: &mut Node, builder: Builder, machine: impl StateMachine) {
    node.shutdown().expect("an orderly end");
    *node = builder.start(machine).expect("it starts");
}

/// Waits until the node has stopped by itself, and frees its directory.
fn fault(node: &Node) -> Fault {
    let fault = until_some("the node stops", || node.status().error);
    node.shutdown().expect_err("it has failed");
    fault
}

#[test]
fn a_rolling_upgrade_under_load_can_go_back_until_all_switch_at_one_index() {
    let places = Places::new();
    let app = |version| Sessions::new(release(version), SessionLimits::default());
    let nodes = [1, 2, 3].map(|id| places.builder(id).start(app(0)).expect("it starts"));
    until_voters_are_recorded(&nodes);
    let mut session = Session::open(nodes.clone(), DEADLINE).expect("it opens");
    let shared = Arc::new(Mutex::new(nodes));
    let answered = Arc::new(AtomicU64::new(0));
    // Sends old and new commands in turn, until the test drops the nodes.
    let load = std::thread::spawn({
        let (shared, answered) = (Arc::downgrade(&shared), answered.clone());
        move || {
            let mut applied_under = Vec::new();
            while let Some(nodes) = shared
                .upgrade()
                .map(|it| it.lock().expect("no panic").to_vec())
            {
                let known = nodes.iter().map(Node::version_in_force).max();
                *session.nodes() = nodes;
                for needs in [0, 1] {
                    let reply = session.propose(&[needs]).expect("no client sees an error");
                    assert!(!reply.is_empty() || known < Some(needs.into()));
                    applied_under.extend(reply);
                }
                answered.fetch_add(1, Ordering::Relaxed);
            }
            applied_under
        }
    });
    let nodes = || shared.lock().expect("no panic").clone();
    let until_more_load = || {
        let enough = answered.load(Ordering::Relaxed) + 5;
        until("commands are answered", || {
            answered.load(Ordering::Relaxed) >= enough
        });
    };
    let deploy = |id: u32, version, max_version| {
        let mut node = nodes()[id as usize - 1].clone();
        node.snapshot().and_then(answer).expect("taken");
        restart(
            &mut node,
            places.builder(id).max_version(max_version),
            app(version),
        );
        state(&node);
        shared.lock().expect("no panic")[id as usize - 1] = node;
        until_more_load();
    };

    until_more_load();
    deploy(1, 1, 1);
    deploy(2, 1, 1);
    until_held_back(&nodes(), 3);
    deploy(3, 1, 0);
    until_held_back(&nodes(), 3);
    // The way back, on the snapshots of the new release.
    (1..=3).for_each(|id| deploy(id, 0, 1));
    (1..=2).for_each(|id| deploy(id, 1, 1));
    assert_eq!(nodes().map(|node| node.version_in_force()), [0; 3]);
    deploy(3, 1, 1);
    until_version(&nodes(), 1);
    // The limit takes nothing back.
    deploy(1, 1, 0);

    let nodes = nodes();
    drop(shared);
    let under = load.join().expect("the load has not failed");
    assert!(under.is_sorted() && under.contains(&0) && under.contains(&1));
    let sum = under.iter().map(|version| 1 + u64::from(*version)).sum();
    let switch = state(&nodes[0])[2];
    for node in &nodes {
        assert_eq!(state(node), [under.len() as u64, sum, switch]);
        let status = node.status();
        assert_eq!(
            (status.version_in_force, status.version_held_back_by),
            (1, None)
        );
        assert_eq!(status.state_mismatches, 0);
    }
}

#[test]
fn a_new_group_has_the_lowest_version_of_its_initial_members_before_the_first_command() {
    // The third initial member has an open voter record.
    let places = Places::new();
    let nodes = [(0, 2), (1, 3)].map(|(at, version)| {
        let builder = places.initial_member(at).found_with_all(false);
        builder.start(release(version)).expect("it starts")
    });
    let first = commit(&nodes[0], &[2]);
    assert_eq!(first.bytes, [2]);
    let switch = state(&nodes[0])[2];
    assert_eq!(state(&nodes[1]), [1, 3, switch, switch]);
    until_held_back(&nodes, 1);

    let mut feed = nodes[1].subscribe_at(Position::at(1)).expect("it runs");
    let item = until_some("the feed has an item", || {
        let batch = feed.wait(DEADLINE).expect("it runs")?;
        batch.items().next().map(|item| item.index)
    });
    assert_eq!(item, first.index);
}

#[test]
fn a_listed_learner_holds_the_version_back_only_once_it_has_run() {
    let mut places = Places::new();
    places.members.truncate(2);
    places.members[1].votes = false;
    let mut voter = [places.start(0, release(1))];
    assert_eq!(commit(&voter[0], &[0]).bytes, [1]);
    assert_eq!(voter[0].status().version_held_back_by, None);

    // With an earlier program it stops alone, and goes on after its upgrade.
    let fault = fault(&places.start(1, release(0)));
    assert_matches!(fault, Fault::TooOld { version: 1, .. }, "{fault}");
    assert_eq!(commit(&voter[0], &[1]).bytes, [1]);
    let learner = places.start(1, release(1));
    assert_eq!(state(&learner), state(&voter[0]));
    learner.shutdown().expect("an orderly end");

    // The voter's directory remembers it.
    restart(&mut voter[0], places.initial_member(0), release(2));
    until_held_back(&voter, 2);
    assert_eq!(commit(&voter[0], &[0]).bytes, [1]);
}

#[test]
fn a_member_that_is_away_holds_the_version_back_whatever_it_had_announced() {
    let mut places = Places::new();
    let start = |places: &Places, id| {
        let builder = places.builder(id).rest_after(Duration::from_millis(200));
        builder
            .found_with_all(false)
            .start(release(u16::from(id != 2)))
            .expect("it starts")
    };
    let mut nodes = vec![start(&places, 1), start(&places, 2)];
    commit(&nodes[0], &[0]);
    nodes.push(start(&places, 3));
    until_voters_are_recorded(&nodes);
    lead(&nodes, 1);
    add_learner(&nodes[0], &mut places);
    let learner = places.learner(&nodes[0]).start(release(1));
    let learner = learner.expect("it starts");
    state(&learner);
    learner.shutdown().expect("an orderly end");
    restart(&mut nodes[1], places.builder(2), release(1));
    until_held_back(&nodes, 4);

    nodes[2].shutdown().expect("an orderly end");
    until_held_back(&nodes, 3);
    nodes.push(
        places
            .learner(&nodes[0])
            .start(release(1))
            .expect("it starts"),
    );
    state(&nodes[3]);
    assert_eq!(commit(&nodes[0], &[0]).bytes, [0]);

    until("the group is quiescent", || nodes[0].status().resting);
    nodes[2] = start(&places, 3);
    until_version(&nodes, 1);
}

#[test]
fn an_old_program_stops_before_the_entry_and_goes_on_after_its_upgrade() {
    let places = single();
    let mut node = places.start(0, release(0));
    commit(&node, &[0]);
    restart(&mut node, places.builder(1), release(1));
    assert_eq!(commit(&node, &[1]).bytes, [1]);
    let before = state(&node);

    let journal = Journal::default();
    restart(&mut node, places.builder(1), Machine::new(&journal));
    let fault = fault(&node);
    assert_matches!(fault, Fault::TooOld { index, version: 1 } if index == before[2], "{fault}");
    assert!(fault.to_string().starts_with("program too old: version 1"));
    assert_eq!(journal.commands(), [[0]]);
    assert_eq!(state(&places.start(0, release(1))), before);
}

#[test]
fn an_old_program_stops_before_the_snapshot_of_its_leader() {
    let mut places = single();
    let leader = places.builder(1).start(release(1)).expect("it starts");
    commit(&leader, &[1]);
    compact_and_stop(&leader, &leader, &[1; 8000]);
    let leader = places.builder(1).start(release(1)).expect("it starts");
    add_learner(&leader, &mut places);
    let start = |app| places.learner(&leader).start(app).expect("it starts");
    let old = start(release(0));
    let fault = fault(&old);
    assert_matches!(fault, Fault::TooOld { version: 1, .. }, "{fault}");
    assert_eq!(old.status().applied, 0);
    let upgraded = start(release(1));
    assert_eq!(state(&upgraded), state(&leader));
}

#[test]
fn a_stored_state_opens_only_with_its_version() {
    for disk in [None, Some(Disk::default())] {
        let places = single();
        let start = |app| {
            places.builder(1).start(App {
                disk: disk.clone(),
                ..app
            })
        };
        let node = start(release(2)).expect("it starts");
        commit(&node, &[2]);
        node.snapshot().and_then(answer).expect("taken");
        let before = state(&node);
        node.shutdown().expect("an orderly end");
        for old in [0, 1] {
            let error = start(release(old)).expect_err("too old");
            assert_matches!(error, StartError::TooOld { version: 2, .. }, "{error}");
        }
        let forgetful = App {
            forgets_version: true,
            ..release(2)
        };
        let error = start(forgetful).expect_err("refused").to_string();
        assert!(
            error.contains("version_in_force is 0, and has to be 2"),
            "{error}"
        );
        let node = start(release(2)).expect("it starts");
        assert_eq!(node.version_in_force(), 2);
        assert_eq!(state(&node), before);
    }
}

#[test]
fn a_node_that_announces_too_little_does_not_become_a_voter() {
    let mut places = single();
    let file = places.dir.path().join("backup");
    let mut existing = release(1);
    existing.upgrade(1, 1).expect("upgraded");
    let mut out = std::fs::File::create(&file).expect("created");
    write_backup(&mut existing, BackupOrigin::new(0), &mut out).expect("written");
    places.builder(1).restore(&file).expect("restored");
    let leader = places.builder(1).start(release(1)).expect("it starts");
    add_learner(&leader, &mut places);
    let limited = places.learner(&leader).max_version(0);
    let mut learner = limited.start(release(1)).expect("it starts");
    assert_eq!(state(&learner), [0, 0, 1]);
    assert_eq!(learner.version_in_force(), 1);
    let promote = || {
        let mut members = leader.members();
        members.list.iter_mut().for_each(|it| it.votes = true);
        leader
            .change_members(&members.list, members.index)
            .and_then(answer)
    };
    let refusal = ChangeError::TooOld {
        node: NodeId(4),
        version: 1,
    };
    until("the reason is named", || {
        promote().expect_err("refused") == refusal
    });
    restart(&mut learner, places.learner(&leader), release(1));
    until("it votes", || promote().is_ok());
}

#[test]
fn a_listed_node_is_added_only_after_its_upgrade() {
    let mut places = Places::new();
    let second = places.members.split_off(1).remove(0);
    let builder = |places: &Places, id| places.builder(id).follow_list(true);
    let mut leader = builder(&places, 1).start(release(1)).expect("it starts");
    commit(&leader, &[1]);
    places.members.push(second);
    restart(&mut leader, builder(&places, 1), release(1));
    let before = state(&leader);
    let mut listed = builder(&places, 2).start(release(0)).expect("it starts");
    until("the reason is named", || {
        let problem = leader.status().list_problem.unwrap_or_default();
        problem.starts_with("node 2 has not announced version 1")
    });
    assert_eq!(leader.members().list.len(), 1);
    restart(&mut listed, builder(&places, 2), release(1));
    assert_eq!(state(&listed), before);
}

#[test]
fn a_machine_that_sets_its_version_wrongly_does_not_run() {
    let places = single();
    for _ in ["without a log", "with a command of version 0"] {
        let hasty = App {
            switches: vec![0],
            ..release(1)
        };
        let error = places.builder(1).start(hasty).expect_err("refused");
        assert!(
            error.to_string().contains("is 1, and has to be 0"),
            "{error}"
        );
        let node = places.start(0, release(0));
        commit(&node, &[0]);
        node.shutdown().expect("it stops in order");
    }
    let deaf = App {
        ignores_upgrade: true,
        ..release(1)
    };
    let fault = fault(&places.start(0, deaf));
    assert_matches!(&fault, Fault::StateMachine(error) if error.call == "upgrade", "{fault}");
}

#[test]
fn the_simulator_runs_the_newest_version() {
    ringraft::sim::Cluster::new(|| release(2), |random| vec![random.below(4) as u8])
        .invariant(|app| {
            let is_newest = app.sum == 3 * app.count;
            is_newest
                .then_some(())
                .ok_or("an earlier version was in force".into())
        })
        .check(0..2);
}
