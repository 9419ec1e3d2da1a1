//! Advice: the texts that a node shows its operator about the life cycle of its group.
//!
//! Each text says what has happened, names the harmless step first, and ends with the section of
//! the manual that has the details. A test checks the length of each text, and that its section
//! exists.

use std::fmt::Display;

use storage::HistoryId;

use crate::types::NodeId;

/// How a node is run ([`Builder::deployment`](crate::Builder::deployment)).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Deployment {
    /// The operator starts each node, and edits its list.
    #[default]
    Machines,
    /// The nodes are the pods of a StatefulSet, and their list follows from its replicas.
    StatefulSet,
}

const EMPTY: &str = "docs/operating.md#a-lost-or-wrong-data-directory";
const TWO_GROUPS: &str = "docs/operating.md#split-brain";
const ADDRESS: &str = "docs/operating.md#a-node-runs-at-another-address";
const LOST: &str = "docs/operating.md#quorum-loss";
const LIST: &str = "docs/operating.md#editing-the-member-list";
const DIVERGED: &str = "docs/operating.md#log-divergence";
const PODS: &str = "docs/deployment.md#scaling";

/// For an excluded node: `peer` expects another directory of this node. `follows`: the node runs
/// with `follow_list`.
pub(crate) fn replaced(peer: &str, follows: bool) -> String {
    let option = if follows { "" } else { " with --rejoin" };
    format!(
        "{peer} knows this node with another directory, so it takes no part. If its volume is not mounted, mount it. If the peer is \
         wrong, run `ringraft repair --resume`. Otherwise move this directory aside, and start empty{option}. See {EMPTY}"
    )
}

/// For an excluded node: its group and the group of `peer` both claim one member.
pub(crate) fn bootstrapped_over(peer: &str) -> String {
    format!(
        "this node has stopped, with its data intact: its group shares a seat with that of {peer}. If a volume is not mounted, save this \
         directory and mount it. To keep this group, stop both, and run `ringraft repair --resume` here. Otherwise move this directory aside. See {TWO_GROUPS}"
    )
}

/// For an excluded node: an operator has reset the members of its group on `peer`.
pub(crate) fn reset_elsewhere(peer: &str) -> String {
    format!(
        "this node has stopped, with its data intact: the members were reset on {peer}, which may lack commands. To undo that, stop \
         all nodes, run `ringraft repair --resume` on the others, and start only these. Otherwise move this directory aside. See {TWO_GROUPS}"
    )
}

/// For an excluded node: its entry at `index` conflicts with the entry of the leader `peer`.
pub(crate) fn diverged(peer: &str, index: u64) -> String {
    format!(
        "entry {index} conflicts with that of the leader, {peer}: a majority has lost acknowledged entries. This node answers nothing \
         any more. Stop it, and save what only it has with `ringraft backup --data`. See {DIVERGED}"
    )
}

/// A node has connected with another directory than the recorded one. `follows`: this node runs
/// with `follow_list`.
pub(crate) fn other_directory(refusal: &dyn Display, follows: bool) -> String {
    let start = if follows {
        ""
    } else {
        " with --rejoin (rejoin_with_empty_dir)"
    };
    format!(
        "{refusal}. If its volume is not mounted, mount it. If that is lost or outdated, start that node empty{start}. See {EMPTY}"
    )
}

/// A node has connected with a new directory, and already asks for the voter record of its lost
/// directory.
pub(crate) fn new_directory(refusal: &dyn Display) -> String {
    format!(
        "{refusal}, which asks for the seat. A leader gives it; if there is none, start the voters that are down. If its volume \
         is not mounted, mount it. See {EMPTY}"
    )
}

/// The directory of a voter runs at another address than the recorded one.
pub(crate) fn other_address(id: NodeId) -> String {
    format!(
        "node {id} is not at the address of its seat, so it does not count. If it is a copy or an old machine, stop it. If it has \
         moved, run `ringraft admin move`. Without a majority in place, the members have to be reset. See {ADDRESS}"
    )
}

/// Two nodes refuse each other because their histories do not fit.
pub(crate) fn other_history(theirs: HistoryId, ours: HistoryId) -> String {
    format!(
        "the two nodes belong to different groups ({theirs:#x} and {ours:#x}). An empty one waits to be added. Otherwise one was \
         founded twice, restored or reset, or skips a command: check the lists, the volumes and the last repair. See {TWO_GROUPS}"
    )
}

/// An empty node has given up the bootstrap.
pub(crate) fn waiting_to_join() -> String {
    format!(
        "waiting to join: this directory is empty, and the peer belongs to a group that exists, whose leader has to add this node. If \
         the volume is not mounted, mount it. If another group was meant, correct the list. See {EMPTY}"
    )
}

/// Only some members were restored from a backup, so an election needs all voters. The voters `ids`
/// are absent.
pub(crate) fn restore_waits(ids: &str) -> String {
    format!(
        "this restored group waits for {ids}: an empty member votes only if all do, because an absent one may have later commands. \
         Start these as they were, or empty if their volumes are lost. See docs/operating.md#bootstrap"
    )
}

/// A bootstrap cannot begin until the voters `ids` have connected.
pub(crate) fn bootstrap_waits(ids: &str) -> String {
    format!(
        "a new group needs all its voters once, and waits for {ids}. If this node's volume is not mounted, mount it. Otherwise start \
         these with the same list. To begin without them, give the others RINGRAFT_FOUND_WITH_ALL=false (found_with_all). See \
         docs/operating.md#bootstrap"
    )
}

/// The initial members `ids` were absent at the bootstrap, so their voter records are open.
pub(crate) fn open_voter_records(ids: &str) -> String {
    format!(
        "the seats of {ids} are open: these founders vote only after they have connected to a leader. Start every voter that is \
         down: until then the group tolerates fewer failures. See docs/operating.md#bootstrap"
    )
}

/// A node's list differs from the members, but is not pending. `set` is the command that would
/// change the members to match the list.
pub(crate) fn list_ignored(follows: bool, set: &str) -> String {
    let why = if follows {
        ", and only a list that has changed asks for a change"
    } else {
        ""
    };
    format!(
        "the group has others{why}. Correct the list. If it is right, run `{set}`, with the cluster's key or certificates if it has any. See {LIST}"
    )
}

impl Deployment {
    /// Only `count` voters have the edited list, and the leader acts when `enough` voters have it.
    pub(crate) fn too_few_lists(self, count: usize, enough: usize) -> String {
        let step = match self {
            Self::Machines => format!(
                "restart the others that stay with the same list. If too few stay, use `ringraft admin remove`. See {LIST}"
            ),
            Self::StatefulSet => format!("if the others were deleted, scale up again. See {PODS}"),
        };
        format!(
            "the list has changed on {count} of the connected voters, and the members follow it once it has on {enough}: {step}"
        )
    }

    /// The list adds or moves the node `id`, but the leader cannot do that yet, for the reason
    /// `why`.
    pub(crate) fn absent(self, id: NodeId, address: &str, why: &str) -> String {
        let step = match self {
            Self::Machines => {
                format!("Start it with the same list, or correct its line. See {LIST}")
            }
            Self::StatefulSet => {
                format!("Find out why that pod does not run, or scale back. See {PODS}")
            }
        };
        format!(
            "the members do not follow the list yet, because node {id} at {address} {why}. {step}"
        )
    }

    /// The `voters` have no majority without the voters in `gone`. `dir` is the directory of the
    /// group.
    pub(crate) fn lost_majority(self, voters: &str, gone: &str, dir: &str) -> String {
        let steps = match self {
            Self::Machines => format!(
                "Start these as they were. Only if they are gone for good, stop the node with the most recent log, and run \
                 `ringraft repair --unsafe-reset-members {dir}` there"
            ),
            Self::StatefulSet => "Scale up again, so that these pods return with their volumes. Only if those are gone for good, \
                 the members have to be reset"
                .into(),
        };
        format!(
            "no majority: the voters {voters} need the directories of {gone}. {steps}. See {LOST}"
        )
    }
}

#[cfg(test)]
mod tests {
    use storage::Incarnation;

    use super::*;

    #[test]
    fn rejoining_is_named_only_where_the_members_do_not_follow_the_list() {
        for follows in [false, true] {
            let refusal = other_directory(&"refused", follows);
            assert_eq!(refusal.contains("rejoin_with_empty_dir"), !follows);
            assert_eq!(replaced("node 1", follows).contains("--rejoin"), !follows);
        }
    }

    #[test]
    fn each_text_is_short_and_names_a_section_of_the_manual() {
        let (peer, number) = ("node 12", u64::MAX);
        let (ours, theirs) = (Incarnation(number), Incarnation(number));
        let refusal = crate::wire::presence::GroupRefusal::Incarnation { ours, theirs };
        let mut texts = vec![
            replaced(peer, false),
            bootstrapped_over(peer),
            reset_elsewhere(peer),
            diverged(peer, 1 << 40),
            other_directory(&refusal, false),
            new_directory(&refusal),
            restore_waits("4, 5"),
            bootstrap_waits("4, 5"),
            other_history(HistoryId(number), HistoryId(number)),
            other_address(NodeId(12)),
            waiting_to_join(),
            open_voter_records("4, 5"),
            list_ignored(
                true,
                "ringraft admin --peers 10.0.0.1:7100 set 1=10.0.0.1:7100",
            ),
        ];
        for deployment in [Deployment::Machines, Deployment::StatefulSet] {
            texts.extend([
                deployment.too_few_lists(1, 2),
                deployment.absent(
                    NodeId(4),
                    "counter-3.peers.shop.svc:7100",
                    "does not answer",
                ),
                deployment.lost_majority("1, 2, 3", "2, 3", "/var/lib/counter/group-0"),
            ]);
        }
        for text in texts {
            assert!(text.len() <= 310, "{}: {text}", text.len());
            let section = text.rsplit_once(". See ").expect(&text).1;
            let (file, anchor) = section.split_once('#').expect(&text);
            let manual = std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR")));
            let manual = manual.expect(file).to_lowercase().replace(',', "");
            let heading = format!("# {}\n", anchor.replace('-', " "));
            assert!(manual.contains(&heading), "{section}");
        }
    }
}
