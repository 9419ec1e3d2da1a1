//! gRPC's messages on a stream of HTTP/2, and the memory that they take. A message follows a byte
//! that says whether it is compressed, and four bytes of length.

use std::future::poll_fn;
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use common::budget::Charge;
use h2::{RecvStream, SendStream};
use prost::bytes::Bytes;
use tokio::time::timeout;

use crate::app::spliced::Spliced;

/// The most that waits in HTTP/2 for the socket, for each stream.
pub(super) const SEND_BUFFER: usize = 32 << 10;
/// How long a client may take to send a request, or to read [`SEND_BUFFER`] bytes.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// The outcome of a call for gRPC itself. A request that Nacos's protocol refuses still has `OK`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Status(u16, pub(super) &'static str);

impl Status {
    pub(super) const OK: Self = Self(0, "");
    pub(super) const RESET: Self = Self(1, "the stream was reset");
    pub(super) const TIMEOUT: Self = Self(4, "the request was not sent in time");
    pub(super) const UNREAD: Self = Self(4, "it does not read");
    pub(super) const SECOND_STREAM: Self = Self(6, "the connection has a stream already");
    pub(super) const TOO_LONG: Self = Self(8, "the message is too long");
    pub(super) const BUSY: Self = Self(8, "too many requests are in flight");
    pub(super) const NO_METHOD: Self = Self(12, "unknown method");
    pub(super) const ENCODING: Self = Self(12, "compressed messages are not supported");
    pub(super) const COMPRESSED: Self = Self(13, "a compressed message has no grpc-encoding");
    pub(super) const NOT_GRPC: Self = Self(13, "the content-type is not application/grpc");
    pub(super) const NOT_POST: Self = Self(13, "the method is not POST");
    pub(super) const INCOMPLETE: Self = Self(13, "the stream ends within a message");
    pub(super) const NOT_ONE: Self = Self(13, "a call takes exactly one message");

    /// The only response to a call that is refused.
    pub(super) fn refusal(self) -> Response<()> {
        let mut head = head();
        *head.status_mut() = match self {
            Self::NOT_GRPC => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Self::NOT_POST => StatusCode::METHOD_NOT_ALLOWED,
            _ => StatusCode::OK,
        };
        let headers = head.headers_mut();
        headers.extend(self.trailers());
        headers.insert("grpc-accept-encoding", HeaderValue::from_static("identity"));
        head
    }

    pub(super) fn trailers(self) -> HeaderMap {
        let mut trailers = HeaderMap::new();
        let name = const { HeaderName::from_static("grpc-status") };
        if self == Self::OK {
            trailers.insert(name, const { HeaderValue::from_static("0") });
        } else {
            trailers.insert(name, self.0.into());
            trailers.insert("grpc-message", HeaderValue::from_static(self.1));
        }
        trailers
    }
}

/// The head of every response.
pub(super) fn head() -> Response<()> {
    let mut head = Response::new(());
    let grpc = const { HeaderValue::from_static("application/grpc") };
    head.headers_mut().insert(header::CONTENT_TYPE, grpc);
    head
}

/// Raises a charge to at least `bytes`.
pub(super) fn grow(charge: &mut Charge, bytes: usize) -> Result<(), Status> {
    charge
        .resize(bytes.max(charge.bytes()))
        .map_err(|_| Status::BUSY)
}

/// Puts messages together from pieces of any size.
#[derive(Debug)]
pub(super) struct Decoder {
    max_bytes: usize,
    /// The five bytes and the message, as far as they have come.
    buffer: Vec<u8>,
}

impl Decoder {
    pub(super) fn new(max_bytes: usize) -> Self {
        let buffer = Vec::new();
        Self { max_bytes, buffer }
    }

    /// Takes bytes from the front of `piece`, until it is empty or a message is complete.
    pub(super) fn feed(&mut self, piece: &mut Bytes) -> Result<Option<Bytes>, Status> {
        // Most messages come in one piece, and need no copy.
        if self.buffer.is_empty()
            && let Some(length) = self.length(piece)?.filter(|it| *it <= piece.len())
        {
            return Ok(Some(piece.split_to(length).slice(5..)));
        }
        self.fill(5, piece);
        let Some(length) = self.length(&self.buffer)? else {
            return Ok(None);
        };
        self.fill(length, piece);
        let is_complete = self.buffer.len() == length;
        Ok(is_complete.then(|| Bytes::from(std::mem::take(&mut self.buffer)).slice(5..)))
    }

    /// The length of the message that begins with these bytes, with its first five.
    fn length(&self, bytes: &[u8]) -> Result<Option<usize>, Status> {
        let Some(&[is_compressed, a, b, c, d]) = bytes.first_chunk() else {
            return Ok(None);
        };
        match u32::from_be_bytes([a, b, c, d]) as usize {
            _ if is_compressed != 0 => Err(Status::COMPRESSED),
            length if length > self.max_bytes => Err(Status::TOO_LONG),
            length => Ok(Some(5 + length)),
        }
    }

    fn fill(&mut self, length: usize, piece: &mut Bytes) {
        let missing = length.saturating_sub(self.buffer.len());
        (self.buffer).extend_from_slice(&piece.split_to(missing.min(piece.len())));
    }
}

#[derive(Debug)]
pub(super) struct Reader {
    body: RecvStream,
    decoder: Decoder,
    rest: Bytes,
}

impl Reader {
    pub(super) fn new(body: RecvStream, max_bytes: usize) -> Self {
        let (decoder, rest) = (Decoder::new(max_bytes), Bytes::new());
        Self {
            body,
            decoder,
            rest,
        }
    }

    /// The next message; `None` at the end of the stream. `memory` grows as bytes come, not by the
    /// length that the client states.
    pub(super) async fn next(
        &mut self,
        mut memory: Option<&mut Charge>,
    ) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(message) = self.decoder.feed(&mut self.rest)? {
                if self.rest.is_empty() {
                    self.rest = Bytes::new(); // It would keep a buffer of the connection alive.
                }
                return Ok(Some(message));
            }
            self.rest = match self.body.data().await {
                Some(piece) => piece.map_err(|_| Status::RESET)?,
                None if self.decoder.buffer.is_empty() => return Ok(None),
                None => return Err(Status::INCOMPLETE),
            };
            if let Some(memory) = &mut memory {
                // The bytes, and what is decoded from them.
                grow(memory, 2 * (self.decoder.buffer.len() + self.rest.len()))?;
            }
            let released = self.body.flow_control().release_capacity(self.rest.len());
            released.map_err(|_| Status::RESET)?;
        }
    }

    /// Waits for the end of a stream that must have no further byte.
    pub(super) async fn expect_end(&mut self) -> Result<(), Status> {
        while self.rest.is_empty() {
            match self.body.data().await {
                Some(piece) => self.rest = piece.map_err(|_| Status::RESET)?,
                None => return Ok(()),
            }
        }
        Err(Status::NOT_ONE)
    }
}

/// Sends a framed message as fast as the client reads it, however long that takes in all.
pub(super) async fn send(stream: &mut SendStream<Bytes>, message: Spliced) -> Result<(), Status> {
    // The last piece would keep all own bytes alive after their charge is returned.
    let is_long = message.own_bytes() > SEND_BUFFER;
    let (before, shared, after) = message.into_parts();
    for mut part in [before.into(), shared, after.into()] {
        while !part.is_empty() {
            let mut piece = part.split_to(part.len().min(SEND_BUFFER));
            if is_long {
                piece = Bytes::copy_from_slice(&piece);
            }
            let sent = timeout(TRANSFER_TIMEOUT, send_piece(stream, piece)).await;
            sent.unwrap_or(Err(Status::UNREAD))?;
        }
    }
    Ok(())
}

async fn send_piece(stream: &mut SendStream<Bytes>, mut piece: Bytes) -> Result<(), Status> {
    while !piece.is_empty() {
        stream.reserve_capacity(piece.len());
        while stream.capacity() == 0 {
            let granted = poll_fn(|context| stream.poll_capacity(context)).await;
            granted.and_then(Result::ok).ok_or(Status::RESET)?;
        }
        let granted = piece.split_to(stream.capacity().min(piece.len()));
        stream
            .send_data(granted, false)
            .map_err(|_| Status::RESET)?;
    }
    Ok(())
}
