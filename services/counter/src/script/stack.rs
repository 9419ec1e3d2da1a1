//! The functions that each run of a script passes through, written against Lua's C interface.
//!
//! `mlua` keeps a reference for each string or table that Rust sees, and allocates two closures for
//! each protected call. That costs more than a short script does. So these functions read
//! *scalars* (strings, numbers, booleans and nil) straight from Lua's stack, and leave tables and
//! errors to `mlua`.
//!
//! Lua raises an error with `longjmp`. Invariant: no value with a destructor is alive here during a
//! call into Lua that may raise one, which includes each call that allocates.

use std::cell::Cell;
use std::ffi::c_int;
use std::fmt::NumBuffer;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;

use mlua::ffi::{self, lua_State};
use mlua::{Function, LightUserData, Lua, Value};

use crate::answer::Answer;
use crate::resp::Writer;
use crate::script::call::Eval;
use crate::script::convert::{Scalar, field, write_scalar};
use crate::script::redis::{self, Outcome};
use crate::script::run::{Run, raise_reply};

/// The function of `sandbox.lua` that runs a compiled script.
pub struct Launcher(pub Function);

/// The input and the output of one run. `sandbox.lua` has a pointer to it, which no script sees.
struct Launch<'a, 'b> {
    run: &'a Run,
    eval: Eval<'a>,
    reply: &'a mut Writer<'b>,
}

/// The state of `redis.call` or `redis.pcall`.
struct Caller {
    run: Rc<Run>,
    /// An outcome that is no scalar, on its way to the callback of `mlua`.
    outcome: Cell<Option<std::thread::Result<mlua::Result<Outcome>>>>,
}

impl Launcher {
    /// Adds the functions that the launcher needs to the table `host` of `sandbox.lua`.
    pub fn register(lua: &Lua, host: &mlua::Table) -> mlua::Result<()> {
        // SAFETY: Only the launcher calls them, with the pointer of `launch` as the first argument.
        unsafe {
            host.raw_set("arguments", lua.create_c_function(push_arguments)?)?;
            host.raw_set("write_plain", lua.create_c_function(write_plain)?)
        }
    }

    /// Runs a script. Returns `None` if its reply is written. Otherwise returns whether it has
    /// succeeded, and its result or its error.
    pub fn launch(
        &self,
        run: &Run,
        script: &Function,
        eval: Eval<'_>,
        reply: &mut Writer<'_>,
    ) -> mlua::Result<Option<(bool, Value)>> {
        let mut launch = Launch { run, eval, reply };
        let pointer = LightUserData((&raw mut launch).cast());
        let (is_ok, result): (Option<bool>, Value) = self.0.call((pointer, script))?;
        Ok(is_ok.map(|is_ok| (is_ok, result)))
    }
}

/// `arguments(launch)` returns new tables for `KEYS` and `ARGV`.
unsafe extern "C-unwind" fn push_arguments(state: *mut lua_State) -> c_int {
    // SAFETY: `Launcher::launch` keeps its `Launch` alive and unused during this call. Lua gives a
    // C function 20 free slots, and this one uses 3. Lua copies each argument.
    unsafe {
        let eval = (*ffi::lua_touserdata(state, 1).cast::<Launch<'_, '_>>()).eval;
        let mut args = eval.args.iter();
        for count in [eval.key_count, eval.args.iter().count() - eval.key_count] {
            ffi::lua_createtable(state, count as c_int, 0);
            for (at, arg) in (1..=count).zip(&mut args) {
                ffi::lua_pushlstring(state, arg.as_ptr().cast(), arg.len());
                ffi::lua_rawseti(state, -2, at as ffi::lua_Integer);
            }
        }
    }
    2
}

/// `write_plain(launch, is_ok, result)` writes the reply and returns nothing if the result is a
/// scalar or a list of scalars, within the limit. Otherwise it returns `is_ok` and `result`.
unsafe extern "C-unwind" fn write_plain(state: *mut lua_State) -> c_int {
    const RESULT: c_int = 3;
    // SAFETY: As in `push_arguments`. Each scalar is written while it is on the stack.
    unsafe {
        let launch = &mut *ffi::lua_touserdata(state, 1).cast::<Launch<'_, '_>>();
        let (run, reply) = (launch.run, &mut *launch.reply);
        let start = reply.out.len();
        ffi::lua_settop(state, RESULT);
        let is_written = ffi::lua_toboolean(state, 2) != 0
            && match scalar_at(state, RESULT) {
                Some(scalar) => write_scalar(run, scalar, reply),
                None => write_list(state, RESULT, run, reply),
            };
        if is_written {
            return 0;
        }
        reply.out.truncate(start);
        ffi::lua_settop(state, RESULT);
    }
    2
}

/// Writes a table that has scalars under the keys 1, 2, 3 and so on, and nothing else. Returns
/// false for any other value, and then leaves garbage in the reply and on the stack.
///
/// # Safety
/// `index` is a positive index into the stack of `state`, which has 2 free slots.
unsafe fn write_list(
    state: *mut lua_State,
    index: c_int,
    run: &Run,
    reply: &mut Writer<'_>,
) -> bool {
    // SAFETY: The caller's promise. The table does not change during the traversal.
    unsafe {
        if ffi::lua_type(state, index) != ffi::LUA_TTABLE {
            return false;
        }
        let (len, mut count) = (ffi::lua_objlen(state, index), 0);
        reply.array(len);
        ffi::lua_pushnil(state);
        while ffi::lua_next(state, index) != 0 {
            count += 1;
            let is_next = scalar_at(state, -2) == Some(Scalar::Number(count as f64));
            if !is_next || !scalar_at(state, -1).is_some_and(|it| write_scalar(run, it, reply)) {
                return false;
            }
            ffi::lua_pop(state, 1);
        }
        count == len && reply.out.len() <= run.budget.reply_bytes
    }
}

/// Makes the table `redis`.
pub fn redis_table(lua: &Lua, run: &Rc<Run>) -> mlua::Result<mlua::Table> {
    let table = redis::table(lua, run)?;
    let call = command_function(lua, run, |_, text| Err(raise_reply(text)))?;
    table.raw_set("call", call)?;
    let pcall = command_function(lua, run, |lua, text| field(lua, "err", text))?;
    table.raw_set("pcall", pcall)?;
    Ok(table)
}

/// Makes `redis.call` or `redis.pcall`. `on_error` handles the text of an error reply.
fn command_function(
    lua: &Lua,
    run: &Rc<Run>,
    on_error: fn(&Lua, String) -> mlua::Result<Value>,
) -> mlua::Result<Function> {
    let caller = Rc::new(Caller {
        run: run.clone(),
        outcome: Cell::new(None),
    });
    let pointer = LightUserData(Rc::as_ptr(&caller).cast_mut().cast());
    let convert = lua.create_function(move |lua, ()| {
        let outcome = caller.outcome.take().expect("`call_command` has set it");
        let outcome = outcome.unwrap_or_else(|panic| resume_unwind(panic))?;
        (outcome.into_lua(&caller.run, lua)?).or_else(|text| on_error(lua, text))
    })?;
    // `call_command` gets the upvalue of `convert`, so it can run that function in its own frame. A
    // call through Lua would count towards the limit of nested C calls, after the command's effect.
    let upvalue_count = convert.info().num_upvalues;
    assert_eq!(upvalue_count, 1, "the upvalues of a callback of mlua");
    // SAFETY: The closure replaces the three values on the stack. Nothing here unwinds or drops.
    unsafe {
        lua.exec_raw((pointer, convert), |state| {
            ffi::lua_getupvalue(state, -1, 1);
            ffi::lua_insert(state, -3);
            ffi::lua_pushcclosure(state, call_command, 3);
        })
    }
}

/// Runs the command in its arguments, and returns the answer.
unsafe extern "C-unwind" fn call_command(state: *mut lua_State) -> c_int {
    // SAFETY: The upvalues are the only one of `convert`, a pointer to the `Caller` that `convert`
    // owns, and `convert`. The arguments stay on the stack until `Caller::call` has copied them,
    // and that function makes no other call into Lua. A C function has 20 free slots.
    unsafe {
        let caller = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(2)).cast::<Caller>();
        let args = (1..ffi::lua_gettop(state) + 1).map(|index| scalar_at(state, index));
        match caller.call(args) {
            Some(Number::Integer(number)) => ffi::lua_pushnumber(state, number as f64),
            Some(Number::Value(value)) => {
                let mut buffer = NumBuffer::new();
                let digits = value.format_into(&mut buffer);
                ffi::lua_pushlstring(state, digits.as_ptr().cast(), digits.len());
            }
            None => {
                ffi::lua_settop(state, 0);
                let convert = ffi::lua_tocfunction(state, ffi::lua_upvalueindex(3));
                return convert.expect("a callback is a C function")(state);
            }
        }
    }
    1
}

/// The usual answers, as in [`Answer`]. They have no destructor.
#[derive(Clone, Copy)]
enum Number {
    Integer(i64),
    Value(i64),
}

impl Caller {
    /// Runs a command. Returns its answer if that is a number, and stores any other outcome.
    fn call<'a>(&self, args: impl ExactSizeIterator<Item = Option<Scalar<'a>>>) -> Option<Number> {
        // A panic must not pass Lua's frames. `mlua` carries it through them as an error.
        let outcome = catch_unwind(AssertUnwindSafe(|| redis::call(&self.run, args)));
        if let Ok(Ok(Outcome::Answered)) = outcome {
            match Answer::decode(&self.run.buffers.borrow()[1]) {
                Answer::Integer(number) => return Some(Number::Integer(number)),
                Answer::Value(Some(value)) => return Some(Number::Value(value)),
                _ => {}
            }
        }
        self.outcome.set(Some(outcome));
        None
    }
}

/// The value at `index`, if it is a scalar. It neither allocates nor raises an error.
///
/// # Safety
/// `index` is an index into the stack of `state`, and the value stays there during `'a`.
#[inline]
unsafe fn scalar_at<'a>(state: *mut lua_State, index: c_int) -> Option<Scalar<'a>> {
    // SAFETY: The caller's promise. Lua neither moves nor changes the bytes of a string.
    unsafe {
        Some(match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => {
                let mut len = 0;
                let bytes = ffi::lua_tolstring(state, index, &raw mut len);
                Scalar::Text(std::slice::from_raw_parts(bytes.cast(), len))
            }
            ffi::LUA_TNUMBER => Scalar::Number(ffi::lua_tonumber(state, index)),
            ffi::LUA_TBOOLEAN => Scalar::Boolean(ffi::lua_toboolean(state, index) != 0),
            ffi::LUA_TNIL => Scalar::Nil,
            _ => return None,
        })
    }
}
