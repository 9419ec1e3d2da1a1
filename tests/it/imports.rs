//! Which file may import which: no circles, and each folder only what a table allows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of a crate, each with those that it imports. A module's own children in `mod` and `pub use` do not count.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The folders and single files of a crate, from the ground up, each with those that it may import.
type Table = &'static [(&'static str, &'static [&'static str])];

/// `src`. A folder imports only those above it, with two exceptions.
const SRC: Table = &[
    ("types", &[]),
    ("entry", &[]),
    ("machine", &[]),
    // The simulator's clock is a variant of the clock.
    ("clock", &["sim"]),
    ("error", &["types"]),
    ("member_change", &["types"]),
    ("guard", &["error"]),
    ("changes", &["guard"]),
    // `GroupConfig::max_pending` is limited by the bits of a request's token.
    ("config", &["clock", "error", "machine", "request", "types"]),
    ("histogram", &[]),
    ("queue", &[]),
    ("status", &["error", "histogram", "types"]),
    ("event", &["changes", "error", "status", "types"]),
    // The core knows nothing of the rest.
    ("raft", &[]),
    ("wire", &["config", "raft", "types"]),
    (
        "request",
        &[
            "changes",
            "clock",
            "config",
            "error",
            "guard",
            "histogram",
            "queue",
            "status",
            "types",
        ],
    ),
    ("state_machine", &["entry", "request", "types"]),
    ("election", &["state_machine", "types"]),
    ("test_log", &["state_machine", "types"]),
    (
        "flow",
        &[
            "changes",
            "clock",
            "config",
            "entry",
            "error",
            "event",
            "guard",
            "histogram",
            "queue",
            "raft",
            "request",
            "state_machine",
            "status",
            "types",
            "wire",
        ],
    ),
    (
        "host",
        &[
            "changes",
            "clock",
            "config",
            "error",
            "event",
            "flow",
            "guard",
            "raft",
            "request",
            "state_machine",
            "status",
            "types",
            "wire",
        ],
    ),
    ("committed", &["entry", "flow", "types"]),
    (
        "resources",
        &["config", "error", "flow", "host", "machine", "request"],
    ),
    (
        "watch",
        &[
            "changes", "error", "flow", "host", "request", "status", "types",
        ],
    ),
    (
        "events",
        &[
            "changes", "error", "event", "flow", "guard", "host", "request",
        ],
    ),
    (
        "node",
        &[
            "clock",
            "committed",
            "config",
            "error",
            "event",
            "events",
            "flow",
            "host",
            "request",
            "state_machine",
            "status",
            "types",
            "watch",
            "wire",
        ],
    ),
    (
        "backup",
        &["clock", "config", "error", "flow", "node", "types"],
    ),
    (
        "admin",
        &[
            "error",
            "member_change",
            "node",
            "request",
            "status",
            "types",
        ],
    ),
    (
        "start",
        &["admin", "config", "error", "host", "node", "state_machine"],
    ),
    (
        "process",
        &[
            "admin",
            "config",
            "error",
            "flow",
            "host",
            "node",
            "start",
            "state_machine",
            "status",
        ],
    ),
    (
        "session",
        &[
            "clock",
            "error",
            "node",
            "request",
            "state_machine",
            "types",
        ],
    ),
    ("bench", &["raft"]),
    ("fuzzing", &["raft", "wire"]),
    (
        "sim",
        &[
            "clock",
            "config",
            "error",
            "event",
            "flow",
            "guard",
            "host",
            "member_change",
            "node",
            "raft",
            "request",
            "session",
            "state_machine",
            "status",
            "test_log",
            "types",
            "wire",
        ],
    ),
];

/// The stages in `src/flow`. They share the other files there, and do not import each other.
const STAGES: [&str; 7] = [
    "append",
    "apply",
    "background",
    "consensus",
    "network",
    "reply",
    "transfer",
];

/// `storage/src`.
const STORAGE: Table = &[
    ("record", &[]),
    ("damage", &[]),
    ("decision", &[]),
    ("medium", &[]),
    ("membership", &["record"]),
    ("error", &["medium", "membership"]),
    // Checks its values against the limits of the formats.
    (
        "options",
        &[
            "error",
            "files",
            "log",
            "medium",
            "membership",
            "record",
            "snapshot",
        ],
    ),
    (
        "files",
        &[
            "damage",
            "error",
            "journal",
            "medium",
            "membership",
            "record",
        ],
    ),
    // A replay reads segments, so that it overwrites no newer records.
    (
        "journal",
        &["error", "files", "log", "medium", "record", "recovery"],
    ),
    ("env", &["journal", "medium"]),
    (
        "migration",
        &[
            "error",
            "files",
            "log",
            "medium",
            "membership",
            "record",
            "snapshot",
        ],
    ),
    (
        "snapshot",
        &[
            "decision",
            "error",
            "files",
            "medium",
            "membership",
            "options",
            "record",
        ],
    ),
    (
        "log",
        &[
            "decision",
            "error",
            "files",
            "medium",
            "membership",
            "options",
            "record",
            "snapshot",
        ],
    ),
    (
        "recovery",
        &[
            "damage",
            "decision",
            "error",
            "files",
            "log",
            "medium",
            "membership",
            "options",
            "record",
            "snapshot",
        ],
    ),
    (
        "scrub",
        &[
            "damage", "error", "files", "log", "medium", "record", "recovery",
        ],
    ),
    (
        "inspect",
        &[
            "damage",
            "decision",
            "error",
            "files",
            "journal",
            "log",
            "medium",
            "membership",
            "options",
            "record",
            "recovery",
            "snapshot",
        ],
    ),
    (
        "backup",
        &[
            "error",
            "files",
            "inspect",
            "log",
            "medium",
            "membership",
            "options",
            "record",
            "snapshot",
        ],
    ),
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn source_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory of the repository") {
        let path = entry.expect("a directory entry").path();
        if path.join("Cargo.toml").exists() {
            continue; // A crate of its own.
        }
        let is_tests = path
            .file_stem()
            .is_some_and(|name| name == "tests" || name == "lib");
        if path.is_dir() && !is_tests {
            source_files(&path, found);
        } else if path.extension().is_some_and(|is| is == "rs") && !is_tests {
            found.push(path);
        }
    }
}

/// The source text without comments and without the tests at its end.
fn code(text: &str) -> String {
    let text = text
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    let lines = text
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default());
    lines.collect::<Vec<_>>().join("\n")
}

/// `a::{b, c::{d, e}}` as `a::b`, `a::c::d` and `a::c::e`.
fn unfold(path: &str, found: &mut Vec<String>) {
    let path = path.split_whitespace().collect::<Vec<_>>().join(" ");
    let Some((head, rest)) = path.split_once('{') else {
        let path = path.split(" as ").next().unwrap_or_default();
        found.push(path.to_owned());
        return;
    };
    let (mut depth, mut begin) = (0, 0);
    let inside = rest.trim_end().strip_suffix('}').expect("a closing brace");
    for (at, c) in inside.char_indices().chain([(inside.len(), ',')]) {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let part = inside[begin..at].trim();
                if !part.is_empty() {
                    unfold(&format!("{head}{part}"), found);
                }
                begin = at + 1;
            }
            _ => {}
        }
    }
}

/// The paths that a file names in `use` statements, or in full from `crate` on. `re_exports`: the file may re-export its children, which
/// is no import.
fn named(code: &str, re_exports: bool) -> Vec<String> {
    let mut found = Vec::new();
    let mut rest = String::new();
    for statement in code.split_inclusive(';') {
        // At the beginning of a line, or after `pub`. A string may hold the word after a semicolon.
        let used = statement.rfind("use ").filter(|&at| {
            let is_first = statement.as_ptr() == code.as_ptr();
            let line = statement[..at].rsplit_once('\n').map(|(_, line)| line);
            let Some(line) = line.or(is_first.then_some(&statement[..at])) else {
                return false;
            };
            let before = line.trim();
            let is_word = !line.ends_with(char::is_alphanumeric); // Not the end of `Pause`.
            is_word
                && (before.is_empty() || before.starts_with("pub") && !before.contains(['"', '{']))
        });
        match used {
            Some(at) if statement.ends_with(';') => {
                let path = statement[at + 4..].trim_end_matches(';');
                let is_own = !path.trim_start().starts_with("crate");
                let is_public = statement[..at].trim_end().ends_with("pub");
                if !(re_exports && is_public && is_own) {
                    unfold(path, &mut found);
                }
            }
            _ => rest.push_str(statement),
        }
    }
    for spelled in rest.split("crate::").skip(1) {
        let end = spelled.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
        found.push(format!(
            "crate::{}",
            &spelled[..end.unwrap_or(spelled.len())]
        ));
    }
    found
}

/// The imports within the crate whose sources are in this folder.
fn imports(folder: &str) -> Imports {
    let source = root().join(folder);
    let mut files = Vec::new();
    source_files(&source, &mut files);
    let module = |file: &Path| {
        let inside = file.strip_prefix(&source).expect("below its folder");
        let name = inside
            .with_extension("")
            .to_string_lossy()
            .replace('/', "::");
        name.strip_suffix("::mod").unwrap_or(&name).to_owned()
    };
    let modules: BTreeMap<String, PathBuf> = files
        .iter()
        .map(|file| (module(file), file.clone()))
        .collect();
    let mut imports = Imports::new();
    for (name, file) in &modules {
        let text = fs::read_to_string(file).expect("a source file");
        let re_exports = file.ends_with("mod.rs") || file.with_extension("").is_dir();
        let mut targets = BTreeSet::new();
        for path in named(&code(&text), re_exports) {
            let mut parts: Vec<&str> = path.split("::").collect();
            let mut from: Vec<&str> = match parts[0] {
                "crate" => Vec::new(),
                "self" | "super" => name.split("::").collect(),
                _ => continue,
            };
            while matches!(parts.first(), Some(&"crate" | &"self" | &"super")) {
                if parts.remove(0) == "super" {
                    from.pop();
                }
            }
            from.extend(parts);
            while !from.is_empty() && !modules.contains_key(&from.join("::")) {
                from.pop();
            }
            let target = from.join("::");
            // A file may add methods to the type of its parent module.
            let is_parent = name == &target || name.starts_with(&format!("{target}::"));
            if !from.is_empty() && !is_parent {
                targets.insert(target);
            }
        }
        imports.insert(name.clone(), targets);
    }
    imports
}

/// Modules that import each other in a circle, if there are any.
fn circle(imports: &Imports) -> Option<Vec<String>> {
    let mut left: BTreeSet<&str> = imports.keys().map(String::as_str).collect();
    // A module that imports no other one that is left, or is imported by none, is in no circle.
    loop {
        let imports_left = |of: &str| imports[of].iter().any(|to| left.contains(to.as_str()));
        let imported = |of: &str| left.iter().any(|from| imports[*from].contains(of));
        let free: Vec<&str> = left
            .iter()
            .copied()
            .filter(|of| !imports_left(of) || !imported(of))
            .collect();
        if free.is_empty() {
            break;
        }
        for of in free {
            left.remove(of);
        }
    }
    (!left.is_empty()).then(|| left.iter().map(|&name| name.to_owned()).collect())
}

#[test]
fn no_files_import_each_other_in_a_circle() {
    for (folder, least) in [
        ("ringbuf/src", 5),
        ("storage/src", 50),
        ("net/src", 15),
        ("session/src", 4),
        ("cli/src", 5),
        ("services/monitoring/src", 5),
        ("services/zookeeper/src", 15),
        ("src", 100),
    ] {
        let imports = imports(folder);
        let count: usize = imports.values().map(BTreeSet::len).sum();
        assert!(imports.len() >= least, "{folder}: {} files", imports.len());
        assert!(count >= imports.len() / 2, "{folder}: only {count} imports");
        assert_eq!(
            circle(&imports),
            None,
            "{folder}: these import each other in a circle"
        );
    }
}

#[test]
fn a_folder_imports_only_what_the_table_allows() {
    for (source, table) in [("src", SRC), ("storage/src", STORAGE)] {
        let found = imports(source)
            .iter()
            .find_map(|(from, targets)| forbidden(table, from, targets));
        assert_eq!(found, None, "{source}");
    }
}

/// The first import that the table does not allow.
fn forbidden(table: Table, from: &str, targets: &BTreeSet<String>) -> Option<String> {
    let folder = |module: &str| module.split("::").next().unwrap_or_default().to_owned();
    let own = folder(from);
    let Some((_, allowed)) = table.iter().find(|(name, _)| *name == own) else {
        return Some(format!("{own} is not in the table"));
    };
    let mut others = targets.iter().filter(|to| folder(to) != own);
    let wrong = others.find(|to| !allowed.contains(&folder(to).as_str()))?;
    Some(format!("{from} imports {wrong}, which {own} may not"))
}

#[test]
fn no_stage_imports_another() {
    let stage = |module: &str| {
        let name = module.strip_prefix("flow::")?.split("::").next()?;
        STAGES.into_iter().find(|stage| *stage == name)
    };
    let imports = imports("src");
    let found: BTreeSet<&str> = imports.keys().filter_map(|name| stage(name)).collect();
    assert_eq!(found.len(), STAGES.len(), "only {found:?}");
    for (from, targets) in &imports {
        for to in targets {
            if let (Some(one), Some(other)) = (stage(from), stage(to)) {
                assert_eq!(one, other, "{from} imports {to}");
            }
        }
    }
}

/// `crate::flow::shared::Shared`, not a name that `lib.rs` re-exports.
#[test]
fn every_import_names_the_defining_module() {
    let mut files = Vec::new();
    source_files(&root().join("src"), &mut files);
    for file in files {
        let text = fs::read_to_string(&file).expect("a source file");
        for path in named(&code(&text), false) {
            let name = path.strip_prefix("crate::").unwrap_or_default();
            let is_type = name.starts_with(|c: char| c.is_ascii_uppercase());
            assert!(!is_type, "{} imports {path}", file.display());
        }
    }
}

#[test]
fn circles_and_forbidden_imports_are_found() {
    let imports = |pairs: &[(&str, &[&str])]| -> Imports {
        let owned = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
        pairs
            .iter()
            .map(|(from, to)| ((*from).to_owned(), owned(to)))
            .collect()
    };
    let line = imports(&[("a", &["b", "c"]), ("b", &["c"]), ("c", &[])]);
    assert_eq!(circle(&line), None);
    let loops = imports(&[("a", &["b"]), ("b", &["c"]), ("c", &["b"]), ("d", &["a"])]);
    assert_eq!(circle(&loops), Some(vec!["b".to_owned(), "c".to_owned()]));
    let allowed: Table = &[("a", &["b"]), ("b", &[])];
    let targets = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
    assert_eq!(forbidden(allowed, "a::x", &targets(&["a::y", "b"])), None);
    assert!(forbidden(allowed, "b", &targets(&["a::x"])).is_some());
    assert!(forbidden(allowed, "c", &targets(&[])).is_some());
    let code = "use crate::a::{b, c::{d, self}};\npub use self::e::F;\nlet s = \"; use {x\";\nlet x = crate::g::h();";
    assert_eq!(
        named(code, true),
        [
            "crate::a::b",
            "crate::a::c::d",
            "crate::a::c::self",
            "crate::g::h"
        ]
    );
}
