//! The wire format of the last release's client. `client.txt` has its requests, and the answers of
//! a node that has started on the directory in `client.tar.gz`.
//!
//! | line | has |
//! |---|---|
//! | `> HEX` | a frame of the client |
//! | `< HEX` | a frame of the node. `..` stands for any byte, and `*` for any further bytes |
//! | `= NAME NUMBER` | the code of an outcome or a role, of which one node cannot show all |

use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use ringraft::ServeOptions;
use ringraft::feed::Position;
use ringraft::session::Request;
use ringraft_session::wire::{
    self, Call, Claim, Consistency, Fetch, GroupNumber, Hold, Outcome, Response, Role,
};
use test_support::wait::until;

use super::port::{self, BODY, FRAME_LENGTH, KIND, receive, receive_kind};
use super::{Case, Group, PortOf, feed, open_session, request};
use crate::release::{Release, claim_ports};

const PORTS: u16 = 11_400;
const MAX_HOLD_BYTES: u64 = 1 << 20;

// Places in a frame, in a hello, in a status, and in a frame with one answer
// (`docs/wire_format.md`).
const CHECKSUM: Range<usize> = 0..4;
const NEWEST_VERSION: Range<usize> = 24..26;
const UID: Range<usize> = 45..53;
const VALUE: Range<usize> = 22..30;
const REPLY_LENGTH: Range<usize> = 30..34;

#[test]
fn a_node_answers_the_recorded_frames_of_the_last_release() {
    let _ports = claim_ports(PORTS);
    let release = Release::last();
    let text = fs::read_to_string(release.file("client.txt")).expect("read");
    assert!(text.contains("\n< "), "no answer was recorded");
    let replay = |socket: &mut TcpStream| {
        for line in text.lines() {
            match line.split_at(2) {
                ("> ", digits) => socket.write_all(&unhex(digits)).expect("sent"),
                ("< ", expected) => {
                    let kind = unhex(&expected[2 * KIND..][..2])[0];
                    let found = hex(&receive_kind(socket, kind));
                    assert!(fits(&found, expected), "\n{found}, expected\n{expected}");
                }
                ("# ", title) => println!("{title}"),
                _ => assert!(codes().any(|code| code == line), "{line}"),
            }
        }
    };
    for port in [PortOf::Node, PortOf::Host] {
        with_connection(release.unpack("client").path(), port, replay);
    }
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let release = Release::last();
    let _ports = claim_ports(PORTS);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let case = case();
    let running = case.start(dir.path());
    let node = &running.groups[0][0];
    let [session, closed, claimed] = [(); 3].map(|()| open_session(node));
    let first = Request::Numbered {
        session,
        sequence: 1,
        acked_below: None,
    };
    request(node, first, "stored");
    case.ask(node, "timer 1 1000");
    until("the timer fires", || !case.memos(node).0.is_empty());
    request(node, Request::Close { session: closed }, "");
    let items = feed::read(&case, node, Position::at(1));
    running.shut_down();
    release.pack("client", dir.path());

    let mut lines = Vec::from_iter(codes());
    with_connection(dir.path(), PortOf::Node, |socket| {
        let mut recorder = Recorder {
            socket,
            lines: &mut lines,
        };
        recorder.greet();
        let positions = items[..items.len() - 1].iter().map(feed::Item::position);
        let fetches = [(Position::at(1), true), (Position::at(1), false)].into_iter();
        for (position, outputs_only) in fetches.chain(positions.map(|it| (it, false))) {
            recorder.call(Call::Fetch(Fetch {
                position,
                wait_ms: 5_000,
                outputs_only,
            }));
        }
        recorder.call(Call::Open);
        recorder.command(session, 1, "stored", Outcome::Done);
        recorder.command(session, 2, "new", Outcome::Done);
        recorder.command(0, 3, "without a session", Outcome::Done);
        recorder.command(session, 4, &".".repeat(4 << 10), Outcome::TooLarge);
        recorder.command(session, 1 << 20, "too far", Outcome::TooFar);
        recorder.command(closed, 1, "too late", Outcome::Expired);
        let bounded = Consistency::BoundedStaleness {
            max_age: Duration::from_secs(1),
            max_lag: 4,
        };
        for consistency in [
            Consistency::Linearizable,
            Consistency::Lease,
            bounded,
            Consistency::Stale,
            Consistency::Log,
        ] {
            recorder.call(Call::Read {
                consistency,
                query: b"all",
            });
        }
        recorder.call(Call::Keep {
            session,
            acked_below: 3,
        });
        recorder.call(Call::EXPIRY);
        recorder.call(Call::Close { session });
        recorder.command(session, 5, "after the end", Outcome::Expired);
        recorder.claim(claimed);
        recorder.hold();
        recorder.cancel();
        recorder.streams();
    });
    fs::write(release.new_file("client.txt"), lines.join("\n") + "\n").expect("written");
}

struct Recorder<'a> {
    socket: &'a mut TcpStream,
    lines: &'a mut Vec<String>,
}

impl Recorder<'_> {
    /// Sends the hello of a real client, and a ping.
    fn greet(&mut self) {
        self.send("hello", &port::hello());
        let answer = masked(&receive(self.socket), &[CHECKSUM, NEWEST_VERSION]);
        self.lines.push(format!("< {answer}"));
        self.exact_answer(wire::STATUS);
        self.ping(wire::STATUS);
    }

    fn ping(&mut self, expected: u8) {
        self.send("ping", &port::frame(0, wire::PING, &[]));
        self.exact_answer(expected);
    }

    /// Closes stream 0, asks for a group that the port lacks, and uses group 0 on another stream.
    fn streams(&mut self) {
        self.close_stream(0);
        self.ping(wire::PONG);
        self.open_stream(1, 7, wire::NO_GROUP);
        self.open_stream(2, 0, wire::STATUS);
        let read = Call::Read {
            consistency: Consistency::Linearizable,
            query: b"all",
        };
        for (title, request) in [
            ("a command", port::command(0, 1, "on a stream")),
            ("a read", port::call(1, read)),
        ] {
            let frame = port::frame(2, request[KIND], &request[BODY..]);
            self.send(&format!("{title} on stream 2"), &frame);
            self.answer(Outcome::Done, false);
        }
        self.close_stream(2);
        // The node would end the connection if the stream were still open.
        self.open_stream(2, 7, wire::NO_GROUP);
    }

    fn open_stream(&mut self, stream: u32, group: u32, expected: u8) {
        let mut body = Vec::new();
        GroupNumber(group).encode(&mut body);
        let frame = port::frame(stream, wire::OPEN_STREAM, &body);
        self.send(&format!("open stream {stream} for group {group}"), &frame);
        self.exact_answer(expected);
    }

    fn close_stream(&mut self, stream: u32) {
        let frame = port::frame(stream, wire::CLOSE_STREAM, &[]);
        self.send(&format!("close stream {stream}"), &frame);
    }

    /// Records a frame of which a release promises every byte, except for the uid in a status: only
    /// a host has a uid, and the frames are replayed on a node and on a host.
    fn exact_answer(&mut self, kind: u8) {
        let frame = receive_kind(self.socket, kind);
        assert_eq!(frame[KIND], kind);
        let pattern = if kind == wire::STATUS {
            masked(&frame, &[CHECKSUM, UID])
        } else {
            hex(&frame)
        };
        self.lines.push(format!("< {pattern}"));
    }

    /// Gives a key to a session that has none, uses the session, and closes it.
    fn claim(&mut self, session: u64) {
        let claim = port::claim(session, 0x4b);
        self.call(Call::Claim(port::claim(0, 0x4a)));
        self.call(Call::Claim(claim));
        self.command(session, 1, "claimed", Outcome::Done);
        self.command(session, 3, "too early", Outcome::OutOfOrder);
        self.call_with(Call::Claim(port::claim(session, 0x4c)), Outcome::Expired);
        self.call(Call::Claim(Claim {
            closes: true,
            ..claim
        }));
    }

    fn hold(&mut self) {
        for (max_bytes, expected) in [
            (MAX_HOLD_BYTES, Outcome::Done),
            (2 * MAX_HOLD_BYTES, Outcome::HoldRefused),
            (0, Outcome::Done),
        ] {
            let hold = Hold {
                name: "export",
                from: Position::at(1),
                max_bytes,
            };
            self.call_with(Call::Hold(hold), expected);
        }
    }

    /// Cancels a fetch that waits for a later entry.
    fn cancel(&mut self) {
        let fetch = Call::Fetch(Fetch {
            position: Position::at(1_000),
            wait_ms: 5_000,
            outputs_only: false,
        });
        let id = self.lines.len() as u32;
        for call in [fetch, Call::Cancel] {
            self.send(&format!("{call:?}"), &port::call(id, call));
        }
        self.answer(Outcome::Unavailable, false);
    }

    fn command(&mut self, session: u64, number: u64, command: &str, expected: Outcome) {
        self.send(
            &format!("command {number} of session {session}: {expected:?}"),
            &port::command(session, number, command),
        );
        self.answer(expected, false);
    }

    fn call(&mut self, call: Call<'_>) {
        self.call_with(call, Outcome::Done);
    }

    fn call_with(&mut self, call: Call<'_>, expected: Outcome) {
        let id = self.lines.len() as u32;
        self.send(&format!("{call:?}"), &port::call(id, call));
        self.answer(expected, matches!(call, Call::Fetch(_)));
    }

    fn send(&mut self, title: &str, frame: &[u8]) {
        self.socket.write_all(frame).expect("sent");
        self.lines
            .extend([format!("# {title}"), format!("> {}", hex(frame))]);
    }

    /// Leaves out what no release promises: the index of a new entry, the length of a batch, and
    /// the words of a refusal.
    fn answer(&mut self, expected: Outcome, is_batch: bool) {
        let frame = receive_kind(self.socket, wire::ANSWERS);
        let mut response = Response::decode(&mut &frame[BODY..]).expect("an answer");
        assert_eq!(response.outcome, expected);
        let pattern = if is_batch {
            wire::take_item(&mut response.bytes).expect("an item");
            let first_item = &frame[..frame.len() - response.bytes.len()];
            masked(first_item, &[CHECKSUM, FRAME_LENGTH, VALUE, REPLY_LENGTH]) + "*"
        } else if expected == Outcome::TooLarge {
            hex(&frame)
        } else if expected != Outcome::Done && !response.bytes.is_empty() {
            masked(&frame[..VALUE.start], &[CHECKSUM, FRAME_LENGTH]) + "*"
        } else {
            masked(&frame, &[CHECKSUM, VALUE])
        };
        self.lines.push(format!("< {pattern}"));
    }
}

fn case() -> Case {
    Case {
        cluster: "golden".into(),
        ports: PORTS,
        founders: vec![1],
        nodes: vec![1],
        sessions: true,
        emits: true,
        groups: vec![Group::default()],
        ..Case::default()
    }
}

/// Starts the node of this directory, and connects to its port for clients.
fn with_connection(dir: &Path, of: PortOf, talk: impl FnOnce(&mut TcpStream)) {
    let options = ServeOptions::new()
        .max_in_flight(100)
        .max_hold_bytes(MAX_HOLD_BYTES)
        .max_request_bytes(10_000);
    let (running, servers) = case().serve(dir, of, &options);
    case().memos(&running.groups[0][0]);
    talk(&mut port::connect(&servers[0]));
    running.shut_down();
}

fn codes() -> impl Iterator<Item = String> {
    use Outcome::*;
    let outcomes = [
        Done,
        Discarded,
        ReplyLost,
        Unknown,
        Busy,
        NotLeader,
        Unavailable,
        TooLarge,
        Expired,
        TooFar,
        Failed,
        Compacted,
        OtherHistory,
        OutOfOrder,
        HoldRefused,
    ];
    let roles = [
        Role::OutOfService,
        Role::Leaderless,
        Role::Follower,
        Role::Leader,
    ];
    let outcomes = outcomes.map(|outcome| format!("= {outcome:?} {}", outcome as u8));
    outcomes
        .into_iter()
        .chain(roles.map(|role| format!("= {role:?} {}", role as u8)))
}

fn fits(found: &str, pattern: &str) -> bool {
    let start = pattern.trim_end_matches('*');
    let has_length = found.len() == start.len() || start != pattern && start.len() < found.len();
    let mut digits = start.chars().zip(found.chars());
    has_length && digits.all(|(expected, found)| expected == '.' || expected == found)
}

fn masked(bytes: &[u8], free: &[Range<usize>]) -> String {
    let mut digits = hex(bytes);
    for range in free {
        digits.replace_range(2 * range.start..2 * range.end, &"..".repeat(range.len()));
    }
    digits
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(digits: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("two digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}
