//! Bad input at a port for clients: its sender gets an error or is closed, and a client beside it
//! is served. Also bad input for a client.

use std::assert_matches;
use std::io::{ErrorKind, Write};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use net::fuzzing::OwnedFrame;
use ringraft::ServeOptions;
use ringraft_client::{Client, Cluster, Consistency, Error, Options};
use ringraft_session::wire::{self, Call, Commands, Outcome, Response};

use super::raw::{Raw, frame, hello};
use super::{Rig, count, echo, outcome};
use crate::api::{Journal, Machine, listen};
use crate::until;

fn empty_commands(count: usize, first: u64, acked_below: u64) -> Vec<u8> {
    frame(wire::COMMANDS, |out| {
        Commands {
            session: 0,
            first,
            acked_below,
            packed: &vec![0; 4 * count],
        }
        .encode(out)
    })
}

/// The outcomes of the next `count` answers.
pub(super) fn outcomes(raw: &mut Raw, count: usize) -> Vec<Outcome> {
    let mut all = Vec::new();
    while all.len() < count {
        let frame = raw.next().expect("it stays open");
        if frame.kind == wire::STATUS {
            continue;
        }
        let mut body = &frame.body[..];
        all.extend(
            std::iter::from_fn(|| Response::decode(&mut body)).map(|response| response.outcome),
        );
    }
    all
}

#[test]
fn garbage_and_oversized_frames_close_their_connection() {
    let service = Rig::serving_one(&ServeOptions::new().max_request_bytes(10_000));
    let client = service.client();
    let mut damaged = empty_commands(1, 1, 1);
    damaged[20] ^= 1;
    let cases = [
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), "over the limit"),
        (vec![0; 64], "too small"),
        // Only its header: the node does not wait for the rest.
        (empty_commands(3000, 1, 1)[..16].to_vec(), "over the limit"),
        (damaged, "damaged frame"),
        (frame(0x55, |_| ()), "malformed"),
        (
            frame(wire::CALL, |out| out.extend([1, 0, 0, 0, 99])),
            "malformed",
        ),
        (
            frame(wire::COMMANDS, |out| out.extend([1; 30])),
            "malformed",
        ),
        (empty_commands(1, 1, 2), "malformed"),
        (empty_commands(2, u64::MAX, 1), "malformed"),
        (empty_commands(wire::MAX_COMMANDS + 1, 1, 1), "malformed"),
    ];
    for ((bytes, says), expected) in cases.into_iter().zip(1..) {
        let mut stranger = Raw::connect(service.addresses[0]);
        stranger.send(&bytes);
        assert_eq!(stranger.next(), None, "without a hello it learns nothing");
        let mut raw = Raw::greeted(service.addresses[0]);
        raw.send(&bytes);
        let goodbye = String::from_utf8(raw.next().expect("a reason").body).expect("text");
        assert!(goodbye.contains(says), "{says}: {goodbye}");
        assert_eq!(raw.next(), None);
        assert_eq!(count(client.propose(b"+")), expected);
    }
    until("only the good client is left", || {
        service.servers[0].connections() == 1
    });
}

#[test]
fn a_wrong_version_and_a_server_of_garbage_are_named() {
    let service = Rig::serving_one(&ServeOptions::new());
    let mut raw = Raw::connect(service.addresses[0]);
    raw.send(&hello(6, 5));
    let refusal: OwnedFrame = raw.next().expect("a refusal");
    assert_eq!((refusal.kind, refusal.head[0], raw.next()), (0xF1, 1, None));
    let answers = [
        (refusal.encode(false), "no common version"),
        (hello(6, 5), "no common version"),
        (vec![b'x'; 99], "ringraft protocol"),
    ];
    for (answer, says) in answers {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let client = Client::new(
            listener.local_addr(),
            &Options::new().connection_timeout(Duration::MAX),
        )
        .expect("a client");
        let pending = client.propose(b"+");
        let mut server = Raw(listener.accept().expect("it connects").0);
        assert_eq!(server.next().expect("a hello").encode(false), hello(4, 1));
        server.send(&answer);
        let result = outcome(pending);
        assert_matches!(&result, Err(Error::Refused(why)) if why.contains(says));
    }
}

#[test]
fn an_old_client_is_told_to_upgrade() {
    let service = Rig::serving_one(&ServeOptions::new());
    for version in [1, 2, 3] {
        let mut old = Raw::connect(service.addresses[0]);
        old.send(&hello(version, 1));
        assert_eq!(old.next().expect("a hello").kind, 0xF7);
        // Such a client shows the text of a goodbye, and none of a refusal.
        let goodbye = old.next().expect("a goodbye");
        assert_eq!((goodbye.group, goodbye.kind), (0, wire::GOODBYE));
        assert_eq!(
            String::from_utf8_lossy(&goodbye.body),
            format!(
                "the client is too old (client protocol {version}): upgrade it to release 0.2.0 or newer"
            )
        );
        assert_eq!(old.next(), None);
    }
    assert_eq!(count(service.client().propose(b"+")), 1);
}

#[test]
fn an_old_node_is_named_at_once() {
    let options = Options::new()
        .connection_timeout(Duration::MAX)
        .timeout(Duration::MAX);
    let deadline = Instant::now() + crate::DEADLINE;
    // The length of a status in each version.
    for (version, status_bytes) in [(1, 26), (2, 29), (3, 29)] {
        for has_many_groups in [false, true] {
            let (listener, addr) = listen();
            let client = if has_many_groups {
                Cluster::new([&addr], &options).expect("a client").group(0)
            } else {
                Client::new([&addr], &options).expect("a client")
            };
            let mut pending = client.propose(b"+").expect("admitted");
            let result = loop {
                let mut node = Raw::accept(&listener, version);
                node.send(&frame(wire::STATUS, |out| out.resize(status_bytes, 1)));
                // A `Cluster` forgets a refusal after a second, and then connects again.
                match pending.wait_timeout(Duration::from_secs(2)) {
                    Ok(result) => break result,
                    Err(unanswered) => pending = unanswered,
                }
                assert!(Instant::now() < deadline, "the client does not give up");
            };
            let why = format!(
                "{addr}: the node is too old (client protocol {version}): upgrade it through release 0.2.0"
            );
            assert_eq!(result, Err(Error::Refused(why)));
        }
    }
}

#[test]
fn a_client_that_never_reads_is_not_read_either_and_is_closed() {
    let service = Rig::serving_one(
        &ServeOptions::new()
            .max_unsent_bytes(64 << 10)
            .idle_timeout(Duration::from_secs(2)),
    );
    let (client, mut raw) = (service.client(), Raw::greeted(service.addresses[0]));
    let reads = frame(wire::CALL, |out| {
        Call::Read {
            consistency: Consistency::Stale,
            query: b"50000",
        }
        .encode(1, out)
    })
    .repeat(1000);
    // The buffers of the sockets hold a few MB of these 200.
    let flood = std::thread::spawn(move || (0..6500).find_map(|_| raw.0.write_all(&reads).err()));
    let mut expected = 1..;
    until("the flood ends", || {
        assert_eq!(Some(count(client.propose(b"+"))), expected.next());
        flood.is_finished()
    });
    let error = flood
        .join()
        .expect("no panic")
        .expect("the node stops reading");
    assert_matches!(
        error.kind(),
        ErrorKind::ConnectionReset | ErrorKind::BrokenPipe,
        "{error}"
    );
    until("only the good client is left", || {
        service.servers[0].connections() == 1
    });
}

#[test]
fn unread_replies_are_discarded_beyond_the_limit() {
    let service = Rig::serving_one(&ServeOptions::new());
    let mut raw = Raw::greeted(service.addresses[0]);
    let read = frame(wire::CALL, |out| {
        Call::Read {
            consistency: Consistency::Log,
            query: b"1000000",
        }
        .encode(1, out)
    });
    raw.send(&[read.repeat(100), empty_commands(1, 1, 1)].concat());
    let client = service.client();
    until("all are answered", || super::total(&client) == 1);
    let kept = outcomes(&mut raw, 101)
        .iter()
        .filter(|it| **it != Outcome::Discarded)
        .count();
    assert!(
        (4..40).contains(&kept),
        "node and sockets have held {kept} MB"
    );
}

#[test]
fn commands_beyond_the_limit_of_a_connection_are_busy_and_its_answers_reach_no_other() {
    let journal = Journal::default();
    let service = Rig::serving(
        1,
        &ServeOptions::new().max_in_flight(10),
        || Machine::new(&journal),
        |it| it,
    );
    let (gate, mut raw) = (journal.shut(), Raw::greeted(service.addresses[0]));
    raw.send(&empty_commands(1000, 1, 1));
    assert_eq!(outcomes(&mut raw, 990), [Outcome::Busy; 990]);
    drop(raw);
    let pending = service.client().propose(b"+");
    until("the node has taken it", || {
        service.nodes[0].status().pending == 11
    });
    gate.open();
    assert_eq!(count(pending), 11);
}

#[test]
fn silent_connections_keep_no_client_out_and_one_client_too_many_is_told() {
    let service = Rig::serving_one(&ServeOptions::new().max_connections(1));
    let silent: Vec<_> = (0..140)
        .map(|_| Raw::connect(service.addresses[0]))
        .collect();
    let first = service.client();
    assert_eq!(count(first.propose(b"+")), 1);
    let second = service.client_with(Options::new().timeout(Duration::from_millis(300)));
    let read = || outcome(second.read(b"", Consistency::Stale));
    until("it is told", || {
        read()
            .expect_err("refused")
            .to_string()
            .contains("too many clients")
    });
    drop(first);
    until("it gets the place", || read().is_ok());
    assert!(silent.into_iter().all(|mut raw| raw.next().is_none()));
}

#[test]
fn a_client_does_not_move_to_another_cluster() {
    let mut ours = Rig::serving_one(&ServeOptions::new());
    let other = Rig::serving(1, &ServeOptions::new(), echo, |builder| {
        builder.cluster("other")
    });
    let client = ours.client();
    assert_eq!(count(client.propose(b"+")), 1);
    ours.reopen_port(0, &other.nodes[0]);
    let result = outcome(client.read(b"", Consistency::Stale));
    assert_matches!(&result, Err(Error::Refused(why)) if why.contains("another group"));
}

#[test]
fn wrong_addresses_and_options_are_named() {
    let service = Rig::serving_one(&ServeOptions::new());
    let (node, taken) = (&service.nodes[0], service.addresses[0]);
    for (error, says) in [
        (
            node.serve(taken, &ServeOptions::new()).err(),
            &*taken.to_string(),
        ),
        (
            node.serve("127.0.0.1:0", &ServeOptions::new().max_in_flight(0))
                .err(),
            "max_in_flight",
        ),
        (
            Client::new([taken; 0], &Options::new()).err(),
            "at least one",
        ),
        (
            Client::new(["127.0.0.1"], &Options::new()).err(),
            "host:port",
        ),
        (
            Client::new([taken], &Options::new().max_pending(0)).err(),
            "max_pending",
        ),
    ] {
        assert!(
            error
                .as_ref()
                .is_some_and(|it| it.to_string().contains(says)),
            "{says}: {error:?}"
        );
    }
    let client = Client::new(
        [&node.members().list[0].addr],
        &Options::new().timeout(Duration::from_millis(300)),
    )
    .expect("a client");
    until("the port of the peers is suspected", || {
        outcome(client.propose(b"+"))
            .expect_err("refused")
            .to_string()
            .contains("port for clients?")
    });
}
