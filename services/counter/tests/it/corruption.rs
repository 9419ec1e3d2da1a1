//! Tests of corruption: one flipped byte in each kind of file of a stopped node. The tool reports
//! the place, the others keep serving, and the node starts, reports the damage and recovers
//! everything.

use std::assert_matches;
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use redis::Value;
use test_support::counters::Cluster;
use test_support::programs::ringraft;

use crate::load::Load;
use crate::snapshots::{assert_same_state, fill, snapshot_number};
use crate::until;

/// Snapshots on request only and no compaction, so that every kind of file exists.
pub(crate) const KEEP: [&str; 4] = [
    "--snapshot-every-bytes",
    "0",
    "--trailing-entries",
    "1000000",
];

/// The long writes before the first snapshot, before the second, and after it.
type Writes = [usize; 3];
/// The first three segments are short. Of the others, the newest snapshot covers two and a part of
/// the third.
const EIGHT_SEGMENTS: Writes = [90, 90, 150];
/// Enough for damage outside of the log.
const FEW: Writes = [10, 10, 10];

/// A byte to flip.
pub(crate) struct Damage {
    file: PathBuf,
    offset: u64,
}

impl Damage {
    pub(crate) fn at(file: PathBuf, offset: u64) -> Self {
        Self { file, offset }
    }

    pub(crate) fn inject(&self) {
        let file = OpenOptions::new().read(true).write(true).open(&self.file);
        let file = file.unwrap_or_else(|error| panic!("{}: {error}", self.file.display()));
        let mut byte = [0];
        let flip = file
            .read_exact_at(&mut byte, self.offset)
            .and_then(|()| file.write_all_at(&[byte[0] ^ 0x10], self.offset));
        flip.unwrap_or_else(|error| panic!("{} at {}: {error}", self.file.display(), self.offset));
    }

    /// The place as the tool and the node report it.
    pub(crate) fn place(&self) -> String {
        let name = self.file.file_name().expect("a file has a name");
        name.to_string_lossy().into_owned()
    }
}

/// How the node recovers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Recovery {
    /// The node lost acknowledged data and refetches it from its peers.
    FromDataLoss,
    /// The node repairs the file from redundant local data.
    Repairs,
    /// The start does not need the data; the scrubber finds the damage at run time.
    Scrubbed,
}

pub(crate) fn files(dir: PathBuf, extension: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    let mut paths: Vec<PathBuf> = entries
        .map(|entry| entry.expect("a directory entry").path())
        .filter(|path| path.extension().is_some_and(|is| is == extension))
        .collect();
    paths.sort();
    paths
}

/// The segments that contain records: at least `least`.
pub(crate) fn segments(group: &Path, least: usize) -> Vec<PathBuf> {
    let has_records = |path: &PathBuf| {
        let mut word = [0; 8];
        let file = File::open(path).expect("a segment can be read");
        file.read_exact_at(&mut word, 4096).is_ok() && word != [0; 8]
    };
    let mut segments = files(group.join("log"), "seg");
    segments.retain(has_records);
    assert!(segments.len() >= least, "{segments:?}");
    segments
}

fn snapshots(group: &Path) -> Vec<PathBuf> {
    let snapshots = files(group.join("snap"), "snap");
    assert_eq!(snapshots.len(), 2, "{snapshots:?}");
    snapshots
}

/// Runs `ringraft WHAT verify DIR`; returns whether it found no damage, and its output.
fn verify(what: &str, data: &Path) -> (bool, String) {
    let mut tool = Command::new(ringraft());
    let done = tool.args([what, "verify"]).arg(data).output();
    let done = done.expect("the tool runs");
    let output = String::from_utf8_lossy(&done.stdout).into_owned();
    let code = done.status.code();
    assert_matches!(code, Some(0 | 1), "{code:?}: {output}");
    (code == Some(0), output)
}

/// Verifies log and snapshots.
fn assert_sound(data: &Path) {
    for what in ["log", "snapshot"] {
        let (sound, output) = verify(what, data);
        assert!(sound, "{output}");
    }
}

fn take_snapshot(cluster: &Cluster, id: usize) {
    let before = snapshot_number(cluster, id, "snapshot_index");
    let _: Value = cluster.ask(id, &["BGSAVE"]);
    until(format_args!("server {id} has taken a snapshot"), || {
        snapshot_number(cluster, id, "snapshot_index") > before
    });
}

/// Damages a file of a stopped follower, and follows it through detection, restart and recovery
/// while clients write.
fn check_recovery(
    tool: &str,
    recovery: Recovery,
    writes: Writes,
    find: impl FnOnce(&Path) -> Damage,
) {
    let mut cluster = Cluster::start_with_args(3, &KEEP);
    let leader = cluster.until_leader();
    let victim = leader % 3 + 1;
    for &count in &writes[..2] {
        fill(&cluster, leader, 10, count);
        cluster.until_caught_up();
        take_snapshot(&cluster, victim);
    }
    fill(&cluster, leader, 10, writes[2]);
    let load = Load::start(&cluster, "a", 3);
    load.until_more(100);

    cluster.terminate(victim);
    let data = cluster.data(victim);
    assert_sound(&data);
    let damage = find(&data.join("group-0"));
    damage.inject();
    let (sound, output) = verify(tool, &data);
    assert!(!sound && output.contains(&damage.place()), "{output}");
    load.until_more(50);

    let log_length = cluster.log(victim).len();
    let other = cluster.running()[0];
    restart(&mut cluster, victim, recovery);
    assert_reported(&cluster, victim, recovery, &damage);
    load.until_more(50);
    let log = cluster.log(victim);
    let reports_damage = |line: &str| line.contains("damaged") || line.contains("ERROR");
    let names_place = |line: &str| line.contains(&damage.place()) && reports_damage(line);
    assert!(
        log[log_length..].lines().any(names_place),
        "the log since the restart does not name {}: {}",
        damage.place(),
        &log[log_length..]
    );

    // The victim votes again: with one other server it forms a majority.
    cluster.until_leader();
    cluster.kill(other);
    cluster.until_leader();
    load.until_more(20);
    cluster.start_node(other);
    cluster.until_leader();
    load.stop_and_check(&cluster);
    assert_same_state(&cluster);
    cluster.terminate(victim);
    remove_quarantined_snapshots(&data);
    assert_sound(&data);
}

/// Restarts the damaged server and waits until it has recovered from its data loss.
fn restart(cluster: &mut Cluster, victim: usize, recovery: Recovery) {
    if recovery == Recovery::FromDataLoss {
        // It cannot recover while no peer answers, and reports that it is in loss recovery.
        let others = cluster.running();
        others.iter().for_each(|&id| cluster.pause(id));
        cluster.start_node(victim);
        until("the damaged server reports that it is healing", || {
            let section = cluster.section(victim, "snapshot");
            section.is_some_and(|section| section.text("healing") == "1")
        });
        others.iter().for_each(|&id| cluster.resume(id));
    } else {
        let scrub = [&KEEP[..], &["--scrub-every", "1s"]].concat();
        let is_scrubbed = recovery == Recovery::Scrubbed;
        cluster.set_args(victim, if is_scrubbed { &scrub } else { &KEEP });
        cluster.start_node(victim);
    }
    cluster.until_answers(victim);
    until("the damaged server has healed", || {
        snapshot_number(cluster, victim, "healing") == 0
    });
}

/// `INFO snapshot` names the damaged file, and the repair if the restart needed one.
fn assert_reported(cluster: &Cluster, victim: usize, recovery: Recovery, damage: &Damage) {
    if recovery == Recovery::Scrubbed {
        until("the scrubber reports the damage", || {
            let section = cluster.section(victim, "snapshot");
            section.is_some_and(|section| section.text("last_repair").contains(&damage.place()))
        });
        assert_eq!(snapshot_number(cluster, victim, "damage_found"), 1);
        let section = cluster.section(victim, "snapshot").expect("it answers");
        assert_eq!(
            section.find("damage"),
            None,
            "the newer snapshot replaces it"
        );
        return;
    }
    let count = |field: &str| snapshot_number(cluster, victim, field);
    let repairs = count("start_repaired") + count("start_set_aside") + count("start_healed");
    let section = cluster.section(victim, "snapshot");
    let section = section.expect("the server answers");
    let last = section.text("last_repair");
    assert!(
        repairs > 0 && last.contains(&damage.place()),
        "{repairs} repairs, the last: {last}"
    );
}

/// A corrupt snapshot is set aside for the operator. It no longer counts as damage, but is reported
/// until it is removed.
fn remove_quarantined_snapshots(data: &Path) {
    for file in files(data.join("group-0/snap"), "bad") {
        for what in ["log", "snapshot"] {
            let (sound, output) = verify(what, data);
            assert!(sound && output.contains(".bad"), "{output}");
        }
        fs::remove_file(file).expect("the file is removed");
    }
}

/// Damages a file of a running node, which finds it, fetches the data from a peer and repairs the
/// file without a restart.
fn check_online_repair(find: impl FnOnce(&Path) -> Damage) {
    let args = [&KEEP[..], &["--scrub-every", "500ms"]].concat();
    let mut cluster = Cluster::start_with_args(3, &args);
    let leader = cluster.until_leader();
    let victim = leader % 3 + 1;
    fill(&cluster, leader, 10, 110); // Completes the fourth segment.
    cluster.until_caught_up();
    let load = Load::start(&cluster, "a", 3);
    load.until_more(50);
    let data = cluster.data(victim);
    let damage = find(&data.join("group-0"));
    let before = fs::read(&damage.file).expect("the file is readable");
    damage.inject();
    until("the damage is found and repaired", || {
        snapshot_number(&cluster, victim, "damage_repaired") == 1
    });
    assert_eq!(snapshot_number(&cluster, victim, "damage_found"), 1);
    assert_eq!(snapshot_number(&cluster, victim, "healing"), 0);
    let section = cluster
        .section(victim, "snapshot")
        .expect("the server answers");
    assert_eq!(section.find("damage"), None);
    let last = section.text("last_repair").to_owned();
    assert!(
        last.starts_with("repaired:") && last.contains(&damage.place()),
        "{last}"
    );
    cluster.until_logs(victim, "repaired: ");
    assert_eq!(
        fs::read(&damage.file).expect("the file is readable"),
        before,
        "the repaired file differs from the original"
    );
    load.until_more(50);
    load.stop_and_check(&cluster);
    cluster.terminate(victim);
    assert_sound(&data);
    cluster.start_node(victim);
    cluster.until_answers(victim);
    assert_eq!(snapshot_number(&cluster, victim, "start_healed"), 0);
    assert_same_state(&cluster);
}

#[test]
fn a_running_node_repairs_a_corrupt_record() {
    check_online_repair(|group| Damage::at(segments(group, 5)[3].clone(), 1 << 20));
}

#[test]
fn a_running_node_repairs_a_corrupt_segment_header() {
    check_online_repair(|group| Damage::at(segments(group, 5)[1].clone(), 20));
}

#[test]
fn a_node_recovers_its_data_after_damage_to_a_middle_segment() {
    check_recovery("log", Recovery::FromDataLoss, EIGHT_SEGMENTS, |group| {
        Damage::at(segments(group, 8)[6].clone(), 1 << 20)
    });
}

#[test]
fn a_snapshot_replaces_a_corrupt_segment() {
    check_recovery("log", Recovery::Repairs, EIGHT_SEGMENTS, |group| {
        Damage::at(segments(group, 8)[3].clone(), 1 << 20)
    });
}

#[test]
fn a_node_recovers_its_data_after_damage_to_the_last_segment() {
    check_recovery("log", Recovery::FromDataLoss, EIGHT_SEGMENTS, |group| {
        let last = segments(group, 8).pop().expect("there are segments");
        Damage::at(last, 4096 + 60)
    });
}

#[test]
fn a_node_recovers_its_data_after_damage_to_a_segment_header() {
    check_recovery("log", Recovery::FromDataLoss, EIGHT_SEGMENTS, |group| {
        Damage::at(segments(group, 8)[6].clone(), 20)
    });
}

#[test]
fn a_corrupt_copy_of_term_and_vote_is_repaired() {
    check_recovery("log", Recovery::Repairs, FEW, |group| {
        Damage::at(group.join("meta"), 20)
    });
}

#[test]
fn a_corrupt_copy_of_the_identity_is_repaired() {
    check_recovery("log", Recovery::Repairs, FEW, |group| {
        Damage::at(group.join("identity"), 20)
    });
}

#[test]
fn a_corrupt_copy_of_the_peer_list_is_repaired() {
    check_recovery("log", Recovery::Repairs, FEW, |group| {
        Damage::at(group.join("peers"), 4096 + 20)
    });
}

#[test]
fn a_corrupt_newest_snapshot_is_replaced() {
    check_recovery("snapshot", Recovery::Repairs, FEW, |group| {
        Damage::at(snapshots(group)[1].clone(), 300_000)
    });
}

#[test]
fn the_scrubber_finds_a_corrupt_older_snapshot() {
    check_recovery("snapshot", Recovery::Scrubbed, FEW, |group| {
        Damage::at(snapshots(group)[0].clone(), 300_000)
    });
}
