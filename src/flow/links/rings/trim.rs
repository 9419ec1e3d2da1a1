//! Shrinks the buffers of a ring's slots, which have grown to the largest contents that each of
//! them ever had.
//!
//! Only the writer can reach the buffers of free slots, by sending them. So once no large contents
//! were sent for a while, it shrinks the buffer of every slot that it sends, for one lap of the
//! ring; in a ring without traffic it sends slots without contents to do so. As long as large
//! contents are sent now and then no buffer shrinks: a steady load of large batches allocates
//! nothing.

use std::num::NonZeroU64;

/// Capacity that a buffer keeps.
pub(crate) const KEEP_BYTES: usize = 64 << 10;
/// How long no larger contents were sent before the buffers shrink.
const QUIET_US: u64 = 1_000_000;

/// The buffers of one ring.
#[derive(Debug, Default)]
pub(crate) struct Trim {
    /// Large contents were sent since the last tick.
    is_large: bool,
    /// The end of the quiet period after the last large contents, unless the buffers shrink
    /// already.
    quiet_us: Option<NonZeroU64>,
    /// Slots that are to be sent before all buffers are small.
    left: u32,
}

impl Trim {
    /// Whether a tick would do nothing.
    pub(crate) fn is_idle(&self) -> bool {
        !self.is_large && self.quiet_us.is_none() && self.left == 0
    }

    /// Whether buffers are being shrunk.
    pub(crate) fn is_trimming(&self) -> bool {
        self.left > 0
    }

    /// How many slots are to be sent before all buffers are small.
    pub(crate) fn left(&self) -> usize {
        self.left as usize
    }

    /// When a tick begins to shrink the buffers, unless larger contents are sent before.
    pub(crate) fn due_us(&self) -> u64 {
        self.quiet_us.map_or(u64::MAX, |at| at.get())
    }

    /// Called once per turn, with the number of slots that the ring has. Returns how many to send
    /// without contents, as far as they are free.
    pub(crate) fn tick(&mut self, now_us: u64, slots: usize) -> usize {
        if std::mem::take(&mut self.is_large) {
            self.quiet_us = NonZeroU64::new(now_us + QUIET_US);
        }
        if now_us >= self.due_us() {
            self.quiet_us = None;
            self.left = slots as u32;
        }
        self.left()
    }

    /// Called with the buffer of each slot before it is sent.
    pub(crate) fn sends(&mut self, buffer: &mut Vec<u8>) {
        if is_large(buffer) {
            self.is_large = true;
            // The other slots keep their buffers until the next quiet period.
            self.left = 0;
        } else if self.left > 0 {
            self.left -= 1;
            shrink(buffer);
        }
    }
}

/// Whether these contents make a buffer grow that has to shrink later.
pub(crate) fn is_large(contents: &[u8]) -> bool {
    contents.len() > KEEP_BYTES
}

/// Frees the capacity of a small or empty buffer beyond [`KEEP_BYTES`].
pub(crate) fn shrink(buffer: &mut Vec<u8>) {
    if buffer.capacity() > KEEP_BYTES {
        buffer.shrink_to(KEEP_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_shrink_after_a_quiet_period_and_not_before() {
        let mut trim = Trim::default();
        let mut slots = [Vec::new(), Vec::new()];
        for (slot, now_us) in slots.iter_mut().zip([5, QUIET_US]) {
            slot.resize(KEEP_BYTES + 1, 0);
            trim.sends(slot);
            assert_eq!(trim.tick(now_us, 2), 0);
            slot.clear();
        }
        assert!(!trim.is_idle());
        assert_eq!(trim.tick(2 * QUIET_US - 1, 2), 0);
        trim.sends(&mut slots[0]);
        assert!(slots[0].capacity() > KEEP_BYTES, "not yet");
        assert_eq!(trim.tick(2 * QUIET_US, 2), 2);
        for (slot, left) in slots.iter_mut().zip([1, 0]) {
            trim.sends(slot);
            assert!(slot.capacity() <= KEEP_BYTES);
            assert_eq!(trim.tick(2 * QUIET_US + 1, 2), left);
        }
        assert!(trim.is_idle());
    }

    #[test]
    fn large_contents_postpone_shrinking() {
        let mut trim = Trim::default();
        let mut large = vec![0; KEEP_BYTES + 1];
        trim.sends(&mut large);
        trim.tick(0, 4);
        assert_eq!(trim.tick(QUIET_US, 4), 4);
        trim.sends(&mut large);
        assert_eq!(trim.tick(QUIET_US + 1, 4), 0);
        assert_eq!(trim.tick(2 * QUIET_US + 1, 4), 4);
    }
}
