//! Tells the leadership transfer of a leader with a stalled disk from an election.
//!
//! A leader whose log gets no flush for four election timeouts has to hand over to voters with
//! better disks (`raft/successor.rs`). It cannot know whether its neighbours cause the wait or its
//! file hangs. The wait is measured here from the watermarks, so a wrong verdict of the core shows.

use crate::sim::capacity::ELECTION_US;

/// The manual's shortest wait before a stalled leader transfers its leadership.
const STALL_US: u64 = 4 * ELECTION_US;

/// The state of a node after a turn.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) term: u64,
    pub(super) leads: bool,
    pub(super) last: u64,
    pub(super) durable: u64,
}

/// Follows one node.
#[derive(Clone, Copy, Default)]
pub(super) struct StallWatch {
    /// While entries wait for a flush: the durable index, and since when it has stood still.
    wait: Option<(u64, u64)>,
    /// The term that the node leads, and when it was last seen stalled in it.
    stall: Option<(u64, u64)>,
    /// How often the node has led from a stall right up to the next term, without stepping down.
    pub(super) transfers: u64,
}

impl StallWatch {
    pub(super) fn observe(&mut self, now_us: u64, node: Observation) {
        let wait = self.wait.filter(|(durable, _)| *durable == node.durable);
        self.wait = (node.durable < node.last).then(|| wait.unwrap_or((node.durable, now_us)));
        if node.leads {
            if (self.wait).is_some_and(|(_, since_us)| since_us + STALL_US <= now_us) {
                self.stall = Some((node.term, now_us));
            }
        } else if let Some((term, seen_us)) = self.stall.take() {
            self.transfers += u64::from(node.term == term + 1 && now_us < seen_us + STALL_US);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader of term 1 waits for its disk, and then follows in `term`.
    fn transfers(wait_us: u64, flushed: u64, term: u64) -> u64 {
        let mut watch = StallWatch::default();
        let mut node = Observation {
            term: 1,
            leads: true,
            last: 9,
            durable: 0,
        };
        watch.observe(0, node);
        node.durable = flushed;
        watch.observe(wait_us, node);
        (node.term, node.leads) = (term, false);
        watch.observe(wait_us + 1, node);
        node.term = 2;
        watch.observe(wait_us + 2, node);
        watch.transfers
    }

    #[test]
    fn only_a_transfer_after_a_stall_counts() {
        assert_eq!(transfers(STALL_US, 0, 2), 1);
        assert_eq!(transfers(STALL_US - 1, 0, 2), 0, "it is too early");
        assert_eq!(transfers(STALL_US, 1, 2), 0, "the disk makes progress");
        assert_eq!(transfers(STALL_US, 0, 1), 0, "it has stepped down");
    }
}
