//! A persistent map that finds a key by its hash, and lists the keys in order.

use std::fmt;
use std::hash::Hash;
use std::marker::PhantomData;

use imbl::OrdSet;
use imbl::hashmap::{Entry, HashMap};
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A clone costs nothing. To find a name in an ordered map takes a comparison of texts at each of
/// its levels, and changes of many names took half of their time for that. Here it takes one; only
/// a new name, and one that is removed, are looked for in the order.
#[derive(Clone)]
pub(crate) struct Named<K, V> {
    values: HashMap<K, V>,
    keys: OrdSet<K>,
}

impl<K: Clone + Eq + Hash + Ord, V: Clone> Named<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.values.len()
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.values.get(key)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.values.contains_key(key)
    }

    /// The value of a key, which gets a default one if it is new.
    pub(crate) fn get_or_default(&mut self, key: &K) -> &mut V
    where
        V: Default,
    {
        match self.values.entry(key.clone()) {
            Entry::Occupied(value) => value.into_mut(),
            Entry::Vacant(slot) => {
                self.keys.insert(key.clone());
                slot.insert(V::default())
            }
        }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.values.insert(key.clone(), value);
        if old.is_none() {
            self.keys.insert(key);
        }
        old
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let removed = self.values.remove(key);
        if removed.is_some() {
            self.keys.remove(key);
        }
        removed
    }

    /// In the order of the keys.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.keys.iter().map(|key| (key, &self.values[key]))
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.keys.iter()
    }

    /// From this key on, in order. It looks up no value.
    pub(crate) fn keys_from(&self, first: K) -> impl Iterator<Item = &K> {
        self.keys.range(first..)
    }
}

impl<K, V> Default for Named<K, V> {
    fn default() -> Self {
        Self {
            values: HashMap::default(),
            keys: OrdSet::default(),
        }
    }
}

impl<K, V> fmt::Debug for Named<K, V>
where
    K: Clone + Eq + Hash + Ord + fmt::Debug,
    V: Clone + fmt::Debug,
{
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Clone + Eq + Hash + Ord, V: Clone + PartialEq> PartialEq for Named<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

/// As a map in the order of its keys, so that equal ones have equal bytes.
impl<K: Clone + Eq + Hash + Ord + Serialize, V: Clone + Serialize> Serialize for Named<K, V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;
        let mut map = to.serialize_map(Some(self.len()))?;
        for (key, value) in self.iter() {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, K, V> Deserialize<'de> for Named<K, V>
where
    K: Clone + Eq + Hash + Ord + Deserialize<'de>,
    V: Clone + Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Map<K, V>(PhantomData<(K, V)>);

        impl<'de, K, V> Visitor<'de> for Map<K, V>
        where
            K: Clone + Eq + Hash + Ord + Deserialize<'de>,
            V: Clone + Deserialize<'de>,
        {
            type Value = Named<K, V>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut named = Named::default();
                while let Some((key, value)) = map.next_entry()? {
                    named.insert(key, value);
                }
                Ok(named)
            }
        }

        from.deserialize_map(Map(PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_order_and_its_values_agree() {
        let mut named = Named::<String, u32>::default();
        for name in ["b", "c", "a", "b"] {
            *named.get_or_default(&name.to_owned()) += 1;
        }
        named.insert("d".into(), 7);
        assert_eq!(named.remove(&"c".into()), Some(1));
        assert_eq!(named.remove(&"c".into()), None);
        let all: Vec<_> = named
            .iter()
            .map(|(name, count)| (&**name, *count))
            .collect();
        assert_eq!(all, [("a", 1), ("b", 2), ("d", 7)]);
        assert!(named.keys_from("b".into()).eq(["b", "d"]));
        let bytes = postcard::to_stdvec(&named).expect("memory takes it");
        let read: Named<String, u32> = postcard::from_bytes(&bytes).expect("it was written");
        assert_eq!(read, named);
        assert!(read.keys().eq(named.keys()));
    }
}
