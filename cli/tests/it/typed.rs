//! The entries of a typed service in `log dump` and `repair`.

use ringraft::typed::{self, App, Client};
use ringraft::{Consistency, ServeOptions};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::running::sole_member;
use super::*;

#[derive(Clone, Serialize, Deserialize)]
struct Jobs {}

#[derive(Serialize, Deserialize)]
enum Job {
    Submit {
        name: String,
        cores: BTreeMap<u8, u8>,
    },
}

impl App for Jobs {
    type Command = Job;
    type Reply = ();
    type Query = String;
    type QueryReply = ();
    type Event = ();

    fn apply(&mut self, _: Job, _: &mut typed::Context<'_, Self>) {}

    fn query(&self, _: String) {}
}

fn dump(dir: &Path, options: &[&str]) -> String {
    let done = run(dir, &[&["log", "dump"], options].concat());
    assert!(done.status.success(), "{}", text(&done));
    text(&done)
}

/// The field `typed` of the one entry at this index.
fn typed_at(dir: &Path, index: u64) -> Value {
    let at = index.to_string();
    let line = dump(dir, &["--json", "--from", &at, "--to", &at]);
    let mut line: Value = serde_json::from_str(&line).expect("an object");
    assert!(line["payload"].is_string() && line["index"] == index);
    line["typed"].take()
}

#[test]
fn the_commands_of_a_typed_service_are_shown_as_json() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = sole_member(dir.path()).0.start(typed::machine(Jobs {}));
    let node = node.expect("it starts");
    let server = node.serve("127.0.0.1:0", &ServeOptions::new());
    let server = server.expect("a free port");
    let client = Client::<Jobs>::new([server.local_addr()], &typed::Options::new());
    let client = client.expect("a client").untyped().clone();
    let propose = |bytes: &[u8]| client.propose(bytes).expect("sent").wait().expect("done");
    let name = "long ".repeat(20);
    let job = Job::Submit {
        name: name.clone(),
        cores: [(1, 4)].into(),
    };
    let refused = propose(b"no command").index;
    let index = propose(&typed::encode_command::<Jobs>(&job).expect("encoded")).index;
    let session = client.session().expect("it is open");
    let query = [vec![0], typed::encode_query("all").expect("encoded")].concat();
    let read = node.framed().read(&query, Consistency::Log).expect("sent");
    read.wait().expect("answered");
    node.shutdown().expect("no fault");

    let command = format!(r#"{{"Submit":{{"name":"{name}","cores":{{"$map":[[1,4]]}}}}}}"#);
    let line = format!("session {session}, sequence 2, version 0: {command}\n");
    let lines = dump(dir.path(), &[]);
    for part in [&line, "sequence 1, refused: \"", "query: \"all\"\n"] {
        assert!(lines.contains(part), "{part} in {lines}");
    }
    assert!(dump(dir.path(), &["--limit", "9"]).contains(": {\"Submit\"…\n"));
    assert!(!dump(dir.path(), &["--payload", "hex"]).contains("Submit"));
    let expected = json!({
        "session": format!("{session:#x}"),
        "sequence": 2,
        "version": 0,
        "sealed": true,
        "command": { "Submit": { "name": name, "cores": { "$map": [[1, 4]] } } },
    });
    assert_eq!(typed_at(dir.path(), index), expected);
    // The sealed command that shows the log to be typed lies outside the range.
    assert!(typed_at(dir.path(), refused)["refused"].is_string());

    let skip = ["repair", "--unsafe-skip-command", &index.to_string()];
    let plan = text(&run(dir.path(), &skip));
    assert!(plan.contains(&line), "{plan}");
    let done = run(dir.path(), &[&skip[..], &["--yes", "--json"]].concat());
    let report: Value = serde_json::from_slice(&done.stdout).expect("JSON");
    assert!(report["done"] == true && report["typed"] == expected);
    assert_eq!(typed_at(dir.path(), index), expected);
}

/// A group's directory whose log has entries with these kinds and payloads.
fn log_of(entries: &[(u8, &[u8])]) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let opened = Log::open(Disk::new(dir.path()), options(), 0xC1, 0, NodeId(2));
    let (mut log, _) = opened.expect("a new log");
    for (index, &(kind, payload)) in (1..).zip(entries) {
        let header = Header {
            index,
            term: 1,
            time_us: 7,
            proposer: Proposer(2),
            token: index,
            kind,
        };
        let mut batch = Vec::new();
        record::encode_into(&mut batch, &header, payload);
        log.append(&batch, index, index).expect("appended");
    }
    log.start_flush().expect("begun");
    log.wait_flush().expect("flushed");
    log.close().expect("closed");
    dir
}

/// A command of version 2 without a session, whose checksum has the bits of `mask` flipped.
fn sealed(value: &[u8], mask: u32) -> Vec<u8> {
    let command = [b"\x03\x02\0", value].concat();
    let seal = crc32c::crc32c(&command) ^ mask;
    [&[0], &command[..], &seal.to_le_bytes()].concat()
}

#[test]
fn each_form_is_shown_but_only_in_the_log_of_a_typed_service() {
    let (cut_off, wrong_seal) = (sealed(b"\x92\x01", 0), sealed(b"\x01", 1));
    let unproven: [(&[u8], &str); _] = [
        (b"\0\x04\x1bwhy", r#"refused: "\u001bwhy""#),
        (b"\0\x04\0why", r#"refused: "why""#),
        (b"\0\x04\x01why", r#"refused: "why""#),
        (b"\0\x07\x92\x03\x80", "types of version 3"),
        (b"\0\x02\x01\0\xc3", "version 1 (not sealed): true"),
        (&cut_off, r#"version 2: {"$msgpack":"9201"}"#),
    ];
    let strict = sealed(b"\xa5Drain", u32::MAX);
    // The kind and the payload of the entry that is proof, and its text.
    let proofs: [(u8, &[u8], &str); _] = [
        (1, &strict, r#"version 2: "Drain""#),
        (
            2,
            b"\x01\0\0\0\x05\x05\0\0\0\0\x07\x92\x01\x80",
            "types of version 1",
        ),
    ];
    let commands = unproven.map(|(payload, _)| (1, payload));
    for (kind, proof, text) in proofs {
        let dir = log_of(&[&[(kind, proof)], &commands[..], &[(1, &wrong_seal)]].concat());
        let lines = dump(dir.path(), &[]);
        let texts = [&[text], &unproven.map(|(_, text)| text)[..]].concat();
        for (index, (line, text)) in (1..).zip(lines.lines().zip(texts)) {
            assert!(line.ends_with(text), "{text} in {lines}");
            assert!(typed_at(dir.path(), index).is_object(), "{line}");
        }
        assert_eq!(typed_at(dir.path(), 8), Value::Null);
    }

    let of_bytes = log_of(&[&commands[..], &[(1, &wrong_seal)]].concat());
    for index in 1..=7 {
        assert_eq!(typed_at(of_bytes.path(), index), Value::Null);
    }
}
