//! The handlers that register, change and look up instances.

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
use crate::app::lists::Reader;
use crate::app::subscribers::Subscriber;
use crate::error::{Code, Refusal};
use crate::http::parameters::{Interface, Parameters};
use crate::store::access::permission::Action;
use crate::store::naming::clock::now_ms;
use crate::store::naming::hosts::{Format, Query};
use crate::store::naming::names::{
    DEFAULT_CLUSTER, DEFAULT_NAMESPACE, Rejection, check_cluster, check_ip, check_weight,
    full_name, number,
};
use crate::store::naming::overrides::{Edit, Merge};
use crate::store::naming::service::{HealthChecker, InstanceKey, Metadata};
use crate::store::naming::state::{Answer, Change, Description, IfMissing, Selection};
use crate::store::naming::views::{InstanceView, ListRequest, instance_id};

pub(super) async fn register(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Write)?;
    let (instance, description) = (key(&app, fields)?, description(fields)?);
    if !fields.is_v1() && u16::try_from(instance.port).is_err() {
        let why = "Param 'port' is illegal, the value should be between 0 and 65535.";
        return Err(Rejection::invalid(why).into());
    }
    let change = if fields.is_v1() && !instance.is_ephemeral {
        Change::Register {
            service,
            instance,
            description,
            must_exist: false,
        }
    } else {
        Change::Replace {
            service,
            instance,
            description,
            moves: !fields.is_v1(),
        }
    };
    app.change_naming(parameters.style, change).await
}

/// Replaces the operator's values. In v1, clients other than Java's also register in this way.
pub(super) async fn update(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let change = Change::Update {
        service: fields.service(Action::Write)?,
        instance: key(&app, fields)?,
        description: description(fields)?,
        if_missing: if !fields.is_v1() {
            IfMissing::Ignore
        } else if is_java(&parameters) {
            IfMissing::Reject
        } else {
            IfMissing::Register
        },
    };
    app.change_naming(parameters.style, change).await
}

fn description(fields: Fields<'_>) -> Result<Description, Rejection> {
    let weight = fields.unless_null("weight").map_or(Ok(1.0), number)?;
    check_weight(weight)?;
    Ok(Description {
        weight,
        is_healthy: fields.flag("healthy")?.unwrap_or(true),
        is_enabled: fields
            .flag("enabled")?
            .or(fields.flag("enable")?)
            .unwrap_or(true),
        metadata: metadata(fields.text("metadata"))?,
        app: fields.get("app").unwrap_or("DEFAULT").to_owned(),
    })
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
        is_ephemeral: fields.flag("ephemeral")?.unwrap_or_else(by_default),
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
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let weight = fields.unless_null("weight").map(number).transpose()?;
    weight.map_or(Ok(()), check_weight)?;
    let merge = if fields.is_v1() {
        Merge::ReplaceAll
    } else {
        Merge::Replace
    };
    let (service, instance) = (fields.service(Action::Write)?, key(&app, fields)?);
    let change = Change::Edit {
        service: service.clone(),
        of: Selection::EitherKind(instance.clone()),
        edit: Edit {
            weight,
            is_enabled: fields.flag("enabled")?.or(fields.flag("enable")?),
            app: fields.get("app").map(str::to_owned),
            metadata: fields
                .unless_null("metadata")
                .map(metadata)
                .transpose()?
                .map(|it| (merge, it)),
        },
    };
    app.edit_naming(&parameters, service, Some(instance), change)
        .await
}

pub(super) async fn deregister(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let (service, instance) = (fields.service(Action::Write)?, key(&app, fields)?);
    let names_cluster = fields
        .get("clusterName")
        .or(fields.get("cluster"))
        .is_some();
    let change = if fields.is_v1() && names_cluster {
        Change::Deregister { service, instance }
    } else {
        Change::DeregisterAddress { service, instance }
    };
    app.change_naming(parameters.style, change).await
}

pub(super) async fn read(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Detail<'a> {
        /// v1 has this field, and v2 the next one.
        #[serde(skip_serializing_if = "Option::is_none")]
        service: Option<&'a str>,
        #[serde(skip_serializing_if = "Option::is_none")]
        service_name: Option<&'a str>,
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
    let cluster = fields
        .get("clusterName")
        .or(fields.get("cluster"))
        .unwrap_or(DEFAULT_CLUSTER);
    let (ip, port) = (fields.required("ip")?, fields.port()?);
    let name = &*service.name;
    let of_service = app.shared.state().naming.services.get(&service).cloned();
    let of_service = of_service.ok_or_else(|| {
        Rejection::failed(format_args!("no service {name} found!")).with_code(Code::NotFound)
    })?;
    if of_service.of_clusters(&[cluster]).is_empty() {
        let why = format!("no ips found for cluster {cluster} in service {name}");
        return Err(Rejection::failed(why).with_code(Code::NotFound).into());
    }
    let Some((key, instance)) = of_service.find(cluster, ip, port) else {
        return Err(Rejection::failed("no matched ip found!")
            .with_code(Code::NotFound)
            .into());
    };
    if parameters.interface == Interface::V3 {
        return parameters
            .style
            .json(&InstanceView::new(name, &key, instance));
    }
    parameters.style.json(&Detail {
        service: fields.is_v1().then_some(name),
        service_name: (!fields.is_v1()).then_some(name),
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
        healthy_only: fields.is_on("healthyOnly")?,
        env: fields.text("env").to_owned(),
        wants_full_names: is_java(&parameters),
        is_check: fields.is_set("isCheck"),
    };
    let state = app.shared.state().naming.clone();
    let mut cache_millis = state.switches.default_cache_millis;
    let port = fields.get("udpPort").map_or(Ok(0), number::<i64>)?;
    if let Some(addr) = subscriber(fields, port).filter(|_| state.switches.push_enabled) {
        let request = request.clone();
        let login = parameters.user.as_ref().map(|user| user.login());
        let subscriber = Subscriber {
            addr,
            request,
            login,
        };
        let agent = parameters.header("user-agent").unwrap_or_default();
        let subscribers = &app.naming.subscribers;
        // A subscriber has a list already, and asks the next server. A repeated request is a read.
        if app.health.is_stale() && subscribers.unsubscribe(&service, &subscriber) {
            return Err(Refusal::down());
        }
        if subscribers.subscribe(
            subscriber,
            (agent, fields.text("app")),
            &state,
            Instant::now(),
        ) {
            cache_millis = state.switches.default_push_cache_millis;
        }
    }
    drop(state); // A copy makes changes copy what they touch.
    let query = Query {
        service,
        clusters: request.clusters.as_str().into(),
        healthy_only: request.healthy_only,
        format: if fields.is_v1() {
            Format::V1
        } else {
            Format::V2
        },
    };
    let list = app.list(&query, Reader::Lookup, now_ms).await?;
    parameters.style.spliced(|json| match parameters.interface {
        Interface::V1 => list.write_v1(json, &request, cache_millis),
        // Unlike by gRPC, the name includes the group.
        Interface::V2 => list.write_info(json, &query, &query.service.name),
        Interface::V3 => json.push_encoded(list.hosts),
    })
}

/// Where a client wants to hear of changes. It may name another address than that of its
/// connection.
fn subscriber(fields: Fields<'_>, port: i64) -> Option<SocketAddr> {
    let port = u16::try_from(port).ok().filter(|port| *port > 0)?;
    // v2 calls them `ip` and `port`, which scripts also send. Nacos pushes only to its own clients.
    if !fields.is_v1() && !fields.0.header("user-agent")?.starts_with("Nacos-") {
        return None;
    }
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
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let is_healthy = fields.flag("healthy")?.or(fields.flag("valid")?);
    let is_healthy = is_healthy.ok_or_else(|| {
        Rejection::invalid("Param 'healthy' is required.").with_code(Code::Missing)
    })?;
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
        return Err(Rejection::invalid(why).with_code(Code::OtherInvalid).into());
    }
    let found = of_service
        .as_ref()
        .and_then(|of| of.find(cluster, ip, port));
    let Some((_, instance)) = found.filter(|(key, _)| fields.is_v1() || !key.is_ephemeral) else {
        return parameters.style.text("ok");
    };
    let health = vec![(instance.registration, is_healthy)];
    app.change_naming(parameters.style, Change::SetHealth(health))
        .await
}

pub(super) async fn set_metadata(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    change_metadata(&app, &parameters, Merge::Add).await
}

pub(super) async fn remove_metadata(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let merge = if Fields(&parameters).is_v1() {
        Merge::Hide
    } else {
        Merge::Remove
    };
    change_metadata(&app, &parameters, merge).await
}

async fn change_metadata(
    app: &App,
    parameters: &Parameters,
    merge: Merge,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Updated {
        updated: Vec<String>,
    }

    let fields = Fields(parameters);
    let change = Change::Edit {
        service: fields.service(Action::Write)?,
        of: selection(fields)?,
        edit: Edit {
            metadata: Some((merge, metadata(fields.required("metadata")?)?)),
            ..Edit::default()
        },
    };
    let changed = match app.propose_naming(change).await? {
        Answer::Changed(changed) => changed,
        _ => Vec::new(),
    };
    let updated = changed.iter().map(|key| {
        let kind = if key.is_ephemeral {
            "ephemeral"
        } else {
            "persist"
        };
        format!("{}:{}:unknown:{}:{kind}", key.ip, key.port, key.cluster)
    });
    parameters.style.json(&Updated {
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

    let kind = match fields.unless_null("consistencyType") {
        None => None,
        Some("ephemeral") => Some(true),
        Some("persist") => Some(false),
        Some(_) => {
            let why =
                "Param 'consistencyType' is illegal, the value should be ephemeral or persist.";
            return Err(Rejection::invalid(why));
        }
    };
    // Nacos takes a list that it cannot read for all instances.
    let named: Vec<Named> = serde_json::from_str(fields.unless_null("instances").unwrap_or("[]"))
        .map_err(|why| {
        Rejection::invalid(format_args!("Param 'instances' is illegal, {why}"))
    })?;
    match kind {
        Some(is_ephemeral) if named.is_empty() => return Ok(Selection::All { is_ephemeral }),
        None if named.is_empty() && !fields.is_v1() => return Ok(Selection::Every),
        _ => {}
    }
    let mut keys = Vec::new();
    for named in named {
        let cluster = match named.cluster_name.as_deref().unwrap_or_default() {
            "" => DEFAULT_CLUSTER,
            cluster => cluster,
        };
        check_cluster(cluster)?;
        let (cluster, ip): (Arc<str>, Arc<str>) = (cluster.into(), named.ip.into());
        // Java's clients send `ephemeral: true` unless they are told otherwise, and Nacos 2 does
        // not read it.
        let kind = kind.or(named.ephemeral.filter(|_| fields.is_v1()));
        let kinds = [true, false]
            .into_iter()
            .filter(|it| kind.is_none_or(|kind| kind == *it));
        keys.extend(kinds.map(|is_ephemeral| InstanceKey {
            cluster: cluster.clone(),
            ip: ip.clone(),
            port: named.port,
            is_ephemeral,
        }));
    }
    Ok(Selection::These(keys))
}
