//! The web page for operators, at the context path. Its files are part of the binary. It uses the
//! requests of Nacos's clients, and some of its own ([`routes`]).

mod check;
mod cluster;
mod connections;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod highlight;
mod session;
mod syntax;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};

use crate::app::App;

/// The page loads nothing from elsewhere, runs no script but its own, and is shown in no other
/// page.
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
    "audience.js": SCRIPT,
    "beta.js": SCRIPT,
    "changes.js": SCRIPT,
    "chinese.js": SCRIPT,
    "cluster.js": SCRIPT,
    "code.js": SCRIPT,
    "configurations.js": SCRIPT,
    "conflict.js": SCRIPT,
    "diff.js": SCRIPT,
    "dom.js": SCRIPT,
    "drafts.js": SCRIPT,
    "editor.js": SCRIPT,
    "history.js": SCRIPT,
    "identity.js": SCRIPT,
    "language.js": SCRIPT,
    "login.js": SCRIPT,
    "namespaces.js": SCRIPT,
    "parts.js": SCRIPT,
    "repeats.js": SCRIPT,
    "rights.js": SCRIPT,
    "selection.js": SCRIPT,
    "services.js": SCRIPT,
    "settings.js": SCRIPT,
    "transfer.js": SCRIPT,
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

/// Builds the console's own routes, below `/v1`.
pub(crate) fn routes() -> Router<Arc<App>> {
    Router::new()
        .route("/console/cluster", get(cluster::read))
        .route("/console/connections", get(connections::read))
        .route("/console/session", get(session::read))
        .route("/console/syntax", post(syntax::read))
}

/// The page names its files relative to its directory. So does this answer: a proxy may use another
/// path.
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The texts that a script translates, with `{0}`, `{1}` and so on for their values.
    fn texts(script: &str) -> impl Iterator<Item = String> {
        let starts = script.match_indices("t`").map(|(at, _)| at);
        let starts = starts.filter(|at| script[..*at].ends_with([' ', '(', '[', '{']));
        starts.map(|at| {
            let template = script[at + 2..].split('`').next().unwrap_or_default();
            let mut parts = template.split("${");
            let first = parts.next().unwrap_or_default().to_owned();
            parts.enumerate().fold(first, |text, (number, part)| {
                let (_, rest) = part.split_once('}').expect("a closing brace");
                format!("{text}{{{number}}}{rest}")
            })
        })
    }

    #[test]
    fn every_text_of_the_console_is_translated_with_all_its_values() {
        let entries = include_str!("chinese.js").lines();
        let entries = entries.take_while(|line| *line != "};");
        let entries = entries.filter_map(|line| line.strip_prefix("  \"")?.split_once("\": "));
        let mut translated = BTreeSet::new();
        for (english, chinese) in entries {
            let values = |text: &str| text.matches('{').count();
            assert_eq!(values(english), values(chinese), "{english}");
            assert!(translated.insert(english.to_owned()), "twice: {english}");
        }
        let used: BTreeSet<String> = FILES.iter().flat_map(|(.., it)| texts(it)).collect();
        let difference: Vec<_> = used.symmetric_difference(&translated).collect();
        assert!(used.len() > 100 && difference.is_empty(), "{difference:#?}");
    }
}
