//! The answer to a query while it is written. It takes no more memory than the server has charged
//! for it, and counts its work.
//!
//! Work is counted in bytes: those of the query and of the answer, and a fixed number for each node
//! that is visited.

use std::io;

use crate::protocol::jute::Output;

/// After this much work for one connection, the others have their turn.
pub(crate) const TURN_WORK: usize = 512 << 10;
/// The work for a part of a `multi` or `multiRead`, and for a watch.
pub(crate) const PART_WORK: usize = 256;
/// The work for passing a node in the order of the tree.
pub(crate) const VISIT_WORK: usize = 32;

/// Whether a single request delays other clients noticeably (`common::fairness`). Bytes that are
/// only copied count less, so that reading or writing a node of 1 MiB is not heavy.
pub(crate) fn is_heavy(copied_bytes: usize, other_work: usize) -> bool {
    other_work.saturating_add(copied_bytes / 4) >= TURN_WORK
}

/// The length that an answer may have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnswerCapacity {
    pub(crate) bytes: usize,
    /// The server never has more, so a longer answer is an error. Otherwise its query waits.
    pub(crate) is_limit: bool,
}

impl AnswerCapacity {
    /// For `sync` and the server's own queries.
    pub(crate) const UNLIMITED: Self = Self {
        bytes: usize::MAX,
        is_limit: true,
    };
}

pub(crate) struct Answer<'a> {
    out: &'a mut Vec<u8>,
    begin: usize,
    /// Includes the bytes that were only counted.
    len: usize,
    capacity: AnswerCapacity,
    /// Bytes are only counted.
    pub(crate) is_measuring: bool,
    /// The work apart from the length.
    pub(crate) work: usize,
    /// A limit has refused a watch, so the connection has to be closed.
    pub(crate) lacks_watch: bool,
}

impl<'a> Answer<'a> {
    pub(crate) fn new(out: &'a mut Vec<u8>, capacity: AnswerCapacity) -> Self {
        Self {
            begin: out.len(),
            out,
            len: 0,
            capacity,
            is_measuring: false,
            work: 0,
            lacks_watch: false,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether the answer is within its capacity. A query whose answer is not must have no effect.
    pub(crate) fn fits(&self) -> bool {
        self.len <= self.capacity.bytes
    }

    /// Empties an answer that will never fit, to free up capacity for an error. Returns the limit
    /// then.
    pub(crate) fn give_up(&mut self) -> Option<usize> {
        (!self.fits() && self.capacity.is_limit).then(|| {
            self.work += self.len;
            self.truncate(0);
            self.capacity.bytes
        })
    }

    /// Runs `write` to count its bytes, and again to write them if they fit.
    pub(crate) fn measured<E>(
        &mut self,
        mut write: impl FnMut(&mut Self) -> Result<(), E>,
    ) -> Result<(), E> {
        let before = self.len;
        self.is_measuring = true;
        let measured = write(self);
        self.is_measuring = false;
        if self.fits() {
            let len = std::mem::replace(&mut self.len, before) - before;
            measured?;
            // The batch ends with a number, which must not double the buffer.
            self.out.reserve(len + 4);
            write(self)?;
        }
        Ok(())
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.len = len;
        self.out.truncate(self.begin + len);
    }

    /// Replaces a number that was written at this position.
    pub(crate) fn set_int(&mut self, at: usize, value: i32) {
        if let Some(bytes) = self.out.get_mut(self.begin + at..self.begin + at + 4) {
            bytes.copy_from_slice(&value.to_be_bytes());
        }
    }

    /// Writes a list of strings whose number is not known yet.
    pub(crate) fn strings(&mut self, mut items: impl Iterator<Item = impl AsRef<[u8]>>) {
        let (at, mut count) = (self.len, 0);
        self.int(0);
        while self.fits()
            && let Some(item) = items.next()
        {
            self.buffer(Some(item.as_ref()));
            count += 1;
        }
        self.set_int(at, count);
    }
}

impl Output for Answer<'_> {
    fn byte(&mut self, value: u8) {
        self.bytes(&[value]);
    }

    fn bytes(&mut self, value: &[u8]) {
        self.len += value.len();
        if self.fits() && !self.is_measuring {
            self.out.extend_from_slice(value);
        }
    }
}

/// Fails once the answer does not fit.
impl io::Write for Answer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bytes(bytes);
        Ok(if self.fits() { bytes.len() } else { 0 })
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
