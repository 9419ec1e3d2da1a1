//! Reports that a test is skipped because this machine lacks something. The gate counts these
//! lines.
//!
//! The tests of `storage` include this file by its path, so that their build does not wait for the
//! library's.

use std::fmt::Display;
use std::io::Write;

/// Prints `skipped: TEST: REASON`, also where the harness hides the output of tests that pass. The
/// caller leaves out the check.
pub fn skip(reason: impl Display) {
    let thread = std::thread::current();
    let line = match thread.name().filter(|name| *name != "main") {
        Some(test) => format!("skipped: {test}: {reason}\n"),
        None => format!("skipped: {reason}\n"),
    };
    // The harness captures only `eprintln!` and its like. One write keeps the line whole among
    // those of other tests.
    let _ = std::io::stderr().write_all(line.as_bytes());
}
