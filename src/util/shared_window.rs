//! The shared window of a peer: the bytes that all snapshot transfers of a host have in flight to
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use storage::lock::Mutex;

use crate::types::NodeId;

/// The bytes in flight, by peer.
#[derive(Debug, Default)]
pub(crate) struct SharedWindows(Mutex<BTreeMap<NodeId, Arc<AtomicU64>>>);

impl SharedWindows {
    /// Adds a transfer to the window of a peer.
    pub(crate) fn join(&self, peer: NodeId) -> Share {
        let mut windows = self.0.lock();
        windows.retain(|_, total| Arc::strong_count(total) > 1);
        let total = windows.entry(peer).or_default().clone();
        Share { total, own: 0 }
    }
}

/// The part of a window that one transfer holds until it is dropped.
#[derive(Debug)]
pub(crate) struct Share {
    total: Arc<AtomicU64>,
    own: u64,
}

impl Share {
    /// Sets the bytes that this transfer has in flight.
    pub(crate) fn set(&mut self, bytes: u64) {
        self.total
            .fetch_add(bytes.wrapping_sub(self.own), Ordering::Relaxed);
        self.own = bytes;
    }

    /// The bytes that the other transfers have in flight.
    pub(crate) fn of_others(&self) -> u64 {
        self.total.load(Ordering::Relaxed) - self.own
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_counts_for_its_peer_until_it_ends() {
        let windows = SharedWindows::default();
        let (mut first, second, elsewhere) = (
            windows.join(NodeId(2)),
            windows.join(NodeId(2)),
            windows.join(NodeId(3)),
        );
        first.set(9);
        first.set(5);
        assert_eq!(
            [&first, &second, &elsewhere].map(Share::of_others),
            [0, 5, 0]
        );
        drop(first);
        assert_eq!(second.of_others(), 0);
    }
}
