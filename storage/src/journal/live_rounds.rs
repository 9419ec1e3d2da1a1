//! Finds the rounds that a replay needs, and tells a torn end of the journal from damage.
//!
//! A round declares entries void only after their files were flushed, so any intact round can be
//! believed. What lies before the first live entry is not needed, and may be damaged.

use crate::journal::format::{Entry, Round, STEP};

/// The rounds from the first live entry up to the first hole. Nothing after it was acknowledged.
pub(super) struct LiveRounds<'a> {
    rounds: Vec<Round<'a>>,
    live_from: u64,
}

/// A position in the journal.
#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The index of the file.
    pub(super) file: usize,
    pub(super) offset: usize,
}

impl<'a> LiveRounds<'a> {
    /// Fails with the place of a missing live round, if a later one vouches for it.
    pub(super) fn find(files: &'a [Vec<u8>; 2], salt: u64) -> Result<Self, Place> {
        let intact = intact_rounds(files, salt);
        let all = || intact.iter().map(|(round, _)| *round);
        let live_from = all().map(|round| round.live_from).max().unwrap_or(0);
        let (mut rounds, mut end) = (Vec::new(), live_from);
        for round in all() {
            if round.first <= end && end < round.end() {
                end = round.end();
                rounds.push(round);
            }
        }
        if all().any(|round| round.vouches_for(end)) {
            return Err(place_of_missing(&intact, end));
        }
        Ok(Self { rounds, live_from })
    }

    /// The live entries with their numbers, in order.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u64, Entry<'a>)> {
        let entries = self.rounds.iter().flat_map(Round::entries);
        entries.filter(|(number, _)| *number >= self.live_from)
    }
}

/// The intact rounds of both files, by their numbers. Those of a file's earlier turns are void.
fn intact_rounds(files: &[Vec<u8>; 2], salt: u64) -> Vec<(Round<'_>, Place)> {
    let mut found = Vec::new();
    for (file, bytes) in files.iter().enumerate() {
        for offset in (STEP as usize..bytes.len()).step_by(STEP as usize) {
            let round = Round::decode(&bytes[offset..], salt);
            found.extend(round.map(|round| (round, Place { file, offset })));
        }
    }
    found.sort_by_key(|(round, _)| (round.first, round.count));
    found
}

/// Where the hole with this entry begins. An intact round follows it.
fn place_of_missing(intact: &[(Round<'_>, Place)], number: u64) -> Place {
    let (before, after) = intact.split_at(intact.partition_point(|it| it.0.first <= number));
    let next = after[0].1;
    let file = next.file ^ usize::from(next.offset == STEP as usize);
    let previous = before.last().filter(|(_, place)| place.file == file);
    let offset = previous.map_or(STEP as usize, |(round, place)| place.offset + round.step());
    Place { file, offset }
}
