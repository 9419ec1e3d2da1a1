//! The connections of all clients, and the delivery of replies, events and the ends of sessions to
//! them.

mod attempts;
mod backlog;
pub(crate) mod connection;
pub(crate) mod counters;
pub(crate) mod held;
pub(crate) mod lane;
pub(crate) mod latency;
pub(crate) mod memory;
mod session_tracker;
mod signs;

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use common::budget::SMALL_BYTES;
use common::clients::{cut_off, cut_off_with};
use common::event_loop::Slots;
use common::fairness::{LightRequests, Pace};
use common::outbox::may_resubmit;
use ringraft::Index;
use ringraft::error::RequestError;

use crate::clients::attempts::Attempts;
use crate::clients::backlog::Failure;
use crate::clients::connection::{Asked, Attached, Connection, Pending, Phase};
use crate::clients::counters::Counters;
use crate::clients::held::HeldReply;
use crate::clients::latency::Latency;
use crate::clients::memory::Memory;
use crate::clients::session_tracker::Leases;
use crate::clients::signs::Signs;
use crate::protocol::jute::{Input, Output};
use crate::protocol::reconfiguration::Configured;
use crate::protocol::records::Ids;
use crate::store::access_list::AccessList;
use crate::store::acl;
use crate::store::command::Reply;
use crate::store::notifications::News;
use crate::store::query_batch::End;
use crate::store::watches::ConnectionId;

/// The low bits of a [`ConnectionId`]: the slot of the connection. The others tell its holders
/// apart.
const SLOT_BITS: u32 = 20;
/// Connections, at most.
pub(crate) const MAX_CLIENTS: usize = (1 << SLOT_BITS) - 1;
/// Bytes of the password of a session.
const PASSWORD: usize = 16;
/// Reasons for ending a connection.
const WATCH_REFUSED: &str = "a limit has refused its watch";
const MOVED: &str = "its session has another connection";
const EXPIRED: &str = "its session has expired";
const REJECTED: &str = "its request is out of order or malformed, or an import runs";
/// After this many checks, about three seconds, a connection that waits for memory gets that of
/// another one.
const MAX_STARVED_CHECKS: u32 = 60;
/// Between two sweeps, the events of a connection may pass over this many bytes of its ids. The
/// first bytes of the ids do not count.
const MAX_CHECKED_ID_BYTES: usize = 32 << 20;
const ORDINARY_ID_BYTES: usize = 2 << 10;

#[derive(Debug, Default)]
pub(crate) struct Clients {
    pub(crate) memory: Memory,
    /// A connection may be waiting for memory.
    pub(crate) has_starved: bool,
    pub(crate) light: LightRequests,
    /// All operators have one share, because each of their questions has its own connection.
    operators: Pace,
    /// The address and the share of the last heavy connection that has ended.
    departed: Option<(IpAddr, Pace)>,
    pub(crate) slots: Slots<Connection>,
    by_session: HashMap<i64, ConnectionId>,
    /// Connections from which something was received since the last call of
    /// [`take_alive`](Self::take_alive).
    pub(crate) heard: Vec<usize>,
    /// Sessions whose clients have asked to reconnect since that call.
    reconnecting: HashSet<i64>,
    attempts: Attempts,
    /// Connections with signs of life that the leader has not confirmed.
    pub(crate) unconfirmed: HashSet<ConnectionId>,
    /// The replies to come are of entries that were committed after this time.
    pub(crate) current: Option<Instant>,
    /// Connections from each address.
    by_ip: HashMap<IpAddr, usize>,
    /// Packets sent to connections that have ended, less those before the statistics were reset.
    sent_before: i64,
    /// The latency of all requests.
    latency: Latency,
    pub(crate) counters: Counters,
    pub(crate) leases: Leases,
    /// The node that names the servers.
    pub(crate) servers: Configured,
    /// The history that the sessions belong to; 0 if the state has none.
    pub(crate) history: u64,
    /// Replies to `reconfig` that wait for the members, one for a connection at most.
    pub(crate) held: Vec<HeldReply>,
    /// Connections whose backlog was refused, and waits for its rewind.
    refused: Vec<ConnectionId>,
    /// Connections that have ended, and whose watches are to be removed.
    pub(crate) forgotten: Vec<ConnectionId>,
}

impl Clients {
    pub(crate) fn new(memory: Memory) -> Self {
        Self {
            memory,
            ..Self::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().map(|(_, connection)| connection)
    }

    /// Packets sent to all clients so far.
    pub(crate) fn sent(&self) -> u64 {
        let now: u64 = self.iter().map(|connection| connection.packets_sent).sum();
        self.sent_before.saturating_add_unsigned(now) as u64
    }

    pub(crate) fn latency(&self) -> &Latency {
        &self.latency
    }

    /// Counts a request that is answered now.
    pub(crate) fn answered(
        &mut self,
        connection: &mut Connection,
        asked: &Asked,
        now: Instant,
        zxid: i64,
    ) {
        connection.answered(asked, now, zxid);
        self.latency.add(now.saturating_duration_since(asked.since));
    }

    /// Counts from 0 again for the whole server.
    pub(crate) fn reset_statistics(&mut self) {
        self.sent_before -= self.sent() as i64;
        self.latency = Latency::default();
    }

    /// Counts from 0 again for each connection.
    pub(crate) fn reset_connections(&mut self) {
        for connection in self.slots.connections_mut() {
            self.sent_before += connection.packets_sent as i64;
            connection.reset_statistics();
        }
    }

    /// Requests in flight.
    pub(crate) fn pending(&self) -> usize {
        self.iter().map(|connection| connection.pending.len()).sum()
    }

    /// Sessions from which something was received since the last call, for the report of `now`.
    pub(crate) fn take_alive(&mut self, now: Instant) -> Vec<i64> {
        let mut alive = Vec::from_iter(self.reconnecting.drain());
        for at in std::mem::take(&mut self.heard) {
            let Some(connection) = self.slots.get_mut(at) else {
                continue;
            };
            connection.is_alive = false;
            if let Some(session) = connection.session() {
                connection.signs.report(now);
                alive.push(session);
                self.unconfirmed.insert(self.id(at));
            }
        }
        alive
    }

    /// Records a request to reconnect as a sign of life, if it has the session's password: an
    /// overloaded leader may refuse the request's entry. Returns false if such requests have failed
    /// for too long.
    pub(crate) fn note_reconnect(&mut self, session: i64, password: &[u8], now: Instant) -> bool {
        if let Some(timeout) = self.leases.timeout(session)
            && self.leases.has_password(session, password)
        {
            if !self.attempts.admit(session, timeout, now) {
                return false;
            }
            self.reconnecting.insert(session);
        }
        true
    }

    /// Records a sign of life of the connection that is being served.
    pub(crate) fn note_alive(&mut self, connection: &mut Connection, at: usize) {
        if !std::mem::replace(&mut connection.is_alive, true) {
            self.heard.push(at);
        }
    }

    /// Whether the connection that is being served has to pause. It is served in the next turn in
    /// that case.
    pub(crate) fn pauses(&mut self, connection: &mut Connection, at: usize, now: Instant) -> bool {
        let share = match connection.phase {
            Phase::New if connection.is_closing => &mut self.operators,
            _ => &mut connection.share,
        };
        let is_paused = share.is_paused(&self.light, now);
        if is_paused {
            self.slots.mark_ready(at);
        }
        is_paused
    }

    /// Ends the turn of a lane in a batch, in which `count` queries were answered. Returns whether
    /// the lane gets the next turn at once.
    pub(crate) fn end_turn(
        &mut self,
        id: ConnectionId,
        count: usize,
        end: End,
        capacity: usize,
        in_flight: Range<Instant>,
    ) -> bool {
        if end == End::WatchRefused {
            self.cut(id, WATCH_REFUSED);
        }
        let Some((at, _)) = self.get(id) else {
            return false;
        };
        self.slots.mark_ready(at);
        let connection = self.slots.get_mut(at).expect("it was found above");
        connection.update_output_charge();
        if matches!(end, End::Heavy | End::NoCapacity) {
            let share = match connection.phase {
                Phase::New => &mut self.operators,
                _ => &mut connection.share,
            };
            share.note_heavy(&self.light, in_flight.start);
            share.restart_pause(in_flight.end);
        }
        if count > 0 {
            connection.account.starved_checks = 0;
        }
        let goes_on = end == End::Done
            && !connection.is_cut
            && self.memory.has_window(connection.socket.unsent());
        let lane = &mut connection.lane;
        lane.remove(count);
        lane.lacked_capacity = if end == End::NoCapacity { capacity } else { 0 };
        lane.is_scheduled = goes_on && !lane.is_empty();
        lane.is_scheduled
    }

    /// Lets the connections that wait for memory try again, and frees memory for those that have
    /// waited for long.
    pub(crate) fn check_memory(&mut self) {
        if !std::mem::take(&mut self.has_starved) {
            return;
        }
        let mut longest = 0;
        for connection in self.slots.connections_mut() {
            let account = &mut connection.account;
            let lacks_capacity =
                connection.lane.lacked_capacity > 0 && connection.lane.is_scheduled;
            let is_starved = std::mem::take(&mut account.is_starved) || lacks_capacity;
            account.starved_checks = if is_starved {
                account.starved_checks + 1
            } else {
                0
            };
            longest = longest.max(account.starved_checks);
        }
        self.has_starved = longest > 0;
        self.wake(|connection| connection.account.starved_checks > 0);
        if longest > MAX_STARVED_CHECKS
            && let Some((at, _)) = self
                .slots
                .iter()
                .max_by_key(|(_, it)| it.account.budget.used())
        {
            self.cut(
                self.id(at),
                "other clients wait for memory, and it has the most (maxClientMemory)",
            );
        }
    }

    /// Releases spare memory. Also writes to full sockets: the system reports free space in one
    /// only when there is much, and a client that reads slowly would seem dead until then.
    pub(crate) fn sweep(&mut self) {
        self.attempts.sweep(Instant::now());
        for connection in self.slots.connections_mut() {
            connection.trim();
            connection.checked_id_bytes = 0;
        }
        self.wake(|connection| connection.is_blocked || connection.unread() > 0);
    }

    fn wake(&mut self, which: impl Fn(&Connection) -> bool) {
        let chosen = self
            .slots
            .iter()
            .filter(|(_, connection)| which(connection));
        for at in Vec::from_iter(chosen.map(|(at, _)| at)) {
            self.slots.mark_ready(at);
        }
    }

    /// Connections from this address.
    pub(crate) fn from(&self, ip: IpAddr) -> usize {
        self.by_ip.get(&ip).copied().unwrap_or(0)
    }

    /// Counts a new connection. Returns its share: connecting anew ends no pause.
    pub(crate) fn begin(&mut self, ip: IpAddr) -> Pace {
        *self.by_ip.entry(ip).or_default() += 1;
        let departed = self.departed.take_if(|(from, _)| *from == ip);
        departed.map(|(_, share)| share).unwrap_or_default()
    }

    /// Forgets a connection that was served for the last time.
    pub(crate) fn end(&mut self, at: usize, connection: &Connection) {
        let id = self.id(at);
        if let Some(attached) = connection.attached() {
            self.forgotten.push(id);
            if self.by_session.get(&attached.session) == Some(&id) {
                self.by_session.remove(&attached.session);
            }
        }
        if let Entry::Occupied(mut count) = self.by_ip.entry(connection.socket.peer.ip()) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        self.sent_before += connection.packets_sent as i64;
        let has_hung_up = connection.socket.has_ended() && !connection.is_closing;
        self.counters.dropped += u64::from(has_hung_up && !connection.is_admin);
        if connection.share.is_heavy(Instant::now()) {
            self.departed = Some((connection.socket.peer.ip(), connection.share));
        }
    }

    pub(crate) fn id(&self, at: usize) -> ConnectionId {
        self.slots.generation(at) << SLOT_BITS | at as u64
    }

    pub(crate) fn get(&mut self, id: ConnectionId) -> Option<(usize, &mut Connection)> {
        let at = (id & ((1 << SLOT_BITS) - 1)) as usize;
        self.slots.get_mut(at)?;
        let is_current = self.id(at) == id;
        Some((at, self.slots.get_mut(at).filter(|_| is_current)?))
    }

    /// Has a connection served again soon, if it still exists.
    pub(crate) fn retry_later(&mut self, id: ConnectionId) {
        if let Some((at, _)) = self.get(id) {
            self.slots.retry_later(at);
        }
    }

    /// [`close`](Self::close), with a line in the log.
    pub(crate) fn cut(&mut self, id: ConnectionId, reason: &'static str) {
        if let Some((_, connection)) = self.get(id).filter(|(_, it)| !it.is_cut) {
            cut_off(connection.socket.peer, reason);
        }
        self.close(id);
    }

    /// Closes a connection without a word: the client has to find out what became of its requests.
    fn close(&mut self, id: ConnectionId) {
        if let Some((at, connection)) = self.get(id) {
            (connection.is_closing, connection.is_cut) = (true, true);
            connection.pending.clear();
            self.slots.mark_ready(at);
        }
    }

    /// Returns their number.
    pub(crate) fn cut_all(
        &mut self,
        reason: &'static str,
        which: impl Fn(&Connection) -> bool,
    ) -> usize {
        let chosen = self
            .slots
            .iter()
            .filter(|(_, connection)| which(connection));
        let ids: Vec<ConnectionId> = chosen.map(|(at, _)| self.id(at)).collect();
        ids.iter().for_each(|id| self.cut(*id, reason));
        ids.len()
    }

    /// Takes the news of an entry.
    pub(crate) fn hear(&mut self, index: Index, news: News, now: Instant) {
        self.leases.follow(&news, now);
        match news {
            News::Event {
                to,
                frame,
                readers,
                charge,
            } => {
                if self.may_read(to, &readers) {
                    self.send_event(to, index, frame);
                }
                drop(charge);
            }
            News::EventLost { to } => {
                self.cut(to, "there is no memory for its events (maxClientMemory)")
            }
            // The reply to the new connection comes afterwards.
            News::Connected { session, .. } => {
                if let Some(earlier) = self.by_session.remove(&session) {
                    self.cut(earlier, MOVED);
                }
            }
            News::Ended { session } => {
                let id = self.by_session.remove(&session);
                if let Some((at, connection)) = id.and_then(|id| self.get(id)) {
                    connection.is_closing = true;
                    // Without a change in flight, the client has not closed it, but was silent for
                    // too long: it may never read.
                    let first = connection.pending.front();
                    connection.is_cut |= first.is_none_or(|it| it.kind != Pending::Update);
                    if connection.is_cut {
                        cut_off(connection.socket.peer, EXPIRED);
                    }
                    self.slots.mark_ready(at);
                }
            }
            News::Configured(node) => self.servers = node,
            News::History(history) => self.history = history,
            News::Replaced => {
                self.cut_all("a snapshot has replaced the state", |connection| {
                    !connection.is_admin
                });
            }
        }
    }

    /// Checks the right to an event. Ends a connection with so many ids and events that these
    /// checks would stall the event loop.
    fn may_read(&mut self, id: ConnectionId, list: &AccessList) -> bool {
        let Some((_, connection)) = self.get(id).filter(|(_, it)| !it.is_cut) else {
            return false;
        };
        if acl::check(list, acl::READ, Ids::NONE).is_ok() {
            return true;
        }
        connection.checked_id_bytes += connection.ids.size().saturating_sub(ORDINARY_ID_BYTES);
        if connection.checked_id_bytes > MAX_CHECKED_ID_BYTES {
            self.cut(id, "it has too many ids for the number of its events");
            return false;
        }
        acl::check(list, acl::READ, connection.ids.get()).is_ok()
    }

    fn send_event(&mut self, to: ConnectionId, index: Index, frame: Vec<u8>) {
        self.counters.events.add(frame.len() as u64);
        let is_scarce = self.memory.budget.used() > self.memory.budget.limit() / 8 * 7;
        let Some((at, connection)) = self.get(to).filter(|(_, it)| !it.is_cut) else {
            return;
        };
        connection.send_event(index, frame);
        connection.update_output_charge();
        let own = &connection.account.budget;
        let is_too_slow = own.used() > own.limit()
            || is_scarce && connection.is_blocked && connection.unsent() > SMALL_BYTES;
        self.slots.mark_ready(at);
        if is_too_slow {
            self.cut(to, "it does not read its events");
        }
    }

    /// Removes the oldest request of a connection, which is answered now.
    fn take_answered(&mut self, id: ConnectionId, now: Instant, zxid: i64) -> Option<Asked> {
        let (at, _) = self.get(id)?;
        let connection = self.slots.get_mut(at)?;
        let asked = connection.pop_pending()?;
        if asked.is_heavy {
            connection.share.note_heavy(&self.light, asked.since);
            connection.share.restart_pause(now);
        }
        // The others are questions of operators.
        if connection.phase != Phase::New {
            connection.answered(&asked, now, zxid);
            let took = now.saturating_duration_since(asked.since);
            self.latency.add(took);
            match asked.kind {
                Pending::Update => self.counters.updates.add_time(took),
                Pending::Query | Pending::Sync => self.counters.reads.add_time(took),
            }
        }
        Some(asked)
    }

    /// Answers the handshake of a moving session before its entry is applied.
    pub(crate) fn resume(&mut self, id: ConnectionId, session: i64, now: Instant, zxid: i64) {
        if let Some(timeout) = self.leases.timeout(session)
            && self.take_answered(id, now, zxid).is_some()
        {
            self.end_handshake(id, session, timeout.as_millis() as i32);
        }
    }

    /// Tells a client its session. The client relies on that as on the answer to a ping.
    fn end_handshake(&mut self, id: ConnectionId, session: i64, timeout: i32) {
        let Some((at, connection)) = self.get(id) else {
            return;
        };
        connected(connection, session, timeout);
        connection.phase = Phase::Up(Attached {
            session,
            connection: 0,
            updates: 0,
        });
        if !connection.socket.has_ended() {
            self.attempts.succeed(session);
        }
        self.heard.push(at);
        self.slots.mark_ready(at);
        if let Some(earlier) = self.by_session.remove(&session) {
            self.cut(earlier, MOVED);
        }
    }

    /// The entry that gives a session this connection was applied.
    fn attach(&mut self, id: ConnectionId, session: i64, number: u32) {
        let Some((at, connection)) = self.get(id) else {
            return;
        };
        connection.moving = None;
        connection.phase = Phase::Up(Attached {
            session,
            connection: number,
            updates: 0,
        });
        self.slots.mark_ready(at);
        if let Some(earlier) = self.by_session.insert(session, id) {
            self.cut(earlier, MOVED);
        }
        if !self.leases.has(session) {
            // It has ended meanwhile.
            self.cut(id, EXPIRED);
        }
    }

    /// Takes the outcome of a command or a `sync`.
    pub(crate) fn complete_command(
        &mut self,
        id: ConnectionId,
        result: Result<Index, RequestError>,
        reply: &[u8],
        now: Instant,
        zxid: i64,
    ) {
        let Some((_, connection)) = self.get(id) else {
            return;
        };
        if !connection.backlog.is_empty() {
            return self.complete_from_backlog(id, result, reply, now, zxid);
        }
        let is_resumed = connection.moving.is_some() && connection.attached().is_some();
        if !is_resumed || connection.is_cut {
            return self.complete(id, result, reply, now, zxid);
        }
        if let (Ok(_), Some((Reply::Connected, fields))) = (result, Reply::read(reply))
            && let Some((session, number, _)) = read_connected(fields)
        {
            self.attach(id, session, number);
        } else {
            self.cut(id, "the move of its session has failed");
        }
    }

    fn complete_from_backlog(
        &mut self,
        id: ConnectionId,
        result: Result<Index, RequestError>,
        reply: &[u8],
        now: Instant,
        zxid: i64,
    ) {
        let Some((_, connection)) = self.get(id) else {
            return;
        };
        let failure = match &result {
            Ok(_) if reply == [Reply::Close as u8] => Some(Failure::Rejected),
            Ok(_) => None,
            Err(error) if may_resubmit(error) => Some(Failure::Refused),
            Err(_) => return self.complete(id, result, reply, now, zxid),
        };
        match failure {
            Some(failure) => connection.backlog.fail(failure),
            None => connection.backlog.succeed(),
        }
        let final_failure = connection.backlog.final_failure();
        if failure.is_none() {
            self.complete(id, result, reply, now, zxid);
        }
        match final_failure {
            Some(Failure::Refused) => self.refused.push(id),
            Some(Failure::Rejected) => self.cut(id, REJECTED),
            None => {}
        }
    }

    /// Rewinds the refused backlogs if there is a leader. Ends the connections whose refused
    /// request is older than `timeout`.
    pub(crate) fn rewind_refused(&mut self, has_leader: bool, timeout: Duration, now: Instant) {
        for id in std::mem::take(&mut self.refused) {
            let Some((at, connection)) = self.get(id) else {
                continue;
            };
            let oldest = connection.pending.front();
            if oldest.is_some_and(|it| it.since + timeout < now) {
                self.cut(id, "no leader has accepted its request in time");
            } else if has_leader {
                connection.backlog.rewind();
                self.slots.mark_ready(at);
            } else {
                self.refused.push(id);
            }
        }
    }

    /// Takes the answer to the oldest request of a connection.
    pub(crate) fn complete(
        &mut self,
        id: ConnectionId,
        result: Result<Index, RequestError>,
        reply: &[u8],
        now: Instant,
        zxid: i64,
    ) {
        if let Ok(applied) = result
            && let Some((_, connection)) = self.get(id)
            && connection.is_reconfiguring()
            && let Some(held) = HeldReply::of(id, connection, applied, reply, now)
        {
            return self.held.push(held);
        }
        self.answer(id, result, reply, now, zxid);
    }

    /// Sends a reply that was held back, if its connection still waits for it.
    pub(crate) fn release(&mut self, held: HeldReply, now: Instant, zxid: i64) {
        self.answer(held.connection, Ok(held.applied), &held.reply, now, zxid);
    }

    fn answer(
        &mut self,
        id: ConnectionId,
        result: Result<Index, RequestError>,
        reply: &[u8],
        now: Instant,
        zxid: i64,
    ) {
        let Some(asked) = self.take_answered(id, now, zxid) else {
            return;
        };
        // The reply to a change begins with a byte for the server.
        let len = reply
            .len()
            .saturating_sub(usize::from(asked.kind == Pending::Update));
        self.counters.replies.add(len as u64);
        let current = self.current;
        let Some((at, connection)) = self.get(id) else {
            return;
        };
        let applied = match result {
            Ok(applied) => applied,
            Err(error) => {
                cut_off_with(connection.socket.peer, "its request has failed", error);
                return self.close(id);
            }
        };
        connection.release_events(applied);
        if asked.kind != Pending::Update {
            connection.send(reply);
            connection.release_if_idle();
            return self.slots.mark_ready(at);
        }
        match Reply::read(reply) {
            Some((Reply::Send, packet)) => connection.send(packet),
            Some((Reply::SendAndClose, packet)) => {
                connection.send(packet);
                connection.is_closing = true;
            }
            Some((Reply::Connected, fields)) => {
                let Some((session, number, timeout)) = read_connected(fields) else {
                    return self.cut(id, "its session was not opened");
                };
                // The leader renews the session when it applies the entry.
                connection.signs =
                    Signs::new(current.map_or(asked.since, |it| it.max(asked.since)));
                self.end_handshake(id, session, timeout);
                self.attach(id, session, number);
            }
            Some((Reply::Expired, _)) => {
                cut_off(
                    connection.socket.peer,
                    "its session is unknown, or its password wrong",
                );
                connected(connection, 0, 0);
                connection.is_closing = true;
            }
            Some((Reply::Close, _)) | None => return self.cut(id, REJECTED),
        }
        if let Some((_, connection)) = self.get(id) {
            connection.release_if_idle();
        }
        self.slots.mark_ready(at);
    }
}

/// Reads the fields of [`Reply::Connected`].
fn read_connected(fields: &[u8]) -> Option<(i64, u32, i32)> {
    let mut input = Input(fields);
    Some((
        input.long().ok()?,
        input.int().ok()? as u32,
        input.int().ok()?,
    ))
}

/// Answers the request to connect. Without a session, the client knows that its own has expired.
pub(crate) fn connected(connection: &mut Connection, session: i64, timeout: i32) {
    let Phase::Connecting {
        knows_read_only,
        password,
    } = connection.phase
    else {
        return;
    };
    let password = if session == 0 {
        [0; PASSWORD]
    } else {
        password
    };
    let is_read_only = connection.is_read_only;
    connection.send_frame(|out| {
        out.int(0);
        out.int(timeout);
        out.long(session);
        out.buffer(Some(&password));
        if knows_read_only {
            out.bool(is_read_only);
        }
    });
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use common::event_loop::Socket;
    use ringraft::error::ProposeError;

    use super::*;

    #[test]
    fn only_refused_changes_keep_their_connection_and_only_until_the_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address");
        // `None`: the state machine rejects the change.
        for (errors, stays) in [
            ([Some(ProposeError::Dropped), None], true),
            ([None, Some(ProposeError::Busy)], true),
            (
                [Some(ProposeError::Dropped), Some(ProposeError::Unknown)],
                false,
            ),
            ([None, None], false),
        ] {
            let (mut clients, now) = (Clients::default(), Instant::now());
            let socket = TcpStream::connect(addr).and_then(Socket::from_std);
            let mut connection =
                Connection::new(socket.expect("connected"), clients.memory.open_account());
            for xid in 0..2 {
                connection.backlog.push(|out| out.push(0));
                connection.backlog.advance();
                connection.push_pending(Asked {
                    kind: Pending::Update,
                    operation: 0,
                    xid,
                    since: now,
                    bytes: 0,
                    is_heavy: false,
                });
            }
            let at = clients.slots.insert(connection);
            let id = clients.id(at);
            for error in errors.clone() {
                let result = error.map_or(Ok(1), |it| Err(it.into()));
                clients.complete_command(id, result, &[Reply::Close as u8], now, 0);
            }
            let timeout = Duration::from_secs(1);
            clients.rewind_refused(false, timeout, now + timeout);
            assert_eq!(clients.refused == [id], stays, "{errors:?}");
            let (_, connection) = clients.get(id).expect("it was not served");
            assert_eq!(
                (connection.is_cut, connection.unsent()),
                (!stays, 0),
                "{errors:?}"
            );
            clients.rewind_refused(true, timeout, now + 2 * timeout);
            assert!(clients.iter().all(|it| it.is_cut));
        }
    }

    #[test]
    fn a_request_to_reconnect_is_a_sign_of_life_only_with_the_password() {
        let mut clients = Clients::default();
        let opened = News::Connected {
            session: 7,
            timeout: 4000,
            connection: 1,
            password: [1; 16],
        };
        let now = Instant::now();
        clients.leases.follow(&opened, now);
        clients.note_reconnect(7, &[2; 16], now);
        clients.note_reconnect(8, &[1; 16], now);
        assert!(clients.take_alive(now).is_empty());

        clients.note_reconnect(7, &[1; 16], now);
        clients.note_reconnect(7, &[1; 16], now);
        assert_eq!(clients.take_alive(now), [7]);
        assert!(clients.take_alive(now).is_empty());
    }

    /// A reply that reads an earlier state may arrive after the event of a later change: it takes
    /// another way.
    #[test]
    fn an_event_waits_for_the_replies_of_earlier_states() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let addr = listener.local_addr().expect("an address");
        let stream = TcpStream::connect(addr).expect("a connection");
        let socket = Socket::from_std(stream).expect("connected");
        let (mut clients, now) = (Clients::default(), Instant::now());
        let at = clients
            .slots
            .insert(Connection::new(socket, clients.memory.open_account()));
        let id = clients.id(at);
        let budget = clients.memory.budget.clone();
        let event = |name: &[u8]| News::Event {
            to: id,
            frame: name.to_vec(),
            readers: std::sync::Arc::default(),
            charge: budget.empty_charge(),
        };
        let ask = |clients: &mut Clients, kind| {
            let connection = clients.slots.get_mut(at).expect("connected");
            connection.pending.push_back(Asked {
                kind,
                operation: 0,
                xid: 0,
                since: now,
                bytes: 0,
                is_heavy: false,
            });
        };
        let sent = |clients: &mut Clients| {
            let connection = clients.slots.get_mut(at).expect("connected");
            String::from_utf8(std::mem::take(&mut connection.socket.out)).expect("text")
        };
        ask(&mut clients, Pending::Query);
        ask(&mut clients, Pending::Query);
        clients.hear(10, event(b"[10]"), now);
        clients.hear(12, event(b"[12]"), now);
        clients.complete(id, Ok(9), b"(9)", now, 9);
        assert_eq!(sent(&mut clients), "(9)");
        clients.complete(id, Ok(11), b"(11)", now, 11);
        assert_eq!(sent(&mut clients), "[10](11)[12]");
        clients.hear(13, event(b"[13]"), now);
        assert_eq!(sent(&mut clients), "[13]");
    }
}
