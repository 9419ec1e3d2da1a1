//! Tests of clients with large replies: they get them as they read, and cannot exhaust the server's
//! memory.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use test_support::zookeeper::{
    self as client, ADD_WATCH, CREATE, Client, EXISTS, GET, PING, Packet, SET, Session,
};

use crate::{NO_NODE, Servers, add_auth, create_for, get, path};

const THROTTLED: i32 = -127;
/// Replies have up to 4 MiB then, and all watches 16 MiB.
const SMALL_BUDGET: &str = "maxClientMemory=33554432";

/// A server with a node `/big` of 900 KB, and a client.
fn start(options: &str) -> (Servers, Client) {
    let servers = Servers::start_with(1, |_| format!("maxSessionTimeout=120000\n{options}"));
    let mut client = connect(&servers);
    assert_eq!(client.create("/big", 0).expect("a reply"), 0);
    assert_eq!(set(&mut client, 900_000), Some(0));
    (servers, client)
}

fn connect(servers: &Servers) -> Client {
    servers.connect(0, Session::default(), 120_000)
}

fn set(client: &mut Client, len: usize) -> Option<i32> {
    let body = path("/big").text(&"x".repeat(len)).int(-1);
    client.call(SET, body).ok().map(|(code, _)| code)
}

fn multi_read(parts: usize) -> Packet {
    let part = Packet::default()
        .int(GET)
        .bool(false)
        .int(-1)
        .text("/big")
        .bool(true);
    Packet(part.0.repeat(parts)).int(-1).bool(true).int(-1)
}

#[test]
fn a_generous_maxbuffer_takes_large_nodes_and_the_server_names_its_own_limit() {
    let (servers, mut client) = start("jute.maxbuffer=178257920");
    assert_eq!(set(&mut client, 16_700_000), Some(0));
    assert_eq!(get(&mut client, "/big").map(|it| it.len()), Ok(16_700_000));
    assert_eq!(set(&mut client, 17_000_000), None);
    servers.until_logged("whatever jute.maxbuffer says: 17000024 bytes, the limit is 16711680");
}

#[test]
fn auth_expands_within_a_limit_and_long_lists_count_as_data() {
    let (servers, mut client) = start("maxMemory=1000000");
    for user in 0..30 {
        assert_eq!(add_auth(&mut client, "digest", &format!("{user:900}:")), 0);
    }
    let list = |head: Packet, count| {
        (0..count).fold(head.int(count), |all, n| {
            all.int(31).text("auth").text(&n.to_string())
        })
    };
    let mut call = |operation, body| client.call(operation, body).expect("a reply").0;
    assert_eq!(call(CREATE, list(path("/a").int(-1), 100).int(0)), -114);
    servers.until_logged("bytes of ids in place of `auth`, the limit is ");
    assert_eq!(call(CREATE, list(path("/a").int(-1), 5).int(0)), 0);
    servers.until_logged("quota reached");
    assert_eq!(call(7, list(path("/big"), 1).int(-1)), THROTTLED);
    assert_eq!(
        call(
            7,
            path("/a")
                .int(1)
                .int(31)
                .text("world")
                .text("anyone")
                .int(-1)
        ),
        0
    );
    servers.until("there is room again", || {
        (call(CREATE, client::create("/b", 0)) == 0).then_some(())
    });
}

#[test]
fn a_reply_beyond_the_limit_is_an_error_and_sets_no_watch() {
    let (servers, mut client) = start("");
    assert_eq!(client.call(22, multi_read(80)).expect("a reply").0, -8);
    servers.until_logged("its reply is longer than 67108864 bytes");
    assert!(servers.ask(0, "wchs").expect("an answer").ends_with(":0\n"));
    let (code, reply) = client.call(22, multi_read(30)).expect("a reply");
    assert_eq!((code, reply.0.len()), (0, 30 * (9 + 900_004 + 68) + 9));
    assert!(servers.ask(0, "wchs").expect("an answer").ends_with(":1\n"));
}

/// Repeats `step` while `body` runs. It has its own thread, because a call of `body` can wait for
/// longer than a session's timeout.
fn repeating(mut step: impl FnMut() + Send, body: impl FnOnce()) {
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(Duration::from_millis(200)) == Err(RecvTimeoutError::Timeout) {
                step();
            }
        });
        body();
    });
}

/// A silent client that begins later is the clock: the others have outlived their timeout when its
/// session ends.
#[test]
fn a_client_that_pings_or_reads_keeps_its_session_behind_a_large_batch() {
    let (servers, mut other) = start("");
    let [mut pinging, mut reading, _silent] =
        [("/pings", 3000), ("/reads", 3000), ("/silent", 5000)].map(|(node, timeout)| {
            let mut client = servers.connect(0, Session::default(), timeout);
            assert_eq!(client.create(node, 1).expect("a reply"), 0);
            for _ in 0..1100 {
                client.request(GET, path("/big").bool(false)).expect("sent");
            }
            client
        });
    let ping = || _ = pinging.request(PING, Packet::default()).expect("sent");
    let read = || _ = reading.receive().expect("a reply");
    repeating(ping, || {
        repeating(read, || {
            servers.until("the silent session ends", || {
                (!other.exists("/silent").expect("a reply")).then_some(())
            });
            assert!(other.exists("/pings").expect("a reply"));
            assert!(other.exists("/reads").expect("a reply"));
        });
    });
    servers.until_logged("its session has expired");
    // Most replies do not exist yet, so they have the new data.
    assert_eq!(set(&mut other, 1), Some(0));
    let replies = std::iter::repeat_with(|| pinging.receive().expect("a reply").0.len());
    let large = replies
        .filter(|len| *len > 16)
        .take(1100)
        .filter(|len| *len > 900_000);
    assert!(large.count() < 100);
}

/// The replies are short, so the socket is never full. A silent client that begins later is the
/// clock.
#[test]
fn a_client_that_pings_keeps_its_session_behind_slow_queries() {
    let (servers, mut other) = start(SMALL_BUDGET);
    let part = |operation| Packet::default().int(operation).bool(false).int(-1).0;
    let end = |parts| Packet(parts).int(-1).bool(true).int(-1);
    let create = |n| [part(CREATE), client::create(&format!("/{n}"), 0).0].concat();
    let nodes = end((0..2000).flat_map(create).collect());
    assert_eq!(other.call(14, nodes).expect("a reply").0, 0);
    let mut pinging = servers.connect(0, Session::default(), 4000);
    assert_eq!(pinging.create("/pings", 1).expect("a reply"), 0);
    let mut silent = servers.connect(0, Session::default(), 6000);
    assert_eq!(silent.create("/silent", 1).expect("a reply"), 0);
    let too_many_children = [part(8), path("/").bool(false).0].concat().repeat(300);
    for _ in 0..400 {
        pinging
            .request(22, end(too_many_children.clone()))
            .expect("sent");
    }
    // The change waits for the queries, and the pings wait behind the change.
    pinging
        .request(CREATE, client::create("/last", 0))
        .expect("sent");
    let ping = || _ = pinging.request(PING, Packet::default()).expect("sent");
    repeating(ping, || {
        servers.until("the silent session ends", || {
            (!other.exists("/silent").expect("a reply")).then_some(())
        });
        assert!(other.exists("/pings").expect("a reply"));
    });
}

#[test]
fn clients_that_do_not_read_stop_nobody() {
    let (servers, mut client) = start(SMALL_BUDGET);
    let _idle = [(); 10].map(|()| {
        let mut idle = connect(&servers);
        for _ in 0..10 {
            idle.request(22, multi_read(4)).expect("sent");
        }
        idle
    });
    servers.until("the budget is used up", || {
        assert_eq!(servers.ask(0, "ruok").as_deref(), Some("imok"));
        assert!(client.exists("/big").expect("a reply"));
        servers
            .processes
            .log()
            .contains("other clients wait for memory")
            .then_some(())
    });
    assert_eq!(client.call(22, multi_read(4)).expect("a reply").0, 0);
}

#[test]
fn the_watches_of_all_clients_share_a_budget() {
    let (servers, mut first) = start(SMALL_BUDGET);
    let watch = |client: &mut Client, n: usize| {
        let body = path(&format!("/{n}{}", "x".repeat(500_000))).bool(true);
        client.call(EXISTS, body).ok().map(|(code, _)| code)
    };
    assert!((0..17).all(|n| watch(&mut first, n) == Some(NO_NODE)));
    assert_eq!(watch(&mut connect(&servers), 99), None);
    servers.until_logged("a limit has refused its watch");
    let mut second = connect(&servers);
    assert_eq!(set(&mut second, 1_000_000), Some(0));
    assert!(get(&mut second, "/big").is_ok());
    assert!(
        servers
            .ask(0, "wchp")
            .expect("an answer")
            .contains("longer than 4194304 bytes")
    );
    drop(first);
    servers.until("the watches are gone", || {
        watch(&mut connect(&servers), 99).filter(|code| *code == NO_NODE)
    });
}

#[test]
fn a_client_restores_all_its_watches_or_loses_its_connection_and_keeps_its_last_zxid() {
    let (servers, mut client) = start(SMALL_BUDGET);
    let (seen, long) = (1, "x".repeat(500_000));
    let restored = (0..20).take_while(|n| {
        // The clients for Java and Go number the request, and Java's sends a short one first.
        let (xid, zxid) = [(7, 0), (-8, seen)][n % 2];
        let head = Packet::default().int(xid).int(101).long(seen);
        let name = if *n == 0 { "short" } else { &long };
        let request = head.int(0).int(1).text(&format!("/{n}{name}")).int(0);
        client.send(&request).expect("sent");
        let success = Packet::default().int(xid).long(zxid).int(0);
        client
            .receive()
            .inspect(|reply| assert_eq!(*reply, success))
            .is_ok()
    });
    assert_eq!(restored.count(), 18);
    servers.until_logged("a limit has refused its watch");
    assert_eq!(
        servers.connect(0, client.session, 120_000).session,
        client.session
    );
}

#[test]
fn the_limits_of_replies_and_of_look_ups_close_a_connection_that_would_lack_a_watch() {
    let (servers, mut client) = start(SMALL_BUDGET);
    let closed = Err(std::io::ErrorKind::UnexpectedEof);
    let last_call = |mut client: Client, operation, body| {
        client.call(operation, body).map_err(|error| error.kind())
    };
    let watches = |count| {
        let head = Packet::default().long(0).int(count);
        (0..count).fold(head, |all, _| all.text("/x")).int(0).int(0)
    };
    assert_eq!(last_call(connect(&servers), 101, watches(130_000)), closed);
    servers.until_logged("its reply is longer than");

    for n in 0..5 {
        let node = format!("/big/{n}{}", "x".repeat(900_000));
        assert_eq!(client.create(&node, 0).expect("a reply"), 0);
    }
    // The application sees this error, and would repeat the read after a lost connection.
    for is_watched in [false, true] {
        let read = client.call(8, path("/big").bool(is_watched));
        assert_eq!(read.expect("a reply").0, -8);
    }

    for user in 0..30 {
        assert_eq!(add_auth(&mut client, "digest", &format!("{user:900}:")), 0);
    }
    let mut distinct = Packet::default().long(i64::MAX).int(640);
    for n in 0..640 {
        let (node, id) = (format!("/{n}"), format!("{}:{n}", "x".repeat(28_000)));
        assert_eq!(create_for(&mut client, &node, ("digest", &id)), 0);
        distinct = distinct.text(&node);
    }
    assert_eq!(last_call(client, 101, distinct.int(0).int(0)), closed);
}

#[test]
fn a_client_with_100_logins_restores_5000_watches_in_one_request() {
    let (servers, mut client) = start("");
    let mut owner = connect(&servers);
    assert_eq!(add_auth(&mut owner, "digest", "user99:secret"), 0);
    let nodes = || (0..5000).map(|n| format!("/protected-node-no-{n:06}"));
    let creates = nodes().fold(Packet::default(), |all, node| {
        let create = all.int(CREATE).bool(false).int(-1).text(&node).text("");
        create.int(1).int(31).text("auth").text("").int(0)
    });
    let created = owner.call(14, creates.int(-1).bool(true).int(-1));
    assert_eq!(created.expect("a reply").0, 0);
    for user in 0..100 {
        assert_eq!(
            add_auth(&mut client, "digest", &format!("user{user}:secret")),
            0
        );
    }
    let head = Packet::default().long(i64::MAX).int(5000);
    let watches = nodes().fold(head, |all, node| all.text(&node));
    assert_eq!(
        client.call(101, watches.int(0).int(0)).expect("a reply").0,
        0
    );
    servers.until("all watches are set", || {
        servers
            .ask(0, "wchs")
            .filter(|it| it.contains("Total watches:5000"))
    });
}

#[test]
fn a_client_gets_its_event_or_loses_its_connection() {
    let (servers, mut client) = start(SMALL_BUDGET);
    let watchers = [(); 40].map(|()| {
        let mut watcher = connect(&servers);
        assert_eq!(
            watcher
                .call(ADD_WATCH, path("/").int(1))
                .expect("a reply")
                .0,
            0
        );
        watcher
    });
    let long = format!("/{}", "x".repeat(900_000));
    assert_eq!(client.create(&long, 0).expect("a reply"), 0);
    servers.until_logged("there is no memory for its events");
    let ends = watchers.map(|mut it| it.receive().map(drop).map_err(|error| error.kind()));
    let closed = Err(std::io::ErrorKind::UnexpectedEof);
    assert!(ends.contains(&Ok(())) && ends.iter().all(|it| [Ok(()), closed].contains(it)));
}

#[test]
fn the_longest_query_shares_no_batch_with_others() {
    let (_servers, mut client) = start("");
    let lens = [100_000, 1_048_000].repeat(10).into_iter();
    let ask = |len| {
        client
            .request(EXISTS, path(&"x".repeat(len)).bool(false))
            .expect("sent")
    };
    for xid in Vec::from_iter(lens.map(ask)) {
        assert_eq!(client.reply(xid).expect("a reply").0, -101);
    }
}
