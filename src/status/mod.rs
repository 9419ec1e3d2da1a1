//! The [`Status`] of a node and its parts, from [`Node::status`](crate::Node::status).

pub(crate) mod histogram;

use std::fmt;
use std::time::Duration;

use storage::decision::{Action, Found};
use storage::{Mismatch, Recovered, SnapshotId};

use crate::error::Fault;
use crate::life_cycle::advice;
pub use crate::status::histogram::Histogram;
use crate::types::{Index, Member, Members, NodeId, Term};
pub use crate::unhealthy::Unfit;

/// The role of a node in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Campaigns, or asks whether it could win an election (pre-vote).
    Candidate,
    /// Leads.
    Leader,
    /// Receives the log and does not vote; or is no member: it waits to be added, or was removed.
    Learner,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
            Self::Learner => "learner",
        })
    }
}

/// A node's status, from [`Node::status`](crate::Node::status). Its parts are copied one after the
/// other.
#[derive(Clone, Debug)]
#[non_exhaustive]
#[doc(alias = "metrics")]
pub struct Status {
    /// The node's id.
    pub id: NodeId,
    /// The id of the group.
    pub group: u32,
    /// The [generation](crate::Builder::generation) of the group on this node.
    pub generation: u16,
    /// The id of the node's cluster. As text, `0x…`, it can be given as the name
    /// ([`Builder::cluster`](crate::Builder::cluster)).
    pub cluster: u64,
    /// The node's role.
    pub role: Role,
    /// The node's term.
    pub term: Term,
    /// The leader of this term, as far as it knows.
    pub leader: Option<NodeId>,
    /// How long role, term and leader have been the same.
    pub since: Duration,
    /// Whether the group is quiescent (*resting*): it has nothing to do, and exchanges no
    /// heartbeats ([`Builder::rest_after`](crate::Builder::rest_after)).
    #[doc(alias("quiesce", "quiescent"))]
    pub resting: bool,
    /// Why the node is unhealthy and cannot serve ([`Node::fitness`](crate::Node::fitness)); `None`
    /// if it is healthy.
    pub unfit: Option<Unfit>,
    /// The first entry in its log.
    pub first: Index,
    /// About the bytes of the entries in its log. The files take more: segments are allocated
    /// whole, and some are kept for reuse.
    pub log_bytes: u64,
    /// The last entry in its log, whether durable or not.
    pub last: Index,
    /// The last entry that is durable on its own disk.
    pub durable: Index,
    /// The commit index: the last entry that it knows to be committed.
    #[doc(alias = "commit_index")]
    pub committed: Index,
    /// The applied index: the last entry that its state machine has applied.
    pub applied: Index,
    /// The last entry after which a majority of the voters had the same state as this node
    /// ([`StateMachine::digest`](crate::StateMachine::digest)); 0 before the first comparison since
    /// its start.
    pub verified: Index,
    /// The last entry after which a peer had another state, unless a majority has had this node's
    /// state there or since.
    pub disputed: Option<Index>,
    /// How often a peer had another state than this node after the same entry, or other outputs.
    pub state_mismatches: u64,
    /// The latency of the flushes of the log (`fsync`), in microseconds.
    pub flush_times: Histogram,
    /// The number of entries that each flush made durable (group commit); 0 for one of only term
    /// and vote.
    pub flush_sizes: Histogram,
    /// How many of the flushes were one direct write of the host's journal through io_uring. The
    /// others took `fdatasync`.
    pub direct_flushes: u64,
    /// The [pause](crate::Builder::batch_pause) that this leader adds between two batches, because
    /// its thread has been stalled repeatedly. Zero if it has made none for a second.
    pub batch_pause: Duration,
    /// How long work has recently waited on this node's host: for a thread, for the disk, or for
    /// up to eight calls of a state machine. All groups of a host report the same. Zero below a
    /// tenth of the election timeout, and eight election timeouts at most.
    pub host_lag: Duration,
    /// Whether the host has lately lagged by half an election timeout more than three times the lag
    /// of half of the hosts. Such a host transfers its leaderships, and gets none.
    pub is_host_slow: bool,
    /// The difference between [log time](crate::Node::log_time_us) and this node's wall clock, in
    /// either direction. Zero up to a second, and until the node has learned the log time.
    pub log_time_skew: Duration,
    /// How long the state machine took for each batch of entries, in microseconds. While it applies
    /// one, it answers no read.
    pub apply_times: Histogram,
    /// Calls of the state machine that took longer than 100 ms, by method.
    pub slow_calls: Vec<SlowCalls>,
    /// Requests in flight on this node. Keep-alives may raise them beyond `max_pending`.
    pub pending: usize,
    /// Requests on this node that ended without a reply.
    pub failed: FailedRequests,
    /// How often each kind of event has happened; see [`EventKind`](crate::watch::EventKind).
    pub events: Vec<EventCount>,
    /// How log entries are made durable: `io_uring`, `thread` or `none`; see
    /// [`Builder::flush`](crate::Builder::flush).
    pub flush_backend: &'static str,
    /// The rings between its stages.
    pub rings: Vec<RingStatus>,
    /// Identifies the group's history. It is drawn when a new group has its first leader
    /// (bootstrap), and changes when the members are reset
    /// ([`Node::unsafe_reset_members`](crate::Node::unsafe_reset_members)). 0 until the node has
    /// joined.
    pub founding: u64,
    /// The format level that this node reads: a later version that adds kinds of entries, messages
    /// or snapshots has a higher one.
    pub format_level: u32,
    /// The highest format level that all members have announced to this node since its start, and
    /// that the group may use. Lower than `format_level` while a member is not upgraded, and 0
    /// while a member has not connected.
    pub common_format_level: u32,
    /// The lowest format level that a member has announced to this node since its start. A member
    /// that has not connected does not count. So it is lower than `format_level` only if a member
    /// is known to run an earlier version.
    pub lowest_format_level: u32,
    /// See [`Node::version_in_force`](crate::Node::version_in_force).
    pub version_in_force: u16,
    /// On a leader that knows of a later version of the commands: a member that has not announced
    /// it. The member is not upgraded or not connected, or has
    /// [`max_version`](crate::Builder::max_version).
    pub version_held_back_by: Option<NodeId>,
    /// The members of the group.
    pub members: Members,
    /// The initial members that have not run yet: their voter records (*seats*) are open. They vote
    /// only after a leader has named their directories in the log.
    pub open_seats: Vec<NodeId>,
    /// The membership change that is in progress, if there is one.
    pub change: Option<ChangeStatus>,
    /// The peers as the leader sees them; empty on other nodes. A node that was removed stays until
    /// it knows that.
    pub peers: Vec<PeerStatus>,
    /// The latency of commands by part of their path. Covers commands that this node took as the
    /// leader in the last 10 to 20 seconds, also forwarded ones.
    pub hops: Vec<HopStatus>,
    /// The node's snapshots, and transfers of snapshots.
    pub snapshot: SnapshotStatus,
    /// Whether the node is recovering from data loss (*healing*): it lost acknowledged entries and
    /// is fetching them from its peers. Until it has them it does not campaign, and does not
    /// compare candidates with its shortened log.
    pub healing: bool,
    /// Whether a leader has removed the node from the group. It takes no commands and no reads but
    /// stale ones, and can be shut down. The [`members`](Status::members) are those that it knew
    /// last.
    pub removed: bool,
    /// Set when this node's directory does not fit its group. The node then neither votes nor
    /// answers until the operator intervenes.
    pub excluded: Option<Exclusion>,
    /// As [`Node::is_member`](crate::Node::is_member).
    pub is_member: bool,
    /// The node is a voter that has lost its directory. It is a learner until it has the log, and
    /// then votes again.
    pub is_returning: bool,
    /// The lines of this node's list that the members do not have: new nodes, and new addresses.
    /// The node dials these. Only their ids and addresses count.
    pub listed: Vec<Member>,
    /// The problem that keeps the members from following this node's list
    /// ([`Builder::follow_list`](crate::Builder::follow_list)), and what to do.
    pub list_problem: Option<String>,
    /// How often this node, as the leader, has found a follower without entries that it had
    /// acknowledged, since the process started.
    pub lost_by_followers: u64,
    /// Peers that refuse this node, or that it refuses. A refusal ends when the peer is admitted,
    /// or has left the membership and the member list. While the peer is down, only the refusal of
    /// a wrong directory or recorded address stays. That of another history ends once the peer has
    /// disconnected and `connection_timeout` has passed. That of a connection attempt ends 5 s
    /// after the last one, or after `connection_timeout` if that is longer.
    pub refusals: Vec<RefusalStatus>,
    /// Connections to the host's address that ended before the other side had proved to be a node
    /// or a client of this cluster: port scanners, wrong keys, expired certificates. All groups of
    /// a host have the same number.
    pub rejected: u64,
    /// Damage found on its disk since the process started, and the repairs.
    pub repairs: Repairs,
    /// The fault that stopped the node, if there was one.
    pub error: Option<Fault>,
}

/// A membership change that is in progress: how far it is, and which nodes it waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeStatus {
    /// The step that has to be committed next.
    pub phase: ChangePhase,
    /// The voters whose disks do not have that entry yet, as far as the leader knows; empty on
    /// other nodes. A majority is enough: of the new voters, and in the joint phase also of the old
    /// ones.
    pub awaited: Vec<NodeId>,
}

/// The phase of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangePhase {
    /// Old and new voters decide together (joint consensus).
    Joint,
    /// The new members are in the log, and are not committed yet. Changes without other voters
    /// begin here.
    Final,
}

impl fmt::Display for ChangeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.phase {
            ChangePhase::Joint => "joint",
            ChangePhase::Final => "final",
        })?;
        let mut separator = ", awaits ";
        for id in &self.awaited {
            write!(f, "{separator}{id}")?;
            separator = ",";
        }
        Ok(())
    }
}

impl ChangeStatus {
    /// The change to `members`; `None` if they are committed and final. `is_awaited`: whether a
    /// node's disk does not have the members' entry.
    pub(crate) fn new(
        members: &Members,
        committed: Index,
        is_awaited: impl Fn(NodeId) -> bool,
    ) -> Option<Self> {
        if members.index <= committed && !members.changing {
            return None;
        }
        let voters = members.list.iter().filter(|member| member.votes);
        let awaited = voters.map(|member| member.id).filter(|id| is_awaited(*id));
        Some(Self {
            phase: if members.changing {
                ChangePhase::Joint
            } else {
                ChangePhase::Final
            },
            awaited: awaited.collect(),
        })
    }
}

/// The requests that ended without a reply since the group was opened on this node, reads included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedRequests {
    /// Requests refused by backpressure: `Busy`.
    pub busy: u64,
    /// Requests that had no effect, for another reason: for example there was no leader.
    pub refused: u64,
    /// Commands that may have been applied or not: `Unknown`.
    pub unknown: u64,
    /// Reads for which the state machine panicked: `QueryPanicked`.
    pub panicked: u64,
}

/// Calls of a method of the state machine that took longer than 100 ms, since the group was opened
/// on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SlowCalls {
    /// `apply` (a batch of commands), `query` (all reads that were answered in one turn),
    /// `snapshot` (the capture, not the writing) or `restore`.
    pub call: &'static str,
    /// How many there were.
    pub count: u64,
    /// The longest of them.
    pub longest: Duration,
}

/// How often an event has happened since the group was opened on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventCount {
    /// The variant of [`EventKind`](crate::watch::EventKind), in lower case with underscores, such
    /// as `leads`.
    pub name: &'static str,
    /// The number of events.
    pub count: u64,
}

/// The fill level of a ring.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RingStatus {
    /// The ring's name, as in ARCHITECTURE.md.
    pub name: &'static str,
    /// The ring's number of slots.
    pub capacity: usize,
    /// Slots that wait to be read. In `propose`, a run counts with all its commands.
    pub depth: usize,
    /// Slots written so far.
    pub sent: u64,
    /// How often a writer has found it full.
    pub full: u64,
}

/// A node's snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotStatus {
    /// The last entry in the newest snapshot; `None` without a snapshot.
    pub index: Option<Index>,
    /// The size of the newest snapshot's file; 0 without a snapshot.
    pub bytes: u64,
    /// Bytes on disk of all snapshots, unfinished ones included.
    pub disk_bytes: u64,
    /// Snapshots that this process has taken.
    pub taken: u64,
    /// When the last of them was finished, in microseconds since the Unix epoch.
    pub taken_unix_us: Option<u64>,
    /// Snapshots that this process has received and restored.
    pub restored: u64,
    /// Bytes written of the snapshot that is being taken.
    pub taking: Option<u64>,
    /// The snapshot that is being received.
    pub receiving: Option<TransferStatus>,
    /// The last entry in the received snapshot that is replacing the state. Nothing is applied or
    /// read meanwhile.
    pub installing: Option<Index>,
    /// The snapshots that are being sent.
    pub sending: Vec<TransferStatus>,
    /// The last failures to take, receive, send or remove a snapshot. Each ends when the same kind
    /// of work succeeds, or is not needed any more. The node retries its own snapshot after 30 s to
    /// 4 minutes. A restore that has waited five seconds for read guards also shows here.
    pub error: Option<String>,
    /// Damage in the log or in a snapshot that is neither repaired nor removed yet. That of a
    /// record also ends if the next scrub finds it intact, and that of a snapshot when another one
    /// covers its entries.
    pub damage: Option<String>,
}

/// Corruption that a node has found on its disk, at its start and by scrubs
/// ([`Builder::scrub_every`](crate::Builder::scrub_every)), and the repairs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repairs {
    /// At the start: files or copies rewritten from intact ones, and damaged segments removed
    /// because a snapshot covers them.
    pub repaired_at_start: u64,
    /// At the start: torn tails of the log that were truncated. Their entries had not been
    /// acknowledged.
    pub truncated_at_start: u64,
    /// At the start: damaged snapshots that were renamed.
    pub set_aside_at_start: u64,
    /// At the start: damaged places in the log. The entries from there on were removed, to be
    /// fetched from the peers; see [`Status::healing`].
    pub healed_at_start: u64,
    /// Damaged places found while the node was running.
    pub found: u64,
    /// Number of these places that were repaired, with the records of a peer or a header from
    /// memory.
    pub repaired: u64,
    /// A description of the last repair.
    pub last: Option<String>,
}

impl Repairs {
    pub(crate) fn of_a_start(recovered: &Recovered) -> Self {
        let mut repairs = Self::default();
        // `last` describes the most serious one.
        let mut descriptions = Vec::new();
        for decision in &recovered.decisions {
            let (count, weight) = match (decision.action, &decision.found) {
                (Action::Rewrite, _) | (_, Found::MetaSlotTorn | Found::Covered { .. }) => {
                    (&mut repairs.repaired_at_start, 1)
                }
                (Action::Cut, Found::Torn { .. }) => (&mut repairs.truncated_at_start, 0),
                (Action::SetAside, _) => (&mut repairs.set_aside_at_start, 2),
                (Action::Refetch, _) => (&mut repairs.healed_at_start, 3),
                // This describes the damage; `Refetch` describes only that the log ends before it.
                (Action::Remove, Found::SegmentDamaged { in_use: true, .. }) => {
                    (&mut repairs.healed_at_start, 5)
                }
                (Action::Remove, Found::Unrecoverable) => (&mut repairs.healed_at_start, 3),
                _ => continue,
            };
            *count += 1;
            descriptions.push((weight, decision.to_string()));
        }
        if let Some(damage) = recovered
            .data_loss
            .iter()
            .flat_map(|loss| &loss.damage)
            .last()
        {
            let text = format!("{damage}; data lost, refetching it from the peers");
            descriptions.push((4, text));
        }
        let last = descriptions.into_iter().max_by_key(|(weight, _)| *weight);
        repairs.last = last.map(|(_, text)| format!("at the start: {text}"));
        repairs
    }
}

/// Why a node is excluded (fenced off): its data directory does not fit its group, as after a split
/// brain or a lost volume.
///
/// The node takes no part in elections, acknowledges nothing, answers no request and gives no
/// backup, because a vote or an answer from this directory could contradict those of the group. The
/// exclusion is recorded in the file `excluded`, so a restart does not end it;
/// `ringraft repair --resume` does. Its text says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "split_brain")]
pub struct Exclusion {
    /// The peer that refused it first; `None` if the file `excluded` is damaged.
    pub by: Option<NodeId>,
    /// The incarnation of the directory known to the peer; 0 if it knows none.
    pub known_incarnation: u64,
    /// The incarnation of this directory.
    pub incarnation: u64,
    /// The reason for the exclusion.
    pub cause: ExclusionCause,
    /// The members follow the node's list.
    follows_list: bool,
}

/// The reason why the directory of an excluded node does not fit its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExclusionCause {
    /// The peer knows the node with another directory.
    OtherDirectory,
    /// Split brain: the node's group is not established (*settled*), and shares a voter record with
    /// another one (`docs/operating.md#terms`).
    FoundedOver,
    /// Log divergence: an entry that is committed here differs from the one that the peer has
    /// committed as the leader; or one has the same index and term as another entry of the leader.
    Diverged {
        /// The entry.
        index: Index,
    },
    /// An operator has reset the members of the node's group on the peer.
    Reset,
}

impl Exclusion {
    pub(crate) fn of(
        exclusion: &storage::Exclusion,
        cause: storage::ExclusionCause,
        follows_list: bool,
    ) -> Self {
        use storage::ExclusionCause::{OtherDirectory, Reset};
        let (cause, known_incarnation) = match (exclusion.mismatch, cause) {
            (Mismatch::Entry(index), _) => (ExclusionCause::Diverged { index }, 0),
            (Mismatch::Directory(known), OtherDirectory) => {
                (ExclusionCause::OtherDirectory, known.0)
            }
            (_, Reset) => (ExclusionCause::Reset, 0),
            _ => (ExclusionCause::FoundedOver, 0),
        };
        Self {
            by: Some(exclusion.by).filter(|by| *by != NodeId::NONE),
            known_incarnation,
            incarnation: exclusion.incarnation.0,
            cause,
            follows_list,
        }
    }
}

impl fmt::Display for Exclusion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = self
            .by
            .map_or("a peer".to_owned(), |by| format!("node {by}"));
        f.write_str(&match self.cause {
            ExclusionCause::OtherDirectory => advice::replaced(&peer, self.follows_list),
            ExclusionCause::FoundedOver => advice::bootstrapped_over(&peer),
            ExclusionCause::Reset => advice::reset_elsewhere(&peer),
            ExclusionCause::Diverged { index } => advice::diverged(&peer, index),
        })
    }
}

/// A peer without a connection to this node, because one side refuses the other. The nodes keep
/// trying.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RefusalStatus {
    /// The peer.
    pub peer: NodeId,
    /// Whether the peer refuses this node, or this node the peer.
    pub by_peer: bool,
    /// The reason, and the remedy.
    pub reason: String,
}

/// A snapshot that is being transferred.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransferStatus {
    /// The receiver or the sender.
    pub peer: NodeId,
    /// The last entry in the snapshot.
    pub index: Index,
    /// Bytes transferred.
    pub bytes: u64,
    /// Bytes in total.
    pub of_bytes: u64,
    /// The average rate since the transfer began.
    pub bytes_per_second: u64,
}

impl SnapshotStatus {
    pub(crate) fn keep(&mut self, newest: Option<SnapshotId>, disk_bytes: u64) {
        self.index = newest.map(|id| id.index);
        self.bytes = newest.map_or(0, |id| id.bytes);
        self.disk_bytes = disk_bytes;
    }

    pub(crate) fn finish_taking(&mut self, unix_us: u64) {
        self.taking = None;
        self.taken += 1;
        self.taken_unix_us = Some(unix_us);
    }
}

/// A peer, as the leader sees it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The peer's id.
    pub id: NodeId,
    /// The match index: the last entry known to be durable on it.
    #[doc(alias = "match_index")]
    pub matched: Index,
    /// The next entry to send.
    pub next: Index,
    /// Bytes of entries sent and not yet acknowledged.
    pub inflight_bytes: u64,
    /// Whether it has answered within the last election timeout.
    pub active: bool,
    /// Whether it has the log, up to what was committed within about an election timeout. Only then
    /// may a learner become a voter. How far it is: [`matched`](Self::matched) of [`Status::last`],
    /// and the snapshot in flight in [`SnapshotStatus::sending`].
    pub caught_up: bool,
    /// Whether it is healthy enough (*fit*) to lead right away: it answers, has caught up, its disk
    /// and its state machine keep pace with the leader's, and its host is not
    /// [slow](Status::is_host_slow).
    pub fit: bool,
    /// The bytes it last attached to its acknowledgements
    /// ([`Node::set_ack_metadata`](crate::Node::set_ack_metadata)).
    pub ack_metadata: Vec<u8>,
}

/// How long commands take for one part of their path. The node follows one command at a time.
///
/// | name | from | to |
/// |---|---|---|
/// | `queue` | the call | the consensus stage has assigned the index |
/// | `write` | index assigned | in the log, readable but not durable |
/// | `flush` | written | durable on this node's own disk |
/// | `peers` | written | durable on the first peer, which has acknowledged it |
/// | `commit` | index assigned | durable on a majority; includes `write`, `flush` and `peers` |
/// | `apply` | committed | applied by the state machine |
/// | `answer` | applied | the caller has the answer |
/// | `total` | the call | the caller has the answer |
///
/// A command that a follower has forwarded has no `queue` and no `answer`, and its `total` lasts
/// from its index until the leader has applied it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HopStatus {
    /// The part: see the table.
    pub name: &'static str,
    /// Number of commands measured.
    pub count: u64,
    /// The median.
    pub p50: Duration,
    /// The 99th percentile.
    pub p99: Duration,
    /// The maximum.
    pub max: Duration,
    /// All measurements since the group was opened, in microseconds.
    pub times: Histogram,
}

impl PeerStatus {
    pub(crate) fn new(id: NodeId) -> Self {
        Self {
            id,
            matched: 0,
            next: 0,
            inflight_bytes: 0,
            active: false,
            caught_up: false,
            fit: false,
            ack_metadata: Vec::new(),
        }
    }
}

impl Status {
    /// Why the node is no member ([`is_member`](Status::is_member)), and what to do, on one line.
    /// `None` for a member.
    pub fn why_not_member(&self) -> Option<String> {
        let id = self.id;
        match &self.excluded {
            Some(exclusion) => Some(format!("excluded: {exclusion}")),
            None if self.is_member => None,
            None if self.removed => Some(format!(
                "not a member: node {id} was removed from the group. Stop it if it runs no other group, or add it again"
            )),
            None => Some(format!(
                "not a member: node {id} waits to be added to the group. If its volume is not mounted, mount it. A restored group adds \
                 its members once all of them run. Where the members follow the list, restart the others with a list that has this \
                 node; or use `ringraft admin add`"
            )),
        }
    }

    /// Why the group cannot count on this member's vote after a loss of data
    /// ([`healing`](Status::healing), [`is_returning`](Status::is_returning)), on one line. `None`
    /// if it can.
    ///
    /// Such a node may have applied every entry already. Stop no other member until this is `None`.
    pub fn why_recovering(&self) -> Option<&'static str> {
        if self.healing {
            Some(
                "recovering: this node has lost data, and cannot help to elect a leader yet. Keep the other members running",
            )
        } else if self.is_returning {
            Some(
                "recovering: this node has lost its directory, and does not vote again yet. Keep the other members running",
            )
        } else {
            None
        }
    }

    /// Returns the hops that account for most of the median latency and of the 99th percentile, in
    /// this order; for the commit, the slowest of its parts. `None` if no command was measured.
    pub fn why_slow(&self) -> Option<(&HopStatus, &HopStatus)> {
        let slowest = |time: fn(&HopStatus) -> Duration, among: &[&str]| {
            let hops = self.hops.iter().filter(|hop| hop.count > 0);
            hops.filter(|hop| among.contains(&hop.name))
                .max_by_key(|hop| time(hop))
        };
        let owner = |time: fn(&HopStatus) -> Duration| {
            let hop = slowest(time, &["queue", "commit", "apply", "answer"])?;
            match hop.name {
                "commit" => slowest(time, &["write", "flush", "peers"]).or(Some(hop)),
                _ => Some(hop),
            }
        };
        Some((owner(|hop| hop.p50)?, owner(|hop| hop.p99)?))
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "node {} {} term {} leader ",
            self.id, self.role, self.term
        )?;
        match self.leader {
            Some(leader) => write!(f, "{leader}")?,
            None => f.write_str("none")?,
        }
        write!(
            f,
            " last {} durable {} committed {} applied {} pending {}",
            self.last, self.durable, self.committed, self.applied, self.pending
        )?;
        if self.generation > 0 {
            write!(f, " generation {}", self.generation)?;
        }
        if self.version_in_force > 0 {
            write!(f, " version {}", self.version_in_force)?;
        }
        if let Some(member) = self.version_held_back_by {
            write!(f, ", version held back by node {member}")?;
        }
        if let Some(stall) = self.unfit.filter(|reason| reason.is_stall()) {
            write!(f, ", stalled: {}", stall.name())?;
        }
        if let Some(exclusion) = &self.excluded {
            write!(f, ", excluded: {exclusion}")?;
        }
        if let Some(fault) = &self.error {
            write!(f, ", STOPPED: {fault}")?;
        }
        Ok(())
    }
}
