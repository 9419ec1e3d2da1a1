//! Full, failing and slow disks. A node whose disk fails sends no more acknowledgements or votes,
//! logs the reason and exits; its directory remains usable.

use std::collections::HashMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use test_support::error::{Error, Fallible};
use test_support::rng::Rng;
use test_support::tools::run;

use super::{Nemesis, victim};
use crate::cluster::{TIMEOUT, client_addr, info};
use crate::disks::{Storage, text};
use crate::faulty::IoFault;
use crate::resp::Connection;
use crate::wait::{poll, sleep};
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![
        Box::new(DiskFull),
        Box::new(SnapshotDiskFull),
        Box::new(IoError {
            name: "write-error",
            fault: IoFault::Write,
        }),
        Box::new(IoError {
            name: "flush-error",
            fault: IoFault::Flush,
        }),
        Box::new(IoError {
            name: "dead-disk",
            fault: IoFault::AllWrites,
        }),
        Box::new(SlowDisk::default()),
    ]
}

/// Verifies an orderly exit after a disk failure: exit status 1, not a signal, and the reason in
/// the log.
fn check_exit(world: &mut World, id: usize, status: ExitStatus, because: &[&str]) -> Fallible<()> {
    let log = world.cluster().log_since_start(id);
    let says_why =
        |line: &str| line.contains("storage") && because.iter().any(|word| line.contains(word));
    if status.code() == Some(1) && log.lines().any(says_why) {
        return Ok(());
    }
    let last = log.lines().last().unwrap_or("nothing");
    Err(Error::Violation(format!(
        "node {id} did not exit in order after its disk failed: {status}; last log line: {last}"
    )))
}

struct DiskFull;

impl Nemesis for DiskFull {
    fn name(&self) -> &'static str {
        "disk-full"
    }

    fn description(&self) -> &'static str {
        "no space for the next segment on one disk or all: the node says so, exits or waits, and goes on once there is space"
    }

    fn storage(&self) -> Storage {
        Storage::Ext4
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let victims = if rng.below(3) == 0 {
            Vec::from_iter(world.cluster().ids())
        } else {
            vec![victim(world, rng)]
        };
        let waiting = fill_until_exit(world, &victims);
        for &id in &victims {
            std::fs::remove_file(ballast(world, id))?;
        }
        let waiting = waiting?;
        for &id in victims.iter().filter(|id| !waiting.contains(id)) {
            world.cluster().start_node(id);
        }
        until_applying(world, waiting)
    }
}

/// Waits until each of these nodes has applied an entry that it appended from now on.
fn until_applying(world: &mut World, nodes: Vec<usize>) -> Fallible<()> {
    let index = |id, name: &str| info(id, "raft")?.get(name)?.parse::<u64>().ok();
    let mut left = Vec::from_iter(nodes.into_iter().map(|id| (id, None)));
    let done = poll(TIMEOUT, || {
        for &(id, _) in &left {
            if let Some(status) = world.cluster().try_wait(id) {
                // It needed a new segment just before there was space.
                check_exit(world, id, status, &["No space left"])?;
                world.cluster().start_node(id);
            }
        }
        left.retain_mut(|(id, last)| {
            *last = last.or_else(|| index(*id, "last"));
            last.is_none() || index(*id, "applied") <= *last
        });
        Ok(left.is_empty().then_some(()))
    })?;
    done.ok_or_else(|| {
        let left = Vec::from_iter(left.iter().map(|(id, _)| id));
        Error::Violation(format!(
            "nodes {left:?} apply nothing new {TIMEOUT:?} after their disks had space again"
        ))
    })
}

fn ballast(world: &mut World, id: usize) -> PathBuf {
    world.disks.disk(id).mount_point().join("ballast")
}

/// Fills a node's file system.
fn fill(world: &mut World, id: usize) -> Fallible<()> {
    let path = ballast(world, id);
    let mut file = OpenOptions::new().create(true).append(true).open(&path)?;
    let mut piece = vec![0; 1 << 20];
    while piece.len() >= 4096 {
        if file.write_all(&piece).is_err() {
            piece.truncate(piece.len() / 2);
        }
    }
    // Delayed allocation: the last blocks are allocated when they are written back.
    let _ = file.sync_all();
    Ok(())
}

/// Writes until each of these nodes needs a new segment, cannot create it, and exits.
///
/// The disk may refuse a node's feed first. That node then waits for space, as docs/feed.md says.
/// Returns the nodes that still wait.
fn fill_until_exit(world: &mut World, victims: &[usize]) -> Fallible<Vec<usize>> {
    let mut left = victims.to_vec();
    let warnings = |world: &mut World, id| {
        let log = world.cluster().log_since_start(id);
        log.matches("feed not saved").count()
    };
    let ids = Vec::from_iter(world.cluster().ids());
    let earlier = HashMap::<_, _>::from_iter(ids.iter().map(|&id| (id, warnings(world, id))));
    let waits = |world: &mut World, id| warnings(world, id) > earlier[&id];
    // Values are only eight bytes, so a long key fills the segments. Reusing one key keeps the
    // state small.
    let key = "k".repeat(60_000);
    let nodes = ids.len();
    let mut at = 0;
    let mut connection = None;
    let done = poll(TIMEOUT, || {
        // A snapshot that just finished may have freed a segment.
        for &id in &left {
            fill(world, id)?;
        }
        for _ in 0..8 {
            at += 1;
            let timeout = Duration::from_millis(500);
            let mut writer = match connection.take() {
                Some(writer) => writer,
                None => match Connection::open(client_addr(at % nodes + 1), timeout) {
                    Ok(writer) => writer,
                    Err(_) => continue,
                },
            };
            if writer.ask(&["SET", &key, "1"]).is_ok() {
                connection = Some(writer);
            }
        }
        let mut still = Vec::new();
        for &id in &left {
            match world.cluster().try_wait(id) {
                Some(status) => check_exit(world, id, status, &["No space left"])?,
                None => still.push(id),
            }
        }
        left = still;
        // Without a majority no writes succeed, so the remaining nodes cannot fill their segments.
        let applies = |id: &&usize| world.cluster().is_running(**id) && !waits(world, **id);
        let applying = ids.iter().filter(applies).count();
        Ok((left.is_empty() || applying <= nodes / 2).then_some(()))
    })?;
    if done.is_none() {
        let text =
            format!("nodes {left:?} are still running {TIMEOUT:?} after their disks were full");
        return Err(Error::Violation(text));
    }
    let (waiting, left): (Vec<_>, Vec<_>) = left.into_iter().partition(|&id| waits(world, id));
    for id in left {
        // It lost its majority before it ran out of space.
        world.cluster().kill_if_running(id);
    }
    Ok(waiting)
}

/// The log has preallocated its next segment; a snapshot needs space immediately.
struct SnapshotDiskFull;

impl Nemesis for SnapshotDiskFull {
    fn name(&self) -> &'static str {
        "snapshot-full"
    }

    fn description(&self) -> &'static str {
        "no space for a snapshot on one disk: the node reports it, keeps running, and succeeds once there is space"
    }

    fn storage(&self) -> Storage {
        Storage::Ext4
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let id = victim(world, rng);
        fill(world, id)?;
        let refused = poll(TIMEOUT, || {
            fill(world, id)?;
            if let Some(status) = world.cluster().try_wait(id) {
                // It needed a new segment at the same time.
                check_exit(world, id, status, &["No space left"])?;
                return Ok(Some(()));
            }
            request_snapshot(id);
            let fields = info(id, "snapshot").unwrap_or_default();
            let error = fields.get("snapshot_error").map_or("", String::as_str);
            Ok(error.contains("No space left").then_some(()))
        })?;
        sleep(rng.millis(0, 300))?;
        std::fs::remove_file(ballast(world, id))?;
        if refused.is_none() {
            let text = format!("node {id} reports no snapshot error although its disk is full");
            return Err(Error::Violation(text));
        }
        if let Some(status) = world.cluster().try_wait(id) {
            check_exit(world, id, status, &["No space left"])?;
        }
        if !world.cluster().is_running(id) {
            world.cluster().start_node(id);
        }
        let taken = poll(TIMEOUT, || {
            request_snapshot(id);
            let fields = info(id, "snapshot").unwrap_or_default();
            let number = |name: &str| fields.get(name).and_then(|text| text.parse::<u64>().ok());
            let is_well = number("snapshot_taken") > Some(0);
            Ok((is_well && !fields.contains_key("snapshot_error")).then_some(()))
        })?;
        taken.ok_or_else(|| {
            Error::Violation(format!(
                "node {id} took no snapshot within {TIMEOUT:?} after its disk had space again"
            ))
        })
    }
}

/// Requests a snapshot. An error means that one is already running.
fn request_snapshot(id: usize) {
    let _ = Connection::open(client_addr(id), Duration::from_millis(500))
        .and_then(|mut connection| connection.ask(&["BGSAVE"]));
}

/// A device that fails one request, or all.
struct IoError {
    name: &'static str,
    fault: IoFault,
}

impl IoError {
    /// A node warns of an error in a snapshot, in the feed or in a segment that it preallocates,
    /// and goes on. If one of these may have used up the one error, the device fails again.
    fn fail_until_exit(&self, world: &mut World, id: usize) -> Fallible<ExitStatus> {
        let is_survived = |line: &&str| {
            let is_beside_log = ["/snap", "/feed", "segment preallocation failed"]
                .iter()
                .any(|it| line.contains(it));
            is_beside_log && line.contains(" WARN ") && line.contains("Input/output error")
        };
        let survived = |world: &mut World| {
            let log = world.cluster().log_since_start(id);
            log.lines().filter(is_survived).count()
        };
        let mut attempts = 0;
        loop {
            attempts += 1;
            let before = survived(world);
            // Pause the node and flush: the daemon may reorder requests that are in flight while it
            // is reconfigured.
            world.cluster().pause(id);
            let disk = world.disks.disk(id);
            run(&["sync", "-f", text(disk.mount_point())])?;
            disk.faulty().fail(self.fault)?;
            world.cluster().resume(id);
            let exit = world.cluster().wait_for_exit(id);
            let may_be_used_up = survived(world) > before;
            let is_last = matches!(self.fault, IoFault::AllWrites) || attempts == 3;
            if exit.is_ok() || !may_be_used_up || is_last {
                return exit;
            }
            // The file system reports that error once more, to the next `sync`.
            let _ = run(&["sync", "-f", text(world.disks.disk(id).mount_point())]);
        }
    }
}

impl Nemesis for IoError {
    fn name(&self) -> &'static str {
        self.name
    }

    fn description(&self) -> &'static str {
        match self.fault {
            IoFault::Write => {
                "one write fails with EIO and its data is lost, the next succeeds: the node must not retry"
            }
            IoFault::Flush => {
                "one flush fails with EIO, the next succeeds: the node must not retry"
            }
            IoFault::AllWrites => "every write fails with EIO",
        }
    }

    fn storage(&self) -> Storage {
        Storage::Faulty
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let id = victim(world, rng);
        let status = self.fail_until_exit(world, id)?;
        // If the file system saw the error first, it has remounted itself read-only.
        check_exit(
            world,
            id,
            status,
            &["Input/output error", "Read-only file system"],
        )?;
        sleep(rng.millis(0, 300))?;
        let disk = world.disks.disk(id);
        if let IoFault::AllWrites = self.fault {
            disk.faulty().clear_faults()?;
        }
        disk.repair()?;
        world.cluster().start_node(id);
        Ok(())
    }
}

/// Throttled disks. The kernel's limit is removed on drop, also after an interruption. After a
/// `kill -9` of the harness it remains until another run reuses the device.
#[derive(Default)]
struct SlowDisk {
    throttled: Vec<String>,
}

const THROTTLE: &str = "/sys/fs/cgroup/blkio/blkio.throttle.write_iops_device";

impl SlowDisk {
    fn unthrottle(&mut self) {
        for number in self.throttled.drain(..) {
            let _ = std::fs::write(THROTTLE, format!("{number} 0")); // Fails if the device is gone.
        }
    }
}

impl Nemesis for SlowDisk {
    fn name(&self) -> &'static str {
        "slow-disk"
    }

    fn description(&self) -> &'static str {
        "one disk or all are limited to 5 to 40 writes per second"
    }

    fn missing_requirement(&self) -> Option<String> {
        let there = Path::new(THROTTLE).exists();
        let reason = || Some("the kernel has no blkio throttle (cgroup v1)".to_owned());
        Storage::Ext4
            .missing_requirement()
            .or_else(|| if there { None } else { reason() })
    }

    fn storage(&self) -> Storage {
        Storage::Ext4
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let victims = if rng.below(3) == 0 {
            Vec::from_iter(world.cluster().ids())
        } else {
            vec![victim(world, rng)]
        };
        for &id in &victims {
            let number = world.disks.disk(id).device_number()?;
            std::fs::write(THROTTLE, format!("{number} {}", 5 + rng.below(36)))?;
            self.throttled.push(number);
        }
        let passed = sleep(rng.millis(500, 2500));
        self.unthrottle();
        // Write back what is still cached.
        for &id in &victims {
            run(&["sync", "-f", text(world.disks.disk(id).mount_point())])?;
        }
        passed
    }
}

impl Drop for SlowDisk {
    fn drop(&mut self) {
        self.unthrottle();
    }
}
