//! Finds the steps of commands and reads in each turn, and publishes those that are worth polling
//! for (`request/steps.rs`). Heartbeats are no steps, so an idle group lets all threads sleep.

use ringbuf::{IdleStrategy, Turnaround};

use crate::flow::consensus::Engine;
use crate::request::steps::Progress;

/// For so long after a request of this node, its callers may wait for the group's steps.
const AWAITED_US: u64 = 2_000;

#[derive(Default)]
pub(super) struct StepFinder {
    commands: Turnaround,
    reads: Turnaround,
    /// The reads of this node so far.
    own_reads: u64,
    /// `Core::reads_of_peers` at the last turn.
    reads_of_peers: u32,
    awaited_until_us: u64,
    is_off: bool,
    /// Whether commands and reads were quick at the last turn.
    were_quick: (bool, bool),
}

impl StepFinder {
    pub(super) fn new(idle: IdleStrategy) -> Self {
        Self {
            is_off: idle == IdleStrategy::Park,
            ..Self::default()
        }
    }
}

impl Engine {
    /// Ends a turn that has taken so many proposals and reads of this node.
    pub(super) fn publish_step(&mut self, now_us: u64, proposals: usize, reads: usize) {
        let (finder, core) = (&mut self.steps, &self.core);
        if finder.is_off {
            return;
        }
        if proposals + reads > 0 {
            finder.awaited_until_us = now_us + AWAITED_US;
        }
        // A follower has done its part only when its own copy is durable.
        let ended = if core.is_leader() {
            core.commit()
        } else {
            core.commit().min(self.shared.watermarks.durable.get())
        };
        let of_commands = finder.commands.step(now_us, core.last_index(), ended);
        finder.own_reads += reads as u64;
        let confirmed = finder.own_reads.saturating_sub(self.reads.count() as u64);
        let of_reads = finder.reads.step(now_us, finder.own_reads, confirmed);
        let served = core.reads_of_peers();
        // Only the commands tell this node whether its peers are near.
        let of_peers = std::mem::replace(&mut finder.reads_of_peers, served) != served
            && finder.commands.is_quick();
        let progress = Progress {
            is_step: of_commands || of_reads || of_peers,
            is_in_flight: finder.commands.expects_step() || finder.reads.expects_step(),
            is_awaited: now_us < finder.awaited_until_us,
            are_commands_quick: finder.commands.is_quick(),
            are_reads_quick: finder.reads.is_quick(),
        };
        let are_quick = (progress.are_commands_quick, progress.are_reads_quick);
        if std::mem::replace(&mut finder.were_quick, are_quick) != are_quick || progress.is_step {
            self.shared.requests.table.steps().publish(&progress);
        }
    }
}
