//! The life cycle of a group: which nodes found it, which wait to join, and how its members follow
//! the operators' lists.
//!
//! The rules are functions of what the nodes say about themselves (`wire/member_status.rs`):
//!
//! | file | rule | carried out by |
//! |---|---|---|
//! | `src/life_cycle.rs` | whose votes count, and when a node stops itself | `network/admission/peers.rs`, `network/admission/verdicts.rs`, `consensus/seats.rs` |
//! | `desired.rs` | when this node's list asks for a change | `consensus/member_list.rs` |
//! | `reconcile.rs` | which change the leader makes, for lists and for lost directories | `consensus/member_list.rs` |
//! | `dialed.rs` | which addresses the node dials | `network/admission/statuses.rs` |
//!
//! `published.rs` has the life-cycle state that the stages share.

pub(crate) mod desired;
pub(crate) mod dialed;
pub(crate) mod published;
pub(crate) mod reconcile;
