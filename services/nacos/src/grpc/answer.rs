//! The JSON of answers. Nothing in it is `null`, and no failure has the `errorCode` 0: some clients cannot read either.

use std::fmt::{Display, Write};

use axum::http::StatusCode;
use serde_json::{Value, json};

use crate::app::connections::Full;
use crate::error::Refusal;
use crate::store::naming::names::Rejection;

/// The type of an answer after which clients repeat their request, or connect again.
pub(super) const ERROR_RESPONSE: &str = "ErrorResponse";
/// A message may quote the request.
const MAX_MESSAGE_CHARS: usize = 500;

/// A JSON object that is being written.
#[derive(Debug)]
pub(super) struct Object(String);

impl Object {
    pub(super) fn success() -> Self {
        Self(r#"{"resultCode":200,"errorCode":0,"success":true"#.into())
    }

    pub(super) fn failure(code: u32, message: &str) -> Self {
        let message: String = message.chars().take(MAX_MESSAGE_CHARS).collect();
        let begun = Self(r#"{"resultCode":500,"success":false"#.into());
        begun.with("errorCode", code).with("message", message)
    }

    /// A request of the server.
    pub(super) fn push(id: u64, module: &str) -> Self {
        let begun = Self(r#"{"headers":{}"#.into());
        begun
            .with("requestId", id.to_string())
            .with("module", module)
    }

    pub(super) fn with(self, name: &str, value: impl Into<Value>) -> Self {
        self.with_json(name, value.into())
    }

    pub(super) fn with_json(mut self, name: &str, json: impl Display) -> Self {
        write!(self.0, r#","{name}":{json}"#).expect("a text grows");
        self
    }

    pub(super) fn finish(self) -> String {
        self.0 + "}"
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
    /// It is sent as an `ErrorResponse`. Only for requests that had no effect: clients repeat them.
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
