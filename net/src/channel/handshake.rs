//! The handshake of a channel: versions, the guard, and the proofs of a shared key (`guard.rs`).

use std::fmt;
use std::ops::RangeInclusive;

use ringraft_session::NodeId;

use super::outbox::Outbox;
use crate::event::{Reason, TlsProblem};
use crate::frame::Frame;
use crate::guard::{Guard, KeyExchange, Loaded, Next};
use crate::hello::{
    CHALLENGE, CHANNEL_HELLO, CLIENT_HELLO, Hello, PROOF, REFUSE, Refusal, WRONG_PORT, guard_name,
};
use crate::stream::Stream;

/// The code of a refusal that only channels have: a client must tell a wrong key from a node that
/// has gone down.
const WRONG_KEY: u8 = 10;

/// One side's settings for its channels.
#[derive(Clone, Debug)]
pub struct Terms {
    /// The protection of the channels.
    pub guard: Guard,
    /// The versions of the messages that this side speaks.
    pub versions: RangeInclusive<u16>,
    /// This side's node id; `NodeId::NONE` for a client.
    pub node: NodeId,
    /// The longest body that it receives.
    pub max_body_bytes: usize,
}

/// Why a channel has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelError {
    /// The connection was closed or has failed. Another one may work.
    Lost(String),
    /// The two sides do not fit together.
    Refused(String),
}

impl ChannelError {
    /// Creates the error for a frame that cannot be decoded, or is out of place.
    pub fn malformed(kind: u8) -> Self {
        Self::Refused(format!("malformed or unexpected frame of kind {kind:#04x}"))
    }
}

impl fmt::Display for ChannelError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Lost(text) | Self::Refused(text)) = self;
        f.write_str(text)
    }
}

impl From<Reason> for ChannelError {
    fn from(reason: Reason) -> Self {
        Self::Refused(match reason {
            Reason::Closed | Reason::Io { .. } => return Self::Lost(reason.to_string()),
            Reason::WrongKey | Reason::KeyRefused => {
                "wrong shared key: give the client the key with which the node serves clients"
                    .into()
            }
            Reason::Tls(TlsProblem::NotTls) => {
                "the other side does not use TLS: configure the same for client and node".into()
            }
            Reason::Tls(_) => reason.to_string().replace("this node", "this side"),
            Reason::Refused(Refusal::Version { ours, theirs }) => {
                format!(
                    "no common version of the client protocol, whose newest are {ours} and {theirs}: upgrade the older side"
                )
            }
            Reason::Refused(Refusal::Guard { ours, theirs }) => format!(
                "the port is protected by {}, and the client by {}: configure the same for both",
                guard_name(ours),
                guard_name(theirs)
            ),
            _ => reason.to_string(),
        })
    }
}

#[derive(Debug)]
pub(super) struct Handshake {
    ours: Hello,
    /// The newest version that both sides speak; 0 before the hello of the other side.
    pub(super) version: u16,
    is_client: bool,
    /// The client may do without the guard.
    accepts_plain: bool,
    exchange: Option<KeyExchange>,
}

impl Handshake {
    pub(super) fn dialing(guard: Loaded, terms: &Terms, outbox: &mut Outbox) -> Self {
        let ours = hello(&guard, terms);
        outbox.push(CHANNEL_HELLO, &ours.encode());
        let exchange = match guard {
            Loaded::Keys(keys) => Some(KeyExchange::dialing(keys, &ours.encode())),
            _ => None,
        };
        Self {
            ours,
            version: 0,
            is_client: true,
            accepts_plain: false,
            exchange,
        }
    }

    pub(super) fn accepting(guard: Loaded, terms: &Terms) -> Self {
        let ours = hello(&guard, terms);
        let exchange = match guard {
            Loaded::Keys(keys) => Some(KeyExchange::accepting(keys)),
            _ => None,
        };
        Self {
            ours,
            version: 0,
            is_client: false,
            accepts_plain: terms.guard.accepts_plain(),
            exchange,
        }
    }

    /// Takes the next frame of the other side. Returns whether the handshake has succeeded.
    pub(super) fn take(
        &mut self,
        frame: &Frame<'_>,
        stream: &Stream,
        outbox: &mut Outbox,
    ) -> Result<bool, ChannelError> {
        if let Some(refusal) = Refusal::decode(frame).filter(|_| self.is_client) {
            return Err(match refusal {
                Refusal::Other { code: WRONG_KEY } => Reason::KeyRefused.into(),
                refusal => Reason::Refused(refusal).into(),
            });
        }
        if std::mem::take(&mut self.accepts_plain)
            && stream.reads_all()
            && Hello::decode(frame, CHANNEL_HELLO).is_some_and(|theirs| theirs.guard == 0)
        {
            (self.ours.guard, self.exchange) = (0, None);
        }
        let is_of_exchange = frame.label == PROOF || frame.label == CHALLENGE && self.is_client;
        if !is_of_exchange || self.exchange.is_none() {
            let theirs = Hello::decode(frame, CHANNEL_HELLO).ok_or_else(|| {
                if self.is_client {
                    ChannelError::Refused(
                        "unexpected greeting: is this a node's port for clients?".into(),
                    )
                } else {
                    if frame.label == CLIENT_HELLO {
                        self.refuse(WRONG_PORT, outbox);
                    }
                    ChannelError::malformed(frame.label.kind)
                }
            })?;
            self.check(&theirs, stream)
                .map_err(|refusal| self.refuse(refusal, outbox))?;
            self.version = theirs.version.min(self.ours.version);
        }
        match self.exchange.as_mut().map(|exchange| exchange.take(frame)) {
            None | Some(Ok(Next::Proven(..))) => {}
            Some(Ok(Next::Wait)) => return Ok(false),
            Some(Ok(Next::Send(label, head))) => {
                outbox.push(label, &head);
                return Ok(false);
            }
            Some(Err(reason)) => {
                self.refuse(Refusal::Other { code: WRONG_KEY }, outbox);
                return Err(reason.into());
            }
        }
        if !self.is_client {
            let hello = self.ours.encode();
            outbox.push(CHANNEL_HELLO, &hello);
            if let Some(exchange) = &mut self.exchange {
                outbox.push(PROOF, &exchange.answer(&hello));
            }
        }
        Ok(true)
    }

    pub(super) fn is_guarded(&self) -> bool {
        self.ours.guard != 0
    }

    fn check(&self, hello: &Hello, stream: &Stream) -> Result<(), Refusal> {
        let ours = &self.ours;
        if hello.version.min(ours.version) < hello.oldest.max(ours.oldest) {
            return Err(Refusal::Version {
                ours: ours.version.into(),
                theirs: hello.version.into(),
            });
        }
        if hello.guard != ours.guard {
            return Err(Refusal::Guard {
                ours: ours.guard.into(),
                theirs: hello.guard.into(),
            });
        }
        // A client's certificate needs no name, and so gives it no rights at the port of the peers.
        if self.is_client && (hello.node == NodeId::NONE || !stream.is_named(hello.node)) {
            return Err(Refusal::Name {
                ours: NodeId::NONE,
                theirs: hello.node,
            });
        }
        Ok(())
    }

    pub(super) fn refuse_guard(&self, theirs: u16, outbox: &mut Outbox) -> ChannelError {
        self.refuse(
            Refusal::Guard {
                ours: self.ours.guard.into(),
                theirs: theirs.into(),
            },
            outbox,
        )
    }

    fn refuse(&self, refusal: Refusal, outbox: &mut Outbox) -> ChannelError {
        if !self.is_client {
            outbox.push(REFUSE, &refusal.encode());
        }
        Reason::Refused(refusal).into()
    }

    /// The error for an end of the connection during the handshake.
    pub(super) fn explain(&self, reason: Reason) -> ChannelError {
        match reason {
            Reason::Closed if self.is_client => ChannelError::Lost(
                "closed without a hello: is this a node's port for clients?".into(),
            ),
            Reason::Io { kind, code, .. } => Reason::Io {
                operation: "connect",
                kind,
                code,
            }
            .into(),
            reason => reason.into(),
        }
    }
}

fn hello(guard: &Loaded, terms: &Terms) -> Hello {
    Hello {
        version: *terms.versions.end(),
        oldest: *terms.versions.start(),
        node: terms.node,
        ..crate::client::hello(guard)
    }
}
