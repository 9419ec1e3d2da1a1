//! Stores the facts of many groups as *runs*. A run is a range of consecutive group numbers with
//! equal facts, and is stored as its first number, its last number and the facts. For example,
//! 10,000 groups that each want three voters are one run. Deleting group 7 splits that run into
//! three: 0 to 6, 7, and 8 to 9,999.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Maps the first group of each run to the run's last group and its facts.
///
/// Invariant: runs do not overlap, and adjacent runs have different facts. So equal contents have
/// one representation, and `==` compares the contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Runs<T>(BTreeMap<u32, (u32, T)>);

impl<T: Clone + Default + PartialEq> Runs<T> {
    pub(super) fn get(&self, group: u32) -> Option<&T> {
        let (_, (last, facts)) = self.0.range(..=group).next_back()?;
        (group <= *last).then_some(facts)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RangeInclusive<u32>, &T)> {
        let runs = self.0.iter();
        runs.map(|(first, (last, facts))| (*first..=*last, facts))
    }

    /// Changes the facts of a range of groups, which must not be empty. A group that no run has yet
    /// begins with the default facts.
    pub(super) fn change(&mut self, groups: RangeInclusive<u32>, change: impl Fn(&mut T)) {
        let (first, last) = groups.into_inner();
        assert!(first <= last, "the range {first}..={last} is empty");
        let after = last.checked_add(1);
        self.split(first);
        after.into_iter().for_each(|it| self.split(it));
        let mut next = Some(first);
        while let Some(at) = next.filter(|at| *at <= last) {
            let later = self.0.range(at..=last).next().map(|(first, _)| *first);
            let (end, facts) = self.0.entry(at).or_insert_with(|| {
                let end_of_gap = later.map_or(last, |it| it - 1);
                (end_of_gap, T::default())
            });
            change(facts);
            next = end.checked_add(1);
            self.fuse(at);
        }
        after.into_iter().for_each(|it| self.fuse(it));
    }

    /// Splits the run that contains group `at`, if any, so that a run begins at `at`.
    fn split(&mut self, at: u32) {
        if let Some((_, (last, facts))) = self.0.range_mut(..at).next_back()
            && at <= *last
        {
            let rest = (std::mem::replace(last, at - 1), facts.clone());
            self.0.insert(at, rest);
        }
    }

    /// Joins the run that begins at `at` to the preceding run, if they are adjacent and have equal
    /// facts.
    fn fuse(&mut self, at: u32) {
        let mut runs = self.0.range_mut(..=at);
        if let (Some((first, own)), Some((_, before))) = (runs.next_back(), runs.next_back())
            && *first == at
            && before.0 + 1 == at
            && before.1 == own.1
        {
            before.0 = own.0;
            self.0.remove(&at);
        }
    }
}

impl<T: Clone + Default + PartialEq> FromIterator<(RangeInclusive<u32>, T)> for Runs<T> {
    fn from_iter<I: IntoIterator<Item = (RangeInclusive<u32>, T)>>(runs: I) -> Self {
        let mut all = Self::default();
        for (groups, facts) in runs.into_iter().filter(|(groups, _)| !groups.is_empty()) {
            all.change(groups, |it| it.clone_from(&facts));
        }
        all
    }
}

impl<T: Serialize> Serialize for Runs<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let runs = self.0.iter();
        serializer.collect_seq(runs.map(|(first, (last, facts))| (first, last, facts)))
    }
}

impl<'de, T: Deserialize<'de> + Clone + Default + PartialEq> Deserialize<'de> for Runs<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let runs = Vec::<(u32, u32, T)>::deserialize(deserializer)?.into_iter();
        Ok(runs
            .map(|(first, last, facts)| (first..=last, facts))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use test_support::rng::Rng;

    use super::*;

    #[test]
    fn runs_have_the_facts_of_a_plain_map_in_the_shortest_form() {
        let mut rng = Rng::new(1, "runs", 0);
        for lowest in [0, u32::MAX - 11].repeat(100) {
            let (mut runs, mut map) = (Runs::<usize>::default(), BTreeMap::new());
            for _ in 0..8 {
                let [a, b] = [(); 2].map(|()| lowest + rng.below(12) as u32);
                let (groups, step) = (a.min(b)..=a.max(b), rng.below(2));
                let change = |it: &mut usize| *it = (*it + step) % 2;
                runs.change(groups.clone(), change);
                groups.for_each(|group| change(map.entry(group).or_default()));
                assert!((lowest..=lowest + 11).all(|it| runs.get(it) == map.get(&it)));
                let all = Vec::from_iter(&map);
                let shortest = all.chunk_by(|a, b| a.0 + 1 == *b.0 && a.1 == b.1);
                assert_eq!(runs.iter().count(), shortest.count(), "{runs:?}");
            }
        }
    }
}
