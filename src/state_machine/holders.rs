//! What this node knows about the sessions of a typed service beyond the session table: which of
//! them hold something, and what the expired ones have left. The session table writes it, and the
//! clients and the port of this node read it.
//!
//! No log has any of this, and no decision of the table depends on it. So nodes of
//! different releases end the same sessions at the same entries.
//!
//! **Holders.** A session *holds* something once one of its commands has asked for the session's
//! id, and until a command releases the session. The client of any other session closes that
//! session when it is idle. The typed machine lists the holders in its snapshot. A snapshot of
//! ringraft 0.2.0 has no such list, so all its sessions count as holders.
//!
//! **Tombstones.** A *tombstone* has the answers that a session had when it expired. For example,
//! node A applies command 5 and stops before it answers, and the group has no leader for longer
//! than the expiry. The retry of command 5 expires the session. Node B then answers the retry from
//! the tombstone. A command for which the tombstone has no answer was never applied, and never will
//! be, unless its client has given it up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ringraft_session::Sequence;
use storage::lock::Mutex;

/// The log time for which a tombstone stays: far longer than the default timeouts of requests.
const TOMBSTONE_LIFETIME_US: u64 = 3_600_000_000;
/// The memory of all tombstones, beyond which the oldest are dropped. It equals the default of
/// `SessionLimits::kept_bytes`, since an outage expires all sessions at once.
const MAX_TOMBSTONE_BYTES: usize = 64 << 20;
/// The memory that a tombstone, or one of its answers, takes beside the bytes of the answers.
const OVERHEAD_BYTES: usize = 128;

#[derive(Debug, Default)]
pub(crate) struct Holders {
    /// The open sessions that hold something.
    sessions: Mutex<BTreeSet<u64>>,
    /// The list of the snapshot that is being restored, on its way from the machine to the table.
    restored: Mutex<Option<BTreeSet<u64>>>,
    tombstones: Mutex<Tombstones>,
    /// The log time at which the oldest tombstone is dropped, or 0 without tombstones.
    prune_us: AtomicU64,
    /// The log time from which an entry may expire a holder, or 0 without holders.
    expiry_us: AtomicU64,
}

#[derive(Debug, Default)]
struct Tombstones {
    by_session: BTreeMap<u64, Tombstone>,
    /// The sessions of `by_session`, oldest first, each with the log time at which it is dropped.
    order: VecDeque<(u64, u64)>,
    bytes: usize,
}

#[derive(Debug)]
pub(crate) struct Tombstone {
    /// The secret of the session's owner, or 0 if the session had no owner.
    pub(crate) key: u64,
    pub(crate) was_holder: bool,
    /// The applied commands that the client had not acknowledged, ordered by sequence. `None`
    /// stands for an answer that was evicted.
    pub(crate) answers: Vec<(Sequence, Option<Arc<[u8]>>)>,
}

impl Holders {
    pub(crate) fn contains(&self, session: u64) -> bool {
        self.sessions.lock().contains(&session)
    }

    pub(crate) fn set(&self, session: u64, is_holder: bool) {
        let mut sessions = self.sessions.lock();
        if is_holder {
            sessions.insert(session);
        } else {
            sessions.remove(&session);
        }
    }

    pub(crate) fn replace(&self, sessions: BTreeSet<u64>) {
        *self.sessions.lock() = sessions;
    }

    #[cfg(feature = "typed")]
    pub(crate) fn all(&self) -> BTreeSet<u64> {
        self.sessions.lock().clone()
    }

    pub(crate) fn swap_restored(&self, sessions: Option<BTreeSet<u64>>) -> Option<BTreeSet<u64>> {
        std::mem::replace(&mut self.restored.lock(), sessions)
    }

    pub(crate) fn expiry_us(&self) -> Option<u64> {
        Some(self.expiry_us.load(Ordering::Relaxed)).filter(|&time_us| time_us > 0)
    }

    pub(crate) fn set_expiry_us(&self, time_us: Option<u64>) {
        self.expiry_us
            .store(time_us.unwrap_or(0), Ordering::Relaxed);
    }

    /// Passes the tombstone of `session` to `read`, if this node has one.
    pub(crate) fn tombstone<T>(
        &self,
        session: u64,
        read: impl FnOnce(&Tombstone) -> Option<T>,
    ) -> Option<T> {
        read(self.tombstones.lock().by_session.get(&session)?)
    }

    /// Adds the tombstone of a session that has expired at log time `now_us`.
    pub(crate) fn add_tombstone(&self, session: u64, tombstone: Tombstone, now_us: u64) {
        let mut all = self.tombstones.lock();
        if !all.by_session.contains_key(&session) {
            all.bytes += tombstone.bytes();
            all.by_session.insert(session, tombstone);
            let prune_us = now_us.saturating_add(TOMBSTONE_LIFETIME_US);
            all.order.push_back((session, prune_us));
        }
        self.prune_us.store(all.prune(now_us), Ordering::Relaxed);
    }

    /// Drops the tombstones that are too old at log time `now_us`. Takes no lock if there are none.
    #[inline]
    pub(crate) fn prune(&self, now_us: u64) {
        if (1..=now_us).contains(&self.prune_us.load(Ordering::Relaxed)) {
            let next_us = self.tombstones.lock().prune(now_us);
            self.prune_us.store(next_us, Ordering::Relaxed);
        }
    }
}

impl Tombstones {
    /// Drops the oldest tombstones as far as the limits require. Returns the log time at which the
    /// next one is dropped, or 0 if none is left.
    fn prune(&mut self, now_us: u64) -> u64 {
        while let Some(&(session, prune_us)) = self.order.front() {
            if now_us < prune_us && self.bytes <= MAX_TOMBSTONE_BYTES {
                return prune_us;
            }
            self.order.pop_front();
            let dropped = self.by_session.remove(&session);
            self.bytes -= dropped.expect("the order lists it").bytes();
        }
        *self = Self::default();
        0
    }
}

impl Tombstone {
    fn bytes(&self) -> usize {
        let answers = self.answers.iter().filter_map(|(_, it)| it.as_deref());
        (1 + self.answers.len()) * OVERHEAD_BYTES + answers.map(<[u8]>::len).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tombstones_are_bounded_by_memory_and_by_age() {
        let holders = Holders::default();
        let answer = Arc::<[u8]>::from(vec![0; MAX_TOMBSTONE_BYTES / 64]);
        for session in 1..=100 {
            let tombstone = Tombstone {
                key: 0,
                was_holder: false,
                answers: vec![(1, Some(answer.clone()))],
            };
            holders.add_tombstone(session, tombstone, session);
        }
        let oldest = || (1..=100).find(|&it| holders.tombstone(it, |_| Some(())).is_some());
        assert_eq!(oldest(), Some(38), "63 fit with their overhead");
        holders.prune(TOMBSTONE_LIFETIME_US + 90);
        assert_eq!(oldest(), Some(91));
        holders.prune(TOMBSTONE_LIFETIME_US + 100);
        assert_eq!(oldest(), None);
    }
}
