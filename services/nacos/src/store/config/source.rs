//! The parts that the state and its history share: the source of a change, and maps by key.

use std::sync::Arc;

use imbl::HashMap;
use serde::{Deserialize, Serialize, Serializer};

use super::content::shared_text;
use super::key::Key;

/// The address and the user that a change comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    #[serde(deserialize_with = "shared_text")]
    pub(crate) ip: Arc<str>,
    pub(crate) user: Option<Arc<str>>,
}

/// In the order of the keys, so that equal maps have equal bytes.
pub(super) fn in_order<V: Serialize, S: Serializer>(
    map: &HashMap<Key, V>,
    to: S,
) -> Result<S::Ok, S::Error> {
    let mut all: Vec<_> = map.iter().collect();
    all.sort_unstable_by_key(|(key, _)| *key);
    to.collect_map(all)
}
