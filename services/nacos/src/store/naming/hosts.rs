//! The instances of a service as clients of gRPC, v2 and v3 see them: Nacos's `serviceInfo`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use serde::Serialize;
use serde_json::Value;

use super::names::{group_name, short_name};
use super::service::{Metadata, ServiceKey};
use super::state::State;
use super::views::instance_id;

/// Most lists of one service that are kept, each for other clusters.
const MAX_CACHED: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Query<'a> {
    pub(crate) service: &'a ServiceKey,
    /// With commas between them; empty for all.
    pub(crate) clusters: &'a str,
    pub(crate) healthy_only: bool,
}

/// The lists of one revision of a service, by their clusters. All its subscribers share them.
#[derive(Debug, Default)]
pub(crate) struct HostsCache(Mutex<(u64, HashMap<String, Arc<str>>)>);

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Host<'a> {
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
    instance_heart_beat_interval: u64,
    instance_heart_beat_time_out: u64,
    ip_delete_timeout: u64,
}

impl Query<'_> {
    /// The JSON of `serviceInfo`, with `time_ms` as its `lastRefTime`.
    pub(crate) fn answer(self, state: &State, cache: &HostsCache, time_ms: u64) -> String {
        let name = &self.service.name;
        let [name, group, clusters] =
            [short_name(name), group_name(name), self.clusters].map(Value::from);
        let hosts = self.cached_hosts(state, cache);
        format!(
            r#"{{"name":{name},"groupName":{group},"clusters":{clusters},"cacheMillis":10000,"lastRefTime":{time_ms},"checksum":"","allIps":false,"allIPs":false,"valid":true,{hosts}}}"#
        )
    }

    fn cached_hosts(self, state: &State, cache: &HostsCache) -> Arc<str> {
        let revision = state.services.get(self.service).map_or(0, |it| it.revision);
        if self.healthy_only {
            return self.hosts(state).into();
        }
        // Held while the list is made: the other subscribers would only make the same one.
        let mut cache = cache.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.0 != revision || cache.1.len() > MAX_CACHED {
            *cache = (revision, HashMap::new());
        }
        let hosts = cache.1.entry(self.clusters.into());
        hosts.or_insert_with(|| self.hosts(state).into()).clone()
    }

    /// The fields `reachProtectionThreshold` and `hosts`.
    fn hosts(self, state: &State) -> String {
        let service = state
            .services
            .get(self.service)
            .cloned()
            .unwrap_or_default();
        let clusters = self.clusters.split(',').filter(|name| !name.is_empty());
        let mut all = service.of_clusters(&clusters.collect::<Vec<_>>());
        all.retain(|(_, instance)| {
            instance.is_enabled && (instance.is_healthy || !self.healthy_only)
        });
        let healthy = all.iter().filter(|(_, it)| it.is_healthy).count();
        let is_protected = service.is_protected(healthy, all.len());
        let hosts = all.into_iter().map(|(key, instance)| {
            let address = (self.service.clone(), key.clone());
            let own_id = state
                .connection_registrations
                .claims(&address)
                .find_map(|it| it.id.clone());
            Host {
                instance_id: own_id
                    .unwrap_or_else(|| instance_id(&self.service.name, key, instance)),
                ip: &key.ip,
                port: key.port,
                weight: instance.weight,
                healthy: instance.is_healthy || is_protected,
                enabled: true,
                ephemeral: key.is_ephemeral,
                cluster_name: &key.cluster,
                service_name: &self.service.name,
                metadata: &instance.metadata,
                instance_heart_beat_interval: instance.beat_interval().unwrap_or(5000),
                instance_heart_beat_time_out: instance.beat_timeout().as_millis() as u64,
                ip_delete_timeout: instance.delete_timeout().as_millis() as u64,
            }
        });
        let hosts = serde_json::to_string(&hosts.collect::<Vec<_>>()).expect("texts and numbers");
        format!(r#""reachProtectionThreshold":{is_protected},"hosts":{hosts}"#)
    }
}
