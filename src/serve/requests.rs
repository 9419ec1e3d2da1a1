//! Passes the requests of clients on to the node.
//!
//! The server writes the headers for `Sessions` itself, so no client can change the limits of the session table.
//!
//! Invariant: a request is either answered at once, or counted in [`InFlight`] until its answer arrives.

use net::channel::{ChannelError, Outbox};
use ringraft_session::Request;
use ringraft_session::wire::{self, Call, Commands, Outcome, Role, Status};

use crate::error::{ProposeError, RequestError};
use crate::node::{Consistency, Node};
use crate::request::completion_queue::QueueId;
use crate::serve::answers::{Answers, Tag};
use crate::serve::feeder::Feeder;

/// The commands of one call of the node. Their addresses are on the stack.
const BATCH_COMMANDS: usize = 256;
/// The most fetches that a connection has in flight.
const MAX_FETCHES: usize = 16;

/// The requests of a connection whose answers are still to come.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct InFlight {
    pub(super) commands: usize,
    pub(super) calls: usize,
    pub(super) fetches: usize,
}

/// The connection on which a frame has arrived.
pub(super) struct Sender<'a> {
    pub(super) connection: usize,
    pub(super) in_flight: &'a mut InFlight,
    pub(super) outbox: &'a mut Outbox,
}

pub(super) struct Requests {
    pub(super) node: Node,
    /// The same node with a longer timeout, for commands that their client would send again.
    pub(super) node_for_sessions: Node,
    pub(super) queue: QueueId,
    pub(super) feeder: Feeder,
    pub(super) answers: Answers,
    /// As the clients were told last.
    pub(super) status: Status,
    /// Requests with their headers for `Sessions`.
    pub(super) encoded: Vec<u8>,
}

impl Requests {
    pub(super) fn take(
        &mut self,
        kind: u8,
        body: &[u8],
        from: Sender<'_>,
    ) -> Result<(), ChannelError> {
        let malformed = || ChannelError::malformed(kind);
        match kind {
            wire::COMMANDS => {
                let commands =
                    Commands::decode(body).filter(|it| it.session == 0 || self.status.has_sessions);
                self.take_commands(&commands.ok_or_else(malformed)?, from);
            }
            wire::CALL => {
                let (id, call) = Call::decode(body).ok_or_else(malformed)?;
                self.take_call(Tag::new(from.connection, true, id), call, from);
            }
            wire::PING if body.is_empty() => self.status.encode(from.outbox.frame(wire::STATUS)),
            _ => return Err(malformed()),
        }
        Ok(())
    }

    fn take_commands(&mut self, commands: &Commands<'_>, mut from: Sender<'_>) {
        let (session, acked_below) = (commands.session, Some(commands.acked_below));
        let (mut first, mut rest) = (commands.first, commands.iter());
        loop {
            self.encoded.clear();
            let (mut bounds, mut count) = ([0; BATCH_COMMANDS + 1], 0);
            for (sequence, command) in rest.by_ref().take(BATCH_COMMANDS) {
                match session {
                    0 => self.encode(Request::Plain, command),
                    _ => self.encode(
                        Request::Numbered {
                            session,
                            sequence,
                            acked_below,
                        },
                        command,
                    ),
                }
                count += 1;
                bounds[count] = self.encoded.len();
            }
            let mut batch: [(u64, &[u8]); BATCH_COMMANDS] = [(0, &[]); BATCH_COMMANDS];
            for (at, place) in batch[..count].iter_mut().enumerate() {
                let tag = Tag::new(from.connection, false, (first + at as u64) as u32);
                *place = (tag.0, &self.encoded[bounds[at]..bounds[at + 1]]);
            }
            self.propose(session != 0, &batch[..count], &mut from);
            if count < BATCH_COMMANDS {
                return;
            }
            first += count as u64;
        }
    }

    fn propose(&self, is_in_session: bool, mut batch: &[(u64, &[u8])], from: &mut Sender<'_>) {
        // A follower needs the usual timeout: a forwarded command is lost with its connection.
        let node = if is_in_session && self.status.role == Role::Leader {
            &self.node_for_sessions
        } else {
            &self.node
        };
        while let [(tag, _), rest @ ..] = batch {
            let proposed = match self.status.max_in_flight as usize - from.in_flight.commands {
                0 => Err(ProposeError::Busy),
                room => node.propose_many_to(self.queue, &batch[..batch.len().min(room)]),
            };
            match proposed {
                Ok(count) => {
                    from.in_flight.commands += count;
                    batch = &batch[count..];
                }
                Err(error @ ProposeError::TooLarge { .. }) => {
                    self.answers
                        .error(from.outbox, Tag(*tag), &RequestError::Propose(error));
                    batch = rest;
                }
                Err(error) => {
                    let error = RequestError::Propose(error);
                    return batch
                        .iter()
                        .for_each(|(tag, _)| self.answers.error(from.outbox, Tag(*tag), &error));
                }
            }
        }
    }

    fn take_call(&mut self, tag: Tag, call: Call<'_>, from: Sender<'_>) {
        let (answers, outbox) = (self.answers, from.outbox);
        self.encoded.clear();
        let started = match call {
            // The state of such a node says nothing about the group's, so it answers no stale read either.
            _ if self.status.role == Role::OutOfService => {
                return answers.send(outbox, tag, Outcome::Unavailable, 0, &[]);
            }
            _ if from.in_flight.calls >= wire::MAX_CALLS => {
                return answers.send(outbox, tag, Outcome::Busy, 0, &[]);
            }
            Call::Fetch(_) if from.in_flight.fetches >= MAX_FETCHES => {
                return answers.send(outbox, tag, Outcome::Busy, 0, &[]);
            }
            Call::Fetch(fetch) => {
                from.in_flight.fetches += 1;
                return self.feeder.fetch(tag, fetch);
            }
            Call::Read { consistency, query } => {
                self.encode(Request::Plain, query);
                self.node
                    .read_to(
                        self.queue,
                        tag.0,
                        &self.encoded,
                        consistency_of(consistency),
                    )
                    .map_err(RequestError::Read)
            }
            _ if !self.status.has_sessions => {
                return answers.fail(outbox, tag, "the group has no sessions");
            }
            Call::Open => self.ask_sessions(tag, Request::Open),
            Call::Keep {
                session,
                acked_below,
            } => self.ask_sessions(
                tag,
                Request::Keep {
                    session,
                    acked_below,
                },
            ),
            Call::Close { session } => self.ask_sessions(tag, Request::Close { session }),
        };
        match started {
            Ok(()) => from.in_flight.calls += 1,
            Err(error) => answers.error(outbox, tag, &error),
        }
    }

    fn ask_sessions(&mut self, tag: Tag, request: Request) -> Result<(), RequestError> {
        self.encode(request, &[]);
        self.node
            .propose_to(self.queue, tag.0, &self.encoded)
            .map_err(RequestError::Propose)
    }

    #[inline]
    fn encode(&mut self, header: Request, bytes: &[u8]) {
        if self.status.has_sessions {
            header.encode(&mut self.encoded);
        }
        self.encoded.extend_from_slice(bytes);
    }
}

fn consistency_of(consistency: wire::Consistency) -> Consistency {
    match consistency {
        wire::Consistency::Lease => Consistency::Lease,
        wire::Consistency::BoundedStaleness { max_age, max_lag } => {
            Consistency::BoundedStaleness { max_age, max_lag }
        }
        wire::Consistency::Stale => Consistency::Stale,
        wire::Consistency::Log => Consistency::Log,
        _ => Consistency::Linearizable,
    }
}
