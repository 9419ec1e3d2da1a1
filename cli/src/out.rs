//! Standard output, as text or JSON, and formatting of values.

use std::fmt;
use std::io::{self, BufWriter, Stdout, Write};

use serde_json::{Value, json};
use storage::{MachineFormat, Member, Membership};

use crate::CliError;

/// Buffered standard output. The command ends when the reader closes it.
#[derive(Debug)]
pub(crate) struct Output {
    out: BufWriter<Stdout>,
}

impl Output {
    pub(crate) fn new() -> Output {
        Output {
            out: BufWriter::new(io::stdout()),
        }
    }

    pub(crate) fn line(&mut self, line: impl fmt::Display) -> Result<(), CliError> {
        writeln!(self.out, "{line}").map_err(failed)
    }

    pub(crate) fn json(&mut self, value: &Value) -> Result<(), CliError> {
        let text = serde_json::to_string_pretty(value).expect("the value has only string keys");
        self.line(text)
    }

    pub(crate) fn flush(&mut self) -> Result<(), CliError> {
        self.out.flush().map_err(failed)
    }
}

fn failed(error: io::Error) -> CliError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CliError::OutputClosed,
        _ => CliError::Message(format!("cannot write the output: {error}")),
    }
}

/// Formats ids and incarnations for JSON, where readers that use doubles would round the numbers.
pub(crate) fn hex(id: u64) -> String {
    format!("{id:#x}")
}

/// The format of a state machine, as JSON.
pub(crate) fn machine(machine: MachineFormat) -> Value {
    let service = machine.service.as_str();
    json!({ "kind": machine.kind, "version": machine.version, "service": service })
}

/// A membership, as JSON.
pub(crate) fn membership(membership: &Membership) -> Value {
    json!({
        "founding": hex(membership.founding),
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
            "node": member.id,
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
