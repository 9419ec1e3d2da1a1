//! The handlers for gRPC requests about configurations.

use std::sync::Arc;

use serde::Deserialize;
use serde_json::{Value, json};

use super::answer::{Failure, Object};
use super::call::Call;
use super::envelope::Message;
use super::fields::{AtMost, given};
use crate::api::config::checks;
use crate::app::connections::interests::Listened;
use crate::app::turns::{Deadline, WORK_LIMIT};
use crate::error::Refusal;
use crate::store::access::permission::{Action, Resource};
use crate::store::conditional::PublishIf;
use crate::store::config::content::{Content, Kind};
use crate::store::config::description::Description;
use crate::store::config::key::Key;
use crate::store::config::source::Source;
use crate::store::config::state::{Answer, Change, Policy, Publish, Selected, Target};

/// The `errorCode` for a configuration that does not exist. Clients then delete their copy.
const NOT_FOUND: u32 = 300;
/// Most configurations in one request of a listener. Clients send up to 3,000.
const MAX_LISTENED: usize = 10_000;

#[derive(Debug)]
pub(super) enum Request {
    Query(Listened, Option<String>),
    Publish(PublishIf),
    Remove(Key, Target),
    /// With the MD5 digests of what the client has.
    Listen(Vec<(Listened, String)>),
    Unlisten(Vec<(Listened, String)>),
}

/// The fields of all requests about one configuration.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    data_id: Option<String>,
    group: Option<String>,
    tenant: Option<String>,
    tag: Option<String>,
    content: Option<String>,
    cas_md5: Option<String>,
    addition_map: Option<Box<Additions>>,
    md5: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Additions {
    r#type: Option<String>,
    tag: Option<String>,
    beta_ips: Option<String>,
    app_name: Option<String>,
    #[serde(rename = "src_user")]
    src_user: Option<String>,
    #[serde(rename = "config_tags")]
    config_tags: Option<String>,
    desc: Option<String>,
    r#use: Option<String>,
    effect: Option<String>,
    schema: Option<String>,
    encrypted_data_key: Option<String>,
}

impl Fields {
    fn listened(&self) -> Result<Listened, Refusal> {
        let [data_id, group, tenant] =
            [&self.data_id, &self.group, &self.tenant].map(|it| it.as_deref().unwrap_or_default());
        let key = checks::named(&checks::tenant(tenant)?, group, data_id)?;
        checks::lengths(&key)?;
        Ok((key, tenant.into()))
    }
}

fn limited(name: &str, text: &Option<String>, most: usize) -> Result<Option<String>, Failure> {
    match given(text) {
        Some(text) if text.chars().count() > most => Err(Failure::invalid(format_args!(
            "too long {name}, over {most}"
        ))),
        text => Ok(text.map(Into::into)),
    }
}

fn tag(text: &Option<String>) -> Result<Option<String>, Failure> {
    match limited("tag", text, 16)? {
        Some(tag) if !checks::is_valid(&tag) => {
            Err(Failure::invalid(format_args!("invalid tag : {tag}")))
        }
        tag => Ok(tag),
    }
}

impl Request {
    pub(super) fn query(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        Ok(Self::Query(fields.listened()?, tag(&fields.tag)?))
    }

    pub(super) fn remove(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        let target = tag(&fields.tag)?.map_or(Target::Everybody, Target::Tag);
        Ok(Self::Remove(fields.listened()?.0, target))
    }

    pub(super) fn publish(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        let (key, _) = fields.listened()?;
        let content = fields.content.unwrap_or_default();
        checks::content(&content)?;
        let more = fields.addition_map.unwrap_or_default();
        let target = match (
            limited("betaIps", &more.beta_ips, 64 << 10)?,
            tag(&more.tag)?,
        ) {
            (Some(ips), _) => Target::Beta(ips),
            (None, Some(tag)) => Target::Tag(tag),
            (None, None) => Target::Everybody,
        };
        let publish = Publish {
            key,
            target,
            content: Content::new(content),
            kind: Kind::new(given(&more.r#type)),
            description: Description {
                app_name: limited("appName", &more.app_name, 128)?.map(Arc::from),
                desc: limited("desc", &more.desc, 128)?,
                usage: limited("use", &more.r#use, 32)?,
                effect: limited("effect", &more.effect, 32)?,
                schema: limited("schema", &more.schema, 32_768)?,
                tags: limited("config_tags", &more.config_tags, 5 * 65)?,
            }
            .erasing(),
            source: Source {
                ip: Arc::default(),
                user: limited("src_user", &more.src_user, 128)?.map(Arc::from),
            },
            policy: Policy::Overwrite,
        };
        Ok(Self::Publish(PublishIf {
            publish: Box::new(publish),
            md5: limited("casMd5", &fields.cas_md5, 128)?,
            data_key: limited("encryptedDataKey", &more.encrypted_data_key, 1024)?.map(Arc::from),
        }))
    }

    pub(super) fn listen(message: &Message) -> Result<Self, Failure> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Batch {
            listen: Option<bool>,
            config_listen_contexts: Option<AtMost<Fields, MAX_LISTENED>>,
        }

        let batch: Batch = message.json()?;
        let all = batch
            .config_listen_contexts
            .map_or_else(Vec::new, |it| it.0);
        // No configuration can have an invalid name, and the client's other listeners still have to
        // work.
        let valid = all.iter().filter_map(|fields| {
            let md5 = given(&fields.md5).unwrap_or_default();
            Some((fields.listened().ok()?, md5.chars().take(33).collect()))
        });
        Ok(match batch.listen {
            Some(false) => Self::Unlisten(valid.collect()),
            _ => Self::Listen(valid.collect()),
        })
    }

    pub(super) async fn answer(self, call: &Call<'_>) -> Result<Object, Failure> {
        match self {
            Self::Query(listened, tag) => query(call, &listened, tag.as_deref()).await,
            Self::Publish(change) => publish(call, change).await,
            Self::Remove(key, target) => {
                authorize(call, Action::Write, &key)?;
                let source = source(call, None);
                call.app
                    .propose(Change::Remove {
                        key,
                        target,
                        source,
                    })
                    .await?;
                Ok(Object::success())
            }
            Self::Listen(all) => listen(call, all),
            Self::Unlisten(all) => {
                for (listened, _) in all {
                    call.app.connections.unlisten(call.connection, listened);
                }
                Ok(Object::success().with("changedConfigs", json!([])))
            }
        }
    }
}

fn authorize(call: &Call<'_>, action: Action, key: &Key) -> Result<(), Failure> {
    call.authorize(action, || {
        Resource::config(key.tenant(), key.group(), key.data_id())
    })
}

fn source(call: &Call<'_>, stated_user: Option<Arc<str>>) -> Source {
    let user = call.user.as_ref().map(|user| user.name.as_str().into());
    Source {
        ip: call.setup.client.ip.as_str().into(),
        user: user.or(stated_user),
    }
}

async fn query(call: &Call<'_>, listened: &Listened, tag: Option<&str>) -> Result<Object, Failure> {
    let (key, client) = (&listened.0, &call.setup.client);
    authorize(call, Action::Read, key)?;
    call.app.as_imported()?;
    let (published, data_keys) = {
        let state = call.app.shared.state();
        (state.config.get(key).cloned(), state.data_keys.clone())
    };
    let selected =
        (published.as_deref()).and_then(|it| it.select(&client.ip, tag.or(client.tag.as_deref())));
    // A client that asks for a tag gets no other content.
    let selected = selected.filter(|it| tag.is_none() || !matches!(it, Selected::Main(_)));
    let md5 = selected.map_or_else(String::new, |it| it.content().md5.to_string());
    let note_read = || {
        if tag.is_none() {
            call.connection.interests().note_read(listened, &md5);
        }
    };
    let Some(selected) = selected else {
        note_read();
        let missing = Object::failure(NOT_FOUND, "config data not exist");
        return Ok(missing.with("lastModified", 0).with("beta", false));
    };
    let content = call.app.encodings.content(key, selected).await?;
    note_read(); // Only now: after a refusal, the push has to be repeated.
    let main = published.as_deref().and_then(|it| it.main.as_ref());
    let data_key = data_keys.get(key, selected.content());
    let answer = Object::success()
        .with_json("content", |json| json.push_content(content))
        .with("md5", md5)
        .with("encryptedDataKey", data_key.map_or("", |it| it))
        .with("contentType", main.map_or(Kind::Text, |it| it.kind).name())
        .with("lastModified", selected.modified_ms())
        .with("beta", matches!(selected, Selected::Beta(_)));
    Ok(match selected {
        Selected::Tag(tag, _) => answer.with("tag", tag),
        _ => answer,
    })
}

async fn publish(call: &Call<'_>, mut change: PublishIf) -> Result<Object, Failure> {
    authorize(call, Action::Write, &change.publish.key)?;
    change.publish.source = source(call, change.publish.source.user.take());
    match call.app.propose(change).await? {
        Answer::Done => Ok(Object::success()),
        _ => Err(Failure::new(
            500,
            "Cas publish fail, server md5 may have changed.",
        )),
    }
}

/// Leaves out what the sender may not read, as long polling does.
fn listen(call: &Call<'_>, mut all: Vec<(Listened, String)>) -> Result<Object, Failure> {
    let asked = all.len();
    all.retain(|((key, _), _)| authorize(call, Action::Read, key).is_ok());
    if all.is_empty() && asked > 0 {
        return Err(Refusal::denied().into());
    }
    let (app, mut changed) = (call.app, Vec::<Value>::new());
    // Clients repeat the request only after a general failure.
    app.as_imported()
        .map_err(|it| Failure::general(500, it.text))?;
    let deadline = Deadline::after(WORK_LIMIT, "the comparison");
    for one in all {
        deadline
            .check()
            .map_err(|it| Failure::general(500, it.text))?;
        let (key, tenant) = one.0.clone();
        if (app.connections).listen(call.connection, &call.setup.client, one, &app.shared)? {
            changed
                .push(json!({"dataId": key.data_id(), "group": key.group(), "tenant": &*tenant}));
        }
    }
    Ok(Object::success().with("changedConfigs", changed))
}
