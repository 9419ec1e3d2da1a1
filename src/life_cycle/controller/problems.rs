//! Tells the operator why the group does not proceed (`Status::list_problem`). Only the first
//! problem that applies is shown:
//!
//! 1. A restore or a bootstrap waits for absent voters.
//! 2. The majority is lost.
//! 3. The members cannot follow an edited list.

use storage::Member;

use crate::life_cycle::advice;
use crate::life_cycle::controller::{Facts, LifeCycle, Requester};
use crate::life_cycle::desired::is_as_listed;
use crate::life_cycle::reconcile::{Group, Step, lost_quorum};

/// After this many election timeouts without a leader, a node reports that initial members are
/// missing, or that the majority may be lost. An ordinary election ends sooner.
const LEADERLESS_TIMEOUTS: u64 = 3;

/// A problem to report to the operator, by severity.
enum Problem {
    /// A condition that is normal while nodes are started or restarted in turn.
    Info(String),
    Warning(String),
    Error(String),
}

impl LifeCycle {
    /// Shows the present problem, or clears the last one. Returns the time at which to check again.
    pub(super) fn review_problems(
        &mut self,
        now_us: u64,
        facts: &Facts<'_>,
        group: &Group<'_>,
        step: &Step,
    ) -> u64 {
        let since_us = self.leaderless_us.min(now_us);
        self.leaderless_us = if facts.has_leader() {
            u64::MAX
        } else {
            since_us
        };
        let alarm_us = since_us + LEADERLESS_TIMEOUTS * facts.timeouts.election_us;
        let requester = self.requester.as_deref().filter(|_| !facts.is_excluded);
        let unfollowed = || {
            self.unfollowed_list(requester?, facts, group, step)
                .map(Problem::Info)
        };
        let (problem, due_us) = if facts.has_leader() {
            (unfollowed(), u64::MAX)
        } else if let Some(text) = incomplete_restore(facts, group) {
            (Some(Problem::Info(text)), u64::MAX)
        } else if let Some(text) = missing_initial_members(facts) {
            if alarm_us <= now_us {
                (Some(Problem::Info(text)), u64::MAX)
            } else {
                (None, alarm_us)
            }
        } else {
            match requester.and_then(|it| self.lost_majority(it, facts, group)) {
                Some(text) if alarm_us <= now_us => (Some(Problem::Error(text)), u64::MAX),
                Some(_) => (unfollowed(), alarm_us),
                None => (unfollowed(), u64::MAX),
            }
        };
        report(facts, problem);
        due_us
    }

    pub(super) fn report_impossible_change(facts: &Facts<'_>, reason: String) {
        report(facts, Some(Problem::Warning(reason)));
    }

    /// The advice if the remaining voters are no majority. A voter does not remain if it is down
    /// and the pending list drops it, if it has returned with another directory or address, or if
    /// its record is open. A voter that is merely down remains, because it may return.
    fn lost_majority(
        &self,
        requester: &Requester,
        facts: &Facts<'_>,
        group: &Group<'_>,
    ) -> Option<String> {
        let list = self.pending_list();
        let is_dropped = |id| list.is_some_and(|it| it.member(id).is_none()) && !(group.is_up)(id);
        let is_gone = |one: &Member| {
            is_dropped(one.id)
                || group.has_other_directory(one)
                || group.has_moved(one)
                || self.has_open_voter_record(one.id)
        };
        let (voters, gone) = lost_quorum(group.members.members(), is_gone)?;
        let is_member = group.members.member(self.own.id).is_some();
        // A learner gives the advice only if no voter is left. The learner then has the last copy
        // of the log.
        let advises = facts.votes || is_member && voters == gone;
        let Requester {
            deployment, dir, ..
        } = requester;
        advises.then(|| deployment.lost_majority(&voters.join(", "), &gone.join(", "), dir))
    }

    /// The advice if a listed node is absent, or if too few voters support this node's list.
    fn unfollowed_list(
        &self,
        requester: &Requester,
        facts: &Facts<'_>,
        group: &Group<'_>,
        step: &Step,
    ) -> Option<String> {
        match (step, self.pending_list()) {
            _ if group.members.members().is_empty() => None,
            (Step::Absent(listed), _) => {
                let why = if (facts.is_refused)(listed.id) {
                    "is refused"
                } else if facts.met.is_up(listed.id) {
                    "runs with another list or address"
                } else {
                    "does not answer"
                };
                Some(requester.deployment.absent(listed.id, &listed.address, why))
            }
            (Step::None, Some(list)) if !is_as_listed(group.members, list) => {
                let (count, enough) = group.support(list);
                Some(requester.deployment.too_few_lists(count, enough))
            }
            _ => None,
        }
    }
}

/// The advice if a restored group has an empty voter, and so needs the votes of all voters, but
/// some voters are absent.
fn incomplete_restore(facts: &Facts<'_>, group: &Group<'_>) -> Option<String> {
    let voters = group.members.members().iter().filter(|one| one.voter);
    voters.clone().find(|one| (facts.is_empty_voter)(one.id))?;
    let absent = voters.filter(|one| !(group.is_up)(one.id));
    let absent = Vec::from_iter(absent.map(|one| one.id.to_string()));
    (!absent.is_empty()).then(|| advice::restore_waits(&absent.join(", ")))
}

/// The advice if the bootstrap waits for voters.
fn missing_initial_members(facts: &Facts<'_>) -> Option<String> {
    let ids = facts.members.members().iter().map(|one| one.id);
    let missing = ids.filter(|id| (facts.awaits_initial_member)(*id));
    let missing = Vec::from_iter(missing.map(|id| id.to_string()));
    (!missing.is_empty()).then(|| advice::bootstrap_waits(&missing.join(", ")))
}

/// Shows the problem in the status, and logs the problem if it is new.
fn report(facts: &Facts<'_>, problem: Option<Problem>) {
    let text = problem.as_ref().map(|problem| match problem {
        Problem::Info(text) | Problem::Warning(text) | Problem::Error(text) => text.as_str(),
    });
    if !facts.published.set_list_problem(facts.writer, text) {
        return;
    }
    let (node, group) = facts.ids;
    match problem {
        Some(Problem::Info(text)) => tracing::info!(node, group, "list of members: {text}"),
        Some(Problem::Warning(text)) => tracing::warn!(node, group, "list of members: {text}"),
        Some(Problem::Error(text)) => tracing::error!(node, group, "list of members: {text}"),
        None => {}
    }
}
