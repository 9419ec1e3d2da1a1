//! Tests of the console's checked changes, without a browser.

use serde_json::Value;

use crate::servers::{Answer, Servers};

const CONFIG: &str = "cs/configs?dataId=a&group=G";
const INSTANCE: &str = "serviceName=s&clusterName=DEFAULT&ip=127.0.0.1&port=1&ephemeral=false";

fn as_console(servers: &Servers, at: usize, line: &str) -> Answer {
    servers.request(at, line, &[("request-source", "console")])
}

fn send(servers: &Servers, line: &str) {
    servers.until(line, || {
        (servers.request(0, line, &[]).status == 200).then_some(())
    });
}

/// Each kind of item: the request that reads it, the place of its fingerprint in the answer, and
/// the start of a request that gives it a new value.
fn items() -> [(String, &'static str, String); 4] {
    [
        (
            format!("{CONFIG}&show=all"),
            "/fingerprint",
            format!("POST {CONFIG}&content=1&desc="),
        ),
        (
            "console/namespaces?show=all&namespaceId=n".into(),
            "/fingerprint",
            "PUT console/namespaces?namespace=n&namespaceShowName=".into(),
        ),
        (
            "ns/catalog/service?serviceName=s".into(),
            "/service/fingerprint",
            "PUT ns/service?serviceName=s&protectThreshold=0&metadata=by=".into(),
        ),
        (
            format!("ns/catalog/instances?{INSTANCE}"),
            "/list/0/fingerprint",
            format!("PATCH ns/instance?{INSTANCE}&metadata=by="),
        ),
    ]
}

fn create_items(servers: &Servers) {
    send(servers, &format!("POST {CONFIG}&content=1"));
    send(
        servers,
        "POST console/namespaces?customNamespaceId=n&namespaceName=n",
    );
    send(servers, &format!("POST ns/instance?{INSTANCE}"));
}

fn fingerprint(servers: &Servers, read: &str, place: &str) -> String {
    let item = as_console(servers, 0, &format!("GET {read}")).json();
    let text = item.pointer(place).and_then(Value::as_str);
    text.unwrap_or_else(|| panic!("{read}: {item}")).to_owned()
}

/// Waits until all members read checked changes. The history keeps types from then on.
pub(crate) fn until_upgraded(servers: &Servers) {
    let name = "dataId=probe&group=probe&tenant=probe";
    servers.until("the history keeps types", || {
        send(servers, &format!("POST cs/configs?{name}&content=1"));
        send(servers, &format!("DELETE cs/configs?{name}"));
        let records = as_console(
            servers,
            0,
            &format!("GET cs/history?{name}&search=accurate"),
        );
        let id = records.json()["pageItems"][0]["id"].as_str()?.to_owned();
        let record = as_console(servers, 0, &format!("GET cs/history?{name}&nid={id}"));
        record.json().get("details").map(drop)
    });
}

#[test]
fn one_of_the_edits_of_one_version_succeeds_on_whichever_server() {
    let servers = Servers::start(3);
    until_upgraded(&servers);
    create_items(&servers);
    for (read, place, edit) in items() {
        assert!(
            !servers
                .request(0, &format!("GET {read}"), &[])
                .text
                .contains("fingerprint")
        );
        let seen = fingerprint(&servers, &read, place);
        let statuses = std::thread::scope(|scope| {
            let threads = [0, 1, 2, 3, 4, 5].map(|editor| {
                let (servers, line) = (&servers, format!("{edit}editor{editor}&seen={seen}"));
                scope.spawn(move || as_console(servers, editor % 3, &line).status)
            });
            threads.map(|it| it.join().expect("an answer"))
        });
        let mut sorted = statuses;
        sorted.sort_unstable();
        assert_eq!(sorted, [200, 412, 412, 412, 412, 412], "{edit}");
        let winner = statuses.iter().position(|it| *it == 200).expect("one");
        // The first server has answered an edit after that one, or that one itself.
        let stored = servers.request(0, &format!("GET {read}"), &[]).text;
        assert!(stored.contains(&format!("editor{winner}")), "{stored}");
    }
}

#[test]
fn edits_are_checked_while_a_member_lacks_the_commands() {
    let mut servers = Servers::prepare(1);
    servers.restart_with(0, &["--max-command-version=0"]);
    servers.leader();
    create_items(&servers);
    for (read, place, edit) in items() {
        let seen = fingerprint(&servers, &read, place);
        let status = |value| as_console(&servers, 0, &format!("{edit}{value}&seen={seen}")).status;
        assert_eq!([status("first"), status("second")], [200, 412], "{edit}");
    }
    servers.request(
        0,
        &format!("POST {CONFIG}&content=2"),
        &[("betaIps", "127.0.0.7")],
    );
    let (read_beta, read) = (format!("{CONFIG}&beta=true"), format!("{CONFIG}&show=all"));
    let beta = fingerprint(&servers, &read_beta, "/data/fingerprint");
    let seen = fingerprint(&servers, &read, "/fingerprint");
    let promotion = format!("POST {CONFIG}&content=2&seen={seen}&seenBeta={beta}&stopBeta=true");
    assert_eq!(as_console(&servers, 0, &promotion).text, "true");
    let get = |path: &str| servers.request(0, &format!("GET {path}"), &[]);
    assert_eq!(get(CONFIG).text, "2");
    assert_eq!(get(&read_beta).json()["data"], Value::Null);
}
