//! `Node::events`: what has happened, in order, for slow subscribers too.

use std::assert_matches;
use std::sync::mpsc;

use ringraft::error::{Fault, WaitError};
use ringraft::watch::{Event, EventKind, Events};

use super::*;

/// Takes events until `is_last` holds for one.
fn until_event(events: &mut Events, is_last: impl Fn(&EventKind) -> bool) -> Vec<Event> {
    let mut taken = Vec::new();
    loop {
        let event = events.wait(DEADLINE);
        let event = event.unwrap_or_else(|error| panic!("{error} after {taken:?}"));
        let is_over = is_last(&event.kind);
        taken.push(event);
        if is_over {
            return taken;
        }
    }
}

/// Checks that no event is left out, that each leadership ends before the next one begins, and that
/// terms rise.
fn check_order(events: &[Event]) {
    let (mut next, mut last_term, mut current) = (0, 0, None);
    for Event { number, kind, .. } in events {
        assert_eq!(*number, next, "{events:?}");
        next += 1;
        match *kind {
            EventKind::Missed { count } => next += count - 1,
            EventKind::Leads { term } | EventKind::Follows { term, .. } => {
                assert!(current.is_none() && term >= last_term, "{events:?}");
                (last_term, current) = (term, Some(kind.to_string()));
            }
            EventKind::StoppedLeading { .. } | EventKind::StoppedFollowing { .. } => {
                let began = kind.to_string().replace("stopped leading", "leads");
                let began = began.replace("stopped following", "follows");
                assert_eq!(current.take(), Some(began), "{events:?}");
            }
            _ => {}
        }
    }
    assert_eq!(current, None, "its leadership has ended: {events:?}");
}

/// The events from the first to the last of a node that stops.
fn all(mut events: Events) -> Vec<Event> {
    let mut taken = Vec::new();
    loop {
        match events.wait(DEADLINE) {
            Ok(event) => taken.push(event),
            Err(WaitError::Stopped) => return taken,
            Err(error) => panic!("{error} after {taken:?}"),
        }
    }
}

#[test]
fn leaderships_are_reported_in_order_and_end_with_the_node() {
    for threads in PLANS {
        let three = Rig::three(|builder| builder.threads(threads.clone()));
        let first = three.until_leader(&[0, 1, 2]);
        let left: Vec<usize> = (0..3).filter(|&at| at != first).collect();
        let awaited = three.nodes[left[0]].events();
        let (told, heard) = mpsc::channel();
        let callback = move |event| drop(told.send(event));
        let listener = three.nodes[left[1]].events().on_event(callback);
        three.nodes[first].shutdown().expect("an orderly shutdown");
        let old_leader = all(three.nodes[first].events());
        check_order(&old_leader);
        let led = |event: &Event| matches!(event.kind, EventKind::Leads { .. });
        assert!(old_leader.iter().any(led), "{old_leader:?}");

        three.until_leader(&left);
        for at in left {
            three.nodes[at].shutdown().expect("an orderly shutdown");
        }
        let listener = listener.expect("a thread");
        listener.join().expect("it ends by itself");
        let (awaited, heard) = (all(awaited), heard.iter().collect::<Vec<_>>());
        check_order(&awaited);
        check_order(&heard);
        let follows = |event: &&Event| matches!(event.kind, EventKind::Follows { .. });
        let count = awaited.iter().chain(&heard).filter(follows).count();
        assert!(count >= 3, "two followed the first leader, one the second");
    }
}

#[test]
fn a_transfer_of_leadership_is_reported_on_both_sides() {
    let three = Rig::three(|it| it);
    let (old, new) = until_some("a transfer succeeds", || {
        let old = three.until_leader(&[0, 1, 2]);
        let new = three.follower_of(old);
        let transfer = three.nodes[old].transfer_leadership(Some(NodeId(new as u32 + 1)));
        let leader = answer(transfer.ok()?).ok()?.id;
        (leader.0 as usize == new + 1).then_some((old, new))
    });
    let id = NodeId(new as u32 + 1);
    let begun = |kind: &EventKind| matches!(kind, EventKind::TransfersLeadership { to, .. } if *to == Some(id));
    let follows =
        |kind: &EventKind| matches!(kind, EventKind::Follows { leader, .. } if *leader == id);
    let mut events = three.nodes[old].events();
    until_event(&mut events, begun);
    until_event(&mut events, follows);
    let leads = |kind: &EventKind| matches!(kind, EventKind::Leads { .. });
    until_event(&mut three.nodes[new].events(), leads);
}

#[test]
fn peers_come_and_go_in_order() {
    let mut rig = Rig::named();
    rig.start(1, "1 2 3");
    let mut events = rig.node(1).events();
    let mut seen = Vec::new();
    for _ in 0..2 {
        rig.start(2, "1 2 3");
        seen.extend(until_event(
            &mut events,
            |kind| matches!(kind, EventKind::PeerUp { peer } if peer.0 == 2),
        ));
        rig.stop(2);
        seen.extend(until_event(
            &mut events,
            |kind| matches!(kind, EventKind::PeerDown { peer } if peer.0 == 2),
        ));
    }
    let peers = seen.iter().filter_map(|event| match event.kind {
        EventKind::PeerUp { peer } => Some((peer.0, "up")),
        EventKind::PeerDown { peer } => Some((peer.0, "down")),
        _ => None,
    });
    let expected = [(2, "up"), (2, "down"), (2, "up"), (2, "down")];
    assert_eq!(peers.collect::<Vec<_>>(), expected);
}

#[test]
fn committed_members_are_reported_learners_too_and_a_removed_node_hears_of_it() {
    let mut rig = Rig::named();
    rig.start(1, "1");
    rig.start(2, "");
    rig.add(2);
    rig.remove(2);
    let mut events = rig.node(2).events();
    until_event(&mut events, |kind| matches!(kind, EventKind::Removed));

    let alone = |kind: &EventKind| matches!(kind, EventKind::MembersCommitted(members) if members.list.len() == 1);
    let events = until_event(&mut rig.node(1).events(), alone);
    let mut lists = Vec::new();
    let mut has_caught_up = false;
    for event in events {
        match event.kind {
            EventKind::MembersCommitted(members) => {
                assert!(!members.changing);
                let list = members
                    .list
                    .iter()
                    .map(|member| (member.id.0, member.votes));
                lists.push(list.collect::<Vec<_>>());
                assert!(has_caught_up || lists.len() == 1, "{lists:?}");
            }
            EventKind::CaughtUp { peer } => has_caught_up |= peer == NodeId(2),
            _ => {}
        }
    }
    lists.dedup(); // A change may have been taken back, and made again.
    let expected = [
        vec![(1, true), (2, false)],
        vec![(1, true), (2, true)],
        vec![(1, true)],
    ];
    assert_eq!(lists, expected);
}

/// More events than are kept, while the listener does not return.
#[test]
fn a_slow_listener_delays_nothing_and_learns_how_many_events_it_missed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (node, _) = alone(dir.path(), |it| it);
    commit(
        &node,
        b"a leader changes members once it has committed an entry",
    );
    let (gate, opened) = mpsc::channel::<()>();
    let (told, heard) = mpsc::channel();
    let listener = node.events().on_event(move |event| {
        drop(told.send(event));
        let _ = opened.recv(); // Blocks until the gate is dropped.
    });
    let first = heard.recv_timeout(DEADLINE).expect("the first event");
    for at in 0..100 {
        let mut members = node.members();
        match at % 2 {
            0 => members.list.push(Member::learner(NodeId(2), "127.0.0.1:1")),
            _ => drop(members.list.pop()),
        }
        let changed = node.change_members(&members.list, members.index);
        answer(changed.expect("it is taken")).expect("the members change");
    }
    // Otherwise the events of the shutdown could make the listener miss some a second time.
    node.shutdown().expect("an orderly shutdown");
    drop(gate);
    listener
        .expect("a thread")
        .join()
        .expect("it ends by itself");
    let rest: Vec<Event> = heard.iter().collect();
    let missed = |event: &&Event| matches!(event.kind, EventKind::Missed { .. });
    assert_eq!(rest.iter().filter(missed).count(), 1, "{rest:?}");
    assert!(rest.len() < 100, "{} events were kept", rest.len());
    let mut next = first.number + 1;
    for event in rest {
        assert_eq!(event.number, next);
        next += match event.kind {
            EventKind::Missed { count } => count,
            _ => 1,
        };
    }
    assert!(next > 100, "every event is counted, not only {next}");
}

#[test]
fn one_thread_follows_many_nodes_until_the_last_has_ended() {
    let three = Rig::three(|it| it);
    let mut merged = three.nodes[0].events();
    merged.merge(three.nodes[1].events());
    merged.merge(three.nodes[2].events());
    let (told, heard) = mpsc::channel();
    let listener = merged.on_event(move |event| drop(told.send(event.kind.to_string())));
    for node in &three.nodes {
        assert!(!listener.as_ref().expect("a thread").is_finished());
        node.abort();
    }
    listener
        .expect("a thread")
        .join()
        .expect("it ends by itself");
    let merged: Vec<String> = heard.iter().collect();
    for node in &three.nodes {
        let mut merged = merged.iter();
        for event in all(node.events()) {
            let text = event.kind.to_string();
            assert!(
                merged.any(|other| *other == text),
                "{text} is missing or late"
            );
        }
    }
}

#[test]
fn the_last_event_is_the_fault_that_stopped_the_node() {
    for threads in PLANS {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (node, _) = alone(dir.path(), |builder| builder.threads(threads.clone()));
        let events = node.events();
        drop(node.propose(b"panic").expect("it is taken"));
        let mut events = all(events);
        let last = events.pop().expect("there are events");
        assert_matches!(
            last.kind,
            EventKind::Fault(Fault::StateMachine(_)),
            "{last}"
        );
        check_order(&events);
        assert!(!events.is_empty(), "it led");
    }
}

/// A state machine that waits for events of its own node.
struct Waits {
    events: Arc<Mutex<Option<Events>>>,
    told: mpsc::Sender<WaitError>,
}

impl StateMachine for Waits {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        let events = self.events.lock().expect("no panic with the lock").take();
        let mut events = events.expect("there is one command");
        while events.wait(Duration::ZERO).is_ok() {}
        let refused = events.wait(DEADLINE).expect_err("it would block the node");
        self.told.send(refused).map_err(io::Error::other)
    }
    fn query(&self, _query: &[u8], _reply: &mut Vec<u8>) {}
}

#[test]
fn a_thread_of_the_node_does_not_wait_for_its_events() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (listener, addr) = listen();
    let builder = small(Node::builder(
        NodeId(1),
        dir.path(),
        vec![Member::voter(NodeId(1), addr)],
    ));
    let (events, (told, heard)) = (Arc::new(Mutex::new(None)), mpsc::channel());
    let machine = Waits {
        events: events.clone(),
        told,
    };
    let node = builder
        .listener(listener)
        .start(machine)
        .expect("the node starts");
    *events.lock().expect("no panic with the lock") = Some(node.events());
    commit(&node, b"x");
    assert_eq!(heard.recv_timeout(DEADLINE), Ok(WaitError::WouldDeadlock));
}
