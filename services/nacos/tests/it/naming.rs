//! Tests of services and their instances.

use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::servers::{Servers, form};

const S: (&str, &str) = ("serviceName", "s");

impl Servers {
    /// Sends a request with its parameters in the query. Returns status and text.
    fn call(
        &self,
        at: usize,
        method: &str,
        path: &str,
        parameters: &[(&str, &str)],
    ) -> (u16, String) {
        let path = format!("{path}?{}", form(parameters));
        let answer = self.send(at, method, &path, &[], b"");
        let answer =
            answer.unwrap_or_else(|| panic!("server {at} does not answer {method} {path}"));
        (answer.status, answer.text)
    }

    /// A request that must succeed.
    fn ok(&self, at: usize, method: &str, path: &str, parameters: &[(&str, &str)]) -> String {
        let (status, text) = self.call(at, method, path, parameters);
        assert_eq!(status, 200, "{method} {path} {parameters:?}: {text}");
        text
    }

    fn json(&self, at: usize, path: &str, parameters: &[(&str, &str)]) -> Value {
        let text = self.ok(at, "GET", path, parameters);
        serde_json::from_str(&text).unwrap_or_else(|_| panic!("{path}: no JSON: {text}"))
    }

    fn wait(&self, what: &str, mut holds: impl FnMut() -> bool) {
        self.until(what, || holds().then_some(()));
    }
}

fn ports(list: &Value) -> Vec<u64> {
    let hosts = list["hosts"].as_array().expect("hosts");
    let ports = hosts.iter().map(|host| host["port"].as_u64());
    ports.map(|port| port.expect("a port")).collect()
}

#[test]
fn instances_are_registered_changed_and_found() {
    let servers = Servers::start(1);
    let instance = [S, ("ip", "127.0.0.1"), ("port", "80")];
    let with = |more: &[(&'static str, &'static str)]| [&instance[..], more].concat();
    let list = |more: &[_]| servers.json(0, "ns/instance/list", &[&[S], more].concat());

    let metadata = ("metadata", "{\"a\":\"1\"}");
    let register = with(&[metadata, ("weight", "2"), ("enabled", "True")]);
    assert_eq!(servers.ok(0, "POST", "ns/instance", &register), "ok");
    let host = &list(&[])["hosts"][0];
    assert_eq!(host["instanceId"], "127.0.0.1#80#DEFAULT#DEFAULT_GROUP@@s");
    assert_eq!(
        (&host["weight"], &host["metadata"]),
        (&json!(2.0), &json!({"a": "1"}))
    );

    servers.ok(0, "PATCH", "ns/instance", &with(&[("metadata", "b=2")]));
    let read = servers.json(0, "ns/instance", &instance);
    assert_eq!(
        (&read["weight"], &read["metadata"]),
        (&json!(2.0), &json!({"b": "2"}))
    );

    // As in Nacos, 1 is not true.
    servers.ok(0, "PUT", "ns/instance", &with(&[("enabled", "1")]));
    assert!(ports(&list(&[])).is_empty());

    let other = [S, ("ip", "127.0.0.1"), ("port", "81"), ("clusterName", "c")];
    servers.ok(0, "POST", "ns/instance", &other);
    assert_eq!(ports(&list(&[("clusters", "DEFAULT,c")])), [81]);
    assert!(ports(&list(&[("clusters", "DEFAULT")])).is_empty());
    assert!(ports(&list(&[("namespaceId", "n")])).is_empty());
    assert!(ports(&list(&[("groupName", "g")])).is_empty());

    servers.ok(0, "DELETE", "ns/instance", &other);
    assert!(ports(&list(&[])).is_empty());
    let (status, text) = servers.call(0, "GET", "ns/instance", &other);
    let why = "caused: no ips found for cluster c in service DEFAULT_GROUP@@s;";
    assert_eq!((status, text.as_str()), (500, why));
}

#[test]
fn services_have_settings_and_clusters() {
    let servers = Servers::start(1);
    let named = |name| [("serviceName", name), ("protectThreshold", "0.3")];
    for name in ["a", "b", "g@@c"] {
        servers.ok(0, "POST", "ns/service", &named(name));
    }
    let (status, text) = servers.call(0, "POST", "ns/service", &named("a"));
    assert_eq!(status, 400);
    assert!(text.contains("already exists"), "{text}");
    let page = [("pageNo", "1"), ("pageSize", "1")];
    let names = servers.json(0, "ns/service/list", &page);
    assert_eq!(names, json!({"doms": ["a"], "count": 2}));

    let cluster = [
        ("serviceName", "a"),
        ("clusterName", "c"),
        ("checkPort", "81"),
        ("useInstancePort4Check", "false"),
        ("healthChecker", "{\"type\":\"HTTP\",\"path\":\"/up\"}"),
    ];
    servers.ok(0, "PUT", "ns/cluster", &cluster);
    let service = servers.json(0, "ns/service", &[("serviceName", "a")]);
    assert_eq!(service["protectThreshold"], 0.3);
    assert_eq!(service["clusters"][0]["healthChecker"]["path"], "/up");
    let catalog = servers.json(0, "ns/catalog/service", &[("serviceName", "a")]);
    assert_eq!(catalog["clusters"][0]["defCkport"], 81);
    let catalog = servers.json(0, "ns/catalog/services", &[("groupNameParam", "g")]);
    assert_eq!(catalog["serviceList"][0]["name"], "c");

    servers.ok(0, "DELETE", "ns/service", &[("serviceName", "a")]);
    let (status, _) = servers.call(0, "GET", "ns/service", &[("serviceName", "a")]);
    assert_eq!(status, 500);

    let switch = [("entry", "clientBeatInterval"), ("value", "3000")];
    servers.ok(0, "PUT", "ns/operator/switches", &switch);
    let switches = servers.json(0, "ns/operator/switches", &[]);
    assert_eq!(switches["clientBeatInterval"], 3000);
}

#[test]
fn bad_requests_get_nacos_answers() {
    let servers = Servers::start(1);
    let long = "a".repeat(600);
    let instance = [S, ("ip", "127.0.0.1"), ("port", "80")];
    let with = |name, value| {
        let kept = instance.into_iter().filter(|(is, _)| *is != name);
        kept.chain([(name, value)]).collect::<Vec<_>>()
    };
    for (parameters, status, part) in [
        (instance[1..].to_vec(), 400, "'serviceName' is required"),
        (with("ip", ""), 400, "'ip' is required"),
        (with("ip", "127.0.0.300"), 500, "spelled incorrectly"),
        (with("ip", &long), 400, "should not exceed 128"),
        (with("port", "x"), 400, "For input string: \"x\""),
        (with("weight", "-1"), 500, "The weights range from"),
        (with("serviceName", &long), 400, "should not exceed 512"),
        (with("serviceName", "a b"), 400, "can only have these"),
        (with("clusterName", "a.b"), 400, "can only have these"),
        (with("metadata", "a"), 500, "metadata format incorrect"),
    ] {
        let answer = servers.call(0, "POST", "ns/instance", &parameters);
        assert_eq!(answer.0, status, "{parameters:?}: {}", answer.1);
        assert!(answer.1.contains(part), "{parameters:?}: {}", answer.1);
    }
    // Only words are true, and metadata may be JSON.
    let number = [&with("port", "81")[..], &[("enabled", "1")]].concat();
    servers.ok(0, "POST", "ns/instance", &number);
    let json = [&with("port", "82")[..], &[("metadata", r#"{"a":1}"#)]].concat();
    servers.ok(0, "POST", "ns/instance", &json);
    let list = servers.json(0, "ns/instance/list", &[S]);
    assert_eq!(ports(&list), [82]);
    assert_eq!(list["hosts"][0]["metadata"], json!({ "a": "1" }));
    // Of a parameter that was sent twice, the first counts.
    let twice = [&instance[..], &[("port", "x")]].concat();
    servers.ok(0, "POST", "ns/instance", &twice);
}

/// Registers an ephemeral instance whose leases end after these times without a beat, in
/// milliseconds.
fn lease(servers: &Servers, at: usize, port: &str, unhealthy: u32, removed: u32) {
    let metadata =
        format!("preserved.heart.beat.timeout={unhealthy},preserved.ip.delete.timeout={removed}");
    let instance = [
        S,
        ("ip", "127.0.0.1"),
        ("port", port),
        ("metadata", &metadata),
    ];
    servers.ok(at, "POST", "ns/instance", &instance);
}

/// A beat without a description, as clients send it once they know that they may.
fn beat(servers: &Servers, at: usize, port: &str) -> Option<u64> {
    let instance = [S, ("ip", "127.0.0.1"), ("port", port)];
    let (status, text) = servers.call(at, "PUT", "ns/instance/beat", &instance);
    let reply: Value = serde_json::from_str(&text).unwrap_or_default();
    (status == 200).then(|| reply["code"].as_u64().expect("a code"))
}

/// The healthy instances, and the others, as a server shows them.
fn health(servers: &Servers, at: usize) -> (Vec<u64>, Vec<u64>) {
    let list = servers.json(at, "ns/instance/list", &[S]);
    let of = |is_healthy: bool| {
        let hosts = list["hosts"].as_array().expect("hosts").iter();
        let hosts = hosts.filter(|host| host["healthy"] == is_healthy);
        ports(&json!({"hosts": hosts.collect::<Vec<_>>()}))
    };
    (of(true), of(false))
}

const HOUR: u32 = 3_600_000;

#[test]
fn beats_to_any_server_keep_an_instance_healthy() {
    let servers = Servers::start(3);
    let follower = (servers.leader() + 1) % 3;
    lease(&servers, 0, "1", HOUR, HOUR);
    lease(&servers, 0, "2", 3000, HOUR);
    lease(&servers, 0, "3", 3000, HOUR);
    servers.wait("an instance without beats to become unhealthy", || {
        assert_eq!(beat(&servers, follower, "2"), Some(10_200));
        health(&servers, 0) == (vec![1, 2], vec![3])
    });
    servers.wait("a beat to make it healthy again", || {
        beat(&servers, 2, "3");
        health(&servers, 2).0.contains(&3)
    });
}

#[test]
fn no_lease_is_lost_with_the_leader_and_nothing_returns() {
    let mut servers = Servers::start(3);
    let instance = |port| [S, ("ip", "127.0.0.1"), ("port", port)];
    for port in ["1", "2", "3"] {
        lease(&servers, 0, port, HOUR, HOUR);
    }
    servers.ok(1, "DELETE", "ns/instance", &instance("2"));
    lease(&servers, 2, "4", 1, 1);
    let expected = (vec![1, 3], vec![]);
    for at in 0..3 {
        servers.wait("an expiry", || health(&servers, at) == expected);
    }
    assert_eq!(beat(&servers, 1, "4"), Some(20_404));

    let leader = servers.leader();
    servers.kill(leader);
    let other = (leader + 1) % 3;
    servers.wait("the next leader", || {
        beat(&servers, other, "1") == Some(10_200)
    });
    lease(&servers, other, "5", HOUR, HOUR);
    servers.restart(leader);
    let expected = (vec![1, 3, 5], vec![]);
    servers.wait("the server is up", || {
        servers
            .send(leader, "GET", "ns/operator/metrics", &[], b"")
            .is_some()
    });
    for at in 0..3 {
        servers.wait("all instances", || health(&servers, at) == expected);
    }
}

#[test]
fn a_beat_with_a_description_registers_an_unknown_instance() {
    let servers = Servers::start(1);
    let beat = |text| servers.call(0, "PUT", "ns/instance/beat", &[S, ("beat", text)]);
    let (status, text) = beat(
        "{\"ip\":\"127.0.0.1\",\"port\":\"80\",\"cluster\":\"c\",\"weight\":2,\"metadata\":{\"a\":1},\"scheduled\":true}",
    );
    let expected = "{\"clientBeatInterval\":5000,\"code\":10200,\"lightBeatEnabled\":true}";
    assert_eq!((status, text.as_str()), (200, expected));
    let list = servers.json(0, "ns/instance/list", &[S]);
    assert_eq!(list["hosts"][0]["clusterName"], "c");
    assert_eq!(list["hosts"][0]["metadata"], json!({"a": "1"}));
    for (text, status) in [
        ("{", 500),
        ("{\"ip\":\"127.0.0.1\"}", 500),
        ("{\"ip\":\"127.0.0.1\",\"port\":\"x\"}", 400),
        ("{\"ip\":\"10.0.0\",\"port\":1}", 500),
    ] {
        let answer = beat(text);
        assert_eq!(answer.0, status, "{}", answer.1);
    }
}

#[test]
fn subscribers_hear_of_changes_by_udp() {
    let servers = Servers::start(1);
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
    socket
        .set_read_timeout(Some(Duration::from_secs(60)))
        .expect("a limit");
    let port = socket.local_addr().expect("an address").port().to_string();
    let subscribe = [S, ("udpPort", &*port), ("clientIP", "127.0.0.1")];
    let list = servers.json(0, "ns/instance/list", &subscribe);
    assert_eq!(
        (&list["cacheMillis"], &list["hosts"]),
        (&json!(10_000), &json!([]))
    );

    lease(&servers, 0, "1", HOUR, HOUR);
    let mut datagram = [0; 2048];
    let (length, from) = socket.recv_from(&mut datagram).expect("a push");
    let push: Value = serde_json::from_slice(&datagram[..length]).expect("JSON");
    assert_eq!(push["type"], "dom");
    let list = serde_json::from_str(push["data"].as_str().expect("text")).expect("a list");
    assert_eq!(ports(&list), [1]);
    let answer =
        json!({"type": "push-ack", "lastRefTime": push["lastRefTime"].to_string(), "data": ""});
    let answer = answer.to_string();
    socket.send_to(answer.as_bytes(), from).expect("an answer");
    let subscribers = servers.json(0, "ns/service/subscribers", &[S]);
    assert_eq!(
        subscribers["subscribers"][0]["addrStr"],
        format!("127.0.0.1:{port}")
    );
}

#[test]
fn the_leader_checks_persistent_instances() {
    let servers = Servers::start(1);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    // Answers one request on each connection.
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.expect("a connection");
            let mut request = [0; 1024];
            let length = stream.read(&mut request).unwrap_or(0);
            let is_expected = request[..length].starts_with(b"GET /up HTTP/1.1\r\n");
            let status = if is_expected {
                "200 OK"
            } else {
                "404 Not Found"
            };
            let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
            let _ = stream.write_all(answer.as_bytes()); // The other end may be gone.
        }
    });
    let cluster = [
        S,
        ("clusterName", "h"),
        ("checkPort", "80"),
        ("useInstancePort4Check", "true"),
        ("healthChecker", "{\"type\":\"HTTP\",\"path\":\"/up\"}"),
    ];
    servers.ok(0, "POST", "ns/service", &[S]);
    servers.ok(0, "PUT", "ns/cluster", &cluster);
    let register = |port: &str, cluster, healthy| {
        let instance = [
            S,
            ("ip", "127.0.0.1"),
            ("port", port),
            ("ephemeral", "false"),
        ];
        let more = [("clusterName", cluster), ("healthy", healthy)];
        servers.ok(0, "POST", "ns/instance", &[&instance[..], &more].concat());
    };
    let port = port.to_string();
    register(&port, "DEFAULT", "false");
    register(&port, "h", "false");
    register("1", "DEFAULT", "true"); // Nobody listens there.
    let health = || {
        let page = [
            S,
            ("clusterName", "DEFAULT"),
            ("pageNo", "1"),
            ("pageSize", "9"),
        ];
        let of_cluster = |name| {
            let page =
                page.map(|(key, value)| (key, if key == "clusterName" { name } else { value }));
            let list = servers.json(0, "ns/catalog/instances", &page);
            let list = list["list"].as_array().expect("a list").clone();
            list.into_iter()
                .map(|one| (one["port"].to_string(), one["healthy"] == true))
        };
        of_cluster("DEFAULT")
            .chain(of_cluster("h"))
            .collect::<Vec<_>>()
    };
    let expected = [
        ("1".into(), false),
        (port.clone(), true),
        (port.clone(), true),
    ];
    servers.wait("the checks", || health() == expected);
}
