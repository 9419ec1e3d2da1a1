//! Clocks that jump or run slow.

use std::path::{Path, PathBuf};
use std::process::Command;

use test_support::error::Fallible;
use test_support::network::{self, Fault, between};
use test_support::rng::Rng;
use test_support::tools::{missing_program, run_with};

use super::{Nemesis, victim};
use crate::cluster::{TIMEOUT, raft_status};
use crate::disks::text;
use crate::wait::{poll, sleep};
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![
        Box::new(MonotonicJump),
        Box::new(WallClockJump),
        Box::new(SlowClock),
    ]
}

/// Shifts the clock that measures timeouts. It can jump only at a restart.
struct MonotonicJump;

impl Nemesis for MonotonicJump {
    fn name(&self) -> &'static str {
        "clock-jump"
    }

    fn description(&self) -> &'static str {
        "a node restarts with its monotonic clock seconds to years ahead"
    }

    fn missing_requirement(&self) -> Option<String> {
        let mut try_it = Command::new("unshare");
        try_it.args([
            "--time",
            "--monotonic",
            "1000",
            "cat",
            "/proc/self/timens_offsets",
        ]);
        match run_with(try_it, "") {
            Ok(offsets) if offsets.contains("1000") => None,
            Ok(_) => Some("unshare --time has no effect here".to_owned()),
            Err(error) => Some(error.to_string()),
        }
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let id = victim(world, rng);
        let ahead = [60, 3_600, 86_400, 100_000_000][rng.below(4)];
        let offset = (rng.below(ahead) + 1).to_string();
        let cluster = world.cluster();
        cluster.kill_if_running(id);
        let launcher = [
            "unshare",
            "--time",
            "--monotonic",
            &offset,
            "--boottime",
            &offset,
        ];
        cluster.set_launcher(id, &launcher);
        cluster.start_node(id);
        cluster.set_launcher(id, &[]);
        sleep(rng.millis(100, 800))
    }
}

/// Shifts the clock that timestamps entries, while the process runs.
struct WallClockJump;

/// libfaketime's path in Debian packages, for any architecture.
fn libfaketime() -> Option<PathBuf> {
    let dirs = std::fs::read_dir("/usr/lib").ok()?;
    let file = |dir: std::fs::DirEntry| dir.path().join("faketime/libfaketimeMT.so.1");
    dirs.flatten().map(file).find(|path| path.exists())
}

fn missing_libfaketime() -> Option<String> {
    let missing = || "libfaketime is not installed".to_owned();
    missing_program(&["env"]).or_else(|| libfaketime().is_none().then(missing))
}

/// Sets the time that the node sees. The rename ensures that it never reads a partial file.
fn set_time(path: &Path, time: &str) -> Fallible<()> {
    let new = path.with_extension("new");
    std::fs::write(&new, time)?;
    Ok(std::fs::rename(&new, path)?)
}

impl Nemesis for WallClockJump {
    fn name(&self) -> &'static str {
        "wall-clock"
    }

    fn description(&self) -> &'static str {
        "the time of day jumps back and forth by seconds to years in a running node"
    }

    fn missing_requirement(&self) -> Option<String> {
        missing_libfaketime()
    }

    fn has_true_clocks(&self) -> bool {
        false
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let id = victim(world, rng);
        let times = world.dir().join(format!("time-{id}"));
        set_time(&times, "+0")?;
        let Some(library) = libfaketime() else {
            return Ok(());
        };
        let cluster = world.cluster();
        cluster.kill_if_running(id);
        let launcher = [
            "env",
            &format!("LD_PRELOAD={}", text(&library)),
            &format!("FAKETIME_TIMESTAMP_FILE={}", text(&times)),
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            "DONT_FAKE_MONOTONIC=1",
        ];
        cluster.set_launcher(id, &launcher);
        cluster.start_node(id);
        cluster.set_launcher(id, &[]);
        for _ in 0..2 + rng.below(6) {
            sleep(rng.millis(50, 300))?;
            let far = [2, 60, 86_400, 300_000_000][rng.below(4)];
            let sign = if rng.flip() { '+' } else { '-' };
            set_time(&times, &format!("{sign}{}", rng.below(far)))?;
        }
        sleep(rng.millis(50, 300))
    }
}

/// A leader with a slow clock believes in its leadership long after the others elected a new one.
/// Its reads must not depend on the clock: one that it does not confirm with a quorum could be
/// stale.
struct SlowClock;

impl Nemesis for SlowClock {
    fn name(&self) -> &'static str {
        "slow-clock"
    }

    fn description(&self) -> &'static str {
        "a leader whose clock runs at 10 to 30 % of its speed is cut off"
    }

    fn missing_requirement(&self) -> Option<String> {
        missing_libfaketime().or_else(network::missing_requirement)
    }

    fn has_true_clocks(&self) -> bool {
        false
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let Some(library) = libfaketime() else {
            return Ok(());
        };
        let ids = Vec::from_iter(world.cluster().ids());
        let slow = ids[rng.below(ids.len())];
        let rate = ["0.1", "0.2", "0.3"][rng.below(3)];
        let launcher = [
            "env",
            &format!("LD_PRELOAD={}", text(&library)),
            &format!("FAKETIME=+0 x{rate}"),
        ];
        let cluster = world.cluster();
        cluster.kill_if_running(slow);
        cluster.set_launcher(slow, &launcher);
        cluster.start_node(slow);
        cluster.set_launcher(slow, &[]);
        cluster.wait_until_ready()?;
        if make_leader(world, slow, rng)? {
            let others: Vec<usize> = ids.iter().copied().filter(|&id| id != slow).collect();
            world.network.set(between(&[slow], &others, Fault::Cut))?;
            sleep(rng.millis(1000, 2500))?;
            world.network.heal()?;
        }
        world.cluster().kill_if_running(slow);
        world.cluster().start_node(slow);
        Ok(())
    }
}

/// Makes the slow node leader. Its election timeout would expire last, so one of the others is made
/// to miss some writes and then the leader is killed, which leaves the slow node with the longest
/// log. Returns whether it won.
fn make_leader(world: &mut World, slow: usize, rng: &mut Rng) -> Fallible<bool> {
    let ids = Vec::from_iter(world.cluster().ids());
    let leader = poll(TIMEOUT, || Ok(world.cluster().leader()))?;
    let Some(leader) = leader.filter(|&leader| leader != slow) else {
        return Ok(leader == Some(slow));
    };
    let third: Vec<usize> = ids
        .iter()
        .copied()
        .filter(|&id| id != slow && id != leader)
        .collect();
    world.network.set(between(&third, &ids, Fault::Cut))?;
    sleep(rng.millis(200, 400))?;
    world.cluster().kill_if_running(leader);
    world.network.heal()?;
    let next = poll(TIMEOUT, || Ok(world.cluster().leader()))?;
    world.cluster().start_node(leader);
    // The old leader must learn of the new term before the new leader is cut off.
    let term = raft_status(slow).map_or(0, |status| status.term);
    let caught_up = || {
        Ok(raft_status(leader)
            .filter(|status| status.term >= term)
            .map(drop))
    };
    poll(TIMEOUT, caught_up)?;
    sleep(rng.millis(100, 300))?;
    Ok(next == Some(slow))
}
