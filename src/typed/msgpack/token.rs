//! The items of MessagePack, read from a slice and written to a vector.

use crate::typed::msgpack::error::{Error, Result};

pub(super) const NIL: u8 = 0xc0;
/// MessagePack leaves this byte unused. Here it precedes a value that is wrapped in `Some`, if that
/// value would otherwise read back as `None`.
pub(super) const SOME: u8 = 0xc1;

/// A value without parts, or the head of a value whose parts follow.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::typed) enum Token<'a> {
    Nil,
    /// One value follows.
    Some,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    F32(f32),
    F64(f64),
    Str(&'a [u8]),
    Bin(&'a [u8]),
    Ext(i8, &'a [u8]),
    /// So many values follow.
    Array(usize),
    /// So many pairs of a key and a value follow.
    Map(usize),
}

#[inline(always)]
fn array<const N: usize>(input: &mut &[u8]) -> Result<[u8; N]> {
    let (bytes, rest) = input.split_first_chunk().ok_or_else(Error::cut_off)?;
    *input = rest;
    Ok(*bytes)
}

/// Reads a big-endian number of `1 << scale` bytes.
#[inline(always)]
fn number(input: &mut &[u8], scale: u8) -> Result<u64> {
    Ok(match scale {
        0 => u8::from_be_bytes(array(input)?).into(),
        1 => u16::from_be_bytes(array(input)?).into(),
        2 => u32::from_be_bytes(array(input)?).into(),
        _ => u64::from_be_bytes(array(input)?),
    })
}

/// Checks a length against the remaining bytes, since some types allocate by that length.
#[inline(always)]
fn length(input: &[u8], len: u64) -> Result<usize> {
    if len > input.len() as u64 {
        return Err(Error::cut_off());
    }
    Ok(len as usize)
}

#[inline(always)]
fn data<'a>(input: &mut &'a [u8], len: u64) -> Result<&'a [u8]> {
    let (bytes, rest) = input.split_at(length(input, len)?);
    *input = rest;
    Ok(bytes)
}

impl<'a> Token<'a> {
    #[inline(always)]
    pub(in crate::typed) fn read(input: &mut &'a [u8]) -> Result<Self> {
        let [marker] = array(input)?;
        Ok(match marker {
            0x00..=0x7f => Self::Unsigned(marker.into()),
            0x80..=0x8f => Self::Map((marker & 0x0f).into()),
            0x90..=0x9f => Self::Array((marker & 0x0f).into()),
            0xa0..=0xbf => Self::Str(data(input, (marker & 0x1f).into())?),
            _ => return Self::read_long(marker, input),
        })
    }

    /// Reads a token whose marker does not hold its number or its length.
    #[inline]
    fn read_long(marker: u8, input: &mut &'a [u8]) -> Result<Self> {
        Ok(match marker {
            NIL => Self::Nil,
            SOME => Self::Some,
            0xc2 | 0xc3 => Self::Bool(marker == 0xc3),
            0xc4..=0xc6 => {
                let len = number(input, marker - 0xc4)?;
                Self::Bin(data(input, len)?)
            }
            0xc7..=0xc9 | 0xd4..=0xd8 => {
                let len = match marker.checked_sub(0xd4) {
                    Some(scale) => 1 << scale,
                    None => number(input, marker - 0xc7)?,
                };
                Self::Ext(i8::from_be_bytes(array(input)?), data(input, len)?)
            }
            0xca => Self::F32(f32::from_be_bytes(array(input)?)),
            0xcb => Self::F64(f64::from_be_bytes(array(input)?)),
            0xcc..=0xcf => Self::Unsigned(number(input, marker - 0xcc)?),
            0xd0..=0xd3 => {
                let unused_bits = 64 - (8 << (marker - 0xd0));
                let bits = number(input, marker - 0xd0)? << unused_bits;
                Self::Signed(bits.cast_signed() >> unused_bits)
            }
            0xd9..=0xdb => {
                let len = number(input, marker - 0xd9)?;
                Self::Str(data(input, len)?)
            }
            0xdc | 0xdd => {
                let len = number(input, marker - 0xdb)?;
                Self::Array(length(input, len)?)
            }
            0xde | 0xdf => {
                let len = number(input, marker - 0xdd)?;
                Self::Map(length(input, len)?)
            }
            _ => Self::Signed(marker.cast_signed().into()),
        })
    }

    /// The number of values that follow as parts of this value.
    #[inline]
    pub(in crate::typed) fn parts(self) -> usize {
        match self {
            Self::Some => 1,
            Self::Array(len) => len,
            Self::Map(len) => 2 * len,
            _ => 0,
        }
    }

    /// Appends the shortest form. A length must be below 4 GiB.
    #[inline(always)]
    pub(in crate::typed) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Nil => out.push(NIL),
            Self::Some => out.push(SOME),
            Self::Bool(value) => out.push(0xc2 + u8::from(value)),
            Self::Unsigned(value @ ..0x80) => out.push(value as u8),
            Self::Unsigned(value) => write_number(out, 0xcc, 0, value),
            Self::Signed(value @ -32..0x80) => out.push(value as u8),
            Self::Signed(value @ 0..) => write_number(out, 0xcc, 0, value.cast_unsigned()),
            Self::Signed(value) => write_negative(out, value),
            Self::F32(value) => write_marked(out, 0xca, &value.to_be_bytes()),
            Self::F64(value) => write_marked(out, 0xcb, &value.to_be_bytes()),
            Self::Str(text) if text.len() < 32 => write_marked(out, 0xa0 | text.len() as u8, text),
            Self::Str(text) => write_data(out, 0xd9, text),
            Self::Bin(bytes) => write_data(out, 0xc4, bytes),
            Self::Ext(kind, bytes) => {
                match bytes.len() {
                    len @ (1 | 2 | 4 | 8 | 16) => out.push(0xd4 + len.ilog2() as u8),
                    len => write_number(out, 0xc7, 0, len as u64),
                }
                write_marked(out, kind.cast_unsigned(), bytes);
            }
            Self::Array(len @ ..16) => out.push(0x90 | len as u8),
            Self::Array(len) => write_number(out, 0xdb, 1, len as u64),
            Self::Map(len @ ..16) => out.push(0x80 | len as u8),
            Self::Map(len) => write_number(out, 0xdd, 1, len as u64),
        }
    }
}

impl Error {
    /// The place is inside the entry of a map whose encoded key begins `key`.
    #[cold]
    pub(in crate::typed) fn in_entry(self, mut key: &[u8]) -> Self {
        match Token::read(&mut key) {
            Ok(Token::Str(name)) => self.in_field(&String::from_utf8_lossy(name)),
            Ok(Token::Unsigned(number)) => self.in_element(number),
            Ok(Token::Signed(number)) => self.in_element(number),
            _ => self.in_element("…"),
        }
    }
}

#[inline(always)]
fn write_marked(out: &mut Vec<u8>, marker: u8, bytes: &[u8]) {
    out.push(marker);
    out.extend_from_slice(bytes);
}

/// Writes the marker `first + scale` and a number of `1 << scale` bytes, for the lowest scale from
/// `min_scale` on that holds the number.
#[inline]
fn write_number(out: &mut Vec<u8>, first: u8, min_scale: u8, value: u64) {
    if let (0, Ok(value)) = (min_scale, u8::try_from(value)) {
        out.extend_from_slice(&[first, value]);
    } else if let Ok(value) = u16::try_from(value) {
        write_marked(out, first + 1, &value.to_be_bytes());
    } else if let Ok(value) = u32::try_from(value) {
        write_marked(out, first + 2, &value.to_be_bytes());
    } else {
        write_marked(out, first + 3, &value.to_be_bytes());
    }
}

fn write_negative(out: &mut Vec<u8>, value: i64) {
    let scale = match value {
        -0x80.. => 0,
        -0x8000.. => 1,
        -0x8000_0000.. => 2,
        _ => 3,
    };
    write_marked(out, 0xd0 + scale, &value.to_be_bytes()[8 - (1 << scale)..]);
}

fn write_data(out: &mut Vec<u8>, first: u8, bytes: &[u8]) {
    write_number(out, first, 0, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Takes one whole value from the front of `input`. It does not recurse, so any depth will do.
pub(in crate::typed) fn split_value<'a>(input: &mut &'a [u8]) -> Result<&'a [u8]> {
    let (all, mut left) = (*input, 1u64);
    while left > 0 {
        left = (left - 1).saturating_add(Token::read(input)?.parts() as u64);
    }
    Ok(&all[..all.len() - input.len()])
}
