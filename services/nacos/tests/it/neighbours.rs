//! Tests of what a sender on another machine may do with default settings.

use std::process::Command;

use serde_json::{Value, json};
use test_support::grpc::Client;
use test_support::network::{self, HUB, Network};
use test_support::processes::{DEADLINE, Processes};
use test_support::sandbox;
use ureq::Agent;
use ureq::http::Request;

use crate::servers::Servers;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringraft-nacos");

const OF_CLIENTS: &str = "\
POST v1/cs/configs?dataId=a&group=g&content=1
GET v1/cs/configs?dataId=a&group=g
POST v1/cs/configs/listener?Listening-Configs=a%02g%02%01
DELETE v1/cs/configs?dataId=a&group=g
POST v2/cs/config?dataId=a&group=g&content=1
GET v2/cs/config?dataId=a&group=g
GET v3/client/cs/config?dataId=a&groupName=g
POST v1/auth/login?username=nacos&password=nacos
POST v1/ns/instance?serviceName=s&ip=127.0.0.1&port=1
PUT v1/ns/instance/beat?serviceName=s&ip=127.0.0.1&port=1
PUT v1/ns/instance?serviceName=s&ip=127.0.0.1&port=1&weight=2
GET v1/ns/instance?serviceName=s&ip=127.0.0.1&port=1
GET v1/ns/instance/list?serviceName=s
GET v1/ns/service?serviceName=s
GET v1/ns/service/list?pageNo=1&pageSize=9
GET v1/ns/operator/metrics
POST v2/ns/instance?serviceName=s&ip=127.0.0.1&port=2
GET v2/ns/instance/list?serviceName=s
DELETE v1/ns/instance?serviceName=s&ip=127.0.0.1&port=1";

const OF_OPERATORS: &str = "\
GET v1/cs/configs?search=blur&dataId=&group=&pageNo=1&pageSize=9
GET v1/cs/configs?export=true
GET v1/cs/history?search=accurate&dataId=a&group=g
GET v1/console/namespaces
GET v1/console/cluster
GET v1/ns/catalog/services
GET v1/ns/raft/datum?keys=a
GET v1/auth/users?pageNo=1&pageSize=9
GET v2/cs/config/searchDetail?dataId=&group=&pageNo=1&pageSize=9
GET v2/ns/client/list
GET v3/admin/cs/config/list?pageNo=1&pageSize=9
POST v3/admin/cs/config?dataId=a&groupName=g&content=2
GET prometheus";

/// Sends `METHOD path?query` with one header. Returns the status and the text.
fn send(host: &str, line: &str, (name, value): (&str, &str)) -> Option<(u16, String)> {
    let config = Agent::config_builder().http_status_as_error(false);
    let agent: Agent = config
        .proxy(None)
        .timeout_global(Some(DEADLINE))
        .build()
        .into();
    let (method, path) = line.split_once(' ')?;
    let request = Request::builder().method(method).header(name, value);
    let request = request.uri(format!("http://{host}:8848/nacos/{path}"));
    let mut answer = agent.run(request.body("").ok()?).ok()?;
    let text = String::from_utf8_lossy(&answer.body_mut().read_to_vec().ok()?).into_owned();
    Some((answer.status().as_u16(), text))
}

fn expect(host: &str, lines: &str, header: (&str, &str), expected: u16) {
    for line in lines.lines() {
        let (status, text) = send(host, line, header).expect(line);
        assert_eq!(status, expected, "{line} at {host}: {text}");
    }
}

#[test]
fn a_neighbour_is_a_client_and_no_operator() {
    if !sandbox::repeat_test_inside() {
        return;
    }
    let _network = Network::create(1).expect("a network");
    let (remote, plain) = (&*network::addr(1), ("accept", "*/*"));
    let mut processes = Processes::new();
    let file = processes.path("application.properties");
    std::fs::write(&file, "server.port=8848\nnacos.core.auth.enabled=false").expect("a file");
    // The server runs on the test's machine, or on the other one.
    let mut restart = |host: &str, variables: &[(&str, &str)]| {
        let mut server = if host == remote {
            network::on(1)
        } else {
            Command::new("env")
        };
        server
            .arg(PROGRAM)
            .arg(&file)
            .arg("--data")
            .arg(processes.path("data"));
        processes.kill(0);
        processes.start(0, server.envs(variables.iter().copied()));
        processes.until("the server is ready", || {
            send(host, "GET v1/console/health/readiness", plain).filter(|it| it.0 == 200)
        });
    };
    let first_admin =
        "POST v1/auth/users/admin?password=mine\nPOST v3/auth/user/admin?password=mine";

    restart(remote, &[]);
    expect(remote, OF_CLIENTS, plain, 200);
    let client = Client::connect(&format!("{remote}:9848"), DEADLINE).expect("a connection");
    let config = json!({"dataId": "a", "group": "g"});
    assert_eq!(client.call("ConfigQueryRequest", config)["content"], "1");
    assert!(client.register("s", 3));
    for header in [
        plain,
        ("x-forwarded-for", "127.0.0.1"),
        ("x-real-ip", remote),
        ("host", "localhost"),
    ] {
        expect(remote, OF_OPERATORS, header, 403);
        expect(remote, first_admin, header, 403);
    }
    expect(
        remote,
        "POST v1/auth/users?username=eve&password=pw",
        plain,
        403,
    );
    let (_, refusal) = send(remote, "GET v1/console/namespaces", plain).expect("an answer");
    assert!(refusal.contains("admin.enabled=false"), "{refusal}");

    restart(HUB, &[]);
    for host in ["127.0.0.1", HUB] {
        expect(host, OF_OPERATORS, plain, 200);
    }

    restart(remote, &[("NACOS_AUTH_ADMIN_ENABLE", "false")]);
    expect(remote, OF_OPERATORS, plain, 200);
    expect(remote, first_admin, plain, 403);

    // A later value of the variable does not replace the password.
    for password in ["s3cret", "other"] {
        restart(remote, &[("NACOS_ADMIN_PASSWORD", password)]);
        let token = test_support::wait::until_some("the administrator logs in", || {
            let login = "POST v1/auth/login?username=nacos&password=s3cret";
            let answer: Value = serde_json::from_str(&send(remote, login, plain)?.1).ok()?;
            (answer["globalAdmin"] == true).then(|| answer["accessToken"].clone())
        });
        expect(
            remote,
            OF_OPERATORS,
            ("accessToken", token.as_str().expect("a token")),
            200,
        );
        expect(remote, OF_OPERATORS, plain, 403);
    }
}

#[test]
fn a_proxy_on_the_servers_machine_makes_nobody_an_operator() {
    let servers = Servers::start(1);
    for name in ["x-forwarded-for", "x-real-ip", "forwarded", "via"] {
        let status = |line| servers.request(0, line, &[(name, "127.0.0.1")]).status;
        assert_eq!(status("POST cs/configs?dataId=a&group=g&content=1"), 200);
        assert_eq!(status("GET /v3/admin/cs/config/list"), 403);
        assert_eq!(status("POST auth/users/admin?password=mine"), 403);
    }
    let in_http_1_0 = |path| crate::settings::status(servers.port(0), path);
    assert_eq!(
        in_http_1_0("/nacos/v1/cs/configs?dataId=a&group=g"),
        Some(200)
    );
    assert_eq!(in_http_1_0("/nacos/v3/admin/cs/config/list"), Some(403));
}

#[test]
fn an_unusable_first_password_stops_the_start() {
    let mut servers = Servers::prepare(1);
    let mut server = Command::new(PROGRAM);
    server.args(["--listen", &format!("127.0.0.1:{}", servers.port(0))]);
    server.arg("--data").arg(servers.data(0));
    servers
        .processes
        .start(0, server.env("NACOS_ADMIN_PASSWORD", "x".repeat(99)));
    assert!(!servers.processes.until_exit(0).success());
    assert!(servers.log("variable NACOS_ADMIN_PASSWORD").is_some());
}
