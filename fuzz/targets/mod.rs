//! The fuzz targets. Each is a plain function of bytes that panics on a violation.
//!
//! They run in the libFuzzer binaries of `fuzz/fuzz_targets`, and in `tests/it/corpus.rs`, which
//! replays the committed inputs of `fuzz/corpus` with every `cargo test`.

mod clients;
mod core;
mod feed;
mod frames;
mod input;
mod journal;
mod membership;
mod metadata;
mod preamble;
mod recovery;
mod resp;
mod rings;
mod runs;
mod scripts;
mod wire;

/// A fuzz target.
pub struct Target {
    /// Name of its binary and of its corpus directory.
    pub name: &'static str,
    /// Panics if an invariant does not hold.
    pub check: fn(&[u8]),
    /// Initial inputs, built from real frames, requests and logs.
    #[allow(dead_code, reason = "used by the replay, not by the binaries")]
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All targets.
pub const TARGETS: &[Target] = &[
    Target {
        name: "clients",
        check: clients::check,
        seeds: clients::seeds,
    },
    Target {
        name: "core",
        check: core::check,
        seeds: core::seeds,
    },
    Target {
        name: "feed",
        check: feed::check,
        seeds: feed::seeds,
    },
    Target {
        name: "frames",
        check: frames::check,
        seeds: frames::seeds,
    },
    Target {
        name: "journal",
        check: journal::check,
        seeds: journal::seeds,
    },
    Target {
        name: "membership",
        check: membership::check,
        seeds: membership::seeds,
    },
    Target {
        name: "metadata",
        check: metadata::check,
        seeds: metadata::seeds,
    },
    Target {
        name: "recovery",
        check: recovery::check,
        seeds: recovery::seeds,
    },
    Target {
        name: "resp",
        check: resp::check,
        seeds: resp::seeds,
    },
    Target {
        name: "rings",
        check: rings::check,
        seeds: rings::seeds,
    },
    Target {
        name: "scripts",
        check: scripts::check,
        seeds: scripts::seeds,
    },
    Target {
        name: "wire",
        check: wire::check,
        seeds: wire::seeds,
    },
];

/// Runs the target with this name.
#[allow(dead_code, reason = "used by the binaries, not by the replay")]
pub fn check(name: &str, data: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name);
    (target.expect("a known target").check)(data);
}
