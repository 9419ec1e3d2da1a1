//! The servers of the cluster, for operators: the routes below `/nacos/v1/core/cluster`.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;

use super::naming::operator::{Server, describe_servers, list_servers};
use crate::app::App;
use crate::error::{Code, Refusal};
use crate::http::envelope::Style;
use crate::http::parameters::Parameters;
use crate::http::responses::RestResult;

/// The states that a server can have in Nacos.
const STATES: [&str; 5] = ["STARTING", "UP", "SUSPICIOUS", "DOWN", "ISOLATION"];

pub(super) fn routes() -> Router<Arc<App>> {
    Router::new()
        .route("/core/cluster/nodes", get(nodes))
        .route("/core/cluster/simple/nodes", get(addresses))
        .route("/core/cluster/self", get(own_node))
        .route("/core/cluster/health", get(own_state))
}

/// Lists the servers whose address begins with `keyword`, and that are in `state`.
async fn nodes(State(app): State<Arc<App>>, parameters: Parameters) -> Result<Response, Refusal> {
    let prefix = parameters.given("keyword").unwrap_or_default();
    let state = parameters.given("state").map(|state| {
        let known = STATES
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(&state));
        known.ok_or_else(|| {
            Refusal::illegal(format!("Illegal state: {state}")).with_code(Code::BadState)
        })
    });
    let state = state.transpose()?;
    let mut servers = list_servers(&app, false).await;
    servers.retain(|it| {
        it.address.starts_with(&*prefix) && state.is_none_or(|state| state == it.state)
    });
    parameters.style.result(&RestResult::success(servers))
}

/// Lists the addresses of the servers that are up.
async fn addresses(State(app): State<Arc<App>>) -> Result<Response, Refusal> {
    let servers = list_servers(&app, true).await;
    let addresses: Vec<_> = servers.into_iter().map(|it| it.address).collect();
    app.json(&RestResult::success(addresses))
}

async fn own_node(State(app): State<Arc<App>>, style: Style) -> Result<Response, Refusal> {
    style.result(&RestResult::success(own(&app)?))
}

async fn own_state(State(app): State<Arc<App>>, style: Style) -> Result<Response, Refusal> {
    style.result(&RestResult::success(own(&app)?.state))
}

fn own(app: &Arc<App>) -> Result<Server, Refusal> {
    let id = app.node.status().id.0;
    let servers = describe_servers(app, Vec::new(), false);
    servers
        .into_iter()
        .find(|it| it.id == id)
        .ok_or_else(Refusal::down)
}
