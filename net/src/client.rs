//! Connections of clients: programs that belong to no node, such as an administration tool.
//!
//! A client begins with a hello of its own kind, and the node answers with its own. Then the poll
//! hands the connection over, and both sides exchange messages with blocking calls. So the nodes'
//! poll does nothing for clients after the hello.

use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use ringraft_session::NodeId;

use crate::conn::Conn;
use crate::frame::{Frame, HEADER_BYTES, Label, header};
use crate::guard::{Guard, KeyExchange, Loaded, Next, Password};
use crate::hello::{
    CLIENT_HELLO, Hello, MESSAGE, OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION, Refusal, WRONG_PORT,
};
use crate::keepalive::set_client_options;
use crate::receive_buffer::ReceiveBuffer;
use crate::tls::Session;
use crate::uid::ClusterUid;
use crate::unacknowledged::Unacknowledged;

/// Receive buffer of a connection. It grows for a longer message.
const BUFFER_BYTES: usize = 4 << 10;
/// The longest time for which one write blocks. A write tells its progress only when it returns.
const MAX_WRITE_WAIT: Duration = Duration::from_secs(1);

/// A connection between a client and a node, on either side. Both send messages of any bytes.
#[derive(Debug)]
pub struct Client {
    pub(crate) socket: TcpStream,
    tls: Option<Box<Session>>,
    buffer: ReceiveBuffer,
    /// See [`Client::password`].
    password: Option<Password>,
}

/// A node's identity, as it tells it to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Greeting {
    /// The node's cluster.
    pub cluster: u64,
    /// The node's id.
    pub node: NodeId,
    /// The uid of its cluster.
    pub uid: ClusterUid,
    /// The random number of its process.
    pub nonce: u64,
}

/// The time at which a read or a write gives up.
#[derive(Clone, Copy)]
struct Deadline {
    at: Instant,
    /// The least time that is left after any bytes have moved.
    after_progress: Duration,
}

impl Deadline {
    fn fixed(at: Instant) -> Self {
        Self {
            at,
            after_progress: Duration::ZERO,
        }
    }

    fn after_stall(limit: Duration) -> Self {
        Self {
            at: now() + limit,
            after_progress: limit,
        }
    }

    fn on_progress(&mut self) {
        self.at = self.at.max(now() + self.after_progress);
    }

    fn time_left(self) -> io::Result<Duration> {
        match self.at.saturating_duration_since(now()) {
            Duration::ZERO => Err(io::ErrorKind::TimedOut.into()),
            left => Ok(left),
        }
    }
}

#[cfg(test)]
thread_local! {
    /// The clock of this thread's deadlines, if a test has replaced the machine's clock.
    pub(crate) static TEST_CLOCK: std::cell::OnceCell<Box<dyn Fn() -> Instant>> =
        const { std::cell::OnceCell::new() };
}

/// The time by which a [`Deadline`] passes.
fn now() -> Instant {
    #[cfg(test)]
    if let Some(now) = TEST_CLOCK.with(|clock| clock.get().map(|read| read())) {
        return now;
    }
    Instant::now()
}

impl Client {
    /// Connects to the node at this address, which protects its connections with the same guard.
    /// Messages longer than `max_bytes` will be refused.
    ///
    /// # Errors
    /// `TimedOut` after `limit`; `ConnectionRefused` with the reason if the node refuses this
    /// client; `InvalidData` if something else listens there; otherwise an error of the system.
    pub fn connect(
        addr: SocketAddr,
        guard: &Guard,
        max_bytes: usize,
        limit: Duration,
    ) -> io::Result<(Self, Greeting)> {
        let deadline = Instant::now() + limit;
        let socket = TcpStream::connect_timeout(&addr, limit)?;
        set_client_options(&socket)?;
        let (password, guard) = (guard.password(), guard.for_dialing());
        let tls = match &guard {
            Loaded::Tls(tls) => Some(Box::new(tls.dial())),
            _ => None,
        };
        let max_bytes = max_bytes.max(BUFFER_BYTES);
        let buffer = ReceiveBuffer::new(BUFFER_BYTES, HEADER_BYTES + max_bytes);
        let mut client = Self {
            socket,
            tls,
            buffer,
            password: None,
        };
        let greeting = client.introduce(&guard, password, Deadline::fixed(deadline))?;
        Ok((client, greeting))
    }

    /// Takes over a connection whose client has sent its hello.
    pub(crate) fn accepted(conn: Conn, max_bytes: usize) -> io::Result<Self> {
        let Conn {
            stream,
            mut buffer,
            password,
            ..
        } = conn;
        let (socket, tls) = stream.into_parts();
        let socket = TcpStream::from(socket);
        socket.set_nonblocking(false)?;
        set_client_options(&socket)?;
        buffer.resize(BUFFER_BYTES, HEADER_BYTES + max_bytes);
        Ok(Self {
            socket,
            tls,
            buffer,
            password,
        })
    }

    /// Exchanges hellos with the node, and proofs if there is a shared key.
    fn introduce(
        &mut self,
        guard: &Loaded,
        password: Password,
        deadline: Deadline,
    ) -> io::Result<Greeting> {
        let mut hello = hello(guard);
        // A node ignores this introduction. A server that reads lines, such as Redis, answers it at
        // once.
        hello.introduction = b"\r\n".to_vec();
        if let Loaded::None = guard {
            hello.guard_nonce = password.0;
        }
        let hello = hello.encode();
        self.write(CLIENT_HELLO, &hello, &[], deadline)?;
        let mut exchange = match guard {
            Loaded::Keys(keys) => Some(KeyExchange::dialing(keys.clone(), &hello)),
            _ => None,
        };
        loop {
            let frame = self.read(deadline, |frame| (frame.label, frame.head.to_vec()))?;
            let awaits = exchange
                .as_ref()
                .is_some_and(KeyExchange::awaits_acceptance);
            let (label, head) = frame.ok_or_else(|| {
                refused(if awaits {
                    "the node does not accept this shared key: use that of its peers".into()
                } else {
                    "it closed the connection: this is no node's raft address, or it accepts no clients for administration"
                            .into()
                })
            })?;
            let frame = Frame {
                label,
                head: &head,
                body: &[],
            };
            match Refusal::decode(&frame) {
                Some(WRONG_PORT) => return Err(invalid("this is a node's port for clients")),
                Some(refusal) => return Err(refused(refusal.to_string())),
                None => {}
            }
            let Some(exchange) = &mut exchange else {
                return greeting(&frame);
            };
            match exchange
                .take(&frame)
                .map_err(|reason| refused(reason.to_string()))?
            {
                Next::Wait => {}
                Next::Send(label, head) => self.write(label, &head, &[], deadline)?,
                Next::Proven(label, head) => {
                    let (head, body) = (&head[..], &[][..]);
                    return greeting(&Frame { label, head, body });
                }
            }
        }
    }

    /// The password of a client that has shown no shared key or certificate to a node that is not
    /// open. The owner has to judge it, or ask the [`Allowlist`](crate::Allowlist) about the
    /// client. `None` for a client that is admitted already.
    pub fn password(&self) -> Option<Password> {
        self.password
    }

    /// The socket, so that another thread can end the connection.
    pub fn socket(&self) -> &TcpStream {
        &self.socket
    }

    /// Sends a message.
    ///
    /// # Errors
    /// `TimedOut` at the deadline; otherwise an error of the system. The connection is of no use
    /// then.
    pub fn send(&mut self, message: &[u8], deadline: Instant) -> io::Result<()> {
        self.send_by(message, Deadline::fixed(deadline))
    }

    /// Like [`send`](Self::send), but times out only when no bytes have moved for `limit`.
    pub fn send_unless_stalled(&mut self, message: &[u8], limit: Duration) -> io::Result<()> {
        self.send_by(message, Deadline::after_stall(limit))
    }

    fn send_by(&mut self, message: &[u8], deadline: Deadline) -> io::Result<()> {
        if u32::try_from(HEADER_BYTES + message.len()).is_err() {
            return Err(invalid("the message is longer than a frame can be"));
        }
        self.write(MESSAGE, &[], message, deadline)
    }

    /// Receives a message. `None`: the other side has closed the connection.
    ///
    /// # Errors
    /// `TimedOut` at the deadline; `InvalidData` for a damaged message or one that is too long;
    /// otherwise an error of the system. Only after `TimedOut` can the call be repeated.
    pub fn receive(&mut self, deadline: Instant) -> io::Result<Option<Vec<u8>>> {
        self.receive_by(Deadline::fixed(deadline))
    }

    /// Like [`receive`](Self::receive), but times out only when no bytes have arrived for `limit`.
    pub fn receive_unless_stalled(&mut self, limit: Duration) -> io::Result<Option<Vec<u8>>> {
        self.receive_by(Deadline::after_stall(limit))
    }

    fn receive_by(&mut self, deadline: Deadline) -> io::Result<Option<Vec<u8>>> {
        let message = self.read(deadline, |frame| match frame.label {
            MESSAGE => Ok(frame.body.to_vec()),
            other => Err(invalid(format!(
                "unexpected frame of kind {:#04x}",
                other.kind
            ))),
        })?;
        message.transpose()
    }

    /// Reads until there is a complete frame.
    fn read<T>(
        &mut self,
        mut deadline: Deadline,
        take: impl FnOnce(Frame<'_>) -> T,
    ) -> io::Result<Option<T>> {
        loop {
            if let Some((frame, bytes)) = self.buffer.peek().map_err(invalid)? {
                let taken = take(frame);
                self.buffer.consume(bytes);
                return Ok(Some(taken));
            }
            self.socket.set_read_timeout(Some(deadline.time_left()?))?;
            let spare = self.buffer.spare();
            let read = match &mut self.tls {
                None => self.socket.read(spare),
                Some(tls) => tls.read(&self.socket, spare),
            };
            match read {
                Ok(0) => return Ok(None),
                Ok(count) => {
                    self.buffer.received(count);
                    deadline.on_progress();
                }
                Err(error) if is_transient(&error) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes a frame whose checksum covers everything.
    fn write(
        &mut self,
        label: Label,
        head: &[u8],
        body: &[u8],
        mut deadline: Deadline,
    ) -> io::Result<()> {
        let covered = (!body.is_empty()).then_some(body);
        let header = header(label, head, body.len(), covered);
        let mut unacknowledged = Unacknowledged::default();
        for mut left in [&header, head, body] {
            // TLS accepts bytes before the socket does.
            while !left.is_empty() || self.tls.as_ref().is_some_and(|tls| tls.has_unsent()) {
                let wait = deadline.time_left()?.min(MAX_WRITE_WAIT);
                self.socket.set_write_timeout(Some(wait))?;
                let written = match &mut self.tls {
                    None => self.socket.write(left),
                    Some(tls) if left.is_empty() => tls.flush(&self.socket).map(|()| 0),
                    Some(tls) => tls.write(&self.socket, &[IoSlice::new(left)]),
                };
                match written {
                    Ok(count) => {
                        left = &left[count..];
                        deadline.on_progress();
                    }
                    Err(error) if !is_transient(&error) => return Err(error),
                    Err(_) => {
                        let refilled_bytes = self.tls.as_ref().map_or(0, |tls| tls.sent_bytes());
                        if unacknowledged.have_left(&self.socket, refilled_bytes) {
                            deadline.on_progress();
                        }
                    }
                }
            }
        }
        Ok(())
    }
}

/// The hello of a client, which is no node.
pub(crate) fn hello(guard: &Loaded) -> Hello {
    Hello {
        introduction: Vec::new(),
        version: PROTOCOL_VERSION,
        oldest: OLDEST_PROTOCOL_VERSION,
        cluster: 0,
        uid: ClusterUid::default(),
        node: NodeId::NONE,
        target: NodeId::NONE,
        nonce: 0,
        guard: guard.kind(),
        guard_nonce: guard.nonce(),
        address: String::new(),
    }
}

/// Decodes the node's answer to the client's hello.
fn greeting(frame: &Frame<'_>) -> io::Result<Greeting> {
    let hello = Hello::decode(frame, CLIENT_HELLO);
    let Hello {
        cluster,
        node,
        uid,
        nonce,
        ..
    } = hello.ok_or_else(|| invalid("it does not answer a hello"))?;
    Ok(Greeting {
        cluster,
        node,
        uid,
        nonce,
    })
}

/// Whether to go on: an interrupt, or the end of the time limit, which the next turn notices.
fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
    matches!(error.kind(), Interrupted | TimedOut | WouldBlock)
}

fn refused(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, why)
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
