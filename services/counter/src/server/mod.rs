//! Serves the clients, as the protocol of the event loop that the servers share
//! (`common::event_loop`).
//!
//! A turn drains the node's completion queue, submits the parsed requests to the node, and writes
//! once to each connection that has replies. While the node is busy or has no leader, requests wait
//! in their connection, which is not read further, so TCP slows the client down.
//!
//! If the node is driven, this thread also runs its stages: at the beginning of each turn, and in
//! between if a turn is long.

mod scripts;
mod submit;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use common::clients;
use common::event_loop::{EventLoop, Listener, Service, Slots, Socket, Turn};
use common::fairness::LightRequests;
use common::outbox::Outbox;
use common::process;
use common::quota::Usage;
use ringraft::error::{ProposeError, ShutdownError};
use ringraft::queue::CompletionQueue;
use ringraft::session::SessionMetrics;
use ringraft::watch::Watch;
use ringraft::{Driver, Node};

use crate::access::{Access, DENIED};
use crate::administration::Administration;
use crate::client::Context;
use crate::commands::{Action, dispatch};
use crate::connection::{Connection, NUMBER_BITS};
use crate::errors::ErrorCounts;
use crate::limits::{ClientStats, Limits, MAX_CLIENTS};
use crate::local::not_member;
use crate::log_clock::LogClock;
use crate::machine::KeyCounts;
use crate::members;
use crate::reservations::Reservations;
use crate::resp::Writer;
use crate::saves::Saves;
use crate::script::advisory_locks::AdvisoryLocks;
use crate::script::run::NOT_APPLIED;
use crate::script::scheduler::{self, Scheduler};
use crate::trim::Trimmer;

/// The parts of a completion tag: the slot of the connection, the slot's generation, the request.
const SLOT_BITS: u32 = 16;
const _: () = assert!(MAX_CLIENTS <= 1 << SLOT_BITS);
/// 36 bits, which cannot wrap while a completion is outstanding. A completion arrives within
/// `Builder::proposal_timeout`, a limit that does not run while the machine is suspended. Reusing
/// one slot 68,719,476,736 times takes 19 hours at a million connections per second, and eight days
/// at the rate that one thread can accept. For the same reason, the scheduler's tags are free: they
/// are those of the last generation of the last slot.
const GENERATION_BITS: u32 = 64 - SLOT_BITS - NUMBER_BITS;
/// Commands of one client that this thread answers by itself, such as `INFO`, before the other
/// clients have their turn.
const LOCAL_REPLIES_PER_TURN: u32 = 32;
/// In a long turn, a driven node is polled this often, so that its heartbeats leave in time.
const DRIVER_INTERVAL: Duration = Duration::from_millis(1);
/// At a shutdown, a connection waits at most this long for the outcomes of its requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit for the buffers of a client that has yet to send its password.
const MAX_UNAUTHENTICATED_BYTES: usize = 512 << 10;
/// After this much work for one client, the others have their turn. Work is counted in received
/// bytes, with further amounts for each argument and for each byte that the node gets.
const TURN_WORK: usize = 512 << 10;
const ARGUMENT_WORK: usize = 64;
const COMMAND_BYTE_WORK: usize = 4;
/// A single request with so much work delays other clients by milliseconds (`common::fairness`).
const HEAVY_WORK: usize = 2 << 20;
/// From so many gathered commands or bytes on, the node gets them before the turn ends.
const OUTBOX_COMMANDS: usize = 2048;
const OUTBOX_BYTES: usize = 256 << 10;

/// A node that has started.
pub struct Started {
    pub node: Node,
    /// Set if the node has no threads of its own.
    pub driver: Option<Driver>,
    pub sessions: SessionMetrics,
    pub key_counts: Arc<KeyCounts>,
    pub clock: LogClock,
    pub usage: Usage,
    pub advisory_locks: AdvisoryLocks,
}

pub struct Server {
    node: Node,
    /// The driver, and when it was last polled.
    driver: Option<(Driver, Instant)>,
    gathered: Outbox,
    reservations: Reservations,
    watch: Watch,
    sessions: SessionMetrics,
    key_counts: Arc<KeyCounts>,
    clock: LogClock,
    usage: Usage,
    saves: Saves,
    trimmer: Trimmer,
    scripts: Scheduler,
    advisory_locks: AdvisoryLocks,
    /// The tags and answers of transactions whose local commands are still to be executed.
    executed: Vec<(u64, Vec<u8>)>,
    errors: ErrorCounts,
    administration: Administration,
    completions: CompletionQueue,
    port: u16,
    slots: Slots<Connection>,
    encoded: Vec<u8>,
    /// The number of local replies in the current connection's turn.
    local_replies: u32,
    /// The work in that turn.
    work: usize,
    light: LightRequests,
    busy_since: Option<Instant>,
    /// How long a request is retried while the node is busy or has no leader, before the client
    /// gets an error.
    retry_timeout: Duration,
    limits: Limits,
    access: Access,
    stats: ClientStats,
    commands: u64,
}

impl Service for Server {
    type Connection = Connection;
    const CHECK_INTERVAL: Duration = Duration::from_millis(100);
    const REJECTION: &'static [u8] = b"-ERR max number of clients reached\r\n";
    const RETRIES_IN_EVERY_TURN: bool = true;

    fn slots(&mut self) -> &mut Slots<Connection> {
        &mut self.slots
    }

    fn deliver(&mut self) -> usize {
        self.poll_driver();
        let count = self.drain_completions() + self.drain_replies();
        let has_moved = self.advance_scripts();
        self.finish_transactions();
        count + usize::from(has_moved)
    }

    /// A driver decides for itself, when it prepares the sleep.
    fn stays_awake(&mut self) -> bool {
        self.driver.is_none() && self.completions.stays_awake()
    }

    fn sleep(&mut self, timeout: Duration, sleep: impl FnOnce(Duration)) {
        let timeout = if self.scripts.has_retries() {
            timeout.min(scheduler::RETRY_INTERVAL)
        } else {
            timeout
        };
        let timeout = match &mut self.driver {
            Some((driver, _)) => timeout.min(driver.prepare_sleep()),
            None => timeout,
        };
        self.completions.sleep(|| sleep(timeout));
    }

    fn has_capacity_for(&self, _: SocketAddr) -> bool {
        self.slots.len() < self.limits.max_clients
    }

    fn rejected(&mut self, peer: SocketAddr) {
        self.stats.rejected += 1;
        if let Some(suppressed) = clients::due("reject") {
            tracing::warn!(
                client = %peer,
                connected = self.slots.len(),
                suppressed,
                "client rejected: the limit is {} clients (--max-clients, and the limit of open files)",
                self.limits.max_clients
            );
        }
    }

    fn accepted(&mut self, socket: Socket, _: usize) -> Connection {
        self.stats.accepted += 1;
        Connection::new(socket, self.stats.accepted)
    }

    fn serve(
        &mut self,
        connection: &mut Connection,
        index: usize,
        turn: &mut Turn,
    ) -> io::Result<bool> {
        if connection.is_cut_off {
            return connection.socket.write().map(|_| false);
        }
        self.count_errors(connection);
        self.resubmit_refused(connection, index);
        self.local_replies = 0;
        self.work = 0;
        let blocked = loop {
            let blocked = !self.handle_requests(connection, index, turn.now);
            if !self.access.admits(&connection.client.login)
                && connection.memory() > MAX_UNAUTHENTICATED_BYTES
            {
                clients::cut_off(
                    connection.socket.peer,
                    "too much input or unread output before AUTH",
                );
                return Ok(false);
            }
            if blocked || !connection.socket.is_readable() || !connection.has_capacity() {
                break blocked;
            }
            connection.socket.read(&mut turn.buffer)?;
        };
        let was_full = !connection.has_capacity();
        let unsent = connection.socket.unsent();
        let all_written = connection.socket.write()?;
        if connection.share.is_heavy(turn.now)
            && (!connection.is_idle() || connection.socket.unsent() < unsent)
        {
            connection.share.restart_pause(Instant::now());
        }
        // No event reports input that was left in the socket or the buffer while there was no
        // capacity.
        let socket = &connection.socket;
        let has_more = socket.is_readable() || socket.begin < socket.input.len();
        if was_full && has_more && connection.has_capacity() {
            self.slots.mark_ready(index);
        }
        connection.shrink();
        let bytes = connection.memory();
        self.stats.buffer_bytes += bytes;
        self.stats.buffer_bytes -= std::mem::replace(&mut connection.accounted_bytes, bytes);
        let last = connection.closing || (connection.socket.has_ended() && !blocked);
        Ok(!(last && connection.is_idle() && all_written))
    }

    fn closed(&mut self, connection: &Connection, _: usize) {
        self.stats.buffer_bytes -= connection.accounted_bytes;
    }

    /// After each connection, not once per turn: each may buffer as much as its socket holds.
    fn served(&mut self) {
        while self.stats.buffer_bytes > self.limits.client_memory && self.evict_largest() {}
        let driver = self.driver.as_ref();
        if self.gathered.is_full() || driver.is_some_and(|it| it.1.elapsed() >= DRIVER_INTERVAL) {
            self.propose_gathered();
            self.poll_driver();
        }
    }

    fn end_turn(&mut self) {
        self.propose_gathered();
    }

    fn check(&mut self) -> Result<(), String> {
        self.scripts.check();
        let status = self.node.status();
        (self.trimmer).check(self.usage.used_bytes(), status.snapshot.taken);
        status.error.map_or(Ok(()), |fault| Err(fault.to_string()))
    }
}

impl Server {
    /// Listens on `addr`. Returns the server and the loop that runs it.
    pub fn bind(
        started: Started,
        addr: SocketAddr,
        retry_timeout: Duration,
        limits: Limits,
        access: Access,
    ) -> io::Result<(Self, EventLoop)> {
        let Started {
            node,
            driver,
            sessions,
            key_counts,
            clock,
            usage,
            advisory_locks,
        } = started;
        let listener = Listener::bind(addr, access.tls().cloned())?;
        let port = listener.addr().port();
        let event_loop = EventLoop::new(vec![listener])?;
        if let Some(driver) = &driver {
            event_loop.watch(driver.as_fd())?;
        }
        let waker = event_loop.waker();
        let administration = Administration::new(node.clone(), waker.clone());
        let script_waker = waker.clone();
        let completions = node
            .completion_queue(move || waker.wake())
            .ok_or_else(|| io::Error::other("the node has no completion queue left"))?;
        let scripts = Scheduler::new(
            node.clone(),
            completions.id(),
            advisory_locks.clone(),
            clock.clone(),
            script_waker,
            retry_timeout,
        )?;
        let server = Self {
            watch: node.watch(),
            node,
            driver: driver.map(|driver| (driver, Instant::now())),
            gathered: Outbox::new(OUTBOX_COMMANDS, OUTBOX_BYTES),
            reservations: Reservations::new(limits.client_memory),
            sessions,
            key_counts,
            clock,
            usage,
            saves: Saves::default(),
            trimmer: Trimmer::default(),
            scripts,
            advisory_locks,
            executed: Vec::new(),
            errors: ErrorCounts::default(),
            administration,
            completions,
            port,
            slots: Slots::default(),
            encoded: Vec::new(),
            local_replies: 0,
            work: 0,
            light: LightRequests::default(),
            busy_since: None,
            retry_timeout,
            limits,
            access,
            stats: ClientStats::default(),
            commands: 0,
        };
        Ok((server, event_loop))
    }

    /// Closes the port, sends the last replies and closes the connections. Only then shuts the node
    /// down, because its last snapshot may take seconds.
    pub fn finish(mut self, event_loop: EventLoop) -> Result<(), ShutdownError> {
        drop(event_loop);
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !self.slots.is_empty() {
            if self.deliver() == 0 {
                match &mut self.driver {
                    Some((driver, _)) => driver.wait(DRIVER_INTERVAL),
                    None => std::thread::sleep(DRIVER_INTERVAL),
                }
            }
            let is_over = deadline <= Instant::now();
            let expects_outcomes = process::expects_outcomes(&self.node);
            if is_over && expects_outcomes {
                tracing::info!(
                    connected = self.slots.len(),
                    "shutdown has timed out waiting for the outcomes of requests"
                );
            }
            let is_late = is_over || !expects_outcomes;
            self.close_where(|connection| {
                is_late || connection.is_cut_off || !connection.awaits_outcome()
            });
        }
        let driven = self.driver.take().map_or(Ok(()), |it| it.0.shutdown());
        driven.and_then(|()| self.node.shutdown())
    }

    /// Closes connections after one last write. Does not wait for slow clients.
    fn close_where(&mut self, is_done: impl Fn(&Connection) -> bool) {
        let done = self.slots.iter().filter(|(_, it)| is_done(it));
        for index in Vec::from_iter(done.map(|(index, _)| index)) {
            let mut connection = self.slots.remove(index).expect("it was just found");
            // An error or a full socket: the client loses its replies.
            let _ = connection.socket.write();
        }
    }

    fn poll_driver(&mut self) {
        if let Some((driver, polled)) = &mut self.driver {
            driver.poll();
            *polled = Instant::now();
        }
    }

    fn propose_gathered(&mut self) {
        let (slots, queue) = (&mut self.slots, self.completions.id());
        let mut refuse = |tag, error: ProposeError| {
            self.reservations.release(tag);
            submit::answer(slots, &mut self.executed, tag, Err(error.into()), &[]);
        };
        self.gathered.submit(&self.node, queue, &mut refuse);
        // Their connections propose them again, until the time for retries is up.
        self.gathered.clear(|tag| refuse(tag, ProposeError::Busy));
    }

    /// Delivers the replies to `RAFT` commands.
    fn drain_replies(&mut self) -> usize {
        let mut count = 0;
        while let Some((tag, reply)) = self.administration.next_reply() {
            count += 1;
            let (index, _, number) = untag(tag);
            if let Some(connection) = connection_of(&mut self.slots, tag) {
                let resp3 = connection.client.resp3;
                connection.is_administering = false;
                connection.complete(number, |out| reply.write(&mut Writer { out, resp3 }));
                self.slots.mark_ready(index);
            }
        }
        count
    }

    fn drain_completions(&mut self) -> usize {
        self.completions.drain(8192, |completion| {
            if completion.tag >= scheduler::FIRST_TAG {
                return (self.scripts).complete(
                    completion.tag,
                    completion.result,
                    completion.reply,
                );
            }
            self.reservations.release(completion.tag);
            submit::answer(
                &mut self.slots,
                &mut self.executed,
                completion.tag,
                completion.result,
                completion.reply,
            );
        })
    }

    /// Disconnects the client with the largest buffers. Returns false if there is none.
    fn evict_largest(&mut self) -> bool {
        let largest = self.slots.iter().max_by_key(|(_, of)| of.accounted_bytes);
        let Some((index, _)) = largest else {
            return false;
        };
        let connection = self.slots.remove(index).expect("it was just found");
        self.stats.evicted += 1;
        if let Some(suppressed) = clients::due("evict") {
            tracing::warn!(
                client = %connection.socket.peer,
                bytes = connection.accounted_bytes,
                all_bytes = self.stats.buffer_bytes,
                suppressed,
                "client disconnected: it has the largest buffers, and all clients together exceed {} bytes (--client-memory)",
                self.limits.client_memory
            );
        }
        self.closed(&connection, index);
        true
    }

    /// Handles all complete requests in the buffer. Returns false if one has to wait; it stays in
    /// the buffer.
    fn handle_requests(&mut self, connection: &mut Connection, index: usize, now: Instant) -> bool {
        while connection.socket.begin < connection.socket.input.len() {
            if self.access.denies(connection.client.is_local) {
                deny(connection);
                return true;
            }
            if !connection.has_capacity() {
                return false;
            }
            if self.local_replies == LOCAL_REPLIES_PER_TURN || self.work >= TURN_WORK {
                self.slots.mark_ready(index);
                return false;
            }
            if connection.share.is_paused(&self.light, now) {
                // Otherwise its next answer makes the connection ready.
                if connection.is_idle() {
                    self.slots.mark_ready(index);
                }
                return false;
            }
            let used = match connection
                .parser
                .parse(&connection.socket.input[connection.socket.begin..])
            {
                Ok(Some(used)) => used,
                Ok(None) => return true,
                Err(error) => {
                    clients::cut_off_with(connection.socket.peer, "protocol error", &error);
                    let resp3 = connection.client.resp3;
                    connection.reply(|out| {
                        Writer { out, resp3 }.error(&format!("ERR Protocol error: {error}"));
                    });
                    connection.closing = true;
                    return true;
                }
            };
            let had_listing = self.reservations.has_whole_listing();
            if !self.handle_request(connection, index) {
                return false;
            }
            self.count_errors(connection);
            let work = used
                + self.encoded.len() * COMMAND_BYTE_WORK
                + connection.parser.args().len() * ARGUMENT_WORK;
            self.encoded.clear();
            self.work += work;
            if work >= HEAVY_WORK || !had_listing && self.reservations.has_whole_listing() {
                connection.share.note_heavy(&self.light, now);
            } else {
                connection.share.note_request(&mut self.light, now);
            }
            connection.parser.next();
            connection.socket.begin += used;
            self.commands += 1;
            if connection.closing {
                return true;
            }
        }
        connection.socket.input.clear();
        connection.socket.begin = 0;
        true
    }

    /// Handles the request that the parser has found. Returns false if it has to wait.
    fn handle_request(&mut self, connection: &mut Connection, index: usize) -> bool {
        if connection.client.watches.any() && !connection.is_idle() {
            return false; // Its effect may depend on the outstanding reply.
        }
        let request = &connection.socket.input[connection.socket.begin..];
        // Requests with few arguments need no allocation.
        let mut few = [&[][..]; 8];
        let many: Vec<&[u8]>;
        let ranges = connection.parser.args();
        let args: &[&[u8]] = match few.get_mut(..ranges.len()) {
            Some(few) => {
                for (arg, range) in few.iter_mut().zip(ranges) {
                    *arg = &request[range.clone()];
                }
                few
            }
            None => {
                many = ranges.iter().map(|range| &request[range.clone()]).collect();
                &many
            }
        };
        let mut encoded = std::mem::take(&mut self.encoded);
        let mut local = Vec::new();
        let client = &mut connection.client;
        let action = dispatch(args, client, &self.context(), &mut encoded, &mut local);
        self.encoded = encoded;
        let is_about_server = matches!(
            action,
            Action::Replied | Action::Close | Action::Http | Action::Members(_)
        );
        if !is_about_server && let Some(mut error) = not_member(&self.node) {
            if matches!(action, Action::Script) {
                error = error.replacen("TRYAGAIN", NOT_APPLIED, 1);
            }
            let resp3 = connection.client.resp3;
            connection.reply(|out| Writer { out, resp3 }.error(&error));
            clients::cut_off(connection.socket.peer, "this server is no member");
            connection.closing = true; // So that the client turns to another server.
            return true;
        }
        match action {
            Action::Replied | Action::Close => {
                self.local_replies += 1;
                connection.reply(|out| out.extend_from_slice(&local));
                connection.closing |= matches!(action, Action::Close);
                true
            }
            Action::Http => {
                connection.closing = true;
                if let Some(suppressed) = clients::due("http") {
                    tracing::warn!(
                        client = %connection.socket.peer,
                        suppressed,
                        "client disconnected: it sent HTTP (POST or Host:) to the command port, as a web page might; nothing was executed"
                    );
                }
                true
            }
            Action::Write => self.submit_write(connection, index),
            Action::Exec => self.submit_transaction(connection, index),
            Action::Script => self.submit_job(connection, index),
            Action::Read if connection.has_jobs() => false,
            // A read after a write of the same connection goes through the log, to see that write.
            Action::Read if connection.pending_writes > 0 => {
                self.submit(connection, index, false, false)
            }
            Action::Read => self.submit(connection, index, true, false),
            Action::Watch if !connection.is_idle() => false,
            Action::Watch => self.submit(connection, index, true, true),
            Action::Members(_) if !connection.is_idle() => false,
            Action::Members(command) => {
                self.administer(connection, index, command);
                true
            }
        }
    }

    #[inline]
    fn context(&self) -> Context<'_> {
        Context {
            node: &self.node,
            sessions: &self.sessions,
            key_counts: &self.key_counts,
            clock: &self.clock,
            usage: &self.usage,
            saves: &self.saves,
            errors: &self.errors,
            clients: ClientStats {
                connected: self.slots.len(),
                ..self.stats
            },
            commands: self.commands,
            port: self.port,
            limits: &self.limits,
            access: &self.access,
        }
    }

    #[inline]
    fn count_errors(&mut self, connection: &mut Connection) {
        if !connection.errors.is_empty() {
            let errors = std::mem::take(&mut connection.errors);
            errors.iter().for_each(|head| self.errors.note(head));
        }
    }

    /// Starts a `RAFT` command. No other request of the connection starts before its reply.
    fn administer(&mut self, connection: &mut Connection, index: usize, command: members::Command) {
        let generation = self.slots.generation(index);
        let tag = tag(index, generation, connection.next_number());
        let started = self.administration.start(tag, command);
        let resp3 = connection.client.resp3;
        match started {
            Ok(()) => {
                connection.is_administering = true;
                connection.submitted(false, false, &[]);
            }
            Err(text) => connection.reply(|out| Writer { out, resp3 }.error(&text)),
        }
    }
}

/// Refuses a client in protected mode, without parsing its input. The reply waits for that input,
/// because closing a socket with unread bytes would discard the reply.
#[cold]
fn deny(connection: &mut Connection) {
    if !connection.closing {
        connection.reply(|out| Writer { out, resp3: false }.error(DENIED));
        clients::cut_off(
            connection.socket.peer,
            "it is on another machine, and this server has no password (--users, RINGRAFT_PASSWORD, or --protected-mode no)",
        );
        connection.closing = true;
    }
}

/// The connection whose request has this tag; `None` if the client has disconnected.
fn connection_of(slots: &mut Slots<Connection>, completed: u64) -> Option<&mut Connection> {
    let (index, _, number) = untag(completed);
    let is_current = tag(index, slots.generation(index), number) == completed;
    slots.get_mut(index).filter(|_| is_current)
}

/// `slot: 16 bits │ generation: 36 bits │ request number: 12 bits`.
fn tag(index: usize, generation: u64, number: u32) -> u64 {
    assert!(index < MAX_CLIENTS, "slot {index} does not fit into a tag");
    let (generation, number) = (
        generation % (1 << GENERATION_BITS),
        number % (1 << NUMBER_BITS),
    );
    (index as u64) << (64 - SLOT_BITS) | generation << NUMBER_BITS | u64::from(number)
}

/// The slot, its generation, and the low bits of the request number.
fn untag(tag: u64) -> (usize, u64, u32) {
    let number = tag as u32 % (1 << NUMBER_BITS);
    let generation = tag >> NUMBER_BITS & ((1 << GENERATION_BITS) - 1);
    ((tag >> (64 - SLOT_BITS)) as usize, generation, number)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A completion for an earlier connection in the same slot must not reach the current one.
    #[test]
    fn generations_distinguish_the_connections_of_a_slot() {
        let first = tag(7, 0, 1);
        for generation in 1..=1_000_000 {
            assert_ne!(
                tag(7, generation, 1),
                first,
                "after {generation} connections"
            );
        }
        assert_eq!(tag(7, 1 << 36, 1), first, "a generation fits into a tag");
        assert_eq!(untag(tag(6, 1 << 36, 1)), (6, 0, 1));
    }

    #[test]
    fn a_tag_round_trips() {
        let last = (1 << GENERATION_BITS) - 1;
        for (index, generation, number) in [
            (0, 0, 0),
            (MAX_CLIENTS - 1, last, (1 << NUMBER_BITS) - 1),
            (1, 0, 0),
            (0, 1, 0),
            (0, 0, 1),
        ] {
            assert_eq!(
                untag(tag(index, generation, number)),
                (index, generation, number)
            );
        }
        let (_, _, number) = untag(tag(0, 0, u32::MAX));
        assert_eq!(
            number,
            (1 << NUMBER_BITS) - 1,
            "only the low bits of a number are kept"
        );
    }
}
