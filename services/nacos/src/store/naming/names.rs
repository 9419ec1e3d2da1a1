//! Validates the names and values of a service, with Nacos's rules and error messages.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::error::Code;

pub(crate) const DEFAULT_NAMESPACE: &str = "public";
pub(crate) const DEFAULT_GROUP: &str = "DEFAULT_GROUP";
pub(crate) const DEFAULT_CLUSTER: &str = "DEFAULT";
/// Between the group and the name of a service.
pub(crate) const SEPARATOR: &str = "@@";

/// Longest values, as in Nacos 2.
const MAX_NAMESPACE: usize = 64;
const MAX_GROUP: usize = 128;
const MAX_SERVICE: usize = 512;
const MAX_CLUSTER: usize = 64;
const MAX_IP: usize = 128;
/// Nacos 1 has no limit, and Dubbo's clients need some KiB.
pub(crate) const MAX_METADATA: usize = 64 << 10;

/// Why a request has no effect: what the client gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rejection {
    pub(crate) status: u16,
    pub(crate) text: String,
    pub(crate) code: Option<Code>,
}

impl Rejection {
    pub(crate) fn with_code(mut self, code: Code) -> Self {
        self.code = Some(code);
        self
    }

    pub(crate) fn no_instance() -> Self {
        Self::invalid("instance not found").with_code(Code::NotFound)
    }

    /// The request itself is wrong. In Nacos an `IllegalArgumentException`.
    pub(crate) fn invalid(why: impl Display) -> Self {
        let text = format!("caused: {why};");
        Self {
            status: 400,
            text,
            code: None,
        }
    }

    /// The request does not fit the state. In Nacos a `NacosException`, which its console turns
    /// into status 500.
    pub(crate) fn failed(why: impl Display) -> Self {
        let text = format!("caused: {why};");
        Self {
            status: 500,
            text,
            code: None,
        }
    }
}

/// The full name of a service, `group@@name`.
///
/// # Errors
/// The name is too long, or has a character that Nacos does not accept.
pub(crate) fn full_name(service: &str, group: &str) -> Result<String, Rejection> {
    let group = if group.is_empty() {
        DEFAULT_GROUP
    } else {
        group
    };
    let full = if service.contains(SEPARATOR) {
        service.to_owned()
    } else {
        format!("{group}{SEPARATOR}{service}")
    };
    let (group, name) = full.split_once(SEPARATOR).unwrap_or_default();
    if name.split(SEPARATOR).all(str::is_empty) {
        return Err(Rejection::invalid(
            "Param 'serviceName' is illegal, it should be format as 'groupName@@serviceName'",
        ));
    }
    if group.is_empty() {
        let why = "Param 'serviceName' is illegal, groupName can't be empty";
        return Err(Rejection::invalid(why));
    }
    limit("groupName", group, MAX_GROUP)?;
    if name.len() > MAX_SERVICE && name.encode_utf16().nth(MAX_SERVICE).is_some() {
        // Java counts units of UTF-16.
        limit("serviceName", name, MAX_SERVICE)?;
    }
    // As in Nacos 2: Dubbo's names have `$`, `/` and `*`.
    if full.chars().any(|c| c == ' ' || c.is_control()) {
        return Err(Rejection::invalid(format_args!(
            "dom name can only have these characters: all but spaces and control characters, current: {full}"
        )));
    }
    Ok(full)
}

/// The name of a service without its group.
pub(crate) fn short_name(full: &str) -> &str {
    full.split(SEPARATOR).nth(1).unwrap_or(full)
}

pub(crate) fn group_name(full: &str) -> &str {
    full.split_once(SEPARATOR)
        .map_or(DEFAULT_GROUP, |(group, _)| group)
}

pub(crate) fn check_namespace(namespace: &str) -> Result<(), Rejection> {
    limit("namespaceId", namespace, MAX_NAMESPACE)
}

pub(crate) fn check_cluster(cluster: &str) -> Result<(), Rejection> {
    limit("clusterName", cluster, MAX_CLUSTER)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if cluster.is_empty() || !cluster.chars().all(is_allowed) {
        return Err(Rejection::invalid(format_args!(
            "cluster name can only have these characters: 0-9a-zA-Z-_, current: {cluster}"
        )));
    }
    Ok(())
}

pub(crate) fn check_ip(ip: &str) -> Result<(), Rejection> {
    limit("ip", ip, MAX_IP)?;
    let is_number = ip.bytes().all(|c| c.is_ascii_digit() || c == b'.');
    if is_number && ip.parse::<Ipv4Addr>().is_err() {
        return Err(Rejection::failed(
            "instance format invalid: Your IP address is spelled incorrectly",
        )
        .with_code(Code::Invalid));
    }
    Ok(())
}

pub(crate) fn check_weight(weight: f64) -> Result<(), Rejection> {
    if (0.0..=10_000.0).contains(&weight) {
        Ok(())
    } else {
        Err(
            Rejection::failed("instance format invalid: The weights range from 0.0 to 10000.0")
                .with_code(Code::BadWeight),
        )
    }
}

/// Normalizes a weight as Nacos does: a positive weight becomes at least 0.01, and any other
/// becomes 0.
pub(crate) fn usable_weight(weight: f64) -> f64 {
    if weight > 0.0 { weight.max(0.01) } else { 0.0 }
}

fn limit(name: &str, value: &str, max: usize) -> Result<(), Rejection> {
    if value.len() <= max {
        Ok(())
    } else {
        Err(Rejection::invalid(format_args!(
            "Param '{name}' is illegal, the param length should not exceed {max}."
        )))
    }
}

/// A number, with Java's words if it is none.
pub(crate) fn number<T: std::str::FromStr>(text: &str) -> Result<T, Rejection> {
    let wrong = |_| Rejection::invalid(format_args!("For input string: \"{text}\""));
    text.trim().parse().map_err(wrong)
}

/// `true`, `True`, `yes`, `on`, `t` and `y`. All else, also `1`, is false.
pub(crate) fn is_true(text: &str) -> bool {
    ["true", "yes", "on", "t", "y"]
        .iter()
        .any(|word| text.eq_ignore_ascii_case(word))
}

/// Metadata in one of its two forms: a JSON object, or `k=v,k=v`.
pub(crate) fn metadata(text: &str) -> Result<BTreeMap<String, String>, Rejection> {
    limit_metadata(text)?;
    if text.trim().is_empty() {
        return Ok(BTreeMap::new());
    }
    if let Ok(object) = serde_json::from_str(text) {
        return Ok(plain_metadata(object));
    }
    let pairs = text.split(',').map(|pair| pair.split_once('='));
    let pairs = pairs.map(|pair| {
        let (key, value) = pair?;
        (!value.is_empty() && !value.contains('=')).then(|| (key.to_owned(), value.to_owned()))
    });
    let pairs: Option<_> = pairs.collect();
    pairs.ok_or_else(|| {
        Rejection::failed(format_args!("metadata format incorrect:{text}"))
            .with_code(Code::BadMetadata)
    })
}

/// Metadata from a JSON object. Values that are no text become their JSON.
pub(crate) fn plain_metadata(object: BTreeMap<String, Value>) -> BTreeMap<String, String> {
    let plain = |value| match value {
        Value::String(text) => text,
        other => other.to_string(),
    };
    let set = object.into_iter().filter(|(_, value)| !value.is_null());
    set.map(|(key, value)| (key, plain(value))).collect()
}

pub(crate) fn limit_metadata(text: &str) -> Result<(), Rejection> {
    limit("metadata", text, MAX_METADATA)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_services_have_a_group() {
        assert_eq!(full_name("a", "").unwrap(), "DEFAULT_GROUP@@a");
        assert_eq!(full_name("a", "g").unwrap(), "g@@a");
        assert_eq!(full_name("h@@a", "g").unwrap(), "h@@a");
        for wrong in ["", "g@@", "@@a", "@@", "a\n", "a b", &"a".repeat(513)] {
            assert_eq!(full_name(wrong, "g").unwrap_err().status, 400, "{wrong}");
        }
        assert_eq!((group_name("g@@a"), short_name("g@@a")), ("g", "a"));
    }

    #[test]
    fn metadata_has_two_forms() {
        let is = |text, expected: &[(&str, &str)]| {
            let pairs = expected.iter().map(|(k, v)| ((*k).into(), (*v).into()));
            assert_eq!(metadata(text).unwrap(), pairs.collect(), "{text}");
        };
        is("", &[]);
        is("a=1,b=2", &[("a", "1"), ("b", "2")]);
        is(r#"{"a":"1","b":2,"c":null}"#, &[("a", "1"), ("b", "2")]);
        for wrong in ["a", "a=1,b", "a=", "a=1=2", "{\"a\":"] {
            assert_eq!(metadata(wrong).unwrap_err().status, 500, "{wrong}");
        }
        assert_eq!(metadata(&"a".repeat(70_000)).unwrap_err().status, 400);
    }

    #[test]
    fn values_are_checked_as_in_nacos() {
        assert!(is_true("True") && is_true("y") && !is_true("1") && !is_true(""));
        assert!(check_ip("10.0.0.1").is_ok() && check_ip("host-1").is_ok());
        assert!(check_ip("10.0.0").is_err() && check_ip("10.0.0.256").is_err());
        assert!(check_weight(f64::NAN).is_err() && check_weight(-1.0).is_err());
        assert!(check_cluster("A_b-1").is_ok() && check_cluster("a.b").is_err());
        let wrong = number::<i32>("x1").unwrap_err();
        assert_eq!(wrong.text, "caused: For input string: \"x1\";");
    }
}
