//! Tests of three servers, of which any may be killed.

use std::io::{Read, Write};
use std::thread;

use crate::servers::Servers;

const CONFIGS: &str = "cs/configs";
const A: [(&str, &str); 2] = [("dataId", "a"), ("group", "g")];

#[test]
fn nothing_acknowledged_is_lost_with_the_leader_and_listeners_elsewhere_are_answered() {
    let mut servers = Servers::start(3);
    let leader = servers.leader();
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let publish = |servers: &Servers, data_id: &str, content: &str| {
        let parameters = [("dataId", data_id), ("group", "g"), ("content", content)];
        let answer = servers.post(one, CONFIGS, &parameters);
        assert_eq!((answer.status, &*answer.text), (200, "true"));
    };
    for number in 0..20 {
        publish(&servers, &format!("n{number}"), "before");
    }
    servers.kill(leader);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| {
            let headers = [
                ("content-type", "application/x-www-form-urlencoded"),
                ("long-pulling-timeout", "60000"),
            ];
            let body = b"Listening-Configs=a%02g%02%01";
            let path = format!("{CONFIGS}/listener");
            servers.send(other, "POST", &path, &headers, body)
        });
        servers.until("the client waits", || {
            let waiting = servers.get(other, "ns/raft/listeners", &[]).json();
            (waiting["listeners"][0] == "a+g").then_some(())
        });
        // The next leader takes it.
        publish(&servers, "a", "after");
        let answer = waiting.join().expect("it does not panic");
        assert_eq!(answer.expect("an answer").text, "a%02g%01\n");
    });
    servers.restart(leader);
    for at in 0..3 {
        servers.until("each server has everything", || {
            (servers
                .send(at, "GET", &format!("{CONFIGS}?dataId=a&group=g"), &[], b"")?
                .text
                == "after")
                .then_some(())
        });
        for number in 0..20 {
            let read = servers.get(at, CONFIGS, &[("dataId", &format!("n{number}")), A[1]]);
            assert_eq!(read.text, "before");
        }
    }
}

#[test]
fn a_server_that_is_asked_to_end_sends_its_listeners_away() {
    let mut servers = Servers::start(1);
    servers.post(0, CONFIGS, &[A[0], A[1], ("content", "1")]);
    let known = format!(
        "Listening-Configs=a%02g%02{}%01",
        "c4ca4238a0b923820dcc509a6f75849b"
    );
    let mut listener = servers.connect(0);
    let head = format!(
        "POST /nacos/v1/{CONFIGS}/listener HTTP/1.1\r\nhost: x\r\nlong-pulling-timeout: 60000\r\n\
         content-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n\r\n",
        known.len()
    );
    listener
        .write_all((head + &known).as_bytes())
        .expect("it is open");
    servers.until("the client waits", || {
        let waiting = servers.get(0, "ns/raft/listeners", &[]).json();
        (waiting["listeners"][0] == "a+g").then_some(())
    });
    servers.end(0);
    let mut answer = String::new();
    listener.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
    servers.restart(0);
    servers.until("it has its data", || {
        let path = format!("{CONFIGS}?dataId=a&group=g");
        (servers.send(0, "GET", &path, &[], b"")?.text == "1").then_some(())
    });
}

#[test]
fn servers_that_are_listed_by_another_host_than_they_listen_on_form_a_cluster() {
    let mut servers = Servers::prepare(2);
    servers.list_at("localhost");
    (0..2).for_each(|at| servers.restart_with(at, &["--server-ip", "localhost"]));
    servers.leader();
    let answer = servers.post(0, CONFIGS, &[A[0], A[1], ("content", "1")]);
    assert_eq!(answer.text, "true");
    servers.until("the other one has it", || {
        let path = format!("{CONFIGS}?dataId=a&group=g");
        (servers.send(1, "GET", &path, &[], b"")?.text == "1").then_some(())
    });
}
