//! Checked changes: those that are made only if the state is still as their sender has seen it.
//!
//! A *fingerprint* is the hash of the values of an item that an operator can edit. The console
//! reads it with the item, and sends it back with its change. Stored commands have fingerprints, so
//! only a new version of the commands may change how they are computed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::conditional::{DataKeys, PublishIf};
use super::config::key::Key;
use super::config::state::{Answer, Beta, Change, Config, Namespace, News, Target};
use super::naming::names::{DEFAULT_NAMESPACE, Rejection};
use super::naming::service::{Instance, InstanceKey, Service, ServiceKey};
use super::{config, naming};
use crate::digest::hash;

/// The fingerprint of an item that does not exist.
pub(crate) const ABSENT: u64 = 0;
/// Precondition Failed.
pub(crate) const CONFLICT_STATUS: u16 = 412;
/// The console looks for this text, and for the others of [`Condition::complaint`].
const CHANGED: &str = "it was changed in the meantime";

pub(crate) trait Editable {
    fn fingerprint(&self) -> u64;
}

impl Editable for Config {
    fn fingerprint(&self) -> u64 {
        hash(&(self.content.md5, self.kind, &self.description))
    }
}

impl Editable for Beta {
    fn fingerprint(&self) -> u64 {
        hash(&(self.variant.content.md5, &self.ips))
    }
}

impl Editable for Namespace {
    fn fingerprint(&self) -> u64 {
        hash(self)
    }
}

impl Editable for Service {
    fn fingerprint(&self) -> u64 {
        hash(&(self.protect_threshold, &self.metadata, &self.selector))
    }
}

impl Editable for Instance {
    fn fingerprint(&self) -> u64 {
        hash(&(self.weight, self.is_enabled, &self.metadata))
    }
}

fn fingerprint(item: Option<&impl Editable>) -> u64 {
    item.map_or(ABSENT, Editable::fingerprint)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// The configuration has this fingerprint, as the items of the next two variants have theirs.
    Config(Key, u64),
    Beta(Key, u64),
    Namespace(Arc<str>, u64),
    /// The history has no later change of the configuration than the one with this number.
    UnchangedSince(Key, u64),
    /// The namespace has this name already, or no other one has it.
    NameIsFree {
        id: Arc<str>,
        name: String,
    },
}

impl Condition {
    fn holds(&self, configs: &config::State) -> bool {
        let namespaces = configs.namespaces();
        match self {
            Self::Config(key, seen) => fingerprint(configs.config(key)) == *seen,
            Self::Beta(key, seen) => fingerprint(configs.beta(key)) == *seen,
            Self::Namespace(id, seen) => fingerprint(namespaces.get(id)) == *seen,
            Self::UnchangedSince(key, number) => configs.last_change(key) <= *number,
            Self::NameIsFree { id, name } => {
                let is_same =
                    |other: &str| other.trim_ascii().eq_ignore_ascii_case(name.trim_ascii());
                let has_it = |namespace: &Namespace| is_same(&namespace.name);
                namespaces.get(id).is_some_and(has_it)
                    || !(is_same(DEFAULT_NAMESPACE) || namespaces.values().any(has_it))
            }
        }
    }

    /// The text for the sender if the condition does not hold.
    pub(crate) fn complaint(&self) -> String {
        match self {
            Self::Beta(key, ABSENT) => {
                format!("{}/{} has a running beta", key.group(), key.data_id())
            }
            Self::UnchangedSince(key, _) => {
                format!("{}/{} has a later change", key.group(), key.data_id())
            }
            Self::NameIsFree { .. } => "another namespace has this name".into(),
            _ => CHANGED.into(),
        }
    }
}

/// A checked change of configurations or namespaces.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConfigIf {
    pub(crate) conditions: Vec<Condition>,
    pub(crate) change: Change,
    /// The data key of a publication, as in [`PublishIf`].
    pub(crate) data_key: Option<Arc<str>>,
    /// Whether a publication or a removal also stops the beta of its configuration.
    pub(crate) stops_beta: bool,
}

impl ConfigIf {
    pub(crate) fn new(conditions: Vec<Condition>, change: Change) -> Self {
        Self {
            conditions,
            change,
            data_key: None,
            stops_beta: false,
        }
    }

    /// The answer that names the first condition that does not hold.
    pub(crate) fn conflict(&self, configs: &config::State) -> Option<Answer> {
        let at = self.conditions.iter().position(|it| !it.holds(configs))?;
        Some(Answer::Conflict(at as u32))
    }

    /// The change that follows a successful one, if the beta has to stop.
    pub(crate) fn beta_removal(&self) -> Option<Change> {
        let (key, source) = match &self.change {
            Change::Publish(publish) => (&publish.key, &publish.source),
            Change::Remove { key, source, .. } => (key, source),
            _ => return None,
        };
        self.stops_beta.then(|| Change::Remove {
            key: key.clone(),
            target: Target::Beta(String::new()),
            source: source.clone(),
        })
    }

    pub(super) fn apply(
        self,
        configs: &mut config::State,
        data_keys: &mut DataKeys,
        time_ms: u64,
    ) -> (Answer, News) {
        if let Some(conflict) = self.conflict(configs) {
            return (conflict, News::new());
        }
        let beta_removal = self.beta_removal();
        let (answer, mut news) = match self.change {
            Change::Publish(publish) => {
                let change = PublishIf {
                    publish,
                    md5: None,
                    data_key: self.data_key,
                };
                change.apply(configs, data_keys, time_ms)
            }
            other => configs.apply(other, time_ms),
        };
        if let Some(removal) = beta_removal.filter(|_| answer == Answer::Done) {
            news.extend(configs.apply(removal, time_ms).1);
        }
        (answer, news)
    }
}

/// A checked change of a service or an instance.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NamingIf {
    pub(crate) service: ServiceKey,
    /// `None`: the fingerprint is that of the service.
    pub(crate) instance: Option<InstanceKey>,
    pub(crate) seen: u64,
    pub(crate) change: naming::Change,
}

impl NamingIf {
    /// The answer if the item has another fingerprint.
    pub(crate) fn conflict(&self, state: &naming::State) -> Option<naming::Answer> {
        let service = state.services.get(&self.service).map(|it| &**it);
        let now = match &self.instance {
            Some(key) => fingerprint(service.and_then(|it| it.instances.get(key)).map(|it| &**it)),
            None => fingerprint(service),
        };
        (now != self.seen).then(|| {
            naming::Answer::Rejected(Rejection {
                status: CONFLICT_STATUS,
                text: CHANGED.into(),
                code: None,
            })
        })
    }

    pub(super) fn apply(
        self,
        state: &mut naming::State,
        time_ms: u64,
    ) -> (naming::Answer, Vec<ServiceKey>) {
        match self.conflict(state) {
            Some(conflict) => (conflict, Vec::new()),
            None => state.apply_and_list(self.change, time_ms),
        }
    }
}
