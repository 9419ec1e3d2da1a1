//! Tests of the console's editor, archives, betas, weights and clients, in a browser.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use crate::browser::Browser;
use crate::encodings::archive;
use crate::servers::{Servers, form};
use crate::{access, grpc};

pub(crate) fn open(servers: &Servers, language: &str, place: &str) -> Option<Browser> {
    let url = format!("http://127.0.0.1:{}/nacos/#/{place}", servers.port(0));
    Browser::open_in(language, &url)
}

pub(crate) fn send(servers: &Servers, line: &str) -> String {
    let answer = servers.request(0, line, &[]);
    assert_eq!(answer.status, 200, "{line}: {answer:?}");
    answer.text
}

impl Browser {
    pub(crate) fn shows(&mut self, selector: &str, text: &str) {
        let (selector, text) = (json!(selector), json!(text));
        self.until(&format!(
            "[...document.querySelectorAll({selector})].some((it) => it.innerText.includes({text}))"
        ));
    }

    /// Runs a statement once, as soon as there is an element `it` for it.
    pub(crate) fn with(&mut self, selector: &str, statement: &str) {
        let element = format!("document.querySelector({})", json!(selector));
        self.until(&format!(
            "((it) => {{ if (it) {{ {statement}; }} return it; }})({element})"
        ));
    }

    pub(crate) fn append(&mut self, text: &str) {
        self.with(
            "textarea",
            "it.focus(); it.selectionStart = it.value.length",
        );
        self.type_text(text);
    }

    pub(crate) fn choose_file(&mut self, bytes: &[u8]) {
        let choose = format!(
            "const chosen = new DataTransfer();
             chosen.items.add(new File([Uint8Array.from(atob('{}'), (c) => c.charCodeAt())], 'a.zip'));
             it.files = chosen.files",
            STANDARD.encode(bytes)
        );
        self.with("[name=file]", &choose);
    }
}

#[test]
fn the_editor_keeps_line_ends_finds_mistakes_and_replaces_nothing_unasked() {
    let servers = Servers::start(1);
    let name = "cs/configs?dataId=a.yaml&group=DEFAULT_GROUP";
    send(
        &servers,
        &format!("POST {name}&type=yaml&content=a:+1%0D%0Ab:+2%0Ac:+3%0D%0A"),
    );
    let Some(mut page) = open(&servers, "en-US", "configurations/a.yaml") else {
        return;
    };
    page.shows(".is-key", "b");
    page.append("d: [4");
    page.shows(".mistake", "Mistake in the YAML, line");
    page.append("]\n");
    page.until("!document.querySelector('.mistake')");
    page.click("Review changes");
    page.click("Publish");
    page.shows("footer", "No changes");
    let expected = "a: 1\r\nb: 2\nc: 3\r\nd: [4]\r\n";
    assert_eq!(send(&servers, &format!("GET {name}")), expected);

    page.click("New");
    page.with("[aria-label='New configuration'] input", "it.focus()");
    page.type_text("a.yaml");
    page.append("other: 1");
    page.click("Publish");
    page.shows(".failure", "a.yaml exists already");
    page.until("document.querySelector('textarea').value === 'other: 1'");
    page.shows(".conflict .removed", "d: [4]");
    assert_eq!(send(&servers, &format!("GET {name}")), expected);
    page.fill("dataId", "b.json");
    page.click("Publish");
    page.shows(".item:has([aria-current])", "json");
    page.shows("footer", "No changes");
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}

#[test]
fn a_beta_reaches_its_clients_first_and_the_console_shows_who_listens() {
    let servers = Servers::start(1);
    let name = "cs/configs?dataId=a&group=DEFAULT_GROUP";
    send(&servers, &format!("POST {name}&content=1"));
    let content = |ip| {
        servers
            .request(0, &format!("GET {name}"), &[("x-real-ip", ip)])
            .text
    };
    let Some(mut page) = open(&servers, "en-US", "configurations/a") else {
        return;
    };
    page.append("2");
    page.click("Review changes");
    page.fill("betaIps", ",");
    page.click("Publish as a beta");
    page.shows(".failure", "Name the IP addresses");
    page.fill("betaIps", "127.0.0.7, 127.0.0.8");
    page.click("Publish as a beta");
    // The review has the same differences. Only the published beta lists its clients.
    page.shows(".facts", "127.0.0.7, 127.0.0.8");
    page.shows(".diff .added", "12");
    assert_eq!([content("127.0.0.8"), content("127.0.0.9")], ["12", "1"]);
    page.click("Publish for all");
    page.shows(".detail", "There is no beta");
    assert_eq!(content("127.0.0.9"), "12");

    let known = "a\u{2}DEFAULT_GROUP\u{2}c20ad4d76fe97759aa27a0c99bff6710\u{1}";
    let query = form(&[("Listening-Configs", known)]);
    let mut listener = servers.connect(0);
    let request = format!(
        "POST /nacos/v1/cs/configs/listener?{query} HTTP/1.1\r\nhost: a\r\nlong-pulling-timeout: 600000\r\n\r\n"
    );
    listener.write_all(request.as_bytes()).expect("it is sent");
    page.click("Listeners");
    page.shows(".clients .row", "The current content");
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}

#[test]
fn an_operator_imports_clones_and_exports_in_chinese() {
    let servers = Servers::start(1);
    send(
        &servers,
        "POST console/namespaces?customNamespaceId=dev&namespaceName=Delete",
    );
    let Some(mut page) = open(&servers, "zh-CN,en", "configurations") else {
        return;
    };
    // A user's text is not translated.
    page.shows("select", "Delete");
    page.click("导入");
    let files = archive(&[("G/a", b"1"), ("G/b", b"\xb6\xa9"), ("G/.DS_Store", b"x")]);
    page.choose_file(&files);
    page.with("[name=charset]", "it.value = 'GBK'");
    page.with("form .primary:enabled", "it.click()");
    page.shows(".outcome", "已发布 2 个，跳过 1 个");
    page.shows(".skipped .row", "系统文件");

    page.click("克隆");
    page.with(".choice .row input", "it.click()");
    page.shows(".choice .head", "已选 1 个，共 2 个");
    page.with("[name=tenant]", "it.value = 'dev'");
    page.fill("dataId", "c");
    page.click("开始克隆");
    page.shows(".outcome", "已发布 1 个");
    assert_eq!(
        send(&servers, "GET cs/configs?tenant=dev&group=G&dataId=c"),
        "订"
    );

    // The page keeps the file, in place of the browser.
    page.click("导出");
    page.until("URL.createObjectURL = (file) => (file.text().then((text) => window.saved = text), 'data:,')");
    page.click("下载压缩包");
    page.until("['G/a', 'G/b', '.metadata.yml'].every((name) => window.saved.includes(name))");
    page.until("document.documentElement.lang === 'zh-CN'");
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}

#[test]
fn a_user_of_one_namespace_lands_there_and_sets_a_weight() {
    let servers = access::start(1);
    send(&servers, "POST auth/users/admin?password=pw");
    let token = access::token(&servers, 0, "nacos", "pw");
    let as_admin = |line: &str| send(&servers, &format!("{line}&accessToken={token}"));
    let instance = "ns/instance?namespaceId=dev&serviceName=s&ip=127.0.0.1&port=1&ephemeral=false";
    let subscriber = std::net::UdpSocket::bind("127.0.0.1:0").expect("a port");
    let port = subscriber.local_addr().expect("an address").port();
    for line in [
        "POST console/namespaces?customNamespaceId=closed&namespaceName=Closed",
        "POST auth/users?username=ann&password=pw",
        "POST auth/roles?username=ann&role=r",
        "POST auth/permissions?role=r&resource=dev:*:*&action=rw",
        &format!("POST {instance}"),
    ] {
        as_admin(line);
    }
    let Some(mut page) = open(&servers, "de-DE", "services") else {
        return;
    };
    page.fill("username", "ann");
    page.fill("password", "pw");
    page.click("Log in");
    page.with(".services a.row", "it.click()");
    page.until("document.querySelector('.bar select').innerText.trim() === 'dev'");
    page.fill("weight", "2.5");
    page.with(".weight", "it.requestSubmit()");
    servers.until("it has its weight", || {
        as_admin(&format!("GET {instance}"))
            .contains("\"weight\":2.5")
            .then_some(())
    });
    page.click("Subscribers");
    // A subscriber by UDP is forgotten unless it asks again.
    servers.until("the subscriber is shown", || {
        as_admin(&format!(
            "GET ns/instance/list?namespaceId=dev&serviceName=s&udpPort={port}"
        ));
        page.is_true(&format!(
            "document.querySelector('.clients').innerText.includes(':{port}')"
        ))
        .then_some(())
    });
    page.until("!document.querySelector('.failure')");
}

#[test]
fn an_operator_finds_the_connection_and_the_subscription_of_an_application() {
    let servers = grpc::start(1);
    let Some(mut page) = open(&servers, "en-US", "connections?q=shop") else {
        return;
    };
    page.shows(".pane", "Nothing found.");
    // Only now: the server would drop a client that is silent during a slow start of the browser.
    let client = grpc::connect(&servers, 0);
    assert!(client.register("s", 1));
    let subscription = json!({"serviceName": "s", "subscribe": true});
    client.call("SubscribeServiceRequest", subscription);
    page.until("/^127.0.0.1:\\d+\\sshop\\s[^]*\\s0\\s1\\s1$/.test(document.querySelector('.connections .row:last-child').innerText)");
    page.with(".search", "it.select()");
    page.type_text("nobody");
    page.shows(".pane", "Nothing found.");
    page.click("Services");
    page.with(".services a.row", "it.click()");
    page.click("Subscribers");
    page.until(
        "/^127.0.0.1\\S*\\stest\\sshop$/.test(document.querySelector('.clients .row').innerText)",
    );
    drop(client);
    page.shows(".detail", "No client subscribes.");
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}

#[test]
fn an_operator_edits_the_metadata_of_an_instance_and_the_settings_of_its_service() {
    let servers = grpc::start(1);
    send(
        &servers,
        "POST ns/instance?serviceName=s&ip=127.0.0.1&port=1&weight=3&metadata=old=1&ephemeral=false",
    );
    let Some(mut page) = open(&servers, "en-US", "services/s") else {
        return;
    };
    let read = |path: &str| servers.request(0, &format!("GET ns/{path}"), &[]).json();
    let save = |page: &mut Browser, metadata: &str| {
        page.fill("metadata", metadata);
        page.with(".settings .primary:enabled", "it.click()");
    };
    for metadata in [json!({"<b>": "a=1,\n订 & 100%"}), json!({})] {
        page.click("Metadata");
        save(&mut page, r#"{"version": 1.10}"#);
        page.shows(".failure", "each value in quotes");
        save(&mut page, &metadata.to_string());
        page.until("!document.querySelector('.settings')");
        let instance = read("instance?serviceName=s&ip=127.0.0.1&port=1");
        assert_eq!(
            (&instance["metadata"], &instance["weight"]),
            (&metadata, &json!(3.0))
        );
    }

    let expression = "CONSUMER.label.a = PROVIDER.label.a";
    page.click("Settings");
    page.fill("protectThreshold", "0.25");
    page.fill("expression", expression);
    save(&mut page, r#"{"team": "first"}"#);
    page.shows(".facts", "first");
    page.until("!document.querySelector('.settings')");
    // The fields that are not touched keep their values.
    page.click("Settings");
    save(&mut page, r#"{"team": "second"}"#);
    page.shows(".facts", "second");
    let service = read("service?serviceName=s");
    assert_eq!(service["protectThreshold"], 0.25);
    assert_eq!(service["selector"]["expression"], expression);
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}

#[test]
fn an_operator_selects_configurations_to_export_clone_and_delete() {
    let servers = Servers::start(1);
    send(
        &servers,
        "POST console/namespaces?customNamespaceId=dev&namespaceName=dev",
    );
    let names = ["a", "b", "c"];
    for name in names {
        send(
            &servers,
            &format!("POST cs/configs?group=G&dataId={name}&content=1"),
        );
    }
    let exist_in = |tenant| {
        names.map(|name| {
            servers
                .get(
                    0,
                    "cs/configs",
                    &[("tenant", tenant), ("group", "G"), ("dataId", name)],
                )
                .status
                == 200
        })
    };
    let Some(mut page) = open(&servers, "en-US", "configurations") else {
        return;
    };
    page.with(".head .tick input", "it.click()");
    page.shows(".selection", "3 selected");
    page.with("[aria-label='Select b']", "it.click()");
    page.shows(".selection", "2 selected");

    page.click("Export");
    page.until("URL.createObjectURL = (file) => (file.text().then((text) => window.saved = text), 'data:,')");
    page.click("Download the archive");
    page.until(
        "['G/a', 'G/b', 'G/c'].filter((name) => window.saved.includes(name)).join() === 'G/a,G/c'",
    );
    page.click("Clone");
    page.until("document.querySelector('[name=tenant]').value === 'dev'");
    page.click("Copy");
    page.shows(".outcome", "2 published");
    page.click("Delete");
    page.click("Delete 2 now");
    page.until(
        "document.querySelectorAll('.item').length === 1 && !document.querySelector('.selection')",
    );
    assert_eq!(
        ["", "dev"].map(exist_in),
        [[false, true, false], [true, false, true]]
    );

    // No selection reaches into another namespace.
    page.with("[aria-label='Select b']", "it.click()");
    page.shows(".selection", "1 selected");
    page.until("location.hash = '#/configurations?namespace=dev&tool=delete'");
    page.shows(".detail", "Select configurations in the list first.");
    assert!(page.errors.is_empty(), "{:#?}", page.errors);
}
