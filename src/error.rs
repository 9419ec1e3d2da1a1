//! The errors of nodes and hosts.
//!
//! Each operation has its own type, with one variant per thing that the caller can do next.
//!
//! For commands the distinction that matters is *refused* or *unknown*. A refused command was not
//! applied and never will be, so it can be proposed again. A command with an unknown outcome may
//! have been applied, or may still be.

use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

#[doc(inline)]
pub use storage::StorageError;

use crate::types::{Index, NodeId};

/// Why a command has no reply.
///
/// Every variant but [`Unknown`](ProposeError::Unknown) and
/// [`WouldDeadlock`](ProposeError::WouldDeadlock) means that the command was not applied and never
/// will be; [`definitely_not_applied`](ProposeError::definitely_not_applied) tells them apart.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProposeError {
    /// No leader is known, or this node follows one and does not forward
    /// ([`Builder::forward`](crate::Builder::forward),
    /// [`Node::propose_as_leader`](crate::Node::propose_as_leader)). Propose again: on the leader,
    /// or once there is one. After [`Node::propose_in_term`](crate::Node::propose_in_term), this
    /// node may also lead in another term.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// The node was removed from the group ([`Status::removed`](crate::status::Status::removed)).
    /// Propose on one of the [`members`](crate::Node::members).
    Removed,
    /// Backpressure: a ring, the request table or the budget for long commands is full, or links or
    /// disks would not carry the command in time: the cluster has more work than it finishes.
    /// Propose again after a pause; [`Node::until_room`](crate::Node::until_room) is one for tasks.
    #[doc(alias = "backpressure")]
    Busy,
    /// The command is longer than [`Builder::max_entry_bytes`](crate::Builder::max_entry_bytes) of
    /// this node, or of its leader.
    TooLarge {
        /// The longest command that is accepted, in bytes.
        max: usize,
    },
    /// The group only elects a leader ([`Election`](crate::machine::Election)) and has no commands.
    /// Use a group with a state machine.
    ElectionOnly,
    /// The state machine is wrapped in [`Sessions`](crate::session::Sessions), which would take the
    /// first bytes of a bare command for a header. Propose through
    /// [`Node::session`](crate::Node::session), or write the headers yourself and use
    /// [`Node::framed`](crate::Node::framed).
    Unframed,
    /// The leader that had the command lost its leadership before committing it, and the command is
    /// not in the new leader's log. Propose again.
    Dropped,
    /// The outcome is unknown: the command may have been applied, or may still be. Proposing it
    /// again may apply it twice; a [`session`](crate::session) prevents that.
    Unknown,
    /// The call did not wait: the calling thread belongs to the node, or to another group of its
    /// host (it runs the state machine, a callback, a waker or a `notify`), and would wait for
    /// itself. The command is in flight and may be applied. Use
    /// [`Pending::on_complete`](crate::Pending::on_complete) or a
    /// [`CompletionQueue`](crate::queue::CompletionQueue), or wait on another thread.
    WouldDeadlock,
    /// The completion queue was dropped, or belongs to another node. Open one on this node.
    QueueClosed,
    /// The node has stopped or is stopping. [`Status::error`](crate::status::Status::error) has the
    /// cause if it failed. Propose on another node.
    Stopped,
}

impl ProposeError {
    /// Whether the command was not applied and never will be: false only for
    /// [`Unknown`](ProposeError::Unknown) and [`WouldDeadlock`](ProposeError::WouldDeadlock).
    pub fn definitely_not_applied(&self) -> bool {
        !matches!(self, Self::Unknown | Self::WouldDeadlock)
    }
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader } => {
                not_leader(*leader, f)?;
                f.write_str("; the command was not appended")
            }
            Self::Removed => write!(f, "{REMOVED}; the command was not appended"),
            Self::Busy => {
                f.write_str("busy: the command was not appended; try again after a pause")
            }
            Self::TooLarge { max } => too_large(*max, f),
            Self::ElectionOnly => write!(f, "{ELECTION_ONLY}; the command was not appended"),
            Self::Unframed => write!(f, "{UNFRAMED}; the command was not appended"),
            Self::Dropped => f.write_str(
                "the leader changed before the command was committed; it was not applied, try again",
            ),
            Self::Unknown => {
                f.write_str("outcome unknown: the command may have been applied, or may still be")
            }
            Self::WouldDeadlock => {
                write!(f, "{WOULD_DEADLOCK}; the command is under way")
            }
            Self::QueueClosed => write!(f, "{QUEUE_CLOSED}; the command was not appended"),
            Self::Stopped => f.write_str("the node has stopped; the command was not appended"),
        }
    }
}

/// Why a read, or a wait for an applied index, has no reply. A read changes nothing, so it may be
/// repeated after any of these errors.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadError {
    /// No leader is known that could confirm the read. Read again once there is one. With
    /// [`Consistency::Log`](crate::Consistency::Log) also: this node follows a leader and does not
    /// forward.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// The node was removed from the group ([`Status::removed`](crate::status::Status::removed)).
    /// Read on one of the [`members`](crate::Node::members), or with
    /// [`Consistency::Stale`](crate::Consistency::Stale).
    Removed,
    /// Backpressure: a ring or the request table is full. Read again after a pause, as after
    /// [`ProposeError::Busy`].
    Busy,
    /// The query is longer than [`Builder::max_entry_bytes`](crate::Builder::max_entry_bytes), the
    /// limit for [`Consistency::Log`](crate::Consistency::Log). Use another consistency.
    TooLarge {
        /// The longest query that goes through the log, in bytes.
        max: usize,
    },
    /// The group only elects a leader ([`Election`](crate::machine::Election)): no query goes
    /// through its log. Use another consistency.
    ElectionOnly,
    /// The query lacks the header of a session: see [`ProposeError::Unframed`].
    Unframed,
    /// The leader was lost or cut off before it confirmed the read. Read again.
    Unconfirmed,
    /// There was no answer within the timeout: the leader did not confirm the read, this node has
    /// not applied the writes that the read must see, or its state machine is busy. Read again, or
    /// on another node.
    TimedOut,
    /// This node lacks more entries than [`Node::with_max_lag`](crate::Node::with_max_lag) allows.
    /// Read on another node.
    Behind {
        /// The committed entries that it knows of, and has not applied.
        entries: u64,
    },
    /// This node is receiving or restoring a snapshot, and the read was not to wait
    /// ([`Node::with_max_lag`](crate::Node::with_max_lag)), or was for a
    /// [guard](crate::Node::read_guard). Read on another node.
    /// [`Status::snapshot`](crate::status::Status::snapshot) shows the progress.
    InstallingSnapshot,
    /// [`StateMachine::query`](crate::StateMachine::query) panicked. The node goes on. Its log has
    /// the message of the panic; the same query will probably panic again, on any node.
    QueryPanicked,
    /// The call did not wait: the calling thread belongs to the node and would wait for itself; see
    /// [`ProposeError::WouldDeadlock`].
    WouldDeadlock,
    /// The completion queue was dropped, or belongs to another node. Open one on this node.
    QueueClosed,
    /// The node has stopped or is stopping. Read on another node.
    Stopped,
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader } => not_leader(*leader, f),
            Self::Removed => f.write_str(REMOVED),
            Self::Busy => f.write_str("busy: read again after a pause"),
            Self::TooLarge { max } => too_large(*max, f),
            Self::ElectionOnly => f.write_str(ELECTION_ONLY),
            Self::Unframed => f.write_str(UNFRAMED),
            Self::Unconfirmed => f.write_str(
                "read not confirmed: the leader was lost or did not answer in time; read again",
            ),
            Self::TimedOut => f.write_str(
                "read timed out: this node is behind, or its state machine is busy, or no majority has confirmed the leader; read again",
            ),
            Self::Behind { entries } => write!(f, "this node is {entries} entries behind: read on another one"),
            Self::InstallingSnapshot => f.write_str("this node is installing a snapshot: read on another one"),
            Self::QueryPanicked => f.write_str(
                "the state machine panicked while it answered the query; the node's log has the message",
            ),
            Self::WouldDeadlock => f.write_str(WOULD_DEADLOCK),
            Self::QueueClosed => f.write_str(QUEUE_CLOSED),
            Self::Stopped => f.write_str("the node has stopped"),
        }
    }
}

/// Why [`Node::change_members`](crate::Node::change_members) did not change the members.
///
/// The members are as before, except after [`Unknown`](ChangeError::Unknown) and
/// [`WouldDeadlock`](ChangeError::WouldDeadlock).
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeError {
    /// This node does not lead. Ask the leader.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// Another change is in progress, or the leader was elected just now. Try again after a pause.
    InProgress,
    /// The members have changed since they were read. Read them again
    /// ([`Node::members`](crate::Node::members)).
    Outdated {
        /// [`Members::index`](crate::Members::index) of the effective ones.
        current: Index,
    },
    /// The list cannot be used, for this reason.
    Invalid(String),
    /// A node votes only after it has the log. Add it as a learner, and let it vote once it has
    /// caught up: try again after a pause. Likewise, a voter is removed only when a majority of the
    /// remaining ones can commit.
    NotCaughtUp {
        /// The node, which is no learner, does not answer, or lacks entries; or an absent initial
        /// member without which the new voters have no majority.
        node: NodeId,
    },
    /// A node that was to join or to vote lacks the effective version of the commands
    /// ([`StateMachine::newest_version`](crate::StateMachine::newest_version)). Upgrade its
    /// program.
    TooOld {
        /// The node.
        node: NodeId,
        /// The effective version.
        version: u16,
    },
    /// No majority of the new voters answered, so the leader has rolled the change back. Nodes that
    /// were to be added are learners.
    TakenBack,
    /// Only of [`Node::take_back_change`](crate::Node::take_back_change): this leader has begun no
    /// change of the voters, or it is committed, and will be finished.
    NothingToTakeBack,
    /// The outcome is unknown: the leader changed, or the timeout has expired. The next leader
    /// finishes a change that it knows of. [`Node::members`](crate::Node::members) tells.
    Unknown,
    /// Too many requests are in flight. Try again after a pause.
    Busy,
    /// The call did not wait: the calling thread belongs to the node and would wait for itself; see
    /// [`ProposeError::WouldDeadlock`]. The change is in progress.
    WouldDeadlock,
    /// The node has stopped or is stopping, and had not begun the change.
    Stopped,
}

impl fmt::Display for ChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader } => not_leader(*leader, f),
            Self::InProgress => {
                f.write_str("another change is in progress, or the leader is new: try again")
            }
            Self::Outdated { current } => write!(
                f,
                "the members have changed since they were read: those of entry {current} are in force"
            ),
            Self::Invalid(problem) => write!(f, "members: {problem}"),
            Self::NotCaughtUp { node } => write!(
                f,
                "node {node} has not caught up: a node votes only once it is a learner that has the log, \
                 and the voters change only once a majority of the new ones can commit"
            ),
            Self::TooOld { node, version } => write!(
                f,
                "node {node} has not announced version {version} of the commands, which is in force: upgrade its program, \
                 or raise its Builder::max_version"
            ),
            Self::TakenBack => {
                f.write_str("change taken back: no majority of the new voters answered")
            }
            Self::NothingToTakeBack => f.write_str(
                "this leader has begun no change of the voters that can be taken back: a committed one is finished, and a node that was added \
                 and does not answer can be removed",
            ),
            Self::Unknown => {
                f.write_str("outcome unknown: the members may have changed, or may still change")
            }
            Self::Busy => f.write_str("busy: try again after a pause"),
            Self::WouldDeadlock => write!(f, "{WOULD_DEADLOCK}; the change is under way"),
            Self::Stopped => f.write_str("the node has stopped; the members were not changed"),
        }
    }
}

/// Why [`Node::unsafe_reset_members`](crate::Node::unsafe_reset_members) did not make this node the
/// only member.
///
/// Nothing has changed after `HasLeader`, `NotMember`, `DataLoss`, `InProgress` and `Busy`. After
/// the others, reset the members again: until that succeeds, this node may reach no other.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResetError {
    /// The group has a leader, so its majority is not lost. Change the members there.
    HasLeader {
        /// The leader, which may be this node.
        leader: NodeId,
    },
    /// This node is no member of the group. Reset another one.
    NotMember,
    /// This node has lost data, or was refused for its directory. Reset another one.
    DataLoss,
    /// The members are being reset already.
    InProgress,
    /// This node was not elected, or has not applied its log, within the timeout.
    Unknown,
    /// Too many requests are in flight. Try again after a pause.
    Busy,
    /// The call did not wait: the calling thread belongs to the node and would wait for itself; see
    /// [`ProposeError::WouldDeadlock`]. The reset is in progress.
    WouldDeadlock,
    /// The node has stopped or is stopping.
    Stopped,
}

impl fmt::Display for ResetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HasLeader { leader } => write!(
                f,
                "the members were not reset: node {leader} leads the group, and can change them"
            ),
            Self::NotMember => f.write_str(
                "the members were not reset: this node is no member of the group; reset another one",
            ),
            Self::DataLoss => f.write_str(
                "the members were not reset: this node has lost data, or its directory was refused; reset another one",
            ),
            Self::InProgress => f.write_str("the members are being reset already"),
            Self::Unknown => f.write_str("outcome unknown: reset the members again"),
            Self::Busy => f.write_str("busy: try again after a pause"),
            Self::WouldDeadlock => write!(f, "{WOULD_DEADLOCK}; the reset is under way"),
            Self::Stopped => f.write_str("the node has stopped; reset the members again"),
        }
    }
}

/// Why [`Node::transfer_leadership`](crate::Node::transfer_leadership) has no new leader to report.
///
/// Nothing has changed, except after [`Unknown`](TransferError::Unknown) and
/// [`WouldDeadlock`](TransferError::WouldDeadlock).
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransferError {
    /// This node does not lead. Ask the leader.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// A membership change, or another transfer, is in progress. Try again after a pause.
    InProgress,
    /// The node is no member of the group, or a learner.
    NotVoter {
        /// The node that was to lead.
        node: NodeId,
    },
    /// The node does not answer.
    Unreachable {
        /// The node that was to lead; `None` if any could, and no other voter answers.
        node: Option<NodeId>,
    },
    /// The node answers, but its disk or its state machine is stalled, and this node's are not.
    Stalled {
        /// The node that was to lead. If any could, all other voters that answer are stalled.
        node: NodeId,
    },
    /// No other node was ready, and elected, within an election timeout, or longer on slow disks.
    /// This node leads as before. Try again after a pause, or with another node.
    NotElected,
    /// The outcome is unknown: no leader was known within the timeout.
    Unknown,
    /// Too many requests are in flight. Try again after a pause.
    Busy,
    /// The call did not wait: the calling thread belongs to the node and would wait for itself; see
    /// [`ProposeError::WouldDeadlock`]. The transfer is in progress.
    WouldDeadlock,
    /// The node has stopped or is stopping. A leader that shuts down transfers its leadership by
    /// itself.
    Stopped,
}

impl fmt::Display for TransferError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader } => not_leader(*leader, f),
            Self::InProgress => f.write_str(
                "a change of the members, or another transfer, is in progress: try again",
            ),
            Self::NotVoter { node } => write!(f, "node {node} does not vote in this group"),
            Self::Unreachable { node: Some(node) } => write!(f, "node {node} does not answer"),
            Self::Unreachable { node: None } => f.write_str("no other voter answers"),
            Self::Stalled { node } => write!(
                f,
                "node {node} cannot lead: its disk or its state machine is stalled"
            ),
            Self::NotElected => {
                f.write_str("no other node was elected in time: this one leads as before")
            }
            Self::Unknown => f.write_str("outcome unknown: no leader is known"),
            Self::Busy => f.write_str("busy: try again after a pause"),
            Self::WouldDeadlock => write!(f, "{WOULD_DEADLOCK}; the transfer is under way"),
            Self::Stopped => f.write_str("the node has stopped"),
        }
    }
}

/// Why [`Node::snapshot`](crate::Node::snapshot) took no snapshot.
#[derive(Clone)]
#[non_exhaustive]
pub enum SnapshotError {
    /// Too many requests are in flight. Try again after a pause.
    Busy,
    /// Another snapshot is being written. Its progress is in
    /// [`Status::snapshot`](crate::status::Status::snapshot).
    AlreadyRunning,
    /// The state machine returned an error, or the snapshot could not be written or read back. The
    /// error is the source; for a state machine without snapshots its kind is
    /// [`Unsupported`](std::io::ErrorKind::Unsupported).
    Failed(Arc<io::Error>),
    /// The state machine was busy for the whole timeout. The snapshot was not begun.
    TimedOut,
    /// The call did not wait: the calling thread belongs to the node and would wait for itself; see
    /// [`ProposeError::WouldDeadlock`]. A requested snapshot is in progress, but no backup is
    /// written.
    WouldDeadlock,
    /// The node has stopped or is stopping.
    Stopped,
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Busy => f.write_str("busy: try again after a pause"),
            Self::AlreadyRunning => f.write_str("another snapshot is being taken"),
            Self::Failed(source) => write!(f, "snapshot failed: {source}"),
            Self::TimedOut => {
                f.write_str("no snapshot within the time limit: the state machine is busy")
            }
            Self::WouldDeadlock => write!(
                f,
                "{WOULD_DEADLOCK}; a requested snapshot is under way, but no backup is written"
            ),
            Self::Stopped => f.write_str("the node has stopped"),
        }
    }
}

impl std::error::Error for SnapshotError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Failed(source) => Some(&**source),
            _ => None,
        }
    }
}

/// The error of a request whose answer goes to a
/// [`CompletionQueue`](crate::queue::CompletionQueue), by operation.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestError {
    /// From [`Node::propose_to`](crate::Node::propose_to) or
    /// [`Node::propose_many_to`](crate::Node::propose_many_to).
    Propose(ProposeError),
    /// From [`Node::read_to`](crate::Node::read_to) or
    /// [`Node::until_applied_to`](crate::Node::until_applied_to).
    Read(ReadError),
}

impl fmt::Display for RequestError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Propose(error) => error.fmt(f),
            Self::Read(error) => error.fmt(f),
        }
    }
}

impl From<ProposeError> for RequestError {
    fn from(error: ProposeError) -> Self {
        Self::Propose(error)
    }
}

impl From<ReadError> for RequestError {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

const WOULD_DEADLOCK: &str = "this thread belongs to the node and would wait for itself: use Pending::on_complete or a \
                              CompletionQueue, or wait on another thread";

const REMOVED: &str = "this node was removed from the group: ask one of its members";

const ELECTION_ONLY: &str =
    "this group only elects a leader, and its log takes neither commands nor queries";

const UNFRAMED: &str = "the state machine has sessions, and takes no bare request: use Node::session, or \
                        Node::framed for requests that begin with a session::Request";
const QUEUE_CLOSED: &str = "the completion queue was dropped, or belongs to another node";

fn not_leader(leader: Option<NodeId>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match leader {
        Some(leader) => write!(f, "not the leader: node {leader} leads"),
        None => f.write_str("no leader is known; try again"),
    }
}

fn too_large(max: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(
        f,
        "longer than the limit of {max} bytes (Builder::max_entry_bytes)"
    )
}

impl std::error::Error for ProposeError {}
impl std::error::Error for ReadError {}
impl std::error::Error for ChangeError {}
impl std::error::Error for ResetError {}
impl std::error::Error for TransferError {}
impl std::error::Error for RequestError {}

/// Why a node did not start. Nothing runs, and the directory and the address are free.
#[non_exhaustive]
pub enum StartError {
    /// An option of the [`Builder`](crate::Builder) is out of range, or conflicts with another
    /// option or with the limits of this machine. Change it.
    Config {
        /// The name of the option's field; `open files` or `memory` if the machine has too little
        /// of that.
        option: &'static str,
        /// A description of the problem, with the values.
        problem: String,
    },
    /// The data directory cannot be used: it is in use, damaged, or belongs to another node or
    /// cluster.
    Storage(StorageError),
    /// The system refused a socket, a thread or another resource.
    Io {
        /// The operation that failed.
        what: String,
        /// The system's error.
        source: io::Error,
    },
    /// [`StateMachine::open`](crate::StateMachine::open) or
    /// [`restore`](crate::StateMachine::restore) failed.
    StateMachine(StateMachineError),
    /// The directory was written by another service
    /// ([`StateMachine::service`](crate::StateMachine::service)), or with another kind of state
    /// machine. A state machine that is wrapped in [`Sessions`](crate::session::Sessions), one that
    /// is not, and [`Election`](crate::machine::Election) would misread each other's log. Start
    /// every node with the kind that wrote the directory.
    StateMachineKind {
        /// The data directory.
        data_dir: PathBuf,
        /// The service or kind that wrote it.
        found: String,
        /// The service or kind that the node was started with.
        given: String,
    },
    /// The state that the state machine stores itself ends before the first entry in the log, and
    /// no snapshot bridges the gap.
    StateBehindLog {
        /// The last entry in the state, as [`StateMachine::open`](crate::StateMachine::open)
        /// returned it.
        applied: Index,
        /// The first entry in the log.
        first: Index,
        /// Whether the node has peers, from which it could fetch the missing entries.
        has_peers: bool,
    },
    /// The state that the state machine stores itself is ahead of the log, and the node has no
    /// peers: the log has lost acknowledged entries, or one of the two directories is an older copy
    /// or belongs to another node.
    StateAheadOfLog {
        /// The last entry in the state, as [`StateMachine::open`](crate::StateMachine::open)
        /// returned it.
        applied: Index,
        /// The last entry in the log.
        last: Index,
    },
    /// The state that the state machine stores itself does not come from the log in the data
    /// directory: it is left over from before a restore or a reset of the members, or belongs to
    /// another cluster. Move it away; the node builds the state from its log.
    ForeignState {
        /// The last entry in the state, as [`StateMachine::open`](crate::StateMachine::open)
        /// returned it.
        applied: Index,
        /// The evidence that the state has not come from this log.
        evidence: &'static str,
    },
    /// The stored state has a later version of the commands than this program. See
    /// [`Fault::TooOld`].
    TooOld {
        /// The last entry in the state.
        index: Index,
        /// The effective version there.
        version: u16,
    },
    /// A group with this number was deleted on this host or by the tool, and may have replicas left
    /// elsewhere. A new group needs a higher [`Builder::generation`](crate::Builder::generation).
    GroupDeleted {
        /// The number of the group.
        group: u32,
        /// The generation that was deleted.
        generation: u16,
    },
}

fn foreign_state(f: &mut fmt::Formatter<'_>, applied: Index, evidence: &str) -> fmt::Result {
    write!(
        f,
        "state machine: its state ends with entry {applied}, and does not come from this node's log: {evidence}. Check that the data \
         directory is the right one. If it is, move the state machine's own files away and start the node again: it builds the state \
         from its log and its peers"
    )
}

fn too_old(f: &mut fmt::Formatter<'_>, index: Index, version: u16) -> fmt::Result {
    write!(
        f,
        "program too old: version {version} of the commands is in force at entry {index}, and this program lacks it \
         (StateMachine::newest_version, or App::VERSION). Upgrade it, and start the node on the same directory"
    )
}

impl From<StorageError> for StartError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config { option, problem } => write!(f, "configuration: {option}: {problem}"),
            Self::Storage(error @ StorageError::Corrupt { .. }) => write!(
                f,
                "{error}; `ringraft log verify` shows what is intact, and docs/operating.md describes the repair, with peers and \
                 without"
            ),
            Self::Storage(error) => error.fmt(f),
            Self::Io { what, source } => write!(f, "{what}: {source}"),
            Self::StateMachine(error) => write!(f, "state machine: {error}"),
            Self::StateMachineKind {
                data_dir,
                found,
                given,
            } => write!(
                f,
                "{} was made with {found}, and the node was started with {given}, which would misread it: start it as \
                 before, on every node. To change the kind, found a new cluster and copy the state",
                data_dir.display()
            ),
            Self::StateBehindLog {
                applied,
                first,
                has_peers,
            } => {
                let advice = if *has_peers {
                    "empty both directories, log and state, and start the node with \
                     Builder::rejoin_with_empty_dir: it fetches everything from its peers"
                } else {
                    "restore both directories, log and state, from backups of the same time"
                };
                write!(
                    f,
                    "state machine: its state ends with entry {applied}, but the log begins with {first}, and no snapshot has the \
                     entries in between; {advice}"
                )
            }
            Self::StateAheadOfLog { applied, last } => write!(
                f,
                "state machine: its state ends with entry {applied}, but the log ends with {last}: the log has lost acknowledged \
                 entries, and there is no peer to fetch them from; or one of the two directories is an older copy, or another \
                 node's. Restore the log directory that belongs to this state. If there is none, the program can turn the state into a \
                 backup (offline::write_backup); or empty both and start over"
            ),
            Self::ForeignState { applied, evidence } => foreign_state(f, *applied, evidence),
            Self::TooOld { index, version } => too_old(f, *index, *version),
            Self::GroupDeleted { group, generation } => write!(
                f,
                "generation {generation} of group {group} was deleted on this host, or in its cluster. To use its number again, give the new group a \
                 higher generation on all its hosts (Builder::generation, or --generation of the tool). To return to the group that still runs elsewhere, \
                 open it without members, and add this host there"
            ),
        }
    }
}

impl std::error::Error for StartError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Storage(error) => Some(error),
            Self::Io { source, .. } => Some(source),
            Self::StateMachine(error) => Some(error),
            _ => None,
        }
    }
}

/// A call of the state machine that failed.
#[derive(Clone)]
#[non_exhaustive]
pub struct StateMachineError {
    /// The method of [`StateMachine`](crate::StateMachine).
    pub call: &'static str,
    /// The position in the log: for `apply` the last command taken from the batch, or the first of
    /// the batch if none was taken; for `restore` and `migrate` the last entry in the snapshot; for
    /// `upgrade` and `end_session` their entry; otherwise the last applied entry.
    pub index: Index,
    /// For `end_session`, the session that was ending.
    pub session: Option<u64>,
    /// How the state machine failed.
    pub failure: StateMachineFailure,
}

/// How a call of the state machine failed.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum StateMachineFailure {
    /// The state machine returned this error.
    Error(Arc<io::Error>),
    /// The state machine panicked with this message.
    Panic(Arc<str>),
    /// `apply` returned without taking all commands of its batch.
    CommandsLeft,
}

impl StateMachineError {
    pub(crate) fn new(call: &'static str, index: Index, failure: StateMachineFailure) -> Self {
        Self {
            call,
            index,
            session: None,
            failure,
        }
    }
}

impl fmt::Display for StateMachineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { call, index, .. } = self;
        match &self.failure {
            StateMachineFailure::Error(error) => {
                write!(f, "{call} returned an error at index {index}: {error}")
            }
            StateMachineFailure::Panic(message) => {
                write!(f, "{call} panicked at index {index}")?;
                if let Some(session) = self.session {
                    write!(f, " for session {session}")?;
                }
                write!(f, ": {message}")
            }
            StateMachineFailure::CommandsLeft => write!(
                f,
                "{call} returned at index {index} without taking the remaining commands"
            ),
        }
    }
}

impl std::error::Error for StateMachineError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.failure {
            StateMachineFailure::Error(error) => Some(&**error),
            _ => None,
        }
    }
}

/// Why a running node stopped by itself. The node does not retry; start it again once the cause is
/// removed.
#[derive(Clone)]
#[non_exhaustive]
pub enum Fault {
    /// A write or a flush (`fsync`) failed. Make the disk work, then start the node again.
    Storage(StorageError),
    /// The data directory, or a segment in it, was removed or unmounted while the node was running.
    /// Restore it, then start the node again.
    DirectoryLost(StorageError),
    /// The state machine panicked or returned an error. The command is in the log: a restart
    /// applies it again.
    StateMachine(StateMachineError),
    /// State divergence: the state differs from that of a majority of the voters
    /// ([`StateMachine::digest`](crate::StateMachine::digest)). Start the node again; if it stops
    /// again, replace its directory.
    Diverged {
        /// The entry after which the states were compared.
        index: Index,
    },
    /// The state that the state machine stores itself was ahead of the log at the start, and the
    /// group has committed another entry at its index, or was restored or reset, so that an index
    /// alone proves nothing. See [`StartError::ForeignState`].
    ForeignState {
        /// The last entry in the state.
        applied: Index,
    },
    /// A later version of ringraft wrote an entry that this one does not know. Start that version.
    UnknownEntry {
        /// The entry.
        index: Index,
        /// The entry's kind.
        kind: u8,
    },
    /// The group uses a later version of the commands than
    /// [`StateMachine::newest_version`](crate::StateMachine::newest_version). The node has applied
    /// nothing under that version. Start a program that has it, on the same directory.
    TooOld {
        /// The entry that makes the version effective, or the last entry of a snapshot that has it.
        index: Index,
        /// The version.
        version: u16,
    },
    /// Waiting for sockets failed as a whole. (The failure of a single connection is no fault.)
    Network(Arc<io::Error>),
    /// A stage of the node panicked: a bug of ringraft, or of code that it calls, such as a
    /// `tracing` subscriber. That stage has written, flushed and acknowledged nothing since. Start
    /// the node again.
    Panic {
        /// The stage.
        stage: &'static str,
        /// The panic's message.
        message: Arc<str>,
    },
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(error) => write!(f, "storage: {error}"),
            Self::DirectoryLost(error) => write!(
                f,
                "storage: {error}; entries acknowledged from now on would be lost with the process. Restore the directory, or its \
                 mount, and start the node again"
            ),
            Self::StateMachine(error) => write!(f, "state machine: {error}"),
            Self::Diverged { index } => write!(
                f,
                "state machine: after entry {index} this node had another state than the majority. Start it again: it builds its state \
                 anew. If it stops again, its snapshot or its stored state is wrong: move its data away, and replace the member \
                 (docs/operating.md, \"State divergence\")"
            ),
            Self::ForeignState { applied } => foreign_state(
                f,
                *applied,
                "the group has another entry with that index or none, or is not the one that the list of members founds",
            ),
            Self::TooOld { index, version } => too_old(f, *index, *version),
            Self::UnknownEntry { index, kind } => write!(
                f,
                "entry {index} is of kind {kind}, which this version does not know; a later version wrote it"
            ),
            Self::Network(error) => write!(f, "network: waiting for sockets: {error}"),
            Self::Panic { stage, message } => {
                write!(f, "panic: the {stage} stage panicked: {message}")
            }
        }
    }
}

impl std::error::Error for Fault {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Storage(error) | Self::DirectoryLost(error) => Some(error),
            Self::StateMachine(error) => Some(error),
            Self::Network(error) => Some(&**error),
            Self::Diverged { .. }
            | Self::ForeignState { .. }
            | Self::TooOld { .. }
            | Self::UnknownEntry { .. }
            | Self::Panic { .. } => None,
        }
    }
}

/// Why [`Node::shutdown`](crate::Node::shutdown) was not graceful, or is not complete yet.
#[derive(Clone)]
#[non_exhaustive]
pub enum ShutdownError {
    /// The node has ended because of this fault, which stopped it earlier or occurred during the
    /// shutdown.
    Fault(Fault),
    /// The timeout has expired, and some threads are still running because user code on them
    /// (`apply`, `restore`, a callback) or the disk does not return. They end when it returns; call
    /// `shutdown` again to wait for that. Until then the directory and the address are in use.
    StillRunning {
        /// The names of the threads that are still running. `open`: a thread of the embedder, in
        /// the start of a group.
        stages: Vec<&'static str>,
        /// How long the call waited.
        limit: Duration,
    },
    /// The call did not wait: the calling thread belongs to the node (it runs the state machine, a
    /// callback or a `notify`, or polls the [`Driver`](crate::Driver)) and would wait for itself.
    /// The node shuts down nevertheless. Its directory stays locked until another thread calls
    /// `shutdown`, or the last handle is dropped.
    WouldDeadlock,
}

impl ShutdownError {
    /// How long a shutdown waits: for requests in flight, and then for the disk.
    pub(crate) fn limit(proposal_timeout: Duration) -> Duration {
        proposal_timeout.saturating_add(proposal_timeout.max(Duration::from_secs(2)))
    }
}

impl fmt::Display for ShutdownError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fault(fault) => fault.fmt(f),
            Self::StillRunning { stages, limit } => write!(
                f,
                "still running after {limit:?}: {}; user code in these stages, or the disk, does not return, and until it does the \
                 directory and the address are in use",
                stages.join(", ")
            ),
            Self::WouldDeadlock => f.write_str(
                "shutdown requested, but not waited for: this thread belongs to the node. Call shutdown from another thread, or \
                 poll the driver to its end",
            ),
        }
    }
}

impl std::error::Error for ShutdownError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Fault(fault) => Some(fault),
            _ => None,
        }
    }
}

/// Why [`Host::delete_group`](crate::Host::delete_group) has not deleted a group.
#[derive(Clone)]
#[non_exhaustive]
pub enum DeleteError {
    /// The group is open, or is being opened, restored or deleted. Nothing was changed.
    Open {
        /// The group.
        group: u32,
    },
    /// The host has no directory of this group. Nothing was changed.
    Unknown {
        /// The group.
        group: u32,
    },
    /// The host has been shut down. Nothing was changed.
    Stopped,
    /// The disk failed. Either the whole group is still there, or the next start removes what is
    /// left of it.
    Failed(Arc<io::Error>),
}

impl fmt::Display for DeleteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Open { group } => {
                write!(f, "group {group} is open on this host: shut it down first")
            }
            Self::Unknown { group } => write!(f, "this host has no directory of group {group}"),
            Self::Stopped => f.write_str("this host has been shut down"),
            Self::Failed(error) => write!(f, "the deletion failed: {error}"),
        }
    }
}

/// The sentence of `Display`, which a `main` that returns the error shows.
impl fmt::Debug for DeleteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for DeleteError {}

/// Why [`Node::wait_for_leader`](crate::Node::wait_for_leader) returned without a leader.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitError {
    /// The timeout has expired. Wait again, or check that a majority of the members is up and
    /// reachable.
    TimedOut,
    /// The calling thread belongs to the node and would wait for itself; see
    /// [`ProposeError::WouldDeadlock`].
    WouldDeadlock,
    /// The node has stopped or is stopping.
    Stopped,
}

impl fmt::Display for WaitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::TimedOut => "the time limit has passed",
            Self::WouldDeadlock => {
                "this thread belongs to the node and would wait for itself: wait on another thread"
            }
            Self::Stopped => "the node has stopped",
        })
    }
}

impl std::error::Error for WaitError {}

/// The bytes for [`Node::set_ack_metadata`](crate::Node::set_ack_metadata) are too long.
#[derive(Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct AckMetadataTooLong {
    /// The length that was given, in bytes.
    pub len: usize,
    /// The longest allowed, in bytes.
    pub max: usize,
}

impl fmt::Display for AckMetadataTooLong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { len, max } = self;
        write!(
            f,
            "ack metadata of {len} bytes is longer than the limit of {max}"
        )
    }
}

impl std::error::Error for AckMetadataTooLong {}

/// `Debug` prints the sentence of `Display`: a `main` that returns the error shows it.
macro_rules! debug_as_display {
    ($($error:ty),* $(,)?) => {$(
        impl fmt::Debug for $error {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }
    )*};
}

debug_as_display!(
    AckMetadataTooLong,
    ChangeError,
    Fault,
    ProposeError,
    ReadError,
    RequestError,
    ResetError,
    ShutdownError,
    SnapshotError,
    StartError,
    StateMachineError,
    TransferError,
    WaitError,
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_log_refers_to_the_repair_instructions() {
        let damaged = StartError::Storage(StorageError::Corrupt {
            path: "/data/log".into(),
            offset: 7,
            index: Some(3),
            detail: "a bad checksum".into(),
        });
        let text = damaged.to_string();
        assert!(
            text.contains("index 3") && text.contains("docs/operating.md"),
            "{text}"
        );
        assert!(!text.contains("from its peers"), "{text}");
        assert_eq!(format!("{damaged:?}"), text);
    }
}
