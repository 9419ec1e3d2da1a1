//! Tests of logins: which clients need one, and the ways in which clients identify themselves.

use serde_json::json;
use test_support::wall_clock::WallClock;

use crate::grpc;
use crate::servers::Servers;

fn with_file(text: &str) -> Servers {
    let mut servers = Servers::prepare(1);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("application.properties");
    std::fs::write(&file, text).expect("a file");
    servers.restart_with(0, &[file.to_str().expect("UTF-8")]);
    servers.leader();
    servers
}

/// Makes the first user, and returns its token.
fn admin(servers: &Servers) -> String {
    let made = servers.post(0, "/v3/auth/user/admin", &[("password", "pw")]);
    assert_eq!(made.json()["data"]["username"], "nacos");
    log_in(servers, "nacos", "pw")
}

fn log_in(servers: &Servers, user: &str, password: &str) -> String {
    let given = [("username", user), ("password", password)];
    let answer = servers.post(0, "/v3/auth/user/login", &given).json();
    answer["accessToken"].as_str().expect("a token").to_owned()
}

#[test]
fn the_file_of_nacos_3_makes_operators_log_in_and_no_clients() {
    let servers = with_file("nacos.core.auth.enabled=false\nnacos.core.auth.admin.enabled=true");
    let token = admin(&servers);
    for line in [
        "POST cs/configs?dataId=a&group=G&content=1",
        "GET cs/configs?dataId=a&group=G",
        "GET /v3/client/cs/config?dataId=a&groupName=G&accessToken=old",
        "POST /v3/client/ns/instance?serviceName=s&ip=127.0.0.1&port=1",
        "GET ns/instance/list?serviceName=s",
        "GET /v3/admin/core/state/liveness",
    ] {
        assert_eq!(servers.request(0, line, &[]).status, 200, "{line}");
    }
    for line in [
        "GET cs/configs?search=blur&dataId=&group=&pageNo=1&pageSize=9",
        "GET cs/configs?export=true",
        "GET cs/configs?dataId=a&group=G&show=all",
        "POST cs/configs?import=true",
        "DELETE cs/configs?delType=ids&ids=9",
        "GET cs/history?search=accurate&dataId=a&group=G",
        "GET console/namespaces",
        "GET auth/users?pageNo=1&pageSize=9",
        "GET /v2/cs/config?dataId=a&group=G",
        "POST /v3/admin/cs/config?dataId=a&groupName=G&content=2",
        "GET /prometheus",
    ] {
        assert_eq!(servers.request(0, line, &[]).status, 403, "{line}");
        let answer = servers.request(0, line, &[("accessToken", &token)]);
        assert_eq!(answer.status, 200, "{line}: {answer:?}");
    }
    let console = [("request-source", "console")];
    let removal = servers.request(0, "DELETE cs/configs?dataId=a&group=G", &console);
    assert_eq!(removal.status, 403);
    let wrong = servers.request(0, "POST auth/login?username=nacos&password=no", &[]);
    assert_eq!(wrong.status, 403);
}

#[test]
fn a_token_outlasts_a_jump_of_the_clock() {
    let mut servers = Servers::prepare(1);
    let Some(clock) = WallClock::new(servers.processes.path("clock"), 0) else {
        return;
    };
    let variables = clock
        .variables()
        .map(|(name, value)| (name, &*String::from(value).leak()));
    servers.variables.extend(variables);
    servers.variables.push(("NACOS_AUTH_ENABLE", "true"));
    servers.restart(0);
    servers.leader();
    let token = admin(&servers);
    clock.set(86_400);
    let publish = || {
        let line = "POST cs/configs?dataId=a&group=G&content=1";
        let answer = servers.request(0, line, &[("accessToken", &token)]);
        assert_eq!(answer.status, 200, "{answer:?}");
    };
    servers.until("the server has noticed its clock", || {
        publish();
        servers.log("log time differs")
    });
    publish();
}

#[test]
fn permissions_hold_in_v2_and_v3() {
    let servers = with_file("nacos.core.auth.enabled=${NOT_SET_ANYWHERE:true}");
    let token = admin(&servers);
    for line in [
        "POST /v3/auth/user?username=ann&password=pw",
        "POST /v3/auth/role?username=ann&role=r",
        "POST /v3/auth/permission?role=r&resource=dev:*:*&action=r",
        "POST /v2/cs/config?dataId=a&group=G&namespaceId=dev&content=1",
    ] {
        let answer = servers.request(0, line, &[("accessToken", &token)]);
        assert_eq!(answer.json()["code"], 0, "{line}: {answer:?}");
    }
    let basic = [("authorization", "Basic YW5uOnB3")]; // ann:pw
    let token = log_in(&servers, "ann", "pw");
    for (line, code) in [
        (
            "GET /v3/client/cs/config?dataId=a&groupName=G&namespaceId=dev",
            0,
        ),
        ("GET /v3/admin/cs/config/list?namespaceId=dev", 0),
        ("GET /v2/cs/config?dataId=a&group=G&tenant=dev", 10_001),
        (
            "DELETE /v2/cs/config?dataId=a&group=G&namespaceId=dev",
            10_001,
        ),
        ("GET /v3/client/ns/instance/list?serviceName=s", 10_001),
        ("GET /v3/auth/user/list", 10_001),
    ] {
        for headers in [basic, [("accessToken", &token)]] {
            assert_eq!(
                servers.request(0, line, &headers).json()["code"],
                code,
                "{line}"
            );
        }
        assert_eq!(servers.request(0, line, &[]).status, 403, "{line}");
    }
}

#[test]
fn a_login_to_an_open_server_succeeds_with_a_token_that_opens_nothing_later() {
    let mut servers = Servers::start(1);
    let guessed = log_in(&servers, "nacos", "nacos");
    let real = admin(&servers);
    let wrong = servers.request(0, "POST auth/login?username=nacos&password=nacos", &[]);
    assert_eq!(wrong.status, 403, "once there are users, passwords count");
    servers.kill(0);
    servers.restart_with(0, &["--auth"]);
    servers.leader();
    let status = |token| {
        servers
            .request(0, "GET console/namespaces", &[("accessToken", token)])
            .status
    };
    assert_eq!((status(&real), status(&guessed)), (200, 403));
}

const READ: &str = "GET cs/configs?dataId=a&group=G";

/// Waits until a client without a login gets this status for a missing configuration.
fn until_status(servers: &Servers, at: usize, status: u16) {
    servers.until(&format!("server {at} answers {status}"), || {
        let answer = servers.send(at, "GET", &READ[4..], &[], b"")?;
        (answer.status == status).then_some(())
    });
}

#[test]
fn a_login_that_is_written_into_the_file_of_a_running_server_takes_effect() {
    let mut servers = Servers::prepare(1);
    let file = servers.processes.path("application.properties");
    let write = |text| std::fs::write(&file, text).expect("a file");
    write("nacos.core.auth.enabled=false");
    servers.restart_with(0, &[file.to_str().expect("UTF-8")]);
    until_status(&servers, 0, 404);
    // A mistake closes the server only until it is corrected.
    for mistake in [
        "nacos.core.auth.enabled=ture",
        "nacos.core.auth.enable=true",
    ] {
        write(mistake);
        until_status(&servers, 0, 403);
        write("nacos.core.auth.enabled=false");
        until_status(&servers, 0, 404);
    }

    let subscriber = grpc::connect(&servers, 0);
    write("nacos.core.auth.enabled=true");
    until_status(&servers, 0, 403);
    servers.until("the connection without a login ends", || {
        subscriber.is_closed().then_some(())
    });
    let refused =
        grpc::connect(&servers, 0).call("ConfigQueryRequest", json!({"dataId": "a", "group": "G"}));
    assert_eq!(refused["errorCode"], 403);
    let token = admin(&servers);
    assert_eq!(
        servers.request(0, READ, &[("accessToken", &token)]).status,
        404
    );

    // Neither an empty file nor a missing one opens the server.
    let count = |text| servers.processes.log().matches(text).count();
    for (content, line) in [(Some(""), "have changed"), (None, "cannot be read again")] {
        let before = count(line);
        match content {
            Some(content) => write(content),
            None => std::fs::remove_file(&file).expect("removed"),
        }
        servers.until(line, || (count(line) > before).then_some(()));
        assert_eq!(servers.request(0, READ, &[]).status, 403);
    }
}

#[test]
fn a_login_holds_on_all_servers_as_long_as_a_member_has_it() {
    let mut servers = Servers::start(3);
    let restart = |servers: &mut Servers, at, flags: &[&str]| {
        servers.end(at);
        servers.restart_with(at, flags);
    };
    restart(&mut servers, 0, &["--auth"]);
    (0..3).for_each(|at| until_status(&servers, at, 403));
    // The only server with the setting is down, and another one starts without it.
    servers.kill(0);
    restart(&mut servers, 1, &[]);
    let first = servers.until("an answer from the state", || {
        servers
            .send(1, "GET", &READ[4..], &[], b"")
            .filter(|it| it.status != 503)
    });
    assert_eq!(first.status, 403);
    servers.restart(0);
    (0..3).for_each(|at| until_status(&servers, at, 404));

    restart(&mut servers, 2, &["--auth"]);
    until_status(&servers, 0, 403);
    servers.kill(2);
    servers.start_listing(&[0, 1], &[0, 1]);
    (0..2).for_each(|at| until_status(&servers, at, 404));
}

#[test]
fn a_login_is_shared_when_the_last_server_is_upgraded() {
    let mut servers = Servers::prepare(2);
    servers.restart_with(0, &["--auth", "--max-command-version=0"]);
    servers.restart(1);
    until_status(&servers, 0, 403);
    until_status(&servers, 1, 404);
    servers.end(0);
    servers.restart_with(0, &["--auth"]);
    until_status(&servers, 1, 403);
}
