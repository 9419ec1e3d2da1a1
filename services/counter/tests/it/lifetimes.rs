//! Tests of lifetimes and listings on real servers: reads, failovers, restarts, backups and the
//! switch of the version.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use redis::Value;
use test_support::counters::{Cluster, ask_line, bulk};
use test_support::programs::ringraft;
use test_support::tools::run;

use crate::counter::raw;
use crate::quota::until_limits_are_recorded;
use crate::{until, until_some};

/// Sets a key, and returns a time at which its lifetime is certainly over.
fn set_for(cluster: &Cluster, id: usize, key: &str, ms: u64) -> Instant {
    cluster.ask::<()>(id, &["SET", key, "1", "PX", &ms.to_string()]);
    Instant::now() + Duration::from_millis(ms + 2)
}

fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(Instant::now()));
}

/// Waits until the server stores so many keys. `INFO` touches none.
fn until_stored(cluster: &Cluster, id: usize, keys: usize, expires: usize) {
    let expected = format!("keys={keys},expires={expires},avg_ttl=");
    until(format_args!("server {id} has {expected}"), || {
        let info = cluster.section(id, "keyspace");
        info.is_some_and(|info| info.text("db0").starts_with(&expected))
    });
}

/// The timer removes a key up to 100 ms after its deadline, so most of these reads come sooner.
#[test]
fn no_read_finds_a_key_after_its_time() {
    let cluster = Cluster::start_with_args(3, &["--lease"]);
    for id in cluster.ids() {
        let mut client = cluster.client(id);
        for mode in ["index", "lease", "log", "stale 0"] {
            ask_line(&mut client, &format!("READMODE {mode}")).expect("a mode");
            for (read, expected) in [("GET a", Value::Nil), ("KEYS *", Value::Array(Vec::new()))] {
                sleep_until(set_for(&cluster, id, "a", 5));
                let reply = until_some("the read is answered", || ask_line(&mut client, read).ok());
                assert_eq!(
                    reply, expected,
                    "{read} with READMODE {mode} on server {id}"
                );
            }
        }
    }
}

#[test]
fn only_a_linearizable_read_of_a_key_with_a_lifetime_takes_an_entry() {
    let cluster = Cluster::start(1);
    set_for(&cluster, 1, "timed", 1_000_000);
    cluster.incr(1, "lasting");
    until_limits_are_recorded(&cluster);
    let mut client = cluster.client(1);
    let last = || {
        cluster.until_caught_up();
        cluster.info(1).expect("it answers").number("last")
    };
    for (mode, key, entries) in [
        ("index", "lasting", 0),
        ("index", "timed", 1),
        ("stale", "timed", 0),
    ] {
        ask_line(&mut client, &format!("READMODE {mode}")).expect("a mode");
        let before = last();
        assert_eq!(ask_line(&mut client, &format!("GET {key}")), Ok(bulk("1")));
        assert_eq!(last() - before, entries, "{key} with READMODE {mode}");
    }
}

/// Another client increments both keys together. A read that is repeated through the log must not
/// fall behind the next read of its pipeline.
#[test]
fn pipelined_reads_keep_their_order() {
    let cluster = Cluster::start_with_args(1, &["--no-sync"]);
    set_for(&cluster, 1, "timed", 1_000_000);
    cluster.incr(1, "lasting");
    let (mut reader, mut writer) = (cluster.client(1), cluster.client(1));
    let (mut reads, mut write) = (redis::pipe(), redis::pipe());
    for _ in 0..3 {
        reads.get("lasting").get("timed");
    }
    write.atomic().incr("timed", 1).incr("lasting", 1);
    std::thread::scope(|scope| {
        let writes =
            scope.spawn(|| (0..500).for_each(|_| write.exec(&mut writer).expect("applied")));
        while !writes.is_finished() {
            let values: Vec<i64> = reads.query(&mut reader).expect("replies");
            assert!(values.is_sorted(), "{values:?}");
        }
    });
    let mixed = b"GET timed\r\nREADMODE stale\r\nGET lasting\r\nINCR timed\r\nQUIT\r\n";
    assert_eq!(
        raw(&cluster, 1, mixed),
        "$3\r\n501\r\n+OK\r\n$3\r\n501\r\n:502\r\n+OK\r\n"
    );
}

#[test]
fn lifetimes_go_on_through_a_failover_a_restart_of_all_and_a_backup() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.until_leader();
    let follower = leader % 3 + 1;
    set_for(&cluster, leader, "long", 1_000_000);
    let deadline: i64 = cluster.ask(leader, &["PEXPIRETIME", "long"]);

    let over = set_for(&cluster, leader, "short", 150);
    cluster.kill(leader);
    sleep_until(over);
    assert_eq!(cluster.get(follower, "short"), 0, "after a failover");
    cluster.start_node(leader);

    cluster.ask::<()>(follower, &["BGSAVE"]);
    until("the snapshot is taken", || {
        cluster.ask::<i64>(follower, &["LASTSAVE"]) > 0
    });
    let over = set_for(&cluster, follower, "short", 150);
    cluster.ids().for_each(|id| cluster.kill(id));
    sleep_until(over);
    cluster.ids().for_each(|id| cluster.start_node(id));
    for id in cluster.ids() {
        assert_eq!(cluster.get(id, "short"), 0, "after a restart of all");
        assert_eq!(cluster.ask::<i64>(id, &["PEXPIRETIME", "long"]), deadline);
        until_stored(&cluster, id, 1, 1);
    }

    let mut restored = Cluster::prepare(1);
    let [tool, backup, data] = [ringraft(), cluster.path().join("backup"), restored.data(1)]
        .map(|it| it.display().to_string());
    set_for(&cluster, 1, "short", 1_500);
    run(&[&tool, "backup", "--peers", &cluster.member(1).1, &backup]).expect("a backup");
    let members = format!("1={}", restored.member(1).1);
    run(&[
        &tool,
        "restore",
        &backup,
        &data,
        "--id",
        "1",
        "--members",
        &members,
    ])
    .expect("restored");
    restored.start_node(1);
    until_stored(&restored, 1, 1, 1);
    assert_eq!(restored.ask::<i64>(1, &["PEXPIRETIME", "long"]), deadline);
}

#[test]
fn a_scan_continues_on_another_server_after_a_kill() {
    let mut cluster = Cluster::start(3);
    let mut id = cluster.until_leader();
    let names: BTreeSet<String> = (0..300).map(|n| format!("key:{n}")).collect();
    let mut sets = redis::pipe();
    for name in &names {
        sets.set_ex(name, 1, 1_000).set(format!("other:{name}"), 1);
    }
    until("the keys are set", || {
        sets.exec(&mut cluster.client(id)).is_ok()
    });
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for step in 0.. {
        let (next, keys): (String, Vec<String>) =
            cluster.ask(id, &["SCAN", &cursor, "MATCH", "key:*", "COUNT", "50"]);
        found.extend(keys);
        cursor = next;
        if cursor == "0" {
            assert!(step > 5, "{step} steps");
            break;
        }
        if step == 3 {
            cluster.kill(id);
            id = id % 3 + 1;
        }
    }
    found.sort();
    assert_eq!(found, Vec::from_iter(names));
}

#[test]
fn the_new_commands_wait_for_the_last_server_of_an_upgrade() {
    let mut cluster = Cluster::prepare(3);
    cluster.set_args(3, &["--max-command-version", "0"]);
    (1..=3).for_each(|id| cluster.start_node(id));
    let leader = cluster.until_leader();
    cluster.until_info(leader, "command_version_held_back_by", "3");
    cluster.incr(1, "a");
    let mut client = cluster.client(1);
    let mut ask = |command: &str| {
        until_some("a leader answers", || {
            Some(ask_line(&mut client, command))
                .filter(|it| !format!("{it:?}").contains("TryAgain"))
        })
    };
    for command in ["EXPIRE a 0", "SET a 5 XX", "TTL a", "SCAN 0"] {
        let error = ask(command).expect_err("too early");
        assert!(
            error.contains("need version 1 of the commands"),
            "{command}: {error}"
        );
    }
    for command in ["WATCH a", "MULTI", "INCR a"] {
        ask(command).expect("a command of version 0");
    }
    assert_eq!(ask("EXEC"), Ok(Value::Array(vec![Value::Int(2)])));

    cluster.terminate(3);
    cluster.start_with_more(3, &[]);
    for id in cluster.ids() {
        cluster.until_info(id, "command_version", "2");
    }
    assert_eq!(cluster.ask::<i64>(3, &["EXPIRE", "a", "100"]), 1);
}

#[test]
fn the_first_read_of_a_new_cluster_finds_the_newest_version() {
    let mut cluster = Cluster::prepare(1);
    cluster.start_node(1);
    assert_eq!(cluster.ask::<i64>(1, &["TTL", "a"]), -2);
}
