//! SQLite as a state machine: its transactions, checkpoints, snapshots and reads. A command is SQL
//! text, whose statements `executor.rs` applies atomically.
//!
//! SQLite needs these settings:
//!
//! - `journal_mode = WAL`, or a reader makes a commit fail.
//! - `synchronous = NORMAL` is enough for a batch, but a checkpoint and a restore need `FULL`. The
//!   setting cannot change within a transaction, so it precedes their `BEGIN`.
//! - A snapshot begins a transaction on a second connection and reads a row, because `BEGIN` alone
//!   fixes no view.
//! - Large statements need temporary files, so `main.rs` sets `SQLITE_TMPDIR`.
//! - A write that fills the volume in `apply` stops every node, again at each start. Pages and free
//!   space differ between the nodes, so `quota.rs` measures a large write before it is proposed,
//!   and puts the bounds into the command.

use std::error::Error;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use ringraft::machine::{
    Checkpoint, CheckpointFlush, DurableState, ReadGuard, Service, StateDigest,
};
use ringraft::{Batch, CapturedState, Index, StateMachine};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::hooks::{AuthContext, Authorization};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension};

use super::bounds::Space;
use super::executor::{Executor, code_of, select, with_large_stack};
use super::quota::{self, Header, Usage};
use super::{clock, rules};

const FILE: &str = "state.db";
/// Temporary copies of the database, for a snapshot and from one.
const OUTGOING: &str = "outgoing.db";
const INCOMING: &str = "incoming.db";
/// The files of a database: itself, its write-ahead log, and the index of that log.
const EXTENSIONS: [&str; 3] = ["db", "db-wal", "db-shm"];

/// In WAL mode readers do not block a commit. With `NORMAL` a commit is not flushed, and a power
/// failure loses only the last transactions, which the node applies again.
const SETUP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA journal_size_limit = 67108864;
    CREATE TABLE IF NOT EXISTS _ringraft_changes (last INTEGER PRIMARY KEY, bytes BLOB);
    CREATE TABLE IF NOT EXISTS _ringraft_state (name TEXT PRIMARY KEY, value) WITHOUT ROWID;";

/// The newest version of the commands.
const VERSION: u16 = rules::VERSION;

pub(crate) type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) struct Database {
    dir: PathBuf,
    executor: Executor,
    pub(crate) usage: Arc<Usage>,
}

impl Database {
    /// Opens or creates the database in `dir`.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        if !dir.join(FILE).try_exists()? {
            create_private(&dir.join(FILE))?;
        }
        for extension in EXTENSIONS {
            // An existing file may be open to others. It may also be missing, or not ours.
            let path = dir.join(FILE).with_extension(extension);
            let _ = fs::set_permissions(path, Permissions::from_mode(0o600));
        }
        remove_database(&dir.join(OUTGOING))?;
        remove_database(&dir.join(INCOMING))?;
        Self::connect(dir, 0, Arc::default()).map_err(io::Error::other)
    }

    fn connect(dir: &Path, min_version: u16, usage: Arc<Usage>) -> Fallible<Self> {
        let executor = open_executor(dir, min_version)?;
        usage.load(&executor.connection)?;
        Ok(Self {
            dir: dir.into(),
            executor,
            usage,
        })
    }

    /// No command runs beside a query, so the trial's connection can write.
    fn try_write(&self, quota_bytes: u64, sql: &[u8]) -> Fallible<Header> {
        let (dir, usage) = (&self.dir, &self.usage);
        with_large_stack(|| quota::try_write(open_executor(dir, 0)?, usage, dir, quota_bytes, sql))
    }

    fn commit_changes(&self, index: Index, changes: &[u8]) -> Fallible<()> {
        let connection = &self.executor.connection;
        if connection.is_autocommit() {
            connection.execute_batch("BEGIN")?;
        }
        let sql = "INSERT INTO _ringraft_changes VALUES (?, ?)";
        connection.prepare_cached(sql)?.execute((index, changes))?;
        store(connection, "digest", self.executor.digest)?;
        connection.execute_batch("COMMIT")?;
        self.usage.note_commit(connection, changes.len() as u64)
    }

    /// `FULL` flushes this commit, and with it the earlier ones. It cannot be set in a transaction.
    fn commit_checkpoint(&self, checkpoint: &Checkpoint) -> Fallible<()> {
        let connection = &self.executor.connection;
        let begin = "PRAGMA synchronous = FULL; BEGIN; DELETE FROM _ringraft_changes";
        connection.execute_batch(begin)?;
        store(connection, "checkpoint", checkpoint.to_bytes())?;
        connection.execute_batch("COMMIT; PRAGMA synchronous = NORMAL")?;
        self.usage.load(connection)
    }
}

impl StateMachine for Database {
    /// Replies `ok COUNT` and any returned rows, or `refused WHY` if nothing has changed.
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            let (executor, usage) = (&mut self.executor, &self.usage);
            let applied = quota::apply(executor, usage, entry.command, entry.time_us, reply);
            applied.map_err(io::Error::other)?;
            batch.end_here(); // `save_changes` commits before the next command.
        }
        Ok(())
    }

    /// For trials and short reads of your own, since commands wait meanwhile. Clients use [`read`].
    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        if let Some((Header::Trial { quota_bytes }, sql)) = Header::split(query) {
            return reply.extend(match self.try_write(quota_bytes, sql) {
                Ok(header) => header.with_sql(""),
                Err(error) => format!("refused {error}").into(),
            });
        }
        let rows = self.executor.query(query);
        reply.extend(rows.unwrap_or_else(|error| format!("error {error}").into()));
    }

    fn digest(&self) -> io::Result<StateDigest> {
        let (version, value) = (1, self.executor.digest.into());
        Ok(StateDigest { version, value })
    }

    fn housekeeping(&self) -> Vec<Vec<u8>> {
        vec![quota::LIMIT_PREFIX.into()]
    }

    fn newest_version(&self) -> u16 {
        VERSION
    }

    fn version_in_force(&self) -> u16 {
        self.executor.version
    }

    /// Only a new connection has the functions back that the earlier version has replaced.
    fn upgrade(&mut self, to: u16, _: Index) -> io::Result<()> {
        *self = Self::connect(&self.dir, to, self.usage.clone()).map_err(io::Error::other)?;
        let connection = &self.executor.connection;
        let stored =
            (connection.execute_batch("BEGIN")).and_then(|()| store(connection, "version", to));
        stored.map_err(io::Error::other)
    }

    /// A second connection keeps the present state, and copies it while commands go on. The copy is
    /// the database file, with the checkpoint that was saved just before.
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let reader = open_reader(&self.dir).map_err(io::Error::other)?;
        // `BEGIN` alone fixes no view.
        let begin = "BEGIN; SELECT 1 FROM _ringraft_state WHERE name = ''";
        reader.execute_batch(begin).map_err(io::Error::other)?;
        let path = self.dir.join(OUTGOING);
        Ok(Box::new(move |to| {
            to.flush()?; // Fails if the node wants no bytes, which saves the copy.
            let copied = copy_database(reader, &path).map_err(io::Error::other);
            let sent = copied.and_then(|()| io::copy(&mut File::open(&path)?, to));
            sent.and(remove_database(&path))
        }))
    }

    /// Replaces the file. No reader has it open, because each holds a guard. The old file goes
    /// first, to free space: a start that finds none restores the snapshot again.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let (path, incoming) = (self.dir.join(FILE), self.dir.join(INCOMING));
        self.executor.connection = Connection::open_in_memory().map_err(io::Error::other)?;
        remove_database(&path)?;
        let mut file = create_private(&incoming)?;
        io::copy(from, &mut file)?;
        file.sync_all()?;
        drop(file); // Closing it later would release the POSIX locks of the connection.
        fs::rename(&incoming, &path)?;
        File::open(&self.dir)?.sync_all()?;
        *self = Self::connect(&self.dir, 0, self.usage.clone()).map_err(io::Error::other)?;
        Ok(())
    }

    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        Some(self)
    }

    fn service(&self) -> Service {
        Service {
            name: "sqlite",
            version: 1,
        }
    }
}

impl DurableState for Database {
    fn save_changes(&mut self, index: Index, changes: &[u8]) -> io::Result<()> {
        self.commit_changes(index, changes)
            .map_err(io::Error::other)
    }

    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        let statement = (self.executor.connection).prepare("SELECT bytes FROM _ringraft_changes");
        let all = statement.and_then(|mut it| it.query_map([], |row| row.get(0))?.collect());
        all.map(Some).map_err(io::Error::other)
    }

    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>> {
        self.commit_checkpoint(&checkpoint)
            .map_err(io::Error::other)?;
        Ok(None)
    }

    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>> {
        let bytes: Option<Vec<u8>> =
            stored(&self.executor.connection, "checkpoint").map_err(io::Error::other)?;
        bytes.as_deref().map(Checkpoint::from_bytes).transpose()
    }
}

/// Runs a `SELECT` beside the commands, and returns its rows as JSON. It gives up if the node has
/// to restore a snapshot, if its temporary files fill the volume, and after `limit`: the
/// write-ahead log grows for as long as a read lasts.
pub(crate) fn read(dir: &Path, guard: ReadGuard, sql: &str, limit: Duration) -> Fallible<Vec<u8>> {
    let (guard, begin) = (Arc::new(guard), Instant::now()); // The guard outlives the connection.
    let (reader, asked) = (open_reader(dir)?, guard.clone());
    let refusal = Arc::new(OnceLock::new());
    let noted = refusal.clone();
    reader.authorizer(Some(move |context: AuthContext<'_>| {
        rules::authorize_read(context.action).unwrap_or_else(|why| {
            noted.get_or_init(|| why);
            Authorization::Deny
        })
    }));
    let space = Space::new(dir, u64::MAX)?;
    let gives_up = move || asked.blocks_restore() || begin.elapsed() > limit || space.is_used_up();
    reader.progress_handler(1000, Some(gives_up));
    with_large_stack(move || select(&reader, sql)).map_err(|error| match code_of(&*error) {
        Some(ErrorCode::OperationInterrupted) if begin.elapsed() > limit => {
            format!("the read takes more than {limit:?}: raise --read-timeout-ms").into()
        }
        Some(ErrorCode::OperationInterrupted) if !guard.blocks_restore() => {
            "the read needs more than half of the free space: read fewer rows".into()
        }
        _ => refusal.get().map_or(error, |why| why.as_str().into()),
    })
}

fn open_executor(dir: &Path, min_version: u16) -> Fallible<Executor> {
    let flags = OpenFlags::default();
    let connection = Connection::open_with_flags_and_vfs(dir.join(FILE), flags, clock::vfs())?;
    connection.execute_batch(SETUP)?;
    let version = stored(&connection, "version")?.unwrap_or(0);
    let digest = stored(&connection, "digest")?.unwrap_or(0);
    Executor::new(connection, version.max(min_version), digest)
}

fn open_reader(dir: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(dir.join(FILE), OpenFlags::SQLITE_OPEN_READ_ONLY)
}

pub(crate) fn store(
    connection: &Connection,
    name: &str,
    value: impl rusqlite::ToSql,
) -> rusqlite::Result<()> {
    let sql = "INSERT OR REPLACE INTO _ringraft_state VALUES (?, ?)";
    connection
        .prepare_cached(sql)?
        .execute((name, value))
        .map(drop)
}

pub(crate) fn stored<T: rusqlite::types::FromSql>(
    connection: &Connection,
    name: &str,
) -> rusqlite::Result<Option<T>> {
    let sql = "SELECT value FROM _ringraft_state WHERE name = ?";
    connection
        .query_row(sql, [name], |row| row.get(0))
        .optional()
}

/// Copies the pages as the open transaction of `reader` sees them. `VACUUM INTO` cannot run in a
/// transaction, and may change rowids.
fn copy_database(reader: Connection, path: &Path) -> Fallible<()> {
    create_private(path)?;
    let mut copy = Connection::open(path)?;
    copy.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
    let step = Backup::new(&reader, &mut copy)?.step(-1)?;
    if step != StepResult::Done {
        return Err(format!("the copy of the database is incomplete: {step:?}").into());
    }
    Ok(copy.close().map_err(|(_, error)| error)?)
}

/// Creates a file that only its owner can read. SQLite gives a database's other files its mode.
fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true);
    options.mode(0o600).open(path)
}

/// Removes a database, and then its write-ahead log. SQLite discards a log without a database.
fn remove_database(path: &Path) -> io::Result<()> {
    for extension in EXTENSIONS {
        match fs::remove_file(path.with_extension(extension)) {
            Ok(()) => File::open(path.with_file_name("."))?.sync_all()?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
