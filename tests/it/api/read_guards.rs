//! Reads that the caller runs beside `apply`.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use ringraft::session::{Request, Session, SessionLimits, Sessions};
use ringraft::sim::TestCluster;

use super::on_disk::{Tally, short_log};
use super::*;

/// Counts commands, and shows the count only in `publish_view`.
#[derive(Clone, Default)]
struct Publishes {
    count: u64,
    view: Arc<AtomicU64>,
    calls: Arc<AtomicU64>,
    gate: Journal,
}

impl StateMachine for Publishes {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut gated = Machine::new(&self.gate);
        gated.apply(batch)?;
        self.count += gated.count;
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {
        unreachable!("a guard asks nothing");
    }

    fn publish_view(&mut self) -> io::Result<()> {
        std::thread::sleep(Duration::from_millis(1)); // The clone of a large state.
        self.view.store(self.count, SeqCst);
        self.calls.fetch_add(1, SeqCst);
        Ok(())
    }
}

#[test]
fn a_guard_of_any_consistency_sees_the_last_write_and_holds_up_none() {
    let (places, machine) = (Places::new(), Publishes::default());
    let wrapped = Sessions::new(machine.clone(), SessionLimits::default());
    let node = places
        .sole_initial_member()
        .start(wrapped)
        .expect("it starts");
    let mut session = Session::open([node.clone()], DEADLINE).expect("opened");
    let bounded = Consistency::BoundedStaleness {
        max_age: Duration::ZERO,
        max_lag: 0,
    };
    let all = [
        Consistency::Linearizable,
        Consistency::Lease,
        bounded,
        Consistency::Stale,
        Consistency::Log,
    ];
    let mut held = Vec::new();
    for (count, how) in (1..).zip(all) {
        session.propose(b"x").expect("applied");
        let calls = machine.calls.load(SeqCst);
        held.push(node.read_guard(how).and_then(answer).expect("granted"));
        held.push(node.read_guard(how).and_then(block_on).expect("granted"));
        assert_eq!(
            [&machine.view, &machine.calls].map(|it| it.load(SeqCst)),
            [count, calls]
        );
    }
    node.shutdown().expect("it waits for no guard");
    assert!(held.iter().all(|guard| !guard.blocks_restore()));
}

#[test]
fn the_last_view_is_granted_during_a_long_command_and_without_capacity_for_requests() {
    let (places, machine) = (Places::new(), Publishes::default());
    let node = places
        .sole_initial_member()
        .start(machine.clone())
        .expect("it starts");
    commit(&node, b"x");
    let guard = until_some("the first view", || node.try_read_guard());
    assert_eq!(guard.index(), node.applied());

    let index = commit(&node, b"x").index;
    until("it is applied", || node.applied() == index);
    let gate = machine.gate.shut();
    let backlog = Vec::from_iter((0..2000).map_while(|_| node.propose(b"x").ok()));
    gate.until_apply_blocks();
    assert_eq!(
        node.read_guard(Consistency::Stale).err(),
        Some(ReadError::Busy)
    );
    let guard = node.try_read_guard().expect("it waits for nothing");
    assert_eq!((guard.index(), machine.view.load(SeqCst)), (index, 2));
    assert!(node.with_max_lag(0).try_read_guard().is_none());
    gate.open();
    drop(backlog);
    node.shutdown().expect("it ends");
    assert!(node.try_read_guard().is_none());
}

#[test]
fn a_caller_with_a_reply_finds_its_write_in_the_last_view() {
    let (places, machine) = (Places::new(), Publishes::default());
    let builder = places.sole_initial_member();
    let node = builder.start(machine.clone()).expect("it starts");
    for written in 1..=500 {
        let index = commit(&node, b"x").index;
        let guard = node.try_read_guard().expect("it waits for nothing");
        assert_eq!(machine.view.load(SeqCst), written);
        assert!(guard.index() >= index);
    }
}

/// Shows its count at the end of each batch, like a database that commits there, and has no
/// `publish_view`. The command `long` waits at the gate.
#[derive(Clone, Default)]
struct Commits {
    view: Arc<AtomicU64>,
    gate: Journal,
}

impl StateMachine for Commits {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        let mut count = 0;
        while let Some((entry, _)) = batch.next() {
            count += 1;
            if entry.command == b"long" {
                self.gate.pass();
            }
        }
        self.view.fetch_add(count, SeqCst);
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
}

/// Forwards `publish_view` to a state machine without views, and then publishes its own.
struct Wrapper(Commits, Arc<AtomicU64>);

impl StateMachine for Wrapper {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.0.apply(batch)
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn publish_view(&mut self) -> io::Result<()> {
        self.0.publish_view()?;
        self.1.store(self.0.view.load(SeqCst), SeqCst);
        Ok(())
    }
}

/// A node that is in a long command, which follows a short one in its batch.
struct InLongCommand {
    gate: Gate,
    node: Node,
    machine: Commits,
    is_short_answered: bool,
    _places: Places,
}

impl InLongCommand {
    /// A busy machine can make the first command slow. The next batches then have one entry each,
    /// so this begins anew until both commands share one.
    fn new(prefix: &[u8], start: impl Fn(Builder, Commits) -> Node) -> Self {
        let commands = [&b"x"[..], b"long"].map(|command| [prefix, command].concat());
        let tagged = Vec::from_iter((0..).zip(commands.iter().map(Vec::as_slice)));
        until_some("two commands share a batch", || {
            let (places, machine) = (Places::new(), Commits::default());
            let node = start(places.sole_initial_member(), machine.clone());
            commit(&node, &commands[0]);
            let gate = machine.gate.shut();
            let mut queue = node.completion_queue(|| ()).expect("opened");
            assert_eq!(node.propose_many_to(queue.id(), &tagged), Ok(2));
            gate.until_apply_blocks();
            // The view counts the commands of the batches that have ended.
            let is_one_batch = machine.view.load(SeqCst) == 1;
            let case = Self {
                is_short_answered: queue.drain(2, |_| ()) > 0,
                gate,
                node,
                machine,
                _places: places,
            };
            is_one_batch.then_some(case)
        })
    }
}

#[test]
fn the_first_stale_read_after_a_start_does_not_wait_for_a_long_command() {
    for has_views in [false, true] {
        let (places, machine) = (Places::new(), Commits::default());
        let view = if has_views {
            Arc::default()
        } else {
            machine.view.clone()
        };
        let start = || {
            let (builder, machine) = (places.sole_initial_member(), machine.clone());
            machine.view.store(0, SeqCst);
            let node = if has_views {
                builder.start(Wrapper(machine, view.clone()))
            } else {
                builder.start(machine)
            };
            node.expect("it starts")
        };
        let node = start();
        let index = commit(&node, b"x").index;
        until("it is applied", || node.applied() == index);
        let gate = machine.gate.shut();
        let long = node.propose(b"long").expect("taken");
        gate.until_apply_blocks();
        let guard = node.try_read_guard().expect("it waits for nothing");
        assert_eq!((guard.index(), view.load(SeqCst)), (index, 1));
        gate.open();
        answer(long).expect("applied");
        node.shutdown().expect("it ends");

        let gate = machine.gate.shut();
        let node = start();
        assert!(node.try_read_guard().is_some(), "the replay is long");
        gate.open();
    }
}

#[test]
fn replies_wait_for_their_batch_only_if_somebody_needs_views() {
    let mut plain = Vec::new();
    Request::Plain.encode(&mut plain);
    let case = InLongCommand::new(&plain, |builder, machine| {
        let wrapped = Sessions::new(machine, SessionLimits::default());
        builder.start(wrapped).expect("it starts").framed()
    });
    assert!(case.is_short_answered);
    let early = case.node.try_read_guard();
    assert!(early.is_none(), "the view lacks the write");
    case.gate.open();
    let guard = case.node.read_guard(Consistency::Stale).and_then(answer);
    assert_eq!((guard.is_ok(), case.machine.view.load(SeqCst)), (true, 3));

    let case = InLongCommand::new(&[], |builder, machine| {
        let node = builder.start(machine).expect("it starts");
        assert!(node.try_read_guard().is_some());
        node
    });
    assert!(!case.is_short_answered);
    assert!(case.node.try_read_guard().is_some());
    case.gate.open();

    let case = InLongCommand::new(&[], |builder, machine| {
        let wrapper = Wrapper(machine, Arc::default());
        builder.start(wrapper).expect("it starts")
    });
    assert!(!case.is_short_answered);
    assert!(case.node.try_read_guard().is_some(), "also the first call");
}

/// Overrides nothing.
struct Forwards<M>(M);

impl<M: StateMachine> ringraft::machine::Wrapper for Forwards<M> {
    type Inner = M;

    fn inner(&self) -> &M {
        &self.0
    }

    fn inner_mut(&mut self) -> &mut M {
        &mut self.0
    }
}

#[test]
fn replies_wait_behind_a_wrapper_only_if_the_inner_machine_has_views() {
    let case = InLongCommand::new(&[], |builder, machine| {
        let wrapper = Forwards(Forwards(machine));
        builder.start(wrapper).expect("it starts")
    });
    assert!(case.is_short_answered);
    case.gate.open();

    let case = InLongCommand::new(&[], |builder, machine| {
        let wrapper = Forwards(Wrapper(machine, Arc::default()));
        builder.start(wrapper).expect("it starts")
    });
    assert!(!case.is_short_answered);
}

#[test]
fn a_restore_waits_for_a_guard_and_says_so() {
    let mut cluster = TestCluster::configured(1, 3, Tally::default, short_log);
    let leader = cluster.leader();
    let behind = NodeId(leader.0 % 3 + 1);
    cluster.run_for(Duration::from_secs(5));
    let (leader, node) = (cluster.node(leader), cluster.node(behind));
    let ask = |how| node.read_guard(how).expect("taken");
    let guard = cluster
        .block_on(ask(Consistency::Linearizable))
        .expect("granted");
    let uncollected = ask(Consistency::Stale);
    let immediate = node.try_read_guard().expect("a view is published");
    cluster.disconnect(behind);
    cluster.run_for(Duration::from_secs(30));
    for _ in 0..3 {
        for _ in 0..24 {
            cluster
                .block_on(leader.propose(&[0; 8000]).expect("taken"))
                .expect("applied");
        }
        cluster
            .block_on(leader.snapshot().expect("taken"))
            .expect("written");
    }
    cluster.run_for(Duration::from_secs(5));
    assert!(!guard.blocks_restore());
    cluster.reconnect(behind);
    cluster.run_for(Duration::from_secs(30));

    let status = node.status();
    assert_eq!(
        (status.snapshot.restored, status.applied),
        (0, guard.index())
    );
    assert!(guard.blocks_restore() && node.fitness().is_err());
    let alarm = status.snapshot.error.expect("it says so");
    assert!(alarm.contains("read guards, now 2"), "{alarm}");
    let refused = cluster.block_on(ask(Consistency::Stale));
    assert_eq!(refused.err(), Some(ReadError::InstallingSnapshot));

    assert!(immediate.blocks_restore() && node.try_read_guard().is_none());

    drop((guard, immediate));
    cluster.run_for(Duration::from_secs(5));
    let immediate = node
        .try_read_guard()
        .expect("the restored view is published");
    assert_eq!(immediate.index(), leader.applied());
    let guard = cluster
        .block_on(ask(Consistency::Linearizable))
        .expect("granted");
    assert_eq!(guard.index(), leader.applied());
    let snapshot = node.status().snapshot;
    assert_eq!((snapshot.restored, snapshot.error), (1, None));
    let refused = cluster.block_on(uncollected);
    assert_eq!(
        refused.err(),
        Some(ReadError::InstallingSnapshot),
        "its view is gone"
    );
}
