//! Health: whether a node does its work, and not only answers. Not in the paper.
//!
//! The measure is how long work has waited for the disk and for the state machine ([`Delays`]). The
//! caller takes a sample about twice per heartbeat, so an entry costs nothing.
//!
//! - A node compares its delays with a fixed limit, and the diagnosis is only shown ([`Unfit`]).
//! - A leader compares the delays of the voters with each other (`successor.rs`), and acts on the
//!   result. So a group whose nodes are all equally slow behaves like a fast group.
//!
//! A follower reports its delays to the leader only while the delays are notable. A healthy
//! follower is therefore silent. A node does not quiesce while work waits, so heartbeats keep the
//! samples coming.
//!
//! A follower has caught up once it has applied the leader's commit index. Appends carry that
//! index; heartbeats carry only what the follower has acknowledged. An idle leader may send no
//! append, as after a snapshot that ends with its last entry. So a follower that gets no append
//! within an election timeout asks for a read index, which leaders of all releases give.

use crate::raft::Core;
use crate::raft::election::MAX_DOUBLINGS;
use crate::types::NodeId;
use crate::unhealthy::Unfit;

/// Work may wait for this many election timeouts. With the defaults a request times out then, and a
/// vote of several flushes of two seconds still fits.
pub(crate) const LIMIT_TIMEOUTS: u64 = 10;
/// A report is repeated this often in an election timeout, in case a report is lost.
const REPORTS_PER_TIMEOUT: u64 = 4;
/// A delay below this fraction of an election timeout counts as none: the flushes of a leadership
/// transfer then fit into one timeout.
const NOTABLE_FRACTION: u64 = 8;
/// A stalled program counts like a state machine that has hung for this many election timeouts.
/// That is a stall beside any real delay and any lag, and peers of all releases understand it.
const PROGRAM_STALL_TIMEOUTS: u64 = 10_000;

/// How long work waits on a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Delays {
    /// How long the disk has finished nothing, with writes outstanding.
    pub(crate) disk_us: u64,
    /// The duration of the last finished write, up to the limit: a longer write was an outage.
    pub(crate) write_us: u64,
    /// How long committed entries or reads have waited for the state machine.
    pub(crate) apply_us: u64,
    /// The last applied entry.
    pub(crate) applied: u64,
}

impl Delays {
    /// The longest wait that is in progress.
    pub(super) fn waiting_us(self) -> u64 {
        self.disk_us.max(self.apply_us)
    }

    /// The longest wait that is in progress, or to be expected of the next write.
    pub(super) fn expected_us(self) -> u64 {
        self.waiting_us().max(self.write_us)
    }
}

/// The facts that the other stages publish.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sample {
    /// The last entry that the state machine may apply.
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// The number of reads and notices that were passed to the apply stage.
    pub(crate) reads_sent: u64,
    /// The number of reads and notices that the apply stage has taken.
    pub(crate) reads_taken: u64,
    pub(crate) awaits_snapshot: bool,
    /// The disk has finished one of several steps of a write.
    pub(crate) has_disk_progress: bool,
    /// The embedder has called `Node::set_stalled`.
    pub(crate) is_program_stalled: bool,
}

/// Measures the time in a queue, by following one item at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Lag {
    /// The position of the followed item.
    mark: u64,
    marked_us: u64,
    /// How long that item was seen to wait.
    waited_us: u64,
    /// The same for the item before; 0 once the queue was empty.
    previous_us: u64,
    /// For so long before the mark, items may have arrived unseen.
    unseen_us: u64,
    /// The items up to the followed item: when that item was marked, and at the last sample.
    marked_count: u64,
    waiting_count: u64,
    is_waiting: bool,
}

impl Lag {
    /// The items up to `done` have left the queue, which ends with `last`. Returns whether the
    /// followed item has left.
    fn observe(&mut self, now_us: u64, done: u64, last: u64) -> bool {
        if done >= last {
            *self = Self::default();
            return true;
        }
        if done < self.mark {
            self.waited_us = now_us.saturating_sub(self.marked_us);
            self.waiting_count = self.mark - done;
            return false;
        }
        let next = Self {
            mark: last,
            marked_us: now_us,
            waited_us: 0,
            previous_us: self.waited_us,
            unseen_us: 0,
            marked_count: last - done,
            waiting_count: last - done,
            is_waiting: true,
        };
        std::mem::replace(self, next).is_waiting
    }

    /// Estimates the wait of the oldest item. The items before the followed item have arrived
    /// during the previous wait, so that wait counts less as the items leave.
    fn delay_us(&self) -> u64 {
        let oldest_us = |span_us: u64| {
            let earlier_us = span_us.saturating_mul(self.waiting_count) / self.marked_count.max(1);
            self.waited_us.saturating_add(earlier_us)
        };
        let longest_us = self.waited_us.max(self.previous_us);
        let seen_us = longest_us.min(oldest_us(self.previous_us));
        seen_us.max(oldest_us(self.unseen_us))
    }
}

/// A follower whose disk acknowledges nothing soon gets no appends, and hears of no more commits.
/// The follower falls behind during that time, and not only from the next append on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Silence {
    /// The commit index of the last append.
    commit: u64,
    /// How long writes have been outstanding since that index was new.
    writing_us: u64,
}

/// The waits in progress on a node. The default: nothing waits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Waits {
    /// From appended to committed.
    commit: Lag,
    /// From committed to applied.
    apply: Lag,
    reads: Lag,
    /// From committed on the leader to applied here.
    behind: Lag,
    silence: Option<Silence>,
    commit_stall: Stopwatch,
    leaderless: Stopwatch,
    catching_up: Stopwatch,
    /// For an append with the leader's commit index.
    append: Stopwatch,
}

/// A node's measurements of itself.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// `None` on a quiescent node, and until the next wait begins.
    waits: Option<Box<Waits>>,
    applied: u64,
    /// The leader and the commit index that it has last told, which may be beyond this node's log.
    leader_commit: Option<(NodeId, u64)>,
    /// At the last sample, `leader_commit` was overdue.
    lacks_leader_commit: bool,
    has_caught_up: bool,
    is_program_stalled: bool,
    /// The last writes that have all stalled.
    stalled_writes: u8,
    /// The time of the last sample, unless the node was quiescent then.
    sampled_us: Option<u64>,
    /// The commit index at the last sample; `None` before the first.
    sampled_commit: Option<u64>,
    diagnosis: Option<Unfit>,
    report_due_us: u64,
    /// Whether the last report had a wait in progress, and whether it had any delay.
    reported: (bool, bool),
}

impl Health {
    fn set_waits(&mut self, waits: Waits) {
        if self.waits.is_some() || waits != Waits::default() {
            **self.waits.get_or_insert_default() = waits;
        }
    }

    pub(super) fn is_program_stalled(&self) -> bool {
        self.is_program_stalled
    }

    pub(super) fn on_append(&mut self, leader: NodeId, commit: u64) {
        self.leader_commit = Some((leader, commit));
    }

    /// A leader may commit more while there is no connection.
    pub(super) fn on_disconnected(&mut self, peer: NodeId) {
        self.leader_commit.take_if(|(leader, _)| *leader == peer);
    }

    /// A read index of the leader stands for an append that has not come.
    pub(super) fn on_read_index(&mut self, leader: NodeId, index: u64) {
        if self.lacks_leader_commit {
            self.leader_commit.get_or_insert((leader, index));
        }
    }

    /// The leader may have gone on during the transfer, which may be too short for a sample.
    pub(super) fn on_snapshot(&mut self) {
        self.leader_commit = None;
        (self.lacks_leader_commit, self.has_caught_up) = (false, false);
    }

    pub(super) fn release_memory(&mut self) {
        self.waits.take_if(|waits| {
            (waits.silence, waits.append) = (None, Stopwatch::default());
            **waits == Waits::default()
        });
    }
}

/// Measures for how long a condition has been true.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Stopwatch(Option<u64>);

impl Stopwatch {
    fn observe(&mut self, now_us: u64, is_true: bool) -> u64 {
        self.0 = self.0.or(Some(now_us)).filter(|_| is_true);
        self.0.map_or(0, |since_us| now_us.saturating_sub(since_us))
    }
}

impl Core {
    /// How long work may wait on a healthy node.
    pub(crate) fn health_limit_us(&self) -> u64 {
        LIMIT_TIMEOUTS * self.config.election_timeout_us
    }

    /// Takes a sample, and returns why this node cannot serve.
    pub(crate) fn check_health(&mut self, now_us: u64, sample: Sample) -> Option<Unfit> {
        self.now_us = now_us;
        if sample.has_disk_progress {
            self.writes.note_progress(now_us);
        }
        let has_leader = self.has_working_leader();
        let is_uncommitted = has_leader && self.commit() < self.log.last();
        let mut waits = self.health.waits.as_deref().copied().unwrap_or_default();
        let behind_us = self.measure_distance(&mut waits, sample, has_leader);
        let own = &mut self.health;
        // Every other node is ahead of a stalled program.
        own.applied = sample.applied * u64::from(!sample.is_program_stalled);
        own.is_program_stalled = sample.is_program_stalled;
        waits
            .commit
            .observe(now_us, self.commit.index(), self.log.last());
        waits
            .apply
            .observe(now_us, sample.applied, sample.committed);
        waits
            .reads
            .observe(now_us, sample.reads_taken, sample.reads_sent);
        let is_same_commit =
            own.sampled_commit.replace(self.commit.index()) == Some(self.commit.index());
        let commit_us = waits
            .commit_stall
            .observe(now_us, is_uncommitted && is_same_commit);
        let leaderless_us = waits.leaderless.observe(now_us, !has_leader);
        // The other members may have gone on meanwhile.
        own.has_caught_up &= leaderless_us < self.config.election_timeout_us;
        own.set_waits(waits);

        let (delays, limit_us) = (self.own_delays(), self.health_limit_us());
        // A cause comes before its effects.
        let reasons = [
            (Unfit::Disk, delays.disk_us >= limit_us),
            (Unfit::CutOff, leaderless_us >= limit_us),
            (
                Unfit::StateMachine,
                delays.apply_us >= limit_us && !sample.awaits_snapshot,
            ),
            (Unfit::NoLeader, !has_leader),
            (
                Unfit::Commits,
                commit_us >= limit_us && !sample.awaits_snapshot,
            ),
            (Unfit::Behind, behind_us >= limit_us),
            (Unfit::CatchingUp, !self.health.has_caught_up),
        ];
        self.health.diagnosis = reasons
            .into_iter()
            .find_map(|(reason, is_true)| is_true.then_some(reason));
        if self.is_quiescent() && (delays.apply_us > 0 || self.health.diagnosis.is_some()) {
            self.wake(now_us); // Stale reads reach the state machine of a quiescent node too.
        }
        self.health.diagnosis
    }

    fn has_working_leader(&self) -> bool {
        if !self.is_leader() {
            return self.has_live_leader();
        }
        self.has_quorum_with(|peer| self.is_connected(peer.id))
    }

    /// Returns how far the state is behind the leader's commit index, in time.
    fn measure_distance(&mut self, waits: &mut Waits, sample: Sample, has_leader: bool) -> u64 {
        // A new leader's commit index may be far too low, until an entry of its term is committed.
        let is_current = self.log.term(self.commit()) == Some(self.term());
        let is_awake = !self.is_quiescent();
        let sampled_us = is_awake.then_some(self.now_us);
        let before_us = std::mem::replace(&mut self.health.sampled_us, sampled_us);
        let was_suspended =
            before_us.is_some_and(|at_us| at_us + self.health_limit_us() <= self.now_us);
        if self.is_leader() {
            self.health.leader_commit = Some((self.id(), self.commit()));
        }
        let passed_us = before_us.map_or(0, |at_us| self.now_us.saturating_sub(at_us));
        let unseen_us = self.measure_silence(&mut waits.silence, passed_us);
        let own = &mut self.health;
        if sample.awaits_snapshot || was_suspended {
            own.has_caught_up = false;
        }
        let is_known = has_leader && !sample.awaits_snapshot && (is_current || own.has_caught_up);
        match own.leader_commit.filter(|_| is_known) {
            Some((_, commit)) => {
                let goal = commit.max(self.commit.index());
                own.has_caught_up |= waits.behind.observe(self.now_us, sample.applied, goal);
                if waits.behind.is_waiting && waits.behind.mark == goal {
                    waits.behind.unseen_us += unseen_us;
                }
            }
            None => waits.behind = Lag::default(),
        }
        let is_catching_up = has_leader && !own.has_caught_up;
        let catching_up_us = waits.catching_up.observe(self.now_us, is_catching_up);
        let awaits_append = is_awake && is_known && own.leader_commit.is_none();
        let append_us = waits.append.observe(self.now_us, awaits_append);
        own.lacks_leader_commit =
            awaits_append && append_us.max(catching_up_us) >= self.config.election_timeout_us;
        waits.behind.delay_us().max(catching_up_us)
    }

    /// Whether the caller has to request a [read](Self::read), so that this node learns how far it
    /// is behind. Called after a sample.
    pub(crate) fn needs_read_index(&self) -> bool {
        self.health.lacks_leader_commit && !self.reads.await_leader()
    }

    /// Returns the length of the [`Silence`] that has ended since the last sample, or 0.
    fn measure_silence(&self, silence: &mut Option<Silence>, passed_us: u64) -> u64 {
        let is_idle = self.writes.idle_us(self.now_us) >= self.health_limit_us();
        let follows = !self.is_leader() && !is_idle;
        let Some((_, commit)) = self.health.leader_commit.filter(|_| follows) else {
            *silence = None;
            return 0;
        };
        if let Some(ended) = silence.take_if(|it| it.commit != commit) {
            return ended.writing_us;
        }
        let stalled_us = self.writes.stalled_us(self.now_us);
        if stalled_us > 0 {
            let begun = Silence {
                commit,
                writing_us: 0,
            };
            silence.get_or_insert(begun).writing_us += stalled_us.min(passed_us);
        }
        0
    }

    /// This node's notable delays.
    pub(super) fn own_delays(&self) -> Delays {
        let least_us = self.config.election_timeout_us / NOTABLE_FRACTION;
        let notable = |delay_us| if delay_us < least_us { 0 } else { delay_us };
        let own = &self.health;
        let apply_us = |waits: &Waits| waits.apply.delay_us().max(waits.reads.delay_us());
        let program_us = PROGRAM_STALL_TIMEOUTS * self.config.election_timeout_us;
        let program_us = program_us * u64::from(own.is_program_stalled);
        Delays {
            disk_us: notable(self.writes.stalled_us(self.now_us)),
            write_us: notable(self.expected_write_us()),
            apply_us: notable(own.waits.as_deref().map_or(0, apply_us)).max(program_us),
            applied: own.applied,
        }
    }

    /// How long writes have waited for the disk, or entries for the state machine.
    pub(crate) fn wait_us(&self, max_apply_us: u64) -> u64 {
        let apply_us = self.health.waits.as_ref().map(|it| it.apply.delay_us());
        let apply_us = apply_us.unwrap_or(0).min(max_apply_us);
        self.writes.stalled_us(self.now_us).max(apply_us)
    }

    /// The disk has finished a write.
    pub(super) fn count_stalled_writes(&mut self) {
        let has_stalled = self.writes.last_took_us() >= self.config.disk_stall_us;
        let count = &mut self.health.stalled_writes;
        *count = count.saturating_add(1) * u8::from(has_stalled);
    }

    /// An idle disk cannot show that its stall is over. So after a while, which doubles with each
    /// stall in a row, the disk counts as only slow.
    fn expected_write_us(&self) -> u64 {
        let (limit_us, took_us) = (self.health_limit_us(), self.writes.last_took_us());
        let doublings = MAX_DOUBLINGS.min(self.health.stalled_writes.saturating_sub(1));
        if self.writes.idle_us(self.now_us) < limit_us << doublings {
            took_us.min(limit_us)
        } else {
            took_us.min(self.config.disk_stall_us - 1)
        }
    }

    /// How long an entry takes to be committed under the present load; 0 without load.
    pub(super) fn commit_time_us(&self) -> u64 {
        let waits = self.health.waits.as_ref();
        let commit_us = waits.map_or(0, |waits| waits.commit.previous_us);
        commit_us.min(self.health_limit_us())
    }

    /// Returns the leader and the delays to send there, if a report is due. Called after a sample.
    pub(crate) fn due_report(&mut self) -> Option<(NodeId, Delays)> {
        let leader = self
            .leader()
            .filter(|id| *id != self.id() && !self.is_quiescent())?;
        let delays = self.own_delays();
        let has_delay = delays.expected_us() > 0;
        let state = (delays.waiting_us() > 0, has_delay);
        let own = &mut self.health;
        let is_due = own.report_due_us <= self.now_us;
        if state == own.reported && !(has_delay && is_due) {
            return None;
        }
        own.reported = state;
        own.report_due_us = self.now_us + self.config.election_timeout_us / REPORTS_PER_TIMEOUT;
        Some((leader, delays))
    }

    /// Whether further samples may change the diagnosis, so that the node must not quiesce.
    pub(super) fn needs_samples(&self) -> bool {
        let own = &self.health;
        own.diagnosis.is_some()
            || own
                .waits
                .as_ref()
                .is_some_and(|waits| waits.apply.is_waiting)
            || self.own_delays().apply_us > 0
            || own
                .sampled_commit
                .is_some_and(|commit| commit != self.commit())
    }
}
