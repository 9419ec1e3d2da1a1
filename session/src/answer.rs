//! Answers: an outcome code behind the wrapped machine's own answer.
//!
//! ```text
//! the wrapped machine's answer, or the fields of the outcome │ outcome: u8
//! ```
//!
//! The outcome code comes last because the wrapped machine owns the buffer before it.

use crate::take_u64;

const APPLIED: u8 = 0;
const OPENED: u8 = 1;
const DONE: u8 = 2;
const TOO_OLD: u8 = 3;
const NOT_KEPT: u8 = 4;
const TOO_FAR: u8 = 5;
const EXPIRED: u8 = 6;
const MALFORMED: u8 = 7;
const NOT_OWNER: u8 = 8;
const OUT_OF_ORDER: u8 = 9;

/// The answer of a `Sessions` machine. The [table](crate#answers) says what each one promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer<'a> {
    /// The wrapped machine's answer: to a command, the one it gave the first time; to a query, the
    /// current one.
    Applied(&'a [u8]),
    /// The session is open.
    Opened {
        /// The session's id.
        session: u64,
        /// How many numbers the client may use from `acked_below` on.
        window: u32,
    },
    /// `Close`, `Keep` or `SetLimits` took effect.
    Done,
    /// Not applied by this attempt: the number is below `acked_below`.
    TooOld,
    /// Applied once, earlier; the stored answer was evicted
    /// ([`SessionLimits::kept_bytes`](crate::SessionLimits::kept_bytes)).
    NotKept,
    /// Not applied: the number is `window` or more above `acked_below`.
    TooFar,
    /// Not applied by this attempt: the session was closed or evicted.
    Expired,
    /// Not applied: the bytes are not a request.
    Malformed,
    /// Not applied: the session belongs to a client of `ringraft-client`, and the request is not
    /// from that client.
    NotOwner,
    /// Not applied by this attempt: the command before it is missing. Only an owner gets it.
    #[doc(hidden)]
    OutOfOrder,
}

impl<'a> Answer<'a> {
    /// Decodes the bytes that a `Sessions` machine answered. Other bytes decode as `Malformed`.
    #[inline]
    pub fn decode(answer: &'a [u8]) -> Self {
        match answer.split_last() {
            Some((&APPLIED, rest)) => Self::Applied(rest),
            Some((&OPENED, rest)) => match take_u64(rest) {
                Some((session, &[a, b, c, d])) => Self::Opened {
                    session,
                    window: u32::from_le_bytes([a, b, c, d]),
                },
                _ => Self::Malformed,
            },
            Some((&DONE, [])) => Self::Done,
            Some((&TOO_OLD, [])) => Self::TooOld,
            Some((&NOT_KEPT, [])) => Self::NotKept,
            Some((&TOO_FAR, [])) => Self::TooFar,
            Some((&EXPIRED, [])) => Self::Expired,
            Some((&NOT_OWNER, [])) => Self::NotOwner,
            Some((&OUT_OF_ORDER, [])) => Self::OutOfOrder,
            _ => Self::Malformed,
        }
    }

    /// Completes an `Applied` answer whose bytes the wrapped machine has written to `out`.
    #[inline]
    pub fn finish_applied(out: &mut Vec<u8>) {
        out.push(APPLIED);
    }

    /// Appends the answer to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let outcome = match *self {
            Self::Applied(answer) => {
                out.extend_from_slice(answer);
                APPLIED
            }
            Self::Opened { session, window } => {
                out.extend_from_slice(&session.to_le_bytes());
                out.extend_from_slice(&window.to_le_bytes());
                OPENED
            }
            Self::Done => DONE,
            Self::TooOld => TOO_OLD,
            Self::NotKept => NOT_KEPT,
            Self::TooFar => TOO_FAR,
            Self::Expired => EXPIRED,
            Self::Malformed => MALFORMED,
            Self::NotOwner => NOT_OWNER,
            Self::OutOfOrder => OUT_OF_ORDER,
        };
        out.push(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_is_decoded_as_it_was_encoded() {
        let opened = Answer::Opened {
            session: 5,
            window: 256,
        };
        for answer in [
            Answer::Applied(b""),
            Answer::Applied(b"\x07\x06\x05"),
            opened,
            Answer::Done,
            Answer::TooOld,
            Answer::NotKept,
            Answer::TooFar,
            Answer::Expired,
            Answer::Malformed,
            Answer::NotOwner,
            Answer::OutOfOrder,
        ] {
            let mut bytes = Vec::new();
            answer.encode(&mut bytes);
            assert_eq!(Answer::decode(&bytes), answer);
        }
        for bad in [&[][..], &[3, TOO_OLD], &[1, 2, OPENED], &[99]] {
            assert_eq!(Answer::decode(bad), Answer::Malformed, "{bad:?}");
        }
    }
}
