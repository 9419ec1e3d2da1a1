//! Fuzzes the messages between `ringraft-client` and a node. The first byte is the kind of frame;
//! any other means the reply to a fetch. The whole input is also read as the session table of a
//! snapshot, and as the answer of one.
//!
//! Checked: arbitrary bytes are decoded or refused without a panic, and whatever is decoded encodes
//! to the same bytes. Each decoded command gets a header for `Sessions`. The target `frames` covers
//! the frames around them, and the hello.

use std::io;
use std::time::Duration;

use ringraft::session::{Answer, SessionLimits, Sessions};
use ringraft::{Batch, CapturedState, StateMachine};
use ringraft_session::wire::{
    self, Call, Claim, Commands, Consistency, FeedEvent, Fetch, GroupNumber, Outcome, Response,
    Role, Status,
};
use ringraft_session::{NodeId, Position, RandomHalf, Request};

pub(super) fn check(data: &[u8]) {
    if let Some((&kind, body)) = data.split_first()
        && let Some(again) = encode_again(kind, body)
    {
        assert_eq!(again, body);
    }
    if let Some(again) = write_table_again(data) {
        assert!(data.starts_with(&again));
    }
    let (answer, mut again) = (Answer::decode(data), Vec::new());
    answer.encode(&mut again);
    assert!(answer == Answer::Malformed || again == data);
}

struct Stateless;

impl StateMachine for Stateless {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        Ok(Box::new(|_| Ok(())))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

fn write_table_again(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let (mut sessions, mut out) = (Sessions::new(Stateless, SessionLimits::DEFAULT), Vec::new());
    sessions.restore(&mut bytes).ok()?;
    sessions.snapshot().expect("captured")(&mut out).expect("written");
    Some(out)
}

/// A table with session 7, which has a key and one short answer.
fn table_with_a_key() -> Vec<u8> {
    let mut table = b"RGSESS02".to_vec();
    SessionLimits::DEFAULT.encode(&mut table);
    table.extend(
        [1, 0, 1, 7, 9, 1000, 3, 0x4b]
            .map(u64::to_le_bytes)
            .as_flattened(),
    );
    table.extend(b"\x01\0\0\0\0\0\0\0\x02ok\0\0\0\0\0\0\0\0");
    assert_eq!(write_table_again(&table).as_ref(), Some(&table));
    table
}

fn encode_again(kind: u8, mut body: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    match kind {
        wire::COMMANDS => {
            let commands = Commands::decode(body)?;
            assert!(commands.iter().count() <= wire::MAX_COMMANDS);
            Commands {
                packed: &[],
                ..commands
            }
            .encode(&mut out);
            let (session, acked_below) = (commands.session, Some(commands.acked_below));
            for (sequence, command) in commands.iter() {
                Request::Numbered {
                    session,
                    sequence,
                    acked_below,
                }
                .encode(&mut Vec::new());
                wire::put_bytes(&mut out, command);
            }
        }
        wire::CALL => Call::decode(body).map(|(id, call)| call.encode(id, &mut out))?,
        wire::OPEN_STREAM | wire::NO_GROUP => GroupNumber::decode(body)?.encode(&mut out),
        wire::STATUS => Status::decode(body)?.encode(&mut out),
        wire::ANSWERS => {
            while let Some(response) = Response::decode(&mut body) {
                assert_eq!(response.number(response.value) as u32, response.id);
                response.encode(&mut out);
            }
            out.extend(body);
        }
        _ => {
            while let Some(item) = wire::take_item(&mut body) {
                wire::put_item(
                    &mut out,
                    item.index,
                    item.time_us,
                    item.position,
                    item.event,
                );
            }
            out.extend(Position::from_bytes(body).ok()?.to_bytes());
        }
    }
    Some(out)
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let seed = |kind: u8, encode: &dyn Fn(&mut Vec<u8>)| {
        let mut seed = vec![kind];
        encode(&mut seed);
        assert_eq!(encode_again(kind, &seed[1..]).as_deref(), Some(&seed[1..]));
        seed
    };
    let (session, position) = (7, Position::at(9));
    let commands = Commands {
        session,
        first: 5,
        acked_below: 3,
        packed: b"\x02\0\0\0hi\0\0\0\0",
    };
    let status = Status {
        cluster: 77,
        group: 0,
        node: NodeId(2),
        max_in_flight: 4096,
        max_request_bytes: 1 << 20,
        role: Role::Leader,
        has_sessions: true,
        generation: 1,
        uid: 0,
        random_half: RandomHalf::NONE,
    };
    let response = Response {
        is_call: false,
        id: 5,
        outcome: Outcome::Done,
        value: 9,
        bytes: b"ok",
    };
    let events = [
        FeedEvent::Command {
            session: Some(session),
            command: b"hi",
        },
        FeedEvent::Timer { key: 1, due_us: 2 },
        FeedEvent::SessionEnded { session },
        FeedEvent::Output(b"sold"),
    ];
    let consistency = Consistency::BoundedStaleness {
        max_age: Duration::from_secs(1),
        max_lag: 4,
    };
    let calls = [
        Call::Open,
        Call::Cancel,
        Call::Hold(wire::Hold {
            name: "export",
            from: position,
            max_bytes: 1 << 30,
        }),
        Call::Keep {
            session,
            acked_below: 3,
        },
        Call::Close { session },
        Call::Read {
            consistency,
            query: b"7",
        },
        Call::Fetch(Fetch {
            position,
            wait_ms: 1000,
            outputs_only: true,
        }),
    ];
    let mut seeds = vec![
        seed(wire::COMMANDS, &|out| commands.encode(out)),
        seed(wire::STATUS, &|out| status.encode(out)),
        seed(wire::ANSWERS, &|out| {
            (0..2).for_each(|_| response.encode(out))
        }),
        seed(0, &|out| {
            events
                .iter()
                .for_each(|event| wire::put_item(out, 8, 1000, position, *event));
            out.extend(position.to_bytes());
        }),
    ];
    seeds.extend(calls.map(|call| seed(wire::CALL, &|out| call.encode(1, out))));
    let claim = Claim {
        session,
        key: 0x4b,
        acked_below: 3,
        keep_alive_ms: 1000,
        closes: false,
    };
    seeds.extend([
        seed(wire::CALL, &|out| Call::Claim(claim).encode(1, out)),
        table_with_a_key(),
        seed(wire::OPEN_STREAM, &|out| GroupNumber(7).encode(out)),
        seed(wire::NO_GROUP, &|out| GroupNumber(7).encode(out)),
    ]);
    seeds
}
