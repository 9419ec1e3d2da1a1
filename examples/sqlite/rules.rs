//! Which SQL a client may send, and the reason for each refusal.

use std::fmt::Display;

use rusqlite::ffi;
use rusqlite::hooks::{AuthAction, Authorization, TransactionOperation};

/// The first version of the commands that names the cause of each refusal, drops no part of a
/// write, and has `last_insert_rowid()` and `changes()`.
pub(crate) const VERSION: u16 = 3;

/// Functions that read what the earlier statements of a write have done.
pub(crate) const WRITE_FUNCTIONS: &str = "changes last_insert_rowid";

/// Allows data and schema. Transactions, pragmas, other databases and temporary objects would
/// change the connection. Page numbers differ between the nodes.
///
/// The reason for a refusal is part of the digest. So it names only what the statement itself
/// names, and not the table with which `ANALYZE` happens to begin.
pub(crate) fn authorize(action: AuthAction<'_>, version: u16) -> Result<Authorization, String> {
    use AuthAction::*;
    match action {
        Read { table_name, .. } if table_name.eq_ignore_ascii_case("dbstat") => {
            refuse("dbstat", "its pages differ between the nodes")
        }
        Read { table_name, .. }
            if version >= VERSION
                && table_name.eq_ignore_ascii_case("pragma_foreign_key_check") =>
        {
            let why = "a write that leaves a row without its parent is refused in any case";
            refuse("pragma_foreign_key_check", why)
        }
        Read {
            table_name: "sqlite_master",
            column_name: "rootpage",
        } => Ok(Authorization::Ignore),
        Insert {
            table_name: "sqlite_sequence",
        }
        | Update {
            table_name: "sqlite_sequence",
            column_name: "seq",
        } => refuse("setting sqlite_sequence", "its rows can only be deleted"),
        Pragma {
            pragma_name,
            pragma_value,
        } => authorize_pragma(pragma_name, pragma_value, version),
        Select | Recursive | Read { .. } | Function { .. } => Ok(Authorization::Allow),
        Insert { .. } | Update { .. } | Delete { .. } => Ok(Authorization::Allow),
        CreateTable { .. } | AlterTable { .. } | DropTable { .. } => Ok(Authorization::Allow),
        CreateIndex { .. } | Reindex { .. } | DropIndex { .. } => Ok(Authorization::Allow),
        CreateView { .. } | DropView { .. } => Ok(Authorization::Allow),
        CreateTrigger { .. } | DropTrigger { .. } => Ok(Authorization::Allow),
        Transaction { operation } => {
            let name = match operation {
                TransactionOperation::Begin => "BEGIN",
                TransactionOperation::Rollback => "ROLLBACK",
                _ => "COMMIT",
            };
            refuse(name, "each request is one transaction, so leave it out")
        }
        Savepoint { savepoint_name, .. } => refuse(
            format_args!("SAVEPOINT {savepoint_name}"),
            "each request is one transaction, so leave it out",
        ),
        CreateTempTable { table_name: name }
        | CreateTempIndex {
            index_name: name, ..
        }
        | CreateTempView { view_name: name }
        | CreateTempTrigger {
            trigger_name: name, ..
        } => refuse(
            format_args!("the temporary object {name}"),
            "it would not survive a restart",
        ),
        CreateVtable { table_name, .. } => refuse(
            format_args!("the virtual table {table_name}"),
            "its state could differ between the nodes",
        ),
        // SQLite passes no name if it is an expression.
        Attach { .. }
        | Unknown {
            code: ffi::SQLITE_ATTACH,
            ..
        } => refuse("ATTACH", "only one database is replicated"),
        Detach { .. }
        | Unknown {
            code: ffi::SQLITE_DETACH,
            ..
        } => refuse("DETACH", "only one database is replicated"),
        Analyze { .. } => refuse("ANALYZE", "the nodes could choose different query plans"),
        _ => refuse("this kind of statement", "it could make the nodes differ"),
    }
}

/// Like [`authorize`]. A read follows no earlier statement, whatever its client has written.
pub(crate) fn authorize_read(action: AuthAction<'_>) -> Result<Authorization, String> {
    let mut functions = WRITE_FUNCTIONS.split(' ').chain(["total_changes"]);
    match action {
        AuthAction::Function { function_name } if functions.any(|it| it == function_name) => {
            let why = "it would not see any write, so use RETURNING, or a SELECT within the write";
            refuse(format_args!("{function_name}() in a read"), why)
        }
        AuthAction::Read { table_name, .. }
            if table_name.eq_ignore_ascii_case("pragma_foreign_key_check") =>
        {
            Ok(Authorization::Allow) // It has no rows between two writes.
        }
        _ => authorize(action, VERSION),
    }
}

fn authorize_pragma(
    name: &str,
    value: Option<&str>,
    version: u16,
) -> Result<Authorization, String> {
    let why = match (name, value) {
        // `ADD COLUMN` runs this check by itself.
        ("quick_check", _) if version > 0 => return Ok(Authorization::Allow),
        // SQLite would ignore it within a transaction, so the executor carries it out.
        ("foreign_keys", Some("ON" | "on" | "1")) if version > 0 => {
            return Ok(Authorization::Ignore);
        }
        _ => match name.to_ascii_lowercase().as_str() {
            // A command that leaves a row without its parent is refused in any case.
            "foreign_key_check" if version > 0 => return Ok(Authorization::Ignore),
            "foreign_keys" | "defer_foreign_keys" => {
                "to check foreign keys only at its end, begin the write with \
                 PRAGMA foreign_keys = OFF"
            }
            _ => {
                "settings and pages belong to one node. Read the schema from sqlite_schema, and \
                 keep its version in a table"
            }
        },
    };
    refuse(format_args!("PRAGMA {name}"), why)
}

fn refuse(what: impl Display, why: &str) -> Result<Authorization, String> {
    Err(format!("not authorized: {what}: {why}"))
}

pub(crate) fn refuse_nul(sql: &str) -> Result<(), String> {
    if sql.contains('\0') {
        return Err("SQLite would ignore the text after a NUL byte".into());
    }
    Ok(())
}

/// Refuses a comment that has no end. Once the lines of a script are joined, a `--` hides all later
/// statements, or a `WHERE`. The quotes and comments are those of SQLite's tokenizer.
pub(crate) fn refuse_open_comment(sql: &str) -> Result<(), String> {
    const QUOTES: [(&str, &str); 4] = [("'", "'"), ("\"", "\""), ("`", "`"), ("[", "]")];
    const COMMENTS: [(&str, &str); 2] = [("--", "\n"), ("/*", "*/")];
    let mut rest = sql;
    while let Some(at) = rest.find(['\'', '"', '`', '[', '-', '/']) {
        rest = &rest[at..];
        let mut pairs = QUOTES.into_iter().chain(COMMENTS);
        let Some((start, end)) = pairs.find(|(start, _)| rest.starts_with(start)) else {
            rest = &rest[1..];
            continue;
        };
        match rest[start.len()..].split_once(end) {
            Some((_, after)) => rest = after,
            None if QUOTES.contains(&(start, end)) => break, // SQLite refuses it.
            None => {
                let text = String::from_iter(rest.chars().take(40));
                return Err(format!(
                    "SQLite would ignore all text from the comment {text:?} on: remove the \
                     comment, or write it as /* ... */"
                ));
            }
        }
    }
    Ok(())
}
