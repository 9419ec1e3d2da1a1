//! Tests of the interfaces for operators: four-letter words, metrics, the node with the servers,
//! and the audit log.

use std::cell::Cell;
use std::io::Read;
use std::net::TcpStream;

use serde_json::{Value, json};
use test_support::zookeeper::{CLOSE, EXISTS, Packet, Session, create};

use crate::{NO_AUTH, Servers, add_auth, create_for, get, http, path};

#[test]
fn a_single_server_stands_alone_and_always_answers_srvr() {
    let mut servers = Servers::start_with(1, |_| "4lw.commands.whitelist=ruok".into());
    let has_mode = |servers: &Servers, mode: &str| {
        servers.until(mode, || {
            servers.ask(0, "srvr").filter(|text| text.contains(mode))
        })
    };
    has_mode(&servers, "Mode: standalone");
    assert!(
        servers
            .ask(0, "stat")
            .is_some_and(|text| text.contains("not in the whitelist"))
    );
    servers.restart_with(0, "standaloneEnabled=false");
    has_mode(&servers, "Mode: leader");
}

#[test]
fn the_first_client_finds_the_servers_in_full() {
    let servers = Servers::start(2);
    let text = get(
        &mut servers.connect(1, Session::default(), 10_000),
        "/zookeeper/config",
    )
    .expect("readable");
    let ends: Vec<_> = text
        .lines()
        .map(|line| line.ends_with(":1:participant") || line == "version=0")
        .collect();
    assert_eq!(ends, [true; 3], "{text}");
    assert!(
        servers
            .ask(1, "conf")
            .is_some_and(|conf| conf.ends_with(&format!("membership: \n{text}")))
    );
}

#[test]
fn a_connection_without_a_session_is_closed_when_it_is_silent() {
    let servers = Servers::start_with(1, |_| "nio.sessionlessCnxnTimeout=500".into());
    let mut client = servers.connect(0, Session::default(), 10_000);
    let mut silent =
        TcpStream::connect(("127.0.0.1", servers.client_ports[0])).expect("a connection");
    silent.set_nonblocking(true).expect("a socket");
    servers.until("it is closed", || {
        assert!(client.exists("/").expect("a reply"));
        silent.read(&mut [0]).ok()
    });
}

#[test]
fn mntr_and_prometheus_have_the_names_of_zookeeper() {
    let port = Cell::new(0);
    let servers = Servers::start_with(1, |free| {
        port.set(free);
        format!(
            "standaloneEnabled=false\nmetricsProvider.httpHost=127.0.0.1\nmetricsProvider.httpPort={free}"
        )
    });
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(client.create("/a", 1).expect("a reply"), 0);
    assert_eq!(add_auth(&mut client, "unknown", ""), -115);
    let metrics = servers.until("the counters are published", || {
        let text = String::from_utf8(http(port.get(), "GET /metrics", "", b"")?.1).ok()?;
        text.contains("\nauth_failed_count 1").then_some(text)
    });
    for line in [
        "\nznode_count ",
        "\nquorum_size 1",
        "\nupdatelatency{quantile=\"0.99\"} ",
        "\nfsynctime_count ",
        "\nringraft_term",
    ] {
        assert!(metrics.contains(line), "{line}: {metrics}");
    }
    let mntr = servers.ask(0, "mntr").expect("an answer");
    for line in [
        "zk_server_state\tleader\n",
        "zk_auth_failed_count\t1\n",
        "zk_synced_followers\t0\n",
        "zk_p99_updatelatency\t",
    ] {
        assert!(mntr.contains(line), "{line}: {mntr}");
    }
    let documented = include_str!("../../../../docs/zookeeper/monitoring.md");
    for (name, _) in mntr
        .lines()
        .filter_map(|line| line.strip_prefix("zk_")?.split_once('\t'))
    {
        let is_named = |name| documented.contains(&format!("`{name}`"));
        assert!(
            is_named(name) || name.split_once('_').is_some_and(|(_, name)| is_named(name)),
            "{name}"
        );
    }
}

#[test]
fn mntr_counts_only_hang_ups_as_drops_and_no_watches_of_clients_that_have_left() {
    let servers = Servers::start_with(1, |_| "maxSessionTimeout=600000".into());
    let [other, mut watcher] = [(); 2].map(|()| servers.connect(0, Session::default(), 600_000));
    let count = |name: &str| -> Option<u64> {
        let text = servers.ask(0, "mntr")?;
        let (_, rest) = text.split_once(&format!("zk_{name}_count\t"))?;
        rest.lines().next()?.parse().ok()
    };
    let until = |name, value| servers.until(name, || count(name).filter(|it| *it == value));
    servers.ask(0, "srvr").expect("an answer");
    watcher
        .call(EXISTS, path("/a").bool(true))
        .expect("a reply");
    until("watch", 1);
    assert_eq!(
        watcher.call(CLOSE, Packet::default()).expect("a reply").0,
        0
    );
    drop(watcher);
    until("watch", 0);
    until("connection_drop", 0);
    drop(other);
    until("connection_drop", 1);
}

#[test]
fn the_audit_log_has_each_change_once_with_its_user() {
    let mut servers = Servers::start_with(2, |_| "audit.enable=true".into());
    let mut client = servers.connect(0, Session::default(), 10_000);
    assert_eq!(add_auth(&mut client, "digest", "bob\tresult=x:secret"), 0);
    assert_eq!(client.create("/e-", 3).expect("a reply"), 0);
    assert_eq!(create_for(&mut client, "/closed", ("ip", "10.0.0.1")), 0);
    assert_eq!(
        client
            .call(5, path("/closed").text("").int(-1))
            .expect("a reply")
            .0,
        NO_AUTH
    );
    assert_eq!(client.call(CLOSE, Packet::default()).expect("a reply").0, 0);
    let who = format!(
        "session={:#x}\tuser=127.0.0.1,bob\\tresult=x\tip=127.0.0.1",
        client.session.id
    );
    let lines = [
        format!(
            "{who}\toperation=create\tznode=/e-0000000000\tznode_type=ephemeral_sequential\tresult=success"
        ),
        format!("{who}\toperation=setData\tznode=/closed\tresult=failure"),
        "operation=ephemeralZNodeDeletionOnSessionCloseOrExpire\tznode=/e-0000000000".into(),
    ];
    lines.iter().for_each(|line| servers.until_logged(line));
    servers.kill(0);
    servers.restart(0);
    assert_eq!(
        servers
            .connect(0, Session::default(), 10_000)
            .create("/last", 0)
            .expect("a reply"),
        0
    );
    servers.until_logged("znode=/last");
    let log = servers.processes.log();
    assert_eq!(
        lines.map(|line| log.matches(&line).count()),
        [1; 3],
        "{log}"
    );
    assert!(!log.contains("secret"));
}

#[test]
fn a_container_that_never_had_a_child_expires_only_with_its_option() {
    let mut servers = Servers::start(1);
    let mut client = servers.connect(0, Session::default(), 10_000);
    for node in ["/unused", "/used", "/full"] {
        assert_eq!(client.call(19, create(node, 4)).expect("a reply").0, 0);
    }
    for node in ["/used/child", "/full/child"] {
        assert_eq!(client.create(node, 0).expect("a reply"), 0);
    }
    assert_eq!(
        client
            .call(2, path("/used/child").int(-1))
            .expect("a reply")
            .0,
        0
    );
    servers.until("the used one expires", || get(&mut client, "/used").err());
    assert!(client.exists("/unused").expect("a reply"));
    // The limit is in the log, so a replay without the option has the same result.
    for ms in [1, 0] {
        servers.restart_with(0, &format!("znode.container.maxNeverUsedIntervalMs={ms}"));
        let mut client = servers.connect(0, Session::default(), 10_000);
        servers.until("the unused one expires", || {
            get(&mut client, "/unused").err()
        });
        assert!(client.exists("/full/child").expect("a reply"));
    }
}

#[test]
fn the_admin_server_names_the_voters_and_the_leader_as_zookeeper_does() {
    let port = Cell::new(0);
    let servers = Servers::start_with(1, |free| {
        port.set(free);
        format!(
            "admin.enableServer=true\nadmin.serverAddress=127.0.0.1\nadmin.serverPort={free}\nserver.2=127.0.0.2:{free}:1:observer"
        )
    });
    let client = servers.connect(0, Session::default(), 10_000);
    let ask = |name: &str| -> Value {
        let answer = http(port.get(), &format!("GET /commands/{name}"), "", b"");
        serde_json::from_slice(&answer.expect("an answer").1).expect("JSON")
    };
    let voters = &ask("voting_view")["current_config"];
    assert_eq!(voters["1"]["election_addresses"], json!(["127.0.0.1:1"]));
    let expiring = ask("dump")["expiry_time_to_session_ids"].to_string();
    assert!(
        expiring.contains(&client.session.id.to_string()),
        "{expiring}"
    );
    assert_eq!(ask("watch_summary")["num_paths"], 0);
    assert_eq!(voters.get("2"), None);
    assert_eq!(ask("leader")["leader_ip"], "127.0.0.1");
    assert_eq!(ask("config")["command"], "configuration");
}
