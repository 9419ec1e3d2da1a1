//! The slots of the table of requests. More slots come into use when most others are taken, so
//! that few requests touch little memory. The slots are made then, unless the table is
//! preallocated.
//!
//! A slot never moves: slots are made in chunks, each of which doubles their number. A bit for each
//! slot says whether it is free, so one atomic operation takes up to 64 adjacent slots.
//!
//! A thread takes the slots of one word of bits, one after the other, and then moves to the next
//! word that no thread has begun. So all slots are used in turn, the slots of consecutive requests
//! lie side by side, and threads share a cache line only once for each word. No word is reserved:
//! every thread finds every free slot.
//!
//! The *reserve* is one more chunk, beyond the capacity. It is made when a keep-alive first finds
//! the table full, and other requests never use it.

use std::ops::Index;
use std::sync::OnceLock;

use once_cell::race::OnceBox;
use ringbuf::{Line, Link, STRIPES, own_stripe};

use crate::util::sync::{AtomicU64, AtomicUsize, Ordering};

/// Slots that are made for the first request.
const FIRST: usize = 4;

/// The most slots of the reserve. A session has one keep-alive in flight, or a few in a backlog.
const MAX_RESERVE: usize = 1024;

pub(super) const BITS: usize = u64::BITS as usize;

pub(super) struct Slots<T> {
    chunks: Box<[OnceBox<Chunk<T>>]>,
    reserve: OnceBox<Chunk<T>>,
    /// The number of slots in use, free or taken. Their chunks are made.
    in_use: AtomicUsize,
    /// Where searches begin: first the hint for the next word, and then the hints within the words
    /// of the threads. Those are one for each stripe in a preallocated table, and otherwise one.
    hints: OnceLock<Box<[Line<AtomicUsize>]>>,
    make: Box<dyn Fn() -> T + Send + Sync>,
}

/// The hint of a thread that has no word.
const NO_WORD: usize = 0;

struct Chunk<T> {
    /// The number of its first slot.
    first: usize,
    slots: Box<[T]>,
    /// For the list of a completion queue. Apart from the slots, so that following them reads few
    /// cache lines.
    links: Box<[Link]>,
    /// A bit for each slot, which is set while it is free.
    free: Box<[Line<AtomicU64>]>,
}

impl<T> Chunk<T> {
    fn taken(&self) -> usize {
        let free = |word: &Line<AtomicU64>| word.0.load(Ordering::SeqCst).count_ones() as usize;
        self.slots.len() - self.free.iter().map(free).sum::<usize>()
    }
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

    /// The number of the first slot whose bit is in the next word.
    #[inline]
    fn end_of_word(&self) -> usize {
        self.chunk.first
            + (self.at + 1)
                .next_multiple_of(BITS)
                .min(self.chunk.slots.len())
    }

    /// Like [`Slots::take`], among the slots from this one to the end of its word.
    #[inline]
    fn take_in_word(&self, most: usize) -> Option<(Self, usize)> {
        debug_assert_ne!(most, 0, "a request takes at least one slot");
        let (chunk, word) = (self.chunk, &self.chunk.free[self.at / BITS].0);
        let mut free = word.load(Ordering::Relaxed);
        loop {
            let ahead = free & u64::MAX << (self.at % BITS);
            if ahead == 0 {
                return None;
            }
            let first = ahead.trailing_zeros() as usize;
            let count = most.min((ahead >> first).trailing_ones() as usize);
            let left = free & !(low_bits(count) << first);
            match word.compare_exchange(free, left, Ordering::Acquire, Ordering::Relaxed) {
                Ok(_) => {
                    let at = self.at - self.at % BITS + first + count - 1;
                    let slot = &chunk.slots[at];
                    return Some((Found { slot, chunk, at }, count));
                }
                Err(now) => free = now,
            }
        }
    }

    #[inline]
    pub(super) fn free(&self) {
        self.free_in_span(1, 1);
    }

    /// Frees those slots of [`span`](Self::span) whose bit is set in `which`.
    #[inline]
    pub(super) fn free_in_span(&self, count: usize, which: u64) {
        debug_assert!(
            count <= self.at % BITS + 1,
            "{count} slots up to slot {} do not share a word",
            self.number()
        );
        debug_assert_eq!(
            which & !low_bits(count),
            0,
            "slots beyond a span of {count}"
        );
        let bits = which << ((self.at + 1 - count) % BITS);
        let before = self.chunk.free[self.at / BITS]
            .0
            .fetch_or(bits, Ordering::Release);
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
    pub(super) fn new(capacity: usize, make: impl Fn() -> T + Send + Sync + 'static) -> Self {
        let chunks = 0..=chunk_of(capacity - 1);
        Self {
            chunks: chunks.map(|_| OnceBox::new()).collect(),
            reserve: OnceBox::new(),
            in_use: AtomicUsize::new(0),
            hints: OnceLock::new(),
            make: Box::new(make),
        }
    }

    /// Makes all slots, before the first request.
    pub(super) fn preallocate(&self) {
        self.hints(STRIPES);
        let mut first = 0;
        while first < self.capacity() {
            first += self.make_chunk(first);
        }
    }

    /// The hints, which the first call makes for so many `threads`, a power of two.
    #[inline]
    fn hints(&self, threads: usize) -> &[Line<AtomicUsize>] {
        self.hints
            .get_or_init(|| (0..=threads).map(|_| Line::default()).collect())
    }

    /// Takes adjacent slots: at least one, and at most `most`. Returns the last of them, and their
    /// count.
    #[inline]
    pub(super) fn take(&self, most: usize) -> Option<(Found<'_, T>, usize)> {
        self.take_for(own_stripe(), most)
    }

    #[inline]
    fn take_for(&self, stripe: usize, most: usize) -> Option<(Found<'_, T>, usize)> {
        let (next_word, of_threads) = self.hints(1).split_first()?;
        let hint = &of_threads[stripe & (of_threads.len() - 1)].0;
        let in_own_word = match hint.load(Ordering::Acquire) {
            NO_WORD => None,
            slot => self.known(slot).take_in_word(most),
        };
        let (last, count) = in_own_word.or_else(|| self.take_in_next_word(&next_word.0, most))?;
        let next = last.number() + 1;
        hint.store(
            if next < last.end_of_word() {
                next
            } else {
                NO_WORD
            },
            Ordering::Release,
        );
        Some((last, count))
    }

    #[inline(never)]
    fn take_in_next_word(&self, hint: &AtomicUsize, most: usize) -> Option<(Found<'_, T>, usize)> {
        let mut is_last_search = false;
        loop {
            let in_use = self.in_use.load(Ordering::Acquire);
            if !self.is_crowded(hint, in_use) {
                let taken = self.search(hint, in_use, most);
                if taken.is_some() || is_last_search {
                    return taken;
                }
            }
            // A search misses a slot that is freed behind it, so a full table gets a second one.
            is_last_search = in_use == self.capacity();
            if !is_last_search {
                self.in_use
                    .fetch_max(in_use + self.make_chunk(in_use), Ordering::SeqCst);
                hint.store(in_use, Ordering::Relaxed);
            }
        }
    }

    /// Whether the table should grow before it is full. In a nearly full table, each caller would
    /// search all words for the one slot that it has just freed. The slots are counted once in each
    /// pass over the table.
    fn is_crowded(&self, hint: &AtomicUsize, in_use: usize) -> bool {
        (BITS..self.capacity()).contains(&in_use)
            && hint.load(Ordering::Relaxed) >= in_use
            && self.taken() > in_use / 4 * 3
    }

    /// Searches the first `in_use` slots once, word by word.
    fn search(
        &self,
        hint: &AtomicUsize,
        in_use: usize,
        most: usize,
    ) -> Option<(Found<'_, T>, usize)> {
        let (mut next, mut passed) = (hint.load(Ordering::Relaxed), 0);
        while passed < in_use {
            let first = self.known(if next < in_use { next } else { 0 });
            if let Some(taken) = first.take_in_word(most) {
                hint.store(first.end_of_word(), Ordering::Relaxed);
                return Some(taken);
            }
            let later = first.chunk.free[first.at / BITS + 1..].iter();
            let full = later.take_while(|word| word.0.load(Ordering::Relaxed) == 0);
            next = first.end_of_word() + full.count() * BITS;
            passed += next - first.number();
        }
        None
    }

    /// Makes the chunk that begins with slot `first`, unless it exists. Returns its length.
    #[cold]
    fn make_chunk(&self, first: usize) -> usize {
        assert!(
            first == 0 || (first.is_power_of_two() && first >= FIRST),
            "no chunk begins with slot {first}"
        );
        let len = first.max(FIRST);
        self.chunks[chunk_of(first)].get_or_init(|| self.new_chunk(first, len));
        len
    }

    fn new_chunk(&self, first: usize, len: usize) -> Box<Chunk<T>> {
        let all_free = |_| Line(AtomicU64::new(low_bits(len)));
        Box::new(Chunk {
            first,
            slots: (0..len).map(|_| (self.make)()).collect(),
            links: (0..len).map(|_| Link::default()).collect(),
            free: (0..len.div_ceil(BITS)).map(all_free).collect(),
        })
    }

    /// Takes a slot of the reserve, after [`take`](Self::take) has found none. So all chunks are in
    /// use, and the numbers of the slots have no gap.
    #[cold]
    pub(super) fn take_reserved(&self) -> Option<Found<'_, T>> {
        let (first, len) = (self.capacity(), self.capacity().min(MAX_RESERVE));
        debug_assert_eq!(self.in_use.load(Ordering::Relaxed), first);
        self.reserve.get_or_init(|| self.new_chunk(first, len));
        let mut words = (first..first + len).step_by(BITS);
        words.find_map(|slot| Some(self.known(slot).take_in_word(1)?.0))
    }

    /// The number of slots that are not free, with those of the reserve.
    pub(super) fn taken(&self) -> usize {
        self.chunks_in_use().map(Chunk::taken).sum()
    }

    pub(super) fn taken_of_reserve(&self) -> usize {
        self.reserve.get().map_or(0, |chunk| chunk.taken())
    }

    pub(super) fn capacity(&self) -> usize {
        FIRST << (self.chunks.len() - 1)
    }

    /// `None` for a slot that was never made.
    #[inline]
    pub(super) fn find(&self, slot: usize) -> Option<Found<'_, T>> {
        let chunk = self.chunks.get(chunk_of(slot)).unwrap_or(&self.reserve);
        let chunk = chunk.get()?;
        let at = slot - chunk.first;
        let slot = chunk.slots.get(at)?;
        Some(Found { slot, chunk, at })
    }

    /// Finds a slot that was taken before.
    #[inline]
    pub(super) fn known(&self, slot: usize) -> Found<'_, T> {
        self.find(slot).expect("the slot was taken once")
    }

    /// All slots in use, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks_in_use().flat_map(|chunk| &chunk.slots)
    }

    fn chunks_in_use(&self) -> impl Iterator<Item = &Chunk<T>> {
        // In this order: with a reserve, all other chunks are in use.
        let reserve = self.reserve.get();
        let chunks = self.chunks.iter().map_while(OnceBox::get);
        let in_use = self.in_use.load(Ordering::SeqCst);
        chunks
            .take_while(move |chunk| chunk.first < in_use)
            .chain(reserve)
    }
}

impl<T> Index<usize> for Slots<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: usize) -> &T {
        self.known(slot).slot
    }
}

#[cfg(not(loom))]
#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Slots that contain their numbers.
    fn numbered(capacity: usize) -> Slots<usize> {
        let numbers = AtomicUsize::new(0);
        Slots::new(capacity, move || numbers.fetch_add(1, Ordering::Relaxed))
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
    fn the_reserve_follows_a_full_table_and_serves_no_other_request() {
        let slots = numbered(128);
        assert_eq!(take(&slots, 200).len(), 128);
        let reserved = std::iter::from_fn(|| slots.take_reserved()).map(|it| it.number());
        assert!(reserved.eq(128..256));
        assert!(slots.iter().copied().eq(0..256) && slots.find(256).is_none());
        free(&slots, [200]);
        assert_eq!((take(&slots, 1), slots.taken()), (vec![], 255));
        assert_eq!(slots.take_reserved().map(|it| it.number()), Some(200));
    }

    #[test]
    fn a_table_grows_before_it_is_full_but_not_for_a_request_that_stays() {
        for (callers, size) in [(1, 4), (300, 512), (500, 1024), (512, 1024)] {
            let slots = numbered(1 << 16);
            let mut taken = VecDeque::from_iter((0..callers).flat_map(|_| take(&slots, 1)));
            // The first request stays. Each other caller makes the next one after its answer.
            for _ in 0..20_000 {
                free(&slots, taken.remove(1));
                taken.extend(take(&slots, 1));
            }
            assert_eq!(slots.iter().count(), size, "{callers} callers");
        }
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
        slots.preallocate();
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

    #[test]
    fn threads_take_from_different_words_and_none_reserves_a_slot() {
        let slots = numbered(512);
        slots.preallocate();
        assert!(slots.find(511).is_some() && slots.iter().count() == 0);
        free(&slots, take(&slots, 512).split_off(64));
        let take_for = |stripe| slots.take_for(stripe, 1).map(|(found, _)| found.number());
        for _ in 0..100 {
            let [one, other] = [0, 1].map(|stripe| take_for(stripe).expect("a slot is free"));
            assert_ne!(one / BITS, other / BITS);
        }
        assert_eq!(std::iter::from_fn(|| take_for(2)).count(), 512 - 64 - 200);
    }
}
