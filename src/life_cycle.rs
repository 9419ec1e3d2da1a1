//! The rules of a group's life cycle: whose votes count, and which of two groups stops when they meet.
//!
//! A *history* is the log of a group since its founding, restore or reset. A *seat* is a voter's place in the log: its id, its
//! address and the directory that holds it. A founder that was absent has an *open* seat.
//!
//! These functions read no clock and have no state. `flow/network` gathers their inputs and carries out the results. `tests/model`
//! includes this very file, so it uses nothing else of the crate. `docs/life-cycle.md` has the rules as tables, and `docs/design.md` the reasons.

/// Identifies a history.
///
/// The low half of the number stands for the ids and roles of the founders. The first leader draws the high half, and writes it to the
/// log with the seats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[repr(Rust, packed)] // A host keeps one for each group and peer.
pub(crate) struct History {
    /// 0: the node waits to join a group.
    pub(crate) number: u64,
    /// The node is a founder without commands, and does not know that the seats are committed. Only the low half counts.
    pub(crate) is_tentative: bool,
}

impl History {
    /// Whether two nodes may be of one history. Otherwise they exchange no entry, snapshot or vote.
    pub(crate) fn fits(self, other: Self) -> bool {
        match self.is_tentative || other.is_tentative {
            _ if self.number == 0 || other.number == 0 => true,
            true => self.number as u32 == other.number as u32,
            false => self.number == other.number,
        }
    }

    /// Whether a node takes entries from a leader that fits. A tentative leader may be about to begin another history, and its entries
    /// would replace the commands. One whose log has the number that this node's history has `drawn` only lacks the news of its commit.
    pub(crate) fn may_follow(has_commands: bool, drawn: Option<u64>, leader: Self) -> bool {
        !has_commands || !leader.is_tentative || drawn == Some(leader.number)
    }

    /// The number of a new history whose founders have this one.
    pub(crate) fn drawn(founders: u64, random: u64) -> u64 {
        founders ^ (random.max(1) % u64::from(u32::MAX) + 1) << 32
    }

    /// Whether this history continues an `earlier` one after resets of the members. Each reset keeps the high half, and adds about
    /// 2^24 to the low one (`storage::Membership::founding_after_reset`).
    fn is_reset_of(self, earlier: Self) -> bool {
        let step = (self.number as u32).wrapping_sub(earlier.number as u32);
        self.number >> 32 == earlier.number >> 32 && (1 << 23..1 << 31).contains(&step)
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
    Held(u64),
}

impl Seat {
    /// Whether the member is the node with this directory. Only such a node campaigns.
    pub(crate) fn is_of(self, incarnation: u64, has_joined: bool) -> bool {
        match self {
            Self::None => true,
            Self::Founder => !has_joined,
            Self::Open => false,
            Self::Held(holder) => holder == incarnation,
        }
    }

    /// Whether the votes and acknowledgements of an admitted peer count. A directory takes an open seat by an entry, not by connecting.
    pub(crate) fn counts(self) -> bool {
        self != Self::Open
    }
}

/// A peer's directory, as the peer announces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Directory {
    pub(crate) incarnation: u64,
    pub(crate) history: History,
    /// The peer's operator has declared its earlier directory lost.
    pub(crate) replaces: bool,
    /// The peer did not found its group.
    pub(crate) has_joined: bool,
}

/// The facts that a node knows when a peer with a fitting history connects.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known {
    pub(crate) seat: Seat,
    /// The directory with which the peer has connected before; 0 if it has not.
    pub(crate) met: u64,
    /// The node has members. One that waits to join has none.
    pub(crate) has_members: bool,
    /// The group began with a backup, and has the members of then.
    pub(crate) is_restored: bool,
    /// The node and the peer are the only voters.
    pub(crate) is_pair: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The peer is heard, and counts as far as its seat does ([`Seat::counts`]).
    Admitted,
    /// The peer is heard, and its votes and acknowledgements are dropped. It may lead by entries that this node lacks.
    Heard,
    /// The node expects the directory `known`.
    Refused { known: u64 },
}

/// Decides about a peer whose history fits.
pub(crate) fn admit(known: &Known, peer: &Directory) -> Admission {
    let is_as_met = [0, peer.incarnation].contains(&known.met);
    let (is_admitted, expected) = match known.seat {
        Seat::Open => (true, 0),
        // Each quorum of a pair includes this node, so the peer's lost promises protected nothing.
        Seat::Held(holder) => {
            let is_declared = known.is_pair && peer.has_joined && peer.replaces;
            (holder == peer.incarnation || is_declared, holder)
        }
        // Empty directories elect a restored node, but never one of themselves.
        Seat::Founder if peer.has_joined => (known.is_restored, 0),
        Seat::Founder | Seat::None => (is_as_met || peer.has_joined || peer.replaces, known.met),
    };
    let was_added = peer.has_joined && peer.history.number != 0;
    match is_admitted {
        true => Admission::Admitted,
        false if was_added || !known.has_members => Admission::Heard,
        false => Admission::Refused { known: expected },
    }
}

/// Whether a peer *stands in* for a member of a restored group. It may replace a directory that has acknowledged commands. So until the
/// log has seats, its vote counts only if all voters grant theirs, and a leader has to be elected again when a new one connects.
pub(crate) fn is_stand_in(is_restored: bool, has_joined: bool) -> bool {
    is_restored && has_joined
}

/// Whether the first seats name the stand-ins. `others`: the voters that the leader has met with another directory, itself included.
///
/// If these are a majority, they commit the seats alone. Otherwise some of them could miss the seats, and elect a restored directory for
/// which a second machine has stood in.
pub(crate) fn names_stand_ins(others: usize, voters: usize) -> bool {
    2 * others <= voters
}

/// How one node has another. From `Listed` on, both the id and the address are the other node's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Has {
    #[default]
    Not,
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
    pub(crate) has_other: Has,
    /// The node's cluster has a name.
    pub(crate) is_named: bool,
    /// The node's log is not empty. For the other node: the entries are a leader's or a backup's, and it is not stopped.
    pub(crate) has_entries: bool,
    pub(crate) has_commands: bool,
    /// The node's log has seats.
    pub(crate) is_seated: bool,
    /// The node leads, or is connected to its leader.
    pub(crate) has_leader: bool,
}

/// Two nodes meet, as one of them sees it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meeting {
    pub(crate) own: Side,
    pub(crate) other: Side,
    pub(crate) is_same_cluster: bool,
    /// This node has dialed the other.
    pub(crate) was_dialed: bool,
    /// This node's log names the other's directory.
    pub(crate) is_holder: bool,
    /// The other node refuses this node's directory, with which this node has founded or restored its group.
    pub(crate) is_refused: bool,
    /// This node's group began with a backup. That matters only if the other node is at an open seat.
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
    /// Another directory has the node's place in its own history. The rest of its group goes on.
    Replaced,
    /// The node's history has no commands, and shares a seat with another one.
    NoCommands,
    /// A node with commands of another history is where its group has an open seat.
    FoundedOver,
    /// A group with a leader has a seat at its id and address, held by another directory.
    SeatTaken,
    /// An operator has reset the members on a directory of its group.
    Reset,
}

/// Returns the verdict of a meeting for this node. `None`: it goes on. Both nodes judge, so both may stop.
pub(crate) fn judge(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, other, .. } = meeting;
    if meeting.is_same_cluster && own.history.fits(other.history) {
        return meeting.is_refused.then(|| judge_refusal(meeting))?;
    }
    if !other.has_entries {
        return None;
    }
    if !own.has_entries {
        let is_meant = match other.has_other {
            // It has dialed the wrong machine, unless this node has dialed it.
            Has::Elsewhere => meeting.was_dialed,
            // A host also dials former peers, such as a node whose list had a wrong line. Within a cluster the dialer is not known.
            Has::Not => meeting.was_dialed || meeting.is_same_cluster,
            _ => true,
        };
        let is_listed = own.has_other >= Has::Listed || own.has_other == Has::Elsewhere && is_meant;
        return (is_listed || other.has_other >= Has::Member).then_some(Verdict::Wait);
    }
    let are_strangers = !meeting.is_same_cluster && own.is_named && other.is_named;
    if are_strangers || own.history.is_reset_of(other.history) {
        return None;
    }
    let shares_seat = own.has_other >= Has::Seat || other.has_other >= Has::Member;
    let is_founded_over = own.has_other == Has::OpenSeat;
    // The reset may be on an earlier directory of the seat, or on one of which this log has not heard yet.
    let is_at_seat = meeting.is_holder || own.has_other == Has::Seat;
    let cause = match (own.has_commands, other.has_commands) {
        _ if is_at_seat && other.history.is_reset_of(own.history) => Cause::Reset,
        (false, true) if shares_seat => Cause::NoCommands,
        (false, false) if other.has_other >= Has::Seat && other.has_leader => Cause::NoCommands,
        (true, true) if !own.is_seated => return None,
        // A restore is no accident, so a leftover of the old group that cannot serve does not stop it.
        (true, true) if is_founded_over && (other.has_leader || !meeting.is_restored) => {
            Cause::FoundedOver
        }
        // A member that has skipped a command has another number too.
        (true, true) if meeting.is_holder || !other.is_seated => return None,
        (true, true) if other.has_other == Has::Seat && other.has_leader => Cause::SeatTaken,
        _ => return None,
    };
    Some(Verdict::Stop(cause))
}

/// The other node is of this node's history, and expects another directory.
fn judge_refusal(meeting: &Meeting) -> Option<Verdict> {
    let Meeting { own, other, .. } = meeting;
    let stop = Verdict::Stop(Cause::Replaced);
    if !own.has_entries {
        return match meeting.replaces {
            true => Some(Verdict::Wait),
            false => (own.has_other != Has::Not).then_some(stop),
        };
    }
    // A member that catches up expects the earlier directories of a seat. The leader has the present one, and admits this node.
    if own.has_commands && own.has_leader && meeting.is_holder {
        return None;
    }
    // Two clusters of an earlier release with one name and the same ids have the same number. A wrong address stops neither.
    let (least, most) = (
        own.has_other.min(other.has_other),
        own.has_other.max(other.has_other),
    );
    let is_same_group = most >= Has::Member || least >= Has::Listed;
    let is_outranked = match own.is_seated {
        true if other.has_commands => other.has_leader && other.is_seated || !own.has_commands,
        true => other.has_leader && other.is_seated && !own.has_commands,
        false => own.has_other != Has::Not,
    };
    (is_same_group && is_outranked).then_some(stop)
}

/// Whether a node stops because a member of its group has. That member's log may be behind, so the node checks the cause against its
/// own. `rival`: its seat for the node that has caused the stop.
pub(crate) fn follows_stop(cause: Cause, has_commands: bool, rival: Seat) -> bool {
    match cause {
        Cause::Replaced => false,
        Cause::NoCommands => !has_commands,
        Cause::FoundedOver => rival == Seat::Open,
        Cause::SeatTaken => true,
        Cause::Reset => matches!(rival, Seat::Held(_)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A group with seats, commands and a leader.
    fn serving(number: u64, has_other: Has) -> Side {
        Side {
            history: History {
                number,
                is_tentative: false,
            },
            has_other,
            is_named: false,
            has_entries: true,
            has_commands: true,
            is_seated: true,
            has_leader: true,
        }
    }

    /// Two such groups. Each argument says how one has the other's node.
    fn meeting(own: Has, other: Has) -> Meeting {
        Meeting {
            own: serving(1 << 32, own),
            other: serving(2 << 32 | 7, other),
            is_same_cluster: true,
            ..Meeting::default()
        }
    }

    fn verdict(own: Has, other: Has, change: impl Fn(&mut Meeting)) -> Option<Verdict> {
        let mut meeting = meeting(own, other);
        change(&mut meeting);
        judge(&meeting)
    }

    #[test]
    fn an_empty_node_waits_for_a_history_that_it_lists_or_that_has_it() {
        let empty = |it: &mut Meeting| it.own.has_entries = false;
        assert_eq!(verdict(Has::Listed, Has::Not, empty), Some(Verdict::Wait));
        assert_eq!(verdict(Has::Not, Has::Seat, empty), Some(Verdict::Wait));
        assert_eq!(verdict(Has::Not, Has::Listed, empty), None);
    }

    #[test]
    fn an_empty_node_with_a_corrected_list_ignores_the_cluster_that_still_dials_it() {
        let empty = |is_same_cluster, was_dialed| {
            verdict(Has::Elsewhere, Has::Not, |it| {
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
    fn a_member_that_catches_up_does_not_stop_a_node_that_has_a_leader() {
        let refused = |has_leader, is_holder| {
            verdict(Has::Seat, Has::Seat, |it| {
                (it.other.history, it.is_refused) = (it.own.history, true);
                (it.own.has_leader, it.is_holder) = (has_leader, is_holder);
            })
        };
        let stop = Some(Verdict::Stop(Cause::Replaced));
        assert_eq!(refused(true, true), None);
        assert_eq!(refused(false, true), stop);
        assert_eq!(refused(true, false), stop);
    }

    #[test]
    fn the_side_without_commands_yields_if_they_share_a_seat() {
        let own = |it: &mut Meeting| it.own.has_commands = false;
        let stop = Some(Verdict::Stop(Cause::NoCommands));
        assert_eq!(verdict(Has::Not, Has::Seat, own), stop);
        assert_eq!(verdict(Has::Not, Has::Listed, own), None);
        assert_eq!(
            verdict(Has::OpenSeat, Has::Seat, |it| it.other.has_commands = false),
            None
        );
    }

    #[test]
    fn a_group_that_was_founded_over_commands_stops_as_a_whole() {
        let stop = Some(Verdict::Stop(Cause::FoundedOver));
        assert_eq!(
            verdict(Has::OpenSeat, Has::Not, |it| it.other.has_leader = false),
            stop
        );
        assert!(follows_stop(Cause::FoundedOver, true, Seat::Open));
        assert!(!follows_stop(Cause::FoundedOver, true, Seat::Held(1)));
        let leftover = |it: &mut Meeting| (it.is_restored, it.other.has_leader) = (true, false);
        assert_eq!(verdict(Has::OpenSeat, Has::Seat, leftover), None);
    }

    #[test]
    fn only_a_leader_with_a_seat_here_stops_a_group_whose_seats_are_taken() {
        assert_eq!(
            verdict(Has::Seat, Has::Seat, |_| ()),
            Some(Verdict::Stop(Cause::SeatTaken))
        );
        assert_eq!(verdict(Has::Seat, Has::Member, |_| ()), None);
        let harmless: [fn(&mut Meeting); 5] = [
            |it| it.other.has_leader = false,
            |it| it.other.is_seated = false,
            |it| it.own.is_seated = false,
            |it| it.is_holder = true,
            |it| (it.is_same_cluster, it.own.is_named, it.other.is_named) = (false, true, true),
        ];
        for (at, change) in harmless.into_iter().enumerate() {
            assert_eq!(verdict(Has::Seat, Has::Seat, change), None, "case {at}");
        }
    }
}
