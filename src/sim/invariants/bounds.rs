//! Checks the order of a node's watermarks, and the limits of its memory.

use crate::config::Config;
use crate::flow::network::backlog::max_waiting_bytes;
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::node::Process;
use crate::sim::node::task::Task;
use crate::types::NodeId;

/// Checks the watermarks that a poll of `task` may have moved. `was_full`: the disk has been full
/// while this process ran.
pub(crate) fn positions(
    node: NodeId,
    process: &mut Process,
    task: Task,
    was_full: bool,
) -> CheckResult {
    let watermarks = &process.shared.watermarks;
    let log = process.stages.append.log();
    let committed = watermarks.committed.get();
    let applied = watermarks.applied.get();
    let fail = |what: String| violation("watermarks in order", format!("node {node}: {what}"));
    if committed < process.committed {
        fail(format!(
            "committed goes from {} back to {committed}",
            process.committed
        ))?;
    }
    if applied < process.applied {
        fail(format!(
            "applied goes from {} back to {applied}",
            process.applied
        ))?;
    }
    if applied > committed {
        fail(format!("applied {applied} is above committed {committed}"))?;
    }
    // Exempt: a snapshot is being installed into the log or the state machine.
    let restore = watermarks.restore.get();
    if task == Task::Apply && applied > log.last() && applied > restore {
        fail(format!("applied {applied} is above written {}", log.last()))?;
    }
    if log.durable() > log.last() {
        fail(format!(
            "durable {} is above written {}",
            log.durable(),
            log.last()
        ))?;
    }
    if log.first() > applied + 1 && log.first() > restore + 1 {
        fail(format!(
            "the log begins at {}, but applied is {applied}",
            log.first()
        ))?;
    }
    let compact = watermarks.compact.get();
    if compact != process.compact {
        process.compact = compact;
        check_compaction(compact, process, was_full).or_else(fail)?;
    }
    (process.committed, process.applied) = (committed, applied);
    Ok(())
}

/// The log may only be compacted up to the older of two snapshots, so that either can be the start
/// of a recovery. If a record of the log was corrupt, or the disk full, the newest snapshot
/// suffices.
fn check_compaction(compact: u64, process: &Process, was_full: bool) -> Result<(), String> {
    let snapshots = process.stages.append.log().snapshots().list();
    let repairs = process.shared.report.repairs();
    let had_rot = repairs.repaired < repairs.found;
    let allowed = match &*snapshots {
        [.., newest] if had_rot || was_full => newest.index,
        [.., older, _] => older.index,
        _ => 0,
    };
    if compact <= allowed {
        return Ok(());
    }
    Err(format!(
        "the log is compacted up to {compact}, but the snapshots allow {allowed}: {snapshots:?}"
    ))
}

/// Checks that everything queued in the node is within its limits.
pub(crate) fn memory(node: NodeId, process: &Process, limits: &Config) -> CheckResult {
    let fail = |what: &str, found: usize, most: usize| {
        violation(
            "bounded memory",
            format!("node {node}: {found} {what}, the limit is {most}"),
        )
    };
    let pending = process.shared.requests.table.taken_of_capacity();
    if pending > limits.group.max_pending {
        fail("pending requests", pending, limits.group.max_pending)?;
    }
    let large = process.shared.requests.large_commands.waiting();
    if large > limits.group.max_queued_bytes {
        fail(
            "bytes of long commands",
            large,
            limits.group.max_queued_bytes,
        )?;
    }
    let waiting = process.stages.consensus.waiting();
    if waiting.reads > limits.group.max_pending {
        fail("waiting reads", waiting.reads, limits.group.max_pending)?;
    }
    let at_index = process.stages.apply.waiting_reads();
    if at_index > limits.group.max_pending {
        fail(
            "reads waiting for an index",
            at_index,
            limits.group.max_pending,
        )?;
    }
    // One message may exceed the limit.
    let frame = limits
        .group
        .max_append_bytes
        .max(limits.group.max_entry_bytes + 64)
        .max(forwarded_batch(limits));
    let (received, most) = (
        process.stages.network.waiting_bytes(),
        max_waiting_bytes(&limits.group) + frame,
    );
    if received > most {
        fail("bytes of received messages", received, most)?;
    }
    // The clock causes at most one write per election timeout, and none while the disk is stalled.
    if waiting.queued_writes > 16 {
        fail(
            "writes queued behind a full ring",
            waiting.queued_writes,
            16,
        )?;
    }
    // One batch may exceed the limit, which is checked before the batch is taken.
    let most = limits.group.max_uncommitted_bytes
        + limits
            .group
            .max_batch_bytes
            .max(limits.group.max_entry_bytes + 64)
        + forwarded_batch(limits);
    if waiting.uncommitted_bytes > most as u64 {
        fail(
            "uncommitted bytes",
            waiting.uncommitted_bytes as usize,
            most,
        )?;
    }
    Ok(())
}

/// The largest forwarded batch. The forwarding node builds it, and each entry grows by a header.
fn forwarded_batch(limits: &Config) -> usize {
    8 * limits
        .group
        .max_batch_bytes
        .max(limits.group.max_entry_bytes)
}
