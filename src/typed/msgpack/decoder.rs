//! Serde's deserializer for MessagePack. The input may be any bytes.

use serde::de::value::{BorrowedBytesDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer};
use serde::de::{Unexpected, Visitor};

use crate::typed::msgpack::MAX_DEPTH;
use crate::typed::msgpack::encoder::{EXTENSION, OPTIONS_PER_LEVEL};
use crate::typed::msgpack::error::{Error, Result};
use crate::typed::msgpack::token::{NIL, SOME, Token, split_value};

type Names = &'static [&'static str];

/// What the decoder has noticed on its way.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::typed) struct Decoding {
    /// The value may lack something that the bytes have. Either the type has ignored a field, or it
    /// has taken a part without saying what it expects, as `flatten`, `tag` and `untagged` do.
    pub(in crate::typed) may_lose: bool,
}

/// Reads a value that fills `bytes`.
#[inline]
pub(in crate::typed) fn decode<T: DeserializeOwned>(
    bytes: &[u8],
    max_depth: usize,
) -> Result<(T, Decoding)> {
    Decoder::new(bytes, max_depth).finish()
}

/// Like [`decode`], but refuses a tuple with fewer elements than its type: an element that the
/// encoder has skipped may have been any of them.
#[inline]
pub(super) fn decode_whole_tuples<T: DeserializeOwned>(
    bytes: &[u8],
    max_depth: usize,
) -> Result<(T, Decoding)> {
    let mut decoder = Decoder::new(bytes, max_depth);
    decoder.needs_whole_tuples = true;
    decoder.finish()
}

/// Reads a message, and hides the fields that a struct does not know from it. So a type with
/// `deny_unknown_fields` reads the replies of a later release, and so does `()`.
#[cold]
pub(in crate::typed) fn decode_known_fields<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let mut decoder = Decoder::new(bytes, MAX_DEPTH);
    decoder.hides_unknown = true;
    decoder.finish().map(|(value, _)| value)
}

struct Decoder<'de> {
    input: &'de [u8],
    /// The open arrays and maps.
    depth: usize,
    /// The open `Some`.
    options: usize,
    max_depth: usize,
    hides_unknown: bool,
    needs_whole_tuples: bool,
    decoding: Decoding,
}

impl<'de> Decoder<'de> {
    #[inline]
    fn new(input: &'de [u8], max_depth: usize) -> Self {
        Self {
            input,
            depth: 0,
            options: 0,
            max_depth,
            hides_unknown: false,
            needs_whole_tuples: false,
            decoding: Decoding::default(),
        }
    }

    #[inline]
    fn finish<T: DeserializeOwned>(mut self) -> Result<(T, Decoding)> {
        let value = T::deserialize(&mut self)?;
        if !self.input.is_empty() {
            return Err(Error::new("bytes are left over"));
        }
        Ok((value, self.decoding))
    }

    #[inline(always)]
    fn next(&mut self) -> Result<Token<'de>> {
        Token::read(&mut self.input)
    }

    /// Lets `visit` read the `len` elements or entries that follow.
    #[inline(always)]
    fn parts<T>(
        &mut self,
        len: usize,
        fields: Option<Names>,
        visit: impl FnOnce(&mut Parts<'_, 'de>) -> Result<T>,
    ) -> Result<T> {
        self.depth += 1;
        // An empty one is no level.
        if self.depth > self.max_depth && len > 0 {
            return Err(Error::too_deep(self.max_depth));
        }
        let mut parts = Parts {
            key: self.input,
            decoder: self,
            len,
            left: len,
            fields,
        };
        let value = visit(&mut parts)?;
        if parts.left > 0 {
            return Err(de::Error::invalid_length(len, &"fewer elements"));
        }
        self.depth -= 1;
        Ok(value)
    }

    #[inline(always)]
    fn some<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value> {
        self.options += 1;
        if self.options > OPTIONS_PER_LEVEL * self.max_depth {
            return Err(Error::too_deep(self.max_depth));
        }
        let value = visitor.visit_some(&mut *self)?;
        self.options -= 1;
        Ok(value)
    }

    /// Gives the visitor whatever the token begins.
    fn visit<V: Visitor<'de>>(&mut self, token: Token<'de>, visitor: V) -> Result<V::Value> {
        match token {
            Token::Some => self.some(visitor),
            Token::Str(bytes) => visit_text(bytes, visitor),
            Token::Bin(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Ext(kind, bytes) => {
                let pair = [ExtensionPart::Kind(kind), ExtensionPart::Bytes(bytes)];
                visitor.visit_newtype_struct(SeqDeserializer::new(pair.into_iter()))
            }
            Token::Array(len) => self.parts(len, None, |parts| visitor.visit_seq(parts)),
            Token::Map(len) => self.parts(len, None, |parts| visitor.visit_map(parts)),
            token => visit_scalar(token, visitor),
        }
    }

    /// Reads a sequence, or a tuple of `expected` elements.
    #[inline(always)]
    fn sequence<V: Visitor<'de>>(&mut self, expected: usize, visitor: V) -> Result<V::Value> {
        match self.next()? {
            Token::Array(len) if len < expected && self.needs_whole_tuples => Err(Error::new(
                "the tuple skips an element, so another may read back in its place: use a struct",
            )),
            Token::Array(len) => self.parts(len, None, |parts| visitor.visit_seq(parts)),
            Token::Bin(bytes) => visitor.visit_seq(SeqDeserializer::new(bytes.iter().copied())),
            token => self.visit(token, visitor),
        }
    }

    fn wide_integer(&mut self) -> Result<i128> {
        match self.next()? {
            Token::Unsigned(value) => Ok(value.into()),
            Token::Signed(value) => Ok(value.into()),
            Token::Bin(bytes) if let Ok(bytes) = bytes.try_into() => Ok(i128::from_be_bytes(bytes)),
            token => Err(mismatch(token, &"an integer of 128 bits")),
        }
    }
}

#[inline]
fn visit_text<'de, V: Visitor<'de>>(bytes: &'de [u8], visitor: V) -> Result<V::Value> {
    // Most texts are short names, for which this check is much quicker than `str::from_utf8`.
    if bytes.is_ascii() {
        // SAFETY: ASCII is UTF-8.
        return visitor.visit_borrowed_str(unsafe { str::from_utf8_unchecked(bytes) });
    }
    match str::from_utf8(bytes) {
        Ok(text) => visitor.visit_borrowed_str(text),
        Err(_) => visitor.visit_borrowed_bytes(bytes),
    }
}

/// An integer arrives in the narrowest type that holds it, since a visitor's default for a type
/// passes it on to wider types only.
#[inline]
fn visit_scalar<'de, V: Visitor<'de>>(token: Token<'de>, visitor: V) -> Result<V::Value> {
    match token {
        Token::Nil => visitor.visit_unit(),
        Token::Bool(value) => visitor.visit_bool(value),
        Token::Unsigned(value @ ..=0xff) => visitor.visit_u8(value as u8),
        Token::Unsigned(value @ ..=0xffff) => visitor.visit_u16(value as u16),
        Token::Unsigned(value @ ..=0xffff_ffff) => visitor.visit_u32(value as u32),
        Token::Unsigned(value) => visitor.visit_u64(value),
        Token::Signed(value @ -0x80..0x80) => visitor.visit_i8(value as i8),
        Token::Signed(value @ -0x8000..0x8000) => visitor.visit_i16(value as i16),
        Token::Signed(value @ -0x8000_0000..0x8000_0000) => visitor.visit_i32(value as i32),
        Token::Signed(value) => visitor.visit_i64(value),
        Token::F32(value) => visitor.visit_f32(value),
        Token::F64(value) => visitor.visit_f64(value),
        token => Err(mismatch(token, &visitor)),
    }
}

#[cold]
fn mismatch(token: Token<'_>, expected: &dyn de::Expected) -> Error {
    let found = match token {
        Token::Nil => Unexpected::Unit,
        Token::Some => Unexpected::Option,
        Token::Bool(value) => Unexpected::Bool(value),
        Token::Unsigned(value) => Unexpected::Unsigned(value),
        Token::Signed(value) => Unexpected::Signed(value),
        Token::F32(value) => Unexpected::Float(value.into()),
        Token::F64(value) => Unexpected::Float(value),
        Token::Str(_) => Unexpected::Other("string"),
        Token::Bin(bytes) | Token::Ext(_, bytes) => Unexpected::Bytes(bytes),
        Token::Array(_) => Unexpected::Seq,
        Token::Map(_) => Unexpected::Map,
    };
    de::Error::invalid_type(found, expected)
}

macro_rules! scalars {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visit_scalar(self.next()?, visitor)
        }
    )*};
}

macro_rules! texts {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            match self.next()? {
                Token::Str(bytes) => visit_text(bytes, visitor),
                token => self.visit(token, visitor),
            }
        }
    )*};
}

macro_rules! others {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            let token = self.next()?;
            self.visit(token, visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    scalars!(deserialize_bool deserialize_f32 deserialize_f64);
    scalars!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    scalars!(deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    texts!(deserialize_char deserialize_str deserialize_string deserialize_identifier);
    others!(deserialize_bytes deserialize_byte_buf deserialize_map);

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.hides_unknown {
            split_value(&mut self.input)?;
            return visitor.visit_unit();
        }
        let token = self.next()?;
        self.visit(token, visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.decoding.may_lose = true;
        let token = self.next()?;
        self.visit(token, visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        // For serde, a field with nil is the same as an absent one.
        self.decoding.may_lose |= self.input.first() != Some(&NIL);
        let token = self.next()?;
        self.visit(token, visitor)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i128(self.wide_integer()?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u128(self.wide_integer()?.cast_unsigned())
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.input {
            [NIL, rest @ ..] => {
                self.input = rest;
                return visitor.visit_none();
            }
            [SOME, rest @ ..] => self.input = rest,
            _ => {}
        }
        self.some(visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        match self.next()? {
            Token::Array(0) => visitor.visit_unit(),
            token => self.visit(token, visitor),
        }
    }

    #[inline]
    fn deserialize_newtype_struct<V>(self, name: &'static str, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        if name == EXTENSION {
            return self.deserialize_any(visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.sequence(0, visitor)
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        self.sequence(len, visitor)
    }

    #[inline]
    fn deserialize_tuple_struct<V>(self, _: &str, len: usize, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        self.sequence(len, visitor)
    }

    #[inline]
    fn deserialize_struct<V>(self, _: &str, fields: Names, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        let known = self.hides_unknown.then_some(fields);
        match self.next()? {
            Token::Map(len) => self.parts(len, known, |parts| visitor.visit_map(parts)),
            token => self.visit(token, visitor),
        }
    }

    #[inline]
    fn deserialize_enum<V>(self, _: &str, _: Names, visitor: V) -> Result<V::Value>
    where
        V: Visitor<'de>,
    {
        let (before, outer_depth) = (self.input, self.depth);
        let has_content = self.next()? == Token::Map(1);
        if !has_content {
            self.input = before;
        }
        self.depth += usize::from(has_content);
        if has_content && self.depth > self.max_depth {
            return Err(Error::too_deep(self.max_depth));
        }
        let value = visitor.visit_enum(Variant {
            name: self.input,
            decoder: self,
            has_content,
        })?;
        self.depth = outer_depth;
        Ok(value)
    }
}

/// The rest of an array or a map.
struct Parts<'d, 'de> {
    decoder: &'d mut Decoder<'de>,
    len: usize,
    left: usize,
    /// The input from the last key on.
    key: &'de [u8],
    /// If set, the entries with other keys are passed over.
    fields: Option<Names>,
}

impl Parts<'_, '_> {
    #[cold]
    fn pass_unknown(&mut self, fields: Names) -> Result<()> {
        let input = &mut self.decoder.input;
        while self.left > 0
            && let Token::Str(name) = Token::read(&mut { *input })?
            && fields.iter().all(|field| field.as_bytes() != name)
        {
            split_value(input)?;
            split_value(input)?;
            self.left -= 1;
        }
        Ok(())
    }
}

impl<'de> de::SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        match seed.deserialize(&mut *self.decoder) {
            Ok(element) => Ok(Some(element)),
            Err(error) => Err(error.in_element(self.len - self.left - 1)),
        }
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if let Some(fields) = self.fields {
            self.pass_unknown(fields)?;
        }
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        self.key = self.decoder.input;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        let value = seed.deserialize(&mut *self.decoder);
        value.map_err(|error| error.in_entry(self.key))
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

struct Variant<'d, 'de> {
    decoder: &'d mut Decoder<'de>,
    /// The input from the variant's name on.
    name: &'de [u8],
    has_content: bool,
}

impl<'de> Variant<'_, 'de> {
    #[inline(always)]
    fn content<T>(self, read: impl FnOnce(&mut Decoder<'de>) -> Result<T>) -> Result<T> {
        let content = if self.has_content {
            read(self.decoder)
        } else {
            Err(Error::new("the variant was stored without content"))
        };
        content.map_err(|error| error.in_entry(self.name))
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    #[inline]
    fn unit_variant(self) -> Result<()> {
        if !self.has_content {
            return Ok(());
        }
        self.content(|decoder| match decoder.next()? {
            Token::Nil => Ok(()),
            token => Err(mismatch(token, &"a variant without fields")),
        })
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.content(|decoder| seed.deserialize(decoder))
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value> {
        self.content(|decoder| decoder.sequence(len, visitor))
    }

    /// A variant that was stored without fields reads as one whose fields have their defaults.
    #[inline]
    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value> {
        if !self.has_content {
            let none = MapDeserializer::<_, Error>::new(std::iter::empty::<((), ())>());
            let value = visitor.visit_map(none);
            return value.map_err(|error| error.in_entry(self.name));
        }
        self.content(|decoder| decoder.deserialize_struct("", fields, visitor))
    }
}

/// An extension reads as the pair of these.
enum ExtensionPart<'de> {
    Kind(i8),
    Bytes(&'de [u8]),
}

impl<'de> IntoDeserializer<'de, Error> for ExtensionPart<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for ExtensionPart<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self {
            Self::Kind(kind) => visitor.visit_i8(kind),
            Self::Bytes(bytes) => BorrowedBytesDeserializer::new(bytes).deserialize_any(visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool u8 u16 u32 u64 i8 i16 i32 i64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map struct enum identifier ignored_any
    }
}
