//! The commands in the log: requests, with their clients' ids. Every server decides on them when it
//! applies them.

use common::quota;

use crate::protocol::jute::{Input, Malformed, Output};
use crate::protocol::records::{Edition, Ids};

const OPEN: u8 = 1;
const CONNECT: u8 = 2;
const END: u8 = 3;
const UPDATE: u8 = 4;
const COMPARE: u8 = 5;
const DIGEST: u8 = 6;
const IMPORT: u8 = 7;
const RESTORE: u8 = 8;
const HISTORY: u8 = 9;
const LIMIT: u8 = 10;

pub(crate) type Password = [u8; 16];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command<'a> {
    /// Opens a session.
    Open { timeout: i32, password: Password },
    /// Connects a session to this server. Its earlier connection may change nothing from then on.
    Connect {
        session: i64,
        timeout: i32,
        password: Password,
    },
    /// Ends a session, unless it was connected anew since.
    End {
        session: i64,
        connection: u32,
        xid: i32,
    },
    /// A request of a client.
    Update(Request<'a>),
    /// Changes nothing. Only stored logs have it: a request for the digests of the states.
    Compare { version: u8 },
    /// Changes nothing. Only stored logs have it: the digest of a majority.
    Digest { at: u64, digest: u64 },
    /// The state of another ensemble.
    Import(Import<'a>),
    /// A state that replaces the present one with its last step.
    Restore { attempt: i64, step: Import<'a> },
    /// Records the group's history (`server/history.rs`). Needs version 1 of the commands.
    History { id: u64, epoch: u32 },
    /// Records or removes a server's limit for the size of the tree. Needs version 1 too.
    Limit(quota::Change),
}

/// A step of an import. Between the first and the last, no session is opened or continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Import<'a> {
    /// Begins an import into an ensemble without nodes, or after an attempt that was not finished.
    Begin,
    /// Each with its id, timeout and password.
    Sessions(&'a [u8]),
    /// Each as in a snapshot.
    Nodes(&'a [u8]),
    /// The last change of the other ensemble, and the number of nodes that were sent.
    End { zxid: i64, nodes: i32 },
}

impl<'a> Import<'a> {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin => out.byte(0),
            Self::Sessions(sessions) => {
                out.byte(1);
                out.bytes(sessions);
            }
            Self::Nodes(nodes) => {
                out.byte(2);
                out.bytes(nodes);
            }
            Self::End { zxid, nodes } => {
                out.byte(3);
                out.long(*zxid);
                out.int(*nodes);
            }
        }
    }

    fn read(mut input: Input<'a>) -> Result<Self, Malformed> {
        Ok(match input.byte()? {
            0 => Self::Begin,
            1 => Self::Sessions(input.0),
            2 => Self::Nodes(input.0),
            3 => Self::End {
                zxid: input.long()?,
                nodes: input.int()?,
            },
            _ => return Err(Malformed),
        })
    }
}

/// The options of a client's server that apply to its requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Policy {
    /// Quotas limit changes, or are only kept up to date.
    pub(crate) enforces_quotas: bool,
    /// There are no nodes with a time limit.
    pub(crate) refuses_time_limits: bool,
    pub(crate) edition: Edition,
    /// Access lists may have the scheme `sasl`.
    pub(crate) accepts_sasl: bool,
}

impl Policy {
    fn write(self, out: &mut Vec<u8>) {
        let bits = [
            self.accepts_sasl,
            self.edition == Edition::Second,
            self.refuses_time_limits,
            self.enforces_quotas,
        ];
        out.byte(
            bits.into_iter()
                .fold(0, |all, bit| all << 1 | u8::from(bit)),
        );
    }

    fn read(input: &mut Input<'_>) -> Result<Self, Malformed> {
        let bits = input.byte()?;
        Ok(Self {
            enforces_quotas: bits & 1 != 0,
            refuses_time_limits: bits & 2 != 0,
            edition: if bits & 4 != 0 {
                Edition::Second
            } else {
                Edition::First
            },
            accepts_sasl: bits & 8 != 0,
        })
    }
}

/// A request that changes the tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Request<'a> {
    /// 0: a server asks.
    pub(crate) session: i64,
    pub(crate) connection: u32,
    /// Counts the changes that were asked for on this connection. If an earlier one is lost, no
    /// later one counts.
    pub(crate) number: u32,
    pub(crate) ids: Ids<'a>,
    pub(crate) policy: Policy,
    pub(crate) xid: i32,
    pub(crate) operation: i32,
    pub(crate) body: &'a [u8],
}

impl<'a> Command<'a> {
    /// The first bytes of the commands that write no client's data: those about sessions, and the
    /// servers' own, whose session is 0.
    pub(crate) fn housekeeping() -> Vec<Vec<u8>> {
        let mut of_server = vec![UPDATE];
        of_server.long(0);
        let others = [OPEN, CONNECT, END, COMPARE, DIGEST, HISTORY, LIMIT].map(|kind| vec![kind]);
        others.into_iter().chain([of_server]).collect()
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Open { timeout, password } => {
                out.byte(OPEN);
                out.int(*timeout);
                out.bytes(password);
            }
            Self::Connect {
                session,
                timeout,
                password,
            } => {
                out.byte(CONNECT);
                out.long(*session);
                out.int(*timeout);
                out.bytes(password);
            }
            Self::End {
                session,
                connection,
                xid,
            } => {
                out.byte(END);
                out.long(*session);
                out.int(*connection as i32);
                out.int(*xid);
            }
            Self::Update(request) => {
                out.byte(UPDATE);
                out.long(request.session);
                out.int(request.connection as i32);
                out.int(request.number as i32);
                request.ids.write(out);
                request.policy.write(out);
                out.int(request.xid);
                out.int(request.operation);
                out.bytes(request.body);
            }
            Self::Compare { version } => {
                out.byte(COMPARE);
                out.byte(*version);
            }
            Self::Digest { at, digest } => {
                out.byte(DIGEST);
                out.long(*at as i64);
                out.long(*digest as i64);
            }
            Self::Import(import) => {
                out.byte(IMPORT);
                import.write(out);
            }
            Self::Restore { attempt, step } => {
                out.byte(RESTORE);
                out.long(*attempt);
                step.write(out);
            }
            Self::History { id, epoch } => {
                out.byte(HISTORY);
                out.long(*id as i64);
                out.int(*epoch as i32);
            }
            Self::Limit(change) => {
                out.byte(LIMIT);
                change.encode(out);
            }
        }
    }

    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut input = Input(bytes);
        let password = |input: &mut Input<'_>| {
            input
                .take(16)
                .map(|bytes| bytes.try_into().expect("16 bytes"))
        };
        Ok(match input.byte()? {
            OPEN => Self::Open {
                timeout: input.int()?,
                password: password(&mut input)?,
            },
            CONNECT => Self::Connect {
                session: input.long()?,
                timeout: input.int()?,
                password: password(&mut input)?,
            },
            END => Self::End {
                session: input.long()?,
                connection: input.int()? as u32,
                xid: input.int()?,
            },
            UPDATE => Self::Update(Request {
                session: input.long()?,
                connection: input.int()? as u32,
                number: input.int()? as u32,
                ids: Ids::read(&mut input)?,
                policy: Policy::read(&mut input)?,
                xid: input.int()?,
                operation: input.int()?,
                body: input.0,
            }),
            COMPARE => Self::Compare {
                version: input.byte()?,
            },
            DIGEST => Self::Digest {
                at: input.long()? as u64,
                digest: input.long()? as u64,
            },
            IMPORT => Self::Import(Import::read(input)?),
            RESTORE => Self::Restore {
                attempt: input.long()?,
                step: Import::read(input)?,
            },
            HISTORY => Self::History {
                id: input.long()? as u64,
                epoch: input.int()? as u32,
            },
            LIMIT => Self::Limit(quota::Change::decode(input.0).ok_or(Malformed)?),
            _ => return Err(Malformed),
        })
    }
}

/// The first byte of a reply of the state machine, which tells the server how to handle the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Reply {
    /// Sends the rest to the client.
    Send = 1,
    /// Sends the rest to the client, and closes the connection.
    SendAndClose = 2,
    /// The request had no effect: the session has ended or moved, or an earlier request was lost.
    /// Closes the connection, unless that earlier request is resubmitted.
    Close = 3,
    /// The session is connected: its id, the number of the connection, and the timeout.
    Connected = 4,
    /// The session does not exist any more, or the password is wrong.
    Expired = 5,
}

impl Reply {
    pub(crate) fn read(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (first, rest) = bytes.split_first()?;
        let all = [
            Self::Send,
            Self::SendAndClose,
            Self::Close,
            Self::Connected,
            Self::Expired,
        ];
        let reply = all.into_iter().find(|reply| *reply as u8 == *first)?;
        Some((reply, rest))
    }
}
