//! The rights that each request needs. Requests that are not known here are for administrators.
//!
//! A permission is checked on the key that a handler really uses, where that key is made: in
//! `api/config/checks.rs`, and in `api/naming/fields.rs`. Nothing here reads the value of a
//! parameter, so no second reading of a request can differ from the handler's.

use axum::http::Method;

use crate::error::Refusal;
use crate::http::parameters::{Interface, Parameters};
use crate::http::user::User;
use crate::options::LoginScope;
use crate::store::access::permission::{Action, Resource, covers};

/// The part of a list that a user may read, as the resources of its permissions.
pub(crate) struct Readable(Vec<String>);

impl Readable {
    pub(crate) fn includes(&self, resource: &Resource) -> bool {
        self.0.iter().any(|pattern| covers(pattern, resource))
    }
}

impl Parameters {
    /// The user, if permissions limit it: clients have to log in, and it is no administrator.
    pub(crate) fn limited_user(&self) -> Option<&User> {
        self.user.as_ref().filter(|user| !user.is_admin())
    }

    /// Checks that the sender may do this to a resource. Without a login, the resource is not even
    /// made.
    pub(crate) fn authorize(
        &self,
        action: Action,
        resource: impl FnOnce() -> Resource,
    ) -> Result<(), Refusal> {
        match &self.user {
            Some(user) if !user.access.may(&user.name, action, &resource()) => {
                Err(Refusal::denied())
            }
            _ => Ok(()),
        }
    }

    /// Checks that the sender may read all that a list can have. Nacos refuses the list otherwise.
    /// The console gets a part of it, which is returned.
    pub(crate) fn authorize_list(
        &self,
        all: impl FnOnce() -> Resource,
    ) -> Result<Option<Readable>, Refusal> {
        match (self.authorize(Action::Read, all), &self.user) {
            (Err(_), Some(user)) if self.is_of_console() => {
                let patterns = user.access.permitted(&user.name, Action::Read);
                Ok(Some(Readable(patterns.map(str::to_owned).collect())))
            }
            (checked, _) => checked.map(|()| None),
        }
    }

    /// Checks that the sender may do this to anything at all: before costly work that finds out
    /// what the request names.
    pub(crate) fn authorize_some(&self, action: Action) -> Result<(), Refusal> {
        match self.limited_user() {
            Some(user) if user.access.permitted(&user.name, action).next().is_none() => {
                Err(Refusal::denied())
            }
            _ => Ok(()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    AnyUser,
    Admin,
    /// The handler checks the permission for each thing that it reads or writes.
    Permission,
}

/// Requests for which nobody logs in: those that log in, and those by which clients and monitors
/// find working servers.
pub(super) fn is_open(method: &Method, path: &str) -> bool {
    let reads = method == Method::GET;
    match path {
        "/auth/login" | "/auth/users/login" | "/auth/users/admin" => method == Method::POST,
        "/console/server/state" | "/ns/operator/metrics" | "/ns/operator/servers" => reads,
        "/console/health/liveness" | "/console/health/readiness" | "/cs/health" => reads,
        "/ns/raft/state" | "/ns/raft/leader" | "/ns/raft/peer" => reads,
        "/ns/ops/metrics" => reads,
        "/ns/health/server" => true,
        _ => false,
    }
}

/// Requests that need no login if only operators have to log in: those that Nacos 3 leaves open for
/// clients. Without a setting for the login, clients of Nacos 1 and 2 have to work too. They also
/// use v2, and read and update a single instance or read its service.
pub(super) fn is_of_client(
    scope: LoginScope,
    method: &Method,
    path: &str,
    parameters: &Parameters,
) -> bool {
    /// Each makes another request of one for a single configuration. No value is compared, so the
    /// handler cannot read it otherwise.
    const OF_OPERATORS: [&str; 8] = [
        "search", "show", "beta", "export", "exportV2", "import", "clone", "delType",
    ];
    let is_default = scope == LoginScope::RemoteOperators;
    let is_of_operator =
        parameters.is_of_operator && !(is_default && parameters.interface == Interface::V2);
    // The console says so, because its user's permissions are to count.
    if scope == LoginScope::Everybody || is_of_operator || parameters.is_of_console() {
        return false;
    }
    match path {
        "/cs/configs" => OF_OPERATORS.iter().all(|it| parameters.first(it).is_none()),
        "/cs/configs/listener" => method == Method::POST,
        "/ns/instance" => is_default || method == Method::POST || method == Method::DELETE,
        "/ns/service" => is_default && method == Method::GET,
        "/ns/instance/list" | "/ns/instance/beat" | "/ns/service/list" => true,
        _ => false,
    }
}

/// Returns the right that a request needs, given that the request is not open to everybody.
pub(super) fn need(method: &Method, path: &str) -> Need {
    match path {
        "/cs/configs"
        | "/cs/configs/catalog"
        | "/cs/configs/listener"
        | "/cs/history"
        | "/cs/history/configs"
        | "/cs/history/previous"
        | "/ns/instance"
        | "/ns/instance/list"
        | "/ns/instance/beat"
        | "/ns/instance/metadata/batch"
        | "/ns/health"
        | "/ns/health/instance"
        | "/ns/service"
        | "/ns/service/list"
        | "/ns/service/subscribers"
        | "/ns/service/checksum"
        | "/ns/cluster"
        | "/ns/catalog/service"
        | "/ns/catalog/services"
        | "/ns/catalog/instances" => Need::Permission,
        "/console/namespaces" | "/console/cluster" if method == Method::GET => Need::AnyUser,
        "/ns/service/selector/types" => Need::AnyUser,
        "/console/session" | "/console/syntax" => Need::AnyUser,
        // The handler compares the names.
        "/auth/users" if method == Method::PUT => Need::AnyUser,
        _ => Need::Admin,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_not_known_is_for_administrators() {
        for (method, path, expected) in [
            (Method::POST, "/cs/configs", Need::Permission),
            (Method::GET, "/console/namespaces", Need::AnyUser),
            (Method::DELETE, "/console/namespaces", Need::Admin),
            (Method::GET, "/auth/users", Need::Admin),
            (Method::GET, "/something/new", Need::Admin),
        ] {
            assert_eq!(need(&method, path), expected, "{method} {path}");
        }
    }
}
