//! A replicated SQLite. `database.rs` is the state machine, `executor.rs` runs the SQL that
//! `rules.rs` allows, `quota.rs` limits its size, and this file is a small server for it.
//!
//! ```text
//! cargo run --release --example sqlite -- --id 1 --dir /tmp/sqlite-1 --listen 127.0.0.1:8101 \
//!     --peers 127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103          # the same for 2 and 3
//! printf 'write CREATE TABLE t (x); INSERT INTO t VALUES (7)\nread SELECT x FROM t\n' | nc -N 127.0.0.1 8101
//! ```
//!
//! | request | answer |
//! |---|---|
//! | `write SQL` | `ok COUNT` of the changed rows, then a JSON list for each `RETURNING` or `SELECT` that has rows; or `refused WHY` if it has changed nothing |
//! | `read SQL` | the rows as JSON, with all writes that any node has answered before |
//! | `stale SQL` | the rows that this node has, also during a long write or without a leader |
//! | `status` | the first entry of the log, the last applied one, and the last with equal digests |
//!
//! After `error WHY` or a lost connection, a write may have been applied. Each write is a
//! transaction. `BEGIN`, `PRAGMA`, `ANALYZE`, `ATTACH`, and temporary and virtual tables are
//! "not authorized", since they could make the nodes differ. In a write, "now" is the log time, and
//! random numbers and the modifiers `localtime` and `utc` are refused. A request is one line, so a
//! `--` would hide all the rest, and is refused: write comments as `/* ... */`.
//!
//! `last_insert_rowid()` and `changes()` see only the earlier statements of the same write. Before
//! its first inserted row, `last_insert_rowid()` is refused; `changes()` begins at 0.
//!
//! ```text
//! write INSERT INTO orders (note) VALUES ('a'); INSERT INTO items (parent) VALUES (last_insert_rowid()); SELECT last_insert_rowid()
//! ```
//!
//! `DROP TABLE` is refused if it would cascade to other tables. To rebuild a table, send the
//! following as one write: on one line, and with nothing before the `PRAGMA`. All foreign keys are
//! checked at its end, so `PRAGMA foreign_key_check` is accepted and does nothing.
//!
//! ```text
//! PRAGMA foreign_keys = OFF; CREATE TABLE new (...); INSERT INTO new SELECT ... FROM old; DROP TABLE old; ALTER TABLE new RENAME TO old
//! ```
//!
//! In the same write, drop the table's views first, and create its views, indexes and triggers
//! again at the end. Keep the schema's version in a table, and read the schema from
//! `sqlite_schema`, whose `rootpage` is NULL.
//!
//! The database has a quota: the lowest `--quota-mib` of all nodes, by default an eighth of the
//! smallest volume. A write that would exceed it is refused; reads and deletions go on. A write of
//! more than about a thousand rows, and each write close to the quota, runs twice on the node that
//! takes it.
//!
//! All nodes need the same release of SQLite. Clients are trusted: a long write holds up every
//! node, and a value may take 1 GB of memory. The SQL of all tables, views and triggers is limited
//! to 1 MiB, which bounds the stack that a statement needs. A node with less than 1 GiB of memory
//! gets a smaller stack, which hundreds of nested views can overflow.

mod bounds;
mod clock;
mod database;
mod executor;
mod json;
mod quota;
mod rules;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, thread};

use clap::Parser;
use pollster::block_on;
use ringraft::session::{SessionLimits, Sessions, SharedSession};
use ringraft::{Consistency, Member, Node, NodeId};
use ringraft_session::{Answer, Request};

use crate::bounds::OUT_OF_BOUNDS;
use crate::database::{Database, Fallible};
use crate::quota::{Header, Usage};

/// The longest request.
const MAX_LINE: u64 = 64 << 10;
/// How long a write is retried.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The default quota is this fraction of the volume. The rest is for a migration's copy of a table,
/// the write-ahead log, temporary files, two copies for a snapshot, and the node's log.
const QUOTA_DIVISOR: u64 = 8;

#[derive(Parser)]
#[command(
    about = "A replicated SQLite. Requests are lines: write SQL, read SQL, stale SQL, status"
)]
struct Args {
    /// This node: its position in --peers, from 1.
    #[arg(long)]
    id: u32,
    /// The raft addresses of all nodes.
    #[arg(long, required = true, value_delimiter = ',')]
    peers: Vec<String>,
    /// The address for clients.
    #[arg(long)]
    listen: String,
    /// The directory for the log, the database and SQLite's temporary files.
    #[arg(long)]
    dir: PathBuf,
    /// The node saves a checkpoint, and compacts its log, after so many KiB of it, or after half
    /// of its limit for the database.
    #[arg(long, default_value_t = 32 << 10, value_parser = clap::value_parser!(u32).range(1..))]
    checkpoint_kib: u32,
    /// A read ends with an error after so many milliseconds.
    #[arg(long, default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..))]
    read_timeout_ms: u64,
    /// This node's limit for the database, in MiB. The lowest limit of all nodes counts. Default:
    /// an eighth of the volume of --dir.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    quota_mib: Option<u32>,
    /// This node has lost its directory, and gets the database from the others.
    #[arg(long)]
    rejoin: bool,
}

struct Server {
    node: Node,
    dir: PathBuf,
    read_timeout: Duration,
    /// This node's limit for the database.
    limit_bytes: u64,
    usage: Arc<Usage>,
    /// All clients write in one session, so a retry after a change of the leader counts once.
    session: SharedSession,
}

fn main() -> Fallible<()> {
    let args = Args::parse();
    // Large statements need temporary files, and the root may be read-only.
    if env::var_os("SQLITE_TMPDIR").is_none_or(|dir| dir.is_empty()) {
        // SAFETY: the program has no other thread yet.
        unsafe { env::set_var("SQLITE_TMPDIR", &args.dir) };
    }
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(false)
        .init();
    let members = (1..).zip(&args.peers);
    let members = members.map(|(id, addr)| Member::voter(NodeId(id), addr));
    let database = Database::open(&args.dir)?;
    let (usage, volume) = (database.usage.clone(), rustix::fs::statvfs(&args.dir)?);
    let limit_bytes = match args.quota_mib {
        Some(mib) => u64::from(mib) << 20,
        None => volume.f_blocks.saturating_mul(volume.f_frsize) / QUOTA_DIVISOR,
    };
    let machine = Sessions::new(database, SessionLimits::default());
    let node = Node::builder(NodeId(args.id), args.dir.join("raft"), members.collect())
        .cluster("sqlite")
        .max_entry_bytes(2 * MAX_LINE as usize)
        .segment_bytes(1 << 20)
        .snapshot_every_bytes((u64::from(args.checkpoint_kib) << 10).min(limit_bytes / 2))
        .rejoin_with_empty_dir(args.rejoin)
        .start(machine)?;
    let server = Arc::new(Server {
        node: node.framed(),
        dir: args.dir,
        read_timeout: Duration::from_millis(args.read_timeout_ms),
        limit_bytes,
        usage,
        session: node.with_timeout(TIMEOUT).session(),
    });
    let (listener, accepting) = (TcpListener::bind(&args.listen)?, server.clone());
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = accepting.clone();
            thread::spawn(move || server.serve(&client));
        }
    });
    let recording = server.clone();
    thread::spawn(move || {
        while recording.record_limit().is_err() {
            thread::sleep(Duration::from_millis(100));
        }
    });
    let mut watch = node.watch();
    while block_on(watch.changed()).is_some() {}
    Ok(node.shutdown()?) // The node has stopped by itself, and this returns the reason.
}

impl Server {
    fn serve(&self, mut client: &TcpStream) -> io::Result<()> {
        let (mut requests, mut line) = (BufReader::new(client), Vec::new());
        while requests
            .by_ref()
            .take(MAX_LINE)
            .read_until(b'\n', &mut line)?
            > 0
        {
            let Some(request) = line.strip_suffix(b"\n") else {
                return writeln!(
                    client,
                    "error a request is a line of at most {MAX_LINE} bytes"
                );
            };
            let mut answer =
                (self.answer(request)).unwrap_or_else(|error| format!("error {error}").into());
            answer.retain(|byte| *byte != b'\n'); // The text of an error may have any value.
            answer.push(b'\n');
            client.write_all(&answer)?;
            line.clear();
        }
        Ok(())
    }

    fn record_limit(&self) -> Fallible<()> {
        self.node.until_caught_up()?.wait()?;
        if self.node.version_in_force() < quota::VERSION {
            return Err("a node is not upgraded yet".into());
        }
        let members = self.node.members();
        let limit = Header::Limit {
            node: self.node.status().id.0,
            bytes: self.limit_bytes,
            members: members.list.iter().map(|member| member.id.0).collect(),
        };
        self.node.propose(&without_session(&limit, ""))?.wait()?;
        Ok(())
    }

    /// Proposes a write with the bounds that the quota leaves it, as `quota.rs` describes.
    fn write(&self, sql: &str) -> Fallible<Vec<u8>> {
        let (session, begin) = (&self.session, Instant::now());
        let propose = |command: &[u8]| block_on(session.propose(command)).map(|it| it.bytes);
        if self.node.version_in_force() < quota::VERSION {
            return Ok(propose(sql.as_bytes())?);
        }
        let quota_bytes = self.usage.quota_bytes().min(self.limit_bytes);
        let mut small = self.usage.small_write(&self.dir, quota_bytes, sql);
        loop {
            let reply = match small.take() {
                Some(command) => propose(&command)?,
                None => {
                    let decision = self.try_write(quota_bytes, sql)?;
                    match Header::split(&decision) {
                        Some((header, _)) => propose(&header.with_sql(sql))?,
                        None => decision,
                    }
                }
            };
            if !reply.ends_with(OUT_OF_BOUNDS.as_bytes()) || begin.elapsed() > TIMEOUT {
                return Ok(reply);
            }
        }
    }

    /// The trial sees all earlier writes. Only the wait for those has a timeout.
    fn try_write(&self, quota_bytes: u64, sql: &str) -> Fallible<Vec<u8>> {
        block_on(self.session.read(b"SELECT 1", Consistency::Linearizable))?;
        let query = without_session(&Header::Trial { quota_bytes }, sql);
        let patient = self.node.with_timeout(Duration::MAX);
        match Answer::decode(&patient.read(&query, Consistency::Stale)?.wait()?.bytes) {
            Answer::Applied(decision) => Ok(decision.into()),
            other => Err(format!("the trial has the answer {other:?}: not applied").into()),
        }
    }

    fn answer(&self, request: &[u8]) -> Fallible<Vec<u8>> {
        let (node, request) = (&self.node, str::from_utf8(request)?.trim_end());
        match request.split_once(' ').unwrap_or((request, "")) {
            ("write", sql) => self.write(sql),
            ("read", sql) => {
                let guard = node.read_guard(Consistency::Linearizable)?.wait()?;
                database::read(&self.dir, guard, sql, self.read_timeout)
            }
            ("stale", sql) => {
                let guard = match node.try_read_guard() {
                    Some(guard) => guard,
                    None => node.read_guard(Consistency::Stale)?.wait()?,
                };
                database::read(&self.dir, guard, sql, self.read_timeout)
            }
            ("status", "") => {
                let status = node.status();
                let (first, applied, verified) = (status.first, status.applied, status.verified);
                Ok(format!("first {first} applied {applied} verified {verified}").into())
            }
            _ => Err("the requests are: write SQL, read SQL, stale SQL, status".into()),
        }
    }
}

/// A command or a query that `Sessions` passes on as it is.
fn without_session(header: &Header, sql: &str) -> Vec<u8> {
    let mut request = Vec::new();
    Request::Plain.encode(&mut request);
    request.extend(header.with_sql(sql));
    request
}
