//! The example `sqlite`: what its state machine assumes of SQLite, and its processes under kills.

use std::cell::Cell;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use ringraft::StateMachine;
use ringraft::machine::{DurableState, TestLog};
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use tempfile::TempDir;
use test_support::programs::example;
use test_support::skip::skip;

use self::bounds::OUT_OF_BOUNDS;
use self::database::Database;
use self::quota::Header;
use crate::api::Rig;
use crate::modes::{assert_private, without_umask};
use crate::{DEADLINE, until_some};

#[path = "../../examples/sqlite/bounds.rs"]
mod bounds;
#[path = "../../examples/sqlite/clock.rs"]
mod clock;
#[allow(dead_code)] // Its reads under a guard.
#[path = "../../examples/sqlite/database.rs"]
mod database;
#[path = "../../examples/sqlite/executor.rs"]
mod executor;
#[path = "../../examples/sqlite/json.rs"]
mod json;
#[path = "../../examples/sqlite/quota.rs"]
mod quota;
#[path = "../../examples/sqlite/rules.rs"]
mod rules;

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS parents (id INTEGER PRIMARY KEY); \
    CREATE TABLE IF NOT EXISTS children \
    (id INTEGER PRIMARY KEY, parent REFERENCES parents DEFERRABLE INITIALLY DEFERRED)";
const COUNTS: &str = "SELECT (SELECT count(*) FROM parents), (SELECT count(*) FROM children)";
const ENDLESS: &str = "WITH RECURSIVE c (x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c)";

/// Three commands, of which only the first one changes something.
fn round(id: u64) -> [String; 3] {
    [
        format!("INSERT INTO children VALUES ({id}, {id}); INSERT INTO parents VALUES ({id})"),
        format!(
            "INSERT INTO parents VALUES (-{id}); INSERT OR ROLLBACK INTO parents VALUES ({id})"
        ),
        format!("INSERT INTO children VALUES (-{id}, -{id})"),
    ]
}

/// A database with its schema, which commits each command as on a node.
struct Single {
    database: Database,
    log: TestLog,
    dir: TempDir,
}

impl Single {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut database = Database::open(dir.path()).expect("created");
        let log = TestLog::start(&mut database).expect("it is empty");
        let mut single = Self { database, log, dir };
        assert_eq!(single.write(SCHEMA), "ok 0");
        single
    }

    fn write(&mut self, sql: impl AsRef<[u8]>) -> String {
        let replies = self.log.apply(&mut self.database, [sql]);
        String::from_utf8(replies.expect("applied").remove(0)).expect("text")
    }

    #[track_caller]
    fn refuses(&mut self, sql: &str, why: &str) {
        let reply = self.write(sql);
        assert!(
            reply.starts_with("refused") && reply.contains(why),
            "{sql}: {reply}"
        );
    }

    fn read(&self, sql: &str) -> String {
        let mut rows = Vec::new();
        self.database.query(sql.as_bytes(), &mut rows);
        String::from_utf8(rows).expect("text")
    }

    /// The command for a write after its trial, or the refusal.
    fn try_write(&self, quota_bytes: u64, sql: &str) -> Result<Vec<u8>, String> {
        let (query, mut decision) = (Header::Trial { quota_bytes }.with_sql(sql), Vec::new());
        self.database.query(&query, &mut decision);
        match Header::split(&decision) {
            Some((header, _)) => Ok(header.with_sql(sql)),
            None => Err(String::from_utf8_lossy(&decision).into()),
        }
    }

    fn write_within(&mut self, quota_bytes: u64, sql: &str) -> String {
        (self.try_write(quota_bytes, sql)).map_or_else(|refusal| refusal, |it| self.write(it))
    }
}

#[test]
fn no_result_depends_on_the_batches() {
    let (dir, count) = (tempfile::tempdir().expect("a directory"), Cell::new(0));
    let new = || {
        let path = dir.path().join(count.replace(count.get() + 1).to_string());
        Database::open(&path).expect("created")
    };
    let mut commands = vec![SCHEMA.to_owned()];
    commands.extend((1..=3).flat_map(round));
    commands.push("INSERT INTO parents VALUES (-3)".into()); // Too late for its child.
    TestLog::check_batches(new, &commands, &[COUNTS.to_owned()]).expect("the same");
}

#[test]
fn a_command_that_fails_or_could_differ_between_nodes_changes_nothing() {
    let mut single = Single::new();
    let setup = "INSERT INTO parents VALUES (1); \
        CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT); \
        CREATE TABLE stamped (x, at DEFAULT (random())); \
        CREATE TRIGGER never BEFORE DELETE ON parents BEGIN SELECT RAISE(ROLLBACK, 'kept'); END";
    assert_eq!(single.write(setup), "ok 1");
    for (sql, why) in [
        ("INSERT OR ROLLBACK INTO parents VALUES (1)", "UNIQUE"),
        ("INSERT OR FAIL INTO parents VALUES (3), (1)", "UNIQUE"),
        ("DELETE FROM parents", "kept"),
        ("INSERT INTO children VALUES (1, 7)", "FOREIGN KEY"),
        ("INSERT INTO parents VALUES ('text')", "mismatch"),
        ("SELECT zeroblob(2000000000)", "too big"),
        ("nonsense", "syntax"),
        ("INSERT INTO parents VALUES (random())", "may differ"),
        ("SELECT total_changes()", "total_changes() may differ"),
        ("SELECT datetime('now', 'localtime')", "'localtime'"),
        ("SELECT datetime('2024-01-01', 'utc')", "'utc'"),
        (
            "CREATE INDEX i ON parents (date('now'))",
            "non-deterministic",
        ),
        ("SELECT 1;\0 DELETE FROM children", "NUL"),
        ("SELECT 1 -- first; DELETE FROM children", "-- first; DEL"),
        ("DELETE FROM parents /* WHERE id = 2", "/* WHERE"),
        ("EXPLAIN DELETE FROM parents", "EXPLAIN"),
        ("PRAGMA quick_check", "PRAGMA quick_check"),
        ("SELECT * FROM pragma_foreign_key_check", "pragma_foreign"),
        ("PRAGMA foreign_keys = OFF", "begin the write with"),
        (&format!("{ENDLESS} SELECT count(*) FROM c"), "steps"),
        (&format!("{ENDLESS} SELECT x FROM c"), "steps"),
        (
            "INSERT INTO counted VALUES (1) RETURNING hex(zeroblob(9000000))",
            "more than",
        ),
        ("INSERT INTO stamped (x) VALUES (1)", "may differ"),
        ("INSERT INTO parents VALUES (9223372036854775807)", "random"),
        (
            "INSERT INTO counted VALUES (9223372036854775807), (NULL)",
            "random",
        ),
        (
            "INSERT INTO parents VALUES (9223372036854775807), (NULL), (1)",
            "random",
        ),
        ("UPDATE SQLITE_SEQUENCE SET SEQ = 7", "sqlite_sequence"),
        (
            "INSERT INTO sqlite_sequence VALUES ('a', 7)",
            "sqlite_sequence",
        ),
        ("INSERT INTO parents VALUES (?)", "parameters"),
        ("BEGIN", "not authorized: BEGIN"),
        ("COMMIT", "not authorized: COMMIT"),
        ("ROLLBACK", "not authorized: ROLLBACK"),
        ("SAVEPOINT a", "not authorized: SAVEPOINT a"),
        ("PRAGMA defer_foreign_keys = ON", "PRAGMA defer_foreign"),
        ("SELECT * FROM pragma_page_count", "PRAGMA page_count"),
        ("SELECT * FROM pragma_table_info('a')", "PRAGMA table_info"),
        ("SELECT pageno FROM dbstat", "not authorized: dbstat"),
        ("ATTACH ':memory:' AS other", "not authorized: ATTACH"),
        ("ATTACH ':memory' || ':' AS a", "not authorized: ATTACH"),
        ("DETACH other", "not authorized: DETACH"),
        ("ANALYZE", "not authorized: ANALYZE"),
        ("CREATE TEMP TABLE t (x)", "temporary object t"),
        ("CREATE TEMP VIEW v AS SELECT 1", "temporary object v"),
        ("CREATE VIRTUAL TABLE t USING fts5 (x)", "virtual table t"),
        (
            "CREATE TRIGGER temp.t AFTER INSERT ON parents BEGIN SELECT 1; END",
            "temporary",
        ),
        ("DROP TABLE _Ringraft_changes", "reserved"),
        ("VACUUM", "transaction"),
    ] {
        single.refuses(&format!("INSERT INTO parents VALUES (2); {sql}"), why);
        assert_eq!(single.read(COUNTS), "[[1,0]]", "{sql}");
    }
    assert!(single.write(b"\xff").starts_with("refused"));
    assert_eq!(single.read("PRAGMA quick_check"), r#"[["ok"]]"#);
    assert_eq!(single.read("SELECT 1e999"), r#"[["inf"]]"#);
    assert!(single.read("DELETE FROM children").starts_with("error"));
    assert_eq!(
        single.read("SELECT DISTINCT rootpage FROM sqlite_schema"),
        "[[null]]"
    );
    let schema = "CREATE INDEX by_parent ON children (parent); ALTER TABLE stamped RENAME TO t; \
        INSERT INTO t VALUES (1, 2); DROP INDEX by_parent; DROP TABLE t; \
        ALTER TABLE counted RENAME TO u; DROP TABLE u";
    assert_eq!(single.write(schema), "ok 1");
    assert_eq!(single.write("CREATE TABLE t (x)"), "ok 0");
}

#[test]
fn an_exhausted_sequence_is_no_full_disk() {
    let mut single = Single::new();
    let setup = "CREATE TABLE u (id INTEGER PRIMARY KEY AUTOINCREMENT, name UNIQUE); \
        INSERT INTO u (name) VALUES ('a')";
    assert_eq!(single.write(setup), "ok 1");
    let ignored = format!("INSERT OR IGNORE INTO u VALUES ({}, 'a')", i64::MAX);
    single.refuses(&format!("{ignored}, (NULL, 'b')"), "exhausted");
    assert_eq!(single.write(ignored), "ok 0");
    let insert = "INSERT INTO u (name) VALUES ('b') RETURNING id";
    single.refuses(insert, "exhausted");
    assert_eq!(single.write("DELETE FROM sqlite_sequence"), "ok 1");
    assert_eq!(single.write(insert), "ok 1 [[2]]");
}

#[test]
fn deep_statements_and_a_column_that_changes_an_index_stop_no_node() {
    let mut single = Single::new();
    let text = "printf('%.*c', 24000, 'a')";
    let pattern = format!("SELECT {text} LIKE replace({text}, 'a', '%a')");
    assert_eq!(single.write(pattern), "ok 0 [[1]]");
    for (at, (columns, key)) in [
        ("x", r#"("y")"#),
        ("x", r#"(x) WHERE x = "y""#),
        (r#"x, z AS ("y")"#, "(z)"),
    ]
    .into_iter()
    .enumerate()
    {
        let sql = format!(
            "CREATE TABLE t{at} ({columns}); CREATE INDEX i{at} ON t{at} {key}; \
            INSERT INTO t{at} VALUES (1); ALTER TABLE t{at} ADD y DEFAULT 1; \
            DELETE FROM t{at} WHERE x = 1; ALTER TABLE t{at} RENAME TO u{at}"
        );
        assert_eq!(single.write(sql), "ok 2", "{key}");
    }
}

#[test]
fn the_longest_chain_of_views_fits_the_stack() {
    let mut single = Single::new();
    assert_eq!(single.write("CREATE VIEW v0 AS SELECT 1 AS x"), "ok 0");
    let levels = "~".repeat(900); // No level of an expression is shorter.
    let views = |range: std::ops::Range<u32>| {
        String::from_iter(range.map(|last| {
            let next = last + 1;
            format!("CREATE VIEW v{next} AS SELECT {levels}(SELECT x FROM v{last}) AS x;")
        }))
    };
    assert_eq!(single.write(views(0..1090)), "ok 0");
    single.refuses(&views(1090..1110), "would exceed 1048576 bytes");
    let wide = format!("ALTER TABLE parents ADD x DEFAULT '{}'", levels.repeat(20));
    single.refuses(&wide, "would exceed");
    single.refuses("INSERT INTO parents SELECT x FROM v1090", "too large");
    assert_eq!(single.write("DROP VIEW v1090"), "ok 0");
}

#[test]
fn a_table_that_cascades_only_to_itself_can_be_dropped() {
    let mut single = Single::new();
    for action in ["CASCADE", "SET NULL"] {
        let setup = format!(
            "CREATE TABLE tree (id INTEGER PRIMARY KEY, up REFERENCES Tree ON DELETE {action}); \
            CREATE TABLE leaves (of REFERENCES tree ON DELETE {action}); \
            INSERT INTO tree VALUES (1, NULL), (2, 1), (3, 2); INSERT INTO leaves VALUES (3)"
        );
        assert_eq!(single.write(setup), "ok 4");
        single.refuses("DROP TABLE tree", "PRAGMA foreign_keys = OFF");
        let reply = single.write("DROP TABLE leaves; DROP TABLE TREE");
        assert!(reply.starts_with("ok"), "{action}: {reply}");
    }
}

#[test]
fn migrations_work_and_lose_no_rows() {
    let mut single = Single::new();
    let setup = "CREATE TABLE users (id INTEGER PRIMARY KEY AUTOINCREMENT, age INT) STRICT; \
        CREATE TABLE tags (user REFERENCES users ON DELETE CASCADE PRIMARY KEY) WITHOUT ROWID; \
        INSERT INTO users VALUES (1, 30), (2, 40); INSERT INTO tags VALUES (1), (2)";
    assert_eq!(single.write(setup), "ok 4");
    for sql in [
        "ALTER TABLE users ADD name TEXT NOT NULL DEFAULT ''",
        "ALTER TABLE users ADD score INT DEFAULT 0 CHECK (score >= 0)",
        "ALTER TABLE users RENAME name TO nick; ALTER TABLE users DROP nick",
    ] {
        assert_eq!(single.write(sql), "ok 0", "{sql}");
    }
    single.refuses(
        "ALTER TABLE users ADD x INT DEFAULT 0 CHECK (x > 0)",
        "CHECK",
    );

    let rebuild = |filter: &str| {
        format!(
            "CREATE TABLE new (id INTEGER PRIMARY KEY, age TEXT); \
            INSERT INTO new SELECT id, age FROM users {filter}; \
            DROP TABLE users; ALTER TABLE new RENAME TO users"
        )
    };
    let without_keys = |sql| {
        format!("PRAGMA foreign_keys=OFF; {sql}; PRAGMA foreign_key_check; PRAGMA foreign_keys=ON")
    };
    single.refuses(&rebuild(""), "PRAGMA foreign_keys = OFF");
    single.refuses(&without_keys(rebuild("WHERE id = 1")), "FOREIGN KEY");
    assert_eq!(single.write(without_keys(rebuild(""))), "ok 2");
    let joined = "SELECT age FROM users JOIN tags ON user = id";
    assert_eq!(single.read(joined), r#"[["30"],["40"]]"#);
    single.refuses("INSERT INTO tags VALUES (3)", "FOREIGN KEY");
    assert_eq!(single.write("DELETE FROM users WHERE id = 1"), "ok 2");
    assert_eq!(single.write("DELETE FROM tags; DROP TABLE users"), "ok 2");
}

#[test]
fn a_write_returns_rows_and_has_the_log_time_as_now() {
    let mut single = Single::new();
    single
        .log
        .advance_time(Duration::from_millis(1_709_210_096_789));
    let commands = [
        "CREATE TABLE t (id INTEGER PRIMARY KEY, at DEFAULT CURRENT_TIMESTAMP); \
        CREATE INDEX by_day ON t (date(at))",
        "INSERT INTO t DEFAULT VALUES RETURNING *; DELETE FROM t WHERE id = 7 RETURNING id; \
        UPDATE t SET at = date(at, '+1 day') RETURNING at, time('subsec'), unixepoch()",
        "SELECT 1; SELECT 2 WHERE false; SELECT id FROM t",
    ];
    let replies = single.log.apply(&mut single.database, commands);
    let rows = r#"ok 2 [[1,"2024-02-29 12:34:56"]] [["2024-03-01","12:34:56.789",1709210096]]"#;
    let expected = ["ok 0", rows, "ok 0 [[1]] [[1]]"].map(str::as_bytes);
    assert_eq!(replies.expect("applied"), expected);
    let local = "SELECT datetime('now', 'localtime') > '2025'";
    assert_eq!(single.read(local), "[[1]]", "a read has the node's clock");

    let mut reopened = Database::open(single.dir.path()).expect("opened");
    assert_eq!(reopened.version_in_force(), 3);
    TestLog::start(&mut reopened).expect_err("it is not empty");
}

#[test]
fn last_insert_rowid_and_changes_see_only_their_own_write() {
    let family = "INSERT INTO parents VALUES (NULL); \
        INSERT INTO children (parent) VALUES (last_insert_rowid()) RETURNING parent; \
        UPDATE children SET parent = parent; SELECT changes(), last_insert_rowid()";
    let mut replicas = [(); 3].map(|()| Single::new());
    for replica in &mut replicas {
        let setup = "CREATE TABLE log (id DEFAULT (last_insert_rowid()), count); \
            CREATE TRIGGER noted AFTER DELETE ON children BEGIN \
            UPDATE log SET count = count + 1; INSERT INTO log SELECT 0, 1 WHERE changes() = 0; END; \
            INSERT INTO parents VALUES (40), (41)";
        assert_eq!(replica.write(setup), "ok 2");
        assert_eq!(replica.write(family), "ok 3 [[42]] [[1,1]]");
    }
    // The second replica restarts, and the third restores a snapshot.
    replicas[1].database = Database::open(replicas[1].dir.path()).expect("opened");
    let (captured, mut bytes) = (replicas[0].database.snapshot(), Vec::new());
    captured.expect("captured")(&mut bytes).expect("written");
    (replicas[2].database.restore(&mut &bytes[..])).expect("restored");
    let digests = replicas.each_mut().map(|replica| {
        assert_eq!(replica.write("SELECT changes()"), "ok 0 [[0]]");
        for sql in [
            "INSERT INTO children (parent) VALUES (last_insert_rowid())",
            "INSERT INTO log (count) VALUES (1)",
            "INSERT OR IGNORE INTO parents VALUES (40); SELECT last_insert_rowid()",
        ] {
            replica.refuses(sql, "last_insert_rowid() has no value");
        }
        let tried = replica.write_within(1 << 30, family);
        assert_eq!(tried, "ok 4 [[43]] [[2,2]]");
        let deleted = replica.write("DELETE FROM children; SELECT changes(), * FROM log");
        assert_eq!(deleted, "ok 4 [[2,0,2]]");
        replica.database.digest().expect("it has one")
    });
    assert_eq!(digests, [digests[0]; 3]);
    for function in ["last_insert_rowid()", "changes()", "total_changes()"] {
        let answer = replicas[0].read(&format!("SELECT {}", function.to_uppercase()));
        assert!(
            answer.contains(&format!("{function} in a read")),
            "{answer}"
        );
    }
}

#[test]
fn only_a_comment_without_an_end_is_refused() {
    let mut single = Single::new();
    for (sql, rows) in [
        ("SELECT 'a -- b', 'it''s /*'", r#"[["a -- b","it's /*"]]"#),
        (r#"SELECT 1 AS "--", 2 AS [/*], 3 AS `--`"#, "[[1,2,3]]"),
        ("SELECT 6 /* it's -- */ / 2 - -1 /**/", "[[4]]"),
        ("SELECT 1 -- it's /*\n + 1", "[[2]]"),
        ("SELECT '[7]' ->> 0, 'é'", r#"[[7,"é"]]"#),
    ] {
        assert_eq!(single.write(sql), format!("ok 0 {rows}"));
        assert_eq!(single.read(sql), rows);
    }
    for sql in [
        "SELECT 5--3",
        "SELECT 1 -- a\r + 1",
        "SELECT 1 /*/ + 1",
        "SELECT '\\' -- '",
        "SELECT 1 /* ' */ -- '",
        "SELECT 1\0 + 1",
    ] {
        single.refuses(sql, "SQLite would ignore");
        assert!(single.read(sql).contains("SQLite would ignore"), "{sql}");
    }
    single.refuses("SELECT 'a -- b", "unrecognized token");
}

#[test]
fn foreign_keys_can_be_switched_on_again_within_a_write() {
    let mut single = Single::new();
    let setup = "CREATE TABLE tags (of REFERENCES parents ON DELETE CASCADE); \
        INSERT INTO parents VALUES (1); INSERT INTO tags VALUES (1)";
    assert_eq!(single.write(setup), "ok 2");
    let on_again = |sql| format!("PRAGMA foreign_keys = OFF; PRAGMA foreign_keys = ON; {sql}");
    single.refuses(&on_again("INSERT INTO children VALUES (1, 7)"), "FOREIGN");
    let replace = on_again("DELETE FROM parents; INSERT INTO parents VALUES (1)");
    assert_eq!(single.write(replace), "ok 3");
    assert_eq!(single.read("SELECT * FROM tags"), "[]");
}

#[test]
fn the_digest_prepares_no_statement_for_each_row() {
    let prepared_selects = |count| {
        let connection = rusqlite::Connection::open_in_memory().expect("opened");
        let setup = "CREATE TABLE a (x); CREATE TABLE b (x); \
            CREATE TRIGGER t AFTER INSERT ON a BEGIN INSERT INTO b VALUES (new.x); END";
        connection.execute_batch(setup).expect("created");
        let mut executor = executor::Executor::new(connection, 1, 0).expect("it starts");
        let selects = Arc::new(AtomicU64::new(0));
        let counted = selects.clone();
        (executor.connection).authorizer(Some(move |context: AuthContext<'_>| {
            counted.fetch_add(u64::from(context.action == AuthAction::Select), SeqCst);
            Authorization::Allow
        }));
        let (sql, mut reply) = (format!("INSERT INTO a {}", rows(count, "x")), Vec::new());
        (executor.apply(sql.as_bytes(), None, 0, &mut reply)).expect("applied");
        assert_eq!(reply, format!("ok {}", 2 * count).as_bytes());
        selects.load(SeqCst)
    };
    assert_eq!(prepared_selects(1000), prepared_selects(1));
}

/// Applies the writes of a release, and compares the replies and the digest with its own.
fn replay(database: &mut Database, log: &mut TestLog, recorded: &str) {
    let recorded = Vec::from_iter(recorded.lines().filter(|line| !line.starts_with('#')));
    let (digest, writes) = recorded.split_last().expect("it has lines");
    for (index, write) in (1..).zip(writes.chunks(2)) {
        let replies = log.apply(database, [write[0]]).expect("applied");
        assert_eq!(String::from_utf8_lossy(&replies[0]), write[1]);
        database.save_changes(index, b"").expect("committed");
    }
    let value = database.digest().expect("it has one").value;
    assert_eq!(format!("digest {value}"), *digest);
}

/// Version 2 only adds headers.
#[test]
fn commands_of_versions_1_and_2_have_the_results_of_their_release() {
    for version in 1..=2 {
        let dir = tempfile::tempdir().expect("a directory");
        let mut database = Database::open(dir.path()).expect("created");
        database.upgrade(version, 0).expect("upgraded");
        database.save_changes(0, b"").expect("committed");
        let recorded = include_str!("sqlite_version_1.txt");
        replay(&mut database, &mut TestLog::default(), recorded);
    }
}

#[test]
fn commands_of_version_0_have_the_results_of_their_release() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut database = Database::open(dir.path()).expect("created");
    let mut log = TestLog::default();
    replay(
        &mut database,
        &mut log,
        include_str!("sqlite_version_0.txt"),
    );

    let header = Header::Small { ticks: 9 }.with_sql("SELECT 1");
    let replies = log.apply(&mut database, [header]).expect("applied");
    assert!(replies[0].starts_with(b"refused invalid utf-8"));

    // This one has stopped the nodes of that release.
    let insert = "INSERT INTO u (name) VALUES ('b')";
    let replies = log.apply(&mut database, [insert]).expect("applied");
    assert!(replies[0].starts_with(b"refused an AUTOINCREMENT"));
    let error = log.apply(&mut database, ["SELECT 1", "SELECT 2"]);
    let error = error.expect_err("this log does not commit").to_string();
    assert!(error.ends_with("use TestLog::start"), "{error}");
}

#[test]
fn a_snapshot_has_the_state_of_its_capture_and_the_digest_follows_the_rows() {
    let (mut source, mut target) = (Single::new(), Single::new());
    source.write("INSERT INTO parents VALUES (1)");
    target.write("INSERT INTO parents VALUES (2)");
    let digest = |single: &Single| single.database.digest().expect("it has one");
    let captured_digest = digest(&source);
    assert_ne!(captured_digest, digest(&target));
    let (captured, mut bytes) = (source.database.snapshot().expect("captured"), Vec::new());
    source.write("INSERT INTO parents VALUES (3)");
    captured(&mut bytes).expect("written");
    target.database.restore(&mut &bytes[..]).expect("restored");
    assert_eq!(target.read("SELECT * FROM parents"), "[[1]]");
    assert_eq!(digest(&target), captured_digest);
    assert_eq!(target.database.version_in_force(), 3);
    // Without this lock, another process that reads the file would delete its write-ahead log.
    #[cfg(target_os = "linux")]
    {
        let file = fs::metadata(target.dir.path().join("state.db")).expect("it exists");
        let inode = format!(":{} ", std::os::unix::fs::MetadataExt::ino(&file));
        let locks = || fs::read_to_string("/proc/locks").expect("readable");
        crate::until("the file is locked", || locks().contains(&inode));
    }
    target.write("INSERT INTO parents VALUES (3)");
    assert_eq!(digest(&target), digest(&source));
}

#[test]
fn the_copy_for_a_snapshot_and_a_database_that_was_open_to_all_are_private() {
    struct Checked<'a>(&'a Path);
    impl Write for Checked<'_> {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            assert_private(self.0);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut single = Single::new();
    let captured = single.database.snapshot().expect("captured");
    captured(&mut Checked(&single.dir.path().join("outgoing.db"))).expect("written");

    let files = ["state.db", "state.db-wal", "state.db-shm"].map(|it| single.dir.path().join(it));
    for file in &files {
        fs::set_permissions(file, fs::Permissions::from_mode(0o644)).expect("it exists");
    }
    let _reopened = Database::open(single.dir.path()).expect("opened");
    files.iter().for_each(|file| assert_private(file));
}

const NO_SPACE: &str = "refused the write needs too much space";

#[test]
fn beyond_the_quota_only_writes_that_grow_the_database_are_refused() {
    let (mut single, quota) = (Single::new(), 1 << 20);
    let insert = |id| format!("INSERT INTO children (id) VALUES ({id}); {}", add(400_000));
    fn add(bytes: u32) -> String {
        format!("INSERT INTO files (data) VALUES (zeroblob({bytes}))")
    }
    assert_eq!(single.write("CREATE TABLE files (data)"), "ok 0");
    // Concurrent trials see the same space.
    let commands = [1, 2, 3].map(|id| single.try_write(quota, &insert(id)).expect("it fits"));
    let replies = commands.map(|command| single.write(command));
    assert_eq!(
        replies,
        ["ok 2", "ok 2", &format!("refused {OUT_OF_BOUNDS}")]
    );
    for sql in [
        &insert(3),
        &add(900_000_000),
        "UPDATE files SET data = zeroblob(600000)",
        "CREATE INDEX by_data ON files (data)",
        "CREATE TABLE copy AS SELECT * FROM files",
        "CREATE TABLE k (k PRIMARY KEY) WITHOUT ROWID; INSERT INTO k VALUES (zeroblob(400000))",
    ] {
        let reply = single.write_within(quota, sql);
        assert!(reply.starts_with(NO_SPACE), "{sql}: {reply}");
    }
    assert_eq!(single.read(COUNTS), "[[0,2]]");

    let migration = "CREATE TABLE new (data); INSERT INTO new SELECT * FROM files; \
        DROP TABLE files; ALTER TABLE new RENAME TO files";
    assert_eq!(single.write_within(quota, migration), "ok 2");
    let lowered = 1000;
    let shrink = "UPDATE files SET data = zeroblob(300000)";
    assert_eq!(single.write_within(lowered, shrink), "ok 2");
    assert_eq!(single.write_within(lowered, "DELETE FROM files"), "ok 2");
    assert_eq!(single.write_within(quota, &insert(3)), "ok 2");
    let endless = single.write_within(u64::MAX, &format!("{ENDLESS} SELECT count(*) FROM c"));
    assert!(endless.contains("steps: split its work"), "{endless}");
}

#[test]
fn replicas_with_other_page_layouts_keep_the_same_bounds() {
    let mut replicas = [Single::new(), Single::new()];
    let setup = format!(
        "CREATE TABLE a (x); CREATE TABLE b (x); CREATE INDEX i ON a (x); INSERT INTO a {}; \
        DELETE FROM a WHERE rowid % 5 > 0",
        rows(1000, "x || hex(zeroblob(100))")
    );
    for replica in &mut replicas {
        assert_eq!(replica.write(&setup), "ok 1800");
    }
    let vacuumed = rusqlite::Connection::open(replicas[1].dir.path().join("state.db"));
    (vacuumed.expect("opened").execute_batch("VACUUM")).expect("vacuumed");

    let copy = "INSERT INTO b SELECT x FROM a; ALTER TABLE b RENAME TO c; \
        ALTER TABLE c RENAME TO b; DELETE FROM b WHERE rowid > 1";
    let mut commands = Vec::from_iter((0..60).map(|ticks| Header::Small { ticks }.with_sql(copy)));
    commands.push(Header::Small { ticks: 9 }.with_sql("INSERT INTO b VALUES (zeroblob(200000))"));
    // Another write makes this one much larger than it was in its trial.
    let join = "INSERT INTO b SELECT 1 FROM parents, parents";
    commands.push(format!("INSERT INTO parents {}", rows(300, "x")).into());
    commands.push(replicas[0].try_write(1 << 30, join).expect("it fits"));
    let [first, second] = replicas.each_mut().map(|replica| {
        let replies = Vec::from_iter(commands.iter().map(|command| replica.write(command)));
        (replies, replica.database.digest().expect("it has one"))
    });
    assert_eq!(first, second);
    let (replies, refused) = (first.0, format!("refused {OUT_OF_BOUNDS}"));
    assert!(replies[59].starts_with("ok"), "{replies:?}");
    for at in [0, 5, 60, 62] {
        assert_eq!(replies[at], refused, "{at}");
    }
}

#[test]
fn the_quota_is_the_lowest_limit_of_the_members_and_decides_which_writes_are_small() {
    let mut single = Single::new();
    let usage = single.database.usage.clone();
    for (node, bytes, members, quota) in [
        (1, 7, vec![1, 2], 7),
        (2, 9, vec![1, 2], 7),
        (1, 20, vec![1, 2], 9),
        (1, 20, vec![1], 20),
    ] {
        let limit = Header::Limit {
            node,
            bytes,
            members,
        };
        let command = limit.with_sql("");
        assert!(command.starts_with(&single.database.housekeeping()[0]));
        single.write(command);
        assert_eq!(usage.quota_bytes(), quota);
    }
    let reopened = Database::open(single.dir.path()).expect("opened");
    assert_eq!(reopened.usage.quota_bytes(), 20);

    let dir = single.dir.path().to_owned();
    let is_small = |quota, sql| usage.small_write(&dir, quota, sql).is_some();
    assert!(is_small(1 << 30, "SELECT format FROM t") && !is_small(1 << 20, "SELECT 1"));
    assert!(!is_small(1 << 30, "SELECT FORMAT ('%.*c', 200000, 'a')"));
    let table = "CREATE TABLE t (x DEFAULT (printf('%.*c', 200000, 'a')))";
    assert_eq!(single.write_within(1 << 30, table), "ok 0");
    assert!(!is_small(1 << 30, "INSERT INTO t DEFAULT VALUES"));
}

/// Sends a request once. `None`: the answer is missing, or an error.
fn try_ask(addr: SocketAddr, request: &str) -> Option<String> {
    let mut socket = TcpStream::connect(addr).ok()?;
    socket.set_read_timeout(Some(DEADLINE)).ok()?;
    socket.write_all(format!("{request}\n").as_bytes()).ok()?;
    let answer = BufReader::new(socket).lines().next()?.ok()?;
    (!answer.starts_with("error")).then_some(answer)
}

/// Makes rounds on the nodes in turn, until `is_over`. A long comment fills the log.
fn load(addrs: &[SocketAddr], next: &AtomicU64, done: &AtomicU64, is_over: &AtomicBool) {
    let (mut addrs, padding) = (addrs.iter().cycle(), "-".repeat(8000));
    while !is_over.load(SeqCst) {
        let mut attempts = 0;
        let [both, rollback, dangling] = round(next.fetch_add(1, SeqCst)).map(|sql| {
            until_some("a write is answered", || {
                attempts += 1;
                try_ask(*addrs.next()?, &format!("write {sql} /*{padding}*/"))
            })
        });
        let is_repeated = attempts > 3 && both.contains("UNIQUE");
        assert!(both == "ok 2" || is_repeated, "{both}");
        assert!(rollback.starts_with("refused UNIQUE"), "{rollback}");
        assert!(dangling.starts_with("refused FOREIGN KEY"), "{dangling}");
        done.fetch_add(1, SeqCst);
    }
}

/// Ends the load, also when the test fails.
struct EndOfLoad<'a>(&'a AtomicBool);

impl Drop for EndOfLoad<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn the_replicas_stay_equal_under_kills_and_after_the_loss_of_a_directory() {
    let mut rig = Rig::for_sqlite();
    let addrs = rig.addresses.clone();
    let start = |rig: &mut Rig, id: usize, more: &[&str]| {
        let mut command = without_umask("sqlite");
        command.args(["--checkpoint-kib", "256", "--read-timeout-ms", "300"]);
        rig.start_sqlite(id, command.args(more));
    };
    let status = |rig: &Rig, id: usize| {
        let text = rig.ask(id, "status");
        let numbers = text.split(' ').filter_map(|word| word.parse().ok());
        <[u64; 3]>::try_from(Vec::from_iter(numbers)).expect("first, applied and verified")
    };
    (1..=3).for_each(|id| start(&mut rig, id, &[]));
    for id in 1..=3 {
        assert_eq!(rig.ask(id, &format!("write {SCHEMA}")), "ok 0");
    }

    let (next, done, is_over) = (AtomicU64::new(1), AtomicU64::new(0), AtomicBool::new(false));
    let until_progress = |rig: &Rig| {
        let end = done.load(SeqCst) + 12;
        rig.processes.until("the load goes on", || {
            (done.load(SeqCst) >= end).then_some(())
        });
    };
    std::thread::scope(|scope| {
        let _end = EndOfLoad(&is_over);
        (0..4).for_each(|_| _ = scope.spawn(|| load(&addrs, &next, &done, &is_over)));
        for killed in [&[1][..], &[2], &[3], &[1, 2, 3]] {
            until_progress(&rig);
            killed.iter().for_each(|id| rig.processes.kill(*id));
            if killed.len() == 1 {
                until_progress(&rig);
            }
            killed.iter().for_each(|id| start(&mut rig, *id, &[]));
        }
        rig.processes.until("the logs are compacted", || {
            (1..=2).all(|id| status(&rig, id)[0] > 1).then_some(())
        });
        rig.processes.kill(3);
        fs::remove_dir_all(rig.processes.path(3)).expect("removed");
        start(&mut rig, 3, &["--rejoin"]);
        rig.ask(3, &format!("read {COUNTS}"));
        until_progress(&rig);
        rig.processes.kill(3);
        start(&mut rig, 3, &[]);
        until_progress(&rig);
    });

    let expected = format!("[[{0},{0}]]", done.load(SeqCst));
    for id in 1..=3 {
        assert_eq!(rig.ask(id, &format!("read {COUNTS}")), expected);
        let [_, applied, _] = status(&rig, id);
        rig.processes.until("the digests are equal", || {
            (status(&rig, id)[2] >= applied).then_some(())
        });
    }
    (1..=3).for_each(|id| assert_private(&rig.processes.path(id)));
    (1..=2).for_each(|id| rig.processes.kill(id));
    assert_eq!(rig.ask(3, &format!("stale {COUNTS}")), expected);
    let endless = format!("{ENDLESS} SELECT count(*) FROM c");
    for (sql, why) in [
        (&*endless, "takes more than 300ms"),
        ("SELECT * FROM pragma_table_info('a')", "PRAGMA table_info"),
        ("SELECT last_insert_rowid()", "in a read"),
    ] {
        let mut socket = TcpStream::connect(addrs[2]).expect("it listens");
        socket.set_read_timeout(Some(DEADLINE)).expect("set");
        writeln!(socket, "stale {sql}").expect("sent");
        let answer = BufReader::new(socket).lines().next().expect("a line");
        assert!(answer.expect("text").contains(why), "{sql}");
    }
    let log = rig.processes.log();
    assert!(
        log.contains("snapshot restored") && !log.contains("by a fault"),
        "{log}"
    );
    println!("{expected} rows");
}

/// # Three processes of the example
impl Rig {
    /// Addresses for the peers and the clients. No process runs.
    fn for_sqlite() -> Self {
        let mut rig = Self::new();
        rig.addresses = (0..3).map(|_| rig.free_address()).collect();
        rig
    }

    /// Adds the node's arguments to `command`, which ends with the program, and starts it.
    fn start_sqlite(&mut self, id: usize, command: &mut Command) {
        let peers = [1, 2, 3].map(|id| self.addr(id)).join(",");
        command.args(["--id", &id.to_string(), "--peers", &peers]);
        command.args(["--listen", &self.addresses[id - 1].to_string()]);
        command.arg("--dir").arg(self.processes.path(id));
        self.processes
            .start(id, command.env_remove("SQLITE_TMPDIR"));
    }

    /// Sends a request to a node until it is answered.
    fn ask(&self, id: usize, request: &str) -> String {
        let addr = self.addresses[id - 1];
        self.processes.until(request, || try_ask(addr, request))
    }
}

/// A `SELECT` of these columns for each `x` from 1 to `count`.
fn rows(count: u32, columns: &str) -> String {
    format!("SELECT {columns} FROM ({ENDLESS} SELECT x FROM c LIMIT {count})")
}

#[test]
fn large_statements_work_on_a_read_only_root() {
    const READ_ONLY: &str = r#"set -e; mount --bind "$0" "$0"
        for dir in /var/tmp /usr/tmp /tmp; do
            if [ -d $dir ]; then mount --rbind $dir $dir; mount -o remount,bind,ro $dir; fi
        done
        cd /tmp; unset TMPDIR; exec "$@""#;
    let confined = |dir: &Path| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", READ_ONLY]).arg(dir);
        command
    };
    let mut rig = Rig::for_sqlite();
    let trial = confined(&rig.processes.path(".")).arg("true").output();
    if !trial.is_ok_and(|it| it.status.success()) {
        return skip("cannot mount in a namespace");
    }
    for id in 1..=3 {
        let dir = rig.processes.path(id);
        fs::create_dir(&dir).expect("created");
        rig.start_sqlite(id, confined(&dir).arg(example("sqlite")));
    }
    let create = "write CREATE TABLE IF NOT EXISTS users (id INTEGER PRIMARY KEY, email NOT NULL)";
    assert_eq!(rig.ask(1, create), "ok 0");
    let users = rows(5000, "x, 'User' || x || '@Example.org'");
    rig.ask(1, &format!("write INSERT INTO users {users}"));
    let update = "write UPDATE users SET email = lower(email)";
    assert_eq!(rig.ask(1, update), "ok 5000");
    let sorted = "read SELECT min(email) FROM \
        (SELECT DISTINCT email, zeroblob(1000) FROM users)";
    for id in 1..=3 {
        assert_eq!(rig.ask(id, sorted), r#"[["user1000@example.org"]]"#);
    }
}

#[test]
fn a_huge_write_and_a_full_database_stop_no_node_on_a_small_volume() {
    const SMALL_VOLUME: &str = r#"set -e; mount -t tmpfs -o size=64m none "$0"; exec "$@""#;
    let confined = |dir: &Path| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", SMALL_VOLUME]).arg(dir);
        command
    };
    let mut rig = Rig::for_sqlite();
    let dirs = [1, 2, 3].map(|id| rig.processes.path(id));
    fs::create_dir(&dirs[2]).expect("created");
    let trial = confined(&dirs[2]).arg("true").output();
    if !trial.is_ok_and(|it| it.status.success()) {
        return skip("cannot mount in a namespace");
    }
    for id in 1..=2 {
        rig.start_sqlite(id, &mut Command::new(example("sqlite")));
    }
    rig.start_sqlite(3, confined(&dirs[2]).arg(example("sqlite")));
    let create = "write CREATE TABLE IF NOT EXISTS orders (id, note); \
        CREATE TABLE IF NOT EXISTS report (note)";
    assert_eq!(rig.ask(1, create), "ok 0");
    let orders = rows(300, "x, hex(zeroblob(500))");
    rig.ask(1, &format!("write INSERT INTO orders {orders}"));
    let probe = "write INSERT INTO report VALUES (zeroblob(9000000)); SELECT abs(1 << 63)";
    rig.processes.until("node 3 has recorded its limit", || {
        let reply = rig.ask(1, probe);
        reply.contains("quota of 8388608").then_some(())
    });

    // Each would write 90 MB, the later ones into temporary files.
    let join = "SELECT a.note FROM orders a JOIN orders b";
    let sorted = format!("{join} ORDER BY a.id * b.id");
    for sql in [
        format!("INSERT INTO report {join}"),
        format!("INSERT INTO orders (note) {join}"),
        format!("INSERT INTO report SELECT max(note) FROM ({sorted} LIMIT 90000)"),
    ] {
        for id in [1, 3] {
            let reply = rig.ask(id, &format!("write {sql}"));
            assert!(reply.starts_with(NO_SPACE), "{sql}: {reply}");
        }
    }
    let mut socket = TcpStream::connect(rig.addresses[2]).expect("it listens");
    writeln!(socket, "read {sorted}").expect("sent");
    let answer = BufReader::new(socket).lines().next().expect("a line");
    assert!(answer.expect("text").contains("half of the free space"));

    let add = "write INSERT INTO report VALUES (zeroblob(1000000))";
    let added = (0..9).take_while(|at| rig.ask(at % 3 + 1, add) == "ok 1");
    assert_eq!(added.count(), 8);
    for id in 1..=2 {
        rig.processes.kill(id);
        rig.start_sqlite(id, &mut Command::new(example("sqlite")));
    }
    for id in 1..=3 {
        assert_eq!(rig.ask(id, "read SELECT count(*) FROM report"), "[[8]]");
        assert!(rig.ask(id, add).starts_with(NO_SPACE));
    }
    assert_eq!(rig.ask(2, "write DELETE FROM report"), "ok 8");
    assert_eq!(rig.ask(3, add), "ok 1");
}
