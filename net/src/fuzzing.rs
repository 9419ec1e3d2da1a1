//! Access to frames and the handshake for the fuzz targets in `fuzz/targets`. Not a public
//! interface.

use crate::frame::{Decoded, Frame, FrameError, Label, decode, header};
use crate::hello::{CLIENT_HELLO, HELLO, Hello, Refusal};
use crate::receive_buffer::ReceiveBuffer;

/// A frame that owns its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnedFrame {
    /// The group.
    pub group: u32,
    /// The kind.
    pub kind: u8,
    /// The head.
    pub head: Vec<u8>,
    /// The body.
    pub body: Vec<u8>,
}

impl OwnedFrame {
    fn of(frame: &Frame<'_>) -> Self {
        Self {
            group: frame.label.group,
            kind: frame.label.kind,
            head: frame.head.to_vec(),
            body: frame.body.to_vec(),
        }
    }

    fn label(&self) -> Label {
        Label {
            group: self.group,
            kind: self.kind,
        }
    }

    /// Encodes the frame as it is sent.
    pub fn encode(&self, covers_body: bool) -> Vec<u8> {
        let covered = covers_body.then_some(&*self.body);
        let header = header(self.label(), &self.head, self.body.len(), covered);
        [&header[..], &self.head, &self.body].concat()
    }

    /// Decodes the frame as a hello, of a node or a client, or as a refusal, and encodes that
    /// again. `None` if it is neither.
    pub fn handshake_head(&self) -> Option<Vec<u8>> {
        let frame = Frame {
            label: self.label(),
            head: &self.head,
            body: &self.body,
        };
        let hello = Hello::decode(&frame, HELLO).or_else(|| Hello::decode(&frame, CLIENT_HELLO));
        let hello = hello.map(|hello| hello.encode());
        hello.or_else(|| Refusal::decode(&frame).map(|refusal| refusal.encode().to_vec()))
    }
}

/// Decodes all complete frames in `bytes`, up to the first error. It keeps no state between frames,
/// and serves as the reference for [`Stream`].
pub fn decode_all(
    mut bytes: &[u8],
    max_frame_bytes: usize,
) -> (Vec<OwnedFrame>, Result<(), FrameError>) {
    let mut frames = Vec::new();
    loop {
        match decode(bytes, max_frame_bytes) {
            Ok(Decoded::Partial { .. }) => return (frames, Ok(())),
            Ok(Decoded::Whole { frame, bytes: len }) => {
                frames.push(OwnedFrame::of(&frame));
                bytes = &bytes[len..];
            }
            Err(error) => return (frames, Err(error)),
        }
    }
}

/// The receive buffer of a connection.
#[derive(Debug)]
pub struct Stream(ReceiveBuffer);

impl Stream {
    /// Creates a buffer with these limits, which are those of [`Config`](crate::Config).
    pub fn new(read_buffer_bytes: usize, max_frame_bytes: usize) -> Self {
        Self(ReceiveBuffer::new(read_buffer_bytes, max_frame_bytes))
    }

    /// Capacity of the buffer in bytes.
    pub fn capacity(&self) -> usize {
        self.0.capacity()
    }

    /// Receives `bytes` as from a socket, in pieces that fit the buffer, and appends complete
    /// frames to `frames`.
    ///
    /// # Errors
    /// If the bytes after the last frame are invalid. The stream is unusable then.
    pub fn receive(
        &mut self,
        mut bytes: &[u8],
        frames: &mut Vec<OwnedFrame>,
    ) -> Result<(), FrameError> {
        while !bytes.is_empty() {
            let spare = self.0.spare();
            let count = spare.len().min(bytes.len());
            spare[..count].copy_from_slice(&bytes[..count]);
            self.0.received(count);
            bytes = &bytes[count..];
            while let Some((frame, len)) = self.0.peek()? {
                frames.push(OwnedFrame::of(&frame));
                self.0.consume(len);
            }
            self.0.shrink();
        }
        Ok(())
    }
}
