//! Encodes the hosts of a service: the part of a list that is the same for all its readers.

use std::sync::Arc;

use serde::Serialize;

use super::service::{Metadata, ServiceKey};
use super::state::State;
use super::views::{self, Summary, instance_id};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Query {
    pub(crate) service: ServiceKey,
    /// With commas between them; empty for all.
    pub(crate) clusters: Arc<str>,
    pub(crate) healthy_only: bool,
    pub(crate) format: Format,
}

/// The versions differ in the fields and the order of hosts, and in the rule of protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Format {
    V1,
    /// Also for v3 and gRPC.
    V2,
}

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

impl Query {
    /// The query of a subscriber by gRPC.
    pub(crate) fn subscribed((service, clusters): (ServiceKey, Arc<str>)) -> Self {
        Self {
            service,
            clusters,
            healthy_only: false,
            format: Format::V2,
        }
    }

    /// Appends the hosts to `json`, as an array.
    pub(crate) fn encode(&self, state: &State, json: &mut Vec<u8>) -> Summary {
        match self.format {
            Format::V1 => self.encode_v1(state, json),
            Format::V2 => self.encode_v2(state, json),
        }
    }

    fn encode_v1(&self, state: &State, json: &mut Vec<u8>) -> Summary {
        let service = state.services.get(&self.service).map(|it| &**it);
        let (hosts, summary) = views::hosts(
            &self.service.name,
            service,
            &self.clusters,
            self.healthy_only,
        );
        serde_json::to_writer(json, &hosts).expect("texts and numbers");
        summary
    }

    fn encode_v2(&self, state: &State, json: &mut Vec<u8>) -> Summary {
        let service = state
            .services
            .get(&self.service)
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
        serde_json::to_writer(json, &hosts.collect::<Vec<_>>()).expect("texts and numbers");
        Summary {
            revision: service.revision,
            is_protected,
            ..Summary::default()
        }
    }
}
