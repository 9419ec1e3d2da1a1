//! The table `redis` of a script, and `math.random` as Redis has it.

use std::rc::Rc;

use mlua::{Function, IntoLuaMulti, Lua, Table, Value, Variadic};

use crate::answer::Answer;
use crate::encoding::Command;
use crate::info::REDIS_VERSION;
use crate::resp::number;
use crate::script::call::{hex, is_call, sha_of};
use crate::script::convert::{self, Scalar, c_string, field, list, push_argument, string};
use crate::script::overlay::MAX_READ_WRITE_SET_BYTES;
use crate::script::run::{Arguments, Limit, Run, raise, raise_reply};
use crate::table::{self, NOT_A_NUMBER, wrong_arity};
use crate::{syntax, unsupported};

/// `mlua` has references for 8,000 values, and may panic without a free one. Lua itself passes no
/// more than 8,000 arguments.
const MAX_ARGUMENTS: usize = 7_000;
const BAD_ARGUMENTS: &str = "ERR wrong number or type of arguments";
const CONSTANTS: [(&str, i32); 10] = [
    ("REDIS_VERSION_NUM", 0x07_00_0f),
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// The result of a command, before it becomes a value of Lua.
pub enum Outcome {
    /// The answer is in [`Run::buffers`].
    Answered,
    Status(&'static str),
    Text(Vec<u8>),
    /// The reply to `TIME`.
    Time {
        unix_us: i64,
    },
    Error(String),
}

/// Makes a function for scripts.
pub fn function<R: IntoLuaMulti>(
    lua: &Lua,
    run: &Rc<Run>,
    body: impl Fn(&Run, &Lua, &[Value]) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    let run = run.clone();
    lua.create_function(move |lua, values: Variadic<Value>| {
        if values.len() > MAX_ARGUMENTS {
            drop(values);
            return Err(too_many_arguments());
        }
        body(&run, lua, &values)
    })
}

fn too_many_arguments() -> mlua::Error {
    raise_reply(format!(
        "ERR a call from a script takes at most {MAX_ARGUMENTS} arguments"
    ))
}

/// The table `redis`, without `call` and `pcall`.
pub fn table(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    type Body = fn(&Run, &Lua, &[Value]) -> mlua::Result<Value>;
    let functions: [(&str, Body); 8] = [
        ("error_reply", |_, lua, args| match args {
            [Value::String(text)] => field(lua, "err", error_reply(&text.as_bytes())),
            _ => field(lua, "err", BAD_ARGUMENTS),
        }),
        ("status_reply", |_, lua, args| match args {
            [Value::String(text)] => field(lua, "ok", text.as_bytes()),
            _ => field(lua, "err", BAD_ARGUMENTS),
        }),
        ("sha1hex", |_, lua, args| {
            let [value] = args else {
                return Err(raise_reply("ERR wrong number of arguments"));
            };
            let text = lua.coerce_string(value.clone())?.map(|it| it.as_bytes());
            string(lua, hex(&sha_of(text.as_deref().unwrap_or_default())))
        }),
        ("setresp", set_resp),
        ("log", log),
        ("replicate_commands", |_, _, _| Ok(Value::Boolean(true))),
        ("set_repl", |_, _, args| match args {
            [Value::Integer(3)] => Ok(Value::Nil),
            _ => Err(raise_reply(
                "ERR this server replicates each write of a script: only redis.REPL_ALL is allowed",
            )),
        }),
        // A client that is logged in may use each command.
        ("acl_check_cmd", |_, lua, args| {
            let name = lua.coerce_string(args.first().cloned().unwrap_or_default())?;
            match name.and_then(|name| table::find(&name.as_bytes())) {
                Some(_) => Ok(Value::Boolean(true)),
                None => Err(raise_reply(
                    "ERR Invalid command passed to redis.acl_check_cmd()",
                )),
            }
        }),
    ];
    let table = lua.create_table_from(CONSTANTS)?;
    table.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    for (name, body) in functions {
        table.raw_set(name, function(lua, run, body)?)?;
    }
    Ok(table)
}

/// Runs a command. An argument that is no scalar is `None`.
pub fn call<'a>(
    run: &Run,
    values: impl ExactSizeIterator<Item = Option<Scalar<'a>>>,
) -> mlua::Result<Outcome> {
    if values.len() > MAX_ARGUMENTS {
        return Err(too_many_arguments());
    }
    let (bytes, ends) = &mut *run.arguments.borrow_mut();
    bytes.clear();
    ends.clear();
    for value in values {
        if !value.is_some_and(|value| push_argument(value, bytes)) {
            let text = "ERR Lua redis lib command arguments must be strings or integers";
            return Ok(Outcome::Error(text.into()));
        }
        if bytes.len() > run.budget.memory_bytes.min(MAX_READ_WRITE_SET_BYTES) {
            return Err(run.exceed(Limit::Keys));
        }
        ends.push(bytes.len());
    }
    // A call with few arguments needs no allocation.
    let (mut few, mut many, mut start) = ([&[][..]; 8], Vec::new(), 0);
    let args = few.get_mut(..ends.len()).unwrap_or_else(|| {
        many.resize(ends.len(), &[][..]);
        &mut many
    });
    for (arg, &end) in args.iter_mut().zip(&*ends) {
        *arg = &bytes[std::mem::replace(&mut start, end)..end];
    }
    let name = match look_up(args) {
        Ok(name) => name,
        Err(text) => return Ok(Outcome::Error(text)),
    };
    if run.is_read_only.get() && table::is_write(name) {
        let text = "ERR Write commands are not allowed from read-only scripts.";
        return Ok(Outcome::Error(text.into()));
    }
    match syntax::parse(name, &args[1..]) {
        Ok(Some(command)) => execute(run, command),
        Ok(None) => Ok(call_without_keys(run, name, &args[1..])),
        Err(text) => Ok(Outcome::Error(text)),
    }
}

fn look_up(args: &[&[u8]]) -> Result<&'static str, String> {
    let Some(first) = args.first() else {
        return Err("ERR Please specify at least one argument for this redis lib call".into());
    };
    let Some((name, arity)) = table::find(first) else {
        let unknown = || "ERR Unknown Redis command called from script".into();
        return Err(unsupported::command(first).unwrap_or_else(unknown));
    };
    if !table::arity_fits(args.len(), arity) {
        return Err("ERR Wrong number of args calling Redis command from script".into());
    }
    if is_call(name) {
        return Err(NOT_ALLOWED.into());
    }
    table::check_lengths(name, args).map(|()| name)
}

const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";

fn execute(run: &Run, command: Command<'_>) -> mlua::Result<Outcome> {
    let [encoded, answer] = &mut *run.buffers.borrow_mut();
    encoded.clear();
    answer.clear();
    command.encode(encoded);
    let mut overlay = run.overlay.borrow_mut();
    overlay.execute(encoded, answer);
    if overlay.read_write_set_bytes() > MAX_READ_WRITE_SET_BYTES {
        return Err(run.exceed(Limit::Keys));
    }
    // A listing has no likely guess, so the script stops until it is fetched.
    if overlay.lacks_listing() {
        return Err(run.exceed(Limit::Listings));
    }
    Ok(Outcome::Answered)
}

fn call_without_keys(run: &Run, name: &str, args: &[&[u8]]) -> Outcome {
    match (name, args) {
        ("time", _) => Outcome::Time {
            unix_us: run.overlay.borrow().unix_us(),
        },
        ("ping", []) => Outcome::Status("PONG"),
        ("ping" | "echo", [text]) => Outcome::Text(text.to_vec()),
        ("ping", _) => Outcome::Error(wrong_arity(name)),
        ("select", [index]) => match number(index) {
            Some(0) => Outcome::Status("OK"),
            Some(_) => Outcome::Error(table::NO_SUCH_DATABASE.into()),
            None => Outcome::Error(NOT_A_NUMBER.into()),
        },
        _ => Outcome::Error(NOT_ALLOWED.into()),
    }
}

impl Outcome {
    /// Converts it for the script. The inner error is an error reply.
    pub fn into_lua(self, run: &Run, lua: &Lua) -> mlua::Result<Result<Value, String>> {
        Ok(Ok(match self {
            Self::Answered => {
                let [_, answer] = &*run.buffers.borrow();
                let converted = convert::to_lua(lua, Answer::decode(answer), run.resp3.get())?;
                return Ok(converted.map_err(String::from));
            }
            Self::Status(text) => field(lua, "ok", text)?,
            Self::Text(text) => string(lua, text)?,
            Self::Time { unix_us } => {
                let parts = [unix_us / 1_000_000, unix_us % 1_000_000];
                list(lua, parts.map(|part| string(lua, part.to_string())))?
            }
            Self::Error(text) => return Ok(Err(text)),
        }))
    }
}

/// A text of one word gets the code `ERR`.
fn error_reply(text: &[u8]) -> Vec<u8> {
    let text = c_string(text);
    let text = text.strip_prefix(b"-").unwrap_or(text);
    let (code, mut message) = match text.iter().position(|byte| *byte == b' ') {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (&b"ERR"[..], text),
    };
    while let [b'\r' | b'\n', rest @ ..] = message {
        message = rest;
    }
    [code, b" ", convert::trim_line_breaks(message)].concat()
}

fn set_resp(run: &Run, lua: &Lua, args: &[Value]) -> mlua::Result<Value> {
    let [version] = args else {
        return Err(raise_reply("ERR redis.setresp() requires one argument."));
    };
    match lua.coerce_number(version.clone())?.map(|it| it as i64) {
        Some(version @ (2 | 3)) => run.resp3.set(version == 3),
        _ => return Err(raise_reply("ERR RESP version must be 2 or 3.")),
    }
    Ok(Value::Nil)
}

/// Each level is `debug` here, because a script may run several times for one request.
fn log(_: &Run, lua: &Lua, args: &[Value]) -> mlua::Result<Value> {
    /// Keeps a line short.
    const MAX_WORD_BYTES: usize = 256;
    let [level, words @ ..] = args else {
        return Err(raise_reply(LOG_USAGE));
    };
    match lua.coerce_number(level.clone())?.map(|it| it as i64) {
        _ if words.is_empty() => return Err(raise_reply(LOG_USAGE)),
        Some(0..=3) => {}
        Some(_) => return Err(raise_reply("ERR Invalid debug level.")),
        None => {
            return Err(raise_reply(
                "ERR First argument must be a number (log level).",
            ));
        }
    }
    let shown = |word: &Value| {
        let bytes = lua.coerce_string(word.clone()).ok()??.as_bytes();
        Some(String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_WORD_BYTES)]).into_owned())
    };
    tracing::debug!(
        "script logs {:?}",
        Vec::from_iter(words.iter().filter_map(shown)).join(" ")
    );
    Ok(Value::Nil)
}

const LOG_USAGE: &str = "ERR redis.log() requires two arguments or more.";

/// `math.random`, from the generator that POSIX defines for `lrand48`.
pub fn random(run: &Run, lua: &Lua, values: &[Value]) -> mlua::Result<f64> {
    const MAX: u64 = i32::MAX as u64;
    let args = Arguments {
        lua,
        function: "random",
        values,
    };
    let state = run
        .random
        .get()
        .wrapping_mul(0x5_deec_e66d)
        .wrapping_add(11)
        % (1 << 48);
    run.random.set(state);
    let fraction = ((state >> 17) % MAX) as f64 / MAX as f64;
    let (low, high) = match values.len() {
        0 => return Ok(fraction),
        1 => (1.0, args.integer(0)? as f64),
        2 => (args.integer(0)? as f64, args.integer(1)? as f64),
        _ => return Err(raise(lua, "wrong number of arguments")),
    };
    if high < low {
        return Err(args.bad(values.len() - 1, "interval is empty"));
    }
    Ok((fraction * (high - low + 1.0)).floor() + low)
}

/// `math.randomseed`, as POSIX defines `srand48`.
pub fn random_seed(run: &Run, lua: &Lua, values: &[Value]) -> mlua::Result<()> {
    let args = Arguments {
        lua,
        function: "randomseed",
        values,
    };
    let seed = u64::from(args.integer(0)? as u32);
    run.random.set(seed << 16 | 0x330e);
    Ok(())
}
