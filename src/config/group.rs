//! The options of a group: its members, times, limits and snapshots.

use std::time::Duration;

use storage::{Author, HistoryId, Membership, MembershipError};

use crate::config::check::{address_problem, hash, is_same_address, refuse};
use crate::error::StartError;
use crate::life_cycle::advice::Deployment;
use crate::request::token::MAX_SLOTS;
use crate::types::{Member, NodeId};
use crate::util::clock::{COUNTS_SUSPENSION, micros};

/// The shortest and the longest election timeout; other deadlines are small multiples of it.
const ELECTION_TIMEOUTS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(10)..=Duration::from_secs(3600);
/// The longest of the other times, so that every deadline is within a clock's range.
const LONGEST_TIME: Duration = Duration::from_secs(365 * 24 * 3600);

/// The highest [`GroupConfig::max_entry_bytes`]. Every node takes entries up to this length from
/// its leader.
pub(crate) const LONGEST_ENTRY: usize = 16 << 20;
/// The most bytes of entries or forwarded proposals in a frame that has several: every host takes a
/// frame of this length.
pub(crate) const MAX_FRAME_BATCH: usize = 1 << 20;
/// The default of [`GroupConfig::snapshot_every_bytes`].
pub(crate) const SNAPSHOT_EVERY_BYTES: u64 = 256 << 20;

/// Enables lease reads, and bounds the clock drift under which they are correct.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// The largest error in the rate of any node's clock, in parts per million. Default: 10,000
    /// (1 %), far above the error of a synchronised clock (a few hundred) and below that of a
    /// broken one. Maximum: 499,999. If a clock is off by more, a lease read may miss a write that
    /// another leader has acknowledged.
    pub max_clock_drift_ppm: u32,
}

impl Lease {
    /// Leases that hold as long as the rate of each clock is off by no more than this, in parts per
    /// million.
    pub fn with_max_clock_drift_ppm(max_clock_drift_ppm: u32) -> Self {
        Self {
            max_clock_drift_ppm,
        }
    }
}

impl Default for Lease {
    fn default() -> Self {
        Self::with_max_clock_drift_ppm(10_000)
    }
}

/// The options of a group. The methods of the same names in `builder/options.rs` describe them.
#[derive(Clone, Debug)]
pub(crate) struct GroupConfig {
    /// The number of the group within the cluster. It is part of every frame and of the directory.
    pub(crate) id: u32,
    /// The initial members; empty for a node that joins.
    pub(crate) members: Vec<Member>,
    pub(crate) follow_list: bool,
    pub(crate) found_with_all: bool,
    pub(crate) renumber: bool,
    pub(crate) generation: Option<u16>,
    pub(crate) max_version: Option<u16>,
    pub(crate) backup_of_group: Option<u32>,
    pub(crate) deployment: Deployment,
    pub(crate) rejoin_with_empty_dir: bool,
    pub(crate) election_timeout: Duration,
    pub(crate) heartbeat: Option<Duration>,
    pub(crate) proposal_timeout: Duration,
    pub(crate) fail_back: Duration,
    pub(crate) lease: Option<Lease>,
    pub(crate) rest_after: Option<Duration>,
    pub(crate) own_apply_thread: bool,
    pub(crate) forward: bool,
    pub(crate) segment_bytes: u64,
    pub(crate) max_entry_bytes: usize,
    pub(crate) inline_bytes: usize,
    pub(crate) max_pending: usize,
    pub(crate) max_queued_bytes: usize,
    pub(crate) propose_ring: usize,
    pub(crate) entry_ring: usize,
    pub(crate) max_batch_bytes: usize,
    pub(crate) max_append_bytes: usize,
    pub(crate) max_inflight_messages: usize,
    pub(crate) max_inflight_bytes: usize,
    pub(crate) max_uncommitted_bytes: usize,
    pub(crate) snapshot_every_bytes: Option<u64>,
    pub(crate) snapshot_every_entries: Option<u64>,
    pub(crate) snapshot_every: Option<Duration>,
    pub(crate) trailing_entries: u64,
    pub(crate) snapshot_window_bytes: usize,
    pub(crate) scrub_every: Option<Duration>,
    pub(crate) catch_up_bytes: u64,
    pub(crate) quick_restart: bool,
    // `None` leaves each of these to the environment (`environment.rs`), and then to its default.
    pub(crate) max_batch_interval: Option<Duration>,
    pub(crate) batch_pause: Option<bool>,
    pub(crate) max_replay_time: Option<Duration>,
}

impl GroupConfig {
    pub(crate) const BATCH_PAUSE: bool = true;
    pub(crate) const MAX_BATCH_INTERVAL: Duration = Duration::from_millis(2);
    pub(crate) const MAX_REPLAY_TIME: Duration = Duration::from_secs(1);

    /// The defaults for group `id`, with these initial members.
    pub(crate) fn new(id: u32, members: Vec<Member>) -> Self {
        Self {
            id,
            members,
            follow_list: false,
            found_with_all: true,
            renumber: false,
            generation: None,
            max_version: None,
            backup_of_group: None,
            deployment: Deployment::default(),
            rejoin_with_empty_dir: false,
            election_timeout: Duration::from_secs(1),
            heartbeat: None,
            proposal_timeout: Duration::from_secs(10),
            fail_back: Duration::from_secs(60),
            lease: None,
            rest_after: Some(Duration::from_secs(5)),
            own_apply_thread: false,
            forward: true,
            segment_bytes: 64 << 20,
            max_entry_bytes: 1 << 20,
            inline_bytes: 256,
            max_pending: 16 << 10,
            max_queued_bytes: 64 << 20,
            propose_ring: 16 << 10,
            entry_ring: 64,
            max_batch_bytes: 256 << 10,
            max_append_bytes: 256 << 10,
            max_inflight_messages: 256,
            max_inflight_bytes: 8 << 20,
            max_uncommitted_bytes: 64 << 20,
            snapshot_every_bytes: Some(SNAPSHOT_EVERY_BYTES),
            snapshot_every_entries: None,
            snapshot_every: None,
            trailing_entries: 64 << 10,
            snapshot_window_bytes: 4 << 20,
            scrub_every: Some(Duration::from_secs(3600)),
            catch_up_bytes: 4 << 30,
            quick_restart: false,
            max_batch_interval: None,
            batch_pause: None,
            max_replay_time: None,
        }
    }

    pub(crate) fn with_small_limits(self) -> Self {
        Self {
            segment_bytes: 4 << 20,
            max_entry_bytes: 64 << 10,
            inline_bytes: 64,
            max_pending: 256,
            max_queued_bytes: 1 << 20,
            propose_ring: 256,
            max_batch_bytes: 16 << 10,
            max_append_bytes: 16 << 10,
            max_inflight_messages: 32,
            max_inflight_bytes: 1 << 20,
            max_uncommitted_bytes: 4 << 20,
            snapshot_every_bytes: Some(16 << 20),
            trailing_entries: 4 << 10,
            snapshot_window_bytes: 256 << 10,
            ..self
        }
    }

    /// Whether this is one of many groups. Its embedder may have raised single limits afterwards,
    /// so this asks for three that are rarely changed.
    pub(crate) fn has_small_limits(&self) -> bool {
        let small = Self::new(self.id, Vec::new()).with_small_limits();
        self.max_uncommitted_bytes <= small.max_uncommitted_bytes
            && self.snapshot_window_bytes <= small.snapshot_window_bytes
            && self.max_inflight_messages == small.max_inflight_messages
    }

    pub(crate) fn with_election_limits(self) -> Self {
        Self {
            segment_bytes: 64 << 10,
            max_entry_bytes: 8 << 10, // The longest list of members has 4,000.
            max_pending: 64,
            propose_ring: 64,
            snapshot_every_bytes: Some(8 << 10),
            trailing_entries: 64,
            ..self.with_small_limits()
        }
    }

    /// [`GroupConfig::heartbeat`], or its default.
    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.heartbeat.unwrap_or(self.election_timeout / 10)
    }

    /// [`GroupConfig::max_replay_time`], or its default.
    pub(crate) fn max_replay_us(&self) -> u64 {
        micros(self.max_replay_time.unwrap_or(Self::MAX_REPLAY_TIME))
    }

    /// How long a command may wait for a full link before it gets `Busy`. It then waits for the
    /// leader's backlog (`flow/consensus/overload.rs`); both have to fit into its timeout.
    pub(crate) fn max_link_wait(&self) -> Duration {
        self.proposal_timeout * 3 / 10
    }

    /// Checks each option and how they relate, for the member on node `own`.
    pub(crate) fn check(&self, own: NodeId) -> Result<(), StartError> {
        self.check_members(own)?;
        self.check_times()?;
        self.check_lease()?;
        self.check_slots()?;
        self.check_entry_sizes()?;
        self.check_batches()?;
        self.check_snapshots()
    }

    fn check_members(&self, own: NodeId) -> Result<(), StartError> {
        if self.members.is_empty() {
            return if self.rejoin_with_empty_dir {
                refuse("rejoin_with_empty_dir", "it needs the list of members")
            } else {
                Ok(())
            };
        }
        if let Some(problem) = problem_of_members(&self.members) {
            return refuse("members", problem);
        }
        if !self.members.iter().any(|member| member.id == own) {
            let problem = format!(
                "this node, {own}, is not in the list; to join a group that exists, leave the list empty"
            );
            return refuse("members", problem);
        }
        if let Err(error) = self.membership() {
            return refuse("members", error.to_string());
        }
        let voters = self.members.iter().filter(|member| member.votes).count();
        if self.rejoin_with_empty_dir && voters < 3 {
            let problem = format!(
                "in a group of {voters} no leader can be elected without this node, so none could send it the lost entries; \
                 see docs/operating.md#quorum-loss"
            );
            return refuse("rejoin_with_empty_dir", problem);
        }
        Ok(())
    }

    fn check_times(&self) -> Result<(), StartError> {
        let (election, heartbeat) = (self.election_timeout, self.heartbeat_interval());
        if !ELECTION_TIMEOUTS.contains(&election) {
            let problem = format!("{election:?} is not within 10 ms and 1 hour");
            return refuse("election_timeout", problem);
        }
        if heartbeat.is_zero() {
            return refuse(
                "heartbeat",
                "0 is no interval; None is a tenth of the election timeout",
            );
        }
        if heartbeat > election / 2 {
            let problem = format!(
                "{heartbeat:?} is more than half of the election timeout {election:?}: one lost heartbeat would start an election"
            );
            return refuse("heartbeat", problem);
        }
        for (option, interval, meaning) in [
            ("snapshot_every", self.snapshot_every, "not by time"),
            ("scrub_every", self.scrub_every, "never"),
            ("rest_after", self.rest_after, "never"),
        ] {
            if interval.is_some_and(|interval| interval.is_zero()) {
                return refuse(option, format!("0 is no interval; None: {meaning}"));
            }
        }
        for (option, time) in [
            ("proposal_timeout", Some(self.proposal_timeout)),
            ("fail_back", Some(self.fail_back)),
            ("snapshot_every", self.snapshot_every),
            ("scrub_every", self.scrub_every),
            ("rest_after", self.rest_after),
        ] {
            if let Some(time) = time.filter(|time| *time > LONGEST_TIME) {
                return refuse(option, format!("{time:?} is over the maximum of 365 days"));
            }
        }
        if self.proposal_timeout < election {
            let problem = format!(
                "{:?} is less than the election timeout {election:?}: every election would leave unknown outcomes",
                self.proposal_timeout
            );
            return refuse("proposal_timeout", problem);
        }
        Ok(())
    }

    fn check_lease(&self) -> Result<(), StartError> {
        match self.lease {
            Some(Lease {
                max_clock_drift_ppm: drift @ 500_000..,
            }) => refuse(
                "lease",
                format!(
                    "with a clock drift of {drift} ppm no lease is certain; the maximum is 499999"
                ),
            ),
            Some(_) if !COUNTS_SUSPENSION => refuse(
                "lease",
                "not supported on this system: it has no known clock that continues while the machine is suspended",
            ),
            _ => Ok(()),
        }
    }

    fn check_slots(&self) -> Result<(), StartError> {
        let least = ringbuf::MIN_MANY_CAPACITY;
        for (option, slots) in [
            ("max_pending", self.max_pending),
            ("propose_ring", self.propose_ring),
            ("entry_ring", self.entry_ring),
        ] {
            if !slots.is_power_of_two() || slots < least {
                return refuse(
                    option,
                    format!("{slots} is not a power of two of at least {least}"),
                );
            }
        }
        if self.max_pending > MAX_SLOTS {
            let problem = format!("{} is over the maximum of {MAX_SLOTS}", self.max_pending);
            return refuse("max_pending", problem);
        }
        Ok(())
    }

    fn check_entry_sizes(&self) -> Result<(), StartError> {
        let (entry, segment) = (self.max_entry_bytes, self.segment_bytes);
        if !(1..=LONGEST_ENTRY).contains(&entry) {
            return refuse(
                "max_entry_bytes",
                format!("{entry} is not within 1 and 16 MiB"),
            );
        }
        if segment < (64 << 10).max(4 * entry as u64) {
            let problem =
                format!("{segment} is less than 64 KiB or four times max_entry_bytes ({entry})");
            return refuse("segment_bytes", problem);
        }
        if segment > 16 << 30 || !segment.is_multiple_of(4096) {
            let problem = format!("{segment} is not a multiple of 4096 up to 16 GiB");
            return refuse("segment_bytes", problem);
        }
        Ok(())
    }

    fn check_batches(&self) -> Result<(), StartError> {
        for (option, value, (most, text)) in [
            (
                "max_batch_bytes",
                self.max_batch_bytes,
                (256 << 20, "256 MiB"),
            ),
            (
                "max_append_bytes",
                self.max_append_bytes,
                (256 << 20, "256 MiB"),
            ),
            (
                "max_inflight_messages",
                self.max_inflight_messages,
                (64 << 10, "65536"),
            ),
        ] {
            if !(1..=most).contains(&value) {
                return refuse(option, format!("{value} is not within 1 and {text}"));
            }
        }
        if self.max_inflight_bytes < self.max_append_bytes {
            let problem = format!(
                "{} is less than max_append_bytes ({}): not one full message could be sent",
                self.max_inflight_bytes, self.max_append_bytes
            );
            return refuse("max_inflight_bytes", problem);
        }
        if self.max_uncommitted_bytes < self.max_batch_bytes {
            let problem = format!(
                "{} is less than max_batch_bytes ({})",
                self.max_uncommitted_bytes, self.max_batch_bytes
            );
            return refuse("max_uncommitted_bytes", problem);
        }
        Ok(())
    }

    fn check_snapshots(&self) -> Result<(), StartError> {
        if !(1 << 10..=1 << 30).contains(&self.snapshot_window_bytes) {
            let problem = format!(
                "{} is not within 1 KiB and 1 GiB",
                self.snapshot_window_bytes
            );
            return refuse("snapshot_window_bytes", problem);
        }
        for (option, value) in [
            ("snapshot_every_bytes", self.snapshot_every_bytes),
            ("snapshot_every_entries", self.snapshot_every_entries),
        ] {
            if value == Some(0) {
                return refuse(option, "0 is not a limit; None turns it off");
            }
        }
        Ok(())
    }

    fn membership(&self) -> Result<Membership, MembershipError> {
        let roles = self.members.iter().map(|one| (one.id, one.votes));
        stored(&self.members, initial_history(roles), 0)
    }

    /// The members as a new directory records them. The configuration has to be checked.
    pub(crate) fn initial_membership(&self) -> Membership {
        self.membership().expect("the members were checked")
    }

    /// The initial membership of a group that begins with a backup. `digest` identifies the
    /// backup: members with another one, or none, are refused.
    pub(crate) fn membership_from_backup(&self, digest: u64) -> Membership {
        let mut membership = self.initial_membership();
        let text = format!("{:x} from {digest:x}", membership.history);
        membership.history = HistoryId(hash(&text).max(1));
        membership
    }

    /// The longest message that the group sends: the entries of one append, one longer entry, or a
    /// batch of forwarded proposals.
    pub(crate) fn longest_message(&self) -> usize {
        let longest = self.max_append_bytes.max(self.max_batch_bytes);
        2 * longest.max(self.max_entry_bytes)
    }

    /// Whether the last quarter of a segment takes several batches, so that a log can still free
    /// space there.
    pub(crate) fn has_long_segments(&self) -> bool {
        self.longest_message() as u64 <= self.segment_bytes / 4
    }

    /// The disk space that `docs/tuning.md` asks for the log.
    pub(crate) fn log_space_bytes(&self) -> u64 {
        let every_bytes = self.snapshot_every_bytes.unwrap_or(SNAPSHOT_EVERY_BYTES);
        (every_bytes.saturating_mul(3)).saturating_add(7 * self.segment_bytes)
    }
}

/// The form in which directories, snapshots and entries hold members.
pub(crate) fn stored(
    members: &[Member],
    history: HistoryId,
    index: u64,
) -> Result<Membership, MembershipError> {
    let members = members.iter().map(|member| storage::Member {
        voter: member.votes,
        learner: !member.votes,
        priority: member.priority,
        ..storage::Member::voter(member.id, &member.addr)
    });
    Membership::new(history, index, members.collect())
}

/// The most members of a group.
const MAX_MEMBERS: usize = 32;

/// Checks a list of members by itself, and returns its problem, if any.
pub(crate) fn problem_of_members(members: &[Member]) -> Option<String> {
    if members.len() > MAX_MEMBERS {
        return Some(format!(
            "{} nodes are listed, at most {MAX_MEMBERS} are allowed",
            members.len()
        ));
    }
    let problem = |(at, member): (usize, &Member)| problem_of_member(member, &members[..at]);
    if !members.iter().any(|member| member.votes) {
        return Some("no member votes".into());
    }
    members.iter().enumerate().find_map(problem)
}

fn problem_of_member(member: &Member, earlier: &[Member]) -> Option<String> {
    let Member { id, addr, .. } = member;
    if id.0 == 0 {
        return Some("0 is not a node id; ids start at 1".into());
    }
    if earlier.iter().any(|other| other.id == *id) {
        return Some(format!("node {id} is listed twice"));
    }
    if let Some(problem) = address_problem(addr) {
        return Some(format!("node {id} has the address {addr:?}: {problem}"));
    }
    let mut earlier = earlier.iter();
    let other = earlier.find(|other| is_same_address(&other.addr, addr))?;
    Some(format!(
        "node {} and node {id} have the same address, {addr}",
        other.id
    ))
}

/// The history id of a group that empty directories found with these ids, each with whether it
/// votes.
fn initial_history(roles: impl Iterator<Item = (NodeId, bool)>) -> HistoryId {
    let line = |(id, votes)| format!("{id}{}", if votes { "" } else { "?" });
    let mut lines: Vec<String> = roles.map(line).collect();
    lines.sort();
    HistoryId(hash(&lines.join(",")))
}

/// The history id that the first leader has drawn for these members, if they are the initial ones.
pub(crate) fn drawn_history(members: &Membership) -> Option<HistoryId> {
    let initial = initial_history(members.members().iter().map(|one| (one.id, one.voter)));
    let is_drawn = initial != members.history && initial.has_same_list(members.history);
    is_drawn.then_some(members.history)
}

/// Whether the members are those with which their group began, and it began with a backup.
pub(crate) fn is_restored(members: &Membership) -> bool {
    let has_initial_members =
        members.index == 0 || members.author() == Some(Author::InitialMembers);
    // Releases up to f7023cfe left the roles out.
    let has_list = |has_roles: bool| {
        let roles = members.members().iter();
        let history = initial_history(roles.map(|one| (one.id, one.voter || !has_roles)));
        history.has_same_list(members.history)
    };
    has_initial_members && !members.members().is_empty() && !has_list(true) && !has_list(false)
}
