//! The four stages of a node, in the order in which an entry passes them. The stages carry out the
//! decisions of the core (`src/raft`), and decide nothing about terms, votes or commits themselves.
//!
//! | | stage | task |
//! |---|---|---|
//! | 1 | `consensus` | makes batches of the proposals, and feeds the core |
//! | 2 | `append` | writes and flushes the batches |
//! | 3 | `network` | sends the entries, and receives the acknowledgements |
//! | 4 | `apply` | passes the committed entries to the state machine |
//!
//! `side` has the stages beside an entry's path. No stage imports another: the stages meet in
//! `links`. `tests/it/imports.rs` has the order of these layers.

pub(crate) mod append;
pub(crate) mod apply;
pub(crate) mod consensus;
pub(crate) mod network;

pub(crate) mod links;
pub(crate) mod side;
