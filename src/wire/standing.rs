//! What a node says about its own place in the life cycle of a group: whether it has history, whom it takes for members, and what its
//! list asks for. It passes also between nodes that refuse each other: as a frame within a cluster, and as the note of a hello between
//! clusters (`net/src/foreign.rs`).

use std::net::SocketAddr;
use std::sync::Arc;

use storage::Membership;

use crate::wire::HeadError;

/// A head without a body, on the small lane.
pub(crate) const STANDING: u8 = 0xE4;
/// Members and listed nodes, at most. With these a standing fits into a note.
pub(crate) const MAX_PLACES: usize = 64;

const FIXED: usize = 32;
const PLACE: usize = 9;

/// A node that the sender dials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) id: u32,
    /// Its [`address_number`].
    pub(crate) address: u32,
    /// The sender's log has it as a member at this address. Otherwise only its list does.
    pub(crate) is_member: bool,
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
pub(crate) struct Standing {
    /// As in an announcement.
    pub(crate) founding: u64,
    pub(crate) incarnation: u64,
    pub(crate) has_joined: bool,
    /// When its directory was created, in µs since 1970; 0 if a version that did not record that created it. A node that has
    /// joined has the time of the oldest peer that it has met in its group.
    pub(crate) created_us: u64,
    /// Its log has entries of a leader of its group, and it is not excluded.
    pub(crate) has_history: bool,
    /// It is excluded because its group was founded over a member of another one.
    pub(crate) is_founded_over: bool,
    /// Its cluster has a name.
    pub(crate) is_named: bool,
    /// If a member with its id has another directory, it asks to take that member's place.
    pub(crate) replaces: bool,
    /// The same also if that member has another address.
    pub(crate) replaces_anywhere: bool,
    /// Its list has changed, and asks for a change of the members.
    pub(crate) is_pending: bool,
    /// Its group began with a backup.
    pub(crate) is_restored: bool,
    /// It leads, or is connected to its leader. Only peers that are refused hear when that changes.
    pub(crate) has_leader: bool,
    /// The [`address_number`] of its own address.
    pub(crate) own_address: u32,
    pub(crate) places: Vec<Place>,
    /// Its own address. Empty in a note.
    pub(crate) address: String,
    /// Its list, if the members follow that. `None` in a note.
    pub(crate) list: Option<Arc<Membership>>,
    /// The id and the [`address_number`] of each founder of its group. Empty in a note, and if the members were reset.
    pub(crate) founders: Box<[(u32, u32)]>,
}

impl Standing {
    /// The nodes with this id that the sender dials: a member, and a listed one at another address.
    pub(crate) fn places_of(&self, id: u64) -> impl Iterator<Item = &Place> {
        let places = self.places.iter();
        places.filter(move |place| u64::from(place.id) == id)
    }

    fn flags(&self) -> [bool; 9] {
        [
            self.has_joined,
            self.has_history,
            self.is_founded_over,
            self.is_named,
            self.replaces,
            self.replaces_anywhere,
            self.is_pending,
            self.is_restored,
            self.has_leader,
        ]
    }

    /// The part that a node of another cluster gets.
    pub(crate) fn encode_note(&self) -> Vec<u8> {
        let places = &self.places[..self.places.len().min(MAX_PLACES)];
        let bits = self.flags().into_iter().enumerate();
        let flags: u16 = bits.map(|(at, is_set)| u16::from(is_set) << at).sum();
        let mut out = Vec::with_capacity(FIXED + PLACE * places.len());
        for value in [self.founding, self.incarnation, self.created_us] {
            out.extend_from_slice(&value.to_le_bytes());
        }
        out.extend_from_slice(&self.own_address.to_le_bytes());
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&(places.len() as u16).to_le_bytes());
        for place in places {
            out.extend_from_slice(&place.id.to_le_bytes());
            out.extend_from_slice(&place.address.to_le_bytes());
            out.push(place.is_member.into());
        }
        out
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = self.encode_note();
        let list = self.list.as_ref().map_or(Vec::new(), |list| list.encode());
        let founders = self.founders.iter().flat_map(|(id, address)| [id, address]);
        let founders: Vec<u8> = founders.flat_map(|it| it.to_le_bytes()).collect();
        for part in [self.address.as_bytes(), &list, &founders] {
            out.extend_from_slice(&(part.len() as u16).to_le_bytes());
            out.extend_from_slice(part);
        }
        out
    }

    /// Reads a head or a note. Unknown flags, and bytes after the founders, are those of a later version.
    pub(crate) fn decode(head: &[u8]) -> Result<Self, HeadError> {
        Self::read(&mut Bytes(head)).ok_or(HeadError::Value { kind: STANDING })
    }

    fn read(bytes: &mut Bytes<'_>) -> Option<Self> {
        let founding = u64::from_le_bytes(bytes.take()?);
        let incarnation = u64::from_le_bytes(bytes.take()?);
        let created_us = u64::from_le_bytes(bytes.take()?);
        let own_address = u32::from_le_bytes(bytes.take()?);
        let flags = u16::from_le_bytes(bytes.take()?);
        let count = usize::from(u16::from_le_bytes(bytes.take()?));
        let place = |_| {
            Some(Place {
                id: u32::from_le_bytes(bytes.take()?),
                address: u32::from_le_bytes(bytes.take()?),
                is_member: bytes.take()? != [0],
            })
        };
        let places =
            (count <= MAX_PLACES).then(|| (0..count).map(place).collect::<Option<_>>())??;
        let (address, list) = match bytes.0.is_empty() {
            true => (&[][..], &[][..]),
            false => (bytes.take_part()?, bytes.take_part()?),
        };
        let list = match list {
            [] => None,
            list => Some(Membership::decode(list).ok().filter(is_list)?),
        };
        let founders = match bytes.0.is_empty() {
            true => Box::default(),
            false => read_founders(bytes.take_part()?)?,
        };
        let is_set = |at: u16| flags >> at & 1 != 0;
        Some(Self {
            founding,
            incarnation,
            created_us,
            has_joined: is_set(0),
            has_history: is_set(1),
            is_founded_over: is_set(2),
            is_named: is_set(3),
            replaces: is_set(4),
            replaces_anywhere: is_set(5),
            is_pending: is_set(6),
            is_restored: is_set(7),
            has_leader: is_set(8),
            own_address,
            places,
            address: String::from_utf8(address.to_vec()).ok()?,
            list: list.map(Arc::new),
            founders,
        })
    }
}

fn read_founders(part: &[u8]) -> Option<Box<[(u32, u32)]>> {
    let founder = |chunk| {
        let mut bytes = Bytes(chunk);
        let id = u32::from_le_bytes(bytes.take()?);
        Some((id, u32::from_le_bytes(bytes.take()?)))
    };
    part.chunks(8).take(MAX_PLACES).map(founder).collect()
}

/// Whether an operator can have written these members: each is a node, and votes or learns.
fn is_list(list: &Membership) -> bool {
    let is_node = |id| u32::try_from(id).is_ok_and(|id| id > 0);
    let mut members = list.members().iter();
    !list.joint && members.all(|one| is_node(one.id) && !one.outgoing && one.voter != one.learner)
}

/// What is left of a head.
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

    fn standing(places: u32) -> Standing {
        let list = Membership::new(0, 0, vec![Member::voter(1, "n1:1")]);
        let place = |id| Place {
            id,
            address: !id,
            is_member: id % 2 == 0,
        };
        Standing {
            founding: 7,
            incarnation: 8,
            created_us: 9,
            has_history: true,
            replaces: true,
            is_pending: true,
            own_address: 10,
            places: (0..places).map(place).collect(),
            address: "n1:1".into(),
            list: list.ok().map(Arc::new),
            founders: [(1, 11), (2, 12)].into(),
            ..Standing::default()
        }
    }

    #[test]
    fn a_standing_round_trips_and_a_later_version_may_append_to_it() {
        let standing = standing(3);
        let head = standing.encode();
        assert_eq!(Standing::decode(&head).as_ref(), Ok(&standing));
        let longer = [&head[..], b"new part"].concat();
        assert_eq!(Standing::decode(&longer).as_ref(), Ok(&standing));
        // A note ends before the address, and the head of an earlier version before the founders.
        let ends = [standing.encode_note().len(), head.len() - 18];
        for len in (0..head.len()).filter(|len| !ends.contains(len)) {
            assert!(Standing::decode(&head[..len]).is_err(), "{len} bytes");
        }
    }

    #[test]
    fn a_note_keeps_its_bytes() {
        let fixed = [7_u64, 8, 9].map(u64::to_le_bytes).concat();
        let rest = [
            10, 0, 0, 0, 0x52, 0, 1, 0, 0, 0, 0, 0, 255, 255, 255, 255, 1,
        ];
        assert_eq!(standing(1).encode_note(), [&fixed[..], &rest].concat());
    }

    #[test]
    fn the_longest_note_fits_into_a_hello() {
        let note = standing(100).encode_note();
        assert!(note.len() <= 685, "{}", note.len());
        let read = Standing::decode(&note).expect("it was just written");
        assert_eq!((read.places.len(), read.list), (MAX_PLACES, None));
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
