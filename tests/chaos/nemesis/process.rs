//! Killed and paused processes.

use test_support::error::Fallible;
use test_support::rng::Rng;

use super::{Nemesis, victims};
use crate::wait::sleep;
use crate::world::World;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![Box::new(Kill), Box::new(Pause)]
}

struct Kill;

impl Nemesis for Kill {
    fn name(&self) -> &'static str {
        "kill"
    }

    fn description(&self) -> &'static str {
        "kill -9 of one node, two or all, then a restart"
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let victims = victims(world, rng);
        for &id in &victims {
            world.cluster().kill_if_running(id);
            sleep(rng.millis(0, 30))?;
        }
        sleep(rng.millis(0, 700))?;
        for &id in &victims {
            world.cluster().start_node(id);
        }
        // The next fault may hit nodes that are still reading their logs.
        sleep(rng.millis(0, 500))
    }
}

/// A resumed node is unaware of the time that passed, and may still believe that it is the leader.
struct Pause;

impl Nemesis for Pause {
    fn name(&self) -> &'static str {
        "pause"
    }

    fn description(&self) -> &'static str {
        "SIGSTOP of one node, two or all, for shorter and longer than an election timeout"
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let mut victims = victims(world, rng);
        for &id in &victims {
            world.cluster().pause(id);
            sleep(rng.millis(0, 20))?;
        }
        sleep(rng.millis(50, 1500))?;
        rng.shuffle(&mut victims);
        for &id in &victims {
            world.cluster().resume(id);
            sleep(rng.millis(0, 100))?;
        }
        Ok(())
    }
}
