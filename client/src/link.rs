//! The *link* from an engine to one node. It decodes the node's status and answers, and hides
//! whether they arrive on a connection of its own or on a stream of a shared connection.

use net::channel::{ChannelError, Outbox, Ready};
use ringraft_session::wire::{self, GroupNumber, Response, Role, Status};

use crate::connection::{Connection, Frame};
use crate::stream::Stream;

pub(crate) struct Link {
    transport: Transport,
    /// The index of the node's address in the client's list. `None`: the address was removed from
    /// the list.
    pub(crate) address: Option<usize>,
    /// The node's latest status. `None` during the handshake.
    pub(crate) status: Option<Status>,
    /// The group's number, if the link has ended because the host does not serve that group.
    pub(crate) lacks: Option<u32>,
}

enum Transport {
    Own(Connection),
    Shared(Stream),
}

impl Link {
    pub(crate) fn own(connection: Connection, address: usize) -> Self {
        Self::new(Transport::Own(connection), address)
    }

    /// Creates a link to the host at `name`. The hub opens the link's stream after the engine's
    /// turn.
    pub(crate) fn shared(name: String, address: usize) -> Self {
        Self::new(Transport::Shared(Stream::new(name)), address)
    }

    fn new(transport: Transport, address: usize) -> Self {
        Self {
            transport,
            address: Some(address),
            status: None,
            lacks: None,
        }
    }

    pub(crate) fn stream(&mut self) -> Option<&mut Stream> {
        match &mut self.transport {
            Transport::Own(_) => None,
            Transport::Shared(stream) => Some(stream),
        }
    }

    pub(crate) fn role(&self) -> Option<Role> {
        self.status.map(|status| status.role)
    }

    /// The time at which [`receive`](Link::receive) has to be called, even without an event.
    pub(crate) fn due_us(&self) -> u64 {
        match &self.transport {
            Transport::Own(connection) => connection.due_us(),
            Transport::Shared(stream) => stream.due_us(),
        }
    }

    pub(crate) fn on_ready(&mut self, ready: Ready) {
        if let Transport::Own(connection) = &mut self.transport {
            connection.on_ready(ready);
        }
    }

    /// Passes the answers that have arrived to `take`, and stores a new status. Returns whether a
    /// long frame is making progress.
    pub(crate) fn receive(
        &mut self,
        now_us: u64,
        mut take: impl FnMut(Response<'_>),
    ) -> Result<bool, ChannelError> {
        let take_frame = |frame: Frame<'_>| {
            let malformed = || ChannelError::malformed(frame.kind);
            let mut body = frame.body;
            match frame.kind {
                _ if frame.stream != 0 => return Err(malformed()),
                wire::ANSWERS => {
                    while !body.is_empty() {
                        take(Response::decode(&mut body).ok_or_else(malformed)?);
                    }
                }
                wire::STATUS => self.status = Some(Status::decode(body).ok_or_else(malformed)?),
                wire::NO_GROUP => {
                    let GroupNumber(group) = GroupNumber::decode(body).ok_or_else(malformed)?;
                    self.lacks = Some(group);
                    return Err(no_group(group));
                }
                wire::GOODBYE => {
                    return Err(ChannelError::Lost(String::from_utf8_lossy(body).into()));
                }
                _ => return Err(malformed()),
            }
            Ok(())
        };
        match &mut self.transport {
            Transport::Own(connection) => connection.receive(now_us, take_frame),
            Transport::Shared(stream) => stream.receive(take_frame),
        }
    }

    /// The outbox, or `None` while it is full.
    pub(crate) fn outbox(&mut self) -> Result<Option<&mut Outbox>, ChannelError> {
        match &mut self.transport {
            Transport::Own(connection) => connection.writable_outbox(),
            Transport::Shared(stream) => Ok(stream.writable_outbox()),
        }
    }

    pub(crate) fn flush(&mut self) -> Result<(), ChannelError> {
        match &mut self.transport {
            Transport::Own(connection) => connection.flush(),
            Transport::Shared(_) => Ok(()),
        }
    }
}

fn no_group(group: u32) -> ChannelError {
    ChannelError::Lost(format!("the host does not serve group {group}"))
}
