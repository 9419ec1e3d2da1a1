//! The resources and actions that a permission covers.

use crate::store::config::key::{Key, normal_tenant};
use crate::store::naming::names::{group_name, short_name};
use crate::store::naming::service::ServiceKey;
use crate::store::pattern::is_like;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Read,
    Write,
}

impl Action {
    pub(super) fn letter(self) -> char {
        match self {
            Self::Read => 'r',
            Self::Write => 'w',
        }
    }
}

/// A configuration or a service, or with `*` all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Resource {
    namespace: String,
    group: String,
    /// `config/…` or `naming/…`.
    name: String,
}

impl Resource {
    /// A configuration. In a search, an empty name stands for all, and a `*` needs a permission
    /// with a `*` in its place.
    pub(crate) fn config(namespace: &str, group: &str, data_id: &str) -> Self {
        Self::new(namespace, group, "config", data_id)
    }

    /// A service, or with empty names all of a namespace.
    pub(crate) fn service(namespace: &str, group: &str, name: &str) -> Self {
        Self::new(namespace, group, "naming", name)
    }

    fn new(namespace: &str, group: &str, kind: &str, name: &str) -> Self {
        let [group, name] = [group, name].map(|text| if text.is_empty() { "*" } else { text });
        Self {
            namespace: normal_tenant(namespace).into(),
            group: group.into(),
            name: format!("{kind}/{name}"),
        }
    }
}

impl From<&Key> for Resource {
    fn from(key: &Key) -> Self {
        Self::config(key.tenant(), key.group(), key.data_id())
    }
}

impl From<&ServiceKey> for Resource {
    fn from(key: &ServiceKey) -> Self {
        Self::service(&key.namespace, group_name(&key.name), short_name(&key.name))
    }
}

/// Whether a permission for `pattern` is one for this resource, too. Each part is compared by
/// itself: no name reaches into the next.
pub(crate) fn covers(pattern: &str, resource: &Resource) -> bool {
    let mut parts = pattern.splitn(3, ':');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(namespace), Some(group), Some(name)) => {
            is_like(normal_tenant(namespace), &resource.namespace)
                && is_like(group, &resource.group)
                && is_like(name, &resource.name)
        }
        _ => pattern == "*",
    }
}

/// Whether a permission for `pattern` covers any resource of a kind, such as `config/`, in a
/// namespace.
pub(crate) fn covers_some(pattern: &str, namespace: &str, kind: &str) -> bool {
    let name = pattern.splitn(3, ':').nth(2).unwrap_or(pattern);
    let is_of_kind = name.starts_with(kind)
        || (name.split_once('*')).is_some_and(|(start, _)| kind.starts_with(start));
    // A pattern matches itself.
    let resource = Resource {
        namespace: namespace.into(),
        group: pattern.split(':').nth(1).unwrap_or_default().into(),
        name: name.into(),
    };
    is_of_kind && covers(pattern, &resource)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permission_covers_no_more_than_its_parts() {
        let config = Resource::config("dev", "g", "a.b");
        for (pattern, expected) in [
            ("dev:*:*", true),
            ("dev:g:config/*", true),
            ("*:*:*", true),
            ("*", true),
            ("dev:g:naming/*", false),
            (":*:*", false),
            ("de:*:*", false),
            ("dev:g:config/a", false),
            ("dev", false),
        ] {
            assert_eq!(covers(pattern, &config), expected, "{pattern}");
        }
        // A namespace with a colon does not pass for another one.
        assert!(!covers("a:*:*", &Resource::config("a:b", "g", "x")));
        // The default namespace has two names.
        assert!(covers("public:*:*", &Resource::config("", "g", "x")));
        // One that lists everything needs a permission for everything.
        assert!(!covers("dev:g:*", &Resource::config("dev", "", "")));
    }

    #[test]
    fn a_permission_for_one_group_or_name_covers_some_configurations() {
        for (pattern, expected) in [
            ("*", true),
            ("d*:g:*", true),
            ("dev:g*h:config/a", true),
            ("dev:g:c*", true),
            ("dev:g:naming/*", false),
            ("dev:g:a", false),
            ("prod:*:*", false),
            ("dev:*", false),
        ] {
            assert_eq!(
                covers_some(pattern, "dev", "config/"),
                expected,
                "{pattern}"
            );
        }
    }
}
