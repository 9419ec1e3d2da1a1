//! Administration clients of a host in this process.

use std::assert_matches;
use std::io;

use ringraft::Host;
use ringraft::admin::{Answer, Client, Command, Request};
use ringraft::options::Guard;
use test_support::proxy::Proxy;

use super::*;

/// A host with the groups 1 and 2, each with a single member.
struct Fixture {
    host: Host,
    groups: Vec<Node>,
    addr: String,
    _places: Places,
}

impl Fixture {
    fn start(change: impl FnOnce(Builder<Host>) -> Builder<Host>) -> Self {
        let places = Places::new();
        let addr = places.members[0].addr.clone();
        let builder = Host::builder(NodeId(7), places.path(7), &addr, "admin");
        let host = change(builder).start().expect("the host starts");
        let open = |group| {
            let members = vec![Member::voter(NodeId(7), &addr)];
            let builder = host
                .group(group, members)
                .segment_bytes(1 << 20)
                .max_entry_bytes(MAX_ENTRY);
            let machine = Machine::default();
            builder.start(machine).expect("the group opens")
        };
        let groups: Vec<Node> = [1, 2].map(open).into();
        for group in &groups {
            group.wait_for_leader(DEADLINE).expect("a leader");
        }
        Self {
            host,
            groups,
            addr,
            _places: places,
        }
    }

    fn connect(&self) -> io::Result<Client> {
        Client::connect(&self.addr, &Guard::default(), DEADLINE)
    }
}

fn status() -> Request {
    Request::new(Command::Status { detail: true })
}

/// The groups of the host, with their roles.
fn groups(client: &mut Client) -> Vec<(u32, String)> {
    match client.ask(&status()).expect("an answer") {
        Answer::Status(host) => {
            let groups = host.groups.into_iter();
            groups.map(|group| (group.group, group.role)).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_client_sees_the_groups_that_are_open_and_keeps_none_open() {
    let mut fixture = Fixture::start(|it| it);
    let mut client = fixture.connect().expect("connected");
    assert_eq!(client.node(), NodeId(7));
    let leads = |group| (group, "leader".to_owned());
    assert_eq!(groups(&mut client), [leads(1), leads(2)]);
    fixture.groups.pop(); // The last handle.
    until("the group is closed", || fixture.host.groups() == [1]);
    assert_eq!(groups(&mut client), [leads(1)]);

    let snapshot = Request::new(Command::Snapshot);
    for (request, says) in [
        (snapshot.clone(), "needs a group"),
        (
            snapshot.clone().of_group(2),
            "group 2 is not open on node 7",
        ),
        (status().of_group(2), "group 2 is not open on node 7"),
    ] {
        match client.ask(&request).expect("an answer") {
            Answer::Refused { why } => assert!(why.contains(says), "{why}"),
            other => panic!("{other:?}"),
        }
    }
    let taken = client.ask(&snapshot.of_group(1)).expect("an answer");
    assert_matches!(taken, Answer::Refused { .. }); // This machine has no snapshots.
}

#[test]
fn a_host_that_ends_disconnects_its_clients() {
    let fixture = Fixture::start(|it| it);
    let mut client = fixture.connect().expect("connected");
    groups(&mut client);
    fixture.host.shutdown().expect("it ends in order");
    client.ask(&status()).expect_err("disconnected");
    TcpListener::bind(&fixture.addr).expect("the address is free");
}

#[test]
fn a_host_serves_32_clients_and_has_capacity_again_when_one_leaves() {
    let fixture = Fixture::start(|it| it);
    let mut clients: Vec<Client> = (0..32)
        .map(|_| fixture.connect().expect("connected"))
        .collect();
    for client in &mut clients {
        groups(client);
    }
    let another = fixture
        .connect()
        .and_then(|mut client| client.ask(&status()));
    another.expect_err("there is no room");
    clients.pop();
    until("there is room", || {
        let next = fixture
            .connect()
            .and_then(|mut client| client.ask(&status()));
        next.is_ok()
    });
}

#[test]
fn a_host_can_refuse_clients() {
    let fixture = Fixture::start(|builder| builder.admin(false));
    let error = fixture.connect().expect_err("refused").to_string();
    assert!(error.contains("accepts no clients"), "{error}");
}

#[test]
fn the_status_names_the_holds_on_the_log() {
    let fixture = Fixture::start(|it| it);
    fixture.groups[0]
        .hold_log("export", ringraft::feed::Position::at(2), 99)
        .expect("held");
    let Ok(Answer::Status(host)) = fixture.connect().expect("connected").ask(&status()) else {
        panic!("no status")
    };
    assert_eq!(
        host.groups[0].holds,
        [r#""export" holds the log from entry 2, up to 99 bytes"#]
    );
    let [hold] = &host.groups[0].named_holds[..] else {
        panic!("not one hold: {host:?}")
    };
    assert_eq!((&*hold.name, hold.from, hold.max_bytes), ("export", 2, 99));
}

#[test]
fn an_answer_may_take_longer_on_the_link_than_its_request_is_given() {
    let fixture = Fixture::start(|it| it);
    let answer = fixture.connect().expect("connected").ask(&status());
    let bytes = serde_json::to_vec(&answer.expect("an answer"))
        .expect("JSON")
        .len();
    // The answer takes 4 s, and the client waits for 2 s more than the request says.
    let addr = fixture.addr.parse().expect("an address");
    let link = Proxy::slow(addr, bytes / 4, Duration::from_millis(300));
    let client = Client::connect(&link.addr.to_string(), &Guard::default(), DEADLINE);
    let mut request = status();
    request.limit_ms = 0;
    let answer = client.expect("connected").ask(&request);
    assert_matches!(answer, Ok(Answer::Status(_)));
}
