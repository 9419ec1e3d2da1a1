//! Driven hosts: an embedder polls the product's driver, and sleeps for as long as that says.
//!
//! The scheduler picks none of the stages that the driver runs. It only wakes the embedder, when
//! the descriptor is readable or the sleep is over. A stage that has work or is due during that
//! sleep has lost its wake-up.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::runtime::worker::Worker;
use crate::sim::driver::{DrivenGroup, DrivenHost, Embedder, SimDriver, lend};
use crate::sim::invariants::{CheckResult, Violation, violation};
use crate::sim::node::disk::SimStages;
use crate::sim::node::task::Task;
use crate::sim::nodes::Replica;
use crate::sim::world::{World, trace};
use crate::util::clock::micros;
use crate::util::panic::text;

/// The number of polls without progress that take no simulated time.
const FREE_SPINS: u32 = 3;

impl World<'_> {
    /// One step of an embedder's loop. Returns whether it stays awake.
    pub(super) fn drive(&mut self, host: usize) -> Result<bool, Violation> {
        self.hosts[host].receives = true;
        if self.driver(host).embedder == Embedder::PreparesSleep {
            return self.prepare_sleep(host);
        }
        let Some(work) = self.call_driver(host, Worker::poll)? else {
            return Ok(false);
        };
        let poller = || format!("the driver of n{}", host + 1);
        self.standstill.check(self.now_us, work, poller)?;
        let polls_again = work > 0 && self.order.chance(200_000);
        let driver = self.driver(host);
        if work > 0 {
            driver.spins.reset();
        }
        driver.embedder = if polls_again {
            Embedder::Polls
        } else {
            Embedder::PreparesSleep
        };
        Ok(true)
    }

    fn prepare_sleep(&mut self, host: usize) -> Result<bool, Violation> {
        let Some(timeout) = self.call_driver(host, Worker::prepare_sleep)? else {
            return Ok(false);
        };
        let process = self.hosts[host].process.as_ref().expect("it runs");
        let now_us = process.clock.now_us();
        let has_input = self.has_input(host);
        let driver = self.driver(host);
        if !timeout.is_zero() {
            let until_us = now_us + micros(timeout);
            driver.embedder = Embedder::Sleeps { until_us };
            driver.spins.reset();
            self.counts.add("driver: embedder slept");
            return Ok(has_input);
        }
        driver.embedder = Embedder::Busy {
            until_us: now_us + 1,
        };
        let why = format_args!("the driver of host {} may not sleep", host + 1);
        Ok(driver.spins.count(why)? <= FREE_SPINS || has_input)
    }

    fn driver(&mut self, host: usize) -> &mut SimDriver {
        self.hosts[host].driver_mut().expect("it is driven")
    }

    /// Whether a socket or the end of a flush has something for a host: that makes the descriptor
    /// of a driver readable.
    pub(super) fn has_input(&self, host: usize) -> bool {
        let Some(process) = &self.hosts[host].process else {
            return false;
        };
        let journal = self.hosts[host].journal.as_ref();
        process.driver.as_ref().is_some_and(|it| it.flushed != 0)
            || journal.is_some_and(|it| it.has_unreaped())
            || self.network.state().has_input(host)
    }

    /// Makes one call of the embedder. `None`: the host has ended in it.
    fn call_driver<T>(
        &mut self,
        host: usize,
        call: impl FnOnce(&mut Worker<DrivenGroup>) -> T,
    ) -> Result<Option<T>, Violation> {
        let mut worker = self.driver(host).worker.take().expect("no call runs");
        let ran = self.running_groups(host);
        let mut lent = Lent {
            world: self,
            host,
            outcome: Ok(()),
        };
        let done = lend(&mut lent, || worker.drive(call));
        lent.outcome?;
        if done.is_none() {
            violation(
                "no panic",
                format!("the driver of host {} panics", host + 1),
            )?;
        }
        let ended = ran & !self.running_groups(host);
        let Some(driver) = self.hosts[host].driver_mut() else {
            return Ok(None);
        };
        driver.worker = Some(worker);
        for group in (0..self.groups.len()).filter(|group| ended >> group & 1 == 1) {
            driver.remove(group);
        }
        Ok(done)
    }

    /// The bits of the groups that run on a host.
    fn running_groups(&self, host: usize) -> u32 {
        let nodes = self.nodes.on_host(host).iter().enumerate();
        nodes.fold(0, |bits, (group, node)| {
            bits | u32::from(node.process.is_some()) << group
        })
    }

    /// While an embedder sleeps, no stage of its driver has work, and none becomes due.
    pub(crate) fn check_embedder_may_sleep(&mut self, at: Replica) -> CheckResult {
        let embedder = self.hosts[at.host].driver().map(|driver| driver.embedder);
        let Some(Embedder::Sleeps { until_us }) = embedder else {
            return Ok(());
        };
        let stages = &mut self.nodes[at].running_mut().stages;
        let what = match stages.deadline_us() {
            _ if stages.has_work() => "has work".to_owned(),
            due_us if due_us < until_us => format!("is due {} us earlier", until_us - due_us),
            _ => return Ok(()),
        };
        violation(
            "a driven host loses no wake-up",
            format!(
                "the embedder of node {} sleeps until {until_us}, but group {} {what}",
                at.id(),
                at.number()
            ),
        )
    }
}

/// The simulation during a call of a driver.
struct Lent<'w, 'a> {
    world: &'w mut World<'a>,
    host: usize,
    /// The first failed check. Nothing runs after it.
    outcome: CheckResult,
}

impl<'a> Lent<'_, 'a> {
    /// Runs a part of the simulation unless the host has ended. The worker would take a panic for a
    /// fault of its group.
    fn run<T: Default>(&mut self, run: impl FnOnce(&mut World<'a>) -> Result<T, Violation>) -> T {
        if self.outcome.is_err() || self.world.hosts[self.host].process.is_none() {
            return T::default();
        }
        match catch_unwind(AssertUnwindSafe(|| run(self.world))) {
            Ok(Ok(done)) => return done,
            Ok(Err(found)) => self.outcome = Err(found),
            Err(panic) => self.outcome = violation("no panic", text(&*panic)),
        }
        T::default()
    }
}

impl DrivenHost for Lent<'_, '_> {
    fn poll(&mut self, group: usize, tasks: &[Task]) -> usize {
        let at = Replica {
            group,
            host: self.host,
        };
        self.run(|world| {
            let mut done = 0;
            for &task in tasks {
                if world.nodes[at].process.is_none() {
                    break;
                }
                if let Some(work @ 1..) = world.poll(at, task)? {
                    world.trace.note((work as u64) << 8 ^ task as u64);
                    world.nodes[at].spins.reset();
                    world.schedule(at, task.wakes());
                    done += work;
                }
            }
            Ok(done)
        })
    }

    fn stages(&mut self, group: usize) -> Option<&mut SimStages> {
        let host = self.host;
        let process = self.world.nodes[Replica { group, host }].process.as_mut();
        process.map(|process| &mut process.stages)
    }

    fn receive(&mut self, poll_next: &mut dyn FnMut(usize)) -> usize {
        let host = self.host;
        let (work, received): (_, u64) = self.run(|world| world.receive_for(host));
        let groups = 0..self.world.groups.len();
        groups
            .filter(|group| received >> group & 1 == 1)
            .for_each(poll_next);
        work
    }

    fn deadline_us(&mut self) -> u64 {
        let process = self.world.hosts[self.host].process.as_ref();
        process.map_or(u64::MAX, |it| {
            if it.connections.has_events() {
                0
            } else {
                it.connections.deadline_us()
            }
        })
    }

    fn reap(&mut self) {
        let host = self.host;
        self.run(|world| {
            let flushed = std::mem::take(&mut world.driver(host).flushed);
            for at in world.nodes.replicas(host) {
                if flushed >> at.group & 1 == 1 {
                    world.driver(host).waker(at.group).wake();
                }
            }
            if let Some(journal) = world.hosts[host].journal().filter(|it| it.has_unreaped()) {
                journal.reap();
                trace!(world, "n{} reaps a direct write", host + 1);
                world.counts.add("driver: direct write reaped");
                world.advance_journal(host)?;
            }
            Ok(())
        });
    }

    fn submit(&mut self) {
        let host = self.host;
        self.run(|world| {
            if world.hosts[host].journal().is_some_and(|it| it.submit()) {
                world.advance_journal(host)?;
            }
            Ok(())
        });
    }
}
