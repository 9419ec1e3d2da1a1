//! Services and instances for those who look at them: consoles and operators.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use super::fields::Fields;
use super::json;
use super::services::{find, page};
use crate::app::App;
use crate::error::Refusal;
use crate::http::parameters::Parameters;
use crate::store::naming::names::{Rejection, group_name, short_name};
use crate::store::naming::service::{Metadata, Service};
use crate::store::naming::views::{ClusterView, InstanceView, ServiceView};

pub(super) async fn service(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Detail<'a> {
        service: ServiceView<'a>,
        clusters: Vec<ClusterView<'a>>,
    }

    let (key, service) = find(&app, &parameters)?;
    let clusters = service.clusters.iter();
    let clusters = clusters.map(|(name, cluster)| ClusterView::new(&key.name, name, cluster));
    json(&Detail {
        service: ServiceView::new(&key.name, &service),
        clusters: clusters.collect(),
    })
}

pub(super) async fn instances(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Page<'a> {
        list: Vec<InstanceView<'a>>,
        count: usize,
    }

    let fields = Fields(&parameters);
    let cluster = fields.required("clusterName")?;
    let (key, service) = find(&app, &parameters)?;
    if !service.clusters.contains_key(cluster) {
        let why = format!("cluster {cluster} is not found!");
        return Err(Rejection::failed(why).into());
    }
    let all = service.of_clusters(&[cluster]);
    let page = &all[fields.page(all.len())?];
    let list = page
        .iter()
        .map(|(instance, of)| InstanceView::new(&key.name, instance, of));
    json(&Page {
        list: list.collect(),
        count: all.len(),
    })
}

pub(super) async fn services(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Page<'a> {
        service_list: Vec<Line<'a>>,
        count: usize,
    }

    let fields = Fields(&parameters);
    let (name, group) = (
        fields.text("serviceNameParam"),
        fields.text("groupNameParam"),
    );
    let (instance, only_used) = (fields.text("instance"), fields.is_set("hasIpCount"));
    let state = app.shared.state().naming.clone();
    let is_wanted = |full: &str, service: &Service| {
        let mut instances = service.instances.keys();
        short_name(full).contains(name)
            && group_name(full).contains(group)
            && (!only_used || !service.instances.is_empty())
            && (instance.is_empty()
                || instances.any(|key| {
                    *key.ip == *instance || format!("{}:{}", key.ip, key.port) == instance
                }))
    };
    let is_filtered = only_used || [name, group, instance].iter().any(|it| !it.is_empty());
    let (page, count) = page(&state, fields, None, is_filtered.then_some(is_wanted))?;
    let page = page.iter();
    if fields.is_set("withInstances") {
        return json(&page.map(Detail::new).collect::<Vec<_>>());
    }
    json(&Page {
        service_list: page.map(Line::new).collect(),
        count,
    })
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Line<'a> {
    name: &'a str,
    group_name: &'a str,
    cluster_count: usize,
    ip_count: usize,
    healthy_instance_count: usize,
    /// Whether the protect threshold is reached, as text.
    trigger_flag: String,
}

impl<'a> Line<'a> {
    fn new((name, service): &(&'a str, &'a Service)) -> Self {
        let (healthy, all) = (service.healthy(), service.instances.len());
        Self {
            name: short_name(name),
            group_name: group_name(name),
            cluster_count: service.clusters.len(),
            ip_count: all,
            healthy_instance_count: healthy,
            trigger_flag: service.is_protected(healthy, all).to_string(),
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Detail<'a> {
    service_name: &'a str,
    group_name: &'a str,
    cluster_map: BTreeMap<&'a str, Hosts<'a>>,
    metadata: &'a Metadata,
}

#[derive(Default, Serialize)]
struct Hosts<'a> {
    hosts: Vec<Host<'a>>,
}

#[derive(Serialize)]
struct Host<'a> {
    valid: bool,
    metadata: &'a Metadata,
    port: i32,
    ip: &'a str,
    weight: f64,
    enabled: bool,
}

impl<'a> Detail<'a> {
    fn new((name, service): &(&'a str, &'a Service)) -> Self {
        let clusters = service.clusters.keys();
        let mut cluster_map: BTreeMap<&str, Hosts<'_>> =
            clusters.map(|name| (&**name, Hosts::default())).collect();
        for (key, instance) in &service.instances {
            let of_cluster = cluster_map.entry(&key.cluster).or_default();
            of_cluster.hosts.push(Host {
                valid: instance.is_healthy,
                metadata: &instance.metadata,
                port: key.port,
                ip: &key.ip,
                weight: instance.weight,
                enabled: instance.is_enabled,
            });
        }
        Self {
            service_name: short_name(name),
            group_name: group_name(name),
            cluster_map,
            metadata: &service.metadata,
        }
    }
}
