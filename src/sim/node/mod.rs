//! A simulated node: its disk, which survives restarts, and the stages of its current process.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod job;
pub(crate) mod task;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ringbuf::Waker;
use storage::lock::Mutex;
use storage::{Incarnation, Memory, Reader, Recovered, StorageError};

use crate::config::Config;
use crate::error::{Fault, RequestError, StartError};
use crate::feed::subscription::Subscription;
use crate::flow::append::Wait;
use crate::flow::links::shared::Shared;
use crate::flow::network::link::Link;
use crate::node::Node;
use crate::raft::Core;
use crate::request::completion_queue::CompletionQueue;
use crate::request::token::Reply;
use crate::runtime::group::Group;
use crate::runtime::group::shutdown::Ending;
use crate::runtime::group::stages::{BackgroundStages, Stages};
use crate::runtime::loan::Borrower;
use crate::sim::invariants::events::Subscriber;
use crate::sim::invariants::leadership::LogCopy;
use crate::sim::invariants::logs::{DurableState, LogModel};
use crate::sim::invariants::quiesce::SeenQuiescence;
use crate::sim::invariants::seen::SeenNode;
use crate::sim::invariants::standstill::Spins;
use crate::sim::invariants::states::StateChecks;
use crate::sim::invariants::wakes::Chosen;
use crate::sim::machine::recorder::MachineDisk;
use crate::sim::node::clock::NodeClock;
use crate::sim::node::disk::{SimDisk, SimStages};
use crate::sim::node::task::Task;
use crate::sim::release::{NodeFailure, Release};
use crate::types::NodeId;

/// A reply in flight to a client: the operation's number and the outcome.
pub(crate) type Answer = (u64, Result<Reply, RequestError>);

/// Replies that clients have not taken yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct Answers(Arc<Mutex<Vec<Answer>>>);

impl Answers {
    pub(crate) fn push(&self, answer: Answer) {
        self.0.lock().push(answer);
    }

    pub(crate) fn take(&self) -> Vec<Answer> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// The running part of a node, between a start and its end.
pub(crate) struct Process {
    pub(crate) stages: SimStages,
    pub(crate) background: BackgroundStages<SimDisk>,
    /// `None`: a thread `disk` has taken the borrower. Otherwise the append stage is never lent.
    pub(crate) borrower: Option<Borrower<SimDisk>>,
    pub(crate) node: Node,
    pub(crate) queue: CompletionQueue,
    pub(crate) shared: Arc<Shared>,
    pub(crate) ending: Arc<Ending>,
    pub(crate) reader: Reader,
    pub(crate) clock: NodeClock,
    pub(crate) answers: Answers,
    /// When the current flush completes; `None` if there is none, or if it is a batch of a host's
    /// journal.
    pub(crate) flush_done_us: Option<u64>,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// The compaction index at the last check.
    pub(crate) compact: u64,
    /// The node's stages that the threads of its host are about to poll.
    pub(crate) chosen: Chosen,
    pub(crate) events: Subscriber,
    pub(crate) quiescence: SeenQuiescence,
    pub(crate) subscription: Option<Subscription>,
    pub(crate) states: StateChecks,
    /// A driver runs `stages`, and asks them for their work and their deadline.
    is_driven: bool,
}

/// Why a process did not start.
#[derive(Debug)]
pub(crate) enum StartFailure {
    Storage(StorageError),
    Machine(String),
}

impl From<StorageError> for StartFailure {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

impl From<StartError> for StartFailure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Storage(error) => Self::Storage(error),
            other => Self::Machine(other.to_string()),
        }
    }
}

impl fmt::Display for StartFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(error) => error.fmt(f),
            Self::Machine(why) => f.write_str(why),
        }
    }
}

/// A process and the recovery report.
pub(crate) type Started = (Process, Recovered);

impl Process {
    /// `disk` wakes the thread `disk`, if there is one.
    pub(crate) fn new(
        group: Group<SimDisk>,
        config: &Config,
        reader: Reader,
        clock: NodeClock,
        disk: Waker,
        is_driven: bool,
    ) -> Self {
        let Group {
            handles,
            stages,
            background,
        } = group;
        let (stages, borrower) = Stages::with_loan(stages, disk);
        let (shared, ending) = (handles.shared.clone(), handles.ending.clone());
        let node = Node::new(handles, config, None).framed();
        let queue = node
            .completion_queue(|| ())
            .expect("the first queue of a node");
        Self {
            events: Subscriber::new(stages.consensus.core()),
            quiescence: SeenQuiescence::default(),
            subscription: None,
            states: StateChecks::default(),
            is_driven,
            stages,
            background,
            borrower: Some(borrower),
            node,
            queue,
            shared,
            ending,
            reader,
            clock,
            answers: Answers::default(),
            flush_done_us: None,
            committed: 0,
            applied: 0,
            compact: 0,
            chosen: Chosen::default(),
        }
    }

    /// Polls one task, as its thread would. A commit index that the task postpones follows at once.
    pub(crate) fn poll(&mut self, task: Task, connections: &mut impl Link) -> Result<usize, Fault> {
        let work = self.poll_and_postpone(task, connections)?;
        self.stages.consensus.publish_postponed_commit();
        Ok(work)
    }

    /// Polls one task. Other tasks may run before a postponed commit index is published.
    pub(crate) fn poll_and_postpone(
        &mut self,
        task: Task,
        connections: &mut impl Link,
    ) -> Result<usize, Fault> {
        let now_us = self.clock.now_us();
        let Stages {
            consensus,
            append,
            network,
            apply,
            reply,
        } = &mut self.stages;
        let work = match task {
            Task::Receive => unreachable!("the host receives for all of its nodes"),
            Task::FinishFlush => append.finish(now_us)?,
            Task::Consensus => {
                let work = consensus.poll(now_us);
                assert_eq!(consensus.skipped_duty(), None, "a skipped duty has work");
                work
            }
            Task::Write if self.borrower.is_none() => append.write_or_lend(now_us)?,
            Task::Write => append.write(now_us, Wait::Flushes)?.0,
            Task::Apply => apply.poll(now_us)?,
            Task::Reply => reply.poll(),
            Task::Send => network.send(connections) + network.finish()?,
            Task::Flush if self.borrower.is_none() => append.flush_if_quick(now_us)?,
            Task::Flush => append.flush(now_us)?,
            Task::Background => self.background.worker.poll(now_us),
            Task::Transfer => self.background.transfer.poll(now_us),
            Task::TimeLimits => self.background.limits.poll(now_us),
        };
        // These stages may fail the group without returning the fault.
        if matches!(task, Task::Background | Task::Apply)
            && let Some(fault) = self.shared.fault()
        {
            return Err(fault);
        }
        if work == 0 && self.shared.is_quiescent() && !self.has_work() {
            if !self.is_driven {
                self.stages.release_memory();
            }
            self.background.transfer.release_memory();
        }
        Ok(work)
    }

    /// Whether any stage reports work. A thread asks the same before it sleeps.
    pub(crate) fn has_work(&mut self) -> bool {
        !self.is_driven && self.stages.has_work()
            || self.background.worker.has_work()
            || self.background.transfer.has_work()
            || self.background.limits.has_work()
    }

    /// The true time at which a stage wants to be polled even without input.
    pub(crate) fn deadline_us(&self) -> u64 {
        let of_stages = if self.is_driven {
            u64::MAX
        } else {
            self.stages.deadline_us()
        };
        let own = of_stages
            .min(self.background.transfer.deadline_us())
            .min(self.background.worker.deadline_us())
            .min(self.background.limits.deadline_us());
        self.clock.true_time_of(own)
    }

    /// Ends the process after a fault: answers what it can, writes nothing.
    pub(crate) fn fail(&mut self, fault: Fault) {
        self.shared.fail(fault);
        let closed = self.stages.close(false);
        assert!(closed.is_ok(), "a failed process writes nothing");
        self.shared.end();
    }

    /// Whether a process that is shutting down has finished all accepted requests.
    pub(crate) fn is_drained(&mut self) -> bool {
        self.stages.drained() && self.shared.requests.table.all_answered()
    }

    /// Closes the process in the order of the shared thread.
    pub(crate) fn close(&mut self) -> Result<(), Fault> {
        self.stages.close(true)?;
        self.shared.end();
        Ok(())
    }

    pub(crate) fn durable_state(&self) -> DurableState {
        let log = self.stages.append.log();
        DurableState {
            durable: log.durable(),
            vote: log.durable_vote(),
        }
    }

    /// The last durable entry of the log, which may be lent.
    pub(crate) fn durable(&self) -> u64 {
        if self.stages.append.is_lent() {
            return self.shared.watermarks.durable.get();
        }
        self.stages.append.log().durable()
    }

    /// The first entry of the log, which may be lent.
    pub(crate) fn first(&self) -> u64 {
        if self.stages.append.is_lent() {
            return self.shared.watermarks.first.get();
        }
        self.stages.append.log().first()
    }

    pub(crate) fn core(&self) -> &Core {
        self.stages.consensus.core()
    }

    /// Lets a flush that has begun end at `done_us()`. After a flush, `disk` holds the next one.
    pub(crate) fn schedule_flush(
        &mut self,
        is_flushing: bool,
        disk: &Memory,
        done_us: impl FnOnce() -> u64,
    ) {
        if is_flushing {
            self.flush_done_us.get_or_insert_with(done_us);
        } else if self.flush_done_us.take().is_some() {
            disk.hold_flushes(true);
        }
    }

    /// Lets `disk` complete the flush if its time has come, and returns whether it has.
    pub(crate) fn release_flush(&mut self, disk: &Memory, now_us: u64) -> bool {
        let is_due = self.flush_done_us.is_some_and(|done_us| done_us <= now_us);
        if is_due {
            disk.hold_flushes(false);
            self.flush_done_us = Some(u64::MAX);
        }
        is_due
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Drops the callbacks, which would otherwise keep the request table alive.
        self.shared.end();
    }
}

/// The damage to a node's disk, until the node has recovered from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// Files were damaged while the node was down.
    Corrupt,
    /// A record is corrupt while the node runs.
    CorruptInUse,
    /// The directory is empty, and the node pretends nothing happened.
    Wiped,
    /// The directory is empty, and the operator has declared the old one lost.
    Rejoining,
}

/// Faults that are waiting in a node, so that their consequences are expected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ArmedFaults {
    /// A disk operation will fail with EIO.
    pub(crate) error: bool,
    /// The power will fail during a disk operation.
    pub(crate) power: bool,
    /// New files cannot be created.
    pub(crate) full: bool,
    /// The state machine will panic.
    pub(crate) panic: bool,
}

impl ArmedFaults {
    /// Returns the faults that stay armed after the end of a process. `is_full`: the disk is full
    /// now.
    pub(crate) fn after_end(self, has_lost_power: bool, is_full: bool) -> Self {
        Self {
            full: is_full,
            error: self.error && !has_lost_power,
            power: self.power && !has_lost_power,
            panic: false,
        }
    }
}

/// A node across all its restarts: the member of a group on a host.
pub(crate) struct SimNode {
    pub(crate) config: Config,
    pub(crate) disk: Memory,
    pub(crate) process: Option<Process>,
    /// The disk of its state machine, which survives restarts too.
    pub(crate) machine_disk: MachineDisk,
    /// Set once a test has replaced the group's machine on this node.
    pub(crate) release: Option<Release>,
    /// See `Builder::generation`.
    pub(crate) generation: u16,
    /// Number of starts so far.
    pub(crate) starts: u64,
    pub(crate) seen: SeenNode,
    /// The state that was durable when the last process ended.
    pub(crate) last_durable: Option<DurableState>,
    /// While down: the time of the next start. `u64::MAX`: it has never run, until an operator
    /// needs it.
    pub(crate) start_us: u64,
    pub(crate) armed: ArmedFaults,
    /// Makes the state machine of its process panic.
    pub(crate) panics: Arc<AtomicBool>,
    /// The disk is full now.
    pub(crate) disk_full: bool,
    /// Reads from the disk fail now.
    pub(crate) reads_fail: bool,
    /// How its disk was damaged or wiped, until it has recovered.
    pub(crate) damaged: Option<Damage>,
    /// The disk was damaged at some time: a corrupt place may be found much later.
    pub(crate) was_damaged: bool,
    /// A fault may have cost it feed records.
    pub(crate) may_lack_feed_records: bool,
    /// The directory with which it has rejoined last.
    pub(crate) rejoined_with: Option<Incarnation>,
    /// A single node's disk before it was damaged.
    pub(crate) backup: Option<Memory>,
    /// The node is not started again.
    pub(crate) retired: bool,
    /// Only an operator can bring the node back, and this run has no final repairs.
    pub(crate) awaits_operator: bool,
    /// The node's directory is from before a reset of the members: it belongs to the group no more.
    pub(crate) is_left_behind: bool,
    /// The term and leader that the node knew at that reset, until it gives that leader up.
    pub(crate) former_leader: Option<(u64, NodeId)>,
    /// A clean shutdown is in progress, until this time on the node's clock at the latest.
    pub(crate) drains_until_us: Option<u64>,
    /// Bits of the tasks that may have work. None: the node sleeps until `wake_us` at the latest.
    /// `RECEIVE` is its host's.
    pub(crate) runnable: u16,
    pub(crate) wake_us: u64,
    pub(crate) spins: Spins,
    /// The entry with the members in its log, at the last check.
    pub(crate) members_index: u64,
    /// The log of the directory that was wiped or damaged, and how far it was durable.
    pub(crate) lost_log: Option<(LogModel, u64)>,
    /// A bit for the host of each peer whose incarnation is stored on this node.
    pub(crate) known_peers: u64,
    /// Records repaired by this process.
    pub(crate) repaired: u64,
}

impl SimNode {
    /// How far the log on disk is durable, whether or not the node runs.
    pub(crate) fn durable(&self) -> u64 {
        match (&self.process, self.last_durable) {
            (Some(process), _) => process.durable(),
            (None, Some(kept)) => kept.durable,
            (None, None) => 0,
        }
    }

    /// The node's logs as they count towards a commit.
    pub(crate) fn copies(&self) -> impl Iterator<Item = LogCopy<'_>> {
        let id = self.config.host.id;
        let lost = self.lost_log.iter().map(|(log, durable)| (log, *durable));
        let logs = lost.chain([(&self.seen.log, self.durable())]);
        logs.map(move |(model, durable)| LogCopy { id, model, durable })
    }

    /// The failure of its release, until the test has taken it.
    pub(crate) fn failure(&self) -> Option<&NodeFailure> {
        self.release.as_ref()?.failure.as_ref()
    }

    /// The process of a node that runs.
    pub(crate) fn running(&self) -> &Process {
        self.process.as_ref().expect("it runs")
    }

    pub(crate) fn running_mut(&mut self) -> &mut Process {
        self.process.as_mut().expect("it runs")
    }
}
