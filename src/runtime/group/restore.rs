//! The state with which the state machine starts: its own disk, the newest snapshot, or nothing. The log continues from there.
//!
//! A state machine with a disk of its own may be ahead of the log after a power failure: it applies entries that are committed and
//! written, while this node's flush may still be running. Other nodes have committed the missing entries, and this one never
//! acknowledged them. So a node with peers starts, votes by its own log, and gets the entries from its leader; it writes those that
//! the state contains, and does not apply them again. Until an entry after them is applied, term and time of the state's last entry
//! are unknown, and no snapshot is captured (`flow/apply/snapshots.rs`).
//!
//! An index means nothing without its history: [`foreign_evidence`] refuses a state that has not come from this log. The apply stage
//! makes the comparison that has to wait for the entry (`flow/apply/history.rs`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use storage::{Dir, Log, Membership, Recovered, SnapshotMeta};

use crate::config::Config;
use crate::error::{StartError, StateMachineError, StateMachineFailure};
use crate::flow::apply::history::stamp_in;
use crate::flow::apply::settings;
use crate::flow::background::restore::{open, restore};
use crate::state_machine::{EntryStamp, StateMachine, format_of};
use crate::types::Index;
use crate::util::panic::text;

/// Brings the machine to a state from which the log continues. Returns what the state contains.
pub(crate) fn restore_state<D: Dir>(
    machine: &mut dyn StateMachine,
    log: &Log<D>,
    recovered: &Recovered,
    config: &Config,
) -> Result<SnapshotMeta, StartError> {
    settings::check_length(machine)?;
    let failed = |failure| StartError::StateMachine(StateMachineError::new("open", 0, failure));
    let opened = || machine.open().map(|own| (own, machine.opened_entry()));
    let (own, stamp) = match catch_unwind(AssertUnwindSafe(opened)) {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return Err(failed(StateMachineFailure::Error(Arc::new(error)))),
        Err(panic) => return Err(failed(StateMachineFailure::Panic(text(&*panic).into()))),
    };
    let (first, last) = (recovered.first_index, recovered.last_index);
    let in_force = recovered.memberships().last();
    let is_alone = in_force.is_some_and(|one| one.is_only_voter(config.host.id.0.into()));
    let reaches_log = own + 1 >= first;
    match &recovered.snapshot {
        Some((id, _)) if own == 0 || !reaches_log => {
            let snapshot = open(&log.snapshots(), id.index)?;
            Ok(restore(snapshot, machine, |from| from)?)
        }
        _ if !reaches_log => Err(StartError::StateBehindLog {
            applied: own,
            first,
            has_peers: !is_alone,
        }),
        // Without peers, a node applies only what its own log has made durable.
        _ if own > last && is_alone => Err(StartError::StateAheadOfLog { applied: own, last }),
        _ => {
            if let Some(evidence) = foreign_evidence((own, stamp), log, recovered, config) {
                return Err(StartError::ForeignState {
                    applied: own,
                    evidence,
                });
            }
            if own > last {
                tracing::warn!(
                    node = config.host.id.0,
                    group = config.group.id,
                    applied = own,
                    last,
                    "state machine ahead of the log, which had not flushed the entries in between: fetching them from the peers"
                );
            }
            let in_log = stamp_in(&log.reader(), own);
            let time_us = in_log.map_or(recovered.last_time_us, |stamp| stamp.time_us);
            Ok(SnapshotMeta {
                index: own,
                term: term_of(recovered, own),
                time_us,
                membership: membership_of(recovered, own),
                machine: format_of(machine),
            })
        }
    }
}

/// What shows that a state whose last entry is `own` has not come from this log, if anything does.
fn foreign_evidence<D: Dir>(
    (own, stamp): (Index, Option<EntryStamp>),
    log: &Log<D>,
    recovered: &Recovered,
    config: &Config,
) -> Option<&'static str> {
    if own == 0 {
        return None;
    }
    // Before a node applies anything, it has durably recorded a peer, or voted for itself.
    let has_run = log.known_peers().has_history() || recovered.vote.voted_for.is_some();
    // The operator has said that this member has lost its log, so the state is the one that it had.
    let rejoins = config.group.rejoin_with_empty_dir
        && recovered
            .data_loss
            .as_ref()
            .is_some_and(|loss| loss.replaces);
    if !has_run && !rejoins {
        return Some(
            "the data directory is new, or was restored from a backup, and nothing has been applied from it",
        );
    }
    // The entry of a reset is applied only with a later one.
    let in_force = recovered.memberships().last();
    if in_force.is_some_and(|one| one.forced && one.index == own && own == recovered.last_index) {
        return Some("the members were reset when the log ended before that entry");
    }
    let snapshot = recovered
        .snapshot
        .as_ref()
        .filter(|(id, _)| id.index == own);
    let in_snapshot = snapshot.map(|(_, meta)| EntryStamp {
        term: meta.term,
        time_us: meta.time_us,
    });
    let known = stamp_in(&log.reader(), own).or(in_snapshot)?;
    (stamp? != known).then_some("the log has another entry with that index")
}

/// The membership as of an entry.
fn membership_of(recovered: &Recovered, index: Index) -> Membership {
    let before = recovered.memberships().take_while(|one| one.index <= index);
    before.last().cloned().unwrap_or_default()
}

/// The term of an entry; 0 if the log does not hold it.
fn term_of(recovered: &Recovered, index: Index) -> u64 {
    if index > recovered.last_index {
        return 0;
    }
    let runs = &recovered.term_runs;
    match runs.partition_point(|run| run.1 <= index) {
        0 => recovered.prev_term,
        behind => runs[behind - 1].0,
    }
}
