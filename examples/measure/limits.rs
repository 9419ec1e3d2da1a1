//! Measures how the limits of the `Builder` affect speed: one changed at a time, beside the
//! defaults.

use std::time::Duration;

use benches::{Clients, Cluster, Count, IntervalStats, Load, temp_dir};
use ringraft::options::{Flush, IdleStrategy, Threads};

use crate::Common;
use crate::figures::Figures;

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Length of one measurement, after the warm-up.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// Only the limits whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
}

/// Commands in flight, and their length.
#[derive(Clone, Copy, PartialEq)]
struct Case(usize, usize);

const ONE: Case = Case(1, 16);
const MANY: Case = Case(4096, 16);
const LONG: Case = Case(1024, 1 << 10);

/// One limit with another value than its default.
struct Change {
    limit: &'static str,
    value: &'static str,
    set: fn(Cluster) -> Cluster,
    cases: &'static [Case],
}

const fn change(
    limit: &'static str,
    value: &'static str,
    cases: &'static [Case],
    set: fn(Cluster) -> Cluster,
) -> Change {
    Change {
        limit,
        value,
        set,
        cases,
    }
}

#[rustfmt::skip] // A line for each.
const CHANGES: &[Change] = &[
    change("max_batch_bytes", "16 KiB", &[MANY, LONG], |it| it.with_group(|group| group.max_batch_bytes(16 << 10))),
    change("max_batch_bytes", "1 MiB", &[MANY, LONG], |it| it.with_group(|group| group.max_batch_bytes(1 << 20))),
    change("max_append_bytes", "16 KiB", &[MANY, LONG], |it| it.with_group(|group| group.max_append_bytes(16 << 10))),
    change("max_inflight_messages", "1", &[MANY, LONG], |it| it.with_group(|group| group.max_inflight_messages(1))),
    change("inline_bytes", "1 KiB", &[LONG], |it| it.with_group(|group| group.inline_bytes(1 << 10))),
    change("segment_bytes", "4 MiB", &[MANY, LONG], |it| it.with_group(|group| group.segment_bytes(4 << 20))),
    change("snapshot_every_bytes", "16 MiB", &[MANY], |it| it.with_group(|group| group.snapshot_every_bytes(Some(16 << 20)))),
    change("idle", "park", &[ONE, MANY], |it| it.with_host(|host| host.idle(IdleStrategy::Park))),
    change("threads", "shared", &[ONE, MANY], |it| it.with_host(|host| host.threads(Threads::Shared))),
    change("threads", "one per stage", &[ONE, MANY], |it| it.with_host(|host| host.threads(Threads::PerStage { cores: Vec::new() }))),
    change("flush", "thread", &[ONE, MANY], |it| it.with_host(|host| host.flush(Flush::Thread))),
];

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    let mut figures = Figures::new("limits, relative to the default");
    figures.condition("rounds", args.common.rounds);
    figures.condition("seconds", args.seconds);
    for Change {
        limit,
        value,
        set,
        cases,
    } in CHANGES
        .iter()
        .filter(|change| change.limit.contains(&args.only))
    {
        for case in *cases {
            for _ in 0..args.common.rounds {
                let default = measure(args, *case, |cluster| cluster)?;
                let changed = measure(args, *case, *set)?;
                let Case(in_flight, bytes) = *case;
                let name = format!("{limit} = {value}; {in_flight} x {bytes} B");
                figures.note_ratio(
                    format!("{name}: commits/s"),
                    changed.writes_per_s(),
                    default.writes_per_s(),
                );
                figures.note_ratio(
                    format!("{name}: p50"),
                    changed.writes.us(0.5),
                    default.writes.us(0.5),
                );
                figures.note_ratio(
                    format!("{name}: CPU per commit"),
                    changed.cpu_us_per_write(),
                    default.cpu_us_per_write(),
                );
            }
        }
    }
    Ok(figures)
}

/// Three nodes under one load.
fn measure(args: &Args, case: Case, set: fn(Cluster) -> Cluster) -> Result<IntervalStats, String> {
    let dir = temp_dir(args.common.data.as_deref())?;
    let cluster = set(Cluster::new(dir.path(), 3).with_short_log()).start_all(Count::default)?;
    let Case(in_flight, bytes) = case;
    let clients = Clients::writers(in_flight, bytes);
    let mut load = Load::new(cluster.leader(), clients);
    // With one command at a time, new segments cost little.
    if case != ONE {
        load.run_until_segments_are_reused(cluster.all())?;
    }
    let measured = load.measure(clients, Duration::from_secs(args.seconds));
    cluster.shutdown()?;
    Ok(measured)
}
