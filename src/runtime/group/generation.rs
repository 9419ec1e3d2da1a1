//! The generation with which a group opens (`Builder::generation`). It tells the group from deleted
//! ones with the same number.

use std::sync::Arc;

use storage::{Generation, HostDirectory};

use crate::error::StartError;
use crate::flow::links::handoff::peer_files::SetGeneration;
use crate::wire::presence::MAX_GENERATION;

/// Checks the `wanted` generation against the host's record, and records a new one. `bootstraps`:
/// without a directory, the group begins here.
pub(crate) fn begin(
    host: &HostDirectory,
    group: u32,
    wanted: Option<u16>,
    bootstraps: bool,
) -> Result<u16, StartError> {
    let recorded = host.generation(group)?;
    let generation = recorded.number;
    let wanted = wanted.unwrap_or(generation);
    let exists = host.group_path(group).exists();
    let refuse = |problem| {
        let option = "generation";
        Err(StartError::Config { option, problem })
    };
    if wanted > MAX_GENERATION {
        return refuse(format!("{wanted} is above the maximum, {MAX_GENERATION}"));
    }
    if wanted != generation && exists {
        return refuse(format!(
            "group {group} on this host is of generation {generation}, not {wanted}. Open it with that one; or, if the \
             group has a later generation elsewhere, delete it here (Host::delete_group)"
        ));
    }
    if !exists
        && recorded.was_deleted
        && (wanted < generation || wanted == generation && bootstraps)
    {
        return Err(StartError::GroupDeleted { group, generation });
    }
    if wanted < generation {
        return refuse(format!(
            "this host has had generation {generation} of group {group}, so it opens no generation {wanted}"
        ));
    }
    if wanted > generation {
        host.set_generation(group, Generation::new(wanted))?;
    }
    Ok(wanted)
}

/// Records a generation that an empty directory takes from its peers. It does not keep the host's
/// directory locked.
pub(crate) fn setter(host: &Arc<HostDirectory>, group: u32) -> SetGeneration {
    let host = Arc::downgrade(host);
    Arc::new(move |number| match host.upgrade() {
        Some(host) => host.set_generation(group, Generation::new(number)),
        None => Ok(()), // The host has ended, and the next start takes the generation again.
    })
}
