//! Raises the version of the commands (`StateMachine::newest_version`): a leader appends the lowest
//! version that the members have announced, unless that version is already effective.
//!
//! An announcement counts only while its connection lasts: a member that is away may return with an
//! earlier program.
//!
//! These rules only keep members from being stopped. The states stay equal without the rules,
//! because each node checks the entry itself (`apply/state.rs`). An entry that raises nothing is
//! ignored, so a new leader need not wait until it has applied its log.

use storage::{Member, Membership};

use crate::entry::KIND_VERSION;
use crate::error::ChangeError;
use crate::flow::consensus::Engine;
use crate::types::NodeId;

#[derive(Debug, Default)]
pub(super) struct LeaderVersions {
    /// The version that all members have announced.
    common: u16,
    /// The highest version that the log is known to have.
    in_log: u16,
}

impl Engine {
    /// Compares the announcements, after the role, the members or their connections have changed.
    pub(super) fn follow_versions(&mut self) {
        let own = &self.shared.apply.versions;
        if !self.core.is_leader() {
            self.shared.consensus.set_lacking(&self.writer, None);
            return;
        }
        let members = self.membership();
        let announced = members.members().iter().filter_map(|member| {
            // A member that has never run is in no quorum, so the group loses nothing if that
            // member stops.
            let is_awaited = !self.shared.network.levels.has_never_run(&members, member);
            let assumed = is_awaited.then_some(0);
            Some((self.announced_version(member.id).or(assumed)?, member.id))
        });
        // A leader that has removed itself is not among the members.
        let announced = announced.chain([(own.announced, self.life_cycle.own().id)]);
        let (common, member) = announced.clone().min().expect("this node is among them");
        let newest = announced
            .map(|(version, _)| version)
            .fold(own.newest, u16::max);
        let lacking = (common < newest).then_some((member, newest));
        self.shared.consensus.set_lacking(&self.writer, lacking);
        let in_log = self.version_in_log();
        if let Some(leader) = &mut self.leader {
            leader.versions = LeaderVersions { common, in_log };
        }
    }

    /// Whether this leader has to append a version, and can do so now.
    #[inline]
    pub(super) fn can_raise_version(&mut self) -> bool {
        (self.leader.as_ref()).is_some_and(|it| it.versions.in_log < it.versions.common)
            && self.keeps_leading()
            && !self.life_cycle.flags().is_tentative
            && !self.defers_proposals()
            && self.senders.has_bulk_capacity()
    }

    #[cold]
    pub(super) fn raise_version(&mut self, now_us: u64) {
        let versions = &mut self.leader.as_mut().expect("this node leads").versions;
        let version = versions.common;
        versions.in_log = version;
        if self.core.is_quiescent() {
            self.wake(now_us);
        }
        self.append_entry(now_us, KIND_VERSION, &version.to_le_bytes());
    }

    /// Refuses a new member or voter that is known to lack the version in the log, and so would
    /// stop.
    pub(super) fn check_versions(&self, target: &Membership) -> Result<(), ChangeError> {
        let (before, version) = (self.membership(), self.version_in_log());
        let is_refused = |member: &&Member| {
            let known = before.member(member.id);
            let gains_role = known.is_none_or(|known| member.voter && !known.voter);
            gains_role
                && self
                    .announced_version(member.id)
                    .is_some_and(|it| it < version)
        };
        let Some(refused) = target.members().iter().find(is_refused) else {
            return Ok(());
        };
        let node = refused.id;
        Err(ChangeError::TooOld { node, version })
    }

    fn version_in_log(&self) -> u16 {
        let in_log = self.leader.as_ref().map_or(0, |it| it.versions.in_log);
        in_log.max(self.shared.apply.versions.effective())
    }

    /// `None`: the node is not connected.
    fn announced_version(&self, id: NodeId) -> Option<u16> {
        if id == self.life_cycle.own().id {
            return Some(self.shared.apply.versions.announced);
        }
        let is_connected = self.met.is_up(id);
        is_connected.then(|| self.shared.network.levels.command_version_of(id))
    }
}
