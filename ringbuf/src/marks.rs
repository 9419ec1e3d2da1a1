//! Marks: one bit per reader of a thread, which says that the reader was woken. Any thread can set
//! a mark, and one thread takes them (`ready.rs`). Each reader also has a bit for each of its rings
//! (`ring_set.rs`).

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::sync::{AtomicU8, AtomicU64, fence};

const BITS: usize = u64::BITS as usize;

/// Bits in two levels, so that taking them costs a few loads while none is set.
pub(crate) struct Marks {
    /// A bit for each word of `readers` that may not be zero.
    words: Box<[AtomicU64]>,
    /// A bit for each reader.
    readers: Box<[AtomicU64]>,
    /// The bits of the rings, by reader.
    rings: Box<[RingBits]>,
}

/// A bit for each ring of one reader that may have slots.
pub(crate) struct RingBits(AtomicU8);

impl RingBits {
    #[inline]
    pub(crate) fn is_set(&self, bit: u8) -> bool {
        self.0.load(Relaxed) & bit != 0
    }

    #[inline]
    pub(crate) fn set(&self, bit: u8) {
        if !self.is_set(bit) {
            self.0.fetch_or(bit, SeqCst);
            fence(SeqCst);
        }
    }

    /// Clears the bit. False if it was not set.
    #[inline]
    pub(crate) fn take(&self, bit: u8) -> bool {
        let is_set = self.is_set(bit);
        if is_set {
            self.0.fetch_and(!bit, SeqCst);
            fence(SeqCst);
        }
        is_set
    }
}

impl Marks {
    /// Creates marks for at least `readers` readers.
    pub(crate) fn new(readers: usize) -> Self {
        let zeros = |count: usize| (0..count).map(|_| AtomicU64::new(0)).collect();
        let words = readers.div_ceil(BITS);
        Self {
            words: zeros(words.div_ceil(BITS)),
            readers: zeros(words),
            rings: (0..readers).map(|_| RingBits(AtomicU8::new(0))).collect(),
        }
    }

    /// `None` for a reader beyond those that were asked for.
    #[inline]
    pub(crate) fn rings(&self, reader: usize) -> Option<&RingBits> {
        self.rings.get(reader)
    }

    /// The number of readers that there are marks for.
    pub(crate) fn capacity(&self) -> usize {
        self.readers.len() * BITS
    }

    /// Marks a reader. False if it was marked before.
    pub(crate) fn mark(&self, reader: usize) -> bool {
        let (word, bit) = (reader / BITS, 1 << (reader % BITS));
        if self.readers[word].load(Relaxed) & bit != 0 {
            return false;
        }
        let before = self.readers[word].fetch_or(bit, SeqCst);
        self.words[word / BITS].fetch_or(1 << (word % BITS), SeqCst);
        fence(SeqCst);
        before & bit == 0
    }

    /// Removes a mark. The bit of its word stays, and is removed when the others are taken.
    pub(crate) fn unmark(&self, reader: usize) {
        let (word, bit) = (reader / BITS, 1 << (reader % BITS));
        if self.readers[word].load(Relaxed) & bit != 0 {
            self.readers[word].fetch_and(!bit, SeqCst);
            fence(SeqCst);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.iter().all(|word| word.load(Relaxed) == 0)
    }

    /// Removes all marks, and passes the number of each marked reader to `each`, in ascending
    /// order.
    pub(crate) fn take(&self, mut each: impl FnMut(usize)) {
        let mut has_any = false;
        for (at, words) in self.words.iter().enumerate() {
            if words.load(Relaxed) == 0 {
                continue;
            }
            has_any = true;
            for word in ones(words.swap(0, SeqCst)) {
                let word = at * BITS + word;
                let readers = self.readers[word].swap(0, SeqCst);
                ones(readers).for_each(|reader| each(word * BITS + reader));
            }
        }
        if has_any {
            fence(SeqCst);
        }
    }

    /// The marked readers, which stay marked.
    pub(crate) fn marked(&self) -> impl Iterator<Item = usize> {
        let words = self.readers.iter().enumerate();
        words.flat_map(|(at, word)| ones(word.load(Relaxed)).map(move |reader| at * BITS + reader))
    }
}

/// The positions of the bits that are set, from the lowest.
fn ones(mut bits: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let lowest = (bits != 0).then(|| bits.trailing_zeros() as usize);
        bits &= bits.wrapping_sub(1);
        lowest
    })
}
