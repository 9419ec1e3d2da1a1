//! Submits requests to the node, resubmits those that it has refused, and passes the outcomes to
//! their connections.

use std::time::Instant;

use common::event_loop::Slots;
use common::outbox::may_resubmit;
use ringraft::error::{ProposeError, ReadError, RequestError};
use ringraft::session;
use ringraft::{Consistency, Index};

use crate::answer::Answer;
use crate::commands::{finish_exec, write_reply};
use crate::connection::{Connection, may_be_stale};
use crate::resp::Writer;
use crate::server::{Server, connection_of, tag, untag};

impl Server {
    /// Submits a read to the node, or gathers a write for it. Returns false if it has to wait.
    pub(super) fn submit(
        &mut self,
        connection: &mut Connection,
        index: usize,
        is_read: bool,
        is_watch: bool,
    ) -> bool {
        let consistency = is_read.then_some(connection.client.reads);
        let tag = tag(
            index,
            self.slots.generation(index),
            connection.next_number(),
        );
        if !self
            .reservations
            .reserve(tag, &self.encoded, self.stats.buffer_bytes)
        {
            self.slots.retry_later(index);
            return false;
        }
        let submitted = self.check_leader(consistency).and_then(|()| {
            if is_read {
                self.propose_or_read(tag, consistency, &self.encoded)
            } else {
                self.gathered
                    .push(tag, |out| out.extend_from_slice(&self.encoded));
                Ok(())
            }
        });
        match submitted.inspect_err(|_| self.reservations.release(tag)) {
            Ok(()) => {
                self.busy_since = None;
                connection.submitted(is_read, is_watch, &self.encoded);
                true
            }
            Err(error)
                if may_resubmit(&error)
                    && self.busy_since.get_or_insert_with(Instant::now).elapsed()
                        < self.retry_timeout =>
            {
                self.slots.retry_later(index);
                false
            }
            Err(error) => {
                let resp3 = connection.client.resp3;
                connection.client.watches.failed |= is_watch;
                connection.reply(|out| write_outcome(Err(error), &[], out, resp3));
                true
            }
        }
    }

    /// Submits the encoded transaction. Returns false if it has to wait.
    pub(super) fn submit_transaction(&mut self, connection: &mut Connection, index: usize) -> bool {
        let transaction = connection.client.transaction.as_ref();
        let transaction = transaction.expect("EXEC has found it");
        // Local commands may change the connection, so they have it to themselves.
        if !transaction.locals.is_empty() && !connection.is_idle() {
            return false;
        }
        let is_taken = if transaction.has_scripts {
            self.submit_job(connection, index)
        } else {
            self.submit_write(connection, index)
        };
        if is_taken {
            let transaction = connection.client.transaction.take();
            if let Some(transaction) = transaction.filter(|_| connection.awaits_outcome()) {
                connection.locals = transaction.locals;
            }
            connection.client.end_transaction();
        }
        is_taken
    }

    /// Gathers the encoded write. Returns false if it has to wait.
    #[inline]
    pub(super) fn submit_write(&mut self, connection: &mut Connection, index: usize) -> bool {
        if connection.pending_reads > 0 || connection.has_jobs() {
            return false;
        }
        if !self.advisory_locks.has_any() {
            connection.ticket.0 = None;
        } else if self.waits_for_advisory_lock(connection, index) {
            return false;
        }
        self.submit(connection, index, false, false)
    }

    /// Executes the local commands of the transactions that have their answer.
    pub(super) fn finish_transactions(&mut self) {
        while let Some((tag, answer)) = self.executed.pop() {
            let Some(connection) = connection_of(&mut self.slots, tag) else {
                continue;
            };
            let mut client = std::mem::take(&mut connection.client);
            let (locals, mut reply) = (std::mem::take(&mut connection.locals), Vec::new());
            let answer = Answer::decode(&answer);
            finish_exec(answer, locals, &mut client, &self.context(), &mut reply);
            let (index, _, number) = untag(tag);
            let connection = self.slots.get_mut(index).expect("it was just found");
            connection.client = client;
            connection.complete(number, |out| out.extend_from_slice(&reply));
            self.slots.mark_ready(index);
        }
    }

    /// Resubmits refused requests, unless that would reorder them or the retry timeout has passed.
    pub(super) fn resubmit_refused(&mut self, connection: &mut Connection, index: usize) {
        let Some(first) = connection.resubmit_from() else {
            return;
        };
        let refused_for = connection.refused_since.map(|since| since.elapsed());
        let end = connection.next_number();
        let first = if refused_for > Some(self.retry_timeout) {
            end
        } else {
            first
        };
        let resp3 = connection.client.resp3;
        connection.fail_refused(first, |error, out| {
            write_outcome(Err(error), &[], out, resp3);
        });
        for number in (0..end.wrapping_sub(first)).map(|step| first.wrapping_add(step)) {
            let Some((consistency, command)) = connection.refused_command(number) else {
                continue;
            };
            let tag = tag(index, self.slots.generation(index), number);
            let is_submitted = self.check_leader(consistency).is_ok()
                && self
                    .reservations
                    .reserve(tag, command, self.stats.buffer_bytes)
                && self.propose_or_read(tag, consistency, command).is_ok();
            if !is_submitted {
                self.reservations.release(tag);
                self.slots.retry_later(index);
                return;
            }
            connection.resubmitted(number);
        }
    }

    /// Refuses a request that needs a leader while there is none. `consistency`: that of a read.
    fn check_leader(&self, consistency: Option<Consistency>) -> Result<(), RequestError> {
        let needs_leader = !consistency.is_some_and(may_be_stale);
        if needs_leader && self.node.leader().is_none() && !self.watch.state().removed {
            return Err(match consistency {
                Some(_) => ReadError::NotLeader { leader: None }.into(),
                None => ProposeError::NotLeader { leader: None }.into(),
            });
        }
        Ok(())
    }

    fn propose_or_read(
        &self,
        tag: u64,
        consistency: Option<Consistency>,
        command: &[u8],
    ) -> Result<(), RequestError> {
        let id = self.completions.id();
        match consistency {
            Some(consistency) => self.node.read_to(id, tag, command, consistency)?,
            None => self.node.propose_to(id, tag, command)?,
        }
        Ok(())
    }
}

/// Passes the outcome of a request to its connection, or to `executed` if local commands are left.
pub(super) fn answer(
    slots: &mut Slots<Connection>,
    executed: &mut Vec<(u64, Vec<u8>)>,
    tag: u64,
    outcome: Result<Index, RequestError>,
    reply: &[u8],
) {
    let (index, _, number) = untag(tag);
    let Some(connection) = connection_of(slots, tag) else {
        return;
    };
    let resp3 = connection.client.resp3;
    match outcome {
        Err(error) if may_resubmit(&error) => connection.refuse(number, error),
        Ok(_) if connection.repeats_in_log(number, reply) => {}
        Ok(_)
            if connection.has_local_commands()
                && let session::Answer::Applied(answer) = session::Answer::decode(reply) =>
        {
            executed.push((tag, answer.into()));
        }
        _ if connection.update_watches(number, outcome.is_ok().then_some(reply)) => {
            connection.complete(number, |out| Writer { out, resp3 }.simple("OK"));
        }
        _ => connection.complete(number, |out| write_outcome(outcome, reply, out, resp3)),
    }
    slots.mark_ready(index);
}

fn write_outcome(
    outcome: Result<Index, RequestError>,
    reply: &[u8],
    out: &mut Vec<u8>,
    resp3: bool,
) {
    match outcome {
        Ok(_) => write_reply(reply, out, resp3),
        Err(
            error @ (RequestError::Propose(ProposeError::Unknown)
            | RequestError::Read(ReadError::TimedOut)),
        ) => Writer { out, resp3 }.error(&format!("UNKNOWN {error}")),
        Err(
            error @ (RequestError::Propose(ProposeError::TooLarge { .. })
            | RequestError::Read(ReadError::TooLarge { .. })),
        ) => Writer { out, resp3 }.error(&format!("ERR {error}")),
        Err(error) => Writer { out, resp3 }.error(&format!("TRYAGAIN {error}")),
    }
}
