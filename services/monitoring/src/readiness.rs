//! The readiness check: whether a node can serve clients.

use std::time::Duration;

use ringraft::Node;
use ringraft::status::{Status, Unfit};

/// How long a node may take to show that it has caught up. Probes usually wait for a second or
/// longer.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(800);

/// Whether the node is [healthy](Node::fitness), and is not [recovering](Status::why_recovering):
/// an orchestrator stops the next node once this one is ready. Blocks for less than a second.
///
/// It first waits for a round like that of a linearizable read, which gives an idle node work to be
/// judged by. A healthy node that is too far away or too busy to finish the round in time is ready.
///
/// # Errors
/// The reason why the node is not ready.
pub fn readiness(node: &Node) -> Result<(), String> {
    let status = node.status();
    if let Some(reason) = obstacle(&status) {
        return Err(reason);
    }
    let node = node.with_timeout(CATCH_UP_TIMEOUT);
    let caught_up = node.until_caught_up().and_then(|pending| pending.wait());
    readiness_after_round(&node, caught_up.is_ok())
}

/// Like [`readiness`], for a caller that has waited for [`Node::until_caught_up`] itself, with or
/// without success. Does not block.
///
/// # Errors
/// The reason why the node is not ready.
pub fn readiness_after_round(node: &Node, has_caught_up: bool) -> Result<(), String> {
    // Only the log tells a node with a new directory that it does not vote yet.
    let status = node.status();
    if let Some(reason) = obstacle(&status).or_else(|| status.why_recovering().map(Into::into)) {
        return Err(reason);
    }
    match status.unfit {
        // The round is more recent than the node's last sample.
        Some(Unfit::NoLeader | Unfit::CatchingUp) if has_caught_up => Ok(()),
        Some(unhealthy) => Err(format!(
            "{unhealthy} (applied up to entry {})",
            status.applied
        )),
        None if status.resting && !has_caught_up => {
            Err("consensus stalled: a read did not wake the quiescent group".into())
        }
        None => Ok(()),
    }
}

/// Returns the reason, if any, why the node cannot serve, whatever it has applied.
fn obstacle(status: &Status) -> Option<String> {
    if let Some(fault) = &status.error {
        return Some(format!("stopped by a fault: {fault}"));
    }
    let leaderless = || {
        let usual = "a majority of the members has to run and be connected";
        // A copy or an old machine has a list that the others must not take.
        let refusal = status.refusals.iter().find(|it| it.by_peer);
        let refusal = refusal.map(|it| it.reason.as_str());
        let why = refusal.or(status.list_problem.as_deref()).unwrap_or(usual);
        format!("no leader known: {why}")
    };
    let not_member = status.why_not_member();
    not_member.or_else(|| status.leader.is_none().then(leaderless))
}
