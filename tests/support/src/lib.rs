//! Code that the tests of several crates share. This crate is never published.
//!
//! - For any test: `ports`, the workspace's `programs`, servers as `processes`, a `wait` for a
//!   condition, the corpus of a fuzz target (`replay`), a client for `zookeeper`, a counting
//!   `allocator`, a TCP `proxy`, a `small_disk`, a `wall_clock`, and a way to `skip` a test. A
//!   program that links this crate starts with a raised limit of `open_files`.
//! - For faults on real processes: a `sandbox` of namespaces with a `network` in it, and their
//!   `tools`, `error` and `rng`; a `volume` that freezes, and other `hangs`.
//! - With the feature `certificates`: an `authority` that issues them.
//! - With the feature `counters`: a cluster of `counters` as processes, with a Redis client.
//! - With the feature `histories`: a `trial` of three `servers` under faults, and the check of the
//!   clients' `history`, of `leases` and of the promises during `stalls`; a transfer of
//!   `leadership`.
//! - With the feature `suite`: the `suite` of tests that the executable of each server passes.
//! - With the feature `grpc`: a client of Nacos's `grpc`.

#![expect(
    missing_docs,
    missing_debug_implementations,
    clippy::new_without_default,
    clippy::should_implement_trait,
    reason = "rules for a published interface"
)]

pub mod allocator;
#[cfg(feature = "certificates")]
pub mod authority;
#[cfg(feature = "counters")]
pub mod counters;
pub mod error;
#[cfg(feature = "grpc")]
pub mod grpc;
pub mod hangs;
#[cfg(feature = "histories")]
pub mod history;
#[cfg(feature = "histories")]
pub mod leadership;
#[cfg(feature = "histories")]
pub mod leases;
pub mod network;
mod open_files;
pub mod ports;
pub mod processes;
pub mod programs;
pub mod proxy;
pub mod replay;
pub mod rng;
pub mod sandbox;
#[cfg(feature = "histories")]
pub mod servers;
pub mod skip;
pub mod small_disk;
#[cfg(feature = "histories")]
pub mod stalls;
#[cfg(feature = "suite")]
pub mod suite;
pub mod tools;
#[cfg(feature = "histories")]
pub mod trial;
pub mod volume;
pub mod wait;
pub mod wall_clock;
pub mod zookeeper;

use std::path::Path;

#[cfg(feature = "certificates")]
pub use rcgen;

/// The top folder of the repository.
pub fn root() -> &'static Path {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this crate is in tests/support")
}
