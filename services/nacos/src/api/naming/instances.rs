//! Instances: those who register them, and those who look for them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};

use super::fields::Fields;
use super::json;
use super::loose::{self, metadata};
use crate::app::App;
use crate::app::subscribers::Subscriber;
use crate::error::Refusal;
use crate::http::parameters::Parameters;
use crate::store::access::permission::Action;
use crate::store::naming::clock::now_ms;
use crate::store::naming::names::{
    DEFAULT_CLUSTER, DEFAULT_NAMESPACE, Rejection, check_cluster, check_ip, check_weight,
    full_name, is_true, number,
};
use crate::store::naming::service::{HealthChecker, InstanceKey, Metadata};
use crate::store::naming::state::{Answer, Change, Description, Selection};
use crate::store::naming::views::{ListRequest, instance_id};

pub(super) async fn register(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    put(&app, &parameters, false).await
}

/// Java's clients mean an instance that exists; others register it in this way, too.
pub(super) async fn update(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let must_exist = is_java(&parameters);
    put(&app, &parameters, must_exist).await
}

async fn put(
    app: &App,
    parameters: &Parameters,
    must_exist: bool,
) -> Result<&'static str, Refusal> {
    let fields = Fields(parameters);
    let is_enabled = fields
        .unless_null("enabled")
        .or_else(|| fields.get("enable"));
    let weight = fields.unless_null("weight").map_or(Ok(1.0), number)?;
    check_weight(weight)?;
    let change = Change::Register {
        service: fields.service(Action::Write)?,
        instance: key(app, fields)?,
        description: Description {
            weight,
            is_healthy: fields.unless_null("healthy").is_none_or(is_true),
            is_enabled: is_enabled.is_none_or(is_true),
            metadata: metadata(fields.text("metadata"))?,
            app: fields.get("app").unwrap_or("DEFAULT").to_owned(),
        },
        must_exist,
    };
    app.change_naming(change).await
}

/// The instance that a request names.
fn key(app: &App, fields: Fields<'_>) -> Result<InstanceKey, Rejection> {
    let ip = fields.required("ip")?;
    check_ip(ip)?;
    let by_default = || {
        let switches = &app.shared.state().naming.switches;
        switches.default_instance_ephemeral
    };
    Ok(InstanceKey {
        cluster: fields.cluster()?.into(),
        ip: ip.into(),
        port: fields.port()?,
        is_ephemeral: fields
            .unless_null("ephemeral")
            .map_or_else(by_default, is_true),
    })
}

fn is_java(parameters: &Parameters) -> bool {
    let agent = parameters
        .header("user-agent")
        .or_else(|| parameters.header("client-version"));
    let version = agent.and_then(|agent| agent.strip_prefix("Nacos-Java-Client:v"));
    let major = version.and_then(|version| version.split('.').next()?.parse().ok());
    major.is_some_and(|major: u32| major >= 1)
}

pub(super) async fn patch(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let fields = Fields(&parameters);
    let weight = fields.unless_null("weight").map(number).transpose()?;
    weight.map_or(Ok(()), check_weight)?;
    let change = Change::Patch {
        service: fields.service(Action::Write)?,
        cluster: fields.cluster()?.to_owned(),
        ip: fields.required("ip")?.to_owned(),
        port: fields.port()?,
        metadata: fields.unless_null("metadata").map(metadata).transpose()?,
        app: fields.get("app").map(str::to_owned),
        weight,
        is_enabled: fields.unless_null("enabled").map(is_true),
    };
    app.change_naming(change).await
}

pub(super) async fn deregister(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let fields = Fields(&parameters);
    let (service, instance) = (fields.service(Action::Write)?, key(&app, fields)?);
    app.change_naming(Change::Deregister { service, instance })
        .await
}

pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Detail<'a> {
        service: &'a str,
        ip: &'a str,
        port: i32,
        cluster_name: &'a str,
        weight: f64,
        healthy: bool,
        instance_id: String,
        metadata: &'a Metadata,
    }

    let fields = Fields(&parameters);
    let service = fields.service(Action::Read)?;
    // Nacos ignores `cluster` here.
    let cluster = fields.get("clusterName").unwrap_or(DEFAULT_CLUSTER);
    let (ip, port) = (fields.required("ip")?, fields.port()?);
    let name = &*service.name;
    let of_service = app.shared.state().naming.services.get(&service).cloned();
    let of_service =
        of_service.ok_or_else(|| Rejection::failed(format_args!("no service {name} found!")))?;
    if of_service.of_clusters(&[cluster]).is_empty() {
        let why = format!("no ips found for cluster {cluster} in service {name}");
        return Err(Rejection::failed(why).into());
    }
    let Some((key, instance)) = of_service.find(cluster, ip, port) else {
        return Err(Rejection::failed("no matched ip found!").into());
    };
    json(&Detail {
        service: name,
        ip,
        port,
        cluster_name: cluster,
        weight: instance.weight,
        healthy: instance.is_healthy,
        instance_id: instance_id(name, &key, instance),
        metadata: &instance.metadata,
    })
}

pub(super) async fn list(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Read)?;
    let request = ListRequest {
        namespace: service.namespace.to_string(),
        service: service.name.to_string(),
        clusters: fields.text("clusters").to_owned(),
        healthy_only: fields.is_set("healthyOnly"),
        env: fields.text("env").to_owned(),
        wants_full_names: is_java(&parameters),
        is_check: fields.is_set("isCheck"),
    };
    let state = app.shared.state().naming.clone();
    let mut cache_millis = state.switches.default_cache_millis;
    let port = fields.get("udpPort").map_or(Ok(0), number::<i64>)?;
    if let Some(addr) = subscriber(fields, port).filter(|_| state.switches.push_enabled) {
        let request = request.clone();
        let subscriber = Subscriber { addr, request };
        let agent = parameters.header("user-agent").unwrap_or_default();
        let subscribers = &app.naming.subscribers;
        if subscribers.subscribe(subscriber, agent, &state, Instant::now()) {
            cache_millis = state.switches.default_push_cache_millis;
        }
    }
    json(&request.answer(&state, cache_millis, now_ms()))
}

/// Where a client wants to hear of changes. It may name another address than that of its connection.
fn subscriber(fields: Fields<'_>, port: i64) -> Option<SocketAddr> {
    let port = u16::try_from(port).ok().filter(|port| *port > 0)?;
    let named = fields.get("clientIP").and_then(|ip| ip.parse().ok());
    let ip = named.or_else(|| fields.0.client.parse().ok())?;
    Some(SocketAddr::new(ip, port))
}

/// Only the addresses and the health, of `[namespace##]group@@name`.
pub(super) async fn statuses(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Statuses {
        ips: Vec<String>,
    }

    let key = Fields(&parameters).required("key")?;
    let (namespace, name) = key.split_once("##").unwrap_or((DEFAULT_NAMESPACE, key));
    let name = full_name(name, "")?;
    let service = app.shared.state().naming.service(namespace, &name).cloned();
    let service =
        service.ok_or_else(|| Rejection::failed(format_args!("service: {name} not found.")))?;
    let all = service.instances.iter();
    let all = all.map(|(key, one)| format!("{}:{}_{}", key.ip, key.port, one.is_healthy));
    json(&Statuses { ips: all.collect() })
}

/// Sets the health of a persistent instance that the servers do not check.
pub(super) async fn set_health(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<&'static str, Refusal> {
    let fields = Fields(&parameters);
    let is_healthy = fields.get("healthy").or_else(|| fields.get("valid"));
    let is_healthy = is_healthy.map_or_else(|| fields.required("healthy"), Ok)?;
    let (service, cluster) = (fields.service(Action::Write)?, fields.cluster()?);
    let (ip, port) = (fields.required("ip")?, fields.port()?);
    let of_service = app.shared.state().naming.services.get(&service).cloned();
    let checker = of_service.as_ref().and_then(|of| {
        let cluster = of.clusters.get(cluster)?;
        Some(&cluster.checker)
    });
    if checker != Some(&HealthChecker::None) {
        let name = &service.name;
        let why = match checker {
            None => format!("service or cluster not found: {name}, {cluster}"),
            Some(_) => format!("health check is still working, service: {name}"),
        };
        return Err(Rejection::invalid(why).into());
    }
    let found = of_service
        .as_ref()
        .and_then(|of| of.find(cluster, ip, port));
    let Some((_, instance)) = found else {
        return Ok("ok");
    };
    let health = vec![(instance.registration, is_true(is_healthy))];
    app.change_naming(Change::SetHealth(health)).await
}

pub(super) async fn set_metadata(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    change_metadata(&app, &parameters, false).await
}

pub(super) async fn remove_metadata(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    change_metadata(&app, &parameters, true).await
}

async fn change_metadata(
    app: &App,
    parameters: &Parameters,
    removes: bool,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Updated {
        updated: Vec<String>,
    }

    let fields = Fields(parameters);
    let change = Change::SetMetadata {
        service: fields.service(Action::Write)?,
        of: selection(fields)?,
        metadata: metadata(fields.required("metadata")?)?,
        removes,
    };
    let changed = match app.propose(change).await? {
        Answer::Changed(changed) => changed,
        Answer::Rejected(rejection) => return Err(rejection.into()),
        Answer::Done | Answer::Found(_) | Answer::Overtaken => Vec::new(),
    };
    let updated = changed.iter().map(|key| {
        let kind = if key.is_ephemeral {
            "ephemeral"
        } else {
            "persist"
        };
        format!("{}:{}:unknown:{}:{kind}", key.ip, key.port, key.cluster)
    });
    json(&Updated {
        updated: updated.collect(),
    })
}

fn selection(fields: Fields<'_>) -> Result<Selection, Rejection> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Named {
        ip: String,
        #[serde(deserialize_with = "loose::required")]
        port: i32,
        cluster_name: Option<String>,
        #[serde(default, deserialize_with = "loose::switch")]
        ephemeral: Option<bool>,
    }

    match fields.text("consistencyType") {
        "ephemeral" => return Ok(Selection::All { is_ephemeral: true }),
        "persist" => {
            return Ok(Selection::All {
                is_ephemeral: false,
            });
        }
        _ => {}
    }
    // Nacos ignores a list that it cannot read.
    let named: Vec<Named> = serde_json::from_str(fields.text("instances")).unwrap_or_default();
    let keys = named.into_iter().map(|named| {
        let cluster = match named.cluster_name.as_deref().unwrap_or_default() {
            "" => DEFAULT_CLUSTER,
            cluster => cluster,
        };
        check_cluster(cluster)?;
        Ok(InstanceKey {
            cluster: cluster.into(),
            ip: named.ip.into(),
            port: named.port,
            is_ephemeral: named.ephemeral.unwrap_or(true),
        })
    });
    Ok(Selection::These(keys.collect::<Result<_, Rejection>>()?))
}
