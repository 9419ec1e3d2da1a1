//! Services with their settings and clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use super::fields::Fields;
use super::json;
use super::loose::metadata;
use crate::app::App;
use crate::app::subscribers::SubscriberView;
use crate::error::Refusal;
use crate::http::parameters::Parameters;
use crate::store::access::permission::Action;
use crate::store::naming::names::{
    DEFAULT_GROUP, Rejection, check_cluster, is_true, number, short_name,
};
use crate::store::naming::service::{Cluster, HealthChecker, Service, ServiceKey};
use crate::store::naming::state::{Change, Settings, State as NamingState};
use crate::store::naming::views::{self, ServiceView};

pub(super) async fn create(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Write)?;
    let settings = settings(fields, fields.get("protectThreshold").unwrap_or("0"))?;
    app.change_naming(Change::CreateService { service, settings })
        .await
}

pub(super) async fn update(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Write)?;
    let settings = settings(fields, fields.required("protectThreshold")?)?;
    app.change_naming(Change::UpdateService { service, settings })
        .await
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
    let selector: serde_json::Value = serde_json::from_str(text).map_err(Rejection::failed)?;
    let expression = selector["expression"].as_str().unwrap_or_default();
    match selector["type"].as_str() {
        Some("none") => Ok(None),
        Some("label") => Ok(Some(expression.to_owned())),
        _ => Err(Rejection::invalid("not match any type of selector!")),
    }
}

pub(super) async fn remove(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let service = Fields(&parameters).service(Action::Write)?;
    app.change_naming(Change::RemoveService(service)).await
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
        None => Err(Rejection::failed(format_args!("service {} is not found!", key.name)).into()),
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
        checksum: views::checksum(&service),
    })
}

/// Services with their full names.
pub(super) type Listed<'a> = Vec<(&'a str, &'a Service)>;

/// The requested page of the services of a group or of all groups, and the number on all pages. Without a filter, it looks only at the
/// services on the page.
pub(super) fn page<'a>(
    state: &'a NamingState,
    fields: Fields<'_>,
    group: Option<&str>,
    filter: Option<impl Fn(&str, &Service) -> bool>,
) -> Result<(Listed<'a>, usize), Refusal> {
    let (keys, count) = state.listed(fields.listed_namespace()?, group);
    let with_service = |key: &'a ServiceKey| Some((&*key.name, &**state.services.get(key)?));
    let Some(is_wanted) = filter else {
        let page = fields.page(count)?;
        let keys = keys.take(page.end).skip(page.start);
        return Ok((keys.filter_map(with_service).collect(), count));
    };
    let all = keys.filter_map(with_service);
    let all: Listed<'a> = all.filter(|(name, it)| is_wanted(name, it)).collect();
    Ok((all[fields.page(all.len())?].into(), all.len()))
}

pub(super) async fn list(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Names<'a> {
        doms: &'a [&'a str],
        count: usize,
    }

    let fields = Fields(&parameters);
    fields.required("pageNo")?;
    fields.required("pageSize")?;
    let group = Some(fields.get("groupName").unwrap_or(DEFAULT_GROUP)).filter(|it| *it != "*");
    let state = app.shared.state().naming.clone();
    let label = fields.unless_null("selector").map(label).transpose()?;
    let filter = label
        .flatten()
        .map(|label| move |_: &str, it: &Service| label.selects(it));
    let (page, count) = page(&state, fields, group, filter)?;
    let names = page
        .iter()
        .map(|(name, _)| group.map_or(*name, |_| short_name(name)));
    json(&Names {
        doms: &names.collect::<Vec<_>>(),
        count,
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
        match self.is_of_instance {
            true => service.instances.values().any(|one| has(&one.metadata)),
            false => has(&service.metadata),
        }
    }
}

fn label(text: &str) -> Result<Option<Label>, Rejection> {
    let Some(expression) = selector(text)? else {
        return Ok(None);
    };
    let expression: String = expression.split_whitespace().collect();
    let Some((term, value)) = expression.split_once('=') else {
        return Ok(None);
    };
    let is_of_instance = term.starts_with("INSTANCE.");
    if !is_of_instance && !term.starts_with("SERVICE.") {
        return Ok(None);
    }
    Ok(Some(Label {
        is_of_instance,
        key: term.rsplit('.').next().unwrap_or_default().to_owned(),
        value: value.replace('\'', ""),
    }))
}

/// The names that contain `expr`, by namespace.
pub(super) async fn names(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Names<'a> {
        services: BTreeMap<&'a str, BTreeSet<&'a str>>,
        count: usize,
    }

    let fields = Fields(&parameters);
    let (namespace, part) = (fields.get("namespaceId"), fields.text("expr"));
    let state = app.shared.state().naming.clone();
    let mut services = BTreeMap::<_, BTreeSet<_>>::new();
    if let Some(namespace) = namespace {
        services.entry(namespace).or_default();
    }
    for key in state.services.keys() {
        if namespace.is_none_or(|only| *only == *key.namespace) {
            let of_namespace = services.entry(&key.namespace).or_default();
            if key.name.contains(part) {
                of_namespace.insert(short_name(&key.name));
            }
        }
    }
    let count = services.len();
    json(&Names { services, count })
}

/// Who hears from this server when a service changes.
pub(super) async fn subscribers(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Page<'a> {
        subscribers: &'a [SubscriberView],
        count: usize,
    }

    let fields = Fields(&parameters);
    let all = app.subscribers_of(&fields.service(Action::Read)?);
    json(&Page {
        subscribers: &all[fields.page(all.len())?],
        count: all.len(),
    })
}

/// Sets how the persistent instances of a cluster are checked.
pub(super) async fn put_cluster(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let fields = Fields(&parameters);
    let name = fields.required("clusterName")?;
    check_cluster(name)?;
    let cluster = Cluster {
        check_port: number(fields.required("checkPort")?)?,
        checks_instance_port: is_true(fields.required("useInstancePort4Check")?),
        checker: HealthChecker::parse(fields.required("healthChecker")?)?,
        metadata: metadata(fields.text("metadata"))?.into(),
    };
    let (service, name) = (fields.service(Action::Write)?, name.to_owned());
    let change = Change::PutCluster {
        service,
        name,
        cluster,
    };
    app.change_naming(change).await
}
