//! The multi-producer ring: the entrance to the pipeline, from any thread.
//!
//! A writer claims the next slot, fills it and publishes it. The reader takes slots in the order of
//! their claims, so a writer preempted while it fills a slot delays those behind it. Hence `fill`
//! should only copy.
//!
//! The producer handle of the `disruptor` crate needs `&mut`, and cloning it takes a lock and
//! allocates. So a fixed set of handles, the stripes, is created up front, and each send borrows a
//! free one.
//!
//! Like [`ring`](crate::ring()), it gets slots when they are needed. A writer that finds none free
//! borrows all stripes and gives them handles of a larger array. So whatever was sent before is in
//! the smaller one, and the reader goes on once it has taken all of that. The reader borrows all
//! stripes to release the slots. Neither happens in a preallocated ring.

use std::any::Any;
use std::cell::Cell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};
use std::thread;

use disruptor::{
    BusySpin, MissingFreeSlots, MultiProducer, Producer, SingleConsumerBarrier,
    build_multi_producer,
};

use crate::gauge::{Counters, Gauge, Line, STRIPES, SenderCounters, Stripe};
use crate::receiver::{ManyPoller, Mark, Poller, Receiver, Slot};
use crate::ring::Full;
use crate::sleeper::Waker;

/// Minimum capacity of a ring with many writers, and the slots that it gets with the first send.
pub const MIN_MANY_CAPACITY: usize = 64;

/// Creates a ring of `capacity` slots with any number of writers and one reader. The parameters are
/// those of [`ring`](crate::ring()), and it grows in the same way.
///
/// Each call to [`Receiver::drain`], and the next one to [`Receiver::is_empty`], scans all
/// published slots, at about a nanosecond per slot. Drain a deep ring with a limit in the hundreds.
///
/// # Panics
/// If `capacity` is not a power of two, or less than [`MIN_MANY_CAPACITY`].
pub fn ring_many<T: Send + Sync + 'static>(
    name: &'static str,
    capacity: usize,
    slot: impl FnMut() -> T + Send + 'static,
    reader: Waker,
) -> (ManySender<T>, Receiver<T>) {
    assert!(
        capacity.is_power_of_two() && capacity >= MIN_MANY_CAPACITY,
        "ring {name:?}: the capacity must be a power of two and at least {MIN_MANY_CAPACITY}, got {capacity}"
    );
    let counters = Counters::new(name, capacity);
    let receiver = Receiver::new(Poller::Many(None, false.into()), Arc::clone(&counters));
    (
        ManySender {
            shared: Arc::new(Shared {
                counters,
                reader,
                slot: Mutex::new(Box::new(slot)),
            }),
        },
        receiver,
    )
}

type ManyProducer<T> = MultiProducer<Slot<T>, SingleConsumerBarrier>;

fn array<T: Send + Sync + 'static>(
    slots: usize,
    slot: &mut impl FnMut() -> T,
) -> (ManyProducer<T>, ManyPoller<T>) {
    // The wait strategy is irrelevant: the crate never waits here.
    let slot = || Slot::new(slot());
    let (poller, builder) = build_multi_producer(slots, slot, BusySpin).new_event_poller();
    (builder.build(), poller)
}

/// A producer of the largest array. Each send writes it, so it shares no cache line with another.
#[repr(align(64))]
struct Handle<T> {
    producer: ManyProducer<T>,
    /// Slots of the array.
    slots: usize,
    /// The reader has left all smaller arrays.
    is_alone: bool,
}

impl<T> Handle<T> {
    /// The most slots that one claim may take: slots that are still in smaller arrays count towards
    /// the capacity.
    fn free_capacity(&mut self, counters: &Counters) -> usize {
        self.is_alone = self.is_alone || !counters.has_larger();
        if self.is_alone {
            return self.slots;
        }
        let left = (counters.capacity() as u64).saturating_sub(counters.depth());
        self.slots.min(left as usize)
    }
}

struct Shared<T> {
    /// With the stripes. A sender only tries the mutex of a handle, and does not wait for it. It
    /// marks the handle as busy, which `&mut` access requires.
    counters: Arc<Counters>,
    reader: Waker,
    slot: Mutex<Box<dyn FnMut() -> T + Send>>,
}

/// A writer of a multi-producer ring. It can be cloned or shared by reference. Once the last one
/// is dropped, the reader still gets the slots already sent.
pub struct ManySender<T> {
    shared: Arc<Shared<T>>,
}

impl<T> Clone for ManySender<T> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

impl<T: Send + Sync + 'static> ManySender<T> {
    /// Makes all slots now, and keeps them. Call it before the first send.
    pub fn preallocate(&self, receiver: &mut Receiver<T>) {
        self.shared.counters.is_preallocated.store(true, Relaxed);
        self.shared.add_slots(0);
        receiver.drain(1, |_| panic!("{self:?} has had slots")); // It finds the array.
    }

    /// Fills the next slot, sends it, and wakes the reader if it sleeps. Slots sent by one thread
    /// arrive in order.
    ///
    /// `fill` should only copy: until it returns, the reader gets no slot claimed after this one.
    /// It must not send on the same ring. The slot still holds its previous contents, or the value
    /// it was created with.
    ///
    /// If `fill` panics, the panic propagates. The slot, already claimed, is sent with a mark that
    /// makes the reader skip it, so no hole blocks the ring. It counts as sent and as received.
    ///
    /// The call takes no lock and does not wait for other writers, with one exception: if 16
    /// threads (the number of stripes) are inside this function at the same moment, or if slots are
    /// being added or released, it yields until one of them is done.
    ///
    /// # Errors
    /// [`Full`] if no slot is free, which includes a full ring whose reader was dropped. `fill` is
    /// not called.
    pub fn try_send(&self, fill: impl FnOnce(&mut T)) -> Result<(), Full> {
        self.try_send_waking_if(fill, || true)
    }

    /// Like [`try_send`](Self::try_send), but asks `wakes` after the slot is sent. If that is
    /// false, the reader has to look by itself.
    pub fn try_send_waking_if(
        &self,
        fill: impl FnOnce(&mut T),
        wakes: impl FnOnce() -> bool,
    ) -> Result<(), Full> {
        let shared = &*self.shared;
        let mut outcome = Ok(());
        let mut fill = Some(fill);
        loop {
            let (mut stripe, counters) = shared.free_stripe();
            let Some(handle) = stripe.as_deref_mut() else {
                drop(stripe);
                shared.add_slots(0);
                continue;
            };
            let handle: &mut Handle<T> = handle.downcast_mut().expect("the type of the slots");
            let published = handle.free_capacity(&shared.counters) > 0
                && handle
                    .producer
                    .try_publish(|slot| {
                        let fill = fill.take().expect("one slot is filled");
                        outcome = catch_unwind(AssertUnwindSafe(|| fill(&mut slot.value)));
                        slot.mark = match outcome {
                            Ok(()) => Mark::Value,
                            Err(_) => Mark::Failed,
                        };
                    })
                    .is_ok();
            if published {
                counters.count_sent();
                break;
            }
            let slots = handle.slots;
            if !shared.can_grow(slots) {
                counters.count_full();
                return Err(Full::of(&shared.counters));
            }
            drop(stripe);
            shared.add_slots(slots);
        }
        if wakes() {
            shared.reader.wake();
        }
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
        Ok(())
    }

    /// Wakes the reader for slots that were sent without a wake-up.
    pub fn wake(&self) {
        self.shared.reader.wake();
    }

    /// Sends up to `count` slots like [`try_send`](Self::try_send), with one claim and one wake-up.
    /// Returns their number, which is less than `count` if the ring is full. A ring that grows
    /// meanwhile takes a claim for each of its arrays.
    ///
    /// `fill` gets the numbers from 0 on, each with its slot. If it panics, the slots before are
    /// sent, the reader skips the other claimed ones, and the panic propagates.
    ///
    /// `wakes` is as in [`try_send_waking_if`](Self::try_send_waking_if).
    pub fn try_send_many_waking_if(
        &self,
        count: usize,
        mut fill: impl FnMut(usize, &mut T),
        wakes: impl FnOnce() -> bool,
    ) -> usize {
        let shared = &*self.shared;
        let (mut sent, mut outcome) = (0, Ok(()));
        while sent < count && outcome.is_ok() {
            let (mut stripe, counters) = shared.free_stripe();
            let Some(handle) = stripe.as_deref_mut() else {
                drop(stripe);
                shared.add_slots(0);
                continue;
            };
            let handle: &mut Handle<T> = handle.downcast_mut().expect("the type of the slots");
            let mut batch = handle.free_capacity(&shared.counters).min(count - sent);
            while batch > 0 {
                let published = handle.producer.try_batch_publish(batch, |mut slots| {
                    outcome = catch_unwind(AssertUnwindSafe(|| {
                        for (at, slot) in (sent..).zip(&mut slots) {
                            slot.mark = Mark::Failed;
                            fill(at, &mut slot.value);
                            slot.mark = Mark::Value;
                        }
                    }));
                    slots.for_each(|slot| slot.mark = Mark::Failed);
                });
                match published {
                    Ok(_) => break,
                    Err(MissingFreeSlots(missing)) => {
                        batch = batch.saturating_sub(missing as usize)
                    }
                }
            }
            if batch > 0 {
                counters.count_many_sent(batch as u64);
                sent += batch;
                continue;
            }
            let slots = handle.slots;
            if !shared.can_grow(slots) {
                counters.count_full();
                break;
            }
            drop(stripe);
            shared.add_slots(slots);
        }
        if sent > 0 && wakes() {
            shared.reader.wake();
        }
        outcome.unwrap_or_else(|panic| resume_unwind(panic));
        sent
    }

    /// The counters of the ring.
    pub fn gauge(&self) -> Gauge {
        Gauge::new(&self.shared.counters)
    }
}

impl<T: Send + Sync + 'static> Shared<T> {
    /// Makes an array of twice the size, or the first one, unless another writer has done so.
    #[cold]
    fn add_slots(&self, before: usize) {
        let stripes = self.stripes().iter();
        let mut handles: Vec<_> = stripes
            .map(|stripe| stripe.0.handle.lock())
            .map(|handle| handle.unwrap_or_else(PoisonError::into_inner))
            .collect();
        let handle = handles[0].as_deref();
        let handle = handle.and_then(<dyn Any + Send>::downcast_ref::<Handle<T>>);
        if handle.map_or(0, |handle| handle.slots) != before {
            return;
        }
        let slots = if self.counters.is_preallocated.load(Relaxed) {
            self.counters.capacity()
        } else {
            (2 * before).max(MIN_MANY_CAPACITY)
        };
        let mut slot = self.slot.lock().unwrap_or_else(PoisonError::into_inner);
        let (producer, poller) = array(slots, &mut *slot);
        self.counters.add_larger(Box::new(poller));
        for handle in &mut handles {
            **handle = Some(Box::new(Handle {
                producer: producer.clone(),
                slots,
                is_alone: false,
            }));
        }
    }
}

impl<T> Shared<T> {
    /// Whether a larger array would free up capacity, when that of `slots` has none.
    fn can_grow(&self, slots: usize) -> bool {
        let capacity = self.counters.capacity();
        slots < capacity && self.counters.depth() < capacity as u64
    }

    fn stripes(&self) -> &[Line<Stripe>; STRIPES] {
        let stripes = &self.counters.stripes;
        stripes.get_or_init(Box::default)
    }

    /// Borrows the stripe of this thread, or the next free one.
    fn free_stripe(&self) -> (MutexGuard<'_, Option<Box<dyn Any + Send>>>, &SenderCounters) {
        let (own, stripes) = (own_stripe(), self.stripes());
        loop {
            for at in (own..own + STRIPES).map(|at| at % STRIPES) {
                let Line(Stripe { handle, counters }) = &stripes[at];
                let handle = match handle.try_lock() {
                    Ok(handle) => handle,
                    // The handle is intact after a panic: one in `fill` is caught before it unwinds
                    // through the handle.
                    Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
                    Err(TryLockError::WouldBlock) => continue,
                };
                return (handle, counters);
            }
            thread::yield_now();
        }
    }
}

/// Assigns stripes to threads in rotation, so that up to [`STRIPES`] threads do not collide.
#[inline]
pub fn own_stripe() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    const NONE: usize = usize::MAX;
    thread_local!(static OWN: Cell<usize> = const { Cell::new(NONE) });
    OWN.with(|own| {
        if own.get() == NONE {
            own.set(NEXT.fetch_add(1, Relaxed) % STRIPES);
        }
        own.get()
    })
}

impl<T> fmt::Debug for ManySender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ManySender of {:?}", self.shared.counters)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_whose_stripe_is_busy_uses_another() {
        let (sender, mut receiver) = ring_many("busy", 64, || 0, Waker::none());
        sender.try_send(|slot| *slot = 0).unwrap();
        let own = &sender.shared.stripes()[own_stripe()].0;
        let own = own.handle.try_lock().unwrap();
        sender.try_send(|slot| *slot = 1).unwrap();
        drop(own);
        sender.try_send(|slot| *slot = 2).unwrap();
        let mut got = Vec::new();
        receiver.drain(8, |value| got.push(*value));
        assert_eq!(
            got,
            [0, 1, 2],
            "in the order sent, regardless of the stripe"
        );
        assert_eq!(sender.gauge().sent(), 3);
    }

    #[test]
    fn a_thread_waits_while_all_stripes_are_busy() {
        let (sender, mut receiver) = ring_many("busy", 64, || 0, Waker::none());
        sender.try_send(|slot| *slot = 1).unwrap();
        let stripes = sender.shared.stripes().iter();
        let mut taken: Vec<_> = stripes
            .map(|stripe| stripe.0.handle.try_lock().unwrap())
            .collect();
        thread::scope(|scope| {
            let sending = scope.spawn(|| sender.try_send(|slot| *slot = 1));
            assert_eq!(receiver.drain(8, |_| ()), 1);
            assert_eq!(receiver.drain(8, |_| ()), 0);
            drop(taken.swap_remove(STRIPES / 2));
            sending.join().unwrap().unwrap();
        });
        assert_eq!(receiver.drain(8, |value| assert_eq!(*value, 1)), 1);
    }

    /// A writer inside its closure delays the slots claimed after its own, but not those claimed
    /// before.
    #[test]
    fn slots_arrive_in_the_order_of_their_claims() {
        let (sender, mut receiver) = ring_many("claims", 64, || 0, Waker::none());
        let mut got = Vec::new();
        sender.try_send(|slot| *slot = 1).unwrap();
        sender
            .try_send(|slot| {
                thread::scope(|scope| {
                    scope.spawn(|| sender.try_send(|slot| *slot = 3).unwrap());
                });
                receiver.drain(8, |value| got.push(*value));
                assert_eq!(got, [1]);
                *slot = 2;
            })
            .unwrap();
        receiver.drain(8, |value| got.push(*value));
        assert_eq!(got, [1, 2, 3]);
    }

    #[test]
    fn the_reader_gets_the_remaining_slots_after_all_writers_are_dropped() {
        let (sender, mut receiver) = ring_many("rest", 64, || 0, Waker::none());
        let other = sender.clone();
        sender.try_send(|slot| *slot = 1).unwrap();
        drop(sender);
        other.try_send(|slot| *slot = 2).unwrap();
        drop(other);
        let mut got = Vec::new();
        assert_eq!(receiver.drain(8, |value| got.push(*value)), 2);
        assert_eq!(got, [1, 2]);
        assert_eq!(receiver.drain(8, |_| ()), 0);
    }

    #[test]
    fn a_batch_is_sent_as_far_as_a_growing_ring_has_capacity() {
        let (sender, mut receiver) = ring_many("batches", 256, || 0, Waker::none());
        let send = |first, count| {
            sender.try_send_many_waking_if(count, |at, slot| *slot = first + at, || true)
        };
        assert_eq!((send(0, 0), send(0, 100), send(100, 200)), (0, 100, 156));
        assert_eq!((send(256, 1), sender.gauge().full_count()), (0, 2));
        let mut got = Vec::new();
        assert_eq!(receiver.drain(200, |value| got.push(*value)), 200);
        assert_eq!(send(256, 1000), 200);
        assert_eq!(receiver.drain(1000, |value| got.push(*value)), 256);
        assert!(got.into_iter().eq(0..456));
        assert_eq!(sender.gauge().sent(), 456);
    }

    #[test]
    fn a_panic_in_a_batch_leaves_no_hole() {
        let (sender, mut receiver) = ring_many("hole", 64, || 0, Waker::none());
        let fill = |at, slot: &mut usize| {
            assert!(at < 2, "as planned");
            *slot = at + 1;
        };
        let burst = || sender.try_send_many_waking_if(5, fill, || true);
        assert!(catch_unwind(AssertUnwindSafe(burst)).is_err());
        sender.try_send(|slot| *slot = 3).unwrap();
        let mut got = Vec::new();
        receiver.drain(8, |value| got.push(*value));
        assert_eq!((got, sender.gauge().depth()), (vec![1, 2, 3], 0));
    }

    #[test]
    #[should_panic(expected = "a power of two and at least 64, got 32")]
    fn the_capacity_has_a_minimum() {
        ring_many("small", 32, || 0, Waker::none());
    }
}
