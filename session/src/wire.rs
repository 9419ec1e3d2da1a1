//! The messages between `ringraft-client` and a node's port for clients: the bodies of frames.
//! `docs/wire_format.md` draws each.
//!
//! Invariant: a decoder allocates nothing, and returns `None` for bytes that no encoder writes.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::node_id::NodeId;
use crate::position::Position;
use crate::random_half::RandomHalf;

/// The version of these messages. Both sides refuse an earlier one: the releases before 0.2.0 speak
/// the versions 1 to 3.
pub const VERSION: u16 = 4;
/// The versions in the hello of either side. A connection that agrees on one below [`VERSION`] ends
/// right after the handshake, with the advice what to upgrade: a refusal in the handshake itself
/// cannot carry a text.
pub const HELLO_VERSIONS: RangeInclusive<u16> = 1..=VERSION;

// The kinds of frames. A client sends the kinds below 0x80, and a node sends the others.
pub const COMMANDS: u8 = 0x01;
pub const CALL: u8 = 0x02;
pub const PING: u8 = 0x03;
pub const OPEN_STREAM: u8 = 0x04;
pub const CLOSE_STREAM: u8 = 0x05;
pub const STATUS: u8 = 0x81;
pub const ANSWERS: u8 = 0x82;
pub const GOODBYE: u8 = 0x83;
pub const NO_GROUP: u8 = 0x84;
pub const PONG: u8 = 0x85;

/// The bytes of an `Expired` whose value is the session, from a node that still has the answers of
/// that session. So no attempt has applied a command that gets this outcome.
pub const EXPIRED_HOLDER: &[u8] = b"never applied";
/// The same, for a session that held nothing. Its commands may go on in a new session.
pub const EXPIRED_EMPTY: &[u8] = b"never applied, and the session held nothing";

/// The most commands in a frame.
pub const MAX_COMMANDS: usize = 1024;
/// The most calls that a stream has in flight.
pub const MAX_CALLS: usize = 256;
/// A client's frame may exceed [`Status::max_request_bytes`] by this many bytes.
pub const REQUEST_OVERHEAD: usize = 1024;
/// The longest command or query that a node can allow.
pub const MAX_REQUEST_BYTES: usize = 16 << 20;
/// The longest name of a hold.
pub const MAX_HOLD_NAME_BYTES: usize = 48;
/// The longest reply.
pub const MAX_REPLY_BYTES: usize = 64 << 20;
/// The longest body of a node's frame.
pub const MAX_ANSWERS_BYTES: usize = MAX_REPLY_BYTES + (64 << 10);

/// The body of [`OPEN_STREAM`] and of [`NO_GROUP`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupNumber(pub u32);

impl GroupNumber {
    pub fn encode(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_le_bytes());
    }

    pub fn decode(body: &[u8]) -> Option<Self> {
        body.try_into().ok().map(u32::from_le_bytes).map(Self)
    }
}

/// Commands with consecutive numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Commands<'a> {
    /// The session of the commands, or 0 for commands outside of a session.
    pub session: u64,
    /// The number of the first command.
    pub first: u64,
    /// The client has finished all commands below this number. It is never above `first`.
    pub acked_below: u64,
    /// The commands, each as [`put_bytes`] writes it.
    pub packed: &'a [u8],
}

impl<'a> Commands<'a> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_numbers(out, [self.session, self.first, self.acked_below]);
        out.extend_from_slice(self.packed);
    }

    pub fn decode(body: &'a [u8]) -> Option<Self> {
        let mut from = Reader(body);
        let commands = Self {
            session: from.u64()?,
            first: from.u64()?,
            acked_below: from.u64()?,
            packed: from.0,
        };
        let mut count = 0;
        while !from.0.is_empty() && count < MAX_COMMANDS {
            from.bytes()?;
            count += 1;
        }
        (from.0.is_empty() && (commands.acked_below..1 << 63).contains(&commands.first))
            .then_some(commands)
    }

    /// The commands with their numbers.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = (u64, &'a [u8])> + use<'a> {
        let mut from = Reader(self.packed);
        (self.first..).zip(std::iter::from_fn(move || from.bytes()))
    }
}

/// The writes that a read must see. `ringraft::Consistency` has the costs and the assumptions of
/// each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// Every write that was acknowledged before the read began.
    Linearizable,
    /// Every write that `Linearizable` sees, but a leader with a lease relies on the clocks and
    /// asks no quorum.
    Lease,
    /// Every write that was acknowledged `max_age` before the read began, except those in the last
    /// `max_lag` entries.
    BoundedStaleness {
        /// The longest time by which the state may be out of date.
        max_age: Duration,
        /// The number of entries that it may lack in addition.
        max_lag: u64,
    },
    /// The state that the connected node has applied, of unknown age.
    Stale,
    /// Like `Linearizable`, by an entry in the log.
    Log,
}

/// A request that is not a command. The client may repeat a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call<'a> {
    /// Opens a session without an owner, which `Keep` and `Close` keep and close. `ringraft-client`
    /// uses a [`Claim`] instead.
    Open,
    Keep {
        session: u64,
        acked_below: u64,
    },
    Close {
        session: u64,
    },
    Read {
        consistency: Consistency,
        query: &'a [u8],
    },
    Fetch(Fetch),
    Claim(Claim),
    /// Ends the fetch with the same id, and has no answer of its own.
    Cancel,
    Hold(Hold<'a>),
}

/// Opens, keeps or closes a session that has an *owner*: the one client that knows the session's
/// key. The log stores these bytes too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The id of the session, or 0 to open a new one.
    pub session: u64,
    /// The client's secret, which is never 0. A session that has no key yet gets this key.
    pub key: u64,
    pub acked_below: u64,
    /// The interval of the client's keep-alives.
    pub keep_alive_ms: u32,
    pub closes: bool,
}

impl Claim {
    /// Whether the claim only keeps its session alive, and neither opens nor closes it.
    pub fn is_keep_alive(&self) -> bool {
        self.session != 0 && !self.closes
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        put_numbers(out, [self.session, self.key, self.acked_below]);
        out.extend_from_slice(&self.keep_alive_ms.to_le_bytes());
        out.push(self.closes.into());
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut from = Reader(bytes);
        let claim = Self {
            session: from.u64()?,
            key: from.u64().filter(|key| *key != 0)?,
            acked_below: from.u64()?,
            keep_alive_ms: from.u32()?,
            closes: from.flag()?,
        };
        from.0.is_empty().then_some(claim)
    }
}

/// Asks for the next batch of the feed. The reply has its items, and then the position after them.
/// Its value is the node's commit index when the fetch arrived, or 0 if the node is unhealthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    pub position: Position,
    /// After this time the node answers without items.
    pub wait_ms: u32,
    pub outputs_only: bool,
}

/// Sets or moves a named hold on the log of the connected node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold<'a> {
    pub name: &'a str,
    pub from: Position,
    /// The most bytes of log that the hold may retain. 0 releases the hold.
    pub max_bytes: u64,
}

impl Hold<'_> {
    pub fn is_name(name: &str) -> bool {
        (1..=MAX_HOLD_NAME_BYTES).contains(&name.len())
    }
}

impl<'a> Call<'a> {
    /// Asks for `SessionLimits::expire_after`, which the node answers at once, in µs or as 0. The
    /// byte 1 follows if sessions have leases. No session has the id 0.
    pub const EXPIRY: Self = Self::expiry_of(0);

    /// Like [`EXPIRY`](Self::EXPIRY). A second byte 1 follows if sessions have leases, and the node
    /// knows that `session` holds nothing.
    pub const fn expiry_of(session: u64) -> Self {
        Self::Keep {
            session: 0,
            acked_below: session,
        }
    }

    pub fn encode(&self, id: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&id.to_le_bytes());
        match *self {
            Self::Open => out.push(0),
            Self::Claim(claim) => {
                out.push(5);
                claim.encode(out);
            }
            Self::Keep {
                session,
                acked_below,
            } => {
                out.push(1);
                put_numbers(out, [session, acked_below]);
            }
            Self::Close { session } => {
                out.push(2);
                put_numbers(out, [session]);
            }
            Self::Read { consistency, query } => {
                out.push(3);
                match consistency {
                    Consistency::Linearizable => out.push(0),
                    Consistency::Lease => out.push(1),
                    Consistency::BoundedStaleness { max_age, max_lag } => {
                        out.push(2);
                        put_numbers(
                            out,
                            [max_age.as_micros().try_into().unwrap_or(u64::MAX), max_lag],
                        );
                    }
                    Consistency::Stale => out.push(3),
                    Consistency::Log => out.push(4),
                }
                put_bytes(out, query);
            }
            Self::Fetch(fetch) => {
                out.push(4);
                out.extend_from_slice(&fetch.position.to_bytes());
                out.extend_from_slice(&fetch.wait_ms.to_le_bytes());
                out.push(fetch.outputs_only.into());
            }
            Self::Cancel => out.push(6),
            Self::Hold(hold) => {
                out.push(7);
                out.extend_from_slice(&hold.from.to_bytes());
                put_numbers(out, [hold.max_bytes]);
                put_bytes(out, hold.name.as_bytes());
            }
        }
    }

    /// Returns the call with its id.
    pub fn decode(body: &'a [u8]) -> Option<(u32, Self)> {
        let mut from = Reader(body);
        let id = from.u32()?;
        let call = match from.u8()? {
            0 => Self::Open,
            5 => Self::Claim(Claim::decode(std::mem::take(&mut from.0))?),
            1 => Self::Keep {
                session: from.u64()?,
                acked_below: from.u64()?,
            },
            2 => Self::Close {
                session: from.u64()?,
            },
            3 => Self::Read {
                consistency: match from.u8()? {
                    0 => Consistency::Linearizable,
                    1 => Consistency::Lease,
                    2 => Consistency::BoundedStaleness {
                        max_age: Duration::from_micros(from.u64()?),
                        max_lag: from.u64()?,
                    },
                    3 => Consistency::Stale,
                    4 => Consistency::Log,
                    _ => return None,
                },
                query: from.bytes()?,
            },
            4 => Self::Fetch(Fetch {
                position: from.position()?,
                wait_ms: from.u32()?,
                outputs_only: from.flag()?,
            }),
            6 => Self::Cancel,
            7 => Self::Hold(Hold {
                from: from.position()?,
                max_bytes: from.u64()?,
                name: str::from_utf8(from.bytes()?)
                    .ok()
                    .filter(|name| Hold::is_name(name))?,
            }),
            _ => return None,
        };
        from.0.is_empty().then_some((id, call))
    }
}

/// How well a node can serve. A client prefers a later variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The node is not a member, or is stopping.
    OutOfService,
    /// The node knows no leader, or is unhealthy for another reason.
    Leaderless,
    Follower,
    Leader,
}

/// A node's status. The node sends it first, after each change, and in answer to a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    pub cluster: u64,
    pub group: u32,
    pub node: NodeId,
    /// The most commands that a stream has in flight; at least 1.
    pub max_in_flight: u32,
    pub max_request_bytes: u32,
    pub role: Role,
    pub has_sessions: bool,
    /// The generation of the group.
    pub generation: u16,
    /// The uid of a cluster of hosts; 0 without one.
    pub uid: u64,
    /// The random half of the group's history id, which a restore changes.
    pub random_half: RandomHalf,
}

impl Status {
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_numbers(out, [self.cluster]);
        for number in [
            self.group,
            self.node.0,
            self.max_in_flight,
            self.max_request_bytes,
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.push(self.role as u8);
        // The second byte is *takes claims*: every group with sessions takes them.
        out.extend_from_slice(&[self.has_sessions.into(); 2]);
        out.extend_from_slice(&self.generation.to_le_bytes());
        if self.uid != 0 || self.random_half.is_some() {
            put_numbers(out, [self.uid]);
            out.extend_from_slice(&self.random_half.0.to_le_bytes());
        }
    }

    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut from = Reader(body);
        let mut status = Self {
            cluster: from.u64()?,
            group: from.u32()?,
            node: NodeId(from.u32()?),
            max_in_flight: from.u32().filter(|count| *count > 0)?,
            max_request_bytes: from.u32()?,
            role: from.one_of(&[
                Role::OutOfService,
                Role::Leaderless,
                Role::Follower,
                Role::Leader,
            ])?,
            has_sessions: from.flag().filter(|it| from.flag() == Some(*it))?,
            generation: u16::from_le_bytes(from.array()?),
            uid: 0,
            random_half: RandomHalf::NONE,
        };
        if !from.0.is_empty() {
            status.uid = from.u64()?;
            status.random_half = RandomHalf(from.u32().filter(|it| *it != 0 || status.uid != 0)?);
        }
        from.0.is_empty().then_some(status)
    }
}

/// How an attempt has ended. Unless a variant says otherwise, the attempt had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request has succeeded. The value is the index, and the bytes are the reply. For `Open`
    /// and `Claim` they are the session and its window.
    Done,
    /// The request has succeeded, but the client has too many unread answers. A repetition gets the
    /// reply.
    Discarded,
    /// The request has succeeded, now or earlier, and the reply is lost.
    ReplyLost,
    /// The request may have had its effect, or may still have it.
    Unknown,
    Busy,
    /// Another node leads, and this one does not forward.
    NotLeader,
    /// The node cannot serve the request now. The answer's bytes may say why.
    Unavailable,
    /// The request is too long. The answer's value is the limit in bytes.
    TooLarge,
    /// The session has ended, or belongs to another client. The bytes may say so.
    Expired,
    /// The number is beyond the session's window.
    TooFar,
    /// The request has failed, and a repetition would fail too. The answer's bytes say why.
    Failed,
    /// The node has compacted the entries at the position. The answer's value is the first entry
    /// from which the node has the feed.
    Compacted,
    /// The position is of another cluster, group or history.
    OtherHistory,
    /// The session has an owner, and the command with the previous number was neither applied nor
    /// given up.
    OutOfOrder,
    /// The node does not grant the hold. The bytes say why.
    HoldRefused,
}

const OUTCOMES: &[Outcome] = {
    use Outcome::*;
    &[
        Done,
        Discarded,
        ReplyLost,
        Unknown,
        Busy,
        NotLeader,
        Unavailable,
        TooLarge,
        Expired,
        TooFar,
        Failed,
        Compacted,
        OtherHistory,
        OutOfOrder,
        HoldRefused,
    ]
};

/// The answer to a command or a call: a record of a frame of [`ANSWERS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response<'a> {
    pub is_call: bool,
    /// The id of the call, or the lower half of the command's number.
    pub id: u32,
    pub outcome: Outcome,
    pub value: u64,
    pub bytes: &'a [u8],
}

impl<'a> Response<'a> {
    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut head = [self.is_call.into(); 18];
        head[1..5].copy_from_slice(&self.id.to_le_bytes());
        head[5] = self.outcome as u8;
        head[6..14].copy_from_slice(&self.value.to_le_bytes());
        head[14..].copy_from_slice(&(self.bytes.len() as u32).to_le_bytes());
        out.extend_from_slice(&head);
        out.extend_from_slice(self.bytes);
    }

    /// Takes the first record of `body`.
    #[inline]
    pub fn decode(body: &mut &'a [u8]) -> Option<Self> {
        let mut from = Reader(body);
        let response = Self {
            is_call: from.flag()?,
            id: from.u32()?,
            outcome: from.one_of(OUTCOMES)?,
            value: from.u64()?,
            bytes: from.bytes()?,
        };
        *body = from.0;
        Some(response)
    }

    /// Returns the full sequence number of the command that this answer is for: the highest number
    /// up to `next` whose lower 32 bits are `id`.
    #[inline]
    pub fn number(&self, next: u64) -> u64 {
        next.wrapping_sub((next as u32).wrapping_sub(self.id).into())
    }
}

/// An item of the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FeedItem<'a> {
    /// The entry to which it belongs.
    pub index: u64,
    /// The log time of that entry, in microseconds since the Unix epoch.
    pub time_us: u64,
    /// The position right after this item.
    pub position: Position,
    /// The event that this item reports.
    pub event: FeedEvent<'a>,
}

/// The content of a [`FeedItem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedEvent<'a> {
    /// A command was applied. A retry does not appear.
    Command {
        /// The session in which it was sent.
        session: Option<u64>,
        /// The command.
        command: &'a [u8],
    },
    /// A timer has fired.
    Timer {
        /// The timer's key.
        key: u64,
        /// The log time at which it was due.
        due_us: u64,
    },
    /// A session was closed or has expired.
    SessionEnded {
        /// The session's id.
        session: u64,
    },
    /// The state machine has emitted these bytes.
    Output(&'a [u8]),
}

/// Appends an item of the feed.
pub fn put_item(
    out: &mut Vec<u8>,
    index: u64,
    time_us: u64,
    position: Position,
    event: FeedEvent<'_>,
) {
    put_numbers(out, [index, time_us]);
    out.extend_from_slice(&position.to_bytes());
    match event {
        FeedEvent::Command { session, command } => {
            out.push(0);
            put_numbers(out, [session.unwrap_or(0)]);
            put_bytes(out, command);
        }
        FeedEvent::Timer { key, due_us } => {
            out.push(1);
            put_numbers(out, [key, due_us]);
        }
        FeedEvent::SessionEnded { session } => {
            out.push(2);
            put_numbers(out, [session]);
        }
        FeedEvent::Output(output) => {
            out.push(3);
            put_bytes(out, output);
        }
    }
}

/// Takes the first item of the reply to a [`Fetch`]. After the last one, the position is left.
pub fn take_item<'a>(reply: &mut &'a [u8]) -> Option<FeedItem<'a>> {
    let mut from = Reader(reply);
    let (index, time_us, position) = (from.u64()?, from.u64()?, from.position()?);
    let event = match from.u8()? {
        0 => FeedEvent::Command {
            session: Some(from.u64()?).filter(|session| *session != 0),
            command: from.bytes()?,
        },
        1 => FeedEvent::Timer {
            key: from.u64()?,
            due_us: from.u64()?,
        },
        2 => FeedEvent::SessionEnded {
            session: from.u64()?,
        },
        3 => FeedEvent::Output(from.bytes()?),
        _ => return None,
    };
    *reply = from.0;
    Some(FeedItem {
        index,
        time_us,
        position,
        event,
    })
}

/// The bytes that [`put_bytes`] adds.
pub const LENGTH_BYTES: usize = 4;

/// Appends bytes behind their length.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
}

/// The bytes that are left to decode.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    #[inline]
    fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    #[inline]
    fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    #[inline]
    fn one_of<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        all.get(usize::from(self.u8()?)).copied()
    }

    #[inline]
    fn flag(&mut self) -> Option<bool> {
        self.one_of(&[false, true])
    }

    fn position(&mut self) -> Option<Position> {
        Position::from_bytes(self.0.split_off(..Position::BYTES)?).ok()
    }

    #[inline]
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.u32()? as usize;
        self.0.split_off(..len)
    }
}
