//! The errors that Nacos answers.

use axum::Extension;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

/// The longest text of a refusal, which may quote the request.
const MAX_TEXT_CHARS: usize = 4 << 10;

/// An answer other than success.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) status: StatusCode,
    pub(crate) text: String,
    denied: Option<Denied>,
}

/// Marks the answer to a user without a permission, which `api/access/middleware.rs` gives Nacos's form.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Denied;

impl Refusal {
    pub(crate) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        let mut text: String = text.into();
        if text.len() > MAX_TEXT_CHARS {
            text = text.chars().take(MAX_TEXT_CHARS).collect();
        }
        Self {
            status,
            text,
            denied: None,
        }
    }

    /// The text without Nacos's frame around it.
    pub(crate) fn reason(&self) -> &str {
        let text = self.text.trim();
        let framed = text.strip_prefix("caused: ");
        framed.map_or(text, |text| text.trim_end_matches(';').trim_end())
    }

    /// Nacos's answer to a user without the permission.
    pub(crate) fn denied() -> Self {
        Self {
            denied: Some(Denied),
            ..Self::new(StatusCode::FORBIDDEN, "authorization failed!")
        }
    }

    /// Nacos's answer to a wrong parameter.
    pub(crate) fn illegal(text: impl AsRef<str>) -> Self {
        Self::new(
            StatusCode::BAD_REQUEST,
            format!("caused: {};", text.as_ref()),
        )
    }

    /// Nacos's answer to a request without a parameter that it needs.
    pub(crate) fn missing(name: &str) -> Self {
        Self::internal(format!("Required String parameter '{name}' is not present"))
    }

    /// Nacos's answer to what it did not expect.
    pub(crate) fn internal(error: impl ToString) -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("caused: {};", error.to_string()),
        )
    }

    /// Nacos's answer of a server that cannot work now.
    pub(crate) fn down() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "server is DOWN now, please try again later!",
        )
    }

    /// Nacos's answer of a server that was just started.
    pub(crate) fn starting() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "server is STARTING now, please try again later!",
        )
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.status, self.denied.map(Extension), self.text).into_response()
    }
}
