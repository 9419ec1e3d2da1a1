//! Decides whether a host belongs to the surveyed cluster, or to another cluster with the same
//! name, such as a restored copy.
//!
//! Each group has a *random half*: the high half of its history id, which a bootstrap draws, and a
//! restore derives from the backup. A cluster's *uid* is the number of one group, the *anchor*,
//! together with a random number that is normally that group's random half (`net/src/uid.rs`). The
//! rules, in order:
//!
//! 1. A uid with the same anchor as a known uid, and another random number, proves another cluster.
//! 2. The cluster's own uid proves the same cluster.
//! 3. Otherwise the uids prove nothing. The host is foreign if it shares a group and a generation
//!    with a surveyed host, and the two have different origins for that group.
//!
//! For example, A has a uid with anchor 0. Host D has never had group 0, and its anchor is 7. If A
//! and D both have group 7 with the same random half, or share no group, D is accepted.

use std::collections::BTreeMap;

use net::{ClusterUid, UsedUids};
use storage::RandomHalf;

use crate::admin::report::{GroupReport, HostReport};

impl HostReport {
    /// The uid of the host's cluster.
    #[doc(hidden)]
    pub fn uid(&self) -> ClusterUid {
        ClusterUid(self.uid)
    }

    /// Whether the host is *free*, and so belongs to no cluster: it has no open group, and its own
    /// roster does not list it. It is new, or was drained. Any roster and uid that it has come from
    /// a former cluster. A node with a single group has no roster, and is never free.
    #[doc(hidden)]
    pub fn is_free(&self) -> bool {
        let roster = self.roster.as_ref().filter(|_| self.groups.is_empty());
        roster.is_some_and(|it| it.hosts().all(|(node, _)| node != self.node))
    }
}

/// Says why `host` belongs to another cluster, although the cluster names are equal. `uids` and
/// `others` are the uids and the reports of the hosts that were accepted so far.
pub(super) fn why_foreign(
    host: &HostReport,
    uids: &UsedUids,
    others: &BTreeMap<u32, HostReport>,
) -> Option<String> {
    let (node, uid) = (host.node, host.uid());
    if let Some(own) = uids.conflict(uid) {
        return Some(format!(
            "node {node} there belongs to another cluster of this name, with the uid {uid} and not {own}"
        ));
    }
    if uid.anchor().is_some() && uid.is_same(uids.joined()) {
        return None;
    }
    // The anchors differ, or one side has no uid, like a `Node`. Any shared group can decide.
    let theirs = BTreeMap::from_iter(host.groups.iter().filter_map(random_half));
    let mut ours = others
        .values()
        .flat_map(|it| &it.groups)
        .filter_map(random_half);
    let differs = |(group, half): &_| theirs.get(group).is_some_and(|it| it != half);
    let ((group, _), _) = ours.find(differs)?;
    Some(format!(
        "node {node} there belongs to another cluster of this name, with a group {group} of its own"
    ))
}

/// Returns a group's number and generation, and its random half. `None` until the voter records
/// (entry 2) are committed, since the history's number may change until then.
fn random_half(report: &GroupReport) -> Option<((u32, Option<u16>), RandomHalf)> {
    let history = report.history().filter(|_| report.committed >= 2)?;
    Some(((report.group, report.generation), history.random_half()))
}
