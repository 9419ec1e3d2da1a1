//! Waits until a group is in a certain state: for scripts.
//!
//! For `--member`, the member must answer at its own address, follow the leader, have applied what
//! the leader had when the command began, and be neither in loss recovery nor about to vote again.

use std::thread;
use std::time::{Duration, Instant};

use ringraft::admin::{AdminError, GroupReport, Hosts, MemberReport, Survey};
use serde_json::json;

use super::{AdminArgs, Failure, WaitFor, one_group, problems};
use crate::out::Output;

/// The pause between two looks.
const PAUSE: Duration = Duration::from_millis(100);

/// The end of a leader's log when it was first asked. A member that has applied it has everything
/// from before the command, however fast the log grows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Goal {
    term: u64,
    pub(super) index: u64,
}

/// Waits for one group. `known`: with `--all`, that group and its part of the survey.
pub(super) fn run(
    hosts: &mut Hosts,
    what: WaitFor,
    known: Option<(u32, &Survey)>,
    args: &AdminArgs,
    out: &mut Output,
) -> Result<(), Failure> {
    let (begin, mut goal) = (Instant::now(), None);
    let mut reached = known.and_then(|(group, survey)| check(survey, group, what, &mut goal).ok());
    let group = known.map(|(group, _)| group).or(args.group);
    let text = loop {
        let state = reached.take().map(Ok);
        match state.unwrap_or_else(|| look(hosts, what, group, &mut goal)) {
            Ok(text) => break text,
            Err(failure) if begin.elapsed() > args.timeout() => {
                return Err(without_replica(hosts, what, known)
                    .unwrap_or(failure)
                    .into());
            }
            Err(_) => thread::sleep(PAUSE),
        }
    };
    if args.json {
        Ok(out.json(&json!({ "done": text }))?)
    } else {
        Ok(out.line(text)?)
    }
}

/// The error for a member that runs without the group. The survey of one group cannot tell that.
fn without_replica(
    hosts: &Hosts,
    what: WaitFor,
    known: Option<(u32, &Survey)>,
) -> Option<AdminError> {
    let (id, (group, survey)) = what.member.zip(known)?;
    let host = hosts.host_at(survey.addr(id)?).ok()?;
    let is_ready = host.node == id && host.accepts_replicas && host.opening.is_empty();
    (is_ready && host.group(group).is_none()).then(|| {
        AdminError::TimedOut(format!(
            "node {id} is a member without a replica: mount its volume; for a new disk, run `rebalance-replicas`"
        ))
    })
}

/// The nodes may still be starting, so any failure may pass.
fn look(
    hosts: &mut Hosts,
    what: WaitFor,
    group: Option<u32>,
    goal: &mut Option<Goal>,
) -> Result<String, AdminError> {
    let survey = hosts.survey(false)?;
    let group = one_group(&survey.groups(), group)?;
    check(&survey, group, what, goal).map_err(AdminError::TimedOut)
}

/// Describes the state that was reached, or what is missing.
fn check(
    survey: &Survey,
    group: u32,
    what: WaitFor,
    goal: &mut Option<Goal>,
) -> Result<String, String> {
    let (leader, report) = leader_of(survey, group)?;
    if let Some(index) = what.applied {
        let applied = |id: u32| {
            let mut nodes = survey.group(group);
            nodes.any(|(node, report)| node == id && report.applied >= index)
        };
        let members = report.members.list.iter().map(|member| member.id);
        let late: Vec<u32> = members.filter(|id| !applied(*id)).collect();
        return if late.is_empty() {
            Ok(format!("all members have applied entry {index}"))
        } else {
            Err(format!("nodes {late:?} have not applied entry {index}"))
        };
    }
    if let Some(id) = what.member {
        check_member(survey, group, id, goal)?;
        return Ok(format!("node {id} is a member and has the log"));
    }
    Ok(format!("node {leader} leads group {group}"))
}

/// Says why the group cannot count on the node `id` yet.
pub(super) fn check_member(
    survey: &Survey,
    group: u32,
    id: u32,
    goal: &mut Option<Goal>,
) -> Result<(), String> {
    let (leader, report) = leader_of(survey, group)?;
    let Some(member) = report.members.list.iter().find(|member| member.id == id) else {
        return Err(format!("node {id} is not a member"));
    };
    let (term, index) = (report.term, report.last);
    let of_this_leader = goal.filter(|goal| goal.term == term);
    let goal = *goal.insert(of_this_leader.unwrap_or(Goal { term, index }));
    // What the leader knows of the member may be from before its restart. So the member has to
    // answer, too.
    let mut nodes = survey.group(group);
    let Some((_, own)) = nodes.find(|(node, _)| *node == id) else {
        return Err(format!("node {id} does not answer for group {group}"));
    };
    let is_heard = id == leader || is_caught_up(member, report);
    match why_unreliable(own, report, goal) {
        None if is_heard => Ok(()),
        why => Err(format!("node {id} {}", why.unwrap_or(LACKS_LOG))),
    }
}

/// [`check_member`] for a node that also has to be free of problems.
pub(super) fn check_sound(
    survey: &Survey,
    group: u32,
    node: u32,
    goal: &mut Option<Goal>,
) -> Result<(), String> {
    let own = survey.hosts.get(&node).and_then(|host| host.group(group));
    match own.and_then(|own| own.problems.first()) {
        Some(problem) => Err(format!("node {node}: {problem}")),
        None => check_member(survey, group, node, goal),
    }
}

fn leader_of(survey: &Survey, group: u32) -> Result<(u32, &GroupReport), String> {
    let leader = survey.leader(group);
    leader.ok_or_else(|| match problems::hidden_leader(survey, group) {
        Some(why) => format!("group {group} is in doubt: {why}"),
        None => format!("group {group} has no leader"),
    })
}

/// Whether the leader's report agrees that a member has the log. The leader renews that part only
/// every 100 ms. A learner that is newer need not wait for it, since the leader checks the learner
/// again before it gets a vote.
fn is_caught_up(member: &MemberReport, leader: &GroupReport) -> bool {
    match leader.peers.iter().find(|peer| peer.id == member.id) {
        Some(peer) if peer.matched > 0 => peer.caught_up,
        _ => !member.votes,
    }
}

const LACKS_LOG: &str = "does not have the log yet";

/// Why the group cannot count on a member, by its own report.
fn why_unreliable(own: &GroupReport, leader: &GroupReport, goal: Goal) -> Option<&'static str> {
    let place = |report: &GroupReport| (report.founding.clone(), report.term, report.leader);
    if own.is_excluded {
        Some("is excluded: `ringraft admin status` says why")
    } else if place(own) != place(leader) {
        Some("does not follow the leader")
    } else if own.applied < goal.index {
        Some(LACKS_LOG)
    } else if own.stall().is_some() {
        Some("is stalled: `ringraft admin status` says why")
    } else if own.healing {
        Some("has not recovered from its loss of data yet")
    } else if own.is_returning {
        Some("does not vote again yet")
    } else if own.members.changing || own.members.index != leader.members.index {
        Some("is in the middle of a change of the members")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use ringraft::{Member, NodeId};

    use super::*;

    #[test]
    fn only_a_new_learner_does_not_wait_for_the_next_report_of_its_leader() {
        let members = [Member::learner, Member::voter].map(|new| new(NodeId(2), "b:1"));
        let members = members.each_ref().map(MemberReport::from);
        for (peers, expected) in [
            (json!([]), [true, false]),
            (json!([{ "id": 2, "matched": 0 }]), [true, false]),
            (json!([{ "id": 2, "matched": 5 }]), [false; 2]),
            (
                json!([{ "id": 2, "matched": 9, "caught_up": true }]),
                [true; 2],
            ),
        ] {
            let leader = serde_json::from_value(json!({ "peers": peers })).expect("a report");
            let found = members.each_ref().map(|it| is_caught_up(it, &leader));
            assert_eq!(found, expected, "{peers}");
        }
    }

    #[test]
    fn a_member_counts_when_it_follows_the_leader_and_has_applied_the_goal() {
        let mut leader = GroupReport::default();
        (leader.term, leader.leader, leader.applied) = (3, Some(1), 70);
        let goal = Goal { term: 3, index: 70 };
        assert_eq!(why_unreliable(&leader, &leader, goal), None);
        let changes: [fn(&mut GroupReport); 9] = [
            |own| own.applied = 69,
            |own| own.term = 2,
            |own| own.leader = None,
            |own| own.founding = "0x7".into(),
            |own| own.unfit = Some("disk".into()),
            |own| own.healing = true,
            |own| own.is_returning = true,
            |own| own.members.changing = true,
            |own| own.members.index = 4,
        ];
        for change in changes {
            let mut own = leader.clone();
            change(&mut own);
            assert!(why_unreliable(&own, &leader, goal).is_some(), "{own:?}");
        }
    }
}
