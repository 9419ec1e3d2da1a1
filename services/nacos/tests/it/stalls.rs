//! Servers that answer and do not work. `tests/histories` has more such faults.

use std::time::Instant;

use serde_json::json;
use test_support::hangs::{self, Hung, Part};
use test_support::processes::Signal;

use crate::grpc::{connect, start};
use crate::servers::Servers;

const INSTANCE: &[(&str, &str)] = &[
    ("serviceName", "s"),
    ("ip", "127.0.0.1"),
    ("port", "1"),
    ("metadata", "preserved.heart.beat.timeout=600000"),
];

fn register(servers: &Servers, at: usize) {
    assert_eq!(servers.post(at, "ns/instance", INSTANCE).status, 200);
    servers.until("a beat is taken", || {
        (servers.put(at, "ns/instance/beat", INSTANCE).status == 200).then_some(())
    });
}

/// Registers the only instance of a service, with five beats in its timeout.
fn lease(servers: &Servers, at: usize, service: &str, timeout_ms: u128) {
    let metadata = format!(
        "preserved.heart.beat.timeout={timeout_ms},preserved.heart.beat.interval={}",
        timeout_ms / 5
    );
    let instance = [
        ("serviceName", service),
        INSTANCE[1],
        INSTANCE[2],
        ("metadata", &metadata),
    ];
    assert_eq!(servers.post(at, "ns/instance", &instance).status, 200);
}

fn is_unhealthy(servers: &Servers, at: usize, service: &str) -> bool {
    let instance = [("serviceName", service), INSTANCE[1], INSTANCE[2]];
    servers.get(at, "ns/instance", &instance).json()["healthy"] == false
}

/// Waits until the server ends a long poll, and checks its other answers then.
fn until_stale(servers: &Servers, at: usize) {
    let poll = "POST cs/configs/listener?Listening-Configs=a%02g%02%01";
    assert_eq!(
        servers
            .request(at, poll, &[("Long-Pulling-Timeout", "50000")])
            .status,
        503
    );
    assert_eq!(servers.put(at, "ns/instance/beat", INSTANCE).status, 503);
    let get = |path| servers.get(at, path, &[]);
    for path in [
        "ns/operator/metrics",
        "ns/health/server",
        "cs/health",
        "core/cluster/health",
        "core/cluster/self",
    ] {
        assert!(get(path).text.contains("DOWN"), "{path}");
    }
    assert_eq!(get("console/health/readiness").status, 500);
    for path in ["console/health/liveness", "/actuator/health"] {
        assert_eq!(get(path).status, 200, "{path}");
    }
}

#[test]
fn a_stale_server_sends_its_clients_to_the_healthy_ones() {
    let servers = start(3);
    let leader = servers.leader();
    let sick = (leader + 1) % 3;
    register(&servers, sick);
    let [kept, sent_away] = [leader, sick].map(|at| connect(&servers, at));
    let Some(hung) = Hung::of(&servers.processes, sick, Part::Machine) else {
        return;
    };
    let config = [("dataId", "a"), ("group", "g"), ("content", "new")];
    assert_eq!(servers.post(leader, "cs/configs", &config).status, 200);
    until_stale(&servers, sick);
    let read = || servers.get(sick, "cs/configs", &config);
    servers.until(
        "the server refuses all clients, and is listed as down",
        || {
            assert_eq!(kept.call("HealthCheckRequest", json!({}))["success"], true);
            sent_away.try_call("HealthCheckRequest", json!({}));
            let list = servers.get(leader, "ns/operator/servers", &[]).text;
            (sent_away.is_closed() && read().status == 503 && list.contains("DOWN")).then_some(())
        },
    );
    drop(hung);
    servers.until("it serves again", || (read().text == "new").then_some(()));
}

#[test]
fn without_a_healthy_server_clients_can_read_and_a_paused_server_keeps_its_own() {
    let (mut servers, paused) = (start(2), start(2));
    register(&servers, 0);
    let (kept, sent_away) = (connect(&paused, 0), connect(&servers, 0));
    assert!(kept.register("s", 1));
    // The pause lasts until the other server is stale.
    (0..2).for_each(|at| paused.processes.signal(at, Signal::STOP));
    servers.kill(1);
    until_stale(&servers, 0);
    servers.until("the connection ends", || {
        sent_away.ports("s").is_none().then_some(())
    });
    (0..2).for_each(|at| paused.processes.signal(at, Signal::CONT));

    assert_eq!(connect(&servers, 0).ports("s"), Some(vec![1]));
    let subscriber = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    let port = subscriber.local_addr().expect("a port").port().to_string();
    let list = |port| {
        servers
            .get(
                0,
                "ns/instance/list",
                &[
                    ("serviceName", "s"),
                    ("clientIP", "127.0.0.1"),
                    ("udpPort", port),
                ],
            )
            .status
    };
    assert_eq!(["0", "0"].map(list), [200, 200]);
    assert_eq!([&*port; 3].map(list), [200, 503, 200]);
    until_stale(&servers, 0);
    assert_eq!(kept.ports("s"), Some(vec![1]));
    // Neither a pause nor the lack of confirmations is a reason for a leadership transfer.
    assert_eq!(
        [&paused, &servers].map(|it| it.log("event loop stalled")),
        [None; 2]
    );
}

/// A client that sends the beats of many instances one by one has no time for confirmations.
#[test]
fn no_beat_waits_for_its_confirmation() {
    let servers = start(2);
    for (interval, timeout) in [(100, 200), (1000, 3000), (5000, 10_000), (5000, 3000)] {
        let metadata = format!(
            "preserved.heart.beat.interval={interval},preserved.heart.beat.timeout={timeout}"
        );
        let instance = [
            INSTANCE[0],
            INSTANCE[1],
            INSTANCE[2],
            ("metadata", &metadata),
        ];
        let beat = || {
            servers
                .put(0, "ns/instance/beat", &instance)
                .text
                .contains("10200")
        };
        servers.until("a beat is taken while nobody can confirm it", || {
            (servers.post(0, "ns/instance", &instance).status == 200 && beat()).then_some(())?;
            servers.processes.signal(1, Signal::STOP);
            let is_taken = beat();
            servers.processes.signal(1, Signal::CONT);
            is_taken.then_some(())
        });
    }
}

#[test]
fn a_short_lease_outlasts_the_refusal_of_a_beat() {
    let servers = start(1);
    let registered = Instant::now();
    lease(&servers, 0, "s", 500);
    servers.until("the lease ends", || {
        is_unhealthy(&servers, 0, "s").then_some(())
    });
    // The beats that a stalled server accepts, the one that it refuses, and the move.
    assert!(registered.elapsed().as_millis() >= 3000 + 100 + 1000);
}

#[test]
fn a_leader_that_returns_expires_nothing_from_its_old_knowledge() {
    let (servers, timeout_ms) = (start(3), 4000);
    let first = servers.leader();
    let other = (first + 1) % 3;
    let beat = || servers.put(other, "ns/instance/beat", INSTANCE).status == 200;
    let outlast = |silent, timeout_ms| {
        lease(&servers, other, silent, timeout_ms);
        servers.until("a silent instance is unhealthy", || {
            (beat() && is_unhealthy(&servers, other, silent)).then_some(())
        });
    };
    lease(&servers, other, "s", timeout_ms);
    outlast("a", 1);
    servers.transfer_to(other);
    outlast("b", timeout_ms);
    // Its state machine does not hear of the next term.
    let _hung = Hung::of(&servers.processes, first, Part::Machine);
    let returned = Instant::now();
    assert!(beat());
    servers.transfer_to(first);
    servers.until("the lease ends", || {
        is_unhealthy(&servers, other, "s").then_some(())
    });
    assert!(returned.elapsed().as_millis() >= timeout_ms);
}

#[test]
fn no_hung_thread_of_the_leader_stops_the_others() {
    let servers = start(3);
    let find_leader = || {
        for at in 0..3 {
            servers.until("the server is ready", || {
                (servers.get(at, "console/health/readiness", &[]).status == 200).then_some(())
            });
        }
        servers.leader()
    };
    register(&servers, 0);
    hangs::each_part_of_the_leader(&servers.processes, find_leader, |hung, part| {
        let other = (hung + 1) % 3;
        let service = format!("{part:?}");
        let silent = [
            ("serviceName", &*service),
            INSTANCE[1],
            INSTANCE[2],
            ("metadata", "preserved.heart.beat.timeout=1"),
        ];
        servers.until("a write succeeds", || {
            (servers.post(other, "ns/instance", &silent).status == 200).then_some(())
        });
        servers.until("a leader ends a lease, and confirms beats", || {
            let has_ended = servers
                .get(other, "ns/instance", &silent[..3])
                .text
                .contains(r#""healthy":false"#);
            (has_ended && servers.put(other, "ns/instance/beat", INSTANCE).status == 200)
                .then_some(())
        });
    });
}
