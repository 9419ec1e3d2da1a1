//! Clients on slow links and of slow groups: their connections stay, and they send nothing twice.

use std::time::{Duration, Instant};

use ringraft::error::ReadError;
use ringraft::session::{SessionLimits, Sessions};
use ringraft::{Builder, ServeOptions};
use ringraft_client::{Client, Consistency, Error, Options, Pipeline, Position};
use test_support::proxy::Proxy;

use super::{Echo, Rig, count, echo, outcome};
use crate::api::{Journal, Machine, answer, lead};
use crate::{DEADLINE, until};

const ROUND_TRIP: Duration = Duration::from_millis(300);
/// 8 Mbit/s.
const RATE: usize = 1_000_000;
/// At the low rate, the long command takes twice the default `connection_timeout`.
const LOW_RATE: usize = 10_000;
const LONG: &[u8] = &[7; 60_000];

fn gated(journal: &Journal, change: impl Fn(Builder) -> Builder) -> Rig {
    let machine = || Sessions::new(Machine::new(journal), SessionLimits::default());
    Rig::serving(1, &ServeOptions::new(), machine, change)
}

#[test]
fn a_command_may_take_longer_on_the_link_than_a_ping_is_given() {
    let options = ServeOptions::new().max_request_bytes(8 << 20);
    let service = Rig::serving(1, &options, Machine::default, |builder| {
        builder.max_entry_bytes(8 << 20).segment_bytes(32 << 20)
    });
    let link = Proxy::slow(service.addresses[0], RATE, ROUND_TRIP);
    let client = Client::new([link.addr], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(&vec![7; 6 * RATE])), 1);
    assert_eq!((link.connections(), link.request_bytes() / RATE), (1, 6));
}

#[test]
fn a_client_that_receives_a_long_reply_is_not_idle() {
    let idle_timeout = Duration::from_secs(3);
    let options = ServeOptions::new().idle_timeout(idle_timeout);
    let service = Rig::serving(1, &options, Echo::default, |it| it);
    let link = Proxy::slow(service.addresses[0], RATE / 4, Duration::ZERO);
    let client = Client::new([link.addr], &Options::new()).expect("a client");
    until("it is connected", || client.node().is_some());
    let pending = client.read(b"3000000", Consistency::Stale).expect("room");
    assert!(
        pending.wait_timeout(2 * idle_timeout).is_err(),
        "it takes 12 s"
    );
    assert_eq!(
        (service.servers[0].connections(), link.connections()),
        (1, 1)
    );
}

#[test]
fn a_move_to_the_leader_waits_for_a_command_on_its_way() {
    let service = Rig::serving(2, &ServeOptions::new(), echo, |it| it);
    let links = [1, 0].map(|at| Proxy::slow(service.addresses[at], LOW_RATE, ROUND_TRIP));
    let client = Client::new([links[0].addr], &Options::new()).expect("a client");
    let pending = client.propose(LONG);
    until("the command has begun", || links[0].request_bytes() > 1_000);
    lead(&service.nodes, 1);
    // Only now: during the election its node has no leader, and a client leaves such a one at once.
    let addresses = links.iter().map(|link| link.addr);
    client.set_addresses(addresses).expect("two addresses");
    assert_eq!(count(pending), 1);
    until("the client has moved", || client.node() == Some(1));
    let bytes: usize = links.iter().map(Proxy::request_bytes).sum();
    assert!(bytes < LONG.len() * 11 / 10, "{bytes} bytes");
}

#[test]
fn a_move_leaves_a_node_without_progress_only_in_a_session() {
    for has_sessions in [true, false] {
        let journals = [Journal::default(), Journal::default()];
        let started = std::cell::Cell::new(0);
        let machine = || Machine::new(&journals[started.replace(1)]);
        let patient = |builder: Builder| builder.proposal_timeout(10 * DEADLINE);
        let service = if has_sessions {
            let machine = || Sessions::new(machine(), SessionLimits::default());
            Rig::serving(2, &ServeOptions::new(), machine, patient)
        } else {
            Rig::serving(2, &ServeOptions::new(), machine, patient)
        };
        let client = service.client();
        until("the client is at the leader", || client.node() == Some(2));
        assert_eq!(count(client.propose(b"+")), 1);
        let gate = journals[1].shut();
        let mut pending = client.propose(b"+").expect("room");
        gate.until_apply_blocks();
        lead(&service.nodes, 1);
        if !has_sessions {
            pending = pending
                .wait_timeout(Duration::from_secs(4))
                .expect_err("it waits");
            gate.open();
        }
        assert_eq!(count(Ok(pending)), 2);
    }
}

#[test]
fn a_leader_that_is_slower_than_its_timeout_gets_a_command_once() {
    let journal = Journal::default();
    let service = gated(&journal, |builder| {
        builder.proposal_timeout(Duration::from_secs(1))
    });
    let link = Proxy::slow(service.addresses[0], RATE, Duration::ZERO);
    let client = Client::new([link.addr], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(b"+")), 1);
    let gate = journal.shut();
    let pending = client.propose(LONG);
    gate.until_apply_blocks();
    let later = service.nodes[0].until_caught_up().and_then(answer);
    assert_eq!(later.err(), Some(ReadError::TimedOut));
    gate.open();
    assert_eq!(count(pending), 2);
    assert_eq!(link.request_bytes() / LONG.len(), 1);
}

#[test]
fn the_pauses_between_refused_attempts_grow() {
    let service = Rig::serving(2, &ServeOptions::new(), Echo::default, |builder| {
        builder.forward(false)
    });
    let link = Proxy::slow(service.addresses[0], 100 * RATE, Duration::ZERO);
    let options = Options::new().timeout(Duration::from_secs(3));
    let client = Client::new([link.addr], &options).expect("a client");
    for pending in [client.propose(LONG), client.read(LONG, Consistency::Log)] {
        outcome(pending).expect_err("the client cannot reach the leader");
    }
    // Seven pauses of each request fit into its timeout.
    let attempts = link.request_bytes() / LONG.len();
    assert!((3..=16).contains(&attempts), "{attempts} attempts");
}

#[test]
fn a_client_with_more_load_than_its_link_carries_keeps_getting_replies() {
    let service = Rig::serving_one(&ServeOptions::new().max_in_flight(256));
    let timeout = Duration::from_secs(3);
    for is_read in [false, true] {
        // The link carries the 256 requests in flight in half a second.
        let link = Proxy::slow(service.addresses[0], 500 * 200, Duration::ZERO);
        let mut pipeline =
            Pipeline::new([link.addr], &Options::new().timeout(timeout)).expect("a client");
        let begin = Instant::now();
        let (mut offered, mut refused, mut last_served) = (0, 0, Duration::ZERO);
        until("a request succeeds long after the queue has filled", || {
            while offered < 2 * begin.elapsed().as_millis() {
                offered += 1;
                let queued = if is_read {
                    pipeline.read(0, &[7; 200], Consistency::Stale)
                } else {
                    pipeline.propose(0, &[7; 200])
                };
                queued.expect("room");
            }
            pipeline.poll(Duration::ZERO, |answer| match answer.result {
                Ok(_) => last_served = begin.elapsed(),
                Err(error) => refused += usize::from(error == Error::Busy),
            });
            2 * timeout < last_served && refused > 0
        });
    }
}

#[test]
fn a_feed_gets_a_slow_batch_from_the_only_node_that_has_it() {
    let service = Rig::serving(2, &ServeOptions::new(), echo, |builder| {
        builder.trailing_entries(0)
    });
    service.nodes[0]
        .hold_log("reader", Position::at(1), 1 << 30)
        .expect("held");
    let client = service.client();
    let first = outcome(client.propose(LONG)).expect("applied").index;
    until("the leader has dropped the entry", || {
        (0..10).for_each(|_| _ = count(client.propose(LONG)));
        drop(service.nodes[1].snapshot().map(answer));
        first < service.nodes[1].status().first
    });
    let mut held = service.nodes[0]
        .subscribe_at(Position::at(first))
        .expect("in the log");
    let batch = held.wait(DEADLINE).expect("read").expect("a batch");
    let rate = LOW_RATE * batch.items().count();
    let link = Proxy::slow(service.addresses[0], rate, ROUND_TRIP);
    let reader = Client::new([service.addresses[1], link.addr], &Options::new()).expect("a client");
    let batch = reader.subscribe_at(Position::at(first)).wait(DEADLINE);
    let batch = batch.expect("a node has it").expect("a batch");
    assert_eq!(batch.items().next().map(|item| item.index), Some(first));
}

#[test]
fn a_reader_leaves_a_stalled_follower() {
    let journals = [Journal::default(), Journal::default()];
    let started = std::cell::Cell::new(0);
    let machine = || Machine::new(&journals[started.replace(1)]);
    let service = Rig::serving(2, &ServeOptions::new(), machine, |it| it);
    let options = Options::new().prefer_leader(false);
    let reader = Client::new(service.addresses.clone(), &options).expect("a client");
    until("the reader is at the follower", || reader.node() == Some(1));
    let _gate = journals[0].shut();
    service.nodes[1]
        .propose(b"+")
        .and_then(answer)
        .expect("applied");
    until("the reader has moved", || reader.node() == Some(2));
}
