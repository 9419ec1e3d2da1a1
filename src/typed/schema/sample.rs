//! Makes up a value of any type, where a probe has to pass a part to reach the next one.

use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, Visitor};

use crate::typed::msgpack::{Error, Result};

type Names = &'static [&'static str];

/// The first variant of an enum may contain that enum.
const MAX_LEVELS: u8 = 12;

/// A deserializer whose values most types accept: numbers are 1, and collections are empty.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    levels_left: u8,
}

impl Sample {
    pub(super) fn new() -> Self {
        let levels_left = MAX_LEVELS;
        Self { levels_left }
    }

    fn below(self) -> Result<Self> {
        match self.levels_left.checked_sub(1) {
            Some(levels_left) => Ok(Self { levels_left }),
            None => Err(Error::new("the type has no short value")),
        }
    }

    fn elements(self, count: usize) -> Result<Elements> {
        Ok(Elements(self.below()?, count))
    }
}

macro_rules! samples {
    ($($method:ident => $visit:ident($($value:expr)?),)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit($($value)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Sample {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    samples! {
        deserialize_any => visit_u8(1),
        deserialize_bool => visit_bool(false),
        deserialize_i128 => visit_i128(1),
        deserialize_u128 => visit_u128(1),
        deserialize_char => visit_char('1'),
        deserialize_str => visit_str("1"),
        deserialize_string => visit_str("1"),
        // The length of a UUID.
        deserialize_bytes => visit_bytes(&[1; 16]),
        deserialize_byte_buf => visit_bytes(&[1; 16]),
        deserialize_unit => visit_unit(),
        deserialize_option => visit_none(),
        deserialize_map => visit_map(SampleFields(&[])),
    }

    serde::forward_to_deserialize_any!(u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 identifier ignored_any);

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self.below()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.elements(0)?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.elements(len)?)
    }

    fn deserialize_tuple_struct<V>(self, _: &str, len: usize, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        self.deserialize_tuple(len, visitor)
    }

    /// A struct takes its fields by position too, so its aliases do not matter.
    fn deserialize_struct<V>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V>(self, _: &str, variants: Names, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        let first = variants.first().copied().unwrap_or_default();
        visitor.visit_enum(Variant(self.below()?, first))
    }
}

/// So many samples.
struct Elements(Sample, usize);

impl<'de> de::SeqAccess<'de> for Elements {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(left) = self.1.checked_sub(1) else {
            return Ok(None);
        };
        self.1 = left;
        seed.deserialize(self.0).map(Some)
    }
}

/// A map with a sample under each of these names.
pub(super) struct SampleFields<'a>(pub(super) &'a [&'static str]);

impl<'de> de::MapAccess<'de> for SampleFields<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let name = self.0.split_off_first();
        name.map(|name| seed.deserialize(StrDeserializer::new(name)))
            .transpose()
    }

    /// The error of a sample must not pass for a missing field of the outer struct.
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(Sample::new()).map_err(Error::new)
    }
}

/// The variant of this name.
struct Variant(Sample, &'static str);

impl<'de> de::EnumAccess<'de> for Variant {
    type Error = Error;
    type Variant = Sample;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Sample)> {
        let name = StrDeserializer::<Error>::new(self.1);
        Ok((seed.deserialize(name)?, self.0))
    }
}

impl<'de> de::VariantAccess<'de> for Sample {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}
