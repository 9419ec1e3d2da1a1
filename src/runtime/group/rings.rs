//! Creates the rings of one group and hands each stage its ends. The ring numbers match
//! ARCHITECTURE.md.
//!
//! The slots are allocated at the start. Under light load a node reuses only a few slots, so few
//! buffers grow large, and those stay in the CPU cache. Slots are allocated on demand instead with
//! `one_of_many` or `election_only`, beyond 128 MiB, and from a host's ninth group on. Such rings
//! release their slots when the group quiesces.

use ringbuf::{Gauge, Receiver, RingSet, Sender, Waker};

use crate::config::Config;
use crate::config::group::GroupConfig;
use crate::flow::consensus;
use crate::flow::consensus::senders::SEND_SLOTS;
use crate::flow::links::rings::{
    ApplyEvent, InBulk, InSmall, InTransfer, Ingress, LogWrite, Proposal, ReadRequest, SendBulk,
    SendSmall, SendTransfer, SnapshotRequest, TransferEvent, bit,
};
use crate::flow::links::wakers::Wakers;
use crate::flow::network;
use crate::flow::side::transfer::{self, CHUNK_BYTES};
use crate::types::NodeId;

/// Slots of the rings that have no option of their own.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RingSizes {
    pub(crate) small: usize,
    pub(crate) bulk: usize,
    pub(crate) inbound_bulk: usize,
    /// All rings and the request table get their slots when the group opens, and keep them.
    pub(crate) is_preallocated: bool,
}

/// The most preallocated groups of a host. Each group takes 20 MiB with the default limits, and a
/// host may have thousands of groups with those limits.
const MAX_PREALLOCATED_GROUPS: usize = 8;
/// Limits that would take more memory are meant as "never `Busy`", so such a group gets its slots
/// on demand.
const MAX_PREALLOCATED_BYTES: usize = 128 << 20;
/// About the bytes of a slot of the request table or the propose ring, without its buffer.
const SLOT_BYTES: usize = 384;

/// Slots that a preallocated ring of batches uses until its reader falls behind. The buffer of each
/// slot in use grows to the longest batch.
const FIRST_BATCH_SLOTS: usize = 4;

impl RingSizes {
    /// The sizes follow from how many messages with entries are in flight, so that a group with low
    /// limits is small.
    pub(crate) fn of(config: &GroupConfig) -> Self {
        let messages = config.max_inflight_messages.next_power_of_two();
        Self {
            small: (4 * messages).clamp(2 * SEND_SLOTS, 1024),
            bulk: (2 * messages).clamp(2 * SEND_SLOTS, 512),
            inbound_bulk: (messages / 4).clamp(16, 64),
            is_preallocated: false,
        }
    }

    /// The sizes for the group with this `number` on its host's threads, counted from 1.
    pub(in crate::runtime) fn on_host(config: &GroupConfig, number: usize) -> Self {
        let slots = config.max_pending.saturating_add(config.propose_ring);
        let bytes = slots.saturating_mul(config.inline_bytes.saturating_add(SLOT_BYTES));
        Self {
            is_preallocated: number <= MAX_PREALLOCATED_GROUPS
                && bytes <= MAX_PREALLOCATED_BYTES
                && !config.has_small_limits(),
            ..Self::of(config)
        }
    }
}

/// Slots of each ring of the transfer stage, at least.
pub(crate) const TRANSFER_SLOTS: usize = 64;

/// First capacity of the buffers in slots: 16 KiB with the default limits, and nothing where
/// batches are small. Each buffer grows to the largest batch that it has carried.
pub(crate) fn first_buffer(config: &GroupConfig) -> usize {
    match config.max_batch_bytes / 16 {
        ..4096 => 0,
        bytes => bytes.min(16 << 10),
    }
}

/// The initial size of the buffer for a single command; 0 if `first_buffer` is 0.
fn first_inline(config: &GroupConfig) -> usize {
    match first_buffer(config) {
        0 => 0,
        _ => config.inline_bytes,
    }
}

/// The ends of all rings of a group but `replied`, by the stage that holds them.
pub(in crate::runtime) struct Ends {
    pub(in crate::runtime) ingress: Ingress,
    pub(in crate::runtime) consensus: (consensus::Inputs, consensus::Outputs),
    pub(in crate::runtime) append: Receiver<LogWrite>,
    pub(in crate::runtime) network: (network::Inputs, network::Outputs),
    pub(in crate::runtime) apply: Receiver<ApplyEvent>,
    pub(in crate::runtime) transfer: (transfer::Inputs, transfer::Outputs),
}

/// Makes rings 1 to 8 and 10 to 13; ring 9, `replied`, belongs to the table of requests.
pub(in crate::runtime) fn make(config: &Config, sizes: RingSizes, wakers: &Wakers) -> Ends {
    let (of_consensus, of_network) = (RingSet::of(&wakers.consensus), RingSet::of(&wakers.network));
    let (ingress, propose, read) = ingress(config, &of_consensus);
    let first_buffer = first_buffer(&config.group);

    // Ring 3, `entry`: consensus → append, one batch per slot.
    // Full: consensus takes no proposals and no appends; heartbeats and votes go on.
    let (entry, append) = ring_with_backpressure(
        "entry",
        config.group.entry_ring,
        move || LogWrite::slot(first_buffer),
        (&wakers.consensus, &wakers.append),
    );

    // Rings 4 and 5, `send_small` and `send_bulk`: consensus → network. When ring 4 is full,
    // consensus takes no input. When ring 5 is full, consensus takes and sends no entries.
    let (send_small, small) = ring_with_backpressure(
        "send_small",
        sizes.small,
        SendSmall::slot,
        (&wakers.consensus, &of_network.waker(bit::SEND_SMALL)),
    );
    let (send_bulk, bulk) = ring_with_backpressure(
        "send_bulk",
        sizes.bulk,
        SendBulk::slot,
        (&wakers.consensus, &of_network.waker(bit::SEND_BULK)),
    );

    // Rings 6 and 7, `in_small` and `in_bulk`: network → consensus.
    // Full: messages wait in the network stage, up to a limit (`flow/network/backlog.rs`).
    let (in_small, received_small) = ring_with_backpressure(
        "in_small",
        sizes.small,
        InSmall::slot,
        (&wakers.network, &of_consensus.waker(bit::IN_SMALL)),
    );
    let (in_bulk, received_bulk) = ring_with_backpressure(
        "in_bulk",
        sizes.inbound_bulk,
        move || InBulk::slot(first_buffer),
        (&wakers.network, &of_consensus.waker(bit::IN_BULK)),
    );

    // Ring 8, `apply`: consensus → apply, events at an index. Full: reads get `Busy`.
    let (apply, events) = ring_with_backpressure(
        "apply",
        config.group.max_pending.max(sizes.small),
        || ApplyEvent::LeaderStop { term: 0 },
        (&wakers.consensus, &wakers.apply),
    );

    let transfer = transfer_rings(config, wakers, &of_consensus, &of_network);
    Ends {
        ingress,
        consensus: (
            consensus::Inputs {
                rings: of_consensus,
                small: received_small,
                bulk: received_bulk,
                propose,
                read,
                transfer: transfer.events,
            },
            consensus::Outputs {
                entry,
                send_small,
                send_bulk,
                apply,
                snapshot_request: transfer.request,
            },
        ),
        append,
        network: (
            network::Inputs {
                rings: of_network,
                small,
                bulk,
                transfer: transfer.to_network,
            },
            network::Outputs {
                small: in_small,
                bulk: in_bulk,
                transfer: transfer.from_network,
            },
        ),
        apply: events,
        transfer: transfer.stage,
    }
}

/// Rings 1 and 2: any thread → consensus. Full: the caller gets `Busy` at once.
fn ingress(
    config: &Config,
    of_consensus: &RingSet,
) -> (Ingress, Receiver<Proposal>, Receiver<ReadRequest>) {
    let first_inline = first_inline(&config.group);
    let (propose, proposals) = ringbuf::ring_many(
        "propose",
        config.group.propose_ring,
        move || Proposal::slot(first_inline),
        of_consensus.waker(bit::PROPOSE),
    );
    // One slot for each possible request, so the ring is hardly ever full.
    let (read, reads) = ringbuf::ring_many(
        "read",
        config.group.max_pending,
        ReadRequest::slot,
        of_consensus.waker(bit::READ),
    );
    (Ingress { propose, read }, proposals, reads)
}

struct TransferRings {
    stage: (transfer::Inputs, transfer::Outputs),
    request: Sender<SnapshotRequest>,
    to_network: Receiver<SendTransfer>,
    from_network: Sender<InTransfer>,
    events: Receiver<TransferEvent>,
}

/// Rings 10 to 13, around the transfer stage. None of these rings ever holds up an entry.
fn transfer_rings(
    config: &Config,
    wakers: &Wakers,
    of_consensus: &RingSet,
    of_network: &RingSet,
) -> TransferRings {
    // Ring 10, `snapshot_request`: consensus → transfer. Full: the core asks again, or is asked
    // again.
    let (request, requests) = ringbuf::ring(
        "snapshot_request",
        TRANSFER_SLOTS,
        || SnapshotRequest::Send {
            to: NodeId::NONE,
            term: 0,
        },
        wakers.transfer.clone(),
    );
    // Ring 11, `send_transfer`: transfer → network. Full: the transfer waits.
    let (send, to_network) = ring_with_backpressure(
        "send_transfer",
        TRANSFER_SLOTS,
        SendTransfer::slot,
        (&wakers.transfer, &of_network.waker(bit::SEND_TRANSFER)),
    );
    // Ring 12, `in_transfer`: network → transfer. Full: the message is lost, and its sender repeats
    // it.
    let chunks = config.group.snapshot_window_bytes.div_ceil(CHUNK_BYTES);
    let (from_network, messages) = ringbuf::ring(
        "in_transfer",
        (2 * chunks).next_power_of_two().max(TRANSFER_SLOTS),
        InTransfer::slot,
        wakers.transfer.clone(),
    );
    // Ring 13, `transfer_event`: transfer → consensus. Full: the transfer waits.
    let (event, events) = ring_with_backpressure(
        "transfer_event",
        TRANSFER_SLOTS,
        || TransferEvent::Failed { to: NodeId::NONE },
        (&wakers.transfer, &of_consensus.waker(bit::TRANSFER_EVENT)),
    );
    TransferRings {
        stage: (
            transfer::Inputs { requests, messages },
            transfer::Outputs { send, event },
        ),
        request,
        to_network,
        from_network,
        events,
    }
}

/// A ring whose writer sleeps while it lacks capacity, and only then is woken when slots are freed.
fn ring_with_backpressure<T: Send + Sync + 'static>(
    name: &'static str,
    slots: usize,
    slot: impl FnMut() -> T + Send + 'static,
    (writer, reader): (&Waker, &Waker),
) -> (Sender<T>, Receiver<T>) {
    let (sender, mut receiver) = ringbuf::ring(name, slots, slot, reader.clone());
    receiver.wake_on_request(writer.clone());
    (sender, receiver)
}

fn preallocate_whole<T: Send + Sync + 'static>(ring: &mut Sender<T>) {
    ring.preallocate(ring.gauge().capacity());
}

impl Ends {
    /// Makes all slots of all rings.
    pub(in crate::runtime) fn preallocate(&mut self) {
        let (inputs, consensus) = &mut self.consensus;
        let (network, transfer) = (&mut self.network.1, &mut self.transfer.1);
        self.ingress.propose.preallocate(&mut inputs.propose);
        self.ingress.read.preallocate(&mut inputs.read);
        consensus.entry.preallocate(FIRST_BATCH_SLOTS);
        preallocate_whole(&mut consensus.send_small);
        consensus.send_bulk.preallocate(FIRST_BATCH_SLOTS);
        preallocate_whole(&mut network.small);
        network.bulk.preallocate(FIRST_BATCH_SLOTS);
        preallocate_whole(&mut consensus.apply);
        preallocate_whole(&mut consensus.snapshot_request);
        transfer.send.preallocate(FIRST_BATCH_SLOTS);
        network.transfer.preallocate(FIRST_BATCH_SLOTS);
        preallocate_whole(&mut transfer.event);
    }

    /// One gauge per ring, by number.
    pub(in crate::runtime) fn gauges(&self, replied: Gauge) -> Vec<Gauge> {
        let (consensus, transfer) = (&self.consensus, &self.transfer);
        vec![
            self.ingress.propose.gauge(),
            self.ingress.read.gauge(),
            self.append.gauge(),
            self.network.0.small.gauge(),
            self.network.0.bulk.gauge(),
            consensus.0.small.gauge(),
            consensus.0.bulk.gauge(),
            self.apply.gauge(),
            replied,
            transfer.0.requests.gauge(),
            self.network.0.transfer.gauge(),
            transfer.0.messages.gauge(),
            consensus.0.transfer.gauge(),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::consensus::senders::BULK_ENTRY_SLOTS;
    use crate::flow::network::backlog::max_waiting_bytes;

    #[test]
    fn each_valid_configuration_has_capacity_beyond_its_reserves() {
        let powers = || (0..18).map(|exponent| 1_usize << exponent);
        let mut valid = 0;
        for preset in [
            std::convert::identity,
            GroupConfig::with_small_limits,
            GroupConfig::with_election_limits,
        ] {
            for messages in powers().flat_map(|power| [power - 1, power, power + 1]) {
                for entry_ring in powers() {
                    let mut config = preset(GroupConfig::new(0, Vec::new()));
                    (config.max_inflight_messages, config.entry_ring) = (messages, entry_ring);
                    if config.check(NodeId(1)).is_err() {
                        continue;
                    }
                    valid += 1;
                    let sizes = RingSizes::of(&config);
                    assert!(sizes.small.min(sizes.bulk) >= 2 * SEND_SLOTS, "{config:?}");
                    assert!(entry_ring >= 2 * BULK_ENTRY_SLOTS, "{config:?}");
                    assert!(max_waiting_bytes(&config) > config.max_inflight_bytes);
                }
            }
        }
        assert!(valid > 1000, "only {valid} are valid");
    }

    #[test]
    fn a_group_is_preallocated_unless_its_limits_are_small_or_huge() {
        let is_preallocated = |config: &GroupConfig| RingSizes::on_host(config, 1).is_preallocated;
        assert!(!is_preallocated(
            &GroupConfig::new(0, Vec::new()).with_small_limits()
        ));
        let mut config = GroupConfig::new(0, Vec::new());
        config.max_uncommitted_bytes = 1 << 20;
        config.snapshot_window_bytes = 64 << 10;
        assert!(is_preallocated(&config), "a node behind a slow link");
        config.max_pending = 1 << 17;
        assert!(is_preallocated(&config));
        config.max_pending = 1 << 20;
        assert!(!is_preallocated(&config));
    }
}
