//! Tests of real nodes: threads, files and sockets. `tests/it` has many more.

mod locks;
mod old_peer;
mod shutdown;
pub(crate) mod untimed;
