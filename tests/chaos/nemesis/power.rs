//! Power cuts: a node restarts from exactly what its disk held at one instant.
//!
//! `kill -9` preserves everything written, flushed or not. Here the image below the file system is
//! copied at one instant (XFS shares the blocks), the process is killed, and the node restarts from
//! the copy. No message may leave the node after that instant, so it is paused first.

use std::path::PathBuf;
use std::time::Duration;

use test_support::error::{Error, Fallible};
use test_support::rng::Rng;

use super::{Nemesis, victim};
use crate::cluster::info;
use crate::disks::Storage;
use crate::wait::{poll, sleep};
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![Box::new(PowerCut), Box::new(DuringDirectWrites)]
}

struct PowerCut;

impl Nemesis for PowerCut {
    fn name(&self) -> &'static str {
        "power-cut"
    }

    fn description(&self) -> &'static str {
        "all nodes at once, one after the other, or one alone restart from what had reached the disk"
    }

    fn storage(&self) -> Storage {
        Storage::Reflink
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let mut ids = Vec::from_iter(world.cluster().ids());
        rng.shuffle(&mut ids);
        let mut copies: Vec<(usize, PathBuf)> = Vec::new();
        match rng.below(3) {
            // All at once.
            0 => {
                for &id in &ids {
                    world.cluster().pause(id);
                }
                for &id in &ids {
                    copies.push((id, world.disks.copy_image(id)?));
                }
            }
            // One after the other, while the others keep running.
            1 => {
                for &id in &ids {
                    world.cluster().pause(id);
                    copies.push((id, world.disks.copy_image(id)?));
                    world.cluster().kill_if_running(id);
                    sleep(rng.millis(0, 400))?;
                }
            }
            _ => {
                let id = victim(world, rng);
                world.cluster().pause(id);
                copies.push((id, world.disks.copy_image(id)?));
            }
        }
        for (id, _) in &copies {
            world.cluster().kill_if_running(*id);
        }
        for (id, copy) in &copies {
            world.disks.disk(*id).restore_image(copy)?;
        }
        for (id, _) in copies {
            world.cluster().start_node(id);
        }
        sleep(rng.millis(0, 300))
    }
}

/// A log flushes by direct writes only after many short flushes, and a power cut makes it start
/// anew.
struct DuringDirectWrites;

impl Nemesis for DuringDirectWrites {
    fn name(&self) -> &'static str {
        "power-direct"
    }

    fn description(&self) -> &'static str {
        "power cuts while all nodes flush by direct writes of their journals"
    }

    fn storage(&self) -> Storage {
        Storage::Reflink
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        const LIMIT: Duration = Duration::from_secs(120);
        for id in world.cluster().ids() {
            let mut first = None;
            let writes_directly = || {
                let Some(raft) = info(id, "raft") else {
                    return Ok(None);
                };
                let count = &raft["direct_flushes"];
                let has_grown = first.get_or_insert_with(|| count.clone()) != count;
                if raft["flush_backend"] != "io_uring" {
                    test_support::skip::skip(
                        "power-direct: there is no io_uring, so these are plain power cuts",
                    );
                    return Ok(Some(()));
                }
                Ok(has_grown.then_some(()))
            };
            let none = || {
                Error::Violation(format!(
                    "node {id} makes no direct write in {LIMIT:?}. They begin at 100 flushes a \
                     second: on a busy machine, repeat the seed alone"
                ))
            };
            poll(LIMIT, writes_directly)?.ok_or_else(none)?;
        }
        PowerCut.inject(world, rng)
    }
}
