//! Single frames to and from a node's port for clients (`docs/wire_format.md`).

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::ops::Range;

use net::channel::Outbox;
use ringraft::Server;
use ringraft_client::{Client, Options};
use ringraft_session::wire::{self, Call, Claim, Commands};
use test_support::processes::DEADLINE;

// Places in a frame.
pub(super) const FRAME_LENGTH: Range<usize> = 4..8;
pub(super) const KIND: usize = 12;
pub(super) const BODY: usize = 16;

pub(super) fn connect(server: &Server) -> TcpStream {
    let socket = TcpStream::connect(server.local_addr()).expect("connected");
    socket.set_read_timeout(Some(DEADLINE)).expect("a socket");
    socket
}

/// The first frame of a real client.
pub(super) fn hello() -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let _client = Client::new(listener.local_addr(), &Options::new()).expect("a client");
    receive(&mut listener.accept().expect("it connects").0)
}

pub(super) fn command(session: u64, number: u64, command: &str) -> Vec<u8> {
    let (mut outbox, mut packed) = (Outbox::default(), Vec::new());
    wire::put_bytes(&mut packed, command.as_bytes());
    let commands = Commands {
        session,
        first: number,
        acked_below: 1,
        packed: &packed,
    };
    commands.encode(outbox.frame(wire::COMMANDS));
    outbox.unsent().to_vec()
}

pub(super) fn call(id: u32, call: Call<'_>) -> Vec<u8> {
    let mut outbox = Outbox::default();
    call.encode(id, outbox.frame(wire::CALL));
    outbox.unsent().to_vec()
}

pub(super) fn frame(stream: u32, kind: u8, body: &[u8]) -> Vec<u8> {
    let mut outbox = Outbox::default();
    outbox.on(stream).frame(kind).extend_from_slice(body);
    outbox.unsent().to_vec()
}

/// A claim that acknowledges no command, and that the node does not repeat during a test.
pub(super) fn claim(session: u64, key: u64) -> Claim {
    Claim {
        session,
        key,
        acked_below: 1,
        keep_alive_ms: 600_000,
        closes: false,
    }
}

pub(super) fn receive(socket: &mut TcpStream) -> Vec<u8> {
    let mut frame = vec![0; FRAME_LENGTH.end];
    socket.read_exact(&mut frame).expect("a frame");
    let rest = u32::from_le_bytes(frame[FRAME_LENGTH].try_into().expect("four bytes"));
    frame.resize(FRAME_LENGTH.end + rest as usize, 0);
    socket
        .read_exact(&mut frame[FRAME_LENGTH.end..])
        .expect("a whole frame");
    frame
}

/// Passes over statuses and pongs, which a client takes at any time, unless `kind` asks for one.
pub(super) fn receive_kind(socket: &mut TcpStream, kind: u8) -> Vec<u8> {
    loop {
        let frame = receive(socket);
        if frame[KIND] == kind || ![wire::STATUS, wire::PONG].contains(&frame[KIND]) {
            return frame;
        }
    }
}
