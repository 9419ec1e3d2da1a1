//! CPU time and wake-ups of three nodes without requests.

use std::time::{Duration, Instant};

use benches::process::{cpu_seconds, sleeps};
use benches::{Cluster, Count, temp_dir};

use crate::Common;
use crate::figures::{Figures, Goal};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Length of a round.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    let dir = temp_dir(args.common.data.as_deref())?;
    let mut figures = Figures::new("idle");
    figures.condition("nodes", 3);
    figures.condition("election_timeout_ms", 1000);
    figures.condition("rounds", args.common.rounds);
    figures.condition("seconds", args.seconds);
    let cluster = Cluster::new(dir.path(), 3).start_all(Count::default)?;
    cluster.leader();
    std::thread::sleep(Duration::from_secs(2));
    for _ in 0..args.common.rounds {
        let (begin, cpu, woken) = (Instant::now(), cpu_seconds(), sleeps());
        std::thread::sleep(Duration::from_secs(args.seconds));
        let seconds = begin.elapsed().as_secs_f64();
        figures.note(
            "CPU of all nodes",
            "% of a core",
            (cpu_seconds() - cpu) / seconds * 100.0,
        );
        figures.note(
            "wake-ups of all nodes",
            "/s",
            (sleeps() - woken) as f64 / seconds,
        );
    }
    figures.set_goal("CPU of all nodes", Goal::AtMost(0.5));
    cluster.shutdown()?;
    Ok(figures)
}
