//! The size of the state, and the changes that its quota refuses (`common::quota`).
//!
//! At the quota, a change is tried on a clone of the state, and is refused if the clone has grown.
//! So no rule has to foresee the effect of a change, and a state with capacity pays one comparison.

use common::quota::Exceeded;

use super::checked::NamingIf;
use super::command::Change;
use super::machine::State;
use super::{access, config, locks, naming, raftcore};

/// The most memory of a server, as a multiple of its quota. A restore holds the old state, the
/// snapshot and the new state, each with its history. Requests need the rest.
pub(crate) const COPIES: u64 = 6;
/// The history is not counted, since a removal would then free nothing. It may take this fraction
/// of the quota.
const HISTORY_DIVISOR: u64 = 2;
/// Ephemeral instances and locks may exceed the quota by this fraction. Clients restart and move
/// all the time, and must not lose their places because configurations have filled the state.
const RESERVE_DIVISOR: u64 = 8;
/// The size of a namespace, user, role or permission, whose texts are short.
const ENTRY_BYTES: u64 = 1 << 10;

/// The part of the memory that a change may fill.
enum Allowance {
    Quota,
    QuotaAndReserve,
    Unlimited,
}

impl State {
    /// An estimate of the memory of the state, without its history. It follows from the content.
    pub(super) fn bytes(&self) -> u64 {
        let access = &self.access;
        let entry_count = self.config.namespaces().len()
            + access.users.len()
            + access.roles.len()
            + access.permissions.len();
        self.config.bytes()
            + self.naming.bytes()
            + self.data.sum.bytes()
            + self.data_keys.sum.bytes()
            + self.locks.sum.bytes()
            + entry_count as u64 * ENTRY_BYTES
    }

    /// Refuses a change that would grow a full state.
    pub(super) fn check_quota(&self, change: &Change, time_ms: u64) -> Result<(), Exceeded> {
        let Some(settings) = &self.settings else {
            return Ok(());
        };
        let bytes = self.bytes();
        let Err(exceeded) = settings.quota.check(bytes) else {
            return Ok(());
        };
        let has_capacity = match allowance(change) {
            Allowance::Quota => false,
            Allowance::QuotaAndReserve => {
                bytes - exceeded.quota_bytes < exceeded.quota_bytes / RESERVE_DIVISOR
            }
            Allowance::Unlimited => true,
        };
        if has_capacity || self.clone().bytes_after(change.clone(), time_ms) <= bytes {
            Ok(())
        } else {
            Err(exceeded)
        }
    }

    /// Forgets the oldest changes of configurations, if the history exceeds its share.
    pub(super) fn limit_history(&mut self) {
        if let Some(quota_bytes) = self.settings.as_ref().and_then(|it| it.quota.bytes()) {
            self.config.limit_history(quota_bytes / HISTORY_DIVISOR);
        }
    }

    fn bytes_after(mut self, change: Change, time_ms: u64) -> u64 {
        match change {
            Change::Config(change) => {
                let (_, news) = self.config.apply(change, time_ms);
                self.data_keys.follow(&news);
            }
            Change::PublishIf(change) => {
                let (_, news) = change.apply(&mut self.config, &mut self.data_keys, time_ms);
                self.data_keys.follow(&news);
            }
            Change::ConfigIf(change) => {
                let (_, news) = change.apply(&mut self.config, &mut self.data_keys, time_ms);
                self.data_keys.follow(&news);
            }
            Change::NamingIf(change) => _ = change.apply(&mut self.naming, time_ms),
            Change::Naming(change) => _ = self.naming.apply_and_list(change, time_ms),
            Change::Datum(change) => _ = self.data.apply(change),
            Change::Access(change) => _ = self.access.apply(change),
            Change::Lock(change) => _ = self.locks.apply(change, time_ms),
            Change::Server(_) | Change::Version(_) | Change::LoginScope(_) | Change::Quota(_) => {}
        }
        self.bytes()
    }
}

/// Removals are unlimited, although some leave a short record. So are the decisions of the leader,
/// and the changes that an administrator needs to log in.
fn allowance(change: &Change) -> Allowance {
    use naming::Change as Naming;
    match change {
        Change::Naming(change) | Change::NamingIf(NamingIf { change, .. }) => match change {
            Naming::Deregister { .. }
            | Naming::DeregisterAddress { .. }
            | Naming::Expire(_)
            | Naming::ExpireIncarnation(_)
            | Naming::Release(_)
            | Naming::SetHealth(_) => Allowance::Unlimited,
            Naming::RegisterByConnection(it) if it.claims.is_empty() => Allowance::Unlimited,
            Naming::Register { instance, .. } | Naming::Replace { instance, .. }
                if instance.is_ephemeral =>
            {
                Allowance::QuotaAndReserve
            }
            // An operator may have to take an instance out of service.
            Naming::RegisterByConnection(_) | Naming::Update { .. } | Naming::Edit { .. } => {
                Allowance::QuotaAndReserve
            }
            _ => Allowance::Quota,
        },
        Change::Lock(locks::Change::Acquire { .. }) => Allowance::QuotaAndReserve,
        Change::Config(config::Change::Remove { .. } | config::Change::RemoveIds { .. })
        | Change::Datum(raftcore::Change::Delete { .. })
        | Change::Access(access::Change::AddAdmin(_)) => Allowance::Unlimited,
        _ => Allowance::Quota,
    }
}
