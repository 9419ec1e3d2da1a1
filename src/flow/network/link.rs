//! The frames and events that pass between a group and the connections of its host
//! (`runtime/connections.rs`), or the simulator's.

use std::sync::Arc;

use net::{Lane, Refusal, SendError};
use storage::{Membership, RandomHalf};

use crate::flow::network::body::Body;
use crate::life_cycle::admission::interface::{GroupEvent, StatusLink, StatusSender};
use crate::types::NodeId;
use crate::wire::presence::Announcement;

/// An outgoing frame.
pub(crate) struct Outgoing<'a> {
    pub(crate) to: NodeId,
    pub(crate) group: u32,
    pub(crate) lane: Lane,
    pub(crate) kind: u8,
    pub(crate) head: &'a [u8],
    pub(crate) body: Option<Body>,
}

/// An event that the connections report to a group.
#[derive(Debug)]
pub(crate) enum LinkEvent<'a> {
    Group(GroupEvent),
    /// One process refuses the other's connection.
    Refused {
        peer: NodeId,
        by_peer: bool,
        refusal: Refusal,
    },
    /// This process has refused a second one with the id of a connected peer.
    Namesake {
        peer: NodeId,
        refusal: Refusal,
    },
    /// A node has dialed this one in place of another.
    Misdial {
        peer: NodeId,
        refusal: Refusal,
    },
    /// The peer's host has connected, whether or not it has the group open.
    Connected {
        peer: NodeId,
    },
    Disconnected {
        peer: NodeId,
    },
    /// A node of another cluster has shown its member status.
    Foreign {
        from: StatusSender,
        introduction: &'a [u8],
    },
    /// The peer's host is connected, and has not shown for `silent_us` that it runs its groups.
    Silent {
        peer: NodeId,
        silent_us: u64,
    },
    /// A long frame of the peer's host is still arriving. `frame` tells it from the others.
    Sending {
        peer: NodeId,
        frame: u64,
    },
    /// Frames have waited for the link to the peer for a while.
    Congested {
        peer: NodeId,
    },
    /// A host has become slow, or has recovered.
    SlowHosts,
    /// A frame of a peer that is up, or the member status of any connected one.
    Frame {
        peer: NodeId,
        kind: u8,
        head: &'a [u8],
        body: &'a [u8],
    },
}

/// The lanes of a host's connections.
pub(crate) trait Lanes {
    fn push(&mut self, frame: Outgoing<'_>) -> Result<(), SendError>;
    /// The bytes in the bulk lane to a peer; `usize::MAX` if it takes no further frame.
    fn bulk_bytes(&self, to: NodeId) -> usize;
    /// The number of frames that have come from a peer, and the bytes of the next one so far.
    fn received(&self, from: NodeId) -> (u64, usize);
}

/// Takes the frames of a group.
pub(crate) trait Link: StatusLink {
    /// Queues a frame. Records of the log carry their own checksums; any other body is covered by
    /// the frame's.
    fn send(&mut self, frame: Outgoing<'_>) -> Result<(), SendError>;
    /// Queues a small frame without a body, which may get lost.
    fn offer(&mut self, group: u32, to: NodeId, kind: u8, head: &[u8]) {
        let _ = self.send(Outgoing {
            to,
            group,
            lane: Lane::Small,
            kind,
            head,
            body: None,
        });
    }
    /// The group has other members or listed nodes now, which are dialed at their addresses.
    /// Nothing to do for a link that reaches all nodes.
    fn set_members(&mut self, _group: u32, _members: Arc<Membership>) {}
    /// The history id of the group's first generation has this random half.
    fn set_random_half(&mut self, _group: u32, _random_half: RandomHalf) {}
    /// The group appears to the peers as if it had been closed and opened. No `Down` is reported;
    /// each peer that still fits is up again later.
    fn reannounce(&mut self, announcement: Announcement);
    /// The group's tentative history has got another number, or is committed. The peers that still
    /// fit stay up.
    fn amend(&mut self, announcement: Announcement);
}
