//! The patterns of fuzzy watches, `namespace>>group>>name`, and the configurations and services
//! that they match.

use std::fmt;
use std::sync::Arc;

use crate::store::access::permission::Resource;
use crate::store::config::key::{Key, normal_tenant};
use crate::store::machine::State;
use crate::store::naming::names::{DEFAULT_NAMESPACE, SEPARATOR, group_name, short_name};
use crate::store::naming::service::ServiceKey;
use crate::store::pattern::Like;

/// The longest pattern, and the longest name that a client may claim to know.
const MAX_BYTES: usize = 2 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Module {
    Config,
    Naming,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pattern {
    pub(crate) module: Module,
    /// As the client has sent it.
    pub(crate) text: Arc<str>,
    /// The namespace, the group and the name, which each change is compared with.
    prepared: Arc<(String, Like, Like)>,
}

/// A configuration or a service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    Config(Key),
    Service(ServiceKey),
}

impl Pattern {
    pub(crate) fn new(module: Module, text: &str) -> Option<Self> {
        let is_valid = text.len() <= MAX_BYTES && text.split(">>").count() == 3;
        let [namespace, group, name] = is_valid.then(|| Self::parts(text))?;
        let prepared = (
            normal_tenant(namespace).into(),
            Like::new(group),
            Like::new(name),
        );
        Some(Self {
            module,
            text: text.into(),
            prepared: Arc::new(prepared),
        })
    }

    fn parts(text: &str) -> [&str; 3] {
        let mut parts = text.split(">>");
        [(); 3].map(|()| parts.next().unwrap_or_default())
    }

    /// All that it can match.
    pub(crate) fn resource(&self) -> Resource {
        let [namespace, group, name] = Self::parts(&self.text);
        match self.module {
            Module::Config => Resource::config(namespace, group, name),
            Module::Naming => Resource::service(namespace, group, name),
        }
    }

    pub(crate) fn matches(&self, name: &Name) -> bool {
        let is = match (self.module, name) {
            (Module::Config, Name::Config(key)) => [key.tenant(), key.group(), key.data_id()],
            (Module::Naming, Name::Service(ServiceKey { namespace, name })) => {
                [namespace, group_name(name), short_name(name)]
            }
            _ => return false,
        };
        let (namespace, group, name) = &*self.prepared;
        namespace == normal_tenant(is[0]) && group.matches(is[1]) && name.matches(is[2])
    }

    /// Up to `most` names that it matches.
    pub(crate) fn search(&self, state: &State, most: usize) -> Vec<Name> {
        let [namespace, ..] = Self::parts(&self.text);
        let all: Box<dyn Iterator<Item = Name>> = match self.module {
            Module::Config => {
                let keys = (state.config.index()).starting_at(Key::new(namespace, "", ""));
                Box::new(keys.cloned().map(Name::Config))
            }
            Module::Naming => Box::new(state.naming.services.keys().cloned().map(Name::Service)),
        };
        all.filter(|name| self.matches(name)).take(most).collect()
    }
}

impl Name {
    /// Reads the form that `Display` writes.
    pub(crate) fn parse(module: Module, text: &str) -> Option<Self> {
        if text.len() > MAX_BYTES {
            return None;
        }
        Some(match module {
            Module::Config => {
                let (data_id, rest) = text.split_once('+')?;
                let (group, tenant) = rest.split_once('+').unwrap_or((rest, ""));
                Self::Config(Key::new(tenant, group, data_id))
            }
            Module::Naming => {
                let (namespace, name) = text.split_once(SEPARATOR)?;
                Self::Service(ServiceKey::new(namespace, name))
            }
        })
    }

    /// The length of its parts.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Config(key) => key.bytes(),
            Self::Service(key) => key.namespace.len() + key.name.len(),
        }
    }

    pub(super) fn exists(&self, state: &State) -> bool {
        match self {
            Self::Config(key) => state.config.config(key).is_some(),
            Self::Service(key) => state.naming.services.contains_key(key),
        }
    }
}

/// `dataId+group+tenant`, or `namespace@@group@@service`.
impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(key) if key.tenant().is_empty() => write!(f, "{key}+{DEFAULT_NAMESPACE}"),
            Self::Config(key) => write!(f, "{key}"),
            Self::Service(key) => write!(f, "{}{SEPARATOR}{}", key.namespace, key.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_has_an_exact_namespace() {
        for (module, pattern, name, expected) in [
            (Module::Config, "public>>g>>a*", "ab+g+public", true),
            (Module::Config, "public>>*>>*b", "ab+g+dev", false),
            (Module::Config, "*>>*>>*", "ab+g+dev", false),
            (Module::Naming, "dev>>*>>*r*", "dev@@g@@orders", true),
            (Module::Naming, "dev>>h>>*", "dev@@g@@orders", false),
        ] {
            let parsed = Name::parse(module, name).unwrap();
            assert_eq!(parsed.to_string(), name);
            let matches = Pattern::new(module, pattern).unwrap().matches(&parsed);
            assert_eq!(matches, expected, "{pattern} {name}");
        }
        assert_eq!(Pattern::new(Module::Config, "a>>b"), None);
    }
}
