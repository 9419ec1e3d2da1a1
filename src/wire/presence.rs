//! The frames by which two connected nodes tell each other which groups they have open.
//!
//! All of them are heads without a body, on the small lane, with group 0 in the frame.

use std::fmt;

use storage::{HistoryId, Incarnation};

use crate::life_cycle::advice;
use crate::life_cycle::rules::{History, Place};
use crate::wire::level::Level;
use crate::wire::{Head, HeadError, exactly};

/// Groups that have been opened, one row each.
pub(crate) const ANNOUNCE: u8 = 0xE0;
/// A group that has been closed.
pub(crate) const WITHDRAW: u8 = 0xE1;
/// A group whose member on the other side is refused.
pub(crate) const REFUSE: u8 = 0xE2;

/// Maximum rows in one frame: with 48 bytes each, less than the 64 KiB of a head.
pub(crate) const MAX_ROWS: usize = 1000;
/// Integers in a row, without the place and the version of the commands that may follow them.
const ROW_LEN: usize = 4;
/// Flag of a row: the directory replaces a lost one.
const REPLACES: u64 = 1;
/// Flag of a row: the node has joined a group that existed, or is to join one.
const JOINED: u64 = 2;
/// Flag of a row: its history is tentative.
const TENTATIVE: u64 = 1 << 7;

/// The first bit of a row's fourth integer that stands for the format level.
const LEVEL_AT: u32 = 34;
/// The first bit of a row's fourth integer that stands for the service.
const SERVICE_AT: u32 = 40;

/// A number of 24 bits for the name of a service; 0 for an empty one.
pub(crate) fn service_number(name: &str) -> u32 {
    match name {
        "" => 0,
        name => (crc32c::crc32c(name.as_bytes()) >> 8).max(1),
    }
}

/// The first bit of an announced kind that stands for the generation of the group.
const GENERATION_AT: u32 = 4;
pub(crate) const MAX_GENERATION: u16 = u16::MAX >> GENERATION_AT;

pub(crate) fn with_generation(kind: u16, generation: u16) -> u16 {
    kind | generation << GENERATION_AT
}

pub(crate) fn generation_in(kind: impl Into<u64>) -> u64 {
    kind.into() >> GENERATION_AT
}

/// The generation in the `other` kind, if only that differs from this node's, and is later.
pub(crate) fn later_generation(own: u64, other: u64) -> Option<u16> {
    let is_later = other > own && (own ^ other).is_multiple_of(1 << GENERATION_AT);
    let generation = u16::try_from(generation_in(other)).ok();
    generation.filter(|it| is_later && *it <= MAX_GENERATION)
}

/// A group as its node announces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(crate) group: u32,
    /// Identifies the group's directory.
    pub(crate) incarnation: Incarnation,
    pub(crate) history: History,
    /// Kind of the state machine, [`with_generation`]; 0 if unknown.
    pub(crate) kind: u16,
    /// Version of the state machine.
    pub(crate) version: u16,
    /// Stands for the name of the service ([`service_number`]); 0 if it has none.
    pub(crate) service: u32,
    /// The directory replaces a lost one.
    pub(crate) replaces: bool,
    /// The node did not bootstrap the group: it has joined, or is to join.
    pub(crate) has_joined: bool,
    /// The format level that the node can read.
    pub(crate) level: Level,
    pub(crate) place: Place,
    /// The newest version of the commands that the node agrees to.
    pub(crate) command_version: u16,
}

/// An announcement and the number of its opening. The node counts how often it has opened a group,
/// so that a refusal can name the opening that it means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Opening {
    pub(crate) announcement: Announcement,
    pub(crate) number: u32,
}

/// Why one side refuses the other's member of a group. `ours` is a value of the refusing side,
/// `theirs` one of the refused side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupRefusal {
    /// The member returned with a different directory than the recorded one.
    Incarnation {
        ours: Incarnation,
        theirs: Incarnation,
    },
    /// The two sides run different kinds of state machines, or are of different generations.
    Kind { ours: u64, theirs: u64 },
    /// The two sides run different services.
    Service { ours: u64, theirs: u64 },
    /// The two histories do not fit.
    History { ours: HistoryId, theirs: HistoryId },
    /// The refused side's format level is below the lowest one that the refusing side accepts.
    Level { ours: Level, theirs: Level },
    /// A reason introduced by a later version.
    Other { code: u8 },
}

impl fmt::Display for GroupRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Without the numbers: they admit a node, and a probe shows this text to anybody.
            Self::Incarnation { .. } => write!(f, "the node has another directory than the recorded one"),
            Self::Kind { ours, theirs } if generation_in(*ours) != generation_in(*theirs) => write!(
                f,
                "the members are of different generations of this group, {} and {}: delete the replica of the older one \
                 (`ringraft admin delete-group`), or open a new member with the group's generation (Builder::generation)",
                generation_in(*theirs),
                generation_in(*ours)
            ),
            Self::Kind { ours, theirs } => write!(
                f,
                "the state machines differ in kind, {theirs} and {ours} (1: plain, 2: wrapped in Sessions): run the same one on \
                 every node"
            ),
            Self::Service { .. } => f.write_str(
                "the state machines belong to different services (StateMachine::service): run the same one on every node, or \
                 correct the name of the cluster or the address",
            ),
            Self::History { ours, theirs } => f.write_str(&advice::other_history(*theirs, *ours)),
            Self::Level { theirs, .. } if *theirs < Level::OLDEST => write!(
                f,
                "the node runs a release before 0.1.3 (format level {}), so it takes no part: upgrade it through 0.1.5 and 0.2.0. A rolling \
                 upgrade has to go through each of them on all nodes. See docs/upgrading.md",
                theirs.bits()
            ),
            Self::Level { ours, theirs } => write!(
                f,
                "format level {} is too old for the other node, which needs level {}: upgrade one release at a time. See \
                 docs/upgrading.md",
                theirs.bits(),
                ours.bits()
            ),
            Self::Other { code } => write!(f, "reason {code}, which this version does not know"),
        }
    }
}

/// A decoded frame.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PresenceFrame<'a> {
    Announce(Rows<'a>),
    Withdraw {
        group: u32,
    },
    Refuse {
        group: u32,
        /// The refused opening.
        number: u32,
        refusal: GroupRefusal,
    },
}

/// The rows of an announcement. Those of a later version may be longer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rows<'a> {
    row_bytes: usize,
    bytes: &'a [u8],
}

impl<'a> Rows<'a> {
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() / self.row_bytes
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Opening> + use<'a> {
        self.bytes.chunks_exact(self.row_bytes).map(|row| {
            let [id, incarnation, history, rest] = [0, 1, 2, 3].map(|at| u64_at(row, at));
            let optional = |at| {
                if 8 * at < row.len() {
                    u64_at(row, at)
                } else {
                    0
                }
            };
            let [place, command_version] = [ROW_LEN, ROW_LEN + 1].map(optional);
            Opening {
                announcement: Announcement {
                    group: id as u32,
                    incarnation: Incarnation(incarnation),
                    history: History {
                        id: HistoryId(history),
                        is_tentative: rest >> 32 & TENTATIVE != 0,
                    },
                    kind: rest as u16,
                    version: (rest >> 16) as u16,
                    service: (rest >> SERVICE_AT) as u32,
                    replaces: rest >> 32 & REPLACES != 0,
                    has_joined: rest >> 32 & JOINED != 0,
                    level: Level::from_bits(rest >> LEVEL_AT),
                    place: Place {
                        address: place as u32,
                        recorded_address: (place >> 32) as u32,
                    },
                    command_version: command_version as u16,
                },
                number: (id >> 32) as u32,
            }
        })
    }
}

pub(crate) fn announce(openings: &[Opening]) -> Vec<u8> {
    let has_place = |it: &Opening| it.announcement.place != Place::default();
    let has_version = |it: &Opening| it.announcement.command_version > 0;
    let row_len = if openings.iter().any(has_version) {
        ROW_LEN + 2
    } else {
        ROW_LEN + usize::from(openings.iter().any(has_place))
    };
    let mut head = Vec::with_capacity(8 + 8 * row_len * openings.len());
    head.extend_from_slice(&(row_len as u64).to_le_bytes());
    for opening in openings {
        let row = &opening.announcement;
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(row.replaces, REPLACES) | flag(row.has_joined, JOINED);
        let flags = flags | flag(row.history.is_tentative, TENTATIVE);
        let flags = flags | row.level.bits() << (LEVEL_AT - 32);
        let flags = flags | u64::from(row.service) << (SERVICE_AT - 32);
        let rest = flags << 32 | u64::from(row.version) << 16 | u64::from(row.kind);
        let id = pair(row.group, opening.number);
        let place = pair(row.place.address, row.place.recorded_address);
        let commands = row.command_version.into();
        let values = [
            id,
            row.incarnation.0,
            row.history.id.0,
            rest,
            place,
            commands,
        ];
        for value in &values[..row_len] {
            head.extend_from_slice(&value.to_le_bytes());
        }
    }
    head
}

pub(crate) fn withdraw(group: u32) -> Head {
    let mut head = Head::default();
    head.u64s([group.into()]);
    head
}

pub(crate) fn refuse(group: u32, number: u32, refusal: GroupRefusal) -> Head {
    let (code, ours, theirs) = match refusal {
        GroupRefusal::Incarnation { ours, theirs } => (1, ours.0, theirs.0),
        GroupRefusal::Kind { ours, theirs } => (2, ours, theirs),
        GroupRefusal::History { ours, theirs } => (3, ours.0, theirs.0),
        GroupRefusal::Service { ours, theirs } => (4, ours, theirs),
        GroupRefusal::Level { ours, theirs } => (5, ours.bits(), theirs.bits()),
        GroupRefusal::Other { code } => (code, 0, 0),
    };
    let mut head = Head::default();
    head.u64s([pair(group, number), code.into(), ours, theirs]);
    head
}

/// Whether frames of this kind are for [`decode`].
pub(crate) fn is_presence(kind: u8) -> bool {
    matches!(kind, ANNOUNCE | WITHDRAW | REFUSE)
}

pub(crate) fn decode(kind: u8, head: &[u8]) -> Result<PresenceFrame<'_>, HeadError> {
    match kind {
        ANNOUNCE => rows(head).map(PresenceFrame::Announce),
        WITHDRAW => {
            let [group] = exactly(kind, head)?;
            let group = u32::try_from(group).map_err(|_| HeadError::Value { kind })?;
            Ok(PresenceFrame::Withdraw { group })
        }
        REFUSE => {
            let [id, code, ours, theirs] = exactly(kind, head)?;
            let refusal = match u8::try_from(code).map_err(|_| HeadError::Value { kind })? {
                1 => GroupRefusal::Incarnation {
                    ours: Incarnation(ours),
                    theirs: Incarnation(theirs),
                },
                2 => GroupRefusal::Kind { ours, theirs },
                3 => GroupRefusal::History {
                    ours: HistoryId(ours),
                    theirs: HistoryId(theirs),
                },
                4 => GroupRefusal::Service { ours, theirs },
                5 => GroupRefusal::Level {
                    ours: Level::from_bits(ours),
                    theirs: Level::from_bits(theirs),
                },
                code => GroupRefusal::Other { code },
            };
            let (group, number) = (id as u32, (id >> 32) as u32);
            Ok(PresenceFrame::Refuse {
                group,
                number,
                refusal,
            })
        }
        _ => Err(HeadError::Kind(kind)),
    }
}

fn rows(head: &[u8]) -> Result<Rows<'_>, HeadError> {
    let (kind, len) = (ANNOUNCE, head.len());
    let wrong = HeadError::Length { kind, len };
    let (row_len, bytes) = head.split_at_checked(8).ok_or(wrong)?;
    let row_bytes = usize::try_from(u64_at(row_len, 0)).map_or(0, |len| len.saturating_mul(8));
    if row_bytes < 8 * ROW_LEN {
        return Err(HeadError::Value { kind });
    }
    let rows = Rows { row_bytes, bytes };
    if bytes.len().is_multiple_of(row_bytes) && rows.len() <= MAX_ROWS {
        Ok(rows)
    } else {
        Err(wrong)
    }
}

/// Two numbers in one integer, the first one in the lower half.
fn pair(low: u32, high: u32) -> u64 {
    u64::from(high) << 32 | u64::from(low)
}

/// The integer at this index of a row.
fn u64_at(row: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(row[8 * at..8 * at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(head: &[u8]) -> Vec<Opening> {
        match decode(ANNOUNCE, head) {
            Ok(PresenceFrame::Announce(rows)) => rows.iter().collect(),
            other => panic!("{other:?}"),
        }
    }

    fn opening(group: u32) -> Opening {
        Opening {
            announcement: Announcement {
                place: Default::default(),
                command_version: 0,
                group,
                incarnation: Incarnation(1 << 40 | u64::from(group)),
                history: History {
                    id: HistoryId(7 << 50),
                    is_tentative: group.is_multiple_of(5),
                },
                kind: 2,
                version: 0x304,
                service: 0xFF_FFFE,
                replaces: group.is_multiple_of(2),
                has_joined: group.is_multiple_of(3),
                level: Level::from_bits(group.into()),
            },
            number: !group,
        }
    }

    #[test]
    fn announcements_round_trip_and_fill_at_most_32_kib() {
        for count in [0, 1, 2, MAX_ROWS] {
            let openings: Vec<Opening> = (0..count as u32).map(opening).collect();
            let head = announce(&openings);
            assert!(head.len() <= 32 << 10, "{}", head.len());
            assert_eq!(rows(&head), openings);
        }
    }

    #[test]
    fn one_group_of_many_announces_a_version_of_the_commands() {
        let mut openings: Vec<Opening> = (0..MAX_ROWS as u32).map(opening).collect();
        openings[7].announcement.command_version = u16::MAX;
        let head = announce(&openings);
        assert!(head.len() < 64 << 10, "{}", head.len());
        assert_eq!(rows(&head), openings);
    }

    #[test]
    fn longer_rows_of_a_later_version_are_understood() {
        let head = announce(&[opening(5), opening(6)]);
        let mut longer = (ROW_LEN as u64 + 3).to_le_bytes().to_vec();
        for row in head[8..].chunks(8 * ROW_LEN) {
            longer.extend_from_slice(row);
            longer.extend_from_slice(&[0; 16]); // No place, and no version of the commands.
            longer.extend_from_slice(b"new part");
        }
        assert_eq!(rows(&longer), [opening(5), opening(6)]);
        assert!(decode(ANNOUNCE, &longer[..longer.len() - 1]).is_err());
    }

    #[test]
    fn refusals_round_trip_and_name_the_remedy() {
        let (ours, theirs) = (0xA1, 0xB2);
        let too_old = |ours, theirs| GroupRefusal::Level {
            ours: Level::from_bits(ours),
            theirs: Level::from_bits(theirs),
        };
        for (refusal, remedy) in [
            (
                GroupRefusal::Incarnation {
                    ours: Incarnation(ours),
                    theirs: Incarnation(theirs),
                },
                "another directory",
            ),
            (
                GroupRefusal::Kind { ours: 1, theirs: 2 },
                "run the same one",
            ),
            (GroupRefusal::Kind { ours, theirs }, "different generations"),
            (
                GroupRefusal::History {
                    ours: HistoryId(ours),
                    theirs: HistoryId(theirs),
                },
                "check the lists",
            ),
            (too_old(7, 6), "through 0.1.5 and 0.2.0"),
            (too_old(8, 7), "needs level 8"),
            (GroupRefusal::Other { code: 77 }, "reason 77"),
        ] {
            assert!(refusal.to_string().contains(remedy), "{refusal}");
            match decode(REFUSE, refuse(3, 9, refusal).as_ref()) {
                Ok(PresenceFrame::Refuse {
                    group: 3,
                    number: 9,
                    refusal: decoded,
                }) => assert_eq!(decoded, refusal),
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn invalid_heads_are_errors() {
        let value = |kind| HeadError::Value { kind };
        let announce = |words: &[u64]| {
            let head: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
            decode(ANNOUNCE, &head).map(|_| ())
        };
        assert_eq!(announce(&[4]), Ok(()));
        assert_eq!(announce(&[3, 0, 0, 0]), Err(value(ANNOUNCE)));
        assert_eq!(
            announce(&[u64::MAX, 0]),
            Err(HeadError::Length {
                kind: ANNOUNCE,
                len: 16
            })
        );
        assert!(announce(&[4, 0, 0, 0]).is_err());
        assert!(announce(&[]).is_err());
        assert!(announce(&vec![4; 1 + ROW_LEN * (MAX_ROWS + 1)]).is_err());
        let too_large = (1_u64 << 32).to_le_bytes();
        let withdrawn = decode(WITHDRAW, &too_large).map(|_| ());
        assert_eq!(withdrawn, Err(value(WITHDRAW)));
    }
}
