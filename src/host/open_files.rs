//! Checks the limit of open files before a group opens. A new group has to leave enough for all
//! groups to be busy. A stored group opens as long as it keeps none of the descriptors that all
//! logs have in reserve: at worst, the groups then wait for each other's descriptors.

use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use storage::lock::{Condvar, Mutex};

use crate::error::StartError;

/// The descriptors of a group while it opens.
const TO_OPEN: u64 = 4;
/// The descriptors that no new group takes: for peers that reconnect, and for the admin tool.
const KEPT_FREE: u64 = 8;
/// The descriptors of an idle group.
const WHEN_IDLE: u64 = 2;
/// The descriptors that a busy group has beyond those of an idle one: its next segment, and the
/// previous one until the journal has written it back.
const WHEN_BUSY: u64 = 2;
/// The descriptors of a small host without groups: the reserve, the journal, ports and peers.
const OF_HOST: u64 = 64;
/// An opening holds up others for this long at most. By then it has the descriptors that it needs,
/// or it hangs.
const MAX_WAIT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct OpenFiles {
    state: Mutex<State>,
    released: Condvar,
}

#[derive(Default)]
struct State {
    /// When each [`Permit`] ceases to hold up others, in order.
    permits: Vec<Instant>,
}

/// Held while a group opens.
pub(super) struct Permit<'a> {
    files: &'a OpenFiles,
    expires: Instant,
}

/// Refuses a new group if the limit is too low for so many busy `groups`, the new one included.
pub(super) fn check_new_group(group: u32, groups: usize) -> Result<(), StartError> {
    let limit = storage::raise_descriptor_limit().unwrap_or(u64::MAX);
    let needed = needed_when_busy(groups);
    if limit < needed {
        return Err(refusal(group, limit, groups, needed));
    }
    Ok(())
}

fn needed_when_busy(groups: usize) -> u64 {
    OF_HOST + (WHEN_IDLE + WHEN_BUSY) * groups as u64
}

fn refusal(group: u32, limit: u64, groups: usize, needed: u64) -> StartError {
    let problem = format!(
        "the process may have {limit}, so group {group} cannot open: when all its groups ({groups} so far) are busy, \
         this host needs {needed}; raise the hard limit (ulimit -Hn, LimitNOFILE=) to that and 4 for each further group"
    );
    let option = "open files";
    StartError::Config { option, problem }
}

impl OpenFiles {
    /// Refuses a group for which too few descriptors are left. Close to the limit, groups open one
    /// at a time. `count` returns the number of all groups, and of those that are not open yet.
    pub(super) fn admit(
        &self,
        group: u32,
        count: impl Fn() -> (usize, usize),
    ) -> Result<Permit<'_>, StartError> {
        let limit = storage::raise_descriptor_limit().unwrap_or(u64::MAX);
        let least = || {
            let count = || storage::descriptors_in_use().unwrap_or(0) + TO_OPEN + KEPT_FREE;
            let least = count();
            if least <= limit {
                return least;
            }
            storage::revoke_descriptors_of_threads();
            count()
        };
        let (mut state, least) = self.wait_for_turn(limit, least);
        if limit < least {
            let (groups, unopened) = count();
            let needed = least + WHEN_BUSY * groups as u64 + WHEN_IDLE * unopened as u64;
            let needed = needed.max(needed_when_busy(groups));
            return Err(refusal(group, limit, groups, needed));
        }
        Ok(self.permit(&mut state, MAX_WAIT))
    }

    /// Waits while the groups that are being opened may take the descriptors that one more needs.
    /// Returns the last value of `least`, which is the limit at which a group can open alone.
    fn wait_for_turn(&self, limit: u64, least: impl Fn() -> u64) -> (MutexGuard<'_, State>, u64) {
        let mut state = self.state();
        loop {
            let (now, least) = (Instant::now(), least());
            let recent = &state.permits[state.permits.partition_point(|it| *it <= now)..];
            if recent.is_empty() || least + TO_OPEN * recent.len() as u64 <= limit {
                return (state, least);
            }
            let timeout = recent[0] - now;
            state = self.released.wait_timeout(state, timeout).0;
        }
    }

    fn permit(&self, state: &mut State, max_wait: Duration) -> Permit<'_> {
        let expires = Instant::now() + max_wait;
        state.permits.push(expires);
        Permit {
            files: self,
            expires,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let permits = &mut self.files.state().permits;
        permits.remove(permits.partition_point(|it| *it < self.expires));
        self.files.released.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_the_limit_a_hung_opening_holds_up_others_only_for_a_time() {
        let files = OpenFiles::default();
        let hung = files.permit(&mut files.state(), Duration::from_millis(20));
        drop(files.wait_for_turn(100, || 100));
        assert!(hung.expires <= Instant::now());

        let opening = files.permit(&mut files.state(), Duration::from_secs(3600));
        drop(files.wait_for_turn(100 + TO_OPEN, || 100));
        let (look, looked) = std::sync::mpsc::channel();
        // It is called under the lock, so the permit ends only once that thread waits.
        let least = || look.send(()).map_or(0, |()| 100);
        std::thread::scope(|scope| {
            scope.spawn(|| drop(files.wait_for_turn(100, least)));
            looked.recv().expect("the thread looks");
            drop(opening);
        });
        assert_eq!(files.state().permits, [hung.expires]);
    }
}
