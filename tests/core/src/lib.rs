//! The Raft core, compiled without the rest of the library: `cargo core-test`.
//!
//! The files have the same module paths as in the library. The build fails if the core begins to
//! import anything else.

#![cfg(test)]
#![allow(
    dead_code,
    unused_imports,
    reason = "the included files have their callers elsewhere"
)]

#[path = "../../../src/lazy_deque.rs"]
mod lazy_deque;
#[path = "../../../src/raft/mod.rs"]
mod raft;
#[path = "../../../src/types.rs"]
mod types;
#[path = "../../../src/unhealthy.rs"]
mod unhealthy;
