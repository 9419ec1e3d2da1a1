//! The stages of a node, in the order in which an entry passes them, then the stages beside the
//! entry's path, and the shared modules. The stages carry out the decisions of the core
//! (`src/raft`), and decide nothing about terms, votes or commits themselves.
//!
//! No stage imports another: the stages meet in the rings (`rings`), in the published state
//! (`shared`), and in the handoffs for slow work (`handoff`). Each stage builds itself from the
//! `context` of its group. `tests/it/imports.rs` has the order of these layers.

pub(crate) mod consensus;

pub(crate) mod append;
pub(crate) mod network;
pub(crate) mod peer_levels;

pub(crate) mod apply;
pub(crate) mod reply;

pub(crate) mod background;
pub(crate) mod transfer;

pub(crate) mod context;
pub(crate) mod gap;
pub(crate) mod handoff;
pub(crate) mod life_cycle;
pub(crate) mod members;
pub(crate) mod rings;
pub(crate) mod shared;
pub(crate) mod space;
pub(crate) mod wakers;
pub(crate) mod writers;
