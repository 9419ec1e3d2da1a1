//! The feed: positions, outputs, ends of sessions and named holds.

use std::assert_matches;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;
use std::{fs, io};

use ringraft::feed::{FeedEvent, HoldError, Position, SubscribeError, Subscription};
use ringraft::machine::SessionEnd;
use ringraft::session::{Answer, Request, SessionLimits, Sessions};
use ringraft::sim::TestCluster;
use ringraft::{Batch, CapturedState, Consistency, Index, Node, NodeId, StateMachine};

use super::on_disk::{Tally, fill_and_snapshot, start_single};
use super::{DEADLINE, Places, Rig, answer, commit, lead, until, until_some};

/// Emits each word of a command. `wait` sets a timer of a minute for its session, `now` one that is
/// due at once.
#[derive(Default)]
pub(super) struct Words {
    /// The last entry, where the state is on disk.
    stored: Arc<AtomicU64>,
}

impl StateMachine for Words {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            self.stored.fetch_max(entry.index, SeqCst);
            let (text, session) = (
                String::from_utf8_lossy(entry.command).into_owned(),
                entry.session,
            );
            match (text.as_str(), session) {
                ("wait", Some(session)) => batch.set_timer_after(session, Duration::from_secs(60)),
                ("now", _) => batch.set_timer_after(0, Duration::ZERO),
                _ => text
                    .split_whitespace()
                    .for_each(|word| batch.emit(word.as_bytes())),
            }
        }
        Ok(())
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        if end.cancel_timer(end.session) {
            end.emit(b"cancelled");
        }
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.stored.load(SeqCst).to_le_bytes());
    }

    fn open(&mut self) -> io::Result<Index> {
        Ok(self.stored.load(SeqCst))
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

fn in_sessions() -> Sessions<Words> {
    Sessions::new(Words::default(), SessionLimits::default())
}

fn request(request: Request, command: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    [bytes, command.into()].concat()
}

fn numbered(session: u64, sequence: u64, command: &str) -> Vec<u8> {
    let acked_below = Some(sequence);
    request(
        Request::Numbered {
            session,
            sequence,
            acked_below,
        },
        command,
    )
}

fn session_of(reply: &[u8]) -> u64 {
    match Answer::decode(reply) {
        Answer::Opened { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

/// The items so far as text, and their positions.
fn drain(feed: &mut Subscription) -> Result<(Vec<String>, Vec<Position>), SubscribeError> {
    let mut items = (Vec::new(), Vec::new());
    while let Some(batch) = feed.try_next()? {
        items.extend(batch.items().map(|item| {
            let text = match item.event {
                FeedEvent::Command { command, .. } => String::from_utf8_lossy(command).into(),
                FeedEvent::Output(bytes) => format!(">{}", String::from_utf8_lossy(bytes)),
                FeedEvent::SessionEnded { .. } => "end".into(),
                _ => "timer".into(),
            };
            (text, item.position)
        }));
    }
    Ok(items)
}

fn catch_up(node: &Node) {
    until("it has caught up", || {
        node.until_caught_up().and_then(answer).is_ok()
    });
}

/// All committed items after a position that was stored.
pub(super) fn after(node: &Node, position: Position) -> Result<Vec<String>, SubscribeError> {
    catch_up(node);
    let position = Position::from_bytes(&position.to_bytes()).expect("intact");
    Ok(drain(&mut node.subscribe_at(position)?)?.0)
}

/// Commits a command, and returns the position after it.
pub(super) fn commit_and_position(node: &Node, command: &[u8]) -> Position {
    let index = commit(node, command).index;
    let mut feed = node
        .subscribe_at(Position::at(index))
        .expect("it is in the log");
    feed.wait(DEADLINE)
        .expect("it runs")
        .expect("in time")
        .position()
}

pub(super) fn snapshot_and_crash(node: &Node) {
    catch_up(node);
    node.snapshot().and_then(answer).expect("taken");
    node.abort();
}

pub(super) fn folder(places: &Places) -> PathBuf {
    places.data_dir(0).join("group-0/feed")
}

#[test]
fn any_node_resumes_after_any_item_also_after_its_snapshot_and_a_crash() {
    let places = Places::new();
    let start = |at| {
        places
            .initial_member(at)
            .start(in_sessions())
            .expect("it starts")
    };
    let nodes = [0, 1, 2].map(start);
    lead(&nodes, 1);
    let session = session_of(&commit(&nodes[0], &request(Request::Open, "")).bytes);
    for (sequence, command) in [(1, "a b"), (1, "a b"), (2, "wait")] {
        commit(&nodes[0], &numbered(session, sequence, command));
    }
    commit(&nodes[0], &request(Request::Close { session }, ""));
    commit(&nodes[0], &request(Request::Plain, "now"));
    let all = [
        "a b",
        ">a",
        ">b",
        "wait",
        "end",
        ">cancelled",
        "now",
        "timer",
    ];
    let (items, positions) = until_some("the timer has fired", || {
        let read = drain(&mut nodes[0].subscribe_at(Position::at(1)).expect("it runs"));
        read.ok()
            .filter(|(items, _)| items.contains(&"timer".into()))
    });
    assert_eq!(items, all);
    snapshot_and_crash(&nodes[1]);
    nodes[0].abort();
    for node in [&start(1), &nodes[2]] {
        for (at, position) in positions.iter().enumerate() {
            assert_eq!(
                after(node, *position).expect("it has the log"),
                all[at + 1..]
            );
        }
    }
}

#[test]
fn a_position_is_refused_after_a_restore_also_after_a_second_one_of_the_same_backup() {
    let places = Places::new();
    let backup = places.dir.path().join("backup");
    let start = || {
        places
            .sole_initial_member()
            .start(Words::default())
            .expect("it starts")
    };
    let mut node = start();
    let mut old = vec![commit_and_position(&node, b"saved")];
    let mut file = fs::File::create(&backup).expect("created");
    node.export_snapshot(&mut file).expect("exported");
    for _ in 0..2 {
        old.push(commit_and_position(&node, b"lost"));
        node.shutdown().expect("it ends");
        fs::remove_dir_all(places.data_dir(0)).expect("removed");
        places
            .sole_initial_member()
            .restore(&backup)
            .expect("restored");
        node = start();
        let own = commit_and_position(&node, b"new");
        while commit(&node, b"new").index < old[old.len() - 1].index() {}
        assert!(after(&node, own).is_ok());
        for position in &old {
            assert_eq!(after(&node, *position), Err(SubscribeError::OtherHistory));
        }
    }
}

#[test]
fn a_named_hold_survives_crashes_within_its_bound_until_it_is_released() {
    let places = Places::new();
    let start = || start_single(&places, Words::default()).expect("it starts");
    let node = start();
    let position = commit_and_position(&node, b"exported");
    let feed = node.subscribe_at(position).expect("it runs");
    drop(feed.hold_log_as("export", 1 << 20).expect("held"));
    fill_and_snapshot(&node);
    node.abort();
    let node = start();
    fill_and_snapshot(&node);
    assert_eq!(after(&node, position).map(|items| items.len()), Ok(2 * 48));

    // Further than the bound from where the hold was set.
    (0..5).for_each(|_| fill_and_snapshot(&node));
    until("the bound is kept", || {
        node.status().first > position.index()
    });
    assert_matches!(
        after(&node, position),
        Err(SubscribeError::Compacted { .. })
    );
    let position = commit_and_position(&node, b"exported");
    node.hold_log("export", position, 1 << 20).expect("moved");
    node.abort();
    let node = start();
    (0..2).for_each(|_| fill_and_snapshot(&node));
    assert_eq!(after(&node, position).map(|items| items.len()), Ok(2 * 48));

    assert!(node.release_hold("export").expect("released"));
    fill_and_snapshot(&node);
    until("the outputs go with the log", || {
        fs::read_dir(folder(&places)).expect("listed").count() <= 3
    });
    node.abort();
    assert_eq!(start().holds(), []);
}

#[test]
fn a_named_hold_follows_its_subscriber_and_has_limits() {
    let places = Places::new();
    let node = start_single(&places, Words::default()).expect("it starts");
    let end = commit_and_position(&node, b"a");
    let feed = node.subscribe_at(Position::at(1)).expect("it runs");
    let mut feed = feed.hold_log_as("0", 1).expect("held");
    for from in [1, end.index()] {
        feed.try_next().expect("it runs");
        assert_eq!(node.holds()[0].from, from);
    }
    let hold = |name: &str| node.hold_log(name, end, 1);
    assert_matches!(
        [hold(""), hold(&"n".repeat(65))],
        [Err(HoldError::Name), Err(HoldError::Name)]
    );
    (0..50).for_each(|number| hold(&number.to_string()).expect("held"));
    assert_matches!(hold("50"), Err(HoldError::TooMany));
    assert!(!node.release_hold("50").expect("it runs"));
    node.abort();
    assert_matches!(node.release_hold("0"), Err(HoldError::Stopped));
}

#[test]
fn a_waiting_subscriber_is_told_that_its_node_was_removed() {
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }

    let three = Rig::three(|it| it);
    lead(&three.nodes, 1);
    let position = commit_and_position(&three.nodes[2], b"before");
    let mut feed = three.nodes[2].subscribe_at(position).expect("it runs");
    let woken = Arc::new(Flag(AtomicBool::new(false)));
    let waker = Waker::from(woken.clone());
    let mut poll = || {
        feed.poll_next(&mut Context::from_waker(&waker))
            .map_ok(drop)
    };
    assert_eq!(poll(), Poll::Pending);
    // A new leader may still be writing the voter records.
    until("the node is removed", || {
        let members = three.nodes[0].members();
        let change = three.nodes[0].change_members(&members.list[..2], members.index);
        match change.and_then(answer) {
            Ok(_) => true,
            Err(ringraft::error::ChangeError::InProgress) => false,
            Err(error) => panic!("{error}"),
        }
    });
    until("it is told", || {
        woken.0.swap(false, SeqCst) && poll() == Poll::Ready(Err(SubscribeError::Removed))
    });
    let again = three.nodes[2].subscribe_at(position);
    assert_eq!(again.map(drop), Err(SubscribeError::Removed));
    commit(&three.nodes[0], b"after");
    assert_eq!(
        after(&three.nodes[1], feed.position()).expect("it runs"),
        ["after"]
    );
}

#[test]
fn damaged_outputs_are_an_error_that_names_the_next_entry() {
    let places = Places::new();
    let start = || start_single(&places, Words::default()).expect("it starts");
    let node = start();
    let [before, damaged, _] =
        ["one", "damaged", "three"].map(|it| commit_and_position(&node, it.as_bytes()));
    snapshot_and_crash(&node);
    let path = folder(&places).join(format!("{:020}.notes", 1));
    let mut bytes = fs::read(&path).expect("read");
    let at = bytes.windows(7).position(|it| it == b"damaged");
    bytes[at.expect("found")] ^= 1;
    fs::write(path, bytes).expect("written");
    let (node, first) = (start(), damaged.index());
    catch_up(&node);
    let mut feed = node.subscribe_at(Position::at(1)).expect("it runs");
    assert_eq!(drain(&mut feed), Err(SubscribeError::Compacted { first }));
    assert_eq!(feed.position(), before);
    assert_eq!(after(&node, damaged).expect("intact"), ["three", ">three"]);
}

#[test]
fn the_outputs_of_another_history_are_not_served() {
    let [own, other] = [Places::new(), Places::new()];
    let start = |places| start_single(places, Words::default()).expect("it starts");
    for (places, command) in [(&own, "own"), (&other, "other")] {
        let node = start(places);
        commit(&node, command.as_bytes());
        snapshot_and_crash(&node);
    }
    fs::remove_dir_all(folder(&own)).expect("removed");
    fs::rename(folder(&other), folder(&own)).expect("moved");
    let read = after(&start(&own), Position::at(1));
    assert_eq!(read, Err(SubscribeError::Compacted { first: 4 }));
}

#[test]
fn entries_that_a_release_without_feed_records_has_applied_count_as_compacted() {
    let places = Places::new();
    let start = || start_single(&places, in_sessions()).expect("it starts");
    let node = start();
    let session = session_of(&commit(&node, &request(Request::Open, "")).bytes);
    let [_, last] = [(); 2].map(|()| commit(&node, &numbered(session, 1, "a")).index);
    snapshot_and_crash(&node);
    fs::remove_dir_all(folder(&places)).expect("removed");
    let compacted = Err(SubscribeError::Compacted { first: last + 1 });
    let node = start();
    assert_eq!(node.subscribe_at(Position::at(1)).map(drop), compacted);

    let numbers = [1, last, last].map(u64::to_le_bytes);
    let body = [&[1, 0, 0, 0], numbers.as_flattened()].concat();
    let file = [
        &b"rr skpd\n"[..],
        &crc32c::crc32c(&body).to_le_bytes(),
        &body,
    ]
    .concat();
    fs::write(folder(&places).with_file_name("skipped"), file).expect("written");
    assert_eq!(after(&node, Position::at(1)).map(drop), compacted);
}

#[test]
fn outputs_outlast_the_shutdown_of_a_state_without_checkpoints() {
    let (places, stored) = (Places::new(), Arc::<AtomicU64>::default());
    let start = || {
        start_single(
            &places,
            Words {
                stored: stored.clone(),
            },
        )
        .expect("it starts")
    };
    let node = start();
    let mut feed = node.subscribe_at(Position::at(1)).expect("it runs");
    commit(&node, b"a");
    commit(&node, b"");
    node.shutdown().expect("it ends");
    let batch = feed.try_next().expect("it was applied before the stop");
    assert_eq!(batch.map(|batch| batch.items().count()), Some(3));
    assert_eq!(
        after(&start(), Position::at(1)).expect("no gap"),
        ["a", ">a", ""]
    );
}

#[test]
fn a_machine_that_emits_nothing_has_no_files_and_the_whole_feed() {
    let places = Places::new();
    let start = || start_single(&places, Tally::default()).expect("it starts");
    let node = start();
    commit(&node, b"a");
    snapshot_and_crash(&node);
    assert_eq!(after(&start(), Position::at(1)).expect("no gap"), ["a"]);
    assert!(!folder(&places).exists());
}

#[test]
fn a_read_before_the_replay_names_the_last_entry_of_the_state_on_disk() {
    let (places, stored) = (Places::new(), [(); 3].map(|()| Arc::<AtomicU64>::default()));
    let start = |at: usize| {
        let machine = Sessions::new(
            Words {
                stored: stored[at].clone(),
            },
            SessionLimits::default(),
        );
        places.initial_member(at).start(machine).expect("it starts")
    };
    let (nodes, plain) = ([0, 1, 2].map(start), request(Request::Plain, ""));
    let last = commit(&nodes[0], &plain).index;
    nodes.iter().for_each(Node::abort);
    let alone = start(0);
    let read = alone
        .framed()
        .read(&plain, Consistency::Stale)
        .and_then(answer)
        .expect("answered");
    assert_eq!(
        Answer::decode(&read.bytes),
        Answer::Applied(&last.to_le_bytes())
    );
    assert_eq!(read.index, last);
}

#[test]
fn a_session_that_expires_at_the_entry_of_its_timer_cancels_it() {
    let mut limits = SessionLimits::default();
    limits.expire_after = Some(Duration::from_secs(10));
    let mut cluster = TestCluster::configured(
        1,
        1,
        move || Sessions::new(Words::default(), limits),
        |node| node,
    );
    let opened = super::timers::commit(&mut cluster, request(Request::Open, ""));
    super::timers::commit(&mut cluster, numbered(session_of(&opened.bytes), 1, "wait"));
    cluster.run_for(Duration::from_secs(70));
    let mut feed = cluster
        .node(NodeId(1))
        .subscribe_at(Position::at(1))
        .expect("it runs");
    assert_eq!(
        drain(&mut feed).expect("it runs").0,
        ["wait", "end", ">cancelled"]
    );
}
