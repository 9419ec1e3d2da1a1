//! SQLite as a state machine. A command is SQL text, whose statements are applied atomically.
//!
//! Batches differ between nodes, so three rules keep the replicas equal:
//!
//! 1. Each command has a transaction of its own. `INSERT OR ROLLBACK` ends a whole transaction.
//! 2. `apply` checks deferred foreign keys, so that no commit fails because of a command.
//! 3. A command cannot use what only this node has: its clock, random numbers, the state of its
//!    connection, and the layout of its file.
//!
//! All nodes need the same release of SQLite. Clients are trusted: a command that never ends holds
//! up every node.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, mpsc};

use ringraft::machine::{
    Checkpoint, CheckpointFlush, DurableState, ReadGuard, Service, StateDigest,
};
use ringraft::{Batch, CapturedState, Index, StateMachine};
use rusqlite::backup::{Backup, StepResult};
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension, Statement, ffi};

const FILE: &str = "state.db";
/// Temporary copies of the database, for a snapshot and from one.
const OUTGOING: &str = "outgoing.db";
const INCOMING: &str = "incoming.db";

/// In WAL mode readers do not block a commit. With `NORMAL` a commit is not flushed, and a power
/// failure loses only the last transactions, which the node applies again.
const SETUP: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    PRAGMA journal_size_limit = 67108864;
    PRAGMA foreign_keys = ON;
    CREATE TABLE IF NOT EXISTS _ringraft_changes (last INTEGER PRIMARY KEY, bytes BLOB);
    CREATE TABLE IF NOT EXISTS _ringraft_state (name TEXT PRIMARY KEY, value) WITHOUT ROWID;";
/// The prefix of those tables. Their content differs between the nodes.
const RESERVED: &str = "_ringraft_";

/// Functions that can read the clock, random numbers, the connection or the build.
const LOCAL_FUNCTIONS: &str = "current_date current_time current_timestamp date datetime \
    julianday strftime time timediff unixepoch random randomblob changes last_insert_rowid \
    total_changes sqlite_compileoption_get sqlite_compileoption_used sqlite_source_id \
    sqlite_version";

/// The reason for which no row may have the id 2^63 - 1.
const HIGHEST_ROWID: &str = "after the highest rowid, SQLite would choose random ones";

/// The most bytes of a read's result.
const MAX_RESULT_BYTES: usize = 16 << 20;

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) struct Database {
    dir: PathBuf,
    connection: Connection,
    /// The connection runs a client's SQL, which [`authorize`] restricts.
    is_restricted: Arc<AtomicBool>,
    /// The table and id of each row that the connection has written.
    written: mpsc::Receiver<(String, i64)>,
    /// A hash of all replies and written rows so far. It is stored with them, so it costs no scan.
    /// Of a deletion or a table `WITHOUT ROWID`, it covers only the number of rows.
    digest: u32,
}

impl Database {
    /// Opens or creates the database in `dir`.
    pub(crate) fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        remove_database(&dir.join(OUTGOING))?;
        remove_database(&dir.join(INCOMING))?;
        Self::connect(dir).map_err(io::Error::other)
    }

    fn connect(dir: &Path) -> Fallible<Self> {
        let connection = Connection::open(dir.join(FILE))?;
        connection.execute_batch(SETUP)?;
        // The authorizer would miss a function in the `DEFAULT` of a column.
        for name in LOCAL_FUNCTIONS.split_whitespace() {
            connection.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, move |_| {
                let why = format!("{name}() may differ between the nodes: send a value instead");
                Err::<i64, _>(rusqlite::Error::UserFunctionError(why.into()))
            })?;
        }
        let is_restricted = Arc::new(AtomicBool::new(false));
        let restricts = is_restricted.clone();
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            if restricts.load(Relaxed) {
                authorize(context)
            } else {
                Authorization::Allow
            }
        }));
        let (sender, written) = mpsc::channel();
        connection.update_hook(Some(move |action, _: &str, table: &str, row| {
            if action != Action::SQLITE_DELETE && !table.starts_with(RESERVED) {
                let _ = sender.send((table.to_owned(), row));
            }
        }));
        Ok(Self {
            dir: dir.into(),
            digest: stored(&connection, "digest")?.unwrap_or(0),
            connection,
            is_restricted,
            written,
        })
    }

    /// Runs a command in a new transaction, which stays open if it succeeds. Returns the number of
    /// changed rows.
    fn execute(&mut self, command: &[u8]) -> Fallible<u64> {
        let sql = str::from_utf8(command)?;
        if sql.to_ascii_lowercase().contains(RESERVED) {
            return Err(format!("names with {RESERVED} are reserved").into());
        }
        self.connection.execute_batch("BEGIN")?;
        let (before, mut digest) = (self.connection.total_changes(), self.digest);
        let mut statements = rusqlite::Batch::new(&self.connection, sql);
        loop {
            let has_run = self.restricted(|| {
                let Some(mut statement) = statements.next()? else {
                    return Ok(false);
                };
                refuse_parameters(&statement)?;
                let mut rows = statement.raw_query();
                while rows.next()?.is_some() {}
                Ok(true)
            })?;
            if !has_run {
                break;
            }
            digest = self.hash_written_rows(digest)?;
        }
        if has_dangling_keys(&self.connection) {
            return Err("FOREIGN KEY constraint failed".into());
        }
        // The authorizer takes a trigger with the name `temp.x` for an ordinary one.
        if (self
            .connection
            .prepare_cached("SELECT 1 FROM temp.sqlite_schema")?)
        .exists([])?
        {
            return Err("temporary objects do not survive a restart".into());
        }
        self.digest = digest;
        Ok(self.connection.total_changes() - before)
    }

    fn restricted<T>(&self, run: impl FnOnce() -> Fallible<T>) -> Fallible<T> {
        self.is_restricted.store(true, Relaxed);
        let outcome = run();
        self.is_restricted.store(false, Relaxed);
        outcome
    }

    fn hash_written_rows(&self, mut digest: u32) -> Fallible<u32> {
        for (table, row) in self.written.try_iter() {
            if row == i64::MAX {
                return Err(HIGHEST_ROWID.into());
            }
            let table = table.replace('"', "\"\"");
            let sql = format!("SELECT _rowid_, * FROM \"{table}\" WHERE _rowid_ = {row}");
            digest = crc32c::crc32c_append(digest, &select(&self.connection, &sql, usize::MAX)?);
        }
        Ok(digest)
    }

    fn commit_changes(&self, index: Index, changes: &[u8]) -> Fallible<()> {
        if self.connection.is_autocommit() {
            self.connection.execute_batch("BEGIN")?;
        }
        let sql = "INSERT INTO _ringraft_changes VALUES (?, ?)";
        (self.connection.prepare_cached(sql)?).execute((index, changes))?;
        store(&self.connection, "digest", self.digest)?;
        Ok(self.connection.execute_batch("COMMIT")?)
    }

    /// `FULL` flushes this commit, and with it the earlier ones. It cannot be set in a transaction.
    fn commit_checkpoint(&self, checkpoint: &Checkpoint) -> Fallible<()> {
        let begin = "PRAGMA synchronous = FULL; BEGIN; DELETE FROM _ringraft_changes";
        self.connection.execute_batch(begin)?;
        store(&self.connection, "checkpoint", checkpoint.to_bytes())?;
        Ok((self.connection).execute_batch("COMMIT; PRAGMA synchronous = NORMAL")?)
    }
}

impl StateMachine for Database {
    /// Replies `ok ROWS`, or `refused WHY` if the command has changed nothing.
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            let mut outcome = self.execute(entry.command);
            // A statement that fails after that rowid may fail by chance, or with `SQLITE_FULL`.
            if self.written.try_iter().map(|(_, row)| row).max() == Some(i64::MAX) {
                outcome = Err(HIGHEST_ROWID.into());
            }
            match outcome {
                Ok(rows) => write!(reply, "ok {rows}")?,
                Err(error) if is_failure_of_node(&*error) => return Err(io::Error::other(error)),
                Err(error) => {
                    write!(reply, "refused {error}")?;
                    // SQLite may have rolled back already.
                    if !self.connection.is_autocommit() {
                        (self.connection.execute_batch("ROLLBACK")).map_err(io::Error::other)?;
                    }
                }
            }
            self.digest = crc32c::crc32c_append(self.digest, reply);
            batch.end_here(); // `save_changes` commits before the next command.
        }
        Ok(())
    }

    /// For short reads only, since commands wait meanwhile. Others use [`read`].
    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        let rows =
            self.restricted(|| select(&self.connection, str::from_utf8(query)?, MAX_RESULT_BYTES));
        reply.extend(rows.unwrap_or_else(|error| format!("error {error}").into()));
    }

    fn digest(&self) -> io::Result<StateDigest> {
        let (version, value) = (1, self.digest.into());
        Ok(StateDigest { version, value })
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
    /// first, to make room: a start that finds none restores the snapshot again.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let (path, incoming) = (self.dir.join(FILE), self.dir.join(INCOMING));
        self.connection = Connection::open_in_memory().map_err(io::Error::other)?;
        remove_database(&path)?;
        let mut file = File::create(&incoming)?;
        io::copy(from, &mut file)?;
        file.sync_all()?;
        drop(file); // Closing it later would release the POSIX locks of the connection.
        fs::rename(&incoming, &path)?;
        File::open(&self.dir)?.sync_all()?;
        *self = Self::connect(&self.dir).map_err(io::Error::other)?;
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
        let statement = self
            .connection
            .prepare("SELECT bytes FROM _ringraft_changes");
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
            stored(&self.connection, "checkpoint").map_err(io::Error::other)?;
        bytes.as_deref().map(Checkpoint::from_bytes).transpose()
    }
}

/// Runs a `SELECT` on this thread, beside the commands, and returns its rows as JSON. It gives up
/// if the node has to restore a snapshot.
pub(crate) fn read(dir: &Path, guard: ReadGuard, sql: &str) -> Fallible<Vec<u8>> {
    let guard = Arc::new(guard); // Outlives the connection.
    let (reader, asked) = (open_reader(dir)?, guard.clone());
    reader.authorizer(Some(authorize));
    reader.progress_handler(10_000, Some(move || asked.blocks_restore()));
    select(&reader, sql, MAX_RESULT_BYTES)
}

fn open_reader(dir: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(dir.join(FILE), OpenFlags::SQLITE_OPEN_READ_ONLY)
}

fn select(connection: &Connection, sql: &str, max_bytes: usize) -> Fallible<Vec<u8>> {
    let mut statement = connection.prepare(sql)?;
    if !statement.readonly() {
        return Err("a read cannot write".into());
    }
    refuse_parameters(&statement)?;
    let (columns, mut json) = (statement.column_count(), b"[".to_vec());
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next()? {
        let values = (0..columns).map(|at| match row.get_ref_unwrap(at) {
            ValueRef::Null => serde_json::Value::Null,
            ValueRef::Integer(number) => number.into(),
            // JSON has no infinity.
            ValueRef::Real(number) if number.is_infinite() => number.to_string().into(),
            ValueRef::Real(number) => number.into(),
            ValueRef::Text(text) => String::from_utf8_lossy(text).into(),
            ValueRef::Blob(bytes) => bytes.into(),
        });
        if json.len() > 1 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, &Vec::from_iter(values))?;
        if json.len() > max_bytes {
            return Err(format!("the result has more than {max_bytes} bytes").into());
        }
    }
    json.push(b']');
    Ok(json)
}

/// SQLite would take NULL for each.
fn refuse_parameters(statement: &Statement<'_>) -> Fallible<()> {
    if statement.parameter_count() > 0 {
        return Err("parameters such as ? have no values here: put the values into the SQL".into());
    }
    Ok(())
}

/// Allows data and schema. Transactions, pragmas, other databases and temporary objects would
/// change the connection. Page numbers differ between the nodes, and an exhausted sequence would
/// look like a full disk.
fn authorize(context: AuthContext<'_>) -> Authorization {
    use AuthAction::*;
    match context.action {
        Read { table_name, .. } if table_name.eq_ignore_ascii_case("dbstat") => Authorization::Deny,
        Read {
            table_name: "sqlite_master",
            column_name: "rootpage",
        } => Authorization::Ignore,
        Insert {
            table_name: "sqlite_sequence",
        }
        | Update {
            table_name: "sqlite_sequence",
            column_name: "seq",
        } => Authorization::Deny,
        Select | Recursive | Read { .. } | Function { .. } => Authorization::Allow,
        Insert { .. } | Update { .. } | Delete { .. } => Authorization::Allow,
        CreateTable { .. } | AlterTable { .. } | DropTable { .. } => Authorization::Allow,
        CreateIndex { .. } | Reindex { .. } | DropIndex { .. } => Authorization::Allow,
        CreateView { .. } | DropView { .. } => Authorization::Allow,
        CreateTrigger { .. } | DropTrigger { .. } => Authorization::Allow,
        _ => Authorization::Deny,
    }
}

/// Whether an error comes from this node, such as its disk. Every node gets the other errors.
fn is_failure_of_node(error: &(dyn Error + 'static)) -> bool {
    use ErrorCode::*;
    let code = error
        .downcast_ref()
        .and_then(rusqlite::Error::sqlite_error_code);
    !matches!(
        code,
        // `Unknown` is `SQLITE_ERROR`, such as a syntax error.
        None | Some(
            Unknown | ConstraintViolation | TypeMismatch | TooBig | AuthorizationForStatementDenied
        )
    )
}

/// Whether the commit would fail because of a deferred foreign key.
fn has_dangling_keys(connection: &Connection) -> bool {
    let (mut count, mut highest) = (0, 0);
    // SAFETY: the connection is open, and the call writes only the two numbers.
    let code = unsafe {
        let what = ffi::SQLITE_DBSTATUS_DEFERRED_FKS;
        ffi::sqlite3_db_status(connection.handle(), what, &mut count, &mut highest, 0)
    };
    assert_eq!(code, ffi::SQLITE_OK, "SQLite has this status since 3.8.0");
    count != 0
}

fn store(connection: &Connection, name: &str, value: impl rusqlite::ToSql) -> rusqlite::Result<()> {
    let sql = "INSERT OR REPLACE INTO _ringraft_state VALUES (?, ?)";
    connection
        .prepare_cached(sql)?
        .execute((name, value))
        .map(drop)
}

fn stored<T: rusqlite::types::FromSql>(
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
    let mut copy = Connection::open(path)?;
    copy.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF")?;
    let step = Backup::new(&reader, &mut copy)?.step(-1)?;
    if step != StepResult::Done {
        return Err(format!("the copy of the database is incomplete: {step:?}").into());
    }
    Ok(copy.close().map_err(|(_, error)| error)?)
}

/// Removes a database, and then its write-ahead log. SQLite discards a log without a database.
fn remove_database(path: &Path) -> io::Result<()> {
    for extension in ["db", "db-wal", "db-shm"] {
        match fs::remove_file(path.with_extension(extension)) {
            Ok(()) => File::open(path.with_file_name("."))?.sync_all()?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
