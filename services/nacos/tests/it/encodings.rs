//! Tests of requests as scripts and clients in other languages really send them.

use std::io::{Cursor, Write};

use serde_json::json;
use zip::ZipWriter;
use zip::write::SimpleFileOptions;

use crate::enveloped::has;
use crate::servers::{Answer, Servers};

/// 订单 in GBK.
const GBK: &[u8] = b"\xb6\xa9\xb5\xa5";

/// Sends a form with several parts. Each has the rest of its head after `name=`.
fn post_parts(servers: &Servers, path: &str, parts: &[(&str, &[u8])]) -> Answer {
    let mut body = Vec::new();
    for (head, value) in parts {
        let head = format!("--cut\r\nContent-Disposition: form-data; name={head}\r\n\r\n");
        body.extend([head.as_bytes(), value, b"\r\n"].concat());
    }
    body.extend(b"--cut--\r\n");
    let headers = [("content-type", "multipart/form-data; boundary=cut")];
    let answer = servers.send(0, "POST", path, &headers, &body);
    answer.expect("an answer")
}

pub(crate) fn archive(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in files {
        let options = SimpleFileOptions::default();
        zip.start_file(*name, options).expect("a new name");
        zip.write_all(content).expect("memory takes it");
    }
    zip.finish().expect("an archive").into_inner()
}

fn content(servers: &Servers, data_id: &str) -> String {
    let name = [("dataId", data_id), ("group", "G")];
    servers.get(0, "cs/configs", &name).text
}

#[test]
fn a_form_is_decoded_by_its_charset_or_refused() {
    let servers = Servers::start(1);
    let publish = |charset: &str, content: &str| {
        let kind = format!("application/x-www-form-urlencoded{charset}");
        let form = format!("dataId=a&group=G&content={content}");
        let answer = servers.send(
            0,
            "POST",
            "cs/configs",
            &[("content-type", &kind)],
            form.as_bytes(),
        );
        answer.expect("an answer")
    };
    for (charset, encoded, expected) in [
        (";charset=GBK", "%B6%A9%B5%A5", "订单"),
        ("; Charset=\"iso-8859-1\"", "caf%E9", "café"),
        // The content alone is valid UTF-8, too.
        (";charset=GBK", "%D2%BB&desc=%B6%A9", "一"),
        (";charset=GBK", "%E8%AE%A2%E5%8D%95", "订单"),
    ] {
        assert_eq!(publish(charset, encoded).text, "true");
        assert_eq!(content(&servers, "a"), expected, "{encoded}");
    }
    for charset in ["", ";charset=UTF-8", ";charset=none", ";charset=GBK"] {
        let refused = publish(charset, "%B6%A9%FF");
        assert_eq!(refused.status, 400);
        assert!(
            refused.text.contains("content is not in UTF-8"),
            "{refused:?}"
        );
    }
    assert_eq!(content(&servers, "a"), "订单");

    let parts = |head| [("dataId", &b"b"[..]), ("group", b"G"), (head, GBK)];
    assert_eq!(
        post_parts(&servers, "cs/configs", &parts("content")).status,
        400
    );
    let stated = parts("content; filename=\"b\"\r\nContent-Type: text/plain; charset=GBK");
    assert_eq!(
        post_parts(&servers, "//v1/cs/configs/", &stated).text,
        "true"
    );
    assert_eq!(content(&servers, "b"), "订单");
}

#[test]
fn an_import_takes_what_it_can_and_names_each_other_file() {
    let servers = Servers::start(1);
    let import = |query: &str, files: &[(&str, &[u8])]| {
        let path = format!("cs/configs?import=true{query}");
        post_parts(&servers, &path, &[("file", &archive(files))]).json()
    };
    let files = [
        ("x/G/a", &b"1"[..]),
        ("x/G/b", GBK),
        ("x/G/a copy", b"1"),
        ("x/G/empty", b""),
    ];
    let skipped = json!([
        { "itemName": "G/b" },
        { "itemName": "G/a copy", "reason": "invalid dataId : a copy" },
        { "itemName": "G/empty" },
    ]);
    let outcome = import("", &files);
    let expected = json!({ "succCount": 1, "unrecognizedCount": 3, "unrecognizedData": skipped });
    assert!(has(&outcome["data"], &expected), "{outcome}");

    let outcome = import("", &[("G/b", GBK)]);
    let expected = json!({ "code": 100_005, "data": { "unrecognizedCount": 1 } });
    assert!(has(&outcome, &expected), "{outcome}");
    assert_eq!(import("&charset=GBK", &[("G/b", GBK)])["code"], 200);
    assert_eq!(content(&servers, "b"), "订单");
}

#[test]
fn instances_may_have_null_numbers_as_text_and_the_names_of_dubbo() {
    let servers = Servers::start(1);
    let name = ("serviceName", "providers:shop.Outer$Inner::");
    let instance = [name, ("ip", "127.0.0.1"), ("port", "1")];
    let host = || servers.get(0, "ns/instance", &instance).json();
    let beat = r#"{"ip":"127.0.0.1","port":"1","weight":"2.5","ephemeral":"true","cluster":null,"metadata":"{\"a\":1}"}"#;
    let answer = servers.put(0, "ns/instance/beat", &[name, ("beat", beat)]);
    assert_eq!(answer.json()["code"], 10_200);
    assert!(has(
        &host(),
        &json!({ "weight": 2.5, "metadata": { "a": "1" } })
    ));
    for none in ["null", "[]"] {
        let more = [("metadata", none), ("weight", "3"), ("enabled", "null")];
        let answer = servers.put(0, "ns/instance", &[instance, more].concat());
        assert_eq!(answer.text, "ok");
        assert_eq!(
            (&host()["weight"], &host()["metadata"]),
            (&json!(3.0), &json!({ "a": "1" }))
        );
    }
    let hosts = servers.get(0, "ns/instance/list", &[name]).json();
    assert!(
        has(&hosts["hosts"], &json!([{ "enabled": true }])),
        "{hosts}"
    );
    let wrong = beat.replace("2.5", "heavy");
    let refused = servers.put(0, "ns/instance/beat", &[name, ("beat", &wrong)]);
    assert!(refused.text.contains("heavy"), "{refused:?}");
}

#[test]
fn a_publication_may_have_a_condition_a_data_key_and_the_type_toml() {
    let servers = Servers::start(1);
    let publish = |more: &str, md5: &str| {
        let line = format!("POST cs/configs?dataId=a&group=G&{more}");
        servers.request(0, &line, &[("casMd5", md5)])
    };
    // A new cluster needs a moment to find out that all its servers know conditions.
    servers.until("a missing one is created", || {
        (publish("content=1", "any").text == "true").then_some(())
    });
    let refused = publish("content=2", &"0".repeat(32));
    assert!(
        refused.status == 500 && refused.text.contains("Cas publish fail"),
        "{refused:?}"
    );
    assert_eq!(publish("content=2&createOnly=true", "").text, "false");
    assert_eq!(content(&servers, "a"), "1");
    let more = "content=3&type=toml&encryptedDataKey=k&config_tags=blue";
    assert_eq!(
        publish(more, "c4ca4238a0b923820dcc509a6f75849b").text,
        "true"
    );
    let read = servers.request(0, "GET cs/configs?dataId=a&group=G", &[]);
    assert_eq!((&*read.text, read.header("encrypted-data-key")), ("3", "k"));

    let exported = servers.download(0, "cs/configs?exportV2=true");
    servers.request(0, "DELETE cs/configs?dataId=a&group=G", &[]);
    post_parts(&servers, "cs/configs?import=true", &[("file", &exported)]);
    let detail = servers
        .request(0, "GET cs/configs?dataId=a&group=G&show=all", &[])
        .json();
    assert!(
        has(&detail, &json!({ "type": "toml", "configTags": "blue" })),
        "{detail}"
    );
}
