//! The threads that the groups of a host share, in the layout `Threads::Shared`.
//!
//! The threads `node` and `disk` are the product's workers, with the loan and the offload between
//! them. The journal takes the product's steps. The pools are simulated, and have the product's
//! size.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};

use ringbuf::{ReadySet, Sleeper};
use storage::backend::OnComplete;
use storage::journal::{Journaled, SteppedJournal, ThreadWaits, replay};
use storage::{Memory, StorageError};

use crate::config::Config;
use crate::sim::capacity::bulk_time::TimedSetup;
use crate::sim::capacity::machine::Ballast;
use crate::sim::capacity::many_groups::database::Database;
use crate::sim::capacity::many_groups::plan::{SharedPlan, SharedScenario};
use crate::sim::capacity::many_groups::pool::{DiskThread, SimPool};
use crate::sim::capacity::many_groups::queue::{DiskQueue, Notice, QueueSpeed, Work};
use crate::sim::capacity::many_groups::stall::StallWatch;
use crate::sim::driver::SimDriver;
use crate::sim::node::Process;
use crate::sim::node::clock::NodeClock;
use crate::sim::nodes::Replica;
use crate::sim::server::{NodeSetup, SimServer};
use crate::state_machine::StateMachine;
use crate::util::clock::micros;

/// All times are true times.
pub(in crate::sim::capacity) struct HostThreads {
    /// The host's directory, with the queue.
    pub(super) root: Memory,
    pub(super) queue: Arc<DiskQueue>,
    notices: Receiver<Notice>,
    /// The flushes and direct writes in flight, by their ends.
    completions: BTreeMap<u64, Vec<OnComplete>>,
    /// Each state machine keeps its state on the volume.
    has_databases: bool,
    /// When the thread `node` polls next without a wake-up.
    pub(super) node_due_us: u64,
    /// The CPU time of a group's turn on that thread.
    pub(super) turn_us: u64,
    /// By group, the number of its turns.
    pub(super) turns: Vec<u64>,
    /// By group.
    pub(super) stalls: Vec<StallWatch>,
    pub(super) disk: DiskThread,
    preallocation: SimPool<Work, ()>,
    pub(super) journal: SteppedJournal<Memory>,
    /// The ends of the last steps of the journal's thread, of the write-back and of `transfer`.
    journal_free_us: u64,
    write_back_free_us: u64,
    pub(super) transfer_free_us: u64,
    /// The groups whose background stages were woken.
    pub(super) woken: ReadySet,
    sleeper: Sleeper,
}

impl HostThreads {
    /// Replays the journal on the volume, and starts the next one.
    pub(in crate::sim::capacity) fn start(
        volume: &Memory,
        plan: SharedPlan,
        clock: &NodeClock,
    ) -> Result<Self, StorageError> {
        let (sender, notices) = mpsc::channel();
        let queue = Arc::new(DiskQueue::new(clock.clone(), sender));
        let root = volume.with_queue(queue.clone());
        if !plan.has_direct_writes {
            root.refuse_direct_writes();
        }
        replay(&root)?;
        let journal = SteppedJournal::start(root.clone(), plan.journal());
        Ok(Self {
            root,
            queue,
            notices,
            completions: BTreeMap::new(),
            has_databases: plan.scenario == SharedScenario::HoldBesideDatabases,
            node_due_us: 0,
            turn_us: 0,
            turns: vec![0; plan.groups],
            stalls: vec![StallWatch::default(); plan.groups],
            disk: DiskThread::new(clock.clone()),
            preallocation: SimPool::new(),
            journal: journal.expect("it needs no thread"),
            journal_free_us: 0,
            write_back_free_us: 0,
            transfer_free_us: 0,
            woken: ReadySet::new(plan.groups),
            sleeper: Sleeper::new(|| ()),
        })
    }

    /// Sets up a node that runs on these threads.
    pub(in crate::sim::capacity) fn set_up_node<'a>(
        &self,
        at: Replica,
        server: &SimServer,
        config: &'a Config,
        state: Ballast,
        nonce: u64,
    ) -> TimedSetup<'a> {
        let machine: Box<dyn StateMachine> = if self.has_databases {
            let directory = self.root.folder(&format!("state-{}", at.number()));
            Box::new(Database { state, directory })
        } else {
            Box::new(state)
        };
        let directory = self.root.folder(&format!("group-{}", at.number()));
        let dir = Journaled::new(directory.clone(), Some(self.journal.journal().clone()));
        let append = server.wakers(at.group).append;
        let setup = NodeSetup {
            on_complete: Some(Arc::new(move || append.wake())),
            disk: self.disk.waker(at.group),
            background: Some(self.woken.waker(at.group, &self.sleeper)),
            ..NodeSetup::new(config, dir, machine, nonce)
        };
        TimedSetup {
            setup,
            directory,
            bulk_time: Some(self.queue.clone()),
        }
    }

    /// A group begins to run.
    pub(in crate::sim::capacity) fn add(&mut self, group: usize, process: &mut Process) {
        self.disk.add(group, process);
    }

    /// All groups are open, which has taken no time. The disk is fast from now on.
    pub(in crate::sim::capacity) fn finish_start(&self) {
        self.queue.set_speed(QueueSpeed::FAST);
    }

    /// When one of the threads has work. `driver` is the worker of the thread `node`.
    pub(in crate::sim::capacity) fn deadline_us(&self, driver: &SimDriver) -> u64 {
        if driver.is_notified() || !self.woken.is_empty() {
            return 0;
        }
        let times = [
            self.disk.deadline_us(),
            self.preallocation.deadline_us(),
            self.journal_due_us(),
            self.write_back_due_us(),
        ];
        let completion_us = self.completions.keys().next().copied();
        times
            .into_iter()
            .chain(completion_us)
            .fold(self.node_due_us, u64::min)
    }

    /// Ends the flushes that are over, and takes the due steps of `disk` and the storage's threads.
    pub(super) fn run_storage(&mut self, now_us: u64) {
        self.disk.run(now_us, &self.queue);
        while let Some(first) = self.completions.first_entry()
            && *first.key() <= now_us
        {
            first.remove().iter().for_each(|on_complete| on_complete());
            self.node_due_us = 0;
        }
        while self.journal_due_us() <= now_us {
            self.journal_free_us = self.queue.step(|| self.journal.step_thread());
        }
        if self.write_back_due_us() <= now_us {
            self.write_back_free_us = self.queue.step(|| self.journal.step_write_back());
        }
        self.preallocation
            .step((now_us, &self.queue), |work| work(), drop);
    }

    pub(super) fn take_notices(&mut self) {
        for notice in self.notices.try_iter() {
            match notice {
                Notice::Completion {
                    time_us,
                    on_complete,
                } => self
                    .completions
                    .entry(time_us)
                    .or_default()
                    .extend(on_complete),
                Notice::Background(work) => self.preallocation.waiting.push_back(work),
            }
        }
    }

    fn journal_due_us(&self) -> u64 {
        match self.journal.thread_waits() {
            ThreadWaits::WakeUp => u64::MAX,
            // A step would report the direct write before its end.
            ThreadWaits::Disk if self.journal.direct_writes() != 0 => u64::MAX,
            ThreadWaits::Disk | ThreadWaits::Processor => self.journal_free_us,
            ThreadWaits::Timeout(time) => self.journal_free_us + micros(time),
        }
    }

    fn write_back_due_us(&self) -> u64 {
        if self.journal.is_writing_back() {
            self.write_back_free_us
        } else {
            u64::MAX
        }
    }
}
