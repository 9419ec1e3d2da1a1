//! The libFuzzer binary for `fuzz/targets/scripts.rs`.
#![no_main]

#[path = "../targets/mod.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::check("scripts", data));
