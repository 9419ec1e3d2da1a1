//! The case `changes`: a state on disk whose last round of memos is after its checkpoint, in saved
//! changes. They are read here by `docs/file_format.md`, without the code under test.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use ringraft::feed::Position;

use super::memos::saved_batches;
use super::{feed, with_case};
use crate::release::files;

/// The state has the memos of these entries, so `the_library_reads_what_each_release_stored` would
/// find them twice if a start took their timers and sessions from the log.
#[test]
fn the_saved_changes_have_every_part_and_restore_the_feed() {
    with_case("3b790237", "changes", |case, dir| {
        let batches = saved_batches(&dir.join("1.state")).expect("read");
        let (mut due_times, mut kinds) = (BTreeSet::new(), BTreeSet::new());
        for batch in &batches {
            assert_eq!(batch.changes[4..8], [1, 0, 1, 0], "the two versions");
            let mut rest = &batch.changes[40..];
            let timers = take_part(&mut rest).chunks(16);
            due_times.extend(timers.map(|timer| number(&timer[8..])));
            take_part(&mut rest); // The feed records.
            while let Some(&kind) = rest.first() {
                kinds.insert(kind);
                rest = &rest[9..];
                if kind != 0 {
                    rest = &rest[12..];
                    take_part(&mut rest); // The header.
                    take_part(&mut rest); // The reply.
                }
            }
        }
        let latest = case.groups[0].timers.iter().flatten().max();
        assert!(due_times.contains(latest.expect("a timer")));
        assert!(due_times.contains(&u64::MAX), "no timer is removed");
        assert_eq!(kinds, [0, 1, 2].into(), "times, requests and claims");

        let checkpoint = number(&batches[0].changes[8..]);
        assert!(0 < checkpoint);
        cut_feed_after(dir, checkpoint);
        let running = case.start(dir);
        let items = feed::read(&case, &running.groups[0][0], Position::at(1));
        assert!(items.starts_with(&case.feed));
        running.shut_down();
    });
}

/// Does what a power failure may do: the files of the feed lose their blocks after the checkpoint.
fn cut_feed_after(dir: &Path, checkpoint: u64) {
    for file in files(dir, ".notes") {
        let (bytes, mut end) = (fs::read(&file).expect("read"), 0);
        while bytes[end..].starts_with(b"rrf") && number(&bytes[end + 16..]) <= checkpoint {
            end += 44 + number(&bytes[end + 32..]) as usize;
        }
        fs::write(file, &bytes[..end]).expect("written");
    }
}

fn take_part<'a>(from: &mut &'a [u8]) -> &'a [u8] {
    let (part, rest) = from[8..].split_at(number(from) as usize);
    *from = rest;
    part
}

fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("eight bytes"))
}
