//! Typed nodes and the simulator compare their states by default.

use std::collections::{HashMap, HashSet};
use std::sync::RwLock;
use std::time::SystemTime;

use ringraft::session::Request;
use ringraft::sim::{Cluster, TestCluster};
use ringraft::typed::{self, App, Replica, machine};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::*;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Jobs {
    owners: HashMap<u32, HashSet<u32>>,
    notes: Vec<u64>,
    shared: SharedCount,
}

/// Its clones share the count.
#[derive(Clone, Default)]
struct SharedCount(Arc<RwLock<u64>>);

impl Serialize for SharedCount {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.0.read().expect("no panic").serialize(to)
    }
}

impl<'de> Deserialize<'de> for SharedCount {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        u64::deserialize(from).map(|count| Self(Arc::new(count.into())))
    }
}

/// All but the first are mistakes.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Command {
    Assign(u32),
    ReadClock,
    TakeFirst,
    CountShared,
}

impl App for Jobs {
    type Command = Command;
    type Reply = ();
    type Query = ();
    type QueryReply = ();
    type Event = ();

    fn apply(&mut self, command: Command, _: &mut typed::Context<'_, Self>) {
        match command {
            Command::Assign(job) => _ = self.owners.entry(job % 7).or_default().insert(job),
            Command::ReadClock => {
                let now = SystemTime::UNIX_EPOCH.elapsed().expect("after 1970");
                self.notes.push(now.as_nanos() as u64);
            }
            Command::TakeFirst => {
                let free = HashSet::<u64>::from_iter(0..1000);
                self.notes.extend(free.into_iter().take(4));
            }
            Command::CountShared => *self.shared.0.write().expect("no panic") += 1,
        }
    }

    fn query(&self, (): ()) {}
}

/// The shortest test: it ends with the reply to its only command.
fn propose_once(mut cluster: TestCluster, command: Command) {
    let leader = cluster.leader();
    let jobs = Replica::<Jobs>::new(cluster.node(leader));
    cluster.block_on(jobs.propose(&command)).expect("applied");
}

fn cluster(nodes: usize) -> TestCluster {
    TestCluster::new(1, nodes, || machine(Jobs::default()))
}

#[test]
#[should_panic(expected = "has another state than node")]
fn a_test_finds_the_wall_clock() {
    propose_once(cluster(3), Command::ReadClock);
}

#[test]
#[should_panic(expected = "has another state than node")]
fn a_test_finds_the_order_of_a_hash_set() {
    propose_once(cluster(3), Command::TakeFirst);
}

#[test]
#[should_panic(expected = "has another state than node")]
fn a_test_finds_a_mistake_in_the_last_of_many_commands() {
    let mut cluster = cluster(3);
    let jobs = Replica::<Jobs>::new(cluster.node(NodeId(1)));
    for job in 0..300 {
        cluster
            .block_on(jobs.propose(&Command::Assign(job)))
            .expect("applied");
    }
    propose_once(cluster, Command::TakeFirst);
}

#[test]
#[should_panic(expected = "its clones share mutable data")]
fn a_test_finds_a_shared_lock_on_a_single_node() {
    propose_once(cluster(1), Command::CountShared);
}

#[test]
#[should_panic(expected = "its clones share mutable data")]
fn a_test_finds_a_lock_that_all_nodes_share() {
    let jobs = Jobs::default();
    let cluster = TestCluster::new(1, 3, move || machine(jobs.clone()));
    propose_once(cluster, Command::CountShared);
}

#[test]
fn hash_maps_raise_no_alarm_and_a_seed_stays_the_same_run() {
    let run = || {
        let snapshots = |node: Builder| node.snapshot_every_entries(20);
        let mut cluster = TestCluster::configured(1, 3, || machine(Jobs::default()), snapshots);
        let jobs = Replica::<Jobs>::new(cluster.node(NodeId(1)));
        let mut last = 0;
        for job in 0..100 {
            let reply = cluster.block_on(jobs.propose(&Command::Assign(job)));
            last = reply.expect("applied").index;
        }
        cluster.kill(NodeId(2));
        cluster.restart(NodeId(2));
        let elapsed = cluster.elapsed();
        cluster.run_for(Duration::from_secs(5));
        let verified = [1, 2, 3].map(|id| cluster.node(NodeId(id)).status().verified);
        assert!(verified.iter().all(|it| *it >= last), "{verified:?}");
        (elapsed, verified)
    };
    assert_eq!(run(), run());
}

#[test]
fn the_simulator_with_faults_tells_mistakes_from_hash_maps() {
    let with = |mistake: Option<Command>| {
        Cluster::new(
            || machine(Jobs::default()),
            move |random| {
                let command = mistake.unwrap_or(Command::Assign(random.below(50) as u32));
                let mut bytes = Vec::new();
                Request::Plain.encode(&mut bytes);
                bytes.extend(typed::encode_command::<Jobs>(&command).expect("encoded"));
                bytes
            },
        )
    };
    with(None).check(0..4);
    for (mistake, check) in [
        (Command::ReadClock, "all nodes have the same state"),
        (Command::TakeFirst, "all nodes have the same state"),
        (Command::CountShared, "a captured state does not change"),
    ] {
        let failure = (0..4).find_map(|seed| with(Some(mistake)).run(seed).failure);
        assert_eq!(failure.map(|it| it.check).as_deref(), Some(check));
    }
}

/// The command arrives before the node has replayed the entry with the types of its group.
#[test]
fn a_real_node_that_has_just_started_does_not_rely_on_version_of() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Release<C, const VERSION: u16>(std::marker::PhantomData<C>);
    #[derive(Clone, Serialize, Deserialize)]
    struct Old {}
    #[derive(Clone, Serialize, Deserialize)]
    struct New {
        priority: Option<u8>,
    }
    impl<C, const VERSION: u16> App for Release<C, VERSION>
    where
        C: Clone + Serialize + serde::de::DeserializeOwned + Send + 'static,
    {
        type Command = C;
        type Reply = ();
        type Query = ();
        type QueryReply = ();
        type Event = ();

        const VERSION: u16 = VERSION;

        fn apply(&mut self, _: C, _: &mut ringraft::typed::Context<'_, Self>) {}
        fn query(&self, (): ()) {}
        fn version_of(_: &C) -> u16 {
            0
        }
    }
    let places = Places::new();
    let old = |at| places.start(at, machine(Release::<Old, 0>(std::marker::PhantomData)));
    let nodes = [0, 1, 2].map(old);
    let first = Replica::<Release<Old, 0>>::new(nodes[0].clone());
    block_on(first.propose(&Old {})).expect("applied");
    for node in nodes {
        node.shutdown().expect("no fault");
    }
    let new = places.start(0, machine(Release::<New, 1>(std::marker::PhantomData)));
    let new = Replica::<Release<New, 1>>::new(new);
    let proposal = new.propose(&New { priority: Some(9) });
    let _others = [1, 2].map(old);
    let refusal = block_on(proposal).expect_err("the others lack the field");
    assert!(refusal.to_string().contains("`priority`"), "{refusal}");
}

#[test]
fn real_nodes_notice_that_they_differ_in_an_idle_group() {
    let places = Places::new();
    let nodes = [0, 1, 2].map(|at| places.start(at, machine(Jobs::default())));
    let jobs = Replica::<Jobs>::new(nodes[0].clone());
    block_on(jobs.propose(&Command::TakeFirst)).expect("applied");
    until("each node counts the difference", || {
        nodes.iter().all(|it| it.status().state_mismatches > 0)
    });
}
