//! The state machine's reports for operators: watches, and the sessions with ephemeral nodes. As
//! text or JSON, in ZooKeeper's form.
//!
//! As in ZooKeeper, watches for lists of children are left out. An answer in JSON lacks its opening
//! brace: the server sends that, with the fields that only the server knows.

use std::collections::HashSet;
use std::io::{self, Write};

use serde_json::json;

use crate::protocol::jute::Output;
use crate::protocol::path;
use crate::store::answer::{Answer, PART_WORK};
use crate::store::state::State;
use crate::store::watches::Watches;

/// The four-letter words that are answered here, with the commands of the admin server.
const REPORTS: [(&str, &str); 4] = [
    ("wchs", "watch_summary"),
    ("wchc", "watches"),
    ("wchp", "watches_by_path"),
    ("dump", "dump"),
];
/// The operation of the server's query for the first one. The body is not empty if the answer is to
/// be JSON.
const FIRST: i32 = -1010;

/// The operation that answers a four-letter word.
pub(crate) fn operation(word: &str) -> Option<i32> {
    let at = REPORTS.iter().position(|(own, _)| *own == word);
    at.map(|at| FIRST + at as i32)
}

/// A key of a report, or an item of its list.
#[derive(Clone, Copy, PartialEq)]
enum Item<'a> {
    Session(i64),
    Path(&'a str),
    /// A path as the tree keeps it.
    Key(&'a str),
}

/// Answers such an operation; `None` if it is another one.
pub(crate) fn answer(
    operation: i32,
    as_json: bool,
    state: &State,
    watches: &Watches,
    out: &mut Answer<'_>,
) -> Option<()> {
    let at = usize::try_from(operation.checked_sub(FIRST)?).ok()?;
    let (word, command) = *REPORTS.get(at)?;
    // Fails only if the answer does not fit.
    let _ = write(word, command, as_json, state, watches, out);
    if let Some(limit) = out.give_up() {
        let error = format!(
            "the answer is longer than {limit} bytes. Raise jute.maxbuffer and maxClientMemory"
        );
        let text = if as_json {
            format!("{:#}", json!({ "command": command, "error": error })).split_off(1)
        } else {
            format!("{word} is not executed because {error}.\n")
        };
        out.bytes(text.as_bytes());
    }
    Some(())
}

fn write(
    word: &str,
    command: &str,
    as_json: bool,
    state: &State,
    watches: &Watches,
    out: &mut Answer<'_>,
) -> io::Result<()> {
    if word == "dump" {
        out.work += state.tree.ephemerals() * PART_WORK;
        let pairs = || {
            state
                .tree
                .owned()
                .map(|(id, key)| (Item::Session(id), Item::Key(key)))
        };
        if as_json {
            return write_json(out, command, "session_id_to_ephemeral_paths", pairs());
        }
        let count = grouped(pairs()).filter(|(key, _)| key.is_some()).count();
        writeln!(
            out,
            "ephemeral nodes dump:\nSessions with Ephemerals ({count}):"
        )?;
        return write_text(out, ":", pairs());
    }
    out.work += watches.len() * PART_WORK;
    if word == "wchs" {
        return out.write_all(summary(as_json, watches).as_bytes());
    }
    let mut all = Vec::with_capacity(watches.len());
    all.extend(watches.of_nodes());
    let field = if word == "wchc" {
        all.sort_unstable_by_key(|(session, _)| *session);
        "session_id_to_watched_paths"
    } else {
        all.sort_unstable_by_key(|(session, path)| (*path, *session));
        "path_to_session_ids"
    };
    let pairs = all.into_iter().map(|(id, path)| match word {
        "wchc" => (Item::Session(id), Item::Path(path)),
        _ => (Item::Path(path), Item::Session(id)),
    });
    if as_json {
        write_json(out, command, field, pairs)
    } else {
        write_text(out, "", pairs).and_then(|()| writeln!(out))
    }
}

/// Leaves out each key that repeats the previous one.
fn grouped<K: Copy + PartialEq, V>(
    pairs: impl Iterator<Item = (K, V)>,
) -> impl Iterator<Item = (Option<K>, V)> {
    let mut last = None;
    pairs.map(move |(key, item)| ((last.replace(key) != Some(key)).then_some(key), item))
}

fn write_text<'a>(
    out: &mut Answer<'_>,
    after_key: &str,
    pairs: impl Iterator<Item = (Item<'a>, Item<'a>)>,
) -> io::Result<()> {
    let mut line = |before, item, after| match item {
        Item::Session(id) => writeln!(out, "{before}0x{id:x}{after}"),
        Item::Path(path) => writeln!(out, "{before}{path}{after}"),
        Item::Key(key) => writeln!(out, "{before}{}{after}", path::path_of(key)),
    };
    grouped(pairs).try_for_each(|(key, item)| {
        key.map_or(Ok(()), |key| line("", key, after_key))?;
        line("\t", item, "")
    })
}

/// Writes piece by piece: a tree of values would take several times the memory of the text.
fn write_json<'a>(
    out: &mut Answer<'_>,
    command: &str,
    field: &str,
    pairs: impl Iterator<Item = (Item<'a>, Item<'a>)>,
) -> io::Result<()> {
    let value = |out: &mut Answer<'_>, item, quote| match item {
        Item::Session(id) => write!(out, "{quote}{id}{quote}"),
        Item::Path(path) => Ok(serde_json::to_writer(out, path)?),
        Item::Key(key) => Ok(serde_json::to_writer(out, &path::path_of(key))?),
    };
    write!(
        out,
        "\n  \"command\": \"{command}\",\n  \"error\": null,\n  \"{field}\": {{"
    )?;
    let (mut between, mut end) = ("", "");
    for (key, item) in grouped(pairs) {
        if let Some(key) = key {
            write!(out, "{between}\n    ")?;
            value(out, key, "\"")?;
            (between, end) = ("\n    ],", "\n    ]\n  ");
        }
        write!(out, "{}\n      ", if key.is_some() { ": [" } else { "," })?;
        value(out, item, "")?;
    }
    write!(out, "{end}}}\n}}")
}

fn summary(as_json: bool, watches: &Watches) -> String {
    let (mut sessions, mut paths, mut count) = (HashSet::new(), 0, 0);
    for (path, session) in grouped(watches.of_nodes().map(|(session, path)| (path, session))) {
        sessions.insert(session);
        paths += usize::from(path.is_some());
        count += 1;
    }
    let connections = sessions.len();
    if as_json {
        let answer = json!({
            "num_connections": connections,
            "num_paths": paths,
            "num_total_watches": count,
            "command": "watch_summary",
            "error": null,
        });
        format!("{answer:#}").split_off(1)
    } else {
        format!("{connections} connections watching {paths} paths\nTotal watches:{count}\n")
    }
}
