//! The readiness check: whether a node can serve clients.

use std::time::Duration;

use ringraft::{Node, Status};

/// How long a node may take to show that it has caught up. Probes usually wait for a second or longer.
const LIMIT: Duration = Duration::from_millis(800);

/// Whether the node has a leader, has applied everything that was acknowledged anywhere before this call, and is not
/// [recovering](Status::why_recovering): an orchestrator stops the next node once this one is ready. Costs the cluster a round, like
/// a linearizable read. Blocks for less than a second.
///
/// # Errors
/// The reason why the node is not ready.
pub fn readiness(node: &Node) -> Result<(), String> {
    let status = node.status();
    if let Some(reason) = obstacle(&status) {
        return Err(reason);
    }
    let node = node.with_timeout(LIMIT);
    let caught_up = node.until_caught_up().and_then(|pending| pending.wait());
    // Only the log tells a node with a new directory that it does not vote yet.
    let status = node.status();
    match (caught_up, status.why_recovering()) {
        (Ok(_), None) => Ok(()),
        (Ok(_), Some(reason)) => Err(reason.into()),
        (Err(error), _) => Err(format!(
            "not caught up, applied up to entry {}: {error}",
            status.applied
        )),
    }
}

/// Returns the reason, if any, why the node cannot serve, whatever it has applied.
fn obstacle(status: &Status) -> Option<String> {
    if let Some(fault) = &status.error {
        return Some(format!("stopped by a fault: {fault}"));
    }
    let leaderless = || {
        let usual = "a majority of the members has to run and be connected";
        let why = status.list_problem.as_deref().unwrap_or(usual);
        format!("no leader known: {why}")
    };
    let not_member = status.why_not_member();
    not_member.or_else(|| status.leader.is_none().then(leaderless))
}
