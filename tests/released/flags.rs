//! The subcommands and flags of the executables: `flags.txt` of each release, from their `--help`.
//!
//! This build is asked for each of them, so a hidden alias counts. `--help` ends every command
//! line, and nothing is executed.
//!
//! | line | holds if |
//! |---|---|
//! | `command PROGRAM WORDS` | it has a help of its own. It demands its required flags and arguments |
//! | `accepts PROGRAM WORDS` | the command line is accepted |
//! | `takes PROGRAM WORDS` | no word is unexpected. `0` stands for any value, and may be refused |

use std::process::Command;

use crate::promises::{self, DEMANDS, Lines};
use crate::release::{Build, Release, root, run};

pub(crate) const PROGRAMS: [&str; 5] = [
    "counter",
    "ringraft",
    "ringraft-zookeeper",
    "ringraft-nacos",
    "ringraft-counter",
];

#[test]
fn every_released_flag_and_subcommand_is_accepted() {
    let flags_of = |release| promises::read(release, "flags.txt");
    // Each line costs a process, and most are in several releases.
    let of_any = Release::all().into_iter().flat_map(flags_of).collect();
    let holding = holding(Build::current(), &of_any);
    for release in Release::all() {
        promises::assert_kept(release, &flags_of(release), &holding);
    }
}

#[test]
fn every_program_prints_its_version_and_its_commit() {
    let mut git = Command::new("git");
    git.args(["rev-parse", "HEAD"]).current_dir(root());
    let commit = match option_env!("RINGRAFT_COMMIT") {
        Some(named) => named.to_owned(),
        None if root().join(".git").exists() => run(&mut git)[..8].to_owned(),
        None => "commit unknown".to_owned(),
    };
    for program in PROGRAMS {
        let printed = run(Build::current().command(program).arg("--version"));
        let expected = format!("{program} {} ({commit})\n", env!("CARGO_PKG_VERSION"));
        assert_eq!(printed.replace(", modified", ""), expected);
    }
}

#[test]
fn an_unknown_flag_or_subcommand_is_noticed() {
    let unknown = [
        "command ringraft log gone",
        "command ringraft-zookeeper gone",
        "accepts counter serve --gone",
        "accepts counter serve --flush=gone",
        "accepts counter serve --id",
        "takes counter serve --gone=0",
        "takes counter serve --rejoin=0",
        "takes ringraft log info 0 0",
    ];
    let holding = holding(Build::current(), &unknown.map(String::from).into());
    assert!(holding.is_empty(), "{holding:#?}");
}

#[test]
#[ignore = "tests/released/run record"]
fn record() {
    let (release, build, mut lines) = (Release::chosen(), Build::released(), Lines::new());
    // c85b340 has the first two.
    for program in &PROGRAMS[..if release.is_whole { 5 } else { 2 }] {
        list(&build, program, &mut lines);
    }
    let holding = holding(&build, &lines);
    let differing: Vec<_> = holding.symmetric_difference(&lines).collect();
    assert!(differing.is_empty(), "{differing:#?}");
    promises::record(release, "flags.txt", &lines);
}

/// The help for a command line, or the error.
fn help(build: &Build, line: &str) -> Result<String, String> {
    let mut words = line.split(' ');
    let mut command = build.command(words.next().expect("a program"));
    command.env("COLUMNS", "1000"); // `list` expects the values of a flag on one line.
    let output = command.args(words).arg("--help").output().expect("it runs");
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into())
    }
}

/// The lines that hold for a build, with the build's demands.
pub(crate) fn holding(build: &Build, lines: &Lines) -> Lines {
    let mut holding = Lines::new();
    for line in lines.iter().filter(|line| !line.contains(DEMANDS)) {
        let (kind, words) = line.split_once(' ').expect("a kind and a command line");
        let holds = match (kind, help(build, words)) {
            ("command", Ok(own)) => {
                holding.extend(demands(line, &own));
                // A program with an argument takes any word for that.
                let outer = words.rsplit_once(' ').map(|(outer, _)| help(build, outer));
                outer != Some(Ok(own))
            }
            ("takes", Err(error)) => error.starts_with("error: invalid value"),
            (_, answer) => answer.is_ok(),
        };
        holding.extend(holds.then(|| line.clone()));
    }
    holding
}

fn demands(offer: &str, help: &str) -> Vec<String> {
    let usage = help.lines().find_map(|line| line.strip_prefix("Usage: "));
    let flags = usage.expect("a usage").split(' ');
    let flags = flags
        .filter(|word| word.starts_with("--"))
        .map(String::from);
    let required = section(help, "Arguments:").filter(|word| word.starts_with('<'));
    let arguments = (1..=required.count()).map(|count| format!("argument {count}"));
    let demands = flags.chain(arguments);
    demands.map(|it| format!("{offer}{DEMANDS}{it}")).collect()
}

/// The first word of each item below a heading.
fn section<'a>(help: &'a str, heading: &'a str) -> impl Iterator<Item = &'a str> {
    let lines = help
        .lines()
        .skip_while(move |line| *line != heading)
        .skip(1);
    let lines = lines.take_while(|line| line.is_empty() || line.starts_with(' '));
    let words = lines.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    words.filter(|word| !word.is_empty())
}

/// Adds a command and all that is below it.
pub(crate) fn list(build: &Build, command: &str, lines: &mut Lines) {
    let help = help(build, command).expect("a help");
    let offer = format!("command {command}");
    lines.extend(demands(&offer, &help));
    lines.insert(offer);
    let arguments: String = section(&help, "Arguments:").map(|_| " 0").collect();
    lines.extend((!arguments.is_empty()).then(|| format!("takes {command}{arguments}")));
    let mut flag = "";
    for line in help.lines() {
        let item = line.trim_start();
        let is_flag = item.starts_with('-') && !item.starts_with("- ");
        if is_flag && line.len() - item.len() <= 6 {
            let form = item.split("  ").next().unwrap_or_default();
            let names = form.split([' ', ',']).filter(|word| word.starts_with('-'));
            for name in names {
                flag = name;
                if form.contains('<') {
                    lines.insert(format!("takes {command} {flag}=0"));
                }
                if !form.contains(" <") {
                    lines.insert(format!("accepts {command} {flag}"));
                }
            }
        }
        let listed = item.split_once("[possible values: ");
        let listed = listed.and_then(|(_, rest)| rest.split(']').next());
        let explained = item.strip_prefix("- ").and_then(|it| it.split(':').next());
        for value in listed.or(explained).iter().flat_map(|it| it.split(", ")) {
            lines.insert(match flag {
                "" => format!("accepts {command} {value}"), // Arguments precede the flags.
                _ => format!("accepts {command} {flag}={value}"),
            });
        }
    }
    for word in section(&help, "Commands:").filter(|word| *word != "help") {
        list(build, &format!("{command} {word}"), lines);
    }
}
