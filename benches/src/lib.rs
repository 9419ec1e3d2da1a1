//! The cluster and the load generator of the benchmarks, of the examples `load` and `measure`, and
//! of the tests that count allocations.

// The crate is not published. A user's benchmark needs only `Shape` and `WarmCluster`.
#![allow(missing_docs, missing_debug_implementations)]

mod announce;
mod apply_lag;
mod cluster;
mod constant_rate;
mod count;
pub mod floor;
mod load;
mod peers;
pub mod process;
mod progress;
mod remote;
mod shape;
mod stats;
mod tally;
mod tasks;
mod timer_slack;
mod wait;
mod warm;

pub use announce::announce;
pub use apply_lag::ApplyLag;
pub use cluster::{Cluster, temp_dir};
pub use constant_rate::{ConstantRateLoad, PhaseStats};
pub use count::Count;
pub use load::{Clients, Load};
pub use peers::{Peers, Placement};
pub use remote::RemoteLoad;
pub use shape::Shape;
pub use stats::{IntervalStats, RequestStats};
pub use tally::{Tally, TallyCommand};
pub use tasks::{TaskLoad, TypedCall};
pub use wait::{leader_of, until};
pub use warm::WarmCluster;
