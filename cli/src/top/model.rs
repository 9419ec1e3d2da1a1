//! The data that `top` shows: the latest reports, rates between two of them, and a short history.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use ringraft::admin::{GroupReport, HopReport, Survey};

use crate::lag::lag;

/// Rates that are kept for the sparkline.
const HISTORY: usize = 120;

/// A group on a node.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) node: u32,
    pub(super) report: GroupReport,
    /// Entries committed per second.
    pub(super) rate: u64,
    /// Committed entries that the node has not applied.
    pub(super) lag: u64,
}

impl Row {
    pub(super) fn has_problem(&self) -> bool {
        let report = &self.report;
        !report.problems.is_empty() || !report.refusals.is_empty() || report.healing
    }

    fn id(&self) -> (u32, u32) {
        (self.report.group, self.node)
    }

    pub(super) fn hop(&self, name: &str) -> Option<&HopReport> {
        self.report
            .hops
            .iter()
            .find(|hop| hop.name == name && hop.count > 0)
    }

    fn latency(&self) -> u64 {
        self.hop("total").map_or(0, |hop| hop.p99_us)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Order {
    #[default]
    Group,
    Rate,
    Lag,
    Latency,
}

#[derive(Debug, Default)]
pub(super) struct Model {
    rows: Vec<Row>,
    /// The commit index of each history of each group, and when it was read.
    committed: BTreeMap<(u32, String), (Instant, u64)>,
    /// Commits per second of all groups, the latest last.
    pub(super) history: VecDeque<u64>,
    pub(super) hosts: usize,
    /// Members that do not answer, with the reason.
    pub(super) silent: BTreeMap<String, String>,
    pub(super) order: Order,
    /// The selected row, by group and node.
    selected: Option<(u32, u32)>,
    only_group: Option<u32>,
    pub(super) is_paused: bool,
    /// Why the last look failed.
    pub(super) problem: Option<String>,
}

impl Model {
    /// Takes a new look at the nodes, unless the view is paused.
    pub(super) fn add(&mut self, at: Instant, survey: Survey) {
        if self.is_paused {
            return;
        }
        let mut rows = Vec::new();
        let mut sum = None;
        for (&group, part) in &survey.by_group() {
            let mut histories = BTreeMap::<&str, Vec<_>>::new();
            for member @ (_, report) in part.group(group) {
                histories.entry(&report.founding).or_default().push(member);
            }
            for (history, members) in histories {
                let committed = members.iter().map(|(_, report)| report.committed).max();
                let rate = self.rate((group, history.into()), at, committed.unwrap_or(0));
                sum = rate.map(|rate| sum.unwrap_or(0) + rate).or(sum);
                rows.extend(members.into_iter().map(|(node, report)| Row {
                    node,
                    report: report.clone(),
                    rate: rate.unwrap_or(0),
                    lag: lag(part, report),
                }));
            }
        }
        self.history.extend(sum);
        let surplus = self.history.len().saturating_sub(HISTORY);
        self.history.drain(..surplus);
        (self.rows, self.hosts) = (rows, survey.hosts.len());
        (self.silent, self.problem) = (survey.silent, None);
    }

    /// Commits per second since the last look; `None` at the first one.
    fn rate(&mut self, history: (u32, String), at: Instant, committed: u64) -> Option<u64> {
        let (before, earlier) = self.committed.insert(history, (at, committed))?;
        let seconds = at.duration_since(before).as_secs_f64().max(0.001);
        Some((committed.saturating_sub(earlier) as f64 / seconds) as u64)
    }

    /// The rows in their order.
    pub(super) fn rows(&self) -> Vec<&Row> {
        let is_shown = |row: &&Row| self.only_group.is_none_or(|only| only == row.report.group);
        let mut rows: Vec<&Row> = self.rows.iter().filter(is_shown).collect();
        match self.order {
            Order::Group => rows.sort_by_key(|row| row.id()),
            Order::Rate => rows.sort_by_key(|row| (Reverse(row.rate), row.id())),
            Order::Lag => rows.sort_by_key(|row| (Reverse(row.lag), row.id())),
            Order::Latency => rows.sort_by_key(|row| (Reverse(row.latency()), row.id())),
        }
        rows
    }

    /// The place of the selected row; at first that of the first leader.
    pub(super) fn selected(&self) -> usize {
        let rows = self.rows();
        let at = |is: &dyn Fn(&Row) -> bool| rows.iter().position(|row| is(row));
        let selected = at(&|row| Some(row.id()) == self.selected);
        selected
            .or_else(|| at(&|row| row.report.role == "leader"))
            .unwrap_or(0)
    }

    pub(super) fn select(&mut self, step: isize) {
        let rows = self.rows();
        let last = rows.len().saturating_sub(1);
        let next = self.selected().saturating_add_signed(step).min(last);
        self.selected = rows.get(next).map(|row| row.id());
    }

    pub(super) fn sort_by_next(&mut self) {
        self.order = match self.order {
            Order::Group => Order::Rate,
            Order::Rate => Order::Lag,
            Order::Lag => Order::Latency,
            Order::Latency => Order::Group,
        };
    }

    /// Shows only the group of the selected row, or all.
    pub(super) fn toggle_group(&mut self) {
        let selected = self.selected();
        let group = self.rows().get(selected).map(|row| row.report.group);
        self.only_group = match self.only_group {
            Some(_) => None,
            None => group,
        };
    }

    pub(super) fn toggle_pause(&mut self) {
        self.is_paused = !self.is_paused;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The members of one group, each with its history and its index.
    fn survey(members: [(&str, u64); 5]) -> Survey {
        let mut survey = Survey::default();
        for (node, (history, index)) in (1..).zip(members) {
            let mut report = GroupReport::default();
            (report.last, report.committed, report.applied) = (index, index, index);
            report.founding = history.into();
            survey.hosts.entry(node).or_default().groups.push(report);
        }
        survey
    }

    #[test]
    fn rate_and_lag_are_those_of_a_members_own_history() {
        let (mut model, start) = (Model::default(), Instant::now());
        for (seconds, index) in [(0, 3), (1, 5)] {
            let members = [("b", 900), ("b", 890), ("a", index), ("a", 1), ("", 0)];
            model.add(start + Duration::from_secs(seconds), survey(members));
        }
        let shown: Vec<_> = model.rows().iter().map(|row| (row.rate, row.lag)).collect();
        assert_eq!(shown, [(0, 0), (0, 10), (2, 0), (2, 4), (0, 900)]);
        assert_eq!(model.history, [2]);
    }
}
