//! Compares encoded values, whatever the order of their elements and entries.
//!
//! The bytes do not tell a `HashSet` from a `Vec`, and two equal `HashSet`s have different orders.
//! So only `ordered_hash` sees the order of a sequence. The input comes from the encoder, or has
//! passed the decoder, which has bounded its depth.

use std::collections::{HashMap, HashSet};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::typed::msgpack::error::{Error, Result};
use crate::typed::msgpack::token::{NIL, Token, split_value};

/// A hash of a value. Nodes compare it, so a change needs another version of the digests.
pub(in crate::typed) fn hash(mut value: &[u8]) -> Result<u64> {
    hash_next::<false>(&mut value)
}

/// A hash that sees the order of each sequence, and so differs for two equal `HashSet`s.
pub(in crate::typed) fn ordered_hash(mut value: &[u8]) -> Result<u64> {
    hash_next::<true>(&mut value)
}

fn hash_next<const IS_ORDERED: bool>(input: &mut &[u8]) -> Result<u64> {
    let (kind, bits): (u64, u64) = match Token::read(input)? {
        Token::Nil => (0, 0),
        Token::Some => (1, hash_next::<IS_ORDERED>(input)?),
        Token::Bool(value) => (2, value.into()),
        Token::Unsigned(value) => (3, value),
        Token::Signed(value) => (4, value.cast_unsigned()),
        // The bits of a computed NaN depend on the processor.
        Token::F32(value) if value.is_nan() => (5, 0),
        Token::F64(value) if value.is_nan() => (5, 0),
        Token::F32(value) => (6, value.to_bits().into()),
        Token::F64(value) => (7, value.to_bits()),
        Token::Str(bytes) => return Ok(xxh3_64_with_seed(bytes, 8)),
        Token::Bin(bytes) => return Ok(xxh3_64_with_seed(bytes, 9)),
        Token::Ext(kind, bytes) => (10, xxh3_64_with_seed(bytes, kind as u64)),
        Token::Array(len) if IS_ORDERED => {
            let add = |all, _| Ok::<_, Error>(mix(all, hash_next::<true>(input)?));
            (11, (0..len).try_fold(0, add)?)
        }
        Token::Array(len) => {
            let add =
                |sum: u64, _| Ok::<_, Error>(sum.wrapping_add(hash_next::<IS_ORDERED>(input)?));
            (11, (0..len).try_fold(0, add)?)
        }
        Token::Map(len) => {
            let add = |sum: u64, _| {
                let (key, value) = (
                    hash_next::<IS_ORDERED>(input)?,
                    hash_next::<IS_ORDERED>(input)?,
                );
                Ok::<_, Error>(sum.wrapping_add(mix(key, value)))
            };
            (12, (0..len).try_fold(0, add)?)
        }
    };
    Ok(mix(kind, bits))
}

#[inline]
fn mix(seed: u64, bits: u64) -> u64 {
    xxh3_64_with_seed(&bits.to_le_bytes(), seed)
}

fn is_equal(one: &[u8], other: &[u8]) -> Result<bool> {
    Ok(one == other || hash(one)? == hash(other)?)
}

/// Checks that a value has read back as it was written. The error names the first difference.
#[inline]
pub(in crate::typed) fn require_equal(written: &[u8], read: &[u8]) -> Result<()> {
    if is_equal(written, read)? {
        return Ok(());
    }
    Err(difference(written, read)?)
}

/// The token at the beginning of a value, and the parts of the value.
fn open(mut value: &[u8]) -> Result<(Token<'_>, Vec<&[u8]>)> {
    let token = Token::read(&mut value)?;
    let parts = (0..token.parts()).map(|_| split_value(&mut value));
    Ok((token, parts.collect::<Result<_>>()?))
}

/// Finds a place at which two unequal values differ.
#[cold]
fn difference(written: &[u8], read: &[u8]) -> Result<Error> {
    let ((kind, parts), (read_kind, read_parts)) = (open(written)?, open(read)?);
    match (kind, read_kind) {
        (Token::Map(_), Token::Map(_)) => {
            let entries = read_parts.as_chunks().0.iter();
            let mut others: HashMap<_, _> = entries.map(|&[key, value]| (key, value)).collect();
            for &[key, value] in parts.as_chunks().0 {
                let error = match others.remove(key) {
                    Some(other) if is_equal(value, other)? => continue,
                    Some(other) => difference(value, other)?,
                    None => Error::new("it is gone when the value is read back"),
                };
                return Ok(error.in_entry(key));
            }
            if let Some(key) = others.keys().min() {
                return Ok(Error::new("it appears when the value is read back").in_entry(key));
            }
        }
        (Token::Array(len), Token::Array(read_len)) if len == read_len => {
            let others = read_parts.iter().map(|part| hash(part));
            let others = others.collect::<Result<HashSet<_>>>()?;
            for (index, (part, other)) in parts.iter().zip(read_parts).enumerate() {
                if !others.contains(&hash(part)?) {
                    return Ok(difference(part, other)?.in_element(index));
                }
            }
        }
        _ => {}
    }
    Ok(Error::new("it reads back as another value"))
}

/// The uses of one name as the key of a value that is not nil.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Uses {
    count: u64,
    /// The sum of the hashes of those values, if they have no parts.
    values: u64,
}

#[derive(Default)]
struct Census<'a> {
    names: HashMap<&'a [u8], Uses>,
    /// The elements of all sequences.
    elements: usize,
}

impl<'a> Census<'a> {
    fn of(mut value: &'a [u8]) -> Result<Self> {
        let mut census = Self::default();
        census.add(&mut value)?;
        Ok(census)
    }

    /// The names that this value uses more often than `other`, with the further uses.
    fn beyond(&self, other: &Census<'_>) -> impl Iterator<Item = (&'a [u8], Uses)> {
        self.names.iter().filter_map(|(name, more)| {
            let fewer = other.names.get(name).copied().unwrap_or_default();
            let count = more.count.checked_sub(fewer.count).filter(|it| *it > 0)?;
            let values = more.values.wrapping_sub(fewer.values);
            Some((*name, Uses { count, values }))
        })
    }

    fn add(&mut self, input: &mut &'a [u8]) -> Result<()> {
        match Token::read(input)? {
            Token::Map(len) => (0..len).try_for_each(|_| self.add_entry(input)),
            // A type may read bytes as a sequence, and the other way round.
            Token::Bin(bytes) => {
                self.elements += bytes.len();
                Ok(())
            }
            token => {
                self.elements += token.parts();
                (0..token.parts()).try_for_each(|_| self.add(input))
            }
        }
    }

    fn add_entry(&mut self, input: &mut &'a [u8]) -> Result<()> {
        let key = Token::read(&mut { *input })?;
        self.add(input)?;
        if let Token::Str(name) = key
            && input.first() != Some(&NIL)
        {
            let uses = self.names.entry(name).or_default();
            uses.count += 1;
            if Token::read(&mut { *input })?.parts() == 0 {
                uses.values = uses.values.wrapping_add(hash(input)?);
            }
        }
        self.add(input)
    }
}

/// Checks that a type has kept all that it was given: `read` is its own encoding of the value that
/// it has decoded from `given`. The type may add fields, and may know a field under another name.
#[inline]
pub(in crate::typed) fn require_kept(given: &[u8], read: &[u8]) -> Result<()> {
    if is_equal(given, read)? {
        return Ok(());
    }
    find_loss(&Census::of(given)?, &Census::of(read)?)
}

#[cold]
fn find_loss(given: &Census<'_>, read: &Census<'_>) -> Result<()> {
    let gained: HashSet<Uses> = read.beyond(given).map(|(_, uses)| uses).collect();
    let has_changed = |(name, uses): (&&[u8], &Uses)| {
        let again = read.names.get(*name);
        again.is_some_and(|it| it.count == uses.count && it.values != uses.values)
    };
    // An alias has moved the same values to another name. A struct that is gone, and a new one with
    // its default, look alike but for the values of their fields.
    let has_same_values = !given.names.iter().any(has_changed);
    let lost = given
        .beyond(read)
        .filter(|(_, uses)| !(has_same_values && gained.contains(uses)));
    if let Some(name) = lost.map(|(name, _)| name).min() {
        let error = Error::new("the type has no field of this name, and would drop the value");
        return Err(error.in_field(&String::from_utf8_lossy(name)));
    }
    if read.elements < given.elements {
        return Err(Error::new("the type would drop elements of a sequence"));
    }
    Ok(())
}
