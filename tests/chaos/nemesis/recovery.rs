//! Nodes that restart with a corrupt file, or after the others compacted the log they need.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use test_support::error::{Error, Fallible};
use test_support::rng::Rng;

use super::{Nemesis, victim};
use crate::cluster::{TIMEOUT, client_addr, info};
use crate::resp::Connection;
use crate::wait::{poll, sleep};
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![Box::new(BitRot), Box::new(Lagging)]
}

/// Flips a bit in a file of a stopped node.
struct BitRot;

impl Nemesis for BitRot {
    fn name(&self) -> &'static str {
        "bit-rot"
    }

    fn description(&self) -> &'static str {
        "one bit flips in a file of a killed node: it restarts and recovers the lost data from its peers"
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let id = victim(world, rng);
        world.cluster().kill_if_running(id);
        let group = world.cluster().data(id).join("group-0");
        if let Some((file, offset)) = choose_byte(&group, rng)? {
            flip_bit(&file, offset)?;
        }
        sleep(rng.millis(0, 300))?;
        world.cluster().start_node(id);
        // One node at a time: with two, no majority might be left that holds every acknowledged
        // entry.
        let recovered = poll(TIMEOUT, || {
            world.cluster().check_health()?;
            let fields = info(id, "snapshot").unwrap_or_default();
            Ok((fields.get("healing").map(String::as_str) == Some("0")).then_some(()))
        })?;
        recovered
            .ok_or_else(|| Error::Violation(format!("node {id} did not heal within {TIMEOUT:?}")))
    }
}

fn files(dir: &Path, end: &str) -> Fallible<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|is| is == end) {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

/// Chooses a file and an offset in it.
fn choose_byte(group: &Path, rng: &mut Rng) -> Fallible<Option<(PathBuf, u64)>> {
    let small = ["meta", "identity", "peers"].map(|name| group.join(name));
    let (snapshots, segments) = (
        files(&group.join("snap"), "snap")?,
        files(&group.join("log"), "seg")?,
    );
    let pick = |mut files: Vec<PathBuf>, rng: &mut Rng| {
        let at = rng.below(files.len().max(1));
        (at < files.len()).then(|| files.swap_remove(at))
    };
    Ok(match rng.below(4) {
        0 => pick(small.to_vec(), rng)
            .filter(|file| file.exists())
            // An offset within the used part of the first of two copies.
            .map(|file| (file, rng.below(40) as u64)),
        1 => match pick(snapshots, rng) {
            Some(file) => {
                let length = std::fs::metadata(&file)?.len();
                Some((file, rng.below(length as usize) as u64))
            }
            None => None,
        },
        _ => match pick(segments, rng) {
            Some(file) => durable_record(&file)?.map(|begin| (file, begin + rng.below(56) as u64)),
            None => None,
        },
    })
}

/// The offset of a record that was certainly flushed. The last records may not have been; recovery
/// would treat a corrupt one among them as a torn tail, which is correct, since it was never
/// acknowledged.
fn durable_record(segment: &Path) -> Fallible<Option<u64>> {
    /// Far more records than one flush covers under this workload.
    const LAST: usize = 256;
    let bytes = std::fs::read(segment)?;
    let (mut at, mut begins, mut last) = (4096, Vec::new(), 0);
    while let Some(head) = bytes.get(at..at + 56) {
        let number = |from: usize| u64::from_le_bytes(head[from..from + 8].try_into().expect("8"));
        let length = u32::from_le_bytes(head[4..8].try_into().expect("4")) as usize;
        let index = number(8);
        if index == 0 || head[48] == 0 || (last > 0 && index != last + 1) {
            break;
        }
        begins.push(at as u64);
        last = index;
        at += (56 + length).next_multiple_of(8);
    }
    begins.truncate(begins.len().saturating_sub(LAST));
    let middle = begins.len() / 2;
    Ok(begins.get(middle).copied())
}

fn flip_bit(file: &Path, offset: u64) -> Fallible<()> {
    let open: File = OpenOptions::new().read(true).write(true).open(file)?;
    let mut byte = [0];
    open.read_exact_at(&mut byte, offset)?;
    open.write_all_at(&[byte[0] ^ 0x10], offset)?;
    Ok(())
}

/// A node stays down until the others have compacted the entries it needs next. It then receives a
/// snapshot, during which the leader is sometimes killed.
struct Lagging;

impl Nemesis for Lagging {
    fn name(&self) -> &'static str {
        "lagging-node"
    }

    fn description(&self) -> &'static str {
        "a killed node restarts after the others compacted their logs: it is sent a snapshot, sometimes by two leaders"
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let id = victim(world, rng);
        let last = || info(id, "raft").and_then(|fields| fields.get("last")?.parse::<u64>().ok());
        let Some(last_index) = poll(TIMEOUT, || Ok(last()))? else {
            return Err(Error::Violation(format!(
                "node {id} does not report its last index"
            )));
        };
        world.cluster().kill_if_running(id);
        let others: Vec<usize> = world.cluster().ids().filter(|&other| other != id).collect();
        // Reusing a few long keys fills the log quickly and keeps the state at one megabyte.
        let keys: Vec<String> = (0..16).map(|at| format!("{at:060000}")).collect();
        let mut turn = 0;
        let compacted = poll(TIMEOUT, || {
            for _ in 0..16 {
                turn += 1;
                let to = client_addr(others[turn % others.len()]);
                let _ = Connection::open(to, Duration::from_millis(500))
                    .and_then(|mut writer| writer.ask(&["SET", &keys[turn % keys.len()], "1"]));
            }
            let first = |&other: &usize| {
                info(other, "snapshot")
                    .and_then(|fields| fields.get("log_first")?.parse::<u64>().ok())
            };
            let all_past = others
                .iter()
                .all(|other| first(other) > Some(last_index + 1));
            Ok(all_past.then_some(()))
        })?;
        if compacted.is_none() {
            let text = format!("nodes {others:?} did not compact their logs beyond {last_index}");
            return Err(Error::Violation(text));
        }
        world.cluster().start_node(id);
        if rng.flip() {
            sleep(rng.millis(0, 150))?;
            if let Some(leader) = world.cluster().leader().filter(|&leader| leader != id) {
                world.cluster().kill_if_running(leader);
                sleep(rng.millis(0, 300))?;
                world.cluster().start_node(leader);
            }
        }
        // The missing entries can only come from a snapshot.
        let restored = poll(TIMEOUT, || {
            world.cluster().check_health()?;
            let fields = info(id, "snapshot").unwrap_or_default();
            let times = fields
                .get("snapshot_restored")
                .and_then(|text| text.parse::<u64>().ok());
            Ok((times > Some(0)).then_some(()))
        })?;
        restored.ok_or_else(|| {
            Error::Violation(format!(
                "node {id} restored no snapshot within {TIMEOUT:?} after its restart"
            ))
        })
    }
}
