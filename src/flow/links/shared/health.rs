//! The node's health, as last determined by the consensus stage (`raft/health.rs`).

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use crate::config::group::GroupConfig;
use crate::flow::links::writers::ConsensusWriter;
use crate::raft::LIMIT_TIMEOUTS;
use crate::unhealthy::Unfit;

/// Stands for a healthy node, among the positions in [`Unfit::ALL`].
const HEALTHY: u8 = u8::MAX;

#[derive(Debug)]
pub(crate) struct PublishedHealth {
    diagnosis: AtomicU8,
    /// A consensus stage that has not renewed the diagnosis by this time is blocked.
    expires_us: AtomicU64,
    /// The diagnosis of `runtime/watchdog.rs`.
    is_stuck: AtomicBool,
    /// The diagnosis of the embedder, which the next sample takes up.
    is_program_stalled: AtomicBool,
    grace_ms: u32,
}

impl PublishedHealth {
    pub(crate) fn new(config: &GroupConfig) -> Self {
        let limit = config.election_timeout * LIMIT_TIMEOUTS as u32;
        let grace = config.proposal_timeout.saturating_sub(limit);
        Self {
            diagnosis: AtomicU8::new(Unfit::NoLeader as u8),
            expires_us: AtomicU64::new(u64::MAX),
            is_stuck: AtomicBool::new(false),
            is_program_stalled: AtomicBool::new(false),
            grace_ms: grace.as_millis().try_into().unwrap_or(u32::MAX),
        }
    }

    /// For how long requests may still succeed on a node that counts as stalled.
    pub(crate) fn grace_us(&self) -> u64 {
        u64::from(self.grace_ms) * 1000
    }

    pub(crate) fn set(&self, _: &ConsensusWriter, diagnosis: Option<Unfit>, expires_us: u64) {
        self.diagnosis
            .store(diagnosis.map_or(HEALTHY, |it| it as u8), Ordering::Relaxed);
        self.expires_us.store(expires_us, Ordering::Release);
    }

    pub(crate) fn set_stuck(&self, is_stuck: bool) {
        self.is_stuck.store(is_stuck, Ordering::Relaxed);
    }

    pub(crate) fn set_program_stalled(&self, is_stalled: bool) {
        self.is_program_stalled.store(is_stalled, Ordering::Relaxed);
    }

    pub(crate) fn is_program_stalled(&self) -> bool {
        self.is_program_stalled.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, now_us: u64) -> Option<Unfit> {
        if now_us >= self.expires_us.load(Ordering::Acquire)
            || self.is_stuck.load(Ordering::Relaxed)
        {
            return Some(Unfit::Unresponsive);
        }
        Unfit::ALL
            .get(usize::from(self.diagnosis.load(Ordering::Relaxed)))
            .copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_borne_until_requests_time_out() {
        let mut config = GroupConfig::new(0, Vec::new());
        assert_eq!(PublishedHealth::new(&config).grace_us(), 0);
        config.proposal_timeout = std::time::Duration::from_secs(60);
        assert_eq!(PublishedHealth::new(&config).grace_us(), 50_000_000);
    }

    #[test]
    fn every_diagnosis_holds_until_it_expires() {
        let published = PublishedHealth::new(&GroupConfig::new(0, Vec::new()));
        for diagnosis in Unfit::ALL.iter().copied().map(Some).chain([None]) {
            published.set(&ConsensusWriter::default(), diagnosis, 10);
            assert_eq!(published.get(9), diagnosis);
            assert_eq!(published.get(10), Some(Unfit::Unresponsive));
        }
    }
}
