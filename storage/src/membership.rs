//! The encoding of a group's members. The files `identity` and `peers`, the headers of snapshots,
//! and membership changes in the log all use this encoding.
//!
//! ```text
//!  0         2       4       6       8          16      24
//!  ├ version ┼ flags ┼ count ┼ fixed ┼ history ─┼ index ┼ member ┼ member ┼ …
//!
//!  member: `fixed` bytes, then the address
//!  0    8             16      17               18         20              fixed
//!  ├ id ┼ incarnation ┼ roles ┼ address length ┼ priority ┼ later fields ─┼ address
//! ```
//!
//! Invariants: the members are sorted by id, each id occurs once, and equal memberships have equal
//! bytes. The storage only asks who votes.
//!
//! A later version can add fields to each member without a new version number, if builds that do
//! not know them may ignore them: those builds keep the bytes, and write them back. Whatever must
//! not be ignored gets a flag.

use std::fmt;

use crate::identifiers::{HistoryId, Incarnation};
use ringraft_session::NodeId;

use crate::record::{Record, u16_at, u64_at};

const VERSION: u16 = 1;
const HEAD: usize = 24;
/// Length of a member without its address and without later fields.
const FIXED: usize = 20;
const MAX_ADDRESS: usize = 255;
/// The longest encoding, in bytes. It fits into one copy of a small file, with space for the fields
/// before it.
pub(crate) const MAX_BYTES: usize = 4000;

const JOINT: u16 = 1;
const FORCED: u16 = 2;

const VOTER: u8 = 1;
const OUTGOING: u8 = 2;
const LEARNER: u8 = 4;
const HAS_PRIORITY: u8 = 8;
/// A flag in the first of the later fields.
const RETURNING_VOTER: u8 = 1;
/// The first of two bits in the same field for the [`Author`]. All members have the same.
const AUTHOR_AT: u8 = 1;
/// A flag in the first of the later fields.
const OPEN_SINCE_RESTORE: u8 = 8;
/// A flag in the first of the later fields.
const CONFIRMED_ADDRESS: u8 = 16;

/// The party that has chosen the members of a group whose log has voter records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Author {
    /// The members are the initial or the restored ones.
    InitialMembers = 1,
    /// The members have followed the lists of the nodes, or a lost directory was replaced.
    Lists = 2,
    /// A caller has changed or reset them.
    Administrator = 3,
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node.
    pub id: NodeId,
    /// The incarnation of its directory, if that is known.
    pub incarnation: Incarnation,
    /// Whether the member votes.
    pub voter: bool,
    /// Whether the member is a voter of the old set during joint consensus.
    pub outgoing: bool,
    /// Whether the member gets the log and does not vote.
    pub learner: bool,
    /// The member's priority in elections, if it has one.
    pub priority: Option<u16>,
    /// Where the others reach it, at most 255 bytes.
    pub address: String,
    /// Fields of a later version of the encoding, as they are.
    pub later: Vec<u8>,
}

/// The members of a group as of an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// The history of the group.
    pub history: HistoryId,
    /// Index of the entry that the membership is from; 0: the initial one.
    pub index: u64,
    /// A change is in progress: decisions need a majority of the new voters and one of the outgoing
    /// voters.
    pub joint: bool,
    /// An operator has set it without a majority.
    pub forced: bool,
    members: Vec<Member>,
}

/// Why a membership cannot be read or made.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MembershipError {
    /// The membership has an unknown version: a later version of the software wrote it.
    Version(u16),
    /// The membership has these unknown flags: a later version of the software wrote it.
    Flags(u16),
    /// A member has these unknown roles: a later version of the software wrote it.
    Roles {
        /// The member.
        id: NodeId,
        /// The unknown bits.
        roles: u8,
    },
    /// The bytes are no membership, for this reason.
    Malformed(&'static str),
    /// The members cannot be listed together, for this reason.
    Invalid(String),
}

impl fmt::Display for MembershipError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version(found) => write!(
                f,
                "the membership has format version {found}, this build reads version {VERSION}"
            ),
            Self::Flags(flags) => write!(
                f,
                "the membership has flags that this build does not know, {flags:#x}; run a newer version"
            ),
            Self::Roles { id, roles } => write!(
                f,
                "member {id} has roles that this build does not know, {roles:#x}; run a newer version"
            ),
            Self::Malformed(why) => write!(f, "the membership is malformed: {why}"),
            Self::Invalid(why) => write!(f, "the membership is invalid: {why}"),
        }
    }
}

impl std::error::Error for MembershipError {}

/// Reads the 64-bit field of a node id at offset `at`.
pub(crate) fn node_id_at(bytes: &[u8], at: usize) -> Result<NodeId, MembershipError> {
    let too_large = MembershipError::Malformed("a node id has more than 32 bits");
    NodeId::from_u64(u64_at(bytes, at)).ok_or(too_large)
}

impl Default for Member {
    fn default() -> Self {
        Self {
            id: NodeId::NONE,
            incarnation: Incarnation::NONE,
            voter: false,
            outgoing: false,
            learner: false,
            priority: None,
            address: String::new(),
            later: Vec::new(),
        }
    }
}

impl Member {
    /// A voter whose incarnation is not known yet.
    pub fn voter(id: NodeId, address: impl Into<String>) -> Self {
        Self {
            id,
            voter: true,
            address: address.into(),
            ..Self::default()
        }
    }

    /// Whether it is a learner only until it has caught up: it takes the place of a voter that has
    /// lost its directory.
    pub fn is_returning_voter(&self) -> bool {
        self.later
            .first()
            .is_some_and(|flags| flags & RETURNING_VOTER != 0)
    }

    /// Sets [`is_returning_voter`](Self::is_returning_voter).
    pub fn set_returning_voter(&mut self, is_returning: bool) {
        self.set_flags(RETURNING_VOTER, is_returning.into());
    }

    /// Whether the member's group began with a backup, and no directory has taken the member's
    /// voter record since.
    pub fn is_open_since_restore(&self) -> bool {
        let flags = self.later.first();
        flags.is_some_and(|flags| flags & OPEN_SINCE_RESTORE != 0)
    }

    /// Sets [`is_open_since_restore`](Self::is_open_since_restore).
    pub fn set_open_since_restore(&mut self, is_open: bool) {
        self.set_flags(OPEN_SINCE_RESTORE, u8::from(is_open) * OPEN_SINCE_RESTORE);
    }

    /// Whether a leader has seen the member announce this very address. Otherwise it may be known
    /// by several.
    pub fn has_confirmed_address(&self) -> bool {
        let flags = self.later.first();
        flags.is_some_and(|flags| flags & CONFIRMED_ADDRESS != 0)
    }

    fn set_confirmed_address(&mut self, is_confirmed: bool) {
        self.set_flags(
            CONFIRMED_ADDRESS,
            u8::from(is_confirmed) * CONFIRMED_ADDRESS,
        );
    }

    /// `None`: the log has no voter records yet.
    pub fn author(&self) -> Option<Author> {
        match self.later.first()? >> AUTHOR_AT & 3 {
            1 => Some(Author::InitialMembers),
            2 => Some(Author::Lists),
            3 => Some(Author::Administrator),
            _ => None,
        }
    }

    /// Sets [`author`](Self::author).
    pub fn set_author(&mut self, author: Option<Author>) {
        self.set_flags(3 << AUTHOR_AT, author.map_or(0, |it| it as u8) << AUTHOR_AT);
    }

    fn set_flags(&mut self, mask: u8, flags: u8) {
        self.later.resize(self.later.len().max(1), 0);
        self.later[0] = self.later[0] & !mask | flags;
        if self.later == [0] {
            self.later.clear();
        }
    }

    fn roles(&self) -> u8 {
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        bit(self.voter, VOTER)
            | bit(self.outgoing, OUTGOING)
            | bit(self.learner, LEARNER)
            | bit(self.priority.is_some(), HAS_PRIORITY)
    }

    fn decode(fixed: &[u8], address: &[u8]) -> Result<Self, MembershipError> {
        let (id, roles) = (node_id_at(fixed, 0)?, fixed[16]);
        let unknown = roles & !(VOTER | OUTGOING | LEARNER | HAS_PRIORITY);
        if unknown != 0 {
            return Err(MembershipError::Roles { id, roles: unknown });
        }
        let Ok(address) = std::str::from_utf8(address) else {
            return Err(MembershipError::Malformed("an address is not UTF-8"));
        };
        Ok(Self {
            id,
            incarnation: Incarnation(u64_at(fixed, 8)),
            voter: roles & VOTER != 0,
            outgoing: roles & OUTGOING != 0,
            learner: roles & LEARNER != 0,
            priority: (roles & HAS_PRIORITY != 0).then(|| u16_at(fixed, 18)),
            address: address.into(),
            later: fixed[FIXED..].into(),
        })
    }
}

impl Membership {
    /// The membership after the entry at `index` (0: the initial one), neither joint nor forced.
    ///
    /// # Errors
    /// A node is listed twice, an address is too long, or all together take more than 4,000 bytes.
    pub fn new(
        history: HistoryId,
        index: u64,
        mut members: Vec<Member>,
    ) -> Result<Self, MembershipError> {
        let invalid = |why| Err(MembershipError::Invalid(why));
        members.shrink_to_fit();
        members.sort_unstable_by_key(|member| member.id);
        if let Some(pair) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
            return invalid(format!("node {} is listed twice", pair[0].id));
        }
        if let Some(member) = members.iter().find(|m| m.address.len() > MAX_ADDRESS) {
            return invalid(format!(
                "the address of node {} has {} bytes, at most {MAX_ADDRESS} are allowed",
                member.id,
                member.address.len()
            ));
        }
        let membership = Self {
            history,
            index,
            members,
            ..Self::default()
        };
        match membership.encoded_len() {
            ..=MAX_BYTES => Ok(membership),
            len => invalid(format!(
                "its {} members take {len} bytes, at most {MAX_BYTES} are allowed",
                membership.members.len()
            )),
        }
    }

    /// The membership of entry `index` with which an operator makes `node` the only member, because
    /// the majority is gone for good. `incarnation` identifies the directory of `node`. The new
    /// `history` keeps the other members out, should they return. `None`: the node is no member.
    pub fn reduced_to(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        history: HistoryId,
        index: u64,
    ) -> Option<Self> {
        let member = self.members.iter().find(|member| member.id == node)?;
        let mut sole = Member {
            incarnation,
            voter: true,
            outgoing: false,
            learner: false,
            ..member.clone()
        };
        sole.set_author(self.author().map(|_| Author::Administrator));
        // The directory may have been rescued to another machine.
        sole.set_confirmed_address(false);
        Some(Self {
            history,
            index,
            joint: false,
            forced: true,
            members: vec![sole],
        })
    }

    /// `None`: the log has no voter records yet.
    pub fn author(&self) -> Option<Author> {
        self.members.iter().find_map(Member::author)
    }

    /// The members, sorted by id.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The member with this id.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// Sets [`Member::has_confirmed_address`] for each member of a group with voter records.
    pub fn confirm_addresses(&mut self, is_confirmed: impl Fn(&Member) -> bool) {
        for member in self.members.iter_mut().filter(|it| it.author().is_some()) {
            member.set_confirmed_address(is_confirmed(member));
        }
    }

    /// Whether `node` is the only one that votes, so that no peer has what it has acknowledged.
    pub fn is_only_voter(&self, node: NodeId) -> bool {
        let mut voters = self.members.iter().filter(|m| m.voter || m.outgoing);
        voters.next().is_some_and(|voter| voter.id == node) && voters.next().is_none()
    }

    /// Whether the only voter is this very directory. A node that fetches the log anew may stand at
    /// members whose only voter was its lost directory.
    pub fn votes_alone(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let is_own = |member: &Member| member.incarnation.allows(incarnation);
        self.is_only_voter(node) && self.member(node).is_some_and(is_own)
    }

    /// Length of the fixed part of each member.
    fn fixed_len(&self) -> usize {
        let later = self.members.iter().map(|member| member.later.len());
        FIXED + later.max().unwrap_or(0)
    }

    fn encoded_len(&self) -> usize {
        let addresses = self.members.iter().map(|member| member.address.len());
        HEAD + self.members.len() * self.fixed_len() + addresses.sum::<usize>()
    }

    /// The membership as bytes, at most 4,000.
    pub fn encode(&self) -> Vec<u8> {
        let fixed_len = self.fixed_len();
        let flags = if self.joint { JOINT } else { 0 } | if self.forced { FORCED } else { 0 };
        let mut out = Vec::with_capacity(self.encoded_len());
        for number in [VERSION, flags, self.members.len() as u16, fixed_len as u16] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.history.0.to_le_bytes());
        out.extend_from_slice(&self.index.to_le_bytes());
        for member in &self.members {
            let end = out.len() + fixed_len;
            out.extend_from_slice(&member.id.to_u64().to_le_bytes());
            out.extend_from_slice(&member.incarnation.0.to_le_bytes());
            out.extend_from_slice(&[member.roles(), member.address.len() as u8]);
            out.extend_from_slice(&member.priority.unwrap_or(0).to_le_bytes());
            out.extend_from_slice(&member.later);
            out.resize(end, 0);
            out.extend_from_slice(member.address.as_bytes());
        }
        out
    }

    /// Reads what [`encode`](Self::encode) wrote. `bytes` can be anything.
    ///
    /// # Errors
    /// A later version wrote it, or the bytes are no membership.
    pub fn decode(bytes: &[u8]) -> Result<Self, MembershipError> {
        use MembershipError::{Flags, Malformed, Version};
        if bytes.len() < HEAD {
            return Err(Malformed("it is too short"));
        }
        match u16_at(bytes, 0) {
            VERSION => {}
            version => return Err(Version(version)),
        }
        let flags = u16_at(bytes, 2);
        match flags & !(JOINT | FORCED) {
            0 => {}
            unknown => return Err(Flags(unknown)),
        }
        let (count, fixed_len) = (u16_at(bytes, 4), usize::from(u16_at(bytes, 6)));
        if fixed_len < FIXED {
            return Err(Malformed("its members are too short"));
        }
        let mut members = Vec::new();
        let mut rest = &bytes[HEAD..];
        for _ in 0..count {
            let member = rest.split_at_checked(fixed_len).and_then(|(fixed, rest)| {
                let (address, rest) = rest.split_at_checked(fixed[17].into())?;
                Some((fixed, address, rest))
            });
            let Some((fixed, address, after)) = member else {
                return Err(Malformed("it ends within a member"));
            };
            members.push(Member::decode(fixed, address)?);
            rest = after;
        }
        let mut membership = Self::new(HistoryId(u64_at(bytes, 8)), u64_at(bytes, 16), members)?;
        membership.joint = flags & JOINT != 0;
        membership.forced = flags & FORCED != 0;
        // Nodes compare the bytes, so there is only one way to write a membership.
        if membership.encode() == bytes {
            Ok(membership)
        } else {
            Err(Malformed("it is not in the order in which it is written"))
        }
    }

    /// The membership in a record of the kind [`KIND_MEMBERSHIP`](crate::record::KIND_MEMBERSHIP).
    ///
    /// # Errors
    /// As [`decode`](Self::decode), or the membership is that of another record.
    pub fn of_record(record: &Record<'_>) -> Result<Self, MembershipError> {
        Self::of_entry(record.header.index, record.payload)
    }

    /// Decodes the membership in the payload of entry `index`.
    pub fn of_entry(index: u64, payload: &[u8]) -> Result<Self, MembershipError> {
        let membership = Self::decode(payload)?;
        if membership.index == index {
            Ok(membership)
        } else {
            Err(MembershipError::Malformed("it names another record"))
        }
    }

    /// Reads a membership of `len` bytes at the beginning of `bytes`.
    pub(crate) fn read(bytes: &[u8], len: usize) -> Result<Self, MembershipError> {
        let longer = MembershipError::Malformed("it is longer than its file allows");
        Self::decode(bytes.get(..len).ok_or(longer)?)
    }

    /// [`read`](Self::read) for the file `peers`, whose members have no addresses.
    ///
    /// Releases up to 0.2.0 recorded a faulty peer even if its id had more than 32 bits. Such a
    /// peer cannot connect, so it is left out. The members are sorted by id, so it comes last.
    pub(crate) fn read_peers(bytes: &[u8], len: usize) -> Result<Self, MembershipError> {
        let Some((head, members)) = bytes.get(..len).and_then(|it| it.split_at_checked(HEAD))
        else {
            return Self::read(bytes, len);
        };
        if members.len() != FIXED * usize::from(u16_at(head, 4)) {
            return Self::read(bytes, len);
        }
        let (members, _) = members.as_chunks::<FIXED>();
        let count = members.partition_point(|member| node_id_at(member, 0).is_ok());
        let mut kept = bytes[..HEAD + FIXED * count].to_vec();
        kept[4..6].copy_from_slice(&(count as u16).to_le_bytes());
        Self::decode(&kept)
    }
}

/// `1 (n1:7100), 2 (n2:7100, learner)`
impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, member) in self.members.iter().enumerate() {
            let priority = member
                .priority
                .map(|priority| format!("priority {priority}"));
            let incarnation = format!("{:#x}", member.incarnation);
            let facts = [
                (!member.address.is_empty()).then_some(member.address.as_str()),
                member.incarnation.is_some().then_some(incarnation.as_str()),
                member.outgoing.then_some("outgoing voter"),
                member.learner.then_some("learner"),
                priority.as_deref(),
            ];
            let facts: Vec<&str> = facts.into_iter().flatten().collect();
            let comma = if at == 0 { "" } else { ", " };
            write!(f, "{comma}{}", member.id)?;
            if !facts.is_empty() {
                write!(f, " ({})", facts.join(", "))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joint() -> Membership {
        let members = vec![
            Member {
                outgoing: true,
                learner: true,
                ..Member::voter(NodeId(9), "n9:7100")
            },
            Member {
                incarnation: Incarnation(0xA1),
                priority: Some(0),
                ..Member::voter(NodeId(1), "n1:7100")
            },
            Member::voter(NodeId(300), ""),
        ];
        let mut joint = Membership::new(HistoryId(0xF0), 17, members).expect("valid");
        joint.joint = true;
        joint
    }

    #[test]
    fn a_recorded_peer_with_a_wide_id_is_left_out() {
        let peers = |ids: &[u32]| {
            let peer = |id: &u32| Member {
                id: NodeId(*id),
                incarnation: Incarnation(0xA1),
                ..Member::default()
            };
            Membership::new(HistoryId(0xF0), 0, ids.iter().map(peer).collect()).expect("valid")
        };
        let mut bytes = peers(&[2, 3]).encode();
        assert_eq!(
            Membership::read_peers(&bytes, bytes.len()),
            Ok(peers(&[2, 3]))
        );
        bytes[HEAD + FIXED + 4] = 1; // The second id becomes 2^32 + 3.
        assert!(Membership::read(&bytes, bytes.len()).is_err());
        assert_eq!(Membership::read_peers(&bytes, bytes.len()), Ok(peers(&[2])));
    }

    #[test]
    fn a_membership_round_trips_and_is_sorted() {
        for membership in [Membership::default(), joint()] {
            let bytes = membership.encode();
            assert_eq!(bytes.len(), membership.encoded_len());
            assert_eq!(Membership::decode(&bytes), Ok(membership));
        }
        assert_eq!(
            joint().to_string(),
            "1 (n1:7100, 0xa1, priority 0), 9 (n9:7100, outgoing voter, learner), 300"
        );
        let mut turned = joint().members().to_vec();
        turned.reverse();
        let mut again = Membership::new(HistoryId(0xF0), 17, turned).expect("valid");
        again.joint = true;
        assert_eq!(again.encode(), joint().encode());
    }

    /// The encoding has 64 bits for an id, and a node's id only 32.
    #[test]
    fn a_wide_id_does_not_pass_for_a_member() {
        let mut bytes = joint().encode();
        let last_member = bytes.len() - FIXED;
        bytes[last_member + 4] = 1;
        let too_large = MembershipError::Malformed("a node id has more than 32 bits");
        assert_eq!(Membership::decode(&bytes), Err(too_large));
    }

    #[test]
    fn a_reset_leaves_one_voter_with_its_address() {
        let reset = joint()
            .reduced_to(NodeId(9), Incarnation(0xA9), HistoryId(0xF1), 20)
            .expect("a member");
        assert_eq!(reset.to_string(), "9 (n9:7100, 0xa9)");
        assert!(reset.is_only_voter(NodeId(9)) && reset.forced && !reset.joint);
        assert_eq!((reset.history, reset.index), (HistoryId(0xF1), 20));
        assert_eq!(Membership::decode(&reset.encode()), Ok(reset));
        assert_eq!(
            joint().reduced_to(NodeId(2), Incarnation(0xA2), HistoryId(0xF1), 20),
            None
        );
    }

    #[test]
    fn fields_of_a_later_version_are_kept() {
        let mut later = joint();
        later.members[0].later = vec![7, 0];
        let bytes = later.encode();
        assert_eq!(bytes.len(), joint().encode().len() + 3 * 2);
        let read = Membership::decode(&bytes).expect("what it does not know, it may ignore");
        assert_eq!(read.members()[0], later.members()[0]);
        assert_eq!(read.encode(), bytes);
    }

    #[test]
    fn what_must_not_be_ignored_is_refused_by_name() {
        let refused = |at: usize, bits: u8| {
            let mut bytes = joint().encode();
            bytes[at] ^= bits;
            Membership::decode(&bytes).expect_err("refused")
        };
        assert_eq!(refused(0, 3), MembershipError::Version(2));
        assert_eq!(refused(2, 4), MembershipError::Flags(4));
        let roles = MembershipError::Roles {
            id: NodeId(1),
            roles: 16,
        };
        assert_eq!(refused(HEAD + 16, 16), roles);
        assert!(roles.to_string().contains("member 1 has roles"), "{roles}");
    }

    #[test]
    fn any_other_bytes_are_malformed_or_another_membership() {
        let whole = joint().encode();
        for len in 0..whole.len() {
            Membership::decode(&whole[..len]).expect_err("cut");
        }
        Membership::decode(&[&whole[..], &[0]].concat()).expect_err("longer");
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            if let Ok(read) = Membership::decode(&bytes) {
                assert_eq!(read.encode(), bytes, "byte {at}");
                assert_ne!(read, joint(), "byte {at}");
            }
        }
    }

    #[test]
    fn members_that_do_not_fit_are_refused() {
        let refused = |members| {
            let error = Membership::new(HistoryId::NONE, 0, members).expect_err("refused");
            error.to_string()
        };
        let twice = refused(vec![
            Member::voter(NodeId(1), "a"),
            Member::voter(NodeId(1), "b"),
        ]);
        assert!(twice.contains("node 1 is listed twice"), "{twice}");
        let long = refused(vec![Member::voter(NodeId(1), "a".repeat(256))]);
        assert!(long.contains("has 256 bytes"), "{long}");
        let many = refused((1..=200).map(|id| Member::voter(NodeId(id), "")).collect());
        assert!(many.contains("200 members take 4024 bytes"), "{many}");
        Membership::new(
            HistoryId::NONE,
            0,
            (1..=198).map(|id| Member::voter(NodeId(id), "")).collect(),
        )
        .expect("fits");
    }

    #[test]
    fn the_only_voter_has_no_peers_to_refetch_from() {
        let of = |members| Membership::new(HistoryId::NONE, 0, members).expect("valid");
        let learner = Member {
            learner: true,
            ..Member::default()
        };
        assert!(of(vec![Member::voter(NodeId(1), ""), learner.clone()]).is_only_voter(NodeId(1)));
        assert!(
            !of(vec![
                Member::voter(NodeId(1), ""),
                Member::voter(NodeId(2), "")
            ])
            .is_only_voter(NodeId(1))
        );
        assert!(!of(vec![Member::voter(NodeId(2), ""), learner]).is_only_voter(NodeId(1)));
        assert!(!of(Vec::new()).is_only_voter(NodeId(1)));
        let recorded = of(vec![Member {
            incarnation: Incarnation(7),
            ..Member::voter(NodeId(1), "")
        }]);
        assert!(
            recorded.votes_alone(NodeId(1), Incarnation(7))
                && !recorded.votes_alone(NodeId(1), Incarnation(8))
        );
        assert!(of(vec![Member::voter(NodeId(1), "")]).votes_alone(NodeId(1), Incarnation(8)));
    }
}
