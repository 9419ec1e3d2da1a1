//! The problems that `admin status` finds in a survey, each with its remedy.

use std::collections::BTreeSet;
use std::fmt;

use ringraft::admin::{GroupReport, Survey};

use super::census::{self, Census};
use crate::out;

/// A problem of a replica, of a whole group, or of the cluster. It is displayed as one line.
#[derive(Debug)]
pub(super) struct Problem {
    pub(super) group: Option<u32>,
    pub(super) node: Option<u32>,
    pub(super) text: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((node, group)) = self.node.zip(self.group) {
            write!(f, "node {node} group {group}: ")?;
        }
        f.write_str(&self.text)
    }
}

/// `is_of_all`: the census was not narrowed to one group.
pub(super) fn find(census: &Census, is_of_all: bool) -> Vec<Problem> {
    let Census {
        survey,
        groups,
        deleted,
    } = census;
    let mut problems = Vec::new();
    let mut report = |group, node, text| problems.push(Problem { group, node, text });
    if groups.is_empty() {
        let text = "no group is open on these nodes: they may be starting, and their logs say more";
        report(None, None, text.into());
    }
    for (&group, part) in groups {
        of_group(part, group, |text| report(Some(group), None, text));
        of_replicas(part, group, |node, text| {
            report(Some(group), Some(node), text.into());
        });
        let (voters, wanted) = (
            census::voters(part, group).count(),
            survey.roster().wanted_voters(group),
        );
        if (1..wanted).contains(&voters) {
            let text = format!(
                "group {group} has {voters} of {wanted} voters: `rebalance-replicas` fills it up, and its --voters changes the number"
            );
            report(Some(group), None, text);
        }
    }
    for (&group, remains) in deleted {
        for (node, _) in remains.group(group) {
            let text = format!(
                "has a replica from before the deletion of the group: drain the host, or use `delete-group --node {node} --close`"
            );
            report(Some(group), Some(node), text);
        }
    }
    if is_of_all && survey.roster().lists_groups() {
        census
            .gap(&BTreeSet::new())
            .into_iter()
            .for_each(|why| report(None, None, why));
    }
    // The replicas' own advice is for a program with a single group.
    for host in survey.hosts.values().filter(|host| host.accepts_replicas) {
        let empty = host
            .groups
            .iter()
            .filter(|it| it.last == 0 && it.is_excluded);
        let empty = BTreeSet::from_iter(empty.map(|it| it.group));
        if !empty.is_empty() {
            let text = format!(
                "node {} has founded {} anew in an empty directory. If its volume is not mounted, mount it. A new disk needs \
                 no --rejoin, but an empty start without founders, and `rebalance-replicas`. See docs/scaling.md#replace-a-disk",
                host.node,
                out::groups(&empty)
            );
            report(None, None, text);
        }
    }
    for (addr, why) in &survey.silent {
        report(None, None, format!("{addr} does not answer: {why}"));
    }
    problems
}

/// Why the survey has no leader of the group, although a node leads.
pub(super) fn hidden_leader(survey: &Survey, group: u32) -> Option<&'static str> {
    let any_leads = survey.group(group).any(|(_, report)| report.leads());
    (any_leads && survey.leader(group).is_none()).then_some(
        "a node leads, but another one has founded the group anew, or has another history; see `admin status`",
    )
}

fn of_group(survey: &Survey, group: u32, mut say: impl FnMut(String)) {
    // An empty directory is no second group.
    let mut histories = survey.foundings(group);
    histories.retain(|history, _| {
        survey
            .group(group)
            .any(|(_, report)| report.founding == *history && report.last > 0)
    });
    if survey.leader(group).is_none() {
        let none = format!("group {group} has no leader among these nodes");
        let leader = survey.group(group).find(|(_, report)| report.leads());
        say(match leader {
            None => none,
            Some((node, _)) if histories.len() > 1 => {
                format!("{none}: node {node} leads another history")
            }
            Some((node, _)) => {
                format!("node {node} leads group {group}, but the first node of --peers is empty")
            }
        });
    }
    if histories.len() > 1 {
        let nodes: Vec<&Vec<u32>> = histories.values().collect();
        say(format!(
            "group {group} EXISTS {} TIMES, on nodes {nodes:?}: it was founded while a volume was not mounted, or its members \
             were reset, or began with different backups or generations. See docs/operating.md#split-brain",
            nodes.len()
        ));
    }
}

fn of_replicas(survey: &Survey, group: u32, mut say_of: impl FnMut(u32, &str)) {
    for (node, report) in survey.group(group) {
        let mut say = |what: &str| say_of(node, what);
        if report.removed {
            say("was removed from the group, and its replica is no longer needed");
        }
        let is_explained = report.removed || !report.problems.is_empty();
        if report.is_member == Some(false) && !is_explained {
            say("is no member, and waits to be added");
        }
        let is_explained = is_explained || !report.refusals.is_empty();
        if let Some(leader) = deaf_leader(survey, group, node).filter(|_| !is_explained) {
            say(&format!(
                "cut off: it does not answer its leader, node {leader}. Check the network between them"
            ));
        }
        if lacks_state(survey, group, node, report) {
            say(
                "is a voter that lacks the state, and needs a snapshot; it counts for no majority until it has that",
            );
        }
        if report.healing {
            say("has lost data and is fetching it from its peers; it cannot lead until then");
        }
        report.problems.iter().for_each(|problem| say(problem));
        let refusals = report.refusals.iter();
        refusals.for_each(|refusal| say(&refusal.to_string()));
    }
    for node in members_without(survey, group) {
        let what = if survey.hosts[&node].accepts_replicas {
            "is a member without a replica: mount its volume; for a new disk, run `rebalance-replicas`"
        } else {
            "is a member, and has not opened the group: it may be starting, and its log says more"
        };
        say_of(node, what);
    }
}

/// Whether a voter is so far behind that its leader's log is of no use to it.
fn lacks_state(survey: &Survey, group: u32, node: u32, own: &GroupReport) -> bool {
    let leader = survey.leader(group).map(|(_, report)| report);
    let is_behind =
        |leader: &GroupReport| own.founding == leader.founding && own.last + 1 < leader.first;
    let is_fetching = own.snapshot.receiving.is_some() || own.snapshot.installing.is_some();
    (is_fetching || leader.is_some_and(is_behind))
        && census::voters(survey, group).any(|it| it.id == node)
}

/// The group's leader, if it does not hear this member.
fn deaf_leader(survey: &Survey, group: u32, node: u32) -> Option<u32> {
    let (leader, report) = survey.leader(group)?;
    let is_member = report.members.list.iter().any(|member| member.id == node);
    let is_silent = report
        .peers
        .iter()
        .any(|peer| peer.id == node && !peer.active);
    (is_member && is_silent).then_some(leader)
}

/// Members of the group that answer, but do not have it open.
fn members_without(survey: &Survey, group: u32) -> BTreeSet<u32> {
    let reports = survey.group(group).filter(|(_, report)| !report.removed);
    let members = reports.flat_map(|(_, report)| &report.members.list);
    let lacks = |id: &u32| {
        let host = survey.hosts.get(id);
        host.is_some_and(|host| host.groups.iter().all(|report| report.group != group))
    };
    members.map(|member| member.id).filter(lacks).collect()
}

#[cfg(test)]
mod tests {
    use ringraft::admin::{HostReport, MemberReport, TransferReport};
    use ringraft::{Member, NodeId};

    use super::*;

    #[test]
    fn a_voter_that_receives_a_snapshot_is_in_trouble_and_a_learner_is_not() {
        let (id, addr) = (NodeId(3), "three:7100");
        for member in [Member::voter(id, addr), Member::learner(id, addr)] {
            let (mut report, mut host) = (GroupReport::default(), HostReport::default());
            report.members.list.push(MemberReport::from(&member));
            report.snapshot.receiving = Some(TransferReport::default());
            host.groups.push(report);
            let (mut survey, mut lines) = (Survey::default(), String::new());
            survey.hosts.insert(3, host);
            of_replicas(&survey, 0, |_, line| lines += line);
            assert_eq!(lines.contains("lacks the state"), member.votes, "{lines}");
        }
    }
}
