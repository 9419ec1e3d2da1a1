//! Finds the batches that a replay needs, and tells a torn end of the journal from damage.
//!
//! A batch declares entries void only after their files were flushed, so any intact batch can be
//! believed. What lies before the first live entry is not needed, and may be damaged.

use crate::journal::format::{Entry, STEP, StoredBatch};

/// The batches from the first live entry up to the first hole. Nothing after it was acknowledged.
pub(super) struct LiveBatches<'a> {
    batches: Vec<StoredBatch<'a>>,
    live_from: u64,
}

/// A position in the journal.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The index of the file.
    pub(super) file: usize,
    pub(super) offset: usize,
}

impl<'a> LiveBatches<'a> {
    /// Fails with the place of a missing live batch, if a later one vouches for it.
    pub(super) fn find(files: &'a [Vec<u8>; 2], salt: u64) -> Result<Self, Place> {
        let intact = intact_batches(files, salt);
        let all = || intact.iter().map(|(batch, _)| *batch);
        let live_from = all().map(|batch| batch.live_from).max().unwrap_or(0);
        let (mut batches, mut end) = (Vec::new(), live_from);
        for batch in all() {
            if batch.first <= end && end < batch.end() {
                end = batch.end();
                batches.push(batch);
            }
        }
        if all().any(|batch| batch.vouches_for(end)) {
            return Err(place_of_missing(&intact, end));
        }
        Ok(Self { batches, live_from })
    }

    /// The live entries with their numbers, in order.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u64, Entry<'a>)> {
        let entries = self.batches.iter().flat_map(StoredBatch::entries);
        entries.filter(|(number, _)| *number >= self.live_from)
    }
}

/// The intact batches of both files, by their numbers. Those of a file's earlier turns are void.
fn intact_batches(files: &[Vec<u8>; 2], salt: u64) -> Vec<(StoredBatch<'_>, Place)> {
    let mut found = Vec::new();
    for (file, bytes) in files.iter().enumerate() {
        for offset in (STEP as usize..bytes.len()).step_by(STEP as usize) {
            let batch = StoredBatch::decode(&bytes[offset..], salt);
            found.extend(batch.map(|batch| (batch, Place { file, offset })));
        }
    }
    found.sort_by_key(|(batch, _)| (batch.first, batch.count));
    found
}

/// Where the hole with this entry begins. An intact batch follows it.
fn place_of_missing(intact: &[(StoredBatch<'_>, Place)], number: u64) -> Place {
    let (before, after) = intact.split_at(intact.partition_point(|it| it.0.first <= number));
    let next = after[0].1;
    let file = next.file ^ usize::from(next.offset == STEP as usize);
    let previous = before.last().filter(|(_, place)| place.file == file);
    let offset = previous.map_or(STEP as usize, |(batch, place)| place.offset + batch.step());
    Place { file, offset }
}
