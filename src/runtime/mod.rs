//! Runs groups on threads.
//!
//! Per process: the listener and the connections, the threads, the logs' shared resources, and the
//! shutdown (`build`, `listen`, `connections`, `flushes`, `threads`, `worker`, `driver`,
//! `lifetime`). Per group: its log, stages and rings (`group`). In between, each thread has its
//! part of every group (`agents`, `scheduler`, `inboxes`). `resources` computes the descriptors and
//! the memory for all that.

pub(crate) mod agents;
pub(crate) mod build;
pub(crate) mod connections;
mod disk_waits;
pub(crate) mod driver;
pub(crate) mod flushes;
pub(crate) mod group;
pub(crate) mod inboxes;
pub(crate) mod layout;
pub(crate) mod lifetime;
pub(crate) mod listen;
mod loan;
mod long_turns;
mod peer_addresses;
pub(crate) mod resources;
mod round;
pub(crate) mod scheduler;
pub(crate) mod threads;
mod watchdog;
pub(crate) mod worker;
