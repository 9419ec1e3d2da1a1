//! Passes the requests of clients on to the node.
//!
//! The server writes the headers for `Sessions` itself, so no client can change the limits of the
//! session table.
//!
//! Invariant: a request is either answered at once, or counted in its stream until its answer
//! arrives.

use net::channel::{ChannelError, Outbox};
use ringraft_session::Request;
use ringraft_session::wire::{self, Call, Commands, Outcome, Role};

use crate::error::{ProposeError, RequestError};
use crate::request::completion_queue::QueueId;
use crate::serve::answers::{Purpose, Tag};
use crate::serve::feeder::Feeder;
use crate::serve::groups::Group;
use crate::serve::streams::Stream;
use crate::util::clock::micros;

/// The commands of one call of the node. Their addresses are on the stack.
const BATCH_COMMANDS: usize = 256;
/// The calls of a session have this much capacity beyond `MAX_CALLS`, so that reads keep none out.
const SESSION_CALLS: usize = 16;

/// The stream on which a frame has arrived.
pub(super) struct Sender<'a> {
    pub(super) slot: usize,
    pub(super) stream: &'a mut Stream,
    pub(super) group: &'a Group,
    pub(super) outbox: &'a mut Outbox,
    pub(super) now_us: u64,
}

pub(super) struct Requests {
    pub(super) queue: QueueId,
    pub(super) feeder: Feeder,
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
                let commands = Commands::decode(body)
                    .filter(|it| it.session == 0 || from.group.status.has_sessions);
                self.take_commands(&commands.ok_or_else(malformed)?, from);
            }
            wire::CALL => {
                let (id, call) = Call::decode(body).ok_or_else(malformed)?;
                self.take_call(Tag::new(from.slot, true, id), call, from);
            }
            _ => return Err(malformed()),
        }
        Ok(())
    }

    fn take_commands(&mut self, commands: &Commands<'_>, mut from: Sender<'_>) {
        let (session, acked_below) = (
            from.stream.owner.mark(commands.session),
            Some(commands.acked_below),
        );
        let (mut first, mut rest) = (commands.first, commands.iter());
        loop {
            self.encoded.clear();
            let (mut bounds, mut count) = ([0; BATCH_COMMANDS + 1], 0);
            for (sequence, command) in rest.by_ref().take(BATCH_COMMANDS) {
                match session {
                    0 => self.encode(from.group, Request::Plain, command),
                    _ => self.encode(
                        from.group,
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
            for (at, slot) in batch[..count].iter_mut().enumerate() {
                let tag = Tag::new(from.slot, false, (first + at as u64) as u32);
                *slot = (tag.0, &self.encoded[bounds[at]..bounds[at + 1]]);
            }
            self.propose(session != 0, &batch[..count], &mut from);
            if count < BATCH_COMMANDS {
                return;
            }
            first += count as u64;
        }
    }

    fn propose(&self, is_in_session: bool, mut batch: &[(u64, &[u8])], from: &mut Sender<'_>) {
        let node = from.group.node_for(is_in_session);
        while let [(tag, _), rest @ ..] = batch {
            let proposed =
                match from.group.status.max_in_flight as usize - from.stream.in_flight.commands {
                    0 => Err(ProposeError::Busy),
                    free_capacity => {
                        node.propose_many_to(self.queue, &batch[..batch.len().min(free_capacity)])
                    }
                };
            match proposed {
                Ok(count) => {
                    from.stream.in_flight.commands += count;
                    from.stream.owner.used_us = from.now_us;
                    batch = &batch[count..];
                }
                Err(error @ ProposeError::TooLarge { .. }) => {
                    from.stream.answers.error(
                        from.outbox,
                        Tag(*tag),
                        &RequestError::Propose(error),
                    );
                    batch = rest;
                }
                Err(error) => {
                    let error = RequestError::Propose(error);
                    return batch.iter().for_each(|(tag, _)| {
                        from.stream.answers.error(from.outbox, Tag(*tag), &error)
                    });
                }
            }
        }
    }

    fn take_call(&mut self, tag: Tag, call: Call<'_>, from: Sender<'_>) {
        let (answers, outbox) = (from.stream.answers, from.outbox);
        self.encoded.clear();
        let max_calls = match call {
            Call::Open | Call::Keep { .. } | Call::Close { .. } | Call::Claim(_) => {
                wire::MAX_CALLS + SESSION_CALLS
            }
            _ => wire::MAX_CALLS,
        };
        let started = match call {
            Call::Cancel => return self.feeder.cancel(tag),
            // The state of such a node says nothing about the group's, so it answers no stale read
            // either.
            _ if from.group.status.role == Role::OutOfService => {
                return answers.send(outbox, tag, Outcome::Unavailable, 0, &[]);
            }
            _ if from.stream.in_flight.calls >= max_calls => {
                return answers.send(outbox, tag, Outcome::Busy, 0, &[]);
            }
            // Its feed could look like that of a quiet group, or be that of a deleted one.
            Call::Fetch(_) if from.group.status.role < Role::Follower => {
                return answers.unavailable(
                    outbox,
                    tag,
                    "the node knows no leader, is behind, or is stalled",
                );
            }
            Call::Fetch(_) | Call::Hold(_)
                if !self.feeder.has_capacity(from.stream.in_flight.fetches) =>
            {
                return answers.send(outbox, tag, Outcome::Busy, 0, &[]);
            }
            Call::Fetch(fetch) => {
                from.stream.in_flight.fetches += 1;
                return self.feeder.fetch(tag, from.group, fetch);
            }
            Call::Hold(hold) => {
                from.stream.in_flight.fetches += 1;
                return self.feeder.hold(tag, from.group, hold);
            }
            Call::Read { consistency, query } => {
                self.encode(from.group, Request::Plain, query);
                from.group
                    .node
                    .read_to(self.queue, tag.0, &self.encoded, consistency.into())
                    .map_err(RequestError::Read)
            }
            _ if !from.group.status.has_sessions => {
                return answers.fail(outbox, tag, "the group has no sessions");
            }
            Call::Claim(claim) => {
                let node = from.group.node_for(true);
                let owner = &mut from.stream.owner;
                node.claim_to(self.queue, tag.0, claim)
                    .map(|()| owner.on_claim(tag.id(), claim, node.holders(), from.now_us))
                    .map_err(RequestError::Propose)
            }
            Call::Open => self.ask_sessions(from.group, tag, Request::Open),
            Call::Keep {
                session: 0,
                acked_below: session,
            } => {
                let node = &from.group.node;
                let expire_us = node.session_expiry().map_or(0, micros);
                let flags: &[u8] = match node.lease_expiry() {
                    None => &[],
                    Some(_) if session != 0 && node.holds_nothing(session) => &[1, 1],
                    Some(_) => &[1],
                };
                return answers.send(outbox, tag, Outcome::Done, expire_us, flags);
            }
            Call::Keep {
                session,
                acked_below,
            } => {
                let keep = Request::Keep {
                    session,
                    acked_below,
                };
                self.encode(from.group, keep, &[]);
                (from
                    .group
                    .node
                    .keep_alive_to(self.queue, tag.0, &self.encoded))
                .map_err(RequestError::Propose)
            }
            Call::Close { session } => {
                self.ask_sessions(from.group, tag, Request::Close { session })
            }
        };
        match started {
            Ok(()) => from.stream.in_flight.calls += 1,
            Err(error) => answers.error(outbox, tag, &error),
        }
    }

    /// Keeps the session of a live client whose own keep-alive is late.
    pub(super) fn keep_alive(&self, from: Sender<'_>) {
        if let Some((id, claim)) = from.stream.owner.overdue_claim(from.now_us)
            && from.stream.in_flight.keep_alives < SESSION_CALLS as u8
        {
            let tag = Tag::new(from.slot, true, id).with(Purpose::KeepAlive);
            if from.group.node.claim_to(self.queue, tag.0, claim).is_ok() {
                from.stream.in_flight.keep_alives += 1;
                from.stream.owner.used_us = from.now_us;
            }
        }
    }

    fn ask_sessions(
        &mut self,
        group: &Group,
        tag: Tag,
        request: Request,
    ) -> Result<(), RequestError> {
        self.encode(group, request, &[]);
        group
            .node
            .propose_to(self.queue, tag.0, &self.encoded)
            .map_err(RequestError::Propose)
    }

    #[inline(always)]
    fn encode(&mut self, group: &Group, header: Request, bytes: &[u8]) {
        if group.status.has_sessions {
            header.encode(&mut self.encoded);
        }
        self.encoded.extend_from_slice(bytes);
    }
}
