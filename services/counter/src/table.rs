//! The command table: the names of all commands, the errors for other names, and the replies
//! to `COMMAND`.

use crate::resp::Writer;
use crate::store::MAX_KEY_BYTES;
use crate::unsupported;

pub const NOT_A_NUMBER: &str = "ERR value is not an integer or out of range";
pub const NO_SUCH_DATABASE: &str = "ERR DB index is out of range";

/// `(name, arity)` as in Redis: the name counts, and a negative arity is a minimum. The search is
/// linear, so the commonest commands come first.
const TABLE: &[(&str, i64)] = &[
    ("incr", 2),
    ("get", 2),
    ("evalsha", -3),
    ("multi", 1),
    ("exec", 1),
    ("expire", -3),
    ("incrby", 3),
    ("set", -3),
    ("pexpire", -3),
    ("pttl", 2),
    ("eval", -3),
    ("session", -2),
    ("ping", -1),
    ("echo", 2),
    ("hello", -1),
    ("info", -1),
    ("command", -1),
    ("config", -2),
    ("client", -2),
    ("auth", -2),
    ("quit", -1),
    ("reset", 1),
    ("select", 2),
    ("dbsize", 1),
    ("decr", 2),
    ("decrby", 3),
    ("getset", 3),
    ("del", -2),
    ("exists", -2),
    ("mget", -2),
    ("cas", 4),
    ("readmode", -1),
    ("bgsave", -1),
    ("lastsave", 1),
    ("discard", 1),
    ("watch", -2),
    ("unwatch", 1),
    ("raft", -2),
    ("cluster", -2),
    ("readonly", 1),
    ("readwrite", 1),
    ("asking", 1),
    ("expireat", -3),
    ("pexpireat", -3),
    ("persist", 2),
    ("ttl", 2),
    ("expiretime", 2),
    ("pexpiretime", 2),
    ("setnx", 3),
    ("setex", 4),
    ("psetex", 4),
    ("type", 2),
    ("scan", -2),
    ("keys", 2),
    ("unlink", -2),
    ("getdel", 2),
    ("getex", -2),
    ("mset", -3),
    ("msetnx", -3),
    ("rename", 3),
    ("time", 1),
    ("eval_ro", -3),
    ("evalsha_ro", -3),
    ("script", -2),
];

/// Looks up a command, and checks the number and length of its arguments.
pub fn look_up(lower: &str, args: &[&[u8]]) -> Result<&'static str, String> {
    let Some(&(name, arity)) = TABLE.iter().find(|entry| entry.0 == lower) else {
        let refusal = unsupported::command(args[0]);
        return Err(refusal.unwrap_or_else(|| unknown_command(args[0], &args[1..])));
    };
    if !arity_fits(args.len(), arity) {
        return Err(wrong_arity(name));
    }
    check_lengths(name, args).map(|()| name)
}

/// The name and the arity of a command, in any case.
pub fn find(name: &[u8]) -> Option<(&'static str, i64)> {
    let mut entries = TABLE.iter().copied();
    entries.find(|entry| entry.0.as_bytes().eq_ignore_ascii_case(name))
}

/// Checks that each argument can be encoded like a key.
#[inline]
pub fn check_lengths(name: &str, args: &[&[u8]]) -> Result<(), String> {
    let long = |arg: &&&[u8]| arg.len() > MAX_KEY_BYTES && name != "ping" && name != "echo";
    let Some(len) = args[1..].iter().find(long).map(|it| it.len()) else {
        return Ok(());
    };
    let what = if name.starts_with("eval") || name == "script" {
        "script or argument"
    } else {
        "key"
    };
    Err(format!(
        "ERR the {what} of {len} bytes exceeds the limit of {MAX_KEY_BYTES}"
    ))
}

pub fn is_write(name: &str) -> bool {
    flag_and_keys(name).0 == Some("write")
}

pub fn arity_fits(count: usize, arity: i64) -> bool {
    let count = count as i64;
    count == arity || (arity < 0 && count >= -arity)
}

pub fn wrong_arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}

fn unknown_command(name: &[u8], args: &[&[u8]]) -> String {
    let shown = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(128)]).into_owned();
    let mut text = format!(
        "ERR unknown command '{}', with args beginning with: ",
        shown(name)
    );
    for arg in args {
        if text.len() > 256 {
            break;
        }
        text.push_str(&format!("'{}' ", shown(arg)));
    }
    text
}

/// The error for a subcommand that this server lacks.
pub fn unknown_subcommand(sub: &[u8], of: &str) -> String {
    if let Some(refusal) = unsupported::subcommand(sub, of) {
        return refusal;
    }
    let sub = String::from_utf8_lossy(&sub[..sub.len().min(128)]);
    format!("ERR unknown subcommand '{sub}'. Try {of} HELP.")
}

/// Answers `COMMAND …`.
pub fn command(args: &[&[u8]], reply: &mut Writer<'_>) {
    match args.first().map(|sub| sub.to_ascii_lowercase()).as_deref() {
        None => {
            reply.array(TABLE.len());
            TABLE.iter().for_each(|entry| describe(entry, reply));
        }
        Some(b"count") => reply.integer(TABLE.len() as i64),
        Some(b"docs") => reply.map(0),
        Some(b"info") => {
            reply.array(args.len() - 1);
            for name in &args[1..] {
                match find(name) {
                    Some(entry) => describe(&entry, reply),
                    None => reply.null(),
                }
            }
        }
        Some(_) => reply.error(&unknown_subcommand(args[0], "COMMAND")),
    }
}

/// Writes the ten fields that Redis 7 has for a command. The last four are empty: categories, tips,
/// key specifications and subcommands.
fn describe(&(name, arity): &(&str, i64), reply: &mut Writer<'_>) {
    let (flag, positions) = flag_and_keys(name);
    reply.array(10);
    reply.bulk(name.as_bytes());
    reply.integer(arity);
    reply.set(flag.iter().len());
    flag.iter().for_each(|flag| reply.simple(flag));
    for position in positions {
        reply.integer(position);
    }
    for _ in 0..4 {
        reply.set(0);
    }
}

/// The flag of a command, and the first key, the last key and the step among its arguments.
fn flag_and_keys(name: &str) -> (Option<&'static str>, [i64; 3]) {
    let (read, write) = (Some("readonly"), Some("write"));
    match name {
        "get" | "ttl" | "pttl" | "expiretime" | "pexpiretime" | "type" => (read, [1, 1, 1]),
        "exists" | "mget" => (read, [1, -1, 1]),
        "dbsize" | "scan" | "keys" | "eval_ro" | "evalsha_ro" => (read, [0; 3]),
        "set" | "incr" | "incrby" | "decr" | "decrby" | "getset" | "cas" | "setnx" | "setex"
        | "psetex" | "expire" | "pexpire" | "expireat" | "pexpireat" | "persist" | "getdel"
        | "getex" => (write, [1, 1, 1]),
        "del" | "unlink" => (write, [1, -1, 1]),
        "mset" | "msetnx" => (write, [1, -1, 2]),
        "rename" => (write, [1, 2, 1]),
        "watch" => (None, [1, -1, 1]),
        _ => (None, [0; 3]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_unknown_command_shows_its_first_arguments() {
        assert_eq!(
            unknown_command(b"FOO", &[b"a", b"b"]),
            "ERR unknown command 'FOO', with args beginning with: 'a' 'b' "
        );
    }
}
