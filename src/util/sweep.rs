//! Removes outdated entries from a map, a few in each call, at a cost that does not grow with it.

use std::collections::BTreeMap;

/// The entries that a call looks at. With a call for each insertion, a lap adds few new ones.
const STEP: usize = 16;

/// The key at which the next call goes on.
#[derive(Debug, Default)]
pub(crate) struct Sweep(u32);

impl Sweep {
    /// Like `BTreeMap::retain` for the next few entries. The first one follows the last.
    pub(crate) fn retain<V>(
        &mut self,
        map: &mut BTreeMap<u32, V>,
        mut keeps: impl FnMut(&V) -> bool,
    ) {
        for _ in 0..STEP.min(map.len()) {
            let Some((&key, value)) = map.range(self.0..).next().or_else(|| map.first_key_value())
            else {
                return;
            };
            self.0 = key.wrapping_add(1);
            if !keeps(value) {
                map.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_looks_at_few_entries_and_few_outdated_ones_stay() {
        let mut map = BTreeMap::from_iter((0..1000).chain([u32::MAX]).map(|key| (key, true)));
        let mut sweep = Sweep::default();
        for key in 1000..3000 {
            let mut seen = 0;
            sweep.retain(&mut map, |is_current| {
                seen += 1;
                *is_current
            });
            map.insert(key, false);
            assert!(seen == STEP && (1002..1100).contains(&map.len()));
        }
    }
}
