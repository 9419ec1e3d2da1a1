//! The frames that a channel has yet to write. They are encoded in place, and leave with one write.

use crate::frame::{HEADER_BYTES, Label, header};

/// A frame with so many bytes takes no further records.
const FULL_BYTES: usize = 32 << 10;

/// The frames that a channel has yet to write.
#[derive(Debug, Default)]
pub struct Outbox {
    bytes: Vec<u8>,
    /// The number of bytes already written.
    sent: usize,
    /// The start and the kind of the last frame, while it lacks its header.
    open: Option<(usize, u8)>,
    pub(super) version: u16,
    /// The stream of the last frame, and of the next ones.
    stream: u32,
}

impl Outbox {
    /// An outbox without a socket, whose frames another one [takes](Outbox::take_from).
    pub fn of_stream(stream: u32) -> Self {
        Self {
            stream,
            ..Self::default()
        }
    }

    /// Chooses the stream of the next frames. It is 0 at first.
    #[inline]
    pub fn on(&mut self, stream: u32) -> &mut Self {
        if self.stream != stream {
            self.seal();
            self.stream = stream;
        }
        self
    }

    /// Moves the frames of `other` behind its own.
    pub fn take_from(&mut self, other: &mut Self) {
        self.seal();
        self.bytes.extend_from_slice(other.unsent());
        other.sent(other.unsent_bytes());
    }

    /// The version of the messages in both directions; 0 during the handshake.
    pub fn version(&self) -> u16 {
        self.version
    }

    /// Begins a frame. The caller appends its body.
    pub fn frame(&mut self, kind: u8) -> &mut Vec<u8> {
        self.seal();
        self.open = Some((self.bytes.len(), kind));
        self.bytes.extend_from_slice(&[0; HEADER_BYTES]);
        &mut self.bytes
    }

    /// Continues the last frame if it has this kind and space, and begins one otherwise. The caller
    /// appends a record.
    #[inline]
    pub fn record(&mut self, kind: u8) -> &mut Vec<u8> {
        match self.open {
            Some((start, open)) if open == kind && self.bytes.len() - start < FULL_BYTES => {
                &mut self.bytes
            }
            _ => self.frame(kind),
        }
    }

    /// The number of bytes that are not written yet.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.bytes.len() - self.sent
    }

    /// Adds a frame of the handshake.
    pub(super) fn push(&mut self, label: Label, head: &[u8]) {
        self.seal();
        self.bytes.extend_from_slice(&header(label, head, 0, None));
        self.bytes.extend_from_slice(head);
    }

    /// The bytes to write.
    pub fn unsent(&mut self) -> &[u8] {
        self.seal();
        &self.bytes[self.sent..]
    }

    /// Drops the first bytes of [`unsent`](Outbox::unsent).
    pub(super) fn sent(&mut self, count: usize) {
        self.sent += count;
        if self.sent >= self.unsent_bytes() {
            self.bytes.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Frees the unused capacity beyond so many bytes.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.bytes.shrink_to(bytes);
    }

    fn seal(&mut self) {
        if let Some((start, kind)) = self.open.take() {
            let (header_bytes, body) = self.bytes[start..].split_at_mut(HEADER_BYTES);
            header_bytes.copy_from_slice(&header(
                Label {
                    group: self.stream,
                    kind,
                },
                &[],
                body.len(),
                Some(body),
            ));
        }
    }
}
