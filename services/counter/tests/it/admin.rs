//! Tests of `ringraft admin` on running servers.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::Value;
use test_support::authority::Authority;
use test_support::counters::{Cluster, ask_line};
use test_support::programs::ringraft;

use crate::load::Load;
use crate::until;

/// Runs `ringraft admin` with this command line, and returns its exit code and output.
pub(crate) fn admin(cluster: &Cluster, via: usize, line: &str) -> (i32, String) {
    let peers = format!("127.0.0.1:{}", cluster.raft_port(via));
    let mut command = Command::new(ringraft());
    command.args(["admin", "--peers", &peers]);
    let output = command.args(line.split(' ')).output().expect("it runs");
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8(text).expect("text");
    (output.status.code().expect("no signal"), text)
}

pub(crate) fn top(cluster: &Cluster, via: usize) -> String {
    let peers = format!("127.0.0.1:{}", cluster.raft_port(via));
    let mut command = Command::new(ringraft());
    let output = command.args(["top", "--once", "--peers", &peers]).output();
    let output = output.expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

pub(crate) fn done(cluster: &Cluster, via: usize, line: &str) -> String {
    let (code, text) = admin(cluster, via, line);
    assert_eq!(code, 0, "{line}: {text}");
    text
}

fn json(cluster: &Cluster, via: usize, line: &str) -> Value {
    let text = done(cluster, via, &format!("--json {line}"));
    serde_json::from_str(&text).expect("JSON")
}

/// The ids of the members, with `?` for learners.
fn members(cluster: &Cluster, via: usize) -> String {
    let members = json(cluster, via, "members");
    let list = members["list"].as_array().expect("a list");
    let show = |member: &Value| match member["votes"].as_bool() {
        Some(true) => member["id"].to_string(),
        _ => format!("{}?", member["id"]),
    };
    list.iter().map(show).collect::<Vec<_>>().join(" ")
}

#[test]
fn an_operator_changes_members_and_leaders_under_load() {
    let mut cluster = Cluster::prepare_to_grow(3, 5);
    (1..=5).for_each(|id| cluster.start_node(id));
    done(&cluster, 1, "wait --leader");
    let load = Load::start(&cluster, "a", 2);
    load.until_more(50);

    let [four, five] = [4, 5].map(|id| format!("127.0.0.1:{}", cluster.raft_port(id)));
    done(&cluster, 1, &format!("add 4 {four}"));
    done(&cluster, 2, "wait --member 4");
    done(&cluster, 4, &format!("learner 5 {five}"));
    assert_eq!(members(&cluster, 3), "1 2 3 4 5?");
    done(&cluster, 1, "transfer 4");
    assert_eq!(cluster.until_leader(), 4);
    done(&cluster, 1, "remove 4");
    cluster.terminate(4);
    done(&cluster, 1, &format!("replace 3 5 {five}"));
    cluster.terminate(3);
    assert_eq!(members(&cluster, 2), "1 2 5");
    done(&cluster, 1, "priority 2 7");
    assert!(done(&cluster, 1, "members").contains("7"));
    let (code, text) = admin(&cluster, 1, "--group 9 slow");
    assert_eq!(code, 2, "{text}");
    load.until_more(50);

    let status = json(&cluster, 5, "status");
    let groups = status["hosts"].as_array().expect("hosts").iter();
    let groups: Vec<&Value> = groups.map(|host| &host["groups"][0]).collect();
    let leads = |group: &&&Value| group["role"] == "leader";
    assert_eq!(groups.iter().filter(leads).count(), 1, "{status}");
    let committed = groups[0]["committed"].as_u64().expect("an index");
    assert!(committed > 100, "{status}");
    assert!(done(&cluster, 1, "snapshot 1").contains("snapshot of everything up to"));
    done(&cluster, 1, &format!("wait --applied {committed}"));
    until("a command on the leader is measured", || {
        cluster.incr(cluster.until_leader_of(&[1, 2, 5]), "measured");
        let slow = done(&cluster, 5, "slow");
        slow.contains("half of the commands") && slow.lines().any(|line| line.starts_with("* "))
    });
    let top = top(&cluster, 5);
    assert!(top.contains("3 hosts up"), "{top}");
    assert!(top.contains("Pipeline of group 0"), "{top}");
    assert!(top.lines().all(|line| line.chars().count() <= 80), "{top}");
    load.stop_and_check(&cluster);

    assert_eq!(admin(&cluster, 5, "status").0, 0);
    cluster.kill(2);
    for line in ["status", "status --json"] {
        let (code, text) = admin(&cluster, 5, line);
        let says = format!("127.0.0.1:{} does not answer", cluster.raft_port(2));
        assert!(code == 1 && text.contains(&says), "{code}: {text}");
    }
}

#[test]
fn a_command_that_cannot_be_executed_says_why_and_changes_nothing() {
    let mut cluster = Cluster::prepare(1);
    cluster.start_node(1);
    done(&cluster, 1, "wait --leader");
    for (line, code, says) in [
        ("remove 2", 1, "node 2 is not a member"),
        ("remove 1", 1, "members"),
        ("learner 0 127.0.0.1:1 --offline", 1, "members"),
        ("learner 2 host", 1, "the port is missing"),
        (
            "learner 2 host:1 --expected 77 --offline",
            1,
            "not of entry 77",
        ),
        ("abandon", 1, "has begun no change"),
        ("transfer 2", 1, "node 2 does not vote"),
        ("--group 9 members", 2, "group 9 is not open"),
        ("grow", 2, "unrecognized subcommand"),
        ("--timeout 0 promote 2", 1, "node 2 is not a member"),
        ("wait --member 2 --timeout 0", 4, "node 2 is not a member"),
    ] {
        let (found, text) = admin(&cluster, 1, line);
        assert_eq!(found, code, "{line}: {text}");
        assert!(text.contains(says), "{line}: {text}");
    }
    assert_eq!(members(&cluster, 1), "1");
    cluster.kill(1);
    let (code, text) = admin(&cluster, 1, "status");
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("no node answers"), "{text}");
}

/// A shared key protects peers and administration, and is replaced under load on one server after
/// the other.
#[test]
fn a_shared_key_is_replaced_without_an_error() {
    let mut cluster = Cluster::prepare(3);
    let (old, new) = ("0".repeat(64), "1".repeat(64));
    // The first one is the administrator's.
    let file = |id: usize| cluster.path().join(format!("key-{id}"));
    let files: Vec<PathBuf> = (0..=3).map(file).collect();
    for (id, file) in files.iter().enumerate() {
        fs::write(file, &old).expect("a writable directory");
        if id == 0 {
            continue;
        }
        let file = file.to_str().expect("text");
        cluster.set_args(id, &["--key-file", file]);
        cluster.start_node(id);
    }
    let key = format!("--key-file {}", files[0].display());
    done(&cluster, 1, &format!("{key} wait --leader"));
    let (code, text) = admin(&cluster, 1, "status");
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("protected differently"), "{text}");

    let load = Load::start(&cluster, "a", 2);
    for (step, keys) in (1..).zip([[&*old, &*new], [&new, &old], [&new, ""]]) {
        for (id, file) in (1..).zip(&files[1..]) {
            fs::write(file, keys.join("\n")).expect("a writable directory");
            cluster.hang_up(id);
            until("the server has read the file", || {
                cluster.log(id).matches("secrets read again").count() == step
            });
        }
        load.until_more(50);
    }
    let (code, text) = admin(&cluster, 1, &format!("{key} status"));
    assert_eq!(code, 2, "{text}");
    assert!(text.contains("does not accept"), "{text}");
    fs::write(&files[0], &new).expect("a writable directory");
    done(&cluster, 1, &format!("{key} status"));
    // Connections that begin now use the new key.
    cluster.kill(1);
    cluster.start_node(1);
    cluster.until_answers(1);
    load.stop_and_check(&cluster);
}

/// Each server gets a new certificate, and is restarted: so all connections are made anew with it.
#[test]
fn certificates_are_replaced_and_servers_restarted_under_load() {
    let mut cluster = Cluster::prepare(3);
    let dir = cluster.path().to_owned();
    let authority = Authority::new();
    let ca = dir.join("ca.pem");
    fs::write(&ca, authority.certificate.pem()).expect("a writable directory");
    let certify = |name: &str| {
        let (certificate, key) = authority.certify(&format!("{name}.test"), |_| {});
        let [cert, key] =
            [("pem", certificate.pem()), ("key", key.serialize_pem())].map(|(end, text)| {
                let path = dir.join(format!("{name}.{end}"));
                fs::write(&path, text).expect("a writable directory");
                path.display().to_string()
            });
        let ca = ca.display();
        format!("--tls-cert {cert} --tls-key {key} --tls-ca {ca}")
    };
    for id in 1..=3 {
        let args = format!("{} --tls-cluster test", certify(&format!("node-{id}")));
        cluster.set_args(id, &args.split(' ').collect::<Vec<_>>());
        cluster.start_node(id);
    }
    let tls = certify("admin");
    done(&cluster, 1, &format!("{tls} wait --leader"));
    let load = Load::start(&cluster, "a", 2);
    load.until_more(50);
    for id in 1..=3 {
        certify(&format!("node-{id}"));
        cluster.hang_up(id);
        cluster.until_logs(id, "secrets read again");
        assert!(cluster.terminate(id).success());
        cluster.start_node(id);
        done(&cluster, id, &format!("{tls} wait --member {id}"));
        load.until_more(50);
    }
    load.stop_and_check(&cluster);
}

/// Runs `redis-cli` against a server. `None`: this machine has none.
fn redis_cli(cluster: &Cluster, id: usize, args: &[&str]) -> Option<String> {
    let port = cluster.client_port(id).to_string();
    let mut command = Command::new("redis-cli");
    let output = command.args(["-p", &port]).args(args).output().ok()?;
    Some(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
}

#[test]
fn redis_cli_connects_with_tls_and_a_password() {
    let mut cluster = Cluster::prepare(1);
    let write = |name: &str, text: &str| {
        let path = cluster.path().join(name);
        fs::write(&path, text).expect("a writable directory");
        path.to_str().expect("text").to_owned()
    };
    let names = vec!["localhost".to_owned()];
    let certified = rcgen::generate_simple_self_signed(names).expect("a certificate");
    let certificate = write("cert.pem", &certified.cert.pem());
    let key = write("key.pem", &certified.signing_key.serialize_pem());
    let users = write("users", "default secret\nann other\n");
    let args = [
        "--client-tls-cert",
        &certificate,
        "--client-tls-key",
        &key,
        "--users",
        &users,
    ];
    cluster.set_args(1, &args);
    cluster.start_node(1);
    done(&cluster, 1, "wait --leader");

    let tls = ["--tls", "--cacert", &certificate, "--sni", "localhost"];
    let ask = |more: &[&str]| redis_cli(&cluster, 1, &[&tls, more].concat());
    let Some(reply) = ask(&["--pass", "secret", "--no-auth-warning", "incr", "a"]) else {
        test_support::skip::skip("there is no redis-cli");
        return;
    };
    assert_eq!(reply.trim(), "1");
    let ann = [
        "--user",
        "ann",
        "--pass",
        "other",
        "--no-auth-warning",
        "get",
        "a",
    ];
    assert_eq!(ask(&ann).expect("it runs").trim(), "1");
    for (args, says) in [
        (&["get", "a"][..], "NOAUTH"),
        (
            &["--pass", "wrong", "--no-auth-warning", "get", "a"],
            "WRONGPASS",
        ),
    ] {
        let reply = ask(args).expect("it runs");
        assert!(reply.contains(says), "{reply}");
    }
    let plain = redis_cli(&cluster, 1, &["get", "a"]).expect("it runs");
    assert!(plain.starts_with("Error"), "{plain}");
    let members = ask(&["--pass", "secret", "--no-auth-warning", "raft", "members"]);
    assert!(members.expect("it runs").contains("id=1 role=leader"));
}

#[test]
fn servers_follow_their_list_and_only_members_answer() {
    let mut cluster = Cluster::prepare(2);
    let (one, both) = (cluster.list_of(&[1]), cluster.list_of(&[1, 2]));
    (1..=2).for_each(|id| cluster.set_args(id, &["--follow-list"]));
    cluster.start_with(1, &one);
    assert_eq!(cluster.incr(1, "a"), 1);
    cluster.start_with(2, &both);
    cluster.until_info(2, "voters", "");
    cluster.until_info(2, "is_member", "0");
    let mut client = cluster.client(2);
    ask_line(&mut client, "READMODE stale").expect("it is about the connection");
    for line in ["PING", "GET a"] {
        let error = ask_line(&mut client, line).expect_err(line);
        assert!(error.contains("waits to be added"), "{error}");
    }
    ask_line(&mut client, "INFO").expect_err("the connection is closed");
    let (code, status) = admin(&cluster, 2, "status");
    assert!(code == 1 && status.contains("is no member"), "{status}");

    cluster.terminate(1);
    cluster.start_with(1, &both);
    cluster.until_info(2, "voters", "1,2");
    assert_eq!(cluster.get(2, "a"), 1);
    let info = cluster.info(2).expect("it answers");
    let fields = ["is_member", "lost_by_followers", "common_format_level"];
    let expected = [1, 0, info.number("format_level")];
    assert_eq!(fields.map(|field| info.number(field)), expected);
}

#[test]
fn a_node_that_has_moved_by_the_lists_alone_is_found() {
    let mut cluster = Cluster::prepare(3);
    let before = cluster.list_of(&[1, 2]);
    (1..=2).for_each(|id| cluster.start_with(id, &before));
    assert_eq!(cluster.incr(1, "a"), 1);
    // A voter would be refused at its new address, since it may be a copy.
    done(&cluster, 1, "transfer 1");
    done(&cluster, 1, "demote 2");
    let [old, new] = [2, 3].map(|id| format!("127.0.0.1:{}", cluster.raft_port(id)));
    for id in [1, 2] {
        cluster.terminate(id);
        cluster.start_with(id, &before.replace(&old, &new));
    }
    assert_eq!(cluster.incr(2, "a"), 2);
    let status = json(&cluster, 1, "status");
    assert_eq!(status["hosts"][1]["node"], 2, "{status}");
    assert!(!top(&cluster, 1).contains(&old));
    let shown = done(&cluster, 1, "members");
    assert!(
        shown.contains(&old) && shown.contains(&format!("has node 2 at {new}")),
        "{shown}"
    );
    let shown = done(&cluster, 1, &format!("move 2 {new}"));
    assert!(
        !shown.contains(&old) && !shown.contains("not in the log"),
        "{shown}"
    );
}
