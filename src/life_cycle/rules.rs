//! The rules of a group's life cycle: whose promises count, and when a node excludes itself.
//! `mod.rs` defines the terms.
//!
//! When a peer connects, a node asks three questions:
//!
//! 1. Can the two nodes be of one history ([`History::fits`])? If not, they refuse each other.
//! 2. If they can, is the peer's directory the one that this node expects ([`admit`])?
//! 3. Does the peer show that this node itself has the wrong directory or history ([`judge`])?
//!
//! These functions read no clock and have no state. `admission/` gathers their inputs and carries
//! out the results. `tests/model` includes this file, so it uses nothing else of the crate.

use storage::{HistoryId, Incarnation};

/// A node's history, as the node announces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// `NONE` while the node waits to join a group.
    pub(crate) id: HistoryId,
    /// A leader may still draw another random half, so only the list half of `id` counts.
    ///
    /// Invariant: only an initial member without commands is tentative.
    pub(crate) is_tentative: bool,
}

impl History {
    /// Whether two nodes may be of one history. Otherwise they exchange no entry, snapshot or vote.
    ///
    /// A node that waits to join fits every history. If either node is tentative, only the list
    /// halves are compared. For example, the first leader A appends an entry with the id X, and
    /// fails before B and C get it. B is elected, and draws the id Y. When A returns, it is still
    /// tentative, so X fits Y, and B can replace A's entry.
    pub(crate) fn fits(self, other: Self) -> bool {
        if self.id.is_none() || other.id.is_none() {
            true
        } else if self.is_tentative || other.is_tentative {
            self.id.has_same_list(other.id)
        } else {
            self.id == other.id
        }
    }

    /// Whether a node takes entries from a leader whose history fits. `drawn` is the node's own
    /// history id, if a leader has drawn it.
    ///
    /// A node with commands does not follow a tentative leader, which may be about to begin another
    /// history. For example, A has commands. B and C lose their disks, bootstrap again with the
    /// same list, and elect B. B is tentative, so it fits A, but B's entries would replace A's
    /// commands.
    ///
    /// A tentative leader with this node's history id is safe: that leader has not yet learned that
    /// the id is committed.
    pub(crate) fn may_follow(has_commands: bool, drawn: Option<HistoryId>, leader: Self) -> bool {
        !has_commands || !leader.is_tentative || drawn == Some(leader.id)
    }
}

/// How another node's history is related to this node's history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Ancestry {
    /// The histories have no known common past.
    #[default]
    None,
    /// The histories differ at most in the commands that an operator has skipped.
    Same,
    /// The other history was reset from this history, once or several times.
    Descendant,
    /// This history was reset from the other history, once or several times.
    Ancestor,
    /// Both histories were reset from a common third history.
    Sibling,
}

impl Ancestry {
    /// Compares two *lineages*. A lineage is a node's history id without skipped commands, followed
    /// by the histories from which it was reset, the parent first.
    ///
    /// For example, A, B and C have the history 1. A reset on A gives the lineage `[2, 1]`, and a
    /// reset on B gives `[3, 1]`. For C, both are descendants. For A, B is a sibling.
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

/// What a log records about the directory of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum VoterRecord {
    /// The node is no member, or is a learner whose directory the log does not name.
    None,
    /// The node is an initial voter, and the log has no voter records yet.
    InitialMember,
    /// The node is an initial voter, and was absent when the voter records were written.
    Open,
    /// The directory with this incarnation holds the record.
    Held(Incarnation),
}

impl VoterRecord {
    /// Whether the log means this directory when it has the node's id as a member. A node campaigns
    /// only if its log means its own directory.
    ///
    /// For example, C loses its disk, is added again, and fetches the log from the start. The early
    /// entries have C as a voter, but they mean C's lost directory, so C must not campaign by them.
    pub(crate) fn is_of(self, incarnation: Incarnation, has_joined: bool) -> bool {
        match self {
            Self::None => true,
            Self::InitialMember => !has_joined,
            Self::Open => false,
            Self::Held(holder) => holder == incarnation,
        }
    }

    /// Whether the promises of an admitted peer count. They do not while the peer's record is open:
    /// a directory takes an open record by a log entry, not by connecting.
    ///
    /// For example, A and B bootstrap without C. Later, two machines start with C's id, and one
    /// connects to A and the other to B. If connecting were enough, A and B could each win the same
    /// term with a vote of "C".
    pub(crate) fn counts(self) -> bool {
        self != Self::Open
    }
}

/// A peer's directory, as the peer announces it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Directory {
    pub(crate) incarnation: Incarnation,
    pub(crate) history: History,
    /// The peer's operator has declared the peer's earlier directory lost.
    pub(crate) replaces: bool,
    /// The peer is not an initial member: it has joined its group, or waits to join.
    pub(crate) has_joined: bool,
    pub(crate) place: Place,
}

/// Where a node runs. Each address is a checksum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    /// 0: the node is of a release that does not announce it.
    pub(crate) address: u32,
    /// Its recorded address in its own log, which may be spelled otherwise. 0: the node *has moved*
    /// from a confirmed one.
    pub(crate) recorded_address: u32,
}

impl Place {
    /// A directory that was left behind after a move has not moved. Its log lacks the move, so
    /// Raft's own rule refuses it a vote.
    pub(crate) fn has_moved(self) -> bool {
        self.recorded_address == 0
    }

    pub(crate) fn is_at(self, address: u32) -> bool {
        [self.address, self.recorded_address].contains(&address)
    }
}

/// What this node knows about a peer that connects with a fitting history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Known {
    /// The peer's record in this node's effective members.
    pub(crate) voter_record: VoterRecord,
    /// The directory with which the peer was last admitted; `NONE` if it never was.
    pub(crate) met: Incarnation,
    /// This node knows members of its group. A node that waits to join knows none.
    pub(crate) has_members: bool,
    /// The group began with a backup, and still has its initial members.
    pub(crate) is_restored: bool,
    /// This node and the peer are the only two voters.
    pub(crate) is_pair: bool,
    /// The address of the voter record, if a leader has seen its holder announce that very one; or
    /// that of a learner without a voter record.
    pub(crate) address: Option<u32>,
    /// The effective members give the peer a new address, and are not known to be committed. The
    /// move of another member does not matter: its commit may need this peer.
    pub(crate) is_moving: bool,
}

/// How a node treats a peer whose history fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The node hears the peer, and counts the peer's promises unless the peer's record is open
    /// ([`VoterRecord::counts`]).
    Admitted,
    /// The node hears the peer, but drops the peer's promises. The peer may be the leader, by a
    /// membership entry that this node lacks.
    ///
    /// For example, C loses its disk while A is down. The others add C's new directory, and later
    /// elect C. When A returns, its log still names C's lost directory. If A refused C, A would
    /// never get the entry that names the new directory.
    Heard,
    /// The peer runs at another address than the log records. The node hears the peer, but ignores
    /// the peer's votes and acknowledgements. The node grants the peer no vote if the peer's
    /// [address has changed](Place::has_moved).
    Elsewhere,
    /// The node takes no message of the peer, because it expects the directory `known`. That is
    /// `NONE` if the node expects an initial member, whichever directory that member has.
    Refused { known: Incarnation },
}

/// Decides whether this node hears and counts a peer whose history fits.
///
/// | the peer's record | admitted is |
/// |---|---|
/// | held | the holder, or the holder's replacement in a group of two voters |
/// | open | any directory; its promises do not count yet |
/// | initial voter, no records yet | a directory that has not joined, if it is the first one or the same as before, or declares the earlier one lost; a joined directory only in a restored group |
/// | none | a directory that has joined, is the first one or the same as before, or declares the earlier one lost |
///
/// Any other peer is refused, with two exceptions: a leader has added the peer, or this node knows
/// no members. This node's log may be behind in both cases, so the peer is
/// [heard](Admission::Heard). A peer that is not refused, but runs at an address at which it may
/// not count, is [elsewhere](Admission::Elsewhere).
///
/// For example, the log names C's directory, and C restarts with an empty one. A and B refuse C,
/// because C has forgotten its votes and the entries that it acknowledged.
pub(crate) fn admit(known: &Known, peer: &Directory) -> Admission {
    let is_as_met = known.met.allows(peer.incarnation);
    let (is_admitted, expected) = match known.voter_record {
        VoterRecord::Open => (true, Incarnation::NONE),
        VoterRecord::Held(holder) => (
            holder == peer.incarnation || replaces_partner(known, peer),
            holder,
        ),
        // In a restored group, a voter without the backup may vote for a restored node
        // (`is_empty_voter`). It cannot be elected itself (`VoterRecord::is_of`).
        VoterRecord::InitialMember if peer.has_joined => (known.is_restored, Incarnation::NONE),
        VoterRecord::InitialMember | VoterRecord::None => {
            (is_as_met || peer.has_joined || peer.replaces, known.met)
        }
    };
    // A joined peer gets its history id only when a member treats it as a member.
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

/// Whether the peer is a new directory that replaces the lost directory of one of two voters.
///
/// That is safe at once. If A and B are the only voters, each quorum includes A. So A has every
/// committed entry and knows every elected term, and the promises that B has forgotten protect
/// nothing.
fn replaces_partner(known: &Known, peer: &Directory) -> bool {
    let is_new = known.voter_record != VoterRecord::Held(peer.incarnation);
    known.is_pair && is_new && peer.has_joined && peer.replaces
}

/// A node that has moved counts once its move is committed, so by a majority without it. Each
/// quorum with its old machine then has a voter that refuses that machine. In a pair this node is
/// that voter, as soon as its log has the move. A log that lacks the peer's voter record is behind,
/// so the peer's own log decides. Otherwise a copy would get this node's vote. But if it has the
/// peer as a learner at the new address, the peer may have lost its voter record without knowing
/// it. It is admitted, and gets no vote (`admission/frames.rs`).
fn is_in_place(known: &Known, peer: &Directory) -> bool {
    let place = peer.place;
    let is_held = known.voter_record == VoterRecord::Held(peer.incarnation);
    let is_at_recorded_address = known.address.is_none_or(|recorded| place.is_at(recorded));
    if place.address == 0 {
        true
    } else if place.has_moved() {
        let is_recorded = known.is_pair || !known.is_moving;
        let is_learner = known.voter_record == VoterRecord::None && known.address.is_some();
        (is_held || is_learner) && is_at_recorded_address && is_recorded
            || replaces_partner(known, peer)
    } else {
        !is_held || is_at_recorded_address
    }
}

/// Whether a peer is an *empty voter*: a voter of a restored group that has started without the
/// backup. Until the log has voter records, the vote of an empty voter counts only if all voters
/// grant theirs. A leader also has to be elected again when a new empty voter connects.
///
/// The reason is that the empty directory may replace one that has acknowledged commands. For
/// example, A was restored and has never run. B and C were restored and have committed commands,
/// and then B has lost its disk. If B's vote were enough to elect A, A would overwrite C's log.
/// With C's vote required, A loses, because C has the longer log.
pub(crate) fn is_empty_voter(is_restored: bool, has_joined: bool) -> bool {
    is_restored && has_joined
}

/// Whether the first voter records of a restored group name the directories of the empty voters.
/// `others` is the number of voters that the leader has met with a restored directory, itself
/// included.
///
/// If the restored voters are a majority, they commit the records alone, and the records of the
/// empty voters stay open. For example, A and B are restored, and an empty machine runs as C. If
/// the entry named that machine, A could commit the entry with it. B could miss the entry, and
/// elect a restored C that starts later. The group would then have two leaders.
///
/// If only A is restored, the entry has to name B and C, or no majority could commit it.
pub(crate) fn names_empty_voters(others: usize, voters: usize) -> bool {
    2 * others <= voters
}

/// How a node's log or list names another node, in rising order of commitment. From `Listed` on,
/// both the id and the address match the other node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Relation {
    /// Neither the log nor the list has the other node's id.
    #[default]
    Unknown,
    /// The log or the list has the other node's id, but with another address.
    Elsewhere,
    /// Only the list has the other node.
    Listed,
    /// The log has the other node as a member without a voter record.
    Member,
    /// The log has a voter record for the other node, and some directory holds that record.
    VoterRecord,
    /// The log has an open voter record for the other node.
    OpenVoterRecord,
}

/// The state of one of the two nodes in a [`Meeting`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Side {
    pub(crate) history: History,
    /// How this side's log or list names the opposite side.
    pub(crate) relation: Relation,
    /// This side's cluster has a name.
    pub(crate) is_named: bool,
    /// For [`Meeting::own`]: the log is not empty. For [`Meeting::other`]: the log has entries of a
    /// leader or of a backup, and the node is not excluded.
    pub(crate) has_entries: bool,
    /// This side's log has a client's command or a snapshot.
    pub(crate) is_written: bool,
    /// This side's log has voter records.
    pub(crate) has_voter_records: bool,
    /// This side leads, or is connected to its leader.
    pub(crate) has_leader: bool,
    pub(crate) leads: bool,
}

/// A *meeting*: what this node knows about itself and about another node whose member status it has
/// received. The two nodes may refuse each other.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Meeting {
    pub(crate) own: Side,
    pub(crate) other: Side,
    /// Both nodes have the same cluster id.
    pub(crate) is_same_cluster: bool,
    pub(crate) ancestry: Ancestry,
    /// This node's log names this node's own directory.
    pub(crate) has_voter_record: bool,
    /// This node is the only voter in its own log.
    pub(crate) is_only_voter: bool,
    /// This node is known to have dialed the other node.
    pub(crate) was_dialed: bool,
    /// This node's log names the other node's directory.
    pub(crate) is_holder: bool,
    /// The other node refuses this node's directory, and this node is an initial member.
    pub(crate) is_refused: bool,
    /// This node's group began with a backup. That matters only if the other node has the id and
    /// address of an open record.
    pub(crate) is_restored: bool,
    /// If this node's log is empty, the node asks for the voter record of its lost directory.
    pub(crate) replaces: bool,
}

/// The decision that a meeting forces on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// This node has no entries. It gives up the bootstrap, and waits until a leader adds it.
    Wait,
    /// This node excludes itself. Its data stay as they are.
    Stop(Cause),
}

/// Why a node excludes itself. Each example is from the view of A.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Cause {
    /// The node's own history knows the node by another directory. For example, A starts without
    /// its volume and bootstraps again, and B, which remembers A's real directory, refuses A.
    Replaced,
    /// The node leads an unwritten history. A node of a written history has a voter record in this
    /// node's log, or has this node as a member. The unwritten history yields, because it has
    /// nothing to lose. For example, A and B start without their volumes, bootstrap again, and
    /// elect A. Then C connects with the real data.
    Unwritten,
    /// The node leads a written history, but a node of another written history has the id and
    /// address of an open record. For example, a client writes to A and B of the previous example
    /// before C connects. C's record is open in A's log, and C already has data, so the bootstrap
    /// was probably a mistake.
    BootstrappedOver,
    /// The node is the only voter, and has a rival. Either the leader of another history has a
    /// voter record for this node, or this node's log or list has a node that was reset from the
    /// same history. For example, A is wiped and started with a list of only itself, while the
    /// leader B still has A as a voter.
    VoterRecordTaken,
    /// An operator has reset the members on another node, whose directory holds a voter record in
    /// this node's log and still runs at that record's address. For example, A and B are cut off,
    /// and the operator resets the members on C. When A meets C again, A excludes itself, whether
    /// or not it leads.
    Reset,
}

/// Decides what a meeting means for this node. `None`: the node goes on, and merely refuses the
/// other node if their histories do not fit.
///
/// A node decides only about itself, because neither node can know which history is right. If the
/// histories do not fit, or the clusters differ, these rules apply in order:
///
/// 1. A node without entries, or an excluded node, forces no decision on this node.
/// 2. An empty node gives up the bootstrap if it lists the other node, or if the other node has it
///    as a member. For example, A starts empty with the list A, B, C, and finds that B already has
///    a history. A waits to join instead of beginning a second group.
/// 3. A node excludes itself if the members were reset on the other node ([`Cause::Reset`]).
/// 4. Otherwise only a leader excludes itself, and only if its group is not established (see
///    [`Cause`]). A written history never yields to an unwritten history. No node yields to a
///    cluster with another name, to the history from which it was reset, or to a history that
///    differs only in skipped commands.
pub(crate) fn judge(meeting: &Meeting) -> Option<Decision> {
    let Meeting { own, other, .. } = meeting;
    if meeting.is_same_cluster && own.history.fits(other.history) {
        return meeting.is_refused.then(|| judge_refusal(meeting))?;
    }
    if !other.has_entries {
        return None;
    }
    if !own.has_entries {
        let is_meant = match other.relation {
            // The other node has dialed the wrong machine, unless this node was the dialer.
            Relation::Elsewhere => meeting.was_dialed,
            // A host also dials former peers, such as a node whose list had a wrong line. Within a
            // cluster, the dialer is not known.
            Relation::Unknown => meeting.was_dialed || meeting.is_same_cluster,
            _ => true,
        };
        let is_listed =
            own.relation >= Relation::Listed || own.relation == Relation::Elsewhere && is_meant;
        return (is_listed || other.relation >= Relation::Member).then_some(Decision::Wait);
    }
    if meeting.ancestry == Ancestry::Descendant
        && meeting.has_voter_record
        && meeting.is_holder
        && own.relation == Relation::VoterRecord
    {
        return Some(Decision::Stop(Cause::Reset));
    }
    let have_other_names = !meeting.is_same_cluster && own.is_named && other.is_named;
    // Only a leader knows that its group is not established, because a follower's log may be
    // behind. For example, the follower A may lack the entry that has filled C's open record.
    if !own.leads
        || have_other_names
        || matches!(meeting.ancestry, Ancestry::Same | Ancestry::Ancestor)
    {
        return None;
    }
    let shares_voter_record =
        own.relation >= Relation::VoterRecord || other.relation >= Relation::Member;
    // A restore is deliberate. So a leftover node of the old group does not stop the restored
    // group, unless that node has a leader and can therefore serve clients.
    let is_bootstrapped_over =
        own.relation == Relation::OpenVoterRecord && (other.has_leader || !meeting.is_restored);
    let is_rival = other.leads && other.relation == Relation::VoterRecord
        || meeting.ancestry == Ancestry::Sibling && own.relation >= Relation::Listed;
    let cause = match (own.is_written, other.is_written) {
        (true, false) => return None,
        (false, true) if shares_voter_record => Cause::Unwritten,
        (true, true) if is_bootstrapped_over => Cause::BootstrappedOver,
        _ if meeting.is_only_voter && is_rival => Cause::VoterRecordTaken,
        _ => return None,
    };
    Some(Decision::Stop(cause))
}

/// Decides what it means that a node with a fitting history expects another directory of this node.
///
/// - An empty node waits to join if it asks for the record of its lost directory. Otherwise it
///   excludes itself, provided that its log or list has the id of the refusing node.
/// - A node with entries but no voter records excludes itself if the two nodes name each other as
///   one group. Without records, the refusal is the only sign that this node has lost a directory.
/// - A node with voter records merely stays refused: the records keep it out of quorums. The
///   exception is an only voter, which needs no quorum. It excludes itself if the refusing node
///   leads, and has a record for it.
fn judge_refusal(meeting: &Meeting) -> Option<Decision> {
    let Meeting { own, other, .. } = meeting;
    let is_outranked = match (own.has_entries, own.has_voter_records) {
        (false, _) if meeting.replaces => return Some(Decision::Wait),
        (false, _) => own.relation != Relation::Unknown,
        // Two clusters of a release without voter records have the same history id if they have the
        // same name and node ids. A wrong address that connects them must stop neither cluster.
        (true, false) => {
            let is_same_group = own.relation.max(other.relation) >= Relation::Member
                || own.relation.min(other.relation) >= Relation::Listed;
            // A peer that is still catching up may expect an earlier directory of this node. So its
            // refusal does not count if this node has a leader, and names the peer's directory.
            is_same_group
                && own.relation != Relation::Unknown
                && !(own.has_leader && meeting.is_holder)
        }
        (true, true) => {
            meeting.is_only_voter && other.leads && other.relation == Relation::VoterRecord
        }
    };
    is_outranked.then_some(Decision::Stop(Cause::Replaced))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader of a written history with voter records.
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
            has_voter_records: true,
            has_leader: true,
            leads: true,
        }
    }

    /// A meeting of two such leaders. Each argument says how one leader names the other.
    fn meeting(own: Relation, other: Relation) -> Meeting {
        Meeting {
            own: serving(1 << 32, own),
            other: serving(2 << 32 | 7, other),
            is_same_cluster: true,
            has_voter_record: true,
            ..Meeting::default()
        }
    }

    fn decision(own: Relation, other: Relation, change: impl Fn(&mut Meeting)) -> Option<Decision> {
        let mut meeting = meeting(own, other);
        change(&mut meeting);
        judge(&meeting)
    }

    #[test]
    fn an_empty_node_waits_for_a_history_that_it_lists_or_that_has_it() {
        let empty = |it: &mut Meeting| it.own.has_entries = false;
        assert_eq!(
            decision(Relation::Listed, Relation::Unknown, empty),
            Some(Decision::Wait)
        );
        assert_eq!(
            decision(Relation::Unknown, Relation::VoterRecord, empty),
            Some(Decision::Wait)
        );
        assert_eq!(decision(Relation::Unknown, Relation::Listed, empty), None);
    }

    #[test]
    fn an_empty_node_with_a_corrected_list_ignores_the_cluster_that_still_dials_it() {
        let empty = |is_same_cluster, was_dialed| {
            decision(Relation::Elsewhere, Relation::Unknown, |it| {
                it.own.has_entries = false;
                (it.is_same_cluster, it.was_dialed) = (is_same_cluster, was_dialed);
            })
        };
        assert_eq!(empty(false, false), None);
        // The listed address may be another spelling of the other node's.
        assert_eq!(empty(false, true), Some(Decision::Wait));
        assert_eq!(empty(true, false), Some(Decision::Wait));
    }

    #[test]
    fn an_established_group_stops_for_nothing_but_a_reset_at_a_recorded_address() {
        let all = [
            Relation::Unknown,
            Relation::Elsewhere,
            Relation::Listed,
            Relation::Member,
            Relation::VoterRecord,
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
                    let found = decision(own, other, |it| {
                        (it.ancestry, it.is_holder) = (ancestry, is_holder)
                    });
                    let is_order = (ancestry, is_holder, own)
                        == (Ancestry::Descendant, true, Relation::VoterRecord);
                    assert_eq!(found, is_order.then_some(Decision::Stop(Cause::Reset)));
                }
            }
            let refused =
                |it: &mut Meeting| (it.other.history, it.is_refused) = (it.own.history, true);
            assert_eq!(decision(own, other, refused), None);
        }
    }

    #[test]
    fn only_a_leader_stops_because_its_group_is_not_established() {
        type Change = fn(&mut Meeting);
        let cases: [(Relation, Change, Cause); 3] = [
            (
                Relation::VoterRecord,
                |it| it.own.is_written = false,
                Cause::Unwritten,
            ),
            (Relation::OpenVoterRecord, |_| (), Cause::BootstrappedOver),
            (
                Relation::Unknown,
                |it| it.is_only_voter = true,
                Cause::VoterRecordTaken,
            ),
        ];
        let harmless: [Change; 4] = [
            |it| it.own.leads = false,
            |it| it.ancestry = Ancestry::Same,
            |it| it.ancestry = Ancestry::Ancestor,
            |it| (it.is_same_cluster, it.own.is_named, it.other.is_named) = (false, true, true),
        ];
        for (own, make_unestablished, cause) in cases {
            assert_eq!(
                decision(own, Relation::VoterRecord, make_unestablished),
                Some(Decision::Stop(cause))
            );
            for change in harmless {
                let both =
                    |it: &mut Meeting| [make_unestablished, change].iter().for_each(|one| one(it));
                assert_eq!(
                    decision(own, Relation::VoterRecord, both),
                    None,
                    "{cause:?}"
                );
            }
        }
    }

    #[test]
    fn a_written_group_yields_neither_to_an_unused_node_nor_after_a_restore_to_a_leftover() {
        let unused = |it: &mut Meeting| it.other.is_written = false;
        assert_eq!(
            decision(Relation::OpenVoterRecord, Relation::VoterRecord, unused),
            None
        );
        let is_unused = |it: &mut Meeting| it.own.is_written = false;
        assert_eq!(
            decision(Relation::Unknown, Relation::Listed, is_unused),
            None
        );
        let is_alone = |it: &mut Meeting| it.is_only_voter = true;
        assert_eq!(
            decision(Relation::Unknown, Relation::Member, is_alone),
            None
        );
        let leftover = |it: &mut Meeting| (it.is_restored, it.other.has_leader) = (true, false);
        assert_eq!(
            decision(Relation::OpenVoterRecord, Relation::VoterRecord, leftover),
            None
        );
    }

    #[test]
    fn the_only_voter_yields_to_a_listed_sibling_but_not_to_a_follower() {
        let alone = |ancestry, own| {
            decision(own, Relation::VoterRecord, |it| {
                (it.is_only_voter, it.ancestry, it.other.leads) = (true, ancestry, false);
            })
        };
        assert_eq!(
            alone(Ancestry::Sibling, Relation::Listed),
            Some(Decision::Stop(Cause::VoterRecordTaken))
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
    fn a_node_that_lacks_the_voter_record_of_a_copy_does_not_count_it() {
        for voter_record in [
            VoterRecord::None,
            VoterRecord::InitialMember,
            VoterRecord::Open,
        ] {
            let known = Known {
                voter_record,
                met: Incarnation(7),
                has_members: true,
                is_restored: false,
                is_pair: false,
                address: None,
                is_moving: false,
            };
            let at = |address, recorded_address| Directory {
                incarnation: Incarnation(7),
                place: Place {
                    address,
                    recorded_address,
                },
                ..Directory::default()
            };
            assert_eq!(admit(&known, &at(10, 10)), Admission::Admitted);
            assert_eq!(admit(&known, &at(20, 0)), Admission::Elsewhere);
        }
    }

    #[test]
    fn a_former_voter_that_has_moved_is_a_learner_only_at_its_recorded_address() {
        let known = Known {
            voter_record: VoterRecord::None,
            met: Incarnation(7),
            has_members: true,
            is_restored: false,
            is_pair: false,
            address: Some(20),
            is_moving: false,
        };
        let at = |address| Directory {
            incarnation: Incarnation(7),
            place: Place {
                address,
                recorded_address: 0,
            },
            ..Directory::default()
        };
        assert_eq!(admit(&known, &at(20)), Admission::Admitted);
        assert_eq!(admit(&known, &at(30)), Admission::Elsewhere);
    }

    #[test]
    fn a_holder_counts_at_its_recorded_address_and_after_a_move_that_is_committed() {
        let (old, new) = (10, 20);
        for (case, recorded_address, is_moving, is_pair, (address, own_recorded), counts) in [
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
                voter_record: VoterRecord::Held(Incarnation(7)),
                met: Incarnation(7),
                has_members: true,
                is_restored: false,
                is_pair,
                address: recorded_address,
                is_moving,
            };
            let peer = Directory {
                incarnation: Incarnation(7),
                place: Place {
                    address,
                    recorded_address: own_recorded,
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
