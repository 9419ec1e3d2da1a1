//! Faults in one of several groups that share their processes. The other groups must not be
//! affected.

use test_support::error::{Error, Fallible};
use test_support::rng::Rng;

use super::{Nemesis, victims};
use crate::cluster::{TIMEOUT, group_addr};
use crate::resp::{Connection, Reply};
use crate::wait::{poll, sleep};
use crate::world::World;

/// Number of groups on each node.
const GROUPS: usize = 4;
/// The only group that something happens to.
pub(crate) const VICTIM: usize = 0;

pub(super) fn all() -> Vec<Box<dyn Nemesis>> {
    vec![
        Box::new(CloseGroup),
        Box::new(FloodGroup),
        Box::new(FailGroup),
    ]
}

/// Sends a request about the victim to a node, and returns the reply.
fn ask(id: usize, words: &[&str]) -> Fallible<Reply> {
    let mut connection = Connection::open(group_addr(id, VICTIM), TIMEOUT)?;
    Ok(connection.ask(words)?)
}

fn command(id: usize, words: &[&str]) -> Fallible<()> {
    match ask(id, words)? {
        Reply::Error(error) => Err(Error::Violation(format!("node {id}: {words:?}: {error}"))),
        _ => Ok(()),
    }
}

struct CloseGroup;

impl Nemesis for CloseGroup {
    fn name(&self) -> &'static str {
        "close-group"
    }

    fn description(&self) -> &'static str {
        "one of several groups is closed on one node, two or all, and opened again"
    }

    fn groups(&self) -> usize {
        GROUPS
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let mut victims = victims(world, rng);
        for &id in &victims {
            command(id, &["GROUP", "CLOSE"])?;
            sleep(rng.millis(0, 30))?;
        }
        sleep(rng.millis(0, 700))?;
        rng.shuffle(&mut victims);
        for &id in &victims {
            command(id, &["GROUP", "OPEN"])?;
        }
        sleep(rng.millis(0, 300))
    }
}

struct FloodGroup;

impl Nemesis for FloodGroup {
    fn name(&self) -> &'static str {
        "flood-group"
    }

    fn description(&self) -> &'static str {
        "one of several groups gets as many long commands as it takes, from one node, two or all"
    }

    fn groups(&self) -> usize {
        GROUPS
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let victims = victims(world, rng);
        let millis = &rng.millis(100, 1000).as_millis().to_string();
        std::thread::scope(|scope| {
            let flood = |id| move || command(id, &["GROUP", "FLOOD", millis]);
            let floods = victims.iter().map(|&id| scope.spawn(flood(id)));
            let floods: Vec<_> = floods.collect();
            let mut ended = floods.into_iter().map(|flood| flood.join());
            ended.try_for_each(|ended| ended.expect("no panic"))
        })
    }
}

struct FailGroup;

impl Nemesis for FailGroup {
    fn name(&self) -> &'static str {
        "fail-group"
    }

    fn description(&self) -> &'static str {
        "the state machine of one of several groups fails on one node, two or all; then the group is opened again"
    }

    fn groups(&self) -> usize {
        GROUPS
    }

    fn inject(&mut self, world: &mut World, rng: &mut Rng) -> Fallible<()> {
        let mut victims = victims(world, rng);
        for &id in &victims {
            command(id, &["GROUP", "FAIL"])?;
        }
        // Once two nodes of three have failed, no further command reaches the other one.
        let has_failed = |id: &usize| match ask(*id, &["SET", "poison", "1"]) {
            Ok(Reply::Error(error)) => error.ends_with("Stopped"),
            _ => false,
        };
        let any_failed = || Ok(victims.iter().any(has_failed).then_some(()));
        if poll(TIMEOUT, any_failed)?.is_none() {
            let what = "the group goes on without its state machine";
            return Err(Error::Violation(what.into()));
        }
        sleep(rng.millis(0, 700))?;
        rng.shuffle(&mut victims);
        for &id in &victims {
            command(id, &["GROUP", "OPEN"])?;
        }
        // One may have failed just then.
        for &id in &victims {
            let is_open = || {
                command(id, &["GROUP", "OPEN"])?;
                let reply = ask(id, &["SET", "poison", "0"])?;
                Ok(matches!(reply, Reply::Simple(_)).then_some(()))
            };
            if poll(TIMEOUT, is_open)?.is_none() {
                let what = format!("the group does not open again on node {id}");
                return Err(Error::Violation(what));
            }
        }
        Ok(())
    }
}
