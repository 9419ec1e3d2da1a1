//! A value under a lock that most groups never change. It takes a pointer until it differs from its
//! default, which keeps idle groups small.

use std::ops::{Deref, DerefMut};
use std::sync::{MutexGuard, TryLockError};

use storage::lock::Mutex;

#[derive(Debug, Default)]
pub(crate) struct Sparse<T>(Mutex<Option<Box<T>>>);

pub(crate) struct SparseGuard<'a, T: Default + PartialEq> {
    kept: MutexGuard<'a, Option<Box<T>>>,
    /// Stands in while none is kept.
    blank: T,
}

impl<T: Default + PartialEq> Sparse<T> {
    pub(crate) fn new(value: T) -> Self {
        Self(Mutex::new((value != T::default()).then(|| Box::new(value))))
    }

    pub(crate) fn lock(&self) -> SparseGuard<'_, T> {
        SparseGuard {
            kept: self.0.lock(),
            blank: T::default(),
        }
    }

    /// `None` while another thread has the lock.
    pub(crate) fn try_lock(&self) -> Option<SparseGuard<'_, T>> {
        let kept = match self.0.try_lock() {
            Ok(kept) => kept,
            Err(TryLockError::Poisoned(kept)) => kept.into_inner(),
            Err(TryLockError::WouldBlock) => return None,
        };
        let blank = T::default();
        Some(SparseGuard { kept, blank })
    }
}

impl<T: Default + PartialEq> Deref for SparseGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.kept.as_deref().unwrap_or(&self.blank)
    }
}

impl<T: Default + PartialEq> DerefMut for SparseGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.kept.as_deref_mut().unwrap_or(&mut self.blank)
    }
}

impl<T: Default + PartialEq> Drop for SparseGuard<'_, T> {
    fn drop(&mut self) {
        if self.kept.is_none() && self.blank != T::default() {
            *self.kept = Some(Box::new(std::mem::take(&mut self.blank)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_is_allocated() {
        let sparse = Sparse::new(0_u64);
        *sparse.lock() = 0;
        assert!(sparse.lock().kept.is_none());
        *sparse.lock() += 2;
        *sparse.lock() += 3;
        assert_eq!((*sparse.lock(), *Sparse::new(7).lock()), (5, 7));
    }
}
