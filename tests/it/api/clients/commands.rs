//! Commands and reads of clients: the search for the leader, retries, sessions and limits.

use std::assert_matches;
use std::net::TcpListener;
use std::time::Duration;

use ringraft::session::{Request, SessionLimits, Sessions};
use ringraft::{NodeId, ServeOptions};
use ringraft_client::{Client, Consistency, Error, Options, Pipeline};

use super::{Echo, Rig, count, echo, outcome, total};
use crate::api::{Journal, MAX_ENTRY, Machine, answer, block_on, commit, lead};
use crate::{DEADLINE, until};

const SHORT: Duration = Duration::from_millis(500);

#[test]
fn a_client_finds_the_leader_and_follows_it() {
    let service = Rig::serving_three();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let ports = silent
        .local_addr()
        .into_iter()
        .chain(service.addresses.clone());
    let addresses = ports.map(|addr| format!("localhost:{}", addr.port()));
    let client =
        Client::new(addresses, &Options::new().connection_timeout(SHORT)).expect("a client");
    for (id, expected) in [3, 1, 2].into_iter().zip(1..) {
        until("the client is at the leader", || {
            lead(&service.nodes, id);
            client.node() == Some(id)
        });
        assert_eq!(count(client.propose(b"+")), expected);
    }
}

#[test]
fn a_follower_answers_each_kind_of_read_and_is_left_only_if_it_does_not_forward() {
    let service = Rig::serving(3, &ServeOptions::new(), echo, |builder| {
        builder.forward(false)
    });
    let written = outcome(service.client().propose(b"+")).expect("applied");
    let client = service.client_with(Options::new().prefer_leader(false));
    let bounded = Consistency::BoundedStaleness {
        max_age: Duration::MAX,
        max_lag: 0,
    };
    for consistency in [
        Consistency::Linearizable,
        Consistency::Lease,
        bounded,
        Consistency::Stale,
    ] {
        let reply = block_on(client.read(b"", consistency).expect("room")).expect("a reply");
        assert_eq!(
            (reply.bytes[0], client.node(), client.session()),
            (1, Some(1), None)
        );
        assert!(reply.index >= written.index);
    }
    assert_matches!(
        outcome(client.read(b"panic", Consistency::Stale)),
        Err(Error::Failed(_))
    );
    assert_eq!(count(client.read(b"", Consistency::Log)), 1);
    assert_eq!(client.node().map(NodeId), service.nodes[0].leader());
}

#[test]
fn tasks_share_a_client() {
    let service = Rig::serving_one(&ServeOptions::new());
    let (client, runtime) = (
        service.client(),
        tokio::runtime::Runtime::new().expect("a runtime"),
    );
    let task = |client: Client| async move {
        for _ in 0..50 {
            client.propose(b"+")?.await?;
        }
        client
            .subscribe_at(ringraft::feed::Position::at(1))
            .next_batch()
            .await
    };
    let tasks: Vec<_> = (0..20)
        .map(|_| runtime.spawn(task(client.clone())))
        .collect();
    for task in tasks {
        block_on(task).expect("no panic").expect("no error");
    }
    assert_eq!(total(&client), 1000);
}

#[test]
fn each_command_counts_once_while_leaders_change_and_fail() {
    const COMMANDS: u64 = 10_000;
    let service = Rig::serving_three();
    let mut pipeline = Pipeline::new(&service.addresses, &Options::new()).expect("a client");
    (0..COMMANDS).for_each(|tag| pipeline.propose(tag, b"+").expect("room"));
    let (mut tags, mut counts) = (Vec::new(), Vec::new());
    for step in 1..=4 {
        while (counts.len() as u64) < step * COMMANDS / 4 {
            pipeline.poll(DEADLINE, |answer| {
                answer.result.expect("it is retried");
                tags.push(answer.tag);
                counts.push(u64::from_le_bytes(
                    answer.reply.try_into().expect("a count"),
                ));
            });
        }
        match step {
            1 | 2 => lead(&service.nodes, step as u32),
            _ => service.nodes[1].abort(),
        }
    }
    assert!(
        tags.iter()
            .zip(&counts)
            .all(|(tag, count)| tag + 1 == *count),
        "in order"
    );
    tags.sort_unstable();
    counts.sort_unstable();
    assert!(tags.into_iter().eq(0..COMMANDS) && counts.into_iter().eq(1..=COMMANDS));
    assert_eq!(total(&service.client()), COMMANDS);
}

#[test]
fn a_command_whose_reply_is_lost_is_retried_only_in_a_session() {
    for has_sessions in [true, false] {
        let (journal, options) = (Journal::default(), ServeOptions::new());
        let mut service = if has_sessions {
            Rig::serving(
                1,
                &options,
                || Sessions::new(Machine::new(&journal), SessionLimits::default()),
                |it| it,
            )
        } else {
            Rig::serving(1, &options, || Machine::new(&journal), |it| it)
        };
        let client = service.client();
        assert_eq!(count(client.propose(b"first")), 1);
        let gate = journal.shut();
        let pending = client.propose(b"second");
        gate.until_apply_blocks();
        service.cut_connections();
        gate.open();
        let expected = if has_sessions {
            Ok(2)
        } else {
            Err(Error::Unknown)
        };
        assert_eq!(outcome(pending).map(|reply| reply.bytes[0]), expected);
        assert_eq!(count(client.propose(b"third")), 3);
    }
}

#[test]
fn a_full_node_is_busy_and_the_commands_that_it_took_survive_their_connection() {
    let journal = Journal::default();
    let machine = || Sessions::new(Machine::new(&journal), SessionLimits::default());
    let mut service = Rig::serving(1, &ServeOptions::new(), machine, |builder| {
        builder.max_pending(64)
    });
    // A pipeline sends all commands together. One that comes after a `Busy` would wait in the
    // client until the earlier ones have ended.
    let options = Options::new().max_pending(100).timeout(DEADLINE);
    let mut pipeline = Pipeline::new(&service.addresses, &options).expect("a client");
    pipeline.propose(0, b"+").expect("room");
    let answers = pipeline.poll(DEADLINE, |answer| assert_eq!(answer.result.err(), None));
    assert_eq!(answers, 1);
    let gate = journal.shut();
    (1..=100).for_each(|tag| pipeline.propose(tag, b"+").expect("room"));
    let beyond_the_limit = pipeline.propose(101, b"+");
    assert_eq!(beyond_the_limit, Err(Error::Busy), "the client is full");

    let mut refused = Vec::new();
    until("the node refuses the last command", || {
        pipeline.poll(Duration::ZERO, |answer| {
            assert_eq!(answer.result, Err(Error::Busy));
            refused.push(answer.tag);
        });
        refused.contains(&100)
    });
    let taken = 100 - refused.len();
    assert!(taken > 0);

    service.cut_connections();
    until(
        "the full node takes the claim of the next connection",
        || {
            pipeline.poll(Duration::ZERO, |answer| panic!("{answer:?}"));
            service.nodes[0].status().pending > 64
        },
    );
    gate.open();
    let mut applied = 0;
    until("the other commands have succeeded", || {
        applied += pipeline.poll(Duration::ZERO, |it| assert_eq!(it.result.err(), None));
        applied == taken
    });
    assert_eq!(total(&service.client()), 1 + taken as u64);
}

#[test]
fn a_timeout_says_whether_the_command_may_have_been_applied() {
    let journal = Journal::default();
    let mut service = Rig::serving(
        1,
        &ServeOptions::new().max_in_flight(1),
        || Machine::new(&journal),
        |it| it,
    );
    let mut pipeline =
        Pipeline::new(&service.addresses, &Options::new().timeout(SHORT)).expect("a client");
    until("it is connected", || {
        pipeline.poll(Duration::ZERO, |_| ()) == 0 && pipeline.node().is_some()
    });
    let (gate, mut results) = (journal.shut(), Vec::new());
    (0..2).for_each(|tag| pipeline.propose(tag, b"+").expect("room"));
    pipeline.poll(DEADLINE, |answer| results.push(answer.result));
    assert_matches!(
        results[..],
        [Err(Error::Unknown), Err(Error::Unavailable(_))],
        "{results:?}"
    );
    gate.open();
    until("the first is applied", || journal.count() == 1);

    service.nodes[0].shutdown().expect("in order");
    service.servers.remove(0).wait();
    let client = service.client_with(Options::new().timeout(SHORT));
    until("the error names the address", || {
        let error = outcome(client.propose(b"+")).expect_err("there is no node");
        assert!(error.definitely_not_applied());
        error
            .to_string()
            .contains(&format!("{}: ", service.addresses[0]))
    });
}

#[test]
fn a_removed_node_answers_no_stale_read() {
    let service = Rig::serving_three();
    let members = service.nodes[2].members();
    until("node 1 is removed", || {
        lead(&service.nodes[1..], 3);
        drop(
            service.nodes[2]
                .change_members(&members.list[1..], members.index)
                .map(answer),
        );
        !service.nodes[0].is_member()
    });
    let client =
        Client::new(&service.addresses[..1], &Options::new().timeout(SHORT)).expect("a client");
    until("the error says so", || {
        outcome(client.read(b"", Consistency::Stale))
            .expect_err("refused")
            .to_string()
            .contains("no member")
    });
    assert_eq!(count(service.client().propose(b"+")), 1);
}

#[test]
fn the_end_of_a_session_is_reported_and_the_next_command_opens_another() {
    let machine = || Sessions::new(Echo::default(), SessionLimits::default().with_sessions(1));
    let service = Rig::serving(1, &ServeOptions::new(), machine, |it| it);
    let client = service.client();
    assert_eq!(count(client.propose(b"+")), 1);
    let first = client.session();
    assert_eq!(count(service.client().propose(b"+")), 2);
    assert_eq!(
        outcome(client.propose(b"+")),
        Err(Error::Expired { in_doubt: false })
    );
    assert_eq!(count(client.propose(b"+")), 3);
    assert_ne!(client.session(), first);
    let (last, closed) = (client.propose(b"+"), client.close());
    assert_eq!(client.propose(b"+").err(), Some(Error::Closed));
    assert_eq!(count(last), 4);
    outcome(closed).expect("closed");
    until("both clients have left", || {
        service.servers[0].connections() == 0
    });
}

#[test]
fn an_idle_client_keeps_its_session() {
    let limits = SessionLimits::default().with_expire_after(Duration::from_secs(3));
    let service = Rig::serving(
        1,
        &ServeOptions::new(),
        || Sessions::new(Echo::default(), limits),
        |it| it,
    );
    let [kept, silent] = [SHORT / 5, Duration::MAX]
        .map(|interval| service.client_with(Options::new().keep_alive(interval)));
    assert_eq!(count(kept.propose(b"+")), 1);
    let index = outcome(silent.propose(b"+")).expect("applied").index;
    let ended = kept
        .subscribe_at(ringraft::feed::Position::at(index + 1))
        .wait(DEADLINE)
        .expect("no error")
        .expect("a batch");
    let session = silent.session().expect("it had one");
    assert!(
        ended
            .items()
            .map(|item| item.event)
            .eq([ringraft_client::FeedEvent::SessionEnded { session }])
    );
    assert_eq!(count(kept.propose(b"+")), 3);
}

#[test]
fn commands_keep_their_order_and_adapt_to_a_smaller_window() {
    let service = Rig::serving_one(&ServeOptions::new());
    let client = service.client();
    let run = |commands| {
        (0..commands)
            .map(|_| client.propose(b"+"))
            .collect::<Vec<_>>()
            .into_iter()
            .map(count)
    };
    assert!(run(2000).eq(1..=2000));
    let mut request = Vec::new();
    Request::SetLimits(SessionLimits::default().with_window(4)).encode(&mut request);
    commit(&service.nodes[0], &request);
    assert!(run(500).eq(2001..=2500));
    assert_eq!(total(&client), 2500);
}

#[test]
fn a_request_that_is_too_long_fails_alone() {
    let service = Rig::serving_one(&ServeOptions::new().max_request_bytes(100_000));
    let (client, fits) = (
        service.client(),
        MAX_ENTRY - ringraft::session::NUMBERED_BYTES,
    );
    let outcomes = [fits, fits + 1, 100_001, 0]
        .map(|len| client.propose(&vec![7; len]))
        .map(|it| outcome(it).err());
    let too_large = |max| Some(Error::TooLarge { max });
    assert_eq!(outcomes, [None, too_large(fits), too_large(100_000), None]);
    let outcomes =
        [100_000, 100_001].map(|len| outcome(client.read(&vec![7; len], Consistency::Stale)).err());
    assert_eq!(outcomes, [None, too_large(100_000)]);
}

#[test]
fn long_replies_arrive_although_the_node_buffers_few() {
    let service = Rig::serving_one(&ServeOptions::new().max_unsent_bytes(1000));
    let client = service.client();
    let pending: Vec<_> = (0..40)
        .flat_map(|_| {
            [
                client.propose(b"200000"),
                client.read(b"200000", Consistency::Stale),
            ]
        })
        .collect();
    assert!(
        pending
            .into_iter()
            .all(|it| outcome(it).expect("a reply").bytes.len() == 200_000)
    );
    assert_eq!(total(&client), 40);
}
