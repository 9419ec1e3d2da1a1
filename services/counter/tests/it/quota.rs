//! Tests of the quota for the keys, on servers with different limits and with little memory.

use redis::Value;
use test_support::counters::{Cluster, Info, ask_line};

use crate::{until, until_some};

/// The quota as a server knows it, and the size of its keys.
fn memory(cluster: &Cluster, id: usize) -> (u64, u64) {
    let info = until_some("the server answers", || cluster.section(id, "memory"));
    (info.number("maxmemory"), info.number("used_memory"))
}

/// Waits for the entries in which the servers record their limits after their first start.
pub(crate) fn until_limits_are_recorded(cluster: &Cluster) {
    until("all servers know all limits", || {
        let knows = |info: Info| {
            (cluster.ids()).all(|id| info.find(&format!("maxmemory_of_{id}")).is_some())
        };
        (cluster.ids()).all(|id| cluster.section(id, "memory").is_some_and(knows))
    });
}

fn until_effective(cluster: &Cluster, id: usize, is_expected: impl Fn(u64) -> bool) {
    until(format_args!("server {id} has the expected quota"), || {
        is_expected(memory(cluster, id).0)
    });
}

/// Creates keys with names of `len` bytes, a hundred at a time, until they are refused.
fn fill(cluster: &Cluster, id: usize, len: usize) {
    let mut client = cluster.client(id);
    for iteration in 0..2_000 {
        let mut sets = redis::pipe();
        for at in 0..100 {
            sets.set_ex(format!("{:len$}", iteration * 100 + at), 1, 10_000);
        }
        match sets.exec(&mut client) {
            Err(error) if error.to_string().contains("'maxmemory'") => return,
            _ => {} // An election may refuse some.
        }
    }
    panic!("no key was refused");
}

fn is_refused(cluster: &Cluster, id: usize, command: &str) -> bool {
    until_some("the command is decided", || {
        match ask_line(&mut cluster.client(id), command) {
            Ok(_) => Some(false),
            Err(error) => error.contains("OOM").then_some(true),
        }
    })
}

#[test]
fn the_member_with_the_lowest_limit_decides_for_all() {
    let mut cluster = Cluster::prepare(3);
    cluster.environment = vec![("RINGRAFT_MAX_MEMORY", "1mb".into())];
    cluster.set_args(3, &["--maxmemory", "20000"]);
    cluster.ids().for_each(|id| cluster.start_node(id));
    cluster.incr(1, "old");
    until_effective(&cluster, 1, |bytes| bytes == 20_000);
    fill(&cluster, 1, 10);
    for id in cluster.ids() {
        assert!(is_refused(&cluster, id, "INCR new"));
        assert_eq!(cluster.incr(id, "old"), 1 + id as i64);
        cluster.until_logs(id, "quota reached");
    }
    let session: i64 = cluster.ask(1, &["SESSION", "OPEN"]);
    let first = format!("SESSION {session} 1 INCR new");
    assert!(is_refused(&cluster, 1, &first));

    // A replay refuses the same keys, whatever the limit is by then.
    let size: i64 = cluster.ask(1, &["DBSIZE"]);
    cluster.kill(3);
    assert!(is_refused(&cluster, 1, "INCR new"), "a member is down");
    cluster.start_with_more(3, &["--maxmemory", "40000"]);
    until_effective(&cluster, 3, |bytes| bytes == 40_000);
    assert_eq!(cluster.ask::<i64>(3, &["DBSIZE"]), size);
    assert!(
        is_refused(&cluster, 3, &first),
        "a retry gets the first reply"
    );
    let second = ["SESSION", &session.to_string(), "2", "INCR", "new"];
    assert_eq!(cluster.ask::<i64>(3, &second), 1);

    cluster.ask::<Value>(1, &["RAFT", "REMOVE", "3"]);
    until_effective(&cluster, 1, |bytes| bytes == 1 << 20);
}

#[test]
fn a_limit_that_is_not_understood_stops_the_start() {
    let mut cluster = Cluster::prepare(1);
    cluster.environment = vec![("RINGRAFT_MAX_MEMORY", "half".into())];
    cluster.start_node(1);
    assert!(!cluster.until_exit(1).success());
    assert!(
        cluster
            .log(1)
            .contains("RINGRAFT_MAX_MEMORY: \"half\" is no size")
    );
}

#[cfg(target_os = "linux")]
#[test]
fn servers_with_200_mib_refuse_keys_and_keep_running() {
    refuse_keys_and_keep_running("-d", 45 << 20);
}

/// That limit also counts the mapped log, and the address space that the allocator reserves.
#[cfg(target_os = "linux")]
#[test]
fn servers_with_200_mib_of_address_space_refuse_keys_and_keep_running() {
    refuse_keys_and_keep_running("-v", 28 << 20);
}

#[cfg(target_os = "linux")]
fn refuse_keys_and_keep_running(limit: &str, quota_bytes: u64) {
    let mut cluster = Cluster::prepare(3);
    let launch = format!(r#"ulimit {limit} 204800 && exec "$@""#);
    for id in cluster.ids() {
        cluster.set_launcher(id, &["sh", "-c", &launch, "sh"]);
        cluster.start_node(id);
    }
    let leader = cluster.until_leader();
    cluster.incr(leader, "old");
    until_effective(&cluster, leader, |bytes| bytes == quota_bytes);
    fill(&cluster, leader, 4_000);

    let follower = leader % 3 + 1;
    cluster.until_caught_up();
    let _ = ask_line(&mut cluster.client(follower), "BGSAVE"); // One may be in progress.
    until("the snapshot is taken", || {
        cluster.ask::<i64>(follower, &["LASTSAVE"]) > 0
    });
    cluster.kill(follower);
    cluster.start_node(follower);
    for id in cluster.ids() {
        assert!(is_refused(&cluster, id, "INCR new"));
        assert_eq!(cluster.get(id, "old"), 1);
        assert_eq!(memory(&cluster, id), memory(&cluster, leader));
    }
    cluster.ask::<i64>(follower, &["DEL", &format!("{:4000}", 0)]);
    assert_eq!(cluster.incr(follower, "new"), 1);
}
