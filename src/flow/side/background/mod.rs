//! Slow work, on a thread that no request waits for: snapshots are written, verified and restored,
//! and the disk is scrubbed.

mod clock_recorder;
mod damage;
mod jobs;
pub(crate) mod restore;
mod scrubber;
pub(crate) mod worker;
