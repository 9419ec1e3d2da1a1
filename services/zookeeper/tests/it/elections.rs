//! The clients of healthy servers, while the leader is replaced.

use test_support::processes::Signal;
use test_support::zookeeper::{CLOSE, Client, PING, Packet, SET, SYNC, Session};

use crate::{Servers, get, path};

/// Neither the lack of a leader nor the timeout of a session sends a client away.
fn start(count: usize) -> Servers {
    Servers::start_with(count, |_| {
        "tickTime=100000\nreadonlymode.enabled=true".into()
    })
}

/// Sends a write that succeeds only in its place in the order, and only once.
fn write(client: &mut Client, node: &str, version: i32) -> i32 {
    let body = path(node).text(&version.to_string()).int(version);
    client.request(SET, body).expect("sent")
}

#[test]
fn requests_that_are_lost_with_the_leader_are_resubmitted_in_order() {
    let servers = start(3);
    let leader = servers.leader();
    // One of the two servers will lead, and the other will forward.
    let mut clients = [1, 2].map(|step| {
        let connect = || servers.connect((leader + step) % 3, Session::default(), 600_000);
        let (node, mut writer) = (format!("/{step}"), connect());
        assert_eq!(writer.create(&node, 0).expect("a reply"), 0);
        (node, writer, connect(), Vec::new())
    });
    servers.processes.signal(leader, Signal::STOP);
    let syncs = clients
        .each_mut()
        .map(|(_, _, reader, _)| reader.request(SYNC, path("/")).expect("sent"));
    let mut version = 0;
    // The writes go to the old leader, to none, and to the new one.
    servers.until("another server leads", || {
        for (node, writer, _, xids) in &mut clients {
            xids.push(write(writer, node, version));
        }
        version += 1;
        let leads = |step: &usize| {
            servers
                .ask((leader + step) % 3, "srvr")
                .is_some_and(|it| it.contains("Mode: leader"))
        };
        [1, 2].into_iter().find(leads)
    });
    servers.processes.signal(leader, Signal::CONT);
    for ((node, mut writer, mut reader, mut xids), sync) in clients.into_iter().zip(syncs) {
        xids.push(write(&mut writer, &node, version));
        xids.push(writer.request(CLOSE, Packet::default()).expect("sent"));
        for xid in xids {
            assert_eq!(writer.reply(xid).expect("the connection stays").0, 0);
        }
        assert_eq!(reader.reply(sync).expect("the connection stays").0, 0);
        assert_eq!(get(&mut reader, &node), Ok(version.to_string()));
    }
}

#[test]
fn writes_that_wait_for_a_leader_hold_back_no_ping() {
    let servers = start(2);
    let leader = servers.leader();
    let mut client = servers.connect(1 - leader, Session::default(), 600_000);
    servers.processes.signal(leader, Signal::STOP);
    servers.until("it knows no leader", || {
        servers.ask(1 - leader, "isro").filter(|it| it == "ro")
    });
    let xids = [0, 1].map(|version| {
        let xid = write(&mut client, "/", version);
        client.request(PING, Packet::default()).expect("sent");
        assert_eq!(client.receive().expect("an answer").next_int(), -2);
        xid
    });
    servers.processes.signal(leader, Signal::CONT);
    for xid in xids {
        assert_eq!(client.reply(xid).expect("the connection stays").0, 0);
    }
}

#[test]
fn a_close_behind_writes_ends_the_session_of_a_client_that_has_hung_up() {
    let servers = start(2);
    let leader = servers.leader();
    let connect = || servers.connect(1 - leader, Session::default(), 600_000);
    let (mut client, mut observer) = (connect(), connect());
    assert_eq!(client.create("/ephemeral", 1).expect("a reply"), 0);
    servers.processes.signal(leader, Signal::STOP);
    servers.until("it knows no leader", || {
        servers.ask(1 - leader, "isro").filter(|it| it == "ro")
    });
    // The answer to the ping resets the connection. The first write is resubmitted alone, so its
    // reply fails while the close waits for the second.
    write(&mut client, "/", 0);
    write(&mut client, "/", 1);
    client.request(PING, Packet::default()).expect("sent");
    client.request(CLOSE, Packet::default()).expect("sent");
    drop(client);
    servers.processes.signal(leader, Signal::CONT);
    servers.until("the session has ended", || {
        get(&mut observer, "/ephemeral").err()
    });
}
