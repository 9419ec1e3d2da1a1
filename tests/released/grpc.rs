//! A connection to the Nacos server's port for gRPC, with just enough of HTTP/2 and Protocol
//! Buffers for short calls, one at a time. The client in the server's own tests would add an
//! asynchronous stack to every build of the library's tests.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;
use test_support::processes::DEADLINE;

use crate::cluster::Outcome;

/// Types of frames.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
/// Flags of frames.
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

pub(crate) struct Grpc {
    socket: TcpStream,
    next_stream: u32,
}

impl Grpc {
    /// Connects to the server that has this port for HTTP, and sets the connection up.
    pub(crate) fn connect(http_port: u16) -> Outcome<Self> {
        let mut socket = TcpStream::connect(("127.0.0.1", http_port + 1_000))?;
        socket.set_read_timeout(Some(DEADLINE))?;
        socket.set_nodelay(true)?;
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")?;
        let next_stream = 1;
        let mut grpc = Self {
            socket,
            next_stream,
        };
        grpc.send(SETTINGS, 0, 0, &[])?;
        let setup = r#"ConnectionSetupRequest {"clientVersion":"test","abilityTable":{}}"#;
        grpc.exchange("/BiRequestStream/requestBiStream", setup, 0)?;
        Ok(grpc)
    }

    /// Sends `TYPE JSON`, and returns the answer.
    pub(crate) fn call(&mut self, line: &str) -> Outcome<Value> {
        self.exchange("/Request/request", line, END_STREAM)
    }

    /// Opens a stream with one message, and waits for the first one of the server.
    fn exchange(&mut self, path: &str, line: &str, flags: u8) -> Outcome<Value> {
        let stream = self.next_stream;
        self.next_stream += 2;
        let mut headers = Vec::new();
        for (name, value) in [
            (":method", "POST"),
            (":scheme", "http"),
            (":authority", "nacos"),
            (":path", path),
            ("content-type", "application/grpc"),
        ] {
            headers.extend([0, name.len() as u8].into_iter().chain(name.bytes()));
            headers.extend([value.len() as u8].into_iter().chain(value.bytes()));
        }
        self.send(HEADERS, END_HEADERS, stream, &headers)?;
        let (kind, json) = line.split_once(' ').ok_or("no type and JSON")?;
        let (metadata, body) = (field(3, kind.as_bytes()), field(2, json.as_bytes()));
        let payload = [field(2, &metadata), field(3, &body)].concat();
        let length = (payload.len() as u32).to_be_bytes();
        self.send(DATA, flags, stream, &[&[0][..], &length, &payload].concat())?;

        let mut message = Vec::new();
        loop {
            let mut head = [0; 9];
            self.socket.read_exact(&mut head)?;
            let [a, b, c, kind, flags, id @ ..] = head;
            let mut frame = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            self.socket.read_exact(&mut frame)?;
            let is_own = u32::from_be_bytes(id) == stream;
            match kind {
                SETTINGS if flags & ACK == 0 => self.send(SETTINGS, ACK, 0, &[])?,
                DATA if is_own => message.extend(frame),
                HEADERS if flags & END_STREAM == 0 => {}
                HEADERS | RESET if is_own => return Err(format!("no answer to {line}").into()),
                _ => {}
            }
            let body = message.get(5..).and_then(|payload| find(3, payload));
            if let Some(json) = body.and_then(|body| find(2, body)) {
                return Ok(serde_json::from_slice(json)?);
            }
        }
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, frame: &[u8]) -> Outcome<()> {
        let (length, stream) = ((frame.len() as u32).to_be_bytes(), stream.to_be_bytes());
        let bytes = [&length[1..], &[kind, flags], &stream, frame].concat();
        Ok(self.socket.write_all(&bytes)?)
    }
}

/// A field of fewer than 16,384 bytes.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let length = [bytes.len() as u8 | 0x80, (bytes.len() >> 7) as u8];
    [&[(number << 3) | 2][..], &length, bytes].concat()
}

/// The bytes of a field, in a message whose fields all have a length. `None` if the message ends
/// before the field does.
fn find(number: u8, mut message: &[u8]) -> Option<&[u8]> {
    loop {
        let (key, rest) = message.split_first()?;
        let (digits, rest) = rest.split_at(rest.iter().position(|byte| *byte < 0x80)? + 1);
        let digits = digits.iter().rev().map(|byte| usize::from(byte & 0x7f));
        let length = digits.fold(0, |length, digit| (length << 7) | digit);
        let (bytes, rest) = rest.split_at_checked(length)?;
        if key >> 3 == number {
            return Some(bytes);
        }
        message = rest;
    }
}
