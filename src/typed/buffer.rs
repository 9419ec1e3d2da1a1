//! The memory for encoded requests, so that a short one needs no allocation.

use std::cell::Cell;

use crate::util::inline_bytes::InlineBytes;

/// A thread keeps no longer buffer after a long request.
const KEPT_BYTES: usize = 256 << 10;

thread_local! {
    /// The check of a command needs a second buffer inside the first one's use.
    static BUFFERS: [Cell<Vec<u8>>; 2] = const { [const { Cell::new(Vec::new()) }; 2] };
    static BORROWED: Cell<usize> = const { Cell::new(0) };
}

/// Lends an empty buffer of this thread to `run`, which may call this function again.
#[inline]
pub(super) fn with_buffer<T>(run: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    /// Counts a use, also through a panic.
    struct Loan(usize);

    impl Drop for Loan {
        fn drop(&mut self) {
            BORROWED.set(self.0);
        }
    }

    let loan = Loan(BORROWED.replace(BORROWED.get() + 1));
    // A thread that ends may have dropped its buffers.
    let taken = BUFFERS.try_with(|all| all.get(loan.0).map(Cell::take));
    let mut buffer = taken.ok().flatten().unwrap_or_default();
    let result = run(&mut buffer);
    if buffer.capacity() <= KEPT_BYTES {
        buffer.clear();
        _ = BUFFERS.try_with(|all| all.get(loan.0).map(|it| it.set(buffer)));
    }
    result
}

/// Copies a buffer of [`with_buffer`], or takes it if the thread would not keep it.
#[inline]
pub(super) fn keep(buffer: &mut Vec<u8>) -> InlineBytes {
    if buffer.capacity() <= KEPT_BYTES {
        buffer[..].into()
    } else {
        InlineBytes::Long(std::mem::take(buffer))
    }
}
