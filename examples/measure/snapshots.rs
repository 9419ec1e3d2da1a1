//! Takes, verifies and installs a large snapshot: speed compared with the disk, memory of the
//! transfer, and latency of writes meanwhile.
//!
//! Each round first writes and flushes a plain file of the same length, to measure the disk. The
//! third node is down from then on. Writes continue at a constant rate: undisturbed, beside a plain
//! file, while the leader takes two snapshots (its log is compacted only after the second), and
//! while the third node, restarted, installs the newer one. Two more plain files are written just
//! before and just after that, because the speed of a disk may change within seconds. The third
//! node then misses a part of the log, and catches up under a load of its own. Last, snapshots are
//! taken and installed without any writes, which must reach half the speed of the disk.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use benches::process::{MemoryWatch, cpu_seconds};
use benches::{Cluster, ConstantRateLoad, PhaseStats, temp_dir, until};
use ringraft::{Batch, CapturedState, Index, Node, StateMachine};

use crate::Common;
use crate::figures::{Figures, Goal};

/// Short, so that the log soon no longer has the entries that the follower lacks.
const SEGMENT_BYTES: u64 = 4 << 20;
const BLOCK: usize = 1 << 20;
/// Minimum duration of the undisturbed writes.
const QUIET: Duration = Duration::from_secs(2);
/// The time that the disk gets after other work, such as freeing a file.
const DISK_PAUSE: Duration = Duration::from_secs(1);

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Size of the state, such as 512MiB or 1GiB; at least 64MiB. The disk needs seven times as
    /// much.
    #[arg(long, default_value = "1GiB", value_parser = state_size)]
    bytes: u64,
    /// Writes per second meanwhile.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    rate: u64,
    /// Length of the log that a node has to catch up with.
    #[arg(long, default_value = "64MiB", value_parser = size)]
    backlog: u64,
    /// Writes per second while it does.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    catch_up_rate: u64,
    /// `Builder::snapshot_window_bytes`. Default: that of the configuration.
    #[arg(long, value_parser = size)]
    window: Option<u64>,
    /// `Builder::snapshot_bytes_per_second`. Default: that of the configuration.
    #[arg(long, value_parser = size)]
    pace: Option<u64>,
}

/// Parses a size such as `64MiB`.
fn size(text: &str) -> Result<u64, String> {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10), ("", 0)];
    let (number, shift) = units
        .into_iter()
        .find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, shift)))
        .expect("every text has the empty suffix");
    let number: u64 = number
        .trim()
        .parse()
        .map_err(|_| format!("{text}: a number with KiB, MiB or GiB, such as 64MiB"))?;
    number
        .checked_mul(1 << shift)
        .filter(|bytes| *bytes <= 1 << 40)
        .ok_or_else(|| format!("{text}: more than 1024GiB"))
}

/// Parses the size of the state. A smaller state is installed before it can be observed.
fn state_size(text: &str) -> Result<u64, String> {
    size(text).and_then(|bytes| match bytes {
        0..0x400_0000 => Err(format!("{text}: less than 64MiB")),
        bytes => Ok(bytes),
    })
}

/// Times of events in the state machine of one node, in microseconds since `epoch`.
struct Stamps {
    epoch: Instant,
    written_us: AtomicU64,
    restoring_us: AtomicU64,
}

impl Stamps {
    fn new() -> Arc<Self> {
        Arc::new(Self {
            epoch: Instant::now(),
            written_us: AtomicU64::new(0),
            restoring_us: AtomicU64::new(0),
        })
    }

    fn now_us(&self) -> u64 {
        self.epoch.elapsed().as_micros() as u64
    }

    fn at(&self, stamp: &AtomicU64) -> Instant {
        self.epoch + Duration::from_micros(stamp.load(Ordering::Acquire))
    }
}

/// A state of a given size that is generated while it is written and discarded while it is read, so
/// it uses no memory.
struct Blob {
    bytes: u64,
    applied: u64,
    stamps: Arc<Stamps>,
}

impl StateMachine for Blob {
    fn apply(&mut self, batch: &mut Batch<'_>) -> io::Result<()> {
        while batch.next().is_some() {
            self.applied += 1;
        }
        Ok(())
    }

    fn query(&self, _: &[u8], reply: &mut Vec<u8>) {
        reply.extend_from_slice(&self.applied.to_le_bytes());
    }

    fn snapshot(&mut self) -> io::Result<CapturedState> {
        let (bytes, applied, stamps) = (self.bytes, self.applied, self.stamps.clone());
        Ok(Box::new(move |out| {
            out.write_all(&applied.to_le_bytes())?;
            fill(bytes, out)?;
            stamps.written_us.store(stamps.now_us(), Ordering::Release);
            Ok(())
        }))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.stamps
            .restoring_us
            .store(self.stamps.now_us(), Ordering::Release);
        let mut applied = [0; 8];
        from.read_exact(&mut applied)?;
        let (mut block, mut read) = (vec![0; BLOCK], 0);
        loop {
            match from.read(&mut block)? {
                0 => break,
                more => read += more as u64,
            }
        }
        if read != self.bytes {
            let what = format!("the state has {read} bytes, it should have {}", self.bytes);
            return Err(io::Error::new(io::ErrorKind::InvalidData, what));
        }
        self.applied = u64::from_le_bytes(applied);
        Ok(())
    }
}

/// Writes data without equal blocks, so that the disk cannot deduplicate it.
pub(crate) fn fill(bytes: u64, out: &mut dyn Write) -> io::Result<()> {
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    let mut block: Vec<u8> = Vec::with_capacity(BLOCK);
    while block.len() < BLOCK {
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        block.extend_from_slice(&seed.to_le_bytes());
    }
    let mut left = bytes;
    while left > 0 {
        let piece = left.min(BLOCK as u64);
        for page in block.chunks_mut(4096) {
            page[..8].copy_from_slice(&left.to_le_bytes());
        }
        out.write_all(&block[..piece as usize])?;
        left -= piece;
    }
    Ok(())
}

/// Writes and flushes a plain file. Returns the time it took.
fn write_plain_file(path: &Path, bytes: u64) -> io::Result<Duration> {
    let begin = Instant::now();
    let mut file = File::create(path)?;
    fill(bytes, &mut file)?;
    file.sync_data()?;
    let took = begin.elapsed();
    drop(file);
    std::fs::remove_file(path)?;
    // Otherwise the file system frees its blocks seconds later, within another phase.
    File::open(path.parent().expect("it is in a folder"))?.sync_all()?;
    Ok(took)
}

/// The activity that writes ran beside.
#[derive(Clone, Copy)]
enum Activity {
    Other,
    Undisturbed,
    PlainFile,
    Taking,
    Installing,
    CatchingUp,
}

const PHASES: usize = 6;

pub(crate) fn run(args: &Args) -> Result<Figures, String> {
    let dir = temp_dir(args.common.data.as_deref())?;
    let mut figures = Figures::new("snapshots");
    figures.condition("bytes", args.bytes);
    figures.condition("writes_per_s", args.rate);
    figures.condition("backlog", args.backlog);
    figures.condition("catch_up_writes_per_s", args.catch_up_rate);
    figures.condition("rounds", args.common.rounds);
    let floor = storage::flush_floor(dir.path(), 500).map_err(|error| error.to_string())?;
    figures.condition("flush_floor_us", floor.as_micros() as u64);

    let (window, pace) = (args.window, args.pace);
    let cluster = Cluster::new(dir.path(), 3)
        .with_host(move |host| host.snapshot_bytes_per_second(pace))
        .with_group(move |node| {
            let node = node
                .segment_bytes(SEGMENT_BYTES)
                .snapshot_every_bytes(None)
                .trailing_entries(0)
                .scrub_every(None);
            match window {
                Some(window) => node.snapshot_window_bytes(window as usize),
                None => node,
            }
        });
    figures.condition("window", args.window.unwrap_or(4 << 20));
    figures.condition("bytes_per_second", args.pace.unwrap_or(0));
    // The third node starts later, so that it does not lead when it has to be stopped.
    let mut bench = Bench {
        bytes: args.bytes,
        rate: args.rate,
        dir: dir.path(),
        cluster,
        leader: 0,
        stamps: [Stamps::new(), Stamps::new(), Stamps::new()],
        follower_last: 0,
        figures,
    };
    for at in 0..2 {
        bench.start(at)?;
    }
    bench.leader = bench.cluster.leader_at();
    let mut elections = bench.leader().status().term;
    for _ in 0..args.common.rounds {
        bench.round()?;
        bench.catch_up(args.backlog, args.catch_up_rate)?;
        bench.round_without_writes()?;
        let term = bench.leader().status().term;
        bench
            .figures
            .note("elections", "", (term - elections) as f64);
        elections = term;
    }
    bench.cluster.shutdown()?;
    Ok(bench.figures)
}

struct Bench<'a> {
    bytes: u64,
    rate: u64,
    dir: &'a Path,
    cluster: Cluster,
    leader: usize,
    stamps: [Arc<Stamps>; 3],
    /// The last index that the third node had when it was stopped.
    follower_last: Index,
    figures: Figures,
}

impl Bench<'_> {
    fn start(&mut self, at: usize) -> Result<(), String> {
        let blob = Blob {
            bytes: self.bytes,
            applied: 0,
            stamps: self.stamps[at].clone(),
        };
        self.cluster.start(at, blob)
    }

    fn leader(&self) -> &Node {
        self.cluster.node(self.leader)
    }

    /// The rate in MiB/s at which the whole state was processed in this time.
    fn speed(&self, time: Duration) -> f64 {
        self.bytes as f64 / f64::from(1 << 20) / time.as_secs_f64()
    }

    fn write_plain_file(&self) -> Result<Duration, String> {
        let path = self.dir.join("plain");
        write_plain_file(&path, self.bytes).map_err(|error| format!("{}: {error}", path.display()))
    }

    fn round(&mut self) -> Result<(), String> {
        let disk = self.speed(self.write_plain_file()?);
        self.figures.note("disk, sequential write", "MiB/s", disk);

        let load = ConstantRateLoad::begin(self.leader(), self.rate, 16, PHASES);
        // Waits until earlier files are written back and the load has reached its rate.
        std::thread::sleep(DISK_PAUSE);
        load.enter(Activity::Undisturbed as usize);
        std::thread::sleep(QUIET);
        load.enter(Activity::Other as usize);
        std::thread::sleep(DISK_PAUSE / 4);
        load.enter(Activity::PlainFile as usize);
        let during_writes = self.speed(self.write_plain_file()?);
        self.figures.note(
            "disk, sequential write beside the writes",
            "MiB/s",
            during_writes,
        );

        for _ in 0..2 {
            load.enter(Activity::Other as usize);
            // So that the snapshot makes a complete segment obsolete.
            fill_log(&self.cluster, self.leader, 2 * SEGMENT_BYTES)?;
            std::thread::sleep(DISK_PAUSE);
            load.enter(Activity::Taking as usize);
            self.take(Some(&load), disk)?;
        }
        self.install(Some(&load), disk)?;
        report_writes(&load.end()?, &mut self.figures);
        Ok(())
    }

    /// Takes a snapshot on the leader.
    fn take(&mut self, load: Option<&ConstantRateLoad>, disk: f64) -> Result<(), String> {
        let begin = Instant::now();
        let pending = self
            .leader()
            .snapshot()
            .map_err(|error| error.to_string())?;
        let folder = self.cluster.node_dir(self.leader).join("group-0/snap");
        let before = complete_snapshots(&folder);
        until("snapshot file", || complete_snapshots(&folder) != before)?;
        let taken = Instant::now();
        let reply = pending
            .wait()
            .map_err(|error| format!("no snapshot: {error}"))?;
        let verified = Instant::now();
        assert!(reply.index > 0, "a snapshot covers at least one entry");
        let stamps = &self.stamps[self.leader];
        let written = stamps.at(&stamps.written_us);
        enter(load, Activity::Other);

        let (write, take) = (self.speed(written - begin), self.speed(taken - begin));
        if load.is_none() {
            self.compare_with_disk("take", take, disk);
            return Ok(());
        }
        let verify = self.speed(verified - taken);
        self.figures
            .note("take: the state written, not all flushed", "MiB/s", write);
        self.figures.note("take", "MiB/s", take);
        self.figures.note("verify", "MiB/s", verify);
        self.figures.note_ratio("take / disk", take, disk);
        self.figures
            .note("duration, taking", "s", (verified - begin).as_secs_f64());
        Ok(())
    }

    /// Starts the third node, which installs the leader's snapshot, and stops it again.
    fn install(&mut self, load: Option<&ConstantRateLoad>, disk: f64) -> Result<(), String> {
        let before = self.write_plain_file()?;
        let index = self.leader().status().snapshot.index.unwrap_or(0);
        until("compaction of the leader's log", || {
            self.leader().status().first > self.follower_last + 1
        })?;
        std::thread::sleep(DISK_PAUSE);
        self.start(2)?;
        let follower = self.cluster.node(2).clone();
        until("snapshot on its way", || {
            follower.status().snapshot.receiving.is_some()
        })?;
        let (begin, cpu) = (Instant::now(), cpu_seconds());
        enter(load, Activity::Installing);
        let memory = MemoryWatch::begin();
        until("snapshot that is installed", || {
            follower.status().snapshot.restored > 0
        })?;
        let (end, cpu) = (Instant::now(), cpu_seconds() - cpu);
        let memory_growth = memory.growth_mib();
        enter(load, Activity::Other);
        until("follower that has caught up", || {
            follower.status().applied >= index
        })?;
        let disk_around = 2.0 * self.speed(before + self.write_plain_file()?);
        let restoring = self.stamps[2].at(&self.stamps[2].restoring_us);

        let (transfer, restore) = (self.speed(restoring - begin), self.speed(end - restoring));
        let install = self.speed(end - begin);
        self.follower_last = follower.status().last;
        drop(follower);
        self.cluster.stop(2)?;
        if load.is_none() {
            self.compare_with_disk("transfer", transfer, disk);
            self.compare_with_disk("install", install, disk);
            return Ok(());
        }
        let figures = &mut self.figures;
        figures.note("install: transfer", "MiB/s", transfer);
        figures.note("install: restore", "MiB/s", restore);
        figures.note("install", "MiB/s", install);
        figures.note_ratio("transfer / disk", transfer, disk);
        figures.note_ratio("install / disk", install, disk);
        figures.note("duration, installing", "s", (end - begin).as_secs_f64());
        figures.note(
            "disk, sequential write just before and after, beside the writes",
            "MiB/s",
            disk_around,
        );
        figures.note_ratio("install / disk just before and after", install, disk_around);
        figures.note("install: CPU, with the writes", "s", cpu);
        figures.note("install: memory growth", "MiB", memory_growth);
        Ok(())
    }

    /// Starts the third node after it has missed `backlog` bytes, and stops it when it has them.
    fn catch_up(&mut self, backlog: u64, rate: u64) -> Result<(), String> {
        fill_log(&self.cluster, self.leader, backlog)?;
        let load = ConstantRateLoad::begin(self.leader(), rate, 16, PHASES);
        std::thread::sleep(DISK_PAUSE);
        load.enter(Activity::Undisturbed as usize);
        std::thread::sleep(DISK_PAUSE);
        load.enter(Activity::Other as usize);
        self.start(2)?;
        let follower = self.cluster.node(2).clone();
        let (missed, had) = (self.leader().status().last, follower.status().last);
        until("entries on their way", || follower.status().last > had)?;
        let begin = Instant::now();
        load.enter(Activity::CatchingUp as usize);
        until("follower that has caught up", || {
            follower.status().applied >= missed
        })?;
        load.enter(Activity::Other as usize);
        self.figures
            .note("duration, catching up", "s", begin.elapsed().as_secs_f64());
        self.follower_last = follower.status().last;
        drop(follower);
        self.cluster.stop(2)?;
        let (stats, figures) = (load.end()?, &mut self.figures);
        note_latency(
            &stats,
            figures,
            Activity::Undisturbed,
            "undisturbed at the rate of the catch-up",
        );
        compare_latency(&stats, figures, Activity::CatchingUp, "catching up");
        figures.set_goal("writes p50, catching up / undisturbed", Goal::AtMost(2.5));
        Ok(())
    }

    fn round_without_writes(&mut self) -> Result<(), String> {
        let disk = self.speed(self.write_plain_file()?);
        for _ in 0..2 {
            fill_log(&self.cluster, self.leader, 2 * SEGMENT_BYTES)?;
            std::thread::sleep(DISK_PAUSE / 2);
            self.take(None, disk)?;
        }
        self.install(None, disk)
    }

    fn compare_with_disk(&mut self, job: &str, speed: f64, disk: f64) {
        let name = format!("{job} without writes / disk");
        self.figures.ratio(&name, speed, disk, Goal::AtLeast(0.5));
    }
}

fn enter(load: Option<&ConstantRateLoad>, activity: Activity) {
    if let Some(load) = load {
        load.enter(activity as usize);
    }
}

const QUANTILES: [(&str, f64); 2] = [("p50", 0.5), ("p99", 0.99)];

/// Reports the latency of writes by the activity beside them.
fn report_writes(stats: &PhaseStats, figures: &mut Figures) {
    note_latency(stats, figures, Activity::Undisturbed, "undisturbed");
    compare_latency(stats, figures, Activity::PlainFile, "beside a plain file");
    for (activity, name) in [
        (Activity::Taking, "taking"),
        (Activity::Installing, "installing"),
    ] {
        compare_latency(stats, figures, activity, name);
        figures.set_goal(
            &format!("writes p50, {name} / undisturbed"),
            Goal::AtMost(1.5),
        );
        figures.set_goal(
            &format!("writes p99, {name} / undisturbed"),
            Goal::AtMost(3.0),
        );
    }
    figures.note("writes without a reply", "", stats.failed as f64);
}

fn note_latency(stats: &PhaseStats, figures: &mut Figures, activity: Activity, name: &str) {
    for (label, quantile) in QUANTILES {
        figures.note(
            format!("writes {label}, {name}"),
            "ms",
            stats.ms(activity as usize, quantile),
        );
    }
}

/// Reports the latency beside an activity, and its ratio to the undisturbed one.
fn compare_latency(stats: &PhaseStats, figures: &mut Figures, activity: Activity, name: &str) {
    note_latency(stats, figures, activity, name);
    for (label, quantile) in QUANTILES {
        let [beside, quiet] =
            [activity, Activity::Undisturbed].map(|it| stats.ms(it as usize, quantile));
        figures.note_ratio(
            format!("writes {label}, {name} / undisturbed"),
            beside,
            quiet,
        );
    }
}

/// Appends about so many bytes to the log.
fn fill_log(cluster: &Cluster, leader: usize, bytes: u64) -> Result<(), String> {
    let command = vec![0; 60 << 10];
    for _ in 0..bytes / command.len() as u64 {
        let pending = cluster.node(leader).propose(&command);
        let pending = pending.map_err(|error| format!("filling the log: {error}"))?;
        pending
            .wait()
            .map_err(|error| format!("filling the log: {error}"))?;
    }
    Ok(())
}

/// The snapshots that are complete.
fn complete_snapshots(folder: &Path) -> Vec<std::ffi::OsString> {
    let Ok(entries) = std::fs::read_dir(folder) else {
        return Vec::new();
    };
    let names = entries.flatten().map(|entry| entry.file_name());
    let mut names: Vec<_> = names
        .filter(|name| !name.to_string_lossy().starts_with("taking"))
        .collect();
    names.sort();
    names
}
