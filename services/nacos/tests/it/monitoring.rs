//! The tests that every server passes, and Nacos's own paths for probes and Prometheus.

use std::io::Write;

use serde_json::json;
use test_support::suite::{Places, Program};

use crate::access;
use crate::servers::Servers;

test_support::server_suite!(Program {
    executable: env!("CARGO_BIN_EXE_ringraft-nacos"),
    arguments,
    bad_request: (b"\0\0\0\0\r\n\r\n", "it has sent what is no request"),
    set_timing: |command, ms, bytes, kept| {
        let name = |end| format!("NACOS_CORE_PROTOCOL_RAFT_DATA_{end}");
        command.env(name("ELECTION_TIMEOUT_MS"), ms.to_string());
        command.env(name("SNAPSHOT_BYTES_PER_SECOND"), bytes.to_string());
        command.env(name("CATCH_UP_BYTES"), kept.to_string());
    },
});

fn arguments(places: &Places) -> Vec<String> {
    let (host, servers) = (places.host, places.members.iter());
    let servers =
        servers.map(|(clients, peers)| format!("--servers={host}:{clients}?raft_port={peers}"));
    let own = [
        format!("--listen={host}:{}", places.members[0].0),
        format!("--data={}", places.dir.join("data").display()),
    ];
    servers.chain(own).chain(places.tls_options()).collect()
}

/// Status and body of a path below the context path.
fn get(servers: &Servers, path: &str) -> (u16, String) {
    let mut stream = servers.connect(0);
    let fields = "host: x\r\nconnection: close";
    write!(stream, "GET /nacos/{path} HTTP/1.1\r\n{fields}\r\n\r\n").expect("sent");
    let answer = std::io::read_to_string(stream).expect("an answer");
    let (head, body) = answer.split_once("\r\n\r\n").expect("a head");
    (head[9..12].parse().expect("a status"), body.into())
}

#[test]
fn a_server_without_a_majority_is_alive_and_not_ready() {
    let mut servers = Servers::start(2);
    let readiness = |servers: &Servers| get(servers, "v1/console/health/readiness").0;
    servers.until("it is ready", || (readiness(&servers) == 200).then_some(()));
    servers.kill(1);
    assert_eq!(readiness(&servers), 500);
    for path in [
        "v1/console/health/liveness",
        "actuator/health",
        "actuator/prometheus",
        "index.html",
    ] {
        assert_eq!(get(&servers, path).0, 200, "{path}");
    }
}

#[test]
fn with_a_login_probes_are_open_and_metrics_and_targets_are_for_administrators() {
    let servers = access::start(1);
    servers.post(0, "auth/users/admin", &[("password", "s3cret")]);
    let admin = access::token(&servers, 0, "nacos", "s3cret");
    let ann = [
        ("username", "ann"),
        ("password", "pw"),
        ("accessToken", &admin),
    ];
    assert_eq!(servers.post(0, "auth/users", &ann).status, 200);
    let ann = access::token(&servers, 0, "ann", "pw");
    let instance = [
        ("serviceName", "orders"),
        ("ip", "127.0.0.1"),
        ("port", "80"),
        ("metadata", r#"{"app.kind":"shop","1st":"yes"}"#),
        ("accessToken", &admin),
    ];
    assert_eq!(servers.post(0, "ns/instance", &instance).status, 200);

    for (path, text) in [
        ("v1/console/health/liveness", "OK"),
        ("v1/console/health/readiness", "OK"),
        ("actuator/health", r#"{"status":"UP"}"#),
    ] {
        assert_eq!(get(&servers, path), (200, text.into()));
    }
    let targets = json!([{
        "targets": ["127.0.0.1:80"],
        "labels": { "_1st": "yes", "__meta_clusterName": "DEFAULT", "app_kind": "shop" },
    }]);
    let with = |path: &str, token: &str| get(&servers, &format!("{path}?accessToken={token}"));
    assert_eq!(
        serde_json::from_str(&with("prometheus", &admin).1).ok(),
        Some(targets)
    );
    for (path, text) in [
        ("actuator/prometheus", "ringraft_is_leader{"),
        ("prometheus", "targets"),
        ("v1/core/cluster/nodes", r#""state":"UP""#),
    ] {
        assert_eq!(
            (get(&servers, path).0, with(path, &ann).0),
            (403, 403),
            "{path}"
        );
        assert!(with(path, &admin).1.contains(text), "{path}");
    }
}

#[test]
fn every_server_says_which_member_is_down() {
    use rustix::process::Signal;

    let mut servers = Servers::start(3);
    let third = (servers.leader() + 1) % 3;
    let until_state = |servers: &Servers, state| {
        let mut expected = ["UP"; 3];
        expected[third] = state;
        for at in (0..3).filter(|at| *at != third) {
            servers.until(&format!("server {at} says {expected:?}"), || {
                let nodes = servers.get(at, "core/cluster/nodes", &[]).json();
                (0..3)
                    .all(|of| nodes["data"][of]["state"] == expected[of])
                    .then_some(())
            });
        }
    };
    until_state(&servers, "UP");
    servers.signal(third, Signal::STOP);
    until_state(&servers, "DOWN");
    servers.signal(third, Signal::CONT);
    until_state(&servers, "UP");
    servers.kill(third);
    until_state(&servers, "DOWN");
}
