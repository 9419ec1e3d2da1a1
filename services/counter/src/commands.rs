//! The commands: the action that each one requires, and its reply. Error texts are those of Redis.
//!
//! `SESSION id seq [acked] COMMAND …` applies a command once, however often and to whichever server
//! it is sent, and always returns the first reply (`ringraft::session`).
//!
//! Between `MULTI` and `EXEC`, commands are queued ([`Transaction`]). A command that cannot be
//! queued gets an error immediately, and `EXEC` then applies nothing. As in Redis, an invalid
//! argument fails only its own command.

use ringraft::session::{self, Request};

use crate::access::NOT_TRUSTED;
use crate::answer::{Answer, write_answer};
use crate::client::{Client, Context};
use crate::encoding::{Command, Read, encode_transaction};
use crate::help;
use crate::local;
use crate::members;
use crate::resp::{Writer, number};
use crate::script::call;
use crate::syntax;
use crate::table::look_up;
use crate::transaction::{Local, Locals, Transaction, WATCHED_BYTES, Watches};

/// How the server completes a request.
#[derive(Debug)]
pub enum Action {
    /// Send the reply that was written.
    Replied,
    /// Send the reply that was written, then close the connection.
    Close,
    /// The input is HTTP: close the connection without a reply, and ignore the rest of the input.
    Http,
    /// Propose the encoded command.
    Write,
    /// Read with the encoded query, at the connection's consistency ([`Client::reads`]).
    Read,
    /// Read the values of the keys to watch with the encoded query.
    Watch,
    /// Propose the encoded transaction, or run it as a job if it has scripts. Call
    /// [`Client::end_transaction`] once it is accepted.
    Exec,
    /// Run the encoded call as a job.
    Script,
    /// Show or change the members of the group.
    Members(members::Command),
}

/// Parses a request. Writes an immediate reply to `out`, or a command or query for the cluster to
/// `encoded`.
pub fn dispatch(
    args: &[&[u8]],
    client: &mut Client,
    context: &Context<'_>,
    encoded: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Action {
    let Some((name, rest)) = args.split_first() else {
        return Action::Replied;
    };
    let mut lower = [0; 16];
    let lower = match lower.get_mut(..name.len()) {
        Some(lower) => {
            lower.copy_from_slice(name);
            lower.make_ascii_lowercase();
            std::str::from_utf8(lower).unwrap_or("")
        }
        None => "",
    };
    let mut reply = Writer {
        out,
        resp3: client.resp3,
    };
    // A web page can make a browser send a POST with any body to this port. These words precede the
    // body, and no Redis client sends them as a command.
    if matches!(lower, "post" | "host:") {
        return Action::Http;
    }
    let name = match look_up(lower, args) {
        Ok(name) => name,
        Err(text) if lower == "exec" => {
            client.end_transaction();
            let cause = text.trim_start_matches("ERR ");
            reply.error(&format!(
                "EXECABORT Transaction discarded because of: {cause}"
            ));
            return Action::Replied;
        }
        Err(text) => {
            if let Some(transaction) = &mut client.transaction {
                transaction.fail();
            }
            reply.error(&text);
            return Action::Replied;
        }
    };
    let needs_password = !context.access.admits(&client.login);
    // The client of a user who was removed during a transaction has to leave it before it can log
    // in.
    let discards = name == "discard" && client.transaction.is_some();
    if needs_password && !discards && !matches!(name, "auth" | "hello" | "quit" | "reset") {
        reply.error("NOAUTH Authentication required.");
        return Action::Replied;
    }
    encoded.clear();
    if client.transaction.is_none() && help::lines(name, rest).is_some() {
        local::answer(name, rest, client, context, reply);
        return Action::Replied;
    }
    let done = match name {
        "unwatch" if client.transaction.is_some() => {
            queue(name, rest, client, context, encoded, &mut reply)
        }
        "multi" | "exec" | "discard" | "watch" | "unwatch" | "session" => {
            handle_transaction(name, rest, client, context, encoded, &mut reply)
        }
        "quit" => {
            reply.simple("OK");
            Ok(Action::Close)
        }
        "reset" => {
            local::answer(name, rest, client, context, reply);
            Ok(Action::Replied)
        }
        "raft" if client.transaction.is_none() => match members::Command::parse(rest) {
            Ok(command) if command.is_change() && !context.access.trusts(client.is_local) => {
                Err(NOT_TRUSTED.into())
            }
            parsed => parsed.map(Action::Members),
        },
        _ if client.transaction.is_some() => {
            queue(name, rest, client, context, encoded, &mut reply)
        }
        _ => {
            Request::Plain.encode(encoded);
            match syntax::parse(name, rest) {
                Ok(Some(Command::Read(read))) => {
                    read.encode(encoded);
                    Ok(Action::Read)
                }
                Ok(Some(command)) => {
                    command.encode(encoded);
                    Ok(Action::Write)
                }
                Err(text) => Err(text),
                Ok(None) if call::is_call(name) => {
                    call::encode(name, rest, encoded).map(|()| Action::Script)
                }
                Ok(None) => {
                    local::answer(name, rest, client, context, reply);
                    Ok(Action::Replied)
                }
            }
        }
    };
    done.unwrap_or_else(|text| {
        Writer {
            out,
            resp3: client.resp3,
        }
        .error(&text);
        Action::Replied
    })
}

/// Handles `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH` and `SESSION`, which inside a transaction
/// may only precede `EXEC`.
fn handle_transaction(
    name: &str,
    args: &[&[u8]],
    client: &mut Client,
    context: &Context<'_>,
    encoded: &mut Vec<u8>,
    reply: &mut Writer<'_>,
) -> Result<Action, String> {
    match (name, &mut client.transaction) {
        ("multi", Some(_)) => return Err("ERR MULTI calls can not be nested".into()),
        ("multi", none) => *none = Some(Transaction::default()),
        ("exec", _) => return encode_exec(Request::Plain, client, context, encoded, reply),
        ("discard", None) => return Err("ERR DISCARD without MULTI".into()),
        ("discard", Some(_)) => client.end_transaction(),
        ("session", None) => return session_request(args, encoded).map(|()| Action::Write),
        ("session", Some(transaction)) => {
            return match session_prefix(args) {
                Ok((request @ Request::Numbered { .. }, [exec]))
                    if exec.eq_ignore_ascii_case(b"exec") =>
                {
                    if transaction.has_scripts {
                        client.end_transaction();
                        return Err(
                            "EXECABORT Transaction discarded: a script is not allowed in a session"
                                .into(),
                        );
                    }
                    encode_exec(request, client, context, encoded, reply)
                }
                _ => {
                    transaction.fail();
                    Err("ERR inside MULTI, SESSION may only precede EXEC: SESSION id seq [acked] EXEC".into())
                }
            };
        }
        (_, Some(_)) => return Err("ERR WATCH inside MULTI is not allowed".into()),
        ("watch", None) => {
            if !client
                .watches
                .has_capacity(args, context.limits.max_entry_bytes / 2)
            {
                return Err(format!(
                    "ERR the watched keys exceed {} bytes, counting {WATCHED_BYTES} extra bytes for each",
                    context.limits.max_entry_bytes / 2
                ));
            }
            Request::Plain.encode(encoded);
            Read::Watch { keys: args }.encode(encoded);
            return Ok(Action::Watch);
        }
        (_, None) => client.watches = Watches::default(),
    }
    reply.simple("OK");
    Ok(Action::Replied)
}

/// `EXEC`: encodes the queued commands as one log entry.
fn encode_exec(
    request: Request,
    client: &mut Client,
    context: &Context<'_>,
    encoded: &mut Vec<u8>,
    reply: &mut Writer<'_>,
) -> Result<Action, String> {
    let Some(transaction) = &client.transaction else {
        return Err("ERR EXEC without MULTI".into());
    };
    if transaction.failed || client.watches.failed {
        client.end_transaction();
        return Err("EXECABORT Transaction discarded because of previous errors.".into());
    }
    if client.watches.changed {
        client.end_transaction();
        reply.null_array();
        return Ok(Action::Replied);
    }
    if transaction.is_empty() && client.watches.is_empty() && request == Request::Plain {
        client.end_transaction();
        reply.array(0);
        return Ok(Action::Replied);
    }
    request.encode(encoded);
    encode_transaction(client.watches.iter(), transaction.commands(), encoded);
    if encoded.len() > context.limits.max_entry_bytes {
        let len = encoded.len();
        client.end_transaction();
        return Err(format!(
            "EXECABORT Transaction discarded: its size of {len} bytes exceeds the limit of {}; send fewer commands at a time",
            context.limits.max_entry_bytes
        ));
    }
    Ok(Action::Exec)
}

/// Queues a command between `MULTI` and `EXEC`.
fn queue(
    name: &'static str,
    args: &[&[u8]],
    client: &mut Client,
    context: &Context<'_>,
    encoded: &mut Vec<u8>,
    reply: &mut Writer<'_>,
) -> Result<Action, String> {
    let Some(transaction) = &mut client.transaction else {
        unreachable!("the caller checked that a transaction is open");
    };
    let is_help = help::lines(name, args).is_some();
    let local = match syntax::parse(name, args) {
        Ok(Some(command)) => {
            command.encode(encoded);
            None
        }
        // Redis would apply all commands, so applying only the others would be a silent difference.
        Err(text) if syntax::is_refusal(&text) => {
            transaction.fail();
            return Err(text);
        }
        Err(text) => Some(Local::Error(text)),
        Ok(None) if name == "raft" && !is_help => {
            transaction.fail();
            return Err("ERR RAFT is not allowed in a transaction".into());
        }
        Ok(None) if call::is_call(name) && !is_help => {
            call::encode(name, args, encoded).err().map(Local::Error)
        }
        Ok(None) => Some(Local::Command {
            name,
            args: args.iter().map(|arg| Box::from(*arg)).collect(),
        }),
    };
    let has_capacity = match local {
        Some(local) => transaction.push_local(local, context.limits.max_entry_bytes),
        None => transaction.push(encoded, context.limits.max_entry_bytes),
    };
    if !has_capacity {
        return Err(format!(
            "ERR the transaction exceeds the limit of {} bytes; send fewer commands at a time",
            context.limits.max_entry_bytes
        ));
    }
    reply.simple("QUEUED");
    Ok(Action::Replied)
}

/// Writes the reply to `EXEC`. If the transaction was applied, its local commands are executed in
/// their places.
pub fn finish_exec(
    answer: Answer<'_>,
    locals: Locals,
    client: &mut Client,
    context: &Context<'_>,
    out: &mut Vec<u8>,
) {
    let resp3 = client.resp3;
    let Answer::Replies(replies) = answer else {
        return write_answer(answer, out, resp3);
    };
    Writer { out, resp3 }.array(replies.clone().count() + locals.len());
    let mut replies = replies.map(Answer::decode).enumerate().peekable();
    for (position, local) in locals {
        let resp3 = client.resp3;
        while let Some((_, answer)) = replies.next_if(|(at, _)| *at < position) {
            write_answer(answer, out, resp3);
        }
        let mut reply = Writer { out, resp3 };
        match local {
            Local::Error(text) => reply.error(&text),
            Local::Command { name, args } => {
                let args = Vec::from_iter(args.iter().map(|arg| &**arg));
                local::answer(name, &args, client, context, reply);
            }
        }
    }
    replies.for_each(|(_, answer)| write_answer(answer, out, client.resp3));
}

const SESSION_USAGE: &str = "ERR usage: SESSION OPEN, SESSION CLOSE id, SESSION KEEP id acked, or SESSION id seq [acked] COMMAND";

/// Parses `SESSION …` up to the command, which only a numbered request has.
fn session_prefix<'a, 'b>(args: &'b [&'a [u8]]) -> Result<(Request, &'b [&'a [u8]]), String> {
    let unsigned = |arg: &[u8]| number(arg).and_then(|number| u64::try_from(number).ok());
    let usage = || SESSION_USAGE.to_owned();
    let lower = args[0].to_ascii_lowercase();
    let (request, rest) = match (lower.as_slice(), &args[1..]) {
        (b"open", []) => (Request::Open, &[][..]),
        (b"close", [id]) => {
            let session = unsigned(id).ok_or_else(usage)?;
            (Request::Close { session }, &[][..])
        }
        (b"keep", [id, acked]) => {
            let session = unsigned(id).ok_or_else(usage)?;
            let acked_below = unsigned(acked).ok_or_else(usage)?;
            (
                Request::Keep {
                    session,
                    acked_below,
                },
                &[][..],
            )
        }
        (id, [sequence, rest @ ..]) => {
            let session = unsigned(id).ok_or_else(usage)?;
            let sequence = unsigned(sequence).ok_or_else(usage)?;
            let (acked_below, rest) = match rest.split_first() {
                Some((first, rest)) if first.first().is_some_and(u8::is_ascii_digit) => {
                    (Some(unsigned(first).ok_or_else(usage)?), rest)
                }
                _ => (None, rest),
            };
            if acked_below.is_some_and(|acked| acked > sequence) {
                return Err("ERR `acked` is above the sequence number".to_owned());
            }
            let numbered = Request::Numbered {
                session,
                sequence,
                acked_below,
            };
            (numbered, rest)
        }
        _ => return Err(usage()),
    };
    Ok((request, rest))
}

/// Encodes `SESSION …` for the cluster.
fn session_request(args: &[&[u8]], encoded: &mut Vec<u8>) -> Result<(), String> {
    let (request, command) = session_prefix(args)?;
    request.encode(encoded);
    if !matches!(request, Request::Numbered { .. }) {
        return Ok(());
    }
    let (name, rest) = command.split_first().ok_or(SESSION_USAGE)?;
    let lower = String::from_utf8_lossy(name).to_ascii_lowercase();
    let known = look_up(&lower, command)?;
    match syntax::parse(known, rest)? {
        Some(encodable) => {
            encodable.encode(encoded);
            Ok(())
        }
        None if known == "exec" => Err("ERR EXEC without MULTI".to_owned()),
        None => Err(format!("ERR {known} is not allowed in a session")),
    }
}

/// Writes the cluster's reply.
pub fn write_reply(bytes: &[u8], out: &mut Vec<u8>, resp3: bool) {
    let refusal = match session::Answer::decode(bytes) {
        session::Answer::Applied(answer) => {
            return write_answer(Answer::decode(answer), out, resp3);
        }
        session::Answer::Opened { session, .. } => {
            return Writer { out, resp3 }.integer(session as i64);
        }
        session::Answer::Done => return Writer { out, resp3 }.simple("OK"),
        session::Answer::TooOld => {
            "TOOOLD not applied: the sequence number is below `acked` or the last window, and its reply is no longer kept"
        }
        session::Answer::NotKept => {
            "NOTKEPT the command was applied once, but its long reply has been evicted"
        }
        session::Answer::TooFar => {
            "TOOFAR not applied: the sequence number is too far above `acked`"
        }
        session::Answer::Expired => {
            "EXPIRED this attempt was not applied, an earlier one may have been: the session was closed or evicted"
        }
        _ => "ERR the command in the log is malformed",
    };
    Writer { out, resp3 }.error(refusal);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn session_is_a_prefix_of_a_command() {
        let encode = |text: &str| {
            let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            let mut encoded = Vec::new();
            session_request(&args, &mut encoded).map(|_| encoded)
        };
        let numbered = encode("7 12 incr a").expect("a valid command");
        let (request, command) = Request::decode(&numbered).expect("a valid encoding");
        let expected = Request::Numbered {
            session: 7,
            sequence: 12,
            acked_below: None,
        };
        assert_eq!(request, expected);
        let mut add = Vec::new();
        Command::Add {
            key: b"a",
            delta: 1,
        }
        .encode(&mut add);
        assert_eq!(command, add);
        let bytes = encode("7 12 10 MGET a b").expect("a valid command");
        let read = Request::decode(&bytes).map(|(request, _)| request);
        assert_matches!(
            read,
            Some(Request::Numbered {
                acked_below: Some(10),
                ..
            })
        );
        for (text, expected) in [
            ("open 5", "usage: SESSION"),
            ("close", "usage: SESSION"),
            ("keep 7 x", "usage: SESSION"),
            ("7 12", "usage: SESSION"),
            ("-7 12 incr a", "usage: SESSION"),
            ("7 12 13 incr a", "`acked` is above"),
            ("7 12 10x incr a", "usage: SESSION"),
            ("7 12 ping", "PING is not allowed"),
            ("7 12 session open", "SESSION is not allowed"),
            ("7 12 incr", "wrong number of arguments for 'incr'"),
            ("7 12 set a b", "not an integer"),
            ("7 12 foo", "unknown command 'foo'"),
        ] {
            let error = encode(text).expect_err("an error");
            assert!(
                error.to_lowercase().contains(&expected.to_lowercase()),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn replies_use_the_protocol_version_of_the_connection() {
        let written = |answer, resp3| {
            let mut out = Vec::new();
            write_answer(answer, &mut out, resp3);
            String::from_utf8(out).expect("text")
        };
        assert_eq!(written(Answer::Value(None), false), "$-1\r\n");
        assert_eq!(written(Answer::Value(None), true), "_\r\n");
        assert_eq!(written(Answer::Value(Some(-5)), true), "$2\r\n-5\r\n");
        assert_eq!(written(Answer::Integer(7), false), ":7\r\n");
        assert_eq!(
            written(Answer::Overflow, false),
            "-ERR increment or decrement would overflow\r\n"
        );
    }
}
