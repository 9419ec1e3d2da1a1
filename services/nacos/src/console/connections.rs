//! The gRPC connections of this server, a page at a time.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use crate::app::App;
use crate::app::connections::connection::Connection;
use crate::error::Refusal;
use crate::http::parameters::Parameters;

/// The most connections on a page.
const MAX_SHOWN: usize = 5_000;

#[derive(Serialize)]
struct Page<'a> {
    count: usize,
    connections: Vec<Shown<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown<'a> {
    address: String,
    app: &'a str,
    version: &'a str,
    module: &'a str,
    open_for_ms: u64,
    listeners: usize,
    subscriptions: usize,
    instances: usize,
}

impl<'a> Shown<'a> {
    fn new(connection: &'a Connection) -> Option<Self> {
        let setup = connection.setup()?;
        let (listeners, subscriptions) = connection.interests().counts();
        let instances = connection
            .wanted()
            .services
            .values()
            .map(|it| it.len())
            .sum();
        Some(Self {
            address: connection.peer.to_string(),
            app: setup.app_name(),
            version: &setup.version,
            module: setup.labels.get("module").map_or("", String::as_str),
            open_for_ms: connection.opened.elapsed().as_millis() as u64,
            listeners,
            subscriptions,
            instances,
        })
    }
}

/// The first `pageSize` of those that have the text `search` in their address, application or
/// version.
pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let size = parameters.number("pageSize")?.unwrap_or(100).min(MAX_SHOWN);
    let text = parameters.first("search").unwrap_or_default();
    let mut all = app.connections.all();
    all.retain(|connection| {
        connection.setup().is_some_and(|setup| {
            setup.app_name().contains(text)
                || setup.version.contains(text)
                || connection.peer.to_string().contains(text)
        })
    });
    all.sort_unstable_by_key(|connection| connection.number);
    let shown = all.iter().take(size).filter_map(|it| Shown::new(it));
    app.json(&Page {
        count: all.len(),
        connections: shown.collect(),
    })
}
