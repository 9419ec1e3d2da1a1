//! The sessions of a typed service: only holders stay open while idle, and a retry gets its answer
//! after the session has expired.

use ringraft::ServeOptions;
use ringraft::sim::TestCluster;
use ringraft::typed::{self, App, Replica, machine};
use ringraft_client::{Client, Options};
use serde::{Deserialize, Serialize};
use test_support::proxy::Proxy;

use super::*;
use crate::api::on_disk::start_single;

/// A counter and a lock, whose sessions expire after `MS` milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Desk<const MS: u64> {
    count: u64,
    holder: Option<u64>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add,
    /// Asks for the session only if the lock is free.
    Acquire,
    Release,
}

impl<const MS: u64> App for Desk<MS> {
    type Command = Command;
    /// The count, or the session that has got the lock, or 0.
    type Reply = u64;
    type Query = ();
    type QueryReply = Self;
    type Event = ();

    const SESSION_TIMEOUT: Duration = Duration::from_millis(MS);

    fn apply(&mut self, command: Command, cx: &mut typed::Context<'_, Self>) -> u64 {
        match command {
            Command::Add => {
                self.count += 1;
                self.count
            }
            Command::Acquire if self.holder.is_none() => {
                self.holder = cx.session();
                self.holder.expect("a session")
            }
            Command::Acquire => 0,
            Command::Release => {
                self.holder.take_if(|holder| Some(*holder) == cx.session());
                cx.release_session();
                0
            }
        }
    }

    fn query(&self, (): ()) -> Self {
        self.clone()
    }

    fn end_session(&mut self, session: u64, _: &mut typed::Context<'_, Self>) {
        self.holder.take_if(|holder| *holder == session);
    }
}

type Slow = Desk<10_000>;
const TIMEOUT: Duration = Slow::SESSION_TIMEOUT;

fn cluster(seed: u64) -> TestCluster {
    TestCluster::new(seed, 3, || machine(Slow::default()))
}

/// The replicas of the leader and of the two followers, whose requests have no time limit.
fn replicas<A: App>(cluster: &mut TestCluster) -> [Replica<A>; 3] {
    let leader = cluster.leader().0;
    [2, 0, 1].map(|step| {
        let node = cluster.node(NodeId((leader + step) % 3 + 1));
        Replica::new(node.with_timeout(Duration::from_secs(3600)))
    })
}

fn id<A: App>(replica: &Replica<A>) -> NodeId {
    replica.node().status().id
}

fn propose<const MS: u64>(
    cluster: &mut TestCluster,
    replica: &Replica<Desk<MS>>,
    command: Command,
) -> u64 {
    let reply = cluster.block_on(replica.propose(&command));
    reply.expect("applied").value
}

fn state<const MS: u64>(cluster: &mut TestCluster, replica: &Replica<Desk<MS>>) -> Desk<MS> {
    let reply = cluster.block_on(replica.read(&(), Consistency::Linearizable));
    reply.expect("answered").value
}

/// Whether the log stops growing within a session timeout.
fn becomes_idle(cluster: &mut TestCluster, replica: &Replica<Slow>) -> bool {
    cluster.run_for(TIMEOUT);
    let applied = replica.node().applied();
    cluster.run_for(TIMEOUT * 2);
    replica.node().applied() == applied
}

#[test]
fn a_group_without_a_holder_writes_nothing_and_leaves_no_session() {
    let metrics = Arc::new(Mutex::new(Vec::new()));
    let of_nodes = metrics.clone();
    let start = move || {
        let machine = machine(Slow::default());
        of_nodes.lock().expect("no panic").push(machine.metrics());
        machine
    };
    let rest = |node: Builder| node.rest_after(Duration::from_secs(2));
    let mut cluster = TestCluster::configured(1, 3, start, rest);
    let replicas = replicas::<Slow>(&mut cluster);
    for round in 0..2 {
        for (count, replica) in (3 * round + 1..).zip(&replicas) {
            assert_eq!(propose(&mut cluster, replica, Command::Add), count);
        }
        assert!(becomes_idle(&mut cluster, &replicas[0]));
        assert!(replicas.iter().all(|it| it.node().status().resting));
        let metrics = metrics.lock().expect("no panic");
        assert!(metrics.iter().all(|it| it.status().sessions == 0));
    }
}

#[test]
fn an_idle_holder_keeps_its_lock_without_a_lease_until_it_releases_its_session() {
    let mut cluster = cluster(2);
    let [_, holder, _] = replicas::<Slow>(&mut cluster);
    let session = propose(&mut cluster, &holder, Command::Acquire);
    propose(&mut cluster, &holder, Command::Add);
    assert!(!becomes_idle(&mut cluster, &holder));
    assert_eq!(state(&mut cluster, &holder).holder, Some(session));

    let lease = holder.lease(session);
    propose(&mut cluster, &holder, Command::Release);
    assert!(!becomes_idle(&mut cluster, &holder), "it has a lease");
    assert!(!lease.remaining().is_zero());
    drop(lease);
    assert!(becomes_idle(&mut cluster, &holder));
    assert!(holder.lease(session).remaining().is_zero());
}

#[test]
fn a_lost_holder_ends_after_the_timeout_although_its_waiter_is_idle() {
    let mut cluster = cluster(3);
    let [holder, waiter, _] = replicas::<Slow>(&mut cluster);
    let session = propose(&mut cluster, &holder, Command::Acquire);
    assert_eq!(propose(&mut cluster, &waiter, Command::Acquire), 0);
    cluster.run_for(TIMEOUT * 2);
    propose(&mut cluster, &holder, Command::Add);
    cluster.kill(id(&holder));
    cluster.run_for(TIMEOUT * 9 / 10);
    assert_eq!(state(&mut cluster, &waiter).holder, Some(session));
    cluster.run_for(TIMEOUT * 3 / 10);
    assert_eq!(state(&mut cluster, &waiter).holder, None);
    assert!(becomes_idle(&mut cluster, &waiter));
}

#[test]
fn a_session_without_a_lock_is_no_holder_after_a_snapshot() {
    let mut cluster = cluster(5);
    let [leader, writer, other] = replicas::<Slow>(&mut cluster);
    cluster.disconnect(id(&other));
    propose(&mut cluster, &writer, Command::Add);
    let taken = leader.node().snapshot().expect("taken");
    cluster.block_on(taken).expect("written");
    // The third node lacks the last entry, so only the restored one can lead.
    let (restored, lost, behind) = (id(&leader), id(&writer), id(&other));
    cluster.kill(lost);
    cluster.kill(restored);
    cluster.restart(restored);
    cluster.reconnect(behind);
    assert_eq!(cluster.leader(), restored);
    let leader = Replica::<Slow>::new(cluster.node(restored));
    assert_eq!(state(&mut cluster, &leader).count, 1);
    // A lost holder would make the leader write the entry that expires it.
    cluster.run_for(Duration::from_secs(1));
    let applied = leader.node().applied();
    cluster.run_for(TIMEOUT * 3);
    assert_eq!(leader.node().applied(), applied);
}

#[test]
fn a_holder_keeps_a_lock_that_its_node_has_got_only_in_a_snapshot() {
    type Slower = Desk<30_000>;
    let start = || machine(Slower::default());
    let options = |node: Builder| {
        node.snapshot_every_entries(100)
            .trailing_entries(0)
            .segment_bytes(64 << 10)
            .max_entry_bytes(4096)
    };
    let mut cluster = TestCluster::configured(4, 3, start, options);
    let [leader, holder, other] = replicas::<Slower>(&mut cluster);
    propose(&mut cluster, &holder, Command::Add);
    cluster.cut_one_way(id(&leader), id(&holder));
    let asking = holder.clone();
    let grant = cluster.spawn(async move { asking.propose(&Command::Acquire).await });
    cluster.run_for(Duration::from_millis(100));
    // The connections close, with the appends in them.
    cluster.disconnect(id(&holder));
    cluster.run_for(Duration::from_secs(10));
    for _ in 0..1500 {
        propose(&mut cluster, &leader, Command::Add);
    }
    let session = state(&mut cluster, &other).holder.expect("it is granted");
    cluster.restore_link(id(&leader), id(&holder));
    cluster.reconnect(id(&holder));
    let grant = cluster.block_on(grant).expect("it runs");
    assert_eq!(grant.expect("applied").value, session);
    assert!(holder.node().status().snapshot.restored > 0);
    cluster.run_for(Slower::SESSION_TIMEOUT);
    assert_eq!(state(&mut cluster, &other).holder, Some(session));
}

#[test]
fn commands_count_once_through_an_outage_that_expires_their_session() {
    let cases = [Duration::ZERO, TIMEOUT * 2].into_iter();
    for (idle, are_applied) in cases.flat_map(|idle| [(idle, true), (idle, false)]) {
        let mut cluster = cluster(5);
        let [leader, replica, other] = replicas::<Slow>(&mut cluster);
        propose(&mut cluster, &replica, Command::Add);
        cluster.run_for(idle);
        if are_applied {
            cluster.cut_one_way(id(&leader), id(&replica));
        } else {
            cluster.cut_one_way(id(&replica), id(&leader));
        }
        let tasks = [(); 20].map(|()| {
            let replica = replica.clone();
            cluster.spawn(async move { replica.propose(&Command::Add).await })
        });
        cluster.run_for(Duration::from_millis(100));
        let applied = if are_applied && idle.is_zero() { 20 } else { 0 };
        assert_eq!(state(&mut cluster, &other).count, 1 + applied);
        (1..=3).for_each(|id| cluster.disconnect(NodeId(id)));
        cluster.run_for(TIMEOUT * 2);
        cluster.restore_link(id(&leader), id(&replica));
        (1..=3).for_each(|id| cluster.reconnect(NodeId(id)));
        let replies = tasks.map(|task| cluster.block_on(task).expect("it runs"));
        let mut counts = replies.map(|reply| reply.expect("the outcome is known").value);
        counts.sort_unstable();
        assert!(counts.into_iter().eq(2..=21), "{counts:?}");
        assert_eq!(state(&mut cluster, &other).count, 21);
    }
}

/// For the tests in real time.
type Quick = Desk<1500>;

fn send(client: &Client, command: &Command) -> ringraft_client::Pending {
    let command = typed::encode_command::<Quick>(command).expect("encoded");
    client.propose(&command).expect("queued")
}

fn value(pending: ringraft_client::Pending) -> u64 {
    typed::decode(&pending.wait().expect("answered").bytes).expect("a number")
}

#[test]
fn a_client_closes_its_idle_session_unless_it_is_a_holder() {
    let (places, machine) = (Places::new(), machine(Quick::default()));
    let metrics = machine.metrics();
    let node = start_single(&places, machine).expect("it starts");
    let server = node.serve("127.0.0.1:0", &ServeOptions::new());
    let server = server.expect("a free port");
    let options = Options::new().timeout(crate::DEADLINE);
    let [holder, idler] =
        [(); 2].map(|()| Client::new([server.local_addr()], &options).expect("a client"));
    let session = value(send(&holder, &Command::Acquire));
    for count in 1..=2 {
        assert_eq!(value(send(&idler, &Command::Add)), count);
        until("one session is left", || metrics.status().sessions == 1);
    }
    let state = block_on(Replica::<Quick>::new(node).read(&(), Consistency::Stale));
    assert_eq!(state.expect("answered").value.holder, Some(session));
    value(send(&holder, &Command::Release));
    until("no session is left", || metrics.status().sessions == 0);
    assert_eq!(metrics.status().evicted, 0);
}

#[test]
fn a_client_learns_the_outcome_of_its_commands_after_its_session_has_expired() {
    /// No other frame has the bytes of the counts after this one.
    const FIRST: u64 = 0x7172_7374_7576_7700;
    let desk = Quick {
        count: FIRST,
        holder: None,
    };
    let (places, machine) = (Places::new(), machine(desk));
    let metrics = machine.metrics();
    let node = start_single(&places, machine).expect("it starts");
    let server = node.serve("127.0.0.1:0", &ServeOptions::new());
    let server = server.expect("a free port");
    let address = server.local_addr();
    let (proxy, (_silent, nowhere)) = (Proxy::to(address), listen());
    let options = Options::new().timeout(crate::DEADLINE);
    let options = options.connection_timeout(Duration::from_millis(500));
    let [loses_reply, loses_request, holder, idler] =
        [(); 4].map(|()| Client::new([proxy.addr], &options).expect("a client"));
    let clients = [&loses_reply, &loses_request, &holder, &idler];
    for client in clients {
        value(send(client, &Command::Release));
    }
    value(send(&holder, &Command::Acquire));

    // Each client keeps its connection until the proxy ends it, and then reaches no node.
    for client in clients {
        client.set_addresses([&nowhere]).expect("valid");
    }
    let lose = |client, bytes: &[u8], count| {
        proxy.link().loses = Some(bytes.into());
        let pending = Vec::from_iter((0..count).map(|_| send(client, &Command::Add)));
        until("the bytes are lost", || proxy.link().loses.is_none());
        pending
    };
    let request = typed::encode_command::<Quick>(&Command::Add).expect("encoded");
    let applied = lose(&loses_reply, &FIRST.to_be_bytes()[..7], 10);
    let unapplied = lose(&loses_request, &request, 10);
    let of_holder = lose(&holder, &request, 1).remove(0);
    drop(proxy);
    until("the sessions have ended", || metrics.status().sessions == 0);

    for client in clients {
        client.set_addresses([address]).expect("valid");
    }
    let counts = [applied, unapplied].map(|all| Vec::from_iter(all.into_iter().map(value)));
    assert!(counts.iter().all(|it| it.is_sorted()), "{counts:?}");
    let mut counts = counts.concat();
    counts.sort_unstable();
    assert!(counts.into_iter().eq(FIRST + 1..=FIRST + 20));
    let expired = ringraft_client::Error::Expired { in_doubt: false };
    assert_eq!(of_holder.wait().err(), Some(expired), "it had the lock");
    assert_eq!(value(send(&idler, &Command::Add)), FIRST + 21);
}
