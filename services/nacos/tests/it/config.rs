//! Tests of configurations on one server.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::servers::{Servers, form};

const CONFIGS: &str = "cs/configs";
const A: [(&str, &str); 2] = [("dataId", "a.yaml"), ("group", "g")];

fn with<'a>(more: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    A.iter().chain(more).copied().collect()
}

#[test]
fn a_configuration_is_published_read_and_removed() {
    let servers = Servers::start(1);
    let published = servers.post(
        0,
        CONFIGS,
        &with(&[("content", "é: 1\n"), ("type", "yaml")]),
    );
    assert_eq!((published.status, &*published.text), (200, "true"));

    let read = servers.get(0, CONFIGS, &A);
    assert_eq!((read.status, &*read.text), (200, "é: 1\n"));
    let md5 = "7262615435d3b12a99b25ebab19e7898";
    assert_eq!(read.header("content-md5"), md5);
    assert_eq!(read.header("config-type"), "yaml");
    assert!(read.header("last-modified").ends_with(" GMT"));

    // All names of the default tenant.
    for tenant in ["", "public", "null"] {
        assert_eq!(
            servers.get(0, CONFIGS, &with(&[("tenant", tenant)])).status,
            200
        );
    }
    let other = servers.get(0, CONFIGS, &with(&[("tenant", "t")]));
    assert_eq!(
        (other.status, &*other.text),
        (404, "config data not exist\n")
    );

    let detail = servers.get(0, CONFIGS, &with(&[("show", "all")])).json();
    assert_eq!(
        (&detail["type"], &detail["id"]),
        (&json!("yaml"), &json!("1"))
    );
    assert_eq!(servers.delete(0, CONFIGS, &A).text, "true");
    assert_eq!(servers.delete(0, CONFIGS, &A).text, "true"); // Also if there is none.
    assert_eq!(servers.get(0, CONFIGS, &A).status, 404);
    assert_eq!(servers.get(0, CONFIGS, &with(&[("show", "all")])).text, "");
}

#[test]
fn configurations_are_found_by_parts_of_their_names_and_by_tags() {
    let servers = Servers::start(1);
    for (data_id, tags) in [("a.yaml", "x,y"), ("b.yaml", "y"), ("c", "")] {
        let parameters = [
            ("dataId", data_id),
            ("group", "g"),
            ("content", data_id),
            ("config_tags", tags),
        ];
        assert_eq!(servers.post(0, CONFIGS, &parameters).text, "true");
    }
    let found = |search, data_id, tags, page| {
        let parameters = [
            ("search", search),
            ("dataId", data_id),
            ("group", ""),
            ("config_tags", tags),
            ("pageNo", page),
            ("pageSize", "2"),
        ];
        let page = servers.get(0, CONFIGS, &parameters).json();
        let items = page["pageItems"].as_array().expect("a list");
        let names = items
            .iter()
            .map(|item| item["dataId"].as_str().expect("a name").to_owned());
        (page["totalCount"].as_u64(), names.collect::<Vec<_>>())
    };
    let names = |names: &[&str]| {
        names
            .iter()
            .map(|name| (*name).to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        found("accurate", "", "", "1"),
        (Some(3), names(&["a.yaml", "b.yaml"]))
    );
    assert_eq!(found("accurate", "", "", "2"), (Some(3), names(&["c"])));
    assert_eq!(found("accurate", "*.yaml", "", "1"), (Some(0), names(&[])));
    assert_eq!(
        found("blur", "*.yaml", "", "1"),
        (Some(2), names(&["a.yaml", "b.yaml"]))
    );
    assert_eq!(found("blur", "", "x,z", "1"), (Some(1), names(&["a.yaml"])));
}

#[test]
fn an_earlier_content_is_found_in_the_history_and_published_again() {
    let servers = Servers::start(1);
    for content in ["1", "2"] {
        servers.post(
            0,
            CONFIGS,
            &with(&[("content", content), ("src_user", "me")]),
        );
    }
    servers.delete(0, CONFIGS, &A);
    let list = servers
        .get(0, "cs/history", &with(&[("search", "accurate")]))
        .json();
    let items = list["pageItems"].as_array().expect("a list");
    let operations = items
        .iter()
        .map(|item| item["opType"].as_str().expect("a text").trim());
    assert_eq!(operations.collect::<Vec<_>>(), ["D", "U", "I"]);

    let nid = items[1]["id"].as_str().expect("an id");
    let earlier = servers.get(0, "cs/history", &with(&[("nid", nid)])).json();
    assert_eq!(
        (&earlier["content"], &earlier["srcUser"]),
        (&json!("1"), &json!("me"))
    );
    let other = [("dataId", "b"), ("group", "g"), ("nid", nid)];
    assert_eq!(servers.get(0, "cs/history", &other).status, 403);
    let previous = servers
        .get(0, "cs/history/previous", &with(&[("id", "1")]))
        .json();
    assert_eq!(previous["content"], "2");

    let content = earlier["content"].as_str().expect("a text");
    servers.post(0, CONFIGS, &with(&[("content", content)]));
    assert_eq!(servers.get(0, CONFIGS, &A).text, "1");
}

#[test]
fn some_clients_get_another_content() {
    let servers = Servers::start(1);
    servers.post(0, CONFIGS, &with(&[("content", "main")]));
    servers.post(0, CONFIGS, &with(&[("content", "tagged"), ("tag", "t")]));
    assert_eq!(
        servers.get(0, CONFIGS, &with(&[("tag", "t")])).text,
        "tagged"
    );
    assert_eq!(servers.get(0, CONFIGS, &with(&[("tag", "u")])).status, 404);
    let path = format!("{CONFIGS}?{}", form(&A));
    let read = |name, value| {
        servers
            .send(0, "GET", &path, &[(name, value)], b"")
            .expect("an answer")
    };
    assert_eq!(read("vipserver-tag", "t").text, "tagged");
    assert_eq!(read("vipserver-tag", "u").text, "main");

    let beta = format!("{CONFIGS}?{}", form(&with(&[("content", "beta")])));
    let ips = [("betaIps", "10.0.0.1,10.0.0.2")];
    servers
        .send(0, "POST", &beta, &ips, b"")
        .expect("an answer");
    let chosen = read("x-forwarded-for", "10.0.0.2, 127.0.0.1");
    assert_eq!((&*chosen.text, chosen.header("isbeta")), ("beta", "true"));
    assert_eq!(read("x-forwarded-for", "10.0.0.3").text, "main");
    let shown = servers.get(0, CONFIGS, &with(&[("beta", "true")])).json();
    assert_eq!(shown["data"]["betaIps"], ips[0].1);
    assert_eq!(
        servers
            .delete(0, CONFIGS, &with(&[("beta", "true")]))
            .json()["data"],
        true
    );
    assert_eq!(read("x-forwarded-for", "10.0.0.2").text, "main");
}

#[test]
fn namespaces_are_listed_with_their_configurations() {
    let (servers, path) = (Servers::start(1), "console/namespaces");
    let add = |id| {
        let parameters = [("customNamespaceId", id), ("namespaceName", "Name")];
        servers.post(0, path, &parameters).text
    };
    assert_eq!(
        ["t", "t", "", "no spaces", "public"].map(add),
        ["true", "false", "true", "false", "false"]
    );
    servers.post(0, CONFIGS, &with(&[("content", "1"), ("tenant", "t")]));
    let list = servers.get(0, path, &[]).json();
    let list = list["data"].as_array().expect("a list");
    assert_eq!(list.len(), 3);
    assert_eq!(
        (&list[0]["namespaceShowName"], &list[0]["type"]),
        (&json!("public"), &json!(0))
    );
    let named = list
        .iter()
        .find(|it| it["namespace"] == "t")
        .expect("it exists");
    assert_eq!(
        (&named["configCount"], &named["type"]),
        (&json!(1), &json!(2))
    );

    let edit = [
        ("namespace", "t"),
        ("namespaceShowName", "New"),
        ("namespaceDesc", "What"),
    ];
    assert_eq!(servers.put(0, path, &edit).text, "true");
    let shown = servers
        .get(0, path, &[("show", "all"), ("namespaceId", "t")])
        .json();
    assert_eq!(
        (&shown["namespaceShowName"], &shown["namespaceDesc"]),
        (&json!("New"), &json!("What"))
    );
    assert_eq!(
        servers.delete(0, path, &[("namespaceId", "t")]).text,
        "true"
    );
    let exists = [
        ("checkNamespaceIdExist", "true"),
        ("customNamespaceId", "t"),
    ];
    assert_eq!(servers.get(0, path, &exists).text, "false");
}

#[test]
fn an_archive_moves_configurations_to_another_namespace() {
    let servers = Servers::start(1);
    for (data_id, content) in [("a.yaml", "a: 1"), ("b", "b")] {
        let parameters = [("dataId", data_id), ("group", "g"), ("content", content)];
        servers.post(0, CONFIGS, &parameters);
    }
    let namespace = [("customNamespaceId", "t"), ("namespaceName", "T")];
    servers.post(0, "console/namespaces", &namespace);
    let path = format!("{CONFIGS}?exportV2=true&ids=&tenant=");
    let archive = servers.download(0, &path);
    let import = |policy: &str, archive: &[u8]| {
        let mut body = format!(
            "--X\r\ncontent-disposition: form-data; name=\"policy\"\r\n\r\n{policy}\r\n--X\r\n\
             content-disposition: form-data; name=\"file\"; filename=\"a.zip\"\r\n\r\n"
        )
        .into_bytes();
        body.extend_from_slice(archive);
        body.extend_from_slice(b"\r\n--X--\r\n");
        let path = format!("{CONFIGS}?import=true&namespace=t");
        let headers = [("content-type", "multipart/form-data; boundary=X")];
        servers
            .send(0, "POST", &path, &headers, &body)
            .expect("an answer")
            .json()
    };
    assert_eq!(import("ABORT", &archive)["data"]["succCount"], 2);
    let read = servers.get(0, CONFIGS, &with(&[("tenant", "t")]));
    assert_eq!((&*read.text, read.header("config-type")), ("a: 1", "text"));
    let again = import("ABORT", &archive)["data"].clone();
    assert_eq!(
        (&again["succCount"], &again["failData"][0]["dataId"]),
        (&json!(0), &json!("a.yaml"))
    );
    assert_eq!(import("SKIP", &archive)["data"]["skipCount"], 2);
    assert_eq!(import("OVERWRITE", &archive)["data"]["succCount"], 2);
    assert_eq!(import("ABORT", b"no archive")["code"], 100_004);

    let clone = format!("{CONFIGS}?clone=true&tenant=t");
    let selected = br#"[{"cfgId": "1", "dataId": "copy", "group": ""}]"#;
    let json = [("content-type", "application/json")];
    let cloned = servers
        .send(0, "POST", &clone, &json, selected)
        .expect("an answer");
    assert_eq!(cloned.json()["data"]["succCount"], 1);
    let copy = [("dataId", "copy"), ("group", "g"), ("tenant", "t")];
    assert_eq!(servers.get(0, CONFIGS, &copy).text, "a: 1");

    // More than are proposed at once. Each has its own answer.
    let names = (0..300).map(|at| match at {
        270 => "copy".to_owned(),
        _ => format!("copy-{at}"),
    });
    let selected = names.map(|name| json!({"cfgId": "1", "dataId": name, "group": ""}));
    let selected = json!(selected.collect::<Vec<_>>()).to_string();
    let clone = format!("{clone}&policy=SKIP");
    let cloned = servers.send(0, "POST", &clone, &json, selected.as_bytes());
    let cloned = cloned.expect("an answer").json()["data"].clone();
    assert_eq!(
        (&cloned["succCount"], &cloned["skipData"]),
        (&json!(299), &json!([{"dataId": "copy", "group": "g"}]))
    );
    let last = [("dataId", "copy-299"), ("group", "g"), ("tenant", "t")];
    assert_eq!(servers.get(0, CONFIGS, &last).text, "a: 1");
}

/// A request of a listener, and how long it took.
fn listen(servers: &Servers, known: &str, headers: &[(&str, &str)]) -> (String, Duration) {
    let begin = Instant::now();
    let form_type = ("content-type", "application/x-www-form-urlencoded");
    let headers: Vec<_> = headers.iter().copied().chain([form_type]).collect();
    let body = form(&[("Listening-Configs", known)]);
    let path = format!("{CONFIGS}/listener");
    let answer = servers.send(0, "POST", &path, &headers, body.as_bytes());
    (answer.expect("an answer").text, begin.elapsed())
}

#[test]
fn a_listener_is_answered_when_its_content_changes_and_not_before() {
    let servers = Servers::start(1);
    let (known, long) = (
        "a.yaml\u{2}g\u{2}\u{2}public\u{1}",
        [("Long-Pulling-Timeout", "30000")],
    );
    thread::scope(|scope| {
        let waiting = scope.spawn(|| listen(&servers, known, &long));
        servers.until("the client waits", || {
            let waiting = servers.get(0, &format!("{CONFIGS}/listener"), &A).json();
            (waiting["lisentersGroupkeyStatus"]["127.0.0.1"] == "").then_some(())
        });
        servers.post(
            0,
            CONFIGS,
            &[("dataId", "b"), ("group", "g"), ("content", "1")],
        );
        servers.post(0, CONFIGS, &with(&[("content", "1")]));
        let (changed, took) = waiting.join().expect("it does not panic");
        assert_eq!(changed, "a.yaml%02g%02public%01\n");
        assert!(took < Duration::from_secs(10), "{took:?}");
    });
    // It still has the old one.
    assert_eq!(listen(&servers, known, &long).0, "a.yaml%02g%02public%01\n");
    assert_eq!(listen(&servers, known, &[]).0, "a.yaml%02g%02public%01");
    let md5 = servers.get(0, CONFIGS, &A).header("content-md5").to_owned();
    let known = format!("a.yaml\u{2}g\u{2}{md5}\u{1}");
    let no_hang_up = ("Long-Pulling-Timeout-No-Hangup", "true");
    assert_eq!(listen(&servers, &known, &[long[0], no_hang_up]).0, "");
    let (nothing, took) = listen(&servers, &known, &[("Long-Pulling-Timeout", "1")]);
    assert_eq!(nothing, "");
    assert!(took >= Duration::from_secs(10), "{took:?}");
}
