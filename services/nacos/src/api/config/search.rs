//! Lists and details of configurations.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Serialize;

use super::{checks, v3};
use crate::api::access::rights::Readable;
use crate::app::App;
use crate::app::cost;
use crate::app::turns::{Deadline, WORK_LIMIT};
use crate::error::{Code, Refusal};
use crate::http::parameters::{Interface, Parameters};
use crate::http::responses::RestResult;
use crate::store::access::permission::{Action, Resource};
use crate::store::conditional::DataKeys;
use crate::store::config::content::{Content, Kind};
use crate::store::config::description::unless_erased;
use crate::store::config::key::{Key, normal_tenant};
use crate::store::config::source::Source;
use crate::store::config::state::{Beta, Config};
use crate::store::pattern::Like;

/// The contents on a page together.
const MAX_PAGE_BYTES: usize = 32 << 20;
/// The memory of an item on a page, without its data id.
const ITEM_BYTES: usize = 512;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Page<T> {
    pub(super) total_count: usize,
    pub(super) page_number: usize,
    pub(super) pages_available: usize,
    pub(super) page_items: Vec<T>,
}

impl<T> Page<T> {
    /// The page that a request asks for, with its items.
    pub(crate) fn asked(parameters: &Parameters, page_items: Vec<T>, total_count: usize) -> Self {
        let number = |name| {
            parameters
                .number(name)
                .ok()
                .flatten()
                .unwrap_or(1_usize)
                .max(1)
        };
        Self {
            total_count,
            page_number: number("pageNo"),
            pages_available: total_count.div_ceil(number("pageSize")),
            page_items,
        }
    }

    /// A page of items whose number is known. Those after the page are not looked at.
    fn of_counted<U>(
        items: impl Iterator<Item = U>,
        total_count: usize,
        (number, size): (usize, usize),
        show: impl FnMut(U) -> Option<T>,
    ) -> Self {
        let first = (number - 1).saturating_mul(size);
        Self {
            total_count,
            page_number: number,
            pages_available: total_count.div_ceil(size),
            page_items: items.skip(first).take(size).filter_map(show).collect(),
        }
    }

    /// A page of the items, which are counted to the end.
    pub(crate) fn new<U>(
        items: impl Iterator<Item = U>,
        (number, size): (usize, usize),
        show: impl Fn(U) -> T,
    ) -> Self {
        let first = (number - 1).saturating_mul(size);
        let (mut total_count, mut page_items) = (0, Vec::new());
        for item in items {
            if total_count >= first && total_count - first < size {
                page_items.push(show(item));
            }
            total_count += 1;
        }
        Self {
            total_count,
            page_number: number,
            pages_available: total_count.div_ceil(size),
            page_items,
        }
    }
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    id: String,
    data_id: String,
    group: String,
    content: Arc<str>,
    md5: String,
    tenant: String,
    app_name: Option<Arc<str>>,
    #[serde(rename = "type")]
    kind: Option<&'static str>,
    encrypted_data_key: Arc<str>,
}

/// The data key of a content. As in Nacos, it is empty if the content is not encrypted.
fn data_key(data_keys: &DataKeys, key: &Key, content: &Content) -> Arc<str> {
    data_keys.get(key, content).cloned().unwrap_or_default()
}

/// The configurations and their data keys at one moment. Clients read and change the state while a
/// search runs.
pub(super) fn copy_state(app: &App) -> (crate::store::config::State, DataKeys) {
    let state = app.shared.state();
    (state.config.clone(), state.data_keys.clone())
}

impl Item {
    fn new(key: &Key, config: &Config, data_keys: &DataKeys) -> Self {
        Self {
            id: config.id.to_string(),
            data_id: key.data_id().into(),
            group: key.group().into(),
            content: config.content.text.clone(),
            md5: config.content.md5.to_string(),
            tenant: key.tenant().into(),
            app_name: config.description.app_name.clone(),
            kind: Some(config.kind.name()),
            encrypted_data_key: data_key(data_keys, key, &config.content),
        }
    }
}

/// An item of a list without contents.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Brief<'a> {
    id: String,
    data_id: &'a str,
    group: &'a str,
    md5: String,
    tenant: &'a str,
    app_name: Option<&'a str>,
    #[serde(rename = "type")]
    kind: &'static str,
    create_time: u64,
    modify_time: u64,
}

impl<'a> Brief<'a> {
    fn new(key: &'a Key, config: &'a Config) -> Self {
        Self {
            id: config.id.to_string(),
            data_id: key.data_id(),
            group: key.group(),
            md5: config.content.md5.to_string(),
            tenant: key.tenant(),
            app_name: config.description.app_name.as_deref(),
            kind: config.kind.name(),
            create_time: config.created_ms,
            modify_time: config.modified_ms,
        }
    }
}

/// A search term, which is compared with a name or a content.
struct Term {
    text: String,
    /// The pattern, if the text has a `*` that stands for any text.
    like: Option<Like>,
}

impl Term {
    fn new(text: String, has_stars: bool) -> Self {
        let like = (has_stars && text.contains('*')).then(|| Like::new(&text));
        Self { text, like }
    }

    fn matches(&self, text: &str) -> bool {
        (self.like.as_ref()).map_or_else(|| self.text == text, |like| like.matches(text))
    }

    /// An empty term admits all texts.
    fn admits(&self, text: &str) -> bool {
        self.text.is_empty() || self.matches(text)
    }

    /// The text, if it stands for one name.
    fn exact(&self) -> Option<&str> {
        (!self.text.is_empty() && self.like.is_none()).then_some(&self.text)
    }
}

/// The conditions of a search for configurations.
pub(super) struct Filter<'a> {
    tenant: Term,
    data_id: Term,
    group: Term,
    app_name: Option<String>,
    tags: BTreeSet<String>,
    /// `None`: all types.
    kinds: Option<Vec<Kind>>,
    content: Term,
    /// `None`: the sender may read all results.
    readable: Option<Readable>,
    deadline: Deadline,
    all: &'a crate::store::config::State,
}

impl<'a> Filter<'a> {
    /// # Errors
    /// The sender may not read all that its names can match.
    pub(super) fn new(
        parameters: &Parameters,
        has_stars: bool,
        all: &'a crate::store::config::State,
    ) -> Result<Self, Refusal> {
        let text = |name| {
            let value = parameters.given(name).unwrap_or_default();
            value.trim().to_owned()
        };
        let tags = text("config_tags");
        let tags = tags.split(',').filter(|tag| !tag.is_empty());
        let mut filter = Self {
            tenant: Term::new(normal_tenant(&text("tenant")).into(), has_stars),
            data_id: Term::new(text("dataId"), has_stars),
            group: Term::new(text("group"), has_stars),
            app_name: Some(text("appName")).filter(|name| !name.is_empty()),
            tags: tags.map(str::to_owned).collect(),
            kinds: parameters.given("types").map(|names| Kind::listed(&names)),
            content: Term::new(text("content"), has_stars),
            readable: None,
            deadline: Deadline::after(WORK_LIMIT, "the search"),
            all,
        };
        let matched = || {
            Resource::config(
                &filter.tenant.text,
                &filter.group.text,
                &filter.data_id.text,
            )
        };
        filter.readable = parameters.authorize_list(matched)?;
        Ok(filter)
    }

    /// A page of the results, in the order of the names. A search has to count them all; a plain
    /// list knows their number.
    pub(super) fn page<T>(
        &self,
        page: (usize, usize),
        show: impl Fn(&'a Key, &'a Config) -> T,
    ) -> Result<Page<T>, Refusal> {
        let show = |key: &'a Key, config| {
            cost::charge(ITEM_BYTES + key.data_id().len()).map(|()| show(key, config))
        };
        let keys = self
            .candidates()
            .take_while(|_| self.deadline.check().is_ok());
        let with_config = |key| Some((key, self.all.config(key)?));
        let page = match self.known_count() {
            Some(count) => Page::of_counted(keys, count, page, with_config),
            None => {
                let named = keys
                    .filter(|key| self.matches_name(key))
                    .filter_map(with_config);
                Page::new(
                    named.filter(|(_, config)| self.matches(config)),
                    page,
                    |found| found,
                )
            }
        };
        self.deadline.check()?;
        let items = page
            .page_items
            .into_iter()
            .map(|(key, config)| show(key, config));
        Ok(Page {
            total_count: page.total_count,
            page_number: page.page_number,
            pages_available: page.pages_available,
            page_items: items.collect::<Result<_, _>>()?,
        })
    }

    /// The keys of the tenant, or only those of a group or a name if it is given in full.
    fn candidates(&self) -> impl Iterator<Item = &'a Key> + '_ {
        let group = self.group.exact();
        let data_id = group.and(self.data_id.exact());
        let index = self.all.index();
        let tenants = index.tenants();
        let tenants = tenants.filter(|tenant| self.tenant.matches(tenant));
        tenants.flat_map(move |tenant| {
            let first = Key::new(tenant, group.unwrap_or(""), data_id.unwrap_or(""));
            index.starting_at(first).take_while(move |key| {
                group.is_none_or(|group| group == key.group())
                    && data_id.is_none_or(|data_id| data_id == key.data_id())
            })
        })
    }

    /// The number of results, if it is that of all configurations of one tenant.
    fn known_count(&self) -> Option<usize> {
        let is_any = |term: &Term| term.admits("");
        let is_all = [&self.data_id, &self.group, &self.content]
            .into_iter()
            .all(is_any)
            && self.app_name.is_none()
            && self.tags.is_empty()
            && self.kinds.is_none()
            && self.readable.is_none()
            && self.tenant.like.is_none();
        is_all.then(|| self.all.index().count(&self.tenant.text))
    }

    fn matches_name(&self, key: &Key) -> bool {
        self.data_id.admits(key.data_id())
            && self.group.admits(key.group())
            && (self.readable.as_ref()).is_none_or(|it| it.includes(&key.into()))
    }

    fn matches(&self, config: &Config) -> bool {
        let description = &config.description;
        let own_tags = description.tags.as_deref().unwrap_or_default();
        (self.app_name.is_none() || self.app_name.as_deref() == description.app_name.as_deref())
            && (self.tags.is_empty() || own_tags.split(',').any(|tag| self.tags.contains(tag)))
            && (self.kinds.as_ref()).is_none_or(|kinds| kinds.contains(&config.kind))
            && self.content.admits(&config.content.text)
    }
}

pub(super) fn page(app: &App, parameters: &Parameters, is_blur: bool) -> Result<Response, Refusal> {
    let (data_id, group) = (
        parameters.required("dataId")?,
        parameters.required("group")?,
    );
    let number = |name| {
        let missing = || {
            Refusal::internal(format!("Required int parameter '{name}' is not present"))
                .with_code(Code::Missing)
        };
        parameters.number::<i32>(name)?.ok_or_else(missing)
    };
    let (number, size) = (number("pageNo")?, number("pageSize")?);
    if number <= 0 || size <= 0 {
        return Err(Refusal::internal(format!(
            "serialize page error, dataId={data_id}, group={group};caused: pageNo and pageSize must be greater than zero"
        )).with_code(Code::Invalid));
    }
    let (state, data_keys) = copy_state(app);
    let filter = Filter::new(parameters, is_blur, &state)?;
    let page = (number as usize, size as usize);
    if parameters.interface == Interface::V3 {
        return parameters.style.json(&filter.page(page, v3::Basic::new)?);
    }
    if parameters.is("withContent", "false") {
        return app.json(&filter.page(page, Brief::new)?);
    }
    let page = filter.page(page, |key, config| Item::new(key, config, &data_keys))?;
    let bytes: usize = page.page_items.iter().map(|item| item.content.len()).sum();
    if bytes > MAX_PAGE_BYTES {
        return Err(Refusal::illegal(format!(
            "the contents on this page have {bytes} bytes, and {MAX_PAGE_BYTES} are possible: ask for less than {size} at a time"
        )));
    }
    app.json(&page)
}

/// All configurations of a namespace, without their contents.
pub(super) async fn of_namespace(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Listed<'a> {
        #[serde(flatten)]
        brief: Brief<'a>,
        last_modified: u64,
        content: Option<()>,
        encrypted_data_key: Option<()>,
    }

    checks::tenant(&parameters.required("tenant")?)?;
    let state = app.shared.state().config.clone();
    let filter = Filter::new(&parameters, false, &state)?;
    if parameters.interface == Interface::V3 {
        let all = filter.page((1, usize::MAX), v3::Basic::new)?;
        return parameters.style.json(&all.page_items);
    }
    let all = filter.page((1, usize::MAX), |key, config| Listed {
        brief: Brief::new(key, config),
        last_modified: config.modified_ms,
        content: None,
        encrypted_data_key: None,
    })?;
    parameters.style.json(&all.page_items)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Detail<'a> {
    #[serde(flatten)]
    item: Item,
    #[serde(flatten)]
    advanced: Advanced<'a>,
}

/// The details of a configuration: its times of creation and change, its last publisher, whom
/// Nacos names as its creator, and its description.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Advanced<'a> {
    create_time: u64,
    modify_time: u64,
    create_user: Option<&'a str>,
    create_ip: Option<&'a str>,
    desc: Option<&'a str>,
    #[serde(rename = "use")]
    usage: Option<&'a str>,
    effect: Option<&'a str>,
    schema: Option<&'a str>,
    config_tags: Option<&'a str>,
}

impl<'a> Advanced<'a> {
    fn new(config: &'a Config, publisher: Option<&'a Source>) -> Self {
        let description = &config.description;
        Self {
            create_time: config.created_ms,
            modify_time: config.modified_ms,
            create_user: publisher.and_then(|it| it.user.as_deref()),
            create_ip: publisher.map(|it| &*it.ip),
            desc: unless_erased(&description.desc),
            usage: unless_erased(&description.usage),
            effect: unless_erased(&description.effect),
            schema: unless_erased(&description.schema),
            config_tags: description.tags.as_deref(),
        }
    }
}

/// As in Nacos, nothing at all if there is no such configuration.
pub(super) async fn detail(app: &App, parameters: &Parameters) -> Result<Response, Refusal> {
    let key = checks::key(parameters, Action::Read)?;
    let (configs, data_keys) = copy_state(app);
    let Some(config) = configs.config(&key) else {
        return parameters.style.nothing();
    };
    let publisher = configs.last_publisher(&key, config);
    cost::prepare(4 * config.content.text.len()).await?;
    if parameters.interface == Interface::V3 {
        let data_key = data_key(&data_keys, &key, &config.content);
        return parameters
            .style
            .json(&v3::Detail::new(&key, config, publisher, data_key));
    }
    let detail = Detail {
        item: Item::new(&key, config, &data_keys),
        advanced: Advanced::new(config, publisher),
    };
    app.json(&parameters.fingerprinted(detail, config))
}

pub(super) async fn catalog(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Shown<'a> {
        #[serde(flatten)]
        advanced: Advanced<'a>,
        r#type: &'static str,
    }
    let key = checks::key(&parameters, Action::Read)?;
    let configs = app.shared.state().config.clone();
    let shown = configs.config(&key).map(|config| Shown {
        advanced: Advanced::new(config, configs.last_publisher(&key, config)),
        r#type: config.kind.name(),
    });
    app.json(&RestResult::new(200, None, shown))
}

/// The content that some clients get first.
pub(super) async fn beta(app: &App, parameters: &Parameters) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Shown {
        #[serde(flatten)]
        item: Item,
        beta_ips: String,
        modify_time: u64,
    }
    let key = checks::key(parameters, Action::Read)?;
    let (configs, data_keys) = copy_state(app);
    let beta = configs.beta(&key);
    cost::prepare(beta.map_or(0, |it| 4 * it.variant.content.text.len())).await?;
    if parameters.interface == Interface::V3 {
        let missing = || Refusal::new(StatusCode::NOT_FOUND, "the configuration has no beta");
        let beta = beta.ok_or_else(missing)?;
        let data_key = data_key(&data_keys, &key, &beta.variant.content);
        return parameters
            .style
            .json(&v3::Detail::of_beta(&key, beta, data_key));
    }
    let show = |beta: &Beta| Shown {
        item: Item {
            id: "0".into(),
            data_id: key.data_id().into(),
            group: key.group().into(),
            content: beta.variant.content.text.clone(),
            md5: beta.variant.content.md5.to_string(),
            tenant: key.tenant().into(),
            app_name: beta.app_name.clone(),
            kind: None,
            encrypted_data_key: data_key(&data_keys, &key, &beta.variant.content),
        },
        beta_ips: beta.ips.clone(),
        modify_time: beta.variant.modified_ms,
    };
    let shown = beta.map(|beta| parameters.fingerprinted(show(beta), beta));
    app.json(&RestResult::new(200, Some("query beta ok"), shown))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_numbered_from_one() {
        let page = |number, size| Page::new(0..5, (number, size), |it| it);
        assert_eq!(page(2, 2).page_items, [2, 3]);
        assert_eq!((page(1, 2).pages_available, page(3, 2).total_count), (3, 5));
        assert!(page(4, 2).page_items.is_empty());
        assert!(page(usize::MAX, usize::MAX).page_items.is_empty());
        for (number, size) in [
            (1, 1),
            (1, 2),
            (2, 2),
            (3, 2),
            (4, 2),
            (1, 9),
            (usize::MAX, 9),
        ] {
            let mut seen = 0;
            let items = (0..5).inspect(|_| seen += 1);
            let counted = Page::of_counted(items, 5, (number, size), Some);
            let expected = page(number, size);
            assert_eq!(counted.page_items, expected.page_items);
            assert_eq!(counted.pages_available, expected.pages_available);
            assert!(seen <= number.saturating_mul(size), "{seen} were looked at");
        }
    }
}
