//! Tests of requests that no client should send, and clients that come in thousands or do not end
//! their requests.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};

use test_support::rng::Rng;
use zip::write::SimpleFileOptions;

use crate::servers::{Servers, form};

const CONFIGS: &str = "cs/configs";

#[test]
fn wrong_parameters_get_the_answers_of_nacos() {
    let servers = Servers::start(1);
    let long = "x".repeat(300);
    let publish = |changed: &[(&str, &str)]| {
        let mut parameters = vec![("dataId", "a"), ("group", "g"), ("content", "1")];
        parameters.retain(|(name, _)| !changed.iter().any(|(is, _)| is == name));
        parameters.extend(changed.iter().filter(|(_, value)| *value != "-"));
        let answer = servers.post(0, CONFIGS, &parameters);
        (answer.status, answer.text)
    };
    for (changed, status, text) in [
        (
            &[("dataId", "-")][..],
            500,
            "caused: Required String parameter 'dataId' is not present;",
        ),
        (
            &[("content", "-")],
            500,
            "caused: Required String parameter 'content' is not present;",
        ),
        (&[("content", "  ")], 400, "caused: content is blank :   ;"),
        (&[("dataId", "")], 400, "caused: invalid dataId : ;"),
        (
            &[("dataId", "a"), ("dataId", "b")],
            400,
            "caused: invalid dataId : a,b;",
        ),
        (&[("group", "a/b")], 400, "caused: invalid group : a/b;"),
        (&[("tenant", "a b")], 400, "caused: invalid tenant;"),
        (&[("tenant", &long)], 400, "caused: too long tag, over 128;"),
        (
            &[("tag", "12345678901234567")],
            400,
            "caused: too long tag, over 16;",
        ),
        (
            &[("config_tags", "1,2,3,4,5,6")],
            400,
            "caused: too much config_tags, over 5;",
        ),
        (&[("desc", &long)], 400, "caused: too long desc, over 128;"),
    ] {
        assert_eq!(publish(changed), (status, text.into()), "{changed:?}");
    }
    let (status, text) = publish(&[("dataId", &long)]);
    assert_eq!(status, 500);
    assert!(text.contains("to length 255."), "{text}");

    let search = [
        ("search", "blur"),
        ("dataId", ""),
        ("group", ""),
        ("pageNo", "x"),
        ("pageSize", "1"),
    ];
    let answer = servers.get(0, CONFIGS, &search);
    assert_eq!(
        (answer.status, &*answer.text),
        (400, "caused: For input string: \"x\";")
    );
    let listener = servers.post(
        0,
        &format!("{CONFIGS}/listener"),
        &[("Listening-Configs", "a")],
    );
    assert_eq!(listener.status, 200, "Nacos ignores what is not ended");
    let listener = servers.post(
        0,
        &format!("{CONFIGS}/listener"),
        &[("Listening-Configs", "a\u{1}")],
    );
    assert_eq!(
        (listener.status, &*listener.text),
        (400, "caused: invalid probeModify;")
    );
    assert_eq!(servers.get(0, "cs/nothing", &[]).status, 404);
}

#[test]
fn a_content_beyond_the_limit_is_refused_and_the_longest_one_is_not() {
    let servers = Servers::start(1);
    let publish = |length: usize| {
        let body = format!("dataId=a&group=g&content={}", "x".repeat(length));
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let answer = servers.send(0, "POST", CONFIGS, &headers, body.as_bytes());
        answer.map(|answer| (answer.status, answer.text))
    };
    let refused = (400, "caused: invalid content, over 10485760;".to_owned());
    assert_eq!(publish((10 << 20) + 1), Some(refused));
    assert_eq!(publish(10 << 20), Some((200, "true".into())));
}

#[test]
fn clients_that_do_not_finish_their_bodies_leave_capacity_for_others() {
    let servers = Servers::start(1);
    let head = format!(
        "POST /nacos/v1/{CONFIGS} HTTP/1.1\r\nhost: x\r\ncontent-type: application/x-www-form-urlencoded\r\ncontent-length: "
    );
    let mut unfinished: Vec<_> = (0..25).map(|_| servers.connect(0)).collect();
    let part = vec![b'x'; 8 << 20];
    for stream in &mut unfinished {
        let head = format!("{head}{}\r\n\r\n", 30 << 20);
        // Some are refused, and closed.
        let _ = stream
            .write_all(head.as_bytes())
            .and_then(|()| stream.write_all(&part));
    }
    let small = [("dataId", "a"), ("group", "g"), ("content", "1")];
    assert_eq!(servers.post(0, CONFIGS, &small).text, "true");
    let long = format!("dataId=a&group=g&content={}", "x".repeat(4 << 20));
    let kind = [("content-type", "application/x-www-form-urlencoded")];
    let publish = || servers.send(0, "POST", CONFIGS, &kind, long.as_bytes());
    drop(unfinished);
    servers.until("their memory is free", || {
        (publish()?.status == 200).then_some(())
    });

    // What is certainly too long is not read.
    let mut endless = servers.connect(0);
    let head = format!("{head}{}\r\n\r\n", 1_u64 << 40);
    endless.write_all(head.as_bytes()).expect("it is open");
    let mut answer = String::new();
    endless.read_to_string(&mut answer).expect("an answer");
    assert!(
        answer.starts_with("HTTP/1.1 400 ") && answer.contains("invalid content"),
        "{answer}"
    );
}

#[test]
fn an_early_answer_reaches_clients_that_send_all_before_they_read() {
    let mut servers = Servers::start(1);
    servers.end(0);
    servers.restart_with(0, &["--auth"]);
    servers.leader();
    let body = vec![b'x'; 40 << 20];
    let with_body = |line: &str| {
        format!(
            "{line} HTTP/1.1\r\nhost: x\r\ncontent-length: {}\r\n\r\n",
            body.len()
        )
    };
    let long = format!("GET /nacos/v1/{CONFIGS}?dataId={}", "x".repeat(1 << 20));
    for (head, body, status, text) in [
        (
            with_body("POST /nacos/v1/cs/configs"),
            &*body,
            "400 ",
            "invalid content, over 10485760",
        ),
        (
            with_body("POST /nacos/v1/ns/raft/datum"),
            &body,
            "403 ",
            "user not found!",
        ),
        (
            with_body("POST /nacos/v1/ns/health/server"),
            &body,
            "200 ",
            "I am Nacos-Naming",
        ),
        (format!("{long} HTTP/1.1\r\nhost: x\r\n\r\n"), b"", "4", ""),
    ] {
        let mut client = servers.connect(0);
        let sent = client
            .write_all(head.as_bytes())
            .and_then(|()| client.write_all(body));
        sent.expect("the server takes all");
        let mut answer = String::new();
        client.read_to_string(&mut answer).expect("an answer");
        let expected = format!("HTTP/1.1 {status}");
        assert!(
            answer.starts_with(&expected) && answer.contains(text),
            "{answer}"
        );
        assert!(answer.contains("connection: close"), "{answer}");
    }
}

/// The most memory that the server has had, in MiB.
#[cfg(target_os = "linux")]
fn peak_mib(servers: &Servers) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", servers.process(0).id()));
    let status = status.expect("it runs");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let peak = peak.and_then(|peak| peak.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    peak.expect("a size") >> 10
}

#[test]
#[cfg(target_os = "linux")]
fn a_small_archive_with_large_files_is_refused_within_bounded_memory() {
    let servers = Servers::start(1);
    let mut bomb = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    let zeros = vec![b'0'; 1 << 20];
    for name in ["g/a", "g/b"] {
        let started = bomb.start_file(name, SimpleFileOptions::default());
        started.expect("a short name");
        (0..40).for_each(|_| bomb.write_all(&zeros).expect("memory takes it"));
    }
    let bomb = bomb.finish().expect("an archive").into_inner();
    assert!(bomb.len() < 1 << 20, "{}", bomb.len());
    let head = "--b\r\ncontent-disposition: form-data; name=\"file\"; filename=\"a.zip\"\r\n\r\n";
    let body = [head.as_bytes(), &bomb, b"\r\n--b--\r\n"].concat();
    let kind = [("content-type", "multipart/form-data; boundary=b")];
    let path = format!("{CONFIGS}?import=true&namespace=");
    let answer = servers.send(0, "POST", &path, &kind, &body);
    assert_eq!(answer.expect("an answer").json()["code"], 100_004);
    let peak = peak_mib(&servers);
    assert!(peak < 250, "{peak} MiB");
}

/// Requests that nobody sends, in all combinations: each gets an answer.
#[test]
fn every_route_answers_whatever_it_is_asked() {
    const PATHS: &str = "cs/configs cs/configs/catalog cs/configs/listener cs/listener cs/history cs/history/previous \
        console/namespaces console/cluster console/server/state auth/login auth/users auth/roles auth/permissions ns/instance \
        ns/instance/list ns/instance/beat ns/instance/statuses ns/instance/metadata/batch ns/health ns/health/instance ns/health/server \
        ns/health/checkers ns/service ns/service/list ns/service/names ns/service/subscribers ns/service/checksum ns/cluster \
        ns/catalog/service ns/catalog/instances ns/catalog/services ns/operator/metrics ns/operator/push/state ns/operator/servers \
        ns/operator/switches ns/raft/datum ns/raft/datum/reload ns/raft/peer ns/raft/state ns/raft/leader ns/raft/listeners";
    const NAMES: &str = "dataId group tenant content tag type search pageNo pageSize show beta export exportV2 import clone ids delType nid id \
        config_tags appName desc ip port serviceName groupName clusterName namespaceId clusters healthyOnly udpPort clientIP weight enabled \
        healthy ephemeral metadata instances beat key keys entry value protectThreshold selector checkPort healthChecker customNamespaceId \
        namespace namespaceName policy username password role resource action Listening-Configs services withInstances hasIpCount";
    const VALUES: [&str; 24] = [
        "",
        " ",
        "a",
        "a",
        "g",
        "public",
        "true",
        "True",
        "1",
        "0",
        "-1",
        "99999999999999999999",
        "1e999",
        "NaN",
        "accurate",
        "blur",
        "*",
        "127.0.0.1",
        "a@@b",
        "@@",
        "{",
        "{\"a\":null}",
        "a\u{2}g\u{2}\u{1}",
        "\u{0}ä😀",
    ];
    let servers = Servers::start(1);
    // The server would connect to persistent instances, whose host is any of the values.
    let no_checks = [("entry", "check"), ("value", "false")];
    assert_eq!(
        servers.put(0, "ns/operator/switches", &no_checks).text,
        "ok"
    );
    let mut rng = Rng::new(1, "requests", 0);
    let words = |text: &'static str| text.split_whitespace().collect::<Vec<_>>();
    let (paths, names) = (words(PATHS), words(NAMES));
    let kind = [("content-type", "application/x-www-form-urlencoded")];
    let mut statuses = std::collections::BTreeMap::new();
    for _ in 0..3_000 {
        let path = paths[rng.below(paths.len())];
        let method = ["GET", "POST", "PUT", "DELETE", "PATCH"][rng.below(5)];
        let mut parameters: Vec<_> = (0..rng.below(8))
            .map(|_| {
                (
                    names[rng.below(names.len())],
                    VALUES[rng.below(VALUES.len())],
                )
            })
            .collect();
        // Most requests need these.
        for name in [
            "dataId",
            "group",
            "serviceName",
            "ip",
            "port",
            "pageNo",
            "pageSize",
        ] {
            if rng.below(4) > 0 {
                parameters.push((name, if name.starts_with('p') { "1" } else { "a" }));
            }
        }
        let text = form(&parameters);
        let (path, body) = if rng.flip() {
            (format!("{path}?{text}"), "")
        } else {
            (path.to_owned(), &*text)
        };
        let Some(answer) = servers.send(0, method, &path, &kind, body.as_bytes()) else {
            panic!(
                "no answer to {method} {path} {body}: {:?}",
                servers.log("panicked")
            );
        };
        *statuses.entry(answer.status).or_insert(0) += 1;
    }
    assert!(servers.log("panicked").is_none());
    assert!(statuses[&200] > 300 && statuses[&400] > 300, "{statuses:?}");
}

/// The number of threads of the server.
fn threads(servers: &Servers) -> usize {
    let tasks = fs::read_dir(format!("/proc/{}/task", servers.process(0).id()));
    tasks.expect("it runs on Linux").count()
}

#[test]
#[cfg(target_os = "linux")]
fn thousands_of_listeners_have_no_threads_and_are_all_answered() {
    const LISTENERS: usize = 2_000;
    let servers = Servers::start(1);
    let before = threads(&servers);
    let body = "Listening-Configs=a%02g%02%01";
    let request = format!(
        "POST /nacos/v1/{CONFIGS}/listener HTTP/1.1\r\nhost: x\r\nlong-pulling-timeout: 60000\r\n\
         x-forwarded-for: IP\r\ncontent-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    // Some never end their request, which is nothing to the others.
    let mut unfinished: Vec<_> = (0..200).map(|_| servers.connect(0)).collect();
    for stream in &mut unfinished {
        stream
            .write_all(&request.as_bytes()[..100])
            .expect("it is open");
    }
    let mut clients: Vec<_> = (0..LISTENERS).map(|_| servers.connect(0)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        let request = request.replace("IP", &number.to_string());
        client.write_all(request.as_bytes()).expect("it is open");
    }
    let waiting = || {
        let path = format!("{CONFIGS}/listener");
        let waiting = servers
            .get(0, &path, &[("dataId", "a"), ("group", "g")])
            .json();
        let waiting = waiting["lisentersGroupkeyStatus"].as_object();
        waiting.expect("a list").len()
    };
    servers.until("all wait", || (waiting() == LISTENERS).then_some(()));
    assert!(threads(&servers) < before + 10);
    // Those that go are forgotten.
    clients.truncate(LISTENERS - 100);
    servers.until("the others wait", || {
        (waiting() == LISTENERS - 100).then_some(())
    });

    servers.post(
        0,
        CONFIGS,
        &[("dataId", "a"), ("group", "g"), ("content", "1")],
    );
    for client in clients {
        let mut answer = BufReader::new(client);
        let (mut line, mut length) = (String::new(), 0);
        while line != "\r\n" {
            line.clear();
            answer.read_line(&mut line).expect("a line of the head");
            if let Some(value) = line.strip_prefix("content-length: ") {
                length = value.trim().parse().expect("a number");
            }
        }
        let mut body = vec![0; length];
        answer.read_exact(&mut body).expect("the body");
        assert_eq!(body, b"a%02g%01\n");
    }
}
