//! The node's fitness, as the consensus stage has found it last (`raft/fitness.rs`).

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::unfit::Unfit;

/// Stands for a fit node, among the positions in [`Unfit::ALL`].
const FIT: u8 = u8::MAX;

#[derive(Debug)]
pub(crate) struct PublishedFitness {
    verdict: AtomicU8,
    /// A consensus stage that has not renewed the verdict by this time is blocked.
    expires_us: AtomicU64,
}

impl Default for PublishedFitness {
    fn default() -> Self {
        Self {
            verdict: AtomicU8::new(Unfit::NoLeader as u8),
            expires_us: AtomicU64::new(u64::MAX),
        }
    }
}

impl PublishedFitness {
    pub(crate) fn set(&self, verdict: Option<Unfit>, expires_us: u64) {
        self.verdict
            .store(verdict.map_or(FIT, |it| it as u8), Ordering::Relaxed);
        self.expires_us.store(expires_us, Ordering::Release);
    }

    pub(crate) fn get(&self, now_us: u64) -> Option<Unfit> {
        if now_us >= self.expires_us.load(Ordering::Acquire) {
            return Some(Unfit::Unresponsive);
        }
        Unfit::ALL
            .get(usize::from(self.verdict.load(Ordering::Relaxed)))
            .copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verdict_holds_until_it_expires() {
        let published = PublishedFitness::default();
        for verdict in Unfit::ALL.iter().copied().map(Some).chain([None]) {
            published.set(verdict, 10);
            assert_eq!(published.get(9), verdict);
            assert_eq!(published.get(10), Some(Unfit::Unresponsive));
        }
    }
}
