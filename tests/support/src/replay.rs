//! Replays the committed inputs of a fuzz target.

use std::panic::{RefUnwindSafe, catch_unwind};
use std::path::Path;
use std::{env, fs};

/// Checks all of `fuzz/corpus/TARGET`. With `UPDATE=1`, the seeds are written there before.
pub fn replay(target: &str, seeds: &[Vec<u8>], check: impl Fn(&[u8]) + RefUnwindSafe) {
    let mut above = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
    let corpus = above.find_map(|dir| Some(dir.join("fuzz/corpus")).filter(|it| it.is_dir()));
    let folder = corpus.expect("the repository").join(target);
    if env::var_os("UPDATE").is_some() {
        fs::create_dir_all(&folder).expect("the corpus can be written");
        for (number, seed) in seeds.iter().enumerate() {
            let file = folder.join(format!("seed-{number:02}"));
            fs::write(file, seed).expect("the corpus can be written");
        }
    }
    let files = fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display()));
    let mut files: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    files.sort();
    assert!(files.len() >= seeds.len().max(4), "{target} has no corpus");
    for file in files {
        let data = fs::read(&file).expect("an input");
        catch_unwind(|| check(&data))
            .unwrap_or_else(|_| panic!("replayed from {}", file.display()));
    }
}
