//! The handlers for operators' requests to the naming service.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use ringraft::status::Role;
use serde::Serialize;

use super::fields::Fields;
use super::json;
use crate::app::App;
use crate::app::subscribers::Totals;
use crate::error::Refusal;
use crate::http::envelope::Style;
use crate::http::parameters::Parameters;
use crate::options::Address;
use crate::store::naming::service::HealthChecker;
use crate::store::naming::state::{Change, State as NamingState};
use crate::store::naming::switches;
use crate::store::naming::views::{HealthCheckerView, SwitchesView};

/// Nacos's figures of this server, without those of its machine.
pub(super) async fn metrics(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Metrics<'a> {
        status: &'a str,
        /// Why the server is no member.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        service_count: usize,
        instance_count: usize,
        /// Changes of the log that this server has yet to apply.
        raft_notify_task_count: u64,
        /// The leader watches over all instances.
        responsible_service_count: usize,
        responsible_instance_count: usize,
        #[serde(flatten)]
        clients: Option<Clients>,
    }

    let state = app.shared.state().naming.clone();
    let status = app.node.status();
    let by_operator = state.switches.overridden_server_status.as_deref();
    let by_operator = by_operator.filter(|status| !status.is_empty() && *status != "UP");
    let (services, instances) = (
        state.services.len(),
        state.ephemeral.len() + state.persistent.len(),
    );
    let is_leader = status.role == Role::Leader;
    let by_itself = match status.leader {
        _ if app.is_up() => "UP",
        Some(_) if !app.is_serving() && !app.is_superseded() => "STARTING",
        _ => "DOWN",
    };
    let share = |count| if is_leader { count } else { 0 };
    let shown = if status.is_member {
        by_operator.unwrap_or(by_itself)
    } else {
        "DOWN"
    };
    let only_status = Fields(&parameters).flag("onlyStatus")?;
    if only_status == Some(true) {
        return parameters.style.json(&BTreeMap::from([("status", shown)]));
    }
    parameters.style.json(&Metrics {
        status: shown,
        clients: only_status.map(|_| Clients::count(&app, &state, is_leader)),
        reason: status.why_not_member(),
        service_count: services,
        instance_count: instances,
        raft_notify_task_count: status.committed.saturating_sub(status.applied),
        responsible_service_count: share(services),
        responsible_instance_count: share(instances),
    })
}

/// The connections and subscriptions of this server, and the instances of the cluster that no
/// connection has registered.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Clients {
    subscribe_count: usize,
    client_count: usize,
    connection_based_client_count: usize,
    ephemeral_ip_port_client_count: usize,
    persistent_ip_port_client_count: usize,
    responsible_client_count: usize,
}

impl Clients {
    fn count(app: &App, state: &NamingState, is_leader: bool) -> Self {
        let (connections, subscriptions) = app.connections.counts();
        let ephemeral = state
            .ephemeral
            .len()
            .saturating_sub(state.connection_registrations.instance_count());
        let by_address = ephemeral + state.persistent.len();
        Self {
            subscribe_count: subscriptions + app.naming.subscribers.count(),
            client_count: connections + by_address,
            connection_based_client_count: connections,
            ephemeral_ip_port_client_count: ephemeral,
            persistent_ip_port_client_count: state.persistent.len(),
            responsible_client_count: connections + if is_leader { by_address } else { 0 },
        }
    }
}

pub(super) async fn switches(
    State(app): State<Arc<App>>,
    style: Style,
) -> Result<Response, Refusal> {
    let switches = app.shared.state().naming.switches.clone();
    style.json(&SwitchesView::new(&switches))
}

pub(super) async fn set_switch(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    if !fields.is_v1() && fields.is_on("debug")? && app.node.status().members.list.len() > 1 {
        let why = "a switch cannot be set on one server alone: leave out 'debug' to set it on all";
        return Err(Refusal::illegal(why));
    }
    let entry = fields.required("entry")?.to_owned();
    let value = switches::plain_value(&entry, fields.text("value"))?.to_owned();
    app.change_naming(parameters.style, Change::SetSwitch { entry, value })
        .await
}

/// All servers, for clients that look for another one.
pub(super) async fn servers(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Servers {
        servers: Vec<Server>,
    }

    let servers = list_servers(&app, Fields(&parameters).is_set("healthy")).await;
    json(&Servers { servers })
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Server {
    #[serde(skip)]
    pub(crate) id: u32,
    ip: String,
    port: u16,
    pub(crate) state: &'static str,
    extend_info: BTreeMap<&'static str, &'static str>,
    pub(crate) address: String,
    fail_access_cnt: u32,
}

pub(crate) async fn list_servers(app: &App, only_healthy: bool) -> Vec<Server> {
    describe_servers(app, app.healthy_peers().await, only_healthy)
}

/// `up` has the other servers that are up.
pub(crate) fn describe_servers(
    app: &App,
    mut up: Vec<ringraft::NodeId>,
    only_healthy: bool,
) -> Vec<Server> {
    let status = app.node.status();
    up.extend(app.is_up().then_some(status.id));
    let members = status.members.list.iter();
    let all = members.filter_map(|member| {
        let clients: Address = app.addresses(member).clients.parse().ok()?;
        Some((up.contains(&member.id), member.id.0, clients))
    });
    let wanted = all.filter(|(is_up, ..)| *is_up || !only_healthy);
    let servers = wanted.map(|(is_up, id, clients)| Server {
        id,
        address: clients.to_string(),
        ip: clients.host,
        port: clients.port,
        state: if is_up { "UP" } else { "DOWN" },
        extend_info: BTreeMap::new(),
        fail_access_cnt: 0,
    });
    servers.collect()
}

/// How many pushes were answered since the start of this server, or since the last `reset`.
pub(super) async fn pushes(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Pushes {
        succeed: u64,
        total: u64,
        ratio: f64,
        reset: bool,
        /// The times of pushes are not measured. Nacos has -1 for an unknown time.
        #[serde(skip_serializing_if = "Option::is_none")]
        detail: Option<BTreeMap<&'static str, i8>>,
    }

    let fields = Fields(&parameters);
    let reset = fields.is_set("reset");
    let Totals { sent, failed } = app.naming.subscribers.totals(reset);
    let succeed = sent.saturating_sub(failed);
    json(&Pushes {
        succeed,
        total: sent,
        ratio: succeed as f64 / sent.max(1) as f64,
        reset,
        detail: fields
            .is_set("detail")
            .then(|| [("avgPushCost", -1), ("maxPushCost", -1)].into()),
    })
}

pub(super) async fn hello(State(app): State<Arc<App>>) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Hello {
        msg: String,
    }

    app.as_member()?;
    if !app.is_up() {
        return Err(Refusal::down());
    }
    let services = app.shared.state().naming.services.len();
    let port = app.options.listen.port;
    json(&Hello {
        msg: format!(
            "Hello! I am Nacos-Naming and healthy! total services: raft {services}, local port:{port}"
        ),
    })
}

/// The kinds of health checks, each with its defaults.
pub(super) async fn checkers(style: Style) -> Result<Response, Refusal> {
    let http = HealthChecker::Http {
        path: String::new(),
        headers: String::new(),
        expected: 200,
    };
    let all = [
        ("HTTP", &http),
        ("NONE", &HealthChecker::None),
        ("TCP", &HealthChecker::Tcp),
    ];
    style.json(&BTreeMap::from(
        all.map(|(name, checker)| (name, HealthCheckerView(checker))),
    ))
}
