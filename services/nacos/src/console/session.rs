//! Tells the console what its user may see and change, so that it offers nothing else.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use crate::app::App;
use crate::error::Refusal;
use crate::http::parameters::Parameters;
use crate::store::access::permission::{Action, Resource, covers_some};
use crate::store::config::key::normal_tenant;
use crate::store::naming::names::DEFAULT_NAMESPACE;
use crate::store::pattern::is_like;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Session<'a> {
    /// The namespaces in which the user may read something. `None` if no permissions limit the
    /// user.
    namespaces: Option<Vec<Permitted<'a>>>,
    /// Whether the user may change the configuration or the service that the request names.
    may_write: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Permitted<'a> {
    id: &'a str,
    name: &'a str,
    /// Whether the user may read some services there.
    lists_services: bool,
    /// Whether the user may change some configurations there.
    writes_configs: bool,
}

pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let Some(user) = parameters.limited_user() else {
        return app.json(&Session {
            namespaces: None,
            may_write: true,
        });
    };
    let resources = user.access.permitted(&user.name, Action::Read);
    let patterns = resources.filter_map(|resource| resource.split(':').next());
    let patterns: Vec<&str> = patterns.map(normal_tenant).collect();
    let created = app.shared.state().config.namespaces().clone();
    let listed = created.keys().map(|id| &**id).chain([""]);
    let mut ids: BTreeSet<&str> = listed
        .filter(|id| patterns.iter().any(|pattern| is_like(pattern, id)))
        .collect();
    // Clients may use a namespace that nobody has created.
    ids.extend(patterns.iter().filter(|pattern| !pattern.contains('*')));
    let may_some = |action, id, kind| {
        let mut patterns = user.access.permitted(&user.name, action);
        patterns.any(|pattern| covers_some(pattern, id, kind))
    };
    let permitted = ids.into_iter().map(|id| Permitted {
        id,
        name: match created.get(id) {
            Some(namespace) => &namespace.name,
            None if id.is_empty() => DEFAULT_NAMESPACE,
            None => id,
        },
        lists_services: may_some(Action::Read, id, "naming/"),
        writes_configs: may_some(Action::Write, id, "config/"),
    });
    app.json(&Session {
        namespaces: Some(permitted.collect()),
        may_write: (user.access).may(&user.name, Action::Write, &named(&parameters)),
    })
}

/// The configuration or the service that a request names, with the parameters of its own routes.
fn named(parameters: &Parameters) -> Resource {
    let text = |name| parameters.first(name).unwrap_or_default();
    match parameters.first("serviceName") {
        Some(name) => Resource::service(text("namespaceId"), text("groupName"), name),
        None => Resource::config(text("tenant"), text("group"), text("dataId")),
    }
}
