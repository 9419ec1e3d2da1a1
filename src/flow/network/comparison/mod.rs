//! Detects divergence. `digests.rs` exchanges digests of the state with the peers, and `states.rs`
//! decides whose state is wrong. `outputs.rs` compares the outputs. `term_check.rs` compares the
//! log with that of each new leader.

pub(super) mod digests;
mod outputs;
mod states;
pub(super) mod term_check;
