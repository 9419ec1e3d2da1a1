//! The leader's comparison of the voters by their health (`health.rs`): which have the log, which
//! can commit, and which are stalled. Not in the paper.
//!
//! Every bound here grows with the delays of the node that is compared with. So slowness that all
//! nodes share moves no leadership, and delays no transfer and no change of the members.

use crate::raft::health::Delays;
use crate::raft::{Core, Membership};
use crate::types::NodeId;

/// One write can take this many times as long as another on the same disk: a vote or a new segment
/// needs several flushes.
const WRITE_SPREAD: u64 = 4;
/// The flushes of a transfer, one after the other: two for the log, and three for each of two
/// votes.
const TRANSFER_FLUSHES: u64 = 8;

/// The last report of each peer that has a delay. A follower's pause also depends on them.
#[derive(Debug, Default)]
pub(super) struct Reports(Vec<Report>);

/// The facts of the comparison that exist only on a leader.
#[derive(Debug, Default)]
pub(super) struct Standing {
    /// The commit index of one to two periods ago ([`Core::age_commit`]).
    aged_commit: u64,
    /// The commit index at the start of this period.
    period_commit: u64,
    period_start_us: u64,
}

impl Standing {
    pub(super) fn new(now_us: u64) -> Self {
        Self {
            period_start_us: now_us,
            ..Self::default()
        }
    }
}

#[derive(Debug)]
struct Report {
    from: NodeId,
    at_us: u64,
    delays: Delays,
}

/// The facts.
impl Core {
    /// Takes a follower's report.
    pub(crate) fn peer_delays(&mut self, now_us: u64, from: NodeId, delays: Delays) {
        let (reports, peers) = (&mut self.reports.0, &self.peers);
        let is_peer = |id| peers.iter().any(|peer| peer.id == id);
        reports.retain(|report| report.from != from && is_peer(report.from));
        if is_peer(from) && delays.expected_us() > 0 {
            reports.push(Report {
                from,
                at_us: now_us,
                delays,
            });
        }
    }

    /// The delays of this node or of a peer.
    pub(super) fn delays_of(&self, id: NodeId) -> Delays {
        if id == self.id() {
            return self.own_delays();
        }
        // A report counts for longer than a silent peer counts as heard.
        let valid_us = self.timeout_of(id) + self.config.election_timeout_us;
        let mut reports = self.reports.0.iter();
        let report = reports.find(|it| it.from == id && self.now_us < it.at_us + valid_us);
        report.map_or_else(Delays::default, |report| report.delays)
    }

    /// Whether work waits on a peer, or its disk has just stalled, so that the group must not
    /// quiesce.
    pub(super) fn has_delayed_peer(&self) -> bool {
        let reports = self.reports.0.iter();
        let mut delays = reports.map(|report| self.delays_of(report.from));
        delays.any(|it| it.waiting_us() > 0 || self.is_stall(it.write_us, 0))
    }

    /// The duration of a write on the slowest disk, as last known; a hang counts only in part.
    fn slowest_write_us(&self) -> u64 {
        let reports = self.reports.0.iter();
        let reports = reports.filter(|report| self.is_active(report.from));
        let writes = reports.map(|report| report.delays.write_us);
        let slowest_us = writes.fold(self.own_delays().write_us, u64::max);
        slowest_us.min(self.config.disk_stall_us)
    }

    /// How long a transfer of the leadership may take. Proposals wait meanwhile, so only the disks
    /// that the transfer needs count: the disks of this node, of the successor `to`, and of the
    /// fastest quorum.
    pub(super) fn transfer_time_us(&self, to: Option<NodeId>) -> u64 {
        let write_us = |id| match self.reports.0.iter().find(|it| it.from == id) {
            _ if id == self.id() => self.own_delays().write_us,
            _ if !self.is_active(id) => u64::MAX,
            report => report.map_or(0, |it| it.delays.write_us),
        };
        let quorum_us = u64::MAX
            - self
                .memberships
                .current()
                .quorum_index(|id| u64::MAX - write_us(id));
        let needed_us = to
            .into_iter()
            .chain([self.id()])
            .map(write_us)
            .fold(quorum_us, u64::max);
        let flushes_us = TRANSFER_FLUSHES * needed_us.min(self.slowest_write_us());
        let queues_us = self.quorum_allowance_us().max(2 * self.commit_time_us());
        self.config.election_timeout_us + flushes_us + queues_us
    }

    /// Notes the commit index once in a period of half an election timeout and a write.
    pub(super) fn age_commit(&mut self) {
        let period_us = self.config.election_timeout_us / 2 + self.slowest_write_us();
        let known = &mut self.role.leading_mut().standing;
        if self.now_us >= known.period_start_us + period_us {
            known.aged_commit = std::mem::replace(&mut known.period_commit, self.commit.index());
            known.period_start_us = self.now_us;
        }
    }
}

/// The questions.
impl Core {
    pub(super) fn is_active(&self, id: NodeId) -> bool {
        self.is_connected(id) && self.peer(id).is_some_and(|peer| self.is_heard(peer))
    }

    /// Whether a wait of `delay_us` is a stall, beside a node that takes `other_us`.
    pub(super) fn is_stall(&self, delay_us: u64, other_us: u64) -> bool {
        let usual_us = other_us.saturating_mul(WRITE_SPREAD);
        delay_us >= self.config.disk_stall_us.saturating_add(usual_us)
    }

    /// [`Core::is_stall`] beside a peer, whose work would also wait for the lag of its host.
    fn is_stalled_beside(&self, delay_us: u64, id: NodeId, other_us: u64) -> bool {
        self.is_stall(delay_us, other_us.max(self.lag_of(id).unwrap_or(0)))
    }

    /// Whether a peer's disk or state machine is stalled, beside the delays of this leader.
    pub(super) fn is_stalled(&self, id: NodeId) -> bool {
        self.is_stall(
            self.delays_of(id).waiting_us(),
            self.own_delays().expected_us(),
        )
    }

    /// Whether a peer has the log, up to what was committed within about an election timeout.
    pub(crate) fn has_caught_up(&self, id: NodeId) -> bool {
        let Some(at) = self.peer_index(id).filter(|_| self.is_leader()) else {
            return false;
        };
        let (peer, aged_commit) = (self.progress(at), self.role.leading().standing.aged_commit);
        let goal = peer.backlog_end().max(aged_commit);
        self.is_heard(&self.peers[at]) && peer.matched() >= goal.max(1)
    }

    /// Whether a peer would do much better than this leader's stalled state machine.
    pub(super) fn would_relieve(&self, id: NodeId) -> bool {
        let (own, other) = (self.own_delays(), self.delays_of(id));
        // A node that has started later has waited less, although it has more to apply.
        let is_ahead = other.apply_us == 0 || other.applied > own.applied;
        self.is_active(id)
            && self.has_caught_up(id)
            && is_ahead
            && self.is_stalled_beside(own.apply_us, id, other.expected_us())
    }

    /// Whether this leader's disk is stalled beside that of a peer.
    pub(super) fn has_better_disk(&self, id: NodeId) -> bool {
        let other = self.delays_of(id);
        // The peer's last write may be from an outage of all disks, and this leader causes no
        // further write.
        let other_us = (other.disk_us).max(other.write_us.min(self.config.disk_stall_us));
        self.is_active(id) && self.is_stalled_beside(self.own_delays().disk_us, id, other_us)
    }

    /// Whether a peer's delay is about as short as the delays of this node, or of a healthy one.
    pub(super) fn is_as_quick(&self, delay_us: u64) -> bool {
        let own_us = self.own_delays().expected_us();
        let own_us = own_us * u64::from(own_us < self.health_limit_us());
        delay_us <= self.config.election_timeout_us / 2 + 2 * own_us
    }

    /// Whether a node would acknowledge the next entry about as soon as this leader's disk.
    fn can_commit(&self, id: NodeId) -> bool {
        let own = self.own_delays();
        let is_stalled = self.is_stall(self.delays_of(id).disk_us, own.disk_us.max(own.write_us));
        id == self.id() || self.has_caught_up(id) && !is_stalled
    }

    /// A voter of `members` that the commands would have to wait for; a voter that answers, if
    /// possible.
    pub(super) fn awaited_voter(&self, members: &Membership) -> Option<NodeId> {
        let mut voters = members.voters.iter().copied();
        if voters.clone().all(|id| self.is_stalled(id)) {
            return voters.next();
        }
        if members.quorum_index(|id| self.can_commit(id).into()) > 0 {
            return None;
        }
        voters
            .filter(|id| !self.can_commit(*id))
            .min_by_key(|id| !self.is_active(*id))
    }

    /// Whether this leader is too new to know a connected peer's position.
    pub(super) fn awaits_position_of(&self, id: NodeId) -> bool {
        let is_unknown = self.peer(id).is_some_and(|peer| peer.matched() == 0);
        is_unknown && self.is_connected(id) && self.role.leading().standing.aged_commit == 0
    }

    /// The other voters that answer.
    pub(super) fn active_voters(&self) -> impl Iterator<Item = NodeId> + Clone {
        let ids = self.peers.iter().map(|peer| peer.id);
        ids.filter(|id| self.is_active(*id) && self.memberships.current().is_voter(*id))
    }

    /// A stalled voter that would lead after a transfer to `to`, because there is no other choice.
    pub(crate) fn stalled_successor(&self, to: Option<NodeId>) -> Option<NodeId> {
        let mut choices = self
            .active_voters()
            .filter(|id| to.is_none_or(|to| to == *id));
        let are_stalled = self.is_leader() && choices.clone().all(|id| self.is_stalled(id));
        choices.next().filter(|_| are_stalled)
    }
}
