//! The *setbacks* of a run: failures that concern one host or group. They stop no other move, and
//! the next plan avoids them.

use std::collections::{BTreeMap, BTreeSet};

use ringraft::admin::AdminError;

use crate::out;

#[derive(Default)]
pub(super) struct Setbacks {
    /// The hosts that get no further replica, each with its first failure.
    pub(super) refusing: BTreeMap<u32, AdminError>,
    /// Why a hold keeps a group from moving.
    pub(super) held: BTreeMap<u32, String>,
    /// The replicas that their hosts have not deleted, by host. A host is often drained because it
    /// hangs.
    undeleted: BTreeMap<u32, Undeleted>,
    /// The last step that has found other members than the plan had.
    pub(super) conflict: Option<String>,
}

struct Undeleted {
    groups: BTreeSet<u32>,
    first_error: AdminError,
    /// The host has let a deletion time out, so it is not asked again.
    is_stuck: bool,
}

impl Setbacks {
    pub(super) fn note_undeleted(&mut self, group: u32, node: u32, error: AdminError) {
        let is_stuck = !matches!(error, AdminError::Refused(_));
        let kept = self.undeleted.entry(node).or_insert(Undeleted {
            groups: BTreeSet::new(),
            first_error: error,
            is_stuck,
        });
        kept.groups.insert(group);
        kept.is_stuck |= is_stuck;
    }

    /// The error for a deletion that is not worth asking for.
    pub(super) fn why_stuck(&self, node: u32) -> Option<AdminError> {
        let kept = self.undeleted.get(&node).filter(|kept| kept.is_stuck)?;
        Some(kept.first_error.clone())
    }

    pub(super) fn is_undeleted(&self, group: u32, node: u32) -> bool {
        self.undeleted
            .get(&node)
            .is_some_and(|it| it.groups.contains(&group))
    }

    pub(super) fn keeps_files(&self, node: u32) -> bool {
        self.undeleted.contains_key(&node)
    }

    /// A line for each host that keeps files.
    pub(super) fn undeleted_lines(&self) -> impl Iterator<Item = String> {
        self.undeleted.iter().map(|(node, kept)| {
            format!(
                "{}: node {node} is no member, and keeps its files ({}); repeat the command, or use `delete-group --node {node} --close`",
                out::groups(&kept.groups),
                kept.first_error
            )
        })
    }
}
