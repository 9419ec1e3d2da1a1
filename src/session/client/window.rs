//! The *window* of a shared session hands out its sequence numbers, without a lock.
//!
//! ```text
//!   … finished │ in flight, or finished out of order │ free │ beyond the window …
//!         acked_below                               next    acked_below + len
//! ```
//!
//! The window advances only when its oldest number is finished. For example, `len` is 3, and
//! numbers 5, 6 and 7 are in flight. Finishing 6 and 7 frees nothing. Once 5 is finished too,
//! `acked_below` becomes 8, and 8, 9 and 10 are free. The reason is that the session table keeps
//! the answers to only `len` numbers from `acked_below` on, and command 5 may still need its
//! answer.
//!
//! Invariants: `acked_below <= next <= acked_below + len`. Both numbers only rise. Each number is
//! handed out once, and finished once.

use ringbuf::Line;

use crate::util::sync::{AtomicU64, Ordering, fence};

pub(crate) struct Window {
    /// The number that the next command gets.
    next: Line<AtomicU64>,
    /// The oldest number that is not finished.
    acked_below: Line<AtomicU64>,
    /// At `sequence % finished.len()`: the highest finished number with that remainder. The length
    /// is a power of two, and at least `len`.
    finished: Box<[AtomicU64]>,
    len: u64,
}

impl Window {
    /// Returns a window of `len` numbers, which begins with 1.
    pub(crate) fn new(len: usize) -> Self {
        assert_ne!(len, 0, "a window has at least one number");
        let places = 0..len.next_power_of_two();
        Self {
            next: Line(AtomicU64::new(1)),
            acked_below: Line(AtomicU64::new(1)),
            finished: places.map(|_| AtomicU64::new(0)).collect(),
            len: len as u64,
        }
    }

    /// All numbers below this one are finished.
    pub(crate) fn acked_below(&self) -> u64 {
        self.acked_below.0.load(Ordering::SeqCst)
    }

    /// The number that the next command gets.
    pub(crate) fn next(&self) -> u64 {
        self.next.0.load(Ordering::SeqCst)
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    /// Takes `count` consecutive numbers and returns the first, unless fewer are free.
    #[inline]
    pub(crate) fn take(&self, count: u64) -> Option<u64> {
        let (next, order) = (&self.next.0, Ordering::SeqCst);
        let mut first = self.next();
        while first + count <= self.acked_below() + self.len {
            match next.compare_exchange(first, first + count, order, order) {
                Ok(_) => return Some(first),
                Err(now) => first = now,
            }
        }
        None
    }

    /// Marks a number as finished. [`advance`](Self::advance) has to follow.
    #[inline]
    pub(crate) fn finish(&self, sequence: u64) {
        let place = self.place(sequence);
        debug_assert!(
            place.load(Ordering::Relaxed) < sequence && sequence < self.next(),
            "number {sequence} is not in flight"
        );
        place.store(sequence, Ordering::Release);
    }

    /// Moves `acked_below` past the finished numbers. Returns whether numbers have become free.
    pub(crate) fn advance(&self) -> bool {
        // Thread A finishes number 5 while thread B finishes number 6. If neither saw the other's
        // mark, `acked_below` would stop at 6.
        fence(Ordering::SeqCst);
        let oldest = self.acked_below();
        let is_in_flight = |&number: &u64| self.place(number).load(Ordering::Acquire) < number;
        let end = (oldest..u64::MAX).find(is_in_flight).unwrap_or(oldest);
        end > oldest && self.acked_below.0.fetch_max(end, Ordering::SeqCst) < end
    }

    #[inline]
    fn place(&self, sequence: u64) -> &AtomicU64 {
        &self.finished[sequence as usize & (self.finished.len() - 1)]
    }
}

#[cfg(not(loom))]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_number_holds_the_window() {
        let window = Window::new(3);
        assert_eq!(
            [1, 3, 2].map(|it| window.take(it)),
            [Some(1), None, Some(2)]
        );
        window.finish(2);
        window.finish(3);
        assert!(!window.advance() && window.take(1).is_none());
        window.finish(1);
        assert!(window.advance());
        assert_eq!((window.acked_below(), window.take(3)), (4, Some(4)));
    }
}
