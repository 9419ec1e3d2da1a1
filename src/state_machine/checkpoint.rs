//! Checkpoints of a state machine that keeps its state in files of its own.
//!
//! ```text
//!  0        4         6          8       16     24        32
//!  ├ crc32c ┼ version ┼ commands ┼ index ┼ term ┼ time_us ┼─ timers (`timers.rs`) ─┼─ the table of `Sessions`, to the end ─┤
//! ```
//!
//! `commands` is the version of the commands. Releases before 0.1.2 read it as a part of `version`,
//! and so refuse any but 0.

use std::{fmt, io};

use crate::state_machine::batch::EntryStamp;
use crate::state_machine::timers::Timers;
use crate::types::Index;

const VERSION: u16 = 1;

/// An on-disk state machine, which keeps its own state, for example in a database: see
/// [`StateMachine::durable`](crate::StateMachine::durable).
///
/// The node asks for a checkpoint where it would take a snapshot of a state in memory, and then
/// compacts the log. It takes a [`snapshot`](crate::StateMachine::snapshot) only when a follower or
/// a backup needs one. A start loads the last checkpoint, and applies the entries after it.
///
/// Without snapshots, a node has to keep its whole log for its peers. To find that out, a node with
/// peers calls `snapshot` at the first compaction after each start, and lets the first write or
/// flush of the captured state fail. Checkpoints wait for this *trial*, so **the capture has to be
/// quick, up to its first byte**. A single member compacts its log in any case, so no other can
/// join it without snapshots.
///
/// Further checkpoints keep the next start short, and leave the log as it is: one at each shutdown,
/// and those of [`max_replay_time`](crate::Builder::max_replay_time).
///
/// | the state commits | it implements | after a crash |
/// |---|---|---|
/// | only at checkpoints, and never by itself | the two required methods | the entries after the checkpoint are applied again |
/// | more often, such as with each batch | [`save_changes`](Self::save_changes) and [`load_changes`](Self::load_changes) too | no entry in the state is applied again |
///
/// A state that survives with later entries and saves no changes has to return the index of its
/// last entry from [`open`](crate::StateMachine::open). The entries after the checkpoint are
/// applied again. Recognise them by [`Entry::index`](crate::Entry::index), and change nothing in
/// the state, but repeat their timers and outputs, and inside
/// [`Sessions`](crate::session::Sessions) their replies.
///
/// `examples/sqlite` and `examples/store.rs` implement it.
///
/// `restore` may replace the database's file, with one that has the snapshot's checkpoint or none.
/// `end_session` and `new_term` cannot return a disk error: remember the error, and return it from
/// the next call of `apply` or of a method that saves. `query` writes its error into the reply.
///
/// A start fails if the checkpoint contradicts the log. If the state is ahead of the log, a node
/// without peers does not start, nor does one whose members were reset. Any other node compares the
/// state's last entry with the leader's log. On a mismatch it stops, before it answers any
/// linearizable read.
#[doc(alias = "on_disk_state_machine")]
pub trait DurableState {
    /// Stores the checkpoint in place of the last one, atomically with the state after the last
    /// applied entry. Also called right before each [`snapshot`](crate::StateMachine::snapshot),
    /// with nothing applied in between, and right after [`restore`](crate::StateMachine::restore),
    /// with the index of the snapshot. If the process ends in between, the next start restores the
    /// snapshot again.
    ///
    /// Nothing is applied during the call. Either make both durable in it and return `None`, or
    /// return the slow part, which runs on another thread while further commands are applied. It
    /// ends before the next call. At a shutdown, the call and its slow part run on one thread, for
    /// which no other group waits.
    ///
    /// # Errors
    /// Stops the node, as does an error of the returned flush.
    fn save_checkpoint(&mut self, checkpoint: Checkpoint) -> io::Result<Option<CheckpointFlush>>;

    /// The checkpoint that was stored last; `None` if there is none. Called once at the start,
    /// after [`open`](crate::StateMachine::open).
    ///
    /// # Errors
    /// Prevents the start of the node.
    fn load_checkpoint(&mut self) -> io::Result<Option<Checkpoint>>;

    /// Stores `changes` under the key `index`, in one transaction with all that the state machine
    /// has written since the last save. They are the library's share of the entries up to `index`:
    /// sessions with their replies, timers, outputs and the version. Keep all of them until
    /// [`save_checkpoint`](Self::save_checkpoint), and delete them in its transaction.
    ///
    /// Called after each batch, and after each other entry except a read, if `load_changes`
    /// has returned `Some`. **Commit here, and not in `apply`, `end_session`, `new_term` or
    /// `upgrade`**: one entry may need several of those calls. The commit may also be left to a
    /// later save, or to [`publish_view`](crate::StateMachine::publish_view). It needs no flush if
    /// a power failure loses only the last transactions, and each as a whole.
    ///
    /// The commands of the batch are answered after this call, so a caller finds in this node's
    /// database what the call has committed. Under a backlog, batches grow until they take longer
    /// than the call. They differ between the nodes: see
    /// [`Batch::end_here`](crate::Batch::end_here).
    ///
    /// # Errors
    /// Stops the node.
    fn save_changes(&mut self, index: Index, changes: &[u8]) -> io::Result<()> {
        let _ = (index, changes);
        let text = "DurableState::load_changes is implemented, so implement save_changes too";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    /// All changes that were saved since the last checkpoint, in any order; an empty list if there
    /// are none. Called once at the start, after [`load_checkpoint`](Self::load_checkpoint). The
    /// node continues after the last of them, so the state needs no applied index of its own.
    /// Default: `None`, the state saves no changes. A wrapper has to forward both methods.
    ///
    /// Add the two methods to an existing state only after a [shutdown](crate::Node::shutdown) with
    /// release 0.1.3 or later. Otherwise it has entries after its checkpoint, without changes.
    ///
    /// # Errors
    /// Prevents the start of the node.
    fn load_changes(&mut self) -> io::Result<Option<Vec<Vec<u8>>>> {
        Ok(None)
    }
}

/// Makes a saved checkpoint durable, together with its state. Called once.
pub type CheckpointFlush = Box<dyn FnOnce() -> io::Result<()> + Send>;

/// A position in the log, and what the library needs to continue from there: the pending timers,
/// and the table of [`Sessions`](crate::session::Sessions). The state machine stores its bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Checkpoint {
    pub(crate) index: Index,
    pub(crate) stamp: EntryStamp,
    pub(crate) effective_version: u16,
    timers: Vec<u8>,
    pub(crate) sessions: Vec<u8>,
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Checkpoint at {} of term {}",
            self.index, self.stamp.term
        )
    }
}

impl Checkpoint {
    pub(crate) fn new(
        index: Index,
        stamp: EntryStamp,
        effective_version: u16,
        timers: &Timers,
    ) -> Self {
        Self {
            index,
            stamp,
            effective_version,
            timers: timers.encode(),
            sessions: Vec::new(),
        }
    }

    pub(crate) fn timers(&self) -> Timers {
        Timers::read(&mut &self.timers[..]).expect("they were encoded here, or read before")
    }

    /// The last entry in the state. It need not be a command.
    pub fn index(&self) -> Index {
        self.index
    }

    /// The bytes to store. Every later release reads them.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![0; 4];
        out.extend(VERSION.to_le_bytes());
        out.extend(self.effective_version.to_le_bytes());
        let numbers = [self.index, self.stamp.term, self.stamp.time_us];
        out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        out.extend_from_slice(&self.timers);
        out.extend_from_slice(&self.sessions);
        let crc = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Reads the result of [`to_bytes`](Checkpoint::to_bytes).
    ///
    /// # Errors
    /// [`InvalidData`](io::ErrorKind::InvalidData): the bytes are damaged, or those of a later
    /// release.
    pub fn from_bytes(bytes: &[u8]) -> io::Result<Self> {
        let invalid = |text: &str| io::Error::new(io::ErrorKind::InvalidData, text);
        let damaged =
            || invalid("the stored checkpoint is damaged: move the state machine's files away");
        let is_intact =
            |(crc, rest): &(&[u8; 4], &[u8])| **crc == crc32c::crc32c(rest).to_le_bytes();
        let (_, rest) = bytes
            .split_first_chunk()
            .filter(is_intact)
            .ok_or_else(damaged)?;
        let rest = rest.strip_prefix(&VERSION.to_le_bytes());
        let rest = rest
            .ok_or_else(|| invalid("the stored checkpoint is of a later release: run that one"))?;
        Self::decode(rest).ok_or_else(damaged)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (effective_version, bytes) = bytes.split_first_chunk()?;
        let (numbers, _) = bytes.as_chunks();
        let [index, term, time_us, timer_count] = numbers.first_chunk()?.map(u64::from_le_bytes);
        let timers_len = usize::try_from(timer_count.checked_mul(16)?.checked_add(8)?).ok()?;
        let (timers, sessions) = bytes[24..].split_at_checked(timers_len)?;
        Some(Self {
            index,
            stamp: EntryStamp { term, time_us },
            effective_version: u16::from_le_bytes(*effective_version),
            timers: timers.into(),
            sessions: sessions.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_keeps_its_bytes_and_notices_damage() {
        let mut timers = Timers::default();
        timers.set(5, 6, 0).expect("in range");
        let (term, time_us) = (2, 3);
        let mut checkpoint = Checkpoint::new(7, EntryStamp { term, time_us }, 0, &timers);
        checkpoint.sessions = b"table".into();
        let bytes = checkpoint.to_bytes();
        let numbers = [7_u64, 2, 3, 1, 5, 6].map(u64::to_le_bytes).concat();
        assert_eq!(bytes[4..], [&[1, 0, 0, 0], &numbers[..], b"table"].concat());
        assert_eq!(Checkpoint::from_bytes(&bytes).expect("intact"), checkpoint);
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            Checkpoint::from_bytes(&damaged).expect_err("damaged");
            Checkpoint::from_bytes(&bytes[..at]).expect_err("cut off");
        }
        checkpoint.effective_version = 0x302;
        let bytes = checkpoint.to_bytes();
        assert_eq!(bytes[4..8], [1, 0, 2, 3]);
        assert_eq!(Checkpoint::from_bytes(&bytes).expect("intact"), checkpoint);
    }
}
