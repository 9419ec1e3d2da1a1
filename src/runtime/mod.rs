//! Runs groups on threads.
//!
//! Per process: the listener and the connections, the threads, the logs' shared resources, and the
//! shutdown (`build`, `listen`, `connections`, `flushes`, `threads`, `worker`, `driver`,
//! `lifetime`). Per group: its log, stages and rings (`group`). In between, each thread has its
//! part of every group (`agents`, `scheduler`, `inboxes`), and passes the steps that block to other
//! threads (`loan`, `offload`). `resources` computes the descriptors and the memory of a node.

pub(crate) mod agents;
pub(crate) mod build;
pub(crate) mod connections;
pub(crate) mod driver;
pub(crate) mod flushes;
pub(crate) mod group;
pub(crate) mod inboxes;
pub(crate) mod layout;
pub(crate) mod lifetime;
pub(crate) mod listen;
pub(crate) mod loan;
pub(crate) mod offload;
mod pass;
mod peer_addresses;
pub(crate) mod resources;
pub(crate) mod scheduler;
pub(crate) mod threads;
mod watchdog;
pub(crate) mod worker;
