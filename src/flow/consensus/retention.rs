//! Compacts the log as far as the snapshots allow, except for what a follower or a subscriber still
//! needs.
//!
//! A follower that gets a snapshot needs the entries after it. Without them it would need the next
//! snapshot, and might never catch up. So the leader keeps the log from the moment when the
//! follower needs a snapshot until it has reached the part that is kept anyway.
//!
//! Invariant: beyond that part, the log has at most `catch_up_bytes`, or the limit of a subscriber,
//! and one segment.

use crate::flow::consensus::Engine;
use crate::flow::rings::LogOperation;
use crate::types::Index;

/// How often a log that is held back is compacted further.
const REVIEW_US: u64 = 100_000;
/// The log is not kept for a follower that has been silent for so many election timeouts.
const SILENT_TIMEOUTS: u64 = 30;

pub(super) struct Retention {
    /// The log is compacted up to here.
    compacted: Index,
    /// `Watermarks::compact` at the last review.
    allowed: Index,
    catch_up_bytes: u64,
    followers: Vec<CatchingUp>,
    /// `u64::MAX` unless the log is held back.
    due_us: u64,
}

struct CatchingUp {
    id: u64,
    /// The follower needs the entries after this one.
    after: Index,
    heard_us: u64,
}

impl Retention {
    pub(super) fn new(catch_up_bytes: u64) -> Self {
        Self {
            compacted: 0,
            allowed: 0,
            catch_up_bytes,
            followers: Vec::new(),
            due_us: u64::MAX,
        }
    }

    /// A follower needs a snapshot, or has got one up to `index`.
    pub(super) fn hold_for(&mut self, id: u64, index: Index, now_us: u64) {
        self.followers.retain(|follower| follower.id != id);
        self.followers.push(CatchingUp {
            id,
            after: index.max(self.compacted),
            heard_us: now_us,
        });
    }
}

impl Engine {
    pub(super) fn can_compact(&self) -> bool {
        let (watermarks, retention) = (&self.shared.watermarks, &self.retention);
        watermarks.compact.get() > retention.allowed
            || watermarks.must_compact.get() > retention.compacted
    }

    /// The log of a quiescent group does not grow, so it can wait.
    pub(super) fn retention_due_us(&self) -> u64 {
        if self.core.is_quiescent() {
            u64::MAX
        } else {
            self.retention.due_us
        }
    }

    pub(super) fn compact(&mut self, now_us: u64) -> usize {
        if !self.can_compact() && now_us < self.retention_due_us() || !self.has_room() {
            return 0;
        }
        let forced = self.shared.watermarks.must_compact.get();
        let allowed = self.shared.watermarks.compact.get();
        let needed = self.needed_by_followers(now_us, allowed);
        let upto = needed.min(self.needed_by_subscribers(allowed)).max(forced);
        self.retention.allowed = allowed;
        self.retention.due_us = if upto < allowed {
            now_us + REVIEW_US
        } else {
            u64::MAX
        };
        if upto > self.retention.compacted {
            self.retention.compacted = upto;
            self.core.compact(now_us, upto, &self.sizes);
            self.act(now_us, None);
            self.send_write(0, LogOperation::Purge { before: upto + 1 }, |_| {});
        }
        1
    }

    /// The index after which the followers that catch up need the log; `allowed` at most.
    fn needed_by_followers(&mut self, now_us: u64, allowed: Index) -> Index {
        let (core, retention) = (&self.core, &mut self.retention);
        if retention.followers.is_empty() {
            return allowed;
        }
        let catch_up_bytes = retention.catch_up_bytes;
        let earliest = self.sizes.extent().back_from(allowed, catch_up_bytes);
        let forced = self.shared.watermarks.must_compact.get();
        let silent_us = SILENT_TIMEOUTS * self.limits.election_timeout_us;
        retention.followers.retain_mut(|follower| {
            let peer = core.peers().find(|peer| peer.0 == follower.id);
            let Some((peer, matched, .., is_active)) = peer.filter(|_| core.is_leader()) else {
                return false;
            };
            follower.after = follower.after.max(matched);
            if is_active {
                follower.heard_us = now_us;
            }
            if matched >= allowed || now_us > follower.heard_us + silent_us {
                return false;
            }
            let fits = follower.after + 1 >= earliest && follower.after >= forced;
            if !fits {
                let (node, group) = self.shared.ids();
                tracing::warn!(
                    node,
                    group,
                    peer,
                    catch_up_bytes,
                    "log not kept for a follower that catches up, so it needs another snapshot: the log has outgrown \
                     Builder::catch_up_bytes, or the disk is full or damaged"
                );
            }
            fits
        });
        let needs = retention.followers.iter().map(|follower| follower.after);
        needs.fold(allowed, Index::min)
    }

    /// Lowers the compaction index `allowed`, so that the log keeps the entries that subscribers
    /// hold.
    fn needed_by_subscribers(&self, allowed: Index) -> Index {
        let earliest = |max_bytes| self.sizes.extent().back_from(allowed, max_bytes);
        let first = self.shared.subscribers.first_held(earliest);
        first.map_or(allowed, |first| allowed.min(first.saturating_sub(1)))
    }
}
