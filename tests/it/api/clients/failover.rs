//! A client leaves a node that cannot serve it, and takes new addresses.

use std::assert_matches;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use ringraft::ServeOptions;
use ringraft_client::{Client, Consistency, Error, Options, Position};

use super::{Rig, count, echo, outcome};
use crate::api::listen;
use crate::{DEADLINE, until};

/// Two nodes with one command, of which the leader has failed.
fn without_majority() -> Rig {
    let service = Rig::serving(2, &ServeOptions::new(), echo, |it| it);
    let client = Client::new(&service.addresses[..1], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(b"old")), 1);
    service.nodes[1].abort();
    service
}

/// One node of generation 1, with two commands.
fn next_generation() -> Rig {
    let service = Rig::serving(1, &ServeOptions::new(), echo, |it| it.generation(1));
    (1..=2).for_each(|expected| assert_eq!(count(service.client().propose(b"new")), expected));
    service
}

fn first_position(client: &Client) -> Position {
    let batch = client
        .subscribe_at(Position::at(1))
        .wait(DEADLINE)
        .expect("no error")
        .expect("a batch");
    batch.items().next().expect("an item").position
}

#[test]
fn without_a_majority_a_feed_gets_an_error_and_a_stale_read_its_reply() {
    let service = without_majority();
    until("it knows no leader", || service.nodes[0].leader().is_none());
    let client = service.client_with(Options::new().timeout(Duration::from_millis(500)));
    let end = Position::at(service.nodes[0].status().applied + 1);
    let result = client.subscribe_at(end).wait(DEADLINE);
    assert_matches!(result, Err(Error::Unavailable(_)));
    assert_eq!(count(service.client().read(b"", Consistency::Stale)), 1);
}

#[test]
fn a_replica_of_a_deleted_group_serves_nothing_and_judges_no_position() {
    let new = next_generation();
    let position = first_position(&new.client());
    let old = without_majority();
    let options = Options::new()
        .prefer_leader(false)
        .connection_timeout(DEADLINE);
    let client = || Client::new([old.addresses[0], new.addresses[0]], &options).expect("a client");
    // The replica may still believe in its leader.
    let resumed = client().subscribe_at(position).wait(DEADLINE);
    assert_matches!(resumed, Ok(Some(_)));
    until("it knows no leader", || old.nodes[0].leader().is_none());
    assert_eq!(first_position(&client()), position);
    assert_eq!(count(client().read(b"", Consistency::Stale)), 2);
}

#[test]
fn a_client_does_not_return_to_an_earlier_generation() {
    let (old, new) = (Rig::serving_one(&ServeOptions::new()), next_generation());
    let client = new.client_with(Options::new().timeout(Duration::from_millis(300)));
    until("it is connected", || client.node().is_some());
    client.set_addresses(&old.addresses).expect("valid");
    drop(new);
    until("the error says why", || {
        let error = outcome(client.read(b"", Consistency::Stale)).expect_err("refused");
        error.to_string().contains("earlier generation")
    });
}

#[test]
fn a_feed_gets_from_another_node_what_is_damaged_on_its_own() {
    let service = Rig::serving(2, &ServeOptions::new(), echo, |it| it);
    let options = Options::new()
        .prefer_leader(false)
        .connection_timeout(DEADLINE);
    let client = service.client_with(options);
    let index = outcome(client.propose(b"precious")).expect("applied").index;
    let path = service.places.path(1).join("group-0/log");
    for segment in fs::read_dir(path).expect("listed").flatten() {
        let bytes = fs::read(segment.path()).unwrap_or_default();
        if let Some(at) = bytes.windows(8).position(|it| it == b"precious") {
            let file = fs::File::options().write(true).open(segment.path());
            file.and_then(|file| file.write_all_at(b"?", at as u64))
                .expect("written");
        }
    }
    let alone = Client::new(&service.addresses[..1], &Options::new()).expect("a client");
    let [failed, served] =
        [alone, client].map(|it| it.subscribe_at(Position::at(index)).wait(DEADLINE));
    assert_matches!(failed, Err(Error::Failed(_)));
    assert_eq!(
        served.expect("no error").expect("a batch").items().count(),
        2
    );
}

#[test]
fn a_running_client_takes_new_addresses() {
    let service = Rig::serving_three();
    let client = Client::new(&service.addresses[2..], &Options::new()).expect("a client");
    assert_eq!(count(client.propose(b"+")), 1);
    let session = client.session();
    let refused = client.set_addresses(["no port"]).expect_err("invalid");
    assert_eq!(refused.kind(), ErrorKind::InvalidInput);
    let pending = Vec::from_iter((0..500).map(|_| client.propose(b"+")));
    client
        .set_addresses([format!("localhost:{}", service.addresses[0].port())])
        .expect("valid");
    until("it has moved", || client.node() == Some(1));
    assert!(pending.into_iter().map(count).eq(2..502));
    assert_eq!(
        (count(client.propose(b"+")), client.session()),
        (502, session)
    );
}

#[test]
fn frequent_new_addresses_do_not_keep_the_search_at_a_hung_node() {
    let service = Rig::serving_one(&ServeOptions::new());
    let (live, [(_first, hung), (_second, other)]) =
        (service.addresses[0].to_string(), [listen(), listen()]);
    let options = Options::new().connection_timeout(Duration::from_millis(500));
    let addresses = [hung, live, other];
    for lengths in [[2, 2], [2, 3]] {
        let client = Client::new(&addresses[..2], &options).expect("a client");
        until("it has passed the hung node", || {
            for len in lengths {
                client.set_addresses(&addresses[..len]).expect("valid");
            }
            client.node().is_some()
        });
    }
}
