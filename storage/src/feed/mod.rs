//! The folder `feed`: the *feed records* of applied entries, which are the facts that a subscriber
//! cannot read from the log. File names, error texts and the manual call them notes. Examples are
//! the outputs of a command, and that a command was a retry.
//!
//! Each block of a file has all feed records of a range of entries (`format.rs`). An entry that no
//! intact block covers is in a *gap*, and its reader gets an error. That one rule covers damage, an
//! installed snapshot, and a release that wrote no feed records. So the files need no recovery, and
//! no flush before a snapshot lets a start skip their entries.
//!
//! Invariants:
//! - A file is named after its first entry, and counts up to the entry before the next file. One
//!   process writes it.
//! - The applied entries from `FeedFiles::unwritten` on have no feed records, or are not published
//!   until those are written.
//! - A directory without such files has never had an output: the first one creates a file durably,
//!   and compaction keeps the last file. The empty file `outputs` beside the folder shows if they
//!   were removed.
//!
//! The first output after a start waits for a flush; if that fails, the node stops. Feed records
//! are flushed in the background before a snapshot, and on the apply thread before a checkpoint.
//! They are removed with the log, in files of 8 MiB or `segment_bytes`, whichever is less.

mod check;
mod digest;
mod folder;
mod format;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use check::lost_feed_records;
pub use check::{CheckStep, FeedCheck};
pub use folder::{Cursor, FeedFiles};
pub use format::{FeedRecord, FeedRecords};
pub use read::{FeedReadError, FeedRecordBatch};
pub use write::{FeedFlush, FeedStart, FeedWriter};
