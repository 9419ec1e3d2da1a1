//! The functions of Lua's string library that match patterns, within the script's budget.
//! `sandbox.lua` builds `gmatch` and `gsub` on [`scan`].

use std::ops::Range;

use mlua::{Lua, Value, Variadic};

use crate::script::lua_pattern::{Capture, Error, Matcher};
use crate::script::run::{Arguments, Limit, Run, raise};

type Values = mlua::Result<Variadic<Value>>;

/// What a search returns for a match.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// Its bounds, and its captures.
    Find,
    /// Its captures, or else its text.
    Match,
    /// Its bounds, and then the same. An unfinished capture is `false`: only its use is an error.
    Scan,
}

struct Search<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    start: usize,
    is_plain: bool,
    is_anchored: bool,
    shape: Shape,
}

/// `string.find`.
pub fn find(run: &Run, lua: &Lua, values: &[Value]) -> Values {
    search_from_init(run, lua, "find", values, Shape::Find)
}

/// `string.match`.
pub fn first_match(run: &Run, lua: &Lua, values: &[Value]) -> Values {
    search_from_init(run, lua, "match", values, Shape::Match)
}

/// `scan(text, pattern, start, is_anchored)` finds the next match for `gmatch` or `gsub`.
pub fn scan(run: &Run, lua: &Lua, values: &[Value]) -> Values {
    let args = Arguments {
        lua,
        function: "scan",
        values,
    };
    let search = Search {
        text: &args.string(0)?.as_bytes(),
        pattern: &args.string(1)?.as_bytes(),
        start: (args.integer(2)? - 1).max(0) as usize,
        is_plain: false,
        is_anchored: args.get(3) == Value::Boolean(true),
        shape: Shape::Scan,
    };
    search.run(run, lua)
}

fn search_from_init(
    run: &Run,
    lua: &Lua,
    function: &str,
    values: &[Value],
    shape: Shape,
) -> Values {
    let args = Arguments {
        lua,
        function,
        values,
    };
    let (text, pattern) = (args.string(0)?.as_bytes(), args.string(1)?.as_bytes());
    let (init, len) = (args.integer_or(2, 1)?, text.len() as i64);
    let start = if init < 0 { len + init } else { init - 1 };
    let mut before_zero = pattern.iter().take_while(|byte| **byte != 0);
    let is_plain = shape == Shape::Find
        && (!matches!(args.get(3), Value::Nil | Value::Boolean(false))
            || !before_zero.any(|byte| b"^$*+?.([%-".contains(byte)));
    let is_anchored = !is_plain && pattern.starts_with(b"^");
    let search = Search {
        text: &text,
        pattern: &pattern[usize::from(is_anchored)..],
        start: start.clamp(0, len) as usize,
        is_plain,
        is_anchored,
        shape,
    };
    search.run(run, lua)
}

impl Search<'_> {
    fn run(&self, run: &Run, lua: &Lua) -> Values {
        let may_go_on = || run.check().is_ok();
        let mut matcher = Matcher::new(self.text, &may_go_on);
        let last_start = if self.is_anchored {
            self.start.min(self.text.len())
        } else {
            self.text.len()
        };
        let found = if self.is_plain {
            matcher.find(self.pattern, self.start)
        } else {
            matcher.search(self.pattern, self.start..last_start + 1)
        };
        match found {
            Ok(Some(range)) => self.values(lua, range, matcher.captures),
            Ok(None) => Ok(Variadic::from_iter([Value::Nil])),
            Err(Error::Invalid(message)) => Err(raise(lua, message)),
            Err(Error::Interrupted) => Err(run.exceed(Limit::Time)),
        }
    }

    fn values(&self, lua: &Lua, range: Range<usize>, mut captures: Vec<Capture>) -> Values {
        let number = |at: usize| Value::Number(at as f64);
        let mut values = Variadic::new();
        if self.shape != Shape::Match {
            values.extend([range.start + 1, range.end].map(number));
        }
        if self.shape != Shape::Find && captures.is_empty() {
            captures.push(Capture::Text(range));
        }
        for capture in captures {
            values.push(match capture {
                Capture::Open(_) if self.shape == Shape::Scan => Value::Boolean(false),
                Capture::Open(_) => return Err(raise(lua, "unfinished capture")),
                Capture::Position(at) => number(at + 1),
                Capture::Text(range) => Value::String(lua.create_string(&self.text[range])?),
            });
        }
        Ok(values)
    }
}
