//! The gRPC connections of this server, with what they have registered and subscribe to, at the
//! routes of Nacos 2 and 3.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use serde_json::{Map, Value, json};

use crate::app::App;
use crate::app::connections::connection::{Connection, Setup};
use crate::error::Refusal;
use crate::http::envelope::{Style, refuse};
use crate::http::parameters::Parameters;
use crate::store::naming::clock::now_ms;
use crate::store::naming::names::{DEFAULT_NAMESPACE, full_name, group_name, short_name};
use crate::store::naming::service::ServiceKey;

type Data = Result<Value, Refusal>;
type Handler = fn(&App, &Parameters) -> Data;

/// Builds the routes about connections, which are for administrators.
pub(super) fn routes(context_path: &str) -> Router<Arc<App>> {
    let handlers: [(&str, Handler); 7] = [
        ("core/loader/current", current),
        ("ns/client/list", ids),
        ("ns/client", detail),
        ("ns/client/publish/list", published),
        ("ns/client/subscribe/list", subscribed),
        ("ns/client/service/publisher/list", publishers),
        ("ns/client/service/subscriber/list", subscribers),
    ];
    let mut router = Router::new();
    for version in ["v2", "v3/admin"] {
        for (path, handler) in handlers {
            let is_bare = (version, path) == ("v2", "core/loader/current");
            let answer = async move |State(app): State<Arc<App>>,
                                     parameters: Parameters|
                        -> Result<Response, Refusal> {
                let data = match handler(&app, &parameters) {
                    Ok(data) => data,
                    Err(refusal) => return Ok(refuse(&refusal)),
                };
                if is_bare {
                    app.json(&data)
                } else {
                    Style::Enveloped.json(&data)
                }
            };
            router = router.route(&format!("{context_path}/{version}/{path}"), get(answer));
        }
    }
    router
}

/// Describes those of the connections that are set up, the oldest first.
fn describe<T>(
    mut connections: Vec<Arc<Connection>>,
    describe: impl Fn(&Connection, &Setup) -> T,
) -> impl Iterator<Item = T> {
    connections.sort_unstable_by_key(|connection| connection.number);
    (connections.into_iter())
        .filter_map(move |connection| Some(describe(&connection, connection.setup()?)))
}

fn heard_ms(connection: &Connection) -> u64 {
    now_ms().saturating_sub(connection.heard().elapsed().as_millis() as u64)
}

fn current(app: &App, _: &Parameters) -> Data {
    let all = describe(app.connections.all(), |connection, setup| {
        let meta_info = json!({
            "connectType": "GRPC",
            "connectionId": connection.id(),
            "clientIp": setup.client.ip,
            "remoteIp": connection.peer.ip(),
            "remotePort": connection.peer.port(),
            "version": setup.version,
            "appName": setup.app_name(),
            "createTime": connection.opened_ms,
            "lastActiveTime": heard_ms(connection),
            "labels": setup.labels,
        });
        (
            connection.id(),
            json!({"connected": true, "labels": setup.labels, "metaInfo": meta_info}),
        )
    });
    Ok(all.collect::<Map<_, _>>().into())
}

/// Unlike Nacos, it also lists the connections that are only for configurations.
fn ids(app: &App, _: &Parameters) -> Data {
    Ok(describe(app.connections.all(), |connection, _| connection.id()).collect())
}

/// Describes the connection that the parameter `clientId` names.
fn of_client(
    app: &App,
    parameters: &Parameters,
    view: impl Fn(&Connection, &Setup) -> Value,
) -> Data {
    let (id, mut all) = (parameters.required("clientId")?, app.connections.all());
    all.retain(|connection| connection.id() == id);
    let missing = || {
        Refusal::new(
            StatusCode::NOT_FOUND,
            format!("clientId [ {id} ] not exist"),
        )
    };
    describe(all, view).next().ok_or_else(missing)
}

fn detail(app: &App, parameters: &Parameters) -> Data {
    of_client(app, parameters, |connection, setup| {
        json!({
            "clientId": connection.id(),
            "ephemeral": true,
            "lastUpdatedTime": heard_ms(connection),
            "clientType": "connection",
            "connectType": "GRPC",
            "appName": setup.app_name(),
            "version": setup.version,
            "clientIp": setup.client.ip,
            "clientPort": connection.peer.port(),
        })
    })
}

/// A service with one more field. It has the names of both versions.
fn with_service(service: &ServiceKey, names: [&str; 2], value: Value) -> Value {
    json!({
        "namespace": &*service.namespace,
        "namespaceId": &*service.namespace,
        "group": group_name(&service.name),
        "groupName": group_name(&service.name),
        "serviceName": short_name(&service.name),
        names[0]: value,
        names[1]: value,
    })
}

fn instances(connection: &Connection, service: &ServiceKey) -> Vec<Value> {
    let claims = connection.wanted().services.get(service).cloned();
    let keys = claims.iter().flat_map(|claims| claims.keys());
    let views = keys.map(|key| json!({"clientId": connection.id(), "ip": &*key.ip, "port": key.port, "cluster": &*key.cluster, "clusterName": &*key.cluster}));
    views.collect()
}

fn subscriber(connection: &Connection, setup: &Setup) -> Value {
    json!({
        "clientId": connection.id(),
        "appName": setup.app_name(),
        "agent": setup.version,
        "app": setup.app_name(),
        "addr": setup.client.ip,
        "address": setup.client.ip,
        "ip": setup.client.ip,
        "port": connection.peer.port(),
    })
}

fn published(app: &App, parameters: &Parameters) -> Data {
    of_client(app, parameters, |connection, _| {
        let mut services: Vec<_> = connection.wanted().services.keys().cloned().collect();
        services.sort_unstable();
        let views = services.iter().flat_map(|service| {
            let instances = instances(connection, service).into_iter();
            instances
                .map(move |it| with_service(service, ["registeredInstance", "publisherInfo"], it))
        });
        views.collect()
    })
}

fn subscribed(app: &App, parameters: &Parameters) -> Data {
    of_client(app, parameters, |connection, setup| {
        let mut services: Vec<_> = connection.interests().subscribed().cloned().collect();
        services.dedup();
        let view = |service| {
            with_service(
                service,
                ["subscriberInfo"; 2],
                subscriber(connection, setup),
            )
        };
        services.iter().map(view).collect()
    })
}

fn service(parameters: &Parameters) -> Result<ServiceKey, Refusal> {
    let group = parameters.given("groupName").unwrap_or_default();
    let name = full_name(&parameters.required("serviceName")?, &group)?;
    let namespace = parameters.given("namespaceId");
    Ok(ServiceKey::new(
        namespace.as_deref().unwrap_or(DEFAULT_NAMESPACE),
        &name,
    ))
}

fn publishers(app: &App, parameters: &Parameters) -> Data {
    let service = service(parameters)?;
    let all = describe(app.connections.all(), |connection, _| {
        instances(connection, &service)
    });
    at_address(parameters, all.flatten())
}

fn subscribers(app: &App, parameters: &Parameters) -> Data {
    let connections = app.connections.subscribed_to(&service(parameters)?);
    at_address(parameters, describe(connections, subscriber))
}

/// Keeps the clients that have the `ip` and the `port` of the request.
fn at_address(parameters: &Parameters, clients: impl Iterator<Item = Value>) -> Data {
    let (ip, port) = (parameters.given("ip"), parameters.number::<i64>("port")?);
    let is_wanted = |it: &Value| {
        ip.as_deref().is_none_or(|ip| it["ip"] == ip) && port.is_none_or(|port| it["port"] == port)
    };
    Ok(clients.filter(is_wanted).collect())
}
