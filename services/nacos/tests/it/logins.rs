//! Tests of logins: which clients need one, and the ways in which clients identify themselves.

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

#[test]
fn a_login_that_is_written_into_the_file_of_a_running_server_gets_a_warning() {
    let mut servers = Servers::prepare(1);
    let file = tempfile::NamedTempFile::new().expect("a file");
    servers.restart_with(0, &[file.path().to_str().expect("UTF-8")]);
    servers.leader();
    std::fs::write(&file, "nacos.core.auth.enabled=true").expect("a file");
    servers.until("the warning", || {
        servers.log("take effect at the next start")
    });
}
