//! Fuzzes message heads, forwarded proposals, the runs of commands in an append, and the preamble
//! of a snapshot.
//!
//! Checked: arbitrary bytes are decoded or refused without a panic, and a decoded head that is
//! encoded again decodes to the same message.

use ringraft::fuzzing::{message_heads, reread, reread_forwarded, reread_presence};

pub(super) fn check(data: &[u8]) {
    let Some((&kind, head)) = data.split_first() else {
        return;
    };
    super::preamble::check(data);
    super::runs::check_run(kind, head);
    if let Some(first) = reread_presence(kind, head) {
        assert_eq!(reread_presence(kind, &first), Some(first));
    }
    assert!(reread_forwarded(head).is_none_or(|again| again == head));
    let Some(first) = reread(kind, head) else {
        return;
    };
    assert_eq!(first.kind, kind, "{}", first.text);
    assert_eq!(first.head.len(), head.len(), "{}", first.text);
    let again = reread(first.kind, &first.head).expect("an encoded head decodes");
    assert_eq!(again, first);
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let words = |words: &[u64]| words.iter().flat_map(|word| word.to_le_bytes()).collect();
    let presence: [(u8, Vec<u8>); 3] = [
        (0xE0, words(&[4, 1 << 32 | 7, 100, 200, 1 << 32 | 2])),
        (0xE1, words(&[7])),
        (0xE2, words(&[1 << 32 | 7, 1, 100, 200])),
    ];
    let run = (3, vec![4, 7, 10, 0x81, 1, 8, 9, 1]);
    let versioned = (0xE0, words(&[6, 1 << 32 | 7, 100, 200, 6 << 34 | 2, 9, 3]));
    let outputs = (47, words(&[9, 4, 0x50, 1, 1, 2, 0xD1]));
    let heads = message_heads()
        .into_iter()
        .chain(presence)
        .chain([run, versioned, outputs]);
    heads
        .map(|(kind, head)| [&[kind][..], &head].concat())
        .chain(super::preamble::seeds())
        .collect()
}
