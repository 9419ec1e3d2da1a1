//! Leadership transfers: because a caller asks for it, or because the leader shuts down. No request
//! fails meanwhile.

use std::sync::RwLock;

use ringraft::NewLeader;
use ringraft::error::{ChangeError, TransferError};

use super::*;

/// Clients, each with one request at a time.
const CLIENTS: u64 = 4;

/// Three nodes for clients.
struct Loaded {
    /// The nodes that take requests.
    serving: RwLock<Vec<Node>>,
    places: Places,
}

impl Loaded {
    fn start() -> (Self, Vec<Journal>) {
        let nodes = Self {
            serving: RwLock::default(),
            places: Places::new(),
        };
        let (started, journals): (Vec<_>, _) = (1..=3).map(|id| nodes.launch(id)).unzip();
        *nodes.serving.write().expect("no panic") = started;
        until("all know the leader", || {
            let serving = nodes.serving.read().expect("no panic");
            serving.iter().all(|node| node.leader().is_some())
        });
        (nodes, journals)
    }

    fn launch(&self, id: u32) -> (Node, Journal) {
        let builder = Node::builder(
            NodeId(id),
            self.places.path(id),
            self.places.members.clone(),
        )
        .segment_bytes(1 << 20)
        .max_entry_bytes(MAX_ENTRY)
        // Long, so that a slow machine causes no elections.
        .election_timeout(Duration::from_secs(3));
        let journal = Journal::default();
        let machine = Machine::new(&journal);
        let node = builder.start(machine).expect("the node starts");
        (node, journal)
    }

    /// The node that leads, by its own account.
    fn leader(&self) -> Node {
        until_some("a node leads", || {
            let serving = self.serving.read().expect("no panic");
            let mut nodes = serving.iter();
            nodes
                .find(|node| node.status().role == Role::Leader)
                .cloned()
        })
    }

    /// Runs clients on all nodes that serve, until `during` returns. No request may fail. Returns
    /// how many commands each has proposed.
    fn under_load(&self, during: impl FnOnce()) -> Vec<u64> {
        let is_over = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CLIENTS)
                .map(|client| {
                    let is_over = &is_over;
                    scope.spawn(move || {
                        let mut count = 0;
                        while !is_over.load(Ordering::Relaxed) {
                            self.request(client, count);
                            count += 1;
                        }
                        count
                    })
                })
                .collect();
            during();
            is_over.store(true, Ordering::Relaxed);
            clients
                .into_iter()
                .map(|client| client.join().expect("no request fails"))
                .collect()
        })
    }

    /// One command and one read, on one of the nodes.
    fn request(&self, client: u64, number: u64) {
        let command = [client.to_le_bytes(), number.to_le_bytes()].concat();
        let (written, read) = {
            let serving = self.serving.read().expect("no panic");
            let node = &serving[(client + number) as usize % serving.len()];
            (
                node.propose(&command),
                node.read(b"", Consistency::Linearizable),
            )
        };
        let written = answer(written.expect("it is taken"));
        written.unwrap_or_else(|error| panic!("command {number} of {client}: {error}"));
        let read = answer(read.expect("it is taken"));
        read.unwrap_or_else(|error| panic!("read {number} of {client}: {error}"));
    }
}

/// Each client's commands, once and in order.
fn check(journal: &Journal, counts: &[u64]) {
    let expected: u64 = counts.iter().sum();
    until("everything is applied", || journal.count() >= expected);
    let mut next = vec![0; counts.len()];
    for command in journal.commands() {
        let (client, number) = command.split_at(8);
        let number_of = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().expect("eight bytes"));
        let next = &mut next[number_of(client) as usize];
        assert_eq!(number_of(number), *next, "the next command of a client");
        *next += 1;
    }
    assert_eq!(next, counts);
}

#[test]
fn another_node_leads_and_no_request_fails() {
    let (nodes, journals) = Loaded::start();
    let counts = nodes.under_load(|| {
        for round in 0..6 {
            let leader = nodes.leader();
            let before = leader.status();
            let to = NodeId(before.id.0 % 3 + 1);
            let transfer = leader.transfer_leadership((round % 2 == 0).then_some(to));
            let NewLeader { id, term, .. } = transfer
                .expect("it is taken")
                .wait()
                .expect("another node leads");
            assert!(term > before.term, "term {term} after {}", before.term);
            assert_ne!(id, before.id);
            if round % 2 == 0 {
                assert_eq!(id, to);
            }
        }
    });
    for journal in &journals {
        check(journal, &counts);
    }
}

/// Each node leaves the rotation, is shut down, starts again, and returns once it has caught up.
#[test]
fn a_rolling_restart_costs_no_client_an_error() {
    let (nodes, mut journals) = Loaded::start();
    let counts = nodes.under_load(|| {
        for round in 0..4 {
            // Mostly the leader.
            let id = match round {
                2 => NodeId(nodes.leader().status().id.0 % 3 + 1),
                _ => nodes.leader().status().id,
            };
            let mut serving = nodes.serving.write().expect("no panic");
            let at = serving.iter().position(|node| node.status().id == id);
            let node = serving.remove(at.expect("it serves"));
            drop(serving);
            node.shutdown().expect("an orderly shutdown");
            let last = nodes.leader().status().committed;
            let (node, journal) = nodes.launch(id.0);
            until("it has caught up", || {
                node.leader().is_some() && node.status().applied >= last
            });
            journals[id.0 as usize - 1] = journal;
            nodes.serving.write().expect("no panic").push(node);
        }
    });
    for journal in &journals {
        check(journal, &counts);
    }
}

/// The leader leaves the rotation and removes itself, until one node is left.
#[test]
fn a_leader_that_is_removed_costs_clients_of_the_others_no_error() {
    let (nodes, journals) = Loaded::start();
    let mut last = 0;
    let counts = nodes.under_load(|| {
        for _ in 0..2 {
            let leader = nodes.leader();
            let id = leader.status().id;
            let mut serving = nodes.serving.write().expect("no panic");
            serving.retain(|node| node.status().id != id);
            last = serving[0].status().id.0 as usize - 1;
            drop(serving);
            until("the leader has removed itself", || {
                let mut members = leader.members();
                members.list.retain(|member| member.id != id);
                let changed = leader.change_members(&members.list, members.index);
                match answer(changed.expect("it is taken")) {
                    Ok(_) => true,
                    Err(ChangeError::InProgress) => false,
                    Err(error) => panic!("{error}"),
                }
            });
            nodes.leader();
            leader.shutdown().expect("an orderly shutdown");
        }
    });
    check(&journals[last], &counts);
}

#[test]
fn the_voter_with_the_highest_priority_leads() {
    let mut three = Rig::new();
    for (member, priority) in three.places.members.iter_mut().zip([1, 2, 3]) {
        member.priority = Some(priority);
    }
    three.start_initial_members(&Machine::new, &|builder| {
        builder
            .election_timeout(Duration::from_millis(300))
            .fail_back(Duration::ZERO)
    });
    until("node 3 leads", || three.until_leader(&[0, 1, 2]) == 2);

    // The priorities are members of the group like the addresses.
    until("the priorities are changed", || {
        let leader = &three.nodes[three.until_leader(&[0, 1, 2])];
        let mut members = leader.members();
        members.list[0] = members.list[0].clone().with_priority(9);
        let changed = leader.change_members(&members.list, members.index);
        changed.is_ok_and(|changed| answer(changed).is_ok())
    });
    until("node 1 leads", || three.until_leader(&[0, 1, 2]) == 0);
    assert_eq!(three.nodes[1].members().list[0].priority, Some(9));
}

#[test]
fn a_transfer_that_cannot_succeed_is_refused() {
    let three = Rig::three(|it| it);
    let leader = three.until_leader(&[0, 1, 2]);
    let transfer = |at: usize, to| match three.nodes[at].transfer_leadership(to) {
        Ok(pending) => answer(pending),
        Err(error) => Err(error),
    };
    let id = |at: usize| NodeId(at as u32 + 1);
    let follower = three.follower_of(leader);
    assert_eq!(
        transfer(follower, None),
        Err(TransferError::NotLeader {
            leader: Some(id(leader))
        })
    );
    let node = NodeId(9);
    assert_eq!(
        transfer(leader, Some(node)),
        Err(TransferError::NotVoter { node })
    );
    let itself = transfer(leader, Some(id(leader))).expect("it leads already");
    assert_eq!(itself.id, id(leader));

    three.nodes[follower].abort();
    let node = id(follower);
    until("the leader knows that the node is gone", || {
        transfer(leader, Some(node)) == Err(TransferError::Unreachable { node: Some(node) })
    });
}
