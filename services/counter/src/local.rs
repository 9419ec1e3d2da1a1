//! The commands that a server answers by itself: those for the connection, and for tools.

use std::time::Duration;

use ringraft::{Consistency, Node};

use crate::client::{Client, Context};
use crate::help;
use crate::info;
use crate::resp::{Writer, number};
use crate::table::{NO_SUCH_DATABASE, NOT_A_NUMBER, command, unknown_subcommand, wrong_arity};

const BAD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";

/// Writes the reply to a command that does not involve the cluster.
pub fn answer(
    name: &str,
    args: &[&[u8]],
    client: &mut Client,
    context: &Context<'_>,
    mut reply: Writer<'_>,
) {
    if let Some(lines) = help::lines(name, args) {
        reply.array(lines.len());
        return lines.iter().for_each(|line| reply.simple(line));
    }
    // Load balancers and probes ask with it.
    if name == "ping"
        && let Some(error) = not_member(context.node)
    {
        return reply.error(&error);
    }
    match name {
        "ping" => match args {
            [] => reply.simple("PONG"),
            [text] => reply.bulk(text),
            _ => reply.error(&wrong_arity(name)),
        },
        "echo" => reply.bulk(args[0]),
        "time" => {
            let us = context.clock.unix_us();
            reply.array(2);
            reply.value(Some(us / 1_000_000));
            reply.value(Some(us % 1_000_000));
        }
        // Only in a transaction, whose end has released the keys.
        "unwatch" => reply.simple("OK"),
        "reset" => {
            client.reset();
            reply.resp3 = false;
            reply.simple("RESET");
        }
        "select" => match number(args[0]) {
            Some(0) => reply.simple("OK"),
            Some(_) => reply.error(NO_SUCH_DATABASE),
            None => reply.error(NOT_A_NUMBER),
        },
        "auth" => match context.access.check(args) {
            Ok(login) => {
                client.login = login;
                reply.simple("OK");
            }
            Err(text) => reply.error(text),
        },
        "hello" => hello(args, client, context, reply),
        "info" => {
            let sections: Vec<_> = args.iter().map(|name| name.to_ascii_lowercase()).collect();
            reply.verbatim(&info::render(&sections, context));
        }
        "command" => command(args, &mut reply),
        // Clients for a Redis Cluster recognize this text.
        "cluster" | "readonly" | "readwrite" | "asking" => {
            reply.error("ERR This instance has cluster support disabled");
        }
        "config" => match args[0].to_ascii_lowercase().as_slice() {
            b"get" if args.len() >= 2 => config_get(&args[1..], &mut reply),
            b"get" => reply.error("ERR wrong number of arguments for 'config|get' command"),
            b"resetstat" => reply.simple("OK"),
            _ => reply.error(&unknown_subcommand(args[0], "CONFIG")),
        },
        "client" => client_command(args, client, &mut reply),
        "readmode" => read_mode(args, client, &mut reply),
        "bgsave" => match args {
            [] => background_save(context, &mut reply),
            // In Redis this would schedule the snapshot after a rewrite of the append-only file;
            // there is no such rewrite here.
            [when] if when.eq_ignore_ascii_case(b"schedule") => {
                background_save(context, &mut reply);
            }
            _ => reply.error("ERR syntax error"),
        },
        "lastsave" => reply.integer(context.saves.last(&context.node.status()) as i64),
        other => unreachable!("{other} is in the command table but not implemented"),
    }
}

/// The error of a server whose node waits to join, was removed or is excluded. Its state says
/// nothing about the cluster's.
pub fn not_member(node: &Node) -> Option<String> {
    if node.is_member() {
        return None;
    }
    let why = node.status().why_not_member()?;
    Some(format!("TRYAGAIN {why}"))
}

fn background_save(context: &Context<'_>, reply: &mut Writer<'_>) {
    match context.saves.begin(context.node) {
        Ok(text) => reply.simple(text),
        Err(text) => reply.error(&text),
    }
}

/// The settings that tools query at startup.
fn config_get(patterns: &[&[u8]], reply: &mut Writer<'_>) {
    const VALUES: [(&str, &str); 4] = [
        ("save", ""),
        ("appendonly", "yes"),
        ("appendfsync", "always"),
        ("databases", "1"),
    ];
    let wanted = |name: &str| {
        patterns
            .iter()
            .any(|pattern| *pattern == b"*" || pattern.eq_ignore_ascii_case(name.as_bytes()))
    };
    reply.map(VALUES.iter().filter(|(name, _)| wanted(name)).count());
    for (name, value) in VALUES.iter().filter(|(name, _)| wanted(name)) {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn client_command(args: &[&[u8]], client: &mut Client, reply: &mut Writer<'_>) {
    match (args[0].to_ascii_lowercase().as_slice(), &args[1..]) {
        (b"id", []) => reply.integer(client.id as i64),
        (b"getname", []) if client.name.is_empty() => reply.null(),
        (b"getname", []) => reply.bulk(&client.name),
        (b"setname", [name]) if name.iter().all(u8::is_ascii_graphic) => {
            client.name = name.to_vec();
            reply.simple("OK");
        }
        (b"setname", [_]) => {
            reply.error(BAD_NAME);
        }
        (b"setinfo", [option, value]) => match option.to_ascii_lowercase().as_slice() {
            option @ (b"lib-name" | b"lib-ver") if !value.iter().all(u8::is_ascii_graphic) => {
                let option = String::from_utf8_lossy(option);
                reply.error(&format!(
                    "ERR {option} cannot contain spaces, newlines or special characters."
                ));
            }
            b"lib-name" | b"lib-ver" => reply.simple("OK"),
            _ => {
                let option = String::from_utf8_lossy(option);
                reply.error(&format!("ERR Unrecognized option '{option}'"));
            }
        },
        (b"no-evict" | b"no-touch", [switch]) => {
            if switch.eq_ignore_ascii_case(b"on") || switch.eq_ignore_ascii_case(b"off") {
                reply.simple("OK");
            } else {
                reply.error("ERR syntax error");
            }
        }
        (b"info", []) => {
            let line = format!(
                "id={} name={} db=0 resp={}\n",
                client.id,
                String::from_utf8_lossy(&client.name),
                if client.resp3 { 3 } else { 2 }
            );
            reply.verbatim(&line);
        }
        (b"id" | b"getname" | b"setname" | b"setinfo" | b"info" | b"no-evict" | b"no-touch", _) => {
            let sub = String::from_utf8_lossy(args[0]).to_lowercase();
            reply.error(&wrong_arity(&format!("client|{sub}")));
        }
        _ => reply.error(&unknown_subcommand(args[0], "CLIENT")),
    }
}

/// `READMODE [index | lease | stale [milliseconds] | log]`: sets the consistency of this
/// connection's reads.
fn read_mode(args: &[&[u8]], client: &mut Client, reply: &mut Writer<'_>) {
    let wanted = match args {
        [] => return reply.bulk(mode_name(client.reads).as_bytes()),
        [mode] => match mode.to_ascii_lowercase().as_slice() {
            b"index" => Some(Consistency::Linearizable),
            b"lease" => Some(Consistency::Lease),
            b"stale" => Some(Consistency::Stale),
            b"log" => Some(Consistency::Log),
            _ => None,
        },
        [mode, age] if mode.eq_ignore_ascii_case(b"stale") => {
            let Some(age) = number(age).and_then(|age| u64::try_from(age).ok()) else {
                return reply.error(NOT_A_NUMBER);
            };
            Some(Consistency::BoundedStaleness {
                max_age: Duration::from_millis(age),
                max_lag: 0,
            })
        }
        _ => None,
    };
    match wanted {
        Some(reads) => {
            client.reads = reads;
            reply.simple("OK");
        }
        None => reply.error("ERR usage: READMODE index, lease, stale, stale <milliseconds> or log"),
    }
}

fn mode_name(reads: Consistency) -> String {
    match reads {
        Consistency::Linearizable => "index".into(),
        Consistency::Lease => "lease".into(),
        Consistency::BoundedStaleness { max_age, .. } => format!("stale {}", max_age.as_millis()),
        Consistency::Stale => "stale".into(),
        Consistency::Log => "log".into(),
        other => format!("{other:?}"),
    }
}

fn hello(args: &[&[u8]], client: &mut Client, context: &Context<'_>, mut reply: Writer<'_>) {
    let mut resp3 = client.resp3;
    let mut rest = args;
    if let [version, more @ ..] = args {
        match number(version) {
            Some(2) => resp3 = false,
            Some(3) => resp3 = true,
            Some(_) => return reply.error("NOPROTO unsupported protocol version"),
            None => return reply.error("ERR Protocol version is not an integer or out of range"),
        }
        rest = more;
    }
    let (mut name, mut credentials) = (None, None);
    while let [option, more @ ..] = rest {
        rest = match (option.to_ascii_lowercase().as_slice(), more) {
            (b"auth", [user, password, more @ ..]) => {
                credentials = Some([*user, *password]);
                more
            }
            (b"setname", [wanted, more @ ..]) => {
                if !wanted.iter().all(u8::is_ascii_graphic) {
                    return reply.error(BAD_NAME);
                }
                name = Some(wanted.to_vec());
                more
            }
            _ => {
                let option = String::from_utf8_lossy(option).into_owned();
                return reply.error(&format!("ERR Syntax error in HELLO option '{option}'"));
            }
        };
    }
    match credentials.map(|credentials| context.access.check(&credentials)) {
        Some(Ok(login)) => client.login = login,
        Some(Err(text)) => return reply.error(text),
        None => {}
    }
    if !context.access.admits(&client.login) {
        return reply.error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        );
    }
    client.resp3 = resp3;
    reply.resp3 = resp3;
    client.name = name.unwrap_or_else(|| std::mem::take(&mut client.name));
    reply.map(7);
    for (key, value) in [("server", "redis"), ("version", info::REDIS_VERSION)] {
        reply.bulk(key.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(client.id as i64);
    reply.bulk(b"mode");
    reply.bulk(b"standalone");
    reply.bulk(b"role");
    reply.bulk(info::redis_role(&context.node.status()).as_bytes());
    reply.bulk(b"modules");
    reply.array(0);
}
