//! Groups that begin with existing data.

use std::assert_matches;
use std::fs::File;
use std::io::ErrorKind::{InvalidInput, Unsupported, WriteZero};
use std::path::PathBuf;

use ringraft::Host;
use ringraft::machine::{DurableState, TestLog};
use ringraft::offline::{BackupOrigin, write_backup};
use ringraft::session::{Session, SessionLimits, Sessions};

use super::backup::{Memos, memos};
use super::history::add_learner;
use super::on_disk::Tally;
use super::*;

fn write(places: &Places, mut machine: impl StateMachine, origin: BackupOrigin) -> PathBuf {
    let path = places.dir.path().join("backup");
    let mut file = File::create(&path).expect("created");
    write_backup(&mut machine, origin, &mut file).expect("written");
    path
}

#[test]
fn initial_members_and_a_later_member_have_the_existing_data() {
    // The second state ends with a full chunk.
    for (index, term, bytes) in [(1, 1, 100_000), (1 << 59, 1 << 59, 128 << 10)] {
        let mut places = Places::new();
        let existing = "x".repeat(bytes);
        let origin = BackupOrigin::new(0).index(index).term(term);
        let file = write(&places, Memos(existing.clone().into()), origin);
        let start =
            |builder: ringraft::Builder| builder.start(Memos::default()).expect("it starts");
        let mut nodes = Vec::from([1, 2, 3].map(|id| {
            assert_eq!(places.builder(id).restore(&file).expect("restored"), index);
            start(places.builder(id))
        }));
        lead(&nodes, 1);
        assert!(commit(&nodes[1], b"+").index > index);
        assert!(nodes[1].status().term > term);
        add_learner(&nodes[0], &mut places);
        nodes.push(start(places.learner(&nodes[0])));
        nodes[1].shutdown().expect("an orderly end");
        nodes[1] = start(places.builder(2));
        for node in &nodes {
            assert_eq!(memos(node).strip_prefix(&existing), Some("+"));
        }
    }
}

#[test]
fn a_group_of_a_host_begins_with_a_state_on_disk_inside_sessions() {
    let (places, disk) = (Places::new(), Arc::default());
    let in_sessions = |tally| Sessions::new(tally, SessionLimits::default());
    let mut existing = Tally::on(&disk);
    TestLog::default()
        .apply(&mut existing, ["a", "b"])
        .expect("applied");
    let file = write(
        &places,
        in_sessions(existing),
        BackupOrigin::new(7).index(40),
    );
    let checkpoint = Tally::on(&disk).load_checkpoint().expect("intact");
    assert_eq!(checkpoint.map(|it| it.index()), Some(40));

    let member = &places.members[0];
    let host = Host::builder(member.id, places.path(1), &member.addr, "places");
    let host = host.start().expect("it starts");
    let group = || {
        host.group(7, vec![member.clone()])
            .one_of_many()
            .backup(&file)
    };
    let empty = || Tally::on(&Arc::default());
    let error = group().start(empty()).expect_err("without Sessions");
    assert_matches!(error, StartError::StateMachineKind { .. }, "{error}");
    let node = group().start(in_sessions(empty())).expect("it starts");
    let mut session = Session::open([node], DEADLINE).expect("it opens");
    assert_eq!(session.propose(b"c").expect("applied"), 3_u64.to_le_bytes());
}

#[test]
fn a_backup_that_cannot_be_written_is_an_error() {
    let origin = BackupOrigin::new(0);
    let mut full = [0; 600];
    let mut refuse = |machine: &mut dyn StateMachine, origin, kind, text| {
        let error = write_backup(machine, origin, &mut &mut full[..]).expect_err("refused");
        assert!(
            error.kind() == kind && error.to_string().contains(text),
            "{error}"
        );
    };
    let memos = &mut Memos(vec![7; 1000]);
    for value in [0, (1 << 59) + 1] {
        refuse(
            memos,
            origin.index(value),
            InvalidInput,
            "BackupOrigin::index",
        );
        refuse(
            memos,
            origin.term(value),
            InvalidInput,
            "BackupOrigin::term",
        );
    }
    refuse(
        &mut Machine::default(),
        origin,
        Unsupported,
        "StateMachine::snapshot",
    );
    refuse(memos, origin, WriteZero, "write");

    let places = Places::new();
    let file = places.dir.path().join("backup");
    std::fs::write(&file, full).expect("written");
    let error = places.builder(1).restore(file).expect_err("incomplete");
    assert!(error.to_string().contains("truncated"), "{error}");
}
