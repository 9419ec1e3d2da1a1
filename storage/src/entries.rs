//! The one writer and the one reader of entries. A record holds one entry, or a run of commands
//! (`run_payload.rs`); the users of this file see only entries.
//!
//! Invariant: the bytes of a run depend on nothing but its entries. So every node that cuts it at
//! the same index ([`cut_before`]) gets the same record, which the repair of a damaged one relies
//! on.

use crate::identifiers::Proposer;
use crate::record::{self, Encoded, HEADER_LEN, Header, KIND_COMMAND, KIND_SKIPPED, Record};
use crate::run_payload::{self, IS_SKIPPED, MAX_PREFIX_BYTES, MAX_RUN_BYTES};

/// A longer command is a record of its own: its header hardly counts.
pub const MAX_COMMAND_IN_RUN: usize = 1024;
/// The most bytes that [`pack`] adds to a command.
pub const PACKED_PREFIX: usize = 2;

/// Appends a command of up to [`MAX_COMMAND_IN_RUN`] bytes, in a form of which
/// [`EntryWriter::push_packed`] copies many at once.
#[inline(always)]
pub fn pack(packed: &mut Vec<u8>, command: &[u8]) {
    run_payload::push(packed, false, None, command);
}

/// The commands that were packed.
pub fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let command;
        (command, packed) = run_payload::split(packed, &mut 0)?;
        Some(command)
    })
}

/// Encodes consecutive entries of one term, time and proposer. Every call takes the same buffer,
/// and the last one is [`finish`](Self::finish).
#[derive(Debug)]
pub struct EntryWriter {
    /// The header of the open run, or with the index of the next record.
    header: Header,
    /// The commands in the open run; 0 if there is none.
    count: u16,
    /// The offset of the open run's payload in the buffer.
    payload_at: usize,
    /// The token of the last command in the open run, and its difference from the one before.
    token: u64,
    step: u64,
}

impl EntryWriter {
    /// Begins with entry `index`.
    pub fn new(index: u64, term: u64, time_us: u64, proposer: Proposer) -> Self {
        Self {
            header: Header {
                index,
                term,
                time_us,
                proposer,
                token: 0,
                kind: KIND_COMMAND,
            },
            count: 0,
            payload_at: 0,
            token: 0,
            step: 0,
        }
    }

    /// The index of the next entry.
    #[inline]
    pub fn next_index(&self) -> u64 {
        self.header.index + u64::from(self.count)
    }

    /// Appends an entry to `out`.
    #[inline(always)]
    pub fn push(&mut self, out: &mut Vec<u8>, kind: u8, token: u64, payload: &[u8]) {
        let is_command = matches!(kind, KIND_COMMAND | KIND_SKIPPED);
        if !(is_command && payload.len() <= MAX_COMMAND_IN_RUN) {
            return self.push_record(out, kind, token, payload);
        }
        let end = out.len() + MAX_PREFIX_BYTES + payload.len();
        if self.count == 0 || end > self.payload_at + MAX_RUN_BYTES {
            self.begin_run(out, token);
        }
        self.push_command(out, kind, token, payload);
    }

    /// Appends `count` packed commands, whose tokens rise by `step` from `token` on.
    pub fn push_packed(
        &mut self,
        out: &mut Vec<u8>,
        mut packed: &[u8],
        mut count: u16,
        (mut token, step): (u64, u64),
    ) {
        // They begin a run if the open one has no space for all.
        if out.len() + 2 * MAX_PREFIX_BYTES + packed.len() > self.payload_at + MAX_RUN_BYTES {
            self.finish(out);
        }
        while let Some((command, rest)) = run_payload::split(packed, &mut 0) {
            self.push(out, KIND_COMMAND, token, command);
            (packed, count) = (rest, count - 1);
            // Once the run has their step, their bytes are those of the run.
            if self.count > 0
                && self.step == step
                && out.len() + rest.len() <= self.payload_at + MAX_RUN_BYTES
            {
                out.extend_from_slice(rest);
                self.token = token.wrapping_add(step.wrapping_mul(count.into()));
                self.count += count;
                return;
            }
            token = token.wrapping_add(step);
        }
    }

    /// Completes the last record.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        let (count, mut header) = (std::mem::take(&mut self.count), self.header);
        match count {
            0 => return,
            1 => {
                let payload = &out[self.payload_at..];
                header.kind = kind_in_run(payload[0]);
                let (command, _) =
                    run_payload::split(payload, &mut 0).expect("it was just written");
                out.drain(self.payload_at..out.len() - command.len());
            }
            _ => {}
        }
        record::complete(out, self.payload_at - HEADER_LEN, &header, count);
        self.header.index += u64::from(count);
    }

    fn push_record(&mut self, out: &mut Vec<u8>, kind: u8, token: u64, payload: &[u8]) {
        self.finish(out);
        record::encode_into(
            out,
            &Header {
                kind,
                token,
                ..self.header
            },
            payload,
        );
        self.header.index += 1;
    }

    fn begin_run(&mut self, out: &mut Vec<u8>, token: u64) {
        self.finish(out);
        out.extend_from_slice(&[0; HEADER_LEN]);
        (self.header.token, self.token, self.step) = (token, token, 0);
        self.payload_at = out.len();
    }

    #[inline(always)]
    fn push_command(&mut self, out: &mut Vec<u8>, kind: u8, token: u64, command: &[u8]) {
        let step = token.wrapping_sub(self.token);
        let changed = (step != self.step).then_some(step);
        run_payload::push(out, kind == KIND_SKIPPED, changed, command);
        (self.token, self.step, self.count) = (token, step, self.count + 1);
    }
}

/// Reads the entries of records that this process has encoded or verified. It ends early at bytes
/// that are no record.
///
/// It is an iterator, and also a cursor that keeps the current entry: [`advance`](Self::advance)
/// copies no header inside a run.
#[derive(Clone, Debug)]
pub struct EntryReader<'a> {
    header: Header,
    payload: &'a [u8],
    /// The rest of the current run, and the step of its tokens.
    commands: &'a [u8],
    step: u64,
    /// The records after the current one.
    records: &'a [u8],
    last: u64,
}

impl<'a> EntryReader<'a> {
    /// Stands before entry `first`, which is in the first of `records`, and ends after `last`.
    pub fn new(records: &'a [u8], first: u64, last: u64) -> Self {
        let index = record::peek(records).map_or(first, |record| record.header.index);
        let mut reader = Self {
            header: Header {
                index: index.saturating_sub(1),
                term: 0,
                time_us: 0,
                proposer: Proposer::NONE,
                token: 0,
                kind: 0,
            },
            payload: &[],
            commands: &[],
            step: 0,
            records,
            last,
        };
        reader.skip_to(first.saturating_sub(1));
        reader
    }

    /// Moves forward to entry `index`, of which only index, term and time are known then. It reads
    /// a run only to stop inside it.
    pub fn skip_to(&mut self, index: u64) {
        while self.header.index < index {
            if self.commands.is_empty()
                && let Some((record, rest)) = Encoded::split(self.records)
                && record.count() <= index - self.header.index
            {
                let index = self.header.index + record.count();
                (self.header, self.records) = (
                    Header {
                        index,
                        ..record.header()
                    },
                    rest,
                );
            } else if !self.advance() {
                return;
            }
        }
    }

    /// The header of the current entry. Before the first entry, only its index is known.
    #[inline]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The payload of the current entry.
    #[inline]
    pub fn payload(&self) -> &'a [u8] {
        self.payload
    }

    /// The bytes after the current entry.
    pub fn bytes_left(&self) -> usize {
        self.commands.len() + self.records.len()
    }

    /// The kind of the next entry; `None` at the end.
    #[inline(always)]
    pub fn next_kind(&self) -> Option<u8> {
        match self.commands.first() {
            _ if self.header.index >= self.last => None,
            Some(prefix) => Some(kind_in_run(*prefix)),
            None => match Encoded::split(self.records)?.0 {
                record if record.count() > 1 => record.payload.first().copied().map(kind_in_run),
                record => Some(record.header().kind),
            },
        }
    }

    /// Moves to the next entry; false at the end.
    #[inline(always)]
    pub fn advance(&mut self) -> bool {
        if self.header.index >= self.last {
            return false;
        }
        if self.commands.is_empty() {
            self.next_record()
        } else {
            self.next_command(self.header.index + 1)
        }
    }

    /// Moves to the next entry if that is a command of the same run, and so of the same proposer.
    /// False otherwise.
    #[inline(always)]
    pub fn advance_in_run(&mut self) -> bool {
        matches!(self.commands, [prefix, ..] if prefix & IS_SKIPPED == 0)
            && self.header.index < self.last
            && self.next_command(self.header.index + 1)
    }

    fn next_record(&mut self) -> bool {
        let Some((record, rest)) = Encoded::split(self.records) else {
            return false;
        };
        (self.header, self.payload, self.records) = (record.header(), record.payload, rest);
        if record.count() == 1 {
            return true;
        }
        (self.commands, self.step) = (record.payload, 0);
        self.next_command(self.header.index)
    }

    #[inline(always)]
    fn next_command(&mut self, index: u64) -> bool {
        let kind = self
            .commands
            .first()
            .map_or(0, |prefix| kind_in_run(*prefix));
        let Some((command, rest)) = run_payload::split(self.commands, &mut self.step) else {
            self.last = 0;
            return false;
        };
        self.header.index = index;
        self.header.kind = kind;
        self.header.token = self.header.token.wrapping_add(self.step);
        (self.payload, self.commands) = (command, rest);
        true
    }
}

impl<'a> Iterator for EntryReader<'a> {
    type Item = (Header, &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.advance().then_some((self.header, self.payload))
    }
}

#[inline(always)]
fn kind_in_run(prefix: u8) -> u8 {
    match prefix & IS_SKIPPED {
        0 => KIND_COMMAND,
        _ => KIND_SKIPPED,
    }
}

/// Appends verified `records` to `out`, without the entries before `first`. A log needs this to
/// begin after a snapshot inside a run.
pub fn cut_before(out: &mut Vec<u8>, mut records: &[u8], first: u64) {
    for record in record::walk(records).take_while(|record| record.header.index < first) {
        records = &records[record.bytes.len()..];
        if first <= record.last() {
            cut_run(out, &record, first);
        }
    }
    out.extend_from_slice(records);
}

#[cold]
fn cut_run(out: &mut Vec<u8>, run: &Record<'_>, first: u64) {
    let Header {
        term,
        time_us,
        proposer,
        ..
    } = run.header;
    let mut writer = EntryWriter::new(first, term, time_us, proposer);
    // The result is one record. It is no longer than the run: a step that it has to name was named
    // in the part that is cut off.
    for (header, command) in EntryReader::new(run.bytes, first, u64::MAX) {
        if writer.count == 0 {
            writer.begin_run(out, header.token);
        }
        writer.push_command(out, header.kind, header.token, command);
    }
    writer.finish(out);
}
