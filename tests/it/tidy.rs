//! Rules for the whole repository: which crate may depend on which library, file headers,
//! tests that never run, paths in documents.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::workspace::{CRATES, root, source_folders};

/// Every file below `dir` whose name ends in `.extension`.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(dir) = open.pop() {
        for entry in fs::read_dir(&dir).expect("a directory of the repository") {
            let path = entry.expect("a directory entry").path();
            if path.is_dir() {
                open.push(path);
            } else if path.extension().is_some_and(|is| is == extension) {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

/// The dependencies of a manifest as `(section, library)`.
fn dependencies(manifest: &str) -> Vec<(String, String)> {
    let text = fs::read_to_string(root().join(manifest)).expect("a manifest of the workspace");
    let mut section = String::new();
    let mut found = Vec::new();
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
            // `[dependencies.name]` is a dependency in a section of its own.
            if let Some((of, name)) = section.rsplit_once('.')
                && of.ends_with("dependencies")
            {
                found.push((of.to_owned(), name.to_owned()));
            }
        } else if section.ends_with("dependencies")
            && let Some((key, value)) = line.split_once('=')
            && !line.starts_with('#')
        {
            let key = key.trim().split('.').next().unwrap_or_default();
            found.push((section.clone(), key.trim_matches('"').to_owned()));
            if let Some((_, renamed)) = value.split_once("package") {
                let name = renamed.trim_start_matches([' ', '=', '"']);
                let name = name.split('"').next().unwrap_or_default();
                found.push((section.clone(), name.to_owned()));
            }
        }
    }
    found
}

fn manifests() -> impl Iterator<Item = &'static str> {
    CRATES.iter().map(|member| member.manifest.as_str())
}

/// Each of these libraries is wrapped by one crate; no other crate may use it directly.
#[test]
fn libraries_are_used_only_by_the_crate_that_wraps_them() {
    let allowed = |library: &str, manifest: &str| match library {
        "disruptor" => manifest == "ringbuf/Cargo.toml",
        "io-uring" | "memmap2" => manifest == "storage/Cargo.toml",
        // The servers have an event loop of their own for their clients.
        "mio" => manifest == "net/Cargo.toml" || manifest == "services/common/Cargo.toml",
        _ => true,
    };
    for manifest in manifests() {
        for (section, library) in dependencies(manifest) {
            assert!(
                allowed(&library, manifest),
                "{manifest} names {library} in [{section}]; only another crate may depend on it"
            );
        }
    }
    // Guards against a parser that finds nothing.
    let owners = [
        ("disruptor", "ringbuf"),
        ("io-uring", "storage"),
        ("memmap2", "storage"),
        ("mio", "net"),
    ];
    for (library, owner) in owners {
        let named = dependencies(&format!("{owner}/Cargo.toml"));
        assert!(
            named.iter().any(|(_, name)| name == library),
            "{owner} no longer names {library}"
        );
    }
}

/// `tests/locks` sees only the locks of `storage::lock`.
#[test]
fn the_code_of_the_stages_has_only_locks_that_can_be_observed() {
    let folders = "ringbuf/src storage/src net/src src/raft src/util src/event src/wire src/request \
                   src/state_machine src/flow src/life_cycle src/runtime src/node src/feed src/session";
    // With the number of calls that can wait. Rings lock when they grow or shrink, and connections
    // when they begin.
    let exceptions = [
        ("net/src/allowlist.rs", 7),
        ("net/src/guard.rs", 4),
        ("net/src/tls_server.rs", 2),
        ("ringbuf/src/gauge.rs", 2),
        ("ringbuf/src/many.rs", 2),
        ("storage/src/lock.rs", 4),
        ("storage/src/mailbox.rs", 0),
    ];
    let mut found = Vec::new();
    for file in (folders.split(' ')).flat_map(|folder| files(&root().join(folder), "rs")) {
        let name = file.strip_prefix(root()).expect("below the root");
        let name = name.to_str().expect("a plain name").to_owned();
        let text = fs::read_to_string(&file).expect("a source file");
        let product = text.split("#[cfg(test)]\nmod tests {").next();
        let lines = product.unwrap_or_default().lines();
        let code: String = lines.filter(|it| !it.trim().starts_with("//")).collect();
        let names_a_lock = |statement: &str| {
            let mut paths = statement.split("std::sync::").skip(1);
            paths.any(|path| {
                let mut words = path.split(|c: char| !c.is_alphanumeric());
                let is_lock = |word| matches!(word, "Mutex" | "RwLock");
                words.next().is_some_and(is_lock) || path.starts_with('{') && words.any(is_lock)
            })
        };
        let is_wrapper = name == "storage/src/lock.rs";
        if !name.contains("/tests") && (is_wrapper || code.split(';').any(names_a_lock)) {
            let calls = [".lock()", ".read()", ".write()"].map(|it| code.matches(it).count());
            found.push((name, calls.iter().sum::<usize>()));
        }
    }
    found.sort();
    let found = Vec::from_iter(found.iter().map(|(name, calls)| (name.as_str(), *calls)));
    assert_eq!(
        found, exceptions,
        "take Mutex and RwLock from storage::lock"
    );
}

/// The names of the methods in the item of `file` that begins with `head`.
fn methods_of(file: &str, head: &str) -> Vec<String> {
    let code = fs::read_to_string(root().join(file)).expect("a source file");
    let (_, item) = code.split_once(head).expect("the item");
    let (item, _) = item.split_once("\n}\n").expect("its end");
    let signatures = item.lines().filter_map(|it| it.trim().strip_prefix("fn "));
    let names = signatures.filter_map(|signature| signature.split(['(', '<']).next());
    names.map(String::from).collect()
}

#[test]
fn wrappers_have_every_method_of_a_state_machine() {
    let all = methods_of("src/state_machine/mod.rs", "pub trait StateMachine");
    assert!(all.len() > 20, "{all:?}");
    for (file, head, exception) in [
        // The default of the exception calls `publish_view`, which is forwarded.
        (
            "src/state_machine/wrapper.rs",
            "impl<W: Wrapper> StateMachine for W",
            "publish_first_view",
        ),
        // `Sessions` makes this call, and never gets it.
        (
            "src/session/mod.rs",
            "StateMachine for Sessions<S>",
            "end_session",
        ),
    ] {
        let mut own = methods_of(file, head);
        if file.ends_with("wrapper.rs") {
            own.extend(methods_of(file, "\nwrapper! {"));
        }
        let lacks = |name: &&String| !own.contains(name) && *name != exception;
        let missing = Vec::from_iter(all.iter().filter(lacks));
        assert!(missing.is_empty(), "{file} does not forward {missing:?}");
    }
}

#[test]
fn every_source_file_starts_with_a_doc_comment() {
    let mut seen = 0;
    for folder in source_folders() {
        for file in files(&root().join(folder), "rs") {
            let text = fs::read_to_string(&file).expect("a source file");
            assert!(
                text.starts_with("//!"),
                "{} does not start with a `//!` comment that says what it is",
                file.display()
            );
            seen += 1;
        }
    }
    assert!(seen > 50, "found only {seen} source files");
}

/// By what `cargo publish` would upload.
#[test]
fn published_crates_carry_licences_and_a_readme_and_no_tests() {
    for member in CRATES.iter().filter(|member| member.is_published) {
        let manifest = &member.manifest;
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["package", "--list", "--allow-dirty", "--offline"]);
        cargo.arg("--manifest-path").arg(root().join(manifest));
        let output = cargo.output().expect("cargo runs");
        let list = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{manifest}: {output:?}");
        for file in ["README.md", "LICENSE-APACHE", "LICENSE-MIT"] {
            let is_there = list.lines().any(|line| line == file);
            assert!(is_there, "{manifest}: no {file} in\n{list}");
        }
        let is_test = |path: &&str| {
            let mut parts = path.split('/').map(|part| part.trim_end_matches(".rs"));
            parts.any(|part| ["tests", "testdata", "benches"].contains(&part))
        };
        assert_eq!(list.lines().find(is_test), None, "{manifest}");
    }
}

/// Cargo runs no test of an example, a benchmark or a target with `test = false`, unless `tests/it`
/// includes its file.
#[test]
fn no_test_is_in_a_target_that_is_never_tested() {
    let read = |file: &PathBuf| fs::read_to_string(file).expect("a source file");
    let tests = files(&root().join("tests/it"), "rs");
    let tests: String = tests.iter().map(read).collect();
    let targets = CRATES.iter().flat_map(|member| &member.targets);
    let mut seen = 0;
    for target in targets.filter(|target| target["test"] == false) {
        let main = PathBuf::from(target["src_path"].as_str().expect("a path"));
        let folder = main.parent().expect("a file is in a directory");
        // Examples of a single file share their folder with other targets.
        let sources = if folder.ends_with("examples") {
            vec![main.clone()]
        } else {
            files(folder, "rs")
        };
        for file in sources {
            let name = file.strip_prefix(root()).expect("below the root").display();
            let is_included = tests.contains(&format!("#[path = \"../../{name}\"]"));
            let has_tests = read(&file).contains("#[test]");
            assert!(is_included || !has_tests, "the tests in {name} never run");
            seen += 1;
        }
    }
    assert!(seen > 30, "found only {seen} source files");
}

/// Expands the braces of a word as the shell does: `{a,b}::c` gives `a::c` and `b::c`.
fn expand_braces(word: &str) -> Vec<String> {
    let innermost = word.split_once('}').and_then(|(front, after)| {
        let (before, choices) = front.rsplit_once('{')?;
        Some((before, choices, after))
    });
    let Some((before, choices, after)) = innermost else {
        return vec![word.to_owned()];
    };
    let expand = |choice| expand_braces(&format!("{before}{choice}{after}"));
    choices.split(',').flat_map(expand).collect()
}

/// An ignored test runs in the proof, in `tests/released/run`, or in a process that another test of
/// its file starts. A measurement is a benchmark instead.
#[test]
fn every_ignored_test_is_run_by_something() {
    let read = |file: &Path| fs::read_to_string(root().join(file)).expect("a source file");
    let proof = read("tests/proof/parts.py".as_ref());
    let released = read("tests/released/run".as_ref());
    let released = Vec::from_iter(released.split_whitespace().flat_map(expand_braces));
    let mut sources = std::collections::BTreeSet::new();
    for target in CRATES.iter().flat_map(|member| &member.targets) {
        let main = Path::new(target["src_path"].as_str().expect("a path"));
        // A build script is in the top folder of its crate, which may hold `target`.
        if target["kind"][0] != "custom-build" {
            sources.extend(files(main.parent().expect("a folder"), "rs"));
        }
    }
    let (mut seen, mut never_run) = (0, Vec::new());
    for file in sources {
        let text = read(&file);
        let file = file.strip_prefix(root()).expect("below the root");
        let mut lines = text.lines().map(str::trim);
        while lines.any(|line| line.starts_with("#[ignore")) {
            let name = lines.find_map(|line| line.split_once("fn ")?.1.split('(').next());
            let name = name.expect("a function follows the attribute");
            let is_run = if let Ok(module) = file.strip_prefix("tests/released") {
                let module = module.with_extension("").display().to_string();
                let module = module.trim_end_matches("/mod").replace('/', "::");
                released.contains(&format!("{module}::{name}"))
            } else if file.starts_with("tests/model") {
                proof.contains("target/model --ignored")
            } else {
                let is_word = |c: char| c.is_alphanumeric() || c == '_';
                proof.split(|c| !is_word(c)).any(|word| word == name)
            };
            let as_argument = [format!("\"{name}\""), format!("::{name}\"")];
            let starts_tests = text.contains("in_its_own_process(") || text.contains("--ignored\"");
            let is_started = starts_tests && as_argument.iter().any(|it| text.contains(it));
            if !is_run && !is_started {
                never_run.push(format!("{}: {name}", file.display()));
            }
            seen += 1;
        }
    }
    assert!(seen > 20, "found only {seen} ignored tests");
    assert!(
        never_run.is_empty(),
        "add these tests to tests/proof/parts.py, or make them benchmarks: {never_run:#?}"
    );
}

/// Cargo does not discover the targets of these two packages.
#[test]
fn every_example_and_integration_test_is_in_its_manifest() {
    let targets = || CRATES.iter().flat_map(|member| &member.targets);
    for folder in ["examples", "tests"] {
        for entry in fs::read_dir(root().join(folder)).expect("a directory of the repository") {
            let mut main = entry.expect("a directory entry").path();
            if main.extension().is_none_or(|extension| extension != "rs") {
                main.push("main.rs");
            }
            let is_listed = targets().any(|it| it["src_path"].as_str() == main.to_str());
            assert!(
                is_listed || !main.exists(),
                "{folder}/Cargo.toml lacks {main:?}"
            );
        }
    }
}

/// The paths in a document: link targets, and code spans that look like a path of the repository.
fn paths_in(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut in_fence = false;
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            in_fence = !in_fence;
            continue;
        }
        if in_fence {
            continue;
        }
        for target in line.split("](").skip(1) {
            let target = target.split([')', '#', ' ']).next().unwrap_or_default();
            if !target.is_empty() && !target.contains(':') {
                found.push(target.to_owned());
            }
        }
        for quoted in line.split('`').skip(1).step_by(2) {
            let plain = quoted
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || matches!(c, '/' | '.' | '_' | '-'));
            let top = quoted.split('/').next().unwrap_or_default();
            let is_path = quoted.contains('/') && plain && root().join(top).exists();
            let is_file = !quoted.contains('/')
                && plain
                && [".md", ".toml"]
                    .iter()
                    .any(|end| quoted.len() > end.len() && quoted.ends_with(end));
            if !top.is_empty() && (is_path || is_file) {
                found.push(quoted.to_owned());
            }
        }
    }
    found
}

#[test]
fn paths_in_documents_exist() {
    let mut documents = files(&root().join("docs"), "md");
    let others = [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "tests/README.md",
    ];
    documents.extend(others.map(|name| root().join(name)));
    let mut seen = 0;
    for document in documents {
        let text = fs::read_to_string(&document)
            .unwrap_or_else(|error| panic!("reading {}: {error}", document.display()));
        let beside = document.parent().expect("a document is in a directory");
        for path in paths_in(&text) {
            seen += 1;
            assert!(
                beside.join(&path).exists() || root().join(&path).exists(),
                "{} names {path}, which does not exist",
                document.display()
            );
        }
    }
    assert!(seen > 0, "found no path in any document");
}

/// The targets of the links in a document that stay within the repository, as `(file, anchor)`.
fn links_in(document: &Path) -> Vec<(PathBuf, String)> {
    let text = fs::read_to_string(document).expect("a document");
    let targets = text.split("](").skip(1);
    let targets = targets.filter_map(|rest| rest.split(')').next());
    let resolve = |target: &str| {
        let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
        let file = if path.is_empty() {
            document.canonicalize()
        } else {
            document.with_file_name(path).canonicalize()
        };
        let file = file.unwrap_or_else(|error| panic!("{}: {path}: {error}", document.display()));
        (file, anchor.to_owned())
    };
    let local = targets.filter(|target| !target.contains(':'));
    local.map(resolve).collect()
}

/// The anchors that GitHub gives to the headings of a document.
fn anchors_in(document: &Path) -> Vec<String> {
    let text = fs::read_to_string(document).expect("a document");
    let prose = text.split("```").step_by(2).flat_map(str::lines);
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim();
        let mut anchor = title.to_lowercase().replace(' ', "-");
        anchor.retain(|c| c.is_alphanumeric() || matches!(c, '-' | '_'));
        anchor
    };
    let headings = prose.filter(|line| line.starts_with('#'));
    headings.map(anchor).collect()
}

#[test]
fn the_index_reaches_every_page_and_links_reach_their_headings() {
    let index = root().join("docs/README.md");
    let mut pages = vec![
        index.canonicalize().expect("the index"),
        root().join("README.md"),
    ];
    pages.extend(links_in(&index).into_iter().map(|(page, _)| page));
    for page in files(&root().join("docs"), "md") {
        let is_listed = pages.contains(&page.canonicalize().expect("a page"));
        assert!(is_listed, "docs/README.md lacks {}", page.display());
    }
    let mut broken = Vec::new();
    for page in &pages {
        for (file, anchor) in links_in(page) {
            if !anchor.is_empty() && !anchors_in(&file).contains(&anchor) {
                broken.push(format!("{}: {}#{anchor}", page.display(), file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "no such heading: {broken:#?}");
}

/// Log lines and errors send their readers to sections of the manual.
#[test]
fn links_in_the_code_reach_their_headings() {
    let is_anchor = |c: char| c.is_ascii_alphanumeric() || c == '-';
    let mut seen = 0;
    for source in source_folders().flat_map(|folder| files(&root().join(folder), "rs")) {
        let text = fs::read_to_string(&source).expect("a source file");
        let words = text.split(|c| !is_anchor(c) && !matches!(c, '/' | '.' | '_' | '#'));
        let links = words.filter(|word| word.starts_with("docs/"));
        for (page, anchor) in links.filter_map(|link| link.split_once('#')) {
            seen += 1;
            let anchor = anchor.trim_end_matches('.');
            assert!(
                anchors_in(&root().join(page)).iter().any(|it| it == anchor),
                "{} names {page}#{anchor}, which is no heading",
                source.display()
            );
        }
    }
    assert!(seen > 0, "found no link in the code");
}
