//! The commands that have no outcome yet. They are kept so that they can be retried.
//!
//! ```text
//!   first                      cursor                 next()
//!     ├── in flight, or ended ──┼── some wait to be sent ─┤
//! ```
//!
//! Invariants:
//! - The number of a command is its sequence number, and it is sent in one session only. So the
//!   group applies it at most once.
//! - Without a session, a command that may have been applied is not sent again.
//! - A command that may have been applied never ends with an error that says otherwise.
//! - The group keeps the order of a claimed session. Without a session, a command is not sent again
//!   once a later one may have been applied.

use std::collections::VecDeque;

use net::channel::Outbox;
use ringraft_session::wire::{self, LENGTH_BYTES, Outcome, Response, Status};

use crate::error::{Done, Error};
use crate::time::{Backoff, NEVER};

/// The most bytes of a frame with several commands.
const FRAME_BYTES: usize = 32 << 10;

#[derive(Clone, Copy)]
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) window: u32,
    /// Once it has expired: the first command that was proposed after the caller could know that.
    /// Earlier ones fail with the session.
    pub(crate) ends_at: Option<u64>,
    /// The group has said that it has ended. It stays here until a command has reported that.
    pub(crate) has_ended: bool,
}

impl Session {
    pub(crate) fn new(id: u64, window: u32) -> Self {
        Self {
            id,
            window,
            ends_at: None,
            has_ended: false,
        }
    }
}

struct Slot<T> {
    /// `None`: the command has ended.
    tag: Option<T>,
    /// The command's offset among all bytes that were ever packed.
    offset: u64,
    len: u32,
    is_sent: bool,
    /// An earlier attempt may have applied it.
    in_doubt: bool,
    /// The command has ended, and was not applied.
    is_gap: bool,
}

pub(crate) struct Commands<T> {
    pub(crate) session: Option<Session>,
    slots: VecDeque<Slot<T>>,
    /// The number of the first slot. All commands below it have ended.
    pub(crate) first: u64,
    cursor: u64,
    pub(crate) in_flight: usize,
    /// The commands as frames have them, and the offset of the first byte.
    packed: Vec<u8>,
    packed_offset: u64,
    /// The commands below each number end at its time. The clock is read for a batch, not for a
    /// command.
    deadlines: VecDeque<(u64, u64)>,
    /// After a failed attempt nothing is sent until then.
    paused_until_us: Option<u64>,
    backoff: Backoff,
    /// Limits the window: 1 after a failed attempt, and one more for each reply.
    slow_start: u64,
    /// An attempt without a session has failed, and later commands may have overtaken it.
    may_be_overtaken: bool,
}

impl<T> Commands<T> {
    pub(crate) fn new() -> Self {
        Self {
            session: None,
            slots: VecDeque::new(),
            first: 1,
            cursor: 1,
            in_flight: 0,
            packed: Vec::new(),
            packed_offset: 0,
            deadlines: VecDeque::new(),
            paused_until_us: None,
            backoff: Backoff::default(),
            slow_start: u32::MAX.into(),
            may_be_overtaken: false,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.slots
            .front()
            .map_or(0, |slot| self.packed.len() - self.start_of(slot))
    }

    pub(crate) fn due_us(&self) -> u64 {
        let deadline_us = self.deadlines.front().map_or(NEVER, |(_, at_us)| *at_us);
        deadline_us.min(self.paused_until_us.unwrap_or(NEVER))
    }

    /// The deadline of the oldest command.
    pub(crate) fn first_deadline_us(&self) -> Option<u64> {
        self.deadlines.front().map(|(_, at_us)| *at_us)
    }

    #[inline]
    pub(crate) fn push(&mut self, tag: T, command: &[u8]) {
        let offset = self.packed_offset + self.packed.len() as u64;
        self.slots.push_back(Slot {
            tag: Some(tag),
            offset,
            len: command.len() as u32,
            is_sent: false,
            in_doubt: false,
            is_gap: false,
        });
        wire::put_bytes(&mut self.packed, command);
    }

    /// Begins the time of the new commands, and ends a pause that is over.
    pub(crate) fn on_time(&mut self, now_us: u64, timeout_us: u64) {
        if self
            .deadlines
            .back()
            .map_or(self.first, |(below, _)| *below)
            < self.next()
        {
            self.deadlines.push_back((self.next(), now_us + timeout_us));
        }
        self.paused_until_us.take_if(|until_us| now_us >= *until_us);
    }

    /// Sends a frame with the next commands that wait. Returns false if there are none, or they
    /// have to wait longer.
    pub(crate) fn send(
        &mut self,
        node: &Status,
        outbox: &mut Outbox,
        done: &mut impl Done<T>,
    ) -> bool {
        if self.may_be_overtaken {
            if self.in_flight > 0 {
                return false;
            }
            self.fail_overtaken(done);
        }
        let end = self.first
            + self
                .slow_start
                .min(node.max_in_flight.into())
                .min(self.slots.len() as u64);
        let (session, end) = match self.session {
            _ if self.paused_until_us.is_some() => return false,
            Some(session) => (
                session.id,
                end.min(self.first + u64::from(session.window))
                    .min(session.ends_at.unwrap_or(end)),
            ),
            None if node.has_sessions => return false,
            None => (0, end),
        };
        let waits = |slot: &Slot<T>| slot.tag.is_some() && !slot.is_sent;
        while self.cursor < end && !waits(&self.slots[(self.cursor - self.first) as usize]) {
            // The group would refuse the later commands, until `acked_below` has passed the gap.
            if node.has_sessions && self.slots[(self.cursor - self.first) as usize].is_gap {
                return false;
            }
            self.cursor += 1;
        }
        if self.cursor >= end {
            return false;
        }
        let (from, max) = (
            (self.cursor - self.first) as usize,
            node.max_request_bytes as usize,
        );
        if self.slots[from].len as usize > max {
            self.slots[from].fail(Error::TooLarge { max }, done);
            self.release();
            return true;
        }
        let (mut count, mut bytes) = (0, 0);
        for slot in self
            .slots
            .range_mut(from..(end - self.first) as usize)
            .take(wire::MAX_COMMANDS)
        {
            if count > 0 && (!waits(slot) || bytes + slot.len as usize > FRAME_BYTES.min(max)) {
                break;
            }
            slot.is_sent = true;
            (count, bytes) = (count + 1, bytes + LENGTH_BYTES + slot.len as usize);
        }
        let packed = &self.packed[self.start_of(&self.slots[from])..][..bytes];
        wire::Commands {
            session,
            first: self.cursor,
            acked_below: self.first,
            packed,
        }
        .encode(outbox.frame(wire::COMMANDS));
        self.cursor += count as u64;
        self.in_flight += count;
        true
    }

    /// Ends the commands that wait before one that may have been applied.
    #[cold]
    fn fail_overtaken(&mut self, done: &mut impl Done<T>) {
        self.may_be_overtaken = false;
        let may_be_applied = |slot: &Slot<T>| slot.tag.is_none() && !slot.is_gap;
        let count = self.slots.iter().rposition(may_be_applied).unwrap_or(0);
        for slot in self.slots.range_mut(..count) {
            let why = "a later command has overtaken it, and the group has no sessions";
            slot.fail(Error::Unavailable(why.into()), done);
        }
        self.release();
    }

    /// Call [`release`](Commands::release) after the last one.
    #[inline]
    pub(crate) fn on_response(
        &mut self,
        response: &Response<'_>,
        now_us: u64,
        done: &mut impl Done<T>,
    ) {
        let at = response.number(self.next()).wrapping_sub(self.first) as usize;
        // The command may have timed out.
        let Some(slot) = self.slots.get_mut(at).filter(|slot| slot.is_sent) else {
            return;
        };
        slot.is_sent = false;
        self.in_flight -= 1;
        match slot.tag.take_if(|_| response.outcome == Outcome::Done) {
            Some(tag) => {
                self.slow_start += 1;
                self.backoff = Backoff::default();
                done(tag, Ok((response.value, response.bytes)));
            }
            None => self.on_failure(at, response, now_us, done),
        }
    }

    #[cold]
    fn on_failure(
        &mut self,
        at: usize,
        response: &Response<'_>,
        now_us: u64,
        done: &mut impl Done<T>,
    ) {
        let (next, slot) = (self.next(), &mut self.slots[at]);
        self.cursor = self.first;
        match (response.outcome, &mut self.session) {
            (Outcome::Unknown | Outcome::Discarded, Some(_)) => slot.in_doubt = true,
            (Outcome::Busy, _) if slot.in_doubt => {}
            // The group has reduced the window since the session was opened.
            (Outcome::TooFar, Some(session)) if self.paused_until_us.is_none() => {
                session.window = session.window.div_ceil(2)
            }
            (Outcome::Unavailable | Outcome::NotLeader | Outcome::TooFar, _) => {}
            // Without a pause: the oldest command is never out of order.
            (Outcome::OutOfOrder, Some(_)) => {
                self.slow_start = 1;
                return;
            }
            (Outcome::Expired, Some(session)) => {
                session.has_ended = true;
                session.ends_at.get_or_insert(next);
                return slot.fail(
                    Error::Expired {
                        in_doubt: slot.in_doubt,
                    },
                    done,
                );
            }
            _ => return slot.fail(Error::of(response), done),
        }
        self.slow_start = 1;
        self.may_be_overtaken = self.session.is_none();
        self.paused_until_us
            .get_or_insert_with(|| now_us + self.backoff.next_pause_us());
    }

    /// Ends the pause, because the reason for the failed attempts may be gone.
    pub(crate) fn resume(&mut self) {
        self.paused_until_us = None;
        self.backoff = Backoff::default();
    }

    /// The commands in flight will get no answer.
    pub(crate) fn on_link_lost(&mut self, done: &mut impl Done<T>) {
        for slot in self.slots.iter_mut().filter(|slot| slot.is_sent) {
            (slot.is_sent, slot.in_doubt) = (false, true);
            if self.session.is_none() {
                slot.fail(Error::Unknown, done);
            }
        }
        self.cursor = self.first;
        self.in_flight = 0;
        self.resume();
        self.release();
    }

    /// Ends the commands whose deadline is `until_us` or earlier.
    pub(crate) fn give_up(
        &mut self,
        until_us: u64,
        error: impl Fn() -> Error,
        done: &mut impl Done<T>,
    ) {
        while let Some(&(below, _)) = self
            .deadlines
            .front()
            .filter(|(_, at_us)| *at_us <= until_us)
        {
            let error = error();
            for slot in self.slots.range_mut(..(below - self.first) as usize) {
                if std::mem::take(&mut slot.is_sent) {
                    slot.in_doubt = true;
                    self.in_flight -= 1;
                }
                slot.fail(error.clone(), done);
            }
            self.release();
        }
    }

    /// Ends with `Busy` the commands that have had no effect and wait to be sent, if their deadline
    /// is `until_us` or earlier.
    pub(crate) fn shed(&mut self, until_us: u64, done: &mut impl Done<T>) {
        let due = self
            .deadlines
            .iter()
            .take_while(|(_, at_us)| *at_us <= until_us);
        let below = due.last().map_or(self.first, |(below, _)| *below);
        for slot in self.slots.range_mut(..(below - self.first) as usize) {
            if !slot.is_sent && !slot.in_doubt {
                slot.fail(Error::Busy, done);
            }
        }
        self.release();
    }

    /// Forgets the first commands, as far as they have ended.
    pub(crate) fn release(&mut self) {
        let ended = self
            .slots
            .iter()
            .take_while(|slot| slot.tag.is_none())
            .count();
        self.slots.drain(..ended);
        self.first += ended as u64;
        self.cursor = self.cursor.max(self.first);
        while self
            .deadlines
            .front()
            .is_some_and(|(below, _)| *below <= self.first)
        {
            self.deadlines.pop_front();
        }
        self.session
            .take_if(|session| session.ends_at.is_some_and(|end| end <= self.first));
        let unused = self.packed.len() - self.bytes();
        if unused >= self.bytes() {
            self.packed.drain(..unused);
            self.packed_offset += unused as u64;
        }
    }

    fn next(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    fn start_of(&self, slot: &Slot<T>) -> usize {
        (slot.offset - self.packed_offset) as usize
    }
}

impl<T> Slot<T> {
    fn fail(&mut self, error: Error, done: &mut impl Done<T>) {
        if let Some(tag) = self.tag.take() {
            self.is_gap = !self.in_doubt && error.definitely_not_applied();
            let would_mislead = self.in_doubt && error.definitely_not_applied();
            done(tag, Err(if would_mislead { Error::Unknown } else { error }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::LEADER;

    #[test]
    fn a_busy_retry_after_a_lost_connection_leaves_the_outcome_unknown() {
        let node = Status {
            has_sessions: true,
            ..LEADER
        };
        let mut errors = Vec::new();
        let mut done = |(), result: Result<(u64, &[u8]), Error>| errors.push(result.err());
        let mut outbox = Outbox::default();
        let mut commands = Commands::new();
        commands.session = Some(Session::new(1, 1));
        commands.push((), b"+");
        commands.on_time(0, 100);
        assert!(commands.send(&node, &mut outbox, &mut done));
        commands.on_link_lost(&mut done);
        assert!(commands.send(&node, &mut outbox, &mut done));
        let busy = Response {
            is_call: false,
            id: 1,
            outcome: Outcome::Busy,
            value: 0,
            bytes: &[],
        };
        commands.on_response(&busy, 1, &mut done);
        commands.release();
        assert_eq!(commands.len(), 1, "it waits for another attempt");
        commands.give_up(100, || Error::Busy, &mut done);
        assert_eq!(errors, [Some(Error::Unknown)]);
    }
}
