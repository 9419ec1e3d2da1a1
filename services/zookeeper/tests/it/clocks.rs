//! Lifetimes on a server whose wall clock is wrong.

use std::process::Command;

use test_support::wall_clock::WallClock;
use test_support::zookeeper::{EXISTS, Session, create};

use crate::{NO_NODE, Servers, path};

const CREATE_TTL: i32 = 21;
const WITH_TTL: i32 = 5;

#[test]
fn a_node_with_a_ttl_ends_in_time_after_the_clock_was_set_back() {
    let mut servers = Servers::start_with(1, |_| {
        "extendedTypesEnabled=true\nmaxSessionTimeout=600000".into()
    });
    let Some(clock) = WallClock::new(servers.processes.path("clock"), 0) else {
        return;
    };
    servers.kill(0);
    let mut server = Command::new(env!("CARGO_BIN_EXE_ringraft-zookeeper"));
    server.arg(servers.config(0)).envs(clock.variables());
    servers.processes.start(0, &mut server);
    let mut client = servers.connect(0, Session::default(), 600_000);
    clock.set(-3_600);
    let mut call = |operation, body| client.call(operation, body).expect("a reply").0;
    servers.until("the server has noticed its clock", || {
        // A leader looks at its clock when it appends an entry.
        call(CREATE_TTL, create("/lasting", WITH_TTL).long(600_000));
        let log = servers.processes.log();
        log.contains("log time differs").then_some(())
    });
    assert_eq!(call(CREATE_TTL, create("/brief", WITH_TTL).long(1)), 0);
    servers.until("the node expires", || {
        (call(EXISTS, path("/brief").bool(false)) == NO_NODE).then_some(())
    });
    assert_eq!(call(EXISTS, path("/lasting").bool(false)), 0);
}
