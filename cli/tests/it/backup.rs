//! `backup --data` and `restore`. `services/counter/tests/it/runbook.rs` runs them with a cluster.

use storage::Proposer;

use super::*;

pub(super) const NEW: &str = "1=10.0.1.1:7100,2=10.0.1.2:7100";

pub(super) fn tool(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringraft"));
    command.args(args).output().expect("it runs")
}

pub(super) fn says(args: &[&str], code: i32) -> String {
    let done = tool(args);
    assert_eq!(done.status.code(), Some(code), "{args:?}: {}", text(&done));
    text(&done)
}

#[test]
fn a_cluster_begins_with_the_log_of_a_stopped_node_up_to_an_index() {
    let node = Node::new();
    let before = node.files();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, file, new) = (
        node.data.path().display().to_string(),
        path("file"),
        path("new"),
    );
    let back_up = ["backup", "--data", &data, &file];

    let output = says(&[&back_up[..], &["--to-index", "61"]].concat(), 2);
    assert!(
        output.contains("as of the entries 1 to 60, and not as of 61"),
        "{output}"
    );
    assert_eq!(
        fs::read_dir(dir.path()).expect("listed").count(),
        0,
        "nothing is left"
    );
    let output = says(&[&back_up[..], &["--to-index", "30"]].concat(), 0);
    assert!(
        output.contains("backup of group 0 up to entry 30"),
        "{output}"
    );
    assert!(says(&back_up, 2).contains("exists; choose another name"));
    let group = node.group().display().to_string();
    says(&["backup", "--data", &group, &path("group")], 0);
    assert!(node.files() == before, "the directory is as before");

    assert!(says(&["snapshot", "verify", &file], 0).contains("sound"));
    let restore = [
        "restore",
        &file,
        &new,
        "--id",
        "2",
        "--members",
        NEW,
        "--cluster",
        "two",
    ];
    let output = says(&restore, 0);
    assert!(
        output.contains("node 2 begins with everything up to entry 30"),
        "{output}"
    );
    let found = run(Path::new(&new), &["log", "info", "--json"]);
    let found: Value = serde_json::from_slice(&found.stdout).expect("JSON");
    assert_eq!(found["host"]["cluster_name"], "two");
    assert!(says(&["log", "verify", &new], 0).contains("SOUND"));
    assert!(says(&restore, 2).contains("has a directory already"));

    let mut bytes = fs::read(&file).expect("read");
    bytes[5000] ^= 1;
    fs::write(&file, bytes).expect("written");
    assert!(says(&["snapshot", "verify", &file], 1).contains("DAMAGED"));
    let other = path("other");
    let output = says(
        &["restore", &file, &other, "--id", "1", "--members", NEW],
        2,
    );
    assert!(output.contains("damaged at offset"), "{output}");
    assert!(!Path::new(&other).exists(), "nothing was created");
}

#[test]
fn a_backup_goes_to_standard_output_and_comes_from_standard_input() {
    let node = Node::new();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, file) = (node.data.path().display().to_string(), path("file"));
    let back_up = ["backup", "--data", &data, "-"];
    says(&["backup", "--data", &data, &file], 0);
    let streamed = tool(&back_up);
    assert!(streamed.status.success());
    assert!(streamed.stdout == fs::read(&file).expect("read"));
    assert!(String::from_utf8_lossy(&streamed.stderr).contains("up to entry 60"));
    for wrong in [&["--to-index", "61"][..], &["--json"]] {
        let failed = tool(&[&back_up[..], wrong].concat());
        assert_eq!((failed.status.code(), failed.stdout.len()), (Some(2), 0));
    }
    if let Ok(full) = fs::File::options().write(true).open("/dev/full") {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringraft"));
        let failed = command.args(back_up).stdout(full).output();
        assert_eq!(failed.expect("it runs").status.code(), Some(2));
    }

    assert!(says(&["snapshot", "verify", "-"], 2).contains("Save the backup to a file"));

    let new = path("new");
    fs::create_dir(&new).expect("created");
    let restore = |bytes: &[u8]| {
        fs::write(&file, bytes).expect("written");
        let mut command = Command::new(env!("CARGO_BIN_EXE_ringraft"));
        command.args(["restore", "-", &new, "--id", "2", "--members", NEW]);
        let input = fs::File::open(&file).expect("opened");
        command.stdin(input).output().expect("it runs")
    };
    let whole = &streamed.stdout;
    for len in [0, whole.len() / 2, whole.len() - 1] {
        let failed = restore(&whole[..len]);
        assert_eq!(failed.status.code(), Some(2), "{len} bytes");
        assert!(text(&failed).contains("standard input"), "{failed:?}");
        assert_eq!(fs::read_dir(&new).expect("listed").count(), 0);
    }
    assert!(text(&restore(whole)).contains("everything up to entry 60"));
    assert!(says(&["log", "verify", &new], 0).contains("SOUND"));
}

/// A limit of the length of files stands for the end of the disk.
#[test]
fn a_full_disk_leaves_neither_half_a_backup_nor_half_a_directory() {
    let node = Node::new();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let (data, file, new) = (
        node.data.path().display().to_string(),
        path("file"),
        path("new"),
    );
    let limited = |args: &[&str]| {
        let script = "trap '' XFSZ; ulimit -f 24; exec \"$@\""; // 12 KiB, or 24 with larger blocks.
        let mut shell = Command::new("sh");
        let tool = env!("CARGO_BIN_EXE_ringraft");
        let done = shell.args(["-c", script, "sh", tool]).args(args).output();
        let done = done.expect("it runs");
        assert_eq!(done.status.code(), Some(2), "{}", text(&done));
        text(&done)
    };
    let back_up = ["backup", "--data", &data, &file];
    let output = limited(&back_up);
    assert!(output.contains("cannot write"), "{output}");
    assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0);
    says(&back_up, 0);

    let restore = ["restore", &file, &new, "--id", "2", "--members", NEW];
    let output = limited(&restore);
    assert!(output.contains("cannot"), "{output}");
    assert_eq!(fs::read_dir(&new).expect("listed").count(), 0);
    says(&restore, 0);
}

/// The signal of that limit ends the process as SIGKILL would.
#[cfg(target_os = "linux")]
#[test]
fn a_backup_whose_process_is_killed_leaves_nothing() {
    let (node, dir) = (Node::new(), tempfile::tempdir().expect("created"));
    let mut shell = Command::new("sh");
    shell.args(["-c", "ulimit -c 0; ulimit -f 24; exec \"$@\"", "sh"]);
    shell.args([env!("CARGO_BIN_EXE_ringraft"), "backup", "--data"]);
    let done = shell
        .arg(node.data.path())
        .arg(dir.path().join("file"))
        .output();
    assert_eq!(done.expect("it runs").status.code(), None, "by a signal");
    assert_eq!(fs::read_dir(dir.path()).expect("listed").count(), 0);
}

#[test]
fn the_data_directory_of_a_zookeeper_server_is_named_as_in_its_configuration() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let mut options = options();
    options.machine.service = storage::ServiceName::new("zookeeper").expect("short");
    let opened = Log::open(Disk::new(path("old")), options, 0xC1, 0, NodeId(2));
    let (mut log, _) = opened.expect("a new log");
    let header = Header {
        index: 1,
        term: 1,
        time_us: 7,
        proposer: Proposer(2),
        token: 1,
        kind: 1,
    };
    let mut batch = Vec::new();
    record::encode_into(&mut batch, &header, b"create");
    log.append(&batch, 1, 1).expect("appended");
    log.close().expect("closed");
    let file = path("file");
    says(&["backup", "--data", &path("old"), &file], 0);

    for name in ["one", "three/ringraft"] {
        fs::create_dir_all(path(name)).expect("created");
        fs::write(path(&format!("{name}/myid")), "1").expect("written");
    }
    let places = [
        ("one", "one"),
        ("two/ringraft", "two"),
        ("three/ringraft", "three/ringraft"),
        ("four", "four"),
    ];
    for (given, data_dir) in places {
        says(
            &[
                "restore",
                &file,
                &path(given),
                "--id",
                "1",
                "--members",
                NEW,
            ],
            0,
        );
        let data_dir = path(data_dir);
        let found = says(&["log", "info", "--json", &data_dir], 0);
        let found: Value = serde_json::from_str(&found).expect("JSON");
        assert_eq!(found["host"]["path"], format!("{data_dir}/ringraft"));
        assert_eq!(found["host"]["cluster_name"], "zookeeper");
    }
    let one = path("one");
    says(&["repair", "--unsafe-reset-members", "--yes", &one], 0);
    says(&["snapshot", "verify", &one], 0);
    says(&["backup", "--data", &one, &path("again")], 0);
}

/// A node creates its directory in the same way.
#[test]
fn the_folders_that_lead_to_a_new_directory_are_flushed() {
    let (node, dir) = (Node::new(), tempfile::tempdir().expect("created"));
    let root = dir.path().canonicalize().expect("it is there");
    let path = |name: &str| root.join(name).display().to_string();
    let (file, calls) = (path("file"), path("calls"));
    says(
        &[
            "backup",
            "--data",
            &node.group().display().to_string(),
            &file,
        ],
        0,
    );
    let traced = |args: &[&str]| {
        let mut strace = Command::new("strace");
        strace.args(["-f", "-y", "-e", "trace=fsync", "-o", &calls]);
        strace
            .args(args)
            .output()
            .is_ok_and(|done| done.status.success())
    };
    if !traced(&["true"]) {
        test_support::skip::skip("it needs strace");
        return;
    }
    let (tool, new) = (env!("CARGO_BIN_EXE_ringraft"), path("a/b/data"));
    assert!(traced(&[
        tool,
        "restore",
        &file,
        &new,
        "--id",
        "1",
        "--members",
        NEW
    ]));
    let calls = fs::read_to_string(calls).expect("read");
    for folder in [path("a/b"), path("a"), root.display().to_string()] {
        assert!(calls.contains(&format!("<{folder}>")), "{folder}: {calls}");
    }
}
