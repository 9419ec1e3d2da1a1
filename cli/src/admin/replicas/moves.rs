//! Makes the moves of one group, by the usual change of the members.
//!
//! 1. The new host opens the group, and the leader adds it as a learner.
//! 2. The tool waits until the learner itself reports that it is healthy and has applied the log.
//! 3. One joint change lets it take the place of the old voter. So the group never has fewer
//!    healthy voters than before.
//! 4. The old host deletes its replica.
//!
//! An interruption leaves an empty replica, a marked learner, or a replica that is no member. The
//! next run continues with each of these, or removes it as a *leftover*.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;
use std::thread;
use std::time::{Duration, Instant};

use ringraft::admin::{AdminError, Command, GroupReport, Hosts, Request, Survey};
use ringraft::{Member, MemberChange, NodeId};
use storage::lock::Mutex;

use super::layout::{INCOMING, Layout, is_incoming};
use super::planner::Move;
use crate::admin::selection::settled_leader;
use crate::admin::{Failure, retry, wait};
use crate::out::{self, Output};

/// The pauses between two looks at a learner double from the first to the second.
const PAUSES: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(200)];

/// The work on one group.
#[derive(Debug)]
pub(super) struct Job {
    group: u32,
    /// The nodes with a replica or a marked learner that the group does not need.
    pub(super) leftovers: BTreeSet<u32>,
    pub(super) moves: Vec<Move>,
}

/// The replicas that their hosts have not deleted. That stops no move: a host is often drained
/// because it hangs.
#[derive(Default)]
pub(super) struct Undeleted(Mutex<BTreeMap<u32, Kept>>);

/// The undeleted replicas of one host.
struct Kept {
    groups: BTreeSet<u32>,
    first_error: AdminError,
    /// The host has let a deletion time out, so it is not asked again.
    is_stuck: bool,
}

impl Undeleted {
    /// Deletes a replica, or records why not. Returns whether it is gone.
    fn delete(&self, hosts: &mut Hosts, layout: &Layout, group: u32, node: u32) -> bool {
        if let Some(kept) = self.lock().get_mut(&node).filter(|kept| kept.is_stuck) {
            kept.groups.insert(group);
            return false;
        }
        let Err(error) = delete_replica(hosts, layout, group, node) else {
            return true;
        };
        let is_stuck = !matches!(error, AdminError::Refused(_));
        let mut all = self.lock();
        let kept = all.entry(node).or_insert(Kept {
            groups: BTreeSet::new(),
            first_error: error,
            is_stuck,
        });
        kept.groups.insert(group);
        kept.is_stuck |= is_stuck;
        false
    }

    /// A line for each host.
    pub(super) fn lines(&self) -> Vec<String> {
        let line = |(node, kept): (&u32, &Kept)| {
            format!(
                "{}: node {node} is no member, and keeps its files ({}); repeat the command, or use `delete-group --node {node} --close`",
                out::groups(&kept.groups),
                kept.first_error
            )
        };
        self.lock().iter().map(line).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Kept>> {
        self.0.lock()
    }
}

impl Job {
    /// The jobs of the groups that need any, by group.
    pub(super) fn for_plan(layout: &Layout, moves: &[Move]) -> BTreeMap<u32, Self> {
        let mut moves_by_group = BTreeMap::<u32, Vec<Move>>::new();
        for step in moves {
            moves_by_group.entry(step.group).or_default().push(*step);
        }
        let jobs = layout.groups.iter().filter(|it| !it.is_pinned).map(|it| {
            let moves = moves_by_group.remove(&it.id).unwrap_or_default();
            let is_target = |node: &u32| moves.iter().any(|step| step.to == *node);
            let members = [&it.voters, &it.learners, &it.incoming];
            let strays = layout.surveys[&it.id].group(it.id).filter(|(node, own)| {
                let is_member = members.iter().any(|ids| ids.contains(node));
                let is_of_use = own.last == 0 && is_target(node) && !own.is_excluded();
                !is_member && !is_of_use && layout.addrs.contains_key(node)
            });
            let abandoned = it.incoming.iter().copied().filter(|node| !is_target(node));
            Self {
                group: it.id,
                leftovers: strays.map(|(node, _)| node).chain(abandoned).collect(),
                moves,
            }
        });
        let jobs = jobs.filter(|job| !job.moves.is_empty() || !job.leftovers.is_empty());
        jobs.map(|job| (job.group, job)).collect()
    }

    pub(super) fn run(
        &self,
        hosts: &mut Hosts,
        layout: &Layout,
        undeleted: &Undeleted,
        timeout: Duration,
        out: &mut Output,
    ) -> Result<(), Failure> {
        let group = self.group;
        hosts.focus(group, &layout.surveys[&group]);
        for &node in &self.leftovers {
            let leader = leader_report(hosts, group)?;
            let mut members = leader.members.list.iter();
            if members.any(|member| member.id == node && is_incoming(member)) {
                let removal = MemberChange::Remove(NodeId(node));
                hosts.change_members(group, &removal, Some(leader.members.index))?;
            }
            if self.moves.iter().any(|step| step.to == node) {
                delete_replica(hosts, layout, group, node)?;
            } else if !undeleted.delete(hosts, layout, group, node) {
                continue;
            }
            out.line(format_args!(
                "group {group}: removed the leftover replica on node {node}"
            ))?;
        }
        for &step @ Move { from, to, .. } in &self.moves {
            add_learner(hosts, step, &layout.addrs[&to])?;
            let leader = wait_until_healthy(hosts, step, timeout)?;
            swap(hosts, step, &leader)?;
            out.line(format_args!(
                "group {group}: moved from node {from} to node {to}"
            ))?;
            undeleted.delete(hosts, layout, group, from);
        }
        Ok(())
    }
}

/// The report of the leader, once its members are final and committed.
fn leader_report(hosts: &mut Hosts, group: u32) -> Result<GroupReport, AdminError> {
    hosts.retry(|hosts| {
        let survey = hosts.survey(false)?;
        settled_leader(&survey, group).cloned().ok_or_else(|| {
            AdminError::TimedOut(format!(
                "group {group} has no leader, or a change of its members is in progress"
            ))
        })
    })
}

/// Lets `node` open the group of which `known` is a report.
pub(in crate::admin) fn open_replica(
    hosts: &mut Hosts,
    known: &GroupReport,
    node: u32,
    addr: &str,
) -> Result<(), AdminError> {
    let generation = known.generation.unwrap_or(0);
    let request = Request::new(Command::OpenReplica { generation });
    hosts.include(addr);
    retry::ask(hosts, node, &request.of_group(known.group)).map(drop)
}

fn add_learner(hosts: &mut Hosts, step: Move, addr: &str) -> Result<(), AdminError> {
    let leader = leader_report(hosts, step.group)?;
    check_planned(step, &leader)?;
    open_replica(hosts, &leader, step.to, addr)?;
    let learner = Member::learner(NodeId(step.to), addr).with_priority(INCOMING);
    hosts.change_members(step.group, &MemberChange::Add(learner), None)
}

/// Refuses if someone else has changed the members since the plan was made.
fn check_planned(step: Move, leader: &GroupReport) -> Result<(), AdminError> {
    let member = |id: u32| leader.members.list.iter().find(|member| member.id == id);
    if member(step.from).is_some_and(|it| it.votes) && member(step.to).is_none_or(is_incoming) {
        Ok(())
    } else {
        Err(changed_meanwhile())
    }
}

fn changed_meanwhile() -> AdminError {
    AdminError::Refused("its members were changed meanwhile; repeat the command".into())
}

/// Waits for the learner as long as it makes progress. Returns the leader's report of that moment.
fn wait_until_healthy(
    hosts: &mut Hosts,
    step: Move,
    timeout: Duration,
) -> Result<GroupReport, AdminError> {
    let Move { group, to, .. } = step;
    let (mut goal, mut pause) = (None, PAUSES[0]);
    let (mut progress, mut since) = (None, Instant::now());
    loop {
        // The hosts may be restarting, so a survey that fails is like one without answers.
        let survey = hosts.survey(false).unwrap_or_default();
        let why = match check_healthy(&survey, step, &mut goal) {
            Ok(leader) => return Ok(leader.clone()),
            Err(why) => why,
        };
        // The log grows under load, also that of a learner whose state machine hangs.
        let now = own_report(&survey, step).map(|own| {
            let received = own.snapshot.receiving.as_ref().map(|it| it.bytes);
            (goal.map(|goal| own.applied.min(goal.index)), received)
        });
        if now.is_some() && now != progress {
            (progress, since) = (now, Instant::now());
        } else if since.elapsed() > timeout {
            return Err(AdminError::TimedOut(format!(
                "group {group} keeps its voters, and node {to} as a learner: {why}"
            )));
        }
        thread::sleep(pause);
        pause = PAUSES[1].min(2 * pause);
    }
}

fn own_report(survey: &Survey, step: Move) -> Option<&GroupReport> {
    survey.hosts.get(&step.to)?.group(step.group)
}

fn check_healthy<'a>(
    survey: &'a Survey,
    step: Move,
    goal: &mut Option<wait::Goal>,
) -> Result<&'a GroupReport, String> {
    if let Some(problem) = own_report(survey, step).and_then(|own| own.problems.first()) {
        return Err(format!("node {}: {problem}", step.to));
    }
    wait::check_member(survey, step.group, step.to, goal)?;
    settled_leader(survey, step.group).ok_or("a change of the members is in progress".into())
}

/// Lets the learner take the place of the old voter. A leader that leaves hands over by itself.
fn swap(hosts: &mut Hosts, step: Move, leader: &GroupReport) -> Result<(), AdminError> {
    check_planned(step, leader)?;
    let mut members = Vec::from_iter(leader.members.list.iter().map(Member::from));
    let old = members.extract_if(.., |it| it.id.0 == step.from).next();
    let new = members.iter_mut().find(|member| member.id.0 == step.to);
    let (old, new) = old.zip(new).ok_or_else(changed_meanwhile)?;
    new.votes = true;
    new.priority = old.priority;
    let change = MemberChange::Set(members);
    hosts.change_members(step.group, &change, Some(leader.members.index))
}

/// Deletes the replica of a node that is no member, if its host can be asked to.
fn delete_replica(
    hosts: &mut Hosts,
    layout: &Layout,
    group: u32,
    node: u32,
) -> Result<(), AdminError> {
    let Some(addr) = layout.addrs.get(&node) else {
        return Ok(());
    };
    hosts.include(addr);
    let leader = leader_report(hosts, group)?;
    if leader.members.list.iter().any(|member| member.id == node) {
        return Err(changed_meanwhile());
    }
    let command = Command::RemoveReplica {
        founding: leader.founding,
        members: leader.members.index,
    };
    retry::ask(hosts, node, &Request::new(command).of_group(group)).map(drop)
}
