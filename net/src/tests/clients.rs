//! Tests of clients: programs that belong to no node.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use ringraft_session::NodeId;
use socket2::SockRef;
use test_support::wait::until;

use super::harness::{CLUSTER, World, frame};
use crate::client;
use crate::guard::Loaded;
use crate::hello::{CLIENT_HELLO, Hello, MESSAGE};
use crate::keepalive::assert_probed;
use crate::{Client, Config, Guard};

const MAX_BYTES: usize = 10_000;

fn accept(config: &mut Config) {
    config.max_client_message_bytes = MAX_BYTES;
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(20)
}

/// Connects a client to node 2, which is connected to node 1 all the time.
fn connected(world: &mut World) -> (Client, Client) {
    let addr = world.node(2).addr;
    let dialing = thread::spawn(move || {
        Client::connect(addr, &Guard::default(), MAX_BYTES, Duration::from_secs(20))
    });
    let mut accepted = None;
    world.until("the client is handed over", |world| {
        accepted = world.node(2).net.next_client();
        accepted.is_some()
    });
    let (client, greeting) = dialing.join().expect("no panic").expect("connected");
    assert_eq!((greeting.cluster, greeting.node), (CLUSTER, NodeId(2)));
    (client, accepted.expect("it was handed over"))
}

#[test]
fn a_client_and_a_node_exchange_messages() {
    let mut world = World::connected(2, accept);
    let (mut client, mut node) = connected(&mut world);
    for bytes in [0, 1, 5_000, MAX_BYTES] {
        let message = vec![7; bytes];
        client.send(&message, soon()).expect("sent");
        assert_eq!(node.receive(soon()).expect("received"), Some(message));
        node.send(b"done", soon()).expect("answered");
        let answer = client.receive(soon()).expect("received");
        assert_eq!(answer.as_deref(), Some(&b"done"[..]));
    }
    drop(client);
    assert_eq!(node.receive(soon()).expect("no error"), None, "it has left");
    assert_eq!((world.node(1).ups(2), world.node(2).ups(1)), (1, 1));
}

#[test]
fn a_client_and_a_node_notice_that_the_other_has_vanished() {
    let (client, node) = connected(&mut World::connected(2, accept));
    assert_probed(&client.socket);
    assert_probed(&node.socket);
}

#[test]
fn a_message_may_follow_the_hello_at_once() {
    let mut world = World::connected(2, accept);
    let mut raw = TcpStream::connect(world.node(2).addr).expect("it listens");
    let hello = frame(
        CLIENT_HELLO.kind,
        &client::hello(&Loaded::None).encode(),
        &[],
    );
    raw.write_all(&[hello, frame(MESSAGE.kind, &[], b"early")].concat())
        .expect("written");
    let mut accepted = None;
    world.until("the client is handed over", |world| {
        accepted = world.node(2).net.next_client();
        accepted.is_some()
    });
    let message = accepted.expect("handed over").receive(soon());
    assert_eq!(message.expect("received").as_deref(), Some(&b"early"[..]));
}

#[test]
fn a_message_that_is_too_long_is_refused_by_its_length() {
    let mut world = World::connected(2, accept);
    let (mut client, mut node) = connected(&mut world);
    client
        .send(&vec![0; MAX_BYTES + 1], soon())
        .expect("the sender does not know the limit");
    let error = node.receive(soon()).expect_err("too long");
    assert_eq!(error.kind(), ErrorKind::InvalidData);
    assert!(error.to_string().contains("over the limit"), "{error}");
}

#[test]
fn a_wait_for_a_silent_side_ends() {
    let mut world = World::connected(2, accept);
    let (mut client, _node) = connected(&mut world);
    let error = client.receive(Instant::now() + Duration::from_millis(20));
    assert_eq!(error.expect_err("silence").kind(), ErrorKind::TimedOut);
}

/// Connects while the nodes are polled, and returns the error.
fn refused(world: &mut World) -> std::io::Error {
    let addr = world.node(2).addr;
    let dialing = thread::spawn(move || {
        Client::connect(addr, &Guard::default(), MAX_BYTES, Duration::from_secs(20))
    });
    world.until("the client has its answer", |_| dialing.is_finished());
    dialing.join().expect("no panic").expect_err("refused")
}

#[test]
fn without_permission_a_client_is_cut_off() {
    let mut world = World::connected(2, |_| {});
    let error = refused(&mut world);
    assert!(error.to_string().contains("accepts no clients"), "{error}");
}

#[test]
fn a_client_of_another_version_is_told_so() {
    let mut world = World::connected(2, accept);
    let mut raw = super::harness::Raw::connect(world.node(2).addr);
    let newer = Hello {
        version: 9,
        oldest: 8,
        ..client::hello(&Loaded::None)
    };
    raw.write(&frame(CLIENT_HELLO.kind, &newer.encode(), &[]));
    let (kind, head) = raw.until_next(&mut world);
    let refusal = crate::Refusal::Version { ours: 2, theirs: 9 };
    assert_eq!((kind, &head[..]), (0xF1, &refusal.encode()[..]));
}

#[test]
fn a_slow_reader_gets_a_long_message_and_a_stalled_one_times_out() {
    let mut world = World::connected(2, accept);
    let (client, mut node) = connected(&mut world);
    SockRef::from(node.socket())
        .set_send_buffer_size(64 << 10)
        .expect("a socket");
    SockRef::from(client.socket())
        .set_recv_buffer_size(128 << 10)
        .expect("a socket");
    let (message, limit) = (vec![7; 4 << 20], Duration::from_secs(2));
    // Time passes only as the reader reads: the message takes twice the limit, and the buffers of
    // the sockets hold what is read in a fifth of the limit.
    let (steps, begin) = (Arc::new(AtomicU32::new(0)), Instant::now());
    let passed = steps.clone();
    let clock = move || begin + limit / 32 * passed.load(Ordering::SeqCst);
    let (is_sent, sent) = mpsc::channel();
    let sender = thread::spawn(move || {
        client::TEST_CLOCK.with(|it| _ = it.set(Box::new(clock)));
        node.send_unless_stalled(&message, limit).expect("it moves");
        is_sent.send(()).expect("the test waits for it");
        node.send_unless_stalled(&message, limit)
    });
    for _ in 0..64 {
        let read = client.socket().read_exact(&mut [0; 64 << 10]);
        read.expect("read");
        steps.fetch_add(1, Ordering::SeqCst);
    }
    sent.recv().expect("the first message is sent");
    until("the second message times out", || {
        steps.fetch_add(1, Ordering::SeqCst);
        sender.is_finished()
    });
    let error = sender.join().expect("no panic").expect_err("it stalls");
    assert_eq!(error.kind(), ErrorKind::TimedOut);
}
