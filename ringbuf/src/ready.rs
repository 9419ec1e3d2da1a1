//! The ready set: tells a thread with many readers which of them have been woken.
//!
//! A thread that serves many readers must not look at all of them to find those with work. So each
//! reader has a number, and its [`Waker`] marks that number before it wakes the thread. The thread
//! takes the marks, and polls only those readers.
//!
//! ```text
//!   thread                                    writer
//!   (1) take the marks                        (1) publish the slot
//!   (2) fence                                 (2) fence
//!   (3) poll the marked readers               (3) mark the reader; if it was marked before, done
//!                                             (4) fence, and wake the thread if it sleeps
//! ```
//!
//! Why no slot is missed: if a writer finds the mark set, the thread has not taken it yet. By the
//! order of the two fences the thread then sees the slot when it polls. And the writer that has set
//! the mark wakes the thread.

use std::fmt;

use crate::marks::Marks;
use crate::sleeper::{Sleeper, Waker};
use crate::sync::Arc;

/// The readers of a thread that were woken since the last [`ReadySet::take`].
pub struct ReadySet {
    marks: Arc<Marks>,
}

impl ReadySet {
    /// Creates a set for the readers `0 .. readers`.
    pub fn new(readers: usize) -> Self {
        Self {
            marks: Arc::new(Marks::new(readers)),
        }
    }

    /// A handle that marks `reader`, and wakes the thread that it belongs to.
    ///
    /// # Panics
    /// If there is no such reader.
    pub fn waker(&self, reader: usize, sleeper: &Sleeper) -> Waker {
        let first = sleeper.waker_with(Some(Arc::clone(&self.marks)));
        first.of_reader(reader)
    }

    /// Whether no reader is marked. Part of the last check before the thread sleeps.
    pub fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Removes the mark of one reader, which is polled next.
    pub fn unmark(&mut self, reader: usize) {
        self.marks.unmark(reader);
    }

    /// Removes all marks, and passes the number of each marked reader to `each`, in ascending
    /// order. Poll the readers after this call, not in `each`.
    pub fn take(&mut self, each: impl FnMut(usize)) {
        self.marks.take(each);
    }
}

impl fmt::Debug for ReadySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReadySet ")?;
        f.debug_set().entries(self.marks.marked()).finish()
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn marked_readers_are_taken_once_and_in_order() {
        let sleeper = Sleeper::new(|| ());
        let mut ready = ReadySet::new(10_000);
        for reader in [9_999, 0, 63, 64, 4_096, 64] {
            ready.waker(reader, &sleeper).wake();
        }
        assert_eq!(format!("{ready:?}"), "ReadySet {0, 63, 64, 4096, 9999}");
        assert!(!ready.is_empty());
        let mut taken = Vec::new();
        ready.take(|reader| taken.push(reader));
        assert_eq!(taken, [0, 63, 64, 4_096, 9_999]);
        assert!(ready.is_empty());
        ready.take(|reader| panic!("{reader} was taken before"));
        ready.waker(3, &sleeper).of_reader(5).wake();
        ready.take(|reader| assert_eq!(reader, 5));
        for reader in [6, 7] {
            ready.waker(reader, &sleeper).wake();
        }
        ready.unmark(6);
        ready.take(|reader| assert_eq!(reader, 7));
    }

    #[test]
    fn a_mark_notifies_a_sleeper_once() {
        let sleeper = Sleeper::new(|| ());
        let ready = ReadySet::new(2);
        let wakers = [0, 1].map(|reader| ready.waker(reader, &sleeper));
        assert!(sleeper.sleep(
            || !ready.is_empty(),
            || {
                for _ in 0..3 {
                    wakers.iter().for_each(Waker::wake);
                }
            }
        ));
        assert_eq!(wakers[0].notifications(), 1);
        assert!(
            !sleeper.sleep(|| !ready.is_empty(), || panic!("readers are marked")),
            "a mark that was not taken prevents the next sleep"
        );
    }

    #[test]
    #[should_panic(expected = "reader 64 of 64")]
    fn a_reader_needs_a_number_of_its_own() {
        ReadySet::new(3).waker(64, &Sleeper::new(|| ()));
    }
}
