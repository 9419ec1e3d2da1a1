//! Stored sessions that a client has claimed with its key.

use std::io::Write;
use std::net::TcpStream;

use ringraft::{Node, ServeOptions, Server};
use ringraft_session::wire::{self, Call, Outcome, Response};
use serde::{Deserialize, Serialize};
use test_support::wait::until_some;

use super::port;

/// A session with one command.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct ClaimedSession {
    session: u64,
    key: u64,
    reply: Vec<u8>,
}

impl ClaimedSession {
    pub(super) fn open(node: &Node, key: u64) -> Self {
        let mut connection = Connection::to(node);
        let mut opened = Self {
            session: connection.claim(0, key, Outcome::Done),
            key,
            reply: Vec::new(),
        };
        opened.reply = opened.send_command(&mut connection);
        opened
    }

    /// The command of the session.
    pub(super) fn memo(&self) -> String {
        format!("claimed with key {}", self.key)
    }

    /// Only the key opens the session, and a retry gets the first reply.
    pub(super) fn check(&self, node: &Node) {
        let mut connection = Connection::to(node);
        // The wrong key goes first: a session that has lost its key would take this one.
        connection.claim(self.session, !self.key, Outcome::Expired);
        connection.claim(self.session, self.key, Outcome::Done);
        assert_eq!(self.send_command(&mut connection), self.reply);
    }

    pub(super) fn check_ended(&self, node: &Node) {
        Connection::to(node).claim(self.session, self.key, Outcome::Expired);
    }

    fn send_command(&self, connection: &mut Connection) -> Vec<u8> {
        let frame = port::command(self.session, 1, &self.memo());
        connection.ask(&frame, Outcome::Done).1
    }
}

struct Connection {
    socket: TcpStream,
    _server: Server,
}

impl Connection {
    fn to(node: &Node) -> Self {
        let server = node.serve("127.0.0.1:0", &ServeOptions::new());
        let server = server.expect("a free port");
        let mut socket = port::connect(&server);
        socket.write_all(&port::hello()).expect("sent");
        port::receive(&mut socket);
        Self {
            socket,
            _server: server,
        }
    }

    /// Returns the session.
    fn claim(&mut self, session: u64, key: u64, expected: Outcome) -> u64 {
        let frame = port::call(1, Call::Claim(port::claim(session, key)));
        self.ask(&frame, expected).0
    }

    /// Repeats a request as a client would, and returns the value and the bytes of its answer.
    fn ask(&mut self, frame: &[u8], expected: Outcome) -> (u64, Vec<u8>) {
        use Outcome::{NotLeader, Unavailable, Unknown};
        until_some("the group answers", || {
            self.socket.write_all(frame).expect("sent");
            let answer = port::receive_kind(&mut self.socket, wire::ANSWERS);
            let answer = Response::decode(&mut &answer[port::BODY..]).expect("an answer");
            if [NotLeader, Unavailable, Unknown].contains(&answer.outcome) {
                return None;
            }
            assert_eq!(answer.outcome, expected, "{}", answer.bytes.escape_ascii());
            Some((answer.value, answer.bytes.to_vec()))
        })
    }
}
