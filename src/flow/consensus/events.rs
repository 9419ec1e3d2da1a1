//! The event recorder: compares the core's state with the last reported one, and records the
//! differences for the subscribers.
//!
//! Invariant: events come in pairs. Every `Leads` is followed by `StoppedLeading`, and every
//! `Follows` by `StoppedFollowing`, also when the stage has panicked: dropping the recorder ends
//! the pair. The simulator's check "each leadership ends before the next begins" covers the pairs,
//! and `tests/it/api/events.rs` the drop.

use crate::event::{EventWriter, Record, public_index};
use crate::flow::consensus::Engine;
use crate::life_cycle::controller::Event;
use crate::types::NodeId;

/// The leader that the node follows, or its own leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leadership {
    Own { term: u64 },
    Of { leader: NodeId, term: u64 },
}

pub(super) struct EventRecorder {
    writer: EventWriter,
    leadership: Option<Leadership>,
    /// The target of the transfer in progress, as of `Core::transfer_target`.
    transfer: Option<Option<NodeId>>,
    /// Committed members are reported up to this index. `is_member`: those members include this
    /// node.
    members: u64,
    is_member: bool,
    peers: Vec<Peer>,
}

/// A peer that is connected, or was at the beginning of this turn.
struct Peer {
    id: NodeId,
    /// A connection was lost in this turn.
    was_lost: bool,
    /// The peer was reported as up.
    is_reported: bool,
    /// This leader has reported that the peer has caught up.
    has_caught_up: bool,
}

impl EventRecorder {
    /// The entry of the last committed members that were recorded.
    pub(super) fn members(&self) -> u64 {
        self.members
    }

    /// `commit`: members up to there are known already. `is_member`: whether the latest members
    /// include this node.
    pub(super) fn new(writer: EventWriter, commit: u64, is_member: bool) -> Self {
        Self {
            writer,
            leadership: None,
            transfer: None,
            members: commit,
            is_member,
            peers: Vec::new(),
        }
    }

    fn record(&mut self, record: Record) {
        self.writer.publish(record);
    }

    fn set_leadership(&mut self, next: Option<Leadership>) {
        if next == self.leadership {
            return;
        }
        match std::mem::replace(&mut self.leadership, next) {
            Some(Leadership::Own { term }) => self.record(Record::StoppedLeading { term }),
            Some(Leadership::Of { leader, term }) => {
                self.record(Record::StoppedFollowing { leader, term });
            }
            None => {}
        }
        match next {
            Some(Leadership::Own { term }) => {
                for peer in &mut self.peers {
                    peer.has_caught_up = false;
                }
                self.record(Record::Leads { term });
            }
            Some(Leadership::Of { leader, term }) => {
                self.record(Record::Follows { leader, term });
            }
            None => {}
        }
    }

    pub(super) fn peer_up(&mut self, id: NodeId) {
        if self.peers.iter().all(|peer| peer.id != id) {
            self.peers.reserve_exact(1); // There are few.
            self.peers.push(Peer {
                id,
                was_lost: false,
                is_reported: false,
                has_caught_up: false,
            });
        }
    }

    /// The node has given up bootstrapping: it never was a member.
    pub(super) fn forget_membership(&mut self) {
        self.is_member = false;
    }

    pub(super) fn peer_down(&mut self, id: NodeId) {
        if let Some(peer) = self.peers.iter_mut().find(|peer| peer.id == id) {
            peer.was_lost = true;
        }
    }
}

impl Drop for EventRecorder {
    fn drop(&mut self) {
        self.set_leadership(None);
    }
}

impl Engine {
    /// Role, term or leader may have changed.
    pub(super) fn record_leadership(&mut self) {
        let term = self.core.term();
        let leadership = match (self.core.is_leader(), self.core.leader()) {
            (true, _) => Some(Leadership::Own { term }),
            (false, Some(leader)) => Some(Leadership::Of { leader, term }),
            (false, None) => None,
        };
        self.events.set_leadership(leadership);
    }

    /// Records that the leader has begun to let another node lead, for whatever reason.
    pub(super) fn record_transfer(&mut self) {
        let transfer = self.core.transfer_target();
        if transfer != self.events.transfer {
            self.events.transfer = transfer;
            if let Some(to) = transfer {
                let (term, to) = (self.core.term(), to);
                let (is_named, to) = (to.is_some(), to.unwrap_or(self.shared.identity.id));
                let record = Record::TransfersLeadership { term, to, is_named };
                self.events.record(record);
            }
        }
    }

    /// Records the latest membership that was committed since the last call, unless the membership
    /// is joint. A node that lagged commits many in one turn, which would push out the other
    /// events.
    pub(super) fn record_members(&mut self) {
        let (commit, reported) = (self.core.commit(), self.events.members);
        if self.core.membership().0 <= reported || commit <= reported {
            return;
        }
        let committed = || self.members.between(reported + 1, commit);
        let latest = committed().rfind(|membership| !membership.joint).cloned();
        if committed().next().is_some() {
            self.share_committed_moves();
        }
        let Some(membership) = latest else {
            return;
        };
        let own = self.shared.identity.id;
        let is_member = membership.members().iter().any(|member| member.id == own);
        self.events.members = membership.index;
        self.notify(Event::MembersCommitted);
        if public_index(&membership) > 0 {
            self.events.record(Record::MembersCommitted(membership));
        }
        if !is_member {
            self.record_removal();
        } else if !self.events.is_member {
            self.events.is_member = true;
            self.publisher.set_removed(false);
        }
    }

    /// The node is no member any more.
    pub(super) fn record_removal(&mut self) {
        if std::mem::take(&mut self.events.is_member) {
            let (node, group) = self.shared.ids();
            tracing::info!(
                node,
                group,
                "removed from the group: this replica takes no part any more"
            );
            self.events.record(Record::Removed);
            self.notify(Event::RoleChanged);
            self.publisher.set_removed(true);
            self.shared.subscribers.wake();
        }
    }

    /// Whether a peer has come or gone, or has yet to catch up with this leader.
    pub(super) fn watches_peers(&self) -> bool {
        let is_behind = |peer: &Peer| {
            !peer.has_caught_up && self.core.is_leader() && self.core.membership().1.has(peer.id)
        };
        let mut peers = self.events.peers.iter();
        peers.any(|peer| peer.was_lost || !peer.is_reported || is_behind(peer))
    }

    /// Records which peers have come and gone in this turn and, as a leader, which members have the
    /// log now. A peer whose connection was lost many times in one turn is reported once, so that
    /// the other events stay in the log of events.
    pub(super) fn record_peers(&mut self) {
        let Self {
            core, events, met, ..
        } = self;
        let (writer, members) = (&mut events.writer, core.membership().1);
        events.peers.retain_mut(|peer| {
            let id = peer.id;
            let is_up = met.is_up(peer.id);
            if std::mem::take(&mut peer.was_lost) && peer.is_reported {
                (peer.is_reported, peer.has_caught_up) = (false, false);
                writer.publish(Record::PeerDown { peer: id });
            }
            if is_up && !peer.is_reported {
                peer.is_reported = true;
                writer.publish(Record::PeerUp { peer: id });
            }
            let is_behind = !peer.has_caught_up && core.is_leader() && members.has(peer.id);
            if is_behind && is_up && core.has_caught_up(peer.id) {
                peer.has_caught_up = true;
                writer.publish(Record::CaughtUp { peer: id });
            }
            is_up
        });
    }
}
