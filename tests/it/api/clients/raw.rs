//! A client of single frames, and the example of `docs/wire_format.md`.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use net::fuzzing::{OwnedFrame, decode_all};
use ringraft::ServeOptions;
use ringraft_client::Position;
use ringraft_session::wire::{self, Call, Claim, Commands, FeedEvent, Fetch, Status};

use super::{Rig, echo};
use crate::{DEADLINE, until_some};

pub(super) struct Raw(pub(super) TcpStream);

pub(super) fn frame(kind: u8, encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    frame_on(0, kind, encode)
}

pub(super) fn frame_on(stream: u32, kind: u8, encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut body = Vec::new();
    encode(&mut body);
    OwnedFrame {
        group: stream,
        kind,
        head: Vec::new(),
        body,
    }
    .encode(true)
}

pub(super) fn hello(newest: u8, oldest: u8) -> Vec<u8> {
    let head = [&b"RINGRAFT"[..], &[newest, 0, oldest], &[0; 73]].concat();
    OwnedFrame {
        group: 0,
        kind: 0xF7,
        head,
        body: Vec::new(),
    }
    .encode(false)
}

impl Raw {
    pub(super) fn connect(addr: SocketAddr) -> Self {
        let socket = TcpStream::connect(addr).expect("the port is open");
        socket.set_read_timeout(Some(DEADLINE)).expect("a socket");
        socket.set_write_timeout(Some(DEADLINE)).expect("a socket");
        Self(socket)
    }

    /// After the handshake, as a client that also speaks later versions.
    pub(super) fn greeted(addr: SocketAddr) -> Self {
        let mut raw = Self::connect(addr);
        raw.send(&hello(9, 1));
        assert_eq!(
            [raw.next(), raw.next()].map(|frame| frame.expect("a frame").kind),
            [0xF7, wire::STATUS]
        );
        raw
    }

    /// Greets the next client as node 1, whose newest version is `version`.
    pub(super) fn accept(listener: &TcpListener, version: u8) -> Self {
        let mut node = Self(listener.accept().expect("it connects").0);
        node.0.set_read_timeout(Some(DEADLINE)).expect("a socket");
        let mut greeting = decode_all(&hello(version, 1), usize::MAX).0.remove(0);
        greeting.head[24] = 1; // The node's id.
        node.send(&greeting.encode(false));
        node
    }

    pub(super) fn send(&mut self, bytes: &[u8]) {
        self.0.write_all(bytes).expect("sent");
    }

    /// `None`: the connection was closed.
    pub(super) fn next(&mut self) -> Option<OwnedFrame> {
        let mut read = |to: &mut [u8]| {
            self.0
                .read_exact(to)
                .map_err(|error| assert_ne!(error.kind(), ErrorKind::WouldBlock, "timed out"))
                .ok()
        };
        let mut start = [0; 8];
        read(&mut start)?;
        let mut rest = vec![0; (u64::from_le_bytes(start) >> 32) as usize];
        read(&mut rest)?;
        Some(
            decode_all(&[&start, &rest[..]].concat(), usize::MAX)
                .0
                .remove(0),
        )
    }
}

/// The lines of the example that begin with `mark`, as bytes.
pub(super) fn documented(mark: char) -> Vec<Vec<u8>> {
    let text = include_str!("../../../../docs/wire_format.md");
    let example = text.split("### An example").nth(1).expect("the section");
    let bytes = |line: &str| {
        let digits = line.replace(' ', "");
        (0..digits.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hex"))
            .collect()
    };
    example
        .lines()
        .filter_map(|line| line.strip_prefix(mark))
        .map(bytes)
        .collect()
}

#[test]
fn a_node_answers_the_documented_bytes_with_the_documented_bytes() {
    let service = Rig::serving(1, &ServeOptions::new(), echo, |builder| {
        builder.cluster("0x4d")
    });
    let random_half = until_some("the node knows the random half of its group", || {
        let mut raw = Raw::connect(service.addresses[0]);
        raw.send(&hello(4, 4));
        let [_, status] = [(); 2].map(|()| raw.next().expect("a frame"));
        let status = Status::decode(&status.body).expect("a status");
        status.random_half.is_some().then_some(status.random_half.0)
    });
    // The node's random half replaces the documented one, which ends a status.
    let with_random_half = |bytes: Vec<u8>| {
        let mut answer = decode_all(&bytes, usize::MAX).0.remove(0);
        if answer.kind != wire::STATUS {
            return bytes;
        }
        *answer.body.last_chunk_mut().expect("a random half") = random_half.to_le_bytes();
        answer.encode(true)
    };
    let answers = Vec::from_iter(documented('<').into_iter().map(with_random_half));
    let mut raw = Raw::connect(service.addresses[0]);
    assert_eq!(answers.len(), 5);
    for (request, expected) in
        documented('>')
            .iter()
            .zip([&answers[..2], &answers[2..3], &answers[3..4], &answers[4..]])
    {
        raw.send(request);
        let mut found = vec![0; expected.concat().len()];
        raw.0.read_exact(&mut found).expect("an answer");
        assert_eq!(found, expected.concat());
    }
}

#[test]
fn the_other_messages_have_the_documented_bytes() {
    let (session, position) = (7, Position::at(9));
    let bounded = wire::Consistency::BoundedStaleness {
        max_age: std::time::Duration::from_millis(1),
        max_lag: 4,
    };
    let calls = [
        Call::Open,
        Call::Keep {
            session,
            acked_below: 3,
        },
        Call::Close { session },
        Call::Read {
            consistency: bounded,
            query: b"7",
        },
        Call::Fetch(Fetch {
            position,
            wait_ms: 1000,
            outputs_only: true,
        }),
    ];
    let events = [
        FeedEvent::Command {
            session: Some(session),
            command: b"hi",
        },
        FeedEvent::Timer { key: 1, due_us: 2 },
        FeedEvent::SessionEnded { session },
        FeedEvent::Output(b"hi"),
    ];
    let mut bytes = Vec::new();
    Commands {
        session,
        first: 5,
        acked_below: 3,
        packed: b"\x02\0\0\0hi\0\0\0\0",
    }
    .encode(&mut bytes);
    calls.iter().for_each(|call| call.encode(1, &mut bytes));
    events
        .iter()
        .for_each(|event| wire::put_item(&mut bytes, 8, 1000, position, *event));
    Call::Claim(Claim {
        session,
        key: 0x4b,
        acked_below: 3,
        keep_alive_ms: 1000,
        closes: false,
    })
    .encode(1, &mut bytes);
    assert_eq!(bytes, documented('=').concat());
}
