//! The reply to a successful `reconfig`, while it waits for the members to change
//! (`server/reconfig.rs`).

use std::time::Instant;

use ringraft::{Index, NodeId};

use crate::clients::connection::Connection;
use crate::protocol::jute::Input;
use crate::protocol::reconfiguration::Configured;
use crate::store::command::Reply;
use crate::store::watches::ConnectionId;

#[derive(Debug)]
pub(crate) struct HeldReply {
    pub(crate) connection: ConnectionId,
    /// The entry of the request.
    pub(super) applied: Index,
    /// The reply of the state machine.
    pub(super) reply: Vec<u8>,
    /// The servers that the reply waits for.
    pub(crate) wanted: Configured,
    /// The voters that did not answer before the request. The reply does not wait for their
    /// promotion.
    pub(crate) silent: Vec<NodeId>,
    pub(crate) since: Instant,
}

impl HeldReply {
    /// `None` for a request that has failed, whose reply does not wait.
    pub(super) fn of(
        id: ConnectionId,
        connection: &Connection,
        applied: Index,
        reply: &[u8],
        now: Instant,
    ) -> Option<Self> {
        let (Reply::Send, packet) = Reply::read(reply)? else {
            return None;
        };
        let mut input = Input(packet);
        let (_len, _xid, _zxid) = (input.int(), input.int(), input.long());
        if input.int() != Ok(0) {
            return None;
        }
        Some(Self {
            connection: id,
            applied,
            reply: reply.to_vec(),
            wanted: Configured {
                text: input.buffer().ok()??.into(),
                ..Configured::default()
            },
            silent: connection.silent_voters.clone(),
            since: now,
        })
    }
}
