//! The sleep and wake-up protocol under loom, which runs the product's own [`Sleeper`] and
//! [`Waker`] through every interleaving with a limited number of preemptions.
//!
//! A counter stands in for the ring. Like the ring, it is published with Release and read with
//! Acquire. A lost wake-up is a reader that parks forever, which loom reports as a deadlock, since
//! time does not pass in a model. The last tests leave out a step of the protocol and must fail,
//! which shows that a lost wake-up would be reported.

use std::sync::Arc;

use loom::model;
use loom::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use loom::sync::atomic::{AtomicBool, AtomicUsize, fence};
use loom::thread;

use crate::of_ringbuf::capacity_request::CapacityRequest;
use crate::{Link, List, ReadySet, RingSet, Sleeper, Waker};

/// The counter that writers publish and the reader checks. (It uses std's `Arc`: loom's aborts the
/// process if it is dropped while a failed model unwinds, and some models here must fail.)
#[derive(Clone)]
struct Published(Arc<AtomicUsize>);

impl Published {
    fn new() -> Self {
        Self(Arc::new(AtomicUsize::new(0)))
    }

    /// Publishes like a single-producer ring.
    fn set(&self, to: usize) {
        self.0.store(to, Release);
    }

    /// Publishes like a multi-producer ring.
    fn add(&self) {
        self.0.fetch_add(1, Release);
    }

    fn get(&self) -> usize {
        self.0.load(Acquire)
    }
}

/// Takes slots until `goal` is reached, and sleeps whenever there is none.
fn take_until(goal: usize, published: &Published, sleeper: &Sleeper) {
    let mut taken = 0;
    while taken < goal {
        let available = published.get();
        if available == taken {
            sleeper.park(|| published.get() > taken, None);
        }
        taken = available;
    }
}

fn write_as_one_of_many(published: &Published, waker: &Waker) -> thread::JoinHandle<()> {
    let (published, waker) = (published.clone(), waker.clone());
    thread::spawn(move || {
        published.add();
        waker.wake();
    })
}

/// Runs the reader beside its writers and joins all of them. The reader has its own thread, which
/// ends without waiting for the writers: a late unpark may hit it anywhere, and loom treats an
/// unpark of a thread inside `join` as an error.
fn run_all(reader: impl FnOnce() + 'static, writers: Vec<thread::JoinHandle<()>>) {
    let reader = thread::spawn(reader);
    for writer in writers {
        writer.join().unwrap();
    }
    reader.join().unwrap();
}

#[test]
fn no_wake_up_is_lost_with_one_writer() {
    model(|| {
        let sleeper = Sleeper::parking();
        let waker = sleeper.waker();
        let published = Published::new();
        let writer = {
            let (published, waker) = (published.clone(), waker.clone());
            thread::spawn(move || {
                for to in 1..=2 {
                    published.set(to);
                    waker.wake();
                }
            })
        };
        run_all(move || take_until(2, &published, &sleeper), vec![writer]);
        assert!(
            waker.notifications() <= 2,
            "a slot needs at most one notification"
        );
    });
}

/// The writer needs two free slots, and the reader frees one at a time.
#[test]
fn a_writer_that_asks_for_capacity_is_woken() {
    model(|| {
        let sleeper = Sleeper::parking();
        let (freed, request) = (Published::new(), Arc::new(CapacityRequest::default()));
        let reader = {
            let (freed, request, waker) = (freed.clone(), request.clone(), sleeper.waker());
            thread::spawn(move || {
                for to in 1..=2 {
                    freed.set(to);
                    if request.take() {
                        waker.wake();
                    }
                }
            })
        };
        let has_capacity = move || {
            request.raise();
            freed.get() == 2
        };
        run_all(
            move || while sleeper.park(&has_capacity, None) {},
            vec![reader],
        );
    });
}

/// Only the writer that finds the list empty wakes the reader.
#[test]
fn no_item_of_a_list_is_lost_or_left_to_a_sleeping_reader() {
    model(|| {
        let sleeper = Sleeper::parking();
        let shared = Arc::new((List::new(sleeper.waker()), <[Link; 2]>::default()));
        let writers = [0, 1].map(|item| {
            let shared = shared.clone();
            thread::spawn(move || {
                let (list, links) = &*shared;
                assert!(list.push(item, &links[item as usize]));
            })
        });
        let reader = move || {
            let (list, links) = &*shared;
            let link = |item| &links[item as usize];
            let mut got = Vec::new();
            while got.len() < 2 {
                sleeper.park(|| !list.is_empty(), None);
                let batch = std::iter::successors(list.take(link), |item| link(*item).next());
                got.extend(batch);
            }
            got.sort_unstable();
            assert_eq!(got, [0, 1], "each once");
        };
        run_all(reader, writers.into());
    });
}

#[test]
fn no_wake_up_is_lost_with_two_writers() {
    model(|| {
        let sleeper = Sleeper::parking();
        let waker = sleeper.waker();
        let published = Published::new();
        let writers = [(); 2].map(|()| write_as_one_of_many(&published, &waker));
        run_all(move || take_until(2, &published, &sleeper), writers.into());
        assert!(
            waker.notifications() <= 2,
            "a slot needs at most one notification"
        );
    });
}

#[test]
fn one_sleeper_is_woken_for_each_of_two_rings() {
    model(|| {
        let sleeper = Sleeper::parking();
        let rings = [(); 2].map(|()| Published::new());
        let writers = [0, 1].map(|at: usize| write_as_one_of_many(&rings[at], &sleeper.waker()));
        let reader = move || {
            let available = || rings.iter().map(Published::get).sum::<usize>();
            let mut taken = 0;
            while taken < 2 {
                if available() == taken {
                    sleeper.park(|| available() > taken, None);
                }
                taken = available();
            }
        };
        run_all(reader, writers.into());
    });
}

/// A thread with two readers polls only those that are marked.
#[test]
fn no_mark_of_two_readers_is_lost() {
    model(|| {
        let sleeper = Sleeper::parking();
        let mut ready = ReadySet::new(2);
        let rings = [(); 2].map(|()| Published::new());
        let writers = [0, 1].map(|at: usize| {
            let waker = ready.waker(at, &sleeper);
            write_as_one_of_many(&rings[at], &waker)
        });
        let thread = move || {
            let mut taken = [0; 2];
            while taken != [1; 2] {
                let mut marked = Vec::new();
                ready.take(|reader| marked.push(reader));
                if marked.is_empty() {
                    sleeper.park(|| !ready.is_empty(), None);
                }
                for reader in marked {
                    taken[reader] = rings[reader].get();
                }
            }
        };
        run_all(thread, writers.into());
    });
}

/// The second slot finds the reader marked, while the thread may be taking that mark.
#[test]
fn a_slot_for_a_marked_reader_is_seen() {
    model(|| {
        let sleeper = Sleeper::parking();
        let mut ready = ReadySet::new(1);
        let published = Published::new();
        let waker = ready.waker(0, &sleeper);
        let writer = {
            let published = published.clone();
            thread::spawn(move || {
                for to in 1..=2 {
                    published.set(to);
                    waker.wake();
                }
            })
        };
        let thread = move || {
            let mut taken = 0;
            while taken < 2 {
                let mut is_marked = false;
                ready.take(|_| is_marked = true);
                if is_marked {
                    taken = published.get();
                } else {
                    sleeper.park(|| !ready.is_empty(), None);
                }
            }
        };
        run_all(thread, vec![writer]);
    });
}

/// The second slot finds the bit of its ring set, while the reader may be clearing it.
#[test]
fn a_slot_in_a_ring_whose_bit_is_set_is_seen() {
    model(|| {
        let sleeper = Sleeper::parking();
        let mut ready = ReadySet::new(1);
        let rings = RingSet::of(&ready.waker(0, &sleeper));
        let published = Published::new();
        let writer = {
            let (published, waker) = (published.clone(), rings.waker(3));
            thread::spawn(move || {
                for to in 1..=2 {
                    published.set(to);
                    waker.wake();
                }
            })
        };
        let thread = move || {
            let mut taken = 0;
            while taken < 2 {
                let mut is_marked = false;
                ready.take(|_| is_marked = true);
                if is_marked {
                    rings.visit_with(3, || {
                        taken = published.get();
                        false
                    })
                } else {
                    sleeper.park(|| !ready.is_empty(), None);
                }
            }
        };
        run_all(thread, vec![writer]);
    });
}

/// A writer that waits for capacity and a reader that waits for slots, each with its own sleeper.
#[test]
fn a_writer_without_capacity_and_a_reader_without_slots_wake_each_other() {
    model(|| {
        let (reader, writer) = (Sleeper::parking(), Sleeper::parking());
        let (sent, freed) = (Published::new(), Published::new());
        let wake_writer = writer.waker();
        let writing = {
            let (sent, freed, wake_reader) = (sent.clone(), freed.clone(), reader.waker());
            thread::spawn(move || {
                sent.set(1);
                wake_reader.wake();
                // The ring has one slot: the second send needs the first to be freed.
                while freed.get() == 0 {
                    writer.park(|| freed.get() > 0, None);
                }
                sent.set(2);
                wake_reader.wake();
            })
        };
        let reading = move || {
            take_until(1, &sent, &reader);
            freed.set(1);
            wake_writer.wake();
            while sent.get() < 2 {
                reader.park(|| sent.get() == 2, None);
            }
        };
        run_all(reading, vec![writing]);
    });
}

/// A copy of the protocol whose steps can be left out.
#[derive(Clone, Copy)]
struct Steps {
    reader_fence: bool,
    writer_fence: bool,
    look_again: bool,
}

const ALL: Steps = Steps {
    reader_fence: true,
    writer_fence: true,
    look_again: true,
};

impl Steps {
    fn wake(self, asleep: &AtomicBool, sleeper: &thread::Thread) {
        if self.writer_fence {
            fence(SeqCst);
        }
        if asleep.load(Relaxed)
            && asleep
                .compare_exchange(true, false, Acquire, Relaxed)
                .is_ok()
        {
            sleeper.unpark();
        }
    }

    fn sleep(self, asleep: &AtomicBool, has_work: impl FnOnce() -> bool) {
        asleep.store(true, Release);
        if self.reader_fence {
            fence(SeqCst);
        }
        if !(self.look_again && has_work()) {
            thread::park();
        }
        asleep.store(false, Relaxed);
    }

    fn run(self) {
        model(move || {
            let asleep = Arc::new(AtomicBool::new(false));
            let published = Published::new();
            let reader = {
                let (asleep, published) = (Arc::clone(&asleep), published.clone());
                thread::spawn(move || {
                    while published.get() == 0 {
                        self.sleep(&asleep, || published.get() > 0);
                    }
                })
            };
            published.set(1);
            self.wake(&asleep, reader.thread());
            reader.join().unwrap();
        });
    }
}

#[test]
fn with_all_steps_no_wake_up_is_lost() {
    ALL.run();
}

#[test]
#[should_panic(expected = "deadlock")]
fn without_the_readers_fence_a_wake_up_is_lost() {
    Steps {
        reader_fence: false,
        ..ALL
    }
    .run();
}

#[test]
#[should_panic(expected = "deadlock")]
fn without_the_writers_fence_a_wake_up_is_lost() {
    Steps {
        writer_fence: false,
        ..ALL
    }
    .run();
}

#[test]
#[should_panic(expected = "deadlock")]
fn without_the_second_check_a_wake_up_is_lost() {
    Steps {
        look_again: false,
        ..ALL
    }
    .run();
}
