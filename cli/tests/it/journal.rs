//! Tests of the tool on a host that has lost its power: only the journal has the records 2 and 3 of
//! group 7.

use std::assert_matches;

use super::*;

fn after_power_failure() -> tempfile::TempDir {
    copy_of_golden("v1")
}

fn copy_of_golden(version: &str) -> tempfile::TempDir {
    let data = tempfile::tempdir().expect("a temporary directory");
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../storage/tests/golden");
    let copied = Command::new("cp")
        .args(["-R", &format!("{golden}/{version}/.")])
        .arg(data.path())
        .status();
    assert!(copied.expect("it runs").success());
    data
}

fn record_count(group: &Path) -> usize {
    text(&run(group, &["log", "dump", "--json"]))
        .lines()
        .count()
}

#[test]
fn a_backup_of_one_group_has_the_records_in_the_journal() {
    for is_link in [false, true] {
        let (data, other) = (after_power_failure(), tempfile::tempdir().expect("created"));
        let group = data.path().join("group-7");
        if is_link {
            fs::rename(&group, other.path().join("7")).expect("moved");
            std::os::unix::fs::symlink(other.path().join("7"), &group).expect("linked");
        }
        let file = other.path().join("backup").display().to_string();
        let output = text(&run(&group, &["backup", "--data", &file]));
        assert!(output.contains("group 7 up to entry 3"), "{output}");
    }
}

#[test]
fn a_repair_begins_with_the_journal_also_if_the_group_was_away() {
    for was_away in [false, true] {
        let data = after_power_failure();
        let [group, away] = ["group-7", "away"].map(|name| data.path().join(name));
        if was_away {
            fs::rename(&group, &away).expect("moved");
            storage::journal::replay(&Disk::new(data.path())).expect("replayed");
            fs::rename(&away, &group).expect("moved");
        }
        let before = files_in(data.path());
        let output = text(&run(&group, &["repair", "--unsafe-reset-members"]));
        assert!(output.contains("its log ends with index 3"), "{output}");
        assert!(files_in(data.path()) == before, "it wrote without --yes");
        run(&group, &["repair", "--unsafe-reset-members", "--yes"]);
        fs::rename(&group, &away).expect("moved");
        assert_eq!(record_count(&away), 4, "with the new members");
    }
}

#[test]
fn what_only_reads_includes_the_journal_and_writes_nothing() {
    let (data, other) = (after_power_failure(), tempfile::tempdir().expect("created"));
    let (group, before) = (data.path().join("group-7"), files_in(data.path()));
    for dir in [data.path(), &group] {
        for command in ["info", "verify"] {
            let output = text(&run(dir, &["log", command]));
            assert!(output.contains("SOUND: records 1..=3"), "{output}");
        }
    }
    let output = text(&run(&group, &["log", "info"]));
    let is_shown = output.contains("term 2, vote for node 3") && output.contains("the journal has");
    assert!(is_shown, "{output}");
    assert_eq!(record_count(&group), 3);
    let file = other.path().join("backup").display().to_string();
    assert!(run(&group, &["backup", "--data", &file]).status.success());
    assert!(files_in(data.path()) == before, "the directory has changed");
}

#[test]
fn a_damaged_journal_is_reported_for_each_group() {
    let data = after_power_failure();
    fs::remove_file(data.path().join("journal-1")).expect("removed");
    for command in ["info", "verify", "dump"] {
        let done = run(&data.path().join("group-5"), &["log", command]);
        assert_eq!(done.status.code(), Some(1), "{command}: {}", text(&done));
        assert!(text(&done).contains("journal-1"), "{}", text(&done));
    }
}

#[test]
fn a_copy_with_a_link_to_a_running_group_leaves_it_alone() {
    let (data, copy) = (after_power_failure(), after_power_failure());
    let (group, link) = (data.path().join("group-7"), copy.path().join("group-7"));
    fs::remove_dir_all(&link).expect("removed");
    std::os::unix::fs::symlink(&group, &link).expect("linked");
    let ids = storage::inspect::inspect(&group).expect("read").identity;
    let ids = ids.value().expect("intact").identity;
    storage::journal::replay(&Disk::new(data.path())).expect("replayed");
    let env = storage::Env::start(data.path(), storage::FlushBackend::Auto).expect("a flusher");
    let open = || Log::open(env.disk(&group), options(), ids.cluster_id, 7, ids.node_id);
    let running = open().expect("it opens");
    let before = files_in(&group);
    let file = copy.path().join("backup").display().to_string();
    let commands = [
        ["backup", "--data", &file],
        ["repair", "--unsafe-reset-members", "--yes"],
    ];
    for command in commands {
        let done = run(&link, &command);
        assert!(text(&done).contains("stop it"), "{}", text(&done));
    }
    let started = storage::journal::replay(&Disk::new(copy.path()));
    assert_matches!(started, Err(StorageError::Locked { .. }));
    assert!(files_in(&group) == before, "the running group has changed");
    drop(running);
    open().expect("the lock is free again");
}

#[test]
fn a_missing_journal_is_reported_by_the_group_that_needs_it() {
    let data = copy_of_golden("v3");
    let group = data.path().join("group-7");
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    let copy = elsewhere.path().join("group-7");
    let copied = Command::new("cp").arg("-R").args([&group, &copy]).status();
    assert!(copied.expect("it runs").success());
    assert!(run(&group, &["log", "verify"]).status.success());
    for name in ["journal-0", "journal-1", "journal-run"] {
        fs::remove_file(data.path().join(name)).expect("removed");
    }
    for dir in [data.path(), &group, &copy] {
        let done = run(dir, &["log", "verify"]);
        let output = text(&done);
        assert_eq!(done.status.code(), Some(1), "{output}");
        assert_eq!(output.matches("journal of its host is missing").count(), 1);
        assert!(output.contains("only after recovering"), "{output}");
    }
    let other = run(&data.path().join("group-5"), &["log", "verify"]);
    assert!(other.status.success(), "{}", text(&other));

    let file = elsewhere.path().join("backup").display().to_string();
    let output = text(&run(&copy, &["backup", "--data", &file]));
    assert!(output.contains("entries after 1 are damaged"), "{output}");
    let repair = ["repair", "--unsafe-accept-shorter-log", "--yes"];
    let output = text(&run(&copy, &repair));
    assert!(output.contains("an unknown number of records"), "{output}");
    let output = text(&run(&copy, &["log", "verify"]));
    assert!(output.contains("SOUND: records 1..=1"), "{output}");
}
