//! An embeddable, low-latency replicated log: Raft as a pipeline of single-writer stages linked by preallocated rings.
//!
//! Implement [`StateMachine`], start a [`Node`] with the same member list on each machine, and [`propose`](Node::propose)
//! commands on any of them. Each command is applied on every node, in the same order.
//!
//! ```
//! use ringraft::{Batch, Consistency, Member, Node, NodeId, StateMachine};
//!
//! #[derive(Default)]
//! struct Sum(u64);
//!
//! impl StateMachine for Sum {
//!     fn apply(&mut self, batch: &mut Batch<'_>) -> std::io::Result<()> {
//!         while let Some((entry, reply)) = batch.next() {
//!             self.0 += entry.command.len() as u64;
//!             reply.extend_from_slice(&self.0.to_le_bytes());
//!         }
//!         Ok(())
//!     }
//!     fn query(&self, _query: &[u8], reply: &mut Vec<u8>) {
//!         reply.extend_from_slice(&self.0.to_le_bytes());
//!     }
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
//! let members = vec![Member::voter(NodeId(1), listener.local_addr()?.to_string())];
//! let node = Node::builder(NodeId(1), dir.path(), members).listener(listener).start(Sum::default())?;
//!
//! node.wait_for_leader(std::time::Duration::from_secs(10))?;
//! let reply = node.propose(b"hello")?.wait()?;
//! assert_eq!(reply.bytes, 5u64.to_le_bytes());
//! let sum = node.read(b"", Consistency::Linearizable)?.wait()?;
//! assert_eq!(sum.bytes, 5u64.to_le_bytes());
//! node.shutdown()?;
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! | outcome of a command | meaning |
//! |---|---|
//! | a [`Reply`] | durable on a majority, and applied on this node |
//! | [`ProposeError::Unknown`] | may have been applied, or may still be |
//! | another [`ProposeError`] | not applied, and never will be, except after [`WouldDeadlock`](ProposeError::WouldDeadlock) |
//!
//! A [`session`] makes retries safe: a command that is proposed again in its session is applied once. The [`Consistency`] of a
//! read determines the writes that it sees. A node that can no longer keep these guarantees, for example because its disk fails,
//! stops; [`Status::error`] has the [`Fault`].
//!
//! # Waiting
//!
//! Requests do not block: they return a [`Pending`]. Block on it, await it in any async runtime, or attach a callback. A server
//! with many requests in flight reads the answers from a [`CompletionQueue`] instead. [`Node::watch`] tells what holds now (role,
//! leader, health), and [`Node::events`] what has happened, in order.
//!
//! These calls block: those that start a node or a host or open a group, all named `wait…`, `shutdown` and `abort`, those of a
//! [`session`], those of [`admin`], [`Node::export_snapshot`] and [`Builder::restore`], the reads of a [`Subscription`], and dropping the last handle
//! of a node.
//!
//! All handles are `Send`; [`Host`], [`Node`], [`Pending`], [`Watch`] and [`Events`] are also `Sync`. User code that a node runs (its
//! state machine, callbacks, wakers) cannot block on that node, or on another group of the same host: such a call returns
//! `WouldDeadlock` at once. The same holds for the thread that polls a [`Driver`].
//!
//! # The path of a command
//!
//! ```text
//! propose ─▶ consensus ─▶ append ─▶ disk
//!                ├──────▶ network ─▶ the other nodes, which write it too and acknowledge
//!                └ committed by a majority ─▶ apply: StateMachine::apply ─▶ reply ─▶ the caller
//! ```
//!
//! Stages pass work on through rings with one reader each. On a machine with enough cores, each stage has a thread of its own
//! ([`Threads`]).
//!
//! # Testing
//!
//! [`TestLog`] applies commands to a state machine in a unit test. With the feature `sim`, `sim::Cluster` runs it in simulated clusters
//! with all kinds of faults, in an ordinary `#[test]`, and `sim::TestCluster` runs whole nodes on the thread of a test, in simulated
//! time. Only tests need the feature:
//!
//! ```toml
//! [dev-dependencies]
//! ringraft = { git = "…", features = ["sim"] }
//!
//! [profile.dev.package."*"]
//! opt-level = 3 # Simulated clusters take about a tenth of the time.
//! ```
//!
//! # Where to look next
//!
//! - [`Builder`]: every option with its default, limits and effect.
//! - [`Host`]: many groups in one process.
//! - [`Election`]: a group that only elects a leader.
//! - [`StateMachine`]: requirements on user code, snapshots, and state that the user code stores on disk itself.
//! - [`Status`]: role, indexes, peers, snapshots and faults of a node, and the latency of commands by part of their path.
//! - In the repository: `services/counter`, a server that speaks the Redis protocol; `docs/operating.md`; `ARCHITECTURE.md`.

#![warn(unreachable_pub)]

pub mod admin;
mod advice;
mod builder;
mod config;
mod entry;
mod error;
mod event;
mod flow;
mod hooks;
mod host;
mod life_cycle;
mod node;
mod raft;
mod request;
mod runtime;
mod serve;
pub mod session;
#[cfg(feature = "sim")]
pub mod sim;
mod state_machine;
mod status;
mod types;
mod unfit;
mod util;
mod wire;

/// Compiles and runs the code in the document. The steps of its walk depend on each other, and `tests/it/guide.rs` runs them.
#[cfg(doctest)]
#[doc = include_str!("../docs/embedding.md")]
struct Embedding;

#[cfg(doctest)]
#[doc = include_str!("../docs/feed.md")]
struct Feed;

#[cfg(doctest)]
#[doc = include_str!("../docs/clients.md")]
struct Clients;

pub use admin::member_change::{MemberChange, MemberChangeError};
pub use advice::Deployment;
pub use builder::{Builder, Group, HasGroup, HasHost};
pub use config::Config;
pub use config::group::{GroupConfig, Lease};
pub use config::host::{Flush, HostConfig, IdleStrategy, Threads};
pub use config::start::StartOptions;
pub use error::{
    AckMetadataTooLong, ChangeError, Fault, ProposeError, ReadError, RequestError, ResetError,
    ShutdownError, SnapshotError, StartError, StateMachineError, StateMachineFailure,
    TransferError, WaitError,
};
pub use event::{Event, EventKind};
#[cfg(feature = "bench")]
#[doc(hidden)]
pub use hooks::bench;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use hooks::fuzzing;
pub use host::{DeleteError, Host};
#[cfg(feature = "tls")]
pub use net::TlsFiles;
pub use net::{Guard, GuardError};
pub use node::backup::restore;
pub use node::committed::{Committed, ReadCommittedError};
pub use node::events::Events;
pub use node::holds::{HoldError, LogHold};
pub use node::import::{BackupOrigin, write_backup};
pub use node::subscription::Subscription;
pub use node::subscription::batch::{AppliedBatch, FeedEvent, FeedItem};
pub use node::subscription::error::SubscribeError;
pub use node::watch::{NodeState, Watch};
pub use node::{Consistency, Node};
pub use request::completion_queue::{CompletionQueue, QueueId};
pub use request::group_queue::Completion;
pub use request::pending::Pending;
pub use request::token::Reply;
pub use ringbuf::Notify;
#[doc(inline)]
pub use ringraft_session::{Position, PositionError};
pub use runtime::driver::Driver;
pub use runtime::group::stored::StoredNode;
pub use serve::{ServeOptions, Server};
pub use session::{Session, Sessions};
#[doc(hidden)]
pub use state_machine::Kind;
pub use state_machine::election::Election;
pub use state_machine::test_log::TestLog;
pub use state_machine::timers::TimerError;
pub use state_machine::{
    Batch, CapturedState, Checkpoint, CheckpointFlush, DurableState, Entry, EntryStamp, Service,
    SessionEnd, StateMachine,
};
pub use status::histogram::Histogram;
pub use status::{
    ChangePhase, ChangeStatus, EventCount, Exclusion, ExclusionCause, FailedRequests, HopStatus,
    PeerStatus, RefusalStatus, Repairs, RingStatus, Role, SlowCalls, SnapshotStatus, Status,
    TransferStatus,
};
pub use storage::StorageError;
pub use types::{Index, Member, Members, NewLeader, NodeId, StateDigest, Term};
pub use unfit::Unfit;
