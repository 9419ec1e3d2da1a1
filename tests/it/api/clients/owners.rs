//! A session belongs to its client, which keeps it alive and learns of its end.

use std::assert_matches;
use std::net::SocketAddr;
use std::time::Duration;

use ringraft::ServeOptions;
use ringraft::session::{Session, SessionError, SessionLimits, Sessions};
use ringraft_client::{Client, Consistency, Error, Options};
use ringraft_session::wire::{self, Call, Claim, Commands, Outcome, Response, Role, Status};
use ringraft_session::{Answer, NodeId, RandomHalf, Request};

use super::bad_input::outcomes;
use super::raw::{Raw, frame};
use super::{Echo, Rig, count, outcome};
use crate::api::{Journal, Machine, commit, listen};
use crate::until;

const OFTEN: Duration = Duration::from_millis(100);
const CLAIM: Claim = Claim {
    session: 0,
    key: 7,
    acked_below: 0,
    keep_alive_ms: 100,
    closes: false,
};

fn call(call: Call<'_>) -> Vec<u8> {
    frame(wire::CALL, |out| call.encode(1, out))
}

fn command(session: u64, first: u64) -> Vec<u8> {
    let commands = Commands {
        session,
        first,
        acked_below: first,
        packed: &[0; 4],
    };
    frame(wire::COMMANDS, |out| commands.encode(out))
}

/// The status of a leader with sessions.
fn status() -> Vec<u8> {
    let status = Status {
        cluster: 1,
        group: 0,
        node: NodeId(1),
        max_in_flight: 9,
        max_request_bytes: 99,
        role: Role::Leader,
        has_sessions: true,
        generation: 0,
        uid: 0,
        random_half: RandomHalf::NONE,
    };
    frame(wire::STATUS, |out| status.encode(out))
}

/// An answer that, for a claim, names session 5 with a window of 9.
fn answer(is_call: bool, id: u32, outcome: Outcome) -> Vec<u8> {
    let response = Response {
        is_call,
        id,
        outcome,
        value: 5,
        bytes: &[9, 0, 0, 0],
    };
    frame(wire::ANSWERS, |out| response.encode(out))
}

/// Waits for the client's next claim, and returns it with its id and the number of reads before it.
fn next_claim(node: &mut Raw) -> (u32, Claim, usize) {
    let mut reads = 0;
    loop {
        let request = node.next().expect("it stays open");
        match Call::decode(&request.body).filter(|_| request.kind == wire::CALL) {
            Some((id, Call::Claim(claim))) => return (id, claim, reads),
            Some((_, Call::Read { .. })) => reads += 1,
            Some((id, Call::Keep { session: 0, .. })) => {
                let no_expiry = Response {
                    is_call: true,
                    id,
                    outcome: Outcome::Done,
                    value: 0,
                    bytes: &[],
                };
                node.send(&frame(wire::ANSWERS, |out| no_expiry.encode(out)));
            }
            other => assert_eq!(other, None),
        }
    }
}

/// Checks that another connection gets the named error for each use of the session.
fn assert_owned(addr: SocketAddr, client: &Client) {
    let session = client.session().expect("it has one");
    let mut other = Raw::greeted(addr);
    other.send(&call(Call::Claim(Claim {
        keep_alive_ms: u32::MAX,
        ..CLAIM
    })));
    assert_eq!(outcomes(&mut other, 1), [Outcome::Done]);
    for request in [
        command(session, 1),
        command(session | 1 << 63, 2),
        call(Call::Claim(Claim { session, ..CLAIM })),
        command(session, 99),
        call(Call::Keep {
            session,
            acked_below: 99,
        }),
        call(Call::Close { session }),
        call(Call::Claim(Claim {
            session,
            closes: true,
            ..CLAIM
        })),
    ] {
        other.send(&request);
        let answer = std::iter::from_fn(|| other.next())
            .find(|it| it.kind == wire::ANSWERS)
            .expect("it stays open");
        let response = Response::decode(&mut &answer.body[..]).expect("an answer");
        assert_eq!(response.outcome, Outcome::Expired);
        assert!(
            response
                .bytes
                .starts_with(b"the session belongs to another client")
        );
    }
}

#[test]
fn only_its_client_uses_a_session_also_on_a_new_connection() {
    let mut service = Rig::serving_one(&ServeOptions::new());
    let client = service.client();
    assert_eq!(count(client.propose(b"+")), 1);
    assert_owned(service.addresses[0], &client);
    service.cut_connections();
    assert_eq!(count(client.propose(b"+")), 2);
}

#[test]
fn a_session_has_an_owner_although_a_member_has_been_down_since_the_start() {
    let mut site = Rig::proxied(3, Duration::from_millis(500), &[]);
    site.nodes.iter().for_each(|node| node.abort());
    (0..2).for_each(|at| site.restart_behind_proxy(at));
    let client = Client::new([site.client_proxies[0].addr], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(b"+")), 1);
    assert_owned(site.client_proxies[0].addr, &client);
}

#[test]
fn a_session_without_an_owner_is_served_until_its_client_claims_it() {
    let service = Rig::serving_one(&ServeOptions::new());
    let mut raw = Raw::greeted(service.addresses[0]);
    let mut ask = |request: Vec<u8>| {
        raw.send(&request);
        let answer = std::iter::from_fn(|| raw.next())
            .find(|it| it.kind == wire::ANSWERS)
            .expect("it stays open");
        let response = Response::decode(&mut &answer.body[..]).expect("an answer");
        (response.outcome == Outcome::Done).then_some(response.value)
    };
    let [session, other] = [(); 2].map(|()| ask(call(Call::Open)).expect("opened"));
    let keep = Call::Keep {
        session,
        acked_below: 1,
    };
    let claim = Claim {
        session,
        keep_alive_ms: u32::MAX,
        ..CLAIM
    };
    ask(command(session, 1)).expect("applied");
    ask(call(keep)).expect("kept");
    ask(call(Call::Close { session: other })).expect("closed");
    assert_eq!(ask(call(Call::Claim(claim))), Some(session));
    ask(command(session, 2)).expect("applied");
    assert_eq!(ask(call(keep)), None);
    assert_eq!(count(service.client().propose(b"+")), 3);
}

#[test]
fn an_idle_client_learns_that_its_session_has_ended() {
    let machine = || Sessions::new(Echo::default(), SessionLimits::default().with_sessions(1));
    let service = Rig::serving(1, &ServeOptions::new(), machine, |it| it);
    let holder = service.client_with(Options::new().keep_alive(OFTEN));
    assert_eq!(count(holder.propose(b"+")), 1);
    assert_eq!(count(service.client().propose(b"+")), 2);
    until("it knows", || holder.session().is_none());
    assert_eq!(
        outcome(holder.propose(b"+")),
        Err(Error::Expired { in_doubt: false })
    );
    assert_eq!(count(holder.propose(b"+")), 3);
}

#[test]
fn a_keep_alive_passes_the_reads_and_commands_that_wait_in_the_client() {
    let (listener, addr) = listen();
    let options = Options::new()
        .keep_alive(OFTEN)
        .connection_timeout(Duration::MAX)
        .timeout(Duration::MAX);
    let client = Client::new([addr], &options).expect("a client");
    (0..20).for_each(|_| drop(client.propose(b"+")));
    (0..2 * wire::MAX_CALLS).for_each(|_| drop(client.read(b"", Consistency::Stale)));
    let mut node = Raw::accept(&listener, 4);
    node.send(&status());
    // The node answers only claims, so the reads take all capacity for calls.
    let mut reads = 0;
    while reads < wire::MAX_CALLS {
        let (id, _, further_reads) = next_claim(&mut node);
        reads += further_reads;
        node.send(&answer(true, id, Outcome::Done));
    }
    let (_, claim, further_reads) = next_claim(&mut node);
    assert_eq!((claim.session, reads + further_reads), (5, wire::MAX_CALLS));
}

#[test]
fn a_keep_alive_passes_the_reads_and_commands_that_wait_in_the_node() {
    let journal = Journal::default();
    let machine = || Sessions::new(Machine::new(&journal), SessionLimits::default());
    let service = Rig::serving(1, &ServeOptions::new(), machine, |it| {
        it.proposal_timeout(10 * crate::DEADLINE)
    });
    // With this interval, the node sends no keep-alive for the client.
    let claim = call(Call::Claim(Claim {
        keep_alive_ms: u32::MAX,
        ..CLAIM
    }));
    let read = call(Call::Read {
        consistency: Consistency::Stale,
        query: b"",
    });
    let mut raw = Raw::greeted(service.addresses[0]);
    let client = service.client_with(Options::new().keep_alive(10 * crate::DEADLINE));
    assert_eq!(count(client.propose(b"+")), 1);
    let gate = journal.shut();
    drop(client.propose(b"+"));
    gate.until_apply_blocks();
    raw.send(&[read.repeat(2 * wire::MAX_CALLS), claim].concat());
    until("the command and a keep-alive are in the log", || {
        let status = service.nodes[0].status();
        status.applied + 2 == status.last
    });
}

#[test]
fn the_node_keeps_a_session_while_a_long_request_arrives() {
    let service = Rig::serving_one(&ServeOptions::new());
    let mut raw = Raw::greeted(service.addresses[0]);
    raw.send(&call(Call::Claim(CLAIM)));
    assert_eq!(outcomes(&mut raw, 1), [Outcome::Done]);
    let last = service.nodes[0].status().last;
    let mut request = call(Call::Read {
        consistency: Consistency::Stale,
        query: &[7; 100_000],
    })
    .into_iter();
    until("the node has repeated the claim", || {
        raw.send(&[request.next().expect("it is long")]);
        last + 3 <= service.nodes[0].status().last
    });
}

#[test]
fn a_client_repeats_its_first_claim_until_the_node_takes_it() {
    let (listener, addr) = listen();
    let options = Options::new()
        .connection_timeout(Duration::MAX)
        .timeout(crate::DEADLINE);
    let client = Client::new([addr], &options).expect("a client");
    let pending = client.propose(b"+");
    let mut node = Raw::accept(&listener, 4);
    node.send(&status());
    for outcome in [Outcome::Unavailable, Outcome::Done] {
        let (id, claim, _) = next_claim(&mut node);
        assert_eq!(claim.session, 0);
        node.send(&answer(true, id, outcome));
    }
    while node.next().expect("it stays open").kind != wire::COMMANDS {}
    node.send(&answer(false, 1, Outcome::Done));
    outcome(pending).expect("applied");
    assert_eq!(client.session(), Some(5));
}

#[test]
fn an_embedded_session_that_a_client_has_claimed_counts_as_expired() {
    let service = Rig::serving_one(&ServeOptions::new());
    let mut embedded = Session::open(service.nodes.clone(), crate::DEADLINE).expect("opened");
    let (mut raw, session) = (Raw::greeted(service.addresses[0]), embedded.id());
    raw.send(&call(Call::Claim(Claim { session, ..CLAIM })));
    assert_eq!(outcomes(&mut raw, 1), [Outcome::Done]);
    let expired = SessionError::Expired { in_doubt: false };
    assert_eq!(embedded.keep_alive(), Err(expired));
    let refused = embedded.propose(b"+");
    assert_matches!(refused, Err(SessionError::Expired { .. }));
    assert_eq!(embedded.close(), Ok(()));
}

#[test]
fn the_mark_of_an_owner_on_a_session_without_a_key_names_no_session() {
    let service = Rig::serving_one(&ServeOptions::new());
    let mut embedded = Session::open(service.nodes.clone(), crate::DEADLINE).expect("opened");
    let mut marked = Vec::new();
    Request::Numbered {
        session: embedded.id() | 1 << 63,
        sequence: 9,
        acked_below: Some(9),
    }
    .encode(&mut marked);
    let reply = commit(&service.nodes[0], &marked);
    assert_eq!(Answer::decode(&reply.bytes), Answer::Expired);
    assert_eq!(embedded.propose(b"+"), Ok(1_u64.to_le_bytes().to_vec()));
}
