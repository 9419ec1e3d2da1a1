//! Checks that a stage with work is polled, and that one group's fault ends no other.
//!
//! Simulated stages have no threads and are all polled in the end, so a lost notification would go
//! unnoticed. In production the thread would sleep on, or poll only its other groups. So the
//! threads of a host exist here as well, as far as they choose what to poll: their wakers mark
//! groups, and the product's [`Groups`] combines the marks, the timers and the groups with work
//! left. A stage that has work must be chosen. Each thread learns what the scheduler's polls have
//! left to do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use ringbuf::{ReadySet, Sleeper, Waker};

use crate::error::Fault;
use crate::flow::links::shared::Shared;
use crate::flow::links::wakers::Wakers;
use crate::runtime::group::shutdown::Ending;
use crate::runtime::group::stages::BackgroundStages;
use crate::runtime::scheduler::{Agent, Groups, Part};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::node::disk::{SimDisk, SimStages};
use crate::sim::node::task::Task;
use crate::types::NodeId;

/// The stages that have a thread of their own under `Threads::PerStage`, and whether they are
/// background stages.
const STAGES: [(&str, bool); 8] = [
    ("consensus", false),
    ("append", false),
    ("network", false),
    ("apply", false),
    ("reply", false),
    ("limits", true),
    ("background", true),
    ("transfer", true),
];

fn stage_of(task: Task) -> usize {
    match task {
        Task::Consensus => 0,
        Task::Write | Task::Flush | Task::FinishFlush => 1,
        Task::Receive | Task::Send => 2,
        Task::Apply => 3,
        Task::Reply => 4,
        Task::TimeLimits => 5,
        Task::Background => 6,
        Task::Transfer => 7,
    }
}

/// All stages of a node.
pub(crate) type AllStages<'a> = (&'a mut SimStages, &'a mut BackgroundStages<SimDisk>);

/// Whether the stage has work, and when it has some without any input.
fn state_of(stage: usize, (stages, background): &mut AllStages<'_>) -> (bool, u64) {
    match stage {
        0 => (stages.consensus.has_work(), stages.consensus.deadline_us()),
        1 => (stages.append.has_entries(), stages.append.deadline_us()),
        2 => (stages.network.has_work(), u64::MAX),
        3 => (stages.apply.has_work(), stages.apply.deadline_us()),
        4 => (stages.reply.has_work(), u64::MAX),
        5 => (
            background.limits.has_work(),
            background.limits.deadline_us(),
        ),
        6 => (
            background.worker.has_work(),
            background.worker.deadline_us(),
        ),
        _ => (
            background.transfer.has_work(),
            background.transfer.deadline_us(),
        ),
    }
}

/// As [`state_of`], for the stage of a task.
pub(crate) fn state_of_task(task: Task, stages: &mut AllStages<'_>) -> (bool, u64) {
    state_of(stage_of(task), stages)
}

/// Stands for a stage of one group on its thread.
struct Probe {
    stage: usize,
    /// By stage, a bit: its thread is about to poll the group.
    chosen: Arc<AtomicU16>,
    /// The scheduler has polled the stage since the last turn.
    was_polled: bool,
    has_work: bool,
    due_us: u64,
    fault: Option<Fault>,
}

impl Agent for Probe {
    type Common = ();

    fn turn(&mut self, (): &mut (), _: u64) -> Result<usize, Fault> {
        if let Some(fault) = self.fault.take() {
            return Err(fault);
        }
        if !std::mem::take(&mut self.was_polled) {
            self.chosen.fetch_or(1 << self.stage, Ordering::Relaxed);
        }
        Ok(0)
    }

    fn has_work(&mut self) -> bool {
        self.has_work || self.chosen.load(Ordering::Relaxed) >> self.stage & 1 == 1
    }

    fn deadline_us(&self) -> u64 {
        self.due_us
    }

    fn drained(&mut self) -> bool {
        false // The simulator ends the group.
    }

    fn drain_limit_us(_: &Ending) -> u64 {
        u64::MAX
    }

    fn close(&mut self) {}

    fn stage(&self) -> &'static str {
        STAGES[self.stage].0
    }
}

/// The thread of a stage, for all groups of a host.
struct StageThread {
    sleeper: Sleeper,
    ready: ReadySet,
    groups: Groups<Probe>,
}

impl StageThread {
    fn new(groups: usize) -> Self {
        Self {
            sleeper: Sleeper::new(|| ()),
            ready: ReadySet::new(groups + 1),
            groups: Groups::new(),
        }
    }

    /// Chooses which groups to poll next, as `runtime/worker.rs` does.
    fn choose(&mut self, now_us: u64) {
        let groups = &mut self.groups;
        self.ready.take(|number| groups.poll_next(number));
        groups.poll_due(now_us);
        groups.turn(&mut (), now_us, || now_us, |_| ());
        groups.end_turn(now_us);
        while groups.take_ended().is_some() {}
    }

    /// The scheduler has polled a group's stage, and this is what it has left.
    fn was_polled(&mut self, number: usize, (has_work, due_us): (bool, u64), now_us: u64) {
        let groups = &mut self.groups;
        self.ready.take(|marked| {
            if marked != number {
                groups.poll_next(marked);
            }
        });
        groups.with(number, |probe| {
            probe
                .chosen
                .fetch_and(!(1 << probe.stage), Ordering::Relaxed);
            (probe.was_polled, probe.has_work, probe.due_us) = (true, has_work, due_us);
        });
        groups.poll_next(number);
        self.choose(now_us);
        if has_work {
            self.choose(now_us);
        }
    }
}

/// The threads of a host, by stage. Groups are numbered from 1.
pub(crate) struct Threads {
    threads: [StageThread; STAGES.len()],
    /// The number of stages, from the first on, that a driver runs instead. `world/driven.rs`
    /// checks those.
    driven: usize,
}

/// The stages of one group that the threads are about to poll.
#[derive(Debug, Default)]
pub(crate) struct Chosen {
    stages: Arc<AtomicU16>,
    /// The work and the deadline that each stage had left after its last poll.
    left: [Option<(bool, u64)>; STAGES.len()],
}

impl Drop for Threads {
    /// The last handle of a node waits until no thread runs a part of it.
    fn drop(&mut self) {
        for thread in &mut self.threads {
            thread.groups.remove_all();
        }
    }
}

impl Chosen {
    fn contains(&self, stage: usize) -> bool {
        self.stages.load(Ordering::Relaxed) >> stage & 1 == 1
    }
}

impl Threads {
    pub(crate) fn new(groups: usize, is_driven: bool) -> Self {
        let is_on_driver = |(_, is_background): &&(&str, bool)| is_driven && !is_background;
        Self {
            threads: STAGES.map(|_| StageThread::new(groups)),
            driven: STAGES.iter().take_while(is_on_driver).count(),
        }
    }

    /// The wakers of a group.
    pub(crate) fn wakers(&self, number: usize) -> Wakers {
        let of = |stage: usize| -> Waker {
            let thread = &self.threads[stage];
            thread.ready.waker(number, &thread.sleeper)
        };
        Wakers {
            consensus: of(0),
            append: of(1),
            network: of(2),
            apply: of(3),
            reply: of(4),
            limits: of(5),
            background: of(6),
            transfer: of(7),
        }
    }

    /// A group begins to run.
    pub(crate) fn add(
        &mut self,
        number: usize,
        shared: &Arc<Shared>,
        ending: &Arc<Ending>,
    ) -> Chosen {
        let chosen = Chosen::default();
        for (stage, label) in STAGES.iter().enumerate() {
            ending.enter(&label.0, label.1);
            let part = Part {
                agent: Probe {
                    stage,
                    chosen: chosen.stages.clone(),
                    was_polled: false,
                    has_work: false,
                    due_us: u64::MAX,
                    fault: None,
                },
                shared: shared.clone(),
                host: shared.requests.table.host(),
                ending: ending.clone(),
                label,
            };
            self.threads[stage].groups.add(number, part);
        }
        chosen
    }

    /// A group has ended.
    pub(crate) fn remove(&mut self, number: usize) {
        for thread in &mut self.threads {
            thread.groups.end(number);
            while thread.groups.take_ended().is_some() {}
        }
    }

    /// A stage of a group has failed.
    pub(crate) fn fail(&mut self, number: usize, fault: Fault, now_us: u64) {
        let thread = &mut self.threads[stage_of(Task::Write)];
        thread
            .groups
            .with(number, |probe| probe.fault = Some(fault));
        thread.groups.poll_next(number);
        self.threads
            .iter_mut()
            .for_each(|thread| thread.choose(now_us));
    }

    /// Whether the stage of a task says that a poll would do nothing, and its thread relies on
    /// that: see `Agent::KNOWS_ITS_WORK`.
    pub(crate) fn is_idle(task: Task, now_us: u64, mut stages: AllStages<'_>) -> bool {
        match task {
            Task::Consensus | Task::Write | Task::Send => {
                let (has_work, due_us) = state_of(stage_of(task), &mut stages);
                !has_work && now_us < due_us
            }
            _ => false,
        }
    }

    /// Checks all stages of a node after a poll of `task`. A poll without progress has given no
    /// stage work.
    pub(crate) fn check(
        &mut self,
        (number, id): (usize, NodeId),
        (task, work): (Task, usize),
        now_us: u64,
        chosen: &mut Chosen,
        mut stages: AllStages<'_>,
    ) -> CheckResult {
        let polled = stage_of(task);
        if polled >= self.driven {
            let left = state_of(polled, &mut stages);
            let is_news = left.0 || chosen.left[polled] != Some(left);
            if is_news || chosen.contains(polled) || !self.threads[polled].ready.is_empty() {
                self.threads[polled].was_polled(number, left, now_us);
                chosen.left[polled] = Some(left);
            }
        }
        if work == 0 {
            return Ok(());
        }
        for (stage, thread) in self.threads.iter_mut().enumerate().skip(self.driven) {
            if stage == polled || chosen.contains(stage) {
                continue;
            }
            let (has_work, due_us) = state_of(stage, &mut stages);
            if !has_work {
                continue;
            }
            thread.choose(now_us);
            if !chosen.contains(stage) && now_us < due_us {
                return violation(
                    "stages with work are polled",
                    format_args!(
                        "node {id}: {} has work after a poll of {task:?}, but its thread was not notified",
                        STAGES[stage].0
                    ),
                );
            }
        }
        Ok(())
    }

    /// Checks that the threads poll the stages of a node whose time has come.
    pub(crate) fn check_timers(
        &mut self,
        id: NodeId,
        now_us: u64,
        chosen: &Chosen,
        mut stages: AllStages<'_>,
    ) -> CheckResult {
        for (stage, thread) in self.threads.iter_mut().enumerate().skip(self.driven) {
            let (_, due_us) = state_of(stage, &mut stages);
            // Its thread knows only what was due after the last poll.
            if due_us > now_us || chosen.left[stage].is_none_or(|left| left.1 != due_us) {
                continue;
            }
            thread.choose(now_us);
            if !chosen.contains(stage) {
                return violation(
                    "stages that are due are polled",
                    format_args!(
                        "node {id}: {} was due {} us ago, but its thread does not poll it",
                        STAGES[stage].0,
                        now_us - due_us
                    ),
                );
            }
        }
        Ok(())
    }
}
