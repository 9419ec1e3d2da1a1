//! Counters of a ring, readable from outside.
//!
//! Each counter has one writer at a time, on whose cache line it lies, so counting costs a plain
//! store. The counters of many writers are made with the first slots of their ring.

use std::any::Any;
use std::fmt;
use std::mem::offset_of;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};
use std::sync::{Arc, Mutex, PoisonError};

use once_cell::race::OnceBox;

use crate::capacity_request::CapacityRequest;

/// Number of threads that can send simultaneously without yielding.
pub const STRIPES: usize = 16;

/// Reads the counters of a ring, from any thread at any time. Cheap to clone.
///
/// Each value is exact, but the counters are read one after the other while the ring is in use, so
/// together they are only approximately consistent.
#[derive(Clone)]
pub struct Gauge {
    counters: Arc<Counters>,
}

impl Gauge {
    pub(crate) fn new(counters: &Arc<Counters>) -> Self {
        Self {
            counters: Arc::clone(counters),
        }
    }

    /// The name given to the ring when it was created.
    pub fn name(&self) -> &'static str {
        self.counters.name
    }

    /// The number of slots in the ring.
    pub fn capacity(&self) -> usize {
        self.counters.capacity()
    }

    /// The number of slots sent and not yet released by the reader. At most [`Gauge::capacity`].
    pub fn depth(&self) -> usize {
        // Read the reader's counter first: slots sent in between then count towards the depth. The
        // difference can only be negative if the reader counted a slot before its writer did.
        let received = self.received();
        let depth = self.sent().saturating_sub(received);
        usize::try_from(depth)
            .unwrap_or(usize::MAX)
            .min(self.counters.capacity())
    }

    /// How often a writer got [`Full`](crate::Full).
    pub fn full_count(&self) -> u64 {
        self.counters.sum(|counters| &counters.full)
    }

    /// The number of slots sent since the ring was created.
    pub fn sent(&self) -> u64 {
        self.counters.sum(|counters| &counters.sent)
    }

    /// The number of slots released by the reader since the ring was created.
    pub fn received(&self) -> u64 {
        self.counters.received()
    }
}

impl fmt::Debug for Gauge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.counters, f)
    }
}

/// The counters are read together with what surrounds them, so only the two sides of the ring are
/// kept apart: by the length of a cache line, whatever the alignment.
#[repr(C)]
pub(crate) struct Counters {
    /// The writer's counters, in a ring with one writer.
    pub(crate) sender: SenderCounters,
    pub(crate) name: &'static str,
    capacity_log2: u8,
    pub(crate) capacity_request: CapacityRequest,
    /// Marks that lead the reader to another array; of a ring with one writer. The count wraps:
    /// the reader is behind by one mark for each size of array at most.
    marks: AtomicU16,
    /// `larger` holds an array.
    has_larger: AtomicBool,
    /// The slots are never released.
    pub(crate) is_preallocated: AtomicBool,
    /// The reader has a waker of the writer, and uses it after a request for capacity.
    pub(crate) wakes_on_request: AtomicBool,
    /// The stripes, in a ring with many writers.
    pub(crate) stripes: OnceBox<[Line<Stripe>; STRIPES]>,
    /// The arrays of slots that the reader has not reached yet.
    larger: Mutex<Option<Box<Larger>>>,
    /// The reader's counter.
    received: AtomicU64,
}

/// A larger array of slots: the poller of a type that the gauge does not know.
struct Larger {
    poller: Box<dyn Any + Send>,
    next: Option<Box<Larger>>,
}

const _: () = {
    const CACHE_LINE: usize = 64;
    let (sender, reader) = (offset_of!(Counters, sender), offset_of!(Counters, received));
    assert!(sender + CACHE_LINE <= reader);
};

/// A value that one thread writes, on a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct Line<T>(pub T);

/// The handle and the counters that one of many writers uses while it sends.
#[derive(Default)]
pub(crate) struct Stripe {
    /// The `many::Handle`, for slots whose type the gauge does not know. `None` while the ring has
    /// no slots.
    pub(crate) handle: Mutex<Option<Box<dyn Any + Send>>>,
    pub(crate) counters: SenderCounters,
}

/// Counters with one writer at a time.
#[derive(Default)]
pub(crate) struct SenderCounters {
    sent: AtomicU64,
    full: AtomicU64,
}

impl Counters {
    pub(crate) fn new(name: &'static str, capacity: usize) -> Arc<Self> {
        Arc::new(Self {
            name,
            capacity_log2: capacity.ilog2() as u8,
            marks: AtomicU16::new(0),
            has_larger: AtomicBool::new(false),
            is_preallocated: AtomicBool::new(false),
            wakes_on_request: AtomicBool::new(false),
            stripes: OnceBox::new(),
            sender: SenderCounters::default(),
            received: AtomicU64::new(0),
            capacity_request: CapacityRequest::default(),
            larger: Mutex::default(),
        })
    }

    pub(crate) fn capacity(&self) -> usize {
        1 << self.capacity_log2
    }

    pub(crate) fn count_mark(&self) {
        let marks = self.marks.load(Relaxed);
        self.marks.store(marks.wrapping_add(1), Release);
    }

    /// Whether a ring with one writer has more slots or marks than the reader has found. Both are
    /// counted before the reader is woken for them.
    #[inline]
    pub(crate) fn has_more(&self, received: u64, marks: u16) -> bool {
        self.sender.sent.load(Acquire) > received || self.marks.load(Acquire) != marks
    }

    fn sum(&self, counter: impl Fn(&SenderCounters) -> &AtomicU64) -> u64 {
        let stripes = self.stripes.get().into_iter().flat_map(|all| all.iter());
        let many = stripes.map(|stripe| &stripe.0.counters);
        let all = many.chain([&self.sender]);
        all.map(|counters| counter(counters).load(Relaxed)).sum()
    }

    /// Called by the reader after it has released the slots: a thread that reads this number may
    /// rely on them being free.
    #[inline]
    pub(crate) fn set_received(&self, received: u64) {
        self.received.store(received, Release);
    }

    /// Not read for a ring with one writer that has slots: a mark in one of them leads to the next.
    #[inline]
    pub(crate) fn has_larger(&self) -> bool {
        self.has_larger.load(Acquire)
    }

    /// Adds an array of slots after those that the reader is to follow first.
    pub(crate) fn add_larger(&self, poller: Box<dyn Any + Send>) {
        let mut larger = self.larger.lock().unwrap_or_else(PoisonError::into_inner);
        let mut end = &mut *larger;
        while let Some(other) = end {
            end = &mut other.next;
        }
        *end = Some(Box::new(Larger { poller, next: None }));
        self.has_larger.store(true, Release);
    }

    /// Called by the reader, which is done with the array before.
    pub(crate) fn next_larger(&self) -> Option<Box<dyn Any + Send>> {
        let mut larger = self.larger.lock().unwrap_or_else(PoisonError::into_inner);
        let first = larger.take();
        let poller = first.map(|first| {
            *larger = first.next;
            first.poller
        });
        if larger.is_none() {
            self.has_larger.store(false, Release);
        }
        poller
    }

    /// Slots sent and not yet released, or fewer if others are sending: the reader's counter is
    /// read last.
    pub(crate) fn depth(&self) -> u64 {
        let sent = self.sum(|counters| &counters.sent);
        sent.saturating_sub(self.received())
    }

    #[inline]
    pub(crate) fn received(&self) -> u64 {
        self.received.load(Acquire)
    }
}

impl SenderCounters {
    #[inline]
    pub(crate) fn count_sent(&self) {
        increment(&self.sent);
    }

    #[inline]
    pub(crate) fn count_many_sent(&self, count: u64) {
        self.sent.store(self.sent.load(Relaxed) + count, Release);
    }

    pub(crate) fn count_full(&self) {
        increment(&self.full);
    }
}

/// A plain load and store suffice: no other thread writes this counter at the same time.
#[inline]
fn increment(counter: &AtomicU64) {
    counter.store(counter.load(Relaxed) + 1, Release);
}

impl fmt::Debug for Counters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sent = self.sum(|counters| &counters.sent);
        let full = self.sum(|counters| &counters.full);
        let (name, capacity, received) = (self.name, self.capacity(), self.received());
        write!(
            f,
            "ring {name:?} of {capacity} slots, {sent} sent, {received} received, {full} times full"
        )
    }
}
