//! Finds a node with a better role than the connected one: tries the addresses in turn, with a
//! pause after each round.
//!
//! Nodes do not know each other's ports for clients, so there are no redirects. That also works
//! behind a load balancer.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::{io, mem};

use net::channel::{ChannelError, Registry, Terms};
use net::{ClusterUid, UsedUids};
use ringraft_session::wire::{Role, Status};

use crate::connection::{self, Connection};
use crate::error::Error;
use crate::link::Link;
use crate::names::{self, Lookup};
use crate::options::Options;
use crate::time::{NEVER, micros};

const FIRST_PAUSE_US: u64 = 10_000;
/// The longest pause while requests cannot be served, and while a follower serves them.
const MAX_URGENT_PAUSE_US: u64 = 200_000;
const MAX_PAUSE_US: u64 = 5_000_000;

/// How a finder reaches an address.
pub(crate) enum Way {
    /// By a connection of its own, to the group that the port chooses.
    Sockets(Registry),
    /// By a stream to this group, which the hub opens on a shared connection.
    Streams(u32),
}

/// The cluster that a client talks to, once a node was fit or has answered a request. The engines
/// of all its groups share it.
#[derive(Clone, Default)]
pub(crate) struct OwnCluster(Arc<UsedCluster>);

#[derive(Default)]
struct UsedCluster {
    id: OnceLock<u64>,
    uids: Mutex<Uids>,
}

#[derive(Default)]
struct Uids {
    used: UsedUids,
    /// The uid of the first node that was used, as that node's group has it now.
    first: ClusterUid,
    /// The uids of nodes with another history of a group that the client has used.
    foreign: Vec<ClusterUid>,
}

/// The fields of a status that tell the groups of two clusters with one name apart.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Descent {
    uid: ClusterUid,
    generation: u16,
    origin: u32,
}

struct Address {
    name: String,
    /// The problem of the last attempt.
    problem: Option<ChannelError>,
    /// That problem is a host without the group, which has this number.
    lacks: Option<u32>,
}

pub(crate) struct Finder {
    pub(crate) way: Way,
    terms: Terms,
    timeout_us: u64,
    addresses: Vec<Address>,
    /// The index of the address that is being tried, and its socket addresses that are left.
    at: usize,
    resolved: Vec<SocketAddr>,
    step: Step,
    pause_us: u64,
    /// The number of the last socket.
    socket: usize,
    /// The role of the connected node at the last poll.
    connected: Option<Role>,
    /// The role with which the search ends.
    pub(crate) wanted: Role,
    pub(crate) cluster: OwnCluster,
    /// The descent of the last node that was accepted as one of the cluster.
    descent: Option<Descent>,
    /// A node of the cluster has answered for this group in the present round.
    has_met_cluster: bool,
    /// No such node has answered since the last round began.
    is_last_resort: bool,
    /// The first node that knew a leader. Every other one has to be of its group, and of no earlier
    /// generation. The generation is the latest that such a node has had.
    pub(crate) first: Option<Status>,
    /// The addresses to try before an unfit node that was just found is the last resort.
    untried: usize,
    /// A round has ended since [`take_refusal`](Finder::take_refusal).
    has_ended_round: bool,
}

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
            has_ended_round: false,
        }
    }

    /// Refuses the nodes that `other` would refuse for their group, generation or history.
    pub(crate) fn keep_to_group_of(&mut self, other: &Self) {
        (self.first, self.descent) = (other.first, other.descent);
    }

    pub(crate) fn address(&self, index: usize) -> Option<&str> {
        Some(&self.addresses.get(index)?.name)
    }

    /// Replaces the addresses, and renumbers those of the `links`. An attempt at an address that is
    /// still listed goes on, so that frequent calls cannot keep the search at a hung node.
    pub(crate) fn set_addresses<'a>(
        &mut self,
        addresses: Vec<String>,
        links: impl Iterator<Item = &'a mut Box<Link>>,
    ) {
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

    /// Whether the connected node has been fit, or each other address was tried since it was found.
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

    /// Forgets the problems of the addresses, which will be outdated when the search goes on.
    pub(crate) fn forget_problems(&mut self) {
        for address in &mut self.addresses {
            address.problem = None;
            address.lacks = None;
        }
    }

    /// When [`poll`](Finder::poll) has to be called without an event.
    pub(crate) fn due_us(&self, connected: Option<Role>) -> u64 {
        match &self.step {
            _ if connected != self.connected => 0,
            Step::Pause { .. } if connected >= Some(self.wanted) => NEVER,
            Step::Pause { until_us } | Step::Lookup { until_us, .. } => *until_us,
            Step::Handshake(link) => link.due_us(),
        }
    }

    /// Takes the next step. Returns a connection to a node whose role is better than `connected`.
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

    /// Returns whether a node has told its status.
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

    /// Returns the step that has ended.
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
                self.has_ended_round = true;
                self.is_last_resort = !mem::take(&mut self.has_met_cluster);
            }
        }
        mem::replace(&mut self.step, Step::Pause { until_us })
    }

    /// Refuses a node of another cluster with the same name. `is_used`: the node decides, if no
    /// other has.
    ///
    /// Two uids may prove nothing (`net/src/uid.rs`), and a node with a single group has none. The
    /// origin of the group decides then. If the group or its generation is new to the client, such
    /// a node is the last resort: it may be one of further hosts, which share no group with the
    /// first ones.
    fn check_descent(&mut self, status: &Status, is_used: bool) -> Result<(), ChannelError> {
        let (uid, generation, origin) = (ClusterUid(status.uid), status.generation, status.origin);
        let descent = Descent {
            uid,
            generation,
            origin,
        };
        // An empty node proves nothing, so it must not keep the client from further hosts.
        if status.uid == 0 && origin == 0 {
            return Ok(());
        }
        // This spares each turn the lock.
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
            Some(known) if origin == 0 || has(known.uid) => true,
            Some(known) if known.generation == generation && known.origin != origin => {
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
        if (is_used || has(uids.first)) && origin != 0 && !is_outdated {
            self.descent = Some(descent);
        }
        Ok(())
    }

    /// Refuses a node of another group or cluster than the client has used so far, and an outdated
    /// one. An empty node may still change its cluster. `has_entries`: its answers show that it is
    /// not empty.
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

    pub(crate) fn note_loss(&mut self, link: &Link, why: ChannelError) {
        if let Some(index) = link.address {
            self.addresses[index].problem = Some(why);
        }
    }

    /// The error for all requests, if a round has just ended in which every address has refused.
    /// `awaits_group`: a host without the group does not count, since the group may return.
    pub(crate) fn take_refusal(&mut self, awaits_group: bool) -> Option<Error> {
        let refuses = |address: &Address| match address.lacks {
            Some(_) => !awaits_group,
            None => matches!(address.problem, Some(ChannelError::Refused(_))),
        };
        if !mem::take(&mut self.has_ended_round) || !self.addresses.iter().all(refuses) {
            return None;
        }
        let lacking = self.addresses.iter().map(|address| address.lacks);
        Some(match lacking.min().flatten() {
            Some(group) => Error::UnknownGroup { group },
            None => Error::Refused(self.problems()),
        })
    }

    /// Says why requests are not served.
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

/// Checks the addresses that a caller has given.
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

    fn status(group: u32, anchor: u32, origin: u32) -> Status {
        Status {
            group,
            uid: ClusterUid::new(anchor, 1234).0,
            origin,
            ..LEADER
        }
    }

    /// Whether a client that has used group 0 takes group 7 from hosts with another anchor, in the
    /// second round. Each round also meets the `other` node.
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
    fn a_group_that_the_first_hosts_are_founding_is_not_taken_from_others() {
        assert!(!takes_further_hosts_beside(Status {
            role: Role::Leaderless,
            ..status(7, 0, 0)
        }));
    }
}
