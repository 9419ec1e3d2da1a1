//! The invariants. Each is checked right after a poll that could violate it.
//!
//! | file | invariant |
//! |---|---|
//! | `logs` | log matching; committed entries are never truncated; recovery keeps durable entries and invents none |
//! | `leadership` | election safety; leader completeness; commits need a quorum of durable logs and the leader's own term |
//! | `members` | members change one step at a time; quorums are those of the effective members |
//! | `promises` | no vote, acknowledgement or term is sent before it is durable |
//! | `raft` | the four files above together, as every simulator checks them |
//! | `bounds` | `purged <= older snapshot`, `purged <= applied <= committed`, `durable <= written`; rings and tables keep their limits |
//! | `events` | the events of a node tell whom it follows, and its committed members |
//! | `quiesce` | a quiescent group has no timer; no follower stays quiescent without its leader |
//! | `states` | the captured digests of an entry are equal; no later entry changes a capture |
//! | `standstill` | simulated time advances, so every run ends |
//! | `wakes` | a thread polls each group that has work; a fault ends only its group |
//!
//! The reference history (`machine::reference`) checks that state machines agree and that no
//! command is applied twice or after it was refused; `clients::sessions` checks what sessions
//! guarantee.

pub(crate) mod bounds;
pub(crate) mod events;
pub(crate) mod leadership;
pub(crate) mod logs;
pub(crate) mod members;
pub(crate) mod promises;
pub(crate) mod quiesce;
pub(crate) mod raft;
pub(crate) mod seen;
pub(crate) mod standstill;
pub(crate) mod states;
pub(crate) mod wakes;

use std::fmt;

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) check: &'static str,
    pub(crate) facts: String,
}

/// The result of a check.
pub(crate) type CheckResult = Result<(), Violation>;

pub(crate) fn violation(check: &'static str, facts: impl fmt::Display) -> CheckResult {
    Err(Violation {
        check,
        facts: facts.to_string(),
    })
}
