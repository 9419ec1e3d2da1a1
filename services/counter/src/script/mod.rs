//! Lua scripts. **The log gets their effects, and no node but the client's server runs them.**
//!
//! This is optimistic concurrency control: a script runs on a copy of the state without locks, and
//! the state machine validates its reads before it applies its writes.
//!
//! A request with scripts is a *job*. A server takes its waiting jobs together, as a *batch*:
//!
//! 1. It reads their keys and scripts from its own state, into an *overlay* (`overlay`).
//! 2. It runs one job after the other on that overlay (`job`, `lua`). Each leaves a *read/write
//!    set* (`read_write_set`): the values that the job has read, and those that it has written.
//! 3. It proposes the sets as one entry. The state machine applies each set whose reads still hold,
//!    so the job takes effect at that place in the log. Only then does its client get the reply.
//! 4. Any other set is a *conflict*, and its job runs again. Meanwhile the job has an *advisory
//!    lock* (`advisory_locks`): all servers hold back new writes to its keys, so it cannot starve.
//!
//! Batches run on the thread of the clients, with a small budget for each job. A job that exceeds
//! it has had no effect, and starts again on a thread of its own, with the full limits
//! (`scheduler`).

pub mod advisory_locks;
pub mod call;
mod convert;
mod job;
pub mod library;
mod lua;
mod lua_pattern;
mod overlay;
pub mod read_write_set;
mod redis;
pub mod run;
pub mod scheduler;
mod stack;
mod strings;

#[cfg(any(test, feature = "fuzzing"))]
pub mod check;
