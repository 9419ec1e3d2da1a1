//! The handlers for services, with their settings and clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use super::fields::Fields;
use super::json;
use super::loose::metadata;
use crate::api::config::search::Page;
use crate::app::App;
use crate::app::cost;
use crate::app::subscribers::SubscriberView;
use crate::error::{Code, Refusal};
use crate::http::envelope::Style;
use crate::http::parameters::Parameters;
use crate::http::responses::RestResult;
use crate::store::access::permission::Action;
use crate::store::naming::names::{DEFAULT_GROUP, Rejection, check_cluster, number, short_name};
use crate::store::naming::service::{Cluster, HealthChecker, Service, ServiceKey};
use crate::store::naming::state::{Change, Settings, State as NamingState};
use crate::store::naming::views::{self, ServiceView};
use crate::store::pattern::Like;

pub(super) async fn create(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Write)?;
    let settings = settings(fields, fields.get("protectThreshold").unwrap_or("0"))?;
    let change = if fields.is_on("ephemeral")? {
        Change::CreateEphemeralService { service, settings }
    } else {
        Change::CreateService { service, settings }
    };
    app.change_naming(parameters.style, change).await
}

pub(super) async fn update(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Write)?;
    let settings = settings(fields, fields.required("protectThreshold")?)?;
    let change = Change::UpdateService {
        service: service.clone(),
        settings,
    };
    app.edit_naming(&parameters, service, None, change).await
}

fn settings(fields: Fields<'_>, protect_threshold: &str) -> Result<Settings, Rejection> {
    let protect_threshold: f32 = number(protect_threshold)?;
    if !protect_threshold.is_finite() {
        let why = format!("protectThreshold is {protect_threshold}, and must be a number");
        return Err(Rejection::invalid(why));
    }
    Ok(Settings {
        protect_threshold,
        metadata: metadata(fields.text("metadata"))?,
        selector: fields
            .unless_null("selector")
            .map(selector)
            .transpose()?
            .flatten(),
    })
}

/// The expression of a label selector.
fn selector(text: &str) -> Result<Option<String>, Rejection> {
    // Nacos decodes this parameter twice, and some clients encode it twice.
    let decoded = form_urlencoded::parse(text.as_bytes())
        .next()
        .filter(|_| text.starts_with('%'));
    let text = decoded.as_ref().map_or(text, |(decoded, _)| decoded);
    let selector: serde_json::Value = serde_json::from_str(text).map_err(Rejection::failed)?;
    let expression = selector["expression"].as_str().unwrap_or_default();
    match selector["type"].as_str() {
        Some("none") => Ok(None),
        Some("label") => Ok(Some(expression.to_owned())),
        _ => {
            Err(Rejection::invalid("not match any type of selector!").with_code(Code::BadSelector))
        }
    }
}

pub(super) async fn selector_types(style: Style) -> Result<Response, Refusal> {
    style.result(&RestResult::success(["none", "label"]))
}

pub(super) async fn remove(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let service = Fields(&parameters).service(Action::Write)?;
    app.change_naming(parameters.style, Change::RemoveEmptyService(service))
        .await
}

/// The service that a request names, and its key.
pub(super) fn find(
    app: &App,
    parameters: &Parameters,
) -> Result<(ServiceKey, Arc<Service>), Refusal> {
    let key = Fields(parameters).service(Action::Read)?;
    let service = app.shared.state().naming.services.get(&key).cloned();
    match service {
        Some(service) => Ok((key, service)),
        None => Err(
            Rejection::failed(format_args!("service {} is not found!", key.name))
                .with_code(Code::NoService)
                .into(),
        ),
    }
}

pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let (key, service) = find(&app, &parameters)?;
    json(&ServiceView::in_full(&key.name, &key.namespace, &service))
}

pub(super) async fn checksum(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Checksum {
        checksum: String,
    }

    let (_, service) = find(&app, &parameters)?;
    json(&Checksum {
        checksum: views::checksum(service.revision),
    })
}

/// Services with their full names.
pub(super) type Listed<'a> = Vec<(&'a str, &'a Service)>;

/// The requested page of the services of a group or of all groups, and the number on all pages.
/// Without a filter, it looks only at the services on the page.
pub(super) fn page<'a>(
    state: &'a NamingState,
    fields: Fields<'_>,
    group: Option<&str>,
    filter: Option<impl Fn(&str, &Service) -> bool>,
) -> Result<(Listed<'a>, usize), Refusal> {
    let (namespace, readable) = fields.listed_namespace()?;
    let (keys, count) = state.listed(namespace, group);
    let with_service = |key: &'a ServiceKey| Some((&*key.name, &**state.services.get(key)?));
    if filter.is_none() && readable.is_none() {
        let page = fields.page(count)?;
        let keys = keys.take(page.end).skip(page.start);
        return Ok((keys.filter_map(with_service).collect(), count));
    }
    let all = keys
        .filter(|key| (readable.as_ref()).is_none_or(|it| it.includes(&(*key).into())))
        .filter_map(with_service)
        .filter(|(name, it)| filter.as_ref().is_none_or(|is_wanted| is_wanted(name, it)));
    let all: Listed<'a> = all.collect();
    Ok((all[fields.page(all.len())?].into(), all.len()))
}

pub(super) async fn list(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Names<'a> {
        V1 {
            doms: Vec<&'a str>,
            count: usize,
        },
        V2 {
            count: usize,
            services: Vec<&'a str>,
        },
    }

    let fields = Fields(&parameters);
    fields.required("pageNo")?;
    fields.required("pageSize")?;
    let group = Some(fields.get("groupName").unwrap_or(DEFAULT_GROUP)).filter(|it| *it != "*");
    let state = app.shared.state().naming.clone();
    fields.listed_namespace()?;
    let expression = fields
        .unless_null("selector")
        .map(selector)
        .transpose()?
        .flatten();
    let label = expression.as_deref().and_then(label);
    if !fields.is_v1() && label.is_none() && expression.is_some_and(|it| !it.trim().is_empty()) {
        let why = "Param 'selector' is illegal, a list takes SERVICE.metadata.KEY = 'VALUE' or INSTANCE.metadata.KEY = 'VALUE'";
        return Err(Rejection::invalid(why).into());
    }
    let count = state.services.len();
    let read = if label.is_some() {
        count
    } else {
        fields.page(count)?.len()
    };
    cost::prepare(read * 64).await?;
    let filter = label.map(|label| move |_: &str, it: &Service| label.selects(it));
    let (page, count) = page(&state, fields, group, filter)?;
    let names = page
        .iter()
        .map(|(name, _)| group.map_or(*name, |_| short_name(name)));
    parameters.style.json(&if fields.is_v1() {
        Names::V1 {
            doms: names.collect(),
            count,
        }
    } else {
        Names::V2 {
            count,
            services: names.collect(),
        }
    })
}

/// `SERVICE.metadata.key = 'value'`, or `INSTANCE` in place of `SERVICE`.
struct Label {
    is_of_instance: bool,
    key: String,
    value: String,
}

impl Label {
    fn selects(&self, service: &Service) -> bool {
        let has =
            |metadata: &BTreeMap<String, String>| metadata.get(&self.key) == Some(&self.value);
        if self.is_of_instance {
            service.instances.values().any(|one| has(&one.metadata))
        } else {
            has(&service.metadata)
        }
    }
}

fn label(expression: &str) -> Option<Label> {
    let expression: String = expression.split_whitespace().collect();
    let (term, value) = expression.split_once('=')?;
    let is_of_instance = term.starts_with("INSTANCE.");
    (is_of_instance || term.starts_with("SERVICE.")).then(|| Label {
        is_of_instance,
        key: term.rsplit('.').next().unwrap_or_default().to_owned(),
        value: value.replace('\'', ""),
    })
}

/// Tells whether a name contains `part`. Nacos takes a regular expression; `.*`, `\.`, `^` and `$`
/// have that meaning here too.
pub(super) fn search(part: &str) -> impl Fn(&str) -> bool {
    let (start, rest) = part.strip_prefix('^').map_or(("*", part), |it| ("", it));
    let (end, rest) = rest.strip_suffix('$').map_or(("*", rest), |it| ("", it));
    let pieces: Vec<_> = rest.split(".*").collect();
    let pattern = [start, &pieces.join("*").replace("\\.", "."), end].concat();
    let pattern = Like::new(&pattern);
    let is_plain = rest == part && !part.contains(".*") && !part.contains("\\.");
    move |name| name.contains(part) || (!is_plain && pattern.matches(name))
}

/// The names that contain `expr`, by namespace.
pub(super) async fn names(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Names<'a> {
        services: BTreeMap<&'a str, BTreeSet<&'a str>>,
        /// Nacos 2 has the full names under this key.
        #[serde(rename = "META-INF/services")]
        full_names: BTreeMap<&'a str, BTreeSet<&'a str>>,
        count: usize,
    }

    let fields = Fields(&parameters);
    let (namespace, is_wanted) = (fields.get("namespaceId"), search(fields.text("expr")));
    let state = app.shared.state().naming.clone();
    let mut services = BTreeMap::<_, BTreeSet<_>>::new();
    if let Some(namespace) = namespace {
        services.entry(namespace).or_default();
    }
    for key in state.services.keys() {
        if namespace.is_none_or(|only| *only == *key.namespace) {
            let of_namespace = services.entry(&key.namespace).or_default();
            if is_wanted(&key.name) {
                of_namespace.insert(&*key.name);
            }
        }
    }
    let short = services
        .iter()
        .map(|(namespace, names)| (*namespace, names.iter().copied().map(short_name).collect()));
    json(&Names {
        services: short.collect(),
        count: services.len(),
        full_names: services,
    })
}

/// Lists the subscribers that this server notifies when a service changes.
pub(super) async fn subscribers(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Subscribers<'a> {
        subscribers: &'a [SubscriberView],
        count: usize,
        /// False if other servers may have further subscribers, which Nacos adds for `aggregation`.
        complete: bool,
    }

    #[derive(Serialize)]
    struct InV3<T> {
        #[serde(flatten)]
        page: Page<T>,
        complete: bool,
    }

    let fields = Fields(&parameters);
    let all = app.subscribers_of(&fields.service(Action::Read)?);
    let subscribers = &all[fields.page(all.len())?];
    let complete = app.node.status().members.list.len() == 1;
    if fields.is_v1() {
        return json(&Subscribers {
            subscribers,
            count: all.len(),
            complete,
        });
    }
    let items = subscribers.iter().map(SubscriberView::in_v3).collect();
    let page = Page::asked(&parameters, items, all.len());
    parameters.style.json(&InV3 { page, complete })
}

/// Sets how the persistent instances of a cluster are checked.
pub(super) async fn put_cluster(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Write)?;
    let name = fields.required("clusterName")?;
    check_cluster(name)?;
    let cluster = Cluster {
        check_port: number(fields.required("checkPort")?)?,
        checks_instance_port: fields
            .required("useInstancePort4Check")
            .and(fields.is_on("useInstancePort4Check"))?,
        checker: HealthChecker::parse(fields.required("healthChecker")?)?,
        metadata: metadata(fields.text("metadata"))?.into(),
    };
    let name = name.to_owned();
    let change = Change::PutCluster {
        service,
        name,
        cluster,
    };
    app.change_naming(parameters.style, change).await
}
