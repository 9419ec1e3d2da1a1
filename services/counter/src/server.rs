//! Serves the clients: one thread with one event loop for thousands of connections.
//!
//! A turn drains the node's completion queue, handles socket events, submits the parsed requests to the node, and
//! writes once to each connection that has replies. While the node is busy or has no leader, requests wait in their
//! connection, which is not read further, so TCP slows the client down.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use common::clients;
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use ringraft::session::SessionMetrics;
use ringraft::{
    CompletionQueue, Consistency, Guard, Index, Node, ProposeError, ReadError, RequestError, Watch,
};

use crate::access::Access;
use crate::administration::Administration;
use crate::client::Context;
use crate::commands::{Action, dispatch, write_reply};
use crate::connection::{Connection, NUMBER_BITS};
use crate::limits::{ClientStats, Limits, MAX_CLIENTS};
use crate::local::not_member;
use crate::members;
use crate::resp::Writer;
use crate::saves::Saves;

const LISTENER: Token = Token(usize::MAX - 1);
const WAKER: Token = Token(usize::MAX);
/// The parts of a completion tag: the slot of the connection, the slot's generation, the request.
const SLOT_BITS: u32 = 16;
const _: () = assert!(MAX_CLIENTS <= 1 << SLOT_BITS);
const GENERATION_BITS: u32 = 64 - SLOT_BITS - NUMBER_BITS;
/// After work, the loop keeps polling for this long before it sleeps: waking a sleeping core takes tens of
/// microseconds.
const SPIN_TIME: Duration = Duration::from_micros(50);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between retries of requests that the node refused.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// Clients accepted before existing ones are served again.
const MAX_ACCEPTS_PER_TURN: usize = 256;
/// Commands of one client that this thread answers by itself, such as `INFO`, before the other clients have their turn.
const LOCAL_REPLIES_PER_TURN: u32 = 32;
/// Bytes read from a client at once.
const READ_BYTES: usize = 64 << 10;

/// Why [`Server::run`] returned.
#[derive(Debug)]
pub enum Exit {
    /// A signal requested it.
    Requested,
    /// The node failed.
    Fault(String),
}

/// The slot of a connection. The generation identifies its current holder, so a completion for an earlier one is
/// ignored.
#[derive(Debug, Default)]
struct Slot {
    connection: Option<Box<Connection>>,
    /// 36 bits, which cannot wrap while a completion is outstanding. A completion arrives within
    /// `GroupConfig::proposal_timeout`, a limit that does not run while the machine is suspended. Reusing one slot
    /// 68,719,476,736 times takes 19 hours at a million connections per second, and eight days at the rate that one
    /// thread can accept.
    generation: u64,
}

pub struct Server {
    node: Node,
    watch: Watch,
    sessions: SessionMetrics,
    saves: Saves,
    administration: Administration,
    completions: CompletionQueue,
    poll: Poll,
    listener: TcpListener,
    port: u16,
    slots: Vec<Slot>,
    free: Vec<usize>,
    /// Connections with something to read, parse or write.
    ready: Vec<usize>,
    /// Connections whose next request the node refused for now.
    retries: Vec<usize>,
    read_buffer: Box<[u8]>,
    encoded: Vec<u8>,
    /// Of the connection that has its turn.
    local_replies: u32,
    busy_since: Option<Instant>,
    /// How long a request is retried while the node is busy or has no leader, before the client gets an error.
    retry_timeout: Duration,
    limits: Limits,
    access: Access,
    /// The listener's queue may contain clients. Set by its event, which does not repeat for clients already queued,
    /// and cleared when the queue is empty.
    accept_ready: bool,
    /// Accepting failed. Retried when a connection closes, and periodically.
    accept_failed: bool,
    /// Released when no descriptor is left, to accept a client and send it an error.
    spare: Option<File>,
    stats: ClientStats,
    commands: u64,
}

impl Server {
    pub fn bind(
        node: Node,
        sessions: SessionMetrics,
        addr: SocketAddr,
        retry_timeout: Duration,
        limits: Limits,
        access: Access,
        guard: Guard,
    ) -> io::Result<Self> {
        let poll = Poll::new()?;
        let mut listener = TcpListener::bind(addr)?;
        let port = listener.local_addr()?.port();
        poll.registry()
            .register(&mut listener, LISTENER, Interest::READABLE)?;
        let waker = Arc::new(mio::Waker::new(poll.registry(), WAKER)?);
        let administration = Administration::new(node.clone(), guard, waker.clone());
        let completions = node
            .completion_queue(move || {
                let _ = waker.wake(); // Fails only after the poll, and thus this loop, is gone.
            })
            .ok_or_else(|| io::Error::other("the node has no completion queue left"))?;
        Ok(Self {
            watch: node.watch(),
            node,
            sessions,
            saves: Saves::default(),
            administration,
            completions,
            poll,
            listener,
            port,
            slots: Vec::new(),
            free: Vec::new(),
            ready: Vec::new(),
            retries: Vec::new(),
            read_buffer: vec![0; READ_BYTES].into(),
            encoded: Vec::new(),
            local_replies: 0,
            busy_since: None,
            retry_timeout,
            limits,
            access,
            accept_ready: false,
            accept_failed: false,
            spare: reserve_descriptor(),
            stats: ClientStats::default(),
            commands: 0,
        })
    }

    /// Serves clients until `stop` is set or the node fails.
    pub fn run(&mut self, stop: &AtomicBool) -> io::Result<Exit> {
        let mut events = Events::with_capacity(1024);
        let (mut last_work, mut last_check) = (Instant::now(), Instant::now());
        loop {
            let mut work = self.drain_completions() + self.drain_replies();
            self.poll_events(&mut events, work > 0 || last_work.elapsed() < SPIN_TIME)?;
            work += self.handle_events(&events);
            if self.accept_ready && !self.accept_failed {
                work += self.accept();
            }
            work += self.serve_ready();
            if work > 0 {
                last_work = Instant::now();
            } else {
                std::thread::yield_now();
            }
            if last_check.elapsed() >= CHECK_INTERVAL {
                last_check = Instant::now();
                self.accept_failed = false;
                if let Some(fault) = self.node.status().error {
                    return Ok(Exit::Fault(fault.to_string()));
                }
                if stop.load(Ordering::Relaxed) {
                    return Ok(Exit::Requested);
                }
            }
        }
    }

    /// Delivers the replies that the node gave while it shut down. Does not wait for slow clients.
    pub fn finish(mut self) {
        while self.drain_completions() + self.drain_replies() > 0 {}
        for index in 0..self.slots.len() {
            if let Some(connection) = &mut self.slots[index].connection {
                let _ = connection.write(); // An error or a full socket: the client loses its replies.
            }
        }
    }

    fn poll_events(&mut self, events: &mut Events, awake: bool) -> io::Result<()> {
        let poll = &mut self.poll;
        let mut polled = Ok(());
        if awake || !self.ready.is_empty() || (self.accept_ready && !self.accept_failed) {
            polled = poll.poll(events, Some(Duration::ZERO));
        } else {
            // Requests that the node refused are retried soon.
            let timeout = if self.retries.is_empty() {
                CHECK_INTERVAL
            } else {
                RETRY_INTERVAL
            };
            events.clear();
            self.completions
                .sleep(|| polled = poll.poll(events, Some(timeout)));
        }
        match polled {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                events.clear();
                Ok(())
            }
            other => other,
        }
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
                mark_ready(connection, index, &mut self.ready);
            }
        }
        count
    }

    fn drain_completions(&mut self) -> usize {
        let Self {
            completions,
            slots,
            ready,
            ..
        } = self;
        completions.drain(8192, |completion| {
            let (outcome, reply) = (completion.result, completion.reply);
            let (index, _, number) = untag(completion.tag);
            let Some(connection) = connection_of(slots, completion.tag) else {
                return;
            };
            let resp3 = connection.client.resp3;
            match outcome {
                // A leader at its limit of uncommitted entries answers `Busy` to the commands of other nodes.
                Err(
                    error @ (RequestError::Propose(
                        ProposeError::NotLeader { .. } | ProposeError::Dropped | ProposeError::Busy,
                    )
                    | RequestError::Read(
                        ReadError::NotLeader { .. } | ReadError::Unconfirmed | ReadError::Busy,
                    )),
                ) => connection.refuse(number, error),
                _ if connection.update_watches(number, outcome.is_ok().then_some(reply)) => {
                    connection.complete(number, |out| Writer { out, resp3 }.simple("OK"));
                }
                _ => connection.complete(number, |out| write_outcome(outcome, reply, out, resp3)),
            }
            mark_ready(connection, index, ready);
        })
    }

    fn handle_events(&mut self, events: &Events) -> usize {
        let mut count = 0;
        for event in events {
            count += 1;
            match event.token() {
                LISTENER => self.accept_ready = true,
                WAKER => {}
                Token(index) => {
                    if let Some(connection) = self
                        .slots
                        .get_mut(index)
                        .and_then(|slot| slot.connection.as_mut())
                    {
                        connection.read_closed |= event.is_read_closed();
                        connection.readable |= event.is_readable() || event.is_error();
                        mark_ready(connection, index, &mut self.ready);
                    }
                }
            }
        }
        count
    }

    fn connected(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Accepts up to [`MAX_ACCEPTS_PER_TURN`] clients; returns how many.
    fn accept(&mut self) -> usize {
        for count in 0..MAX_ACCEPTS_PER_TURN {
            match self.listener.accept() {
                Ok((stream, from)) if self.connected() >= self.limits.max_clients => {
                    self.reject(stream, from);
                }
                Ok((stream, from)) => {
                    if let Err(error) = self.admit(stream, from) {
                        clients::failed(from, &error);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.accept_ready = false;
                    return count;
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::Interrupted | io::ErrorKind::ConnectionAborted
                    ) => {}
                Err(error) => {
                    if let Some(suppressed) = clients::due("accept") {
                        tracing::warn!(suppressed, "client not accepted: {error}");
                    }
                    if !(is_out_of_descriptors(&error) && self.reject_with_spare()) {
                        self.accept_failed = true;
                        return count;
                    }
                }
            }
        }
        MAX_ACCEPTS_PER_TURN
    }

    /// Without a free descriptor: releases the spare one to accept a client and reject it with an error. Returns
    /// whether that worked.
    fn reject_with_spare(&mut self) -> bool {
        if self.spare.take().is_none() {
            self.spare = reserve_descriptor();
            return false;
        }
        let client = self.listener.accept();
        let accepted = client.is_ok();
        if let Ok((stream, from)) = client {
            self.reject(stream, from);
        }
        self.spare = reserve_descriptor();
        accepted
    }

    /// Sends a client the error for too many connections and disconnects it.
    fn reject(&mut self, mut stream: TcpStream, from: SocketAddr) {
        self.stats.rejected += 1;
        if let Some(suppressed) = clients::due("reject") {
            tracing::warn!(
                client = %from,
                connected = self.connected(),
                suppressed,
                "client rejected: the limit is {} clients (--max-clients, and the limit of open files)",
                self.limits.max_clients
            );
        }
        let _ = stream.write(b"-ERR max number of clients reached\r\n"); // Best effort.
        let _ = stream.shutdown(Shutdown::Write);
        let _ = stream.read(&mut self.read_buffer); // Closing with unread input would discard the reply.
    }

    fn admit(&mut self, mut stream: TcpStream, from: SocketAddr) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() - 1
        });
        let interest = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self
            .poll
            .registry()
            .register(&mut stream, Token(index), interest)
        {
            self.free.push(index);
            return Err(error);
        }
        self.stats.accepted += 1;
        let mut connection = Box::new(Connection::new(
            self.access.accept(stream),
            from,
            self.stats.accepted,
        ));
        mark_ready(&mut connection, index, &mut self.ready);
        self.slots[index].connection = Some(connection);
        Ok(())
    }

    /// Serves every ready connection, and retries refused requests. Retries do not count as work: without a leader
    /// the loop sleeps between them.
    fn serve_ready(&mut self) -> usize {
        let mut list = std::mem::take(&mut self.ready);
        let count = list.len();
        list.append(&mut self.retries);
        for index in list.drain(..) {
            let Some(mut connection) = self.slots[index].connection.take() else {
                continue;
            };
            connection.is_queued = false;
            match self.serve_connection(&mut connection, index) {
                Ok(true) => {
                    let bytes = connection.memory();
                    self.stats.buffer_bytes += bytes;
                    self.stats.buffer_bytes -=
                        std::mem::replace(&mut connection.accounted_bytes, bytes);
                    self.slots[index].connection = Some(connection);
                }
                Ok(false) => self.close(connection, index),
                Err(error) => {
                    clients::failed(connection.peer, &error);
                    self.close(connection, index);
                }
            }
            // After each connection, not once per turn: each may buffer as much as its socket holds.
            while self.stats.buffer_bytes > self.limits.client_memory && self.evict_largest() {}
        }
        if self.ready.is_empty() {
            self.ready = list; // Reuses the allocation.
        }
        count
    }

    /// Disconnects the client with the largest buffers. Returns false if there is none.
    fn evict_largest(&mut self) -> bool {
        let bytes = |slot: &Slot| slot.connection.as_ref().map_or(0, |of| of.accounted_bytes);
        let largest = self.slots.iter().enumerate();
        let Some((index, _)) = largest.max_by_key(|(_, slot)| bytes(slot)) else {
            return false;
        };
        let Some(connection) = self.slots[index].connection.take() else {
            return false;
        };
        self.stats.evicted += 1;
        if let Some(suppressed) = clients::due("evict") {
            tracing::warn!(
                client = %connection.peer,
                bytes = connection.accounted_bytes,
                all_bytes = self.stats.buffer_bytes,
                suppressed,
                "client disconnected: it has the largest buffers, and all clients together exceed {} bytes (--client-memory)",
                self.limits.client_memory
            );
        }
        self.close(connection, index);
        true
    }

    fn close(&mut self, mut connection: Box<Connection>, index: usize) {
        let _ = self
            .poll
            .registry()
            .deregister(&mut connection.stream.socket);
        let slot = &mut self.slots[index];
        slot.generation = next_generation(slot.generation);
        self.free.push(index);
        self.stats.buffer_bytes -= connection.accounted_bytes;
        self.accept_failed = false; // A descriptor is free again.
    }

    /// Reads, parses, submits and writes for one connection. Returns false if it is finished.
    fn serve_connection(&mut self, connection: &mut Connection, index: usize) -> io::Result<bool> {
        self.resubmit_refused(connection, index);
        self.local_replies = 0;
        let blocked = loop {
            let blocked = !self.handle_requests(connection, index);
            if blocked || !connection.readable || !connection.has_room() {
                break blocked;
            }
            connection.read(&mut self.read_buffer)?;
        };
        let was_full = !connection.has_room();
        let all_written = connection.write()?;
        // No event reports input that was left in the socket or the buffer while there was no room.
        let has_more = connection.readable || connection.begin < connection.input.len();
        if was_full && has_more && connection.has_room() {
            mark_ready(connection, index, &mut self.ready);
        }
        connection.shrink();
        let last = connection.closing || (connection.half_closed && !blocked);
        Ok(!(last && connection.is_idle() && all_written))
    }

    /// Handles all complete requests in the buffer. Returns false if one has to wait; it stays in the buffer.
    fn handle_requests(&mut self, connection: &mut Connection, index: usize) -> bool {
        while connection.begin < connection.input.len() {
            if !connection.has_room() {
                return false;
            }
            if self.local_replies == LOCAL_REPLIES_PER_TURN {
                mark_ready(connection, index, &mut self.ready);
                return false;
            }
            let used = match connection
                .parser
                .parse(&connection.input[connection.begin..])
            {
                Ok(Some(used)) => used,
                Ok(None) => return true,
                Err(error) => {
                    clients::cut_off_with(connection.peer, "protocol error", &error);
                    let resp3 = connection.client.resp3;
                    connection.reply(|out| {
                        Writer { out, resp3 }.error(&format!("ERR Protocol error: {error}"));
                    });
                    connection.closing = true;
                    return true;
                }
            };
            if !self.handle_request(connection, index) {
                return false;
            }
            connection.parser.next();
            connection.begin += used;
            self.commands += 1;
            if connection.closing {
                return true;
            }
        }
        connection.input.clear();
        connection.begin = 0;
        true
    }

    /// Handles the request that the parser has found. Returns false if it has to wait.
    fn handle_request(&mut self, connection: &mut Connection, index: usize) -> bool {
        if connection.client.watches.any() && !connection.is_idle() {
            return false; // Its effect may depend on the outstanding reply.
        }
        let request = &connection.input[connection.begin..];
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
        let context = Context {
            node: &self.node,
            sessions: &self.sessions,
            saves: &self.saves,
            clients: ClientStats {
                connected: self.connected(),
                ..self.stats
            },
            commands: self.commands,
            port: self.port,
            limits: &self.limits,
            access: &self.access,
        };
        let mut local = Vec::new();
        let action = dispatch(
            args,
            &mut connection.client,
            &context,
            &mut self.encoded,
            &mut local,
        );
        let is_about_server = matches!(
            action,
            Action::Replied | Action::Close | Action::Http | Action::Members(_)
        );
        if !is_about_server && let Some(error) = not_member(&self.node) {
            let resp3 = connection.client.resp3;
            connection.reply(|out| Writer { out, resp3 }.error(&error));
            clients::cut_off(connection.peer, "this server is no member");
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
                        client = %connection.peer,
                        suppressed,
                        "client disconnected: it sent HTTP (POST or Host:) to the command port, as a web page might; nothing was executed"
                    );
                }
                true
            }
            Action::Write | Action::Exec if connection.pending_reads > 0 => false,
            Action::Write => self.submit(connection, index, false, false),
            Action::Exec => {
                let taken = self.submit(connection, index, false, false);
                if taken {
                    connection.client.end_transaction();
                }
                taken
            }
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

    /// Starts a `RAFT` command. No other request of the connection starts before its reply.
    fn administer(&mut self, connection: &mut Connection, index: usize, command: members::Command) {
        let generation = self.slots[index].generation;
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

    /// Submits a request to the node. Returns false if it has to wait.
    fn submit(
        &mut self,
        connection: &mut Connection,
        index: usize,
        is_read: bool,
        is_watch: bool,
    ) -> bool {
        let consistency = is_read.then_some(connection.client.reads);
        let submitted =
            self.propose_or_read(index, connection.next_number(), consistency, &self.encoded);
        match submitted {
            Ok(()) => {
                self.busy_since = None;
                connection.submitted(is_read, is_watch, &self.encoded);
                true
            }
            Err(
                RequestError::Propose(ProposeError::Busy | ProposeError::NotLeader { .. })
                | RequestError::Read(ReadError::Busy | ReadError::NotLeader { .. }),
            ) if self.busy_since.get_or_insert_with(Instant::now).elapsed()
                < self.retry_timeout =>
            {
                self.retry_later(connection, index);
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

    /// Resubmits refused requests, unless that would reorder them or the retry timeout has passed.
    fn resubmit_refused(&mut self, connection: &mut Connection, index: usize) {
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
            if self
                .propose_or_read(index, number, consistency, command)
                .is_err()
            {
                self.retry_later(connection, index);
                return;
            }
            connection.resubmitted(number);
        }
    }

    fn propose_or_read(
        &self,
        index: usize,
        number: u32,
        consistency: Option<Consistency>,
        command: &[u8],
    ) -> Result<(), RequestError> {
        let needs_leader = !matches!(
            consistency,
            Some(Consistency::Stale | Consistency::BoundedStaleness { .. })
        );
        if needs_leader && self.node.leader().is_none() && !self.watch.state().removed {
            return Err(match consistency {
                Some(_) => ReadError::NotLeader { leader: None }.into(),
                None => ProposeError::NotLeader { leader: None }.into(),
            });
        }
        let (id, tag) = (
            self.completions.id(),
            tag(index, self.slots[index].generation, number),
        );
        match consistency {
            Some(consistency) => self.node.read_to(id, tag, command, consistency)?,
            None => self.node.propose_to(id, tag, command)?,
        }
        Ok(())
    }

    fn retry_later(&mut self, connection: &mut Connection, index: usize) {
        if !connection.is_queued {
            connection.is_queued = true;
            self.retries.push(index);
        }
    }
}

/// The connection whose request has this tag; `None` if the client has disconnected.
fn connection_of(slots: &mut [Slot], tag: u64) -> Option<&mut Connection> {
    let (index, generation, _) = untag(tag);
    let slot = &mut slots[index];
    let connection = slot.connection.as_deref_mut();
    connection.filter(|_| slot.generation == generation)
}

/// Reserves a descriptor.
fn reserve_descriptor() -> Option<File> {
    File::open("/dev/null").ok()
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    use rustix::io::Errno;
    [Errno::MFILE, Errno::NFILE]
        .iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

fn mark_ready(connection: &mut Connection, index: usize, ready: &mut Vec<usize>) {
    if !connection.is_queued {
        connection.is_queued = true;
        ready.push(index);
    }
}

/// `slot: 16 bits │ generation: 36 bits │ request number: 12 bits`.
fn tag(index: usize, generation: u64, number: u32) -> u64 {
    assert!(index < MAX_CLIENTS, "slot {index} does not fit into a tag");
    let number = number % (1 << NUMBER_BITS);
    (index as u64) << (64 - SLOT_BITS) | generation << NUMBER_BITS | u64::from(number)
}

/// The slot, its generation, and the low bits of the request number.
fn untag(tag: u64) -> (usize, u64, u32) {
    let number = tag as u32 % (1 << NUMBER_BITS);
    let generation = tag >> NUMBER_BITS & ((1 << GENERATION_BITS) - 1);
    ((tag >> (64 - SLOT_BITS)) as usize, generation, number)
}

fn next_generation(generation: u64) -> u64 {
    (generation + 1) & ((1 << GENERATION_BITS) - 1)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A completion for an earlier connection in the same slot must not reach the current one.
    #[test]
    fn generations_distinguish_the_connections_of_a_slot() {
        let mut generation = 0;
        let first = tag(7, generation, 1);
        for life in 1..=1_000_000 {
            generation = next_generation(generation);
            let (index, was, number) = untag(first);
            assert_eq!((index, number), (7, 1));
            assert_ne!(was, generation, "after {life} connections");
        }
        assert_eq!(
            next_generation((1 << 36) - 1),
            0,
            "a generation fits into a tag"
        );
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
