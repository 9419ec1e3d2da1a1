//! The interpreter: Lua 5.1 with the sandbox, the hook that checks the time, and compiled scripts.

use std::ffi::c_int;
use std::rc::Rc;
use std::time::Instant;

use foldhash::HashMap;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, StdLib, Table, Value, VmState, ffi};

use crate::resp::Writer;
use crate::script::call::{Eval, hex};
use crate::script::convert::{self, c_string, field, string, trim_line_breaks};
use crate::script::library::Sha;
use crate::script::redis::{self, function};
use crate::script::run::{Budget, Limit, Raised, Run, SCRIPT_SOURCE, raise, script_line};
use crate::script::stack::{Launcher, redis_table};
use crate::script::strings;

/// The longest script compiles in this much memory, unless it is contrived.
const COMPILE_BYTES: usize = 2 << 20;
/// With more memory in use, an interpreter is replaced, and its compiled scripts go with it.
const MAX_KEPT_BYTES: usize = 8 << 20;
/// Each compiled script takes one of the references of `mlua`; see `redis::MAX_ARGUMENTS`.
const MAX_COMPILED: usize = 512;
/// Lua's error when an allocation fails.
const OUT_OF_MEMORY: &str = "not enough memory";
/// Begins Lua's errors in a function that `sandbox.lua` has called.
const SANDBOX_PREFIX: &[u8] = b"sandbox:";

pub struct Interpreter {
    pub run: Rc<Run>,
    environment: Table,
    launcher: Launcher,
    compiled: HashMap<Sha, Compiled>,
    lua: Lua,
}

#[derive(Clone)]
pub struct Compiled {
    function: Function,
    /// The first line begins with `#!`, and this says whether its flags allow writes.
    declares_writes: Option<bool>,
}

impl Interpreter {
    pub fn new(budget: Budget) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let run = Rc::new(Run::new(budget));
        let host = lua.create_table_from([
            ("as_builtin", lua.create_function(as_builtin)?),
            ("catch", function(&lua, &run, catch)?),
            ("describe", function(&lua, &run, describe)?),
            ("fail", function(&lua, &run, fail)?),
            ("find", function(&lua, &run, strings::find)?),
            ("match", function(&lua, &run, strings::first_match)?),
            ("scan", function(&lua, &run, strings::scan)?),
            ("random", function(&lua, &run, redis::random)?),
            ("randomseed", function(&lua, &run, redis::random_seed)?),
        ])?;
        host.raw_set("memory_bytes", budget.memory_bytes)?;
        host.raw_set("redis", redis_table(&lua, &run)?)?;
        Launcher::register(&lua, &host)?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=sandbox");
        let (environment, launch) = sandbox.call(host)?;
        let mut triggers = HookTriggers::new().every_nth_instruction(budget.instructions_per_check);
        triggers.on_calls = budget.checks_calls;
        let checked = run.clone();
        lua.set_global_hook(triggers, move |_, _| {
            checked.check().map(|()| VmState::Continue)
        })?;
        Ok(Self {
            run,
            environment,
            launcher: Launcher(launch),
            compiled: HashMap::default(),
            lua,
        })
    }

    /// Whether to replace the interpreter. After a lack of memory, Lua's own tables may be unable
    /// to grow within any job's budget.
    pub fn is_worn(&self) -> bool {
        self.run.has_lacked_memory() || self.lua.used_memory() > MAX_KEPT_BYTES
    }

    /// Begins a job, whose scripts share one budget.
    pub fn begin(&self, seed: u64, now: Instant) {
        self.run.begin(seed, now);
        self.allow_bytes(self.run.budget.memory_bytes);
    }

    /// Returns the previous limit.
    fn allow_bytes(&self, bytes: usize) -> usize {
        let limit = self.lua.used_memory() + bytes;
        (self.lua.set_memory_limit(limit)).expect("mlua has made this state")
    }

    /// The error is the reply.
    pub fn compile(&mut self, sha: Sha, source: &[u8]) -> Result<Compiled, String> {
        if let Some(compiled) = self.compiled.get(&sha) {
            return Ok(compiled.clone());
        }
        let (declares_writes, code) = split_shebang(source)?;
        let used_bytes = self.lua.used_memory();
        let limit = self.allow_bytes(COMPILE_BYTES.max(self.run.budget.memory_bytes));
        let chunk = self.lua.load(code).set_name(SCRIPT_SOURCE);
        let chunk = chunk.set_mode(ChunkMode::Text);
        let function = (chunk.set_environment(self.environment.clone())).into_function();
        self.allow_bytes(limit.saturating_sub(used_bytes));
        let function = function.map_err(|error| {
            let message = match error {
                mlua::Error::SyntaxError { message, .. } => message,
                _ => self.run.exceed(Limit::Memory).to_string(),
            };
            format!("ERR Error compiling script (new function): {message}")
        })?;
        let compiled = Compiled {
            function,
            declares_writes,
        };
        if self.compiled.len() == MAX_COMPILED {
            self.compiled.clear();
        }
        self.compiled.insert(sha, compiled.clone());
        Ok(compiled)
    }

    /// Runs a script on the overlay. If it exceeds a limit, the reply is incomplete.
    pub fn eval(&self, script: &Compiled, eval: Eval<'_>, reply: &mut Writer<'_>) {
        if eval.is_read_only && script.declares_writes == Some(true) {
            return reply.error("ERR Can not execute a script with write flag using *_ro command.");
        }
        let is_read_only = eval.is_read_only || script.declares_writes == Some(false);
        self.run.is_read_only.set(is_read_only);
        self.run.resp3.set(false);
        // An error of the script is its reply, so only a lack of memory or a limit is left.
        if self.try_eval(script, eval, reply).is_err() {
            self.run.exceed(Limit::Memory);
        }
    }

    fn try_eval(
        &self,
        script: &Compiled,
        eval: Eval<'_>,
        reply: &mut Writer<'_>,
    ) -> mlua::Result<()> {
        let launched = (self.launcher).launch(&self.run, &script.function, eval, reply)?;
        let Some((is_ok, result)) = launched else {
            return Ok(());
        };
        if is_ok {
            return convert::write_result(&self.run, &result, 0, reply);
        }
        let Value::Table(described) = result else {
            catch(&self.run, &self.lua, &[result])?;
            reply.error("ERR Error running script: error in error handling");
            return Ok(());
        };
        let mut text = c_string(&described.raw_get::<mlua::LuaString>(1)?.as_bytes()).to_vec();
        if let Some(line) = described.raw_get::<Option<usize>>(2)? {
            let place = format!(" script: {}, on {SCRIPT_SOURCE}:{line}.", hex(&eval.sha));
            text.extend_from_slice(place.as_bytes());
        }
        if text.len() > self.run.budget.reply_bytes {
            return Err(self.run.exceed(Limit::Reply));
        }
        reply.line(b'-', trim_line_breaks(&text));
        Ok(())
    }
}

/// Makes a C function that passes its arguments to `body`, and its results and errors back. A
/// callback of `mlua` would turn the errors into texts.
fn as_builtin(lua: &Lua, body: Function) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn forward(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua calls this with a valid state and 20 free slots, and the closure below has
        // the upvalue. An error jumps past this frame, which has nothing to drop.
        unsafe {
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(1));
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET);
            ffi::lua_gettop(state)
        }
    }
    // SAFETY: `body` is on the stack, and the closure replaces it. Nothing here unwinds or drops.
    unsafe { lua.exec_raw(body, |state| ffi::lua_pushcclosure(state, forward, 1)) }
}

/// Returns the value that a script sees for an error that it has caught. Fails if that is a limit.
fn catch(run: &Run, lua: &Lua, args: &[Value]) -> mlua::Result<Value> {
    if let Some(limit) = run.exceeded() {
        return Err(run.exceed(limit));
    }
    match args.first() {
        Some(Value::Error(error)) => match error.downcast_ref() {
            Some(Raised::Message(text)) => string(lua, text),
            Some(Raised::Reply(text)) => field(lua, "err", text),
            None => Err(run.exceed(Limit::Memory)),
        },
        Some(Value::String(text)) => {
            let bytes = text.as_bytes();
            // `coroutine.wrap` puts a position before the message.
            if bytes.ends_with(OUT_OF_MEMORY.as_bytes()) {
                return Err(run.exceed(Limit::Memory));
            }
            let Some(rest) = bytes.strip_prefix(SANDBOX_PREFIX) else {
                return Ok(Value::String(text.clone()));
            };
            let message = rest.splitn(2, |byte| *byte == b' ').last();
            let message = String::from_utf8_lossy(message.unwrap_or_default());
            string(lua, raise(lua, &message).to_string())
        }
        other => Ok(other.cloned().unwrap_or_default()),
    }
}

/// `describe(text, code)` returns the text of an error reply, and the script's line.
fn describe(_: &Run, lua: &Lua, args: &[Value]) -> mlua::Result<Value> {
    let mut parts = Vec::new();
    for value in args.iter().rev() {
        match lua.coerce_string(value.clone())? {
            Some(text) => parts.extend_from_slice(&text.as_bytes()),
            None => parts = b"ERR unknown error".into(),
        }
    }
    let line = script_line(lua).map(|line| Ok(Value::Number(line as f64)));
    convert::list(lua, [string(lua, parts)].into_iter().chain(line))
}

/// `fail(message)` raises an error at the script's position.
fn fail(_: &Run, lua: &Lua, args: &[Value]) -> mlua::Result<()> {
    Err(raise(lua, &args[0].to_string()?))
}

/// Returns whether a first line with `#!` allows writes, and the code. That keeps the line's break,
/// for the numbers of its lines.
fn split_shebang(source: &[u8]) -> Result<(Option<bool>, &[u8]), String> {
    const HARMLESS_FLAGS: [&str; 4] = [
        "allow-oom",
        "allow-stale",
        "no-cluster",
        "allow-cross-slot-keys",
    ];
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let end = source.iter().position(|byte| *byte == b'\n');
    let (line, code) = source.split_at(end.ok_or("ERR Invalid script shebang")?);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_ascii_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut writes = true;
    for word in words {
        let flags = word.strip_prefix("flags=");
        let flags = flags.ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for flag in flags.split_terminator(',') {
            if flag == "no-writes" {
                writes = false;
            } else if !HARMLESS_FLAGS.contains(&flag) {
                return Err(format!("ERR Unexpected flag in script shebang: {flag}"));
            }
        }
    }
    Ok((Some(writes), code))
}
