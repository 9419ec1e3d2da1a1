//! Measures the effect of unauthenticated clients on a cluster with TLS: they connect to the raft port of every node all the time, while
//! clients write at a steady rate. The nodes and their clients have one core, and the strangers another one, as if they were on other
//! machines.

mod connections;

use std::time::Duration;

use benches::{Cluster, ConstantRateLoad, temp_dir};
use connections::{Strangers, raise_file_limit, run_on};
use ringraft::Guard;

use crate::Common;
use crate::figures::{Figures, Goal};
use crate::guards::{PAYLOAD, certified, start};

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Length of one measurement.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Writes per second.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Connections that stay open and say nothing.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    silent: u32,
}

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    run_on(0); // The nodes and their clients.
    let dir = temp_dir(args.common.data.as_deref())?;
    let mut figures = Figures::new("strangers");
    figures.condition("nodes", 3);
    figures.condition("payload", PAYLOAD);
    figures.condition("rounds", args.common.rounds);
    figures.condition("seconds", args.seconds);
    figures.condition("writes/s", args.rate);
    figures.condition("silent connections", args.silent);
    let cluster = start(
        &dir.path().join("TLS"),
        certified(&dir.path().join("ours"))?,
    )?;
    let foreign = certified(&dir.path().join("foreign"))?;
    measure(&cluster, &foreign, args, &mut figures)?;
    cluster.shutdown()?;
    Ok(figures)
}

/// Writes at a steady rate: alone, and while strangers connect to the nodes.
fn measure(
    cluster: &Cluster,
    foreign: &Guard,
    args: &Args,
    figures: &mut Figures,
) -> Result<(), String> {
    raise_file_limit()?;
    let time = Duration::from_secs(args.seconds);
    let nodes: Vec<String> = (0..3).map(|at| cluster.addr(at)).collect();
    let leader = cluster.leader();
    let (term, rejected) = (leader.status().term, leader.status().rejected);
    for _ in 0..args.common.rounds {
        let load = ConstantRateLoad::begin(leader, args.rate, PAYLOAD, 4);
        std::thread::sleep(Duration::from_millis(500));
        load.enter(1);
        std::thread::sleep(time);
        load.enter(0);
        let strangers = Strangers::begin(&nodes, foreign, args.silent as usize)?;
        load.enter(2);
        std::thread::sleep(time);
        load.enter(0);
        let attempts = strangers.end()?;
        figures.note("strangers who send garbage", "1/s", attempts.garbage_per_s);
        figures.note(
            "strangers with a foreign certificate",
            "1/s",
            attempts.handshakes_per_s,
        );
        let stats = load.end()?;
        let [alone, attacked] = [1, 2].map(|phase| stats.p99_ms(phase));
        figures.note("p99 of the writes", "ms", alone);
        figures.note("… while strangers connect to the nodes", "ms", attacked);
        let goal = Goal::AtMost(1.3);
        figures.ratio("p99 with strangers / alone", attacked, alone, goal);
        figures.note("writes failed", "", stats.failed as f64);
    }
    let status = leader.status();
    figures.note("elections meanwhile", "", (status.term - term) as f64);
    figures.note(
        "connections rejected by the leader",
        "",
        (status.rejected - rejected) as f64,
    );
    Ok(())
}
