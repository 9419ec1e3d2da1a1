//! Tests of dialing, refusal, and replaced connections.

use std::net::TcpListener;
use std::time::Duration;

use ringraft_session::NodeId;

use super::harness::{CLUSTER, Raw, Seen, World, frame, hello, hello_frame, listener};
use crate::hello::{HELLO, Hello, REFUSE};
use crate::{ClusterUid, Lane, Reason, Refusal};

#[test]
fn peers_learn_a_new_uid_and_part_once_both_have_stored_different_ones() {
    let mut world = World::connected(2, |_| {});
    let [ours, theirs] = [10, 20].map(|random| ClusterUid::new(0, random));
    let announce = |world: &mut World, id, uid| {
        let net = &mut world.node(id).net;
        net.config.uid.set(uid);
        net.announce_uid();
    };
    announce(&mut world, 1, ours.stored());
    announce(&mut world, 2, theirs);
    world.until("both have heard", |w| {
        w.node(1).net.peer_uids().eq([(NodeId(2), theirs)])
            && w.node(2).net.peer_uids().eq([(NodeId(1), ours.stored())])
    });
    announce(&mut world, 2, theirs.stored());
    world.until("a dial is refused", |w| {
        let refusals = w.node(1).refusals(2);
        refusals
            .iter()
            .any(|(_, it)| matches!(it, Refusal::Uid { .. }))
    });
    assert_eq!(world.node(1).ups(2), 1);
}

#[test]
fn two_nodes_connect_and_exchange_frames() {
    let mut world = World::of(2, |_| {});
    assert!(!world.node(1).net.connected(NodeId(2)));
    world.until("both are up", |w| {
        w.node(1).ups(2) == 1 && w.node(2).ups(1) == 1
    });
    let one = &mut world.node(1).net;
    one.send(NodeId(2), Lane::Small, 3, 9, b"head", None)
        .expect("up");
    one.send(
        NodeId(2),
        Lane::Bulk,
        4,
        8,
        b"",
        Some(b"own checksums".to_vec()),
    )
    .expect("up");
    one.send_covered(
        NodeId(2),
        Lane::Bulk,
        5,
        7,
        b"covered",
        b"by the frame".to_vec(),
    )
    .expect("up");
    world
        .node(2)
        .net
        .send(NodeId(1), Lane::Small, 6, 0, b"", None)
        .expect("up");
    world.until("all has arrived", |w| {
        w.node(2).frames().count() == 3 && w.node(1).frames().count() == 1
    });
    let sent = |kind, group, head: &[u8], body: &[u8]| Seen::Frame {
        from: 1,
        kind,
        group,
        head: head.to_vec(),
        body: body.to_vec(),
    };
    let expected = [
        Seen::Up(1),
        sent(3, 9, b"head", b""),
        sent(4, 8, b"", b"own checksums"),
        sent(5, 7, b"covered", b"by the frame"),
    ];
    assert_eq!(world.node(2).seen, expected);
    let (out, back) = (
        world.node(1).net.stats(NodeId(2)).expect("a peer"),
        world.node(2).net.stats(NodeId(1)).expect("a peer"),
    );
    assert_eq!(
        (
            out.frames_out,
            back.frames_in,
            out.frames_in,
            out.queued_bytes
        ),
        (3, 3, 1, 0)
    );
    assert_eq!(
        (out.bytes_out, out.bytes_in),
        (back.bytes_in, back.bytes_out)
    );
    assert_eq!(
        (out.connects, out.drops, out.up, out.nonce),
        (1, 0, true, Some(200))
    );
}

#[test]
fn a_pair_has_one_connection_which_an_impostor_cannot_disturb() {
    let mut world = World::connected(3, |_| {});
    for (id, peers) in [(1, 2), (2, 2), (3, 2)] {
        assert_eq!(
            world.node(id).net.conns.len(),
            peers,
            "one connection per pair"
        );
    }
    let mut raw = Raw::connect(world.node(2).addr);
    let impostor = Hello {
        cluster: 1,
        ..hello(3, 2)
    };
    raw.write(&hello_frame(impostor));
    let (kind, head) = raw.until_next(&mut world);
    let refusal = Refusal::Cluster {
        ours: CLUSTER,
        theirs: 1,
    };
    assert_eq!((kind, &head[..]), (REFUSE.kind, &refusal.encode()[..]));
    raw.until_ended(&mut world);
    assert!(
        world.node(2).net.connected(NodeId(3)),
        "the connection of the real node 3 is unaffected"
    );
}

#[test]
fn a_node_that_restarts_with_its_directory_is_accepted() {
    let mut world = World::connected(3, |_| {});
    for restarted in [1, 3] {
        let addr = world.stop(restarted);
        world.until("its peers are disconnected", |w| {
            w.nodes
                .iter()
                .all(|node| !node.net.connected(NodeId(restarted)))
        });
        let listener = TcpListener::bind(addr).expect("the port is free again");
        world.start(restarted, listener, u64::from(restarted) * 100);
        let list = world.addresses();
        world.node(restarted).net.set_peers(&list);
        world.until("it is back", |w| {
            w.nodes
                .iter()
                .all(|node| node.id == restarted || node.net.connected(NodeId(restarted)))
        });
    }
    assert_eq!((world.node(2).ups(1), world.node(2).ups(3)), (2, 2));
    assert_eq!(world.node(2).downs(1).len(), 1);
}

#[test]
fn a_flapping_peer_does_not_flood_the_log() {
    let mut world = World::of(2, |_| {});
    world.stop(1);
    // Node 2 accepts node 1, which then refuses node 2: the peer is up and down again with each
    // attempt.
    let refusal = Refusal::Cluster { ours: 1, theirs: 2 };
    for _ in 0..120 {
        let mut raw = Raw::connect(world.node(2).addr);
        raw.write(&hello_frame(hello(1, 2)));
        raw.write(&frame(REFUSE.kind, &refusal.encode(), &[]));
        raw.until_ended(&mut world);
        world.pass(Duration::from_millis(500));
    }
    let ups = world.node(2).ups(1);
    let lines = world.node(2).net.peers[0].connect_log_limiter.passed;
    assert!(ups > 60, "it came up {ups} times");
    assert!((1..=14).contains(&lines), "{lines} lines in a minute");
}

#[test]
fn a_second_connection_of_a_peer_replaces_the_first() {
    let mut world = World::of(1, |_| {});
    world
        .start(2, listener(), 200)
        .net
        .set_peers(&[(NodeId(1), ([127, 0, 0, 1], 1).into())]);
    world.stop(1);
    let addr = world.node(2).addr;
    // Node 1 is played by raw sockets. Its first connection is left half-open, as after a power
    // failure.
    let mut first = Raw::connect(addr);
    first.write(&hello_frame(hello(1, 2)));
    assert_eq!(first.until_next(&mut world).0, HELLO.kind);
    first.write(&frame(1, b"from the first", &[]));
    world.until("it is up and its frame there", |w| {
        w.node(2).kinds_from(1) == [1]
    });
    let mut second = Raw::connect(addr);
    second.write(&hello_frame(hello(1, 2)));
    second.write(&frame(2, b"from the second", &[]));
    first.until_ended(&mut world);
    world.until("the frame of the second arrives", |w| {
        w.node(2).kinds_from(1) == [1, 2]
    });
    assert!(world.node(2).net.connected(NodeId(1)));
    let order: Vec<Seen> = world
        .node(2)
        .seen
        .iter()
        .filter(|seen| !matches!(seen, Seen::Frame { .. }))
        .cloned()
        .collect();
    assert_eq!(
        order,
        [Seen::Up(1), Seen::Down(1, Reason::Replaced), Seen::Up(1)]
    );
}

#[test]
fn an_address_of_the_wrong_node_is_refused() {
    let mut world = World::of(3, |_| {});
    let (two, three) = (world.node(2).addr, world.node(3).addr);
    world
        .node(1)
        .net
        .set_peers(&[(NodeId(2), three), (NodeId(3), three)]);
    world.until("node 1 learns of the refusal", |w| {
        !w.node(1).refusals(2).is_empty() && w.node(1).net.connected(NodeId(3))
    });
    assert_eq!(
        world.node(1).refusals(2)[0],
        (
            true,
            Refusal::WrongNode {
                ours: NodeId(3),
                theirs: NodeId(2)
            }
        )
    );
    // The address is corrected at run time.
    world
        .node(1)
        .net
        .set_peers(&[(NodeId(2), two), (NodeId(3), three)]);
    world.until("node 2 is reached", |w| w.node(1).net.connected(NodeId(2)));
    assert_eq!(
        world.node(1).downs(3),
        [],
        "the correct connection was kept"
    );
}

#[test]
fn the_dialing_side_checks_the_hello_too() {
    let mut world = World::of(1, |_| {});
    let others = listener();
    world
        .node(1)
        .net
        .set_peers(&[(NodeId(2), others.local_addr().expect("bound"))]);
    let mut raw = Raw::accept(&others, &mut world);
    let (kind, head) = raw.until_next(&mut world);
    let expected = Hello {
        address: world.node(1).addr.to_string(),
        guard_nonce: world.node(1).net.credentials_for(NodeId(2)).encode(),
        ..hello(1, 2)
    };
    assert_eq!((kind, &head[..]), (HELLO.kind, &expected.encode()[..]));
    raw.write(&hello_frame(Hello {
        node: NodeId(3),
        ..hello(2, 1)
    }));
    let (kind, head) = raw.until_next(&mut world);
    assert_eq!(
        (kind, &head[..]),
        (
            REFUSE.kind,
            &Refusal::WrongNode {
                ours: NodeId(2),
                theirs: NodeId(3)
            }
            .encode()[..]
        )
    );
    assert_eq!(world.node(1).ups(2), 0);
}

#[test]
fn peers_can_be_added_and_removed_at_run_time() {
    let mut world = World::connected(3, |_| {});
    let all = world.addresses();
    // Node 3 may still need the connection.
    world.node(1).net.set_peers(&all[..2]);
    world.pass(Duration::from_secs(5));
    assert!(world.node(1).net.connected(NodeId(3)) && world.node(3).net.connected(NodeId(1)));
    // A removed peer that is not connected is dialed no longer.
    let addr = world.stop(3);
    world.node(2).net.set_peers(&all);
    world.until("it is down", |w| !w.node(2).net.connected(NodeId(3)));
    world.node(2).net.set_peers(&all[..2]);
    assert_eq!(world.node(2).net.stats(NodeId(3)), None);
    let listener = TcpListener::bind(addr).expect("the port is free again");
    world.start(3, listener, 301);
    world.node(2).net.set_peers(&all);
    world.until("it is connected again", |w| {
        w.node(2).net.connected(NodeId(3))
    });
    assert_eq!(
        (world.node(1).downs(2), world.node(2).downs(1)),
        (vec![], vec![]),
        "the others have seen nothing of it"
    );
}

#[test]
fn an_address_that_leads_back_to_the_node_itself_is_refused() {
    let mut world = World::of(1, |_| {});
    let own = world.node(1).addr;
    world.node(1).net.set_peers(&[(NodeId(2), own)]);
    world.until("the refusal is reported", |w| {
        !w.node(1).refusals(2).is_empty()
    });
    assert_eq!(
        world.node(1).refusals(2)[0],
        (true, Refusal::OwnId { node: NodeId(1) })
    );
}
