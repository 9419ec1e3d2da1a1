//! Tests of cluster nodes that are not listed as peers, and of processes that share a node id.

use std::net::TcpListener;
use std::time::Duration;

use ringraft_session::NodeId;

use super::harness::{Raw, World, hello, hello_frame, listener};
use crate::hello::{HELLO, Hello, REFUSE};
use crate::{Reason, Refusal};

fn both_up(world: &mut World) -> bool {
    world.node(1).net.connected(NodeId(2)) && world.node(2).net.connected(NodeId(1))
}

/// Ends the connection of nodes 1 and 2, and waits until both know.
fn disconnect(world: &mut World) {
    let (one, two) = (world.node(1).downs(2).len(), world.node(2).downs(1).len());
    world.node(1).net.disconnect(NodeId(2), Reason::Closed);
    world.until("both know of the loss", |w| {
        w.node(1).downs(2).len() > one && w.node(2).downs(1).len() > two
    });
}

/// Nodes 1 and 2, connected, of which neither lists the other any more.
fn unlisted_pair() -> World {
    let mut world = World::connected(2, |_| {});
    for node in &mut world.nodes {
        node.net.set_peers(&[]);
    }
    world
}

#[test]
fn a_node_that_knows_nobody_is_reached_and_answers() {
    // Both as the smaller id, which would dial first, and as the larger one.
    for (joiner, member) in [(1, 2), (2, 1)] {
        let mut world = World::of(2, |_| {});
        world.node(joiner).net.set_peers(&[]);
        world.until("both are up", both_up);
        world.node(joiner).small(member, 7).expect("up");
        world.node(member).small(joiner, 8).expect("up");
        world.until("frames pass both ways", |w| {
            w.node(member).kinds_from(joiner) == [7] && w.node(joiner).kinds_from(member) == [8]
        });
        // It learns of the member, and keeps the connection.
        let list = world.addresses();
        world.node(joiner).net.set_peers(&list);
        world.pass(Duration::from_secs(70));
        let downs = (world.node(1).downs(2), world.node(2).downs(1));
        assert_eq!(downs, (vec![], vec![]));
    }
}

#[test]
fn an_unlisted_peer_is_dialed_again_at_the_address_of_its_hello() {
    for (dialer, other) in [(1, 2), (2, 1)] {
        let mut world = World::of(2, |_| {});
        world.node(dialer).net.set_peers(&[]);
        world.until("the other side has connected", both_up);
        // The other side forgets the address, so that only the dialer can connect.
        let peer = &mut world.node(other).net.peers[0];
        peer.address = crate::names::PeerAddress::new("");
        disconnect(&mut world);
        world.until("they are connected again", both_up);
    }
}

#[test]
fn a_joiner_is_found_again_after_a_restart_of_either_side_or_both() {
    for restarted in [&[1][..], &[2], &[1, 2]] {
        let mut world = World::of(2, |_| {});
        world.node(1).net.set_peers(&[]);
        let addr = world.node(1).addr;
        world.until("they are connected", both_up);
        for &id in restarted {
            let addr = world.stop(id);
            let again = TcpListener::bind(addr).expect("the port is free again");
            world.start(id, again, u64::from(id) * 100 + 1);
        }
        world.node(2).net.set_peers(&[(NodeId(1), addr)]);
        world.until("they are connected again", both_up);
    }
}

#[test]
fn unlisted_peers_that_dial_each_other_keep_the_same_connection() {
    // Covers every order of six polls.
    for round in 0..64 {
        let mut world = unlisted_pair();
        disconnect(&mut world);
        world.frozen = true;
        let now = world.node(1).net.now.max(world.node(2).net.now);
        for node in &mut world.nodes {
            node.net.peers[0].dial_at = Some(now);
            node.net.wake_by(now);
        }
        for turn in 0..6 {
            let id = 1 + (round >> turn & 1);
            world.node(id).poll(now, Duration::ZERO);
        }
        world.until("both are up", both_up);
        world.frozen = false;
        world.pass(Duration::from_secs(3));
        assert!(both_up(&mut world), "round {round}");
        for (id, other) in [(1, 2), (2, 1)] {
            let connects = world.node(id).ups(other);
            assert!(connects <= 3, "round {round}: {connects} connections");
            assert_eq!(world.node(id).refusals(other), [], "round {round}");
        }
    }
}

#[test]
fn an_unlisted_peer_that_stays_away_is_forgotten() {
    let mut world = unlisted_pair();
    world.stop(2);
    world.until("it is down", |w| w.node(1).downs(2).len() == 1);
    world.pass(Duration::from_secs(55));
    let drops = world
        .node(1)
        .net
        .stats(NodeId(2))
        .expect("still dialed")
        .drops;
    assert!(drops > 50, "{drops} attempts in 55 s");
    world.pass(Duration::from_secs(10));
    assert_eq!(world.node(1).net.stats(NodeId(2)), None);
    assert_eq!(world.node(1).downs(2).len(), 1);
}

/// Connects by hand to the only node, as a node with this id.
fn connect(world: &mut World, hello: Hello) -> (Raw, u8, Vec<u8>) {
    let mut raw = Raw::connect(world.node(hello.target.0).addr);
    raw.write(&hello_frame(hello));
    let (kind, head) = raw.until_next(world);
    (raw, kind, head)
}

#[test]
fn unlisted_peers_are_limited_and_a_disconnected_one_frees_capacity() {
    let mut world = World::of(1, |config| config.max_unlisted = 2);
    let (first, kind, _) = connect(&mut world, hello(11, 1));
    assert_eq!(kind, HELLO.kind);
    let (_second, kind, _) = connect(&mut world, hello(12, 1));
    assert_eq!(kind, HELLO.kind);
    let (_, kind, head) = connect(&mut world, hello(13, 1));
    let refusal = Refusal::TooManyUnlisted {
        ours: NodeId(1),
        theirs: NodeId(13),
    };
    assert_eq!((kind, &head[..]), (REFUSE.kind, &refusal.encode()[..]));
    drop(first);
    world.until("the first is down", |w| w.node(1).downs(11).len() == 1);
    let (_third, kind, _) = connect(&mut world, hello(13, 1));
    assert_eq!(kind, HELLO.kind);
    let net = &world.node(1).net;
    assert!(
        net.connected(NodeId(12)) && net.connected(NodeId(13)) && net.stats(NodeId(11)).is_none()
    );
}

#[test]
fn a_listed_peer_does_not_count_as_unlisted() {
    let mut world = World::of(1, |config| config.max_unlisted = 1);
    let dead = listener().local_addr().expect("bound");
    world.node(1).net.set_peers(&[(NodeId(12), dead)]);
    for id in [11, 12] {
        let (raw, kind, _) = connect(&mut world, hello(id, 1));
        assert_eq!(kind, HELLO.kind, "node {id}");
        std::mem::forget(raw);
    }
}

#[test]
fn a_process_that_was_replaced_does_not_take_its_node_id_back() {
    let mut world = World::of(2, |_| {});
    world.stop(1);
    let process = |nonce| Hello {
        nonce,
        ..hello(1, 2)
    };
    let (mut first, kind, _) = connect(&mut world, process(0xA));
    assert_eq!(kind, HELLO.kind);
    // As after a restart: the old connection may be half-open.
    let (second, kind, _) = connect(&mut world, process(0xB));
    assert_eq!(kind, HELLO.kind);
    first.until_ended(&mut world);
    // But the old process still runs.
    let (_, kind, head) = connect(&mut world, process(0xA));
    let refusal = Refusal::Duplicate {
        ours: 0xB,
        theirs: 0xA,
    };
    assert_eq!((kind, &head[..]), (REFUSE.kind, &refusal.encode()[..]));
    assert!(world.node(2).net.connected(NodeId(1)));
    // It may return when the other one is gone, which is then the one that was replaced.
    drop(second);
    world.until("the second is down", |w| {
        !w.node(2).net.connected(NodeId(1))
    });
    let (_first, kind, _) = connect(&mut world, process(0xA));
    assert_eq!(kind, HELLO.kind);
    assert_eq!(connect(&mut world, process(0xB)).1, REFUSE.kind);
}

#[test]
fn a_protected_process_is_replaced_only_from_its_own_address() {
    let mut world = World::connected(2, |_| {});
    let list = world.addresses();
    world.node(1).net.protect(NodeId(2), true);
    let twin = world.start(2, listener(), 201);
    twin.net.set_peers(&list[..1]);
    world.pass(Duration::from_secs(10));
    assert_eq!(world.node(1).ups(2), 1);
    let (ours, theirs) = (200, 201);
    let refused = (false, Refusal::Duplicate { ours, theirs });
    assert_eq!(world.node(1).refusals(2).last(), Some(&refused));
    world.node(1).net.protect(NodeId(2), false);
    world.until("the second is connected", |w| w.node(1).ups(2) == 2);
}

#[test]
fn two_processes_with_one_id_do_not_take_turns() {
    let mut world = World::connected(2, |_| {});
    let list = world.addresses();
    // A second node 2, at another address.
    let twin = world.start(2, listener(), 201);
    twin.net.set_peers(&list[..1]);
    world.pass(Duration::from_secs(60));
    let ups = world.node(1).ups(2);
    assert_eq!(ups, 2, "the second process has replaced the first");
    let refusal = Refusal::Duplicate {
        ours: 201,
        theirs: 200,
    };
    let refusals = world.node(2).refusals(1);
    assert!(refusals.len() > 10, "the refused one keeps trying");
    assert!(refusals.iter().all(|refused| *refused == (true, refusal)));
    let text = refusal.to_string();
    assert!(text.contains("0xc9") && text.contains("0xc8"), "{text}");
    let lines = world.node(1).net.peers[0].log_limiter.passed;
    assert!((1..=14).contains(&lines), "{lines} lines in a minute");
}

#[test]
fn a_contested_process_with_two_addresses_is_sought_once() {
    let mut world = World::connected(2, |config| config.address = "127.0.0.1:1".into());
    for _ in 0..30 {
        world.node(1).net.contest(NodeId(2));
        world.node(2).net.contest(NodeId(1));
        world.pass(Duration::from_secs(1));
    }
    assert_eq!(world.node(2).ups(1), 2);
}
