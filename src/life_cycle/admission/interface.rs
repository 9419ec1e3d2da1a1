//! What admission exchanges with the stage that runs it. Admission imports nothing else of the
//! network stage.

use crate::flow::links::rings::PeerEvent;
use crate::flow::links::writers::NetworkWriter;
use crate::life_cycle::rules::{Directory, History, Place};
use crate::types::NodeId;
use crate::wire::level::Level;
use crate::wire::presence::GroupRefusal;

/// An event for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupEvent {
    /// The peer has the group open: frames may pass until `Down`.
    Up {
        peer: NodeId,
        directory: Directory,
        /// The format level that the peer can read.
        level: Level,
        /// The version of the commands that the peer has announced.
        command_version: u16,
    },
    /// The tentative history of a peer that is up has got another number, or is settled.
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
    /// One side refuses the other's member. Reported again after each new connection or opening.
    Refused {
        peer: NodeId,
        by_peer: bool,
        refusal: GroupRefusal,
        /// One side is a new founder, and the other is not: as when a group grows.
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

/// The parts of an announcement whose change makes the peers admit this node again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub(crate) cluster: u64,
    pub(crate) history: History,
    pub(crate) has_joined: bool,
    pub(crate) generation: u16,
    pub(crate) place: Place,
}

/// The means by which admission makes its decisions known to the other stages.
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
    /// Sends the group's member status. Nothing repeats it on a connection, so it waits if the lane
    /// is full.
    fn send_member_status(&mut self, to: NodeId, group: u32, head: &[u8]);
    /// The group, which is the only one of its host, belongs to this cluster, and shows nodes of
    /// others this note. Nothing to do for a link within one cluster.
    fn introduce(&mut self, _cluster: u64, _note: Vec<u8>) {}
    /// The process that is connected as this peer is refused, so it keeps no earlier one with its
    /// id out. Nothing to do for a link with one process for each id.
    fn contest(&mut self, _peer: NodeId) {}
    /// Whether the process that is connected as this peer is at the member's address, so that one
    /// from elsewhere does not displace it.
    fn protect(&mut self, _peer: NodeId, _is_protected: bool) {}
}
