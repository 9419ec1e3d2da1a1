//! Checks the imports between files: no circles, and each layer only those below it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::workspace::{root, source_folders};

/// The modules of a crate, each with those that it imports. A module's own children in `mod` and
/// `pub use` do not count.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The order of the folders and single files of a crate.
struct Layers {
    sources: &'static str,
    /// From the ground up. A layer imports only those before it, and the names within one layer do
    /// not import each other. A name may be a path, if the parts of a folder lie in several layers.
    order: &'static [&'static str],
    /// A file, and the folder or file that it imports against the order.
    exceptions: &'static [(&'static str, &'static str)],
}

const LAYERS: &[Layers] = &[
    Layers {
        sources: "src",
        order: &[
            "lazy_deque types unhealthy",
            "entry life_cycle::advice life_cycle::rules raft",
            "error",
            "util",
            "config status",
            "event wire",
            "request",
            "state_machine",
            "flow::links::gap flow::links::handoff flow::links::wakers flow::links::writers",
            "life_cycle::members",
            "flow::links::peer_levels",
            "life_cycle::desired life_cycle::dialed life_cycle::published",
            "life_cycle::reconcile",
            "life_cycle::controller",
            "flow::links::context",
            "flow::links::shared",
            "flow::links::rings flow::side::space",
            "life_cycle::admission",
            "flow::consensus flow::append flow::network flow::apply \
             flow::side::background flow::side::reply flow::side::transfer",
            "runtime",
            "node",
            "feed",
            "admin serve session",
            "host",
            "builder",
            "hooks sim typed",
        ],
        exceptions: &[
            // The simulator's clock is a variant of the clock.
            ("util::clock", "sim"),
            // `GroupConfig::max_pending` is limited by the bits of a request's token.
            ("config::group", "request"),
        ],
    },
    Layers {
        sources: "storage/src",
        order: &[
            "buffer checksum flush_time identifiers lock log_limiter run_payload sync",
            "combiner mailbox warnings",
            "backend damage decision record",
            "entries membership simulated",
            "error",
            "files",
            "options",
            "snapshot",
            "feed log",
            "migration recovery",
            "journal scrub",
            "env inspect",
            "backup",
        ],
        exceptions: &[
            // The options are checked against the limits of the formats.
            ("options", "log"),
            ("options", "snapshot"),
            // The directory of a host holds the journal.
            ("files::host", "journal"),
        ],
    },
    Layers {
        sources: "net/src",
        order: &[
            "body log_limiter",
            "frame gather keepalive listener secrets tls_check uid unacknowledged",
            "hello no_tls receive_buffer send_queue",
            "event fuzzing",
            "tls waker",
            "guard names",
            "allowlist config local stream",
            "conn socket tls_server",
            "client conns options",
            "channel peer",
            "net",
            "access event_loop foreign host_check identify lifecycle",
        ],
        exceptions: &[],
    },
    Layers {
        sources: "cli/src",
        order: &[
            "lag new_file out",
            "msgpack probe table target",
            "typed",
            "admin dump repair verify",
            "backup info top",
            "snapshot",
            "main",
        ],
        exceptions: &[],
    },
    Layers {
        sources: "benches/src",
        order: &[
            "announce count floor process progress stats tally timer_slack wait",
            "load peers remote tasks",
            "apply_lag cluster constant_rate",
            "shape",
            "warm",
        ],
        exceptions: &[],
    },
    Layers {
        sources: "demo/src",
        order: &["main"],
        exceptions: &[],
    },
    Layers {
        sources: "services/common/src",
        order: &[
            "budget capacity clients fairness outbox peer pod queue secrets service_links start text timing",
            "memory properties quota watchdog",
            "health",
            "event_loop java log monitor process signs",
        ],
        exceptions: &[],
    },
    Layers {
        sources: "services/counter/src",
        order: &[
            "access cluster guard join limits pattern resp saves servers shard skew trim unsupported",
            "errors script::advisory_locks store",
            "bench keyspace members reply table",
            "encoding help own_node",
            "script::library",
            "answer reservations script::call script::read_write_set syntax",
            "listing log_clock operations transaction",
            "machine",
            "demo machine_check",
            "administration client",
            "connection info",
            "local script",
            "commands",
            "server",
            "main",
        ],
        exceptions: &[],
    },
    Layers {
        sources: "services/zookeeper/src",
        order: &[
            "protocol",
            "store tls",
            "auth",
            "clients config",
            "admin own_address pod start",
            "migration ports",
            "server",
            "fuzzing main",
        ],
        exceptions: &[],
    },
    Layers {
        sources: "services/nacos/src",
        order: &[
            "digest",
            "error",
            "options",
            "own_address",
            "ids",
            "store",
            "app",
            "http",
            "api",
            "grpc",
            "console",
            "migration",
            "tasks",
            "server",
            "fuzzing",
            "main",
        ],
        exceptions: &[],
    },
];

/// The insides of the library, each with the only folders and files of `src` that import it.
const INSIDES: [(&str, &str); 4] = [
    ("raft", "wire flow life_cycle runtime hooks sim"),
    ("wire", "flow life_cycle runtime node hooks sim"),
    ("flow", "life_cycle runtime node feed host sim"),
    ("runtime", "node host builder sim"),
];

fn source_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory of the repository") {
        let path = entry.expect("a directory entry").path();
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

/// The paths that a file names in `use` statements, or in full from `crate` on. `re_exports`: the
/// file may re-export its children, which is no import.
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
    let library = fs::read_to_string(source.join("lib.rs")).unwrap_or_default();
    let exported = named(&code(&library), false);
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
            // A name that `lib.rs` re-exports stands for the module that defines it.
            if let Some(first) = from.first().filter(|first| !modules.contains_key(**first))
                && let Some(path) = exported
                    .iter()
                    .find(|it| it.ends_with(&format!("::{first}")))
            {
                from = path.trim_start_matches("crate::").split("::").collect();
            }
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
    let mut seen = 0;
    for folder in source_folders() {
        let imports = imports(folder);
        let count: usize = imports.values().map(BTreeSet::len).sum();
        // Guards against a parser that finds nothing. A few files may well stand alone.
        assert!(
            imports.len() < 10 || count >= imports.len() / 2,
            "{folder}: only {count} imports"
        );
        assert_eq!(
            circle(&imports),
            None,
            "{folder}: these import each other in a circle"
        );
        seen += imports.len();
    }
    assert!(seen > 300, "found only {seen} files");
}

/// The folder or single file of a crate to which a module belongs.
fn top(module: &str) -> &str {
    module.split("::").next().unwrap_or_default()
}

/// Whether a module is the folder or file `name`, or lies in that folder.
fn is_in(module: &str, name: &str) -> bool {
    let rest = module.strip_prefix(name);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The imports against the order, and what the order and its exceptions name in vain or leave out.
fn violations(layers: &Layers, imports: &Imports) -> Vec<String> {
    let layered = layers.order.iter().enumerate();
    let names = layered.flat_map(|(height, layer)| layer.split(' ').map(move |it| (height, it)));
    let names = Vec::from_iter(names);
    let place = |module: &str| names.iter().copied().find(|(_, name)| is_in(module, name));
    let mut found = Vec::new();
    let mut unused = layers.exceptions.to_vec();
    for (from, targets) in imports {
        let Some((height, name)) = place(from) else {
            let only_lists_parts = targets.is_empty() && names.iter().any(|it| is_in(it.1, from));
            if !only_lists_parts {
                found.push(format!("{from} is in no layer"));
            }
            continue;
        };
        for to in targets {
            let pair = (from.as_str(), top(to));
            if place(to).is_none_or(|other| other.1 == name || other.0 < height) {
                continue;
            } else if layers.exceptions.contains(&pair) {
                unused.retain(|exception| *exception != pair);
            } else {
                found.push(format!("{from} imports {to}, which is not below it"));
            }
        }
    }
    for (from, to) in unused {
        found.push(format!("{from} needs no exception for {to}"));
    }
    for (_, name) in names {
        if !imports.keys().any(|module| is_in(module, name)) {
            found.push(format!("{name} does not exist"));
        }
    }
    found
}

#[test]
fn a_layer_imports_only_those_below_it() {
    let mut found = Vec::new();
    for layers in LAYERS {
        let wrong = violations(layers, &imports(layers.sources));
        found.extend(wrong.iter().map(|it| format!("{}: {it}", layers.sources)));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Among single files, the absence of circles is an order already.
#[test]
fn every_crate_with_folders_has_layers() {
    for folder in source_folders() {
        let is_flat = imports(folder).keys().all(|module| top(module) == module);
        let is_listed = LAYERS.iter().any(|layers| layers.sources == folder);
        assert!(is_flat || is_listed, "{folder} is not in LAYERS");
    }
}

#[test]
fn few_folders_import_the_insides_of_the_library() {
    for (from, targets) in &imports("src") {
        for (inside, users) in INSIDES {
            let may = top(from) == inside || users.split(' ').any(|user| user == top(from));
            let does = targets.iter().any(|to| top(to) == inside);
            assert!(may || !does, "{from} imports {inside}");
        }
    }
}

/// `crate::flow::links::shared::Shared`, not a name that `lib.rs` re-exports.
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
    let check = |order, exceptions| {
        violations(
            &Layers {
                sources: "",
                order,
                exceptions,
            },
            &line,
        )
    };
    assert_eq!(check(&["c", "b", "a"], &[]), [""; 0]);
    assert_eq!(
        check(&["c", "a", "b"], &[]),
        ["a imports b, which is not below it"]
    );
    assert_eq!(
        check(&["c", "a b"], &[]),
        ["a imports b, which is not below it"]
    );
    assert_eq!(check(&["c", "a b"], &[("a", "b")]), [""; 0]);
    assert_eq!(
        check(&["c", "b", "a"], &[("a", "b")]),
        ["a needs no exception for b"]
    );
    assert_eq!(
        check(&["c", "b", "d"], &[]),
        ["a is in no layer", "d does not exist"]
    );
    let nested = imports(&[
        ("a", &[]),
        ("a::x", &["b"]),
        ("a::y", &[]),
        ("b", &["a::y"]),
    ]);
    let layers = |order| Layers {
        sources: "",
        order,
        exceptions: &[],
    };
    assert_eq!(
        violations(&layers(&["a::y", "b", "a::x"]), &nested),
        [""; 0]
    );
    assert_eq!(
        violations(&layers(&["b", "a::y", "a::x"]), &nested),
        ["b imports a::y, which is not below it"]
    );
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
