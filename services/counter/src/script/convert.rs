//! Redis 7's conversions: from Lua to the arguments of a command, from its answer to Lua, and from
//! a script's result to the client's reply.

use std::borrow::Cow;
use std::fmt::NumBuffer;

use mlua::{Lua, Table, Value};

use crate::answer::{Answer, values};
use crate::encoding::Keys;
use crate::resp::Writer;
use crate::script::run::{Limit, MAX_REPLY_DEPTH, Run};

/// A value of Lua that has no parts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scalar<'a> {
    Text(&'a [u8]),
    Number(f64),
    Boolean(bool),
    Nil,
}

/// Formats a number as `%.17g` does in C.
pub fn format_number(number: f64) -> String {
    const DIGITS: i32 = 17;
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    }
    let without_zeros = |text: &str| {
        let has_fraction = text.contains('.');
        let text = text.trim_end_matches(|it| has_fraction && it == '0');
        text.trim_end_matches('.').to_owned()
    };
    let scientific = format!("{number:.*e}", DIGITS as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("a finite number");
    let exponent: i32 = exponent.parse().expect("a small integer");
    if (-4..DIGITS).contains(&exponent) {
        without_zeros(&format!("{number:.*}", (DIGITS - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", without_zeros(mantissa))
    }
}

/// Appends an argument of a command. Returns false if the value cannot be one.
#[inline]
pub fn push_argument(value: Scalar<'_>, out: &mut Vec<u8>) -> bool {
    match value {
        Scalar::Text(text) => out.extend_from_slice(text),
        Scalar::Number(number) => {
            let integer = number as i64;
            // The bits tell -0 from 0.
            if (integer as f64).to_bits() == number.to_bits() && integer.unsigned_abs() < 1 << 53 {
                out.extend_from_slice(integer.format_into(&mut NumBuffer::new()).as_bytes());
            } else {
                out.extend_from_slice(format_number(number).as_bytes());
            }
        }
        Scalar::Boolean(_) | Scalar::Nil => return false,
    }
    true
}

/// The table `{name = text}`.
pub fn field(lua: &Lua, name: &str, text: impl AsRef<[u8]>) -> mlua::Result<Value> {
    let table = lua.create_table_from([(name, lua.create_string(text)?)])?;
    Ok(Value::Table(table))
}

/// Converts the answer to a command. The inner error is an error reply.
pub fn to_lua(
    lua: &Lua,
    answer: Answer<'_>,
    resp3: bool,
) -> mlua::Result<Result<Value, Cow<'static, str>>> {
    let digits = |number: i128| lua.create_string(number.format_into(&mut NumBuffer::new()));
    let value = |value: Option<i64>| match value {
        Some(value) => digits(value.into()).map(Value::String),
        None if resp3 => Ok(Value::Nil),
        None => Ok(Value::Boolean(false)),
    };
    let names = |keys: Keys<'_>| list(lua, keys.iter().map(|key| string(lua, key)));
    Ok(Ok(match answer {
        Answer::Done => field(lua, "ok", "OK")?,
        Answer::Integer(number) => Value::Number(number as f64),
        Answer::Value(found) => value(found)?,
        Answer::Values(bytes) => list(lua, values(bytes).map(value))?,
        Answer::Type { exists } => field(lua, "ok", if exists { "string" } else { "none" })?,
        Answer::Names(keys) => names(keys)?,
        Answer::Page { cursor, keys } => {
            list(lua, [digits(cursor.into()).map(Value::String), names(keys)])?
        }
        other => return Ok(Err(other.error())),
    }))
}

pub fn string(lua: &Lua, bytes: impl AsRef<[u8]>) -> mlua::Result<Value> {
    lua.create_string(bytes).map(Value::String)
}

pub fn list(
    lua: &Lua,
    items: impl IntoIterator<Item = mlua::Result<Value>>,
) -> mlua::Result<Value> {
    let table = lua.create_table()?;
    for (at, item) in (1..).zip(items) {
        table.raw_seti(at, item?)?;
    }
    Ok(Value::Table(table))
}

/// The bytes before the first zero. Redis treats some texts as C strings.
pub fn c_string(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Writes the result of a script. Metatables play no part, so no code of the script runs.
pub fn write_result(
    run: &Run,
    value: &Value,
    depth: usize,
    reply: &mut Writer<'_>,
) -> mlua::Result<()> {
    let fits = match value {
        Value::String(text) => write_scalar(run, Scalar::Text(&text.as_bytes()), reply),
        Value::Boolean(it) => write_scalar(run, Scalar::Boolean(*it), reply),
        Value::Table(_) if depth == MAX_REPLY_DEPTH => false,
        Value::Table(table) => {
            write_table(run, table, depth + 1, reply)?;
            reply.out.len() <= run.budget.reply_bytes
        }
        other => write_scalar(
            run,
            as_number(other).map_or(Scalar::Nil, Scalar::Number),
            reply,
        ),
    };
    if !fits {
        return Err(run.exceed(Limit::Reply));
    }
    Ok(())
}

/// Writes a result or a part of it. Returns whether the reply is still within its limit.
#[inline]
pub fn write_scalar(run: &Run, value: Scalar<'_>, reply: &mut Writer<'_>) -> bool {
    match value {
        Scalar::Text(text) => reply.bulk(text),
        Scalar::Number(number) => reply.integer(truncate(number)),
        Scalar::Boolean(it) if run.resp3.get() => reply.boolean(it),
        Scalar::Boolean(true) => reply.integer(1),
        Scalar::Boolean(false) | Scalar::Nil => reply.null(),
    }
    reply.out.len() <= run.budget.reply_bytes
}

/// A number that does not fit gives the lowest integer, as in Redis on x86-64.
fn truncate(number: f64) -> i64 {
    if number < -(i64::MIN as f64) {
        number as i64
    } else {
        i64::MIN
    }
}

fn write_table(run: &Run, table: &Table, depth: usize, reply: &mut Writer<'_>) -> mlua::Result<()> {
    if depth > 1 {
        run.check()?;
    }
    // One pass over the keys is cheaper than a search for each of the special fields.
    let mut has_fields = false;
    table.for_each(|key: Value, _: Value| {
        has_fields |= key.is_string();
        Ok(())
    })?;
    if has_fields && write_special(run, table, depth, reply)? {
        return Ok(());
    }
    let (start, mut count) = (reply.out.len(), 0);
    for item in table.sequence_values::<Value>() {
        write_result(run, &item?, depth, reply)?;
        count += 1;
    }
    insert_head(reply, start, |head| head.array(count));
    Ok(())
}

/// Writes a table that stands for another type of reply. Returns false if it is a plain array.
fn write_special(
    run: &Run,
    table: &Table,
    depth: usize,
    reply: &mut Writer<'_>,
) -> mlua::Result<bool> {
    let get = |name: &str| table.raw_get::<Value>(name);
    let (start, mut count) = (reply.out.len(), 0);
    if let Value::String(text) = get("err")? {
        reply.line(b'-', trim_line_breaks(c_string(&text.as_bytes())));
    } else if let Value::String(text) = get("ok")? {
        reply.line(b'+', c_string(&text.as_bytes()));
    } else if let Some(number) = as_number(&get("double")?) {
        reply.number(b',', format_number(number).as_bytes());
    } else if let Value::String(text) = get("big_number")? {
        reply.number(b'(', &text.as_bytes());
    } else if let Value::Table(parts) = get("verbatim_string")?
        && let Value::String(format) = parts.raw_get("format")?
        && let Value::String(text) = parts.raw_get("string")?
    {
        reply.verbatim_as(c_string(&format.as_bytes()), &text.as_bytes());
    } else if let Value::Table(pairs) = get("map")? {
        pairs.for_each(|key: Value, value: Value| {
            count += 1;
            write_result(run, &key, depth, reply)?;
            write_result(run, &value, depth, reply)
        })?;
        insert_head(reply, start, |head| head.map(count));
    } else if let Value::Table(members) = get("set")? {
        members.for_each(|key: Value, _: Value| {
            count += 1;
            write_result(run, &key, depth, reply)
        })?;
        insert_head(reply, start, |head| head.set(count));
    } else {
        return Ok(false);
    }
    Ok(true)
}

fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

pub fn trim_line_breaks(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}

/// Puts the head of an aggregate before its elements, which begin at `start`.
fn insert_head(reply: &mut Writer<'_>, start: usize, write: impl FnOnce(&mut Writer<'_>)) {
    let end = reply.out.len();
    write(reply);
    let head_len = reply.out.len() - end;
    reply.out[start..].rotate_right(head_len);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_as_in_c() {
        let lua = Lua::new();
        let format = lua.load("return string.format('%.17g', ...)");
        let format = format.into_function().expect("valid");
        let mut rng = test_support::rng::Rng::new(1, "numbers", 0);
        let edges = [
            0.0,
            -0.0,
            1e-4,
            9.9e-5,
            1e16,
            1e17,
            0.1,
            100.0,
            f64::INFINITY,
        ];
        let random = (0..5_000).map(|at| match at % 2 {
            0 => f64::from_bits(rng.next()),
            _ => (rng.next() >> rng.below(64)) as f64 / 1000.0,
        });
        for number in edges.into_iter().chain(random) {
            let expected: String = format.call(number).expect("formatted");
            assert_eq!(format_number(number), expected);
        }
    }
}
