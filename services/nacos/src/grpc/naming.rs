//! The handlers for gRPC requests about services and their instances.

use serde::Deserialize;

use super::answer::{Failure, Object};
use super::call::Call;
use super::envelope::Message;
use super::fields::{AtMost, Texts, given};
use crate::app::connections::interests::Subscribed;
use crate::app::cost;
use crate::app::lists::Reader;
use crate::store::access::permission::{Action, Resource};
use crate::store::naming::claims::{Claim, Claims};
use crate::store::naming::hosts::Query;
use crate::store::naming::names::{
    DEFAULT_CLUSTER, DEFAULT_GROUP, DEFAULT_NAMESPACE, MAX_METADATA, SEPARATOR, check_cluster,
    check_ip, check_namespace, check_weight, full_name, short_name,
};
use crate::store::naming::service::{Description, InstanceKey, ServiceKey};
use crate::store::naming::state::{Answer, Change};

/// Most instances of one connection in one service, and most services in which it has some.
const MAX_INSTANCES: usize = 10_000;
const MAX_SERVICES: usize = 10_000;
/// All instances of a batch together.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// The longest list of clusters, and the longest id of an instance.
const MAX_TEXT: usize = 1024;

const REGISTER: &str = "registerInstance";
const DEREGISTER: &str = "deregisterInstance";
const BATCH_REGISTER: &str = "batchRegisterInstance";

#[derive(Debug)]
pub(super) enum Request {
    /// Replaces all that the connection has in a service. The text is the operation, which the
    /// answer repeats.
    RegisterByConnection(ServiceKey, Claims, &'static str),
    /// A persistent instance, with a description if it is registered.
    Persistent(ServiceKey, InstanceKey, Option<Description>),
    Query {
        of: Subscribed,
        healthy_only: bool,
    },
    Subscribe(Subscribed),
    Unsubscribe(Subscribed),
    List {
        namespace: String,
        group: String,
        skipped: usize,
        size: usize,
    },
}

/// The fields of all these requests.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Fields {
    namespace: Option<String>,
    group_name: Option<String>,
    service_name: Option<String>,
    r#type: Option<String>,
    instance: Option<Instance>,
    instances: Option<AtMost<Instance, MAX_INSTANCES>>,
    cluster: Option<String>,
    clusters: Option<String>,
    healthy_only: Option<bool>,
    subscribe: Option<bool>,
    page_no: Option<i64>,
    page_size: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Instance {
    instance_id: Option<String>,
    ip: Option<String>,
    port: Option<i64>,
    weight: Option<f64>,
    healthy: Option<bool>,
    enabled: Option<bool>,
    ephemeral: Option<bool>,
    cluster_name: Option<String>,
    metadata: Option<Texts>,
}

impl Fields {
    fn namespace(&self) -> Result<&str, Failure> {
        let namespace = given(&self.namespace).unwrap_or(DEFAULT_NAMESPACE);
        check_namespace(namespace)?;
        Ok(namespace)
    }

    fn service(&self) -> Result<ServiceKey, Failure> {
        let [name, group] =
            [&self.service_name, &self.group_name].map(|it| given(it).unwrap_or_default());
        Ok(ServiceKey::new(self.namespace()?, &full_name(name, group)?))
    }

    /// The clusters stay as they were sent: the client finds its list by that text.
    fn subscribed(&self, clusters: &Option<String>) -> Result<Subscribed, Failure> {
        let clusters = clusters.as_deref().unwrap_or_default();
        limit("clusters", clusters.len(), MAX_TEXT)?;
        Ok((self.service()?, clusters.into()))
    }

    fn unsupported(&self) -> Failure {
        let operation = given(&self.r#type).unwrap_or_default();
        Failure::general(400, format_args!("Unsupported request type {operation}"))
    }
}

fn limit(name: &str, length: usize, max: usize) -> Result<(), Failure> {
    if length <= max {
        Ok(())
    } else {
        Err(Failure::invalid(format_args!(
            "Param '{name}' is illegal, the param length should not exceed {max}."
        )))
    }
}

fn required<T>(name: &str, value: Option<T>) -> Result<T, Failure> {
    value.ok_or_else(|| Failure::invalid(format_args!("Param '{name}' is required.")))
}

impl Instance {
    fn check(self, is_ephemeral: bool, message: &Message) -> Result<(InstanceKey, Claim), Failure> {
        let ip = required("ip", given(&self.ip))?;
        let cluster = given(&self.cluster_name).unwrap_or(DEFAULT_CLUSTER);
        let (weight, id) = (self.weight.unwrap_or(1.0), given(&self.instance_id));
        let port = u16::try_from(self.port.unwrap_or(0));
        let port = port.map_err(|_| {
            Failure::invalid("Param 'port' is illegal, the value should be between 0 and 65535.")
        })?;
        let (metadata, app) = (
            self.metadata.unwrap_or_default().0,
            message.header("app").unwrap_or("DEFAULT"),
        );
        check_ip(ip)?;
        check_cluster(cluster)?;
        check_weight(weight)?;
        limit("instanceId", id.map_or(0, str::len), MAX_TEXT)?;
        limit("app", app.len(), 128)?;
        limit(
            "metadata",
            metadata
                .iter()
                .map(|(key, value)| key.len() + value.len())
                .sum(),
            MAX_METADATA,
        )?;
        let key = InstanceKey {
            cluster: cluster.into(),
            ip: ip.into(),
            port: port.into(),
            is_ephemeral,
        };
        let description = Description {
            weight,
            is_healthy: self.healthy.unwrap_or(true),
            is_enabled: self.enabled.unwrap_or(true),
            metadata,
            app: app.into(),
        };
        let id = id.map(Into::into);
        Ok((key, Claim { description, id }))
    }
}

impl Request {
    /// `InstanceRequest`, and `BatchInstanceRequest`.
    pub(super) fn instances(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        let service = fields.service()?;
        // Clients that do not know `PersistentInstanceRequest` send such an instance here.
        if (fields.instance.as_ref()).is_some_and(|it| it.ephemeral == Some(false)) {
            return Self::persistent(message);
        }
        let (instances, operation) = match given(&fields.r#type) {
            Some(REGISTER) => (vec![required("instance", fields.instance)?], REGISTER),
            Some(BATCH_REGISTER) => (required("instances", fields.instances)?.0, BATCH_REGISTER),
            // As in Nacos, whichever address it names.
            Some(DEREGISTER) => (Vec::new(), DEREGISTER),
            _ => return Err(fields.unsupported()),
        };
        if instances.iter().any(|it| it.ephemeral == Some(false)) {
            return Err(Failure::invalid(
                "Batch registration does not allow persistent instance registration",
            ));
        }
        let claims = instances.into_iter().map(|it| it.check(true, message));
        let claims: Claims = claims.collect::<Result<_, _>>()?;
        // Checked here, because a registration that the log refuses would be proposed again and
        // again.
        let bytes = postcard::experimental::serialized_size(&claims).unwrap_or(usize::MAX);
        limit("instances", bytes, MAX_BATCH_BYTES)?;
        Ok(Self::RegisterByConnection(service, claims, operation))
    }

    pub(super) fn persistent(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        let registers = match given(&fields.r#type) {
            Some(REGISTER) => true,
            Some(DEREGISTER) => false,
            _ => return Err(fields.unsupported()),
        };
        let service = fields.service()?;
        let (key, claim) = required("instance", fields.instance)?.check(false, message)?;
        Ok(Self::Persistent(
            service,
            key,
            registers.then_some(claim.description),
        ))
    }

    pub(super) fn query(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        Ok(Self::Query {
            of: fields.subscribed(&fields.cluster)?,
            healthy_only: fields.healthy_only.unwrap_or(false),
        })
    }

    pub(super) fn subscribe(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        let subscribed = fields.subscribed(&fields.clusters)?;
        Ok(match fields.subscribe {
            Some(true) => Self::Subscribe(subscribed),
            _ => Self::Unsubscribe(subscribed),
        })
    }

    pub(super) fn list(message: &Message) -> Result<Self, Failure> {
        let fields: Fields = message.json()?;
        let [page, size] = [fields.page_no, fields.page_size]
            .map(|it| usize::try_from(it.unwrap_or(0)).unwrap_or(0));
        Ok(Self::List {
            namespace: fields.namespace()?.into(),
            group: given(&fields.group_name).unwrap_or(DEFAULT_GROUP).into(),
            skipped: page.saturating_sub(1).saturating_mul(size),
            size,
        })
    }

    pub(super) async fn answer(self, call: &Call<'_>) -> Result<Object, Failure> {
        let connections = &call.app.connections;
        match self {
            Self::RegisterByConnection(service, claims, operation) => {
                authorize(call, Action::Write, &service)?;
                register_by_connection(call, service, claims).await?;
                Ok(Object::success().with("type", operation))
            }
            Self::Persistent(service, instance, description) => {
                authorize(call, Action::Write, &service)?;
                let (change, operation) = match description {
                    Some(description) => (
                        Change::Register {
                            service,
                            instance,
                            description,
                            must_exist: false,
                        },
                        REGISTER,
                    ),
                    None => (Change::Deregister { service, instance }, DEREGISTER),
                };
                match call.app.propose(change).await? {
                    Answer::Rejected(rejection) => Err(rejection.into()),
                    _ => Ok(Object::success().with("type", operation)),
                }
            }
            Self::Query { of, healthy_only } => {
                authorize(call, Action::Read, &of.0)?;
                service_info(call, &of, healthy_only).await
            }
            Self::Subscribe(subscribed) => {
                authorize(call, Action::Read, &subscribed.0)?;
                connections.subscribe(call.connection, subscribed.clone())?;
                service_info(call, &subscribed, false).await
            }
            Self::Unsubscribe(subscribed) => {
                connections.unsubscribe(call.connection, subscribed.clone());
                authorize(call, Action::Read, &subscribed.0)?;
                service_info(call, &subscribed, false).await
            }
            Self::List {
                namespace,
                group,
                skipped,
                size,
            } => {
                call.authorize(Action::Read, || Resource::service(&namespace, &group, ""))?;
                let state = call.app.shared.state().naming.clone();
                let (keys, count) = state.listed(&namespace, Some(&group));
                cost::prepare(count.min(size) * 256).await?;
                let page = keys.skip(skipped).take(size);
                let page: Vec<&str> = page.map(|key| short_name(&key.name)).collect();
                Ok((Object::success().with("count", count)).with("serviceNames", page))
            }
        }
    }
}

fn authorize(call: &Call<'_>, action: Action, key: &ServiceKey) -> Result<(), Failure> {
    call.authorize(action, || {
        let (group, name) = key.name.split_once(SEPARATOR).unwrap_or_default();
        Resource::service(&key.namespace, group, name)
    })
}

async fn register_by_connection(
    call: &Call<'_>,
    service: ServiceKey,
    claims: Claims,
) -> Result<(), Failure> {
    {
        let services = &mut call.connection.wanted().services;
        if claims.is_empty() {
            services.remove(&service);
        } else if services.len() < MAX_SERVICES || services.contains_key(&service) {
            services.insert(service.clone(), claims);
        } else {
            return Err(Failure::general(
                400,
                format_args!("a connection has instances in at most {MAX_SERVICES} services"),
            ));
        }
    }
    Ok(call
        .app
        .register_by_connection(call.connection, &service)
        .await?)
}

async fn service_info(
    call: &Call<'_>,
    subscribed: &Subscribed,
    healthy_only: bool,
) -> Result<Object, Failure> {
    let query = Query {
        healthy_only,
        ..Query::subscribed(subscribed.clone())
    };
    let reader = if call.connection.interests().is_subscribed(subscribed) {
        Reader::Subscriber
    } else {
        Reader::Lookup
    };
    let stamp = || call.connection.stamp(subscribed);
    let list = call.app.list(&query, reader, stamp).await?;
    Ok(Object::success().with_list(&query, list))
}
