//! Tells a task of the leader which instances have come and gone, without a look at the others.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;

use crate::store::naming::state::InstanceAddress;

/// The most instances or services that a task takes on in one step, which then lasts milliseconds.
/// A new leader finds all instances new, and has to confirm reports meanwhile.
pub(super) const MAX_STEP: usize = 8192;

/// The ephemeral or the persistent instances that a task knows.
#[derive(Debug, Default)]
pub(super) struct KnownInstances {
    /// The instances at the last step.
    seen: OrdMap<u64, InstanceAddress>,
    /// The task knows those up to this registration. Each new instance has a higher one.
    last: u64,
}

/// The registrations of one step.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) added: Vec<u64>,
    pub(super) removed: Vec<u64>,
}

impl KnownInstances {
    pub(super) fn follow(&mut self, current: &OrdMap<u64, InstanceAddress>) -> Step {
        // Passes over the parts that both maps share. Additions come last.
        let removed = self.seen.diff(current).map_while(|item| match item {
            DiffItem::Remove(registration, _) => Some(*registration),
            DiffItem::Add(..) | DiffItem::Update { .. } => None,
        });
        let added = current.range(self.last + 1..).take(MAX_STEP);
        let step = Step {
            added: added.map(|(registration, _)| *registration).collect(),
            removed: removed.collect(),
        };
        self.last = step.added.last().copied().unwrap_or(self.last);
        self.seen = current.clone();
        step
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::naming::service::{InstanceKey, ServiceKey};

    #[test]
    fn each_instance_comes_once_in_a_bounded_step() {
        let key = InstanceKey {
            cluster: "c".into(),
            ip: "127.0.0.1".into(),
            port: 1,
            is_ephemeral: true,
        };
        let (address, last) = ((ServiceKey::new("", "s"), key), MAX_STEP as u64 + 1);
        let mut all: OrdMap<u64, InstanceAddress> =
            (1..=last).map(|it| (it, address.clone())).collect();
        let mut known = KnownInstances::default();
        assert_eq!(known.follow(&all).added, Vec::from_iter(1..last));
        all.remove(&7);
        all.insert(last + 1, address);
        let step = known.follow(&all);
        assert_eq!((step.added, step.removed), (vec![last, last + 1], vec![7]));
        assert_eq!(known.follow(&all), Step::default());
    }
}
