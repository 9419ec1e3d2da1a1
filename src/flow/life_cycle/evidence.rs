//! Founding needs evidence: an empty directory is no proof of a new group, and a node with history outranks any list.
//!
//! When a node meets one of another group (another cluster id, another founding number, or see [`precedes`]) that has history:
//!
//! | this node | the other node | outcome |
//! |---|---|---|
//! | has no entries | is on this node's list, or has this node as a member | this node gives up founding, and waits to join |
//! | has founded its group, or has joined it with a founder's id and address | is older, and has this node as a member | this node is excluded |
//! | is of a group that did not begin with a reset | is older, and has the id and the address of one of this group's founders | this node is excluded |
//! | anything else | | they only refuse each other |
//!
//! Both sides compare the same two times of creation, so at most one of them yields, whatever their clocks show. An excluded node tells
//! the members that count it, and they follow: its whole side stops.
//!
//! "Has as a member" needs the id *and* the address, by the log. So a typing error in a list, which makes a node dial a stranger, stops
//! no cluster. Clusters with different names never outrank each other once they have history. A restore is no accident, so its group
//! yields only to a node with a leader, and not to a leftover of the old group that cannot serve.

use storage::Member;

use crate::wire::standing::Standing;

/// This node.
pub(crate) struct Own<'a> {
    pub(crate) id: u64,
    pub(crate) cluster: u64,
    pub(crate) standing: &'a Standing,
    pub(crate) has_entries: bool,
    /// It has founded its group, whose members were not reset since.
    pub(crate) is_founder: bool,
    /// It was the only founder. So no other directory with its id belongs to its history.
    pub(crate) is_sole_founder: bool,
}

/// The other node.
pub(crate) struct Other<'a> {
    pub(crate) id: u64,
    pub(crate) cluster: u64,
    pub(crate) standing: &'a Standing,
    /// This node is known to have dialed it.
    pub(crate) was_dialed: bool,
    /// This node has met it with this directory, in its own group.
    pub(crate) was_met: bool,
    /// The member with its id has founded this node's group, and still has the address of then.
    pub(crate) is_founder: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This node waits to join the group of this cluster.
    Wait { cluster: u64 },
    /// This node's group was founded over a member of the other's.
    FoundedOver,
}

/// How one node has another one: by id alone, also at its address, or so in its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Has {
    Not,
    Elsewhere,
    Listed,
    Member,
}

fn has(holder: &Standing, id: u64, other: &Standing) -> Has {
    let places = holder.places_of(id);
    let each = places.map(
        |place| match (place.address == other.own_address, place.is_member) {
            (true, true) => Has::Member,
            (true, false) => Has::Listed,
            (false, _) => Has::Elsewhere,
        },
    );
    each.max().unwrap_or(Has::Not)
}

/// What the other node's standing means for this one, by the table above.
pub(crate) fn judge(own: &Own<'_>, other: &Other<'_>) -> Option<Verdict> {
    let (ours, theirs) = (own.standing, other.standing);
    let is_same_cluster = own.cluster == other.cluster;
    let is_same_group = is_same_cluster && [0, theirs.founding].contains(&ours.founding);
    let is_predecessor = is_same_cluster && own.has_entries && precedes(other.id, theirs, ours);
    if !theirs.has_history || is_same_group && !is_predecessor {
        return None;
    }
    let (we_have, they_have) = (has(ours, other.id, theirs), has(theirs, own.id, ours));
    // A node that has this one's id at another address has dialed the wrong machine, unless this node has dialed it.
    let is_listed = match we_have {
        Has::Not => false,
        Has::Elsewhere => other.was_dialed || they_have != Has::Elsewhere,
        Has::Listed | Has::Member => true,
    };
    if !own.has_entries && (is_listed || they_have == Has::Member) {
        // In a cluster that has this node's id on another machine, it would displace that machine's connections.
        let is_welcome = they_have != Has::Elsewhere || ours.replaces_anywhere;
        let adopts = is_welcome && !ours.is_named;
        let cluster = if adopts { other.cluster } else { own.cluster };
        return Some(Verdict::Wait { cluster });
    }
    let is_comparable = is_same_cluster || !(ours.is_named && theirs.is_named);
    let is_older = theirs.created_us < ours.created_us && !other.was_met;
    // One address may be written in two ways. Then only this node's own dial, by the log, shows that it is the same.
    let is_dialed_by_log = other.was_dialed && ours.places_of(other.id).all(|it| it.is_member);
    let is_in_place = we_have == Has::Member || is_dialed_by_log;
    let place = (own.id as u32, ours.own_address);
    let has_founders_place = own.is_founder || ours.founders.contains(&place);
    let overlaps =
        has_founders_place && they_have == Has::Member || other.is_founder && is_in_place;
    let is_rival = theirs.has_leader || !ours.is_restored;
    (is_comparable && is_rival && is_older && (overlaps || is_predecessor))
        .then_some(Verdict::FoundedOver)
}

/// Whether node `id` has founded a group alone, and a later directory in its place has founded the `younger` one. The two groups have
/// the same number. No directory of a group is older than its only founder, whose age all its nodes have.
pub(crate) fn precedes(id: u64, older: &Standing, younger: &Standing) -> bool {
    let is_in_place = *younger.founders == [(id as u32, older.own_address)];
    let is_founder = !older.has_joined && older.founding == younger.founding;
    // Nodes that have joined a directory of an earlier version have the time 1.
    is_in_place && is_founder && older.created_us.max(1) < younger.created_us
}

/// Whether a peer that knows this node with another directory speaks of the same group. Two clusters with one name and the same ids
/// refuse each other's directories too, when a wrong address lets them meet; neither has to stop for that.
pub(crate) fn is_same_group(own: &Own<'_>, peer: u64, theirs: &Standing) -> bool {
    let (we_have, they_have) = (
        has(own.standing, peer, theirs),
        has(theirs, own.id, own.standing),
    );
    let is_known = we_have != Has::Not || own.is_sole_founder;
    is_known && (we_have.max(they_have) == Has::Member || we_have.min(they_have) == Has::Listed)
}

/// Whether this member is believed when it says that the group was founded over another. Any directory may connect as a learner that the
/// log does not name, also one of the group that has to stop.
pub(crate) fn speaks_for_group(member: &Member, theirs: &Standing) -> bool {
    member.voter || member.incarnation == theirs.incarnation
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::standing::{Place, address_number};

    /// A node at `address` whose log and list have these nodes, such as `1=a 2?b`: a member at a, and a listed node at b.
    fn standing(address: &str, places: &str, founding: u64, created_us: u64) -> Standing {
        let place = |one: &str| Place {
            id: one[..1].parse().unwrap(),
            address: address_number(&one[2..]),
            is_member: &one[1..2] == "=",
        };
        Standing {
            founding,
            created_us,
            has_history: true,
            own_address: address_number(address),
            places: places.split_whitespace().map(place).collect(),
            ..Standing::default()
        }
    }

    /// Node 2 of cluster 20, a founder.
    fn own(standing: &Standing, has_entries: bool) -> Own<'_> {
        Own {
            id: 2,
            cluster: 20,
            standing,
            has_entries,
            is_founder: true,
            is_sole_founder: standing.places.len() == 1,
        }
    }

    /// Node 1 of cluster 10, which has dialed.
    fn other(standing: &Standing) -> Other<'_> {
        Other {
            id: 1,
            cluster: 10,
            standing,
            was_dialed: false,
            was_met: false,
            is_founder: false,
        }
    }

    #[test]
    fn an_empty_node_waits_for_a_node_with_history() {
        let wait = |cluster| Some(Verdict::Wait { cluster });
        for (list, theirs, was_dialed, expected) in [
            ("1=a 2=b 3=c", "1=a 2?b 3?c", false, wait(10)),
            ("1=a 2=b 3=c", "1=a", true, wait(10)),
            ("1=localhost 2=b", "1=a", true, wait(10)),
            ("2=b", "1=a 2=b", false, wait(10)),
            // This node's list names a node of a cluster that has another node 2.
            ("1=a 2=b", "1=a 2=x", true, wait(20)),
            // The other node's list has a wrong address.
            ("2=b", "1=a 2=x 2?b", false, None),
            ("1=y 2=b", "1=a 2=x", false, None),
        ] {
            let (ours, mut theirs) = (standing("b", list, 2, 5), standing("a", theirs, 1, 9));
            let judged = |theirs: &Standing| {
                let other = Other {
                    was_dialed,
                    ..other(theirs)
                };
                judge(&own(&ours, false), &other)
            };
            assert_eq!(judged(&theirs), expected, "{list}");
            theirs.has_history = false;
            assert_eq!(judged(&theirs), None, "{list}");
        }
    }

    #[test]
    fn a_node_that_has_joined_and_has_no_entries_is_not_bound_to_its_group() {
        let (ours, theirs) = (
            standing("b", "1?a 2?b", 2, 5),
            standing("a", "1=a 2=b", 1, 4),
        );
        let own = Own {
            is_founder: false,
            ..own(&ours, false)
        };
        assert_eq!(
            judge(&own, &other(&theirs)),
            Some(Verdict::Wait { cluster: 10 })
        );
    }

    #[test]
    fn a_named_cluster_keeps_its_name() {
        let (mut ours, mut theirs) = (
            standing("b", "1=a 2=b", 2, 5),
            standing("a", "1=a 2=b", 1, 1),
        );
        (ours.is_named, theirs.is_named) = (true, true);
        let waits = Some(Verdict::Wait { cluster: 20 });
        assert_eq!(judge(&own(&ours, false), &other(&theirs)), waits);
        assert_eq!(judge(&own(&ours, true), &other(&theirs)), None);
    }

    #[test]
    fn the_younger_of_two_histories_stops_if_they_share_a_member() {
        let stops = Some(Verdict::FoundedOver);
        for (log, theirs, is_founder, expected) in [
            ("1=a 2=b 3=c", "1=a 2?b 3?c", true, stops),
            ("2=b", "1=a 2=b 3=c", false, stops),
            // A typing error in the list of one side.
            ("2=b", "1=a 2=x 2?b", false, None),
            ("1=y 1?a 2=b", "1=a 2=x", true, None),
            // The founder 1 of this group is at another address than the node 1 whose list has the error.
            ("1=y 2=b", "1=a 2=x 2?b", true, None),
        ] {
            let judged = |created_us, was_met| {
                let (ours, theirs) = (
                    standing("b", log, 2, 5),
                    standing("a", theirs, 1, created_us),
                );
                let other = Other {
                    is_founder,
                    was_met,
                    ..other(&theirs)
                };
                judge(&own(&ours, true), &other)
            };
            assert_eq!(judged(4, false), expected, "{log}");
            assert_eq!(judged(0, false), expected, "{log}, of an earlier version");
            assert_eq!(judged(5, false), None, "{log}, as old");
            assert_eq!(judged(4, true), None, "{log}, once of this group");
        }
    }

    #[test]
    fn a_node_whose_members_were_reset_does_not_yield_to_the_former_ones() {
        let (ours, theirs) = (standing("b", "2=b", 2, 5), standing("a", "1=a 2=b", 1, 4));
        let own = Own {
            is_founder: false,
            ..own(&ours, true)
        };
        assert_eq!(judge(&own, &other(&theirs)), None);
    }

    #[test]
    fn a_node_that_has_joined_stops_only_for_a_founder() {
        let stops = Some(Verdict::FoundedOver);
        for (founder, theirs, is_founder, expected) in [
            ((1, "a"), "1=a", true, stops),
            ((2, "b"), "1=a 2=b", false, stops),
            // An administrator of the older group has added this node by mistake.
            ((3, "c"), "1=a 2=b", false, None),
        ] {
            let mut ours = standing("b", "1=a 2=b 3=c", 2, 5);
            ours.founders = [(founder.0, address_number(founder.1))].into();
            let theirs = standing("a", theirs, 1, 4);
            let own = Own {
                is_founder: false,
                ..own(&ours, true)
            };
            let other = Other {
                is_founder,
                ..other(&theirs)
            };
            assert_eq!(judge(&own, &other), expected, "{founder:?}");
        }
    }

    #[test]
    fn a_learner_stops_its_group_only_if_the_log_names_its_directory() {
        let theirs = Standing {
            incarnation: 7,
            ..Standing::default()
        };
        let learner = |incarnation| Member {
            voter: false,
            learner: true,
            incarnation,
            ..Member::voter(1, "a")
        };
        assert!(speaks_for_group(&Member::voter(1, "a"), &theirs));
        assert!(speaks_for_group(&learner(7), &theirs));
        assert!(!speaks_for_group(&learner(0), &theirs));
    }

    #[test]
    fn a_refusal_of_the_directory_counts_only_within_a_group() {
        for (ours, theirs, expected) in [
            ("1=a 2=b", "1=a 2=b", true),
            ("1=a 2=b", "1=a 2=x", true),
            ("2=b", "1=a 2=b", true),
            ("1=y 1?a 2=z 2?b", "1=y 2=z 2?b", true),
            // A wrong address leads to another cluster with the same name.
            ("1=y 1?a 2=b", "1=a 2=x", false),
            ("1=y 2=b", "1=a 2=x 2?b", false),
            // A former member knows an earlier directory.
            ("2=b 3=c", "1=a 2=b", false),
        ] {
            let (log, theirs) = (standing("b", ours, 1, 5), standing("a", theirs, 1, 4));
            assert_eq!(
                is_same_group(&own(&log, true), 1, &theirs),
                expected,
                "{ours}"
            );
        }
    }
}
