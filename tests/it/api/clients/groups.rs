//! `Host::serve`, `Cluster` and `ClusterPipeline`: many groups behind one port of each host.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use ringraft::options::{Group, Guard};
use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Batch, Builder, Member, Node, NodeId, ServeOptions, Server, StateMachine};
use ringraft_client::{
    Client, Cluster, ClusterPipeline, Consistency, Error, Feed, FeedEvent, Options, Position,
};
use test_support::proxy::Proxy;

use super::faults::Gated;
use super::{Echo, count, echo, outcome, total};
use crate::api::hosts::group_on;
use crate::api::{Journal, Places, Rig, answer, listen};
use crate::{DEADLINE, until};

/// No port exposes this group.
const PRIVATE: u32 = 99;

/// # Hosts that serve clients
impl Rig {
    /// Starts hosts with these ids, with a port each and no group.
    pub(super) fn shards(ids: impl IntoIterator<Item = u32>, options: &ServeOptions) -> Self {
        Self::named_shards("tests", &Vec::from_iter(ids), options)
    }

    fn named_shards(name: &str, ids: &[u32], options: &ServeOptions) -> Self {
        let mut shards = Self::new();
        let member = |id: &u32| Member::voter(NodeId(*id), shards.free_address().to_string());
        shards.places.members = ids.iter().map(member).collect();
        shards.start_hosts(name);
        for host in &shards.hosts {
            let server = host.serve("127.0.0.1:0", options, |group| group != PRIVATE);
            shards.servers.push(server.expect("a free port"));
        }
        shards.addresses = shards.servers.iter().map(Server::local_addr).collect();
        shards
    }

    fn shards_of(count: u32) -> Self {
        Self::shards(1..=count, &ServeOptions::new())
    }

    /// The builder of a group on the host `at`, with the hosts `initial_members` as its list.
    pub(super) fn group_among(
        &self,
        at: usize,
        id: u32,
        initial_members: &[usize],
    ) -> Builder<Group> {
        let list = Vec::from_iter(
            initial_members
                .iter()
                .map(|at| self.places.members[*at].clone()),
        );
        group_on(&self.hosts[at], id, &list).election_timeout(Duration::from_millis(300))
    }

    /// Bootstraps a group on these hosts.
    pub(super) fn open_on(&self, id: u32, on: &[usize]) -> Vec<Node> {
        let open = |at: &usize| self.group_among(*at, id, on).start(echo());
        let nodes: Result<_, _> = on.iter().map(open).collect();
        nodes.expect("the group opens")
    }

    fn cluster(&self) -> Cluster {
        Cluster::new(&self.addresses, &Options::new()).expect("valid options")
    }

    fn connections(&self) -> Vec<usize> {
        self.servers.iter().map(Server::connections).collect()
    }
}

fn add(client: &Client) -> u64 {
    count(client.propose(b"+"))
}

/// The next outputs of a feed; at least `count`.
fn outputs(feed: &mut Feed, count: usize) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    while all.len() < count {
        let batch = feed.wait(DEADLINE).expect("no error").expect("a batch");
        all.extend(batch.items().filter_map(|item| match item.event {
            FeedEvent::Output(output) => Some(output.to_vec()),
            _ => None,
        }));
    }
    all
}

#[test]
fn a_client_finds_each_leader_although_the_first_hosts_lack_the_group_or_hang() {
    let shards = Rig::shards_of(4);
    let (_hung, silent) = listen();
    let named = shards
        .addresses
        .iter()
        .map(|it| format!("localhost:{}", it.port()));
    let options = Options::new().connection_timeout(Duration::MAX);
    let cluster = Cluster::new([silent].into_iter().chain(named), &options).expect("a client");
    for (id, on) in [(7, &[1, 2, 3][..]), (u32::MAX, &[3]), (0, &[0, 2, 3])] {
        let nodes = shards.open_on(id, on);
        let client = cluster.group(id);
        assert_eq!(count(client.propose(b"+")), 1);
        for (node, expected) in nodes.iter().zip(2..) {
            let id_of_node = node.status().id;
            until("the client is at the new leader", || {
                for other in &nodes {
                    drop(other.transfer_leadership(Some(id_of_node)).map(answer));
                }
                node.leader() == Some(id_of_node) && client.node() == Some(id_of_node.0)
            });
            assert_eq!(count(cluster.group(id).propose(b"+")), expected);
        }
    }
}

#[test]
fn threads_and_connections_grow_with_the_hosts_and_end_with_the_client() {
    #[derive(Default)]
    struct Wakers(Mutex<Vec<ThreadId>>);
    impl Wake for Wakers {
        fn wake(self: Arc<Self>) {
            self.0
                .lock()
                .expect("no panic")
                .push(thread::current().id());
        }
    }

    const GROUPS: u32 = 16;
    // No other test has these ids, which the names of the threads show.
    let shards = Rig::shards([9801, 9802], &ServeOptions::new());
    let journal = Journal::default();
    let open = |id: u32| {
        let at = id as usize % 2;
        let machine = Sessions::new(
            Gated(Echo::default(), journal.clone()),
            SessionLimits::default(),
        );
        shards
            .group_among(at, id, &[at])
            .start(machine)
            .expect("it opens")
    };
    let nodes = Vec::from_iter((0..GROUPS).map(open));
    let cluster = shards.cluster();
    (0..GROUPS).for_each(|id| assert_eq!(add(&cluster.group(id)), 1));

    let (shut, wakers) = (journal.shut(), Arc::<Wakers>::default());
    let waker = Waker::from(wakers.clone());
    let propose = |id| {
        let mut pending = cluster.group(id).propose(b"+").expect("room");
        let polled = Pin::new(&mut pending).poll(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        pending
    };
    let _pending = Vec::from_iter((0..GROUPS).map(propose));
    drop(shut);
    let woken_by = || wakers.0.lock().expect("no panic").clone();
    until("all are answered", || woken_by().len() == GROUPS as usize);
    assert!(woken_by().iter().all(|id| *id == woken_by()[0]));
    assert_eq!(shards.connections(), [1, 1]);
    if let Ok(tasks) = std::fs::read_dir("/proc/self/task") {
        let name = |task: io::Result<std::fs::DirEntry>| {
            std::fs::read_to_string(task.ok()?.path().join("comm")).ok()
        };
        let of_port = |name: &String| ["rr9801-clients\n", "rr9801-feeds\n"].contains(&&**name);
        assert_eq!(tasks.filter_map(name).filter(of_port).count(), 2);
    }

    let (last, session) = (cluster.group(0), cluster.group(1).session());
    drop(cluster);
    let mut feed = nodes[1].subscribe_at(Position::at(1)).expect("the feed");
    until("the drop has closed the session", || {
        let batch = feed.try_next().expect("no error");
        let ended = ringraft::feed::FeedEvent::SessionEnded {
            session: session.expect("it had one"),
        };
        batch.is_some_and(|batch| batch.items().any(|item| item.event == ended))
    });
    assert_eq!(count(last.propose(b"+")), 3);
    drop(last);
    until("the connections end", || shards.connections() == [0, 0]);
}

#[test]
fn commands_and_a_feed_follow_a_group_to_a_host_that_the_client_learns_later() {
    let shards = Rig::shards_of(2);
    let old = shards.open_on(5, &[0]).remove(0);
    let cluster = Cluster::new(&shards.addresses[..1], &Options::new()).expect("a client");
    let client = cluster.group(5);
    assert_eq!(add(&client), 1);
    let (session, mut feed) = (client.session(), client.subscribe_at(Position::at(1)));
    assert_eq!(outputs(&mut feed, 1), [b"+"]);
    cluster.set_addresses(&shards.addresses).expect("valid");

    let new = shards
        .group_among(1, 5, &[])
        .start(echo())
        .expect("it opens");
    let [first, second] = [0, 1].map(|at| shards.places.members[at].clone());
    let learner = Member::learner(second.id, &second.addr);
    let mut pending = Vec::new();
    let mut propose = || pending.push(client.propose(format!("c{}", pending.len()).as_bytes()));
    for list in [vec![first, learner], vec![second]] {
        until("the members change", || {
            (0..5).for_each(|_| propose());
            let change = old.change_members(&list, old.members().index);
            change.and_then(answer).is_ok() || !old.is_member()
        });
    }
    until("the new member leads", || new.leader() == Some(NodeId(2)));
    propose();
    old.shutdown().expect("it stops");
    shards.hosts[0].delete_group(5).expect("deleted");
    propose();

    let expected = Vec::from_iter((0..pending.len()).map(|at| format!("c{at}").into_bytes()));
    assert!(
        pending
            .into_iter()
            .map(count)
            .eq(2..expected.len() as u64 + 2)
    );
    assert_eq!(outputs(&mut feed, expected.len()), expected);
    assert_eq!((client.node(), client.session()), (Some(2), session));
    cluster
        .set_addresses(&shards.addresses[1..])
        .expect("valid");
    until("the old host is left", || shards.connections() == [0, 1]);
}

#[test]
fn each_group_keeps_its_order_reads_and_feed_while_connections_break_and_a_host_ends() {
    const GROUPS: u32 = 4;
    const ROUNDS: u64 = 6;
    const BURST: u64 = 20;
    let shards = Rig::shards_of(3);
    let _nodes = Vec::from_iter((0..GROUPS).map(|id| shards.open_on(id, &[0, 1, 2])));
    let proxies = Vec::from_iter(shards.addresses.iter().map(|it| Proxy::to(*it)));
    let cluster =
        Cluster::new(proxies.iter().map(|it| it.addr), &Options::new()).expect("a client");
    let clients = Vec::from_iter((0..GROUPS).map(|id| cluster.group(id)));
    clients.iter().for_each(|it| assert_eq!(add(it), 1));
    let mut feeds = Vec::from_iter(clients.iter().map(|it| it.subscribe_at(Position::at(1))));
    feeds.iter_mut().for_each(|feed| drop(outputs(feed, 1)));
    let command = |group: usize, number: u64| format!("<{group}:{number}>").into_bytes();

    for round in 0..ROUNDS {
        let numbers = 2 + round * BURST..2 + (round + 1) * BURST;
        // The connection ends with a command of group 0, and with those of the others in flight.
        let lost = command(0, numbers.start + BURST / 2);
        proxies
            .iter()
            .for_each(|it| it.link().loses = Some(lost.clone()));
        let mut pending = Vec::new();
        for number in numbers.clone() {
            for (group, client) in clients.iter().enumerate() {
                pending.push((number, client.propose(&command(group, number))));
            }
        }
        if round == ROUNDS / 2 {
            shards.hosts[0].shutdown().expect("it stops");
        }
        for (number, pending) in pending {
            assert_eq!(count(pending), number);
        }
        for (group, feed) in feeds.iter_mut().enumerate() {
            assert_eq!(total(&clients[group]), numbers.end - 1);
            let expected = Vec::from_iter(numbers.clone().map(|it| command(group, it)));
            assert_eq!(outputs(feed, expected.len()), expected);
        }
        assert!(proxies.iter().any(|it| it.link().loses.is_none()));
    }
}

#[test]
fn a_stalled_group_blocks_no_other_on_its_connection() {
    const MAX_PENDING: u64 = 600;
    let shards = Rig::shards_of(1);
    let journal = Journal::default();
    let machine = Sessions::new(
        Gated(Echo::default(), journal.clone()),
        SessionLimits::default(),
    );
    let builder = shards.group_among(0, 1, &[0]).own_apply_thread(true);
    let stalled = builder.max_pending(64).start(machine).expect("it opens");
    let _healthy = shards.open_on(2, &[0]);
    let options = Options::new().max_pending(MAX_PENDING as usize);
    let cluster = Cluster::new(&shards.addresses, &options).expect("a client");
    let [slow, fast] = [1, 2].map(|id| cluster.group(id));
    assert_eq!([&slow, &fast].map(add), [1, 1]);

    let shut = journal.shut();
    let waiting = Vec::from_iter((0..MAX_PENDING).map(|_| slow.propose(&[b'.'; 1000])));
    assert_eq!(slow.propose(b"+").err(), Some(Error::Busy));
    until("the group is full", || stalled.status().pending == 64);
    let mut feed = fast.subscribe_at(Position::at(1));
    (2..=50).for_each(|expected| assert_eq!(count(fast.propose(b"+")), expected));
    assert_eq!((total(&fast), outputs(&mut feed, 50).len()), (50, 50));
    assert_eq!(shards.connections(), [1]);
    drop(shut);
    // None is `Busy`, although the session's window is larger than the group's `max_pending`.
    assert!(waiting.into_iter().map(count).eq(2..MAX_PENDING + 2));
}

#[test]
fn an_unknown_group_is_named_and_a_known_one_is_awaited() {
    let shards = Rig::shards_of(2);
    let _private = shards.open_on(PRIVATE, &[0]);
    let cluster = shards.cluster();
    for group in [3, PRIVATE] {
        let client = cluster.group(group);
        let unknown = Error::UnknownGroup { group };
        assert_eq!(outcome(client.propose(b"+")), Err(unknown.clone()));
        assert_eq!(
            outcome(client.read(b"", Consistency::Stale)),
            Err(unknown.clone())
        );
        let batch = client.subscribe_at(Position::at(1)).wait(DEADLINE);
        assert_eq!(batch.err(), Some(unknown.clone()));
        assert!(unknown.definitely_not_applied());
        assert!(
            unknown
                .to_string()
                .starts_with(&format!("no host serves group {group}:"))
        );
    }

    // The port does not keep the group open.
    let (nodes, client) = (shards.open_on(3, &[1]), cluster.group(3));
    assert_eq!(count(client.propose(b"+")), 1);
    drop(nodes);
    until("the group has closed", || {
        shards.hosts[1].groups().is_empty() && client.node().is_none()
    });
    let early = client.propose(b"+").expect("room");
    let early = early
        .wait_timeout(Duration::from_millis(300))
        .expect_err("it waits");
    let _nodes = shards.open_on(3, &[1]);
    assert_eq!(count(Ok(early)), 2);

    // A host that is down may have the group.
    let (_hung, silent) = listen();
    let options = Options::new().timeout(Duration::from_millis(200));
    let cluster = Cluster::new([shards.addresses[0].to_string(), silent], &options);
    let client = cluster.expect("a client").group(4);
    until("the timeout names the group", || {
        match outcome(client.propose(b"+")) {
            Err(Error::Unavailable(why)) => why.contains("the host does not serve group 4"),
            other => panic!("{other:?}"),
        }
    });
}

fn assert_other_cluster<T: std::fmt::Debug>(result: Result<T, Error>) {
    assert_matches!(&result, Err(Error::Refused(why)) if why.contains("another cluster"));
}

#[test]
fn no_group_of_a_client_goes_to_another_cluster() {
    assert_clusters_stay_apart(["orders", "staging"]);
}

#[test]
fn no_group_of_a_client_goes_to_another_cluster_of_the_same_name() {
    assert_clusters_stay_apart(["orders", "orders"]);
}

fn assert_clusters_stay_apart(names: [&str; 2]) {
    let options = ServeOptions::new().max_hold_bytes(1 << 20);
    let [ours, theirs] = names.map(|name| Rig::named_shards(name, &[1], &options));
    let _nodes = [0, 1, 2].map(|id| ours.open_on(id, &[0]));
    let foreign = [0, 1, 2, 3].map(|id| theirs.open_on(id, &[0]).remove(0));
    until("they are fit", || {
        foreign.iter().all(|it| it.fitness().is_ok())
    });
    let cluster = ours.cluster();
    assert_eq!(add(&cluster.group(0)), 1);
    let both = [theirs.addresses[0], ours.addresses[0]];
    cluster.set_addresses(both).expect("valid");

    assert_other_cluster(
        cluster
            .group(2)
            .hold_log("export", Position::at(1), 1 << 20),
    );
    assert_eq!([0, 1].map(|id| add(&cluster.group(id))), [2, 1]);
    assert_other_cluster(outcome(cluster.group(3).propose(b"+")));
    for closing in cluster.close() {
        outcome(Ok(closing)).expect("the session ends");
    }
    assert_eq!([0, 1].map(|id| add(&cluster.group(id))), [3, 2]);
    assert!(foreign[2].holds().is_empty());
    let theirs = theirs.cluster();
    assert_eq!([0, 1, 2, 3].map(|id| total(&theirs.group(id))), [0; 4]);
}

#[test]
fn no_group_of_a_client_goes_to_another_cluster_with_another_lowest_group() {
    let [ours, theirs] = [(); 2].map(|()| Rig::shards_of(1));
    let own = [0, 1, 2].map(|id| ours.open_on(id, &[0]).remove(0));
    let [first, third] = [1, 3].map(|id| theirs.open_on(id, &[0]).remove(0));
    let later = theirs.group_among(0, 2, &[0]).generation(1).start(echo());
    let foreign = [first, later.expect("it opens"), third];
    until("they are fit", || {
        own.iter().chain(&foreign).all(|it| it.fitness().is_ok())
    });
    let both = [theirs.addresses[0], ours.addresses[0]];
    let cluster = ours.cluster();
    assert_eq!(add(&cluster.group(0)), 1);
    cluster.set_addresses(both).expect("valid");
    assert_eq!([1, 2].map(|id| add(&cluster.group(id))), [1, 1]);
    // Nothing tells these hosts from further ones, which share no group with the cluster.
    let other = ours.cluster();
    assert_eq!(total(&other.group(0)), 1);
    other.set_addresses(both).expect("valid");
    assert_eq!(total(&other.group(3)), 0);

    // The first group proves that there are two clusters.
    ours.hosts[0].shutdown().expect("it stops");
    cluster.set_addresses(&theirs.addresses).expect("valid");
    for id in [1, 3] {
        let read = cluster.group(id).read(b"", Consistency::Linearizable);
        assert_other_cluster(outcome(read));
    }
    let theirs = theirs.cluster();
    assert_eq!([1, 2].map(|id| total(&theirs.group(id))), [0; 2]);
}

#[test]
fn the_client_of_a_single_group_does_not_go_to_a_restored_copy() {
    let original = Rig::serving(1, &ServeOptions::new(), echo, |it| it.cluster("orders"));
    assert_eq!(add(&original.client()), 1);
    let places = Places::new();
    let backup = places.dir.path().join("backup");
    let mut file = std::fs::File::create(&backup).expect("created");
    let exported = original.nodes[0].export_snapshot(&mut file);
    exported.expect("exported");
    let builder = || places.sole_initial_member().cluster("orders");
    builder().restore(&backup).expect("restored");
    let copy = builder().start(echo()).expect("it starts");
    let port = copy.serve("127.0.0.1:0", &ServeOptions::new());
    let port = port.expect("a free port");

    let client = original.client();
    assert_eq!(add(&client), 2);
    original.nodes[0].shutdown().expect("it stops");
    client.set_addresses([port.local_addr()]).expect("valid");
    assert_other_cluster(outcome(client.read(b"", Consistency::Linearizable)));
    // A hold, like a detour of the feed, has a connection of its own.
    assert_other_cluster(client.release_hold("reader"));
    let client = Client::new([port.local_addr()], &Options::new()).expect("a client");
    assert_eq!(add(&client), 2);
}

#[test]
fn a_stale_read_without_a_leader_chooses_the_cluster_too() {
    let ours = Rig::shards_of(2);
    let nodes = ours.open_on(0, &[0, 1]);
    assert_eq!(add(&ours.cluster().group(0)), 1);
    until("it has entries", || nodes[0].applied() > 0);
    ours.hosts[1].shutdown().expect("it stops");
    until("it knows no leader", || nodes[0].leader().is_none());
    let theirs = Rig::named_shards("staging", &[1], &ServeOptions::new());
    let _foreign = theirs.open_on(1, &[0]);

    let server = ours.hosts[0].serve("127.0.0.1:0", &ServeOptions::new(), |_| true);
    let server = server.expect("a free port");
    let cluster = Cluster::new([server.local_addr()], &Options::new()).expect("a client");
    outcome(cluster.group(0).read(b"", Consistency::Stale)).expect("it is answered");
    cluster.set_addresses(&theirs.addresses).expect("valid");
    assert_other_cluster(outcome(cluster.group(1).propose(b"+")));
}

#[test]
fn a_group_that_is_restored_or_created_again_stays_in_the_cluster() {
    let shards = Rig::shards_of(1);
    let theirs = Rig::named_shards("staging", &[1], &ServeOptions::new());
    let cluster = shards.cluster();
    let [old, source] = [&shards, &theirs].map(|it| it.open_on(1, &[0]).remove(0));
    assert_eq!(
        [&cluster, &theirs.cluster()].map(|it| add(&it.group(1))),
        [1, 1]
    );
    let backup = shards.file("backup");
    let mut file = std::fs::File::create(&backup).expect("created");
    source.export_snapshot(&mut file).expect("exported");
    let restored = shards
        .group_among(0, 2, &[0])
        .backup(&backup)
        .backup_of_group(1);
    let _restored = restored.start(echo()).expect("it opens");
    assert_eq!(add(&cluster.group(2)), 2);

    outcome(cluster.group(1).close()).expect("the session ends");
    old.shutdown().expect("it stops");
    shards.hosts[0].delete_group(1).expect("deleted");
    let _new = shards
        .group_among(0, 1, &[0])
        .generation(1)
        .start(echo())
        .expect("it opens");
    assert_eq!(add(&cluster.group(1)), 1);
}

#[test]
fn a_client_that_names_no_group_gets_group_0() {
    let shards = Rig::shards_of(1);
    let client = Client::new([shards.addresses[0]], &Options::new()).expect("a client");
    assert_eq!(
        outcome(client.propose(b"+")),
        Err(Error::UnknownGroup { group: 0 })
    );

    let _nodes = [shards.open_on(1, &[0]), shards.open_on(0, &[0])];
    until("the search has found it", || client.node().is_some());
    assert_eq!(add(&client), 1);
    let cluster = shards.cluster();
    assert_eq!(
        [0, 1].map(|id| count(cluster.group(id).propose(b"+"))),
        [2, 1]
    );
}

#[test]
fn a_cluster_reaches_the_group_of_a_node() {
    let service = Rig::serving_one(&ServeOptions::new());
    let cluster = Cluster::new(&service.addresses, &Options::new()).expect("a client");
    assert_eq!(count(cluster.group(0).propose(b"+")), 1);
    let other = outcome(cluster.group(1).propose(b"+"));
    assert_eq!(other, Err(Error::UnknownGroup { group: 1 }));
}

#[test]
fn the_port_of_a_host_has_its_guard_and_ends_with_the_host() {
    let keys = tempfile::tempdir().expect("a temporary directory");
    let guard = |digit: &str| {
        std::fs::write(keys.path().join(digit), digit.repeat(64)).expect("written");
        Guard::shared_key(keys.path().join(digit)).expect("a key")
    };
    let mut shards = Rig::shards([1], &ServeOptions::new().guard(guard("1")));
    let _nodes = shards.open_on(1, &[0]);
    let [right, wrong] = ["1", "2"].map(|digit| {
        Cluster::new(&shards.addresses, &Options::new().guard(guard(digit))).expect("a client")
    });
    assert_eq!(add(&right.group(1)), 1);
    let result = outcome(wrong.group(1).propose(b"+"));
    assert_matches!(&result, Err(Error::Refused(why)) if why.contains("key"));

    let session = right.group(1).session();
    for closing in right.close() {
        outcome(Ok(closing)).expect("the session ends");
    }
    assert_eq!(count(right.group(1).propose(b"+")), 2);
    assert_ne!(right.group(1).session(), session);

    let server = shards.servers.remove(0);
    let waiter = thread::spawn(|| server.wait());
    shards.hosts[0].shutdown().expect("it stops");
    until("the port has ended", || waiter.is_finished());
    let late = shards.hosts[0].serve("127.0.0.1:0", &ServeOptions::new(), |_| true);
    assert!(late.expect_err("refused").to_string().contains("shut down"));
}

#[test]
fn a_port_serves_the_groups_that_were_open_before_it() {
    let shards = Rig::shards_of(1);
    let _nodes = [shards.open_on(1, &[0]), shards.open_on(2, &[0])];
    let server = shards.hosts[0].serve("127.0.0.1:0", &ServeOptions::new(), |group| group == 2);
    let server = server.expect("a free port");
    let cluster = Cluster::new([server.local_addr()], &Options::new()).expect("a client");
    assert_eq!(count(cluster.group(2).propose(b"+")), 1);
    let hidden = outcome(cluster.group(1).propose(b"+"));
    assert_eq!(hidden, Err(Error::UnknownGroup { group: 1 }));
}

#[test]
fn a_hold_reaches_the_hosts_of_its_group_on_the_shared_connections() {
    let shards = Rig::shards(1..=3, &ServeOptions::new().max_hold_bytes(1 << 20));
    let [held, other] = [1, 2].map(|id| shards.open_on(id, &[1, 2]));
    let cluster = shards.cluster();
    let client = cluster.group(1);
    assert_eq!(add(&client), 1);
    until("all are members", || {
        held.iter().all(|it| it.fitness().is_ok())
    });
    client
        .hold_log("export", Position::at(1), 1 << 20)
        .expect("held");
    let counts = |nodes: &[Node]| Vec::from_iter(nodes.iter().map(|it| it.holds().len()));
    assert_eq!([counts(&held), counts(&other)], [[1, 1], [0, 0]]);
    assert_eq!(shards.connections(), [1, 1, 1]);
    client.release_hold("export").expect("released");
    assert_eq!(counts(&held), [0, 0]);
    let unknown = cluster.group(3).hold_log("export", Position::at(1), 1);
    assert_eq!(unknown, Err(Error::UnknownGroup { group: 3 }));
}

/// Emits the first byte of each command, in more outputs than fit one reply of the feed.
struct Flood;

impl StateMachine for Flood {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            let output = vec![entry.command[0]; 1 << 20];
            (0..5).for_each(|_| batch.emit(&output));
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

#[test]
fn a_long_batch_of_a_feed_is_not_served_for_the_same_position_of_another_group() {
    let shards = Rig::shards_of(1);
    let nodes = [1, 2].map(|id| {
        shards
            .group_among(0, id, &[0])
            .start(Flood)
            .expect("it opens")
    });
    let cluster = shards.cluster();
    for id in [1, 2] {
        let client = cluster.group(id.into());
        outcome(client.propose(&[id])).expect("applied");
        let mut feed = client.subscribe_at(Position::at(1)).outputs_only();
        let firsts = BTreeSet::from_iter(outputs(&mut feed, 5).iter().map(|output| output[0]));
        assert_eq!(firsts, [id].into());
    }
    drop(nodes);
}

#[test]
fn a_pipeline_sends_more_to_its_groups_than_the_socket_takes_and_closes_each() {
    const GROUPS: u32 = 4;
    const COMMANDS: u64 = 150;
    let shards = Rig::shards_of(1);
    let open = |id| {
        shards
            .group_among(0, id, &[0])
            .max_entry_bytes(32 << 10)
            .start(echo())
    };
    let _nodes = Vec::from_iter((0..GROUPS).map(|id| open(id).expect("it opens")));
    let proxy = Proxy::to(shards.addresses[0]);
    proxy.link().read_pause = Duration::from_millis(1);
    let mut pipeline = ClusterPipeline::new([proxy.addr], &Options::new()).expect("a client");
    let mut counts = [0; GROUPS as usize];
    let mut finish = |pipeline: &mut ClusterPipeline, mut open: usize| {
        while open > 0 {
            let answered = pipeline.poll(DEADLINE, |answer| {
                answer.result.expect("it succeeds");
                if let Some(count) = counts.get_mut(answer.tag as usize) {
                    *count += 1;
                    assert_eq!(answer.reply, u64::to_le_bytes(*count));
                }
            });
            assert!(answered > 0, "timed out");
            open -= answered;
        }
    };
    for group in (0..GROUPS)
        .cycle()
        .take((COMMANDS * u64::from(GROUPS)) as usize)
    {
        pipeline
            .propose(group, group.into(), &[b'.'; 16 << 10])
            .expect("room");
    }
    pipeline
        .read(2, u64::MAX, b"", Consistency::Linearizable)
        .expect("room");
    finish(&mut pipeline, (COMMANDS * u64::from(GROUPS)) as usize + 1);
    let session = pipeline.session(1);
    assert_eq!((pipeline.node(1), pipeline.node(GROUPS)), (Some(1), None));
    pipeline.close(1, u64::MAX);
    pipeline.propose(1, 1, b"+").expect("room");
    finish(&mut pipeline, 2);
    assert!(session.is_some() && pipeline.session(1) > session);
}

#[test]
fn an_idle_client_keeps_the_session_of_each_group() {
    let shards = Rig::shards_of(1);
    let nodes = [1, 2].map(|id| shards.open_on(id, &[0]).remove(0));
    let options = Options::new().keep_alive(Duration::from_millis(20));
    let cluster = Cluster::new(&shards.addresses, &options).expect("a client");
    assert_eq!([1, 2].map(|id| add(&cluster.group(id))), [1, 1]);
    for node in &nodes {
        let applied = node.applied();
        until("keep-alives arrive", || node.applied() > applied + 3);
    }
}
