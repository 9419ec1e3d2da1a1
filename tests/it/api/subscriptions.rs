//! Subscriptions to the log.

use std::assert_matches;
use std::io;
use std::sync::mpsc;
use std::time::Duration;

use ringraft::error::ShutdownError;
use ringraft::feed::{AppliedBatch, FeedEvent, FeedItem, Position, SubscribeError, Subscription};
use ringraft::session::{Request, Session, SessionLimits, Sessions};
use ringraft::{Batch, Node, StateMachine};
use storage::backend::disk::DiskLock;

use super::on_disk::{Tally, fill_and_snapshot, start_single};
use super::{DEADLINE, PLANS, Places, Rig, answer, block_on, commit, hasty, until};

fn command_of(item: FeedItem<'_>) -> &[u8] {
    match item.event {
        FeedEvent::Command { command, .. } => command,
        other => panic!("{other:?} is no command"),
    }
}

pub(super) fn commands_of(batch: &AppliedBatch) -> impl Iterator<Item = &[u8]> {
    batch.items().map(command_of)
}

/// The commands that are applied by now.
fn drain(feed: &mut Subscription) -> Result<Vec<Vec<u8>>, SubscribeError> {
    let mut commands = Vec::new();
    while let Some(batch) = feed.try_next()? {
        commands.extend(commands_of(&batch).map(<[u8]>::to_vec));
    }
    Ok(commands)
}

/// A reply may arrive just before its entry counts as applied.
fn until_applied(node: &Node) {
    node.until_caught_up().and_then(answer).expect("it leads");
}

#[test]
fn a_waiting_subscriber_on_any_node_gets_each_command_in_order() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()));
        let readers = three.nodes.iter().enumerate().map(|(at, node)| {
            let mut feed = node
                .subscribe_at(Position::at(0))
                .expect("from the beginning");
            std::thread::spawn(move || {
                let mut got = Vec::new();
                while got.len() < 100 {
                    let batch = match at {
                        0 => block_on(feed.next_batch()).expect("it runs"),
                        _ => feed.wait(DEADLINE).expect("it runs").expect("in time"),
                    };
                    got.extend(batch.items().map(|it| (it.index, command_of(it).to_vec())));
                }
                (got, feed)
            })
        });
        let readers: Vec<_> = readers.collect();
        let sent = (0..100).map(|n| (commit(&three.nodes[0], &[n]).index, vec![n]));
        let sent: Vec<_> = sent.collect();
        // A follower learns of the last commit from the leader, so no node stops before all have
        // read.
        let read = readers.into_iter().map(|reader| reader.join());
        let read: Vec<_> = read.map(|read| read.expect("no panic")).collect();
        for (node, (got, mut feed)) in three.nodes.iter().zip(read) {
            assert_eq!(got, sent);
            assert_matches!(feed.wait(Duration::from_millis(1)), Ok(None));
            let waiting = std::thread::spawn(move || feed.wait(DEADLINE).map(drop));
            node.abort();
            assert_eq!(
                waiting.join().expect("no panic"),
                Err(SubscribeError::Stopped)
            );
        }
    }
}

#[test]
fn a_repeated_command_of_a_session_appears_once_also_after_a_restart() {
    let places = Places::new();
    let start = || {
        start_single(
            &places,
            Sessions::new(Tally::default(), SessionLimits::default()),
        )
        .expect("it starts")
    };
    let node = start();
    let mut feed = node
        .subscribe_at(Position::at(1))
        .expect("from the beginning");
    let mut tracker = Session::open([node.clone()], DEADLINE)
        .expect("opened")
        .into_tracker();
    let (mut numbered, mut plain) = (Vec::new(), Vec::new());
    let sequence = tracker.allocate().expect("room");
    tracker.encode(sequence, &mut numbered);
    numbered.extend(b"once");
    Request::Plain.encode(&mut plain);
    plain.extend(b"plain");
    for command in [&numbered, &numbered, &plain, &numbered] {
        commit(&node, command);
    }
    until_applied(&node);
    assert_eq!(drain(&mut feed), Ok(vec![b"once".into(), b"plain".into()]));
    node.snapshot().and_then(answer).expect("taken");
    node.shutdown().expect("it ends");
    let node = start();
    commit(&node, &numbered);
    until_applied(&node);
    let mut feed = node
        .subscribe_at(Position::at(1))
        .expect("the log is still there");
    assert_eq!(drain(&mut feed), Ok(vec![b"once".into(), b"plain".into()]));
}

#[test]
fn a_subscriber_holds_the_log_up_to_its_limit_and_is_told_beyond() {
    let places = Places::new();
    let node = start_single(&places, Tally::default()).expect("it starts");
    let subscribe = |from| {
        node.subscribe_at(Position::at(from))
            .expect("it is in the log")
    };
    let (mut patient, mut modest) = (
        subscribe(1).hold_log(1 << 20),
        subscribe(1).hold_log(1 << 10),
    );
    fill_and_snapshot(&node);
    fill_and_snapshot(&node);
    assert_eq!(drain(&mut patient).map(|commands| commands.len()), Ok(48));
    until("the log is compacted", || node.status().first > 1);
    let fallen = drain(&mut modest).expect_err("it is too far behind");
    assert_matches!(fallen, SubscribeError::Compacted { first } if first > 1, "{fallen}");
    let early = node.subscribe_at(Position::at(1));
    assert_matches!(early, Err(SubscribeError::Compacted { .. }));
    let last = node.status().last;
    assert_eq!(subscribe(last + 1).next_index(), last + 1);
    for from in [last + 2, u64::MAX] {
        assert_eq!(
            node.subscribe_at(Position::at(from)).map(drop),
            Err(SubscribeError::Future { last })
        );
    }
}

#[test]
fn a_batch_and_a_subscription_outlive_their_node() {
    let places = Places::new();
    let start = || start_single(&places, Tally::default()).expect("it starts");
    let old = start();
    let first = commit(&old, &[b'a'; 8000]).index;
    (0..3).for_each(|_| _ = commit(&old, &[b'a'; 8000]));
    until("all is applied", || old.status().applied == first + 3);
    let [mut feed, mut prompt, mut late] =
        [(); 3].map(|()| old.subscribe_at(Position::at(first)).expect("it runs"));
    let batch = feed.try_next().expect("it runs").expect("a batch");
    let held: Vec<&[u8]> = commands_of(&batch).collect();
    let own = [[b'a'; 8000]; 4];
    old.shutdown().expect("it stops");

    let mut delivered = Vec::new();
    while let Ok(Some(batch)) = prompt.try_next() {
        delivered.extend(commands_of(&batch).map(<[u8]>::to_vec));
    }
    assert!(delivered == own, "what was applied before the stop");

    let new = start();
    (0..4).for_each(|_| fill_and_snapshot(&new));
    assert!(new.status().first > first + 3);
    assert!(held == own, "the bytes of the batch have changed");
    match late.try_next() {
        Ok(batch) => assert!(commands_of(&batch.expect("a batch")).eq(held)),
        Err(error) => assert_eq!(error, SubscribeError::Stopped),
    }
}

#[test]
fn the_directory_stays_locked_while_the_state_machine_holds_an_entry() {
    struct Holder(mpsc::Sender<()>, mpsc::Receiver<()>);
    impl StateMachine for Holder {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
            while batch.next().is_some() {
                let _ = (self.0.send(()), self.1.recv());
            }
            Ok(())
        }

        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }

    let places = Places::new();
    let ((holds, is_holding), (release, is_released)) = (mpsc::channel(), mpsc::channel());
    let builder =
        hasty(places.sole_initial_member()).threads(ringraft::options::Threads::SeparateApply);
    let lock = places.data_dir(0).join("group-0/LOCK");
    let node = builder
        .start(Holder(holds, is_released))
        .expect("it starts");
    node.wait_for_leader(DEADLINE).expect("it leads");
    let _pending = node.propose(b"held").expect("proposed");
    is_holding.recv_timeout(DEADLINE).expect("it is applied");
    // The other stages hold the lock too, until they give up the proposal.
    until(
        "only the apply stage still runs",
        || matches!(node.shutdown(), Err(ShutdownError::StillRunning { stages, .. }) if stages == ["apply"]),
    );
    drop(node);
    DiskLock::shared(&lock).expect_err("another process could reuse the segment");
    drop(release);
    until("the lock is free", || DiskLock::shared(&lock).is_ok());
}
