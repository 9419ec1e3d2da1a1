//! Checks and highlights the content in the editor. The server does both, so that the page needs no library of its own.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::check::{Problem, check};
use super::highlight::{Span, highlight};
use crate::app::App;
use crate::error::Refusal;
use crate::http::parameters::Parameters;
use crate::store::config::content::Kind;

/// The longest content that is checked.
const MAX_CHECKED: usize = 1 << 20;
/// The longest one that is highlighted, too.
const MAX_HIGHLIGHTED: usize = 128 << 10;

/// One content at a time: editors must not take the processors from clients.
static TURN: Semaphore = Semaphore::const_new(1);

#[derive(Serialize)]
struct Syntax {
    problem: Option<Problem>,
    /// Empty if it is too long.
    lines: Vec<Vec<Span>>,
}

pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let kind = Kind::new(parameters.first("type"));
    if parameters.required("content")?.len() > MAX_CHECKED {
        let text = format!("a content of more than {MAX_CHECKED} bytes is not checked");
        return Err(Refusal::illegal(text));
    }
    let turn = TURN.acquire().await.map_err(Refusal::internal)?;
    let syntax = spawn_blocking(move || {
        let _turn = turn;
        let content = parameters.first("content").unwrap_or_default();
        Syntax {
            problem: check(kind, content),
            lines: match content.len() <= MAX_HIGHLIGHTED {
                true => highlight(kind, content),
                false => Vec::new(),
            },
        }
    });
    app.json(&syntax.await.map_err(Refusal::internal)?)
}
