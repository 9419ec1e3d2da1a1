//! Administration from another process: the tool `ringraft admin` uses it, and so can others.
//!
//! A [`Client`] connects to the address at which the peers of a host reach it
//! ([`Builder::addr`](crate::Builder::addr)), sends a [`Request`], and receives an [`Answer`].
//! [`Builder::admin`](crate::Builder::admin) turns this off. A host without a
//! [guard](crate::Builder::guard) answers only on the machines of the members, or to a client with
//! [`Node::guard`](crate::Node::guard).
//!
//! ```no_run
//! use std::time::Duration;
//! use ringraft::admin::{Answer, Client, Command, Request};
//! use ringraft::options::Guard;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut client = Client::connect("10.0.0.1:7100", &Guard::default(), Duration::from_secs(2))?;
//! let request = Request::new(Command::Status { detail: false });
//! if let Answer::Status(host) = client.ask(&request)? {
//!     for group in host.groups {
//!         println!("group {}: {} in term {}", group.group, group.role, group.term);
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! [`Hosts`] works on a whole cluster: it asks every host for its status, finds the leader of a
//! group, and makes all steps of a membership change.
//!
//! Both sides speak JSON, so a tool in another language needs only the frames of
//! `docs/wire_format.md`. A reader ignores a field that it does not know, and gives a missing field
//! its default.

// The files of this folder use these terms:
//
// - A *host* is a process of the cluster. It has a node id, and runs one or many Raft groups. Its
//   copy of a group is a *replica*. *The tool* is any program that administers hosts.
// - A *survey* is the status reports of all hosts that answer (`hosts.rs`). A host that does not
//   answer is *silent*.
// - A *history* is one lineage of a group's log, named by a 64-bit number. The high half, the
//   *random half*, is drawn by the first leader, or derived from the backup in a restore. A forced
//   reset of the members changes only the low half. Two histories of one group never merge.
// - A group's *generation* rises when the group is deleted and created again with the same number.
// - An *incarnation* is the random number that identifies a data directory. A *voter record* is the
//   log's record of a voter's id, address and incarnation. An *open* record has no incarnation yet.
// - The *uid* tells two clusters with the same name apart (`identity.rs`).
// - The *roster* is the list of hosts and groups that the tool stores on each host (`roster/`).
//
// `client.rs`, `message.rs` and `report.rs` are the protocol. `server.rs` and `access.rs` are the
// host's side. The other files are the tool's side; the hosts share `planner.rs` and `roster/`.

mod access;
mod backup;
mod change;
mod client;
mod focus;
mod hosts;
mod identity;
pub(crate) mod member_change;
mod message;
pub(crate) mod planner;
mod rebalance;
mod report;
mod restore;
mod roster;
pub(crate) mod server;

pub use client::Client;
pub use hosts::{AdminError, Hosts, Survey};
pub use member_change::{MemberChange, MemberChangeError};
#[doc(hidden)]
pub use message::ReplicaOffer;
pub use message::{Answer, Command, Request};
pub use rebalance::Rebalanced;
pub use report::{
    GroupReport, HoldReport, HopReport, HostReport, MemberReport, MembersReport, PeerReport,
    RefusalReport, RingReport, SnapshotReport, TransferReport,
};
#[doc(hidden)]
pub use restore::Restorer;
#[doc(hidden)]
pub use roster::{HostState, Roster};
