//! Refusals with the codes of v2 and v3.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::route::Route;
use crate::app::App;
use crate::error::Refusal;

/// A code of Nacos, with its status and its message.
#[derive(Clone, Copy, Debug)]
pub(super) struct Code(u32, StatusCode, &'static str);

impl Code {
    const MISSING: Self = Self(10_000, StatusCode::BAD_REQUEST, "parameter missing");
    const DENIED: Self = Self(10_001, StatusCode::FORBIDDEN, "access denied");
    const INVALID: Self = Self(20_002, StatusCode::BAD_REQUEST, "parameter validate error");
    pub(super) const NOT_FOUND: Self = Self(20_004, StatusCode::NOT_FOUND, "resource not found");
    const CONFLICT: Self = Self(20_005, StatusCode::CONFLICT, "resource conflict");
    pub(super) const NO_INSTANCE: Self = Self(21_003, StatusCode::NOT_FOUND, "instance not found");
    const SERVICE_EXISTS: Self = Self(21_007, StatusCode::BAD_REQUEST, "service already exist");
    const NO_SERVICE: Self = Self(21_008, StatusCode::BAD_REQUEST, "service not exist");
    const BAD_WEIGHT: Self = Self(21_001, StatusCode::BAD_REQUEST, "weight error");
    const BAD_METADATA: Self = Self(21_002, StatusCode::BAD_REQUEST, "instance metadata error");
    const BAD_INSTANCE: Self = Self(21_004, StatusCode::BAD_REQUEST, "instance error");
    const BAD_SELECTOR: Self = Self(21_006, StatusCode::BAD_REQUEST, "selector error");
    const SERVICE_IN_USE: Self = Self(21_009, StatusCode::BAD_REQUEST, "service delete failure");
    /// Nacos has no code of its own for some refusals.
    const OTHER_INVALID: Self = Self(30_000, StatusCode::BAD_REQUEST, "server error");
    const OTHER_NOT_FOUND: Self = Self(30_000, StatusCode::NOT_FOUND, "server error");
    pub(super) const BAD_NAMESPACE: Self =
        Self(22_000, StatusCode::BAD_REQUEST, "illegal namespace");
    const NO_NAMESPACE: Self = Self(22_001, StatusCode::NOT_FOUND, "namespace not exist");
    const BAD_STATE: Self = Self(23_000, StatusCode::BAD_REQUEST, "illegal state");
    const FAILED: Self = Self(30_000, StatusCode::INTERNAL_SERVER_ERROR, "server error");

    /// The code of an import or a copy, which is the same in v1.
    pub(super) fn of_archive(code: u32) -> Self {
        Self(code, StatusCode::OK, "nothing was imported")
    }

    /// The routes for clients answer so with status 200.
    pub(super) fn with_success(self) -> Self {
        Self(self.0, StatusCode::OK, self.2)
    }

    pub(super) fn because(self, data: impl Into<Value>) -> Failure {
        let data = data.into();
        Failure { code: self, data }
    }
}

/// v1 has status 400 or 500 for most refusals, so only its texts tell them apart: how one begins, and what it contains.
const BY_TEXT: &[(&str, &str, Code)] = &[
    ("Required ", "is not present", Code::MISSING),
    ("Param '", "is required", Code::MISSING),
    ("Cas publish fail", "", Code::CONFLICT),
    ("Illegal state: ", "", Code::BAD_STATE),
    ("no namespace", "", Code::NO_NAMESPACE),
    ("no matched ip", "", Code::NOT_FOUND),
    ("no ips found", "", Code::NOT_FOUND),
    ("instance not ", "", Code::NOT_FOUND),
    ("instance format invalid", "weights", Code::BAD_WEIGHT),
    ("instance format invalid", "", Code::INVALID),
    ("metadata format incorrect", "", Code::BAD_METADATA),
    ("serialize page error", "", Code::INVALID),
    ("A truncation error", "", Code::INVALID),
    ("cluster ", "not found", Code::OTHER_NOT_FOUND),
    ("not match any type of selector", "", Code::BAD_SELECTOR),
    ("Service ", "is not empty", Code::SERVICE_IN_USE),
    ("service not found, namespace", "", Code::BAD_INSTANCE),
    ("service not found:", "", Code::OTHER_INVALID),
    ("service or cluster not found", "", Code::OTHER_INVALID),
    ("health check is still working", "", Code::OTHER_INVALID),
    ("no service", "", Code::NOT_FOUND),
    ("service ", "not found", Code::NO_SERVICE),
    ("specified service", "not exist", Code::NO_SERVICE),
    ("specified service", "already exists", Code::SERVICE_EXISTS),
];

#[derive(Debug)]
pub(super) struct Failure {
    code: Code,
    /// The reason, mostly as a text.
    data: Value,
}

impl Failure {
    /// From the answer of a route of v1.
    pub(super) fn of_v1<S>(status: StatusCode, body: &[u8], route: &Route<S>) -> Self {
        // A refused login or permission comes as a page in JSON.
        let page: Value = serde_json::from_slice(body).unwrap_or_default();
        let text = match page["message"].as_str() {
            Some(message) => message.into(),
            None => route.with_own_names(&String::from_utf8_lossy(body)),
        };
        let mut failure = Self::from(Refusal::new(status, text));
        if route.path == "admin/ns/instance/list" && failure.code.0 == Code::NO_SERVICE.0 {
            failure.code = Code::OTHER_NOT_FOUND;
        }
        if route.is_for_clients() && status == StatusCode::NOT_FOUND {
            failure.code = failure.code.with_success();
        }
        failure
    }

    pub(super) fn answer(self, app: &App) -> Response {
        let Code(code, status, message) = self.code;
        let envelope = json!({ "code": code, "message": message, "data": self.data });
        (status, app.json(&envelope)).into_response()
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        let reason = refusal.reason();
        let by_text = BY_TEXT
            .iter()
            .find(|(start, part, _)| reason.starts_with(start) && reason.contains(part));
        let code = match (by_text, refusal.status) {
            (Some((.., code)), _) => *code,
            (None, StatusCode::BAD_REQUEST) => Code::INVALID,
            (None, StatusCode::FORBIDDEN) => Code::DENIED,
            (None, StatusCode::NOT_FOUND) => Code::NOT_FOUND,
            (None, StatusCode::CONFLICT) => Code::CONFLICT,
            (None, status) => Code(Code::FAILED.0, status, Code::FAILED.2),
        };
        code.because(reason)
    }
}
