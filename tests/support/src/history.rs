//! The recorded history and its linearizability check.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use ringraft::sim::linear::{self, counter, register};

/// Search limit of the register checker. A valid history needs a few thousand steps.
pub(crate) const MAX_SEARCH_STEPS: u64 = 4_000_000;

/// Orders calls and returns: if one operation returned before another was called, its number is
/// smaller.
static EVENTS: AtomicU64 = AtomicU64::new(1);

pub fn event() -> u64 {
    EVENTS.fetch_add(1, Ordering::SeqCst)
}

/// An operation with its result; the result is `None` where the outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Increment(Option<u64>),
    ReadCounter(u64),
    Register(register::Kind),
}

#[derive(Clone, Debug)]
pub struct Record {
    pub client: usize,
    pub key: String,
    pub call: u64,
    /// `u64::MAX` when the outcome is unknown.
    pub ret: u64,
    /// When the reply arrived.
    pub at: Instant,
    pub operation: Operation,
}

impl Record {
    pub fn is_known(&self) -> bool {
        self.ret != u64::MAX
    }

    pub fn is_write(&self) -> bool {
        !matches!(
            self.operation,
            Operation::ReadCounter(_) | Operation::Register(register::Kind::Read(_))
        )
    }
}

/// Checks each key's history. The error names the first key that is not linearizable, and why.
pub fn check(records: &[Record]) -> Result<(), String> {
    let mut keys: BTreeMap<&str, Vec<&Record>> = BTreeMap::new();
    for record in records {
        keys.entry(&record.key).or_default().push(record);
    }
    keys.into_iter().try_for_each(|(key, records)| {
        check_key(&records).map_err(|why| format!("key {key}, {} operations: {why}", records.len()))
    })
}

fn check_key(records: &[&Record]) -> Result<(), String> {
    let (mut counts, mut registers) = (Vec::new(), Vec::new());
    for record in records {
        let &&Record {
            call,
            ret,
            operation,
            ..
        } = record;
        match operation {
            Operation::Increment(value) => {
                let what = counter::Kind::Increment(value);
                counts.push(counter::Op { call, ret, what });
            }
            Operation::ReadCounter(value) => {
                let what = counter::Kind::Read(value);
                counts.push(counter::Op { call, ret, what });
            }
            Operation::Register(what) => registers.push(register::Op { call, ret, what }),
        }
    }
    linear::check(&counts)?;
    match register::check(&registers, MAX_SEARCH_STEPS) {
        register::Verdict::Linearizable => Ok(()),
        register::Verdict::Violation { explained, stuck } => Err(format!(
            "after {explained} operations, none of these can come next: {stuck:?}"
        )),
        register::Verdict::GaveUp { steps } => Err(format!(
            "no verdict after {steps} steps; a valid history needs far fewer"
        )),
    }
}

/// The longest time without an acknowledged write between `begin` and `end`.
pub fn longest_write_gap(records: &[Record], begin: Instant, end: Instant) -> std::time::Duration {
    let writes = records
        .iter()
        .filter(|record| record.is_write() && record.is_known());
    let mut times: Vec<Instant> = writes.map(|record| record.at).collect();
    times.extend([begin, end]);
    times.sort_unstable();
    times
        .windows(2)
        .map(|two| two[1] - two[0])
        .max()
        .unwrap_or_default()
}

/// One line per operation, ordered by call; `-` if the operation never returned.
pub fn render(records: &[Record]) -> String {
    let mut sorted: Vec<&Record> = records.iter().collect();
    sorted.sort_unstable_by_key(|record| record.call);
    let mut text = "# key call return client operation\n".to_owned();
    for Record {
        key,
        call,
        ret,
        client,
        operation,
        ..
    } in sorted
    {
        let ret = if *ret == u64::MAX {
            "-".to_owned()
        } else {
            ret.to_string()
        };
        // Writing to a String cannot fail.
        let _ = writeln!(text, "{key} {call} {ret} {client} {operation:?}");
    }
    text
}
