//! State machines that store their state themselves, by checkpoints; and snapshots that are slow or
//! limited.

use std::assert_matches;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ringraft::error::{ReadError, StartError};
use ringraft::feed::Position;
use ringraft::machine::{Checkpoint, CheckpointFlush, DurableState};
use ringraft::session::{Request, Session, SessionLimits, Sessions};
use ringraft::sim::TestCluster;
use ringraft::{
    Batch, Builder, CapturedState, Consistency, Host, Index, Node, NodeId, StateMachine,
};

use super::history::{add_learner, compact_and_stop};
use super::hosts::{group_on, host_builder};
use super::{DEADLINE, Journal, Places, alone, answer, commit, lead, read, until};

/// The state that outlasts the processes of a [`Tally`].
#[derive(Default)]
pub(super) struct Disk {
    saved: Mutex<Option<(u64, Vec<u8>)>>,
    /// The calls of `snapshot`, and those whose result was written.
    captures: AtomicU64,
    snapshots: AtomicU64,
    restores: AtomicU64,
    /// The position that `open` claims.
    claims: AtomicU64,
}

/// Counts commands and timers. The command `timer KEY MILLISECONDS` sets a timer.
#[derive(Default)]
pub(super) struct Tally {
    count: u64,
    /// `None`: the state is in memory.
    disk: Option<Arc<Disk>>,
    /// Zeros at the end of each snapshot.
    padding: usize,
    /// Snapshots are written only while this gate is open.
    gate: Journal,
    lacks_snapshots: bool,
}

impl Tally {
    pub(super) fn on(disk: &Arc<Disk>) -> Self {
        Self {
            disk: Some(disk.clone()),
            ..Self::default()
        }
    }
}

impl StateMachine for Tally {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            self.count += 1;
            reply.extend(self.count.to_le_bytes());
            let Some(timer) = entry.command.strip_prefix(b"timer ") else {
                continue;
            };
            let (key, millis) = str::from_utf8(timer)
                .expect("text")
                .split_once(' ')
                .expect("two words");
            let (key, due_us) = (
                key.parse().expect("a key"),
                millis
                    .parse()
                    .map(|millis: i64| entry.time_us.wrapping_add_signed(1000 * millis)),
            );
            match due_us {
                Ok(due_us) => {
                    if let Err(error) = batch.set_timer(key, due_us) {
                        *batch.reply() = error.to_string().into();
                    }
                }
                Err(_) => _ = batch.cancel_timer(key),
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.count.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        if self.lacks_snapshots {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let disk = self.disk.clone().unwrap_or_default();
        disk.captures.fetch_add(1, Relaxed);
        let (bytes, gate) = (
            [&self.count.to_le_bytes()[..], &vec![0; self.padding]].concat(),
            self.gate.0.clone(),
        );
        Ok(Box::new(move |out| {
            out.flush()?;
            disk.snapshots.fetch_add(1, Relaxed);
            let shut = gate.shut.lock().expect("no panic");
            gate.is_blocked.store(*shut, Relaxed);
            drop(gate.opened.wait_while(shut, |shut| *shut));
            out.write_all(&bytes)
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.disk
            .iter()
            .for_each(|disk| _ = disk.restores.fetch_add(1, Relaxed));
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        self.count = u64::from_le_bytes(*bytes.first_chunk().expect("a count"));
        Ok(())
    }

    fn open(&mut self) -> io::Result<Index> {
        Ok(self
            .disk
            .as_ref()
            .map_or(0, |disk| disk.claims.load(Relaxed)))
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        self.disk.is_some().then_some(self)
    }
}

impl DurableState for Tally {
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        let (disk, count) = (self.disk.clone().expect("durable"), self.count);
        Ok(Some(Box::new(move || {
            *disk.saved.lock().expect("no panic") = Some((count, checkpoint.to_bytes()));
            Ok(())
        })))
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let saved = self
            .disk
            .as_ref()
            .expect("durable")
            .saved
            .lock()
            .expect("no panic")
            .clone();
        self.count = saved.as_ref().map_or(0, |saved| saved.0);
        saved
            .map(|saved| Checkpoint::from_bytes(&saved.1))
            .transpose()
    }
}

/// Each snapshot compacts the log by whole segments of 64 KiB.
pub(super) fn short_log(builder: Builder) -> Builder {
    builder
        .trailing_entries(0)
        .max_entry_bytes(8192)
        .segment_bytes(65536)
}

/// The only member of a group with a short log.
pub(super) fn start_single(
    places: &Places,
    machine: impl StateMachine,
) -> Result<Node, StartError> {
    short_log(places.sole_initial_member()).start(machine)
}

/// Fills three segments with 24 commands, and takes two snapshots: the log is compacted up to the
/// older one.
pub(super) fn fill_and_snapshot(node: &Node) {
    for commands in [23, 1] {
        (0..commands).for_each(|_| _ = commit(node, &[0; 8000]));
        node.snapshot().and_then(answer).expect("taken");
    }
}

#[test]
fn a_state_without_snapshots_keeps_its_log_for_the_peers() {
    let (places, disks) = (Places::new(), [(); 3].map(|()| Arc::<Disk>::default()));
    let start = |at: usize| {
        let machine = Tally {
            lacks_snapshots: true,
            ..Tally::on(&disks[at])
        };
        short_log(places.initial_member(at))
            .start(machine)
            .expect("it starts")
    };
    let mut nodes = [0, 1, 2].map(start);
    commit(&nodes[2], b"x");
    nodes[2].shutdown().expect("it ends");
    for at in 0..2 {
        lead(&nodes[..2], at as u32 + 1);
        fill_and_snapshot(&nodes[at]);
        let alarm = nodes[at].status().snapshot.error.expect("it says so");
        assert!(alarm.contains("takes no snapshots"), "{alarm}");
        nodes[at].shutdown().expect("it ends");
        nodes[at] = start(at);
    }
    assert_eq!(read(&start(2), Consistency::Linearizable), 49);
    assert_eq!(nodes[0].status().first, 1);
}

#[test]
fn the_state_is_copied_only_for_a_follower_or_a_backup() {
    let (places, disks) = (Places::new(), [(); 3].map(|()| Arc::<Disk>::default()));
    let start = |at: usize| {
        let machine = Tally {
            padding: 1 << 20,
            ..Tally::on(&disks[at])
        };
        short_log(places.initial_member(at))
            .start(machine)
            .expect("it starts")
    };
    let copies = || {
        disks
            .iter()
            .map(|disk| disk.snapshots.load(Relaxed))
            .sum::<u64>()
    };
    let nodes = [0, 1, 2].map(start);
    lead(&nodes, 1);
    let behind = commit(&nodes[2], b"x").index;
    nodes[2].shutdown().expect("it ends");
    fill_and_snapshot(&nodes[0]);
    until("the log is compacted", || {
        nodes[0].status().first > behind + 1
    });
    assert_eq!(
        (copies(), disks[0].captures.load(Relaxed)),
        (0, 1),
        "the trial"
    );
    assert!(
        nodes[0].status().snapshot.disk_bytes < 1 << 20,
        "it is in no file"
    );

    for _ in 0..3 {
        let follower = start(2);
        assert_eq!(read(&follower, Consistency::Linearizable), 25);
        until("it has a checkpoint", || {
            disks[2].saved.lock().expect("no panic").is_some()
        });
        follower.shutdown().expect("it ends");
    }
    assert_eq!((copies(), disks[2].restores.load(Relaxed)), (1, 1));

    commit(&nodes[0], b"x");
    let backup = places.dir.path().join("backup");
    let mut file = std::fs::File::create(&backup).expect("created");
    nodes[0].export_snapshot(&mut file).expect("exported");
    let elsewhere = Places::new();
    let builder = elsewhere.sole_initial_member();
    builder.restore(&backup).expect("restored");
    let restored = builder
        .start(Tally::on(&Arc::default()))
        .expect("it starts");
    assert_eq!(read(&restored, Consistency::Linearizable), 26);
}

#[test]
fn an_initial_member_from_a_backup_restarts_before_it_meets_a_peer() {
    let (places, disks) = (Places::new(), [(); 3].map(|()| Arc::<Disk>::default()));
    let backup = places.dir.path().join("backup");
    let mut existing = Tally {
        count: 500,
        ..Tally::default()
    };
    let mut file = std::fs::File::create(&backup).expect("created");
    ringraft::offline::write_backup(
        &mut existing,
        ringraft::offline::BackupOrigin::new(0),
        &mut file,
    )
    .expect("written");
    (0..3).for_each(|at| {
        _ = places
            .initial_member(at)
            .restore(&backup)
            .expect("restored")
    });
    let start = |at: usize| places.start(at, Tally::on(&disks[at]));
    start(0).shutdown().expect("it ends");
    start(0).abort();
    // The state of another import has the same checkpoint.
    disks[0]
        .saved
        .lock()
        .expect("no panic")
        .as_mut()
        .expect("saved")
        .0 = 7;
    let nodes = [0, 1, 2].map(start);
    assert_eq!(read(&nodes[0], Consistency::Linearizable), 500);

    nodes[0].shutdown().expect("it ends");
    assert_eq!(read(&start(0), Consistency::Linearizable), 500);
    assert_eq!(disks[0].restores.load(Relaxed), 3, "not once it has run");
}

#[test]
fn sessions_and_timers_continue_from_a_checkpoint() {
    let (places, disk) = (Places::new(), Arc::<Disk>::default());
    let start = || {
        start_single(
            &places,
            Sessions::new(Tally::on(&disk), SessionLimits::default()),
        )
        .expect("it starts")
    };
    let node = start();
    let mut session = Session::open([node.clone()], DEADLINE).expect("opened");
    (0..24).for_each(|_| _ = session.propose(&[0; 8000]).expect("applied"));
    session.propose(b"timer 1 1500").expect("applied");
    let from = node.snapshot().and_then(answer).expect("taken").index + 1;
    node.abort();
    let node = start();
    *session.nodes() = vec![node.clone()];
    // On a slow machine, the timer has fired before the checkpoint.
    until("the timer has fired", || {
        let saved = disk
            .saved
            .lock()
            .expect("no panic")
            .as_ref()
            .expect("saved")
            .0;
        saved == 26
            || node
                .subscribe_at(Position::at(from))
                .is_ok_and(|mut feed| feed.try_next().is_ok_and(|it| it.is_some()))
    });
    assert_eq!(
        session.propose(b"x").expect("it is still open"),
        27_u64.to_le_bytes()
    );
    assert_eq!(
        disk.snapshots.load(Relaxed) + disk.restores.load(Relaxed),
        0
    );
}

#[test]
fn a_checkpoint_ahead_of_its_log_keeps_the_members_settings_and_timers_of_the_gap() {
    let (mut places, disks) = (Places::new(), [(); 3].map(|()| Arc::<Disk>::default()));
    let start = |places: &Places, at: usize| {
        let builder = short_log(places.initial_member(at));
        let machine = Sessions::new(Tally::on(&disks[at]), SessionLimits::default());
        let metrics = machine.metrics();
        (builder.start(machine).expect("it starts"), metrics)
    };
    let encoded = |request: Request, command: &[u8]| {
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        [&bytes, command].concat()
    };
    let mut nodes = [0, 1, 2].map(|at| start(&places, at).0);
    lead(&nodes, 1);
    commit(&nodes[2], &encoded(Request::Plain, b"x"));
    nodes[2].shutdown().expect("it ends");
    places.copy(2);
    nodes[2] = start(&places, 2).0;
    add_learner(&nodes[0], &mut places);
    let limits = SessionLimits::default().with_sessions(7);
    commit(&nodes[0], &encoded(Request::SetLimits(limits), b""));
    let set = commit(&nodes[0], &encoded(Request::Plain, b"timer 1 3600000")).index;
    nodes[2]
        .until_applied(set)
        .and_then(answer)
        .expect("applied");
    nodes[2].snapshot().and_then(answer).expect("taken");
    nodes[2].shutdown().expect("it ends");

    places.roll_back(2);
    nodes[2] = start(&places, 2).0;
    compact_and_stop(&nodes[0], &nodes[2], &encoded(Request::Plain, &[0; 8000]));
    let (node, metrics) = start(&places, 2);
    assert_eq!(node.members(), nodes[0].members());
    assert_eq!(metrics.status().limits, limits);
    // The library's part of a checkpoint: 32 bytes, the number of timers, and the key of the first.
    let saved = disks[2].saved.lock().expect("no panic").clone();
    let timers = [1_u64, 1].map(u64::to_le_bytes).concat();
    assert_eq!(saved.expect("saved").1[32..48], timers);
}

/// Stores the index of its last entry, but no checkpoint.
struct WithoutCheckpoints(Tally, Arc<AtomicU64>);

impl StateMachine for WithoutCheckpoints {
    fn open(&mut self) -> io::Result<Index> {
        Ok(self.1.load(Relaxed))
    }

    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        self.0.apply(batch)
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.0.restore(from)
    }
}

#[test]
fn a_state_without_checkpoints_does_not_start_once_it_had_a_timer() {
    for is_from_snapshot in [false, true] {
        let (places, stored) = (Places::new(), Arc::<AtomicU64>::default());
        let start = || {
            start_single(
                &places,
                WithoutCheckpoints(Tally::default(), stored.clone()),
            )
        };
        let file = places.data_dir(0).join("group-0/timers");
        let node = start_single(&places, Tally::default()).expect("it starts");
        commit(&node, b"timer 1 cancel");
        assert!(!file.exists());
        let set = commit(&node, b"timer 1 3600000").index;
        node.snapshot().and_then(answer).expect("taken");
        node.shutdown().expect("it ends");
        if is_from_snapshot {
            std::fs::remove_file(&file).expect("removed");
            let node = start().expect("an empty state gets the timers from the snapshot");
            node.shutdown().expect("it ends");
        }

        stored.store(set, Relaxed);
        let error = start().expect_err("the timer would be lost").to_string();
        let names_both =
            error.contains("StateMachine::durable") && error.contains(&*file.to_string_lossy());
        assert!(names_both, "{error}");
        std::fs::remove_file(&file).expect("removed");
        commit(&start().expect("the operator gives the timer up"), b"x");
    }
}

#[test]
fn a_timer_is_recorded_also_when_sessions_wrap_the_state() {
    let places = Places::new();
    let machine = ringraft::session::Sessions::new(Tally::default(), Default::default());
    let node = start_single(&places, machine).expect("it starts");
    commit(&node, b"\0timer 1 3600000");
    assert!(places.data_dir(0).join("group-0/timers").exists());
}

#[test]
fn a_state_that_does_not_fit_its_log_is_refused_and_nothing_changes() {
    let (places, disk) = (Places::new(), Arc::<Disk>::default());
    let node = start_single(&places, Tally::on(&disk)).expect("it starts");
    fill_and_snapshot(&node);
    until("the log is compacted", || node.status().first > 1);
    node.shutdown().expect("it ends");
    let lost = start_single(&places, Tally::on(&Arc::default()));
    assert_matches!(lost, Err(StartError::StateBehindLog { .. }));
    disk.claims.store(u64::MAX, Relaxed);
    let ahead = start_single(&places, Tally::on(&disk));
    assert_matches!(ahead, Err(StartError::StateAheadOfLog { .. }));
    disk.claims.store(0, Relaxed);
    let node = start_single(&places, Tally::on(&disk)).expect("it starts");
    assert_eq!(read(&node, Consistency::Linearizable), 24);
}

pub(super) fn single_host(places: &Places, bytes_per_second: Option<u64>) -> Host {
    let builder = host_builder(&places.members[0], places.dir.path().into())
        .snapshot_bytes_per_second(bytes_per_second);
    builder.start().expect("it starts")
}

#[test]
fn a_snapshot_that_hangs_delays_no_other_group() {
    let places = Places::new();
    let (host, gate) = (single_host(&places, None), Journal::default());
    let open = |id, machine| {
        group_on(&host, id, &places.members[..1])
            .start(machine)
            .expect("it opens")
    };
    let (slow, other) = (
        open(
            1,
            Tally {
                gate: gate.clone(),
                ..Tally::default()
            },
        ),
        open(2, Tally::default()),
    );
    let gate = gate.shut();
    commit(&slow, b"x");
    let hanging = slow.snapshot().expect("it begins");
    gate.until_apply_blocks();
    commit(&other, b"x");
    other.snapshot().and_then(answer).expect("taken");
    other.shutdown().expect("it ends");
    gate.open();
    answer(hanging).expect("taken");
}

#[test]
fn the_limit_of_snapshots_bounds_the_sum_of_all_groups() {
    let places = Places::new();
    let host = single_host(&places, Some(1 << 20));
    let open = |id| {
        let machine = Tally {
            padding: 256 << 10,
            ..Tally::default()
        };
        group_on(&host, id, &places.members[..1])
            .start(machine)
            .expect("it opens")
    };
    let nodes = [1, 2, 3, 4].map(open);
    nodes.iter().for_each(|node| _ = commit(node, b"x"));
    let begin = Instant::now();
    for pending in nodes.each_ref().map(Node::snapshot) {
        pending.and_then(answer).expect("taken");
    }
    assert!(
        begin.elapsed() > Duration::from_millis(800),
        "{:?}",
        begin.elapsed()
    );
}

/// The leader takes several snapshots in the time that one transfer needs.
#[test]
fn a_follower_catches_up_by_one_snapshot_under_load() {
    let machine = || Tally {
        padding: 300 << 10,
        ..Tally::default()
    };
    let mut cluster = TestCluster::configured(1, 3, machine, |node| {
        short_log(node)
            .snapshot_every_entries(16)
            .snapshot_window_bytes(2 << 10)
    });
    let leader = cluster.leader();
    let propose = |cluster: &mut TestCluster| {
        let pending = cluster.node(leader).propose(&[0; 8000]).expect("it leads");
        cluster.block_on(pending).expect("applied").index
    };
    let follower = NodeId(leader.0 % 3 + 1);
    cluster.disconnect(follower);
    // A connection that lasts would deliver the entries late.
    cluster.run_for(Duration::from_secs(10));
    (0..50).for_each(|_| _ = propose(&mut cluster));
    cluster.run_for(Duration::from_secs(1));
    cluster.reconnect(follower);
    let has_begun = (0..10_000).any(|_| {
        cluster.run_for(Duration::from_millis(1));
        cluster.node(follower).status().snapshot.receiving.is_some()
    });
    assert!(has_begun, "it gets no snapshot");
    let refused = cluster
        .node(follower)
        .with_max_lag(1000)
        .read(b"", Consistency::Stale);
    let refused = cluster.block_on(refused.expect("it takes queries"));
    assert_matches!(refused, Err(ReadError::InstallingSnapshot));
    let caught_up =
        (0..1000).position(|_| propose(&mut cluster) < cluster.node(follower).status().applied + 4);
    assert!(
        caught_up.is_some_and(|entries| entries > 32),
        "{caught_up:?}"
    );
    assert_eq!(cluster.node(follower).status().snapshot.restored, 1);
}

#[test]
fn a_read_on_a_node_that_lags_fails_at_once_if_asked_to() {
    let dir = tempfile::tempdir().expect("a directory");
    let (node, journal) = alone(dir.path(), |it| it);
    let last = commit(&node, b"x").index + 10;
    let gate = journal.shut();
    let pending: Vec<_> = (0..10)
        .map(|_| node.propose(b"x").expect("taken"))
        .collect();
    until("they are committed", || node.status().committed == last);
    for how in [Consistency::Linearizable, Consistency::Stale] {
        let refused = node.with_max_lag(9).read(b"", how).and_then(answer);
        assert_matches!(refused, Err(ReadError::Behind { entries: 10 }));
    }
    gate.open();
    assert_eq!(read(&node.with_max_lag(10), Consistency::Linearizable), 11);
    drop(pending);
}

#[test]
fn a_state_beyond_its_only_log_goes_on_as_a_backup() {
    let (places, disk) = (Places::new(), Arc::<Disk>::default());
    for step in [Places::copy, Places::roll_back] {
        let node = start_single(&places, Tally::on(&disk)).expect("it starts");
        commit(&node, b"x");
        node.shutdown().expect("it ends");
        step(&places, 0);
    }
    let error = start_single(&places, Tally::on(&disk)).expect_err("refused");
    assert!(error.to_string().contains("write_backup"), "{error}");
    let (mut state, backup) = (Tally::on(&disk), places.dir.path().join("backup"));
    state.load_checkpoint().expect("intact");
    let mut file = std::fs::File::create(&backup).expect("created");
    ringraft::offline::write_backup(
        &mut state,
        ringraft::offline::BackupOrigin::new(0),
        &mut file,
    )
    .expect("written");
    places.wipe(0);
    places
        .sole_initial_member()
        .restore(&backup)
        .expect("restored");
    let node = start_single(&places, Tally::on(&Arc::default())).expect("it starts");
    assert_eq!(read(&node, Consistency::Linearizable), 2);
}
