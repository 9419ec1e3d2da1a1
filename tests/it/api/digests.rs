//! Nodes compare the digests of their states.

use std::assert_matches;
use std::sync::atomic::AtomicU64;

use ringraft::CapturedState;
use ringraft::error::Fault;
use ringraft::machine::StateDigest;
use ringraft::session::{Request, SessionLimits, Sessions};
use ringraft::sim::TestCluster;

use super::*;

/// Counts commands. The test can change the count of a node, as bad memory would.
#[derive(Clone, Default)]
struct Count {
    count: Arc<AtomicU64>,
    applied: Index,
    /// The last command before each digest.
    digested: Arc<Mutex<Vec<Index>>>,
    has_none: bool,
}

impl Count {
    fn digested(&self) -> Vec<Index> {
        self.digested
            .lock()
            .expect("no panic with the lock")
            .clone()
    }
}

impl StateMachine for Count {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.count.fetch_add(1, Ordering::Relaxed);
            self.applied = entry.index;
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn digest(&self) -> io::Result<StateDigest> {
        self.digested
            .lock()
            .expect("no panic with the lock")
            .push(self.applied);
        if self.has_none {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let value = self.count.load(Ordering::Relaxed);
        Ok(StateDigest { version: 1, value })
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.count.load(Ordering::Relaxed);
        Ok(Box::new(move |to| to.write_all(&count.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        self.count
            .store(u64::from_le_bytes(count), Ordering::Relaxed);
        Ok(())
    }
}

fn start(places: &Places, at: usize, machine: &Count) -> Node {
    let builder = places
        .initial_member(at)
        .rest_after(Duration::from_millis(400));
    let machine = Sessions::new(machine.clone(), SessionLimits::default());
    builder.start(machine).expect("the node starts")
}

fn request(node: &Node, request: Request) -> Index {
    let mut command = Vec::new();
    request.encode(&mut command);
    commit(node, &command).index
}

/// Three nodes that have found their states equal. Node 1 leads.
fn verified(places: &Places) -> ([Count; 3], [Node; 3]) {
    let machines = [(); 3].map(|()| Count::default());
    let nodes = [0, 1, 2].map(|at| start(places, at, &machines[at]));
    lead(&nodes, 1);
    request(&nodes[0], Request::Open);
    let index = request(&nodes[0], Request::Plain);
    until("all have compared their states", || {
        nodes.iter().all(|node| node.status().verified >= index)
    });
    (machines, nodes)
}

fn assert_diverges(node: &Node) {
    let fault = until_some("the node stops", || node.status().error);
    assert_matches!(fault, Fault::Diverged { .. }, "{fault}");
}

#[test]
fn a_node_that_differs_from_the_majority_stops_and_a_restart_cures_it() {
    for at in [0, 2] {
        let places = Places::new();
        let (machines, nodes) = verified(&places);
        machines[at].count.fetch_add(1, Ordering::Relaxed);
        request(&nodes[1], Request::Plain);
        assert_diverges(&nodes[at]);
        assert!(nodes[at].shutdown().is_err());

        let node = start(&places, at, &Count::default());
        until("the others confirm its state", || {
            node.status().verified > 0
        });
        for other in [&nodes[1], &nodes[2 - at]] {
            assert!(other.status().error.is_none(), "{other:?}");
        }
    }
}

#[test]
fn a_node_that_starts_from_a_snapshot_is_compared_in_an_idle_group() {
    let places = Places::new();
    let (machines, nodes) = verified(&places);
    let index = nodes[2].status().verified;
    answer(nodes[2].snapshot().expect("there is room")).expect("a snapshot");
    nodes[2].shutdown().expect("an orderly end");
    let node = start(&places, 2, &Count::default());
    until("its state is confirmed", || node.status().verified >= index);

    machines[1].count.fetch_add(1, Ordering::Relaxed);
    answer(nodes[1].snapshot().expect("there is room")).expect("a snapshot");
    drop(nodes[1].shutdown());
    assert_diverges(&start(&places, 1, &Count::default()));
}

#[test]
fn without_a_majority_all_count_the_difference_and_none_stops() {
    let places = Places::new();
    let (machines, nodes) = verified(&places);
    for (more, machine) in (0..).zip(&machines) {
        machine.count.fetch_add(more, Ordering::Relaxed);
    }
    let index = request(&nodes[0], Request::Plain);
    until(
        "each has compared with both peers, and the group quiesces",
        || {
            let mut all = nodes.iter().map(Node::status);
            all.all(|status| status.state_mismatches >= 2 && status.resting)
        },
    );
    for status in nodes.iter().map(Node::status) {
        assert!(
            status.error.is_none() && status.verified < index,
            "{status}"
        );
        assert_eq!(status.disputed, Some(index));
        assert_eq!(status.last, index, "a comparison appends nothing");
    }
}

#[test]
fn a_busy_node_takes_a_digest_unless_its_machine_has_none() {
    for has_none in [false, true] {
        let mut places = Places::new();
        places.members.truncate(1);
        let machine = Count {
            has_none,
            ..Count::default()
        };
        let node = places.start(0, machine.clone());
        commit(&node, b"");
        for _ in 0..3 {
            let propose = |_| node.propose(b"").expect("there is room");
            for pending in (0..500).map(propose).collect::<Vec<_>>() {
                answer(pending).expect("it is applied");
            }
        }
        node.shutdown().expect("an orderly end");
        let digested = machine.digested();
        if has_none {
            assert_eq!(digested.len(), 1, "it is asked once");
        } else {
            assert!(digested.contains(&1024), "{digested:?}");
        }
    }
}

#[test]
fn states_are_compared_every_second_under_a_light_load() {
    for (burst, pause_ms) in [(1, 200), (8, 70)] {
        let mut cluster = TestCluster::configured(1, 3, Count::default, |node| {
            node.election_timeout(Duration::from_secs(4))
                .rest_after(None)
        });
        let leader = cluster.leader();
        let mut last = 0;
        for _ in 0..5 {
            let (before, end) = (last, cluster.elapsed() + Duration::from_millis(1300));
            while cluster.elapsed() < end {
                let node = cluster.node(leader);
                let sent: Vec<_> = (0..burst).map(|_| node.propose(b"")).collect();
                for pending in sent {
                    let reply = cluster.block_on(pending.expect("there is room"));
                    last = reply.expect("it is applied").index;
                }
                cluster.run_for(Duration::from_millis(pause_ms));
            }
            for id in 1..=3 {
                let status = cluster.node(NodeId(id)).status();
                assert!(status.verified >= before, "before {before}: {status}");
            }
        }
    }
}

#[test]
fn a_node_that_catches_up_takes_no_digest_for_each_second_that_it_has_missed() {
    let digested = Arc::new(Mutex::new(Vec::new()));
    let shared = digested.clone();
    let mut cluster = TestCluster::new(1, 1, move || Count {
        digested: shared.clone(),
        ..Count::default()
    });
    let only = cluster.leader();
    for _ in 0..50 {
        let pending = cluster.node(only).propose(b"").expect("there is room");
        cluster.block_on(pending).expect("it is applied");
        cluster.run_for(Duration::from_secs(1));
    }
    cluster.kill(only);
    digested.lock().expect("no panic").clear();
    cluster.restart(only);
    cluster.run_for(Duration::from_secs(10));
    assert!(cluster.node(only).status().applied > 50);
    let digested = digested.lock().expect("no panic");
    assert!(digested.len() < 10, "{digested:?}");
}
