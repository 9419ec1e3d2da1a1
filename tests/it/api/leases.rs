//! Sessions that hold locks: keep-alives under overload, leases, and the session of a node.

use ringraft::error::ProposeError;
use ringraft::session::{
    Answer, LeaseError, Request, Session, SessionError, SessionLimits, Sessions,
};
use ringraft::sim::TestCluster;

use super::on_disk::Tally;
use super::*;

const EXPIRY: Duration = Duration::from_secs(6);

fn cluster(limits: SessionLimits, options: impl FnOnce(Builder) -> Builder) -> TestCluster {
    let machine = move || Sessions::new(Tally::default(), limits);
    TestCluster::configured(1, 3, machine, options)
}

fn expiring(after: Duration) -> SessionLimits {
    SessionLimits::default().with_leases(after)
}

fn plain(command: &[u8]) -> Vec<u8> {
    let mut request = Vec::new();
    Request::Plain.encode(&mut request);
    [&request, command].concat()
}

/// Takes all capacity of the node, with requests that never end.
pub(super) fn fill(node: &Node) -> Vec<Pending<ReadError>> {
    let node = node.with_timeout(Duration::MAX);
    Vec::from_iter(std::iter::from_fn(|| node.until_applied(1 << 40).ok()))
}

/// Polls a future once, and keeps it.
fn begin<F: Future>(future: F) -> std::pin::Pin<Box<F>> {
    let mut future = Box::pin(future);
    let context = &mut Context::from_waker(Waker::noop());
    assert!(future.as_mut().poll(context).is_pending());
    future
}

#[test]
fn a_machine_with_sessions_gets_no_bare_request() {
    let mut cluster = cluster(SessionLimits::default(), |it| it);
    let leader = cluster.leader();
    let node = cluster.node(leader);
    let queue = node.completion_queue(|| ()).expect("a free queue");
    let (term, command) = (node.status().term, 256i64.to_le_bytes());
    let refusals = [
        node.propose(&command).err(),
        node.propose_as_leader(&command).err(),
        node.propose_in_term(term, &command).err(),
        node.propose_to(queue.id(), 0, &command).err(),
        (node.propose_many_to(queue.id(), &[(0, command), (1, command)])).err(),
    ];
    assert_eq!(refusals, [const { Some(ProposeError::Unframed) }; 5]);
    for how in [Consistency::Stale, Consistency::Log] {
        let refusals = [
            node.read(b"\0", how).err(),
            node.read_to(queue.id(), 0, b"\0", how).err(),
        ];
        assert_eq!(refusals, [const { Some(ReadError::Unframed) }; 2]);
        let guard = node.read_guard(how).expect("it asks no query");
        drop(cluster.block_on(guard).expect("granted"));
    }
    let framed = node.framed().propose(&plain(&command)).expect("taken");
    let reply = cluster.block_on(framed).expect("applied");
    assert_eq!(
        Answer::decode(&reply.bytes),
        Answer::Applied(&1u64.to_le_bytes())
    );
}

#[test]
fn keep_alives_pass_the_commands_that_wait_for_an_overloaded_leader() {
    // One of the long commands is committed in each round trip, so they take several expiries.
    let expiry = Duration::from_millis(60);
    let mut cluster = cluster(expiring(expiry), |node| {
        let node = node.max_entry_bytes(4096).max_batch_bytes(4096);
        node.max_uncommitted_bytes(4096).max_pending(1024)
    });
    let leader = cluster.leader();
    let holders = [leader, NodeId(leader.0 % 3 + 1)].map(|id| {
        let session = cluster.node(id).session();
        cluster.block_on(session.propose(b"lock")).expect("applied");
        let lease = session.lease(session.id());
        let holding = async move { lease.while_valid(std::future::pending::<()>()).await };
        (cluster.spawn(holding), session)
    });
    let (node, began) = (cluster.node(leader).framed(), cluster.elapsed());
    let mut load = Vec::from_iter(std::iter::from_fn(|| node.propose(&plain(&[0; 4000])).ok()));
    let last = load.pop().expect("some are taken");
    cluster.block_on(last).expect("applied");
    assert!(cluster.elapsed() - began > 2 * expiry, "no overload");
    for (holding, _session) in holders {
        drop(begin(holding));
    }
}

#[test]
fn keep_alives_go_on_while_the_state_machine_answers_none() {
    let (places, journal) = (Places::new(), Journal::default());
    let machine = Sessions::new(Machine::new(&journal), SessionLimits::default());
    let builder = places.sole_initial_member().proposal_timeout(10 * DEADLINE);
    let node = builder.start(machine).expect("it starts");
    let mut holder = Session::open([node.clone()], DEADLINE).expect("opened");
    let (gate, _load) = (journal.shut(), fill(&node));
    let before = node.status().last;
    holder.keep_alive_every(Duration::from_millis(10));
    until("several are in the log", || {
        node.status().last >= before + 5
    });
    gate.open();
    holder.keep_alive().expect("it needs no room either");
}

#[test]
fn a_lease_lapses_before_its_session_ends_and_the_next_command_opens_another() {
    let mut cluster = cluster(expiring(EXPIRY), |it| it);
    let (first, time) = (cluster.leader(), cluster.time());
    let other = cluster.node(NodeId(first.0 % 3 + 1));
    let (holder, waiter) = (cluster.node(first).session(), other.session());
    assert_eq!(holder.id(), 0);
    for session in [&holder, &waiter] {
        cluster.block_on(session.propose(b"x")).expect("applied");
    }
    let (id, lease) = (holder.id(), holder.lease(holder.id()));
    let idle = lease.while_valid(time.sleep(10 * EXPIRY));
    assert_eq!(cluster.block_on(idle), Ok(()));

    // A short partition costs the lease, but not the session.
    let forever = || lease.while_valid(std::future::pending::<()>());
    cluster.disconnect(first);
    assert_eq!(cluster.block_on(forever()), Err(LeaseError::Lapsed));
    cluster.reconnect(first);
    assert_eq!(cluster.block_on(lease.while_valid(async {})), Ok(()));

    let after = ringraft::feed::Position::at(other.applied() + 1);
    let mut feed = other.subscribe_at(after).expect("it has the entry");
    cluster.disconnect(first);
    assert_eq!(cluster.block_on(forever()), Err(LeaseError::Lapsed));
    let lapsed_at = cluster.elapsed();
    let end = ringraft::feed::FeedEvent::SessionEnded { session: id };
    while !(cluster
        .block_on(feed.next_batch())
        .expect("a batch")
        .items())
    .any(|it| it.event == end)
    {}
    assert!(cluster.elapsed() - lapsed_at >= EXPIRY / 3);
    assert_eq!(lease.remaining(), Duration::ZERO);

    cluster.reconnect(first);
    assert_eq!(cluster.block_on(forever()), Err(LeaseError::Ended));
    let reply = cluster.block_on(holder.propose(b"x")).expect("applied");
    assert_eq!(number(&reply), 3);
    assert!(holder.id() != id && holder.lease(id).remaining().is_zero());

    let lease = holder.lease(holder.id());
    assert!(lease.remaining() > Duration::ZERO);
    cluster.block_on(holder.close()).expect("closed");
    assert_eq!(lease.remaining(), Duration::ZERO);
    let refused = cluster.block_on(holder.propose(b"x"));
    assert_eq!(refused, Err(SessionError::Closed));
}

#[test]
fn there_is_no_lease_without_an_expiry_or_a_node_or_in_a_table_that_evicts() {
    for (limits, outcome) in [
        (SessionLimits::default(), LeaseError::Disabled),
        (expiring(EXPIRY).with_sessions(2), LeaseError::Disabled),
        (expiring(EXPIRY), LeaseError::Ended),
    ] {
        let mut cluster = cluster(limits, |it| it);
        let session = cluster.node(NodeId(1)).session();
        cluster.block_on(session.propose(b"x")).expect("applied");
        let lease = session.lease(session.id());
        let holding = async move { lease.while_valid(std::future::pending::<()>()).await };
        let holding = cluster.spawn(holding);
        cluster.run_for(2 * EXPIRY);
        cluster.kill(NodeId(1));
        assert_eq!(cluster.block_on(holding), Some(Err(outcome)));
    }
}

#[test]
fn futures_that_are_not_polled_stop_no_other_command() {
    let mut cluster = cluster(SessionLimits::default().with_window(2), |it| it);
    let leader = cluster.leader();
    let session = cluster.node(leader).session();
    let opening = begin(session.propose(b"x"));
    cluster.block_on(session.propose(b"x")).expect("applied");
    // Two are sent at once, and two more when they have got their numbers.
    let unpolled = [(); 4].map(|()| begin(session.propose(b"x")));
    let began = cluster.elapsed();
    for count in 6..22 {
        let reply = cluster.block_on(session.propose(b"x")).expect("applied");
        assert_eq!(number(&reply), count);
    }
    assert!(cluster.elapsed() - began < Duration::from_millis(100));
    let replies = unpolled.map(|it| number(&cluster.block_on(it).expect("applied")));
    assert_eq!(replies, [2, 3, 4, 5]);
    assert_eq!(number(&cluster.block_on(opening).expect("applied")), 22);
}

#[test]
fn a_command_that_fails_while_its_future_is_not_polled_is_repeated_and_counts_once() {
    let mut cluster = cluster(SessionLimits::default().with_window(1), |it| it);
    let leader = cluster.leader();
    let session = cluster.node(leader).session();
    cluster.block_on(session.propose(b"x")).expect("applied");
    cluster.disconnect(leader);
    let dropped = begin(session.propose(b"x"));
    cluster.leader();
    cluster.reconnect(leader);
    cluster.run_for(Duration::from_secs(2));
    let began = cluster.elapsed();
    let next = cluster.block_on(session.propose(b"x")).expect("applied");
    assert!(cluster.elapsed() - began < Duration::from_millis(100));
    let repeated = cluster.block_on(dropped).expect("applied");
    assert_eq!([number(&repeated), number(&next)], [2, 3]);
}

#[test]
fn a_future_that_is_polled_keeps_its_number_and_a_full_window_ends_at_the_limit() {
    let mut cluster = cluster(SessionLimits::default().with_window(1), |it| it);
    let leader = cluster.leader();
    let session = cluster.node(leader).session();
    cluster.block_on(session.propose(b"x")).expect("applied");
    cluster.disconnect(leader);
    let both = async { tokio::join!(biased; session.propose(b"x"), session.propose(b"never")) };
    let busy = SessionError::Refused(ProposeError::Busy);
    assert_eq!(
        cluster.block_on(both),
        (Err(SessionError::Unknown), Err(busy))
    );
}

#[test]
fn a_session_ends_its_requests_in_simulated_time() {
    let limit = Duration::from_secs(10);
    let run = || {
        let mut cluster = cluster(SessionLimits::default(), |it| it);
        let (leader, time) = (cluster.leader(), cluster.time());
        let session = cluster.node(leader).with_timeout(limit).session();
        cluster.block_on(session.propose(b"x")).expect("applied");
        cluster.disconnect(leader);
        let tasks = [false, true].map(|is_read| {
            let (session, time, began) = (session.clone(), time.clone(), cluster.elapsed());
            cluster.spawn(async move {
                let outcome = if is_read {
                    session.read(b"", Consistency::Linearizable).await
                } else {
                    session.propose(b"x").await
                };
                outcome.expect_err("it is cut off");
                time.elapsed() - began
            })
        });
        tasks.map(|task| cluster.block_on(task).expect("it has ended"))
    };
    let times = run();
    let is_at_limit = |time: &Duration| time.abs_diff(limit) < limit / 10;
    assert!(times.iter().all(is_at_limit), "{times:?}");
    assert_eq!(run(), times);
}

#[test]
fn a_removed_node_refuses_a_command_at_once() {
    let mut cluster = cluster(SessionLimits::default(), |it| it);
    let leader = cluster.leader();
    let (leader, removed) = (cluster.node(leader), NodeId(leader.0 % 3 + 1));
    let session = cluster.node(removed).session();
    cluster.block_on(session.propose(b"x")).expect("applied");
    cluster.run_for(Duration::from_secs(5));
    let mut members = leader.members();
    members.list.retain(|member| member.id != removed);
    let change = leader.change_members(&members.list, members.index);
    cluster.block_on(change.expect("taken")).expect("changed");
    cluster.run_for(Duration::from_secs(5));
    let began = cluster.elapsed();
    let refused = cluster.block_on(session.propose(b"x"));
    assert_eq!(refused, Err(SessionError::Refused(ProposeError::Removed)));
    assert!(cluster.elapsed() - began < Duration::from_secs(1));
}

#[test]
fn the_lease_of_a_removed_node_ends() {
    let mut cluster = cluster(expiring(EXPIRY), |it| it);
    let leader = cluster.leader();
    let (leader, removed) = (cluster.node(leader), NodeId(leader.0 % 3 + 1));
    let session = cluster.node(removed).session();
    cluster.block_on(session.propose(b"x")).expect("applied");
    cluster.run_for(Duration::from_secs(5));
    let mut members = leader.members();
    members.list.retain(|member| member.id != removed);
    let change = leader.change_members(&members.list, members.index);
    cluster.block_on(change.expect("taken")).expect("changed");
    cluster.run_for(EXPIRY);
    let lease = session.lease(session.id());
    let outcome = cluster.block_on(lease.while_valid(async {}));
    assert_eq!(outcome, Err(LeaseError::Ended));
}

#[test]
fn a_close_that_has_failed_can_be_repeated_and_needs_no_capacity() {
    let mut cluster = cluster(SessionLimits::default(), |node| node.max_pending(64));
    let first = cluster.leader();
    let (node, other) = (cluster.node(first), cluster.node(NodeId(first.0 % 3 + 1)));
    let session = node.session();
    let reply = cluster.block_on(session.propose(b"x")).expect("applied");
    let end = ringraft::feed::FeedEvent::SessionEnded {
        session: session.id(),
    };
    cluster.disconnect(first);
    for _ in 0..2 {
        cluster
            .block_on(session.close())
            .expect_err("it is cut off");
    }
    cluster.reconnect(first);
    cluster.run_for(Duration::from_secs(5));
    let _load = fill(&node);
    cluster.block_on(session.close()).expect("closed");
    cluster.run_for(Duration::from_secs(1));
    let feed = other.subscribe_at(ringraft::feed::Position::at(reply.index));
    let mut feed = feed.expect("it has the entry");
    while !(cluster
        .block_on(feed.next_batch())
        .expect("a batch")
        .items())
    .any(|it| it.event == end)
    {}
}

#[test]
fn the_retries_of_a_future_that_is_not_polled_go_on() {
    let mut cluster = cluster(SessionLimits::default().with_window(1), |it| {
        it.max_pending(64)
    });
    let leader = cluster.leader();
    let node = cluster.node(leader);
    let session = node.with_timeout(Duration::MAX).session();
    cluster.block_on(session.propose(b"x")).expect("applied");
    let full = node.with_timeout(Duration::from_millis(100));
    let load = Vec::from_iter(std::iter::from_fn(|| full.until_applied(1 << 40).ok()));
    let refused = begin(session.propose(b"x"));
    load.into_iter().for_each(|it| drop(cluster.block_on(it)));
    let began = cluster.elapsed();
    let next = cluster.block_on(session.propose(b"x")).expect("applied");
    assert!(cluster.elapsed() - began < Duration::from_millis(100));
    let repeated = cluster.block_on(refused).expect("applied");
    assert_eq!([number(&repeated), number(&next)], [2, 3]);
}

#[test]
fn a_lowered_expiry_ends_no_session_within_its_lease() {
    let is_lowered = Arc::new(AtomicBool::new(false));
    let machine = {
        let is_lowered = is_lowered.clone();
        move || {
            let divisor = if is_lowered.load(Ordering::Relaxed) {
                6
            } else {
                1
            };
            Sessions::new(Tally::default(), expiring(2 * EXPIRY / divisor))
        }
    };
    // The holder is cut off before the first step, or between later ones.
    for delay in [0, 11, 20].map(Duration::from_secs) {
        is_lowered.store(false, Ordering::Relaxed);
        let mut cluster = TestCluster::new(1, 3, machine.clone());
        let holder = cluster.node(NodeId(1)).session();
        let reply = cluster.block_on(holder.propose(b"x")).expect("applied");
        let (session, lease) = (holder.id(), holder.lease(holder.id()));
        cluster.run_for(EXPIRY);
        is_lowered.store(true, Ordering::Relaxed);
        for id in [NodeId(2), NodeId(3)] {
            cluster.kill(id);
            cluster.restart(id);
        }
        let waiter = cluster.node(NodeId(2)).session();
        cluster.block_on(waiter.propose(b"x")).expect("applied");
        cluster.run_for(delay);
        cluster.disconnect(NodeId(1));
        assert!(lease.remaining() > EXPIRY / 3);
        let after = ringraft::feed::Position::at(reply.index);
        let mut feed = cluster.node(NodeId(2)).subscribe_at(after).expect("a feed");
        let end = ringraft::feed::FeedEvent::SessionEnded { session };
        while !(cluster
            .block_on(feed.next_batch())
            .expect("a batch")
            .items())
        .any(|it| it.event == end)
        {}
        assert_eq!(lease.remaining(), Duration::ZERO);

        cluster.run_for(9 * EXPIRY);
        cluster.block_on(waiter.propose(b"x")).expect("applied");
        let left = waiter.lease(waiter.id()).remaining();
        assert!(!left.is_zero() && left <= EXPIRY / 3 * 2 / 3, "{left:?}");
    }
}

#[test]
fn a_close_waits_until_the_holders_have_stopped_or_the_session_could_expire() {
    let limits = expiring(EXPIRY);
    for case in [
        "work",
        "a time",
        "a kept handle",
        "the last handle",
        "its own work",
    ] {
        let mut cluster = cluster(limits, |it| it);
        let node = cluster.node(NodeId(1));
        let session = node.session();
        let reply = cluster.block_on(session.propose(b"x")).expect("applied");
        let end = ringraft::feed::FeedEvent::SessionEnded {
            session: session.id(),
        };
        let feed = node.subscribe_at(ringraft::feed::Position::at(reply.index));
        let mut feed = feed.expect("it has the entry");
        let mut has_ended_after = |cluster: &mut TestCluster, time| {
            cluster.run_for(time);
            let mut has_ended = false;
            while let Some(batch) = feed.try_next().expect("no error") {
                has_ended |= batch.items().any(|it| it.event == end);
            }
            has_ended
        };
        let (lease, moment) = (session.lease(session.id()), EXPIRY / 12);
        let close = async { session.close().await };
        match case {
            "work" => {
                let work = begin(lease.while_valid(std::future::pending::<()>()));
                let close = begin(close);
                assert!(!has_ended_after(&mut cluster, moment));
                assert_eq!(cluster.block_on(work), Err(LeaseError::Ended));
                cluster.block_on(close).expect("closed");
            }
            "a kept handle" => {
                let until = cluster.elapsed() + lease.remaining() + EXPIRY / 3;
                cluster.block_on(close).expect("closed");
                assert!(cluster.elapsed() >= until - EXPIRY / 100);
            }
            "its own work" => {
                let outcome = cluster.block_on(lease.while_valid(close));
                assert_eq!(outcome, Err(LeaseError::Ended));
            }
            _ => {
                assert!(lease.remaining() > 2 * moment);
                if case == "a time" {
                    drop(begin(close));
                } else {
                    drop(close);
                    drop(session);
                }
                assert!(!has_ended_after(&mut cluster, moment), "{case}");
                assert_eq!(lease.remaining(), Duration::ZERO);
                drop(lease);
            }
        }
        assert!(has_ended_after(&mut cluster, moment), "{case}");
    }
}
