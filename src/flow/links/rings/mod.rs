//! The slot types of the rings between the stages. `runtime/group/rings.rs` creates the rings.
//!
//! The numbers match ARCHITECTURE.md, which says what happens when each ring is full; the names
//! match `Status::rings`.
//!
//! | # | ring | writer → reader | slot |
//! |---|---|---|---|
//! | 1 | `propose` | any thread → consensus | [`Proposal`] |
//! | 2 | `read` | any thread → consensus | [`ReadRequest`] |
//! | 3 | `entry` | consensus → append | [`LogWrite`] |
//! | 4 | `send_small` | consensus → network | [`SendSmall`] |
//! | 5 | `send_bulk` | consensus → network | [`SendBulk`] |
//! | 6 | `in_small` | network → consensus | [`InSmall`] |
//! | 7 | `in_bulk` | network → consensus | [`InBulk`] |
//! | 8 | `apply` | consensus → apply | [`ApplyEvent`] |
//! | 9 | `replied` | any stage → reply | `request::sinks::Answered` |
//! | 10 | `snapshot_request` | consensus → transfer | [`SnapshotRequest`] |
//! | 11 | `send_transfer` | transfer → network | [`SendTransfer`] |
//! | 12 | `in_transfer` | network → transfer | [`InTransfer`] |
//! | 13 | `transfer_event` | transfer → consensus | [`TransferEvent`] |
//!
//! All other edges are single numbers in
//! [`Watermarks`](crate::flow::links::shared::watermarks::Watermarks).
//!
//! The keep-alives of sessions pass ring 1 in a queue of their own. A `CompletionQueue` has a list
//! in place of ring 9 (`ringbuf/src/list.rs`), which is never full. Consensus and the network poll
//! only the rings that a writer has marked (`ringbuf/src/ring_set.rs`).

pub(crate) mod trim;

use std::sync::Arc;

use ringbuf::ManySender;
use storage::lock::Mutex;
use storage::{HistoryId, Incarnation, Membership, Proposer, SnapshotId};

use crate::raft::{Delays, Message};
use crate::types::NodeId;
use crate::wire::time::TimeMessage;
use crate::wire::transfer::TransferMessage;

/// The number of each ring in the `RingSet` of its reader. Consensus and network have one set if
/// they share a thread. The other stages have one ring, or are not on the path of an entry.
pub(crate) mod bit {
    pub(crate) const PROPOSE: u8 = 0;
    pub(crate) const READ: u8 = 1;
    pub(crate) const IN_SMALL: u8 = 2;
    pub(crate) const IN_BULK: u8 = 3;
    pub(crate) const TRANSFER_EVENT: u8 = 4;
    pub(crate) const SEND_SMALL: u8 = 5;
    pub(crate) const SEND_BULK: u8 = 6;
    pub(crate) const SEND_TRANSFER: u8 = 7;
}

/// The rings that any thread may write to.
#[derive(Clone, Debug)]
pub(crate) struct Ingress {
    pub(crate) propose: ManySender<Proposal>,
    pub(crate) read: ManySender<ReadRequest>,
}

/// The kind of a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalKind {
    Entry(EntryKind),
    Control(Control),
}

/// A proposal whose payload is appended to the log, and whose caller waits for that entry. A
/// follower forwards the proposal to the leader, unless its kind says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EntryKind {
    Command,
    /// Commands of one call, which share a slot of the request table too (`entries::pack`).
    Run {
        count: u8,
    },
    /// Commands of concurrent tasks, which are in their slot of the request table
    /// (`request/table/joint.rs`).
    Joint,
    /// A command that a follower refuses.
    LeaderCommand,
    /// A command that only the leader of this term takes.
    TermCommand(ShortTerm),
    /// A command with a setting of this node. A follower forwards a setting even if forwarding is
    /// otherwise off.
    Setting,
    /// A query that goes through the log.
    Query,
    /// The claim of a session.
    Claim,
}

impl EntryKind {
    /// Whether the proposal of a caller is for the state machine.
    pub(crate) fn is_for_machine(self) -> bool {
        !matches!(self, Self::Setting | Self::Claim)
    }
}

/// A rare request to the consensus stage. It shares the ring with the entries, so that it keeps its
/// place among the commands of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Control {
    /// A message for the leader, which is forwarded by a follower and never appended. A message has
    /// no token, so its outcome is not reported.
    Message,
    /// A timer is due. The timer's key replaces the token. A follower drops the proposal.
    Timer,
    /// A `u64`: the node that is to lead; 0 for any voter. A follower refuses the request.
    /// `by_request`: the host does not move the new leadership by itself.
    Leadership { by_request: bool },
    /// A `storage::Membership`: the members that the group is to have, and the index of the
    /// membership that the caller has changed. A follower refuses the request.
    Members,
    /// This leader is to take back the change of the voters that it has begun.
    TakeBack,
    /// This node is to go on alone.
    Reset,
    /// A `storage::Membership`: this node's new list.
    List,
}

impl From<EntryKind> for ProposalKind {
    fn from(kind: EntryKind) -> Self {
        Self::Entry(kind)
    }
}

impl From<Control> for ProposalKind {
    fn from(control: Control) -> Self {
        Self::Control(control)
    }
}

/// The lower half of a term near the node's own, small enough for the padding of a [`Proposal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ShortTerm([u8; 4]);

impl ShortTerm {
    /// Far more elections than take place while a proposal is in the ring.
    const MAX_DISTANCE: u64 = 1 << 30;

    /// Shortens `term`. A term far from `current` stays far from `current`, whatever its lower half
    /// is.
    pub(crate) fn new(term: u64, current: u64) -> Self {
        let lowest = current.saturating_sub(Self::MAX_DISTANCE);
        let near = term.clamp(lowest, current.saturating_add(Self::MAX_DISTANCE));
        Self((near as u32).to_le_bytes())
    }

    pub(crate) fn is(self, term: u64) -> bool {
        u32::from_le_bytes(self.0) == term as u32
    }
}

// The kind and `is_large` share one word of a slot.
const _: () = assert!(size_of::<ProposalKind>() < 8);

/// Ring 1, `propose`.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub(crate) kind: ProposalKind,
    pub(crate) token: u64,
    /// The command, unless it is large. The buffer grows to `GroupConfig::inline_bytes`, and starts
    /// at that size in larger groups.
    pub(crate) inline: Vec<u8>,
    /// The command or the run is longer than `GroupConfig::inline_bytes` and in `large`.
    pub(crate) is_large: bool,
    /// The buffer of a large proposal. The lock is never contended: the writer leaves the slot
    /// before the reader sees the slot.
    pub(crate) large: Mutex<Option<Vec<u8>>>,
}

impl Proposal {
    pub(crate) fn slot(inline_bytes: usize) -> Self {
        Self {
            kind: EntryKind::Command.into(),
            token: 0,
            inline: Vec::with_capacity(inline_bytes),
            is_large: false,
            large: Mutex::new(None),
        }
    }

    /// Takes the buffer of a large proposal.
    pub(crate) fn take_large(&self) -> Option<Vec<u8>> {
        self.is_large.then(|| self.large.try_lock().ok()?.take())?
    }

    /// Undoes [`take_large`](Self::take_large), for a proposal that stays in the ring.
    pub(crate) fn put_back_large(&self, buffer: Option<Vec<u8>>) {
        if let Ok(mut large) = self.large.try_lock() {
            *large = buffer;
        }
    }
}

/// The most bytes of a run in a slot: the shortest buffer of `LargeCommands`.
pub(crate) const MAX_RUN_BYTES: usize = 4 << 10;

/// The most bytes that a run takes in a batch: each command may become a record.
#[inline]
pub(crate) fn batch_bytes_of_run(count: usize, bytes: usize) -> usize {
    bytes + count * storage::record::encoded_len(1)
}

/// The writes that a read must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadLevel {
    /// All writes that were acknowledged before the read arrived; confirmed by a quorum.
    Linearizable,
    /// The writes that `Linearizable` sees; confirmed by the leader's lease while it is valid, by a
    /// confirmation otherwise.
    Lease,
    /// All writes that were committed `max_age_us` ago, except for the last `max_lag` of these
    /// entries.
    BoundedStaleness { max_age_us: u64, max_lag: u64 },
    /// The writes that are applied here.
    Stale,
    /// No query: the request is answered once `index` is applied.
    Applied { index: u64 },
    /// No query: the request is answered once everything is applied that
    /// [`Linearizable`](Self::Linearizable) would see.
    CaughtUp,
    /// No query and no caller: a confirmation by a quorum that only renews the commit bound.
    Confirmation,
}

/// Ring 2, `read`. The query is in the request's slot of the table. Reads have their own ring so
/// that no read waits behind proposals that cannot be taken yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRequest {
    pub(crate) level: ReadLevel,
    pub(crate) token: u64,
    /// The read fails if it would wait for a snapshot, or for more than this many entries.
    /// `u64::MAX`: the read always waits.
    pub(crate) max_wait: u64,
    /// The token names a joint request.
    pub(crate) is_joint: bool,
}

impl ReadRequest {
    pub(crate) fn slot() -> Self {
        Self {
            level: ReadLevel::Stale,
            token: 0,
            max_wait: u64::MAX,
            is_joint: false,
        }
    }
}

/// An operation of the append stage on the log. The order on disk is the order in the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogOperation {
    /// Append the records `first ..= last`, which are in `LogWrite::bytes`.
    Append { first: u64, last: u64 },
    /// Remove all entries after `after`.
    Truncate { after: u64 },
    /// Save the term and the vote.
    Vote { term: u64, vote: Option<NodeId> },
    /// Replace the whole log by the snapshot of (index, term).
    Install { index: u64, term: u64 },
    /// The log lacks acknowledged entries, up to this index and term.
    Lost { upto: u64, term: u64 },
    /// Recovery from data loss is complete.
    LossRecovered,
    /// Remove the entries before `before`. Has no write number: nothing waits for a purge to be
    /// durable.
    Purge { before: u64 },
    /// Nothing: the slot is sent to shrink its buffer. Has no write number.
    Nothing,
}

impl LogOperation {
    /// Whether the core has numbered the operation, and waits until the operation is durable.
    pub(crate) fn has_number(self) -> bool {
        !matches!(self, Self::Purge { .. } | Self::Nothing)
    }
}

/// Ring 3, `entry`: one batch per slot.
#[derive(Debug)]
pub(crate) struct LogWrite {
    /// The core's number of this write. `Watermarks::durable_write` reaches this number once the
    /// write is on disk.
    pub(crate) seq: u64,
    pub(crate) operation: LogOperation,
    pub(crate) bytes: Vec<u8>,
}

impl LogWrite {
    pub(crate) fn slot(batch_bytes: usize) -> Self {
        Self {
            seq: 0,
            operation: LogOperation::Nothing,
            bytes: Vec::with_capacity(batch_bytes),
        }
    }
}

/// Ring 4, `send_small`: messages that must not wait behind entries, such as votes,
/// acknowledgements and heartbeats.
#[derive(Debug)]
pub(crate) struct SendSmall {
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}

impl SendSmall {
    pub(crate) fn slot() -> Self {
        Self {
            to: NodeId::NONE,
            message: Message::HeartbeatReply { term: 0, round: 0 },
        }
    }
}

/// A message on the bulk lane.
#[derive(Clone, Copy, Debug)]
pub(crate) enum BulkMessage {
    /// An append, whose entries are read from the log at the time of sending.
    Append(Message),
    /// Proposals of this node for the leader of `term`, in `SendBulk::bytes`.
    Forward { term: u64 },
    /// This node forwards no proposals for now: `Message::Paused`.
    Paused(Message),
    /// Tokens of forwarded proposals that were not appended, in `SendBulk::bytes`.
    Refused { term: u64 },
    /// A question for the log time, or the answer. Both are sent on the small lane.
    Time(TimeMessage),
    /// A follower's report to its leader.
    Delays(Delays),
    /// For the network stage itself.
    Order(Order),
    /// Nothing: the slot is sent to shrink its buffer.
    Nothing,
}

/// A decision that the network stage has to record and tell the peers.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Order {
    /// This node goes on alone, with this history.
    Reset { history: HistoryId },
    /// The answer to `PeerEvent::Outranked`: whether the log is empty, and stays so.
    Yield { is_empty: bool },
    /// The committed entry `index` conflicts with that of `leader`.
    Diverged { leader: NodeId, index: u64 },
}

/// Ring 5, `send_bulk`: entries and forwarded proposals.
#[derive(Debug)]
pub(crate) struct SendBulk {
    pub(crate) to: NodeId,
    pub(crate) message: BulkMessage,
    pub(crate) bytes: Vec<u8>,
}

impl SendBulk {
    pub(crate) fn slot() -> Self {
        Self {
            to: NodeId::NONE,
            message: BulkMessage::Nothing,
            bytes: Vec::new(),
        }
    }
}

/// A small message of a peer, or a change of its connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PeerEvent {
    Message(Message),
    /// A question for the log time, or its answer.
    Time(TimeMessage),
    /// A follower's report to its leader.
    Delays(Delays),
    /// `incarnation` identifies the peer's directory. `has_joined`: the directory has neither
    /// bootstrapped the group nor begun with the group's backup.
    Up {
        incarnation: Incarnation,
        has_joined: bool,
        /// This node's history is tentative, and the peer's is not.
        has_history: bool,
    },
    Down,
    /// The peer's host is connected, and has not shown for `silent_us` that it runs its groups.
    Silent {
        silent_us: u64,
    },
    /// A long frame of the peer's host is still arriving. `frame` distinguishes this frame from
    /// other frames.
    Sending {
        frame: u64,
    },
    /// Frames have waited for the link to the peer for a while.
    Congested,
    /// A host has become slow, or has recovered. No peer sends this event.
    SlowHosts,
    /// A peer has refused this node's directory.
    Excluded,
    /// A peer with history outranks this node, which waits to join if its log is empty, and is
    /// excluded otherwise.
    Outranked,
    /// Until when a listed node answers without showing whether it has history.
    Undecided {
        until_us: u64,
    },
    /// The peer uses the initial history id as its final id, and the log has no voter records.
    KeepsHistory,
    /// The peer's member status has changed (`PublishedLifeCycle::statuses`).
    MemberStatus,
    /// This node refuses its former peers: no further event from them follows on this ring.
    Reset,
}

/// Ring 6, `in_small`.
#[derive(Debug)]
pub(crate) struct InSmall {
    pub(crate) from: NodeId,
    pub(crate) event: PeerEvent,
    /// The bytes that a follower attached to its acknowledgement; mostly empty.
    pub(crate) ack_metadata: Vec<u8>,
}

impl InSmall {
    pub(crate) fn slot() -> Self {
        Self {
            from: NodeId::NONE,
            event: PeerEvent::Down,
            ack_metadata: Vec::new(),
        }
    }
}

/// A message of a peer whose payload is in `InBulk::body`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InBulkMessage {
    /// Entries, verified record by record.
    Append(Message),
    /// Proposals from the node and process `proposer`, for the leader of `term`.
    Forward { term: u64, proposer: Proposer },
    /// The peer forwards no proposals for now: `Message::Paused`.
    Paused(Message),
    /// Tokens of this node's proposals that a leader did not append. A nonzero `limit` is the size
    /// limit that the proposals exceed.
    Refused { limit: u64 },
    /// As `PeerEvent::Reset`, for this ring.
    Reset,
    /// Nothing: the slot is sent to shrink its buffer.
    Nothing,
}

/// Ring 7, `in_bulk`.
#[derive(Debug)]
pub(crate) struct InBulk {
    pub(crate) from: NodeId,
    pub(crate) message: InBulkMessage,
    pub(crate) body: Vec<u8>,
    /// The summary of the records, if the message is an append.
    pub(crate) records: RecordSummary,
}

/// Facts about an append's records, gathered during verification so that no later stage decodes
/// them again.
#[derive(Debug, Default)]
pub(crate) struct RecordSummary {
    /// The latest log time among the records.
    pub(crate) time_us: u64,
    /// The memberships among the records.
    pub(crate) memberships: Vec<Arc<Membership>>,
}

impl InBulk {
    pub(crate) fn slot(batch_bytes: usize) -> Self {
        Self {
            from: NodeId::NONE,
            message: InBulkMessage::Nothing,
            body: Vec::with_capacity(batch_bytes),
            records: RecordSummary::default(),
        }
    }
}

/// Ring 8, `apply`: something that happens at an index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ApplyEvent {
    /// Answer the read once `index` is applied.
    Read { index: u64, token: u64 },
    /// Answer the request, which has no query, once `index` is applied.
    Applied { index: u64, token: u64 },
    /// This node has become leader of `term`, whose first entry is `index`.
    LeaderStart { index: u64, term: u64 },
    /// This node no longer leads in `term`.
    LeaderStop { term: u64 },
}

/// Ring 10, `snapshot_request`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SnapshotRequest {
    /// The leader of `term` asks for a snapshot to be sent to `to`.
    Send { to: NodeId, term: u64 },
    /// The leader needs the cold entries from `first` on in memory, for sending to `peer`.
    Load { peer: NodeId, first: u64 },
    /// The answer to [`TransferEvent::Downloaded`].
    Decision {
        index: u64,
        term: u64,
        is_admitted: bool,
    },
}

/// Ring 11, `send_transfer`.
#[derive(Debug)]
pub(crate) struct SendTransfer {
    pub(crate) to: NodeId,
    pub(crate) message: TransferMessage,
    /// The payload of a bulk message. The buffer is reused unless its last contents are still being
    /// sent.
    pub(crate) bytes: Arc<Vec<u8>>,
}

impl SendTransfer {
    pub(crate) fn slot() -> Self {
        Self {
            to: NodeId::NONE,
            message: NO_MESSAGE,
            bytes: Arc::default(),
        }
    }
}

/// Ring 12, `in_transfer`.
#[derive(Debug)]
pub(crate) struct InTransfer {
    pub(crate) from: NodeId,
    pub(crate) message: TransferMessage,
    pub(crate) bytes: Vec<u8>,
}

impl InTransfer {
    pub(crate) fn slot() -> Self {
        Self {
            from: NodeId::NONE,
            message: NO_MESSAGE,
            bytes: Vec::new(),
        }
    }
}

/// The message of a slot that was never sent.
const NO_MESSAGE: TransferMessage = TransferMessage::Done {
    id: SnapshotId {
        index: 0,
        term: 0,
        bytes: 0,
        digest: 0,
    },
};

/// Ring 13, `transfer_event`.
#[derive(Clone, Debug)]
pub(crate) enum TransferEvent {
    /// All bytes of a snapshot have arrived. The snapshot is stored if the core admits it.
    Downloaded { index: u64, term: u64 },
    /// A snapshot was received and is durable.
    Received {
        index: u64,
        term: u64,
        time_us: u64,
        membership: Arc<Membership>,
    },
    /// The transfer of the snapshot of `index` to `to` has begun, or has got to `bytes`.
    /// `None`: the offer has no answer yet.
    Advanced {
        to: NodeId,
        index: u64,
        bytes: Option<u64>,
    },
    /// The peer `to` has received the snapshot.
    Sent { to: NodeId, index: u64 },
    /// The answer to [`SnapshotRequest::Load`].
    Loaded { peer: NodeId, first: u64, last: u64 },
    /// The snapshot for `to` could not be sent.
    Failed { to: NodeId },
}
