//! The admin server's `snapshot` and `restore`, and the snapshots that a server takes by itself.

use std::cell::RefCell;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;

use test_support::zookeeper::{SET, Session};

use crate::{NO_AUTH, NO_NODE, SUPER_USER, Servers, add_auth, create_for, get, http, path};

const AS_SUPER: &str = "Authorization: digest super:test\r\n";
const AS_ANYBODY: &str = "Authorization: ip\r\n";

/// Returns the ports of their admin servers too.
fn start(count: usize) -> (Servers, Vec<u16>) {
    let ports = RefCell::new(Vec::new());
    let servers = Servers::start_with(count, |port| {
        ports.borrow_mut().push(port);
        format!(
            "maxSessionTimeout=600000\nadmin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={port}\n{SUPER_USER}"
        )
    });
    (servers, ports.take())
}

fn status(port: u16, request: &str, fields: &str, body: &[u8]) -> String {
    http(port, request, fields, body).expect("an answer").0[9..12].into()
}

#[test]
fn a_snapshot_restored_at_one_server_replaces_the_state_of_all() {
    let (mut servers, admin) = start(3);
    let mut client = servers.connect(0, Session::default(), 600_000);
    // More than waits between the worker and the socket.
    let large = "x".repeat(900_000);
    for node in ["/a", "/b", "/c"] {
        assert_eq!(client.create(node, 0).expect("a reply"), 0);
        assert_eq!(
            client
                .call(SET, path(node).text(&large).int(-1))
                .expect("a reply")
                .0,
            0
        );
    }
    assert_eq!(create_for(&mut client, "/closed", ("digest", "a:b")), 0);
    let (header, snapshot) = servers.until("a snapshot", || {
        http(
            admin[1],
            "GET /commands/snapshot?streaming=true",
            AS_SUPER,
            b"",
        )
        .filter(|(header, _)| header.contains("200 OK"))
    });
    assert!(
        header.contains(&format!("snapshot_size: {}\r\n", snapshot.len())),
        "{header}"
    );
    assert_eq!(client.create("/later", 0).expect("a reply"), 0);

    let restore = |bytes: &[u8]| {
        servers.until("the server has a leader", || {
            Some(status(admin[2], "POST /commands/restore", AS_SUPER, bytes))
                .filter(|it| it != "503")
        })
    };
    let mut damaged = snapshot.clone();
    damaged[1000] ^= 1;
    assert_eq!(
        [
            &damaged[..],
            &snapshot[..5000],
            &snapshot[..snapshot.len() - 1],
            b""
        ]
        .map(restore),
        ["400"; 4]
    );
    assert_eq!(get(&mut client, "/later"), Ok("data".into()));
    assert_eq!(restore(&snapshot), "200");
    client.receive().expect_err("its connection is closed");
    servers.kill(1);
    servers.restart(1);
    for at in 0..3 {
        let mut client = servers.connect(at, Session::default(), 10_000);
        let read =
            ["/c", "/closed", "/later"].map(|node| get(&mut client, node).map(|data| data.len()));
        assert_eq!(read, [Ok(large.len()), Err(NO_AUTH), Err(NO_NODE)]);
        assert_eq!(
            get(&mut client, "/zookeeper/config").map(|text| text.lines().count()),
            Ok(4)
        );
    }
}

#[test]
fn only_a_client_with_every_right_on_the_root_gets_or_replaces_protected_nodes() {
    let (mut servers, admin) = start(1);
    let mut client = servers.connect(0, Session::default(), 40_000);
    let both = |fields| {
        [
            status(admin[0], "GET /commands/snapshot", fields, b""),
            status(admin[0], "POST /commands/restore", fields, b""),
        ]
    };
    assert_eq!(both(""), ["401"; 2]);
    assert_eq!(both("Authorization: Basic YTpi\r\n"), ["401"; 2]);
    assert_eq!(both(AS_ANYBODY), ["200", "400"], "nothing is protected");
    let by_proxy = format!("{AS_ANYBODY}X-Forwarded-For: 127.0.0.1\r\n");
    assert_eq!(both(&by_proxy), ["403"; 2]);
    assert_eq!(add_auth(&mut client, "digest", "root:r"), 0);
    assert_eq!(create_for(&mut client, "/closed", ("digest", "a:b")), 0);
    assert_eq!(both(AS_ANYBODY), ["403"; 2]);
    let only_root = path("/")
        .int(2)
        .int(31)
        .text("auth")
        .text("")
        .int(15)
        .text("world")
        .text("anyone");
    assert_eq!(client.call(7, only_root.int(-1)).expect("a reply").0, 0);
    assert_eq!(both("Authorization: digest root:wrong\r\n"), ["403"; 2]);
    assert_eq!(both("Authorization: digest root:r\r\n"), ["200", "400"]);

    servers.restart_with(
        0,
        "admin.restore.enabled=false\nadmin.rateLimiterIntervalInMS=300000",
    );
    servers.connect(0, Session::default(), 10_000);
    assert_eq!(
        [both(AS_SUPER), both(AS_SUPER)],
        [["200", "503"], ["429", "503"]]
    );
}

#[test]
fn a_client_that_has_its_snapshot_may_ask_for_the_next_at_once() {
    let (servers, admin) = start(1);
    servers.connect(0, Session::default(), 10_000);
    let request = format!("GET /commands/snapshot HTTP/1.1\r\n{AS_SUPER}\r\n");
    for _ in 0..300 {
        let mut stream = TcpStream::connect(("127.0.0.1", admin[0])).expect("a connection");
        stream.write_all(request.as_bytes()).expect("sent");
        let mut stream = BufReader::new(stream);
        let lines = stream.by_ref().lines().map_while(Result::ok);
        let header: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert_eq!(header[0], "HTTP/1.1 200 OK");
        // The client does not wait for the end of the connection.
        let len = header
            .iter()
            .find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        stream
            .read_exact(&mut vec![0; len.expect("a length")])
            .expect("a snapshot");
    }
}

fn has_snapshot(path: &Path) -> bool {
    let mut children = path.read_dir().into_iter().flatten().flatten();
    path.extension().is_some_and(|it| it == "snap") || children.any(|it| has_snapshot(&it.path()))
}

#[test]
fn a_server_takes_a_snapshot_after_snap_count_entries_and_starts_from_it() {
    let mut servers = Servers::start_with(1, |_| "snapCount=50".into());
    let mut client = servers.connect(0, Session::default(), 10_000);
    let data = servers.processes.path(0);
    assert!(!has_snapshot(&data));
    for number in 0..50 {
        assert_eq!(client.create(&format!("/{number}"), 0).expect("a reply"), 0);
    }
    servers.until("a snapshot", || has_snapshot(&data).then_some(()));
    servers.kill(0);
    servers.restart(0);
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(get(&mut client, "/49"), Ok("data".into()));
}
