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
//! [`Hosts`] does the same for a whole cluster: it finds the leader, and makes all steps of a
//! membership change.
//!
//! Both sides speak JSON, so a tool in another language needs only the frames of
//! `docs/wire_format.md`. A field that one side does not know is ignored, and one that is missing
//! has its default.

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
