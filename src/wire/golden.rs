//! The bytes of every frame head, as `golden.txt` records them: a later version must read and write
//! the same.

use std::fmt::Write;

use storage::{HistoryId, Incarnation, Proposer, SnapshotId};

use crate::raft::Delays;
use crate::types::StateDigest;
use crate::wire::delays::{self, DELAYS};
use crate::wire::digest::{self, DIGEST, DigestMessage};
use crate::wire::entry_mark::{self, ENTRY_MARK, EntryMark, MarkMessage};
use crate::wire::host_heartbeat::{self, HOST_HEARTBEAT, HostHeartbeat};
use crate::wire::level::Level;
use crate::wire::piece::{self, PIECE, Piece};
use crate::wire::presence::{self, Announcement, GroupRefusal, Opening};
use crate::wire::ready::{self, READY, ReadyMessage};
use crate::wire::tests::every_message;
use crate::wire::time::{self, TIME, TimeMessage};
use crate::wire::transfer::{self, TransferMessage};
use crate::wire::{FORWARD, Head, MEMBER_MESSAGE, encode, forward};

const GOLDEN: &str = include_str!("golden.txt");

/// One line per frame: its kind, the bytes of its head, and its meaning.
fn lines() -> String {
    let mut lines = String::new();
    let mut add = |kind: u8, head: &[u8], meaning: &dyn std::fmt::Debug| {
        let hex: String = head.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(lines, "{kind:#04x} {hex} {meaning:?}").expect("a string takes all");
    };
    for message in every_message() {
        let mut head = Head::default();
        let kind = encode(&message, &mut head);
        add(kind, head.as_ref(), &message);
    }
    add(
        FORWARD,
        forward(7, Proposer(5)).as_ref(),
        &"forward: term 7, origin 5",
    );
    let (first, last, bytes, offset) = (5, 7, 1 << 40, 1 << 32);
    let id = SnapshotId {
        index: 9,
        term: 3,
        bytes: 1 << 33,
        digest: 0xD1,
    };
    for message in [
        TransferMessage::Offer { id },
        TransferMessage::Fetch { id, offset },
        TransferMessage::Chunk { id, offset },
        TransferMessage::Written { id, offset },
        TransferMessage::Done { id },
        TransferMessage::Busy { id },
        TransferMessage::FetchRecords { first, last, bytes },
        TransferMessage::Records { first, last },
    ] {
        let (kind, head) = transfer::encode(message);
        add(kind, head.as_ref(), &message);
    }
    let opening = Opening {
        announcement: Announcement {
            group: 6,
            incarnation: Incarnation(0xA1),
            history: crate::life_cycle::rules::History {
                id: HistoryId(0xF0),
                is_tentative: false,
            },
            kind: 2,
            version: 1,
            service: 0,
            replaces: true,
            has_joined: false,
            level: Level::from_bits(0),
            place: Default::default(),
            command_version: 0,
        },
        number: 4,
    };
    add(
        presence::ANNOUNCE,
        &presence::announce(&[opening]),
        &opening,
    );
    add(
        presence::WITHDRAW,
        presence::withdraw(6).as_ref(),
        &"withdraw group 6",
    );
    let refusal = GroupRefusal::Incarnation {
        ours: Incarnation(1),
        theirs: Incarnation(2),
    };
    add(
        presence::REFUSE,
        presence::refuse(6, 4, refusal).as_ref(),
        &refusal,
    );
    let heartbeat = HostHeartbeat {
        interval_us: 200_000,
        ..HostHeartbeat::default()
    };
    add(
        HOST_HEARTBEAT,
        host_heartbeat::encode(heartbeat).as_ref(),
        &"host heartbeat, the next in 200 ms",
    );
    let (version, value) = (2, 0xD16E57);
    let message = DigestMessage {
        index: 9,
        digest: StateDigest { version, value },
        asks: true,
    };
    add(DIGEST, digest::encode(message).as_ref(), &message);
    let mark = EntryMark {
        index: 9,
        term: 4,
        time_us: 1_000,
        proposer: Proposer(2 << 32),
    };
    let message = MarkMessage { mark, asks: true };
    add(ENTRY_MARK, entry_mark::encode(message).as_ref(), &message);
    let (token, log_us) = (7, 1_000);
    for message in [
        TimeMessage::Question { token },
        TimeMessage::Answer { token, log_us },
    ] {
        add(TIME, time::encode(message).as_ref(), &message);
    }
    let (index, is_ready) = (9, true);
    for message in [
        ReadyMessage::Question { token, index },
        ReadyMessage::Answer { token, is_ready },
    ] {
        add(READY, ready::encode(message).as_ref(), &message);
    }
    let report = Delays {
        disk_us: 1,
        write_us: 2,
        apply_us: 3,
        applied: 9,
    };
    add(DELAYS, delays::encode(report).as_ref(), &report);
    let mut placed = opening;
    placed.announcement.place = crate::life_cycle::rules::Place {
        address: 0xB1,
        recorded_address: 0xB2,
    };
    let head = presence::announce(&[placed]);
    add(
        presence::ANNOUNCE,
        &head,
        &"the opening above, with a place",
    );
    let wall_us = 1_000;
    let message = TimeMessage::WallClock { token, wall_us };
    add(TIME, time::encode(message).as_ref(), &message);
    placed.announcement.command_version = 3;
    let head = presence::announce(&[placed]);
    add(
        presence::ANNOUNCE,
        &head,
        &"the opening with a place, and version 3 of the commands",
    );
    let head = host_heartbeat::encode(HostHeartbeat {
        asks_for_pieces: true,
        ..heartbeat
    });
    add(
        HOST_HEARTBEAT,
        head.as_ref(),
        &"host heartbeat that asks for pieces",
    );
    let part = Piece {
        kind: 9,
        offset: 1,
        total: 2,
        head: &[7],
    };
    add(PIECE, piece::encode(part).as_ref(), &part);
    let message = digest::OutputsMessage {
        index: 9,
        outputs: digest::OutputDigest {
            after: 4,
            sum: 0x50,
        },
        state: Some(StateDigest { version, value }),
        asks: true,
    };
    add(
        digest::OUTPUTS,
        digest::encode_outputs(message).as_ref(),
        &message,
    );
    add(MEMBER_MESSAGE, &[], &"message of the embedder");
    let head = host_heartbeat::encode(HostHeartbeat {
        lag_us: 500_000,
        ..heartbeat
    });
    add(
        HOST_HEARTBEAT,
        head.as_ref(),
        &"host heartbeat with a lag of 500 ms",
    );
    lines
}

/// After an intended change, with a new protocol version: `UPDATE=1 cargo test --lib wire::golden`.
#[test]
fn frames_keep_their_bytes() {
    let lines = lines();
    if std::env::var_os("UPDATE").is_some() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/wire/golden.txt");
        std::fs::write(path, &lines).expect("the source can be written");
        return;
    }
    // The meaning is for the reader.
    let bytes = |line: &str| line.split(' ').take(2).collect::<Vec<_>>().join(" ");
    for (ours, golden) in lines.lines().zip(GOLDEN.lines()) {
        assert_eq!(bytes(ours), bytes(golden), "{ours}");
    }
    assert_eq!(lines.lines().count(), GOLDEN.lines().count());
}
