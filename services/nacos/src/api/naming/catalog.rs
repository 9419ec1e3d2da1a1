//! The catalog: views of services and instances for consoles and operators.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;

use super::fields::Fields;
use super::json;
use super::services::{find, page, search};
use crate::api::config::search::Page;
use crate::app::App;
use crate::error::{Code, Refusal};
use crate::http::console::Fingerprinted;
use crate::http::parameters::{Interface, Parameters};
use crate::store::access::permission::Action;
use crate::store::naming::names::{Rejection, group_name, short_name};
use crate::store::naming::service::{Cluster, InstanceKey, Metadata, Service, ServiceKey};
use crate::store::naming::state::State as NamingState;
use crate::store::naming::views::{
    ClusterView, HealthCheckerView, InstanceView, SelectorView, ServiceView,
};

pub(super) async fn service(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    struct Detail<'a> {
        service: Fingerprinted<ServiceView<'a>>,
        clusters: Vec<ClusterView<'a>>,
    }

    let (key, service) = find(&app, &parameters)?;
    if !Fields(&parameters).is_v1() {
        let state = app.shared.state().naming.clone();
        return parameters.style.json(&Described::new(
            &state,
            &key.namespace,
            (&key.name, &service),
            false,
        ));
    }
    let clusters = service.clusters.iter();
    let clusters = clusters.map(|(name, cluster)| ClusterView::new(&key.name, name, cluster));
    json(&Detail {
        service: parameters.fingerprinted(ServiceView::new(&key.name, &service), &*service),
        clusters: clusters.collect(),
    })
}

pub(super) async fn instances(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Instances<T> {
        V1 { list: T, count: usize },
        V2 { count: usize, instances: T },
        V3(T),
    }

    let fields = Fields(&parameters);
    let (key, service, cluster) = if parameters.interface == Interface::V2 {
        let key = fields.service(Action::Read)?;
        let service = app.shared.state().naming.services.get(&key).cloned();
        (key, service.unwrap_or_default(), fields.get("clusterName"))
    } else {
        let cluster = fields.required("clusterName")?;
        let (key, service) = find(&app, &parameters).map_err(|refusal| match refusal.code {
            // Nacos has another code on this route.
            Some(Code::NoService) => refusal.with_code(Code::OtherNotFound),
            _ => refusal,
        })?;
        if !service.clusters.contains_key(cluster) {
            let why = format!("cluster {cluster} is not found!");
            return Err(Rejection::failed(why).with_code(Code::OtherNotFound).into());
        }
        (key, service, Some(cluster))
    };
    // In v2, `false` asks for the other instances.
    let only = |name| {
        Ok::<_, Rejection>(
            fields
                .flag(name)?
                .filter(|it| *it || parameters.interface == Interface::V2),
        )
    };
    let (healthy, enabled) = (only("healthyOnly")?, only("enabledOnly")?);
    let mut all = service.of_clusters(cluster.as_slice());
    all.retain(|(_, it)| healthy != Some(!it.is_healthy) && enabled != Some(!it.is_enabled));
    let page = &all[fields.page(all.len())?];
    let list = page.iter().map(|(instance, of)| {
        parameters.fingerprinted(InstanceView::new(&key.name, instance, of), *of)
    });
    let list: Vec<_> = list.collect();
    let count = all.len();
    parameters.style.json(&match parameters.interface {
        Interface::V1 => Instances::V1 { list, count },
        Interface::V2 => Instances::V2 {
            count,
            instances: list,
        },
        Interface::V3 => Instances::V3(list),
    })
}

pub(super) async fn services(
    State(app): State<Arc<App>>,
    parameters: Parameters,
) -> Result<Response, Refusal> {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Services<T> {
        service_list: Vec<T>,
        count: usize,
    }

    let fields = Fields(&parameters);
    let (name, group) = (
        fields.text("serviceNameParam"),
        fields.text("groupNameParam"),
    );
    let (instance, only_used) = (fields.text("instance"), fields.is_on("hasIpCount")?);
    let (has_name, has_group) = (search(name), search(group));
    let state = app.shared.state().naming.clone();
    let is_wanted = |full: &str, service: &Service| {
        let mut instances = service.instances.keys();
        has_name(short_name(full))
            && has_group(group_name(full))
            && (!only_used || !service.instances.is_empty())
            && (instance.is_empty()
                || instances.any(|key| {
                    *key.ip == *instance || format!("{}:{}", key.ip, key.port) == instance
                }))
    };
    let is_filtered = only_used || [name, group, instance].iter().any(|it| !it.is_empty());
    let (page, count) = page(&state, fields, None, is_filtered.then_some(is_wanted))?;
    let page = page.iter();
    if !fields.is_on("withInstances")? {
        let service_list = page.map(|it| Line::new(it, fields)).collect();
        if !fields.is_v1() {
            return parameters
                .style
                .json(&Page::asked(&parameters, service_list, count));
        }
        return json(&Services {
            service_list,
            count,
        });
    }
    let (namespace, _) = fields.listed_namespace()?;
    let described =
        page.map(|it| Described::new(&state, namespace, *it, fields.is_v1()).with_hosts(*it));
    let service_list: Vec<_> = described.collect();
    if fields.is_v1() {
        json(&service_list)
    } else {
        parameters
            .style
            .json(&Page::asked(&parameters, service_list, count))
    }
}

/// The clusters with instances or settings. v1 also shows those that once had an instance.
fn shown_clusters(
    service: &Service,
    is_v1: bool,
) -> impl Iterator<Item = (&Arc<str>, &Arc<Cluster>)> {
    let has_instance = |cluster: &Arc<str>| {
        let first = InstanceKey {
            cluster: cluster.clone(),
            ip: "".into(),
            port: i32::MIN,
            is_ephemeral: false,
        };
        service
            .instances
            .get_next(&first)
            .is_some_and(|(key, _)| key.cluster == *cluster)
    };
    service
        .clusters
        .iter()
        .filter(move |(name, it)| is_v1 || has_instance(name) || ***it != Cluster::default())
}

/// A service with its settings and clusters.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Described<'a> {
    /// v2 has this field, and v3 the next one.
    namespace: &'a str,
    namespace_id: &'a str,
    group_name: &'a str,
    service_name: &'a str,
    ephemeral: bool,
    protect_threshold: f32,
    metadata: &'a Metadata,
    selector: SelectorView<'a>,
    cluster_map: BTreeMap<&'a str, DescribedCluster<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DescribedCluster<'a> {
    cluster_name: &'a str,
    health_checker: HealthCheckerView<'a>,
    healthy_check_port: i32,
    use_instance_port_for_check: bool,
    metadata: &'a Metadata,
    hosts: Option<Vec<InstanceView<'a>>>,
}

impl<'a> Described<'a> {
    fn new(
        state: &NamingState,
        namespace: &'a str,
        (name, service): (&'a str, &'a Service),
        is_v1: bool,
    ) -> Self {
        let clusters =
            shown_clusters(service, is_v1).map(|(cluster_name, cluster)| DescribedCluster {
                cluster_name,
                health_checker: HealthCheckerView(&cluster.checker),
                healthy_check_port: cluster.check_port,
                use_instance_port_for_check: cluster.checks_instance_port,
                metadata: &cluster.metadata,
                hosts: None,
            });
        Self {
            namespace,
            namespace_id: namespace,
            group_name: group_name(name),
            service_name: short_name(name),
            ephemeral: state.is_ephemeral(&ServiceKey::new(namespace, name)),
            protect_threshold: service.protect_threshold,
            metadata: &service.metadata,
            selector: SelectorView(service.selector.as_deref()),
            cluster_map: clusters.map(|it| (it.cluster_name, it)).collect(),
        }
    }

    fn with_hosts(mut self, (name, service): (&'a str, &'a Service)) -> Self {
        // Instances and clusters have the same order.
        let mut instances = service.instances.iter().peekable();
        for cluster in self.cluster_map.values_mut() {
            let own = std::iter::from_fn(|| {
                instances.next_if(|(key, _)| *key.cluster == *cluster.cluster_name)
            });
            cluster.hosts = Some(
                own.map(|(key, it)| InstanceView::new(name, key, it))
                    .collect(),
            );
        }
        self
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Line<'a> {
    name: &'a str,
    group_name: &'a str,
    cluster_count: usize,
    ip_count: usize,
    healthy_instance_count: usize,
    /// The instances that are healthy and enabled. Only the console gets this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    serving_count: Option<usize>,
    /// Whether the protect threshold is reached, as text. As in Nacos, that includes a threshold
    /// of 0.
    trigger_flag: String,
}

impl<'a> Line<'a> {
    fn new((name, service): &(&'a str, &'a Service), fields: Fields<'_>) -> Self {
        let serving = service
            .instances
            .values()
            .filter(|it| it.is_healthy && it.is_enabled);
        let (healthy, all) = (service.healthy(), service.instances.len());
        Self {
            name: short_name(name),
            group_name: group_name(name),
            cluster_count: shown_clusters(service, fields.is_v1()).count(),
            ip_count: all,
            healthy_instance_count: healthy,
            serving_count: fields.0.is_of_console().then(|| serving.count()),
            trigger_flag: (healthy as f32 / all as f32 <= service.protect_threshold).to_string(),
        }
    }
}
