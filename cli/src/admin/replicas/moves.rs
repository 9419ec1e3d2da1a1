//! Makes the moves of one group, by the usual change of the members.
//!
//! 1. The new host opens the group and gets its holds, and the leader adds it as a learner.
//! 2. The tool waits until the learner itself reports that it is healthy and has applied the log.
//! 3. One joint change lets it take the place of the old voter. So the group never has fewer
//!    healthy voters than before.
//! 4. The old host deletes its replica.
//!
//! An interruption leaves an empty replica, a marked learner, or a replica that is no member. The
//! next plan continues with each of these, or removes it as a *leftover*.
//!
//! A *fill* gives a group a further voter. It has the steps 1 to 3, without an old voter.
//!
//! A *refill* gives a voter that has lost its replica a new one. That replica asks for its voter
//! record, and the leader makes all further steps (`docs/life-cycle-rules.md`).

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use ringraft::admin::{
    AdminError, Command, GroupReport, Hosts, MemberChange, MemberReport, ReplicaOffer, Request,
    Survey,
};
use ringraft::{Member, NodeId};
use storage::lock::Mutex;

use super::holds::{self, LastCopy};
use super::layout::{INCOMING, Layout, is_incoming};
use super::planner::{Move, Steps};
use super::setbacks::Setbacks;
use crate::CliError;
use crate::admin::selection::leader_with_committed_members;
use crate::admin::{AdminArgs, Failure, all, census, retry, wait};
use crate::out::Output;

/// The pauses between two looks at a learner double from the first to the second.
const PAUSES: [Duration; 2] = [Duration::from_millis(10), Duration::from_millis(200)];
/// A move waits so long for a hold to advance. A subscriber that runs soon passes the beginning of
/// the new replica's log, and one that is down must not cost each group the whole timeout.
const HOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// The work on one group.
#[derive(Debug)]
pub(super) struct Job {
    group: u32,
    /// The nodes with a replica or a marked learner that the group does not need.
    pub(super) leftovers: BTreeSet<u32>,
    /// The voters that stay, and lack their replicas.
    pub(super) refills: Vec<u32>,
    /// The hosts of further voters.
    pub(super) fills: Vec<u32>,
    pub(super) moves: Vec<Move>,
}

/// Why a job ends early.
enum Stop {
    /// This host has not taken its new replica.
    Target(u32, AdminError),
    Held(LastCopy),
    /// The group is not as the plan had it.
    Conflict(AdminError),
    /// This ends the run.
    Failure(Failure),
}

impl From<AdminError> for Stop {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Refused(_) | AdminError::Unfit(_) => Self::Conflict(error),
            _ => Self::Failure(error.into()),
        }
    }
}

impl From<CliError> for Stop {
    fn from(error: CliError) -> Self {
        Self::Failure(error.into())
    }
}

impl Job {
    /// The jobs of the groups that need any, by group.
    pub(super) fn for_plan(
        layout: &Layout,
        steps: &Steps,
        setbacks: &Setbacks,
    ) -> BTreeMap<u32, Self> {
        let mut moves_by_group = BTreeMap::<u32, Vec<Move>>::new();
        for step in &steps.moves {
            moves_by_group.entry(step.group).or_default().push(*step);
        }
        let mut fills_by_group = BTreeMap::<u32, Vec<u32>>::new();
        for fill in &steps.fills {
            fills_by_group.entry(fill.group).or_default().push(fill.to);
        }
        let jobs = layout.groups.iter().filter(|it| !it.is_pinned).map(|it| {
            let moves = moves_by_group.remove(&it.id).unwrap_or_default();
            let fills = fills_by_group.remove(&it.id).unwrap_or_default();
            let is_target =
                |node: &u32| fills.contains(node) || moves.iter().any(|step| step.to == *node);
            let members = [&it.voters, &it.learners, &it.incoming];
            let strays = layout.census.groups[&it.id]
                .group(it.id)
                .filter(|(node, own)| {
                    let is_member = members.iter().any(|ids| ids.contains(node));
                    let is_of_use = own.last == 0 && is_target(node) && !own.is_excluded;
                    let is_given_up = setbacks.is_undeleted(it.id, *node) && !is_target(node);
                    !is_member && !is_of_use && !is_given_up && layout.addrs.contains_key(node)
                });
            let abandoned = it.incoming.iter().copied().filter(|node| !is_target(node));
            let stays = |node: &u32| moves.iter().all(|step| step.from != *node);
            let missing = it.missing.iter().copied().filter(stays);
            Self {
                group: it.id,
                leftovers: strays.map(|(node, _)| node).chain(abandoned).collect(),
                refills: missing
                    .filter(|node| layout.takes_replicas(*node))
                    .collect(),
                fills,
                moves,
            }
        });
        let jobs = jobs.filter(|it| {
            it.moves.len() + it.fills.len() + it.leftovers.len() + it.refills.len() > 0
        });
        jobs.map(|job| (job.group, job)).collect()
    }

    /// Returns false if a setback leaves the rest of the job to the next plan.
    pub(super) fn run(
        &self,
        hosts: &mut Hosts,
        layout: &Layout,
        setbacks: &Mutex<Setbacks>,
        args: &AdminArgs,
        out: &mut Output,
    ) -> Result<bool, Failure> {
        let group = self.group;
        hosts.focus(group, &layout.census.groups[&group]);
        let mut worker = Worker {
            group,
            hosts,
            layout,
            setbacks,
            args,
        };
        let Err(stop) = self.run_steps(&mut worker, out) else {
            return Ok(true);
        };
        let mut setbacks = setbacks.lock();
        match stop {
            Stop::Failure(failure) => return Err(failure),
            Stop::Target(node, error) => {
                setbacks.refusing.entry(node).or_insert(error);
            }
            Stop::Held(copy) => {
                let why = format!(
                    "{}. Let its subscriber catch up and move the hold on node {}, or release it there; then repeat the command",
                    copy.why(),
                    copy.node
                );
                setbacks.held.insert(group, why);
            }
            Stop::Conflict(error) => {
                setbacks.conflict = Some(all::name_group(group, error.to_string()))
            }
        }
        Ok(false)
    }

    fn run_steps(&self, worker: &mut Worker<'_>, out: &mut Output) -> Result<(), Stop> {
        let group = self.group;
        for &node in &self.leftovers {
            worker.remove_incoming(node)?;
            if self.fills.contains(&node) || self.moves.iter().any(|step| step.to == node) {
                worker.delete(node)?;
            } else if !worker.delete_or_note(node)? {
                continue;
            }
            out.line(format_args!(
                "group {group}: removed the leftover replica on node {node}"
            ))?;
        }
        for &node in &self.refills {
            worker.refill(node)?;
            out.line(format_args!("group {group}: refilled node {node}"))?;
        }
        for &node in &self.fills {
            worker.fill(node)?;
            out.line(format_args!("group {group}: added a voter on node {node}"))?;
        }
        for &step @ Move { from, to, .. } in &self.moves {
            worker.add_learner(to, from, |survey| check_planned(survey, step))?;
            let survey = worker.wait_until_healthy(to, |survey| check_planned(survey, step))?;
            let survey = worker.wait_for_holds(from, survey)?;
            check_planned(&survey, step)?;
            worker.promote(to, Some(from), &survey)?;
            out.line(format_args!(
                "group {group}: moved from node {from} to node {to}"
            ))?;
            worker.delete_or_note(from)?;
        }
        Ok(())
    }
}

/// Makes the steps of a job.
struct Worker<'a> {
    group: u32,
    hosts: &'a mut Hosts,
    layout: &'a Layout,
    setbacks: &'a Mutex<Setbacks>,
    args: &'a AdminArgs,
}

impl Worker<'_> {
    /// A survey in which the members are final and committed, and the leader's report in it.
    fn survey_with_committed_members(&mut self) -> Result<(Survey, GroupReport), AdminError> {
        let group = self.group;
        self.hosts.retry(|hosts| {
            let survey = hosts.survey(false)?;
            let leader = leader_with_committed_members(&survey, group)
                .cloned()
                .ok_or_else(|| {
                    AdminError::TimedOut(format!(
                        "group {group} has no leader, or a change of its members is in progress"
                    ))
                })?;
            Ok((survey, leader))
        })
    }

    fn remove_incoming(&mut self, node: u32) -> Result<(), AdminError> {
        let members = self.survey_with_committed_members()?.1.members;
        if members
            .list
            .iter()
            .any(|it| it.id == node && is_incoming(it))
        {
            let removal = MemberChange::Remove(NodeId(node));
            self.hosts
                .change_members(self.group, &removal, Some(members.index))?;
        }
        Ok(())
    }

    /// Lets `node` open a replica with the holds of that on `like`. With members, it rejoins them.
    fn open(
        &mut self,
        survey: &Survey,
        node: u32,
        like: u32,
        rejoin: Vec<MemberReport>,
    ) -> Result<(), Stop> {
        let earlier = self.setbacks.lock().refusing.get(&node).cloned();
        let offer = ReplicaOffer {
            rejoin,
            ..offer(survey, self.group, self.args)
        };
        let addr = &self.layout.addrs[&node];
        let opened = earlier.map_or_else(
            || open_replica(self.hosts, survey, self.group, node, addr, offer),
            Err,
        );
        opened.map_err(|error| Stop::Target(node, error))?;
        for hold in holds::copies(survey, self.group, like) {
            let request = Request::new(hold).of_group(self.group);
            retry::ask(self.hosts, node, &request).map_err(|error| Stop::Target(node, error))?;
        }
        Ok(())
    }

    fn refill(&mut self, node: u32) -> Result<(), Stop> {
        let group = self.group;
        let check = |survey: &Survey| {
            let is_voter = census::voters(survey, group).any(|it| it.id == node);
            is_voter.then_some(()).ok_or_else(changed_meanwhile)
        };
        let (survey, leader) = self.survey_with_committed_members()?;
        check(&survey)?;
        if census::lacks_replica(&survey, group, node) {
            if survey.group(group).any(|(id, _)| id == node) {
                // With these members, the host deletes no replica that has become one of them.
                let (founding, members) = (leader.founding, 0);
                let removal = Request::new(Command::RemoveReplica { founding, members });
                retry::ask(self.hosts, node, &removal.of_group(group))?;
            }
            let mut members = leader.members.list;
            members.iter_mut().for_each(|it| it.votes |= it.id == node);
            self.open(&survey, node, node, members)?;
        }
        self.wait_until_healthy(node, check).map(drop)
    }

    fn fill(&mut self, node: u32) -> Result<(), Stop> {
        let (group, wanted) = (self.group, self.layout.roster.wanted_voters(self.group));
        let check = |survey: &Survey| {
            let has_vacancy = census::voters(survey, group).count() < wanted;
            (has_vacancy && may_arrive(survey, group, node))
                .then_some(())
                .ok_or_else(changed_meanwhile)
        };
        self.add_learner(node, node, check)?;
        let survey = self.wait_until_healthy(node, check)?;
        Ok(self.promote(node, None, &survey)?)
    }

    /// Adds a learner with the holds of the replica on `like`, if the members pass `check`.
    fn add_learner(
        &mut self,
        node: u32,
        like: u32,
        check: impl Fn(&Survey) -> Result<(), AdminError>,
    ) -> Result<(), Stop> {
        let (survey, _) = self.survey_with_committed_members()?;
        check(&survey)?;
        self.open(&survey, node, like, Vec::new())?;
        let learner = Member::learner(NodeId(node), &self.layout.addrs[&node]);
        let change = MemberChange::Add(learner.with_priority(INCOMING));
        match self.hosts.change_members(self.group, &change, None) {
            // The leader has refused the node itself, as it would in any later plan.
            Err(error @ AdminError::Refused(_)) => Err(Stop::Target(node, error)),
            added => Ok(added?),
        }
    }

    /// Waits for a new replica as long as it makes progress, and the members pass `check`. Returns
    /// the survey of that moment.
    fn wait_until_healthy(
        &mut self,
        node: u32,
        check: impl Fn(&Survey) -> Result<(), AdminError>,
    ) -> Result<Survey, Stop> {
        let group = self.group;
        let (mut goal, mut pause) = (None, PAUSES[0]);
        let (mut progress, mut since) = (None, Instant::now());
        loop {
            // The hosts may be restarting, so a survey that fails is like one without answers.
            let survey = self.hosts.survey(false).unwrap_or_default();
            let own = survey.hosts.get(&node).map(|host| host.group(group));
            let leader = leader_with_committed_members(&survey, group);
            if let Some(leader) = leader {
                check(&survey)?;
                let is_member = leader.members.list.iter().any(|it| it.id == node);
                if !is_member || matches!(own, Some(None)) {
                    let why = format!("node {node} has lost its new replica");
                    return Err(Stop::Conflict(AdminError::Refused(why)));
                }
            }
            let Err(why) = check_healthy(&survey, group, node, &mut goal) else {
                return Ok(survey);
            };
            // The log grows under load, also that of a learner whose state machine hangs.
            let now = own.flatten().map(|own| {
                let received = own.snapshot.receiving.as_ref().map(|it| it.bytes);
                (goal.map(|goal| own.applied.min(goal.index)), received)
            });
            if now.is_some() && now != progress {
                (progress, since) = (now, Instant::now());
            } else if since.elapsed() > self.args.timeout() {
                let error = AdminError::TimedOut(format!("group {group} keeps its voters: {why}"));
                return Err(match leader {
                    Some(_) => Stop::Target(node, error),
                    None => error.into(),
                });
            }
            thread::sleep(pause);
            pause = PAUSES[1].min(2 * pause);
        }
    }

    /// Waits until the replica on `node` has the last copy for no hold.
    fn wait_for_holds(&mut self, node: u32, mut survey: Survey) -> Result<Survey, Stop> {
        let (mut goal, mut reached, mut since) = (None, 0, Instant::now());
        while let Some(copy) = LastCopy::find(&survey, self.group, node) {
            // A hold advances for ever under load, also one that no other member has.
            let now = copy.needed.min(*goal.get_or_insert(copy.kept_elsewhere));
            if reached < now {
                (reached, since) = (now, Instant::now());
            } else if since.elapsed() > HOLD_TIMEOUT.min(self.args.timeout()) {
                return Err(Stop::Held(copy));
            }
            thread::sleep(PAUSES[1]);
            let (now, _) = self.survey_with_committed_members()?;
            // A holder that has missed one survey is not dead, and its replica would be deleted.
            if now.group(self.group).any(|(id, _)| id == node) {
                survey = now;
            }
        }
        Ok(survey)
    }

    /// Lets the learner vote, in the place of the `old` voter if there is one. A leader that leaves
    /// transfers its leadership by itself.
    fn promote(&mut self, node: u32, old: Option<u32>, survey: &Survey) -> Result<(), AdminError> {
        let leader =
            leader_with_committed_members(survey, self.group).ok_or_else(changed_meanwhile)?;
        let mut members = Vec::from_iter(leader.members.list.iter().map(Member::from));
        let old = members.extract_if(.., |it| Some(it.id.0) == old).next();
        let new = members.iter_mut().find(|member| member.id.0 == node);
        let new = new.ok_or_else(changed_meanwhile)?;
        new.votes = true;
        new.priority = old.and_then(|old| old.priority);
        let change = MemberChange::Set(members);
        self.hosts
            .change_members(self.group, &change, Some(leader.members.index))
    }

    /// Deletes the replica of a node that is no member, if its host can be asked to.
    fn delete(&mut self, node: u32) -> Result<(), Stop> {
        let Some(addr) = self.layout.addrs.get(&node) else {
            return Ok(());
        };
        let failed = |error| Stop::Target(node, error);
        if let Some(error) = self.setbacks.lock().why_stuck(node) {
            return Err(failed(error));
        }
        self.hosts.include(addr);
        let (survey, leader) = self.survey_with_committed_members()?;
        if leader.members.list.iter().any(|member| member.id == node) {
            return Err(changed_meanwhile().into());
        }
        // Only the host's own report shows its holds.
        let survey = if survey.hosts.contains_key(&node) {
            survey
        } else {
            let silent = || AdminError::Unreachable(format!("node {node} does not answer"));
            let answered = self.hosts.retry(|hosts| {
                let survey = hosts.survey(false)?;
                survey
                    .hosts
                    .contains_key(&node)
                    .then_some(survey)
                    .ok_or_else(silent)
            });
            answered.map_err(failed)?
        };
        if let Some(copy) = LastCopy::find(&survey, self.group, node) {
            return Err(failed(AdminError::Refused(copy.why())));
        }
        let command = Command::RemoveReplica {
            founding: leader.founding,
            members: leader.members.index,
        };
        let request = Request::new(command).of_group(self.group);
        retry::ask(self.hosts, node, &request)
            .map(drop)
            .map_err(failed)
    }

    /// Deletes a replica, or records why its host has not. Returns whether it is gone.
    fn delete_or_note(&mut self, node: u32) -> Result<bool, Stop> {
        match self.delete(node) {
            Err(Stop::Target(_, error)) => {
                self.setbacks.lock().note_undeleted(self.group, node, error);
                Ok(false)
            }
            deleted => deleted.map(|()| true),
        }
    }
}

/// The offer of a new replica of the group.
pub(in crate::admin) fn offer(survey: &Survey, group: u32, args: &AdminArgs) -> ReplicaOffer {
    let sizes = survey.group(group).map(|(_, report)| report.snapshot.bytes);
    ReplicaOffer {
        snapshot_bytes: sizes.max().unwrap_or(0),
        overcommit: args.overcommit,
        rejoin: Vec::new(),
    }
}

/// Lets `node` open a replica of the group.
pub(in crate::admin) fn open_replica(
    hosts: &mut Hosts,
    survey: &Survey,
    group: u32,
    node: u32,
    addr: &str,
    offer: ReplicaOffer,
) -> Result<(), AdminError> {
    let generation = census::latest(survey, group)
        .and_then(|it| it.generation)
        .unwrap_or(0);
    let mut request = Request::new(Command::OpenReplica { generation }).of_group(group);
    request.offer = Some(offer);
    hosts.include(addr);
    retry::ask(hosts, node, &request).map(drop)
}

/// Refuses if someone else has changed the members since the plan was made.
fn check_planned(survey: &Survey, step: Move) -> Result<(), AdminError> {
    let is_there = census::voters(survey, step.group).any(|it| it.id == step.from);
    let is_planned = is_there && may_arrive(survey, step.group, step.to);
    is_planned.then_some(()).ok_or_else(changed_meanwhile)
}

/// Whether the node is no member, or the learner of a move.
fn may_arrive(survey: &Survey, group: u32, node: u32) -> bool {
    let mut members = census::members(survey, group).iter();
    members.find(|it| it.id == node).is_none_or(is_incoming)
}

fn changed_meanwhile() -> AdminError {
    AdminError::Refused("its members were changed meanwhile".into())
}

fn check_healthy(
    survey: &Survey,
    group: u32,
    node: u32,
    goal: &mut Option<wait::Goal>,
) -> Result<(), String> {
    wait::check_sound(survey, group, node, goal)?;
    let committed = leader_with_committed_members(survey, group).map(drop);
    committed.ok_or("a change of the members is in progress".into())
}
