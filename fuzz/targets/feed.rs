//! Fuzzes the positions of a feed, its files of feed records, and the file of the holds.
//!
//! Checked: arbitrary bytes are decoded or refused without a panic, and what was decoded is encoded
//! as the same bytes. A reader of a file that the bytes have overwritten gets feed records of the
//! requested entries, or a gap that the scrub finds too.

use ringraft::feed::Position;
use storage::feed::{
    Cursor, FeedCheck, FeedReadError, FeedRecord, FeedRecords, FeedStart, FeedWriter,
};
use storage::{HoldsFile, Memory, StoredHold};

const LAST: u64 = 8;

pub(super) fn check(data: &[u8]) {
    if let Ok(position) = Position::from_bytes(data) {
        assert!(position.to_bytes() == data && position.index() > 0);
    }
    let mut encoded = Vec::new();
    FeedRecords(data).for_each(|(index, feed_record)| feed_record.encode(index, &mut encoded));
    assert!(data.starts_with(&encoded));
    check_file_of_feed_records(data);
    check_holds(data);
}

fn overwrite(bytes: &mut [u8], data: &[u8]) {
    let len = bytes.len().min(data.len());
    bytes[..len].copy_from_slice(&data[..len]);
}

fn check_file_of_feed_records(data: &[u8]) {
    let Some((&at, data)) = data.split_first() else {
        return;
    };
    let (dir, feed_record) = (Memory::new(1), FeedRecord::Output(b"trade"));
    let start = FeedStart {
        applied: 0,
        has_sessions: false,
        is_inherited: false,
        segment_bytes: 4096,
    };
    let mut writer = FeedWriter::open(dir.clone(), false, start).expect("opened");
    for index in 1..=LAST {
        writer.add_feed_record(index, feed_record);
        writer.write(index, |_| 1).expect("written");
    }
    let name = format!("feed/{:020}.notes", 1);
    let damaged = dir.damage(&name, |bytes| overwrite(&mut bytes[at.into()..], data));
    damaged.expect("it exists");
    let mut check = FeedCheck::begin(writer.files()).expect("it has a file");
    let steps = (0..LAST).filter_map(|_| check.step(writer.files(), 1).expect("readable").lost);
    let has_losses = steps.count() > 0;
    assert!(check.is_finished());
    let mut cursor = Cursor::default();
    for first in 1..=LAST {
        match writer.files().read(&mut cursor, first, LAST) {
            // The fuzzer may forge checksums, so only the indexes are certain.
            Ok(batch) => {
                assert!(FeedRecords(&batch.bytes).all(|it| (first..=batch.last).contains(&it.0)))
            }
            Err(error) => {
                assert!(has_losses && matches!(error, FeedReadError::Gap { next } if next > first))
            }
        }
    }
}

fn check_holds(data: &[u8]) {
    let (dir, sync) = (Memory::new(1), false);
    let file = HoldsFile { dir, sync };
    if let Some(holds) = StoredHold::decode_all(data) {
        file.write(&holds).expect("they fit");
        assert_eq!(file.read().expect("intact"), holds);
    }
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let mut feed_records = Vec::new();
    FeedRecord::Fired(9).encode(3, &mut feed_records);
    FeedRecord::Output(b"trade").encode(3, &mut feed_records);
    let holds = b"\x01\0\0\0\x40\0\0\0\0\x06ticker";
    vec![
        Position::at(7).to_bytes().into(),
        feed_records,
        holds.into(),
        vec![0; 100],
    ]
}
