//! The limits that apply to all routes before a handler runs: the length and the memory of
//! parameters, and which requests are slow.

use std::collections::BTreeMap;

use axum::http::Method;

use super::path::VERSIONS;
use crate::app::cost::tree_bytes;
use crate::error::Refusal;

/// The longest parameter without a limit of its own.
const MAX_VALUE: usize = 64 << 10;
/// The longest name of a sender. An import stores it with each configuration.
pub(super) const MAX_SENDER: usize = 512;
/// The trees of shorter parameters are not charged.
const SHORT_VALUE: usize = 1 << 10;

/// The longest value of a parameter. `None`: it is a text whose handlers limit it, and charge what
/// they make of it.
fn max_bytes(name: &str) -> Option<usize> {
    match name {
        "content" | "Listening-Configs" | "schema" => None,
        "instances" | "ids" | "keys" => Some(4 << 20),
        "src_user" | "srcUser" => Some(MAX_SENDER),
        _ => Some(MAX_VALUE),
    }
}

/// Returns the memory that handlers may take to parse these parameters.
///
/// # Errors
/// A parameter is too long. Its repetitions count together, because handlers join them.
pub(super) fn check(values: &[(String, String)]) -> Result<usize, Refusal> {
    let limited = values
        .iter()
        .filter_map(|(name, value)| Some((name, value, max_bytes(name)?)));
    if limited
        .clone()
        .map(|(_, value, _)| value.len())
        .sum::<usize>()
        <= MAX_SENDER
    {
        return Ok(0);
    }
    let (mut lengths, mut bytes) = (BTreeMap::new(), 0_usize);
    for (name, value, max) in limited {
        let length = lengths.entry(name).or_insert(0);
        *length += value.len();
        if *length > max {
            return Err(Refusal::illegal(format!(
                "Param '{name:.100}' is illegal, the param length should not exceed {max}."
            )));
        }
        if *length > SHORT_VALUE {
            // A tree, and a copy of it.
            bytes = bytes.saturating_add(tree_bytes(value.as_bytes()).saturating_mul(2));
        }
    }
    Ok(bytes)
}

/// Whether a request may go through much of the state, however short it is. That holds for every
/// read but the probes, the console's files, the lists of servers, and the reads of clients, whose
/// handlers decide by themselves.
pub(super) fn is_slow(method: &Method, path: &str) -> bool {
    const QUICK_READS: &[&str] = &[
        "/cs/configs",
        "/cs/config",
        "/ns/instance/list",
        "/ns/instance",
        "/ns/service/list",
        "/liveness",
        "/readiness",
        "/health",
        "/health/server",
        "/metrics",
        "/state",
        "/raft/leader",
        "/raft/peer",
        // The lists of servers share a lock (`app/liveness.rs`), so none may wait for a turn.
        "/servers",
        "/nodes",
        "/node/list",
        "/self",
    ];
    /// The lists for operators whose paths end like those for clients.
    const SLOW_READS: &[&str] = &["/admin/ns/instance/list", "/admin/ns/service/list"];
    /// The routes that take any method, or change many instances.
    const SLOW_OTHERS: &[&str] = &["/statuses", "/names", "/instances", "/batch"];
    let is_among = |ends: &[&str]| ends.iter().any(|end| path.ends_with(end));
    if !matches!(*method, Method::GET | Method::HEAD) {
        is_among(SLOW_OTHERS)
    } else if path.contains("/prometheus") {
        // The path of targets may end with any name.
        !path.ends_with("/actuator/prometheus")
    } else if is_among(QUICK_READS) {
        is_among(SLOW_READS)
    } else {
        VERSIONS.iter().any(|version| path.contains(version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_take_turns_and_monitors_do_not() {
        for (path, expected) in [
            ("/nacos/v3/admin/ns/service/list", true),
            ("/nacos/v3/admin/ns/instance/list", true),
            ("/nacos/v1/cs/history/configs", true),
            ("/nacos/prometheus", true),
            ("/nacos/prometheus/namespaceId/metrics", true),
            ("/nacos/v3/client/ns/instance/list", false),
            ("/nacos/v1/ns/operator/servers", false),
            ("/nacos/v1/ns/raft/leader", false),
            ("/nacos/v2/core/cluster/node/list", false),
            ("/nacos/actuator/prometheus", false),
            ("/nacos/", false),
        ] {
            assert_eq!(is_slow(&Method::GET, path), expected, "{path}");
        }
    }
}
