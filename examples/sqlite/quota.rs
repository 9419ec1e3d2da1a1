//! The *quota*: the size beyond which the database does not grow. Each node records a limit in the
//! log, and the quota is the lowest one.
//!
//! Pages and free space differ between the nodes, so `apply` looks at neither. The node that
//! proposes a write does, and puts [bounds](super::bounds) into the command:
//!
//! 1. A write is first proposed as a *small* one, whose bounds are too tight to fill the space that
//!    the quota leaves. Nearly all writes end here.
//! 2. A write that exceeds them, or finds no free space, gets a *trial*: this node alone runs it,
//!    and rolls it back. If it needs too much space, it is refused, and never reaches the log.
//! 3. Otherwise it is proposed with the work and the growth that the trial has measured.
//!
//! A command without a [`Header`] has no bounds, as in the logs from before version 2.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use rusqlite::{Connection, ErrorCode};
use serde::{Deserialize, Serialize};

use super::bounds::{Bounds, OUT_OF_BOUNDS, STEPS_PER_TICK, Space, free_bytes};
use super::database::{Fallible, store, stored};
use super::executor::{Executor, code_of};

/// The first version of the commands that has headers.
pub(crate) const VERSION: u16 = 2;
/// Stands before and after a header. No text has this byte.
const MARK: u8 = 0xff;
/// The start of a [`Header::Limit`].
pub(crate) const LIMIT_PREFIX: &[u8] = b"\xff{\"Limit\"";
/// The longest row of a small write: any request fits.
const SMALL_ROW_BYTES: u64 = 128 << 10;
/// The most work of a small write: about a thousand rows.
const SMALL_TICKS: u64 = 200;
/// Other files change the free space too, so a trial may always use this much.
const MIN_TRIAL_BYTES: u64 = 16 << 20;

/// The part of a command or a query that comes before its SQL.
#[derive(Serialize, Deserialize)]
pub(crate) enum Header {
    /// Records the limit of a node, and forgets those of former members.
    Limit {
        node: u32,
        bytes: u64,
        members: Vec<u32>,
    },
    /// A write without a trial.
    Small { ticks: u64 },
    /// A query. Its answer is a refusal, or the header `Tried`.
    Trial { quota_bytes: u64 },
    /// A write after its trial. Concurrent trials see the same space, so the state sums the
    /// `growth` of all such writes, in bytes. With this write, the sum must not exceed `max_sum`.
    Tried {
        ticks: u64,
        growth: u64,
        max_sum: u64,
    },
}

impl Header {
    pub(crate) fn with_sql(&self, sql: &str) -> Vec<u8> {
        let json = serde_json::to_vec(self).expect("it has only numbers");
        [&[MARK], &json[..], &[MARK], sql.as_bytes()].concat()
    }

    /// Splits the bytes into a header and SQL. `None`: they have no header.
    pub(crate) fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut parts = bytes.strip_prefix(&[MARK])?.splitn(2, |byte| *byte == MARK);
        Some((serde_json::from_slice(parts.next()?).ok()?, parts.next()?))
    }
}

/// What the state machine publishes for the threads that propose. No command depends on it.
#[derive(Default)]
pub(crate) struct Usage {
    /// The pages in use, and the library's part of them, which the next checkpoint frees.
    page_bytes: AtomicU64,
    changes_bytes: AtomicU64,
    quota_bytes: AtomicU64,
    schema_has_printf: AtomicBool,
}

impl Usage {
    /// The lowest recorded limit.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.quota_bytes.load(Relaxed)
    }

    /// The command for a write without a trial, if there is space for one.
    pub(crate) fn small_write(&self, dir: &Path, quota_bytes: u64, sql: &str) -> Option<Vec<u8>> {
        // To write a row takes several steps, which leaves a margin for concurrent writes.
        let ticks = self.free_space(dir, quota_bytes).ok()? / SMALL_ROW_BYTES / STEPS_PER_TICK;
        let ticks = ticks.min(SMALL_TICKS);
        let is_safe = !self.schema_has_printf.load(Relaxed) && !may_call_printf(sql);
        (ticks > 0 && is_safe).then(|| Header::Small { ticks }.with_sql(sql))
    }

    fn used_bytes(&self) -> u64 {
        (self.page_bytes.load(Relaxed)).saturating_sub(self.changes_bytes.load(Relaxed))
    }

    /// By how many bytes the database may grow. Other programs may have filled the volume.
    fn free_space(&self, dir: &Path, quota_bytes: u64) -> io::Result<u64> {
        let free_space = quota_bytes.saturating_sub(self.used_bytes());
        Ok(free_space.min(free_bytes(dir)? / 4))
    }

    /// Reads all figures from a new connection, or after a checkpoint.
    pub(crate) fn load(&self, connection: &Connection) -> Fallible<()> {
        let sql = "SELECT coalesce(sum(length(bytes)), 0) FROM _ringraft_changes";
        let changes_bytes = connection.query_row(sql, [], |row| row.get(0))?;
        self.changes_bytes.store(changes_bytes, Relaxed);
        self.note_commit(connection, 0)?;
        self.load_settings(connection)
    }

    pub(crate) fn note_commit(&self, connection: &Connection, changes_bytes: u64) -> Fallible<()> {
        self.changes_bytes.fetch_add(changes_bytes, Relaxed);
        self.page_bytes.store(page_bytes(connection)?, Relaxed);
        Ok(())
    }

    fn load_settings(&self, connection: &Connection) -> Fallible<()> {
        let lowest = limits(connection)?.into_values().min();
        self.quota_bytes.store(lowest.unwrap_or(u64::MAX), Relaxed);
        let sql = "SELECT CAST(group_concat(sql) AS BLOB) FROM sqlite_schema";
        let schema: Vec<u8> = connection.query_row(sql, [], |row| row.get(0))?;
        let has_printf = may_call_printf(&String::from_utf8_lossy(&schema));
        self.schema_has_printf.store(has_printf, Relaxed);
        Ok(())
    }
}

/// Applies a command, with or without a header. Leaves its transaction open, like the executor.
pub(crate) fn apply(
    executor: &mut Executor,
    usage: &Usage,
    command: &[u8],
    time_us: u64,
    reply: &mut Vec<u8>,
) -> Fallible<()> {
    let bounds = |max_ticks, max_length| Bounds {
        max_ticks,
        max_length,
        space: None,
    };
    match Header::split(command).filter(|_| executor.version >= VERSION) {
        None | Some((Header::Trial { .. }, _)) => {
            return executor.apply(command, None, time_us, reply);
        }
        Some((Header::Small { ticks }, sql)) => {
            let bounds = bounds(ticks, Some(SMALL_ROW_BYTES as i32));
            return executor.apply(sql, Some(&bounds), time_us, reply);
        }
        Some((
            Header::Tried {
                ticks,
                growth,
                max_sum,
            },
            sql,
        )) => {
            let sum = sum_of_growth(&executor.connection)?.saturating_add(growth);
            if growth > 0 && sum > max_sum {
                return Ok(write!(reply, "refused {OUT_OF_BOUNDS}")?);
            }
            executor.apply(sql, Some(&bounds(ticks, None)), time_us, reply)?;
            if !executor.connection.is_autocommit() {
                store(&executor.connection, "growth", sum.to_le_bytes())?;
            }
        }
        Some((
            Header::Limit {
                node,
                bytes,
                members,
            },
            _,
        )) => {
            let mut limits = limits(&executor.connection)?;
            limits.retain(|node, _| members.contains(node));
            limits.insert(node, bytes);
            executor.connection.execute_batch("BEGIN")?;
            let json = serde_json::to_string(&limits)?;
            store(&executor.connection, "limits", json)?;
        }
    }
    usage.load_settings(&executor.connection)
}

/// Runs a write on a connection of its own, which is then closed without a commit.
pub(crate) fn try_write(
    mut executor: Executor,
    usage: &Usage,
    dir: &Path,
    quota_bytes: u64,
    sql: &[u8],
) -> Fallible<Header> {
    let (used, free_space) = (usage.used_bytes(), usage.free_space(dir, quota_bytes)?);
    let before = page_bytes(&executor.connection)?;
    // A migration copies a table before it drops the old one, and may need temporary files too.
    let copy_bytes = quota_bytes.max(used).max(MIN_TRIAL_BYTES / 2);
    let max_pages = before.saturating_add(copy_bytes) / pragma(&executor.connection, "page_size")?;
    let max_pages = max_pages.min(u32::MAX.into());
    (executor.connection).pragma_update(None, "max_page_count", max_pages)?;
    let bounds = Bounds {
        max_ticks: u64::MAX / 2,
        max_length: None,
        space: Some(Space::new(dir, copy_bytes.saturating_mul(2))?),
    };
    let no_space = format!(
        "the write needs too much space: the database has {used} bytes of its quota of \
         {quota_bytes}, and room for {free_space} more. Delete rows, split the write, or restart the \
         nodes with more space or a higher --quota-mib"
    );
    let ticks = match executor.execute(sql, Some(&bounds), &mut Vec::new()) {
        Err(error) if error.to_string() == OUT_OF_BOUNDS => return Err(no_space.into()),
        Err(error) if code_of(&*error) == Some(ErrorCode::DiskFull) => return Err(no_space.into()),
        outcome => outcome?,
    };
    let growth = page_bytes(&executor.connection)?.saturating_sub(before);
    if growth > free_space {
        return Err(no_space.into());
    }
    Ok(Header::Tried {
        // Other writes may come first. If they make this one much larger, it needs another trial.
        ticks: ticks + ticks / 4 + 10,
        growth,
        max_sum: sum_of_growth(&executor.connection)?.saturating_add(free_space),
    })
}

/// Beyond the length of a small write's rows, these two functions return NULL instead of failing.
fn may_call_printf(sql: &str) -> bool {
    let sql = String::from_iter(sql.split_whitespace()).to_ascii_lowercase();
    sql.contains("printf") || sql.contains("format(")
}

fn limits(connection: &Connection) -> Fallible<BTreeMap<u32, u64>> {
    let json: Option<String> = stored(connection, "limits")?;
    Ok(serde_json::from_str(json.as_deref().unwrap_or("{}"))?)
}

fn sum_of_growth(connection: &Connection) -> Fallible<u64> {
    Ok(stored(connection, "growth")?.map_or(0, u64::from_le_bytes))
}

fn page_bytes(connection: &Connection) -> Fallible<u64> {
    let pages = pragma(connection, "page_count")? - pragma(connection, "freelist_count")?;
    Ok(pages * pragma(connection, "page_size")?)
}

fn pragma(connection: &Connection, name: &str) -> rusqlite::Result<u64> {
    connection.pragma_query_value(None, name, |row| row.get(0))
}
