//! The loop of all simulators: polls what is ready, and skips the time in which nothing can happen.
//!
//! A simulator supplies what makes it differ: the order of its polls, its events, and its faults.
//! All of them run their nodes on a [`SimServer`](crate::sim::server::SimServer), and pass each
//! poll to [`RaftChecks`](crate::sim::invariants::raft::RaftChecks).
//!
//! A run fails if its time stands still for a million polls, and names the busiest stages. All
//! kinds of runs check the same invariants of Raft after each poll (`invariants/raft.rs`).

use crate::sim::invariants::{CheckResult, Violation};

pub(crate) trait EventLoop {
    fn now_us(&self) -> u64;

    /// Polls and checks the next task that is ready. Returns false if there is none.
    fn poll_next(&mut self) -> Result<bool, Violation>;

    /// The time of the next event, while no task is ready.
    fn next_us(&self) -> u64;

    /// Sets the time to `now_us`, and handles the events that are due.
    fn advance_to(&mut self, now_us: u64) -> CheckResult;

    /// Polls one task, or continues at the next event. Returns whether nothing is left to do before
    /// `until_us`.
    fn turn(&mut self, until_us: u64) -> Result<bool, Violation> {
        if self.poll_next()? {
            return Ok(false);
        }
        if self.now_us() >= until_us {
            return Ok(true);
        }
        self.advance_to(self.next_us().min(until_us).max(self.now_us() + 1))?;
        Ok(false)
    }

    fn run_for(&mut self, time_us: u64) -> CheckResult {
        let until_us = self.now_us() + time_us;
        while !self.turn(until_us)? {}
        Ok(())
    }
}
