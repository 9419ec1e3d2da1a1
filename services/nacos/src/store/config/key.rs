//! The name of a configuration.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::interning::intern;

/// Names a configuration, in the order of tenant, group and data id. The default tenant is empty.
///
/// The three are one text with a NUL behind the first two: a comparison reads one place in memory
/// instead of three, and a clone counts one reference.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    names: Arc<str>,
    /// Where the group begins, and where the data id does.
    group_at: u32,
    data_id_at: u32,
}

impl Key {
    /// As in Nacos, `public` and `null` name the default tenant too.
    pub(crate) fn new(tenant: &str, group: &str, data_id: &str) -> Self {
        Self::join(normal_tenant(tenant), group.trim(), data_id.trim())
    }

    fn join(tenant: &str, group: &str, data_id: &str) -> Self {
        let group_at = tenant.len() + 1;
        let data_id_at = group_at + group.len() + 1;
        Self {
            names: intern(&[tenant, "\0", group, "\0", data_id].concat()),
            // A request has less than 4 GiB.
            group_at: group_at as u32,
            data_id_at: data_id_at as u32,
        }
    }

    /// The length of its three names.
    pub(crate) fn bytes(&self) -> usize {
        self.names.len()
    }

    pub(crate) fn tenant(&self) -> &str {
        &self.names[..self.group_at as usize - 1]
    }

    pub(crate) fn group(&self) -> &str {
        &self.names[self.group_at as usize..self.data_id_at as usize - 1]
    }

    pub(crate) fn data_id(&self) -> &str {
        &self.names[self.data_id_at as usize..]
    }
}

pub(crate) fn normal_tenant(tenant: &str) -> &str {
    let tenant = tenant.trim();
    let is_default = ["public", "null"]
        .iter()
        .any(|name| tenant.eq_ignore_ascii_case(name));
    if is_default { "" } else { tenant }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.names.hash(state);
    }
}

/// As Nacos writes it: `dataId+group+tenant`.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data_id(), self.group())?;
        match self.tenant() {
            "" => Ok(()),
            tenant => write!(f, "+{tenant}"),
        }
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        (self.tenant(), self.group(), self.data_id()).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (tenant, group, data_id) = Deserialize::deserialize(from)?;
        Ok(Self::join(tenant, group, data_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_three_names_and_are_ordered_by_them() {
        let key = Key::new(" Public", "g ", "a.yaml");
        let names = (key.tenant(), key.group(), key.data_id());
        assert_eq!(names, ("", "g", "a.yaml"));
        let ordered = [
            ("", "g", "b"),
            ("a", "g", "b"),
            ("a", "g.h", "a"),
            ("a.b", "a", "a"),
        ];
        let ordered = ordered.map(|(tenant, group, data_id)| Key::new(tenant, group, data_id));
        assert!(ordered.is_sorted(), "{ordered:?}");
        assert_ne!(Key::new("a\0b", "c", "d"), Key::new("a", "b\0c", "d"));
        let bytes = postcard::to_stdvec(&ordered).expect("memory takes it");
        assert_eq!(postcard::from_bytes(&bytes), Ok(ordered));
    }
}
