//! The state that all handles and stages of a node share, grouped by its writers. A function that
//! needs only one group takes that group, and the methods of [`Shared`] combine several.
//!
//! A cell that only one stage changes has a single writer (`watermarks.rs`, `role.rs`,
//! `flow/links/writers.rs`).

pub(crate) mod ack_metadata;
pub(crate) mod commit_bound;
pub(crate) mod digests;
pub(crate) mod exports;
pub(crate) mod failures;
pub(crate) mod health;
pub(crate) mod host;
pub(crate) mod identity;
pub(crate) mod intake;
pub(crate) mod keep_alives;
pub(crate) mod lags;
pub(crate) mod messages;
pub(crate) mod pass_time;
pub(crate) mod readiness;
pub(crate) mod refusals;
pub(crate) mod report;
pub(crate) mod requests;
pub(crate) mod role;
pub(crate) mod slow_calls;
pub(crate) mod stages;
pub(crate) mod start_time;
pub(crate) mod status;
pub(crate) mod subscribers;
pub(crate) mod versions;
pub(crate) mod watermarks;

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering, fence};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use ringbuf::{Gauge, Waker};
use storage::feed::FeedFlush;
use storage::lock::Mutex;
use storage::{ClockReading, Dir, Reader, StorageError};

use crate::error::Fault;
use crate::event::EventLog;
use crate::event::notifier::Changes;
use crate::flow::links::context::{Context, StartState};
use crate::flow::links::handoff::Handoff;
use crate::flow::links::handoff::interim::InterimHandoff;
use crate::flow::links::handoff::space_signals::{SpaceNews, SpaceSignals};
use crate::flow::links::shared::digests::Digests;
use crate::flow::links::shared::exports::Exports;
use crate::flow::links::shared::failures::Work;
use crate::flow::links::shared::host::HostCells;
use crate::flow::links::shared::identity::NodeIdentity;
use crate::flow::links::shared::messages::Messages;
use crate::flow::links::shared::readiness::Readiness;
use crate::flow::links::shared::report::Report;
use crate::flow::links::shared::requests::Requests;
use crate::flow::links::shared::role::PublishedRole;
use crate::flow::links::shared::slow_calls::MachineCall;
use crate::flow::links::shared::stages::{ApplyCells, ConsensusCells, NetworkCells, TransferCells};
use crate::flow::links::shared::start_time::Clocks;
use crate::flow::links::shared::subscribers::Subscribers;
use crate::flow::links::shared::watermarks::Watermarks;
use crate::flow::links::writers::Writers;
use crate::life_cycle::published::PublishedLifeCycle;
use crate::request::table::Table;
use crate::state_machine::StateMachine;
use crate::status::{Repairs, Role};
use crate::types::{Index, NodeId, Term};
use crate::unhealthy::Unfit;
use crate::util::clock::{Clock, micros};
use crate::util::panic;

/// Whether, and how, a node is to stop. A later variant overrides an earlier one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stop {
    No = 0,
    /// Take no new request; finish the requests in flight.
    Drain = 1,
    /// Finish nothing.
    Now = 2,
}

#[derive(Debug)]
pub(crate) struct Shared {
    // Nothing changes these.
    pub(crate) identity: NodeIdentity,
    pub(crate) clock: Clock,
    /// Every ring of the node, by its number in ARCHITECTURE.md.
    pub(crate) rings: Box<[Gauge]>,

    // Each of these has one kind of writer.
    pub(crate) host: HostCells,
    pub(crate) requests: Requests,
    pub(crate) consensus: ConsensusCells,
    pub(crate) network: NetworkCells,
    pub(crate) apply: ApplyCells,
    pub(crate) transfer: TransferCells,

    // Tables in which each cell has its own writer.
    pub(crate) watermarks: Watermarks,
    pub(crate) report: Report,
    pub(crate) life_cycle: PublishedLifeCycle,

    // Exchanges with two ends. The file of each says who writes which end.
    pub(crate) handoff: Handoff,
    /// Set with `Builder::quick_restart`.
    pub(crate) interim: Option<Box<InterimHandoff>>,
    pub(crate) space: SpaceSignals,
    pub(crate) exports: Exports,
    pub(crate) subscribers: Subscribers,
    pub(crate) digests: Digests,
    pub(crate) readiness: Readiness,
    pub(crate) messages: Messages,
    pub(crate) changes: Arc<Changes>,

    /// For reading committed entries back from any thread; the stages have readers of their own.
    reader: Mutex<Reader>,
    ending: Ending,
}

/// The end of the node, which any thread may cause.
#[derive(Debug)]
struct Ending {
    stop: AtomicU8,
    fault: OnceLock<Box<Fault>>,
    /// The last stage on the path of an entry is gone.
    has_ended: AtomicBool,
    /// One waker per thread; all are woken when the node is to stop.
    wakers: Box<[Waker]>,
}

/// The reading ends of the values that the stages publish.
pub(crate) struct Readers {
    pub(crate) watermarks: Watermarks,
    pub(crate) role: PublishedRole,
    pub(crate) changes: Arc<Changes>,
    pub(crate) events: Arc<EventLog>,
    pub(crate) rings: Vec<Gauge>,
}

impl Shared {
    /// `settings` and `record` are the fields of [`NodeIdentity`].
    pub(crate) fn new<D: Dir>(
        context: &Context<'_, D>,
        state: &StartState,
        machine: &dyn StateMachine,
        settings: Vec<u8>,
        record: Vec<u8>,
        table: Arc<Table>,
        readers: Readers,
    ) -> (Arc<Self>, Writers) {
        let Context {
            config,
            log,
            recovered,
            member,
            wakers,
            ..
        } = context;
        let effective = member.memberships.last().expect("one is in force");
        let report = Report::new(config, effective.clone(), Repairs::of_a_start(recovered));
        if let Some(exclusion) = recovered.excluded {
            report.set_exclusion(exclusion, member.exclusion_cause, member.desired.is_some());
        }
        let shared = Self {
            identity: NodeIdentity::new(context, state, machine, settings, record),
            clock: context.clock.clone(),
            rings: readers.rings.into(),
            host: HostCells::new(context),
            requests: Requests::new(&config.group, table),
            consensus: ConsensusCells::new(&config.group, readers.role, readers.events),
            network: NetworkCells::new(context),
            apply: ApplyCells::new(&config.group, machine),
            transfer: TransferCells::new(),
            watermarks: readers.watermarks,
            report,
            life_cycle: PublishedLifeCycle::new(
                context.flags(),
                context.member.member_status.history.id,
            ),
            handoff: Handoff::new(wakers.background.clone(), wakers.apply.clone()),
            // The other half of the shutdown's limit is for the flush and the verification.
            interim: config
                .group
                .quick_restart
                .then(|| InterimHandoff::new(micros(config.group.proposal_timeout))),
            space: SpaceSignals::new(wakers.transfer.clone()),
            exports: Exports::new(log.snapshots()),
            subscribers: Subscribers::new(
                state.meta.index,
                state.feed.files().clone(),
                &state.holds,
            ),
            digests: Digests::default(),
            readiness: Readiness::default(),
            messages: Messages::default(),
            changes: readers.changes,
            reader: Mutex::new(log.reader()),
            ending: Ending {
                stop: AtomicU8::new(Stop::No as u8),
                fault: OnceLock::new(),
                has_ended: AtomicBool::new(false),
                wakers: wakers.all().into(),
            },
        };
        (Arc::new(shared), Writers::new())
    }

    /// The system calls that have woken a thread, by its place in `Wakers::all`.
    #[cfg(test)]
    pub(crate) fn notifications(&self, thread: usize) -> u64 {
        self.ending.wakers[thread].notifications()
    }

    /// Node and group, the first fields of every log line about a group.
    pub(crate) fn ids(&self) -> (u32, u32) {
        (self.identity.id.0, self.identity.group)
    }

    /// The present log time: as the node has learned it, or else by its estimate.
    pub(crate) fn log_time_us(&self) -> u64 {
        let learned_us = self.consensus.log_time_us(self.clock.now_us());
        learned_us.unwrap_or_else(|| self.clock_reading().log_us)
    }

    /// That time, and the node's clocks at the same moment.
    pub(crate) fn clock_reading(&self) -> ClockReading {
        let (start, clocks) = (&self.identity.start_time, Clocks::read(&self.clock));
        let learned_us = self.consensus.log_time_us(clocks.now_us);
        clocks.beside(learned_us.unwrap_or_else(|| start.estimate_us(&clocks).max(start.last_us)))
    }

    /// Records the end of a state machine call that began at `begin_us`.
    pub(crate) fn call_ended(&self, call: MachineCall, index: Index, begin_us: u64) {
        let times = (begin_us, self.clock.now_us());
        self.report.slow_calls.took(call, index, times, self.ids());
    }

    /// Makes feed records durable. If the disk fails, the group stops: a second flush may succeed
    /// although the system has dropped the data, and the next start writes the feed records again.
    pub(crate) fn flush_feed_records(
        &self,
        feed_records: Option<FeedFlush>,
    ) -> Result<(), StorageError> {
        // The stages may take a further turn after such a failure.
        if let Some(Fault::Storage(error)) = self.fault().filter(|_| feed_records.is_some()) {
            return Err(error.clone());
        }
        feed_records
            .map_or(Ok(()), FeedFlush::run)
            .inspect_err(|error| {
                if !error.is_exhausted() {
                    self.fail(Fault::Storage(error.clone()));
                }
            })
    }

    /// Reports feed records that are damaged or missing on the disk.
    pub(crate) fn report_lost_feed_records(&self, what: String) {
        let (node, group) = self.ids();
        tracing::error!(
            node,
            group,
            "feed damaged, so subscribers have to read these entries on another node: {what}"
        );
        let mut repairs = self.report.repairs();
        repairs.found += 1;
        repairs.last = Some(what);
    }

    /// Whether the node exchanges no heartbeats, because the group has nothing to do.
    pub(crate) fn is_quiescent(&self) -> bool {
        self.consensus.role().is_quiescent() && !self.is_stopped()
    }

    /// Attaches these bytes to the node's acknowledgements. All threads are woken: a quiescent
    /// group sends an acknowledgement.
    pub(crate) fn set_ack_metadata(&self, bytes: &[u8]) {
        self.requests.ack_metadata.set(bytes);
        // Pairs with the fence before the consensus stage sleeps: either the stage sees the bytes,
        // or this thread sees that the group is quiescent.
        fence(Ordering::SeqCst);
        if self.consensus.role().is_quiescent() {
            self.wake_all();
        }
    }

    /// Wakes every stage, for rare news.
    pub(crate) fn wake_all(&self) {
        self.ending.wakers.iter().for_each(Waker::wake);
    }

    /// Wakes the consensus stage, whose waker is the first.
    pub(crate) fn wake_consensus(&self) {
        self.ending.wakers[0].wake();
    }

    /// The last entry of the received snapshot that is replacing the state.
    pub(crate) fn installing(&self) -> Option<Index> {
        let index = self.watermarks.restore.get();
        (index > self.watermarks.applied.get()).then_some(index)
    }

    /// Whether a snapshot is being received or installed.
    pub(crate) fn awaits_snapshot(&self) -> bool {
        self.transfer.is_receiving(self.watermarks.committed.get()) || self.installing().is_some()
    }

    /// Whether this node can serve. Takes no lock.
    pub(crate) fn health(&self) -> Result<(), Unfit> {
        self.health_at(self.clock.now_us())
    }

    pub(crate) fn health_at(&self, now_us: u64) -> Result<(), Unfit> {
        match self.consensus.health.get(now_us) {
            _ if self.is_stopping() || self.is_stopped() => Err(Unfit::Stopped),
            _ if !self.life_cycle.flags().is_member => Err(Unfit::NotMember),
            Some(reason) if reason.is_stall() => Err(reason),
            _ if self.consensus.is_in_loss_recovery() => Err(Unfit::Recovering),
            Some(reason) => Err(reason),
            None if self.leader().is_none() => Err(Unfit::NoLeader),
            None if self.awaits_snapshot() => Err(Unfit::CatchingUp),
            None => Ok(()),
        }
    }

    /// Whether this node could serve as the leader right away: it is healthy, and has applied
    /// `index`.
    pub(crate) fn is_ready_to_lead(&self, index: Index) -> bool {
        !self.host.is_slow() && self.health().is_ok() && self.watermarks.applied.get() >= index
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop() != Stop::No
    }

    /// Clears the request for a full snapshot, and resumes the followers that waited for it.
    pub(crate) fn end_want_of_state(&self) {
        if self.handoff.unwant_state() {
            self.wake_all();
        }
    }

    /// Shows a failure of the snapshot of `index` in the status, and schedules its retry.
    pub(crate) fn report_failure(&self, work: Work, index: Index, why: &dyn std::fmt::Display) {
        (self.report.failures).add(work, index, why, self.clock.now_us());
        self.space.announce(SpaceNews::Deadline);
    }

    /// Reports the failed trial of a snapshot (`apply/snapshots.rs`) like the failure of a real
    /// snapshot.
    pub(crate) fn report_failed_trial(&self, index: Index, error: &std::io::Error) {
        let (node, group) = self.ids();
        tracing::warn!(node, group, index, "snapshot failed: {error}");
        self.report_failure(Work::Copy, index, error);
    }

    /// The log, for reading committed entries back.
    pub(crate) fn reader(&self) -> MutexGuard<'_, Reader> {
        self.reader.lock()
    }

    pub(crate) fn stop(&self) -> Stop {
        match self.ending.stop.load(Ordering::Acquire) {
            0 => Stop::No,
            1 => Stop::Drain,
            _ => Stop::Now,
        }
    }

    /// Asks all threads to end. `Stop::Drain` does not weaken an earlier `Stop::Now`.
    pub(crate) fn request_stop(&self, how: Stop) {
        if let Some(interim) = &self.interim {
            interim.note_stop(self.clock.now_us());
        }
        self.ending.stop.fetch_max(how as u8, Ordering::AcqRel);
        self.wake_all();
        self.subscribers.wake();
        self.changes.announce();
    }

    /// Stops the node because it can no longer keep its promises. The first fault is kept.
    pub(crate) fn fail(&self, fault: Fault) {
        let text = fault.to_string();
        let _ = self.ending.fault.set(Box::new(fault));
        self.request_stop(Stop::Now);
        let (node, group) = self.ids();
        panic::log(|| tracing::error!(node, group, "group stopped by a fault: {text}"));
    }

    pub(crate) fn fault(&self) -> Option<Fault> {
        self.ending.fault.get().map(|fault| (**fault).clone())
    }

    /// The last stage on the path of an entry has ended: answers every request that is left.
    pub(crate) fn end(&self) {
        self.ending.has_ended.store(true, Ordering::Release);
        // A stage that panicked may have passed a request on without recording the handover.
        let in_doubt = matches!(
            self.ending.fault.get().map(|fault| &**fault),
            Some(Fault::Panic { .. })
        );
        self.requests.table.abandon_all(in_doubt);
        self.changes.end();
        self.clear_handoff();
    }

    /// Drops a state machine that no stage takes back, or a snapshot that no stage writes.
    pub(crate) fn clear_handoff(&self) {
        panic::contain("dropping a state machine", || self.handoff.clear());
    }

    /// Whether the node no longer takes part in the group, whatever role the consensus stage
    /// published last.
    pub(crate) fn is_stopped(&self) -> bool {
        self.stop() == Stop::Now || self.ending.has_ended.load(Ordering::Acquire)
    }

    pub(crate) fn role(&self) -> Role {
        if self.is_stopped() {
            Role::Follower
        } else {
            self.consensus.role().role()
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leader = self.consensus.role().leader();
        leader.filter(|_| !self.is_stopped())
    }

    /// Term, role and leader of one moment.
    pub(crate) fn leadership(&self) -> (Term, Role, Option<NodeId>) {
        let (term, role, leader) = self.consensus.role().read();
        if self.is_stopped() {
            (term, Role::Follower, None)
        } else {
            (term, role, leader)
        }
    }

    /// See `Node::leader_term`.
    pub(crate) fn leader_term(&self) -> Option<Term> {
        self.apply
            .machine_term()
            .filter(|term| self.consensus.leads(*term) && !self.is_stopped())
    }

    /// How long role, term and leader have been the same.
    pub(crate) fn unchanged_for(&self) -> Duration {
        Duration::from_micros(
            self.clock
                .now_us()
                .saturating_sub(self.consensus.role().since_us()),
        )
    }
}
