//! The survey at the end of a command that changes members or transfers leaderships. It decides the
//! exit status, whatever has happened since the command's own steps.

use std::collections::{BTreeMap, BTreeSet};

use ringraft::Member;
use ringraft::admin::{AdminError, HostState, Hosts, MemberChange, Survey};

use super::census::{self, Census};
use super::newcomers::Newcomers;
use super::selection::{concerns, leader_with_committed_members};
use super::{Command, change_of, retry};

/// The state that a command wants.
pub(super) struct Wanted<'a> {
    command: &'a Command,
    before: &'a Census,
    /// The hosts that the command takes out of its groups.
    leaving: BTreeSet<u32>,
}

/// The groups that a command has changed, each with the leader that a transfer has chosen.
pub(super) type Changed = BTreeMap<u32, Option<u32>>;

impl<'a> Wanted<'a> {
    /// `None` for a command that changes neither members nor leaders.
    pub(super) fn of(command: &'a Command, before: &'a Census) -> Option<Self> {
        let leaving = match (change_of(command), command) {
            (Some((MemberChange::Remove(old) | MemberChange::Replace { old, .. }, _)), _) => {
                [old.0].into()
            }
            (Some((MemberChange::Set(list), _)), _) => {
                let known = before.members().into_keys();
                known
                    .filter(|id| list.iter().all(|it| it.id.0 != *id))
                    .collect()
            }
            (Some(_), _) | (_, Command::Transfer { .. } | Command::TakeBack) => BTreeSet::new(),
            _ => return None,
        };
        Some(Self {
            command,
            before,
            leaving,
        })
    }

    /// Makes all hosts known to each other, before a change can cut the last link between them.
    pub(super) fn prepare(
        &self,
        hosts: &mut Hosts,
        newcomers: &Newcomers,
    ) -> Result<(), AdminError> {
        let mut wider = None;
        let is_unseen = |new: &&Member| !self.before.survey.hosts.contains_key(&new.id.0);
        let unseen = Vec::from_iter(newcomers.members().iter().filter(is_unseen));
        if !unseen.is_empty() {
            unseen.iter().for_each(|new| hosts.include(&new.addr));
            wider = Some(Census::new(retry::all_groups(hosts)?));
        }
        let census = wider.as_ref().unwrap_or(self.before);
        let mut roster = census.roster(&self.leaving);
        for new in newcomers.members() {
            let node = new.id.0;
            roster.set_place(node, &new.addr, census.survey.zone(node));
        }
        let added = match change_of(self.command) {
            Some((MemberChange::Add(new) | MemberChange::Replace { new, .. }, _)) => vec![new],
            Some((MemberChange::Set(list), _)) => list,
            _ => Vec::new(),
        };
        // Only `rebalance-replicas --add` takes back a drain that is in progress.
        for node in added.iter().map(|it| it.id.0) {
            if roster.state(node) == Some(HostState::Removed) {
                roster.activate(node);
            }
        }
        census.store_or_warn(hosts, roster);
        Ok(())
    }

    /// Waits for a survey that shows the wanted state, and lets the hosts forget those that have
    /// left. `is_for_all`: also in the groups that the command has not seen at its start.
    pub(super) fn confirm(
        &self,
        hosts: &mut Hosts,
        changed: &Changed,
        is_for_all: bool,
    ) -> Result<(), AdminError> {
        let census = retry::survey_until(hosts, |survey| {
            let census = Census::new(survey);
            let mut groups = changed.clone();
            if is_for_all {
                retry::check_opened(&census.survey)?;
                census.check(&self.leaving)?;
                for (group, part) in &census.groups {
                    if concerns(self.command, *group, part) {
                        groups.entry(*group).or_default();
                    }
                }
            }
            let unseen = Survey::default();
            for (group, leader) in groups {
                self.check(group, census.groups.get(&group).unwrap_or(&unseen), leader)?;
            }
            Ok(census)
        })?;
        let mut roster = census.roster(&self.leaving);
        // A repeated command has to know the hosts that have left, also where none was listed.
        let members = census.members();
        for (node, addr) in self.before.members() {
            let has_left = self.leaving.contains(&node) && !members.contains_key(&node);
            if has_left && roster.state(node).is_none() {
                roster.set_place(node, addr, None);
                roster.advance(node, HostState::Removed);
            }
        }
        census.forget(&mut roster, &self.leaving);
        if let Command::Set { members, .. } = self.command {
            let voters = members.iter().filter(|it| it.votes).count();
            changed
                .keys()
                .for_each(|group| roster.set_wanted_voters(*group, voters));
        }
        census.store_or_warn(hosts, roster);
        Ok(())
    }

    fn check(&self, group: u32, survey: &Survey, chosen: Option<u32>) -> Result<(), AdminError> {
        let (Some((leader, _)), committed) = (
            survey.leader(group),
            leader_with_committed_members(survey, group),
        ) else {
            return Err(AdminError::TimedOut(format!(
                "group {group} has no leader at the end"
            )));
        };
        if let Command::Transfer { id } = self.command {
            return match id.or(chosen) {
                Some(node) if node != leader => Err(AdminError::Refused(format!(
                    "group {group} is led by node {leader} at the end, not by node {node}; repeat the command"
                ))),
                _ => Ok(()),
            };
        }
        let Some(report) = committed else {
            return Err(AdminError::TimedOut(format!(
                "group {group} is changing its members at the end"
            )));
        };
        let Some((change, _)) = change_of(self.command) else {
            return Ok(());
        };
        let list = Vec::from_iter(report.members.list.iter().map(Member::from));
        let voters = self.voters_named(group, &change);
        let votes = |node: &u32| list.iter().any(|it| it.id.0 == *node && it.votes);
        if change.next_step(&list, true) != Ok(None) || !voters.iter().all(votes) {
            return Err(AdminError::Refused(format!(
                "group {group} has other members at the end: they were changed meanwhile; see `members`"
            )));
        }
        // Other programs get their replicas by themselves, and `wait --member` is their check.
        let is_ready = |node: &u32| survey.hosts.get(node).is_some_and(|it| it.accepts_replicas);
        match voters
            .into_iter()
            .filter(is_ready)
            .find(|node| census::lacks_replica(survey, group, *node))
        {
            Some(node) => Err(AdminError::Refused(format!(
                "group {group} has node {node} as a voter without a replica; `rebalance-replicas` refills it"
            ))),
            None => Ok(()),
        }
    }

    /// The nodes that the change makes or keeps voters.
    fn voters_named(&self, group: u32, change: &MemberChange) -> Vec<u32> {
        let voted = |node: u32| {
            let before = self.before.groups.get(&group);
            before.is_some_and(|part| {
                census::members(part, group)
                    .iter()
                    .any(|it| it.id == node && it.votes)
            })
        };
        match change {
            MemberChange::Add(new) if new.votes => vec![new.id.0],
            MemberChange::Replace { old, new } if voted(old.0) || voted(new.id.0) => vec![new.id.0],
            MemberChange::Promote(node) => vec![node.0],
            MemberChange::Set(list) => list
                .iter()
                .filter(|it| it.votes)
                .map(|it| it.id.0)
                .collect(),
            _ => Vec::new(),
        }
    }
}
