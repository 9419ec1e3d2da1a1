//! Reads the texts of keys with few allocations.
//!
//! Nearly all keys have the namespace and the cluster of the one before. With one copy of these, a
//! comparison of two keys reads no memory that is out of the cache before it comes to their names.

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use serde::Deserializer;
use serde::de::Visitor;

thread_local! {
    /// The latest first.
    static RECENT: RefCell<[Arc<str>; 4]> = RefCell::default();
}

/// A text that probably occurs in many keys.
pub(super) fn common<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    from.deserialize_str(Text(|text| {
        RECENT.with_borrow_mut(|recent| {
            if let Some(known) = recent.iter().find(|known| ***known == *text) {
                return known.clone();
            }
            recent.rotate_right(1);
            recent[0] = text.into();
            recent[0].clone()
        })
    }))
}

/// Any other text. serde would copy it twice.
pub(super) fn own<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    from.deserialize_str(Text(|text| text.into()))
}

struct Text(fn(&str) -> Arc<str>);

impl Visitor<'_> for Text {
    type Value = Arc<str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text")
    }

    fn visit_str<E>(self, text: &str) -> Result<Arc<str>, E> {
        Ok(self.0(text))
    }
}

#[cfg(test)]
mod tests {
    use super::super::service::ServiceKey;
    use super::*;

    #[test]
    fn keys_share_a_namespace_and_keep_their_texts() {
        let keys = ["a", "b", "a", "c", "d", "e", "f", "", "a"].map(|it| ServiceKey::new(it, "s"));
        let bytes = postcard::to_stdvec(&keys[..]).unwrap();
        let read: Vec<ServiceKey> = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(read, keys);
        assert!(Arc::ptr_eq(&read[0].namespace, &read[2].namespace));
    }
}
