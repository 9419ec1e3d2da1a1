//! Tests of servers whose clients have to log in.

use crate::browser::Browser;
use crate::servers::{Answer, Servers, form};

pub(crate) fn start(count: usize) -> Servers {
    let mut servers = Servers::start(count);
    for at in 0..count {
        servers.kill(at);
    }
    for at in 0..count {
        servers.restart_with(at, &["--auth"]);
    }
    servers.leader();
    servers
}

fn log_in(servers: &Servers, at: usize, name: &str, password: &str) -> Answer {
    let user = [("username", name), ("password", password)];
    servers.post(at, "auth/login", &user)
}

pub(crate) fn token(servers: &Servers, at: usize, name: &str, password: &str) -> String {
    let answer = log_in(servers, at, name, password).json();
    assert_eq!(answer["tokenTtl"], 18_000);
    answer["accessToken"].as_str().expect("a token").to_owned()
}

#[test]
fn a_user_may_do_what_its_role_permits_on_every_server() {
    let servers = start(3);
    let config = |tenant| [("dataId", "a"), ("group", "g"), ("tenant", tenant)];
    let refused = servers.get(0, "cs/configs", &config("dev"));
    assert_eq!(refused.status, 403);
    let page = refused.json();
    assert_eq!(
        (&page["message"], &page["path"]),
        (&"user not found!".into(), &"/nacos/v1/cs/configs".into())
    );
    assert_eq!(log_in(&servers, 0, "nacos", "nacos").status, 403);
    servers.until("a warning", || servers.log("nacos has no password yet"));

    let first = servers.post(0, "auth/users/admin", &[("password", "s3cret")]);
    assert_eq!(first.json()["username"], "nacos");
    let second = servers.post(0, "auth/users/admin", &[("password", "mine")]);
    assert_eq!(second.status, 409);
    let admin = token(&servers, 0, "nacos", "s3cret");
    let admin = ("accessToken", &*admin);

    let add = |path: &str, values: &[(&str, &str)]| {
        let answer = servers.post(0, path, &[values, &[admin]].concat());
        assert_eq!(answer.json()["code"], 200, "{answer:?}");
    };
    add("auth/users", &[("username", "ann"), ("password", "pw")]);
    add("auth/roles", &[("role", "readers"), ("username", "ann")]);
    let permission = [
        ("role", "readers"),
        ("resource", "dev:*:*"),
        ("action", "r"),
    ];
    add("auth/permissions", &permission);
    for tenant in ["dev", "live"] {
        let values = [&config(tenant)[..], &[("content", "x"), admin]].concat();
        assert_eq!(servers.post(0, "cs/configs", &values).text, "true");
    }
    let history = [&config("dev")[..], &[("search", "accurate"), admin]].concat();
    let history = servers.get(0, "cs/history", &history).json();
    assert_eq!(history["pageItems"][0]["srcUser"], "nacos");

    // The token is from one server, and the others accept it.
    let ann = token(&servers, 0, "ann", "pw");
    for at in 0..3 {
        let ask = |method, tenant| {
            let path = format!("cs/configs?{}", form(&config(tenant)));
            let bearer = format!("Bearer {ann}");
            let headers = [("authorization", &*bearer)];
            servers.until("the server has applied the changes", || {
                let answer = servers.send(at, method, &path, &headers, b"")?;
                let is_behind = ["user not found!", "token invalid!"]
                    .iter()
                    .any(|reason| answer.text.contains(reason));
                (!is_behind).then_some(answer)
            })
        };
        servers.until("the server has the permission", || {
            (ask("GET", "dev").text == "x").then_some(())
        });
        assert_eq!(ask("GET", "live").status, 403);
        assert_eq!(
            ask("DELETE", "dev").json()["message"],
            "authorization failed!"
        );
    }
    // Some clients do not log in, and send the password each time.
    let with = |password| {
        let user = [("username", "ann"), ("password", password)];
        let answer = servers.get(0, "cs/configs", &[&config("dev")[..], &user].concat());
        (answer.status, answer.text)
    };
    assert_eq!(with("pw"), (200, "x".into()));
    assert_eq!(with("p").0, 403);

    let users = [("pageNo", "1"), ("pageSize", "9"), ("accessToken", &ann)];
    assert_eq!(servers.get(0, "auth/users", &users).status, 403);
    let forged = format!("{}x", admin.1);
    let users = [("pageNo", "1"), ("pageSize", "9"), ("accessToken", &forged)];
    assert_eq!(
        servers.get(0, "auth/users", &users).json()["message"],
        "token invalid!"
    );
}

#[test]
fn an_operator_logs_in_to_the_console() {
    let servers = start(1);
    let url = format!("http://127.0.0.1:{}/nacos#/configurations", servers.port(0));
    let Some(mut page) = Browser::open(&url) else {
        return;
    };
    page.until("document.activeElement.name === 'password'");
    page.type_text("s3cret");
    page.fill("repeated", "s3cret");
    page.click("Set password");
    page.until("document.querySelector('main.panes') !== null");
    page.until("document.body.innerText.includes('No configurations')");
    page.click("Log out");
    page.until("document.activeElement.name === 'username'");
    page.fill("username", "nacos");
    page.fill("password", "wrong");
    page.click("Log in");
    page.until(
        "document.querySelector('.failure').innerText === 'The name or the password is wrong.'",
    );
}

#[test]
fn an_operator_lets_a_user_read_a_namespace() {
    let servers = start(1);
    servers.post(0, "auth/users/admin", &[("password", "s3cret")]);
    let admin = token(&servers, 0, "nacos", "s3cret");
    let dev = [("dataId", "a"), ("group", "g"), ("tenant", "dev")];
    let namespace = [
        ("customNamespaceId", "dev"),
        ("namespaceName", "Development"),
    ];
    let published = [&dev[..], &[("content", "x")]].concat();
    for (path, values) in [
        ("console/namespaces", &namespace[..]),
        ("cs/configs", &published),
    ] {
        let values = [values, &[("accessToken", &*admin)]].concat();
        assert_eq!(servers.post(0, path, &values).text, "true");
    }
    let url = format!("http://127.0.0.1:{}/nacos#/users", servers.port(0));
    let Some(mut page) = Browser::open(&url) else {
        return;
    };
    page.fill("username", "nacos");
    page.fill("password", "s3cret");
    page.click("Log in");
    page.click("New");
    page.fill("username", "ann");
    page.fill("password", "first");
    page.fill("repeated", "first");
    page.click("Create");
    page.until("document.querySelector('.detail h1').innerText === 'ann'");
    page.fill("newPassword", "second");
    page.fill("repeated", "second");
    page.click("Change password");
    page.until("document.querySelector('[name=newPassword]').value === ''");
    assert_eq!(log_in(&servers, 0, "ann", "first").status, 403);
    let ann = token(&servers, 0, "ann", "second");
    let ann = ("accessToken", &*ann);
    let read = || {
        servers
            .get(0, "cs/configs", &[&dev[..], &[ann]].concat())
            .status
    };

    page.fill("role", "readers");
    page.click("Add role");
    page.until("document.querySelector('.role h2').innerText === 'Role readers'");
    assert_eq!(read(), 403);
    page.until("document.querySelector('[name=namespace] [value=dev]').selected = true");
    page.click("Add permission");
    page.until("document.querySelector('.permissions .name').innerText === 'dev:*:*'");
    assert_eq!(read(), 200);
    page.click("Remove");
    page.until("!document.querySelector('.permissions')");
    assert_eq!(read(), 403);
    page.click("Remove role");
    page.click("Remove it now?");
    page.until("!document.querySelector('.role')");

    page.click("Delete");
    page.click("Delete it now?");
    page.until("document.querySelectorAll('nav.list .row').length === 1");
    assert_eq!(log_in(&servers, 0, "ann", "second").status, 403);
    page.until("!document.querySelector('.detail')");
    // Nobody can remove the last administrator.
    page.until("document.querySelector('nav.list .row').click() || true");
    page.until("document.querySelector('.detail').innerText.includes('Administrator')");
    page.until("![...document.querySelectorAll('button')].some((it) => it.innerText === 'Delete')");
    let refused = page
        .errors
        .iter()
        .filter(|it| !it.to_string().contains("403"));
    assert_eq!(refused.count(), 0, "{:#?}", page.errors);
}
