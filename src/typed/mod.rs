//! A replicated service on serde types, for async code on any runtime. Implement [`App`], and
//! start a [`Replica`] on each node. `docs/typed.md` is the manual.
//!
//! ```
//! use ringraft::typed::{App, Context, Replica};
//! use ringraft::{Consistency, Member, Node, NodeId};
//!
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Sum {
//!     total: u64,
//! }
//!
//! impl App for Sum {
//!     type Command = u32;
//!     type Reply = u64;
//!     type Query = ();
//!     type QueryReply = u64;
//!     type Event = ();
//!
//!     fn apply(&mut self, add: u32, _: &mut Context<'_, Self>) -> u64 {
//!         self.total = self.total.saturating_add(add.into());
//!         self.total
//!     }
//!     fn query(&self, (): ()) -> u64 {
//!         self.total
//!     }
//! }
//!
//! async fn run(members: Vec<Member>) -> Result<(), Box<dyn std::error::Error>> {
//!     let builder = Node::builder(NodeId(1), "/var/lib/sum", members);
//!     let replica = Replica::start(builder, Sum::default()).await?;
//!     replica.propose(&5).await?; // On any node, and applied once.
//!     let sum = replica.read(&(), Consistency::Linearizable).await?;
//!     println!("{} at index {}", sum.value, sum.index);
//!     Ok(replica.shutdown().await?)
//! }
//! ```
//!
//! The module is a thin layer: [`machine`] is a [`StateMachine`](crate::StateMachine)
//! inside [`Sessions`](crate::session::Sessions), and a `Replica` is a [`Node`](crate::Node) with
//! its [session](crate::Node::session) and its [feed](crate::feed).

// `machine.rs` applies the entries, and `replica.rs` is the handle. Between them, `admission.rs`
// checks each command before it is proposed. `record.rs` and `schema/` compare the types of two
// releases. `format.rs`, `request.rs`, `snapshot.rs` and `msgpack/` have the stored bytes.
mod admission;
mod app;
mod blocking;
mod buffer;
mod client;
mod error;
mod format;
#[doc(hidden)]
pub mod inspect;
mod machine;
mod msgpack;
mod output;
mod record;
mod replica;
mod request;
mod schema;
mod shared_reader;
mod snapshot;
mod types;
mod view;
mod watch;

pub use app::{App, Context};
pub use client::Client;
pub use error::Error;
pub use format::decode;
pub use machine::{Machine, machine};
pub use replica::{Replica, Reply};
pub use request::{decode_command, encode_command, encode_query};
pub use ringraft_client::{Cluster, Error as ClientError, Options, SessionLease as ClientLease};
pub use watch::{Event, Watch};
