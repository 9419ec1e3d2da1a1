//! Tests of the access control without a guard. A connection from 127.0.0.6 counts as one from
//! another machine.

use std::net::{Ipv4Addr, SocketAddr};

use ringraft_session::NodeId;
use socket2::{Domain, Socket, Type};

use super::harness::{Raw, Seen, World, frame, hello, hello_frame, listener};
use crate::frame::Frame;
use crate::hello::{HELLO, Hello, REFUSE};
use crate::{Config, Refusal};

const ELSEWHERE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 6);
const SECRET: &[u8] = b"only members know this";

/// Connects to node 1 from elsewhere, and sends a hello.
fn dial(world: &mut World, hello: Hello) -> Raw {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    let source = SocketAddr::from((ELSEWHERE, 0));
    socket.bind(&source.into()).expect("a loopback address");
    let connected = socket.connect(&world.node(1).addr.into());
    connected.expect("the node listens");
    let mut raw = Raw::of(socket.into());
    raw.write(&hello_frame(hello));
    raw
}

fn next_hello(raw: &mut Raw, world: &mut World) -> Hello {
    let (kind, head) = raw.until_next(world);
    assert_eq!(kind, HELLO.kind);
    let (label, head, body) = (HELLO, &head[..], &[][..]);
    Hello::decode(&Frame { label, head, body }, HELLO).expect("a hello")
}

fn expect_refusal(raw: &mut Raw, world: &mut World, theirs: u32) {
    world.pass(Config::new(0, NodeId(1), 0).hello_timeout);
    let refusal = Refusal::Stranger {
        ours: NodeId(1),
        theirs: NodeId(theirs),
    };
    let expected = (REFUSE.kind, refusal.encode().to_vec());
    assert_eq!(raw.until_next(world), expected);
}

/// Polls until node 1 has judged this many frames.
fn vet(world: &mut World, mut frames: usize) {
    world.until("the frames are judged", |world| {
        world.node(1).net.vet(|claim| {
            frames -= 1;
            claim.head == SECRET
        });
        frames == 0
    });
}

#[test]
fn a_stranger_learns_nothing_and_displaces_nobody() {
    let mut world = World::connected(2, |_| {});
    world.node(1).net.set_introduction(b"a secret".to_vec());
    let seen = world.node(1).seen.len();
    let of_another_process = Hello {
        nonce: 7,
        ..hello(2, 1)
    };
    // Later than a connection of node 2 itself could cross that of node 1.
    world.pass(Config::new(0, NodeId(1), 0).backoff_max);
    let mut raw = dial(&mut world, of_another_process);
    let answer = next_hello(&mut raw, &mut world);
    assert_eq!((answer.introduction, answer.guard_nonce), (vec![], [0; 32]));
    raw.write(&frame(1, b"a guess", &[]));
    vet(&mut world, 1);
    expect_refusal(&mut raw, &mut world, 2);
    assert_eq!(world.node(1).seen[seen..], []);
    assert!(world.node(1).net.connected(NodeId(2)));
}

#[test]
fn a_stranger_of_another_cluster_neither_gets_an_introduction_nor_leaves_one() {
    let mut world = World::connected(2, |_| {});
    world.node(1).net.set_introduction(b"a secret".to_vec());
    let foreign = Hello {
        cluster: 9,
        introduction: b"stop yourself".to_vec(),
        ..hello(3, 1)
    };
    let mut raw = dial(&mut world, foreign);
    assert_eq!(raw.until_next(&mut world).0, REFUSE.kind);
    let net = &mut world.node(1).net;
    assert_eq!((net.next_foreign(), net.next_misdial()), (None, None));
}

#[test]
fn an_applicant_for_which_the_owner_vouches_loses_no_frame() {
    let mut world = World::connected(2, |_| {});
    let mut raw = dial(&mut world, hello(3, 1));
    next_hello(&mut raw, &mut world);
    // As long as the announcements of the most groups.
    for _ in 0..17 {
        raw.write(&frame(1, &[0; 48_000], &[]));
        vet(&mut world, 1);
    }
    raw.write(&frame(2, SECRET, &[]));
    vet(&mut world, 1);
    raw.write(&frame(3, b"later", b"with a body"));
    world.until("all frames arrive", |world| {
        world.node(1).kinds_from(3) == [&[1; 17][..], &[2, 3]].concat()
    });
    assert_eq!(world.node(1).ups(3), 1);
    world.node(1).small(3, 4).expect("it is connected");
    assert_eq!(raw.until_next(&mut world).0, 4);
}

#[test]
fn a_node_that_echoes_what_was_sent_to_its_listed_address_is_admitted() {
    let (mut world, listed) = (World::of(1, |_| {}), listener());
    let list = [(NodeId(2), listed.local_addr().expect("bound"))];
    world.node(1).net.set_peers(&list);
    let with = |words: [&[u8]; 2]| {
        let mut hello = hello(2, 1);
        hello.guard_nonce[..16].copy_from_slice(&words.concat());
        hello
    };
    let dialed_token = |world: &mut World| {
        let mut dialed = Raw::accept(&listed, world);
        next_hello(&mut dialed, world).guard_nonce
    };
    let token = dialed_token(&mut world);

    let mut raw = dial(&mut world, with([&[7; 8], &[1; 8]]));
    world.until("node 1 echoes the token", |world| {
        dialed_token(world)[8..16] == [7; 8]
    });
    raw.read();
    assert!(!world.node(1).net.connected(NodeId(2)));

    drop(listed);
    world.until("node 2 is admitted", |world| {
        raw = dial(world, with([&[7; 8], &token[..8]]));
        raw.until_next(world);
        world.node(1).net.connected(NodeId(2))
    });
}

#[test]
fn a_listed_machine_and_an_open_node_need_no_proof() {
    for is_open in [false, true] {
        let mut world = World::of(1, move |config| config.is_open = is_open);
        let allowlist = world.node(1).net.allowlist();
        allowlist.set_others((!is_open).then_some("127.0.0.6:1").into_iter());
        let _raw = dial(&mut world, hello(3, 1));
        world.until("it is admitted", |world| {
            world.node(1).net.connected(NodeId(3))
        });
    }
}

#[test]
fn an_unclaimed_node_admits_anybody_and_later_forgets_all_but_its_leader() {
    let (mut world, declared) = (World::of(1, |_| {}), listener());
    let net = &mut world.node(1).net;
    net.set_peers(&[]);
    net.allowlist().set_unclaimed(true);
    let leaves = Hello {
        address: declared.local_addr().expect("bound").to_string(),
        ..hello(4, 1)
    };
    let [_leader, mut stays, leaves] = [hello(2, 1), hello(3, 1), leaves].map(|hello| {
        let mut raw = dial(&mut world, hello);
        next_hello(&mut raw, &mut world);
        raw
    });
    // A dial at the address of its own choice makes it no member.
    drop(leaves);
    let mut dialed = Raw::accept(&declared, &mut world);
    dialed.write(&hello_frame(hello(4, 1)));
    world.until("it is back", |world| world.node(1).ups(4) == 2);

    let net = &mut world.node(1).net;
    net.allowlist().set_unclaimed(false);
    net.drop_unvetted(|peer| peer == NodeId(2));
    assert_eq!(
        [2, 3, 4].map(|id| net.stats(NodeId(id)).is_some()),
        [true, false, false]
    );
    stays.until_ended(&mut world);
    dialed.until_ended(&mut world);
    let mut seen = world.node(1).seen.iter();
    assert!(!seen.any(|it| matches!(it, Seen::Down(2, _))));
}
