//! What the state machine tells operators: who watches what, and which sessions have ephemeral nodes. As text or JSON, in ZooKeeper's form.
//!
//! As in ZooKeeper, watches for lists of children are left out.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write;

use serde_json::{Map, Value, json};

use crate::store::state::State;
use crate::store::watches::Watches;

/// The four-letter words that are answered here, with the commands of the admin server.
const REPORTS: [(&str, &str); 4] = [
    ("wchs", "watch_summary"),
    ("wchc", "watches"),
    ("wchp", "watches_by_path"),
    ("dump", "dump"),
];
/// The operation of the server's query for the first one. The body is not empty if the answer is to be JSON.
const FIRST: i32 = -1010;

/// The operation that answers a four-letter word.
pub(crate) fn operation(word: &str) -> Option<i32> {
    let at = REPORTS.iter().position(|(own, _)| *own == word);
    at.map(|at| FIRST + at as i32)
}

/// Answers such an operation; `None` if it is another one.
pub(crate) fn answer(
    operation: i32,
    as_json: bool,
    state: &State,
    watches: &Watches,
) -> Option<String> {
    let at = usize::try_from(operation.checked_sub(FIRST)?).ok()?;
    let (word, command) = REPORTS.get(at)?;
    let id = |session: i64| match as_json {
        true => Value::from(session),
        false => Value::from(format!("0x{session:x}")),
    };
    let mut lists = BTreeMap::<String, Vec<Value>>::new();
    let mut add = |key: &Value, value| {
        let key = key.as_str().map_or_else(|| key.to_string(), str::to_owned);
        lists.entry(key).or_default().push(value);
    };
    match *word {
        "wchs" => return Some(summary(as_json, watches)),
        "wchc" => watches
            .of_nodes()
            .for_each(|(session, path)| add(&id(session), path.into())),
        "wchp" => watches
            .of_nodes()
            .for_each(|(session, path)| add(&path.into(), id(session))),
        _ => state
            .tree
            .owned()
            .for_each(|(session, path)| add(&id(session), path.into())),
    }
    if as_json {
        let lists: Map<_, _> = lists
            .into_iter()
            .map(|(key, list)| (key, list.into()))
            .collect();
        let field = match *word {
            "wchc" => "session_id_to_watched_paths",
            "wchp" => "path_to_session_ids",
            _ => "session_id_to_ephemeral_paths",
        };
        let answer = json!({ field: lists, "command": command, "error": null });
        return Some(format!("{answer:#}"));
    }
    let is_dump = *word == "dump";
    let mut out = match is_dump {
        true => format!(
            "ephemeral nodes dump:\nSessions with Ephemerals ({}):\n",
            lists.len()
        ),
        false => String::new(),
    };
    for (key, list) in &lists {
        let _ = writeln!(out, "{key}{}", if is_dump { ":" } else { "" }); // A string takes everything.
        for value in list {
            let _ = writeln!(out, "\t{}", value.as_str().unwrap_or_default());
        }
    }
    Some(out + if is_dump { "" } else { "\n" })
}

fn summary(as_json: bool, watches: &Watches) -> String {
    let (mut sessions, mut paths, mut count) = (HashSet::new(), HashSet::new(), 0);
    for (session, path) in watches.of_nodes() {
        sessions.insert(session);
        paths.insert(path);
        count += 1;
    }
    let (connections, paths) = (sessions.len(), paths.len());
    match as_json {
        true => {
            let answer = json!({
                "num_connections": connections,
                "num_paths": paths,
                "num_total_watches": count,
                "command": "watch_summary",
                "error": null,
            });
            format!("{answer:#}")
        }
        false => {
            format!("{connections} connections watching {paths} paths\nTotal watches:{count}\n")
        }
    }
}
