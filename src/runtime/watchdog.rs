//! Notices from the thread `limits` that the thread of consensus or of the network is stuck in a
//! turn, as on a frozen volume. All groups of the host then count as stalled, also quiescent ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crossbeam_utils::CachePadded;

use crate::request::time_limits::Limits;
use crate::runtime::scheduler::{Common, Groups};
use crate::unhealthy::Unfit;
use crate::util::panic;

/// A stuck thread is checked so many times in an election timeout, to see its return.
const CHECKS_WHILE_STUCK: u64 = 10;

/// When the running turn of a thread began; 0 between turns.
#[derive(Clone, Debug, Default)]
pub(crate) struct TurnStart(Arc<CachePadded<AtomicU64>>);

impl TurnStart {
    pub(super) fn set(&self, at_us: u64) {
        self.0.store(at_us, Ordering::Relaxed);
    }

    pub(super) fn clear(&self) {
        self.set(0);
    }

    fn elapsed_us(&self, now_us: u64) -> u64 {
        match self.0.load(Ordering::Relaxed) {
            0 => 0,
            began_us => now_us.saturating_sub(began_us),
        }
    }
}

pub(crate) struct Watchdog {
    watched: Vec<TurnStart>,
    /// The shortest election timeout of the groups; `None` after these have changed.
    limit_us: Option<u64>,
    due_us: u64,
    is_stuck: bool,
}

impl Watchdog {
    pub(super) fn new(watched: Vec<TurnStart>) -> Self {
        Self {
            watched,
            limit_us: None,
            due_us: u64::MAX,
            is_stuck: false,
        }
    }

    /// Judges each group by its own election timeout.
    fn publish(&mut self, groups: &Groups<Limits>, stuck_us: u64) {
        let (was_stuck, mut node) = (std::mem::take(&mut self.is_stuck), 0);
        for part in groups.parts() {
            let is_stuck = stuck_us >= part.agent.election_timeout_us;
            part.shared.consensus.health.set_stuck(is_stuck);
            self.is_stuck |= is_stuck;
            node = part.shared.identity.id.0;
        }
        let reason = Unfit::Unresponsive;
        if self.is_stuck && !was_stuck {
            panic::log(|| tracing::warn!(node, "node unfit: {reason}"));
        } else if was_stuck && !self.is_stuck {
            panic::log(|| tracing::info!(node, "consensus runs again"));
        }
    }
}

impl Common<Limits> for Watchdog {
    fn opened(&mut self, limits: &mut Limits) {
        let timeout_us = limits.election_timeout_us;
        self.limit_us = self.limit_us.map(|limit_us| limit_us.min(timeout_us));
        self.due_us = 0;
    }

    fn closed(&mut self, _: u32) {
        self.limit_us = None;
    }

    fn deadline_us(&self) -> u64 {
        self.due_us
    }

    fn tick(&mut self, groups: &mut Groups<Limits>, now_us: u64) -> usize {
        if now_us < self.due_us {
            return 0;
        }
        let timeouts = groups.parts().map(|part| part.agent.election_timeout_us);
        let limit_us = *self
            .limit_us
            .get_or_insert_with(|| timeouts.fold(u64::MAX, u64::min));
        let turns_us = self.watched.iter().map(|turn| turn.elapsed_us(now_us));
        let stuck_us = turns_us.max().unwrap_or(0);
        // If this thread is late too, the whole process has stood still.
        let is_on_time = now_us - self.due_us < limit_us / 2;
        if self.is_stuck || stuck_us >= limit_us && is_on_time {
            self.publish(groups, stuck_us);
        }
        let left_us = limit_us.checked_sub(stuck_us);
        self.due_us = now_us.saturating_add(left_us.unwrap_or(limit_us / CHECKS_WHILE_STUCK));
        0
    }
}
