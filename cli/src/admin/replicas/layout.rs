//! Finds out where the replicas are, and which hosts can take them: the input of the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use ringraft::admin::{AdminError, GroupReport, Hosts, MemberReport, Survey};

use super::ReplicaArgs;
use super::planner::{Group, Host};
use crate::admin::retry;
use crate::admin::selection::{settled_leader, warn_of_silent};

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
    pub(super) draining: BTreeSet<u32>,
    /// The hosts that answer, are members of a group, or are in `--add`.
    pub(super) known: BTreeSet<u32>,
    /// The addresses of the hosts that answer and accept replicas. Only these open or delete one.
    pub(super) addrs: BTreeMap<u32, String>,
    /// Why a group cannot move.
    pub(super) pinned: BTreeMap<u32, &'static str>,
    /// Each group's part of the survey.
    pub(super) surveys: BTreeMap<u32, Survey>,
}

impl Layout {
    /// Waits within `timeout` for the hosts that stay, and for the leaders.
    pub(super) fn survey(
        hosts: &mut Hosts,
        wishes: &ReplicaArgs,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        wishes.add.iter().for_each(|new| hosts.include(&new.addr));
        let mut survey = retry::all_groups(hosts)?;
        let deadline = Instant::now() + timeout;
        // The survey knows the hosts by their ids, so it would hide a wrong address.
        for new in wishes.add.iter().filter(|it| is_ready(&survey, it.id.0)) {
            wait_for_host(hosts, new.id.0, &new.addr, deadline)?;
        }
        // A busy host may miss any one survey, also the one after a wait.
        loop {
            let mut late = staying_hosts(&survey.by_group(), wishes);
            late.retain(|node, _| !is_ready(&survey, *node));
            if late.is_empty() {
                break;
            }
            for (node, addr) in &late {
                wait_for_host(hosts, *node, addr, deadline)?;
            }
            survey = retry::all_groups(hosts)?;
            if deadline < Instant::now() {
                break;
            }
        }
        warn_of_silent(&survey);
        let mut surveys = survey.by_group();
        settle(&mut hosts.fork(), &mut surveys, timeout);
        Self::new(&survey, surveys, wishes)
    }

    fn new(
        survey: &Survey,
        surveys: BTreeMap<u32, Survey>,
        wishes: &ReplicaArgs,
    ) -> Result<Self, AdminError> {
        let staying = staying_hosts(&surveys, wishes);
        let draining = BTreeSet::from_iter(wishes.drain.iter().copied());
        let mut known = BTreeSet::from_iter(survey.hosts.keys().chain(staying.keys()).copied());
        for (group, part) in &surveys {
            known.extend(members(part, *group).iter().map(|member| member.id));
        }
        check_zones(wishes, &known)?;
        let mut addrs = BTreeMap::new();
        for node in survey.hosts.keys().filter(|node| is_ready(survey, **node)) {
            let addr = staying.get(node).map(String::as_str).or(survey.addr(*node));
            addrs.extend(addr.map(|addr| (*node, addr.to_owned())));
        }
        let (mut zones, mut hosts) = (Vec::new(), Vec::new());
        for &id in BTreeSet::from_iter(staying.keys().chain(&draining)) {
            let (zone, is_draining) = (wishes.zone_of(id), draining.contains(&id));
            if !is_draining && !addrs.contains_key(&id) {
                return Err(silent(id, "it has left meanwhile"));
            }
            if !is_draining && zone.is_none() && !wishes.zones.is_empty() {
                return Err(AdminError::Refused(format!(
                    "node {id} is in no zone: name every host that stays in a --zone. Nothing was moved"
                )));
            }
            let index = zones.iter().position(|other| *other == zone);
            zones.extend(index.is_none().then_some(zone));
            hosts.push(Host {
                id,
                zone: index.unwrap_or(zones.len() - 1),
                is_draining,
                is_down: !survey.hosts.contains_key(&id),
            });
        }
        let pinned = surveys.iter();
        let pinned = pinned.filter_map(|(id, part)| Some((*id, why_pinned(part, *id)?)));
        let pinned = BTreeMap::from_iter(pinned);
        let groups = surveys.iter().map(|(&id, part)| {
            let with = |is_wanted: fn(&MemberReport) -> bool| {
                let wanted = members(part, id).iter().filter(|member| is_wanted(member));
                wanted.map(|member| member.id).collect()
            };
            Group {
                id,
                voters: with(|member| member.votes),
                learners: with(|member| !member.votes && !is_incoming(member)),
                incoming: with(is_incoming),
                is_pinned: pinned.contains_key(&id),
            }
        });
        Ok(Self {
            hosts,
            groups: groups.collect(),
            draining,
            known,
            addrs,
            pinned,
            surveys,
        })
    }
}

/// Refuses a zone with an unknown host. One of `--drain` may be unknown, because the command is
/// repeated after that host has lost its last replica.
fn check_zones(wishes: &ReplicaArgs, known: &BTreeSet<u32>) -> Result<(), AdminError> {
    let is_unknown = |node: &&u32| !known.contains(*node) && !wishes.drain.contains(*node);
    for zone in &wishes.zones {
        if let Some(node) = zone.hosts.iter().find(is_unknown) {
            return Err(AdminError::Refused(format!(
                "node {node} of zone {} is unknown: the known hosts are {}. Correct the id, or name a new host in --add. \
                 Nothing was moved",
                zone.name,
                list(known)
            )));
        }
    }
    Ok(())
}

/// The ids, separated by commas.
pub(super) fn list(nodes: &BTreeSet<u32>) -> String {
    Vec::from_iter(nodes.iter().map(u32::to_string)).join(", ")
}

pub(super) fn is_incoming(member: &MemberReport) -> bool {
    !member.votes && member.priority == Some(INCOMING)
}

/// The members as the leader knows them; without a leader, the latest ones.
pub(super) fn members(survey: &Survey, group: u32) -> &[MemberReport] {
    let latest = || survey.group(group).max_by_key(|it| it.1.members.index);
    let found = survey.leader(group).or_else(latest);
    found.map_or(&[], |(_, report)| &report.members.list)
}

/// The hosts over which the voters are spread, with the addresses that the members have for them.
fn staying_hosts(surveys: &BTreeMap<u32, Survey>, wishes: &ReplicaArgs) -> BTreeMap<u32, String> {
    let mut hosts = BTreeMap::from_iter(wishes.add.iter().map(|it| (it.id.0, it.addr.clone())));
    let members = surveys.iter().flat_map(|(id, part)| members(part, *id));
    for voter in members.filter(|member| member.votes) {
        hosts.insert(voter.id, voter.addr.clone());
    }
    hosts.retain(|node, _| !wishes.drain.contains(node));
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
) -> Result<(), AdminError> {
    let mut was_starting = Instant::now();
    loop {
        let error = match hosts.host_at(addr) {
            Ok(host) if host.node != node => {
                return Err(AdminError::Refused(format!(
                    "node {} answers at {addr}, not node {node}. Nothing was moved",
                    host.node
                )));
            }
            Ok(host) if host.accepts_replicas => return Ok(()),
            Ok(host) if host.opening.is_empty() => {
                let refusal = AdminError::Refused(format!(
                    "node {node} takes no replicas: its program has to call Host::accept_replicas, which releases before 0.1.4 lack \
                     (it runs {}). Nothing was moved",
                    host.version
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
         replicas can be left out of --add. Nothing was moved"
    ))
}

/// Asks again about the groups that are electing a leader or changing their members.
fn settle(hosts: &mut Hosts, surveys: &mut BTreeMap<u32, Survey>, timeout: Duration) {
    let deadline = Instant::now() + timeout;
    for (&group, part) in surveys {
        while settled_leader(part, group).is_none() && Instant::now() < deadline {
            hosts.focus(group, part);
            match hosts.survey(false) {
                Ok(now) if settled_leader(&now, group).is_some() => *part = now,
                _ => thread::sleep(PAUSE),
            }
        }
    }
}

fn why_pinned(survey: &Survey, group: u32) -> Option<&'static str> {
    let Some(leader) = settled_leader(survey, group) else {
        return Some("no leader, or a change of the members is in progress");
    };
    let is_foreign = |report: &GroupReport| report.last > 0 && report.founding != leader.founding;
    let has_two = survey.group(group).any(|(_, report)| is_foreign(report));
    has_two.then_some("two histories exist; see `admin status`")
}
