//! A session belongs to its client, which keeps it alive and learns of its end.

use std::net::SocketAddr;
use std::time::Duration;

use ringraft::ServeOptions;
use ringraft::session::{Session, SessionError, SessionLimits, Sessions};
use ringraft_client::{Client, Consistency, Error, Options};
use ringraft_session::wire::{self, Call, Claim, Commands, Outcome, Response, Role, Status};
use ringraft_session::{Answer, Request};
use test_support::proxy::Proxy;

use super::bad_input::outcomes;
use super::faults::Site;
use super::raw::{Raw, frame, to_version_1};
use super::{Echo, Service, count, outcome};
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

/// Checks that another connection gets the named error for each use of the session.
fn assert_owned(addr: SocketAddr, client: &Client) {
    let session = client.session().expect("it has one");
    let command = |session, first| {
        frame(wire::COMMANDS, |out| {
            Commands {
                session,
                first,
                acked_below: first,
                packed: &[0; 4],
            }
            .encode(out)
        })
    };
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
    let mut service = Service::one(&ServeOptions::new());
    let client = service.client();
    assert_eq!(count(client.propose(b"+")), 1);
    assert_owned(service.addresses[0], &client);
    service.cut_connections();
    assert_eq!(count(client.propose(b"+")), 2);
}

#[test]
fn a_session_has_an_owner_although_a_member_has_been_down_since_the_start() {
    let mut site = Site::start(3, Duration::from_millis(500), Vec::new());
    site.nodes.iter().for_each(|node| node.abort());
    (0..2).for_each(|at| site.restart(at));
    let client = Client::new([site.ports[0].addr], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(b"+")), 1);
    assert_owned(site.ports[0].addr, &client);
}

#[test]
fn a_session_of_version_1_is_claimed_after_the_upgrade_and_then_needs_version_2() {
    let service = Service::one(&ServeOptions::new());
    let proxy = Proxy::to(service.addresses[0]);
    let speak_version_1 = |is_old: bool| {
        proxy.link().change_greeting = is_old.then_some(to_version_1);
        proxy.cut();
    };
    speak_version_1(true);
    let client = Client::new([proxy.addr], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(b"+")), 1);
    let session = client.session();
    let pending = Vec::from_iter((0..500).map(|_| client.propose(b"+")));
    speak_version_1(false);
    assert!(pending.into_iter().map(count).eq(2..502));
    assert_eq!(
        (count(client.propose(b"+")), client.session()),
        (502, session)
    );
    assert_owned(service.addresses[0], &client);
    speak_version_1(true);
    let refused = outcome(client.read(b"", Consistency::Stale));
    assert!(
        matches!(&refused, Err(Error::Refused(why)) if why.contains("too old")),
        "{refused:?}"
    );
}

#[test]
fn an_idle_client_learns_that_its_session_has_ended() {
    let machine = || Sessions::new(Echo::default(), SessionLimits::default().with_sessions(1));
    let service = Service::start(1, &ServeOptions::new(), machine, |it| it);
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
fn a_keep_alive_passes_the_reads_and_commands_that_wait() {
    let journal = Journal::default();
    let machine = || Sessions::new(Machine::new(&journal), SessionLimits::default());
    let service = Service::start(1, &ServeOptions::new(), machine, |it| {
        it.proposal_timeout(10 * crate::DEADLINE)
    });
    // In version 1, the node sends no keep-alive for the client.
    let proxy = Proxy::to(service.addresses[0]);
    proxy.link().change_greeting = Some(to_version_1);
    let options = Options::new().keep_alive(10 * OFTEN).timeout(Duration::MAX);
    let client = Client::new([proxy.addr], &options).expect("a client");
    assert_eq!(count(client.propose(b"+")), 1);
    let gate = journal.shut();
    drop(client.propose(b"+"));
    gate.until_apply_blocks();
    (0..2 * wire::MAX_CALLS).for_each(|_| drop(client.read(b"", Consistency::Stale)));
    until("the command and a keep-alive are in the log", || {
        let status = service.nodes[0].status();
        status.applied + 2 == status.last
    });
}

#[test]
fn the_node_keeps_a_session_while_a_long_request_arrives() {
    let service = Service::one(&ServeOptions::new());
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
fn a_client_goes_on_without_an_owner_if_its_first_claim_is_refused() {
    let (listener, addr) = listen();
    let options = Options::new()
        .connection_timeout(Duration::MAX)
        .timeout(crate::DEADLINE);
    let client = Client::new([addr], &options).expect("a client");
    let pending = client.propose(b"+");
    let mut node = Raw::accept(&listener, 2);
    let status = |takes_claims| {
        let status = Status {
            cluster: 1,
            group: 0,
            node: 1,
            max_in_flight: 9,
            max_request_bytes: 99,
            role: Role::Leader,
            has_sessions: true,
            takes_claims,
            generation: Some(0),
        };
        frame(wire::STATUS, |out| status.encode(2, out))
    };
    node.send(&status(true));
    let mut claimed = Vec::new();
    loop {
        let request = node.next().expect("it stays open");
        let is_call = request.kind == wire::CALL;
        let (id, outcome) = match (request.kind, Call::decode(&request.body)) {
            (wire::COMMANDS, _) => (1, Outcome::Done),
            (wire::CALL, Some((id, Call::Claim(claim)))) => {
                assert!(!claimed.contains(&claim.session), "the claim is repeated");
                claimed.push(claim.session);
                node.send(&status(false));
                (id, Outcome::Unavailable)
            }
            (wire::CALL, Some((id, Call::Open))) => {
                node.send(&status(true));
                (id, Outcome::Done)
            }
            _ => continue,
        };
        let response = Response {
            is_call,
            id,
            outcome,
            value: 5,
            bytes: &[9, 0, 0, 0],
        };
        node.send(&frame(wire::ANSWERS, |out| response.encode(out)));
        if !is_call {
            break;
        }
    }
    outcome(pending).expect("applied");
    assert_eq!((claimed, client.session()), (vec![0, 5], Some(5)));
}

#[test]
fn an_embedded_session_that_a_client_has_claimed_counts_as_expired() {
    let service = Service::one(&ServeOptions::new());
    let mut embedded = Session::open(service.nodes.clone(), crate::DEADLINE).expect("opened");
    let (mut raw, session) = (Raw::greeted(service.addresses[0]), embedded.id());
    raw.send(&call(Call::Claim(Claim { session, ..CLAIM })));
    assert_eq!(outcomes(&mut raw, 1), [Outcome::Done]);
    let expired = SessionError::Expired { in_doubt: false };
    assert_eq!(embedded.keep_alive(), Err(expired));
    let refused = embedded.propose(b"+");
    assert!(
        matches!(refused, Err(SessionError::Expired { .. })),
        "{refused:?}"
    );
    assert_eq!(embedded.close(), Ok(()));
}

#[test]
fn the_mark_of_an_owner_on_a_session_without_a_key_names_no_session() {
    let service = Service::one(&ServeOptions::new());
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
