//! A host of a simulated cluster: its server, its journal, and its faults.

use storage::Memory;

use crate::sim::driver::SimDriver;
use crate::sim::journal::SimJournal;
use crate::sim::node::ArmedFaults;
use crate::sim::node::clock::TRUE_RATE;
use crate::sim::plan::RunPlan;
use crate::sim::rng::Rng;
use crate::sim::server::SimServer;

/// The disk of a journal that several groups share.
pub(crate) struct HostDisk {
    pub(crate) memory: Memory,
    pub(crate) armed: ArmedFaults,
    pub(crate) is_full: bool,
    pub(crate) reads_fail: bool,
    /// Bits of the groups that have ended with a failing disk while this process runs. The journal
    /// may still hold their files.
    pub(crate) failed_groups: u32,
}

impl HostDisk {
    pub(crate) fn fail_reads(&mut self, fail: bool) {
        self.memory.fail_reads(fail);
        self.reads_fail = fail;
    }
}

/// A host across all its restarts.
pub(crate) struct SimHost {
    pub(crate) process: Option<SimServer>,
    /// The journal of that process; `None` until a replay has succeeded.
    pub(crate) journal: Option<SimJournal>,
    pub(crate) disk: HostDisk,
    /// An embedder drives its processes.
    pub(crate) is_driven: bool,
    pub(crate) rate_ppm: u64,
    pub(crate) wall_offset_us: i64,
    /// The largest error that its wall clock has had for more than a moment.
    pub(crate) worst_wall_us: u64,
    /// The wall clock has been wrong in a way that `worst_wall_us` does not excuse.
    pub(crate) has_had_wrong_clock: bool,
    /// The host has led a group as its only voter.
    pub(crate) has_led_alone: bool,
    /// When its nodes start for the first time.
    pub(crate) first_start_us: u64,
    /// While paused: the end of the pause.
    pub(crate) paused_until_us: Option<u64>,
    /// Flushes are slow until then.
    pub(crate) slow_until_us: u64,
    /// A task whose thread is descheduled, and until when.
    pub(crate) stalled: Option<(u16, u64)>,
    /// The host is shutting down: it ends once none of its nodes runs.
    pub(crate) leaves: bool,
    /// The host's connections may have something to receive, or its embedder is awake.
    pub(crate) receives: bool,
}

impl SimHost {
    pub(crate) fn new(at: usize, plan: &RunPlan, rng: &mut Rng) -> Self {
        let rate_ppm = TRUE_RATE - plan.skew_ppm + rng.below(2 * plan.skew_ppm + 1);
        let drawn_us = rng.below(2_000_000) as i64 - 1_000_000;
        let wall_offset_us = if plan.has_right_clocks { 0 } else { drawn_us };
        Self {
            process: None,
            journal: None,
            disk: HostDisk {
                memory: Memory::new(!rng.clone().next()),
                armed: ArmedFaults::default(),
                is_full: false,
                reads_fail: false,
                failed_groups: 0,
            },
            is_driven: plan.driven_hosts >> at & 1 == 1,
            rate_ppm,
            wall_offset_us,
            worst_wall_us: wall_offset_us.unsigned_abs(),
            has_had_wrong_clock: false,
            has_led_alone: false,
            first_start_us: rng.below(100_000),
            paused_until_us: None,
            slow_until_us: 0,
            stalled: None,
            leaves: false,
            receives: false,
        }
    }

    /// Ends a moment in which the wall clock is wrong.
    pub(crate) fn set_clock_back(&self) {
        if let Some(process) = &self.process {
            process.clock.jump(self.wall_offset_us);
        }
    }

    pub(crate) fn journal(&mut self) -> Option<&mut SimJournal> {
        self.journal.as_mut()
    }

    pub(crate) fn driver(&self) -> Option<&SimDriver> {
        self.process.as_ref()?.driver.as_ref()
    }

    pub(crate) fn driver_mut(&mut self) -> Option<&mut SimDriver> {
        self.process.as_mut()?.driver.as_mut()
    }

    pub(crate) fn runs(&self) -> bool {
        self.process.is_some() && self.paused_until_us.is_none()
    }

    /// The tasks whose threads may run now.
    pub(crate) fn schedulable(&self) -> u16 {
        if self.runs() {
            !self.stalled.map_or(0, |(task, _)| task)
        } else {
            0
        }
    }
}
