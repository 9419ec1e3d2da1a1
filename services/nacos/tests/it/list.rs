//! Tests in which operators edit the list of servers, and restart the servers in turn.

use std::fs;
use std::io::{Read, Write};
use std::thread;

use rustix::process::Signal;

use crate::servers::Servers;

const KEPT: [(&str, &str); 3] = [("dataId", "kept"), ("group", "G"), ("content", "1")];

fn publish(servers: &Servers, at: usize) {
    let path = format!("cs/configs?{}", crate::servers::form(&KEPT));
    let publish = || servers.send(at, "POST", &path, &[], b"");
    servers.until("it takes a change", || {
        publish().filter(|it| it.status == 200)
    });
}

/// Waits until each of these servers has the configuration, and all are the voters. Returns their
/// ids.
fn until_cluster(servers: &Servers, places: &[usize]) -> Vec<u64> {
    let ids_on = |at| {
        let read = servers.send(at, "GET", "cs/configs?dataId=kept&group=G", &[], b"")?;
        let cluster = servers.send(at, "GET", "console/cluster", &[], b"")?.json();
        let all = cluster["servers"].as_array()?;
        let id_of = |place: &usize| {
            let address = format!("127.0.0.1:{}", servers.port(*place));
            let server = all.iter().find(|server| server["address"] == *address)?;
            let votes = server["votes"] == true && server["role"] != "learner";
            server["id"].as_u64().filter(|_| votes)
        };
        let ids: Option<Vec<u64>> = places.iter().map(id_of).collect();
        ids.filter(|_| read.text == "1" && all.len() == places.len())
    };
    let on_each = places
        .iter()
        .map(|at| servers.until(&format!("{at} has {places:?}"), || ids_on(*at)));
    on_each.reduce(|_, last| last).expect("there are servers")
}

fn until_refuses(servers: &Servers, at: usize, says: &str) {
    let read = || servers.send(at, "GET", "cs/configs?dataId=kept&group=G", &[], b"");
    let answer = servers.until(says, || read().filter(|it| it.text.contains(says)));
    assert_eq!((answer.status, answer.header("connection")), (503, "close"));
    assert_eq!(servers.get(at, "ns/health/server", &[]).status, 503);
    let metrics = servers.get(at, "ns/operator/metrics", &[]).json();
    assert!(metrics["status"] == "DOWN" && metrics["reason"].to_string().contains(says));
}

#[test]
fn a_single_server_grows_and_shrinks_by_its_list() {
    let mut servers = Servers::prepare(5);
    servers.start_listing(&[1], &[1]);
    publish(&servers, 1);
    servers.kill(1);
    // It is not the first line, and nobody tells it or the others an id.
    servers.start_listing(&[1, 0, 2], &[0, 1, 2]);
    let three = until_cluster(&servers, &[0, 1, 2]);

    servers.start_listing(&[3, 4], &[3, 0, 4, 1, 2]);
    until_refuses(&servers, 3, "waits to be added");
    servers.start_listing(&[0, 1, 2], &[3, 0, 4, 1, 2]);
    let five = until_cluster(&servers, &[0, 1, 2, 3, 4]);
    assert_eq!(five[..3], three);

    servers.start_listing(&[2, 3], &[3, 4, 2]);
    servers.until("it has a leader", || {
        (servers.get(0, "ns/operator/metrics", &[]).json()["status"] == "UP").then_some(())
    });
    let poll = thread::spawn({
        let mut stream = servers.connect(0);
        move || {
            let request = "POST /nacos/v1/cs/configs/listener?Listening-Configs=none%02G%02%01 HTTP/1.0\r\n\
                           Long-Pulling-Timeout: 120000\r\n\r\n";
            let mut answer = String::new();
            stream.write_all(request.as_bytes())?;
            stream.read_to_string(&mut answer).map(|_| answer)
        }
    });
    servers.start_listing(&[4], &[3, 4, 2]);
    assert_eq!(until_cluster(&servers, &[2, 3, 4]), five[2..]);
    until_refuses(&servers, 0, "was removed");
    let answer = poll.join().expect("no panic").expect("it ends in time");
    assert!(answer.contains(" 503 "), "{answer}");

    // A directory is lost while all are down, so its server has to guess its id at first.
    (0..5).for_each(|at| servers.kill(at));
    fs::remove_dir_all(servers.data(3)).expect("it was there");
    servers.start_listing(&[3], &[3, 4, 2]);
    servers.until("it runs", || {
        servers.send(3, "GET", "ns/raft/state", &[], b"")
    });
    servers.start_listing(&[2, 4], &[3, 4, 2]);
    assert_eq!(until_cluster(&servers, &[2, 3, 4]), five[2..]);
}

#[test]
fn servers_keep_their_ids_if_one_moves_and_none_answers_at_the_start_of_another() {
    let mut servers = Servers::prepare(3);
    servers.start_listing(&[0, 1, 2], &[0, 1, 2]);
    publish(&servers, 0);
    assert_eq!(until_cluster(&servers, &[0, 1, 2]), [1, 2, 3]);
    (0..3).for_each(|at| servers.kill(at));
    servers.move_away(0);
    for at in 0..3 {
        servers.start_listing(&[at], &[2, 0, 1]);
        servers.until("it runs", || {
            servers.send(at, "GET", "ns/raft/state", &[], b"")
        });
        servers.signal(at, Signal::STOP);
    }
    (0..3).for_each(|at| servers.signal(at, Signal::CONT));
    assert_eq!(until_cluster(&servers, &[0, 1, 2]), [1, 2, 3]);
}

#[test]
fn a_new_machine_replaces_a_dead_server_and_another_server_moves() {
    let mut servers = Servers::prepare(4);
    servers.start_listing(&[0, 1, 2], &[0, 1, 2]);
    publish(&servers, 0);
    assert_eq!(until_cluster(&servers, &[0, 1, 2]), [1, 2, 3]);
    servers.kill(0);
    servers.start_listing(&[3, 1, 2], &[1, 2, 3]);
    assert_eq!(until_cluster(&servers, &[1, 2, 3]), [2, 3, 1]);
    servers.kill(1);
    servers.move_away(1);
    servers.start_listing(&[2, 3, 1], &[1, 2, 3]);
    assert_eq!(until_cluster(&servers, &[1, 2, 3]), [2, 3, 1]);
}
