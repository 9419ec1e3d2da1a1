//! Tests that the faults of Nacos's `RaftCore` are gone.
//!
//! In `RaftCore` 1.1.4 the leader applies a datum first, then waits up to 5 s for a majority, and
//! undoes nothing: so a refused put is visible. Nobody waits for deletions, so a deleted key
//! returns. A heartbeat lists all keys, and followers delete the others. Votes compare only terms,
//! so a new leader with older data deletes acknowledged puts.

use std::fs;

use serde_json::{Value, json};

use crate::servers::{Answer, Servers};

const DATUM: &str = "ns/raft/datum";

fn put(servers: &Servers, at: usize, key: &str, value: Value) -> Answer {
    let body = json!({ "key": key, "value": value }).to_string();
    let answer = servers.send(at, "POST", DATUM, &[], body.as_bytes());
    answer.expect("an answer")
}

fn put_acknowledged(servers: &Servers, at: usize, key: &str, value: Value) {
    let answer = put(servers, at, key, value);
    assert_eq!((answer.status, &*answer.text), (200, "ok"));
}

/// Reads the value that a server has under a key; `null` if it has none.
fn read(servers: &Servers, at: usize, key: &str) -> Value {
    servers.get(at, DATUM, &[("keys", key)]).json()[0]["value"].clone()
}

fn until_read(servers: &Servers, at: usize, key: &str, value: Value) {
    servers.until("the server has the value", || {
        let data = servers.send(at, "GET", &format!("{DATUM}?keys={key}"), &[], b"")?;
        (data.status == 200 && data.json()[0]["value"] == value).then_some(())
    });
}

#[test]
fn an_acknowledged_put_survives_the_leader() {
    let mut servers = Servers::start(3);
    let leader = servers.leader();
    put_acknowledged(&servers, leader, "a", json!({ "n": 1 }));
    servers.kill(leader);
    let next = servers.leader();
    assert_ne!(next, leader);
    // A read is local, and the new leader may not have applied the entry yet.
    until_read(&servers, next, "a", json!({ "n": 1 }));
    put_acknowledged(&servers, 3 - leader - next, "a", json!(2));
    servers.restart(leader);
    until_read(&servers, leader, "a", json!(2));
    let data = servers.get(leader, DATUM, &[("keys", "a,b")]).json();
    assert_eq!(
        data,
        json!([{ "key": "a", "value": 2, "timestamp": 2 }, null])
    );
}

#[test]
fn a_refused_put_is_visible_nowhere_and_never_will_be() {
    let mut servers = Servers::start(3);
    let leader = servers.leader();
    let (other, alone) = ((leader + 1) % 3, (leader + 2) % 3);
    servers.kill(leader);
    servers.kill(other);
    servers.until("it knows no leader", || {
        let leader = servers.get(alone, "ns/raft/leader", &[]).json();
        (leader["leader"] == "null").then_some(())
    });
    let refused = put(&servers, alone, "a", json!(1));
    let text = "server is DOWN now, please try again later!";
    assert_eq!((refused.status, &*refused.text), (503, text));
    assert_eq!(read(&servers, alone, "a"), Value::Null);
    servers.restart(leader);
    servers.restart(other);
    servers.leader();
    put_acknowledged(&servers, alone, "b", json!(1));
    for at in 0..3 {
        until_read(&servers, at, "b", json!(1));
        assert_eq!(read(&servers, at, "a"), Value::Null);
    }
}

#[test]
fn a_server_that_has_started_shows_nothing_before_it_has_caught_up() {
    let mut servers = Servers::start(3);
    put_acknowledged(&servers, 0, "a", json!(1));
    until_read(&servers, 1, "a", json!(1));
    (0..3).for_each(|at| servers.kill(at));
    servers.restart(1);
    // Without the others it cannot find out what was acknowledged.
    servers.until("it answers", || {
        servers.send(1, "GET", "ns/raft/state", &[], b"")
    });
    let answer = servers.get(1, DATUM, &[("keys", "a")]);
    let text = "server is STARTING now, please try again later!";
    assert_eq!((answer.status, &*answer.text), (503, text));
    servers.restart(0);
    until_read(&servers, 1, "a", json!(1));
}

#[test]
fn a_deleted_key_does_not_return_with_a_server_that_was_away() {
    let mut servers = Servers::start(3);
    put_acknowledged(&servers, 0, "a", json!(1));
    let leader = servers.leader();
    let away = (leader + 1) % 3;
    until_read(&servers, away, "a", json!(1));
    servers.kill(away);
    assert_eq!(servers.delete(leader, DATUM, &[("key", "a")]).text, "ok");
    servers.restart(away);
    servers.kill(leader);
    let next = servers.leader();
    put_acknowledged(&servers, next, "b", json!(1));
    for at in [away, 3 - leader - away] {
        until_read(&servers, at, "b", json!(1));
        assert_eq!(read(&servers, at, "a"), Value::Null);
    }
}

#[test]
fn an_empty_beat_deletes_nothing() {
    let servers = Servers::start(1);
    put_acknowledged(&servers, 0, "a", json!(1));
    let beat =
        br#"{"beat":{"peer":{"ip":"10.0.0.1:8848","term":99999,"state":"LEADER"},"datums":[]}}"#;
    for path in ["ns/raft/beat", "ns/raft/vote", "ns/raft/datum/commit"] {
        let answer = servers.send(0, "POST", path, &[], beat).expect("an answer");
        assert_eq!(answer.status, 501, "{path}: {}", answer.text);
    }
    assert_eq!(read(&servers, 0, "a"), json!(1));
}

/// Stops one of the followers while the others work, and returns it with the other one.
fn without_one(servers: &mut Servers) -> (usize, usize) {
    put_acknowledged(servers, 0, "a", json!(1));
    let leader = servers.leader();
    let away = (leader + 1) % 3;
    until_read(servers, away, "a", json!(1));
    servers.kill(away);
    (away, 3 - leader - away)
}

/// The server has everything, and counts for a majority.
fn is_back(servers: &mut Servers, back: usize, other: usize) {
    put_acknowledged(servers, other, "b", json!(1));
    until_read(servers, back, "a", json!(1));
    until_read(servers, back, "b", json!(1));
    servers.until("it is ready", || {
        let answer = servers.get(back, "console/health/readiness", &[]);
        (answer.status == 200).then_some(())
    });
    servers.kill(3 - back - other); // The leader, unless there is another one by now.
    servers.until("the two elect a leader", || {
        (put(servers, back, "c", json!(1)).status == 200).then_some(())
    });
}

#[test]
fn a_server_with_an_empty_directory_rejoins() {
    let mut servers = Servers::start(3);
    let (wiped, other) = without_one(&mut servers);
    fs::remove_dir_all(servers.data(wiped)).expect("it was there");
    servers.restart_with(wiped, &["--rejoin"]);
    is_back(&mut servers, wiped, other);
}

#[test]
fn a_server_with_another_address_rejoins() {
    let mut servers = Servers::start(3);
    let (moved, other) = without_one(&mut servers);
    servers.move_away(moved);
    servers.restart(moved);
    let address = format!("127.0.0.1:{}", servers.port(moved));
    for at in 0..3 {
        // Also those whose lists have the old one.
        servers.until("each server shows the new address", || {
            let state = servers.send(at, "GET", "ns/raft/state", &[], b"")?.json();
            let mut peers = state["peers"].as_array()?.iter();
            peers.any(|peer| peer["ip"] == *address).then_some(())
        });
    }
    servers.until("one server reaches all", || {
        let cluster = servers.get(other, "console/cluster", &[]).json();
        let mut asked = cluster["servers"].as_array()?.iter();
        asked.all(|server| server["role"].is_string()).then_some(())
    });
    is_back(&mut servers, moved, other);
    servers.until("it says so", || servers.log("this server has moved from"));
}

#[test]
fn a_copy_with_an_edited_list_does_not_take_the_voter_record_of_a_server_that_runs() {
    let (mut servers, originals) = (Servers::prepare(4), [0, 1, 2]);
    servers.start_listing(&originals, &originals);
    let serves = |servers: &Servers, key| {
        let body = json!({ "key": key, "value": 1 }).to_string();
        let is_put = || servers.send(2, "POST", DATUM, &[], body.as_bytes());
        servers.until("it serves", || is_put().filter(|it| it.status == 200));
    };
    serves(&servers, "a");
    servers.end(2);
    let mut copy = std::process::Command::new("cp");
    copy.arg("-R").args([servers.data(2), servers.data(3)]);
    assert!(copy.status().expect("it runs").success());
    servers.start_listing(&[2], &originals);
    serves(&servers, "b");
    servers.start_listing(&[3], &[0, 1, 3]);
    servers.until("the copy says why", || servers.log("still runs at"));
    servers.kill(0);
    serves(&servers, "c");
    assert!(servers.log("this server has moved from").is_none());
}
