//! The cost of a durable append: the methods that the disk offers, and the log on top.
//!
//! `BENCH_DATA=/path cargo bench --bench append` puts the files on another disk. The results depend
//! on the disk.

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group};
use ringraft::NodeId;
use storage::backend::probe::{Method, Probe};
use storage::record::{self, Header};
use storage::{Dir, Disk, Env, FlushBackend, FlushState, Log, Options, Proposer};

fn directory() -> tempfile::TempDir {
    match std::env::var_os("BENCH_DATA") {
        Some(parent) => tempfile::tempdir_in(parent),
        None => tempfile::tempdir(),
    }
    .expect("a temporary directory")
}

/// A durable append of each size, by every available method.
fn methods(c: &mut Criterion) {
    let dir = directory();
    let mut group = c.benchmark_group("durable_append");
    group.sample_size(20);
    for bytes in [256, 4096, 65536] {
        for method in Method::ALL {
            match Probe::open(dir.path(), method, bytes) {
                Ok(mut probe) => {
                    group.throughput(Throughput::Bytes(bytes as u64));
                    group.bench_function(BenchmarkId::new(method.name(), bytes), |b| {
                        b.iter(|| probe.append().expect("appended"));
                    });
                }
                Err(e) => eprintln!("{} is not available here: {e}", method.name()),
            }
        }
    }
    group.finish();
}

/// A log with a buffer for the next batch.
struct Appender<D: Dir> {
    log: Log<D>,
    batch: Vec<u8>,
}

const PAYLOAD: [u8; 128] = [0x5A; 128];

impl Appender<Disk> {
    fn open(dir: &Path, flush: FlushBackend, sync: bool) -> Self {
        let mut options = Options::default();
        options.flush = flush;
        options.sync = sync;
        Self::open_on(Disk::new(dir), options)
    }
}

impl<D: Dir> Appender<D> {
    fn open_on(dir: D, options: Options) -> Self {
        let (log, _) = Log::open(dir, options, 1, 0, NodeId(1)).expect("a new log");
        Self {
            log,
            batch: Vec::new(),
        }
    }

    fn append(&mut self, count: u64) {
        let first = self.log.last() + 1;
        self.batch.clear();
        for index in first..first + count {
            let header = Header {
                index,
                term: 1,
                time_us: 0,
                proposer: Proposer(1),
                token: index,
                kind: 1,
            };
            record::encode_into(&mut self.batch, &header, &PAYLOAD);
        }
        self.log
            .append(&self.batch, first, first + count - 1)
            .expect("appended");
    }

    fn flush(&mut self) {
        self.log.start_flush().expect("begun");
        self.finish_flush();
    }

    fn finish_flush(&mut self) {
        while self.log.wait_flush().expect("flushed") != FlushState::Done {}
        // Durable entries are no longer needed: the benchmark runs in constant space.
        self.log.purge_before(self.log.last()).expect("purged");
    }
}

/// Encodes, writes and flushes a batch of commands of 128 bytes.
fn log(c: &mut Criterion) {
    let mut group = c.benchmark_group("log_append");
    group.sample_size(20);
    for (name, flush, sync) in [
        ("uring", FlushBackend::Uring, true),
        ("thread", FlushBackend::Thread, true),
        ("no-sync", FlushBackend::Auto, false),
    ] {
        let dir = directory();
        let mut options = Options::default();
        options.flush = flush;
        if let Err(e) = Log::open(Disk::new(dir.path()), options, 1, 0, NodeId(1)) {
            eprintln!("{name} is not available here: {e}");
            continue;
        }
        let mut appender = Appender::open(dir.path(), flush, sync);
        for count in [1, 64, 1024] {
            group.throughput(Throughput::Elements(count));
            group.bench_function(BenchmarkId::new(name, count), |b| {
                b.iter(|| {
                    appender.append(count);
                    appender.flush();
                });
            });
        }
    }
    group.finish();
}

/// Appends the same number of commands in the logs of many groups, which share a flush, and in a
/// single log.
fn many_logs(c: &mut Criterion) {
    const COMMANDS: u64 = 64 * 60;
    let mut group = c.benchmark_group("many_logs");
    group
        .sample_size(20)
        .throughput(Throughput::Elements(COMMANDS));
    for logs in [1, 64] {
        let dir = directory();
        let env = Env::start(dir.path(), FlushBackend::Auto).expect("started");
        let open = |log| Appender::open_on(env.disk(dir.path().join(log)), Options::default());
        let names = (0..logs).map(|log: u64| log.to_string());
        let mut appenders: Vec<_> = names.map(open).collect();
        group.bench_function(BenchmarkId::from_parameter(logs), |b| {
            b.iter(|| {
                for appender in &mut appenders {
                    appender.append(COMMANDS / logs);
                    appender.log.start_flush().expect("begun");
                }
                env.submit();
                appenders.iter_mut().for_each(Appender::finish_flush);
            });
        });
    }
    group.finish();
}

/// Makes one command durable, with up to so many flushes in flight. Rounds begin at least 200 us
/// apart, so this gains only on a slower disk.
fn overlapping_rounds(c: &mut Criterion) {
    let mut group = c.benchmark_group("overlapping_rounds");
    group.sample_size(20).throughput(Throughput::Elements(1));
    let dir = directory();
    let env = Env::start(dir.path(), FlushBackend::Auto).expect("started");
    let mut appender = Appender::open_on(env.disk(dir.path().join("log")), Options::default());
    let mut deadline = None;
    env.submit();
    for depth in [1, 2, 8] {
        group.bench_function(BenchmarkId::from_parameter(depth), |b| {
            let deadline = *deadline.get_or_insert(Instant::now() + Duration::from_secs(30));
            while appender.log.direct_flushes() == 0 && Instant::now() < deadline {
                appender.append(1);
                appender.flush();
            }
            b.iter(|| {
                appender.append(1);
                let log = &mut appender.log;
                while log.is_dirty() || log.last() - log.durable() >= depth {
                    log.start_overlapping_flush().expect("begun");
                    env.submit();
                    std::thread::yield_now();
                    env.reap();
                    log.poll_flush().expect("flushed");
                }
                log.purge_before(log.durable()).expect("purged");
            });
            while appender.log.wait_flush().expect("flushed") == FlushState::Done {}
        });
    }
    group.finish();
    if deadline.is_some() && appender.log.direct_flushes() == 0 {
        eprintln!("no round has overlapped: direct writes are not available here");
    }
}

/// Reads recent entries: maps a slice of 64 KiB, and computes where it would end.
fn read(c: &mut Criterion) {
    let dir = directory();
    let mut appender = Appender::open(dir.path(), FlushBackend::Auto, false);
    appender.append(20_000);
    let (reader, last) = (appender.log.reader(), appender.log.last());
    let mut group = c.benchmark_group("log_read");
    let mut first = 1;
    group.bench_function("slice_64KiB", |b| {
        b.iter(|| {
            first = first % (last - 1000) + 37;
            // SAFETY: nothing writes the log any more, and it stays open.
            black_box(unsafe { reader.slice_in_place(first, last, 64 << 10) }).expect("written")
        });
    });
    group.bench_function("fit_64KiB", |b| {
        b.iter(|| {
            first = first % (last - 1000) + 37;
            black_box(reader.fit(first, last, 64 << 10))
        });
    });
    group.finish();
}

criterion_group!(cases, methods, log, many_logs, overlapping_rounds, read);

fn main() {
    benches::announce("append");
    cases();
    Criterion::default().configure_from_args().final_summary();
}
