//! The tool on a host that has lost its power: only the journal has the records 2 and 3 of group 7.

use super::*;

fn after_power_failure() -> tempfile::TempDir {
    let data = tempfile::tempdir().expect("a temporary directory");
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../storage/tests/golden/v1/.");
    let copied = Command::new("cp")
        .args(["-R", golden])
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
        assert_eq!(record_count(&group), 1);
        run(&group, &["repair", "--unsafe-reset-members"]);
        assert_eq!(record_count(&group), 3);
    }
}
