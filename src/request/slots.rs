//! The slots of the table of requests. They are made when all others are taken.
//!
//! A slot never moves: slots are made in chunks, each of which doubles their number. A bit for each slot says whether it is free, so
//! one atomic operation takes up to 64 adjacent slots. The search for free slots continues where the last one ended, so that all are used in
//! turn, and the slots of consecutive requests lie side by side.

use std::ops::Index;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use crossbeam_utils::CachePadded;
use ringbuf::Link;

/// Slots that are made for the first request.
const FIRST: usize = 4;

pub(super) const BITS: usize = u64::BITS as usize;

pub(super) struct Slots<T> {
    chunks: Box<[OnceLock<Box<Chunk<T>>>]>,
    /// Slots made so far. Written under the lock of `make`, after their chunk.
    made: AtomicUsize,
    /// Where the next search begins: a hint. It changes with each request, so it has its own cache line, from the first one on.
    next: OnceLock<Box<CachePadded<AtomicUsize>>>,
    make: Mutex<Box<dyn FnMut() -> T + Send>>,
}

struct Chunk<T> {
    /// The number of its first slot.
    first: usize,
    slots: Box<[T]>,
    /// For the list of a completion queue. Apart from the slots, so that following them reads few cache lines.
    links: Box<[Link]>,
    /// A bit for each slot, which is set while it is free.
    free: Box<[AtomicU64]>,
}

/// A slot whose chunk has been found.
pub(super) struct Found<'a, T> {
    pub(super) slot: &'a T,
    chunk: &'a Chunk<T>,
    /// The slot's position in the chunk.
    at: usize,
}

impl<'a, T> Found<'a, T> {
    #[inline]
    pub(super) fn link(&self) -> &'a Link {
        &self.chunk.links[self.at]
    }

    /// The number of the slot.
    #[inline]
    pub(super) fn number(&self) -> usize {
        self.chunk.first + self.at
    }

    /// The `count` slots that were taken together, of which this one is the last.
    #[inline]
    pub(super) fn span(&self, count: usize) -> &'a [T] {
        &self.chunk.slots[self.at + 1 - count..self.at + 1]
    }

    #[inline]
    pub(super) fn free(&self) {
        self.free_in_span(1, 1);
    }

    /// Frees those slots of [`span`](Self::span) whose bit is set in `which`.
    #[inline]
    pub(super) fn free_in_span(&self, count: usize, which: u64) {
        let bits = which << ((self.at + 1 - count) % BITS);
        let before = self.chunk.free[self.at / BITS].fetch_or(bits, Ordering::Release);
        assert!(before & bits == 0, "a slot was freed twice");
    }
}

/// The number of the chunk that has a slot.
#[inline]
fn chunk_of(slot: usize) -> usize {
    ((slot | (FIRST - 1)).ilog2() + 1 - FIRST.ilog2()) as usize
}

/// The lowest `count` bits, at least one.
#[inline]
pub(super) fn low_bits(count: usize) -> u64 {
    u64::MAX >> BITS.saturating_sub(count)
}

impl<T> Slots<T> {
    /// At most `capacity` slots, which is a power of two, and not less than [`FIRST`].
    pub(super) fn new(capacity: usize, make: impl FnMut() -> T + Send + 'static) -> Self {
        let chunks = 0..=chunk_of(capacity - 1);
        Self {
            chunks: chunks.map(|_| OnceLock::new()).collect(),
            made: AtomicUsize::new(0),
            next: OnceLock::new(),
            make: Mutex::new(Box::new(make)),
        }
    }

    /// Takes adjacent slots: at least one, and at most `most`. Returns the last of them, and their count.
    #[inline]
    pub(super) fn take(&self, most: usize) -> Option<(Found<'_, T>, usize)> {
        let mut is_last_search = false;
        loop {
            let made = self.made.load(Ordering::Acquire);
            let taken = self.take_free(made, most);
            if taken.is_some() || is_last_search {
                return taken;
            }
            // A search misses a slot that is freed behind it, so a full table gets a second one.
            is_last_search = made == self.capacity();
            if !is_last_search {
                self.add_chunk(made);
            }
        }
    }

    /// Searches the first `made` slots once.
    #[inline]
    fn take_free(&self, made: usize, most: usize) -> Option<(Found<'_, T>, usize)> {
        let hint = self.next();
        let (mut next, mut passed) = (hint.load(Ordering::Relaxed), 0);
        while passed < made {
            if next >= made {
                next = 0;
            }
            let Found { chunk, at, .. } = self.find(next).expect("it was made");
            let (word, base) = (&chunk.free[at / BITS], at - at % BITS);
            let free = word.load(Ordering::Relaxed);
            let ahead = free & u64::MAX << (at % BITS);
            if ahead == 0 {
                let later = chunk.free[at / BITS + 1..].iter();
                let in_use = later.take_while(|word| word.load(Ordering::Relaxed) == 0);
                let step = (base + (1 + in_use.count()) * BITS).min(chunk.slots.len()) - at;
                (next, passed) = (next + step, passed + step);
                continue;
            }
            let first = ahead.trailing_zeros() as usize;
            let count = most.min((ahead >> first).trailing_ones() as usize);
            let left = free & !(low_bits(count) << first);
            if word
                .compare_exchange(free, left, Ordering::Acquire, Ordering::Relaxed)
                .is_ok()
            {
                let at = base + first + count - 1;
                hint.store(chunk.first + at + 1, Ordering::Relaxed);
                let slot = &chunk.slots[at];
                return Some((Found { slot, chunk, at }, count));
            }
        }
        None
    }

    fn next(&self) -> &AtomicUsize {
        self.next.get_or_init(Box::default)
    }

    /// Makes the chunk that begins with slot `first`, unless another thread was faster.
    #[cold]
    fn add_chunk(&self, first: usize) {
        let mut make = self.make.lock().unwrap_or_else(PoisonError::into_inner);
        if self.made.load(Ordering::Relaxed) != first {
            return;
        }
        let len = first.max(FIRST);
        let all_free = |_| AtomicU64::new(low_bits(len));
        let chunk = Chunk {
            first,
            slots: (0..len).map(|_| make()).collect(),
            links: (0..len).map(|_| Link::default()).collect(),
            free: (0..len.div_ceil(BITS)).map(all_free).collect(),
        };
        let set = self.chunks[chunk_of(first)].set(Box::new(chunk));
        assert!(set.is_ok(), "slot {first} was made twice");
        self.made.store(first + len, Ordering::Release);
        self.next().store(first, Ordering::Relaxed);
    }

    /// The number of slots that are not free.
    pub(super) fn taken(&self) -> usize {
        let taken = |chunk: &Chunk<T>| {
            let free = |word: &AtomicU64| word.load(Ordering::SeqCst).count_ones() as usize;
            chunk.slots.len() - chunk.free.iter().map(free).sum::<usize>()
        };
        self.made_chunks().map(taken).sum()
    }

    pub(super) fn capacity(&self) -> usize {
        FIRST << (self.chunks.len() - 1)
    }

    /// `None` for a slot that was never made.
    #[inline]
    pub(super) fn find(&self, slot: usize) -> Option<Found<'_, T>> {
        let chunk = &**self.chunks.get(chunk_of(slot))?.get()?;
        let at = slot - chunk.first;
        let slot = chunk.slots.get(at)?;
        Some(Found { slot, chunk, at })
    }

    /// Finds a slot that was taken before.
    #[inline]
    pub(super) fn known(&self, slot: usize) -> Found<'_, T> {
        self.find(slot).expect("the slot was taken once")
    }

    /// All slots made so far, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.made_chunks().flat_map(|chunk| &chunk.slots)
    }

    fn made_chunks(&self) -> impl Iterator<Item = &Chunk<T>> {
        let chunks = self.chunks.iter().map_while(OnceLock::get);
        chunks.map(|chunk| &**chunk)
    }
}

impl<T> Index<usize> for Slots<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: usize) -> &T {
        self.known(slot).slot
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Slots that contain their numbers.
    fn numbered(capacity: usize) -> Slots<usize> {
        let mut numbers = 0..;
        Slots::new(capacity, move || numbers.next().expect("endless"))
    }

    fn take<T>(slots: &Slots<T>, count: usize) -> Vec<usize> {
        let mut taken = Vec::new();
        while taken.len() < count
            && let Some((last, count)) = slots.take(count - taken.len())
        {
            let first = last.number() + 1 - count;
            assert!(std::ptr::eq(&last.span(count)[0], &slots[first]));
            taken.extend(first..first + count);
        }
        taken
    }

    fn free(slots: &Slots<usize>, taken: impl IntoIterator<Item = usize>) {
        taken.into_iter().for_each(|at| slots.known(at).free());
    }

    #[test]
    fn slots_are_made_when_all_others_are_taken() {
        let slots = numbered(64);
        assert_eq!((slots.iter().count(), slots.taken()), (0, 0));
        let mut taken: Vec<usize> = (0..16).flat_map(|_| take(&slots, 1)).collect();
        free(&slots, taken.drain(..8));
        taken.extend(take(&slots, 8));
        assert_eq!(slots.iter().count(), 16, "eight were free");
        taken.extend(take(&slots, 50));
        assert_eq!((take(&slots, 1), slots.taken()), (vec![], 64));
        taken.sort_unstable();
        assert!(taken.into_iter().eq(0..64), "each once");
        assert!(slots.iter().copied().eq(0..64));
        assert!((0..64).all(|slot| slots[slot] == slot));
        assert!(slots.find(64).is_none());
    }

    #[test]
    fn free_slots_are_used_in_turn_and_found_wherever_they_are() {
        let slots = numbered(512);
        free(&slots, take(&slots, 512));
        for at in (0..512).chain(0..70) {
            assert_eq!(take(&slots, 1), [at]);
            free(&slots, [at]);
        }
        assert!(take(&slots, 600).into_iter().eq((70..512).chain(0..70)));
        for at in (0..512).rev().chain((0..512).map(|at| at * 197 % 512)) {
            free(&slots, [at]);
            assert_eq!(take(&slots, 2), [at]);
        }
    }

    #[test]
    fn no_slot_is_given_to_two_threads() {
        let slots = Slots::new(256, || AtomicUsize::new(0));
        let work = |count: usize| {
            for _ in 0..300 {
                let taken = take(&slots, count);
                for &at in &taken {
                    assert_eq!(slots[at].fetch_add(1, Ordering::Relaxed), 0, "slot {at}");
                }
                for found in taken.into_iter().map(|at| slots.known(at)) {
                    found.slot.store(0, Ordering::Relaxed);
                    found.free();
                }
            }
        };
        std::thread::scope(|scope| {
            for count in [1, 7, 100, 200] {
                scope.spawn(move || work(count));
            }
        });
        assert_eq!(slots.taken(), 0);
    }
}
