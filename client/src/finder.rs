//! Finds a node with a better role than the connected node, and keeps the client within one
//! cluster.
//!
//! # The search
//!
//! The finder tries one address at a time: it connects, and reads the node's status. A *cycle*
//! tries all addresses, and is followed by a pause that doubles. The search stops while the
//! connected node has the wanted role. Nodes do not know each other's ports for clients, so there
//! are no redirects. That also works behind a load balancer.
//!
//! # One cluster
//!
//! A node is *used* once it has been healthy, or has answered with a log index. The first used node
//! binds the client to its cluster. From then on, the client refuses a node of another cluster or
//! group, and passes over a node with an earlier *generation* of the group. The generation rises
//! when a group is deleted and created again.
//!
//! A restored copy has the same cluster id as its original, so two more values are compared:
//!
//! - A group's *random half* is the half of its history id that a bootstrap or a restore changes.
//! - A cluster's *uid* is the number of one group, the *anchor*, with a random number
//!   (`net/src/uid.rs`). Two uids with the same anchor and different numbers *conflict*, which
//!   proves two clusters. Different anchors prove nothing. A node with a single group has no uid.
//!
//! For example, a client has used node A, and an operator restores a backup at the address of node
//! B. B reports another random half for the same generation, so the client refuses B. Otherwise the
//! client would alternate between two states that have diverged.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{io, mem};

use net::channel::{ChannelError, Registry, Terms};
use net::{ClusterUid, UsedUids};
use ringraft_session::RandomHalf;
use ringraft_session::wire::{Role, Status};

use crate::connection::{self, Connection};
use crate::error::Error;
use crate::link::Link;
use crate::names::{self, Lookup};
use crate::options::Options;
use crate::time::{NEVER, micros};

/// The first pause between two cycles, short enough not to delay a failover.
const FIRST_PAUSE_US: u64 = 10_000;
/// The longest pause between two cycles while the client has no healthy node.
const MAX_URGENT_PAUSE_US: u64 = 200_000;
/// The longest pause between two cycles while a follower serves the requests.
const MAX_PAUSE_US: u64 = 5_000_000;

/// How a finder reaches an address.
pub(crate) enum Way {
    /// By a connection of its own. The node's port chooses the group.
    Sockets(Registry),
    /// By a stream to this group, which the hub opens on a shared connection.
    Streams(u32),
}

/// The cluster to which a client is bound, once it has used a node. The engines of all its groups
/// share this value.
#[derive(Clone, Default)]
pub(crate) struct OwnCluster(Arc<UsedCluster>);

#[derive(Default)]
struct UsedCluster {
    /// The cluster id of the first used node.
    id: OnceLock<u64>,
    uids: Mutex<Uids>,
}

#[derive(Default)]
struct Uids {
    /// The uids of all used nodes.
    used: UsedUids,
    /// The uid of the first used node that had one. It follows that node's group if the group's
    /// hosts take a uid with another anchor.
    first: ClusterUid,
    /// The uids of nodes that had another random half for a group that the client has used. Every
    /// other group refuses these uids too.
    foreign: Vec<ClusterUid>,
}

/// The fields of a status that tell a group from the same group in another cluster of that name.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Descent {
    uid: ClusterUid,
    generation: u16,
    random_half: RandomHalf,
}

struct Address {
    name: String,
    /// The error of the last attempt at this address.
    problem: Option<ChannelError>,
    /// The group's number, if the last attempt has found a host that does not serve the group.
    lacks: Option<u32>,
}

pub(crate) struct Finder {
    pub(crate) way: Way,
    terms: Terms,
    timeout_us: u64,
    addresses: Vec<Address>,
    /// The index of the address that is being tried.
    at: usize,
    /// The socket addresses of that address's name that are still to be tried, the next one last.
    resolved: Vec<SocketAddr>,
    step: Step,
    /// The pause after the present cycle.
    pause_us: u64,
    /// The number of the last dialed socket. Each has a new number, so that no link takes the
    /// events of a closed socket.
    socket: usize,
    /// The role of the connected node at the last poll.
    connected: Option<Role>,
    /// The search stops while the connected node has at least this role.
    pub(crate) wanted: Role,
    pub(crate) cluster: OwnCluster,
    /// The descent of the last node that was accepted as part of the client's cluster.
    descent: Option<Descent>,
    /// A node that is known to be of the client's cluster has answered for this group in the
    /// present cycle.
    has_met_cluster: bool,
    /// No such node has answered in the last full cycle, or since. A node whose cluster is unproven
    /// is then accepted as the last resort.
    is_last_resort: bool,
    /// The status of the first healthy node, or of the first healthy node with the latest
    /// generation. Every other node has to serve the same group, in no earlier generation.
    pub(crate) first: Option<Status>,
    /// How many addresses are still to be tried before the connected node, which was unhealthy when
    /// it was found, gets any request.
    untried: usize,
    /// A cycle has ended since the last call of [`take_refusal`](Finder::take_refusal).
    has_ended_cycle: bool,
}

/// The stage of the attempt at the present address.
enum Step {
    Pause { until_us: u64 },
    Lookup { result: Lookup, until_us: u64 },
    Handshake(Box<Link>),
}

impl Address {
    fn new(name: String) -> Self {
        Self {
            name,
            problem: None,
            lacks: None,
        }
    }
}

impl Finder {
    pub(crate) fn new(
        addresses: Vec<String>,
        options: &Options,
        way: Way,
        cluster: OwnCluster,
    ) -> Self {
        assert!(!addresses.is_empty(), "`parse` refuses an empty list");
        Self {
            way,
            terms: connection::terms(options),
            timeout_us: micros(options.connection_timeout),
            addresses: addresses.into_iter().map(Address::new).collect(),
            at: 0,
            resolved: Vec::new(),
            step: Step::Pause { until_us: 0 },
            pause_us: FIRST_PAUSE_US,
            socket: 0,
            connected: None,
            wanted: if options.prefer_leader {
                Role::Leader
            } else {
                Role::Follower
            },
            cluster,
            descent: None,
            has_met_cluster: false,
            is_last_resort: false,
            first: None,
            untried: 0,
            has_ended_cycle: false,
        }
    }

    /// Makes this finder refuse the same groups, generations and origins as `other` does.
    pub(crate) fn keep_to_group_of(&mut self, other: &Self) {
        (self.first, self.descent) = (other.first, other.descent);
    }

    pub(crate) fn address(&self, index: usize) -> Option<&str> {
        Some(&self.addresses.get(index)?.name)
    }

    /// Replaces the addresses, and updates the address indexes of the `links`. An attempt at an
    /// address that is still listed goes on. If each call restarted the cycle, frequent calls could
    /// keep the search at a hung first node for ever.
    pub(crate) fn set_addresses<'a>(
        &mut self,
        addresses: Vec<String>,
        links: impl Iterator<Item = &'a mut Box<Link>>,
    ) {
        assert!(!addresses.is_empty(), "`parse` refuses an empty list");
        let present = BTreeSet::from_iter(self.addresses.iter().map(|it| &it.name));
        if present == BTreeSet::from_iter(&addresses) {
            return;
        }
        let new_index = |old: usize| {
            addresses
                .iter()
                .position(|it| *it == self.addresses[old].name)
        };
        for link in links {
            link.address = link.address.and_then(new_index);
        }
        let at = new_index(self.at);
        match (&mut self.step, at) {
            (Step::Handshake(link), Some(_)) => link.address = at,
            (Step::Lookup { .. }, Some(_)) => {}
            _ => self.step = Step::Pause { until_us: 0 },
        }
        if at.is_none() {
            self.resolved.clear();
        }
        self.at = at.unwrap_or(0);
        self.addresses = addresses.into_iter().map(Address::new).collect();
        self.pause_us = FIRST_PAUSE_US;
    }

    /// Whether the connected node may get requests even while it is unhealthy. That is so once it
    /// has been healthy, or once every other address was tried since it was found.
    pub(crate) fn has_searched(&self) -> bool {
        self.untried == 0
    }

    /// The link of the attempt in progress.
    pub(crate) fn link(&mut self) -> Option<&mut Box<Link>> {
        match &mut self.step {
            Step::Handshake(link) => Some(link),
            _ => None,
        }
    }

    pub(crate) fn is_between_attempts(&self) -> bool {
        matches!(self.step, Step::Pause { .. })
    }

    /// Forgets the errors of all addresses. The search is suspended, and they will be outdated when
    /// it goes on.
    pub(crate) fn forget_problems(&mut self) {
        for address in &mut self.addresses {
            address.problem = None;
            address.lacks = None;
        }
    }

    /// The time at which [`poll`](Finder::poll) has to be called, even without an event.
    pub(crate) fn due_us(&self, connected: Option<Role>) -> u64 {
        match &self.step {
            _ if connected != self.connected => 0,
            Step::Pause { .. } if connected >= Some(self.wanted) => NEVER,
            Step::Pause { until_us } | Step::Lookup { until_us, .. } => *until_us,
            Step::Handshake(link) => link.due_us(),
        }
    }

    /// Advances the search. Returns a link if it has found a node whose role is better than
    /// `connected`, the role of the connected node. A change of that role shortens the pause.
    pub(crate) fn poll(&mut self, now_us: u64, connected: Option<Role>) -> Option<Box<Link>> {
        if mem::replace(&mut self.connected, connected) != connected {
            self.pause_us = FIRST_PAUSE_US;
            if let Step::Pause { until_us } = &mut self.step {
                *until_us = (*until_us).min(now_us + FIRST_PAUSE_US);
            }
        }
        if connected >= Some(Role::Follower) {
            self.untried = 0;
        }
        match self.advance(now_us) {
            Ok(false) => None,
            ended => {
                self.addresses[self.at].problem = ended.clone().err();
                self.addresses[self.at].lacks = self.link().and_then(|link| link.lacks);
                match self.next_address(now_us) {
                    Step::Handshake(link) if ended.is_ok() && link.role() > connected => {
                        self.untried = self.addresses.len() - usize::from(self.resolved.is_empty());
                        Some(link)
                    }
                    _ => None,
                }
            }
        }
    }

    /// Advances the attempt at the present address. Returns true once an acceptable node has sent
    /// its status, and an error if the attempt has failed.
    fn advance(&mut self, now_us: u64) -> Result<bool, ChannelError> {
        let lost = |error: io::Error| ChannelError::Lost(error.to_string());
        match &mut self.step {
            Step::Pause { until_us }
                if now_us < *until_us || self.connected >= Some(self.wanted) => {}
            Step::Pause { .. } => self.step = self.begin(now_us).map_err(lost)?,
            Step::Lookup { result, until_us } => match result.try_recv() {
                Ok(found) => {
                    self.resolved = found.map_err(lost)?;
                    self.resolved.reverse();
                    let addr = self
                        .resolved
                        .pop()
                        .ok_or_else(|| ChannelError::Lost("the name has no address".into()))?;
                    self.step = self.dial(addr, now_us).map_err(lost)?;
                }
                Err(_) if now_us >= *until_us => {
                    return Err(ChannelError::Lost("timed out looking up the name".into()));
                }
                Err(_) => {}
            },
            Step::Handshake(link) => {
                link.receive(now_us, |_| ())?;
                link.flush()?;
                if let Some(status) = link.status {
                    return self.check(&status, false).map(|()| true);
                }
            }
        }
        Ok(false)
    }

    /// Begins an attempt at the present address: opens a stream, dials, or looks the name up.
    fn begin(&mut self, now_us: u64) -> io::Result<Step> {
        let name = self.addresses[self.at].name.clone();
        let Way::Sockets(registry) = &self.way else {
            let link = Link::shared(name, self.at);
            return Ok(Step::Handshake(Box::new(link)));
        };
        if let Some(addr) = self.resolved.pop().or_else(|| name.parse().ok()) {
            return self.dial(addr, now_us);
        }
        Ok(Step::Lookup {
            result: names::look_up(name, registry.waker.clone())?,
            until_us: now_us + self.timeout_us,
        })
    }

    fn dial(&mut self, addr: SocketAddr, now_us: u64) -> io::Result<Step> {
        let Way::Sockets(registry) = &self.way else {
            unreachable!("the hub dials for streams");
        };
        self.socket = (self.socket + 1) % (1 << 30);
        let socket = registry.dial(addr, self.socket)?;
        let connection = Connection::new(socket, self.socket, &self.terms, now_us, self.timeout_us);
        Ok(Step::Handshake(Box::new(Link::own(connection, self.at))))
    }

    /// Moves on to the name's next socket address, or else to the next address. After the last
    /// address, it ends the cycle and begins the pause. Returns the step that has ended.
    fn next_address(&mut self, now_us: u64) -> Step {
        let mut until_us = now_us;
        if self.resolved.is_empty() {
            self.untried = self.untried.saturating_sub(1);
            self.at = (self.at + 1) % self.addresses.len();
            if self.at == 0 {
                let max_us = if self.connected >= Some(Role::Follower) {
                    MAX_PAUSE_US
                } else {
                    MAX_URGENT_PAUSE_US
                };
                until_us += self.pause_us;
                self.pause_us = max_us.min(2 * self.pause_us);
                self.has_ended_cycle = true;
                self.is_last_resort = !mem::take(&mut self.has_met_cluster);
            }
        }
        mem::replace(&mut self.step, Step::Pause { until_us })
    }

    /// Refuses a node of another cluster with the same cluster id. `is_used` says that the node is
    /// used, so that its uid and its random half bind the client. The first matching row decides:
    ///
    /// | the node | result |
    /// |---|---|
    /// | has neither a uid nor a random half | accepted: it is empty |
    /// | has a uid that conflicts with a used uid, or is listed as foreign | refused |
    /// | has the uid that is known for this group, or no random half yet for a known group | accepted |
    /// | has the known generation of this group | accepted only with the known random half |
    /// | has the client's first uid, or the client knows no uid | accepted |
    /// | any other case | accepted only as the last resort |
    ///
    /// In the last case, the group or its generation is new to the client, and the uids prove
    /// nothing. For example, the client has used group 0 on hosts A and B, and now looks for group
    /// 7. Host C offers group 7 under a uid with anchor 7. C may belong to the same cluster and
    /// share no group with A and B, or it may be part of a copy. So the client takes C only after a
    /// whole cycle in which no host with a proven uid has answered for group 7.
    fn check_descent(&mut self, status: &Status, is_used: bool) -> Result<(), ChannelError> {
        let (uid, generation, random_half) = (
            ClusterUid(status.uid),
            status.generation,
            status.random_half,
        );
        let descent = Descent {
            uid,
            generation,
            random_half,
        };
        // An empty node proves nothing. It does not count as a node of the client's cluster, since
        // that would keep the client from its last resort.
        if status.uid == 0 && random_half.is_none() {
            return Ok(());
        }
        // Every turn checks the connected node, so the usual case must not take the lock.
        if self.descent == Some(descent) {
            (self.has_met_cluster, self.is_last_resort) = (true, false);
            return Ok(());
        }
        let uids = self.cluster.0.uids.lock();
        let mut uids = uids.unwrap_or_else(PoisonError::into_inner);
        let refuse = |proof: String| {
            Err(ChannelError::Refused(format!(
                "the node is of another cluster than the client has used, such as a restored copy ({proof}): correct the addresses, or make a new client"
            )))
        };
        if let Some(used) = uids.used.conflict(uid) {
            return refuse(format!("it has the uid {uid}, not {used}"));
        }
        let has = |other: ClusterUid| uid.anchor().is_some() && uid.is_same(other);
        if uids.foreign.iter().any(|it| has(*it)) {
            return refuse(format!("a group has another history under its uid {uid}"));
        }
        let is_own = match self.descent {
            Some(known) if random_half.is_none() || has(known.uid) => true,
            Some(known) if known.generation == generation && known.random_half != random_half => {
                if uid.anchor().is_some() && !has(uids.first) {
                    uids.foreign.push(uid);
                }
                return refuse("its group has another history".into());
            }
            Some(known) if known.generation == generation => {
                if known.uid.is_same(uids.first) {
                    uids.first = uids.first.join(uid);
                }
                true
            }
            _ => uids.first.anchor().is_none() || has(uids.first),
        };
        if is_own {
            (self.has_met_cluster, self.is_last_resort) = (true, false);
        } else if !self.is_last_resort {
            let why = format!("the node has the uid {uid}, so other addresses are tried first");
            return Err(ChannelError::Lost(why));
        }
        if is_used {
            uids.used.add(uid);
            if uids.first.anchor().is_none() {
                uids.first = uid;
            }
        }
        let is_outdated = self.descent.is_some_and(|it| generation < it.generation);
        if (is_used || has(uids.first)) && random_half.is_some() && !is_outdated {
            self.descent = Some(descent);
        }
        Ok(())
    }

    /// Checks a node's status, and binds the client to the node's cluster and group if the node is
    /// the first used one. Refuses a node of another group or cluster, and passes over a node with
    /// an earlier generation.
    ///
    /// An unhealthy node may be empty, and an empty node may still change its cluster. So it binds
    /// the client only with `has_entries`, which says that its answers show a log that is not
    /// empty.
    pub(crate) fn check(&mut self, status: &Status, has_entries: bool) -> Result<(), ChannelError> {
        let identity = |it: &Status| (it.cluster, it.group, it.has_sessions);
        let is_used = has_entries || status.role >= Role::Follower;
        if is_used {
            self.cluster.0.id.get_or_init(|| status.cluster);
        }
        let cluster = self.cluster.0.id.get().copied().unwrap_or(status.cluster);
        if status.cluster == cluster {
            self.check_descent(status, is_used)?;
        }
        match &self.first {
            Some(first) if identity(first) != identity(status) => {
                return Err(ChannelError::Refused(format!(
                    "the node serves another group ({} of cluster {:#x}) than the client has used ({} of cluster {:#x}): correct the addresses",
                    status.group, status.cluster, first.group, first.cluster
                )));
            }
            _ if status.cluster != cluster => {
                return Err(ChannelError::Refused(format!(
                    "the node is of another cluster ({:#x}) than the client has used ({cluster:#x}): correct the addresses",
                    status.cluster
                )));
            }
            Some(first) if status.generation < first.generation => {
                let why = "the node has an earlier generation of the group: delete the group there";
                return Err(ChannelError::Lost(why.into()));
            }
            Some(first) if status.generation == first.generation => {}
            _ if status.role >= Role::Follower => self.first = Some(*status),
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn stop(&mut self) {
        self.step = Step::Pause { until_us: NEVER };
    }

    /// Records why the link to the connected node was lost, for error messages.
    pub(crate) fn note_loss(&mut self, link: &Link, why: ChannelError) {
        if let Some(index) = link.address {
            self.addresses[index].problem = Some(why);
        }
    }

    /// Returns the error for all pending requests, if a cycle has just ended in which every address
    /// has refused the client or lacked the group.
    ///
    /// `awaits_group` says that the client has reached the group before. A host without the group
    /// then does not count as refusing, since the group may be moving or restarting.
    pub(crate) fn take_refusal(&mut self, awaits_group: bool) -> Option<Error> {
        let refuses = |address: &Address| match address.lacks {
            Some(_) => !awaits_group,
            None => matches!(address.problem, Some(ChannelError::Refused(_))),
        };
        if !mem::take(&mut self.has_ended_cycle) || !self.addresses.iter().all(refuses) {
            return None;
        }
        let lacking = self.addresses.iter().map(|address| address.lacks);
        Some(match lacking.min().flatten() {
            Some(group) => Error::UnknownGroup { group },
            None => Error::Refused(self.problems()),
        })
    }

    /// Describes the connected node and the error of each address, for a request that has timed
    /// out.
    pub(crate) fn problems(&self) -> String {
        let connected = self.connected.map(|role| match role {
            Role::OutOfService => "the connected node is no member, or is stopping",
            Role::Leaderless => "the connected node knows no leader, is behind, or is stalled",
            Role::Follower => "the connected node, a follower, has not carried it out",
            Role::Leader => "the leader has not carried it out",
        });
        let others = self
            .addresses
            .iter()
            .filter_map(|it| Some(format!("{}: {}", it.name, it.problem.as_ref()?)));
        let all: Vec<_> = connected
            .map(String::from)
            .into_iter()
            .chain(others)
            .collect();
        if all.is_empty() {
            "no connection was made yet".into()
        } else {
            all.join("; ")
        }
    }
}

/// Checks that the caller has given at least one address, and that each has the form `host:port`.
pub(crate) fn parse(addresses: impl IntoIterator<Item: ToString>) -> io::Result<Vec<String>> {
    let refuse = |problem: String| Err(io::Error::new(io::ErrorKind::InvalidInput, problem));
    let addresses = Vec::from_iter(addresses.into_iter().map(|address| address.to_string()));
    let is_valid = |(host, port): (&str, &str)| {
        !host.is_empty() && !host.contains([',', '/', ' ']) && port.parse::<u16>().is_ok()
    };
    match addresses
        .iter()
        .find(|address| !address.rsplit_once(':').is_some_and(is_valid))
    {
        Some(address) => refuse(format!(
            "the address {address:?} is not of the form host:port"
        )),
        None if addresses.is_empty() => {
            refuse("a client needs the address of at least one node".into())
        }
        None => Ok(addresses),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::LEADER;

    fn status(group: u32, anchor: u32, random_half: u32) -> Status {
        Status {
            group,
            uid: ClusterUid::new(anchor, 1234).0,
            random_half: RandomHalf(random_half),
            ..LEADER
        }
    }

    /// Whether a client that has used group 0 accepts group 7 from a host with another anchor, in
    /// the second cycle. Each cycle also meets the `other` node.
    fn takes_further_hosts_beside(other: Status) -> bool {
        let cluster = OwnCluster::default();
        let finder = |group| {
            let (addresses, way) = (vec!["localhost:1".into()], Way::Streams(group));
            Finder::new(addresses, &Options::new(), way, cluster.clone())
        };
        assert!(finder(0).check(&status(0, 0, 5), false).is_ok());
        let (mut finder, leader) = (finder(7), status(7, 7, 6));
        assert!(finder.check(&leader, false).is_err());
        assert!(finder.check(&other, false).is_ok());
        finder.next_address(0);
        assert!(finder.check(&other, false).is_ok());
        finder.check(&leader, false).is_ok()
    }

    #[test]
    fn an_empty_host_keeps_no_client_from_further_hosts() {
        assert!(takes_further_hosts_beside(Status {
            group: 7,
            role: Role::Leaderless,
            ..LEADER
        }));
    }

    #[test]
    fn a_group_that_the_first_hosts_are_bootstrapping_is_not_taken_from_others() {
        assert!(!takes_further_hosts_beside(Status {
            role: Role::Leaderless,
            ..status(7, 0, 0)
        }));
    }
}
