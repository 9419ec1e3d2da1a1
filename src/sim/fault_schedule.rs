//! The fault schedule: when the next fault is injected, and when lasting ones end.

use crate::sim::nodes::Replica;
use crate::sim::plan::RunPlan;
use crate::sim::rng::Rng;

/// How to end a lasting fault.
#[derive(Clone, Debug)]
pub(super) enum Undo {
    /// Reopens these directions, `(to, from)`.
    Cuts(Vec<(usize, usize)>),
    Network,
    /// The wall clock of a host is right again.
    Clock(usize),
    /// The disk of a host has space again.
    DiskSpace(usize),
    /// Reads from the disk of a host work again.
    Reads(usize),
}

pub(crate) struct FaultSchedule {
    pub(super) rng: Rng,
    pub(super) next_us: u64,
    /// Once the time has come: polls left until the fault is injected.
    pub(super) in_polls: Option<u64>,
    /// The next fault is a power cut of this node's host.
    pub(super) aimed: Option<Replica>,
    pub(super) undos: Vec<(u64, Undo)>,
}

impl FaultSchedule {
    pub(crate) fn new(mut rng: Rng, plan: &RunPlan) -> Self {
        let next_us = if plan.faults.is_empty() {
            u64::MAX
        } else {
            rng.around(plan.fault_interval_us)
        };
        Self {
            rng,
            next_us,
            in_polls: None,
            aimed: None,
            undos: Vec::new(),
        }
    }

    /// Time of the next event: a fault begins or ends.
    pub(crate) fn next_us(&self) -> u64 {
        let undo = self.undos.iter().map(|(at, _)| *at).min();
        self.next_us.min(undo.unwrap_or(u64::MAX))
    }

    /// Cuts the power of a node's host before the next poll.
    pub(super) fn aim_power_cut(&mut self, at: Replica) {
        (self.aimed, self.in_polls) = (Some(at), Some(0));
    }

    /// The group whose node a fault hits, if it does not hit the whole host.
    pub(super) fn pick_group(&mut self, groups: usize) -> usize {
        match groups {
            1 => 0,
            _ => self.rng.below(groups as u64) as usize,
        }
    }

    /// Whether the next fault is injected before the next poll. Counts the polls.
    pub(crate) fn is_due(&mut self) -> bool {
        match &mut self.in_polls {
            None => false,
            Some(0) => true,
            Some(left) => {
                *left -= 1;
                false
            }
        }
    }
}
