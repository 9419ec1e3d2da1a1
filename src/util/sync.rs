//! The primitives of the lock-free code that is model-checked. `tests/loom` replaces this file.

use std::cell::UnsafeCell;
pub(crate) use std::hint::spin_loop;
use std::ops::DerefMut;
pub(crate) use std::sync::atomic::{
    AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence,
};

pub(crate) use atomic_waker::AtomicWaker;

/// A value that belongs to one thread at a time. Atomics beside it decide to which.
#[repr(transparent)]
pub(crate) struct ExclusiveCell<T>(UnsafeCell<T>);

impl<T> ExclusiveCell<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(UnsafeCell::new(value))
    }

    /// Borrows the value. The type is opaque so that loom can check each use.
    ///
    /// # Safety
    /// Nothing else accesses the value until the last use of the result.
    #[inline(always)]
    pub(crate) unsafe fn access(&self) -> impl DerefMut<Target = T> {
        // SAFETY: the promise of the caller.
        unsafe { &mut *self.0.get() }
    }
}
