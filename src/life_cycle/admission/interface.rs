//! The types that admission exchanges with the network stage, which runs it. Admission imports
//! nothing else of that stage.

use crate::flow::links::rings::PeerEvent;
use crate::flow::links::writers::NetworkWriter;
use crate::life_cycle::rules::{Directory, History, Place};
use crate::types::NodeId;
use crate::wire::level::Level;
use crate::wire::presence::GroupRefusal;

/// An event of a connection that concerns one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupEvent {
    /// The peer has announced the group with a fitting history. Frames may pass until `Down`.
    Up {
        peer: NodeId,
        directory: Directory,
        /// The format level that the peer can read.
        level: Level,
        /// The version of the commands that the peer has announced.
        command_version: u16,
    },
    /// The tentative history of a connected peer has got another id, or has become final.
    Amended {
        peer: NodeId,
        history: History,
    },
    Down {
        peer: NodeId,
    },
    /// The peer has closed the group after a refusal.
    Withdrawn {
        peer: NodeId,
    },
    /// One of the two nodes refuses the other's member of the group. The event is repeated after
    /// each new connection, and each time that the group is opened.
    Refused {
        peer: NodeId,
        by_peer: bool,
        refusal: GroupRefusal,
        /// Exactly one of the two nodes is tentative. Such a refusal is normal when an empty node
        /// is started to join a group.
        is_routine: bool,
    },
}

/// The sender of a member status.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StatusSender {
    pub(crate) id: NodeId,
    pub(crate) cluster: u64,
    /// This node is known to have dialed the sender.
    pub(crate) was_dialed: bool,
}

/// The parts of this node's announcement on which its admission depends. When one of them changes,
/// the peers have to admit this node again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster: u64,
    pub(crate) history: History,
    pub(crate) has_joined: bool,
    pub(crate) generation: u16,
    pub(crate) place: Place,
}

/// The means by which admission reports its decisions to the other stages.
pub(crate) struct Tools<'a> {
    pub(crate) writer: &'a NetworkWriter,
    /// Passes an event about a node to the consensus stage, in order with that node's messages.
    pub(crate) report: &'a mut dyn FnMut(NodeId, PeerEvent),
}

impl Tools<'_> {
    pub(super) fn report(&mut self, node: NodeId, event: PeerEvent) {
        (self.report)(node, event);
    }
}

/// The connections, as far as admission uses them.
pub(crate) trait StatusLink {
    /// Sends the group's member status. A status is sent only once on a connection, so it waits
    /// instead of being dropped if the lane is full.
    fn send_member_status(&mut self, to: NodeId, group: u32, head: &[u8]);
    /// Sets the cluster id of a host that has only this group, and the introduction that the host
    /// shows to nodes of other clusters. A link within one cluster does nothing.
    fn introduce(&mut self, _cluster: u64, _introduction: Vec<u8>) {}
    /// Reports that the process which is connected as this peer is refused. That process must not
    /// keep out an earlier process with the same node id, which may have the right directory. A
    /// link with one process for each id does nothing.
    fn contest(&mut self, _peer: NodeId) {}
    /// Whether the process that is connected as this peer is at the member's address, so that one
    /// from elsewhere does not displace it.
    fn protect(&mut self, _peer: NodeId, _is_protected: bool) {}
}
