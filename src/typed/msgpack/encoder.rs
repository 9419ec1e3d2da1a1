//! Serde's serializer for MessagePack.

use serde::Serialize;
use serde::ser::{self, Serializer};

use crate::typed::msgpack::error::{Error, Result};
use crate::typed::msgpack::hints::{self, Hint};
use crate::typed::msgpack::token::{NIL, SOME, Token};

/// A newtype of this name wraps the type and the bytes of an extension, as in the crate `rmpv`.
pub(super) const EXTENSION: &str = "_ExtStruct";
/// `Some` is no level of MessagePack, but needs stack. So many may nest for each level.
pub(super) const OPTIONS_PER_LEVEL: usize = 4;

/// What the encoder does with a `Some` whose content is nil, such as `Some(None)` and `Some(())`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::typed) enum SomeNil {
    /// For a value that a node of 0.2.0 may have to read: the mark would stop that node.
    Refuse,
    /// Writes [`SOME`] before the content.
    Mark,
}

/// The facts about a value that its bytes do not show.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::typed) struct Encoding {
    /// A sum over the calls of the serializer. For example, `1u32` and `1u64` have the same bytes,
    /// and differ here.
    pub(super) calls: u64,
    /// A field was left out, by `skip_serializing_if`.
    pub(super) has_skipped: bool,
    /// There is a tuple struct or a tuple variant, which may leave out an element unseen.
    has_tuple: bool,
}

impl Encoding {
    /// Whether only a decoding can tell that a type with visible names reads the bytes back.
    pub(in crate::typed) fn is_doubtful(self) -> bool {
        self.has_skipped || self.has_tuple
    }
}

/// Appends a value. After an error, `out` ends with a part of the value.
#[inline]
pub(in crate::typed) fn encode<T: Serialize + ?Sized>(
    out: &mut Vec<u8>,
    value: &T,
    max_depth: usize,
    some_nil: SomeNil,
) -> Result<Encoding> {
    let mut encoder = Encoder {
        out,
        depth: 0,
        options: 0,
        max_depth,
        some_nil,
        encoding: Encoding::default(),
    };
    value.serialize(&mut encoder)?;
    Ok(encoder.encoding)
}

struct Encoder<'a> {
    out: &'a mut Vec<u8>,
    /// The open arrays and maps.
    depth: usize,
    /// The open `Some`.
    options: usize,
    max_depth: usize,
    some_nil: SomeNil,
    encoding: Encoding,
}

impl<'a> Encoder<'a> {
    /// Counts a call of the serializer. `call` is any number that tells the call from the others.
    #[inline(always)]
    fn count(&mut self, call: u64) {
        let mixed = call.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.encoding.calls = self.encoding.calls.wrapping_add(mixed ^ mixed >> 29);
    }

    /// Counts a call for a type with this name.
    #[inline(always)]
    fn count_name(&mut self, name: &str) {
        self.count(
            name.bytes()
                .fold(0, |all, it| all.rotate_left(7) ^ u64::from(it)),
        );
    }

    #[inline(always)]
    fn leaf(&mut self, call: u64, token: Token<'_>) -> Result<()> {
        self.count(call);
        token.write(self.out);
        Ok(())
    }

    #[inline(always)]
    fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > self.max_depth {
            return Err(Error::too_deep(self.max_depth));
        }
        Ok(())
    }

    /// Begins the map around the content of a variant.
    #[inline(always)]
    fn begin_variant(&mut self, variant: &str) -> Result<()> {
        Token::Map(1).write(self.out);
        Token::Str(variant.as_bytes()).write(self.out);
        self.descend()
    }

    /// Begins an array or a map that is announced with `len` parts.
    #[inline(always)]
    fn begin<'e>(
        &'e mut self,
        head: fn(usize) -> Token<'static>,
        len: usize,
        variant: Option<&'static str>,
    ) -> Result<Compound<'e, 'a>> {
        let outer_depth = self.depth;
        if let Some(variant) = variant {
            self.begin_variant(variant)?;
        }
        // An empty one is no level.
        if len > 0 {
            self.descend()?;
        } else {
            self.depth += 1;
        }
        let start = self.out.len();
        head(len.min(u32::MAX as usize)).write(self.out);
        Ok(Compound {
            body: self.out.len(),
            encoder: self,
            head,
            start,
            announced: len,
            count: 0,
            key: 0,
            outer_depth,
            variant,
        })
    }

    /// Keeps a `Some` whose content begins at `start` from reading back as `None`.
    #[cold]
    fn protect_some(&mut self, start: usize) -> Result<()> {
        if self.some_nil == SomeNil::Refuse {
            return Err(Error::new(
                "a `Some` around `None`, `()` or null would read back as `None`: use an enum",
            ));
        }
        self.out.insert(start, SOME);
        Ok(())
    }

    /// Replaces the pair of a type and bytes at `start` by an extension.
    #[cold]
    fn make_extension(&mut self, start: usize) -> Result<()> {
        let pair = self.out.split_off(start);
        let mut rest = &pair[..];
        let (kind, bytes) = match [(); 3].map(|()| Token::read(&mut rest).ok()) {
            [_, Some(Token::Unsigned(kind)), Some(Token::Bin(bytes))] => (kind as i8, bytes),
            [_, Some(Token::Signed(kind)), Some(Token::Bin(bytes))] => (kind as i8, bytes),
            _ => return Err(Error::new("an extension is a pair of an i8 and bytes")),
        };
        Token::Ext(kind, bytes).write(self.out);
        Ok(())
    }
}

#[inline]
fn checked_data(bytes: &[u8]) -> Result<&[u8]> {
    match u32::try_from(bytes.len()) {
        Ok(_) => Ok(bytes),
        Err(_) => Err(Error::new("it is longer than 4 GiB")),
    }
}

macro_rules! leaves {
    ($($method:ident($type:ty) = $call:literal, $token:ident;)*) => {$(
        #[inline]
        fn $method(self, value: $type) -> Result<()> {
            self.leaf($call, Token::$token(value.into()))
        }
    )*};
}

impl<'e, 'a> Serializer for &'e mut Encoder<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'e, 'a>;
    type SerializeTuple = Compound<'e, 'a>;
    type SerializeTupleStruct = Compound<'e, 'a>;
    type SerializeTupleVariant = Compound<'e, 'a>;
    type SerializeMap = Compound<'e, 'a>;
    type SerializeStruct = Compound<'e, 'a>;
    type SerializeStructVariant = Compound<'e, 'a>;

    fn is_human_readable(&self) -> bool {
        false
    }

    leaves! {
        serialize_bool(bool) = 1, Bool;
        serialize_u8(u8) = 2, Unsigned;
        serialize_u16(u16) = 3, Unsigned;
        serialize_u32(u32) = 4, Unsigned;
        serialize_u64(u64) = 5, Unsigned;
        serialize_i8(i8) = 6, Signed;
        serialize_i16(i16) = 7, Signed;
        serialize_i32(i32) = 8, Signed;
        serialize_i64(i64) = 9, Signed;
        serialize_f32(f32) = 10, F32;
        serialize_f64(f64) = 11, F64;
    }

    fn serialize_u128(self, value: u128) -> Result<()> {
        self.leaf(12, Token::Bin(&value.to_be_bytes()))
    }

    fn serialize_i128(self, value: i128) -> Result<()> {
        self.leaf(13, Token::Bin(&value.to_be_bytes()))
    }

    fn serialize_char(self, value: char) -> Result<()> {
        self.leaf(14, Token::Str(value.encode_utf8(&mut [0; 4]).as_bytes()))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<()> {
        self.leaf(15, Token::Str(checked_data(value.as_bytes())?))
    }

    #[inline]
    fn serialize_bytes(self, value: &[u8]) -> Result<()> {
        self.leaf(16, Token::Bin(checked_data(value)?))
    }

    #[inline]
    fn serialize_none(self) -> Result<()> {
        self.leaf(17, Token::Nil)
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        self.count(18);
        let start = self.out.len();
        self.options += 1;
        if self.options > OPTIONS_PER_LEVEL * self.max_depth {
            return Err(Error::too_deep(self.max_depth));
        }
        value.serialize(&mut *self)?;
        self.options -= 1;
        if matches!(self.out.get(start), Some(&(NIL | SOME))) {
            return self.protect_some(start);
        }
        Ok(())
    }

    #[inline]
    fn serialize_unit(self) -> Result<()> {
        self.leaf(19, Token::Nil)
    }

    #[inline]
    fn serialize_unit_struct(self, name: &'static str) -> Result<()> {
        self.count_name(name);
        self.leaf(20, Token::Array(0))
    }

    #[inline]
    fn serialize_unit_variant(self, name: &'static str, _: u32, variant: &str) -> Result<()> {
        self.count_name(name);
        self.leaf(21, Token::Str(variant.as_bytes()))
    }

    #[inline]
    fn serialize_newtype_struct<T>(self, name: &'static str, value: &T) -> Result<()>
    where
        T: Serialize + ?Sized,
    {
        self.count_name(name);
        let start = self.out.len();
        value.serialize(&mut *self)?;
        if name == EXTENSION {
            return self.make_extension(start);
        }
        Ok(())
    }

    #[inline]
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<()> {
        self.count_name(name);
        self.begin_variant(variant)?;
        let written = value.serialize(&mut *self);
        self.depth -= 1;
        written.map_err(|error| error.in_field(variant))
    }

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Compound<'e, 'a>> {
        self.count(22);
        self.begin(Token::Array, len.unwrap_or(1), None)
    }

    #[inline]
    fn serialize_tuple(self, len: usize) -> Result<Compound<'e, 'a>> {
        self.count(23);
        self.begin(Token::Array, len, None)
    }

    #[inline]
    fn serialize_tuple_struct(self, name: &'static str, len: usize) -> Result<Compound<'e, 'a>> {
        self.count_name(name);
        self.encoding.has_tuple = true;
        self.begin(Token::Array, len, None)
    }

    #[inline]
    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Compound<'e, 'a>> {
        self.count_name(name);
        self.encoding.has_tuple = true;
        self.begin(Token::Array, len, Some(variant))
    }

    #[inline]
    fn serialize_map(self, len: Option<usize>) -> Result<Compound<'e, 'a>> {
        self.count(24);
        self.begin(Token::Map, len.unwrap_or(1), None)
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, len: usize) -> Result<Compound<'e, 'a>> {
        self.count_name(name);
        self.begin(Token::Map, len, None)
    }

    #[inline]
    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Compound<'e, 'a>> {
        self.count_name(name);
        self.begin(Token::Map, len, Some(variant))
    }
}

/// An array or a map whose parts are being written.
struct Compound<'e, 'a> {
    encoder: &'e mut Encoder<'a>,
    head: fn(usize) -> Token<'static>,
    /// The head is at `start .. body` of the output.
    start: usize,
    body: usize,
    /// The length in the head. A type may not know its length, or announce a wrong one.
    announced: usize,
    /// The elements or entries so far.
    count: usize,
    /// The position of the last key of a map.
    key: usize,
    outer_depth: usize,
    variant: Option<&'static str>,
}

impl Compound<'_, '_> {
    #[cold]
    fn in_variant(&self, error: Error) -> Error {
        match self.variant {
            Some(variant) => error.in_field(variant),
            None => error,
        }
    }

    #[inline(always)]
    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        self.count += 1;
        let written = value.serialize(&mut *self.encoder);
        written.map_err(|error| self.in_variant(error.in_element(self.count - 1)))
    }

    #[inline(always)]
    fn field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<()> {
        self.count += 1;
        Token::Str(name.as_bytes()).write(self.encoder.out);
        let written = value.serialize(&mut *self.encoder);
        written.map_err(|error| self.in_variant(error.in_field(name)))
    }

    #[inline(always)]
    fn finish(self) -> Result<()> {
        self.encoder.depth = self.outer_depth;
        if self.count != self.announced {
            return self.correct_head();
        }
        Ok(())
    }

    #[inline(never)]
    fn correct_head(self) -> Result<()> {
        if u32::try_from(self.count).is_err() {
            return Err(Error::new("it has more than 2^32 elements"));
        }
        let out = &mut *self.encoder.out;
        let end = out.len();
        (self.head)(self.count).write(out);
        let (mut head, len) = ([0; 5], out.len() - end);
        head[..len].copy_from_slice(&out[end..]);
        out.truncate(end);
        out.splice(self.start..self.body, head[..len].iter().copied());
        Ok(())
    }
}

macro_rules! arrays {
    ($($trait:ident::$method:ident),*) => {$(
        impl ser::$trait for Compound<'_, '_> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
                self.element(value)
            }

            #[inline]
            fn end(self) -> Result<()> {
                self.finish()
            }
        }
    )*};
}

arrays!(
    SerializeSeq::serialize_element,
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);

macro_rules! structs {
    ($($trait:ident),*) => {$(
        impl ser::$trait for Compound<'_, '_> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn serialize_field<T>(&mut self, name: &'static str, value: &T) -> Result<()>
            where
                T: Serialize + ?Sized,
            {
                self.field(name, value)
            }

            #[inline]
            fn skip_field(&mut self, name: &'static str) -> Result<()> {
                hints::note(|| Hint::SkippedField(name));
                self.encoder.encoding.has_skipped = true;
                Ok(())
            }

            #[inline]
            fn end(self) -> Result<()> {
                self.finish()
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for Compound<'_, '_> {
    type Ok = ();
    type Error = Error;

    #[inline]
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        self.count += 1;
        self.key = self.encoder.out.len();
        key.serialize(&mut *self.encoder)
    }

    #[inline]
    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        let written = value.serialize(&mut *self.encoder);
        written.map_err(|error| error.in_entry(&self.encoder.out[self.key..]))
    }

    #[inline]
    fn end(self) -> Result<()> {
        self.finish()
    }
}
