//! Proposes many commands with one call.
//!
//! The commands go in runs. A run takes its slots of the request table together, and its slots of the propose ring with one claim.
//!
//! Invariants: the accepted commands are a prefix, and exactly these get an answer. The caller's `AsRef` runs before a run takes
//! anything, so its panic leaves no slot behind.

use crate::error::ProposeError;
use crate::flow::rings::ProposalKind;
use crate::flow::shared::Stop;
use crate::node::Node;
use crate::request::completion_queue::QueueId;
use crate::request::failure::Failure;
use crate::request::table::Caller;
use crate::request::token::Token;

/// The most commands of a run. Their addresses and tokens are on the stack.
const RUN: usize = 128;

impl Node {
    /// Proposes commands in their order, each with its tag, like as many calls of [`propose_to`](Node::propose_to), but at a fraction
    /// of the cost: the call reads the clock once, and claims room and wakes the node once for up to 128 commands. A command that is
    /// longer than [`GroupConfig::inline_bytes`](crate::GroupConfig::inline_bytes) costs as much as alone.
    ///
    /// Returns how many commands were accepted, from the first on. Each of these gets an answer in `queue`, the others get none. Call
    /// again with the rest: it is accepted, or the error tells why its first command is not.
    ///
    /// The commands are no transaction. Each is an entry of its own and may fail alone, and commands of other threads may come between
    /// them. The time limit of all begins with the call.
    ///
    /// ```no_run
    /// # fn f(node: ringraft::Node, queue: ringraft::QueueId) -> Result<(), ringraft::ProposeError> {
    /// let mut waiting = vec![(1, "set a 1"), (2, "set b 2"), (3, "delete c")];
    /// let accepted = node.propose_many_to(queue, &waiting)?;
    /// waiting.drain(..accepted);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// The error of [`propose_to`](Node::propose_to) for the first command: none was accepted. No commands are no error.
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
        let mut run: [(u64, &[u8]); RUN] = [(0, &[]); RUN];
        let mut accepted = 0;
        for commands in commands.chunks(RUN) {
            for (place, (tag, command)) in run.iter_mut().zip(commands) {
                *place = (*tag, command.as_ref());
            }
            let run = &run[..commands.len()];
            match self.submit_many(caller, now_us, run, &mut accepted) {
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

    /// Submits up to [`RUN`] commands until one is refused, and adds the number of the others to `accepted`.
    fn submit_many(
        &self,
        caller: Caller,
        now_us: u64,
        mut commands: &[(u64, &[u8])],
        accepted: &mut usize,
    ) -> Result<(), Failure> {
        let (inner, table) = (&*self.inner, &*self.inner.shared.table);
        let short_bytes = inner.inline_bytes.min(inner.max_entry_bytes);
        let mut tokens = [Token(0); RUN];
        while let [(_, first), ..] = commands {
            self.check(ProposalKind::Command, first)?;
            if inner.shared.stop() != Stop::No {
                return Err(Failure::Stopped);
            }
            // A long command is a run of its own.
            let is_short = |(_, command): &&(u64, &[u8])| command.len() <= short_bytes;
            let short = commands.iter().take_while(is_short).count();
            let (run, rest) = commands.split_at(short.max(1));
            let caller = |at: usize| Caller {
                tag: run[at].0,
                ..caller
            };
            let taken = table.take_many(
                caller,
                now_us,
                self.limits.timeout_us,
                &mut tokens[..run.len()],
            );
            let sent = match &tokens[..taken] {
                [token] => usize::from(self.send(ProposalKind::Command, *token, first)),
                tokens => self.send_short(tokens, run),
            };
            *accepted += sent + table.untake_many(&tokens[sent..taken]);
            if table.ended() {
                let sent = tokens[..sent].iter();
                sent.for_each(|token| self.answer_if_ended(*token));
            }
            if sent < run.len() {
                return Err(Failure::Busy);
            }
            commands = rest;
        }
        Ok(())
    }

    /// Writes a short command for each token into the ring, as far as it has room. Returns their number.
    fn send_short(&self, tokens: &[Token], commands: &[(u64, &[u8])]) -> usize {
        let ring = &self.inner.ingress.propose;
        ring.try_send_many(tokens.len(), |at, slot| {
            slot.kind = ProposalKind::Command;
            slot.token = tokens[at].0;
            slot.is_large = false;
            slot.inline.clear();
            slot.inline.extend_from_slice(commands[at].1);
        })
    }
}
