//! The web page for operators, at the context path. Its files are part of the binary. It uses the requests of Nacos's clients, and one of
//! its own for the state of the servers (`cluster.rs`).

mod cluster;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::app::App;

/// The page loads nothing from elsewhere, runs no script but its own, and is shown in no other page.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! files {
    ($($name:literal: $kind:expr,)*) => {
        &[$(($name, $kind, include_str!($name))),*]
    };
}

/// Names, types and contents.
const FILES: &[(&str, &str, &str)] = files! {
    "index.html": HTML,
    "style.css": "text/css; charset=utf-8",
    "icon.svg": "image/svg+xml",
    "api.js": SCRIPT,
    "app.js": SCRIPT,
    "changes.js": SCRIPT,
    "cluster.js": SCRIPT,
    "configurations.js": SCRIPT,
    "diff.js": SCRIPT,
    "dom.js": SCRIPT,
    "editor.js": SCRIPT,
    "history.js": SCRIPT,
    "login.js": SCRIPT,
    "namespaces.js": SCRIPT,
    "parts.js": SCRIPT,
    "services.js": SCRIPT,
    "users.js": SCRIPT,
};

/// The page and its files below the context path.
pub(crate) fn pages(context_path: &str) -> Router<Arc<App>> {
    let pages = Router::new()
        .route(
            &format!("{context_path}/"),
            get(|| async { file("index.html") }),
        )
        .route(
            &format!("{context_path}/index.html"),
            get(|| async { file("index.html") }),
        )
        .route(
            &format!("{context_path}/console/{{name}}"),
            get(|Path(name): Path<String>| async move { file(&name) }),
        );
    match context_path {
        "" => pages,
        path => pages.route(path, get(add_slash)),
    }
}

/// Its own requests, below `/v1`.
pub(crate) fn routes() -> Router<Arc<App>> {
    Router::new().route("/console/cluster", get(cluster::read))
}

/// The page names its files relative to its directory. So does this answer: a proxy may use another path.
async fn add_slash(State(app): State<Arc<App>>) -> Response {
    let directory = app.options.context_path.rsplit('/').next();
    let location = format!("{}/", directory.unwrap_or_default());
    (
        StatusCode::TEMPORARY_REDIRECT,
        [(header::LOCATION, location)],
    )
        .into_response()
}

fn file(name: &str) -> Response {
    let Some((_, kind, text)) = FILES.iter().find(|(is, _, _)| *is == name) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    let headers = [
        (header::CONTENT_TYPE, *kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::REFERRER_POLICY, "no-referrer"),
        // After an update, the browser must not mix old files with new ones.
        (header::CACHE_CONTROL, "no-cache"),
    ];
    (headers, *text).into_response()
}
