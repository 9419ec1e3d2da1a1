//! The JSON of answers. Nothing in it is `null`, and no failure has the `errorCode` 0: some clients cannot read either.

use std::fmt::Display;

use axum::http::StatusCode;
use serde::Serialize;
use serde_json::{Value, json};

use crate::app::connections::Full;
use crate::error::Refusal;
use crate::store::naming::names::Rejection;

/// The type of an answer after which clients repeat their request, or connect again.
pub(super) const ERROR_RESPONSE: &str = "ErrorResponse";
/// A message may quote the request.
const MAX_MESSAGE_CHARS: usize = 500;
/// Most answers are shorter. The memory of others grows.
const USUAL_BYTES: usize = 2 << 10;

/// A JSON object that is being written.
#[derive(Debug)]
pub(super) struct Object(Vec<u8>);

impl Object {
    fn begin(first_fields: &str) -> Self {
        let mut json = Vec::with_capacity(USUAL_BYTES);
        json.extend_from_slice(first_fields.as_bytes());
        Self(json)
    }

    pub(super) fn success() -> Self {
        Self::begin(r#"{"resultCode":200,"errorCode":0,"success":true"#)
    }

    pub(super) fn failure(code: u32, message: &str) -> Self {
        let message: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
        let begun = Self::begin(r#"{"resultCode":500,"success":false"#);
        begun.with("errorCode", code).with("message", message)
    }

    /// A request of the server.
    pub(super) fn push(id: u64, module: &str) -> Self {
        Self::begin(r#"{"headers":{}"#)
            .with("requestId", format_args!("{id}"))
            .with("module", module)
    }

    pub(super) fn with(self, name: &str, value: impl Serialize) -> Self {
        let mut named = self.with_json(name, "");
        serde_json::to_writer(&mut named.0, &value).expect("a vector grows, and keys are texts");
        named
    }

    pub(super) fn with_json(mut self, name: &str, json: &str) -> Self {
        for part in [",\"", name, "\":", json] {
            self.0.extend_from_slice(part.as_bytes());
        }
        self
    }

    pub(super) fn finish(mut self) -> Vec<u8> {
        self.0.push(b'}');
        self.0
    }
}

/// The abilities that this server announces.
pub(super) fn abilities() -> Value {
    json!({"supportPersistentInstanceByGrpc": true, "fuzzyWatch": true, "lock": true})
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) code: u32,
    pub(super) message: String,
    /// Whether the failure is sent as an `ErrorResponse`. Only for requests that had no effect: clients repeat them.
    pub(super) is_general: bool,
}

impl Failure {
    /// In the request's own type of answer, which clients pass to their caller.
    pub(super) fn new(code: u32, message: impl Display) -> Self {
        Self {
            code,
            message: message.to_string(),
            is_general: false,
        }
    }

    pub(super) fn general(code: u32, message: impl Display) -> Self {
        Self {
            is_general: true,
            ..Self::new(code, message)
        }
    }

    pub(super) fn invalid(message: impl Display) -> Self {
        Self::new(400, message)
    }

    pub(super) fn unreadable(why: impl Display) -> Self {
        Self::general(502, format_args!("the request cannot be read: {why}"))
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::unreadable(error)
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let cause = refusal.text.strip_prefix("caused: ");
        let message = cause.map_or(&*refusal.text, |cause| cause.trim_end_matches(';'));
        match refusal.status {
            StatusCode::BAD_REQUEST => Self::new(400, message),
            StatusCode::FORBIDDEN => Self::new(403, message),
            _ => Self::new(500, message),
        }
    }
}

impl From<Rejection> for Failure {
    fn from(rejection: Rejection) -> Self {
        Refusal::from(rejection).into()
    }
}

impl From<Full> for Failure {
    fn from(_: Full) -> Self {
        Self::new(
            500,
            "the connection or the server has its maximum of listeners and subscriptions",
        )
    }
}
