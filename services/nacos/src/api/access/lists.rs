//! Lists and searches of users, roles and permissions.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;
use serde_json::json;

use crate::api::config::search::Page;
use crate::app::App;
use crate::error::{Code, Refusal};
use crate::http::envelope::Style;
use crate::http::parameters::Parameters;
use crate::store::access::state::Permission;
use crate::store::pattern::Like;

/// Returns the test that a parameter sets for names: equality, or with `search=blur` a pattern in
/// which `*` stands for any text.
fn filter<'a>(parameters: &'a Parameters, name: &str) -> impl Fn(&str) -> bool + use<'a> {
    let (wanted, is_blur) = (parameters.given(name), parameters.is("search", "blur"));
    let pattern = Like::new(wanted.as_deref().unwrap_or_default().trim());
    move |name| match wanted.as_deref().map(str::trim) {
        None => true,
        Some(_) if is_blur => pattern.matches(name),
        Some(wanted) => wanted == name,
    }
}

/// The number and the size of a page.
fn page(parameters: &Parameters) -> Result<(usize, usize), Refusal> {
    let number = |name| {
        let missing = || {
            Refusal::internal(format!("Required int parameter '{name}' is not present"))
                .with_code(Code::Missing)
        };
        let number: usize = parameters.number(name)?.ok_or_else(missing)?;
        match number {
            0 => Err(Refusal::illegal(format!("{name} must be greater than 0"))),
            number => Ok(number),
        }
    };
    Ok((number("pageNo")?, number("pageSize")?))
}

pub(super) async fn users(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct User {
        username: Arc<str>,
        /// Nacos has the hash here, which nobody needs to see.
        password: Option<()>,
    }
    let users = app.shared.state().access.users.clone();
    let show = |name: &Arc<str>| User {
        username: name.clone(),
        password: None,
    };
    // Beside a password, `username` names the sender.
    let is_login = parameters.given("password").is_some();
    let is_wanted = filter(&parameters, "username");
    let wanted = users.keys().filter(|name| is_login || is_wanted(name));
    parameters
        .style
        .json(&Page::new(wanted, page(&parameters)?, show))
}

pub(super) async fn roles(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let (has_user, has_role) = (filter(&parameters, "username"), filter(&parameters, "role"));
    let roles = app.shared.state().access.roles.clone();
    let wanted = roles
        .iter()
        .filter(|(user, role)| has_user(user) && has_role(role));
    let show = |(user, role): &(Arc<str>, Arc<str>)| json!({ "role": role, "username": user });
    parameters
        .style
        .json(&Page::new(wanted, page(&parameters)?, show))
}

pub(super) async fn permissions(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    if parameters.first("pageNo").is_none() && parameters.first("search").is_none() {
        return has_permission(&app, &parameters);
    }
    let has_role = filter(&parameters, "role");
    let permissions = app.shared.state().access.permissions.clone();
    let wanted = permissions.iter().filter(|it| has_role(&it.role));
    let show = |permission: &Permission| permission.clone();
    parameters
        .style
        .json(&Page::new(wanted, page(&parameters)?, show))
}

/// Answers whether a role has a permission already, in the envelope of v2.
fn has_permission(app: &App, parameters: &Parameters) -> Result<Response, Refusal> {
    let role = parameters.required("role")?;
    let resource = parameters.required("resource")?;
    let action = parameters.required("action")?;
    let permissions = app.shared.state().access.permissions.clone();
    let exists = permissions.iter().any(|it| {
        *it.role == *role && *it.resource == *resource && [&*action, "rw"].contains(&&*it.action)
    });
    Style::Enveloped.json(&exists)
}

/// The names that contain a text.
fn containing<'a>(names: impl Iterator<Item = &'a Arc<str>>, text: &str) -> Vec<&'a Arc<str>> {
    let pattern = Like::new(&format!("*{text}*"));
    names.filter(|name| pattern.matches(name)).collect()
}

pub(super) async fn search_users(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let users = app.shared.state().access.users.clone();
    parameters
        .style
        .json(&containing(users.keys(), &parameters.required("username")?))
}

pub(super) async fn search_roles(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let roles = app.shared.state().access.roles.clone();
    let mut names = containing(
        roles.iter().map(|(_, role)| role),
        &parameters.required("role")?,
    );
    names.sort();
    names.dedup();
    parameters.style.json(&names)
}
