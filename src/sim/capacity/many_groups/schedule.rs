//! Runs the threads of a server whose groups share them.

use crate::sim::capacity::Testbed;
use crate::sim::capacity::bulk_time::Waits;
use crate::sim::capacity::many_groups::node_thread::NodeThread;
use crate::sim::capacity::many_groups::queue::QueueSpeed;
use crate::sim::capacity::many_groups::threads::HostThreads;
use crate::sim::capacity::server::{Running, failed};
use crate::sim::driver::lend;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::node::task::Task;
use crate::sim::nodes::Replica;
use crate::sim::world::trace;
use crate::util::clock::micros;

impl Testbed<'_> {
    fn running(&mut self, host: usize) -> &mut Running {
        self.servers[host].running.as_mut().expect("it runs")
    }

    pub(super) fn threads(&mut self, host: usize) -> &mut HostThreads {
        self.running(host)
            .threads
            .as_mut()
            .expect("they are shared")
    }

    pub(super) fn set_disks(&mut self, hosts: &[usize], speed: QueueSpeed) {
        trace!(self, "disks of hosts {hosts:?}: {speed:?}");
        for &host in hosts {
            self.servers[host].disk.flush_us = speed.request_us;
            self.threads(host).queue.set_speed(speed);
        }
    }

    /// Runs the threads of a server until none has work at the present time, or its CPU is busy.
    pub(in crate::sim::capacity) fn run_threads(
        &mut self,
        host: usize,
        has_input: bool,
    ) -> CheckResult {
        let now_us = self.now_us;
        if has_input {
            self.threads(host).node_due_us = 0;
        }
        while self.running(host).deadline_us() <= now_us {
            self.steps += 1;
            self.run_background_stages(host)?;
            self.threads(host).run_storage(now_us);
            let work = self.run_node_thread(host)?;
            self.threads(host).take_notices();
            self.trace.note(now_us << 24 ^ (work << 4 ^ host) as u64);
            self.standstill
                .check(now_us, work, || format!("the threads of n{}", host + 1))?;
        }
        Ok(())
    }

    /// Also reports the fault of a group, which wakes these stages.
    fn run_background_stages(&mut self, host: usize) -> CheckResult {
        const TRANSFER: usize = Task::Transfer as usize;
        let (now_us, running) = (self.now_us, self.running(host));
        let threads = running.threads.as_mut().expect("they are shared");
        threads.woken.take(|group| running.nodes.wake(group));
        let mut free_us = threads.transfer_free_us;
        while let Some(group) = self.running(host).nodes.due(now_us) {
            let at = Replica { host, group };
            if let Some(fault) = self.process(at).shared.fault() {
                return Err(failed(at, fault));
            }
            self.running(host).nodes.all[group].busy_until_us[TRANSFER] = free_us;
            self.run_node(at)?;
            free_us = self.running(host).nodes.all[group].busy_until_us[TRANSFER];
            // The last waits of a long job delay no other thread.
            self.threads(host).queue.take_waited_us();
        }
        self.threads(host).transfer_free_us = free_us;
        Ok(())
    }

    /// Polls the worker once if it is awake. Returns how much it did.
    fn run_node_thread(&mut self, host: usize) -> Result<usize, Violation> {
        let running = self.servers[host].running.as_mut().expect("it runs");
        let threads = running.threads.as_mut().expect("they are shared");
        let server = &mut running.server;
        let driver = server.driver.as_mut().expect("the threads are shared");
        if self.now_us < threads.node_due_us && !driver.is_notified() {
            return Ok(0);
        }
        let mut worker = driver.worker.take().expect("no call runs");
        let mut thread = NodeThread {
            threads,
            nodes: &mut running.nodes,
            connections: &mut server.connections,
            clock: &server.clock,
            clients: &mut self.clients,
            now_us: self.now_us,
            host,
            network: &self.network,
            raft: &mut self.raft,
            outcome: Ok(()),
        };
        let polled = lend(&mut thread, || {
            worker.drive(|it| (it.poll(), it.prepare_sleep()))
        });
        thread.outcome?;
        let (work, timeout) = polled.ok_or_else(|| Violation {
            check: "no panic",
            facts: format!("the worker of n{} panics", host + 1),
        })?;
        driver.worker = Some(worker);
        // A stage may spin until its clock has moved on.
        threads.node_due_us = server.clock.true_us() + micros(timeout).max(u64::from(work == 0));
        Ok(work)
    }
}
