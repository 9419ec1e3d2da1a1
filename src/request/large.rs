//! Buffers for commands that are too long for a slot of the propose ring. They are reused, so only
//! the first command of its size costs an allocation.
//!
//! Invariants: the bytes of waiting commands are within the budget, which is reserved before a
//! buffer is taken; the number of spare buffers of each size class is limited.

use std::sync::atomic::{AtomicUsize, Ordering};

use once_cell::race::OnceBox;

use crate::util::lazy_queue::Queue;

/// Size classes: the length of a buffer, and the most spare ones (4 MiB, 8 MiB and 16 MiB in
/// total), or fewer if all of them could not wait at the same time. A longer command gets a buffer
/// of its own length, which is not reused.
const CLASSES: [(usize, usize); 3] = [(4 << 10, 1024), (64 << 10, 128), (1 << 20, 16)];

/// Bytes of all spare buffers.
pub(crate) const KEPT_BYTES: usize = 28 << 20;

#[derive(Debug)]
pub(crate) struct LargeCommands {
    budget: usize,
    /// Bytes of waiting commands.
    waiting: AtomicUsize,
    /// The spare buffers of each class.
    kept: OnceBox<[Queue<Vec<u8>>; CLASSES.len()]>,
}

impl LargeCommands {
    pub(crate) fn new(budget: usize) -> Self {
        Self {
            budget,
            waiting: AtomicUsize::new(0),
            kept: OnceBox::new(),
        }
    }

    fn kept(&self, class: usize) -> &Queue<Vec<u8>> {
        let queue = |(len, count): (usize, usize)| Queue::new(count.min(self.budget / len).max(1));
        &self.kept.get_or_init(|| Box::new(CLASSES.map(queue)))[class]
    }

    /// Copies a command into a buffer; `None` if that would exceed the budget.
    pub(crate) fn take(&self, command: &[u8]) -> Option<Vec<u8>> {
        let before = self.waiting.fetch_add(command.len(), Ordering::Relaxed);
        if before.saturating_add(command.len()) > self.budget {
            self.waiting.fetch_sub(command.len(), Ordering::Relaxed);
            return None;
        }
        let mut buffer = self.buffer(command.len());
        buffer.extend_from_slice(command);
        Some(buffer)
    }

    /// An empty buffer for `len` bytes, outside of the budget: for a run of short commands, which
    /// the ring's capacity limits.
    pub(crate) fn buffer(&self, len: usize) -> Vec<u8> {
        let class = CLASSES.iter().position(|class| len <= class.0);
        let kept = class.and_then(|class| self.kept(class).pop());
        kept.unwrap_or_else(|| Vec::with_capacity(class.map_or(len, |class| CLASSES[class].0)))
    }

    /// Returns the buffer of a command that no longer waits.
    pub(crate) fn reclaim(&self, buffer: Vec<u8>) {
        let waiting = self.waiting.fetch_sub(buffer.len(), Ordering::Relaxed);
        debug_assert!(
            buffer.len() <= waiting,
            "{} bytes are reclaimed, but only {waiting} were reserved",
            buffer.len()
        );
        self.reuse(buffer);
    }

    /// Returns a [`buffer`](Self::buffer).
    pub(crate) fn reuse(&self, mut buffer: Vec<u8>) {
        buffer.clear();
        let class = CLASSES
            .iter()
            .position(|class| buffer.capacity() == class.0);
        if let Some(class) = class {
            // With enough spare buffers this one is freed.
            let _ = self.kept(class).push(buffer);
        }
    }

    /// Bytes of waiting commands.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_by_commands_of_its_size_class() {
        let large_commands = LargeCommands::new(4 << 20);
        let first = large_commands.take(&[1; 300]).expect("within the budget");
        assert_eq!(
            (first.as_slice(), large_commands.waiting()),
            (&[1; 300][..], 300)
        );
        let place = first.as_ptr();
        large_commands.reclaim(first);
        assert_eq!(large_commands.waiting(), 0);
        let other = large_commands.take(&[2; 5000]).expect("within the budget");
        assert_ne!(other.as_ptr(), place, "that buffer is too short");
        let again = large_commands.take(&[3; 4096]).expect("within the budget");
        assert_eq!((again.as_slice(), again.as_ptr()), (&[3; 4096][..], place));
    }

    #[test]
    fn a_command_beyond_the_budget_is_refused() {
        let large_commands = LargeCommands::new(1000);
        let first = large_commands.take(&[0; 600]).expect("within the budget");
        assert!(large_commands.take(&[0; 401]).is_none());
        assert_eq!(
            large_commands.waiting(),
            600,
            "a refused command does not wait"
        );
        large_commands.reclaim(first);
        assert!(large_commands.take(&[0; 1000]).is_some());
    }

    #[test]
    fn the_number_of_spare_buffers_is_limited() {
        let large_commands = LargeCommands::new(64 << 20);
        let many: Vec<_> = (0..20)
            .map(|_| large_commands.take(&[0; 1 << 20]))
            .collect();
        for buffer in many.into_iter().flatten() {
            large_commands.reclaim(buffer);
        }
        assert_eq!(large_commands.kept(2).len(), CLASSES[2].1);
        let longest = large_commands
            .take(&vec![0; 3 << 20])
            .expect("within the budget");
        large_commands.reclaim(longest);
        assert_eq!(
            (0..CLASSES.len())
                .map(|class| large_commands.kept(class).len())
                .sum::<usize>(),
            16
        );
    }
}
