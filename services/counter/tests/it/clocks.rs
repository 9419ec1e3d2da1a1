//! Tests of lifetimes on servers whose wall clocks are wrong, or were. The test's clock is right.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use redis::Value;
use test_support::counters::{Cluster, ask_line};
use test_support::programs::ringraft;
use test_support::tools::run;
use test_support::wall_clock::WallClock;

use crate::monitoring::Monitored;
use crate::{until, until_some};

/// Starts three servers whose clocks are ahead by these seconds. `None` without libfaketime.
fn start(seconds: i64) -> Option<(Monitored, Vec<WallClock>)> {
    let (mut servers, mut clocks) = (Monitored::prepare(3), Vec::new());
    for id in 1..=3 {
        let file = servers.cluster.path().join(format!("clock-{id}"));
        let clock = WallClock::new(file, seconds)?;
        let variables = clock
            .variables()
            .map(|(name, value)| format!("{name}={value}"));
        let launcher = ["env"]
            .into_iter()
            .chain(variables.iter().map(String::as_str));
        servers.cluster.set_launcher(id, &Vec::from_iter(launcher));
        servers.start_node(id, &[]);
        clocks.push(clock);
    }
    servers.cluster.incr(1, "started");
    (1..=3).for_each(|id| servers.cluster.until_info(id, "command_version", "2"));
    Some((servers, clocks))
}

fn unix_seconds() -> i64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().expect("a later time");
    elapsed.as_secs() as i64
}

fn until_skew_is_measured(servers: &Monitored, id: usize) {
    until(format_args!("server {id} measures the skew"), || {
        (590.0..610.0).contains(&servers.gauge(id, "ringraft_log_time_skew_seconds"))
    });
}

/// A limiter counts until the end of its window, and each kind of read finds its key until then.
fn check_limiter(cluster: &Cluster, id: usize) {
    let (key, end) = (format!("limit-{id}"), unix_seconds() + 200);
    let mut client = cluster.client(id);
    let mut count = redis::pipe();
    count.atomic().incr(&key, 1).expire_at(&key, end);
    for expected in 1..=3 {
        let replies: (i64, i64) = count.query(&mut client).expect("applied");
        assert_eq!(replies, (expected, 1));
    }
    let mut ask = |line: &str| until_some(line, || ask_line(&mut client, line).ok());
    for mode in ["index", "lease", "log", "stale"] {
        ask(&format!("READMODE {mode}"));
        let (Value::Int(left), Value::Int(at)) = (
            ask(&format!("TTL {key}")),
            ask(&format!("EXPIRETIME {key}")),
        ) else {
            panic!("no numbers");
        };
        assert!((100..=202).contains(&left), "{left} s with READMODE {mode}");
        assert!(
            at.abs_diff(end) <= 30,
            "{at} for {end} with READMODE {mode}"
        );
        assert_eq!(ask("DBSIZE"), Value::Int(2), "with READMODE {mode}");
    }
    ask(&format!("DEL {key}"));
}

/// Starts three servers whose clocks were ahead by these seconds, and are right now.
fn start_corrected(seconds: i64) -> Option<Monitored> {
    let (servers, clocks) = start(seconds)?;
    clocks.iter().for_each(|clock| clock.set(0));
    (1..=3).for_each(|id| until_skew_is_measured(&servers, id));
    Some(servers)
}

/// Nobody else gets a lock before its time, and somebody gets it soon after.
fn check_lock(cluster: &Cluster, id: usize) {
    let lock = || cluster.ask::<Option<String>>(id, &["SET", "lock", "1", "NX", "PX", "1000"]);
    let before = Instant::now();
    assert!(lock().is_some());
    let taken = Instant::now();
    until("the lock is free", || {
        let held = taken.elapsed();
        let is_free = lock().is_some();
        assert!(is_free || held < Duration::from_millis(1100), "{held:?}");
        is_free
    });
    assert!(before.elapsed() > Duration::from_millis(990));
    cluster.ask::<i64>(id, &["DEL", "lock"]);
}

#[test]
fn lifetimes_are_right_after_the_correction_of_all_clocks() {
    for seconds in [600, -600] {
        let Some(servers) = start_corrected(seconds) else {
            return;
        };
        let cluster = &servers.cluster;
        until("the skew is in force", || {
            cluster.ask::<()>(1, &["SET", "started", "1", "EX", "1000"]);
            let end: i64 = cluster.ask(1, &["EXPIRETIME", "started"]);
            end.abs_diff(unix_seconds() + 1000) < 100
        });
        (1..=3).for_each(|id| check_limiter(cluster, id));
        check_lock(cluster, 1);
    }
}

#[test]
fn one_wrong_clock_changes_no_absolute_time_and_no_read() {
    let Some((servers, clocks)) = start(0) else {
        return;
    };
    let cluster = &servers.cluster;
    let wrong = cluster.until_leader();
    clocks[wrong - 1].set(600);
    until_skew_is_measured(&servers, wrong);
    (1..=3).for_each(|id| check_limiter(cluster, id));
    check_lock(cluster, wrong);
    let end_ms = unix_seconds() * 1000 + 200_123;
    cluster.ask::<i64>(wrong, &["PEXPIREAT", "started", &end_ms.to_string()]);
    assert_eq!(
        cluster.ask::<i64>(wrong, &["PEXPIRETIME", "started"]),
        end_ms
    );
}

/// Restarts all servers, whose clocks were ten minutes behind when a key got its lifetime. `stop`
/// gets the action that corrects the clocks.
fn check_restart_and_correction(stop: impl Fn(&mut Monitored, &dyn Fn())) {
    let Some((mut servers, clocks)) = start(-600) else {
        return;
    };
    let before = Instant::now();
    (servers.cluster).ask::<()>(1, &["SET", "lock", "1", "EX", "500"]);
    servers.cluster.until_caught_up();
    stop(&mut servers, &|| {
        clocks.iter().for_each(|clock| clock.set(0))
    });
    (1..=3).for_each(|id| servers.start_node(id, &[]));
    servers.cluster.incr(1, "started");
    let left: i64 = servers.cluster.ask(1, &["TTL", "lock"]);
    let least = 498 - before.elapsed().as_secs() as i64;
    assert!((least..=500).contains(&left), "{left} s are left");
}

fn clock_file(cluster: &Cluster, id: usize) -> PathBuf {
    cluster.data(id).join("group-0/clock")
}

fn has_stored_lag(cluster: &Cluster, id: usize) -> bool {
    fs::read(clock_file(cluster, id)).is_ok_and(|bytes| bytes[16..24] != [0; 8])
}

/// Gives the file `clock` of a stopped server the id of another boot.
fn reboot(cluster: &Cluster, id: usize) {
    let mut bytes = fs::read(clock_file(cluster, id)).expect("it exists");
    bytes[40] ^= 1;
    let checksum = crc32c::crc32c(&bytes[12..]);
    bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
    fs::write(clock_file(cluster, id), bytes).expect("written");
}

#[test]
fn a_correction_while_all_servers_are_stopped_shortens_no_lifetime() {
    check_restart_and_correction(|servers, correct| {
        (1..=3).for_each(|id| assert!(servers.cluster.terminate(id).success()));
        correct();
    });
}

#[test]
fn a_reboot_right_after_a_correction_shortens_no_lifetime() {
    check_restart_and_correction(|servers, correct| {
        correct();
        (1..=3).for_each(|id| until_skew_is_measured(servers, id));
        for id in 1..=3 {
            assert!(servers.cluster.terminate(id).success());
            reboot(&servers.cluster, id);
        }
    });
}

#[test]
fn a_power_failure_after_a_correction_shortens_no_lifetime() {
    check_restart_and_correction(|servers, correct| {
        correct();
        let cluster = &mut servers.cluster;
        until("the lags are stored", || {
            (1..=3).all(|id| has_stored_lag(cluster, id))
        });
        for id in 1..=3 {
            cluster.kill(id);
            reboot(cluster, id);
        }
    });
}

/// One server gets the backup, and two begin empty. All clocks are right by then.
#[test]
fn a_restore_after_a_correction_shortens_no_lifetime() {
    let Some(servers) = start_corrected(-600) else {
        return;
    };
    let (old, mut new) = (&servers.cluster, Cluster::prepare(3));
    let before = Instant::now();
    old.ask::<()>(1, &["SET", "lock", "1", "EX", "500"]);
    let [tool, backup, data] =
        [ringraft(), old.path().join("backup"), new.data(1)].map(|it| it.display().to_string());
    run(&[&tool, "backup", "--peers", &old.member(1).1, &backup]).expect("a backup");
    let lines = new.ids().map(|id| format!("{id}={}", new.member(id).1));
    let members = format!("--members={}", Vec::from_iter(lines).join(","));
    run(&[&tool, "restore", &backup, &data, "--id", "1", &members]).expect("restored");
    new.ids().for_each(|id| new.start_node(id));
    new.incr(1, "started");
    let left: i64 = new.ask(1, &["TTL", "lock"]);
    let least = 498 - before.elapsed().as_secs() as i64;
    assert!((least..=500).contains(&left), "{left} s are left");
}
