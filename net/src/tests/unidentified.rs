//! Tests that connections without a valid hello are closed, and connected peers are unaffected.

use std::time::Duration;

use ringraft_session::NodeId;

use super::harness::{CLUSTER, Raw, World, frame, hello, hello_frame};
use crate::hello::{HELLO, Hello, REFUSE};
use crate::{Config, Refusal};

/// Runs `story` while two nodes are connected, and checks that their connection is unaffected.
fn while_two_nodes_are_connected(change: fn(&mut Config), story: impl FnOnce(&mut World)) {
    let mut world = World::connected(2, change);
    world.node(1).small(2, 1).expect("up");
    story(&mut world);
    world.node(1).small(2, 2).expect("still up");
    world.until("the frames have arrived", |w| {
        w.node(2).kinds_from(1) == [1, 2]
    });
    assert_eq!(
        (world.node(1).downs(2), world.node(2).downs(1)),
        (vec![], vec![])
    );
}

/// Sends `bytes` to node 2, and expects the connection to be closed without an answer.
fn is_cut_off(bytes: &[u8]) {
    while_two_nodes_are_connected(
        |_| {},
        |world| {
            let mut raw = Raw::connect(world.node(2).addr);
            raw.write(bytes);
            raw.until_ended(world);
            assert_eq!(
                raw.next(),
                None,
                "an unidentified connection gets no answer"
            );
            assert_eq!(world.node(2).rejected(), 1);
        },
    );
}

/// Sends a hello to node 2, and expects this refusal.
fn is_refused(hello: Hello, refusal: Refusal) {
    while_two_nodes_are_connected(
        |_| {},
        |world| {
            let mut raw = Raw::connect(world.node(2).addr);
            raw.write(&hello_frame(hello));
            // More than a hello, so that closing too early would reset the connection and destroy
            // the refusal.
            raw.write(&frame(1, b"unread", &[7; 2000]));
            world.frozen = true;
            let (kind, head) = raw.until_next(world);
            assert_eq!((kind, &head[..]), (REFUSE.kind, &refusal.encode()[..]));
            raw.until_ended(world);
            assert_eq!(world.node(2).rejected(), 1);
            world.frozen = false;
        },
    );
}

#[test]
fn an_http_request_is_cut_off() {
    is_cut_off(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n");
}

#[test]
fn garbage_is_cut_off() {
    is_cut_off(&[0; 64]);
    is_cut_off(&[0xFF; 64]);
}

#[test]
fn a_length_above_that_of_any_hello_is_cut_off() {
    is_cut_off(&frame(HELLO.kind, &hello(1, 2).encode(), &[0; 1 << 20])[..16]);
}

#[test]
fn a_hello_with_a_flipped_bit_is_cut_off() {
    let mut bytes = hello_frame(hello(1, 2));
    bytes[30] ^= 1;
    is_cut_off(&bytes);
}

#[test]
fn a_frame_before_the_hello_is_cut_off() {
    is_cut_off(&frame(1, b"let me in", &[]));
}

#[test]
fn a_wrong_magic_is_cut_off() {
    let mut head = hello(1, 2).encode();
    head[0] ^= 1;
    is_cut_off(&frame(HELLO.kind, &head, &[]));
}

#[test]
fn a_node_of_another_cluster_is_refused() {
    is_refused(
        Hello {
            cluster: 0xC2,
            ..hello(1, 2)
        },
        Refusal::Cluster {
            ours: CLUSTER,
            theirs: 0xC2,
        },
    );
}

#[test]
fn an_incompatible_protocol_is_refused() {
    is_refused(
        Hello {
            version: 7,
            oldest: 5,
            ..hello(1, 2)
        },
        Refusal::Version { ours: 2, theirs: 7 },
    );
}

#[test]
fn a_connection_with_another_guard_is_refused() {
    is_refused(
        Hello {
            guard: 1,
            ..hello(1, 2)
        },
        Refusal::Guard { ours: 0, theirs: 1 },
    );
}

#[test]
fn a_node_with_the_same_id_is_refused() {
    is_refused(hello(2, 2), Refusal::OwnId { node: NodeId(2) });
}

#[test]
fn a_hello_to_another_node_is_refused() {
    is_refused(
        hello(1, 3),
        Refusal::WrongNode {
            ours: NodeId(2),
            theirs: NodeId(3),
        },
    );
}

#[test]
fn a_connection_without_a_complete_hello_times_out() {
    while_two_nodes_are_connected(
        |_| {},
        |world| {
            let mut raw = Raw::connect(world.node(2).addr);
            raw.write(&hello_frame(hello(1, 2))[..20]);
            world.until("it is accepted", |w| w.node(2).net.conns.len() == 2);
            world.pass(Duration::from_millis(1900));
            raw.read();
            assert!(!raw.ended, "it has two seconds");
            world.pass(Duration::from_millis(200));
            raw.until_ended(world);
        },
    );
}

#[test]
fn a_refused_connection_that_stays_open_times_out() {
    while_two_nodes_are_connected(
        |_| {},
        |world| {
            let mut raw = Raw::connect(world.node(2).addr);
            raw.write(&hello_frame(hello(1, 3)));
            assert_eq!(raw.until_next(world).0, REFUSE.kind);
            let is_there = |world: &mut World| world.node(2).net.conns.at(1).is_some();
            assert!(is_there(world), "it is read until it closes");
            world.pass(Duration::from_millis(2100));
            assert!(!is_there(world), "but not for ever");
        },
    );
}

#[test]
fn too_many_silent_connections_evict_the_oldest() {
    while_two_nodes_are_connected(
        |config| config.max_unidentified = 4,
        |world| {
            let addr = world.node(2).addr;
            let mut silent: Vec<Raw> = (0..10).map(|_| Raw::connect(addr)).collect();
            world.until("the first ones are closed", |_| {
                silent.iter_mut().for_each(Raw::read);
                silent.iter().filter(|raw| raw.ended).count() == 6
            });
            assert!(
                silent[..6].iter().all(|raw| raw.ended),
                "the oldest are closed first"
            );
            // The real node 1 gets through although the silent connections remain.
            let mut raw = Raw::connect(addr);
            raw.write(&hello_frame(hello(1, 3)));
            assert_eq!(raw.until_next(world).0, REFUSE.kind, "it is answered");
        },
    );
}

#[test]
fn a_peer_that_sends_garbage_is_disconnected_and_may_return() {
    let mut world = World::of(1, |_| {});
    let two = super::harness::listener();
    world
        .start(2, two, 200)
        .net
        .set_peers(&[(NodeId(1), ([127, 0, 0, 1], 1).into())]);
    world.stop(1);
    let too_long = frame(1, b"", &vec![0; 5 << 20]);
    let mut damaged = frame(1, b"some head", &[]);
    damaged[18] ^= 4;
    let second_hello = hello_frame(hello(1, 2));
    for (count, wrong) in [&too_long[..16], &damaged, &second_hello]
        .into_iter()
        .enumerate()
    {
        let mut raw = Raw::connect(world.node(2).addr);
        raw.write(&hello_frame(hello(1, 2)));
        raw.write(&frame(5, b"well formed", &[]));
        raw.write(wrong);
        raw.until_ended(&mut world);
        world.until("the valid frame has arrived and the peer is down", |w| {
            w.node(2).kinds_from(1).len() == count + 1 && w.node(2).downs(1).len() == count + 1
        });
    }
    let reasons: Vec<String> = world
        .node(2)
        .downs(1)
        .iter()
        .map(ToString::to_string)
        .collect();
    assert!(
        reasons[0].contains("over the limit of 4259840"),
        "{reasons:?}"
    );
    assert!(reasons[1].contains("checksum"), "{reasons:?}");
    assert!(reasons[2].contains("kind 0xf0"), "{reasons:?}");
}

#[test]
fn strangers_are_accepted_together_and_do_not_enter_the_poll() {
    while_two_nodes_are_connected(
        |_| {},
        |world| {
            let addr = world.node(2).addr;
            world.frozen = true;
            let mut first = Raw::connect(addr);
            first.write(&[0xFF; 64]);
            first.until_ended(world);
            let mut others: Vec<Raw> = (0..10).map(|_| Raw::connect(addr)).collect();
            others.iter_mut().for_each(|raw| raw.write(&[0xFF; 64]));
            for _ in 0..100 {
                world.poll_all();
            }
            assert_eq!(world.node(2).rejected(), 1, "the others wait in the system");
            let woken = world
                .node(2)
                .net
                .next_timer()
                .expect("it accepts them later");
            assert!(woken <= world.now() + Duration::from_millis(5));
            world.frozen = false;
            others.iter_mut().for_each(|raw| raw.until_ended(world));
            assert_eq!(world.node(2).rejected(), 11);
        },
    );
}
