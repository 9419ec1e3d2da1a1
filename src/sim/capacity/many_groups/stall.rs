//! Tells the transfer by a leader whose disk is slow from an election.
//!
//! A host whose logs wait for their flushes may be slow, and then has to transfer its leadership
//! (`raft/transfer_policy.rs`). The wait is measured here from the watermarks, so a host that
//! counts as slow without a cause shows.

use crate::sim::capacity::ELECTION_US;

/// The manual's shortest wait that can make a host slow.
const SLOW_US: u64 = ELECTION_US / 2;

/// The state of a node after a turn.
#[derive(Clone, Copy)]
pub(super) struct Observation {
    pub(super) term: u64,
    pub(super) is_transferring: bool,
    pub(super) last: u64,
    pub(super) durable: u64,
}

/// Follows one node.
#[derive(Clone, Copy, Default)]
pub(super) struct StallWatch {
    /// While entries wait for a flush: the durable index, and since when it has stood still.
    wait: Option<(u64, u64)>,
    /// The term in which the node transfers its leadership.
    led: Option<u64>,
    /// Whether entries have ever waited for long.
    pub(super) has_waited: bool,
    /// How often the node has transferred right up to the next term, without stepping down.
    pub(super) transfers: u64,
}

impl StallWatch {
    pub(super) fn observe(&mut self, now_us: u64, node: Observation) {
        let wait = self.wait.filter(|(durable, _)| *durable == node.durable);
        self.wait = (node.durable < node.last).then(|| wait.unwrap_or((node.durable, now_us)));
        self.has_waited |= (self.wait).is_some_and(|(_, since_us)| since_us + SLOW_US <= now_us);
        let led = std::mem::replace(&mut self.led, node.is_transferring.then_some(node.term));
        self.transfers += u64::from(led.is_some_and(|it| node.term == it + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader of term 1 waits for its disk, and then follows in `term`.
    fn watched(wait_us: u64, flushed: u64, term: u64) -> (bool, u64) {
        let mut watch = StallWatch::default();
        let mut node = Observation {
            term: 1,
            is_transferring: true,
            last: 9,
            durable: 0,
        };
        watch.observe(0, node);
        node.durable = flushed;
        watch.observe(wait_us, node);
        (node.term, node.is_transferring, node.durable) = (term, false, 9);
        watch.observe(wait_us + 1, node);
        node.term = 2;
        watch.observe(wait_us + 2, node);
        (watch.has_waited, watch.transfers)
    }

    #[test]
    fn waits_and_transfers_are_noted() {
        assert_eq!(watched(SLOW_US, 0, 2), (true, 1));
        assert_eq!(watched(SLOW_US - 1, 0, 2), (false, 1), "it is too early");
        assert_eq!(
            watched(SLOW_US, 1, 2),
            (false, 1),
            "the disk makes progress"
        );
        assert_eq!(watched(SLOW_US, 0, 1), (true, 0), "it has stepped down");
    }
}
