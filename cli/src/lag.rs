//! How far a member is behind its group, as `admin status` and `top` show it.

use ringraft::admin::{GroupReport, Survey};

/// The committed entries that a member has not applied. Those of another history do not count,
/// unless its log is empty: it may then join any.
pub(crate) fn lag(survey: &Survey, report: &GroupReport) -> u64 {
    let reports = survey.group(report.group).map(|(_, it)| it);
    let peers = reports.filter(|it| it.founding == report.founding || report.last == 0);
    let committed = peers.map(|it| it.committed).max().unwrap_or(0);
    committed.saturating_sub(report.applied)
}
