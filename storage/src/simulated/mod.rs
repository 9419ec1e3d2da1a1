//! The disk of the tests and of the simulator: a [storage backend](crate::backend) in memory, which
//! loses and tears unflushed writes, and fails on request.
//!
//! The simulator also needs two hooks in the real code:
//! [`SimulatedTime`](crate::backend::SimulatedTime) gives this disk a speed, and
//! [`SteppedJournal`](crate::journal::SteppedJournal) runs a journal without its threads.

pub mod memory;
mod queued_flush;
