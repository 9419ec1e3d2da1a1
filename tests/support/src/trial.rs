//! A trial records the history of a service's clients. This file has the shared parts: the command
//! line, the sandbox, and the faults while clients work.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};

use crate::error::Fallible;
use crate::network::{self, Network};
use crate::rng::{self, Rng};
use crate::servers::Servers;
use crate::stalls::{Observer, Stall};
use crate::{sandbox, tools, volume};

#[derive(Parser, Debug)]
#[command(name = "histories")]
pub struct Options {
    /// How long faults are injected
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Seed of all random choices; random by default
    #[arg(long)]
    seed: Option<u64>,
    /// Clients at the same time
    #[arg(long, default_value_t = 8)]
    pub clients: usize,
    /// Instead of kills and pauses: these stalls, or all, each of a follower and of the leader
    #[arg(long, num_args = 0.., conflicts_with = "seconds")]
    pub stalls: Option<Vec<Stall>>,
    /// Another build of the server
    #[arg(long)]
    server: Option<PathBuf>,
}

/// Runs a trial in network namespaces of its own. `server`: the program. `run` gets the options and
/// the seed, and returns a summary.
pub fn main(server: &str, run: fn(&Options, u64) -> Fallible<String>) -> ExitCode {
    let options = Options::parse();
    if !sandbox::is_inside() {
        let server = options.server.as_deref().unwrap_or(server.as_ref());
        return sandbox::enter_with(Some(server), volume::start_watchdog().expect("bash runs"));
    }
    let for_stalls = || {
        options
            .stalls
            .as_ref()
            .and_then(|_| tools::missing_program(&["cc", "fsfreeze", "mkfs.ext4"]))
    };
    if let Some(reason) = network::missing_requirement().or_else(for_stalls) {
        crate::skip::skip(reason);
        return ExitCode::SUCCESS;
    }
    let seed = options.seed.unwrap_or_else(rng::random_seed);
    println!("seed {seed}");
    match run(&options, seed) {
        Ok(summary) => {
            println!("{summary}: passed");
            ExitCode::SUCCESS
        }
        Err(error) => {
            println!("{error}");
            ExitCode::FAILURE
        }
    }
}

impl Options {
    /// Injects faults until the time is over or a client has ended, which means a failure. Returns
    /// their number.
    pub fn inject<O: Observer>(
        &self,
        seed: u64,
        servers: &mut Servers,
        network: &mut Network,
        has_ended: impl Fn() -> bool,
    ) -> Fallible<u64> {
        if let Some(chosen) = &self.stalls {
            let stalls = if chosen.is_empty() {
                Stall::value_variants()
            } else {
                chosen
            };
            for stall in stalls {
                for of_leader in [false, true] {
                    stall.run::<O>(of_leader, servers, network)?;
                    servers.check()?;
                }
            }
            return Ok(2 * stalls.len() as u64);
        }
        let end = Instant::now() + Duration::from_secs(self.seconds);
        let mut rng = Rng::new(seed, "faults", 0);
        let mut count = 0;
        while Instant::now() < end && !has_ended() {
            servers.inject(network, &mut rng)?;
            count += 1;
        }
        network.heal()?;
        Ok(count)
    }
}
