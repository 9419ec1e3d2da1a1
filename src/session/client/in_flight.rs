//! The commands in flight of a shared session: their sequence numbers (`window.rs`), and how far
//! each command has got.
//!
//! A command's own future records its progress here, without a lock. The timer (`timer.rs`) reads
//! the record to wake a late command, and the reaper (`reaper.rs`) reads it to find an abandoned
//! one.
//!
//! A record is only a hint. A future that has lost its number can overwrite the record of a later
//! command, and a reader can see the fields of two commands. Then a task is woken for nothing, or a
//! number is released too early. Neither applies a command twice: see `reaper.rs`.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use ringraft_session::Sequence;

use crate::request::token::Token;
use crate::session::client::window::Window;

/// Stands in a record in place of a token while a background task retries the command.
const RETRYING: Token = Token(u64::MAX);

pub(super) struct InFlight {
    pub(super) window: Window,
    /// The record of command `sequence` is at `sequence % len`. It describes an earlier command
    /// until command `sequence` begins.
    records: Box<[Record]>,
    /// Set when a future finds that the reaper has released its number before the command was sent.
    /// So that future was only slow, and not abandoned.
    was_premature: AtomicBool,
}

#[derive(Default)]
struct Record {
    /// The command that the other fields describe. Written last.
    sequence: AtomicU64,
    /// The token of the command's first attempt, or [`RETRYING`].
    token: AtomicU64,
    /// The position of the first attempt's node among the session's nodes.
    node: AtomicU32,
}

/// How far a command that holds a sequence number has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The command's future has not run since the window gave it the number.
    Unsent,
    /// The future has proposed the command on the node at position `node`.
    FirstAttempt { node: usize, token: Token },
    /// A background task retries the command.
    Retrying,
}

impl InFlight {
    pub(super) fn new(window: Window) -> Self {
        Self {
            records: (0..window.len()).map(|_| Record::default()).collect(),
            window,
            was_premature: AtomicBool::new(false),
        }
    }

    /// Returns the `acked_below` for the header of the first attempt of command `sequence`, or
    /// `None` if the reaper has released that number.
    #[inline]
    pub(super) fn acked_below_for(&self, sequence: Sequence) -> Option<Sequence> {
        let acked_below = self.window.acked_below();
        if acked_below > sequence {
            self.was_premature.store(true, Relaxed);
            return None;
        }
        Some(acked_below)
    }

    /// Returns whether a slow future has found its number released since the last call.
    pub(super) fn take_premature(&self) -> bool {
        self.was_premature.swap(false, Relaxed)
    }

    /// Records that command `sequence` was proposed with the token `attempt` on the node at
    /// position `node`. Without a token, the command is retried in the background.
    #[inline]
    pub(super) fn begin(&self, sequence: Sequence, node: usize, attempt: Option<Token>) {
        debug_assert!(
            sequence < self.window.next(),
            "number {sequence} was never taken"
        );
        let record = self.record(sequence);
        record.token.store(attempt.unwrap_or(RETRYING).0, Relaxed);
        record.node.store(node as u32, Relaxed);
        record.sequence.store(sequence, Release);
    }

    pub(super) fn progress(&self, sequence: Sequence) -> Progress {
        let record = self.record(sequence);
        if record.sequence.load(Acquire) != sequence {
            return Progress::Unsent;
        }
        let node = record.node.load(Relaxed) as usize;
        match self.last_token(sequence) {
            RETRYING => Progress::Retrying,
            token => Progress::FirstAttempt { node, token },
        }
    }

    /// Returns the token that was last written to the record of `sequence`. The token may belong to
    /// another command, or name no request at all.
    pub(super) fn last_token(&self, sequence: Sequence) -> Token {
        Token(self.record(sequence).token.load(Relaxed))
    }

    #[inline]
    fn record(&self, sequence: Sequence) -> &Record {
        &self.records[(sequence % self.records.len() as u64) as usize]
    }
}
