//! The handlers that export and import configurations, and copy them from one namespace to another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use serde::{Deserialize, Serialize};

use super::search::{Filter, copy_state};
use super::unzip::Damage;
use super::zip::{Item, MAX_BYTES, MAX_FILES, Unpacked, Unrecognized, pack, unpack};
use super::{checks, ids, source};
use crate::app::App;
use crate::app::cost;
use crate::error::Refusal;
use crate::http::charset::Charset;
use crate::http::envelope::{Style, enveloped};
use crate::http::parameters::Parameters;
use crate::http::responses::{RestResult, body, file_date};
use crate::store::access::permission::Action;
use crate::store::checked::{Condition, ConfigIf, Editable};
use crate::store::config::content::{Content, Kind};
use crate::store::config::description::{Description, unless_erased};
use crate::store::config::key::Key;
use crate::store::config::state::{Answer, Change, Config, Policy, Publish, Target};

/// The memory of a configuration on its way to the log or into an archive, without its content.
const ITEM_BYTES: usize = 4 << 10;

fn item((key, config): (&Key, &Config)) -> Item {
    Item {
        group: key.group().into(),
        data_id: key.data_id().into(),
        content: config.content.text.to_string(),
        kind: Some(config.kind.name().into()),
        desc: unless_erased(&config.description.desc).map(str::to_owned),
        app_name: config.description.app_name.as_deref().map(str::to_owned),
        tags: config.description.tags.clone(),
    }
}

pub(super) fn export(app: &App, parameters: &Parameters) -> Result<Response, Refusal> {
    let state = app.shared.state().config.clone();
    let ids = ids(&parameters.get("ids").unwrap_or_default())?;
    let found: Vec<_> = if ids.is_empty() {
        let filter = Filter::new(parameters, true, &state)?;
        filter
            .page((1, MAX_FILES + 1), |key, config| (key, config))?
            .page_items
    } else {
        ids.iter().filter_map(|id| state.by_id(*id)).collect()
    };
    for (key, _) in &found {
        checks::authorize(parameters, Action::Read, key)?;
    }
    let bytes: usize = found.iter().map(|(_, it)| it.content.text.len()).sum();
    if found.len() > MAX_FILES || bytes as u64 > MAX_BYTES {
        return Err(Refusal::illegal(format!(
            "an archive has at most {MAX_FILES} configurations with {MAX_BYTES} bytes: export fewer at a time"
        )));
    }
    // Texts and archive, while it is made.
    cost::charge(3 * bytes + ITEM_BYTES * found.len())?;
    let items: Vec<Item> = found.into_iter().map(item).collect();
    let is_v2 = parameters.is("exportV2", "true");
    let archive = pack(&items, is_v2).map_err(Refusal::internal)?;
    drop(items);
    cost::reduce_to(0);
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = file_date(now.map_or(0, |since| since.as_millis() as u64));
    let name = format!("attachment;filename=nacos_config_export_{now}.zip");
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, &name),
    ];
    Ok((headers, body(archive)?).into_response())
}

/// The results that Nacos knows, with its texts.
#[derive(Clone, Copy)]
enum Failed {
    NoNamespace,
    Metadata,
    Unreadable,
    Empty,
    NothingSelected,
}

impl Failed {
    fn code(self) -> (u32, &'static str) {
        match self {
            Self::NoNamespace => (100_001, "目标 namespace 不存在"),
            Self::Metadata => (100_002, "导入的元数据非法"),
            Self::Unreadable => (100_004, "解析数据失败"),
            Self::Empty => (100_005, "导入的文件数据为空"),
            Self::NothingSelected => (100_006, "没有选择任何配置"),
        }
    }

    fn answer(self, style: Style) -> Result<Response, Refusal> {
        let (code, message) = self.code();
        let data = serde_json::json!({ "succCount": 0 });
        answer(style, &RestResult::new(code, Some(message), Some(data)))
    }
}

/// Answers an import or a copy. A failure has the same code in all versions.
fn answer(style: Style, result: &RestResult<impl Serialize>) -> Result<Response, Refusal> {
    if style == Style::Enveloped && result.code != 200 {
        return enveloped(result.code, "nothing was imported", &result.data);
    }
    style.result(result)
}

/// Nacos has no code of its own for an archive beyond the limits. The answers of v3 and the console
/// show only `data`.
fn too_large(style: Style) -> Result<Response, Refusal> {
    let limit = format!(
        "an archive has at most {MAX_FILES} configurations with {MAX_BYTES} bytes: import it in parts"
    );
    let data = serde_json::json!({ "succCount": 0, "limit": limit });
    answer(
        style,
        &RestResult::new(Failed::Unreadable.code().0, Some(&limit), Some(data)),
    )
}

#[derive(Serialize)]
struct Named {
    #[serde(rename = "dataId")]
    data_id: String,
    group: String,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Outcome {
    succ_count: usize,
    skip_count: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    fail_data: Vec<Named>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skip_data: Vec<Named>,
    /// Only for the console, like the next two fields: skipped because of `unchangedSince`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changed_data: Vec<Named>,
    /// Skipped because a later item has the same key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    repeated_data: Vec<Named>,
    /// Published, while some clients keep a beta.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    beta_data: Vec<Named>,
    #[serde(skip_serializing_if = "Option::is_none")]
    unrecognized_count: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unrecognized_data: Vec<Unrecognized>,
}

impl Outcome {
    fn with_unrecognized(self, unrecognized_data: Vec<Unrecognized>) -> Self {
        let unrecognized_count = Some(unrecognized_data.len()).filter(|count| *count > 0);
        Self {
            unrecognized_count,
            unrecognized_data,
            ..self
        }
    }
}

/// The namespace for new configurations, if there is one.
fn namespace(app: &App, parameters: &Parameters, name: &str) -> Result<Option<Arc<str>>, Refusal> {
    let id = checks::tenant(parameters.get(name).as_deref().unwrap_or_default())?;
    let exists = id.is_empty() || app.shared.state().config.namespaces().contains_key(&id);
    Ok(exists.then_some(id))
}

fn policy(parameters: &Parameters) -> Result<Policy, Refusal> {
    match parameters.given("policy").as_deref() {
        None | Some("ABORT") => Ok(Policy::Abort),
        Some("SKIP") => Ok(Policy::Skip),
        Some("OVERWRITE") => Ok(Policy::Overwrite),
        Some(other) => Err(Refusal::illegal(format!(
            "No enum constant com.alibaba.nacos.config.server.model.SameConfigPolicy.{other}"
        ))),
    }
}

/// The condition that a publication loses no change after the one with the number `since`. It
/// loses none if the configuration `current` has its values already, as after an earlier attempt.
fn loses_nothing(publish: &Publish, current: Option<&Config>, since: u64) -> Condition {
    let is_same = |config: &&Config| {
        config.content.md5 == publish.content.md5
            && config.kind == publish.kind
            && publish.description.leaves(&config.description)
    };
    match current.filter(is_same) {
        Some(config) => Condition::Config(publish.key.clone(), config.fingerprint()),
        None => Condition::UnchangedSince(publish.key.clone(), since),
    }
}

/// Publishes all together, or one after the other if the order matters: the first that exists may
/// end it, or a key occurs twice. Nothing is published unless the sender may write all. `data_keys`
/// has the keys of the encrypted items, by position. With the console's `unchangedSince`, the
/// number of a change in the history, a configuration with a later change is not replaced, and only
/// the last item of a key is published.
async fn publish(
    app: &App,
    parameters: &Parameters,
    namespace: &str,
    items: Vec<Item>,
    mut data_keys: BTreeMap<usize, Arc<str>>,
) -> Result<Outcome, Refusal> {
    let (policy, source) = (policy(parameters)?, source(parameters));
    cost::charge(items.iter().map(|it| ITEM_BYTES + it.content.len()).sum())?;
    let mut checked = Vec::new();
    for item in items {
        let key = checks::named(namespace, &item.group, &item.data_id)?;
        checks::authorize(parameters, Action::Write, &key)?;
        checks::lengths(&key)?;
        checks::content(&item.content)?;
        checked.push((key, item));
    }
    let positions = checked.iter().zip(0..);
    let last: BTreeMap<_, usize> = positions.map(|((key, _), at)| (key.clone(), at)).collect();
    let is_ordered = policy == Policy::Abort || last.len() < checked.len() || !data_keys.is_empty();
    let since = parameters.number("unchangedSince")?;
    let since: Option<u64> = since.filter(|_| policy == Policy::Overwrite);
    let configs = app.shared.state().config.clone();
    let mut outcome = Outcome::default();
    let mut names = Vec::new();
    let mut changes = Vec::new();
    for (at, (key, item)) in checked.into_iter().enumerate() {
        let named = Named {
            data_id: item.data_id,
            group: item.group,
        };
        if since.is_some() && last[&key] != at {
            outcome.repeated_data.push(named);
            continue;
        }
        let kind = item.kind.as_deref().filter(|kind| !kind.trim().is_empty());
        let kind = kind.map_or_else(|| Kind::of_file(key.data_id()), |it| Kind::new(Some(it)));
        names.push((key.clone(), named));
        let change = Publish {
            kind,
            key,
            target: Target::Everybody,
            content: Content::new(item.content),
            description: Description {
                app_name: item.app_name.map(Arc::from),
                desc: item.desc,
                tags: item.tags,
                ..Description::default()
            }
            .erasing(),
            source: source.clone(),
            policy,
        };
        let condition = since.map(|it| loses_nothing(&change, configs.config(&change.key), it));
        changes.push(ConfigIf {
            data_key: data_keys.remove(&at),
            ..ConfigIf::new(Vec::from_iter(condition), Change::Publish(Box::new(change)))
        });
    }
    drop(configs); // The changes would copy what they share with it.
    let mut answers = Vec::new();
    if is_ordered || (since.is_some() && !app.has_checked_changes()) {
        for change in changes {
            answers.push(app.propose_config_if(change).await?);
            if policy == Policy::Abort && answers.last() == Some(&Answer::Refused) {
                break;
            }
        }
    } else if since.is_some() {
        answers = app.propose_all(changes).await?;
    } else {
        let changes = changes.into_iter().map(|it| it.change);
        answers = app.propose_all(changes.collect()).await?;
    }
    let configs = app.shared.state().config.clone();
    let mut names = names.into_iter();
    for (answer, (key, named)) in answers.into_iter().zip(&mut names) {
        match (answer, policy) {
            (Answer::Done, _) => {
                outcome.succ_count += 1;
                if parameters.is_of_console() && configs.beta(&key).is_some() {
                    outcome.beta_data.push(named);
                }
            }
            (Answer::Conflict(_), _) => outcome.changed_data.push(named),
            (Answer::Refused, Policy::Abort) => outcome.fail_data.push(named),
            (Answer::Refused, _) => {
                outcome.skip_count += 1;
                outcome.skip_data.push(named);
            }
        }
    }
    outcome.skip_data.extend(names.map(|(_, named)| named));
    Ok(outcome)
}

/// Checks that a publication could have this description.
fn check_description(item: &Item) -> Result<(), Refusal> {
    for (name, text, most) in [
        ("appName", &item.app_name, 128),
        ("desc", &item.desc, 128),
        ("config_tags", &item.tags, 5 * 65),
    ] {
        if text
            .as_ref()
            .is_some_and(|text| text.chars().count() > most)
        {
            return Err(Refusal::illegal(format!("too long {name}, over {most}")));
        }
    }
    Ok(())
}

/// Moves the files that can be no configurations to the skipped ones, so that they do not keep the
/// others from being imported.
fn skip_invalid(unpacked: &mut Unpacked, namespace: &str) {
    for item in std::mem::take(&mut unpacked.items) {
        let key = checks::named(namespace, &item.group, &item.data_id);
        let checked = key.and_then(|key| checks::lengths(&key));
        let checked = checked.and_then(|()| check_description(&item));
        match checked.and_then(|()| checks::content(&item.content)) {
            Ok(()) => unpacked.items.push(item),
            Err(refusal) => {
                let name = format!("{}/{}", item.group, item.data_id);
                unpacked.skip(name, refusal.reason());
            }
        }
    }
}

pub(super) async fn import(app: &App, parameters: Parameters) -> Result<Response, Refusal> {
    parameters.authorize_some(Action::Write)?;
    if parameters.body.is_empty() {
        return Failed::Empty.answer(parameters.style);
    }
    let Some(namespace) = namespace(app, &parameters, "namespace")? else {
        return Failed::NoNamespace.answer(parameters.style);
    };
    cost::offload().await;
    cost::reduce_to(parameters.bytes()); // The form around the file is gone.
    let charset = Charset(parameters.first("charset"));
    let mut unpacked = match unpack(&parameters.body, charset) {
        Ok(unpacked) => unpacked,
        Err(Damage::Archive) => return Failed::Unreadable.answer(parameters.style),
        Err(Damage::TooLarge) => return too_large(parameters.style),
        Err(Damage::Refused(refusal)) => return Err(refusal),
        Err(Damage::Metadata) => return Failed::Metadata.answer(parameters.style),
    };
    skip_invalid(&mut unpacked, &namespace);
    // The console repeats an import only for the conflicts that its user has seen.
    if let Some(keys) = parameters
        .get("keys")
        .filter(|_| parameters.is_of_console())
    {
        let keys = BTreeSet::from_iter(keys.split(',').filter_map(|key| key.split_once('/')));
        (unpacked.items).retain(|it| keys.contains(&(&*it.group, &*it.data_id)));
    }
    let contents = unpacked.items.iter().map(|it| it.content.capacity());
    let skipped = unpacked
        .unrecognized
        .iter()
        .map(|it| ITEM_BYTES + it.name.len());
    cost::reduce_to(parameters.bytes() + contents.chain(skipped).sum::<usize>());
    let (code, message) = if unpacked.items.is_empty() {
        Failed::Empty.code()
    } else {
        (200, "导入成功")
    };
    let outcome = publish(
        app,
        &parameters,
        &namespace,
        unpacked.items,
        BTreeMap::new(),
    )
    .await?;
    let outcome = outcome.with_unrecognized(unpacked.unrecognized);
    answer(
        parameters.style,
        &RestResult::new(code, Some(message), Some(outcome)),
    )
}

/// Copies configurations, also under other names.
pub(super) async fn duplicate(app: &App, parameters: Parameters) -> Result<Response, Refusal> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Selected {
        #[serde(alias = "configId")]
        cfg_id: serde_json::Value,
        #[serde(alias = "targetDataId")]
        data_id: Option<String>,
        #[serde(alias = "targetGroupName")]
        group: Option<String>,
    }
    parameters.required("tenant")?;
    parameters.authorize_some(Action::Read)?;
    parameters.authorize_some(Action::Write)?;
    cost::offload().await;
    cost::charge(cost::json_bytes(&parameters.body))?;
    let selected: Vec<Selected> = serde_json::from_slice(&parameters.body)
        .map_err(|error| Refusal::illegal(error.to_string()))?;
    if selected.len() > MAX_FILES {
        return Err(Refusal::illegal(format!(
            "at most {MAX_FILES} configurations are copied at a time"
        )));
    }
    if selected.is_empty() {
        return Failed::NothingSelected.answer(parameters.style);
    }
    let Some(namespace) = namespace(app, &parameters, "tenant")? else {
        return Failed::NoNamespace.answer(parameters.style);
    };
    let (state, all_data_keys) = copy_state(app);
    let (mut originals, mut copies, mut bytes) = (Vec::new(), Unpacked::default(), 0);
    for selected in selected {
        // A number, or the same as text.
        let id = selected.cfg_id.to_string();
        let id = id.trim_matches('"');
        let Some(found) = id.parse().ok().and_then(|id| state.by_id(id)) else {
            copies.skip(format!("{id:.100}"), "no configuration has this id");
            continue;
        };
        checks::authorize(&parameters, Action::Read, found.0)?;
        bytes += found.1.content.text.len() as u64;
        if bytes > MAX_BYTES {
            let text = format!("at most {MAX_BYTES} bytes are copied at a time");
            return Err(Refusal::illegal(text));
        }
        originals.push((found, selected));
    }
    cost::charge(bytes as usize)?;
    let mut data_keys = BTreeMap::new();
    for (found, selected) in originals {
        if let Some(data_key) = all_data_keys.get(found.0, &found.1.content) {
            data_keys.insert(copies.items.len(), data_key.clone());
        }
        let given = |name: Option<String>| name.filter(|name| !name.trim().is_empty());
        let mut item = item(found);
        item.data_id = given(selected.data_id).unwrap_or(item.data_id);
        item.group = given(selected.group).unwrap_or(item.group);
        copies.items.push(item);
    }
    if copies.items.is_empty() {
        return Failed::Empty.answer(parameters.style);
    }
    let outcome = publish(app, &parameters, &namespace, copies.items, data_keys).await?;
    let message = Some(if copies.unrecognized.is_empty() {
        "Clone Completed Successfully"
    } else {
        "Clone incomplete: unrecognizedData names the ids that do not exist"
    });
    let outcome = outcome.with_unrecognized(copies.unrecognized);
    answer(
        parameters.style,
        &RestResult::new(200, message, Some(outcome)),
    )
}
