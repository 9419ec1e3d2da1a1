//! Namespaces, which configurations call tenants. Configurations may have a tenant that is not
//! listed here.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use crate::app::App;
use crate::error::{Code, Refusal};
use crate::http::envelope::Style;
use crate::http::parameters::{Interface, Parameters};
use crate::http::responses::RestResult;
use crate::store::checked::{Condition, ConfigIf};
use crate::store::config::index::Index;
use crate::store::config::key::normal_tenant;
use crate::store::config::state::{Answer, Change, Namespace};
use crate::store::naming::names::DEFAULT_NAMESPACE;

const QUOTA: u32 = 200;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Shown {
    namespace: Arc<str>,
    namespace_show_name: String,
    quota: u32,
    config_count: usize,
    /// 0 for the default, 2 for others, or 1 in v3.
    #[serde(rename = "type")]
    kind: u32,
    namespace_desc: Option<String>,
}

impl Shown {
    fn new(interface: Interface, index: &Index, id: &Arc<str>, namespace: &Namespace) -> Self {
        let (shown_id, kind) = match (interface, &**id) {
            (Interface::V3, "") => (DEFAULT_NAMESPACE, 0),
            (Interface::V3, id) => (id, 1),
            (_, "") => ("", 0),
            (_, id) => (id, 2),
        };
        Self {
            namespace: shown_id.into(),
            namespace_show_name: namespace.name.clone(),
            quota: QUOTA,
            config_count: index.count(id),
            kind,
            namespace_desc: namespace.description.clone(),
        }
    }
}

fn default_namespace(name: &str, description: Option<&str>) -> Namespace {
    Namespace {
        name: name.into(),
        description: description.map(Into::into),
    }
}

pub(super) async fn list(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let state = app.shared.state().config.clone();
    if parameters.is("checkNamespaceIdExist", "true") {
        let id = parameters.required("customNamespaceId")?;
        let exists = state.namespaces().contains_key(&*id);
        if parameters.interface == Interface::V3 {
            return parameters.style.json(&u8::from(exists));
        }
        return parameters.style.json(&exists);
    }
    if parameters.is("show", "all") {
        let id: Arc<str> = normal_tenant(&parameters.required("namespaceId")?).into();
        let namespace = match &*id {
            "" => default_namespace("Public", Some("Public Namespace")),
            id => {
                let namespace = state.namespaces().get(id).cloned();
                namespace.ok_or_else(|| {
                    Refusal::internal(format!("no namespace {id}")).with_code(Code::NoNamespace)
                })?
            }
        };
        let shown = Shown::new(parameters.interface, state.index(), &id, &namespace);
        return parameters
            .style
            .json(&parameters.fingerprinted(shown, &namespace));
    }
    let index = state.index();
    let mut shown = vec![Shown::new(
        parameters.interface,
        index,
        &"".into(),
        &default_namespace("public", None),
    )];
    let others = state.namespaces().iter();
    shown.extend(
        others.map(|(id, namespace)| Shown::new(parameters.interface, index, id, namespace)),
    );
    parameters.style.result(&RestResult::success(shown))
}

/// The name and the description, which Nacos's database has space for.
fn namespace(parameters: &Parameters, name: &str) -> Result<Namespace, Refusal> {
    let name = parameters.required(name)?.into_owned();
    let description = parameters.get("namespaceDesc").map(Into::into);
    let text = [Some(&name), description.as_ref()];
    if text.iter().flatten().any(|text| text.chars().count() > 256) {
        return Err(Refusal::illegal(
            "the name or the description of the namespace is too long, over 256",
        ));
    }
    Ok(Namespace { name, description })
}

/// The console's condition for a name. Nacos's own requests may give two namespaces one name.
fn name_is_free(
    parameters: &Parameters,
    id: &Arc<str>,
    namespace: &Namespace,
) -> Option<Condition> {
    parameters.is_of_console().then(|| Condition::NameIsFree {
        id: id.clone(),
        name: namespace.name.clone(),
    })
}

pub(super) async fn add(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let id = parameters.required("customNamespaceId")?;
    let namespace = namespace(&parameters, "namespaceName")?;
    let is_valid = |char: char| char.is_ascii_alphanumeric() || "_-".contains(char);
    let id: Arc<str> = match id.trim() {
        "" => random_id()?.into(),
        id if id.len() > 128 || !id.chars().all(is_valid) => {
            let why =
                "its id has more than 128 characters, or others than letters, digits, - and _";
            return not_added(parameters.style, why, Code::BadNamespace);
        }
        id if normal_tenant(id).is_empty() => return in_use(&parameters),
        id => id.into(),
    };
    let conditions = Vec::from_iter(name_is_free(&parameters, &id, &namespace));
    let change = ConfigIf::new(conditions, Change::AddNamespace { id, namespace });
    match app.change_config_if(change).await? {
        Answer::Done => parameters.style.json(&true),
        Answer::Refused | Answer::Conflict(_) => in_use(&parameters),
    }
}

fn in_use(parameters: &Parameters) -> Result<Response, Refusal> {
    let code = if parameters.interface == Interface::V3 {
        Code::NamespaceExists
    } else {
        Code::BadNamespace
    };
    not_added(parameters.style, "its id is in use", code)
}

fn not_added(style: Style, why: &str, code: Code) -> Result<Response, Refusal> {
    match style {
        Style::Bare => style.json(&false),
        Style::Enveloped => Err(Refusal::illegal(why).with_code(code)),
    }
}

/// In the form of a random UUID.
fn random_id() -> Result<String, Refusal> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(Refusal::internal)?;
    let number =
        u128::from_be_bytes(bytes) & !(0xf << 76) & !(0x3 << 62) | (0x4 << 76) | (0x2 << 62);
    let digits = format!("{number:032x}");
    let parts = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &digits[range]);
    Ok(parts.join("-"))
}

pub(super) async fn edit(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let id: Arc<str> = parameters.required("namespace")?.trim().into();
    let namespace = namespace(&parameters, "namespaceShowName")?;
    let seen = parameters.number("seen")?;
    let is_same = seen.map(|seen| Condition::Namespace(id.clone(), seen));
    let conditions = is_same
        .into_iter()
        .chain(name_is_free(&parameters, &id, &namespace));
    let change = ConfigIf::new(
        conditions.collect(),
        Change::EditNamespace { id, namespace },
    );
    app.change_config_if(change).await?;
    parameters.style.json(&true) // Also if there is none, as in Nacos.
}

pub(super) async fn remove(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let id = parameters.required("namespaceId")?.trim().into();
    app.change(parameters.style, Change::RemoveNamespace { id })
        .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_id_has_the_form_of_a_uuid() {
        let id = random_id().expect("random bytes");
        assert_eq!(id.len(), 36);
        assert_eq!(&id[14..15], "4");
        assert!("89ab".contains(&id[19..20]), "{id}");
    }
}
