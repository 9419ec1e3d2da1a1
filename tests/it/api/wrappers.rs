//! State machines around other ones: those that implement `Wrapper`, and hand-written ones.

use std::io::{Read, Write};

use ringraft::CapturedState;
use ringraft::error::ProposeError;
use ringraft::machine::{
    Checkpoint, CheckpointFlush, CommandFilter, DurableState, Service, SessionEnd, TestLog, Wrapper,
};
use ringraft::offline::{BackupOrigin, write_backup};
use ringraft::session::{Request, Session, SessionLimits, Sessions};
use ringraft::sim::TestCluster;
use ringraft::typed::{self, App, Replica};
use serde::{Deserialize, Serialize};

use super::*;

/// Each command takes the lock for its session.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Lock {
    holder: Option<u64>,
}

impl App for Lock {
    type Command = ();
    type Reply = u64;
    type Query = ();
    type QueryReply = Option<u64>;
    type Event = ();

    const VERSION: u16 = 1;

    fn apply(&mut self, (): (), cx: &mut typed::Context<'_, Self>) -> u64 {
        *self.holder.get_or_insert(cx.session().expect("it has one"))
    }

    fn query(&self, (): ()) -> Option<u64> {
        self.holder
    }

    fn end_session(&mut self, session: u64, _: &mut typed::Context<'_, Self>) {
        self.holder.take_if(|holder| *holder == session);
    }
}

fn lock() -> typed::Machine<Lock> {
    typed::Machine::new(Lock::default())
}

fn in_sessions<M: StateMachine>(machine: M) -> Sessions<M> {
    let limits = SessionLimits::default().with_leases(Duration::from_secs(10));
    Sessions::new(machine, limits)
}

/// Stores snapshots with all their bits inverted.
struct Inverted<M>(M);

fn invert(bytes: Vec<u8>) -> Vec<u8> {
    bytes.into_iter().map(|byte| !byte).collect()
}

impl<M: StateMachine> Wrapper for Inverted<M> {
    type Inner = M;

    fn inner(&self) -> &M {
        &self.0
    }

    fn inner_mut(&mut self) -> &mut M {
        &mut self.0
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let state = self.0.snapshot()?;
        Ok(Box::new(|to: &mut dyn Write| {
            let mut bytes = Vec::new();
            state(&mut bytes)?;
            to.write_all(&invert(bytes))
        }))
    }

    fn restore(
        &mut self,
        from: &mut dyn Read,
        restore_inner: impl FnOnce(&mut M, &mut dyn Read) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        restore_inner(&mut self.0, &mut &invert(bytes)[..])
    }
}

/// A hand-written wrapper that acts as if it lacked the named methods.
struct ByHand<M>(M, &'static str);

impl<M> ByHand<M> {
    fn forward<T: Default>(&self, method: &str, call: impl FnOnce() -> T) -> T {
        if self.1.contains(method) {
            return T::default();
        }
        call()
    }
}

impl<M: StateMachine> StateMachine for ByHand<M> {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.0.apply(batch)
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        self.0.query(query, reply);
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.0.durable().filter(|_| !self.1.contains("durable"))
    }

    fn settings(&self) -> Vec<Vec<u8>> {
        self.forward("settings", || self.0.settings())
    }

    fn housekeeping(&self) -> Vec<Vec<u8>> {
        self.forward("housekeeping", || self.0.housekeeping())
    }

    fn service(&self) -> Service {
        self.forward("service", || self.0.service())
    }

    fn newest_version(&self) -> u16 {
        self.forward("newest_version", || self.0.newest_version())
    }

    fn version_in_force(&self) -> u16 {
        self.forward("version_in_force", || self.0.version_in_force())
    }

    fn upgrade(&mut self, to: u16, at: Index) -> io::Result<()> {
        if self.1.contains("upgrade") {
            return Ok(());
        }
        self.0.upgrade(to, at)
    }

    fn command_filter(&self) -> Option<CommandFilter> {
        self.forward("command_filter", || self.0.command_filter())
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        if !self.1.contains("end_session") {
            self.0.end_session(end);
        }
    }
}

/// Has housekeeping and a state on disk, and keeps the snapshot that it migrates.
#[derive(Default)]
struct Stored {
    migrated: Option<(u16, Vec<u8>)>,
}

impl StateMachine for Stored {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn housekeeping(&self) -> Vec<Vec<u8>> {
        vec![b"address".into()]
    }

    fn migrate(&mut self, version: u16, from: &mut dyn Read) -> io::Result<()> {
        let (_, bytes) = self.migrated.insert((version, Vec::new()));
        from.read_to_end(bytes).map(drop)
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }
}

impl DurableState for Stored {
    fn save_checkpoint(&mut self, _: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        Ok(None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        Ok(None)
    }
}

/// Takes the lock, restarts the node from a snapshot, and lets the session expire.
fn assert_lock_works<M: StateMachine>(machine: impl Fn() -> M + Send + Sync + 'static) {
    let (mut cluster, id) = (TestCluster::new(1, 1, machine), NodeId(1));
    let holder = |cluster: &mut TestCluster, replica: &Replica<Lock>| {
        let read = cluster.block_on(replica.read(&(), Consistency::Linearizable));
        read.expect("answered").value
    };
    let node = cluster.node(id);
    let replica = Replica::<Lock>::new(node.clone());
    let session = cluster.block_on(replica.propose(&())).expect("applied");
    assert_eq!(node.version_in_force(), 1);
    let snapshot = cluster.block_on(node.snapshot().expect("taken"));
    snapshot.expect("written");
    cluster.kill(id);
    cluster.restart(id);
    let replica = Replica::new(cluster.node(id));
    assert_eq!(holder(&mut cluster, &replica), Some(session.value));
    cluster.run_for(Duration::from_secs(60));
    let next = cluster.block_on(replica.propose(&())).expect("applied");
    assert_ne!(next.value, session.value, "the lock was released");
}

#[test]
fn a_wrapper_works_inside_sessions_and_around_them() {
    assert_lock_works(|| in_sessions(Inverted(lock())));
    assert_lock_works(|| Inverted(typed::machine(Lock::default())));
}

#[test]
fn a_complete_hand_written_wrapper_works() {
    assert_lock_works(|| in_sessions(ByHand(lock(), "")));
    assert_lock_works(|| ByHand(typed::machine(Lock::default()), ""));
}

#[test]
fn the_node_sees_the_sessions_behind_a_wrapper() {
    let mut cluster = TestCluster::new(1, 1, || Inverted(typed::machine(Lock::default())));
    let node = cluster.node(NodeId(1));
    let bare = node.propose(b"x").map(drop);
    assert_eq!(bare, Err(ProposeError::Unframed));
    let replica = Replica::<Lock>::new(node.clone());
    let session = cluster.block_on(replica.propose(&())).expect("applied");
    let work = cluster.block_on(replica.lease(session.value).while_valid(async {}));
    assert_eq!(work, Ok(()));
}

#[test]
fn a_wrapper_that_reads_snapshots_also_reads_those_to_migrate() {
    let mut machine = Inverted(Stored::default());
    StateMachine::migrate(&mut machine, 3, &mut &[!7][..]).expect("migrated");
    assert_eq!(machine.0.migrated, Some((3, vec![7])));
}

#[track_caller]
fn assert_names(error: impl ToString, method: &str) {
    let error = error.to_string();
    assert!(
        error.contains(method) && error.contains("machine::Wrapper"),
        "{error}"
    );
}

#[test]
fn an_incomplete_wrapper_is_refused_before_the_directory_records_it() {
    fn assert_refused<M: StateMachine>(places: &Places, machine: impl Fn() -> M, method: &str) {
        let start = places.sole_initial_member().start(machine());
        assert_names(start.expect_err("refused"), method);
        assert_names(TestLog::start(&mut machine()).expect_err("refused"), method);
        let backup = write_backup(&mut machine(), BackupOrigin::new(0), &mut io::sink());
        assert_names(backup.expect_err("refused"), method);
    }
    let places = Places::new();
    for method in ["command_filter", "newest_version"] {
        assert_refused(&places, || in_sessions(ByHand(lock(), method)), method);
        assert_refused(&places, || ByHand(in_sessions(lock()), method), method);
    }
    for method in ["settings", "housekeeping"] {
        let machine = || ByHand(in_sessions(Stored::default()), method);
        assert_refused(&places, machine, method);
    }
    let corrected = Inverted(in_sessions(lock()));
    let node = places.sole_initial_member().start(corrected);
    node.expect("it starts").shutdown().expect("it ends");
}

#[test]
fn a_wrapper_that_hides_a_machine_from_the_start_is_refused_at_its_first_batch() {
    let all = "service settings newest_version command_filter";
    let places = Places::new();
    let node = places
        .sole_initial_member()
        .start(in_sessions(ByHand(lock(), all)))
        .expect("it starts");
    let fault = node.stopped().wait(DEADLINE).expect("it stops");
    assert_names(fault.expect("a fault"), "newest_version");
    assert_eq!(node.applied(), 0);

    let mut plain = Vec::new();
    Request::Plain.encode(&mut plain);
    for (lacks, method) in [
        ("service settings newest_version", "settings"),
        ("durable", "durable"),
    ] {
        let mut machine = ByHand(in_sessions(Stored::default()), lacks);
        let mut log = TestLog::start(&mut machine).expect("it starts");
        let error = log.apply(&mut machine, [&plain]).expect_err("refused");
        assert_names(error, method);
    }
}

#[test]
fn a_wrapper_that_hides_the_switch_of_versions_is_refused_there() {
    for method in ["version_in_force", "upgrade"] {
        let start = TestLog::start(&mut ByHand(lock(), method));
        assert_names(start.expect_err("refused"), method);
    }
}

#[test]
fn a_wrapper_that_hides_the_end_of_a_session_stops_its_node_there() {
    let places = Places::new();
    let node = places
        .sole_initial_member()
        .start(in_sessions(ByHand(lock(), "end_session")))
        .expect("it starts");
    let session = Session::open([node.clone()], DEADLINE);
    session.expect("opened").close().ok(); // The node may stop before it answers.
    let fault = node.stopped().wait(DEADLINE).expect("it stops");
    assert_names(fault.expect("a fault"), "end_session");
}
