//! Interprets the list of members at a start: whether an empty directory bootstraps a group with
//! it, and what it asks of a group that exists (`life_cycle`).

use std::net::ToSocketAddrs;
use std::sync::Arc;

use storage::{
    Author, Dir, HistoryId, Log, Member, Membership, Recovered, StartList, StorageError,
};

use crate::config::Config;
use crate::entry::{Content, content_of};
use crate::flow::links::context::{MemberStart, known_memberships};
use crate::life_cycle::advice;
use crate::life_cycle::desired::{DesiredMembers, is_as_listed};
use crate::life_cycle::rules::History;
use crate::wire::member_status::{MemberStatus, address_number};

/// The bytes of the log that are searched for a client's command at a time.
const SCAN_BYTES: u64 = 64 << 10;

/// The facts that a group has to know of its host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostCluster {
    pub(crate) id: u64,
    /// The directory of the host records a name of the cluster.
    pub(crate) is_named: bool,
    /// The group is the only one of the host.
    pub(crate) is_own: bool,
}

/// Opens a log by `open`, which gets the id of the cluster. A directory that has never had an entry
/// is not bound by the list with which it was created, which may have had a typing error: with
/// another list it bootstraps the group of that one.
pub(crate) fn open_log<D: Dir>(
    config: &Config,
    cluster: HostCluster,
    mut open: impl FnMut(u64) -> Result<(Log<D>, Recovered), StorageError>,
) -> Result<(Log<D>, Recovered), StorageError> {
    let (log, recovered) = open(cluster.id)?;
    let (files, mut peers) = (log.life_cycle_files(), log.known_peers());
    let is_empty = recovered.last_index == 0 && recovered.excluded.is_none();
    if recovered.is_new || !is_empty || peers.history().is_some() || config.group.members.is_empty()
    {
        return Ok((log, recovered));
    }
    let initial_membership = config.group.initial_membership();
    let has_other_list = match (
        &recovered.initial_membership,
        files.creation()?.gave_up_with,
    ) {
        (_, Some(list)) => list != list_number(&initial_membership),
        (Some(own), None) => {
            config.group.follow_list && recovered.data_loss.is_none() && *own != initial_membership
        }
        (None, None) => false,
    };
    if !has_other_list {
        return Ok((log, recovered));
    }
    let cluster_id = if cluster.is_named {
        cluster.id
    } else {
        config.unnamed_cluster_id()
    };
    peers.reset(HistoryId::NONE)?;
    files.bootstrap_anew(cluster_id, initial_membership)?;
    drop((log, files, peers));
    open(cluster_id)
}

/// A node takes a snapshot only when its history is no longer tentative, and a snapshot does not
/// show what it replaces.
fn content<D: Dir>(log: &Log<D>, recovered: &Recovered, housekeeping: &[Vec<u8>]) -> Content {
    if recovered.snapshot.is_some() {
        return Content::ClientCommand;
    }
    let (reader, mut most) = (log.reader(), Content::Raft);
    let mut index = 1;
    while index <= recovered.last_index && most < Content::ClientCommand {
        let Some(slice) = reader.slice(index, recovered.last_index, SCAN_BYTES) else {
            return Content::ClientCommand;
        };
        most = most.max(content_of(slice.as_ref(), housekeeping));
        index = slice.records().last().map_or(index, |it| it.last()) + 1;
    }
    most
}

/// The log of a node that has joined may begin with members from before a reset, so what it has
/// recorded counts first.
fn history_of<D: Dir>(log: &Log<D>, recovered: &Recovered, has_commands: bool) -> History {
    let (recorded, members) = (log.known_peers().history(), recovered.memberships().last());
    match members.filter(|_| recorded.is_none()) {
        None => History {
            id: recorded,
            is_tentative: false,
        },
        Some(members) => {
            let has_initial_members =
                members.index == 0 || members.author() == Some(Author::InitialMembers);
            let is_initial_member = recovered.initial_membership.is_some();
            History {
                id: members.history,
                is_tentative: is_initial_member && has_initial_members && !has_commands,
            }
        }
    }
}

fn list_number(list: &Membership) -> u32 {
    crc32c::crc32c(&list.encode())
}

impl MemberStart {
    /// `config`: with the list as it was given.
    pub(crate) fn read<D: Dir>(
        config: &Config,
        cluster: HostCluster,
        log: &Log<D>,
        recovered: &Recovered,
        housekeeping: Vec<Vec<u8>>,
    ) -> Result<Self, StorageError> {
        let files = log.life_cycle_files();
        let creation = files.creation()?;
        let created_us = creation.created_us;
        let list = config.group.initial_membership();
        let follows = config.group.follow_list && !list.members().is_empty();
        let non_joint = recovered.memberships().filter(|one| !one.joint);
        let members = non_joint.last().cloned().unwrap_or_default();
        let mut desired = None;
        if follows {
            let last = files.start_list().unwrap_or_else(|error| {
                let (node, group) = (config.host.id.0, config.group.id);
                tracing::warn!(
                    node,
                    group,
                    "last list of members unknown, so this one counts as unchanged: {error}"
                );
                None
            });
            // A directory whose members were never changed shows the list with which it was created
            // or restored.
            let has_created =
                created_us != 0 && members.index == 0 && !members.members().is_empty();
            let is_saved = last.is_some();
            let last = last.or_else(|| has_created.then(|| as_last_list(&members)));
            let mut started =
                DesiredMembers::at_start(Arc::new(as_list(&list)), last, Arc::new(members.clone()));
            if !is_saved {
                started.mark_unsaved();
            }
            desired = Some(started);
        }
        if !desired.as_ref().is_some_and(DesiredMembers::is_pending) {
            warn_if_ignored(config, follows, &list, &members);
        }
        let exclusion_cause = recovered.excluded.map(|_| files.exclusion_cause());
        // The operator's consent holds until a leader has named the directory.
        let loss = recovered.data_loss.as_ref();
        let has_consent = creation.replaces || loss.is_some_and(|loss| loss.replaces);
        let rejoins =
            config.group.rejoin_with_empty_dir || has_consent && recovered.last_index == 0;
        let content = content(log, recovered, &housekeeping);
        let has_commands = content > Content::Raft;
        let member_status = MemberStatus {
            incarnation: recovered.identity.incarnation,
            history: history_of(log, recovered, has_commands),
            is_written: content == Content::ClientCommand,
            is_named: cluster.is_named,
            replaces: config.group.follow_list || rejoins,
            replaces_anywhere: rejoins,
            own_address: address_number(&config.host.addr),
            address: config.host.addr.clone(),
            list: desired.as_ref().map(|desired| desired.list().clone()),
            ..MemberStatus::default()
        };
        Ok(Self {
            memberships: known_memberships(recovered),
            member_status,
            has_commands,
            housekeeping,
            alias: 0,
            list_number: list_number(&list),
            list,
            has_own_host: cluster.is_own,
            set_generation: None,
            desired,
            exclusion_cause: exclusion_cause.unwrap_or_default(),
        })
    }
}

/// The checksum of the node's address in its log, if that is another name of its present address;
/// otherwise 0. Asks the resolver if they differ.
pub(crate) fn alias(config: &Config, recovered: &Recovered) -> u32 {
    let (members, own) = (recovered.memberships().last(), &config.host.addr);
    let voter_record = members.and_then(|it| it.member(config.host.id));
    let resolve = |address: &str| Vec::from_iter(address.to_socket_addrs().into_iter().flatten());
    let is_alias = |voter_record: &&Member| {
        voter_record.has_confirmed_address() && voter_record.address != *own && {
            let present = resolve(own);
            resolve(&voter_record.address)
                .iter()
                .any(|it| present.contains(it))
        }
    };
    voter_record
        .filter(is_alias)
        .map_or(0, |it| address_number(&it.address))
}

/// Only the lines, so that the lists of all nodes compare equal.
fn as_list(members: &Membership) -> Membership {
    let mut list = members.clone();
    list.history = HistoryId::NONE;
    list
}

fn as_last_list(initial_members: &Membership) -> StartList {
    let mut last = StartList::default();
    (last.list, last.members) = (as_list(initial_members), initial_members.clone());
    last
}

/// Says what to do about a list that differs from the members, and changes none of them.
fn warn_if_ignored(config: &Config, follows: bool, list: &Membership, members: &Membership) {
    if list.members().is_empty() || members.members().is_empty() || is_as_listed(members, list) {
        return;
    }
    let (node, group) = (config.host.id.0, config.group.id);
    let set = set_command(&config.host.addr, list.members());
    tracing::warn!(node, group, members = %members, "list of members ignored: {}", advice::list_ignored(follows, &set));
}

/// The command that makes these lines the members of the node at `address`.
fn set_command(address: &str, lines: &[Member]) -> String {
    let mut command = format!("ringraft admin --peers {address} set");
    for line in lines {
        let role = if line.voter { "" } else { ",learner" };
        command += &format!(" {}={}{role}", line.id, line.address);
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::NodeId;

    #[test]
    fn the_advised_command_gives_a_learner_no_vote() {
        let learner = Member {
            voter: false,
            learner: true,
            ..Member::voter(NodeId(2), "b:2")
        };
        assert_eq!(
            set_command("a:1", &[Member::voter(NodeId(1), "a:1"), learner]),
            "ringraft admin --peers a:1 set 1=a:1 2=b:2,learner"
        );
    }
}
