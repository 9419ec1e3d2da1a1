//! Finds the variants of an enum with `#[serde(tag)]`.
//!
//! Such an enum takes a whole map before it looks at the entries, so no probe gets inside. Its
//! errors still tell something. An empty map makes it name its tag, and an unknown tag its
//! variants. A variant also takes the position of a field for the name, and refuses a field that it
//! gets twice. So the first position that it ignores is the number of its fields.

use serde::de::value::{StrDeserializer, U64Deserializer, UnitDeserializer};
use serde::de::{DeserializeSeed, MapAccess};

use crate::typed::msgpack::{Error, Result};
use crate::typed::schema::Node;

/// A variant that contains a map refuses every position.
const MAX_FIELDS: usize = 256;

/// Returns the node of a tagged enum, or `None` for another type. `refusal` gives the type a map.
pub(super) fn trace(refusal: impl Fn(Entries) -> Option<Error>) -> Option<Node> {
    let tag = refusal(Entries::default())?.lacking_field()?;
    let entries = |variant, position| Entries {
        tag: Some((tag, variant)),
        positions: [position; 2],
    };
    let variants = refusal(entries("\0", None))?.known_variants()?;
    let fields_of = |variant| {
        let is_field = |position: &usize| {
            // With `deny_unknown_fields`, serde refuses a "field index" beyond the last one.
            refusal(entries(variant, Some(*position as u64))).is_some_and(|error| {
                error.lacking_field().is_none() && !error.to_string().contains("field index")
            })
        };
        (0..MAX_FIELDS).take_while(is_field).count()
    };
    let variants = variants.iter().map(|&it| (it.into(), fields_of(it)));
    Some(Node::Tagged(tag.into(), variants.collect()))
}

/// A map with the name of a variant under a tag, and with `()` under the positions of fields.
#[derive(Clone, Copy, Default)]
pub(super) struct Entries {
    tag: Option<(&'static str, &'static str)>,
    positions: [Option<u64>; 2],
}

impl<'de> MapAccess<'de> for Entries {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if let Some((tag, _)) = self.tag {
            return seed.deserialize(StrDeserializer::new(tag)).map(Some);
        }
        let position = self.positions.iter_mut().find_map(Option::take);
        position
            .map(|it| seed.deserialize(U64Deserializer::new(it)))
            .transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        match self.tag.take() {
            Some((_, variant)) => seed.deserialize(StrDeserializer::new(variant)),
            None => seed.deserialize(UnitDeserializer::new()),
        }
    }
}
