//! Runs the SQL of clients, so that it has the same result on every node. Three rules see to that:
//!
//! 1. Each command has a transaction of its own. `INSERT OR ROLLBACK` ends a whole transaction.
//! 2. Foreign keys are checked here, so that no commit fails because of a command.
//! 3. A command cannot use what only this node has: its clock and time zone, random numbers, the
//!    state of its connection, and the layout of its file.
//!
//! Earlier versions of the commands stay for the logs that have such commands: each of their
//! replies is part of the digest. Version 0 has no dates, returned rows, migrations or limits, and
//! [`rules::VERSION`] says what versions 1 and 2 lack.

use std::collections::hash_map::{Entry, HashMap};
use std::error::Error;
use std::io::Write;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicPtr, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};
use std::{mem, thread};

use rusqlite::config::DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{Action, AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, ErrorCode, Statement, ffi};

use super::bounds::Bounds;
use super::database::Fallible;
use super::{clock, json, rules};

/// The prefix of the library's tables. Their content differs between the nodes.
const RESERVED: &str = "_ringraft_";

/// Functions that can read random numbers, the connection or the build.
const LOCAL_FUNCTIONS: &str = "random randomblob total_changes \
    sqlite_compileoption_get sqlite_compileoption_used sqlite_source_id sqlite_version";
const DATE_FUNCTIONS: &str = "current_date current_time current_timestamp date datetime julianday \
    strftime time timediff unixepoch";

/// The last inserted rowid at the start of a write. No row can have it.
const NO_ROWID: i64 = i64::MAX;

/// Ends an endless statement. Unlike a time, the steps of SQLite's virtual machine are the same on
/// every node. To copy a row takes about twenty.
pub(crate) const MAX_STEPS: i32 = if cfg!(test) { 5_000_000 } else { 1_000_000_000 };

/// SQLite recurses over views, triggers and generated columns that use each other, by up to one
/// level for each byte of their SQL. A level takes up to 672 bytes in a debug build for x86-64.
/// The unused part of a stack is only address space.
const MAX_SCHEMA_BYTES: usize = 1 << 20;
const STACK_BYTES: usize = 768 * MAX_SCHEMA_BYTES;
const SCHEMA_EXCEEDS: &str = "SELECT total(octet_length(sql)) > ? FROM sqlite_schema \
    WHERE type <> 'index' AND name NOT GLOB '_ringraft_*'";

/// Whether an index of a table holds results of expressions.
const HAS_COMPUTED_INDEX: &str = "SELECT 1 FROM pragma_index_list(?1) AS i, \
    pragma_index_xinfo(i.name) AS c LEFT JOIN pragma_table_xinfo(?1) AS t ON t.cid = c.cid \
    WHERE i.partial OR c.cid = -2 OR t.hidden = 2";

pub(crate) struct Executor {
    pub(crate) connection: Connection,
    /// The effective version of the commands.
    pub(crate) version: u16,
    /// A hash of all replies and written rows so far. It is stored with them, so it costs no scan.
    /// Of a deletion or a table `WITHOUT ROWID`, it covers only the number of rows.
    pub(crate) digest: u32,
    /// `Some` while the connection runs a client's statement, which [`rules`] restricts.
    effects: Arc<Mutex<Option<Effects>>>,
}

/// What the hooks have seen of a statement.
#[derive(Default)]
struct Effects {
    is_read: bool,
    /// Why the authorizer has denied the statement.
    refusal: Option<String>,
    pragma: Option<String>,
    /// The tables and ids of the written rows, in order.
    written: Vec<(String, RangeInclusive<i64>)>,
    dropped_table: Option<String>,
    /// Whether the foreign keys of the dropped table have actions in another table.
    drop_reaches_others: bool,
    altered_table: Option<String>,
    extends_schema: bool,
}

impl Effects {
    fn note(&mut self, action: AuthAction<'_>) {
        use AuthAction::*;
        match action {
            CreateTable { .. } | CreateView { .. } | CreateTrigger { .. } => {
                self.extends_schema = true;
            }
            AlterTable { table_name, .. } => {
                self.altered_table = Some(table_name.into());
                self.extends_schema = true;
            }
            Pragma { pragma_name, .. } => self.pragma = Some(pragma_name.into()),
            DropTable { table_name } => self.dropped_table = Some(table_name.into()),
            Insert { table_name } | Update { table_name, .. } | Delete { table_name } => {
                let is_other = |it: &str| it != table_name && !table_name.starts_with("sqlite_");
                self.drop_reaches_others |= self.dropped_table.as_deref().is_some_and(is_other);
            }
            _ => {}
        }
    }
}

impl Executor {
    pub(crate) fn new(connection: Connection, version: u16, digest: u32) -> Fallible<Self> {
        let refused = [
            LOCAL_FUNCTIONS,
            if version == 0 { DATE_FUNCTIONS } else { "" },
            if version < rules::VERSION {
                rules::WRITE_FUNCTIONS
            } else {
                ""
            },
        ];
        // The authorizer would miss a function in the `DEFAULT` of a column.
        for name in refused.into_iter().flat_map(str::split_whitespace) {
            connection.create_scalar_function(name, -1, FunctionFlags::SQLITE_UTF8, move |_| {
                let why = format!("{name}() may differ between the nodes: send a value instead");
                Err::<i64, _>(rusqlite::Error::UserFunctionError(why.into()))
            })?;
        }
        if version >= rules::VERSION {
            refuse_rowid_before_insert(&connection)?;
        }
        let effects = Arc::<Mutex<Option<Effects>>>::default();
        let [of_authorizer, of_updates] = [(); 2].map(|()| effects.clone());
        connection.authorizer(Some(move |context: AuthContext<'_>| {
            let Some(effects) = &mut *lock(&of_authorizer) else {
                return Authorization::Allow;
            };
            effects.note(context.action);
            let decision = if effects.is_read {
                rules::authorize_read(context.action)
            } else {
                rules::authorize(context.action, version)
            };
            decision.unwrap_or_else(|why| {
                effects.refusal.get_or_insert(why);
                Authorization::Deny
            })
        }));
        connection.update_hook(Some(move |action, _: &str, table: &str, row: i64| {
            if let Some(Effects { written, .. }) = &mut *lock(&of_updates)
                && action != Action::SQLITE_DELETE
            {
                match written.last_mut() {
                    Some((last, rows))
                        if last == table && rows.end().checked_add(1) == Some(row) =>
                    {
                        *rows = *rows.start()..=row;
                    }
                    _ => written.push((table.into(), row..=row)),
                }
            }
        }));
        let executor = Self {
            connection,
            version,
            digest,
            effects,
        };
        executor.limit_steps();
        Ok(executor)
    }

    fn limit_steps(&self) {
        let (version, effects) = (self.version, self.effects.clone());
        let interrupts = move || version > 0 && lock(&effects).is_some();
        (self.connection).progress_handler(MAX_STEPS, Some(interrupts));
    }

    /// Runs a command, and writes its reply. The transaction stays open if the command succeeds.
    /// An error is a failure of this node.
    pub(crate) fn apply(
        &mut self,
        sql: &[u8],
        bounds: Option<&Bounds>,
        time_us: u64,
        reply: &mut Vec<u8>,
    ) -> Fallible<()> {
        if !self.connection.is_autocommit() {
            return Err("the transaction of the last command is still open".into());
        }
        with_large_stack(|| {
            clock::LOG_TIME_US.set(Some(time_us));
            if let Err(error) = self.execute(sql, bounds, reply) {
                self.roll_back()?;
                let why = match code_of(&*error) {
                    Some(ErrorCode::DiskFull) if self.is_full_without_disk(sql, bounds)? => {
                        "an AUTOINCREMENT is exhausted: delete its row from sqlite_sequence".into()
                    }
                    _ if is_failure_of_node(&*error) => return Err(error),
                    _ => error.to_string(),
                };
                write!(reply, "refused {why}")?;
            }
            self.digest = crc32c::crc32c_append(self.digest, reply);
            Ok(())
        })
    }

    /// SQLite reports an exhausted `AUTOINCREMENT` as a full disk. A second run, which writes to no
    /// file, tells the two apart.
    fn is_full_without_disk(&mut self, sql: &[u8], bounds: Option<&Bounds>) -> Fallible<bool> {
        (self.connection).execute_batch("PRAGMA cache_spill = OFF; PRAGMA temp_store = MEMORY")?;
        let outcome = self.execute(sql, bounds, &mut Vec::new());
        self.roll_back()?;
        (self.connection).execute_batch("PRAGMA cache_spill = ON; PRAGMA temp_store = DEFAULT")?;
        Ok(outcome.is_err_and(|error| code_of(&*error) == Some(ErrorCode::DiskFull)))
    }

    /// SQLite may have rolled back already.
    fn roll_back(&self) -> Fallible<()> {
        if !self.connection.is_autocommit() {
            self.connection.execute_batch("ROLLBACK")?;
        }
        Ok(())
    }

    /// Runs the statements of a command in a new transaction, and writes the reply to a success.
    /// Returns the ticks that were counted against `bounds`.
    pub(crate) fn execute(
        &mut self,
        command: &[u8],
        bounds: Option<&Bounds>,
        reply: &mut Vec<u8>,
    ) -> Fallible<u64> {
        let sql = str::from_utf8(command)?;
        if sql.to_ascii_lowercase().contains(RESERVED) {
            return Err(format!("names with {RESERVED} are reserved").into());
        }
        if self.version > 0 {
            rules::refuse_nul(sql)?;
        }
        if self.version >= rules::VERSION {
            rules::refuse_open_comment(sql)?;
        }
        let migration = after_foreign_keys_off(sql).filter(|_| self.version > 0);
        (self.connection).set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, migration.is_none())?;
        self.connection.execute_batch("BEGIN")?;
        if self.version >= rules::VERSION {
            self.forget_last_statement()?;
        }
        let (before, mut digest) = (self.connection.total_changes(), self.digest);
        let mut statements = rusqlite::Batch::new(&self.connection, migration.unwrap_or(sql));
        let (mut returned, ticks) = (Vec::new(), Arc::default());
        let bounds = bounds.map(|bounds| (bounds, &ticks));
        while self.run_next(&mut statements, bounds, &mut returned, &mut digest)? {}
        if has_dangling_keys(&self.connection, migration.is_some())? {
            return Err("FOREIGN KEY constraint failed".into());
        }
        // The authorizer takes a trigger with the name `temp.x` for an ordinary one.
        let temporary = "SELECT 1 FROM temp.sqlite_schema";
        if self.connection.prepare_cached(temporary)?.exists([])? {
            return Err("temporary objects do not survive a restart".into());
        }
        self.digest = digest;
        write!(reply, "ok {}", self.connection.total_changes() - before)?;
        reply.write_all(&returned)?;
        Ok(ticks.load(Relaxed))
    }

    /// Resets `last_insert_rowid()` and `changes()`. Their values are not in the database, so they
    /// would differ on a node that has restarted, or restored a snapshot.
    fn forget_last_statement(&self) -> Fallible<()> {
        let change_nothing = "DELETE FROM _ringraft_changes WHERE false";
        self.connection
            .prepare_cached(change_nothing)?
            .execute([])?;
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_set_last_insert_rowid(self.connection.handle(), NO_ROWID) };
        Ok(())
    }

    /// Runs a statement, and hashes the rows that it has written. Returns false after the last one.
    fn run_next(
        &self,
        statements: &mut rusqlite::Batch<'_, '_>,
        bounds: Option<(&Bounds, &Arc<AtomicU64>)>,
        returned: &mut Vec<u8>,
        digest: &mut u32,
    ) -> Fallible<bool> {
        let (connection, before) = (&self.connection, self.connection.total_changes());
        let (statement, planned) = self.restricted(|| Ok(statements.next()?));
        let Some(mut statement) = statement? else {
            return Ok(false);
        };
        refuse_parameters(&statement)?;
        let returns_all_rows = self.version >= rules::VERSION;
        let pragma = planned.pragma.filter(|_| self.version >= rules::VERSION);
        // The rows of both have page numbers or addresses.
        let is_explain = statement.is_explain() != 0;
        if returns_all_rows && (is_explain || pragma.as_deref() == Some("quick_check")) {
            let what = if is_explain {
                "EXPLAIN"
            } else {
                "PRAGMA quick_check"
            };
            return Err(format!("{what} may differ between the nodes: send it as a read").into());
        }
        // A new column changes what a string "name" means in an index, which is then corrupt.
        let mut reindexed = None;
        if let Some(table) = planned.altered_table.filter(|_| self.version > 0)
            && connection.prepare(HAS_COMPUTED_INDEX)?.exists([&table])?
        {
            reindexed = Some(table);
        }
        let mut run = || {
            let may_have_returning = self.version > 0 && !statement.readonly() && !is_explain;
            let mut rows = statement.raw_query();
            if returns_all_rows || may_have_returning {
                returned.push(b' ');
                json::append(rows, returned)?;
                returned.truncate(returned.strip_suffix(b" []").unwrap_or(returned).len());
            } else {
                while rows.next()?.is_some() {}
            }
            Ok(())
        };
        let (outcome, effects) = self.restricted(|| match bounds {
            Some((bounds, ticks)) => {
                let outcome = bounds.enforce(connection, ticks, run);
                self.limit_steps();
                outcome
            }
            None => run(),
        });
        // This comes first, since a statement that fails after that rowid may fail by chance.
        if effects.written.iter().any(|it| *it.1.end() == i64::MAX) {
            return Err("after the highest rowid, SQLite would choose random ones".into());
        }
        outcome?;
        if pragma.as_deref() == Some("foreign_keys") {
            connection.set_db_config(SQLITE_DBCONFIG_ENABLE_FKEY, true)?;
        }
        // `changes` leaves out the rows that the actions of foreign keys have changed.
        let has_cascaded = connection.total_changes() - before > connection.changes();
        if self.version > 0 && planned.drop_reaches_others && has_cascaded {
            let why = "DROP TABLE would delete or change the rows that refer to the table: begin \
                the write with PRAGMA foreign_keys = OFF to rebuild it, or delete its rows first";
            return Err(why.into());
        }
        if self.version > 0
            && planned.extends_schema
            && connection.query_row(SCHEMA_EXCEEDS, [MAX_SCHEMA_BYTES], |row| row.get(0))?
        {
            let what = "the SQL of all tables, views and triggers";
            return Err(format!("{what} would exceed {MAX_SCHEMA_BYTES} bytes: drop some").into());
        }
        if let Some(table) = reindexed
            && connection.table_exists(None, table.as_str())?
        {
            connection.execute_batch(&format!("REINDEX main.{}", quoted(&table)))?;
        }
        let dropped = planned.dropped_table.filter(|_| self.version > 0);
        let is_kept = |(table, _): &(String, _)| dropped.as_ref() != Some(table);
        hash_rows(
            connection,
            effects.written.into_iter().filter(is_kept),
            digest,
        )?;
        Ok(true)
    }

    /// Runs a client's `SELECT` on the connection of the commands.
    pub(crate) fn query(&self, query: &[u8]) -> Fallible<Vec<u8>> {
        let run = || select(&self.connection, str::from_utf8(query)?);
        self.run_restricted(true, run).0
    }

    fn restricted<T>(&self, run: impl FnOnce() -> Fallible<T>) -> (Fallible<T>, Effects) {
        self.run_restricted(false, run)
    }

    fn run_restricted<T>(
        &self,
        is_read: bool,
        run: impl FnOnce() -> Fallible<T>,
    ) -> (Fallible<T>, Effects) {
        *lock(&self.effects) = Some(Effects {
            is_read,
            ..Effects::default()
        });
        let outcome = run();
        let mut effects = mem::take(&mut *lock(&self.effects)).unwrap_or_default();
        let names_cause = is_read || self.version >= rules::VERSION;
        let refusal = effects.refusal.take().filter(|_| names_cause);
        let outcome = outcome.map_err(|error| match (code_of(&*error), refusal) {
            (Some(ErrorCode::OperationInterrupted), _) => {
                format!("a statement takes more than {MAX_STEPS} steps: split its work").into()
            }
            (_, Some(why)) if !is_failure_of_node(&*error) => why.into(),
            _ if names_cause && error.to_string() == "local time unavailable" => {
                let what = "local time, which the modifiers 'localtime' and 'utc' need,";
                format!("{what} may differ between the nodes: send the offset instead").into()
            }
            _ => error,
        });
        (outcome, effects)
    }
}

/// Adds the present values of these rows to the digest.
fn hash_rows(
    connection: &Connection,
    written: impl Iterator<Item = (String, RangeInclusive<i64>)>,
    digest: &mut u32,
) -> Fallible<()> {
    // A trigger can alternate between tables, so each table keeps its statement.
    let mut statements = HashMap::new();
    for (table, rows) in written {
        let statement = match statements.entry(table) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let table = quoted(entry.key());
                let sql = format!("SELECT _rowid_, * FROM {table} WHERE _rowid_ = ?");
                entry.insert(connection.prepare(&sql)?)
            }
        };
        for row in rows {
            json::hash(statement.query([row])?, digest)?;
        }
    }
    Ok(())
}

/// Replaces `last_insert_rowid()`. A client that expects the rowid of its previous write would
/// otherwise store a wrong key.
fn refuse_rowid_before_insert(connection: &Connection) -> rusqlite::Result<()> {
    // SAFETY: only the function below uses the handle. The pointer type makes it `Send`.
    let handle = AtomicPtr::new(unsafe { connection.handle() });
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    connection.create_scalar_function("last_insert_rowid", 0, flags, move |_| {
        // SAFETY: the connection calls this function, so it is open.
        let rowid = unsafe { ffi::sqlite3_last_insert_rowid(handle.load(Relaxed)) };
        if rowid == NO_ROWID {
            let why = "last_insert_rowid() has no value, since this write has not inserted a row \
                with a rowid yet: send both statements as one write";
            return Err(rusqlite::Error::UserFunctionError(why.into()));
        }
        Ok(rowid)
    })
}

/// Returns the rows of a client's `SELECT` as JSON.
pub(crate) fn select(connection: &Connection, sql: &str) -> Fallible<Vec<u8>> {
    rules::refuse_nul(sql)?;
    rules::refuse_open_comment(sql)?;
    let (mut statement, mut rows) = (connection.prepare(sql)?, Vec::new());
    if !statement.readonly() {
        return Err("a read cannot write".into());
    }
    refuse_parameters(&statement)?;
    json::append(statement.raw_query(), &mut rows)?;
    Ok(rows)
}

pub(crate) fn with_large_stack<T: Send>(run: impl FnOnce() -> Fallible<T> + Send) -> Fallible<T> {
    let run = Mutex::new(Some(run));
    let run = || lock(&run).take().expect("one thread starts")();
    thread::scope(|scope| {
        let spawn = |bytes| {
            thread::Builder::new()
                .stack_size(bytes)
                .spawn_scoped(scope, run)
        };
        // A small machine refuses that much address space. Ordinary schemas need far less.
        let outcome = spawn(STACK_BYTES).or_else(|_| spawn(32 << 20))?.join();
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The rest of a command that begins with `PRAGMA foreign_keys = OFF`.
fn after_foreign_keys_off(sql: &str) -> Option<&str> {
    let (first, rest) = sql.split_once(';')?;
    let first = String::from_iter(first.split_whitespace()).to_ascii_lowercase();
    matches!(first.strip_prefix("pragmaforeign_keys=")?, "off" | "0").then_some(rest)
}

/// SQLite would take NULL for each.
fn refuse_parameters(statement: &Statement<'_>) -> Fallible<()> {
    if statement.parameter_count() > 0 {
        return Err("parameters such as ? have no values here: put the values into the SQL".into());
    }
    Ok(())
}

/// Whether an error comes from this node, such as its disk. Every node gets the other errors.
fn is_failure_of_node(error: &(dyn Error + 'static)) -> bool {
    use ErrorCode::*;
    !matches!(
        code_of(error),
        // `Unknown` is `SQLITE_ERROR`, such as a syntax error.
        None | Some(
            Unknown | ConstraintViolation | TypeMismatch | TooBig | AuthorizationForStatementDenied
        )
    )
}

pub(crate) fn code_of(error: &(dyn Error + 'static)) -> Option<ErrorCode> {
    error.downcast_ref::<rusqlite::Error>()?.sqlite_error_code()
}

/// Whether a row lacks its parent. SQLite counts such rows while foreign keys are on.
fn has_dangling_keys(connection: &Connection, were_off: bool) -> Fallible<bool> {
    if were_off {
        let check = connection.prepare("SELECT 1 FROM pragma_foreign_key_check");
        match check.and_then(|mut it| it.exists([])) {
            Ok(false) => {} // They may be on again, and the commit follows the count.
            Err(error) if is_failure_of_node(&error) => return Err(error.into()),
            // Or a key fits no index. Which one the error names may differ between the nodes.
            _ => return Ok(true),
        }
    }
    let (mut count, mut highest) = (0, 0);
    // SAFETY: the connection is open, and the call writes only the two numbers.
    let code = unsafe {
        let what = ffi::SQLITE_DBSTATUS_DEFERRED_FKS;
        ffi::sqlite3_db_status(connection.handle(), what, &mut count, &mut highest, 0)
    };
    assert_eq!(code, ffi::SQLITE_OK, "SQLite has this status since 3.8.0");
    Ok(count != 0)
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no hook panics")
}
