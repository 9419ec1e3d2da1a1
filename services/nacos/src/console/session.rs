//! Tells the console which namespaces its user may see, so that it opens one of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use crate::app::App;
use crate::error::Refusal;
use crate::http::parameters::Parameters;
use crate::store::access::permission::{Action, Resource};
use crate::store::config::key::normal_tenant;
use crate::store::pattern::is_like;

#[derive(Serialize)]
struct Session<'a> {
    /// The namespaces in which the user may read something. `None` if no permissions limit the
    /// user.
    namespaces: Option<Vec<Permitted<'a>>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Permitted<'a> {
    id: &'a str,
    lists_services: bool,
}

pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let Some(user) = parameters.limited_user() else {
        return app.json(&Session { namespaces: None });
    };
    let resources = user.access.permitted(&user.name, Action::Read);
    let patterns = resources.filter_map(|resource| resource.split(':').next());
    let patterns: Vec<&str> = patterns.map(normal_tenant).collect();
    let listed = app.shared.state().config.namespaces().clone();
    let listed = listed.keys().map(|id| &**id).chain([""]);
    let mut ids: BTreeSet<&str> = listed
        .filter(|id| patterns.iter().any(|pattern| is_like(pattern, id)))
        .collect();
    // Clients may use a namespace that nobody has created.
    ids.extend(patterns.iter().filter(|pattern| !pattern.contains('*')));
    let permitted = ids.into_iter().map(|id| Permitted {
        id,
        lists_services: (user.access).may(&user.name, Action::Read, &Resource::service(id, "", "")),
    });
    let namespaces = Some(permitted.collect());
    app.json(&Session { namespaces })
}
