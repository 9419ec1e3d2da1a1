//! The file `meta`: term and vote, and an unfinished truncation or replacement of the log.
//!
//! Two slots, in separate blocks:
//!
//! ```text
//!  0        8        12   14     15   16        24     32         40              48            56           64
//!  ├ magic ─┼ crc32c ┼ ver┼flags ┼ 0 ─┼sequence ┼ term ┼voted_for ┼truncate_after ┼ incarnation ┼ reset_term ┤
//!                                                               │or reset_to     │
//! ```
//!
//! The slot with the higher sequence is effective. Invariants:
//! - A slot is written only while the other one holds the last durable state, so a torn write loses
//!   nothing durable.
//! - No slot is written while its flush runs. States saved meanwhile wait for the next write.
//!
//! Once a state is durable in one slot, the next flush of any kind writes it to the other slot too.
//! From then on either slot can go bad without a loss.

use std::path::Path;

use ringraft_session::NodeId;

use crate::backend::File;
use crate::backend::bad_sector::BesideBadSector;
use crate::backend::is_media_error;
use crate::error::{CHECK_DIRECTORY, Doing, StorageError};
use crate::files::small_file;
use crate::identifiers::Incarnation;
use crate::record::u64_at;

/// Name of the file in the log's directory.
pub(crate) const META_NAME: &str = "meta";
/// Length of the file in bytes.
pub(crate) const META_LEN: u64 = 2 * SLOT_STEP;

/// Distance and length of the slots, in bytes.
pub(crate) const SLOT_STEP: u64 = 4096;
pub(crate) const SLOT_LEN: usize = 64;
const VERSION: u16 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"rr meta\n");
const VOTED: u8 = 1;
const TRUNCATE: u8 = 2;
const RESET: u8 = 4;

/// The term a node is in, and its vote in that term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    /// The latest term that the node has seen; 0 in a new directory.
    pub term: u64,
    /// The candidate that got its vote in this term, if any.
    pub voted_for: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MetaState {
    pub(crate) vote: Vote,
    /// The log is being truncated after this index. Recovery finishes it.
    pub(crate) truncate_after: Option<u64>,
    /// The log is being replaced by an empty one after this index and term. Recovery finishes it.
    /// Excludes `truncate_after`.
    pub(crate) reset_to: Option<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Slot {
    pub(crate) sequence: u64,
    pub(crate) incarnation: Incarnation,
    pub(crate) state: MetaState,
}

impl Slot {
    fn encode(&self) -> [u8; SLOT_LEN] {
        let mut out = [0; SLOT_LEN];
        let MetaState {
            vote,
            truncate_after,
            reset_to,
        } = self.state;
        assert!(
            truncate_after.is_none() || reset_to.is_none(),
            "a truncation after {truncate_after:?} while the log is replaced by {reset_to:?}"
        );
        let flag = |set: bool, flag| if set { flag } else { 0 };
        out[14] = flag(vote.voted_for.is_some(), VOTED)
            | flag(truncate_after.is_some(), TRUNCATE)
            | flag(reset_to.is_some(), RESET);
        out[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        out[24..32].copy_from_slice(&vote.term.to_le_bytes());
        out[32..40].copy_from_slice(&vote.voted_for.map_or(0, NodeId::to_u64).to_le_bytes());
        let (reset_index, reset_term) = reset_to.unwrap_or_default();
        let index = truncate_after.unwrap_or(reset_index);
        out[40..48].copy_from_slice(&index.to_le_bytes());
        out[48..56].copy_from_slice(&self.incarnation.0.to_le_bytes());
        out[56..64].copy_from_slice(&reset_term.to_le_bytes());
        small_file::write_header(&mut out, MAGIC, VERSION);
        out
    }

    /// `Ok(None)`: torn or damaged.
    fn decode(bytes: &[u8; SLOT_LEN], path: &Path) -> Result<Option<Slot>, StorageError> {
        if !small_file::is_intact(bytes, MAGIC) {
            return Ok(None);
        }
        small_file::check_version(bytes, VERSION, path)?;
        let flag = |flag, at| (bytes[14] & flag != 0).then(|| u64_at(bytes, at));
        // A vote for an id that no node can have still uses up the vote of its term.
        let candidate = |field| NodeId::from_u64(field).unwrap_or(NodeId::NONE);
        let vote = Vote {
            term: u64_at(bytes, 24),
            voted_for: flag(VOTED, 32).map(candidate),
        };
        let state = MetaState {
            vote,
            truncate_after: flag(TRUNCATE, 40),
            reset_to: flag(RESET, 40).map(|index| (index, u64_at(bytes, 56))),
        };
        let (sequence, incarnation) = (u64_at(bytes, 16), Incarnation(u64_at(bytes, 48)));
        Ok(Some(Slot {
            sequence,
            incarnation,
            state,
        }))
    }
}

/// The open file, and the state to be written to it.
#[derive(Debug)]
pub(crate) struct Meta<F> {
    pub(crate) file: F,
    /// The state to save, until it is written.
    unwritten: Option<Box<MetaState>>,
    /// The state last written, until it is durable.
    written_state: Option<Box<MetaState>>,
    durable_state: MetaState,
    incarnation: Incarnation,
    /// Sequence of the slot last written. Slot number: `sequence % 2`.
    sequence: u64,
    /// Sequence of the slot with the last durable state.
    durable: u64,
    /// Only one slot holds the last durable state.
    one_copy: bool,
}

impl<F: File> Meta<F> {
    /// Initializes a new file. The caller makes it durable.
    pub(crate) fn create(file: F, incarnation: Incarnation) -> Result<Meta<F>, StorageError> {
        let state = MetaState::default();
        for sequence in 0..2 {
            let slot = Slot {
                sequence,
                incarnation,
                state,
            };
            let at = sequence * SLOT_STEP;
            file.write_at(at, &slot.encode())
                .doing_at("write", file.path(), at)?;
        }
        let slot = Slot {
            sequence: 1,
            incarnation,
            state,
        };
        Ok(Meta::holding(file, slot, false))
    }

    /// Reads the file. Also returns whether one slot was bad.
    pub(crate) fn open(file: F, incarnation: Incarnation) -> Result<(Meta<F>, bool), StorageError> {
        let path = file.path();
        let slots = read_slots(&file)?;
        let bad_slot = slots.contains(&None);
        let Some(slot) = slots
            .iter()
            .flatten()
            .copied()
            .max_by_key(|slot| slot.sequence)
        else {
            // Starting with term 0 instead would allow a second vote in a term.
            let detail = "both copies of term and vote are damaged";
            return Err(StorageError::corrupt(path, 0, detail));
        };
        if slot.incarnation != incarnation {
            return Err(StorageError::Foreign {
                path: path.into(),
                kind: "incarnation",
                found: slot.incarnation.0,
                expected: incarnation.0,
                advice: CHECK_DIRECTORY.into(),
            });
        }
        let one_copy = !slots
            .iter()
            .flatten()
            .all(|other| other.state == slot.state)
            || bad_slot;
        Ok((Meta::holding(file, slot, one_copy), bad_slot))
    }

    fn holding(file: F, slot: Slot, one_copy: bool) -> Meta<F> {
        let Slot {
            sequence,
            incarnation,
            state,
        } = slot;
        Meta {
            file,
            unwritten: None,
            written_state: None,
            durable_state: state,
            incarnation,
            sequence,
            durable: sequence,
            one_copy,
        }
    }

    /// Whether a file of an unknown directory holds a term, a vote or an unfinished operation.
    pub(crate) fn is_used(file: &F) -> Result<bool, StorageError> {
        let len = file.length().doing("read the length of", file.path())?;
        let new = |slot: &Slot| slot.state == MetaState::default();
        Ok(len == META_LEN && !read_slots(file)?.iter().flatten().all(new))
    }

    pub(crate) fn state(&self) -> MetaState {
        let newest = self.unwritten.as_ref().or(self.written_state.as_ref());
        newest.map_or(self.durable_state, |state| **state)
    }

    pub(crate) fn durable_state(&self) -> MetaState {
        self.durable_state
    }

    /// Sets the state to save. [`Meta::write`] writes it.
    pub(crate) fn set(&mut self, state: MetaState) {
        self.unwritten = Some(Box::new(state));
    }

    /// Whether the state still has to be written.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.unwritten.is_some()
    }

    /// Whether the state still has to be written, or its write is not known to be durable.
    pub(crate) fn is_dirty(&self) -> bool {
        self.is_unwritten() || self.sequence != self.durable
    }

    /// Writes the effective slot again, unchanged. After a failed flush it may be in the page cache
    /// only, in pages that the kernel considers clean.
    pub(crate) fn rewrite(&mut self) -> Result<(), StorageError> {
        let (sequence, incarnation) = (self.durable, self.incarnation);
        let slot = Slot {
            sequence,
            incarnation,
            state: self.durable_state,
        };
        let at = sequence % 2 * SLOT_STEP;
        self.file
            .write_at(at, &slot.encode())
            .doing_at("write", self.file.path(), at)
    }

    /// Whether a write would help although the state is durable: it would bring the second slot up
    /// to date.
    pub(crate) fn needs_second_copy(&self) -> bool {
        self.one_copy
    }

    /// Writes the state to the slot that does not hold the last durable state. No flush may be
    /// running.
    pub(crate) fn write(&mut self) -> Result<(), StorageError> {
        let (sequence, incarnation) = (self.durable + 1, self.incarnation);
        let at = sequence % 2 * SLOT_STEP;
        let bytes = Slot {
            sequence,
            incarnation,
            state: self.state(),
        }
        .encode();
        self.file
            .write_at(at, &bytes)
            .doing_at("write", self.file.path(), at)?;
        self.sequence = sequence;
        self.written_state = Some(Box::new(self.state()));
        self.unwritten = None;
        Ok(())
    }

    /// Records that the last write is durable.
    pub(crate) fn flushed(&mut self) {
        if let Some(written) = self.written_state.take() {
            self.one_copy = self.durable_state != *written;
            self.durable_state = *written;
        }
        self.durable = self.sequence;
    }
}

/// Reads both slots; `None` for one that is torn or damaged.
pub(crate) fn read_slots<F: File>(file: &F) -> Result<[Option<Slot>; 2], StorageError> {
    let path = file.path();
    let len = file.length().doing("read the length of", path)?;
    if len != META_LEN {
        let detail = format!("the file has {len} bytes instead of {META_LEN}");
        return Err(StorageError::corrupt(path, 0, detail));
    }
    let mut slots = [None; 2];
    for (number, slot) in (0..).zip(&mut slots) {
        let (mut bytes, at) = ([0; SLOT_LEN], number * SLOT_STEP);
        match file.read_with_retry(at, &mut bytes) {
            // Each slot has a page of its own, so the other one may still be readable.
            Err(error) if is_media_error(&error) => continue,
            read => read.doing_at("read", path, at)?,
        }
        *slot = Slot::decode(&bytes, path)?.filter(|slot| slot.sequence % 2 == number);
    }
    Ok(slots)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::backend::Dir;
    use crate::simulated::memory::{Loss, Memory, MemoryFile};

    fn voted(term: u64, voted_for: u32) -> MetaState {
        let vote = Vote {
            term,
            voted_for: Some(NodeId(voted_for)),
        };
        MetaState {
            vote,
            truncate_after: None,
            reset_to: None,
        }
    }

    fn new_file() -> (Memory, Meta<MemoryFile>) {
        let memory = Memory::new(1);
        let file = memory.create(META_NAME, META_LEN).expect("created");
        let meta = Meta::create(file, Incarnation(42)).expect("written");
        meta.file.sync().expect("synced");
        memory.sync_dir("").expect("synced");
        (memory, meta)
    }

    fn reopen(memory: &Memory) -> Result<(Meta<MemoryFile>, bool), StorageError> {
        Meta::open(
            memory.open(META_NAME).expect("it is there"),
            Incarnation(42),
        )
    }

    fn save(meta: &mut Meta<MemoryFile>, state: MetaState) {
        meta.set(state);
        meta.write().expect("written");
        meta.file.sync().expect("synced");
        meta.flushed();
    }

    #[test]
    fn a_new_node_has_not_voted() {
        let (memory, _) = new_file();
        let (meta, bad_slot) = reopen(&memory).expect("sound");
        assert_eq!((meta.state(), bad_slot), (MetaState::default(), false));
    }

    #[test]
    fn the_last_saved_state_is_read_back() {
        let (memory, mut meta) = new_file();
        for term in 1..=5 {
            save(&mut meta, voted(term, 3));
            assert_eq!(
                reopen(&memory.power_cut(Loss::All))
                    .expect("sound")
                    .0
                    .state(),
                voted(term, 3)
            );
        }
        let intent = MetaState {
            truncate_after: Some(0),
            ..voted(5, 0)
        };
        save(&mut meta, intent);
        assert_eq!(reopen(&memory).expect("sound").0.state(), intent);
    }

    #[test]
    fn the_durable_state_survives_any_loss_of_later_writes() {
        let (memory, mut meta) = new_file();
        save(&mut meta, voted(7, 1));
        for term in 8..=11 {
            // Written, but never flushed.
            meta.set(voted(term, 2));
            meta.write().expect("written");
            for seed in 0..8 {
                let left = memory.power_cut(Loss::Random(seed));
                let state = reopen(&left).expect("one slot is good").0.state();
                assert!(state == voted(7, 1) || state == voted(term, 2), "{state:?}");
            }
            // Torn within a sector. No disk should do that, but the checksum finds it.
            let torn = memory.power_cut(Loss::Nothing);
            let slot = (meta.sequence % 2 * SLOT_STEP) as usize;
            torn.damage(META_NAME, |bytes| bytes[slot + 24] ^= 0xFF)
                .expect("damaged");
            let (meta, bad_slot) = reopen(&torn).expect("one slot is good");
            assert_eq!((meta.state(), bad_slot), (voted(7, 1), true));
        }
    }

    #[test]
    fn two_damaged_slots_are_an_error_and_not_term_0() {
        let (memory, mut meta) = new_file();
        save(&mut meta, voted(7, 1));
        memory
            .damage(META_NAME, |bytes| {
                bytes[20] ^= 1;
                bytes[SLOT_STEP as usize + 20] ^= 1;
            })
            .expect("damaged");
        let error = reopen(&memory).expect_err("nothing to trust").to_string();
        assert!(error.contains("both copies of term and vote"), "{error}");
    }

    #[test]
    fn the_meta_file_of_another_directory_is_refused() {
        let (memory, _) = new_file();
        let file = memory.open(META_NAME).expect("it is there");
        assert_matches!(
            Meta::open(file, Incarnation(43)),
            Err(StorageError::Foreign { .. })
        );
    }
}
