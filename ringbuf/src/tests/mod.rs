//! Tests that span several parts of the crate.

mod model;
mod panics;
mod threads;
mod wake;
