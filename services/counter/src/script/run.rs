//! The running script: its budget, and the errors that Rust code raises in it.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::time::{Duration, Instant};

use mlua::{Lua, Value};

use crate::script::overlay::{KEY_OVERHEAD_BYTES, MAX_READ_WRITE_SET_BYTES, Overlay};

/// The name of a client's script, as Lua has it.
pub const SCRIPT_SOURCE: &str = "@user_script";

/// Begins the error of a script that was not applied, in place of `TRYAGAIN`. Clients take this one
/// for a lost connection. After any other, django-redis goes on with `GET` and `SET`, and loses
/// counts.
pub const NOT_APPLIED: &str = "LOADING";

/// The limits of one job.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    pub time: Duration,
    /// With garbage that is not collected yet.
    pub memory_bytes: usize,
    pub reply_bytes: usize,
    /// The first checks of the time always pass. So a short script does not fail because its thread
    /// has lost the core.
    pub free_checks: u32,
    /// The time is checked after so many instructions.
    pub instructions_per_check: u32,
    /// And at each call. With much memory, one function of the library takes milliseconds.
    pub checks_calls: bool,
}

impl Budget {
    /// On the thread of the clients. The usual rate limiters need a hundredth of it.
    pub const QUICK: Self = Self {
        time: Duration::from_millis(1),
        memory_bytes: 128 << 10,
        reply_bytes: 64 << 10,
        free_checks: 4,
        instructions_per_check: 64,
        checks_calls: false,
    };
    /// The limits that the manual states.
    pub const FULL: Self = Self {
        time: Duration::from_secs(1),
        memory_bytes: 32 << 20,
        reply_bytes: 4 << 20,
        free_checks: 0,
        instructions_per_check: 32,
        checks_calls: true,
    };
}

/// The limit that a job has exceeded. No script can catch that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Time,
    Memory,
    Reply,
    Keys,
    Listings,
    Conflicts,
}

/// A script starts again for each further listing.
pub const MAX_LISTINGS: usize = 256;
/// The time of the runs that stop for a listing. The other slow jobs wait meanwhile.
pub const MAX_LISTING_TIME: Duration = Duration::from_secs(3);
/// The time of a job's attempts that end in conflicts. Its advisory lock delays other writes
/// meanwhile, and does not stop its keys from expiring.
pub const MAX_CONFLICT_TIME: Duration = Duration::from_secs(3);
/// Tables in a reply nest at most so deep.
pub const MAX_REPLY_DEPTH: usize = 100;

impl Limit {
    /// The reply to the client.
    pub fn error(self) -> String {
        let full = Budget::FULL;
        let limit = match self {
            Self::Time => format!("{} ms", full.time.as_millis()),
            Self::Memory => format!("{} MiB of memory", full.memory_bytes >> 20),
            Self::Reply => format!(
                "{} MiB and {MAX_REPLY_DEPTH} nested tables for its reply",
                full.reply_bytes >> 20
            ),
            Self::Listings => format!(
                "{MAX_LISTINGS} different calls of KEYS, SCAN and DBSIZE, within {MAX_LISTING_TIME:?}, with 32 MiB of keys or a search of a few million"
            ),
            Self::Conflicts => {
                return format!(
                    "{NOT_APPLIED} the script was not applied: its keys changed or expired during each attempt, for {MAX_CONFLICT_TIME:?}"
                );
            }
            Self::Keys => format!(
                "{} KiB for the keys that it uses, with {KEY_OVERHEAD_BYTES} extra bytes for each",
                MAX_READ_WRITE_SET_BYTES >> 10
            ),
        };
        format!(
            "ERR the script exceeds the limit of {limit}, and has changed nothing: split its work"
        )
    }
}

/// The state that the functions of a script share with their interpreter.
#[derive(Debug)]
pub struct Run {
    pub budget: Budget,
    pub overlay: RefCell<Overlay>,
    pub is_read_only: Cell<bool>,
    /// Set by `redis.setresp`.
    pub resp3: Cell<bool>,
    /// The state of `math.random`.
    pub random: Cell<u64>,
    /// The arguments of `redis.call` in a row, and the end of each.
    pub arguments: RefCell<(Vec<u8>, Vec<usize>)>,
    /// The encoded command of `redis.call`, and its answer.
    pub buffers: RefCell<[Vec<u8>; 2]>,
    end: Cell<Instant>,
    free_checks: Cell<u32>,
    exceeded: Cell<Option<Limit>>,
    has_lacked_memory: Cell<bool>,
}

impl Run {
    pub fn new(budget: Budget) -> Self {
        Self {
            budget,
            overlay: RefCell::default(),
            is_read_only: Cell::new(false),
            resp3: Cell::new(false),
            random: Cell::new(0),
            arguments: RefCell::default(),
            buffers: RefCell::default(),
            end: Cell::new(Instant::now()),
            free_checks: Cell::new(0),
            exceeded: Cell::new(None),
            has_lacked_memory: Cell::new(false),
        }
    }

    /// Begins a job. With the same seed, each attempt draws the same keys.
    pub fn begin(&self, seed: u64, now: Instant) {
        self.end.set(now + self.budget.time);
        self.free_checks.set(self.budget.free_checks);
        self.exceeded.set(None);
        self.random.set(seed);
    }

    pub fn elapsed(&self) -> Duration {
        (self.end.get() - self.budget.time).elapsed()
    }

    pub fn exceeded(&self) -> Option<Limit> {
        self.exceeded.get()
    }

    /// Whether any job has exceeded the limit of memory.
    pub fn has_lacked_memory(&self) -> bool {
        self.has_lacked_memory.get()
    }

    /// Stops the job. Returns the error that unwinds its script.
    pub fn exceed(&self, limit: Limit) -> mlua::Error {
        self.exceeded.set(self.exceeded.get().or(Some(limit)));
        (self.has_lacked_memory).update(|it| it || limit == Limit::Memory);
        mlua::Error::runtime("a limit is exceeded")
    }

    /// Fails once the time is up, or any other limit was exceeded.
    pub fn check(&self) -> mlua::Result<()> {
        let free = self.free_checks.get();
        self.free_checks.set(free.saturating_sub(1));
        if self.exceeded().is_some() || free == 0 && self.end.get() < Instant::now() {
            return Err(self.exceed(Limit::Time));
        }
        Ok(())
    }
}

/// An error of a function in Rust. `mlua` passes it through Lua as an opaque value, which the
/// sandbox replaces before a script sees it.
#[derive(Debug)]
pub enum Raised {
    /// Stands for a string, as Lua's library raises it.
    Message(String),
    /// Stands for the table `{err = …}`.
    Reply(String),
}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Message(text) | Self::Reply(text)) = self;
        f.write_str(text)
    }
}

impl std::error::Error for Raised {}

/// The error of a function of Lua's library, with the script's position.
pub fn raise(lua: &Lua, message: &str) -> mlua::Error {
    mlua::Error::external(Raised::Message(match script_line(lua) {
        Some(line) => format!("user_script:{line}: {message}"),
        None => message.into(),
    }))
}

/// The error of a function of `redis`.
pub fn raise_reply(text: impl Into<String>) -> mlua::Error {
    mlua::Error::external(Raised::Reply(text.into()))
}

/// The line that the script is executing.
pub fn script_line(lua: &Lua) -> Option<usize> {
    // The sandbox has fewer levels of its own.
    const MAX_LEVELS: usize = 16;
    let line_at = |level| {
        lua.inspect_stack(level, |frame| {
            let is_script = frame.source().source.as_deref() == Some(SCRIPT_SOURCE);
            frame.current_line().filter(|_| is_script)
        })
    };
    (0..MAX_LEVELS).map_while(line_at).flatten().next()
}

/// The arguments of a function of Lua's library, with its checks.
pub struct Arguments<'a> {
    pub lua: &'a Lua,
    pub function: &'a str,
    pub values: &'a [Value],
}

impl Arguments<'_> {
    pub fn bad(&self, at: usize, problem: &str) -> mlua::Error {
        let (position, function) = (at + 1, self.function);
        let message = format!("bad argument #{position} to '{function}' ({problem})");
        raise(self.lua, &message)
    }

    fn expected(&self, at: usize, wanted: &str) -> mlua::Error {
        let found = match self.values.get(at) {
            None => "no value",
            Some(Value::Integer(_)) => "number",
            Some(value) => value.type_name(),
        };
        self.bad(at, &format!("{wanted} expected, got {found}"))
    }

    pub fn get(&self, at: usize) -> Value {
        self.values.get(at).cloned().unwrap_or_default()
    }

    pub fn string(&self, at: usize) -> mlua::Result<mlua::LuaString> {
        let found = self.lua.coerce_string(self.get(at))?;
        found.ok_or_else(|| self.expected(at, "string"))
    }

    pub fn integer(&self, at: usize) -> mlua::Result<i64> {
        let found = self.lua.coerce_number(self.get(at))?;
        Ok(found.ok_or_else(|| self.expected(at, "number"))? as i64)
    }

    pub fn integer_or(&self, at: usize, default: i64) -> mlua::Result<i64> {
        if self.get(at).is_nil() {
            Ok(default)
        } else {
            self.integer(at)
        }
    }
}
