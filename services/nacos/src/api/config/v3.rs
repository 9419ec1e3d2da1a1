//! Configurations as v3 shows them.

use std::sync::Arc;

use serde::{Serialize, Serializer};

use crate::store::config::content::Kind;
use crate::store::config::description::unless_erased;
use crate::store::config::history::Record;
use crate::store::config::key::Key;
use crate::store::config::source::Source;
use crate::store::config::state::{Beta, Config, Selected};
use crate::store::naming::names::DEFAULT_NAMESPACE;

/// The fields that a configuration, its beta and its changes have in common.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Basic<'a> {
    #[serde(serialize_with = "as_text")]
    id: u64,
    data_id: &'a str,
    group_name: &'a str,
    namespace_id: &'a str,
    md5: Option<String>,
    r#type: Option<&'static str>,
    app_name: Option<&'a str>,
    create_time: Option<u64>,
    modify_time: u64,
}

fn as_text<S: Serializer>(id: &u64, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(id)
}

impl<'a> Basic<'a> {
    pub(super) fn new(key: &'a Key, config: &'a Config) -> Self {
        Self {
            id: config.id,
            md5: Some(config.content.md5.to_string()),
            r#type: Some(config.kind.name()),
            app_name: config.description.app_name.as_deref(),
            create_time: Some(config.created_ms),
            modify_time: config.modified_ms,
            ..Self::named(key)
        }
    }

    pub(super) fn of_record(id: u64, record: &'a Record, md5: Option<String>) -> Self {
        Self {
            id,
            md5,
            app_name: Some(record.app_name.as_deref().unwrap_or_default()),
            create_time: Some(record.time_ms),
            modify_time: record.time_ms,
            ..Self::named(&record.key)
        }
    }

    fn named(key: &'a Key) -> Self {
        Self {
            data_id: key.data_id(),
            group_name: key.group(),
            namespace_id: match key.tenant() {
                "" => DEFAULT_NAMESPACE,
                tenant => tenant,
            },
            ..Self::default()
        }
    }
}

/// A single configuration or beta.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Detail<'a> {
    #[serde(flatten)]
    basic: Basic<'a>,
    content: &'a str,
    desc: Option<&'a str>,
    config_tags: Option<&'a str>,
    create_user: Option<&'a str>,
    create_ip: Option<&'a str>,
    encrypted_data_key: Arc<str>,
    #[serde(flatten)]
    gray: Option<Gray>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Gray {
    gray_name: &'static str,
    /// JSON within a text.
    gray_rule: String,
}

impl<'a> Detail<'a> {
    pub(super) fn new(
        key: &'a Key,
        config: &'a Config,
        publisher: Option<&'a Source>,
        encrypted_data_key: Arc<str>,
    ) -> Self {
        Self {
            basic: Basic::new(key, config),
            content: &config.content.text,
            desc: unless_erased(&config.description.desc),
            config_tags: config.description.tags.as_deref(),
            create_user: publisher.and_then(|it| it.user.as_deref()),
            create_ip: publisher.map(|it| &*it.ip),
            encrypted_data_key,
            gray: None,
        }
    }

    pub(super) fn of_beta(key: &'a Key, beta: &'a Beta, encrypted_data_key: Arc<str>) -> Self {
        let rule = serde_json::json!({
            "type": "beta", "version": "1.0.0", "expr": beta.ips, "priority": i32::MAX,
        });
        Self {
            basic: Basic {
                md5: Some(beta.variant.content.md5.to_string()),
                app_name: beta.app_name.as_deref(),
                modify_time: beta.variant.modified_ms,
                ..Basic::named(key)
            },
            content: &beta.variant.content.text,
            encrypted_data_key,
            gray: Some(Gray {
                gray_name: "beta",
                gray_rule: rule.to_string(),
            }),
            ..Self::default()
        }
    }
}

/// The fields beside the content that a client reads.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Queried<'a> {
    result_code: u32,
    error_code: u32,
    success: bool,
    message: Option<()>,
    request_id: Option<()>,
    md5: String,
    content_type: &'static str,
    encrypted_data_key: Option<&'a Arc<str>>,
    last_modified: u64,
    beta: bool,
    tag: Option<&'a str>,
}

impl<'a> Queried<'a> {
    pub(super) fn new(selected: Selected<'a>, kind: Kind, data_key: Option<&'a Arc<str>>) -> Self {
        Self {
            result_code: 200,
            error_code: 0,
            success: true,
            message: None,
            request_id: None,
            md5: selected.content().md5.to_string(),
            content_type: kind.name(),
            encrypted_data_key: data_key,
            last_modified: selected.modified_ms(),
            beta: matches!(selected, Selected::Beta(_)),
            tag: match selected {
                Selected::Tag(tag, _) => Some(tag),
                _ => None,
            },
        }
    }
}
