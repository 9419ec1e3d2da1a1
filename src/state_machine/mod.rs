//! The state machine, which the embedder implements.

mod batch;
mod batch_check;
pub(crate) mod call;
pub(crate) mod changes;
mod checkpoint;
pub(crate) mod command_list;
pub(crate) mod election;
pub(crate) mod forwarding;
pub(crate) mod holders;
pub(crate) mod preamble;
mod session_end;
mod session_expiry;
pub(crate) mod test_log;
pub(crate) mod timers;
pub(crate) mod version;
pub(crate) mod wrapper;

use std::any::{Any, TypeId};
use std::cell::Cell;
use std::io;
use std::sync::Arc;

use storage::{MachineFormat, ServiceName};

pub use self::batch::{Batch, Entry};
pub(crate) use self::batch::{Effects, End, EntryStamp, Lend};
pub use self::checkpoint::{Checkpoint, CheckpointFlush, DurableState};
pub use self::session_end::SessionEnd;
pub(crate) use self::session_expiry::SessionExpiry;
use crate::types::{Index, StateDigest, Term};

thread_local! {
    /// The type that has last run the default of `publish_view`. An error in place of this mark
    /// would break the wrappers that forward the call, and then publish a view of their own.
    static WITHOUT_VIEWS: Cell<Option<TypeId>> = const { Cell::new(None) };
}

/// Notes that the `publish_view` of `M` has done nothing.
fn mark_without_views<M: ?Sized + 'static>() {
    WITHOUT_VIEWS.set(Some(TypeId::of::<M>()));
}

/// The replicated state: a deterministic function of the commands and their order.
///
/// The node calls one method at a time, on its apply thread; only the calls of a start and
/// [`restore`](StateMachine::restore) run on other threads. `apply` may depend on the commands,
/// their [`Entry`] and the state only: not on the node, the clock, random numbers, the order of a
/// hash map, or [where a batch ends](Batch::end_here).
///
/// A slow method delays the commands, reads and snapshots of this node, and of other groups of the
/// same [`Host`](crate::Host) unless it has a thread of its own
/// ([`Builder::own_apply_thread`](crate::Builder::own_apply_thread)). Those that exceed their
/// timeout are answered `Unknown` or `TimedOut`. Heartbeats and votes continue, except with
/// [`Threads::Shared`](crate::options::Threads::Shared) and in a driven node. No method can wait
/// for its own node: see
/// [`ProposeError::WouldDeadlock`](crate::error::ProposeError::WouldDeadlock).
///
/// For a state machine around another one, implement [`Wrapper`](crate::machine::Wrapper) instead.
///
/// # Commands that fail
///
/// | what is wrong | what `apply` does | what follows |
/// |---|---|---|
/// | the command: it is unreadable, or the state does not allow it | changes nothing, writes an error of its own into the reply, and goes on with the next command | the caller gets the reply. Nothing stops |
/// | the state machine: its disk fails, or its state contradicts itself | returns an error, or panics | the node stops with [`Fault::StateMachine`](crate::error::Fault::StateMachine) |
///
/// The second is for what no reply can express. The command stays in the log as a poison command:
/// each node that applies it stops, also after a restart, until the code is corrected or an
/// operator skips the command on all nodes (`ringraft repair --unsafe-skip-command`, see
/// `docs/operating.md`). Which command fails, and what its reply says, has to be the same on every
/// node, like all that `apply` does.
#[doc(alias = "fsm")]
pub trait StateMachine: Send + 'static {
    /// Applies committed commands, in log order, each at most once after a start; those that a
    /// restored snapshot covers are skipped. Take every command of the batch with [`Batch::next`].
    ///
    /// # Errors
    /// Stops the node, as does returning before the batch is empty or
    /// [ended](Batch::end_here). To refuse a single command, write that into its reply.
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()>;

    /// Answers a read, after everything that its [`Consistency`](crate::Consistency) requires has
    /// been applied.
    ///
    /// A panic ends this read with
    /// [`ReadError::QueryPanicked`](crate::error::ReadError::QueryPanicked), and the node goes on
    /// with the same state machine. So what a query changes through `&self`, such as a cache, must
    /// be usable after a panic; a poisoned [`Mutex`](std::sync::Mutex) that `apply` unwraps stops
    /// the node.
    fn query(&self, query: &[u8], reply: &mut Vec<u8>);

    /// Makes the applied state visible to the holders of [guards](crate::Node::read_guard): commits
    /// the open transaction, or shares a copy-on-write clone. Called when the group opens, after a
    /// restore, and after each batch, whose commands are answered only then. So readers see no half
    /// batch, and a caller finds its command. Under a backlog, batches grow until they take longer
    /// than the call.
    ///
    /// **A [`DurableState`] that commits here has to [save changes](DurableState::save_changes)**,
    /// or a start applies the committed entries again. Default: does nothing and delays no reply,
    /// which is right for a state that commits each batch atomically.
    ///
    /// # Errors
    /// Stops the node, or prevents its start.
    fn publish_view(&mut self) -> io::Result<()> {
        mark_without_views::<Self>();
        Ok(())
    }

    /// Publishes the view of the start. Returns whether the type has a `publish_view` of its own.
    #[doc(hidden)]
    fn publish_first_view(&mut self) -> io::Result<bool> {
        self.publish_view()?;
        Ok(WITHOUT_VIEWS.take() != Some(TypeId::of::<Self>()))
    }

    /// Captures the state after the last applied command, for log compaction and lagging followers.
    /// Nothing is applied meanwhile, so this should be quick. The returned [`CapturedState`] is
    /// written on another thread, while further commands are applied.
    ///
    /// The bytes written should depend on the state only (not on the order of a hash map). Then all
    /// nodes write the same bytes at the same index, and a follower can continue a transfer from
    /// another node.
    ///
    /// # Errors
    /// Unlike a panic, an error never stops the node. [`io::ErrorKind::Unsupported`], the default:
    /// no snapshots are taken, and the log grows. After any other error the snapshot is retried
    /// later; [`Status::snapshot`](crate::status::Status::snapshot) has the text.
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Replaces the whole state by a [`snapshot`](StateMachine::snapshot) of this node or another
    /// one. Called at the start, and when this node lags so far behind that the other nodes have
    /// compacted the entries it needs (InstallSnapshot).
    ///
    /// All checksums were verified before. May run on another thread than `apply`, but never
    /// concurrently with another method. If the node is shut down meanwhile, reading fails: return
    /// the error; the state machine is not used again. So drop the old state before you read the
    /// new one, and the node needs no memory for both.
    ///
    /// A restore can also multiply the memory of the state in these ways:
    ///
    /// - glibc keeps freed memory in the arena of the thread that allocated it. End `restore` with
    ///   `libc::malloc_trim(0)`, or use an allocator that returns memory by itself, such as
    ///   mimalloc. glibc also keeps the buffers of a catch-up, unless
    ///   `MALLOC_MMAP_THRESHOLD_=131072` is set, which slows large allocations.
    /// - Values that share an `Arc` come back from a snapshot as copies. Intern them while you
    ///   read.
    ///
    /// # Errors
    /// Stops the node, or prevents its start.
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let _ = from;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// For a state machine that keeps its state in files of its own: `Some(self)`, always. The log
    /// is then compacted after checkpoints, without a copy of the state: see [`DurableState`].
    /// Default: `None`, the log is compacted after snapshots.
    fn durable(&mut self) -> Option<&mut dyn DurableState> {
        None
    }

    /// Only for a state on disk. Implement [`DurableState`] too, which keeps timers and sessions.
    /// With only this method, each compaction needs a whole snapshot, and the node does not notice
    /// a state from another cluster beside a directory that has run.
    ///
    /// Opens a state that is stored on disk by the state machine itself, and returns the index of
    /// the last entry that is durable in it. The node applies the log from the next entry on, or
    /// restores a snapshot if the log begins later. The state may already contain some of the
    /// entries after that index, so use [`Entry::index`] to recognise them. Default: 0, a state in
    /// memory. With [`durable`](StateMachine::durable), and inside
    /// [`Sessions`](crate::session::Sessions), the node continues from the last checkpoint or
    /// snapshot instead, and applies the entries up to this index again. A state that [saves
    /// changes](DurableState::save_changes) needs no index, and is refused with one beyond those
    /// changes.
    ///
    /// After a power failure the log may end before that index, because an entry is applied once it
    /// is committed, whether or not this node has flushed it. A node with peers fetches the missing
    /// entries and does not apply them again; until then it takes no snapshots, and its status
    /// shows no more as applied than the log contains. A node without peers refuses to start: its
    /// log has lost acknowledged entries.
    ///
    /// The state has to come from this node's log. A data directory that is new, or was just
    /// restored from a backup, refuses a state that is not empty
    /// ([`StartError::ForeignState`](crate::error::StartError::ForeignState)), unless
    /// [`rejoin_with_empty_dir`](crate::Builder::rejoin_with_empty_dir) says that the node has lost
    /// its log. A state that ends no later than the backup is replaced by it. An index does not
    /// tell more: a [`Checkpoint`] does.
    ///
    /// # Errors
    /// Prevents the start of the node.
    fn open(&mut self) -> io::Result<Index> {
        Ok(0)
    }

    /// A hash of the state after the last applied entry, to detect state divergence. The nodes
    /// compare theirs at the same index: once or twice a second while commands arrive, and whenever
    /// the group has become idle. A node whose digest differs from that of a majority of the voters
    /// stops with [`Fault::Diverged`](crate::error::Fault::Diverged). Without such a majority the
    /// nodes warn.
    ///
    /// The digest has to depend on the state only, whether that came from the log or from a
    /// snapshot, and on no seed or address. Nothing is applied during the call, so keep it up to
    /// date in `apply`: for example as the wrapping sum of the hashes of all items.
    ///
    /// # Errors
    /// Unlike a panic, an error never stops the node. [`io::ErrorKind::Unsupported`], the default:
    /// it is not called again. Any other error skips one comparison; return one while a state on
    /// disk contains entries after the index that [`open`](StateMachine::open) has returned.
    fn digest(&self) -> io::Result<StateDigest> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Captures the state for a [`digest`](StateMachine::digest) that takes too long for the apply
    /// thread. Called only if `digest` is unsupported. The capture should be quick, and later
    /// commands must not change it: it is hashed on another thread, while they are applied.
    ///
    /// A group has one capture at a time. The nodes compare their states about once a second, or so
    /// much more rarely that the digests of all groups take a twentieth of a core on each host.
    /// A shutdown does not wait for a capture that is being hashed.
    ///
    /// # Errors
    /// [`io::ErrorKind::Unsupported`], the default: it is not called again. Any other error or a
    /// panic, here or in the [`CapturedDigest`], skips one comparison and is logged.
    fn capture_digest(&self) -> io::Result<CapturedDigest> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The configuration of this node that decides the results of commands, such as a limit: one
    /// command for each setting, which makes it effective. The node takes care that all nodes apply
    /// the same ones at the same index:
    ///
    /// | what happens | which settings are effective |
    /// |---|---|
    /// | a group is bootstrapped | those of its first leader: every node gets them in [`apply`](StateMachine::apply), all with index 1 |
    /// | a node joins, or becomes the leader; a backup is restored | the same as before, whatever the node is configured with |
    /// | a node is started with a command in this list that it had not the last time | the node proposes that command, until it is applied |
    ///
    /// So settings are part of the state: begin with the configured ones, change them in `apply`
    /// only, and write them into snapshots. A state on disk stores them too, because the node does
    /// not apply the entries before [`open`](StateMachine::open)'s index again. Called when the
    /// group opens. At most 4 KiB together. Default: none.
    ///
    /// The first start with a new or restored directory proposes nothing. If a group was
    /// bootstrapped without settings, each node replays its early entries with the first settings
    /// that the node was given. So introduce a setting with the value that the program used so far.
    fn settings(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// The first bytes of each kind of command that the application proposes by itself, such as the
    /// address of a server at its start.
    ///
    /// A group with only such commands, and without a snapshot, counts as unused. In a split brain
    /// it yields to a group with data that has one of its voter records, and never stops one
    /// (`docs/life-cycle-rules.md`). Called when the group opens. Default: none, so every command
    /// is a client's.
    fn housekeeping(&self) -> Vec<Vec<u8>> {
        Vec::new()
    }

    /// The name of the service, and the version of the snapshots that this code writes. Both are
    /// recorded in the directory and in each snapshot, so that no other state machine reads them:
    ///
    /// - A node does not start on the directory of another service, or of a later version. Both are
    ///   named in the error.
    /// - Nodes that run different services refuse each other.
    /// - A snapshot of an earlier version is passed to [`migrate`](StateMachine::migrate), in place
    ///   of `restore`.
    /// - A node that gets a snapshot of a later version from its leader refuses it, and stays as it
    ///   is until it runs that version, or one that can read it. This happens in a rolling upgrade,
    ///   to a node that has been away for long. So upgrade all nodes before the log is compacted
    ///   ([`Builder::trailing_entries`](crate::Builder::trailing_entries)).
    ///
    /// Commands have [a version of their own](StateMachine::newest_version), which can cover
    /// snapshots too. Default: no name, and version 0. A service may get its name later; then begin
    /// with version 0.
    ///
    /// ```
    /// # use ringraft::machine::Service;
    /// # use ringraft::{Batch, StateMachine};
    /// # struct Orders;
    /// # impl StateMachine for Orders {
    /// #     fn apply(&mut self, _: &mut Batch<'_>) -> std::io::Result<()> { Ok(()) }
    /// #     fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    /// fn service(&self) -> Service {
    ///     Service { name: "orders", version: 1 }
    /// }
    /// # }
    /// ```
    fn service(&self) -> Service {
        Service::default()
    }

    /// Replaces the whole state by a snapshot of an earlier `version`
    /// ([`service`](StateMachine::service)). Otherwise like [`restore`](StateMachine::restore).
    ///
    /// # Errors
    /// Stops the node, or prevents its start. The default: no earlier version can be read.
    fn migrate(&mut self, version: u16, from: &mut dyn io::Read) -> io::Result<()> {
        let _ = from;
        let now = self.service().version;
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!(
                "the snapshot has version {version}, and StateMachine::migrate does not convert it to version {now}: run the \
                 version before"
            ),
        ))
    }

    /// The newest version of the commands that this code can apply, for rolling upgrades. It
    /// applies all earlier ones too. Raise it by one for a release with new commands, or with
    /// another effect of a command.
    ///
    /// Each node announces it. When all members, learners too, are connected to the leader and have
    /// announced more than the effective version, the leader appends the lowest of their versions.
    /// At that entry each node calls [`upgrade`](StateMachine::upgrade). A node whose code lacks
    /// the version stops before the entry, or a later snapshot, with
    /// [`Fault::TooOld`](crate::error::Fault::TooOld).
    ///
    /// Until then new code has to act exactly like old code: the same effects, replies, outputs and
    /// snapshots. So `apply` refuses a command above the *effective* version, although it knows the
    /// command. Called when the group opens. Default: 0.
    ///
    /// The switch does not wait for a member that has never run. A learner that has been down since
    /// before the leader joined may be mistaken for one. The leader refuses to add a connected node
    /// that lacks the effective version; one that is not connected stops as a learner.
    ///
    /// A state on disk that saves no changes may be given entries that it already contains. It
    /// stores the index of each `upgrade`, and repeats an entry's replies, timers and outputs under
    /// the version that was effective at its index. If it contains the switch but has no later
    /// checkpoint, only `version_in_force` tells the node that a program is too old.
    #[doc(alias = "rolling_upgrade")]
    fn newest_version(&self) -> u16 {
        0
    }

    /// The effective version of the commands: the one *in force*. It is part of the state: an empty
    /// state has 0 in every release, only [`upgrade`](StateMachine::upgrade) raises it, and
    /// snapshots and a state on disk keep it. Default: 0.
    fn version_in_force(&self) -> u16 {
        0
    }

    /// Makes version `to` of the commands effective, at entry `at` on every node. `to` is the next
    /// one after [`version_in_force`](StateMachine::version_in_force). It may convert the state, as
    /// deterministically as `apply`. One entry may cause several calls, so a state on disk does not
    /// store `at` as its last applied entry.
    ///
    /// # Errors
    /// Stops the node, as does returning with another effective version than `to`.
    fn upgrade(&mut self, to: u16, at: Index) -> io::Result<()> {
        let _ = (to, at);
        Ok(())
    }

    /// Tells the wrappers of this crate from other state machines.
    #[doc(hidden)]
    fn kind(&self) -> Kind {
        Kind::Plain
    }

    /// Of `Sessions`: the cell with the effective expiry.
    #[doc(hidden)]
    fn session_expiry(&self) -> Option<Arc<SessionExpiry>> {
        None
    }

    /// The check through which the node passes each command before it proposes it. The machine of a
    /// typed service has one, and **a wrapper of it has to forward the call**: otherwise a client
    /// can send a command that stops all nodes. Called when the group opens. Default: none.
    fn command_filter(&self) -> Option<CommandFilter> {
        None
    }

    /// The first entry of a new term was applied, at index `at` and log time `time_us`. Commands
    /// that earlier leaders had accepted and that are not applied by now never will be.
    fn new_term(&mut self, term: Term, at: Index, time_us: u64) {
        let _ = (term, at, time_us);
    }

    /// A session was closed, or evicted because it was idle for too long or the table was full:
    /// release what it holds, such as locks and timers. Only called inside
    /// [`Sessions`](crate::session::Sessions), at the same entry on every node, before that entry's
    /// own command is applied. No later command has this [`Entry::session`]. A panic stops
    /// the node, with a fault that names the session. Default: does nothing.
    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        let _ = end;
    }

    /// This node became leader in `term`, and has applied everything up to its first entry of that
    /// term. Commands wait during the call. One that takes more than ten election timeouts may cost
    /// the group a few changes of its leader, and a shorter one the other groups on its thread.
    fn leader_start(&mut self, term: Term) {
        let _ = term;
    }

    /// This node's leadership in `term` has ended. Follows every `leader_start`, at shutdown at the
    /// latest, unless the state machine has failed or a thread of the node has panicked.
    fn leader_stop(&mut self, term: Term) {
        let _ = term;
    }
}

/// The format of commands and snapshots: whether a wrapper of this crate surrounds the state
/// machine. Recorded in the directory and sent to the peers, so that a state machine of one kind
/// never reads the commands of the other.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Kind {
    Plain = 1,
    Sessions = 2,
    /// Without commands.
    Election = 3,
}

impl Kind {
    /// The kind that a directory records.
    pub(crate) fn recorded(number: u16) -> Option<Self> {
        let all = [Self::Plain, Self::Sessions, Self::Election];
        all.into_iter().find(|kind| *kind as u16 == number)
    }
}

/// The check of a typed service's commands: see [`StateMachine::command_filter`].
#[derive(Clone)]
pub struct CommandFilter {
    pub(crate) machine: Arc<dyn Filter>,
    /// The machine is inside `Sessions`, so a command reaches it only behind a header.
    pub(crate) is_framed: bool,
}

/// The part of a typed machine that the node calls beside the apply stage.
pub(crate) trait Filter: Any + Send + Sync {
    /// Appends the bytes for the log in place of a command. It runs on the thread that proposes.
    fn put(&self, command: &[u8], to: &mut Vec<u8>);

    /// The command that records the machine's types in the log. `is_first`: it is for entry 1.
    fn record(&self, is_first: bool) -> Vec<u8>;

    /// Whether the applied entries lack that command.
    fn lacks_record(&self) -> bool;

    /// The machine has applied the log of the start, and so any record in it.
    fn note_replayed(&self);
}

impl std::fmt::Debug for CommandFilter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CommandFilter")
    }
}

/// The service to which a state machine belongs ([`StateMachine::service`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// The name, at most 32 bytes; empty: none. Never changes.
    pub name: &'static str,
    /// The version of the snapshots. Raise it when their form changes.
    pub version: u16,
}

/// Returns the format that directories and snapshots record of a state machine.
pub(crate) fn format_of(machine: &dyn StateMachine) -> MachineFormat {
    let service = machine.service();
    MachineFormat {
        kind: machine.kind() as u16,
        version: service.version,
        // A start refuses a name that is too long.
        service: ServiceName::new(service.name).unwrap_or_default(),
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Plain => "a state machine that is not wrapped",
            Self::Sessions => "a state machine wrapped in Sessions",
            Self::Election => "Election, which has no commands",
        })
    }
}

/// Computes the digest of a captured state ([`StateMachine::capture_digest`]).
pub type CapturedDigest = Box<dyn FnOnce() -> io::Result<StateDigest> + Send>;

/// Writes a captured state to the snapshot file that it is given. Return the errors of the file
/// unchanged. An error or a panic costs only this snapshot.
///
/// Called once, also if the file cannot be created, and for the trial of a [`DurableState`]. The
/// first write or flush fails then, so call `flush` before slow work that precedes the first byte.
/// Only a node that stops drops a captured state without a call, so let a start remove what a
/// capture has left on the disk.
pub type CapturedState = Box<dyn FnOnce(&mut dyn io::Write) -> io::Result<()> + Send>;
