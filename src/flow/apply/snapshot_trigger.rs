//! Decides when the next snapshot is due.

use storage::Membership;

use crate::config::Config;
use crate::types::{Index, NodeId};
use crate::util::clock::micros;

/// The unit of [`SnapshotTrigger::lead`], as a part of an interval.
const PARTS: u64 = 1 << 16;

/// Tracks the bytes, entries and time since the last snapshot against their limits.
#[derive(Debug)]
pub(crate) struct SnapshotTrigger {
    every_bytes: u64,
    every_entries: u64,
    every_us: u64,
    bytes: u64,
    /// Everything up to this index is in a snapshot, or captured for a snapshot.
    last: Index,
    due_us: u64,
    /// A snapshot is due, but has to wait until this time; otherwise 0.
    postponed_us: u64,
    /// How early the next snapshot by bytes or entries is due, in parts of its interval.
    lead: u16,
    random_lead: u16,
    /// The state machine does not support snapshots.
    is_disabled: bool,
    /// The next snapshot is due with the next entry.
    is_urgent: bool,
}

impl SnapshotTrigger {
    /// `last` is the index of the newest snapshot. `random` delays the first snapshot that is due
    /// by time, so that the nodes of a cluster do not take snapshots together.
    pub(crate) fn new(config: &Config, last: Index, now_us: u64, random: u64) -> Self {
        let every_us = config.group.snapshot_every.map_or(0, micros);
        Self {
            every_bytes: config.group.snapshot_every_bytes.unwrap_or(0),
            every_entries: config.group.snapshot_every_entries.unwrap_or(0),
            every_us,
            bytes: 0,
            last,
            due_us: now_us + random.checked_rem(every_us).unwrap_or(0),
            postponed_us: 0,
            lead: 0,
            random_lead: random as u16 / 2,
            is_disabled: false,
            is_urgent: false,
        }
    }

    /// Shortens the next interval by up to a half. All members count the same entries, so they
    /// would take their snapshots together, and no majority would hide the disturbance. The later
    /// intervals are whole, and keep the distance.
    ///
    /// Initial members go by their indexes among the members. After a snapshot the node's distance
    /// to the other members is unknown, and repeating the same lead would align the node with
    /// another member.
    pub(crate) fn stagger(&mut self, membership: &Membership, id: NodeId) {
        let members = membership.members();
        let count = members.len() as u64;
        self.lead = match members.iter().position(|member| member.id == id) {
            Some(index) if self.last == 0 || count == 1 => {
                (index as u64 * PARTS / (2 * count)) as u16
            }
            _ => self.random_lead,
        };
    }

    /// The part of the next interval that is left out.
    pub(crate) fn lead_of(&self, interval: u64) -> u64 {
        (u128::from(interval) * u128::from(self.lead) / u128::from(PARTS)) as u64
    }

    fn has_reached(&self, count: u64, interval: u64) -> bool {
        interval > 0 && count >= interval - self.lead_of(interval)
    }

    pub(crate) fn applied(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// The state was captured, or replaced by a snapshot, at `index`.
    pub(crate) fn captured(&mut self, index: Index, now_us: u64) {
        self.last = index;
        self.postponed_us = 0;
        self.lead = 0;
        self.bytes = 0;
        self.is_urgent = false;
        self.due_us = now_us.saturating_add(self.every_us);
    }

    /// Lets the snapshot that is due wait until this time.
    pub(crate) fn postpone(&mut self, until_us: u64) {
        self.postponed_us = until_us;
    }

    /// The newest snapshot is a copy of a state on disk. Each start would verify the whole copy, so
    /// a checkpoint follows with the next entry.
    pub(crate) fn supersede_soon(&mut self) {
        self.is_urgent = true;
    }

    /// No snapshot is due any more; callers may still request one. Returns false if snapshots were
    /// already disabled.
    pub(crate) fn disable(&mut self) -> bool {
        !std::mem::replace(&mut self.is_disabled, true)
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.is_disabled
    }

    /// Whether anything was applied since the last snapshot.
    pub(crate) fn has_new_entries(&self, applied: Index) -> bool {
        applied > self.last
    }

    pub(crate) fn is_due(&self, applied: Index, now_us: u64) -> bool {
        if self.is_disabled || !self.has_new_entries(applied) || now_us < self.postponed_us {
            return false;
        }
        let by_bytes = self.has_reached(self.bytes, self.every_bytes);
        let by_entries = self.has_reached(applied - self.last, self.every_entries);
        let by_time = self.every_us > 0 && now_us >= self.due_us;
        by_bytes || by_entries || by_time || self.is_urgent
    }

    /// When a snapshot is due by time alone.
    pub(crate) fn deadline_us(&self, applied: Index) -> u64 {
        if self.is_disabled || !self.has_new_entries(applied) {
            u64::MAX
        } else if self.postponed_us > 0 {
            self.postponed_us
        } else if self.every_us > 0 {
            self.due_us
        } else {
            u64::MAX
        }
    }
}
