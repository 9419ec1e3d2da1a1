//! The changes of a batch to the library's part of the state, as a state on disk stores them
//! (`DurableState::save_changes`). `docs/file_format.md` has the bytes.
//!
//! Invariant: each record begins at the entry with which the one before it, or the checkpoint,
//! ends. So a start notices a lost record, unless that is the last one.

use std::io;

use storage::feed::FeedRecords;

use crate::state_machine::batch::EntryStamp;
use crate::state_machine::timers::Timers;
use crate::types::Index;

const VERSION: u16 = 1;
const REMEDY: &str =
    "Move the state machine's files away; if the log is compacted, replace the data directory too";

/// The entries of a record, and the stamp and version as of the last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) after: Index,
    pub(crate) last: Index,
    pub(crate) stamp: EntryStamp,
    pub(crate) effective_version: u16,
}

/// A decoded record.
#[derive(Debug)]
pub(crate) struct Changes<'a> {
    pub(crate) span: Span,
    pub(crate) timers: &'a [u8],
    pub(crate) feed_records: FeedRecords<'a>,
    pub(crate) sessions: &'a [u8],
}

impl Span {
    /// Replaces `out` by a record without sessions.
    pub(crate) fn encode(
        self,
        timers: &mut Timers,
        feed_records: FeedRecords<'_>,
        out: &mut Vec<u8>,
    ) {
        out.clear();
        out.extend([0; 4]);
        out.extend(VERSION.to_le_bytes());
        out.extend(self.effective_version.to_le_bytes());
        let numbers = [self.after, self.last, self.stamp.term, self.stamp.time_us];
        out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        put_part(out, |out| timers.take_changes(out));
        put_part(out, |out| out.extend_from_slice(feed_records.0));
        seal(out);
    }
}

/// Appends the bytes that `write` appends, behind their length.
pub(crate) fn put_part(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend([0; 8]);
    let begin = out.len();
    write(out);
    let len = (out.len() - begin) as u64;
    out[begin - 8..begin].copy_from_slice(&len.to_le_bytes());
}

pub(crate) fn take_part<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(u64::from_le_bytes(take(from)?)).ok()?;
    from.split_off(..len)
}

pub(crate) fn take<const N: usize>(from: &mut &[u8]) -> Option<[u8; N]> {
    from.split_off(..N)?.try_into().ok()
}

/// Writes the checksum of a record.
pub(crate) fn seal(record: &mut [u8]) {
    if let Some((crc, rest)) = record.split_first_chunk_mut() {
        *crc = crc32c::crc32c(rest).to_le_bytes();
    }
}

pub(crate) fn damaged() -> io::Error {
    invalid(format!("the stored changes are damaged. {REMEDY}"))
}

fn invalid(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}

impl<'a> Changes<'a> {
    /// Decodes the records that follow the checkpoint at `index`, in the order of their entries.
    pub(crate) fn after(mut index: Index, stored: &'a [Vec<u8>]) -> io::Result<Vec<Self>> {
        let mut all = stored
            .iter()
            .map(|it| Self::decode(it))
            .collect::<io::Result<Vec<_>>>()?;
        all.retain(|it| it.span.last > index);
        all.sort_by_key(|it| it.span.last);
        for Self { span, .. } in &all {
            if span.after != index {
                return Err(invalid(format!(
                    "the stored changes continue after entry {}, and not after entry {index}: keep those of each \
                     save_changes until the next save_checkpoint. {REMEDY}",
                    span.after
                )));
            }
            index = span.last;
        }
        Ok(all)
    }

    fn decode(mut bytes: &'a [u8]) -> io::Result<Self> {
        if take(&mut bytes) != Some(crc32c::crc32c(bytes).to_le_bytes()) || bytes.is_empty() {
            return Err(damaged());
        }
        if take(&mut bytes) != Some(VERSION.to_le_bytes()) {
            return Err(invalid(
                "the stored changes are of a later release: run that one".into(),
            ));
        }
        Self::decode_fields(bytes).ok_or_else(damaged)
    }

    fn decode_fields(mut bytes: &'a [u8]) -> Option<Self> {
        let effective_version = u16::from_le_bytes(take(&mut bytes)?);
        let mut number = || take(&mut bytes).map(u64::from_le_bytes);
        let (after, last, term, time_us) = (number()?, number()?, number()?, number()?);
        let stamp = EntryStamp { term, time_us };
        Some(Self {
            span: Span {
                after,
                last,
                stamp,
                effective_version,
            },
            timers: take_part(&mut bytes)?,
            feed_records: FeedRecords(take_part(&mut bytes)?),
            sessions: bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(after: Index, last: Index, timers: &mut Timers) -> Vec<u8> {
        let (term, time_us, effective_version, mut out) = (2, 3, 0x504, Vec::new());
        let stamp = EntryStamp { term, time_us };
        Span {
            after,
            last,
            stamp,
            effective_version,
        }
        .encode(timers, FeedRecords(b"notes"), &mut out);
        out
    }

    #[test]
    fn a_record_keeps_its_bytes_and_notices_damage() {
        let mut timers = Timers::default();
        timers.set(5, 6, 0).expect("in range");
        timers.begin_changes();
        let mut restarted = timers.clone();
        timers.cancel(5);
        timers.set(8, 9, 0).expect("in range");
        let bytes = record(6, 7, &mut timers);
        let numbers = [6, 7, 2, 3, 32, 5, u64::MAX, 8, 9, 5]
            .map(u64::to_le_bytes)
            .concat();
        assert_eq!(bytes[4..], [&[1, 0, 4, 5], &numbers[..], b"notes"].concat());
        restarted.redo(Changes::decode(&bytes).expect("intact").timers);
        assert_eq!(restarted.encode(), timers.encode());
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            Changes::decode(&damaged).expect_err("damaged");
            Changes::decode(&bytes[..at]).expect_err("cut off");
        }
    }

    #[test]
    fn records_may_come_in_any_order_but_none_may_be_missing() {
        let stored = [(5, 9), (0, 1), (3, 5)]
            .map(|(after, last)| record(after, last, &mut Timers::default()));
        let found = Changes::after(3, &stored).expect("complete");
        assert!(found.iter().map(|it| it.span.last).eq([5, 9]));
        let error = Changes::after(0, &stored).expect_err("a gap").to_string();
        assert!(
            error.contains("after entry 3, and not after entry 1"),
            "{error}"
        );
    }
}
