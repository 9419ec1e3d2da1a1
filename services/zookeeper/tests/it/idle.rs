//! The periodic work of a server does not grow with its state.

use std::fs;
use std::time::Duration;

use test_support::zookeeper::{Client, Session, create};

use crate::Servers;

const CREATE_TTL: i32 = 21;
const WITH_TTL: i32 = 5;
const SEQUENTIAL_WITH_TTL: i32 = 6;

/// The CPU time of the thread that runs the state machine.
fn apply_time(servers: &Servers) -> Option<Duration> {
    let threads =
        fs::read_dir(format!("/proc/{}/task", servers.processes.running[&0].id())).ok()?;
    let read = |thread: &fs::DirEntry, file| fs::read_to_string(thread.path().join(file)).ok();
    let applies = |it: &_| read(it, "comm").is_some_and(|name| name.ends_with("-apply\n"));
    let times = read(&threads.flatten().find(applies)?, "schedstat")?;
    let ns = times.split(' ').next()?.parse().ok()?;
    (ns > 0).then_some(Duration::from_nanos(ns))
}

/// Waits for the leader's next search for expired nodes, without a query of the state machine.
fn await_expiry(servers: &Servers, client: &mut Client) {
    let node_count = || {
        let text = servers.ask(0, "srvr")?;
        Some(
            text.lines()
                .find(|it| it.starts_with("Node count"))?
                .to_owned(),
        )
    };
    let before = servers.until("it serves", node_count);
    let brief = create("/brief", WITH_TTL).long(1);
    assert_eq!(client.call(CREATE_TTL, brief).expect("a reply").0, 0);
    servers.until("the node expires", || {
        node_count().filter(|it| *it == before)
    });
}

#[test]
fn nodes_that_are_not_due_cost_an_idle_leader_no_time() {
    let servers = Servers::start_with(1, |_| {
        "extendedTypesEnabled=true\nmaxSessionTimeout=600000".into()
    });
    let mut client = servers.connect(0, Session::default(), 600_000);
    if apply_time(&servers).is_none() {
        return test_support::skip::skip("needs the CPU time of the thread apply");
    }
    let time = || apply_time(&servers).expect("the server runs");
    let search_time = |client: &mut Client| {
        let before = time();
        await_expiry(&servers, client);
        time() - before
    };
    // The first search also pays for page faults.
    search_time(&mut client);
    let empty = search_time(&mut client);
    let lasting = create("/n", SEQUENTIAL_WITH_TTL).long(86_400_000);
    for _ in 0..40 {
        for xid in [(); 500].map(|()| client.request(CREATE_TTL, lasting.clone()).expect("sent")) {
            assert_eq!(client.reply(xid).expect("a reply").0, 0);
        }
    }
    servers.until("a search costs about as much as in an empty tree", || {
        let full = search_time(&mut client);
        println!("CPU time: {full:?}, and {empty:?} without the nodes");
        (full < 3 * empty).then_some(())
    });
}
