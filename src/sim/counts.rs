//! Counters of a run, by name.
//!
//! An *occasion* of a check is a moment at which the check's promise applies. The check either
//! *judges* the occasion, or is *exempt* from it for a stated reason. A check that is exempt from
//! most occasions passes without showing much, so both outcomes are counted.

use std::collections::BTreeMap;
use std::fmt;

/// With fewer occasions, a check may be mostly exempt by chance.
const MIN_OCCASIONS: u64 = 100;

/// How often each fault, rare path and answer occurred, and how often checks were exempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    events: BTreeMap<&'static str, u64>,
    checks: BTreeMap<&'static str, Occasions>,
}

/// The occasions of one check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Occasions {
    pub(crate) judged: u64,
    pub(crate) exempt: u64,
}

impl Counts {
    pub(crate) fn add(&mut self, what: &'static str) {
        self.add_many(what, 1);
    }

    pub(crate) fn add_many(&mut self, what: &'static str, count: u64) {
        if count > 0 {
            *self.events.entry(what).or_default() += count;
        }
    }

    /// Lists a check, so that the check shows even if it never has an occasion.
    pub(crate) fn add_check(&mut self, check: &'static str) {
        self.checks.entry(check).or_default();
    }

    /// Counts an occasion of a check.
    pub(crate) fn add_occasion(&mut self, check: &'static str, is_exempt: bool) {
        let occasions = self.checks.entry(check).or_default();
        occasions.judged += u64::from(!is_exempt);
        occasions.exempt += u64::from(is_exempt);
    }

    #[cfg(test)]
    pub(crate) fn occasions_of(&self, check: &str) -> Occasions {
        self.checks.get(check).copied().unwrap_or_default()
    }

    /// Adds the counters of another run.
    pub fn merge(&mut self, other: &Self) {
        for (what, count) in &other.events {
            *self.events.entry(what).or_default() += count;
        }
        for (check, added) in &other.checks {
            let occasions = self.checks.entry(check).or_default();
            occasions.judged += added.judged;
            occasions.exempt += added.exempt;
        }
    }

    /// The counter named `what`; 0 if it never occurred.
    pub fn of(&self, what: &str) -> u64 {
        self.events.get(what).copied().unwrap_or(0)
    }

    /// All counters, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.events.iter().map(|(what, count)| (*what, *count))
    }

    /// The checks that had at least 100 occasions to judge, and were exempt from more than half.
    pub fn mostly_exempt_checks(&self) -> impl Iterator<Item = &'static str> {
        self.checks_if(|it| it.judged + it.exempt >= MIN_OCCASIONS && it.judged < it.exempt)
    }

    /// The counted checks that have never judged.
    pub fn idle_checks(&self) -> impl Iterator<Item = &'static str> {
        self.checks_if(|it| it.judged == 0)
    }

    fn checks_if(&self, holds: fn(&Occasions) -> bool) -> impl Iterator<Item = &'static str> {
        let checks = self.checks.iter();
        checks.filter_map(move |(check, occasions)| holds(occasions).then_some(*check))
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in self.iter() {
            writeln!(f, "{count:>12}  {what}")?;
        }
        if !self.checks.is_empty() {
            writeln!(f, "{:>12}{:>12}  check", "judged", "exempt")?;
        }
        for (check, Occasions { judged, exempt }) in &self.checks {
            writeln!(f, "{judged:>12}{exempt:>12}  {check}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(check: &'static str, judged: u64, exempt: u64) -> Counts {
        let mut counts = Counts::default();
        counts.add_check(check);
        (0..judged + exempt).for_each(|number| counts.add_occasion(check, number < exempt));
        counts
    }

    #[test]
    fn a_check_is_mostly_exempt_beyond_half_of_many_occasions() {
        let mut total = counted("half", 50, 50);
        total.merge(&counted("few", 1, 98));
        total.merge(&counted("most", 49, 0));
        total.merge(&counted("most", 0, 51));
        total.merge(&counted("idle", 0, 0));
        assert_eq!(Vec::from_iter(total.mostly_exempt_checks()), ["most"]);
        assert_eq!(Vec::from_iter(total.idle_checks()), ["idle"]);
        assert!(total.to_string().contains("49          51  most\n"));
    }
}
