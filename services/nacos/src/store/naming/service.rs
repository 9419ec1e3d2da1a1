//! A service: its instances by cluster, and how their health is judged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::names::Rejection;
use super::texts;

pub(crate) type Metadata = Arc<BTreeMap<String, String>>;

/// A service within a namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct ServiceKey {
    #[serde(deserialize_with = "texts::common")]
    pub(crate) namespace: Arc<str>,
    /// `group@@name`.
    #[serde(deserialize_with = "texts::own")]
    pub(crate) name: Arc<str>,
}

impl ServiceKey {
    pub(crate) fn new(namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }
}

/// An instance within a service. An ephemeral and a persistent one with the same address are two.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct InstanceKey {
    #[serde(deserialize_with = "texts::common")]
    pub(crate) cluster: Arc<str>,
    #[serde(deserialize_with = "texts::own")]
    pub(crate) ip: Arc<str>,
    pub(crate) port: i32,
    pub(crate) is_ephemeral: bool,
}

/// Identifies an instance among those of all services.
pub(crate) type InstanceAddress = (ServiceKey, InstanceKey);

/// The description of an instance before it is registered.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) weight: f64,
    pub(crate) is_healthy: bool,
    pub(crate) is_enabled: bool,
    pub(crate) metadata: BTreeMap<String, String>,
    pub(crate) app: String,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Instance {
    /// Another one for each registration and change by a client, so that what was decided about an
    /// earlier one has no effect on this one.
    pub(crate) registration: u64,
    pub(crate) weight: f64,
    pub(crate) is_healthy: bool,
    pub(crate) is_enabled: bool,
    pub(crate) metadata: Metadata,
    pub(crate) app: Arc<str>,
    /// The instance id, if the client has asked for a short one.
    pub(crate) number: Option<u32>,
    /// In Unix milliseconds.
    pub(crate) registered_at: u64,
}

impl Instance {
    /// A copy that gets a registration of its own when it is put at its address.
    pub(super) fn renewed(&self) -> Self {
        let registration = 0;
        Self {
            registration,
            ..self.clone()
        }
    }

    /// How often the client should send a beat, if the instance says so.
    pub(crate) fn beat_interval(&self) -> Option<u64> {
        self.millis("preserved.heart.beat.interval")
    }

    /// After this time without a beat, the instance is unhealthy.
    pub(crate) fn beat_timeout(&self) -> Duration {
        let millis = self.millis("preserved.heart.beat.timeout");
        Duration::from_millis(millis.unwrap_or(15_000))
    }

    /// After this time without a beat, the instance is removed.
    pub(crate) fn delete_timeout(&self) -> Duration {
        let millis = self.millis("preserved.ip.delete.timeout");
        Duration::from_millis(millis.unwrap_or(30_000))
    }

    fn millis(&self, key: &str) -> Option<u64> {
        self.metadata.get(key)?.parse().ok()
    }
}

/// How persistent instances of a cluster are checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HealthChecker {
    /// A connection opens.
    #[default]
    Tcp,
    Http {
        path: String,
        /// `name:value|name:value`.
        headers: String,
        expected: u16,
    },
    /// Clients report the health themselves.
    None,
}

impl HealthChecker {
    /// Reads Nacos's JSON.
    ///
    /// # Errors
    /// This server does not know such a check.
    pub(crate) fn parse(text: &str) -> Result<Self, Rejection> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Described {
            r#type: String,
            #[serde(default)]
            path: String,
            #[serde(default)]
            headers: String,
            expected_response_code: Option<u16>,
        }
        let described: Described = serde_json::from_str(text).map_err(Rejection::failed)?;
        match described.r#type.to_ascii_uppercase().as_str() {
            "TCP" => Ok(Self::Tcp),
            "HTTP" => Ok(Self::Http {
                path: described.path,
                headers: described.headers,
                expected: described.expected_response_code.unwrap_or(200),
            }),
            "NONE" => Ok(Self::None),
            other => Err(Rejection::invalid(format_args!(
                "health checks of type {other} are not supported: use TCP, HTTP or NONE"
            ))),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cluster {
    pub(crate) checker: HealthChecker,
    /// The port that is checked, unless it is that of the instance.
    pub(crate) check_port: i32,
    pub(crate) checks_instance_port: bool,
    pub(crate) metadata: Metadata,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            checker: HealthChecker::Tcp,
            check_port: 80,
            checks_instance_port: true,
            metadata: Metadata::default(),
        }
    }
}

/// A clone costs nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Service {
    /// At this share of healthy instances or below, clients get all of them as healthy.
    pub(crate) protect_threshold: f32,
    pub(crate) metadata: Metadata,
    /// A label expression. Kept for clients: without a database of labels it selects all instances.
    pub(crate) selector: Option<Arc<str>>,
    pub(crate) clusters: OrdMap<Arc<str>, Arc<Cluster>>,
    pub(crate) instances: OrdMap<InstanceKey, Arc<Instance>>,
    /// Another one after each change.
    pub(crate) revision: u64,
}

impl Service {
    /// The instances of the clusters `names`, or of all if there are none.
    pub(crate) fn of_clusters<'a>(
        &'a self,
        names: &[&str],
    ) -> Vec<(&'a InstanceKey, &'a Instance)> {
        let all = self.instances.iter();
        let all = all.map(|(key, instance)| (key, &**instance));
        let names: BTreeSet<&str> = names.iter().copied().collect();
        all.filter(|(key, _)| names.is_empty() || names.contains(&*key.cluster))
            .collect()
    }

    /// Everything but the instances.
    pub(super) fn head(&self) -> impl Serialize {
        let settings = (self.protect_threshold, &self.metadata, &self.selector);
        (settings, &self.clusters, self.revision)
    }

    /// An instance of any kind.
    pub(crate) fn find(
        &self,
        cluster: &str,
        ip: &str,
        port: i32,
    ) -> Option<(InstanceKey, &Arc<Instance>)> {
        [true, false].into_iter().find_map(|is_ephemeral| {
            let key = InstanceKey {
                cluster: cluster.into(),
                ip: ip.into(),
                port,
                is_ephemeral,
            };
            let instance = self.instances.get(&key)?;
            Some((key, instance))
        })
    }

    pub(crate) fn healthy(&self) -> usize {
        let healthy = self.instances.values();
        healthy.filter(|instance| instance.is_healthy).count()
    }

    /// Estimates the length of the encoded list. A first instance of the usual size stands for all:
    /// a list that is encoded already takes less time than a look at each.
    pub(crate) fn list_bytes(&self) -> usize {
        const USUAL_BYTES: usize = 4 << 10;
        let mut sizes = self.instances.values().map(|instance| {
            let texts = instance
                .metadata
                .iter()
                .map(|(key, value)| key.len() + value.len());
            500 + 3 * texts.sum::<usize>() / 2
        });
        match sizes.next().unwrap_or(0) {
            first @ ..=USUAL_BYTES => first * self.instances.len(),
            first => first + sizes.sum::<usize>(),
        }
    }

    /// Whether so few instances are healthy that clients get all. A service without a threshold is
    /// never protected.
    pub(crate) fn is_protected(&self, healthy: usize, all: usize) -> bool {
        self.protect_threshold > 0.0 && healthy as f32 / all as f32 <= self.protect_threshold
    }
}
