//! Tests of a server's limits, and of its reports about itself.

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::TcpStream;

use test_support::zookeeper::{self as client, CREATE, Client, GET, Packet, SET, Session};

use crate::{Servers, path};

const MULTI: i32 = 14;
const QUOTA_EXCEEDED: i32 = -125;
const THROTTLED: i32 = -127;

fn data(client: &mut Client, node: &str) -> String {
    let (code, mut reply) = client.call(GET, path(node).bool(false)).expect("a reply");
    assert_eq!(code, 0, "{node}");
    reply.next_text()
}

fn create(client: &mut Client, node: &str, data: &str) -> i32 {
    let packet = path(node).text(data).int(1).int(31);
    let packet = packet.text("world").text("anyone").int(0);
    client.call(CREATE, packet).expect("a reply").0
}

#[test]
fn a_quota_limits_what_is_below_its_path() {
    let servers = Servers::start_with(1, |_| "enforceQuota=true".into());
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(create(&mut client, "/app", "12345"), 0);
    assert_eq!(create(&mut client, "/app/one", "123"), 0);
    let quota = "/zookeeper/quota/app";
    assert_eq!(create(&mut client, quota, ""), 0);
    let limits = "count=-1,bytes=-1=;byteHardLimit=12;countHardLimit=3";
    assert_eq!(
        create(&mut client, &format!("{quota}/zookeeper_limits"), limits),
        0
    );
    let used = format!("{quota}/zookeeper_stats");
    assert_eq!(create(&mut client, &used, ""), 0);
    assert_eq!(data(&mut client, &used), "count=2,bytes=8");

    assert_eq!(create(&mut client, "/app/one/two", "1"), 0);
    assert_eq!(create(&mut client, "/app/three", ""), QUOTA_EXCEEDED);
    let mut set = |text: &str| {
        let packet = path("/app").text(text).int(-1);
        client.call(SET, packet).expect("a reply").0
    };
    assert_eq!(set("123456789"), QUOTA_EXCEEDED);
    assert_eq!(set("12345678"), 0);
    assert_eq!(data(&mut client, &used), "count=3,bytes=12");
    let delete = path("/app/one/two").int(-1);
    assert_eq!(client.call(client::DELETE, delete).expect("a reply").0, 0);
    assert_eq!(data(&mut client, &used), "count=2,bytes=11");
    assert_eq!(create(&mut client, "/elsewhere", "123456789"), 0);
}

#[test]
fn a_full_server_refuses_more_data() {
    let servers = Servers::start_with(1, |_| "maxMemory=100000".into());
    let mut client = servers.connect(0, Session::default(), 10_000);
    let long = "x".repeat(100_000);
    assert_eq!(create(&mut client, "/long", &long), 0);
    servers.until("the server notices", || {
        let code = create(&mut client, "/more", "");
        let removed = client.call(client::DELETE, path("/more").int(-1));
        removed.expect("a reply");
        (code == THROTTLED).then_some(())
    });
    let removed = client.call(client::DELETE, path("/long").int(-1));
    assert_eq!(removed.expect("a reply").0, 0, "less is allowed");
    servers.until("there is room again", || {
        (create(&mut client, "/more", "") == 0).then_some(())
    });
}

#[test]
fn the_smallest_server_sets_the_quota_for_all_and_a_full_tree_can_shrink() {
    let is_first = Cell::new(true);
    let limit = |_| {
        if is_first.replace(false) {
            "maxMemory=100000"
        } else {
            ""
        }
        .into()
    };
    let servers = Servers::start_with(3, limit);
    servers.until_logged("quota: this server limits the data to 100000 bytes");
    let mut client = servers.connect(2, Session::default(), 10_000);
    assert_eq!(create(&mut client, "/a", "12"), 0);
    assert_eq!(create(&mut client, "/long", &"x".repeat(100_000)), 0);
    servers.until("the limit is recorded", || {
        (create(&mut client, "/a", "") == THROTTLED).then_some(())
    });
    let mut call = |operation, body| client.call(operation, body).expect("a reply").0;
    assert_eq!(call(SET, path("/a").text("123").int(-1)), THROTTLED);
    assert_eq!(call(SET, path("/a").text("34").int(-1)), 0);
    let part = |all: Packet, operation| all.int(operation).bool(false).int(-1);
    let end = |all: Packet| all.int(-1).bool(true).int(-1);
    let delete = || {
        part(Packet::default(), client::DELETE)
            .text("/long")
            .int(-1)
    };
    let with_longer = part(delete(), SET).text("/a").text("123").int(-1);
    assert_eq!(call(MULTI, end(with_longer)), THROTTLED);
    assert_eq!(call(MULTI, end(delete())), 0);
    assert_eq!(create(&mut client, "/b", ""), 0);
    assert_eq!(data(&mut client, "/a"), "34");
}

#[test]
fn the_state_is_there_as_json() {
    let admin_port = Cell::new(0);
    let servers = Servers::start_with(1, |port| {
        admin_port.set(port);
        format!("admin.enableServer=true\nadmin.serverPort={port}")
    });
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(client.create("/a", 0).expect("a reply"), 0);
    let get = |path: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", admin_port.get())).expect("a listener");
        write!(stream, "GET /commands/{path} HTTP/1.1\r\nHost: x\r\n\r\n").expect("sent");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("an answer");
        let (_, body) = answer.split_once("\r\n\r\n").expect("a header");
        serde_json::from_str::<serde_json::Value>(body).expect("JSON")
    };
    let ruok = serde_json::json!({ "command": "ruok", "error": null });
    assert_eq!(get("ruok"), ruok);
    assert_eq!(get("srvr")["node_count"], 6);
    assert_eq!(get("monitor")["znode_count"], 6);
    assert_eq!(get("stat")["connections"].as_array().map(Vec::len), Some(1));
    assert!(get("stat")["server_stats"]["min_latency"].is_u64());
    let id = client.session.id;
    assert_eq!(client.create("/own", 1).expect("a reply"), 0);
    let owned = &get("dump")["session_id_to_ephemeral_paths"];
    assert_eq!(owned[id.to_string()], serde_json::json!(["/own"]));
    assert_eq!(
        get("connections")["connections"][0]["last_operation"],
        "CREA"
    );
    assert_eq!(get("nonsense")["error"], "Unknown command: nonsense");
}

/// With the text of ZooKeeper 3.8.
#[test]
fn four_letter_words_tell_of_watches_latency_and_files() {
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(client.create("/a", 0).expect("a reply"), 0);
    let watched = client.call(GET, path("/a").bool(true)).expect("a reply");
    assert_eq!(watched.0, 0);
    let children = client.call(8, path("/").bool(true)).expect("a reply");
    assert_eq!(children.0, 0);
    let ask = |word| servers.ask(0, word).expect("an answer");
    let session = format!("0x{:x}", client.session.id);
    assert_eq!(
        ask("wchs"),
        "1 connections watching 1 paths\nTotal watches:1\n"
    );
    assert_eq!(ask("wchc"), format!("{session}\n\t/a\n\n"));
    assert_eq!(ask("wchp"), format!("/a\n\t{session}\n\n"));
    assert!(ask("mntr").contains("\nzk_watch_count\t2\n"));
    let dump = ask("dump");
    for line in [
        "\nSession Sets (1)/(1):\n1 expire at ".to_owned(),
        format!(":\n\t{session}\nephemeral nodes dump:\n"),
        "\nConnections dump:\nConnections Sets (".to_owned(),
        format!(" sessionId: {session}\n"),
    ] {
        assert!(dump.contains(&line), "{line} in {dump}");
    }
    let sizes = ask("dirs");
    let size = |line: &str| -> Option<u64> { line.split_once(": ")?.1.parse().ok() };
    let sizes: Vec<_> = sizes.lines().map(|line| (line, size(line))).collect();
    assert!(sizes[0].0.starts_with("datadir_size") && sizes[0].1 > Some(0));
    assert!(sizes[1].0.starts_with("logdir_size") && sizes[1].1 == sizes[0].1);

    let latency = |text: &str| {
        let mut lines = text.lines();
        let line = lines.find_map(|line| line.strip_prefix("Latency min/avg/max: "));
        let figures = line.expect("latency").split('/').map(str::parse);
        figures.collect::<Result<Vec<f64>, _>>().expect("numbers")
    };
    let seen = latency(&ask("srvr"));
    assert!(seen[0] <= seen[1] && seen[1] <= seen[2]);
    let line = ask("cons");
    for field in [
        ",lop=GETC,",
        ",to=4000,",
        ",lcxid=0x3,",
        ",llat=",
        ",minlat=",
        ",avglat=",
        ",maxlat=",
    ] {
        assert!(line.contains(field), "{field} in {line}");
    }
    assert_eq!(ask("srst"), "Server stats reset.\n");
    let srvr = ask("srvr");
    assert!(srvr.contains("min/avg/max: 0/0.0/0\nReceived: 0\nSent: 0\n"));
    assert_eq!(ask("crst"), "Connection stats reset.\n");
    assert!(ask("stat").contains("[1](queued=0,recved=0,sent=0)\n"));
}

/// Found by comparison with ZooKeeper 3.8: in a `multi`, such a node was created.
#[test]
fn without_the_option_a_node_with_a_time_limit_is_refused_everywhere() {
    const UNIMPLEMENTED: i32 = -6;
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    let with_limit = || client::create("/short", 5).long(1000);
    let (code, _) = client.call(21, with_limit()).expect("a reply");
    assert_eq!(code, UNIMPLEMENTED);
    let header =
        |operation, is_last, code| Packet::default().int(operation).bool(is_last).int(code);
    let (part, end) = (header(21, false, -1), header(-1, true, -1));
    let multi = Packet([part.0, with_limit().0, end.0.clone()].concat());
    let (code, reply) = client.call(14, multi).expect("a reply");
    let error = header(-1, false, UNIMPLEMENTED).int(UNIMPLEMENTED);
    assert_eq!((code, reply), (0, Packet([error.0, end.0].concat())));
}

/// As ZooKeeper does without a configuration for it.
#[test]
fn a_client_goes_on_without_sasl() {
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    let (code, reply) = client
        .call(102, Packet::default().text("token"))
        .expect("a reply");
    assert_eq!((code, reply), (0, Packet::default().int(-1)));
    assert_eq!(client.create("/a", 0).expect("a reply"), 0);
}
