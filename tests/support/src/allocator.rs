//! A global allocator that counts. A test executable installs it with
//! `#[global_allocator] static COUNTING: Counting = Counting;`. Most counts cover all threads, so
//! an executable that reads those counts runs one measurement at a time.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);
static LIVE_BYTES: AtomicU64 = AtomicU64::new(0);
static PEAK_BYTES: AtomicU64 = AtomicU64::new(0);

thread_local! {
    // The cell has a constant value at first and no destructor, so an access does not allocate.
    static ALLOCATIONS_OF_THREAD: Cell<u64> = const { Cell::new(0) };
}

pub struct Counting;

/// The number of allocations and reallocations so far.
pub fn allocations() -> u64 {
    ALLOCATIONS.load(Relaxed)
}

/// Like [`allocations`], for the calling thread alone. Other tests may run meanwhile.
pub fn allocations_of_thread() -> u64 {
    ALLOCATIONS_OF_THREAD.get()
}

/// The bytes that are allocated now.
pub fn live_bytes() -> u64 {
    LIVE_BYTES.load(Relaxed)
}

/// Runs `work`. Returns its result, and how far the allocated bytes rose meanwhile.
pub fn peak_of<T>(work: impl FnOnce() -> T) -> (T, usize) {
    assert!(allocations() > 0, "`Counting` is not the global allocator");
    let before = live_bytes();
    PEAK_BYTES.store(before, Relaxed);
    let result = work();
    (result, (PEAK_BYTES.load(Relaxed) - before) as usize)
}

fn count(old_size: usize, new_size: usize) {
    ALLOCATIONS.fetch_add(1, Relaxed);
    ALLOCATIONS_OF_THREAD.set(ALLOCATIONS_OF_THREAD.get() + 1);
    let change = (new_size as u64).wrapping_sub(old_size as u64);
    let live = LIVE_BYTES.fetch_add(change, Relaxed).wrapping_add(change);
    PEAK_BYTES.fetch_max(live, Relaxed);
}

// SAFETY: every call is forwarded unchanged to the system allocator; counting does not touch
// allocated memory.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        // SAFETY: upheld by the caller.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        LIVE_BYTES.fetch_sub(layout.size() as u64, Relaxed);
        // SAFETY: upheld by the caller; `pointer` came from `System`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(layout.size(), size);
        // SAFETY: upheld by the caller; `pointer` came from `System`.
        unsafe { System.realloc(pointer, layout, size) }
    }
}
