//! The memory that a typed service takes for a request, for a snapshot, and for a malformed
//! message.

use benches::{Shape, Tally, TaskLoad, TypedCall};
use ringraft::machine::TestLog;
use ringraft::options::Flush;
use ringraft::typed::{App, Context, Machine, decode, encode_command, machine};
use ringraft::{Consistency, StateMachine};
use test_support::allocator::{allocations, allocations_of_thread, peak_of};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counters {
    counts: imbl::OrdMap<String, i64>,
}

impl App for Counters {
    type Command = String;
    type Reply = ();
    type Query = ();
    type QueryReply = ();
    type Event = ();

    fn apply(&mut self, name: String, _: &mut Context<'_, Self>) {
        *self.counts.entry(name).or_default() += 1;
    }

    fn query(&self, (): ()) {}
}

/// The deserializers of `imbl` allocate for as many items as a message claims.
#[test]
fn a_message_that_claims_more_items_than_it_has_allocates_nothing_for_them() {
    let _alone = super::ALONE.lock();
    let claim = b"\x01\xdf\x00\x10\x00\x00";
    let (decoded, bytes) = peak_of(|| decode::<imbl::OrdMap<String, i64>>(claim));
    assert!(decoded.is_err() && bytes < 1 << 20, "{bytes} bytes");
}

/// The state machine decodes a text on each of three nodes, and the proposer once more.
#[test]
fn a_command_of_a_replica_allocates_only_for_its_own_fields() {
    const REQUESTS: u64 = 10_000;
    let _alone = super::ALONE.lock();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let shape = Shape {
        flush: Flush::Never,
        ..Shape::default()
    };
    let cluster = shape.start_with(dir.path(), || machine(Tally::default()));
    let read = TypedCall::Read(Consistency::Linearizable);
    for (call, texts) in [(TypedCall::Propose, 4), (read, 1)] {
        let load = TaskLoad::typed(cluster.leader(), 64, 16).calling(call);
        let round = |_| {
            let before = allocations();
            assert_eq!(load.run_commands(REQUESTS).writes.failed, 0);
            (allocations() - before) as f64 / REQUESTS as f64
        };
        // Buffers grow in the first rounds, and each round starts a runtime.
        let mut rounds = (0..50).map(round);
        assert!(rounds.any(|each| each < f64::from(texts) + 0.1));
    }
}

#[test]
fn a_snapshot_and_the_next_write_do_not_copy_the_state() {
    const KEYS: u32 = 5_000;
    let readme = include_str!("../../README.md");
    assert!(readme.contains("    counts: imbl::OrdMap<String, i64>,\n}"));
    let _alone = super::ALONE.lock();
    let add = |key: u32| encode_command::<Counters>(&key.to_string()).expect("encoded");
    let (mut machine, mut log) = (Machine::new(Counters::default()), TestLog::default());
    log.apply(&mut machine, (0..KEYS).map(add))
        .expect("applied");
    let mut expected = Vec::new();
    machine.snapshot().expect("captured")(&mut expected).expect("written");

    let before = allocations_of_thread();
    let captured = machine.snapshot().expect("captured");
    log.apply(&mut machine, [add(7)]).expect("applied");
    let allocations = allocations_of_thread() - before;
    assert!(allocations < u64::from(KEYS / 20), "{allocations}");

    let mut written = Vec::new();
    captured(&mut written).expect("written");
    assert!(written == expected, "the snapshot has a later write");
}
