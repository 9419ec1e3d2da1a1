//! Migrates the directory of a group that c85b340 wrote, before its log opens.
//!
//! c85b340 stored no members. But its cluster's id was a hash of the list, so that id proves that
//! the start has the same list. With another one, nodes would record different initial members, or
//! count other majorities than those that acknowledged the log.

use storage::{Dir, Disk, MachineFormat, migration};

use crate::config::Config;
use crate::error::StartError;

/// Does nothing to any other directory.
pub(in crate::runtime) fn migrate(
    config: &Config,
    machine: MachineFormat,
    (cluster_id, disk): (u64, &impl Dir),
) -> Result<(), StartError> {
    let Some(old_cluster_id) = migration::old_cluster_id(disk) else {
        return Ok(());
    };
    let path = disk.path("");
    if !config.old_cluster_ids().contains(&old_cluster_id) {
        return Err(StartError::Config {
            option: "members",
            problem: format!(
                "{} was written by c85b340 with another list of members. This start would migrate it, and needs the same ids and \
                 addresses, all as voters, and a `cluster_id` of that time as the cluster's name `0x…`. Members can be changed \
                 afterwards (docs/upgrading.md)",
                path.display()
            ),
        });
    }
    tracing::info!(
        node = config.host.id.0,
        group = config.group.id,
        "migrating the directory of c85b340"
    );
    // c85b340 knew no services. A later version of the snapshots reads its own through
    // `StateMachine::migrate`.
    let machine = MachineFormat {
        kind: machine.kind,
        ..MachineFormat::default()
    };
    let initial_membership = config.group.initial_membership();
    // Not through the journal, and with the lock that a running c85b340 holds.
    migration::migrate(&Disk::new(path), cluster_id, &initial_membership, machine)?;
    Ok(())
}
