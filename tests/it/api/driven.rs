//! Hosts whose stages run on a thread of the embedder, in the embedder's own event loop.

use std::assert_matches;
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use ringraft::error::{ProposeError, ReadError, ShutdownError, SnapshotError, WaitError};
use ringraft::feed::{Position, SubscribeError};
use ringraft::session::{Session, SessionError};
use ringraft::status::Role;
use ringraft::{
    Batch, CapturedState, Consistency, Driver, Host, Member, Node, NodeId, Pending, StateMachine,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::hosts::{group_on, host_builder};
use super::{DEADLINE, Machine, Places, number, three_members, until};

/// Whether the descriptor of one of the drivers becomes readable in time.
fn is_readable(drivers: &[Driver], limit: Duration) -> bool {
    let watched = drivers.iter().map(|it| PollFd::new(it, PollFlags::IN));
    let limit = Timespec::try_from(limit).expect("a short time");
    match poll(&mut watched.collect::<Vec<_>>(), Some(&limit)) {
        Err(rustix::io::Errno::INTR) => true,
        count => count.expect("the poll works") > 0,
    }
}

/// An event loop for several drivers, which sleeps as long as they allow.
fn drive_until<T>(drivers: &mut [Driver], mut outcome: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + DEADLINE;
    loop {
        for driver in drivers.iter_mut() {
            driver.poll();
        }
        if let Some(outcome) = outcome() {
            return outcome;
        }
        assert!(Instant::now() < deadline, "it does not happen");
        let sleeps = drivers.iter_mut().map(Driver::prepare_sleep);
        let limit = sleeps.fold(DEADLINE, Duration::min);
        is_readable(drivers, limit);
    }
}

fn drive_to_outcome<E, T>(drivers: &mut [Driver], pending: Pending<E, T>) -> Result<T, E> {
    let mut pending = Some(pending);
    drive_until(drivers, || {
        let outcome = pending.take()?.wait_timeout(Duration::ZERO);
        outcome.map_err(|again| pending = Some(again)).ok()
    })
}

/// Returns the number of commands so far.
fn commit(drivers: &mut [Driver], node: &Node) -> u64 {
    loop {
        drive_until(drivers, || node.leader());
        let pending = node.propose(b"x").expect("there is room");
        match drive_to_outcome(drivers, pending) {
            Ok(reply) => return number(&reply),
            Err(error) => assert!(error.definitely_not_applied(), "{error}"),
        }
    }
}

struct Alone {
    host: Host,
    member: Member,
    places: Places,
}

impl Alone {
    fn start() -> (Self, Driver) {
        let places = Places::new();
        let member = places.members[0].clone();
        let builder = host_builder(&member, places.path(1));
        let (host, driver) = builder.driven().start().expect("it starts");
        (
            Self {
                host,
                member,
                places,
            },
            driver,
        )
    }

    fn open(&self, id: u32) -> Node {
        group_on(&self.host, id, std::slice::from_ref(&self.member))
            // No timer ends a sleep for which a wake-up is missing.
            .election_timeout(Duration::from_secs(600))
            .proposal_timeout(Duration::from_secs(2400))
            .start(Machine::default())
            .expect("the group opens")
    }

    fn assert_free(&self) {
        let builder = host_builder(&self.member, self.places.path(1));
        let again = builder.start().expect("directory and address are free");
        again.shutdown().expect("it ends");
    }
}

#[test]
fn one_event_loop_drives_the_groups_of_three_hosts() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (listeners, members) = three_members();
    let started = members.iter().zip(listeners).map(|(member, listener)| {
        let builder = host_builder(member, dir.path().join(member.id.to_string()));
        builder
            .listener(listener)
            .driven()
            .start()
            .expect("it starts")
    });
    let (hosts, mut drivers): (Vec<Host>, Vec<Driver>) = started.unzip();
    let open = |host: &Host, id| group_on(host, id, &members).start(Machine::default());
    let open_all = |id| {
        hosts
            .iter()
            .map(|host| open(host, id).expect("it opens"))
            .collect()
    };
    let groups: Vec<Vec<Node>> = (0..2).map(open_all).collect();
    for group in &groups {
        let counts: Vec<u64> = group.iter().map(|it| commit(&mut drivers, it)).collect();
        assert_eq!(counts, [1, 2, 3]);
    }
    // One group closes, and the other goes on.
    for node in &groups[0] {
        assert_matches!(node.shutdown(), Err(ShutdownError::WouldDeadlock));
    }
    assert_eq!(commit(&mut drivers, &groups[1][0]), 4);
    assert!(drivers.iter().all(Driver::is_running));
}

#[test]
fn a_leader_that_shuts_down_waits_for_its_follower() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (listeners, mut members) = three_members();
    members.truncate(2);
    let started = members.iter().zip(listeners).map(|(member, listener)| {
        let builder = host_builder(member, dir.path().join(member.id.to_string()));
        builder
            .listener(listener)
            .driven()
            .start()
            .expect("it starts")
    });
    let (hosts, mut drivers): (Vec<Host>, Vec<Driver>) = started.unzip();
    let open = |host: &Host| {
        group_on(host, 0, &members)
            .proposal_timeout(DEADLINE)
            .start(Machine::default())
            .expect("it opens")
    };
    let nodes: Vec<Node> = hosts.iter().map(open).collect();
    commit(&mut drivers, &nodes[0]);
    let at = drive_until(&mut drivers, || {
        let mut roles = nodes.iter().map(|node| node.status().role);
        roles.position(|role| role == Role::Leader)
    });

    // Nobody polls the follower, so the leader runs out of work while the command is in flight.
    let (leader, own_driver) = (&nodes[at], &mut drivers[at..=at]);
    let last = leader.status().last;
    let pending = leader.propose(b"x").expect("there is room");
    drive_until(own_driver, || (leader.status().last > last).then_some(()));
    assert_matches!(leader.shutdown(), Err(ShutdownError::WouldDeadlock));
    for _ in 0..3 {
        while own_driver[0].poll() {}
        own_driver[0].wait(Duration::from_millis(1));
    }

    let reply = drive_to_outcome(&mut drivers, pending);
    assert_eq!(number(&reply.expect("the shutdown finishes it")), 2);
}

#[test]
fn a_request_of_another_thread_makes_the_descriptor_readable() {
    let (alone, driver) = Alone::start();
    let (node, mut drivers) = (alone.open(0), [driver]);
    assert_eq!(commit(&mut drivers, &node), 1);
    while drivers[0].prepare_sleep().is_zero() || is_readable(&drivers, Duration::ZERO) {
        drivers[0].poll();
    }
    let propose = || node.propose(b"x").expect("there is room");
    let pending = std::thread::scope(|scope| scope.spawn(propose).join().expect("no panic"));
    assert!(is_readable(&drivers, Duration::ZERO));
    assert_eq!(drivers[0].prepare_sleep(), Duration::ZERO);
    let [driver] = drivers;
    driver.shutdown().expect("it ends in order");
    assert_eq!(number(&pending.wait().expect("a shutdown finishes it")), 2);
    alone.assert_free();
}

#[test]
fn another_thread_shuts_a_driven_host_down() {
    for groups in [0, 2] {
        let (alone, mut driver) = Alone::start();
        let nodes: Vec<Node> = (0..groups).map(|id| alone.open(id)).collect();
        let polling = std::thread::spawn(move || {
            while driver.is_running() {
                driver.wait(Duration::MAX);
                driver.poll();
            }
            assert_eq!(driver.prepare_sleep(), Duration::MAX);
        });
        for node in &nodes {
            assert_eq!(node.wait_for_leader(DEADLINE).expect("a leader"), NodeId(1));
        }
        alone.host.shutdown().expect("it ends in order");
        alone.assert_free();
        polling.join().expect("no panic");
    }
}

#[test]
fn the_driving_thread_only_requests_a_shutdown() {
    let (alone, mut driver) = Alone::start();
    driver.poll();
    assert_matches!(alone.host.shutdown(), Err(ShutdownError::WouldDeadlock));
    while driver.is_running() {
        driver.wait(DEADLINE);
        driver.poll();
    }
    alone.host.shutdown().expect("it has ended");
    alone.assert_free();
}

#[test]
fn dropping_the_driver_answers_every_request_and_ends_the_host() {
    let (alone, driver) = Alone::start();
    let node = alone.open(0);
    let pending = node.propose(b"x").expect("there is room");
    drop(driver);
    assert!(pending.wait().is_err());
    let refused = group_on(&alone.host, 1, std::slice::from_ref(&alone.member))
        .start(Machine::default())
        .expect_err("it has ended");
    assert!(refused.to_string().contains("shut down"), "{refused}");
    alone.host.shutdown().expect("it has ended");
    alone.assert_free();
}

#[test]
fn no_call_blocks_the_driving_thread() {
    let (alone, driver) = Alone::start();
    let (node, mut drivers) = (alone.open(0).with_timeout(DEADLINE), [driver]);
    commit(&mut drivers, &node);
    // What has arrived is delivered.
    let answered = node.propose(b"x").expect("there is room");
    commit(&mut drivers, &node);
    assert_eq!(number(&answered.wait().expect("it has its answer")), 2);
    let mut feed = node
        .subscribe_at(Position::at(1))
        .expect("the log is complete");
    assert_matches!(feed.wait(DEADLINE), Ok(Some(_)));
    while feed.try_next().expect("it is readable").is_some() {}

    assert_matches!(feed.wait(DEADLINE), Err(SubscribeError::WouldDeadlock));
    let backup = node.export_snapshot(&mut Vec::new());
    assert_matches!(backup, Err(SnapshotError::WouldDeadlock));
    let read = node.read(b"", Consistency::Stale).and_then(Pending::wait);
    assert_matches!(read, Err(ReadError::WouldDeadlock));
    let session = Session::open([node.clone()], DEADLINE);
    assert_matches!(
        session,
        Err(SessionError::Refused(ProposeError::WouldDeadlock))
    );
    let mut watch = node.watch();
    watch.wait(DEADLINE).expect("the present state");
    assert_matches!(watch.wait(DEADLINE), Err(WaitError::WouldDeadlock));
    let written = node.propose(b"x").and_then(Pending::wait);
    assert_matches!(written, Err(ProposeError::WouldDeadlock));
    let pending = node.propose(b"x").expect("there is room");
    let pending = pending
        .wait_timeout(Duration::MAX)
        .expect_err("it is given back");
    assert_eq!(
        number(&drive_to_outcome(&mut drivers, pending).expect("applied")),
        5
    );
}

/// A state machine whose snapshot says when the writing has begun, and then waits for a signal.
struct HeldSnapshot(Option<(Sender<()>, Receiver<()>)>);

impl StateMachine for HeldSnapshot {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while let Some((_, reply)) = batch.next() {
            reply.extend_from_slice(&[0; 8]);
        }
        Ok(())
    }
    fn query(&self, _: &[u8], _: &mut Vec<u8>) {}
    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (begun, release) = self.0.take().expect("the only snapshot");
        Ok(Box::new(move |_| {
            begun.send(()).map_err(io::Error::other)?;
            release.recv().map_err(io::Error::other)
        }))
    }
}

#[test]
fn the_end_of_a_group_on_another_thread_wakes_the_driver() {
    let (alone, driver) = Alone::start();
    let ((begins, begun), (release, released)) = (mpsc::channel(), mpsc::channel());
    let group = alone
        .host
        .group(0, vec![alone.member.clone()])
        .one_of_many();
    let node = group.start(HeldSnapshot(Some((begins, released))));
    let (node, mut drivers) = (node.expect("it opens"), [driver]);
    commit(&mut drivers, &node);
    let _snapshot = node.snapshot().expect("there is room");
    until("the snapshot is being written", || {
        drivers[0].poll();
        begun.try_recv().is_ok()
    });
    let mut watch = node.watch();
    node.abort();
    until("the stages have ended", || {
        drivers[0].poll();
        matches!(watch.wait(Duration::ZERO), Err(WaitError::Stopped))
    });
    while drivers[0].prepare_sleep().is_zero() || is_readable(&drivers, Duration::ZERO) {
        drivers[0].poll();
    }
    assert_eq!(alone.host.groups(), [0]);

    release.send(()).expect("the snapshot waits");
    // Sleeps without a timer, and looks only when a poll has something to report.
    while !(drivers[0].poll() && alone.host.groups().is_empty()) {
        assert!(drivers[0].prepare_sleep().is_zero() || is_readable(&drivers, DEADLINE));
    }
    alone.host.delete_group(0).expect("that needs no stage");
}

#[test]
fn a_thread_that_has_given_its_driver_away_may_wait() {
    // On a busy machine the new thread may begin too late, so one success is enough.
    until("the wait outlasts the handover", || {
        let (alone, driver) = Alone::start();
        let (node, mut drivers) = (alone.open(0), [driver]);
        commit(&mut drivers, &node);
        let ([mut driver], pending) = (drivers, node.propose(b"x").expect("there is room"));
        let polling = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(20)); // The wait begins before the first poll.
            driver.poll();
            driver.shutdown()
        });
        let reply = pending.wait();
        polling.join().expect("no panic").expect("it ends in order");
        reply.is_ok()
    });
}
