//! Finds out where the replicas are, and which hosts can take them: the input of the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind::{InvalidData, InvalidInput, Unsupported};
use std::thread;
use std::time::{Duration, Instant};

use ringraft::admin::{
    AdminError, GroupReport, HostReport, HostState, Hosts, MemberReport, Roster, Survey,
};

use super::planner::{Group, Host};
use super::setbacks::Setbacks;
use super::{NO_ZONE, ReplicaArgs};
use crate::admin::census::{self, Census};
use crate::admin::selection::{leader_with_committed_members, warn_of_silent};
use crate::admin::{AdminArgs, addresses, one_group, problems, retry};
use crate::out;

/// The priority that marks the learner of a move. It is part of the members, so a later run tells
/// such a learner from the operator's own, whichever process has been killed. The new voter gets
/// the priority of the old one.
pub(super) const INCOMING: u16 = 65_534;

/// The pause before hosts or groups that are not ready are asked again.
const PAUSE: Duration = Duration::from_millis(200);
/// A starting host answers before its program accepts replicas. That may take this long while it
/// opens no group.
const START_TIME: Duration = Duration::from_secs(2);

pub(super) struct Layout {
    pub(super) hosts: Vec<Host>,
    pub(super) groups: Vec<Group>,
    /// The hosts of `--drain`, and those of drains that the roster has.
    pub(super) draining: BTreeSet<u32>,
    /// The addresses of the hosts that answer and accept replicas. Only these open or delete one.
    pub(super) addrs: BTreeMap<u32, String>,
    /// Why a group cannot move.
    pub(super) pinned: BTreeMap<u32, String>,
    pub(super) census: Census,
    /// The roster with the wishes of the command.
    pub(super) roster: Roster,
}

impl Layout {
    /// Waits within `timeout` for the hosts that stay, and for the leaders.
    pub(super) fn survey(
        hosts: &mut Hosts,
        wishes: &ReplicaArgs,
        args: &AdminArgs,
        is_first: bool,
    ) -> Result<Self, AdminError> {
        let census = take_census(hosts, wishes, args.timeout(), is_first);
        if let (Ok(census), true) = (&census, is_first) {
            warn_of_silent(&census.survey);
        }
        let layout = census.and_then(|census| Self::new(census, wishes, args.group, is_first));
        let more = if is_first { ". Nothing was moved" } else { "" };
        layout.map_err(|error| match error {
            AdminError::Refused(why) => AdminError::Refused(why + more),
            AdminError::TimedOut(why) => AdminError::TimedOut(why + more),
            other => other,
        })
    }

    /// `only`: the group that `--voters` is for.
    fn new(
        census: Census,
        wishes: &ReplicaArgs,
        only: Option<u32>,
        is_first: bool,
    ) -> Result<Self, AdminError> {
        let survey = &census.survey;
        wishes
            .drain
            .iter()
            .try_for_each(|node| census.check_known(*node))?;
        check_returned(&census, wishes)?;
        let draining = draining_hosts(&census, wishes, is_first);
        let staying = staying_hosts(&census, wishes, is_first);
        let zones = zones(&census, wishes)?;
        let mut roster = census.roster(&draining);
        let others = wishes
            .drain
            .iter()
            .filter_map(|node| Some((*node, survey.addr(*node)?)));
        let listed = roster
            .hosts()
            .chain(others.filter(|it| roster.state(it.0).is_none()));
        let mut places = BTreeMap::from_iter(listed.map(|(node, addr)| (node, addr.to_owned())));
        places.extend(staying.clone());
        for (node, addr) in &places {
            roster.set_place(*node, addr, zones.get(node).map(String::as_str));
        }
        staying.keys().for_each(|node| roster.activate(*node));
        draining
            .iter()
            .for_each(|node| roster.advance(*node, HostState::Draining));
        if let Some(voters) = wishes.voters.filter(|_| is_first) {
            let mut groups = Vec::from_iter(census.groups.keys().copied());
            if only.is_some() {
                groups = vec![one_group(&groups, only)?];
            }
            if staying.len() < voters.into() {
                return Err(AdminError::Refused(format!(
                    "--voters {voters} needs as many hosts, and there are {}: name further ones in --add",
                    staying.len()
                )));
            }
            groups
                .iter()
                .for_each(|it| roster.set_wanted_voters(*it, voters.into()));
        }
        let mut addrs = BTreeMap::new();
        for node in survey.hosts.keys().filter(|node| is_ready(survey, **node)) {
            let addr = staying.get(node).map(String::as_str).or(survey.addr(*node));
            addrs.extend(addr.map(|addr| (*node, addr.to_owned())));
        }
        let has_zones = staying.keys().any(|node| zones.contains_key(node));
        let (mut names, mut hosts) = (Vec::new(), Vec::new());
        for &id in BTreeSet::from_iter(staying.keys().chain(&draining)) {
            let (zone, is_draining) = (zones.get(&id), draining.contains(&id));
            if !is_draining && !addrs.contains_key(&id) {
                return Err(silent(id, "it has left meanwhile"));
            }
            if !is_draining && zone.is_none() && has_zones {
                return Err(AdminError::Refused(format!(
                    "node {id} is in no zone, and other hosts have one: name it in a --zone"
                )));
            }
            let index = names.iter().position(|other| *other == zone);
            names.extend(index.is_none().then_some(zone));
            hosts.push(Host {
                id,
                zone: index.unwrap_or(names.len() - 1),
                is_draining,
                is_refusing: false,
            });
        }
        let pinned = census.groups.iter();
        let pinned = pinned.filter_map(|(id, part)| Some((*id, why_pinned(part, *id)?.into())));
        let pinned = BTreeMap::from_iter(pinned);
        let groups = census.groups.iter();
        let groups = groups.map(|(id, part)| group(part, *id, &roster, pinned.contains_key(id)));
        Ok(Self {
            hosts,
            groups: groups.collect(),
            draining,
            addrs,
            pinned,
            census,
            roster,
        })
    }

    /// Keeps the next plan from repeating the setbacks of earlier ones.
    pub(super) fn avoid(&mut self, setbacks: &Setbacks) {
        for host in &mut self.hosts {
            host.is_refusing = setbacks.refusing.contains_key(&host.id);
        }
        for group in &mut self.groups {
            if let Some(why) = setbacks.held.get(&group.id) {
                group.is_pinned = true;
                self.pinned.insert(group.id, why.clone());
            }
        }
    }

    pub(super) fn zone(&self, node: u32) -> Option<&str> {
        self.roster.zone(node)
    }

    /// Whether the host is draining, or has been removed.
    pub(super) fn is_drained(&self, node: u32) -> bool {
        self.roster
            .state(node)
            .is_some_and(|it| it != HostState::Active)
    }

    /// Whether the plan may give the host a replica.
    pub(super) fn takes_replicas(&self, node: u32) -> bool {
        let found = self.hosts.binary_search_by_key(&node, |host| host.id);
        found.is_ok_and(|at| !self.hosts[at].is_draining && !self.hosts[at].is_refusing)
    }
}

fn take_census(
    hosts: &mut Hosts,
    wishes: &ReplicaArgs,
    timeout: Duration,
    is_first: bool,
) -> Result<Census, AdminError> {
    let mut census = Census::new(retry::all_groups(hosts)?);
    let deadline = Instant::now() + timeout;
    if include_named(hosts, &census, wishes, deadline, is_first)? {
        census = Census::new(retry::all_groups(hosts)?);
    }
    // A busy host may miss any one survey, also the one after a wait.
    loop {
        let mut late = staying_hosts(&census, wishes, is_first);
        late.retain(|node, _| !is_ready(&census.survey, *node));
        if late.is_empty() {
            break;
        }
        for (node, addr) in &late {
            wait_for_host(hosts, *node, addr, deadline)
                .map_err(|error| name_other_silent(error, hosts, *node, &late))?;
        }
        census = Census::new(retry::all_groups(hosts)?);
        if deadline < Instant::now() {
            break;
        }
    }
    await_committed_members(&mut hosts.fork(), &mut census.groups, timeout);
    Ok(census)
}

/// Checks the hosts of `--add` in the first round, and lets the surveys ask them and the removed
/// hosts of `--drain`. These may run, and still have files to delete, also if another command has
/// removed them since the last round. Returns whether there is any.
fn include_named(
    hosts: &mut Hosts,
    census: &Census,
    wishes: &ReplicaArgs,
    deadline: Instant,
    is_first: bool,
) -> Result<bool, AdminError> {
    let survey = &census.survey;
    let mut addrs = Vec::new();
    for new in wishes.add.iter().filter(|_| is_first) {
        let host = wait_for_host(hosts, new.id.0, &new.addr, deadline)?;
        addresses::check_host(hosts, census, &host, &new.addr, false)?;
        addrs.push(new.addr.as_str());
    }
    for &node in &wishes.drain {
        let runs = |addr: &&str| {
            let host = hosts.host_at(addr);
            host.is_ok_and(|it| it.node == node && hosts.why_foreign(&it, survey).is_none())
        };
        let is_unasked = survey.roster().state(node) == Some(HostState::Removed)
            && !survey.hosts.contains_key(&node);
        addrs.extend(
            survey
                .roster()
                .addr(node)
                .filter(|_| is_unasked)
                .filter(runs),
        );
    }
    addrs.iter().for_each(|addr| hosts.include(addr));
    Ok(!addrs.is_empty())
}

/// Adds the other `late` hosts that are still silent to the timeout of the host `first`.
fn name_other_silent(
    error: AdminError,
    hosts: &mut Hosts,
    first: u32,
    late: &BTreeMap<u32, String>,
) -> AdminError {
    let AdminError::TimedOut(mut why) = error else {
        return error;
    };
    let mut others = BTreeSet::from_iter(late.keys().copied().filter(|node| *node != first));
    if !others.is_empty() {
        let survey = hosts.survey(false).unwrap_or_default();
        others.retain(|node| !survey.hosts.contains_key(node));
    }
    if !others.is_empty() {
        why += &format!(". Further nodes that do not answer: {}", out::ids(&others));
    }
    AdminError::TimedOut(why)
}

fn group(survey: &Survey, id: u32, roster: &Roster, is_pinned: bool) -> Group {
    let voters = Vec::from_iter(census::voters(survey, id).map(|member| member.id));
    let is_missing = |it: &&MemberReport| !it.votes || census::lacks_replica(survey, id, it.id);
    let missing = census::voters(survey, id).filter(is_missing);
    let others = census::members(survey, id)
        .iter()
        .filter(|it| !voters.contains(&it.id));
    let (incoming, learners): (Vec<_>, Vec<_>) = others.partition(|it| is_incoming(it));
    Group {
        id,
        missing: missing.map(|member| member.id).collect(),
        learners: learners.iter().map(|member| member.id).collect(),
        incoming: incoming.iter().map(|member| member.id).collect(),
        vacancies: roster.wanted_voters(id).saturating_sub(voters.len()),
        voters,
        is_pinned,
    }
}

/// The zones that the hosts have, changed by `--zone`.
fn zones(census: &Census, wishes: &ReplicaArgs) -> Result<BTreeMap<u32, String>, AdminError> {
    let (survey, mut known) = (&census.survey, census.known_hosts());
    known.extend(wishes.add.iter().map(|it| it.id.0));
    let stored = known
        .iter()
        .filter_map(|node| Some((*node, survey.zone(*node)?.to_owned())));
    let mut zones = BTreeMap::from_iter(stored);
    for zone in &wishes.zones {
        let name = &zone.name;
        for node in &zone.hosts {
            if !known.contains(node) {
                return Err(AdminError::Refused(format!(
                    "node {node} of zone {name} is unknown: the known hosts are {}. Correct the id, or name a new host in --add",
                    out::ids(&known)
                )));
            }
            match survey.hosts.get(node).and_then(|host| host.zone.as_ref()) {
                Some(own) if own != name => {
                    return Err(AdminError::Refused(format!(
                        "node {node} has the zone {own} from its program, not {name}: change it there, or leave the node out of --zone"
                    )));
                }
                None if name == NO_ZONE => zones.remove(node),
                _ => zones.insert(*node, name.clone()),
            };
        }
    }
    if !wishes.new_zones {
        check_zone_names(census, wishes, &zones)?;
    }
    Ok(zones)
}

/// Refuses a further zone: a mistyped name would let two voters of a group share the real zone.
fn check_zone_names(
    census: &Census,
    wishes: &ReplicaArgs,
    zones: &BTreeMap<u32, String>,
) -> Result<(), AdminError> {
    let (survey, roster) = (&census.survey, census.survey.roster());
    let stored = roster.states().filter_map(|(node, _)| roster.zone(node));
    let used = census
        .members()
        .into_keys()
        .filter_map(|node| survey.zone(node));
    let names = BTreeSet::from_iter(stored.chain(used));
    let named = wishes
        .zones
        .iter()
        .flat_map(|zone| zone.hosts.iter().copied());
    let named = named.chain(wishes.add.iter().map(|it| it.id.0));
    let mut zones = named.filter_map(|node| zones.get_key_value(&node));
    match zones.find(|(_, zone)| !names.is_empty() && !names.contains(zone.as_str())) {
        None => Ok(()),
        Some((node, zone)) => Err(AdminError::Refused(format!(
            "the zone {zone} of node {node} is unknown: the zones are {}. Correct the name, or confirm it with --new-zones",
            Vec::from_iter(names).join(", ")
        ))),
    }
}

pub(super) fn is_incoming(member: &MemberReport) -> bool {
    !member.votes && member.priority == Some(INCOMING)
}

/// Refuses to decide about a removed host that is a member again, as when a program has added it.
/// The learner of a move is the tool's own.
fn check_returned(census: &Census, wishes: &ReplicaArgs) -> Result<(), AdminError> {
    let is_named =
        |node: &u32| wishes.drain.contains(node) || wishes.add.iter().any(|it| it.id.0 == *node);
    let is_removed = |node| census.survey.roster().state(node) == Some(HostState::Removed);
    let mut members = census
        .groups
        .iter()
        .flat_map(|(id, part)| census::members(part, *id));
    match members.find(|it| is_removed(it.id) && !is_named(&it.id) && !is_incoming(it)) {
        None => Ok(()),
        Some(member) => Err(AdminError::Refused(format!(
            "node {} was drained, and is a member again: name it in --add or in --drain",
            member.id
        ))),
    }
}

/// The hosts that are to lose their replicas. Only the first round of `--add` takes a drain back,
/// so that a slow run undoes no later one.
fn draining_hosts(census: &Census, wishes: &ReplicaArgs, is_first: bool) -> BTreeSet<u32> {
    let members = census.members();
    let stored = census.survey.roster().states().filter(|(node, state)| {
        let is_added = wishes.add.iter().any(|it| it.id.0 == *node);
        match state {
            HostState::Active => false,
            _ if is_added => !is_first,
            HostState::Draining => true,
            HostState::Removed => members.contains_key(node),
        }
    });
    let stored = stored.map(|(node, _)| node);
    stored.chain(wishes.drain.iter().copied()).collect()
}

/// The hosts over which the voters are spread, with the addresses that the members have for them.
fn staying_hosts(census: &Census, wishes: &ReplicaArgs, is_first: bool) -> BTreeMap<u32, String> {
    let mut hosts = BTreeMap::from_iter(wishes.add.iter().map(|it| (it.id.0, it.addr.clone())));
    let groups = census.groups.iter();
    for voter in groups.flat_map(|(id, part)| census::voters(part, *id)) {
        hosts.insert(voter.id, voter.addr.clone());
    }
    let draining = draining_hosts(census, wishes, is_first);
    hosts.retain(|node, _| !draining.contains(node));
    hosts
}

fn is_ready(survey: &Survey, node: u32) -> bool {
    let host = survey.hosts.get(&node);
    host.is_some_and(|host| host.accepts_replicas)
}

/// Waits until a host accepts replicas, and asks no other one meanwhile.
fn wait_for_host(
    hosts: &Hosts,
    node: u32,
    addr: &str,
    deadline: Instant,
) -> Result<HostReport, AdminError> {
    let mut was_starting = Instant::now();
    loop {
        let error = match hosts.host_at(addr) {
            Ok(host) if host.node != node => {
                return Err(AdminError::Refused(format!(
                    "node {} answers at {addr}, not node {node}",
                    host.node
                )));
            }
            Ok(host) if host.accepts_replicas => return Ok(host),
            Ok(host) if host.opening.is_empty() => {
                let refusal = AdminError::Refused(format!(
                    "node {node} takes no replicas: its program has to call Host::accept_replicas"
                ));
                if was_starting.elapsed() > START_TIME {
                    return Err(refusal);
                }
                refusal
            }
            Ok(_) => {
                was_starting = Instant::now();
                AdminError::TimedOut(format!("node {node} is still opening its groups"))
            }
            Err(error) if matches!(error.kind(), Unsupported | InvalidInput) => {
                return Err(AdminError::Refused(format!("{addr}: {error}")));
            }
            Err(error) if error.kind() == InvalidData => {
                return Err(addresses::no_node(node, addr, &error));
            }
            Err(error) => {
                was_starting = Instant::now();
                silent(node, &format!("{addr}: {error}"))
            }
        };
        if deadline < Instant::now() {
            return Err(error);
        }
        thread::sleep(PAUSE);
    }
}

/// A plan without the host would move replicas that have to move again when it returns.
fn silent(node: u32, why: &str) -> AdminError {
    AdminError::TimedOut(format!(
        "node {node} does not answer ({why}). Start it, or move its replicas away with --drain {node}; a host without \
         replicas can be left out of --add. A new host needs the address of its raft port"
    ))
}

/// Asks again about the groups that are electing a leader or changing their members.
fn await_committed_members(
    hosts: &mut Hosts,
    surveys: &mut BTreeMap<u32, Survey>,
    timeout: Duration,
) {
    let deadline = Instant::now() + timeout;
    for (&group, part) in surveys {
        while leader_with_committed_members(part, group).is_none() && Instant::now() < deadline {
            hosts.focus(group, part);
            match hosts.survey(false) {
                Ok(now) if leader_with_committed_members(&now, group).is_some() => *part = now,
                _ => thread::sleep(PAUSE),
            }
        }
    }
}

fn why_pinned(survey: &Survey, group: u32) -> Option<&'static str> {
    if let Some(why) = problems::hidden_leader(survey, group) {
        return Some(why);
    }
    let Some(leader) = leader_with_committed_members(survey, group) else {
        return Some(
            "no leader, or a change of the members is in progress. If a majority is lost for good, see docs/scaling.md#lose-two-hosts",
        );
    };
    let is_foreign = |report: &GroupReport| report.last > 0 && report.founding != leader.founding;
    let has_two = survey.group(group).any(|(_, report)| is_foreign(report));
    has_two.then_some("two histories exist; see `admin status`")
}
