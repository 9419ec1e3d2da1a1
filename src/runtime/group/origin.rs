//! What a start makes of its list of members: whether an empty directory founds a group with it, and what it asks of a group that
//! exists (`flow/life_cycle`).

use std::sync::Arc;

use storage::{Dir, ExclusionCause, Founders, Log, Membership, Recovered, StartList, StorageError};

use crate::config::Config;
use crate::config::group::founding_number;
use crate::config::start::StartOptions;
use crate::flow::life_cycle::wish::{Wish, is_as_listed};
use crate::flow::network::standings::Setup;
use crate::wire::standing::{Standing, address_number};

/// The node's place in the life cycle of its group, as the stages begin with it.
pub(crate) struct Beginning {
    pub(crate) setup: Setup,
    /// The members follow the list, or the node asks for the place of its lost directory.
    pub(crate) asks: bool,
    /// [`StartOptions::found_with_all`]
    pub(crate) founds_with_all: bool,
    /// [`StartOptions::catch_up_bytes`]
    pub(crate) catch_up_bytes: u64,
    /// [`StartOptions::generation`]
    pub(crate) generation: u16,
    pub(crate) wish: Option<Wish>,
    pub(crate) exclusion_cause: ExclusionCause,
}

/// What a group has to know of its host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostCluster {
    pub(crate) id: u64,
    /// The directory of the host records a name of the cluster.
    pub(crate) is_named: bool,
    /// The group is the only one of the host.
    pub(crate) is_own: bool,
}

/// Opens a log by `open`, which gets the id of the cluster. A directory that has never had an entry is not bound by the list with which
/// it was created, which may have had a typing error: with another list it founds the group of that one.
pub(crate) fn open_log<D: Dir>(
    config: &Config,
    options: &StartOptions,
    cluster: HostCluster,
    mut open: impl FnMut(u64) -> Result<(Log<D>, Recovered), StorageError>,
) -> Result<(Log<D>, Recovered), StorageError> {
    let (log, recovered) = open(cluster.id)?;
    let (files, mut peers) = (log.origin_files(), log.known_peers());
    let is_empty = recovered.last_index == 0 && recovered.excluded.is_none();
    if recovered.is_new || !is_empty || peers.founding() != 0 || config.group.members.is_empty() {
        return Ok((log, recovered));
    }
    let founding = config.group.founding_membership();
    let has_other_list = match (&recovered.founding, files.origin()?.gave_up_with) {
        (_, Some(list)) => list != list_number(&founding),
        (Some(own), None) => {
            options.follow_list && recovered.data_loss.is_none() && *own != founding
        }
        (None, None) => false,
    };
    if !has_other_list {
        return Ok((log, recovered));
    }
    let cluster_id = match cluster.is_named {
        true => cluster.id,
        false => config.unnamed_cluster_id(),
    };
    peers.reset(0)?;
    files.found_anew(cluster_id, founding)?;
    drop((log, files, peers));
    open(cluster_id)
}

fn founders_in(founded: &Membership) -> Founders {
    let place = |one: &storage::Member| (one.id as u32, address_number(&one.address));
    let ids = founded.members().iter().map(|one| one.id);
    Founders {
        founding: founded.founding,
        is_restored: founded.founding != founding_number(ids),
        places: founded.members().iter().map(place).collect(),
    }
}

fn list_number(list: &Membership) -> u32 {
    crc32c::crc32c(&list.encode())
}

impl Beginning {
    /// `config`: with the list as it was given.
    pub(crate) fn read<D: Dir>(
        (config, options): (&Config, &StartOptions),
        cluster: HostCluster,
        log: &Log<D>,
        recovered: &Recovered,
    ) -> Result<Self, StorageError> {
        let files = log.origin_files();
        let created_us = files.origin()?.created_us;
        let list = config.group.founding_membership();
        let follows = options.follow_list && !list.members().is_empty();
        let settled = recovered.memberships().filter(|one| !one.joint);
        let members = settled.last().cloned().unwrap_or_default();
        let mut wish = None;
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
            // A directory whose members were never changed shows the list with which it was created or restored.
            let has_created =
                created_us != 0 && members.index == 0 && !members.members().is_empty();
            let last = last.or_else(|| has_created.then(|| as_last_list(&members)));
            let started = Wish::at_start(Arc::new(as_list(&list)), last, Arc::new(members.clone()));
            wish = Some(started);
        }
        if !wish.as_ref().is_some_and(Wish::is_pending) {
            warn_if_ignored(config, follows, &list, &members);
        }
        let exclusion_cause = recovered.excluded.map(|_| files.exclusion_cause());
        let rejoins = config.group.rejoin_with_empty_dir;
        let standing = Standing {
            incarnation: recovered.identity.incarnation,
            created_us,
            is_founded_over: exclusion_cause == Some(ExclusionCause::FoundedOver),
            is_named: cluster.is_named,
            replaces: options.follow_list || rejoins,
            replaces_anywhere: rejoins,
            own_address: address_number(&config.host.addr),
            address: config.host.addr.clone(),
            list: wish.as_ref().map(|wish| wish.list().clone()),
            ..Standing::default()
        };
        let founders = recovered.founding.as_ref().map(founders_in);
        let founders = founders.or_else(|| files.founders());
        Ok(Self {
            asks: standing.replaces,
            founds_with_all: options.found_with_all,
            catch_up_bytes: options
                .catch_up_bytes
                .unwrap_or(StartOptions::CATCH_UP_BYTES),
            generation: options.generation.unwrap_or(0),
            setup: Setup {
                standing,
                list_number: list_number(&list),
                list,
                founders: founders.unwrap_or_default(),
                has_own_host: cluster.is_own,
            },
            wish,
            exclusion_cause: exclusion_cause.unwrap_or_default(),
        })
    }
}

/// Only the lines, so that the lists of all nodes compare equal.
fn as_list(members: &Membership) -> Membership {
    let mut list = members.clone();
    list.founding = 0;
    list
}

fn as_last_list(founders: &Membership) -> StartList {
    let mut last = StartList::default();
    (last.list, last.members) = (as_list(founders), founders.clone());
    last
}

/// Says what to do about a list that differs from the members, and changes none of them.
fn warn_if_ignored(config: &Config, follows: bool, list: &Membership, members: &Membership) {
    if list.members().is_empty() || members.members().is_empty() || is_as_listed(members, list) {
        return;
    }
    let (node, group) = (config.host.id.0, config.group.id);
    let lines = list.members().iter();
    let lines = lines.map(|line| format!("{}={}", line.id, line.address));
    let (why, remedy) = match follows {
        true => (
            ", and only a list that has changed since the last start of this version asks for a change",
            "restart a majority of the nodes with the members as their list, and then with this one; or run",
        ),
        false => ("", "run"),
    };
    tracing::warn!(
        node,
        group,
        members = %members,
        "list of members ignored: the group has others{why}. Correct the list. If it is right, {remedy} `ringraft admin --peers {} set {}`",
        config.host.addr,
        lines.collect::<Vec<_>>().join(" ")
    );
}
