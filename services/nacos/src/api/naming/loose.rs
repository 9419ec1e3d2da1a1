//! Reads JSON as clients in PHP, Go and scripts write it: numbers and switches as text, and `null`
//! or `[]` for no metadata. Nacos's parser takes all of these.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::store::naming::names::{self, Rejection};

/// A value of any type, read from its text.
pub(super) fn optional<'de, T: FromStr, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    let text = match Value::deserialize(from)? {
        Value::Null => return Ok(None),
        Value::String(text) if text.trim().is_empty() => return Ok(None),
        Value::String(text) => text,
        other => other.to_string(),
    };
    let wrong = |_| D::Error::custom(format_args!("For input string: \"{text}\""));
    text.trim().parse().map(Some).map_err(wrong)
}

pub(super) fn required<'de, T: FromStr, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    optional(from)?.ok_or_else(|| D::Error::custom("a value is empty"))
}

pub(super) fn switch<'de, D: Deserializer<'de>>(from: D) -> Result<Option<bool>, D::Error> {
    let text: Option<String> = optional(from)?;
    let switch = text.map(|text| match &*text.to_ascii_lowercase() {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(D::Error::custom(format_args!(
            "\"{text}\" is neither true nor false"
        ))),
    });
    switch.transpose()
}

/// The parameter `metadata`.
pub(super) fn metadata(text: &str) -> Result<BTreeMap<String, String>, Rejection> {
    match text.trim() {
        "null" | "[]" => Ok(BTreeMap::new()),
        _ => names::metadata(text),
    }
}

/// The field `metadata`: an object, or the text of one.
pub(super) fn metadata_in_json(value: &Value) -> Result<BTreeMap<String, String>, Rejection> {
    match value {
        Value::String(text) => metadata(text),
        Value::Object(object) => Ok(names::plain_metadata(object.clone().into_iter().collect())),
        other => metadata(&other.to_string()),
    }
}
