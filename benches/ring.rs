//! The cost of a ring hop, by idle strategy, burst length and number of writers.
//!
//! - `hop`: one writer sends a burst and waits until the reader has released it. With bursts of 1
//!   this is the latency of a hop and back, as the writer polls the reader's counter. With
//!   `park_at_once`, each burst has to wake the reader.
//! - `unicast`: one writer streams bursts to one reader, and waits only for capacity.
//! - `sequencer`: many writers stream to one reader, like proposals to the consensus stage.
//! - `deep`: drains a full ring with many writers, by batch limit. The reader scans all published
//!   slots for each batch, so small batches of a deep ring cost more.
//! - `first_burst`: fills a new ring with many writers, which grows meanwhile or is preallocated.
//!
//! Each reader sums the values it gets, and the sum is checked, so a ring that loses slots fails.
//! Threads are not pinned: publish the number of cores with every result.

use std::hint::black_box;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group};
use ringbuf::{Expect, Gauge, IdleStrategy, Idler, ManySender, Receiver, Sender, Sleeper, Waker};

const CAPACITY: usize = 1024;
const BURSTS: [u64; 3] = [1, 16, 256];
/// The value that stops a reader.
const END: u64 = u64::MAX;

const IDLES: [(&str, IdleStrategy); 4] = [
    ("spin", IdleStrategy::Spin),
    ("yield", IdleStrategy::Yield),
    ("auto", IdleStrategy::Auto),
    ("park", IdleStrategy::Park),
];

/// Reads until [`END`] and returns the sum of the values before it.
fn read(mut receiver: Receiver<u64>, sleeper: Sleeper, idle: IdleStrategy) -> u64 {
    let mut idler = Idler::new(idle);
    let (mut sum, mut ended) = (0_u64, false);
    while !ended {
        let taken = receiver.drain(256, |value| match *value {
            END => ended = true,
            value => sum = sum.wrapping_add(value),
        });
        if taken > 0 {
            idler.expect(Expect::Request);
        } else if !idler.stays_awake() {
            sleeper.park(|| !receiver.is_empty(), None);
        }
    }
    sum
}

/// A writer, its reader's thread, and the sum that the reader should return.
struct Unicast {
    sender: Sender<u64>,
    gauge: Gauge,
    reader: JoinHandle<u64>,
    sent: u64,
    sum: u64,
}

impl Unicast {
    fn start(idle: IdleStrategy) -> Self {
        let sleeper = Sleeper::parking();
        // Writer: the benchmark's thread. Reader: its own thread. When full, the writer yields.
        let (sender, receiver) = ringbuf::ring("bench", CAPACITY, || 0, sleeper.waker());
        let gauge = sender.gauge();
        let reader = thread::spawn(move || read(receiver, sleeper, idle));
        Self {
            sender,
            gauge,
            reader,
            sent: 0,
            sum: 0,
        }
    }

    fn send(&mut self, value: u64) {
        while self.sender.try_send(|slot| *slot = value).is_err() {
            thread::yield_now();
        }
        self.sent += 1;
    }

    /// Sends like a stage: slot by slot, with one wake-up at the end.
    fn send_burst(&mut self, burst: u64) {
        for value in black_box(self.sent)..self.sent + burst {
            while self.sender.try_send_silently(|slot| *slot = value).is_err() {
                self.sender.wake_reader();
                thread::yield_now();
            }
            self.sum = self.sum.wrapping_add(value);
        }
        self.sent += burst;
        self.sender.wake_reader();
    }

    fn wait_until_released(&self, idle: IdleStrategy) {
        while self.gauge.received() < self.sent {
            match idle {
                IdleStrategy::Spin => std::hint::spin_loop(),
                _ => thread::yield_now(),
            }
        }
    }

    fn finish(mut self) {
        self.send(END);
        let sum = self.reader.join().expect("the reader ends");
        assert_eq!(
            sum, self.sum,
            "the reader did not get the values that were sent"
        );
    }
}

fn hop(c: &mut Criterion) {
    let mut group = c.benchmark_group("hop");
    for (name, idle) in IDLES {
        for burst in BURSTS {
            let mut ring = Unicast::start(idle);
            group.throughput(Throughput::Elements(burst));
            group.bench_function(BenchmarkId::new(name, burst), |b| {
                b.iter(|| {
                    ring.send_burst(burst);
                    ring.wait_until_released(idle);
                });
            });
            ring.finish();
        }
    }
    group.finish();
}

fn unicast(c: &mut Criterion) {
    let mut group = c.benchmark_group("unicast");
    for (name, idle) in IDLES {
        for burst in BURSTS {
            let mut ring = Unicast::start(idle);
            group.throughput(Throughput::Elements(burst));
            group.bench_function(BenchmarkId::new(name, burst), |b| {
                b.iter_custom(|iterations| {
                    let start = Instant::now();
                    for _ in 0..iterations {
                        ring.send_burst(burst);
                    }
                    ring.wait_until_released(idle);
                    start.elapsed()
                });
            });
            ring.finish();
        }
    }
    group.finish();
}

/// Sends the value 1 `count` times.
fn stream(sender: &ManySender<u64>, count: u64) {
    for _ in 0..count {
        while sender.try_send(|slot| *slot = black_box(1)).is_err() {
            thread::yield_now();
        }
    }
}

fn sequencer(c: &mut Criterion) {
    let mut group = c.benchmark_group("sequencer");
    group.throughput(Throughput::Elements(1));
    for (name, idle) in IDLES {
        for writers in [1, 2, 4] {
            let sleeper = Sleeper::parking();
            // Writers: `writers` threads. Reader: its own thread. When full, a writer yields.
            let (sender, receiver) = ringbuf::ring_many("bench", CAPACITY, || 0, sleeper.waker());
            let reader = thread::spawn(move || read(receiver, sleeper, idle));
            let gauge = sender.gauge();
            group.bench_function(BenchmarkId::new(name, writers), |b| {
                b.iter_custom(|iterations| {
                    let start = Instant::now();
                    thread::scope(|scope| {
                        for writer in 0..writers {
                            let sender = &sender;
                            let share =
                                iterations / writers + u64::from(writer < iterations % writers);
                            scope.spawn(move || stream(sender, share));
                        }
                    });
                    while gauge.depth() > 0 {
                        thread::yield_now();
                    }
                    start.elapsed()
                });
            });
            let sent = gauge.sent();
            while sender.try_send(|slot| *slot = END).is_err() {
                thread::yield_now();
            }
            assert_eq!(
                reader.join().expect("the reader ends"),
                sent,
                "slots were lost"
            );
        }
    }
    group.finish();
}

fn deep(c: &mut Criterion) {
    let mut group = c.benchmark_group("deep");
    const DEPTH: usize = 16 << 10;
    group.throughput(Throughput::Elements(DEPTH as u64));
    for limit in [16, 256, DEPTH] {
        // Writer and reader: the benchmark's thread, which fills the ring and then drains it.
        let (sender, mut receiver) = ringbuf::ring_many("bench", DEPTH, || 0_u64, Waker::none());
        group.bench_function(BenchmarkId::new("drain", limit), |b| {
            b.iter_custom(|iterations| {
                let mut took = Duration::ZERO;
                for _ in 0..iterations {
                    stream(&sender, DEPTH as u64);
                    let start = Instant::now();
                    let mut sum = 0;
                    while receiver.drain(limit, |value| sum += value) > 0 {}
                    took += start.elapsed();
                    assert_eq!(sum, DEPTH as u64, "slots were lost");
                }
                took
            });
        });
    }
    group.finish();
}

fn first_burst(c: &mut Criterion) {
    let mut group = c.benchmark_group("first_burst");
    const DEPTH: usize = 16 << 10;
    group.throughput(Throughput::Elements(DEPTH as u64));
    for (name, is_preallocated) in [("growing", false), ("preallocated", true)] {
        // Writer: the benchmark's thread. Nothing is read.
        let new = || {
            let slot = || Vec::<u8>::with_capacity(256);
            let (sender, mut receiver) = ringbuf::ring_many("bench", DEPTH, slot, Waker::none());
            if is_preallocated {
                sender.preallocate(&mut receiver);
            }
            (sender, receiver)
        };
        group.bench_function(name, |b| {
            b.iter_batched_ref(
                new,
                |(sender, _)| while sender.try_send(|slot| slot.extend([1; 16])).is_ok() {},
                BatchSize::PerIteration,
            );
        });
    }
    group.finish();
}

fn few_samples() -> Criterion {
    let (warm_up, measure) = (Duration::from_millis(300), Duration::from_secs(1));
    Criterion::default()
        .sample_size(20)
        .warm_up_time(warm_up)
        .measurement_time(measure)
}

criterion_group! {
    name = cases;
    config = few_samples();
    targets = hop, unicast, sequencer, deep, first_burst
}

fn main() {
    benches::announce("ring");
    cases();
    Criterion::default().configure_from_args().final_summary();
}
