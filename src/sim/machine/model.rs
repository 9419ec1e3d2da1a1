//! The replicated state of a simulated cluster: one counter or a few registers.
//!
//! ```text
//! command    operation: u64 │ filler                                               adds one to the counter
//!            operation: u64 │ update: u8 │ register: u8 │ expected: u8, i64 │ new: i64 │ filler
//! answer     the counter after it, u64 │ filler
//!            whether the register was written: u8 │ filler
//! query      empty; or the register's number
//! result     the counter, u64; or whether there is a value: u8, i64
//! ```
//!
//! With sessions, each one holds a lock from its first command to its end. A snapshot has the
//! counter or the registers, and the locks.
//!
//! A fifth of the commands end their batch.
//!
//! Fillers vary the lengths. The filler of an answer depends on the operation's number only,
//! because answers must be the same on all nodes. A register's value is the number of the operation
//! that wrote it, so every value is written once.

use std::collections::BTreeSet;
use std::io;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::sim::machine::reference::{Effect, ReferenceHistory, SharedReference};
use crate::sim::rng::mix;
use crate::state_machine::{Batch, CapturedState, SessionEnd, StateMachine};
use crate::types::StateDigest;

/// Length of the longest command without filler.
pub(crate) const UPDATE_BYTES: u64 = 27;

const WRITE: u8 = 1;
const COMPARE_AND_SET: u8 = 2;

/// A change of the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Update {
    Increment,
    Write {
        register: u8,
        new: i64,
    },
    CompareAndSet {
        register: u8,
        expected: Option<i64>,
        new: i64,
    },
}

/// The value that a client learns from an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Observed {
    /// The counter after the increment, or when it was read.
    Count(u64),
    /// The value of a register.
    Value(Option<i64>),
    /// Whether a register was written. `false`: the compare-and-set found another value.
    Written(bool),
}

impl Update {
    /// Appends the command, padded to `len` bytes.
    pub(crate) fn encode(self, op: u64, len: u64, command: &mut Vec<u8>) {
        let begin = command.len();
        command.extend_from_slice(&op.to_le_bytes());
        let (update, register, expected, new) = match self {
            Self::Increment => {
                command.resize(begin + len.max(8) as usize, op as u8);
                return;
            }
            Self::Write { register, new } => (WRITE, register, None, new),
            Self::CompareAndSet {
                register,
                expected,
                new,
            } => (COMPARE_AND_SET, register, expected, new),
        };
        command.extend_from_slice(&[update, register, u8::from(expected.is_some())]);
        command.extend_from_slice(&expected.unwrap_or(0).to_le_bytes());
        command.extend_from_slice(&new.to_le_bytes());
        command.resize(begin + len.max(UPDATE_BYTES) as usize, op as u8);
    }

    /// Decodes a command for registers.
    fn decode(command: &[u8]) -> Option<Self> {
        let (&[update, register, expects], rest) = command.get(8..)?.split_first_chunk()?;
        let (expected, rest) = rest.split_first_chunk()?;
        let new = i64::from_le_bytes(*rest.first_chunk()?);
        let expected = (expects == 1).then_some(i64::from_le_bytes(*expected));
        match update {
            WRITE => Some(Self::Write { register, new }),
            COMPARE_AND_SET => Some(Self::CompareAndSet {
                register,
                expected,
                new,
            }),
            _ => None,
        }
    }

    /// Decodes the answer to this update.
    pub(crate) fn decode_answer(self, answer: &[u8]) -> Option<Observed> {
        match self {
            Self::Increment => answer
                .first_chunk()
                .map(|bytes| Observed::Count(u64::from_le_bytes(*bytes))),
            Self::Write { .. } | Self::CompareAndSet { .. } => match answer.first() {
                Some(&done @ 0..=1) => Some(Observed::Written(done == 1)),
                _ => None,
            },
        }
    }
}

/// Decodes the result of a query for a register.
pub(crate) fn decode_found(answer: &[u8]) -> Option<Observed> {
    match *answer {
        [0] => Some(Observed::Value(None)),
        [1, ref value @ ..] => Some(Observed::Value(Some(i64::from_le_bytes(
            value.try_into().ok()?,
        )))),
        _ => None,
    }
}

/// The number of the operation in a command.
pub(crate) fn op_of(command: &[u8]) -> Option<u64> {
    command
        .first_chunk()
        .map(|bytes| u64::from_le_bytes(*bytes))
}

/// Length of the filler of an answer.
fn filler_bytes(op: u64) -> usize {
    match op % 4 {
        0 => 24 + (op % 40) as usize,
        _ => 0,
    }
}

#[derive(Clone, Debug)]
enum State {
    Counter(u64),
    Registers(Vec<Option<i64>>),
}

impl State {
    /// Applies a command. Returns the answer and the register that changed.
    fn apply(&mut self, command: &[u8]) -> io::Result<(Observed, Option<(u8, i64)>)> {
        let values = match self {
            Self::Counter(value) => {
                *value += 1;
                return Ok((Observed::Count(*value), None));
            }
            Self::Registers(values) => values,
        };
        let (register, expected, new) = match Update::decode(command) {
            Some(Update::Write { register, new }) => (register, None, new),
            Some(Update::CompareAndSet {
                register,
                expected,
                new,
            }) => (register, Some(expected), new),
            _ => return Err(io::ErrorKind::InvalidData.into()),
        };
        let value = values
            .get_mut(usize::from(register))
            .ok_or(io::ErrorKind::InvalidData)?;
        if expected.is_some_and(|expected| expected != *value) {
            return Ok((Observed::Written(false), None));
        }
        *value = Some(new);
        Ok((Observed::Written(true), Some((register, new))))
    }

    /// A hash of the state.
    fn value(&self) -> u64 {
        match self {
            Self::Counter(value) => *value,
            Self::Registers(values) => values.iter().fold(0, |sum, value| {
                mix(sum ^ value.map_or(0, |value| mix(value as u64 + 1)))
            }),
        }
    }
}

/// One node's copy of the state, for one process.
#[derive(Debug)]
pub(crate) struct ModelMachine {
    state: State,
    /// The sessions that hold a lock.
    locks: BTreeSet<u64>,
    /// Makes the next command panic.
    panics: Arc<AtomicBool>,
    /// With sessions, answers vary in length and are written only where a client waits, as any
    /// machine may do.
    in_sessions: bool,
    reference: SharedReference,
}

impl ModelMachine {
    /// A counter if `registers` is 0, or that many registers.
    pub(crate) fn new(
        registers: u8,
        in_sessions: bool,
        panics: Arc<AtomicBool>,
        reference: SharedReference,
    ) -> Self {
        Self {
            state: match registers {
                0 => State::Counter(0),
                count => State::Registers(vec![None; usize::from(count)]),
            },
            locks: BTreeSet::new(),
            panics,
            in_sessions,
            reference,
        }
    }
}

/// The outputs of the operation, or of the end of the session, with this number.
pub(crate) fn outputs_of(
    reference: &ReferenceHistory,
    cause: u64,
) -> impl Iterator<Item = Vec<u8>> {
    let count = (mix(cause) % 6).saturating_sub(2) * u64::from(reference.has_outputs);
    let numbers = (0..count).map(move |at| mix(cause ^ mix(at)));
    numbers.map(|number| number.to_le_bytes().repeat(number as usize % 8))
}

impl StateMachine for ModelMachine {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, reply)) = batch.next() {
            if self.panics.swap(false, Ordering::Relaxed) {
                // Unwinds like a panic, but prints nothing.
                resume_unwind(Box::new("injected panic of the simulated state machine"));
            }
            let op = op_of(entry.command).ok_or(io::ErrorKind::InvalidData)?;
            let (observed, wrote) = self.state.apply(entry.command)?;
            if entry.local || !self.in_sessions {
                match observed {
                    Observed::Count(value) => reply.extend_from_slice(&value.to_le_bytes()),
                    Observed::Written(done) => reply.push(u8::from(done)),
                    Observed::Value(_) => unreachable!("no command reads"),
                }
            }
            if entry.local && self.in_sessions {
                reply.resize(reply.len() + filler_bytes(op), op as u8);
            }
            let mut reference = self.reference.lock();
            if let Some(session) = entry.session {
                reference.check_session_open(session, entry.index);
                self.locks.insert(session);
            }
            reference.effect = Some(Effect {
                op: Some(op),
                value: self.state.value(),
                wrote,
            });
            outputs_of(&reference, op).for_each(|output| batch.emit(&output));
            if mix(!op).is_multiple_of(5) {
                batch.end_here();
            }
        }
        Ok(())
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        let mut reference = self.reference.lock();
        reference.end_session(end.session, end.index);
        self.locks.remove(&end.session);
        outputs_of(&reference, end.session).for_each(|output| end.emit(&output));
    }

    fn query(&self, query: &[u8], reply: &mut Vec<u8>) {
        match (&self.state, query) {
            (State::Counter(value), []) => reply.extend_from_slice(&value.to_le_bytes()),
            (State::Registers(values), &[register]) => match values.get(usize::from(register)) {
                Some(Some(value)) => {
                    reply.push(1);
                    reply.extend_from_slice(&value.to_le_bytes());
                }
                Some(None) => reply.push(0),
                None => {}
            },
            // Invalid queries get an empty answer, which the checks refuse.
            _ => {}
        }
    }

    fn digest(&self) -> io::Result<StateDigest> {
        let locks = self.locks.iter();
        let value = locks.fold(self.state.value(), |sum, session| mix(sum ^ session));
        Ok(StateDigest { version: 1, value })
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (state, locks) = (self.state.clone(), self.locks.clone());
        Ok(Box::new(move |out| {
            match state {
                State::Counter(value) => out.write_all(&value.to_le_bytes())?,
                State::Registers(values) => values.iter().try_for_each(|value| {
                    out.write_all(&[u8::from(value.is_some())])?;
                    out.write_all(&value.unwrap_or(0).to_le_bytes())
                })?,
            }
            let mut locks = locks.iter();
            locks.try_for_each(|session| out.write_all(&session.to_le_bytes()))
        }))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let len = match &self.state {
            State::Counter(_) => 8,
            State::Registers(values) => 9 * values.len(),
        };
        let (state, locks) = bytes
            .split_at_checked(len)
            .ok_or(io::ErrorKind::InvalidData)?;
        let (locks, []) = locks.as_chunks() else {
            return Err(io::ErrorKind::InvalidData.into());
        };
        self.locks = locks.iter().copied().map(u64::from_le_bytes).collect();
        match &mut self.state {
            State::Counter(value) => {
                *value = u64::from_le_bytes(state.try_into().expect("eight bytes"));
            }
            State::Registers(values) => {
                for (value, [exists, number @ ..]) in
                    values.iter_mut().zip(state.as_chunks::<9>().0)
                {
                    *value = (*exists == 1).then_some(i64::from_le_bytes(*number));
                }
            }
        }
        self.reference.lock().effect = Some(Effect {
            op: None,
            value: self.state.value(),
            wrote: None,
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compare_and_set_writes_only_if_it_finds_the_expected_value() {
        let set = |register, expected, new| Update::CompareAndSet {
            register,
            expected,
            new,
        };
        let write = |register, new| Update::Write { register, new };
        let mut state = State::Registers(vec![None; 2]);
        for (update, written) in [
            (set(0, Some(3), 1), false),
            (set(0, None, 1), true),
            (set(1, None, 2), true),
            (write(0, 3), true),
            (set(0, Some(1), 4), false),
            (set(0, Some(3), 5), true),
        ] {
            let mut command = Vec::new();
            update.encode(9, 40, &mut command);
            assert_eq!((command.len(), op_of(&command)), (40, Some(9)));
            let (observed, wrote) = state.apply(&command).expect("it is a command");
            assert_eq!(observed, Observed::Written(written), "{update:?}");
            assert_eq!(wrote.is_some(), written, "{update:?}");
        }
        let State::Registers(values) = &state else {
            panic!("{state:?}")
        };
        assert_eq!(values[..], [Some(5), Some(2)]);
        assert!(state.apply(&[0; 26]).is_err(), "too short");
        let mut command = Vec::new();
        write(2, 1).encode(9, 0, &mut command);
        assert!(state.apply(&command).is_err(), "there is no third register");
    }

    #[test]
    fn different_states_have_different_hashes() {
        let of = |values: &[Option<i64>]| State::Registers(values.to_vec()).value();
        let all = [
            of(&[None, None]),
            of(&[Some(0), None]),
            of(&[None, Some(0)]),
            of(&[Some(1), Some(0)]),
        ];
        for (at, value) in all.iter().enumerate() {
            assert!(!all[..at].contains(value), "{all:?}");
        }
    }

    #[test]
    fn malformed_answers_are_refused() {
        assert_eq!(decode_found(&[0]), Some(Observed::Value(None)));
        let mut bytes = vec![1];
        bytes.extend_from_slice(&7_i64.to_le_bytes());
        assert_eq!(decode_found(&bytes), Some(Observed::Value(Some(7))));
        for wrong in [&[][..], &[1], &[2], &bytes[..8]] {
            assert_eq!(decode_found(wrong), None);
        }
        let write = Update::Write {
            register: 0,
            new: 1,
        };
        assert_eq!(
            write.decode_answer(&[1, 9, 9]),
            Some(Observed::Written(true))
        );
        assert_eq!(
            (
                write.decode_answer(&[2]),
                Update::Increment.decode_answer(&[1])
            ),
            (None, None)
        );
    }
}
