//! The feed and the outputs, as a client gets them.

use std::assert_matches;
use std::io;
use std::time::Duration;

use ringraft::feed::FeedItem;
use ringraft::{Batch, ServeOptions, StateMachine};
use ringraft_client::{Error, Feed, FeedEvent, Options, Position};
use ringraft_session::wire::{self, Call, Fetch, Outcome, Response};

use super::raw::{Raw, frame};
use super::{Rig, count, echo, outcome};
use crate::api::answer;
use crate::{DEADLINE, until_some};

/// Takes the items of a node and those of a client.
fn describe(item: FeedItem<'_>) -> (String, Position) {
    let text = format!("{:?} {} {}", item.event, item.index, item.time_us);
    (text, item.position)
}

/// Reads at least `count` items.
fn take(feed: &mut Feed, count: usize) -> Vec<(String, Position)> {
    let mut items = Vec::new();
    while items.len() < count {
        let batch = feed.wait(DEADLINE).expect("no error").expect("a batch");
        assert_eq!(batch.position(), feed.position());
        items.extend(batch.items().map(|item| describe(item.into())));
    }
    items
}

#[test]
fn a_client_gets_the_feed_of_a_node_and_resumes_after_any_item_on_another() {
    let service = Rig::serving_three();
    let (writer, reader) = (service.client(), service.client());
    let mut feed = reader.subscribe_at(Position::at(1));
    count(writer.propose(b"timer"));
    let mut items = take(&mut feed, 3);
    let failed = reader.node().expect("it is connected") as usize - 1;
    service.nodes[failed].abort();
    count(writer.propose(b"last"));
    drop(writer);
    items.extend(take(&mut feed, 3));

    let kinds = items
        .iter()
        .map(|(event, _)| event.split([' ', '(']).next().expect("a name"));
    assert!(
        kinds.eq([
            "Command",
            "Output",
            "Timer",
            "Command",
            "Output",
            "SessionEnded"
        ]),
        "{items:?}"
    );
    let mut local = service.nodes[(failed + 1) % 3]
        .subscribe_at(Position::at(1))
        .expect("it has the log");
    let mut expected = Vec::new();
    while expected.len() < items.len() {
        let batch = local.wait(DEADLINE).expect("no error").expect("a batch");
        expected.extend(batch.items().map(describe));
    }
    assert_eq!(items, expected);
    for (at, (_, position)) in (1..).zip(&items) {
        assert_eq!(
            take(&mut reader.subscribe_at(*position), items.len() - at),
            items[at..]
        );
    }
    let outputs = take(&mut reader.subscribe_at(Position::at(1)).outputs_only(), 2);
    assert_eq!(outputs, [1, 4].map(|at| items[at].clone()));
}

#[test]
fn a_position_from_another_cluster_gets_an_error() {
    let services = [(); 2].map(|()| Rig::serving_one(&ServeOptions::new()));
    let [one, other] = services.each_ref().map(Rig::client);
    for (client, commands) in [(&one, 9), (&other, 4)] {
        (0..commands).for_each(|_| _ = count(client.propose(b"+")));
    }
    // Within the other log, and beyond it.
    for (_, position) in take(&mut one.subscribe_at(Position::at(1)), 18) {
        assert_eq!(
            other.subscribe_at(position).wait(DEADLINE).err(),
            Some(Error::OtherHistory)
        );
    }
    assert_eq!(count(other.propose(b"+")), 5);
}

#[test]
fn a_client_gets_from_another_node_what_its_own_has_dropped() {
    let service = Rig::serving(3, &ServeOptions::new(), echo, |builder| {
        builder.trailing_entries(0)
    });
    let (client, mut sent) = (service.client(), 0);
    service.nodes[1]
        .hold_log("export", Position::at(1), u64::MAX)
        .expect("held");
    crate::until("only node 2 has the first entries", || {
        (0..10).for_each(|_| sent = count(client.propose(&[7; 60_000])) as usize);
        // Otherwise node 2 could need a snapshot.
        service.nodes[1]
            .until_caught_up()
            .and_then(answer)
            .expect("it follows");
        [0, 2].into_iter().all(|at| {
            drop(service.nodes[at].snapshot().map(answer));
            service.nodes[at].subscribe_at(Position::at(1)).is_err()
        })
    });
    let options = Options::new()
        .prefer_leader(false)
        .connection_timeout(DEADLINE);
    let reader = service.client_with(options);
    let mut feed = reader.subscribe_at(Position::at(1)).outputs_only();
    assert_eq!(take(&mut feed, sent).len(), sent);
    count(client.propose(b"+"));
    assert!(take(&mut feed, 1)[0].0.starts_with("Output([43])"));
    service.nodes[1].abort();
    count(client.propose(b"-"));
    assert!(take(&mut feed, 1)[0].0.starts_with("Output([45])"));
}

#[test]
fn a_compacted_position_gets_the_index_from_which_to_go_on() {
    let service = Rig::serving(1, &ServeOptions::new(), echo, |builder| {
        builder.trailing_entries(0)
    });
    let client = service.client();
    let mut from = until_some("the log is compacted", || {
        (0..10).for_each(|_| _ = count(client.propose(&[7; 60_000])));
        drop(service.nodes[0].snapshot().map(answer));
        match client.subscribe_at(Position::at(1)).wait(DEADLINE).err()? {
            Error::Compacted { first } => Some(first),
            error => panic!("{error}"),
        }
    });
    outcome(client.propose(b"+")).expect("applied");
    let batch = until_some("the compaction has ended", || {
        match client.subscribe_at(Position::at(from)).wait(DEADLINE) {
            Err(Error::Compacted { first }) if first > from => {
                from = first;
                None
            }
            batch => batch.expect("no error"),
        }
    });
    let item = batch.items().next().expect("an item");
    assert!(
        item.index == from && matches!(item.event, FeedEvent::Command { .. }),
        "entry {} for {from}",
        item.index
    );
}

#[test]
fn the_outputs_of_one_entry_may_be_longer_than_a_reply_and_are_read_once() {
    struct Fountain;
    impl StateMachine for Fountain {
        fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
            while batch.next().is_some() {
                (0..5).for_each(|number| batch.emit(&vec![number; 13 << 20]));
            }
            Ok(())
        }

        fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    }

    let service = Rig::serving(1, &ServeOptions::new(), || Fountain, |builder| builder);
    let client = service.client();
    outcome(client.propose(b"+")).expect("applied");
    let (mut feed, mut numbers) = (client.subscribe_at(Position::at(1)), Vec::new());
    let feed_records = crate::api::feed::folder(&service.places);
    assert!(feed_records.exists());
    while numbers.len() < 5 {
        let batch = feed.wait(DEADLINE).expect("no error").expect("a batch");
        // The further replies need no file.
        if feed_records.exists() {
            std::fs::remove_dir_all(&feed_records).expect("removed");
        }
        numbers.extend(batch.items().filter_map(|item| match item.event {
            FeedEvent::Output(output) => Some(output[0]),
            _ => None,
        }));
    }
    assert_eq!(numbers, [0, 1, 2, 3, 4]);
}

#[test]
fn a_thousand_idle_fetches_wait_while_another_is_served_and_end_when_cancelled() {
    let service = Rig::serving_one(&ServeOptions::new());
    let client = service.client();
    let end = outcome(client.propose(b"+")).expect("applied").index + 1;
    let mut raw = Raw::greeted(service.addresses[0]);
    let mut answers_to = |calls: Vec<(u32, Call<'_>)>, count| {
        let frames = calls
            .iter()
            .flat_map(|(id, call)| frame(wire::CALL, |out| call.encode(*id, out)));
        raw.send(&Vec::from_iter(frames));
        let mut answers = Vec::new();
        while answers.len() < count {
            let frame = raw.next().expect("it is open");
            let mut body = &frame.body[..];
            while frame.kind == wire::ANSWERS
                && let Some(answer) = Response::decode(&mut body)
            {
                answers.push((answer.id, answer.outcome));
            }
        }
        answers
    };
    let fetch = |index| {
        Call::Fetch(Fetch {
            position: Position::at(index),
            wait_ms: u32::MAX,
            outputs_only: true,
        })
    };
    let calls = (0..1000)
        .map(|id| (id, fetch(end)))
        .chain([(1000, fetch(1))]);
    assert_eq!(answers_to(calls.collect(), 1), [(1000, Outcome::Done)]);
    // The first two ids have no fetch.
    let cancels = [1000, 7777, 5, 5, 999].map(|id| (id, Call::Cancel));
    assert_eq!(
        answers_to(cancels.into(), 2),
        [5, 999].map(|id| (id, Outcome::Unavailable))
    );
    count(client.propose(b"+"));
    assert!(
        answers_to(Vec::new(), 998)
            .iter()
            .all(|it| it.1 == Outcome::Done)
    );
}

#[test]
fn a_dropped_feed_leaves_no_request_behind() {
    let service = Rig::serving_one(&ServeOptions::new());
    let client = service.client_with(Options::new().max_pending(1));
    let end = outcome(client.propose(b"+")).expect("applied").index + 1;
    for _ in 0..100 {
        let batch = client.subscribe_at(Position::at(end)).wait(Duration::ZERO);
        assert!(batch.expect("no error").is_none());
    }
    assert_eq!(super::total(&client), 1);
}

#[test]
fn feeds_with_more_answers_than_a_connection_takes_all_catch_up() {
    let service = Rig::serving_one(&ServeOptions::new().max_unsent_bytes(1));
    let client = service.client();
    (0..10).for_each(|_| _ = count(client.propose(&[7; 60_000])));
    let mut feeds = Vec::from_iter((0..30).map(|_| (client.subscribe_at(Position::at(1)), 0)));
    crate::until("all have caught up", || {
        for (feed, items) in &mut feeds {
            let batch = feed.wait(Duration::ZERO).expect("no error");
            *items += batch.map_or(0, |batch| batch.items().count());
            assert!(*items == 20 || !feed.is_caught_up(), "after {items} items");
        }
        feeds.iter().all(|(feed, _)| feed.is_caught_up())
    });
    let mut feed = client.subscribe_at(feeds[0].0.position());
    assert!(!feed.is_caught_up());
    crate::until("a feed without items learns it too", || {
        feed.wait(Duration::ZERO).expect("no error").is_none() && feed.is_caught_up()
    });
}

#[test]
fn a_client_holds_the_log_of_every_node_until_it_releases_it() {
    let options = ServeOptions::new().max_hold_bytes(1 << 30);
    let service = Rig::serving(3, &options, echo, |builder| builder.trailing_entries(0));
    let client = service.client_with(Options::new().connection_timeout(DEADLINE));
    let firsts_after_snapshots = || {
        (0..4).for_each(|_| _ = count(client.propose(&[7; 60_000])));
        for node in &service.nodes {
            crate::until("it follows", || {
                node.until_caught_up().and_then(answer).is_ok()
            });
        }
        service.nodes.iter().map(|node| {
            node.snapshot().and_then(answer).expect("taken");
            node.status().first
        })
    };
    client
        .hold_log("export", Position::at(1), 1 << 30)
        .expect("held");
    (0..4).for_each(|_| assert!(firsts_after_snapshots().eq([1; 3])));
    client.release_hold("export").expect("released");
    crate::until("the log is compacted", || {
        firsts_after_snapshots().min() > Some(1)
    });
}

#[test]
fn a_hold_beyond_the_limits_is_refused_and_changes_no_other() {
    let service = Rig::serving_one(&ServeOptions::new().max_hold_bytes(1000));
    let (node, client) = (
        &service.nodes[0],
        service.client_with(Options::new().connection_timeout(DEADLINE)),
    );
    let hold = |name: &str, max_bytes| client.hold_log(name, Position::at(2), max_bytes);
    (0..32).for_each(|name| hold(&name.to_string(), 1000).expect("held"));
    node.hold_log("own", Position::at(1), 1 << 30)
        .expect("the embedder has room");
    let (before, long) = (node.holds(), "n".repeat(49));
    for (name, max_bytes, says) in [
        ("0", 1001, "max_hold_bytes"),
        ("32", 1, "32 holds"),
        ("", 1, "name"),
        (&long, 1, "name"),
    ] {
        let refused = hold(name, max_bytes);
        assert_matches!(&refused, Err(Error::HoldRefused(why)) if why.contains(says));
    }
    client
        .release_hold("own")
        .expect("it has none of that name");
    assert_eq!(node.holds(), before);
    client.hold_log("0", Position::at(3), 1000).expect("moved");
    assert!(
        node.holds()
            .iter()
            .any(|it| it.name == "client/0" && it.from == 3)
    );
}
