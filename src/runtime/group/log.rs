//! Opens the log of a group, and logs what its recovery has found.

use std::sync::Arc;

use ringbuf::Waker;
use storage::{Log, MachineFormat, Options, Recovered, SharedDisk};

use crate::config::Config;
use crate::config::host::Flush;
use crate::error::StartError;
use crate::event::members_of;
use crate::flow::links::context::replaces_lost_directory;
use crate::runtime::group::member_start::{self, HostCluster};
use crate::runtime::group::service;
use crate::util::clock::Clock;

/// Opens the group's log. `append` is woken at the end of each flush.
pub(in crate::runtime) fn open_log(
    config: &Config,
    machine: MachineFormat,
    cluster: HostCluster,
    disk: SharedDisk,
    append: Waker,
    clock: &Clock,
) -> Result<(Log<SharedDisk>, Recovered), StartError> {
    let mut options = Options::default();
    options.segment_bytes = config.group.segment_bytes;
    options.max_record_bytes = config.group.max_entry_bytes;
    options.machine = machine;
    options.created_us = clock.unix_us();
    let initial_membership = config.group.initial_membership();
    options.initial_membership =
        (!initial_membership.members().is_empty()).then_some(initial_membership);
    options.replaces = config.group.rejoin_with_empty_dir;
    options.sync = config.host.flush != Flush::Never;
    options.on_complete = Some(Arc::new(move || append.wake()));
    let (group, node) = (config.group.id, config.host.id);
    let open = |cluster| Log::open(disk.clone(), options.clone(), cluster, group, node);
    let (log, recovered) = member_start::open_log(config, cluster, open)?;
    service::check(config, machine, &recovered)?;
    report_recovery(config, &recovered);
    Ok((log, recovered))
}

/// The configuration with the members that the group has, whatever list the node was started with.
pub(in crate::runtime) fn with_stored_members(config: &Config, recovered: &Recovered) -> Config {
    let mut config = config.clone();
    let stored = recovered.memberships().last();
    config.group.members = stored.map_or(Vec::new(), |stored| members_of(stored).list);
    config
}

/// Logs what recovery has found and done.
fn report_recovery(config: &Config, recovered: &Recovered) {
    let (node, group) = (config.host.id.0, config.group.id);
    if replaces_lost_directory(recovered) {
        tracing::warn!(
            node,
            group,
            is_new = recovered.is_new,
            "directory replaces a lost one: this member takes no part before its group has taken it back"
        );
    } else if config.group.rejoin_with_empty_dir && recovered.excluded.is_some() {
        tracing::warn!(
            node,
            group,
            "rejoin_with_empty_dir (--rejoin) has no effect on an excluded directory: move that aside first"
        );
    } else if config.group.rejoin_with_empty_dir && recovered.last_index > 0 {
        tracing::warn!(
            node,
            group,
            "rejoin_with_empty_dir has no effect: this member has its directory; remove the setting (--rejoin)"
        );
    }
    for decision in &recovered.decisions {
        tracing::info!(node, group, "recovery: {decision}");
    }
    if let Some(loss) = &recovered.data_loss {
        for damage in &loss.damage {
            tracing::error!(
                node,
                group,
                "data lost, refetching it from the peers: {damage}"
            );
        }
        tracing::warn!(
            node,
            group,
            upto = (loss.upto < u64::MAX).then_some(loss.upto),
            vote_lost = loss.vote_lost,
            "recovery from data loss begins: this member does not campaign before it has refetched its log"
        );
    }
    tracing::info!(
        node,
        group,
        term = recovered.vote.term,
        first = recovered.first_index,
        last = recovered.last_index,
        "log opened"
    );
}
