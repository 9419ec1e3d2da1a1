//! Remedies: the steps by which the operator repairs a site. The operator obeys the nodes' advice
//! first (`advice.rs`), and then `docs/operating.md`: each attempt takes the first of these
//! remedies that applies, and then waits. A site to which none applies, or that is still not right
//! after a few, fails the run.
//!
//! | what the operator sees | remedy |
//! |---|---|
//! | a node is down, has a wrong list, or runs although it has left | corrects the lists, and starts or stops the nodes |
//! | two processes use one id | stops the cluster beside |
//! | a node is excluded, or has stopped for its digest | empties its directory. Without `follow_list`, or a list that leads to the group, it joins by the cluster's id |
//! | a node is refused as one of another cluster or group than the one to keep, or for its outdated directory | the same |
//! | a node says that the majority is lost; or there is no leader, without `follow_list`, with a voter permanently down, or after a rollback | resets the members on the node with the most recent log |
//! | that node refuses, because it has heard of its removal | empties its directory |
//! | after a rollback, there is a leader and nobody serves, and other remedies do not apply or have failed | empties the leader's directory |
//! | a node that is to leave still runs with a wrong address in its list, and other remedies do not apply or have failed | corrects that line |
//! | there is a leader with other members | `ringraft admin set` |
//! | without `follow_list`: a member with a new directory does not serve | removes it, lets it join, and adds it |
//! | a wrong address has stopped the cluster beside, and is corrected | empties its nodes that have joined the site's group, and resumes the others |
//! | a node beside stays out of its group, where an empty node of the site has taken its open voter record | removes it, lets it join, and adds it |
//! | the empty nodes beside have met the site before their bootstrap, and wait to join it | empties all of them |
//! | an empty node beside has joined the site's group through a reused address, and its own cluster serves and refuses it | empties its directory |
//! | after a rollback, some members serve and others do not | empties the directories of the others |
//! | there is no leader, and the only members left have missed later changes of the members | resets the members on one of them |
//! | there is no leader, and half of the voters or more have new addresses | resets the members on the node with the most recent log |

use std::time::Duration;

use storage::{HistoryId, Membership};

use crate::admin::member_change::MemberChange;
use crate::error::ResetError;
use crate::sim::event_loop::EventLoop;
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::node::task::ALL_TASKS;
use crate::sim::site::{OWN, Site, names};
use crate::sim::world::trace;
use crate::status::{Role, Status};
use crate::types::{Member, NodeId};

const MAX_ATTEMPTS: usize = 10;

/// The remedies that give up a cluster. A repair with one of them counts as exempt.
const LAST_RESORTS: [&str; 3] = [BESIDE_STOPPED, BESIDE_BOOTSTRAPPED_ANEW, BOOTSTRAPPED_ANEW];
const BESIDE_STOPPED: &str = "remedy: cluster with the same name stopped";
const BESIDE_BOOTSTRAPPED_ANEW: &str = "remedy: cluster beside founded anew";
const BOOTSTRAPPED_ANEW: &str = "remedy: founded anew";

/// Whether a remedy has applied.
pub(super) type Applied = Result<bool, Violation>;

impl Site<'_> {
    pub(super) fn put_right(&mut self) -> CheckResult {
        let last_resorts = |site: &Self| LAST_RESORTS.map(|name| site.counts.of(name));
        let before = last_resorts(self);
        self.apply_remedies()?;
        let is_exempt = last_resorts(self) != before;
        self.counts.add_occasion(names::REPAIRABLE, is_exempt);
        Ok(())
    }

    fn apply_remedies(&mut self) -> CheckResult {
        let (mut wrong, mut obeyed, mut attempt) = (String::new(), Vec::new(), 0);
        while attempt < MAX_ATTEMPTS {
            let was_advised = self.obey_first_advice(&mut obeyed)?;
            let has_applied = was_advised
                || self.correct_lists()?
                || self.stop_namesakes()?
                || self.empty_foreign()?
                || self.reset_members()?
                || attempt >= MAX_ATTEMPTS / 2 && self.empty_stuck_leader()?
                || attempt >= MAX_ATTEMPTS / 2 && self.correct_leaving_lists()?
                || attempt >= MAX_ATTEMPTS / 2 && self.empty_outsiders()?
                || attempt >= MAX_ATTEMPTS / 2 && self.empty_strays(&[])?
                || self.rejoin()?
                || self.set_members()?
                || self.empty_stuck_leader()?
                || attempt >= MAX_ATTEMPTS / 2 && self.rejoin_beside()?
                || self.resume_beside()?
                || self.empty_outsiders()?
                || self.correct_leaving_lists()?
                || self.reset_outdated_members()?
                || self.bootstrap_beside_anew()?
                || self.rejoin_beside()?
                || self.empty_strays(&[])?
                || self.reset_after_moves()?;
            match self.check_calm_site()? {
                None => return Ok(()),
                Some(still) => wrong = still,
            }
            if !has_applied {
                break;
            }
            attempt += usize::from(!was_advised);
        }
        violation(names::REPAIRABLE, wrong)
    }

    pub(super) fn remedy(&mut self, name: &'static str, servers: &[usize]) -> bool {
        if !servers.is_empty() {
            trace!(self, "{name}: {servers:?}");
            self.counts.add(name);
        }
        !servers.is_empty()
    }

    /// The wanted servers that run, and for which this holds.
    fn wanted_if(&self, holds: impl Fn(usize, &Status) -> bool) -> Vec<usize> {
        let holds = |at: &usize| self.status(*at).is_some_and(|status| holds(*at, &status));
        self.wanted.iter().copied().filter(holds).collect()
    }

    /// The history to keep, and its server with the most recent log: the first history that serves,
    /// or else the first that is left.
    pub(super) fn kept(&self) -> Option<(usize, usize)> {
        let candidates = (0..OWN).filter_map(|at| {
            let (server, status) = (&self.servers[at], self.status(at)?);
            let history = server.dir.history.filter(|_| status.is_member)?;
            let is_idle = !self.served.contains(&Some(history));
            let recency = std::cmp::Reverse((self.wanted.contains(&at), server.dir.written.entry));
            Some((is_idle, history, recency, at))
        });
        candidates.min().map(|(_, history, _, at)| (history, at))
    }

    pub(super) fn correct_lists(&mut self) -> Applied {
        let list = self.wanted_list();
        let is_wrong = |at: &usize| {
            let server = &self.servers[*at];
            let joins = server.list.is_empty() && server.dir.host.is_some();
            let has_diverged = self.diverged.contains(&server.dir.incarnation);
            !has_diverged && (!server.is_on() || server.list != list && !joins)
        };
        let mut wrong: Vec<usize> = self.wanted.iter().copied().filter(is_wrong).collect();
        // Those with history first.
        wrong.sort_by_key(|at| self.servers[*at].dir.history.is_none());
        let has_applied = self.remedy("remedy: lists corrected", &wrong);
        self.restart_all(&wrong, &list)?;
        Ok(has_applied)
    }

    /// A leader dials the address in its list, so a wrong one may keep it from a member that it
    /// needs in order to leave.
    fn correct_leaving_lists(&mut self) -> Applied {
        let wanted = self.wanted_list();
        let right = |line: &Member| {
            let found = wanted.iter().find(|it| it.id == line.id);
            found.unwrap_or(line).clone()
        };
        let mut corrected = Vec::new();
        for at in 0..OWN {
            let list: Vec<Member> = self.servers[at].list.iter().map(right).collect();
            let is_leaving = self.servers[at].is_on() && !self.wanted.contains(&at);
            if is_leaving && list != self.servers[at].list {
                self.restart_all(&[at], &list)?;
                corrected.push(at);
            }
        }
        Ok(self.remedy("remedy: list of a leaving node corrected", &corrected))
    }

    /// Whether a node says that two processes use one id. A wrong address has led to the cluster
    /// beside, which has the same name, and a host keeps such a connection.
    fn has_namesake(&self) -> bool {
        let statuses = (0..self.servers.len()).filter_map(|at| self.status(at));
        let mut refusals = statuses.flat_map(|status| status.refusals);
        self.servers[OWN].is_on() && refusals.any(|one| one.reason.contains("the same node id"))
    }

    fn stop_namesakes(&mut self) -> Applied {
        let beside = (OWN..self.servers.len()).filter(|_| self.has_namesake());
        let beside: Vec<usize> = beside.collect();
        beside.iter().try_for_each(|at| self.stop(*at))?;
        Ok(self.remedy(BESIDE_STOPPED, &beside))
    }

    fn resume_beside(&mut self) -> Applied {
        let is_excluded = |at: &usize| self.status(*at).is_some_and(|it| it.excluded.is_some());
        let excluded = Vec::from_iter((OWN..self.servers.len()).filter(is_excluded));
        if !excluded.is_empty() {
            self.empty_strays(&excluded)?;
        }
        self.resume_all(&excluded)?;
        Ok(self.remedy("remedy: cluster beside resumed", &excluded))
    }

    /// An empty node that has or lists a reused address joins the group that it meets first. That
    /// is a limit of promise 2.
    fn empty_strays(&mut self, except: &[usize]) -> Applied {
        let has_strayed = |at: &usize| {
            let server = &self.servers[*at];
            let history = server.dir.first_history.map(|it| &self.histories[it]);
            let has_joined_empty = history.is_some_and(|it| !it.is_beside);
            let mut addresses = server
                .list
                .iter()
                .map(|it| &it.addr)
                .chain([&server.address]);
            let is_reused = addresses.any(|it| self.used_addresses.contains(it));
            server.is_on() && !except.contains(at) && has_joined_empty && is_reused
        };
        let strays = Vec::from_iter((OWN..self.servers.len()).filter(has_strayed));
        let has_applied = self.remedy("remedy: node beside taken out of the site's group", &strays);
        for at in strays {
            self.empty_directory(at)?;
            self.restart_all(&[at], &self.servers[at].list.clone())?;
        }
        Ok(has_applied)
    }

    fn bootstrap_beside_anew(&mut self) -> Applied {
        let beside =
            Vec::from_iter((OWN..self.servers.len()).filter(|at| self.servers[*at].is_on()));
        let mut histories = beside.iter().filter_map(|at| self.servers[*at].dir.history);
        if histories.any(|it| self.histories[it].is_beside) {
            return Ok(false);
        }
        beside.iter().try_for_each(|at| self.empty_directory(*at))?;
        for &at in &beside {
            self.restart_all(&[at], &self.servers[at].list.clone())?;
        }
        Ok(self.remedy(BESIDE_BOOTSTRAPPED_ANEW, &beside))
    }

    /// With the same name and ids, only addresses tell two clusters apart, and an open voter record
    /// counts at any.
    fn rejoin_beside(&mut self) -> Applied {
        let beside = OWN..self.servers.len();
        let Some(serving) = beside
            .clone()
            .find(|at| self.served[*at].is_some_and(|it| self.histories[it].is_beside))
        else {
            return Ok(false);
        };
        let (history, members) = (self.served[serving], &self.servers[serving].dir.members);
        let is_lost =
            |at: &usize| self.servers[*at].is_on() && !self.holds_voter_record(*at, members);
        let lost = Vec::from_iter(beside.filter(is_lost));
        let cluster = self.status(serving).map(|it| (it.cluster, true));
        for &at in &lost {
            self.administer(history, &MemberChange::Remove(self.servers[at].id))?;
            self.empty_directory(at)?;
            self.servers[at].dir.host = cluster;
            self.restart_all(&[at], &[])?;
            self.administer(history, &MemberChange::Add(self.servers[at].line()))?;
        }
        Ok(self.remedy("remedy: node beside removed and added again", &lost))
    }

    pub(super) fn empty_all(&mut self, servers: &[usize]) -> CheckResult {
        // The list has not led such a node to the group.
        let waits = |at: &usize| {
            self.status(*at)
                .is_some_and(|it| it.members.list.is_empty())
        };
        let has_waited = servers.iter().all(waits);
        servers
            .iter()
            .try_for_each(|at| self.empty_directory(*at))?;
        let mut list = self.wanted_list();
        let wanted = servers
            .iter()
            .copied()
            .filter(|at| self.wanted.contains(at));
        let wanted: Vec<usize> = wanted.collect();
        // An empty node needs a list with a node of the group. Otherwise it joins, by the id of the
        // cluster.
        if let Some((_, at)) = self
            .kept()
            .filter(|kept| has_waited || !self.plan.follows || !self.wanted.contains(&kept.1))
        {
            let cluster = self.status(at).expect("it runs").cluster;
            wanted
                .iter()
                .for_each(|at| self.servers[*at].dir.host = Some((cluster, true)));
            list.clear();
        }
        self.restart_all(&wanted, &list)
    }

    /// Empties the directories that are excluded, or of another group. Also stops the nodes that
    /// have left, and are no members of the group to keep.
    fn empty_foreign(&mut self) -> Applied {
        let Some((history, kept_at)) = self.kept() else {
            // Nothing is left: the operator begins anew, or restores a backup.
            let is_used = |at: &usize| self.servers[*at].is_on() || self.wanted.contains(at);
            let all: Vec<usize> = (0..OWN).filter(is_used).collect();
            self.remedy(BOOTSTRAPPED_ANEW, &all);
            return self.empty_all(&all).map(|()| true);
        };
        let kept = self.status(kept_at).expect("it runs");
        let is_excluded = |at: &usize| {
            let server = &self.servers[*at];
            let is_excluded = server.running.as_ref().is_some_and(|it| it.is_excluded);
            is_excluded || self.diverged.contains(&server.dir.incarnation)
        };
        let excluded: Vec<usize> = (0..OWN).filter(is_excluded).collect();
        let is_foreign = |at: &usize| {
            let Some(status) = self.status(*at).filter(|_| !excluded.contains(at)) else {
                return false;
            };
            let is_member = kept.members.list.iter().any(|one| one.id == status.id);
            // An initial member that has not seen the voter records yet has only the low half of
            // the number.
            let is_late = status.applied == 0
                && HistoryId(status.founding).has_same_list(HistoryId(kept.founding));
            let has_no_other = is_late || [0, kept.founding].contains(&status.founding);
            let differs = status.cluster != kept.cluster || !has_no_other;
            let has_other = self.servers[*at]
                .dir
                .history
                .is_some_and(|it| it != history);
            let dir = &self.servers[*at].dir;
            let voter_record = self.servers[kept_at].dir.members.member(status.id);
            let is_replaced =
                voter_record.is_some_and(|it| !it.incarnation.allows(dir.incarnation));
            let is_outdated = is_replaced && status.last > 0 && self.served[*at].is_none();
            let number = |at: usize| self.servers[at].running.as_ref().map(|it| it.history_id());
            let skips_other = self.has_skipped && status.last > 0 && number(*at) != number(kept_at);
            let is_refused_with = |words| {
                let mut serving = (0..OWN).filter(|it| self.served[*it] == Some(history));
                serving.any(|it| self.refuses(it, status.id, words))
            };
            // The logs show neither an interrupted reset, nor the outdated directory of a learner.
            let is_refused = self.served[*at].is_none()
                && status.last > 0
                && (is_refused_with("different groups") || is_refused_with("lost or outdated"));
            differs
                || is_refused
                || has_other
                || is_outdated
                || skips_other
                || !is_member && !self.wanted.contains(at)
        };
        let foreign: Vec<usize> = (0..OWN).filter(is_foreign).collect();
        let has_applied = self.remedy("remedy: directory of another group emptied", &foreign)
            | self.remedy("remedy: excluded directory emptied", &excluded);
        self.empty_all(&[foreign, excluded].concat())
            .map(|()| has_applied)
    }

    /// Whether a server shows a refusal of this peer with these words.
    fn refuses(&self, at: usize, peer: NodeId, words: &str) -> bool {
        let mut refusals = self.status(at).into_iter().flat_map(|it| it.refusals);
        refusals.any(|it| it.peer == peer && it.reason.contains(words))
    }

    fn leader(&self) -> Option<Status> {
        let mut statuses = (0..OWN).filter_map(|at| self.status(at));
        statuses.find(|status| status.role == Role::Leader)
    }

    /// Whether a server runs the directory of its voter record among these members.
    fn holds_voter_record(&self, at: usize, members: &Membership) -> bool {
        let server = &self.servers[at];
        let voter_record = members.member(server.id);
        server.is_on() && voter_record.is_some_and(|it| it.incarnation == server.dir.incarnation)
    }

    /// Whether it does so at another address than the recorded one.
    fn has_moved(&self, at: usize, members: &Membership) -> bool {
        let server = &self.servers[at];
        let voter_record = members.member(server.id);
        self.holds_voter_record(at, members)
            && voter_record.is_some_and(|it| it.address != server.address)
    }

    pub(super) fn reset_members(&mut self) -> Applied {
        let says = |at| {
            let problem = self.status(at).and_then(|status| status.list_problem);
            problem.is_some_and(|it| it.contains("--unsafe-reset-members"))
        };
        let Some((history, at)) = self.kept().filter(|_| self.leader().is_none()) else {
            return Ok(false);
        };
        // No node can know that a voter is permanently down, or has lost its directory at an
        // address that the node does not dial, or that its own members are of long ago.
        let is_down = |member: &storage::Member| {
            self.servers.get(member.id.0 as usize - 1).is_none_or(|it| {
                let line = self.servers[at].list.iter().find(|line| line.id == it.id);
                let is_elsewhere = it.address != member.address
                    || line.is_some_and(|line| line.addr != it.address);
                !it.is_on() || is_elsewhere && it.dir.history != Some(history)
            })
        };
        let mut members = self.servers[at].dir.members.members().iter();
        let is_untold = members.any(|one| (one.voter || one.outgoing) && is_down(one))
            || self.histories[history].is_rolled_back;
        if self.plan.follows && !is_untold && !(0..OWN).any(says) {
            return Ok(false);
        }
        self.reset_on(at, history)
    }

    /// Resets the members on a node with outdated ones. Its log names voters that have left long
    /// ago, so the node cannot know that they are lost.
    fn reset_outdated_members(&mut self) -> Applied {
        let Some((history, at)) = self.kept().filter(|_| self.leader().is_none()) else {
            return Ok(false);
        };
        if self.servers[at].dir.members.index < self.histories[history].members_index {
            self.reset_on(at, history)
        } else {
            Ok(false)
        }
    }

    /// Nobody can commit the moves if half of the voters or more have new addresses.
    fn reset_after_moves(&mut self) -> Applied {
        let Some((history, at)) = self.kept().filter(|_| self.leader().is_none()) else {
            return Ok(false);
        };
        let members = &self.servers[at].dir.members;
        let voters = members.members().iter().filter(|it| it.voter);
        // That log may have a move which is not committed.
        let both = [members, &self.histories[history].committed];
        let has_moved = |it: &&storage::Member| {
            both.iter()
                .any(|of| self.has_moved(it.id.0 as usize - 1, of))
        };
        if 2 * voters.clone().filter(has_moved).count() < voters.count() {
            return Ok(false);
        }
        self.remedy("remedy: half of the voters have moved", &[at]);
        self.reset_on(at, history)
    }

    pub(super) fn reset_on(&mut self, at: usize, history: usize) -> Applied {
        self.remedy("remedy: members reset", &[at]);
        self.histories[history].was_reset = true;
        let running = self.servers[at].running.as_mut().expect("it runs");
        running.runnable = ALL_TASKS;
        let pending = running.process.node.unsafe_reset_members();
        self.run_for(super::ELECTION_US)?;
        let answer = pending.map(|pending| pending.wait_timeout(Duration::ZERO));
        if matches!(answer, Ok(Ok(Err(ResetError::NotMember)))) {
            self.remedy("remedy: directory of a removed node emptied", &[at]);
            self.empty_all(&[at])?;
        }
        Ok(true)
    }

    /// A leader commits nothing if its log contradicts what its followers have committed.
    fn empty_stuck_leader(&mut self) -> Applied {
        let is_stuck =
            |it: usize| self.histories[it].is_rolled_back && !self.served.contains(&Some(it));
        let leaders =
            (0..OWN).filter(|at| self.status(*at).is_some_and(|it| it.role == Role::Leader));
        let stuck = Vec::from_iter(
            leaders.filter(|at| self.servers[*at].dir.history.is_some_and(is_stuck)),
        );
        let has_applied = self.remedy("remedy: stuck leader emptied", &stuck);
        self.empty_all(&stuck).map(|()| has_applied)
    }

    /// A member refuses a leader whose directory was replaced by entries that the majority has
    /// lost.
    fn empty_outsiders(&mut self) -> Applied {
        let is_served =
            |it: usize| self.histories[it].is_rolled_back && self.served.contains(&Some(it));
        let outsiders = self.wanted_if(|at, _| {
            self.served[at].is_none() && self.servers[at].dir.history.is_some_and(is_served)
        });
        let has_applied = self.remedy("remedy: outsider emptied after a rollback", &outsiders);
        self.empty_all(&outsiders).map(|()| has_applied)
    }

    fn rejoin(&mut self) -> Applied {
        let Some(leader) = self.leader().filter(|_| !self.plan.follows) else {
            return Ok(false);
        };
        let members = &self.servers[leader.id.0 as usize - 1].dir.members;
        let lost = self.wanted_if(|at, status| {
            let is_named = leader.members.list.iter().any(|one| one.id == status.id);
            is_named && self.served[at].is_none() && !self.has_moved(at, members)
        });
        let history = self.kept().map(|kept| kept.0);
        for &at in &lost {
            self.administer(history, &MemberChange::Remove(self.servers[at].id))?;
            self.empty_all(&[at])?;
            self.administer(history, &MemberChange::Add(self.servers[at].line()))?;
        }
        Ok(self.remedy("remedy: removed and added again", &lost))
    }

    fn set_members(&mut self) -> Applied {
        let list = self.wanted_list();
        let differs = self.wanted_if(|_, status| status.members.list != list);
        let Some(leader) = self.leader().filter(|_| !differs.is_empty()) else {
            return Ok(false);
        };
        self.remedy("remedy: members set", &[leader.id.0 as usize - 1]);
        let history = self.kept().map(|kept| kept.0);
        if !self.plan.follows && leader.members.index == 0 && leader.members.list == list {
            // An initial member was created with a wrong address. Any change puts the leader's
            // members into the log.
            return self.toggle_priority(history, leader.id).map(|()| true);
        }
        // A change is refused while a member has the address of a new node.
        let is_in_the_way =
            |one: &Member| list.iter().any(|it| it.addr == one.addr && it.id != one.id);
        if leader.members.list.iter().any(is_in_the_way) {
            let line_of = |one: &Member| list.iter().find(|it| it.id == one.id).cloned();
            let staying = leader.members.list.iter().filter_map(line_of).collect();
            self.administer(history, &MemberChange::Set(staying))?;
        }
        self.administer(history, &MemberChange::Set(list))
            .map(|_| true)
    }
}
