//! Expires server incarnations. An incarnation is one process of a server, from its start to its
//! end.
//!
//! One lease covers all connections of an incarnation, so idle connections add nothing to the log.
//! When an incarnation is no longer reported, the leader releases its connections. Clients that are
//! alive register their instances on another server before that.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::store::naming::connection_registrations::Incarnation;
use crate::store::naming::state::{Change, State};

/// How long the instances of a lost connection wait for their client. Python's client registers
/// again only every 30 s.
pub(super) const GRACE_PERIOD: Duration = Duration::from_secs(35);

/// When the leader has last heard of each incarnation with a registration. A new leader begins with
/// none, and so grants each its full time.
#[derive(Debug, Default)]
pub(super) struct Incarnations(HashMap<Incarnation, Instant>);

impl Incarnations {
    /// Renews the leases of the `reported` incarnations, and returns the expiries of the silent
    /// ones.
    pub(super) fn check(
        &mut self,
        state: &State,
        reported: &[Incarnation],
        now: Instant,
    ) -> Vec<Change> {
        let heard = |incarnation: &Incarnation| {
            self.0
                .get(incarnation)
                .filter(|_| !reported.contains(incarnation))
                .copied()
        };
        let incarnations = state.connection_registrations.incarnations.keys();
        self.0 = incarnations
            .map(|incarnation| (*incarnation, heard(incarnation).unwrap_or(now)))
            .collect();
        let silent = self
            .0
            .iter()
            .filter(|(_, heard)| **heard + GRACE_PERIOD <= now);
        silent
            .map(|(incarnation, _)| Change::ExpireIncarnation(*incarnation))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::naming::connection_registrations::{ConnectionId, ConnectionRegistration};
    use crate::store::naming::service::ServiceKey;

    #[test]
    fn only_a_silent_incarnation_expires() {
        let (mut state, mut incarnations, begin) =
            (State::default(), Incarnations::default(), Instant::now());
        for incarnation in [1, 2] {
            let registration = ConnectionRegistration {
                owner: ConnectionId {
                    incarnation,
                    connection: 1,
                },
                sequence: 1,
                service: ServiceKey::new("public", "g@@s"),
                claims: Default::default(),
            };
            state.apply(Change::RegisterByConnection(registration), 0);
        }
        assert_eq!(incarnations.check(&state, &[], begin), []);
        assert_eq!(
            incarnations.check(&state, &[2], begin + GRACE_PERIOD / 2),
            []
        );
        assert_eq!(
            incarnations.check(&state, &[], begin + GRACE_PERIOD),
            [Change::ExpireIncarnation(1)]
        );
        let mut of_next_leader = Incarnations::default();
        assert_eq!(
            of_next_leader.check(&state, &[], begin + GRACE_PERIOD * 2),
            []
        );
    }
}
