//! Exercises rings and wake-ups with real threads under ThreadSanitizer, which reports data races.
//! It does not work with the test harness, hence this program:
//!
//! ```text
//! RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=thread -Cunsafe-allow-abi-mismatch=sanitizer" \
//!     cargo run --release --package ringraft-ringbuf --example race --target x86_64-unknown-linux-gnu
//! ```
//!
//! The program fails if a race is reported. One run sees only the interleavings that happened, so
//! run it several times. Memory reorderings that this machine does not produce are covered by loom
//! (`tests/loom`).

use std::thread;

use ringbuf::{Receiver, Sleeper, Take, ring, ring_many};

/// Messages sent by each writer.
const MESSAGES: u64 = 20_000;
const WRITERS: u64 = 3;

/// A slot, a small stand-in for a batch. Each message overwrites all of it.
type Slot = Vec<u64>;

fn fill(slot: &mut Slot, writer: u64, number: u64) {
    slot.clear();
    slot.extend([writer, number, writer ^ number]);
    slot.extend(std::iter::repeat_n(number, (number % 5) as usize));
}

/// Reads until the last message of every writer has arrived. Checks that each writer's messages are
/// complete and in order.
fn read(mut receiver: Receiver<Slot>, sleeper: &Sleeper, writers: u64) {
    let (mut next, mut left) = (vec![0; writers as usize], writers * MESSAGES);
    while left > 0 {
        let (limit, mut capacity) = (1 + left as usize % 7, 1 + left % 3);
        let taken = receiver.drain_while(limit, |slot| {
            if capacity == 0 {
                return Take::Stop;
            }
            capacity -= 1;
            let (writer, number) = (slot[0], slot[1]);
            assert_eq!(slot[2], writer ^ number);
            assert!(slot[3..].iter().all(|&n| n == number));
            assert_eq!(number, next[writer as usize], "of writer {writer}");
            next[writer as usize] += 1;
            Take::Taken
        });
        left -= taken as u64;
        if taken == 0 {
            sleeper.park(|| !receiver.is_empty(), None);
        }
    }
}

fn one_writer(capacity: usize) {
    let sleeper = Sleeper::parking();
    let (mut sender, receiver) = ring("one", capacity, Vec::new, sleeper.waker());
    let gauge = sender.gauge();
    let reader = thread::spawn(move || read(receiver, &sleeper, 1));
    for number in 0..MESSAGES {
        while sender.try_send(|slot| fill(slot, 0, number)).is_err() {
            thread::yield_now();
        }
        if number % 64 == 0 {
            assert!(gauge.depth() <= capacity);
        }
    }
    reader.join().expect("the reader");
}

fn many_writers(capacity: usize) {
    let sleeper = Sleeper::parking();
    let (sender, receiver) = ring_many("many", capacity, Vec::new, sleeper.waker());
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let sender = sender.clone();
            thread::spawn(move || {
                for number in 0..MESSAGES {
                    while sender.try_send(|slot| fill(slot, writer, number)).is_err() {
                        thread::yield_now();
                    }
                }
            })
        })
        .collect();
    read(receiver, &sleeper, WRITERS);
    for writer in writers {
        writer.join().expect("a writer");
    }
}

fn main() {
    for capacity in [1, 2, 8, 64] {
        one_writer(capacity);
        println!("one writer, {capacity} slots: {MESSAGES} messages");
    }
    for capacity in [64, 256] {
        many_writers(capacity);
        println!("{WRITERS} writers, {capacity} slots: {MESSAGES} messages each");
    }
}
