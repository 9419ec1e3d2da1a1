//! Compacts the log as far as the snapshots allow, except for what a follower or a subscriber still
//! needs.
//!
//! A follower that gets a snapshot needs the entries after the snapshot. Otherwise the follower
//! would need the next snapshot, and might never catch up. So the leader keeps the log from the
//! offer of a snapshot until the follower has reached the part that is kept anyway, and all
//! committed entries are in flight. After a shorter hold, the next compaction could overtake the
//! follower again.
//!
//! That *hold* ends earlier if the host needs the space (`flow/side/space`), or the follower is
//! silent or stuck. On a thin link one message may take minutes. So a follower counts as stuck only
//! when entries could go that were committed after its last progress.
//!
//! Invariant: beyond that part, the log has at most `catch_up_bytes`, or the limit of a subscriber,
//! and one segment. `compact` asserts the limit for followers, and `needed_by_subscribers` applies
//! the other limit.

use crate::flow::consensus::Engine;
use crate::flow::links::rings::LogOperation;
use crate::types::{Index, NodeId};

/// How often a log that is held back is compacted further.
const REVIEW_US: u64 = 100_000;
/// A quiescent group reviews its holds after so many election timeouts. A shortage of space still
/// ends the holds at once.
const QUIESCENT_TIMEOUTS: u64 = 3;
/// The log is not kept for a follower that has been silent for so many election timeouts.
const SILENT_TIMEOUTS: u64 = 30;
/// The election timeouts without progress after which a follower is stuck. The time allows for the
/// flush of a large snapshot.
const STUCK_TIMEOUTS: u64 = 10;
/// The election timeouts without an answer to the offer after which a follower is stuck. Such a
/// follower gets one offer after another.
const OFFER_TIMEOUTS: u64 = 2;
/// After a restart, a follower verifies its part before it goes on. A slow disk reads 50 MB/s.
const VERIFIED_BYTES_PER_US: u64 = 50;
/// The log queues only a few dozen segments for removal. A purge of more than so many is repeated
/// until all are gone, since a quiet group has no next one.
const SHORT_PURGE_SEGMENTS: usize = 16;

pub(super) struct Retention {
    /// The log is compacted up to here.
    compacted: Index,
    /// `Watermarks::compact` at the last review.
    allowed: Index,
    catch_up_bytes: u64,
    followers: Vec<CatchingUp>,
    /// `u64::MAX` unless the log is held back or being purged, or a follower has a hold.
    due_us: u64,
    /// Set during a long purge: the last write before its latest request.
    purge_after_write: Option<u64>,
}

struct CatchingUp {
    id: NodeId,
    /// The follower needs the entries after this one.
    after: Index,
    heard_us: u64,
    /// The time from which the follower may count as stuck, and the commit index at its last
    /// progress.
    stuck_us: u64,
    commit_then: Index,
}

impl Retention {
    pub(super) fn new(catch_up_bytes: u64) -> Self {
        Self {
            compacted: 0,
            allowed: 0,
            catch_up_bytes,
            followers: Vec::new(),
            due_us: u64::MAX,
            purge_after_write: None,
        }
    }
}

impl Engine {
    /// A follower was offered the snapshot of `index`, has a longer part of it, or has stored it.
    pub(super) fn hold_for(
        &mut self,
        id: NodeId,
        index: Index,
        part_bytes: Option<u64>,
        now_us: u64,
    ) {
        let timeout_us = self.limits.election_timeout_us;
        let max_wait_us = part_bytes.map_or(OFFER_TIMEOUTS * timeout_us, |bytes| {
            STUCK_TIMEOUTS * timeout_us + bytes / VERIFIED_BYTES_PER_US
        });
        let retention = &mut self.retention;
        retention.followers.retain(|follower| follower.id != id);
        if retention.compacted <= index {
            retention.due_us = retention.due_us.min(now_us + REVIEW_US);
            retention.followers.push(CatchingUp {
                id,
                after: index,
                heard_us: now_us,
                stuck_us: now_us + max_wait_us,
                commit_then: self.core.commit(),
            });
        }
    }

    /// Flags the agenda for the other stages, which allow a compaction by their watermarks.
    #[inline]
    pub(super) fn notice_compaction(&mut self) {
        if self.can_compact() {
            self.agenda.flag();
        }
    }

    pub(super) fn can_compact(&self) -> bool {
        let (watermarks, retention) = (&self.shared.watermarks, &self.retention);
        watermarks.compact.get() > retention.allowed
            || watermarks.must_compact.get() > retention.compacted
            || (retention.followers.iter())
                .any(|it| it.after < watermarks.compact_past_followers.get())
    }

    /// The log of a quiescent group does not grow, so a review can wait unless there is space to
    /// release.
    pub(super) fn retention_due_us(&self) -> u64 {
        let retention = &self.retention;
        if !self.core.is_quiescent() || retention.purge_after_write.is_some() {
            retention.due_us
        } else if retention.followers.is_empty() {
            u64::MAX
        } else {
            let wait_us = QUIESCENT_TIMEOUTS * self.limits.election_timeout_us;
            retention.due_us.saturating_add(wait_us)
        }
    }

    pub(super) fn compact(&mut self, now_us: u64) -> usize {
        if !self.senders.has_capacity_to_compact() {
            self.retention.due_us = now_us + REVIEW_US;
            return 0;
        }
        let forced = self.shared.watermarks.must_compact.get();
        let allowed = self.shared.watermarks.compact.get();
        let needed = self.needed_by_followers(now_us, allowed);
        let without_followers = self.needed_by_subscribers(allowed);
        let upto = needed.min(without_followers).max(forced);
        let catch_up_from = |bytes| self.sizes.extent().back_from(allowed, bytes);
        debug_assert!(
            without_followers <= upto || catch_up_from(self.retention.catch_up_bytes) <= upto + 1,
            "the log after entry {upto} exceeds catch_up_bytes"
        );
        let freed = |upto: Index| self.sizes.extent().file_bytes_before(upto + 1);
        let held_bytes = if upto < without_followers {
            freed(without_followers).saturating_sub(freed(upto))
        } else {
            0
        };
        self.shared.space.report_held(held_bytes);
        self.retention.allowed = allowed;
        self.retention.due_us = if upto < allowed || !self.retention.followers.is_empty() {
            now_us + REVIEW_US
        } else {
            u64::MAX
        };
        if upto > self.retention.compacted {
            self.retention.compacted = upto;
            self.step(now_us, |core, sizes| core.compact(now_us, upto, sizes));
            self.purge();
        } else if let Some(write) = self.retention.purge_after_write
            // Otherwise a hung disk would let the requests fill the ring.
            && write <= self.shared.watermarks.durable_write.get()
        {
            self.purge();
        }
        if self.retention.purge_after_write.is_some() {
            self.retention.due_us = now_us + REVIEW_US;
        }
        1
    }

    fn purge(&mut self) {
        let retention = &mut self.retention;
        let segments = self.sizes.extent().segments_before(retention.compacted);
        let is_long = SHORT_PURGE_SEGMENTS < segments
            || 0 < segments && retention.purge_after_write.is_some();
        retention.purge_after_write = is_long.then(|| self.core.last_write());
        let before = retention.compacted + 1;
        self.senders
            .send_write(0, LogOperation::Purge { before }, |_| {});
    }

    /// The index after which the followers that catch up need the log; `allowed` at most.
    fn needed_by_followers(&mut self, now_us: u64, allowed: Index) -> Index {
        let (core, retention) = (&self.core, &mut self.retention);
        if retention.followers.is_empty() {
            return allowed;
        }
        let catch_up_bytes = retention.catch_up_bytes;
        let earliest = self.sizes.extent().back_from(allowed, catch_up_bytes);
        let forced = self.shared.watermarks.compact_past_followers.get();
        let stuck_us = STUCK_TIMEOUTS * self.limits.election_timeout_us;
        let silent_us = SILENT_TIMEOUTS * self.limits.election_timeout_us;
        retention.followers.retain_mut(|follower| {
            let Some(peer) = core.followers().find(|peer| peer.id == follower.id) else {
                return false;
            };
            if follower.after < peer.matched {
                follower.after = peer.matched;
                follower.stuck_us = now_us + stuck_us;
                follower.commit_then = core.commit();
            }
            if peer.is_active && !core.is_quiescent() {
                follower.heard_us = now_us;
            }
            let is_stuck = follower.stuck_us < now_us && follower.commit_then < allowed;
            let has_caught_up = allowed <= peer.matched && core.commit() < peer.next;
            if has_caught_up || now_us > follower.heard_us + silent_us {
                return false;
            }
            let fits = !is_stuck && follower.after + 1 >= earliest && follower.after >= forced;
            if !fits {
                let (node, group) = self.shared.ids();
                tracing::warn!(
                    node,
                    group,
                    peer = follower.id.0,
                    catch_up_bytes,
                    "log not kept for a follower that catches up, so it needs another snapshot: it is stuck, the log has outgrown \
                     Builder::catch_up_bytes, or the disk is short of space or damaged"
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
