//! Proposes many commands with one call.
//!
//! Short commands go in runs. A run takes one slot of the request table and one of the propose
//! ring, and counts in the limits of both with the number of its commands. Several runs are sent
//! with one claim of the ring.
//!
//! Invariants: the accepted commands are a prefix, and exactly these get an answer. The caller's
//! `AsRef` runs before a run takes anything, so its panic leaves no slot behind.

use storage::entries::{self, PACKED_PREFIX};

use crate::error::ProposeError;
use crate::flow::links::rings::{EntryKind, Proposal};
use crate::flow::links::shared::Stop;
use crate::node::Node;
use crate::request::completion_queue::QueueId;
use crate::request::failure::Failure;
use crate::request::table::Caller;
use crate::request::token::Token;

/// The most commands and runs of one claim. Their addresses and tokens are on the stack.
const CLAIM_COMMANDS: usize = 128;
const CLAIM_RUNS: usize = 8;

/// Commands with their tags.
type Tagged<'a> = &'a [(u64, &'a [u8])];

/// # Many commands at once
impl Node {
    /// Proposes commands in their order, each with its tag, like as many calls of
    /// [`propose_to`](Node::propose_to), but at a fraction of the cost: the call reads the clock
    /// once, and claims capacity and wakes the node once for up to 128 commands. A command that is
    /// longer than [`Builder::inline_bytes`](crate::Builder::inline_bytes) or 1 KiB costs as much
    /// as alone.
    ///
    /// Returns how many commands were accepted, from the first on. Each of these gets an answer in
    /// `queue`, the others get none. Call again with the rest: it is accepted, or the error tells
    /// why its first command is not.
    ///
    /// The commands are no transaction. Each is an entry of its own and may fail alone, and
    /// commands of other threads may come between them. The timeout of all begins with the call.
    ///
    /// ```no_run
    /// # use ringraft::{Node, error::ProposeError, queue::QueueId};
    /// # fn f(node: Node, queue: QueueId) -> Result<(), ProposeError> {
    /// let mut waiting = vec![(1, "set a 1"), (2, "set b 2"), (3, "delete c")];
    /// let accepted = node.propose_many_to(queue, &waiting)?;
    /// waiting.drain(..accepted);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The error of [`propose_to`](Node::propose_to) for the first command: none was accepted. No
    /// commands are no error.
    pub fn propose_many_to<C: AsRef<[u8]>>(
        &self,
        queue: QueueId,
        commands: &[(u64, C)],
    ) -> Result<usize, ProposeError> {
        match commands {
            [] => return Ok(0),
            [(tag, command)] => return self.propose_to(queue, *tag, command.as_ref()).map(|()| 1),
            _ => {}
        }
        let caller = self.caller(queue, 0, false)?;
        let now_us = self.inner.shared.clock.now_us();
        let mut tagged: [(u64, &[u8]); CLAIM_COMMANDS] = [(0, &[]); CLAIM_COMMANDS];
        let mut accepted = 0;
        for commands in commands.chunks(CLAIM_COMMANDS) {
            for (slot, (tag, command)) in tagged.iter_mut().zip(commands) {
                *slot = (*tag, command.as_ref());
            }
            let commands = &tagged[..commands.len()];
            let outcome = if self.limits.is_filtered {
                self.submit_filtered(caller, now_us, commands, &mut accepted)
            } else {
                self.submit_many(caller, now_us, commands, &mut accepted)
            };
            match outcome {
                Ok(()) => {}
                Err(_) if accepted > 0 => break,
                Err(failure) => {
                    self.count_failure(&failure, caller);
                    return Err(failure.into());
                }
            }
        }
        Ok(accepted)
    }

    /// Like [`submit_many`](Node::submit_many), for a state machine with a filter.
    #[inline(never)]
    fn submit_filtered(
        &self,
        caller: Caller,
        now_us: u64,
        commands: Tagged<'_>,
        accepted: &mut usize,
    ) -> Result<(), Failure> {
        // A few at a time, since the work for those after a refusal is lost.
        commands.chunks(16).try_for_each(|commands| {
            let filtered = commands.iter().map(|(tag, it)| (*tag, self.filtered(it)));
            let filtered = Vec::from_iter(filtered);
            let commands = Vec::from_iter(filtered.iter().map(|(tag, it)| (*tag, &**it)));
            self.submit_many(caller, now_us, &commands, accepted)
        })
    }

    /// Submits commands until one is refused, and adds the number of the others to `accepted`.
    fn submit_many(
        &self,
        caller: Caller,
        now_us: u64,
        mut commands: Tagged<'_>,
        accepted: &mut usize,
    ) -> Result<(), Failure> {
        while let [(tag, first), ..] = *commands {
            self.check(EntryKind::Command.into(), first)?;
            if self.inner.shared.stop() != Stop::No {
                return Err(Failure::Stopped);
            }
            let count = match self.fitting_run(&commands[..1]) {
                0 => self
                    .try_submit(EntryKind::Command.into(), Caller { tag, ..caller }, first)
                    .map(|_| 1)?,
                _ => self.submit_runs(caller, now_us, commands),
            };
            if count == 0 {
                return Err(Failure::Busy);
            }
            *accepted += count;
            commands = &commands[count..];
        }
        Ok(())
    }

    /// How many of the first commands can be one run.
    fn fitting_run(&self, commands: Tagged<'_>) -> usize {
        let limits = self.run_limits();
        let short_bytes = limits.command_bytes.min(self.inner.inline_bytes);
        let (most, mut bytes) = (limits.count.min(commands.len()), 0);
        let is_beyond = |(_, command): &(u64, &[u8])| {
            bytes += PACKED_PREFIX + command.len();
            command.len() > short_bytes || bytes > limits.bytes
        };
        commands[..most].iter().position(is_beyond).unwrap_or(most)
    }

    /// Submits the first short commands with one claim of the ring, as far as there is free
    /// capacity. Returns their number.
    fn submit_runs(&self, caller: Caller, now_us: u64, commands: Tagged<'_>) -> usize {
        let (shared, table) = (&*self.inner.shared, &*self.inner.shared.requests.table);
        let commands = &commands[..commands.len().min(shared.slots_to_propose())];
        // Run `n` has the commands `bounds[n]..bounds[n + 1]`.
        let (mut tokens, mut bounds, mut runs) = ([Token(0); CLAIM_RUNS], [0; CLAIM_RUNS + 1], 0);
        while runs < CLAIM_RUNS {
            let from = bounds[runs];
            let tags = commands[from..][..self.fitting_run(&commands[from..])]
                .iter()
                .map(|(tag, _)| *tag);
            let Some((token, count)) =
                table.take_run(caller.sink, tags, now_us, self.limits.timeout_us)
            else {
                break;
            };
            (tokens[runs], bounds[runs + 1]) = (token, from + count);
            runs += 1;
        }
        let fill = |at: usize, slot: &mut Proposal| {
            self.fill_run(slot, tokens[at], &commands[bounds[at]..bounds[at + 1]])
        };
        let wakes = || shared.requests.intake.arrive(bounds[runs], || now_us);
        let sent = self
            .inner
            .ingress
            .propose
            .try_send_many_waking_if(runs, fill, wakes);
        let answered = table.cancel_many(&tokens[sent..runs]);
        if table.ended() {
            tokens[..sent]
                .iter()
                .for_each(|token| self.answer_if_ended(*token));
        }
        bounds[sent + answered]
    }

    fn fill_run(&self, slot: &mut Proposal, token: Token, commands: Tagged<'_>) {
        let shared = &self.inner.shared;
        let bytes: usize = commands
            .iter()
            .map(|(_, command)| PACKED_PREFIX + command.len())
            .sum();
        shared.requests.intake.add_run(commands.len());
        slot.kind = EntryKind::Run {
            count: commands.len() as u8,
        }
        .into();
        slot.token = token.0;
        slot.is_large = bytes > self.inner.inline_bytes;
        slot.inline.clear();
        let large = slot.large.get_mut();
        let run = if slot.is_large {
            large.insert(shared.requests.large_commands.buffer(bytes))
        } else {
            &mut slot.inline
        };
        commands
            .iter()
            .for_each(|(_, command)| entries::pack(run, command));
    }
}
