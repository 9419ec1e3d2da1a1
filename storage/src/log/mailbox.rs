//! A place for one boxed value, which threads exchange without a lock.

use std::marker::PhantomData;
use std::ptr;
use std::sync::Mutex;

use crate::sync::{AtomicPtr, Ordering};

pub(super) struct Mailbox<T> {
    /// Null, or a box that the mailbox owns.
    value: AtomicPtr<T>,
    /// Like a mutex, it can be shared if the value can be sent.
    _owns: PhantomData<Mutex<Box<T>>>,
}

impl<T> Mailbox<T> {
    pub(super) fn new() -> Self {
        Self {
            value: AtomicPtr::default(),
            _owns: PhantomData,
        }
    }

    /// Replaces the value.
    pub(super) fn put(&self, value: Box<T>) {
        self.swap(Some(value));
    }

    pub(super) fn take(&self) -> Option<Box<T>> {
        self.swap(None)
    }

    fn swap(&self, value: Option<Box<T>>) -> Option<Box<T>> {
        let new = value.map_or(ptr::null_mut(), Box::into_raw);
        let old = self.value.swap(new, Ordering::AcqRel);
        // SAFETY: only the lines above store a pointer, which is that of a box. The swap gives each
        // one to exactly one caller, and orders the writes to the value before that.
        (!old.is_null()).then(|| unsafe { Box::from_raw(old) })
    }
}

impl<T> Drop for Mailbox<T> {
    fn drop(&mut self) {
        self.take();
    }
}
