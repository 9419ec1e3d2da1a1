//! One client connection: received input, outstanding requests, and replies to send.
//!
//! Replies leave in the order of the requests, but become known in another order. So every
//! outstanding request has an entry in `pending`, and replies that are known earlier wait behind
//! it.
//!
//! A connection also observes its own requests in order. No write is submitted while a read is
//! outstanding, since the read might see it; a read that follows outstanding writes goes through
//! the log, behind them. A read that has met a key with a lifetime needs a log time, so it is
//! repeated through the log, and so are the outstanding reads behind it.
//!
//! Scripts reach the log by another way, so they are never outstanding together with commands.
//!
//! A request that the cluster refused, usually because it lost its leader, was not applied and is
//! submitted again, so clients do not notice most elections. This must not reorder requests either:
//! no new request starts meanwhile, and if a later request of the connection has already been
//! applied, the client gets the error instead.

use std::collections::VecDeque;
use std::time::Instant;

use common::event_loop::Socket;
use common::fairness::Pace;
use ringraft::Consistency;
use ringraft::error::{ProposeError, RequestError};
use ringraft::session::{self, Request};

use crate::answer::{Answer, BY_ESTIMATED_TIME, MALFORMED};
use crate::client::Client;
use crate::errors::HEAD_BYTES;
use crate::resp::Parser;
use crate::script::advisory_locks::Ticket;
use crate::transaction::Locals;

/// Limit of outstanding requests per connection; at the limit it is not read further.
pub const MAX_PENDING: usize = 1024;
/// The bits of a request's number that fit into the tag of its completion.
pub const NUMBER_BITS: u32 = 12;
// Outstanding requests have consecutive numbers, so the low bits identify them.
const _: () = assert!(MAX_PENDING <= 1 << NUMBER_BITS);
/// Limit for unsent replies, in bytes. At the limit no further request starts. Requests already
/// submitted may exceed it.
const MAX_REPLY_BYTES: usize = 64 << 20;
/// Limit for the commands of outstanding requests, in bytes; at the limit no further request
/// starts.
const MAX_COMMAND_BYTES: usize = 4 << 20;
/// Capacity that each buffer of an idle connection keeps; enough for short requests.
const KEEP_BYTES: usize = 1 << 10;
const KEEP_PENDING: usize = 16;
/// Commands of completed requests are removed once they exceed this size.
const COMPACT_COMMAND_BYTES: u64 = 64 << 10;

/// A request submitted to the node. Its encoded command is at `offset`, counted from the
/// connection's first command.
#[derive(Clone, Copy, Debug)]
struct Submitted {
    is_read: bool,
    /// The reply provides the values of watched keys.
    is_watch: bool,
    /// For a read: the consistency in effect when it was submitted.
    consistency: Consistency,
    offset: u64,
    len: u32,
    /// The length of a job's request. The scheduler has those bytes, so `len` is 0.
    job_bytes: u32,
}

#[derive(Debug)]
enum Pending {
    /// Submitted; the outcome is open.
    InFlight(Submitted),
    /// Refused with this error: not applied.
    Refused(Submitted, RequestError),
    /// The reply is known. `done`: the cluster gave it, so the request may have had an effect.
    Replied { reply: Vec<u8>, done: bool },
}

#[derive(Debug)]
pub struct Connection {
    pub socket: Socket,
    pub client: Client,
    pub parser: Parser,
    pub share: Pace,
    pending: VecDeque<Pending>,
    /// Total size of the replies in `pending`.
    pending_reply_bytes: usize,
    /// The number of the first request in `pending`.
    front: u32,
    /// The encoded commands of `pending`, and how many bytes were removed before them.
    commands: Vec<u8>,
    commands_start: u64,
    /// The total length of the requests of the outstanding jobs.
    job_bytes: usize,
    pub pending_reads: usize,
    pub pending_writes: usize,
    /// How many requests in `pending` are in flight, and how many were refused.
    in_flight: usize,
    refused: usize,
    /// Since when requests have been refused without any completing.
    pub refused_since: Option<Instant>,
    /// A `RAFT` command is in progress; no further request starts.
    pub is_administering: bool,
    /// The outstanding requests are jobs with scripts.
    has_jobs: bool,
    /// The local commands of the outstanding `EXEC`; no further request starts.
    pub locals: Locals,
    /// Of the next request, if it has waited for an advisory lock.
    pub ticket: Ticket,
    /// The beginnings of the error replies that the server has not counted yet.
    pub errors: Vec<Box<[u8]>>,
    /// The connection closes without the outstanding replies.
    pub is_cut_off: bool,
    /// No more input is processed; the connection closes when all replies are sent.
    pub closing: bool,
    /// The part of [`memory`](Self::memory) that the server has accounted for.
    pub accounted_bytes: usize,
}

/// Whether a read of this consistency is answered from this node's state, without a leader.
pub fn may_be_stale(consistency: Consistency) -> bool {
    matches!(
        consistency,
        Consistency::Stale | Consistency::BoundedStaleness { .. }
    )
}

impl AsMut<Socket> for Connection {
    fn as_mut(&mut self) -> &mut Socket {
        &mut self.socket
    }
}

impl Connection {
    pub fn new(socket: Socket, id: u64) -> Self {
        Self {
            client: Client {
                id,
                is_local: socket.is_local,
                ..Client::default()
            },
            socket,
            parser: Parser::default(),
            share: Pace::default(),
            pending: VecDeque::new(),
            pending_reply_bytes: 0,
            front: 0,
            commands: Vec::new(),
            commands_start: 0,
            job_bytes: 0,
            pending_reads: 0,
            pending_writes: 0,
            in_flight: 0,
            refused: 0,
            refused_since: None,
            is_administering: false,
            has_jobs: false,
            locals: Locals::new(),
            ticket: Ticket::default(),
            errors: Vec::new(),
            is_cut_off: false,
            closing: false,
            accounted_bytes: 0,
        }
    }

    /// Whether another request may start.
    pub fn has_capacity(&self) -> bool {
        self.pending.len() < MAX_PENDING
            && self.refused == 0
            && !self.closing
            && !self.is_administering
            && self.locals.is_empty()
            && self.socket.unsent() + self.pending_reply_bytes < MAX_REPLY_BYTES
            && self.commands.len() + self.job_bytes < MAX_COMMAND_BYTES
    }

    /// Approximate memory use in bytes.
    pub fn memory(&self) -> usize {
        size_of::<Self>()
            + self.socket.input.capacity()
            + self.socket.out.capacity()
            + self.pending_reply_bytes
            + self.commands.capacity()
            + self.job_bytes
            + self.pending.capacity() * size_of::<Pending>()
            + self.parser.memory()
            + self.client.memory()
    }

    /// Releases capacity that large requests and replies needed, once little or nothing of them is
    /// left.
    pub fn shrink(&mut self) {
        if self.socket.begin * 2 > self.socket.input.len() {
            self.socket.input.drain(..self.socket.begin);
            self.socket.begin = 0;
        }
        for buffer in [
            &mut self.socket.input,
            &mut self.socket.out,
            &mut self.commands,
        ] {
            if buffer.is_empty() && buffer.capacity() > KEEP_BYTES {
                *buffer = Vec::new();
            } else if buffer.capacity() > 4 * buffer.len().max(KEEP_BYTES) {
                // A growing buffer has up to twice the capacity it needs; do not shrink it
                // meanwhile.
                buffer.shrink_to(buffer.len().max(KEEP_BYTES));
            }
        }
        if self.pending.is_empty() && self.pending.capacity() > KEEP_PENDING {
            self.pending = VecDeque::new();
        }
    }

    /// Whether no request is outstanding.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Whether a request is in flight. A refused one is not.
    pub fn awaits_outcome(&self) -> bool {
        self.in_flight > 0
    }

    /// Adds an entry for a request that the node has accepted.
    pub fn submitted(&mut self, is_read: bool, is_watch: bool, command: &[u8]) {
        self.client.watches.pending |= is_watch;
        self.has_jobs = false;
        let submitted = Submitted {
            is_read,
            is_watch,
            consistency: self.client.reads,
            offset: self.commands_start + self.commands.len() as u64,
            len: command.len() as u32,
            job_bytes: 0,
        };
        self.commands.extend_from_slice(command);
        self.pending.push_back(Pending::InFlight(submitted));
        self.in_flight += 1;
        *self.pending_of_kind(is_read) += 1;
    }

    /// Adds an entry for a job. Its bytes count here, like those of a command.
    pub fn submitted_job(&mut self, request: &[u8]) {
        self.submitted(false, false, &[]);
        if let Some(Pending::InFlight(submitted)) = self.pending.back_mut() {
            submitted.job_bytes = request.len() as u32;
            self.job_bytes += request.len();
        }
        self.has_jobs = true;
    }

    pub fn has_jobs(&self) -> bool {
        self.has_jobs && !self.is_idle()
    }

    pub fn has_local_commands(&self) -> bool {
        !self.locals.is_empty()
    }

    fn pending_of_kind(&mut self, is_read: bool) -> &mut usize {
        if is_read {
            &mut self.pending_reads
        } else {
            &mut self.pending_writes
        }
    }

    /// The number of the next request.
    pub fn next_number(&self) -> u32 {
        self.front.wrapping_add(self.pending.len() as u32)
    }

    /// Queues a reply that is known immediately, behind those of earlier requests.
    pub fn reply(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        if self.pending.is_empty() {
            return write_noting_error(write, &mut self.socket.out, &mut self.errors);
        }
        let (mut reply, done) = (Vec::new(), false);
        write_noting_error(write, &mut reply, &mut self.errors);
        self.pending_reply_bytes += reply.len();
        self.pending.push_back(Pending::Replied { reply, done });
    }

    /// The index in `pending` of a request, from the low bits of its number.
    fn position(&self, number: u32) -> usize {
        (number.wrapping_sub(self.front) % (1 << NUMBER_BITS)) as usize
    }

    /// Completes request `number` with the reply that `write` produces.
    pub fn complete(&mut self, number: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let at = self.position(number);
        let Some(&Pending::InFlight(submitted)) = self.pending.get(at) else {
            panic!(
                "request {number} is not in flight; the first pending one is {}",
                self.front
            );
        };
        self.in_flight -= 1;
        self.refused_since = None;
        self.set_reply(at, submitted, true, write);
    }

    /// Turns request `number` into a command for the log, if it is a read whose `reply` the client
    /// must not get. It is then submitted again like a refused request. Returns whether it will be.
    #[inline]
    pub fn repeats_in_log(&mut self, number: u32, reply: &[u8]) -> bool {
        if self.pending_reads == 0 {
            return false;
        }
        let at = self.position(number);
        let Some(Pending::InFlight(submitted)) = self.pending.get_mut(at) else {
            return false;
        };
        // Reads and writes are outstanding together only after a read was turned into a command.
        let follows_repeated = self.pending_writes > 0;
        let needs_log = match session::Answer::decode(reply) {
            session::Answer::Applied([BY_ESTIMATED_TIME, ..]) => {
                !may_be_stale(submitted.consistency)
            }
            // A read may overtake the entry that raises the version, as in a new cluster.
            session::Answer::Applied([MALFORMED]) => true,
            _ => false,
        };
        if !submitted.is_read || !(follows_repeated || needs_log) {
            return false;
        }
        submitted.is_read = false;
        self.pending_reads -= 1;
        self.pending_writes += 1;
        if !follows_repeated {
            // Only reads can have overtaken this one. They had no effect that forbids a repetition.
            for later in self.pending.range_mut(at..) {
                if let Pending::Replied { done, .. } = later {
                    *done = false;
                }
            }
        }
        // The cluster has answered, so the time for retries begins anew.
        self.refused_since = None;
        self.refuse(number, ProposeError::Busy.into());
        true
    }

    /// Updates the watched keys from the reply to request `number`; `answer` is `None` for an
    /// error. Returns true if this completes a `WATCH`, whose client gets `OK` instead of the
    /// values.
    pub fn update_watches(&mut self, number: u32, answer: Option<&[u8]>) -> bool {
        let Some(&Pending::InFlight(submitted)) = self.pending.get(self.position(number)) else {
            return false;
        };
        if !self.client.watches.any() {
            return false;
        }
        let at = (submitted.offset - self.commands_start) as usize;
        let sent = &self.commands[at..at + submitted.len as usize];
        let Some((_, query)) = Request::decode(sent) else {
            return false;
        };
        let answer = answer.and_then(|answer| match session::Answer::decode(answer) {
            session::Answer::Applied(answer) => Some(Answer::decode(answer)),
            _ => None,
        });
        if submitted.is_watch {
            return self.client.watches.watched(query, answer);
        }
        if let Some(answer) = answer {
            self.client.watches.observe(query, answer);
        }
        false
    }

    /// Records that the cluster refused request `number`.
    pub fn refuse(&mut self, number: u32, error: RequestError) {
        let at = self.position(number);
        let Some(&Pending::InFlight(submitted)) = self.pending.get(at) else {
            panic!(
                "request {number} is not in flight; the first pending one is {}",
                self.front
            );
        };
        self.pending[at] = Pending::Refused(submitted, error);
        self.in_flight -= 1;
        self.refused += 1;
        self.refused_since.get_or_insert_with(Instant::now);
    }

    /// If refused requests may be submitted again: the number of the first one.
    pub fn resubmit_from(&self) -> Option<u32> {
        if self.refused == 0 || self.in_flight > 0 {
            return None; // A request in flight may still be applied after a refused one.
        }
        let first = self
            .pending
            .iter()
            .rposition(|entry| matches!(entry, Pending::Replied { done: true, .. }))
            .map_or(0, |at| at + 1);
        Some(self.front.wrapping_add(first as u32))
    }

    /// The consistency (for a read) and command of a refused request; `None` if it was not refused.
    pub fn refused_command(&self, number: u32) -> Option<(Option<Consistency>, &[u8])> {
        match self.pending.get(self.position(number)) {
            Some(Pending::Refused(submitted, _)) => {
                let at = (submitted.offset - self.commands_start) as usize;
                let consistency = submitted.is_read.then_some(submitted.consistency);
                Some((consistency, &self.commands[at..at + submitted.len as usize]))
            }
            _ => None,
        }
    }

    /// Records that the node accepted request `number` this time.
    pub fn resubmitted(&mut self, number: u32) {
        let at = self.position(number);
        if let Pending::Refused(submitted, _) = self.pending[at] {
            self.pending[at] = Pending::InFlight(submitted);
            self.refused -= 1;
            self.in_flight += 1;
        }
    }

    /// Answers refused requests before `number` with their errors; they are not submitted again.
    pub fn fail_refused(&mut self, number: u32, write: impl Fn(RequestError, &mut Vec<u8>)) {
        let mut left = number.wrapping_sub(self.front);
        while left > 0 && self.refused > 0 {
            left -= 1;
            let at = left as usize;
            if let Some(Pending::Refused(submitted, error)) = self.pending.get(at) {
                let (submitted, error) = (*submitted, error.clone());
                self.refused -= 1;
                if submitted.is_watch {
                    let watches = &mut self.client.watches;
                    (watches.pending, watches.failed) = (false, true);
                }
                self.set_reply(at, submitted, false, |out| write(error, out));
            }
        }
    }

    /// Sets the reply to the request at index `at`, and moves all replies that are now in order to
    /// the output.
    fn set_reply(
        &mut self,
        at: usize,
        submitted: Submitted,
        done: bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        *self.pending_of_kind(submitted.is_read) -= 1;
        self.job_bytes -= submitted.job_bytes as usize;
        // An `EXEC` that ends with an error does not execute them.
        self.locals.clear();
        if at > 0 {
            let mut reply = Vec::new();
            write_noting_error(write, &mut reply, &mut self.errors);
            self.pending_reply_bytes += reply.len();
            self.pending[at] = Pending::Replied { reply, done };
            return;
        }
        write_noting_error(write, &mut self.socket.out, &mut self.errors);
        self.pop_front(submitted.offset + u64::from(submitted.len));
        while let Some(Pending::Replied { reply, .. }) = self.pending.front() {
            self.pending_reply_bytes -= reply.len();
            self.socket.out.extend_from_slice(reply);
            self.pop_front(self.commands_start);
        }
        if self.pending.is_empty() {
            self.commands_start += self.commands.len() as u64;
            self.commands.clear();
        }
    }

    /// Removes the first entry; commands before `offset` are no longer needed.
    fn pop_front(&mut self, offset: u64) {
        self.pending.pop_front();
        self.front = self.front.wrapping_add(1);
        if offset - self.commands_start > COMPACT_COMMAND_BYTES {
            self.commands
                .drain(..(offset - self.commands_start) as usize);
            self.commands_start = offset;
        }
    }
}

#[inline]
fn write_noting_error(
    write: impl FnOnce(&mut Vec<u8>),
    out: &mut Vec<u8>,
    errors: &mut Vec<Box<[u8]>>,
) {
    let start = out.len();
    write(out);
    if out.get(start) == Some(&b'-') {
        errors.push(out[start..out.len().min(start + HEAD_BYTES)].into());
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read, Write};

    use super::*;

    /// A connection and the client's end of it.
    fn pair() -> (Connection, std::net::TcpStream) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let addr = listener
            .local_addr()
            .expect("a bound listener has an address");
        let client = std::net::TcpStream::connect(addr).expect("connected");
        let (stream, _) = listener.accept().expect("a waiting client");
        let socket = Socket::from_std(stream).expect("connected");
        (Connection::new(socket, 1), client)
    }

    /// The client reads everything, but never catches up. Sent replies must not accumulate.
    #[test]
    fn a_lagging_client_uses_memory_only_for_unsent_replies() {
        const REPLY: usize = 200_000;
        const LAG: usize = 40;
        const ITERATIONS: usize = 400;
        let (mut connection, mut client) = pair();
        client.set_nonblocking(true).expect("nonblocking mode");
        let (mut taken, mut most, mut at) = (vec![0; REPLY], 0, 0);
        for iteration in 0..ITERATIONS + LAG {
            if iteration < ITERATIONS {
                connection.reply(|out| out.resize(out.len() + REPLY, iteration as u8));
            }
            while iteration >= LAG && at < REPLY {
                connection.socket.write().expect("the client reads");
                most = most.max(connection.memory());
                match client.read(&mut taken[at..]) {
                    Ok(count) => at += count,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => panic!("{error}"),
                }
            }
            if iteration >= LAG {
                assert_eq!([taken[0], taken[REPLY - 1]], [(iteration - LAG) as u8; 2]);
            }
            at = 0;
        }
        // A growing buffer has twice the capacity it needs, and half of its content may already be
        // sent.
        assert!(most > LAG * REPLY / 2, "{most} bytes");
        assert!(
            most < 5 * LAG * REPLY,
            "{most} bytes for a lag of {}",
            LAG * REPLY
        );
        assert!(connection.socket.write().expect("the client reads"));
        connection.shrink();
        assert!(connection.memory() < 4096, "{} bytes", connection.memory());
    }

    #[test]
    fn large_buffers_are_released_after_use() {
        let (mut connection, mut client) = pair();
        let start = connection.memory();
        let mut request = b"*20001\r\n$4\r\nMGET\r\n".to_vec();
        request.extend(b"$5\r\nkey:1\r\n".repeat(20_000));
        client.write_all(&request).expect("sent");
        let mut piece = vec![0; 64 << 10];
        let used = loop {
            connection.socket.read(&mut piece).expect("received");
            let found = connection.parser.parse(&connection.socket.input);
            if let Some(used) = found.expect("a valid request") {
                break used;
            }
        };
        assert_eq!(used, request.len());
        for _ in 0..100 {
            connection.submitted(false, false, &request[..30_000]);
        }
        connection.reply(|out| out.extend_from_slice(b"+PONG\r\n"));
        let large = connection.memory();
        assert!(large > 3_000_000 && connection.has_capacity(), "{large}");
        for _ in 0..100 {
            connection.submitted(false, false, &request[..30_000]);
        }
        assert!(
            !connection.has_capacity(),
            "6 MB of commands are outstanding"
        );

        connection.parser.next();
        connection.socket.input.clear();
        for number in 0..201 {
            if number != 100 {
                connection.complete(number, |out| out.extend_from_slice(b":1\r\n"));
            }
        }
        assert!(connection.is_idle() && connection.has_capacity());
        assert!(connection.socket.write().expect("sent"));
        connection.shrink();
        let end = connection.memory();
        assert!(
            end < start + 4096,
            "{start} bytes at the start, {end} at the end"
        );
        assert_eq!(connection.pending_reply_bytes, 0);
    }

    #[test]
    fn the_requests_of_jobs_count_until_they_are_answered() {
        let (mut connection, _client) = pair();
        for _ in 0..2 {
            assert!(connection.has_capacity());
            connection.submitted_job(&vec![0; MAX_COMMAND_BYTES / 2]);
        }
        assert!(!connection.has_capacity() && connection.memory() > MAX_COMMAND_BYTES);
        for number in [1, 0] {
            connection.complete(number, |out| out.extend_from_slice(b":1\r\n"));
            assert!(connection.has_capacity());
        }
        assert!(connection.memory() < 4096, "{} bytes", connection.memory());
    }

    #[test]
    fn a_partial_short_request_does_not_keep_a_large_buffer() {
        let (mut connection, _client) = pair();
        let mut request = b"*2\r\n$4\r\nECHO\r\n$500000\r\n".to_vec();
        request.resize(request.len() + 500_000, b'x');
        request.extend_from_slice(b"\r\n");
        for byte in request.chunks(64 << 10) {
            connection.socket.input.extend_from_slice(byte);
            let capacity = connection.socket.input.capacity();
            connection.shrink();
            assert_eq!(
                connection.socket.input.capacity(),
                capacity,
                "a growing buffer was shrunk"
            );
        }
        connection.socket.input.extend_from_slice(b"*1\r\n$4\r\nPI");
        let used = connection.parser.parse(&connection.socket.input);
        connection.socket.begin = used.expect("a valid request").expect("complete");
        connection.parser.next();
        connection.shrink();
        assert!(connection.memory() < 4096, "{} bytes", connection.memory());
        connection.socket.input.extend_from_slice(b"NG\r\n");
        let used = connection
            .parser
            .parse(&connection.socket.input[connection.socket.begin..]);
        assert_eq!(used, Ok(Some(14)), "the partial request was damaged");
    }

    #[test]
    fn an_earlier_outage_takes_no_time_from_a_repeated_read() {
        let (mut connection, _client) = pair();
        connection.submitted(true, false, b"read");
        connection.refuse(0, ProposeError::Busy.into());
        connection.fail_refused(1, |_, _| ());
        let (recovered, mut reply) = (Instant::now(), Vec::new());
        session::Answer::Applied(&[BY_ESTIMATED_TIME]).encode(&mut reply);
        connection.submitted(true, false, b"read");
        assert!(connection.repeats_in_log(1, &reply));
        assert!(connection.refused_since >= Some(recovered));
    }

    /// Replies queued behind an outstanding request count towards the limit.
    #[test]
    fn replies_behind_an_outstanding_request_are_bounded() {
        let (mut connection, _client) = pair();
        connection.submitted(false, false, b"command");
        let mut count = 0;
        while connection.has_capacity() {
            connection.reply(|out| out.extend_from_slice(&[0; 500_000]));
            count += 1;
        }
        assert!((100..200).contains(&count), "{count} replies of 500 kB");
        assert!(connection.memory() >= MAX_REPLY_BYTES);
    }
}
