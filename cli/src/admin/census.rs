//! A *census*: a survey of all groups, compared with the roster that the hosts store. It tells
//! whether the survey has a *gap*, a host or a group that it cannot account for. Commands that
//! change the cluster also bring the roster up to date from it.
//!
//! A host counts as drained once `--drain`, `remove`, `replace` or `set` has taken it out of its
//! last group. A group that the program has deleted is no longer missed once a majority of its
//! voters has done so. A stored roster of version 1 does not say who has deleted a group, so such a
//! group is missed while a host is silent, until a change has reached all hosts.

use std::collections::{BTreeMap, BTreeSet};

use ringraft::admin::{
    AdminError, Command, GroupReport, HostState, Hosts, MemberReport, Request, Roster, Survey,
};

use super::{all, retry};
use crate::out;

pub(crate) struct Census {
    pub(crate) survey: Survey,
    /// Each group's part of the survey, without deleted generations.
    pub(crate) groups: BTreeMap<u32, Survey>,
    /// The replicas of deleted generations, such as those of a host that was down.
    pub(crate) deleted: BTreeMap<u32, Survey>,
}

impl Census {
    pub(crate) fn new(survey: Survey) -> Self {
        let (mut groups, mut deleted) = (survey.by_group(), BTreeMap::new());
        let is_old = |it: &GroupReport| {
            survey
                .roster()
                .is_deleted(it.group, it.generation.unwrap_or(0))
        };
        groups.retain(|&group, part| {
            let goes_on = part.group(group).any(|(_, report)| !is_old(report));
            // An empty replica may be about to take the generation of its peers.
            let is_deleted = |it: &GroupReport| is_old(it) && (it.last > 0 || !goes_on);
            if part.group(group).any(|(_, report)| is_deleted(report)) {
                let mut remains = part.clone();
                for (own, other) in part.hosts.values_mut().zip(remains.hosts.values_mut()) {
                    other.groups = own.groups.extract_if(.., |it| is_deleted(it)).collect();
                }
                deleted.insert(group, remains);
            }
            goes_on
        });
        Self {
            survey,
            groups,
            deleted,
        }
    }

    /// The hosts that answer or that these remember, the members, and the hosts of the roster, also
    /// the removed ones.
    pub(super) fn known_hosts(&self) -> BTreeSet<u32> {
        let listed = self.survey.roster().states().map(|(node, _)| node);
        let hosts = self.survey.hosts.values();
        let seen = hosts.flat_map(|it| it.known_nodes.iter().copied().chain([it.node]));
        listed
            .chain(seen)
            .chain(self.members().into_keys())
            .collect()
    }

    /// Refuses an id that the cluster does not know.
    pub(super) fn check_known(&self, node: u32) -> Result<(), AdminError> {
        let known = self.known_hosts();
        if known.contains(&node) {
            return Ok(());
        }
        Err(AdminError::Refused(format!(
            "node {node} is not a member, and is unknown: the known hosts are {}. Check the id",
            out::ids(&known)
        )))
    }

    /// The address of each host that is a member of any group.
    pub(super) fn members(&self) -> BTreeMap<u32, &str> {
        let all = self.groups.iter().flat_map(|(id, part)| members(part, *id));
        all.map(|it| (it.id, it.addr.as_str())).collect()
    }

    /// The members and the hosts of the roster that do not answer, with their addresses.
    pub(super) fn silent_hosts(&self) -> BTreeMap<u32, &str> {
        let mut known = BTreeMap::from_iter(self.survey.roster().hosts());
        known.extend(self.members());
        known.retain(|node, _| !self.survey.hosts.contains_key(node));
        known
    }

    /// The groups of the roster that no host reports. The doubtful ones count while a host is
    /// silent that is not `leaving`.
    pub(crate) fn unseen_groups(&self, leaving: &BTreeSet<u32>) -> BTreeSet<u32> {
        let roster = self.survey.roster();
        let may_go_on = self.silent_hosts().keys().any(|it| !leaving.contains(it));
        let doubtful = roster.doubtful_groups().filter(|_| may_go_on);
        let listed = roster.groups().chain(doubtful);
        listed.filter(|it| !self.groups.contains_key(it)).collect()
    }

    /// The number of members of the smallest group that the survey has.
    fn smallest_group(&self) -> Option<usize> {
        let sizes = (self.groups.iter()).map(|(id, part)| members(part, *id).len());
        sizes.filter(|size| *size > 0).min()
    }

    /// Why there may be further groups, and what to do. `leaving`: the hosts that the operator
    /// gives up, and which need not answer.
    pub(crate) fn gap(&self, leaving: &BTreeSet<u32>) -> Option<String> {
        let (roster, members) = (self.survey.roster(), self.members());
        let silent = self.silent_hosts();
        let name = |(node, addr): (&u32, &&str)| format!("node {node} at {addr}");
        let unseen = self.unseen_groups(leaving);
        if !unseen.is_empty() {
            let cause = if silent.is_empty() {
                "A host is starting, has closed a group, or has lost its disk".into()
            } else {
                format!(
                    "Start {}",
                    Vec::from_iter(silent.iter().map(name)).join(", ")
                )
            };
            return Some(format!(
                "{}: open on no host that answers. {cause}. Restore a group that is lost, or give it up with `--group N delete-group`",
                out::groups(&unseen)
            ));
        }
        let is_stranger = |node: &u32| !members.contains_key(node) && !leaving.contains(node);
        if let Some(host) = silent.iter().find(|(node, _)| is_stranger(node)) {
            return Some(format!(
                "{} does not answer, and may have further groups. Start it, unless it was given up as lost; if it has left for good, run `--all remove {}`",
                name(host),
                host.0
            ));
        }
        if roster.lists_groups() {
            return None;
        }
        if self.groups.is_empty() && self.survey.hosts.values().any(|it| it.accepts_replicas) {
            return Some("the hosts that answer have never had a group, or have new disks; name another host in --peers".into());
        }
        // Without a list of the groups, only their sizes suggest whether one could be hidden.
        let excused = Vec::from_iter(leaving.iter().filter_map(|node| silent.get(node).copied()));
        let addrs = self.survey.silent.keys().map(String::as_str);
        let addrs = Vec::from_iter(addrs.filter(|addr| !excused.contains(addr)));
        let smallest = self.smallest_group().unwrap_or(usize::MAX);
        (smallest <= addrs.len()).then(|| {
            format!(
                "there may be groups that only these silent nodes have: {}",
                addrs.join(", ")
            )
        })
    }

    /// Fails if there is a [gap](Self::gap).
    pub(super) fn check(&self, leaving: &BTreeSet<u32>) -> Result<(), AdminError> {
        self.gap(leaving)
            .map_or(Ok(()), |why| Err(AdminError::TimedOut(why)))
    }

    /// The roster with the hosts and the groups of this census. It lists none in a cluster whose
    /// programs place the replicas by themselves.
    pub(super) fn roster(&self, leaving: &BTreeSet<u32>) -> Roster {
        let mut roster = self.survey.roster().clone();
        let is_used = roster.hosts().next().is_some();
        if !is_used && !self.survey.hosts.values().any(|it| it.accepts_replicas) {
            return roster;
        }
        for (node, addr) in self.members() {
            roster.set_place(node, addr, self.survey.zone(node));
        }
        for (&group, part) in &self.groups {
            if let Some(report) = latest(part, group).filter(|it| !it.members.list.is_empty()) {
                let is_final = !report.members.changing;
                let voters = voters(part, group).filter(|_| is_final).count();
                let generation = report.generation.unwrap_or(0);
                roster.list_group(group, generation, report.members.index, voters);
            }
        }
        if self.gap(leaving).is_none() {
            roster.complete_groups();
            let doubtful = self.survey.roster().doubtful_groups();
            for group in doubtful.filter(|it| !self.groups.contains_key(it)) {
                roster.end_doubtful_group(group);
            }
        }
        roster
    }

    /// Marks those of the `leaving` hosts as removed that are in no group.
    pub(super) fn forget(&self, roster: &mut Roster, leaving: &BTreeSet<u32>) {
        if self.gap(leaving).is_none() {
            let members = self.members();
            let gone = leaving.iter().filter(|node| !members.contains_key(node));
            gone.for_each(|node| roster.advance(*node, HostState::Removed));
        }
    }

    /// Sends the roster to each host of the cluster that stores another one. Returns the errors by
    /// host.
    fn store(&self, hosts: &mut Hosts, mut roster: Roster) -> BTreeMap<u32, AdminError> {
        if roster == Roster::default() {
            return BTreeMap::new();
        }
        roster.join_uid(self.survey.uid());
        let outdated = self.survey.hosts.values().filter(|host| {
            let belongs = !host.is_free() || roster.state(host.node).is_some();
            belongs && host.roster.as_deref().is_some_and(|own| *own != roster)
        });
        let nodes = Vec::from_iter(outdated.map(|host| host.node));
        let request = |roster| Request::new(Command::MergeRoster { roster });
        let requests = Vec::from_iter(roster.pieces().into_iter().map(request));
        let send = |node| {
            let failed = |request| retry::ask(hosts, node, request).err();
            Some((node, requests.iter().find_map(failed)?))
        };
        nodes.into_iter().filter_map(send).collect()
    }

    /// [`store`](Self::store) before the first step of a command. Fails unless a host that stays
    /// has the roster afterwards.
    pub(super) fn store_first(
        &self,
        hosts: &mut Hosts,
        roster: Roster,
    ) -> Result<BTreeMap<u32, AdminError>, AdminError> {
        let able = self.survey.hosts.values().filter(|it| it.roster.is_some());
        let able = Vec::from_iter(able.map(|host| host.node));
        let stays = |node: &u32| roster.state(*node).unwrap_or_default() == HostState::Active;
        let staying = Vec::from_iter(able.iter().copied().filter(stays));
        let keepers = if staying.is_empty() { able } else { staying };
        let errors = self.store(hosts, roster);
        if keepers.iter().any(|node| !errors.contains_key(node)) {
            return Ok(errors);
        }
        let why = "no host that answers stores a roster: name a host whose program runs a Host in --peers";
        let first = errors.into_values().next();
        Err(first.unwrap_or(AdminError::Refused(why.into())))
    }

    /// [`store`](Self::store) for a command that can do without: the other hosts have the roster.
    pub(super) fn store_or_warn(&self, hosts: &mut Hosts, roster: Roster) {
        for error in self.store(hosts, roster).values() {
            all::tell(format_args!(
                "ringraft: the list of hosts was not stored: {error}"
            ));
        }
    }
}

/// The report of the leader; without a leader, the one with the latest members.
pub(super) fn latest(survey: &Survey, group: u32) -> Option<&GroupReport> {
    let latest = || survey.group(group).max_by_key(|it| it.1.members.index);
    survey
        .leader(group)
        .or_else(latest)
        .map(|(_, report)| report)
}

/// The members of the [latest] report.
pub(super) fn members(survey: &Survey, group: u32) -> &[MemberReport] {
    latest(survey, group).map_or(&[], |report| &report.members.list)
}

/// The members that vote, or vote again once their new directories have the log.
pub(super) fn voters(survey: &Survey, group: u32) -> impl Iterator<Item = &MemberReport> {
    let returning = latest(survey, group).map_or(&[][..], |report| &report.returning);
    members(survey, group)
        .iter()
        .filter(move |it| it.votes || returning.contains(&it.id))
}

/// Whether the node has no replica of the group, or only an empty one that takes no part.
pub(super) fn lacks_replica(survey: &Survey, group: u32, node: u32) -> bool {
    let own = survey.hosts.get(&node).and_then(|host| host.group(group));
    own.is_none_or(|own| own.last == 0 && own.is_member == Some(false))
}

/// A line for each zone without which groups have no majority. `groups` has the voters of each.
pub(super) fn zone_risks<'a>(
    groups: impl IntoIterator<Item = (u32, Vec<u32>)>,
    zone_of: impl Fn(u32) -> Option<&'a str>,
) -> Vec<String> {
    let mut exposed = BTreeMap::<&str, BTreeSet<u32>>::new();
    for (group, voters) in groups {
        let zones = Vec::from_iter(voters.iter().filter_map(|node| zone_of(*node)));
        for zone in &zones {
            if voters.len() <= 2 * zones.iter().filter(|other| *other == zone).count() {
                exposed.entry(zone).or_default().insert(group);
            }
        }
    }
    let line = |(zone, groups)| {
        format!(
            "{}: the loss of one zone, {zone}, leaves no majority",
            out::groups(&groups)
        )
    };
    exposed.into_iter().map(line).collect()
}
