//! The network stage replicates the log. `turn.rs` has a group's turn, and `dispatch.rs`
//! passes what arrives to the part that handles it. Each part of [`Network`] owns its state:
//!
//! | part | file | task |
//! |---|---|---|
//! | `Outbound` | `send.rs` | sends entries and other messages, from rings 4, 5 and 11 |
//! | `Inbound` | `receive.rs` | verifies the peers' entries, and fills rings 6, 7 and 12 |
//! | `Admission` | `life_cycle/admission/` | decides which peers take part in the group, and whether this node does |
//! | `Comparisons` | `comparison/` | compares this node's state and log with the peers' |
//!
//! The other files serve all groups of a host. `presence.rs` tracks which groups the peers have
//! open, `multiplexer.rs` shares the connections among the groups, and `link.rs` is the interface
//! between a group and the connections. `outbox.rs` lets the groups take turns on a full link, and
//! `pieces.rs` splits long frames. `host_heartbeats.rs` detects a host that no longer runs its
//! groups.

pub(crate) mod backlog;
pub(crate) mod body;
mod comparison;
mod dispatch;
pub(crate) mod host_heartbeats;
pub(crate) mod link;
pub(crate) mod multiplexer;
pub(crate) mod outbox;
mod pieces;
pub(crate) mod presence;
mod receive;
mod send;
mod turn;

use std::sync::Arc;

use ringbuf::{Receiver, RingSet, Sender};
use storage::{Dir, Incarnation, Membership};

use crate::flow::links::context::Context;
use crate::flow::links::handoff::peer_files::UpdateRequest;
use crate::flow::links::rings::{
    InBulk, InSmall, InTransfer, PeerEvent, SendBulk, SendSmall, SendTransfer,
};
use crate::flow::links::shared::Shared;
use crate::flow::links::writers::NetworkWriter;
use crate::flow::network::comparison::Comparisons;
use crate::flow::network::receive::Inbound;
use crate::flow::network::send::Outbound;
use crate::life_cycle::admission::Admission;
use crate::life_cycle::admission::interface::{Identity, Tools};
use crate::life_cycle::rules::{History, Place};
use crate::types::NodeId;
use crate::util::clock::micros;
use crate::wire::level::Level;
use crate::wire::presence::{Announcement, GroupRefusal, service_number, with_generation};

/// The rings that the stage reads: outgoing messages.
pub(crate) struct Inputs {
    pub(crate) rings: RingSet,
    pub(crate) small: Receiver<SendSmall>,
    pub(crate) bulk: Receiver<SendBulk>,
    pub(crate) transfer: Receiver<SendTransfer>,
}

/// The rings that the stage writes: incoming messages.
pub(crate) struct Outputs {
    pub(crate) small: Sender<InSmall>,
    pub(crate) bulk: Sender<InBulk>,
    pub(crate) transfer: Sender<InTransfer>,
}

/// One group's part of the stage. All groups share the connections of their host.
pub(crate) struct Network {
    shared: Arc<Shared>,
    writer: NetworkWriter,
    outbound: Outbound,
    inbound: Inbound,
    admission: Admission,
    comparisons: Comparisons,
    /// The parts of the announcement that do not change while the node runs.
    announcement: Announcement,
    /// `GroupConfig::rejoin_with_empty_dir`
    rejoins: bool,
    election_timeout_us: u64,
    /// `GroupConfig::max_link_wait`
    max_link_wait_us: u64,
    /// `PublishedMembers::version` as last passed to the link.
    members_version: u64,
    /// The identity that was last passed to the link.
    announced: Identity,
}

impl Network {
    pub(crate) fn new<D: Dir>(
        context: &Context<'_, D>,
        shared: Arc<Shared>,
        inputs: Inputs,
        outputs: Outputs,
        peer_files: Arc<UpdateRequest>,
        writer: NetworkWriter,
    ) -> Self {
        let admission = Admission::new(context, shared.clone(), peer_files, &writer);
        Self {
            announcement: Announcement {
                group: shared.identity.group,
                incarnation: context.recovered.identity.incarnation,
                kind: shared.identity.machine.kind,
                version: shared.identity.machine.version,
                service: service_number(shared.identity.machine.service.as_str()),
                level: Level::OWN,
                history: History::default(),
                has_joined: false,
                replaces: false,
                place: Place::default(),
                command_version: shared.apply.versions.announced,
            },
            rejoins: context.member.member_status.replaces_anywhere,
            election_timeout_us: micros(context.config.group.election_timeout),
            max_link_wait_us: micros(context.config.group.max_link_wait()),
            outbound: Outbound::new(
                shared.identity.group,
                inputs,
                context.log.reader(),
                shared.clone(),
            ),
            inbound: Inbound::new(&context.config.group, shared.clone(), outputs),
            announced: admission.identity(),
            admission,
            comparisons: Comparisons::default(),
            writer,
            members_version: 0,
            shared,
        }
    }

    /// Returns the announcement of the group, which peers get when they connect.
    pub(crate) fn announcement(&self) -> Announcement {
        let Identity {
            history,
            has_joined,
            generation,
            place,
            ..
        } = self.admission.identity();
        Announcement {
            history,
            has_joined,
            place,
            kind: with_generation(self.announcement.kind, generation),
            replaces: self.shared.life_cycle.flags().replaces || has_joined && self.rejoins,
            ..self.announcement
        }
    }

    /// The nodes to dial: the members, and those on the start list.
    pub(crate) fn members(&self) -> Arc<Membership> {
        self.admission.dialed_nodes()
    }

    /// Whether a node has shown two secrets that only members know: the random half of this group's
    /// history, and a recorded directory. That is the node's own, or this one as its `password`.
    pub(crate) fn knows(&self, peer: NodeId, theirs: &Announcement, password: u64) -> bool {
        let (ours, history) = (self.admission.identity().history, theirs.history);
        ours.id.random_half() == history.id.random_half()
            && (Incarnation(password) == self.announcement.incarnation
                || self
                    .admission
                    .has_recorded_directory(peer, theirs.incarnation))
    }

    /// A peer that the group refuses since the last event, and why.
    pub(crate) fn take_refused(&mut self) -> Option<(NodeId, GroupRefusal)> {
        self.admission.take_refused()
    }

    /// Releases the memory of empty rings and buffers.
    pub(crate) fn release_memory(&mut self) {
        self.inbound.release_memory();
        self.outbound.trim();
    }

    /// Bytes of entries that wait for capacity in the ring to the consensus stage, for the
    /// simulator's checks.
    #[cfg(feature = "sim")]
    pub(crate) fn waiting_bytes(&self) -> usize {
        self.inbound.waiting_bytes()
    }

    pub(crate) fn consensus_has_ended(&self) -> bool {
        self.shared.consensus.has_ended()
    }

    /// Calls admission, and passes its reports to the other parts.
    fn with_admission<T>(&mut self, call: impl FnOnce(&mut Admission, &mut Tools<'_>) -> T) -> T {
        let report = &mut |node, event| {
            self.inbound.report(node, event);
            match event {
                PeerEvent::Up { .. } => self.comparisons.peer_up(node),
                PeerEvent::Reset => self.inbound.mark_reset(node),
                _ => {}
            }
        };
        let writer = &self.writer;
        call(&mut self.admission, &mut Tools { writer, report })
    }
}
