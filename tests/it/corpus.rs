//! Replays the committed inputs of the fuzz targets.
//!
//! `fuzz/corpus/<target>` holds real frames, requests and logs, and inputs that found bugs or reach
//! rare code paths. `UPDATE=1 cargo test --test it corpus` rewrites the targets' own seeds there;
//! `fuzz/run` fuzzes and explains how to add inputs.

#[path = "../../fuzz/targets/mod.rs"]
mod targets;

use std::fs;

use targets::TARGETS;
use test_support::replay::replay;

#[test]
fn all_corpus_inputs_pass() {
    for target in TARGETS {
        replay(target.name, &(target.seeds)(), target.check);
    }
}

/// Each target needs a binary for the fuzzer.
#[test]
fn every_target_has_a_fuzzer_binary() {
    let fuzz = test_support::root().join("fuzz");
    let manifest = fs::read_to_string(fuzz.join("Cargo.toml")).expect("the fuzz manifest");
    for target in TARGETS {
        let path = format!("fuzz_targets/{}.rs", target.name);
        assert!(manifest.contains(&path), "fuzz/Cargo.toml has no {path}");
        let text = fs::read_to_string(fuzz.join(&path)).expect("the binary's source");
        assert!(text.contains(&format!("\"{}\"", target.name)), "{path}");
    }
}
