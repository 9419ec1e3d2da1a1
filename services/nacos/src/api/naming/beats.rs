//! The handler for beats: the heartbeats by which ephemeral instances say that they are alive.

use std::sync::Arc;
use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fields::Fields;
use super::{json, loose};
use crate::app::App;
use crate::error::Refusal;
use crate::http::envelope::{Style, enveloped};
use crate::http::parameters::Parameters;
use crate::store::access::permission::Action;
use crate::store::naming::names::{
    Rejection, check_cluster, check_ip, check_weight, limit_metadata, number,
};
use crate::store::naming::service::{InstanceKey, ServiceKey};
use crate::store::naming::state::{Answer, Change, Description};

/// Nacos's code for a known instance.
const OK: u32 = 10_200;
/// Nacos's code for an unknown instance, which the client has to register.
const NOT_FOUND: u32 = 20_404;
const NOT_FOUND_IN_V3: u32 = 21_003;

/// The description of an instance that clients send until they are told to leave it out.
#[derive(Deserialize)]
pub(super) struct Beat {
    ip: String,
    #[serde(deserialize_with = "loose::required")]
    pub(super) port: i32,
    #[serde(default, deserialize_with = "loose::optional")]
    pub(super) cluster: Option<String>,
    #[serde(default, deserialize_with = "loose::optional")]
    weight: Option<f64>,
    #[serde(default, deserialize_with = "loose::switch")]
    ephemeral: Option<bool>,
    #[serde(default)]
    metadata: Value,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Reply {
    client_beat_interval: u64,
    code: u32,
    light_beat_enabled: bool,
}

/// The state, on this server, of the instance that has sent a beat.
enum Known {
    No,
    /// The instance is persistent, so it has no lease.
    IsPersistent,
    /// With its registration.
    Healthy(u64),
    Unhealthy(u64),
}

pub(super) async fn take(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    let fields = Fields(&parameters);
    let service = fields.service(Action::Write)?;
    let beat = fields.get("beat").map(read).transpose()?;
    let (cluster, ip, port) = match &beat {
        Some(beat) => {
            let cluster = beat
                .cluster
                .as_deref()
                .filter(|cluster| !cluster.is_empty());
            let cluster = cluster.map_or_else(|| fields.cluster(), Ok)?;
            (cluster, &*beat.ip, beat.port)
        }
        None => {
            let port = fields.get("port").map_or(Ok(0), number)?;
            (fields.cluster()?, fields.text("ip"), port)
        }
    };
    let (mut known, interval) = find(&app, &service, cluster, ip, port);
    if let Known::Unhealthy(registration) = known {
        // Its recovery is in the log before the client hears of it. If its removal came first, it
        // is unknown.
        let recovery = Change::SetHealth(vec![(registration, true)]);
        if app.propose(recovery).await? == Answer::Found(0) {
            known = find(&app, &service, cluster, ip, port).0;
        }
    }
    let light = app.shared.state().naming.switches.light_beat_enabled;
    match (known, &beat) {
        (Known::No, None) => {
            return answer(
                parameters.style,
                &Reply {
                    client_beat_interval: interval,
                    code: NOT_FOUND,
                    light_beat_enabled: light,
                },
            );
        }
        (Known::No, Some(beat)) => {
            let change = registration(service, cluster, port, beat)?;
            app.propose_naming(change).await?;
        }
        (Known::Healthy(registration) | Known::Unhealthy(registration), _) => {
            if !app.naming.beats.take(registration, Instant::now()) {
                return Err(Refusal::down());
            }
        }
        (Known::IsPersistent, _) => {}
    }
    answer(
        parameters.style,
        &Reply {
            client_beat_interval: interval,
            code: OK,
            light_beat_enabled: light,
        },
    )
}

fn answer(style: Style, reply: &Reply) -> Result<Response, Refusal> {
    match style {
        Style::Bare => json(reply),
        Style::Enveloped if reply.code == OK => style.text("ok"),
        Style::Enveloped => enveloped(NOT_FOUND_IN_V3, "instance not found", ()),
    }
}

pub(super) fn read(text: &str) -> Result<Beat, Rejection> {
    limit_metadata(text)?;
    serde_json::from_str(text).map_err(|error| match error.to_string() {
        // A field with a wrong value, as for a parameter.
        why if why.starts_with("For input string") => Rejection::invalid(why),
        why => Rejection::failed(why),
    })
}

/// Finds an instance, and how often it should send a beat.
fn find(app: &App, service: &ServiceKey, cluster: &str, ip: &str, port: i32) -> (Known, u64) {
    let state = app.shared.state();
    let (state, service) = (&state.naming, state.naming.services.get(service));
    let found = service.and_then(|service| service.find(cluster, ip, port));
    let interval = found.as_ref().and_then(|(_, one)| one.beat_interval());
    let known = match found {
        None => Known::No,
        Some((key, _)) if !key.is_ephemeral => Known::IsPersistent,
        Some((_, one)) if one.is_healthy => Known::Healthy(one.registration),
        Some((_, one)) => Known::Unhealthy(one.registration),
    };
    let by_default = state.switches.client_beat_interval;
    (known, interval.unwrap_or(by_default))
}

/// Registers an instance that was removed while its client was silent.
pub(super) fn registration(
    service: ServiceKey,
    cluster: &str,
    port: i32,
    beat: &Beat,
) -> Result<Change, Rejection> {
    check_ip(&beat.ip)?;
    check_cluster(cluster)?;
    let weight = beat.weight.unwrap_or(1.0);
    check_weight(weight)?;
    Ok(Change::Register {
        service,
        instance: InstanceKey {
            cluster: cluster.into(),
            ip: beat.ip.as_str().into(),
            port,
            is_ephemeral: beat.ephemeral.unwrap_or(true),
        },
        description: Description {
            weight,
            is_healthy: true,
            is_enabled: true,
            metadata: loose::metadata_in_json(&beat.metadata)?,
            app: "DEFAULT".into(),
        },
        must_exist: false,
    })
}
