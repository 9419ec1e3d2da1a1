//! The question for a peer's log time, and its answer (`flow/consensus/log_clock.rs`).

use crate::wire::{Head, HeadError, exactly, flag};

/// The kind of their frames. Only for peers of `Level::LOG_TIME`.
pub(crate) const TIME: u8 = 42;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeMessage {
    Question {
        /// Tells the sender, in the answer, when it has asked.
        token: u64,
    },
    Answer {
        token: u64,
        log_us: u64,
    },
}

pub(crate) fn encode(message: TimeMessage) -> Head {
    let mut head = Head::default();
    head.u64s(match message {
        TimeMessage::Question { token } => [token, 0, 0],
        TimeMessage::Answer { token, log_us } => [token, 1, log_us],
    });
    head
}

pub(super) fn decode(head: &[u8]) -> Result<TimeMessage, HeadError> {
    let [token, is_answer, log_us] = exactly(TIME, head)?;
    match (flag(TIME, is_answer)?, log_us) {
        (true, _) => Ok(TimeMessage::Answer { token, log_us }),
        (false, 0) => Ok(TimeMessage::Question { token }),
        (false, _) => Err(HeadError::Value { kind: TIME }),
    }
}
