//! Connects the clients to the scheduler of scripts, and holds back their writes to locked keys.

use common::clients;
use common::event_loop::Slots;
use ringraft::error::{ProposeError, ReadError, RequestError};
use ringraft::session::Request;

use crate::answer::{Answer, write_answer};
use crate::connection::Connection;
use crate::encoding::{Command, SCRIPTS, decode_transaction};
use crate::resp::Writer;
use crate::script::advisory_locks::Ticket;
use crate::script::read_write_set::Operations;
use crate::script::run::NOT_APPLIED;
use crate::script::scheduler::Clients;
use crate::server::{Server, connection_of, tag, untag};

/// A batch has two phases on a driven node, and the next batch begins after them.
const MAX_PHASES_PER_TURN: usize = 3;

struct Connections<'a> {
    slots: &'a mut Slots<Connection>,
    executed: &'a mut Vec<(u64, Vec<u8>)>,
}

impl Server {
    /// Passes the encoded request to the scheduler. Returns false if it has to wait.
    pub(super) fn submit_job(&mut self, connection: &mut Connection, index: usize) -> bool {
        // A job's entry is proposed later than that of a command behind it would be.
        if !connection.is_idle() && !connection.has_jobs() {
            return false;
        }
        let number = connection.next_number();
        let tag = tag(index, self.slots.generation(index), number);
        let (_, request) = Request::decode(&self.encoded).expect("it was just encoded");
        (self.scripts).push(tag, index as u16, request, connection.client.resp3);
        connection.submitted_job(&self.encoded);
        true
    }

    /// Moves the batches on, without waiting for the next turn if this thread drives the node.
    /// Returns whether any has moved.
    #[inline]
    pub(super) fn advance_scripts(&mut self) -> bool {
        for phase in 0..MAX_PHASES_PER_TURN {
            let mut connections = Connections {
                slots: &mut self.slots,
                executed: &mut self.executed,
            };
            if !self.scripts.advance(&mut connections) {
                return phase > 0;
            }
            self.poll_driver();
            self.drain_completions();
        }
        true
    }

    /// Whether the encoded command has to wait for a job's advisory lock.
    #[cold]
    pub(super) fn waits_for_advisory_lock(
        &mut self,
        connection: &mut Connection,
        index: usize,
    ) -> bool {
        let Some((_, entry)) = Request::decode(&self.encoded) else {
            return false;
        };
        let parts = decode_transaction(entry, SCRIPTS, |_, _| ());
        let commands = [entry].into_iter().chain(parts.into_iter().flatten());
        let commands = commands.filter_map(|it| Command::decode(it, SCRIPTS));
        let writes = commands.filter(|it| !matches!(it, Command::Read(_)));
        let (keys, now_ms) = (writes.flat_map(Command::keys), self.clock.now_ms());
        let waits = (self.advisory_locks).delay(keys, None, &mut connection.ticket, now_ms);
        if waits {
            self.slots.retry_later(index);
        } else {
            connection.ticket = Ticket::default();
        }
        waits
    }
}

impl Clients for Connections<'_> {
    fn is_connected(&mut self, tag: u64) -> bool {
        connection_of(self.slots, tag).is_some_and(|it| !it.is_cut_off)
    }

    fn reply(&mut self, tag: u64, answer: &[u8], operations: Operations<'_>) {
        let (index, _, number) = untag(tag);
        let Some(connection) = connection_of(self.slots, tag) else {
            return;
        };
        connection.client.watches.observe_operations(operations);
        if connection.has_local_commands() {
            return self.executed.push((tag, answer.into()));
        }
        let resp3 = connection.client.resp3;
        connection.complete(number, |out| {
            write_answer(Answer::decode(answer), out, resp3);
        });
        self.slots.mark_ready(index);
    }

    fn fail(&mut self, tag: u64, error: &RequestError) {
        let (index, _, number) = untag(tag);
        let Some(connection) = connection_of(self.slots, tag) else {
            return;
        };
        let text = match error {
            // Redis's protocol has no other way to say that the outcome is unknown.
            RequestError::Propose(ProposeError::Unknown) => {
                clients::cut_off(
                    connection.socket.peer,
                    "the outcome of its script is unknown",
                );
                connection.is_cut_off = true;
                return self.slots.mark_ready(index);
            }
            RequestError::Propose(ProposeError::TooLarge { .. })
            | RequestError::Read(ReadError::TooLarge { .. }) => format!("ERR {error}"),
            _ => format!("{NOT_APPLIED} the script was not applied: {error}"),
        };
        let resp3 = connection.client.resp3;
        connection.complete(number, |out| Writer { out, resp3 }.error(&text));
        self.slots.mark_ready(index);
    }
}
