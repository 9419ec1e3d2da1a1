//! What follows when each call of a state machine returns an error or panics, and that each
//! captured state is called.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use ringraft::CapturedState;
use ringraft::error::{Fault, ShutdownError, StateMachineError, StateMachineFailure};
use ringraft::machine::{
    Checkpoint, CheckpointFlush, DurableState, Service, SessionEnd, StateDigest,
};
use ringraft::offline::{BackupOrigin, write_backup};
use ringraft::session::{Session, SessionLimits, Sessions};

use super::*;

/// The failure of one method, and the calls that a test counts.
#[derive(Default)]
struct Plan {
    method: &'static str,
    panics: bool,
    has_failed: AtomicBool,
    /// Calls that can change the state, after the failure.
    later_calls: AtomicU32,
    /// Captured states that were not called yet.
    uncalled: AtomicU32,
}

impl Plan {
    fn new(method: &'static str, panics: bool) -> Arc<Self> {
        Arc::new(Self {
            method,
            panics,
            ..Self::default()
        })
    }

    fn pass(&self, method: &str) -> io::Result<()> {
        if method != self.method {
            return Ok(());
        }
        self.has_failed.store(true, SeqCst);
        assert!(!self.panics, "as planned");
        Err(io::Error::other("as planned"))
    }
}

/// A state on disk with all methods, and without content.
#[derive(Default)]
struct Faulty {
    plan: Arc<Plan>,
    version: u16,
    snapshot_version: u16,
    /// The state was restored, so a checkpoint belongs to the start.
    is_restoring: bool,
    has_view: bool,
}

impl Faulty {
    fn new(plan: &Arc<Plan>) -> Self {
        let mut machine = Self::default();
        machine.plan = plan.clone();
        machine
    }

    fn change(&mut self, method: &str) -> io::Result<()> {
        // A checkpoint's flush runs beside the other calls. Only the next checkpoint waits for it.
        let is_ordered = self.plan.method != "flush" || method == "save_checkpoint";
        let is_late = is_ordered && self.plan.has_failed.load(SeqCst);
        self.plan.later_calls.fetch_add(is_late.into(), SeqCst);
        self.plan.pass(method)
    }

    fn tell<T>(&self, method: &str, value: T) -> T {
        self.plan
            .pass(method)
            .map(|()| value)
            .expect("it can only panic")
    }
}

impl StateMachine for Faulty {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            self.change("apply")?;
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {
        self.tell("query", ());
    }

    fn publish_view(&mut self) -> io::Result<()> {
        let is_first = !std::mem::replace(&mut self.has_view, true);
        self.change(if is_first {
            "first view"
        } else {
            "publish_view"
        })
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        self.change("snapshot")?;
        let plan = self.plan.clone();
        plan.uncalled.fetch_add(1, SeqCst);
        Ok(Box::new(move |to| {
            plan.uncalled.fetch_sub(1, SeqCst);
            plan.pass("captured state")?;
            to.write_all(b"state")
        }))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        self.is_restoring = true;
        self.change("restore")
    }

    fn migrate(&mut self, _: u16, _: &mut dyn io::Read) -> io::Result<()> {
        self.change("migrate")
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.tell("durable", ());
        Some(self)
    }

    fn open(&mut self) -> io::Result<Index> {
        self.change("open").map(|()| 0)
    }

    fn digest(&self) -> io::Result<StateDigest> {
        self.plan.pass("digest")?;
        let (version, value) = (1, 0);
        Ok(StateDigest { version, value })
    }

    fn settings(&self) -> Vec<Vec<u8>> {
        self.tell("settings", Vec::new())
    }

    fn housekeeping(&self) -> Vec<Vec<u8>> {
        self.tell("housekeeping", Vec::new())
    }

    fn service(&self) -> Service {
        let (name, version) = ("faulty", self.snapshot_version);
        self.tell("service", Service { name, version })
    }

    fn newest_version(&self) -> u16 {
        self.tell("newest_version", 1)
    }

    fn version_in_force(&self) -> u16 {
        self.tell("version_in_force", self.version)
    }

    fn upgrade(&mut self, to: u16, _: Index) -> io::Result<()> {
        self.version = to;
        self.change("upgrade")
    }

    fn new_term(&mut self, _: Term, _: Index, _: u64) {
        self.change("new_term").expect("it can only panic");
    }

    fn end_session(&mut self, _: &mut SessionEnd<'_>) {
        self.change("end_session").expect("it can only panic");
    }

    fn leader_start(&mut self, _: Term) {
        self.change("leader_start").expect("it can only panic");
    }

    fn leader_stop(&mut self, _: Term) {
        self.change("leader_stop").expect("it can only panic");
    }
}

impl DurableState for Faulty {
    fn save_checkpoint(&mut self, _: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let [call, flush] = if std::mem::take(&mut self.is_restoring) {
            ["checkpoint of a restore", "flush of a restore"]
        } else {
            ["save_checkpoint", "flush"]
        };
        self.change(call)?;
        let plan = self.plan.clone();
        Ok(Some(Box::new(move || plan.pass(flush))))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        self.change("load_checkpoint").map(|()| None)
    }

    fn save_changes(&mut self, _: Index, _: &[u8]) -> io::Result<()> {
        self.change("save_changes")
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        self.change("load_changes").map(|()| Some(Vec::new()))
    }
}

impl Drop for Faulty {
    fn drop(&mut self) {
        self.tell("drop", ());
    }
}

/// The consequence of a failure, with the call that the error names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    NoStart(&'static str),
    Stop(&'static str),
    GoesOn,
}

/// Runs a node from a backup to its shutdown, with a request for each method on the way.
fn live(plan: &Arc<Plan>) -> Outcome {
    let named = |error: StateMachineError| {
        assert!(error.to_string().ends_with("as planned"), "{error}");
        let is_panic = matches!(error.failure, StateMachineFailure::Panic(_));
        assert_eq!(is_panic, plan.panics, "{error}");
        error.call
    };
    let wrapped = |machine| Sessions::new(machine, SessionLimits::default());
    let places = Places::new();
    let (backup, mut bytes) = (places.dir.path().join("backup"), Vec::new());
    write_backup(
        &mut wrapped(Faulty::default()),
        BackupOrigin::new(0),
        &mut bytes,
    )
    .expect("written");
    std::fs::write(&backup, bytes).expect("written");
    places
        .sole_initial_member()
        .restore(&backup)
        .expect("restored");
    let mut machine = Faulty::new(plan);
    machine.snapshot_version = u16::from(plan.method == "migrate");
    let builder = places
        .sole_initial_member()
        .election_timeout(Duration::from_millis(100));
    let node = match builder.start(wrapped(machine)) {
        Ok(node) => node,
        Err(StartError::StateMachine(error)) => return Outcome::NoStart(named(error)),
        Err(error) => panic!("{error}"),
    };
    // Each request is answered. The fault tells whether it has succeeded.
    if let Ok(mut session) = Session::open([node.clone()], DEADLINE) {
        let _ = session.propose(b"x");
        let _ = session.read(b"", Consistency::Stale);
        let _ = session.close();
    }
    let _ = node.read_guard(Consistency::Stale).and_then(answer);
    let _ = node.export_snapshot(&mut io::sink());
    if !matches!(plan.method, "leader_stop" | "drop") {
        until(plan.method, || plan.has_failed.load(SeqCst));
    }
    match node.shutdown() {
        Ok(()) => Outcome::GoesOn,
        Err(ShutdownError::Fault(Fault::StateMachine(error))) => Outcome::Stop(named(error)),
        Err(error) => panic!("{}: {error}", plan.method),
    }
}

fn check(method: &'static str, panics: bool, expected: Outcome) {
    let plan = Plan::new(method, panics);
    assert_eq!(live(&plan), expected, "{method}, panics: {panics}");
    until(method, || plan.has_failed.load(SeqCst));
    if expected != Outcome::GoesOn {
        assert_eq!(plan.later_calls.load(SeqCst), 0, "calls after {method}");
    }
}

#[test]
fn a_failure_at_the_start_is_returned_as_its_error() {
    for panics in [false, true] {
        for method in [
            "open",
            "load_checkpoint",
            "load_changes",
            "restore",
            "migrate",
        ] {
            check(method, panics, Outcome::NoStart(method));
        }
        for method in ["checkpoint of a restore", "flush of a restore"] {
            check(method, panics, Outcome::NoStart("save_checkpoint"));
        }
        check("first view", panics, Outcome::NoStart("publish_view"));
    }
    for method in [
        "service",
        "settings",
        "housekeeping",
        "newest_version",
        "version_in_force",
    ] {
        check(method, true, Outcome::NoStart(method));
    }
    check("durable", true, Outcome::NoStart("load_checkpoint"));
}

#[test]
fn a_failure_that_may_leave_the_state_wrong_stops_the_group() {
    for panics in [false, true] {
        for method in [
            "apply",
            "upgrade",
            "publish_view",
            "save_changes",
            "save_checkpoint",
        ] {
            check(method, panics, Outcome::Stop(method));
        }
        check("flush", panics, Outcome::Stop("save_checkpoint"));
    }
    for method in [
        "new_term",
        "leader_start",
        "leader_stop",
        "snapshot",
        "digest",
    ] {
        check(method, true, Outcome::Stop(method));
    }
    check("end_session", true, Outcome::Stop("end_session"));
}

#[test]
fn other_failures_cost_only_their_own_work() {
    for method in ["snapshot", "digest", "captured state"] {
        check(method, false, Outcome::GoesOn);
    }
    for method in ["query", "captured state", "drop"] {
        check(method, true, Outcome::GoesOn);
    }
}

#[test]
fn the_trial_of_a_snapshot_fails_like_any_other_snapshot() {
    let cases = [
        ("snapshot", true, true),
        ("snapshot", false, false),
        ("captured state", true, false),
        ("captured state", false, false),
    ];
    for (method, panics, stops) in cases {
        let plan = Plan::new(method, panics);
        let three = Rig::three_with(|_| Faulty::new(&plan), |builder| builder);
        let node = &three.nodes[0];
        commit(node, b"x");
        let checkpoint = node.snapshot().and_then(answer);
        assert_eq!(checkpoint.is_err(), stops, "{method}");
        let status = node.status();
        let text = if stops {
            status.error.map(|it| it.to_string())
        } else {
            status.snapshot.error
        };
        assert!(
            text.is_some_and(|it| it.ends_with("as planned")),
            "{method}"
        );
    }
}

#[test]
fn a_captured_state_is_called_although_its_file_cannot_be_created() {
    let (places, plan) = (Places::new(), Arc::<Plan>::default());
    let node = places
        .sole_initial_member()
        .start(Sessions::new(Faulty::new(&plan), SessionLimits::default()))
        .expect("it starts");
    Session::open([node.clone()], DEADLINE).expect("opened");
    let folder = places.data_dir(0).join("group-0/snap");
    for number in 0..4 {
        std::fs::create_dir_all(folder.join(format!("taking-{number}.tmp"))).expect("created");
    }
    let error = node
        .export_snapshot(&mut io::sink())
        .expect_err("a folder has the name");
    assert!(error.to_string().contains("taking-"), "{error}");
    assert_eq!(plan.uncalled.load(SeqCst), 0);
}
