//! Servers as processes, and clients that speak the protocol.

mod addresses;
mod clocks;
mod elections;
mod harmless_settings;
mod idle;
mod limits;
mod list;
mod logins;
mod memory;
mod migration;
mod neighbour;
mod operators;
mod ordinary;
mod queries;
mod restores;
mod sessions;
mod snapshots;
mod stalls;
mod suite;
mod tls;
mod volume;
mod watches;

use std::assert_matches;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use test_support::ports::Ports;
use test_support::processes::Processes;
use test_support::zookeeper::{
    self as client, ADD_WATCH, CLOSE, Client, DELETE, EXISTS, GET, PING, Packet, SET, SYNC, Session,
};

const NO_NODE: i32 = -101;
const NO_AUTH: i32 = -102;

/// Servers with short sessions.
struct Servers {
    processes: Processes,
    client_ports: Vec<u16>,
    ports: Ports,
}

impl Servers {
    fn start(count: usize) -> Self {
        Self::start_with(count, |_| String::new())
    }

    /// `more` adds lines to the configuration; it gets a free port.
    fn start_with(count: usize, more: impl Fn(u16) -> String) -> Self {
        let (processes, mut ports) = (Processes::new(), Ports::claim());
        let client_ports: Vec<u16> = (0..count).map(|_| ports.next()).collect();
        let line = |id| format!("server.{id}=127.0.0.1:{}:1", ports.next());
        let lines: Vec<String> = (1..=count).map(line).collect();
        for (at, port) in client_ports.iter().enumerate() {
            let data = processes.path(at);
            fs::create_dir(&data).expect("a new directory");
            fs::write(data.join("myid"), format!("{}\n", at + 1)).expect("a writable directory");
            let text = format!(
                "tickTime=200\nadmin.enableServer=false\nmaxClientCnxns=0\n4lw.commands.whitelist=*\nclientPortAddress=127.0.0.1\nclientPort={port}\ndataDir={}\n{}\n{}\n",
                data.display(),
                lines.join("\n"),
                more(ports.next())
            );
            let config = processes.path(format!("{at}.cfg"));
            fs::write(config, text).expect("a writable directory");
        }
        let mut servers = Self {
            processes,
            client_ports,
            ports,
        };
        (0..count).for_each(|at| servers.restart(at));
        // Two of three can elect a leader. Until the third has joined, none of them may fail.
        if count > 2 {
            for at in 0..count {
                servers.until("the server leads or follows", || {
                    let answer = servers.ask(at, "srvr");
                    answer.filter(|it| it.contains("Mode: leader") || it.contains("Mode: follower"))
                });
            }
        }
        servers
    }

    /// Starts a server that the others do not know yet. Returns its line for their configuration,
    /// which may end with a role.
    fn join(&mut self) -> (usize, String) {
        let (at, port, peer) = (
            self.client_ports.len(),
            self.ports.next(),
            self.ports.next(),
        );
        let first = fs::read_to_string(self.config(0)).expect("a configuration");
        let lines = first.lines().map(|line| match line.split_once('=') {
            Some(("clientPort", _)) => format!("clientPort={port}\n"),
            Some(("dataDir", _)) => format!("dataDir={}\n", self.processes.path("new").display()),
            _ => format!("{line}\n"),
        });
        let own = format!("server.{}=127.0.0.1:{peer}:1", at + 1);
        let text = lines.collect::<String>() + &own + ":observer\n";
        fs::create_dir(self.processes.path("new")).expect("a new directory");
        let myid = self.processes.path("new/myid");
        fs::write(myid, format!("{}", at + 1)).expect("a writable directory");
        fs::write(self.config(at), text).expect("a writable directory");
        self.client_ports.push(port);
        self.restart(at);
        (at, own)
    }

    fn config(&self, at: usize) -> PathBuf {
        self.processes.path(format!("{at}.cfg"))
    }

    fn restart(&mut self, at: usize) {
        let mut server = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
        self.processes.start(at, server.arg(self.config(at)));
    }

    /// Starts a server again with these further lines in its configuration.
    fn restart_with(&mut self, at: usize, more: &str) {
        self.kill(at);
        let text = fs::read_to_string(self.config(at)).expect("a configuration");
        fs::write(self.config(at), format!("{text}\n{more}\n")).expect("written");
        self.restart(at);
    }

    fn until_logged(&self, text: &str) {
        self.until(text, || self.processes.log().contains(text).then_some(()));
    }

    fn kill(&mut self, at: usize) {
        self.processes.kill(at);
    }

    /// Connects to a server that serves.
    fn connect(&self, at: usize, session: Session, timeout_ms: i32) -> Client {
        self.until("the server takes a client", || {
            Client::connect(self.client_ports[at], session, timeout_ms).ok()
        })
    }

    fn until<T>(&self, what: &str, find: impl FnMut() -> Option<T>) -> T {
        self.processes.until(what, find)
    }

    /// The answer to a four-letter word; `None` while the server starts.
    fn ask(&self, at: usize, word: &str) -> Option<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.client_ports[at])).ok()?;
        stream.write_all(word.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        Some(answer)
    }

    fn leader(&self) -> usize {
        self.until("a leader", || {
            let mut running = self.processes.running.keys().copied();
            running.find(|at| {
                let answer = self.ask(*at, "srvr");
                answer.is_some_and(|answer| {
                    answer.contains("Mode: leader") || answer.contains("Mode: standalone")
                })
            })
        })
    }
}

/// The password of the super user is `test`.
const SUPER_USER: &str =
    "DigestAuthenticationProvider.superDigest=super:D/InIHSb7yEEbrWz8b9l71RjZJU=";

/// Returns the error code of `addauth`, whose reply has to have the xid of the request.
fn add_auth(client: &mut Client, scheme: &str, proof: &str) -> i32 {
    let body = Packet::default().int(0).text(scheme).text(proof);
    client.call(100, body).expect("a reply").0
}

/// Creates a node on which only this id has rights. Returns the error code.
fn create_for(client: &mut Client, node: &str, (scheme, id): (&str, &str)) -> i32 {
    let body = path(node)
        .text("data")
        .int(1)
        .int(31)
        .text(scheme)
        .text(id)
        .int(0);
    client.call(client::CREATE, body).expect("a reply").0
}

/// The data of a node, or the error code.
fn get(client: &mut Client, node: &str) -> Result<String, i32> {
    match client.call(GET, path(node).bool(false)).expect("a reply") {
        (0, mut reply) => Ok(reply.next_text()),
        (code, _) => Err(code),
    }
}

/// Each id as `scheme:name`.
fn who_am_i(client: &mut Client) -> Vec<String> {
    let (_, mut ids) = client.call(107, Packet::default()).expect("a reply");
    let count = 0..ids.next_int();
    count
        .map(|_| format!("{}:{}", ids.next_text(), ids.next_text()))
        .collect()
}

/// The header and the body of the answer to a request of HTTP; `None` if the port is not open.
fn http(port: u16, request: &str, fields: &str, body: &[u8]) -> Option<(String, Vec<u8>)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    let header = format!(
        "{request} HTTP/1.1\r\n{fields}Content-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[header.as_bytes(), body].concat()).ok()?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).ok()?;
    let body = answer.split_off(answer.windows(4).position(|it| it == b"\r\n\r\n")? + 4);
    Some((String::from_utf8(answer).ok()?, body))
}

fn path(path: &str) -> Packet {
    Packet::default().text(path)
}

#[test]
fn requests_are_answered_in_order_and_an_event_comes_before_the_reply_to_its_cause() {
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    let packets = || {
        let answer = servers.ask(0, "mntr").expect("an answer");
        let figure = |name: &str| {
            let mut lines = answer.lines();
            let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix('\t'));
            value.expect("a figure").parse::<u64>().expect("a number")
        };
        (figure("zk_packets_received"), figure("zk_packets_sent"))
    };
    let (received, sent) = packets();
    assert_eq!(client.create("/a", 0).expect("a reply"), 0);
    let watched = client.call(GET, path("/a").bool(true)).expect("a reply");
    assert_eq!(watched.0, 0);
    // All at once: a change, a query that has to see it, and one before that must not.
    let before = client.request(GET, path("/a").bool(false)).expect("sent");
    let change = client
        .request(SET, path("/a").text("new").int(0))
        .expect("sent");
    let after = client.request(GET, path("/a").bool(false)).expect("sent");
    let wrong = client
        .request(SET, path("/a").text("old").int(0))
        .expect("sent");
    assert_eq!(client.reply(before).expect("a reply").1.next_text(), "data");
    let mut event = client.receive().expect("an event");
    assert_eq!(event.next_int(), -1);
    let zxid = event.next_long();
    event.next_int();
    assert_eq!(
        (event.next_int(), event.next_int(), event.next_text()),
        (3, 3, "/a".into())
    );
    let (code, mut stat) = client.reply(change).expect("a reply");
    stat.next_long();
    assert_eq!(
        (code, stat.next_long()),
        (0, zxid),
        "the event names the change"
    );
    assert_eq!(client.reply(after).expect("a reply").1.next_text(), "new");
    assert_eq!(
        client.reply(wrong).expect("a reply").0,
        -103,
        "another version"
    );
    assert_eq!(
        client
            .call(DELETE, path("/none").int(-1))
            .expect("a reply")
            .0,
        NO_NODE
    );
    assert_eq!(
        packets(),
        (received + 7, sent + 8),
        "the event is sent as well"
    );
}

/// The state machine may hand over an event while the server takes replies.
#[test]
fn no_reply_overtakes_the_event_of_its_request() {
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(client.create("/a", 0).expect("a reply"), 0);
    for round in 0..500 {
        let watch = client.request(GET, path("/a").bool(true)).expect("sent");
        let change = path("/a").text("new").int(-1);
        let change = client.request(SET, change).expect("sent");
        for expected in [watch, -1, change] {
            let xid = client.receive().expect("a packet").next_int();
            assert_eq!(xid, expected, "round {round}");
        }
    }
}

/// Both were in flight at once, so that the query could see an earlier state, and its reply came
/// first.
#[test]
fn a_query_waits_for_an_earlier_sync() {
    let servers = Servers::start(3);
    let follower = (servers.leader() + 1) % 3;
    let mut writer = servers.connect(servers.leader(), Session::default(), 10_000);
    let mut reader = servers.connect(follower, Session::default(), 10_000);
    assert_eq!(writer.create("/a", 0).expect("a reply"), 0);
    for round in 0..100 {
        let change = path("/a").text(&round.to_string()).int(-1);
        assert_eq!(writer.call(SET, change).expect("a reply").0, 0);
        let sync = reader.request(SYNC, path("/a")).expect("sent");
        let read = reader.request(GET, path("/a").bool(false)).expect("sent");
        assert_eq!(reader.reply(sync).expect("a reply").0, 0);
        let (code, mut data) = reader.reply(read).expect("a reply");
        assert_eq!((code, data.next_text()), (0, round.to_string()));
    }
}

#[test]
fn a_session_and_its_nodes_outlive_the_leader_and_end_with_the_session() {
    let mut servers = Servers::start(3);
    let leader = servers.leader();
    let mut client = servers.connect(leader, Session::default(), 4000);
    let session = client.session;
    for at in 0..50 {
        assert_eq!(
            client
                .create(&format!("/acknowledged-{at}"), 0)
                .expect("a reply"),
            0
        );
    }
    assert_eq!(client.create("/ephemeral", 1).expect("a reply"), 0);
    servers.kill(leader);
    let other = (leader + 1) % 3;
    let mut client = servers.connect(other, session, 4000);
    assert_eq!(client.session, session, "the session goes on");
    for at in 0..50 {
        assert!(
            client
                .exists(&format!("/acknowledged-{at}"))
                .expect("a reply")
        );
    }
    assert!(client.exists("/ephemeral").expect("a reply"));
    servers.restart(leader);

    let mut witness = servers.connect(leader, Session::default(), 4000);
    assert_eq!(client.call(CLOSE, Packet::default()).expect("a reply").0, 0);
    assert_eq!(witness.call(SYNC, path("/")).expect("a reply").0, 0);
    assert!(!witness.exists("/ephemeral").expect("a reply"));
    let gone = servers.connect(other, session, 4000);
    assert_eq!(
        gone.session.id, 0,
        "the client is told that its session has ended"
    );
}

#[test]
fn a_session_that_has_ended_is_never_replaced_silently() {
    let servers = Servers::start(3);
    let mut client = servers.connect(0, Session::default(), 4000);
    let ended = client.session;
    assert_eq!(client.call(CLOSE, Packet::default()).expect("a reply").0, 0);
    for at in 0..3 {
        let told = servers.connect(at, ended, 4000).session;
        assert_eq!(told, Session::default(), "server {at}");
    }
}

#[test]
fn queries_on_any_server_keep_a_session_alive_and_silence_ends_it() {
    let servers = Servers::start(3);
    let leader = servers.leader();
    let follower = (leader + 1) % 3;
    // The shortest timeout: two ticks.
    let mut reading = servers.connect(follower, Session::default(), 1);
    let mut silent = servers.connect(follower, Session::default(), 1);
    assert_eq!(reading.create("/of-reading", 1).expect("a reply"), 0);
    assert_eq!(silent.create("/of-silent", 1).expect("a reply"), 0);
    let mut witness = servers.connect(leader, Session::default(), 4000);
    servers.until("the silent session has ended", || {
        assert!(reading.exists("/of-reading").expect("a reply"));
        (!witness.exists("/of-silent").expect("a reply")).then_some(())
    });
    // For several timeouts more.
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(2) {
        assert!(reading.exists("/of-reading").expect("a reply"));
        std::thread::sleep(Duration::from_millis(20));
    }
    let ended = silent.receive().expect_err("the connection is closed");
    assert_matches!(
        ended.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset
    );
    let session = silent.session;
    assert_eq!(servers.connect(leader, session, 4000).session.id, 0);
}

#[test]
fn a_session_that_moves_is_cut_off_at_its_earlier_server() {
    let servers = Servers::start(3);
    let mut earlier = servers.connect(0, Session::default(), 4000);
    let mut wrong = earlier.session;
    wrong.password[0] ^= 1;
    assert_eq!(
        servers.connect(1, wrong, 4000).session.id,
        0,
        "a wrong password"
    );
    assert_eq!(earlier.create("/still-here", 0).expect("a reply"), 0);
    let mut later = servers.connect(1, earlier.session, 4000);
    assert_eq!(later.session, earlier.session);
    // It may have been told already.
    let lost = earlier.create("/too-late", 0);
    assert!(lost.is_err(), "{lost:?}");
    assert_eq!(later.create("/in-time", 0).expect("a reply"), 0);
    assert!(!later.exists("/too-late").expect("a reply"));
}

#[test]
fn impossible_requests_end_their_connection_and_no_other() {
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(servers.ask(0, "ruok").as_deref(), Some("imok"));
    let header = |operation: i32| Packet::default().int(1).int(operation);
    let nonsense = [
        header(EXISTS).int(-5),
        header(EXISTS).int(1 << 30),
        header(12_345),
        header(14).int(99).bool(false).int(-1),
        Packet(vec![1]),
        Packet(vec![0; 2 << 20]),
    ];
    for packet in nonsense {
        let mut stranger = servers.connect(0, Session::default(), 10_000);
        // The server may close the connection before it has all.
        let _ = stranger.send(&packet);
        while let Ok(mut reply) = stranger.receive() {
            reply.next_int();
            reply.next_long();
            assert!(reply.next_int() < 0, "an error");
            let _ = stranger.call(CLOSE, Packet::default());
        }
        assert_eq!(client.create("/x", 2).expect("a reply"), 0);
    }
    let ping = Packet::default().int(-2).int(PING);
    client.send(&ping).expect("sent");
    assert_eq!(client.receive().expect("a reply").next_int(), -2);
    assert_eq!(
        client
            .call(1, client::create("/a//b", 0))
            .expect("a reply")
            .0,
        NO_NODE
    );
}

#[test]
fn a_client_that_does_not_read_is_disconnected() {
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    let mut silent = servers.connect(0, Session::default(), 10_000);
    let long = format!("/{}", "x".repeat(900_000));
    assert_eq!(client.create(&long, 0).expect("a reply"), 0);
    let always = path(&long).int(0);
    assert_eq!(silent.call(ADD_WATCH, always).expect("a reply").0, 0);
    for _ in 0..100 {
        let change = path(&long).text("new").int(-1);
        assert_eq!(client.call(SET, change).expect("a reply").0, 0);
    }
    servers.until("only the client and the question are left", || {
        assert!(client.exists("/").expect("a reply"));
        let answer = servers.ask(0, "srvr")?;
        answer.contains("\nConnections: 2\n").then_some(())
    });
}

#[test]
fn a_container_goes_with_its_last_child_and_a_node_with_a_time_limit_when_that_is_over() {
    let servers = Servers::start_with(1, |_| "extendedTypesEnabled=true".into());
    let mut client = servers.connect(0, Session::default(), 10_000);
    let [container, with_limit] = [(19, 4), (21, 5)];
    let mut create = |path: &str, (operation, flags): (i32, i32)| {
        let mut body = client::create(path, flags);
        if operation == 21 {
            body = body.long(1);
        }
        client.call(operation, body).expect("a reply").0
    };
    assert_eq!(create("/container", container), 0);
    assert_eq!(create("/container/child", (1, 0)), 0);
    assert_eq!(create("/short", with_limit), 0);
    assert_eq!(create("/empty", container), 0);
    servers.until("the time is over", || {
        (!client.exists("/short").expect("a reply")).then_some(())
    });
    assert!(client.exists("/container").expect("a reply"));
    let child = path("/container/child").int(-1);
    assert_eq!(client.call(DELETE, child).expect("a reply").0, 0);
    servers.until("the container is gone", || {
        (!client.exists("/container").expect("a reply")).then_some(())
    });
    assert!(
        client.exists("/empty").expect("a reply"),
        "it has never had a child"
    );
}

#[test]
fn a_new_server_joins_an_ensemble_and_votes_when_it_is_told_to() {
    let mut servers = Servers::start_with(1, |_| format!("reconfigEnabled=true\n{SUPER_USER}"));
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(client.create("/before", 0).expect("a reply"), 0);
    assert_eq!(add_auth(&mut client, "digest", "super:test"), 0);
    let (new, line) = servers.join();
    for (role, mode) in [
        ("observer", "Mode: observer"),
        ("participant", "Mode: follower"),
    ] {
        // Joining servers, and neither leaving ones nor a whole list, whatever the present
        // configuration is.
        let change = path(&format!("{line}:{role}")).int(-1).int(-1).long(-1);
        servers.until("the change is accepted", || {
            let code = client.call(16, change.clone()).expect("a reply").0;
            // The new server may not listen yet.
            assert!([0, -13].contains(&code), "{code}");
            (code == 0).then_some(())
        });
        servers.until("the new server has its role", || {
            servers.ask(new, "srvr").filter(|text| text.contains(mode))
        });
    }
    let mut there = servers.connect(new, Session::default(), 10_000);
    assert!(there.exists("/before").expect("a reply"));
}
