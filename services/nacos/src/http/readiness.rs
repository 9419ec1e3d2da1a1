//! Holds or refuses requests while the server is not serving (`app/readiness.rs`).

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use tokio::time::timeout;

use super::path::VERSIONS;
use crate::app::App;
use crate::error::Refusal;
use crate::options::REQUEST_TIMEOUT;

/// Requests about the server itself. They do not need the state.
fn is_about_server(path: &str) -> bool {
    matches!(
        path,
        "/v1/console/cluster"
            | "/v1/console/health/liveness"
            | "/v1/console/health/readiness"
            | "/v1/console/server/state"
            | "/v1/core/cluster/health"
            | "/v1/core/cluster/nodes"
            | "/v1/core/cluster/self"
            | "/v1/cs/health"
            | "/v1/ns/health/server"
            | "/v1/ns/operator/metrics"
            | "/v1/ns/operator/servers"
            | "/v1/ns/raft/leader"
            | "/v1/ns/raft/peer"
            | "/v1/ns/raft/state"
            | "/v2/console/health/liveness"
            | "/v2/console/health/readiness"
            | "/v2/core/cluster/node/list"
            | "/v2/core/cluster/node/self"
            | "/v2/core/cluster/node/self/health"
            | "/v2/ns/operator/metrics"
            | "/v3/admin/core/cluster/node/list"
            | "/v3/admin/core/cluster/node/self"
            | "/v3/admin/core/state"
            | "/v3/admin/core/state/liveness"
            | "/v3/admin/core/state/readiness"
            | "/v3/admin/ns/ops/metrics"
            | "/v3/console/health/liveness"
            | "/v3/console/health/readiness"
    )
}

/// For a request to a server that is not serving: the answer, unless the request may go on. A
/// member lets it wait until it has caught up, as long as a change waits for a leader.
pub(crate) async fn refusal(app: &App, path: &str) -> Option<Response> {
    let path = path.strip_prefix(&app.options.context_path)?;
    let is_of_interface = VERSIONS.iter().any(|version| path.starts_with(version));
    if !(is_of_interface || path.starts_with("/prometheus")) || is_about_server(path) {
        return None;
    }
    let has_caught_up = app.readiness.has_caught_up.notified();
    if app.node.is_member() && !app.is_serving() && !app.is_superseded() {
        drop(timeout(REQUEST_TIMEOUT, has_caught_up).await);
    }
    if app.is_serving() {
        return None;
    }
    let refusal = match app.as_member() {
        Err(refusal) => refusal,
        Ok(()) if app.is_superseded() => Refusal::down(),
        Ok(()) => return Some(Refusal::starting().into_response()),
    };
    // So that the client turns to another server.
    let close = [(header::CONNECTION, HeaderValue::from_static("close"))];
    Some((close, refusal).into_response())
}
