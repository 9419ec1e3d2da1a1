//! Standard output, as text or JSON, and formatting of values.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};

use ratatui::crossterm::terminal;
use serde_json::{Value, json};
use storage::{MachineFormat, Member, Membership};

use crate::CliError;

/// The most ranges of groups that a line names.
const MAX_RANGES: usize = 6;
/// The most groups whose own lines fit on a terminal.
const MAX_DETAILED_GROUPS: usize = 8;

/// Follows "sound" for a snapshot or a backup. Only its own program can decode its state.
pub(crate) const BY_CHECKSUMS: &str = "(the checksums match; the tool does not decode the state)";

/// Buffered standard output. The command ends when the reader closes it.
#[derive(Debug)]
pub(crate) struct Output {
    sink: Sink,
    /// The width of the terminal. `None` for a file or a pipe, whose reader may be a script.
    width: Option<usize>,
    /// See [`summarises`](Output::summarises).
    is_brief: bool,
}

#[derive(Debug)]
enum Sink {
    Stdout(BufWriter<Stdout>),
    Memory(Vec<u8>),
}

impl Output {
    pub(crate) fn new() -> Output {
        let size = io::stdout().is_terminal().then(terminal::window_size);
        let width = size.and_then(Result::ok).map(|size| size.columns.into());
        Output {
            sink: Sink::Stdout(BufWriter::new(io::stdout())),
            width: width.filter(|width| *width > 0),
            is_brief: false,
        }
    }

    /// An empty output of the same width, which keeps its text for [`append`](Output::append).
    pub(crate) fn in_memory(&self) -> Output {
        Output {
            sink: Sink::Memory(Vec::new()),
            width: self.width,
            is_brief: self.is_brief,
        }
    }

    /// Declares whether the lines about single groups only report progress, so that a terminal can
    /// do without them.
    pub(crate) fn allow_summary(&mut self, is_allowed: bool) {
        self.is_brief = is_allowed && io::stdout().is_terminal();
    }

    /// Whether a summary takes the place of the lines about so many groups.
    pub(crate) fn summarises(&self, groups: usize) -> bool {
        self.is_brief && groups > MAX_DETAILED_GROUPS
    }

    pub(crate) fn width(&self) -> Option<usize> {
        self.width
    }

    /// The text of an output in memory.
    pub(crate) fn text(&self) -> &str {
        match &self.sink {
            Sink::Stdout(_) => "",
            Sink::Memory(bytes) => str::from_utf8(bytes).expect("only text is written"),
        }
    }

    pub(crate) fn append(&mut self, other: &Output) -> Result<(), CliError> {
        write!(self.writer(), "{}", other.text()).map_err(failed)
    }

    pub(crate) fn line(&mut self, line: impl fmt::Display) -> Result<(), CliError> {
        writeln!(self.writer(), "{line}").map_err(failed)
    }

    /// Prints a line that a terminal shows as several, broken between words. The further ones are
    /// indented more than the first.
    pub(crate) fn wrapped(&mut self, text: &str) -> Result<(), CliError> {
        let words = text.trim_start_matches(' ');
        let indent = &text[..text.len() - words.len()];
        let free_columns = |width: usize| width.saturating_sub(indent.len() + 2);
        let lines = wrap(words, self.width.map_or(usize::MAX, free_columns));
        let lines = lines.join(&format!("\n{indent}  "));
        self.line(format_args!("{indent}{lines}"))
    }

    /// Prints a row of a table, and a remark after it. On a narrow terminal the remark goes below.
    pub(crate) fn row(&mut self, columns: &str, remark: &str) -> Result<(), CliError> {
        let line = format!("{columns}{remark}");
        if self.width.is_none_or(|width| line.chars().count() <= width) {
            return self.line(line);
        }
        self.line(columns.trim_end())?;
        match remark.trim_start_matches([' ', ';']) {
            "" => Ok(()),
            remark => self.wrapped(&format!("    {remark}")),
        }
    }

    pub(crate) fn json(&mut self, value: &Value) -> Result<(), CliError> {
        let text = serde_json::to_string_pretty(value).expect("the value has only string keys");
        self.line(text)
    }

    pub(crate) fn flush(&mut self) -> Result<(), CliError> {
        self.writer().flush().map_err(failed)
    }

    fn writer(&mut self) -> &mut dyn Write {
        match &mut self.sink {
            Sink::Stdout(stdout) => stdout,
            Sink::Memory(bytes) => bytes,
        }
    }
}

/// Breaks a text between words into lines of at most `width`, apart from longer words.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.into()),
        }
    }
    lines
}

/// Names some groups in a few words, such as `5 groups (1-4, 9)`.
pub(crate) fn groups(groups: &BTreeSet<u32>) -> String {
    let groups = Vec::from_iter(groups.iter().copied());
    let ranges = groups.chunk_by(|a, b| a + 1 == *b).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    });
    let mut ranges = Vec::from_iter(ranges);
    if ranges.len() > MAX_RANGES {
        ranges.splice(MAX_RANGES.., ["...".into()]);
    }
    match groups[..] {
        [group] => format!("group {group}"),
        _ => format!("{} groups ({})", groups.len(), ranges.join(", ")),
    }
}

/// Names some nodes, such as `nodes 4, 5`.
pub(crate) fn nodes(nodes: &BTreeSet<u32>) -> String {
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", ids(nodes))
}

/// The ids, separated by commas.
pub(crate) fn ids(nodes: &BTreeSet<u32>) -> String {
    Vec::from_iter(nodes.iter().map(u32::to_string)).join(", ")
}

fn failed(error: io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::OutputClosed,
        _ => CliError::Message(format!("cannot write the output: {error}")),
    }
}

/// Formats ids and incarnations for JSON, where readers that use doubles would round the numbers.
pub(crate) fn hex(id: impl std::fmt::LowerHex) -> String {
    format!("{id:#x}")
}

/// Two hexadecimal digits for each byte.
pub(crate) fn hex_digits(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    String::from_iter(digits.filter_map(|digit| char::from_digit(digit.into(), 16)))
}

/// The format of a state machine, as JSON.
pub(crate) fn machine(machine: MachineFormat) -> Value {
    let service = machine.service.as_str();
    json!({ "kind": machine.kind, "version": machine.version, "service": service })
}

/// A membership, as JSON.
pub(crate) fn membership(membership: &Membership) -> Value {
    json!({
        "founding": hex(membership.history),
        "index": membership.index,
        "joint": membership.joint,
        "forced": membership.forced,
        "members": members(membership),
    })
}

/// The members only, as JSON.
pub(crate) fn members(membership: &Membership) -> Value {
    let member = |member: &Member| {
        json!({
            "node": member.id.0,
            "incarnation": hex(member.incarnation),
            "address": member.address,
            "voter": member.voter,
            "outgoing": member.outgoing,
            "learner": member.learner,
            "priority": member.priority,
        })
    };
    membership.members().iter().map(member).collect()
}

/// The last index that a log may lack; `null` if unknown.
pub(crate) fn upto(index: u64) -> Value {
    match index {
        u64::MAX => Value::Null,
        index => index.into(),
    }
}

/// Formats a size for people.
pub(crate) fn bytes(n: u64) -> String {
    const UNITS: [&str; 4] = ["KiB", "MiB", "GiB", "TiB"];
    if n < 1024 {
        return format!("{n} B");
    }
    let (mut value, mut unit) = (n as f64 / 1024.0, 0);
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        (value, unit) = (value / 1024.0, unit + 1);
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// Formats the records of a log. One that begins later than with record 1 has a snapshot of
/// everything before.
pub(crate) fn records(first: u64, last: u64) -> String {
    match (first, last) {
        (0 | 1, 0) => "no records".to_owned(),
        _ if first > last => format!("a snapshot up to {last}, and no records after it"),
        _ => format!("records {first}..={last}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_without_records_may_follow_a_snapshot() {
        assert_eq!(records(1, 0), "no records");
        assert_eq!(records(8, 7), "a snapshot up to 7, and no records after it");
        assert_eq!(records(8, 9), "records 8..=9");
    }

    #[test]
    fn only_a_narrow_terminal_breaks_a_row() {
        let print = |width| {
            let sink = Sink::Memory(Vec::new());
            let mut out = Output {
                sink,
                width,
                is_brief: false,
            };
            out.row("  a  b  ", "; sealed at index 7").expect("memory");
            out.text().to_owned()
        };
        assert_eq!(print(None), "  a  b  ; sealed at index 7\n");
        assert_eq!(print(Some(27)), print(None));
        assert_eq!(print(Some(20)), "  a  b\n    sealed at\n      index 7\n");
    }

    #[test]
    fn many_groups_are_named_in_a_few_words() {
        assert_eq!(groups(&[7].into()), "group 7");
        assert_eq!(groups(&[1, 2, 3, 4, 9].into()), "5 groups (1-4, 9)");
        let even = groups(&(0..1000).step_by(2).collect());
        assert_eq!(even, "500 groups (0, 2, 4, 6, 8, 10, ...)");
    }

    #[test]
    fn sizes_are_shown_in_a_fitting_unit() {
        let shown = [0, 1023, 1024, 1536, 64 << 20, 1 << 50].map(bytes);
        assert_eq!(
            shown,
            [
                "0 B",
                "1023 B",
                "1.0 KiB",
                "1.5 KiB",
                "64.0 MiB",
                "1024.0 TiB"
            ]
        );
    }
}
