//! The handshake: the hello each side sends first, its checks, and the refusal.
//!
//! ```text
//! hello   0 magic "RINGRAFT" | 8 version u16 | 10 oldest u16 | 12 flags u16 | 14 introduction length u16 | 16 cluster u64
//!         | 24 node u64 | 32 target u64 | 40 nonce u64 | 48 guard u16 | 50 address length u16
//!         | 52 guard nonce, 32 bytes | 84 address, then the introduction (`foreign.rs`), then the uid u64 if bit 0 of the flags is set
//! refuse  0 code u8 | 1 the refusing side's value u64 | 9 the refused side's value u64 | 17
//! ```
//!
//! The dialing side speaks first. The accepting side answers only a hello that passes its checks,
//! and shows its introduction only to a node that it admits (`access.rs`). Bytes after these
//! layouts are ignored: later versions may append fields.
//!
//! A hello identifies a process and its place in a cluster. Only its introduction says something
//! about what the process stores.

use std::fmt;

use ringraft_session::NodeId;

use crate::frame::{Frame, Label, u32_at, u64_at};
use crate::uid::ClusterUid;

/// The protocol version of this crate. It covers frames, the handshake and ringraft's messages.
pub const PROTOCOL_VERSION: u16 = 2;
/// The oldest protocol version still supported.
pub const OLDEST_PROTOCOL_VERSION: u16 = 2;

pub(crate) const HELLO: Label = Label {
    group: 0,
    kind: 0xF0,
};
pub(crate) const REFUSE: Label = Label {
    group: 0,
    kind: 0xF1,
};
pub(crate) const PING: Label = Label {
    group: 0,
    kind: 0xF2,
};
/// The hello of a client, and the node's answer. See `client.rs`.
pub(crate) const CLIENT_HELLO: Label = Label {
    group: 0,
    kind: 0xF3,
};
/// A message between a client and a node.
pub(crate) const MESSAGE: Label = Label {
    group: 0,
    kind: 0xF4,
};
/// A random number of which the dialing side has to make a proof. See `guard.rs`.
pub(crate) const CHALLENGE: Label = Label {
    group: 0,
    kind: 0xF5,
};
/// Proves that the sender knows the shared key.
pub(crate) const PROOF: Label = Label {
    group: 0,
    kind: 0xF6,
};
/// The hello at a port for clients, and the node's answer. See `channel`.
pub(crate) const CHANNEL_HELLO: Label = Label {
    group: 0,
    kind: 0xF7,
};

pub(crate) const MAGIC: &[u8; 8] = b"RINGRAFT";
/// Size of the random number in a hello, of a challenge and of a proof. See `guard.rs`.
pub(crate) const PROOF_BYTES: usize = 32;
/// Size of a hello without its address.
const HELLO_BYTES: usize = 84;
/// Maximum length of the address in a hello.
pub(crate) const MAX_ADDRESS_BYTES: usize = 255;
/// Maximum length of the introduction in a hello.
pub(crate) const MAX_INTRODUCTION_BYTES: usize =
    MAX_HANDSHAKE_BYTES - HELLO_BYTES - MAX_ADDRESS_BYTES;
/// A bit of the flags: the uid of the cluster follows the introduction. No host has both.
const HAS_UID: u16 = 1;
/// The refusal of an administration client at a port for clients.
pub(crate) const WRONG_PORT: Refusal = Refusal::Other { code: 13 };
const REFUSE_BYTES: usize = 17;
/// Maximum size of a hello or refusal. Later versions may send longer ones than ours; an
/// unidentified connection gets no more buffer than this.
pub(crate) const MAX_HANDSHAKE_BYTES: usize = 1024;

/// The identity that a process presents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The newest and the oldest protocol version it supports.
    pub(crate) version: u16,
    pub(crate) oldest: u16,
    pub(crate) cluster: u64,
    pub(crate) uid: ClusterUid,
    pub(crate) node: NodeId,
    /// The node it intends to reach.
    pub(crate) target: NodeId,
    /// The random number of the process, drawn at its start.
    pub(crate) nonce: u64,
    /// How it protects the connection: 0 not at all, 1 with a shared key, 2 with TLS.
    pub(crate) guard: u16,
    /// A random number for the proof of a shared key. Without a guard, a node that dials has its
    /// credentials here (`access.rs`), and a client its password; otherwise it is zero.
    pub(crate) guard_nonce: [u8; PROOF_BYTES],
    /// Where others reach it, as `host:port`; empty if it does not say.
    pub(crate) address: String,
    /// The introduction for a node of another cluster; mostly empty.
    pub(crate) introduction: Vec<u8>,
}

impl Hello {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HELLO_BYTES + self.address.len());
        bytes.extend_from_slice(MAGIC);
        bytes.extend_from_slice(&self.version.to_le_bytes());
        bytes.extend_from_slice(&self.oldest.to_le_bytes());
        let has_uid = self.uid.anchor().is_some();
        bytes.extend_from_slice(&(u16::from(has_uid) * HAS_UID).to_le_bytes());
        bytes.extend_from_slice(&(self.introduction.len() as u16).to_le_bytes());
        let (node, target) = (self.node.to_u64(), self.target.to_u64());
        for value in [self.cluster, node, target, self.nonce] {
            bytes.extend_from_slice(&value.to_le_bytes());
        }
        bytes.extend_from_slice(&self.guard.to_le_bytes());
        bytes.extend_from_slice(&(self.address.len() as u16).to_le_bytes());
        bytes.extend_from_slice(&self.guard_nonce);
        bytes.extend_from_slice(self.address.as_bytes());
        bytes.extend_from_slice(&self.introduction);
        if has_uid {
            bytes.extend_from_slice(&self.uid.0.to_le_bytes());
        }
        bytes
    }

    /// `None` if the frame is not a valid hello with this label. An id above `u32::MAX` makes any
    /// hello invalid, and only a client may give its own id as 0.
    pub(crate) fn decode(frame: &Frame<'_>, label: Label) -> Option<Self> {
        let head = frame.head;
        if frame.label != label || head.len() < HELLO_BYTES || &head[..8] != MAGIC {
            return None;
        }
        let (versions, guard) = (u32_at(head, 8), u32_at(head, 48));
        let (address, rest) = head[HELLO_BYTES..].split_at_checked((guard >> 16) as usize)?;
        let flags = u32_at(head, 12);
        let (introduction, rest) = rest
            .split_at_checked((flags >> 16) as usize)
            .unwrap_or_default();
        let uid = rest.first_chunk().filter(|_| flags as u16 & HAS_UID != 0);
        let address = std::str::from_utf8(address).ok()?;
        let node = NodeId::from_u64(u64_at(head, 24))?;
        let target = NodeId::from_u64(u64_at(head, 32))?;
        if label == HELLO && node == NodeId::NONE {
            return None;
        }
        is_address(address).then(|| Self {
            version: versions as u16,
            oldest: (versions >> 16) as u16,
            cluster: u64_at(head, 16),
            uid: ClusterUid(uid.copied().map_or(0, u64::from_le_bytes)),
            node,
            target,
            nonce: u64_at(head, 40),
            guard: guard as u16,
            guard_nonce: head[52..HELLO_BYTES].try_into().expect("32 bytes"),
            address: address.to_owned(),
            introduction: introduction.to_vec(),
        })
    }
}

/// Whether a hello may contain this address: it is empty, or printable, not too long, and ends with
/// a port.
pub(crate) fn is_address(address: &str) -> bool {
    let port = |(_, port): (&str, &str)| port.parse::<u16>().is_ok();
    address.is_empty()
        || address.len() <= MAX_ADDRESS_BYTES
            && !address.contains(|c: char| c.is_control() || c.is_whitespace())
            && address.rsplit_once(':').is_some_and(port)
}

/// Why one side refused the other. `ours` is a value of the refusing side, `theirs` one of the
/// refused side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The two sides have no protocol version in common.
    Version {
        /// The newest version of the refusing side.
        ours: u64,
        /// The newest version of the refused side.
        theirs: u64,
    },
    /// The two sides belong to different clusters.
    Cluster {
        /// The refusing side's cluster id.
        ours: u64,
        /// The refused side's cluster id.
        theirs: u64,
    },
    /// Two processes use the same node id, or an address leads a node back to itself.
    OwnId {
        /// The node id of both sides.
        node: NodeId,
    },
    /// The address leads to a different node than configured.
    WrongNode {
        /// The node reached, if the dialed side refuses; the node expected, if the dialing side
        /// does.
        ours: NodeId,
        /// The node expected, if the dialed side refuses; the node reached, if the dialing side
        /// does.
        theirs: NodeId,
    },
    /// The refusing node does not list the refused one, and is connected to as many unlisted nodes
    /// as it accepts.
    TooManyUnlisted {
        /// The refusing node.
        ours: NodeId,
        /// The refused node.
        theirs: NodeId,
    },
    /// Both sides dialed at the same time, and the connection dialed by the smaller id is kept.
    Direction {
        /// The refusing node.
        ours: NodeId,
        /// The refused node.
        theirs: NodeId,
    },
    /// Two running processes use the same node id. The one that started to connect last is kept,
    /// unless the owner of the network contests it, or protects the other.
    Duplicate {
        /// The random number of the process that stays connected.
        ours: u64,
        /// The random number of the refused process.
        theirs: u64,
    },
    /// The two sides protect their connections in different ways.
    Guard {
        /// The refusing side's guard: 0 none, 1 shared key, 2 TLS.
        ours: u64,
        /// The refused side's guard.
        theirs: u64,
    },
    /// The certificate of the refused side does not name the node that it claims to be, or `admin`
    /// for a client.
    Name {
        /// The refusing node.
        ours: NodeId,
        /// The node that the refused side claims to be; `NodeId::NONE` for a client.
        theirs: NodeId,
    },
    /// The refused side has no guard, is on no member's machine, and has not proved to be a member.
    Stranger {
        /// The refusing node.
        ours: NodeId,
        /// The node that the refused side claims to be.
        theirs: NodeId,
    },
    /// The two sides belong to different clusters with the same name.
    Uid {
        /// The refusing side's [`ClusterUid`].
        ours: u64,
        /// The refused side's.
        theirs: u64,
    },
    /// A reason introduced by a later version.
    Other {
        /// The code of the reason.
        code: u8,
    },
}

impl Refusal {
    pub(crate) fn encode(&self) -> [u8; REFUSE_BYTES] {
        let (code, ours, theirs) = match *self {
            Self::Version { ours, theirs } => (1, ours, theirs),
            Self::Cluster { ours, theirs } => (2, ours, theirs),
            Self::OwnId { node } => (3, node.to_u64(), node.to_u64()),
            Self::WrongNode { ours, theirs } => (4, ours.to_u64(), theirs.to_u64()),
            Self::TooManyUnlisted { ours, theirs } => (5, ours.to_u64(), theirs.to_u64()),
            Self::Direction { ours, theirs } => (6, ours.to_u64(), theirs.to_u64()),
            Self::Duplicate { ours, theirs } => (7, ours, theirs),
            Self::Guard { ours, theirs } => (8, ours, theirs),
            Self::Name { ours, theirs } => (9, ours.to_u64(), theirs.to_u64()),
            Self::Stranger { ours, theirs } => (11, ours.to_u64(), theirs.to_u64()),
            Self::Uid { ours, theirs } => (12, ours, theirs),
            Self::Other { code } => (code, 0, 0),
        };
        let mut bytes = [0; REFUSE_BYTES];
        bytes[0] = code;
        bytes[1..9].copy_from_slice(&ours.to_le_bytes());
        bytes[9..17].copy_from_slice(&theirs.to_le_bytes());
        bytes
    }

    /// `None` if the frame is not a valid refusal.
    pub(crate) fn decode(frame: &Frame<'_>) -> Option<Self> {
        if frame.label != REFUSE || frame.head.len() < REFUSE_BYTES {
            return None;
        }
        let (ours, theirs) = (u64_at(frame.head, 1), u64_at(frame.head, 9));
        let id = NodeId::from_u64;
        Some(match frame.head[0] {
            1 => Self::Version { ours, theirs },
            2 => Self::Cluster { ours, theirs },
            3 => Self::OwnId { node: id(theirs)? },
            4 => Self::WrongNode {
                ours: id(ours)?,
                theirs: id(theirs)?,
            },
            5 => Self::TooManyUnlisted {
                ours: id(ours)?,
                theirs: id(theirs)?,
            },
            6 => Self::Direction {
                ours: id(ours)?,
                theirs: id(theirs)?,
            },
            7 => Self::Duplicate { ours, theirs },
            8 => Self::Guard { ours, theirs },
            9 => Self::Name {
                ours: id(ours)?,
                theirs: id(theirs)?,
            },
            11 => Self::Stranger {
                ours: id(ours)?,
                theirs: id(theirs)?,
            },
            12 => Self::Uid { ours, theirs },
            code => Self::Other { code },
        })
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version { ours, theirs } => write!(
                f,
                "protocol version {theirs} is incompatible with version {ours}: upgrade the older \
                 node, one version at a time"
            ),
            Self::Cluster { ours, theirs } => write!(
                f,
                "cluster {theirs:#x} is not cluster {ours:#x}: an address leads to a node of another \
                 cluster, or the two nodes were first started with different cluster names or lists \
                 of members. It is harmless if one of them is empty and about to join"
            ),
            Self::Uid { ours, theirs } => write!(
                f,
                "the clusters have the same name, and the uids {} and {}: an address leads to a \
                 host of another cluster, such as a restored copy. Drain that host's id, or correct \
                 its address",
                ClusterUid(*theirs),
                ClusterUid(*ours)
            ),
            Self::OwnId { node } => write!(
                f,
                "both sides are node {node}: two processes use the same node id, or an address \
                 leads a node back to itself"
            ),
            Self::WrongNode { ours, theirs } => write!(
                f,
                "wrong node: the address configured for node {ours} or node {theirs} leads to the \
                 other one"
            ),
            Self::TooManyUnlisted { ours, theirs } => write!(
                f,
                "node {ours} does not list node {theirs} as a peer, and is connected to as many \
                 unlisted nodes as it accepts: stop the nodes that were removed from the cluster"
            ),
            Self::Direction { ours, theirs } => {
                write!(
                    f,
                    "node {theirs} and node {ours} dialed each other: the connection dialed by the smaller id is kept"
                )
            }
            Self::Duplicate { ours, theirs } => write!(
                f,
                "two processes use the same node id: process {ours:#x} stays connected, and process \
                 {theirs:#x} is refused. Stop the one that should not \
                 run, such as a node's old machine, or give it an id of its own"
            ),
            Self::Guard { ours, theirs } => write!(
                f,
                "the connections are protected differently, by {} and {}: configure the same on \
                 every node, and for the tool (--key-file, or the options for TLS)",
                guard_name(*theirs),
                guard_name(*ours)
            ),
            Self::Name {
                theirs: NodeId::NONE,
                ..
            } => write!(
                f,
                "the certificate does not name admin.CLUSTER, as that of an administrator must \
                 (with host name verification: its own IP address, or the host of a member)"
            ),
            Self::Name { theirs, .. } => write!(
                f,
                "the certificate does not name node-{theirs}.CLUSTER, as that of node {theirs} must \
                 (with host name verification: the host of that node)"
            ),
            Self::Stranger { ours, theirs } => write!(
                f,
                "node {ours} does not know the machine from which node {theirs} connects as that of \
                 a member. If node {theirs} is to be one, add it or list it on node {ours}, at an \
                 address that reaches it. If there is no such address, give all nodes a shared key \
                 or TLS, or admit anybody with RINGRAFT_OPEN_PORTS=raft"
            ),
            Self::Other { code } => write!(f, "reason {code}, which this version does not know"),
        }
    }
}

pub(crate) fn guard_name(guard: u64) -> String {
    match guard {
        0 => "nothing".to_owned(),
        1 => "a shared key".to_owned(),
        2 => "TLS".to_owned(),
        other => format!("method {other}"),
    }
}

/// The values against which this node checks a hello.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expect {
    pub(crate) cluster: u64,
    pub(crate) uid: ClusterUid,
    /// How this node protects its connections.
    pub(crate) guard: u16,
    pub(crate) node: NodeId,
    /// The dialed peer; `None` on the accepting side.
    pub(crate) dialed: Option<NodeId>,
    /// Whether the sender is a peer, or there is capacity for another unlisted one.
    pub(crate) has_capacity: bool,
    /// The connected process that keeps the sender of the hello out.
    pub(crate) replaced_by: Option<u64>,
    /// On the accepting side: the peer may have sent this hello before it accepted a connection
    /// dialed by this node.
    pub(crate) crosses: bool,
}

/// Whether there is a protocol version that both sides support.
fn check_version(hello: &Hello) -> Result<(), Refusal> {
    if hello.version.min(PROTOCOL_VERSION) < hello.oldest.max(OLDEST_PROTOCOL_VERSION) {
        Err(Refusal::Version {
            ours: PROTOCOL_VERSION.into(),
            theirs: hello.version.into(),
        })
    } else {
        Ok(())
    }
}

/// Refuses a host of another cluster with the same name.
pub(crate) fn check_uid(ours: ClusterUid, theirs: ClusterUid) -> Result<(), Refusal> {
    if ours.refuses(theirs) {
        let (ours, theirs) = (ours.0, theirs.0);
        Err(Refusal::Uid { ours, theirs })
    } else {
        Ok(())
    }
}

fn check_guard(hello: &Hello, ours: u16) -> Result<(), Refusal> {
    if hello.guard == ours {
        Ok(())
    } else {
        Err(Refusal::Guard {
            ours: ours.into(),
            theirs: hello.guard.into(),
        })
    }
}

/// Decides whether this node speaks with the other side at all. `guard`: how this node protects its
/// connections.
pub(crate) fn check_protocol(hello: &Hello, guard: u16) -> Result<(), Refusal> {
    check_version(hello)?;
    check_guard(hello, guard)
}

/// Decides whether the other side is accepted. The order of the checks matters: later ones rely on
/// earlier ones.
pub(crate) fn check(hello: &Hello, expect: &Expect) -> Result<(), Refusal> {
    let (ours, theirs) = (expect.node, hello.node);
    check_version(hello)?;
    if hello.cluster != expect.cluster {
        return Err(Refusal::Cluster {
            ours: expect.cluster,
            theirs: hello.cluster,
        });
    }
    check_uid(expect.uid, hello.uid)?;
    check_guard(hello, expect.guard)?;
    if theirs == ours {
        return Err(Refusal::OwnId { node: ours });
    }
    if hello.target != ours {
        return Err(Refusal::WrongNode {
            ours,
            theirs: hello.target,
        });
    }
    if let Some(dialed) = expect.dialed
        && dialed != theirs
    {
        return Err(Refusal::WrongNode {
            ours: dialed,
            theirs,
        });
    }
    if !expect.has_capacity {
        return Err(Refusal::TooManyUnlisted { ours, theirs });
    }
    if let Some(ours) = expect.replaced_by {
        return Err(Refusal::Duplicate {
            ours,
            theirs: hello.nonce,
        });
    }
    // See `Net::establish`.
    if expect.crosses && theirs > ours {
        return Err(Refusal::Direction { ours, theirs });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HERE: Expect = Expect {
        cluster: 0xC1,
        uid: ClusterUid(0),
        guard: 0,
        node: NodeId(5),
        dialed: None,
        has_capacity: true,
        replaced_by: None,
        crosses: false,
    };

    fn node_3() -> Hello {
        Hello {
            introduction: Vec::new(),
            version: 2,
            oldest: 2,
            cluster: 0xC1,
            uid: ClusterUid(0),
            node: NodeId(3),
            target: NodeId(5),
            nonce: 77,
            guard: 0,
            guard_nonce: [0; 32],
            address: "three:7100".to_owned(),
        }
    }

    /// A later version must read and write the same bytes.
    #[test]
    fn a_hello_keeps_its_bytes() {
        let bytes = node_3().encode();
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let expected = concat!(
            "52494e47524146540200020000000000", // magic, versions
            // cluster, node, target, nonce
            "c100000000000000030000000000000005000000000000004d00000000000000",
            // guard, length of the address
            "00000a000000000000000000000000000000000000000000000000000000000000000000",
            "74687265653a37313030", // address
        );
        assert_eq!(hex, expected);
    }

    /// A hello has 64 bits for an id, and a node's id only 32.
    #[test]
    fn a_wide_id_does_not_pass_for_a_node() {
        let decode = |label, (node, target): (u64, u64)| {
            let mut head = node_3().encode();
            head[24..32].copy_from_slice(&node.to_le_bytes());
            head[32..40].copy_from_slice(&target.to_le_bytes());
            let (head, body) = (&head[..], &[][..]);
            Hello::decode(&Frame { label, head, body }, label)
        };
        for label in [HELLO, CLIENT_HELLO, CHANNEL_HELLO] {
            assert_eq!(decode(label, (3, 5)), Some(node_3()));
            for ids in [(1 << 32 | 3, 5), (1 << 63 | 3, 5), (3, 1 << 32 | 5)] {
                assert_eq!(decode(label, ids), None, "{ids:?}");
            }
            let is_accepted = decode(label, (0, 5)).is_some();
            assert_eq!(is_accepted, label != HELLO, "only a client has the id 0");
        }
    }

    /// A change to a valid hello and to what is expected, and the resulting refusal.
    type Case = (fn(&mut Hello), fn(&mut Expect), Refusal);

    #[test]
    fn each_failed_check_has_its_own_refusal() {
        assert_eq!(check(&node_3(), &HERE), Ok(()));
        let (ours, theirs) = (NodeId(5), NodeId(3));
        let table: &[Case] = &[
            (
                |hello| (hello.version, hello.oldest) = (9, 3),
                |_| {},
                Refusal::Version { ours: 2, theirs: 9 },
            ),
            (
                |hello| (hello.version, hello.oldest) = (1, 1),
                |_| {},
                Refusal::Version { ours: 2, theirs: 1 },
            ),
            (
                |hello| hello.cluster = 1,
                |_| {},
                Refusal::Cluster {
                    ours: 0xC1,
                    theirs: 1,
                },
            ),
            (
                |hello| hello.guard = 2,
                |_| {},
                Refusal::Guard { ours: 0, theirs: 2 },
            ),
            (
                |hello| hello.node = NodeId(5),
                |_| {},
                Refusal::OwnId { node: NodeId(5) },
            ),
            (
                |hello| hello.target = NodeId(4),
                |_| {},
                Refusal::WrongNode {
                    ours: NodeId(5),
                    theirs: NodeId(4),
                },
            ),
            (
                |_| {},
                |expect| expect.dialed = Some(NodeId(7)),
                Refusal::WrongNode {
                    ours: NodeId(7),
                    theirs: NodeId(3),
                },
            ),
            (
                |_| {},
                |expect| expect.has_capacity = false,
                Refusal::TooManyUnlisted { ours, theirs },
            ),
            (
                |_| {},
                |expect| expect.replaced_by = Some(78),
                Refusal::Duplicate {
                    ours: 78,
                    theirs: 77,
                },
            ),
            (
                |hello| hello.node = NodeId(8),
                |expect| expect.crosses = true,
                Refusal::Direction {
                    ours: NodeId(5),
                    theirs: NodeId(8),
                },
            ),
        ];
        for (change, expect_change, refusal) in table {
            let (mut hello, mut expect) = (node_3(), HERE);
            change(&mut hello);
            expect_change(&mut expect);
            assert_eq!(check(&hello, &expect), Err(*refusal), "{hello:?}");
        }
    }

    #[test]
    fn crossing_connections_leave_the_one_dialed_by_the_smaller_id() {
        let crossing = Expect {
            crosses: true,
            ..HERE
        };
        let node_8 = Hello {
            node: NodeId(8),
            ..node_3()
        };
        assert_eq!(check(&node_8, &HERE), Ok(()));
        assert_eq!(
            check(&node_3(), &crossing),
            Ok(()),
            "the connection dialed by node 5 yields"
        );
        assert_eq!(
            check(&node_8, &crossing),
            Err(Refusal::Direction {
                ours: NodeId(5),
                theirs: NodeId(8)
            })
        );
    }

    #[test]
    fn a_newer_node_that_supports_our_version_is_accepted() {
        let newer = Hello {
            version: 4,
            ..node_3()
        };
        assert_eq!(check(&newer, &HERE), Ok(()));
    }

    #[test]
    fn refusals_round_trip_and_name_the_remedy() {
        for code in 0..=20 {
            let mut head = [0; REFUSE_BYTES];
            head[0] = code;
            head[1] = 4;
            head[9] = if code == 3 { 4 } else { 6 };
            let frame = Frame {
                label: REFUSE,
                head: &head,
                body: &[],
            };
            let refusal = Refusal::decode(&frame).expect("long enough");
            let known = (1..=9).contains(&code) || (11..=12).contains(&code);
            assert_eq!(matches!(refusal, Refusal::Other { .. }), !known, "{code}");
            if known {
                assert_eq!(refusal.encode(), head, "{refusal}");
            }
        }
        let guards = Refusal::Guard { ours: 0, theirs: 2 }.to_string();
        assert!(guards.contains("by TLS and nothing"), "{guards}");
    }

    #[test]
    fn an_address_is_empty_or_a_host_and_a_port() {
        for address in ["", "10.0.0.1:7100", "[::1]:7100", "db-3.example.org:1"] {
            assert!(is_address(address), "{address}");
        }
        let too_long = format!("{}:7100", "x".repeat(251));
        for address in ["host", "host:", "host:70000", "a b:1", "a\nb:1", &too_long] {
            assert!(!is_address(address), "{address}");
        }
    }

    proptest! {
        #[test]
        fn hellos_round_trip(
            version: u16, oldest: u16, cluster: u64, uid: u64, node in 1_u32.., target: u32, nonce: u64,
            guard: u16, guard_nonce: [u8; 32], address in "([a-z0-9.-]{1,249}:[0-9]{1,4})?",
        ) {
            let (node, target) = (NodeId(node), NodeId(target));
            let hello = Hello { introduction: Vec::new(), uid: ClusterUid(uid),
                version, oldest, cluster, node, target, nonce, guard, guard_nonce, address,
            };
            let head = [&hello.encode()[..], b"added later"].concat();
            let frame = Frame { label: HELLO, head: &head, body: &[] };
            prop_assert_eq!(Hello::decode(&frame, HELLO), Some(hello));
        }

        #[test]
        fn decoding_an_arbitrary_head_does_not_panic(head: Vec<u8>, kind: u8) {
            let frame = Frame { label: Label { group: 0, kind }, head: &head, body: &[] };
            let _ = (Hello::decode(&frame, HELLO), Refusal::decode(&frame));
            let head = [&MAGIC[..], &head].concat();
            let _ = Hello::decode(&Frame { label: HELLO, head: &head, body: &[] }, HELLO);
        }
    }
}
