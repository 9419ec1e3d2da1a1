//! The arguments of the commands for counters. The rules and error texts are those of Redis 7.

use crate::encoding::{Command, Deadline, ExpireIf, Lifetime, Read, SetOptions, SetReply};
use crate::keyspace::wall_clock_ms;
use crate::pattern::MAX_PATTERN_BYTES;
use crate::resp::number;
use crate::table::{NOT_A_NUMBER, wrong_arity};

const SYNTAX_ERROR: &str = "ERR syntax error";
const OTHER_VALUES: &str = "this server does not support other values";
const LONG_PATTERN: &str = "ERR the pattern of";
/// The keys that a step of `SCAN` examines without `COUNT`.
const DEFAULT_SCAN_COUNT: u64 = 10;

/// How a command states a deadline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

const UNITS: [(&str, Unit); 4] = [
    ("ex", Unit::Seconds),
    ("px", Unit::Millis),
    ("exat", Unit::UnixSeconds),
    ("pxat", Unit::UnixMillis),
];

/// Parses a command for counters; `None` for any other command. `args` follow the name, and fit its
/// arity. The error is the reply.
#[inline]
pub fn parse<'a>(name: &str, args: &'a [&'a [u8]]) -> Result<Option<Command<'a>>, String> {
    let key = args.first().copied().unwrap_or_default();
    let ttl = |in_seconds, is_absolute| {
        Command::Read(Read::Ttl {
            key,
            in_seconds,
            is_absolute,
        })
    };
    Ok(Some(match name {
        "incr" => Command::Add { key, delta: 1 },
        "decr" => Command::Add { key, delta: -1 },
        "incrby" => Command::Add {
            key,
            delta: integer(args[1])?,
        },
        "decrby" => {
            let delta = integer(args[1])?
                .checked_neg()
                .ok_or("ERR decrement would overflow")?;
            Command::Add { key, delta }
        }
        "set" => set(key, args[1], set_options(&args[2..])?)?,
        "setnx" => {
            let options = SetOptions {
                if_exists: Some(false),
                lifetime: Lifetime::Unlimited,
                reply: SetReply::Count,
            };
            set(key, args[1], options)?
        }
        "setex" | "psetex" => {
            let unit = if name == "setex" {
                Unit::Seconds
            } else {
                Unit::Millis
            };
            let lifetime = Lifetime::Until(positive_deadline(name, args[1], unit)?);
            set(
                key,
                args[2],
                SetOptions {
                    lifetime,
                    ..SetOptions::default()
                },
            )?
        }
        "getset" => Command::GetSet {
            key,
            value: value(args[1])?,
        },
        "del" | "unlink" => Command::Delete { keys: args },
        "getdel" => Command::GetDelete { key },
        "getex" => get_expire(key, &args[1..])?,
        "mset" | "msetnx" => {
            let (pairs, []) = args.as_chunks::<2>() else {
                return Err(wrong_arity(name));
            };
            (pairs.iter()).try_for_each(|[_, arg]| value(arg).map(drop))?;
            Command::SetMany {
                pairs: args,
                only_new: name == "msetnx",
            }
        }
        "rename" => Command::Rename {
            from: key,
            to: args[1],
        },
        "cas" => Command::CompareAndSet {
            key,
            expected: if is(args[1], "nil") {
                None
            } else {
                Some(integer(args[1])?)
            },
            new: integer(args[2])?,
        },
        "expire" => expire(name, args, Unit::Seconds)?,
        "pexpire" => expire(name, args, Unit::Millis)?,
        "expireat" => expire(name, args, Unit::UnixSeconds)?,
        "pexpireat" => expire(name, args, Unit::UnixMillis)?,
        "persist" => Command::Persist { key },
        "get" => Command::Read(Read::Get { key }),
        "mget" => Command::Read(Read::GetMany { keys: args }),
        "exists" => Command::Read(Read::Exists { keys: args }),
        "dbsize" => Command::Read(Read::Size),
        "ttl" => ttl(true, false),
        "pttl" => ttl(false, false),
        "expiretime" => ttl(true, true),
        "pexpiretime" => ttl(false, true),
        "type" => Command::Read(Read::Type { key }),
        "scan" => Command::Read(scan(args)?),
        "keys" => Command::Read(Read::Keys {
            pattern: pattern(args[0])?,
        }),
        _ => return Ok(None),
    }))
}

/// Whether an error of [`parse`] refuses a command that Redis would execute.
pub fn is_refusal(error: &str) -> bool {
    error.ends_with(OTHER_VALUES) || error.starts_with(LONG_PATTERN)
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

fn integer(arg: &[u8]) -> Result<i64, &'static str> {
    number(arg).ok_or(NOT_A_NUMBER)
}

/// Redis would store any text.
fn value(arg: &[u8]) -> Result<i64, String> {
    number(arg).ok_or_else(|| format!("{NOT_A_NUMBER}: {OTHER_VALUES}"))
}

/// Without options, the command is that of version 0.
fn set<'a>(key: &'a [u8], arg: &[u8], options: SetOptions) -> Result<Command<'a>, String> {
    let value = value(arg)?;
    Ok(if options == SetOptions::default() {
        Command::Set { key, value }
    } else {
        Command::SetWith {
            key,
            value,
            options,
        }
    })
}

/// An option may be repeated, and its last amount counts.
fn set_options(mut args: &[&[u8]]) -> Result<SetOptions, String> {
    let (mut options, mut expiry) = (SetOptions::default(), None);
    while let Some(option) = args.split_off_first() {
        if is(option, "nx") && options.if_exists != Some(true) {
            options.if_exists = Some(false);
        } else if is(option, "xx") && options.if_exists != Some(false) {
            options.if_exists = Some(true);
        } else if is(option, "get") {
            options.reply = SetReply::OldValue;
        } else if is(option, "keepttl") && expiry.is_none() {
            options.lifetime = Lifetime::Kept;
        } else if let Some(&(_, unit)) = UNITS.iter().find(|(word, _)| is(option, word))
            && options.lifetime != Lifetime::Kept
            && expiry.is_none_or(|(_, earlier)| earlier == unit)
            && let Some(amount) = args.split_off_first()
        {
            expiry = Some((*amount, unit));
        } else {
            return Err(SYNTAX_ERROR.into());
        }
    }
    if let Some((amount, unit)) = expiry {
        options.lifetime = Lifetime::Until(positive_deadline("set", amount, unit)?);
    }
    Ok(options)
}

/// As for `SET`, an option may be repeated.
fn get_expire<'a>(key: &'a [u8], mut args: &[&[u8]]) -> Result<Command<'a>, String> {
    let (mut persists, mut expiry) = (false, None);
    while let Some(option) = args.split_off_first() {
        if is(option, "persist") && expiry.is_none() {
            persists = true;
        } else if let Some(&(_, unit)) = UNITS.iter().find(|(word, _)| is(option, word))
            && !persists
            && expiry.is_none_or(|(_, earlier)| earlier == unit)
            && let Some(amount) = args.split_off_first()
        {
            expiry = Some((*amount, unit));
        } else {
            return Err(SYNTAX_ERROR.into());
        }
    }
    let deadline = match expiry {
        Some((amount, unit)) => Some(positive_deadline("getex", amount, unit)?),
        None if persists => None,
        None => return Ok(Command::Read(Read::Get { key })),
    };
    Ok(Command::GetExpire { key, deadline })
}

fn positive_deadline(name: &str, amount: &[u8], unit: Unit) -> Result<Deadline, String> {
    let amount = integer(amount)?;
    let deadline = deadline(amount, unit).filter(|_| amount > 0);
    deadline.ok_or_else(|| invalid_time(name))
}

fn expire<'a>(name: &str, args: &[&'a [u8]], unit: Unit) -> Result<Command<'a>, String> {
    const OPTIONS: [&str; 4] = ["nx", "xx", "gt", "lt"];
    let mut given = [false; OPTIONS.len()];
    for option in &args[2..] {
        let Some(at) = OPTIONS.iter().position(|word| is(option, word)) else {
            return Err(format!(
                "ERR Unsupported option {}",
                String::from_utf8_lossy(option)
            ));
        };
        given[at] = true;
    }
    let [nx, xx, gt, lt] = given;
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    Ok(Command::Expire {
        key: args[0],
        deadline: deadline(integer(args[1])?, unit).ok_or_else(|| invalid_time(name))?,
        only_if: ExpireIf {
            has_lifetime: (nx || xx).then_some(xx),
            is_later: (gt || lt).then_some(gt),
        },
    })
}

/// `None` if the deadline's milliseconds would not fit 64 bits.
fn deadline(amount: i64, unit: Unit) -> Option<Deadline> {
    let after = |ms: i64| ms.checked_add(wall_clock_ms()).map(|_| Deadline::After(ms));
    match unit {
        Unit::Seconds => after(amount.checked_mul(1000)?),
        Unit::Millis => after(amount),
        Unit::UnixSeconds => amount.checked_mul(1000).map(Deadline::At),
        Unit::UnixMillis => Some(Deadline::At(amount)),
    }
}

fn invalid_time(name: &str) -> String {
    format!("ERR invalid expire time in '{name}' command")
}

fn scan<'a>(args: &[&'a [u8]]) -> Result<Read<'a>, String> {
    let cursor = cursor(args[0]).ok_or("ERR invalid cursor")?;
    let (mut count, mut wanted, mut is_for_strings) = (DEFAULT_SCAN_COUNT, &b"*"[..], true);
    for option in args[1..].chunks(2) {
        match *option {
            [name, arg] if is(name, "count") => {
                let positive = u64::try_from(integer(arg)?).ok().filter(|count| *count > 0);
                count = positive.ok_or(SYNTAX_ERROR)?;
            }
            [name, arg] if is(name, "match") => wanted = pattern(arg)?,
            [name, arg] if is(name, "type") => is_for_strings = is(arg, "string"),
            _ => return Err(SYNTAX_ERROR.into()),
        }
    }
    // Counters are strings, and an empty class matches no key.
    let pattern = if is_for_strings { wanted } else { b"[]" };
    Ok(Read::Scan {
        cursor,
        count,
        pattern,
    })
}

/// Redis also takes an empty cursor, and the negative form that a client with signed numbers sends.
fn cursor(arg: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(arg).ok()?;
    let signed = || text.parse::<i64>().ok().map(|cursor| cursor as u64);
    if text.is_empty() {
        Some(0)
    } else {
        text.parse().ok().or_else(signed)
    }
}

fn pattern(arg: &[u8]) -> Result<&[u8], String> {
    if arg.len() > MAX_PATTERN_BYTES {
        let len = arg.len();
        return Err(format!(
            "{LONG_PATTERN} {len} bytes exceeds the limit of {MAX_PATTERN_BYTES}"
        ));
    }
    Ok(arg)
}
