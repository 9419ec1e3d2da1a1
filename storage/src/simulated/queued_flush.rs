//! The time that a flush or a direct write spends in the queue of a simulated disk.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use crate::backend::{OnComplete, SimulatedQueue};

/// One flush at a time. Without a queue, each has ended as soon as it starts.
#[derive(Default)]
pub(super) struct QueuedFlush {
    /// The callback only wakes a thread, so a panic leaves nothing half changed.
    on_complete: AssertUnwindSafe<Option<OnComplete>>,
    /// The queue of the last flush, and when that ends.
    end: Option<(Arc<dyn SimulatedQueue>, u64)>,
}

impl QueuedFlush {
    pub(super) fn new(on_complete: Option<OnComplete>) -> Self {
        Self {
            on_complete: AssertUnwindSafe(on_complete),
            end: None,
        }
    }

    pub(super) fn sibling(&self) -> Self {
        Self::new(self.on_complete.clone())
    }

    /// Submits a request for each number of bytes.
    pub(super) fn start(
        &mut self,
        queue: Option<Arc<dyn SimulatedQueue>>,
        requests: impl IntoIterator<Item = usize>,
    ) {
        self.end = queue.map(|queue| {
            let ends = requests.into_iter().map(|bytes| queue.submit(bytes as u64));
            let end_us = ends.max().unwrap_or(0);
            queue.complete_at(end_us, self.on_complete.clone());
            (queue, end_us)
        });
    }

    /// Returns whether the flush has ended. With `wait`, blocks until it has.
    pub(super) fn poll(&self, wait: bool) -> bool {
        self.end.as_ref().is_none_or(|(queue, end_us)| {
            if wait {
                queue.block_until(*end_us);
            }
            *end_us <= queue.now_us()
        })
    }
}

impl fmt::Debug for QueuedFlush {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueuedFlush")
            .field("end", &self.end)
            .finish_non_exhaustive()
    }
}
