//! The queue of commands that have no outcome yet. Each is kept until it *ends*, that is, until its
//! reply or its error has gone to the caller, so that it can be retried.
//!
//! ```text
//!   first                      cursor                 next()
//!     ├── in flight, or ended ──┼── some wait to be sent ─┤
//! ```
//!
//! Commands are numbered in the order of the calls. Each frame also carries `first`, as
//! `acked_below`, which tells the group that all lower numbers have ended. A command is *in doubt*
//! if an attempt may have applied it. A *gap* is a command that has ended without being applied.
//!
//! Invariants:
//!
//! - A command's number is its sequence number, so a session applies it at most once. For example,
//!   node A applies command 5 and crashes before it replies. The client sends 5 again to node B,
//!   which answers with the stored reply.
//! - A command is sent in a second session only if a node has said that the first one has expired
//!   without applying it, and held nothing. Only the nodes of a typed service say so.
//! - Without a session, a command in doubt is never sent again. In the same example, command 5
//!   fails with `Unknown`.
//! - A command in doubt never ends with an error that says "not applied". If node B answers the
//!   retry of command 5 with `Busy`, the client keeps retrying, and a timeout ends it with
//!   `Unknown`.
//! - Commands are applied in the order of their numbers. With a session, the group enforces that.
//!   Without one, the client does not retry a command once a later command may have been applied:
//!   if the node refuses 5 and applies 6, then 5 fails.

use std::collections::VecDeque;

use net::channel::Outbox;
use ringraft_session::wire::{self, LENGTH_BYTES, Outcome, Response, Status};

use crate::error::{Done, Error};
use crate::time::{Backoff, NEVER};

/// The most bytes of a frame with several commands. A longer command gets a frame of its own.
const FRAME_BYTES: usize = 32 << 10;

/// The client's view of its session.
#[derive(Clone, Copy)]
pub(crate) struct Session {
    pub(crate) id: u64,
    /// The group accepts only numbers below `first + window`.
    pub(crate) window: u32,
    /// Set when a command has found that the session has expired: the number of the first command
    /// that was proposed after that. All earlier commands fail with the session, because their
    /// caller may have relied on it, for example for a lock. Later commands wait for a new session.
    pub(crate) ends_at: Option<u64>,
    /// The group has said that the session has ended. The session is kept until a command has
    /// failed with `Expired`, so that the caller learns of the end even if a keep-alive found it
    /// first.
    pub(crate) has_ended: bool,
    /// Set if the session has expired and held nothing: the number of a command that it has not
    /// applied. Commands are applied in order, so it has applied no later one either. All these
    /// commands go on in a new session, once the earlier ones have ended.
    moves_at: Option<u64>,
}

impl Session {
    pub(crate) fn new(id: u64, window: u32) -> Self {
        Self {
            id,
            window,
            ends_at: None,
            has_ended: false,
            moves_at: None,
        }
    }
}

/// One command in the queue.
struct Slot<T> {
    /// The caller's tag. `None`: the command has ended.
    tag: Option<T>,
    /// The command's offset among all bytes that were ever packed.
    offset: u64,
    len: u32,
    /// An attempt is in flight.
    is_sent: bool,
    /// An earlier attempt may have applied the command.
    in_doubt: bool,
    /// The command has ended, and was not applied.
    is_gap: bool,
}

pub(crate) struct Commands<T> {
    pub(crate) session: Option<Session>,
    /// The commands from `first` on, by number.
    slots: VecDeque<Slot<T>>,
    /// The number of the first slot. All commands below it have ended.
    pub(crate) first: u64,
    /// The number at which the search for the next command to send begins. A failed attempt sets it
    /// back to `first`.
    cursor: u64,
    /// The number of slots with `is_sent`.
    pub(crate) in_flight: usize,
    /// The commands in their wire encoding, back to back, so that a frame needs a single copy.
    packed: Vec<u8>,
    /// The offset of the first byte of `packed`, among all bytes that were ever packed.
    packed_offset: u64,
    /// Pairs of a number and a time, both ascending: the commands below the number time out at that
    /// time. So the clock is read once for a batch, not for each command.
    deadlines: VecDeque<(u64, u64)>,
    /// After a failed attempt, no command is sent until this time.
    paused_until_us: Option<u64>,
    backoff: Backoff,
    /// Only numbers below `first + slow_start` are sent. It falls to 1 after a failed attempt, and
    /// each reply raises it by 1.
    slow_start: u64,
    /// An attempt without a session has failed, so a later command in flight may be applied before
    /// the retry. Nothing is sent until all commands in flight are answered.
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

    /// The bytes of the commands from `first` on.
    pub(crate) fn bytes(&self) -> usize {
        self.slots
            .front()
            .map_or(0, |slot| self.packed.len() - self.start_of(slot))
    }

    /// The next time at which a command times out, or the pause ends.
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

    /// Starts the timeout of the commands that were pushed since the last call, and ends a pause
    /// that is over.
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

    /// Sends one frame with the next waiting commands, or fails a command that is too long for the
    /// node. Returns false if no command can be sent yet.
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
                    .min(session.ends_at.unwrap_or(end))
                    .min(session.moves_at.unwrap_or(end)),
            ),
            None if node.has_sessions => return false,
            None => (0, end),
        };
        let waits = |slot: &Slot<T>| slot.tag.is_some() && !slot.is_sent;
        while self.cursor < end && !waits(&self.slots[(self.cursor - self.first) as usize]) {
            // Stop at a gap. The group applies a command only if its predecessor was applied or is
            // below `acked_below`. For example, if 5 is in flight and 6 has failed with `Busy`,
            // then 7 waits until 5 has ended and `first` has passed 6.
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

    /// Fails the waiting commands that a later command has overtaken, since a retry would reorder
    /// them.
    #[cold]
    fn fail_overtaken(&mut self, done: &mut impl Done<T>) {
        debug_assert_eq!(self.in_flight, 0, "an answer may still change the order");
        self.may_be_overtaken = false;
        let may_be_applied = |slot: &Slot<T>| slot.tag.is_none() && !slot.is_gap;
        let count = self.slots.iter().rposition(may_be_applied).unwrap_or(0);
        for slot in self.slots.range_mut(..count) {
            let why = "a later command has overtaken it, and the group has no sessions";
            slot.fail(Error::Unavailable(why.into()), done);
        }
        self.release();
    }

    /// Takes what the bytes of an `Expired` say about the session, before the answer itself is
    /// taken. `is_wanted`: the caller relies on the session, and so has to learn of its end.
    #[cold]
    pub(crate) fn on_expired(&mut self, response: &Response<'_>, is_wanted: bool) {
        let number = response.number(self.next());
        let Some(session) = self.session.as_mut().filter(|it| it.id == response.value) else {
            return;
        };
        let may_move = response.bytes == wire::EXPIRED_EMPTY && !is_wanted;
        if response.is_call {
            if may_move && self.slots.is_empty() {
                session.moves_at = Some(self.first);
            }
        } else if [wire::EXPIRED_EMPTY, wire::EXPIRED_HOLDER].contains(&response.bytes)
            && let Some(slot) = self.slots.get_mut(number.wrapping_sub(self.first) as usize)
            && slot.is_sent
        {
            slot.in_doubt = false;
            if may_move {
                session.moves_at = Some(session.moves_at.map_or(number, |at| at.min(number)));
            }
        }
    }

    /// Takes the answer to a command. Call [`release`](Commands::release) after the last answer of
    /// a batch.
    #[inline]
    pub(crate) fn on_response(
        &mut self,
        response: &Response<'_>,
        now_us: u64,
        done: &mut impl Done<T>,
    ) {
        let at = response.number(self.next()).wrapping_sub(self.first) as usize;
        // Ignore the late answer to a command that has timed out.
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

    /// Handles an answer other than `Done`: fails the command, or schedules its retry.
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
            // The command may have been applied. The session makes a retry safe.
            (Outcome::Unknown | Outcome::Discarded, Some(_)) => slot.in_doubt = true,
            // `Busy` would tell the caller that the command was not applied, so retry instead.
            (Outcome::Busy, _) if slot.in_doubt => {}
            // The group has reduced the window since the session was opened. Halve it only once for
            // each pause, although every command beyond it gets this answer.
            (Outcome::TooFar, Some(session)) if self.paused_until_us.is_none() => {
                session.window = session.window.div_ceil(2)
            }
            (Outcome::Unavailable | Outcome::NotLeader | Outcome::TooFar, _) => {}
            // An earlier command has failed, and is retried or given up first. This needs no pause
            // of its own: the oldest command is never out of order, so the retries make progress.
            (Outcome::OutOfOrder, Some(_)) => {
                self.slow_start = 1;
                return;
            }
            (Outcome::Expired, Some(session))
                if (session.moves_at).is_some_and(|from| from <= self.first + at as u64) =>
            {
                session.has_ended = true;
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

    /// Ends the pause. The link or the node's role has changed, so the reason for the failed
    /// attempts may be gone.
    pub(crate) fn resume(&mut self) {
        self.paused_until_us = None;
        self.backoff = Backoff::default();
    }

    /// Puts the commands in flight in doubt, since the lost link will not answer them. With a
    /// session they are sent again; without one they fail with `Unknown`.
    pub(crate) fn on_link_lost(&mut self, done: &mut impl Done<T>) {
        debug_assert_eq!(
            self.in_flight,
            self.slots.iter().filter(|slot| slot.is_sent).count()
        );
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

    /// Fails the commands whose deadline is `until_us` or earlier. A command that is in flight or
    /// in doubt fails with `Unknown`, and any other with `error`.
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

    /// Fails the unsent commands with `Busy`, if their deadline is `until_us` or earlier. A command
    /// in doubt stays, since a retry can still find out its outcome.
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

    /// Removes the ended commands at the front of the queue, and advances `first`. Also forgets an
    /// expired session once its last command has ended, so that the next command opens a new one.
    pub(crate) fn release(&mut self) {
        let ended = self
            .slots
            .iter()
            .take_while(|slot| slot.tag.is_none())
            .count();
        debug_assert!(
            self.slots.range(..ended).all(|slot| !slot.is_sent),
            "one of the {ended} ended commands from {} on is in flight",
            self.first
        );
        self.slots.drain(..ended);
        self.first += ended as u64;
        self.cursor = self.cursor.max(self.first);
        debug_assert!(
            self.cursor <= self.next(),
            "the cursor {} is beyond the next number {}",
            self.cursor,
            self.next()
        );
        while self
            .deadlines
            .front()
            .is_some_and(|(below, _)| *below <= self.first)
        {
            self.deadlines.pop_front();
        }
        self.session
            .take_if(|session| session.ends_at.is_some_and(|end| end <= self.first));
        let moves_at = self.session.and_then(|session| session.moves_at);
        if moves_at.is_some_and(|from| from <= self.first) && self.in_flight == 0 {
            self.session = None;
            self.cursor = self.first;
            self.slots.iter_mut().for_each(|slot| slot.in_doubt = false);
        }
        // Compact the buffer only when half of it is unused, so that the copying is amortized.
        let unused = self.packed.len() - self.bytes();
        if unused >= self.bytes() {
            self.packed.drain(..unused);
            self.packed_offset += unused as u64;
        }
    }

    /// The number that the next command gets.
    fn next(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// The position of a command's encoding in `packed`.
    fn start_of(&self, slot: &Slot<T>) -> usize {
        (slot.offset - self.packed_offset) as usize
    }
}

impl<T> Slot<T> {
    /// Ends the command with an error, unless it has ended already. For a command in doubt, an
    /// error that says "not applied" becomes `Unknown`.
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
