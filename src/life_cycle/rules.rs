//! The rules of a group's life cycle: whose votes count, and when a node stops itself.
//!
//! A *history* is the log of a group since its founding, restore or reset. A *seat* is a voter's
//! place in the log: its id, its address and the directory that holds it. A founder that was absent
//! has an *open* seat.
//!
//! These functions read no clock and have no state. `admission/` gathers their inputs and carries
//! out the results. `tests/model` includes this very file, so it uses nothing else of the crate.
//! `docs/life-cycle-rules.md` has the rules and their reasons.

use storage::{HistoryId, Incarnation};

/// Identifies a history.
///
/// The low half of the number stands for the ids and roles of the founders. The first leader draws
/// the high half, and writes it to the log with the seats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// 0: the node waits to join a group.
    pub(crate) id: HistoryId,
    /// The node is a founder without commands, and does not know that the seats are committed. Only
    /// the low half counts.
    pub(crate) is_tentative: bool,
}

impl History {
    /// Whether two nodes may be of one history. Otherwise they exchange no entry, snapshot or vote.
    pub(crate) fn fits(self, other: Self) -> bool {
        if self.id.is_none() || other.id.is_none() {
            true
        } else if self.is_tentative || other.is_tentative {
            self.id.has_same_list(other.id)
        } else {
            self.id == other.id
        }
    }

    /// Whether a node takes entries from a leader that fits. A tentative leader may be about to
    /// begin another history, and its entries would replace the commands. One whose log has the
    /// number that this node's history has `drawn` only lacks the news of its commit.
    pub(crate) fn may_follow(has_commands: bool, drawn: Option<HistoryId>, leader: Self) -> bool {
        !has_commands || !leader.is_tentative || drawn == Some(leader.id)
    }
}

/// How another history is related to a node's own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ancestry {
    #[default]
    None,
    /// The two differ only in the commands that they skip.
    Same,
    /// The other was reset from this one, once or several times.
    Descendant,
    Ancestor,
    /// Both were reset from one history.
    Sibling,
}

impl Ancestry {
    /// Compares two *lineages*: a history's number without skipped commands, and then those of its
    /// ancestors.
    pub(crate) fn of(own: &[HistoryId], other: &[HistoryId]) -> Self {
        match (own, other) {
            ([ours, ..], [theirs, ..]) if ours == theirs => Self::Same,
            ([ours, ..], _) if other.contains(ours) => Self::Descendant,
            (_, [theirs, ..]) if own.contains(theirs) => Self::Ancestor,
            _ if own.iter().any(|history| other.contains(history)) => Self::Sibling,
            _ => Self::None,
        }
    }
}

/// A node's seat: the log's record of the node's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Seat {
    /// The node is no member, or a learner whose directory is not named.
    None,
    /// The node is a founding voter, and the log has no seats yet.
    Founder,
    /// The node is a founding voter, and was absent when the seats were written.
    Open,
    /// The directory with this incarnation holds it.
    Held(Incarnation),
}

impl Seat {
    /// Whether the member is the node with this directory. Only such a node campaigns.
    pub(crate) fn is_of(self, incarnation: Incarnation, has_joined: bool) -> bool {
        match self {
            Self::None => true,
            Self::Founder => !has_joined,
            Self::Open => false,
            Self::Held(holder) => holder == incarnation,
        }
    }

    /// Whether the votes and acknowledgements of an admitted peer count. A directory takes an open
    /// seat by an entry, not by connecting.
    pub(crate) fn counts(self) -> bool {
        self != Self::Open
    }
}

/// A peer's directory, as the peer announces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Directory {
    pub(crate) incarnation: Incarnation,
    pub(crate) history: History,
    /// The peer's operator has declared its earlier directory lost.
    pub(crate) replaces: bool,
    /// The peer did not found its group.
    pub(crate) has_joined: bool,
    pub(crate) place: Place,
}

/// Where a node runs. Each address is a checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    /// 0: the node is of a release that does not announce it.
    pub(crate) address: u32,
    /// Its seat's address in its own log, which may be spelled otherwise. 0: the node *has moved*
    /// from a confirmed one.
    pub(crate) seat: u32,
}

impl Place {
    /// A directory that was left behind after a move has not moved. Its log lacks the move, so
    /// Raft's own rule refuses it a vote.
    pub(crate) fn has_moved(self) -> bool {
        self.seat == 0
    }

    pub(crate) fn is_at(self, address: u32) -> bool {
        [self.address, self.seat].contains(&address)
    }
}

/// The facts that a node knows when a peer with a fitting history connects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known {
    pub(crate) seat: Seat,
    /// The directory with which the peer has connected before; 0 if it has not.
    pub(crate) met: Incarnation,
    /// The node has members. One that waits to join has none.
    pub(crate) has_members: bool,
    /// The group began with a backup, and has the members of then.
    pub(crate) is_restored: bool,
    /// The node and the peer are the only voters.
    pub(crate) is_pair: bool,
    /// The address of the seat, if a leader has seen its holder announce that very one; or that of
    /// a learner without a seat.
    pub(crate) address: Option<u32>,
    /// The members in force give the peer a new address, and are not known to be committed. The
    /// move of another member does not matter: its commit may need this peer.
    pub(crate) is_moving: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The peer is heard, and counts as far as its seat does ([`Seat::counts`]).
    Admitted,
    /// The peer is heard, and its votes and acknowledgements are dropped. It may lead by entries
    /// that this node lacks.
    Heard,
    /// The holder's directory runs at another address. It is heard like that, but gets no vote if
    /// it [has moved](Place::has_moved).
    Elsewhere,
    /// The node expects the directory `known`.
    Refused { known: Incarnation },
}

/// Decides about a peer whose history fits.
pub(crate) fn admit(known: &Known, peer: &Directory) -> Admission {
    let is_as_met = known.met.allows(peer.incarnation);
    let (is_admitted, expected) = match known.seat {
        Seat::Open => (true, Incarnation::NONE),
        Seat::Held(holder) => (
            holder == peer.incarnation || replaces_partner(known, peer),
            holder,
        ),
        // Empty directories elect a restored node, but never one of themselves.
        Seat::Founder if peer.has_joined => (known.is_restored, Incarnation::NONE),
        Seat::Founder | Seat::None => (is_as_met || peer.has_joined || peer.replaces, known.met),
    };
    let was_added = peer.has_joined && peer.history.id.is_some();
    if !is_admitted && !was_added && known.has_members {
        Admission::Refused { known: expected }
    } else if !is_in_place(known, peer) {
        Admission::Elsewhere
    } else if is_admitted {
        Admission::Admitted
    } else {
        Admission::Heard
    }
}

/// Whether the peer is a new directory in place of the lost one of a pair. Each quorum of a pair
/// includes this node, so the peer's lost promises protected nothing.
fn replaces_partner(known: &Known, peer: &Directory) -> bool {
    let is_new = known.seat != Seat::Held(peer.incarnation);
    known.is_pair && is_new && peer.has_joined && peer.replaces
}

/// A node that has moved counts once its move is committed, so by a majority without it. Each
/// quorum with its old machine then has a voter that refuses that machine. In a pair this node is
/// that voter, as soon as its log has the move. A log that lacks the peer's seat is behind, so the
/// peer's own log decides. Otherwise a copy would get this node's vote. But if it has the peer as a
/// learner at the new address, the peer may have lost its seat without knowing it. It is admitted,
/// and gets no vote (`admission/frames.rs`).
fn is_in_place(known: &Known, peer: &Directory) -> bool {
    let place = peer.place;
    let is_held = known.seat == Seat::Held(peer.incarnation);
    let is_at_seat = known.address.is_none_or(|seat| place.is_at(seat));
    if place.address == 0 {
        true
    } else if place.has_moved() {
        let is_recorded = known.is_pair || !known.is_moving;
        let is_learner = known.seat == Seat::None && known.address.is_some();
        (is_held || is_learner) && is_at_seat && is_recorded || replaces_partner(known, peer)
    } else {
        !is_held || is_at_seat
    }
}

/// Whether a peer is an *empty voter*: a voter of a restored group that has started without the
/// backup. It may replace a directory that has acknowledged commands. So until the log has seats,
/// its vote counts only if all voters grant theirs, and a leader has to be elected again when a new
/// one connects.
pub(crate) fn is_empty_voter(is_restored: bool, has_joined: bool) -> bool {
    is_restored && has_joined
}

/// Whether the first seats name the empty voters. `others`: the voters that the leader has met
/// with another directory, itself included.
///
/// If these are a majority, they commit the seats alone. Otherwise some of them could miss the
/// seats, and elect a restored directory whose id a second machine has taken.
pub(crate) fn names_empty_voters(others: usize, voters: usize) -> bool {
    2 * others <= voters
}

/// The role that a node's log or list gives another node. From `Listed` on, both the id and the
/// address are the other node's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Relation {
    /// Neither the node's log nor its list has the other's id.
    #[default]
    Unknown,
    /// The node's log or list has the other's id with another address.
    Elsewhere,
    /// Only the node's list has the other.
    Listed,
    /// The node's log has the other as a member without a seat.
    Member,
    /// The node's log has a seat for the other, held by some directory.
    Seat,
    /// The node's log has an open seat for the other.
    OpenSeat,
}

/// One of two nodes that meet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Side {
    pub(crate) history: History,
    /// How the node's log or list names the other node.
    pub(crate) relation: Relation,
    /// The node's cluster has a name.
    pub(crate) is_named: bool,
    /// The node's log is not empty. For the other node: the entries are a leader's or a backup's,
    /// and it is not stopped.
    pub(crate) has_entries: bool,
    /// A client has written to the node's history.
    pub(crate) is_written: bool,
    /// The node's log has seats.
    pub(crate) is_seated: bool,
    /// The node leads, or is connected to its leader.
    pub(crate) has_leader: bool,
    pub(crate) leads: bool,
}

/// Two nodes meet, as one of them sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meeting {
    pub(crate) own: Side,
    pub(crate) other: Side,
    pub(crate) is_same_cluster: bool,
    pub(crate) ancestry: Ancestry,
    /// This node's log names its own directory.
    pub(crate) has_seat: bool,
    pub(crate) is_only_voter: bool,
    /// This node has dialed the other.
    pub(crate) was_dialed: bool,
    /// This node's log names the other's directory.
    pub(crate) is_holder: bool,
    /// The other node refuses this node's directory, with which this node has founded or restored
    /// its group.
    pub(crate) is_refused: bool,
    /// This node's group began with a backup. That matters only if the other node is at an open
    /// seat.
    pub(crate) is_restored: bool,
    /// With an empty log, this node asks for the seat of its lost directory.
    pub(crate) replaces: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// This node has no entries. It founds nothing, and waits until a leader adds it.
    Wait,
    /// This node stops. Its data stay as they are.
    Stop(Cause),
}

/// Why a node stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Cause {
    /// Another directory has the node's place in its own history.
    Replaced,
    /// No client has written to the node's history, which shares a seat with a written one.
    Unwritten,
    /// A node of another, written history is where its group has an open seat.
    FoundedOver,
    /// The node is the only voter, and another history has its seat, or was reset from the same
    /// one.
    SeatTaken,
    /// An operator has reset the members on another member's directory, at that member's address.
    Reset,
}

/// Returns the verdict of a meeting for this node alone. `None`: it goes on, and refuses a node
/// that does not fit.
pub(crate) fn judge(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, other, .. } = meeting;
    if meeting.is_same_cluster && own.history.fits(other.history) {
        return meeting.is_refused.then(|| judge_refusal(meeting))?;
    }
    if !other.has_entries {
        return None;
    }
    if !own.has_entries {
        let is_meant = match other.relation {
            // It has dialed the wrong machine, unless this node has dialed it.
            Relation::Elsewhere => meeting.was_dialed,
            // A host also dials former peers, such as a node whose list had a wrong line. Within a
            // cluster the dialer is not known.
            Relation::Unknown => meeting.was_dialed || meeting.is_same_cluster,
            _ => true,
        };
        let is_listed =
            own.relation >= Relation::Listed || own.relation == Relation::Elsewhere && is_meant;
        return (is_listed || other.relation >= Relation::Member).then_some(Verdict::Wait);
    }
    if meeting.ancestry == Ancestry::Descendant
        && meeting.has_seat
        && meeting.is_holder
        && own.relation == Relation::Seat
    {
        return Some(Verdict::Stop(Cause::Reset));
    }
    let have_other_names = !meeting.is_same_cluster && own.is_named && other.is_named;
    // Only a leader knows that its group is not settled: the log of any other node may be behind.
    if !own.leads
        || have_other_names
        || matches!(meeting.ancestry, Ancestry::Same | Ancestry::Ancestor)
    {
        return None;
    }
    let shares_seat = own.relation >= Relation::Seat || other.relation >= Relation::Member;
    // A restore is no accident, so a leftover of the old group that cannot serve does not stop it.
    let is_founded_over =
        own.relation == Relation::OpenSeat && (other.has_leader || !meeting.is_restored);
    let is_rival = other.leads && other.relation == Relation::Seat
        || meeting.ancestry == Ancestry::Sibling && own.relation >= Relation::Listed;
    let cause = match (own.is_written, other.is_written) {
        (true, false) => return None,
        (false, true) if shares_seat => Cause::Unwritten,
        (true, true) if is_founded_over => Cause::FoundedOver,
        _ if meeting.is_only_voter && is_rival => Cause::SeatTaken,
        _ => return None,
    };
    Some(Verdict::Stop(cause))
}

/// The other node is of this node's history, and expects another directory. Where there are seats,
/// the refusal is enough.
fn judge_refusal(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, other, .. } = meeting;
    let is_outranked = match (own.has_entries, own.is_seated) {
        (false, _) if meeting.replaces => return Some(Verdict::Wait),
        (false, _) => own.relation != Relation::Unknown,
        // Two clusters of an earlier release with one name and the same ids have the same number. A
        // wrong address stops neither.
        (true, false) => {
            let is_same_group = own.relation.max(other.relation) >= Relation::Member
                || own.relation.min(other.relation) >= Relation::Listed;
            // A member that catches up expects the earlier directories of a member.
            is_same_group
                && own.relation != Relation::Unknown
                && !(own.has_leader && meeting.is_holder)
        }
        (true, true) => meeting.is_only_voter && other.leads && other.relation == Relation::Seat,
    };
    is_outranked.then_some(Verdict::Stop(Cause::Replaced))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader of a group with seats, to which a client has written.
    fn serving(number: u64, relation: Relation) -> Side {
        Side {
            history: History {
                id: HistoryId(number),
                is_tentative: false,
            },
            relation,
            is_named: false,
            has_entries: true,
            is_written: true,
            is_seated: true,
            has_leader: true,
            leads: true,
        }
    }

    /// Two such groups. Each argument says how one has the other's node.
    fn meeting(own: Relation, other: Relation) -> Meeting {
        Meeting {
            own: serving(1 << 32, own),
            other: serving(2 << 32 | 7, other),
            is_same_cluster: true,
            has_seat: true,
            ..Meeting::default()
        }
    }

    fn verdict(own: Relation, other: Relation, change: impl Fn(&mut Meeting)) -> Option<Verdict> {
        let mut meeting = meeting(own, other);
        change(&mut meeting);
        judge(&meeting)
    }

    #[test]
    fn an_empty_node_waits_for_a_history_that_it_lists_or_that_has_it() {
        let empty = |it: &mut Meeting| it.own.has_entries = false;
        assert_eq!(
            verdict(Relation::Listed, Relation::Unknown, empty),
            Some(Verdict::Wait)
        );
        assert_eq!(
            verdict(Relation::Unknown, Relation::Seat, empty),
            Some(Verdict::Wait)
        );
        assert_eq!(verdict(Relation::Unknown, Relation::Listed, empty), None);
    }

    #[test]
    fn an_empty_node_with_a_corrected_list_ignores_the_cluster_that_still_dials_it() {
        let empty = |is_same_cluster, was_dialed| {
            verdict(Relation::Elsewhere, Relation::Unknown, |it| {
                it.own.has_entries = false;
                (it.is_same_cluster, it.was_dialed) = (is_same_cluster, was_dialed);
            })
        };
        assert_eq!(empty(false, false), None);
        // The listed address may be another spelling of the other node's.
        assert_eq!(empty(false, true), Some(Verdict::Wait));
        assert_eq!(empty(true, false), Some(Verdict::Wait));
    }

    #[test]
    fn a_settled_group_stops_for_nothing_but_a_reset_at_a_seat() {
        let all = [
            Relation::Unknown,
            Relation::Elsewhere,
            Relation::Listed,
            Relation::Member,
            Relation::Seat,
        ];
        for (own, other) in all
            .into_iter()
            .flat_map(|own| all.map(|other| (own, other)))
        {
            for ancestry in [
                Ancestry::None,
                Ancestry::Same,
                Ancestry::Descendant,
                Ancestry::Ancestor,
                Ancestry::Sibling,
            ] {
                for is_holder in [false, true] {
                    let found = verdict(own, other, |it| {
                        (it.ancestry, it.is_holder) = (ancestry, is_holder)
                    });
                    let is_order =
                        (ancestry, is_holder, own) == (Ancestry::Descendant, true, Relation::Seat);
                    assert_eq!(found, is_order.then_some(Verdict::Stop(Cause::Reset)));
                }
            }
            let refused =
                |it: &mut Meeting| (it.other.history, it.is_refused) = (it.own.history, true);
            assert_eq!(verdict(own, other, refused), None);
        }
    }

    #[test]
    fn only_a_leader_stops_because_its_group_is_not_settled() {
        type Change = fn(&mut Meeting);
        let cases: [(Relation, Change, Cause); 3] = [
            (
                Relation::Seat,
                |it| it.own.is_written = false,
                Cause::Unwritten,
            ),
            (Relation::OpenSeat, |_| (), Cause::FoundedOver),
            (
                Relation::Unknown,
                |it| it.is_only_voter = true,
                Cause::SeatTaken,
            ),
        ];
        let harmless: [Change; 4] = [
            |it| it.own.leads = false,
            |it| it.ancestry = Ancestry::Same,
            |it| it.ancestry = Ancestry::Ancestor,
            |it| (it.is_same_cluster, it.own.is_named, it.other.is_named) = (false, true, true),
        ];
        for (own, unsettle, cause) in cases {
            assert_eq!(
                verdict(own, Relation::Seat, unsettle),
                Some(Verdict::Stop(cause))
            );
            for change in harmless {
                let both = |it: &mut Meeting| [unsettle, change].iter().for_each(|one| one(it));
                assert_eq!(verdict(own, Relation::Seat, both), None, "{cause:?}");
            }
        }
    }

    #[test]
    fn a_written_group_yields_neither_to_an_unused_node_nor_after_a_restore_to_a_leftover() {
        let unused = |it: &mut Meeting| it.other.is_written = false;
        assert_eq!(verdict(Relation::OpenSeat, Relation::Seat, unused), None);
        let is_unused = |it: &mut Meeting| it.own.is_written = false;
        assert_eq!(
            verdict(Relation::Unknown, Relation::Listed, is_unused),
            None
        );
        let is_alone = |it: &mut Meeting| it.is_only_voter = true;
        assert_eq!(verdict(Relation::Unknown, Relation::Member, is_alone), None);
        let leftover = |it: &mut Meeting| (it.is_restored, it.other.has_leader) = (true, false);
        assert_eq!(verdict(Relation::OpenSeat, Relation::Seat, leftover), None);
    }

    #[test]
    fn the_only_voter_yields_to_a_listed_sibling_but_not_to_a_follower() {
        let alone = |ancestry, own| {
            verdict(own, Relation::Seat, |it| {
                (it.is_only_voter, it.ancestry, it.other.leads) = (true, ancestry, false);
            })
        };
        assert_eq!(
            alone(Ancestry::Sibling, Relation::Listed),
            Some(Verdict::Stop(Cause::SeatTaken))
        );
        assert_eq!(alone(Ancestry::Sibling, Relation::Unknown), None);
        assert_eq!(alone(Ancestry::None, Relation::Listed), None);
    }

    #[test]
    fn an_abandoned_volume_with_more_resets_is_no_descendant() {
        let lineage = |ids: &[u64]| Vec::from_iter(ids.iter().copied().map(HistoryId));
        let ancestry = |own: &[u64], other: &[u64]| Ancestry::of(&lineage(own), &lineage(other));
        assert_eq!(ancestry(&[2, 1], &[4, 3, 1]), Ancestry::Sibling);
        assert_eq!(ancestry(&[1], &[4, 3, 1]), Ancestry::Descendant);
        assert_eq!(ancestry(&[4, 3, 1], &[3, 1]), Ancestry::Ancestor);
        assert_eq!(ancestry(&[2, 1], &[2]), Ancestry::Same);
        assert_eq!(ancestry(&[2, 1], &[5]), Ancestry::None);
    }

    #[test]
    fn a_node_that_lacks_the_seat_of_a_copy_does_not_count_it() {
        for seat in [Seat::None, Seat::Founder, Seat::Open] {
            let known = Known {
                seat,
                met: Incarnation(7),
                has_members: true,
                is_restored: false,
                is_pair: false,
                address: None,
                is_moving: false,
            };
            let at = |address, seat| Directory {
                incarnation: Incarnation(7),
                place: Place { address, seat },
                ..Directory::default()
            };
            assert_eq!(admit(&known, &at(10, 10)), Admission::Admitted);
            assert_eq!(admit(&known, &at(20, 0)), Admission::Elsewhere);
        }
    }

    #[test]
    fn a_former_voter_that_has_moved_is_a_learner_only_at_its_recorded_address() {
        let known = Known {
            seat: Seat::None,
            met: Incarnation(7),
            has_members: true,
            is_restored: false,
            is_pair: false,
            address: Some(20),
            is_moving: false,
        };
        let at = |address| Directory {
            incarnation: Incarnation(7),
            place: Place { address, seat: 0 },
            ..Directory::default()
        };
        assert_eq!(admit(&known, &at(20)), Admission::Admitted);
        assert_eq!(admit(&known, &at(30)), Admission::Elsewhere);
    }

    #[test]
    fn a_holder_counts_at_its_seat_and_after_a_move_that_is_committed() {
        let (old, new) = (10, 20);
        for (case, seat, is_moving, is_pair, (address, own_seat), counts) in [
            ("in place", Some(old), true, false, (old, old), true),
            ("respelled", Some(old), false, false, (new, old), true),
            ("an earlier release", Some(old), false, false, (0, 0), true),
            ("never announced", None, false, false, (new, 0), true),
            ("a copy", Some(old), false, false, (new, 0), false),
            ("being moved", Some(new), true, false, (new, 0), false),
            ("moved", Some(new), false, false, (new, 0), true),
            ("a copy in a pair", Some(old), false, true, (new, 0), false),
            (
                "being moved in a pair",
                Some(new),
                true,
                true,
                (new, 0),
                true,
            ),
            ("left behind", Some(new), true, true, (old, old), false),
        ] {
            let known = Known {
                seat: Seat::Held(Incarnation(7)),
                met: Incarnation(7),
                has_members: true,
                is_restored: false,
                is_pair,
                address: seat,
                is_moving,
            };
            let peer = Directory {
                incarnation: Incarnation(7),
                place: Place {
                    address,
                    seat: own_seat,
                },
                ..Directory::default()
            };
            assert_eq!(
                admit(&known, &peer) == Admission::Admitted,
                counts,
                "{case}"
            );
        }
    }
}
