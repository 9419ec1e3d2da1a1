//! Scripts on three servers: contention, failover, order, and a script that never ends.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::thread;

use redis::Value;
use test_support::counters::{Cluster, ask, ask_line, bulk};

use crate::{until, until_some};

/// An increment that loses counts unless it is atomic.
const ADD: &str = "local sum = (redis.call('get', KEYS[1]) or 0) + 1 \
                   redis.call('set', KEYS[1], sum) return sum";

fn cluster_with_scripts(count: usize) -> Cluster {
    let cluster = Cluster::start_with_args(count, &["--no-sync"]);
    (cluster.ids()).for_each(|id| cluster.until_info(id, "command_version", "2"));
    cluster
}

fn eval(source: &str, keys: &[&str]) -> redis::Cmd {
    let mut command = redis::cmd("EVAL");
    command.arg(source).arg(keys.len()).arg(keys);
    command
}

/// Ends a load also when the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn scripts_of_all_servers_get_their_turn_on_a_key_that_others_keep_writing() {
    let (cluster, is_over, sum) = (
        cluster_with_scripts(3),
        AtomicBool::new(false),
        AtomicI64::new(0),
    );
    let leader = cluster.until_leader();
    // The second one needs the other thread.
    let sources = [ADD.to_owned(), format!("for i = 1, 2e5 do end {ADD}")];
    thread::scope(|scope| {
        let _stop = Stop(&is_over);
        let (is_over, sum) = (&is_over, &sum);
        for command in [redis::cmd("INCR").arg("hot").clone(), eval(ADD, &["hot"])] {
            let mut client = cluster.client(leader);
            scope.spawn(move || {
                while !is_over.load(SeqCst) {
                    command.exec(&mut client).expect("counted");
                    sum.fetch_add(1, SeqCst);
                }
            });
        }
        let clients = Vec::from_iter(cluster.ids().map(|id| {
            let (mut client, sources) = (cluster.client(id), &sources);
            scope.spawn(move || {
                for source in [&sources[0]; 20].into_iter().chain([&sources[1]]) {
                    eval(source, &["hot"]).exec(&mut client).expect("counted");
                    sum.fetch_add(1, SeqCst);
                }
            })
        }));
        clients
            .into_iter()
            .for_each(|it| it.join().expect("served"));
    });
    assert_eq!(cluster.get(1, "hot"), sum.load(SeqCst));
}

#[test]
fn waiting_scripts_share_entries_and_keep_their_order_among_commands() {
    let cluster = cluster_with_scripts(3);
    let follower = cluster.until_leader() % 3 + 1;
    let applied = || cluster.info(follower).expect("it runs").number("applied");
    let (mut client, mut pipeline, before) = (cluster.client(follower), redis::pipe(), applied());
    for at in 0..600 {
        match at % 200 {
            50 => pipeline.cmd("INCR").arg("a"),
            100 => pipeline.add_command(eval(&format!("for i = 1, 2e5 do end {ADD}"), &["a"])),
            // This key is not declared.
            150 => pipeline.add_command(eval("return redis.call('incr', 'a')", &[])),
            _ => pipeline.add_command(eval(ADD, &["a"])),
        };
    }
    let sums: Vec<i64> = pipeline.get("a").query(&mut client).expect("answered");
    assert_eq!(sums, Vec::from_iter((1..=600).chain([600])));
    assert!(applied() - before < 400, "{} entries", applied() - before);
}

#[test]
fn a_loaded_script_survives_a_failover_and_a_restart_from_a_snapshot() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    cluster.until_info(leader, "command_version", "2");
    let (other, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let sha: String = cluster.ask(leader, &["SCRIPT", "LOAD", ADD]);
    let add = ["EVALSHA", &sha, "1", "a"];
    assert_eq!(cluster.ask::<i64>(other, &add), 1);
    cluster.ask::<Value>(other, &["BGSAVE"]);
    until("the snapshot is taken", || {
        cluster.ask::<i64>(other, &["LASTSAVE"]) > 0
    });
    cluster.kill(leader);
    cluster.until_leader_of(&[other, third]);
    assert_eq!(cluster.ask::<i64>(third, &add), 2);
    cluster.kill(other);
    cluster.start_node(other);
    cluster.until_leader_of(&[other, third]);
    assert_eq!(cluster.ask::<i64>(other, &add), 3);
    cluster.ask::<Value>(other, &["SCRIPT", "FLUSH"]);
    let error = ask(&mut cluster.client(third), &add).expect_err("it is flushed");
    assert!(error.contains("No matching script"), "{error}");
}

#[test]
fn other_clients_are_served_while_a_script_runs_into_its_limit() {
    let cluster = cluster_with_scripts(1);
    let mut hog = cluster.client(1);
    let mut served = 0;
    thread::scope(|scope| {
        let forever = eval("redis.call('incr', KEYS[1]) while true do end", &["a"]);
        let ended = scope.spawn(move || forever.exec(&mut hog).expect_err("it is stopped"));
        let mut client = cluster.client(1);
        while !ended.is_finished() {
            served += 2;
            ask_line(&mut client, "INCR a").expect("counted");
            let sum = eval(ADD, &["a"]).query(&mut client);
            assert_eq!(sum, Ok(served));
        }
        let error = ended.join().expect("no panic").to_string();
        assert!(error.contains("limit of 1000 ms"), "{error}");
    });
    assert!(served > 10, "{served} requests were served meanwhile");
    assert_eq!(cluster.get(1, "a"), served);
}

/// No listing of these keys is exact for longer than a millisecond.
#[test]
fn a_script_deletes_the_keys_of_a_pattern_while_they_expire() {
    let cluster = cluster_with_scripts(1);
    let (mut client, mut sets) = (cluster.client(1), redis::pipe());
    for at in 0..500 {
        sets.pset_ex(format!("limit:{at}"), 1, 1 + 10 * at);
    }
    sets.set("limit:lasting", 1).exec(&mut client).expect("set");
    let clear = "for i = 1, 1e6 do end \
                 return redis.call('del', unpack(redis.call('keys', 'limit:*')))";
    let mut both = redis::pipe();
    both.add_command(eval(clear, &[])).keys("limit:*");
    let (count, left): (i64, Vec<String>) = both.query(&mut client).expect("applied");
    assert!(count > 0);
    assert!(left.is_empty(), "the script has missed {left:?}");
}

#[test]
fn a_script_lists_the_keys_of_a_pattern_while_others_create_keys() {
    let (cluster, is_over) = (cluster_with_scripts(1), AtomicBool::new(false));
    let listings = [
        "return #redis.call('keys', 'token:*')",
        "local cursor, count = 0, 0 repeat \
         local page = redis.call('scan', cursor, 'match', 'token:*', 'count', 300) \
         cursor, count = page[1], count + #page[2] until cursor == '0' return count",
    ];
    let (mut client, mut sets) = (cluster.client(1), redis::pipe());
    for at in 0..600 {
        sets.set(format!("other:{at}"), 1);
    }
    sets.set("token:0", 1).exec(&mut client).expect("set");
    thread::scope(|scope| {
        let _stop = Stop(&is_over);
        for (name, step) in [("token", 1), ("other", 600)] {
            let (mut writer, is_over) = (cluster.client(1), &is_over);
            scope.spawn(move || {
                for at in (0..).take_while(|_| !is_over.load(SeqCst)) {
                    let line = format!("RENAME {name}:{at} {name}:{}", at + step);
                    ask_line(&mut writer, &line).expect("renamed");
                }
            });
        }
        for listing in listings {
            let source = format!("for i = 1, 1e5 do end {listing}");
            // On a busy machine, a run may exceed the time for listings.
            let count = until_some(listing, || match eval(&source, &[]).query(&mut client) {
                Err(error) if error.to_string().contains("different calls of KEYS") => None,
                count => Some(count),
            });
            assert_eq!(count, Ok(1), "{listing}");
        }
    });
}

#[test]
fn a_key_has_the_deadline_that_its_script_has_seen() {
    let cluster = cluster_with_scripts(1);
    let source = "redis.call('set', KEYS[1], 1, 'px', 900000) for i = 1, 1e6 do end \
                  return redis.call('pexpiretime', KEYS[1])";
    let seen = eval(source, &["a"]).query(&mut cluster.client(1));
    assert_eq!(seen, Ok(cluster.ask::<i64>(1, &["PEXPIRETIME", "a"])));
}

#[test]
fn jobs_that_name_many_scripts_do_not_overfill_a_batch() {
    let cluster = cluster_with_scripts(1);
    let mut pipeline = redis::pipe();
    for job in 0..120 {
        let names = Vec::from_iter((0..380).map(|at| format!("{:040}", job * 380 + at)));
        pipeline.cmd("SCRIPT").arg("EXISTS").arg(names);
    }
    // The others gather behind this one.
    let mut client = cluster.client(1);
    let slow = eval("for i = 1, 3e6 do end", &[]).get_packed_command();
    (client.send_packed_command(&[slow, pipeline.get_packed_pipeline()].concat())).expect("sent");
    client.recv_response().expect("a reply");
    for _ in 0..120 {
        let reply = client.recv_response().expect("a reply");
        assert_eq!(reply, Value::Array(vec![Value::Int(0); 380]));
    }
}

#[test]
fn a_script_without_a_majority_gets_an_error_that_clients_take_for_an_outage() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_with_more(1, &["--election-timeout", "100ms"]);
    let error = eval(ADD, &["a"]).exec(&mut cluster.client(1));
    assert_eq!(error.expect_err("no leader").code(), Some("LOADING"));
}

#[test]
fn a_script_needs_a_login_and_cannot_administer() {
    let mut cluster = Cluster::prepare(1);
    cluster.environment = vec![("RINGRAFT_PASSWORD", "secret".into())];
    cluster.start_node(1);
    let mut client = crate::until_some("the port is open", || cluster.connect(1).ok());
    let error = eval(ADD, &["a"]).exec(&mut client).expect_err("no login");
    assert_eq!(error.code(), Some("NOAUTH"));
    ask_line(&mut client, "AUTH secret").expect("logged in");
    until("scripts run", || {
        eval(ADD, &["a"]).exec(&mut client).is_ok()
    });
    for command in ["'raft', 'remove', 1", "'auth', 'x'", "'session', 'open'"] {
        let error = eval(&format!("redis.call({command})"), &[]).exec(&mut client);
        let error = error.expect_err("refused").to_string();
        assert!(error.contains("not allowed from script"), "{error}");
    }
}

#[test]
fn info_counts_expired_keys_refused_commands_and_scripts() {
    let cluster = cluster_with_scripts(1);
    let mut client = cluster.client(1);
    ask_line(&mut client, "HSET a b 1").expect_err("refused");
    (eval("redis.call('hset', 'a', 'b', 1)", &[]).exec(&mut client)).expect_err("refused");
    assert_eq!(ask_line(&mut client, "SET a 1 PX 1 GET"), Ok(Value::Nil));
    let section = |name| cluster.section(1, name).expect("it runs");
    until("the key is removed", || {
        section("stats").number("expired_keys") == 1
    });
    assert_eq!(section("stats").number("refused_command_hset"), 2);
    assert_eq!(section("errorstats").text("errorstat_ERR"), "count=2");
    assert_eq!(section("memory").number("number_of_cached_scripts"), 1);
    let time = ask(&mut client, &["EVAL", "return redis.call('time')[1]", "0"]);
    let now = std::time::UNIX_EPOCH
        .elapsed()
        .expect("after 1970")
        .as_secs();
    assert!((now - 60..now + 2).any(|it| time == Ok(bulk(&it.to_string()))));
}
