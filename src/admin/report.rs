//! The reports of a host: [`Status`] in a form that another process can read, with the same names.
//!
//! The tool also reads the reports of other releases. So a missing field has its default, and the
//! name and the meaning of a field never change.

use serde::{Deserialize, Serialize};
use storage::HistoryId;

use crate::admin::roster::Roster;
use crate::feed::holds::LogHold;
use crate::life_cycle::advice;
use crate::status::{
    HopStatus, PeerStatus, RefusalStatus, RingStatus, Role, SnapshotStatus, Status, TransferStatus,
};
use crate::types::{Member, Members, NodeId};
use crate::unhealthy::Unfit;

/// A host with its groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HostReport {
    /// The host's id.
    pub node: u32,
    /// The version of this library.
    pub version: String,
    /// The host's open groups, or the one that was asked for.
    pub groups: Vec<GroupReport>,
    /// The groups that a [`Host`](crate::Host) is opening, restoring or deleting.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub opening: Vec<u32>,
    /// Whether the program has called [`Host::accept_replicas`](crate::Host::accept_replicas).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_replicas: bool,
    /// [`Builder::zone`](crate::Builder::zone). [`Survey::zone`](crate::admin::Survey::zone) also
    /// has the zones that an operator has set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The host's stored roster. Only a [`Host`](crate::Host) has one, and only its report of all
    /// groups includes it.
    #[doc(hidden)]
    #[serde(rename = "roster_2", skip_serializing_if = "Option::is_none")]
    pub roster: Option<Box<Roster>>,
    /// The ids of this node and of all nodes that it remembers, former members included. The tool
    /// uses them to tell a repeated removal from a mistyped id. Only in a report of all groups.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub known_nodes: Vec<u32>,
    /// The uid of a [`Host`](crate::Host)'s cluster, which tells clusters with the same name apart;
    /// 0 if the host has none.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) uid: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A group on one host. [`Status`] describes the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct GroupReport {
    /// The group.
    pub group: u32,
    /// [`Status::generation`]. Every host reports it.
    pub generation: Option<u16>,
    /// [`Status::founding`], as hexadecimal text.
    pub founding: String,
    /// `follower`, `candidate`, `leader` or `learner`.
    pub role: String,
    /// [`Status::term`]
    pub term: u64,
    /// [`Status::leader`]
    pub leader: Option<u32>,
    /// [`Status::since`], in milliseconds.
    pub since_ms: u64,
    /// [`Status::first`]
    pub first: u64,
    /// [`Status::log_bytes`]. Every host reports it.
    pub log_bytes: Option<u64>,
    /// [`Status::last`]
    pub last: u64,
    /// The term of the last entry, only in detail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_term: Option<u64>,
    /// [`Status::durable`]
    pub durable: u64,
    /// [`Status::committed`]
    pub committed: u64,
    /// [`Status::applied`]
    pub applied: u64,
    /// The number of flushes in [`Status::flush_times`].
    pub flushes: u64,
    /// The entries of all flushes in [`Status::flush_sizes`].
    pub flushed_entries: u64,
    /// [`Status::host_lag`], in milliseconds. Every host reports it.
    pub host_lag_ms: Option<u64>,
    /// [`Status::is_host_slow`]
    pub is_host_slow: bool,
    /// [`Status::log_time_skew`], in milliseconds. Every host reports it.
    pub log_time_skew_ms: Option<u64>,
    /// [`Status::pending`]
    pub pending: u64,
    /// [`Status::members`]
    pub members: MembersReport,
    /// [`Status::open_seats`]
    pub open_seats: Vec<u32>,
    /// [`Node::holds`](crate::Node::holds), as text.
    pub holds: Vec<String>,
    /// [`Node::holds`](crate::Node::holds)
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub named_holds: Vec<HoldReport>,
    /// [`Status::change`], as text.
    pub change: Option<String>,
    /// [`Status::peers`]
    pub peers: Vec<PeerReport>,
    /// [`Status::snapshot`]
    pub snapshot: SnapshotReport,
    /// The [name](Unfit::name) of [`Status::unfit`].
    pub unfit: Option<String>,
    /// [`Status::healing`]
    pub healing: bool,
    /// [`Status::removed`]
    pub removed: bool,
    /// Whether [`Status::excluded`] is set. The reason is among the problems.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_excluded: bool,
    /// [`Status::is_member`]. Every host reports it.
    pub is_member: Option<bool>,
    /// [`Status::is_returning`]
    pub is_returning: bool,
    /// The learners that were voters until they lost their directory. Each votes again once it has
    /// caught up with the log.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub returning: Vec<u32>,
    /// [`Status::listed`]
    pub listed: Vec<MemberReport>,
    /// [`Status::list_problem`]
    pub list_problem: Option<String>,
    /// [`Status::lost_by_followers`]
    pub lost_by_followers: u64,
    /// [`Status::format_level`]
    pub format_level: u32,
    /// [`Status::common_format_level`]
    pub common_format_level: u32,
    /// [`Status::version_in_force`]
    pub version_in_force: u16,
    /// [`Status::version_held_back_by`]
    pub version_held_back_by: Option<u32>,
    /// [`Status::refusals`]
    pub refusals: Vec<RefusalReport>,
    /// [`Status::rejected`]
    pub rejected: u64,
    /// The group's problems, each with its remedy: [`Status::error`], [`Status::excluded`],
    /// [`Status::list_problem`], [`Status::disputed`], a snapshot that failed, and a
    /// [stall](Unfit::is_stall).
    pub problems: Vec<String>,
    /// [`Status::rings`], only in detail.
    pub rings: Vec<RingReport>,
    /// [`Status::hops`], only in detail.
    pub hops: Vec<HopReport>,
    /// The names of the hops that take most of the median and of the 99th percentile
    /// ([`Status::why_slow`]), only in detail.
    pub why_slow: Vec<String>,
    /// The latest events as text, the oldest first, only in detail.
    pub events: Vec<String>,
}

/// [`Members`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct MembersReport {
    /// [`Members::index`]
    pub index: u64,
    /// [`Members::changing`]
    pub changing: bool,
    /// [`Members::list`]
    pub list: Vec<MemberReport>,
}

/// [`Member`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberReport {
    /// [`Member::id`]
    pub id: u32,
    /// [`Member::addr`]
    pub addr: String,
    /// [`Member::votes`]
    pub votes: bool,
    /// [`Member::priority`]
    #[serde(default)]
    pub priority: Option<u16>,
}

/// [`LogHold`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HoldReport {
    /// [`LogHold::name`]
    pub name: String,
    /// [`LogHold::from`](LogHold#structfield.from)
    pub from: u64,
    /// [`LogHold::max_bytes`]
    pub max_bytes: u64,
}

/// [`PeerStatus`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct PeerReport {
    /// [`PeerStatus::id`]
    pub id: u32,
    /// [`PeerStatus::matched`]
    pub matched: u64,
    /// [`PeerStatus::inflight_bytes`]
    pub inflight_bytes: u64,
    /// [`PeerStatus::active`]
    pub active: bool,
    /// [`PeerStatus::caught_up`]
    pub caught_up: bool,
}

/// [`RefusalStatus`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RefusalReport {
    /// [`RefusalStatus::peer`]
    pub peer: u32,
    /// [`RefusalStatus::by_peer`]
    pub by_peer: bool,
    /// [`RefusalStatus::reason`]
    pub reason: String,
}

/// [`SnapshotStatus`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SnapshotReport {
    /// [`SnapshotStatus::index`]
    pub index: Option<u64>,
    /// [`SnapshotStatus::bytes`]
    pub bytes: u64,
    /// [`SnapshotStatus::taking`]
    pub taking: Option<u64>,
    /// [`SnapshotStatus::receiving`]
    pub receiving: Option<TransferReport>,
    /// [`SnapshotStatus::installing`]
    pub installing: Option<u64>,
    /// [`SnapshotStatus::sending`]
    pub sending: Vec<TransferReport>,
}

/// [`TransferStatus`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TransferReport {
    /// [`TransferStatus::peer`]
    pub peer: u32,
    /// [`TransferStatus::bytes`]
    pub bytes: u64,
    /// [`TransferStatus::of_bytes`]
    pub of_bytes: u64,
}

/// [`RingStatus`]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct RingReport {
    /// [`RingStatus::name`]
    pub name: String,
    /// [`RingStatus::capacity`]
    pub capacity: u64,
    /// [`RingStatus::depth`]
    pub depth: u64,
    /// [`RingStatus::full`]
    pub full: u64,
}

/// [`HopStatus`], with times in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct HopReport {
    /// [`HopStatus::name`]
    pub name: String,
    /// [`HopStatus::count`]
    pub count: u64,
    /// [`HopStatus::p50`]
    pub p50_us: u64,
    /// [`HopStatus::p99`]
    pub p99_us: u64,
    /// [`HopStatus::max`]
    pub max_us: u64,
}

impl HostReport {
    /// The report of one group; `None` if the host does not have it open.
    pub fn group(&self, group: u32) -> Option<&GroupReport> {
        self.groups.iter().find(|report| report.group == group)
    }
}

impl GroupReport {
    /// Whether the host has joined the group. Otherwise its replica is empty, and waits to be
    /// added.
    pub fn has_joined(&self) -> bool {
        !["", "0"].contains(&self.founding.as_str())
    }

    /// The number of the group's history ([`Status::founding`]), if the host has joined the group.
    #[doc(hidden)]
    pub fn history(&self) -> Option<HistoryId> {
        let number = u64::from_str_radix(&self.founding, 16).ok();
        number.map(HistoryId).filter(|it| it.is_some())
    }

    /// The [stall](Unfit::is_stall) that the host reports, if this version knows it.
    pub fn stall(&self) -> Option<Unfit> {
        let mut reasons = Unfit::ALL.iter().copied();
        reasons.find(|it| it.is_stall() && self.unfit.as_deref() == Some(it.name()))
    }

    /// Whether the host leads the group.
    pub fn leads(&self) -> bool {
        self.role == "leader"
    }

    /// Reports a group without rings, latencies and events.
    pub fn new(group: u32, status: &Status) -> Self {
        Self {
            group,
            generation: Some(status.generation),
            founding: format!("{:x}", status.founding),
            role: status.role.to_string(),
            term: status.term,
            leader: status.leader.map(|leader| leader.0),
            since_ms: status.since.as_millis() as u64,
            first: status.first,
            log_bytes: Some(status.log_bytes),
            last: status.last,
            durable: status.durable,
            committed: status.committed,
            applied: status.applied,
            flushes: status.flush_times.count(),
            flushed_entries: status.flush_sizes.sum,
            host_lag_ms: Some(status.host_lag.as_millis() as u64),
            is_host_slow: status.is_host_slow,
            log_time_skew_ms: Some(status.log_time_skew.as_millis() as u64),
            pending: status.pending as u64,
            members: MembersReport::from(&status.members),
            open_seats: status.open_seats.iter().map(|id| id.0).collect(),
            change: status.change.as_ref().map(ToString::to_string),
            peers: status.peers.iter().map(PeerReport::from).collect(),
            snapshot: SnapshotReport::from(&status.snapshot),
            unfit: status.unfit.map(|reason| reason.name().into()),
            healing: status.healing,
            removed: status.removed,
            is_excluded: status.excluded.is_some(),
            is_member: Some(status.is_member),
            is_returning: status.is_returning,
            listed: status.listed.iter().map(MemberReport::from).collect(),
            list_problem: status.list_problem.clone(),
            lost_by_followers: status.lost_by_followers,
            format_level: status.format_level,
            common_format_level: status.common_format_level,
            version_in_force: status.version_in_force,
            version_held_back_by: status.version_held_back_by.map(|member| member.0),
            refusals: status.refusals.iter().map(RefusalReport::from).collect(),
            rejected: status.rejected,
            problems: problems(status),
            ..Self::default()
        }
    }

    /// Adds the fields that only a detailed report has.
    pub(crate) fn with_details(mut self, status: &Status, events: Vec<String>) -> Self {
        self.rings = status.rings.iter().map(RingReport::from).collect();
        self.hops = status.hops.iter().map(HopReport::from).collect();
        let slowest = status.why_slow().into_iter();
        let slowest = slowest.flat_map(|(p50, p99)| [p50.name, p99.name]);
        self.why_slow = slowest.map(str::to_owned).collect();
        self.events = events;
        self
    }
}

/// The texts for [`GroupReport::problems`].
fn problems(status: &Status) -> Vec<String> {
    let error = status.error.iter().map(ToString::to_string);
    let excluded = status.excluded.iter();
    let excluded = excluded.map(|exclusion| format!("excluded: {exclusion}"));
    let snapshots = [&status.snapshot.error, &status.snapshot.damage];
    let snapshots = snapshots.into_iter().flatten().cloned();
    let list = status.list_problem.iter();
    let list = list.map(|problem| format!("list of members: {problem}"));
    let open = Vec::from_iter(status.open_seats.iter().map(NodeId::to_string));
    // A voter with an open record may be the reason why the running voters elect no leader. So
    // a node without a leader reports it too; otherwise only the leader does.
    let lacks_leader = status.leader.is_none() && status.excluded.is_none();
    let open = ((status.role == Role::Leader || lacks_leader) && !open.is_empty())
        .then(|| advice::open_voter_records(&open.join(", ")));
    let disputed = status.disputed.map(|index| {
        format!(
            "states differ after entry {index}, and no majority has this node's state. The state \
             machine may read a clock, or depend on the order of a HashMap (docs/operating.md, \
             \"State divergence\")"
        )
    });
    let all = error
        .chain(excluded)
        .chain(list)
        .chain(open)
        .chain(disputed);
    let stall = status.unfit.filter(|reason| reason.is_stall());
    all.chain(snapshots)
        .chain(stall.map(|stall| stall.to_string()))
        .collect()
}

impl From<&Members> for MembersReport {
    fn from(members: &Members) -> Self {
        Self {
            index: members.index,
            changing: members.changing,
            list: members.list.iter().map(MemberReport::from).collect(),
        }
    }
}

impl From<&Member> for MemberReport {
    fn from(member: &Member) -> Self {
        Self {
            id: member.id.0,
            addr: member.addr.clone(),
            votes: member.votes,
            priority: member.priority,
        }
    }
}

impl From<&MemberReport> for Member {
    fn from(member: &MemberReport) -> Self {
        Self {
            id: NodeId(member.id),
            addr: member.addr.clone(),
            votes: member.votes,
            priority: member.priority,
        }
    }
}

impl From<&LogHold> for HoldReport {
    fn from(hold: &LogHold) -> Self {
        Self {
            name: hold.name.clone(),
            from: hold.from,
            max_bytes: hold.max_bytes,
        }
    }
}

impl From<&PeerStatus> for PeerReport {
    fn from(peer: &PeerStatus) -> Self {
        Self {
            id: peer.id.0,
            matched: peer.matched,
            inflight_bytes: peer.inflight_bytes,
            active: peer.active,
            caught_up: peer.caught_up,
        }
    }
}

impl From<&RefusalStatus> for RefusalReport {
    fn from(refusal: &RefusalStatus) -> Self {
        Self {
            peer: refusal.peer.0,
            by_peer: refusal.by_peer,
            reason: refusal.reason.clone(),
        }
    }
}

impl std::fmt::Display for RefusalReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            peer,
            by_peer,
            reason,
        } = self;
        if *by_peer {
            write!(f, "refused by node {peer}: {reason}")
        } else {
            write!(f, "refuses node {peer}: {reason}")
        }
    }
}

impl From<&SnapshotStatus> for SnapshotReport {
    fn from(snapshot: &SnapshotStatus) -> Self {
        Self {
            index: snapshot.index,
            bytes: snapshot.bytes,
            taking: snapshot.taking,
            installing: snapshot.installing,
            receiving: snapshot.receiving.as_ref().map(TransferReport::from),
            sending: snapshot.sending.iter().map(TransferReport::from).collect(),
        }
    }
}

impl From<&TransferStatus> for TransferReport {
    fn from(transfer: &TransferStatus) -> Self {
        Self {
            peer: transfer.peer.0,
            bytes: transfer.bytes,
            of_bytes: transfer.of_bytes,
        }
    }
}

impl From<&RingStatus> for RingReport {
    fn from(ring: &RingStatus) -> Self {
        Self {
            name: ring.name.into(),
            capacity: ring.capacity as u64,
            depth: ring.depth as u64,
            full: ring.full,
        }
    }
}

impl From<&HopStatus> for HopReport {
    fn from(hop: &HopStatus) -> Self {
        let us = |time: std::time::Duration| time.as_micros() as u64;
        Self {
            name: hop.name.into(),
            count: hop.count,
            p50_us: us(hop.p50),
            p99_us: us(hop.p99),
            max_us: us(hop.max),
        }
    }
}
