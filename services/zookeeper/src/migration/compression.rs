//! Reads the files that ZooKeeper writes with `snapshot.compression.method`. The suffix of a name
//! tells the method.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;

use crate::protocol::jute::Input;

pub(super) const SUFFIXES: [&str; 2] = ["gz", "snappy"];
/// A stream of snappy-java has these bytes, two numbers of versions, and then blocks with their
/// lengths.
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
/// No valid block grows by a larger factor.
const MAX_SNAPPY_RATIO: usize = 32;

pub(super) fn is_compressed(bytes: &[u8]) -> bool {
    bytes.starts_with(GZIP_MAGIC) || bytes.starts_with(SNAPPY_MAGIC)
}

/// The uncompressed content of a file.
pub(super) fn read(file: &Path) -> io::Result<Vec<u8>> {
    match file.extension().and_then(|suffix| suffix.to_str()) {
        Some("gz") => {
            let mut bytes = Vec::new();
            MultiGzDecoder::new(File::open(file)?).read_to_end(&mut bytes)?;
            Ok(bytes)
        }
        Some("snappy") => from_snappy(&fs::read(file)?)
            .ok_or_else(|| io::Error::other("it ends early, or is damaged")),
        _ => fs::read(file),
    }
}

fn from_snappy(stream: &[u8]) -> Option<Vec<u8>> {
    let mut input = Input(stream.strip_prefix(SNAPPY_MAGIC)?.get(8..)?);
    let (mut decoder, mut bytes) = (snap::raw::Decoder::new(), Vec::new());
    while !input.0.is_empty() {
        let block = input.buffer().ok()??;
        if snap::raw::decompress_len(block).ok()? > block.len() * MAX_SNAPPY_RATIO {
            return None;
        }
        bytes.extend(decoder.decompress_vec(block).ok()?);
    }
    Some(bytes)
}
