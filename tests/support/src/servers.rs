//! Three servers, each on a host of its own, and their faults.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::thread;

use crate::error::{Error, Fallible};
use crate::network::{self, Fault, Network, between};
use crate::processes::{Processes, Signal};
use crate::rng::Rng;
use crate::volume::Volume;
use crate::{hangs, sandbox};

pub const SERVERS: usize = 3;

pub struct Servers {
    /// One for each server, if they can stall. They are unmounted before their folder is removed.
    pub(crate) volumes: Vec<Volume>,
    pub(crate) processes: Processes,
    /// The command-line arguments of each server.
    arguments: Vec<Vec<OsString>>,
}

impl Servers {
    /// Starts all servers. `prepare` gets a directory and the id of a server, and returns the
    /// arguments of its command line.
    pub fn start(
        can_stall: bool,
        prepare: impl Fn(&Path, usize) -> io::Result<Vec<OsString>>,
    ) -> Fallible<Self> {
        let processes = Processes::new();
        let (mut volumes, mut arguments) = (Vec::new(), Vec::new());
        for id in 1..=SERVERS {
            let dir = processes.path(format!("volume-{id}"));
            std::fs::create_dir(&dir)?;
            if can_stall {
                volumes.push(Volume::mount(&dir)?);
            }
            arguments.push(prepare(&dir, id)?);
        }
        let mut servers = Self {
            volumes,
            processes,
            arguments,
        };
        for id in 1..=SERVERS {
            servers.start_one(id)?;
        }
        Ok(servers)
    }

    pub fn start_one(&mut self, id: usize) -> Fallible<()> {
        let mut command = network::on(id);
        command.arg(sandbox::server()).args(&self.arguments[id - 1]);
        if !self.volumes.is_empty() {
            hangs::preload(&self.processes, id, &mut command);
        }
        self.processes.start_with_own_log(id, &mut command);
        Ok(())
    }

    /// Sends SIGKILL and reaps the process.
    pub fn kill(&mut self, id: usize) -> Fallible<()> {
        self.processes.kill(id);
        Ok(())
    }

    /// Kills, pauses or cuts off a server for a while, or kills all.
    pub fn inject(&mut self, network: &mut Network, rng: &mut Rng) -> Fallible<()> {
        let victim = 1 + rng.below(SERVERS);
        let others: Vec<usize> = (1..=SERVERS).filter(|other| *other != victim).collect();
        // Shorter and longer than an election.
        let span = rng.millis(100, 3000);
        match rng.below(4) {
            0 => {
                self.kill(victim)?;
                thread::sleep(span);
                self.start_one(victim)?;
            }
            1 => {
                self.processes.signal(victim, Signal::STOP);
                thread::sleep(span);
                self.processes.signal(victim, Signal::CONT);
            }
            2 => {
                network.set(between(&[victim], &others, Fault::Cut))?;
                thread::sleep(span);
                network.heal()?;
            }
            _ => {
                for id in 1..=SERVERS {
                    self.kill(id)?;
                }
                for id in 1..=SERVERS {
                    self.start_one(id)?;
                }
            }
        }
        thread::sleep(rng.millis(0, 2000));
        self.check()
    }

    /// No server ends by itself.
    pub fn check(&mut self) -> Fallible<()> {
        for id in 1..=SERVERS {
            let ended = match self.processes.running.get_mut(&id) {
                Some(process) => process.try_wait()?,
                None => None,
            };
            if let Some(status) = ended {
                let log = self.processes.log_of(id);
                let last = log.lines().last().unwrap_or_default();
                return Err(Error::Violation(format!(
                    "server {id} ended, {status}: {last}"
                )));
            }
        }
        Ok(())
    }
}
