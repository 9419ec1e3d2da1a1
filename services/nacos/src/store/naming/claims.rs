//! The instances that one connection claims in one service.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::service::{Description, InstanceKey};

/// An instance as its client describes it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) description: Description,
    /// The client's own id of the instance.
    pub(crate) id: Option<String>,
}

/// A map, as a list in the order of its keys: nearly all have one entry, for which a `BTreeMap`
/// takes ten times the memory. postcard writes both alike. A clone costs nothing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Vec<(InstanceKey, Claim)>")]
pub(crate) struct Claims(Arc<[(InstanceKey, Claim)]>);

impl Claims {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn get(&self, key: &InstanceKey) -> Option<&Claim> {
        let at = self.0.binary_search_by(|(other, _)| other.cmp(key)).ok()?;
        Some(&self.0[at].1)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(InstanceKey, Claim)> {
        self.0.iter()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &InstanceKey> {
        self.iter().map(|(key, _)| key)
    }
}

/// Sorts the claims by instance. If an instance has two claims, the later one counts.
impl From<Vec<(InstanceKey, Claim)>> for Claims {
    fn from(list: Vec<(InstanceKey, Claim)>) -> Self {
        if list.is_sorted_by(|a, b| a.0 < b.0) {
            Self(list.into())
        } else {
            Self(BTreeMap::from_iter(list).into_iter().collect())
        }
    }
}

impl FromIterator<(InstanceKey, Claim)> for Claims {
    fn from_iter<I: IntoIterator<Item = (InstanceKey, Claim)>>(claims: I) -> Self {
        Vec::from_iter(claims).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_stored_as_a_map_is() {
        let claim = |(port, app): (i32, &str)| {
            let key = InstanceKey {
                cluster: "c".into(),
                ip: "127.0.0.1".into(),
                port,
                is_ephemeral: true,
            };
            let description = Description {
                weight: 1.0,
                is_healthy: true,
                is_enabled: true,
                metadata: BTreeMap::new(),
                app: app.into(),
            };
            let id = None;
            (key, Claim { description, id })
        };
        let list = [(2, "first"), (1, "other"), (2, "last")].map(claim);
        let (claims, map) = (Claims::from(list.to_vec()), BTreeMap::from(list.clone()));
        let bytes = postcard::to_stdvec(&map).unwrap();
        assert_eq!(postcard::to_stdvec(&claims).unwrap(), bytes);
        assert_eq!(postcard::from_bytes::<Claims>(&bytes).unwrap(), claims);
        assert_eq!(crate::digest::hash(&claims), crate::digest::hash(&map));
        assert_eq!(claims.get(&list[0].0), Some(&list[2].1));
    }
}
