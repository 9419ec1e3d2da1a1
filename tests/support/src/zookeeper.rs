//! A client that speaks ZooKeeper's protocol byte by byte, so that the tests see what a server
//! really sends.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

pub const CREATE: i32 = 1;
pub const DELETE: i32 = 2;
pub const EXISTS: i32 = 3;
pub const GET: i32 = 4;
pub const SET: i32 = 5;
pub const GET_ACL: i32 = 6;
pub const SYNC: i32 = 9;
pub const PING: i32 = 11;
pub const ADD_WATCH: i32 = 106;
pub const CLOSE: i32 = -11;

/// A packet in the making, or one that is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packet(pub Vec<u8>);

impl Packet {
    pub fn int(mut self, value: i32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub fn long(mut self, value: i64) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    pub fn bool(mut self, value: bool) -> Self {
        self.0.push(value.into());
        self
    }

    pub fn text(self, value: &str) -> Self {
        let mut packet = self.int(value.len() as i32);
        packet.0.extend(value.as_bytes());
        packet
    }

    pub fn take<const N: usize>(&mut self) -> [u8; N] {
        let taken = self.0.first_chunk().copied().expect("a longer packet");
        self.0.drain(..N);
        taken
    }

    pub fn next_int(&mut self) -> i32 {
        i32::from_be_bytes(self.take())
    }

    pub fn next_long(&mut self) -> i64 {
        i64::from_be_bytes(self.take())
    }

    pub fn next_text(&mut self) -> String {
        let len = self.next_int() as usize;
        String::from_utf8(self.0.drain(..len).collect()).expect("text")
    }
}

/// The session of a client, which goes on with another connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Session {
    pub id: i64,
    pub password: [u8; 16],
}

pub trait Stream: Read + Write + Send {}

impl<T: Read + Write + Send> Stream for T {}

pub struct Client {
    stream: Box<dyn Stream>,
    pub session: Session,
    /// Counts the requests.
    xid: i32,
}

/// The reply to a request: its error code, and what follows.
pub type Reply = (i32, Packet);

impl Client {
    /// Connects, with a session that exists or a new one. The id of the session is 0 if it has
    /// expired.
    pub fn connect(port: u16, session: Session, timeout_ms: i32) -> io::Result<Self> {
        Self::connect_to(&format!("127.0.0.1:{port}"), session, 0, timeout_ms)
    }

    /// `seen`: the last change that the client knows of.
    pub fn connect_to(
        addr: &str,
        session: Session,
        seen: i64,
        timeout_ms: i32,
    ) -> io::Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        stream.set_nodelay(true)?;
        Self::begin(Box::new(stream), session, seen, timeout_ms)
    }

    pub fn begin(
        stream: Box<dyn Stream>,
        session: Session,
        seen: i64,
        timeout_ms: i32,
    ) -> io::Result<Self> {
        Self::shake_hands(stream, session, seen, timeout_ms, false)
    }

    /// Connects as a client that accepts a server in read-only mode.
    pub fn connect_read_only(port: u16, session: Session, timeout_ms: i32) -> io::Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(Duration::from_secs(20)))?;
        stream.set_nodelay(true)?;
        Self::shake_hands(Box::new(stream), session, 0, timeout_ms, true)
    }

    fn shake_hands(
        stream: Box<dyn Stream>,
        session: Session,
        seen: i64,
        timeout_ms: i32,
        accepts_read_only: bool,
    ) -> io::Result<Self> {
        let mut client = Self {
            stream,
            session,
            xid: 0,
        };
        let mut hello = Packet::default()
            .int(0)
            .long(seen)
            .int(timeout_ms)
            .long(session.id)
            .int(16);
        hello.0.extend(session.password);
        client.send(&hello.bool(accepts_read_only))?;
        let mut answer = client.receive()?;
        answer.next_int();
        answer.next_int();
        let id = answer.next_long();
        answer.next_int();
        client.session = Session {
            id,
            password: answer.take(),
        };
        Ok(client)
    }

    pub fn send(&mut self, packet: &Packet) -> io::Result<()> {
        let len = packet.0.len() as u32;
        let bytes = [&len.to_be_bytes()[..], &packet.0].concat();
        self.stream.write_all(&bytes)?;
        self.stream.flush()
    }

    pub fn receive(&mut self) -> io::Result<Packet> {
        let mut len = [0; 4];
        self.stream.read_exact(&mut len)?;
        let mut packet = vec![0; u32::from_be_bytes(len) as usize];
        self.stream.read_exact(&mut packet)?;
        Ok(Packet(packet))
    }

    /// Sends a request, and returns its number.
    pub fn request(&mut self, operation: i32, body: Packet) -> io::Result<i32> {
        self.xid += 1;
        let mut packet = Packet::default().int(self.xid).int(operation);
        packet.0.extend(body.0);
        self.send(&packet)?;
        Ok(self.xid)
    }

    /// Waits for the reply to the oldest request.
    pub fn reply(&mut self, to: i32) -> io::Result<Reply> {
        let mut packet = self.receive()?;
        assert_eq!(
            packet.next_int(),
            to,
            "replies come in the order of the requests"
        );
        packet.next_long();
        Ok((packet.next_int(), packet))
    }

    pub fn call(&mut self, operation: i32, body: Packet) -> io::Result<Reply> {
        let xid = self.request(operation, body)?;
        self.reply(xid)
    }

    /// `flags`: 0 persistent, 1 ephemeral, 2 and 3 the same with a number.
    pub fn create(&mut self, path: &str, flags: i32) -> io::Result<i32> {
        self.call(CREATE, create(path, flags)).map(|(code, _)| code)
    }

    pub fn exists(&mut self, path: &str) -> io::Result<bool> {
        let (code, _) = self.call(EXISTS, Packet::default().text(path).bool(false))?;
        Ok(code == 0)
    }
}

/// A node that everybody may use.
pub fn create(path: &str, flags: i32) -> Packet {
    let everybody = |packet: Packet| packet.int(1).int(31).text("world").text("anyone");
    everybody(Packet::default().text(path).text("data")).int(flags)
}
