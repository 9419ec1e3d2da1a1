//! Takes the packets of a client: each becomes a command in the log, a query of this server's
//! state, or is answered at once.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use common::clients::{cut_off, cut_off_with, due};

use super::{NO_LEADER, NO_MEMBER, Server, Taken};
use crate::clients::connection::{Asked, Attached, Connection, Pending, Phase};
use crate::protocol::jute::{Input, Malformed};
use crate::protocol::records::{Code, Edition, Ids, op, reply_header, xid};
use crate::protocol::update::Update;
use crate::store::answer::TURN_WORK;
use crate::store::command::{Command, Policy, Request};
use crate::store::cost::{Cost, Excess};
use crate::store::query::Query;

/// The most bytes in a command or a query, beside the body of its request and the ids.
const ENVELOPE_BYTES: usize = 32;

impl Server {
    /// Takes complete packets, until the connection has had its share of `work` in this turn.
    pub(super) fn take_packets(
        &mut self,
        connection: &mut Connection,
        at: usize,
        work: &mut usize,
    ) -> Result<Taken, Malformed> {
        let (input, mut used) = connection.take_input();
        let taken = loop {
            if *work >= TURN_WORK {
                connection.share.note_heavy(&self.clients.light, self.now);
                connection.share.restart_pause(Instant::now());
                self.clients.slots.mark_ready(at);
                break Ok(Taken::Later);
            }
            let (pending, is_first) = (connection.pending.len(), connection.phase == Phase::New);
            match self.take_first(connection, at, &input[used..]) {
                Ok((0, taken)) => break Ok(taken),
                Ok((len, _)) => {
                    used += len;
                    // No limit of requests in flight holds for the first packet, or for those that
                    // are answered at once.
                    if connection.pending.len() == pending || is_first {
                        *work += len + connection.ids.size() + ENVELOPE_BYTES;
                    }
                }
                Err(error) => break Err(error),
            }
        };
        connection.put_input(input, used);
        taken
    }

    /// Returns the length of the first packet, or 0 if it was not taken.
    fn take_first(
        &mut self,
        connection: &mut Connection,
        at: usize,
        input: &[u8],
    ) -> Result<(usize, Taken), Malformed> {
        if connection.is_admin && !connection.is_closing {
            return self.answer_http(connection, at, input);
        }
        let Some((first, rest)) = input.split_first_chunk::<4>() else {
            return Ok((0, Taken::Yes));
        };
        if connection.is_closing {
            return Ok((0, Taken::Yes));
        }
        if connection.phase == Phase::New
            && first.iter().all(u8::is_ascii_lowercase)
            && let Some(taken) = self.answer_word(connection, at, first)
        {
            return Ok((0, taken));
        }
        let len = i32::from_be_bytes(*first);
        let len = usize::try_from(len).map_err(|_| Malformed)?;
        let most = self.config.longest_request();
        if len > most {
            self.clients.counters.large_requests += 1;
            let reason = match first {
                [0x16, 3, ..] => "it speaks TLS at a port without it",
                _ if first.iter().all(u8::is_ascii_alphabetic) => "its four-letter word is unknown",
                _ if most < self.config.max_request => {
                    "its request is longer than an entry of the log, whatever jute.maxbuffer says"
                }
                _ => "its request is longer than jute.maxbuffer",
            };
            cut_off_with(
                connection.socket.peer,
                reason,
                format_args!("{len} bytes, the limit is {most}"),
            );
            (connection.is_closing, connection.is_cut) = (true, true);
            return Ok((0, Taken::Yes));
        }
        let Some(packet) = rest.get(..len) else {
            return Ok((0, Taken::Yes));
        };
        let waits = !connection.has_capacity()
            || connection.awaits_worker
            || matches!(connection.phase, Phase::Connecting { .. })
            || !self.clients.memory.has_window(connection.socket.unsent())
            || self.clients.pauses(connection, at, self.now);
        if waits {
            return Ok((0, Taken::Later));
        }
        if let Taken::Later = self.take_packet(connection, at, packet)? {
            return Ok((0, Taken::Later));
        }
        connection.cost = None;
        connection.received += 1;
        self.received += 1;
        Ok((4 + len, Taken::Yes))
    }

    fn take_packet(
        &mut self,
        connection: &mut Connection,
        at: usize,
        packet: &[u8],
    ) -> Result<Taken, Malformed> {
        if !self.node.is_member() {
            // Its state says nothing about the ensemble's. The client tries another server.
            cut_off(connection.socket.peer, NO_MEMBER);
            connection.is_closing = true;
            return Ok(Taken::Yes);
        }
        let mut input = Input(packet);
        let Phase::Up(attached) = connection.phase else {
            return self.connect(connection, at, input);
        };
        let (number, operation) = (input.int()?, input.int()?);
        let body = input.0;
        match operation {
            op::AUTH => self.authenticate(connection, number, body),
            op::SASL => self.log_in(connection, at, number, body),
            _ if self.lacks_login(connection) => Ok(self.demand_login(connection, number)),
            op::PING => {
                let zxid = self.shared.figures().zxid.load(Ordering::Relaxed);
                connection.send_frame(|out| reply_header(out, xid::PING, zxid, 0));
                let asked = self.asked(Pending::Query, operation, number);
                self.clients.answered(connection, &asked, self.now, zxid);
                Ok(Taken::Yes)
            }
            _ if connection.moving.is_some() && !Query::restores_watches(operation) => {
                Ok(Taken::Later)
            }
            _ => self.take_request(connection, at, attached, (number, operation), body),
        }
    }

    /// Takes a request for the state machine.
    fn take_request(
        &mut self,
        connection: &mut Connection,
        at: usize,
        mut attached: Attached,
        (number, operation): (i32, i32),
        body: &[u8],
    ) -> Result<Taken, Malformed> {
        let ids = connection.ids.get();
        let bytes = body.len() + ids.size() + ENVELOPE_BYTES;
        let cost = match *connection
            .cost
            .get_or_insert_with(|| Cost::of(operation, body, ids))
        {
            Ok(cost) => cost,
            Err(excess) => return Ok(refuse_excess(connection, number, excess)),
        };
        if !connection.charge_request(bytes) {
            return Ok(Taken::Later);
        }
        match operation {
            _ if connection.is_read_only
                && (Update::is(operation)
                    || [op::SYNC, op::CLOSE_SESSION].contains(&operation)) =>
            {
                Ok(self.answer_read_only(connection, attached.session, number, operation))
            }
            op::CLOSE_SESSION => {
                let command = Command::End {
                    session: attached.session,
                    connection: attached.connection,
                    xid: number,
                };
                let mut asked = self.asked(Pending::Update, operation, number);
                asked.is_heavy = cost.is_heavy;
                let taken = self.propose(connection, at, asked, |_, out| command.write(out));
                connection.has_waiting_close = matches!(taken, Taken::Later);
                Ok(taken)
            }
            op::RECONFIG if !self.config.may_reconfigure => {
                Ok(refuse(connection, number, Code::RECONFIG_DISABLED))
            }
            op::RECONFIG if self.config.servers.is_empty() => {
                Ok(refuse(connection, number, Code::UNIMPLEMENTED))
            }
            op::RECONFIG if connection.reconfig_decision != Some(Ok(())) => {
                Ok(self.check_reconfig(connection, at, number, body))
            }
            operation if Update::is(operation) => {
                let policy = Policy {
                    enforces_quotas: self.config.enforces_quotas,
                    refuses_time_limits: !self.config.has_time_limits,
                    edition: Edition::Second,
                    accepts_sasl: self.sasl.is_some() || self.settings.auth.has_provider,
                };
                let mut asked = self.asked(Pending::Update, operation, number);
                (asked.bytes, asked.is_heavy) = (bytes, cost.is_heavy);
                let taken = self.propose(connection, at, asked, |ids, out| {
                    let request = Request {
                        session: attached.session,
                        connection: attached.connection,
                        number: attached.updates,
                        ids,
                        policy,
                        xid: number,
                        operation,
                        body,
                    };
                    Command::Update(request).write(out);
                });
                if let Taken::Yes = taken {
                    self.clients.counters.proposals.add(body.len() as u64);
                    connection.reconfig_decision = None;
                    attached.updates += 1;
                    connection.phase = Phase::Up(attached);
                }
                Ok(taken)
            }
            operation if Query::is(operation) => {
                let kind = if operation == op::SYNC {
                    Pending::Sync
                } else {
                    Pending::Query
                };
                let mut asked = self.asked(kind, operation, number);
                (asked.bytes, asked.is_heavy) = (bytes, cost.is_heavy && kind == Pending::Sync);
                Ok(self.query(connection, at, asked, attached.session, body))
            }
            _ => {
                let taken = refuse(connection, number, Code::UNIMPLEMENTED);
                connection.is_closing = matches!(taken, Taken::Yes);
                if connection.is_closing {
                    cut_off_with(
                        connection.socket.peer,
                        "its operation is unknown",
                        operation,
                    );
                }
                Ok(taken)
            }
        }
    }

    /// Opens a session for a new connection, or lets its session go on here.
    fn connect(
        &mut self,
        connection: &mut Connection,
        at: usize,
        mut input: Input<'_>,
    ) -> Result<Taken, Malformed> {
        self.add_first_ids(connection);
        let (_, seen, timeout) = (input.int()?, input.long()?, input.int()?);
        let (session, password) = (input.long()?, input.buffer()?.unwrap_or_default());
        let timeout = timeout.clamp(
            self.config.min_session_timeout,
            self.config.max_session_timeout,
        );
        let knows_read_only = !input.0.is_empty();
        let known = self.shared.figures().zxid.load(Ordering::Acquire);
        let is_alone = self.node.leader().is_none();
        let is_current = seen <= known && !self.has_earlier_history();
        if is_alone && is_current && self.config.read_only_mode && input.bool() == Ok(true) {
            self.connect_read_only(connection, at, session, password, timeout);
            return Ok(Taken::Yes);
        }
        let health = self.reporter.health().check();
        if health.is_err() || seen > known {
            // The client tries another server: this one serves nobody, or would show it an earlier
            // state.
            if let Err(why) = health {
                self.clients.counters.closed_without_leader += 1;
                if is_alone {
                    cut_off(connection.socket.peer, NO_LEADER);
                } else {
                    cut_off_with(connection.socket.peer, "this server does not serve", why);
                }
            } else {
                cut_off_with(
                    connection.socket.peer,
                    "it has seen a later zxid than this server",
                    format_args!("{seen:#x}, here {known:#x}"),
                );
            }
            connection.is_closing = true;
            return Ok(Taken::Yes);
        }
        // The first leader names the servers within a moment, and clients read them first.
        let is_bootstrapped =
            self.config.servers.is_empty() || !self.clients.servers.text.is_empty();
        if !self.has_seen_leader || !is_bootstrapped || !self.is_history_current() {
            self.clients.slots.retry_later(at);
            return Ok(Taken::Later);
        }
        let mut bytes = [0; 16];
        let command = if session == 0 {
            if getrandom::fill(&mut bytes).is_err() {
                return Err(Malformed);
            }
            let password = bytes;
            Command::Open { timeout, password }
        } else {
            if !self.clients.note_reconnect(session, password, self.now) {
                cut_off(
                    connection.socket.peer,
                    "its attempts to resume have failed for too long",
                );
                connection.is_closing = true;
                return Ok(Taken::Yes);
            }
            // A password of another length is wrong.
            bytes = password.try_into().unwrap_or_default();
            let password = bytes;
            Command::Connect {
                session,
                timeout,
                password,
            }
        };
        let asked = self.asked(Pending::Update, op::CREATE_SESSION, 0);
        let taken = self.propose(connection, at, asked, |_, out| command.write(out));
        if let Taken::Yes = taken {
            self.clients.counters.connection_requests += 1;
            self.clients.counters.revalidations += u64::from(session != 0);
            // Only the entry can change the timeout.
            let leases = &self.clients.leases;
            let is_same = |it: Duration| it.as_millis() as i32 == timeout;
            if leases.has_password(session, password)
                && leases.timeout(session).is_some_and(is_same)
            {
                connection.moving = Some(session);
                self.clients.note_alive(connection, at);
            }
            let password = bytes;
            connection.phase = Phase::Connecting {
                knows_read_only,
                password,
            };
        }
        Ok(taken)
    }

    /// A request that is taken now.
    pub(super) fn asked(&self, kind: Pending, operation: i32, xid: i32) -> Asked {
        let since = self.now;
        Asked {
            kind,
            operation,
            xid,
            since,
            bytes: 0,
            is_heavy: false,
        }
    }

    /// A change waits for earlier queries of its connection, which must not see it. `write` gets
    /// the ids of the client.
    fn propose(
        &mut self,
        connection: &mut Connection,
        at: usize,
        asked: Asked,
        write: impl FnOnce(Ids<'_>, &mut Vec<u8>),
    ) -> Taken {
        let follows_heavy = connection.pending.back().is_some_and(|it| it.is_heavy);
        if connection.has_to_wait(&asked)
            || follows_heavy && connection.share.competes(&self.clients.light, self.now)
        {
            return Taken::Later;
        }
        if !self
            .outbox
            .reclaim_capacity(&self.node, self.completions.id())
        {
            self.clients.slots.retry_later(at);
            return Taken::Later;
        }
        let ids = connection.ids.get();
        if asked.operation == op::CREATE_SESSION {
            // A handshake is not resubmitted. A move may have been answered on the strength of its
            // place in the log, or its client may have connected elsewhere since.
            self.outbox.push(self.clients.id(at), |out| write(ids, out));
        } else {
            connection.backlog.push(|out| write(ids, out));
        }
        self.await_answer(connection, at, asked)
    }

    fn await_answer(&mut self, connection: &mut Connection, at: usize, asked: Asked) -> Taken {
        connection.push_pending(asked);
        self.submit_backlog(connection, at);
        connection
            .share
            .note_request(&mut self.clients.light, self.now);
        Taken::Yes
    }

    /// A query waits for earlier changes of its connection, which it has to see.
    fn query(
        &mut self,
        connection: &mut Connection,
        at: usize,
        asked: Asked,
        session: i64,
        body: &[u8],
    ) -> Taken {
        if connection.has_to_wait(&asked) {
            return Taken::Later;
        }
        let query = Query {
            connection: self.clients.id(at),
            session,
            ids: connection.ids.get(),
            xid: asked.xid,
            operation: asked.operation,
            body,
        };
        if asked.kind == Pending::Sync {
            connection.backlog.push(|out| query.write(out));
        } else {
            connection.lane.push(&query);
        }
        self.await_answer(connection, at, asked)
    }
}

fn refuse_excess(connection: &mut Connection, number: i32, excess: Excess) -> Taken {
    let (taken, client) = (
        refuse(connection, number, excess.code),
        connection.socket.peer,
    );
    if let Taken::Yes = taken
        && let Some(suppressed) = due("excess")
    {
        tracing::warn!(%client, suppressed, "request refused: it has {excess}");
    }
    taken
}

/// Answers a request with an error, after the replies to all earlier ones.
pub(super) fn refuse(connection: &mut Connection, number: i32, code: Code) -> Taken {
    if !connection.pending.is_empty() {
        return Taken::Later;
    }
    connection.send_frame(|out| reply_header(out, number, -1, code.0));
    Taken::Yes
}
