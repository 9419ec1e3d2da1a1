//! The member status: a node's description of its own place in the life cycle of a group: whether
//! it has history, whom it takes for members, and what its list asks for. It passes also between
//! nodes that refuse each other: as a frame within a cluster, and as the introduction of a hello
//! between clusters (`net/src/foreign.rs`).

use std::net::SocketAddr;
use std::sync::Arc;

use storage::{HistoryId, Incarnation, MAX_ANCESTORS, Membership};

use crate::life_cycle::rules::{History, Relation};
use crate::types::NodeId;
use crate::wire::HeadError;

/// A head without a body, on the small lane.
pub(crate) const MEMBER_STATUS: u8 = 0xE4;
/// Members and listed nodes, at most. With these a member status fits into an introduction.
pub(crate) const MAX_DIALED_NODES: usize = 64;

const FIXED: usize = 32;
const DIALED_NODE_BYTES: usize = 9;
/// The relations, in the order of their codes.
const RELATIONS: [Relation; 4] = [
    Relation::Listed,
    Relation::Member,
    Relation::VoterRecord,
    Relation::OpenVoterRecord,
];

/// A node that the sender dials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DialedNode {
    pub(crate) id: NodeId,
    /// The node's [`address_number`].
    pub(crate) address: u32,
    /// At least [`Relation::Listed`].
    pub(crate) relation: Relation,
}

/// A number that stands for an address, however its case or its IP address is written.
pub(crate) fn address_number(address: &str) -> u32 {
    let normal = match address.parse::<SocketAddr>() {
        Ok(parsed) => parsed.to_string(),
        Err(_) => address.to_ascii_lowercase(),
    };
    crc32c::crc32c(normal.as_bytes())
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberStatus {
    /// As in an announcement.
    pub(crate) history: History,
    pub(crate) incarnation: Incarnation,
    pub(crate) has_joined: bool,
    /// The node's log has entries of a leader of its group or of a backup, and it is not excluded.
    pub(crate) has_history: bool,
    /// A client has written to the node's history.
    pub(crate) is_written: bool,
    pub(crate) has_voter_records: bool,
    /// See [`MemberStatus::lineage`]. Empty if the history id is all of it.
    pub(crate) lineage: Box<[HistoryId]>,
    /// The node's cluster has a name.
    pub(crate) is_named: bool,
    /// If a member with the node's id has another directory, the node asks to take that member's
    /// place.
    pub(crate) replaces: bool,
    /// The node asks to take that place even if that member has another address.
    pub(crate) replaces_anywhere: bool,
    /// The node's list has changed, and asks for a change of the members.
    pub(crate) is_pending: bool,
    /// The node leads, or is connected to its leader. Only peers that are refused hear when that
    /// changes.
    pub(crate) has_leader: bool,
    pub(crate) leads: bool,
    /// The node does not count the receiver, which is not at its recorded address.
    pub(crate) refuses_address: bool,
    /// The [`address_number`] of its own address.
    pub(crate) own_address: u32,
    pub(crate) dialed_nodes: Vec<DialedNode>,
    /// The node's own address. Empty in an introduction.
    pub(crate) address: String,
    /// The node's list, if the members follow that. `None` in an introduction.
    pub(crate) list: Option<Arc<Membership>>,
    /// Since when this directory has been connected, on the receiver's clock. It is not sent.
    pub(crate) since_us: u64,
}

/// The history id in an encoded member status.
pub(crate) fn history_in(head: &[u8]) -> HistoryId {
    HistoryId(head.first_chunk().map_or(0, |it| u64::from_le_bytes(*it)))
}

impl MemberStatus {
    /// The nodes with this id that the sender dials: a member, and a listed one at another address.
    pub(crate) fn dialed_with_id(&self, id: NodeId) -> impl Iterator<Item = &DialedNode> {
        let dialed_nodes = self.dialed_nodes.iter();
        dialed_nodes.filter(move |node| node.id == id)
    }

    /// The sender's relation to the node with this id and member status.
    pub(crate) fn relation(&self, id: NodeId, other: &Self) -> Relation {
        let relation = |node: &DialedNode| {
            if node.address == other.own_address {
                node.relation
            } else {
                Relation::Elsewhere
            }
        };
        self.dialed_with_id(id)
            .map(relation)
            .max()
            .unwrap_or(Relation::Unknown)
    }

    /// The id of the node's history without skipped commands, followed by the histories from which
    /// it was reset.
    pub(crate) fn lineage(&self) -> Vec<HistoryId> {
        match *self.lineage {
            [] => vec![self.history.id],
            _ => self.lineage.to_vec(),
        }
    }

    /// The flags, from bit 0 on. Bits 2 and 7 are unused.
    fn flags(&self) -> [bool; 14] {
        [
            self.has_joined,
            self.has_history,
            false,
            self.is_named,
            self.replaces,
            self.replaces_anywhere,
            self.is_pending,
            false,
            self.has_leader,
            !self.is_written,
            self.has_voter_records,
            self.history.is_tentative,
            self.leads,
            self.refuses_address,
        ]
    }

    /// The form that a node of another cluster gets.
    pub(crate) fn encode_introduction(&self) -> Vec<u8> {
        match *self.lineage {
            [] => self.encode_fixed(),
            _ => self.encode_with(&[], &[]),
        }
    }

    fn encode_fixed(&self) -> Vec<u8> {
        let dialed_nodes = &self.dialed_nodes[..self.dialed_nodes.len().min(MAX_DIALED_NODES)];
        let bits = self.flags().into_iter().enumerate();
        let flags: u16 = bits.map(|(at, is_set)| u16::from(is_set) << at).sum();
        let mut out = Vec::with_capacity(FIXED + DIALED_NODE_BYTES * dialed_nodes.len());
        // The third value is padding, which 0.2.0 expects.
        for value in [self.history.id.0, self.incarnation.0, u64::MAX] {
            out.extend_from_slice(&value.to_le_bytes());
        }
        out.extend_from_slice(&self.own_address.to_le_bytes());
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&(dialed_nodes.len() as u16).to_le_bytes());
        for node in dialed_nodes {
            out.extend_from_slice(&node.id.0.to_le_bytes());
            out.extend_from_slice(&node.address.to_le_bytes());
            out.push(
                RELATIONS
                    .iter()
                    .position(|it| *it == node.relation)
                    .unwrap_or(0) as u8,
            );
        }
        out
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let list = self.list.as_ref().map_or(Vec::new(), |list| list.encode());
        self.encode_with(self.address.as_bytes(), &list)
    }

    fn encode_with(&self, address: &[u8], list: &[u8]) -> Vec<u8> {
        let mut out = self.encode_fixed();
        let lineage = Vec::from_iter(self.lineage.iter().flat_map(|it| it.0.to_le_bytes()));
        // The two empty parts are padding, which 0.2.0 expects.
        for part in [address, list, &[], &[], &lineage] {
            out.extend_from_slice(&(part.len() as u16).to_le_bytes());
            out.extend_from_slice(part);
        }
        out
    }

    /// Reads a head or an introduction. Unknown flags, and bytes after the last part, are those of
    /// a later version.
    pub(crate) fn decode(head: &[u8]) -> Result<Self, HeadError> {
        Self::read(&mut Bytes(head)).ok_or(HeadError::Value {
            kind: MEMBER_STATUS,
        })
    }

    fn read(bytes: &mut Bytes<'_>) -> Option<Self> {
        let id = HistoryId(u64::from_le_bytes(bytes.take()?));
        let incarnation = Incarnation(u64::from_le_bytes(bytes.take()?));
        bytes.take::<8>()?;
        let own_address = u32::from_le_bytes(bytes.take()?);
        let flags = u16::from_le_bytes(bytes.take()?);
        let count = usize::from(u16::from_le_bytes(bytes.take()?));
        let node = |_| {
            Some(DialedNode {
                id: NodeId(u32::from_le_bytes(bytes.take()?)),
                address: u32::from_le_bytes(bytes.take()?),
                relation: *RELATIONS
                    .get(usize::from(bytes.take::<1>()?[0]))
                    .unwrap_or(&Relation::Member),
            })
        };
        let dialed_nodes =
            (count <= MAX_DIALED_NODES).then(|| (0..count).map(node).collect::<Option<_>>())??;
        // Most introductions have none of the parts.
        let mut part = || match bytes.0 {
            [] => Some(&[][..]),
            _ => bytes.take_part(),
        };
        let [address, list, _, _, lineage] = [part()?, part()?, part()?, part()?, part()?];
        let list = match list {
            [] => None,
            list => Some(Membership::decode(list).ok().filter(is_list)?),
        };
        let lineage = lineage.as_chunks().0.iter().take(1 + MAX_ANCESTORS);
        let is_set = |at: u16| flags >> at & 1 != 0;
        Some(Self {
            history: History {
                id,
                is_tentative: is_set(11),
            },
            incarnation,
            has_joined: is_set(0),
            has_history: is_set(1),
            is_written: !is_set(9),
            has_voter_records: is_set(10),
            lineage: lineage
                .map(|it| HistoryId(u64::from_le_bytes(*it)))
                .collect(),
            is_named: is_set(3),
            replaces: is_set(4),
            replaces_anywhere: is_set(5),
            is_pending: is_set(6),
            has_leader: is_set(8),
            leads: is_set(12),
            refuses_address: is_set(13),
            own_address,
            dialed_nodes,
            address: String::from_utf8(address.to_vec()).ok()?,
            list: list.map(Arc::new),
            since_us: 0,
        })
    }
}

/// Whether an operator can have written these members: each is a node, and votes or learns.
fn is_list(list: &Membership) -> bool {
    let is_node = |id| id != NodeId::NONE;
    let mut members = list.members().iter();
    !list.joint && members.all(|one| is_node(one.id) && !one.outgoing && one.voter != one.learner)
}

/// The unread bytes of a head.
struct Bytes<'a>(&'a [u8]);

impl<'a> Bytes<'a> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    /// Bytes that follow their length.
    fn take_part(&mut self) -> Option<&'a [u8]> {
        let len = u16::from_le_bytes(self.take()?);
        let (part, rest) = self.0.split_at_checked(len.into())?;
        self.0 = rest;
        Some(part)
    }
}

#[cfg(test)]
mod tests {
    use storage::Member;

    use super::*;

    fn member_status(dialed_nodes: u32) -> MemberStatus {
        let list = Membership::new(HistoryId::NONE, 0, vec![Member::voter(NodeId(1), "n1:1")]);
        let node = |id| DialedNode {
            id: NodeId(id),
            address: !id,
            relation: RELATIONS[(id as usize + 1) % 4],
        };
        MemberStatus {
            history: History {
                id: HistoryId(7),
                is_tentative: false,
            },
            incarnation: Incarnation(8),
            is_written: true,
            has_history: true,
            replaces: true,
            is_pending: true,
            own_address: 10,
            dialed_nodes: (0..dialed_nodes).map(node).collect(),
            address: "n1:1".into(),
            list: list.ok().map(Arc::new),
            ..MemberStatus::default()
        }
    }

    #[test]
    fn a_member_status_round_trips_and_a_later_version_may_append_to_it() {
        let member_status = MemberStatus {
            lineage: [5, 6].map(HistoryId).into(),
            leads: true,
            refuses_address: true,
            ..member_status(3)
        };
        let head = member_status.encode();
        assert_eq!(MemberStatus::decode(&head).as_ref(), Ok(&member_status));
        let longer = [&head[..], b"new part"].concat();
        assert_eq!(MemberStatus::decode(&longer).as_ref(), Ok(&member_status));
        // A head may end before any part.
        let introduction = member_status.encode_fixed().len();
        let ends = [
            introduction,
            introduction + 6,
            head.len() - 22,
            head.len() - 20,
            head.len() - 18,
        ];
        for len in (0..head.len()).filter(|len| !ends.contains(len)) {
            assert!(MemberStatus::decode(&head[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn an_introduction_keeps_its_bytes() {
        let fixed = [7, 8, u64::MAX].map(u64::to_le_bytes).concat();
        let rest = [
            10, 0, 0, 0, 0x52, 0, 1, 0, 0, 0, 0, 0, 255, 255, 255, 255, 1,
        ];
        assert_eq!(
            member_status(1).encode_introduction(),
            [&fixed[..], &rest].concat()
        );
    }

    #[test]
    fn the_longest_introduction_fits_into_a_hello() {
        let mut longest = member_status(100);
        longest.lineage = [HistoryId(9); 1 + MAX_ANCESTORS].into();
        let introduction = longest.encode_introduction();
        assert!(introduction.len() <= 685, "{}", introduction.len());
        let read = MemberStatus::decode(&introduction).expect("it was just written");
        assert_eq!(
            (read.dialed_nodes.len(), read.list),
            (MAX_DIALED_NODES, None)
        );
        assert_eq!(read.lineage, longest.lineage);
    }

    #[test]
    fn the_spelling_of_an_address_does_not_count() {
        assert_eq!(address_number("Host:1"), address_number("host:1"));
        assert_eq!(
            address_number("[fd00:0::1]:1"),
            address_number("[fd00::1]:1")
        );
        assert_ne!(address_number("host:1"), address_number("host:2"));
    }
}
