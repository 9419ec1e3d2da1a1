//! The cost of sessions in the apply stage, without a node.
//!
//! `sessions_apply` applies the same commands to a trivial state machine: alone, inside `Sessions`
//! as plain commands, and as numbered commands of one session. Each entry has a log time of its
//! own, so no command takes the fast path for consecutive commands. `sessions_snapshot` captures a
//! full table, which is the time for which a snapshot holds up the apply stage.

use std::io;

use criterion::{BatchSize, Criterion, Throughput, criterion_group};
use ringraft::bench::RepeatedCommand;
use ringraft::machine::TestLog;
use ringraft::session::{Answer, Request, SessionLimits, Sessions};
use ringraft::{Batch, CapturedState, StateMachine};

const BATCH_ENTRIES: u64 = 1024;

/// Counts commands, and answers with the count.
#[derive(Default)]
struct Count(u64);

impl StateMachine for Count {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((_, reply)) = batch.next() {
            self.0 += 1;
            reply.extend_from_slice(&self.0.to_le_bytes());
        }
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let count = self.0;
        Ok(Box::new(move |to| to.write_all(&count.to_le_bytes())))
    }
}

fn empty_table() -> Sessions<Count> {
    Sessions::new(Count::default(), SessionLimits::DEFAULT)
}

fn encode(request: Request) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(&mut bytes);
    bytes
}

fn open_session(log: &mut TestLog, machine: &mut Sessions<Count>) -> u64 {
    let replies = log.apply(machine, [encode(Request::Open)]);
    match Answer::decode(&replies.expect("it is applied")[0]) {
        Answer::Opened { session, .. } => session,
        other => panic!("no session was opened: {other:?}"),
    }
}

fn numbered(session: u64, sequence: u64) -> Request {
    Request::Numbered {
        session,
        sequence,
        acked_below: Some(1),
    }
}

fn apply(c: &mut Criterion) {
    let mut with_session = empty_table();
    let session = open_session(&mut TestLog::default(), &mut with_session);
    let cases: [(&str, &mut dyn StateMachine, Option<Request>); 3] = [
        ("alone", &mut Count::default(), None),
        ("plain", &mut empty_table(), Some(Request::Plain)),
        ("numbered", &mut with_session, Some(numbered(session, 1))),
    ];
    let mut group = c.benchmark_group("sessions_apply");
    group.throughput(Throughput::Elements(BATCH_ENTRIES));
    for (name, machine, header) in cases {
        let mut entries = RepeatedCommand::new(header);
        let mut count = 0u64;
        group.bench_function(name, |b| {
            b.iter(|| {
                let reply = entries.apply(machine, BATCH_ENTRIES);
                count += BATCH_ENTRIES;
                // A table that refused the commands would look fast.
                assert!(reply.expect("no error").starts_with(&count.to_le_bytes()));
            });
        });
    }
    group.finish();
}

fn snapshot(c: &mut Criterion) {
    let mut log = TestLog::default();
    let mut machine = empty_table();
    for _ in 0..10_000 {
        let session = open_session(&mut log, &mut machine);
        let commands = (1..=8).map(|sequence| encode(numbered(session, sequence)));
        log.apply(&mut machine, commands).expect("they are applied");
    }
    c.bench_function("sessions_snapshot/10000_sessions_of_8_answers", |b| {
        let capture = |()| machine.snapshot().expect("it is captured");
        b.iter_batched(|| (), capture, BatchSize::PerIteration);
    });
}

criterion_group!(cases, apply, snapshot);

fn main() {
    benches::announce("sessions");
    cases();
    Criterion::default().configure_from_args().final_summary();
}
