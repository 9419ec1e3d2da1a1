//! Tests of the poll's wake-ups, and that dead, silent and stuck peers are detected and do not
//! affect the others.

use std::assert_matches;
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use ringraft_session::NodeId;

use super::harness::{Raw, Seen, World, frame, hello, hello_frame, listener};
use crate::hello::{HELLO, PING};
use crate::{Config, Reason, SendError};

fn tiny_buffers(config: &mut Config) {
    config.socket_buffer_bytes = Some(4096);
}

/// Nodes 1 and 2, and a raw socket in the place of node 3 that has completed the handshake.
fn with_a_raw_third(change: fn(&mut Config)) -> (World, Raw, std::net::TcpListener) {
    let mut world = World::of(2, change);
    let third = listener();
    let mut list = world.addresses();
    list.push((NodeId(3), third.local_addr().expect("bound")));
    world.node(1).net.set_peers(&list);
    let mut raw = Raw::accept(&third, &mut world);
    assert_eq!(raw.until_next(&mut world).0, HELLO.kind);
    raw.write(&hello_frame(hello(3, 1)));
    world.until("all are up", |w| {
        w.node(1).net.connected(NodeId(3)) && w.node(1).net.connected(NodeId(2))
    });
    (world, raw, third)
}

#[test]
fn a_peer_that_never_reads_is_disconnected_and_the_others_are_unaffected() {
    let (mut world, mut raw, _third) = with_a_raw_third(tiny_buffers);
    world.until("the lane to it is full", |w| {
        w.node(1).bulk(3, 1, 1 << 20) == Err(SendError::Full)
    });
    // It is not silent: it sends pings, but reads nothing.
    for _ in 0..100 {
        raw.write(&frame(PING.kind, &[], &[]));
        world.pass(Duration::from_millis(50));
        if !world.node(1).net.connected(NodeId(3)) {
            break;
        }
        world
            .node(1)
            .small(2, 1)
            .expect("node 2 is not touched by it");
    }
    assert_matches!(
        world.node(1).downs(3)[..],
        [Reason::Stalled {
            queued_bytes: 8_000_000..
        }]
    );
    world.until("node 2 has all its frames", |w| {
        w.node(2).kinds_from(1).len() as u64
            == w.node(1).net.stats(NodeId(2)).expect("a peer").frames_out
    });
    assert_eq!(
        (world.node(1).downs(2), world.node(2).downs(1)),
        (vec![], vec![])
    );
}

#[test]
fn a_peer_that_starts_a_little_later_is_no_warning() {
    let mut world = World::of(2, |_| {});
    world.stop(1);
    let lines = |world: &mut World| world.node(2).net.peers[0].log_limiter.passed;
    world.pass(Duration::from_secs(9));
    assert!(world.node(2).net.stats(NodeId(1)).expect("a peer").drops > 0);
    assert_eq!(lines(&mut world), 0);
    world.pass(Duration::from_secs(9));
    assert!((1..=2).contains(&lines(&mut world)));
}

#[test]
fn a_peer_that_restarts_is_no_warning_until_it_takes_long() {
    let mut world = World::connected(2, |_| {});
    world.stop(1);
    let lines = |world: &mut World| {
        let limiter = &world.node(2).net.peers[0].log_limiter;
        (limiter.passed, limiter.warned)
    };
    world.pass(Duration::from_secs(9));
    assert_eq!(lines(&mut world), (1, 0));
    world.pass(Duration::from_secs(9));
    assert_eq!(lines(&mut world), (2, 1));
}

#[test]
fn a_silent_peer_is_disconnected() {
    let (mut world, mut raw, _third) = with_a_raw_third(|_| {});
    world.pass(Duration::from_millis(2800));
    assert!(world.node(1).net.connected(NodeId(3)), "not yet");
    raw.write(&frame(PING.kind, &[], &[]));
    world.pass(Duration::from_millis(2800));
    assert!(
        world.node(1).net.connected(NodeId(3)),
        "it sent a ping in between"
    );
    world.pass(Duration::from_millis(300));
    assert_eq!(world.node(1).downs(3), [Reason::Silent]);
    assert_eq!(world.node(1).downs(2), []);
    let mut pings = 0;
    while let Some((kind, _)) = raw.next() {
        assert_eq!(kind, PING.kind);
        pings += 1;
    }
    assert!((9..=12).contains(&pings), "{pings} pings in 5.9 s");
}

#[test]
fn pings_keep_idle_connections_up() {
    let mut world = World::connected(3, |_| {});
    world.pass(Duration::from_secs(20));
    for node in &world.nodes {
        assert!(
            node.seen.iter().all(|seen| matches!(seen, Seen::Up(_))),
            "{:?}",
            node.seen
        );
    }
}

#[test]
fn a_dead_peer_is_dialed_with_backoff_and_the_others_are_unaffected() {
    let mut world = World::connected(2, |_| {});
    let unused_addr = listener().local_addr().expect("bound");
    let mut list = world.addresses();
    list.push((NodeId(3), unused_addr));
    world.node(1).net.set_peers(&list);
    world.pass(Duration::from_secs(10));
    let stats = world.node(1).net.stats(NodeId(3)).expect("a peer");
    assert_matches!(
        stats.last_reason,
        Some(Reason::Io {
            operation: "connect",
            ..
        }),
        "{stats:?}"
    );
    // Pauses of 5 to 10 ms, doubling to 250 to 500 ms: between 20 and 50 attempts in ten seconds.
    assert!((15..=50).contains(&stats.drops), "{stats:?}");
    let timer = world
        .node(1)
        .net
        .next_timer()
        .expect("it will be dialed again");
    assert!(timer <= world.now() + Duration::from_millis(500));
    // A new address is dialed at once, and the backoff restarts.
    list[2].1 = listener().local_addr().expect("bound");
    world.node(1).net.set_peers(&list);
    let drops = stats.drops;
    world.frozen = true;
    world.until("the new address fails too", |w| {
        w.node(1).net.stats(NodeId(3)).expect("a peer").drops > drops
    });
    world.frozen = false;
    let pause = world.node(1).net.peers[1].dial_at.expect("again") - world.node(1).net.now;
    assert!(pause <= Duration::from_millis(10), "{pause:?}");
    list[2].1 = unused_addr;
    world.node(1).net.set_peers(&list);
    world.node(1).small(2, 1).expect("up");
    world.until("node 2 has the frame", |w| w.node(2).kinds_from(1) == [1]);
    assert_eq!(world.node(1).downs(2), []);
    // Once a node listens at the address, it is reached.
    world.start(
        3,
        std::net::TcpListener::bind(unused_addr).expect("still free"),
        300,
    );
    let list = world.addresses();
    world.node(3).net.set_peers(&list);
    world.pass(Duration::from_millis(500));
    world.until("it is up", |w| w.node(1).net.connected(NodeId(3)));
}

#[test]
fn a_connect_without_an_answer_times_out() {
    // A listener with a full backlog drops new connections, like a machine that is switched off.
    let full =
        socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).expect("a socket");
    full.bind(
        &"127.0.0.1:0"
            .parse::<std::net::SocketAddr>()
            .expect("an address")
            .into(),
    )
    .expect("free");
    full.listen(0).expect("bound");
    let addr = full
        .local_addr()
        .expect("bound")
        .as_socket()
        .expect("an inet address");
    let fillers: Vec<_> = (0..4)
        .map(|_| {
            let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)
                .expect("a socket");
            socket.set_nonblocking(true).expect("a socket");
            let _ = socket.connect(&addr.into());
            socket
        })
        .collect();
    let mut world = World::connected(2, |_| {});
    let mut list = world.addresses();
    list.push((NodeId(3), addr));
    world.node(1).net.set_peers(&list);
    world.pass(Duration::from_millis(2500));
    assert_eq!(
        world
            .node(1)
            .net
            .stats(NodeId(3))
            .expect("a peer")
            .last_reason,
        Some(Reason::NoHello)
    );
    assert_eq!(world.node(1).downs(2), []);
    drop(fillers);
}

#[test]
fn after_a_reset_within_a_frame_the_peer_reconnects() {
    let (mut world, mut raw, third) = with_a_raw_third(|_| {});
    raw.write(&frame(1, b"whole", b"body"));
    raw.write(&frame(2, b"torn", &[2; 1000])[..500]);
    world.until("the complete frame has arrived", |w| {
        w.node(1).kinds_from(3) == [1]
    });
    socket2::SockRef::from(&raw.stream)
        .set_linger(Some(Duration::ZERO))
        .expect("a socket");
    drop(raw);
    world.until("it is down", |w| w.node(1).downs(3).len() == 1);
    let reason = world.node(1).downs(3)[0].to_string();
    assert!(reason.contains("reset"), "{reason}");
    let mut raw = Raw::accept(&third, &mut world);
    raw.write(&hello_frame(hello(3, 1)));
    raw.write(&frame(3, b"again", &[]));
    world.until("it is back", |w| w.node(1).kinds_from(3) == [1, 3]);
    assert_eq!(world.node(1).downs(2), []);
}

#[test]
fn frames_before_the_end_of_a_connection_are_delivered() {
    let (mut world, mut raw, _third) = with_a_raw_third(|_| {});
    for kind in 0..50 {
        raw.write(&frame(kind, b"last words", &[kind; 100]));
    }
    drop(raw);
    world.until("it is down", |w| w.node(1).downs(3).len() == 1);
    assert_eq!(world.node(1).kinds_from(3), (0..50).collect::<Vec<u8>>());
}

#[test]
fn backoff_grows_after_short_connections_and_restarts_after_a_long_one() {
    let (mut world, mut raw, third) = with_a_raw_third(|_| {});
    let pause_after = |world: &mut World, raw: Raw, downs: usize| {
        drop(raw);
        world.frozen = true;
        world.until("it is down", |w| w.node(1).downs(3).len() == downs);
        world.frozen = false;
        let net = &world.node(1).net;
        net.peers[1].dial_at.expect("node 1 dials") - net.now
    };
    for downs in 1..=6 {
        let pause = pause_after(&mut world, raw, downs);
        let doubled = Duration::from_millis(10) * (1 << (downs - 1));
        assert!(
            doubled / 2 <= pause && pause <= doubled,
            "{pause:?} after {downs}"
        );
        world.pass(pause);
        raw = Raw::accept(&third, &mut world);
        raw.write(&hello_frame(hello(3, 1)));
        world.until("it is up", |w| w.node(1).net.connected(NodeId(3)));
    }
    world.pass(Duration::from_millis(600));
    let pause = pause_after(&mut world, raw, 7);
    assert!(
        pause <= Duration::from_millis(10),
        "{pause:?} after a long life"
    );
}

#[test]
fn a_failed_flush_is_reported_at_the_next_poll() {
    let (mut world, raw, _third) = with_a_raw_third(|_| {});
    socket2::SockRef::from(&raw.stream)
        .set_linger(Some(Duration::ZERO))
        .expect("a socket");
    drop(raw);
    let node = world.node(1);
    node.small(3, 1).expect("it is not known yet");
    node.net.flush();
    assert!(
        node.seen.iter().all(|seen| matches!(seen, Seen::Up(_))),
        "only polls report events"
    );
    node.poll(Instant::now(), Duration::from_secs(60));
    assert_eq!(node.downs(3).len(), 1);
    assert_eq!(node.small(3, 1), Err(SendError::Down));
}

#[test]
fn a_buffer_grown_for_long_frames_shrinks_later() {
    let mut world = World::connected(2, |config| config.read_buffer_bytes = 4096);
    let capacity = |world: &mut World| {
        let (_, conn) = world.node(2).net.conns.at(0).expect("the connection");
        conn.buffer.capacity()
    };
    assert_eq!(capacity(&mut world), 4096);
    for count in 1..=4 {
        world.node(1).bulk(2, 1, 100_000).expect("room");
        world.until("it has arrived", |w| w.node(2).frames().count() == count);
        world.pass(Duration::from_secs(6));
        assert!(capacity(&mut world) >= 100_000, "still of use");
    }
    world.pass(Duration::from_secs(5));
    assert_eq!(capacity(&mut world), 4096);
}

#[test]
fn an_end_of_file_that_arrives_with_the_last_bytes_is_seen() {
    let (mut world, mut raw, _third) = with_a_raw_third(|_| {});
    world.frozen = true;
    raw.write(&frame(1, b"last words", &[]));
    raw.stream
        .shutdown(std::net::Shutdown::Write)
        .expect("a socket");
    world.until("it is down", |w| w.node(1).downs(3) == [Reason::Closed]);
    assert_eq!(world.node(1).kinds_from(3), [1]);
}

#[test]
fn a_slow_reader_is_not_disconnected() {
    let (mut world, mut raw, _third) = with_a_raw_third(tiny_buffers);
    for seconds in 0..10 {
        world.until("the lane to it is full", |w| {
            w.node(1).bulk(3, 1, 1 << 20) == Err(SendError::Full)
        });
        world.pass(Duration::from_secs(1));
        raw.write(&frame(PING.kind, &[], &[]));
        let before = world
            .node(1)
            .net
            .stats(NodeId(3))
            .expect("a peer")
            .bytes_out;
        world.frozen = true;
        world.until("a little is taken", |w| {
            let mut bytes = [0; 4096];
            let _ = raw.stream.read(&mut bytes);
            w.node(1).net.stats(NodeId(3)).expect("a peer").bytes_out > before
        });
        world.frozen = false;
        assert!(world.node(1).net.connected(NodeId(3)), "after {seconds} s");
    }
}

#[test]
fn no_pings_are_sent_on_a_busy_connection() {
    let (mut world, mut raw, _third) = with_a_raw_third(|_| {});
    for _ in 0..20 {
        world.node(1).small(3, 1).expect("up");
        world.pass(Duration::from_millis(100));
    }
    let mut kinds = Vec::new();
    world.until("all frames have arrived", |_| {
        kinds.extend(std::iter::from_fn(|| raw.next()).map(|(kind, _)| kind));
        kinds.len() >= 20
    });
    assert_eq!(kinds, [1; 20]);
}

#[test]
fn a_waker_ends_the_current_or_the_next_wait() {
    let mut world = World::of(1, |_| {});
    let waker = world.node(1).net.waker();
    let net = &mut world.node(1).net;
    net.poll(Instant::now(), Some(Duration::ZERO), &mut |_| {})
        .expect("well");
    assert_eq!(net.next_timer(), None, "only the waker can end this wait");
    waker.wake();
    assert_eq!(
        net.poll(Instant::now(), None, &mut |_| {}).expect("well"),
        0
    );
    std::thread::scope(|scope| {
        scope.spawn(|| waker.clone().wake());
        net.poll(Instant::now(), None, &mut |_| {}).expect("well");
    });
}

#[test]
fn each_write_to_a_watched_descriptor_ends_the_wait() {
    let mut world = World::of(1, |_| {});
    let (mut writer, reader) = UnixStream::pair().expect("a pair");
    let net = &mut world.node(1).net;
    net.watch(reader.as_raw_fd()).expect("it can be waited for");
    net.poll(Instant::now(), Some(Duration::ZERO), &mut |_| {})
        .expect("well");
    for _ in 0..3 {
        writer.write_all(&[1]).expect("room");
        assert_eq!(
            net.poll(Instant::now(), None, &mut |_| {}).expect("well"),
            0
        );
    }
    assert!(net.watch(-1).is_err());
}
