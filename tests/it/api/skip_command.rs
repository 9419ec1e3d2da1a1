//! A command at which the state machine fails on every node, and the way out that docs/operating.md
//! describes.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringraft::error::{Fault, ProposeError};
use ringraft::feed::Position;
use ringraft::machine::SessionEnd;
use ringraft::session::{Request, Session, SessionLimits, Sessions};
use ringraft::{Batch, Consistency, NodeId, ServeOptions, StateMachine};
use ringraft_client::{Client, Options};
use storage::inspect::{Skippable, inspect, skippable};
use test_support::programs::ringraft;

use crate::api::Rig;
use crate::api::on_disk::start_single;
use crate::api::timers::fired;
use crate::api::{Places, answer, block_on, commit, read};
use crate::{until, until_some};

/// Runs the document's command on the directory of a node that is stopped, and returns its output.
fn repair(path: &Path, index: u64) -> String {
    let document = include_str!("../../../docs/operating.md");
    let mut lines = document.lines();
    let line = lines.find(|line| line.starts_with("ringraft repair --unsafe-skip-command"));
    let line = line.expect("the document has the command");
    let mut words = line.split_whitespace().skip(1).map(|word| match word {
        "4711" => index.to_string(),
        "/var/lib/counter" => path.display().to_string(),
        word => word.to_owned(),
    });
    let done = Command::new(ringraft()).args(&mut words).output();
    let done = done.expect("it runs");
    assert!(done.status.success(), "{done:?}");
    String::from_utf8_lossy(&done.stdout).into()
}

fn skip(rig: &Rig, id: u32, index: u64) {
    let output = repair(&rig.path(id), index);
    assert!(output.contains("is skipped: panic"), "{output}");
}

/// Waits until the state machines of a majority have failed, and stops all nodes. Returns the index
/// that the faults name. The last node may not learn that the command is committed, and waits for a
/// leader.
fn until_failed(rig: &mut Rig) -> u64 {
    let indexes = until_some("a majority has failed", || {
        let faults = rig.nodes.iter().filter_map(|node| node.status().error);
        let indexes = faults.map(|fault| match fault {
            Fault::StateMachine(error) => error.index,
            other => panic!("{other}"),
        });
        Some(indexes.collect::<Vec<u64>>()).filter(|indexes| indexes.len() >= 2)
    });
    for id in 1..=3 {
        let _ = rig.take(id).shutdown(); // The fault again, if it has one.
    }
    assert!(
        indexes.iter().all(|index| *index == indexes[0]),
        "{indexes:?}"
    );
    indexes[0]
}

#[test]
fn a_command_that_stops_every_node_can_be_skipped_on_all_of_them() {
    let mut rig = Rig::named();
    rig.start_all("1 2 3", "1 2 3");
    let position = super::feed::commit_and_position(rig.leader(), b"before");
    let fatal = rig.leader().propose(b"panic").expect("there is room");
    let index = until_failed(&mut rig);
    assert_eq!(answer(fatal), Err(ProposeError::Unknown));
    rig.start_all("1 2 3", "1 2 3");
    assert_eq!(until_failed(&mut rig), index, "a restart does not help");

    skip(&rig, 1, index);
    skip(&rig, 2, index);
    rig.start_all("1 2 3", "1 2 3");
    until("the first two go on", || {
        let leader = rig.node(1).leader();
        leader.is_some() && leader == rig.node(2).leader()
    });
    commit(rig.leader(), b"after");
    // The third would apply the command if it could: it is kept out until it skips it, too.
    until("the third is refused", || {
        let refusals = rig.status(3).refusals;
        refusals.len() == 2 && refusals[0].reason.contains("skips a command")
    });
    assert_eq!(rig.node(3).leader(), None);
    rig.stop(3);
    skip(&rig, 3, index);
    rig.start(3, "1 2 3");

    // A new node gets the whole log, and skips the command as well.
    rig.start(4, "");
    rig.add(4);
    let last = commit(rig.leader(), b"last").index;
    for id in 1..=4 {
        until("all have applied the last command", || {
            rig.status(id).applied >= last
        });
        let (node, journal) = (rig.node(id), rig.journal(id));
        assert_eq!(node.status().id, NodeId(id));
        assert_eq!(journal.commands(), [&b"before"[..], b"after", b"last"]);
        node.subscribe_at(position)
            .expect("the history is the same");
    }
}

/// Each command sets the timers 7 and 8. It fails when the first one fires, and counts the other.
#[derive(Default)]
struct Alarms(u64);

impl StateMachine for Alarms {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            let now_us = entry.time_us;
            match entry.timer {
                Some(7) => return Err(io::Error::other("a bug in the code for this timer")),
                Some(_) => self.0 += 1,
                None => (7..=8)
                    .try_for_each(|key| batch.set_timer(key, now_us + key))
                    .map_err(io::Error::other)?,
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.0.to_le_bytes());
    }
}

#[test]
fn a_timer_that_stops_the_node_can_be_skipped_and_does_not_fire_again() {
    let places = Places::new();
    let start = || start_single(&places, Alarms::default()).expect("it starts");
    let node = start();
    commit(&node, b"set");
    let Fault::StateMachine(error) = until_some("it fails", || node.status().error) else {
        panic!("{}", node.status());
    };
    node.shutdown().expect_err("it has failed");
    let dir = places.data_dir(0);
    let output = repair(&dir, error.index);
    assert!(output.contains("the key 7 ends without firing"), "{output}");
    assert!(repair(&dir, error.index).contains("is skipped already"));

    // The earlier timer would fire first.
    let node = start();
    until("the other timer has fired", || {
        assert!(node.status().error.is_none(), "{}", node.status());
        read(&node, Consistency::Linearizable) == 1
    });
    let mut feed = node.subscribe_at(Position::at(1)).expect("it runs");
    let timers = Vec::from_iter(fired(&mut feed).into_iter().map(|(_, key)| key));
    assert_eq!(timers, [8]);
    // The leader proposes the timers that are due before it answers a later read.
    read(&node, Consistency::Log);
    node.shutdown().expect("it has not failed again");
}

/// Fails when a session ends.
struct Locks;

impl StateMachine for Locks {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {}
        Ok(())
    }

    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}

    fn end_session(&mut self, _: &mut SessionEnd<'_>) {
        panic!("a bug in the code for the end of a session");
    }
}

#[test]
fn a_claim_that_stops_the_node_can_be_skipped() {
    let places = Places::new();
    let machine = || Sessions::new(Locks, SessionLimits::default());
    let node = start_single(&places, machine()).expect("it starts");
    let server = node
        .serve("127.0.0.1:0", &ServeOptions::new())
        .expect("a free port");
    let options = Options::new().timeout(crate::DEADLINE);
    let client = Client::new([server.local_addr()], &options).expect("a client");
    client
        .propose(b"lock")
        .and_then(|it| it.wait())
        .expect("applied");
    let _closing = client.close().expect("it is open");
    let Fault::StateMachine(error) = until_some("it fails", || node.status().error) else {
        panic!("{}", node.status());
    };
    drop(server);
    node.shutdown().expect_err("it has failed");

    let path = places.data_dir(0).join("group-0");
    let dir = storage::Disk::new(&path);
    match skippable(&dir, &inspect(&path).expect("read"), error.index, None) {
        Ok(Skippable::Command { order, .. }) => order.order(&dir).expect("written"),
        other => panic!("{other:?}"),
    }
    let node = start_single(&places, machine()).expect("it starts");
    until("it has passed the claim", || {
        node.status().applied > error.index
    });
    node.shutdown().expect("it has not failed again");
}

/// Counts the sessions that have ended, and fails at the end of the session that has sent `bad`,
/// unless it is fixed.
#[derive(Default)]
struct Ends {
    is_fixed: bool,
    bad: Option<u64>,
    count: u64,
}

impl StateMachine for Ends {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((entry, _)) = batch.next() {
            if entry.command == b"bad" {
                self.bad = entry.session;
            }
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend(self.count.to_le_bytes());
    }

    fn end_session(&mut self, end: &mut SessionEnd<'_>) {
        assert!(self.is_fixed || self.bad != Some(end.session), "a bug");
        self.count += 1;
    }
}

#[test]
fn a_panic_at_the_end_of_a_session_is_named_and_only_that_end_is_skipped() {
    let places = Places::new();
    let start = |is_fixed| {
        let machine = Ends {
            is_fixed,
            ..Ends::default()
        };
        let machine = Sessions::new(machine, SessionLimits::default());
        start_single(&places, machine).expect("it starts")
    };
    let node = start(false);
    let open = |command: &[u8]| {
        let mut session = Session::open([node.clone()], crate::DEADLINE).expect("opened");
        session.propose(command).expect("applied");
        session
    };
    let sessions = [open(b"good"), open(b"bad"), open(b"good")];
    // All three sessions expire at this entry.
    let limits = SessionLimits::default().with_expire_after(Duration::from_micros(1));
    let mut expire = Vec::new();
    Request::SetLimits(limits).encode(&mut expire);
    let _fatal = node.framed().propose(&expire).expect("there is room");
    let Fault::StateMachine(error) = until_some("it fails", || node.status().error) else {
        panic!("{}", node.status());
    };
    let (index, bad) = (error.index, sessions[1].id());
    let expected = format!("end_session panicked at index {index} for session {bad}: a bug");
    assert_eq!(error.to_string(), expected);
    node.shutdown().expect_err("it has failed");
    let output = repair(&places.data_dir(0), index);
    assert!(output.contains(&format!("--session {bad}")), "{output}");

    // A program whose `end_session` works replays the log to the same state.
    for is_fixed in [false, true] {
        let node = start(is_fixed);
        commit(&node.framed(), &expire);
        let ended = block_on(node.session().read(b"", Consistency::Linearizable));
        assert_eq!(ended.expect("answered").bytes, 2u64.to_le_bytes());
        node.shutdown().expect("it has not failed again");
    }
}
