//! Queries of many clients, which share the reads of the node.

use test_support::zookeeper::{GET, SET, Session};

use crate::{Servers, path};

#[test]
fn each_client_gets_its_own_answers_in_order_and_none_sees_its_later_change() {
    let servers = Servers::start(1);
    let mut clients = [1, 300_000, 100].map(|len| {
        let mut client = servers.connect(0, Session::default(), 10_000);
        let (node, data) = (format!("/{len}"), "x".repeat(len));
        assert_eq!(client.create(&node, 0).expect("a reply"), 0);
        let set = client.call(SET, path(&node).text(&data).int(-1));
        assert_eq!(set.expect("a reply").0, 0);
        (client, node, data, Vec::new())
    });
    for (client, node, _, xids) in &mut clients {
        xids.extend((0..20).map(|_| client.request(GET, path(node).bool(false)).expect("sent")));
        let change = path(node).text("later").int(-1);
        client.request(SET, change).expect("sent");
    }
    for (mut client, node, data, xids) in clients {
        for xid in xids {
            let (code, mut reply) = client.reply(xid).expect("a reply");
            assert!(code == 0 && reply.next_text() == data, "{node}, {xid}");
        }
    }
}

#[test]
fn a_client_that_leaves_before_its_answers_leaves_no_watch() {
    let servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(client.create("/a", 0).expect("a reply"), 0);
    let set = client.call(SET, path("/a").text(&"x".repeat(900_000)).int(-1));
    assert_eq!(set.expect("a reply").0, 0);
    let ask = |_| client.request(GET, path("/a").bool(true)).expect("sent");
    let xids: Vec<i32> = (0..500).map(ask).collect();
    assert_eq!(client.reply(xids[0]).expect("a reply").0, 0);
    drop(client);
    // This query waits behind the others.
    let mut other = servers.connect(0, Session::default(), 10_000);
    assert!(other.exists("/a").expect("a reply"));
    servers.until("the watch is gone", || {
        let watches = servers.ask(0, "wchs").expect("an answer");
        watches.ends_with("Total watches:0\n").then_some(())
    });
}
