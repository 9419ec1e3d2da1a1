//! Tests of the counter server in normal operation: commands, transactions, sessions, restarts, and
//! limits for clients.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use redis::{Connection, Value};
use test_support::counters::{Cluster, Outcome, ask, ask_line, bulk, incr};

use crate::{DEADLINE, until};

#[test]
fn increments_through_any_server_count_together() {
    let cluster = Cluster::start(3);
    for iteration in 0..5 {
        for id in cluster.ids() {
            let expected = 3 * iteration + id as i64;
            assert_eq!(cluster.incr(id, "a"), expected, "on server {id}");
        }
        for id in cluster.ids() {
            assert_eq!(
                cluster.get(id, "a"),
                3 * (iteration + 1),
                "read back on server {id}"
            );
        }
    }
    cluster.until_caught_up();
    let leader = cluster.until_leader();
    cluster.incr(leader, "a");
    let info = cluster.info(leader).expect("the server answers");
    assert!(info.number("term") >= 1, "{info}");
    assert!(info.number("flushes") > 0, "{info}");
    assert!(info.number("commit") >= 15, "{info}");
    assert!(info.text("ring_propose").contains("depth="), "{info}");
    // INFO also shows which hop took the time of the leader's own commands.
    assert!(info.text("hop_total").contains("p99_us="), "{info}");
    assert!(info.text("slow").starts_with("p50="), "{info}");
}

#[test]
fn commands_and_errors_match_redis() {
    let cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let follower = leader % 3 + 1;
    for id in [leader, follower] {
        let mut client = cluster.client(id);
        let key = |name: &str| format!("{name}-{id}");
        let mut ask = |words: &[&str]| ask(&mut client, words);
        assert_eq!(ask(&["PING"]), Ok(Value::SimpleString("PONG".into())));
        assert_eq!(ask(&["ECHO", "hello"]), Ok(bulk("hello")));
        assert_eq!(ask(&["SET", &key("a"), "41"]), Ok(Value::Okay));
        assert_eq!(ask(&["INCR", &key("a")]), Ok(Value::Int(42)));
        assert_eq!(ask(&["GET", &key("a")]), Ok(bulk("42")));
        assert_eq!(ask(&["DECRBY", &key("a"), "2"]), Ok(Value::Int(40)));
        assert_eq!(ask(&["GETSET", &key("a"), "7"]), Ok(bulk("40")));
        assert_eq!(ask(&["CAS", &key("a"), "6", "8"]), Ok(Value::Int(0)));
        assert_eq!(ask(&["CAS", &key("a"), "7", "8"]), Ok(Value::Int(1)));
        assert_eq!(
            ask(&["MGET", &key("a"), &key("none")]),
            Ok(Value::Array(vec![bulk("8"), Value::Nil]))
        );
        assert_eq!(ask(&["EXISTS", &key("a"), &key("none")]), Ok(Value::Int(1)));
        assert_eq!(ask(&["DEL", &key("a"), &key("none")]), Ok(Value::Int(1)));
        assert_eq!(ask(&["GET", &key("a")]), Ok(Value::Nil));

        let largest = i64::MAX.to_string();
        assert_eq!(ask(&["SET", &key("max"), &largest]), Ok(Value::Okay));
        for (words, expected) in [
            (
                vec!["INCR".to_owned(), key("max")],
                "increment or decrement would overflow",
            ),
            (
                vec!["SET".into(), key("b"), "text".into()],
                "value is not an integer or out of range",
            ),
            (
                vec!["GET".into()],
                "wrong number of arguments for 'get' command",
            ),
            (vec!["FLUSHALL".into()], "does not support FLUSHALL"),
            (vec!["FLUSHAL".into()], "unknown command 'FLUSHAL'"),
            (
                vec!["SELECT".into(), "1".into()],
                "DB index is out of range",
            ),
        ] {
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            let error = ask(&words).expect_err("an error reply");
            assert!(error.contains(expected), "{words:?}: {error}");
        }
        assert_eq!(
            ask(&["GET", &key("max")]),
            Ok(bulk(&largest)),
            "a command with an error changed the value"
        );
    }
}

#[test]
fn a_pipeline_is_answered_in_order_by_any_server() {
    let cluster = Cluster::start(3);
    for id in cluster.ids() {
        let mut client = cluster.client(id);
        let key = format!("p{id}");
        let mut pipeline = redis::pipe();
        for _ in 0..300 {
            pipeline
                .cmd("INCR")
                .arg(&key)
                .cmd("GET")
                .arg(&key)
                .cmd("PING");
        }
        let replies: Vec<Value> = pipeline.query(&mut client).expect("replies");
        assert_eq!(replies.len(), 900);
        for (at, three) in replies.chunks(3).enumerate() {
            let n = at as i64 + 1;
            assert_eq!(three[0], Value::Int(n));
            assert_eq!(
                three[1],
                bulk(&n.to_string()),
                "a read must see the write before it"
            );
            assert_eq!(three[2], Value::SimpleString("PONG".into()));
        }
    }
}

#[test]
fn values_survive_kill_9_of_all_servers_and_an_orderly_restart() {
    let mut cluster = Cluster::start(3);
    for n in 1..=20 {
        let id = n as usize % 3 + 1;
        assert_eq!(cluster.incr(id, "kept"), n);
    }
    for id in cluster.ids() {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.until_leader();
    for id in cluster.ids() {
        assert_eq!(
            cluster.get(id, "kept"),
            20,
            "on server {id}, after kill -9 of all servers"
        );
    }
    assert_eq!(cluster.incr(1, "kept"), 21);

    for id in cluster.ids() {
        let status = cluster.terminate(id);
        assert_eq!(
            status.code(),
            Some(0),
            "server {id} did not exit in order: {status}"
        );
    }
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.until_leader();
    for id in cluster.ids() {
        assert_eq!(
            cluster.get(id, "kept"),
            21,
            "on server {id}, after an orderly restart"
        );
    }
}

#[test]
fn sigterm_under_load_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let mut client = cluster.client(leader);
    let load = std::thread::spawn(move || {
        let mut acknowledged = 0;
        loop {
            match incr(&mut client, "a") {
                Outcome::Done(value) => acknowledged = value,
                Outcome::Refused => {}
                Outcome::Unknown => return acknowledged, // The connection is closed.
            }
        }
    });
    until("the client has incremented ten times", || {
        cluster.get(leader, "a") > 10
    });
    let status = cluster.terminate(leader);
    assert_eq!(status.code(), Some(0), "{status}");
    let acknowledged = load.join().expect("the client does not panic");
    let next = cluster.until_leader();
    let value = cluster.get(next, "a");
    assert!(
        (acknowledged..=acknowledged + 1).contains(&value),
        "{acknowledged} acknowledged and at most one with unknown outcome, but the value is {value}"
    );
}

#[test]
fn servers_with_different_threads_and_flush_backends_form_a_cluster() {
    let mut cluster = Cluster::prepare(3);
    cluster.set_args(1, &["--threads", "per-stage"]);
    cluster.set_args(2, &["--threads", "shared", "--flush", "thread"]);
    cluster.set_args(3, &["--threads", "driven"]);
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.until_leader();
    for n in 1..=30 {
        assert_eq!(cluster.incr(n as usize % 3 + 1, "a"), n);
    }
    cluster.until_caught_up();
    // The gate runs all tests once more with this variable.
    let is_forced = std::env::var("RINGRAFT_FLUSH").is_ok_and(|backend| backend == "thread");
    for id in cluster.ids().filter(|&id| id == 2 || is_forced) {
        let info = cluster.info(id).expect("it runs");
        assert_eq!(info.text("flush_backend"), "thread", "server {id}");
    }
}

#[test]
fn the_flags_for_bare_metal_pin_the_stages_and_keep_all_threads_of_a_request_awake() {
    let field = |status: &str, name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name));
        value.expect("the kernel shows it").trim().to_owned()
    };
    let own = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let allowed = field(&own, "Cpus_allowed_list:");
    let core = allowed.rsplit([',', '-']).next().expect("one core");
    let args = ["--cores", core, "--idle=yield", "--no-batch-pause"];
    let cluster = Cluster::start_with_args(1, &args);
    assert_eq!(cluster.incr(cluster.until_leader(), "a"), 1);

    let pid = cluster.pid(1);
    let status_of = |task: PathBuf| std::fs::read_to_string(task.join("status")).ok();
    for stage in ["consensus", "append", "network", "apply", "reply"] {
        let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs");
        let mut all = tasks.filter_map(|task| status_of(task.ok()?.path()));
        let status = all.find(|it| field(it, "Name:") == format!("rr1-{stage}"));
        assert_eq!(field(&status.expect(stage), "Cpus_allowed_list:"), core);
    }
    let sleeps = || {
        let main = status_of(format!("/proc/{pid}").into()).expect("it runs");
        field(&main, "voluntary_ctxt_switches:")
    };
    // A page fault or a lock of the kernel can count too.
    until("the thread of the clients serves without a sleep", || {
        let before = sleeps();
        (0..3).for_each(|_| assert!(cluster.incr(1, "a") > 1));
        sleeps() == before
    });
}

#[test]
fn only_a_thread_for_each_stage_takes_cores() {
    let mut cluster = Cluster::prepare(1);
    cluster.start_with_more(1, &["--threads=shared", "--cores=0"]);
    assert_eq!(cluster.until_exit(1).code(), Some(2));
    assert!(cluster.log(1).contains("--cores needs --threads per-stage"));
    cluster.start_with_more(1, &["--cores=0,0,0,0,0,0"]);
    assert_eq!(cluster.until_exit(1).code(), Some(2));
    assert!(cluster.log(1).contains("at most five cores"));
}

#[test]
fn an_invalid_command_line_exits_with_code_2() {
    let cluster = Cluster::prepare(1);
    let data = cluster.data(1);
    for (id, members) in [(1, "1=nonsense"), (2, cluster.members.as_str()), (1, "")] {
        let (code, output) = cluster.run_to_end(id, &data, members);
        assert_eq!(code, Some(2), "--id {id} --members {members:?}: {output}");
        assert!(!output.trim().is_empty());
    }
}

#[test]
fn a_session_command_is_applied_once_whichever_server_gets_the_retry() {
    let mut cluster = Cluster::start(3);
    let on = |cluster: &Cluster, id, text: &str| {
        let words: Vec<&str> = text.split(' ').collect();
        ask(&mut cluster.client(id), &words)
    };
    let Ok(Value::Int(session)) = on(&cluster, 1, "SESSION OPEN") else {
        panic!("no session was opened")
    };
    let incr = format!("SESSION {session} 1 INCR a");
    for id in cluster.ids() {
        assert_eq!(on(&cluster, id, &incr), Ok(Value::Int(1)), "on server {id}");
    }
    // Commands of other clients do not change the first reply.
    assert_eq!(on(&cluster, 2, "INCRBY a 10"), Ok(Value::Int(11)));
    let get = format!("SESSION {session} 2 1 GET a");
    assert_eq!(on(&cluster, 3, &get), Ok(bulk("11")));
    assert_eq!(on(&cluster, 3, "INCR a"), Ok(Value::Int(12)));
    assert_eq!(on(&cluster, 1, &get), Ok(bulk("11")));

    let leader = cluster.until_leader();
    cluster.kill(leader);
    for id in cluster.ids().filter(|&id| id != leader) {
        assert_eq!(
            on(&cluster, id, &incr),
            Ok(Value::Int(1)),
            "{leader} killed"
        );
    }
    for id in cluster.ids().filter(|&id| id != leader) {
        cluster.kill(id);
    }
    for id in cluster.ids() {
        cluster.start_node(id);
    }
    cluster.until_leader();
    for id in cluster.ids() {
        assert_eq!(
            on(&cluster, id, &incr),
            Ok(Value::Int(1)),
            "after kill -9 of all servers"
        );
        assert_eq!(cluster.get(id, "a"), 12);
    }

    for (text, expected) in [
        (format!("SESSION {session} 2000 5 INCR a"), "TOOFAR"),
        (format!("SESSION {} 1 INCR a", session + 1), "EXPIRED"),
        (
            format!("SESSION {session} 1 PING"),
            "is not allowed in a session",
        ),
    ] {
        let error = on(&cluster, 1, &text).expect_err("an error reply");
        assert!(error.contains(expected), "{text}: {error}");
    }
    let keep = format!("SESSION KEEP {session} 3");
    assert_eq!(on(&cluster, 1, &keep), Ok(Value::Okay));
    let error = on(&cluster, 2, &incr).expect_err("the reply was released");
    assert!(error.contains("TOOOLD"), "{error}");
    let close = format!("SESSION CLOSE {session}");
    assert_eq!(on(&cluster, 1, &close), Ok(Value::Okay));
    let error = on(&cluster, 3, &incr).expect_err("the session is closed");
    assert!(error.contains("EXPIRED"), "{error}");
    for id in cluster.ids() {
        assert_eq!(cluster.get(id, "a"), 12, "on server {id}");
    }
}

#[test]
fn a_server_that_cannot_write_its_log_keeps_serving_and_exits_in_order() {
    let (gone, closed) = std::io::pipe().expect("a pipe");
    drop(gone);
    let (_unread, mut paused) = std::io::pipe().expect("a pipe");
    paused
        .write_all(&[b'.'; 64 << 10])
        .expect("the pipe is filled");
    let full = File::options().write(true).open("/dev/full");
    let ends = [
        ("closed pipe", File::from(OwnedFd::from(closed))),
        ("pipe that nobody reads", File::from(OwnedFd::from(paused))),
        ("full disk", full.expect("/dev/full")),
    ];
    for (what, end) in ends {
        let mut cluster = Cluster::prepare(1);
        cluster.set_stderr(1, end);
        cluster.start_node(1);
        cluster.until_leader();
        for count in 1..=3 {
            assert_eq!(cluster.incr(1, "a"), count, "{what}");
        }
        let left = cluster.terminate(1);
        assert!(left.success(), "{what}: {left}");
    }
}

/// Sends bytes and returns everything that the server sends until it closes the connection.
pub(crate) fn raw(cluster: &Cluster, id: usize, bytes: &[u8]) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.client_port(id))).expect("connected");
    stream
        .set_read_timeout(Some(DEADLINE))
        .expect("a read timeout");
    stream.write_all(bytes).expect("sent");
    let mut reply = Vec::new();
    let end = stream.read_to_end(&mut reply);
    let reply = String::from_utf8_lossy(&reply).into_owned();
    match end {
        // A close with unread input resets the connection.
        Err(error) if error.kind() != std::io::ErrorKind::ConnectionReset => {
            panic!("{error}: {reply}")
        }
        _ => reply,
    }
}

#[test]
fn http_requests_execute_nothing() {
    let cluster = Cluster::start(1);
    let body = "INCR page\r\nINCR page\r\n";
    for (head, expected) in [
        ("POST / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n", ""),
        ("post / HTTP/1.1\r\n\r\n", ""),
        (
            "GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n",
            "-ERR wrong number",
        ),
        (
            "PUT / HTTP/1.1\r\nHOST: 127.0.0.1\r\n\r\n",
            "-ERR unknown command 'PUT'",
        ),
        ("*1\r\n$4\r\nPOST\r\n", ""),
        (
            "MULTI\r\nINCR page\r\nPOST / HTTP/1.1\r\n\r\nEXEC\r\n",
            "+OK\r\n+QUEUED",
        ),
    ] {
        let reply = raw(&cluster, 1, format!("{head}{body}").as_bytes());
        assert!(
            reply.starts_with(expected) && !reply.contains("\n:"),
            "{head:?}: {reply:?}"
        );
        assert!(reply.lines().count() <= 2, "{head:?}: {reply:?}");
    }
    // Commands before the HTTP request are executed and answered.
    let reply = raw(
        &cluster,
        1,
        b"INCR client\r\nPOST / HTTP/1.1\r\nINCR client\r\n",
    );
    assert_eq!(reply, ":1\r\n");
    assert_eq!(cluster.get(1, "page"), 0);
    assert_eq!(cluster.get(1, "client"), 1);
    cluster.until_logs(1, "it sent HTTP");
}

/// Sends requests over one connection, each split at spaces, and returns the replies.
fn ask_all(client: &mut Connection, requests: &[&str]) -> Vec<Result<Value, String>> {
    let words = |text: &&str| ask_line(client, text);
    requests.iter().map(words).collect()
}

#[test]
fn a_transaction_is_applied_atomically() {
    let cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let follower = leader % 3 + 1;
    crate::quota::until_limits_are_recorded(&cluster);
    for id in [leader, follower] {
        let mut client = cluster.client(id);
        let key = format!("t{id}");
        let queued = || Ok(Value::SimpleString("QUEUED".into()));
        let (incr, get) = (format!("INCR {key}"), format!("GET {key}"));
        let (set, del) = (format!("SET {key} 10"), format!("DEL {key}"));

        // As most client libraries send a pipeline.
        assert_eq!(ask_all(&mut client, &[&set]), [Ok(Value::Okay)]);
        let at = || {
            let info = cluster.info(leader).expect("the server answers");
            (info.number("term"), info.number("commit"))
        };
        let before = at();
        let (all,): (Vec<Value>,) = redis::pipe()
            .atomic()
            .cmd("INCR")
            .arg(&key)
            .cmd("MGET")
            .arg(&[&key, "none"])
            .cmd("INCRBY")
            .arg(&[&key, "2"])
            .cmd("CAS")
            .arg(&[&key, "12", "20"])
            .cmd("EXISTS")
            .arg(&[&key, "none"])
            .query(&mut client)
            .map(|all| (all,))
            .expect("applied");
        let pair = Value::Array(vec![bulk("11"), Value::Nil]);
        let ints = [11, 13, 0, 1].map(Value::Int);
        assert_eq!(all[0], ints[0]);
        assert_eq!(all[1], pair);
        assert_eq!(all[2..], ints[1..]);
        let after = at();
        if after.0 == before.0 {
            assert_eq!(after.1, before.1 + 1, "a transaction is one log entry");
        }

        // A command that cannot be queued voids the whole transaction.
        for bad in [
            "NONSENSE",
            "INCR",
            "SET a text",
            "RAFT MEMBERS",
            "SESSION OPEN",
        ] {
            let answers = ask_all(&mut client, &["MULTI", &incr, bad, &incr, "EXEC", &get]);
            assert_eq!(answers[0], Ok(Value::Okay));
            assert_eq!([&answers[1], &answers[3]], [&queued(), &queued()]);
            answers[2].as_ref().expect_err("refused");
            let error = answers[4].as_ref().expect_err("EXECABORT");
            assert!(error.contains("ExecAbort"), "{bad}: {error}");
            assert_eq!(answers[5], Ok(bulk("13")), "after {bad}");
        }
        // A command that fails when it is applied does not.
        let largest = format!("SET {key} {}", i64::MAX);
        let answers = ask_all(&mut client, &["MULTI", &largest, &incr, &del, "EXEC", &get]);
        // The client library reports one error in the array as the error of the whole reply.
        let error = answers[4].as_ref().expect_err("one command overflows");
        assert!(error.contains("would overflow"), "{error}");
        assert_eq!(answers[5], Ok(Value::Nil), "the other commands are applied");

        // A discarded transaction leaves nothing behind.
        for end in ["DISCARD", "RESET"] {
            let answers = ask_all(&mut client, &["MULTI", &incr, end, &get, "EXEC", "DISCARD"]);
            assert_eq!(answers[3], Ok(Value::Nil), "after {end}");
            for (answer, expected) in [
                (&answers[4], "EXEC without"),
                (&answers[5], "DISCARD without"),
            ] {
                let error = answer.as_ref().expect_err("no MULTI before");
                assert!(error.contains(expected), "{error}");
            }
        }
        let mut leaves = cluster.client(id);
        ask_all(&mut leaves, &["MULTI", &incr, "QUIT"]);
        let mut breaks = cluster.client(id);
        ask_all(&mut breaks, &["MULTI", &incr]);
        drop(breaks);
        let answers = ask_all(&mut client, &[&get, "MULTI", "MULTI", &incr, "EXEC"]);
        assert_eq!(
            answers[0],
            Ok(Value::Nil),
            "a transaction was applied although its connection ended before EXEC"
        );
        let nested = answers[2]
            .as_ref()
            .expect_err("a transaction is already open");
        assert!(nested.contains("nested"), "{nested}");
        assert_eq!(answers[4], Ok(Value::Array(vec![Value::Int(1)])));
        assert_eq!(
            ask_all(&mut client, &["MULTI", "EXEC"])[1],
            Ok(Value::Array(vec![]))
        );

        // Too large for one log entry: refused at the command that exceeds the limit, and nothing
        // is applied.
        assert_eq!(ask_all(&mut client, &["MULTI"]), [Ok(Value::Okay)]);
        let long = "k".repeat(60_000);
        let outcomes: Vec<_> = (0..18)
            .map(|_| ask(&mut client, &["INCR", &long]))
            .collect();
        assert_eq!(outcomes[16], queued());
        let error = outcomes[17].as_ref().expect_err("over 1 MiB");
        assert!(error.contains("limit of 1048576 bytes"), "{error}");
        let answers = ask_all(&mut client, &["EXEC", &get]);
        let error = answers[0].as_ref().expect_err("EXECABORT");
        assert!(error.contains("ExecAbort"), "{error}");
        assert_eq!(ask(&mut client, &["GET", &long]), Ok(Value::Nil));
    }
    cluster.until_caught_up();
}

#[test]
fn a_transaction_is_not_applied_if_a_watched_key_has_changed() {
    let cluster = Cluster::start(3);
    for id in cluster.ids() {
        let (mut client, mut other) = (cluster.client(id), cluster.client(id % 3 + 1));
        let key = format!("w{id}");
        let (watch, get) = (format!("WATCH {key} none"), format!("GET {key}"));
        let (set, incr) = (format!("SET {key} 10"), format!("INCR {key}"));
        let mut runs = |between: &dyn Fn(&mut Connection, &mut Connection)| {
            ask_all(&mut other, &[&set]);
            assert_eq!(ask_all(&mut client, &[&watch]), [Ok(Value::Okay)]);
            between(&mut client, &mut other);
            let answers = ask_all(&mut client, &["MULTI", &incr, "EXEC", &get]);
            let applied = match &answers[2] {
                Ok(Value::Nil) => false,
                Ok(Value::Array(parts)) => parts[..] == [Value::Int(11)],
                other => panic!("{other:?}"),
            };
            (applied, answers[3].clone())
        };
        assert_eq!(runs(&|_, _| {}), (true, Ok(bulk("11"))));
        let reads = |client: &mut Connection, _: &mut Connection| {
            assert_eq!(ask_all(client, &[&get]), [Ok(bulk("10"))]);
        };
        assert_eq!(runs(&reads), (true, Ok(bulk("11"))));
        let changed = |_: &mut Connection, other: &mut Connection| {
            ask_all(other, &[&incr]);
        };
        assert_eq!(runs(&changed), (false, Ok(bulk("11"))));
        let made = |_: &mut Connection, other: &mut Connection| {
            ask_all(other, &["SET none 1"]);
        };
        assert_eq!(runs(&made), (false, Ok(bulk("10"))));
        ask_all(&mut cluster.client(id), &["DEL none"]);
        let itself = |client: &mut Connection, _: &mut Connection| {
            ask_all(client, &[&incr, &set]);
        };
        assert_eq!(runs(&itself), (false, Ok(bulk("10"))));
        // The client read a value that was only there in between.
        let seen = |client: &mut Connection, other: &mut Connection| {
            ask_all(other, &[&incr]);
            assert_eq!(ask_all(client, &[&get]), [Ok(bulk("11"))]);
            ask_all(other, &[&set]);
        };
        assert_eq!(runs(&seen), (false, Ok(bulk("10"))));
        let unwatched = |client: &mut Connection, other: &mut Connection| {
            ask_all(other, &[&incr, &set]);
            assert_eq!(ask_all(client, &["UNWATCH"]), [Ok(Value::Okay)]);
        };
        assert_eq!(runs(&unwatched), (true, Ok(bulk("11"))));
    }
    cluster.until_caught_up();
}

#[test]
fn a_transaction_in_a_session_is_applied_once() {
    let cluster = Cluster::start(3);
    let Ok(Value::Int(session)) = ask(&mut cluster.client(1), &["SESSION", "OPEN"]) else {
        panic!("no session was opened")
    };
    let exec = format!("SESSION {session} 1 EXEC");
    for id in cluster.ids() {
        let answers = ask_all(
            &mut cluster.client(id),
            &["MULTI", "INCR a", "INCRBY b 5", &exec, "GET a"],
        );
        let both = Value::Array(vec![Value::Int(1), Value::Int(5)]);
        assert_eq!(answers[3], Ok(both), "on server {id}");
        assert_eq!(answers[4], Ok(bulk("1")), "on server {id}");
    }
    let without = ask_line(&mut cluster.client(1), &exec);
    let error = without.expect_err("no command was queued");
    assert!(error.contains("EXEC without MULTI"), "{error}");
}

/// Sends every command with invalid, oversized and missing arguments. Each gets a reply, and the
/// server keeps running.
#[test]
fn no_request_crashes_the_server() {
    let cluster = Cluster::start(1);
    let mut client = cluster.client(1);
    let Ok(Value::Array(commands)) = ask(&mut client, &["COMMAND"]) else {
        panic!("COMMAND returned no list")
    };
    let name = |command: &Value| match command {
        Value::Array(parts) => match &parts[0] {
            Value::BulkString(name) => String::from_utf8_lossy(name).into_owned(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    let names: Vec<String> = commands.iter().map(name).collect();
    assert!(names.len() > 25, "{names:?}");
    let (most, least) = (i64::MAX.to_string(), i64::MIN.to_string());
    let long = "k".repeat(70_000);
    let pool = [
        "",
        "0",
        "-1",
        "1",
        &most,
        &least,
        "18446744073709551615",
        "nil",
        "*",
        "a",
        &long,
        "\r\n\0",
        "open",
        "keep",
        "close",
        "get",
        "info",
        "id",
        "setname",
        "stale",
        "exec",
        "incr",
        "del",
        "3",
        "auth",
    ];
    let mut seed = 1u64;
    let mut pick = |of: usize| {
        seed = seed
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        (seed >> 33) as usize % of
    };
    for iteration in 0..4000 {
        let name = names[pick(names.len())].as_str();
        // Clients that do not read their replies have a test of their own.
        if name == "quit" {
            continue;
        }
        let mut words = vec![name];
        for _ in 0..pick(6) {
            words.push(pool[pick(pool.len())]);
        }
        if let Err(error) = ask(&mut client, &words) {
            assert!(
                !error.contains("IoError")
                    && !error.contains("broken pipe")
                    && !error.contains("closed"),
                "request {iteration}, {:?}: {error}",
                words
                    .iter()
                    .map(|word| &word[..word.len().min(20)])
                    .collect::<Vec<_>>()
            );
        }
    }
    assert_eq!(
        ask_all(&mut client, &["RESET", "SET a 5", "GET a"])[2],
        Ok(bulk("5"))
    );
}

/// Sends a request and returns the first line of the reply, or nothing if the connection closes.
fn line(stream: &mut TcpStream, request: &str) -> String {
    stream
        .set_read_timeout(Some(DEADLINE))
        .expect("a read timeout");
    let mut reply = Vec::new();
    if stream.write_all(request.as_bytes()).is_err() {
        return String::new(); // The connection is closed.
    }
    let mut byte = [0];
    while !reply.ends_with(b"\r\n") {
        match stream.read(&mut byte) {
            Ok(1) => reply.push(byte[0]),
            Ok(_) => break,
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => break,
            Err(error) => panic!("{request:?}: {error}"),
        }
    }
    String::from_utf8_lossy(&reply).into_owned()
}

fn dial(cluster: &Cluster, id: usize) -> TcpStream {
    TcpStream::connect(("127.0.0.1", cluster.client_port(id))).expect("connected")
}

#[test]
fn clients_over_the_limit_are_rejected_until_others_disconnect() {
    let cluster = Cluster::start_with_args(1, &["--max-clients", "10"]);
    let ping = |stream: &mut TcpStream| line(stream, "PING\r\n");
    // Closed connections of `Cluster` may still be counted.
    let mut there = Vec::new();
    until("ten clients are connected", || {
        let mut stream = dial(&cluster, 1);
        if ping(&mut stream) == "+PONG\r\n" {
            there.push(stream);
        }
        there.len() == 10
    });
    for _ in 0..5 {
        let reply = line(&mut dial(&cluster, 1), "");
        assert_eq!(reply, "-ERR max number of clients reached\r\n");
    }
    there.truncate(3);
    until("disconnected clients make room", || {
        ping(&mut dial(&cluster, 1)) == "+PONG\r\n"
    });
    for stream in &mut there {
        assert_eq!(ping(stream), "+PONG\r\n");
    }
    let stats = cluster.section(1, "stats").expect("the server answers");
    assert!(stats.number("rejected_connections") >= 5, "{stats}");
    let clients = cluster.section(1, "clients").expect("the server answers");
    assert_eq!(clients.number("maxclients"), 10);
}

/// With a low limit of open files, clients must not take the descriptors that the node needs.
#[cfg(target_os = "linux")]
#[test]
fn descriptors_are_reserved_for_the_node_and_every_client_gets_a_reply() {
    let mut cluster = Cluster::prepare(1);
    cluster.set_args(1, &["--snapshot-every-bytes", "8388608"]);
    cluster.set_open_files(1, 64);
    cluster.start_node(1);
    cluster.until_leader();
    let clients = cluster.section(1, "clients").expect("the server answers");
    assert_eq!(clients.number("maxclients"), 32);
    let mut idle: Vec<TcpStream> = (0..100).map(|_| dial(&cluster, 1)).collect();
    let answers: Vec<String> = idle
        .iter_mut()
        .map(|stream| line(stream, "PING\r\n"))
        .collect();
    let served = answers.iter().filter(|reply| *reply == "+PONG\r\n").count();
    assert!((20..=32).contains(&served), "{served} of 100: {answers:?}");
    // The node can still create segments and snapshots.
    let worker = answers
        .iter()
        .position(|reply| reply == "+PONG\r\n")
        .expect("at least one client is served");
    let mut request = String::from("*601\r\n$3\r\nDEL\r\n");
    for n in 0..600 {
        request.push_str(&format!("$906\r\nk{n:05}{}\r\n", "y".repeat(900)));
    }
    for _ in 0..60 {
        assert_eq!(line(&mut idle[worker], &request), ":0\r\n");
    }
}

/// Whatever took the last descriptor, a client in the listener's queue gets an error without
/// another client having to connect.
#[cfg(target_os = "linux")]
#[test]
fn without_a_free_descriptor_clients_get_an_error() {
    use rustix::process::{Pid, Resource, Rlimit, prlimit};

    let cluster = Cluster::start(1);
    until("the next segment is preallocated", || {
        let log = cluster.data(1).join("group-0/log");
        let mut names = std::fs::read_dir(log)
            .expect("the log directory")
            .map(|file| {
                let name = file.expect("a directory entry").file_name();
                name.to_string_lossy().into_owned()
            });
        names.all(|name| !name.ends_with(".tmp"))
    });
    let mut worker = dial(&cluster, 1);
    assert_eq!(line(&mut worker, "INCR a\r\n"), ":1\r\n");
    let pid = Pid::from_raw(cluster.pid(1) as i32);
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", cluster.pid(1)));
    let taken: Vec<u64> = descriptors
        .expect("the server's descriptors")
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect();
    // Exactly four descriptors below this number are free; inherited ones may have higher numbers.
    let limit = (0..).filter(|number| !taken.contains(number)).nth(4);
    let few = Rlimit {
        current: limit,
        ..rustix::process::getrlimit(Resource::Nofile)
    };
    let before = prlimit(pid, Resource::Nofile, few).expect("a child process");
    let mut many: Vec<TcpStream> = (0..40).map(|_| dial(&cluster, 1)).collect();
    let answers: Vec<String> = many.iter_mut().map(|one| line(one, "PING\r\n")).collect();
    let is_rejected =
        |reply: &String| reply.is_empty() || reply.starts_with("-ERR max number of clients");
    assert!(
        answers.iter().filter(|reply| is_rejected(reply)).count() >= 30,
        "{answers:?}"
    );
    assert!(
        answers
            .iter()
            .all(|reply| is_rejected(reply) || reply == "+PONG\r\n"),
        "{answers:?}"
    );
    prlimit(pid, Resource::Nofile, before).expect("a child process");
    drop(many);
    until("clients are served again", || {
        line(&mut dial(&cluster, 1), "PING\r\n") == "+PONG\r\n"
    });
    assert_eq!(line(&mut worker, "INCR a\r\n"), ":2\r\n");
}

#[test]
fn clients_with_the_largest_buffers_are_disconnected_first() {
    let cluster = Cluster::start_with_args(1, &["--client-memory", "4194304"]);
    let buffers = || {
        let clients = cluster.section(1, "clients").expect("the server answers");
        assert_eq!(clients.number("client_buffer_limit"), 4 << 20);
        clients.number("client_buffer_bytes")
    };
    let evicted = || {
        let stats = cluster.section(1, "stats").expect("the server answers");
        stats.number("evicted_clients")
    };
    let mut worker = dial(&cluster, 1);
    assert_eq!(line(&mut worker, "INCR a\r\n"), ":1\r\n");
    // Memory for large requests and replies is released after use.
    let echo = format!("*2\r\n$4\r\nECHO\r\n$500000\r\n{}\r\n", "x".repeat(500_000));
    let mut idle: Vec<TcpStream> = Vec::new();
    for _ in 0..20 {
        let mut client = dial(&cluster, 1);
        assert_eq!(line(&mut client, &echo), "$500000\r\n");
        let mut rest = vec![0; 500_002];
        client.read_exact(&mut rest).expect("the rest of the reply");
        idle.push(client);
    }
    until("twenty idle clients use little memory", || {
        buffers() < 200_000
    });
    assert_eq!(evicted(), 0);
    // Requests that are never completed.
    let mut halves: Vec<TcpStream> = Vec::new();
    for _ in 0..12 {
        let mut client = dial(&cluster, 1);
        client
            .write_all(&echo.as_bytes()[..400_000])
            .expect("read by the server, or buffered by the kernel");
        halves.push(client);
    }
    until("some clients are disconnected", || evicted() > 0);
    until("the remaining clients fit", || buffers() < 4 << 20);
    for client in &mut idle {
        assert_eq!(line(client, "PING\r\n"), "+PONG\r\n");
    }
    assert_eq!(line(&mut worker, "INCR a\r\n"), ":2\r\n");
    assert!(
        evicted() < 12,
        "more clients were disconnected than necessary"
    );
    cluster.until_logs(1, "client disconnected: it has the largest buffers");
}

/// After a pause, a server finds much input from many clients at once. Their buffers must not
/// exceed the limit even then.
#[test]
fn the_client_memory_limit_holds_within_one_turn() {
    const LIMIT: u64 = 8 << 20;
    const PIECE: usize = 400_000;
    let cluster = Cluster::start_with_args(1, &["--client-memory", &LIMIT.to_string()]);
    let mut clients: Vec<TcpStream> = (0..120)
        .map(|_| TcpStream::connect(("127.0.0.1", cluster.client_port(1))).expect("connected"))
        .collect();
    until("all clients are connected", || {
        let clients = cluster.section(1, "clients");
        clients.is_some_and(|clients| clients.number("connected_clients") > 120)
    });
    cluster.pause(1);
    let mut request = format!("*2\r\n$4\r\nECHO\r\n${PIECE}\r\n").into_bytes();
    request.resize(request.len() + PIECE, b'x');
    request.extend_from_slice(b"\r\n");
    let requests = request.repeat(3);
    for client in &mut clients {
        client.set_nonblocking(true).expect("nonblocking mode");
        let mut sent = 0;
        // As much as the kernel buffers while the server does not read.
        while let Ok(count @ 1..) = client.write(&requests[sent..]) {
            sent += count;
        }
        assert!(sent > PIECE, "{sent} bytes");
    }
    cluster.resume(1);
    let stats = || {
        cluster
            .section(1, "stats")
            .map_or(0, |stats| stats.number("evicted_clients"))
    };
    until("some clients are disconnected", || stats() > 0);
    let log = cluster.until_logs(1, "all_bytes=");
    let (_, held) = log
        .split_once("all_bytes=")
        .expect("a log line with all_bytes");
    let held: u64 = held
        .split(' ')
        .next()
        .and_then(|number| number.parse().ok())
        .expect("a number");
    // The limit is checked after each client, so one client may exceed it.
    assert!(
        held < LIMIT + 4 * requests.len() as u64,
        "{held} bytes in buffers at once"
    );
}
