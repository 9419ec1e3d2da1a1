//! Tests of snapshots and log compaction of the counter: followers that are behind the log,
//! restarts from a snapshot, disk usage.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use redis::{RedisResult, Value};
use test_support::counters::Cluster;

use crate::load::Load;
use crate::{until, until_some};

const MIB: u64 = 1 << 20;
/// Frequent snapshots; the log is compacted as far as segments of 4 MiB allow.
pub(crate) const OFTEN: [&str; 4] = [
    "--snapshot-every-bytes",
    "2097152",
    "--trailing-entries",
    "16",
];

/// A key of 60,000 bytes, which takes that much space in the log per write and in every snapshot.
pub(crate) fn long_key(n: usize) -> String {
    let digits = n.to_string();
    "0".repeat(60_000 - digits.len()) + &digits
}

/// Sets `keys` long keys, with `count` writes in total.
pub(crate) fn fill(cluster: &Cluster, id: usize, keys: usize, count: usize) {
    for n in 0..count {
        let () = cluster.ask(id, &["SET", &long_key(n % keys), &n.to_string()]);
    }
}

pub(crate) fn snapshot_number(cluster: &Cluster, id: usize, field: &str) -> u64 {
    let section = || cluster.section(id, "snapshot");
    until_some(format_args!("server {id} reports its {field}"), section).number(field)
}

/// Waits until a server's log starts after entry `had`. The timing of compaction depends on the
/// timing of snapshots, so this keeps setting the first long key; the entries of a load are too
/// small to fill segments in time.
fn until_compacted(cluster: &Cluster, id: usize, had: u64) -> u64 {
    let what = format_args!("server {id} has compacted its log beyond {had}");
    until_some(what, || {
        let () = cluster.ask(id, &["SET", &long_key(0), "7"]);
        let first = snapshot_number(cluster, id, "log_first");
        (first > had + 1).then_some(first)
    })
}

fn snapshots(data: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(data.join("group-0/snap")).into_iter();
    let files = files.flatten().map(|entry| entry.expect("an entry").path());
    let mut files: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|end| end == "snap"))
        .collect();
    files.sort();
    files
}

/// Asserts that all servers have byte-identical state: snapshots at the same index are the same
/// files.
pub(crate) fn assert_same_state(cluster: &Cluster) {
    cluster.until_caught_up();
    let indexes: BTreeMap<usize, u64> = until_some("all have a snapshot at the same index", || {
        let mut indexes = BTreeMap::new();
        for id in cluster.running() {
            let applied = cluster.info(id)?.number("applied");
            let index = snapshot_number(cluster, id, "snapshot_index");
            if index != applied {
                let _: Value = redis::cmd("BGSAVE")
                    .query(&mut cluster.connect(id).ok()?)
                    .ok()?;
                return None;
            }
            indexes.insert(id, index);
        }
        let mut all = indexes.values();
        let first = all.next()?;
        all.all(|index| index == first).then_some(indexes)
    });
    let file = |id: usize| {
        let files = snapshots(&cluster.data(id));
        let newest = files.last().expect("the server has a snapshot");
        std::fs::read(newest).expect("the snapshot is readable")
    };
    let mut ids = indexes.into_keys();
    let first = ids.next().expect("there is a node");
    let expected = file(first);
    for id in ids {
        assert!(
            file(id) == expected,
            "servers {first} and {id} have different states"
        );
    }
}

#[test]
fn bgsave_and_lastsave_behave_as_in_redis() {
    let mut cluster = Cluster::prepare(1);
    // Half a megabyte per second, slow enough to observe a running snapshot.
    cluster.set_args(1, &["--snapshot-bytes-per-second", "524288"]);
    cluster.start_node(1);
    cluster.until_leader();
    let ask = |line: &str| -> RedisResult<Value> {
        let words: Vec<&str> = line.split(' ').collect();
        let mut command = redis::cmd(words[0]);
        command.arg(&words[1..]).query(&mut cluster.client(1))
    };
    assert_eq!(
        ask("LASTSAVE"),
        Ok(Value::Int(0)),
        "no snapshot since the start"
    );
    fill(&cluster, 1, 10, 10);
    let started = Ok(Value::SimpleString("Background saving started".into()));
    assert_eq!(ask("BGSAVE"), started);
    let error = ask("BGSAVE").expect_err("a snapshot is being taken");
    assert!(
        error
            .to_string()
            .contains("Background save already in progress"),
        "{error}"
    );
    assert!(ask("BGSAVE NOW").is_err());
    let section = cluster
        .section(1, "persistence")
        .expect("the server answers while it takes a snapshot");
    assert_eq!(section.text("rdb_bgsave_in_progress"), "1");
    // Commands continue meanwhile.
    assert_eq!(cluster.incr(1, "a"), 1);
    let saved = until_some("the snapshot is complete", || match ask("LASTSAVE") {
        Ok(Value::Int(0)) => None,
        Ok(Value::Int(seconds)) => Some(seconds),
        other => panic!("{other:?}"),
    });
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = now.expect("after 1970").as_secs() as i64;
    assert!(
        (now - 60..=now).contains(&saved),
        "LASTSAVE is {saved} at {now}"
    );
    until("INFO reports the snapshot", || {
        let section = cluster
            .section(1, "persistence")
            .expect("the server answers");
        section.text("rdb_bgsave_in_progress") == "0"
    });
    let index = snapshot_number(&cluster, 1, "snapshot_index");
    assert!(index >= 10, "{index}");
    assert_eq!(snapshot_number(&cluster, 1, "snapshot_taken"), 1);
    let bytes = snapshot_number(&cluster, 1, "snapshot_bytes");
    assert!(
        bytes > 600_000,
        "the snapshot contains ten long keys: {bytes}"
    );
}

/// Stops a follower until the others have compacted the entries it needs next; returns its id.
fn leave_one_behind(cluster: &mut Cluster) -> usize {
    let leader = cluster.until_leader();
    let away = leader % 3 + 1;
    // It must have a log of its own, not start as an empty node.
    fill(cluster, leader, 4, 4);
    until("the follower has applied some entries", || {
        cluster
            .info(away)
            .is_some_and(|info| info.number("applied") > 4)
    });
    let had = cluster
        .info(away)
        .expect("the server answers")
        .number("last");
    cluster.kill(away);
    fill(cluster, leader, 40, 260);
    for id in cluster.running() {
        until_compacted(cluster, id, had);
    }
    away
}

#[test]
fn a_follower_behind_the_log_receives_a_snapshot_under_load() {
    let mut cluster = Cluster::start_with_args(3, &OFTEN);
    let load = Load::start(&cluster, "a", 4);
    let away = leave_one_behind(&mut cluster);
    load.until_more(50);
    cluster.start_node(away);
    until("the follower has restored a snapshot", || {
        snapshot_number(&cluster, away, "snapshot_restored") > 0
    });
    load.until_more(100);
    load.stop_and_check(&cluster);
    assert_same_state(&cluster);
    assert_eq!(cluster.get(away, &long_key(39)), 239);
}

/// Damages the leader's snapshots before it needs them. No writes happen meanwhile, so no other
/// snapshot is due, and the next scrub is an hour away.
fn a_follower_recovers_although_the_leaders_snapshots_are(damage: fn(&Path)) {
    let mut args = OFTEN.to_vec();
    args[3] = "0"; // The follower needs a snapshot.
    let mut cluster = Cluster::start_with_args(3, &args);
    let away = leave_one_behind(&mut cluster);
    for id in cluster.running() {
        let files = snapshots(&cluster.data(id));
        assert!(!files.is_empty());
        files.iter().for_each(|file| damage(file));
    }
    cluster.start_node(away);
    until("the follower has restored a snapshot", || {
        snapshot_number(&cluster, away, "snapshot_restored") > 0
    });
    cluster.until_caught_up();
    assert_eq!(cluster.get(away, &long_key(39)), 239);
    assert_same_state(&cluster);
}

#[test]
fn a_leader_whose_snapshots_were_removed_takes_a_new_one_for_its_follower() {
    a_follower_recovers_although_the_leaders_snapshots_are(|file| {
        std::fs::remove_file(file).expect("the file exists");
    });
}

#[test]
fn a_leader_whose_snapshots_are_corrupt_takes_a_new_one_for_its_follower() {
    a_follower_recovers_although_the_leaders_snapshots_are(|file| {
        let mut bytes = std::fs::read(file).expect("the file exists");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        std::fs::write(file, bytes).expect("the file is writable");
    });
}

#[test]
fn a_snapshot_transfer_survives_the_death_of_the_leader() {
    // The state is about 2.4 MB.
    let mut args = OFTEN.to_vec();
    args.extend(["--snapshot-bytes-per-second", "1048576"]);
    let mut cluster = Cluster::start_with_args(3, &args);
    let load = Load::start(&cluster, "a", 4);
    let away = leave_one_behind(&mut cluster);
    cluster.start_node(away);
    cluster.until_answers(away);
    let from = until_some("the follower has received a part of a snapshot", || {
        let section = cluster.section(away, "snapshot")?;
        let fields: BTreeMap<&str, u64> = section
            .text("snapshot_receiving")
            .split(',')
            .filter_map(|field| field.split_once('='))
            .map(|(name, value)| (name, value.parse().expect("a number")))
            .collect();
        let (bytes, of) = (*fields.get("bytes")?, fields["of_bytes"]);
        (0 < bytes && bytes < of).then_some(fields["peer"] as usize)
    });
    assert_eq!(snapshot_number(&cluster, away, "snapshot_restored"), 0);
    cluster.kill(from);
    let rest: Vec<usize> = cluster.running();
    until(
        "the follower has restored the snapshot of another leader",
        || snapshot_number(&cluster, away, "snapshot_restored") > 0,
    );
    cluster.until_leader_of(&rest);
    load.until_more(50);
    cluster.start_node(from);
    cluster.until_leader();
    load.until_more(50);
    load.stop_and_check(&cluster);
    assert_same_state(&cluster);
    assert_eq!(cluster.get(away, &long_key(39)), 239);
}

#[test]
fn all_servers_restart_from_snapshots_without_losing_acknowledged_writes() {
    let mut cluster = Cluster::start_with_args(3, &OFTEN);
    let load = Load::start(&cluster, "a", 3);
    for _ in 0..2 {
        fill(&cluster, 1, 20, 200);
        for id in cluster.ids() {
            until_compacted(&cluster, id, 0);
            assert!(snapshot_number(&cluster, id, "snapshot_index") > 0);
        }
        load.until_more(20);
        for id in cluster.ids() {
            cluster.kill(id);
        }
        for id in cluster.ids() {
            cluster.start_node(id);
        }
        cluster.until_leader();
        load.until_more(20);
    }
    load.stop_and_check(&cluster);
    assert_same_state(&cluster);
    assert_eq!(cluster.get(2, &long_key(19)), 199);
}

/// JRaft issue 1049: after a restart the commit index was not taken from the snapshot, so reads
/// failed.
#[test]
fn a_single_node_answers_reads_after_a_restart_from_a_snapshot() {
    let mut cluster = Cluster::start_with_args(1, &OFTEN);
    fill(&cluster, 1, 20, 200);
    let first = until_compacted(&cluster, 1, 0);
    for n in 1..=5 {
        assert_eq!(cluster.incr(1, "a"), n);
    }
    for iteration in 1..=2 {
        cluster.kill(1);
        cluster.start_node(1);
        assert_eq!(cluster.get(1, "a"), 5, "round {iteration}");
        assert_eq!(cluster.get(1, &long_key(19)), 199, "round {iteration}");
        assert!(snapshot_number(&cluster, 1, "log_first") >= first);
    }
    assert_eq!(cluster.incr(1, "a"), 6);
}

fn bytes_below(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return 0; // Removed since it was listed.
    };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => bytes_below(&entry.path()),
        Ok(meta) => meta.len(),
        Err(_) => 0,
    };
    entries.flatten().map(size).sum()
}

/// The size of a data directory without its journal, which has a bound of its own. Only a server
/// that flushes often enough has one.
fn bytes_beside_journal(data: &Path) -> u64 {
    let all = bytes_below(data);
    let size = |name| std::fs::metadata(data.join(name)).map_or(0, |file| file.len());
    let journal = size("journal-0") + size("journal-1");
    assert!(journal <= 64 * MIB, "a journal of {journal} bytes");
    all.saturating_sub(journal)
}

/// Writes sixty times the snapshot interval and checks that each directory stays within its
/// promised size throughout. `RINGRAFT_IT_INTERVALS` sets another number of intervals.
#[test]
fn disk_use_is_bounded() {
    let intervals = std::env::var("RINGRAFT_IT_INTERVALS")
        .map_or(60, |count| count.parse().expect("a number of intervals"));
    let (interval, segment) = (2 * MIB, 4 * MIB);
    let mut cluster = Cluster::start_with_args(3, &OFTEN);
    let (mut most, mut written) = (0, 0);
    let mut n = 0;
    while written < intervals * interval {
        // From here on, no new counters: the size of the state is constant.
        for _ in 0..8 {
            let at = 1 + n % 3;
            let () = cluster.ask(at, &["SET", &long_key(n % 20), &n.to_string()]);
            written += 60_000;
            n += 1;
        }
        for id in cluster.ids() {
            let snapshot = snapshot_number(&cluster, id, "snapshot_bytes");
            // Two snapshots and one in progress; the log they leave, which starts and ends within a
            // segment; the spare segment and four that wait for reuse; the small files.
            let bound = 3 * snapshot.max(20 * 60_100) + 3 * interval + 7 * segment + 64 * 1024;
            // Entries written during a snapshot wait for the next one, so usage may exceed the
            // bound by that much, but only briefly and never without limit.
            let bytes = bytes_beside_journal(&cluster.data(id));
            assert!(
                bytes <= 2 * bound,
                "server {id}: {bytes} bytes after {written} written, far over the bound of {bound}"
            );
            until("a directory is within its bound again", || {
                bytes_beside_journal(&cluster.data(id)) <= bound
            });
            most = most.max(bytes);
        }
    }
    println!("{written} bytes written, at most {most} on disk");
    let first = until_compacted(&cluster, 1, 0);
    assert!(
        first > 1000,
        "the log was never compacted: it starts at {first}"
    );
    let last = n - 1;
    cluster.kill(2);
    cluster.start_node(2);
    assert_eq!(cluster.get(2, &long_key(last % 20)), last as i64);
    assert_same_state(&cluster);
}

/// Prints the status and the threads of all servers if the test fails. The logs do not tell why a
/// follower has no snapshot: they show one offer in ten seconds, and no progress of a transfer.
struct FailureReport<'a>(&'a Cluster);

impl Drop for FailureReport<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            // Two samples tell a slow transfer from a stuck one.
            self.print();
            std::thread::sleep(Duration::from_secs(2));
            self.print();
        }
    }
}

impl FailureReport<'_> {
    fn print(&self) {
        for id in self.0.running() {
            // The threads come first, since a request wakes some of them.
            println!("--- server {id}: thread, wait channel, ns running, ns runnable, time slices");
            let threads = std::fs::read_dir(format!("/proc/{}/task", self.0.pid(id)));
            for thread in threads.into_iter().flatten().flatten() {
                let read = |name: &str| std::fs::read_to_string(thread.path().join(name));
                let fields = ["comm", "wchan", "schedstat"].map(|it| read(it).unwrap_or_default());
                println!("{}", fields.join(" ").replace('\n', ""));
            }
            let info: RedisResult<String> = self
                .0
                .connect(id)
                .and_then(|mut connection| redis::cmd("INFO").query(&mut connection));
            let info = info.unwrap_or_else(|error| error.to_string());
            println!("--- server {id}: INFO\n{}", info.replace('\r', ""));
        }
    }
}

#[test]
fn a_follower_releases_the_memory_of_replaced_states() {
    if !cfg!(target_os = "linux") {
        return test_support::skip::skip("the memory of a process is read from /proc");
    }
    let cluster =
        Cluster::start_with_args(2, &["--trailing-entries=0", "--learners=2", "--no-sync"]);
    let _report = FailureReport(&cluster);
    let memory_kib = |id| -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", cluster.pid(id)));
        let status = status.expect("it runs");
        let mut words = status.split_whitespace().skip_while(|it| *it != "RssAnon:");
        words.nth(1).and_then(|it| it.parse().ok()).expect("a size")
    };
    fill(&cluster, 1, 500, 500);
    cluster.until_caught_up();
    for restored in 1..=2 {
        cluster.pause(2);
        fill(&cluster, 1, 1, 200); // More than `max_inflight_bytes`.
        let missed = cluster.info(1).expect("it answers").number("last");
        fill(&cluster, 1, 1, 75); // Completes the segment.
        until(
            "the leader has dropped an entry that the follower lacks",
            || {
                cluster.incr(1, "a");
                let _: RedisResult<Value> = redis::cmd("BGSAVE").query(&mut cluster.client(1));
                missed < snapshot_number(&cluster, 1, "log_first")
            },
        );
        cluster.resume(2);
        until("the follower has restored a snapshot", || {
            restored <= snapshot_number(&cluster, 2, "snapshot_restored")
        });
        cluster.until_caught_up();
    }
    until("the follower needs as much memory as its peer", || {
        2 * memory_kib(2) <= 3 * memory_kib(1)
    });
}
