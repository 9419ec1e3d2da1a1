//! MessagePack as JSON text on one line, with its fields in their order.
//!
//! A value that JSON lacks becomes an object with a *tag*, so that nothing is lost:
//!
//! ```text
//! bytes                             {"$bin":"00ff"}
//! 16 bytes, as serde's 128 bits     {"$bin":"…","$u128":"7"}, and "$i128" if that is negative
//! a text that is not UTF-8          {"$str":"61ff"}
//! NaN or an infinity                {"$float":"NaN"}
//! an extension                      {"$ext":-1,"$bin":"00ff"}
//! a map that is no JSON object      {"$map":[[1,"a"],[2,"b"]]}
//! ```
//!
//! A map is an object if its keys are distinct texts, and none of them is a tag.

use std::collections::HashSet;
use std::fmt::Write;

use rmp::{Marker, decode};

use crate::out::hex_digits;

/// The most levels of a typed command. The limit also protects the stack.
const MAX_DEPTH: usize = 128;
/// As JSON texts. A map with one of these keys would look like a tagged value.
const TAGS: [&str; 6] = [
    r#""$bin""#,
    r#""$str""#,
    r#""$float""#,
    r#""$ext""#,
    r#""$map""#,
    r#""$msgpack""#,
];

/// `None`: the bytes are not exactly one value, or it nests too deep.
pub(crate) fn to_json(mut bytes: &[u8]) -> Option<String> {
    value(&mut bytes, MAX_DEPTH).filter(|_| bytes.is_empty())
}

/// Like [`to_json`], but gives unreadable bytes the tag `$msgpack`.
pub(crate) fn to_json_or_hex(bytes: &[u8]) -> String {
    to_json(bytes).unwrap_or_else(|| format!(r#"{{"$msgpack":"{}"}}"#, hex_digits(bytes)))
}

/// Takes a value with at most so many levels from the front of `rest`.
fn value(rest: &mut &[u8], levels: usize) -> Option<String> {
    use Marker::*;
    Some(match Marker::from_u8(*rest.first()?) {
        Reserved => return None,
        Null => decode::read_nil(rest).map(|()| "null".into()).ok()?,
        True | False => decode::read_bool(rest).ok()?.to_string(),
        FixPos(_) | FixNeg(_) | U8 | U16 | U32 | U64 | I8 | I16 | I32 | I64 => {
            decode::read_int::<i128, _>(rest).ok()?.to_string()
        }
        F32 => float(decode::read_f32(rest).ok()?),
        F64 => float(decode::read_f64(rest).ok()?),
        FixStr(_) | Str8 | Str16 | Str32 => {
            let len = decode::read_str_len(rest).ok()?;
            text(rest.split_off(..len as usize)?)
        }
        Bin8 | Bin16 | Bin32 => {
            let len = decode::read_bin_len(rest).ok()?;
            binary(rest.split_off(..len as usize)?)
        }
        FixExt1 | FixExt2 | FixExt4 | FixExt8 | FixExt16 | Ext8 | Ext16 | Ext32 => {
            let meta = decode::read_ext_meta(rest).ok()?;
            let digits = hex_digits(rest.split_off(..meta.size as usize)?);
            format!(r#"{{"$ext":{},"$bin":"{digits}"}}"#, meta.typeid)
        }
        FixArray(_) | Array16 | Array32 => {
            let len = decode::read_array_len(rest).ok()?;
            format!("[{}]", values(rest, len.into(), levels)?.join(","))
        }
        FixMap(_) | Map16 | Map32 => {
            let len = decode::read_map_len(rest).ok()?;
            map(values(rest, 2 * u64::from(len), levels)?.as_chunks().0)
        }
    })
}

/// Takes the items of a collection. Nothing is allocated by `count`, which may be false.
fn values(rest: &mut &[u8], count: u64, levels: usize) -> Option<Vec<String>> {
    let items = (0..count).map(|_| value(rest, levels.checked_sub(1)?));
    items.collect()
}

fn map(pairs: &[[String; 2]]) -> String {
    let mut taken = HashSet::from(TAGS);
    if (pairs.iter()).all(|[key, _]| key.starts_with('"') && taken.insert(key)) {
        let fields = Vec::from_iter(pairs.iter().map(|pair| pair.join(":")));
        format!("{{{}}}", fields.join(","))
    } else {
        let pairs = Vec::from_iter(pairs.iter().map(|[key, value]| format!("[{key},{value}]")));
        format!(r#"{{"$map":[{}]}}"#, pairs.join(","))
    }
}

fn float<T: Copy + Into<f64> + std::fmt::Debug>(number: T) -> String {
    if number.into().is_finite() {
        format!("{number:?}")
    } else {
        format!(r#"{{"$float":"{number:?}"}}"#)
    }
}

fn binary(bytes: &[u8]) -> String {
    let mut json = format!(r#"{{"$bin":"{}""#, hex_digits(bytes));
    if let Ok(number) = bytes.try_into().map(u128::from_be_bytes) {
        let _ = write!(json, r#","$u128":"{number}""#);
        if number.cast_signed() < 0 {
            let _ = write!(json, r#","$i128":"{}""#, number.cast_signed());
        }
    }
    json + "}"
}

/// A text as JSON that is safe to print on a terminal.
pub(crate) fn text(bytes: &[u8]) -> String {
    let Ok(text) = str::from_utf8(bytes) else {
        return format!(r#"{{"$str":"{}"}}"#, hex_digits(bytes));
    };
    // The library escapes only the control characters below U+0020.
    let quoted = serde_json::Value::from(text).to_string();
    quoted.chars().fold(String::new(), |mut json, it| {
        if it.is_control() || is_invisible(it) {
            let _ = write!(json, "\\u{:04x}", u32::from(it));
        } else {
            json.push(it);
        }
        json
    })
}

/// Whether a character has no width, breaks the line, or changes the direction of the text.
fn is_invisible(character: char) -> bool {
    matches!(
        character,
        '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    )
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn each_kind_of_value_is_shown_without_loss() {
        let minus_two = [&b"\xc4\x10"[..], &(-2i128).to_be_bytes()].concat();
        let seven = [&b"\xc4\x10"[..], &7u128.to_be_bytes()].concat();
        let cases: [(&[u8], &str); _] = [
            (
                b"\x82\xa1z\xc0\xa1a\x92\xc3\xff",
                r#"{"z":null,"a":[true,-1]}"#,
            ),
            (b"\x80", "{}"),
            (
                b"\xcf\xff\xff\xff\xff\xff\xff\xff\xff",
                "18446744073709551615",
            ),
            (b"\xd3\x80\0\0\0\0\0\0\0", "-9223372036854775808"),
            (b"\xca\x3d\xcc\xcc\xcd", "0.1"),
            (b"\xcb\x80\0\0\0\0\0\0\0", "-0.0"),
            (b"\xca\x7f\xc0\0\0", r#"{"$float":"NaN"}"#),
            (b"\xcb\xff\xf0\0\0\0\0\0\0", r#"{"$float":"-inf"}"#),
            (b"\xa2a\xff", r#"{"$str":"61ff"}"#),
            (b"\xa5\"\n\x1b\xc3\xa9", r#""\"\n\u001bé""#),
            (b"\xa6\x7f\xc2\x9b\xe2\x80\xae", r#""\u007f\u009b\u202e""#),
            (b"\xc4\x02\0\xff", r#"{"$bin":"00ff"}"#),
            (
                &seven,
                r#"{"$bin":"00000000000000000000000000000007","$u128":"7"}"#,
            ),
            (
                &minus_two,
                concat!(
                    r#"{"$bin":"fffffffffffffffffffffffffffffffe","#,
                    r#""$u128":"340282366920938463463374607431768211454","$i128":"-2"}"#
                ),
            ),
            (b"\xd4\xff\x07", r#"{"$ext":-1,"$bin":"07"}"#),
            (b"\x82\x01\x02\xa11\x03", r#"{"$map":[[1,2],["1",3]]}"#),
            (b"\x82\xa1a\x01\xa1a\x02", r#"{"$map":[["a",1],["a",2]]}"#),
            (b"\x81\xa4$bin\xa0", r#"{"$map":[["$bin",""]]}"#),
        ];
        for (bytes, json) in cases {
            assert_eq!(to_json_or_hex(bytes), json);
            for cut in 0..bytes.len() {
                assert_eq!(to_json(&bytes[..cut]), None, "{json} at {cut}");
            }
            assert_eq!(to_json(&[bytes, &[0]].concat()), None, "{json}");
        }
    }

    #[test]
    fn unreadable_bytes_are_shown_whole() {
        assert_eq!(to_json_or_hex(b"\x91\xc1"), r#"{"$msgpack":"91c1"}"#);
        assert_eq!(to_json(b"\xdf\xff\xff\xff\xff\x01"), None);
        let nested = |levels| to_json(&[&[0x91].repeat(levels)[..], &[0]].concat());
        assert!(nested(MAX_DEPTH).is_some());
        assert_eq!((nested(MAX_DEPTH + 1), nested(1 << 20)), (None, None));
    }

    proptest! {
        #[test]
        fn any_value_is_json_without_control_characters(bytes in vec(any::<u8>(), 40)) {
            for start in 0..bytes.len() {
                if let Some(json) = value(&mut &bytes[start..], MAX_DEPTH) {
                    prop_assert!(!json.contains(char::is_control), "{json:?}");
                    prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{json}");
                }
            }
        }
    }
}
