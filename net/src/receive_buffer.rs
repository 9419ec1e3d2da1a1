//! The receive buffer of one connection: bytes received and not consumed yet.
//!
//! ```text
//!  0        start                 end              len
//!  ├─consumed┼──frame──┼──frame──┼──part──┼──spare──┤
//! ```
//!
//! Invariants: `start <= end <= len`. After [`ReceiveBuffer::spare`], the frame that begins at
//! `start` has space for at least one more byte. The buffer never exceeds `max_frame_bytes`, and
//! grows only for a frame whose length was checked.

use crate::frame::{Decoded, Frame, FrameError, HEADER_BYTES, decode};

/// Moving a partial frame to the front costs a copy. Up to this size the copy is always worth the
/// larger space to read into.
const CHEAP_COPY: usize = 4 << 10;

#[derive(Debug)]
pub(crate) struct ReceiveBuffer {
    bytes: Box<[u8]>,
    start: usize,
    end: usize,
    /// Known minimum length of the frame at `start`.
    need: usize,
    /// Capacity unless a frame needs more.
    usual_bytes: usize,
    max_frame_bytes: usize,
}

impl ReceiveBuffer {
    pub(crate) fn new(usual_bytes: usize, max_frame_bytes: usize) -> Self {
        assert!(
            usual_bytes >= HEADER_BYTES,
            "a buffer of {usual_bytes} bytes is too small for a frame header"
        );
        Self {
            bytes: vec![0; usual_bytes].into(),
            start: 0,
            end: 0,
            need: HEADER_BYTES,
            usual_bytes,
            max_frame_bytes,
        }
    }

    /// The bytes that were received and not consumed.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.end - self.start
    }

    /// Changes the limits. Received bytes are kept.
    pub(crate) fn resize(&mut self, usual_bytes: usize, max_frame_bytes: usize) {
        self.usual_bytes = usual_bytes;
        self.max_frame_bytes = max_frame_bytes;
        self.reallocate(usual_bytes.max(self.end - self.start));
    }

    /// The space for the next received bytes. Never empty.
    pub(crate) fn spare(&mut self) -> &mut [u8] {
        let kept = self.end - self.start;
        assert!(
            kept < self.need,
            "a complete frame was not consumed: {kept} bytes received, {} needed",
            self.need
        );
        if self.need > self.bytes.len() {
            self.reallocate(
                self.need
                    .next_power_of_two()
                    .min(self.max_frame_bytes)
                    .max(self.need),
            );
        } else if self.start + self.need > self.bytes.len()
            || (kept <= CHEAP_COPY && self.bytes.len() - self.end < self.bytes.len() / 2)
        {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, kept);
        }
        &mut self.bytes[self.end..]
    }

    /// Marks the first `count` bytes of the spare space as received.
    pub(crate) fn received(&mut self, count: usize) {
        assert!(
            self.end + count <= self.bytes.len(),
            "{count} bytes at {} of {}",
            self.end,
            self.bytes.len()
        );
        self.end += count;
    }

    /// Whether the received bytes begin with these.
    pub(crate) fn starts_with(&self, bytes: &[u8]) -> bool {
        self.bytes[self.start..self.end].starts_with(bytes)
    }

    /// The first frame, if it is complete. It stays in the buffer until it is consumed.
    pub(crate) fn peek(&mut self) -> Result<Option<(Frame<'_>, usize)>, FrameError> {
        if self.end - self.start < self.need {
            return Ok(None);
        }
        match decode(&self.bytes[self.start..self.end], self.max_frame_bytes)? {
            Decoded::Partial { need } => {
                self.need = need;
                Ok(None)
            }
            Decoded::Whole { frame, bytes } => {
                self.need = bytes;
                Ok(Some((frame, bytes)))
            }
        }
    }

    /// Removes the first frame, which is `count` bytes long.
    pub(crate) fn consume(&mut self, count: usize) {
        assert!(
            count == self.need,
            "{count} bytes consumed of a frame of {}",
            self.need
        );
        self.start += count;
        self.need = HEADER_BYTES;
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
    }

    /// Whether the buffer has grown for a long frame and no longer needs the space.
    pub(crate) fn is_grown(&self) -> bool {
        self.bytes.len() > self.usual_bytes && self.need <= self.usual_bytes
    }

    /// Returns to the usual capacity, unless the space is still in use.
    pub(crate) fn shrink(&mut self) {
        if self.is_grown() && self.end - self.start <= self.usual_bytes {
            self.reallocate(self.usual_bytes);
        }
    }

    /// Number of bytes received and not consumed.
    pub(crate) fn kept(&self) -> usize {
        self.end - self.start
    }

    /// Capacity in bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.bytes.len()
    }

    fn reallocate(&mut self, capacity: usize) {
        let kept = self.end - self.start;
        let mut bytes = vec![0; capacity].into_boxed_slice();
        bytes[..kept].copy_from_slice(&self.bytes[self.start..self.end]);
        self.bytes = bytes;
        (self.start, self.end) = (0, kept);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::frame::{Label, header};

    const LIMIT: usize = 1 << 16;

    fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
        let head = [kind; 5];
        let header = header(Label { group: 1, kind }, &head, body.len(), None);
        [&header[..], &head, body].concat()
    }

    /// Receives `bytes` in pieces of at most `most` bytes. Returns the kind and body of each frame.
    fn feed(buffer: &mut ReceiveBuffer, mut bytes: &[u8], most: usize) -> Vec<(u8, Vec<u8>)> {
        let mut seen = Vec::new();
        while !bytes.is_empty() {
            let spare = buffer.spare();
            let count = spare.len().min(most).min(bytes.len());
            spare[..count].copy_from_slice(&bytes[..count]);
            buffer.received(count);
            bytes = &bytes[count..];
            while let Some((frame, length)) = buffer.peek().expect("well formed") {
                seen.push((frame.label.kind, frame.body.to_vec()));
                buffer.consume(length);
            }
        }
        seen
    }

    #[test]
    fn every_split_into_two_reads_yields_the_same_frames() {
        let bodies: [&[u8]; 3] = [b"", b"some body", &[7; 90]];
        let stream: Vec<u8> = bodies
            .iter()
            .enumerate()
            .flat_map(|(kind, body)| frame(kind as u8, body))
            .collect();
        let whole: Vec<(u8, Vec<u8>)> = bodies
            .iter()
            .enumerate()
            .map(|(kind, body)| (kind as u8, body.to_vec()))
            .collect();
        for cut in 0..=stream.len() {
            let mut buffer = ReceiveBuffer::new(64, LIMIT);
            let mut seen = feed(&mut buffer, &stream[..cut], usize::MAX);
            seen.extend(feed(&mut buffer, &stream[cut..], usize::MAX));
            assert_eq!(seen, whole, "cut at {cut}");
        }
    }

    #[test]
    fn pieces_of_any_size_and_buffers_of_any_size_give_the_same_frames() {
        let bodies: Vec<Vec<u8>> = (0..40u8)
            .map(|i| vec![i; usize::from(i) * 37 % 300])
            .collect();
        let stream: Vec<u8> = bodies
            .iter()
            .enumerate()
            .flat_map(|(i, b)| frame(i as u8, b))
            .collect();
        let whole: Vec<(u8, Vec<u8>)> = bodies
            .iter()
            .enumerate()
            .map(|(i, b)| (i as u8, b.clone()))
            .collect();
        for usual in [16, 17, 100, 333, 5000] {
            for most in [1, 2, 3, 7, 16, 64, 1000] {
                let mut buffer = ReceiveBuffer::new(usual, LIMIT);
                assert_eq!(
                    feed(&mut buffer, &stream, most),
                    whole,
                    "buffer {usual}, pieces {most}"
                );
            }
        }
    }

    #[test]
    fn it_grows_for_a_long_frame_and_shrinks_afterwards() {
        let mut buffer = ReceiveBuffer::new(256, LIMIT);
        let long = frame(1, &[1; 50_000]);
        assert_eq!(feed(&mut buffer, &long[..40_000], 1000).len(), 0);
        buffer.shrink();
        assert!(
            buffer.capacity() >= long.len(),
            "in use: {}",
            buffer.capacity()
        );
        assert_eq!(feed(&mut buffer, &long[40_000..], 1000).len(), 1);
        assert!(buffer.capacity() <= LIMIT && buffer.is_grown());
        let begun = frame(2, &[2; 100]);
        assert_eq!(feed(&mut buffer, &begun[..30], 30).len(), 0);
        buffer.shrink();
        assert_eq!(buffer.capacity(), 256);
        assert_eq!(feed(&mut buffer, &begun[30..], 1000), [(2, vec![2; 100])]);
    }

    #[test]
    fn a_length_over_the_limit_does_not_grow_the_buffer() {
        let mut buffer = ReceiveBuffer::new(256, LIMIT);
        let long = frame(1, &vec![1; LIMIT]);
        let spare = buffer.spare();
        spare[..16].copy_from_slice(&long[..16]);
        buffer.received(16);
        assert_matches!(buffer.peek(), Err(FrameError::TooLarge { .. }));
        assert_eq!(buffer.capacity(), 256);
    }
}
