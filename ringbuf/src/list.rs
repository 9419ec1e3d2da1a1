//! A list of numbered items with many writers and one reader, which takes all of them at once.
//!
//! It replaces a ring where each item has a slot of its own elsewhere, with space for a link.
//! Adding an item costs one compare-and-swap, the list is never full, and only the first item of a
//! batch wakes the reader. So no writer has to hold items back in order to send them cheaply.
//!
//! ```text
//!   newest ─▶ 7 ─▶ 3 ─▶ 9 ─▶ none        take() turns the links around:  9 ─▶ 3 ─▶ 7 ─▶ none
//! ```
//!
//! Invariant: an item is in the list at most once, and from [`List::push`] until the reader has
//! read its link nothing else writes that link. Items are never removed one by one, so the ABA
//! problem of such stacks does not arise.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};

use crossbeam_utils::CachePadded;

use crate::sleeper::Waker;
use crate::sync::AtomicU32;

const NONE: u32 = u32::MAX;
const CLOSED: u32 = u32::MAX - 1;

/// The link of an item of a [`List`].
#[derive(Debug)]
pub struct Link(AtomicU32);

impl Default for Link {
    fn default() -> Self {
        Self(AtomicU32::new(NONE))
    }
}

impl Link {
    /// The item that follows in a batch that was taken. Read it before the item can be pushed
    /// again.
    #[inline]
    pub fn next(&self) -> Option<u32> {
        Some(self.0.load(Relaxed)).filter(|item| *item != NONE)
    }
}

/// A list of items, which are numbers below `u32::MAX - 1`. The caller keeps a [`Link`] for each.
#[derive(Debug)]
pub struct List {
    /// The item that was pushed last, `NONE` or `CLOSED`.
    newest: CachePadded<AtomicU32>,
    reader: Waker,
}

impl List {
    /// An empty list, which wakes `reader` when it gets an item.
    pub fn new(reader: Waker) -> Self {
        let newest = CachePadded::new(AtomicU32::new(NONE));
        Self { newest, reader }
    }

    /// Adds an item with its link. False if the list is closed.
    #[inline]
    #[must_use]
    pub fn push(&self, item: u32, link: &Link) -> bool {
        debug_assert!(item < CLOSED, "item {item}");
        let mut before = self.newest.load(Relaxed);
        loop {
            if before == CLOSED {
                return false;
            }
            link.0.store(before, Relaxed);
            match self
                .newest
                .compare_exchange_weak(before, item, Release, Relaxed)
            {
                Ok(_) => break,
                Err(now) => before = now,
            }
        }
        // Otherwise the writer of the oldest item wakes the reader, which takes this item with that
        // one.
        if before == NONE {
            self.reader.wake();
        }
        true
    }

    /// Whether no item is waiting. A concurrent push may or may not be seen, unless the reader has
    /// announced its sleep.
    pub fn is_empty(&self) -> bool {
        self.newest.load(Relaxed) >= CLOSED
    }

    /// Takes all items, and returns the oldest. [`Link::next`] leads to the others, in the order in
    /// which they were pushed.
    #[inline]
    pub fn take<'a>(&self, link_of: impl Fn(u32) -> &'a Link) -> Option<u32> {
        if self.is_empty() {
            None
        } else {
            self.replace(NONE, link_of)
        }
    }

    /// Takes all items like [`take`](Self::take), and refuses further ones. For the reader.
    pub fn close<'a>(&self, link_of: impl Fn(u32) -> &'a Link) -> Option<u32> {
        self.replace(CLOSED, link_of)
    }

    /// Lets a closed list take items again, for its next reader.
    pub fn reopen(&self) {
        let _ = self.newest.compare_exchange(CLOSED, NONE, Relaxed, Relaxed);
    }

    #[inline]
    fn replace<'a>(&self, by: u32, link_of: impl Fn(u32) -> &'a Link) -> Option<u32> {
        let (mut item, mut later) = (self.newest.swap(by, Acquire), NONE);
        while item < CLOSED {
            let link = &link_of(item).0;
            let earlier = link.load(Relaxed);
            link.store(later, Relaxed);
            (item, later) = (earlier, item);
        }
        Some(later).filter(|oldest| *oldest != NONE)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::iter::successors;

    use super::*;
    use crate::Sleeper;

    #[test]
    fn items_arrive_in_order_and_only_the_first_of_a_batch_wakes_the_reader() {
        let sleeper = Sleeper::new(|| ());
        let (list, links) = (List::new(sleeper.waker()), <[Link; 8]>::default());
        let link = |item| &links[item as usize];
        let batch = |oldest| successors(oldest, |item| link(*item).next()).collect::<Vec<_>>();
        for round in 1..=2 {
            for item in [7, 0, 3] {
                sleeper.announce();
                assert!(list.push(item, link(item)));
            }
            assert_eq!(sleeper.waker().notifications(), round);
            assert_eq!(batch(list.take(link)), [7, 0, 3]);
            assert_eq!((list.is_empty(), list.take(link)), (true, None));
        }
        assert!(list.push(1, link(1)));
        assert_eq!(batch(list.close(link)), [1]);
        assert_eq!((list.take(link), list.push(2, link(2))), (None, false));
        list.reopen();
        assert!(list.push(2, link(2)));
        assert_eq!(batch(list.take(link)), [2]);
    }
}
