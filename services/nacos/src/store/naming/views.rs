//! Services and instances as clients see them: Nacos's JSON, with its fields in its order.

use std::fmt::Write;

use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};

use super::names::{group_name, short_name};
use super::service::{Cluster, HealthChecker, Instance, InstanceKey, Metadata, Service};
use super::state::State;
use super::switches::Switches;

/// A client's query for the instances of a service.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ListRequest {
    pub(crate) namespace: String,
    /// `group@@name`.
    pub(crate) service: String,
    /// With commas between them; empty for all.
    pub(crate) clusters: String,
    pub(crate) healthy_only: bool,
    pub(crate) env: String,
    /// Java's client since version 1.0.0, and those that pass for it, get `dom` with the group.
    pub(crate) wants_full_names: bool,
    /// Nacos answers such a request with an empty object, unless there is no instance.
    pub(crate) is_check: bool,
}

/// The facts that a list has beside its hosts, from the same state.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    /// 0 if there is no such service.
    pub(crate) revision: u64,
    pub(crate) is_protected: bool,
    /// The service's metadata. Only v1 needs this field and the next.
    pub(super) metadata: Option<Metadata>,
    pub(super) has_instances: bool,
}

/// The answer to a [`ListRequest`].
#[derive(Debug)]
pub(crate) struct List<'a> {
    request: &'a ListRequest,
    pub(crate) hosts: Vec<Host<'a>>,
    summary: Summary,
    cache_millis: u64,
    now_ms: u64,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Host<'a> {
    ip: &'a str,
    port: i32,
    valid: bool,
    healthy: bool,
    marked: bool,
    instance_id: String,
    metadata: &'a Metadata,
    enabled: bool,
    weight: f64,
    cluster_name: &'a str,
    service_name: &'a str,
    ephemeral: bool,
    instance_heart_beat_interval: u64,
    instance_heart_beat_time_out: u64,
    ip_delete_timeout: u64,
}

impl ListRequest {
    /// Answers from `state`. The client may keep the answer for `cache_millis`.
    pub(crate) fn answer<'a>(
        &'a self,
        state: &'a State,
        cache_millis: u64,
        now_ms: u64,
    ) -> List<'a> {
        let service = state.service(&self.namespace, &self.service);
        let (hosts, summary) = hosts(
            &self.service,
            service.map(|it| &**it),
            &self.clusters,
            self.healthy_only,
        );
        List {
            request: self,
            hosts,
            summary,
            cache_millis,
            now_ms,
        }
    }

    /// The fields of the answer that follow its hosts. `None`: the answer is an empty object.
    pub(crate) fn other_fields<'a>(
        &'a self,
        summary: &'a Summary,
        cache_millis: u64,
        now_ms: u64,
    ) -> Option<impl Serialize> {
        #[derive(Serialize)]
        #[serde(rename_all = "camelCase")]
        struct Fields<'a> {
            dom: &'a str,
            name: &'a str,
            cache_millis: u64,
            last_ref_time: u64,
            checksum: String,
            #[serde(rename = "useSpecifiedURL")]
            use_specified_url: bool,
            clusters: &'a str,
            env: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            metadata: Option<&'a Metadata>,
            group_name: &'a str,
            #[serde(rename = "allIPs")]
            all_ips: bool,
            reach_protection_threshold: bool,
            valid: bool,
        }

        if summary.has_instances && self.is_check {
            return None;
        }
        let metadata = summary.metadata.as_ref();
        Some(Fields {
            dom: self.shown_name(),
            name: &self.service,
            cache_millis,
            last_ref_time: now_ms,
            checksum: metadata.map_or_else(String::new, |_| checksum(summary.revision)),
            use_specified_url: false,
            clusters: &self.clusters,
            env: &self.env,
            metadata,
            group_name: group_name(&self.service),
            all_ips: false,
            reach_protection_threshold: summary.is_protected,
            valid: true,
        })
    }

    fn shown_name(&self) -> &str {
        if self.wants_full_names {
            &self.service
        } else {
            short_name(&self.service)
        }
    }
}

impl Serialize for List<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Whole<'a, T> {
            hosts: &'a [Host<'a>],
            #[serde(flatten)]
            others: T,
        }

        let hosts = &self.hosts;
        match self
            .request
            .other_fields(&self.summary, self.cache_millis, self.now_ms)
        {
            Some(others) => Whole { hosts, others }.serialize(to),
            None => to.serialize_map(None)?.end(),
        }
    }
}

/// The hosts of a list of v1, the unhealthy ones first.
pub(super) fn hosts<'a>(
    name: &'a str,
    service: Option<&'a Service>,
    clusters: &str,
    healthy_only: bool,
) -> (Vec<Host<'a>>, Summary) {
    let clusters: Vec<&str> = clusters.split(',').filter(|c| !c.is_empty()).collect();
    let all = service.map(|service| service.of_clusters(&clusters));
    let all = all.unwrap_or_default();
    let healthy = all.iter().filter(|(_, one)| one.is_healthy).count();
    let is_protected = service.is_some_and(|service| service.is_protected(healthy, all.len()));
    let mut hosts = Vec::with_capacity(all.len());
    for shows_healthy in [false, true] {
        if healthy_only && !shows_healthy {
            continue;
        }
        let shown = all
            .iter()
            .filter(|(_, one)| one.is_enabled && (one.is_healthy || is_protected) == shows_healthy);
        hosts.extend(shown.map(|(key, instance)| Host {
            ip: &key.ip,
            port: key.port,
            valid: shows_healthy,
            healthy: shows_healthy,
            marked: false,
            instance_id: instance_id(name, key, instance),
            metadata: &instance.metadata,
            enabled: instance.is_enabled,
            weight: instance.weight,
            cluster_name: &key.cluster,
            service_name: name,
            ephemeral: key.is_ephemeral,
            instance_heart_beat_interval: instance.beat_interval().unwrap_or(5000),
            instance_heart_beat_time_out: instance.beat_timeout().as_millis() as u64,
            ip_delete_timeout: instance.delete_timeout().as_millis() as u64,
        }));
    }
    let summary = Summary {
        revision: service.map_or(0, |it| it.revision),
        is_protected,
        metadata: service.map(|it| it.metadata.clone()),
        has_instances: !all.is_empty(),
    };
    (hosts, summary)
}

/// Differs after each change. In Nacos it is an MD5 hash, and clients only compare it.
pub(crate) fn checksum(revision: u64) -> String {
    format!("{revision:032x}")
}

pub(crate) fn instance_id(service: &str, key: &InstanceKey, instance: &Instance) -> String {
    match instance.number {
        Some(number) => number.to_string(),
        None => {
            // `format!` would grow the text three times, for each host of a list.
            let mut id = String::with_capacity(
                key.ip.len() + key.cluster.len() + service.len() + "#65535##".len(),
            );
            id.push_str(&key.ip);
            write!(id, "#{}#", key.port).expect("a string takes any text");
            id.extend([&*key.cluster, "#", service]);
            id
        }
    }
}

/// An instance with all that is known of it.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct InstanceView<'a> {
    instance_id: String,
    ip: &'a str,
    port: i32,
    weight: f64,
    healthy: bool,
    enabled: bool,
    ephemeral: bool,
    cluster_name: &'a str,
    service_name: &'a str,
    metadata: &'a Metadata,
    /// The name of `healthy` in a list of services of v1.
    valid: bool,
    /// The registration: beats are not replicated.
    last_beat: u64,
    marked: bool,
    app: &'a str,
    instance_heart_beat_interval: u64,
    instance_heart_beat_time_out: u64,
    ip_delete_timeout: u64,
}

impl<'a> InstanceView<'a> {
    pub(crate) fn new(service: &'a str, key: &'a InstanceKey, instance: &'a Instance) -> Self {
        Self {
            instance_id: instance_id(service, key, instance),
            ip: &key.ip,
            port: key.port,
            weight: instance.weight,
            healthy: instance.is_healthy,
            enabled: instance.is_enabled,
            ephemeral: key.is_ephemeral,
            cluster_name: &key.cluster,
            service_name: service,
            metadata: &instance.metadata,
            valid: instance.is_healthy,
            last_beat: instance.registered_at,
            marked: false,
            app: &instance.app,
            instance_heart_beat_interval: instance.beat_interval().unwrap_or(5000),
            instance_heart_beat_time_out: instance.beat_timeout().as_millis() as u64,
            ip_delete_timeout: instance.delete_timeout().as_millis() as u64,
        }
    }
}

impl Serialize for HealthCheckerView<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        match self.0 {
            HealthChecker::Tcp => map.serialize_entry("type", "TCP")?,
            HealthChecker::None => map.serialize_entry("type", "NONE")?,
            HealthChecker::Http {
                path,
                headers,
                expected,
            } => {
                map.serialize_entry("type", "HTTP")?;
                map.serialize_entry("path", path)?;
                map.serialize_entry("headers", headers)?;
                map.serialize_entry("expectedResponseCode", expected)?;
            }
        }
        map.end()
    }
}

#[derive(Debug)]
pub(crate) struct HealthCheckerView<'a>(pub(crate) &'a HealthChecker);

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ClusterView<'a> {
    service_name: &'a str,
    name: &'a str,
    health_checker: HealthCheckerView<'a>,
    default_port: i32,
    default_check_port: i32,
    #[serde(rename = "useIPPort4Check")]
    uses_instance_port: bool,
    metadata: &'a Metadata,
    sitegroup: &'a str,
    def_ckport: i32,
    #[serde(rename = "defIPPort")]
    def_ip_port: i32,
}

impl<'a> ClusterView<'a> {
    pub(crate) fn new(service_name: &'a str, name: &'a str, cluster: &'a Cluster) -> Self {
        Self {
            service_name,
            name,
            health_checker: HealthCheckerView(&cluster.checker),
            default_port: 80,
            default_check_port: cluster.check_port,
            uses_instance_port: cluster.checks_instance_port,
            metadata: &cluster.metadata,
            sitegroup: "",
            def_ckport: cluster.check_port,
            def_ip_port: cluster.check_port,
        }
    }
}

/// `{"type":"none"}`, or a label expression.
#[derive(Debug)]
pub(crate) struct SelectorView<'a>(pub(crate) Option<&'a str>);

impl Serialize for SelectorView<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(None)?;
        match self.0 {
            None => map.serialize_entry("type", "none")?,
            Some(expression) => {
                map.serialize_entry("type", "label")?;
                map.serialize_entry("expression", expression)?;
            }
        }
        map.serialize_entry("contextType", self.0.map_or("NONE", |_| "CMDB"))?;
        map.end()
    }
}

/// The fields of a service that its owner sets, for `GET ns/service` and the catalog.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ServiceView<'a> {
    pub(crate) name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) namespace_id: Option<&'a str>,
    pub(crate) protect_threshold: f32,
    pub(crate) metadata: &'a Metadata,
    pub(crate) selector: SelectorView<'a>,
    pub(crate) group_name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) clusters: Option<Vec<ShortCluster<'a>>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ShortCluster<'a> {
    name: &'a str,
    health_checker: HealthCheckerView<'a>,
    metadata: &'a Metadata,
}

impl<'a> ServiceView<'a> {
    pub(crate) fn new(name: &'a str, service: &'a Service) -> Self {
        Self {
            name: short_name(name),
            namespace_id: None,
            protect_threshold: service.protect_threshold,
            metadata: &service.metadata,
            selector: SelectorView(service.selector.as_deref()),
            group_name: group_name(name),
            clusters: None,
        }
    }

    /// With its namespace and clusters.
    pub(crate) fn in_full(name: &'a str, namespace: &'a str, service: &'a Service) -> Self {
        let clusters = service.clusters.iter();
        let clusters = clusters.map(|(name, cluster)| ShortCluster {
            name,
            health_checker: HealthCheckerView(&cluster.checker),
            metadata: &cluster.metadata,
        });
        Self {
            namespace_id: Some(namespace),
            clusters: Some(clusters.collect()),
            ..Self::new(name, service)
        }
    }
}

/// All switches, as an operator sees them.
#[derive(Debug, Serialize)]
pub(crate) struct SwitchesView<'a> {
    name: &'a str,
    #[serde(flatten)]
    switches: &'a Switches,
    checksum: Option<&'a str>,
}

impl<'a> SwitchesView<'a> {
    pub(crate) fn new(switches: &'a Switches) -> Self {
        Self {
            name: "00-00---000-NACOS_SWITCH_DOMAIN-000---00-00",
            switches,
            checksum: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::service::ServiceKey;
    use super::super::state::{Change, Description, Settings};
    use super::*;

    fn state(instances: &[(i32, bool, bool)], protect_threshold: f32) -> State {
        let mut state = State::default();
        let service = ServiceKey::new("public", "g@@s");
        state.apply(
            Change::CreateService {
                service: service.clone(),
                settings: Settings {
                    protect_threshold,
                    metadata: Default::default(),
                    selector: None,
                },
            },
            0,
        );
        for (port, is_healthy, is_enabled) in instances {
            let register = Change::Register {
                service: service.clone(),
                instance: InstanceKey {
                    cluster: "DEFAULT".into(),
                    ip: "127.0.0.1".into(),
                    port: *port,
                    is_ephemeral: true,
                },
                description: Description {
                    weight: 1.0,
                    is_healthy: *is_healthy,
                    is_enabled: *is_enabled,
                    metadata: [("a".to_owned(), "1".to_owned())].into(),
                    app: "DEFAULT".into(),
                },
                must_exist: false,
            };
            state.apply(register, 0);
        }
        state
    }

    fn request() -> ListRequest {
        ListRequest {
            namespace: "public".into(),
            service: "g@@s".into(),
            clusters: String::new(),
            healthy_only: false,
            env: String::new(),
            wants_full_names: false,
            is_check: false,
        }
    }

    fn hosts(state: &State, request: &ListRequest) -> Vec<(i32, bool)> {
        let list = request.answer(state, 3000, 5);
        let hosts = list.hosts.iter();
        hosts.map(|host| (host.port, host.healthy)).collect()
    }

    #[test]
    fn a_list_is_nacos_json() {
        let json = |state: &State, request: &ListRequest| {
            serde_json::to_string(&request.answer(state, 3000, 5)).unwrap()
        };
        assert_eq!(
            json(&state(&[(80, true, true)], 0.0), &request()),
            "{\"hosts\":[{\"ip\":\"127.0.0.1\",\"port\":80,\"valid\":true,\"healthy\":true,\"marked\":false,\
             \"instanceId\":\"127.0.0.1#80#DEFAULT#g@@s\",\"metadata\":{\"a\":\"1\"},\"enabled\":true,\"weight\":1.0,\
             \"clusterName\":\"DEFAULT\",\"serviceName\":\"g@@s\",\"ephemeral\":true,\"instanceHeartBeatInterval\":5000,\
             \"instanceHeartBeatTimeOut\":15000,\"ipDeleteTimeout\":30000}],\"dom\":\"s\",\"name\":\"g@@s\",\
             \"cacheMillis\":3000,\"lastRefTime\":5,\"checksum\":\"00000000000000000000000000000003\",\
             \"useSpecifiedURL\":false,\"clusters\":\"\",\"env\":\"\",\"metadata\":{},\
             \"groupName\":\"g\",\"allIPs\":false,\"reachProtectionThreshold\":false,\"valid\":true}"
        );
        assert_eq!(
            json(&State::default(), &request()),
            "{\"hosts\":[],\"dom\":\"s\",\"name\":\"g@@s\",\"cacheMillis\":3000,\"lastRefTime\":5,\"checksum\":\"\",\
             \"useSpecifiedURL\":false,\"clusters\":\"\",\"env\":\"\",\
             \"groupName\":\"g\",\"allIPs\":false,\"reachProtectionThreshold\":false,\"valid\":true}"
        );
        let mut check = request();
        check.is_check = true;
        assert_eq!(json(&state(&[(80, true, true)], 0.0), &check), "{}");
    }

    #[test]
    fn too_few_healthy_instances_show_all_as_healthy() {
        let three = [(1, true, true), (2, false, true), (3, true, false)];
        let mut request = request();
        assert_eq!(
            hosts(&state(&three, 0.5), &request),
            [(2, false), (1, true)]
        );
        assert_eq!(hosts(&state(&three, 0.7), &request), [(1, true), (2, true)]);
        // Without a threshold, a dead instance is never shown as healthy.
        assert_eq!(hosts(&state(&three[1..2], 0.0), &request), [(2, false)]);
        request.healthy_only = true;
        assert_eq!(hosts(&state(&three, 0.5), &request), [(1, true)]);
        request.clusters = "other".into();
        assert_eq!(hosts(&state(&three, 0.5), &request), []);
    }

    #[test]
    fn floats_are_as_short_as_in_nacos() {
        let switches = serde_json::to_string(&SwitchesView::new(&Switches::default())).unwrap();
        assert!(switches.contains("\"distroThreshold\":0.7,"), "{switches}");
        assert!(switches.ends_with(",\"checksum\":null}"), "{switches}");
    }
}
