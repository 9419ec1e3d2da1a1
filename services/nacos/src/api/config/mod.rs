//! The requests of Nacos's configuration service, below `/nacos/v1`.

mod archive;
pub(crate) mod checks;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod history;
mod listen;
mod namespaces;
pub(super) mod search;
mod unzip;
mod v3;
mod zip;

use std::borrow::Cow;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};

use crate::app::App;
use crate::app::cost;
use crate::error::{Code, Refusal};
use crate::http::envelope::Style;
use crate::http::parameters::{Interface, Parameters};
use crate::http::responses::{RestResult, http_date, text};
use crate::store::access::permission::Action;
use crate::store::checked::{ABSENT, Condition, ConfigIf};
use crate::store::conditional::PublishIf;
use crate::store::config::content::{Content, Kind};
use crate::store::config::description::Description;
use crate::store::config::key::Key;
use crate::store::config::source::Source;
use crate::store::config::state::{Answer, Change, Policy, Publish, Published, Selected, Target};

pub(crate) fn routes() -> Router<Arc<App>> {
    let namespaces = get(namespaces::list)
        .post(namespaces::add)
        .put(namespaces::edit)
        .delete(namespaces::remove);
    Router::new()
        .route("/cs/configs", get(read).post(write).delete(remove))
        .route("/cs/configs/catalog", get(search::catalog))
        .route(
            "/cs/configs/listener",
            post(listen::wait).get(listen::of_config),
        )
        .route("/cs/listener", get(listen::of_client))
        .route("/cs/history", get(history::read))
        .route("/cs/history/configs", get(search::of_namespace))
        .route("/cs/history/previous", get(history::previous))
        .route("/console/namespaces", namespaces)
}

impl App {
    async fn change(&self, style: Style, change: Change) -> Result<Response, Refusal> {
        let answer = self.propose(change).await?;
        style.json(&(answer == Answer::Done))
    }
}

/// A change of the configuration `key`, with the console's conditions: the fingerprints `seen` of
/// the configuration and `seenBeta` of its beta.
fn checked(parameters: &Parameters, key: &Key, change: Change) -> Result<ConfigIf, Refusal> {
    let config = parameters.number("seen")?;
    let beta = parameters.number("seenBeta")?;
    let conditions = [
        config.map(|seen| Condition::Config(key.clone(), seen)),
        beta.map(|seen| Condition::Beta(key.clone(), seen)),
    ];
    Ok(ConfigIf {
        stops_beta: beta.is_some() && parameters.is("stopBeta", "true"),
        ..ConfigIf::new(conditions.into_iter().flatten().collect(), change)
    })
}

/// Returns the address and the user that a change comes from.
fn source(parameters: &Parameters) -> Source {
    Source {
        ip: parameters.client.as_str().into(),
        user: match &parameters.user {
            Some(user) => Some(user.name.as_str().into()),
            None => parameters.given("src_user").map(Arc::from),
        },
    }
}

async fn write(State(app): State<Arc<App>>, parameters: Parameters) -> Result<Response, Refusal> {
    if parameters.is("import", "true") {
        return archive::import(&app, parameters).await;
    }
    if parameters.is("clone", "true") {
        return archive::duplicate(&app, parameters).await;
    }
    let key = checks::key(&parameters, Action::Write)?;
    checks::lengths(&key)?;
    let content = parameters.required("content")?;
    checks::content(&content)?;
    let target = match (parameters.header("betaIps"), checks::tag(&parameters)?) {
        (Some(ips), _) if !ips.trim().is_empty() => Target::Beta(ips.into()),
        (_, Some(tag)) => Target::Tag(tag),
        (_, None) => Target::Everybody,
    };
    let described = |name, most| checks::described(&parameters, name, most);
    let publish = Publish {
        key,
        target,
        content: Content::new(content),
        kind: Kind::new(parameters.get("type").as_deref()),
        description: Description {
            app_name: described("appName", 128)?.map(Arc::from),
            desc: described("desc", 128)?,
            usage: described("use", 32)?,
            effect: described("effect", 32)?,
            schema: described("schema", 32_768)?,
            tags: checks::config_tags(&parameters)?,
        }
        .erasing(),
        source: source(&parameters),
        policy: if parameters.is("createOnly", "true") {
            Policy::Abort
        } else {
            Policy::Overwrite
        },
    };
    // Nacos reads the header, and clients of gRPC that fall back to HTTP send the parameter.
    let md5 = parameters.header("casMd5").or(parameters.first("casMd5"));
    let md5 = md5.map(str::trim).filter(|md5| !md5.is_empty());
    let md5 = md5.map(str::to_ascii_lowercase);
    let data_key = described("encryptedDataKey", 1_024)?.filter(|key| !key.is_empty());
    let style = parameters.style;
    let publish = Box::new(publish);
    // A fingerprint covers the content too. The console of 0.2.0 sends `casMd5` beside it.
    if parameters.first("seen").is_some() {
        let change = ConfigIf {
            data_key: data_key.map(Arc::from),
            ..checked(&parameters, &publish.key.clone(), Change::Publish(publish))?
        };
        drop(parameters);
        // Boxed, so that the future of a plain publication stays small.
        let answer = Box::pin(app.change_config_if(change)).await?;
        return style.json(&(answer == Answer::Done));
    }
    drop(parameters); // The memory of a long content.
    if md5.is_none() && data_key.is_none() {
        return app.change(style, Change::Publish(publish)).await;
    }
    let (has_md5, data_key) = (md5.is_some(), data_key.map(Arc::from));
    match app
        .propose(PublishIf {
            publish,
            md5,
            data_key,
        })
        .await?
    {
        Answer::Refused if has_md5 => Err(Refusal::internal(
            "Cas publish fail, server md5 may have changed.",
        )
        .with_code(Code::Conflict)),
        answer => style.json(&(answer == Answer::Done)),
    }
}

async fn read(State(app): State<Arc<App>>, parameters: Parameters) -> Result<Response, Refusal> {
    if ["search", "export", "exportV2"]
        .iter()
        .any(|it| parameters.first(it).is_some())
    {
        cost::offload().await;
    }
    match parameters.first("search") {
        Some("accurate") => return search::page(&app, &parameters, false),
        Some("blur") => return search::page(&app, &parameters, true),
        _ => {}
    }
    if parameters.is("show", "all") {
        return search::detail(&app, &parameters).await;
    }
    if parameters.is("beta", "true") {
        return search::beta(&app, &parameters).await;
    }
    if parameters.is("export", "true") || parameters.is("exportV2", "true") {
        return archive::export(&app, &parameters);
    }
    let key = checks::key(&parameters, Action::Read)?;
    let tag = checks::tag(&parameters)?;
    app.as_imported()?;
    if parameters.style == Style::Enveloped {
        // Boxed, so that the future of a plain read stays small.
        return Box::pin(read_as_json(&app, &parameters, &key, tag.as_deref())).await;
    }
    let state = app.shared.state();
    let (selected, kind) = find(&state.config, &parameters, &key, tag.as_deref())?;
    let data_key = state.data_keys.get(&key, selected.content());
    Ok((
        headers(selected, kind, data_key),
        text(&selected.content().text),
    )
        .into_response())
}

async fn read_as_json(
    app: &App,
    parameters: &Parameters,
    key: &Key,
    tag: Option<&str>,
) -> Result<Response, Refusal> {
    let (configs, data_keys) = search::copy_state(app);
    let (selected, kind) = find(&configs, parameters, key, tag)?;
    let data_key = data_keys.get(key, selected.content());
    let content = app.encodings.content(key, selected).await?;
    let answer = parameters.style.spliced(|json| {
        if parameters.interface == Interface::V3 {
            json.push(r#"{"content":"#);
            json.push_content(content);
            json.end_with_fields(&v3::Queried::new(selected, kind, data_key));
        } else {
            json.push_content(content);
        }
    })?;
    let mut headers = headers(selected, kind, data_key);
    headers.remove(header::CONTENT_TYPE);
    Ok((headers, answer).into_response())
}

/// Finds a client's content, and its type.
fn find<'a>(
    configs: &'a crate::store::config::State,
    parameters: &Parameters,
    key: &Key,
    tag: Option<&str>,
) -> Result<(Selected<'a>, Kind), Refusal> {
    let published = configs.get(key);
    let selected = published.and_then(|it| select(it, parameters, tag));
    let (Some(published), Some(selected)) = (published, selected) else {
        let text = "config data not exist\n";
        return Err(Refusal::new(StatusCode::NOT_FOUND, text));
    };
    let kind = published.main.as_ref().map_or(Kind::Text, |main| main.kind);
    Ok((selected, kind))
}

/// Selects a client's content: the one for the tag that it asks for, and no other; or else the one
/// for its address, the tag in its header, or everybody.
fn select<'a>(
    published: &'a Published,
    parameters: &Parameters,
    tag: Option<&str>,
) -> Option<Selected<'a>> {
    let selected = published.select(
        &parameters.client,
        tag.or(parameters.header("Vipserver-Tag")),
    );
    match (tag, selected) {
        (Some(_), Some(Selected::Main(_))) => None,
        (_, selected) => selected,
    }
}

fn headers(selected: Selected<'_>, kind: Kind, data_key: Option<&Arc<str>>) -> HeaderMap {
    let mut headers = no_cache();
    let mut add = |name: &'static str, value: Cow<'_, str>| {
        if let Ok(value) = HeaderValue::from_str(&value) {
            headers.insert(HeaderName::from_static(name), value);
        }
    };
    add("content-type", kind.content_type().into());
    add("config-type", kind.name().into());
    add("content-md5", selected.content().md5.to_string().into());
    add("last-modified", http_date(selected.modified_ms()).into());
    if let Some(data_key) = data_key {
        add("encrypted-data-key", data_key.as_ref().into());
    }
    match selected {
        Selected::Main(_) => {}
        Selected::Tag(tag, _) => add("vipserver-tag", tag.into()),
        Selected::Beta(_) => add("isbeta", "true".into()),
    }
    headers
}

fn no_cache() -> HeaderMap {
    let headers = [
        (header::PRAGMA, "no-cache"),
        (header::EXPIRES, "Thu, 01 Jan 1970 00:00:00 GMT"),
        (header::CACHE_CONTROL, "no-cache,no-store"),
    ];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    headers.into_iter().collect()
}

async fn remove(State(app): State<Arc<App>>, parameters: Parameters) -> Result<Response, Refusal> {
    let source = source(&parameters);
    if parameters.is("delType", "ids") {
        let ids = ids(&parameters.required("ids")?)?;
        let ids = removable(&app, &parameters, ids).await?;
        let conditions = removal_conditions(&app, &parameters, &ids).await?;
        let change = ConfigIf::new(conditions, Change::RemoveIds { ids, source });
        app.change_config_if(change).await?;
        return parameters.style.result(&RestResult::success(true));
    }
    let key = checks::key(&parameters, Action::Write)?;
    if parameters.is("beta", "true") {
        let target = Target::Beta(String::new());
        let change = Change::Remove {
            key: key.clone(),
            target,
            source,
        };
        app.change_config_if(checked(&parameters, &key, change)?)
            .await?;
        return parameters
            .style
            .result(&RestResult::new(200, Some("stop beta ok"), Some(true)));
    }
    let target = match checks::tag(&parameters)? {
        Some(tag) => Target::Tag(tag),
        None => Target::Everybody,
    };
    let change = Change::Remove {
        key: key.clone(),
        target,
        source,
    };
    let answer = app
        .change_config_if(checked(&parameters, &key, change)?)
        .await?;
    parameters.style.json(&(answer == Answer::Done))
}

/// The console's conditions for a removal by ids: no change after `unchangedSince`, and no beta.
/// Its list shows no betas, and a beta outlasts its configuration.
async fn removal_conditions(
    app: &App,
    parameters: &Parameters,
    ids: &[u64],
) -> Result<Vec<Condition>, Refusal> {
    if !parameters.is_of_console() {
        return Ok(Vec::new());
    }
    let since = parameters.number("unchangedSince")?;
    app.catch_up().await?; // An id that is unknown here would get no conditions.
    let state = app.shared.state().config.clone();
    let found = ids.iter().filter_map(|id| state.by_id(*id));
    let conditions = found.flat_map(|(key, _)| {
        let is_unchanged = since.map(|since| Condition::UnchangedSince(key.clone(), since));
        std::iter::once(Condition::Beta(key.clone(), ABSENT)).chain(is_unchanged)
    });
    Ok(conditions.collect())
}

/// The ids that go into the log, if the sender may remove all of them.
///
/// An id that is unknown here is left out: by the time the change is applied, it may belong to
/// anybody's configuration. A known id never gets another name.
async fn removable(app: &App, parameters: &Parameters, ids: Vec<u64>) -> Result<Vec<u64>, Refusal> {
    if parameters.limited_user().is_none() {
        return Ok(ids);
    }
    let mut state = app.shared.state().config.clone();
    if ids.iter().any(|id| state.by_id(*id).is_none()) {
        // Another server may have acknowledged it a moment ago.
        app.catch_up().await?;
        state = app.shared.state().config.clone();
    }
    let known = ids
        .into_iter()
        .filter_map(|id| Some((id, state.by_id(id)?.0)));
    known
        .map(|(id, key)| checks::authorize(parameters, Action::Write, key).map(|()| id))
        .collect()
}

/// A list of ids, separated by commas.
fn ids(list: &str) -> Result<Vec<u64>, Refusal> {
    let ids = list.split(',').map(str::trim).filter(|id| !id.is_empty());
    let ids = ids.map(|id| {
        let wrong = |_| Refusal::illegal(format!("For input string: \"{id}\""));
        id.parse().map_err(wrong)
    });
    ids.collect()
}
