//! Sessions while their servers are in trouble.

use test_support::processes::Signal;
use test_support::zookeeper::{CLOSE, Client, Packet, Session};

use crate::{Servers, get};

const NOT_READ_ONLY: i32 = -119;

#[test]
fn a_session_outlasts_read_only_mode() {
    let mut servers = Servers::start_with(2, |_| {
        "readonlymode.enabled=true\nmaxSessionTimeout=60000".into()
    });
    let mut client = servers.connect(0, Session::default(), 60_000);
    assert_eq!(client.create("/mine", 1).expect("a reply"), 0);
    let (session, port) = (client.session, servers.client_ports[0]);
    servers.kill(1);
    servers.until("read-only mode", || {
        servers
            .ask(0, "srvr")
            .filter(|text| text.contains("Mode: read-only"))
    });
    let connect = |session| Client::connect_read_only(port, session, 60_000);
    for password in [[0; 16], [1; 16]] {
        assert!(
            connect(Session {
                password,
                ..session
            })
            .is_err()
        );
    }
    let opened = connect(Session::default()).expect("a new session").session;
    let mut guest = connect(opened).expect("the session goes on");
    assert_eq!(guest.session, opened);
    assert_eq!(guest.call(CLOSE, Packet::default()).expect("a reply").0, 0);

    let mut client = connect(session).expect("the session goes on");
    assert_eq!(client.session, session);
    assert_eq!(get(&mut client, "/mine"), Ok("data".into()));
    assert_eq!(client.create("/more", 0).expect("a reply"), NOT_READ_ONLY);
    servers.restart(1);
    let mut client = servers.connect(0, client.session, 60_000);
    assert_eq!(client.session, session);
    assert!(client.exists("/mine").expect("a reply"));
}

#[test]
fn a_paused_leader_ends_no_session() {
    let servers = Servers::start(3);
    let mut paused = Servers::start(1);
    let lone = paused.connect(0, Session::default(), 3000).session;
    paused.processes.signal(0, Signal::STOP);
    let leader = servers.leader();
    let other = (leader + 1) % 3;
    let mut silent = servers.connect(other, Session::default(), 4000);
    assert_eq!(silent.create("/silent", 1).expect("a reply"), 0);
    let mut client = servers.connect(other, Session::default(), 3000);
    let session = client.session;
    servers.processes.signal(leader, Signal::STOP);
    // The end of the longer session shows that both pauses have outlasted the shorter ones.
    servers.until("the silent session ends", || {
        let exists = client.exists("/silent");
        if exists.is_err() {
            client = servers.connect(other, session, 3000);
        }
        exists.ok().filter(|exists| !exists)
    });
    servers.processes.signal(leader, Signal::CONT);
    paused.processes.signal(0, Signal::CONT);
    // A request that is answered first, so that the server has looked at its sessions.
    paused.connect(0, Session::default(), 3000);
    assert_eq!(paused.connect(0, lone, 3000).session, lone);
    paused.kill(0);
    assert_eq!(servers.connect(leader, session, 3000).session, session);
    let log = servers.processes.log();
    assert!(!log.contains(&format!("{:#x}", session.id)), "{log}");
}
