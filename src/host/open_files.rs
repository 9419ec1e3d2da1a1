//! Checks the limit of open files before a group opens. A new group would otherwise keep the
//! descriptors that all logs have in reserve.

use std::sync::atomic::Ordering;

use crate::error::StartError;
use crate::host::Inner;

/// The descriptors of a group while it opens.
const TO_OPEN: u64 = 4;
/// The descriptors that no new group takes: for peers that reconnect, and for the admin tool.
const KEPT_FREE: u64 = 8;
/// The descriptors that a busy group has beyond those of an idle one: its next segment, and the
/// previous one until the journal has written it back.
const WHEN_BUSY: u64 = 2;

impl Inner {
    /// Refuses a reserved group for which too few descriptors are left. Warns once as soon as they
    /// would run out if all groups were busy.
    pub(super) fn check_open_files(&self, group: u32) -> Result<(), StartError> {
        let (Some(limit), Some(used)) =
            (storage::descriptor_limit(), storage::descriptors_in_use())
        else {
            return Ok(());
        };
        let opening = self.nodes.opening().len() as u64;
        let groups = self.groups().by_id.len() as u64;
        let least = used + TO_OPEN * opening + KEPT_FREE;
        let needed = least + WHEN_BUSY * groups;
        if limit < least {
            let problem = format!(
                "the process may have {limit} and has {used}, so group {group} cannot open: with {groups} busy groups this host \
                 needs {needed}; raise the limit (ulimit -n, LimitNOFILE=), or close a group"
            );
            let option = "open files";
            return Err(StartError::Config { option, problem });
        }
        if limit < needed && !self.has_warned_of_open_files.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                node = self.config.id.0,
                limit,
                needed,
                groups,
                "limit of open files too low: this host may run out when all its groups are busy, and each further one needs 4; \
                 raise it (ulimit -n, LimitNOFILE=)"
            );
        }
        Ok(())
    }
}
