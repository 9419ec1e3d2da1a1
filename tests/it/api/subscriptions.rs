//! Subscriptions to the log.

use std::time::Duration;

use ringraft::session::{Request, SessionLimits};
use ringraft::{Node, Session, Sessions, SubscribeError, Subscription};

use super::on_disk::{Tally, fill_and_snapshot, start_single};
use super::{DEADLINE, PLANS, Places, Three, answer, block_on, commit, until};

/// The commands that are applied by now.
fn drain(feed: &mut Subscription) -> Result<Vec<Vec<u8>>, SubscribeError> {
    let mut commands = Vec::new();
    while let Some(batch) = feed.try_next()? {
        commands.extend(batch.entries().map(|entry| entry.command.to_vec()));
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
        let three = Three::start(|config| config.host.threads = threads.clone());
        let readers = three.nodes.iter().enumerate().map(|(at, node)| {
            let mut feed = node.subscribe(0).expect("from the beginning");
            std::thread::spawn(move || {
                let mut got = Vec::new();
                while got.len() < 100 {
                    let batch = match at {
                        0 => block_on(feed.next_batch()).expect("it runs"),
                        _ => feed.wait(DEADLINE).expect("it runs").expect("in time"),
                    };
                    got.extend(
                        batch
                            .entries()
                            .map(|entry| (entry.index, entry.command.to_vec())),
                    );
                }
                (got, feed)
            })
        });
        let readers: Vec<_> = readers.collect();
        let sent = (0..100).map(|n| (commit(&three.nodes[0], &[n]).index, vec![n]));
        let sent: Vec<_> = sent.collect();
        // A follower learns of the last commit from the leader, so no node stops before all have read.
        let read = readers.into_iter().map(|reader| reader.join());
        let read: Vec<_> = read.map(|read| read.expect("no panic")).collect();
        for (node, (got, mut feed)) in three.nodes.iter().zip(read) {
            assert_eq!(got, sent);
            assert!(matches!(feed.wait(Duration::from_millis(1)), Ok(None)));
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
    let mut feed = node.subscribe(1).expect("from the beginning");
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
    let mut feed = node.subscribe(1).expect("the log is still there");
    assert_eq!(drain(&mut feed), Ok(vec![b"once".into(), b"plain".into()]));
}

#[test]
fn a_subscriber_holds_the_log_up_to_its_limit_and_is_told_beyond() {
    let places = Places::new();
    let node = start_single(&places, Tally::default()).expect("it starts");
    let subscribe = |from| node.subscribe(from).expect("it is in the log");
    let (mut patient, mut modest) = (
        subscribe(1).hold_log(1 << 20),
        subscribe(1).hold_log(1 << 10),
    );
    fill_and_snapshot(&node);
    fill_and_snapshot(&node);
    assert_eq!(drain(&mut patient).map(|commands| commands.len()), Ok(48));
    until("the log is compacted", || node.status().first > 1);
    let fallen = drain(&mut modest).expect_err("it is too far behind");
    assert!(
        matches!(fallen, SubscribeError::Compacted { first } if first > 1),
        "{fallen}"
    );
    let early = node.subscribe(1);
    assert!(
        matches!(early, Err(SubscribeError::Compacted { .. })),
        "{early:?}"
    );
    let last = node.status().last;
    assert_eq!(subscribe(last + 1).next_index(), last + 1);
    for from in [last + 2, u64::MAX] {
        assert_eq!(
            node.subscribe(from).map(drop),
            Err(SubscribeError::Future { last })
        );
    }
}
