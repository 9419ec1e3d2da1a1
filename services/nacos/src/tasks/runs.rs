//! One lease covers all connections of a server's run, so idle connections add nothing to the log. When a run is no longer reported,
//! the leader releases its connections. Clients that are alive hold their instances on another server before that.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::store::naming::holds::Run;
use crate::store::naming::state::{Change, State};

/// How long the instances of a lost connection wait for their client. Python's client registers again only every 30 s.
pub(super) const GRACE: Duration = Duration::from_secs(35);

/// When the leader has last heard of each run that holds something. A new leader begins with none, and so grants each its full time.
#[derive(Debug, Default)]
pub(super) struct Runs(HashMap<Run, Instant>);

impl Runs {
    /// Renews the leases of the `reported` runs, and returns the expiries of the silent ones.
    pub(super) fn check(&mut self, state: &State, reported: &[Run], now: Instant) -> Vec<Change> {
        let heard = |run: &Run| self.0.get(run).filter(|_| !reported.contains(run)).copied();
        let runs = state.holds.runs.keys();
        self.0 = runs.map(|run| (*run, heard(run).unwrap_or(now))).collect();
        let silent = self.0.iter().filter(|(_, heard)| **heard + GRACE <= now);
        silent.map(|(run, _)| Change::ExpireRun(*run)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::naming::holds::{Hold, Holder};
    use crate::store::naming::service::ServiceKey;

    #[test]
    fn only_a_silent_run_expires() {
        let (mut state, mut runs, begin) = (State::default(), Runs::default(), Instant::now());
        for run in [1, 2] {
            let hold = Hold {
                holder: Holder { run, connection: 1 },
                sequence: 1,
                service: ServiceKey::new("public", "g@@s"),
                claims: Default::default(),
            };
            state.apply(Change::Hold(hold), 0);
        }
        assert_eq!(runs.check(&state, &[], begin), []);
        assert_eq!(runs.check(&state, &[2], begin + GRACE / 2), []);
        assert_eq!(
            runs.check(&state, &[], begin + GRACE),
            [Change::ExpireRun(1)]
        );
        let mut of_next_leader = Runs::default();
        assert_eq!(of_next_leader.check(&state, &[], begin + GRACE * 2), []);
    }
}
