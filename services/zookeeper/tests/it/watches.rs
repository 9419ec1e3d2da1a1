//! Watches on nodes that not everybody may read.

use test_support::zookeeper::{ADD_WATCH, Client, DELETE, EXISTS, GET, Packet, SYNC, Session};

use crate::{NO_NODE, Servers, add_auth, create_for, path};

const SET_ACL: i32 = 7;
const SET_WATCHES: i32 = 101;
const OWNER: (&str, &str) = ("auth", "");

fn code(client: &mut Client, operation: i32, body: Packet) -> i32 {
    client.call(operation, body).expect("a reply").0
}

/// The paths in the events of all changes so far.
fn events(client: &mut Client) -> Vec<String> {
    client.request(SYNC, path("/")).expect("sent");
    let next = || {
        let mut packet = client.receive().expect("a packet");
        (packet.next_int() == -1).then(|| {
            packet.take::<20>();
            packet.next_text()
        })
    };
    std::iter::from_fn(next).collect()
}

fn start() -> (Servers, [Client; 2]) {
    let servers = Servers::start_with(1, |_| "maxSessionTimeout=60000".into());
    let mut clients = [(); 2].map(|()| servers.connect(0, Session::default(), 60_000));
    assert_eq!(add_auth(&mut clients[0], "digest", "owner:o"), 0);
    (servers, clients)
}

#[test]
fn an_event_needs_the_right_to_read_at_the_time_of_the_change() {
    let (_servers, [mut owner, mut watcher]) = start();
    assert_eq!(owner.create("/withdrawn", 0).expect("a reply"), 0);
    assert_eq!(code(&mut watcher, GET, path("/withdrawn").bool(true)), 0);
    assert_eq!(
        code(&mut watcher, EXISTS, path("/once").bool(true)),
        NO_NODE
    );
    assert_eq!(code(&mut watcher, ADD_WATCH, path("/tree").int(1)), 0);
    let closed = path("/withdrawn").int(1).int(31).text("auth").text("");
    assert_eq!(code(&mut owner, SET_ACL, closed.int(-1)), 0);
    assert_eq!(code(&mut owner, DELETE, path("/withdrawn").int(-1)), 0);
    assert_eq!(create_for(&mut owner, "/tree", OWNER), 0);
    assert_eq!(events(&mut watcher), [""; 0]);

    assert_eq!(add_auth(&mut watcher, "digest", "owner:o"), 0);
    let nodes = ["/once", "/tree/leaf"];
    assert_eq!(
        nodes.map(|node| create_for(&mut owner, node, OWNER)),
        [0; 2]
    );
    assert_eq!(events(&mut watcher), nodes);
}

#[test]
fn a_client_hears_of_the_end_of_a_lock_that_it_may_not_read() {
    let (_servers, [mut owner, mut waiter]) = start();
    // After a new connection, clients send this watch among those for data.
    let again = Packet::default().long(i64::MAX).int(1).text("/lock");
    for (operation, body) in [
        (EXISTS, path("/lock").bool(true)),
        (SET_WATCHES, again.int(0).int(0)),
    ] {
        assert_eq!(create_for(&mut owner, "/lock", OWNER), 0);
        assert_eq!(code(&mut waiter, operation, body), 0);
        assert_eq!(code(&mut owner, DELETE, path("/lock").int(-1)), 0);
        assert_eq!(events(&mut waiter), ["/lock"]);
    }
}
