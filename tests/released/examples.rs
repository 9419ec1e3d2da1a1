//! The examples with their subcommands and flags: `examples.txt` of each release from d4346154 on.
//! The file of an earlier release has only the lines that the record of d4346154 lacks.
//!
//! The lines are those of `flags.txt`, and these:
//!
//! | line | holds if |
//! |---|---|
//! | `example NAME` | `examples/Cargo.toml` lists the example |
//! | `quotes NAME FLAG` | the source of an example without `--help` has the flag as a string |

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::programs;

use crate::flags;
use crate::promises::{self, Lines};
use crate::release::{Build, Release, from_script, root, run};

const FILE: &str = "examples.txt";
/// These examples ignore `--help`, and would run.
const WITHOUT_HELP: [&str; 4] = ["bookings", "election", "embed", "ledger"];

#[test]
fn every_released_example_takes_its_flags_and_subcommands() {
    let has_record = |it: &Release| it.includes("d4346154") || it.file(FILE).exists();
    let releases = Vec::from_iter(Release::all().into_iter().filter(has_record));
    let lines_of = |release: &Release| promises::read(*release, FILE);
    let holding = holding_now(&releases.iter().flat_map(lines_of).collect());
    for release in &releases {
        promises::assert_kept(*release, &lines_of(release), &holding);
    }
}

#[test]
fn a_missing_example_flag_or_subcommand_is_noticed() {
    let missing = [
        "example gone",
        "command gone",
        "command measure gone",
        "accepts measure idle --gone",
        "takes kv --gone=0",
        "quotes ledger --gone",
    ];
    let holding = holding_now(&missing.map(String::from).into());
    assert!(holding.is_empty(), "{holding:#?}");
}

#[test]
fn groups_prints_its_released_report() {
    let flags = ["--groups", "3", "--inflight", "4", "--seconds", "2"];
    let output = run(Command::new(programs::example("groups")).args(flags));
    let [hosts, heading, rows @ .., failure, verdict] = &Vec::from_iter(output.lines())[..] else {
        panic!("{output}");
    };
    assert_eq!(*hosts, "3 groups on 3 hosts");
    assert_eq!(*heading, "group  increments/s  after the failure");
    assert_eq!(rows.len(), 3, "{output}");
    for (group, row) in (0..).zip(rows) {
        let numbers: Result<Vec<u64>, _> = row.split_whitespace().map(str::parse).collect();
        let is_row = matches!(numbers.as_deref(), Ok(&[id, _, _]) if id == group);
        assert!(is_row, "{output}");
    }
    let (group, fault) = failure.split_once(" failed: ").expect("a failure");
    assert!(group.starts_with("group "), "{output}");
    assert!(fault.contains("the poisoned key"), "{output}");
    assert_eq!(*verdict, "the other groups counted every increment once");
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let release = Release::chosen();
    if !release.includes("d4346154") {
        return;
    }
    let sources = sources(Path::new(&from_script("RELEASED_SOURCE")));
    let (build, mut lines) = (Build::released(), Lines::new());
    for (name, source) in &sources {
        lines.insert(format!("example {name}"));
        if WITHOUT_HELP.contains(&name.as_str()) {
            lines.extend(quoted_flags(name, source));
        } else if !flags::PROGRAMS.contains(&name.as_str()) {
            flags::list(&build, name, &mut lines);
        }
    }
    let holding = holding(&build, &sources, &lines);
    let differing: Vec<_> = holding.symmetric_difference(&lines).collect();
    assert!(differing.is_empty(), "{differing:#?}");
    promises::record(release, FILE, &lines);
}

/// The main file of each example in this tree, by the example's name.
fn sources(tree: &Path) -> BTreeMap<String, PathBuf> {
    let folder = tree.join("examples");
    let manifest = fs::read_to_string(folder.join("Cargo.toml")).expect("read");
    let source = |table: &str| {
        let value = |key| {
            let value = table.lines().find_map(|line| line.strip_prefix(key));
            value.expect(key).trim_matches('"')
        };
        (value("name = ").to_owned(), folder.join(value("path = ")))
    };
    manifest.split("[[example]]").skip(1).map(source).collect()
}

fn quoted_flags(name: &str, source: &Path) -> Lines {
    let text = fs::read_to_string(source).expect("read");
    let quoted = text.split('"').filter(|part| part.starts_with("--"));
    quoted.map(|flag| format!("quotes {name} {flag}")).collect()
}

fn example_of(line: &str) -> &str {
    line.split(' ').nth(1).expect("a kind and an example")
}

/// The lines that hold for this tree. Builds the examples that have to be asked.
fn holding_now(lines: &Lines) -> Lines {
    let sources = sources(root());
    for name in sources.keys() {
        let is_named = lines.iter().any(|line| example_of(line) == name);
        if is_named && !WITHOUT_HELP.contains(&name.as_str()) {
            programs::example(name);
        }
    }
    holding(Build::current(), &sources, lines)
}

/// The lines that hold for a build, with the build's demands. The manifest decides whether an
/// example exists, because Cargo leaves the executable of a removed example in place.
fn holding(build: &Build, sources: &BTreeMap<String, PathBuf>, lines: &Lines) -> Lines {
    let (mut holding, mut command_lines) = (Lines::new(), Lines::new());
    for line in lines {
        let name = example_of(line);
        let Some(source) = sources.get(name) else {
            continue;
        };
        if line.starts_with("example ") {
            holding.insert(line.clone());
        } else if line.starts_with("quotes ") {
            holding.extend(quoted_flags(name, source).take(line));
        } else {
            command_lines.insert(line.clone());
        }
    }
    &holding | &flags::holding(build, &command_lines)
}
