//! The socket of a client, with the bytes that were received and those that are to be sent.

use std::io::{self, ErrorKind, IoSlice};
use std::net::{SocketAddr, TcpStream};

use mio::event::Event;
use net::Stream;

use crate::peer::is_local;

/// Sent bytes are removed from the front of the buffer once they exceed this size and half of the
/// buffer, so on average each byte is moved at most once.
const COMPACT_BYTES: usize = 64 << 10;

/// A non-blocking socket with its buffers. Its owner limits their sizes, and releases their
/// capacity.
#[derive(Debug)]
pub struct Socket {
    stream: Stream,
    /// The address of the client.
    pub peer: SocketAddr,
    /// Whether the client is on this machine.
    pub is_local: bool,
    /// Received bytes.
    pub input: Vec<u8>,
    /// The number of bytes at the front of `input` that were used. [`read`](Self::read) removes
    /// them.
    pub begin: usize,
    /// Bytes to send. Only append to it: a part of it may be sent already.
    pub out: Vec<u8>,
    written: usize,
    is_readable: bool,
    /// The poll has reported the end of the stream, which may not be read yet.
    is_ending: bool,
    has_ended: bool,
}

impl Socket {
    pub(super) fn new(stream: Stream, peer: SocketAddr, own: Option<SocketAddr>) -> Self {
        let is_local = own.is_some_and(|own| is_local(peer.ip(), own.ip()));
        Self {
            stream,
            peer,
            is_local,
            input: Vec::new(),
            begin: 0,
            out: Vec::new(),
            written: 0,
            is_readable: true,
            is_ending: false,
            has_ended: false,
        }
    }

    /// A socket without TLS that belongs to no loop, as the tests of a protocol need it.
    ///
    /// # Errors
    /// The stream is not connected.
    pub fn from_std(stream: TcpStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let (peer, own) = (stream.peer_addr()?, stream.local_addr().ok());
        let stream = mio::net::TcpStream::from_std(stream);
        Ok(Self::new(Stream::plain(stream), peer, own))
    }

    pub(super) fn note(&mut self, event: &Event) {
        self.is_readable |= event.is_readable() || event.is_error();
        self.is_ending |= event.is_read_closed() || event.is_error();
    }

    /// Whether there may be more to read. No further event reports those bytes.
    pub fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Whether the client has closed its side, and everything is read. The client may still wait
    /// for replies.
    pub fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// The number of bytes in `out` that are not sent yet.
    pub fn unsent(&self) -> usize {
        self.out.len() - self.written
    }

    /// Whether the client has received bytes that the socket held at the last call.
    pub fn has_delivered(&mut self) -> bool {
        self.stream.has_delivered()
    }

    /// Whether TLS protects the connection.
    pub fn has_tls(&self) -> bool {
        !self.stream.reads_all()
    }

    /// The client's certificate in DER, once its first bytes are read.
    pub fn certificate(&self) -> Option<&[u8]> {
        self.stream.certificate()
    }

    /// Reads once, through `buffer`, and appends to `input`. Returns the number of new bytes.
    ///
    /// # Errors
    /// The connection has failed.
    pub fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stream.read(buffer) {
                Ok(0) => (self.is_readable, self.has_ended) = (false, true),
                Ok(count) => {
                    self.input.drain(..self.begin);
                    self.begin = 0;
                    self.input.extend_from_slice(&buffer[..count]);
                    // A short read empties the socket for now. But if the end of the stream
                    // follows, no further event reports it.
                    let is_short = count < buffer.len() && self.stream.reads_all();
                    self.is_readable = !is_short || self.is_ending;
                    return Ok(count);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.is_readable = false,
                Err(error) => return Err(error),
            }
            return Ok(0);
        }
    }

    /// Sends until the socket is full. Returns whether everything is sent; if not, an event follows
    /// when there is free space.
    ///
    /// # Errors
    /// The connection has failed.
    pub fn write(&mut self) -> io::Result<bool> {
        while self.written < self.out.len() {
            let rest = IoSlice::new(&self.out[self.written..]);
            match self.stream.write(&[rest]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.compact();
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
        }
        self.out.clear();
        self.written = 0;
        match self.stream.flush() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
            flushed => flushed.map(|()| true),
        }
    }

    /// Removes sent bytes although others remain: a client that always lags a little never empties
    /// the buffer.
    fn compact(&mut self) {
        if self.written >= COMPACT_BYTES && self.written * 2 >= self.out.len() {
            self.out.drain(..self.written);
            self.written = 0;
            if self.out.capacity() > 4 * self.out.len().max(COMPACT_BYTES) {
                self.out.shrink_to(2 * self.out.len());
            }
        }
    }
}
