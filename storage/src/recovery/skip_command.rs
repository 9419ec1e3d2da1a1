//! Turns a command or a timer's entry in the log into one that no state machine gets, by order of
//! an operator (`ringraft repair`).
//!
//! First danger: some nodes skip the command and others apply it. So the group gets another number,
//! which follows from its earlier one and the index. Nodes that skip the same commands have the
//! same number, and refuse all others (`src/flow/network/presence.rs`). A node that joins later
//! gets the changed record with the log.
//!
//! The order may also name a session, which then ends at that entry without a call of the state
//! machine. The session becomes the entry's token, and is part of the group's new number. So the
//! log alone decides, and a later program whose `end_session` works replays it to the same state.
//!
//! Second danger: the power fails in between. The header of a record may lie in two sectors, and
//! half of it is damage. Hence these steps, each durable before the next. A start that finds the
//! file `skip` goes on with step 2:
//!
//! 1. Write the file `skip`: what the next two steps write, and where.
//! 2. Overwrite the header of the record: its kind, and so its checksum. The payload stays. In a
//!    run, set a bit of the command in place of the kind; `at` is the offset of its byte in the
//!    record.
//! 3. Write the new number of the group to the file `peers`.
//! 4. Remove the file.
//!
//! ```text
//!  0        8        12    14  16      24    32       40         48                  104
//!  ├ magic ─┼ crc32c ┼ ver ┼ at┼ index ┼ seq ┼ offset ┼ history ─┼ header of record ─┤
//! ```
//!
//! `tests/skip_command.rs` cuts the power before every single operation of this.

use crate::backend::bad_sector::BesideBadSector;
use crate::backend::{Dir, File};
use crate::entries::EntryReader;
use crate::error::{Doing, StorageError};
use crate::files::known_peers::KnownPeers;
use crate::files::patch::patch;
use crate::files::small_file;
use crate::identifiers::HistoryId;
use crate::log::segment::segment_name;
use crate::record::{
    self, HEADER_LEN, Header, KIND_SKIPPED, KIND_SKIPPED_TIMER, KIND_TIMER, Record, TOKEN_AT,
    skip_token, u16_at, u64_at,
};
use crate::run_payload::{self, IS_SKIPPED};

const SKIP_NAME: &str = "skip";
const LEN: usize = 48 + HEADER_LEN;
const VERSION: u16 = 1;
/// The version of an order for a command in a run.
const RUN_VERSION: u16 = 2;
const MAGIC: u64 = u64::from_le_bytes(*b"rr skip\n");

/// A command that is to be skipped, and everything that this changes in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkipCommand {
    pub(crate) index: u64,
    /// The history of the group afterwards.
    pub(crate) history: HistoryId,
    /// `None`: the log ends before the command, and gets it from the other nodes.
    pub(crate) record: Option<SkippedRecord>,
}

/// The new header of a record, and its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SkippedRecord {
    /// The number of the segment.
    pub(crate) seq: u64,
    pub(crate) offset: u64,
    pub(crate) header: [u8; HEADER_LEN],
    /// In a run: the offset of the command in the record. 0 otherwise.
    pub(crate) command_at: u16,
}

impl SkippedRecord {
    /// The change that makes a state machine skip entry `index` of this verified record, and the
    /// end of `session` at that entry.
    pub(crate) fn new(
        seq: u64,
        offset: u64,
        record: &Record<'_>,
        index: u64,
        session: Option<u64>,
    ) -> Self {
        let (mut bytes, mut command_at) = (record.bytes.to_vec(), 0);
        // The tokens of a run count from that of its header, so all of them move. No caller waits
        // for them, since every node has stopped.
        let token = session.map_or(record.header.token, |session| {
            let entry = EntryReader::new(record.bytes, index, index).next();
            let (entry, _) = entry.expect("it has the entry");
            skip_token(index, session).wrapping_sub(entry.token.wrapping_sub(record.header.token))
        });
        if record.last() > record.header.index {
            let rest = run_payload::after(record.payload, index - record.header.index);
            command_at = HEADER_LEN + record.payload.len() - rest.expect("it has the entry").len();
            bytes[command_at] |= IS_SKIPPED;
            bytes[TOKEN_AT..][..8].copy_from_slice(&token.to_le_bytes());
            record::store_checksum(&mut bytes);
        } else {
            let kind = match record.header.kind {
                // With a session the timer is not at fault, and stays pending.
                KIND_TIMER if session.is_none() => KIND_SKIPPED_TIMER,
                _ => KIND_SKIPPED,
            };
            record::encode_to(
                &mut bytes,
                &Header {
                    kind,
                    token,
                    ..record.header
                },
                record.payload,
            );
        }
        Self {
            seq,
            offset,
            header: bytes[..HEADER_LEN].try_into().expect("a whole header"),
            command_at: command_at as u16,
        }
    }
}

impl SkipCommand {
    /// The key of the timer, if the entry is that of a timer.
    pub fn timer(&self) -> Option<u64> {
        let header = record::peek(&self.record.as_ref()?.header).ok()?.header;
        (header.kind == KIND_SKIPPED_TIMER).then_some(header.token)
    }

    /// Writes the order to the directory. Durable when it returns. The next
    /// [`Log::open`](crate::Log::open) carries it out. The caller holds the lock of the directory,
    /// or knows that no process uses it.
    ///
    /// # Errors
    /// The file could not be written. Nothing has changed.
    pub fn order<D: Dir>(&self, dir: &D) -> Result<(), StorageError> {
        let bytes = self.encode();
        small_file::replace_file(dir, SKIP_NAME, LEN as u64, &bytes, &[0], true)
    }

    fn encode(&self) -> [u8; LEN] {
        let mut out = [0; LEN];
        out[16..24].copy_from_slice(&self.index.to_le_bytes());
        if let Some(record) = &self.record {
            out[14..16].copy_from_slice(&record.command_at.to_le_bytes());
            out[24..32].copy_from_slice(&record.seq.to_le_bytes());
            out[32..40].copy_from_slice(&record.offset.to_le_bytes());
            out[48..].copy_from_slice(&record.header);
        }
        out[40..48].copy_from_slice(&self.history.0.to_le_bytes());
        let version = version_for(&out);
        small_file::write_header(&mut out, MAGIC, version);
        out
    }

    fn decode(bytes: &[u8; LEN]) -> Self {
        let (index, history, offset) = (
            u64_at(bytes, 16),
            HistoryId(u64_at(bytes, 40)),
            u64_at(bytes, 32),
        );
        let record = (offset > 0).then(|| SkippedRecord {
            seq: u64_at(bytes, 24),
            command_at: u16_at(bytes, 14),
            offset,
            header: bytes[48..].try_into().expect("a whole header"),
        });
        Self {
            index,
            history,
            record,
        }
    }

    fn read<D: Dir>(dir: &D) -> Result<Self, StorageError> {
        let path = dir.path(SKIP_NAME);
        let file = dir.open(SKIP_NAME).doing("open", &path)?;
        let mut bytes = [0; LEN];
        file.read_with_retry(0, &mut bytes).doing("read", &path)?;
        if !small_file::is_intact(&bytes, MAGIC) {
            let detail =
                "a command was about to be skipped, and the record of it may be half written";
            return Err(StorageError::corrupt(&path, 0, detail));
        }
        small_file::check_version(&bytes, version_for(&bytes), &path)?;
        Ok(Self::decode(&bytes))
    }

    /// Steps 2 and 3. May be repeated.
    fn carry_out<D: Dir>(&self, dir: &D, peers: &mut KnownPeers<D>) -> Result<(), StorageError> {
        if let Some(SkippedRecord {
            seq,
            offset,
            header,
            command_at,
        }) = &self.record
        {
            let name = segment_name(*seq);
            let path = dir.path(&name);
            let file = dir.open(&name).doing("open", &path)?;
            patch(&file, *offset, header)?;
            if *command_at > 0 {
                let (at, mut byte) = (offset + u64::from(*command_at), [0]);
                file.read_with_retry(at, &mut byte)
                    .doing_at("read", &path, at)?;
                patch(&file, at, &[byte[0] | IS_SKIPPED])?;
            }
            file.sync().doing("flush", &path)?;
        }
        peers.skip(self.history, self.index)
    }
}

fn version_for(file: &[u8; LEN]) -> u16 {
    match u16_at(file, 14) {
        0 => VERSION,
        _ => RUN_VERSION,
    }
}

/// Finishes what an operator has ordered, before anything else is read from the log. `names`: the
/// files of the directory.
pub(crate) fn finish<D: Dir>(
    dir: &D,
    names: &[String],
    peers: &mut KnownPeers<D>,
) -> Result<(), StorageError> {
    if !names.iter().any(|name| name == SKIP_NAME) {
        return Ok(());
    }
    SkipCommand::read(dir)?.carry_out(dir, peers)?;
    dir.remove(SKIP_NAME)
        .doing("remove", &dir.path(SKIP_NAME))?;
    dir.sync_dir("").doing("flush the directory", &dir.path(""))
}
