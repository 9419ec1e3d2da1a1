//! Tests of the state machine, with commands and replies as a client sees them.

use common::quota::{Change, Limit};
use ringraft::machine::TestLog;
use ringraft::session;
use test_support::rng::Rng;

use super::*;
use crate::answer::{ABORTED, BY_ESTIMATED_TIME, MALFORMED};
use crate::commands::write_reply;
use crate::encoding::{Lifetime, encode_transaction};
use crate::keyspace::Counter;
use crate::machine_check::check_entries;
use crate::script::advisory_locks::Ticket;
use crate::script::check::check_scripts;
use crate::script::read_write_set::{BatchHead, KeyState, Operation, ReadWriteSetHead};
use crate::skew::Report;
use crate::syntax;

/// A state machine with its log, whose time begins at 1,000 s.
struct Node {
    log: TestLog,
    counters: Counters,
}

impl Node {
    fn of_version(version: u16) -> Self {
        let (mut log, mut counters) = (TestLog::default(), Counters::default());
        log.advance_time(Duration::from_secs(1_000));
        counters.upgrade(version, 0).expect("it cannot fail");
        Self { log, counters }
    }

    fn new() -> Self {
        Self::of_version(SELF_CHECKS)
    }

    fn apply(&mut self, entry: &[u8]) -> Vec<u8> {
        self.log
            .apply(&mut self.counters, [entry])
            .expect("applied")
            .remove(0)
    }

    /// Applies commands that `; ` separates, and returns their replies likewise.
    fn run(&mut self, commands: &str) -> String {
        let replies = commands
            .split("; ")
            .map(|it| text(self.apply(&encoded(it))));
        replies.collect::<Vec<_>>().join("; ")
    }

    fn query(&self, query: &str) -> Vec<u8> {
        let mut reply = Vec::new();
        self.counters.query(&encoded(query), &mut reply);
        reply
    }

    /// Lets time pass, and fires no timer.
    fn wait_ms(&mut self, ms: u64) {
        self.log.advance_time(Duration::from_millis(ms));
    }

    /// Fires timers while any is due. Returns the number of their entries.
    fn fire_timers(&mut self) -> usize {
        let mut fire = || self.log.fire_timers(&mut self.counters).expect("applied");
        (0..).take_while(|_| !fire().is_empty()).count()
    }

    fn stored(&self) -> usize {
        self.counters.keyspace.stored_count()
    }

    fn snapshot(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.counters
            .snapshot()
            .and_then(|write| write(&mut bytes))
            .expect("written");
        bytes
    }
}

fn encoded(command: &str) -> Vec<u8> {
    let mut words = command.split(' ');
    let name = words.next().expect("a name");
    let args: Vec<&[u8]> = words.map(str::as_bytes).collect();
    let mut bytes = Vec::new();
    syntax::parse(name, &args)
        .expect("valid")
        .expect("for counters")
        .encode(&mut bytes);
    bytes
}

fn transaction(watched: &[(&[u8], Option<Counter>)], commands: &str) -> Vec<u8> {
    let parts: Vec<_> = commands.split("; ").map(encoded).collect();
    transaction_of(watched, &parts)
}

fn transaction_of(watched: &[(&[u8], Option<Counter>)], parts: &[Vec<u8>]) -> Vec<u8> {
    let (mut queued, mut bytes) = (Vec::new(), Vec::new());
    for part in parts {
        queued.extend_from_slice(&(part.len() as u32).to_le_bytes());
        queued.extend_from_slice(part);
    }
    encode_transaction(watched.iter().copied(), &queued, &mut bytes);
    bytes
}

fn clock_report(node: u32, difference_ms: Option<i64>, voters: &[u32]) -> Vec<u8> {
    let voters = &Vec::from_iter(voters.iter().map(|id| id.to_le_bytes()));
    let mut bytes = Vec::new();
    Command::Clock(Report {
        node,
        difference_ms,
        voters,
    })
    .encode(&mut bytes);
    bytes
}

fn limit_of(node: u32, bytes: u64) -> Vec<u8> {
    let (limit, mut entry) = (Some(Limit::exactly(bytes)), Vec::new());
    Command::Limit(Change { node, limit }).encode(&mut entry);
    entry
}

/// A node whose keys `a` and `b` fill the quota exactly.
fn full_node() -> Node {
    let mut node = Node::new();
    node.apply(&limit_of(1, 2 * 65));
    assert_eq!(node.run("set a 1; set b 1 px 50"), "+OK; +OK");
    node
}

fn counter(value: i64, deadline_ms: Option<i64>) -> Option<Counter> {
    Some(Counter { value, deadline_ms })
}

/// The reply in RESP3, without the lengths of strings. Nil is `_`.
fn text(mut reply: Vec<u8>) -> String {
    let mut out = Vec::new();
    session::Answer::finish_applied(&mut reply);
    write_reply(&reply, &mut out, true);
    let out = String::from_utf8(out).expect("text");
    Vec::from_iter(out.lines().filter(|line| !line.starts_with('$'))).join(" ")
}

#[test]
fn commands_update_the_counters() {
    for version in [0, LIFETIMES] {
        let mut node = Node::of_version(version);
        assert_eq!(
            node.run("incrby a 5; decrby a 7; get a; getset a 9"),
            ":5; :-2; -2; -2"
        );
        assert_eq!(
            node.run("mget a b; exists a b; del a b; dbsize"),
            "*2 9 _; :1; :1; :0"
        );
        assert_eq!(
            node.run("cas a 0 1; cas a nil 1; cas a 1 2; cas a nil 3"),
            ":0; :1; :1; :0"
        );
        let replies = node.run(&format!("set a {}; incr a; get a", i64::MAX));
        assert!(
            replies.ends_with(&format!("would overflow; {}", i64::MAX)),
            "{replies}"
        );
    }
}

#[test]
fn no_command_finds_a_key_after_its_deadline_although_no_timer_has_fired() {
    for (command, before, after) in [
        ("get a", "5", "_"),
        ("mget a", "*1 5", "*1 _"),
        ("exists a", ":1", ":0"),
        ("dbsize", ":1", ":0"),
        ("pttl a", ":0", ":-2"),
        ("type a", "+string", "+none"),
        ("keys *", "*1 a", "*0"),
        ("scan 0", "*2 0 *1 a", "*2 0 *0"),
        ("incr a; pttl a; dbsize", ":6; :0; :1", ":1; :-1; :1"),
        ("getset a 1; pttl a", "5; :-1", "_; :-1"),
        ("set a 1 keepttl; pttl a", "+OK; :0", "+OK; :-1"),
        ("set a 1 xx get; dbsize", "5; :1", "_; :0"),
        ("setnx a 1", ":0", ":1"),
        ("cas a 5 6; pttl a", ":1; :0", ":0; :-2"),
        ("cas a nil 6; pttl a", ":0; :0", ":1; :-1"),
        ("getdel a", "5", "_"),
        ("getex a persist; pttl a", "5; :-1", "_; :-2"),
        ("msetnx a 1", ":0", ":1"),
        ("rename a b; pttl b", "+OK; :0", "-ERR no such key; :-2"),
        ("del a; dbsize", ":1; :0", ":0; :0"),
        ("persist a; exists a", ":1; :1", ":0; :0"),
        ("expire a 9; exists a", ":1; :1", ":0; :0"),
    ] {
        for (ms, expected) in [(50, before), (51, after)] {
            let mut node = Node::new();
            node.run("set a 5 px 50");
            node.wait_ms(ms);
            assert_eq!(node.run(command), expected, "{command} after {ms} ms");
        }
    }
}

#[test]
fn the_time_left_is_rounded_to_the_nearest_second() {
    let mut node = Node::new();
    assert_eq!(
        node.run("psetex a 1500 1; ttl a; expiretime a"),
        "+OK; :2; :1002"
    );
    node.wait_ms(1);
    assert_eq!(
        node.run("ttl a; pttl a; pexpiretime a"),
        ":1; :1499; :1001500"
    );
}

#[test]
fn an_absolute_time_means_what_the_majority_of_the_clocks_means() {
    for skew_s in [600, -600] {
        let mut node = Node::new();
        let (voters, end_s) = ([1, 2, 3], 1_060 - skew_s);
        let reply = node.apply(&clock_report(1, Some(skew_s * 1000), &voters));
        assert_eq!(text(reply), ":1000000");
        assert_eq!(
            node.run("set a 1 exat 1060; ttl a"),
            "+OK; :60",
            "one wrong clock"
        );

        node.apply(&clock_report(2, Some(skew_s * 1000), &voters));
        node.apply(&clock_report(2, None, &voters));
        let mut restored = Node::new();
        (restored.counters.restore(&mut &node.snapshot()[..])).expect("valid");
        assert_eq!(restored.counters.digest().ok(), node.counters.digest().ok());
        for command in [
            format!("set b 1 exat {end_s}"),
            format!("set b 1 pxat {end_s}000"),
            format!("set b 1; expireat b {end_s}"),
            format!("set b 1; pexpireat b {end_s}000"),
            "set b 1 ex 60".into(),
        ] {
            restored.run(&command);
            let times = restored.run("ttl b; expiretime b; pexpiretime b");
            assert_eq!(times, format!(":60; :{end_s}; :{end_s}000"), "{command}");
        }
        let past = format!("expireat b {}; exists b", end_s - 61);
        assert_eq!(restored.run(&past), ":1; :0");
        restored.run(&format!("set b 1 pxat {}; expiretime b", i64::MAX));

        node.apply(&clock_report(3, None, &[2, 3]));
        assert_eq!(node.run("expiretime a"), ":1060", "half of the clocks");
    }
}

#[test]
fn version_1_refuses_the_later_commands_and_writes_its_own_snapshots() {
    let mut node = Node::of_version(LIFETIMES);
    assert_eq!(node.apply(&clock_report(1, Some(5000), &[1])), [MALFORMED]);
    assert_eq!(node.apply(&limit_of(1, 1)), [MALFORMED]);
    for command in [
        "mset a 1",
        "msetnx a 1",
        "getdel a",
        "getex a persist",
        "rename a b",
    ] {
        assert_eq!(node.apply(&encoded(command)), [MALFORMED], "{command}");
    }
    let parts: [&[u8]; 7] = [VERSIONED, &[1, 0], &[0; 4], MAGIC, &[0; 8], MAGIC, &[0; 8]];
    assert_eq!(node.snapshot(), parts.concat());
    let digest = node.counters.digest().ok();
    assert_eq!(digest, Node::of_version(0).counters.digest().ok());
}

#[test]
fn a_full_quota_refuses_exactly_the_entries_that_create_a_key() {
    for (command, is_refused) in [
        ("incr c", true),
        ("set c 1", true),
        ("set c 1 nx ex 5", true),
        ("setnx c 1", true),
        ("getset c 1", true),
        ("cas c nil 1", true),
        ("mset a 1 c 1", true),
        ("rename a long", true),
        ("rename a c", false),
        ("mset a 1 b 1", false),
        ("getex c ex 5", false),
        ("cas c 1 2", false),
        ("set c 1 xx", false),
        ("expire c 5", false),
        ("incr a", false),
        ("setnx a 1", false),
        ("set a 2 ex 5", false),
        ("expire a 5", false),
        ("persist b", false),
        ("mget a c", false),
        ("del a", false),
    ] {
        for entry in [
            encoded(command),
            transaction(&[], &format!("incr b; {command}")),
        ] {
            let mut node = Node::new();
            (node.counters.restore(&mut &full_node().snapshot()[..])).expect("valid");
            let before = node.counters.digest().ok();
            let reply = text(node.apply(&entry));
            assert_eq!(reply.starts_with("-OOM "), is_refused, "{command}: {reply}");
            assert!(
                !is_refused || node.counters.digest().ok() == before,
                "{command}"
            );
            assert!(node.counters.usage.used_bytes() <= 2 * 65, "{command}");
        }
    }
}

#[test]
fn a_deletion_an_expiry_or_a_higher_limit_frees_capacity() {
    let ways: [fn(&mut Node); 3] = [
        |node| _ = node.run("del a"),
        |node| node.wait_ms(51),
        |node| _ = node.apply(&limit_of(1, 3 * 65)),
    ];
    for reclaim_capacity in ways {
        let mut node = full_node();
        reclaim_capacity(&mut node);
        assert_eq!(node.run("incr c"), ":1");
        assert!(node.run("incr d").starts_with("-OOM "));
    }
}

#[test]
fn a_query_says_when_its_reply_depends_on_the_time() {
    let mut node = Node::new();
    node.run("set lasting 1; set timed 1 ex 5");
    let is_marked = |node: &Node, query| node.query(query)[0] == BY_ESTIMATED_TIME;
    let timed = [
        "get timed",
        "mget lasting timed",
        "exists timed",
        "ttl timed",
        "type timed",
        "keys t*",
        "scan 0",
        "dbsize",
    ];
    for query in timed {
        assert!(is_marked(&node, query), "{query}");
    }
    for query in ["get lasting", "get none", "ttl lasting", "keys l*"] {
        assert!(!is_marked(&node, query), "{query}");
    }
    assert_eq!(
        text(node.query("get timed")),
        "_",
        "the wall clock is far beyond the deadline"
    );
    assert_eq!(text(node.query("dbsize")), ":1", "as many as GET finds");
    node.wait_ms(6_000);
    node.run("incr lasting");
    for query in timed {
        assert!(
            !is_marked(&node, query),
            "{query}, after an entry beyond the deadline"
        );
    }
}

#[test]
fn keys_that_expire_together_go_in_a_few_bounded_entries() {
    let mut node = Node::new();
    let sets = (0..20_000).map(|n| encoded(&format!("set key:{n} 1 ex 10")));
    node.log.apply(&mut node.counters, sets).expect("applied");
    node.run("set later 1 ex 20; set lasting 1");
    node.wait_ms(10_000);
    assert_eq!(node.fire_timers(), 0);
    node.wait_ms(100);
    node.log.fire_timers(&mut node.counters).expect("applied");
    assert!(
        (10_000..19_000).contains(&node.stored()),
        "{}",
        node.stored()
    );
    assert_eq!(node.run("dbsize"), ":2");
    assert_eq!((node.fire_timers(), node.stored()), (2, 2));
    node.wait_ms(10_000);
    assert_eq!((node.fire_timers(), node.stored()), (1, 1));
}

#[test]
fn the_timer_follows_the_earliest_deadline() {
    const YEAR_MS: u64 = 365 * 86_400_000;
    let mut node = Node::new();
    node.run(&format!(
        "set far 1 px {}; set a 1 ex 100; expire a 1",
        7 * YEAR_MS
    ));
    node.wait_ms(2_000);
    assert_eq!((node.fire_timers(), node.stored()), (1, 1));
    // The library's timers end after five years.
    for stored in [1, 0] {
        node.wait_ms(6 * YEAR_MS);
        assert_eq!((node.fire_timers(), node.stored()), (1, stored));
    }
    node.run(&format!(
        "set a 1 ex 1; persist a; set b 1 pxat {}; del b",
        i64::MAX
    ));
    node.wait_ms(6 * YEAR_MS);
    assert_eq!((node.fire_timers(), node.stored()), (0, 1));
}

#[test]
fn a_load_that_outruns_the_timer_removes_expired_keys_itself() {
    let mut node = Node::new();
    for n in 0..1_000 {
        node.run(&format!("set key:{n} 1 px 10"));
        node.wait_ms(1);
    }
    assert_eq!(node.stored(), 11);
}

#[test]
fn a_snapshot_restores_the_captured_state() {
    let (mut node, mut register) = (Node::new(), Vec::new());
    Command::Register {
        node: 4,
        addr: "localhost:6384",
    }
    .encode(&mut register);
    node.apply(&register);
    node.run("incr a; set b 1 ex 5; incr a");
    let (digest, write) = (
        node.counters.digest().ok(),
        node.counters.snapshot().expect("captured"),
    );
    node.run("expire b 6");
    assert_ne!(
        node.counters.digest().ok(),
        digest,
        "a deadline is part of the digest"
    );
    node.run("incr a");
    let mut bytes = Vec::new();
    write(&mut bytes).expect("written to memory");

    let mut other = Node::of_version(0);
    other.run("incr gone");
    other
        .counters
        .restore(&mut &bytes[..])
        .expect("a valid snapshot");
    assert_eq!(other.counters.version_in_force(), SELF_CHECKS);
    assert_eq!(other.counters.digest().ok(), digest);
    assert_eq!(other.counters.servers.get(4), Some("localhost:6384"));
    assert_eq!(
        other.run("mget a b gone; ttl a; ttl b"),
        "*3 2 1 _; :-1; :5"
    );

    let mut error_of = |bytes: &[u8]| {
        other
            .counters
            .restore(&mut &bytes[..])
            .expect_err("invalid")
            .to_string()
    };
    assert!(error_of(&bytes[..bytes.len() - 1]).contains("unexpected end of file"));
    assert!(error_of(&[&bytes[..], &[0]].concat()).contains("after the last counter"));
    let last_key = bytes.len() - 9;
    bytes[last_key] = b'c';
    assert!(error_of(&bytes).contains("a deadline and no value"));
    bytes[VERSIONED.len()] = 3;
    assert!(error_of(&bytes).contains("has version 3"));
    assert_eq!(
        other.stored(),
        0,
        "the old state is dropped before the snapshot is read"
    );
}

#[test]
fn version_0_refuses_the_later_commands_and_writes_its_own_snapshots() {
    let mut node = Node::of_version(0);
    node.run("set a 1");
    for command in [
        "set a 2 xx",
        "setnx b 2",
        "expire a 0",
        "persist a",
        "ttl a",
        "type a",
        "scan 0",
        "keys *",
    ] {
        assert_eq!(node.apply(&encoded(command)), [MALFORMED], "{command}");
        let both = transaction(&[], &format!("incr a; {command}"));
        assert_eq!(node.apply(&both), [MALFORMED], "{command} in a transaction");
    }
    let parts: [&[u8]; 5] = [
        &[0; 4],
        MAGIC,
        &1_u64.to_le_bytes(),
        b"\x01\0a",
        &1_i64.to_le_bytes(),
    ];
    assert_eq!(node.snapshot(), parts.concat());
    let digest = node.counters.digest().ok();
    node.counters.upgrade(LIFETIMES, 9).expect("upgraded");
    assert_eq!(node.counters.digest().ok(), digest);
    assert_eq!(node.run("expire a 0; dbsize"), ":1; :0");
}

#[test]
fn a_truncated_command_is_rejected_without_a_change() {
    let mut node = Node::new();
    node.run("set key 1");
    for command in [
        "set key 2",
        "set key 2 xx px 5",
        "cas key 1 2",
        "incr key",
        "expire key 0",
    ] {
        let bytes = encoded(command);
        for cut in 0..bytes.len() {
            assert_eq!(
                node.apply(&bytes[..cut]),
                [MALFORMED],
                "{command} in {cut} bytes"
            );
        }
    }
    let delete = encoded("del key other");
    assert_eq!(node.apply(&delete[..delete.len() - 1]), [MALFORMED]);
    assert_eq!(node.run("get key; ttl key"), "1; :-1");
}

#[test]
fn a_transaction_is_applied_atomically_and_returns_all_replies() {
    let mut node = Node::new();
    node.run(&format!("set max {}", i64::MAX));
    let reply = node.apply(&transaction(
        &[(b"max", counter(i64::MAX, None)), (b"a", None)],
        "incr a; incr max; incr a; mget a none; exists a none; cas a 2 7; getset a 8; dbsize; expire a 5; ttl a; keys a; del a none; set b 1",
    ));
    assert_eq!(
        text(reply),
        "*13 :1 -ERR increment or decrement would overflow :2 *2 2 _ :1 :1 7 :2 :1 :5 *1 a :1 +OK"
    );
    assert_eq!(node.run("mget a b"), "*2 _ 1");
}

#[test]
fn a_transaction_changes_nothing_if_a_watched_key_has_changed() {
    let deadline_ms = Some(1_000_050);
    for (watched, wait_ms, is_applied) in [
        (counter(5, deadline_ms), 50, true),
        (counter(5, deadline_ms), 51, false),
        (counter(6, deadline_ms), 0, false),
        (counter(5, Some(1_000_049)), 0, false),
        (counter(5, None), 0, false),
        (None, 0, false),
        (None, 51, true),
    ] {
        let mut node = Node::new();
        node.run("set a 5 px 50");
        node.wait_ms(wait_ms);
        let reply = node.apply(&transaction(&[(b"b", None), (b"a", watched)], "incr b"));
        assert_eq!(
            reply != [ABORTED],
            is_applied,
            "{watched:?} after {wait_ms} ms"
        );
        assert_eq!(node.run("exists b") == ":1", is_applied);
    }
}

/// Damage anywhere in a transaction prevents all of it.
#[test]
fn a_truncated_transaction_is_rejected_without_a_change() {
    let mut node = Node::new();
    node.run("set key 1");
    let whole = transaction(&[(b"key", counter(1, None))], "set key 2; del key other");
    // Valid transactions: without commands, and with only the first.
    let ends = [19, 19 + 4 + 1 + 8 + 2 + 3];
    for cut in (0..whole.len()).filter(|cut| !ends.contains(cut)) {
        assert_eq!(node.apply(&whole[..cut]), [MALFORMED], "{cut}");
    }
    let mut reply = Vec::new();
    node.counters.query(&whole, &mut reply);
    assert_eq!(reply, [MALFORMED], "a transaction is not a query");
    let nested = transaction_of(&[], &[whole]);
    assert_eq!(
        node.apply(&nested),
        [MALFORMED],
        "transactions cannot be nested"
    );
    assert_eq!(node.run("get key"), "1");
}

#[test]
fn nodes_agree_on_random_and_damaged_entries() {
    const FORMS: [&str; 13] = [
        "set K 1 px T",
        "set K 2 nx get px T",
        "set K 3 keepttl",
        "pexpire K T lt",
        "persist K",
        "incr K",
        "del K",
        "mset K 1 other 2",
        "rename K 3",
        "getex K px T",
        "dbsize",
        "scan 0 count 2",
        "pttl K",
    ];
    for seed in 0..10 {
        let mut rng = Rng::new(seed, "entries", 0);
        let entry = |_| {
            let form = FORMS[rng.below(FORMS.len())].replace('K', &rng.below(12).to_string());
            let command = form.replace('T', &(1 + rng.below(300)).to_string());
            let mut bytes = if rng.flip() {
                encoded(&command)
            } else {
                transaction(&[], &command)
            };
            if rng.below(5) == 0 {
                let at = rng.below(bytes.len());
                bytes[at] = rng.next() as u8;
            }
            (rng.below(20) as u8, bytes)
        };
        // With some seeds, the keys fill the quota.
        let limit = (0, limit_of(1, seed * 400));
        check_entries(&Vec::from_iter(
            [limit].into_iter().chain((0..200).map(entry)),
        ));
    }
}

/// Runs scripts in which `KEYS` is `a` and `b`, and returns their replies in one line each.
fn scripts(sources: &[&str]) -> Vec<String> {
    let scripts = Vec::from_iter(sources.iter().map(|it| vec![it.as_bytes(), b"a", b"b"]));
    let replies = check_scripts(&mut Counters::default(), &scripts, false);
    let line = |reply: &Vec<u8>| String::from_utf8_lossy(reply).trim().replace("\r\n", " ");
    replies.iter().map(line).collect()
}

#[test]
fn a_script_that_exceeds_a_limit_changes_nothing_whatever_it_catches() {
    const FOREVER: &str = "function() while true do end end";
    let cases = [
        (format!("while true do pcall({FOREVER}) end"), "1000 ms"),
        (format!("xpcall({FOREVER}, {FOREVER})"), "1000 ms"),
        (
            format!("coroutine.resume(coroutine.create({FOREVER}))"),
            "1000 ms",
        ),
        (
            "pcall(string.find, ('a'):rep(40), ('a*'):rep(40) .. 'b')".into(),
            "1000 ms",
        ),
        (
            "pcall(string.rep, ('x'):rep(60000), 1e5)".into(),
            "32 MiB of memory",
        ),
        (
            "pcall(coroutine.wrap(function() local s = 'x' while true do s = s .. s end end))"
                .into(),
            "32 MiB of memory",
        ),
        ("local t = {} t[1] = t return t".into(), "nested tables"),
        (
            "local t = ('x'):rep(60000) for i = 1, 40 do t = {t, t} end return t".into(),
            "for its reply",
        ),
        (
            "for i = 1, 1e9 do redis.pcall('incr', ('k'):rep(9999) .. i) end".into(),
            "for the keys",
        ),
    ];
    std::thread::scope(|scope| {
        for (body, limit) in &cases {
            scope.spawn(move || {
                let script = format!("redis.call('incr', KEYS[1]) {body}");
                let replies = scripts(&[&script, "return redis.call('dbsize')"]);
                // Under load, the time may end first.
                let is_named = replies[0].contains(limit) || replies[0].contains("1000 ms");
                assert!(is_named && replies[1] == ":0", "{body}: {replies:?}");
            });
        }
    });
}

#[test]
fn the_runs_that_stop_for_a_listing_share_a_limit_of_time() {
    let script = "for i = 1, 5e6 do end for i = 1, 250 do redis.call('keys', i) end";
    let reply = scripts(&[script]).remove(0);
    // Under load, the time of one run may end first.
    assert!(
        reply.contains("within 3s") || reply.contains("1000 ms"),
        "{reply}"
    );
}

#[test]
fn no_function_of_the_library_runs_without_the_hook() {
    // The search for the end of this table finds the last of these powers.
    let powers = String::from_iter((0..30).map(|it| format!("[2 ^ {it}] = 1, ")));
    for (script, expected) in [
        (
            &*format!("table.sort({{{powers}}}, getmetatable)"),
            "32 MiB of memory",
        ),
        (
            &format!("table.foreachi({{{powers}}}, getmetatable)"),
            "32 MiB of memory",
        ),
        (
            &format!("unpack({{{powers}}}, -2 ^ 21)"),
            "32 MiB of memory",
        ),
        ("return (''):rep(2 ^ 31 - 1)", "$0"),
        ("table.insert({}, -2 ^ 31, 1)", "32 MiB of memory"),
        (
            &format!("table.remove({{{powers}}}, 1)"),
            "32 MiB of memory",
        ),
        (
            "return {unpack({}, -2 ^ 31, 2 ^ 31 - 1)}",
            "32 MiB of memory",
        ),
        (
            "return ('a'):rep(9999):find(('a?'):rep(9999))",
            "too complex",
        ),
    ] {
        let reply = scripts(&[script]).remove(0);
        assert!(reply.contains(expected), "{script}: {reply}");
    }
}

#[test]
fn any_number_of_arguments_gets_a_reply() {
    for count in [7_000].into_iter().chain(7_940..8_002) {
        let script = format!(
            "local t = {{}} for i = 2, {count} do t[i - 1] = 'a' end \
             return #redis.call('mget', unpack(t))"
        );
        let reply = scripts(&[&script]).remove(0);
        // Under load, the time may end first.
        let is_answered = reply == ":6999" || reply.contains("1000 ms");
        assert!(
            is_answered || count > 7_000 && reply.starts_with("-ERR"),
            "{count}: {reply}"
        );
    }
}

#[test]
fn a_script_reaches_nothing_outside_and_leaves_nothing_behind() {
    let missing = "io os debug package require load loadstring loadfile dofile print getfenv \
                   setfenv newproxy collectgarbage module";
    let reads = missing
        .split(' ')
        .map(|it| (format!("return {it}"), "nonexistent global"));
    let writes = [
        "x = 1",
        "redis.call = nil",
        "string.x = 1",
        "rawset(_G, 'x', 1)",
        "rawset(math, 'x', 1)",
        "table.insert(table, 1)",
        "getmetatable('').__index = {}",
        "getmetatable('').__index.x = 1",
    ];
    let others = [
        ("setmetatable(_G, {})", "protected metatable"),
        ("return string.dump(function() end)", "a nil value"),
        ("\x1bLuaQ", "Error compiling script"),
    ];
    let cases = Vec::from_iter(
        reads
            .chain(writes.map(|it| (it.into(), "readonly table")))
            .chain(others.map(|(script, error)| (script.into(), error))),
    );
    let replies = scripts(&Vec::from_iter(cases.iter().map(|it| it.0.as_str())));
    for ((script, error), reply) in cases.iter().zip(replies) {
        assert!(reply.contains(error), "{script}: {reply}");
    }
}

#[test]
fn a_result_that_is_almost_a_list_of_scalars_is_converted_as_a_whole() {
    for (script, expected) in [
        ("return {1.9, 'x', true, false}", "*4 :1 $1 x :1 $-1"),
        ("return {}, 1", "*0"),
        ("return {1, nil, 3}", "*1 :1"),
        ("return {[2] = 2, [1] = 1, [0] = 0}", "*2 :1 :2"),
        ("return {1, 2, x = 3}", "*2 :1 :2"),
        ("return {1, 2, ok = 'fine'}", "+fine"),
        ("return {1, {2}, type}", "*3 :1 *1 :2 $-1"),
        ("return type", "$-1"),
        ("return redis.call('echo', -tonumber('0'))", "$2 -0"),
        (
            "return redis.call('echo', 2 ^ 63)",
            "$22 9.2233720368547758e+18",
        ),
        (
            "return coroutine.wrap(function() \
             return {redis.call('set', 'c', -7), redis.call('get', 'c'), redis.call('incr', 'c')} \
             end)()",
            "*3 +OK $2 -7 :-6",
        ),
    ] {
        assert_eq!(scripts(&[script]), [expected], "{script}");
    }
    let long = "local t, s = {}, ('x'):rep(60000) for i = 1, 99 do t[i] = s end return t";
    let reply = scripts(&[long]).remove(0);
    // Under load, the time may end first.
    assert!(reply.contains("for its reply") || reply.contains("1000 ms"));
}

#[test]
fn a_command_takes_no_level_of_nested_calls_whatever_its_answer() {
    let deepest = |command: &str| {
        format!(
            "local function nest(depth) redis.call({command}) \
             local is_ok, deepest = pcall(nest, depth + 1) return is_ok and deepest or depth end \
             return nest(1)"
        )
    };
    let replies = scripts(&[&deepest("'exists', 'a'"), &deepest("'get', 'a'")]);
    assert!(replies[0].starts_with(":19"), "{replies:?}");
    assert_eq!(replies[0], replies[1]);
}

fn batch(read_write_sets: &[(u16, &[Operation<'_>])]) -> Vec<u8> {
    let mut entry = Vec::new();
    let (is_slow, lock_ms) = (false, 1000);
    BatchHead { is_slow, lock_ms }.encode(&mut entry);
    for (job, &(client, operations)) in (1..).zip(read_write_sets) {
        encode_part(&mut entry, |out| {
            let is_retry = true;
            ReadWriteSetHead {
                job,
                client,
                is_retry,
            }
            .encode(out);
            operations.iter().for_each(|it| it.encode(out));
        });
    }
    entry
}

fn change(key: &[u8], found: Option<i64>, left: i64) -> Operation<'_> {
    let lifetime = Lifetime::Kept;
    let state = |value| KeyState { value, lifetime };
    Operation::Key {
        key,
        found: state(found),
        left: Some(state(Some(left))),
    }
}

#[test]
fn a_read_write_set_is_applied_only_if_its_reads_hold_and_its_client_has_no_conflict() {
    let mut node = Node::new();
    node.run("set a 1 px 50");
    let entry = batch(&[
        (1, &[change(b"a", Some(1), 2)]),
        (2, &[change(b"b", None, 1), change(b"a", Some(1), 9)]),
        (2, &[change(b"c", None, 1)]),
        (3, &[change(b"a", Some(2), 3)]),
    ]);
    for cut in 1..entry.len() {
        let is_whole = BatchHead::decode(&entry[..cut]).is_some();
        assert!(is_whole || node.apply(&entry[..cut]) == [MALFORMED]);
    }
    assert_eq!(Node::of_version(LIFETIMES).apply(&entry), [MALFORMED]);
    let decisions = [answer::DONE, ABORTED, answer::SKIPPED, answer::DONE];
    let decisions = decisions.map(|it| [1, 0, 0, 0, it]);
    assert_eq!(node.apply(&entry)[1..], *decisions.as_flattened());
    assert_eq!(node.run("mget a b c; pttl a"), "*3 3 _ _; :50");
    assert!(node.counters.advisory_locks.has_any());

    let retry = batch(&[(1, &[]), (2, &[change(b"a", Some(3), 4)])]);
    assert_eq!(text(node.apply(&retry)), "*2 +OK +OK");
    assert!(!node.counters.advisory_locks.has_any());
    node.wait_ms(51);
    let late = batch(&[(1, &[change(b"a", Some(4), 5)])]);
    assert_eq!(text(node.apply(&late)), "*1 _", "the key has expired");

    let creation = batch(&[(1, &[change(b"a", Some(1), 2), change(b"c", None, 1)])]);
    let mut node = full_node();
    assert!(text(node.apply(&creation)).starts_with("*1 -OOM"));
    assert_eq!(node.run("mget a c"), "*2 1 _");
}

#[test]
fn a_listing_holds_only_while_it_is_exact_and_locks_only_the_keys_of_its_pattern() {
    for (command, is_locked) in [
        ("keys limit:*", true),
        ("scan 0 match limit:*", true),
        ("keys *", false),
        ("scan 0", false),
        ("dbsize", false),
    ] {
        let mut node = Node::new();
        node.run("set limit:brief 1 px 50; set limit:lasting 1");
        let read = &encoded(command);
        let hash = xxhash_rust::xxh3::xxh3_64(&node.apply(read));
        // The listing that fails comes after more patterns than a job locks.
        let idle = Vec::from_iter((0..10).map(|at| encoded(&format!("keys idle{at}:*"))));
        let empty = xxhash_rust::xxh3::xxh3_64(&node.apply(&idle[0]));
        let mut operations = vec![change(b"limit:lasting", Some(1), 1)];
        operations.extend(
            idle.iter()
                .map(|read| Operation::Listing { read, hash: empty }),
        );
        operations.push(Operation::Listing { read, hash });
        let entry = batch(&[(1, &operations)]);
        node.wait_ms(50);
        assert_eq!(text(node.apply(&entry)), "*1 +OK", "{command}");
        node.wait_ms(1);
        assert_eq!(text(node.apply(&entry)), "*1 _", "{command}");
        let waits = |key: &[u8]| {
            let (ticket, now_ms) = (&mut Ticket::default(), node.counters.keyspace.now_ms());
            (node.counters.advisory_locks).delay([key].into_iter(), None, ticket, now_ms)
        };
        assert!(!waits(b"other"), "{command}");
        assert_eq!(waits(b"limit:new"), is_locked, "{command}");
        assert_eq!(waits(b"limit:lasting"), is_locked, "{command}");
        node.apply(&batch(&[(1, &[])]));
        assert!(!node.counters.advisory_locks.has_any());
    }
}

#[test]
fn loaded_scripts_are_bounded_and_outlast_cached_ones_and_a_restore() {
    let sha = |n: u32| std::array::from_fn(|at| n.to_le_bytes()[at % 4]);
    let store = |n, is_loaded| {
        let (sha, source) = (sha(n), &b"return 1"[..]);
        let operation = Operation::StoreScript {
            sha,
            source,
            is_loaded,
        };
        batch(&[(1, &[operation])])
    };
    let mut node = Node::new();
    for n in 0..2_000 {
        assert_eq!(text(node.apply(&store(n, n < 1_000))), "*1 +OK");
    }
    assert!(text(node.apply(&store(5_000, true))).contains("limit of 1000 scripts"));
    assert_eq!(text(node.apply(&store(7, true))), "*1 +OK");
    let mut restored = Node::new();
    (restored.counters.restore(&mut &node.snapshot()[..])).expect("valid");
    for node in [&mut node, &mut restored] {
        node.apply(&store(2_000, false));
        let has = |n| node.counters.library.get(&sha(n)).is_some();
        assert!(has(0) && has(999) && !has(1_500) && has(1_501) && !has(5_000));
    }
    assert_eq!(restored.counters.digest().ok(), node.counters.digest().ok());
}
