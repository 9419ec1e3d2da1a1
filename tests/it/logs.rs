//! Checks the fields of log lines, and that the operator finds the lines in the manual.

use std::fs;
use std::path::{Path, PathBuf};

use crate::workspace::root;

/// A `tracing` event in the sources.
struct LogLine {
    place: String,
    level: String,
    fields: Vec<String>,
    text: String,
}

/// The source files of the product, without the simulator and the tests.
fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a source folder") {
        let path = entry.expect("a directory entry").path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        if name == "sim" || name == "tests" {
            continue;
        }
        if path.is_dir() {
            sources(&path, found);
        } else {
            found.push(path);
        }
    }
}

/// Splits the arguments of a macro, up to its closing bracket, at the commas.
fn arguments(text: &str) -> Vec<String> {
    let (mut parts, mut part) = (Vec::new(), String::new());
    let (mut depth, mut in_string, mut escaped) = (0, false, false);
    for c in text.chars() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            '"' => in_string = !in_string,
            '(' | '[' | '{' if !in_string => depth += 1,
            ')' if !in_string && depth == 0 => break,
            ')' | ']' | '}' if !in_string => depth -= 1,
            ',' if !in_string && depth == 0 => {
                parts.push(std::mem::take(&mut part).trim().to_owned());
                continue;
            }
            _ => {}
        }
        part.push(c);
    }
    parts.push(part.trim().to_owned());
    parts
}

fn log_lines() -> Vec<LogLine> {
    let mut files = Vec::new();
    for folder in ["src", "net/src", "storage/src"] {
        sources(&root().join(folder), &mut files);
    }
    let mut found = Vec::new();
    for file in files {
        let source = fs::read_to_string(&file).expect("a source file");
        for event in source.split("tracing::").skip(1) {
            let Some((level, rest)) = event.split_once("!(") else {
                continue;
            };
            if !["error", "warn", "info", "debug"].contains(&level) {
                continue;
            }
            let arguments = arguments(rest);
            let text = arguments.iter().position(|part| part.starts_with('"'));
            let text = text.unwrap_or_else(|| panic!("{}: no text: {arguments:?}", file.display()));
            let fields = arguments[..text].iter().map(|field| {
                let name = field.split([' ', '=']).next().unwrap_or_default();
                name.trim_start_matches(['%', '?']).to_owned()
            });
            let place = file.strip_prefix(root()).expect("below the root");
            found.push(LogLine {
                place: place.display().to_string(),
                level: level.to_owned(),
                fields: fields.collect(),
                text: arguments[text].trim_matches('"').to_owned(),
            });
        }
    }
    assert!(found.len() > 60, "found only {} log lines", found.len());
    found
}

/// Code that runs for any node of the process.
const WITHOUT_NODE: [&str; 8] = [
    "net/src/local.rs",
    "net/src/event_loop.rs",
    "net/src/waker.rs",
    "src/util/panic.rs",
    "src/session/table.rs",
    "src/typed/machine.rs",
    "src/typed/schema/outline.rs",
    "storage/src/warnings.rs", // The path of the file tells the node and the group.
];

#[test]
fn log_lines_name_the_node_the_group_and_the_peer_alike() {
    for line in log_lines() {
        let LogLine {
            place,
            fields,
            text,
            ..
        } = &line;
        let has = |name: &str| fields.iter().any(|field| field == name);
        // An embedder filters the lines of all crates by `ringraft`; a crate's own name is another
        // one.
        assert!(
            has("target:") || place.starts_with("src/"),
            "{place}: no target: {text}"
        );
        let names_thread = has("thread"); // Its name begins with the node.
        assert!(
            has("node") || names_thread || WITHOUT_NODE.contains(&place.as_str()),
            "{place}: no node: {text}"
        );
        let is_of_a_group = (place.starts_with("src/flow/")
            || place.starts_with("src/life_cycle/"))
            && !place.ends_with("multiplexer.rs")
            && !place.ends_with("presence.rs");
        assert!(has("group") || !is_of_a_group, "{place}: no group: {text}");
        for other in ["from", "to", "by", "id"] {
            assert!(!has(other), "{place}: another node is a `peer`: {text}");
        }
    }
}

/// The beginning of each warning and error, up to the first colon or value, is in the document,
/// which says what to do.
#[test]
fn warnings_and_errors_are_in_the_document_for_operators() {
    let pages = ["docs/operating.md", "docs/health.md"];
    let document = pages
        .map(|page| fs::read_to_string(root().join(page)).expect("the document"))
        .concat();
    let lines = log_lines().into_iter();
    let serious = lines.filter(|line| ["error", "warn"].contains(&line.level.as_str()));
    let missing: Vec<String> = serious
        .filter_map(|line| {
            let fixed = line
                .text
                .split([':', '{', ';', '('])
                .next()
                .unwrap_or_default();
            let fixed = fixed.trim();
            let is_found = fixed.len() >= 8 && document.contains(&format!("`{fixed}"));
            (!is_found).then(|| format!("{}: {:?} of {:?}", line.place, fixed, line.text))
        })
        .collect();
    assert!(
        missing.is_empty(),
        "in none of {pages:?}:\n{}",
        missing.join("\n")
    );
}
