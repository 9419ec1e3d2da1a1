//! The frames that open and close streams, from a client of single frames.

use net::fuzzing::OwnedFrame;
use ringraft::ServeOptions;
use ringraft::feed::Position;
use ringraft_session::wire::{
    self, Call, Commands, Consistency, Fetch, GroupNumber, Response, Role, Status,
};
use test_support::rng::{Rng, random_seed};

use super::Echo;
use super::faults::Gated;
use super::raw::{Raw, documented, frame_on, hello};
use crate::api::{Journal, Rig};
use crate::{DEADLINE, until};

/// After the handshake with a host that lacks group 0.
fn greeted(shards: &Rig) -> Raw {
    let mut raw = Raw::connect(shards.addresses[0]);
    raw.send(&hello(4, 4));
    assert_eq!(
        [(); 2].map(|()| raw.next().expect("a frame").kind),
        [0xF7, wire::NO_GROUP]
    );
    raw
}

fn open(stream: u32, group: u32) -> Vec<u8> {
    frame_on(stream, wire::OPEN_STREAM, |out| {
        GroupNumber(group).encode(out)
    })
}

fn close(stream: u32) -> Vec<u8> {
    frame_on(stream, wire::CLOSE_STREAM, |_| ())
}

fn command(stream: u32, first: u64) -> Vec<u8> {
    let commands = Commands {
        session: 0,
        first,
        acked_below: 0,
        packed: &[0; 4],
    };
    frame_on(stream, wire::COMMANDS, |out| commands.encode(out))
}

/// Opens a stream, and waits until the node leads.
fn open_at_leader(raw: &mut Raw, stream: u32, group: u32) {
    raw.send(&open(stream, group));
    loop {
        let frame = raw.next().expect("it stays open");
        assert_eq!((frame.group, frame.kind), (stream, wire::STATUS));
        let status = Status::decode(&frame.body).expect("a status");
        assert_eq!(status.group, group);
        if status.role == Role::Leader {
            return;
        }
    }
}

fn next_but_status(raw: &mut Raw) -> OwnedFrame {
    let mut frames = std::iter::from_fn(|| raw.next());
    frames
        .find(|frame| frame.kind != wire::STATUS)
        .expect("it stays open")
}

#[test]
fn a_host_answers_the_documented_frames_of_streams() {
    let shards = Rig::shards([1], &ServeOptions::new());
    let mut raw = greeted(&shards);
    raw.send(&documented('}').concat());
    let answers = [(); 2].map(|()| raw.next().expect("an answer").encode(true));
    assert_eq!(answers[..], documented('{'));
    assert_eq!(documented('}')[..2], [open(1, 7), close(1)]);
}

#[test]
fn a_wrong_frame_of_a_stream_closes_the_connection() {
    let shards = Rig::shards([1], &ServeOptions::new());
    let _nodes = shards.open_on(1, &[0]);
    for bytes in [
        open(0, 1),
        open(1, 1),
        frame_on(2, wire::OPEN_STREAM, |out| out.extend([1; 5])),
        frame_on(1, wire::CLOSE_STREAM, |out| out.push(0)),
        frame_on(1, wire::PING, |_| ()),
        frame_on(1, wire::CALL, |_| ()),
        frame_on(1, wire::NO_GROUP, |out| GroupNumber(1).encode(out)),
    ] {
        let mut raw = greeted(&shards);
        open_at_leader(&mut raw, 1, 1);
        raw.send(&bytes);
        let goodbye = next_but_status(&mut raw);
        assert_eq!((goodbye.group, goodbye.kind), (0, wire::GOODBYE));
        assert!(goodbye.body.starts_with(b"malformed"));
        assert_eq!(raw.next(), None);
    }
    until("no client is left", || shards.servers[0].connections() == 0);
}

#[test]
fn the_closed_streams_of_a_stalled_group_are_bounded_and_their_answers_reach_no_other() {
    let shards = Rig::shards([1], &ServeOptions::new().max_connections(1));
    let journal = Journal::default();
    let builder = shards.group_among(0, 1, &[0]).own_apply_thread(true);
    let stalled = builder
        .start(Gated(Echo::default(), journal.clone()))
        .expect("it opens");
    let _healthy = shards.open_on(2, &[0]);
    let mut raw = greeted(&shards);
    open_at_leader(&mut raw, 1, 1);
    raw.send(&command(1, 1));
    assert_eq!(next_but_status(&mut raw).kind, wire::ANSWERS);

    let shut = journal.shut();
    for number in 2..10 {
        raw.send(&[command(1, number), close(1), open(1, 1)].concat());
    }
    let refusal = next_but_status(&mut raw);
    assert_eq!((refusal.group, refusal.kind), (1, wire::GOODBYE));
    assert!(refusal.body.starts_with(b"too many clients"));
    // A frame for a stream that has ended is ignored, and its number may serve another group.
    raw.send(&command(1, 10));
    open_at_leader(&mut raw, 1, 2);
    drop(shut);
    until("the closed streams are answered", || {
        stalled.status().pending == 0
    });
    raw.send(&command(1, 11));
    let answers = next_but_status(&mut raw);
    let response = Response::decode(&mut &answers.body[..]).expect("an answer");
    assert_eq!(
        (response.id, response.bytes),
        (11, &1_u64.to_le_bytes()[..])
    );

    raw.send(&open(2, 1));
    stalled.shutdown().expect("it stops");
    let end = next_but_status(&mut raw);
    assert!(end.group == 2 && [wire::GOODBYE, wire::NO_GROUP].contains(&end.kind));
    raw.send(&command(1, 12));
    assert_eq!(next_but_status(&mut raw).kind, wire::ANSWERS);
}

#[test]
fn a_client_that_has_left_with_requests_to_a_stalled_group_keeps_no_other_out() {
    let shards = Rig::shards([1], &ServeOptions::new().max_connections(1));
    let journal = Journal::default();
    let builder = shards.group_among(0, 1, &[0]).own_apply_thread(true);
    let stalled = builder
        .proposal_timeout(10 * DEADLINE)
        .start(Gated(Echo::default(), journal.clone()));
    let (stalled, _healthy) = (stalled.expect("it opens"), shards.open_on(2, &[0]));
    let mut raw = greeted(&shards);
    open_at_leader(&mut raw, 1, 1);
    let _shut = journal.shut();
    raw.send(&command(1, 1));
    until("the node has taken it", || stalled.status().pending == 1);
    drop(raw);
    until("its place is free", || shards.servers[0].connections() == 0);
    let mut raw = greeted(&shards);
    open_at_leader(&mut raw, 1, 2);
    raw.send(&command(1, 2));
    assert_eq!(next_but_status(&mut raw).kind, wire::ANSWERS);
}

/// The fuzz target has the bodies of the frames. This has their sequences, which need a port.
#[test]
fn random_frames_of_streams_leave_nothing_behind_while_a_group_restarts() {
    const STREAMS: u32 = 6;
    let seed = random_seed();
    println!("seed {seed}");
    let mut rng = Rng::new(seed, "streams", 0);
    let shards = Rig::shards([1], &ServeOptions::new().max_connections(1));
    let _steady = shards.open_on(1, &[0]);
    let fetch = Call::Fetch(Fetch {
        position: Position::at(1),
        wait_ms: 5000,
        outputs_only: true,
    });
    let read = Call::Read {
        consistency: Consistency::Linearizable,
        query: b"",
    };
    let calls = [fetch, read, Call::Cancel, Call::Open];
    for _ in 0..3 {
        let restarted = shards.open_on(2, &[0]).remove(0);
        let mut raw = greeted(&shards);
        open_at_leader(&mut raw, STREAMS + 1, 2);
        for number in 1..=600 {
            let stream = 1 + rng.below(STREAMS as usize) as u32;
            raw.send(&match rng.below(8) {
                0 => close(stream),
                1 => [close(stream), open(stream, 1 + rng.below(3) as u32)].concat(),
                2..5 => command(stream, number),
                _ => frame_on(stream, wire::CALL, |out| {
                    calls[rng.below(calls.len())].encode(rng.below(4) as u32, out)
                }),
            });
            if number == 300 {
                restarted.abort();
            }
        }
        raw.send(&frame_on(0, wire::PING, |_| ()));
        while raw.next().expect("it stays open").kind != wire::PONG {}
        drop(raw);
        until("the client has left", || {
            shards.servers[0].connections() == 0
        });
    }
    let mut raw = greeted(&shards);
    until("the group has room for all its streams again", || {
        raw.send(&Vec::from_iter((1..=8).flat_map(|it| open(it, 1))));
        let kinds = [(); 8].map(|()| raw.next().expect("an answer").kind);
        raw.send(&Vec::from_iter((1..=8).flat_map(close)));
        kinds == [wire::STATUS; 8]
    });
}
