//! Tests with real threads that park, on small rings: every slot arrives once, complete and in
//! order.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::{
    Expect, IdleStrategy, Idler, ManySender, Receiver, Sleeper, Take, Waker, ring, ring_many,
};

/// Far longer than a runnable thread is ever kept waiting.
const LOST: Duration = Duration::from_secs(60);

/// Parks until woken. A lost wake-up fails the test instead of hanging it.
fn park(sleeper: &Sleeper, has_work: impl FnOnce() -> bool) {
    let start = Instant::now();
    sleeper.park(has_work, Some(LOST));
    assert!(start.elapsed() < LOST, "a wake-up was lost");
}

/// A slot large enough to reveal a torn write.
type Wide = [u64; 8];

fn wide(writer: u64, number: u64) -> Wide {
    let mut slot = [number; 8];
    slot[0] = writer;
    slot
}

/// Reads until `count` slots have arrived, and checks the order of each writer's slots. Some
/// batches are stopped early.
fn read_in_order(
    mut receiver: Receiver<Wide>,
    sleeper: Sleeper,
    idle: IdleStrategy,
    writers: usize,
    count: u64,
) {
    let mut idler = Idler::new(idle);
    let mut next = vec![0; writers];
    let mut left = count;
    let mut turn = 0;
    while left > 0 {
        turn += 1;
        if turn % 50 == 0 {
            receiver.release_slots();
        }
        let (stop_at, mut shown) = (turn % 7, 0);
        let taken = receiver.drain_while(1 + turn % 13, |slot| {
            shown += 1;
            if shown == stop_at {
                return Take::Stop;
            }
            let next = &mut next[slot[0] as usize];
            assert_eq!(*slot, wide(slot[0], *next));
            *next += 1;
            Take::Taken
        });
        left -= taken as u64;
        if taken > 0 {
            idler.expect(Expect::Request);
        } else if !idler.stays_awake() {
            park(&sleeper, || !receiver.is_empty());
        }
    }
    assert!(receiver.is_empty());
    assert_eq!(receiver.gauge().received(), count);
}

#[test]
fn a_writer_and_a_reader_that_both_park() {
    const COUNT: u64 = 40_000;
    for (capacity, is_preallocated) in [(1, false), (2, false), (64, false), (64, true)] {
        let (reading, writing) = (Sleeper::parking(), Sleeper::parking());
        let (mut sender, mut receiver) = ring("threads", capacity, || [0; 8], reading.waker());
        if is_preallocated {
            sender.preallocate(2);
        }
        receiver.wake_on_request(writing.waker());
        let idle = IdleStrategy::Park;
        thread::scope(|scope| {
            scope.spawn(move || read_in_order(receiver, reading, idle, 1, COUNT));
            scope.spawn(move || {
                for number in 0..COUNT {
                    while !sender.has_capacity(1) {
                        park(&writing, || sender.has_capacity(1));
                    }
                    if number % 50 == 0 {
                        sender.release_slots();
                    }
                    sender
                        .try_send(|slot| *slot = wide(0, number))
                        .expect("there is room");
                }
            });
        });
    }
}

fn write_all(sender: &ManySender<Wide>, writer: u64, count: u64) {
    for number in 0..count {
        while sender
            .try_send(|slot| *slot = wide(writer, number))
            .is_err()
        {
            thread::yield_now();
        }
    }
}

fn run_many_writers(writers: usize, each: u64, idle: IdleStrategy) {
    let reading = Sleeper::parking();
    let (sender, receiver) = ring_many("threads", 64, || [0; 8], reading.waker());
    let gauge = sender.gauge();
    let count = writers as u64 * each;
    thread::scope(|scope| {
        scope.spawn(move || read_in_order(receiver, reading, idle, writers, count));
        for writer in 0..writers as u64 {
            // Half of them share a handle, half have their own.
            let (shared, own) = (&sender, sender.clone());
            scope.spawn(move || {
                if writer % 2 == 0 {
                    write_all(shared, writer, each);
                } else {
                    write_all(&own, writer, each);
                }
            });
        }
    });
    assert_eq!((gauge.sent(), gauge.depth()), (count, 0));
}

#[test]
fn four_writers_to_a_reader_that_parks_at_once() {
    run_many_writers(4, 10_000, IdleStrategy::Park);
}

#[test]
fn four_writers_to_a_reader_that_polls_before_it_parks() {
    run_many_writers(4, 10_000, IdleStrategy::Auto);
}

#[test]
fn more_writers_than_handles() {
    run_many_writers(40, 500, IdleStrategy::Park);
}

/// Passes one message around a circle of threads. Each hop needs a wake-up.
#[test]
fn a_message_circulates_among_sleeping_threads() {
    const THREADS: usize = 3;
    const ROUNDS: u64 = 3_000;
    let sleepers = [(); THREADS].map(|()| Sleeper::parking());
    let mut wakers: Vec<Waker> = sleepers.iter().map(Sleeper::waker).collect();
    let (mut senders, mut receivers): (Vec<_>, Vec<_>) = wakers
        .drain(..)
        .map(|waker| ring("circle", 1, || 0_u64, waker))
        .unzip();
    // Thread `n` reads ring `n` and writes to the next one.
    senders.rotate_left(1);
    senders[THREADS - 1].try_send(|hops| *hops = 0).unwrap();
    let hops_made = AtomicU64::new(0);
    thread::scope(|scope| {
        for (sleeper, (mut sender, mut receiver)) in sleepers
            .into_iter()
            .zip(senders.drain(..).zip(receivers.drain(..)))
        {
            let hops_made = &hops_made;
            scope.spawn(move || {
                for _ in 0..ROUNDS {
                    let mut hops = None;
                    while receiver.drain(1, |value| hops = Some(*value)) == 0 {
                        park(&sleeper, || !receiver.is_empty());
                    }
                    let hops = hops.expect("one was taken");
                    hops_made.store(hops + 1, Ordering::Relaxed);
                    sender
                        .try_send(|value| *value = hops + 1)
                        .expect("one message, one slot");
                }
            });
        }
    });
    assert_eq!(hops_made.into_inner(), ROUNDS * THREADS as u64);
}
