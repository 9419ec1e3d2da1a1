//! Checks the limit of open files before a group opens. A new group would otherwise keep the
//! descriptors that all logs have in reserve.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use crate::error::StartError;
use crate::types::NodeId;

/// The descriptors of a group while it opens.
const TO_OPEN: u64 = 4;
/// The descriptors that no new group takes: for peers that reconnect, and for the admin tool.
const KEPT_FREE: u64 = 8;
/// The descriptors of an idle group.
const WHEN_IDLE: u64 = 2;
/// The descriptors that a busy group has beyond those of an idle one: its next segment, and the
/// previous one until the journal has written it back.
const WHEN_BUSY: u64 = 2;

#[derive(Default)]
pub(super) struct OpenFiles {
    state: Mutex<State>,
    released: Condvar,
}

#[derive(Default)]
struct State {
    /// The number of [`Permit`]s.
    opening: u64,
    has_warned: bool,
}

/// Held while a group opens.
pub(super) struct Permit<'a>(&'a OpenFiles);

impl OpenFiles {
    /// Refuses a group for which too few descriptors are left. Close to the limit, groups open one
    /// at a time. Warns once as soon as descriptors would run out if all groups were busy.
    /// `count` returns the number of all groups, and of those that are not open yet.
    pub(super) fn admit(
        &self,
        node: NodeId,
        group: u32,
        count: impl Fn() -> (usize, usize),
    ) -> Result<Permit<'_>, StartError> {
        let limit = storage::descriptor_limit().unwrap_or(u64::MAX);
        let mut least = 0;
        let waited = self.released.wait_while(self.state(), |state| {
            least = storage::descriptors_in_use().unwrap_or(0) + TO_OPEN + KEPT_FREE;
            state.opening > 0 && limit < least + TO_OPEN * state.opening
        });
        let mut state = waited.unwrap_or_else(PoisonError::into_inner);
        let (groups, unopened) = count();
        let needed = least + WHEN_BUSY * groups as u64 + WHEN_IDLE * unopened as u64;
        if limit < least {
            let problem = format!(
                "the process may have {limit} and has nearly all, so group {group} cannot open: with {groups} busy groups this \
                 host needs {needed}; raise the limit (ulimit -n, LimitNOFILE=) to that and 4 for each further group"
            );
            let option = "open files";
            return Err(StartError::Config { option, problem });
        }
        if limit < needed && !std::mem::replace(&mut state.has_warned, true) {
            tracing::warn!(
                node = node.0,
                limit,
                needed,
                groups,
                "limit of open files too low: this host may run out when all its groups are busy, and each further one needs 4; \
                 raise it (ulimit -n, LimitNOFILE=)"
            );
        }
        state.opening += 1;
        Ok(Permit(self))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.state().opening -= 1;
        self.0.released.notify_all();
    }
}
