//! The ledger of the volume that the groups of a host share. It tells a *holder*, a group that
//! keeps log only for a follower, how much space it has to leave free.
//!
//! That is the space that its neighbours need next, and a margin for needs that no group knows,
//! such as those of a database. The margin equals the *excess* of all holds: their bytes beyond
//! the size of their snapshots. A follower whose link is faster than the write rate needs none.
//! So the others get at most half of the spare space, and the largest excess ends first.
//!
//! Invariants:
//! - No call visits a group that holds nothing. A report visits at most one holder.
//! - Nothing here reads a clock or waits for the disk.
//!
//! Each group records the space that it needs next: a snapshot and two segments, or less for a
//! short log. A state on disk needs the size of its largest copy. If a hold does not fit, its group
//! first acts as if space were low, and deletes its older snapshot. If that is not enough, the
//! group ends the hold. Any group that sees a shortage wakes the group with the largest hold at
//! once.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, Weak};

use storage::lock::Mutex;

pub(crate) trait Holder: Send + Sync {
    /// Asks the group to report again. Must not wait.
    fn request_review(&self);
}

/// One group's entry in the ledger. The default is that of a closed group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// The free space that the group's next snapshot and segments take.
    pub(crate) needed_bytes: u64,
    /// The log that it keeps only for followers.
    pub(crate) held_bytes: u64,
    pub(crate) snapshot_bytes: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Volume(Mutex<Ledger>);

/// The sums are wide, since a peer may offer a snapshot of any size.
#[derive(Debug, Default)]
struct Ledger {
    needed_bytes: u128,
    excess_bytes: u128,
    /// Lacks the holders that were told to end their holds.
    holders: BTreeMap<Rank, Weak<dyn Holder>>,
}

/// The hold with the highest rank ends first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    excess_bytes: u64,
    group: u32,
}

impl Volume {
    /// Replaces a group's entry `old`, and wakes a holder if the volume is short of space. Returns
    /// the bytes that the group's hold has to leave free beside the group's own needs: 0 without a
    /// hold, and `u64::MAX` if it has to end.
    pub(crate) fn report(
        &self,
        group: u32,
        holder: Weak<dyn Holder>,
        old: Usage,
        new: Usage,
        free_bytes: u64,
    ) -> u64 {
        let rank = |usage: Usage| Rank {
            excess_bytes: usage.held_bytes.saturating_sub(usage.snapshot_bytes),
            group,
        };
        let mut ledger = self.ledger();
        ledger.needed_bytes += u128::from(new.needed_bytes);
        ledger.needed_bytes -= u128::from(old.needed_bytes);
        let is_ended = old.held_bytes > 0 && !ledger.remove(rank(old));
        let reserved = if new.held_bytes == 0 {
            0
        } else if is_ended {
            u128::MAX
        } else {
            ledger.insert(rank(new), holder);
            ledger.needed_bytes - u128::from(new.needed_bytes) + ledger.margin(rank(new))
        };
        if u128::from(free_bytes) < ledger.needed_bytes + ledger.excess_bytes
            && let Some((highest, holder)) = ledger.holders.last_key_value()
            && highest.group != group
        {
            wake(holder);
        }
        reserved.try_into().unwrap_or(u64::MAX)
    }

    /// Ends all holds, since a write has found no free space. Free space does not show a quota.
    pub(crate) fn end_holds(&self) {
        let mut ledger = self.ledger();
        ledger.excess_bytes = 0;
        std::mem::take(&mut ledger.holders).values().for_each(wake);
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock()
    }
}

impl Ledger {
    fn insert(&mut self, rank: Rank, holder: Weak<dyn Holder>) {
        if self.holders.insert(rank, holder).is_none() {
            self.excess_bytes += u128::from(rank.excess_bytes);
        }
    }

    fn remove(&mut self, rank: Rank) -> bool {
        let is_listed = self.holders.remove(&rank).is_some();
        if is_listed {
            self.excess_bytes -= u128::from(rank.excess_bytes);
        }
        is_listed
    }

    /// An excess below the average gets a smaller margin, so it outlasts the larger ones.
    fn margin(&self, rank: Rank) -> u128 {
        let if_all_equal = u128::from(rank.excess_bytes) * self.holders.len() as u128;
        self.excess_bytes.min(if_all_equal)
    }
}

fn wake(holder: &Weak<dyn Holder>) {
    if let Some(holder) = holder.upgrade() {
        holder.request_review();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    use super::*;

    impl Holder for AtomicBool {
        fn request_review(&self) {
            self.store(true, Relaxed);
        }
    }

    /// Groups with snapshots of 100 bytes, on a volume with 1,000 free ones.
    #[derive(Default)]
    struct Host {
        volume: Volume,
        groups: BTreeMap<u32, (Arc<AtomicBool>, Usage)>,
    }

    impl Host {
        fn report(&mut self, group: u32, needed_bytes: u64, held_bytes: u64) -> u64 {
            let new = Usage {
                needed_bytes,
                held_bytes,
                snapshot_bytes: 100,
            };
            let (woken, usage) = self.groups.entry(group).or_default();
            let (holder, old) = (Arc::downgrade(woken), std::mem::replace(usage, new));
            self.volume.report(group, holder, old, new, 1000)
        }

        fn woken(&self) -> Vec<u32> {
            let woken = self.groups.iter().filter(|it| it.1.0.swap(false, Relaxed));
            woken.map(|it| *it.0).collect()
        }
    }

    #[test]
    fn a_hold_leaves_the_needs_of_its_neighbours_and_as_much_as_its_excess() {
        let mut host = Host::default();
        assert_eq!(host.report(1, 30, 0), 0);
        assert_eq!(host.report(2, 40, 0), 0);
        assert_eq!(host.report(3, 50, 100), 70);
        assert_eq!(host.report(3, 50, 300), 270);
        host.report(2, u64::MAX, 0);
        assert_eq!(host.report(3, 50, 300), u64::MAX);
        host.report(2, 0, 0);
        assert_eq!(host.report(3, 50, 300), 230);
    }

    #[test]
    fn an_outpaced_follower_does_not_end_the_holds_of_other_groups() {
        let mut host = Host::default();
        host.report(1, 0, 900);
        assert_eq!(host.report(2, 0, 100), 0);
        assert_eq!(host.report(3, 0, 110), 30);
        assert_eq!(host.report(1, 0, 900), 810);
    }

    #[test]
    fn a_shortage_wakes_only_the_largest_of_many_holders() {
        let mut host = Host::default();
        for group in 0..10_000 {
            host.report(group, 0, (group % 2).into());
        }
        host.report(7, 0, 600);
        host.report(0, 500, 0);
        assert!(host.woken().is_empty());
        host.report(0, 501, 0);
        assert_eq!(host.woken(), [7]);
        host.report(7, 0, 600);
        host.report(7, 0, 0);
        assert!(host.woken().is_empty());
    }

    #[test]
    fn a_refused_write_ends_the_present_holds_and_no_later_one() {
        let mut host = Host::default();
        for (group, held_bytes) in [(1, 10), (2, 0), (3, 500)] {
            host.report(group, 0, held_bytes);
        }
        host.volume.end_holds();
        assert_eq!(host.woken(), [1, 3]);
        let reserved = [10, 20, 0, 110].map(|held_bytes| host.report(1, 0, held_bytes));
        assert_eq!(reserved, [u64::MAX, u64::MAX, 0, 10]);
    }
}
