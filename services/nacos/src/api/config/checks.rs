//! Validates the parameters of configuration requests, with Nacos's rules and error messages.

use std::sync::Arc;

use crate::error::{Code, Refusal};
use crate::http::parameters::{MAX_CONTENT, Parameters};
use crate::store::access::permission::{Action, Resource};
use crate::store::config::key::{Key, normal_tenant};

pub(crate) fn is_valid(name: &str) -> bool {
    let is_valid = |char: char| char.is_alphanumeric() || "_-.:".contains(char);
    name.chars().all(is_valid)
}

/// The name of a configuration from `tenant`, `group` and `dataId`, if the sender may do this to
/// it.
pub(super) fn key(parameters: &Parameters, action: Action) -> Result<Key, Refusal> {
    let (data_id, group) = (
        parameters.required("dataId")?,
        parameters.required("group")?,
    );
    let tenant = tenant(parameters.get("tenant").as_deref().unwrap_or_default())?;
    let key = named(&tenant, &group, &data_id)?;
    authorize(parameters, action, &key)?;
    Ok(key)
}

/// Checks that the sender may do this to a configuration.
pub(super) fn authorize(parameters: &Parameters, action: Action, key: &Key) -> Result<(), Refusal> {
    parameters.authorize(action, || {
        Resource::config(key.tenant(), key.group(), key.data_id())
    })
}

pub(crate) fn named(tenant: &str, group: &str, data_id: &str) -> Result<Key, Refusal> {
    for (name, value) in [("dataId", data_id), ("group", group)] {
        if value.trim().is_empty() || !is_valid(value.trim()) {
            return Err(Refusal::illegal(format!("invalid {name} : {value}")));
        }
    }
    Ok(Key::new(tenant, group, data_id))
}

/// The longest names that Nacos's database takes.
pub(crate) fn lengths(key: &Key) -> Result<(), Refusal> {
    for (value, most) in [(key.data_id(), 255), (key.group(), 128)] {
        if value.chars().count() > most {
            return Err(Refusal::internal(format!(
                "A truncation error was encountered trying to shrink VARCHAR '{value}' to length {most}."
            )).with_code(Code::Invalid));
        }
    }
    Ok(())
}

pub(crate) fn tenant(tenant: &str) -> Result<Arc<str>, Refusal> {
    if !is_valid(tenant.trim()) {
        return Err(Refusal::illegal("invalid tenant"));
    }
    if tenant.chars().count() > 128 {
        return Err(Refusal::illegal("too long tag, over 128"));
    }
    Ok(normal_tenant(tenant).into())
}

pub(super) fn tag(parameters: &Parameters) -> Result<Option<String>, Refusal> {
    let Some(tag) = parameters.given("tag") else {
        return Ok(None);
    };
    if !is_valid(tag.trim()) {
        return Err(Refusal::illegal(format!("invalid tag : {tag}")));
    }
    if tag.chars().count() > 16 {
        return Err(Refusal::illegal("too long tag, over 16"));
    }
    Ok(Some(tag.trim().into()))
}

pub(crate) fn content(content: &str) -> Result<(), Refusal> {
    if content.trim().is_empty() {
        return Err(Refusal::illegal(format!("content is blank : {content}")));
    }
    if content.len() > MAX_CONTENT {
        let text = format!("invalid content, over {MAX_CONTENT}");
        return Err(Refusal::illegal(text));
    }
    Ok(())
}

/// A parameter that describes a configuration, with its longest value.
pub(super) fn described(
    parameters: &Parameters,
    name: &str,
    most: usize,
) -> Result<Option<String>, Refusal> {
    let Some(value) = parameters.get(name) else {
        return Ok(None);
    };
    if value.chars().count() > most {
        return Err(Refusal::illegal(format!("too long {name}, over {most}")));
    }
    Ok(Some(value.into_owned()))
}

pub(super) fn config_tags(parameters: &Parameters) -> Result<Option<String>, Refusal> {
    let Some(tags) = parameters.get("config_tags") else {
        return Ok(None);
    };
    if tags.split(',').count() > 5 {
        return Err(Refusal::illegal("too much config_tags, over 5"));
    }
    if tags.split(',').any(|tag| tag.chars().count() > 64) {
        return Err(Refusal::illegal("too long tag, over 64"));
    }
    Ok(Some(tags.into_owned()))
}
