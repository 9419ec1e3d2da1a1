//! Holds or refuses requests while the server is not serving (`app/readiness.rs`).

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use tokio::time::timeout;

use crate::app::App;
use crate::error::Refusal;
use crate::options::LIMIT;

/// Requests about the server itself. They do not need the state.
fn is_about_server(path: &str) -> bool {
    matches!(
        path,
        "/console/cluster"
            | "/console/health/liveness"
            | "/console/health/readiness"
            | "/console/server/state"
            | "/core/cluster/nodes"
            | "/ns/health/server"
            | "/ns/operator/metrics"
            | "/ns/operator/servers"
            | "/ns/raft/leader"
            | "/ns/raft/peer"
            | "/ns/raft/state"
    )
}

/// For a request to a server that is not serving: the answer, unless the request may go on. A member lets it wait until it has caught up,
/// as long as a change waits for a leader.
pub(crate) async fn refusal(app: &App, path: &str) -> Option<Response> {
    let path = path.strip_prefix(&app.options.context_path)?;
    if path != "/prometheus" && is_about_server(path.strip_prefix("/v1")?) {
        return None;
    }
    let has_caught_up = app.readiness.has_caught_up.notified();
    if app.node.is_member() && !app.is_serving() {
        drop(timeout(LIMIT, has_caught_up).await);
    }
    if app.is_serving() {
        return None;
    }
    let Err(refusal) = app.as_member() else {
        return Some(Refusal::starting().into_response());
    };
    // So that the client turns to another server.
    let close = [(header::CONNECTION, HeaderValue::from_static("close"))];
    Some((close, refusal).into_response())
}
